//! Asks the sources of one shard for its events, and shows the outlines of its leaders.
//!
//! `source, reports ─► **reader** ─► feed`. One query is under way at a time. A source keeps
//! nothing between two of them, so any other source can go on at the cursor.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_shard::{Effect, Offset};

use super::source::FollowQuestion;
use crate::peers::Peers;
use crate::router::ShardIndex;
use crate::shards::{Respondent, Shard, Shards};

/// How long a source waits for wanted events, and for events that are known to be in the log.
const IDLE_WAIT_MS: u32 = 1000;
const URGENT_WAIT_MS: u32 = 500;
/// Time for the way to a source and back. It doubles with each failure in a row, because an answer
/// may be large and the network slow.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(600);
const DOUBLINGS_MAX: u32 = 3;
/// Pause after a failure.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// A source that answers is kept for this long. Then a better one may be back.
const CHOICE_LIFETIME: Duration = Duration::from_secs(30);
/// Events stay in the tail for one to two times as long. Only replicas learn that one is erased.
const TAIL_LIFETIME: Duration = Duration::from_secs(5);

/// Follows a shard whenever this node uses no replica of it, until the shard is removed.
pub(super) async fn run(node: NodeId, shards: Arc<Shards>, index: ShardIndex, peers: Peers) {
    let shard = shards.get(index);
    let mut reports = shard.remote.watch();
    let (mut outlines, mut source) = (PendingOutline::default(), ChosenSource::default());
    let mut aged = (runtime::now(), Offset(0));
    while !shard.is_removed() {
        outlines.show(shard);
        let Some(mut query) = shard.follow_query() else {
            tokio::select! {
                biased;
                () = shard.feed.changed.notified() => {}
                _ = reports.changed() => {}
            }
            continue;
        };
        query.follower = node.0;
        query.wait_ms = match query.until > query.from {
            true => URGENT_WAIT_MS,
            false => IDLE_WAIT_MS,
        };
        let mut asked = pin!(source.ask(shard, &peers, query));
        let answer = loop {
            tokio::select! {
                biased;
                answer = &mut asked => break answer,
                () = shard.feed.changed.notified() => if shard.feed.outdates(&query) { break None },
                _ = reports.changed() => {}
            }
            outlines.show(shard);
        };
        if let Some(answer) = answer {
            shard.take_followed(&query, answer);
        }
        if runtime::since(aged.0) >= TAIL_LIFETIME && !shard.has_replica() {
            shard.tail.drop_below(aged.1);
            aged = (runtime::now(), shard.tail.head());
        }
    }
}

/// The node that this one reads from.
#[derive(Default)]
struct ChosenSource {
    /// The node, when it was chosen, and the term of the leader at that time.
    chosen: Option<(NodeId, Instant, u64)>,
    failures: u32,
}

impl ChosenSource {
    fn choose(&mut self, shard: &Shard, peers: &Peers) -> Option<NodeId> {
        let report = shard.remote.report()?;
        if let Some((node, since, term)) = self.chosen
            && term == report.term
            && report.voters.contains(&node.0)
            && runtime::since(since) < CHOICE_LIFETIME
        {
            return Some(node);
        }
        let silent = report.voters.iter().map(|voter| NodeId(*voter));
        let silent = silent.filter(|voter| peers.is_silent(*voter));
        silent.for_each(|voter| shard.remote.avoid(voter));
        let node = shard.remote.source()?;
        self.chosen = Some((node, runtime::now(), report.term));
        Some(node)
    }

    /// Asks one source, once. Leaves it if it fails or lags.
    async fn ask(
        &mut self,
        shard: &Shard,
        peers: &Peers,
        query: v1::FollowQuery,
    ) -> Option<v1::FollowAnswer> {
        let Some(node) = self.choose(shard, peers) else {
            runtime::sleep(ANSWER_TIMEOUT).await;
            return None;
        };
        let patience = 1 << self.failures.saturating_sub(1).min(DOUBLINGS_MAX);
        let timeout = Duration::from_millis(query.wait_ms.into()) + ANSWER_TIMEOUT * patience;
        // The offsets say how new the replica must be.
        let demands = (Respondent::Replica, 0);
        let asked = shard.ask_within::<FollowQuestion>(node, &query, demands, timeout);
        match asked.await {
            Ok(answer) => {
                self.failures = 0;
                if lags(&query, &answer) {
                    self.leave(shard, node, "its replica lags, or has no leader");
                }
                Some(answer)
            }
            Err(reason) => {
                self.failures = self.failures.saturating_add(1);
                self.leave(shard, node, &reason);
                runtime::sleep(RETRY_DELAY * patience).await;
                None
            }
        }
    }

    fn leave(&mut self, shard: &Shard, node: NodeId, reason: &str) {
        tracing::debug!(
            shard = shard.name,
            source = node.0,
            reason,
            "Asking another node for the events of the shard"
        );
        metrics::counter!("meridian_event_sources_left_total").increment(1);
        shard.remote.avoid(node);
        self.chosen = None;
    }
}

/// Whether a source has waited in vain for events that others may have.
fn lags(query: &v1::FollowQuery, answer: &v1::FollowAnswer) -> bool {
    let has_waited = answer.events.is_empty() && answer.upto >= answer.end;
    has_waited && (answer.lacks_leader || answer.end < query.from.max(query.until))
}

/// The outline that waits for the cursor.
#[derive(Default)]
struct PendingOutline {
    /// A newer report does not replace it: on a busy shard, the cursor might never reach that.
    report: Option<Arc<v1::ShardReport>>,
    is_shown: bool,
}

impl PendingOutline {
    fn show(&mut self, shard: &Shard) {
        if shard.has_replica() {
            *self = PendingOutline::default();
            return;
        }
        loop {
            if let Some(report) = self.report.as_deref().filter(|_| !self.is_shown) {
                self.is_shown = show_behind_events(shard, report);
                if !self.is_shown {
                    return;
                }
            }
            let newest = shard.remote.report();
            if newest.as_ref().map(Arc::as_ptr) == self.report.as_ref().map(Arc::as_ptr) {
                return;
            }
            (self.report, self.is_shown) = (newest, false);
        }
    }
}

/// Returns false if the outline in `report` must wait for the cursor.
fn show_behind_events(shard: &Shard, report: &v1::ShardReport) -> bool {
    let Some(outline) = &report.outline else {
        return true;
    };
    let end = Offset(outline.next_offset);
    shard.expect_events(end);
    let taken_back = || shard.state.lock().taken_back().to_vec();
    let before = shard.is_known().then(taken_back);
    if !shard.show_outline_behind(end, report) {
        return false;
    }
    let is_new = |name: &String| before.as_ref().is_some_and(|known| !known.contains(name));
    for removed in taken_back().into_iter().filter(is_new) {
        let effect = Effect::TookBack { shard: removed };
        shard.machine.effects.effects(vec![effect]);
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_lags_if_it_has_waited_in_vain_for_events_that_others_may_have() {
        for (from, until, upto, end, lacks_leader, expected) in [
            (5, 0, 5, 5, false, false),
            (5, 9, 9, 9, false, false),
            // It has more, and the answer is full.
            (5, 9000, 4101, 8000, false, false),
            (5, 0, 5, 3, false, true),
            (5, 9, 7, 7, false, true),
            (5, 0, 5, 5, true, true),
        ] {
            let query = v1::FollowQuery {
                from,
                until,
                ..Default::default()
            };
            let answer = v1::FollowAnswer {
                upto,
                end,
                lacks_leader,
                ..Default::default()
            };
            assert_eq!(lags(&query, &answer), expected, "{query:?} {answer:?}");
        }
    }
}
