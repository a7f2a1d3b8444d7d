//! Tests of the power-cut model, and of the fault library in a real process.

use std::process::Command;

use super::*;
use crate::shim::{Shim, Slot};

fn plan(start: &[(&str, u64)], ledger: &str) -> Plan {
    let start = start
        .iter()
        .map(|(path, length)| ((*path).into(), *length))
        .collect();
    Plan::read(&start, ledger, Path::new("/saved_links")).expect("a ledger")
}

fn durable(plan: &Plan) -> Vec<(&str, u64)> {
    let lengths = plan.lengths.iter();
    lengths
        .map(|(path, length)| (path.to_str().expect("text"), *length))
        .collect()
}

#[test]
fn the_length_at_the_last_sync_counts_and_goes_with_the_name() {
    let plan = plan(
        &[("/d/a", 10), ("/d/b", 5)],
        "s 20 /d/a\nc /d/c\ns 7 /d/c\nr 1-0 /d/c\t/d/b\ns 15 /d/a\n",
    );
    assert_eq!(durable(&plan), [("/d/a", 20), ("/d/b", 7)]);
}

#[test]
fn a_sync_of_the_folder_covers_what_came_before_it_began() {
    let ledger = "c /d/a\nc /d/sub/x\nb 5 /d\nc /d/b\ne 5 /d\nu 1-1 /d/a\n";
    let plan = plan(&[], ledger);
    let made = |path: &str| Change::Made(path.into());
    let removed = Change::Removed {
        path: "/d/a".into(),
        saved_link: "/saved_links/1-1".into(),
        length: 0,
    };
    assert_eq!(plan.changes, [made("/d/sub/x"), made("/d/b"), removed]);
}

#[test]
fn failed_file_operations_are_not_part_of_the_plan() {
    let ledger = "c /d/a\ns 9 /d/a\nr 1-1 /d/a\t/d/b\nf 1-1\nu 1-2 /d/b\nf 1-2\n";
    let plan = plan(&[("/d/b", 5)], ledger);
    assert_eq!(durable(&plan), [("/d/a", 9), ("/d/b", 5)]);
    assert_eq!(plan.changes, [Change::Made("/d/a".into())]);
}

#[test]
fn a_sync_that_did_not_end_covers_nothing() {
    let plan = plan(&[], "c /d/a\nb 5 /d\n");
    assert_eq!(plan.changes, [Change::Made("/d/a".into())]);
    assert!(Plan::read(&Lengths::new(), "e 5 /d\n", Path::new("/g")).is_err());
}

/// A process writes, syncs, renames and removes files with the fault library loaded. Afterwards its
/// folder holds only the durable state.
#[test]
fn after_a_power_cut_the_folder_is_what_was_synced() {
    let folder = tempfile::tempdir().expect("a folder");
    let data = folder.path().join("data");
    std::fs::create_dir(&data).expect("a folder");
    for (name, text) in [("old", "old"), ("gone", "gone"), ("current", "1")] {
        std::fs::write(data.join(name), text).expect("a file");
    }
    let shim = Shim::build().expect("a compiler");
    let faults = Faults::new(&shim, folder.path(), &data).expect("a page");
    let script = "printf abc >$1/kept; sync $1/kept; sync $1; printf def >>$1/kept; printf new >$1/never; \
                  rm $1/gone; printf 2 >$1/next; sync $1/next; mv -T $1/next $1/current; printf more >>$1/old";
    for severity in [
        Severity::All,
        Severity::Bytes,
        Severity::Torn(Random::new(1)),
    ] {
        for (name, text) in [("old", "old"), ("gone", "gone"), ("current", "1")] {
            std::fs::write(data.join(name), text).expect("a file");
        }
        for name in ["kept", "never"] {
            // Left over from the previous round.
            let _absent = std::fs::remove_file(data.join(name));
        }
        faults.reset().expect("a page");
        let start = lengths(&data).expect("files");
        let status = Command::new("sh")
            .args(["-c", script, "sh"])
            .arg(&data)
            .envs(faults.environment())
            .status()
            .expect("a shell");
        assert!(status.success());
        assert!(faults.get(Slot::Loaded).expect("a page") > 0);
        let whole = !matches!(severity, Severity::All);
        let torn = matches!(severity, Severity::Torn(_));
        let taken = cut_power(&faults, &start, severity).expect("a cut");
        let read = |name: &str| std::fs::read_to_string(data.join(name)).ok();
        if torn {
            assert!(read("kept").is_some_and(|kept| kept.starts_with("abc")));
            continue;
        }
        assert_eq!(read("kept").as_deref(), Some("abc"));
        assert_eq!(read("old").as_deref(), Some("old"));
        assert_eq!(read("never").as_deref(), whole.then_some(""));
        assert_eq!(read("gone").as_deref(), (!whole).then_some("gone"));
        assert_eq!(
            read("current").as_deref(),
            Some(if whole { "2" } else { "1" })
        );
        assert!(taken.bytes > 0 && (taken.names > 0) != whole);
    }
}

#[test]
fn unsynced_bytes_in_a_reused_log_file_are_erased() {
    let folder = tempfile::tempdir().expect("a folder");
    let data = folder.path().join("data");
    std::fs::create_dir(&data).expect("a folder");
    let file = data.join("000001.raft");
    std::fs::write(&file, "aaaaaa").expect("a file");
    let start = lengths(&data).expect("files");
    let shim = Shim::build().expect("a compiler");
    let faults = Faults::new(&shim, folder.path(), &data).expect("a page");
    // The second write repeats bytes that are durable already.
    let script = "import os, sys; f = os.open(sys.argv[1], os.O_RDWR); os.pwrite(f, b'bb', 0); \
                  os.fdatasync(f); os.pwrite(f, b'bb', 0); os.pwrite(f, b'cccc', 4)";
    let mut python = Command::new("python3");
    python.args(["-c", script]).arg(&file);
    let status = python.envs(faults.environment()).status();
    assert!(status.expect("python3").success());
    let taken = cut_power(&faults, &start, Severity::Bytes).expect("a ledger");
    assert_eq!(std::fs::read(&file).expect("a file"), b"bbaa\0\0");
    assert_eq!(taken.bytes, 4);
}

#[test]
fn the_sync_whose_turn_it_is_fails_and_a_full_disk_takes_nothing() {
    let folder = tempfile::tempdir().expect("a folder");
    let data = folder.path().join("data");
    std::fs::create_dir(&data).expect("a folder");
    let shim = Shim::build().expect("a compiler");
    let faults = Faults::new(&shim, folder.path(), &data).expect("a page");
    let run = |script: &str| {
        let mut shell = Command::new("sh");
        shell
            .args(["-c", script, "sh"])
            .arg(&data)
            .envs(faults.environment());
        shell.output().expect("a shell")
    };
    let sync = "for n in 1 2 3; do sync -d $1/1.raft || echo $n; done";
    std::fs::write(data.join("1.raft"), "x").expect("a file");
    faults
        .fail(Slot::FailSyncIn, crate::shim::Target::Log, 2)
        .expect("a page");
    assert_eq!(run(sync).stdout, b"2\n");
    assert_eq!(faults.get(Slot::Failed).expect("a page"), 1);
    faults.set(Slot::Full, 1).expect("a page");
    let more = "dd if=/dev/zero of=$1/1.raft oflag=append conv=notrunc bs=1 count=1";
    let full = run(more);
    assert!(String::from_utf8_lossy(&full.stderr).contains("No space left"));
    faults.set(Slot::Full, 0).expect("a page");
    assert!(run(more).status.success());
    faults.set(Slot::ClockMs, -3_600_500).expect("a page");
    let now = || std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let before = now().expect("after 1970").as_secs();
    let clock_s: u64 = String::from_utf8_lossy(&run("date +%s").stdout)
        .trim()
        .parse()
        .expect("seconds");
    let after = now().expect("after 1970").as_secs();
    assert!(
        (before - 3601..=after - 3600).contains(&clock_s),
        "{before} {clock_s} {after}"
    );
}
