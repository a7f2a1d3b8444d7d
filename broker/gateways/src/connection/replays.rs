//! Past events for subscriptions that have asked for them, as fast as the client takes them.
//!
//! `since ─► **replays** ─► queue, outbox`. A subscription is in place in no shard until its replay
//! has reached the present. A persistent session has its replays in its record, so that its next
//! connection goes on. Replays run one after the other.

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_core::delivery::{ReplayPage, ReplayReader, add_new_shards};
use meridian_core::router::{ShardMap, text};
use meridian_core::session::Route;
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::topic::TopicFilter;
use meridian_shard::{Reply, event_id, log};

use super::published::PendingShards;
use super::queue::{QueueProgress, page_limit};
use super::retained_order::RetainedOrder;
use super::scope::SessionScope;

/// The next page is read when fewer messages than this wait in the connection.
const WAITING_MAX: usize = 128;
/// Pause of a persistent session's replay after a shard has not answered.
const RETRY_DELAY: Duration = Duration::from_secs(3);

/// The replays of a connection. Most have none.
#[derive(Default)]
pub(super) struct ClientReplays(Option<Box<OpenReplays>>);

#[derive(Default)]
struct OpenReplays {
    /// Never empty.
    all: Vec<log::Replay>,
    /// The reader of the first one, and [`log::Enqueue::erasures`] before its first read.
    reader: Option<(ReplayReader, u64)>,
    paused_until: Option<Instant>,
}

/// The reason why a replay ends its connection.
enum ReplayFailure {
    /// A shard does not answer.
    Unavailable,
    /// Events were deleted, and no session could keep a notice of that.
    Overtaken(log::LostEvents),
}

impl ClientReplays {
    pub(super) fn add(&mut self, replays: Vec<log::Replay>) {
        if !replays.is_empty() {
            self.0.get_or_insert_default().all.extend(replays);
        }
    }

    /// Number of filters that are replayed.
    pub(super) fn filter_count(&self) -> usize {
        let all = self.0.iter().flat_map(|open| &open.all);
        all.map(|replay| replay.filters.len()).sum()
    }

    /// Ends the replays of subscriptions that have ended.
    pub(super) fn forget(&mut self, gone: &[TopicFilter]) {
        let mut all = self.0.take().map_or_else(Vec::new, |open| open.all);
        all.retain_mut(|replay| {
            (replay.filters).retain(|filter| gone.iter().all(|gone| gone.as_str() != filter));
            !replay.filters.is_empty()
        });
        self.add(all);
    }

    /// Whether there is a replay, and the client has taken nearly all earlier messages.
    pub(super) fn is_due(&self, scope: &SessionScope<'_>, queue: &QueueProgress) -> bool {
        self.0.is_some()
            && self.paused_until().is_none()
            && scope.session.waiting().0 < WAITING_MAX
            && queue.is_drained()
            && queue.has_room_for_page(scope)
    }

    /// The time of the next attempt, while the replay waits for a shard.
    pub(super) fn paused_until(&self) -> Option<Instant> {
        self.0.as_ref()?.paused_until
    }

    /// Ends a pause whose time is over.
    pub(super) fn end_pause(&mut self, now: Instant) {
        if let Some(open) = &mut self.0 {
            open.paused_until.take_if(|until| *until <= now);
        }
    }

    /// Brings the next page.
    pub(super) async fn bring(&mut self, scope: &mut SessionScope<'_>, queue: &mut QueueProgress) {
        let Some(open) = &mut self.0 else { return };
        // A past event must not pass for a retained message that never came through the queue.
        queue.retained_order = RetainedOrder::default();
        let brought = match scope.link.handle.is_persistent() {
            true => open.bring_to_queue(scope).await,
            false => open.bring_to_outbox(scope).await,
        };
        queue.more |= scope.link.handle.is_persistent();
        self.0
            .take_if(|open| open.all.is_empty() || brought.is_err());
        match brought {
            // A page from the local replica waits for nothing.
            Ok(()) => tokio::task::yield_now().await,
            Err(ReplayFailure::Unavailable) => scope.disconnect_unavailable(),
            Err(ReplayFailure::Overtaken(lost)) => {
                let [first, last] =
                    [lost.first_offset, lost.last_offset].map(|at| event_id(&lost.source, at));
                let explanation = format!(
                    "the events {first} to {last} were deleted during the replay: choose a later start"
                );
                (scope.session).disconnect_with(ReasonCode::QuotaExceeded, text(&explanation));
            }
        }
    }
}

impl OpenReplays {
    fn routes(&self, scope: &SessionScope<'_>) -> Vec<Arc<Route>> {
        let subscriptions = &scope.broker.dispatch.subscriptions;
        let filters = self.all[0].filters.iter();
        filters
            .filter_map(|it| subscriptions.get(&scope.link.handle, &it.parse().ok()?))
            .collect()
    }

    /// Returns whether the first replay has got a further shard.
    fn follow_map(&mut self, scope: &SessionScope<'_>) -> bool {
        let (routes, map) = (self.routes(scope), scope.broker.shards.map());
        let subscriptions = &scope.broker.dispatch.subscriptions;
        let has_grown = add_new_shards(&mut self.all[0], routes, &map, subscriptions);
        if has_grown {
            self.reader = None;
        }
        has_grown
    }

    /// See [`log::AdvanceReplay::successors`].
    fn successors(&self, map: &ShardMap) -> Vec<String> {
        let next = &self.all[0].next;
        let follows_another = |name: &&String| {
            let mut sources = map.named(name).into_iter().flat_map(|it| map.sources(it));
            sources.any(|source| next.contains_key(&map.names()[source.at()]))
        };
        next.keys().filter(follows_another).cloned().collect()
    }

    /// Reads the next page of the first replay. Returns it with the erasures before its events.
    async fn read(&mut self, scope: &SessionScope<'_>) -> Result<(ReplayPage, u64), ReplayFailure> {
        self.follow_map(scope);
        let (broker, routes) = (scope.broker, self.routes(scope));
        let replay = &mut self.all[0];
        let erasures = broker.shards.get(scope.link.home).outline().erasures();
        if self
            .reader
            .as_ref()
            .is_none_or(|(_, seen)| *seen < erasures)
        {
            // The replicas that are read must have erased the events of forgotten devices, too.
            let sources = replay.next.keys().filter_map(|it| broker.shards.named(it));
            let sources = sources
                .filter(|_| erasures > 0)
                .map(|it| it.index)
                .collect();
            PendingShards::default()
                .catch_up(broker, &sources, false)
                .await;
            self.reader = ReplayReader::new(&broker.shards, replay).map(|it| (it, erasures));
        }
        let (reader, erasures) = self.reader.as_mut().ok_or(ReplayFailure::Unavailable)?;
        let copy_bytes_max = page_limit(broker, scope.link);
        let page = reader
            .next_page(&broker.shards, &broker.dispatch, &routes, copy_bytes_max)
            .await;
        let page = page.map_err(|error| {
            tracing::info!(client = %scope.link.client_id, %error, "A replay cannot read a shard");
            ReplayFailure::Unavailable
        })?;
        (replay.next, replay.at_ms) = (reader.next_offsets(), reader.at_ms());
        Ok((page, *erasures))
    }

    async fn bring_to_outbox(&mut self, scope: &mut SessionScope<'_>) -> Result<(), ReplayFailure> {
        let mut is_in_place = false;
        loop {
            let (mut page, _) = self.read(scope).await?;
            if let Some(lost) = page.lost.pop() {
                return Err(ReplayFailure::Overtaken(lost));
            }
            send_direct(scope, &mut page);
            if is_in_place && page.ends_pass {
                self.all.remove(0);
                self.reader = None;
                return Ok(());
            }
            if is_in_place {
                continue;
            }
            if !page.is_at_present || self.follow_map(scope) {
                return Ok(());
            }
            // New events wait in the mailbox until one more pass has brought those before them.
            for route in self.routes(scope) {
                for (shard, _) in route.placed().filter(|(_, since)| since.is_none()) {
                    scope
                        .broker
                        .following
                        .place_from(&route, shard, &self.all[0]);
                }
            }
            is_in_place = true;
        }
    }

    async fn bring_to_queue(&mut self, scope: &mut SessionScope<'_>) -> Result<(), ReplayFailure> {
        let (link, home) = (scope.link, scope.broker.shards.get(scope.link.home));
        let connection = link
            .logged
            .ok_or(ReplayFailure::Unavailable)?
            .connection_epoch;
        let known = scope.broker.shards.map().names().to_vec();
        let Ok((mut page, erasures)) = self.read(scope).await else {
            // The next connection would meet the same replay, so the client would only reconnect
            // again and again.
            (self.reader, self.paused_until) = (None, Some(runtime::now() + RETRY_DELAY));
            return Ok(());
        };
        let successors = self.successors(&scope.broker.shards.map());
        let advance = log::AdvanceReplay {
            client_id: link.client_id.as_str().to_owned(),
            connection_epoch: connection.0,
            items: std::mem::take(&mut page.items),
            next: self.all[0].next.clone(),
            at_ms: self.all[0].at_ms,
            is_at_present: page.is_at_present,
            lost: std::mem::take(&mut page.lost),
            erasures,
            known,
            successors,
        };
        let reply = home
            .propose(log::command::Body::AdvanceReplay(advance))
            .await;
        if reply.map_err(|_| ReplayFailure::Unavailable)? == Reply::Done {
            send_direct(scope, &mut page);
        }
        let state = home.home_state().ok_or(ReplayFailure::Unavailable)?;
        let session = (state.session(&link.client_id)).filter(|it| it.is_connected_by(connection));
        let logged = session.map_or(&[][..], |session| &session.record.replays);
        // The replay has ended in some shards, or its page has to be read again.
        if self.all != logged {
            (self.all, self.reader) = (logged.to_vec(), None);
        }
        Ok(())
    }
}

fn send_direct(scope: &mut SessionScope<'_>, page: &mut ReplayPage) {
    let now = runtime::now();
    for delivery in page.direct.drain(..) {
        scope.deliver(delivery, now);
    }
}
