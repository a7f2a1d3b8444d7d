//! `meridian pub` and `meridian sub`: payloads, sessions, and the end of a command.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use meridian_mqtt::packet::Version;

use super::{MERIDIAN, port, run, run_with, subscriber, text};
use crate::support::Broker;
use crate::support::client::{Client, Login};

#[test]
fn sub_leaves_after_its_count_with_0_and_after_its_time_with_27() {
    let broker = Broker::start("");
    let port = port(&broker);
    let started = Instant::now();
    let output = run(&["sub", "-p", &port, "-t", "nothing", "-W", "1"]);
    assert_eq!(output.status.code(), Some(27), "{}", text(&output.stderr));
    assert!(started.elapsed() >= Duration::from_secs(1));
    let subscriber = subscriber(&broker, &["-p", &port, "-t", "a", "-C", "2"]);
    for payload in ["1", "2", "3"] {
        assert!(
            run(&["pub", "-p", &port, "-t", "a", "-m", payload, "-q", "1"])
                .status
                .success()
        );
    }
    let output = subscriber.wait_with_output().unwrap();
    assert_eq!(
        (output.status.code(), text(&output.stdout)),
        (Some(0), "1\n2\n".to_owned())
    );
}

#[test]
fn sub_prints_queued_messages_and_ends_subscriptions_of_its_session() {
    let broker = Broker::start("");
    let port = port(&broker);
    let stay = |more: &[&str]| {
        let session = ["sub", "-p", &port, "-i", "stays", "-c", "-q", "1"];
        run(&[&session[..], more].concat())
    };
    let publish = |topic: &str| {
        let sent = run(&["pub", "-p", &port, "-t", topic, "-m", topic, "-q", "1"]);
        assert!(sent.status.success(), "{}", text(&sent.stderr));
    };
    // `-W` also limits the time for the CONNACK, which a busy machine may exceed.
    let change = |more: &[&str], filters: &[&str]| {
        broker.until("the subscriptions", || {
            stay(&[more, &["-W", "1"]].concat());
            broker.get("clients?search=stays")["data"][0]["subscriptions"]
                == serde_json::json!(filters)
        });
    };
    change(&["-t", "a", "-t", "b"], &["a", "b"]);
    publish("a");
    publish("b");
    let waited = stay(&["-t", "a", "-C", "2", "-W", "20"]);
    assert_eq!(text(&waited.stdout), "a\nb\n", "{}", text(&waited.stderr));
    change(&["-t", "b", "-U", "a"], &["b"]);
    publish("a");
    publish("b");
    let waited = stay(&["-t", "b", "-C", "1", "-W", "20"]);
    assert_eq!(text(&waited.stdout), "b\n", "{}", text(&waited.stderr));
}

#[test]
fn sub_since_prints_past_events_or_the_reason_of_a_refusal() {
    let broker = Broker::start("");
    let port = port(&broker);
    let ts = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let fix = format!(r#"{{"ts":{ts},"lat":60.17,"lon":24.94}}"#);
    let topic = "gps/hel/truck-7/position";
    let sent = run(&["pub", "-p", &port, "-t", topic, "-m", &fix, "-q", "1"]);
    assert!(sent.status.success(), "{}", text(&sent.stderr));
    let since = |start: &str, version: &str| {
        let all = ["sub", "-p", &port, "-t", "geo/#", "-C", "1", "-W", "20"];
        run(&[&all[..], &["-R", "-v", "--since", start, "-V", version]].concat())
    };
    for (version, reason) in [("5", "geo/#: "), ("311", "-V 5 shows the reason")] {
        let past = since("2h", version);
        assert!(text(&past.stdout).contains("truck-7"), "{past:?}");
        let refused = since("yesterday", version);
        assert!(text(&refused.stderr).contains(reason), "{refused:?}");
    }
    assert!(text(&since("2026/12/28", "5").stderr).contains("write a duration"));
}

#[test]
fn sub_does_not_repeat_a_replay_when_it_connects_again() {
    let broker = Broker::start("");
    let port = port(&broker);
    let publish = |payload: &str| {
        let sent = run(&["pub", "-p", &port, "-t", "a", "-m", payload, "-q", "1"]);
        assert!(sent.status.success(), "{}", text(&sent.stderr));
    };
    publish("old");
    let anew = ["-c", "-q", "1", "-U", "a", "-t", "a", "--since", "1h"];
    let mut child = subscriber(&broker, &[&["-p", &port, "-C", "2"], &anew[..]].concat());
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "old");
    let state = || broker.get("clients/subscriber");
    broker.until("the acknowledgement", || state()["lag_events"] == 0);
    let api = format!("http://127.0.0.1:{}", broker.http);
    let kicked = run(&["client", "kick", "subscriber", "--api", &api]);
    assert!(kicked.status.success(), "{}", text(&kicked.stderr));
    publish("new");
    assert_eq!(lines.next().unwrap().unwrap(), "new");
    assert!(child.wait().unwrap().success());
}

#[test]
fn sub_leaves_out_retained_messages_in_each_protocol_version() {
    let broker = Broker::start("");
    let port = port(&broker);
    let sent = run(&["pub", "-p", &port, "-t", "a", "-m", "old", "-r", "-q", "1"]);
    assert!(sent.status.success(), "{}", text(&sent.stderr));
    for version in ["5", "311"] {
        let printed = |more: &[&str]| {
            let all = ["sub", "-p", &port, "-t", "a", "-V", version];
            text(&run(&[&all[..], more].concat()).stdout)
        };
        let both = (
            printed(&["-C", "1", "-W", "60"]),
            printed(&["-R", "-W", "2"]),
        );
        assert_eq!(both, ("old\n".to_owned(), String::new()), "{version}");
    }
}

#[test]
fn sub_and_pub_take_a_url_and_sub_excludes_topics_by_filter() {
    let broker = Broker::start("");
    let url = |topic: &str| format!("mqtt://127.0.0.1:{}/{topic}", broker.mqtt);
    let all = url("a/#");
    let subscriber = subscriber(&broker, &["-L", &all, "-T", "a/+/x", "-N", "-d", "-C", "2"]);
    for (topic, payload) in [("a/1", "one"), ("a/b/x", "no"), ("a/2", "two")] {
        let sent = run(&[
            "pub",
            "-L",
            &url(topic),
            "-A",
            "127.0.0.1",
            "-m",
            payload,
            "-q",
            "1",
        ]);
        assert!(sent.status.success(), "{}", text(&sent.stderr));
    }
    let output = subscriber.wait_with_output().unwrap();
    assert_eq!(text(&output.stdout), "onetwo");
    let stderr = text(&output.stderr);
    for line in [
        "subscriber sends SUBSCRIBE (m1, 'a/#')",
        "subscriber receives PUBLISH (d0, q0, r0, m0, 'a/b/x', ... (2 bytes))",
    ] {
        assert!(stderr.contains(line), "{stderr}");
    }
    // 192.0.2.1 is an address that no machine has.
    let from_elsewhere = run(&["pub", "-L", &url("a"), "-A", "192.0.2.1", "-n"]);
    assert_eq!(from_elsewhere.status.code(), Some(1));
    let without_trust = run(&["pub", "-L", "mqtts://127.0.0.1/a", "-n"]);
    assert!(text(&without_trust.stderr).contains("needs --cafile"));
    assert_eq!(
        run(&["pub", "-L", &url("a"), "-t", "a", "-n"])
            .status
            .code(),
        Some(2)
    );
}

#[test]
fn pub_takes_its_payload_from_an_argument_a_file_or_standard_input() {
    let broker = Broker::start("");
    let port = port(&broker);
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("payload");
    std::fs::write(&file, b"\xffof a file\n").unwrap();
    let subscriber = subscriber(
        &broker,
        &[
            "-p", &port, "-t", "a", "-q", "2", "-C", "7", "-F", "%q %l %x",
        ],
    );
    let publish = |arguments: &[&str], input: &[u8]| {
        let output = run_with(
            &[&["pub", "-p", &port, "-t", "a"], arguments].concat(),
            input,
        );
        assert!(output.status.success(), "{}", text(&output.stderr));
    };
    publish(&["-m", "hi"], b"");
    publish(&["-f", file.to_str().unwrap(), "-q", "1"], b"");
    publish(&["-s", "-q", "2"], b"two\nlines\n");
    publish(&["-l", "-q", "1"], b"one\n\xfe\n");
    publish(&["-n"], b"");
    publish(&["-m", "-12.5"], b"");
    let output = subscriber.wait_with_output().unwrap();
    assert_eq!(
        text(&output.stdout),
        "0 2 6869\n1 11 ff6f6620612066696c650a\n2 10 74776f0a6c696e65730a\n1 3 6f6e65\n1 1 fe\n0 0 \n0 5 2d31322e35\n"
    );
    for wrong in [
        &["pub", "-t", "a"][..],
        &["pub", "-t", "a", "-m", "x", "-n"],
    ] {
        assert_eq!(run(wrong).status.code(), Some(2), "{wrong:?}");
    }
}

/// A broker that considers a client dead after three seconds without a packet.
fn impatient_broker() -> Broker {
    Broker::start("[limits]\nmax_keep_alive = \"2s\"\n")
}

#[test]
fn sub_stays_connected_though_messages_come_without_pause() {
    let broker = impatient_broker();
    let port = port(&broker);
    let subscriber = subscriber(&broker, &["-p", &port, "-t", "busy", "-C", "80"]);
    let mut publisher = Client::tcp(broker.mqtt, Version::V5);
    publisher.login(Login::new("publisher"));
    for number in 0..80 {
        publisher.send("busy", &number.to_string()).unwrap();
        std::thread::sleep(Duration::from_millis(100));
    }
    let output = subscriber.wait_with_output().unwrap();
    assert_eq!(text(&output.stderr), "");
    assert_eq!(text(&output.stdout).lines().count(), 80);
}

#[test]
fn pub_stays_connected_while_the_next_line_does_not_come() {
    let broker = impatient_broker();
    let port = port(&broker);
    let subscriber = subscriber(&broker, &["-p", &port, "-t", "slow", "-C", "2"]);
    let mut publisher = Command::new(MERIDIAN)
        .args(["pub", "-p", &port, "-t", "slow", "-l"])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = publisher.stdin.take().unwrap();
    lines.write_all(b"first\n").unwrap();
    std::thread::sleep(Duration::from_secs(8));
    lines.write_all(b"second\n").unwrap();
    drop(lines);
    let published = publisher.wait_with_output().unwrap();
    assert!(published.status.success(), "{}", text(&published.stderr));
    let output = subscriber.wait_with_output().unwrap();
    assert_eq!(text(&output.stdout), "first\nsecond\n");
}
