//! Log messages about refused clients and failed handshakes.
//!
//! A client often shows no more than "connection refused", so the operator needs the cause.

use std::borrow::Cow;
use std::io;
use std::net::SocketAddr;

use meridian_auth::LoginError;
use meridian_auth::peer::ClientOrigin;
use meridian_base::client_trace::{TracedClient, short_name};
use meridian_base::limit_log::Limit;
use meridian_core::broker::Broker;
use meridian_mqtt::codec::RefusedConnect;
use meridian_mqtt::packet::Connect;
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::text::Text;
use rustls::AlertDescription;

/// The client has closed its connection before it sent a byte. Load balancers do that to check
/// whether a port is open.
#[derive(Debug, thiserror::Error)]
#[error("the client closed the connection before it sent anything")]
pub(crate) struct NothingSent;

impl From<NothingSent> for io::Error {
    fn from(nothing: NothingSent) -> Self {
        io::Error::new(io::ErrorKind::UnexpectedEof, nothing)
    }
}

impl NothingSent {
    /// Whether a handshake has ended with this error.
    pub(crate) fn is(error: &io::Error) -> bool {
        error
            .get_ref()
            .is_some_and(|error| error.is::<NothingSent>())
    }
}

/// Why a client is not let in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refusal {
    Certificate,
    Credentials,
    Origin,
    ClientId,
    Will,
    /// It hung up while it waited for earlier connections of the same client.
    Gone,
    Session,
    /// Its tenant has as many connections as it may.
    Tenant,
}

impl Refusal {
    /// The value of `meridian_connections_refused_total{reason}`.
    fn label(self) -> &'static str {
        match self {
            Refusal::Certificate => "certificate",
            Refusal::Credentials => "credentials",
            Refusal::Origin => "origin",
            Refusal::ClientId => "client_id",
            Refusal::Will => "will",
            Refusal::Gone => "gone",
            Refusal::Session => "session",
            Refusal::Tenant => "tenant",
        }
    }

    /// For the operator, beside the `reason` in CONNACK; empty where that says it all.
    fn explanation(self, reason: ReasonCode) -> &'static str {
        match (self, reason) {
            (Refusal::Certificate, _) => "the client certificate is no longer trusted",
            (Refusal::Origin, _) => {
                "a web page of another origin must authenticate; add its origin to allowed_origins"
            }
            (Refusal::ClientId, ReasonCode::ClientIdentifierNotValid) => "",
            (Refusal::ClientId, _) => "the credentials belong to another client id",
            (Refusal::Tenant, _) => "its tenant has as many connections as its limit allows",
            (Refusal::Will, _) => "the client may not publish to the topic of its will",
            (Refusal::Session, ReasonCode::NotAuthorized) => {
                "the session with this client id belongs to another user"
            }
            (Refusal::Session, ReasonCode::QuotaExceeded) => Limit::Sessions.cause(),
            (Refusal::Credentials | Refusal::Gone | Refusal::Session, _) => "",
        }
    }
}

/// The answer to a CONNECT that is refused, with its cause.
pub(super) struct ConnectRefusal {
    pub(super) reason: ReasonCode,
    pub(super) refusal: Refusal,
    explanation: Cow<'static, str>,
}

impl Refusal {
    /// Refuses a client with the code `reason`.
    pub(super) fn with(self, reason: ReasonCode) -> ConnectRefusal {
        ConnectRefusal {
            reason,
            refusal: self,
            explanation: self.explanation(reason).into(),
        }
    }

    /// Refuses a client with the code and the words of a failed login.
    pub(super) fn because(self, error: &LoginError) -> ConnectRefusal {
        ConnectRefusal {
            explanation: error.to_string().into(),
            ..self.with(error.reason())
        }
    }
}

impl ConnectRefusal {
    /// The cause in words, for operators.
    pub(super) fn cause(&self) -> String {
        explained(self.reason, &self.explanation)
    }

    /// Counts the refusal. Also logs it, unless the client has hung up.
    pub(super) fn report(&self, broker: &Broker, peer: &ClientOrigin, connect: &Connect) {
        if (self.refusal, self.reason) == (Refusal::Session, ReasonCode::QuotaExceeded) {
            Limit::Sessions.count();
        }
        metrics::counter!("meridian_connections_refused_total", "reason" => self.refusal.label())
            .increment(1);
        if self.refusal != Refusal::Gone {
            let user = connect.username.as_ref().or(peer.user.as_ref());
            let cause = self.cause();
            let from = (peer.address, peer.listener.name());
            log(broker, from, (Some(&connect.client_id), user), &cause);
        }
    }
}

/// Tells the operator of a CONNECT in a version of MQTT that is not served.
pub(super) fn log_refused_version(broker: &Broker, peer: &ClientOrigin, refused: &RefusedConnect) {
    let connect = refused.connect.as_ref();
    let client_id = connect.map(|connect| &connect.client_id);
    let user = connect.and_then(|connect| connect.username.as_ref());
    let cause = format!(
        "unsupported protocol '{}' level {}; supported are MQTT 3.1, 3.1.1 and 5.0",
        short_name(&refused.protocol),
        refused.level
    );
    let from = (peer.address, peer.listener.name());
    log(broker, from, (client_id, user), &cause);
}

/// The cause if a load balancer writes a header that the listener does not expect.
pub(super) const UNEXPECTED_PROXY_HEADER: &str = "the connection begins with a PROXY protocol header: set proxy_protocol = true for the listener";

/// Whether the first bytes of a connection are those of the PROXY protocol, version 1 or 2.
pub(super) fn is_proxy_header(first: &[u8]) -> bool {
    first.starts_with(b"PROXY ") || first.starts_with(ppp::v2::PROTOCOL_PREFIX)
}

/// The code for the client, and the words for the operator.
pub(crate) fn explained(reason: ReasonCode, explanation: &str) -> String {
    match explanation {
        "" => reason.to_string(),
        explanation => format!("{reason}: {explanation}"),
    }
}

/// Records and logs a failed handshake of TLS, WebSocket or the PROXY protocol.
pub(crate) fn handshake_failed(
    broker: &Broker,
    from: (SocketAddr, &'static str),
    error: &io::Error,
) {
    if let Some(cause) = refused_certificate(error) {
        return log(broker, from, (None, None), &cause);
    }
    let cause = format!("the handshake failed: {}", handshake_fault(error));
    never_connected(broker, from, &cause, !NothingSent::is(error));
}

/// Records that a connection has ended before its client had named itself. Also logs it if the
/// client `has_sent` something, unless many others were logged a moment ago.
pub(super) fn never_connected(
    broker: &Broker,
    (address, listener): (SocketAddr, &'static str),
    cause: &str,
    has_sent: bool,
) {
    let subject = TracedClient {
        address,
        client_id: "",
        user: "",
    };
    broker.client_traces.refused(subject, listener, cause);
    if !has_sent {
        tracing::debug!(%address, listener, cause, "Connection failed before CONNECT");
    } else if let Some(left_out) = broker.failed_handshakes.take() {
        tracing::warn!(%address, listener, cause, left_out, "Connection failed before CONNECT");
    }
}

/// Describes a failed handshake, with the usual reason if it is known.
fn handshake_fault(error: &io::Error) -> String {
    let source = error.get_ref();
    let source = source.and_then(|source| source.downcast_ref::<rustls::Error>());
    match (source, error.kind()) {
        (Some(rustls::Error::InvalidMessage(_)), _) => {
            format!(
                "{error}; does the client use TLS on this port, and does proxy_protocol fit the load balancer?"
            )
        }
        (None, io::ErrorKind::TimedOut) => {
            "it took too long; does the client use TLS or WebSocket on this port?".to_owned()
        }
        _ => error.to_string(),
    }
}

fn refused_certificate(error: &io::Error) -> Option<String> {
    match error.get_ref()?.downcast_ref::<rustls::Error>()? {
        refused @ (rustls::Error::InvalidCertificate(_)
        | rustls::Error::NoCertificatesPresented) => {
            Some(format!("the client certificate was refused: {refused}"))
        }
        rustls::Error::AlertReceived(
            alert @ (AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnknownCA),
        ) => Some(format!(
            "the client does not accept the certificate of this node ({alert:?}): compare its authorities, its clock, and \
             the host name that it uses"
        )),
        _ => None,
    }
}

/// Records a refused client with the cause. Also logs it, unless many others were logged a moment
/// ago.
pub(crate) fn log(
    broker: &Broker,
    (address, listener): (SocketAddr, &'static str),
    (client_id, user): (Option<&Text>, Option<&Text>),
    cause: &str,
) {
    let subject = TracedClient {
        address,
        client_id: client_id.map_or("", Text::as_str),
        user: user.map_or("", Text::as_str),
    };
    broker.client_traces.refused(subject, listener, cause);
    if let Some(left_out) = broker.refusals.take() {
        tracing::warn!(
            client_id = short_name(subject.client_id),
            user = short_name(subject.user),
            %address,
            cause,
            left_out,
            "Client refused"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_certificates_are_told_apart_from_other_failed_handshakes() {
        let cause = |error: rustls::Error| refused_certificate(&io::Error::other(error));
        let of_client = cause(rustls::Error::NoCertificatesPresented).expect("a cause");
        assert!(of_client.starts_with("the client certificate was refused"));
        let alert = rustls::Error::AlertReceived(AlertDescription::UnknownCA);
        let of_node = cause(alert).expect("a cause");
        assert!(of_node.contains("UnknownCA"), "{of_node}");
        assert_eq!(cause(rustls::Error::DecryptError), None);
        assert_eq!(refused_certificate(&io::ErrorKind::TimedOut.into()), None);
    }

    #[test]
    fn only_a_client_that_has_sent_nothing_counts_as_a_check_of_the_port() {
        assert!(NothingSent::is(&NothingSent.into()));
        assert!(!NothingSent::is(&io::ErrorKind::UnexpectedEof.into()));
    }
}
