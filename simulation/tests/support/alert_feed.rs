//! Feeds the sink `notifications` from the event log. The real driver of sinks needs threads.
//!
//! As with that driver, the leader of the shard writes, and then logs the confirmed cursor.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime;
use meridian_core::shards::Shard;
use meridian_fleet::notifications::NotificationSink;
use meridian_node::node::Node;
use meridian_shard::log;
use meridian_sinks::{CursorStore, Cursors, Event, EventRecord, Sink as _, SinkError};
use parking_lot::Mutex;

use super::failovers::{REGION, events};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

struct AlertFeed {
    node: Arc<Node>,
    /// The cursor that the sink has confirmed, until it is proposed.
    confirmed: Mutex<Option<u64>>,
}

impl CursorStore for AlertFeed {
    fn read(&self, _: &[String]) -> Result<Cursors, SinkError> {
        let logged = logged_cursor(&self.node).map(|next| (REGION.to_owned(), next));
        Ok(Cursors::from_iter(logged))
    }

    fn confirmed(&self, cursors: &Cursors) {
        *self.confirmed.lock() = Some(cursors[REGION]);
    }
}

impl AlertFeed {
    /// Opens the sink, and writes batches until the first failure or the end of the leadership.
    async fn write_while_leading(&self, sink: &mut NotificationSink) -> Result<(), Box<dyn Error>> {
        sink.open(&[REGION.to_owned()]).await?;
        while shard(&self.node).leading.leads() {
            self.write_batch(sink).await?;
            runtime::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn write_batch(&self, sink: &mut NotificationSink) -> Result<(), Box<dyn Error>> {
        let batch = alerts(&self.node, logged_cursor(&self.node).unwrap_or(0));
        if let Some(last) = batch.last() {
            let cursors = Cursors::from([(REGION.to_owned(), last.offset + 1)]);
            sink.write(&batch, &cursors).await?;
        }
        let confirmed = self.confirmed.lock().take();
        if let Some(cursor) = confirmed {
            let next = [(NotificationSink::KIND.to_owned(), cursor)].into();
            let command = log::command::Body::MoveSinkCursors(log::MoveSinkCursors { next });
            shard(&self.node).propose(command).await?;
        }
        Ok(())
    }
}

fn shard(node: &Node) -> &Shard {
    node.shards.named(REGION).expect("the region has a shard")
}

fn logged_cursor(node: &Node) -> Option<u64> {
    shard(node).outline().sink_cursor(NotificationSink::KIND)
}

/// The alerts in the event log of the region, from the offset `from` on.
pub fn alerts(node: &Node, from: u64) -> Vec<EventRecord> {
    let events = events(node, from).into_iter();
    let alerts = events.filter_map(|(offset, event)| match &event.body {
        Some(log::event::Body::Alert(alert)) => Some(EventRecord {
            shard: REGION.to_owned(),
            offset: offset.0,
            at_ms: event.at_ms,
            event: Event::Alert(node.vehicles().add_to(alert)),
        }),
        _ => None,
    });
    alerts.collect()
}

/// Whether the event log has an alarm behind the logged cursor.
pub fn has_unconfirmed_alarm(node: &Node) -> bool {
    let mut unconfirmed = alerts(node, logged_cursor(node).unwrap_or(0)).into_iter();
    unconfirmed.any(|record| matches!(record.event, Event::Alert(alert) if alert.r#type == "alarm"))
}

fn feed_and_sink(node: Arc<Node>) -> (Arc<AlertFeed>, NotificationSink) {
    let feed = Arc::new(AlertFeed {
        node: Arc::clone(&node),
        confirmed: Mutex::default(),
    });
    (Arc::clone(&feed), NotificationSink::new(node, feed))
}

/// Writes `batch` again, as the driver does after a failure.
pub async fn repeat(node: Arc<Node>, batch: Vec<EventRecord>) {
    let (_, mut sink) = feed_and_sink(node);
    let cursors = sink.open(&[REGION.to_owned()]).await.unwrap();
    sink.write(&batch, &cursors).await.unwrap();
}

/// The cursors of a sink whose writer has crashed before it confirmed its first batch.
struct NoCursors;

impl CursorStore for NoCursors {
    fn read(&self, _: &[String]) -> Result<Cursors, SinkError> {
        Ok(Cursors::new())
    }

    fn confirmed(&self, _: &Cursors) {}
}

/// Opens the sink, as the next leader does after that crash.
pub async fn take_over(node: Arc<Node>) {
    let mut sink = NotificationSink::new(node, Arc::new(NoCursors));
    sink.open(&[REGION.to_owned()]).await.unwrap();
}

/// Runs the sink whenever `node` leads the shard of the region.
pub async fn run(node: Arc<Node>) {
    let (feed, mut sink) = feed_and_sink(node);
    loop {
        runtime::sleep(POLL_INTERVAL).await;
        if shard(&feed.node).leading.leads()
            && let Err(error) = feed.write_while_leading(&mut sink).await
        {
            tracing::info!(target: "meridian", %error, "The sink repeats a batch");
        }
    }
}
