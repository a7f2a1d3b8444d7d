//! Messages with many fixes, such as those of a day: their fixes go to the leader in parts.
//!
//! `publish ─► **parts** ─► fixes ─► the leader's admission ─► log`.
//!
//! Each part is one command, and the next one follows when it is applied, so that the commands of
//! other clients go in between. With the last part, the message itself is logged, and its publisher
//! gets the answer. If a part fails, the client sends the whole message again. The log recognises
//! the parts that it has ([`log::Fixes::part`]).
//!
//! A region may get another shard between two parts. It waits for one part, and not for the whole
//! message.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::OptionFuture;
use meridian_base::runtime;
use meridian_geo_engine::{Fix, PART_FIXES_MAX, QuietZone, Status};
use meridian_proto::cluster::v1::FixesPart;
use meridian_raft::long_work;
use meridian_shard::{fix_to_log, log, status_to_log};
use prost::Message as _;
use tokio::sync::{Semaphore, oneshot};

use super::Tracking;
use super::slices::{self, TenantShare, TenantShares};
use crate::router::{RoutedMessage, ShardIndex};
use crate::shards::{CommandRefusal, ENTRY_FIXES_MAX, FixesPublish, FixesWaiter, Redirected};

const _: () = assert!(
    PART_FIXES_MAX <= ENTRY_FIXES_MAX,
    "a part fits into an entry"
);

/// Number of fixes in a message that is not cut: those are recognised one by one when they come
/// again.
const WHOLE_MAX: usize = 32;
/// Size of the fixes in one part, unless it has only one.
const BYTES_MAX: usize = 1 << 20;
/// Size of a payload that is not cut. It has few more fixes than [`WHOLE_MAX`], because a fix takes
/// about 30 bytes in the shortest encoding.
const WHOLE_BYTES_MAX: usize = 1 << 10;
/// Number of large messages whose fixes are decoded at a time. They take several times the memory
/// of the payload, and thousands of devices may come back at once after an outage.
const DECODED_MAX: usize = 16;
/// How long a large message waits for its turn.
const TURN_TIMEOUT: Duration = Duration::from_secs(30);

/// Gives large messages their turns.
#[derive(Debug)]
pub struct LargeMessages {
    turns: Semaphore,
    shares: TenantShares,
}

impl Default for LargeMessages {
    fn default() -> Self {
        LargeMessages {
            turns: Semaphore::new(DECODED_MAX),
            shares: TenantShares::default(),
        }
    }
}

/// Whether a message may have so many fixes that they go to the leader in parts.
pub fn may_need_parts(message: &RoutedMessage) -> bool {
    message.payload.len() > WHOLE_BYTES_MAX
}

impl Tracking {
    /// Sends fixes to the leader of their shard, in the order of the calls. If they go in parts,
    /// returns when the last one is on its way, or applied if they go in slices.
    ///
    /// The caller must not hold the shard map if they [may need parts](may_need_parts).
    #[runtime::boxed_future]
    pub async fn send_fixes(&self, index: ShardIndex, mut fixes: Box<FixesPublish>) {
        if !may_need_parts(&fixes.item.message) {
            return self.shards.get(index).submit_fixes(fixes).await;
        }
        let share = self.share_of(index, &fixes.item.message);
        let turns = async {
            let own = OptionFuture::from(share.as_ref().map(|share| share.messages.acquire()));
            (own.await, self.large_messages.turns.acquire().await)
        };
        // Until all parts are on their way.
        let Ok(_turns) = runtime::timeout(TURN_TIMEOUT, turns).await else {
            return fixes.send_result(Err(CommandRefusal::Unavailable));
        };
        let message = &fixes.item.message;
        let mut parts = long_work(message.payload.len(), || self.parts_of(message));
        if let Some(share) = share.as_ref().filter(|_| !parts.is_empty()) {
            let outcome = self.send_slices(index, &mut fixes, parts, share).await;
            return fixes.send_result(outcome);
        }
        let last = parts.pop();
        for part in parts {
            if let Err(refusal) = self.send_part(index, &mut fixes, part).await {
                return fixes.send_result(Err(refusal));
            }
        }
        fixes.item.part = last;
        self.send_after_region(index, fixes).await;
    }

    /// The share of the tenant that has the region of a message; `None` if parts are not sliced.
    fn share_of(&self, index: ShardIndex, message: &RoutedMessage) -> Option<Arc<TenantShare>> {
        let accounts = self.agreed.accounts();
        // The setting begins with log format 7, which slices need. No other node must be asked.
        let has_format = || self.shards.get(index).outline().settings().infers_unseen;
        if !(accounts.has_tenants() && has_format()) {
            return None;
        }
        let (region, _) = self.geo.input(&message.topic)?;
        let tenant = accounts.tenant_of_region(region);
        let name = tenant.map(|tenant| Arc::clone(&tenant.name));
        Some(self.large_messages.shares.get((index, name)))
    }

    /// Sends all parts in slices. Returns when the last slice is applied.
    async fn send_slices(
        &self,
        index: ShardIndex,
        fixes: &mut FixesPublish,
        parts: Vec<FixesPart>,
        share: &TenantShare,
    ) -> Result<QuietZone, CommandRefusal> {
        let topic = fixes.item.message.topic.clone();
        let (region, _) = self.geo.input(&topic).expect("only an input has parts");
        let mut quiet = QuietZone::default();
        for part in parts {
            let fences = self.meta.lock().fences().clone();
            // Each fix may be compared with all fences.
            let bytes = fences.bytes().saturating_mul(part.fixes.len()) / WHOLE_MAX;
            let work = long_work(bytes, || {
                slices::work_of(&part, &fences.index(), region, &fixes.device)
            });
            for (slice, work) in slices::cut(part, &work, fixes.item.message.received_ms) {
                let _room = share.work.acquire_many(work).await;
                quiet = self.send_part(index, fixes, slice).await?;
            }
        }
        Ok(quiet)
    }

    /// Sends a part or a slice. Returns when it is applied.
    async fn send_part(
        &self,
        index: ShardIndex,
        fixes: &mut FixesPublish,
        part: FixesPart,
    ) -> Result<QuietZone, CommandRefusal> {
        let (publish, outcome) = fixes.with_part(part);
        self.send_after_region(index, Box::new(publish)).await;
        let quiet = outcome.await.unwrap_or(Err(CommandRefusal::Unknown))?;
        // From now on, the client must not be told that nothing was done.
        fixes.item.resend = true;
        Ok(quiet)
    }

    /// Sends fixes to shard `index`, or after their region if that has left the shard.
    async fn send_after_region(&self, index: ShardIndex, fixes: Box<FixesPublish>) {
        let topic = fixes.item.message.topic.clone();
        let shard = self.shards.get(index);
        let map = self.shards.map_without_hold(&topic).await;
        if map.holds(&topic) {
            fixes.send_result(Err(CommandRefusal::Unavailable));
        } else if map.of_topic(&topic) == index {
            shard.submit_fixes(fixes).await;
        } else {
            let redirected = Redirected::Fixes(fixes);
            self.redirects.give(redirected, &shard.admission);
        }
        // A moving region waits for this.
        drop(map);
    }

    /// The parts of the fixes in a message; none if it has few.
    fn parts_of(&self, message: &RoutedMessage) -> Vec<FixesPart> {
        let Some(fixes) = self.geo.read_many(message, WHOLE_MAX) else {
            return Vec::new();
        };
        let Some((region, device)) = self.geo.input(&message.topic) else {
            return Vec::new();
        };
        let key = self.device_key(region, device);
        let report = self.usable(message, (&key, region), fixes);
        cut(&report.fixes, &report.statuses, message.received_ms)
    }
}

impl FixesPublish {
    /// A publish with a part of the fixes, and the receiver of its outcome. Only the last part has
    /// the payload.
    fn with_part(
        &self,
        part: FixesPart,
    ) -> (Self, oneshot::Receiver<Result<QuietZone, CommandRefusal>>) {
        let (done, outcome) = oneshot::channel();
        let mut item = self.item.clone();
        if !part.last {
            item.message.payload = Bytes::new();
            item.once = None;
        }
        item.part = Some(part);
        // The waits of the parts would add up.
        item.may_wait = false;
        let publisher = self.publisher();
        let publish = FixesPublish {
            device: self.device.clone(),
            item,
            round: None,
            credits: 1,
            waiter: FixesWaiter::Part {
                publisher: publisher.map(|(session, connection)| (session.clone(), connection)),
                done,
            },
        };
        (publish, outcome)
    }
}

/// Cuts the records of a message into at least one part. Equal messages give equal parts, on every
/// node of this release.
fn cut(fixes: &[Fix], statuses: &[Status], received_ms: i64) -> Vec<FixesPart> {
    let mut parts = vec![FixesPart::default()];
    let mut bytes = 0;
    for fix in fixes.iter().map(fix_to_log) {
        let size = fix.encoded_len();
        let count = parts.last().map_or(0, |part| part.fixes.len());
        if count == PART_FIXES_MAX || count > 0 && bytes + size > BYTES_MAX {
            parts.push(FixesPart::default());
            bytes = 0;
        }
        bytes += size;
        if let Some(part) = parts.last_mut() {
            part.fixes.push(fix);
        }
    }
    if let Some(part) = parts.last_mut() {
        part.last = true;
    }
    let mut statuses = statuses.iter().map(status_to_log).collect();
    for part in &mut parts {
        part.statuses = match part.last {
            true => std::mem::take(&mut statuses),
            false => slices::take_older(&mut statuses, &part.fixes, received_ms),
        };
        part.id = id_of(part);
    }
    parts
}

/// FNV-1a, 64 bits, of all that the part says: a shard ignores a part whose id it knows. Never 0,
/// which stands for no part.
fn id_of(part: &FixesPart) -> u64 {
    let fixes = part.fixes.iter().flat_map(log::Fix::encode_to_vec);
    let statuses = part.statuses.iter();
    let bytes = fixes.chain(statuses.flat_map(log::Status::encode_length_delimited_to_vec));
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    hash.max(1)
}

#[cfg(test)]
mod tests {
    use meridian_geo_engine::{Coordinate, FIXES_MAX as MESSAGE_FIXES_MAX};

    use super::*;

    fn fixes(count: usize, attrs: Option<&str>) -> Vec<Fix> {
        let at = Coordinate::from_e7(601_700_000, 249_400_000).expect("a place");
        let fix = |number: usize| Fix {
            attrs: attrs.map(str::to_owned),
            ..Fix::new(1_700_000_000_000 + 1000 * number as i64, at)
        };
        (0..count).map(fix).collect()
    }

    #[test]
    fn the_largest_message_is_cut_into_bounded_parts_in_the_order_of_time() {
        let largest = fixes(MESSAGE_FIXES_MAX, None);
        let parts = cut(&largest, &[], 0);
        assert_eq!(parts.len(), MESSAGE_FIXES_MAX / PART_FIXES_MAX);
        assert!(parts.iter().all(|part| part.fixes.len() == PART_FIXES_MAX));
        let all = parts.iter().flat_map(|part| &part.fixes);
        assert!(all.eq(&largest.iter().map(fix_to_log).collect::<Vec<_>>()));
        let lasts = parts.iter().filter(|part| part.last).count();
        assert!(lasts == 1 && parts.last().is_some_and(|part| part.last));
        let ids: std::collections::BTreeSet<u64> = parts.iter().map(|part| part.id).collect();
        assert_eq!(ids.len(), parts.len());
        assert_eq!(cut(&largest, &[], 0), parts, "a message that comes again");
    }

    #[test]
    fn fixes_with_large_attributes_are_cut_by_their_size() {
        let attrs = format!(r#"{{"note":"{}"}}"#, "x".repeat(4000));
        let parts = cut(&fixes(900, Some(&attrs)), &[], 0);
        let size = |part: &FixesPart| {
            part.fixes
                .iter()
                .map(|fix| fix.encoded_len())
                .sum::<usize>()
        };
        assert!(parts.len() > 3 && parts.iter().all(|part| size(part) <= BYTES_MAX));
    }

    #[test]
    fn a_status_goes_with_the_part_of_its_time_or_else_with_the_last_one() {
        let fixes = fixes(2 * PART_FIXES_MAX + 1, None);
        let time_of = |number: usize| Some(fixes[number].ts_ms + 1);
        let times = [None, Some(0), time_of(5), time_of(999), time_of(2000)];
        let statuses = times.map(|ts_ms| Status {
            ts_ms,
            ..Status::default()
        });
        let parts = cut(&fixes, &statuses, fixes[2000].ts_ms);
        let counts = parts.iter().map(|part| part.statuses.len());
        assert_eq!(Vec::from_iter(counts), [1, 1, 3]);
    }

    #[test]
    fn a_message_without_a_usable_fix_is_one_part() {
        let parts = cut(&[], &[], 0);
        assert!(parts.len() == 1 && parts[0].last && parts[0].fixes.is_empty());
    }
}
