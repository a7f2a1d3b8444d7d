//! Compares the rows that pyarrow reads with the JSON of the same events.

mod corrections;
mod encodings;
mod messages;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ::parquet::file::reader::{FileReader as _, SerializedFileReader};
use meridian_proto::v1::{EnrichedPosition, Position};
use meridian_sinks::file::{FileOptions, FileSink};
use meridian_sinks::{Event, EventRecord, Pipeline, Sink, SinkError, json};
use serde_json::{Map, Value};

use super::cursors;
use crate::support::{self, Logs, TS_MS, records, until};

/// Prints each row as JSON, without null values, with times as epoch milliseconds, and with
/// bytes as hexadecimal digits.
const READER: &str = "
import json, sys
import pyarrow.parquet
for path in sys.argv[1:]:
    for row in pyarrow.parquet.read_table(path).to_pylist():
        for name, value in list(row.items()):
            if value is None:
                del row[name]
            elif hasattr(value, 'timestamp'):
                row[name] = round(value.timestamp() * 1000)
            elif isinstance(value, bytes):
                row[name] = value.hex()
        print(json.dumps(row))
";

fn python() -> PathBuf {
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let cache =
        cache.unwrap_or_else(|| Path::new(&std::env::var_os("HOME").unwrap()).join(".cache"));
    let python = cache.join("meridian/python/bin/python");
    assert!(
        python.exists(),
        "pyarrow is missing: run scripts/setup --tests"
    );
    python
}

/// Returns the finished files of a table, in the order of their names.
fn files(folder: &Path, table: &str) -> Vec<PathBuf> {
    let all = std::fs::read_dir(folder).unwrap();
    let all = all.map(|file| file.unwrap().file_name().into_string().unwrap());
    let mut found: Vec<String> = all
        .filter(|name| name.starts_with(&format!("{table}-")) && name.ends_with(".parquet"))
        .collect();
    found.sort();
    found.into_iter().map(|name| folder.join(name)).collect()
}

fn rows(folder: &Path, table: &str) -> Vec<Value> {
    let read = Command::new(python())
        // Without a buffer, Python drops the rest of a long line if its process is paused.
        .env_remove("PYTHONUNBUFFERED")
        .args(["-c", READER])
        .args(files(folder, table))
        .output()
        .unwrap();
    assert!(read.status.success(), "{read:?}");
    let text = String::from_utf8(read.stdout).unwrap();
    let row = |line| serde_json::from_str(line).unwrap();
    text.lines().map(row).collect()
}

/// Returns the expected row for an event, based on its JSON.
fn row(event: &Event) -> Value {
    let mut bytes = Vec::new();
    json::write_event(&mut bytes, event);
    let mut event: Map<String, Value> = serde_json::from_slice(&bytes).unwrap();
    let rename = |object: &mut Map<String, Value>, from: &str, to: &str| {
        if let Some(value) = object.remove(from) {
            object.insert(to.into(), value);
        }
    };
    event.remove("schema");
    rename(&mut event, "ts", "time");
    rename(&mut event, "received_ts", "received");
    if let Some(attrs) = event.get_mut("attrs") {
        *attrs = attrs.to_string().into();
    }
    for (inside, names) in [
        (
            "fence",
            &[
                ("id", "fence_id"),
                ("name", "fence_name"),
                ("rev", "fence_rev"),
            ][..],
        ),
        ("position", &[("lat", "lat"), ("lon", "lon")]),
        (
            "previous",
            &[
                ("ts", "previous_time"),
                ("lat", "previous_lat"),
                ("lon", "previous_lon"),
            ],
        ),
    ] {
        if let Some(Value::Object(inner)) = event.remove(inside) {
            for (from, to) in names {
                event.insert((*to).into(), inner[*from].clone());
            }
        }
    }
    event.into()
}

/// Converts all numbers to floating point, because JSON does not distinguish 1 from 1.0.
fn plain(mut row: Value) -> BTreeMap<String, Value> {
    let row = row.as_object_mut().unwrap();
    let number = |value: Value| match value.as_f64() {
        Some(number) => number.into(),
        None => value,
    };
    let row = std::mem::take(row).into_iter();
    row.map(|(name, value)| (name, number(value))).collect()
}

fn assert_rows_are(folder: &Path, events: &[EventRecord]) {
    for table in ["positions", "alerts"] {
        let of_table = |record: &&EventRecord| {
            matches!(record.event, Event::Position(_)) == (table == "positions")
        };
        let expected = events.iter().filter(of_table);
        let expected: Vec<_> = expected.map(|record| plain(row(&record.event))).collect();
        let found: Vec<_> = rows(folder, table).into_iter().map(plain).collect();
        assert_eq!(found.len(), expected.len(), "{table}");
        for (found, expected) in found.iter().zip(&expected) {
            assert_eq!(found, expected, "{table}");
        }
    }
}

fn options(folder: &Path) -> FileOptions {
    FileOptions {
        rotate_bytes: 20_000,
        rotate_age: None,
        ..FileOptions::parquet(folder)
    }
}

/// Returns one position with every field, and two with hardly any.
fn extremes() -> Vec<EventRecord> {
    let full = Position {
        ts_ms: TS_MS,
        lat_deg: -90.0,
        lon_deg: 180.0,
        speed_mps: Some(0.0),
        course_deg: Some(359.9),
        accuracy_m: Some(f64::INFINITY),
        alt_m: Some(-431.5),
        battery_pct: Some(100.0),
        ignition: Some(false),
        odometer_m: Some(1e12),
        alarm: Some("sos \u{1F697} \"\n".into()),
        attrs_json: Some("{}".into()),
    };
    let record = |offset: u64, position: EnrichedPosition| EventRecord {
        shard: "s".into(),
        offset,
        at_ms: 0,
        event: Event::Position(EnrichedPosition {
            event_id: format!("s-{offset}"),
            shard: "s".into(),
            offset,
            ..position
        }),
    };
    let full = EnrichedPosition {
        position: Some(full),
        device: "d".into(),
        region: "r".into(),
        received_ts_ms: 1,
        distance_m: Some(0.0),
        speed_calc_mps: Some(f64::NAN),
        odometer_calc_m: 0.25,
        fences: (0..40).map(|number| format!("f{number}")).collect(),
        suppressed: u64::from(u32::MAX),
        late: true,
        ..EnrichedPosition::default()
    };
    let poor = EnrichedPosition {
        position: Some(Position::default()),
        ..EnrichedPosition::default()
    };
    vec![record(0, full), record(1, poor.clone()), record(2, poor)]
}

async fn write_all(sink: &mut FileSink, events: &[EventRecord]) {
    for batch in events.chunks(7) {
        let next = batch.last().unwrap().offset + 1;
        sink.write(batch, &cursors(next)).await.unwrap();
    }
}

/// Turns the spool into files: opens it with a sink that has a very small size limit.
async fn rotate(folder: &Path, next: u64) {
    let mut sink = FileSink::new(FileOptions {
        rotate_bytes: 1,
        ..options(folder)
    });
    assert_eq!(sink.open(&[]).await.unwrap(), cursors(next));
    sink.write(&[], &cursors(next)).await.unwrap();
}

#[tokio::test]
async fn files_hold_what_the_events_are_as_json() {
    let folder = tempfile::tempdir().unwrap();
    let mut events = extremes();
    events.extend(records("s", 3, 400));
    let mut sink = FileSink::new(options(folder.path()));
    sink.open(&[]).await.unwrap();
    write_all(&mut sink, &events).await;
    drop(sink);
    rotate(folder.path(), 400).await;
    assert!(files(folder.path(), "positions").len() > 2);
    assert_rows_are(folder.path(), &events);
}

#[tokio::test]
async fn a_full_group_of_rows_and_the_next_one_are_in_one_file() {
    let folder = tempfile::tempdir().unwrap();
    let mut sink = FileSink::new(FileOptions {
        rotate_bytes: 1 << 30,
        ..options(folder.path())
    });
    sink.open(&[]).await.unwrap();
    // A group ends at 64 MiB. These are 66 positions with more than 1 MiB each.
    let mut events = records("s", 0, 99);
    for record in &mut events {
        if let Event::Position(position) = &mut record.event {
            let attrs = format!("{{\"log\":\"{}\"}}", "x".repeat(1 << 20));
            position.position.as_mut().unwrap().attrs_json = Some(attrs);
        }
    }
    sink.write(&events, &cursors(99)).await.unwrap();
    drop(sink);
    rotate(folder.path(), 99).await;
    let files = files(folder.path(), "positions");
    assert_eq!(files.len(), 1);
    let file = SerializedFileReader::new(File::open(&files[0]).unwrap()).unwrap();
    assert_eq!(file.metadata().num_row_groups(), 2);
    assert_rows_are(folder.path(), &events);
}

#[tokio::test]
async fn confirmed_events_exist_once_after_an_interrupted_conversion_to_parquet() {
    let events = records("s", 0, 90);
    for left in 0..5 {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let mut sink = FileSink::new(FileOptions {
            rotate_bytes: 1 << 20,
            ..options(folder.path())
        });
        sink.open(&[]).await.unwrap();
        write_all(&mut sink, &events[..60]).await;
        drop(sink);
        let (spool, cursor) = (path(".open"), path(".cursor"));
        let before = [&spool, &cursor].map(|path| std::fs::read(path).unwrap());
        rotate(folder.path(), 60).await;
        // The states after a kill: with half a file, after the first rename, after both
        // renames, and after the checkpoint.
        if left < 4 {
            std::fs::write(&cursor, &before[1]).unwrap();
        }
        std::fs::write(&spool, &before[0]).unwrap();
        if left < 2 {
            std::fs::remove_file(path("alerts-000000.parquet")).unwrap();
        }
        if left == 0 {
            std::fs::remove_file(path("positions-000000.parquet")).unwrap();
            std::fs::write(path(".positions-000000.parquet.partial"), "PAR1 torn").unwrap();
        }
        if left == 3 {
            // Adds half an event after the confirmed part.
            let mut torn = before[0].clone();
            torn.extend_from_slice(b"p\x50\0\0\0half");
            std::fs::write(&spool, torn).unwrap();
        }
        let mut again = FileSink::new(options(folder.path()));
        assert_eq!(again.open(&[]).await.unwrap(), cursors(60));
        write_all(&mut again, &events[60..]).await;
        drop(again);
        rotate(folder.path(), 90).await;
        assert_rows_are(folder.path(), &events);
    }
}

#[tokio::test]
async fn a_file_grows_old_while_no_event_comes() {
    let folder = tempfile::tempdir().unwrap();
    let sink = FileSink::new(FileOptions {
        rotate_age: Some(Duration::from_millis(200)),
        ..options(folder.path())
    });
    let pipeline = Pipeline::start("lake", sink, Logs::of([("s", 20)]), support::quick());
    until(|| files(folder.path(), "alerts").len() == 1).await;
    pipeline.stop().await;
    assert_rows_are(folder.path(), &records("s", 0, 20));
}

#[tokio::test]
async fn old_files_of_both_tables_go_when_only_some_are_kept() {
    let folder = tempfile::tempdir().unwrap();
    let mut sink = FileSink::new(FileOptions {
        rotate_bytes: 1,
        keep: Some(2),
        ..options(folder.path())
    });
    sink.open(&[]).await.unwrap();
    for from in (0..30).step_by(6) {
        let next = from + 6;
        sink.write(&records("s", from, next), &cursors(next))
            .await
            .unwrap();
    }
    assert_rows_are(folder.path(), &records("s", 12, 24));
}

#[tokio::test]
async fn files_without_their_cursors_are_refused_and_left_alone() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("positions-000000.parquet");
    std::fs::write(&path, "somebody's").unwrap();
    let refused = FileSink::new(options(folder.path())).open(&[]).await;
    let Err(SinkError::Blocked(error)) = refused else {
        panic!("{refused:?}")
    };
    assert!(error.contains(".cursor"), "{error}");
    assert_eq!(std::fs::read(&path).unwrap(), b"somebody's");
}

#[tokio::test]
async fn the_sink_continues_after_it_could_not_write_its_cursor_during_a_rotation() {
    let folder = tempfile::tempdir().unwrap();
    let (folder, events) = (folder.path(), records("s", 0, 14));
    let mut sink = FileSink::new(FileOptions {
        rotate_bytes: 1,
        ..options(folder)
    });
    sink.open(&[]).await.unwrap();
    write_all(&mut sink, &events[..7]).await;
    let obstacle = folder.join(".cursor.partial");
    std::fs::create_dir(&obstacle).unwrap();
    sink.write(&events[7..], &cursors(14)).await.unwrap_err();
    std::fs::remove_dir(&obstacle).unwrap();
    assert_eq!(sink.open(&[]).await.unwrap(), cursors(7));
    write_all(&mut sink, &events[7..]).await;
    drop(sink);
    rotate(folder, 14).await;
    assert_rows_are(folder, &events);
}
