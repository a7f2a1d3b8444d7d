//! Converts GeoJSON Features (RFC 7946) to fences, and reports the place of every error.
//!
//! Places are JSON pointers (RFC 6901) into the input: `/geometry/coordinates/0/17` is vertex 17 of
//! the outer ring. The caller keeps the text of a Feature, which has the unknown properties and the
//! geometry as drawn.

use serde_json::value::RawValue;
use serde_json::{Map, Value};

use crate::antimeridian::{cut_at_180, shorter_way};
use crate::circle::Circle;
use crate::coordinate::Coordinate;
use crate::corridor::Stretch;
use crate::fence::{Fence, FencePart};
use crate::fence_error::{FENCE_ID_BYTES_MAX, FenceError, FenceFault, Result, collect_all};
use crate::fence_list::read_features;
use crate::fence_properties::{Given, read_properties};
use crate::group_members::GroupMembers;
use crate::polygon::Polygon;
use crate::ring::{Edge, RING_VERTICES_MAX, Ring, RingError, first_crossing};

/// Limit of positions in a whole fence; one ring or line may have [`RING_VERTICES_MAX`].
pub const FENCE_VERTICES_MAX: usize = 50_000;
/// Larger coordinates are in metres: no program writes more than a full turn in degrees.
const DEGREES_MAX: f64 = 360.0;

impl Fence {
    /// Parses a Feature. The caller chooses the revision number `rev`.
    ///
    /// # Errors
    ///
    /// The first error, with its place.
    pub fn from_geojson(text: &str, rev: u64) -> Result<Self> {
        Self::from_record(text, rev, true)
    }

    /// Whether a Feature means something else to release 0.1, or nothing.
    #[must_use]
    pub fn is_new_in_kind(text: &str) -> bool {
        let fences = [false, true].map(|extended| Self::from_record(text, 0, extended));
        let [Ok(former), Ok(present)] = fences else {
            return true;
        };
        former != present
    }

    /// Parses a Feature of the log. Without `extended`, release 0.1 has accepted it, and
    /// all replicas must read it as that release does.
    ///
    /// # Errors
    ///
    /// The first error, with its place.
    pub fn from_record(text: &str, rev: u64, extended: bool) -> Result<Self> {
        let value: Value = serde_json::from_str(text)
            .map_err(|error| FenceError::new("", FenceFault::NotJson(error.to_string())))?;
        let Value::Object(feature) = value else {
            return Err(FenceError::new(
                "",
                FenceFault::Expected("a Feature object"),
            ));
        };
        if feature.get("type").is_none_or(|kind| kind != "Feature") {
            return Err(FenceError::new(
                "/type",
                FenceFault::Expected("\"Feature\""),
            ));
        }
        let none = Map::new();
        let properties = match feature.get("properties") {
            None | Some(Value::Null) => &none,
            Some(Value::Object(properties)) => properties,
            Some(_) => {
                return Err(FenceError::new(
                    "/properties",
                    FenceFault::Expected("an object"),
                ));
            }
        };
        let id = id(&feature, properties)?;
        if !extended && id.contains(['/', '+', '#']) {
            return Err(FenceError::new("/id", FenceFault::BadId));
        }
        let name = match properties.get("name") {
            None | Some(Value::Null) => id.clone(),
            Some(Value::String(name)) => name.clone(),
            Some(_) => {
                return Err(FenceError::new(
                    "/properties/name",
                    FenceFault::Expected("a string"),
                ));
            }
        };
        let mut fence = Fence {
            parts: geometry(&feature, properties, extended)?,
            id: id.into(),
            name: name.into(),
            rev,
            min_samples: 1,
            group_members: GroupMembers::of_feature(&feature)?.map(Box::new),
            ..Fence::default()
        };
        read_properties(&mut fence, properties, extended)?;
        Ok(fence)
    }
}

/// Splits a FeatureCollection into the ids and the texts of its Features. All Features must be
/// valid fences.
///
/// # Errors
///
/// The errors, with their places in the collection.
pub fn split_collection(text: &str) -> Result<Vec<(String, String)>> {
    #[derive(serde::Deserialize)]
    struct RawCollection<'a> {
        r#type: String,
        #[serde(borrow)]
        features: Vec<&'a RawValue>,
    }
    let collection: RawCollection<'_> = serde_json::from_str(text)
        .map_err(|error| FenceError::new("", FenceFault::NotJson(error.to_string())))?;
    if collection.r#type != "FeatureCollection" {
        return Err(FenceError::new(
            "/type",
            FenceFault::Expected("\"FeatureCollection\""),
        ));
    }
    let texts = collection.features.iter().map(|one| Ok(one.get().into()));
    let features = read_features(texts, |_, _| Ok(false));
    collect_all(features.map(|feature| feature.map_err(|wrong| *wrong.error)))
}

fn id(feature: &Map<String, Value>, properties: &Map<String, Value>) -> Result<String> {
    let given = |value: Option<&Value>| value.filter(|value| !value.is_null()).cloned();
    let (pointer, value) = match (given(feature.get("id")), given(properties.get("id"))) {
        (Some(id), _) => ("/id", id),
        (None, Some(id)) => ("/properties/id", id),
        (None, None) => {
            return Err(FenceError::new(
                "/id",
                FenceFault::Missing(
                    "set it here or in properties, or name the property that has the id (id_property)",
                ),
            ));
        }
    };
    let id = match value {
        Value::String(id) => id,
        Value::Number(id) => id.to_string(),
        _ => {
            return Err(FenceError::new(
                pointer,
                FenceFault::Expected("a string or a number"),
            ));
        }
    };
    let fits = (1..=FENCE_ID_BYTES_MAX).contains(&id.len()) && !id.contains('\0');
    if fits {
        Ok(id)
    } else {
        Err(FenceError::new(pointer, FenceFault::BadId))
    }
}

/// Reads the radius of a Point or the buffer of a line, in metres.
fn extent_m(properties: &Map<String, Value>, key: &'static str, max: f64) -> Result<f64> {
    let expected = if key == "radius_m" {
        "a Point needs a radius in metres"
    } else {
        "a line needs a buffer in metres"
    };
    let size = Given::of(properties, key).map(|given| given.number(0.01, max));
    size.transpose()?
        .ok_or_else(|| FenceError::new(format!("/properties/{key}"), FenceFault::Missing(expected)))
}

fn geometry(
    feature: &Map<String, Value>,
    properties: &Map<String, Value>,
    extended: bool,
) -> Result<Vec<FencePart>> {
    let Some(Value::Object(geometry)) = feature.get("geometry") else {
        return Err(FenceError::new(
            "/geometry",
            FenceFault::Expected("a geometry object"),
        ));
    };
    let pointer = "/geometry/coordinates";
    let coordinates = geometry.get("coordinates").unwrap_or(&Value::Null);
    let mut positions = 0;
    let parts = match geometry.get("type").and_then(Value::as_str) {
        Some("Point") => {
            let radius_m = extent_m(properties, "radius_m", 20_100_000.0)?;
            vec![FencePart::Circle(Circle {
                center: position(coordinates, pointer)?,
                radius_m,
            })]
        }
        Some("LineString") => stretches(
            coordinates,
            pointer,
            extent_m(properties, "buffer_m", 1e6)?,
            &mut positions,
            extended,
        )?,
        Some("MultiLineString") => {
            let buffer_m = extent_m(properties, "buffer_m", 1e6)?;
            let mut parts = Vec::new();
            for (index, line) in array(coordinates, pointer, "an array of lines")?
                .iter()
                .enumerate()
            {
                parts.extend(stretches(
                    line,
                    &format!("{pointer}/{index}"),
                    buffer_m,
                    &mut positions,
                    extended,
                )?);
            }
            parts
        }
        Some("Polygon") => polygon(coordinates, pointer, &mut positions, !extended)?,
        Some("MultiPolygon") => {
            let is_cut = !extended || touches_180(coordinates);
            let polygons = array(coordinates, pointer, "an array of polygons")?
                .iter()
                .enumerate();
            let parts: Vec<Vec<FencePart>> = polygons
                .map(|(index, part)| {
                    polygon(part, &format!("{pointer}/{index}"), &mut positions, is_cut)
                })
                .collect::<Result<_>>()?;
            parts.into_iter().flatten().collect()
        }
        _ => {
            let kinds = "Polygon, MultiPolygon, Point, LineString or MultiLineString";
            return Err(FenceError::new(
                "/geometry/type",
                FenceFault::Expected(kinds),
            ));
        }
    };
    Ok(parts)
}

/// Whether an edge runs along the meridian of 180°: the program that wrote the file has cut its
/// areas there (RFC 7946 §3.1.9).
fn touches_180(coordinates: &Value) -> bool {
    let Some(values) = coordinates.as_array() else {
        return false;
    };
    match values.first().and_then(Value::as_f64) {
        Some(lon) => lon.abs() == 180.0,
        None => values.iter().any(touches_180),
    }
}

/// `is_cut`: the area was cut at 180°, so it is read as it is drawn.
fn polygon(
    value: &Value,
    pointer: &str,
    positions: &mut usize,
    is_cut: bool,
) -> Result<Vec<FencePart>> {
    let mut lines = Vec::new();
    for (index, ring) in array(value, pointer, "an array of rings")?
        .iter()
        .enumerate()
    {
        lines.push(line(ring, &format!("{pointer}/{index}"), positions)?);
    }
    let sides = if is_cut { None } else { cut_at_180(&lines) };
    let Some(sides) = sides else {
        return Ok(vec![area(lines, pointer)?]);
    };
    let sides = sides.into_iter().filter(|side| !side.is_empty());
    let small: Result<Vec<FencePart>> = sides.map(|side| area(side, pointer)).collect();
    match small {
        Ok(small) if !small.is_empty() => Ok(small),
        _ => {
            // The places of most mistakes are known only in the area as it is drawn.
            area(lines, pointer)?;
            Err(FenceError::new(pointer, FenceFault::Uncut))
        }
    }
}

fn area(lines: Vec<Vec<Coordinate>>, pointer: &str) -> Result<FencePart> {
    let mut rings = Vec::new();
    for (index, line) in lines.into_iter().enumerate() {
        let pointer = format!("{pointer}/{index}");
        let ring = Ring::new(line);
        rings.push(ring.map_err(|error| match error {
            RingError::NotClosed { last } => {
                FenceError::new(format!("{pointer}/{last}"), error.into())
            }
            _ => FenceError::new(pointer, error.into()),
        })?);
    }
    let edges: Vec<Edge> = rings.iter().flat_map(Ring::edges).collect();
    let crossing =
        first_crossing(&edges).map_err(|error| FenceError::new(pointer, error.into()))?;
    if let Some((first, second)) = crossing {
        let place = |mut edge: usize| {
            let ring = rings.iter().position(|ring| {
                let here = ring.edges().count();
                let found = edge < here;
                edge -= if found { 0 } else { here };
                found
            });
            format!("{pointer}/{}/{edge}", ring.unwrap_or(0))
        };
        return Err(FenceError::new(
            place(first),
            FenceFault::SelfCrossing {
                other: place(second),
            },
        ));
    }
    Ok(FencePart::Polygon(Polygon::new(&rings)))
}

/// `extended`: a piece over the meridian of 180° takes the shorter way.
fn stretches(
    value: &Value,
    pointer: &str,
    buffer_m: f64,
    positions: &mut usize,
    extended: bool,
) -> Result<Vec<FencePart>> {
    let line = line(value, pointer, positions)?;
    if line.len() < 2 {
        return Err(FenceError::new(
            pointer,
            FenceFault::Expected("two or more positions"),
        ));
    }
    if line.len() > RING_VERTICES_MAX {
        let fault = FenceFault::TooManyPositions {
            found: line.len(),
            max: RING_VERTICES_MAX,
        };
        return Err(FenceError::new(pointer, fault));
    }
    let pieces = line.windows(2).flat_map(|pair| match extended {
        true => shorter_way(pair[0], pair[1]),
        false => vec![(pair[0], pair[1])],
    });
    let stretch = |(from, to)| FencePart::Stretch(Stretch { from, to, buffer_m });
    Ok(pieces.map(stretch).collect())
}

fn line(value: &Value, pointer: &str, positions: &mut usize) -> Result<Vec<Coordinate>> {
    let values = array(value, pointer, "an array of positions")?;
    *positions += values.len();
    if *positions > FENCE_VERTICES_MAX {
        let fault = FenceFault::TooManyPositions {
            found: *positions,
            max: FENCE_VERTICES_MAX,
        };
        return Err(FenceError::new(pointer, fault));
    }
    let indexed = values.iter().enumerate();
    indexed
        .map(|(index, value)| position_at(value, || format!("{pointer}/{index}")))
        .collect()
}

fn array<'a>(value: &'a Value, pointer: &str, expected: &'static str) -> Result<&'a [Value]> {
    match value {
        Value::Array(values) if !values.is_empty() => Ok(values),
        _ => Err(FenceError::new(pointer, FenceFault::Expected(expected))),
    }
}

fn position(value: &Value, pointer: &str) -> Result<Coordinate> {
    position_at(value, || pointer.to_owned())
}

/// Reads `[longitude, latitude]`, and ignores an altitude after them (RFC 7946 §3.1.1).
fn position_at(value: &Value, pointer: impl Fn() -> String) -> Result<Coordinate> {
    let axis = |index: usize| {
        value
            .as_array()
            .and_then(|axes| axes.get(index))
            .and_then(Value::as_f64)
    };
    let (Some(lon), Some(lat)) = (axis(0), axis(1)) else {
        return Err(FenceError::new(
            pointer(),
            FenceFault::Expected("a position: [longitude, latitude]"),
        ));
    };
    Coordinate::from_degrees(lat, lon).ok_or_else(|| {
        let fault = match lon.abs().max(lat.abs()) > DEGREES_MAX {
            true => FenceFault::Metres { x: lon, y: lat },
            false => FenceFault::OutOfRange { lon, lat },
        };
        FenceError::new(pointer(), fault)
    })
}
