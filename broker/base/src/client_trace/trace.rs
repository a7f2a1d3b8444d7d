//! One live trace: the lines that an operator has not read yet.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{TracedClient, format_now, shortened};
use crate::runtime;

/// Lines that wait for the reader. Without room, the oldest ones are left out.
const LINES_MAX: usize = 1000;
/// Addresses of the client that a trace remembers.
const ADDRESSES_MAX: usize = 16;
/// How long a trace runs without a reader.
const UNREAD_TIMEOUT: Duration = Duration::from_secs(10);

/// The clients of a trace: those that fit all given values.
#[derive(Debug, Clone, Default)]
pub struct TraceFilter {
    /// The client id.
    pub client_id: Option<String>,
    /// The user.
    pub user: Option<String>,
    /// The address.
    pub address: Option<IpAddr>,
    /// Addresses that the client has used before. A connection from there that has not named its
    /// client yet may belong to this client.
    pub known_addresses: Vec<IpAddr>,
}

/// The node already has as many traces as it may.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("too many traces are running on this node: end one of them")]
pub struct TooManyTraces;

/// One action of a client.
#[derive(Debug, Clone)]
pub(super) struct ClientAction {
    number: u64,
    time: Box<str>,
    address: Box<str>,
    ip: IpAddr,
    client_id: Box<str>,
    user: Box<str>,
    event: &'static str,
    detail: Box<str>,
}

impl ClientAction {
    pub(super) fn new(subject: TracedClient<'_>, event: &'static str, detail: &str) -> Self {
        ClientAction {
            number: 0,
            time: format_now().into(),
            address: subject.address.to_string().into(),
            ip: subject.address.ip().to_canonical(),
            client_id: shortened(subject.client_id),
            user: shortened(subject.user),
            event,
            detail: shortened(detail),
        }
    }

    fn to_json(&self) -> Value {
        json!({
            "time": self.time, "address": self.address, "client_id": self.client_id, "user": self.user,
            "event": self.event, "detail": self.detail,
        })
    }
}

/// See the module.
#[derive(Debug)]
pub(super) struct LiveTrace {
    pub(super) id: u64,
    /// When it ends, unless it is read before.
    pub(super) until: Instant,
    filter: TraceFilter,
    lines: VecDeque<ClientAction>,
    /// Number of the last line.
    last: u64,
    /// Lines that were removed unread.
    left_out: u64,
}

impl LiveTrace {
    /// A trace whose first line has the number behind `last`.
    pub(super) fn new(id: u64, last: u64) -> Self {
        LiveTrace {
            id,
            until: runtime::now() + UNREAD_TIMEOUT,
            filter: TraceFilter::default(),
            lines: VecDeque::new(),
            last,
            left_out: 0,
        }
    }

    /// Whether the trace is about this client.
    pub(super) fn takes(&self, subject: &TracedClient<'_>) -> bool {
        let filter = &self.filter;
        let address = subject.address.ip().to_canonical();
        if filter.address.is_some_and(|wanted| wanted != address) {
            return false;
        }
        // A client may leave it to the broker to choose its id.
        let is_named =
            !subject.client_id.is_empty() || filter.client_id.is_none() && !subject.user.is_empty();
        if !is_named {
            return filter.address.is_some() || filter.known_addresses.contains(&address);
        }
        let is_wanted = |wanted: &Option<String>, name: &str| {
            wanted.as_ref().is_none_or(|wanted| wanted == name)
        };
        is_wanted(&filter.client_id, subject.client_id) && is_wanted(&filter.user, subject.user)
    }

    /// Adds a line that the trace [takes](LiveTrace::takes).
    pub(super) fn add(&mut self, mut line: ClientAction) {
        if !line.client_id.is_empty() {
            self.know(line.ip);
        }
        self.last += 1;
        line.number = self.last;
        if self.lines.len() >= LINES_MAX {
            self.lines.pop_front();
            self.left_out += 1;
        }
        self.lines.push_back(line);
    }

    fn know(&mut self, address: IpAddr) {
        let known = &mut self.filter.known_addresses;
        if !known.contains(&address) && known.len() < ADDRESSES_MAX {
            known.push(address);
        }
    }

    /// Returns the lines behind line `after`. The reader has got the others, so they are removed.
    pub(super) fn read(&mut self, filter: TraceFilter, after: u64) -> Value {
        self.until = runtime::now() + UNREAD_TIMEOUT;
        let known = std::mem::replace(&mut self.filter, filter).known_addresses;
        known.into_iter().for_each(|address| self.know(address));
        self.lines.retain(|line| line.number > after);
        let lines: Vec<Value> = self.lines.iter().map(ClientAction::to_json).collect();
        json!({ "lines": lines, "last": self.last, "left_out": std::mem::take(&mut self.left_out) })
    }
}
