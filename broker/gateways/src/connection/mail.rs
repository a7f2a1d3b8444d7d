//! Handles the mail that the rest of the broker sends to a connection.

use meridian_mqtt::packet::PacketId;
use meridian_mqtt::reason::ReasonCode;
use tokio::sync::oneshot;

use super::{Connection, Stream};
use meridian_base::runtime;
use meridian_core::session::Mail;

impl<S: Stream> Connection<S> {
    /// Handles the mail. Newer connections that wait for this one are returned, for
    /// [`Connection::put_off`].
    pub(super) fn take_mail(
        &mut self,
        queue_grew: bool,
        oldest_ms: Option<i64>,
    ) -> Vec<oneshot::Sender<()>> {
        let mut successors = Vec::new();
        if let Some(received_ms) = oldest_ms {
            self.broker.counters.delivered(received_ms);
        }
        let now = runtime::now();
        for mail in std::mem::take(&mut self.mail) {
            match mail {
                Mail::Deliver(delivery, shared_delivery) => {
                    self.deliver(delivery, shared_delivery, now);
                    while let Some(packet) = self.session.poll_packet() {
                        self.send(&packet);
                    }
                }
                // The flush of this entry may have been the first one to a lost directory.
                Mail::Published(_) if self.broker.references.space.is_lost() => {
                    self.send_elsewhere();
                }
                Mail::Published(id) => self.committed(id),
                Mail::Unavailable(id) => self.refuse_for_now(id),
                Mail::Rerouted { id, shard } => {
                    let known = self
                        .link
                        .as_mut()
                        .and_then(|link| link.publication_shards.as_mut());
                    if let Some(known) = known.and_then(|known| known.get_mut(&id)) {
                        *known = shard;
                    }
                }
                Mail::Released(id) => self.session.released(id),
                Mail::ReceiptsCommitted(ids) => {
                    for id in ids {
                        self.session.receipt_committed(id);
                    }
                    if let Some(link) = &mut self.link {
                        link.queue_held = false;
                    }
                }
                Mail::NotFound(id) => self.session.not_found(id),
                Mail::End(ReasonCode::ServerShuttingDown) => self.send_elsewhere(),
                Mail::End(reason) => self.session.disconnect(reason, None),
                // The rights were renewed before the mail was handled.
                Mail::RightsChanged => {}
                Mail::AreaChanged => self.note_area_change(),
                Mail::Successor(waits) => successors.push(waits),
            }
        }
        if let Some(link) = &mut self.link {
            link.queue_more |= queue_grew;
        }
        successors
    }

    /// Makes newer connections of the client wait until this one has read all that has come. Mail
    /// is taken only when the runtime knows of nothing to read, or when the client is held back.
    /// The operating system may have more.
    pub(super) async fn put_off(&mut self, successors: Vec<oneshot::Sender<()>>) {
        if self.held_until().is_some() {
            return;
        }
        if let Some(until) = self.context.pace.until() {
            runtime::sleep_until(until).await;
            if self.context.pace.release(until.max(runtime::now())) {
                self.set_receive_low_water(false);
            }
        } else if self.has_unread() {
            tokio::task::yield_now().await;
        } else {
            return;
        }
        if let Some(link) = &self.link {
            for waits in successors {
                link.handle.notify(link.connection, Mail::Successor(waits));
            }
        }
    }

    /// Refuses a publication that may be accepted later. Many clients do not read the reason in
    /// PUBACK, so they get none if another node can take the publication when it is sent again.
    pub(super) fn refuse_for_now(&mut self, id: PacketId) {
        if self.broker.references.lacks_disk() {
            self.send_elsewhere();
        } else {
            self.session.unavailable(id);
        }
    }

    /// Disconnects the client because this node stops serving. Names other servers, if it can.
    pub(super) fn send_elsewhere(&mut self) {
        let home = self.link.as_ref().map(|link| link.home);
        let instead = self
            .broker
            .references
            .servers_instead(home, self.context.peer.listener);
        let reason = if instead.is_some() {
            ReasonCode::UseAnotherServer
        } else {
            ReasonCode::ServerShuttingDown
        };
        self.session.disconnect(reason, instead);
    }
}
