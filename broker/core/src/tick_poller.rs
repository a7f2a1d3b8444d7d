//! Watches the sockets of devices, and wakes their connections only shortly before a batch tick.
//!
//! `socket ─► **tick poller** ─► connection`.
//!
//! A position waits for the tick anyway. If it waits in the kernel, it wakes no thread, and the
//! code that reads it is in the processor's cache from the position before. The poller is a runtime
//! to which only the sockets move: the connections run in other threads.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use crate::shards::Ticks;

/// Sockets that one poll reports. Further ones wait for the next poll.
const READY_MAX: usize = 16 << 10;

/// The poller of a node. Its thread starts with the first socket, and ends with the sender.
#[derive(Default)]
pub struct TickPoller(OnceLock<Option<(Handle, oneshot::Sender<()>)>>);

impl TickPoller {
    /// The runtime in which to register a socket; `None` if it could not be started.
    /// `devices` is the runtime of the connections, if they have one of their own.
    pub fn runtime(&self, ticks: &Arc<Ticks>, devices: Option<&Handle>) -> Option<&Handle> {
        let warn = |error: &io::Error| {
            tracing::warn!(%error, "Could not start the tick poller: positions need more CPU until the next start");
        };
        let start = || start(Arc::clone(ticks), devices.cloned());
        let started = self.0.get_or_init(|| start().inspect_err(warn).ok());
        started.as_ref().map(|(handle, _)| handle)
    }
}

/// Sleeps until the next read. After the last read for a tick, a task in the runtime `devices`
/// reports when the connections have handled it.
fn wait_for_read(ticks: &Arc<Ticks>, devices: Option<&Handle>) {
    // With several threads, the report may overtake connections. Their positions miss the tick,
    // which costs a whole period unless they have come after an earlier read.
    let is_report_exact = devices.is_some_and(|threads| threads.metrics().num_workers() == 1);
    let Some(read) = ticks.next_read(is_report_exact) else {
        return;
    };
    if let Some(tick) = read.last_for {
        let report = devices.map(|devices| (Arc::clone(ticks), devices.clone()));
        if report.is_some() {
            ticks.announce_reads(tick);
        }
        tokio::spawn(async move {
            // The runtime polls the sockets meanwhile, without waiting for one.
            tokio::task::yield_now().await;
            if let Some((ticks, devices)) = report {
                devices.spawn(report_reads(ticks, tick));
            }
        });
    }
    std::thread::sleep(read.at.saturating_duration_since(Instant::now()));
}

/// Runs among the connections, after all those that the last read has woken.
async fn report_reads(ticks: Arc<Ticks>, tick: Instant) {
    // A thread takes new tasks now and then, although it still has earlier ones in its own queue.
    // A task that has yielded returns when that queue is empty, or at the thread's periodic poll.
    for _ in 0..2 {
        tokio::task::yield_now().await;
    }
    ticks.note_reads(tick);
}

fn start(ticks: Arc<Ticks>, devices: Option<Handle>) -> io::Result<(Handle, oneshot::Sender<()>)> {
    let mut builder = Builder::new_current_thread();
    builder.enable_io().max_io_events_per_tick(READY_MAX);
    builder.on_thread_park(move || wait_for_read(&ticks, devices.as_ref()));
    let ((stop, stopped), (built, handle)) = (oneshot::channel(), std::sync::mpsc::channel());
    // The thread builds the runtime, because tokio forbids a task to drop one.
    let poll = move || match builder.build() {
        Ok(runtime) => {
            let _received = built.send(Ok(runtime.handle().clone()));
            let _dropped = runtime.block_on(stopped);
        }
        Err(error) => drop(built.send(Err(error))),
    };
    std::thread::Builder::new()
        .name("tick-poller".into())
        .spawn(poll)?;
    Ok((handle.recv().map_err(io::Error::other)??, stop))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn the_end_of_the_last_read_is_reported_although_no_socket_has_data() {
        let (ticks, begun) = (Arc::new(Ticks::of_cluster()), Instant::now());
        // These lie in the future, so that the ticks do not end on a slow machine.
        (0..2000).for_each(|ms| ticks.count_publish(begun + Duration::from_millis(ms)));
        let (poller, devices) = (TickPoller::default(), Handle::current());
        assert!(poller.runtime(&ticks, Some(&devices)).is_some());
        let reported = tokio::time::timeout(Duration::from_secs(60), ticks.changed_inputs());
        reported.await.unwrap();
    }
}
