//! The bill of the tenants: their messages and devices, by UTC day.
//!
//! `meters ─► ledger ─► a fact for each day and node ─► sums for the API`. Only its node writes a
//! fact, and always the totals of the day. So a write that is repeated counts nothing twice.

mod census;
mod ledger;
mod shard_census;
mod sheet;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::clock::wall_ms;
use meridian_base::runtime;
use meridian_cluster::MetaLog;
use meridian_cluster::duty::{Duty, Lead, LeadError};
use meridian_core::broker::Broker;
use meridian_core::shards::CommandRefusal;
use meridian_shard::facts::{self, ClusterFacts};

use self::ledger::Ledger;
pub use self::sheet::DailyUsage;
use self::sheet::UsageSheet;

const DAY_MS: i64 = 86_400_000;
/// A node that crashes loses the counts of this time.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// The last nodes of a cluster that stops have no quorum to wait for.
const LAST_SAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Old days are counted from the newest, not from today: a wrong clock must not delete the bill.
const DAYS_KEPT: usize = 400;

/// The part of the bill that this node counts.
#[derive(Default)]
pub(crate) struct TenantBill(tokio::sync::Mutex<Ledger>);

impl TenantBill {
    /// Counts the devices of tenants and saves their usage, for ever.
    pub(crate) async fn run(&self, broker: &Broker, meta: &MetaLog) {
        futures::future::join(census::run(broker), self.keep_saved(broker, meta)).await;
    }

    async fn keep_saved(&self, broker: &Broker, meta: &MetaLog) {
        loop {
            runtime::sleep(SAVE_INTERVAL).await;
            if !broker.auth.cluster().has_tenants() {
                continue;
            }
            if let Err(error) = self.save(broker, meta).await {
                tracing::debug!(%error, "Could not save the usage of tenants yet");
            }
        }
    }

    /// Saves the last counts of a node that stops.
    pub(crate) async fn save_last(&self, broker: &Broker, meta: &MetaLog, deadline: Instant) {
        if !broker.auth.cluster().has_tenants() {
            return;
        }
        let left = deadline.saturating_duration_since(runtime::now());
        let saved = runtime::timeout(left.min(LAST_SAVE_TIMEOUT), self.save(broker, meta)).await;
        if !matches!(saved, Ok(Ok(()))) {
            tracing::warn!(
                "Stopping before the cluster has the latest usage of tenants: their bill lacks it"
            );
        }
    }

    async fn save(&self, broker: &Broker, meta: &MetaLog) -> Result<(), CommandRefusal> {
        let mut ledger = self.0.lock().await;
        let today = today();
        for (tenant, meter) in broker.tenant_usage.meters() {
            ledger.note(today, &tenant, meter.traffic(), meter.counted_devices());
        }
        for (day, open) in &mut ledger.days {
            let key = format!("{}{day}/{}", facts::TENANT_USAGE, broker.id.0);
            if !open.has_earlier_runs {
                if !meta.catch_up().await {
                    return Err(CommandRefusal::Unavailable);
                }
                open.add_earlier_runs(meta.lock().facts().get(&key).unwrap_or_default());
            }
            let totals = open.sheet.encode();
            let is_saved = meta.lock().facts().get(&key) == Some(totals.as_slice());
            if !is_saved {
                meta.change_fact(facts::put(&key, totals)).await?;
            }
        }
        ledger.days.retain(|day, _| *day == today);
        Ok(())
    }
}

/// The duty to delete the oldest days of the bill.
pub struct BillRetention {
    meta: Arc<MetaLog>,
}

impl BillRetention {
    /// The duty for the bill that `meta` stores.
    #[must_use]
    pub fn new(meta: &Arc<MetaLog>) -> Self {
        BillRetention {
            meta: Arc::clone(meta),
        }
    }
}

impl Duty for BillRetention {
    const NAME: &'static str = "the deletion of old usage of tenants";
    const INTERVAL: Duration = SAVE_INTERVAL;
    type Error = LeadError;

    fn has_work(&mut self) -> bool {
        !old_keys(self.meta.lock().facts()).is_empty()
    }

    async fn round(&mut self, lead: &Lead) -> Result<(), LeadError> {
        let old = old_keys(self.meta.lock().facts());
        let deletions = old.iter().map(|key| facts::delete(key)).collect();
        lead.change_all(deletions).await
    }
}

fn old_keys(facts: &ClusterFacts) -> Vec<String> {
    let days: BTreeSet<i64> = saved_sheets(facts).map(|(day, ..)| day).collect();
    let newest_old = days.into_iter().nth_back(DAYS_KEPT);
    let old = saved_sheets(facts).filter(|(day, ..)| Some(*day) <= newest_old);
    old.map(|(_, key, _)| key.to_owned()).collect()
}

/// The day, the key and the value of each fact of the bill.
fn saved_sheets(facts: &ClusterFacts) -> impl Iterator<Item = (i64, &str, &[u8])> {
    let entries = facts.entries_below(facts::TENANT_USAGE);
    entries.filter_map(|(key, value)| {
        let (day, _node) = key.strip_prefix(facts::TENANT_USAGE)?.split_once('/')?;
        Some((day.parse().ok()?, key, value))
    })
}

/// The present UTC day. Days are counted from 1970-01-01.
#[must_use]
pub fn today() -> i64 {
    wall_ms().div_euclid(DAY_MS)
}

/// The saved usage of a tenant on all nodes, for those of `days` that have any.
#[must_use]
pub fn usage_by_day(
    facts: &ClusterFacts,
    tenant: &str,
    days: RangeInclusive<i64>,
) -> BTreeMap<i64, DailyUsage> {
    let mut by_day: BTreeMap<i64, DailyUsage> = BTreeMap::new();
    for (day, _, sheet) in saved_sheets(facts).filter(|(day, ..)| days.contains(day)) {
        if let Some(usage) = UsageSheet::find(sheet, tenant) {
            by_day.entry(day).or_default().add(usage);
        }
    }
    by_day
}
