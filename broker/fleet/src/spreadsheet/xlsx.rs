//! Reads the cells of an XLSX workbook as texts (ECMA-376, part 1, §18).

use std::mem::take;

use csv::StringRecord;
use jiff::civil::{Date, date};

use super::mistake::FileFault;
use super::number_format::NumberFormat;
use super::package::{WorkbookPackage, XmlStep, attribute, check_length, walk};
use super::packed::PackedRows;
use super::row::{COLUMNS_MAX, RowCells, SheetRow};

const SHEETS_MAX: usize = 256;
/// The memory of a row and of a cell, without their texts.
const ROW_BYTES: usize = 128;
const CELL_BYTES: usize = size_of::<usize>();

/// An open workbook.
pub(super) struct Workbook<'a> {
    package: WorkbookPackage<'a>,
    /// Only the visible ones.
    sheets: Vec<SheetPart>,
    /// The texts that cells name by their index.
    shared: StringRecord,
    formats: Vec<NumberFormat>,
    /// The day with the number 0.
    epoch: Date,
}

struct SheetPart {
    name: String,
    id: String,
    path: String,
}

/// A cell or a shared text while it is read.
#[derive(Default)]
struct OpenCell {
    /// Such as `B7`; empty for the next cell of its row.
    place: String,
    kind: String,
    style: usize,
    text: String,
    has_formula: bool,
    /// The pronunciation of a Japanese text follows that text, and is no part of it.
    is_at_pronunciation: bool,
}

impl OpenCell {
    fn add(&mut self, step: &XmlStep<'_>) -> Result<(), FileFault> {
        match step {
            XmlStep::Open("f", _) => self.has_formula = true,
            XmlStep::Open("rPh", _) => self.is_at_pronunciation = true,
            XmlStep::Close("t" | "v", text) if !self.is_at_pronunciation => {
                self.text += &text.replace("_x000D_", "").replace("_x005F_", "_");
            }
            _ => {}
        }
        check_length(self.text.len())
    }

    /// The number of its column, from 1; 0 without a place.
    fn column(&self) -> usize {
        let letters = self.place.bytes().take_while(u8::is_ascii_uppercase);
        (letters.take(4)).fold(0, |sum, letter| sum * 26 + usize::from(letter - b'A') + 1)
    }
}

impl<'a> Workbook<'a> {
    pub(super) fn open(bytes: &'a [u8]) -> Result<Self, FileFault> {
        let mut book = Workbook {
            package: WorkbookPackage::new(bytes),
            sheets: Vec::new(),
            shared: StringRecord::new(),
            formats: Vec::new(),
            epoch: date(1899, 12, 30),
        };
        book.read_sheet_names()?;
        let (mut texts, mut styles) = (None, None);
        walk(&book.package.part("_rels/workbook.xml.rels")?, |step| {
            if let XmlStep::Open("Relationship", element) = step {
                let (id, path) = (attribute(element, "Id")?, attribute(element, "Target")?);
                let sheet = book.sheets.iter_mut().find(|sheet| sheet.id == id);
                match (attribute(element, "Type")?.rsplit('/').next(), sheet) {
                    (Some("sharedStrings"), _) => texts = Some(path),
                    (Some("styles"), _) => styles = Some(path),
                    (_, Some(sheet)) => sheet.path = path,
                    (_, None) => {}
                }
            }
            Ok(())
        })?;
        if let Some(path) = styles {
            book.formats = NumberFormat::of_styles(&book.package.part(&path)?)?;
        }
        if let Some(path) = texts {
            book.read_shared_texts(&path)?;
        }
        Ok(book)
    }

    fn read_sheet_names(&mut self) -> Result<(), FileFault> {
        walk(&self.package.part("workbook.xml")?, |step| {
            let XmlStep::Open(name, element) = step else {
                return Ok(());
            };
            let value = |name| attribute(element, name);
            if name == "workbookPr" && matches!(&*value("date1904")?, "1" | "true") {
                self.epoch = date(1904, 1, 1);
            } else if name == "sheet" && matches!(&*value("state")?, "" | "visible") {
                if self.sheets.len() == SHEETS_MAX {
                    let cause = format!("it has more than {SHEETS_MAX} sheets");
                    return Err(FileFault::unreadable(cause));
                }
                let (name, id, path) = (value("name")?, value("id")?, String::new());
                // Excel allows 31 characters, and answers repeat the names.
                let name = format!("{name:.256}");
                self.sheets.push(SheetPart { name, id, path });
            }
            Ok(())
        })
    }

    fn read_shared_texts(&mut self, path: &str) -> Result<(), FileFault> {
        let mut cell = OpenCell::default();
        walk(&self.package.part(path)?, |step| {
            cell.add(&step)?;
            if let XmlStep::Close("si", _) = step {
                self.package.spend(CELL_BYTES + cell.text.len())?;
                self.shared.push_field(&take(&mut cell).text);
            }
            Ok(())
        })
    }

    pub(super) fn sheet_names(&self) -> Vec<String> {
        self.sheets.iter().map(|sheet| sheet.name.clone()).collect()
    }

    /// The first `rows_max` rows that are not empty, of the sheet with this index.
    pub(super) fn rows(&mut self, sheet: usize, rows_max: usize) -> Result<PackedRows, FileFault> {
        let (mut rows, mut cells, mut cell) = (
            PackedRows::default(),
            StringRecord::new(),
            OpenCell::default(),
        );
        let (mut line, mut count) = (0_usize, 0);
        walk(&self.package.part(&self.sheets[sheet].path)?, |step| {
            match step {
                XmlStep::Open("row", element) => {
                    line = (attribute(element, "r")?.parse()).unwrap_or(line.saturating_add(1));
                    cells.clear();
                }
                XmlStep::Open("c", element) => {
                    cell = OpenCell {
                        place: attribute(element, "r")?,
                        kind: attribute(element, "t")?,
                        style: attribute(element, "s")?.parse().unwrap_or(0),
                        ..OpenCell::default()
                    };
                }
                XmlStep::Close("c", _) => self.append(&take(&mut cell), &mut cells)?,
                XmlStep::Close("row", _) if count < rows_max => {
                    if !cells.as_slice().trim().is_empty() {
                        self.package.spend(ROW_BYTES)?;
                        let cells = RowCells::of(cells.as_byte_record());
                        count += 1;
                        rows.push(&SheetRow {
                            line,
                            cells,
                            has_open_quote: false,
                        });
                    }
                    cells.clear();
                }
                step => cell.add(&step)?,
            }
            Ok(())
        })?;
        Ok(rows)
    }

    fn append(&mut self, cell: &OpenCell, cells: &mut StringRecord) -> Result<(), FileFault> {
        let wrong = |fault| FileFault::unreadable(format!("the cell {} {fault}", cell.place));
        let text = match (cell.kind.as_str(), cell.text.as_str()) {
            ("" | "n", "") if cell.has_formula => return Err(wrong("was never calculated")),
            (_, "") => String::new(),
            ("s", index) => {
                let text = index.parse().ok().and_then(|at| self.shared.get(at));
                text.ok_or_else(|| wrong("names no text"))?.to_owned()
            }
            ("" | "n", number) => {
                let number = number.parse().map_err(|_| wrong("has no number"))?;
                let format = self.formats.get(cell.style).copied().unwrap_or_default();
                format.text(number, self.epoch)
            }
            ("b", "0") => "FALSE".to_owned(),
            ("b", _) => "TRUE".to_owned(),
            (_, text) => text.to_owned(),
        };
        let column = match cell.column() {
            0 => cells.len() + 1,
            column => column,
        };
        if column <= cells.len() || column > COLUMNS_MAX {
            return Err(wrong("is out of place"));
        }
        (self.package).spend((column - cells.len()) * CELL_BYTES + text.len())?;
        cells.extend(std::iter::repeat_n("", column - cells.len() - 1));
        cells.push_field(&text);
        check_length(cells.as_slice().len())
    }
}
