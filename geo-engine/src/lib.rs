//! Geographic computations: fixes in, reports and alerts out.
//!
//! ```text
//! payload ─► decode ─► Fix ─► admit ─► (the log) ─► observe ─► Report, AlertFacts
//!                             leader                 │
//!                                          movement, fence index ─► visits, position cache
//! ```
//!
//! The crate has no I/O, no clock and no randomness, and uses `libm` for all trigonometry. So the
//! same fixes in the same order give the same results on every machine.
#![forbid(unsafe_code)]

mod alert;
mod antimeridian;
mod bounds;
mod bytes;
mod circle;
mod coordinate;
mod corridor;
mod decode;
mod device;
mod device_key;
mod distance;
mod driving;
mod engine;
mod fence;
mod fence_error;
mod fence_error_text;
mod fence_file;
mod fence_index;
mod fence_list;
mod fence_overlap;
mod fence_properties;
mod fence_warnings;
mod fence_zones;
mod fix;
mod geojson;
mod glob;
mod group_members;
mod halt;
mod json_members;
mod json_parts;
mod key_selection;
mod kml;
mod kml_placemarks;
mod motor;
mod movement;
mod notes;
mod overspeed;
mod passage;
mod places;
mod polygon;
mod position_cache;
mod presence;
mod received_parts;
mod receiver;
mod remembered;
mod ring;
mod schedule;
mod speed_rule;
mod status;
mod suppressed;
mod swapped;
mod timestamp;
mod visit;

pub use alert::{AlertFacts, AlertKind, FenceName};
pub use circle::Circle;
pub use coordinate::{Coordinate, UNITS_PER_DEGREE};
pub use corridor::Stretch;
pub use decode::{
    ALARM_BYTES_MAX, ATTRS_BYTES_MAX, DecodeError, FIXES_MAX, FieldMap, FixError, FixFault,
    MappedFix, check_fix, check_place, decode_json, decode_mapped, from_utf16, parse_json,
};
pub use device::{CALLS_FOR_HELP, Hold, StateError, calls_for_help};
pub use device_key::{device_name, key_prefix, tenant_in_region};
pub use distance::{EARTH_RADIUS_M, distance_m};
pub use driving::DrivingRules;
pub use engine::{
    Absence, Class, DeviceRecord, DeviceView, Elapsed, ForwardedPosition, GeoEngine, HOLD_GRACE_MS,
    HOLD_S_MAX, HandoverTarget, Observation, QUIET_M_MAX, QuietZone, Remark, Residence, Travel,
    UnsavedChange, Verdict,
};
pub use fence::Fence;
pub use fence_error::{FENCE_ID_BYTES_MAX, FenceError, FenceFault};
pub use fence_file::{
    change_features, check_coordinate_system, convert_feature, decode_fence_file, read_fence_file,
    with_ids_from,
};
pub use fence_index::{Containing, EVENT_WORK, FENCES_PER_PLACE_MAX, FenceIndex};
pub use fence_list::{WrongFeature, check_feature_size, read_features};
pub use fence_overlap::{FenceOverlap, deepest_overlap};
pub use fence_properties::extended_properties;
pub use fence_warnings::fence_warnings;
pub use fence_zones::{add_offsets, with_offsets};
pub use fix::Fix;
pub use geojson::{FENCE_VERTICES_MAX, split_collection};
pub use glob::matches as glob_matches;
pub use group_members::{GROUP_MEMBERS, GroupMembers};
pub use json_members::JsonMembers;
pub use json_parts::{json_entries, json_items, json_tree_bytes};
pub use key_selection::KeySelection;
pub use kml::{is_kml, kml_features};
pub use movement::{RejectReason, STOP_AFTER_MS, STOP_RADIUS_M, Settings, StopRules};
pub use notes::DecodedNotes;
pub use polygon::Polygon;
pub use position_cache::{Area, AreaPage, Located, PositionCache};
pub use presence::{FixConnection, PresenceRules, PresenceStatus};
pub use received_parts::PART_FIXES_MAX;
pub use receiver::is_standing;
pub use remembered::{IdPage, PAGE_IDS, PAGES_MAX, SentId, alarm_id, position_id};
pub use ring::{
    EDGE_PAIRS_MAX, Edge, RING_VERTICES_MAX, Ring, RingError, TooEntangled, first_crossing,
};
pub use status::Status;
pub use suppressed::Suppressed;
pub use swapped::{swapped_fences, swapped_hint};
pub use timestamp::parse_iso8601_ms;
pub use visit::PendingFenceChange;
