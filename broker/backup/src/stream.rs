//! The parts of a backup, and the stream in which a node sends them.
//!
//! `store ─► export ─► **stream** ─► creation ─► folder or bucket`. The stream consists of frames:
//! a kind, a length, and either a note in JSON or the next bytes of a file. The bytes of one frame
//! become one chunk of the backup.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, Read};

use bytes::{BufMut as _, Bytes, BytesMut};
use meridian_proto::NodeId;
use serde::{Deserialize, Serialize};

use crate::entry_id::LastEntries;
use crate::time_text::day_text;

/// Largest number of bytes of a file in one frame. More than a part of a state mostly has.
pub(crate) const DATA_BYTES_MAX: usize = 4 << 20;

const NOTE: u8 = 1;
const DATA: u8 = 2;

/// The content of a file in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FileContent {
    /// The state of a shard, or of the group `meta`.
    Group(String),
    /// One day of the history of a shard, which the state then does not include.
    Day(ShardDay),
    /// The users, with the hashes of their passwords.
    Users,
    /// The access rules.
    Rules,
}

impl fmt::Display for FileContent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FileContent::Group(group) => write!(f, "the data of {group}"),
            FileContent::Day(day) => day.fmt(f),
            FileContent::Users => f.write_str("the users"),
            FileContent::Rules => f.write_str("the access rules"),
        }
    }
}

impl FileContent {
    /// The group whose rows the file has.
    pub fn group(&self) -> Option<&str> {
        match self {
            FileContent::Group(group) => Some(group),
            FileContent::Day(day) => Some(&day.shard),
            FileContent::Users | FileContent::Rules => None,
        }
    }
}

/// Names the rows that a shard has of one day.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ShardDay {
    pub(crate) shard: String,
    /// Since the epoch.
    pub(crate) day: i64,
    pub(crate) version: u64,
}

impl fmt::Display for ShardDay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the history of {} on {}", self.shard, day_text(self.day))
    }
}

/// The data that a backup could not get.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupGaps {
    /// The groups that were read from a replica without a leader.
    pub leaderless: BTreeSet<String>,
    /// The shards of which no replica answered.
    pub missing: BTreeSet<String>,
    /// The days that the best replica had not copied yet.
    pub(crate) days: Vec<ShardDay>,
}

impl BackupGaps {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The groups that may lack entries.
    pub fn groups(&self) -> impl Iterator<Item = &String> {
        self.missing.iter().chain(&self.leaderless)
    }

    /// A sentence for each group and kind of gap.
    pub fn in_words(&self) -> Vec<String> {
        let missing = (self.missing.iter())
            .map(|shard| format!("the backup lacks the shard {shard}: no replica of it answered"));
        let leaderless = self.leaderless.iter().map(|group| {
            format!("the backup may lack the last changes of {group}, which had no leader")
        });
        let days = self.days.chunk_by(|a, b| a.shard == b.shard).map(|days| {
            let (shard, count, first) = (&days[0].shard, days.len(), day_text(days[0].day));
            format!(
                "the backup lacks {count} of the days of {shard}, from {first} on: no replica with \
                 all days answered"
            )
        });
        missing.chain(leaderless).chain(days).collect()
    }
}

/// The identities of the clusters that one cluster has taken the place of. The empty identity
/// stands for the backups of single nodes of earlier releases.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ancestry {
    /// The clusters whose data it continues.
    pub(crate) predecessors: BTreeSet<String>,
    /// The other clusters in the folder when an operator restored it.
    pub(crate) passed_over: BTreeSet<String>,
}

/// The node that has sent a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupOrigin {
    /// Its number.
    pub node: NodeId,
    /// The identity of its cluster; empty for a single node of an earlier release.
    pub cluster_id: String,
    /// Its release.
    pub release: String,
    #[serde(default)]
    pub(crate) ancestry: Ancestry,
    /// The time of the last backup that its cluster knew of, epoch seconds.
    #[serde(default)]
    pub(crate) last_backup_s: Option<u64>,
}

/// Describes the data of a backup. Nodes of earlier releases send none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The devices with a position.
    pub devices: u64,
    /// The backup has all changes from before this time: epoch milliseconds, by the clocks of the
    /// cluster.
    pub(crate) begun_ms: i64,
    /// It has no change from after this time.
    pub(crate) ended_ms: i64,
    pub last_entries: LastEntries,
}

/// Separates the files of the stream.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Note {
    /// The first frame.
    Begin(BackupOrigin),
    /// The bytes of a file follow.
    File(FileContent),
    /// The last backup has this day.
    Unchanged(ShardDay),
    /// The replica has not copied this day yet.
    Lacking(ShardDay),
    /// The groups with gaps. If there are any, this note comes before the files.
    Gaps(BackupGaps),
    /// The last frame of a complete backup.
    End {
        /// A release can restore the backup if it reads this version of the data.
        data_version: u32,
        /// The files that the backup does not contain, in words.
        left_out: Vec<String>,
        #[serde(default)]
        summary: Option<Summary>,
    },
    /// The last frame of an incomplete one, with the reason.
    Failed(String),
}

impl Note {
    pub(crate) fn to_frame(&self) -> Bytes {
        frame(NOTE, &serde_json::to_vec(self).expect("all keys are text"))
    }
}

/// A frame with at most [`DATA_BYTES_MAX`] bytes of a file.
pub(crate) fn data_frame(data: &[u8]) -> Bytes {
    frame(DATA, data)
}

fn frame(kind: u8, payload: &[u8]) -> Bytes {
    let mut frame = BytesMut::with_capacity(5 + payload.len());
    frame.put_u8(kind);
    frame.put_u32(u32::try_from(payload.len()).expect("frames are small"));
    frame.put_slice(payload);
    frame.freeze()
}

/// A part of the stream.
#[derive(Debug, PartialEq, Eq)]
pub enum Frame {
    Note(Note),
    /// The next bytes of a file.
    Data(Vec<u8>),
}

impl Frame {
    /// Reads the next frame.
    ///
    /// # Errors
    /// The stream has ended or is invalid.
    pub fn read(stream: &mut dyn Read) -> io::Result<Frame> {
        let mut head = [0; 5];
        stream.read_exact(&mut head)?;
        let [kind, length @ ..] = head;
        let length = u32::from_be_bytes(length) as usize;
        if length > DATA_BYTES_MAX {
            return Err(invalid("a part is too long"));
        }
        let mut payload = vec![0; length];
        stream.read_exact(&mut payload)?;
        match kind {
            NOTE => Ok(Frame::Note(serde_json::from_slice(&payload)?)),
            DATA => Ok(Frame::Data(payload)),
            _ => Err(invalid("unknown kind of part")),
        }
    }
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_is_read_as_it_was_written_and_its_end_is_noticed() {
        let begin = Note::File(FileContent::Group("hel".to_owned()));
        let end = Note::End {
            data_version: 3,
            left_out: vec!["certificates".to_owned()],
            summary: None,
        };
        let stream = [begin.to_frame(), data_frame(b"state"), end.to_frame()].concat();
        let mut rest = &stream[..];
        let mut next = || Frame::read(&mut rest);
        assert_eq!(next().unwrap(), Frame::Note(begin));
        assert_eq!(next().unwrap(), Frame::Data(b"state".to_vec()));
        assert_eq!(next().unwrap(), Frame::Note(end));
        assert_eq!(next().unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        for wrong in [&[9, 0, 0, 0, 0][..], &[DATA, 255, 0, 0, 0], &stream[..9]] {
            assert!(Frame::read(&mut &*wrong).is_err());
        }
    }
}
