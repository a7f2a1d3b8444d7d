//! Acts on the effects of a shard's `apply`: sends events to live subscribers, and signals new
//! events and queue entries to all other readers.
//!
//! `apply ─► **effects** ─► dispatch, event tail`.
//!
//! Runs on each node that applies the log, in log order, before the publisher gets its answer.
//! Messages that are published one after the other are therefore delivered in that order.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use meridian_geo_engine::device_name;
use meridian_mqtt::packet::QoS;
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::topic::TopicFilter;
use meridian_shard::{Effect, FixResult, Offset, SessionEpoch, ShardState, log};
use parking_lot::Mutex;

use super::choices::eligible_members;
use super::dispatch::Dispatch;
use super::follow_ups::{FollowUp, FollowUps};
use super::routes::SessionRoutes;
use crate::geo::{self, FixOutcome, Spot};
use crate::router::{MoveStage, ShardIndex};
use crate::session::{MessageSource, Registry, Route};
use crate::shards::{EffectSink, EventTail, ExcerptProgress, Leading, RelayedFixes};
use crate::spans;

/// Acts on the effects of one shard.
pub struct ShardEffects {
    pub(crate) shard: ShardIndex,
    pub(crate) tail: Arc<EventTail>,
    pub(crate) relayed: Arc<RelayedFixes>,
    pub(crate) excerpt: Arc<ExcerptProgress>,
    pub(crate) dispatch: Arc<Dispatch>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) routes: SessionRoutes,
    pub(crate) leading: Arc<Leading>,
    pub(crate) follow_ups: FollowUps,
    /// The shard has its first state or outline. Any later restore replaces state that subscribers
    /// already follow.
    pub(crate) started: AtomicBool,
    /// The shards that its region comes from. Emptied at the first event of this shard.
    pub(crate) sources: Mutex<Vec<Arc<Mutex<ShardState>>>>,
}

impl EffectSink for ShardEffects {
    fn effects(&self, effects: Vec<Effect>) {
        let happens = |effect: &Effect| matches!(effect, Effect::Event { .. });
        if effects.iter().any(happens) && self.is_ahead_of_sources() {
            self.disconnect_subscribers_that_missed_events(self.shard);
        }
        if self.leading.leads() {
            self.prefetch_histories(&effects);
        }
        for effect in &effects {
            self.act(effect);
        }
        let may_subscribe = |effect: &Effect| {
            matches!(
                effect,
                Effect::SessionChanged { .. } | Effect::SessionsShown { .. }
            )
        };
        if effects.iter().any(may_subscribe) {
            self.know_subscriptions();
        }
        self.tail.push_applied(&effects);
    }

    fn restored(&self) {
        let seen = self.tail.head();
        let (next, taken_back) = {
            let state = self.routes.state.lock();
            (state.next_offset(), state.taken_back().to_vec())
        };
        self.tail.restart_at(next);
        self.release_relayed(next);
        self.sessions_replaced();
        self.excerpt.wake_questions();
        if self.started.swap(true, Ordering::AcqRel) && seen < next {
            self.disconnect_subscribers_that_missed_events(self.shard);
            taken_back.iter().for_each(|shard| self.take_back(shard));
        }
    }

    fn followed(&self, events: &[(Offset, Arc<log::Event>)], upto: Offset) {
        if !events.is_empty() && self.is_ahead_of_sources() {
            self.disconnect_subscribers_that_missed_events(self.shard);
        }
        for (offset, event) in events {
            self.release_relayed(*offset);
            self.deliver(*offset, event);
        }
        self.release_relayed(upto);
    }

    fn skipped(&self) {
        self.disconnect_subscribers_that_missed_events(self.shard);
    }
}

impl ShardEffects {
    /// Acts on all sessions, after a change that has skipped their effects.
    fn sessions_replaced(&self) {
        self.routes.sync_all();
        self.know_subscriptions();
        self.dispatch.subscriptions.orphaned.send_replace(());
        for session in self.registry.all() {
            session.queue_grew();
        }
    }

    /// Records that this node has all subscriptions of the state. They change only in the callers
    /// of this method.
    fn know_subscriptions(&self) {
        let revision = self.routes.state.lock().subscriptions_revision();
        self.dispatch.subscriptions.know(self.shard, revision);
    }

    /// Counts an alert, a correction, or a message that a member of shared subscriptions returned.
    /// The handover chooses the next member.
    fn count(&self, event: &log::Event) {
        match &event.body {
            Some(log::event::Body::Alert(alert)) => {
                metrics::counter!("meridian_alerts_total", "type" => alert.r#type.clone())
                    .increment(1);
            }
            Some(log::event::Body::Correction(correction)) => {
                let kind = match (&correction.before, &correction.alert) {
                    (None, _) => "missed",
                    (Some(_), Some(_)) => "changed",
                    (Some(_), None) => "withdrawn",
                };
                metrics::counter!("meridian_corrections_total", "kind" => kind).increment(1);
            }
            Some(log::event::Body::Returned(_)) => {
                if eligible_members(&self.dispatch.subscriptions, event) == 0 {
                    metrics::counter!("meridian_messages_dropped_total", "reason" => "no_member")
                        .increment(1);
                } else {
                    metrics::counter!("meridian_messages_redelivered_total").increment(1);
                }
            }
            _ => {}
        }
    }

    fn prefetch_histories(&self, effects: &[Effect]) {
        for effect in effects {
            if let Effect::Judged { device, .. } = effect {
                self.dispatch.fix_history.prefetch(device);
            }
        }
    }

    /// Counts and records the result of a fix. Tells all nodes of a rejected one.
    fn report(&self, device: &str, region: &str, spot: Spot, result: FixResult) {
        self.dispatch.counters.judged(result.as_str());
        let received_ms = self.dispatch.clocks.message_ms();
        let outcome = FixOutcome::Result(result);
        let history = &self.dispatch.fix_history;
        history.note((device, region), Some(spot), outcome, received_ms);
        if let FixResult::Rejected(reason) = result {
            let detail = history.last_detail(device);
            let (device, reason) = (device_name(device), reason.to_string());
            let ts_ms = Some(spot.ts_ms);
            let report = geo::rejected(region, device, ts_ms, &reason, detail.as_deref());
            if let Some(report) = report {
                self.dispatch.everywhere(&report, None);
            }
        }
    }

    /// Whether this node's replicas of the region's former shards may still deliver events that are
    /// older than all events of this shard. Returns true at most once: later subscribers have not
    /// asked for events that old.
    fn is_ahead_of_sources(&self) -> bool {
        let sources = std::mem::take(&mut *self.sources.lock());
        if sources.is_empty() {
            return false;
        }
        let region = self.routes.state.lock().shard().to_owned();
        let has_left = |source: &Arc<Mutex<ShardState>>| source.lock().sealed_at(&region).is_some();
        !sources.iter().all(has_left)
    }

    /// Handles the return of topics from a removed shard. This node usually has all its events by
    /// then, and holds new messages back. If the node was away, the events of this shard may come
    /// before older ones of the removed shard.
    fn take_back(&self, removed: &str) {
        let map = self.routes.current_map.get();
        let shard = map.named(removed);
        let is_behind = map.stage(removed) != Some(MoveStage::Closing);
        drop(map);
        if let Some(shard) = shard.filter(|_| is_behind) {
            self.disconnect_subscribers_that_missed_events(shard);
        }
    }

    /// Disconnects live subscribers that may have missed an event of `shard`, so that they notice
    /// it. A snapshot may have replaced the state and skipped events, or this node's replicas may
    /// lag behind a region that has moved, so that older events would arrive later. Persistent
    /// sessions have their messages in their queues.
    fn disconnect_subscribers_that_missed_events(&self, shard: ShardIndex) {
        let map = self.routes.current_map.get();
        // While a shard is being opened, its subscribers are not known yet.
        let is_new = !map.all().any(|known| known == shard);
        let reaches =
            |filter: &TopicFilter| is_new || map.of_filter(filter).shards().contains(&shard);
        end_subscribers(&self.registry, reaches);
    }

    fn deliver(&self, offset: Offset, event: &log::Event) {
        let is_message = matches!(event.body, Some(log::event::Body::Message(_)));
        if !is_message && !self.dispatch.subscriptions.any_live_below_geo() {
            return;
        }
        let is_live = |route: &Route| !route.is_queued(QoS::AtLeastOnce);
        for message in self.dispatch.subscriptions.wanted_by(event, is_live) {
            let (shard, begun) = (self.shard, spans::begin());
            let recipients = self
                .dispatch
                .live(&message, MessageSource::Event { shard, offset });
            // A position or an alert has no publisher, so only its event leads to its trace.
            if let Some(begun) = begun
                && recipients > 0
                && message.publisher.is_empty()
            {
                let shard = self.routes.state.lock().shard().to_owned();
                spans::delivered_event(begun, &shard, offset.0);
            }
        }
    }

    /// Delivers the messages that have waited for the events below `offset`.
    fn release_relayed(&self, offset: Offset) {
        self.relayed.reach(offset, |message, source| {
            self.dispatch.relayed(message, source)
        });
    }

    /// Queues a follow-up if this node leads the shard. A later leader finds unfinished work in the
    /// shard states.
    fn follow_up(&self, follow_up: FollowUp) {
        if self.leading.leads() {
            self.follow_ups.submit(follow_up);
        }
    }

    /// Ends the subscriptions of a session, and deletes its exactly-once ids.
    fn session_ended(&self, client_id: &str, epoch: SessionEpoch, expired: bool) {
        if expired {
            self.dispatch.counters.session_expired();
        }
        self.registry
            .ended(client_id, epoch, &self.dispatch.subscriptions);
        self.follow_up(FollowUp::Forget {
            client_id: client_id.to_owned(),
            epoch,
        });
    }

    fn act(&self, effect: &Effect) {
        match effect {
            Effect::Event { offset, event, .. } => {
                if self.leading.leads() {
                    self.count(event);
                }
                self.deliver(*offset, event);
                self.release_relayed(offset.next());
            }
            Effect::Erased { offset } => self.tail.erase(*offset),
            Effect::TookBack { shard } => self.take_back(shard),
            Effect::Forgotten { device } => self.dispatch.fix_history.forget(device),
            Effect::Queued { client_id } => {
                if let Some(session) = self.registry.get(client_id) {
                    session.queue_grew();
                }
            }
            Effect::Dropped { reason } if self.leading.leads() => {
                self.dispatch.count_dropped(*reason, 1)
            }
            Effect::Lost { reason, count } if self.leading.leads() => {
                self.dispatch.count_dropped(*reason, *count)
            }
            Effect::Orphaned => self.dispatch.subscriptions.orphaned.send_replace(()),
            Effect::WillDue { once } => self.follow_up(FollowUp::PublishWill {
                home: self.shard,
                once: once.clone(),
            }),
            Effect::SessionOpened {
                client_id,
                connection_epoch,
            } => self.routes.sync_opened(client_id, *connection_epoch),
            Effect::SessionClosed {
                client_id,
                connection_epoch,
            } => {
                if let Some(session) = self.registry.get(client_id) {
                    session.closed_elsewhere(*connection_epoch);
                }
                self.routes.sync(client_id, &[]);
            }
            Effect::SessionChanged { client_id, ended } => self.routes.sync(client_id, ended),
            Effect::SessionEnded {
                client_id,
                epoch,
                expired,
            } => self.session_ended(client_id, *epoch, *expired),
            Effect::SessionLeft { client_id, epoch } => {
                (self.registry).ended(client_id, *epoch, &self.dispatch.subscriptions)
            }
            Effect::SessionsShown { are_replaced: true } => self.sessions_replaced(),
            Effect::SessionsShown { .. } => {}
            Effect::ExcerptsDue => self.excerpt.wake_questions(),
            Effect::Judged {
                device,
                region,
                ts_ms,
                at,
                result,
            } if self.leading.leads() => {
                let (ts_ms, at) = (*ts_ms, *at);
                self.report(device, region, Spot { ts_ms, at }, *result);
            }
            // Every replica applies the effect, but only the leader counts and reports it.
            Effect::Dropped { .. } | Effect::Lost { .. } | Effect::Judged { .. } => {}
        }
    }
}

/// Disconnects live subscribers with a filter that `reaches` events which this node missed.
pub fn end_subscribers(registry: &Registry, reaches: impl Fn(&TopicFilter) -> bool) {
    let mut ended = 0;
    for session in registry.all() {
        let missed = !session.is_persistent() && session.filters.lock().iter().any(&reaches);
        if missed && session.end(ReasonCode::ServerBusy) {
            ended += 1;
        }
    }
    tracing::warn!(
        ended,
        "Replicas of this node lagged: disconnecting live subscribers that may have missed messages"
    );
}

#[cfg(test)]
mod tests;
