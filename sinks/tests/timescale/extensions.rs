//! TimescaleDB and PostGIS: hypertables, policies, and the column of places.

use std::time::Duration;

use meridian_sinks::Sink as _;
use meridian_sinks::timescale::TimescaleSink;

use super::{cursors, expected, options, places, sink, write};
use crate::support::postgres::Postgres;
use crate::support::records;

fn is_community(postgres: &Postgres) -> bool {
    postgres.query("show timescaledb.license") == "timescale"
}

#[tokio::test]
async fn with_postgis_positions_have_a_place_that_can_be_asked_for() {
    let postgres = Postgres::with_extensions();
    let mut sink = sink(&postgres);
    sink.open(&[]).await.unwrap();
    write(&mut sink, 0, 9).await.unwrap();
    sink.open(&[]).await.unwrap();
    let near = "select count(*) from positions \
                where st_dwithin(location, st_point(-74.006, 40.7129)::geography, 12)";
    assert_eq!(postgres.query(near), "6");
    let far = near.replace(", 12)", ", 11)");
    assert_eq!(postgres.query(&far), "0");
    if is_community(&postgres) {
        postgres.query("select compress_chunk(c) from show_chunks('positions') c");
        write(&mut sink, 9, 18).await.unwrap();
        assert_eq!(postgres.query(near), "12");
        assert_eq!(postgres.query(&far), "0");
    }
}

/// A trigger stands for the extension, which refuses late positions above its limit.
#[tokio::test]
async fn late_positions_do_not_exceed_the_limit_for_compressed_chunks() {
    let postgres = Postgres::start();
    sink(&postgres).open(&[]).await.unwrap();
    let limit = "timescaledb.max_tuples_decompressed_per_dml_transaction";
    postgres.query(&format!("alter database meridian set {limit} = 100000"));
    postgres.query(&format!(
        "create function decompress() returns trigger language plpgsql as $$ begin \
            if current_setting('{limit}') <> '0' then \
                raise 'tuple decompression limit exceeded by operation' using errcode = '53400'; \
            end if; \
            return new; \
        end $$"
    ));
    postgres.query(
        "create trigger decompress before insert on positions for each row execute function decompress()",
    );
    let mut sink = sink(&postgres);
    sink.open(&[]).await.unwrap();
    assert_eq!(write(&mut sink, 0, 9).await.unwrap(), 0);
    assert_eq!(places(&postgres), expected("s", 9));
}

#[tokio::test]
async fn with_timescaledb_there_are_chunks_and_what_the_licence_permits() {
    let postgres = Postgres::with_extensions();
    let mut options = options(&postgres);
    options.retention = Some(Duration::from_secs(36_500 * 86_400));
    let mut sink = TimescaleSink::new(options);
    sink.open(&[]).await.unwrap();
    // A second open does not change the existing setup.
    sink.open(&[]).await.unwrap();
    write(&mut sink, 0, 100).await.unwrap();
    let tables = "select hypertable_name from timescaledb_information.hypertables \
                  where hypertable_schema = 'public' order by 1";
    assert_eq!(postgres.query(tables), "alerts\npositions");
    let chunks =
        "select count(*) from timescaledb_information.chunks where hypertable_name = 'positions'";
    assert_eq!(postgres.query(chunks), "1");
    let is_community = is_community(&postgres);
    assert_eq!(sink.notice().is_none(), is_community);
    if is_community {
        let jobs = "select proc_name, count(*) from timescaledb_information.jobs \
                    where proc_name like 'policy%' and hypertable_name is not null group by 1 order by 1";
        let jobs = postgres.query(jobs);
        for (kind, count) in [("retention", 2), ("refresh_continuous_aggregate", 1)] {
            assert!(jobs.contains(&format!("policy_{kind}|{count}")), "{jobs}");
        }
        // Newer versions use another name.
        let compression = ["policy_compression|2", "policy_columnstore|2"];
        assert!(compression.iter().any(|line| jobs.contains(line)), "{jobs}");
        for table in ["positions", "alerts"] {
            let compress = format!("select count(compress_chunk(c)) from show_chunks('{table}') c");
            assert_eq!(postgres.query(&compress), "1");
        }
    }
    // The sink can insert rows into compressed chunks, and a replay creates no duplicates there.
    write(&mut sink, 100, 200).await.unwrap();
    sink.write(&records("s", 50, 150), &cursors(200))
        .await
        .unwrap();
    assert_eq!(places(&postgres), expected("s", 200));
    if is_community {
        postgres.query("call refresh_continuous_aggregate('positions_hourly', null, null)");
        let reports = postgres.query("select sum(reports) from positions_hourly");
        assert_eq!(reports, postgres.count("positions").to_string());
    }
}

/// Calls the jobs of the extension, instead of waiting for its scheduler.
#[tokio::test]
#[ignore = "needs the community edition, see docs/internals/optional-tests.md"]
async fn with_timescaledb_hours_outlive_their_rows_and_the_newest_are_there() {
    let postgres = Postgres::with_extensions();
    let open = async |retention_days: Option<u64>, compress_after| {
        let mut options = options(&postgres);
        options.retention = retention_days.map(|days| Duration::from_secs(days * 86_400));
        options.compress_after = compress_after;
        let mut sink = TimescaleSink::new(options);
        sink.open(&[]).await.unwrap();
    };
    let week = Some(Duration::from_secs(7 * 86_400));
    open(None, week).await;
    postgres.query(
        "insert into positions (time, device, region, lat, lon, odometer_calc_m, fences, suppressed, late, received, \
            event_id, shard, \"offset\") \
         select now() - hours * interval '1 hour', 'd', 'r', 0, 0, 0, '{}', 0, false, now(), 's-' || hours, 's', hours \
            from generate_series(0, 150) hours",
    );
    let jobs = "select proc_name, hypertable_name, config - 'hypertable_id' - 'mat_hypertable_id' \
                from timescaledb_information.jobs where proc_name like 'policy%' order by 1, 2";
    let run = |kind: &str| {
        let ids = format!(
            "select job_id from timescaledb_information.jobs where proc_name = 'policy_{kind}'"
        );
        for id in postgres.query(&ids).lines() {
            postgres.query(&format!("call run_job({id})"));
        }
    };
    run("refresh_continuous_aggregate");
    // The newest hour is not materialised yet.
    assert_eq!(postgres.count("positions_hourly"), 151);
    let settled = postgres.query(jobs);
    open(None, week).await;
    assert_eq!(postgres.query(jobs), settled);
    // A policy with another age is still the same job, and so keeps its schedule.
    let ids = "select job_id from timescaledb_information.jobs order by 1";
    let ids_before = postgres.query(ids);
    open(None, Some(Duration::from_secs(8 * 86_400))).await;
    assert_ne!(postgres.query(jobs), settled);
    assert_eq!(postgres.query(ids), ids_before);
    open(Some(3), None).await;
    let changed = postgres.query(jobs);
    assert!(
        !changed.contains("compression") && changed.contains("71:00:00"),
        "{changed}"
    );
    run("retention");
    assert!(postgres.count("positions") < 100);
    // Fixes of hours that are refreshed again.
    postgres.query("update positions set distance_m = 1");
    run("refresh_continuous_aggregate");
    assert_eq!(postgres.count("positions_hourly"), 151);
    // A view that an earlier release made, and the choice of an administrator.
    postgres.query(
        "alter materialized view positions_hourly set (timescaledb.materialized_only = true); \
         comment on view positions_hourly is null",
    );
    let is_late = "select materialized_only from timescaledb_information.continuous_aggregates";
    open(Some(3), None).await;
    assert_eq!(postgres.query(is_late), "f");
    postgres.query(
        "alter materialized view positions_hourly set (timescaledb.materialized_only = true)",
    );
    open(Some(3), None).await;
    assert_eq!(postgres.query(is_late), "t");
}

#[tokio::test]
async fn a_missing_or_refusing_extension_is_named_and_does_not_prevent_writes() {
    let postgres = Postgres::with_extensions();
    postgres.query("drop extension timescaledb");
    let mut options = options(&postgres);
    options.retention = Some(Duration::from_secs(36_500 * 86_400));
    let mut sink = TimescaleSink::new(options);
    sink.open(&[]).await.unwrap();
    write(&mut sink, 0, 9).await.unwrap();
    for said in [sink.notice().unwrap(), sink.test().await.unwrap()] {
        assert!(said.contains("no TimescaleDB, so retention"), "{said}");
    }
    // The extension refuses to convert tables with rows.
    postgres.query("create extension timescaledb");
    sink.open(&[]).await.unwrap();
    write(&mut sink, 9, 18).await.unwrap();
    assert_eq!(places(&postgres), expected("s", 18));
    let notice = sink.notice().unwrap();
    assert!(notice.contains("could not create hypertables"), "{notice}");
}
