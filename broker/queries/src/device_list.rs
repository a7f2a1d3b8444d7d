//! Lists the devices that meet some conditions, in the order of their keys.
//!
//! `questions ─► **device list** ─► handlers, reports, trials`. Each shard applies the conditions.
//!
//! The shards answer at different moments, so a device that crosses between two of them may be in
//! both answers or in none. Its former shard names it as departed, and it is then read by its key.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashSet};

use meridian_auth::{Scope, VisibleRegions};
use meridian_base::runtime;
use meridian_core::shards::Shard;
use meridian_core::vehicles::FleetDescriptions;
use meridian_geo_engine::{DeviceView, KeySelection, Residence, device_name};
use meridian_node::node::Node;
use meridian_proto::cluster::v1;
use meridian_shard::ShardState;
use meridian_shard::vehicles::Vehicle;

use crate::device_states::{DeviceStates, shown_device, view_of};
use crate::gaps::{self, readable_shards};
use crate::questions::{
    ANSWER_DEVICES_MAX, AnswerError, QueryFailure, ShardQuery, ask, caller_regions, count_of,
    read_all, sees,
};
use crate::region_moves::MoveWatch;
use crate::selected_keys::keys_of_caller;

/// Devices that are visited while the shard is locked.
const CHUNK: usize = 2000;
/// So many times for one answer.
const CHUNKS_MAX: usize = 10;

/// Devices with their keys.
pub type KeyedDevices = Vec<(String, DeviceView)>;

/// The conditions that the devices of a list meet. The default has none.
#[derive(Default)]
pub struct DeviceCriteria {
    /// See [`is_found_by`].
    pub text: String,
    pub group: Option<String>,
    pub region: Option<String>,
    /// The whole id of a fence.
    pub fence: Option<String>,
    /// A presence or a [`motion`].
    pub state: Option<String>,
}

/// Selects the devices of a list, among those of a scope.
#[derive(Clone)]
pub struct DeviceSelection(v1::DeviceConditions);

impl DeviceSelection {
    pub fn new(scope: &Scope, criteria: DeviceCriteria) -> Self {
        DeviceSelection(v1::DeviceConditions {
            regions: caller_regions(scope.regions()),
            text: criteria.text,
            group: criteria.group,
            region: criteria.region,
            fence: criteria.fence,
            state: criteria.state,
        })
    }

    /// Selects all devices of `scope`.
    pub fn all(scope: &Scope) -> Self {
        Self::new(scope, DeviceCriteria::default())
    }

    /// Whether it selects the device with this name.
    pub(crate) fn has(
        &self,
        vehicles: &FleetDescriptions,
        name: &str,
        device: &DeviceView,
    ) -> bool {
        meets(&self.0, vehicles, name, device)
    }

    /// The first `count` devices of all shards after the key `after`.
    pub async fn first(
        &self,
        node: &Node,
        after: &str,
        count: usize,
    ) -> Result<KeyedDevices, QueryFailure> {
        let (mut found, mut departed) = (KeyedDevices::new(), BTreeSet::new());
        let of_shard = |shard| first_in(node, shard, self.query(after.to_owned(), count));
        for (_, list) in self.within_regions(read_all(node, of_shard)).await? {
            found.extend(list.devices.into_iter().filter_map(view_of));
            departed.extend(list.departed);
        }
        found.iter().for_each(|(key, _)| _ = departed.remove(key));
        found.extend(self.by_keys(node, departed).await?);
        found.sort_by(|(a, of_a), (b, of_b)| {
            (a, Reverse(of_a.last.ts_ms)).cmp(&(b, Reverse(of_b.last.ts_ms)))
        });
        found.dedup_by(|a, b| a.0 == b.0);
        found.truncate(count);
        Ok(found)
    }

    /// The selected ones among the devices with these keys.
    async fn by_keys(
        &self,
        node: &Node,
        keys: BTreeSet<String>,
    ) -> Result<KeyedDevices, QueryFailure> {
        let keys = Vec::from_iter(keys);
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        // The list has left out or refused the missing shards already.
        let states = Box::pin(DeviceStates::read_available(node, Scope::cluster(), &keys)).await?;
        let with_state = |key: String| {
            let state = states.view(&key)?;
            (self.has(node.vehicles(), device_name(&key), &state)).then_some((key, state))
        };
        Ok(keys.into_iter().filter_map(with_state).collect())
    }

    /// Runs `reads`, which need only the shards of the selected regions.
    fn within_regions<F: Future>(&self, reads: F) -> impl Future<Output = F::Output> + use<F> {
        let regions = match self.0.regions.as_ref().filter(|regions| !regions.has_all) {
            Some(regions) => VisibleRegions::only(regions.names.clone()),
            None => VisibleRegions::default(),
        };
        gaps::within(&regions, self.0.region.as_deref(), reads)
    }

    /// The values that `pick` takes from the key and the state of each device, in any order.
    pub async fn filter_map<T>(
        &self,
        node: &Node,
        pick: impl Fn(String, DeviceView) -> Option<T>,
    ) -> Result<Vec<T>, QueryFailure> {
        let (mut scan, mut picked) = (DeviceScan::new(self, node), Vec::new());
        while let Some(devices) = scan.next().await? {
            picked.extend(devices.into_iter().filter_map(|(key, it)| pick(key, it)));
        }
        Ok(picked)
    }

    fn query(&self, after: String, count: usize) -> v1::DeviceListQuery {
        v1::DeviceListQuery {
            conditions: Some(self.0.clone()),
            after,
            count: count as u64,
            with_all_departed: false,
        }
    }
}

/// Reads all devices of a selection in parts, one shard after the other. Each device comes once.
pub(crate) struct DeviceScan<'a> {
    selection: &'a DeviceSelection,
    node: &'a Node,
    moves: MoveWatch,
    /// The shards that are left, the next one last; `None` before a pass through all shards.
    unread: Option<Vec<&'a Shard>>,
    /// The key after which the next shard goes on.
    after: String,
    seen: HashSet<String>,
    departed: BTreeSet<String>,
}

impl<'a> DeviceScan<'a> {
    pub(crate) fn new(selection: &'a DeviceSelection, node: &'a Node) -> Self {
        DeviceScan {
            selection,
            node,
            moves: MoveWatch::begin(node),
            unread: None,
            after: String::new(),
            seen: HashSet::new(),
            departed: BTreeSet::new(),
        }
    }

    /// The next part, which may be empty; `None` at the end.
    #[runtime::boxed_future]
    pub(crate) async fn next(&mut self) -> Result<Option<KeyedDevices>, QueryFailure> {
        let (selection, node) = (self.selection, self.node);
        if self.unread.is_none() {
            let mut shards = (selection.within_regions(async { readable_shards(node) })).await?;
            shards.reverse();
            self.unread = Some(shards);
        }
        let unread = self.unread.get_or_insert_default();
        let mut devices = if let Some(shard) = unread.last() {
            let query = v1::DeviceListQuery {
                with_all_departed: true,
                ..selection.query(std::mem::take(&mut self.after), ANSWER_DEVICES_MAX)
            };
            let list = ask(node, shard, &query).await?;
            match list.more_after {
                Some(key) => self.after = key,
                None => _ = unread.pop(),
            }
            self.departed.extend(list.departed);
            if unread.is_empty() {
                let is_whole = selection.within_regions(self.moves.accepts_read(node));
                // A further pass adds the devices of a region that has moved.
                if !is_whole.await? {
                    self.unread = None;
                }
            }
            Vec::from_iter(list.devices.into_iter().filter_map(view_of))
        } else {
            let keys = std::iter::from_fn(|| self.departed.pop_first());
            let unseen = keys.filter(|key| !self.seen.contains(key));
            let keys = BTreeSet::from_iter(unseen.take(ANSWER_DEVICES_MAX));
            if keys.is_empty() {
                return Ok(None);
            }
            selection.by_keys(node, keys).await?
        };
        devices.retain(|(key, _)| self.seen.insert(key.clone()));
        Ok(Some(devices))
    }
}

async fn first_in(
    node: &Node,
    shard: &Shard,
    mut query: v1::DeviceListQuery,
) -> Result<v1::DeviceList, QueryFailure> {
    let mut found = v1::DeviceList::default();
    loop {
        let list = ask(node, shard, &query).await?;
        query.count = query.count.saturating_sub(list.devices.len() as u64);
        found.devices.extend(list.devices);
        found.departed.extend(list.departed);
        match list.more_after {
            Some(key) if query.count > 0 => query.after = key,
            _ => return Ok(found),
        }
    }
}

impl ShardQuery for v1::DeviceListQuery {
    const NAME: &'static str = "api_device_list";
    type Answer = v1::DeviceList;

    async fn answer(&self, node: &Node, shard: &Shard) -> Result<v1::DeviceList, AnswerError> {
        let conditions = self
            .conditions
            .as_ref()
            .ok_or(AnswerError::Missing("regions"))?;
        let count = count_of(self.count).min(ANSWER_DEVICES_MAX);
        let mut list = v1::DeviceList::default();
        let own = keys_of_caller(node, conditions.regions.as_ref());
        for _ in 0..CHUNKS_MAX {
            // Lets other tasks run between the parts of a large shard.
            tokio::task::yield_now().await;
            let state = shard.replica().ok_or(AnswerError::NoReplica)?;
            let after = list.more_after.take().unwrap_or_else(|| self.after.clone());
            let keys = next_keys(&state, &own, &after, self.with_all_departed);
            for key in &keys {
                let is_met =
                    |one: &DeviceView| meets(conditions, node.vehicles(), device_name(key), one);
                if let Residence::Released { region, state, .. } = state.residence(key) {
                    // The caller may see the region of a copy that is left.
                    let may_see = state.is_some() || sees(conditions.regions.as_ref(), region);
                    list.departed.extend(may_see.then(|| key.to_string()));
                } else if let Some(device) = state.device(key).filter(is_met) {
                    list.devices.push(shown_device(key, device));
                    if list.devices.len() >= count {
                        list.more_after = Some(key.to_string());
                        return Ok(list);
                    }
                }
            }
            list.more_after = keys.get(CHUNK - 1).map(ToString::to_string);
            if list.more_after.is_none() {
                break;
            }
        }
        Ok(list)
    }
}

/// The next [`CHUNK`] keys after `after`. A departed device has a position until it is settled.
fn next_keys<'a>(
    state: &'a ShardState,
    own: &'a KeySelection,
    after: &'a str,
    with_all_departed: bool,
) -> Vec<&'a str> {
    let with_position = state.positions().keys_among(own, after);
    let mut keys = Vec::from_iter(with_position.take(CHUNK).map(|key| &**key));
    if with_all_departed {
        keys.extend(state.released_among(own, after).take(CHUNK));
        keys.sort();
        keys.dedup();
        keys.truncate(CHUNK);
    }
    keys
}

fn meets(
    wanted: &v1::DeviceConditions,
    vehicles: &FleetDescriptions,
    name: &str,
    device: &DeviceView,
) -> bool {
    let is_state = |state: &str| state == device.presence.as_str() || state == motion(device);
    let is_in = |fence: &str| device.fences.iter().any(|known| **known == *fence);
    let vehicle = vehicles.of(&device.region, name);
    sees(wanted.regions.as_ref(), &device.region)
        && is_found_by(&wanted.text, name, vehicle.as_deref())
        && is_in_group(wanted.group.as_deref(), vehicle.as_deref())
        && (wanted.region.as_deref()).is_none_or(|region| region == device.region)
        && wanted.state.as_deref().is_none_or(is_state)
        && wanted.fence.as_deref().is_none_or(is_in)
}

/// `moving` or `parked`.
pub fn motion(device: &DeviceView) -> &'static str {
    if device.stopped { "parked" } else { "moving" }
}

/// Whether the id of a device, or a field of its vehicle, contains `text`, which is in lower case.
pub fn is_found_by(text: &str, device: &str, vehicle: Option<&Vehicle>) -> bool {
    let fields = vehicle.map(|one| [&one.name, &one.plate, &one.group, &one.driver]);
    let fields = fields.into_iter().flatten().flatten().map(String::as_str);
    let mut fields = std::iter::once(device).chain(fields);
    text.is_empty() || fields.any(|field| field.to_lowercase().contains(text))
}

/// Whether a vehicle is in the `wanted` group. All are, if none is wanted.
pub fn is_in_group(wanted: Option<&str>, vehicle: Option<&Vehicle>) -> bool {
    wanted.is_none() || vehicle.and_then(|vehicle| vehicle.group.as_deref()) == wanted
}
