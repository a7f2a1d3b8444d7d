//! The types of the schema. Their members have the names and the meaning of those in the REST API.

use async_graphql::{Enum, InputObject, SimpleObject, scalar};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A number that may be larger than an `Int`, which has 32 bits.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Long(pub(super) i64);

scalar!(
    Long,
    "Long",
    "A whole number of up to 64 bits. Times are epoch milliseconds"
);

/// Where the next page begins
#[derive(SimpleObject, Deserialize)]
#[graphql(rename_fields = "snake_case")]
pub(super) struct Meta {
    /// The argument `cursor` for the next page; null at the end
    pub(super) cursor: Option<String>,
    /// With the order OLDEST: a cursor that continues after this answer, also at the end
    pub(super) next: Option<String>,
    /// Time from which the event logs are complete; null if they have all events
    pub(super) log_since: Option<Long>,
    /// Probable mistake in the arguments, such as latitude before longitude
    pub(super) hint: Option<String>,
}

/// One reported position
#[derive(SimpleObject, Deserialize)]
#[graphql(rename_fields = "snake_case")]
pub(super) struct Fix {
    ts: Long,
    lat: f64,
    lon: f64,
    speed_mps: Option<f64>,
    course_deg: Option<f64>,
    accuracy_m: Option<f64>,
    alt_m: Option<f64>,
    battery_pct: Option<f64>,
    odometer_m: Option<f64>,
    ignition: Option<bool>,
    alarm: Option<String>,
    attrs: Option<Value>,
}

/// The last position of a device
#[derive(SimpleObject, Deserialize)]
#[graphql(rename_fields = "snake_case")]
pub(super) struct Position {
    device: String,
    region: String,
    #[serde(flatten)]
    #[graphql(flatten)]
    fix: Fix,
    /// Distance from the requested point
    distance_m: Option<f64>,
}

#[derive(SimpleObject, Deserialize)]
pub(super) struct PositionPage {
    data: Vec<Position>,
    meta: Meta,
}

/// A position that passed the movement filter
#[derive(SimpleObject, Deserialize)]
#[graphql(rename_fields = "snake_case")]
pub(super) struct ReportedPosition {
    event_id: String,
    device: String,
    region: String,
    shard: String,
    offset: Long,
    #[serde(flatten)]
    #[graphql(flatten)]
    fix: Fix,
    received_ts: Long,
    /// Distance from the last reported position
    distance_m: Option<f64>,
    speed_calc_mps: Option<f64>,
    odometer_calc_m: Option<f64>,
    /// Ids of the fences in which the device is
    fences: Vec<String>,
    /// Fixes that were filtered out since the last report
    suppressed: Long,
    /// Whether the device had sent a newer position before
    late: bool,
}

#[derive(SimpleObject, Deserialize)]
pub(super) struct Track {
    data: Vec<ReportedPosition>,
    meta: Meta,
}

/// A device with its state
#[derive(SimpleObject, Deserialize)]
#[graphql(rename_fields = "snake_case")]
pub(super) struct Device {
    device: String,
    region: String,
    /// online, offline or inactive
    state: String,
    /// moving or parked
    motion: String,
    /// Time at which the device arrived at its position
    since: Long,
    /// Time of the last message
    heard: Long,
    /// Seconds since the last message
    age_s: Long,
    /// Ids of the fences in which the device is
    fences: Vec<String>,
    odometer_m: Option<f64>,
    /// Whether the device has to wait before it publishes again
    throttled: bool,
    position: Fix,
}

#[derive(SimpleObject, Deserialize)]
pub(super) struct DevicePage {
    pub(super) data: Vec<Device>,
    pub(super) meta: Meta,
}

/// A fence as GeoJSON
#[derive(SimpleObject)]
pub(super) struct Fence {
    pub(super) id: String,
    /// Revision of the last change
    pub(super) rev: Long,
    /// The GeoJSON Feature
    pub(super) feature: Value,
}

#[derive(SimpleObject)]
pub(super) struct FencePage {
    pub(super) data: Vec<Fence>,
    pub(super) meta: Meta,
}

/// A message of the subscription to fences. It has one of keep, fence and removed
#[derive(SimpleObject)]
pub(super) struct FenceChange {
    /// Revision of the list of fences
    pub(super) revision: Long,
    /// First message: ids of the present fences, which follow. Forget all others
    pub(super) keep: Option<Vec<String>>,
    /// A present fence, or one that was added or changed
    pub(super) fence: Option<Fence>,
    /// Id of a fence that was removed
    pub(super) removed: Option<String>,
}

/// The fence of an alert, as it was at that time
#[derive(SimpleObject, Deserialize)]
pub(super) struct AlertFence {
    id: String,
    name: String,
    rev: Long,
}

/// The acknowledgement of an alert by a dispatcher
#[derive(SimpleObject, Deserialize)]
#[graphql(rename_fields = "snake_case")]
pub(super) struct Acknowledged {
    /// The user; null if the API asked for no sign-in
    by: Option<String>,
    at_ms: Long,
}

/// An alert
#[derive(SimpleObject, Deserialize)]
#[graphql(rename_fields = "snake_case")]
pub(super) struct Alert {
    event_id: String,
    /// Such as geofenceEnter
    #[serde(rename = "type")]
    #[graphql(name = "type")]
    kind: String,
    ts: Long,
    device: String,
    region: String,
    shard: String,
    offset: Long,
    fence: Option<AlertFence>,
    position: Option<Fix>,
    previous: Option<Fix>,
    dwell_ms: Option<Long>,
    limit_mps: Option<f64>,
    value_mps: Option<f64>,
    reason: Option<String>,
    received_ts: Long,
    /// Null if the alert is open
    acknowledged: Option<Acknowledged>,
}

#[derive(SimpleObject, Deserialize)]
pub(super) struct AlertPage {
    data: Vec<Alert>,
    meta: Meta,
}

/// A fence that was stored
#[derive(SimpleObject)]
pub(super) struct StoredFence {
    /// The new revision of the fence
    pub(super) rev: Long,
    /// Properties without effect, such as misspelt ones
    pub(super) warnings: Vec<String>,
}

/// Fences that were stored
#[derive(SimpleObject)]
pub(super) struct StoredFences {
    /// Number of fences in the request
    pub(super) fences: Long,
    /// Properties without effect, such as misspelt ones
    pub(super) warnings: Vec<String>,
}

/// Needs exactly one of near, bbox and fence
#[derive(InputObject, Serialize)]
#[graphql(rename_fields = "snake_case")]
pub(super) struct PositionFilter {
    /// Longitude and latitude. Without radius_m: the nearest devices, in one answer
    near: Option<Vec<f64>>,
    /// With near: all devices within this distance
    radius_m: Option<f64>,
    /// West, south, east, north
    bbox: Option<Vec<f64>>,
    /// Id of a fence
    fence: Option<String>,
    /// With bbox or fence: devices with a fix of this time or later
    since: Option<String>,
}

#[derive(InputObject, Serialize)]
pub(super) struct DeviceFilter {
    /// A part of the id
    q: Option<String>,
    region: Option<String>,
    /// Id of a fence in which the device is
    fence: Option<String>,
    /// online, offline, inactive, moving or parked
    state: Option<String>,
}

/// Times are epoch milliseconds or seconds, or RFC 3339
#[derive(InputObject, Serialize)]
pub(super) struct TrackFilter {
    /// Required if devices of different regions have the same id
    region: Option<String>,
    since: Option<String>,
    until: Option<String>,
}

/// Times are epoch milliseconds or seconds, or RFC 3339
#[derive(InputObject, Serialize)]
pub(super) struct AlertFilter {
    device: Option<String>,
    region: Option<String>,
    /// Id of a fence
    fence: Option<String>,
    /// Such as geofenceEnter
    #[serde(rename = "type")]
    #[graphql(name = "type")]
    kind: Option<String>,
    /// false: only open alerts
    acknowledged: Option<bool>,
    since: Option<String>,
    until: Option<String>,
}

/// The order of events from the event logs
#[derive(Enum, Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Order {
    Newest,
    Oldest,
}
