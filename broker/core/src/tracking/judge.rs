//! Judges the fixes of a publish, on the leader of their shard: must they go into the log?
//!
//! `publish, or fixes from another node ─► **judge** ─► log, or subscribers at once`.
//! [`Tracking::judge`] decodes the payload, and [`meridian_shard::Admission`] compares the fixes
//! with the state of the shard. An invalid payload is still delivered unchanged; it is counted, and
//! the reason is published on `geo/{region}/{device}/rejected`.

use meridian_geo_engine::{
    Fix, FixError, RejectReason, SentId, Status, calls_for_help, device_name,
};
use meridian_proto::cluster::v1::{self, FixesPart};
use meridian_shard::{
    AdmittedFixes, FixResult, FixVerdict, Judged, NewFixes, ShardState, fix_from_log, fix_to_log,
    log, status_from_log,
};

use super::Tracking;
use crate::geo::{FixOutcome, Spot, asked_hold_s, rejected};
use crate::router::{RoutedMessage, ShardIndex};
use crate::session::{ConnectionId, SessionHandle};
use crate::shards::{FixesItem, Shard, StateSource};
use crate::spans;

/// The leader's decision about a publish that may have fixes.
#[allow(clippy::large_enum_variant, reason = "exists only for a moment")]
enum Judgement {
    /// The fixes may change the state: they must be proposed.
    Changed {
        /// Applied in this order, before `fixes`.
        before: Vec<log::Fixes>,
        /// Proposed together with the publish.
        fixes: log::Fixes,
        /// See [`AdmittedFixes::relies_on_earlier`].
        relies_on_earlier: bool,
    },
    /// The publish need not be durable: it is delivered and acknowledged at once. The fixes tell
    /// other nodes the position of the device.
    Unchanged(Vec<log::Fix>),
    /// The publish has no fix, but must be durable.
    Plain,
}

/// The content of a publish to a topic of positions.
#[derive(Default)]
pub(super) struct PositionPayload {
    pub(super) fixes: Vec<Fix>,
    /// The statements of its parts without a position.
    pub(super) statuses: Vec<Status>,
    /// The publish comes from the device, even if it has no usable fix.
    is_of_device: bool,
}

impl Judgement {
    /// `must_log`: the publish must be durable.
    fn of(mut admitted: AdmittedFixes, must_log: bool) -> Self {
        match admitted.commands.pop() {
            Some(fixes) => Judgement::Changed {
                before: admitted.commands,
                fixes,
                relies_on_earlier: admitted.relies_on_earlier,
            },
            None if must_log => Judgement::Plain,
            None => Judgement::Unchanged(admitted.seen.iter().map(fix_to_log).collect()),
        }
    }
}

impl Tracking {
    /// Decides, as the leader, about a publish of fixes. Returns the command for the log, and the
    /// device if the command contains fixes. Returns `None` if nothing must be logged; the publish
    /// is delivered already.
    pub fn judge(
        &self,
        index: ShardIndex,
        item: FixesItem,
        publisher: Option<(&SessionHandle, ConnectionId)>,
    ) -> Option<(log::command::Body, Option<String>)> {
        let message = &item.message;
        let Some((region, device)) = self.geo.input(&message.topic) else {
            // Another node's configuration treats the topic as one with fixes, and this node's does
            // not.
            let has_message = item.has_message();
            return has_message.then(|| (message.to_command(item.once), None));
        };
        let begun = spans::begin();
        let judgement = self.admit(index, &item, publisher, region, device);
        spans::end(begun, spans::JUDGE, message);
        match judgement {
            Judgement::Changed {
                before,
                mut fixes,
                relies_on_earlier,
            } => {
                let key = self.device_key(region, device).into_owned();
                // The shard would ignore a later attempt of a part that it has noted as received.
                if let Some(part) = item.part.as_ref().filter(|_| !relies_on_earlier) {
                    fixes.part = part.id;
                    fixes.sliced = part.sliced;
                }
                if !before.is_empty() {
                    fixes.earlier = self.join(index, before, &key);
                }
                fixes.carrier = item.carrier;
                fixes.raw = item.has_message().then(|| message.to_logged());
                fixes.once = item.once;
                Some((log::command::Body::Fixes(Box::new(fixes)), Some(key)))
            }
            Judgement::Unchanged(fixes) => {
                // Tells the other nodes about a device whose fixes are in no log. Without fixes,
                // it still keeps the message behind the earlier ones.
                let is_alone = self.dispatch.peers.others().is_empty();
                let seen = (!is_alone).then(|| v1::Seen {
                    shard: self.shards.get(index).name.clone(),
                    device: self.device_key(region, device).into_owned(),
                    region: region.to_owned(),
                    fixes,
                    next_offset: self.shards.get(index).tail.head().0,
                });
                self.dispatch
                    .everywhere(message, seen.map(|seen| (index, seen)));
                None
            }
            Judgement::Plain => {
                let has_message = item.has_message();
                has_message.then(|| (message.to_command(item.once), None))
            }
        }
    }

    /// Puts the fixes that must come before the others (see `doubts.rs`) into the same command: a
    /// publish or a part is applied as a whole or not at all.
    fn join(
        &self,
        index: ShardIndex,
        before: Vec<log::Fixes>,
        key: &str,
    ) -> Vec<log::EarlierFixes> {
        let mut admission = self.shards.get(index).admission.lock();
        let joined = before.into_iter().map(|before| {
            admission.settled(key);
            log::EarlierFixes {
                fixes: before.fixes,
                pending: before.pending,
            }
        });
        joined.collect()
    }

    /// Decodes the fixes of a publish and passes them to the leader's admission.
    #[must_use]
    fn admit(
        &self,
        shard: ShardIndex,
        item: &FixesItem,
        publisher: Option<(&SessionHandle, ConnectionId)>,
        region: &str,
        device: &str,
    ) -> Judgement {
        let (message, carrier) = (&item.message, item.carrier);
        let shard = self.shards.get(shard);
        // The device may have moved to another shard. Then its fixes must go through the log, which
        // refuses them.
        let has_left = shard.state.lock().is_sealed(region, device);
        let must_log = has_left
            || message.retain
            || item.part.is_some()
            || self.dispatch.subscriptions.wants_queued(message)
            || self.sink_topics.wants(&message.topic);
        let settings = self.agreed.settings();
        let key = self.device_key(region, device);
        let report = match &item.part {
            Some(part) => Some(report_of(part, &key, &shard.state.lock())),
            None => self.read(message, (&key, region)),
        };
        let Some(report) = report else {
            return Judgement::of(AdmittedFixes::default(), must_log);
        };
        let (fixes, statuses) = (report.fixes, report.statuses);
        let hold = self.asked_hold(shard, item, &key, &fixes);
        shard.leader.load.add_fixes(region, fixes.len());
        let known = known_ids(shard, &key, &fixes);
        let mut admission = shard.admission.lock();
        // The device's new connection must be logged: when that connection ends, the device is
        // offline. Unreadable messages cannot tell it, and need no entry.
        let is_elsewhere = (!fixes.is_empty() || report.is_of_device)
            && carrier.is_some_and(|carrier| !shard.state.lock().is_carried_by(&key, &carrier));
        // If an earlier publish of the client was refused, this one is refused on its way into the
        // log.
        let is_refused =
            publisher.is_some_and(|(session, connection)| session.is_refused(connection));
        // A leader without a lease may have been deposed, so it decides nothing alone.
        let must_log =
            must_log || is_elsewhere || is_refused || !shard.leading.has_lease(&shard.group);
        let arrival = NewFixes {
            device: &key,
            region,
            fixes,
            statuses,
            known,
            resend: item.resend,
            is_exactly_once: item.once.is_some(),
            must_log: must_log || hold.is_some(),
            has_new_carrier: is_elsewhere,
            now_ms: message.received_ms,
            max_future_ms: settings.shards.max_future_ms,
        };
        let later_ms = item.part.as_ref().map_or(&[][..], |part| &part.later_ms);
        let mut admitted = admission.admit_slice(&mut shard.state.lock(), arrival, later_ms);
        drop(admission);
        admitted.ask_for_hold(hold);
        for judged in &admitted.judged {
            self.note((&key, region), judged, message.received_ms);
        }
        if self.dispatch.peers.others().is_empty() {
            admitted.seen.clear();
        }
        Judgement::of(admitted, must_log)
    }

    /// The time of the newest fix and the seconds of the hold, if the device asks and may get one.
    fn asked_hold(
        &self,
        shard: &Shard,
        item: &FixesItem,
        key: &str,
        fixes: &[Fix],
    ) -> Option<(i64, u32)> {
        let hold_s = asked_hold_s(&item.message)?.min(self.max_hold?.as_secs() as u32);
        let admission = shard.admission.lock();
        let may_hold = admission.may_hold(&shard.state.lock(), key, item.message.received_ms);
        // Helpers need each position at once, and a second call must not wait in the device.
        let newest = fixes.last()?;
        let needs_help = newest.alarm.as_deref().is_some_and(calls_for_help);
        (may_hold && !needs_help && hold_s > 0 && item.has_message())
            .then_some((newest.ts_ms, hold_s))
    }

    /// The content of a publish; `None` if the publish does not show that the device is active.
    /// Errors are counted, and published to the device's owner.
    fn read(
        &self,
        message: &RoutedMessage,
        (key, region): (&str, &str),
    ) -> Option<PositionPayload> {
        let decoded = self.geo.decode(message);
        // Trackers send other messages on the same topic, among them their wills. An empty message
        // clears a retained one.
        let is_other = matches!(&decoded, Ok(fixes) if fixes.is_empty());
        let shows_activity = !is_other && !message.payload.is_empty();
        let decoded = decoded.unwrap_or_else(|error| {
            self.refuse(message, (key, region), (&error.reason(), error.detail()));
            Vec::new()
        });
        let usable = self.usable(message, (key, region), decoded);
        shows_activity.then_some(usable)
    }

    /// The usable content of a publish. Errors are counted and reported.
    pub(super) fn usable(
        &self,
        message: &RoutedMessage,
        of: (&str, &str),
        fixes: Vec<Result<Fix, FixError>>,
    ) -> PositionPayload {
        let mut report = PositionPayload::default();
        for fix in fixes {
            match fix {
                Ok(fix) => report.fixes.push(fix),
                Err(error) => {
                    let reason = error.reason();
                    self.refuse(message, of, (&reason, error.detail()));
                    report.is_of_device |=
                        error.status.is_some() || reason == RejectReason::NoFix.to_string();
                    report.statuses.extend(error.status.map(|status| *status));
                }
            }
        }
        report
    }

    /// Counts and records an unreadable fix or payload of a device, and reports it. `reason` has
    /// the words that programs compare, and `detail` the rest.
    fn refuse(
        &self,
        message: &RoutedMessage,
        (key, region): (&str, &str),
        (reason, detail): (&str, Option<&str>),
    ) {
        self.dispatch.counters.judged("rejected");
        let report = rejected(region, device_name(key), None, reason, detail);
        report.inspect(|report| self.dispatch.everywhere(report, None));
        let outcome = match detail {
            _ if reason == RejectReason::NoFix.to_string() => {
                FixOutcome::Result(FixResult::Rejected(RejectReason::NoFix))
            }
            Some(detail) => FixOutcome::Unreadable(format!("{reason}: {detail}").into()),
            None => FixOutcome::Unreadable(reason.into()),
        };
        let history = &self.dispatch.fix_history;
        history.note((key, region), None, outcome, message.received_ms);
    }

    /// Counts and records the result of a fix that needs no log entry.
    fn note(&self, (key, region): (&str, &str), judged: &Judged, received_ms: i64) {
        let Judged { ts_ms, at, verdict } = *judged;
        let (result, outcome) = match verdict {
            FixVerdict::Suppressed => ("suppressed", FixOutcome::Result(FixResult::Filtered)),
            FixVerdict::Duplicate => ("duplicate", FixOutcome::Result(FixResult::Duplicate)),
            FixVerdict::Rejected(reason) => {
                ("rejected", FixOutcome::Result(FixResult::Rejected(reason)))
            }
            FixVerdict::Corrected => ("corrected", FixOutcome::Corrected),
            FixVerdict::Clocked => ("corrected", FixOutcome::Clocked),
        };
        self.dispatch.counters.judged(result);
        let history = &self.dispatch.fix_history;
        history.note(
            (key, region),
            Some(Spot { ts_ms, at }),
            outcome,
            received_ms,
        );
        if let FixVerdict::Rejected(reason) = verdict {
            let detail = history.last_detail(key);
            let (device, reason) = (device_name(key), reason.to_string());
            let report = rejected(region, device, Some(ts_ms), &reason, detail.as_deref());
            report.inspect(|report| self.dispatch.everywhere(report, None));
        }
    }
}

/// See [`NewFixes::known`].
fn known_ids(shard: &Shard, key: &str, fixes: &[Fix]) -> Vec<SentId> {
    let may_repeat = {
        let admission = shard.admission.lock();
        admission.may_repeat(&shard.state.lock(), key, fixes)
    };
    match may_repeat {
        true => ShardState::ids_in(&StateSource(&shard.reader), key),
        false => Vec::new(),
    }
}

/// The content of a part of a large message. Nothing if the device has sent the whole message
/// again, and the shard has the part. The last part is logged again, with the message and the
/// device's new connection.
fn report_of(part: &FixesPart, key: &str, state: &ShardState) -> PositionPayload {
    let known = match state.missing_up_to(key, part.id) {
        Some(0) if !part.last => return PositionPayload::default(),
        Some(0) | None => 0,
        // The part has come in other slices before.
        Some(missing) => part.fixes.len().saturating_sub(missing),
    };
    PositionPayload {
        fixes: part.fixes[known..]
            .iter()
            .filter_map(fix_from_log)
            .collect(),
        statuses: part.statuses.iter().map(status_from_log).collect(),
        // Parts go into the log anyway.
        is_of_device: part.last,
    }
}
