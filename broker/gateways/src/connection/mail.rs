//! Handles the mail that the rest of the broker sends to a connection.

use std::collections::VecDeque;

use meridian_base::runtime;
use meridian_core::geo::quiet_property;
use meridian_core::session::Mail;
use meridian_mqtt::reason::ReasonCode;
use tokio::sync::oneshot;

use super::commands::withhold_outdated;
use super::conversation::SessionParts;
use super::packets::PacketStream;
use super::scope::SessionScope;
use super::stream::ClientStream;

/// Hands each piece of mail to its part. Returns newer connections that wait for this one.
pub(super) fn take_mail(
    mail: VecDeque<Mail>,
    scope: &mut SessionScope<'_>,
    parts: &mut SessionParts,
    packets: &mut PacketStream<impl ClientStream>,
) -> Vec<oneshot::Sender<()>> {
    let mut successors = Vec::new();
    let now = runtime::now();
    for mail in mail {
        match mail {
            Mail::Deliver(delivery, _) if withhold_outdated(scope, &delivery.properties, false) => {
            }
            Mail::Deliver(delivery, shared_delivery) => {
                parts.shared.deliver(scope, delivery, shared_delivery, now);
                while let Some(packet) = scope.session.poll_packet() {
                    packets.send(&packet, scope.session);
                }
            }
            // The flush of this entry may have been the first one to a lost directory.
            Mail::Published(_) if scope.broker.references.space.is_lost() => {
                scope.send_elsewhere();
            }
            Mail::Published(id) => parts.publications.committed(scope.session, id),
            Mail::Quiet(id, quiet) => scope.session.annotate(id, quiet_property(quiet)),
            Mail::Unavailable(_) => scope.disconnect_for_resend(),
            Mail::Rerouted { id, shard } => parts.publications.unreleased.rerouted(id, shard),
            Mail::Released(id) => scope.session.released(id),
            Mail::ReceiptsCommitted(ids) => {
                for id in ids {
                    scope.session.receipt_committed(id);
                }
                parts.queue.more |= parts.queue.settlement.confirmed();
            }
            Mail::NotFound(id) => scope.session.not_found(id),
            Mail::End(ReasonCode::ServerShuttingDown) => scope.send_elsewhere(),
            Mail::End(reason) => scope.session.disconnect(reason, None),
            // The rights were renewed before the mail was handled.
            Mail::RightsChanged => {}
            Mail::AreaChanged => parts.subscriptions.areas.note_change(),
            Mail::RetainedDue => parts.subscriptions.scans.resume(),
            Mail::Successor(waits) => successors.push(waits),
        }
    }
    successors
}
