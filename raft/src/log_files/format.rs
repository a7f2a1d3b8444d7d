//! The names and the bytes of log files. Numbers are little-endian.
//!
//! ```text
//! file   = header, frames, bytes of an earlier use of the file
//! header = "MRDNLOG1", number of the file (8), of its first frame (8), salt (8), CRC-32 (4)
//! frame  = salt (8), number (8), length of the records (8), records, CRC-32 (4)
//! record = kind (1), number (8), length of the name (4), of the value (4), name, value
//! ```
//!
//! Each use of a file has a new random salt. So neither a frame of an earlier use nor a payload
//! that a client has shaped like a frame is taken for a frame.

use std::borrow::Cow;
use std::io::BufRead as _;
use std::ops::Range;

use bytes::{Buf as _, BufMut as _};

use crate::random::random;
use crate::stored_log::Mark;

/// The file with the number of the last flushed frame.
pub(crate) const WATERMARK: &str = "raft.watermark";
/// The file that becomes the next log file. It has no data.
pub(super) const SPARE: &str = "raft.spare";
const EXTENSION: &str = ".raft";

const MAGIC: &[u8; 8] = b"MRDNLOG1";
pub(super) const HEADER_BYTES: usize = 36;
/// Bytes of a frame before its records.
pub(super) const FRAME_HEAD_BYTES: usize = 24;
const CHECKSUM_BYTES: usize = 4;
/// Room that a new frame has at first. The entries of a batch tick would make it grow in steps.
const FRAME_BYTES_MIN: usize = 64 << 10;
/// Room that a new frame keeps behind its last record.
const TAIL_BYTES: usize = 1 << 10;
/// From this length on, a value gets a write of its own instead of a copy. The copy would need new
/// pages from the system, and the entries of all groups would wait for them.
pub(super) const BORROWED_BYTES_MIN: usize = 256 << 10;
/// Bytes of a record beside its name and its value.
pub(super) const RECORD_HEAD_BYTES: usize = 17;
/// The first byte of each salt. It is rare in payloads, so the search for frames is fast.
const SALT_START: u8 = 0xf7;

pub(super) fn file_name(number: u64) -> String {
    format!("{number:06}{EXTENSION}")
}

/// The number of the log file with this name, if it is one.
pub(super) fn file_number(name: &str) -> Option<u64> {
    let number = name.strip_suffix(EXTENSION)?.parse().ok()?;
    (file_name(number) == name).then_some(number)
}

/// The beginning of a file.
#[derive(Debug, Clone, Copy)]
pub(super) struct Header {
    pub(super) file: u64,
    /// Frames are numbered without gaps, across all files.
    pub(super) first_frame: u64,
    salt: u64,
}

/// A frame with the right checksum.
pub(super) struct ValidFrame<'a> {
    pub(super) number: u64,
    pub(super) records: &'a [u8],
    /// The length of the whole frame.
    pub(super) length: usize,
}

impl Header {
    pub(super) fn new(file: u64, first_frame: u64) -> Self {
        Header {
            file,
            first_frame,
            salt: (random() << 8) | u64::from(SALT_START),
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        for number in [self.file, self.first_frame, self.salt] {
            bytes.put_u64_le(number);
        }
        bytes.put_u32_le(crc32fast::hash(&bytes));
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Header> {
        let mut fields = checked(bytes, HEADER_BYTES - CHECKSUM_BYTES)?.strip_prefix(MAGIC)?;
        Some(Header {
            file: fields.get_u64_le(),
            first_frame: fields.get_u64_le(),
            salt: fields.get_u64_le(),
        })
    }

    /// The frame of this file with which `bytes` begin, if they do.
    pub(super) fn frame<'a>(&self, bytes: &'a [u8]) -> Option<ValidFrame<'a>> {
        let mut head = bytes.get(..FRAME_HEAD_BYTES)?;
        if head.get_u64_le() != self.salt {
            return None;
        }
        let number = head.get_u64_le();
        let records_bytes = usize::try_from(head.get_u64_le()).ok()?;
        let content = checked(bytes, records_bytes.checked_add(FRAME_HEAD_BYTES)?)?;
        Some(ValidFrame {
            number,
            records: &content[FRAME_HEAD_BYTES..],
            length: content.len() + CHECKSUM_BYTES,
        })
    }

    /// Whether a frame of this file begins anywhere in `bytes`.
    pub(super) fn has_frame(&self, bytes: &[u8]) -> bool {
        let mut rest = bytes;
        while rest.skip_until(SALT_START).is_ok_and(|skipped| skipped > 0) {
            if self.frame(&bytes[bytes.len() - rest.len() - 1..]).is_some() {
                return true;
            }
        }
        false
    }
}

/// The first `length` bytes, if their checksum follows them.
fn checked(bytes: &[u8], length: usize) -> Option<&[u8]> {
    let (content, mut rest) = bytes.split_at_checked(length)?;
    (rest.try_get_u32_le().ok()? == crc32fast::hash(content)).then_some(content)
}

/// A part of a frame. The first field of most is the name of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LogRecord<'a> {
    /// The entry with this index.
    Entry(&'a str, u64, &'a [u8]),
    /// The id of the attachment of the entry with this index. Follows the entry.
    Holds(&'a str, u64, &'a str),
    /// The id and the content of an attachment.
    Attachment(&'a str, &'a [u8]),
    Mark(&'a str, Mark, &'a [u8]),
    Remove(&'a str, Range<u64>),
    Delete(&'a str),
    /// The files before this one are not needed any more.
    FirstFile(u64),
}

impl<'a> LogRecord<'a> {
    /// Takes a record from the beginning of `bytes`. If they end before its value, they continue
    /// with `next_part`. Returns the record with its length, and its value, which is its end.
    pub(super) fn take(
        bytes: &mut &'a [u8],
        next_part: impl FnOnce() -> Option<&'a [u8]>,
    ) -> Option<(LogRecord<'a>, usize, &'a [u8])> {
        let (mut head, rest) = bytes.split_at_checked(RECORD_HEAD_BYTES)?;
        let (kind, number) = (head.get_u8(), head.get_u64_le());
        let (name, mut rest) = rest.split_at_checked(head.get_u32_le() as usize)?;
        let value_bytes = head.get_u32_le() as usize;
        if rest.is_empty() && value_bytes > 0 {
            rest = next_part()?;
        }
        let (value, rest) = rest.split_at_checked(value_bytes)?;
        let name = str::from_utf8(name).ok()?;
        let record = match kind {
            1 => LogRecord::Entry(name, number, value),
            2 => LogRecord::Holds(name, number, str::from_utf8(value).ok()?),
            3 => LogRecord::Attachment(name, value),
            4 => LogRecord::Mark(name, *Mark::ALL.get(usize::try_from(number).ok()?)?, value),
            5 => LogRecord::Remove(name, number..u64::from_le_bytes(value.try_into().ok()?)),
            6 => LogRecord::Delete(name),
            7 => LogRecord::FirstFile(number),
            _ => return None,
        };
        *bytes = rest;
        Some((record, RECORD_HEAD_BYTES + name.len() + value.len(), value))
    }

    /// The kind, the name, the number and the value.
    fn fields(self) -> (u8, &'a str, u64, Cow<'a, [u8]>) {
        match self {
            LogRecord::Entry(group, index, value) => (1, group, index, value.into()),
            LogRecord::Holds(group, index, id) => (2, group, index, id.as_bytes().into()),
            LogRecord::Attachment(id, value) => (3, id, 0, value.into()),
            LogRecord::Mark(group, mark, value) => (4, group, mark as u64, value.into()),
            LogRecord::Remove(group, range) => (
                5,
                group,
                range.start,
                range.end.to_le_bytes().to_vec().into(),
            ),
            LogRecord::Delete(group) => (6, group, 0, Cow::default()),
            LogRecord::FirstFile(number) => (7, "", number, Cow::default()),
        }
    }
}

/// The records of the next frame.
pub(super) struct NewFrame<'a> {
    /// The bytes before `last`. Large values are borrowed.
    earlier: Vec<Cow<'a, [u8]>>,
    last: Vec<u8>,
}

impl<'a> NewFrame<'a> {
    pub(super) fn new() -> Self {
        let mut last = Vec::with_capacity(FRAME_BYTES_MIN);
        last.resize(FRAME_HEAD_BYTES, 0);
        let earlier = Vec::new();
        NewFrame { earlier, last }
    }

    /// The length of the records so far.
    pub(super) fn records_bytes(&self) -> usize {
        let earlier: usize = self.earlier.iter().map(|part| part.len()).sum();
        earlier + self.last.len() - FRAME_HEAD_BYTES
    }

    /// Adds a copy of `record`.
    pub(super) fn push(&mut self, record: LogRecord<'_>) {
        let value = self.begin(record);
        self.copy(&value);
    }

    /// Adds `record`, and copies its value only if that is small.
    pub(super) fn push_borrowed(&mut self, record: LogRecord<'a>) {
        let value = self.begin(record);
        if value.len() < BORROWED_BYTES_MIN {
            return self.copy(&value);
        }
        let before = std::mem::take(&mut self.last);
        self.earlier.extend([Cow::Owned(before), value]);
    }

    /// Adds all of `record` except its value, and returns the value.
    fn begin<'r>(&mut self, record: LogRecord<'r>) -> Cow<'r, [u8]> {
        let (kind, name, number, value) = record.fields();
        self.last.put_u8(kind);
        self.last.put_u64_le(number);
        for length in [name.len(), value.len()] {
            let length = u32::try_from(length).expect("a message between nodes is far smaller");
            self.last.put_u32_le(length);
        }
        self.last.extend_from_slice(name.as_bytes());
        value
    }

    fn copy(&mut self, value: &[u8]) {
        // Otherwise a mark or the checksum behind a long value would copy the whole frame.
        self.last.reserve(value.len() + TAIL_BYTES);
        self.last.extend_from_slice(value);
    }

    /// Makes this the frame `number` in the file with `header`.
    pub(super) fn seal(self, header: &Header, number: u64) -> SealedFrame<'a> {
        let fields = [header.salt, number, self.records_bytes() as u64];
        let mut parts = self.earlier;
        parts.push(Cow::Owned(self.last));
        let mut head = &mut parts[0].to_mut()[..FRAME_HEAD_BYTES];
        for field in fields {
            head.put_u64_le(field);
        }
        let mut checksum = crc32fast::Hasher::new();
        parts.iter().for_each(|part| checksum.update(part));
        let last = parts.len() - 1;
        parts[last].to_mut().put_u32_le(checksum.finalize());
        SealedFrame(parts)
    }
}

/// The bytes of a whole frame, in one part, and in two more for each borrowed value.
pub(super) struct SealedFrame<'a>(Vec<Cow<'a, [u8]>>);

impl SealedFrame<'_> {
    pub(super) fn parts(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().map(|part| &part[..])
    }

    /// The parts without the head of the frame and without its checksum.
    pub(super) fn records(&self) -> impl Iterator<Item = &[u8]> {
        let last = self.0.len() - 1;
        self.parts().enumerate().map(move |(at, part)| {
            let head = if at == 0 { FRAME_HEAD_BYTES } else { 0 };
            let checksum = if at == last { CHECKSUM_BYTES } else { 0 };
            &part[head..part.len() - checksum]
        })
    }
}
