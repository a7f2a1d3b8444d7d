//! `[sinks.NAME]`: where events go. One function per `type`, all of one shape.

mod secrets;
mod tokens;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use meridian_fleet::push::PushOptions;
use meridian_proto::NodeId;
use meridian_settings::SettingsReader;
use meridian_settings::units::{self, DAY, SECOND};
use meridian_sinks::file::{FileFormat, FileOptions};
use meridian_sinks::grpc::GrpcOptions;
use meridian_sinks::kafka::{KafkaOptions, ValueFormat};
use meridian_sinks::mqtt::MqttOptions;
use meridian_sinks::objects::{BucketKeys, BucketOptions};
use meridian_sinks::redis::RedisOptions;
use meridian_sinks::timescale::TimescaleOptions;
use meridian_sinks::webhook::WebhookOptions;
use meridian_sinks::{DeadLetters, Filter, TlsFiles, TopicSelector};

use crate::bucket::read_bucket_keys;

/// Default of `timeout`.
const BATCH_TIMEOUT: Duration = Duration::from_secs(30);
/// Default of `batch_max`.
const BATCH_MAX: u16 = 2000;
/// Default of `batch_max` for a webhook.
const WEBHOOK_BATCH_MAX: u16 = 100;

/// `[sinks.NAME]`
#[derive(Debug, Clone)]
pub struct SinkConfig {
    /// `events`, `regions`, `devices`, `fences`: which events it gets. Default all positions and
    /// alerts. `topics`: the topics whose messages it gets, too; without `events`, it gets only
    /// these. Default none.
    pub filter: Filter,
    /// `timeout`: how long the destination may take for a batch before it counts as hanging.
    pub timeout: Duration,
    /// `batch_max`: events of one batch.
    pub batch_max: usize,
    /// `dead_letters_max`: how many more events the destination may reject than accept before the
    /// sink stops.
    pub dead_letters_max: u64,
    /// `type`, and what goes with it.
    pub kind: SinkKind,
}

impl SinkConfig {
    /// A sink that gets all alerts, also as corrections, with the defaults of all other keys.
    #[must_use]
    pub fn for_alerts(kind: SinkKind) -> Self {
        SinkConfig {
            filter: Filter {
                events: vec!["alert".to_owned(), "correction".to_owned()],
                ..Filter::default()
            },
            timeout: BATCH_TIMEOUT,
            batch_max: BATCH_MAX.into(),
            dead_letters_max: DeadLetters::MAX,
            kind,
        }
    }
}

/// `type`
#[derive(Debug, Clone)]
pub enum SinkKind {
    /// `file`: newline-delimited JSON, or Parquet.
    File(FileOptions),
    /// `file` with a `path` that begins with `s3://`: Parquet in a bucket.
    Bucket {
        /// How the local files are kept until they are uploaded. The path is not set.
        files: FileOptions,
        /// The bucket.
        bucket: Box<BucketOptions>,
    },
    /// `grpc`: a gRPC service of the operator.
    Grpc(Box<GrpcOptions>),
    /// `kafka`: records of Apache Kafka.
    Kafka(Box<KafkaOptions>),
    /// `mqtt`: messages of another MQTT broker.
    Mqtt(Box<MqttOptions>),
    /// Alerts for the rules. The section `[notifications]` adds this sink.
    Notifications,
    /// Notifications of browsers. The section `[push]` adds this sink.
    Push(Arc<PushOptions>),
    /// `redis`: last positions in Redis or Valkey.
    Redis(Box<RedisOptions>),
    /// `timescale`: PostgreSQL, with or without TimescaleDB.
    Timescale(Box<TimescaleOptions>),
    /// `webhook`: signed HTTP requests.
    Webhook(Box<WebhookOptions>),
}

/// The valid values of `type`.
const KINDS: &str = "file, grpc, kafka, mqtt, redis, timescale or webhook";

pub(super) fn read_sinks(
    reader: &mut SettingsReader,
    node: NodeId,
) -> BTreeMap<String, SinkConfig> {
    let mut sinks = BTreeMap::new();
    for name in reader.subsections("sinks") {
        let plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        if name.len() > 64 || !name.chars().all(plain) {
            reader.mistake(
                &format!("sinks.{name}"),
                "the name must be at most 64 letters, digits, - and _".into(),
            );
        }
        let mut section = SinkSection {
            reader: &mut *reader,
            name: &name,
        };
        let timeout = section.timeout();
        let filter = section.filter();
        let r#type = section.text("type");
        let batch_max = if r#type.as_deref() == Some("webhook") {
            WEBHOOK_BATCH_MAX
        } else {
            BATCH_MAX
        };
        let batch_max = section.number("batch_max", batch_max.into(), 1, 100_000);
        let max = DeadLetters::MAX;
        let dead_letters_max = section.number("dead_letters_max", max, 0, 1_000_000_000);
        let kind = match r#type.as_deref() {
            Some("file") if section.is_bucket() => section.bucket(timeout, node),
            Some("file") => section.file(),
            Some("grpc") => section.grpc(timeout),
            Some("kafka") => section.kafka(timeout, &filter),
            Some("mqtt") => section.mqtt(timeout, node),
            Some("redis") => section.redis(&filter),
            Some("timescale") => section.timescale(timeout),
            Some("webhook") => section.webhook(timeout),
            other => {
                let detail = match other {
                    Some(other) => format!("unknown type of sink `{other}`: write {KINDS}"),
                    None => format!("is missing: write {KINDS}"),
                };
                section.mistake("type", detail);
                reader.ignore_section(&format!("sinks.{name}"));
                None
            }
        };
        if let Some(kind) = kind {
            if let Some((key, detail)) = topics_mistake(&filter, &kind) {
                reader.mistake(&format!("sinks.{name}.{key}"), detail);
            }
            let sink = SinkConfig {
                filter,
                timeout,
                batch_max: usize::try_from(batch_max).unwrap_or(usize::MAX),
                dead_letters_max,
                kind,
            };
            sinks.insert(name, sink);
        }
    }
    sinks
}

/// Why a sink cannot have its `topics`, with the key to correct.
fn topics_mistake(filter: &Filter, kind: &SinkKind) -> Option<(&'static str, String)> {
    let mut topics = filter.topics.iter();
    let unnamed = topics.find(|topic| topic.device_pattern().is_none());
    for (key, list) in [("regions", &filter.regions), ("devices", &filter.devices)] {
        if let Some(topic) = unnamed.filter(|_| !list.is_empty()) {
            return Some((
                key,
                format!(
                    "cannot choose among the messages of {topic}: put {{region}} and {{device}} in place of the levels \
                     that name them, as in can/{{region}}/{{device}}/engine/#"
                ),
            ));
        }
    }
    match kind {
        _ if filter.topics.is_empty() => None,
        _ if !filter.fences.is_empty() => {
            let detail = "cannot choose among messages, which have no position: use one sink for topics and one for fences";
            Some(("fences", detail.to_owned()))
        }
        SinkKind::Mqtt(options) => {
            let mistake = options.forwards_messages().err();
            mistake.map(|detail| ("protocol", detail))
        }
        _ => None,
    }
}

/// The section of one sink, while it is parsed.
struct SinkSection<'a> {
    reader: &'a mut SettingsReader,
    name: &'a str,
}

impl SinkSection<'_> {
    fn file(&mut self) -> Option<SinkKind> {
        let key = self.key("path");
        if !self.reader.is_given(&key) {
            let detail = "is missing: write the path of the file, or of the folder for Parquet";
            self.mistake("path", detail.to_owned());
        }
        let path = self.path("path");
        let key = self.key("format");
        let format = self.reader.parsed(&key, |text| match text {
            "ndjson" => Ok(FileFormat::Ndjson),
            "parquet" => Ok(FileFormat::Parquet),
            other => Err(format!("unknown format `{other}`: write ndjson or parquet")),
        });
        let defaults = match format.unwrap_or_default() {
            FileFormat::Ndjson => FileOptions::new(""),
            FileFormat::Parquet => FileOptions::parquet(""),
        };
        let options = self.rotation(defaults);
        let keep = self.key("keep");
        let keep = self.reader.number(&keep, 0, 0, 1_000_000);
        Some(SinkKind::File(FileOptions {
            path: path?,
            keep: (keep > 0).then_some(keep),
            ..options
        }))
    }

    /// `rotate_size` and `rotate_age`.
    fn rotation(&mut self, defaults: FileOptions) -> FileOptions {
        let rotate_bytes = self.key("rotate_size");
        let rotate_bytes = self.reader.measured_or(
            &rotate_bytes,
            &units::BYTES,
            1024..=1 << 40,
            defaults.rotate_bytes,
        );
        let ages = SECOND..=365 * DAY;
        let rotate_age = self.duration_or_off("rotate_age", ages, defaults.rotate_age);
        FileOptions {
            rotate_bytes,
            rotate_age,
            ..defaults
        }
    }

    /// Whether `path` is in a bucket, and not on this machine.
    fn is_bucket(&self) -> bool {
        let path = self.reader.peek(&self.key("path"));
        path.is_some_and(|path| path.starts_with("s3://"))
    }

    fn bucket(&mut self, timeout: Duration, node: NodeId) -> Option<SinkKind> {
        if self
            .text("format")
            .is_some_and(|format| format != "parquet")
        {
            let detail = "must be parquet in a bucket: objects cannot be appended to";
            self.mistake("format", detail.into());
        }
        // Read only if it is given, to say more than that the key is unknown.
        if self.reader.is_given(&self.key("keep")) && self.text("keep").is_some() {
            let detail =
                "has no effect in a bucket: let a lifecycle rule of the bucket delete old objects";
            self.mistake("keep", detail.into());
        }
        let files = self.rotation(FileOptions::parquet(""));
        let keys = BucketKeys {
            path: self.text("path").unwrap_or_default(),
            ..read_bucket_keys(self.reader, &format!("sinks.{}", self.name))
        };
        match BucketOptions::new(keys) {
            Ok(mut bucket) => {
                bucket.timeout = timeout;
                // Each node uploads the events of its own replica.
                let bucket = Box::new(bucket.within(&format!("node={node}")));
                Some(SinkKind::Bucket { files, bucket })
            }
            Err((key, detail)) => {
                self.mistake(key, detail);
                None
            }
        }
    }

    fn grpc(&mut self, timeout: Duration) -> Option<SinkKind> {
        let url = self.needed("url", "https://host:443");
        let files = self.tls_files();
        let token_file = self.path("token_file");
        match GrpcOptions::new(self.name, &url?, files?) {
            Ok(mut options) => {
                options.timeout = timeout;
                options.token_file = token_file;
                Some(SinkKind::Grpc(Box::new(options)))
            }
            Err(detail) => {
                self.mistake("url", detail);
                None
            }
        }
    }

    fn timescale(&mut self, timeout: Duration) -> Option<SinkKind> {
        let url = self.needed("url", "postgres://user@host/database");
        let ca = self.path("ca");
        let password_file = self.path("password_file");
        let ages = 60 * 60 * SECOND..=36_500 * DAY;
        let compress_after = self.duration_or_off("compress_after", ages.clone(), Some(7 * DAY));
        let retention = self.duration_or_off("retention", ages, None);
        let mut options = match TimescaleOptions::new(self.name, &url?, ca.as_deref()) {
            Ok(options) => options,
            Err(detail) => {
                self.mistake("url", detail);
                return None;
            }
        };
        options.timeout = timeout;
        options.compress_after = compress_after;
        options.retention = retention;
        if let Some(detail) = password_file.and_then(|path| options.password_file(path).err()) {
            self.mistake("password_file", detail);
        }
        Some(SinkKind::Timescale(Box::new(options)))
    }

    fn kafka(&mut self, timeout: Duration, filter: &Filter) -> Option<SinkKind> {
        let servers = self.needed("bootstrap_servers", "\"host:9092\"");
        let mut options = KafkaOptions::new(self.name, &servers.unwrap_or_default());
        options.timeout = timeout;
        options.takes_corrections = filter.names_corrections();
        options.takes_figures = filter.names_figures();
        if let Some(prefix) = self.text("topic_prefix") {
            // The rules of Kafka for names; a length of 200 leaves room for the suffixes.
            let fine = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
            if prefix.len() > 200 || !prefix.chars().all(fine) {
                let detail = "must be at most 200 letters, digits, dots, - and _";
                self.mistake("topic_prefix", detail.into());
            }
            options.topic_prefix = prefix;
        }
        let topics_max = self.number("topics_max", 100, 3, 10_000);
        options.topics_max = usize::try_from(topics_max).unwrap_or(usize::MAX);
        let topic = self.text("topic");
        if let Some(detail) = topic.and_then(|topic| options.topic(&topic).err()) {
            self.mistake("topic", detail);
        }
        let topic = self.text("message_topic");
        if let Some(detail) = topic.and_then(|topic| options.message_topic(&topic).err()) {
            self.mistake("message_topic", detail);
        }
        let at_most = |number: u64| i32::try_from(number).ok().filter(|&number| number > 0);
        options.partitions = at_most(self.number("partitions", 0, 0, 10_000));
        options.replication = at_most(self.number("replication", 0, 0, 9));
        let key = self.key("format");
        let format = self.reader.parsed(&key, |text| match text {
            "json" => Ok(ValueFormat::Json),
            "protobuf" => Ok(ValueFormat::Protobuf),
            other => Err(format!("unknown format `{other}`: write json or protobuf")),
        });
        options.format = format.unwrap_or_default();
        let key = self.key("transactional");
        options.transactional = self.reader.boolean(&key, false);
        for tokens in [self.oauth(), self.aws()].into_iter().flatten() {
            options.authenticate(tokens);
        }
        let section = self.key("properties");
        for (name, value) in self.reader.texts_below(&section) {
            if let Err(detail) = options.property(&name, &value) {
                self.mistake(&format!("properties.{name}"), detail);
            }
        }
        self.property_files(&mut options);
        Some(SinkKind::Kafka(Box::new(options)))
    }

    fn mqtt(&mut self, timeout: Duration, node: NodeId) -> Option<SinkKind> {
        let url = self.needed("url", "mqtts://host:8883");
        let files = self.tls_files();
        let (username, password_file) = self.user();
        let client_id = self.text("client_id");
        let client_id = client_id.unwrap_or_else(|| format!("meridian-{}", self.name));
        let (topic, protocol) = (self.text("topic"), self.text("protocol"));
        let retain = self.key("retain");
        let retain = self.reader.boolean(&retain, false);
        let rate = self.key("rate");
        let rates = 1..=1_000_000;
        let rate = self
            .reader
            .measured_or_off(&rate, &units::RATE, rates, None);
        // Every node of a cluster runs the sink, and each connection needs a client id of its own.
        let name = format!("{client_id}-{node}");
        let mut options = match MqttOptions::new(&url?, files?, &name) {
            Ok(options) => options,
            Err(detail) => {
                self.mistake("url", detail);
                return None;
            }
        };
        options.forwards_as(&client_id);
        options.timeout = timeout;
        options.retain = retain;
        options.rate = rate.and_then(|rate| u32::try_from(rate).ok());
        options.user(username, password_file);
        if let Some(detail) = topic.and_then(|topic| options.topic(&topic).err()) {
            self.mistake("topic", detail);
        }
        if let Some(detail) = protocol.and_then(|protocol| options.protocol(&protocol).err()) {
            self.mistake("protocol", detail);
        }
        Some(SinkKind::Mqtt(Box::new(options)))
    }

    fn redis(&mut self, filter: &Filter) -> Option<SinkKind> {
        if filter.names_corrections() || filter.names_figures() {
            let detail = "must not name corrections or figures: Redis has only the last position \
                          of each device; use a sink of another type for them";
            self.mistake("events", detail.into());
        }
        let url = self.needed("url", "redis://host:6379/0");
        let files = self.tls_files();
        let (username, password_file) = self.user();
        let prefix = self.text("prefix");
        let ttl = self.duration_or_off("ttl", SECOND..=36_500 * DAY, None);
        let mut options = match RedisOptions::new(self.name, &url?, files?) {
            Ok(options) => options,
            Err(detail) => {
                self.mistake("url", detail);
                return None;
            }
        };
        options.ttl = ttl;
        options.user(username, password_file);
        if let Some(prefix) = prefix {
            options.prefix = prefix;
        }
        Some(SinkKind::Redis(Box::new(options)))
    }

    fn webhook(&mut self, timeout: Duration) -> Option<SinkKind> {
        let url = self.needed("url", "https://host/path");
        let secret = self.secret("secret", false);
        let ca = self.path("ca");
        match WebhookOptions::new(&url?, None, ca.as_deref()) {
            Ok(mut options) => {
                if let Some(secret) = secret {
                    options.sign_with(secret);
                }
                options.timeout = timeout;
                Some(SinkKind::Webhook(Box::new(options)))
            }
            Err(detail) => {
                self.mistake("url", detail);
                None
            }
        }
    }

    fn filter(&mut self) -> Filter {
        let mut list = |key: &str| {
            let key = self.key(key);
            self.reader.text_list(&key, &[])
        };
        let mut filter = Filter {
            events: list("events"),
            regions: list("regions"),
            devices: list("devices"),
            fences: list("fences"),
            ..Filter::default()
        };
        for topic in list("topics") {
            match TopicSelector::parse(&topic) {
                Ok(topic) => filter.topics.push(topic),
                Err(detail) => self.mistake("topics", detail),
            }
        }
        filter
    }

    /// `ca`, `cert` and `key`.
    fn tls_files(&mut self) -> Option<TlsFiles> {
        let ca = self.path("ca");
        let pair = match (self.path("cert"), self.path("key")) {
            (Some(cert), Some(key)) => Some((cert, key)),
            (None, None) => None,
            (Some(_), None) => {
                self.mistake(
                    "key",
                    "is missing: cert requires the file with its private key".into(),
                );
                return None;
            }
            (None, Some(_)) => {
                self.mistake(
                    "cert",
                    "is missing: key requires the file with its certificate".into(),
                );
                return None;
            }
        };
        Some(TlsFiles { ca, pair })
    }

    /// `username` and `password_file`. A file, because configurations are often copied, and
    /// passwords in them, too.
    fn user(&mut self) -> (Option<String>, Option<PathBuf>) {
        (self.text("username"), self.path("password_file"))
    }

    fn key(&self, key: &str) -> String {
        format!("sinks.{}.{key}", self.name)
    }

    fn text(&mut self, key: &str) -> Option<String> {
        let key = self.key(key);
        self.reader.text(&key)
    }

    fn path(&mut self, key: &str) -> Option<PathBuf> {
        let key = self.key(key);
        self.reader.path(&key)
    }

    fn timeout(&mut self) -> Duration {
        let key = self.key("timeout");
        let range = Duration::from_millis(100)..=60 * 60 * SECOND;
        self.reader
            .measured_or(&key, &units::DURATION, range, BATCH_TIMEOUT)
    }

    fn duration_or_off(
        &mut self,
        key: &str,
        range: RangeInclusive<Duration>,
        default: Option<Duration>,
    ) -> Option<Duration> {
        let key = self.key(key);
        self.reader
            .measured_or_off(&key, &units::DURATION, range, default)
    }

    fn number(&mut self, key: &str, default: u64, min: u64, max: u64) -> u64 {
        let key = self.key(key);
        self.reader.number(&key, default, min, max)
    }

    /// Reads the address of the remote server. It is hidden: any part of it may be a secret.
    fn needed(&mut self, key: &str, value: &str) -> Option<String> {
        let text = self.reader.hidden_text(&self.key(key));
        if text.is_none() {
            self.mistake(key, format!("is missing: write {value}"));
        }
        text
    }

    fn mistake(&mut self, key: &str, detail: String) {
        let key = self.key(key);
        self.reader.mistake(&key, detail);
    }
}
