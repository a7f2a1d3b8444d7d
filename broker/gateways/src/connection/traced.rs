//! Tells the operators what this client does, if they trace it, and how its connection ended.

use std::fmt::Write as _;

use meridian_access::RequestedTopic;
use meridian_base::client_trace::TracedClient;
use meridian_base::limit_log::Limit;
use meridian_base::runtime;
use meridian_core::broker::Broker;
use meridian_core::decision::PublicationRefusal;
use meridian_core::router::RoutedMessage;
use meridian_mqtt::packet::{Connect, Subscription, Version};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::session::{EndedBy, Session};
use meridian_mqtt::text::Text;

use super::link::AcceptedClient;
use super::refusals::{self, NothingSent};
use super::rights::ClientContext;

/// The session has ended the connection.
pub(super) const CLOSED_BY_SESSION: &str = "closed by the session";
/// The client has closed the connection without DISCONNECT.
pub(super) const CLOSED_BY_CLIENT: &str = "closed by the client";

/// Reports the actions of one client. It changes nothing of the connection.
pub(super) struct ClientTracer<'a> {
    broker: &'a Broker,
    context: &'a ClientContext,
    /// `None` until the client is accepted.
    link: Option<&'a AcceptedClient>,
}

impl<'a> ClientTracer<'a> {
    pub(super) fn new(
        broker: &'a Broker,
        context: &'a ClientContext,
        link: Option<&'a AcceptedClient>,
    ) -> Self {
        ClientTracer {
            broker,
            context,
            link,
        }
    }

    fn client_id(&self) -> &str {
        self.link.map_or("", |link| link.client_id.as_str())
    }

    /// Reports that a limit has refused an action of the client.
    pub(super) fn refused_by(&self, limit: Limit) {
        let listener = self.context.peer.listener.name();
        let limit_log = &self.broker.limit_log;
        limit_log.refused(limit, self.subject(), listener);
    }

    /// Adds a line to the traces of this client. `detail` runs only if there are any.
    pub(super) fn trace(&self, event: &'static str, detail: impl FnOnce() -> String) {
        let traces = &self.broker.client_traces;
        if traces.is_on() {
            traces.note(self.subject(), event, detail);
        }
    }

    fn subject(&self) -> TracedClient<'_> {
        let peer = &self.context.peer;
        let user = self.context.identity.user.as_ref().or(peer.user.as_ref());
        TracedClient {
            address: peer.address,
            client_id: self.client_id(),
            user: user.map_or("", Text::as_str),
        }
    }

    /// Reports a CONNECT, without its password.
    pub(super) fn trace_connect(&self, connect: &Connect) {
        let peer = &self.context.peer;
        let user = connect.username.as_ref().or(peer.user.as_ref());
        let subject = TracedClient {
            address: peer.address,
            client_id: &connect.client_id,
            user: user.map_or("", Text::as_str),
        };
        self.broker.client_traces.note(subject, "connect", || {
            let waited = runtime::since(peer.since).as_millis();
            let mut text = format!(
                "{} over {}, {waited} ms after the connection; keep alive {} s, {}",
                version_name(connect.version),
                peer.listener.name(),
                connect.keep_alive_s,
                match connect.expiry_s() {
                    0 => "no persistent session".to_owned(),
                    u32::MAX => "session without expiry".to_owned(),
                    expiry_s => format!("session expiry {expiry_s} s"),
                },
            );
            let with = [
                (connect.clean_start, ", clean start"),
                (connect.username.is_some(), ", user name"),
                (connect.password.is_some(), ", password"),
                (peer.user.is_some(), ", client certificate"),
            ];
            let with = with.iter().filter(|(is_given, _)| *is_given);
            text.extend(with.map(|(_, text)| *text));
            if let Some(will) = &connect.will {
                write!(text, ", will to {}", will.topic.as_str()).expect("a string takes all");
            }
            text
        });
    }

    /// Describes the answers to a SUBSCRIBE, with the rule behind each refusal.
    pub(super) fn describe_results(
        &self,
        filters: &[Subscription],
        reasons: &[ReasonCode],
        explanation: &str,
    ) -> String {
        let answer = |(wanted, reason): (&Subscription, &ReasonCode)| match (&wanted.filter, reason)
        {
            (Ok(filter), ReasonCode::Success) => format!("{filter}: granted QoS 0"),
            (Ok(filter), ReasonCode::NotAuthorized) => {
                let cause = self.why_refused(RequestedTopic::Subscribe(filter));
                format!("{filter}: {reason}: {cause}")
            }
            (Ok(filter), reason) => format!("{filter}: {reason}"),
            (Err(text), reason) => format!("{}: {reason}", text.as_str()),
        };
        let answers: Vec<String> = filters.iter().zip(reasons).map(answer).collect();
        match explanation {
            "" => answers.join("; "),
            _ => format!("{} ({explanation})", answers.join("; ")),
        }
    }

    /// Reports a publication that is not accepted, with the rule or the limit behind that.
    pub(super) fn trace_refusal(&self, message: &RoutedMessage, refusal: PublicationRefusal) {
        self.trace("refused", || {
            let cause = match refusal {
                PublicationRefusal::NotAuthorized
                    if !self.context.may_ask_for_response(&message.properties) =>
                {
                    "its Response Topic is not one of the topics of its tenant".to_owned()
                }
                PublicationRefusal::TooManyDevices => {
                    "the device is new, and the tenant has as many as its limit allows".to_owned()
                }
                PublicationRefusal::NotAuthorized => {
                    self.why_refused(RequestedTopic::Publish(&message.topic))
                }
                PublicationRefusal::OverQuota => {
                    "the user or its tenant has as many retained messages as it may".to_owned()
                }
                PublicationRefusal::DiskFull | PublicationRefusal::DiskFullForResent => {
                    "the disks of the shard are full".to_owned()
                }
            };
            format!("publication to {}: {cause}", message.topic.as_str())
        });
    }

    fn why_refused(&self, wanted: RequestedTopic<'_>) -> String {
        let identity = &self.context.identity;
        self.broker.why_refused(
            self.client_id(),
            identity.user.as_deref(),
            identity.rules.as_deref(),
            wanted,
        )
    }

    /// Records how the connection ended. `reason`: why its loop has ended. `has_input`: bytes of an
    /// incomplete packet are left.
    pub(super) fn report_end(&self, session: &Session, reason: &'static str, has_input: bool) {
        let fault = self.context.fault.as_deref();
        let has_sent = reason != CLOSED_BY_CLIENT || has_input || fault.is_some();
        let cause = match (fault, session.ended_by()) {
            (Some(fault), _) => fault.to_owned(),
            (None, Some(EndedBy::Client(ReasonCode::Success))) => {
                "disconnected by the client".to_owned()
            }
            (None, Some(EndedBy::Client(reason))) => {
                format!("disconnected by the client: {reason}")
            }
            (None, Some(EndedBy::Server(reason))) => {
                format!("disconnected by the broker: {reason}")
            }
            (None, None) if self.link.is_some() => format!("{reason}, without DISCONNECT"),
            (None, None) => self.why_no_connect(reason, has_sent),
        };
        let traces = &self.broker.client_traces;
        let listener = self.context.peer.listener.name();
        if session.ended_by() == Some(EndedBy::Server(ReasonCode::ReceiveMaximumExceeded)) {
            self.refused_by(Limit::ReceiveMaximum);
        }
        if self.link.is_some() {
            traces.ended(self.subject(), listener, &cause);
        } else if !self.context.is_refused {
            let from = (self.context.peer.address, listener);
            refusals::never_connected(self.broker, from, &cause, has_sent);
        }
    }

    /// Says why a connection has ended without a CONNECT and without an invalid packet.
    fn why_no_connect(&self, reason: &'static str, has_sent: bool) -> String {
        let longest = self.broker.session_limits.connect_timeout;
        if runtime::since(self.context.peer.since) >= longest {
            let longest = humantime::format_duration(longest);
            format!("no complete CONNECT came within {longest} (limits.connect_timeout)")
        } else if reason == CLOSED_BY_SESSION {
            "the first packet was no CONNECT".to_owned()
        } else if !has_sent {
            NothingSent.to_string()
        } else {
            format!("the connection ended before the CONNECT was complete: {reason}")
        }
    }
}

fn version_name(version: Version) -> &'static str {
    match version {
        Version::V311 => "MQTT 3.1.1",
        Version::V5 => "MQTT 5.0",
    }
}

/// Describes a publication without its payload.
pub(super) fn describe_publication(message: &RoutedMessage) -> String {
    let retain = if message.retain { ", retained" } else { "" };
    let (topic, bytes) = (message.topic.as_str(), message.payload.len());
    format!("{topic}, QoS {}, {bytes} bytes{retain}", message.qos as u8)
}
