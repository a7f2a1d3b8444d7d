//! Reads the GeoJSON of a request into the records of fences, or names its mistakes.
//!
//! `body ─► **reading** ─► change`.

use std::sync::Arc;

use axum::body::Bytes;
use jiff::Timestamp;
use meridian_fleet::fences::groups;
use meridian_gateways::http::HttpProblem;
use meridian_geo_engine::{
    Fence, FenceError, JsonMembers, change_features, fence_warnings, read_fence_file,
    split_collection, with_ids_from, with_offsets,
};
use meridian_queries::fences::VisibleFences;
use meridian_shard::{FenceStore, log};
use serde_json::{Map, Value, json};

use super::change::all_fences;
use super::own_properties::{self, set_aside};
use super::scope::FenceScope;
use crate::Api;
use crate::access::caller::Caller;
use crate::http::request;

/// The fence of a Feature with the whole id `id`, and warnings of properties without effect.
/// `stored`: the fences before the change.
pub(super) fn read_one(
    scope: FenceScope<'_>,
    id: &str,
    body: &[u8],
    stored: &FenceStore,
) -> Result<(log::FenceRecord, Vec<String>), HttpProblem> {
    let body = read_fence_file(body).map_err(|error| wrong(&error, body))?;
    let body = with_offsets(body, Timestamp::now());
    let feature: Map<String, Value> = request::object(body.as_bytes())?;
    let given = |value: Option<&Value>| value.filter(|value| !value.is_null()).cloned();
    let own = given(feature.get("id"));
    let own = own.map(|own| ("/id", own)).or_else(|| {
        let below = given(feature.get("properties")?.get("id"))?;
        Some(("/properties/id", below))
    });
    let seen = VisibleFences::among(stored, scope.caller);
    let is_same = |own: &Value| id_text(own).is_some_and(|own| scope.whole_id(&seen, &own) == id);
    if let Some((place, own)) = own.as_ref().filter(|(_, own)| !is_same(own)) {
        return Err(HttpProblem::invalid(
            *place,
            format!("the id of the Feature is {own}, but the path has {id}"),
        ));
    }
    // All other members keep their texts.
    let mut members = JsonMembers::read(&body).map_err(|error| {
        HttpProblem::malformed("/", format!("the body is not valid JSON: {error}"))
    })?;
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
    let mut text = read_fence_file(body).map_err(|error| wrong(&error, body))?;
    if let Some(property) = id_property {
        let named = with_ids_from(&text, property);
        text = named
            .map_err(|error| wrong(&error, text.as_bytes()))?
            .into();
    }
    if scope.accounts.has_tenants() {
        // `split_collection` also reads an array, whose Features would keep their ids and regions.
        if text.trim_start().starts_with('[') {
            return Err(HttpProblem::invalid(
                "/",
                "must be a FeatureCollection, not an array",
            ));
        }
        let seen = VisibleFences::among(stored, scope.caller);
        let adopted = change_features(&text, |feature, _| scope.adopt(feature, &seen));
        text = adopted.map_or(text, Into::into);
    }
    let text = set_aside(with_offsets(text, Timestamp::now()), stored);
    let body = text.as_bytes();
    split_collection(&text).or_else(|error| {
        // If the frame of the collection is wrong, this error names the place and the value found
        // there.
        let collection: Collection = request::object(body)?;
        if collection.r#type != "FeatureCollection" {
            let found = format!(
                "the type must be FeatureCollection, not {:?}",
                collection.r#type
            );
            return Err(HttpProblem::invalid("/type", found));
        }
        let file = json!({ "features": collection.features });
        Err(wrong_in(&error, &file))
    })
}

#[derive(serde::Deserialize)]
struct Collection {
    r#type: String,
    features: Vec<Value>,
}

/// The mistakes in `body`. The field has the place of the first one, and the detail describes all
/// in words.
fn wrong(error: &FenceError, body: &[u8]) -> HttpProblem {
    wrong_in(error, &serde_json::from_slice(body).unwrap_or_default())
}

fn wrong_in(error: &FenceError, file: &Value) -> HttpProblem {
    let place = match error.pointer.as_str() {
        "" => "/",
        pointer => pointer,
    };
    HttpProblem::invalid(place, error.in_words(file))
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
