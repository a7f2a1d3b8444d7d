//! The place of this node in the events of a shard of which it has no replica.
//!
//! `source ─► **feed** ─► effects, tail`. The head of the tail is the cursor: all wanted events
//! below it are delivered. It moves only under the lock of the feed, and subscriptions are placed
//! under the same lock, so each one begins between two answers of a source.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_proto::cluster::v1;
use meridian_shard::{Offset, log};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Shard;
use super::selection::EventSelection;

/// The feed of one shard. Locked before the state.
#[derive(Default)]
pub(crate) struct EventFeed {
    state: Mutex<FeedState>,
    /// Wakes the task that asks the sources.
    pub(crate) changed: Notify,
}

/// Progress of the search for the subscriptions that need events of the shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum SurveyStage {
    #[default]
    Needed,
    Running,
    Done,
}

#[derive(Default)]
struct FeedState {
    /// The events that subscriptions need, or have needed since the last survey.
    subscribed: EventSelection,
    /// Those that were added since the last survey began.
    added: EventSelection,
    /// The cursor rests until the first survey is done.
    survey: SurveyStage,
    /// The number of readers of the tail with each selection.
    watches: BTreeMap<EventSelection, usize>,
    /// Whether the cursor was taken from the log. Until then it is 0, even if the log is long.
    is_anchored: bool,
    /// The cursor must reach this offset without a wait for wanted events.
    until: Option<Offset>,
    /// The highest end of the log that a replica has named.
    known_end: Option<Offset>,
    /// The cursor and the outline rest, so that a new replica can catch up with them.
    is_held: bool,
}

impl FeedState {
    fn wanted(&self) -> EventSelection {
        let watched = self.watches.keys();
        watched.fold(self.subscribed, |all, watched| all | *watched)
    }

    fn may_move(&self, shard: &Shard) -> bool {
        !shard.has_replica() && self.survey == SurveyStage::Done && !self.is_held
    }

    /// Moves the cursor as far as no source is needed for that.
    fn settle(&mut self, shard: &Shard) {
        let (Some(until), cursor) = (self.until, shard.tail.head()) else {
            return;
        };
        self.is_anchored |= until <= cursor;
        if !self.may_move(shard) {
            return;
        }
        if self.wanted() == EventSelection::NONE {
            self.advance(shard, Vec::new(), until.max(cursor));
        } else if !self.is_anchored {
            // Nothing says which of these events came after the subscriptions.
            self.skip(shard, until);
        }
        self.is_anchored = true;
    }

    /// Delivers the wanted events from the cursor on and below `upto`.
    fn advance(&self, shard: &Shard, events: Vec<(Offset, Arc<log::Event>)>, upto: Offset) {
        shard.machine.effects.followed(&events, upto);
        if self.watches.is_empty() {
            return shard.tail.restart_at(upto);
        }
        let (mut events, empty) = (events.into_iter().peekable(), Arc::<log::Event>::default());
        let all = (shard.tail.head().0..upto.0).map(Offset).map(|offset| {
            let event = events.next_if(|(next, _)| *next == offset);
            event.unwrap_or_else(|| (offset, Arc::clone(&empty)))
        });
        shard.tail.push(all);
    }

    /// Moves the cursor over events that were wanted, and ends the subscribers that miss them.
    /// Readers of the tail notice the gap themselves.
    fn skip(&self, shard: &Shard, to: Offset) {
        if self.subscribed != EventSelection::NONE {
            shard.machine.effects.skipped();
        }
        shard.machine.effects.followed(&[], to);
        shard.tail.restart_at(to);
    }
}

impl EventFeed {
    pub(super) fn end_watch(&self, selection: EventSelection) {
        let watches = &mut self.state.lock().watches;
        watches.entry(selection).and_modify(|count| *count -= 1);
        watches.retain(|_, count| *count > 0);
    }

    fn add(&self, state: &mut FeedState, selection: EventSelection) {
        if !state.wanted().covers(selection) {
            self.changed.notify_one();
        }
        state.subscribed |= selection;
        state.added |= selection;
    }

    /// Follows these events from the cursor on.
    pub(crate) fn want(&self, selection: EventSelection) {
        self.add(&mut self.state.lock(), selection);
    }

    pub(crate) fn wants(&self, selection: EventSelection) -> bool {
        self.state.lock().wanted().covers(selection)
    }

    /// The subscriptions are searched from now on.
    pub(crate) fn begin_survey(&self) {
        let mut state = self.state.lock();
        state.added = EventSelection::NONE;
        if state.survey == SurveyStage::Needed {
            state.survey = SurveyStage::Running;
        }
    }

    /// Whether the answer to `query` would be of no use, or may come late.
    pub(crate) fn outdates(&self, query: &v1::FollowQuery) -> bool {
        let state = self.state.lock();
        let is_urgent = state.until > Some(Offset(query.from));
        // A query with a goal is left alone. Otherwise, a stream of new goals would end each one.
        is_urgent && query.until <= query.from
            || !EventSelection::of_query(query).covers(state.wanted())
    }
}

impl Shard {
    /// Whether this node knows from which event on it could serve a new subscription.
    #[must_use]
    pub fn has_event_cursor(&self) -> bool {
        self.has_replica() || self.feed.state.lock().is_anchored
    }

    /// A replica that answers this node must have the events below this offset.
    #[must_use]
    pub fn known_end(&self) -> Offset {
        let named = self.feed.state.lock().known_end;
        named.unwrap_or(Offset(0)).max(self.tail.head())
    }

    /// Records that a replica has the events below `end`.
    pub(crate) fn note_end(&self, end: Offset) {
        let mut state = self.feed.state.lock();
        state.known_end = state.known_end.max(Some(end));
    }

    /// The log has the events below `end`: brings the cursor there soon.
    pub(crate) fn expect_events(&self, end: Offset) {
        let mut state = self.feed.state.lock();
        let is_new = Some(end) > state.until;
        state.until = state.until.max(Some(end));
        state.settle(self);
        // The reader repeats the end of a pending outline after each wake-up. It must not wake
        // itself with that.
        if is_new && end > self.tail.head() {
            self.feed.changed.notify_one();
        }
    }

    /// Whether subscribers may wait for some of these events.
    pub(crate) fn may_follow(&self, selection: EventSelection) -> bool {
        let state = self.feed.state.lock();
        state.survey != SurveyStage::Done || state.subscribed.overlaps(selection)
    }

    /// Calls `place` with the offset of the next event that this node delivers, and delivers none
    /// meanwhile. From that offset on, this node gets the events of `selection`.
    pub(crate) fn at_next_event(
        &self,
        selection: impl FnOnce() -> EventSelection,
        place: impl FnOnce(Offset),
    ) -> Offset {
        let mut feed = self.feed.state.lock();
        let replica = self.replica();
        let next = match &replica {
            Some(state) => state.next_offset(),
            None => {
                self.feed.add(&mut feed, selection());
                self.tail.head()
            }
        };
        place(next);
        next
    }

    /// Returns the offset from which the tail gets these events, until [`EventFeed::end_watch`].
    pub(super) fn begin_watch(&self, selection: EventSelection) -> Offset {
        let mut state = self.feed.state.lock();
        *state.watches.entry(selection).or_default() += 1;
        self.feed.changed.notify_one();
        self.tail.head()
    }

    /// Ends [`EventFeed::begin_survey`]. The subscriptions need the events in `found`.
    pub(crate) fn end_survey(&self, found: EventSelection) {
        let mut state = self.feed.state.lock();
        if state.survey == SurveyStage::Running {
            state.survey = SurveyStage::Done;
            // Subscriptions that are older than the shard get all its events.
            state.is_anchored |= found != EventSelection::NONE;
        }
        state.subscribed = found | state.added;
        state.settle(self);
        self.feed.changed.notify_one();
    }

    /// The next query for a source, if one is needed.
    pub(crate) fn follow_query(&self) -> Option<v1::FollowQuery> {
        let mut state = self.feed.state.lock();
        state.settle(self);
        let wanted = state.wanted();
        let follows = state.may_move(self) && state.is_anchored && wanted != EventSelection::NONE;
        follows.then(|| v1::FollowQuery {
            from: self.tail.head().0,
            until: state.until.map_or(0, |until| until.0),
            ..wanted.to_query()
        })
    }

    /// Delivers the events in `answer`, if `query` still begins at the cursor, and selects all
    /// wanted events.
    pub(crate) fn take_followed(&self, query: &v1::FollowQuery, answer: v1::FollowAnswer) {
        let state = self.feed.state.lock();
        let is_current = state.may_move(self)
            && query.from == self.tail.head().0
            && EventSelection::of_query(query).covers(state.wanted());
        if is_current && answer.is_purged {
            state.skip(self, Offset(answer.end));
        } else if is_current && answer.upto > query.from {
            state.advance(self, from_numbered(answer.events), Offset(answer.upto));
        }
    }

    /// Shows the outline in `report` if the events before it are delivered, so that a region does
    /// not move on while older messages for subscribers are on their way. Returns whether it does.
    pub(crate) fn show_outline_behind(&self, end: Offset, report: &v1::ShardReport) -> bool {
        let state = self.feed.state.lock();
        let is_due = !state.is_held && self.tail.head() >= end;
        if is_due {
            self.show_outline(report);
        }
        is_due
    }

    /// One attempt to go on from the end of the replica's events with those of a source.
    pub(crate) fn hand_events_to_source(&self) -> bool {
        let mut state = self.feed.state.lock();
        if !self.has_replica() {
            return true;
        }
        let is_aside = self.set_replica_aside();
        if is_aside {
            (state.survey, state.is_anchored) = (SurveyStage::Needed, true);
        }
        is_aside
    }

    /// One attempt to go on from the cursor with the events that the replica has kept since
    /// `kept_from`. The cursor waits for the replica until [`Shard::release_event_cursor`].
    pub(crate) fn hand_events_to_replica(&self, kept_from: Offset) -> bool {
        let mut state = self.feed.state.lock();
        let cursor = self.tail.head();
        // After a snapshot, the replica keeps its events from a later offset on.
        if std::mem::replace(&mut state.is_held, cursor >= kept_from) && cursor < kept_from {
            self.feed.changed.notify_one();
        }
        state.is_held && self.use_replica(Some(cursor))
    }

    pub(crate) fn release_event_cursor(&self) {
        self.feed.state.lock().is_held = false;
        self.feed.changed.notify_one();
    }
}

pub(super) fn from_numbered(events: Vec<v1::NumberedEvent>) -> Vec<(Offset, Arc<log::Event>)> {
    let unpack = |sent: v1::NumberedEvent| {
        let event = sent.event.unwrap_or_default();
        (Offset(sent.offset), Arc::new(event))
    };
    events.into_iter().map(unpack).collect()
}
