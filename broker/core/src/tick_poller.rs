//! Watches the sockets of devices, and wakes their connections only shortly before a batch tick.
//!
//! `socket ─► **tick poller** ─► connection`.
//!
//! A position waits for the tick anyway. If it waits in the kernel, it wakes no thread, and the
//! code that reads it is in the processor's cache from the position before. The poller is a runtime
//! without tasks: only the sockets move to it, and the connections run in other threads.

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

/// Tells the ticks when the connections have handled their last read before a tick. This task is
/// in line behind all those that the read has woken.
fn report_last_read(ticks: &Arc<Ticks>, devices: &Handle) {
    if let Some(tick) = ticks.begin_reads() {
        let ticks = Arc::clone(ticks);
        devices.spawn(async move { ticks.note_reads(tick) });
    }
}

fn start(ticks: Arc<Ticks>, devices: Option<Handle>) -> io::Result<(Handle, oneshot::Sender<()>)> {
    let mut builder = Builder::new_current_thread();
    builder.enable_io().max_io_events_per_tick(READY_MAX);
    builder.on_thread_park(move || {
        if let Some(devices) = &devices {
            report_last_read(&ticks, devices);
        }
        if let Some(due) = ticks.next_read() {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
        }
    });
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
