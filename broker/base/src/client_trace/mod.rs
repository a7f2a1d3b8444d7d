//! Actions of clients on this node, for operators: live traces, and the latest connections that
//! were refused or have ended.
//!
//! `listener, connection ─► **client_trace** ─► HTTP API`. It never gets a password or a payload.
//! While no trace is running, an action of a client costs one read of an atomic value.

mod past;
mod trace;

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use past::Past;
pub use past::{PastConnectionReport, PastConnections};
use serde_json::Value;
use trace::{ClientAction, LiveTrace};
pub use trace::{TooManyTraces, TraceFilter};

use crate::runtime;

/// Maximum number of simultaneous traces of a node.
const TRACES_MAX: usize = 8;
/// Characters of a text that are kept.
const TEXT_CHARS_MAX: usize = 500;
/// Characters of a name that are logged.
const NAME_CHARS_MAX: usize = 128;

/// A client, as far as it is known.
#[derive(Debug, Clone, Copy)]
pub struct TracedClient<'a> {
    /// Its address.
    pub address: SocketAddr,
    /// Empty until CONNECT has named it.
    pub client_id: &'a str,
    /// Empty if the client has named no user.
    pub user: &'a str,
}

/// See the module.
#[derive(Debug, Default)]
pub struct ClientTraces {
    /// Whether any trace is running. Changed only while `traces` is locked.
    is_on: AtomicBool,
    traces: Mutex<Vec<LiveTrace>>,
    past: Mutex<Past>,
}

impl ClientTraces {
    /// Whether any trace is running.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Adds a line to the traces of this client. `detail` runs only if there are any.
    pub fn note(
        &self,
        subject: TracedClient<'_>,
        event: &'static str,
        detail: impl FnOnce() -> String,
    ) {
        if !self.is_on() {
            return;
        }
        let mut traces = self.traces.lock();
        self.end_old(&mut traces);
        if !traces.iter().any(|trace| trace.takes(&subject)) {
            return;
        }
        let line = ClientAction::new(subject, event, &detail());
        for trace in traces.iter_mut().filter(|trace| trace.takes(&subject)) {
            trace.add(line.clone());
        }
    }

    /// Returns the lines of a trace behind line `after`, as JSON. The first call begins the trace.
    /// It ends when no call has come for some seconds.
    ///
    /// # Errors
    /// [`TooManyTraces`].
    pub fn read(&self, id: u64, filter: TraceFilter, after: u64) -> Result<Value, TooManyTraces> {
        let mut traces = self.traces.lock();
        self.end_old(&mut traces);
        let known = traces.iter().position(|trace| trace.id == id);
        let at = match known {
            Some(at) => at,
            None if traces.len() >= TRACES_MAX => return Err(TooManyTraces),
            None => {
                traces.push(LiveTrace::new(id, after));
                traces.len() - 1
            }
        };
        self.is_on.store(true, Ordering::Relaxed);
        Ok(traces[at].read(filter, after))
    }

    /// Ends a trace.
    pub fn stop(&self, id: u64) {
        let mut traces = self.traces.lock();
        traces.retain(|trace| trace.id != id);
        self.end_old(&mut traces);
    }

    fn end_old(&self, traces: &mut Vec<LiveTrace>) {
        let now = runtime::now();
        traces.retain(|trace| trace.until > now);
        self.is_on.store(!traces.is_empty(), Ordering::Relaxed);
    }

    /// Records that a client was not let in.
    pub fn refused(&self, subject: TracedClient<'_>, listener: &'static str, cause: &str) {
        self.past.lock().refused(subject, listener, cause);
        self.note(subject, "refused", || cause.to_owned());
    }

    /// Records that a client was refused something, if the traces have a line of their own for it.
    pub fn remember_refusal(&self, subject: TracedClient<'_>, listener: &'static str, cause: &str) {
        self.past.lock().refused(subject, listener, cause);
    }

    /// Records the end of a connection that was accepted before.
    pub fn ended(&self, subject: TracedClient<'_>, listener: &'static str, cause: &str) {
        self.past.lock().ended(subject, listener, cause);
        self.note(subject, "disconnected", || cause.to_owned());
    }

    /// Returns the latest refused and ended connections of these clients, and the refused ones from
    /// these addresses that have named no client.
    #[must_use]
    pub fn past_of(&self, client_ids: &HashSet<&str>, addresses: &[IpAddr]) -> PastConnections {
        self.past.lock().of(client_ids, addresses)
    }
}

/// Returns the beginning of a text that a client may have chosen.
fn shortened(text: &str) -> Box<str> {
    let end = text.char_indices().nth(TEXT_CHARS_MAX);
    end.map_or(text, |(end, _)| &text[..end]).into()
}

/// Returns the beginning of a name that an unknown client chose, for the log, which quotes and
/// escapes it.
pub fn short_name(name: &str) -> String {
    match name.char_indices().nth(NAME_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &name[..end]),
        None => name.to_owned(),
    }
}

/// The wall clock as text of RFC 3339.
fn format_now() -> String {
    format_time(runtime::wall_ms())
}

/// Epoch milliseconds as text of RFC 3339.
#[must_use]
pub fn format_time(at_ms: i64) -> String {
    let since = std::time::Duration::from_millis(u64::try_from(at_ms).unwrap_or_default());
    humantime::format_rfc3339_millis(std::time::UNIX_EPOCH + since).to_string()
}

#[cfg(test)]
mod tests;
