//! Converts fence files of other programs into the input of [`crate::Fence::from_geojson`].
//!
//! Rejects a file in another coordinate system, because its areas would be read as different ones.

use std::borrow::Cow;

use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::decode::{from_utf16, is_long_integer, switch_of};
use crate::fence_error::{FenceError, FenceFault, MORE_MAX, collect_all};
use crate::fence_properties::{Form, PROPERTIES};
use crate::json_members::JsonMembers;
use crate::kml;

/// The text of a Feature or a FeatureCollection, also from a KML file: in UTF-8, without a byte
/// order mark, with a MultiPolygon for each GeometryCollection of areas, and with numbers where a
/// fence has numbers. Text that is no JSON is returned unchanged, so that the next parser reports
/// the error.
///
/// # Errors
///
/// The errors, with their places.
pub fn read_fence_file(file: &[u8]) -> Result<Cow<'_, str>, FenceError> {
    let mut text = decode_fence_file(file)?;
    if kml::is_kml(&text) {
        text = Cow::Owned(kml::to_geojson(&text)?);
    }
    if has_text_for_number(&text) {
        let changed = change_features(&text, |feature, _| read_numbers(feature));
        text = changed.map_or(text, Cow::Owned);
    }
    if !["\"crs\"", "\"GeometryCollection\""]
        .iter()
        .any(|word| text.contains(word))
    {
        return Ok(text);
    }
    if let Ok(file) = JsonMembers::read(&text) {
        let system = serde_json::from_str(file.get("crs").unwrap_or("null"));
        check_coordinate_system(&system.unwrap_or_default())?;
    }
    let changed = try_change_features(&text, join_areas)?;
    Ok(changed.map_or(text, Cow::Owned))
}

/// Makes the changes of [`read_fence_file`] and [`with_ids_from`] in the Feature at `place`.
/// Returns whether there were any.
///
/// # Errors
///
/// The first error, with its place.
pub fn convert_feature(
    feature: &mut JsonMembers<'_>,
    place: &str,
    id_property: Option<&str>,
) -> Result<bool, FenceError> {
    let has_texts = feature.get("properties").is_some_and(has_text_for_number);
    let is_changed = (has_texts && read_numbers(feature)) | join_areas(feature, place)?;
    match id_property {
        Some(property) => set_id(feature, place, property).map(|()| true),
        None => Ok(is_changed),
    }
}

/// Whether a member that a fence has as a number or a truth value may be a text: most files need no
/// change. Coordinates have no colons, so this takes little time.
fn has_text_for_number(text: &str) -> bool {
    text.match_indices(':').any(|(colon, _)| {
        let name = text[..colon].trim_end().strip_suffix('"');
        let is_known = |name: &str| {
            let mut known = PROPERTIES.iter();
            known.any(|known| !matches!(known.form, Form::Other(_)) && name.ends_with(known.name))
        };
        text[colon + 1..].trim_start().starts_with('"') && name.is_some_and(is_known)
    })
}

/// Replaces texts by the numbers that they contain: programs export a column of texts as such.
/// Returns whether the Feature was changed.
///
/// This is done before a fence is stored, and not when it is read from the log: nodes of
/// release 0.1 refuse such texts, and must read the same fence.
fn read_numbers(feature: &mut JsonMembers<'_>) -> bool {
    feature.change("properties", |properties| {
        let mut properties = JsonMembers::read(properties).ok()?;
        let mut is_changed = false;
        for property in PROPERTIES {
            is_changed |= match property.form {
                Form::Number(_) => properties.change(property.name, number_in),
                Form::Switch => properties.change(property.name, switch_in),
                Form::Other(_) => false,
            };
        }
        is_changed.then(|| properties.to_string())
    })
}

/// The truth value in a text, as JSON.
fn switch_in(text: &str) -> Option<String> {
    let text: Value = serde_json::from_str(text).ok()?;
    let is_on = switch_of(&text).filter(|_| text.is_string());
    is_on.map(|is_on| is_on.to_string())
}

/// The number in a text, as JSON. An empty text is that of a cell without a value.
fn number_in(text: &str) -> Option<String> {
    let text: String = serde_json::from_str(text).ok()?;
    let text = text.trim();
    if text.is_empty() {
        return Some("null".to_owned());
    }
    let number: f64 = text.parse().ok()?;
    // The shortest form, without a fraction for an integer.
    number.is_finite().then(|| number.to_string())
}

/// Sets the ids of a Feature or a FeatureCollection from a property of each Feature, for files
/// without ids. Text that is no JSON is returned unchanged, so that the next parser reports the
/// error.
///
/// # Errors
///
/// If a Feature has no such property, or its value is no string or number.
pub fn with_ids_from(text: &str, property: &str) -> Result<String, FenceError> {
    let changed = try_change_features(text, |feature, place| {
        set_id(feature, place, property).map(|()| true)
    })?;
    Ok(changed.unwrap_or_else(|| text.to_owned()))
}

fn set_id(feature: &mut JsonMembers<'_>, place: &str, property: &str) -> Result<(), FenceError> {
    let properties = feature.get("properties");
    let properties = properties.and_then(|text| JsonMembers::read(text).ok());
    let id = properties.and_then(|properties| as_id(properties.get(property)?));
    let id = id.ok_or_else(|| {
        FenceError::new(
            format!("{place}/properties/{property}"),
            FenceFault::Missing("each fence needs its id there, a string or a number"),
        )
    })?;
    feature.set("id", id);
    Ok(())
}

/// The text of a property as that of an id; `None` if it is no string or number. A long integer
/// becomes a string, because it would lose digits as a number.
fn as_id(property: &str) -> Option<String> {
    let value: Value = serde_json::from_str(property).ok()?;
    match value {
        Value::Number(_) if is_long_integer(property) => Some(format!("\"{property}\"")),
        Value::Number(_) | Value::String(_) => Some(property.to_owned()),
        _ => None,
    }
}

/// Changes the Features of a file: a FeatureCollection, or a single Feature. `change` gets the
/// members of each Feature and its place in the file, and returns whether it has changed them.
///
/// Returns `None` if nothing was changed. Text that is no JSON and Features that are no objects are
/// left for the next parser, which reports them.
#[must_use]
pub fn change_features(
    text: &str,
    mut change: impl FnMut(&mut JsonMembers<'_>, &str) -> bool,
) -> Option<String> {
    let mut file = JsonMembers::read(text).ok()?;
    let is_list = |features: &str| features.starts_with('[');
    if !file.get("features").is_some_and(is_list) {
        return change(&mut file, "").then(|| file.to_string());
    }
    let is_changed = file.change("features", |features| change_list(features, change));
    is_changed.then(|| file.to_string())
}

/// Changes the Features of a list; see [`change_features`].
fn change_list(
    features: &str,
    mut change: impl FnMut(&mut JsonMembers<'_>, &str) -> bool,
) -> Option<String> {
    let features: Vec<&RawValue> = serde_json::from_str(features).ok()?;
    let mut is_changed = false;
    let mut texts = Vec::with_capacity(features.len());
    for (at, feature) in features.into_iter().enumerate() {
        let mut text = Cow::Borrowed(feature.get());
        if let Ok(mut members) = JsonMembers::read(feature.get())
            && change(&mut members, &format!("/features/{at}"))
        {
            is_changed = true;
            text = Cow::Owned(members.to_string());
        }
        texts.push(text);
    }
    is_changed.then(|| format!("[{}]", texts.join(",")))
}

/// The same as [`change_features`] for a change that can fail.
fn try_change_features(
    text: &str,
    change: impl Fn(&mut JsonMembers<'_>, &str) -> Result<bool, FenceError>,
) -> Result<Option<String>, FenceError> {
    let mut errors: Vec<Result<(), FenceError>> = Vec::new();
    let changed = change_features(text, |feature, place| {
        change(feature, place).unwrap_or_else(|error| {
            if errors.len() <= MORE_MAX {
                errors.push(Err(error));
            }
            false
        })
    });
    collect_all(errors.into_iter())?;
    Ok(changed)
}

/// Decodes UTF-8 or UTF-16.
///
/// # Errors
///
/// The file is an archive, or has another encoding.
pub fn decode_fence_file(file: &[u8]) -> Result<Cow<'_, str>, FenceError> {
    if file.starts_with(b"PK\x03\x04") {
        return Err(FenceError::new("", FenceFault::Archive));
    }
    if let Some(text) = from_utf16(file) {
        return Ok(Cow::Owned(text));
    }
    let text = file.strip_prefix(b"\xef\xbb\xbf").unwrap_or(file);
    let text = std::str::from_utf8(text).map(Cow::Borrowed);
    text.map_err(|_| FenceError::new("", FenceFault::Encoding))
}

/// GeoJSON from before RFC 7946 may name another coordinate system than WGS 84.
///
/// # Errors
///
/// `system`, the member `crs` of a file, names another one.
pub fn check_coordinate_system(system: &Value) -> Result<(), FenceError> {
    let Some(name) = system["properties"]["name"].as_str() else {
        return Ok(());
    };
    if name.ends_with("CRS84") || name.ends_with(":4326") {
        return Ok(());
    }
    let fault = FenceFault::OtherCoordinates(name.to_owned());
    Err(FenceError::new("/crs/properties/name", fault))
}

/// A geometry, with the texts of its coordinates.
#[derive(Deserialize)]
struct Geometry<'a> {
    #[serde(default)]
    r#type: String,
    #[serde(borrow)]
    coordinates: Option<&'a RawValue>,
    #[serde(borrow, default)]
    geometries: Vec<Geometry<'a>>,
}

/// Makes one MultiPolygon of a GeometryCollection. Returns whether the Feature was changed.
fn join_areas(feature: &mut JsonMembers<'_>, place: &str) -> Result<bool, FenceError> {
    let geometry = feature
        .get("geometry")
        .filter(|text| text.contains("\"GeometryCollection\""));
    let joined = geometry.map(|geometry| joined(geometry, &format!("{place}/geometry")));
    let Some(joined) = joined.transpose()?.flatten() else {
        return Ok(false);
    };
    feature.set("geometry", joined);
    Ok(true)
}

/// The MultiPolygon with the areas of a GeometryCollection; `None` for any other geometry.
fn joined(geometry: &str, place: &str) -> Result<Option<String>, FenceError> {
    // The next parser reports a geometry that cannot be read.
    let collection: Option<Geometry<'_>> = serde_json::from_str(geometry).ok();
    let collection = collection.filter(|geometry| geometry.r#type == "GeometryCollection");
    let Some(collection) = collection else {
        return Ok(None);
    };
    let mut polygons = Vec::new();
    join(&collection, place, &mut polygons)?;
    let polygons = polygons.join(",");
    Ok(Some(format!(
        r#"{{"type":"MultiPolygon","coordinates":[{polygons}]}}"#
    )))
}

/// Adds the areas of a GeometryCollection to `polygons`, as the texts of their coordinates.
fn join<'a>(
    collection: &Geometry<'a>,
    place: &str,
    polygons: &mut Vec<&'a str>,
) -> Result<(), FenceError> {
    for (at, member) in collection.geometries.iter().enumerate() {
        let place = format!("{place}/geometries/{at}");
        if member.r#type == "GeometryCollection" {
            join(member, &place, polygons)?;
            continue;
        }
        let coordinates = member.coordinates.map(RawValue::get).unwrap_or_default();
        let parts: Option<Vec<&RawValue>> = serde_json::from_str(coordinates).ok();
        match (&*member.r#type, parts) {
            ("Polygon", Some(_)) => polygons.push(coordinates),
            ("MultiPolygon", Some(parts)) => {
                polygons.extend(parts.into_iter().map(RawValue::get));
            }
            _ => {
                let fault = FenceFault::Expected("an area: Polygon or MultiPolygon");
                return Err(FenceError::new(place, fault));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::split_collection;

    const ZONE: &str = r#"{"type":"FeatureCollection","features":[{"type":"Feature","id":"a","properties":{},"geometry":
        {"type":"Polygon","coordinates":[[[24.9,60.1],[24.91,60.1],[24.91,60.11],[24.9,60.1]]]}}]}"#;

    fn wide(read: fn(u16) -> [u8; 2]) -> Vec<u8> {
        let units = std::iter::once(0xfeff).chain(ZONE.encode_utf16());
        units.flat_map(read).collect()
    }

    #[test]
    fn a_file_is_the_same_in_every_encoding() {
        let with_mark = format!("\u{feff}{ZONE}").into_bytes();
        let files = [
            ZONE.as_bytes().to_vec(),
            with_mark,
            wide(u16::to_le_bytes),
            wide(u16::to_be_bytes),
        ];
        for file in files {
            assert_eq!(read_fence_file(&file).unwrap(), ZONE);
        }
        assert!(read_fence_file(b"\xe4").is_err());
    }

    #[test]
    fn a_property_can_be_the_id() {
        let named = ZONE.replace(r#""properties":{}"#, r#""properties":{"zone":7}"#);
        let text = with_ids_from(&named, "zone").unwrap();
        assert_eq!(split_collection(&text).unwrap()[0].0, "7");
        let error = with_ids_from(&named, "name").unwrap_err();
        assert_eq!(error.pointer, "/features/0/properties/name");
    }

    #[test]
    fn the_areas_of_a_collection_are_one_fence() {
        let area = |lon: f64| json!({ "type": "Polygon", "coordinates": [[[lon, 60.0], [lon + 0.1, 60.0], [lon, 60.1], [lon, 60.0]]] });
        let file = |second: Value| {
            let geometry =
                json!({ "type": "GeometryCollection", "geometries": [area(24.0), second] });
            let feature =
                json!({ "type": "Feature", "id": "a", "properties": {}, "geometry": geometry });
            json!({ "type": "FeatureCollection", "features": [feature] }).to_string()
        };
        let good = file(area(25.0));
        let text = read_fence_file(good.as_bytes()).unwrap();
        assert_eq!(split_collection(&text).unwrap().len(), 1);
        let line = file(json!({ "type": "LineString", "coordinates": [[1, 2], [3, 4]] }));
        let error = read_fence_file(line.as_bytes()).unwrap_err();
        assert_eq!(error.pointer, "/features/0/geometry/geometries/1");
    }

    #[test]
    fn numbers_keep_all_their_digits() {
        let area = r#"{"type":"Polygon","coordinates":[[[24.123456789123456789,60],[25,60],[24,61],[24.123456789123456789,60]]]}"#;
        let feature = format!(
            r#"{{"type":"Feature","properties":{{"account":89445012345678901234}},
                "geometry":{{"type":"GeometryCollection","geometries":[{area}]}}}}"#
        );
        let collection = format!(r#"{{"type":"FeatureCollection","features":[{feature}]}}"#);
        for file in [&feature, &collection] {
            let text = read_fence_file(file.as_bytes()).unwrap();
            let text = with_ids_from(&text, "account").unwrap();
            for part in [
                r#""id":"89445012345678901234""#,
                r#""account":89445012345678901234"#,
                r#""type":"MultiPolygon","coordinates":[[[[24.123456789123456789,60]"#,
            ] {
                assert!(text.contains(part), "{part}: {text}");
            }
        }
    }

    #[test]
    fn the_errors_of_all_fences_are_returned() {
        let line = json!({ "type": "LineString", "coordinates": [[1, 2], [3, 4]] });
        let lines = json!({ "type": "GeometryCollection", "geometries": [line] });
        let point = json!({ "type": "Point", "coordinates": [1, 2] });
        let file = |geometry: &Value| {
            let feature = |id: &str| json!({ "type": "Feature", "id": id, "properties": { "radius_m": 5 }, "geometry": geometry });
            let features = ["a", "a", "b", "a"].map(feature);
            json!({ "type": "FeatureCollection", "features": features }).to_string()
        };
        let places = |error: FenceError| -> Vec<String> {
            let errors = std::iter::once(&error).chain(&error.more);
            let places = errors.map(|error| error.pointer.replace("/features/", ""));
            places.collect()
        };
        let unread = read_fence_file(file(&lines).as_bytes()).unwrap_err();
        let expected = [0, 1, 2, 3].map(|at| format!("{at}/geometry/geometries/0"));
        assert_eq!(places(unread), expected);
        let unnamed = with_ids_from(&file(&point), "zone").unwrap_err();
        let expected = [0, 1, 2, 3].map(|at| format!("{at}/properties/zone"));
        assert_eq!(places(unnamed), expected);
        let repeated = split_collection(&file(&point)).unwrap_err();
        assert_eq!(places(repeated), ["1", "3"]);
    }

    #[test]
    fn another_coordinate_system_is_refused_with_the_one_that_is_read() {
        let metres = r#"{"type":"FeatureCollection","crs":{"type":"name","properties":{"name":"urn:ogc:def:crs:EPSG::3857"}},"features":[]}"#;
        let error = read_fence_file(metres.as_bytes()).unwrap_err().to_string();
        assert!(
            error.contains("EPSG::3857") && error.contains("EPSG:4326"),
            "{error}"
        );
    }
    #[test]
    fn numbers_as_texts_are_numbers_in_the_stored_fence() {
        let file = |properties: &Value| {
            let feature = json!({
                "type": "Feature", "id": "a", "properties": properties,
                "geometry": { "type": "Point", "coordinates": [24.9, 60.1] },
            });
            let collection = json!({ "type": "FeatureCollection", "features": [feature] });
            [feature, collection].map(|file| file.to_string())
        };
        let texts = json!({
            "radius_m": "300", "buffer_m": " 0.5 ", "dwell_s": "60.0", "confirm_s": "+5",
            "min_samples": "3.0", "hysteresis_m": "", "max_accuracy_m": "1e2",
            "crossed_within_m": "20", "speed_limit_mps": "13.9", "speed_limit_after_s": "10",
            "announce": "True", "name": "12", "account": "007",
        });
        let numbers = json!({
            "radius_m": 300, "buffer_m": 0.5, "dwell_s": 60, "confirm_s": 5,
            "min_samples": 3, "hysteresis_m": null, "max_accuracy_m": 100,
            "crossed_within_m": 20, "speed_limit_mps": 13.9, "speed_limit_after_s": 10,
            "announce": true, "name": "12", "account": "007",
        });
        for (file, expected) in file(&texts).iter().zip(file(&numbers)) {
            let text = read_fence_file(file.as_bytes()).unwrap();
            let read: Value = serde_json::from_str(&text).unwrap();
            assert_eq!(read, serde_json::from_str::<Value>(&expected).unwrap());
        }
        for wrong in ["far", "NaN", "300 m", "1,5"] {
            let [_, file] = file(&json!({ "radius_m": wrong }));
            let text = read_fence_file(file.as_bytes()).unwrap();
            let error = split_collection(&text).unwrap_err();
            assert_eq!(error.pointer, "/features/0/properties/radius_m", "{wrong}");
        }
    }
}
