//! Wills that are due: they wait until the shard of their topic has published them.

use std::ops::Bound;

use prost::Message as _;

use super::StoredSessions;
use crate::effect::Effect;
use crate::store::Writes;
use crate::{keys, log};

impl StoredSessions {
    /// The ids of the wills that have not been confirmed, from a client id and a connection on.
    pub(crate) fn leaving(&self, first: Bound<(String, u64)>) -> impl Iterator<Item = log::Once> {
        let later = self.leaving.range((first, Bound::Unbounded));
        later.map(|((client_id, epoch), _)| will_name(client_id, *epoch))
    }

    /// The will of this connection, until it is confirmed.
    pub(crate) fn leaving_will(&self, client_id: &str, epoch: u64) -> Option<&log::Message> {
        self.leaving.get(&(client_id.to_owned(), epoch))
    }

    pub(crate) fn has_leaving_will(&self, client_id: &str) -> bool {
        let mut later = self.leaving.range((client_id.to_owned(), 0)..);
        later.next().is_some_and(|((of, _), _)| of == client_id)
    }

    pub(crate) fn will_published(&mut self, done: &log::WillPublished, writes: &mut dyn Writes) {
        self.leaving
            .remove(&(done.client_id.clone(), done.connection_epoch));
        writes.delete(&keys::numbered(
            keys::WILL,
            &done.client_id,
            done.connection_epoch,
        ));
    }

    pub(super) fn fire_will(
        &mut self,
        client_id: &str,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let Some(session) = self.by_client.get_mut(client_id) else {
            return;
        };
        session.record.will_due_ms = None;
        let Some(message) = session.record.will.take().and_then(|will| will.message) else {
            return;
        };
        let epoch = session.record.connection_epoch;
        session.save(writes);
        writes.put(
            &keys::numbered(keys::WILL, client_id, epoch),
            &message.encode_to_vec(),
        );
        self.leaving.insert((client_id.to_owned(), epoch), message);
        effects.push(Effect::WillDue {
            once: will_name(client_id, epoch),
        });
    }
}

fn will_name(client_id: &str, connection_epoch: u64) -> log::Once {
    log::Once {
        client_id: client_id.to_owned(),
        epoch: connection_epoch,
        packet_id: 0,
    }
}
