//! Most campaigns for a few rounds, with real nodes. Acknowledged messages are judged; times are
//! not, because other tests run at the same time. `make chaos` runs all campaigns, runs them
//! longer, and judges times too.
#![allow(
    clippy::print_stdout,
    reason = "the report of a campaign that fails is shown"
)]

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

/// Publications a second: few enough for several campaigns at a time on two cores.
const RATE: &str = "150";
/// The same for campaigns that wait until each of many devices or sessions has had its messages.
const HIGH_RATE: &str = "300";
/// The names of these campaigns begin so.
const AT_HIGH_RATE: [&str; 4] = ["clocks", "positions", "region", "sessions"];
/// The same for campaigns about disks.
const ON_DISK: [&str; 3] = ["power-cut", "failing-disk", "slow-disk"];

fn campaign(arguments: &str) {
    let program = Path::new(env!("CARGO_BIN_EXE_meridian-chaos"));
    let meridian = program.with_file_name("meridian");
    assert!(
        meridian.exists(),
        "{} is missing: build it with `cargo build --workspace --bin meridian`",
        meridian.display()
    );
    let is_one_of = |names: &[&str]| names.iter().any(|name| arguments.starts_with(name));
    let rate = match is_one_of(&AT_HIGH_RATE) {
        true => HIGH_RATE,
        false => RATE,
    };
    let mut command = Command::new(program);
    // In memory, a sync takes no time, and nothing could happen between a write and its sync.
    if is_one_of(&ON_DISK) && std::env::temp_dir().starts_with("/dev/shm") {
        command.env("TMPDIR", "/tmp");
    }
    let output = command
        .args(arguments.split(' '))
        .args(["--rate", rate, "--lenient", "--program"])
        .arg(meridian)
        .output()
        .expect("the campaign starts");
    let report = String::from_utf8_lossy(&output.stdout);
    println!("{report}{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{arguments}: see the report above");
}

/// Same as [`campaign`], for one that cuts links or fills volumes. It needs network and mount
/// namespaces.
fn campaign_in_namespaces(arguments: &str) {
    let mut unshare = Command::new("unshare");
    unshare.args(["--net", "--mount"]);
    if !rustix::process::geteuid().is_root() {
        unshare.args(["--user", "--map-root-user"]);
    }
    let is_permitted = unshare
        .arg("true")
        .output()
        .expect("unshare, of util-linux");
    if !is_permitted.status.success() {
        println!("SKIPPED: this system permits no network and mount namespaces");
        return;
    }
    campaign(arguments);
}

macro_rules! campaigns {
    ($run:ident: $($name:ident $arguments:literal)*) => {
        $(#[test]
        fn $name() {
            $run($arguments);
        })*
    };
}

campaigns! { campaign:
    kill_leader "kill-leader --rounds 1"
    kill_all "kill-all --rounds 2"
    pause_leader "pause-leader --rounds 2"
    power_cut "power-cut --rounds 2"
    power_cut_control "power-cut-control --rounds 1"
    failing_disk "failing-disk --rounds 2"
    slow_disk "slow-disk --rounds 1"
    clocks "clocks --rounds 1"
    damage "damage --rounds 2"
    members "members --rounds 3"
    positions "positions --rounds 1"
    region "region --rounds 1"
    restore "restore --rounds 1"
    rolling "rolling --rounds 1"
    sessions "sessions --rounds 2 --clients 500"
}

campaigns! { campaign_in_namespaces:
    partition "partition --rounds 1"
    full_disk "full-disk --rounds 2"
}

/// The processes that have a file below `folder` among their arguments.
fn processes_in(folder: &Path) -> usize {
    let folder = folder.to_str().unwrap();
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let arguments = processes.flat_map(|it| std::fs::read_to_string(it.path().join("cmdline")));
    arguments.filter(|all| all.contains(folder)).count()
}

#[test]
fn a_signal_ends_a_campaign_together_with_its_nodes() {
    let program = Path::new(env!("CARGO_BIN_EXE_meridian-chaos"));
    for signal in [Signal::INT, Signal::TERM] {
        let folder = tempfile::tempdir().unwrap();
        let mut campaign = Command::new(program)
            .args(["kill-leader", "--rounds", "5", "--rate", RATE, "--program"])
            .arg(program.with_file_name("meridian"))
            .env("TMPDIR", folder.path())
            .spawn()
            .unwrap();
        while processes_in(folder.path()) == 0 {
            assert_eq!(campaign.try_wait().unwrap(), None, "it has started no node");
            std::thread::sleep(Duration::from_millis(50));
        }
        kill_process(Pid::from_child(&campaign), signal).unwrap();
        assert_eq!(campaign.wait().unwrap().code(), Some(1));
        assert_eq!(processes_in(folder.path()), 0);
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
