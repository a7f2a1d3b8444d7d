//! Reports that a node has no room for further connections.
//!
//! `slots, failures of accept ─► **shortage** ─► problems`. The node stays ready: it serves the
//! clients that it has, and a load balancer may end their connections to an unready node.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use meridian_base::problems::Problems;
use meridian_base::{descriptors, runtime};
use rustix::io::Errno;
use tokio::net::TcpListener;

use super::SharedLimits;

/// Interval of the checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A shortage is over when no connection was refused for so long, and there is room.
const RECOVERY_DELAY: Duration = Duration::from_secs(10);

/// Counts the connections that could not be accepted for lack of a file descriptor.
#[derive(Debug, Clone, Default)]
pub(super) struct WithoutDescriptor(Arc<AtomicU64>);

/// A file descriptor that a listener keeps in reserve. Without a free one, a client would wait in
/// the queue of the kernel until its own time limit, instead of trying another node.
pub(super) struct SpareDescriptor {
    file: Option<File>,
    count: WithoutDescriptor,
}

impl SpareDescriptor {
    pub(super) fn new(count: WithoutDescriptor) -> Self {
        let file = open_spare();
        SpareDescriptor { file, count }
    }

    /// Whether `accept` has failed because the process or the system has no free descriptor.
    pub(super) fn is_needed(error: &io::Error) -> bool {
        let number = Errno::from_io_error(error);
        number == Some(Errno::MFILE) || number == Some(Errno::NFILE)
    }

    /// Takes the descriptor again, if another thread has got it during a shortage.
    pub(super) fn renew(&mut self) {
        self.file = self.file.take().or_else(open_spare);
    }

    /// Closes the next waiting connection. Returns whether there was one that could be closed.
    pub(super) fn close_next(&mut self, listener: &TcpListener) -> bool {
        self.count.0.fetch_add(1, Ordering::Relaxed);
        self.file = None;
        let is_closed = matches!(listener.accept().now_or_never(), Some(Ok(_)));
        self.file = open_spare();
        if is_closed {
            metrics::counter!("meridian_connections_refused_total", "reason" => "no_descriptor")
                .increment(1);
        }
        is_closed
    }
}

fn open_spare() -> Option<File> {
    File::open("/").ok()
}

/// Follows a count of refusals.
#[derive(Debug, Default)]
struct RefusalCounter {
    count: u64,
    last: Option<Instant>,
}

impl RefusalCounter {
    /// Whether there is a shortage: it begins with a refusal, and lasts while there is no room.
    fn is_short(&mut self, count: u64, has_room: bool, now: Instant) -> bool {
        if std::mem::replace(&mut self.count, count) != count {
            self.last = Some(now);
        }
        self.last = self
            .last
            .filter(|last| !has_room || now - *last < RECOVERY_DELAY);
        self.last.is_some()
    }
}

impl SharedLimits {
    /// Keeps `problems` up to date about the room for connections, for ever.
    pub async fn report_shortages(self, problems: Problems) {
        let (mut slots, mut files) = (RefusalCounter::default(), RefusalCounter::default());
        loop {
            runtime::sleep_interval(POLL_INTERVAL).await;
            let (usage, now) = (self.slots.usage(), Instant::now());
            if slots.is_short(usage.refused, usage.taken < usage.max, now) {
                let reason = format!(
                    "clients are refused, because the node has room for only {} connections",
                    usage.max
                );
                let next_step = descriptors::how_to_allow_more(usage.max);
                problems.report("connections_full", "", reason, next_step);
            } else {
                problems.resolve("connections_full", "");
            }
            let count = self.without_descriptor.0.load(Ordering::Relaxed);
            if files.is_short(count, true, now) {
                let reason = format!(
                    "clients are refused, because no file descriptor is free: the process may open {} files",
                    descriptors::files_max()
                );
                let next_step = format!(
                    "{}; if the process has fewer files open, raise fs.file-max of the system",
                    descriptors::RAISE_LIMIT
                );
                problems.report("no_descriptors", "", reason, next_step);
            } else {
                problems.resolve("no_descriptors", "");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortage_begins_with_a_refusal_and_ends_when_it_is_quiet_and_there_is_room() {
        let (mut refusals, start) = (RefusalCounter::default(), Instant::now());
        assert!(!refusals.is_short(0, false, start), "full, and no refusal");
        assert!(refusals.is_short(1, true, start));
        assert!(refusals.is_short(1, true, start + RECOVERY_DELAY / 2));
        assert!(refusals.is_short(1, false, start + 2 * RECOVERY_DELAY));
        assert!(!refusals.is_short(1, true, start + 2 * RECOVERY_DELAY));
        assert!(!refusals.is_short(1, false, start + 3 * RECOVERY_DELAY));
    }
}
