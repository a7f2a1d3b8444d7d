//! The text of a number in a workbook. Its format can make it a date, or an id with leading zeros.

use std::collections::HashMap;

use jiff::SignedDuration;
use jiff::civil::Date;

use super::mistake::FileFault;
use super::package::{WorkbookPart, XmlStep, attribute, walk};

/// Spreadsheets keep 15 digits of a number.
const EXACT_MAX: f64 = 1e15;

#[derive(Clone, Copy, Default)]
pub(super) enum NumberFormat {
    #[default]
    General,
    Padded {
        digits: u8,
    },
    Day,
}

impl NumberFormat {
    /// The format of each style in the part with the styles.
    pub(super) fn of_styles(xml: &WorkbookPart<'_>) -> Result<Vec<Self>, FileFault> {
        // ECMA-376, part 1, §18.8.30 lists the formats that a file need not describe.
        let mut by_id = HashMap::from([14_u16, 15, 16, 17, 22].map(|id| (id, Self::Day)));
        let (mut formats, mut is_of_cells) = (Vec::new(), false);
        walk(xml, |step| {
            match step {
                XmlStep::Open("numFmt", element) => {
                    let id = attribute(element, "numFmtId")?.parse();
                    let format = Self::of_code(&attribute(element, "formatCode")?);
                    by_id.insert(id.map_err(FileFault::unreadable)?, format);
                }
                XmlStep::Open("cellXfs", _) => is_of_cells = true,
                XmlStep::Open("xf", element) if is_of_cells => {
                    let id = attribute(element, "numFmtId")?.parse().unwrap_or(0);
                    formats.push(by_id.get(&id).copied().unwrap_or_default());
                }
                _ => {}
            }
            Ok(())
        })?;
        Ok(formats)
    }

    fn of_code(code: &str) -> Self {
        let unquoted = String::from_iter(code.split('"').step_by(2)).to_lowercase();
        match u8::try_from(code.len()) {
            Ok(digits) if code.bytes().all(|byte| byte == b'0') => Self::Padded { digits },
            _ if ["yy", "dd", "mmm"]
                .iter()
                .any(|part| unquoted.contains(part)) =>
            {
                Self::Day
            }
            _ => Self::General,
        }
    }

    /// `epoch` is the day with the number 0.
    pub(super) fn text(self, number: f64, epoch: Date) -> String {
        match self {
            // The check of an id refuses this form, as it does in a CSV file.
            _ if number >= EXACT_MAX => format!("{number:E}").replace('E', "E+"),
            Self::General => number.to_string(),
            Self::Padded { digits } => format!("{number:0width$}", width = usize::from(digits)),
            Self::Day => {
                let days = SignedDuration::from_hours(i64::from(number as i32) * 24);
                epoch.saturating_add(days).to_string()
            }
        }
    }
}
