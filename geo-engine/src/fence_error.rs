//! The errors in a fence, with their places as JSON pointers (RFC 6901).

use crate::ring::{RingError, TooEntangled};

/// Limit of a fence id, in bytes.
pub const FENCE_ID_BYTES_MAX: usize = 128;
/// Limit of [`FenceError::more`].
pub(crate) const MORE_MAX: usize = 20;

/// An error in a fence, with its place.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[error("{}{fault}", prefix(.pointer))]
pub struct FenceError {
    /// JSON pointer to the error.
    pub pointer: String,
    /// The error.
    pub fault: FenceFault,
    /// Some of the further errors in other fences of the file.
    pub more: Vec<FenceError>,
}

/// The kind of an error in a fence.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages are the documentation")]
pub enum FenceFault {
    #[error("not JSON: {0}")]
    NotJson(String),
    #[error("not KML: {0}")]
    NotKml(String),
    #[error("this is a KMZ archive: export the map as KML, or unpack the file doc.kml from it")]
    Archive,
    #[error("the encoding is not UTF-8 or UTF-16: save the file as UTF-8")]
    Encoding,
    #[error("the file has no areas: it is XML without a Placemark, and fences are KML or GeoJSON")]
    NoPlacemark,
    #[error("the file has only a link to a map: export the map itself, without the network link")]
    OnlyLink,
    #[error("expected {0}")]
    Expected(&'static str),
    #[error("missing: {0}")]
    Missing(&'static str),
    #[error(
        "latitude {lat} or longitude {lon} is out of range; positions are [longitude, latitude]"
    )]
    OutOfRange { lon: f64, lat: f64 },
    #[error("{x}, {y} seem to be metres: export the file as WGS 84 (EPSG:4326)")]
    Metres { x: f64, y: f64 },
    #[error("{value} is not between {min} and {max}")]
    NotBetween { value: f64, min: f64, max: f64 },
    #[error(transparent)]
    Ring(#[from] RingError),
    #[error(transparent)]
    Entangled(#[from] TooEntangled),
    #[error("the edge that begins here crosses the edge that begins at {other}")]
    SelfCrossing { other: String },
    #[error("too many positions: {found}; the limit is {max}")]
    TooManyPositions { found: usize, max: usize },
    #[error(
        "too many values: they need more than {max_mib} MiB of memory, the limit of one fence; \
         remove positions or properties"
    )]
    TooManyValues { max_mib: usize },
    #[error("an id must have 1 to {FENCE_ID_BYTES_MAX} bytes, and no NUL")]
    BadId,
    #[error("unsupported coordinate system {0}: export the file as WGS 84 (EPSG:4326)")]
    OtherCoordinates(String),
    #[error("the area crosses the meridian of 180°, and can only be read if it is cut there")]
    Uncut,
    #[error("{other} has the same id {id:?}")]
    SameId { id: String, other: String },
}

impl FenceError {
    pub(crate) fn new(pointer: impl Into<String>, fault: FenceFault) -> Self {
        FenceError {
            pointer: pointer.into(),
            fault,
            more: Vec::new(),
        }
    }
}

/// The start of a message about an error at `pointer`. An error of the whole text has no place.
fn prefix(pointer: &str) -> String {
    match pointer {
        "" => String::new(),
        pointer => format!("{pointer}: "),
    }
}

pub(crate) type Result<T> = std::result::Result<T, FenceError>;

/// Returns all items, or the first error with those after it.
pub(crate) fn collect_all<T>(mut items: impl Iterator<Item = Result<T>>) -> Result<Vec<T>> {
    let collected: Result<Vec<T>> = items.by_ref().collect();
    collected.map_err(|first| FenceError {
        more: items.filter_map(Result::err).take(MORE_MAX).collect(),
        ..first
    })
}
