//! Converts a spool of events to Parquet files, one for each kind of event and one of messages.
//!
//! `spool ─► **parquet** ─► partial file ─► flush ─► rename`. The same spool gives the same files,
//! so a conversion that a kill interrupted can be repeated. Row groups are written as they fill, so
//! that a large spool does not need much memory.
//!
//! The numbers of fields and constants in these modules are those of
//! <https://github.com/apache/parquet-format/blob/master/src/main/thrift/parquet.thrift>. The tests
//! read the files with pyarrow and with the crate `parquet`.

mod footer;
mod object_name;
mod pages;
mod schema;
mod table;
mod thrift;
mod values;

use std::fs::File;
use std::io::{self, BufReader, Read as _};
use std::path::{Path, PathBuf};

use meridian_events::tables::{
    ALERT_ROWS, CORRECTION_ROWS, FIGURES_ROWS, MESSAGE_ROWS, POSITION_ROWS,
};
use meridian_files::durable::sync_directory;
pub(super) use object_name::object_name;
use table::TableFile;

use super::spool;
use crate::sink::{Content, Event};

/// The names of the tables, used as the first part of the file names.
pub(super) const TABLES: [&str; 5] = ["positions", "alerts", "messages", "corrections", "figures"];

/// Writes the first `length` bytes of `spool` to the files with this `number` in `folder`. Creates
/// no file for a table without rows.
pub(super) fn convert(spool: &Path, length: u64, folder: &Path, number: u64) -> io::Result<()> {
    let spool = File::open(spool)?;
    let mut events = BufReader::with_capacity(1 << 20, (&spool).take(length));
    let mut positions = TableFile::new(&POSITION_ROWS, path(folder, TABLES[0], number));
    let mut alerts = TableFile::new(&ALERT_ROWS, path(folder, TABLES[1], number));
    let mut messages = TableFile::new(&MESSAGE_ROWS, path(folder, TABLES[2], number));
    let mut corrections = TableFile::new(&CORRECTION_ROWS, path(folder, TABLES[3], number));
    let mut figures = TableFile::new(&FIGURES_ROWS, path(folder, TABLES[4], number));
    while let Some(content) = spool::read(&mut events)? {
        match content {
            Content::Event(Event::Position(position)) => positions.add(&position)?,
            Content::Event(Event::Alert(alert)) => alerts.add(&alert)?,
            Content::Message(message) => messages.add(&message)?,
            Content::Correction(correction) => corrections.add(&correction)?,
            Content::Figures(sums) => figures.add(&sums)?,
        }
    }
    positions.finish(&spool)?;
    alerts.finish(&spool)?;
    messages.finish(&spool)?;
    corrections.finish(&spool)?;
    figures.finish(&spool)?;
    sync_directory(&folder.join("x"))
}

/// Returns a path such as `folder/positions-000007.parquet`. The names sort in the order of
/// writing.
pub(super) fn path(folder: &Path, table: &str, number: u64) -> PathBuf {
    folder.join(format!("{table}-{number:06}.parquet"))
}

/// Returns the files with numbers below `end` in `folder`, in the order of writing.
pub(super) fn files_before(folder: &Path, end: u64) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        let name = entry?.file_name();
        let Some((table, number)) = name.to_str().and_then(split_name) else {
            continue;
        };
        if number < end {
            found.push((number, path(folder, table, number)));
        }
    }
    found.sort();
    Ok(found.into_iter().map(|(_, path)| path).collect())
}

/// Returns the table and the number of a name such as `positions-000007.parquet`.
fn split_name(name: &str) -> Option<(&str, u64)> {
    let (table, number) = name.strip_suffix(".parquet")?.split_once('-')?;
    let number = number.parse().ok()?;
    TABLES.contains(&table).then_some((table, number))
}
