//! Faults of one machine under a running node: its data directory, its disk, its files and its
//! descriptors. Clients go on elsewhere, and the status says so.

mod connections;
mod disks;
mod files;
mod hanging_disks;
mod overload;

use std::process::{Command, Output};

use crate::support::Broker;

/// Runs a command for the API of `node`.
fn meridian(node: &Broker, arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_meridian"));
    command.env("MERIDIAN_API", format!("http://127.0.0.1:{}", node.http));
    command.args(arguments).output().unwrap()
}

/// The output of `meridian cluster status`.
fn status(node: &Broker) -> String {
    String::from_utf8(meridian(node, &["cluster", "status"]).stdout).unwrap()
}

/// Waits until the metric counts `count` problems with this code.
fn wait_for_problems(node: &Broker, code: &str, count: usize) {
    let line = format!("meridian_problems{{code=\"{code}\"}} {count}\n");
    node.until(&line, || node.metrics().contains(&line));
}

/// Starts `node` again, with an address for clients and with `more` in its configuration.
fn advertise(node: &mut Broker, more: &str) -> String {
    node.kill();
    let address = format!("127.0.0.1:{}", node.mqtt);
    let file = node.folder.path().join("meridian.toml");
    let config = std::fs::read_to_string(&file).unwrap();
    let section = format!("[listeners.tcp]\nadvertise = {address:?}\n");
    std::fs::write(file, config.replace("[listeners.tcp]\n", &section) + more).unwrap();
    node.restart();
    address
}
