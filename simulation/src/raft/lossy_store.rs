//! A store that loses some of its rows: a [`Defect`].

use bytes::Bytes;
use meridian_raft::stand_in::StateStandIn;
use meridian_shard::log;
use prost::Message as _;

use super::store::Shared;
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
            let forgotten: &[&[u8]] = match self.1 {
                Defect::ForgetsNames => &[NAMES],
                Defect::ForgetsChoices => &[CHOICES, CHOICE_RUNS],
                _ => &[],
            };
            let is_released = key.starts_with(DEVICES) && value.first() == Some(&RELEASED);
            if forgotten.iter().any(|kind| key.starts_with(kind))
                || self.1 == Defect::ForgetsReleased && is_released
            {
                return;
            }
            match log::ShardMeta::decode(value) {
                Ok(meta) if key == META => visit(key, &self.forget(meta).encode_to_vec()),
                _ => visit(key, value),
            }
        });
    }

    fn events(&self, from: u64, max: usize) -> Vec<(u64, Bytes)> {
        self.0.events(from, max)
    }
}

impl LossyStore {
    fn forget(&self, mut meta: log::ShardMeta) -> log::ShardMeta {
        match self.1 {
            Defect::ForgetsHandover => meta.handed.clear(),
            Defect::ForgetsOrigins => meta.origins.clear(),
            _ => {}
        }
        meta
    }
}
