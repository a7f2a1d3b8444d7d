//! Brings the parked references of the client's queue back when their shard answers again.
//!
//! `queued events ─► parking in the home shard ─► **parked** ─► settlement`.

use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime;
use meridian_core::shards::Shards;
use meridian_shard::RefQueue;
use tokio::sync::oneshot;

use super::scope::SessionScope;

/// Pause before each attempt to read the shards.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The attempt of a connection to read the shards of its parked references. Most have none.
#[derive(Default)]
pub(super) struct ParkedShards(Option<oneshot::Receiver<Vec<String>>>);

impl ParkedShards {
    /// Returns the shards that have answered. While `refs` has parked references, it begins the
    /// next attempt, whose end wakes the connection.
    pub(super) fn poll(&mut self, scope: &SessionScope<'_>, refs: &RefQueue) -> Vec<String> {
        let answered = match self.0.as_mut().map(oneshot::Receiver::try_recv) {
            Some(Err(oneshot::error::TryRecvError::Empty)) => return Vec::new(),
            Some(Ok(answered)) => answered,
            Some(Err(oneshot::error::TryRecvError::Closed)) | None => Vec::new(),
        };
        let parked = refs.parked().into_iter();
        let parked: Vec<_> = parked
            .map(|(source, offset)| (source.to_owned(), offset))
            .collect();
        self.0 = (!parked.is_empty()).then(|| {
            let (done, result) = oneshot::channel();
            let (shards, session) = (
                Arc::clone(&scope.broker.shards),
                Arc::clone(&scope.link.handle),
            );
            let _detached = runtime::spawn(async move {
                runtime::sleep(PROBE_INTERVAL).await;
                if done.send(answering(&shards, parked).await).is_ok() {
                    session.queue_grew();
                }
            });
            result
        });
        answered
    }
}

/// The shards that deliver their event, or say that it is deleted.
async fn answering(shards: &Shards, parked: Vec<(String, u64)>) -> Vec<String> {
    let mut answering = Vec::new();
    for (source, offset) in parked {
        let answers = match shards.named(&source) {
            Some(shard) => shards.events_at(shard, vec![offset], 1).await.is_ok(),
            None => shards.map().has_removed(&source),
        };
        answering.extend(answers.then_some(source));
    }
    answering
}
