//! One home shard in the handover of another shard: its position, and the transfer of messages to
//! it.
//!
//! `handover ─► **homes** ─► the log of the home shard`.

use std::time::Duration;

use meridian_base::runtime;
use meridian_shard::{Offset, Reply, log};
use tokio::sync::watch;

use super::offline_queue::QueueAdmission;
use super::parts::EnqueuePart;
use crate::router::ShardIndex;
use crate::session::Subscriptions;
use crate::shards::{Shard, Shards};

/// Delay between two attempts while a home shard cannot take commands.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Polling interval while the local replica of a home shard catches up.
pub(super) const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The same while this node has no excerpt of a home shard, which may be down.
pub(super) const EXCERPT_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum duration of one attempt to bring the local replica of the source shard up to date.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Handover position of one home shard.
#[derive(Debug, Clone)]
pub(super) struct Home {
    /// The first offset that the home does not have completely.
    pub(super) handed: Offset,
    /// The last [`place`](super::parts::place) that it has of the event at `handed`; empty if none.
    client: String,
    /// The revision of the subscriptions that the following events were matched against.
    pub(super) revision: u64,
    /// Same as in [`log::Enqueue`].
    erasures: u64,
}

impl Home {
    /// The position of a home that may lack all events.
    pub(super) const UNKNOWN: Home = Home {
        handed: Offset(0),
        client: String::new(),
        revision: 0,
        erasures: 0,
    };

    /// The position of a home whose subscriptions were not considered so far.
    pub(super) fn without_subscriptions(self) -> Self {
        Home {
            revision: 0,
            ..self
        }
    }

    /// Whether the home has this event's message for `place`. For a message without a shared
    /// subscription, the place is the client id. It is needed only for the event at the position.
    pub(super) fn has<P: AsRef<str>>(&self, offset: Offset, place: impl FnOnce() -> P) -> bool {
        offset < self.handed || offset == self.handed && place().as_ref() <= self.client.as_str()
    }
}

/// The shards whose queues may have references: those in which a session has ever subscribed.
pub(super) fn subscribed_homes<'a>(
    shards: &'a Shards,
    subscriptions: &Subscriptions,
) -> Vec<&'a Shard> {
    let homes = subscriptions.homes().into_keys();
    homes.filter_map(|home| shards.find(home)).collect()
}

pub(super) fn has_sessions(shard: &Shard) -> bool {
    shard.state.lock().sessions().next().is_some()
}

/// Returns the position of `home`, as far as this node's replica knows.
fn position_of(source: &Shard, home: &Shard) -> Home {
    let home = home.state.lock();
    Home {
        handed: home.handed(&source.name),
        client: home.handed_client(&source.name).to_owned(),
        revision: home.subscriptions_revision(),
        erasures: home.erasures(),
    }
}

/// The same, if this node knows the sessions of `home` that subscribe to `source`.
pub(super) fn known_position(source: &Shard, home: &Shard) -> Option<Home> {
    home.knows_subscribers_of(source.index)
        .then(|| position_of(source, home))
}

/// The offset of `source` below which this node has opened the home of each subscriber. `None` if a
/// replica here names a shard that this node has not opened yet.
///
/// Before a session begins in another shard, its default shard points to it, or the former home of
/// its region seals that region. So a replica here that shows the confirmation of an event also
/// names the shards that its clients had gone to by then.
pub(super) fn all_opened_below(
    shards: &Shards,
    source: &Shard,
    homes: impl Iterator<Item = ShardIndex>,
) -> Option<Offset> {
    let (map, mut cursors, mut named) = (shards.map(), Vec::new(), Vec::new());
    let stored = homes.filter(|home| shards.get(*home).has_replica());
    let homes = map.defaults().chain(stored);
    for home in homes.filter_map(|home| shards.find(home)) {
        let state = home.state.lock();
        cursors.push(state.handed(&source.name));
        named.extend(state.last_seal().map(|seal| seal.region.clone()));
        named.extend(state.pointed_homes().map(str::to_owned));
    }
    let is_known = |name: &String| shards.named(name).is_some() || map.has_removed(name);
    (cursors.into_iter().min()).filter(|_| named.iter().all(is_known))
}

/// Whether a home that is not down may have members of groups that this node does not know yet.
pub(super) fn awaits_excerpts(shards: &Shards, source: &Shard) -> bool {
    shards.iter().any(|home| {
        !home.knows_subscribers_of(source.index)
            && !home.is_down()
            && shards.may_have_sessions(home)
    })
}

/// Waits until `home` has the messages that the region of `shard` published before it had this
/// shard.
pub(super) async fn wait_for_sources(shards: &Shards, shard: &Shard, home: &Shard) {
    if home.index >= shard.index || !shards.may_have_sessions(home) {
        return;
    }
    // Does not hold the map itself: moving a region waits for the users of the old map.
    let sources = shards.map().sources(shard.index);
    for source in sources {
        let source = shards.get(source);
        let is_handed = || {
            let sealed_at = source.state.lock().sealed_at(&shard.name);
            sealed_at.is_some_and(|offset| home.state.lock().handed(&source.name) >= offset)
        };
        // A shard is removed only when all homes have everything.
        let is_over = || [shard, source, home].iter().any(|one| one.is_removed());
        while !is_handed() && !is_over() && !shards.needs_no_handover(home).await {
            runtime::sleep(CATCH_UP_POLL_INTERVAL).await;
        }
    }
}

/// Waits until this node has the excerpt of `home` with the subscribers of `source`. Returns the
/// position of the home, or `None` if it was removed.
pub(super) async fn wait_for_excerpt(
    shards: &Shards,
    source: &Shard,
    home: &Shard,
) -> Option<Home> {
    while !home.knows_subscribers_of(source.index) && !home.is_removed() {
        runtime::sleep(EXCERPT_POLL_INTERVAL).await;
    }
    wait_for_sources(shards, source, home).await;
    (!home.is_removed()).then(|| position_of(source, home))
}

/// Sends a home its parts in order, and retries for as long as the home takes none. Returns the
/// home's new position, or `None` if this node stops or the home was removed. If the handover
/// `keeps_up`, a part that only moves the cursor waits for the batch tick, however far it moves it.
pub(super) async fn transfer(
    source: &Shard,
    home: &Shard,
    mut at: Home,
    (parts, topics, keeps_up): (Vec<EnqueuePart>, Option<log::EventTopics>, bool),
    admitted: QueueAdmission<'_>,
    mut stop: watch::Receiver<bool>,
) -> Option<Home> {
    let QueueAdmission {
        expired,
        refs_max,
        counted: _until_it_is_there,
        ..
    } = admitted;
    let mut expired = expired.into_iter().peekable();
    while let Some(settle) = expired.next() {
        let count = settle.settled.len() as u64;
        metrics::counter!("meridian_messages_dropped_total", "reason" => "expired")
            .increment(count);
        let settle = log::command::Body::Settle(settle);
        match expired.peek() {
            Some(_) => home.submit(settle).await,
            // The parts need the room, and would overtake a command in the queue.
            None => drop(propose(home, settle, &mut stop).await?),
        }
    }
    let taken_back = source.state.lock().taken_back().to_vec();
    for part in parts {
        let at_tick = keeps_up && part.items.is_empty();
        let enqueue = log::Enqueue {
            source: source.name.clone(),
            upto: part.upto.0,
            upto_client: part.upto_client.clone(),
            items: part.items,
            from: at.handed.0,
            from_client: at.client.clone(),
            revision: at.revision,
            erasures: at.erasures,
            source_at: u32::from(source.index.0),
            taken_back: taken_back.clone(),
            offline_max: refs_max,
            topics: topics.clone(),
        };
        let enqueue = log::command::Body::Enqueue(enqueue);
        if let Reply::Stale = propose_when(home, (enqueue, at_tick), &mut stop).await? {
            return Some(catch_up(source, home, &at, &mut stop).await);
        }
        at.handed = part.upto;
        at.client = part.upto_client;
    }
    Some(at)
}

/// The home is ahead of its replica on this node, or pauses for a replay. Waits a moment for the
/// replica to advance, and returns the home's new position.
async fn catch_up(
    source: &Shard,
    home: &Shard,
    before: &Home,
    stop: &mut watch::Receiver<bool>,
) -> Home {
    let begun = runtime::now();
    loop {
        let Some(now) = known_position(source, home) else {
            // The handover leaves this shard out from now on.
            return before.clone();
        };
        let has_moved = now.handed != before.handed || now.client != before.client;
        // Messages of forgotten devices were erased from the queues, and before that from the
        // events. This replica of the source must have erased them, too, before it is read again.
        let is_erased = now.erasures > before.erasures;
        let is_ready = match is_erased {
            true => source.catch_up(CATCH_UP_TIMEOUT).await,
            false => {
                has_moved || now.revision > before.revision || runtime::since(begun) >= RETRY_DELAY
            }
        };
        if is_ready || *stop.borrow() || home.is_removed() {
            return now;
        }
        tokio::select! {
            biased;
            () = runtime::sleep(CATCH_UP_POLL_INTERVAL) => {}
            _ = stop.changed() => {}
        }
    }
}

/// Proposes a command that may safely be in the log twice, until the shard answers. Returns `None`
/// if this node stops or the shard was removed.
pub(super) async fn propose(
    shard: &Shard,
    command: log::command::Body,
    stop: &mut watch::Receiver<bool>,
) -> Option<Reply> {
    propose_when(shard, (command, false), stop).await
}

/// The same. With `at_tick`, a command of any kind waits for the batch tick.
#[runtime::boxed_future]
async fn propose_when(
    shard: &Shard,
    (command, at_tick): (log::command::Body, bool),
    stop: &mut watch::Receiver<bool>,
) -> Option<Reply> {
    loop {
        let answer = match at_tick {
            true => shard.propose_at_tick(command.clone()).await,
            false => shard.propose(command.clone()).await,
        };
        match answer {
            Ok(reply) => return Some(reply),
            // An unknown outcome is retried like a refusal: if the entry was committed, the
            // repetition changes nothing.
            Err(_) if *stop.borrow() || shard.is_removed() => return None,
            Err(_) => tokio::select! {
                biased;
                () = runtime::sleep(RETRY_DELAY) => {}
                _ = stop.changed() => {}
            },
        }
    }
}
