//! The sink `push`: gives the alerts of the event log to the browsers that want them.

use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime::{self, wall_ms};
use meridian_node::node::Node;
use meridian_proto::v1::Alert;
use meridian_queries::covered::FenceAudience;
use meridian_sinks::{
    Confirmed, Content, CursorStore, Cursors, DestinationScope, Event, Record, Sink, SinkError,
};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use super::PushOptions;
use super::messages::{BrowserFilter, PushMessage, Raised};
use super::sender::{PushSender, count};
use super::subscription::subscriptions;
use crate::alert_log::{self, critical_place, is_critical};
use crate::places::PlaceFences;

/// How long an alert is worth a message.
const ALERT_LIFETIME: Duration = Duration::from_secs(60 * 60);
const CRITICAL_LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);
/// Messages that are sent or wait for a push service. Further ones are dropped. Critical messages
/// have as many places of their own, and further ones wait in the event log.
const MESSAGES_MAX: usize = 10_000;

/// See the module.
pub struct PushSink {
    node: Arc<Node>,
    sender: Arc<PushSender>,
    cursors: Arc<dyn CursorStore>,
    /// By shard, the offset after the last alert that this node has taken. The stored cursors are
    /// behind it while messages are under way.
    taken: Cursors,
    browsers: Vec<BrowserFilter>,
    /// Follows the meta group, which has the subscriptions.
    changed: watch::Receiver<u64>,
    /// The messages under way. They end with the sink.
    tasks: JoinSet<()>,
    room: Arc<Semaphore>,
    critical_room: Arc<Semaphore>,
}

impl PushSink {
    /// Creates the sink for the browsers that `node` knows. It continues from `cursors`.
    pub fn new(options: Arc<PushOptions>, node: Arc<Node>, cursors: Arc<dyn CursorStore>) -> Self {
        let mut changed = node.cluster.meta.changed();
        // So that the first batch reads the subscriptions.
        changed.mark_changed();
        PushSink {
            sender: Arc::new(PushSender::new(
                options,
                Arc::clone(&node),
                Arc::clone(&cursors),
            )),
            node,
            cursors,
            taken: Cursors::new(),
            browsers: Vec::new(),
            changed,
            tasks: JoinSet::new(),
            critical_room: Arc::new(Semaphore::new(MESSAGES_MAX)),
            room: Arc::new(Semaphore::new(MESSAGES_MAX)),
        }
    }

    /// Reads the subscriptions again if they may have changed.
    fn know_browsers(&mut self) {
        // The sending end lives as long as the node.
        if self.changed.has_changed().unwrap_or(true) {
            self.changed.mark_unchanged();
            let mut known = subscriptions(&self.node);
            known.retain(|browser| !browser.only_rules);
            self.browsers = known.into_iter().map(BrowserFilter::new).collect();
        }
    }

    /// The number of records at the beginning of a batch whose critical messages fit into the room.
    fn fitting(&self, batch: &[Record]) -> usize {
        let mut critical =
            (0..batch.len()).filter(|at| new_alert(&batch[*at]).is_some_and(is_critical));
        critical
            .nth(MESSAGES_MAX / self.browsers.len().max(1))
            .unwrap_or(batch.len())
    }

    /// The messages for the alerts of a batch.
    fn messages(&self, batch: &[Record]) -> Vec<PushMessage> {
        let now = runtime::now();
        let places = PlaceFences::read(&self.node);
        let raised = |record: &Record| {
            let alert = new_alert(record).filter(|alert| !places.is_visit(alert))?;
            let lifetime = match is_critical(alert) {
                true => CRITICAL_LIFETIME,
                false => ALERT_LIFETIME,
            };
            let left = lifetime.checked_sub(alert_log::age(&self.node, record)?)?;
            let is_late = matches!(record.content, Content::Correction(_));
            let place = critical_place(&self.node, alert);
            let raised = Raised::new(alert, place.as_deref(), is_late, now + left);
            Some(raised.for_audience(FenceAudience::of(&self.node, alert)))
        };
        let alerts: Vec<Raised> = batch.iter().filter_map(raised).collect();
        let auth = &self.node.broker.auth;
        let now_s = u64::try_from(wall_ms() / 1000).unwrap_or_default();
        let messages = self.browsers.iter().filter_map(|browser| {
            let regions = browser.subscription.current_regions(auth, now_s)?;
            Some(browser.messages(&alerts, &regions))
        });
        messages.flatten().collect()
    }
}

/// An alert, or a critical one that late positions have revealed.
fn new_alert(record: &Record) -> Option<&Alert> {
    match &record.content {
        Content::Event(Event::Alert(alert)) => Some(alert),
        Content::Correction(of) if of.before.is_none() => {
            of.alert.as_ref().filter(|alert| is_critical(alert))
        }
        _ => None,
    }
}

impl Sink for PushSink {
    const KIND: &'static str = "push";
    const DESTINATION_SCOPE: DestinationScope = DestinationScope::Shared;

    async fn open(&mut self, shards: &[String]) -> Result<Cursors, SinkError> {
        alert_log::open(&self.node, &*self.cursors, &self.taken, shards)
    }

    async fn write_records(
        &mut self,
        batch: &[Record],
        cursors: &Cursors,
    ) -> Result<Confirmed, SinkError> {
        self.know_browsers();
        while let Some(ended) = self.tasks.try_join_next() {
            if let Err(error) = ended {
                tracing::error!(%error, "The task of a notification failed");
            }
        }
        let (batch, unsent) = batch.split_at(self.fitting(batch));
        let mut cursors = cursors.clone();
        cursors.extend(
            unsent
                .iter()
                .rev()
                .map(|one| (one.shard.clone(), one.offset)),
        );
        let messages = self.messages(batch);
        // Before the batch begins, because the pipeline may drop this future while it waits.
        let critical = messages.iter().filter(|one| one.is_critical).count();
        let places = Arc::clone(&self.critical_room).acquire_many_owned(critical as u32);
        let mut places = places.await.expect("it is never closed");
        let number = self.sender.progress.begin(messages.len(), &cursors);
        for message in messages {
            let place = match message.is_critical {
                true => places.split(1),
                false => Arc::clone(&self.room).try_acquire_owned().ok(),
            };
            let Some(place) = place else {
                self.sender.progress.tried(number);
                count("dropped");
                continue;
            };
            self.tasks
                .spawn(Arc::clone(&self.sender).deliver(message, number, place));
        }
        self.taken.extend(cursors);
        Ok(Confirmed {
            unsent: unsent.len(),
            ..Confirmed::default()
        })
    }

    fn notice(&self) -> Option<String> {
        self.sender.problem()
    }

    /// Sends no message: people would wonder about it.
    async fn test(&self) -> Result<String, SinkError> {
        let browsers = subscriptions(&self.node).len();
        Ok(format!(
            "browsers that get alerts: {browsers}; a test sends them nothing"
        ))
    }
}
