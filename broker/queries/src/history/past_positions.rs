//! Where devices were at a time: each at its last position up to that time.

use std::sync::Arc;

use meridian_auth::Scope;
use meridian_geo_engine::{Area, Circle, Fence, Located, distance_m};
use meridian_node::node::Node;
use meridian_shard::history::HistoryReader;

use super::nearby::devices_near;
use super::{HistoryQueryError, stored};
use crate::located::AreaPart;

/// An [`Area`] that can go to another thread.
#[derive(Clone)]
pub enum PastArea {
    Box([f64; 4]),
    Circle(Circle),
    Fence(Arc<Fence>),
}

impl PastArea {
    fn area(&self) -> Area<'_> {
        match self {
            PastArea::Box(sides) => Area::Box(*sides),
            PastArea::Circle(circle) => Area::Circle(*circle),
            PastArea::Fence(fence) => Area::Fence(fence),
        }
    }
}

/// The position of the device with this key at a time.
pub async fn of_device(
    node: &Node,
    scope: &Scope,
    device: String,
    at_ms: i64,
) -> Result<Option<Located>, HistoryQueryError> {
    let found = stored::read(node, move |history| located(history, device, at_ms)).await?;
    Ok(found.filter(|located| scope.has_region(&located.region)))
}

fn located(history: &HistoryReader<'_>, device: String, at_ms: i64) -> Option<Located> {
    // The boxes of a search by place contain only the accepted positions.
    let point = history.of_device(&device).last_accepted(at_ms)?;
    Some(Located {
        device,
        region: point.region.to_string(),
        fix: point.judged_fix(),
        distance_m: None,
    })
}

/// Devices that were in an area at a time, by their keys.
/// Those in a circle have their distance from its centre.
pub async fn in_area(
    node: &Node,
    scope: &Scope,
    area: PastArea,
    at_ms: i64,
    part: AreaPart<'_>,
) -> Result<Vec<Located>, HistoryQueryError> {
    let (times, count) = (part.since_ms..=at_ms, part.count);
    let mut devices = devices_near(node, scope, at_ms..=at_ms, area.area().envelopes()).await?;
    devices.retain(|device| **device > *part.after);
    let scope = scope.clone();
    let find = move |history: &HistoryReader<'_>| {
        let found = devices
            .into_iter()
            .filter_map(|device| located(history, device, at_ms));
        let inside = found.filter(|one| {
            scope.has_region(&one.region)
                && times.contains(&one.fix.ts_ms)
                && area.area().contains(&one.region, &one.device, one.fix.at)
        });
        let with_distance = |mut one: Located| {
            if let PastArea::Circle(circle) = &area {
                one.distance_m = Some(distance_m(circle.center, one.fix.at));
            }
            one
        };
        inside.take(count).map(with_distance).collect()
    };
    stored::read(node, find).await
}
