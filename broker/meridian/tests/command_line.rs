//! `meridian` as a user or a script calls it, on the real binary.

mod administration;
mod arguments;
mod messages;
mod processes;
mod terminal;
mod transports;

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::support::Broker;

const MERIDIAN: &str = env!("CARGO_BIN_EXE_meridian");

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn run(arguments: &[&str]) -> Output {
    Command::new(MERIDIAN).args(arguments).output().unwrap()
}

/// Runs `meridian` with `input` on standard input.
fn run_with(arguments: &[&str], input: &[u8]) -> Output {
    let mut child = Command::new(MERIDIAN)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    child.wait_with_output().unwrap()
}

fn port(broker: &Broker) -> String {
    broker.mqtt.to_string()
}

fn api(broker: &Broker) -> String {
    format!("http://127.0.0.1:{}", broker.http)
}

/// Starts `meridian sub`, and waits until the broker knows its subscription.
fn subscriber(broker: &Broker, arguments: &[&str]) -> Child {
    let mut child = Command::new(MERIDIAN)
        .args(["sub", "-i", "subscriber", "-W", "60"])
        .args(arguments)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    while Instant::now() < deadline {
        let clients = broker.get("clients");
        let mut clients = clients["data"].as_array().unwrap().iter();
        let there = clients.any(|client| {
            client["client_id"] == "subscriber" && client["subscriptions"] != json!([])
        });
        if there {
            return child;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    child.kill().unwrap();
    child.wait().unwrap();
    panic!("the subscriber did not subscribe in time");
}

/// Checks that the output has no control characters except those of lines and tables, and no forged
/// line of a log.
fn assert_escaped(output: &Output) {
    for shown in [text(&output.stdout), text(&output.stderr)] {
        let hidden = shown.chars().find(|c| {
            c.is_control() && !matches!(c, '\n' | '\t') || *c == '\u{202e}' || *c == '\u{9b}'
        });
        assert_eq!(hidden, None, "{shown:?}");
        assert!(!shown.contains("\nERROR"), "{shown:?}");
    }
}

#[test]
fn control_characters_in_names_are_escaped_in_the_output_of_commands() {
    let broker = Broker::start("");
    let port = port(&broker);
    let hostile = "evil\u{1b}]0;owned\u{7}\nERROR forged\u{202e}";
    let id = "c\u{9b}31m\u{202e}";
    let mut stay = Command::new(MERIDIAN)
        .args(["sub", "-p", &port, "-i", id, "-t", "x", "-W", "60"])
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let fence = json!({"type": "Feature", "id": "f\u{1b}[2J", "properties": {"radius_m": 500, "name": hostile},
        "geometry": {"type": "Point", "coordinates": [24.94, 60.17]}});
    let put = run_with(
        &["fence", "put", "-", "--api", &api(&broker)],
        fence.to_string().as_bytes(),
    );
    assert!(put.status.success(), "{}", text(&put.stderr));
    broker.until("the client to be listed", || {
        broker.get("clients")["data"] != json!([])
    });
    let fenced = "f\u{1b}[2J";
    let mut outputs = vec![put];
    for arguments in [
        vec!["fence", "list"],
        vec!["fence", "get", fenced],
        vec!["client", "list"],
        vec!["client", "kick", "no\u{1b}[2Jbody"],
        vec!["position", "get", "no\u{1b}[2Jbody"],
    ] {
        outputs.push(run(&[&arguments[..], &["--api", &api(&broker)]].concat()));
    }
    let mut subscriber = subscriber(&broker, &["-p", &port, "-t", "t/#", "-v", "-C", "1"]);
    let topic = "t/a\u{1b}[2J\u{202e}";
    let sent = run(&["pub", "-p", &port, "-t", topic, "-m", "raw\u{1b}"]);
    assert!(sent.status.success(), "{}", text(&sent.stderr));
    let mut line = String::new();
    subscriber
        .stdout
        .take()
        .unwrap()
        .read_to_string(&mut line)
        .unwrap();
    assert_eq!(
        line, "t/a\\x1b[2J\\u{202e} raw\u{1b}\n",
        "the topic is escaped, the payload as it came"
    );
    assert!(subscriber.wait().unwrap().success());
    outputs.iter().for_each(assert_escaped);
    assert!(text(&outputs[1].stdout).contains("\\x1b]0;owned\\x07\\nERROR forged\\u{202e}"));
    let list = run(&["fence", "list", "--json", "--api", &api(&broker)]);
    let list: Value = serde_json::from_slice(&list.stdout).unwrap();
    assert_eq!(
        list["features"][0]["properties"]["name"], hostile,
        "JSON says what is"
    );
    let got: Value = serde_json::from_slice(&outputs[2].stdout).unwrap();
    assert_eq!(
        got["properties"]["name"], hostile,
        "and so does what is shown of it"
    );
    stay.kill().unwrap();
    stay.wait().unwrap();
}

#[test]
fn wrong_arguments_end_a_command_with_2() {
    for (arguments, expected) in [
        (&["nonsense"][..], "unrecognized subcommand"),
        (&["position", "within"], "use --near with --radius-m"),
        (&["position", "within", "--radius-m", "5"], "use --near"),
        (&["pub", "-t", "a", "-n", "-V", "9"], "write 5 or 311"),
        (&["pub", "-L", "mqtt://127.0.0.1", "-n"], "has no topic"),
        (&["pub", "-L", "mqtts://h/a", "-n"], "needs --cafile"),
        (
            &["pub", "-t", "a", "-n", "-D", "will", "content-type", "x"],
            "only publish has properties",
        ),
        (&["sub", "-L", "mqtt://127.0.0.1"], "has no topic"),
        (&["sub", "-t", "a", "-F", "%z"], "%z is not a format"),
    ] {
        let output = run(arguments);
        let stderr = text(&output.stderr);
        assert!(
            output.status.code() == Some(2) && stderr.contains(expected),
            "{arguments:?}: {stderr}"
        );
    }
}

#[test]
fn a_closed_pipe_ends_a_command_quietly_and_a_full_disk_is_an_error() {
    let broker = Broker::start("");
    let port = port(&broker);
    let mut subscriber = subscriber(&broker, &["-p", &port, "-t", "a"]);
    drop(subscriber.stdout.take());
    let sent = run(&["pub", "-p", &port, "-t", "a", "-m", "1", "-q", "1"]);
    assert!(sent.status.success(), "{}", text(&sent.stderr));
    let ended = subscriber.wait_with_output().unwrap();
    assert_eq!(
        (ended.status.code(), text(&ended.stderr)),
        (Some(0), String::new())
    );
    let full = File::options().write(true).open("/dev/full").unwrap();
    let mut schema = Command::new(MERIDIAN);
    let schema = schema.arg("graphql-schema").stdout(full);
    let failed = schema.stderr(Stdio::piped()).spawn().unwrap();
    let failed = failed.wait_with_output().unwrap();
    let error = text(&failed.stderr);
    assert_eq!(failed.status.code(), Some(1), "{error}");
    assert!(
        error.contains("could not write to standard output"),
        "{error}"
    );
}

#[test]
fn command_line_errors_have_a_message_and_an_exit_code() {
    let meridian = |arguments: &[&str]| {
        let output = run(arguments);
        let code = output.status.code().unwrap();
        (code, text(&output.stdout), text(&output.stderr))
    };
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("m.toml");
    std::fs::write(
        &file,
        "[geo]\nmin_distanze = \"50m\"\n[limits]\nmax_inflight = 0\n",
    )
    .unwrap();
    let (code, out, _) = meridian(&["config", "check", file.to_str().unwrap()]);
    assert_eq!(code, 1);
    assert!(
        out.contains("geo.min_distanze: unknown key; did you mean geo.min_distance?")
            && out.contains("limits.max_inflight"),
        "{out}"
    );
    std::fs::write(&file, "[geo]\nmin_distance = \"50m\"\n").unwrap();
    assert_eq!(meridian(&["config", "check", file.to_str().unwrap()]).0, 0);
    assert_eq!(meridian(&["nonsense"]).0, 2);
    let (code, _, error) = meridian(&["fence", "list", "--api", "http://127.0.0.1:1"]);
    assert!(
        code == 1 && error.contains("is a node running there?"),
        "{error}"
    );
}

#[test]
fn the_version_has_the_commit_that_the_program_was_built_from() {
    let shown = text(&run(&["--version"]).stdout);
    let version = concat!("meridian ", env!("CARGO_PKG_VERSION"), " (");
    let commit = shown.strip_prefix(version);
    let commit = commit.and_then(|rest| rest.strip_suffix(")\n"));
    let commit = commit.unwrap_or_else(|| panic!("{shown:?}"));
    if std::path::Path::new("../../.git/HEAD").exists() {
        let is_hex = commit.bytes().all(|digit| digit.is_ascii_hexdigit());
        assert!(is_hex && commit.len() >= 12, "{shown}");
    }
}

#[test]
fn bash_completes_the_commands() {
    let printed = run(&["completions", "bash"]);
    assert!(printed.status.success(), "{}", text(&printed.stderr));
    let mut script = text(&printed.stdout);
    // The state after `meridian cluster dr` and the tabulator key.
    script.push_str("COMP_WORDS=(meridian cluster dr) COMP_CWORD=2\n");
    script.push_str("_meridian meridian dr cluster\necho \"${COMPREPLY[@]}\"\n");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), script).unwrap();
    let completed = Command::new("bash").arg(file.path()).output().unwrap();
    assert_eq!(text(&completed.stdout), "drain\n", "{completed:?}");
}
