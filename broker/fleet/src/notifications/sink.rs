//! The sink `notifications`: stores the alerts that a rule selects in the meta group.
//!
//! `event log ─► **sink** ─► pending alerts`. Its cursors move only after that.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use meridian_auth::Scope;
use meridian_base::clock::wall_ms;
use meridian_base::runtime;
use meridian_node::node::Node;
use meridian_proto::v1::Alert;
use meridian_queries::covered::FenceAudience;
use meridian_queries::history::alerts::place_in_id;
use meridian_raft::long_work;
use meridian_sinks::{
    Confirmed, Content, CursorStore, Cursors, DestinationScope, Event, Record, Sink, SinkError,
};

use super::erasure::erase_alerts;
use super::pending::{ALERT_BYTES, AlertPlace, PENDING_BYTES_MAX, PendingAlert, PendingBatch};
use super::rule::AlertRule;
use super::sending::POLL_INTERVAL;
use super::summary::AlertSummary;
use crate::alert_log::{self, critical_place, is_critical};
use crate::places::PlaceFences;
use crate::saved::{self, SavedKind as _, SavedSettings};

/// Shortest time between two batches of this node in the meta group, unless they are urgent.
const STORE_INTERVAL: Duration = Duration::from_secs(1);
/// Alerts of one record.
const BATCH_ALERTS_MAX: usize = 500;
/// How long a batch waits for room among the pending alerts.
const ROOM_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the opening of the sink waits for the meta group, which may just elect its leader.
const META_TIMEOUT: Duration = Duration::from_secs(5);
const META_RETRY_DELAY: Duration = Duration::from_millis(50);
/// A rule gets no alerts from the time before it, except by this margin for the clocks of nodes.
const CLOCKS_DIFFER_MS_MAX: i64 = 2000;

/// See the module.
pub struct NotificationSink {
    node: Arc<Node>,
    cursors: Arc<dyn CursorStore>,
    not_before: Instant,
}

impl NotificationSink {
    /// Creates the sink for the rules that `node` knows. It continues from `cursors`.
    pub fn new(node: Arc<Node>, cursors: Arc<dyn CursorStore>) -> Self {
        NotificationSink {
            node,
            cursors,
            not_before: runtime::now(),
        }
    }

    fn select(&self, batch: &[Record]) -> Vec<PendingAlert> {
        let rules = saved::list::<AlertRule>(&self.node, Scope::cluster()).into_iter();
        let accounts = self.node.broker.auth.cluster();
        let mut rules: Vec<_> = rules.filter_map(|rule| rule.in_force(accounts)).collect();
        rules.retain(|rule| rule.settings.enabled);
        if rules.is_empty() {
            return Vec::new();
        }
        let places = PlaceFences::read(&self.node);
        let select = |record| self.select_in(record, &rules, &places);
        let bytes: usize = rules
            .iter()
            .map(|rule| rule.settings.compared_bytes())
            .sum();
        long_work(batch.len() * bytes, || {
            batch.iter().filter_map(select).flatten().collect()
        })
    }

    /// A correction is news for the rules that select only the right alert, and a withdrawal for
    /// those that selected only the wrong one.
    fn select_in(
        &self,
        record: &Record,
        rules: &[Arc<SavedSettings<AlertRule>>],
        places: &PlaceFences,
    ) -> Option<Vec<PendingAlert>> {
        let (right, wrong, is_late) = match &record.content {
            Content::Event(Event::Alert(alert)) => (Some(alert), None, false),
            Content::Correction(of) => (of.alert.as_ref(), of.before.as_ref(), true),
            _ => return None,
        };
        let wrong = wrong.map(|alert| self.node.vehicles().add_to(alert));
        let age = alert_log::age(&self.node, record)?;
        let raised_ms = wall_ms() - i64::try_from(age.as_millis()).ok()?;
        let for_rules_of_only = |alert: Option<&Alert>, other: Option<&Alert>| {
            let alert = alert.filter(|alert| !places.is_visit(alert))?;
            let other = other.filter(|other| is_critical(other) == is_critical(alert));
            let audience = FenceAudience::of(&self.node, alert);
            let selects = |rule: &&Arc<SavedSettings<AlertRule>>| {
                raised_ms >= rule.created_ms - CLOCKS_DIFFER_MS_MAX
                    && rule.settings.selects(alert)
                    && !audience.excludes(&rule.settings.visible_regions())
                    && !other.is_some_and(|other| rule.settings.selects(other))
            };
            let ids = Vec::from_iter(rules.iter().filter(selects).map(|rule| rule.id.clone()));
            (!ids.is_empty()).then(|| PendingAlert {
                shard: record.shard.clone(),
                place: AlertPlace {
                    at_ms: record.at_ms,
                    offset: record.offset,
                },
                rules: ids,
                withdrawn_from: Vec::new(),
                summary: AlertSummary::new(alert, critical_place(&self.node, alert), is_late),
            })
        };
        let new = for_rules_of_only(right, wrong.as_ref());
        let withdrawn = for_rules_of_only(wrong.as_ref(), right).map(|alert| PendingAlert {
            withdrawn_from: alert.rules,
            rules: Vec::new(),
            ..alert
        });
        Some(new.into_iter().chain(withdrawn).collect())
    }

    /// Those of `alerts` that were erased with their device by now, and the other ones.
    fn erased_and_kept(
        &self,
        alerts: &[PendingAlert],
    ) -> Result<(Vec<PendingAlert>, Vec<PendingAlert>), SinkError> {
        long_work(alerts.len() * ALERT_BYTES, || {
            let (mut erased, mut kept) = (Vec::new(), Vec::new());
            for alert in alerts {
                match alert_log::is_erased(&self.node, &alert.shard, alert.place.offset)? {
                    true => erased.push(alert.clone()),
                    false => kept.push(alert.clone()),
                }
            }
            Ok((erased, kept))
        })
    }

    /// Takes back the alerts whose erasure has begun while they were stored, and may have missed
    /// them. An earlier attempt may have stored those that this one has left out.
    async fn take_back_erased(&self, alerts: &[PendingAlert]) -> Result<(), SinkError> {
        let (erased, _) = self.erased_and_kept(alerts)?;
        if erased.is_empty() {
            return Ok(());
        }
        let ids = BTreeSet::from_iter(erased.iter().map(|alert| &alert.summary.event_id));
        let is_erased = |alert: &AlertSummary| ids.contains(&alert.event_id);
        let done = erase_alerts(&self.node, &is_erased).await;
        done.map_err(|error| SinkError::Retry(error.to_string()))
    }

    /// Does the same for the previous writer of the shards in `cursors`, which may have crashed
    /// right after a write. This sink does not get the erased alerts of that batch again.
    async fn take_back_unconfirmed(&self, cursors: &Cursors) -> Result<(), SinkError> {
        if cursors.is_empty() || saved::list::<AlertRule>(&self.node, Scope::cluster()).is_empty() {
            return Ok(());
        }
        let meta = &self.node.cluster.meta;
        let catch_up = || async { meta.catch_up().await.then_some(()).ok_or(()) };
        let deadline = runtime::now() + META_TIMEOUT;
        (runtime::retry_until(deadline, META_RETRY_DELAY, catch_up).await).map_err(|()| {
            let reason = "no leader of the group meta answers: start the nodes that are down";
            SinkError::Retry(reason.to_owned())
        })?;
        let unreadable = OnceLock::new();
        let is_erased = |alert: &AlertSummary| {
            let Some((shard, offset)) = place_in_id(&alert.event_id) else {
                return false;
            };
            // A correction has the id of an earlier event.
            let may_be_unconfirmed = |next: &u64| offset.0 >= *next || alert.is_late;
            cursors.get(shard).is_some_and(may_be_unconfirmed)
                && alert_log::is_erased(&self.node, shard, offset.0).unwrap_or_else(|error| {
                    unreadable.get_or_init(|| error);
                    false
                })
        };
        let done = erase_alerts(&self.node, &is_erased).await;
        done.map_err(|error| SinkError::Retry(error.to_string()))?;
        unreadable.into_inner().map_or(Ok(()), Err)
    }

    async fn store(&mut self, alerts: &[PendingAlert]) -> Result<(), SinkError> {
        let table = self.node.table::<PendingBatch>(Scope::cluster());
        let begun = runtime::now();
        let stored_bytes = || -> usize {
            let all = table.list();
            let alerts: usize = all.iter().map(|one| one.alerts.len()).sum();
            long_work(alerts * ALERT_BYTES, || {
                all.iter().map(|one| one.bytes()).sum()
            })
        };
        // After a failure, the pipeline would pause for longer and then send single events.
        while stored_bytes() > PENDING_BYTES_MAX {
            if runtime::since(begun) >= ROOM_TIMEOUT {
                return Err(SinkError::Retry(
                    "the leader of the group meta does not keep up with the notifications: look \
                     for rules whose messages fail, and give all nodes the same section \
                     `notifications`"
                        .to_owned(),
                ));
            }
            runtime::sleep(POLL_INTERVAL).await;
        }
        let (_, kept) = self.erased_and_kept(alerts)?;
        let Some(batch) = PendingBatch::new(kept) else {
            return self.take_back_erased(alerts).await;
        };
        let stored = table.put(batch.id(), |_| batch.clone()).await;
        self.not_before = runtime::now() + STORE_INTERVAL;
        self.take_back_erased(alerts).await?;
        stored
            .map(drop)
            .map_err(|error| SinkError::Retry(error.to_string()))
    }
}

impl Sink for NotificationSink {
    const KIND: &'static str = "notifications";
    const DESTINATION_SCOPE: DestinationScope = DestinationScope::Shared;

    async fn open(&mut self, shards: &[String]) -> Result<Cursors, SinkError> {
        let cursors = alert_log::open(&self.node, &*self.cursors, &Cursors::new(), shards)?;
        self.take_back_unconfirmed(&cursors).await?;
        Ok(cursors)
    }

    async fn write_records(
        &mut self,
        batch: &[Record],
        cursors: &Cursors,
    ) -> Result<Confirmed, SinkError> {
        let alerts = self.select(batch);
        // A sink that is behind does not pause, because a critical alert may follow in the log.
        let age = batch
            .first()
            .and_then(|first| alert_log::age(&self.node, first));
        let is_urgent = age > Some(2 * STORE_INTERVAL)
            || alerts.iter().any(|alert| alert.summary.critical.is_some());
        if !alerts.is_empty() && !is_urgent {
            runtime::sleep_until(self.not_before).await;
        }
        for part in alerts.chunks(BATCH_ALERTS_MAX) {
            self.store(part).await?;
        }
        self.cursors.confirmed(cursors);
        Ok(Confirmed::default())
    }

    /// Sends no message: each rule has a test of its own.
    async fn test(&self) -> Result<String, SinkError> {
        let rules = saved::list::<AlertRule>(&self.node, Scope::cluster()).len();
        Ok(format!("rules: {rules}; this test sends nothing"))
    }
}
