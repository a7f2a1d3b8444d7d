//! The state of a replica with its position, as a disk or a snapshot has it.

use bytes::Bytes;
use meridian_proto::raft::v1;
use meridian_raft::stand_in::{StatePosition, WritesStandIn as _};
use prost::Message as _;

use super::store::{Shared, Store};

/// The kinds of rows in a snapshot.
const STATE: u32 = 0;
const EVENTS: u32 = 1;
const POSITION: u32 = 2;

/// See the module.
#[derive(Clone, Default)]
pub(super) struct State {
    pub(super) store: Store,
    pub(super) position: StatePosition,
}

impl State {
    pub(super) fn applied_index(&self) -> Option<u64> {
        self.position.applied.last.map(|last| last.index)
    }

    pub(super) fn encode(&self) -> Bytes {
        let row = |column, key: &[u8], value: &[u8]| v1::SnapshotRow {
            column,
            key: Bytes::copy_from_slice(key),
            value: Bytes::copy_from_slice(value),
        };
        let applied = self.position.applied.encode_to_vec();
        let mut rows = vec![row(POSITION, &applied, &self.position.term_starts)];
        let (state, events) = (&self.store.rows().state, &self.store.rows().events);
        rows.extend(state.iter().map(|(key, value)| row(STATE, key, value)));
        rows.extend((events.iter()).map(|(at, event)| row(EVENTS, &at.to_be_bytes(), event)));
        v1::SnapshotRows { rows }.encode_to_vec().into()
    }

    pub(super) fn decode(encoded: Bytes) -> State {
        let rows = v1::SnapshotRows::decode(encoded).expect("rows").rows;
        let (mut store, mut position) = (Shared::default(), StatePosition::default());
        for v1::SnapshotRow { column, key, value } in rows {
            match column {
                STATE => store.put(&key, &value),
                EVENTS => {
                    let offset = key[..].try_into().expect("an offset");
                    store.append_event(u64::from_be_bytes(offset), &value);
                }
                _ => {
                    position.applied = v1::Applied::decode(key).expect("a position");
                    position.term_starts = value.to_vec();
                }
            }
        }
        let store = std::mem::take(&mut *store.0.lock());
        State { store, position }
    }
}
