//! A report as a mail: a table to read, and all rows as CSV like the dashboard's file.

use super::tables::{ColumnMeasure, ReportCell, ReportTable};
use crate::notifications::{OutgoingMail, Wording};

/// Rows in the text of a mail. Mail programs cut long texts.
const SHOWN_ROWS_MAX: usize = 200;
const MINUTE_MS: f64 = 60_000.0;

/// The parts of a mail.
pub(super) struct ReportLetter<'a> {
    pub(super) title: String,
    /// The sentences that a reader needs to understand the rows.
    pub(super) notes: Vec<String>,
    pub(super) file_name: String,
    pub(super) table: &'a ReportTable,
    pub(super) words: &'a Wording,
    /// The spreadsheets of the recipients expect decimal commas, and semicolons between fields.
    pub(super) has_decimal_comma: bool,
}

impl ReportLetter<'_> {
    pub(super) fn into_mail(mut self) -> csv::Result<OutgoingMail> {
        let count = self.table.rows.len();
        if count > SHOWN_ROWS_MAX {
            let (shown, count) = (SHOWN_ROWS_MAX.to_string(), count.to_string());
            let values = [("shown", &*shown), ("count", &*count)];
            self.notes.push(self.words.text("message.rows", &values));
        }
        let (lines, notes) = (self.lines(), self.notes.join(" "));
        let [title, html_notes] = [&self.title, &notes].map(|text| escaped(text));
        let html_table = self.html_table(&lines);
        let csv = self.csv()?;
        Ok(OutgoingMail {
            identity: None,
            text: format!("{}\n\n{notes}\n\n{}", self.title, text_table(&lines)),
            html: Some(format!(
                "<!DOCTYPE html>\n<body style=\"font-family:sans-serif\">\n<h2>{title}</h2>\n\
                 <p>{html_notes}</p>\n{html_table}</body>\n"
            )),
            csv: Some((self.file_name, csv)),
            subject: self.title,
        })
    }

    /// The titles, the first rows and the totals, for people; nothing without rows.
    fn lines(&self) -> Vec<Vec<String>> {
        let (columns, words) = (&self.table.columns, self.words);
        if self.table.rows.is_empty() {
            return Vec::new();
        }
        let shown = |(cell, (key, measure)): (&ReportCell, &(&str, ColumnMeasure))| match cell {
            ReportCell::Unknown if *measure == ColumnMeasure::Time => {
                words.text(&format!("{key}.open"), &[])
            }
            ReportCell::Unknown => String::new(),
            ReportCell::Text(text) => text.clone(),
            ReportCell::Number(value) => match measure {
                ColumnMeasure::Time => words.time(*value as i64),
                ColumnMeasure::Distance => words.distance(*value),
                ColumnMeasure::Duration => in_hours(*value as i64, words),
                ColumnMeasure::Speed => words.speed(*value),
                ColumnMeasure::Count | ColumnMeasure::Text => value.to_string(),
            },
        };
        let mut totals = self.table.totals();
        for total in totals
            .iter_mut()
            .filter(|cell| **cell == ReportCell::Unknown)
        {
            *total = ReportCell::Text(String::new());
        }
        totals[0] = ReportCell::Text(words.text("report.total", &[]));
        let rows = self.table.rows.iter().take(SHOWN_ROWS_MAX).chain([&totals]);
        let mut lines = vec![(columns.iter().map(|(key, _)| words.text(key, &[]))).collect()];
        lines.extend(rows.map(|row| row.iter().zip(columns).map(shown).collect()));
        lines
    }

    /// With styles in each cell, because mail programs drop style sheets.
    fn html_table(&self, lines: &[Vec<String>]) -> String {
        let mut html = "<table cellpadding=\"6\" style=\"border-collapse:collapse\">\n".to_owned();
        for (at, line) in lines.iter().enumerate() {
            let tag = if at == 0 || at + 1 == lines.len() {
                "th"
            } else {
                "td"
            };
            html += "<tr style=\"border-bottom:1px solid #ccc\">";
            for (text, (_, measure)) in line.iter().zip(&self.table.columns) {
                let side = match measure {
                    ColumnMeasure::Text | ColumnMeasure::Time => "left",
                    _ => "right",
                };
                html += &format!("<{tag} align=\"{side}\">{}</{tag}>", escaped(text));
            }
            html += "</tr>\n";
        }
        html + "</table>\n"
    }

    /// The symbol of a measure in the file, and its size in the unit of the table.
    fn unit(&self, measure: ColumnMeasure) -> Option<(&'static str, f64)> {
        match measure {
            ColumnMeasure::Distance => Some(self.words.distance_unit()),
            ColumnMeasure::Speed => Some(self.words.speed_unit()),
            ColumnMeasure::Duration => Some(("min", MINUTE_MS)),
            ColumnMeasure::Text | ColumnMeasure::Time | ColumnMeasure::Count => None,
        }
    }

    /// RFC 4180. Excel needs the byte order mark to read UTF-8.
    fn csv(&self) -> csv::Result<Vec<u8>> {
        let mut file = Vec::from("\u{feff}");
        let mut writer = csv::WriterBuilder::new()
            .delimiter(if self.has_decimal_comma { b';' } else { b',' })
            .terminator(csv::Terminator::CRLF)
            .from_writer(&mut file);
        let columns = &self.table.columns;
        writer.write_record(columns.iter().map(|(key, measure)| {
            let title = self.words.text(key, &[]);
            match self.unit(*measure) {
                Some((symbol, _)) => format!("{title} ({symbol})"),
                None => title,
            }
        }))?;
        let field = |(cell, (_, measure)): (&ReportCell, &(&str, ColumnMeasure))| match cell {
            ReportCell::Unknown => String::new(),
            ReportCell::Text(text) => without_formula(text),
            ReportCell::Number(ms) if *measure == ColumnMeasure::Time => {
                self.words.formatted(*ms as i64, "%Y-%m-%dT%H:%M:%S%:z")
            }
            ReportCell::Number(value) => {
                let size = self.unit(*measure).map_or(1.0, |(_, size)| size);
                let amount = ((value / size * 1000.0).round() / 1000.0).to_string();
                amount.replace('.', if self.has_decimal_comma { "," } else { "." })
            }
        };
        for row in &self.table.rows {
            writer.write_record(row.iter().zip(columns).map(field))?;
        }
        writer.flush()?;
        drop(writer);
        Ok(file)
    }
}

/// Offices count hours, also beyond a day.
fn in_hours(ms: i64, words: &Wording) -> String {
    let minutes = (ms + 500) / 60_000;
    let part = |key, count: i64| words.text(key, &[("count", &count.to_string())]);
    match minutes / 60 {
        ..24 => words.duration(ms),
        hours => format!(
            "{} {}",
            part("unit.h", hours),
            part("unit.min", minutes % 60)
        ),
    }
}

fn text_table(lines: &[Vec<String>]) -> String {
    let width = |at: usize| lines.iter().map(|line| line[at].chars().count()).max();
    let columns = 0..lines.first().map_or(0, Vec::len);
    let widths: Vec<usize> = columns.filter_map(width).collect();
    let line = |line: &Vec<String>| {
        let cells = line.iter().zip(&widths);
        let cells: String = cells
            .map(|(text, width)| format!("{text:width$}  "))
            .collect();
        format!("{}\n", cells.trim_end())
    };
    lines.iter().map(line).collect()
}

fn escaped(text: &str) -> String {
    let text = text.replace('&', "&amp;");
    text.replace('<', "&lt;").replace('>', "&gt;")
}

/// Devices choose their own names, and spreadsheets run a field that begins like a formula. An
/// apostrophe makes it a text. A spreadsheet may use another separator, so each part counts.
fn without_formula(text: &str) -> String {
    let numbers = text.split_once(", ");
    if numbers.is_some_and(|(lat, lon)| lat.parse::<f64>().and(lon.parse::<f64>()).is_ok()) {
        return text.to_owned();
    }
    let harmless = |part: &str| {
        let bare = part.trim_start_matches(|c: char| c.is_whitespace() || c == '"');
        let is_formula = bare.starts_with(['=', '+', '-', '@']);
        format!("{}{part}", if is_formula { "'" } else { "" })
    };
    let parts = text.split_inclusive([',', ';', '\t', '\r', '\n']);
    parts.map(harmless).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_no_formula_and_no_markup() {
        assert_eq!(without_formula("=1+1;\"@a;b"), "'=1+1;'\"@a;b");
        assert_eq!(without_formula("a,=2*3,b"), "a,'=2*3,b");
        assert_eq!(
            without_formula("-33.90000, -70.60000"),
            "-33.90000, -70.60000"
        );
        assert_eq!(escaped("<b>&"), "&lt;b&gt;&amp;");
    }
}
