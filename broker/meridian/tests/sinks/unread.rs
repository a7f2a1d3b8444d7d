//! Events that a sink has not read are kept for it, up to a quota; beyond that they are reported,
//! counted, and dropped.

use std::time::{Duration, Instant};

use super::postgres::Postgres;
use super::{publish_fixes, wait_for_sinks};
use crate::support::Broker;

fn config(limits: &str, url: &str) -> String {
    format!(
        "[limits]\nmax_events = 1000\n{limits}[sharding]\nregions = [\"hel\"]\n\
         [sinks.history]\ntype = \"timescale\"\nurl = \"{url}\"\ntimeout = \"2s\"\n"
    )
}

fn publish(broker: &Broker, numbers: std::ops::Range<u64>) {
    for from in numbers.clone().step_by(100) {
        publish_fixes(broker, from..(from + 100).min(numbers.end));
    }
}

/// The first offset of the log with the fixes, and its next one.
fn bounds(broker: &Broker) -> (u64, u64) {
    let shards = broker.get("shards");
    let mut shards = shards["data"].as_array().unwrap().iter();
    let of_fixes = shards.find(|shard| shard["shard"] == "hel").unwrap();
    let number = |name: &str| of_fixes[name].as_u64().unwrap();
    (number("events_first"), number("events_next"))
}

fn first(broker: &Broker) -> u64 {
    bounds(broker).0
}

/// Value of a metric for the shard with the fixes; 0 while it is missing.
fn metric(broker: &Broker, name: &str) -> f64 {
    let metrics = ureq::get(format!("http://127.0.0.1:{}/metrics", broker.http)).call();
    let metrics = metrics.unwrap().body_mut().read_to_string().unwrap();
    let line = format!("{name}{{shard=\"hel\"}} ");
    let value = metrics.lines().find_map(|found| found.strip_prefix(&line));
    value.map_or(0.0, |value| value.parse().unwrap())
}

fn until(what: &str, broker: &Broker, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !holds() {
        assert!(Instant::now() < deadline, "{what}: {}", broker.log());
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn events_are_kept_over_restarts_until_the_sink_has_read_them() {
    tokio::task::block_in_place(|| {
        let mut postgres = Postgres::prepare();
        let mut broker = Broker::start(&config("", &postgres.url()));
        publish(&broker, 0..3000);
        // Time in which the events could be dropped by mistake.
        std::thread::sleep(Duration::from_secs(2));
        broker.kill_and_restart();
        publish(&broker, 3000..4500);
        std::thread::sleep(Duration::from_secs(2));
        assert_eq!(first(&broker), 0);
        assert_eq!(metric(&broker, "meridian_events_unread_alarm"), 0.0);
        postgres.run();
        wait_for_sinks(&broker, &["history"]);
        assert_eq!(postgres.count("positions"), 4500);
        until("the log is not cut", &broker, || first(&broker) >= 3000);
        assert_eq!(broker.get("sinks")["data"][0]["missed"], 0);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_events_dropped_above_the_quota_are_announced_counted_and_reported() {
    tokio::task::block_in_place(|| {
        let mut postgres = Postgres::prepare();
        let limits = "max_unread_bytes = \"300KB\"\n";
        let broker = Broker::start(&config(limits, &postgres.url()));
        let alarm = || metric(&broker, "meridian_events_unread_alarm");
        let mut published = 0;
        while alarm() < 1.0 {
            publish(&broker, published..published + 100);
            published += 100;
            assert!(published < 10_000, "no alarm: {}", broker.log());
            // The quota is checked once a second. So each step between the warning and the first
            // loss takes longer than that; there are several steps.
            std::thread::sleep(Duration::from_millis(if published < 1000 {
                0
            } else {
                1100
            }));
        }
        let dropped = || metric(&broker, "meridian_events_dropped_unread_total");
        assert_eq!((first(&broker), dropped()), (0, 0.0));
        publish(&broker, published..published + 2000);
        until("nothing is let go", &broker, || first(&broker) > 0);
        // The oldest events are dropped, in steps.
        std::thread::sleep(Duration::from_secs(2));
        assert_eq!(alarm(), 2.0);
        let (first, next) = bounds(&broker);
        assert_eq!(dropped(), first as f64);
        postgres.run();
        wait_for_sinks(&broker, &["history"]);
        assert_eq!(broker.get("sinks")["data"][0]["missed"], first);
        // Besides its positions, each message is a record of its own.
        let number = |sql: &str| postgres.query(sql).parse::<u64>().unwrap();
        let ends =
            ["min", "max"].map(|end| number(&format!("select {end}(\"offset\") from positions")));
        assert!(
            ends[0] - first <= 1 && next - ends[1] <= 2,
            "{ends:?} of {first}..{next}"
        );
        let gaps = "select max(gap) from (select \"offset\" - lag(\"offset\") over (order by \"offset\") gap from positions) g";
        assert!(number(gaps) <= 2);
        until("the alarm stays", &broker, || alarm() == 0.0);
        let log = broker.log();
        for expected in ["80 % of the limit", "Deleted events", "Events were deleted"] {
            assert!(log.contains(expected), "{expected}: {log}");
        }
    });
}
