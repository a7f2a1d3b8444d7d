//! One shard on one replica, and the effect of each command on it.
//!
//! `log ─► **apply** ─► effects`. All durable state is written through `writes`, some rows only by
//! [`ShardState::save_rows`]. [`ShardState::restore`] reads it after a restart.

mod check;
mod crossing;
mod excerpt;
mod excerpt_streams;
mod expiry;
mod fence_change;
mod fixes;
mod forget;
mod history;
mod history_work;
mod holds;
mod homes;
mod messages;
mod outline;
mod prefetch;
mod presence;
mod queues;
mod recording;
mod region;
mod saving;
mod settings;
mod stored_devices;
mod view;

use std::collections::BTreeMap;

pub use excerpt_streams::ExcerptNews;
use meridian_geo_engine::GeoEngine;
pub use prefetch::{PREFETCHED_MAX, PREFETCHED_MIN};
use prost::Message as _;
use settings::default_settings;
pub use stored_devices::for_each_stored_device;

use crate::applied_batches::AppliedBatches;
use crate::choices::Choices;
use crate::connections::Connections;
use crate::effect::{Applied, Effect, Reply};
use crate::engine_rules::judging_engine;
use crate::event::EventLog;
use crate::exactly_once_ids::ExactlyOnceIds;
use crate::fence_journal::FenceJournal;
use crate::fences::{FenceCatalog, FenceStore};
use crate::history::HistoryDays;
use crate::keys;
use crate::leader_terms::LeaderTerms;
use crate::log::command::Body;
use crate::log::{self};
use crate::prepared_fences::{FenceCommand, PreparedFences};
use crate::recent_fences::RecentFences;
use crate::regions::RegionMetadata;
use crate::retained::RetainedMessages;
use crate::session::StoredSessions;
use crate::store::{Reads, Writes};

/// The effects of a reported position: its message, its result, its event, and perhaps an alert.
const EFFECTS_OF_FIX: usize = 4;

/// A shard's state.
pub struct ShardState {
    shard: String,
    /// The log's clock.
    now_ms: i64,
    /// See [`log::Entry::lag_ms`], for the entry that is being applied.
    lag_ms: u32,
    /// The same for [`log::Entry::absence_delay_ms`].
    absence_delay_ms: u32,
    events: EventLog,
    next_epoch: u64,
    settings: log::Settings,
    /// By source shard: the first offset that is not yet handed over to the sessions with this home
    /// shard.
    handed: BTreeMap<String, u64>,
    /// By source shard, if the event at that offset is partly handed over: the last client that has
    /// it.
    handed_clients: BTreeMap<String, String>,
    pause: Option<log::HandoverPause>,
    /// By sink without a cursor at its destination: the first offset that the destination has not
    /// confirmed.
    sink_cursors: BTreeMap<String, u64>,
    applied_batches: AppliedBatches,
    fences: FenceStore,
    fence_journal: FenceJournal,
    recent_fences: RecentFences,
    /// Set while devices are reviewed.
    fence_change: Option<log::FenceChange>,
    engine: GeoEngine,
    sessions: StoredSessions,
    pointers: homes::HomePointers,
    excerpt_streams: excerpt_streams::ExcerptStreams,
    retained: RetainedMessages,
    exactly_once_ids: ExactlyOnceIds,
    connections: Connections,
    leader_terms: LeaderTerms,
    regions: RegionMetadata,
    choices: Choices,
    /// See [`log::Enqueue`].
    erasures: u64,
    /// Set from the first settings with rules for the history on.
    history: Option<log::HistoryMeta>,
    days: HistoryDays,
    work: history_work::HistoryWork,
    /// See [`ShardState::replaced_rows`].
    replaced_rows: usize,
    is_outline: bool,
}

impl ShardState {
    /// Restores the state that `store` holds. An empty store gives a new shard.
    #[must_use]
    pub fn restore(shard: &str, catalog: FenceCatalog, store: &dyn Reads) -> Self {
        let mut meta = log::ShardMeta::default();
        store.scan(keys::META, &mut |_, value| {
            if let Ok(found) = log::ShardMeta::decode(value) {
                meta = found;
            }
        });
        let (fence_journal, fences) = FenceJournal::restore(store, meta.fences_revision, catalog);
        let regions = RegionMetadata::restore(&meta);
        let mut retained = RetainedMessages::restore(store);
        retained.leave_where(|topic| regions.is_topic_sealed(topic));
        let settings = meta.settings.unwrap_or_else(default_settings);
        let mut engine = judging_engine(&settings);
        engine.set_presence_rules(presence::rules(&settings));
        engine.set_proximity(settings.proximity_m);
        engine.set_fences(fences.index());
        engine.set_fence_change(meta.fence_change.as_ref().map(fence_change::from_log));
        let mut work = history_work::HistoryWork::default();
        store.scan(keys::DEVICE, &mut |key, value| {
            if let Some(device) = keys::name(keys::DEVICE, key) {
                // No replica can read a state that this version cannot read. The device is then
                // unknown.
                let _unknown = engine.restore_device(device, value);
                work.note_stored(device, &engine);
                let region = engine.region_of(device);
                if region.is_some_and(|region| regions.is_sealed(region, device)) {
                    engine.set_aside(device);
                }
            }
        });
        ShardState {
            shard: shard.to_owned(),
            now_ms: meta.now_ms,
            lag_ms: 0,
            absence_delay_ms: 0,
            events: EventLog {
                first: meta.first_offset,
                next: meta.next_offset,
            },
            next_epoch: meta.next_epoch,
            settings,
            handed: meta.handed.into_iter().collect(),
            handed_clients: meta.handed_clients,
            pause: meta.pause,
            sink_cursors: meta.sink_cursors,
            applied_batches: AppliedBatches::restore(meta.origins),
            fences,
            fence_journal,
            recent_fences: RecentFences::restore(store),
            fence_change: meta.fence_change,
            engine,
            sessions: StoredSessions::restore(store, meta.subscriptions_revision),
            pointers: homes::HomePointers::restore(store, meta.revoked_pointer_epoch),
            excerpt_streams: BTreeMap::new(),
            retained,
            exactly_once_ids: ExactlyOnceIds::restore(store),
            connections: Connections::restore(store),
            leader_terms: LeaderTerms::restore(store),
            regions,
            choices: Choices::restore(store, meta.choices_below),
            erasures: meta.erasures,
            history: meta.history,
            days: HistoryDays::restore(store),
            work,
            replaced_rows: 0,
            is_outline: false,
        }
    }

    /// Applies one entry. Returns the replies to its commands in their order, and adds the effects
    /// in the order of the log. Commands that were applied before, because their node sent them
    /// twice, are skipped.
    ///
    /// Never fails: every admitted entry can be applied.
    pub fn apply(
        &mut self,
        entry: log::Entry,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Applied {
        let applied = self.apply_prepared(entry, None, writes, effects);
        self.save_rows(usize::MAX, writes);
        applied
    }

    /// Like [`ShardState::apply`], but leaves [unsaved rows](ShardState::save_rows). `fences` has
    /// the change that [`take_only_fences`] took out of the entry, if it did. The caller writes it
    /// afterwards, when the state is unlocked.
    ///
    /// [`take_only_fences`]: crate::take_only_fences
    pub fn apply_prepared(
        &mut self,
        entry: log::Entry,
        mut fences: Option<&mut PreparedFences>,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Applied {
        self.now_ms = self.now_ms.max(entry.proposed_at_ms);
        self.lag_ms = entry.lag_ms;
        self.absence_delay_ms = entry.absence_delay_ms;
        self.days.begin(self.now_ms);
        let admitted = self.applied_batches.admit(&entry);
        let first = entry.first + admitted.start as u64;
        let mut replies = Vec::with_capacity(admitted.len());
        effects.reserve(EFFECTS_OF_FIX * admitted.len());
        let mut commands = entry.commands;
        let mut commands = commands.drain(admitted);
        while commands.len() > 0 {
            self.prefetch(commands.as_slice());
            for command in commands.by_ref().take(PREFETCHED_MAX) {
                replies.push(match &mut fences {
                    Some(fences) => self.make_fence_change(fences),
                    None => self.command(command, writes, effects),
                });
            }
        }
        self.days.save(writes);
        writes.put(keys::META, &self.meta().encode_to_vec());
        Applied { first, replies }
    }

    fn command(
        &mut self,
        command: log::Command,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        if let Some(connection) = &command.connection
            && self.connections.is_outdated(connection, writes)
        {
            return Reply::Stale;
        }
        if self.sessions.is_late_park(&command) {
            return Reply::Stale;
        }
        let connection = command.connection;
        let reply = match command.body {
            // Messages and fixes write no rows of sessions.
            Some(body)
                if !self.excerpt_streams.is_empty()
                    && !matches!(body, Body::Fixes(_) | Body::Publish(_)) =>
            {
                self.carry_out_for_streams(body, writes, effects)
            }
            Some(body) => self.carry_out(body, writes, effects),
            // A command of a newer version. `raft` stops a node that does not know it.
            None => Reply::Done,
        };
        for queued in self.sessions.take_returned() {
            self.returned(queued, writes, effects);
        }
        effects.extend(self.sessions.take_orphan_news().then_some(Effect::Orphaned));
        match reply {
            Reply::Moved(moved) => Reply::Moved(Box::new(log::Command {
                connection,
                ..*moved
            })),
            reply => reply,
        }
    }

    fn carry_out(
        &mut self,
        body: Body,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        match body {
            Body::Publish(publish) => self.publish(publish, writes, effects),
            Body::Fixes(fixes) => self.fixes(fixes, writes, effects),
            Body::LastSeen(seen) => self.last_seen(&seen, writes),
            Body::Tick(tick) => self.tick(tick, writes, effects),
            Body::OpenSession(open) => self.open_session(open, writes, effects),
            Body::CloseSession(close) => self.close_session(&close, writes, effects),
            Body::EndSession(end) => self.sessions.discard(&end, writes, effects),
            Body::PointToHome(pointer) => self.point_to_home(pointer, writes),
            Body::RevokePointers(revoke) => self.revoke_pointers(revoke.upto_epoch),
            Body::DeletePointers(delete) => self.delete_pointers(&delete, writes),
            Body::Subscribe(subscribe) => self.subscribe(&subscribe, writes, effects),
            Body::Unsubscribe(gone) => self.sessions.unsubscribe(&gone, writes, effects),
            Body::Enqueue(enqueue) => self.enqueue(enqueue, writes, effects),
            Body::Settle(settle) => self.sessions.settle(&settle, writes, effects),
            Body::Release(release) => self.release(&release, writes),
            Body::Forget(forget) => self.forget(&forget, writes),
            Body::PutFences(put) => self.put_fences(FenceCommand::Put(put), writes),
            Body::AttachedFences(put) => self.put_fences(FenceCommand::Attached(put), writes),
            Body::WillPublished(done) => {
                self.sessions.will_published(&done, writes);
                Reply::Done
            }
            Body::Settings(settings) => self.set_settings(settings),
            Body::ClearRetained(clear) => self.clear_retained(clear, writes, effects),
            Body::MoveSinkCursors(moved) => self.move_sink_cursors(moved),
            Body::SealRegion(seal) => self.seal_region(seal),
            Body::ImportRegion(import) => self.import_region(import, writes, effects),
            Body::DropRegion(drop) => self.drop_records(&drop, writes),
            Body::CloseRegion(close) => self.close_region(close),
            Body::DevicesLeft(left) => self.devices_left(&left, writes),
            Body::Choose(choose) => {
                self.choices.choose(choose, writes);
                Reply::Done
            }
            // Its events are not read any more.
            Body::Returned(queued) if self.is_closed() => moved(Body::Returned(queued)),
            Body::Returned(queued) => {
                self.returned(queued, writes, effects);
                Reply::Done
            }
            Body::ReleaseDevice(release) => self.release_device(&release, writes),
            Body::TakeDevice(take) => self.take_device(take, writes, effects),
            Body::SettleDevice(settle) => self.settle_device(&settle, writes, effects),
            Body::SetRegion(set) => self.set_region(set, writes, effects),
            Body::ForgetDevices(forget) => self.forget_devices(&forget, writes, effects),
            Body::ReviewDevices(review) => self.review_devices(&review, writes, effects),
            Body::EraseEvents(erase) => {
                self.events.erase(&erase.events, writes, effects);
                Reply::Done
            }
            Body::EraseQueued(erase) => self.erase_queued(&erase, writes),
            Body::Repair(repair) => self.repair(*repair, writes, effects),
            Body::CloseFigures(close) => self.close_figures(close, writes, effects),
            Body::ChangeHistory(change) => self.change_history(change, writes),
            Body::ExpireRefs(expire) => self.expire_refs(expire, writes, effects),
            Body::Reassign(reassign) => self.reassign(reassign, writes, effects),
            Body::MemberAway(away) => self.sessions.member_away(away, writes, effects),
            Body::AdvanceReplay(advance) => self.advance_replay(advance, writes, effects),
        }
    }

    fn tick(
        &mut self,
        tick: log::Tick,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        self.expire_at_tick(writes, effects);
        self.expire_holds(writes, effects);
        self.append_absence_alerts(writes, effects);
        self.append_elapsed_alerts(writes, effects);
        self.events.purge_below(tick.purge_events_below, writes);
        Reply::Done
    }

    /// Deletes the exactly-once id of a publication.
    fn release(&mut self, release: &log::Release, writes: &mut dyn Writes) -> Reply {
        let once = release.once.as_ref();
        let known = once.is_some_and(|once| self.exactly_once_ids.release(once, writes));
        if known { Reply::Done } else { Reply::Stale }
    }

    /// Deletes the exactly-once ids and the connections of a client's ended sessions.
    fn forget(&mut self, forget: &log::Forget, writes: &mut dyn Writes) -> Reply {
        let log::Forget { client_id, epoch } = forget;
        self.exactly_once_ids.forget(client_id, *epoch, writes);
        self.connections.forget(client_id, *epoch, writes);
        Reply::Done
    }

    fn move_sink_cursors(&mut self, moved: log::MoveSinkCursors) -> Reply {
        for (sink, next) in moved.next {
            let cursor = self.sink_cursors.entry(sink).or_default();
            *cursor = next.max(*cursor);
        }
        Reply::Done
    }

    fn meta(&self) -> log::ShardMeta {
        let mut meta = log::ShardMeta {
            now_ms: self.now_ms,
            next_offset: self.events.next,
            first_offset: self.events.first,
            fences_revision: self.fences.revision,
            next_epoch: self.next_epoch,
            settings: Some(self.settings),
            handed: self
                .handed
                .iter()
                .map(|(shard, offset)| (shard.clone(), *offset))
                .collect(),
            handed_clients: self.handed_clients.clone(),
            sink_cursors: self.sink_cursors.clone(),
            origins: self.applied_batches.records().collect(),
            subscriptions_revision: self.sessions.revision(),
            choices_below: self.choices.below(),
            fence_change: self.fence_change.clone(),
            erasures: self.erasures,
            history: self.history,
            pause: self.pause,
            revoked_pointer_epoch: self.revoked_pointer_epoch(),
            ..Default::default()
        };
        self.regions.save(&mut meta);
        meta
    }
}

/// Returns a command to its proposer, because another shard is responsible for it.
fn moved(body: Body) -> Reply {
    Reply::Moved(Box::new(log::Command {
        body: Some(body),
        connection: None,
    }))
}
