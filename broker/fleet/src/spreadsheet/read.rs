//! Reads a CSV file or a workbook as rows whose columns have a meaning.

use meridian_base::{free_pages, runtime};
use tokio::sync::Semaphore;

use super::choices::{FileChoices, RowChoice};
use super::columns::{ColumnMeanings, FileKind, IGNORED, TITLE_LINES_MAX};
use super::mistake::{FileFault, shortened};
use super::packed::PackedRows;
use super::preview::FilePreview;
use super::row::{COLUMNS_MAX, SheetRow};
use super::xlsx::Workbook;
use super::{csv_text, encoding};

/// Repeated columns that an answer names. Each of these mistakes lists all columns.
const RIVALS_MAX: usize = 20;
/// Files that are read at a time. A small workbook can take much memory.
static READ_TURNS: Semaphore = Semaphore::const_new(2);

/// The content of a file.
#[derive(Default)]
pub struct Spreadsheet {
    /// Empty while the encoding, the sheet or a column is in doubt.
    pub rows: PackedRows,
    pub preview: FilePreview,
}

impl Spreadsheet {
    /// `None` if the file has more rows than `kind` allows.
    pub async fn read(
        bytes: impl AsRef<[u8]> + Send + 'static,
        kind: &'static FileKind,
        choices: FileChoices,
    ) -> Option<Self> {
        let turn = READ_TURNS.acquire().await;
        let read = runtime::blocking(move || {
            let _turn = turn;
            let sheet = Self::parse(bytes.as_ref(), kind, &choices);
            let size = bytes.as_ref().len();
            drop(bytes);
            free_pages::release_after(size);
            sheet
        });
        read.await
    }

    pub(crate) fn parse(bytes: &[u8], kind: &FileKind, choices: &FileChoices) -> Option<Self> {
        let mut file = Spreadsheet::default();
        let read = match bytes {
            [b'P', b'K', 3, 4, ..] => file.read_workbook(bytes, kind, choices),
            [0xd0, 0xcf, 0x11, 0xe0, ..] => {
                Err(FileFault::unreadable("it is XLS, or has a password"))
            }
            _ => {
                file.read_text(bytes, kind, choices);
                Ok(())
            }
        };
        if file.rows.count() > kind.rows_max + 1 {
            return None;
        }
        match read {
            Ok(()) => file.read_table(kind, choices),
            Err(fault) => file.preview.refuse(0, None, fault),
        }
        Some(file)
    }

    fn read_text(&mut self, bytes: &[u8], kind: &FileKind, choices: &FileChoices) {
        let decoded = encoding::decode(bytes, choices.encoding);
        let encoding = decoded.encoding.name().to_lowercase();
        self.preview.encoding = Some(encoding.clone());
        if let Some(line) = decoded.wrong_line {
            (self.preview).refuse(line, None, FileFault::WrongEncoding { encoding });
        }
        if let Some((line, word)) = decoded.unclear {
            let readings = encoding::readings(if kind.secrets.is_empty() { word } else { &[] });
            (self.preview).refuse(line, None, FileFault::UnclearEncoding { readings });
        }
        for row in csv_text::rows(&decoded.text, kind, choices.header) {
            match row {
                Ok(row) => self.rows.push(&row),
                Err((line, fault)) => return self.preview.refuse(line, None, fault),
            }
        }
    }

    /// Reads the chosen sheet, or the only one with a header, or the only one with rows.
    fn read_workbook(
        &mut self,
        bytes: &[u8],
        kind: &FileKind,
        choices: &FileChoices,
    ) -> Result<(), FileFault> {
        let mut workbook = Workbook::open(bytes)?;
        let (sheets, mut tables) = (workbook.sheet_names(), Vec::new());
        self.preview.sheets.clone_from(&sheets);
        for (at, name) in sheets.iter().enumerate() {
            if choices.sheet.as_ref().is_some_and(|chosen| chosen != name) {
                continue;
            }
            let mut rows = workbook.rows(at, kind.read_rows_max())?;
            let top = rows.iter().take(TITLE_LINES_MAX).enumerate();
            let ranks =
                top.filter_map(|(at, row)| Some((kind.header_rank(&row, choices.header)?, at)));
            if let Some((_, first)) = ranks.max() {
                let mut places = 0..;
                rows.rewrite(|row| (places.next() >= Some(first)).then_some(row));
                tables.push((name.clone(), rows));
            }
        }
        let has_header = |(_, rows): &(String, PackedRows)| {
            rows.iter().next().is_some_and(|row| kind.is_header(&row))
        };
        if tables.iter().any(has_header) {
            tables.retain(has_header);
        }
        if tables.len() > 1
            || choices
                .sheet
                .as_ref()
                .is_some_and(|name| !sheets.contains(name))
        {
            return Err(FileFault::UnclearSheet { sheets });
        }
        if let Some((name, rows)) = tables.pop() {
            (self.preview.sheet, self.rows) = (Some(name), rows);
        }
        Ok(())
    }

    /// Takes the header from the rows, and leaves those that can be imported.
    fn read_table(&mut self, kind: &FileKind, choices: &FileChoices) {
        let widest = self.rows.iter().map(|row| row.width()).max().unwrap_or(0);
        let first = self.rows.iter().next();
        // In a CSV file, a surplus cell means that a separator in a text has shifted the others.
        let width = match (&self.preview.sheet, &first) {
            (None, Some(first)) => widest.min(first.cells.len()),
            _ => widest,
        };
        let header = first
            .filter(|_| choices.header != Some(0))
            .unwrap_or_default();
        self.read_header(&header, width.min(COLUMNS_MAX), kind, choices);
        let Spreadsheet { rows, preview } = self;
        // A row with an open quote has swallowed the lines below it, which must not vanish with it.
        let is_skipped = |row: &SheetRow| {
            choices.by_line.get(&row.line) == Some(&RowChoice::Skip) && !row.has_open_quote
        };
        // Files that were joined have the header again.
        rows.rewrite(|row| (row.cells != header.cells && !is_skipped(&row)).then_some(row));
        preview.show(rows, kind.secrets);
        if !preview.mistakes.is_empty() {
            rows.blocks.clear();
        }
        rows.rewrite(|row| {
            let fault = match row.has_open_quote {
                true => FileFault::OpenQuote,
                false if widest > width && row.width() > width => FileFault::TooManyCells,
                false => return Some(row),
            };
            preview.refuse(row.line, None, fault);
            None
        });
    }

    fn read_header(
        &mut self,
        header: &SheetRow,
        width: usize,
        kind: &FileKind,
        choices: &FileChoices,
    ) {
        let (preview, line, needed) = (&mut self.preview, header.line, kind.columns[0].name);
        let ColumnMeanings { names, rivals } = kind.meanings(header);
        // Without a known title, the first row may as well be data.
        let is_header = choices.header.is_some() || names.iter().any(|name| *name != IGNORED);
        let titles = header.cells.padded().take(width);
        preview.header = line;
        preview.titles = titles.map(|title| shortened(title.trim())).collect();
        preview.columns = choices.columns.clone().unwrap_or(names);
        preview.columns.resize(width, IGNORED);
        let columns = preview.columns.join(",");
        if header.has_open_quote {
            preview.refuse(line, None, FileFault::OpenQuote);
        } else if !is_header || preview.place(needed).is_none() {
            preview.refuse(line.max(1), None, FileFault::NoHeader { needed });
        } else if choices.columns.is_none() {
            let title = |at: usize| shortened(header.cell(at).trim());
            for (taken, rival) in rivals.into_iter().take(RIVALS_MAX) {
                let (known, columns) = (title(taken), columns.clone());
                let fault = FileFault::RepeatedColumn { known, columns };
                preview.refuse(line, Some((preview.columns[taken], &title(rival))), fault);
            }
            if kind.is_strict
                && let Some(title) = preview.ignored().into_iter().next()
            {
                preview.refuse(line, None, FileFault::UnknownColumn { title, columns });
            }
        }
    }
}
