//! Finds out whether this node gets more publishes than it can take, and why.
//!
//! `queue ─► **overload** ─► problems, listeners, absence delay`.
//!
//! The queues of the shards hold the publishers back by themselves. This module only tells the
//! operator, the listeners, which then accept few new connections, and the leaders, which delay the
//! alerts for silent devices.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use meridian_base::problems::Problems;
use meridian_base::runtime;
use meridian_proto::NodeId;
use tokio::runtime::Handle;

use super::Shards;

/// Interval between two measurements.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A node is overloaded while commands wait so long for room in a queue, or in an entry.
pub(super) const QUEUE_LATENCY_MAX: Duration = Duration::from_millis(250);
/// With fewer tasks in line, a late task shows a pause of the machine, and not the load of clients.
const WAITING_TASKS_MIN: usize = 256;
/// Measurements in a row after which the problem begins or ends. The backlog of a failover is
/// gone sooner.
const STREAK: u8 = 5;
/// Share of their time from which the threads of the shards count as fully used.
const BUSY_SHARE: f64 = 0.8;
/// The code of the problem.
const OVERLOADED: &str = "overloaded";
const MORE_PROCESSORS: &str =
    "give the node more processors, add nodes, or let the devices send less often";
const CLIENTS_WAIT: &str =
    "this node is overloaded: clients wait, because its processors are fully used";

/// The longest wait for room in a queue during one measurement.
struct LongestWait<'a> {
    time: Duration,
    shard: &'a str,
    leader: Option<NodeId>,
}

impl Shards {
    /// The longest wait for room in a queue during the last second, if that is an overload.
    #[must_use]
    pub fn full_queue_wait(&self) -> Option<Duration> {
        *self.full_queue_wait.lock()
    }
}

/// Measures the waits of commands for ever.
pub async fn run(shards: Arc<Shards>, problems: Problems) {
    let (mut streak, mut was_overloaded) = (0_u8, false);
    let mut before = (runtime::now(), busy_time());
    loop {
        runtime::sleep_interval(POLL_INTERVAL).await;
        let waits = shards.iter().map(|shard| LongestWait {
            time: shard.take_longest_wait(),
            shard: &shard.name,
            leader: shard.leader.node(),
        });
        let longest = waits.max_by_key(|wait| wait.time);
        let longest = longest.filter(|wait| wait.time >= QUEUE_LATENCY_MAX);
        // Busy threads slow a listener down by themselves, so it need not refuse clients for them.
        *shards.full_queue_wait.lock() = longest.as_ref().map(|wait| wait.time);
        let is_overloaded = longest.is_some() || clients_wait_for_threads(&shards).await;
        if is_overloaded != std::mem::replace(&mut was_overloaded, is_overloaded) {
            streak = 0;
        }
        streak = streak.saturating_add(1);
        let now = (runtime::now(), busy_time());
        let busy_share = (now.1.saturating_sub(before.1)).div_duration_f64(now.0 - before.0);
        if is_overloaded {
            shards.overloads.lock().add(before.0..now.0);
        }
        before = now;
        match longest {
            _ if streak < STREAK => {}
            Some(wait) => {
                let (reason, next_step) = explain(&wait, busy_share);
                problems.report(OVERLOADED, "", reason, next_step);
            }
            None if is_overloaded => problems.report(
                OVERLOADED,
                "",
                CLIENTS_WAIT.to_owned(),
                MORE_PROCESSORS.to_owned(),
            ),
            None => problems.resolve(OVERLOADED, ""),
        }
    }
}

/// Whether the threads of the clients are far behind. The queues of the shards then stay short.
async fn clients_wait_for_threads(shards: &Shards) -> bool {
    let runtimes = [&shards.client_threads, &shards.device_threads].map(OnceLock::get);
    let is_crowded =
        |threads: &&Handle| threads.metrics().global_queue_depth() >= WAITING_TASKS_MIN;
    let crowded = runtimes.into_iter().flatten().filter(is_crowded);
    let last_in_line = Vec::from_iter(crowded.map(|threads| threads.spawn(async {})));
    if last_in_line.is_empty() {
        return false;
    }
    let served = runtime::timeout(QUEUE_LATENCY_MAX, runtime::join_all(last_in_line));
    served.await.is_err()
}

/// The time for which the average thread of the shards has had work. Unlike CPU time, it includes
/// the waits for a processor that is shared or limited. A simulation has no such threads.
fn busy_time() -> Duration {
    let Ok(threads) = Handle::try_current() else {
        return Duration::ZERO;
    };
    let metrics = threads.metrics();
    let workers = metrics.num_workers();
    let busy = (0..workers).map(|worker| metrics.worker_total_busy_duration(worker));
    busy.sum::<Duration>().div_f64(workers as f64)
}

/// Returns the cause and the remedy in words.
fn explain(wait: &LongestWait<'_>, busy_share: f64) -> (String, String) {
    let (shard, seconds) = (wait.shard, wait.time.as_secs_f64());
    let effect = format!("this node is overloaded: publishers wait up to {seconds:.1} s");
    if busy_share >= BUSY_SHARE {
        return (
            format!("{effect}, because its processors are fully used"),
            MORE_PROCESSORS.into(),
        );
    }
    let leader = wait.leader.map(|leader| format!("node {leader}"));
    let leader = leader.unwrap_or_else(|| "its leader".to_owned());
    (
        format!("{effect}, because the log of the shard {shard} takes their messages no faster"),
        format!(
            "check the processors, the disk and the network of {leader}, split the region of the \
             shard, or let the devices send less often"
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_is_this_node_if_its_threads_are_busy_and_the_shard_otherwise() {
        let wait = LongestWait {
            time: Duration::from_millis(4200),
            shard: "hel",
            leader: Some(NodeId(2)),
        };
        let (reason, next_step) = explain(&wait, 0.95);
        assert!(reason.ends_with("4.2 s, because its processors are fully used"));
        assert!(next_step.starts_with("give the node more processors"));
        let (reason, next_step) = explain(&wait, 0.3);
        assert!(reason.contains("the log of the shard hel"));
        assert!(next_step.contains("the network of node 2"));
    }
}
