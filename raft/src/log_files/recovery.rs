//! Reads all log files at a start, and tells a torn write from damage. Changes nothing.
//!
//! A frame is flushed before the next one is written, and a file gets its name when its header is
//! flushed. So a crash can break only the last frame of the newest file, which was never
//! acknowledged. A frame is damaged instead if a later frame or file exists, or if the watermark
//! has reached it.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use parking_lot::RwLock;

use super::LogFiles;
use super::format::{HEADER_BYTES, Header, WATERMARK, file_name, file_number};
use super::index::{Index, LogFile, placed};
use crate::watermark;

/// Why the log files cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecoveryError {
    #[error("the log file {file} is missing")]
    Missing { file: String },
    #[error("the log file {file} is damaged at byte {offset}")]
    Damaged { file: String, offset: usize },
    #[error("the log files lack the attachment {id}")]
    NoAttachment { id: String },
    #[error("the log file {file} ends with frame {reached}, but was flushed up to {mark}")]
    Lost {
        file: String,
        mark: u64,
        reached: u64,
    },
    #[error("could not read {file}: {source}")]
    Unreadable { file: String, source: io::Error },
}

/// The content of the log files, and the place where they end.
pub(crate) struct Recovered {
    pub(crate) files: LogFiles,
    pub(super) newest_file: u64,
    pub(super) next_frame: u64,
    /// The offset and the bytes of the last frame in the newest file, if it has a frame.
    pub(super) last_frame: Option<(u64, Vec<u8>)>,
}

/// The sorted numbers of the log files in `folder`.
pub(super) fn file_numbers(folder: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for file in std::fs::read_dir(folder)? {
        numbers.extend(file?.file_name().to_str().and_then(file_number));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Reads the log files in `folder`.
pub(crate) fn recover(folder: &Path) -> Result<Recovered, RecoveryError> {
    // The watermark comes first: the files of a running node grow meanwhile.
    let mark = watermark::read(&folder.join(WATERMARK)).map_err(unreadable(WATERMARK))?;
    let opened = open_files(folder)?;
    let Some(((oldest, _), (newest, _))) = opened.first().zip(opened.last()) else {
        return Err(RecoveryError::Missing {
            file: format!("{} or its successor", file_name(1)),
        });
    };
    let mut index = Index::default();
    let (mut next_frame, mut last_frame) = (oldest.first_frame, None);
    for (at, (header, file)) in opened.iter().enumerate() {
        let mut bytes = Vec::new();
        let read = (&**file).read_to_end(&mut bytes);
        read.map_err(unreadable(&file_name(header.file)))?;
        let (file, length) = (Arc::clone(file), bytes.len() as u64);
        (index.files).insert(
            header.file,
            LogFile {
                file,
                bytes: length,
            },
        );
        let end_frame = opened.get(at + 1).map(|(next, _)| next.first_frame);
        (next_frame, last_frame) = replay(&mut index, header, &bytes, end_frame)?;
    }
    let reached = next_frame.saturating_sub(1);
    if reached < mark {
        return Err(RecoveryError::Lost {
            file: file_name(newest.file),
            mark,
            reached,
        });
    }
    if oldest.file > index.first_file.max(1) {
        return Err(missing(oldest.file - 1));
    }
    let mut held = index.held().into_iter();
    if let Some(id) = held.find(|id| !index.attachments.contains_key(*id)) {
        return Err(RecoveryError::NoAttachment { id: id.to_owned() });
    }
    drop(held);
    Ok(Recovered {
        files: LogFiles {
            index: RwLock::new(index),
        },
        newest_file: newest.file,
        next_frame,
        last_frame,
    })
}

/// Opens all files for reading, the oldest first, and checks their headers.
fn open_files(folder: &Path) -> Result<Vec<(Header, Arc<File>)>, RecoveryError> {
    let mut opened: Vec<(Header, Arc<File>)> = Vec::new();
    for number in file_numbers(folder).map_err(unreadable("the directory"))? {
        if (opened.last()).is_some_and(|(before, _)| before.file + 1 != number) {
            return Err(missing(number - 1));
        }
        let name = file_name(number);
        let file = File::open(folder.join(&name)).map_err(unreadable(&name))?;
        let mut bytes = [0; HEADER_BYTES];
        let header = match file.read_exact_at(&mut bytes, 0) {
            Ok(()) => Header::decode(&bytes).filter(|header| header.file == number),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => None,
            Err(error) => return Err(unreadable(&name)(error)),
        };
        opened.push((header.ok_or_else(|| damaged(number, 0))?, Arc::new(file)));
    }
    Ok(opened)
}

/// The number of the next frame, and [`Recovered::last_frame`].
type Replayed = (u64, Option<(u64, Vec<u8>)>);

/// Applies the frames in the `bytes` of a file. `end_frame` is the first frame of the next file.
fn replay(
    index: &mut Index,
    header: &Header,
    bytes: &[u8],
    end_frame: Option<u64>,
) -> Result<Replayed, RecoveryError> {
    let (mut offset, mut next_frame, mut last) = (HEADER_BYTES, header.first_frame, None);
    while Some(next_frame) != end_frame {
        let rest = bytes.get(offset..).unwrap_or_default();
        let Some(frame) = header
            .frame(rest)
            .filter(|frame| frame.number == next_frame)
        else {
            if end_frame.is_some() || header.has_frame(rest) {
                return Err(damaged(header.file, offset));
            }
            break;
        };
        let records = placed(header.file, offset as u64, [frame.records]);
        index.apply(records.ok_or_else(|| damaged(header.file, offset))?);
        last = Some((offset as u64, &rest[..frame.length]));
        offset += frame.length;
        next_frame += 1;
    }
    Ok((next_frame, last.map(|(at, frame)| (at, frame.to_vec()))))
}

fn missing(number: u64) -> RecoveryError {
    let file = file_name(number);
    RecoveryError::Missing { file }
}

fn damaged(number: u64, offset: usize) -> RecoveryError {
    let file = file_name(number);
    RecoveryError::Damaged { file, offset }
}

fn unreadable(file: &str) -> impl FnOnce(io::Error) -> RecoveryError {
    let file = file.to_owned();
    |source| RecoveryError::Unreadable { file, source }
}
