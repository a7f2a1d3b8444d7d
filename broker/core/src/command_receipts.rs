//! Signs of the fate of a command of the HTTP API: a PUBACK, an answer, or that it was withheld.
//!
//! `connection ─► **receipts** ─► the task that records the fate of commands`. A connection only
//! reports what it has seen, and never waits.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use meridian_mqtt::packet::PublishProperties;
use meridian_mqtt::topic::{TopicFilter, TopicName};
use meridian_shard::facts;
use tokio::sync::{Mutex, mpsc};

/// Begins the client id in the exactly-once id of a command of a job. The runner of the jobs
/// deletes such ids. No client has this character in its id [MQTT-1.5.4-2].
pub const JOB_ID_MARK: char = '\0';

/// Receipts that may wait. Further ones are dropped, with a warning.
const WAITING_MAX: usize = 4096;
/// Bytes that are kept of an answer.
const ANSWER_BYTES_MAX: usize = 1000;

/// A command, and the client that it was for.
#[derive(Debug)]
pub struct CommandDelivery {
    /// The key of the command's fact.
    pub key: String,
    pub client_id: String,
    pub user: Option<String>,
    /// The client's subscriptions.
    pub filters: Vec<TopicFilter>,
}

/// A sign of one command.
#[derive(Debug)]
pub enum CommandReceipt {
    /// A client has acknowledged the command without an error.
    Acknowledged {
        delivery: CommandDelivery,
        at_ms: i64,
    },
    /// A client was never sent the command, because the check of its conditions had run out.
    Withheld {
        delivery: CommandDelivery,
        checked_ms: i64,
    },
    /// A client has published to the [`answer_topic`] of a device.
    Answered {
        region: String,
        device: String,
        /// The id or the name of the command.
        command: String,
        payload: Vec<u8>,
        at_ms: i64,
    },
}

/// The topic of the answer to a command, by the id or the name of the command.
#[must_use]
pub fn answer_topic(region: &str, device: &str, command: &str) -> String {
    format!("gps/{region}/{device}/answer/{command}")
}

/// The Correlation Data of a message, if the message is a command: the key of its fact.
#[must_use]
pub fn command_key(properties: &PublishProperties) -> Option<&Bytes> {
    let data = properties.0.as_ref()?.correlation_data.as_ref()?;
    data.starts_with(facts::COMMAND.as_bytes()).then_some(data)
}

/// The receipts of this node that are not recorded yet.
#[derive(Debug)]
pub struct CommandReceipts {
    sender: mpsc::Sender<CommandReceipt>,
    receiver: Mutex<mpsc::Receiver<CommandReceipt>>,
    /// Receipts that were dropped since the last warning.
    dropped: AtomicU64,
}

impl Default for CommandReceipts {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        CommandReceipts {
            sender,
            receiver: Mutex::new(receiver),
            dropped: AtomicU64::new(0),
        }
    }
}

impl CommandReceipts {
    /// Adds a receipt, unless too many wait.
    pub fn report(&self, receipt: CommandReceipt) {
        if self.sender.try_send(receipt).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Reports a publication if it is an answer. Called for each publication.
    pub fn note_publication(&self, topic: &TopicName, payload: &[u8], at_ms: i64) {
        if let Some([region, device, command]) = read_answer_topic(topic.as_str()) {
            self.report(CommandReceipt::Answered {
                region: region.to_owned(),
                device: device.to_owned(),
                command: command.to_owned(),
                payload: payload[..payload.len().min(ANSWER_BYTES_MAX)].to_vec(),
                at_ms,
            });
        }
    }

    /// Waits for receipts, and takes all that there are.
    pub async fn take(&self) -> Vec<CommandReceipt> {
        let mut receipts = Vec::new();
        let mut receiver = self.receiver.lock().await;
        receiver.recv_many(&mut receipts, WAITING_MAX).await;
        if let dropped @ 1.. = self.dropped.swap(0, Ordering::Relaxed) {
            tracing::warn!(
                dropped,
                "Too many receipts of commands at once: some fates are lost"
            );
        }
        receipts
    }
}

/// Region, device and command of an [`answer_topic`].
fn read_answer_topic(topic: &str) -> Option<[&str; 3]> {
    let (before, command) = topic.strip_prefix("gps/")?.rsplit_once('/')?;
    let (region, device) = before.strip_suffix("/answer")?.split_once('/')?;
    (!device.contains('/')).then_some([region, device, command])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_topic_of_an_answer_is_read_as_one() {
        let topic = answer_topic("hel", "bus-1", "lock");
        assert_eq!(read_answer_topic(&topic), Some(["hel", "bus-1", "lock"]));
        for other in [
            "gps/hel/bus-1/position",
            "gps/hel/answer/position",
            "gps/hel/bus-1/x/answer/lock",
            "cmd/hel/bus-1/answer/lock",
        ] {
            assert_eq!(read_answer_topic(other), None, "{other}");
        }
    }
}
