//! The names of places: a position is named after the smallest fence around it.

use std::sync::Arc;

use meridian_geo_engine::{Coordinate, EARTH_RADIUS_M, Fence};
use meridian_queries::fences::VisibleFences;
use serde_json::Value;

/// Characters of the name of a fence that a row has. Names have no limit, and each row has a copy.
const NAME_CHARS_MAX: usize = 200;

/// Latitude and longitude, degrees.
pub(super) type LatLon = (f64, f64);

/// The areas and circles among the fences, the smallest first.
#[derive(Default)]
pub(super) struct PlaceNames(Vec<(f64, Arc<Fence>)>);

impl PlaceNames {
    pub(super) fn new(fences: &VisibleFences) -> Self {
        let sized = fences.iter().filter_map(|(record, fence)| {
            let feature: Value = serde_json::from_str(&record.feature_json).ok()?;
            Some((box_size(&feature)?, Arc::clone(fence)))
        });
        let mut areas: Vec<_> = sized.collect();
        areas.sort_by(|(a, _), (b, _)| a.total_cmp(b));
        PlaceNames(areas)
    }

    fn around(&self, (lat, lon): LatLon) -> impl Iterator<Item = &Fence> {
        let at = Coordinate::from_degrees(lat, lon);
        let fences = self.0.iter().map(|(_, fence)| &**fence);
        fences.filter(move |fence| at.is_some_and(|at| fence.contains(at)))
    }

    /// `None` outside all areas and circles.
    pub(super) fn name(&self, at: LatLon) -> Option<String> {
        self.around(at).next().map(|fence| match fence.name() {
            "" => fence.id().to_owned(),
            name => short_name(name),
        })
    }

    /// The name of the area with this id, or else the id.
    pub(super) fn fence_name<'a>(&'a self, id: &'a str) -> &'a str {
        let found = self.0.iter().find(|(_, fence)| fence.id() == id);
        found.map_or(id, |(_, fence)| fence.name())
    }

    pub(super) fn is_in(&self, at: LatLon, id: &str) -> bool {
        self.around(at).any(|fence| fence.id() == id)
    }
}

pub(super) fn short_name(name: &str) -> String {
    name.chars().take(NAME_CHARS_MAX).collect()
}

/// The size of the box around a fence, in square degrees. `None` for a corridor, which is no place.
fn box_size(feature: &Value) -> Option<f64> {
    let geometry = &feature["geometry"];
    match geometry["type"].as_str()? {
        "LineString" | "MultiLineString" => None,
        "Point" => {
            let radius_m = feature["properties"]["radius_m"].as_f64()?;
            let height = (2.0 * radius_m / EARTH_RADIUS_M).to_degrees();
            Some(height * height / geometry["coordinates"][1].as_f64()?.to_radians().cos())
        }
        _ => {
            let mut corners = Vec::new();
            add_corners(&geometry["coordinates"], &mut corners);
            let extent = |of: fn(&LatLon) -> f64| {
                let values = corners.iter().map(of);
                Some(values.clone().reduce(f64::max)? - values.reduce(f64::min)?)
            };
            // The second width is the smaller one for a fence across the meridian of 180°.
            let width = extent(|at| at.1)?.min(extent(|at| at.1.rem_euclid(360.0))?);
            Some(width * extent(|at| at.0)?)
        }
    }
}

fn add_corners(coordinates: &Value, corners: &mut Vec<LatLon>) {
    match coordinates[1].as_f64().zip(coordinates[0].as_f64()) {
        Some(corner) => corners.push(corner),
        None => {
            let parts = coordinates.as_array().into_iter().flatten();
            parts.for_each(|part| add_corners(part, corners));
        }
    }
}
