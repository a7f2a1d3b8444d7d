//! The publishers of a node, for the tests of `pipeline` and `unapplied`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Waker};

use meridian_mqtt::packet::PacketId;
use meridian_shard::log;

use super::proposal::{Proposal, Waiter};
use crate::session::{ConnectionId, Mail, SessionHandle};

/// A publish that the connection `number` waits for.
pub(super) fn publication(
    session: &Arc<SessionHandle>,
    number: u64,
    id: u16,
    resent: bool,
) -> Proposal {
    Proposal {
        command: log::command::Body::Publish(log::Publish::default()),
        connection: None,
        waiter: Waiter::Publisher {
            session: Arc::clone(session),
            connection: ConnectionId::numbered(number),
            id: PacketId::new(id),
            device: None,
            reserved: None,
            resend: resent,
        },
    }
}

/// A session with the connection of this `number`.
pub(super) fn session(number: u64) -> Arc<SessionHandle> {
    let session = Arc::new(SessionHandle::new("c", None));
    session.open(ConnectionId::numbered(number), None);
    session
}

/// Returns the packet identifiers that were refused, and whether the connection must end.
pub(super) fn refusals(session: &SessionHandle, number: u64) -> (Vec<u16>, bool) {
    let mut mail = VecDeque::new();
    let mut context = Context::from_waker(Waker::noop());
    let connection = ConnectionId::numbered(number);
    let _taken = session.poll_take(connection, &mut mail, &mut context);
    let ends = mail.iter().any(|mail| matches!(mail, Mail::End(_)));
    let refused = mail.iter().filter_map(|mail| match mail {
        Mail::Unavailable(id) => Some(id.get()),
        _ => None,
    });
    (refused.collect(), ends)
}
