//! Arguments as operators type them.

use std::io::Write as _;
use std::process::{Command, Stdio};

use crate::support::Broker;

const MERIDIAN: &str = env!("CARGO_BIN_EXE_meridian");

#[test]
fn the_api_may_be_named_before_the_command_and_on_loopback_without_a_scheme() {
    let broker = Broker::start("");
    let run = |arguments: &str| {
        let arguments = arguments.replace("ADDRESS", &format!("127.0.0.1:{}", broker.http));
        let mut command = Command::new(MERIDIAN);
        command.args(arguments.split(' ')).output().unwrap()
    };
    for arguments in [
        "cluster status --api ADDRESS",
        "--api http://ADDRESS cluster status",
        "cluster --api=ADDRESS status",
    ] {
        let output = run(arguments);
        assert!(output.stdout.starts_with(b"1 node, 1 up"), "{output:?}");
    }
    for (arguments, hint) in [
        (
            "cluster status --api node-1.invalid:18083",
            "write https://node-1.invalid:18083",
        ),
        (
            "cluster status --api mqtt://ADDRESS",
            "must begin with http://",
        ),
        ("--api ADDRESS openapi", "unexpected argument '--api'"),
    ] {
        let output = run(arguments);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(2) && error.contains(hint),
            "{error}"
        );
    }
}

#[test]
fn a_new_users_file_in_the_working_directory_is_said_to_be_unread() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = Command::new(MERIDIAN);
    command.args(["user", "add", "anna"]).current_dir(&folder);
    let piped = command.stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut child = piped.spawn().unwrap();
    child.stdin.take().unwrap().write_all(b"pa\n").unwrap();
    let note = String::from_utf8(child.wait_with_output().unwrap().stderr).unwrap();
    // The second one on a machine with the package.
    let hints = ["only if auth.users_file names it", "does not read"];
    assert!(hints.iter().any(|hint| note.contains(hint)), "{note}");
}
