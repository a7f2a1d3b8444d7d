//! Frees the old events of a shard that queues refer to.
//!
//! `queues ─► **ref expiry** ─► ExpireRefs in the home shards ─► retention`, on the shard's leader.
//!
//! A short queue gets copies of its messages as soon as the log would drop them, so a session with
//! five alarms does not keep millions of positions. A long queue keeps the log up to the quota of
//! unread events. Beyond it, the queue gets as many copies as it has room for, and loses the rest.

use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_base::runtime::{self, join_all};
use meridian_shard::{EventRef, Offset, Reply, log, message_bytes};

use super::backlog_budget::COPY_OVERHEAD_BYTES;
use super::dispatch::Dispatch;
use super::homes::subscribed_homes;
use super::lag_alarm::LagAlarm;
use super::queue_fill::QueueFill;
use super::stuck_homes::StuckHomes;
use crate::shards::{
    CommandRefusal, EventLimits, Retention, SessionBounds, Shard, Shards, Unanswered,
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Copies in one command, and the size of their events.
const COPIES_MAX: u64 = 1024;
const COPIES_BYTES_MAX: u64 = 512 << 10;
/// Sessions of one home whose commands are on their way at the same time.
const SESSIONS_MAX: usize = 64;
/// The alarm looks at so many sessions of a home for each limit: those that are nearest to it.
const WATCHED_MAX: usize = 100;

/// Keeps [`Shard::referred_from`] of `source` current, for ever.
pub(super) async fn run(
    shards: &Shards,
    dispatch: &Dispatch,
    source: &Shard,
    limits: EventLimits,
    mut alarm: LagAlarm,
) {
    let mut retention = Retention::for_sessions(limits);
    let mut expiry = RefExpiry {
        shards,
        dispatch,
        source,
        bounds: SessionBounds::default(),
        stuck: StuckHomes::default(),
    };
    loop {
        dispatch
            .offline_queue
            .budget
            .measure(&subscribed_homes(shards, &dispatch.subscriptions));
        runtime::sleep_interval(POLL_INTERVAL).await;
        let Some(now_ms) = source.leader.now_ms() else {
            continue;
        };
        expiry.stuck.update(shards, source);
        let Some(oldest) = expiry.hold_log() else {
            alarm.report(&source.name, &[], &[]);
            continue;
        };
        match retention.session_bounds(source, oldest, now_ms) {
            Ok(bounds) => expiry.bounds = bounds,
            Err(error) => {
                tracing::error!(shard = source.name, %error, "Could not read the event log: keeping all events for sessions");
                continue;
            }
        }
        // The shard is being removed, with all its events.
        if let Some(end) = source.state.lock().closed_at() {
            expiry.bounds.spare_below = end.0;
        }
        expiry.report_lag(&mut alarm);
        expiry.free_events().await;
    }
}

#[derive(Debug, thiserror::Error)]
enum ExpiryError {
    #[error(transparent)]
    Events(#[from] Unanswered),
    #[error(transparent)]
    Home(#[from] CommandRefusal),
}

struct RefExpiry<'a> {
    shards: &'a Shards,
    dispatch: &'a Dispatch,
    source: &'a Shard,
    bounds: SessionBounds,
    stuck: StuckHomes,
}

/// The next command for one session.
struct ExpiryPlan {
    command: log::ExpireRefs,
    /// The oldest event that the queue refers to.
    oldest: Offset,
    /// The references that become copies, as far as `room_bytes` allows.
    copied: Vec<(u64, EventRef)>,
    room_bytes: u64,
}

impl RefExpiry<'_> {
    /// Tells the retention which events must stay. Returns the oldest one that is needed.
    fn hold_log(&self) -> Option<u64> {
        let name = &self.source.name;
        // Read before the queues: references that are added later are to events from here on.
        let mut held = self.source.handed_over.load(Ordering::Acquire);
        let mut oldest = None;
        // A home that is stuck or cut off keeps the log only up to the quota, like a long queue.
        let is_away = |home: &Shard| {
            let cursor = || home.state.lock().handed(name);
            home.may_miss_subscribers()
                || home.is_down() && self.stuck.contains(home.index, cursor())
        };
        if self
            .shards
            .iter()
            .any(|home| is_away(home) && self.shards.may_have_sessions(home))
        {
            oldest = Some(Offset(held));
            held = self.source.given_up.give_up(held, self.bounds.lost_below);
        }
        for home in subscribed_homes(self.shards, &self.dispatch.subscriptions) {
            let (is_down, state) = (home.is_down(), home.state.lock());
            let is_stuck = is_down && self.stuck.contains(home.index, state.handed(name));
            let mut note = |offset: Option<_>| oldest = offset.into_iter().chain(oldest).min();
            note(state.orphans().oldest_offset(name));
            let readers = state.log_readers();
            note(readers.oldest_offset(name));
            let mut replaying = readers.replaying();
            let is_awaited = replaying.any(|it| it.awaits_shard(name, self.source.index.0.into()));
            note(is_awaited.then_some(Offset(0)));
            // The connections of a stuck home find out that their events are gone.
            let referred = readers.oldest_referred(name).filter(|_| !is_stuck);
            held = referred.map_or(held, |it| held.min(it.0));
        }
        // Replays and orphans notice by themselves that their events are gone.
        let held = oldest.map_or(held, |it| held.min(it.0.max(self.bounds.lost_below)));
        self.source.referred_from.store(held, Ordering::Release);
        oldest.map(|oldest| oldest.0)
    }

    fn report_lag(&self, alarm: &mut LagAlarm) {
        let (name, bounds) = (&self.source.name, self.bounds);
        let (mut near, mut losing) = (Vec::new(), Vec::new());
        let (copies_max, lengths) = (self.copies_max(), self.dispatch.offline_queue.lengths());
        for home in subscribed_homes(self.shards, &self.dispatch.subscriptions) {
            let state = home.state.lock();
            for session in state.log_readers().furthest_behind(name, WATCHED_MAX) {
                let oldest = session.oldest_offset(name).map_or(u64::MAX, |it| it.0);
                let client_id = || session.record.client_id.clone();
                let needs_log =
                    session.queue_len() > copies_max || !session.record.replays.is_empty();
                let fill = lengths.fill(session, state.settings().queue_bytes_max);
                let is_near = fill >= QueueFill::Near || needs_log && oldest < bounds.near_below;
                near.extend(is_near.then(client_id));
                let loses = fill == QueueFill::Full || needs_log && oldest < bounds.lost_below;
                losing.extend(loses.then(client_id));
            }
        }
        alarm.report(name, &near, &losing);
    }

    async fn free_events(&self) {
        let homes = subscribed_homes(self.shards, &self.dispatch.subscriptions);
        let had_due = join_all(homes.into_iter().map(|home| self.free_events_in(home))).await;
        if had_due.contains(&true) {
            self.hold_log();
        }
    }

    /// Returns whether a session of `home` has referred to events that the log can spare.
    async fn free_events_in(&self, home: &Shard) -> bool {
        let (name, mut last) = (&self.source.name, None::<(Offset, String)>);
        while !home.is_down() {
            let mut due = {
                let state = home.state.lock();
                let after = last.as_ref().map(|(oldest, id)| (*oldest, id.as_str()));
                let readers = state.log_readers().referring_to(name, after);
                let due = readers.take_while(|(oldest, _)| oldest.0 < self.bounds.spare_below);
                let due = due.map(|(oldest, it)| (oldest, it.record.client_id.clone()));
                Vec::from_iter(due.take(SESSIONS_MAX))
            };
            let expire = async |client: &str| {
                if let Err(error) = self.expire(home, client).await {
                    tracing::debug!(shard = name, client, %error, "Could not free old events of a session yet");
                }
            };
            join_all(due.iter().map(|(_, client)| expire(client))).await;
            let is_full = due.len() == SESSIONS_MAX;
            last = due.pop().or(last);
            if !is_full {
                break;
            }
            // Long queues need no command, so their pages would follow each other without a pause.
            tokio::task::yield_now().await;
        }
        last.is_some()
    }

    /// The length up to which a queue gets copies although the log could keep its events.
    fn copies_max(&self) -> u64 {
        match self.dispatch.memory.is_short() {
            true => 0,
            false => self.dispatch.offline_queue.messages_max(),
        }
    }

    async fn expire(&self, home: &Shard, client_id: &str) -> Result<(), ExpiryError> {
        while let Some(mut plan) = self.plan(home, client_id) {
            self.copy(&mut plan).await?;
            let (mut command, first) = (plan.command, self.source.state.lock().first_offset());
            // Events are lost only when no further copy has room.
            if !command.copies.is_empty() {
                command.lost_below = 0;
            } else if command.lost_below == 0 {
                break;
            } else if plan.oldest < first {
                // These events were deleted while the home was down. Later ones can still become
                // copies, also those that a handover is adding at this moment.
                command.lost_below = command.lost_below.min(first.0);
            }
            if home
                .propose(log::command::Body::ExpireRefs(command))
                .await?
                != Reply::Done
            {
                break;
            }
        }
        Ok(())
    }

    fn plan(&self, home: &Shard, client_id: &str) -> Option<ExpiryPlan> {
        let (name, bounds, state) = (&self.source.name, self.bounds, home.state.lock());
        let session = state.session(client_id)?;
        let copy_below = match session.queue_len() <= self.copies_max() {
            true => bounds.spare_below,
            false => bounds.lost_below,
        };
        let oldest = (session.refs.oldest_offset(name)).filter(|it| it.0 < copy_below)?;
        let offline_queue = &self.dispatch.offline_queue;
        let mut room = offline_queue
            .messages_max()
            .saturating_sub(session.queue.len() as u64);
        let mut room_bytes = (state.settings().queue_bytes_max).saturating_sub(session.queue_bytes);
        if self.dispatch.memory.is_short() {
            let share = offline_queue.budget.room_for_copies(session);
            (room, room_bytes) = (room.min(share / COPY_OVERHEAD_BYTES), room_bytes.min(share));
        }
        let count = room.min(COPIES_MAX) as usize;
        let mut copied = session
            .refs
            .oldest_where(name, count, |_, kind| !kind.recalled);
        copied.retain(|(_, event)| event.offset.0 < copy_below);
        let is_losing = oldest.0 < bounds.lost_below;
        let command = log::ExpireRefs {
            client_id: client_id.to_owned(),
            session_epoch: session.record.epoch,
            source: name.clone(),
            lost_below: if is_losing { bounds.lost_below } else { 0 },
            erasures: state.erasures(),
            ..Default::default()
        };
        Some(ExpiryPlan {
            command,
            oldest,
            copied,
            room_bytes,
        })
    }

    /// Adds the first copies to the command.
    async fn copy(&self, plan: &mut ExpiryPlan) -> Result<(), Unanswered> {
        let offsets: Vec<u64> = plan.copied.iter().map(|(_, it)| it.offset.0).collect();
        if offsets.is_empty() {
            return Ok(());
        }
        let events = self
            .shards
            .events_at(self.source, offsets, COPIES_BYTES_MAX)
            .await?;
        for ((seq, wanted), (_, event)) in plan.copied.iter().zip(events) {
            let Some(event) = event.filter(|event| wanted.means(event)) else {
                continue;
            };
            let message = (self.dispatch.subscriptions).message_of(&event, wanted.kind.protobuf);
            let message = message.map(|message| message.to_message());
            let bytes = message.as_ref().map_or(0, message_bytes);
            let Some(left) = plan.room_bytes.checked_sub(bytes) else {
                break;
            };
            plan.room_bytes = left;
            plan.command.copies.insert(*seq, wanted.to_copy(message));
        }
        Ok(())
    }
}
