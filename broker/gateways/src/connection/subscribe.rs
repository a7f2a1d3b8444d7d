//! SUBSCRIBE and UNSUBSCRIBE of the client.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use meridian_mqtt::packet::{QoS, RetainHandling, Subscribe, Subscription, Unsubscribe};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::session::Delivery;
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicFilter;
use meridian_shard::{Offset, Reply, log};

use super::areas::may_subscribe;
use super::publish::Published;
use super::retained::Scan;
use super::{Connection, Stream};
use meridian_base::clock::wall_ms;
use meridian_base::limit_log::Limit;
use meridian_base::runtime;
use meridian_core::areas::{AreaError, AreaFilter};
use meridian_core::broker::Broker;
use meridian_core::router::{Outgoing, Reach, ShardIndex, ShardMap, text};
use meridian_core::session::{Route, RouteOptions};
use meridian_core::shards::Refused;
use meridian_core::sys::SysTopics;

/// How long a client waits for a shard whose leader was lost: longer than an election takes.
pub(super) const NEW_LEADER_MAX: Duration = Duration::from_secs(3);

/// Number of subscriptions that a session has before further ones get records of their own in the
/// home shard.
const IN_RECORD_MAX: usize = 64;

/// Number of subscriptions that a session may have while memory is short. Each takes about 500
/// bytes, or 1,600 in a persistent session.
const MODEST_MAX: usize = 1000;

/// The results of one SUBSCRIBE packet.
#[derive(Default)]
struct SubscribeResults {
    /// Subscriptions that the log must know: those of persistent sessions, and shared ones.
    subscriptions: Vec<log::Subscription>,
    /// Retained messages of the broker itself (`$SYS`).
    direct: Vec<Delivery>,
    /// The reasons why filters were refused, in words; empty if there are none.
    explanation: String,
}

impl SubscribeResults {
    /// Adds the retained messages of the broker itself that `scan` looks for.
    fn take_own(&mut self, sys: &SysTopics, scan: &Scan) {
        sys.for_each_match(&scan.filter, &mut |message: &Outgoing| {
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
        metrics::counter!("meridian_subscriptions_refused_total", "reason" => reason).increment(1);
        if let Ok(filter) = &wanted.filter {
            tracing::debug!(%filter, %error, "Refused a geo-subscription");
            if !self.explanation.is_empty() {
                self.explanation.push_str("; ");
            }
            self.explanation.push_str(&format!("{filter}: {error}"));
        }
        error.reason()
    }
}

impl<S: Stream> Connection<S> {
    pub(super) async fn subscribe(&mut self, subscribe: Subscribe) {
        let Some(link) = &self.link else { return };
        let (home, logged, handle) = (link.home, link.logged, Arc::clone(&link.handle));
        let connection = link.connection_in_log();
        let client_id = link.client_id.clone();
        // One map is used throughout. From a shard that it does not have, the subscription receives
        // all events.
        let map = self.broker.shards.map();
        let filters = subscribe.filters.iter().map(|wanted| &wanted.filter);
        let reached = reached(&map, filters);
        if !self.broker.is_alone || self.has_published_to(&reached) {
            Box::pin(self.catch_up(reached)).await;
        }
        let mut results = SubscribeResults::default();
        let mut reasons = Vec::with_capacity(subscribe.filters.len());
        // A copy, because a moving region waits until the current map is no longer in use.
        let before = map.has_moved().then(|| Arc::new(ShardMap::clone(&map)));
        for wanted in &subscribe.filters {
            let maps = (&*map, before.as_ref());
            reasons.push(self.add(wanted, subscribe.subscription_id, maps, &mut results));
        }
        // A moving region waits for this.
        drop(map);
        self.trace("subscribe", || {
            self.describe_results(&subscribe.filters, &reasons)
        });
        // The record of the session is written as a whole, so it must not grow with each
        // subscription.
        let has_many = handle.filters.lock().len() > IN_RECORD_MAX;
        if has_many {
            let new = results.subscriptions.iter_mut();
            new.for_each(|subscription| subscription.own_record = true);
        }
        // The first retained messages go into the same command.
        let page = self.next_retained();
        let is_nothing = results.subscriptions.is_empty() && page.queued.is_empty();
        if let (Some(logged), false) = (logged, is_nothing) {
            let command = log::command::Body::Subscribe(log::Subscribe {
                client_id: client_id.as_str().to_owned(),
                session_epoch: logged.epoch.0,
                subscriptions: results.subscriptions,
                retained: page.queued,
            });
            // SUBACK promises that no later publication is missed, so the home shard must know the
            // subscription.
            let home = self.broker.shards.get(home);
            match home.propose_from(connection, command).await {
                Ok(Reply::Done) => {}
                Ok(_) | Err(_) => {
                    self.session.disconnect(ReasonCode::ServerUnavailable, None);
                    return;
                }
            }
        }
        let is_explained = self.context.wants_explanations && !results.explanation.is_empty();
        let explanation = is_explained.then(|| text(&results.explanation)).flatten();
        self.session
            .subscribed_with(subscribe.packet_id, reasons, explanation);
        self.send_retained(page.direct);
        self.send_retained(results.direct);
        if let Some(link) = &mut self.link {
            link.queue_more |= handle.is_persistent();
        }
    }

    /// Whether the client has published to one of `shards`, and that may not be in effect yet.
    fn has_published_to(&self, shards: &BTreeSet<ShardIndex>) -> bool {
        let published = self.link.as_ref().map(|link| link.published);
        published.is_some_and(|published| shards.iter().any(|shard| published.may_include(*shard)))
    }

    /// Waits until this node's replicas of `shards` have every acknowledged publication, and all
    /// that this client has published before: packets of one connection take effect in their order.
    /// The retained messages are then the latest ones, and earlier publications are no new events.
    ///
    /// While a shard has no leader, older retained messages must do, and the subscription receives
    /// the entries that this replica lacks as events.
    async fn catch_up(&mut self, shards: BTreeSet<ShardIndex>) {
        let Some(link) = &mut self.link else { return };
        let published = link.published;
        if let Published::To(shard) = published
            && shards.contains(&shard)
        {
            link.published = Published::Nowhere;
        }
        let broker = &self.broker;
        let caught_up = shards.into_iter().map(|index| async move {
            let shard = broker.shards.get(index);
            if published.may_include(index) {
                let _no_leader = runtime::timeout(NEW_LEADER_MAX, shard.drained()).await;
            } else if !broker.is_alone {
                shard.catch_up(NEW_LEADER_MAX).await;
            }
        });
        futures::future::join_all(caught_up).await;
    }

    /// Checks whether the client may have a subscription. Returns its filter, and whether it is
    /// new.
    fn check(&self, wanted: &Subscription) -> Result<(TopicFilter, bool), ReasonCode> {
        let Some(link) = &self.link else {
            return Err(ReasonCode::UnspecifiedError);
        };
        let Ok(filter) = &wanted.filter else {
            return Err(ReasonCode::TopicFilterInvalid);
        };
        // Other topics have no messages in protobuf.
        let reports = TopicFilter::from_static("geo/#");
        let plain = filter.without_protobuf();
        if plain.is_some_and(|plain| !plain.overlaps(&reports)) {
            return Err(ReasonCode::TopicFilterInvalid);
        }
        if !may_subscribe(&self.context.rights, filter) {
            metrics::counter!("meridian_subscriptions_refused_total", "reason" => "not_authorized")
                .increment(1);
            return Err(ReasonCode::NotAuthorized);
        }
        let filter = filter.detach();
        let handle = &link.handle;
        let is_new = !handle.filters.lock().contains(&filter);
        let count = handle.filters.lock().len();
        let limit = match count {
            _ if !is_new => None,
            _ if count >= self.broker.limits.max_subscriptions => Some(Limit::Subscriptions),
            MODEST_MAX.. if self.broker.memory.is_short() => Some(Limit::Memory),
            _ => None,
        };
        if let Some(limit) = limit {
            metrics::counter!("meridian_subscriptions_refused_total", "reason" => "quota")
                .increment(1);
            self.refused_by(limit);
            return Err(ReasonCode::QuotaExceeded);
        }
        Ok((filter, is_new))
    }

    /// Adds one subscription. Gathers its entry for the log, and its retained messages.
    fn add(
        &mut self,
        wanted: &Subscription,
        subscription_id: Option<u32>,
        (map, before): (&ShardMap, Option<&Arc<ShardMap>>),
        results: &mut SubscribeResults,
    ) -> ReasonCode {
        let area = wanted.filter.as_ref().ok().and_then(AreaFilter::read);
        let area = match area.transpose() {
            Ok(area) => area,
            Err(error) => return results.refuse(wanted, &error),
        };
        let (filter, is_new) = match self.check(wanted) {
            Ok(checked) => checked,
            Err(reason) => return reason,
        };
        let is_there = area.as_ref().map(|area| self.check_area(area, is_new));
        if let Some(Err(error)) = is_there {
            if error == AreaError::TooMany {
                self.refused_by(Limit::Areas);
            }
            return results.refuse(wanted, &error);
        }
        let Some(link) = &self.link else {
            return ReasonCode::UnspecifiedError;
        };
        let (handle, is_logged) = (Arc::clone(&link.handle), link.logged.is_some());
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
        let route = Route::new(Arc::clone(&handle), filter.clone(), options, &reach);
        let route = Arc::new(route);
        let shards = put_in_place(&self.broker, &route, is_new, &reach);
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
        let wants_retained = wants_retained(wanted.retain_handling, is_new);
        if let Some(area) = area {
            self.follow_area(filter, area, (wants_retained, is_new), subscription_id);
            return ReasonCode::granted(options.qos);
        }
        let scan = Scan {
            filter,
            qos: wanted.qos,
            subscription_ids: subscription_id.into_iter().collect(),
            shards,
            cursor: None,
            map: before.cloned(),
        };
        self.begin_scan(scan, wants_retained, results);
        ReasonCode::granted(wanted.qos)
    }

    /// Begins the search for the retained messages of a subscription, if the client wants them.
    fn begin_scan(&mut self, scan: Scan, wants_retained: bool, results: &mut SubscribeResults) {
        let Some(link) = &mut self.link else { return };
        if let Some(scans) = &mut link.scans {
            scans.forget(std::slice::from_ref(&scan.filter));
        }
        if !wants_retained || scan.filter.share().is_some() {
            return;
        }
        if scan.filter.pattern().starts_with("$SYS") {
            results.take_own(&self.broker.sys, &scan);
        }
        link.scans.get_or_insert_default().push(scan);
    }

    pub(super) async fn unsubscribe(&mut self, unsubscribe: Unsubscribe) {
        let Some(link) = &self.link else { return };
        let handle = Arc::clone(&link.handle);
        let mut reached = reached(&self.broker.shards.map(), &unsubscribe.filters);
        reached.retain(|shard| link.published.may_include(*shard));
        if !reached.is_empty() {
            Box::pin(self.catch_up(reached)).await;
        }
        let mut reasons = Vec::with_capacity(unsubscribe.filters.len());
        let mut gone: Vec<TopicFilter> = Vec::new();
        for filter in &unsubscribe.filters {
            reasons.push(match filter {
                Err(_) => ReasonCode::TopicFilterInvalid,
                Ok(filter) if self.broker.dispatch.subscriptions.remove(&handle, filter) => {
                    gone.push(filter.detach());
                    ReasonCode::Success
                }
                Ok(_) => ReasonCode::NoSubscriptionExisted,
            });
        }
        self.trace("unsubscribe", || {
            let gone: Vec<&str> = gone.iter().map(TopicFilter::as_str).collect();
            gone.join("; ")
        });
        if self.forget(&gone).await.is_ok() {
            Box::pin(self.leave_groups(&gone)).await;
            self.session.unsubscribed(unsubscribe.packet_id, reasons);
        }
    }

    /// Removes ended subscriptions from the session, and from the log if it has them. If that
    /// fails, the connection ends.
    pub(super) async fn forget(&mut self, gone: &[TopicFilter]) -> Result<(), Refused> {
        let Some(link) = &mut self.link else {
            return Ok(());
        };
        if let Some(scans) = &mut link.scans {
            scans.forget(gone);
        }
        if let Some(areas) = &mut self.context.areas {
            areas.forget(gone);
        }
        let (home, logged, handle) = (link.home, link.logged, &link.handle);
        {
            let mut filters = handle.filters.lock();
            for filter in gone {
                filters.remove(filter);
            }
        }
        let known = handle.is_persistent() || gone.iter().any(|gone| gone.share().is_some());
        let (Some(logged), true) = (logged, known && !gone.is_empty()) else {
            return Ok(());
        };
        let command = log::command::Body::Unsubscribe(log::Unsubscribe {
            client_id: link.client_id.as_str().to_owned(),
            session_epoch: logged.epoch.0,
            filters: gone
                .iter()
                .map(|filter| filter.as_str().to_owned())
                .collect(),
        });
        let connection = link.connection_in_log();
        let home = self.broker.shards.get(home);
        let forgotten = home.propose_from(connection, command).await;
        if forgotten.is_err() {
            self.session.disconnect(ReasonCode::ServerUnavailable, None);
        }
        forgotten.map(|_| ())
    }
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
/// Returns its shards, each with the offset of the next event.
fn put_in_place(
    broker: &Broker,
    route: &Arc<Route>,
    is_new: bool,
    reach: &Reach,
) -> VecDeque<(ShardIndex, Offset)> {
    let (handle, filter) = (&route.session, &route.filter);
    let subscriptions = &broker.dispatch.subscriptions;
    let old = subscriptions.get(handle, filter);
    let is_continued = old.is_some_and(|old| route.succeed(&old));
    // The route is inserted before the offsets below are read, so that publications behind them
    // find it.
    subscriptions.insert(Arc::clone(route));
    if is_new {
        handle.filters.lock().insert(filter.clone());
    }
    let place = |shard: &ShardIndex| {
        // The lock keeps entries from being applied between the two reads of the offset. They would
        // be neither events nor retained messages.
        let state = broker.shards.get(*shard).state.lock();
        if !is_continued {
            route.place(*shard, state.next_offset());
        }
        (*shard, state.next_offset())
    };
    reach.shards().iter().map(place).collect()
}

/// The shards that have topics of these filters. A geo-subscription needs no shard to catch up,
/// because it follows all of them.
fn reached<'a>(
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
        shards: u32::try_from(names.len()).unwrap_or(u32::MAX),
    }
}
