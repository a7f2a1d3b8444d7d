//! Runs on the leader before the log: finds the fixes that change nothing and therefore need no
//! entry.
//!
//! `publish ─► decode ─► **admission** ─► log`. The state is volatile: a new leader starts without
//! suppressed fixes, and compares with the committed state. Only committed state is used: while a
//! fix of a device is on its way through the log, the device's next fixes go into the log too.

mod messages;
mod pending;
mod under_way;
mod watched;

use std::ops::Range;

use crate::doubts::{self, FixSequence, Front};
use foldhash::HashMap;
use meridian_geo_engine::{
    Coordinate, Fix, RejectReason, SentId, Status, Suppressed, Verdict, device_name,
};
use messages::Heard;
use pending::PendingFixes;
pub use pending::SEEN_BUCKETS;
use prost::Message as _;
use under_way::{PendingProposals, ids_of};

use crate::convert::{fix_to_log, suppressed_to_log};
use crate::log;
use crate::shard::ShardState;

/// Bytes after which a `LastSeen` entry is closed. Device names and attributes can have any length.
const SEEN_BYTES_MAX: usize = 1 << 20;
/// Period of the week counter in GPS receivers: 1,024 weeks. An old receiver then starts again at
/// 0.
const ROLLOVER_MS: i64 = 1024 * 7 * DAY_MS;
const DAY_MS: i64 = 24 * 3_600_000;

/// Result of a fix that needs no entry, or that got a corrected time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FixVerdict {
    /// Acknowledged without an entry, because it changes nothing.
    Suppressed,
    /// The device has sent the position before.
    Duplicate,
    /// Unusable.
    Rejected(RejectReason),
    /// Its time was 1,024 weeks too early. The fix is processed with the correct time.
    Corrected,
    /// Its time was impossible. The fix is processed with the time of its arrival.
    Clocked,
}

/// A fix with its result.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Judged {
    /// Timestamp of the fix, in epoch milliseconds.
    pub ts_ms: i64,
    /// Coordinate of the fix.
    pub at: Coordinate,
    /// Result.
    pub verdict: FixVerdict,
}

impl Judged {
    fn new(fix: &Fix, verdict: FixVerdict) -> Self {
        Judged {
            ts_ms: fix.ts_ms,
            at: fix.at,
            verdict,
        }
    }
}

/// The fixes of one publish.
#[derive(Debug)]
pub struct NewFixes<'a> {
    /// The device's key.
    pub device: &'a str,
    /// Its region.
    pub region: &'a str,
    /// Oldest first.
    pub fixes: Vec<Fix>,
    /// The statements of the messages without a position.
    pub statuses: Vec<Status>,
    /// Ids of earlier positions and alarms of the device that are not in its state any more: see
    /// [`ShardState::ids_in`]. Needed if [`Admission::may_repeat`].
    pub known: Vec<SentId>,
    /// The publish may have been received before.
    pub resend: bool,
    /// The publish has an exactly-once id, so a shard applies only one attempt of it.
    pub is_exactly_once: bool,
    /// The fixes go into the log even if they change nothing.
    pub must_log: bool,
    /// The log lacks the connection of the publish, so it gets a command even without a fix.
    pub has_new_carrier: bool,
    /// The wall clock, epoch milliseconds.
    pub now_ms: i64,
    /// A fix that is further in the future than this is rejected.
    pub max_future_ms: i64,
}

impl NewFixes<'_> {
    /// Whether the log must learn at once of a publish that changes nothing else. A later note
    /// could come after the alert for the device's silence, or be lost with the leader.
    fn needs_command(&self, state: &ShardState, has_news: bool) -> bool {
        self.has_new_carrier
            || !has_news && state.is_in_doubt(self.device)
            || state.is_long_unheard(self.device, self.now_ms)
    }

    /// The command that logs `fixes`, with the suppressed fixes before them. `moves` counts how
    /// often the device has changed its shard.
    fn command(&self, fixes: &[Fix], pending: Option<log::Suppressed>, moves: u64) -> log::Fixes {
        log::Fixes {
            device: device_name(self.device).to_owned(),
            region: self.region.to_owned(),
            fixes: fixes.iter().map(fix_to_log).collect(),
            pending,
            resend: self.resend,
            moves,
            heard: true,
            report_every_exit: true,
            compare_all_neighbours: true,
            ..Default::default()
        }
    }
}

/// Result of [`Admission::admit`].
#[derive(Debug, Default)]
pub struct AdmittedFixes {
    /// To be proposed in this order, the publish itself with the last one. These fixes could change
    /// the state.
    pub commands: Vec<log::Fixes>,
    /// The results of the other fixes.
    pub judged: Vec<Judged>,
    /// The places of the device by the suppressed fixes, for the other nodes.
    pub seen: Vec<Fix>,
    /// The commands lack positions or alarms that are still under way, and may never be applied.
    pub relies_on_earlier: bool,
}

impl AdmittedFixes {
    /// Asks for a hold of so many seconds after the fix with this time, the newest of the message.
    /// The device measures from that fix, so it gets no hold if the fix was refused or corrected.
    pub fn ask_for_hold(&mut self, hold: Option<(i64, u32)>) {
        if let Some(((ts_ms, hold_s), command)) = hold.zip(self.commands.last_mut())
            && command.fixes.last().is_some_and(|fix| fix.ts_ms == ts_ms)
        {
            command.hold_s = hold_s;
        }
    }
}

/// After so many suppressed fixes, the next one is logged with them.
const HELD_MAX: usize = 1024;

/// The leader's state beyond the log. Devices are named by their keys.
#[derive(Debug, Default)]
pub struct Admission {
    pending: PendingFixes,
    /// The same fixes one by one, if the shard has a history.
    held: HashMap<String, Vec<log::Fix>>,
    under_way: HashMap<String, PendingProposals>,
    /// By device: the time until which it gets no hold.
    watched: HashMap<String, i64>,
}

impl Admission {
    /// Classifies the fixes of one publish. The caller must propose each returned command, and call
    /// [`Admission::settled`] when the proposal has ended.
    pub fn admit(&mut self, state: &mut ShardState, arrival: NewFixes<'_>) -> AdmittedFixes {
        self.admit_slice(state, arrival, &[])
    }

    /// Like [`Admission::admit`], for a slice of a message. `later_ms` has the times in the next
    /// slices that [may be impossible](Admission::may_be_impossible).
    pub fn admit_slice(
        &mut self,
        state: &mut ShardState,
        mut arrival: NewFixes<'_>,
        later_ms: &[i64],
    ) -> AdmittedFixes {
        let NewFixes { device, region, .. } = arrival;
        let before = self.front(state, device);
        let mut admitted = AdmittedFixes {
            judged: arrival.check(state, before, later_ms),
            ..AdmittedFixes::default()
        };
        let under_way = self.under_way.get(device);
        // The only attempt that counts must be complete.
        let older = under_way.filter(|_| !arrival.is_exactly_once);
        let older = older.map_or(&[][..], PendingProposals::older_ids);
        let (repeated, has_repeated) = arrival.drop_repeated(state, older);
        admitted.judged.extend(repeated);
        let (mut heard, has_heard) = arrival.take_statuses(state, before, older);
        let is_news = |heard: &Heard| state.is_news(device, &heard.status, arrival.now_ms);
        // Before format 7, `apply` takes each status that it gets, and after all fixes.
        heard.retain(|heard| state.settings().infers_unseen || is_news(heard));
        // After one change, the state no longer tells what the other records change.
        let tells_news = heard.iter().any(is_news);
        let may_change = tells_news
            || under_way.is_some()
            || arrival.must_log && !heard.is_empty() && state.last_fix(device).is_some();
        // The answer to a repeated message must wait until the first one is applied.
        admitted.relies_on_earlier = has_repeated || has_heard;
        let fixes = std::mem::take(&mut arrival.fixes);
        let may_judge = self.may_judge(state, device, &fixes);
        let mut front = before;
        let known = || self.outliers(state, device);
        let (mut parts, logged) = doubts::part(state.engine(), &mut front, fixes, known);
        let has_outliers = logged.as_ref().is_some_and(|logged| !logged.is_empty());
        let judges_alone = !arrival.must_log && !has_outliers && !tells_news && may_judge;
        if let ([part], true) = (&mut parts[..], judges_alone)
            && part.begins_at.is_none()
        {
            let (now_ms, seen) = (arrival.now_ms, &mut admitted.seen);
            let judged = self.judge(state, (device, region), &part.fixes, now_ms, seen);
            part.fixes.drain(..judged.len());
            admitted.judged.extend(judged);
        }
        parts.retain(|part| !part.fixes.is_empty());
        if parts.is_empty() && !may_change {
            heard.clear();
        }
        let has_news = front != before;
        // A command without fixes tells that the device is back.
        let is_back = || arrival.needs_command(state, has_news);
        if parts.is_empty() && (admitted.relies_on_earlier || !heard.is_empty() || is_back()) {
            parts.push(FixSequence::default());
        }
        if !has_news
            && parts.is_empty()
            && let Some(sign) = self.sign_of_life(state, device)
        {
            self.pending.insert(device, sign);
        }
        let ids = ids_of(&parts, &heard);
        admitted.commands = self.commands(state, &arrival, parts, (front, &logged));
        if let Some(last) = admitted.commands.last_mut() {
            last.statuses = heard.iter().map(Heard::to_log).collect();
            self.note_under_way(device, ids, admitted.relies_on_earlier);
            // The last command contains the last outlier, or the fix that ends them.
            last.outliers = logged.iter().flatten().map(fix_to_log).collect();
        }
        admitted
    }

    /// The commands for these parts, which are then under way. `front` and `outliers` are those
    /// after them.
    fn commands(
        &mut self,
        state: &ShardState,
        arrival: &NewFixes<'_>,
        parts: Vec<FixSequence>,
        (front, outliers): (Option<Front>, &Option<Vec<Fix>>),
    ) -> Vec<log::Fixes> {
        let NewFixes { device, region, .. } = *arrival;
        let command = |part: FixSequence| {
            let moves = state.residence(device).moves();
            let pending = part.pending(self.pending.remove(device));
            let pending = pending.map(|pending| self.with_held(device, &pending));
            let under_way = self.set_out(device, front, outliers.clone());
            under_way.creates |= moves.is_none() && !state.is_sealed(region, device);
            arrival.command(&part.fixes, pending, moves.unwrap_or_default())
        };
        parts.into_iter().map(command).collect()
    }

    /// Whether a fix with this time may get the time of its arrival at `now_ms` instead.
    #[must_use]
    pub fn may_be_impossible(ts_ms: i64, now_ms: i64) -> bool {
        // The last fix of the device, which decides, may be ahead of the clock.
        ts_ms < now_ms.saturating_sub(messages::STORED_MS_MAX / 2)
    }

    /// Whether the device may have sent one of these fixes before: then [`NewFixes::known`]
    /// decides.
    #[must_use]
    pub fn may_repeat(&self, state: &ShardState, device: &str, fixes: &[Fix]) -> bool {
        let first_ms = fixes.first().map(|fix| fix.ts_ms);
        let has_alarm = || fixes.iter().any(|fix| fix.alarm.is_some());
        state.has_pages(device)
            && (has_alarm()
                || self
                    .front(state, device)
                    .zip(first_ms)
                    .is_some_and(|(front, first_ms)| first_ms <= front.ts_ms))
    }

    /// Whether the state of a device is final, so that its fixes can be compared with it.
    fn may_judge(&self, state: &ShardState, device: &str, fixes: &[Fix]) -> bool {
        !self.under_way.contains_key(device)
            && !state.awaits_repair(device)
            && state.holds_until_ms(device).is_none()
            && !fixes.iter().any(|fix| state.precedes_outlier(device, fix))
    }

    /// The record of the suppressed fixes of a device, which are forgotten here.
    fn with_held(&mut self, device: &str, pending: &Suppressed) -> log::Suppressed {
        log::Suppressed {
            held: self.held.remove(device).unwrap_or_default(),
            ..suppressed_to_log(pending)
        }
    }

    /// The latest outliers of a device that agree with each other.
    fn outliers(&self, state: &ShardState, device: &str) -> Vec<Fix> {
        let under_way = self.under_way.get(device);
        let under_way = under_way.and_then(|sent| sent.outliers.as_ref());
        under_way.map_or_else(|| state.outliers(device).to_vec(), Clone::clone)
    }

    /// Classifies `fixes` up to the first one that must go through the log.
    fn judge(
        &mut self,
        state: &mut ShardState,
        (device, region): (&str, &str),
        fixes: &[Fix],
        now_ms: i64,
        seen: &mut Vec<Fix>,
    ) -> Vec<Judged> {
        let mut judged = Vec::new();
        for fix in fixes {
            let verdict = match state.judge(device, region, fix, self.pending.get(device), now_ms) {
                Verdict::Log => break,
                Verdict::Suppress(suppressed) => {
                    if state.settings().history.is_some() {
                        let held = self.held.entry(device.to_owned()).or_default();
                        if held.len() >= HELD_MAX {
                            break;
                        }
                        held.push(log::Fix {
                            attrs_json: None,
                            ..fix_to_log(fix)
                        });
                    }
                    state.update_last_seen(device, region, &suppressed.last);
                    seen.push(suppressed.last.clone());
                    self.pending.insert(device, suppressed);
                    FixVerdict::Suppressed
                }
                Verdict::Duplicate => FixVerdict::Duplicate,
                Verdict::Reject(reason) => FixVerdict::Rejected(reason),
            };
            judged.push(Judged::new(fix, verdict));
        }
        judged
    }

    /// The note that a device is active, though it has sent nothing new. Has the last accepted fix,
    /// because a refused one must not take its place. `None` if another note or fix is on its way.
    fn sign_of_life(&self, state: &ShardState, device: &str) -> Option<Suppressed> {
        if self.pending.get(device).is_some() || self.under_way.contains_key(device) {
            return None;
        }
        state.last_fix(device).map(|last| Suppressed {
            count: 0,
            last: last.clone(),
            distance_m: 0.0,
            ids: Vec::new(),
        })
    }

    /// The last trusted fix of a device: in a proposal, suppressed or committed.
    fn front(&self, state: &ShardState, device: &str) -> Option<Front> {
        let under_way = self.under_way.get(device).and_then(|sent| sent.front);
        under_way.or_else(|| {
            let pending = self.pending.get(device).map(|pending| &pending.last);
            pending.or_else(|| state.last_fix(device)).map(Front::of)
        })
    }

    /// Deletes the suppressed fixes after a change of leader. The old and the new leader do not
    /// know each other's.
    pub fn forget_pending(&mut self) {
        self.pending = PendingFixes::default();
        self.held.clear();
        self.watched.clear();
    }

    /// Takes the suppressed fixes of a device that another shard takes over. The caller must call
    /// [`Admission::settled`] when the proposal has ended.
    pub fn release(&mut self, device: &str) -> Option<log::Suppressed> {
        self.set_out(device, None, None);
        let pending = self.pending.remove(device)?;
        Some(self.with_held(device, &pending))
    }

    /// Number of the devices that have suppressed fixes.
    #[must_use]
    pub fn pending_devices(&self) -> usize {
        self.pending.device_count()
    }

    /// Takes the suppressed fixes of up to `max` devices, or fewer if they are large, for an entry
    /// that stores when the devices were last seen. The numbers of the `buckets` count modulo
    /// [`SEEN_BUCKETS`]. The caller must call [`Admission::settled`] for each device when the
    /// proposal has ended.
    pub fn take_seen(&mut self, buckets: Range<usize>, max: usize) -> Option<log::LastSeen> {
        let mut devices: Vec<log::SeenDevice> = Vec::new();
        let (mut bytes, mut held) = (0, 0);
        while devices.len() < max
            && bytes < SEEN_BYTES_MAX
            && held < HELD_MAX
            && let Some((device, pending)) = self.pending.pop(buckets.clone())
        {
            self.set_out(&device, Some(Front::of(&pending.last)), None);
            held += self.held.get(&device).map_or(0, Vec::len);
            let seen = log::SeenDevice {
                pending: Some(self.with_held(&device, &pending)),
                device,
            };
            bytes += seen.encoded_len();
            devices.push(seen);
        }
        (!devices.is_empty()).then_some(log::LastSeen { devices })
    }
}

/// The correct time of a fix from a receiver that has lost 1,024 weeks; `None` for any other fix.
/// Either the device's other fixes are recent, or the correct time is about now. Any other old fix
/// is history that is sent later.
fn corrected_ms(ts_ms: i64, before: Option<Front>, now_ms: i64) -> Option<i64> {
    let later_ms = ts_ms.checked_add(ROLLOVER_MS)?;
    let earliest_ms = match before {
        Some(before) if before.ts_ms > now_ms.saturating_sub(ROLLOVER_MS / 2) => {
            before.ts_ms.saturating_sub(7 * DAY_MS)
        }
        Some(_) => return None,
        None => now_ms.saturating_sub(DAY_MS),
    };
    (earliest_ms..=now_ms.saturating_add(DAY_MS))
        .contains(&later_ms)
        .then_some(later_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fix(ts_ms: i64) -> Fix {
        Fix::new(ts_ms, Coordinate::from_e7(0, 0).expect("a coordinate"))
    }

    fn with_pending(devices: impl Iterator<Item = String>) -> Admission {
        let seen = Suppressed {
            count: 1,
            last: fix(1),
            distance_m: 0.0,
            ids: Vec::new(),
        };
        let mut admission = Admission::default();
        devices.for_each(|device| admission.pending.insert(&device, seen.clone()));
        admission
    }

    #[test]
    fn a_note_takes_the_devices_of_its_buckets_and_leaves_the_others() {
        let mut admission = with_pending((0..900).map(|number| format!("van-{number}")));
        let third = SEEN_BUCKETS / 3;
        for first in [100, 100 + third, 100 + 2 * third] {
            let note = admission.take_seen(first..first + third, 1000).unwrap();
            assert!((250..350).contains(&note.devices.len()));
            assert_eq!(admission.take_seen(first..first + third, 1000), None);
        }
        assert_eq!(admission.pending_devices(), 0);
    }

    #[test]
    fn last_seen_notes_of_devices_with_long_names_are_split_over_several_entries() {
        let device = |number: usize| format!("{number:02}{}", "x".repeat(SEEN_BYTES_MAX / 10));
        let mut admission = with_pending((0..25).map(device));
        let notes = std::iter::from_fn(|| admission.take_seen(0..SEEN_BUCKETS, 1000));
        let counts: Vec<usize> = notes.map(|note| note.devices.len()).collect();
        assert_eq!(counts, [10, 10, 5]);
    }

    #[test]
    fn a_receiver_that_lost_1024_weeks_is_put_right_and_history_is_not() {
        let now_ms = 1_800_000_000_000;
        let lost_ms = now_ms - ROLLOVER_MS;
        let front = |ts_ms| Some(Front::of(&fix(ts_ms)));
        for (ts_ms, before, expected) in [
            (lost_ms, None, Some(now_ms)),
            (lost_ms, front(now_ms - 1000), Some(now_ms)),
            (
                lost_ms - 2 * DAY_MS,
                front(now_ms),
                Some(now_ms - 2 * DAY_MS),
            ),
            (now_ms, front(now_ms - 1000), None),
            // A recorded journey from that time, fix by fix.
            (lost_ms - 30 * DAY_MS, None, None),
            (lost_ms, front(lost_ms - 1000), None),
        ] {
            assert_eq!(
                corrected_ms(ts_ms, before, now_ms),
                expected,
                "{ts_ms} {before:?}"
            );
        }
    }
}
