//! Finds the data of forgotten devices in one shard: states, events and rows of the history.
//!
//! `forget ─► **search** ─► a replica ─► the commands of forget`. The keys go to the shard, so no
//! event log crosses the network. Each answer includes the commands that this node has sent before.

use std::collections::{BTreeSet, HashSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime;
use meridian_core::history::read_stored;
use meridian_core::shards::Shard;
use meridian_core::tracking::Tracking;
use meridian_geo_engine::Residence;
use meridian_node::node::Node;
use meridian_proto::cluster::v1;
use meridian_shard::{DeviceTopics, Offset, QueueSearch, log};
use prost::Message as _;

use crate::forget_feeds::{self, FeedClearingError, KEYS_MAX};
use crate::history::events::CHUNK;
use crate::questions::{AnswerError, LONG_TIMEOUT, QueryFailure, ShardQuery, ask, count_of};

/// Devices that one command forgets.
pub const DEVICES_MAX: usize = 500;
/// How long the search for their retained messages may take in total. The replicas search again
/// when they apply the command, and serve no client of the shard meanwhile.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(10);
/// Keys among which the devices of one command are looked for.
const STATE_KEYS_MAX: usize = 20_000;
/// A search answers with the results that it has after this time.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Keys and bytes of rows in one question to another node.
const ROW_KEYS_MAX: usize = 5000;
const ROW_BYTES_MAX: u64 = 16 << 20;
/// Messages in queues that one command looks at, approximately.
const QUEUED_MAX: usize = 20_000;

/// The devices to delete. Their data are found in all regions, also in those that they have left.
pub struct Forgotten {
    pub keys: HashSet<String>,
    /// The same keys, sorted.
    sorted: Vec<String>,
    /// The patterns of `geo.input`, of the other settings for input topics, of the topics of sinks,
    /// of reports in protobuf, and of commands and their answers.
    pub inputs: Vec<String>,
    topics: DeviceTopics,
}

impl Forgotten {
    pub fn new(node: &Node, keys: HashSet<String>, inputs: Vec<String>) -> Self {
        let mut sorted = Vec::from_iter(keys.iter().cloned());
        sorted.sort_unstable();
        Forgotten {
            topics: DeviceTopics::new(&inputs, node.cluster.agreed.device_keys()),
            keys,
            sorted,
            inputs,
        }
    }

    /// The device that a message is about, if it is one of these.
    fn device_of(&self, message: &log::Message) -> Option<String> {
        let device = self.topics.device_of(message)?;
        self.keys.contains(&*device).then(|| device.into_owned())
    }

    /// Searches the queues of the next sessions after client id `after`, if there are any.
    pub async fn search_queues(
        &self,
        node: &Node,
        shard: &Shard,
        after: &str,
    ) -> Result<Option<QueueSearch>, QueryFailure> {
        if let Some(state) = shard.replica() {
            return Ok(state.search_queues(after, QUEUED_MAX, |message| self.device_of(message)));
        }
        if !node.shards.may_have_sessions(shard) {
            return Ok(None);
        }
        let (mut ends, mut devices) = (Vec::new(), BTreeSet::new());
        for keys in self.sorted.chunks(KEYS_MAX) {
            let query = v1::ForgottenQueuesQuery {
                devices: self.in_query(keys),
                after: after.to_owned(),
            };
            let found = ask(node, shard, &query).await?;
            ends.extend(found.upto);
            devices.extend(found.keys);
        }
        // The queues may change between the questions.
        Ok(ends
            .into_iter()
            .min()
            .map(|upto| QueueSearch { upto, devices }))
    }

    /// Clears the retained messages of feeds that are about the devices.
    pub async fn clear_feeds(&self, node: &Node) -> Result<(), FeedClearingError> {
        forget_feeds::clear_retained(node, &self.sorted).await
    }

    fn in_query(&self, keys: &[String]) -> Option<v1::ForgottenDevices> {
        Some(v1::ForgottenDevices {
            keys: keys.to_vec(),
            inputs: self.inputs.clone(),
        })
    }

    /// The devices for one command: those that a shard knows or has retained messages of or, with
    /// `only_moved`, that have come from another shard. Looks at the sorted keys from `next` on,
    /// and advances it. Returns none if no such device is left.
    pub async fn next_states(
        &self,
        node: &Node,
        shard: &Shard,
        only_moved: bool,
        next: &mut usize,
    ) -> Result<Vec<String>, QueryFailure> {
        while *next < self.sorted.len() {
            let rest = &self.sorted[*next..];
            let query = v1::ForgottenStatesQuery {
                devices: self.in_query(&rest[..rest.len().min(STATE_KEYS_MAX)]),
                only_moved,
            };
            let found = ask(node, shard, &query).await?;
            *next += count_of(found.looked_at);
            if !found.keys.is_empty() {
                return Ok(found.keys);
            }
        }
        Ok(Vec::new())
    }

    /// The events of the devices in one shard: positions, alerts, and messages about them.
    pub async fn events(
        &self,
        node: &Node,
        shard: &Shard,
    ) -> Result<Vec<log::ErasedEvent>, QueryFailure> {
        let mut events = Vec::new();
        for keys in self.sorted.chunks(KEYS_MAX) {
            let mut query = v1::ForgottenEventsQuery {
                devices: self.in_query(keys),
                from: 0,
                end: None,
            };
            while query.end.is_none_or(|end| query.from < end) {
                let found = ask(node, shard, &query).await?;
                events.extend(found.events);
                (query.from, query.end) = (found.next, Some(found.end));
            }
        }
        // A message of a feed may be about several devices.
        events.sort_by_key(|event| event.offset);
        events.dedup_by_key(|event| event.offset);
        Ok(events)
    }

    /// The searches that together find the rows of the devices in the history of a shard.
    pub fn row_searches(&self, shard: &Shard) -> RowSearches {
        let (keys_max, bytes_max) = match shard.has_replica() {
            true => (self.sorted.len().max(1), u64::MAX),
            false => (ROW_KEYS_MAX, ROW_BYTES_MAX),
        };
        let search = |keys: &[String]| v1::ForgottenRowsQuery {
            keys: keys.to_vec(),
            from_day: i64::MIN,
            bytes_max,
            regions: Vec::new(),
        };
        RowSearches(self.sorted.chunks(keys_max).map(search).collect())
    }

    fn is_about(&self, tracking: &Tracking, event: &log::Event) -> bool {
        let is_of =
            |region: &str, device: &str| self.keys.contains(&*tracking.device_key(region, device));
        let is_about = |message: &log::Message| {
            self.device_of(message).is_some()
                || forget_feeds::is_about(tracking, &self.keys, message)
        };
        match &event.body {
            Some(log::event::Body::Position(position)) => is_of(&position.region, &position.device),
            Some(log::event::Body::Alert(alert)) => is_of(&alert.region, &alert.device),
            Some(log::event::Body::Correction(one)) => is_of(&one.region, &one.device),
            Some(log::event::Body::Figures(figures)) => is_of(&figures.region, figures.device()),
            Some(log::event::Body::Message(message)) => is_about(message),
            Some(log::event::Body::Returned(queued)) => {
                queued.message.as_ref().is_some_and(is_about)
            }
            None => false,
        }
    }

    /// Searches the events of this node's replica from `found.next` on, for [`ANSWER_TIMEOUT`].
    fn search_events(
        &self,
        (tracking, shard): (&Tracking, &Shard),
        mut found: v1::ForgottenEvents,
    ) -> io::Result<v1::ForgottenEvents> {
        let begun = runtime::now();
        while found.next < found.end && runtime::since(begun) < ANSWER_TIMEOUT {
            let events = shard.events(Offset(found.next), CHUNK)?;
            found.next = events.last().map_or(found.end, |(last, _)| last.next().0);
            for (Offset(offset), event) in events {
                if self.is_about(tracking, &event) {
                    let at_ms = event.at_ms;
                    found.events.push(log::ErasedEvent { offset, at_ms });
                }
            }
        }
        Ok(found)
    }
}

/// The searches in the history of one shard that have not ended.
pub struct RowSearches(Vec<v1::ForgottenRowsQuery>);

impl RowSearches {
    /// The search for the figures that fences have in these regions.
    pub fn of_fences_in(regions: Vec<String>) -> Self {
        RowSearches(vec![v1::ForgottenRowsQuery {
            regions,
            from_day: i64::MIN,
            ..Default::default()
        }])
    }

    /// The deletions of some further rows, all of one day. Returns none if no row is left.
    pub async fn next(
        &mut self,
        node: &Node,
        shard: &Shard,
    ) -> Result<Vec<log::HistoryRow>, QueryFailure> {
        while let Some(mut search) = self.0.pop() {
            let found = ask(node, shard, &search).await?;
            let Some(day) = found.day else { continue };
            if found.is_too_large {
                let mut half = search.clone();
                half.keys = search.keys.split_off(search.keys.len() / 2);
                self.0.extend([search, half]);
                continue;
            }
            search.from_day = day + 1;
            self.0.push(search);
            if !found.rows.is_empty() {
                return Ok(found.rows);
            }
        }
        Ok(Vec::new())
    }
}

impl ShardQuery for v1::ForgottenStatesQuery {
    const NAME: &'static str = "api_forgotten_states";
    const TIMEOUT: Duration = Duration::from_secs(5);
    type Answer = v1::ForgottenStates;

    async fn answer(&self, node: &Node, shard: &Shard) -> Result<v1::ForgottenStates, AnswerError> {
        let devices = self
            .devices
            .as_ref()
            .ok_or(AnswerError::Missing("devices"))?;
        let topics = DeviceTopics::new(&devices.inputs, node.cluster.agreed.device_keys());
        let is_meant = |key: &str| -> Result<bool, AnswerError> {
            let state = shard.replica().ok_or(AnswerError::NoReplica)?;
            Ok(match self.only_moved {
                true => state.residence(key).moves() > Some(0),
                false => {
                    state.residence(key) != Residence::Unknown
                        || !state.retained_topics_of(key, &topics).is_empty()
                }
            })
        };
        let (asked, mut searched) = (runtime::now(), Duration::ZERO);
        let mut found = v1::ForgottenStates::default();
        for key in &devices.keys {
            let begun = runtime::now();
            if is_meant(key)? {
                searched += runtime::since(begun);
                found.keys.push(key.clone());
            }
            found.looked_at += 1;
            tokio::task::yield_now().await;
            let is_full = found.keys.len() == DEVICES_MAX || searched >= SEARCH_TIMEOUT;
            if is_full || runtime::since(asked) >= ANSWER_TIMEOUT {
                break;
            }
        }
        Ok(found)
    }
}

impl ShardQuery for v1::ForgottenEventsQuery {
    const NAME: &'static str = "api_forgotten_events";
    const TIMEOUT: Duration = Duration::from_secs(5);
    type Answer = v1::ForgottenEvents;

    async fn answer(&self, node: &Node, shard: &Shard) -> Result<v1::ForgottenEvents, AnswerError> {
        let devices = self
            .devices
            .clone()
            .ok_or(AnswerError::Missing("devices"))?;
        let forgotten = Forgotten::new(node, devices.keys.into_iter().collect(), devices.inputs);
        let found = {
            let state = shard.replica().ok_or(AnswerError::NoReplica)?;
            v1::ForgottenEvents {
                events: Vec::new(),
                next: self.from.max(state.first_offset().0),
                end: self.end.unwrap_or(state.next_offset().0),
            }
        };
        let (broker, shards) = (Arc::clone(&node.broker), Arc::clone(&node.shards));
        let index = shard.index;
        let search = move || forgotten.search_events((&broker.tracking, shards.get(index)), found);
        Ok(runtime::blocking(search).await?)
    }
}

impl ShardQuery for v1::ForgottenQueuesQuery {
    const NAME: &'static str = "api_forgotten_queues";
    type Answer = v1::ForgottenQueues;

    async fn answer(&self, node: &Node, shard: &Shard) -> Result<v1::ForgottenQueues, AnswerError> {
        let devices = self
            .devices
            .clone()
            .ok_or(AnswerError::Missing("devices"))?;
        let forgotten = Forgotten::new(node, devices.keys.into_iter().collect(), devices.inputs);
        let state = shard.replica().ok_or(AnswerError::NoReplica)?;
        let found = state.search_queues(&self.after, QUEUED_MAX, |it| forgotten.device_of(it));
        Ok(
            found.map_or_else(Default::default, |found| v1::ForgottenQueues {
                upto: Some(found.upto),
                keys: found.devices.into_iter().collect(),
            }),
        )
    }
}

impl ShardQuery for v1::ForgottenRowsQuery {
    const NAME: &'static str = "api_forgotten_rows";
    const TIMEOUT: Duration = LONG_TIMEOUT;
    type Answer = v1::ForgottenRows;

    async fn answer(&self, _: &Node, shard: &Shard) -> Result<v1::ForgottenRows, AnswerError> {
        let first = {
            let state = shard.replica().ok_or(AnswerError::NoReplica)?;
            let days = state.history_days().sizes().map(|(day, _)| day);
            days.filter(|day| *day >= self.from_day).min()
        };
        let Some(day) = first else {
            return Ok(v1::ForgottenRows::default());
        };
        let keys = BTreeSet::from_iter(self.keys.iter().cloned());
        let regions = self.regions.clone();
        let rows = read_stored(shard, move |own| {
            let mut rows = own.erasure(&keys, day);
            if !regions.is_empty() {
                rows.extend(own.erasure_of_fences(&regions, day));
            }
            rows
        });
        let mut found = v1::ForgottenRows {
            day: Some(day),
            rows: rows.await.ok_or(AnswerError::Replacing)?,
            is_too_large: false,
        };
        if self.keys.len() > 1 && found.encoded_len() as u64 > self.bytes_max {
            (found.rows, found.is_too_large) = (Vec::new(), true);
        }
        Ok(found)
    }
}
