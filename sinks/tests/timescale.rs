//! The PostgreSQL sink against a real server, which is killed, frozen and restarted.

mod corrections;
mod extensions;
mod messages;
mod password;
mod pooler;
mod trial;

use std::sync::Arc;
use std::time::Duration;

use meridian_proto::v1::Alert;
use meridian_sinks::timescale::{TimescaleOptions, TimescaleSink};
use meridian_sinks::{
    Cursors, Event, EventRecord, Pipeline, ReplayBound, ReplayRequest, ReplayState, ReplayStatus,
    Sink, SinkError, SinkState,
};
use serde_json::{Value, json};

use crate::support::postgres::Postgres;
use crate::support::{Growing, Logs, quick, record, records, until};

fn options(postgres: &Postgres) -> TimescaleOptions {
    let mut options = TimescaleOptions::new("history", &postgres.url(), None).unwrap();
    options.timeout = Duration::from_secs(60);
    options
}

fn sink(postgres: &Postgres) -> TimescaleSink {
    TimescaleSink::new(options(postgres))
}

fn cursors(next: u64) -> Cursors {
    Cursors::from([("s".to_owned(), next)])
}

async fn write(sink: &mut TimescaleSink, from: u64, to: u64) -> Result<u64, SinkError> {
    let confirmed = sink.write(&records("s", from, to), &cursors(to)).await?;
    Ok(confirmed.dead_letters)
}

/// Returns shard and offset of every row in both tables, sorted, with duplicates.
fn places(postgres: &Postgres) -> Vec<String> {
    let rows = postgres.query(
        "select shard || '-' || \"offset\" from (select shard, \"offset\" from positions union all \
         select shard, \"offset\" from alerts) e order by shard, \"offset\"",
    );
    rows.lines().map(str::to_owned).collect()
}

fn expected(shard: &str, count: u64) -> Vec<String> {
    (0..count)
        .map(|offset| format!("{shard}-{offset}"))
        .collect()
}

#[tokio::test]
async fn every_field_is_written_to_its_column() {
    let postgres = Postgres::start();
    let mut sink = sink(&postgres);
    assert_eq!(sink.open(&[]).await.unwrap(), Cursors::new());
    assert_eq!(write(&mut sink, 0, 3).await.unwrap(), 0);
    let row = |sql: &str| -> Value { serde_json::from_str(&postgres.query(sql)).unwrap() };
    assert_eq!(
        row("select row_to_json(p) from positions p where \"offset\" = 1"),
        json!({
            "time": "2025-11-24T16:00:00.124+00:00", "device": "truck-1", "region": "us-east", "lat": 40.7128, "lon": -74.006,
            "speed_mps": 12.4, "course_deg": null, "accuracy_m": null, "alt_m": null, "battery_pct": null, "ignition": null,
            "odometer_m": null, "alarm": null, "attrs": {"driver": "ann", "load": [1, 2.5]}, "distance_m": 51.5,
            "speed_calc_mps": null, "odometer_calc_m": 1_000_000, "fences": ["depot-3", "town"], "suppressed": 3,
            "late": false, "received": "2025-11-24T16:00:00.132+00:00", "event_id": "s-1", "shard": "s", "offset": 1,
        })
    );
    assert_eq!(
        row("select row_to_json(a) from alerts a"),
        json!({
            "time": "2025-11-24T16:00:00.125+00:00", "device": "truck-2", "region": "us-east", "type": "geofenceEnter",
            "fence_id": "depot-3", "fence_name": "Depot 3", "fence_rev": 7, "lat": 40.7128, "lon": -74.006,
            "previous_time": "2025-11-24T16:00:00.125+00:00", "previous_lat": 40.7128, "previous_lon": -74.006,
            "dwell_ms": null, "limit_mps": null, "value_mps": null, "reason": null,
            "received": "2025-11-24T16:00:00.132+00:00", "event_id": "s-2", "shard": "s", "offset": 2,
            "trip_started_ts": null, "trip_m": null,
            "vehicle_name": null, "vehicle_plate": null, "vehicle_group": null, "vehicle_driver": null,
        })
    );
}

#[tokio::test]
async fn the_cursor_is_stored_with_the_rows_and_read_back() {
    let postgres = Postgres::start();
    let mut first = sink(&postgres);
    first.open(&[]).await.unwrap();
    write(&mut first, 0, 10).await.unwrap();
    first.write(&[], &cursors(400)).await.unwrap();
    drop(first);
    let mut second = sink(&postgres);
    assert_eq!(second.open(&[]).await.unwrap(), cursors(400));
    assert_eq!(
        postgres.query("select sink, shard, next_offset from meridian_cursors"),
        "history|s|400"
    );
    // Another sink has its own cursor, and adds no row that already exists.
    let mut other =
        TimescaleSink::new(TimescaleOptions::new("other", &postgres.url(), None).unwrap());
    assert_eq!(other.open(&[]).await.unwrap(), Cursors::new());
    write(&mut other, 0, 10).await.unwrap();
    assert_eq!(places(&postgres), expected("s", 10));
}

#[tokio::test]
async fn a_former_writer_is_refused_and_reads_the_current_cursors() {
    let postgres = Postgres::start();
    let (mut old, mut new) = (sink(&postgres), sink(&postgres));
    old.open(&[]).await.unwrap();
    write(&mut old, 0, 5).await.unwrap();
    assert_eq!(new.open(&[]).await.unwrap(), cursors(5));
    write(&mut new, 5, 20).await.unwrap();
    let Err(SinkError::Retry(error)) = write(&mut old, 5, 9).await else {
        panic!("two writers moved one cursor")
    };
    assert!(error.contains("another writer"), "{error}");
    assert_eq!(old.open(&[]).await.unwrap(), cursors(20));
    assert_eq!(places(&postgres), expected("s", 20));
}

#[tokio::test]
async fn a_device_name_is_stored_as_text_and_never_run_as_sql() {
    let postgres = Postgres::start();
    let names = [
        "'; DROP TABLE positions;--",
        "x'||pg_sleep(5)||'",
        "\\N",
        "tab\tline\nquote\"",
        "ünï😀",
        "",
    ];
    let batch: Vec<EventRecord> = (0..)
        .zip(names)
        .map(|(offset, name)| {
            let mut record = record("s", offset * 3);
            if let Event::Position(position) = &mut record.event {
                position.device = name.into();
                position.fences = vec![name.into(), "{a,b}".into()];
            }
            record
        })
        .collect();
    let mut sink = sink(&postgres);
    sink.open(&[]).await.unwrap();
    sink.write(&batch, &cursors(20)).await.unwrap();
    let hex = |text: &str| text.bytes().map(|b| format!("{b:02x}")).collect::<String>();
    let expected: Vec<String> = names.map(|name| format!("{0}|{0}", hex(name))).into();
    let stored = postgres.query(
        "select encode(convert_to(device, 'UTF8'), 'hex'), encode(convert_to(fences[1], 'UTF8'), 'hex') \
         from positions order by \"offset\"",
    );
    assert_eq!(stored, expected.join("\n"));
}

#[tokio::test]
async fn rows_that_the_database_refuses_become_dead_letters_and_delay_no_others() {
    let postgres = Postgres::start();
    let mut batch = records("s", 0, 200);
    let alert = |record: &mut EventRecord, change: fn(&mut Alert)| match &mut record.event {
        Event::Alert(alert) => change(alert),
        Event::Position(_) => panic!("no alert stands here"),
    };
    alert(&mut batch[2], |alert| alert.device = "nul\0byte".into());
    // An index key that is longer than a B-tree accepts, and cannot be compressed.
    alert(&mut batch[5], |alert| {
        let mut state = 1_u32;
        let noise = std::iter::repeat_with(|| {
            state ^= state << 13;
            state ^= state >> 17;
            state ^= state << 5;
            char::from(b'!' + (state >> 8) as u8 % 90)
        });
        alert.device = noise.take(20_000).collect();
    });
    alert(&mut batch[101], |alert| alert.ts_ms = i64::MAX);
    // Before 4713 BC, the first year of timestamptz.
    alert(&mut batch[104], |alert| alert.ts_ms = -300_000_000_000_000);
    if let Event::Position(position) = &mut batch[199].event {
        let fix = position.position.as_mut().unwrap();
        fix.attrs_json = Some(r#"{"a":"\u0000"}"#.into());
    }
    let mut sink = sink(&postgres);
    sink.open(&[]).await.unwrap();
    let confirmed = sink.write(&batch, &cursors(200)).await.unwrap();
    assert_eq!(confirmed.dead_letters, 5);
    let mut rest = expected("s", 200);
    rest.retain(|id| !["s-2", "s-5", "s-101", "s-104", "s-199"].contains(&&**id));
    let mut there = places(&postgres);
    there.sort_by_key(|id| id[2..].parse::<u64>().unwrap());
    assert_eq!(there, rest);
    let dead = postgres.query("select \"offset\", reason from meridian_dead_letters order by 1");
    for (line, (offset, reason)) in dead.lines().zip([
        (2, "invalid byte sequence"),
        (5, "index row"),
        (101, "timestamptz"),
        (104, "timestamp out of range"),
        (199, "unsupported Unicode escape"),
    ]) {
        assert!(
            line.starts_with(&format!("{offset}|")) && line.contains(reason),
            "{line} should be about {reason}"
        );
    }
    let event =
        "select convert_from(event, 'UTF8') from meridian_dead_letters where \"offset\" = 2";
    let event: Value = serde_json::from_str(&postgres.query(event)).unwrap();
    assert_eq!(event["device"], "nul\0byte");
    assert_eq!(sink.open(&[]).await.unwrap(), cursors(200));
}

#[tokio::test]
async fn a_row_that_a_unique_index_of_the_user_refuses_becomes_a_dead_letter() {
    let postgres = Postgres::start();
    let mut sink = sink(&postgres);
    sink.open(&[]).await.unwrap();
    write(&mut sink, 0, 10).await.unwrap();
    postgres.query(
        "delete from positions where \"offset\" = 0; \
         alter table positions add id bigserial primary key; \
         create unique index one_of_two on positions ((true)) where \"offset\" in (1, 10)",
    );
    // The batch also has rows that the table holds, like one after a restore of the cursors.
    let confirmed = sink.write(&records("s", 0, 20), &cursors(20)).await;
    assert_eq!(confirmed.unwrap().dead_letters, 1);
    let mut rest = expected("s", 20);
    rest.retain(|id| id != "s-10");
    assert_eq!(places(&postgres), rest);
    let dead = postgres.query("select \"offset\", reason from meridian_dead_letters");
    assert!(
        dead.starts_with("10|") && dead.contains("one_of_two"),
        "{dead}"
    );
    // An index on a partition only. The alert `t-2` has the device and the time of `s-2`.
    postgres.query(
        "alter table alerts rename to old; \
         create table alerts (like old, unique (device, time, event_id)) \
             partition by range (time); \
         alter table alerts attach partition old default; \
         create unique index on old (device, time)",
    );
    let batch = [record("s", 2), record("t", 2)];
    let confirmed = sink.write(&batch, &cursors(20)).await;
    assert_eq!(confirmed.unwrap().dead_letters, 1);
    // The sink's table is itself a partition.
    postgres.query("alter table alerts rename to parent; alter table old rename to alerts");
    let batch = [record("s", 2), record("u", 2)];
    let confirmed = sink.write(&batch, &cursors(20)).await;
    assert_eq!(confirmed.unwrap().dead_letters, 1);
    assert_eq!(places(&postgres), rest);
}

#[tokio::test]
async fn a_replay_doubles_no_row_in_a_table_whose_unique_key_the_user_has_replaced() {
    let postgres = Postgres::start();
    let mut sink = sink(&postgres);
    sink.open(&[]).await.unwrap();
    postgres.query(
        "alter table positions drop constraint positions_device_time_event_id_key, \
         add unique (event_id, time)",
    );
    write(&mut sink, 0, 10).await.unwrap();
    let confirmed = sink.write(&records("s", 0, 20), &cursors(20)).await;
    assert_eq!(confirmed.unwrap().dead_letters, 0);
    assert_eq!(places(&postgres), expected("s", 20));
}

#[tokio::test]
async fn nodes_that_start_together_migrate_once_and_a_newer_schema_is_left_alone() {
    let postgres = Postgres::start();
    let opened = (0..6).map(|_| {
        let mut sink = sink(&postgres);
        tokio::spawn(async move { sink.open(&[]).await.map_err(|error| error.to_string()) })
    });
    for opened in opened.collect::<Vec<_>>() {
        opened.await.unwrap().unwrap();
    }
    assert_eq!(
        postgres.query("select version, name from meridian_migrations"),
        "1|tables"
    );
    postgres.query("insert into meridian_migrations (version, name) values (99, 'later')");
    let Err(SinkError::Blocked(error)) = sink(&postgres).open(&[]).await else {
        panic!("the sink accepted an unknown schema")
    };
    assert!(error.contains("version 99"), "{error}");
}

#[tokio::test]
async fn a_wrong_database_or_user_blocks_the_sink_with_the_error_of_the_server() {
    let postgres = Postgres::start();
    for (url, expected) in [
        (postgres.url().replace("/meridian", "/nowhere"), "nowhere"),
        (postgres.url().replace("meridian@", "nobody@"), "nobody"),
    ] {
        let options = TimescaleOptions::new("history", &url, None).unwrap();
        let Err(SinkError::Blocked(error)) = TimescaleSink::new(options).open(&[]).await else {
            panic!("{url} is no case for a person")
        };
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_is_not_there_yet_is_waited_for() {
    let mut postgres = Postgres::prepare();
    let logs = Logs::of([("s", 120)]);
    let pipeline = Pipeline::start("history", sink(&postgres), logs, quick());
    until(|| pipeline.status().state == SinkState::Retrying).await;
    assert!(pipeline.status().last_error.is_some());
    tokio::task::block_in_place(|| postgres.run());
    until(|| pipeline.status().lag.events == 0).await;
    assert_eq!(places(&postgres).len(), 120);
    pipeline.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_is_killed_and_frozen_midstream_has_every_event_once() {
    let mut postgres = Postgres::start();
    let logs = Logs::of([("a", 0), ("b", 0)]);
    let mut options = options(&postgres);
    // Each connection loads the libraries of the extensions.
    options.timeout = Duration::from_secs(if postgres.has_extensions() { 20 } else { 1 });
    let sink = TimescaleSink::new(options);
    let pipeline = Pipeline::start("history", sink, Arc::clone(&logs), quick());
    let growing = Growing::start(&logs, [("a", 7), ("b", 4)], Duration::from_millis(10));
    for round in 0..6 {
        tokio::time::sleep(Duration::from_millis(500 + 37 * round)).await;
        if round % 2 == 0 {
            tokio::task::block_in_place(|| {
                postgres.kill();
                postgres.run();
            });
        } else {
            // Freeze the server for longer than the sink's timeout. It may still execute the
            // abandoned statements when it continues.
            postgres.freeze();
            until(|| pipeline.status().state == SinkState::Retrying).await;
            tokio::time::sleep(Duration::from_millis(300)).await;
            postgres.thaw();
        }
    }
    let rounds = growing.stop().await;
    until(|| pipeline.status().lag.events == 0).await;
    let mut there = places(&postgres);
    let mut all = [expected("a", 7 * rounds), expected("b", 4 * rounds)].concat();
    there.sort();
    all.sort();
    assert_eq!(there, all);
    assert!(pipeline.status().failed >= 6, "the server was away");
    assert_eq!(
        postgres.query("select shard, next_offset from meridian_cursors order by 1"),
        format!("a|{}\nb|{}", 7 * rounds, 4 * rounds)
    );
    pipeline.stop().await;
}

/// A server with a certificate for `localhost`, and the file of that certificate.
fn start_with_tls() -> (Postgres, std::path::PathBuf) {
    let mut postgres = Postgres::prepare();
    let signed = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
    let certificate = postgres.put("server.crt", &signed.cert.pem());
    let key = postgres.put("server.key", &signed.signing_key.serialize_pem());
    postgres.option("ssl=on");
    postgres.option(&format!("ssl_cert_file={}", certificate.display()));
    postgres.option(&format!("ssl_key_file={}", key.display()));
    postgres.run();
    (postgres, certificate)
}

#[tokio::test]
async fn a_login_with_a_password_is_bound_to_the_certificate() {
    let (postgres, certificate) = start_with_tls();
    postgres.query("create role bound superuser login password 'secret'");
    let rules =
        "hostssl all bound all scram-sha-256\nhost all all all trust\nlocal all all trust\n";
    std::fs::write(postgres.query("show hba_file"), rules).unwrap();
    postgres.query("select pg_reload_conf()");
    // With `require`, the client refuses a login without the binding, also one that is trusted
    // because the server has not read the rules yet.
    let url = format!(
        "postgres://bound@localhost:{}/meridian?sslmode=require&channel_binding=require",
        postgres.port
    );
    let mut options = TimescaleOptions::new("history", &url, Some(&certificate)).unwrap();
    options
        .password_file(postgres.put("password", "secret"))
        .unwrap();
    let pipeline = Pipeline::start(
        "history",
        TimescaleSink::new(options),
        Logs::of([("s", 3)]),
        quick(),
    );
    until(|| pipeline.status().written == 3).await;
    pipeline.stop().await;
}

#[tokio::test]
async fn tls_is_verified() {
    let (postgres, certificate) = start_with_tls();
    let at = |host: &str| {
        let url = format!(
            "postgres://meridian@{host}:{}/meridian?sslmode=require",
            postgres.port
        );
        TimescaleSink::new(TimescaleOptions::new("history", &url, Some(&certificate)).unwrap())
    };
    let mut trusted = at("localhost");
    trusted.open(&[]).await.unwrap();
    write(&mut trusted, 0, 3).await.unwrap();
    assert_eq!(
        postgres.query(
            "select ssl, version from pg_stat_ssl join pg_stat_activity using (pid) where application_name = 'meridian'"
        ),
        "t|TLSv1.3"
    );
    // The certificate was issued for another name.
    assert!(at("127.0.0.1").open(&[]).await.is_err());
    let stranger = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
    let ca = postgres.put("stranger.crt", &stranger.cert.pem());
    let url = format!(
        "postgres://meridian@localhost:{}/meridian?sslmode=require",
        postgres.port
    );
    let options = TimescaleOptions::new("history", &url, Some(&ca)).unwrap();
    assert!(TimescaleSink::new(options).open(&[]).await.is_err());
}

#[tokio::test]
async fn a_replay_brings_lost_rows_back_and_doubles_none() {
    let postgres = Postgres::start();
    let logs = Logs::of([("s", 300)]);
    let pipeline = Pipeline::start("history", sink(&postgres), Arc::clone(&logs), quick());
    until(|| pipeline.status().written == 300).await;
    postgres.query("delete from positions where \"offset\" >= 100");
    assert!(places(&postgres).len() < 300);
    let wanted = ReplayRequest {
        from: ReplayBound::Offset(50),
        to: None,
        shard: None,
        held_only: false,
    };
    pipeline.replay(&wanted).unwrap();
    let done = |replay: &ReplayStatus| replay.state == ReplayState::Done;
    until(|| pipeline.status().replay.as_ref().is_some_and(done)).await;
    assert_eq!(places(&postgres), expected("s", 300));
    // The cursor has not moved, and new events continue from it.
    logs.grow("s", 10);
    until(|| postgres.query("select next_offset from meridian_cursors") == "310").await;
    assert_eq!(places(&postgres), expected("s", 310));
    pipeline.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fault_of_a_table_holds_the_sink_until_it_is_mended_and_costs_no_event() {
    let postgres = Postgres::start();
    let logs = Logs::of([("s", 0)]);
    let pipeline = Pipeline::start("history", sink(&postgres), Arc::clone(&logs), quick());
    let mut total = 0;
    for (fault, expected, repair) in [
        (
            "alter table positions alter speed_mps type real",
            "speed_mps",
            "alter table positions alter speed_mps type double precision",
        ),
        // Takes the same number of bytes, so the database itself would notice nothing.
        (
            "alter table positions alter odometer_calc_m type bigint",
            "odometer_calc_m",
            "alter table positions alter odometer_calc_m type double precision",
        ),
        (
            "alter table alerts add owner text not null default 'ann'; \
             alter table alerts alter owner drop default",
            "\"owner\"",
            "alter table alerts alter owner drop not null",
        ),
        (
            "alter table positions rename to old; \
             create table positions (like old) partition by range (time)",
            "no partition of relation",
            "create table rest partition of positions default; insert into positions select * from old",
        ),
    ] {
        total += 30;
        logs.grow("s", 30);
        until(|| pipeline.status().written == total).await;
        postgres.query(fault);
        total += 30;
        logs.grow("s", 30);
        until(|| pipeline.status().state == SinkState::Blocked).await;
        let status = pipeline.status();
        let error = status.last_error.unwrap();
        assert!(error.contains(expected), "{fault}: {error}");
        assert!(status.lag.events > 0);
        postgres.query(repair);
        until(|| pipeline.status().lag.events == 0).await;
    }
    pipeline.stop().await;
    assert_eq!(postgres.count("meridian_dead_letters"), 0);
    let mut there = places(&postgres);
    there.sort_by_key(|id| id[2..].parse::<u64>().unwrap());
    assert_eq!(there, expected("s", total));
    let odometers = "select distinct odometer_calc_m from positions";
    assert_eq!(postgres.query(odometers), "1000000");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_that_refuses_nearly_all_rows_stops_the_sink_and_an_operator_decides() {
    let postgres = Postgres::start();
    sink(&postgres).open(&[]).await.unwrap();
    let refuse = |offsets: &str| {
        postgres.query(&format!(
            "create or replace function refuse() returns trigger language plpgsql as \
             $$ begin if new.\"offset\" in ({offsets}) then raise 'not this one'; end if; return new; end $$"
        ));
    };
    refuse("4");
    for table in ["positions", "alerts"] {
        postgres.query(&format!(
            "create trigger refuse before insert on {table} for each row execute function refuse()"
        ));
    }
    let logs = Logs::of([("s", 30)]);
    let mut options = options(&postgres);
    options.dead_letters_max = 5;
    let sink = TimescaleSink::new(options);
    let pipeline = Pipeline::start("history", sink, Arc::clone(&logs), quick());
    // The trigger's reason against one event holds up no other.
    until(|| pipeline.status().lag.events == 0).await;
    assert_eq!(
        postgres.query("select \"offset\", reason from meridian_dead_letters"),
        "4|not this one (P0001)"
    );
    refuse("select generate_series(30, 99)");
    logs.grow("s", 70);
    until(|| pipeline.status().state == SinkState::Blocked).await;
    let failed = pipeline.status().failed;
    until(|| pipeline.status().failed > failed + 2).await;
    let error = pipeline.status().last_error.unwrap();
    assert!(
        error.contains("not this one") && error.contains("resume"),
        "{error}"
    );
    assert_eq!(postgres.count("meridian_dead_letters"), 1);
    // An operator lets it give up some more events, and then corrects the trigger.
    pipeline.set_paused(false);
    until(|| postgres.count("meridian_dead_letters") > 1).await;
    until(|| pipeline.status().state == SinkState::Blocked).await;
    refuse("-1");
    until(|| pipeline.status().lag.events == 0).await;
    pipeline.stop().await;
    let dead = postgres.count("meridian_dead_letters");
    assert!((2..=6).contains(&dead), "{dead}");
    assert_eq!(places(&postgres).len() as u64 + dead, 100);
}
