//! The latest connections that were refused or have ended, in lists of a fixed length.
//!
//! So an operator learns why a client was refused, although no trace was running.

use std::collections::{HashSet, VecDeque};
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{TracedClient, format_time, shortened};
use crate::runtime;

/// Refused connections that are remembered: those that have named a client.
const REFUSED_MAX: usize = 1024;
/// The others, such as failed handshakes. Scanners of ports cause many of them.
const UNNAMED_MAX: usize = 256;
/// Ended connections that are remembered.
const ENDED_MAX: usize = 4096;

/// Connections of some clients, oldest first.
#[derive(Debug, Default)]
pub struct PastConnections {
    /// Connections that were refused.
    pub refused: Vec<PastConnectionReport>,
    /// Connections that were accepted, and have ended.
    pub ended: Vec<PastConnectionReport>,
}

/// A connection that was refused or has ended.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct PastConnectionReport {
    /// Empty if the client had not named itself yet.
    pub client_id: String,
    /// Empty if the client had no user.
    pub user: String,
    /// Address and port of the client.
    pub address: String,
    /// The listener that accepted the connection.
    pub listener: String,
    /// Why the connection was refused or has ended.
    pub cause: String,
    /// When that happened last.
    #[schema(format = DateTime)]
    pub time: String,
    /// How often the same has happened.
    pub times: u64,
}

/// A connection that is over.
#[derive(Debug)]
struct PastConnection {
    client_id: Box<str>,
    user: Box<str>,
    address: SocketAddr,
    listener: &'static str,
    cause: Box<str>,
    at_ms: i64,
    /// How often the same has happened.
    times: u64,
}

impl PastConnection {
    fn new(subject: TracedClient<'_>, listener: &'static str, cause: &str) -> Self {
        PastConnection {
            client_id: shortened(subject.client_id),
            user: shortened(subject.user),
            address: subject.address,
            listener,
            cause: shortened(cause),
            at_ms: runtime::wall_ms(),
            times: 1,
        }
    }

    fn ip(&self) -> IpAddr {
        self.address.ip().to_canonical()
    }

    fn is_like(&self, other: &Self) -> bool {
        self.ip() == other.ip() && self.client_id == other.client_id && self.cause == other.cause
    }

    fn report(&self) -> PastConnectionReport {
        PastConnectionReport {
            client_id: self.client_id.to_string(),
            user: self.user.to_string(),
            address: self.address.to_string(),
            listener: self.listener.to_owned(),
            cause: self.cause.to_string(),
            time: format_time(self.at_ms),
            times: self.times,
        }
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Past {
    refused: VecDeque<PastConnection>,
    unnamed: VecDeque<PastConnection>,
    ended: VecDeque<PastConnection>,
}

impl Past {
    /// Adds a refused connection. A client that tries again and again fills one place.
    pub(super) fn refused(
        &mut self,
        subject: TracedClient<'_>,
        listener: &'static str,
        cause: &str,
    ) {
        let (list, max) = if subject.client_id.is_empty() {
            (&mut self.unnamed, UNNAMED_MAX)
        } else {
            (&mut self.refused, REFUSED_MAX)
        };
        let mut new = PastConnection::new(subject, listener, cause);
        let earlier = list.iter().rposition(|known| known.is_like(&new));
        if let Some(earlier) = earlier.and_then(|at| list.remove(at)) {
            new.times += earlier.times;
        }
        push(list, new, max);
    }

    pub(super) fn ended(&mut self, subject: TracedClient<'_>, listener: &'static str, cause: &str) {
        let new = PastConnection::new(subject, listener, cause);
        push(&mut self.ended, new, ENDED_MAX);
    }

    pub(super) fn of(&self, client_ids: &HashSet<&str>, addresses: &[IpAddr]) -> PastConnections {
        let is_meant = |past: &&PastConnection| client_ids.contains(&*past.client_id);
        let is_near = |past: &&PastConnection| addresses.contains(&past.ip());
        let refused = self.refused.iter().filter(is_meant);
        let unnamed = self.unnamed.iter().filter(is_near);
        PastConnections {
            refused: refused.chain(unnamed).map(PastConnection::report).collect(),
            ended: (self.ended.iter().filter(is_meant))
                .map(PastConnection::report)
                .collect(),
        }
    }
}

fn push(list: &mut VecDeque<PastConnection>, new: PastConnection, max: usize) {
    if list.len() >= max {
        list.pop_front();
    }
    list.push_back(new);
}
