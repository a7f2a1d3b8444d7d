//! The GeoJSON of fences, for the OpenAPI document.
#![allow(
    dead_code,
    reason = "a fence is stored and returned as the text that its author gave"
)]

use std::collections::HashMap;

use serde::Serialize;
use serde_json::Value;
use utoipa::ToSchema;
#[cfg(test)]
use utoipa::openapi::ObjectBuilder;

#[cfg(test)]
use crate::http::answer::one_of;

/// A GeoJSON Feature (RFC 7946 §3.2). Unknown members and properties are kept.
#[derive(Serialize, ToSchema)]
#[schema(as = Fence)]
pub(crate) struct FenceFeature {
    #[schema(schema_with = feature)]
    r#type: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    id: Option<FeatureId>,
    geometry: FenceGeometry,
    properties: Option<FenceProperties>,
    #[serde(flatten)]
    others: HashMap<String, Value>,
}

#[derive(Serialize, ToSchema)]
#[serde(untagged)]
enum FeatureId {
    Text(String),
    Number(f64),
}

/// A Point needs the property `radius_m`, and a line `buffer_m`. A position is a longitude and a
/// latitude.
#[derive(Serialize, ToSchema)]
#[serde(tag = "type")]
enum FenceGeometry {
    #[schema(title = "Point")]
    Point { coordinates: Vec<f64> },
    #[schema(title = "LineString")]
    LineString { coordinates: Vec<Vec<f64>> },
    #[schema(title = "MultiLineString")]
    MultiLineString { coordinates: Vec<Vec<Vec<f64>>> },
    /// Stored as one MultiPolygon.
    #[schema(title = "GeometryCollection")]
    GeometryCollection { geometries: Vec<FenceArea> },
    #[schema(title = "Polygon")]
    Polygon { coordinates: Vec<Vec<Vec<f64>>> },
    #[schema(title = "MultiPolygon")]
    MultiPolygon {
        coordinates: Vec<Vec<Vec<Vec<f64>>>>,
    },
}

/// A part of a GeometryCollection.
#[derive(Serialize, ToSchema)]
#[serde(tag = "type")]
enum FenceArea {
    #[schema(title = "CollectedPolygon")]
    Polygon { coordinates: Vec<Vec<Vec<f64>>> },
    #[schema(title = "CollectedMultiPolygon")]
    MultiPolygon {
        coordinates: Vec<Vec<Vec<Vec<f64>>>>,
    },
}

/// The settings of a fence.
#[derive(Serialize, ToSchema)]
struct FenceProperties {
    /// The name in alerts; without it, the id.
    name: Option<String>,
    /// Radius of a Point, metres.
    radius_m: Option<f64>,
    /// Distance on both sides of a line, metres.
    buffer_m: Option<f64>,
    /// Only devices that publish to these regions.
    regions: Option<Vec<String>>,
    /// Only devices whose id matches a pattern; `*` stands for any text.
    devices: Option<Vec<String>>,
    /// `geofenceDwell` after so many seconds inside.
    dwell_s: Option<f64>,
    /// A crossing counts after so many fixes in a row.
    min_samples: Option<u32>,
    /// A device leaves only when it is farther outside than this.
    hysteresis_m: Option<f64>,
    /// `deviceOverspeed` above this speed.
    speed_limit_mps: Option<f64>,
    // The newer settings have no types here: fences of release 0.1 may have any values under
    // their names, and clients must be able to read those fences.
    #[serde(flatten)]
    others: HashMap<String, Value>,
}

/// A GeoJSON FeatureCollection (RFC 7946 §3.3).
#[derive(Serialize, ToSchema)]
pub(crate) struct FenceCollection {
    #[schema(schema_with = collection)]
    r#type: String,
    features: Vec<FenceFeature>,
    /// In answers: the same Features.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    data: Option<Vec<FenceFeature>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    meta: Option<FenceCollectionMeta>,
    #[serde(flatten)]
    others: HashMap<String, Value>,
}

/// Only in answers.
#[derive(Serialize, ToSchema)]
struct FenceCollectionMeta {
    /// The `cursor` for the next page; null at the end.
    #[schema(required)]
    cursor: Option<String>,
    /// Rises with each change of the fences. For a tenant, it only differs after each change.
    revision: u64,
}

#[cfg(test)]
fn feature() -> ObjectBuilder {
    one_of(&["Feature"])
}

#[cfg(test)]
fn collection() -> ObjectBuilder {
    one_of(&["FeatureCollection"])
}
