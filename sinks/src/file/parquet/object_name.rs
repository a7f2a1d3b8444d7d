//! The name of a finished file in object storage.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use jiff::Timestamp;
use meridian_files::durable::error_at;
use ring::digest;

use super::{footer, split_name};
use crate::hex::hex;

/// Returns a name such as `positions-20261221T100000Z-20261221T101459Z-5f0c1d2e9a7b3c44.parquet`:
/// the times at which the log accepted the first and the last event, and a hash of the file.
///
/// The name depends only on the content. So a repeated upload replaces the same object, and no
/// other content can replace it, also after a new start with an empty data directory.
pub(in crate::file) fn object_name(path: &Path) -> io::Result<String> {
    let invalid = |problem: String| {
        let message = format!("{}: {problem}", path.display());
        io::Error::new(io::ErrorKind::InvalidData, message)
    };
    let name = path.file_name().and_then(|name| name.to_str());
    let (table, _) = name
        .and_then(split_name)
        .ok_or_else(|| invalid("is not a file of events".to_owned()))?;
    let unreadable = |error: io::Error| error_at(path, &error);
    let footer = File::open(path).and_then(|mut file| footer::read(&mut file));
    let footer = footer.map_err(unreadable)?;
    // In the table of messages, the column `time` has the time of receipt. Figures have no such
    // time, so their name tells their periods.
    let column = match table {
        "messages" => "time",
        "figures" => "starts",
        _ => "received",
    };
    let (first, last) = footer::range_of(&footer, column)
        .ok_or_else(|| invalid("has no times of events".to_owned()))?;
    let (first, last) = (basic_time(first), basic_time(last));
    let hash = hash(path).map_err(unreadable)?;
    Ok(format!("{table}-{first}-{last}-{hash}.parquet"))
}

/// Formats a time without characters that need quotes in a shell or a URL.
fn basic_time(ms: i64) -> String {
    let time = Timestamp::from_millisecond(ms).unwrap_or_default();
    time.strftime("%Y%m%dT%H%M%SZ").to_string()
}

fn hash(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let mut content = digest::Context::new(&digest::SHA256);
    let mut part = vec![0; 1 << 16];
    loop {
        let length = file.read(&mut part)?;
        if length == 0 {
            break;
        }
        content.update(&part[..length]);
    }
    Ok(hex(&content.finish().as_ref()[..8]))
}
