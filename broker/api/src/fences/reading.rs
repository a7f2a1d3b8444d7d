//! Reads the GeoJSON of a request into the records of fences, or names its mistakes.
//!
//! `body ─► **reading** ─► change`.

use std::borrow::Cow;
use std::sync::Arc;

use axum::body::Bytes;
use jiff::Timestamp;
use meridian_fleet::fences::groups;
use meridian_fleet::fences::limits::{ALL_BYTES_MAX, TENANT_BYTES_MAX};
use meridian_fleet::fences::owners::belongs_to;
use meridian_gateways::http::HttpProblem;
use meridian_geo_engine::{
    Fence, FenceError, JsonMembers, WrongFeature, add_offsets, check_coordinate_system,
    check_feature_size, convert_feature, decode_fence_file, fence_warnings, is_kml, json_items,
    kml_features, read_features, read_fence_file, with_offsets,
};
use meridian_queries::fences::VisibleFences;
use meridian_shard::{FenceStore, log};
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::change::all_fences;
use super::own_properties::{self, set_aside, set_aside_anew};
use super::scope::FenceScope;
use crate::Api;
use crate::access::caller::Caller;
use crate::http::request;

/// Mistakes that an answer names. The rest of the file is not read.
const MISTAKES_MAX: usize = 21;

/// The fence of a Feature with the whole id `id`, and warnings of properties without effect.
/// `stored`: the fences before the change.
pub(super) fn read_one(
    scope: FenceScope<'_>,
    id: &str,
    body: &[u8],
    stored: &FenceStore,
) -> Result<(log::FenceRecord, Vec<String>), HttpProblem> {
    let text = decode_fence_file(body).map_err(|error| wrong(&error, b""))?;
    if is_kml(&text) {
        let detail = "expected a Feature, found XML: send a KML file to POST fences";
        return Err(HttpProblem::invalid("/type", detail));
    }
    let body = request::object_text(text.as_bytes())?.as_bytes();
    check_feature_size(&text, "").map_err(|error| wrong(&error, b""))?;
    let body = read_fence_file(body).map_err(|error| wrong(&error, body))?;
    let body = with_offsets(body, Timestamp::now());
    // All members that are not changed keep their texts.
    let mut members = JsonMembers::read(&body).map_err(|error| {
        HttpProblem::malformed("/", format!("the body is not valid JSON: {error}"))
    })?;
    let given = |of: &JsonMembers<'_>| serde_json::from_str::<Option<Value>>(of.get("id")?).ok()?;
    let own = given(&members).map(|own| ("/id", own)).or_else(|| {
        let properties = JsonMembers::read(members.get("properties")?).ok()?;
        Some(("/properties/id", given(&properties)?))
    });
    let seen = VisibleFences::among(stored, scope.caller);
    let is_same = |own: &Value| id_text(own).is_some_and(|own| scope.whole_id(&seen, &own) == id);
    if let Some((place, own)) = own.as_ref().filter(|(_, own)| !is_same(own)) {
        return Err(HttpProblem::invalid(
            *place,
            format!(
                "the id of the Feature is {:.200}, but the path has {id}",
                own.to_string()
            ),
        ));
    }
    if own.is_none() {
        members.set("id", json!(id).to_string());
    }
    scope.adopt(&mut members, &seen);
    let feature_json = set_aside(members.to_string().into(), stored);
    let fence = Fence::from_geojson(&feature_json, 0);
    let fence = fence.map_err(|error| wrong(&error, feature_json.as_bytes()))?;
    let warnings = fence_warnings([(fence.id(), &*feature_json)], own_properties::warnings);
    let record = own_properties::record(fence.id(), feature_json.into_owned(), stored);
    Ok((record, warnings))
}

/// The text of a Feature's `id`, which is a string or a number (RFC 7946 §3.2).
fn id_text(id: &Value) -> Option<String> {
    match id {
        Value::String(id) => Some(id.clone()),
        Value::Number(id) => Some(id.to_string()),
        _ => None,
    }
}

/// The change by which the fences of a FeatureCollection are stored, and warnings of properties
/// without effect.
pub(super) async fn read_change(
    api: &Api,
    caller: &Caller,
    body: Bytes,
    id_property: Option<String>,
    replace_all: bool,
) -> Result<(log::PutFences, Vec<String>), HttpProblem> {
    let stored = all_fences(api);
    let (node, author) = (Arc::clone(&api.node), caller.scope().clone());
    // Many fences take long to parse: not on a thread that serves connections.
    let read = tokio::task::spawn_blocking(move || {
        let scope = FenceScope::new(&node, &author);
        let features = read_collection(scope, &body, id_property.as_deref(), &stored)?;
        drop(body);
        let texts = features
            .iter()
            .map(|(id, text)| (id.as_str(), text.as_str()));
        let warnings = fence_warnings(texts, own_properties::warnings);
        let record = |(id, text): (String, String)| own_properties::record(&id, text, &stored);
        let wanted = log::PutFences {
            upserts: features.into_iter().map(record).collect(),
            replace_all,
            ..Default::default()
        };
        Ok::<_, HttpProblem>((wanted, warnings))
    });
    let read = read.await;
    let (mut wanted, mut warnings) =
        read.map_err(|error| HttpProblem::unavailable(error.to_string()))??;
    warnings.extend(groups::add_members(&api.node, caller.scope(), &mut wanted).await?);
    Ok((wanted, warnings))
}

/// Ids and texts of a collection's Features. The original text is stored, so it is split and not
/// serialised again. `stored`: the fences before the change.
fn read_collection(
    scope: FenceScope<'_>,
    body: &[u8],
    id_property: Option<&str>,
    stored: &FenceStore,
) -> Result<Vec<(String, String)>, HttpProblem> {
    let text = decode_fence_file(body).map_err(|error| wrong(&error, b""))?;
    let (seen, now) = (VisibleFences::among(stored, scope.caller), Timestamp::now());
    let features = read_features(feature_texts(&text)?, |feature, place| {
        let mut is_changed = convert_feature(feature, place, id_property)?;
        is_changed |= scope.accounts.has_tenants() && scope.adopt(feature, &seen);
        is_changed |= add_offsets(feature, now);
        Ok(set_aside_anew(feature, stored) || is_changed)
    });
    let (mut valid, mut mistakes) = (Vec::new(), Vec::<WrongFeature>::new());
    let (mut bytes, bytes_max) = (0, storable_bytes(scope, stored));
    for feature in features {
        match feature {
            Ok((id, text)) => {
                bytes += text.len();
                valid.push((id, text));
            }
            Err(mistake) => mistakes.push(mistake),
        }
        if mistakes.len() == MISTAKES_MAX || bytes > bytes_max {
            break;
        }
    }
    if let Some(first) = mistakes.first() {
        let words = Vec::from_iter(mistakes.iter().map(|mistake| &*mistake.words));
        return Err(invalid(&first.error, words.join("; ")));
    }
    if bytes > bytes_max {
        let detail = format!(
            "the fences of the file have at least {bytes} bytes, and the limit is {bytes_max}: \
             remove fences, or draw them with fewer positions"
        );
        return Err(HttpProblem::too_large("/", detail));
    }
    Ok(valid)
}

/// The size of fences beyond which no change of the caller can be stored.
fn storable_bytes(scope: FenceScope<'_>, stored: &FenceStore) -> usize {
    let Some(tenant) = scope.tenant() else {
        return ALL_BYTES_MAX;
    };
    // A tenant above its limit can still replace its fences.
    let all = stored.records().zip(stored.iter());
    let own = all.filter(|(_, fence)| belongs_to(fence, tenant));
    TENANT_BYTES_MAX.max(own.map(|(record, _)| record.feature_json.len()).sum())
}

type FeatureTexts<'a> = Box<dyn Iterator<Item = Result<Cow<'a, str>, FenceError>> + 'a>;

/// The Features of a KML file or of a FeatureCollection.
fn feature_texts(file: &str) -> Result<FeatureTexts<'_>, HttpProblem> {
    if is_kml(file) {
        return Ok(Box::new(
            kml_features(file).map(|text| text.map(Cow::Owned)),
        ));
    }
    let is_read = |name: &str| matches!(name, "type" | "crs");
    let (
        Collection {
            r#type: kind, crs, ..
        },
        [features],
    ) = request::with_lists(file.as_bytes(), ["features"], is_read)?;
    check_coordinate_system(&crs).map_err(|error| wrong(&error, b""))?;
    if kind != "FeatureCollection" {
        let found = format!("the type must be FeatureCollection, not {kind:?}");
        return Err(HttpProblem::invalid("/type", found));
    }
    Ok(Box::new(json_items(features).map(|text| Ok(text.into()))))
}

#[derive(serde::Deserialize)]
struct Collection {
    r#type: String,
    #[serde(default)]
    crs: Value,
    #[serde(rename = "features")]
    _features: Vec<IgnoredAny>,
}

/// The mistake in `feature`, which is empty if the text cannot be parsed.
fn wrong(error: &FenceError, feature: &[u8]) -> HttpProblem {
    invalid(
        error,
        error.in_words(&serde_json::from_slice(feature).unwrap_or_default()),
    )
}

fn invalid(error: &FenceError, words: String) -> HttpProblem {
    let place = match error.pointer.as_str() {
        "" => "/",
        pointer => pointer,
    };
    HttpProblem::invalid(place, words)
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a test has no guard")]
mod tests {
    use super::*;

    #[test]
    fn a_fence_keeps_all_digits_of_its_numbers() {
        let rest = r#""type":"Feature","properties":{"radius_m":100,"account":89445012345678901234},
            "geometry":{"type":"Point","coordinates":[24.938379123456789123,60.2]}"#;
        for id in ["", r#""id":"yard","#, r#""id":null,"#] {
            let body = format!("{{{id}{rest}}}");
            let stored = FenceStore::default();
            let scope = FenceScope {
                accounts: &Default::default(),
                caller: meridian_auth::Scope::cluster(),
            };
            let (record, _) = read_one(scope, "yard", body.as_bytes(), &stored).expect("a fence");
            assert_eq!(record.id, "yard");
            for number in ["89445012345678901234", "24.938379123456789123"] {
                let text = &record.feature_json;
                assert!(text.contains(number), "{text}");
            }
        }
    }
}
