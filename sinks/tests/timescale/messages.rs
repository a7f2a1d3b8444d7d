//! Messages of clients in PostgreSQL.

use meridian_sinks::timescale::TimescaleSink;
use meridian_sinks::{Cursors, Record, Sink, SinkError};
use serde_json::{Value, json};

use super::{cursors, sink};
use crate::support::postgres::Postgres;
use crate::support::{logged, message, mixed, records};

/// The query of docs/sinks/postgresql.md: the engine data of a device, each with the last position
/// before.
const JOIN: &str = "
select m.time, (m.payload_json->>'rpm')::float8 as rpm, p.lat, p.lon
from meridian_messages m
left join lateral (
    select lat, lon from positions p
    where p.device = m.device and p.time <= m.time order by p.time desc limit 1
) p on true
where m.device = 'truck-4' and m.topic like 'can/%/engine%'
order by m.time";

#[tokio::test]
async fn a_message_is_a_row_with_its_properties_and_its_payload_as_json_text_or_bytes() {
    let postgres = Postgres::start();
    let mut sink = sink(&postgres);
    sink.open(&[]).await.unwrap();
    let payloads: [&[u8]; 5] = [
        b" {\"rpm\":900} ",
        b"on",
        b"\xff\x00",
        b"nul\0",
        b"{\"a\":\"\\u0000\"}",
    ];
    let batch: Vec<Record> = (0..)
        .zip(payloads)
        .map(|(offset, payload)| logged(message("s", offset, payload)))
        .collect();
    let confirmed = sink.write_records(&batch, &cursors(5)).await.unwrap();
    assert_eq!(confirmed.dead_letters, 0);
    let row = |sql: &str| -> Value { serde_json::from_str(&postgres.query(sql)).unwrap() };
    assert_eq!(
        row("select row_to_json(m) from meridian_messages m where \"offset\" = 0"),
        json!({
            "time": "2025-11-24T16:00:00.123+00:00", "topic": "can/us-east/truck-0/engine", "region": "us-east",
            "device": "truck-0", "client_id": "client-truck-0", "username": "fleet",
            "payload": "\\x207b2272706d223a3930307d20", "payload_json": { "rpm": 900 }, "payload_text": null,
            "content_type": "application/json", "payload_is_utf8": null, "message_expiry_s": null,
            "response_topic": "cmd/us-east/answers", "correlation_data": "\\x7175657374696f6e",
            "user_properties": [{ "name": "unit", "value": "rpm" }], "qos": 1, "retain": false,
            "event_id": "s-0", "shard": "s", "offset": 0,
        })
    );
    let others = "select payload_json, payload_text, encode(payload, 'hex') from meridian_messages \
                  where \"offset\" in (1, 2, 3) order by \"offset\"";
    assert_eq!(postgres.query(others), "|on|6f6e\n||ff00\n||6e756c00");
    let escaped = "select payload_text from meridian_messages where \"offset\" = 4";
    assert_eq!(postgres.query(escaped), "{\"a\":\"\\u0000\"}");
    // A column for text refuses some payloads. That is no fault of these messages.
    postgres.query("alter table meridian_messages alter payload type text using ''");
    let bytes = logged(message("s", 5, b"\xff"));
    let refused = sink.write_records(&[bytes], &cursors(6)).await;
    assert!(
        matches!(&refused, Err(SinkError::Blocked(error)) if error.contains("payload type bytea")),
        "{refused:?}"
    );
}

#[tokio::test]
async fn json_with_a_number_that_the_database_refuses_is_stored_as_text() {
    let postgres = Postgres::start();
    let mut sink = sink(&postgres);
    sink.open(&[]).await.unwrap();
    let payloads = ["{\"a\":1e-20000}", "{\"a\":1e-16383}"];
    let batch: Vec<Record> = (0..)
        .zip(payloads)
        .map(|(offset, payload)| logged(message("s", offset, payload.as_bytes())))
        .collect();
    let confirmed = sink.write_records(&batch, &cursors(2)).await.unwrap();
    assert_eq!(confirmed.dead_letters, 0);
    let stored = "select payload_text, payload_json is not null from meridian_messages \
                  order by \"offset\"";
    assert_eq!(postgres.query(stored), "{\"a\":1e-20000}|f\n|t");
}

#[tokio::test]
async fn messages_and_events_are_written_once_with_one_cursor_and_can_be_joined() {
    let postgres = Postgres::with_extensions();
    let mut first = sink(&postgres);
    first.open(&[]).await.unwrap();
    // Without a message, there is no table for messages.
    first.write(&records("s", 0, 4), &cursors(4)).await.unwrap();
    let exists = || postgres.query("select to_regclass('meridian_messages') is not null");
    assert_eq!(exists(), "f");
    let batch = mixed("s", 4, 40);
    first.write_records(&batch, &cursors(40)).await.unwrap();
    assert_eq!(exists(), "t");
    // Same as in a replay, and as after a restore of older cursors.
    first.write_records(&batch, &cursors(40)).await.unwrap();
    postgres.query("update meridian_cursors set next_offset = 4");
    let mut second = sink(&postgres);
    assert_eq!(second.open(&[]).await.unwrap(), cursors(4));
    second.write_records(&batch, &cursors(40)).await.unwrap();
    let events = postgres.count("positions") + postgres.count("alerts");
    assert_eq!((postgres.count("meridian_messages"), events), (18, 4 + 18));
    let joined = postgres.query(JOIN);
    // The messages at 4, 14, 24 and 34. The device has a position at 9, and no earlier one.
    let rpm: Vec<&str> = joined
        .lines()
        .map(|row| row.split('|').nth(1).unwrap())
        .collect();
    assert_eq!(rpm, ["4", "14", "24", "34"]);
    assert!(joined.lines().next().unwrap().ends_with("|4||"), "{joined}");
    assert!(
        joined
            .lines()
            .last()
            .unwrap()
            .ends_with("|34|40.7128|-74.006"),
        "{joined}"
    );
    unique_indexes_of_the_user_refuse_only_new_rows(&postgres, &mut second).await;
}

/// Continues with hypertables that hold the offsets 0 to 39 of shard `s`.
async fn unique_indexes_of_the_user_refuse_only_new_rows(
    postgres: &Postgres,
    sink: &mut TimescaleSink,
) {
    let hypertables = "timescaledb_information.hypertables where hypertable_schema = 'public'";
    assert_eq!(postgres.count(hypertables), 3);
    postgres.query(
        "create unique index own_positions on positions (device, time); \
         create unique index own_alerts on alerts (device, time); \
         create unique index own_messages on meridian_messages (device, time)",
    );
    // The rows of shard `t` have the devices and times of stored rows, but other ids.
    let batch = [mixed("s", 34, 46), mixed("t", 5, 8)].concat();
    let confirmed = sink.write_records(&batch, &cursors(46)).await.unwrap();
    assert_eq!(confirmed.dead_letters, 3);
    let dead = "select shard, \"offset\", substring(reason from 'own_[a-z]+') \
                from meridian_dead_letters order by 2";
    assert_eq!(
        postgres.query(dead),
        "t|5|own_alerts\nt|6|own_messages\nt|7|own_positions"
    );
    let events = postgres.count("positions") + postgres.count("alerts");
    assert_eq!((postgres.count("meridian_messages"), events), (21, 4 + 21));
}

#[tokio::test]
async fn a_table_of_another_program_stops_the_sink_and_nothing_is_lost() {
    let postgres = Postgres::start();
    let mut sink = sink(&postgres);
    sink.open(&[]).await.unwrap();
    postgres.query("create table meridian_messages (topic text)");
    let refused = sink.write_records(&mixed("s", 0, 4), &cursors(4)).await;
    let Err(SinkError::Blocked(error)) = refused else {
        panic!("a table of another program was taken: {refused:?}")
    };
    assert!(error.contains("column"), "{error}");
    assert_eq!(sink.open(&[]).await.unwrap(), Cursors::new());
    postgres.query("drop table meridian_messages");
    sink.write_records(&mixed("s", 0, 4), &cursors(4))
        .await
        .unwrap();
    assert_eq!(postgres.count("meridian_messages"), 2);
}
