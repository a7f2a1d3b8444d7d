//! Refusals by a limit: counted, logged, and remembered for operators.
//!
//! `listener, connection, ingest ─► **limit_log** ─► metrics, log, client_trace`. A program that
//! meets a limit often shows nothing of it, so the operator has to see which limit it was. Each
//! limit has log lines of its own, so that many refusals by one limit do not hide those by another.

use std::sync::Arc;

use crate::client_trace::{ClientTraces, TracedClient, short_name};
use crate::log_pace::LogPace;

/// Lines about one limit that are logged each second, at most.
const LOGGED_PER_S: u32 = 1;

/// A limit that can refuse a client, or an action of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    /// Connections of the node.
    Connections,
    /// Connections of one address.
    AddressConnections,
    /// New connections of one address.
    AddressRate,
    /// Clients of CoAP without DTLS.
    CoapClients,
    /// Sessions that outlive their connections.
    Sessions,
    /// Subscriptions of a session.
    Subscriptions,
    /// Areas that a client follows.
    Areas,
    /// Retained messages of a user.
    Retained,
    /// Size of a packet.
    Packet,
    /// Publications without an answer.
    ReceiveMaximum,
    /// Rate of publications, for clients that are told to send them again.
    PublishRate,
    /// Memory of the process.
    Memory,
    /// New connections of a node that is overloaded.
    Overload,
}

impl Limit {
    /// All limits.
    pub const ALL: [Limit; 13] = [
        Limit::Connections,
        Limit::AddressConnections,
        Limit::AddressRate,
        Limit::CoapClients,
        Limit::Sessions,
        Limit::Subscriptions,
        Limit::Areas,
        Limit::Retained,
        Limit::Packet,
        Limit::ReceiveMaximum,
        Limit::PublishRate,
        Limit::Memory,
        Limit::Overload,
    ];

    /// The value of `meridian_limit_refusals_total{limit}`: the key in `[limits]`, if there is one.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Limit::Connections => "max_connections",
            Limit::AddressConnections => "max_connections_per_address",
            Limit::AddressRate => "connection_rate_per_address",
            Limit::CoapClients => "coap_clients",
            Limit::Sessions => "max_sessions",
            Limit::Subscriptions => "max_subscriptions",
            Limit::Areas => "areas",
            Limit::Retained => "max_retained_per_user",
            Limit::Packet => "max_packet",
            Limit::ReceiveMaximum => "receive_maximum",
            Limit::PublishRate => "publish_rate",
            Limit::Memory => "max_memory",
            Limit::Overload => "overload",
        }
    }

    /// Says what was refused, and which setting decides.
    #[must_use]
    pub fn cause(self) -> &'static str {
        match self {
            Limit::Connections => {
                "connection refused: the node has as many as limits.max_connections allows"
            }
            Limit::AddressConnections => {
                "connection refused: its address has as many as limits.max_connections_per_address allows"
            }
            Limit::AddressRate => {
                "connection refused: its address connects faster than limits.connection_rate_per_address allows"
            }
            Limit::CoapClients => "client refused: too many send CoAP without DTLS",
            Limit::Sessions => {
                "session refused: there are as many as limits.max_sessions or limits.max_sessions_per_user allows"
            }
            Limit::Subscriptions => {
                "subscription refused: the session has as many as limits.max_subscriptions allows"
            }
            Limit::Areas => "subscription refused: the client or the node follows too many areas",
            Limit::Retained => {
                "retained message refused: its user has as many as limits.max_retained_per_user \
                 allows, or its tenant has reached limits.max_retained_bytes_per_tenant"
            }
            Limit::Packet => "packet refused: it is larger than limits.max_packet allows",
            Limit::ReceiveMaximum => {
                "publication refused: more are without an answer than limits.receive_maximum allows"
            }
            Limit::PublishRate => {
                "publication refused: the device or its user is faster than limits.device_rate or another rate in \
                 limits allows"
            }
            Limit::Memory => "refused, because the node uses more memory than limits.max_memory",
            Limit::Overload => {
                "connection refused: the node is overloaded; meridian cluster status has the cause \
                 and the remedy"
            }
        }
    }

    /// Counts a refusal.
    pub fn count(self) {
        metrics::counter!("meridian_limit_refusals_total", "limit" => self.label()).increment(1);
    }
}

/// See the module.
#[derive(Debug)]
pub struct LimitLog {
    paces: [LogPace; Limit::ALL.len()],
    traces: Arc<ClientTraces>,
}

impl LimitLog {
    /// Remembers refusals in `traces`.
    #[must_use]
    pub fn new(traces: Arc<ClientTraces>) -> Self {
        LimitLog {
            paces: Limit::ALL.map(|_| LogPace::new(LOGGED_PER_S)),
            traces,
        }
    }

    /// Reports that `limit` has refused a client or one of its actions.
    pub fn refused(&self, limit: Limit, subject: TracedClient<'_>, listener: &'static str) {
        limit.count();
        self.traces
            .remember_refusal(subject, listener, limit.cause());
        if let Some(left_out) = self.paces[limit as usize].take() {
            tracing::warn!(
                client_id = short_name(subject.client_id),
                user = short_name(subject.user),
                address = %subject.address,
                listener,
                cause = limit.cause(),
                left_out,
                "Refused by a limit"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn each_limit_has_its_own_place_label_and_cause() {
        let labels: HashSet<_> = Limit::ALL.map(Limit::label).into();
        let causes: HashSet<_> = Limit::ALL.map(Limit::cause).into();
        assert_eq!(
            (labels.len(), causes.len()),
            (Limit::ALL.len(), Limit::ALL.len())
        );
        for (at, limit) in Limit::ALL.into_iter().enumerate() {
            assert_eq!(limit as usize, at);
        }
    }

    #[test]
    fn refusals_by_a_limit_are_remembered_with_their_number() {
        let traces = Arc::new(ClientTraces::default());
        let log = LimitLog::new(Arc::clone(&traces));
        let subject = TracedClient {
            address: ([192, 0, 2, 1], 4000).into(),
            client_id: "homeassistant",
            user: "",
        };
        for _ in 0..500 {
            log.refused(Limit::Subscriptions, subject, "tcp");
        }
        log.refused(Limit::Retained, subject, "tcp");
        let past = traces.past_of(&HashSet::from(["homeassistant"]), &[]);
        let times: Vec<_> = past.refused.iter().map(|past| past.times).collect();
        assert_eq!(times, [500, 1]);
    }
}
