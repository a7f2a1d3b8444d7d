//! Creates missing topics, and reads the settings of existing ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rdkafka::admin::{
    AdminClient, AdminOptions, ConfigResource, NewTopic, OwnedResourceSpecifier, ResourceSpecifier,
    TopicReplication, TopicResult,
};
use rdkafka::error::RDKafkaErrorCode;

use super::client::{Quiet, admin, lacks_right, sink_error};
use super::{KafkaOptions, cluster};
use crate::sink::SinkError;

/// Means the cluster's default in the protocol.
const BY_THE_CLUSTER: i32 = -1;
/// Kafka's default for the size of a record batch, used if the topic's setting is unknown.
const BATCH_BYTES_MAX: usize = 1_048_588;

/// Settings of the cursor topic. Each batch adds a record to it, and each open reads all of them.
/// With its defaults, Kafka compacts a segment only when it has 1 GB or is a week old, and keeps
/// transaction markers for a day.
const COMPACTED: [(&str, &str); 4] = [
    ("cleanup.policy", "compact"),
    ("segment.bytes", "1048576"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("delete.retention.ms", "600000"),
];

/// The value of a limit for times that does not apply.
const NO_LIMIT: i64 = i64::MAX;

/// The limits of an event topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TopicLimits {
    /// Size of one batch of records, and so of one record, bytes.
    pub(super) batch_bytes_max: usize,
    /// How far the time of a record may be ahead of the broker's clock, milliseconds.
    pub(super) ahead_ms_max: i64,
    /// How far the time of a record may be behind the broker's clock, milliseconds.
    pub(super) behind_ms_max: i64,
}

impl TopicLimits {
    fn of(topic: &ConfigResource) -> Self {
        let value = |name: &str| topic.get(name)?.value.as_deref();
        let number = |name: &str| value(name)?.parse::<i64>().ok();
        let bytes = number("max.message.bytes").and_then(|bytes| usize::try_from(bytes).ok());
        // Before version 4.0, this limit applies to each side that has no limit of its own.
        let both_ms_max = number("message.timestamp.difference.max.ms").unwrap_or(NO_LIMIT);
        let of_side = |name: &str| match number(name) {
            _ if value("message.timestamp.type") == Some("LogAppendTime") => NO_LIMIT,
            None | Some(NO_LIMIT) => both_ms_max,
            Some(own) => own,
        };
        TopicLimits {
            batch_bytes_max: bytes.unwrap_or(BATCH_BYTES_MAX),
            ahead_ms_max: of_side("message.timestamp.after.max.ms"),
            behind_ms_max: of_side("message.timestamp.before.max.ms"),
        }
    }
}

/// Pause before the settings of a new topic are read again.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Time in which all brokers should know a topic that another node has just created.
const NEW_TOPIC_DELAY: Duration = Duration::from_secs(2);

/// Creates the missing ones of these event topics, and the cursor topic. Returns for each event
/// topic, in the same order, its limits, or the reason why the sink cannot use it.
///
/// `existing` are topics that this user can see. They may belong to an administrator, and the user
/// may have no right to create any.
pub(super) async fn prepare(
    options: &KafkaOptions,
    existing: &BTreeSet<String>,
    events: &[String],
) -> Result<Vec<Result<TopicLimits, SinkError>>, SinkError> {
    let admin = admin(options)?;
    let cursors = options.cursors_topic();
    let names = events.iter().map(String::as_str).chain([&*cursors]);
    let names: Vec<&str> = names.collect();
    let absent = names
        .iter()
        .copied()
        .filter(|&name| !existing.contains(name));
    let absent: Vec<&str> = absent.collect();
    let TopicCreation { created, refused } = create(options, &admin, &absent).await?;
    let request_options = AdminOptions::new().request_timeout(Some(options.timeout));
    let is_created = refused.len() < absent.len();
    let known_after = if is_created {
        options.timeout / 2
    } else {
        NEW_TOPIC_DELAY
    };
    let deadline = Instant::now() + known_after.min(options.timeout / 2);
    let mut found = loop {
        let found = describe(&admin, &request_options, &names).await?;
        // The topic was just created, and this broker does not know it yet.
        let awaited = |&name: &&str| !found.contains_key(name) && !refused.contains_key(name);
        if !names.iter().any(awaited) || Instant::now() >= deadline {
            break found;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    };
    let mut visible = BTreeSet::new();
    if found.len() < names.len() {
        visible = cluster::topics(options).await?;
        // A topic that has only just become visible must not look like one without a right.
        found.extend(describe(&admin, &request_options, &names).await?);
    }
    if let Some(topic) = created.iter().find(|&topic| !found.contains_key(topic)) {
        return Err(SinkError::Retry(format!(
            "Kafka has created the topic {topic}, but does not describe it yet: try again"
        )));
    }
    let unusable = |topic: &str, rights: &str| {
        if visible.contains(topic) {
            return lacks_right("DescribeConfigs", &format!("the topic {topic}"));
        }
        let reason = refused.get(topic).map(|error| format!(" ({error})"));
        SinkError::Blocked(format!(
            "the topic {topic} does not exist, or this user has no right to it{}: create it, or grant Create on it; the sink \
             also needs {rights} on it",
            reason.unwrap_or_default()
        ))
    };
    let settings = found.get(&cursors);
    let settings = settings.ok_or_else(|| unusable(&cursors, "Read, Write and DescribeConfigs"))?;
    check_compacted(&cursors, settings)?;
    let limits = events.iter().map(|name| {
        let limits = found.get(name).map(TopicLimits::of);
        limits.ok_or_else(|| unusable(name, "Write and DescribeConfigs"))
    });
    Ok(limits.collect())
}

fn check_compacted(cursors: &str, settings: &ConfigResource) -> Result<(), SinkError> {
    let policy = settings.get("cleanup.policy");
    match policy.and_then(|policy| policy.value.as_deref()) {
        Some("compact") => Ok(()),
        policy => Err(SinkError::Blocked(format!(
            "the topic {cursors} has cleanup.policy={}, which deletes cursors: set it to compact",
            policy.unwrap_or_default()
        ))),
    }
}

/// The result of a request to create topics. It omits the topics that existed before.
#[derive(Default)]
struct TopicCreation {
    created: Vec<String>,
    /// The topics that Kafka refused to create, with the reason.
    refused: BTreeMap<String, RDKafkaErrorCode>,
}

async fn create(
    options: &KafkaOptions,
    admin: &AdminClient<Quiet>,
    names: &[&str],
) -> Result<TopicCreation, SinkError> {
    if names.is_empty() {
        return Ok(TopicCreation::default());
    }
    let cursors = options.cursors_topic();
    let copies = options.replication.unwrap_or(BY_THE_CLUSTER);
    let partitions = options.partitions.unwrap_or(BY_THE_CLUSTER);
    let mut topics = Vec::with_capacity(names.len());
    for name in names {
        let replication = TopicReplication::Fixed(copies);
        topics.push(if *name == cursors {
            let topic = NewTopic::new(name, 1, replication);
            let settings = COMPACTED.iter();
            settings.fold(topic, |topic, (key, value)| topic.set(key, value))
        } else {
            NewTopic::new(name, partitions, replication)
        });
    }
    let until_made = AdminOptions::new()
        .request_timeout(Some(options.timeout))
        .operation_timeout(Some(options.timeout));
    let made = admin.create_topics(&topics, &until_made).await;
    let made = made.map_err(|error| sink_error("could not create the topics", &error))?;
    read_creation(options, made)
}

/// Sorts the answers of Kafka, and logs the created topics.
fn read_creation(
    options: &KafkaOptions,
    made: Vec<TopicResult>,
) -> Result<TopicCreation, SinkError> {
    let mut creation = TopicCreation::default();
    for made in made {
        match made {
            Ok(topic) => {
                tracing::info!(sink = %options.sink, topic, "Created a topic");
                creation.created.push(topic);
            }
            Err((_, RDKafkaErrorCode::TopicAlreadyExists)) => {}
            // The topic may exist all the same. If not, the check of its settings in `prepare`
            // reports it.
            Err((
                topic,
                error @ (RDKafkaErrorCode::TopicAuthorizationFailed
                | RDKafkaErrorCode::ClusterAuthorizationFailed
                | RDKafkaErrorCode::InvalidTopic
                | RDKafkaErrorCode::PolicyViolation),
            )) => {
                creation.refused.insert(topic, error);
            }
            Err((topic, error)) => {
                return Err(SinkError::Retry(format!(
                    "could not create the topic {topic}: {error}"
                )));
            }
        }
    }
    Ok(creation)
}

/// Reads the limits of existing topics. Omits a topic if the broker does not know it.
pub(super) async fn limits(
    options: &KafkaOptions,
    names: &[&str],
) -> Result<BTreeMap<String, TopicLimits>, SinkError> {
    let admin = admin(options)?;
    let request_options = AdminOptions::new().request_timeout(Some(options.timeout));
    let found = describe(&admin, &request_options, names).await?;
    let limits = found.into_iter();
    Ok(limits
        .map(|(name, settings)| (name, TopicLimits::of(&settings)))
        .collect())
}

/// Reads the settings of the topics. Omits a topic if the broker does not know it, or if this user
/// may not read its settings.
async fn describe(
    admin: &AdminClient<Quiet>,
    request_options: &AdminOptions,
    names: &[&str],
) -> Result<BTreeMap<String, ConfigResource>, SinkError> {
    let topics: Vec<_> = names
        .iter()
        .map(|&topic| ResourceSpecifier::Topic(topic))
        .collect();
    let settings = admin.describe_configs(&topics, request_options).await;
    let settings = settings
        .map_err(|error| sink_error("could not read the configuration of the topics", &error))?;
    let mut found = BTreeMap::new();
    for topic in settings
        .into_iter()
        .flatten()
        .filter(|topic| !topic.entries.is_empty())
    {
        if let OwnedResourceSpecifier::Topic(name) = &topic.specifier {
            found.insert(name.clone(), topic);
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use rdkafka::admin::{ConfigEntry, ConfigSource};

    use super::*;

    fn limits(settings: &[(&str, &str)]) -> TopicLimits {
        let entry = |(name, value): &(&str, &str)| ConfigEntry {
            name: (*name).to_owned(),
            value: Some((*value).to_owned()),
            source: ConfigSource::Default,
            is_read_only: false,
            is_default: true,
            is_sensitive: false,
        };
        TopicLimits::of(&ConfigResource {
            specifier: OwnedResourceSpecifier::Topic("t".into()),
            entries: settings.iter().map(entry).collect(),
        })
    }

    /// The settings as Kafka 3.5, 3.9 and 4.3 describe them.
    #[test]
    fn the_limits_for_times_are_those_that_the_version_of_the_broker_applies() {
        let never = "9223372036854775807";
        let (both, before) = (
            "message.timestamp.difference.max.ms",
            "message.timestamp.before.max.ms",
        );
        let after = "message.timestamp.after.max.ms";
        for (settings, behind, ahead) in [
            (&[(both, "7")][..], 7, 7),
            (&[(both, "7"), (before, never), (after, never)], 7, 7),
            (&[(both, "7"), (before, "30"), (after, never)], 30, 7),
            (&[(both, never), (before, never), (after, "5")], NO_LIMIT, 5),
            (&[(before, "30"), (after, "5")], 30, 5),
        ] {
            let found = limits(settings);
            let found = (found.behind_ms_max, found.ahead_ms_max);
            assert_eq!(found, (behind, ahead), "{settings:?}");
        }
        let by_arrival = limits(&[
            ("message.timestamp.type", "LogAppendTime"),
            (before, "30"),
            (after, "5"),
        ]);
        assert_eq!(by_arrival.behind_ms_max, NO_LIMIT);
    }
}
