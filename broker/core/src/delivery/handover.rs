//! Puts a shard's events into the queues of persistent sessions, which live in their own home
//! shards.
//!
//! `event log ─► **handover** ─► the log of each session's home`.
//!
//! The handover of a shard runs on its leader. `choices.rs` selects the queue for shared
//! subscriptions.
//!
//! Each home shard owns its cursor: it stores the offset up to which it has the source's messages
//! in the same log entry as the messages. It accepts only an entry that begins at this offset. It
//! also rejects an entry if it has a newer subscription that the source did not know. After a crash
//! or a change of leader, the handover asks each home where to continue, so no message is lost or
//! arrives twice. A home that has no leader does not delay the others; it gets the rest from its
//! own cursor once it accepts commands again.
//!
//! Most shards of regions never have a session. They are no homes, so a round of the handover does
//! not visit them. Without a replica of a home, this node reads its excerpt. Until it has that, the
//! home counts as busy from the first event on, so the log keeps all events and choices for it.
//!
//! Messages that a region published before it got its own shard come first: every home confirms
//! them from the region's old shards before the handover of its own shard begins.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use meridian_base::runtime;
use meridian_raft::long_work;
use meridian_shard::{DropReason, Offset, event_topics, log};
use prost::Message as _;
use tokio::sync::watch;

use super::choices::{self, MemberChooser};
use super::dispatch::Dispatch;
use super::homes::{
    EXCERPT_POLL_INTERVAL, Home, RETRY_DELAY, all_opened_below, awaits_excerpts, has_sessions,
    known_position, transfer, wait_for_excerpt, wait_for_sources,
};
use super::items::{LoggedMessage, RefPolicy};
use super::missed_events;
use super::moving_groups::MovingGroups;
use super::parts::{Items, parts, place_of, unshared_place};
use crate::router::{RoutedMessage, ShardIndex};
use crate::session::{Audience, MessageSource};
use crate::shards::{Shard, Shards, TICK_EVENTS_MAX};

/// Number of events that are read at a time: those of a full entry.
const READ_MAX: usize = 2048;
/// Maximum number of events in one round. Under overload, a round takes as long as up to three
/// entries of the source. It must cover their events, or the queues fall behind.
const EVENTS_MAX: usize = 4 * READ_MAX;
/// A round reads no further events once it has so many bytes of them.
const EVENT_BYTES_MAX: usize = 4 << 20;
/// A round takes no more events once their messages for sessions have this many bytes.
const ROUND_BYTES_MAX: usize = 16 << 20;
/// A home without new messages has its cursor advanced after this many events, so that a restart
/// need not read them again.
const SILENT_MAX: u64 = 4096;
/// Interval at which an idle handover looks whether this node knows all subscribers again.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time for which the next round waits for a home.
const ROUND_TIMEOUT: Duration = Duration::from_millis(200);
/// For so long after a new subscription, further ones are likely.
const SUBSCRIBING_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between two searches for shards that have got their first session.
const HOMES_SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// A new leader waits this long for excerpts before it divides a group among the members that it
/// knows. All other subscribers wait with the group.
const EXCERPTS_TIMEOUT_MS: i64 = 10_000;

/// Runs the handover of shard `source` while this node leads it, until `stop` is set.
pub async fn run(
    source: ShardIndex,
    shards: Arc<Shards>,
    dispatch: Arc<Dispatch>,
    mut stop: watch::Receiver<bool>,
) {
    let mut leads = shards.get(source).leading.watch();
    while !*stop.borrow() {
        if *leads.borrow_and_update() {
            hand_over(source, (&shards, &dispatch), &mut stop).await;
        }
        tokio::select! {
            biased;
            changed = leads.changed() => if changed.is_err() { return },
            _ = stop.changed() => return,
        }
    }
}

async fn hand_over(
    source: ShardIndex,
    (shards, dispatch): (&Shards, &Dispatch),
    stop: &mut watch::Receiver<bool>,
) {
    let shard = shards.get(source);
    let mut head = shard.tail.watch();
    let mut leads = shard.leading.watch();
    // This node's map changes when a region that moved away is served by its new shard.
    let mut map = shards.current_map.watch();
    let mut handover = Handover::new(shards, dispatch, shard);
    let mut is_behind = false;
    let mut known = dispatch.subscriptions.known();
    known.mark_changed();
    while !*stop.borrow() && *leads.borrow_and_update() && !shard.is_removed() {
        handover.update_homes(&mut known);
        handover.search_homes();
        handover.go_back_for_new_subscriptions(&known);
        let is_reported = handover.report_progress();
        // Read before the subscriptions are checked: one that is added later gets no events below
        // this offset.
        let latest = shard.tail.head();
        handover.update_left();
        if handover.next >= latest && handover.is_confirmed() {
            tokio::select! {
                biased;
                Some((home, at)) = handover.transfers.next() => {
                    if !handover.transferred(home, at) {
                        return;
                    }
                }
                changed = head.changed() => if changed.is_err() { return },
                _ = leads.changed() => {}
                changed = known.changed() => match changed {
                    // `update_homes` looks at the change.
                    Ok(()) => known.mark_changed(),
                    Err(_) => return,
                },
                changed = map.changed() => if changed.is_err() { return },
                () = runtime::sleep_interval(PROGRESS_INTERVAL), if !is_reported => {}
                _ = stop.changed() => {}
            }
            continue;
        }
        if !is_behind {
            tokio::select! {
                biased;
                down = wait_for_earlier_messages(shards, shard, handover.idle_homes()) => {
                    down.into_iter().for_each(|home| handover.put_off(home));
                    is_behind = true;
                }
                _ = leads.changed() => {}
                _ = stop.changed() => {}
            }
            continue;
        }
        if !handover.round(latest, stop).await {
            return;
        }
    }
}

/// The handover of one shard, for as long as this node leads it.
struct Handover<'a> {
    shards: &'a Shards,
    dispatch: &'a Dispatch,
    source: &'a Shard,
    /// The first event that was not processed yet.
    next: Offset,
    /// The highest end of a round. `next` is lower while a home catches up.
    reached: Offset,
    /// The end of the last gap. The events below it count as deleted, even if the log has them.
    skipped_to: Offset,
    homes: BTreeMap<ShardIndex, Home>,
    /// No shard outside `homes` has a member of a group that is owed an event below this offset.
    homes_known_below: Offset,
    /// When that offset was last raised.
    homes_searched: Instant,
    /// The homes that have a transfer in progress.
    busy: BTreeSet<ShardIndex>,
    /// Transfers in progress, one for each busy home.
    transfers: FuturesUnordered<BoxFuture<'a, (ShardIndex, Option<Home>)>>,
    /// See [`last_left`].
    left: Option<(ShardIndex, Offset)>,
    /// [`Shards::revision`] when `homes` was compared with the shards.
    shards_revision: u64,
    /// Changes when this node stops using its replica of the source.
    replica: watch::Receiver<bool>,
    moving: MovingGroups,
    /// When this node has last learnt of a new subscription.
    subscribed: Option<Instant>,
}

impl<'a> Handover<'a> {
    fn new(shards: &'a Shards, dispatch: &'a Dispatch, source: &'a Shard) -> Self {
        let (shards_revision, replica) = (shards.revision(), source.watch_replica());
        let homes: BTreeMap<ShardIndex, Home> = shards
            .iter()
            .filter(|home| shards.may_have_sessions(home))
            .filter_map(|home| Some((home.index, known_position(source, home)?)))
            .collect();
        let mut handover = Handover {
            shards,
            dispatch,
            source,
            next: start(shards, &homes, source.tail.head()),
            reached: Offset(0),
            skipped_to: Offset(0),
            homes,
            homes_known_below: Offset(0),
            homes_searched: runtime::now(),
            busy: BTreeSet::new(),
            transfers: FuturesUnordered::new(),
            left: None,
            shards_revision,
            replica,
            moving: MovingGroups::default(),
            subscribed: None,
        };
        handover.add_homes(|home| shards.may_have_sessions(shards.get(home)));
        handover
    }

    fn idle_homes(&self) -> Vec<ShardIndex> {
        self.homes
            .keys()
            .copied()
            .filter(|home| !self.busy.contains(home))
            .collect()
    }

    /// Forgets removed homes. Adds new shards that take sessions, and each shard that has got a
    /// subscription. `known` has the revisions of the subscriptions, by shard.
    fn update_homes(&mut self, known: &mut watch::Receiver<Vec<u64>>) {
        let (shards, revision) = (self.shards, self.shards.revision());
        let is_changed = std::mem::replace(&mut self.shards_revision, revision) != revision;
        if !is_changed && !known.has_changed().unwrap_or(false) {
            return;
        }
        if is_changed {
            // `update_left` then looks at the new shards, too.
            self.left = None;
        }
        self.homes.retain(|home, _| !shards.get(*home).is_removed());
        self.busy.retain(|home| self.homes.contains_key(home));
        let (revisions, map) = (known.borrow_and_update().clone(), shards.map());
        self.add_homes(|home| {
            let has_subscribed = revisions.get(home.at()).is_some_and(|it| *it > 0);
            has_subscribed || map.takes_sessions(home)
        });
    }

    /// Adds the shards that have got sessions, so that the choices stay until these shards have
    /// confirmed their events. This node may learn of their subscriptions much later.
    fn search_homes(&mut self) {
        if !self.dispatch.subscriptions.any_shared()
            || runtime::since(self.homes_searched) < HOMES_SEARCH_INTERVAL
        {
            return;
        }
        let (shards, homes) = (self.shards, self.homes.keys().copied());
        if let Some(below) = all_opened_below(shards, self.source, homes) {
            self.homes_known_below = below;
        }
        self.homes_searched = runtime::now();
        self.add_homes(|home| shards.may_have_sessions(shards.get(home)));
    }

    /// Notes that a region has left. Each earlier shard with a replica here confirms that, also
    /// without sessions: release 0.2 waits for all of them.
    fn update_left(&mut self) {
        let left = last_left(self.source, self.shards);
        let (shards, source) = (self.shards, self.source);
        if let Some((region, end)) = left.filter(|_| left != self.left) {
            let handed = |home| shards.get(home).state.lock().handed(&source.name);
            self.add_homes(|home| home < region && handed(home) < end);
        }
        self.left = left;
    }

    fn add_homes(&mut self, is_home: impl Fn(ShardIndex) -> bool) {
        let (shards, source) = (self.shards, self.source);
        for home in shards.iter().filter(|home| is_home(home.index)) {
            let Entry::Vacant(place) = self.homes.entry(home.index) else {
                continue;
            };
            if let Some(at) = known_position(source, home) {
                place.insert(at.without_subscriptions());
            } else if shards.may_have_sessions(home) {
                place.insert(Home::UNKNOWN);
                self.put_off(home.index);
            }
        }
    }

    /// Adds the shards that have got their first subscription during a round, and have `items`.
    /// Returns whether there are any, so that the round must be repeated. Going back to the start
    /// of the subscription is not enough: a member also gets older messages that were returned.
    fn add_homes_of(&mut self, items: &Items) -> bool {
        let known = self.homes.len();
        if !(items.by_home.keys()).all(|home| self.homes.contains_key(home)) {
            self.add_homes(|home| items.by_home.contains_key(&home));
        }
        self.homes.len() > known
    }

    /// Keeps a home busy until it can take the events of this shard, while the others go on.
    fn put_off(&mut self, home: ShardIndex) {
        let shards = self.shards;
        self.busy.insert(home);
        let ready = wait_for_excerpt(shards, self.source, shards.get(home));
        self.transfers.push(ready.map(move |at| (home, at)).boxed());
    }

    /// A subscription that became known here only now may match events that were processed without
    /// it. They are processed again. `known` has the revisions of the subscriptions, by home.
    fn go_back_for_new_subscriptions(&mut self, known: &watch::Receiver<Vec<u64>>) {
        let (shards, shard) = (self.shards, self.source);
        let taken_back = shard.state.lock().taken_back().to_vec();
        let busy = &self.busy;
        let idle = self.homes.iter_mut();
        for (index, at) in idle.filter(|(home, _)| !busy.contains(*home)) {
            let revision = known.borrow().get(index.at()).copied().unwrap_or(0);
            if at.handed < self.next && at.revision < revision {
                let home = shards.get(*index).state.lock();
                let source = (shard.name.as_str(), u32::from(shard.index.0));
                let since = home.newer_since(source, &taken_back, at.revision);
                self.next = self.next.min(since.unwrap_or(self.next).max(at.handed));
            }
            if at.revision < revision {
                self.subscribed = Some(runtime::now());
            }
            at.revision = revision;
        }
    }

    /// Records below which offsets the members are chosen, and all homes have their messages.
    /// Returns false if the second is unknown, because this node may not know all subscribers.
    fn report_progress(&self) -> bool {
        (self.source.chosen_below).store(self.next.0, Ordering::Release);
        if self
            .homes
            .keys()
            .any(|home| self.shards.get(*home).may_miss_subscribers())
        {
            return false;
        }
        let of_busy = self.busy.iter().filter_map(|home| self.homes.get(home));
        let slowest = of_busy.map(|at| at.handed).min();
        let handed_over = slowest.unwrap_or(self.next).min(self.next);
        self.source
            .handed_over
            .store(handed_over.0, Ordering::Release);
        true
    }

    /// Whether a home must record that it has all events below `upto`, though it gets no message:
    /// those of a region that has left are complete then.
    fn must_confirm(&self, home: ShardIndex, at: &Home, upto: Offset) -> bool {
        let left = self.left;
        left.is_some_and(|(region, end)| home < region && at.handed < end && end <= upto)
    }

    /// Whether no idle home has to confirm anything.
    fn is_confirmed(&self) -> bool {
        self.homes
            .iter()
            .all(|(home, at)| self.busy.contains(home) || !self.must_confirm(*home, at, self.next))
    }

    /// Notes the end of the transfer to a home, which is at `at` now. Returns false if this node
    /// stops.
    fn transferred(&mut self, home: ShardIndex, at: Option<Home>) -> bool {
        self.busy.remove(&home);
        match at {
            Some(_) if !self.shards.get(home).knows_sessions() => {
                self.homes.remove(&home);
                // If the shard has sessions, their events and choices must stay for its excerpt.
                self.add_homes(|other| other == home);
                true
            }
            Some(at) => {
                if (self.homes.get(&home)).is_some_and(|before| before.revision < at.revision) {
                    self.subscribed = Some(runtime::now());
                }
                self.next = self.next.min(at.handed);
                self.homes.insert(home, at);
                true
            }
            None => self.shards.get(home).is_removed(),
        }
    }

    /// Passes the processed events that only busy homes lack. Otherwise each slow step of a home
    /// that catches up would be followed by a read of its whole backlog, in vain.
    fn pass_handed_events(&mut self) {
        let homes = self.homes.iter();
        let idle = homes.filter(|(home, _)| !self.busy.contains(*home));
        let lacked = idle.fold(self.reached, |first, (_, at)| first.min(at.handed));
        self.next = self.next.max(lacked);
    }

    fn awaits_members(&self) -> bool {
        self.dispatch.subscriptions.any_shared()
            && self.source.leading.led_for_ms() < Some(EXCERPTS_TIMEOUT_MS)
            && awaits_excerpts(self.shards, self.source)
    }

    /// Processes the next events, and waits a moment for the homes that get messages. `latest` is
    /// the offset after the last event. Returns false if this node stops, or gives up its replica.
    async fn round(&mut self, latest: Offset, stop: &mut watch::Receiver<bool>) -> bool {
        let (shards, shard) = (self.shards, self.source);
        // A round that begins no transfer waits for none, and the next event may always be there.
        if let Some(Some((home, at))) = self.transfers.next().now_or_never() {
            return self.transferred(home, at);
        }
        let subscriptions = &self.dispatch.subscriptions;
        if self.next < latest && !subscriptions.any_queued() && !subscriptions.any_shared() {
            self.next = latest;
            return true;
        }
        if self.awaits_members() {
            runtime::sleep(EXCERPT_POLL_INTERVAL).await;
            return true;
        }
        self.pass_handed_events();
        if let Some(next) = shard.given_up.skip(self.next) {
            (self.next, self.skipped_to) = (next, next);
        }
        let events = match self.next_events() {
            Ok(events) => events,
            Err(error) => {
                tracing::error!(shard = shard.name, %error, "Could not read the event log");
                runtime::sleep(RETRY_DELAY).await;
                return true;
            }
        };
        if subscriptions.any_shared() {
            let chooser = MemberChooser {
                shards,
                dispatch: self.dispatch,
                source: shard,
                homes: &self.homes,
                homes_known_below: self.homes_known_below,
            };
            if !chooser.choose(&events, &mut self.moving, stop).await {
                return false;
            }
        }
        let collected = self.collect(&events, latest);
        // The leadership may have moved meanwhile, and then the replica. An outline has no choices,
        // so the homes would pass these events without the messages of shared subscriptions.
        if self.replica.has_changed().unwrap_or(true) {
            return false;
        }
        let Some((items, upto)) = collected else {
            // The events were purged, or cannot be read from disk yet.
            self.next = self.next.max(shard.state.lock().first_offset());
            runtime::sleep(Duration::from_millis(1)).await;
            return true;
        };
        if self.add_homes_of(&items) {
            return true;
        }
        (self.next, self.reached) = (upto, self.reached.max(upto));
        let (bytes, topics) = (items.bytes, self.topics_of(&events));
        let keeps_up = (events.len() as u64) < TICK_EVENTS_MAX;
        // After the wait for the homes, their memory would have left the processor's cache.
        drop(events);
        let round = long_work(bytes, || {
            self.transfer_to_idle((items, topics, keeps_up), upto, stop)
        });
        self.wait_for_homes(round).await
    }

    /// Waits a moment for the transfers of a `round`. Returns false if this node stops.
    async fn wait_for_homes(&mut self, mut round: BTreeSet<ShardIndex>) -> bool {
        let mut timeout = std::pin::pin!(runtime::sleep(ROUND_TIMEOUT));
        while !round.is_empty() {
            tokio::select! {
                biased;
                Some((home, at)) = self.transfers.next() => {
                    round.remove(&home);
                    if !self.transferred(home, at) {
                        return false;
                    }
                }
                () = &mut timeout => break,
            }
        }
        true
    }

    /// Reads the events of the next round.
    fn next_events(&self) -> io::Result<Vec<(Offset, Arc<log::Event>)>> {
        let mut events = self.source.events(self.next, READ_MAX)?;
        let (mut counted, mut bytes) = (0, 0);
        while events.len() == counted + READ_MAX && events.len() < EVENTS_MAX {
            let new = events[counted..].iter();
            bytes += new.map(|(_, event)| event.encoded_len()).sum::<usize>();
            if bytes >= EVENT_BYTES_MAX {
                break;
            }
            counted = events.len();
            let next = events[counted - 1].0.next();
            events.extend(self.source.events(next, READ_MAX)?);
        }
        Ok(events)
    }

    /// The topics of `events`, while clients subscribe. Otherwise they would only fill the logs.
    fn topics_of(&self, events: &[(Offset, Arc<log::Event>)]) -> Option<log::EventTopics> {
        let is_needed = runtime::since(self.subscribed?) < SUBSCRIBING_INTERVAL
            && self.shards.have_format_7.load(Ordering::Acquire);
        let (from, _) = events.first().filter(|_| is_needed)?;
        let messages = events
            .iter()
            .filter_map(|(_, it)| RoutedMessage::envelope(it, false));
        Some(event_topics(*from, messages.map(|message| message.topic)))
    }

    /// Collects the messages that homes do not have yet. Returns them with the offset after the
    /// last event that was looked at, or `None` if there is no event.
    fn collect(
        &self,
        events: &[(Offset, Arc<log::Event>)],
        latest: Offset,
    ) -> Option<(Items, Offset)> {
        let mut items = Items::default();
        let mut upto = (self.next >= latest).then_some(self.next);
        let subscriptions = &self.dispatch.subscriptions;
        let policy = self.dispatch.offline_queue.ref_policy(self.shards);
        for (offset, event) in events {
            if subscriptions.any_queued() {
                self.collect_queued(*offset, event, policy, &mut items);
            }
            for (home, item) in choices::items(subscriptions, self.source, *offset, event, policy) {
                let has_it = |at: &Home| at.has(*offset, || place_of(&item));
                if !self.homes.get(&home).is_some_and(has_it) {
                    items.add(home, *offset, item);
                }
            }
            upto = Some(offset.next());
            if items.bytes >= ROUND_BYTES_MAX {
                break;
            }
        }
        Some((items, upto?))
    }

    /// Collects the messages of an event for subscriptions that are not shared.
    fn collect_queued(
        &self,
        offset: Offset,
        event: &log::Event,
        policy: RefPolicy,
        items: &mut Items,
    ) {
        let subscriptions = &self.dispatch.subscriptions;
        let from = MessageSource::Event {
            shard: self.source.index,
            offset,
        };
        for envelope in subscriptions.envelopes(event) {
            let message = LoggedMessage {
                source: &self.source.name,
                offset,
                event,
                envelope,
            };
            let envelope = &message.envelope;
            subscriptions.recipients(envelope, from, Audience::Queued, |to| {
                let Some(home) = to.session.queue_home() else {
                    return;
                };
                let place = || unshared_place(&to.session.client_id, envelope.is_in_protobuf());
                let has_it = |at: &Home| at.has(offset, place);
                // A busy home gets its messages in a later round.
                if self.busy.contains(&home.shard)
                    || self.homes.get(&home.shard).is_some_and(has_it)
                {
                    return;
                }
                let is_ref = policy.refers(envelope, to.qos);
                let item = message.item(&to, home.epoch.0, is_ref, subscriptions);
                items.add(home.shard, offset, item);
            });
        }
    }

    /// Begins to send the items, which are from events below `upto`, to the idle homes. Returns the
    /// homes that are busy with it.
    fn transfer_to_idle(
        &mut self,
        (mut items, topics, keeps_up): (Items, Option<log::EventTopics>, bool),
        upto: Offset,
        stop: &watch::Receiver<bool>,
    ) -> BTreeSet<ShardIndex> {
        let (shards, shard) = (self.shards, self.source);
        let mut round = BTreeSet::new();
        let first = shard.state.lock().first_offset();
        let first = first.max(self.skipped_to).min(upto);
        for (&home, at) in &self.homes {
            let mut items = items.by_home.remove(&home).unwrap_or_default();
            if self.busy.contains(&home) {
                continue;
            }
            let to = shards.get(home);
            // Earlier log formats have no losses.
            if self.dispatch.offline_queue.ref_policy(shards).is_on {
                for (offset, item) in &mut items {
                    item.name_event(&shard.name, *offset);
                }
            }
            let admitted = self.dispatch.offline_queue.fit(shard, to, &mut items, upto);
            self.dispatch
                .count_dropped(DropReason::QueueFull, admitted.left_out as u64);
            if shards.have_format_7.load(Ordering::Acquire) {
                items.extend(missed_events::losses(
                    shards,
                    (shard, first),
                    (to, at.handed),
                ));
            }
            let is_silent = items.is_empty() && upto.0.saturating_sub(at.handed.0) < SILENT_MAX;
            if at.handed >= upto || is_silent && !self.must_confirm(home, at, upto) {
                continue;
            }
            let (at, stop) = (at.clone(), stop.clone());
            let parts = (parts(items, upto), topics.clone(), keeps_up);
            let transfer = transfer(shard, to, at, parts, admitted, stop);
            self.transfers
                .push(transfer.map(move |at| (home, at)).boxed());
            round.insert(home);
        }
        self.busy.extend(&round);
        round
    }
}

/// Returns the shard of the region that left `shard` last, and the offset at which the region's
/// events here end. Homes created after that shard have only sessions that began after this offset.
/// If `shard` itself is being removed, all homes must have all its events.
fn last_left(shard: &Shard, shards: &Shards) -> Option<(ShardIndex, Offset)> {
    let state = shard.state.lock();
    if let Some(end) = state.closed_at() {
        return Some((ShardIndex(u16::MAX), end));
    }
    let seal = state.last_seal()?;
    Some((shards.named(&seal.region)?.index, Offset(seal.offset)))
}

/// Calls [`wait_for_sources`] for each of `homes`. Returns those that are down instead.
async fn wait_for_earlier_messages(
    shards: &Shards,
    shard: &Shard,
    homes: Vec<ShardIndex>,
) -> Vec<ShardIndex> {
    let mut down = Vec::new();
    for index in homes {
        let home = shards.get(index);
        if home
            .unless_down(wait_for_sources(shards, shard, home))
            .await
            .is_none()
        {
            down.push(index);
        }
    }
    down
}

/// Returns the position of the slowest home that has sessions. Homes without sessions need only new
/// events.
fn start(shards: &Shards, homes: &BTreeMap<ShardIndex, Home>, head: Offset) -> Offset {
    let waiting = homes
        .iter()
        .filter(|(home, _)| has_sessions(shards.get(**home)));
    waiting.map(|(_, at)| at.handed).min().unwrap_or(head)
}
