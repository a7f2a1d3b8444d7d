//! Load generator for MQTT brokers. Its MQTT implementation is not the broker's own.
//!
//! It is one process with one thread by default, so that it can be pinned to a core beside the
//! broker. Every message carries its sequence number and its *intended* time of sending, so that a
//! stalled broker cannot hide the stall.
#![forbid(unsafe_code)]

mod client;
mod connections;
mod disk;
mod fleet_day;
mod histogram;
mod options;
mod process;
mod sequence;
mod tls;
mod traffic;

use std::io::{self, Write};
use std::process::ExitCode;

use clap::Parser;
use options::{Command, Load, Options, Scenario};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::Value;
use traffic::Shape;

fn main() -> ExitCode {
    let options = Options::parse();
    raise_open_files_max();
    let lost = match &options.command {
        Command::Scenario(scenario) => run(scenario),
        Command::FleetDay(options) => fleet_day::run(options).map(|()| 0),
    };
    match lost {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            let _stderr_gone = writeln!(io::stderr(), "meridian-bench: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Raises the limit of open files to the hard limit of the system: each client needs one, and many
/// systems permit only 1,024 at first.
fn raise_open_files_max() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let raised = Rlimit {
        current: maximum,
        maximum,
    };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        let _stderr_gone = writeln!(
            io::stderr(),
            "meridian-bench: could not raise the limit of open files: {error}"
        );
    }
}

/// Runs the scenario and prints its report. Returns the number of lost messages.
fn run(scenario: &Scenario) -> io::Result<u64> {
    let load = scenario.load();
    let mut builder = if load.threads == 1 {
        tokio::runtime::Builder::new_current_thread()
    } else {
        tokio::runtime::Builder::new_multi_thread()
    };
    let runtime = builder
        .worker_threads(usize::from(load.threads))
        .enable_all()
        .build()?;
    let report = runtime.block_on(async {
        match scenario {
            Scenario::FanIn(load) => traffic::run(Shape::FanIn, load).await,
            Scenario::FanOut(load) => traffic::run(Shape::FanOut, load).await,
            Scenario::P2p(load) => traffic::run(Shape::Pairs, load).await,
            Scenario::Fleet(load) => traffic::run(Shape::Fleet, load).await,
            Scenario::Idle(load) => connections::idle(load).await,
            Scenario::Connect(load) => connections::connect(load).await,
            Scenario::Disk(load) => disk::run(load),
        }
    })?;
    let mut out = io::stdout().lock();
    if load.json {
        writeln!(out, "{report}")?;
    } else {
        print(&mut out, "", &report)?;
    }
    Ok(report["lost"].as_u64().unwrap_or(u64::MAX))
}

impl Scenario {
    fn load(&self) -> &Load {
        match self {
            Self::FanIn(load) | Self::FanOut(load) | Self::P2p(load) => load,
            Self::Fleet(load) | Self::Idle(load) => load,
            Self::Connect(load) | Self::Disk(load) => load,
        }
    }
}

/// Prints one line per figure. Nested names are joined by a space.
fn print(out: &mut impl Write, prefix: &str, value: &Value) -> io::Result<()> {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                print(out, &format!("{prefix} {name}"), value)?;
            }
            Ok(())
        }
        Value::Null => Ok(()),
        Value::Number(number) if number.is_f64() => {
            writeln!(
                out,
                "{:<36}{:>18.1}",
                prefix.trim(),
                number.as_f64().unwrap_or_default()
            )
        }
        other => writeln!(
            out,
            "{:<36}{other:>18}",
            prefix.trim(),
            other = other.to_string()
        ),
    }
}
