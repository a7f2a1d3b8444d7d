//! Finds out where the subscriptions of a SUBSCRIBE begin.
//!
//! `SUBSCRIBE ─► **since** ─► replays`. A client names a start with the user property `since`, or
//! with the prefix `$since/START/` of a filter.

use std::collections::BTreeMap;

use meridian_core::agreed::LogVersion;
use meridian_core::areas::AreaFilter;
use meridian_core::delivery::{ReplayRefusal, ReplayStart};
use meridian_mqtt::packet::{QoS, Subscribe};
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicFilter;
use meridian_shard::log;

use super::areas::may_subscribe;
use super::scope::SessionScope;

const PROPERTY: &str = "since";
const PREFIX: &str = "$since/";
/// Filters of one session that are replayed at a time. Each event is compared with each of them.
const REPLAYED_MAX: usize = 64;

/// Where one subscription begins.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum SubscriptionStart {
    /// With the retained messages, and the next event.
    Now,
    /// The session has the subscription, which goes on. Many clients subscribe at each connect.
    Continued,
    /// With the replay that has this place among those of the SUBSCRIBE.
    Replay(usize),
    Refused(ReplayRefusal),
}

/// Takes the prefix off a filter, and returns the start in it.
pub(super) fn take_prefix(filter: &mut Result<TopicFilter, Text>) -> Option<String> {
    let whole = filter.as_ref().ok()?.clone();
    let rest = whole.pattern().strip_prefix(PREFIX)?;
    let (start, inner) = rest.split_once('/').unwrap_or((rest, ""));
    if whole.share().is_none() {
        *filter = inner.parse().map_err(|_| whole.text().clone());
    }
    Some(start.to_owned())
}

/// Takes the prefixes off the filters. Returns the places of the filters, by their starts.
pub(super) fn take_starts(subscribe: &mut Subscribe) -> BTreeMap<String, Vec<usize>> {
    let of_all = subscribe
        .user
        .iter()
        .find(|(name, _)| name.as_str() == PROPERTY);
    let of_all = || of_all.map(|(_, start)| start.as_str().to_owned());
    let mut starts: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (at, wanted) in subscribe.filters.iter_mut().enumerate() {
        if let Some(start) = take_prefix(&mut wanted.filter).or_else(of_all) {
            starts.entry(start).or_default().push(at);
        }
    }
    starts
}

/// Returns the start of each filter, and the replays, which have no filters yet. `replayed`: the
/// number of filters that the session replays already. Returns `None` if a shard does not answer:
/// a client takes a refusal as final, but subscribes again on its next connection.
pub(super) async fn locate(
    scope: &SessionScope<'_>,
    subscribe: &Subscribe,
    asked: BTreeMap<String, Vec<usize>>,
    mut replayed: usize,
) -> Option<(Vec<SubscriptionStart>, Vec<log::Replay>)> {
    let mut starts = vec![SubscriptionStart::Now; subscribe.filters.len()];
    let mut replays = Vec::new();
    for (text, places) in asked {
        let (mut filters, mut accepted) = (Vec::new(), Vec::new());
        for at in places {
            let wanted = &subscribe.filters[at];
            let Ok(filter) = &wanted.filter else { continue };
            if let Some(instead) = without_replay(scope, filter, wanted.qos, replayed) {
                starts[at] = instead;
            } else {
                replayed += 1;
                filters.push(filter);
                accepted.push(at);
            }
        }
        if filters.is_empty() {
            continue;
        }
        let start = match locate_one(scope, &text, &filters).await {
            Ok(replay) => {
                replays.push(replay);
                SubscriptionStart::Replay(replays.len() - 1)
            }
            Err(ReplayRefusal::Unanswered(_)) => return None,
            Err(error) => SubscriptionStart::Refused(error),
        };
        accepted
            .into_iter()
            .for_each(|at| starts[at] = start.clone());
    }
    Some((starts, replays))
}

/// The start of a filter that gets no replay, although it has asked for one.
fn without_replay(
    scope: &SessionScope<'_>,
    filter: &TopicFilter,
    qos: QoS,
    replayed: usize,
) -> Option<SubscriptionStart> {
    let handle = &scope.link.handle;
    // `$SYS` is in no log. A forbidden filter is refused like one without a start.
    if filter.pattern().starts_with("$SYS") || !may_subscribe(&scope.context.rights, filter) {
        return Some(SubscriptionStart::Now);
    }
    let refusal = if filter.share().is_some() || AreaFilter::read(filter).is_some() {
        ReplayRefusal::Unsupported
    } else if handle.filters.lock().contains(filter) {
        return Some(SubscriptionStart::Continued);
    } else if handle.is_persistent() && qos == QoS::AtMostOnce {
        ReplayRefusal::NeedsQos
    } else if replayed >= REPLAYED_MAX {
        ReplayRefusal::TooMany(REPLAYED_MAX)
    } else {
        return None;
    };
    Some(SubscriptionStart::Refused(refusal))
}

async fn locate_one(
    scope: &SessionScope<'_>,
    text: &str,
    filters: &[&TopicFilter],
) -> Result<log::Replay, ReplayRefusal> {
    let broker = scope.broker;
    let start = ReplayStart::parse(text, broker.dispatch.clocks.message_ms())?;
    let format = &broker.tracking.log_format;
    if scope.link.handle.is_persistent() && !format.has_begun(LogVersion::V7).await {
        return Err(ReplayRefusal::OlderNodes);
    }
    start.locate(&broker.shards, filters).await
}
