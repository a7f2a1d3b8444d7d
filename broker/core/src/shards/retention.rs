//! Decides which events of a shard's log are kept. The newest events always stay. Older ones stay
//! for sinks and sessions that have not read them. Both groups have a quota. If the disks are full,
//! fewer events are kept, to free space.
//!
//! `event log ─► **retention** ─► upkeep ─► a Tick in the shard's log`.
//!
//! The leader decides, based on the sinks of its node. All it knows of the sinks is the offset that
//! the slowest one has reached.

use std::io;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_shard::Offset;
use prost::Message as _;

use super::Shard;

/// Interval between two checks of the quota, each of which reads some events.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Number of events whose size is measured to estimate the size of many.
const WEIGHED: u64 = 16;
/// The size is measured again after this many new events.
const WEIGH_EVERY: u64 = 4096;
/// If there is no room for publishes, the number of events that always stay is divided by this.
const SHORT: u64 = 16;
/// Those that no session or sink waits for then also take at most this fraction (1/n) of the
/// volume, which all shards share.
const SHORT_VOLUME_DIVISOR: u64 = 64;
/// Without such room, each check deletes this fraction (1/n) of the events that only sessions keep.
const SHORT_STEPS: u64 = 8;
/// The alarm is raised when this percentage of a quota is used.
pub(crate) const ALARM_PERCENT: u32 = 80;

/// Limits for the events that each shard keeps. Part of `[limits]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventLimits {
    /// Number of events that stay even if all sinks have read them.
    pub kept: u64,
    /// Maximum size of these events, encoded.
    pub kept_bytes_max: u64,
    /// Size of the volume of the data directory.
    pub volume_bytes: u64,
    /// Maximum size of the older events that are kept for sinks that have not read them, encoded.
    pub unread_bytes_max: u64,
    /// Maximum age of these older events, by the log's clock.
    pub unread_age_max: Duration,
}

impl EventLimits {
    fn percent(self, percent: u32) -> Self {
        let part = |limit: u64| limit / 100 * u64::from(percent);
        EventLimits {
            kept: part(self.kept),
            kept_bytes_max: part(self.kept_bytes_max),
            unread_bytes_max: part(self.unread_bytes_max),
            unread_age_max: self.unread_age_max / 100 * percent,
            ..self
        }
    }
}

/// State of the quota for unread events.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum QuotaAlarm {
    #[default]
    None,
    /// Events that a sink has not read will soon be dropped.
    Near,
    /// Events that a sink has not read are being dropped, or the sink has not moved on since.
    Over,
}

/// Age and size of an event.
#[derive(Debug, Clone, Copy)]
struct Weight {
    at_ms: i64,
    bytes: u64,
}

/// Offsets that divide the events which sessions refer to, by how soon they must be deleted.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SessionBounds {
    /// Without the references, the log would have deleted the events below this offset.
    pub(crate) spare_below: u64,
    /// The events have reached [`ALARM_PERCENT`] of the quota.
    pub(crate) near_below: u64,
    /// The events must go.
    pub(crate) lost_below: u64,
}

/// Watches the quota of one shard.
#[derive(Debug)]
pub(crate) struct Retention {
    limits: EventLimits,
    /// Number of events that stay even if all sinks have read them, limited by their size.
    kept: u64,
    /// Average size of an event in bytes, and the end of the log when it was measured.
    weight: Option<(u64, u64)>,
    checked_at: Option<Instant>,
    /// Offset below which all events may be dropped, according to the last check.
    keep_from: u64,
    alarm: QuotaAlarm,
    /// Dropped unread events below this offset are already counted.
    counted: u64,
}

impl Retention {
    pub(crate) fn new(limits: EventLimits) -> Self {
        Retention {
            limits,
            kept: limits.kept,
            weight: None,
            checked_at: None,
            keep_from: 0,
            alarm: QuotaAlarm::None,
            counted: 0,
        }
    }

    /// For [`Self::session_bounds`]. A small volume does not lower these bounds: a node rather
    /// refuses new messages than drops the last ones that it has acknowledged for a session.
    pub(crate) fn for_sessions(limits: EventLimits) -> Self {
        Self::new(EventLimits {
            volume_bytes: u64::MAX,
            ..limits
        })
    }

    /// Returns the offset below which all events may be dropped, if this is worth a log entry. The
    /// log holds `first..next`.
    pub(super) fn purge(
        &mut self,
        shard: &Shard,
        (first, next): (u64, u64),
        now_ms: i64,
    ) -> Option<u64> {
        let unread = shard.unread.load();
        let unread = unread.map_or(next, |unread| unread.0.clamp(first, next));
        if self
            .checked_at
            .is_none_or(|checked_at| runtime::since(checked_at) >= POLL_INTERVAL)
        {
            self.checked_at = Some(runtime::now());
            match self.check(shard, unread, (first, next), now_ms) {
                Ok(alarm) => self.report_alarm(shard, alarm),
                Err(error) => {
                    tracing::error!(shard = shard.name, %error, "Could not read the event log: deleting no events");
                    return None;
                }
            }
        }
        // The queues give up their references first: `delivery/ref_expiry.rs`.
        let keep_from = (self.keep_from).min(shard.referred_from.load(Ordering::Acquire));
        if keep_from <= first + self.kept / 8 {
            return None;
        }
        let dropped = keep_from.saturating_sub(unread.max(self.counted));
        if dropped > 0 {
            self.counted = keep_from;
            metrics::counter!("meridian_events_dropped_unread_total", "shard" => shard.name.clone())
                .increment(dropped);
            tracing::error!(
                shard = shard.name,
                dropped,
                "Deleted events that a sink had not read, because of limits.max_unread_bytes or limits.max_unread_age"
            );
        }
        Some(keep_from)
    }

    /// Resets the state, because another node decides now.
    pub(super) fn leave(&mut self, shard: &Shard) {
        self.checked_at = None;
        self.keep_from = 0;
        self.report_alarm(shard, QuotaAlarm::None);
    }

    /// The bounds for sessions whose oldest reference is `oldest`.
    pub(crate) fn session_bounds(
        &mut self,
        shard: &Shard,
        oldest: u64,
        now_ms: i64,
    ) -> io::Result<SessionBounds> {
        let (first, next) = {
            let state = shard.state.lock();
            (state.first_offset().0, state.next_offset().0)
        };
        let (limits, oldest) = (
            self.limits_now(shard, first, next)?,
            oldest.clamp(first, next),
        );
        let below = |limits| keep_from(limits, oldest, next, now_ms, |at| weigh(shard, at));
        let (spare_below, mut lost_below) = (next.saturating_sub(limits.kept), below(limits)?);
        if lacks_space(shard) {
            // The session that is furthest behind loses first, and often that is enough.
            lost_below += (spare_below - lost_below).div_ceil(SHORT_STEPS);
        }
        Ok(SessionBounds {
            spare_below,
            near_below: below(limits.percent(ALARM_PERCENT))?.max(lost_below),
            lost_below,
        })
    }

    /// The limits for the present size of the events `first..next`, and the present disk space.
    fn limits_now(&mut self, shard: &Shard, first: u64, next: u64) -> io::Result<EventLimits> {
        let weigh = |offset| weigh(shard, offset);
        let is_new = |(_, at): (u64, u64)| next.saturating_sub(at) >= WEIGH_EVERY;
        // No further events come while space is short, so an outdated size would stay for ever.
        let is_short = lacks_space(shard);
        if is_short || self.weight.is_none_or(is_new) {
            let from = next.saturating_sub(self.limits.kept).max(first);
            self.weight = average(from, next, weigh)?.map(|bytes| (bytes, next));
        }
        let bytes = self.weight.map(|(bytes, _)| bytes);
        self.kept = kept(self.limits, bytes, is_short);
        Ok(EventLimits {
            kept: self.kept,
            ..self.limits
        })
    }

    fn check(
        &mut self,
        shard: &Shard,
        unread: u64,
        (first, next): (u64, u64),
        now_ms: i64,
    ) -> io::Result<QuotaAlarm> {
        let weigh = |offset| weigh(shard, offset);
        let limits = self.limits_now(shard, first, next)?;
        self.keep_from = keep_from(limits, unread, next, now_ms, weigh)?;
        // Otherwise the alarm would end with each deletion, and a scrape would hardly ever see it.
        let has_lost = (shard.unread.load()).is_some_and(|cursor| cursor.0 < self.counted);
        if self.keep_from > unread || has_lost {
            return Ok(QuotaAlarm::Over);
        }
        let near = keep_from(limits.percent(ALARM_PERCENT), unread, next, now_ms, weigh)?;
        Ok(if near > unread {
            QuotaAlarm::Near
        } else {
            QuotaAlarm::None
        })
    }

    fn report_alarm(&mut self, shard: &Shard, alarm: QuotaAlarm) {
        metrics::gauge!("meridian_events_unread_alarm", "shard" => shard.name.clone())
            .set(f64::from(alarm as u8));
        // Without a first value of 0, `increase()` does not see the first count.
        metrics::counter!("meridian_events_dropped_unread_total", "shard" => shard.name.clone())
            .increment(0);
        if alarm > self.alarm {
            tracing::warn!(
                shard = shard.name,
                "A sink is far behind: its unread events have reached {ALARM_PERCENT} % of the limit, above which \
                 they are deleted; see `meridian sink list`"
            );
        }
        self.alarm = alarm;
    }
}

fn lacks_space(shard: &Shard) -> bool {
    // A shard that takes no commands either gains no space, or has lost its directory.
    !shard.gate.takes_publications() && shard.gate.takes_commands()
}

fn weigh(shard: &Shard, offset: u64) -> io::Result<Option<Weight>> {
    let events = shard.events(Offset(offset), 1)?;
    Ok(events.first().map(|(_, event)| Weight {
        at_ms: event.at_ms,
        bytes: event.encoded_len() as u64,
    }))
}

/// Returns how many events stay even if all sinks have read them, for events of `bytes` bytes each.
fn kept(limits: EventLimits, bytes: Option<u64>, is_short: bool) -> u64 {
    let fitting = |bytes_max: u64| bytes.map_or(u64::MAX, |bytes| bytes_max / bytes.max(1));
    let kept = limits.kept.min(fitting(limits.kept_bytes_max));
    match is_short {
        true => (kept / SHORT).min(fitting(limits.volume_bytes / SHORT_VOLUME_DIVISOR)),
        false => kept,
    }
}

/// Returns the average size in bytes of the events `from..next`.
fn average(
    from: u64,
    next: u64,
    weigh: impl Fn(u64) -> io::Result<Option<Weight>>,
) -> io::Result<Option<u64>> {
    let (mut bytes, mut weighed) = (0, 0);
    for at in 0..WEIGHED.min(next - from) {
        if let Some(weight) = weigh(from + (next - from) * at / WEIGHED.min(next - from))? {
            bytes += weight.bytes;
            weighed += 1;
        }
    }
    Ok((weighed > 0).then(|| bytes / weighed))
}

/// Returns the offset below which all events may be dropped. Sinks have read the events below
/// `unread`, and the log ends at `next`. `weigh` reads an event, if it exists.
fn keep_from(
    limits: EventLimits,
    unread: u64,
    next: u64,
    now_ms: i64,
    weigh: impl Fn(u64) -> io::Result<Option<Weight>>,
) -> io::Result<u64> {
    let for_nobody = next.saturating_sub(limits.kept);
    if unread >= for_nobody {
        return Ok(for_nobody);
    }
    let by_bytes = match average(unread, next, &weigh)? {
        None | Some(0) => 0,
        Some(bytes) => next.saturating_sub(limits.unread_bytes_max / bytes),
    };
    let age_max_ms = i64::try_from(limits.unread_age_max.as_millis()).unwrap_or(i64::MAX);
    let since_ms = now_ms.saturating_sub(age_max_ms);
    let (mut by_age, mut young) = (unread, next);
    while by_age < young {
        let middle = by_age + (young - by_age) / 2;
        if weigh(middle)?.is_some_and(|weight| weight.at_ms < since_ms) {
            by_age = middle + 1;
        } else {
            young = middle;
        }
    }
    Ok(unread.max(by_bytes).max(by_age).min(for_nobody))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: EventLimits = EventLimits {
        kept: 100,
        kept_bytes_max: 2000,
        volume_bytes: u64::MAX,
        unread_bytes_max: 10_000,
        unread_age_max: Duration::from_secs(50),
    };

    /// Calls `keep_from` for a log in which each event has `bytes` bytes and came 10 ms after the
    /// one before. The current time is that of the last event.
    fn of(limits: EventLimits, unread: u64, next: u64, bytes: u64) -> u64 {
        let at_ms = |offset: u64| i64::try_from(offset * 10).unwrap();
        let weigh = |offset: u64| {
            assert!(
                (unread..next).contains(&offset),
                "{offset} of {unread}..{next}"
            );
            let at_ms = at_ms(offset);
            Ok(Some(Weight { at_ms, bytes }))
        };
        keep_from(limits, unread, next, at_ms(next), weigh).unwrap()
    }

    #[test]
    fn events_that_all_sinks_have_read_are_dropped_except_the_newest() {
        assert_eq!(of(LIMITS, 1000, 1000, 10), 900);
        assert_eq!(of(LIMITS, 900, 1000, 10), 900);
        assert_eq!(of(LIMITS, 50, 50, 10), 0);
    }

    #[test]
    fn of_the_newest_events_stay_as_many_as_the_quota_of_bytes_allows_and_few_where_disks_are_full()
    {
        assert_eq!(kept(LIMITS, None, false), 100);
        assert_eq!(kept(LIMITS, Some(10), false), 100);
        assert_eq!(kept(LIMITS, Some(100), false), 20);
        assert_eq!(kept(LIMITS, Some(10), true), 6);
        assert_eq!(kept(LIMITS, Some(1 << 20), false), 0);
        let weigh = |offset| {
            let (at_ms, bytes) = (0, offset);
            Ok(Some(Weight { at_ms, bytes }))
        };
        assert_eq!(
            average(100, 260, weigh).unwrap(),
            Some(175),
            "of all of them"
        );
        assert_eq!(average(7, 8, weigh).unwrap(), Some(7));
        assert_eq!(average(7, 7, weigh).unwrap(), None);
    }

    #[test]
    fn a_small_volume_limits_the_newest_events_only_while_it_is_full() {
        let small = EventLimits {
            volume_bytes: 1280,
            ..LIMITS
        };
        assert_eq!(kept(small, Some(10), false), 100);
        assert_eq!(kept(small, Some(10), true), 2);
    }

    #[test]
    fn unread_events_are_kept_within_the_quotas() {
        assert_eq!(of(LIMITS, 300, 1000, 10), 300);
        assert_eq!(of(LIMITS, 0, 1000, 10), 0);
    }

    #[test]
    fn beyond_the_quota_of_bytes_the_oldest_go() {
        // 10,000 bytes are 500 events.
        assert_eq!(of(LIMITS, 300, 1000, 20), 500);
        // The newest events stay, regardless of their size.
        assert_eq!(of(LIMITS, 300, 1000, 5000), 900);
    }

    #[test]
    fn beyond_the_quota_of_age_the_oldest_go() {
        // 50 s are 5000 events.
        assert_eq!(of(LIMITS, 300, 9000, 1), 4000);
        let hasty = EventLimits {
            unread_age_max: Duration::from_millis(1),
            ..LIMITS
        };
        assert_eq!(of(hasty, 300, 9000, 1), 8900);
    }

    #[test]
    fn the_alarm_comes_before_the_first_event_goes() {
        let near = LIMITS.percent(ALARM_PERCENT);
        assert_eq!(near.unread_bytes_max, 8000);
        // 10,000 bytes are 1000 events, 8000 bytes are 800.
        for (unread, is_near, is_over) in [(300, false, false), (150, true, false), (0, true, true)]
        {
            let next = 1010;
            assert_eq!(of(near, unread, next, 10) > unread, is_near, "{unread}");
            assert_eq!(of(LIMITS, unread, next, 10) > unread, is_over, "{unread}");
        }
    }

    #[test]
    fn an_event_that_cannot_be_read_is_an_error_and_nothing_goes() {
        let weigh = |_| Err(io::Error::other("broken"));
        assert!(keep_from(LIMITS, 0, 1000, 0, weigh).is_err());
    }
}
