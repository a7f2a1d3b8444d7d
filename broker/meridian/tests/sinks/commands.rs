//! The commands that pause a sink, replay its events, and test its remote server.

use std::time::{Duration, Instant};

use serde_json::Value;

use super::redis::Redis;
use super::{events_of_file, meridian, post, publish_fixes, wait_for_sinks};
use crate::support::Broker;

fn publish(broker: &Broker, ts: u64, lon: f64) {
    post(
        broker,
        &format!("{{\"ts\":{ts},\"lat\":60.17,\"lon\":{lon}}}"),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_sink_stays_paused_over_a_restart_and_continues_on_request() {
    let mut broker = Broker::start("[sinks.audit]\ntype = \"file\"\npath = \"events.ndjson\"\n");
    tokio::task::block_in_place(|| {
        assert_eq!(meridian(&["sink", "pause", "audit"], &broker).0, Some(0));
        let (refused, _, stderr) = meridian(&["sink", "pause", "nobody"], &broker);
        assert!(refused == Some(1) && stderr.contains("nobody"), "{stderr}");
        publish(&broker, 1_700_000_000_000, 24.0);
        broker.kill_and_restart();
        publish(&broker, 1_700_100_000_000, 24.5);
        let sink = broker.get("sinks")["data"][0].clone();
        assert_eq!(
            (&sink["state"], &sink["type"], &sink["written"]),
            (&"paused".into(), &"file".into(), &0.into()),
            "{sink}"
        );
        assert!(
            sink["lag_events"].as_u64().unwrap() >= 2
                && sink["lag_seconds"].as_f64().unwrap() > 0.0,
            "{sink}"
        );
        let (_, list, _) = meridian(&["sink", "list"], &broker);
        assert!(list.contains("audit\tfile\tpaused"), "{list}");
        assert_eq!(meridian(&["sink", "resume", "audit"], &broker).0, Some(0));
        wait_for_sinks(&broker, &["audit"]);
        assert_eq!(events_of_file(&broker).len(), 2);
        // The gauge is updated every second.
        let deadline = Instant::now() + Duration::from_secs(20);
        let wanted = [
            "meridian_sink_lag_events{sink=\"audit\"} 0",
            "meridian_sink_written_total{sink=\"audit\"} 2",
            "meridian_sink_state{sink=\"audit\",state=\"running\"} 1",
            "meridian_sink_state{sink=\"audit\",state=\"paused\"} 0",
        ];
        loop {
            let metrics = ureq::get(format!("http://127.0.0.1:{}/metrics", broker.http)).call();
            let metrics = metrics.unwrap().body_mut().read_to_string().unwrap();
            if wanted.iter().all(|line| metrics.contains(line)) {
                break;
            }
            assert!(Instant::now() < deadline, "{metrics}");
            std::thread::sleep(Duration::from_millis(100));
        }
        broker.kill_and_restart();
        assert_eq!(broker.get("sinks")["data"][0]["state"], "running");
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_sink_keeps_its_cursor_over_a_restart() {
    let mut broker = Broker::start("[sinks.audit]\ntype = \"file\"\npath = \"events.ndjson\"\n");
    tokio::task::block_in_place(|| {
        let cursors = |broker: &Broker| broker.get("sinks")["data"][0]["cursors"].clone();
        publish(&broker, 1_700_000_000_000, 24.0);
        wait_for_sinks(&broker, &["audit"]);
        assert_eq!(meridian(&["sink", "pause", "audit"], &broker).0, Some(0));
        let before = cursors(&broker);
        let mut offsets = before.as_object().unwrap().values();
        assert!(offsets.any(|next| next.as_u64() > Some(0)), "{before}");
        broker.kill_and_restart();
        assert_eq!(cursors(&broker), before);
        broker.terminate();
        broker.wait_until_stopped();
        broker.restart();
        broker.wait_until_ready();
        assert_eq!(cursors(&broker), before);
    });
}

/// Asks the sink `audit` for a replay, or for its end.
fn replay(broker: &Broker, more: &[&str]) -> (Option<i32>, String, String) {
    let arguments = [&["sink", "replay", "audit"], more].concat();
    meridian(&arguments, broker)
}

fn until_replayed(broker: &Broker) {
    broker.until("the end of the replay", || {
        let (_, list, _) = meridian(&["sink", "list"], broker);
        list.contains("done, ")
    });
}

/// Checks that ranges without events, invalid times, unknown sinks, and the end of a replay that
/// does not run are refused.
fn assert_wrong_replays_are_refused(broker: &Broker) {
    for (arguments, expected) in [
        (&["--from", "2999-01-01T00:00:00Z"][..], "/to"),
        (&["--from", "yesterday"], "/from"),
        (&["--stop"], "no running replay"),
    ] {
        let (refused, _, stderr) = replay(broker, arguments);
        assert!(
            refused == Some(1) && stderr.contains(expected),
            "{arguments:?}: {stderr}"
        );
    }
    let (refused, _, stderr) = meridian(&["sink", "replay", "nobody", "--from", "0"], broker);
    assert!(refused == Some(1) && stderr.contains("nobody"), "{stderr}");
}

/// Replays everything until that is refused, because the log has dropped its first records. Returns
/// the error.
fn replay_until_refused(broker: &Broker) -> String {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let (refused, _, stderr) = replay(broker, &["--from", "0"]);
        if refused == Some(1) {
            return stderr;
        }
        until_replayed(broker);
        assert!(Instant::now() < deadline, "nothing was dropped");
        std::thread::sleep(Duration::from_millis(200));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_sends_the_same_events_again_and_shows_its_progress() {
    let broker = Broker::start(
        "[limits]\nmax_events = 1000\n[sinks.audit]\ntype = \"file\"\npath = \"events.ndjson\"\n",
    );
    let ids = || {
        let text = std::fs::read_to_string(broker.folder.path().join("events.ndjson")).unwrap();
        let id = |line: &str| {
            let event: Value = serde_json::from_str(line).unwrap();
            event["event_id"].as_str().unwrap().to_owned()
        };
        text.lines().map(id).collect::<Vec<_>>()
    };
    tokio::task::block_in_place(|| {
        publish_fixes(&broker, 0..5);
        wait_for_sinks(&broker, &["audit"]);
        let before = ids();
        assert_eq!(before.len(), 5);
        let (done, stdout, stderr) = replay(&broker, &["--from", "0"]);
        assert!(
            done == Some(0) && stdout.contains("records"),
            "{stdout}{stderr}"
        );
        until_replayed(&broker);
        assert_eq!(ids(), [before.clone(), before.clone()].concat());
        assert_wrong_replays_are_refused(&broker);
        // The log keeps 1000 records a shard, and more than that are published.
        for hundred in 1..=15 {
            publish_fixes(&broker, hundred * 100..(hundred + 1) * 100);
        }
        wait_for_sinks(&broker, &["audit"]);
        let stderr = replay_until_refused(&broker);
        assert!(
            stderr.contains("no longer has") && stderr.contains("begins with offset"),
            "{stderr}"
        );
        let (done, stdout, stderr) = replay(&broker, &["--from", "0", "--held-only"]);
        assert!(done == Some(0), "{stdout}{stderr}");
        until_replayed(&broker);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_test_of_a_sink_reports_the_error_and_writes_nothing() {
    let mut redis = Redis::prepare(&[]);
    let broker = Broker::start(&format!(
        "[sinks.live]\ntype = \"redis\"\nurl = \"{}\"\ntimeout = \"2s\"\n\
         [sinks.audit]\ntype = \"file\"\npath = \"events.ndjson\"\n",
        redis.url()
    ));
    tokio::task::block_in_place(|| {
        let (code, _, stderr) = meridian(&["sink", "test", "live"], &broker);
        assert!(code == Some(1) && stderr.contains("refused"), "{stderr}");
        redis.run();
        let (code, stdout, stderr) = meridian(&["sink", "test", "live"], &broker);
        assert!(
            code == Some(0) && stdout.contains("answers"),
            "{stdout}{stderr}"
        );
        redis.freeze();
        let (code, _, stderr) = meridian(&["sink", "test", "live"], &broker);
        assert!(
            code == Some(1) && stderr.contains("did not answer"),
            "{stderr}"
        );
        redis.thaw();
        let (code, json, stderr) = meridian(&["sink", "test", "audit", "--json"], &broker);
        assert!(
            code == Some(0) && json.contains("\"fine\""),
            "{json}{stderr}"
        );
        assert!(events_of_file(&broker).is_empty());
        let (code, _, stderr) = meridian(&["sink", "test", "nobody"], &broker);
        assert!(code == Some(1) && stderr.contains("nobody"), "{stderr}");
    });
}
