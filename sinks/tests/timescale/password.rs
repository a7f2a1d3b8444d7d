//! The password in a file, which changes while the sink runs.

use std::sync::Arc;

use meridian_sinks::timescale::{TimescaleOptions, TimescaleSink};
use meridian_sinks::{Pipeline, SinkState};

use super::{expected, places};
use crate::support::postgres::Postgres;
use crate::support::{Logs, quick, until};

#[tokio::test(flavor = "multi_thread")]
async fn a_running_sink_reads_a_changed_password_from_its_file() {
    let mut postgres = Postgres::prepare();
    let rules = "host all lake 127.0.0.1/32 scram-sha-256\n\
                 host all all 127.0.0.1/32 trust\nlocal all all trust\n";
    let rules = postgres.put("rules.conf", rules);
    postgres.option(&format!("hba_file={}", rules.display()));
    postgres.run();
    postgres.query("create user lake superuser password 'the first one'");
    let file = postgres.put("password", "the first one\n");
    let url = format!("postgres://lake@127.0.0.1:{}/meridian", postgres.port);
    let mut options = TimescaleOptions::new("history", &url, None).unwrap();
    options.password_file(file.clone()).unwrap();
    let logs = Logs::of([("s", 9)]);
    let sink = TimescaleSink::new(options);
    let pipeline = Pipeline::start("history", sink, Arc::clone(&logs), quick());
    until(|| pipeline.status().written == 9).await;

    postgres.query("alter user lake password 'the second one'");
    postgres.query(
        "select pg_terminate_backend(pid, 30000) from pg_stat_activity where usename = 'lake'",
    );
    logs.grow("s", 9);
    until(|| pipeline.status().state == SinkState::Blocked).await;
    let error = pipeline.status().last_error.unwrap();
    assert!(
        error.contains("password") && !error.contains("first one"),
        "{error}"
    );
    std::fs::write(&file, "the second one\n").unwrap();
    until(|| pipeline.status().written == 18).await;
    pipeline.stop().await;
    assert_eq!(places(&postgres), expected("s", 18));
}
