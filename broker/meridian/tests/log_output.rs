//! The log goes to standard error, and the broker continues even if that is blocked or closed.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::MetadataExt as _;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;

use crate::support::Broker;
use crate::support::client::{Client, Login};

const MERIDIAN: &str = env!("CARGO_BIN_EXE_meridian");

fn stopped_broker() -> Broker {
    let mut broker = Broker::start("");
    broker.terminate();
    assert!(broker.wait_until_stopped().success(), "{}", broker.log());
    broker
}

/// With the most verbose log, so that each packet writes lines.
fn talkative() -> Command {
    let mut program = Command::new(MERIDIAN);
    program.env("RUST_LOG", "trace");
    program
}

fn publisher(broker: &Broker) -> Client {
    broker.wait_until_ready();
    let mut publisher = Client::tcp(broker.mqtt, Version::V5);
    publisher.login(Login::new("publisher"));
    publisher
}

fn lines_dropped(broker: &Broker) -> u64 {
    let metrics = broker.metrics();
    let name = "meridian_log_lines_dropped_total ";
    let value = metrics.lines().find_map(|line| line.strip_prefix(name));
    value.expect("the metric").parse().expect("a count")
}

fn publish_until_lines_are_dropped(broker: &Broker, publisher: &mut Client) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while lines_dropped(broker) == 0 {
        for _ in 0..100 {
            let answer = publisher.publish("t/1", "x", QoS::AtLeastOnce);
            assert_eq!(answer, ReasonCode::Success);
        }
        assert!(Instant::now() < deadline, "no line was dropped");
    }
}

#[test]
fn a_node_with_a_blocked_log_output_continues_and_reports_dropped_lines_later() {
    let mut broker = stopped_broker();
    let (reader, writer) = std::io::pipe().unwrap();
    broker.restart_logging_to(talkative(), writer);
    let mut publisher = publisher(&broker);
    publish_until_lines_are_dropped(&broker, &mut publisher);
    let mut lines = BufReader::new(reader).lines();
    assert!(lines.any(|line| line.unwrap().contains("Dropped log lines")));
    broker.terminate();
    // Read to its end, which includes the last line.
    let lines: Vec<String> = lines.map(Result::unwrap).collect();
    assert!(lines.iter().any(|line| line.contains("Stopping")));
    assert!(broker.wait_until_stopped().success());
}

#[test]
fn a_node_with_a_blocked_log_output_stops_on_request() {
    let mut broker = stopped_broker();
    let (_reader, writer) = std::io::pipe().unwrap();
    broker.restart_logging_to(talkative(), writer);
    publish_until_lines_are_dropped(&broker, &mut publisher(&broker));
    broker.terminate();
    assert!(broker.wait_until_stopped().success());
}

#[test]
fn a_node_serves_though_its_log_cannot_be_written() {
    let mut broker = stopped_broker();
    let (reader, closed_pipe) = std::io::pipe().unwrap();
    drop(reader);
    let full_volume = File::options().write(true).open("/dev/full").unwrap();
    for stderr in [Stdio::from(closed_pipe), Stdio::from(full_volume)] {
        broker.restart_logging_to(Command::new(MERIDIAN), stderr);
        let answer = publisher(&broker).publish("t/1", "x", QoS::AtLeastOnce);
        assert_eq!(answer, ReasonCode::Success);
        assert!(lines_dropped(&broker) > 0);
        broker.terminate();
        assert!(broker.wait_until_stopped().success());
    }
    let mut shell = Command::new("sh");
    shell.args(["-c", "exec \"$0\" \"$@\" 2>&-", MERIDIAN]);
    broker.restart_logging_to(shell, Stdio::null());
    let answer = publisher(&broker).publish("t/1", "x", QoS::AtLeastOnce);
    assert_eq!(answer, ReasonCode::Success);
    broker.terminate();
    assert!(broker.wait_until_stopped().success());
}

#[test]
fn the_reason_of_a_failed_start_comes_last_and_a_closed_pipe_does_not_change_the_exit_code() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("meridian.toml");
    std::fs::write(&file, "[node]\nidd = 1\n").unwrap();
    let serve = || {
        let mut program = Command::new(MERIDIAN);
        program.args(["serve", "-c"]).arg(&file);
        program
    };
    let refused = serve().output().unwrap();
    let stderr = String::from_utf8(refused.stderr).unwrap();
    assert_eq!(refused.status.code(), Some(1), "{stderr}");
    assert!(stderr.contains("meridian: "), "{stderr}");
    assert!(stderr.contains("node.id"), "{stderr}");
    let (reader, closed_pipe) = std::io::pipe().unwrap();
    drop(reader);
    let refused = serve().stderr(closed_pipe).status().unwrap();
    assert_eq!(refused.code(), Some(1));
}

#[test]
fn the_journal_gets_the_priority_of_each_line() {
    let folder = tempfile::tempdir().unwrap();
    let (config, log) = (folder.path().join("a.toml"), folder.path().join("log"));
    std::fs::write(&config, "[node]\nidd = 1\nzoone = \"a\"\n").unwrap();
    for (inode, expected) in [(0, "meridian: node."), (1, "<3>meridian: node.")] {
        let stderr = File::create(&log).unwrap();
        let found = stderr.metadata().unwrap();
        let stream = format!("{}:{}", found.dev(), found.ino() * inode);
        let mut program = Command::new(MERIDIAN);
        program.args(["serve", "-c"]).arg(&config);
        let ended = program.env("JOURNAL_STREAM", stream).stderr(stderr);
        assert_eq!(ended.status().unwrap().code(), Some(1));
        let text = std::fs::read_to_string(&log).unwrap();
        assert!(text.starts_with(expected), "{text}");
        let has_prefix = |line: &str| line.starts_with("<3>");
        assert!(
            text.lines().all(|line| has_prefix(line) == (inode == 1)),
            "{text}"
        );
    }
}
