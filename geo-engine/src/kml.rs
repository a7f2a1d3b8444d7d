//! KML files, as Google My Maps and Google Earth write them, converted to GeoJSON.
//!
//! `KML ─► **GeoJSON text** ─► fence file ─► fences`. Each Placemark becomes a Feature. Its id is
//! the attribute `id`, or else its name: My Maps writes no ids.

use serde_json::{Map, Value, json};

use crate::fence_error::{FenceError, FenceFault, collect_all};
use crate::kml_placemarks::{KmlElement, Placemarks};

/// Limit of geometries in geometries.
const DEPTH_MAX: usize = 16;

/// Converts the Placemarks of a document into the text of a FeatureCollection.
///
/// # Errors
///
/// The text is not XML, or a geometry cannot be read.
pub(crate) fn to_geojson(text: &str) -> Result<String, FenceError> {
    let features = collect_all(kml_features(text))?.join(",");
    Ok(format!(
        r#"{{"features":[{features}],"type":"FeatureCollection"}}"#
    ))
}

/// Whether the text of a file of fences is XML instead of JSON.
#[must_use]
pub fn is_kml(text: &str) -> bool {
    text.trim_start().starts_with('<')
}

/// The Placemarks of a document as the texts of Features. A mistake in the XML is the last item.
pub fn kml_features(text: &str) -> impl Iterator<Item = Result<String, FenceError>> {
    let mut placemarks = Some(Placemarks::new(text));
    (0_usize..).map_while(move |at| {
        let place = format!("/features/{at}");
        let placemark = placemarks.as_mut()?.read(&place).transpose()?;
        if placemark.is_err() {
            placemarks = None;
        }
        Some(placemark.and_then(|placemark| Ok(feature(&placemark, &place)?.to_string())))
    })
}

fn child<'a>(node: &'a KmlElement, name: &str) -> Option<&'a KmlElement> {
    node.children.iter().find(|child| child.tag == name)
}

fn text_of(node: &KmlElement, name: &str) -> Option<String> {
    own_text(child(node, name)?)
}

fn own_text(node: &KmlElement) -> Option<String> {
    let text = node.text.trim();
    (!text.is_empty()).then(|| text.to_owned())
}

fn feature(placemark: &KmlElement, place: &str) -> Result<Value, FenceError> {
    let name = text_of(placemark, "name");
    let id = placemark.label.clone();
    let geometry = placemark
        .children
        .iter()
        .find_map(|child| geometry(child, place, 0).transpose())
        .transpose()?;
    let mut properties = properties(placemark);
    if let Some(name) = &name {
        properties.insert("name".to_owned(), name.clone().into());
    }
    Ok(json!({
        "type": "Feature",
        "id": id.or(name),
        "properties": properties,
        "geometry": geometry,
    }))
}

fn descendants(node: &KmlElement) -> Vec<&KmlElement> {
    let below = node.children.iter().flat_map(descendants);
    std::iter::once(node).chain(below).collect()
}

/// The extra columns: `Data` of My Maps, and `SimpleData` of QGIS and Google Earth. Their values
/// are texts, also where a fence needs a number, a list or an object.
fn properties(placemark: &KmlElement) -> Map<String, Value> {
    let columns = child(placemark, "ExtendedData").into_iter();
    let columns = columns.flat_map(descendants);
    let property = |node: &KmlElement| {
        let value = match &*node.tag {
            "Data" => text_of(node, "value")?,
            "SimpleData" => own_text(node)?,
            _ => return None,
        };
        let column = node.label.as_deref()?;
        let typed: Option<Value> = serde_json::from_str(&value).ok();
        // The name of a fence is a text, also if it is 12.
        let is_typed = |typed: &Value| column != "name" && !typed.is_string() && !typed.is_null();
        let value = typed.filter(is_typed).unwrap_or_else(|| value.into());
        Some((column.to_owned(), value))
    };
    columns.filter_map(property).collect()
}

/// `None` for an element that is not a geometry.
fn geometry(node: &KmlElement, place: &str, depth: usize) -> Result<Option<Value>, FenceError> {
    if depth > DEPTH_MAX {
        return Err(unreadable(place, "fewer levels of MultiGeometry"));
    }
    let ring = |boundary: &KmlElement| match child(boundary, "LinearRing") {
        Some(ring) => positions(ring, place),
        None => Err(unreadable(place, "a LinearRing")),
    };
    Ok(Some(match &*node.tag {
        "Point" => {
            let position = positions(node, place)?.into_iter().next();
            json!({ "type": "Point", "coordinates": position })
        }
        "LineString" => json!({ "type": "LineString", "coordinates": positions(node, place)? }),
        "Polygon" => {
            let boundary =
                |name: &'static str| node.children.iter().filter(move |child| child.tag == name);
            let boundaries = boundary("outerBoundaryIs").chain(boundary("innerBoundaryIs"));
            let rings: Result<Vec<Vec<Value>>, FenceError> = boundaries.map(ring).collect();
            json!({ "type": "Polygon", "coordinates": rings? })
        }
        "MultiGeometry" => {
            let members = node
                .children
                .iter()
                .filter_map(|child| geometry(child, place, depth + 1).transpose());
            let members: Result<Vec<Value>, FenceError> = members.collect();
            json!({ "type": "GeometryCollection", "geometries": members? })
        }
        _ => return Ok(None),
    }))
}

/// `longitude,latitude[,altitude]`, separated by white space.
fn positions(node: &KmlElement, place: &str) -> Result<Vec<Value>, FenceError> {
    let text = text_of(node, "coordinates").unwrap_or_default();
    let position = |tuple: &str| {
        let mut numbers = tuple.split(',').map(|number| number.trim().parse::<f64>());
        match (numbers.next(), numbers.next()) {
            (Some(Ok(lon)), Some(Ok(lat))) => Ok(json!([lon, lat])),
            _ => Err(unreadable(place, "coordinates such as 24.94,60.17")),
        }
    };
    text.split_whitespace().map(position).collect()
}

fn unreadable(place: &str, expected: &'static str) -> FenceError {
    FenceError::new(format!("{place}/geometry"), FenceFault::Expected(expected))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{read_fence_file, split_collection};

    const RING: &str = "24.9,60.1,0 24.91,60.1,0 24.91,60.11,0 24.9,60.1,0";

    fn read(placemarks: &str) -> Result<Vec<(String, String)>, String> {
        let file = format!(
            r#"<?xml version="1.0" encoding="UTF-8"?>
            <kml xmlns="http://www.opengis.net/kml/2.2"><Document><name>Map</name><Folder>
            {placemarks}</Folder></Document></kml>"#
        );
        let text = read_fence_file(file.as_bytes()).map_err(|error| error.to_string())?;
        split_collection(&text).map_err(|error| error.to_string())
    }

    fn polygon() -> String {
        format!(
            "<Polygon><outerBoundaryIs><LinearRing><coordinates>\n {RING}\n</coordinates>\
            </LinearRing></outerBoundaryIs></Polygon>"
        )
    }

    #[test]
    fn zones_and_circles_of_my_maps_are_fences() {
        let zone = format!("<Placemark><name>Depot</name>{}</Placemark>", polygon());
        let both = format!(
            "<Placemark><name>Both</name><MultiGeometry>{0}{0}</MultiGeometry></Placemark>",
            polygon()
        );
        let circle = r#"<Placemark id="c"><name>Stop</name><ExtendedData>
            <Data name="radius_m"><value>300</value></Data></ExtendedData>
            <Point><coordinates>24.9,60.1,0</coordinates></Point></Placemark>"#;
        let fences = read(&format!("{zone}{both}{circle}")).unwrap();
        let ids: Vec<&str> = fences.iter().map(|(id, _)| id.as_str()).collect();
        assert_eq!(ids, ["Depot", "Both", "c"]);
    }

    #[test]
    fn columns_of_each_program_are_properties() {
        let schema = r##"<Placemark id="zones.1"><name>Yard</name><ExtendedData>
            <SchemaData schemaUrl="#zones"><SimpleData name="dwell_s">900</SimpleData>
            <SimpleData name="devices">["truck-*"]</SimpleData></SchemaData>
            <Data name="schedule"><value>{"hours": ["07:00-18:00"]}</value></Data></ExtendedData>"##;
        let fences = read(&format!("{schema}{}</Placemark>", polygon())).unwrap();
        let feature: Value = serde_json::from_str(&fences[0].1).unwrap();
        assert_eq!(
            feature["properties"],
            json!({
                "name": "Yard", "dwell_s": 900, "devices": ["truck-*"],
                "schedule": { "hours": ["07:00-18:00"] },
            })
        );
    }

    #[test]
    fn a_column_with_numbers_as_names_is_read_as_text() {
        let columns = r#"<ExtendedData><SchemaData><SimpleData name="name">12</SimpleData>
            </SchemaData></ExtendedData>"#;
        let placemark = format!(r#"<Placemark id="z">{columns}{}</Placemark>"#, polygon());
        let fences = read(&placemark).unwrap();
        let feature: Value = serde_json::from_str(&fences[0].1).unwrap();
        assert_eq!(feature["properties"], json!({ "name": "12" }));
    }

    #[test]
    fn areas_in_groups_of_groups_are_one_fence() {
        let group = |inner: String| format!("<MultiGeometry>{inner}</MultiGeometry>");
        let nested = group(format!("{}{}", polygon(), group(polygon())));
        let fences = read(&format!("<Placemark><name>A</name>{nested}</Placemark>")).unwrap();
        let feature: Value = serde_json::from_str(&fences[0].1).unwrap();
        let polygons = feature["geometry"]["coordinates"].as_array().unwrap();
        assert_eq!(polygons.len(), 2);
    }

    /// A saved web page or a track must not replace all fences by none.
    #[test]
    fn xml_without_placemarks_is_no_empty_list_of_fences() {
        for (file, cause) in [
            ("<html><body>Sign in</body></html>", "without a Placemark"),
            ("<gpx><trk/></gpx>", "without a Placemark"),
            ("<kml><Document/></kml>", "without a Placemark"),
            (
                "<kml><NetworkLink><Link/></NetworkLink></kml>",
                "network link",
            ),
        ] {
            let error = read_fence_file(file.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(cause), "{file}: {error}");
        }
    }

    #[test]
    fn unreadable_files_name_their_mistake() {
        let wrong = "<Placemark><name>A</name><LineString><coordinates>24.9 60.1</coordinates>\
            </LineString></Placemark>";
        let error = read(wrong).unwrap_err();
        assert!(
            error.contains("/features/0") && error.contains("24.94,60.17"),
            "{error}"
        );
        let error = read_fence_file(b"<kml><Placemark></kml>")
            .unwrap_err()
            .to_string();
        assert!(error.contains("KML"), "{error}");
        let error = read_fence_file(b"PK\x03\x04rest").unwrap_err().to_string();
        assert!(error.contains("KMZ"), "{error}");
    }
}
