//! Read access for the leader, the router and queries. Nothing here changes replicated state.

use std::ops::{Bound, ControlFlow};

use meridian_geo_engine::{
    Area, AreaPage, DeviceView, Fix, IdPage, KeySelection, PositionCache, Residence, SentId,
    Status, Verdict,
};
use meridian_mqtt::topic::{TopicFilter, TopicName};
use meridian_mqtt::topic_map::ScanCursor;
use meridian_proto::v1;

use super::ShardState;
use crate::epoch::SessionEpoch;
use crate::fences::FenceStore;
use crate::message::MessageTotals;
use crate::node_run::NodeRun;
use crate::offset::Offset;
use crate::session::{LogReaders, RefQueue, StoredSession};
use crate::store::Reads;
use crate::{keys, log};

impl ShardState {
    pub(crate) fn engine(&self) -> &meridian_geo_engine::GeoEngine {
        &self.engine
    }

    /// Tells on the leader whether this fix would change anything; see [`crate::Admission`].
    #[must_use]
    pub fn judge(
        &mut self,
        device: &str,
        region: &str,
        fix: &Fix,
        pending: Option<&meridian_geo_engine::Suppressed>,
        now_ms: i64,
    ) -> Verdict {
        self.expect_replica();
        self.engine.admit(device, region, fix, pending, now_ms)
    }

    /// Whether every message counts, and not only new positions; see [`log::Settings::stops`].
    #[must_use]
    pub fn counts_messages(&self) -> bool {
        self.settings.stops.is_some()
    }

    /// Whether impossible places are refused, and repeated positions recognised without the mark of
    /// a resend. Without `max_speed`, all places count as they were sent.
    #[must_use]
    pub fn doubts_places(&self) -> bool {
        self.counts_messages() && self.settings.max_speed_mps.is_some()
    }

    /// Whether a fix says that the device does not know its place.
    #[must_use]
    pub fn is_no_place(&self, fix: &Fix) -> bool {
        self.doubts_places() && fix.is_nowhere()
    }

    /// Whether a status of a device changes anything. `now_ms`: the time of its arrival.
    #[must_use]
    pub fn is_news(&self, device: &str, status: &Status, now_ms: i64) -> bool {
        self.expect_replica();
        self.counts_messages() && self.engine.is_news(device, status, now_ms)
    }

    /// Whether earlier positions of a device are stored beside its state.
    #[must_use]
    pub fn has_pages(&self, device: &str) -> bool {
        self.expect_replica();
        self.engine.page_slots(device) > 0
    }

    /// Reads the ids of the earlier positions and alarms of a device from the store of its shard.
    #[must_use]
    pub fn ids_in(store: &dyn Reads, device: &str) -> Vec<SentId> {
        let mut ids = Vec::new();
        store.scan(&keys::all_numbered(keys::IDS, device), &mut |_, page| {
            IdPage::read_into(page, &mut ids);
        });
        ids
    }

    /// The state of a device; `None` if another shard has it.
    #[must_use]
    pub fn device(&self, device: &str) -> Option<DeviceView> {
        self.expect_replica();
        self.engine.view(device)
    }

    /// The last accepted fix of a device.
    #[must_use]
    pub fn last_fix(&self, device: &str) -> Option<&Fix> {
        self.expect_replica();
        self.engine.last_fix(device)
    }

    /// The latest outliers of a device that agree with each other.
    #[must_use]
    pub fn outliers(&self, device: &str) -> &[Fix] {
        self.expect_replica();
        self.engine.outliers(device)
    }

    /// See [`meridian_geo_engine::GeoEngine::missing_up_to`].
    #[must_use]
    pub fn missing_up_to(&self, device: &str, slice: u64) -> Option<usize> {
        self.expect_replica();
        self.engine.missing_up_to(device, slice)
    }

    /// Updates the position that queries on this replica see, after a fix was suppressed. Does
    /// nothing if another shard has the device by now.
    pub fn update_last_seen(&mut self, device: &str, region: &str, fix: &Fix) {
        if matches!(self.engine.residence(device), Residence::Here { .. }) {
            self.engine.positions_mut().update(device, region, fix);
        }
    }

    /// The shard's name.
    #[must_use]
    pub fn shard(&self) -> &str {
        &self.shard
    }

    /// The log's clock, epoch milliseconds.
    #[must_use]
    pub fn now_ms(&self) -> i64 {
        self.now_ms
    }

    /// See [`log::Entry::lag_ms`], for the last entry that this run has applied.
    #[must_use]
    pub fn lag_ms(&self) -> u32 {
        self.lag_ms
    }

    /// The offset that the next event will have.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        Offset(self.events.next)
    }

    /// The oldest offset still in the event log.
    #[must_use]
    pub fn first_offset(&self) -> Offset {
        Offset(self.events.first)
    }

    /// The first offset of shard `source` that is not yet handed over to the sessions with this
    /// home shard.
    #[must_use]
    pub fn handed(&self, source: &str) -> Offset {
        Offset(self.handed.get(source).copied().unwrap_or_default())
    }

    /// The last client that has the event at offset [`ShardState::handed`], if that event is partly
    /// handed over; otherwise empty.
    #[must_use]
    pub fn handed_client(&self, source: &str) -> &str {
        self.handed_clients.get(source).map_or("", String::as_str)
    }

    /// The first offset that the destination of `sink` has not confirmed, as far as the log knows.
    #[must_use]
    pub fn sink_cursor(&self, sink: &str) -> Option<u64> {
        self.sink_cursors.get(sink).copied()
    }

    /// The latest epoch that a session here may have. Sessions that begin later get higher ones.
    #[must_use]
    pub fn latest_epoch(&self) -> SessionEpoch {
        SessionEpoch(self.next_epoch)
    }

    /// Number of changes of subscriptions by the sessions with this home shard; see
    /// [`log::Enqueue`].
    #[must_use]
    pub fn subscriptions_revision(&self) -> u64 {
        self.sessions.revision()
    }

    /// The first event of shard `source` that subscriptions newer than `revision` may match. `at`
    /// is the place of the shard in the map, and `taken_back` is as in [`log::Enqueue`].
    #[must_use]
    pub fn newer_since(
        &self,
        source: (&str, u32),
        taken_back: &[String],
        revision: u64,
    ) -> Option<Offset> {
        let since = self.sessions.newer_since(source, taken_back, revision);
        since.map(Offset)
    }

    /// The members that shared subscriptions have chosen for event `offset`, without that offset.
    pub fn choices(&self, offset: Offset) -> impl Iterator<Item = &std::sync::Arc<log::Choice>> {
        self.choices.of(offset.0)
    }

    /// Choices for events below this offset are deleted and no longer accepted.
    #[must_use]
    pub fn choices_below(&self) -> Offset {
        Offset(self.choices.below())
    }

    /// Number of the next command from this run of a node. All earlier ones are applied.
    #[must_use]
    pub fn next_of(&self, run: NodeRun) -> u64 {
        self.applied_batches.next(run)
    }

    /// The settings that `apply` uses.
    #[must_use]
    pub fn settings(&self) -> &log::Settings {
        &self.settings
    }

    /// The fences of this shard.
    #[must_use]
    pub fn fences(&self) -> &FenceStore {
        &self.fences
    }

    /// Time at which the next `Tick` is needed, if that is not after `until_ms`. Both are epoch
    /// milliseconds.
    #[must_use]
    pub fn next_due_ms(&mut self, until_ms: i64) -> Option<i64> {
        let dues = [
            self.sessions.next_due_ms(),
            self.retained.next_due_ms(),
            self.engine.first_hold().map(|(until_ms, _)| until_ms),
            self.recent_fences.next_due_ms(),
            self.engine.next_absence_ms(until_ms),
            self.engine.next_elapsed_ms(until_ms),
        ];
        let next = dues.into_iter().flatten().min();
        next.filter(|due_ms| *due_ms <= until_ms)
    }

    /// The sessions with this home shard.
    pub fn sessions(&self) -> impl Iterator<Item = &StoredSession> {
        self.sessions.iter()
    }

    /// The sessions whose client ids come after `client_id`, in order.
    pub fn sessions_after(&self, client_id: &str) -> impl Iterator<Item = &StoredSession> {
        self.sessions.after(client_id)
    }

    /// The sessions that need event logs: for references, or for a replay.
    #[must_use]
    pub fn log_readers(&self) -> LogReaders<'_> {
        LogReaders(&self.sessions)
    }

    /// The references of shared subscriptions that wait for other members.
    #[must_use]
    pub fn orphans(&self) -> &RefQueue {
        self.sessions.orphans()
    }

    /// The runs of nodes that serve sessions of this shard.
    pub fn connected_runs(&self) -> impl Iterator<Item = NodeRun> {
        self.sessions.connected_runs()
    }

    /// One session.
    #[must_use]
    pub fn session(&self, client_id: &str) -> Option<&StoredSession> {
        self.sessions.get(client_id)
    }

    /// Sequence numbers of the messages for an offline client that expired before they were sent to
    /// any connection.
    #[must_use]
    pub fn expired_of(&mut self, client_id: &str) -> Vec<u64> {
        self.sessions.expired_of(client_id, self.now_ms)
    }

    /// The ids of the wills that are not yet confirmed by the shard of their topic.
    pub fn leaving_wills(&self) -> impl Iterator<Item = log::Once> {
        self.sessions.leaving(Bound::Unbounded)
    }

    /// The same for the client ids after `client_id`, in order.
    pub fn leaving_wills_after(
        &self,
        client_id: &str,
    ) -> impl Iterator<Item = log::Once> + use<'_> {
        (self.sessions).leaving(Bound::Excluded((client_id.to_owned(), u64::MAX)))
    }

    /// The will with this id, until it is confirmed.
    #[must_use]
    pub fn leaving_will(&self, once: &log::Once) -> Option<&log::Message> {
        self.sessions.leaving_will(&once.client_id, once.epoch)
    }

    /// The exactly-once ids that await their release here: QoS 2 publications, and wills.
    pub fn names(&self) -> impl Iterator<Item = log::Once> {
        self.expect_replica();
        self.exactly_once_ids.iter(Bound::Unbounded)
    }

    /// The same for the client ids after `client_id`, in order.
    pub fn names_after(&self, client_id: &str) -> impl Iterator<Item = log::Once> + use<'_> {
        self.expect_replica();
        self.exactly_once_ids.iter(Bound::Excluded(client_id))
    }

    /// The newest connection of each client that sent commands to this shard.
    pub fn connections_after(
        &self,
        client_id: &str,
    ) -> impl Iterator<Item = &log::Connection> + use<'_> {
        self.expect_replica();
        self.connections.after(client_id)
    }

    /// Whether a publication of `client_id` awaits its release here, or a connection of the client
    /// is recorded.
    #[must_use]
    pub fn knows_client(&self, client_id: &str) -> bool {
        self.expect_replica();
        self.exactly_once_ids.knows(client_id) || self.connections.knows(client_id)
    }

    /// Whether the QoS 2 publication with this id was applied and not yet released.
    #[must_use]
    pub fn holds_name(&self, client_id: &str, epoch: u64, packet_id: u16) -> bool {
        self.expect_replica();
        self.exactly_once_ids
            .holds(client_id, epoch, u32::from(packet_id))
    }

    /// Whether the publication or will with this id was applied and not yet released.
    #[must_use]
    pub fn holds(&self, once: &log::Once) -> bool {
        self.expect_replica();
        self.exactly_once_ids
            .holds(&once.client_id, once.epoch, once.packet_id)
    }

    /// Visits the retained messages that match `filter` and are older than event `below`. `from` is
    /// the cursor to start at and the limit of topics to look at. Returns the cursor for the next
    /// call; `None` at the end.
    pub fn scan_retained(
        &self,
        filter: &TopicFilter,
        from: (Option<ScanCursor>, usize),
        below: Offset,
        now_ms: i64,
        visit: impl FnMut(&TopicName, &log::Retained) -> ControlFlow<()>,
    ) -> Option<ScanCursor> {
        self.expect_replica();
        self.retained.scan(filter, from, below.0, now_ms, visit)
    }

    /// Number of retained messages that `user` has published. The empty name stands for all clients
    /// without a user.
    #[must_use]
    pub fn retained_count_of(&self, user: &str) -> usize {
        self.expect_replica();
        self.retained.count_of(user)
    }

    /// [`ShardState::retained_count_of`] for each user that has such messages, in any order.
    pub fn retained_counts(&self) -> impl Iterator<Item = (&str, usize)> {
        self.expect_replica();
        self.retained.counts()
    }

    /// The retained messages of the first `count` users behind the name `after`.
    #[must_use]
    pub fn retained_totals_after(&self, after: &str, count: usize) -> Vec<(String, MessageTotals)> {
        self.expect_replica();
        self.retained.totals_after(after, count)
    }

    /// The retained message that a client has published to `topic`.
    #[must_use]
    pub fn retained_message(&self, topic: &TopicName) -> Option<&log::Message> {
        self.expect_replica();
        self.retained.message(topic)
    }

    /// The reported position that is retained under `topic`, and the offset after that of its
    /// event; 0 if another shard or region reported it.
    #[must_use]
    pub fn reported_position(&self, topic: &TopicName) -> Option<(&v1::EnrichedPosition, Offset)> {
        self.expect_replica();
        let (position, next) = self.retained.reported(topic)?;
        Some((position, Offset(next)))
    }

    /// The topics with retained messages from `first` on, each with its message if a user has
    /// published it.
    pub fn retained_from(
        &self,
        first: &str,
    ) -> impl Iterator<Item = (&TopicName, Option<&log::Message>)> {
        self.expect_replica();
        self.retained.owned_from(first)
    }

    /// Number and bytes of the retained messages and of the messages in the sessions' queues.
    #[must_use]
    pub fn kept(&self) -> MessageTotals {
        self.retained.kept() + self.sessions.kept()
    }

    /// How many messages are retained.
    #[must_use]
    pub fn retained_count(&self) -> usize {
        self.retained.len()
    }

    /// The last position of every device of the shard.
    #[must_use]
    pub fn positions(&self) -> &PositionCache {
        self.expect_replica();
        self.engine.positions()
    }

    /// Devices inside fence `id` now, from the first name after `after`; see
    /// [`PositionCache::page`].
    #[must_use]
    pub fn positions_in_fence(
        &self,
        keys: &KeySelection,
        id: &str,
        after: &str,
        limit: usize,
        visits: usize,
    ) -> AreaPage {
        self.expect_replica();
        let Some((_, fence)) = self.fences.get(id) else {
            return AreaPage::default();
        };
        let area = Area::Fence(fence);
        self.engine
            .positions()
            .page_among(keys, area, after, limit, visits)
    }
}
