//! `[bridges.NAME]`: topics that come from another broker, and topics that go there.
//!
//! The direction out is an MQTT sink, which this file adds to the sinks.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use meridian_mqtt::topic::TopicFilter;
use meridian_proto::NodeId;
use meridian_settings::units::{self, DAY, SECOND};
use meridian_settings::{Key, SettingsReader, keys};
use meridian_sinks::mqtt::{BridgePrefixes, MqttOptions, SubscriberOptions};
use meridian_sinks::{Filter, TlsFiles, TopicSelector};

use crate::sinks::{SinkConfig, SinkKind};

/// With `bridge-` before it, the name is that of a sink, which has at most 64 bytes.
const NAME_BYTES_MAX: usize = 50;
/// Limit of the topic filters in one direction.
const FILTERS_MAX: usize = 100;

/// A key with its section, and its mistake.
type BridgeMistake = (String, String);

keys! {
    /// `[bridges.NAME]`, as it is written.
    struct BridgeKeys {
        /// The other broker: `mqtts://host:8883`, always verified, or `mqtt://host:1883` without
        /// TLS. Required. All nodes need the same section.
        url: Option<String> = Key::hidden("URL"),
        /// The messages that come from the other broker, without the prefixes.
        topics_in: Vec<TopicFilter> = Key::list("topic filters", &[]).each(topic_filter),
        /// The messages that go to the other broker, without the prefixes.
        topics_out: Vec<TopicFilter> = Key::list("topic filters", &[]).each(topic_filter),
        /// Beginning of the topics in this cluster, such as `old/`.
        local_prefix: Option<String> = Key::parsed("text", prefix),
        /// Beginning of the topics at the other broker.
        remote_prefix: Option<String> = Key::parsed("text", prefix),
        /// User at the other broker.
        username: Option<String> = Key::text(),
        /// File with the password of that user. It is read at each connect.
        password_file: Option<PathBuf> = Key::path(),
        /// PEM; the authorities that are trusted instead of the system's.
        ca: Option<PathBuf> = Key::path(),
        /// PEM; the certificate, for a broker that requires one of its clients.
        cert: Option<PathBuf> = Key::path(),
        /// PEM; the private key of that certificate.
        key: Option<PathBuf> = Key::path(),
        /// Beginning of the client ids. The subscriber appends `-in`, and each node that sends
        /// appends `-` and its id.
        client_id: Option<String> = Key::text().by_default("`meridian-bridge-NAME`"),
        /// Version of MQTT. With `3.1.1`, no topic can go in both directions.
        protocol: String = Key::parsed("`5.0`, `3.1.1`", protocol).or("5.0"),
        /// How long the other broker is asked to keep messages while no node is connected.
        session_expiry: Duration = Key::measured(&units::DURATION, SECOND..=30 * DAY).or("1d"),
        /// Whether messages that go out keep their retain flag.
        retain: bool = Key::boolean().or(true),
        /// Older messages do not go out, for example after an outage.
        max_age: Option<Duration> =
            Key::measured_or_off(&units::DURATION, SECOND..=30 * DAY).or("off"),
        /// Messages that each node sends, for a broker that limits them.
        rate: Option<u64> = Key::measured_or_off(&units::RATE, 1..=1_000_000).or("off"),
    }
}

/// The direction in of `[bridges.NAME]`.
#[derive(Debug, Clone)]
pub struct BridgeConfig {
    /// The other broker, and the subscriptions there.
    pub subscriber: SubscriberOptions,
    /// The beginnings of the topics on both sides.
    pub prefixes: BridgePrefixes,
    /// The client id under which the messages are published. The sink of the bridge skips them.
    pub publisher: String,
}

/// Reads the bridges, and adds their sinks to `sinks`. Returns those that have `topics_in`.
pub(super) fn read(
    reader: &mut SettingsReader,
    node: NodeId,
    sinks: &mut BTreeMap<String, SinkConfig>,
) -> BTreeMap<String, BridgeConfig> {
    let mut bridges = BTreeMap::new();
    for name in reader.subsections("bridges") {
        let section = format!("bridges.{name}");
        let keys = BridgeKeys::read(reader, &section);
        if reader.has_mistake(&section) {
            continue;
        }
        let bridge = BridgeSection { name, keys };
        match bridge.add(node, sinks) {
            Ok(incoming) => bridges.extend(incoming.map(|config| (bridge.name, config))),
            Err((key, detail)) => reader.mistake(&key, detail),
        }
    }
    for (name, bridge) in &bridges {
        if let Some(detail) = find_loop(name, &bridge.subscriber, sinks) {
            reader.mistake(&format!("bridges.{name}.topics_in"), detail);
        }
    }
    bridges
}

struct BridgeSection {
    name: String,
    keys: BridgeKeys,
}

impl BridgeSection {
    /// Adds the direction out to `sinks`, and returns the direction in.
    fn add(
        &self,
        node: NodeId,
        sinks: &mut BTreeMap<String, SinkConfig>,
    ) -> Result<Option<BridgeConfig>, BridgeMistake> {
        let (name, keys) = (&self.name, &self.keys);
        let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        if name.len() > NAME_BYTES_MAX || !name.chars().all(is_plain) {
            let detail =
                format!("the name must be at most {NAME_BYTES_MAX} letters, digits, - and _");
            return Err((format!("bridges.{name}"), detail));
        }
        if keys.topics_in.is_empty() && keys.topics_out.is_empty() {
            let detail = "is missing: write topic filters such as [\"gps/#\"], or topics_out";
            return Err(self.mistake("topics_in", detail));
        }
        let sink = sink_name(name);
        if sinks.contains_key(&sink) {
            let detail = format!("needs another name: the sink of the bridge {name} has this one");
            return Err((format!("sinks.{sink}"), detail));
        }
        if !keys.topics_out.is_empty() {
            sinks.insert(sink, self.outgoing(node)?);
        }
        match keys.topics_in.is_empty() {
            true => Ok(None),
            false => self.incoming().map(Some),
        }
    }

    fn outgoing(&self, node: NodeId) -> Result<SinkConfig, BridgeMistake> {
        let (keys, prefixes) = (&self.keys, self.prefixes());
        let filters = self.filters("topics_out", &keys.topics_out)?;
        let topics = filters.iter().map(|(local, _)| local.as_str());
        let topics: Result<_, _> = topics.map(TopicSelector::parse).collect();
        let mut options = self.remote(&node.to_string())?;
        options.retain = keys.retain;
        options.rate = keys.rate.and_then(|rate| u32::try_from(rate).ok());
        options.message_age_max = keys.max_age;
        options.bridge = Some(prefixes);
        Ok(SinkConfig {
            filter: Filter {
                topics: topics.map_err(|detail| self.mistake("topics_out", detail))?,
                except_publisher: Some(self.publisher()),
                ..Filter::default()
            },
            ..SinkConfig::for_alerts(SinkKind::Mqtt(Box::new(options)))
        })
    }

    fn incoming(&self) -> Result<BridgeConfig, BridgeMistake> {
        let keys = &self.keys;
        let filters = self.filters("topics_in", &keys.topics_in)?;
        for (at, filter) in keys.topics_in.iter().enumerate() {
            let mut earlier = keys.topics_in[..at].iter();
            if let Some(other) = earlier.find(|other| other.overlaps(filter)) {
                let detail = format!(
                    "{other} and {filter} have topics in common, whose messages could arrive \
                     twice: remove one of them"
                );
                return Err(self.mistake("topics_in", detail));
            }
        }
        Ok(BridgeConfig {
            subscriber: SubscriberOptions {
                remote: self.remote("in")?,
                filters: filters.into_iter().map(|(_, remote)| remote).collect(),
                session_expiry_s: u32::try_from(keys.session_expiry.as_secs()).unwrap_or(u32::MAX),
            },
            prefixes: self.prefixes(),
            publisher: self.publisher(),
        })
    }

    /// Returns each filter of `key` with the local prefix, and with the remote one.
    fn filters(
        &self,
        key: &str,
        filters: &[TopicFilter],
    ) -> Result<Vec<(TopicFilter, TopicFilter)>, BridgeMistake> {
        if filters.len() > FILTERS_MAX {
            let detail = format!("must have at most {FILTERS_MAX} topic filters");
            return Err(self.mistake(key, detail));
        }
        let prefixes = self.prefixes();
        let both = |filter: &TopicFilter| {
            let local = topic_filter(&format!("{}{filter}", prefixes.local))?;
            if local.levels().next() == Some("geo") {
                return Err(format!(
                    "{local} selects topics that only this cluster publishes: to send its \
                     positions and alerts to the other broker, add a sink of the type mqtt"
                ));
            }
            Ok((
                local,
                topic_filter(&format!("{}{filter}", prefixes.remote))?,
            ))
        };
        let filters: Result<_, String> = filters.iter().map(both).collect();
        filters.map_err(|detail| self.mistake(key, detail))
    }

    /// The other broker and the login, for the connection whose client id ends with `suffix`.
    fn remote(&self, suffix: &str) -> Result<MqttOptions, BridgeMistake> {
        let keys = &self.keys;
        let missing = |key, what| self.mistake(key, format!("is missing: write {what}"));
        let url = keys.url.as_deref();
        let url = url.ok_or_else(|| missing("url", "mqtts://host:8883"))?;
        let pair = match (keys.cert.clone(), keys.key.clone()) {
            (Some(_), None) => return Err(missing("key", "the file with the key of cert")),
            (None, Some(_)) => return Err(missing("cert", "the file with the certificate")),
            (cert, key) => cert.zip(key),
        };
        let ca = keys.ca.clone();
        let client_id = keys.client_id.clone();
        let client_id = client_id.unwrap_or_else(|| format!("meridian-{}", sink_name(&self.name)));
        let options =
            MqttOptions::new(url, TlsFiles { ca, pair }, &format!("{client_id}-{suffix}"));
        let mut options = options.map_err(|detail| self.mistake("url", detail))?;
        options.forwards_as(&client_id);
        options.user(keys.username.clone(), keys.password_file.clone());
        let version = options.protocol(&keys.protocol);
        version.map_err(|detail| self.mistake("protocol", detail))?;
        Ok(options)
    }

    fn prefixes(&self) -> BridgePrefixes {
        BridgePrefixes {
            local: self.keys.local_prefix.clone().unwrap_or_default(),
            remote: self.keys.remote_prefix.clone().unwrap_or_default(),
        }
    }

    fn publisher(&self) -> String {
        format!("$bridge/{}", self.name)
    }

    fn mistake(&self, key: &str, detail: impl Into<String>) -> BridgeMistake {
        (format!("bridges.{}.{key}", self.name), detail.into())
    }
}

fn sink_name(bridge: &str) -> String {
    format!("bridge-{bridge}")
}

/// Says how a message that a sink has sent could come back over the bridge `name` unrecognised.
fn find_loop(
    name: &str,
    subscriber: &SubscriberOptions,
    sinks: &BTreeMap<String, SinkConfig>,
) -> Option<String> {
    sinks.iter().find_map(|(sink, config)| {
        let SinkKind::Mqtt(options) = &config.kind else {
            return None;
        };
        let is_own = *sink == sink_name(name);
        if !options.has_same_broker(&subscriber.remote) || is_own && options.marks_messages() {
            return None;
        }
        let prefixes = options.bridge.clone().unwrap_or_default();
        let mut sent = config.filter.topics.iter().filter_map(|topic| {
            let filter = topic.filter().as_str().strip_prefix(&prefixes.local)?;
            topic_filter(&format!("{}{filter}", prefixes.remote)).ok()
        });
        let (sent, received) = sent.find_map(|sent| {
            let received = subscriber.filters.iter().find(|of| of.overlaps(&sent))?;
            Some((sent, received))
        })?;
        let (sender, remedy) = match is_own {
            true => ("topics_out".to_owned(), "set protocol = \"5.0\""),
            false => (
                format!("the sink {sink}"),
                "use one bridge for both directions",
            ),
        };
        Some(format!(
            "{received} would bring back the messages that {sender} sends to {sent}: give each \
             topic one direction, or {remedy}"
        ))
    })
}

fn topic_filter(text: &str) -> Result<TopicFilter, String> {
    if text.starts_with('$') {
        return Err(format!(
            "{text} begins with $: each broker keeps these topics for itself"
        ));
    }
    if text.contains(['{', '}']) {
        return Err(format!("{text} contains a brace: write + for any level"));
    }
    let filter = text.parse::<TopicFilter>();
    filter.map_err(|error| format!("{text} is not a topic filter: {error}"))
}

fn prefix(text: &str) -> Result<String, String> {
    match text.is_empty() || text.ends_with('/') && !text.contains(['+', '#']) {
        true => Ok(text.to_owned()),
        false => Err("must end with / and have no wildcard, such as site/".to_owned()),
    }
}

fn protocol(text: &str) -> Result<String, String> {
    match text {
        "5.0" | "5" | "3.1.1" => Ok(text.to_owned()),
        other => Err(format!("unknown version `{other}`: write 5.0 or 3.1.1")),
    }
}
