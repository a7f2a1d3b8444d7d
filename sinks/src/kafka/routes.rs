//! Selects the topic for each event.

use std::collections::{BTreeMap, BTreeSet};

use super::topics::{TopicLimits, limits, prepare};
use super::{KafkaOptions, cluster};
use crate::sink::{Content, Event, Record, SinkError};

/// The topics that are ready for writes.
///
/// Topics of the template are created with their first event, up to [`KafkaOptions::topics_max`].
/// Events beyond that limit, and events whose topic the cluster refuses, go to the two common
/// topics. Devices can therefore neither create topics without limit nor delay other devices.
pub(super) struct TopicRoutes {
    positions: String,
    alerts: String,
    corrections: String,
    figures: String,
    /// Created with the first message, because most sinks get none.
    messages: String,
    ready: BTreeMap<String, TopicLimits>,
    /// Names that the cluster refused.
    refused: BTreeSet<String>,
    /// All topics with this sink's prefix, and the refused names. Refused names count towards the
    /// limit, so that the sink does not request new ones forever.
    counted: BTreeSet<String>,
}

impl TopicRoutes {
    /// Opens the required topics, and creates them if they are missing.
    pub(super) async fn open(options: &KafkaOptions) -> Result<Self, SinkError> {
        let mut counted = cluster::topics(options).await?;
        let common = options.required_topics();
        let mut ready = BTreeMap::new();
        for (name, limits) in common
            .iter()
            .zip(prepare(options, &counted, &common).await?)
        {
            ready.insert(name.clone(), limits?);
        }
        counted.extend(common);
        counted.insert(options.cursors_topic());
        Ok(TopicRoutes {
            positions: options.positions_topic(),
            alerts: options.alerts_topic(),
            corrections: options.corrections_topic(),
            figures: options.figures_topic(),
            messages: options.messages_topic(),
            ready,
            refused: BTreeSet::new(),
            counted,
        })
    }

    /// Creates the missing topics for these events.
    pub(super) async fn provide(
        &mut self,
        options: &KafkaOptions,
        batch: &[Record],
    ) -> Result<(), SinkError> {
        // The topics of positions and alerts are always ready.
        let others = batch
            .iter()
            .filter(|record| !matches!(record.content, Content::Event(_)));
        for record in others {
            if self.ready.contains_key(self.common(record)) {
                continue;
            }
            let name = self.common(record).clone();
            // The cursor topic is ready since the sink was opened.
            let existing = BTreeSet::from([options.cursors_topic()]);
            for limits in prepare(options, &existing, std::slice::from_ref(&name)).await? {
                self.ready.insert(name.clone(), limits?);
            }
            self.counted.insert(name);
        }
        let is_new = |name: &String| !self.ready.contains_key(name) && !self.refused.contains(name);
        let names = batch.iter().filter_map(|record| options.named(record));
        let missing: BTreeSet<String> = names.filter(is_new).collect();
        let topics_max = options.topics_max;
        if self.counted.len() < topics_max && !missing.is_subset(&self.counted) {
            // Other nodes create topics, too.
            self.counted.extend(cluster::topics(options).await?);
        }
        let mut names = Vec::new();
        for name in missing {
            if self.counted.len() >= topics_max && !self.counted.contains(&name) {
                continue;
            }
            if self.counted.insert(name.clone()) && self.counted.len() == topics_max {
                tracing::warn!(sink = %options.sink, topics_max, "Reached the maximum number of topics: further events go to the common topics");
            }
            names.push(name);
        }
        if names.is_empty() {
            return Ok(());
        }
        // The cursor topic is ready since the sink was opened.
        let existing = BTreeSet::from([options.cursors_topic()]);
        let prepared = prepare(options, &existing, &names).await?;
        for (name, limits) in names.into_iter().zip(prepared) {
            match limits {
                Ok(limits) => {
                    self.ready.insert(name, limits);
                }
                Err(reason) => {
                    tracing::warn!(sink = %options.sink, %reason, "Topic refused: its events go to the common topics");
                    self.refused.insert(name);
                }
            }
        }
        Ok(())
    }

    /// Reads the limits of all topics in use again.
    pub(super) async fn refresh(&mut self, options: &KafkaOptions) -> Result<(), SinkError> {
        let names: Vec<&str> = self.ready.keys().map(String::as_str).collect();
        let found = limits(options, &names).await?;
        self.ready.extend(found);
        Ok(())
    }

    /// The smallest limit for a batch of records among the topics in use, bytes.
    pub(super) fn batch_bytes_max(&self) -> usize {
        let limits = self.ready.values().map(|limits| limits.batch_bytes_max);
        limits.min().unwrap_or(usize::MAX)
    }

    /// Returns the topic for an event, and the limits of that topic.
    pub(super) fn of(&self, options: &KafkaOptions, record: &Record) -> (&str, TopicLimits) {
        let common = self.common(record);
        let named = options.named(record);
        let named = named.and_then(|name| self.ready.get_key_value(&name));
        let (name, limits) = named.unwrap_or_else(|| (common, &self.ready[common]));
        (name, *limits)
    }

    /// Returns the topic for all records of this kind.
    fn common(&self, record: &Record) -> &String {
        match record.content {
            Content::Event(Event::Position(_)) => &self.positions,
            Content::Event(Event::Alert(_)) => &self.alerts,
            Content::Correction(_) => &self.corrections,
            Content::Figures(_) => &self.figures,
            Content::Message(_) => &self.messages,
        }
    }
}
