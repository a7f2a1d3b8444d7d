//! Divides the text of a CSV file into rows. The separator is the one that gives the best header.

use std::io::Read as _;

use csv::{ByteRecord, ReaderBuilder};

use super::columns::{FileKind, TITLE_LINES_MAX};
use super::mistake::FileFault;
use super::row::{RowCells, SheetRow};

const SEPARATORS: [u8; 4] = *b"|\t;,";
/// A longer line is no header, bytes. It has room for all 16,384 columns of a sheet, if most are
/// empty.
const HEADER_BYTES_MAX: usize = 32 << 10;
/// Size of a row. The parser needs eight bytes for each of its cells.
const ROW_KIB_MAX: u64 = 512;

/// A row, or the line and the fault of one that is too long. Nothing can be read after a fault.
type ParsedRow = Result<SheetRow, (usize, FileFault)>;

/// The rows that are not empty, from the header on. `header` is its line, if that is chosen.
pub(super) fn rows(
    text: &str,
    kind: &FileKind,
    header: Option<usize>,
) -> impl Iterator<Item = ParsedRow> {
    let (mut begins, mut candidates) = (0, Vec::new());
    // Each line is read alone, because a title above the header may have a single quote.
    for (line, source) in (1..=TITLE_LINES_MAX).zip(text.split_inclusive('\n')) {
        if source.len() <= HEADER_BYTES_MAX {
            let divided = |separator| {
                let row = records(source, separator, line).next()?.ok()?;
                Some((kind.header_rank(&row, header)?, line, begins, separator))
            };
            candidates.extend(SEPARATORS.into_iter().filter_map(divided));
        }
        begins += source.len();
    }
    let best = candidates.into_iter().max_by_key(|(rank, ..)| *rank);
    let rows = best.map(|(_, line, begins, separator)| records(&text[begins..], separator, line));
    rows.into_iter().flatten().take(kind.read_rows_max())
}

fn records(text: &str, separator: u8, mut line: usize) -> impl Iterator<Item = ParsedRow> {
    let mut builder = ReaderBuilder::new();
    builder
        .delimiter(separator)
        .has_headers(false)
        .flexible(true);
    let mut reader = builder.from_reader(text.as_bytes().take(0));
    let (mut begins, mut cells) = (0, ByteRecord::new());
    std::iter::from_fn(move || {
        reader.get_mut().set_limit(ROW_KIB_MAX << 10);
        // A flexible reader of a text in memory has no errors.
        let has_one = reader.read_byte_record(&mut cells).ok()?;
        let has_lines = cells.as_slice().contains(&b'\n');
        if reader.get_ref().limit() == 0 {
            let cause = format!("a row has more than {ROW_KIB_MAX} KiB");
            let fault = if has_lines {
                FileFault::OpenQuote
            } else {
                FileFault::unreadable(cause)
            };
            return Some(Err((line, fault)));
        }
        let ends = usize::try_from(reader.position().byte()).ok()?;
        let source = text.get(begins..ends).filter(|_| has_one)?;
        // The reader skips empty lines before a record.
        let first = line + source.len() - source.trim_start_matches('\n').len();
        (begins, line) = (ends, line + source.matches('\n').count());
        let has_open_quote = has_lines && source.matches('"').count() % 2 == 1;
        Some(Ok(SheetRow {
            line: first,
            cells: RowCells::of(&cells),
            has_open_quote,
        }))
    })
    .filter(|row| !matches!(row, Ok(row) if row.width() == 0))
}
