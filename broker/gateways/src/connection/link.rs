//! The place of an accepted connection in the broker. It never changes.

use std::sync::Arc;

use meridian_core::router::ShardIndex;
use meridian_core::session::{ConnectionId, SessionHandle};
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicFilter;
use meridian_shard::{ConnectionEpoch, SessionEpoch, log};

/// The mailbox, the names and the home shard of a connection whose CONNECT was accepted.
pub(super) struct AcceptedClient {
    pub(super) handle: Arc<SessionHandle>,
    /// Id of this connection, by which the handle recognises it.
    pub(super) connection: ConnectionId,
    pub(super) client_id: Text,
    pub(super) home: ShardIndex,
    /// The session's and the connection's epoch, if the home shard knows the session.
    pub(super) logged: Option<Logged>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Logged {
    pub(super) epoch: SessionEpoch,
    pub(super) connection_epoch: ConnectionEpoch,
}

impl AcceptedClient {
    /// Returns the name of this connection in the log, if the log knows it.
    pub(super) fn connection_in_log(&self) -> Option<log::Connection> {
        self.logged.map(|logged| log::Connection {
            client_id: self.client_id.as_str().to_owned(),
            session_epoch: logged.epoch.0,
            connection_epoch: logged.connection_epoch.0,
        })
    }

    /// Returns the command that adds subscriptions to the session and messages to its queue, if the
    /// log knows the session.
    pub(super) fn add_to_session(&self, additions: log::Subscribe) -> Option<log::command::Body> {
        Some(log::command::Body::Subscribe(log::Subscribe {
            session_epoch: self.logged?.epoch.0,
            client_id: self.client_id.as_str().to_owned(),
            ..additions
        }))
    }

    /// The same for messages alone.
    pub(super) fn add_to_queue(
        &self,
        retained: Vec<log::QueuedMessage>,
    ) -> Option<log::command::Body> {
        self.add_to_session(log::Subscribe {
            retained,
            ..Default::default()
        })
    }

    /// Whether the client has left the shared subscriptions that have chosen it for a message. No
    /// subscription is shared where `groups` is empty.
    pub(super) fn has_left(&self, groups: &[TopicFilter]) -> bool {
        if groups.is_empty() {
            return false;
        }
        let filters = self.handle.filters.lock();
        !groups.iter().any(|group| filters.contains(group))
    }
}
