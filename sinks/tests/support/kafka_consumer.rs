//! Kafka's console consumer, and a parser for its output.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

pub(super) const CLASS: &str = "org.apache.kafka.tools.consumer.ConsoleConsumer";
/// Time limit for the consumer. On a busy machine, it takes long to start and to join its group.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
/// Silence after which the output counts as complete. The records of a topic arrive without longer
/// pauses.
const QUIET: Duration = Duration::from_secs(2);

/// A record as the console consumer prints it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Consumed {
    pub partition: u32,
    /// `CreateTime:` followed by epoch milliseconds.
    pub time: String,
    /// `name:value`, separated by commas.
    pub headers: String,
    pub key: String,
    pub value: String,
}

impl Consumed {
    pub fn header(&self, name: &str) -> &str {
        let mut headers = self.headers.split(',');
        headers
            .find_map(|header| header.strip_prefix(name)?.strip_prefix(':'))
            .unwrap()
    }
}

/// Returns all records that `consumer` reads, sorted by partition, and in order within each. Waits
/// for at least `at_least` records, and then for silence.
pub(super) fn read(mut consumer: Command, deserializer: &str, at_least: usize) -> Vec<Consumed> {
    consumer.arg("--from-beginning");
    let values = format!("value.deserializer=org.apache.kafka.common.serialization.{deserializer}");
    for property in [
        "print.partition=true",
        "print.timestamp=true",
        "print.headers=true",
        "print.key=true",
        &values,
    ] {
        consumer.args(["--formatter-property", property]);
    }
    consumer.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut running = consumer.spawn().unwrap();
    let output = BufReader::new(running.stdout.take().unwrap()).lines();
    let (sender, lines) = mpsc::channel();
    // The thread ends with the consumer.
    std::thread::spawn(move || {
        output
            .map_while(Result::ok)
            .try_for_each(|line| sender.send(line))
    });
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let mut records = Vec::new();
    loop {
        let timeout = match records.len() {
            so_far if so_far < at_least => deadline.saturating_duration_since(Instant::now()),
            _ => QUIET,
        };
        match lines.recv_timeout(timeout) {
            Ok(line) => records.push(consumed(&line)),
            Err(mpsc::RecvTimeoutError::Timeout) => break,
            Err(mpsc::RecvTimeoutError::Disconnected) => {
                panic!("the consumer ended: {:?}", running.wait_with_output())
            }
        }
    }
    running.kill().unwrap();
    running.wait().unwrap();
    records.sort_by_key(|record: &Consumed| record.partition);
    records
}

fn consumed(line: &str) -> Consumed {
    let mut parts = line.splitn(5, '\t');
    let mut part = || parts.next().unwrap_or_else(|| panic!("{line}")).to_owned();
    let (first, second, headers, key, value) = (part(), part(), part(), part(), part());
    let (time, partition) = if first.starts_with("Partition:") {
        (second, first)
    } else {
        (first, second)
    };
    Consumed {
        partition: partition["Partition:".len()..].parse().unwrap(),
        time,
        headers,
        key,
        value,
    }
}
