//! The records of a device in the shards, and the location of its state that follows from them.
//!
//! `replicas here, or leaders ─► **traces** ─► crossing`. Pure code.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_geo_engine::Residence;
use meridian_proto::cluster::v1::{DeviceTrace, DeviceTraceKind};
use meridian_shard::ShardState;

use crate::router::ShardIndex;

/// The record of a device in one shard; `None` if the shard has never had the device. The fields
/// that name the device and the shard are empty.
pub(super) fn trace_in(state: &ShardState, device: &str) -> Option<DeviceTrace> {
    let mut trace = match state.residence(device) {
        Residence::Unknown => return None,
        Residence::Aside { moves } => DeviceTrace {
            kind: DeviceTraceKind::Aside.into(),
            moves,
            ..Default::default()
        },
        Residence::Here {
            moves,
            region,
            last_ms,
        } => DeviceTrace {
            kind: DeviceTraceKind::Here.into(),
            moves,
            region: region.to_owned(),
            last_ms,
            ..Default::default()
        },
        Residence::Released {
            moves,
            to,
            region,
            erasures,
            state,
        } => DeviceTrace {
            kind: DeviceTraceKind::Released.into(),
            moves,
            region: region.to_owned(),
            to: to.to_owned(),
            erasures,
            state: state.map(Bytes::copy_from_slice),
            ..Default::default()
        },
    };
    if let Some(shown) = state.positions().get(device) {
        if trace.state.is_some() {
            trace.retained = state.retained_position(&shown.region, device).cloned();
        }
        trace.position_ms = shown.fix.ts_ms;
        trace.position_region = Some(shown.region);
    }
    Some(trace)
}

/// The location of a device's newest state.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum DeviceLocation<'a> {
    /// No shard knows the device.
    Nowhere,
    /// In this shard.
    Here(ShardIndex, &'a DeviceTrace),
    /// Released by this shard, and not yet taken by the other.
    InTransit(ShardIndex, &'a DeviceTrace),
    /// Moving together with its region.
    RegionMoving,
    /// The device was deleted: shards had its state, and none has it now.
    Deleted,
}

/// The origin of the traces in a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Searched {
    /// The replicas of this node, which has one of each shard in question. They may lag.
    Replicas,
    /// The leaders of all shards that can have the device.
    AllLeaders,
    /// The same, except for shards that are down.
    LiveLeaders,
    /// Not all shards. The others may have newer traces.
    SomeShards,
}

/// A state of a device. Of two, the greater one has the newer fix.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FoundState {
    last_ms: i64,
    pub(super) moves: u64,
    pub(super) shard: ShardIndex,
    pub(super) region: String,
}

/// The traces of one device.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct DeviceSearch {
    pub(super) searched: Searched,
    newest: Option<(ShardIndex, DeviceTrace)>,
    /// The shards that record the device as moved to another one.
    pub(super) released_in: Vec<ShardIndex>,
    /// The shards that have a state of the device. Mostly there is one.
    pub(super) states: Vec<FoundState>,
    /// The shards whose leaders have answered, each with its number of erasures.
    pub(super) answered: BTreeMap<ShardIndex, u64>,
}

impl DeviceSearch {
    pub(super) fn new(searched: Searched) -> Self {
        DeviceSearch {
            searched,
            newest: None,
            released_in: Vec::new(),
            states: Vec::new(),
            answered: BTreeMap::new(),
        }
    }

    /// Adds the trace in `shard`. The order of the calls does not matter.
    pub(super) fn add(&mut self, shard: ShardIndex, trace: DeviceTrace) {
        if trace.kind() == DeviceTraceKind::Released {
            self.released_in.push(shard);
        }
        if trace.kind() == DeviceTraceKind::Here {
            self.states.push(FoundState {
                last_ms: trace.last_ms,
                moves: trace.moves,
                shard,
                region: trace.region.clone(),
            });
            self.states.sort();
        }
        let order = |shard: ShardIndex, trace: &DeviceTrace| (age(trace), std::cmp::Reverse(shard));
        let is_newer =
            |(of, known): &(ShardIndex, DeviceTrace)| order(*of, known) < order(shard, &trace);
        if self.newest.as_ref().is_none_or(is_newer) {
            self.newest = Some((shard, trace));
        }
    }

    /// The newest trace, and its shard.
    pub(super) fn newest(&self) -> Option<(ShardIndex, &DeviceTrace)> {
        self.newest.as_ref().map(|(shard, trace)| (*shard, trace))
    }

    pub(super) fn location(&self) -> DeviceLocation<'_> {
        let Some((shard, trace)) = self.newest() else {
            return DeviceLocation::Nowhere;
        };
        match trace.kind() {
            DeviceTraceKind::Aside => DeviceLocation::RegionMoving,
            DeviceTraceKind::Here => DeviceLocation::Here(shard, trace),
            DeviceTraceKind::Released if trace.state.is_some() => {
                DeviceLocation::InTransit(shard, trace)
            }
            DeviceTraceKind::Released => DeviceLocation::Deleted,
        }
    }

    /// The shard that has the state.
    pub(super) fn shard(&self) -> Option<ShardIndex> {
        match self.location() {
            DeviceLocation::Here(shard, _) => Some(shard),
            _ => None,
        }
    }

    /// Whether a shard that was not searched may have a newer trace.
    pub(super) fn lacks_shards(&self) -> bool {
        matches!(self.searched, Searched::LiveLeaders | Searched::SomeShards)
    }

    pub(super) fn has_state_in(&self, shard: ShardIndex) -> bool {
        self.states.iter().any(|state| state.shard == shard)
    }

    /// Whether a state of the device was found.
    pub(super) fn has_state(&self) -> bool {
        !matches!(
            self.location(),
            DeviceLocation::Nowhere | DeviceLocation::Deleted
        )
    }

    /// Whether the answers of the leaders prove that the device has no state. `earlier`: a search
    /// that had ended before this one began.
    ///
    /// The leaders answer at different moments. The new shard of a device may answer before it
    /// takes the device, and the old one after it has deleted its copy. A second search shows that.
    pub(super) fn proves_absence(&self, earlier: Option<&DeviceSearch>) -> bool {
        let is_repeated = || earlier.is_some_and(|earlier| earlier.newest == self.newest);
        self.searched == Searched::AllLeaders
            && match self.location() {
                DeviceLocation::Nowhere => true,
                DeviceLocation::Deleted => is_repeated(),
                _ => false,
            }
    }
}

/// The number of moves and a time. The trace with the greater values is the newer one.
fn age(trace: &DeviceTrace) -> (u64, i64) {
    let time_ms = match trace.kind() {
        // If the region has arrived in its new shard, that shard has the state with the same number
        // of moves.
        DeviceTraceKind::Aside => i64::MIN,
        DeviceTraceKind::Here => trace.last_ms,
        DeviceTraceKind::Released => i64::MAX,
    };
    (trace.moves, time_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn search(searched: Searched, traces: &[(u16, DeviceTraceKind, u64)]) -> DeviceSearch {
        let mut search = DeviceSearch::new(searched);
        for (shard, kind, moves) in traces {
            let trace = DeviceTrace {
                kind: (*kind).into(),
                moves: *moves,
                ..Default::default()
            };
            search.add(ShardIndex(*shard), trace);
        }
        search
    }

    #[test]
    fn the_newest_state_does_not_depend_on_the_order_of_the_answers() {
        let mut traces = [
            (1, DeviceTraceKind::Released, 0),
            (2, DeviceTraceKind::Aside, 1),
            (3, DeviceTraceKind::Here, 1),
            (4, DeviceTraceKind::Here, 1),
        ];
        for _ in 0..traces.len() {
            let found = search(Searched::AllLeaders, &traces);
            assert_eq!(found.shard(), Some(ShardIndex(3)));
            traces.rotate_left(1);
        }
    }

    #[test]
    fn a_device_is_new_only_if_all_leaders_say_so() {
        assert!(search(Searched::AllLeaders, &[]).proves_absence(None));
        assert!(!search(Searched::SomeShards, &[]).proves_absence(None));
        assert!(!search(Searched::Replicas, &[]).proves_absence(None));
    }

    #[test]
    fn a_device_is_deleted_only_if_two_searches_end_at_the_same_release() {
        let left = |moves| {
            search(
                Searched::AllLeaders,
                &[(1, DeviceTraceKind::Released, moves)],
            )
        };
        assert!(!left(2).proves_absence(None));
        assert!(!left(2).proves_absence(Some(&left(0))));
        assert!(left(2).proves_absence(Some(&left(2))));
    }
}
