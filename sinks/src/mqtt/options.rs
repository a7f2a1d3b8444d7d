//! Address of the remote broker, and the topics of the events.

use std::path::PathBuf;
use std::time::Duration;

use meridian_mqtt::packet::Version;
use ring::digest;

use super::bridge::BridgePrefixes;
use super::topic::Topics;
use crate::hex::hex;
use crate::stream::{RemoteServer, Scheme, TlsFiles};

const SCHEME: Scheme = Scheme {
    plain: ("mqtt", 1883),
    tls: ("mqtts", 8883),
};

/// Address of the remote broker, and the topics of the events.
#[derive(Debug, Clone)]
pub struct MqttOptions {
    /// Time limit for a connect, and for each batch. Default 30s.
    pub timeout: Duration,
    /// Whether positions are retained, except late ones, so that a new subscriber gets the last
    /// position of every device, and messages that were retained here. Default false.
    pub retain: bool,
    /// Number of messages in a second, for brokers that limit it. Default no limit.
    pub rate: Option<u32>,
    /// Older messages of clients are not sent. Default no limit.
    pub message_age_max: Option<Duration>,
    /// The prefixes of the topics, if the sink is the direction out of a bridge.
    pub bridge: Option<BridgePrefixes>,
    pub(super) server: RemoteServer,
    pub(super) client_id: String,
    pub(super) username: Option<String>,
    /// The file is read at each connect.
    pub(super) password_file: Option<PathBuf>,
    pub(super) version: Version,
    pub(super) topics: Topics,
    /// Marks the messages that this sink has forwarded; see [`MqttOptions::forwards_as`].
    pub(super) mark: String,
}

impl MqttOptions {
    /// The default topic template.
    pub const TOPIC: &str = "geo/{region}/{device}/{kind}";

    /// Options for the broker at `url`, `mqtt://host:1883` or `mqtts://host:8883`. No other client
    /// of that broker may use `client_id`.
    ///
    /// # Errors
    /// A message that says why the URL is not valid.
    pub fn new(url: &str, files: TlsFiles, client_id: &str) -> Result<Self, String> {
        let (server, path) = RemoteServer::parse(url, SCHEME, files)?;
        if !path.is_empty() {
            return Err("must end after the port: set the topic with the key topic".into());
        }
        let mut options = MqttOptions {
            timeout: Duration::from_secs(30),
            retain: false,
            rate: None,
            message_age_max: None,
            bridge: None,
            server,
            client_id: client_id.to_owned(),
            username: None,
            password_file: None,
            version: Version::V5,
            topics: Topics::parse(Self::TOPIC)?,
            mark: String::new(),
        };
        options.forwards_as(client_id);
        Ok(options)
    }

    /// Sets the name by which this sink recognises a message that it has forwarded, and that
    /// another broker has sent back. It must be the same on all nodes of a cluster. Default: the
    /// client id.
    pub fn forwards_as(&mut self, name: &str) {
        // A hash, because subscribers of all further brokers get the mark.
        let name = format!("{name}@{}", self.server);
        let hash = digest::digest(&digest::SHA256, name.as_bytes());
        self.mark = hex(&hash.as_ref()[..8]);
    }

    /// Whether forwarded messages get the mark by which they are recognised.
    #[must_use]
    pub fn marks_messages(&self) -> bool {
        self.version == Version::V5
    }

    /// Whether both options name the same host and port.
    #[must_use]
    pub fn has_same_broker(&self, other: &MqttOptions) -> bool {
        let (own, other) = (self.server.to_string(), other.server.to_string());
        own.eq_ignore_ascii_case(&other)
    }

    /// Checks whether the sink can forward messages of clients with these options.
    ///
    /// # Errors
    /// A message that says why not.
    pub fn forwards_messages(&self) -> Result<(), String> {
        match self.version {
            Version::V5 => Ok(()),
            // The topics of a bridge are checked for loops with the configuration.
            Version::V311 if self.bridge.is_some() => Ok(()),
            Version::V311 => Err(
                "must be 5.0 for a sink with topics: 3.1.1 has no properties, so a message that another broker sends \
                 back would be forwarded for ever"
                    .into(),
            ),
        }
    }

    /// Sets the topic template.
    ///
    /// # Errors
    /// A message that says why the template is not valid.
    pub fn topic(&mut self, template: &str) -> Result<(), String> {
        self.topics = Topics::parse(template)?;
        Ok(())
    }

    /// Sets the user name, and the file that contains the password.
    pub fn user(&mut self, username: Option<String>, password_file: Option<PathBuf>) {
        self.username = username;
        self.password_file = password_file;
    }

    /// Sets the protocol version, `5.0` or `3.1.1`. Only 5.0 reports whether a message was refused.
    ///
    /// # Errors
    /// A message with the two valid versions.
    pub fn protocol(&mut self, version: &str) -> Result<(), String> {
        self.version = match version {
            "5.0" | "5" => Version::V5,
            "3.1.1" => Version::V311,
            other => return Err(format!("unknown version `{other}`: write 5.0 or 3.1.1")),
        };
        Ok(())
    }
}
