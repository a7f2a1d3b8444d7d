//! Divides the text of a CSV file into rows. The separator is the one that gives the best header.

use csv::{ReaderBuilder, StringRecord};

use super::columns::{FileKind, TITLE_LINES_MAX};
use super::row::SheetRow;

const SEPARATORS: [u8; 4] = *b"|\t;,";
/// A longer line is no header, bytes. It has room for all 16,384 columns of a sheet, if most are
/// empty.
const HEADER_BYTES_MAX: usize = 32 << 10;

/// The rows that are not empty, from the header on. `header` is its line, if that is chosen.
pub(super) fn rows(text: &str, kind: &FileKind, header: Option<usize>) -> Vec<SheetRow> {
    let (mut begins, mut candidates) = (0, Vec::new());
    // Each line is read alone, because a title above the header may have a single quote.
    for (line, source) in (1..=TITLE_LINES_MAX).zip(text.split_inclusive('\n')) {
        if source.len() <= HEADER_BYTES_MAX {
            let divided = |separator| {
                let row = records(source, separator, line).next()?;
                Some((kind.header_rank(&row, header)?, line, begins, separator))
            };
            candidates.extend(SEPARATORS.into_iter().filter_map(divided));
        }
        begins += source.len();
    }
    let best = candidates.into_iter().max_by_key(|(rank, ..)| *rank);
    let Some((_, line, begins, separator)) = best else {
        return Vec::new();
    };
    let rows = records(&text[begins..], separator, line);
    rows.take(kind.read_rows_max()).collect()
}

fn records(text: &str, separator: u8, mut line: usize) -> impl Iterator<Item = SheetRow> {
    let mut builder = ReaderBuilder::new();
    builder
        .delimiter(separator)
        .has_headers(false)
        .flexible(true);
    let mut reader = builder.from_reader(text.as_bytes());
    let mut begins = 0;
    std::iter::from_fn(move || {
        let mut cells = StringRecord::new();
        // A flexible reader of a text in memory has no errors.
        reader
            .read_record(&mut cells)
            .ok()
            .filter(|has_one| *has_one)?;
        let ends = usize::try_from(reader.position().byte()).ok()?;
        let source = text.get(begins..ends)?;
        // The reader skips empty lines before a record.
        let first = line + source.len() - source.trim_start_matches('\n').len();
        (begins, line) = (ends, line + source.matches('\n').count());
        let has_lines = cells.as_slice().contains('\n');
        let has_open_quote = has_lines && source.matches('"').count() % 2 == 1;
        Some(SheetRow {
            line: first,
            cells,
            has_open_quote,
        })
    })
    .filter(|row| row.width() > 0)
}
