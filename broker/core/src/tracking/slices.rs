//! Cuts the parts of a large message into slices of about equal work, in a cluster with tenants.
//!
//! `parts ─► **slices** ─► fixes`. A shard serves no other client while it applies a command. Among
//! many fences, a fix costs hundreds of times as much as elsewhere, so a number of fixes is no
//! limit for that time.

use std::collections::HashMap;
use std::sync::Arc;

use meridian_geo_engine::{Coordinate, EVENT_WORK, FenceIndex};
use meridian_proto::cluster::v1::FixesPart;
use meridian_shard::{Admission, log};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::router::ShardIndex;

/// The work of one slice, unless its only fix has more. It takes a few milliseconds.
const WORK_MAX: usize = 250 * EVENT_WORK;
/// Number of a tenant's large messages to one shard that are decoded at a time.
const MESSAGES_MAX: usize = 4;

/// The room that the large messages of one tenant have in one shard, from this node.
#[derive(Debug)]
pub(super) struct TenantShare {
    pub(super) messages: Semaphore,
    /// A slice holds its work until it is applied, so more connections get no larger share.
    pub(super) work: Semaphore,
}

/// A shard, and the name of a tenant or `None` for the provider.
type ShareKey = (ShardIndex, Option<Arc<str>>);

/// The shares of the tenants that have sent large messages.
#[derive(Debug, Default)]
pub(super) struct TenantShares(Mutex<HashMap<ShareKey, Arc<TenantShare>>>);

impl TenantShares {
    pub(super) fn get(&self, key: ShareKey) -> Arc<TenantShare> {
        let new = || {
            Arc::new(TenantShare {
                messages: Semaphore::new(MESSAGES_MAX),
                work: Semaphore::new(WORK_MAX),
            })
        };
        Arc::clone(self.0.lock().entry(key).or_insert_with(new))
    }
}

/// The work of each fix of a part. `device` is the key of the device.
pub(super) fn work_of(
    part: &FixesPart,
    fences: &FenceIndex,
    region: &str,
    device: &str,
) -> Vec<usize> {
    let place = |fix: &log::Fix| {
        Coordinate::from_e7(fix.lat_e7, fix.lon_e7).expect("this node has decoded it")
    };
    fences
        .work_along(region, device, part.fixes.iter().map(place))
        .collect()
}

/// Cuts a part into at least one slice, each with its work. `work` is that of each fix, and
/// `received_ms` the arrival of the message.
pub(super) fn cut(
    mut part: FixesPart,
    mut work: &[usize],
    received_ms: i64,
) -> Vec<(FixesPart, u32)> {
    let mut slices = Vec::new();
    part.sliced = true;
    loop {
        let (count, sum) = first_within(work.iter().copied(), WORK_MAX);
        let sum = sum.min(WORK_MAX) as u32;
        work = &work[count..];
        if work.is_empty() {
            slices.push((part, sum));
            return slices;
        }
        let fixes = Vec::from_iter(part.fixes.drain(..count));
        let later = part.fixes.iter().map(|fix| fix.ts_ms);
        let later = later.filter(|ts_ms| Admission::may_be_impossible(*ts_ms, received_ms));
        let slice = FixesPart {
            statuses: take_older(&mut part.statuses, &fixes, received_ms),
            fixes,
            id: part.id.wrapping_sub(work.len() as u64),
            sliced: true,
            later_ms: later.collect(),
            ..Default::default()
        };
        slices.push((slice, sum));
    }
}

/// Takes the statuses that must be applied before the last of `fixes`. One with a time that may be
/// impossible stays, because the arrival of its message may count instead.
pub(super) fn take_older(
    statuses: &mut Vec<log::Status>,
    fixes: &[log::Fix],
    received_ms: i64,
) -> Vec<log::Status> {
    let last_ms = fixes.last().map_or(i64::MIN, |last| last.ts_ms);
    let is_older = |ts_ms| ts_ms < last_ms && !Admission::may_be_impossible(ts_ms, received_ms);
    let older = statuses.extract_if(.., |status| status.ts_ms.is_some_and(is_older));
    older.collect()
}

/// The number and the sum of the first amounts of work that fit into `max`. The first one always
/// fits.
pub(super) fn first_within(work: impl Iterator<Item = usize>, max: usize) -> (usize, usize) {
    let (mut count, mut sum) = (0, 0);
    for next in work {
        if count > 0 && sum + next > max {
            break;
        }
        (count, sum) = (count + 1, sum + next);
    }
    (count, sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slices_are_cut_by_work_and_only_the_last_one_has_the_message() {
        let half = WORK_MAX / 2;
        let work = [half, half, 1, 3 * WORK_MAX, 1, 1];
        let part = FixesPart {
            fixes: vec![log::Fix::default(); work.len()],
            id: 100,
            last: true,
            ..Default::default()
        };
        let slices = cut(part, &work, 0).into_iter();
        let slices = slices.map(|(one, work)| (one.fixes.len(), one.id, one.last, work as usize));
        let expected = [
            (2, 96, false, WORK_MAX),
            (1, 97, false, 1),
            (1, 98, false, WORK_MAX),
            (2, 100, true, 2),
        ];
        assert_eq!(Vec::from_iter(slices), expected);
        assert_eq!(cut(FixesPart::default(), &[], 0).len(), 1);
    }
}
