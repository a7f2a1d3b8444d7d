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
pub(super) struct ParkedShards(Option<Box<ShardProbe>>);

struct ShardProbe {
    sources: Vec<String>,
    answered: oneshot::Receiver<Vec<String>>,
}

impl ParkedShards {
    /// Returns the shards that have answered. While `refs` has parked references, a task waits for
    /// their shards, and wakes the connection when one answers.
    pub(super) fn poll(&mut self, scope: &SessionScope<'_>, refs: &RefQueue) -> Vec<String> {
        let parked = refs.parked();
        let mut answered = Vec::new();
        if let Some(probe) = &mut self.0 {
            let is_same = probe
                .sources
                .iter()
                .map(String::as_str)
                .eq(parked.keys().copied());
            match probe.answered.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) if is_same => return answered,
                result => answered = result.unwrap_or_default(),
            }
        }
        let parked: Vec<_> = parked
            .into_iter()
            .map(|(source, offset)| (source.to_owned(), offset))
            .collect();
        self.0 = (!parked.is_empty()).then(|| Box::new(ShardProbe::begin(scope, parked)));
        answered
    }
}

impl ShardProbe {
    /// The task ends when a shard answers, or the probe is dropped.
    fn begin(scope: &SessionScope<'_>, parked: Vec<(String, u64)>) -> Self {
        let sources = parked.iter().map(|(source, _)| source.clone()).collect();
        let (done, answered) = oneshot::channel::<Vec<String>>();
        let shards = Arc::clone(&scope.broker.shards);
        let session = Arc::clone(&scope.link.handle);
        let _detached = runtime::spawn(async move {
            let mut back = Vec::new();
            while back.is_empty() && !done.is_closed() {
                runtime::sleep(PROBE_INTERVAL).await;
                back = answering(&shards, &parked).await;
            }
            if done.send(back).is_ok() {
                session.queue_grew();
            }
        });
        ShardProbe { sources, answered }
    }
}

/// The shards that deliver their event, or say that it is deleted.
async fn answering(shards: &Shards, parked: &[(String, u64)]) -> Vec<String> {
    let mut answering = Vec::new();
    for (source, offset) in parked {
        let answers = match shards.named(source) {
            Some(shard) if shard.is_missing() => false,
            Some(shard) => shards.events_at(shard, vec![*offset], 1).await.is_ok(),
            None => shards.map().has_removed(source),
        };
        answering.extend(answers.then(|| source.clone()));
    }
    answering
}
