//! The ZIP archive of a workbook, and the XML of its parts (ECMA-376, part 2).
//!
//! A few bytes can unpack to gigabytes, so all reads of one workbook share a limit, and a part is
//! parsed while it is unpacked.

use std::io::{BufReader, Read};

use flate2::bufread::DeflateDecoder;
use quick_xml::escape::unescape;
use quick_xml::events::{BytesStart, Event};
use quick_xml::{Reader, XmlVersion};
use rawzip::{CompressionMethod, ZipArchive, ZipArchiveEntryWayfinder};

use super::mistake::FileFault;

/// Size of the unpacked parts together with the rows that are made of them.
const UNPACKED_MIB_MAX: usize = 128;
/// Files in the archive that are looked at.
const PARTS_MAX: usize = 10_000;
/// Levels of elements in a part.
const DEPTH_MAX: usize = 64;
/// Size of one tag, text or row. A cell of Excel has at most 32,767 characters.
const PIECE_BYTES_MAX: usize = 512 << 10;

/// See the module.
pub(super) struct WorkbookPackage<'a> {
    bytes: &'a [u8],
    bytes_left: usize,
}

impl<'a> WorkbookPackage<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        WorkbookPackage {
            bytes,
            bytes_left: UNPACKED_MIB_MAX << 20,
        }
    }

    /// Counts memory against the limit.
    pub(super) fn spend(&mut self, bytes: usize) -> Result<(), FileFault> {
        let (left, max) = (self.bytes_left.checked_sub(bytes), UNPACKED_MIB_MAX);
        self.bytes_left = left.ok_or(FileFault::WorkbookTooLarge { max })?;
        Ok(())
    }

    /// Finds a part. A relative `path` begins in the folder of the workbook.
    pub(super) fn part(&mut self, path: &str) -> Result<WorkbookPart<'a>, FileFault> {
        let path = (path.strip_prefix('/')).map_or_else(|| format!("xl/{path}"), str::to_owned);
        let archive = ZipArchive::from_slice(self.bytes).map_err(FileFault::unreadable)?;
        for record in archive.entries().take(PARTS_MAX) {
            let record = record.map_err(FileFault::unreadable)?;
            if !record
                .file_path()
                .as_ref()
                .eq_ignore_ascii_case(path.as_bytes())
            {
                continue;
            }
            let size = record.uncompressed_size_hint();
            self.spend(usize::try_from(size).unwrap_or(usize::MAX))?;
            return Ok(WorkbookPart {
                archive: self.bytes,
                place: record.wayfinder(),
                is_packed: record.compression_method() != CompressionMethod::STORE,
                size,
            });
        }
        Err(FileFault::unreadable(format!("it lacks {path}")))
    }
}

/// A file in the archive.
pub(super) struct WorkbookPart<'a> {
    archive: &'a [u8],
    place: ZipArchiveEntryWayfinder,
    is_packed: bool,
    size: u64,
}

/// Refuses a tag, a text or a row of this size if it is too long.
pub(super) fn check_length(bytes: usize) -> Result<(), FileFault> {
    if bytes < PIECE_BYTES_MAX {
        return Ok(());
    }
    let cause = format!(
        "a text or a row has more than {} KiB",
        PIECE_BYTES_MAX >> 10
    );
    Err(FileFault::unreadable(cause))
}

/// A step through a part. The names of elements have no prefix.
pub(super) enum XmlStep<'a> {
    Open(&'a str, &'a BytesStart<'a>),
    /// With the text since the last element was opened.
    Close(&'a str, &'a str),
}

/// Calls `visit` at the beginning and at the end of each element.
pub(super) fn walk(
    part: &WorkbookPart<'_>,
    mut visit: impl FnMut(XmlStep<'_>) -> Result<(), FileFault>,
) -> Result<(), FileFault> {
    let archive = ZipArchive::from_slice(part.archive).map_err(FileFault::unreadable)?;
    let entry = (archive.get_entry(part.place)).map_err(FileFault::unreadable)?;
    let data: Box<dyn Read> = match part.is_packed {
        true => Box::new(DeflateDecoder::new(entry.data())),
        false => Box::new(entry.data()),
    };
    // A part that is longer than it claims is cut here, and then fails its checksum.
    let xml = BufReader::new(entry.verifying_reader(data.take(part.size)));
    let mut reader = Reader::from_reader(xml.take(0));
    let (mut buffer, mut text, mut depth) = (Vec::new(), String::new(), 0);
    reader.config_mut().expand_empty_elements = true;
    loop {
        buffer.clear();
        reader.get_mut().set_limit(PIECE_BYTES_MAX as u64);
        let event = reader.read_event_into(&mut buffer);
        check_length(text.len() + PIECE_BYTES_MAX - reader.get_ref().limit() as usize)?;
        match event.map_err(FileFault::unreadable)? {
            Event::Start(_) if depth == DEPTH_MAX => {
                return Err(FileFault::unreadable("its XML is nested too deeply"));
            }
            Event::Start(element) => {
                depth += 1;
                text.clear();
                visit(XmlStep::Open(element.local_name().as_ref(), &element))?;
            }
            Event::End(element) => {
                depth -= 1;
                visit(XmlStep::Close(element.local_name().as_ref(), &text))?;
                text.clear();
            }
            Event::Text(part) => text += &part.xml10_content(),
            Event::CData(part) => text += &part.xml10_content(),
            Event::GeneralRef(name) => {
                let reference = format!("&{};", &*name);
                text += &unescape(&reference).map_err(FileFault::unreadable)?;
            }
            Event::Eof if depth == 0 => return Ok(()),
            Event::Eof => return Err(FileFault::unreadable("its XML ends too early")),
            _ => {}
        }
    }
}

/// The value of an attribute; empty if the element lacks it.
pub(super) fn attribute(element: &BytesStart<'_>, name: &str) -> Result<String, FileFault> {
    for found in element.attributes().with_checks(false) {
        let found = found.map_err(FileFault::unreadable)?;
        if found.key.local_name().as_ref() == name {
            let value = found.normalized_value(XmlVersion::Implicit1_0);
            return value.map(String::from).map_err(FileFault::unreadable);
        }
    }
    Ok(String::new())
}
