//! SUBSCRIBE of the client.

use std::collections::{BTreeSet, VecDeque};
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_base::clock::wall_ms;
use meridian_base::limit_log::Limit;
use meridian_base::runtime;
use meridian_core::areas::{AreaError, AreaFilter};
use meridian_core::broker::Broker;
use meridian_core::delivery::ReplayRefusal;
use meridian_core::router::{MoveStage, Reach, RoutedMessage, ShardIndex, ShardMap, text};
use meridian_core::session::{Route, RouteOptions};
use meridian_core::sys::SysTopics;
use meridian_mqtt::packet::{QoS, RetainHandling, Subscribe, Subscription};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::session::Delivery;
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicFilter;
use meridian_shard::{Offset, Reply, log};

use super::areas::{ClientAreas, may_subscribe};
use super::published::{NEW_LEADER_TIMEOUT, PendingShards};
use super::queue::QueueProgress;
use super::replays::ClientReplays;
use super::retained::{RetainedScans, Scan, ScanMap, send_retained};
use super::scope::SessionScope;
use super::since::{self, SubscriptionStart};
use super::tenant::{name_fence, name_groups};

/// Number of subscriptions that a session has before further ones get records of their own in the
/// home shard.
const IN_RECORD_MAX: usize = 64;

/// Number of subscriptions that a session may have while memory is short. Each takes about 500
/// bytes, or 1,600 in a persistent session.
const MODEST_MAX: usize = 1000;

/// Delay before a SUBSCRIBE looks again whether this node routes a region to its new shard.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The results of one SUBSCRIBE packet.
#[derive(Default)]
struct SubscribeResults {
    /// Subscriptions that the log must know: those of persistent sessions, and shared ones.
    subscriptions: Vec<log::Subscription>,
    replays: Vec<log::Replay>,
    /// Retained messages of the broker itself (`$SYS`).
    direct: Vec<Delivery>,
    /// The reasons why filters were refused, in words; empty if there are none.
    explanation: String,
}

impl SubscribeResults {
    /// Adds the retained messages of the broker itself that `scan` looks for.
    fn take_own(&mut self, sys: &SysTopics, scan: &Scan) {
        sys.for_each_match(&scan.filter, &mut |message: &RoutedMessage| {
            let qos = scan.qos.min(message.qos);
            let ids = scan.subscription_ids.clone();
            let delivery = message.delivery(qos, true, ids, wall_ms(), None);
            self.direct.push(delivery);
        });
    }

    /// Refuses a geo-subscription. Returns the code for SUBACK, which also has the reason in words.
    fn refuse(&mut self, wanted: &Subscription, error: &AreaError) -> ReasonCode {
        let reason = match error {
            AreaError::TooMany => "quota",
            _ => "invalid_area",
        };
        self.explain(wanted, reason, error);
        error.reason()
    }

    /// The same for a subscription that cannot begin at its start.
    fn refuse_replay(&mut self, wanted: &Subscription, error: &ReplayRefusal) -> ReasonCode {
        self.explain(wanted, "replay", error);
        error.reason()
    }

    fn explain(&mut self, wanted: &Subscription, reason: &'static str, error: &dyn Display) {
        metrics::counter!("meridian_subscriptions_refused_total", "reason" => reason).increment(1);
        if let Ok(filter) = &wanted.filter {
            tracing::debug!(%filter, %error, "Refused a subscription");
            if !self.explanation.is_empty() {
                self.explanation.push_str("; ");
            }
            self.explanation.push_str(&format!("{filter}: {error}"));
        }
    }
}

/// The work that the subscriptions of a client need beside their routes.
#[derive(Default)]
pub(super) struct ClientSubscriptions {
    pub(super) scans: RetainedScans,
    pub(super) areas: ClientAreas,
    pub(super) replays: ClientReplays,
}

impl ClientSubscriptions {
    /// Goes on with the scans and the replays that earlier connections have left in the session.
    pub(super) fn resume(&mut self, scope: &SessionScope<'_>) {
        let (shards, link) = (&scope.broker.shards, scope.link);
        let map = shards.map();
        if let Some(state) = shards.get(link.home).home_state()
            && let Some(session) = state.session(&link.client_id)
        {
            let owing = session
                .subscriptions()
                .filter(|it| !it.owed_retained.is_empty());
            owing.for_each(|subscription| self.scans.go_on_with(subscription, &map));
            self.replays.add(session.record.replays.clone());
        }
    }

    /// Answers a SUBSCRIBE. `may_send`: the connection has room for retained messages.
    pub(super) async fn subscribe(
        &mut self,
        mut scope: SessionScope<'_>,
        mut subscribe: Subscribe,
        published: &mut PendingShards,
        queue: &mut QueueProgress,
        may_send: bool,
    ) {
        let link = scope.link;
        let starts = since::take_starts(&mut subscribe);
        let asked = subscribe.filters.iter_mut();
        name_groups(&scope, asked.map(|wanted| &mut wanted.filter));
        // One map is used throughout. From a shard that it does not have, the subscription receives
        // all events.
        let Some(map) = caught_up_map(&scope, published, &subscribe).await else {
            return scope.disconnect_unavailable();
        };
        let replayed = self.replays.filter_count();
        let Some((starts, replays)) = since::locate(&scope, &subscribe, starts, replayed).await
        else {
            return scope.disconnect_unavailable();
        };
        let mut results = SubscribeResults {
            replays,
            ..Default::default()
        };
        let mut reasons = Vec::with_capacity(subscribe.filters.len());
        let scan_map = ScanMap::of(&map);
        for (wanted, start) in subscribe.filters.iter().zip(&starts) {
            let (id, maps) = (subscribe.subscription_id, (&*map, &scan_map));
            reasons.push(self.add(&scope, wanted, start, id, maps, &mut results));
        }
        // A moving region waits for this.
        drop(map);
        let tracer = scope.tracer();
        tracer.trace("subscribe", || {
            tracer.describe_results(&subscribe.filters, &reasons, &results.explanation)
        });
        // The first retained messages go into the same command.
        let room = if may_send {
            self.scans.room(&scope, queue)
        } else {
            0
        };
        let page = self.scans.next_page(scope.broker, link, room).await;
        queue.retained_order.note_page(&page.queued);
        if let Some(command) = self.command(&scope, &mut results, page.queued) {
            // SUBACK promises that no later publication is missed, so the home shard must know the
            // subscription.
            let home = scope.broker.shards.get(link.home);
            let proposed = home.propose_from(link.connection_in_log(), command);
            if !matches!(home.unless_isolated(proposed).await, Some(Ok(Reply::Done))) {
                return scope.disconnect_unavailable();
            }
        }
        scope.broker.dispatch.tell_interest().await;
        let is_explained = scope.context.wants_explanations && !results.explanation.is_empty();
        let explanation = is_explained.then(|| text(&results.explanation)).flatten();
        scope
            .session
            .subscribed_with(subscribe.packet_id, reasons, explanation);
        send_retained(&mut scope, page.direct);
        send_retained(&mut scope, results.direct);
        queue.more |= link.handle.is_persistent();
    }

    /// Begins the replays of a SUBSCRIBE, and returns its command if the log needs one.
    fn command(
        &mut self,
        scope: &SessionScope<'_>,
        results: &mut SubscribeResults,
        retained: Vec<log::QueuedMessage>,
    ) -> Option<log::command::Body> {
        let handle = &scope.link.handle;
        let mut subscriptions = std::mem::take(&mut results.subscriptions);
        // The record of the session is written as a whole, so it must not grow with each
        // subscription.
        let has_many = handle.filters.lock().len() > IN_RECORD_MAX;
        subscriptions
            .iter_mut()
            .for_each(|new| new.own_record = has_many);
        let mut replays = std::mem::take(&mut results.replays);
        replays.retain(|replay| !replay.filters.is_empty());
        self.replays.add(replays.clone());
        replays.retain(|_| handle.is_persistent());
        let mut scans = self.scans.take_progress(&scope.broker.shards);
        // Most scans end at once, and a new subscription is owed nothing anyway.
        let new: BTreeSet<&String> = subscriptions.iter().map(|new| &new.filter).collect();
        scans.retain(|scan| !scan.owed.is_empty() || !new.contains(&scan.filter));
        let has_format_7 = scope.broker.shards.have_format_7.load(Ordering::Acquire);
        let additions = log::Subscribe {
            keeps_unchanged: has_format_7 && !subscriptions.is_empty(),
            subscriptions,
            retained,
            scans,
            replays,
            ..Default::default()
        };
        (additions != log::Subscribe::default()).then(|| scope.link.add_to_session(additions))?
    }

    /// Adds one subscription. Gathers its entry for the log, and its retained messages.
    fn add(
        &mut self,
        scope: &SessionScope<'_>,
        wanted: &Subscription,
        start: &SubscriptionStart,
        subscription_id: Option<u32>,
        (map, scan_map): (&ShardMap, &ScanMap),
        results: &mut SubscribeResults,
    ) -> ReasonCode {
        let (filter, is_new, area) = match self.admit(scope, wanted, start, results) {
            Ok(admitted) => admitted,
            Err(reason) => return reason,
        };
        let (handle, is_logged) = (&scope.link.handle, scope.link.logged.is_some());
        let options = RouteOptions {
            // The positions of an area are in no queue: see `areas.rs`.
            qos: match area {
                Some(_) => QoS::AtMostOnce,
                None => wanted.qos,
            },
            no_local: wanted.no_local,
            retain_as_published: wanted.retain_as_published,
            subscription_id,
        };
        let reach = map.of_filter(&filter);
        let route = Route::new(Arc::clone(handle), filter.clone(), options, &reach);
        let route = Arc::new(route.in_map(map));
        let is_replayed = matches!(start, SubscriptionStart::Replay(_));
        if let (SubscriptionStart::Replay(at), true) = (start, is_new) {
            results.replays[*at].filters.push(filter.to_string());
        }
        let shards = put_in_place(scope.broker, &route, is_new, is_replayed, &reach);
        // All nodes must know the members of a shared subscription, so that one of them gets each
        // message.
        if handle.is_persistent() || filter.share().is_some() && is_logged {
            results.subscriptions.push(subscription_to_log(
                &filter,
                options,
                wanted.retain_handling,
                &route,
                map.names(),
            ));
        }
        let wants_retained =
            *start == SubscriptionStart::Now && wants_retained(wanted.retain_handling, is_new);
        if let Some(area) = area {
            let start = (wants_retained, is_new);
            self.areas
                .follow(scope, filter, area, start, subscription_id);
            return ReasonCode::granted(options.qos);
        }
        let scan = Scan {
            filter,
            qos: wanted.qos,
            subscription_ids: subscription_id.into_iter().collect(),
            shards,
            cursor: None,
            map: scan_map.clone(),
        };
        self.begin_scan(scope, scan, wants_retained, results);
        ReasonCode::granted(wanted.qos)
    }

    /// Returns the filter of a subscription that the client may have, whether it is new, and its
    /// area.
    fn admit(
        &self,
        scope: &SessionScope<'_>,
        wanted: &Subscription,
        start: &SubscriptionStart,
        results: &mut SubscribeResults,
    ) -> Result<(TopicFilter, bool, Option<AreaFilter>), ReasonCode> {
        if let SubscriptionStart::Refused(error) = start {
            return Err(results.refuse_replay(wanted, error));
        }
        let area = wanted.filter.as_ref().ok().and_then(AreaFilter::read);
        let area = area
            .transpose()
            .map_err(|error| results.refuse(wanted, &error))?;
        let area = area.map(|area| name_fence(scope, area));
        let (filter, is_new) = check(scope, wanted)?;
        if let Some(area) = &area
            && let Err(error) = self.areas.check(scope.broker, area, is_new)
        {
            if error == AreaError::TooMany {
                scope.tracer().refused_by(Limit::Areas);
            }
            return Err(results.refuse(wanted, &error));
        }
        Ok((filter, is_new, area))
    }

    /// Begins the search for the retained messages of a subscription, if the client wants them.
    fn begin_scan(
        &mut self,
        scope: &SessionScope<'_>,
        scan: Scan,
        wants_retained: bool,
        results: &mut SubscribeResults,
    ) {
        if !wants_retained || scan.filter.share().is_some() {
            return self.scans.keep_owed(&scan);
        }
        self.scans.forget(std::slice::from_ref(&scan.filter));
        if scan.filter.pattern().starts_with("$SYS") {
            results.take_own(&scope.broker.sys, &scan);
        }
        self.scans.push(scope, scan);
    }
}

/// Returns the shard map for the filters of `subscribe`, after [`catch_up`] in their shards.
///
/// A region may get its own shard meanwhile. By the earlier map, the subscription would get an
/// outdated retained message or none, and would miss the events that have replaced it. Returns
/// `None` if this node is too late with that move.
async fn caught_up_map(
    scope: &SessionScope<'_>,
    published: &mut PendingShards,
    subscribe: &Subscribe,
) -> Option<Arc<ShardMap>> {
    let (shards, mut deadline) = (&scope.broker.shards, None);
    let filters = || subscribe.filters.iter().map(|wanted| &wanted.filter);
    loop {
        let map = shards.map();
        if !catch_up(scope, published, &reached(&map, filters())).await {
            return None;
        }
        let newest = shards.map();
        let is_current = Arc::ptr_eq(&map, &newest);
        if is_current && map.unrouted().next().is_none() {
            return Some(map);
        }
        let mut ahead = shards_beyond(&map, &newest, subscribe);
        ahead.retain(|shard| shards.get(*shard).known_end() > Offset(0));
        if is_current && ahead.is_empty() {
            return Some(map);
        }
        let now = runtime::now();
        if now > *deadline.get_or_insert(now + NEW_LEADER_TIMEOUT) {
            // A shard may be down for hours. Subscriptions to several regions must go on meanwhile.
            let waits_for_down_shard = |shard: &ShardIndex| {
                (newest.sources(*shard).iter()).any(|source| shards.get(*source).is_down())
            };
            return ahead.iter().all(waits_for_down_shard).then_some(map);
        }
        // The move waits for that.
        drop((map, newest));
        runtime::sleep(RETRY_DELAY).await;
    }
}

/// The shards to which `map` does not route the topics of `subscribe`, but the `newest` one does,
/// or will after its moves.
fn shards_beyond(map: &ShardMap, newest: &ShardMap, subscribe: &Subscribe) -> BTreeSet<ShardIndex> {
    let by = |map: &ShardMap| reached(map, subscribe.filters.iter().map(|wanted| &wanted.filter));
    let is_next = |new: &ShardIndex| by(&newest.with_stage(*new, MoveStage::Routed)).contains(new);
    let mut shards = &by(newest) - &by(map);
    shards.extend(newest.unrouted().filter(is_next));
    shards
}

/// Waits for the earlier publications in the `reached` shards. Returns false if this node has not
/// heard of one of them yet, and so cannot tell its new events from old ones.
async fn catch_up(
    scope: &SessionScope<'_>,
    published: &mut PendingShards,
    reached: &BTreeSet<ShardIndex>,
) -> bool {
    let (broker, handle) = (scope.broker, &scope.link.handle);
    if !broker.is_alone || reached.iter().any(|shard| published.may_include(*shard)) {
        // A client that has published to several shards would wait in each further SUBSCRIBE.
        let may_wait = handle.publishes_seldom() && *published != PendingShards::ToSeveral;
        Box::pin(published.catch_up(broker, reached, may_wait)).await;
    }
    // A shard that is down has no new events. At its return, such subscribers are disconnected.
    let mut shards = reached.iter().map(|shard| broker.shards.get(*shard));
    shards.all(|shard| shard.has_event_cursor() || shard.is_down())
}

/// Only the topics below `geo/` have messages in protobuf.
pub(super) fn can_have_messages(filter: &TopicFilter) -> bool {
    let plain = filter.without_protobuf();
    plain.is_none_or(|plain| plain.overlaps(&TopicFilter::from_static("geo/#")))
}

/// Checks whether the client may have a subscription. Returns its filter, and whether it is
/// new.
fn check(
    scope: &SessionScope<'_>,
    wanted: &Subscription,
) -> Result<(TopicFilter, bool), ReasonCode> {
    let Ok(filter) = &wanted.filter else {
        return Err(ReasonCode::TopicFilterInvalid);
    };
    if !can_have_messages(filter) {
        return Err(ReasonCode::TopicFilterInvalid);
    }
    if !may_subscribe(&scope.context.rights, filter) {
        metrics::counter!("meridian_subscriptions_refused_total", "reason" => "not_authorized")
            .increment(1);
        return Err(ReasonCode::NotAuthorized);
    }
    let filter = filter.detach();
    let handle = &scope.link.handle;
    let is_new = !handle.filters.lock().contains(&filter);
    let count = handle.filters.lock().len();
    let limit = match count {
        _ if !is_new => None,
        _ if count >= scope.broker.limits.max_subscriptions => Some(Limit::Subscriptions),
        MODEST_MAX.. if scope.broker.memory.is_short() => Some(Limit::Memory),
        _ => None,
    };
    if let Some(limit) = limit {
        metrics::counter!("meridian_subscriptions_refused_total", "reason" => "quota").increment(1);
        scope.tracer().refused_by(limit);
        return Err(ReasonCode::QuotaExceeded);
    }
    Ok((filter, is_new))
}

/// Whether a client gets the retained messages of a subscription [MQTT-3.3.1-9..11].
fn wants_retained(handling: RetainHandling, is_new: bool) -> bool {
    match handling {
        RetainHandling::Send => true,
        RetainHandling::SendIfNew => is_new,
        RetainHandling::Never => false,
    }
}

/// Lets a subscription match from now on, or takes over the offsets of the one that it replaces.
/// If it `is_replayed`, the end of the replay does that.
/// Returns its shards, each with the offset of the next event.
fn put_in_place(
    broker: &Broker,
    route: &Arc<Route>,
    is_new: bool,
    is_replayed: bool,
    reach: &Reach,
) -> VecDeque<(ShardIndex, Offset)> {
    let (handle, filter) = (&route.session, &route.filter);
    let subscriptions = &broker.dispatch.subscriptions;
    let old = subscriptions.get(handle, filter);
    let is_continued = old.is_some_and(|old| route.succeed(&old)) || is_replayed;
    // The route is inserted before the offsets below are read, so that publications behind them
    // find it.
    subscriptions.insert(Arc::clone(route));
    if is_new {
        handle.filters.lock().insert(filter.clone());
    } else {
        handle.note_replaced_route();
    }
    // One offset is the first event and the end of the retained messages. Between two offsets,
    // messages would be neither.
    let place = |shard: &ShardIndex| (*shard, broker.following.place(route, *shard, is_continued));
    let placed = reach.shards().iter().map(place).collect();
    broker.following.follow_moves(route);
    placed
}

/// The shards that have topics of these filters. A geo-subscription needs no shard to catch up,
/// because it follows all of them.
pub(super) fn reached<'a>(
    map: &ShardMap,
    filters: impl IntoIterator<Item = &'a Result<TopicFilter, Text>>,
) -> BTreeSet<ShardIndex> {
    let filters = filters
        .into_iter()
        .filter_map(|filter| filter.as_ref().ok())
        .filter(|filter| AreaFilter::read(filter).is_none());
    filters
        .flat_map(|filter| map.of_filter(filter).shards().to_vec())
        .collect()
}

fn subscription_to_log(
    filter: &TopicFilter,
    options: RouteOptions,
    retain_handling: RetainHandling,
    route: &Route,
    names: &[String],
) -> log::Subscription {
    log::Subscription {
        filter: filter.as_str().to_owned(),
        options: Some(log::SubscriptionOptions {
            qos: options.qos as u32,
            no_local: options.no_local,
            retain_as_published: options.retain_as_published,
            retain_handling: retain_handling as u32,
            subscription_id: options.subscription_id,
        }),
        since: route
            .placed()
            .map(|(shard, first)| {
                // No event has this offset: the subscription is not in place there yet.
                let first = first.map_or(u64::MAX, |first| first.0);
                (names[shard.at()].clone(), first)
            })
            .collect(),
        // The home shard sets it.
        revision: 0,
        own_record: false,
        owed_retained: Vec::new(),
        shards: u32::try_from(names.len()).unwrap_or(u32::MAX),
    }
}
