//! Tells the operators what this client does, if they trace it, and how its connection ended.

use std::fmt::Write as _;

use meridian_mqtt::packet::{Connect, Subscription, Version};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::session::EndedBy;
use meridian_mqtt::text::Text;

use super::refusals::{self, NothingSent};
use super::{CLOSED_BY_CLIENT, CLOSED_BY_SESSION, Connection, Stream};
use meridian_access::Wanted;
use meridian_base::client_trace::Subject;
use meridian_base::limit_log::Limit;
use meridian_base::runtime;
use meridian_core::decision::PublicationRefusal;
use meridian_core::router::Outgoing;

impl<S: Stream> Connection<S> {
    /// Adds a line to the traces of this client. `detail` runs only if there are any.
    pub(super) fn trace(&self, event: &'static str, detail: impl FnOnce() -> String) {
        let traces = &self.broker.client_traces;
        if traces.is_on() {
            traces.note(self.subject(), event, detail);
        }
    }

    pub(super) fn subject(&self) -> Subject<'_> {
        let peer = &self.context.peer;
        let user = self.context.identity.user.as_ref().or(peer.user.as_ref());
        let client_id = self.link.as_ref().map(|link| &link.client_id);
        Subject {
            address: peer.address,
            client_id: client_id.map_or("", Text::as_str),
            user: user.map_or("", Text::as_str),
        }
    }

    /// Reports a CONNECT, without its password.
    pub(super) fn trace_connect(&self, connect: &Connect) {
        let peer = &self.context.peer;
        let user = connect.username.as_ref().or(peer.user.as_ref());
        let subject = Subject {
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
    ) -> String {
        let answer = |(wanted, reason): (&Subscription, &ReasonCode)| match (&wanted.filter, reason)
        {
            (Ok(filter), ReasonCode::Success) => format!("{filter}: granted QoS 0"),
            (Ok(filter), ReasonCode::NotAuthorized) => {
                let cause = self.why_refused(Wanted::Subscribe(filter));
                format!("{filter}: {reason}: {cause}")
            }
            (Ok(filter), reason) => format!("{filter}: {reason}"),
            (Err(text), reason) => format!("{}: {reason}", text.as_str()),
        };
        let answers: Vec<String> = filters.iter().zip(reasons).map(answer).collect();
        answers.join("; ")
    }

    /// Reports a publication that is not accepted, with the rule or the limit behind that.
    pub(super) fn trace_refusal(&self, message: &Outgoing, refusal: PublicationRefusal) {
        self.trace("refused", || {
            let cause = match refusal {
                PublicationRefusal::NotAuthorized => {
                    self.why_refused(Wanted::Publish(&message.topic))
                }
                PublicationRefusal::OverQuota => {
                    "the user has as many retained messages as it may".to_owned()
                }
                PublicationRefusal::DiskFull | PublicationRefusal::DiskFullForResent => {
                    "the disks of the shard are full".to_owned()
                }
            };
            format!("publication to {}: {cause}", message.topic.as_str())
        });
    }

    fn why_refused(&self, wanted: Wanted<'_>) -> String {
        let client_id = self.link.as_ref().map(|link| &link.client_id);
        let identity = &self.context.identity;
        self.broker.why_refused(
            client_id.map_or("", Text::as_str),
            identity.user.as_deref(),
            identity.rules.as_deref(),
            wanted,
        )
    }

    /// Records how the connection ended. `reason`: why its loop has ended.
    pub(super) fn report_end(&self, reason: &'static str) {
        let fault = self.context.fault.as_deref();
        let cause = match (fault, self.session.ended_by()) {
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
            (None, None) => self.why_no_connect(reason),
        };
        let traces = &self.broker.client_traces;
        let listener = self.context.peer.listener.name();
        if self.session.ended_by() == Some(EndedBy::Server(ReasonCode::ReceiveMaximumExceeded)) {
            self.refused_by(Limit::ReceiveMaximum);
        }
        if self.link.is_some() {
            traces.ended(self.subject(), listener, &cause);
        } else if !self.context.is_refused {
            let from = (self.context.peer.address, listener);
            refusals::never_connected(&self.broker, from, &cause, !self.has_sent_nothing(reason));
        }
    }

    /// Says why a connection has ended without a CONNECT and without an invalid packet.
    fn why_no_connect(&self, reason: &'static str) -> String {
        let longest = self.broker.session_limits.connect_timeout;
        if runtime::since(self.context.peer.since) >= longest {
            let longest = humantime::format_duration(longest);
            format!("no complete CONNECT came within {longest} (limits.connect_timeout)")
        } else if reason == CLOSED_BY_SESSION {
            "the first packet was no CONNECT".to_owned()
        } else if self.has_sent_nothing(reason) {
            NothingSent.to_string()
        } else {
            format!("the connection ended before the CONNECT was complete: {reason}")
        }
    }

    /// Whether the client has closed the connection without a byte.
    fn has_sent_nothing(&self, reason: &'static str) -> bool {
        reason == CLOSED_BY_CLIENT && self.input.is_empty() && self.context.fault.is_none()
    }
}

fn version_name(version: Version) -> &'static str {
    match version {
        Version::V311 => "MQTT 3.1.1",
        Version::V5 => "MQTT 5.0",
    }
}

/// Describes a publication without its payload.
pub(super) fn describe_publication(message: &Outgoing) -> String {
    let retain = if message.retain { ", retained" } else { "" };
    let (topic, bytes) = (message.topic.as_str(), message.payload.len());
    format!("{topic}, QoS {}, {bytes} bytes{retain}", message.qos as u8)
}
