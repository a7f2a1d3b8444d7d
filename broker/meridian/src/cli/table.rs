//! Prints answers as tables whose columns are separated by tabs.

use std::time::{Duration, UNIX_EPOCH};

use serde::de::DeserializeOwned;
use serde_json::Value;

use super::CommandResult;
use super::answers::AnswerList;
use super::api::ApiArgs;

/// An array with the text of each value, safe for a terminal. `None` is `-`.
macro_rules! cells {
    ($($value:expr),+ $(,)?) => {
        [$($crate::cli::api::display(&$value)),+]
    };
}
pub(super) use cells;

pub(super) fn print_table<const N: usize>(
    headings: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) {
    print_stdout!("{}", headings.join("\t"));
    for row in rows {
        print_stdout!("{}", row.join("\t"));
    }
}

/// Prints a list: as it came with `--json`, and otherwise with one row for each element.
pub(super) fn print_list<T: DeserializeOwned, const N: usize>(
    api: &ApiArgs,
    answer: &Value,
    headings: [&str; N],
    row: impl Fn(T) -> [String; N],
) -> CommandResult {
    api.print(answer, |list: AnswerList<T>| {
        print_table(headings, list.data.into_iter().map(row));
    })
}

/// Epoch milliseconds as RFC 3339.
pub(super) fn utc_time(ms: i64) -> String {
    let since_epoch = Duration::from_millis(u64::try_from(ms).unwrap_or(0));
    humantime::format_rfc3339_seconds(UNIX_EPOCH + since_epoch).to_string()
}
