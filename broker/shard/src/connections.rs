//! The newest connection of each client that sent commands to this shard. Commands from older
//! connections are rejected.
//!
//! A node may take long to get a command into the log. Meanwhile its client may have connected to
//! another node, resent everything and gone on. The late command is then a copy of a completed
//! publication: its exactly-once id has been released, and its retained message has been replaced.
//! A client's record is deleted with its session.

use std::collections::BTreeMap;
use std::ops::Bound;

use prost::Message as _;

use crate::store::{Reads, Writes};
use crate::{keys, log};

/// Connections by client id. See the module.
#[derive(Debug, Default)]
pub(crate) struct Connections(BTreeMap<String, log::Connection>);

impl Connections {
    pub(crate) fn restore(store: &dyn Reads) -> Self {
        let mut connections = Connections::default();
        store.scan(keys::CONNECTION, &mut |_, value| {
            if let Ok(connection) = log::Connection::decode(value) {
                connections
                    .0
                    .insert(connection.client_id.clone(), connection);
            }
        });
        connections
    }

    /// Whether a newer connection of the client is known here. If not, records this one as the
    /// newest.
    pub(crate) fn is_outdated(
        &mut self,
        connection: &log::Connection,
        writes: &mut dyn Writes,
    ) -> bool {
        let epoch = connection.connection_epoch;
        let newest = self.0.get(&connection.client_id);
        match newest.map(|newest| newest.connection_epoch) {
            Some(newest) if newest > epoch => return true,
            Some(newest) if newest == epoch => return false,
            _ => {}
        }
        writes.put(
            &keys::named(keys::CONNECTION, &connection.client_id),
            &connection.encode_to_vec(),
        );
        self.0
            .insert(connection.client_id.clone(), connection.clone());
        false
    }

    /// Deletes the client's record if it belongs to a session up to `epoch`: these have ended.
    pub(crate) fn forget(&mut self, client_id: &str, epoch: u64, writes: &mut dyn Writes) {
        let known = self.0.get(client_id);
        if known.is_some_and(|known| known.session_epoch <= epoch) {
            self.0.remove(client_id);
            writes.delete(&keys::named(keys::CONNECTION, client_id));
        }
    }

    /// Panics if a connection is listed for another client.
    pub(crate) fn check(&self) {
        for (client_id, connection) in &self.0 {
            assert_eq!(*client_id, connection.client_id);
        }
    }

    pub(crate) fn after(
        &self,
        client_id: &str,
    ) -> impl Iterator<Item = &log::Connection> + use<'_> {
        let later = (Bound::Excluded(client_id), Bound::Unbounded);
        self.0
            .range::<str, _>(later)
            .map(|(_, connection)| connection)
    }

    pub(crate) fn knows(&self, client_id: &str) -> bool {
        self.0.contains_key(client_id)
    }
}
