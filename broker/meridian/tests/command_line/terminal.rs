//! Commands on a terminal: passwords are not shown, and the screen is restored.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use rustix::{pty, termios};

use super::{MERIDIAN, api, text};
use crate::support::Broker;

/// Reads from the terminal until `wanted` has come, and echo is off.
fn read_prompt(terminal: &mut File, seen: &mut String, wanted: &str) {
    let deadline = Instant::now() + Duration::from_secs(60);
    let mut chunk = [0; 256];
    while !seen.ends_with(wanted) && Instant::now() < deadline {
        let count = terminal.read(&mut chunk).unwrap();
        seen.push_str(&text(&chunk[..count]));
    }
    assert!(seen.ends_with(wanted), "{seen:?}");
    let echoes = |terminal: &File| {
        let modes = termios::tcgetattr(terminal.as_fd()).unwrap().local_modes;
        modes.contains(termios::LocalModes::ECHO)
    };
    while echoes(terminal) && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(5));
    }
    assert!(!echoes(terminal), "a password would be shown");
}

/// Starts `meridian` on a terminal of its own, and returns the other end of that.
fn on_terminal(arguments: &[&str]) -> (Child, File) {
    let master = pty::openpt(pty::OpenptFlags::RDWR | pty::OpenptFlags::NOCTTY).unwrap();
    pty::grantpt(&master).unwrap();
    pty::unlockpt(&master).unwrap();
    let name = pty::ptsname(&master, Vec::new()).unwrap();
    let open = || {
        File::options()
            .read(true)
            .write(true)
            .open(name.to_str().unwrap())
            .unwrap()
    };
    // setsid gives the new session the terminal that is its standard input.
    let child = Command::new("setsid")
        .args(["--ctty", "--wait", MERIDIAN])
        .args(arguments)
        .stdin(open())
        .stdout(open())
        .stderr(open())
        .spawn()
        .unwrap();
    (child, File::from(master))
}

#[test]
fn on_a_terminal_a_password_is_asked_for_twice_and_never_shown() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("users.toml");
    for (second, right) in [("s3cret", true), ("s3cret2", false)] {
        let path = file.to_str().unwrap();
        let (mut child, mut terminal) = on_terminal(&["user", "add", "ann", "--file", path]);
        let mut seen = String::new();
        read_prompt(&mut terminal, &mut seen, "password: ");
        terminal.write_all(b"s3cret\n").unwrap();
        read_prompt(&mut terminal, &mut seen, "once more: ");
        terminal
            .write_all(format!("{second}\n").as_bytes())
            .unwrap();
        assert_eq!(child.wait().unwrap().success(), right);
        // The terminal's buffer has all the output. Its end is an error, once no process has the
        // terminal open.
        let mut chunk = [0; 256];
        while let Ok(count @ 1..) = terminal.read(&mut chunk) {
            seen.push_str(&text(&chunk[..count]));
        }
        assert!(!seen.contains("s3cret"), "{seen:?}");
        assert_eq!(
            seen.contains("the two passwords differ"),
            !right,
            "{seen:?}"
        );
        assert_eq!(file.exists(), right);
        if right {
            std::fs::remove_file(&file).unwrap();
        }
    }
}

#[test]
fn top_restores_the_terminal_at_ctrl_c() {
    let broker = Broker::start("");
    let (mut child, mut terminal) = on_terminal(&["top", "--api", &api(&broker)]);
    let (mut seen, mut chunk) = (String::new(), [0; 4096]);
    let mut read = |terminal: &mut File, seen: &mut String| {
        // The end is an error, once no process has the terminal open.
        let count = terminal.read(&mut chunk).unwrap_or(0);
        seen.push_str(&text(&chunk[..count]));
        count > 0
    };
    while !seen.contains("1 node, 1 up") {
        assert!(read(&mut terminal, &mut seen), "{seen:?}");
    }
    terminal.write_all(b"\x03").unwrap();
    while read(&mut terminal, &mut seen) {}
    assert!(child.wait().unwrap().success());
    let left = seen.rsplit_once("\x1b[?1049h").unwrap().1;
    assert!(left.ends_with("\x1b[?25h\x1b[?1049l"), "{seen:?}");
}
