//! The start of a replay: as a client writes it, and as offsets in the event logs.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use meridian_base::client_trace::format_time;
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::topic::TopicFilter;
use meridian_shard::{Offset, event_id, log};

use crate::router::ShardIndex;
use crate::shards::{Shard, Shards, Unanswered};

/// The reason why a subscription cannot begin in the past.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum ReplayRefusal {
    #[error(
        "the start is not readable: write a duration (2h), a time in UTC (2026-12-28T10:00:00Z), \
         or event ids with commas between them (hel-120,tku-88)"
    )]
    Unreadable,
    #[error("shared subscriptions and areas have no replay: subscribe without a start")]
    Unsupported,
    #[error("a replay in a persistent session needs QoS 1 or 2")]
    NeedsQos,
    #[error("a session may replay {0} filters at a time: subscribe when these have caught up")]
    TooMany(usize),
    #[error("a replay in a persistent session needs release 0.4 on all nodes: upgrade them")]
    OlderNodes,
    #[error("the start is in the future: check the clock of the client")]
    Future,
    #[error("the shards of the subscription have no event {0}: name the `event_id` of a message")]
    NoEvent(String),
    #[error("shard {shard} keeps events only since {}: choose a later start", format_time(*since_ms))]
    NotKept { shard: String, since_ms: i64 },
    #[error(transparent)]
    Unanswered(#[from] Unanswered),
}

impl ReplayRefusal {
    /// The code for SUBACK.
    #[must_use]
    pub fn reason(&self) -> ReasonCode {
        match self {
            ReplayRefusal::Unreadable | ReplayRefusal::Unsupported => {
                ReasonCode::TopicFilterInvalid
            }
            _ => ReasonCode::ImplementationSpecificError,
        }
    }
}

/// A start may be so far ahead of the broker's clock. The subscription then begins now.
const CLOCK_MARGIN: Duration = Duration::from_secs(60);

/// Where a replay begins.
#[derive(Debug, Clone, PartialEq)]
pub enum ReplayStart {
    /// With the events that were logged from this time on, epoch milliseconds.
    Time(i64),
    /// Behind these events, by their shards. Other shards begin at the time of the oldest one.
    Behind(BTreeMap<String, u64>),
}

impl ReplayStart {
    /// Reads a duration before `now_ms`, a time, or event ids.
    ///
    /// # Errors
    /// [`ReplayRefusal`].
    pub fn parse(text: &str, now_ms: i64) -> Result<Self, ReplayRefusal> {
        let in_ms = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
        if let Ok(ago) = humantime::parse_duration(text) {
            return Ok(ReplayStart::Time(now_ms.saturating_sub(in_ms(ago)).max(0)));
        }
        // It would pass for the id of an event, and has no time zone.
        if humantime::parse_rfc3339(&format!("{text}T00:00:00Z")).is_ok() {
            return Err(ReplayRefusal::Unreadable);
        }
        if let Ok(time) = humantime::parse_rfc3339(text) {
            let at_ms = in_ms(time.duration_since(UNIX_EPOCH).unwrap_or_default());
            let is_past = at_ms <= now_ms + in_ms(CLOCK_MARGIN);
            return is_past
                .then_some(ReplayStart::Time(at_ms))
                .ok_or(ReplayRefusal::Future);
        }
        let mut last = BTreeMap::new();
        for id in text.split(',') {
            let (shard, offset) = id
                .trim()
                .rsplit_once('-')
                .ok_or(ReplayRefusal::Unreadable)?;
            let offset: u64 = offset.parse().map_err(|_| ReplayRefusal::Unreadable)?;
            // A topic filter cannot have the `#` in the name of a split shard.
            let known = last.entry(shard.replace("%23", "#")).or_insert(offset);
            *known = offset.max(*known);
        }
        Ok(ReplayStart::Behind(last))
    }

    /// Finds the first event in each shard that has topics of `filters`, or had some at the start.
    /// The result has no filters yet.
    ///
    /// # Errors
    /// [`ReplayRefusal`].
    pub async fn locate(
        &self,
        shards: &Shards,
        filters: &[&TopicFilter],
    ) -> Result<log::Replay, ReplayRefusal> {
        let of_filter = |filter: &&TopicFilter| shards.map().of_filter(filter).shards().to_vec();
        let mut open: Vec<ShardIndex> = filters.iter().flat_map(of_filter).collect();
        let (at_ms, named) = match self {
            ReplayStart::Time(at_ms) => (*at_ms, &BTreeMap::new()),
            ReplayStart::Behind(last) => (oldest_ms(shards, last, open.clone()).await?, last),
        };
        let (mut next, mut not_kept) = (BTreeMap::new(), None);
        while let Some(index) = open.pop() {
            let shard = shards.get(index);
            if next.contains_key(&shard.name) {
                continue;
            }
            let (first, end) = shards.event_range(shard).await?;
            let (from, is_kept) = if let Some(last) = named.get(&shard.name) {
                (Offset(last + 1), last + 1 >= first.0)
            } else {
                let from = shards.first_logged_since(shard, first..end, at_ms).await?;
                // Deleted events may have the same time as the first one that is kept.
                (from, from > first || first.0 == 0)
            };
            if !is_kept {
                let since_ms = time_from(shards, shard, first).await? + 1;
                not_kept = not_kept.max(Some((since_ms, shard.name.clone())));
            }
            // The region may have got this shard after the start.
            if from.0 == 0 {
                open.extend(shards.map().sources(index));
            }
            next.insert(shard.name.clone(), from.0);
        }
        match not_kept {
            Some((since_ms, shard)) => Err(ReplayRefusal::NotKept { shard, since_ms }),
            None => Ok(log::Replay {
                filters: Vec::new(),
                next,
                at_ms,
            }),
        }
    }
}

/// The time of the oldest of the `last` events. They must be in the `reached` shards, or in former
/// shards of these: an answer must tell a client nothing about the shards of other tenants.
async fn oldest_ms(
    shards: &Shards,
    last: &BTreeMap<String, u64>,
    mut reached: Vec<ShardIndex>,
) -> Result<i64, ReplayRefusal> {
    let mut allowed = BTreeMap::new();
    while let Some(index) = reached.pop() {
        let shard = shards.get(index);
        if allowed.insert(&shard.name, shard).is_none() {
            reached.extend(shards.map().sources(index));
        }
    }
    let mut oldest_ms = i64::MAX;
    for (name, offset) in last {
        let no_event = || ReplayRefusal::NoEvent(event_id(name, *offset));
        let shard = allowed.get(name).ok_or_else(no_event)?;
        if Offset(*offset) >= shards.event_range(shard).await?.1 {
            return Err(no_event());
        }
        oldest_ms = oldest_ms.min(time_from(shards, shard, Offset(*offset)).await?);
    }
    Ok(oldest_ms)
}

/// The time of the first event that is kept from `offset` on, or else that of the log.
async fn time_from(shards: &Shards, shard: &Shard, offset: Offset) -> Result<i64, Unanswered> {
    let event = shards.read_events(shard, offset, 1).await?.pop();
    Ok(event.map_or_else(|| shard.state.lock().now_ms(), |(_, event)| event.at_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_is_a_duration_a_time_or_the_last_event_of_each_shard() {
        let behind = |last: &[(&str, u64)]| {
            let last = last.iter().map(|(shard, at)| ((*shard).to_owned(), *at));
            Ok(ReplayStart::Behind(last.collect()))
        };
        for (text, start) in [
            ("90s", Ok(ReplayStart::Time(910_000))),
            ("100y", Ok(ReplayStart::Time(0))),
            ("1970-01-01T00:00:02.5Z", Ok(ReplayStart::Time(2500))),
            ("1970-01-02T00:00:00Z", Err(ReplayRefusal::Future)),
            (
                "us-east%238-12, hel-9,hel-3",
                behind(&[("us-east#8", 12), ("hel", 9)]),
            ),
            ("", Err(ReplayRefusal::Unreadable)),
            ("2026-12-28", Err(ReplayRefusal::Unreadable)),
            ("-2h", Err(ReplayRefusal::Unreadable)),
            ("hel-1,", Err(ReplayRefusal::Unreadable)),
            ("1970-01-01T00:00:02-05:00", Err(ReplayRefusal::Unreadable)),
        ] {
            assert_eq!(ReplayStart::parse(text, 1_000_000), start, "{text}");
        }
    }
}
