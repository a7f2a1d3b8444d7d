//! The keys of the history. They begin with the day, so that a day is one range of keys.
//!
//! | after the day | value |
//! | --- | --- |
//! | `p`, device, hour, number | a block of published or reported points |
//! | `q`, device, hour, number | a block of other points |
//! | `s`, device, hour | [`log::Checkpoint`](crate::log::Checkpoint) |
//! | `a`, device, alert | [`log::AlertRow`](crate::log::AlertRow) |
//! | `f`, fence, alert | the device |
//! | `t`, alert | the device |
//! | `i`, offset, shard | time and device of the alert with this id |
//! | `h`, period, device | [`log::PeriodRow`](crate::log::PeriodRow) |
//! | `g`, period, fence, region | the figures of a fence |
//! | `z`, device | the path of the chunk in the archive with its rows `p` and `s` |
//! | `e`, device | nothing: its rows in the chunk are erased |
//! | `d`, device, kind, rest of a key | nothing: this row of the chunk is deleted |

use std::ops::{Range, RangeInclusive};

use meridian_proto::v1;

use crate::keys::HISTORY;

/// An hour, in milliseconds.
pub const HOUR_MS: i64 = 3_600_000;
/// A day, in milliseconds.
pub const DAY_MS: i64 = 24 * HOUR_MS;
/// The last time that has a key, in the year 2149. Later ones count as this one.
pub(super) const LAST_MS: i64 = u16::MAX as i64 * DAY_MS - 1;

pub(super) const LASTING: u8 = b'p';
pub(super) const HELD: u8 = b'q';
pub(super) const CHECKPOINT: u8 = b's';
pub(super) const ALERT: u8 = b'a';
pub(super) const BY_FENCE: u8 = b'f';
pub(super) const BY_TIME: u8 = b't';
pub(super) const BY_ID: u8 = b'i';
pub(super) const PERIOD: u8 = b'h';
pub(super) const FENCE_PERIOD: u8 = b'g';
pub(super) const ARCHIVED: u8 = b'z';
pub(super) const ERASED: u8 = b'e';
pub(super) const HIDDEN: u8 = b'd';
/// The kinds of rows that move to the archive.
pub(super) const TRACK: [u8; 2] = [LASTING, CHECKPOINT];

/// Length of the beginning that [`of_kind`] makes.
pub(super) const HEAD_BYTES: usize = HISTORY.len() + 3;

/// The day of a time, since the epoch.
pub(crate) fn day_of(ts_ms: i64) -> i64 {
    ts_ms.clamp(0, LAST_MS) / DAY_MS
}

/// The hour of a time, since the epoch.
pub(crate) fn hour_of(ts_ms: i64) -> i64 {
    ts_ms.clamp(0, LAST_MS) / HOUR_MS
}

/// The beginning of all keys of a day.
pub(super) fn of_day(day: i64) -> Vec<u8> {
    [HISTORY, &(day as u16).to_be_bytes()].concat()
}

/// The day whose keys begin with the prefix of a section of the store.
#[must_use]
pub fn day_of_section(prefix: &[u8]) -> Option<i64> {
    let day = prefix.strip_prefix(HISTORY)?.try_into().ok()?;
    Some(u16::from_be_bytes(day).into())
}

/// The beginning of all keys of one kind.
pub(super) fn of_kind(day: i64, kind: u8) -> Vec<u8> {
    let mut key = of_day(day);
    key.push(kind);
    key
}

/// The day and the kind of a key; `None` if it is no key of the history.
pub(super) fn head_of(key: &[u8]) -> Option<(i64, u8)> {
    let [high, low, kind] = *key.strip_prefix(HISTORY)?.first_chunk()?;
    Some((u16::from_be_bytes([high, low]).into(), kind))
}

/// The beginning of the keys of a device or a fence. Rows [`BY_TIME`] have an empty name.
pub(super) fn of_name(day: i64, kind: u8, name: &str) -> Vec<u8> {
    [&of_kind(day, kind), name.as_bytes(), &[0]].concat()
}

/// The name in a key that begins with [`of_name`].
pub(super) fn name_in(key: &[u8]) -> Option<&str> {
    let rest = key.get(HEAD_BYTES..)?;
    std::str::from_utf8(&rest[..rest.iter().position(|byte| *byte == 0)?]).ok()
}

/// The keys of the devices from one name to before another one, or to the end.
pub(super) fn of_devices(day: i64, kind: u8, from: &str, before: Option<&str>) -> Range<Vec<u8>> {
    let head = of_kind(day, kind);
    let at = |name: &str| [&head, name.as_bytes()].concat();
    at(from)..before.map_or_else(|| behind(&head), at)
}

/// The parts of a key of one of the kinds [`TRACK`], or of its beginning.
pub(super) struct TrackKey<'a> {
    pub(super) day: i64,
    pub(super) device: &'a str,
    kind: u8,
    rest: &'a [u8],
}

impl<'a> TrackKey<'a> {
    pub(super) fn read(key: &'a [u8]) -> Option<Self> {
        let (day, kind) = head_of(key).filter(|(_, kind)| TRACK.contains(kind))?;
        let device = name_in(key)?;
        let rest = &key[HEAD_BYTES + device.len() + 1..];
        Some(TrackKey {
            day,
            device,
            kind,
            rest,
        })
    }

    /// [`of_name`] for the same day and device.
    pub(super) fn of_device(&self, kind: u8) -> Vec<u8> {
        of_name(self.day, kind, self.device)
    }

    /// The key that hides this row of the archive.
    pub(super) fn hidden(&self) -> Vec<u8> {
        [&self.of_device(HIDDEN)[..], &[self.kind], self.rest].concat()
    }
}

/// The key of a checkpoint, or the beginning of those of blocks.
pub(super) fn of_hour(kind: u8, device: &str, hour: i64) -> Vec<u8> {
    let mut key = of_name(hour / 24, kind, device);
    key.push((hour % 24) as u8);
    key
}

/// The keys of the blocks in some hours of one day.
pub(super) fn of_hours(kind: u8, device: &str, hours: &RangeInclusive<i64>) -> Range<Vec<u8>> {
    of_hour(kind, device, *hours.start())..behind(&of_hour(kind, device, *hours.end()))
}

/// The part of `hours` that lies in a day.
pub(super) fn hours_in(day: i64, hours: &RangeInclusive<i64>) -> RangeInclusive<i64> {
    *hours.start().max(&(day * 24))..=*hours.end().min(&(day * 24 + 23))
}

pub(super) fn of_block(kind: u8, device: &str, hour: i64, number: u64) -> Vec<u8> {
    [&of_hour(kind, device, hour)[..], &number.to_be_bytes()].concat()
}

pub(super) fn of_id(day: i64, shard: &str, offset: u64) -> Vec<u8> {
    [
        &of_kind(day, BY_ID)[..],
        &offset.to_be_bytes(),
        shard.as_bytes(),
    ]
    .concat()
}

/// The beginning of the keys of one period.
pub(super) fn of_period(kind: u8, starts_ms: i64) -> Vec<u8> {
    let minute = (starts_ms.rem_euclid(DAY_MS) / 60_000) as u16;
    [&of_kind(day_of(starts_ms), kind)[..], &minute.to_be_bytes()].concat()
}

pub(super) fn of_device_period(device: &str, starts_ms: i64) -> Vec<u8> {
    [&of_period(PERIOD, starts_ms), device.as_bytes()].concat()
}

pub(super) fn of_fence_period(fence: &str, region: &str, starts_ms: i64) -> Vec<u8> {
    let head = of_period(FENCE_PERIOD, starts_ms);
    [&head, fence.as_bytes(), &[0], region.as_bytes()].concat()
}

/// The first key after all keys that begin with `prefix`.
pub(super) fn behind(prefix: &[u8]) -> Vec<u8> {
    let mut key = prefix.to_vec();
    while key.pop_if(|last| *last == u8::MAX).is_some() {}
    *key.last_mut().expect("keys begin with a letter") += 1;
    key
}

/// The keys that begin with `prefix`.
pub(super) fn below(prefix: Vec<u8>) -> Range<Vec<u8>> {
    let end = behind(&prefix);
    prefix..end
}

/// The range that has no other key than `key`.
pub(super) fn only(key: Vec<u8>) -> Range<Vec<u8>> {
    let end = [&key[..], &[0]].concat();
    key..end
}

/// The place of an event in the order of the history: by its time, and then as it was logged.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventPlace {
    /// Its own time.
    pub ts_ms: i64,
    /// Its offset.
    pub offset: u64,
    /// Its shard.
    pub shard: String,
}

impl EventPlace {
    /// The place before all events of a time.
    #[must_use]
    pub fn before(ts_ms: i64) -> Self {
        EventPlace {
            ts_ms,
            ..Default::default()
        }
    }

    /// The place of an alert.
    #[must_use]
    pub fn of(alert: &v1::Alert) -> Self {
        EventPlace {
            ts_ms: alert.ts_ms.clamp(0, LAST_MS),
            offset: alert.offset,
            shard: alert.shard.clone(),
        }
    }

    /// The key of the alert at this place, in the rows of a device or a fence.
    pub(super) fn key(&self, kind: u8, name: &str) -> Vec<u8> {
        let ts_ms = self.ts_ms.clamp(0, LAST_MS + 1);
        let head = of_name(ts_ms / DAY_MS, kind, name);
        let (time, offset) = (
            ((ts_ms % DAY_MS) as u32).to_be_bytes(),
            self.offset.to_be_bytes(),
        );
        [&head[..], &time, &offset, self.shard.as_bytes()].concat()
    }

    /// The place in a key of [`EventPlace::key`].
    pub(super) fn in_key(key: &[u8], name: &str) -> Option<Self> {
        let (day, _) = head_of(key)?;
        let (time, rest) = key
            .get(HEAD_BYTES + name.len() + 1..)?
            .split_first_chunk()?;
        let (offset, shard) = rest.split_first_chunk()?;
        Some(EventPlace {
            ts_ms: day * DAY_MS + i64::from(u32::from_be_bytes(*time)),
            offset: u64::from_be_bytes(*offset),
            shard: std::str::from_utf8(shard).ok()?.to_owned(),
        })
    }
}
