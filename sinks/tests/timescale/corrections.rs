//! Corrections and figures: the tables are right in each order of arrival, and after an upgrade.

use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_proto::v1::Alert;
use meridian_sinks::timescale::{TimescaleOptions, TimescaleSink};
use meridian_sinks::{Content, Cursors, Event, Pipeline, PipelineOptions, Record, Sink as _};

use crate::support::corrections::{at, correction, entry, figures, one_of_each};
use crate::support::postgres::Postgres;
use crate::support::{Logs, TS_MS, record, until};

/// A sink whose cursor moves with each batch.
struct TableWriter {
    sink: TimescaleSink,
    cursors: Cursors,
}

impl TableWriter {
    async fn open(name: &str, url: &str) -> Self {
        let mut options = TimescaleOptions::new(name, url, None).unwrap();
        options.timeout = Duration::from_secs(120);
        let mut sink = TimescaleSink::new(options);
        let cursors = sink.open(&[]).await.unwrap();
        TableWriter { sink, cursors }
    }

    async fn write(&mut self, batch: &[Record]) {
        *self.cursors.entry("s".into()).or_default() += 1;
        self.replay(batch).await;
    }

    async fn replay(&mut self, batch: &[Record]) {
        let written = self.sink.write_records(batch, &self.cursors).await;
        assert_eq!(written.unwrap().dead_letters, 0);
    }
}

fn alert(alert: Alert) -> Record {
    at("s", 2, Content::Event(Event::Alert(alert)))
}

/// Returns the time of each alert in seconds after [`TS_MS`], by device.
fn times(postgres: &Postgres) -> Vec<String> {
    let seconds = format!("round(extract(epoch from time) - {TS_MS} / 1000.0)");
    let rows = postgres.query(&format!(
        "select {seconds} from alerts order by device, time"
    ));
    rows.lines().map(str::to_owned).collect()
}

fn for_device(device: &str, mut record: Record) -> Record {
    match &mut record.content {
        Content::Event(Event::Alert(alert)) => alert.device = device.into(),
        Content::Correction(correction) => {
            correction.device = device.into();
            for alert in correction.alert.iter_mut().chain(&mut correction.before) {
                alert.device = device.into();
            }
        }
        other => panic!("{other:?} has no alert"),
    }
    record
}

#[tokio::test]
async fn alerts_are_right_in_each_order_of_arrival_and_after_a_replay() {
    let postgres = Postgres::start();
    let mut writer = TableWriter::open("history", &postgres.url()).await;
    let moved =
        |shard, offset, from, to| correction(shard, offset, Some(entry(from)), Some(entry(to)));
    let missed = correction("s", 2, None, Some(entry(0)));
    let withdrawn = correction("u", 9, Some(entry(5)), None);
    let histories = [
        (
            [alert(entry(0)), moved("t", 7, 0, 5), moved("u", 9, 5, 8)],
            Some("8"),
        ),
        (
            [alert(entry(0)), moved("t", 7, 0, 5), moved("t", 9, 5, 0)],
            Some("0"),
        ),
        ([alert(entry(0)), moved("t", 7, 0, 5), withdrawn], None),
        (
            [missed, moved("t", 7, 0, 5), moved("u", 9, 5, 8)],
            Some("8"),
        ),
    ];
    let orders = [
        [0, 1, 2],
        [0, 2, 1],
        [1, 0, 2],
        [1, 2, 0],
        [2, 0, 1],
        [2, 1, 0],
    ];
    // Each case has a device of its own, so that all of them share three batches.
    let (mut batches, mut expected) = ([const { Vec::new() }; 3], Vec::new());
    let mut device = 100;
    for (history, right) in &histories {
        for order in orders {
            for batch_of_step in [[0, 1, 2], [0, 0, 0], [0, 1, 1], [0, 0, 1]] {
                device += 1;
                for (step, batch) in order.into_iter().zip(batch_of_step) {
                    batches[batch].push(for_device(&device.to_string(), history[step].clone()));
                }
                expected.extend(*right);
            }
        }
    }
    for batch in &batches {
        writer.write(batch).await;
    }
    assert_eq!(times(&postgres), expected);
    for batch in &batches {
        writer.replay(batch).await;
        assert_eq!(times(&postgres), expected);
    }
    assert_eq!(postgres.count("corrections"), 9 * 24);
    postgres.query("delete from alerts");
    writer.replay(&batches.concat()).await;
    assert_eq!(
        times(&postgres),
        expected,
        "a replay fills an emptied table"
    );
}

#[tokio::test]
async fn a_correction_keeps_what_was_said_and_replaces_a_row_of_the_same_time() {
    let postgres = Postgres::with_extensions();
    let mut writer = TableWriter::open("history", &postgres.url()).await;
    let mut right = Alert {
        trip_started_ts_ms: Some(TS_MS - 1000),
        trip_m: Some(1.5),
        ..entry(0)
    };
    right.position.as_mut().unwrap().attrs_json = Some(r#"{"no jsonb":"\u0000"}"#.into());
    writer.write(&[alert(entry(0))]).await;
    writer
        .write(&[correction("t", 7, Some(entry(0)), Some(right))])
        .await;
    assert_eq!(
        postgres.query("select event_id, time - trip_started_ts, trip_m from alerts"),
        "s-2|00:00:01|1.5"
    );
    let select = "select event_id, corrects, alert_id, before->'fence'->>'id', before->'trip_m', \
                  alert->'trip_m' from corrections";
    assert_eq!(postgres.query(select), "t-7|s-2|s-2|depot-3||1.5");
    // A correction whose alert the table refuses changes nothing.
    postgres.query("alter table alerts add check (trip_m is not null)");
    let refused = [correction("t", 8, Some(entry(0)), Some(entry(5)))];
    let written = writer.sink.write_records(&refused, &writer.cursors).await;
    assert_eq!(written.unwrap().dead_letters, 1);
    assert_eq!(
        (times(&postgres), postgres.count("corrections")),
        (vec!["0".into()], 1)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_correction_waits_for_the_uncommitted_alert_of_another_node() {
    let postgres = Postgres::start();
    let mut first = TableWriter::open("first", &postgres.url()).await;
    let mut second = TableWriter::open("second", &postgres.url()).await;
    // Keeps the transaction of the alert open until the test fills the table `go`.
    postgres.query(
        "create table go (); \
         create function hold() returns trigger language plpgsql as $$ begin \
             while not exists (select from go) loop perform pg_sleep(0.01); end loop; \
             return null; end $$; \
         create trigger hold after insert on alerts for each row execute function hold()",
    );
    let waits =
        |event: &str| postgres.count(&format!("pg_stat_activity where wait_event = '{event}'"));
    let inserted = tokio::spawn(async move { first.write(&[alert(entry(0))]).await });
    until(|| waits("PgSleep") > 0).await;
    let withdrawn = [correction("t", 7, Some(entry(0)), None)];
    let corrected = tokio::spawn(async move { second.write(&withdrawn).await });
    until(|| waits("advisory") > 0).await;
    postgres.query("insert into go default values");
    inserted.await.unwrap();
    corrected.await.unwrap();
    assert_eq!(postgres.count("alerts"), 0);
}

#[tokio::test]
async fn figures_are_replaced_only_by_a_higher_revision() {
    let postgres = Postgres::start();
    let mut writer = TableWriter::open("history", &postgres.url()).await;
    let select = "select device, fence_id, distance_m, entries, revision, ends - starts \
                  from figures order by device";
    let both = |offset, revision| {
        [true, false].map(|is_of_device| figures(offset, is_of_device, revision))
    };
    writer
        .write(&[both(10, 0), both(12, 2), both(11, 1)].concat())
        .await;
    writer.write(&both(11, 1)).await;
    writer.replay(&both(99, 2)).await;
    assert_eq!(
        postgres.query(select),
        "truck-2||12||2|01:00:00\n|depot-3||12|2|01:00:00"
    );
    writer.write(&both(13, 3)).await;
    assert_eq!(
        postgres.query(select),
        "truck-2||13||3|01:00:00\n|depot-3||13|3|01:00:00"
    );
    // More rows than one statement takes, each of another shard.
    let mut parts = vec![figures(1, false, 0); 1100];
    for (at, part) in parts.iter_mut().enumerate() {
        if let Content::Figures(figures) = &mut part.content {
            figures.shard = at.to_string();
        }
    }
    writer.write(&parts).await;
    assert_eq!(postgres.count("figures"), 1102);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_tables_get_corrections_and_figures_although_events_does_not_name_them() {
    let postgres = Postgres::start();
    let sink = TableWriter::open("history", &postgres.url()).await.sink;
    let logs = Logs::of([("s", 6)]);
    logs.has_corrections.store(true, Ordering::Relaxed);
    let pipeline = Pipeline::start("history", sink, logs, PipelineOptions::default());
    until(|| postgres.count("meridian_cursors where next_offset = 6") == 1).await;
    pipeline.stop().await;
    assert_eq!(
        (postgres.count("figures"), times(&postgres)),
        (2, vec!["-60".into()])
    );
}

/// Creates the tables as the releases 0.1 and 0.2 do.
fn released_tables() -> Postgres {
    let postgres = Postgres::start();
    postgres.query(include_str!(
        "../../src/timescale/migrations/0001_tables.sql"
    ));
    postgres.query(
        "create table meridian_migrations (version integer primary key, name text not null); \
         insert into meridian_migrations values (1, 'tables')",
    );
    postgres
}

#[tokio::test]
async fn released_tables_are_extended_and_stay_usable_for_the_release() {
    let postgres = released_tables();
    let insert = |id: &str| {
        postgres.query(&format!(
            "insert into alerts (time, device, region, type, received, event_id, shard, \
             \"offset\") \
             values ('2025-11-24T16:00:00.123Z', 'truck-2', 'r', 'alarm', now(), '{id}', 's', 2)"
        ))
    };
    insert("s-2");
    let mut writer = TableWriter::open("history", &postgres.url()).await;
    assert_eq!(writer.sink.notice(), None);
    writer.write(&one_of_each()).await;
    insert("s-8");
    assert_eq!(times(&postgres), ["-60", "0"]);
    assert_eq!(
        postgres.query("select max(version) from meridian_migrations"),
        "1"
    );
    // Unique indexes of the user refuse a new alert and a new correction, but no repeated one.
    postgres.query(
        "create unique index own_alerts on alerts (device, time); \
         create unique index own_corrections on corrections (device)",
    );
    let mut batch = one_of_each().to_vec();
    batch.push(alert(Alert {
        event_id: "s-9".into(),
        ..entry(0)
    }));
    batch.push(correction("t", 7, Some(entry(-60)), Some(entry(5))));
    let written = writer.sink.write_records(&batch, &writer.cursors).await;
    assert_eq!(written.unwrap().dead_letters, 2);
    let dead = "select substring(reason from 'own_[a-z]+') from meridian_dead_letters order by 1";
    assert_eq!(postgres.query(dead), "own_alerts\nown_corrections");
    assert_eq!(times(&postgres), ["-60", "0"]);
    assert_eq!(postgres.query("select event_id from corrections"), "s-3");
}

#[tokio::test]
async fn a_user_that_may_only_insert_continues_and_the_notice_has_the_remedy() {
    let postgres = released_tables();
    postgres.query(
        "create role \"Old one\" login; revoke create on schema public from public; \
         grant insert on positions, alerts, meridian_dead_letters to \"Old one\"; \
         grant all on meridian_cursors, meridian_migrations to \"Old one\"; \
         create table figures (own text); create publication replica for table alerts",
    );
    let url = postgres.url().replace("meridian@", "Old%20one@");
    let mut writer = TableWriter::open("history", &url).await;
    let stop = Alert {
        trip_m: Some(1.5),
        ..entry(0)
    };
    writer.write(&[record("s", 1).into(), alert(stop)]).await;
    writer.write(&one_of_each()).await;
    assert_eq!(
        (postgres.count("positions"), times(&postgres)),
        (1, vec!["0".into()])
    );
    let notice = writer.sink.notice().unwrap();
    assert!(
        notice.contains("not the trips and vehicles of alerts, corrections, figures"),
        "{notice}"
    );
    postgres.query(notice.split_once("has run: ").unwrap().1);
    writer.replay(&one_of_each()).await;
    assert_eq!(writer.sink.notice(), None);
    assert_eq!(
        (postgres.count("figures"), times(&postgres)),
        (2, vec!["-60".into()])
    );
}
