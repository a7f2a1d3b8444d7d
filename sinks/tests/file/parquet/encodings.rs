//! Files with many different rows: dictionaries, several pages, statistics and the declared types.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use ::parquet::file::reader::{FileReader as _, SerializedFileReader};
use ::parquet::schema::parser::parse_message_type;
use meridian_sinks::file::{FileOptions, FileSink};
use meridian_sinks::{Event, EventRecord, Sink as _};

use super::{assert_rows_are, cursors, files, options, python, rotate};
use crate::support::records;

/// Compares the statistics of each column with its values, and prints the number of ranges.
const CHECK_STATISTICS: &str = "
import sys
import pyarrow.parquet
file, ranges = pyarrow.parquet.ParquetFile(sys.argv[1]), 0
for at, values in enumerate(file.read().to_pydict().values()):
    found = file.metadata.row_group(0).column(at).statistics
    rows = [row if isinstance(row, list) else [] if row is None else [row] for row in values]
    assert found.null_count == rows.count([]), found
    if found.has_min_max:
        every = [value for row in rows for value in row]
        if isinstance(found.min, bytes):
            every = [value.encode() for value in every]
        assert (found.min, found.max) == (min(every), max(every)), found
        ranges += 1
print(ranges)
";

/// Positions whose columns have few or many values, with and without runs, nulls and signs.
fn varied(count: u64) -> Vec<EventRecord> {
    let mut events = records("s", 0, count);
    for record in &mut events {
        let Event::Position(position) = &mut record.event else {
            continue;
        };
        let number = record.offset;
        let mixed = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40;
        position.device = format!("gerät-{}", mixed % 300);
        position.region = format!("r{}", number / 1100);
        position.late = mixed % 3 == 0;
        position.received_ts_ms = 1000 * (mixed as i64 - (1 << 23));
        position.distance_m = (mixed % 5 > 0).then_some(mixed as f64 - 9e6);
        let fence = |at| format!("{:0250}", number * 9 + at);
        position.fences = (0..mixed % 9).map(fence).collect();
        let fix = position.position.as_mut().unwrap();
        fix.ignition = (number > 1500).then_some(mixed % 2 == 0);
        fix.alt_m = Some(-((mixed % 4) as f64));
    }
    events
}

async fn write_one_file(folder: &Path, events: &[EventRecord]) -> std::path::PathBuf {
    let mut sink = FileSink::new(FileOptions {
        rotate_bytes: 1 << 30,
        ..options(folder)
    });
    let next = events.len() as u64;
    sink.open(&[]).await.unwrap();
    sink.write(events, &cursors(next)).await.unwrap();
    drop(sink);
    rotate(folder, next).await;
    let [file] = files(folder, "positions").try_into().unwrap();
    file
}

#[tokio::test]
async fn two_readers_find_all_values_of_varied_columns_and_their_true_ranges() {
    let (folder, events) = (tempfile::tempdir().unwrap(), varied(4000));
    let path = write_one_file(folder.path(), &events).await;
    assert_rows_are(folder.path(), &events);

    let mut check = Command::new(python());
    let checked = check
        .args(["-c", CHECK_STATISTICS])
        .arg(&path)
        .output()
        .unwrap();
    assert!(checked.status.success(), "{checked:?}");
    let ranges: u32 = str::from_utf8(&checked.stdout)
        .unwrap()
        .trim()
        .parse()
        .unwrap();
    assert!(ranges >= 12, "only {ranges} columns have a range");

    let file = SerializedFileReader::new(File::open(&path).unwrap()).unwrap();
    let rows = file.get_row_iter(None).unwrap().map(Result::unwrap).count();
    assert_eq!(rows as i64, file.metadata().file_metadata().num_rows());
    let group = file.get_row_group(0).unwrap();
    let pages_of = |name: &str| {
        let mut columns = group.metadata().columns().iter();
        let at = columns.position(|column| column.column_path().string() == name);
        let pages = group.get_column_page_reader(at.unwrap()).unwrap();
        Vec::from_iter(pages.map(|page| page.unwrap().encoding().to_string()))
    };
    for column in group.metadata().columns() {
        let has_dictionary = column.dictionary_page_offset().is_some();
        assert_eq!(column.page_encoding_stats_mask().is_some(), has_dictionary);
    }
    assert_eq!(pages_of("device"), ["PLAIN", "RLE_DICTIONARY"]);
    assert_eq!(pages_of("fences.list.element"), ["PLAIN"; 3]);
}

/// Readers combine the files of several releases only if their types are equal.
#[tokio::test]
async fn the_columns_have_the_types_of_earlier_releases() {
    let folder = tempfile::tempdir().unwrap();
    let path = write_one_file(folder.path(), &varied(3)).await;
    let file = SerializedFileReader::new(File::open(path).unwrap()).unwrap();
    let found = file.metadata().file_metadata().schema().get_fields();
    let expected = parse_message_type(
        "message event {
            optional int64 time (TIMESTAMP(MILLIS,true));
            required binary device (STRING);
            optional binary alarm (STRING);
            optional double lat;
            optional int64 offset;
            optional boolean late;
            optional binary attrs (JSON);
            required group fences (LIST) {
                repeated group list { required binary element (STRING); }
            }
        }",
    );
    for expected in expected.unwrap().get_fields() {
        let column = found.iter().find(|column| column.name() == expected.name());
        assert_eq!(column, Some(expected));
    }
}
