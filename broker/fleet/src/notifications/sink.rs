//! The sink `notifications`: stores the alerts that a rule selects in the meta group.
//!
//! `event log ─► **sink** ─► pending alerts`. Its cursors move only after that.

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_auth::Scope;
use meridian_base::clock::wall_ms;
use meridian_base::runtime;
use meridian_node::node::Node;
use meridian_sinks::{
    Confirmed, CursorStore, Cursors, DestinationScope, Event, EventRecord, Sink, SinkError,
};

use super::pending::{AlertPlace, AlertSummary, PendingAlert, PendingBatch};
use super::rule::AlertRule;
use super::vehicles::known_vehicle;
use crate::alert_log;
use crate::places::PlaceFences;
use crate::saved::{self, SavedSettings};

/// Shortest time between two batches of this node in the meta group.
const STORE_INTERVAL: Duration = Duration::from_secs(1);
/// Size of all pending alerts. Further ones wait in the event logs.
const PENDING_BYTES_MAX: usize = 2 << 20;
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

    fn select(&self, batch: &[EventRecord]) -> Vec<PendingAlert> {
        let meta = &self.node.cluster.meta;
        let rules = saved::list::<AlertRule>(&self.node, Scope::cluster()).into_iter();
        let accounts = self.node.broker.auth.cluster();
        let mut rules: Vec<_> = rules.filter_map(|rule| rule.in_force(accounts)).collect();
        rules.retain(|rule| rule.settings.enabled);
        if rules.is_empty() {
            return Vec::new();
        }
        let places = PlaceFences::read(&self.node);
        let select = |record: &EventRecord| {
            let alert = match &record.event {
                Event::Alert(alert) if !places.is_visit(alert) => alert,
                _ => return None,
            };
            let age = alert_log::age(&self.node, record)?;
            let raised_ms = wall_ms() - i64::try_from(age.as_millis()).ok()?;
            let vehicle = known_vehicle(&meta.lock(), &alert.region, &alert.device);
            let selects = |rule: &&Arc<SavedSettings<AlertRule>>| {
                raised_ms >= rule.created_ms - CLOCKS_DIFFER_MS_MAX
                    && rule.settings.selects(alert, &vehicle)
            };
            let ids = rules.iter().filter(selects).map(|rule| rule.id.clone());
            let ids: Vec<String> = ids.collect();
            (!ids.is_empty()).then(|| PendingAlert {
                shard: record.shard.clone(),
                place: AlertPlace {
                    at_ms: record.at_ms,
                    offset: record.offset,
                },
                rules: ids,
                summary: AlertSummary::new(alert, &vehicle),
            })
        };
        batch.iter().filter_map(select).collect()
    }

    async fn store(&mut self, batch: &PendingBatch) -> Result<(), SinkError> {
        runtime::sleep_until(self.not_before).await;
        let table = self.node.table::<PendingBatch>(Scope::cluster());
        let bytes: usize = table.list().iter().map(|pending| pending.bytes()).sum();
        if bytes > PENDING_BYTES_MAX {
            return Err(SinkError::Retry(
                "the leader of the group meta does not send the notifications: give all nodes the \
                 same section `notifications`"
                    .to_owned(),
            ));
        }
        let stored = table.put(batch.id(), |_| batch.clone()).await;
        self.not_before = runtime::now() + STORE_INTERVAL;
        stored
            .map(drop)
            .map_err(|error| SinkError::Retry(error.to_string()))
    }
}

impl Sink for NotificationSink {
    const KIND: &'static str = "notifications";
    const DESTINATION_SCOPE: DestinationScope = DestinationScope::Shared;

    async fn open(&mut self, shards: &[String]) -> Result<Cursors, SinkError> {
        alert_log::open(&self.node, &*self.cursors, &Cursors::new(), shards)
    }

    async fn write(
        &mut self,
        batch: &[EventRecord],
        cursors: &Cursors,
    ) -> Result<Confirmed, SinkError> {
        if let Some(pending) = PendingBatch::new(self.select(batch)) {
            self.store(&pending).await?;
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
