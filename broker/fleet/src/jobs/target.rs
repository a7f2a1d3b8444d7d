//! Finds the devices that are in the target of a job now.

use std::sync::Arc;

use meridian_auth::Scope;
use meridian_geo_engine::{Area, Circle, Coordinate, Fence};
use meridian_node::node::Node;
use meridian_queries::device_states::DeviceStates;
use meridian_queries::located::candidates_in;
use meridian_queries::questions::{ANSWER_DEVICES_MAX, QueryFailure};
use meridian_queries::selected_keys::keys_of_scope;
use meridian_shard::vehicles::Vehicles;

use crate::job_record::{JobRecord, JobTarget};

/// Finds the devices of a target by their last positions.
pub(super) struct TargetSearch<'a> {
    node: &'a Node,
    job: &'a JobRecord,
    target: &'a JobTarget,
    scope: Scope,
    fence: Option<Arc<Fence>>,
    fences_revision: u64,
    vehicles: Vehicles,
}

impl<'a> TargetSearch<'a> {
    /// Returns `None` if the job has no target, or if the fence of its target does not exist.
    pub(super) fn new(node: &'a Node, job: &'a JobRecord) -> Option<Self> {
        let target = job.target.as_ref()?;
        let meta = node.cluster.meta.lock();
        let fence = match &target.fence {
            Some(id) => Some(Arc::clone(meta.fences().get(id)?.1)),
            None => None,
        };
        Some(TargetSearch {
            node,
            job,
            target,
            scope: job.scope(),
            fence,
            fences_revision: meta.fences().revision,
            vehicles: meta.vehicles().clone(),
        })
    }

    fn area(&self) -> Option<Area<'_>> {
        let circle = || {
            let ([lon, lat], radius_m) = self.target.near.zip(self.target.radius_m)?;
            let center = Coordinate::from_degrees(lat, lon)?;
            Some(Area::Circle(Circle { center, radius_m }))
        };
        let fence = self.fence.as_deref().map(Area::Fence);
        fence.or(self.target.bbox.map(Area::Box)).or_else(circle)
    }

    pub(super) fn is_in_group(&self, key: &str) -> bool {
        let group = (self.vehicles.get(key)).and_then(|vehicle| vehicle.group.as_ref());
        self.target.group.is_none() || self.target.group.as_ref() == group
    }

    /// Whether the device with this key is in the area at this place. Without an area, it is.
    pub(super) fn is_in_area(&self, key: &str, region: &str, at: Coordinate) -> bool {
        self.area()
            .is_none_or(|area| area.contains(region, key, at))
    }

    /// Whether the device with this key is in the target. The scope of the job has read `states`.
    fn has(&self, key: &str, states: &DeviceStates) -> bool {
        self.is_in_group(key)
            && states.position(key).is_some_and(|last| {
                self.job.reaches(self.node, &last.region)
                    && self.is_in_area(key, &last.region, last.fix.at)
            })
    }

    /// The keys of up to `count` devices in the target for which `is_wanted` holds, and then
    /// `is_ready`.
    pub(super) async fn find(
        &self,
        count: usize,
        is_wanted: impl Fn(&str) -> bool,
        is_ready: impl Fn(&str, &DeviceStates) -> bool,
    ) -> Result<Vec<String>, QueryFailure> {
        let mut candidates = self.candidates().await?;
        candidates.retain(|key| is_wanted(key));
        let mut found = Vec::new();
        for keys in candidates.chunks(ANSWER_DEVICES_MAX) {
            if found.len() >= count {
                break;
            }
            let states = DeviceStates::read_available(self.node, &self.scope, keys).await?;
            let is_found = |key: &&String| is_ready(key, &states) && self.has(key, &states);
            found.extend(keys.iter().filter(is_found).cloned());
        }
        found.truncate(count);
        Ok(found)
    }

    /// The keys of the devices that may be in the target, sorted.
    async fn candidates(&self) -> Result<Vec<String>, QueryFailure> {
        let Some(area) = self.area() else {
            let keys = keys_of_scope(self.node, &self.scope);
            let own = self.vehicles.among(&keys, "");
            let members = own.filter(|(_, vehicle)| vehicle.group == self.target.group);
            return Ok(members.map(|(key, _)| key.to_owned()).collect());
        };
        let keys = candidates_in(self.node, &self.scope, area, self.fences_revision).await?;
        Ok(keys
            .into_iter()
            .filter(|key| self.is_in_group(key))
            .collect())
    }
}
