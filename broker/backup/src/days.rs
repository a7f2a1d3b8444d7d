//! Sends the history of shards day by day, without the days that the last backup has.
//!
//! `last manifest ─► **known days** ─► export`. The version of a day is equal on all replicas, and
//! changes with its rows. So any node can tell that a day is unchanged without reading it.

use std::collections::{BTreeMap, BTreeSet};
use std::{fmt, io};

use meridian_proto::raft::v1::LogId;
use meridian_raft::{Storage, StoreMoment};
use meridian_shard::history::day_of_section;
use ring::digest::{SHA256, digest};

use crate::frames::FrameSender;
use crate::stream::{FileContent, Note, ShardDay};

/// Days of all shards that a backup names as known. Further ones are read again.
const KNOWN_DAYS_MAX: usize = 100_000;
/// Length of an id as text.
const ID_DIGITS: usize = 16;

/// The ids of the days that need not be sent. As text, they are one run of hexadecimal digits.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KnownDays(pub(crate) BTreeSet<u64>);

impl KnownDays {
    /// The length of the longest text.
    pub const TEXT_BYTES_MAX: usize = KNOWN_DAYS_MAX * ID_DIGITS;

    pub(crate) fn of<'a>(days: impl Iterator<Item = &'a ShardDay>) -> Self {
        KnownDays(days.take(KNOWN_DAYS_MAX).map(id_of).collect())
    }

    /// Reads the text; `None` if it is not one of ids.
    pub fn parse(text: &str) -> Option<Self> {
        let id_at = |at: usize| u64::from_str_radix(text.get(at..at + ID_DIGITS)?, 16).ok();
        let ids = (0..text.len()).step_by(ID_DIGITS).map(id_at);
        ids.collect::<Option<_>>().map(KnownDays)
    }
}

impl fmt::Display for KnownDays {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|id| write!(f, "{id:016x}"))
    }
}

/// If two days had the same id, the backup would fail: its receiver compares the whole names.
fn id_of(day: &ShardDay) -> u64 {
    let name = format!("{} {} {}", day.shard, day.day, day.version);
    let hash = digest(&SHA256, name.as_bytes());
    u64::from_be_bytes(*hash.as_ref().first_chunk().expect("a hash has 32 bytes"))
}

/// Sends `groups` as they are at one moment, and returns their last entries. Calls `fixed` once
/// that moment has passed. Without `known`, the receiver is of a release that expects the days
/// inside the state. Blocks.
pub(crate) fn send_groups(
    storage: &Storage,
    groups: &[String],
    known: Option<&KnownDays>,
    frames: &FrameSender,
    mut fixed: impl FnMut(),
) -> io::Result<BTreeMap<String, LogId>> {
    let mut begin = |group: &str| {
        fixed();
        frames.begin(FileContent::Group(group.to_owned()))
    };
    let Some(known) = known else {
        return meridian_raft::export(storage, groups, begin);
    };
    let (moment, mut last_entries) = (StoreMoment::now(storage, groups)?, BTreeMap::new());
    for group in groups {
        let last = moment.write_state(group, begin(group)?)?;
        last_entries.extend(last.map(|last| (group.clone(), last)));
        for section in moment.sections(group)? {
            let no_day = || io::Error::other(format!("{group} has a section that is no day"));
            let day = ShardDay {
                shard: group.clone(),
                day: day_of_section(&section.prefix).ok_or_else(no_day)?,
                version: section.version,
            };
            if known.0.contains(&id_of(&day)) {
                frames.send(Note::Unchanged(day).to_frame())?;
            } else if section.is_whole {
                let file = frames.begin(FileContent::Day(day))?;
                moment.write_section(group, &section.prefix, file)?;
            } else {
                frames.send(Note::Lacking(day).to_frame())?;
            }
        }
    }
    Ok(last_entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_days_are_read_as_they_were_written() {
        for known in [KnownDays::default(), KnownDays([0, 7, u64::MAX].into())] {
            assert_eq!(KnownDays::parse(&known.to_string()), Some(known));
        }
        for wrong in ["0", "000000000000000g", "000000000000000ä"] {
            assert_eq!(KnownDays::parse(wrong), None);
        }
    }
}
