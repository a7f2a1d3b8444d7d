//! The subscriptions of all sessions on this node; finds the recipients of a message.
//!
//! `message ─► **subscriptions** ─► mailboxes, queues`.
//!
//! A session gets one copy of a message, even if several of its filters match. The copy has the
//! highest QoS of these subscriptions and all their identifiers [MQTT-3.3.4-2..5]. Of a shared
//! subscription, one session gets the message.

mod encodings;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use meridian_mqtt::packet::QoS;
use meridian_mqtt::topic::TopicFilter;
use meridian_mqtt::topic_tree::TopicTree;
use meridian_raft::long_work;
use meridian_shard::log;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use super::filters::may_match_geo;
use super::handle::SessionHandle;
use super::levels::SubscribedLevels;
use super::route::{MessageSource, Route, RouteOptions};
use super::shared::{Division, SharedStrategy};
use crate::router::{RoutedMessage, ShardIndex};
use crate::vehicles::FleetDescriptions;

/// The size of a reference for one session in a command, approximately.
const ITEM_BYTES: usize = 64;

/// The group of recipients to select.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    /// Recipients that are sent the message now, if they are connected. If the message is in no
    /// log, one member of each shared subscription is included.
    Live,
    /// Recipients that must get the message through their replicated queue.
    Queued,
}

/// A subscription that matches a message, without the parts that no recipient needs.
#[derive(Debug)]
struct Match {
    session: Arc<SessionHandle>,
    options: RouteOptions,
}

impl Match {
    fn of(route: &Route) -> Self {
        Match {
            session: Arc::clone(&route.session),
            options: route.options,
        }
    }
}

/// One recipient, and the options of its copy of the message.
#[derive(Debug)]
pub struct Recipient {
    /// The session.
    pub session: Arc<SessionHandle>,
    /// The lower of the published and the subscribed QoS.
    pub qos: QoS,
    /// The retain flag to send.
    pub retain: bool,
    /// Identifiers of all matching subscriptions of the session.
    pub subscription_ids: Vec<u32>,
    /// The shared subscriptions that chose this recipient, if any.
    pub groups: Vec<TopicFilter>,
}

impl Recipient {
    fn new(found: Match, message: &RoutedMessage) -> Self {
        let mut recipient = Recipient {
            session: found.session,
            qos: QoS::AtMostOnce,
            retain: false,
            subscription_ids: Vec::new(),
            groups: Vec::new(),
        };
        recipient.add(found.options, message);
        recipient
    }

    /// The member that a shared subscription has chosen for `message`.
    #[must_use]
    pub fn member(chosen: &Route, message: &RoutedMessage) -> Self {
        Recipient {
            groups: vec![chosen.filter.clone()],
            ..Recipient::new(Match::of(chosen), message)
        }
    }

    /// The recipient for subscriptions of one session that match `message`, if there are any.
    pub(crate) fn of_routes<'a>(
        routes: impl Iterator<Item = &'a Arc<Route>>,
        message: &RoutedMessage,
    ) -> Option<Self> {
        let mut routes = routes.filter(|it| !(it.options.no_local && is_publisher(it, message)));
        let mut recipient = Recipient::new(Match::of(routes.next()?), message);
        routes.for_each(|route| recipient.add(route.options, message));
        Some(recipient)
    }

    /// The options of a reference to `message`, which is of an event of shard `source`.
    pub(crate) fn ref_kind(&self, source: &str, message: &RoutedMessage) -> log::RefKind {
        log::RefKind {
            source: source.to_owned(),
            protobuf: message.is_in_protobuf(),
            retain: self.retain,
            subscription_ids: self.subscription_ids.clone(),
            group: self.groups.iter().map(TopicFilter::as_str).collect(),
            ..Default::default()
        }
    }

    /// Adds the options of a matching subscription of the session.
    fn add(&mut self, options: RouteOptions, message: &RoutedMessage) {
        self.qos = self.qos.max(options.qos.min(message.qos));
        self.retain |= message.retain && options.retain_as_published;
        self.subscription_ids.extend(options.subscription_id);
    }

    /// Returns the message as the session's queue stores it.
    #[must_use]
    pub fn queued(&self, message: &RoutedMessage) -> log::QueuedMessage {
        log::QueuedMessage {
            message: Some(message.to_message()),
            qos: self.qos as u32,
            retain: self.retain,
            subscription_ids: self.subscription_ids.clone(),
            groups: (self.groups.iter())
                .map(|group| group.as_str().to_owned())
                .collect(),
        }
    }
}

/// All subscriptions on this node.
#[derive(Debug, Default)]
pub struct Subscriptions {
    tree: RwLock<TopicTree<RouteKey, Arc<Route>>>,
    /// Number of subscriptions whose messages go through a replicated queue: of those that are not
    /// shared, and of the shared ones.
    queued: [AtomicUsize; 2],
    /// Number of subscriptions that may get topics below `geo/` without a queue.
    live_below_geo: AtomicUsize,
    /// Number of subscriptions with a share name.
    sharing: AtomicUsize,
    /// The shared subscriptions that may divide devices, each with the number of its members.
    device_groups: Mutex<BTreeMap<TopicFilter, usize>>,
    /// Changes when a home shard may have got [orphans](meridian_shard::ShardState::orphans).
    pub(crate) orphaned: watch::Sender<()>,
    /// The first levels of the filters.
    pub(crate) levels: SubscribedLevels,
    /// Turn counter of the shared subscriptions, for messages without an offset.
    turns: AtomicU64,
    /// Chooses the members of shared subscriptions.
    shared: SharedStrategy,
    /// For each home shard, the revision up to which its sessions' subscriptions are in `tree`.
    known: watch::Sender<Vec<u64>>,
    /// Added to the alerts for subscribers.
    pub vehicles: FleetDescriptions,
}

impl Subscriptions {
    /// Creates an empty set. `shared` chooses the members of shared subscriptions.
    #[must_use]
    pub fn new(shared: SharedStrategy) -> Self {
        Subscriptions {
            shared,
            ..Default::default()
        }
    }

    /// Adds a subscription, or replaces that of the same session and filter. Returns whether there
    /// was one.
    pub fn insert(&self, route: Arc<Route>) -> bool {
        let queued = usize::from(route.is_queued(QoS::ExactlyOnce));
        let live = usize::from(is_live_below_geo(&route));
        self.live_below_geo.fetch_add(live, Ordering::Release);
        let sharing = usize::from(route.filter.share().is_some());
        self.queued[sharing].fetch_add(queued, Ordering::Release);
        self.sharing.fetch_add(sharing, Ordering::Release);
        self.levels.add(&route.filter);
        if self.divides_devices(&route.filter) {
            let mut groups = self.device_groups.lock();
            *groups.entry(route.filter.clone()).or_default() += 1;
        }
        let filter = route.filter.clone();
        let old = self
            .tree
            .write()
            .insert(&filter, key(&route.session, &filter), route);
        self.went(old.as_deref());
        old.is_some()
    }

    /// The subscription of `session` to `filter`.
    #[must_use]
    pub fn get(&self, session: &Arc<SessionHandle>, filter: &TopicFilter) -> Option<Arc<Route>> {
        self.tree.read().get(filter, &key(session, filter)).cloned()
    }

    /// Removes a subscription. Returns whether there was one.
    pub fn remove(&self, session: &Arc<SessionHandle>, filter: &TopicFilter) -> bool {
        if filter.share().is_some()
            && let Some(leaving) = self.get(session, filter)
        {
            // A member is chosen for an event when the handover reaches it, which may be later.
            (self.members(filter).iter()).for_each(|member| member.stand_in_for(&leaving));
        }
        let old = self.tree.write().remove(filter, &key(session, filter));
        self.went(old.as_deref());
        old.is_some()
    }

    fn went(&self, old: Option<&Route>) {
        let Some(old) = old else { return };
        let queued = usize::from(old.is_queued(QoS::ExactlyOnce));
        let live = usize::from(is_live_below_geo(old));
        self.live_below_geo.fetch_sub(live, Ordering::Release);
        let sharing = usize::from(old.filter.share().is_some());
        self.queued[sharing].fetch_sub(queued, Ordering::Release);
        self.sharing.fetch_sub(sharing, Ordering::Release);
        self.levels.remove(&old.filter);
        let mut groups = self.device_groups.lock();
        match groups.get_mut(&old.filter) {
            Some(1) => drop(groups.remove(&old.filter)),
            Some(members) => *members -= 1,
            None => {}
        }
    }

    fn divides_devices(&self, filter: &TopicFilter) -> bool {
        filter.share().is_some() && self.shared == SharedStrategy::Devices && may_match_geo(filter)
    }

    /// The shared subscriptions in which an offline member may keep its devices.
    pub(crate) fn device_groups(&self) -> Vec<TopicFilter> {
        self.device_groups.lock().keys().cloned().collect()
    }

    /// The shards in which a session has ever subscribed, each with the revision of
    /// [`Subscriptions::know`].
    pub(crate) fn homes(&self) -> BTreeMap<ShardIndex, u64> {
        let known = self.known.borrow();
        let all = (0..=u16::MAX).map(ShardIndex).zip(known.iter().copied());
        all.filter(|(_, revision)| *revision > 0).collect()
    }

    /// Whether any subscription that is not shared uses a replicated queue.
    #[must_use]
    pub fn any_queued(&self) -> bool {
        self.queued[0].load(Ordering::Acquire) > 0
    }

    /// Whether any subscription may get the events of the geo-engine without a queue.
    pub(crate) fn any_live_below_geo(&self) -> bool {
        self.live_below_geo.load(Ordering::Acquire) > 0
    }

    /// Whether there is any shared subscription.
    #[must_use]
    pub fn any_shared(&self) -> bool {
        self.sharing.load(Ordering::Acquire) > 0
    }

    /// Records that this set has all subscriptions of the sessions at `home`, up to this revision.
    pub fn know(&self, home: ShardIndex, revision: u64) {
        self.known.send_if_modified(|known| {
            known.resize(known.len().max(home.at() + 1), 0);
            let is_newer = known[home.at()] < revision;
            known[home.at()] = revision.max(known[home.at()]);
            is_newer
        });
    }

    /// Watches the revisions that [`Subscriptions::know`] records, by home shard.
    #[must_use]
    pub fn known(&self) -> watch::Receiver<Vec<u64>> {
        self.known.subscribe()
    }

    /// Whether a message must go into the log because a replicated queue needs it.
    #[must_use]
    pub fn wants_queued(&self, message: &RoutedMessage) -> bool {
        let is_zero = |count: &AtomicUsize| count.load(Ordering::Acquire) == 0;
        if message.qos == QoS::AtMostOnce || self.queued.iter().all(is_zero) {
            return false;
        }
        let mut wanted = false;
        self.tree.read().for_each_match(&message.topic, |_, route| {
            wanted |= route.is_queued(message.qos)
                && !(route.options.no_local && is_publisher(route, message));
        });
        wanted
    }

    /// Calls `each` with every recipient of `message` in `audience`.
    pub fn recipients(
        &self,
        message: &RoutedMessage,
        source: MessageSource,
        audience: Audience,
        mut each: impl FnMut(Recipient),
    ) {
        let mut plain: Vec<Match> = Vec::new();
        let mut shared: Vec<Arc<Route>> = Vec::new();
        let is_meant = |route: &Route| {
            !(route.options.no_local && is_publisher(route, message)) && route.sees(source)
        };
        // Persistent sessions that match at QoS 0, and may also match at a higher QoS through other
        // filters.
        let mut has_unqueued = false;
        self.tree.read().for_each_match(&message.topic, |_, route| {
            if !is_meant(route) {
                return;
            }
            if route.filter.share().is_some() {
                // For a message in a log, the log records the chosen members.
                if source == MessageSource::Direct {
                    shared.push(Arc::clone(route));
                }
                return;
            }
            let is_queued = route.is_queued(message.qos);
            if is_queued == (audience == Audience::Queued) {
                plain.push(Match::of(route));
            }
            has_unqueued |= !is_queued && route.session.is_persistent();
        });
        if has_unqueued && message.qos > QoS::AtMostOnce {
            self.unite(message, is_meant, audience, &mut plain);
        }
        // A live recipient costs far less than an item for a queue.
        let item_bytes = usize::from(audience == Audience::Queued) * ITEM_BYTES;
        long_work(plain.len() * item_bytes, || {
            plain.sort_by_key(|found| Arc::as_ptr(&found.session).addr());
            let mut plain = plain.into_iter().peekable();
            while let Some(found) = plain.next() {
                let mut to = Recipient::new(found, message);
                while let Some(it) = plain.next_if(|next| Arc::ptr_eq(&next.session, &to.session)) {
                    to.add(it.options, message);
                }
                each(to);
            }
        });
        for members in by_group(shared) {
            each(self.choose_next(&members, message));
        }
    }

    /// A session that gets a message through its queue gets it only there, with the identifiers of
    /// all its matching subscriptions.
    fn unite(
        &self,
        message: &RoutedMessage,
        is_meant: impl Fn(&Route) -> bool,
        audience: Audience,
        plain: &mut Vec<Match>,
    ) {
        let mut queued: HashSet<usize> = HashSet::new();
        let mut at_most_once: Vec<Match> = Vec::new();
        self.tree.read().for_each_match(&message.topic, |_, route| {
            let is_shared = route.filter.share().is_some();
            if !route.session.is_persistent() || is_shared || !is_meant(route) {
                return;
            }
            if route.is_queued(message.qos) {
                queued.insert(Arc::as_ptr(&route.session).addr());
            } else {
                at_most_once.push(Match::of(route));
            }
        });
        let is_queued = |found: &Match| queued.contains(&Arc::as_ptr(&found.session).addr());
        match audience {
            Audience::Live => plain.retain(|found| !is_queued(found)),
            Audience::Queued => plain.extend(at_most_once.into_iter().filter(is_queued)),
        }
    }

    /// Returns the members of each shared subscription that matches `message`.
    #[must_use]
    pub fn groups(&self, message: &RoutedMessage, source: MessageSource) -> Vec<Vec<Arc<Route>>> {
        let mut shared: Vec<Arc<Route>> = Vec::new();
        self.tree.read().for_each_match(&message.topic, |_, route| {
            if route.filter.share().is_some() && route.sees(source) {
                shared.push(Arc::clone(route));
            }
        });
        by_group(shared)
    }

    /// The client ids of the members of a shared subscription that are connected to any node, in
    /// ascending order.
    #[must_use]
    pub fn connected_members(&self, filter: &TopicFilter) -> Vec<Box<str>> {
        let members = self.members(filter);
        let connected = members.iter().filter(|route| route.session.is_connected());
        connected
            .map(|route| route.session.client_id.clone())
            .collect()
    }

    /// The members of a shared subscription, in the order of their client ids.
    pub(crate) fn members(&self, filter: &TopicFilter) -> Vec<Arc<Route>> {
        let mut members: Vec<Arc<Route>> = Vec::new();
        self.tree.read().for_each_under(filter, |_, route| {
            // Other groups have the same pattern.
            if route.filter == *filter {
                members.push(Arc::clone(route));
            }
        });
        members.sort_by(|a, b| a.session.client_id.cmp(&b.session.client_id));
        members
    }

    /// Chooses one of the `members` of a shared subscription, which must not be empty. `may_wait`:
    /// an offline member would get a reference to the message, and has room for it.
    #[must_use]
    pub fn choose<'a>(
        &self,
        members: &'a [Arc<Route>],
        message: &RoutedMessage,
        turn: u64,
        may_wait: bool,
    ) -> &'a Arc<Route> {
        self.shared.choose(members, message, turn, may_wait)
    }

    /// How `members` divide the references to the events of devices, if they keep their order.
    /// `may_wait` is as in [`Subscriptions::choose`].
    pub(crate) fn division<'a>(
        &self,
        members: &'a [Arc<Route>],
        may_wait: bool,
    ) -> Option<Division<'a>> {
        (self.shared == SharedStrategy::Devices).then(|| Division::among(members, may_wait))?
    }

    /// Chooses a member for a message that is in no log, and uses this node's next turn.
    #[must_use]
    pub fn choose_next(&self, members: &[Arc<Route>], message: &RoutedMessage) -> Recipient {
        let turn = self.turns.fetch_add(1, Ordering::Relaxed);
        Recipient::member(self.choose(members, message, turn, false), message)
    }

    /// Number of subscriptions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.tree.read().len()
    }

    /// Number of shared subscriptions.
    #[must_use]
    pub fn shared_count(&self) -> usize {
        self.sharing.load(Ordering::Relaxed)
    }

    /// Whether there are no subscriptions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Groups the members by shared subscription, and orders them by client id.
fn by_group(mut shared: Vec<Arc<Route>>) -> Vec<Vec<Arc<Route>>> {
    shared
        .sort_by(|a, b| (&a.filter, &a.session.client_id).cmp(&(&b.filter, &b.session.client_id)));
    // Most messages have one group.
    if (shared.first().zip(shared.last())).is_some_and(|(a, b)| a.filter == b.filter) {
        return vec![shared];
    }
    let groups = shared.chunk_by(|a, b| a.filter == b.filter);
    groups.map(<[_]>::to_vec).collect()
}

fn is_live_below_geo(route: &Route) -> bool {
    !route.is_queued(QoS::AtLeastOnce) && may_match_geo(&route.filter)
}

fn is_publisher(route: &Route, message: &RoutedMessage) -> bool {
    *route.session.client_id == *message.publisher.as_str()
}

/// Key of a subscription below its topic pattern: the session, and the share name. One session may
/// subscribe to a pattern both with and without sharing.
type RouteKey = (usize, Option<Box<str>>);

fn key(session: &Arc<SessionHandle>, filter: &TopicFilter) -> RouteKey {
    (Arc::as_ptr(session).addr(), filter.share().map(Into::into))
}
