//! Reports to the home shard what has become of the entries of the client's queue.
//!
//! `queue ─► **settlement** ─► Settle in the log`.

use std::sync::Arc;

use meridian_core::shards::{Proposal, Waiter};
use meridian_mqtt::packet::PacketId;
use meridian_shard::log;

use super::link::AcceptedClient;
use super::submission::ShardSubmission;

/// The reports of one connection.
#[derive(Default)]
pub(super) struct Settlement {
    /// The next report, and the QoS 2 flows that go on once the log has it.
    next: Option<Box<(log::Settle, Vec<PacketId>)>>,
    /// Reports whose outcome the connection will be told.
    awaited: u32,
    /// Whether it will not be told that of the last report.
    is_last_unconfirmed: bool,
    /// Whether one of the awaited reports may park references.
    is_parking: bool,
    /// Whether further entries may be sent only when the log has settled some.
    pub(super) is_held: bool,
}

impl Settlement {
    /// The next report.
    pub(super) fn next(&mut self) -> &mut log::Settle {
        &mut self.next.get_or_insert_default().0
    }

    /// The client has received the QoS 2 entry `seq`.
    pub(super) fn received(&mut self, seq: u64, id: PacketId) {
        let (settle, ids) = &mut **self.next.get_or_insert_default();
        settle.received.push(seq);
        ids.push(id);
    }

    /// Sets whether the queue waits for the log. The connection then learns when the log has its
    /// reports, even if it has nothing further to report.
    pub(super) fn hold(&mut self, is_held: bool) {
        self.is_held = is_held;
        if is_held && self.is_last_unconfirmed {
            self.next();
        }
    }

    /// Whether the queue waits for the log, although no report is on its way there.
    pub(super) fn is_held_in_vain(&self) -> bool {
        self.is_held && self.next.is_none() && self.awaited == 0
    }

    /// Whether a report parks references, and its outcome is not known yet.
    pub(super) fn parks(&self) -> bool {
        self.is_parking
            || self
                .next
                .as_ref()
                .is_some_and(|next| !next.0.parked.is_empty())
    }

    /// Takes the next report, if there is one. While `is_crowded` holds for the home shard, it has
    /// only one report on its way. An entry has a limited number of commands, so a report for each
    /// PUBACK would limit the rate of a consumer.
    pub(super) fn take(
        &mut self,
        link: &AcceptedClient,
        is_crowded: impl FnOnce() -> bool,
    ) -> Option<ShardSubmission> {
        let is_crowded = self.next.is_some() && is_crowded();
        if is_crowded && self.awaited > 0 {
            return None;
        }
        let (settle, ids) = *self.next.take()?;
        let parks = !settle.parked.is_empty();
        let command = log::command::Body::Settle(log::Settle {
            client_id: link.client_id.as_str().to_owned(),
            session_epoch: link.logged?.epoch.0,
            ..settle
        });
        self.is_last_unconfirmed = ids.is_empty() && !self.is_held && !parks && !is_crowded;
        self.is_parking |= parks;
        let waiter = if self.is_last_unconfirmed {
            Waiter::None
        } else {
            self.awaited += 1;
            Waiter::Receiver {
                session: Arc::clone(&link.handle),
                connection: link.connection,
                ids,
            }
        };
        let proposal = Proposal {
            command,
            // Positions in the queue are never reused, so a late report harms only if it parks.
            connection: if parks {
                link.connection_in_log()
            } else {
                None
            },
            waiter,
        };
        Some(ShardSubmission::Command(link.home, Box::new(proposal)))
    }

    /// The outcome of an awaited report is known. Returns whether the queue has waited for it.
    pub(super) fn confirmed(&mut self) -> bool {
        self.awaited = self.awaited.saturating_sub(1);
        let has_waited = self.is_held || self.is_parking;
        self.is_parking &= self.awaited > 0;
        has_waited
    }
}
