//! A store that loses some of its rows: a [`Defect`].

use bytes::Bytes;
use meridian_raft::stand_in::StateStandIn;
use meridian_shard::log;
use prost::Message as _;

use super::store::{Shared, Store};
use crate::defect::Defect;

/// Keys under which `meridian-shard` keeps its small state, the message ids, and the chosen members
/// of shared subscriptions.
const META: &[u8] = b"m";
const NAMES: &[u8] = b"o/";
const CHOICES: &[u8] = b"g/";
const CHOICE_RUNS: &[u8] = b"e/";
/// Key prefix of the devices, and the first byte of the value of a released device.
const DEVICES: &[u8] = b"d/";
const RELEASED: u8 = 3;

/// A store that loses the rows of its defect.
pub(super) struct LossyStore(pub(super) Shared, pub(super) Defect);

impl StateStandIn for LossyStore {
    fn scan(&self, prefix: &[u8], visit: &mut dyn FnMut(&[u8], &[u8])) {
        self.0.scan(prefix, &mut |key, value| {
            if forgets_row(self.1, key, value) {
                return;
            }
            match log::ShardMeta::decode(value) {
                Ok(meta) if key == META => visit(key, &forget(self.1, meta).encode_to_vec()),
                _ => visit(key, value),
            }
        });
    }

    fn events(&self, from: u64, max: usize) -> Vec<(u64, Bytes)> {
        self.0.events(from, max)
    }
}

/// Whether a replica with `defect` would forget a part of `store` when it reads it.
pub(super) fn forgets_part_of(defect: Defect, store: &Store) -> bool {
    let rows = &store.rows().state;
    let meta = (rows.get(META)).and_then(|meta| log::ShardMeta::decode(&meta[..]).ok());
    meta.is_some_and(|meta| forget(defect, meta.clone()) != meta)
        || (rows.iter()).any(|(key, value)| forgets_row(defect, key, value))
}

fn forgets_row(defect: Defect, key: &[u8], value: &[u8]) -> bool {
    match defect {
        Defect::ForgetsNames => key.starts_with(NAMES),
        Defect::ForgetsChoices => key.starts_with(CHOICES) || key.starts_with(CHOICE_RUNS),
        Defect::ForgetsReleased => key.starts_with(DEVICES) && value.first() == Some(&RELEASED),
        _ => false,
    }
}

fn forget(defect: Defect, mut meta: log::ShardMeta) -> log::ShardMeta {
    match defect {
        Defect::ForgetsHandover => meta.handed.clear(),
        Defect::ForgetsOrigins => meta.origins.clear(),
        _ => {}
    }
    meta
}
