//! Address of the cluster, and settings of topics and records.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rdkafka::error::KafkaError;

use super::naming::Naming;
use super::tokens::{AccessTokens, TokenSource};
use crate::sink::{Content, Record};

/// Encoding of record values.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ValueFormat {
    /// The same JSON that MQTT subscribers get.
    #[default]
    Json,
    /// `EnrichedPosition`, `Alert`, `Correction` and `Figures` of `meridian.v1`.
    Protobuf,
}

/// Address of the cluster, and settings of topics and records.
#[derive(Clone)]
pub struct KafkaOptions {
    /// The sink's name, which is part of the keys of its cursors.
    pub sink: String,
    /// `host:port`, or several separated by commas.
    pub bootstrap_servers: String,
    /// Prefix of all topic names. Default `meridian.`, which gives `meridian.positions`,
    /// `meridian.alerts` and `meridian.cursors`.
    pub topic_prefix: String,
    /// Number of topics with this prefix above which no more are created; see
    /// [`KafkaOptions::topic`]. Default 100.
    pub topics_max: usize,
    /// Partitions of new event topics; `None` uses the cluster's default.
    pub partitions: Option<i32>,
    /// Replicas of each partition of new topics; `None` uses the cluster's default.
    pub replication: Option<i32>,
    /// Encoding of record values. Default JSON.
    pub format: ValueFormat,
    /// Whether records and cursor are committed in one transaction. Default false.
    pub transactional: bool,
    /// Time limit for one request, and for the acknowledgement of a record. Default 30s.
    pub timeout: Duration,
    /// Whether the filter selects corrections. Their topic is then created when the sink opens, and
    /// is tested; otherwise it is created with the first correction. Default false.
    pub takes_corrections: bool,
    /// The same for figures.
    pub takes_figures: bool,
    naming: Option<Naming>,
    message_naming: Option<Naming>,
    /// Access tokens, if the brokers require them.
    tokens: Option<Arc<AccessTokens>>,
    /// Additional librdkafka properties, for example for TLS and SASL.
    properties: BTreeMap<String, String>,
    /// Properties whose values are in files.
    property_files: BTreeMap<String, PathBuf>,
}

/// Properties that the sink's guarantees depend on. The configuration cannot set them.
const OURS: [&str; 12] = [
    "acks",
    "bootstrap.servers",
    "enable.gapless.guarantee",
    "enable.idempotence",
    "isolation.level",
    "max.in.flight",
    "max.in.flight.requests.per.connection",
    "metadata.broker.list",
    "partitioner",
    "request.required.acks",
    "transaction.timeout.ms",
    "transactional.id",
];

/// The names after the prefix that no template can give.
const FIXED_TOPICS: [&str; 6] = [
    "positions",
    "alerts",
    "corrections",
    "figures",
    "messages",
    "cursors",
];

impl KafkaOptions {
    /// Properties whose values may be in files. librdkafka takes any text for them, so that no
    /// error of it quotes one.
    pub const SECRETS: [&str; 5] = [
        "sasl.password",
        "sasl.username",
        "ssl.key.password",
        "ssl.key.pem",
        "ssl.keystore.password",
    ];

    /// Options for the cluster at `bootstrap_servers`, with default values.
    #[must_use]
    pub fn new(sink: &str, bootstrap_servers: &str) -> Self {
        KafkaOptions {
            sink: sink.to_owned(),
            bootstrap_servers: bootstrap_servers.to_owned(),
            topic_prefix: "meridian.".to_owned(),
            topics_max: 100,
            partitions: None,
            replication: None,
            format: ValueFormat::default(),
            transactional: false,
            timeout: Duration::from_secs(30),
            takes_corrections: false,
            takes_figures: false,
            naming: None,
            message_naming: None,
            tokens: None,
            properties: BTreeMap::new(),
            property_files: BTreeMap::new(),
        }
    }

    /// Sets the template for the part of the topic name after the prefix. Without a template, there
    /// is one topic for positions and one for alerts.
    ///
    /// # Errors
    /// A message that says why the template is not valid.
    pub fn topic(&mut self, template: &str) -> Result<(), String> {
        if self.topic_prefix.is_empty() {
            return Err("requires a topic_prefix, so that events cannot select topics of other applications".into());
        }
        self.naming = Some(Naming::parse(template)?);
        Ok(())
    }

    /// Sets the template for the topic names of messages, as [`KafkaOptions::topic`] does for
    /// events. Without a template, there is one topic for all messages.
    ///
    /// # Errors
    /// A message that says why the template is not valid.
    pub fn message_topic(&mut self, template: &str) -> Result<(), String> {
        if self.topic_prefix.is_empty() {
            return Err("requires a topic_prefix, so that messages cannot select topics of other applications".into());
        }
        self.message_naming = Some(Naming::parse_for_messages(template)?);
        Ok(())
    }

    /// Authenticates with access tokens (SASL mechanism `OAUTHBEARER`). Without the property
    /// `security.protocol`, the connection uses TLS. To be called before
    /// [`KafkaOptions::property`].
    pub fn authenticate(&mut self, tokens: TokenSource) {
        self.tokens = Some(AccessTokens::new(tokens));
    }

    pub(super) fn tokens(&self) -> Option<&Arc<AccessTokens>> {
        self.tokens.as_ref()
    }

    /// Adds a librdkafka property.
    ///
    /// # Errors
    /// A message that says why the property is not valid.
    pub fn property(&mut self, name: &str, value: &str) -> Result<(), String> {
        if OURS.contains(&name) {
            return Err("cannot be configured: the sink sets this property".into());
        }
        let is_mechanism = ["sasl.mechanisms", "sasl.mechanism"].contains(&name);
        if name.contains("oauthbearer")
            || is_mechanism && (self.tokens.is_some() || value.eq_ignore_ascii_case("OAUTHBEARER"))
        {
            return Err(
                "cannot be configured: with the section `oauth` or `aws` of this sink, the sink sets OAUTHBEARER, and fetches \
                 the tokens itself"
                    .into(),
            );
        }
        let known = rdkafka::ClientConfig::new()
            .set(name, value)
            .create_native_config();
        known.map_err(|error| match name {
            "compression.type" | "compression.codec" => format!(
                "must be none or a codec of this build: {}",
                codecs().join(", ")
            ),
            _ => without_value(&error),
        })?;
        self.properties.insert(name.to_owned(), value.to_owned());
        Ok(())
    }

    /// Adds a librdkafka property whose value is in a file. The file is read each time the sink
    /// opens the cluster. To be called after [`KafkaOptions::property`].
    ///
    /// # Errors
    /// A message that says why the property cannot come from a file.
    pub fn property_file(&mut self, name: &str, path: PathBuf) -> Result<(), String> {
        if !Self::SECRETS.contains(&name) {
            return Err(format!(
                "only these properties can come from files: {}",
                Self::SECRETS.join(", ")
            ));
        }
        if self.properties.contains_key(name) {
            return Err("is given twice: remove it here or in `properties`".into());
        }
        self.property_files.insert(name.to_owned(), path);
        Ok(())
    }

    pub(super) fn property_files(&self) -> &BTreeMap<String, PathBuf> {
        &self.property_files
    }

    pub(super) fn properties(&self) -> &BTreeMap<String, String> {
        &self.properties
    }

    /// Returns the topic of an event or a message by its template. `None` without a template, or if
    /// the name is that of one of the sink's fixed topics.
    pub(super) fn named(&self, record: &Record) -> Option<String> {
        let naming = match record.content {
            Content::Event(_) => &self.naming,
            Content::Message(_) => &self.message_naming,
            Content::Correction(_) | Content::Figures(_) => return None,
        };
        let name = naming.as_ref()?.of(&self.topic_prefix, record)?;
        let behind = &name[self.topic_prefix.len()..];
        (!FIXED_TOPICS.contains(&behind)).then_some(name)
    }

    pub(super) fn positions_topic(&self) -> String {
        format!("{}positions", self.topic_prefix)
    }

    pub(super) fn alerts_topic(&self) -> String {
        format!("{}alerts", self.topic_prefix)
    }

    pub(super) fn corrections_topic(&self) -> String {
        format!("{}corrections", self.topic_prefix)
    }

    pub(super) fn figures_topic(&self) -> String {
        format!("{}figures", self.topic_prefix)
    }

    /// Returns the topics of events that must exist when the sink opens.
    pub(super) fn required_topics(&self) -> Vec<String> {
        let mut topics = vec![self.positions_topic(), self.alerts_topic()];
        topics.extend(self.takes_corrections.then(|| self.corrections_topic()));
        topics.extend(self.takes_figures.then(|| self.figures_topic()));
        topics
    }

    pub(super) fn messages_topic(&self) -> String {
        format!("{}messages", self.topic_prefix)
    }

    pub(super) fn cursors_topic(&self) -> String {
        format!("{}cursors", self.topic_prefix)
    }
}

/// Returns the text of an error without the value of a property, which may be a secret.
pub(super) fn without_value(error: &KafkaError) -> String {
    match error {
        KafkaError::ClientConfig(_, message, ..) => message.clone(),
        error => error.to_string(),
    }
}

/// Returns the codecs for compression that librdkafka was built with.
pub(super) fn codecs() -> Vec<&'static str> {
    let config = rdkafka::ClientConfig::new().create_native_config();
    let features = config.and_then(|config| config.get("builtin.features"));
    let features = features.unwrap_or_default();
    let mut codecs = vec!["gzip", "snappy", "lz4", "zstd"];
    codecs.retain(|codec| features.split(',').any(|feature| feature == *codec));
    codecs
}

impl std::fmt::Debug for KafkaOptions {
    /// Omits the values of the properties, which may be secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KafkaOptions")
            .field("sink", &self.sink)
            .field("bootstrap_servers", &self.bootstrap_servers)
            .field("topic_prefix", &self.topic_prefix)
            .field("topics_max", &self.topics_max)
            .field("naming", &self.naming)
            .field("message_naming", &self.message_naming)
            .field("partitions", &self.partitions)
            .field("replication", &self.replication)
            .field("format", &self.format)
            .field("transactional", &self.transactional)
            .field("timeout", &self.timeout)
            .field("tokens", &self.tokens.as_ref().map(|of| of.source()))
            .field("properties", &self.properties.keys())
            .field("property_files", &self.property_files)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_are_known_ones_and_break_no_promise() {
        let mut options = KafkaOptions::new("lake", "127.0.0.1:9092");
        options.property("security.protocol", "SASL_SSL").unwrap();
        options.property("sasl.password", "hunter2").unwrap();
        assert!(!format!("{options:?}").contains("hunter2"));
        for (name, value) in [
            ("acks", "1"),
            ("transactional.id", "x"),
            ("no.such.property", "x"),
            ("linger.ms", "soon"),
        ] {
            assert!(options.property(name, value).is_err(), "{name}");
        }
        let error = options.property("sasl.pasword", "hunter2").unwrap_err();
        assert!(
            error.contains("sasl.pasword") && !error.contains("hunter2"),
            "{error}"
        );
        for name in [
            "sasl.mechanisms",
            "sasl.mechanism",
            "sasl.oauthbearer.client.id",
        ] {
            let error = options.property(name, "OAuthBearer").unwrap_err();
            assert!(error.contains("section `oauth`"), "{error}");
        }
    }

    #[test]
    fn every_codec_is_there_and_others_are_refused_with_their_names() {
        let mut options = KafkaOptions::new("lake", "127.0.0.1:9092");
        assert_eq!(codecs(), ["gzip", "snappy", "lz4", "zstd"]);
        for name in ["compression.type", "compression.codec"] {
            for codec in codecs().into_iter().chain(["none"]) {
                options.property(name, codec).unwrap();
            }
            let error = options.property(name, "brotli").unwrap_err();
            assert!(error.contains("gzip, snappy, lz4, zstd"), "{error}");
        }
    }
}
