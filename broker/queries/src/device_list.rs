//! Lists the devices that meet some conditions, in the order of their keys.
//!
//! `questions ─► **device list** ─► handlers, reports, trials`. Each shard applies the conditions.

use meridian_auth::{Scope, VisibleRegions};
use meridian_core::shards::Shard;
use meridian_core::vehicles::FleetDescriptions;
use meridian_geo_engine::{DeviceView, device_name};
use meridian_node::node::Node;
use meridian_proto::cluster::v1;
use meridian_shard::vehicles::Vehicle;

use crate::device_states::{shown_device, view_of};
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
        let mut found = Vec::new();
        let of_shard = |shard| first_in(node, shard, self.query(after.to_owned(), count));
        for (_, devices) in self.within_regions(read_all(node, of_shard)).await? {
            found.extend(devices);
        }
        found.sort_by(|a, b| a.key.cmp(&b.key));
        Ok(found.into_iter().take(count).filter_map(view_of).collect())
    }

    /// Runs `reads`, which need only the shards of the selected regions.
    fn within_regions<F: Future>(&self, reads: F) -> impl Future<Output = F::Output> + use<F> {
        let regions = match self.0.regions.as_ref().filter(|regions| !regions.has_all) {
            Some(regions) => VisibleRegions::only(regions.names.clone()),
            None => VisibleRegions::default(),
        };
        gaps::within(&regions, self.0.region.as_deref(), reads)
    }

    /// The shards to ask.
    pub(crate) async fn shards<'a>(&self, node: &'a Node) -> Result<Vec<&'a Shard>, QueryFailure> {
        self.within_regions(async { readable_shards(node) }).await
    }

    /// See [`MoveWatch::accepts_read`].
    pub(crate) async fn accepts_read(
        &self,
        node: &Node,
        moves: &mut MoveWatch,
    ) -> Result<bool, QueryFailure> {
        self.within_regions(moves.accepts_read(node)).await
    }

    /// Some devices of one shard after the key `after`, and the key after which more may follow.
    pub(crate) async fn part(
        &self,
        node: &Node,
        shard: &Shard,
        after: String,
    ) -> Result<(KeyedDevices, Option<String>), QueryFailure> {
        let list = ask(node, shard, &self.query(after, ANSWER_DEVICES_MAX)).await?;
        let devices = list.devices.into_iter().filter_map(view_of).collect();
        Ok((devices, list.more_after))
    }

    /// The values that `pick` takes from the key and the state of each device, one shard after the
    /// other.
    pub async fn filter_map<T>(
        &self,
        node: &Node,
        pick: impl Fn(String, DeviceView) -> Option<T>,
    ) -> Result<Vec<T>, QueryFailure> {
        let mut moves = MoveWatch::begin(node);
        loop {
            let mut picked = Vec::new();
            for shard in self.shards(node).await? {
                let mut next = Some(String::new());
                while let Some(after) = next {
                    let devices;
                    (devices, next) = self.part(node, shard, after).await?;
                    picked.extend(devices.into_iter().filter_map(|(key, it)| pick(key, it)));
                }
            }
            if self.accepts_read(node, &mut moves).await? {
                return Ok(picked);
            }
        }
    }

    fn query(&self, after: String, count: usize) -> v1::DeviceListQuery {
        v1::DeviceListQuery {
            conditions: Some(self.0.clone()),
            after,
            count: count as u64,
        }
    }
}

async fn first_in(
    node: &Node,
    shard: &Shard,
    mut query: v1::DeviceListQuery,
) -> Result<Vec<v1::ShownDevice>, QueryFailure> {
    let mut found = Vec::new();
    loop {
        let list = ask(node, shard, &query).await?;
        query.count = query.count.saturating_sub(list.devices.len() as u64);
        found.extend(list.devices);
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
            let after = list.more_after.as_deref().unwrap_or(&self.after);
            let keys = Vec::from_iter(state.positions().keys_among(&own, after).take(CHUNK));
            for key in &keys {
                let is_met =
                    |one: &DeviceView| meets(conditions, node.vehicles(), device_name(key), one);
                if let Some(device) = state.device(key).filter(is_met) {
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
