//! Fences, as GeoJSON in and out.

pub(crate) mod own_properties;
mod rehearsal;
pub(crate) mod schemas;
pub(crate) mod trial;

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use async_graphql::SimpleObject;
use axum::Json;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use jiff::Timestamp;
use meridian_auth::VisibleRegions;
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_geo_engine::{
    Fence, FenceError, JsonMembers, fence_warnings, read_fence_file, split_collection,
    with_ids_from, with_offsets,
};
use meridian_raft::{long_copy, long_work};
use meridian_shard::{FenceStore, log};
use own_properties::{as_given, set_aside};
use prost::Message as _;
use schemas::{FenceCollection, FenceFeature};
use serde::Serialize;
use serde_json::{Map, Value, json};
use trial::FenceTrial;
use utoipa::ToSchema;

use crate::access::caller::Caller;
use crate::http::answer::Long;
use crate::http::condition::{Condition, ObjectVersion, tagged, unchanged};
use crate::http::request::{self, Lenient, Name, Parameters};
use crate::http::shared_parameters::{FenceFileParameters, IfChanged, IfMatch, Paging};
use crate::{Api, ApiState, located};

/// Largest body, bytes: a collection of fences.
const BODY_MAX: usize = 64 << 20;
/// Largest size of all fences, bytes. A new shard gets them as one log entry, and nodes send each
/// other at most 64 MiB in one message. The difference is for changes at the same time.
const ALL_BYTES_MAX: usize = 60 << 20;
/// How often a change with a condition is tried while other changes come first, and the pause
/// between the attempts, in which this node learns of them.
const ATTEMPTS_MAX: u32 = 100;
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Whether a caller with these regions sees a fence: it applies to one of them.
pub(crate) fn is_seen(fence: &Fence, regions: &VisibleRegions) -> bool {
    let own = fence.regions();
    own.is_empty() || own.iter().any(|region| regions.has(region))
}

/// Whether a caller with these regions may change a fence: it applies to no other region.
fn is_own(fence: &Fence, regions: &VisibleRegions) -> bool {
    let own = fence.regions();
    regions.names().is_none() || !own.is_empty() && own.iter().all(|region| regions.has(region))
}

/// Fences, by id.
#[utoipa::path(
    get, path = "/api/v1/fences", operation_id = "listFences",
    params(Paging<0>, IfChanged),
    responses(
        (status = 200, body = FenceCollection, headers(("ETag" = String)),
            description = "A FeatureCollection"),
        (status = 304, description = "Nothing has changed since the answer with this `ETag`"),
    ),
)]
pub(crate) async fn list(
    State(api): ApiState,
    caller: Caller,
    headers: HeaderMap,
    Lenient(parameters): Lenient,
) -> Result<Response, HttpProblem> {
    let fences = api.node.cluster.meta.lock().fences().clone();
    let version = ObjectVersion::seen_with(caller.regions(), fences.revision);
    if let Some(unchanged) = unchanged(&headers, version)? {
        return Ok(unchanged);
    }
    let body = long_copy(fences.bytes(), || {
        collection(fences, caller.regions(), &parameters)
    })?;
    let answer = ([(header::CONTENT_TYPE, "application/json")], body).into_response();
    Ok(tagged(answer, version))
}

/// Takes `fences`, so that they are freed here if they have changed meanwhile.
fn collection(
    fences: FenceStore,
    regions: &VisibleRegions,
    parameters: &Parameters,
) -> Result<String, HttpProblem> {
    let (records, cursor) = page(&fences, regions, parameters)?;
    let features: Vec<Cow<'_, str>> = (records.iter())
        .map(|record| as_given(&record.feature_json))
        .collect();
    Ok(format!(
        r#"{{"type":"FeatureCollection","features":[{features}],"data":[{features}],"meta":{{"cursor":{cursor},"revision":{revision}}}}}"#,
        features = features.join(","),
        cursor = json!(cursor),
        revision = fences.revision,
    ))
}

/// One page of the fences that a caller with these regions sees, and the cursor of the next one:
/// the last id.
pub(crate) fn page<'a>(
    fences: &'a FenceStore,
    regions: &VisibleRegions,
    parameters: &Parameters,
) -> Result<(Vec<&'a log::FenceRecord>, Option<&'a str>), HttpProblem> {
    let limit = parameters.limit(usize::MAX)?;
    let after = parameters.get("cursor");
    let seen = fences.records().zip(fences.iter());
    let seen = seen.filter(|(_, fence)| is_seen(fence, regions));
    let mut records = seen
        .map(|(record, _)| record)
        .filter(|record| after.is_none_or(|after| *record.id > *after));
    let page: Vec<&log::FenceRecord> = records.by_ref().take(limit).collect();
    let more = records.next().is_some();
    let last = page.last().copied().filter(|_| more);
    Ok((page, last.map(|last| last.id.as_str())))
}

/// One fence, as it was stored.
#[utoipa::path(
    get, path = "/api/v1/fences/{id}", operation_id = "getFence",
    params(("id" = String, Path, description = "Id of the fence"), IfChanged),
    responses(
        (status = 200, body = FenceFeature, content_type = "application/geo+json",
            headers(("ETag" = String)),
            description = "The Feature"),
        (status = 304, description = "Nothing has changed since the answer with this `ETag`"),
        (status = 404),
    ),
)]
pub(crate) async fn get(
    State(api): ApiState,
    caller: Caller,
    Name(id): Name,
    headers: HeaderMap,
) -> Result<Response, HttpProblem> {
    let fences = api.node.cluster.meta.lock().fences().clone();
    let record = find(&fences, caller.regions(), &id)?;
    if let Some(unchanged) = unchanged(&headers, record.rev)? {
        return Ok(unchanged);
    }
    let answer = (
        [(header::CONTENT_TYPE, "application/geo+json")],
        as_given(&record.feature_json).into_owned(),
    );
    Ok(tagged(answer.into_response(), record.rev))
}

/// The fence `id`, if a caller with these regions sees it.
pub(crate) fn find<'a>(
    fences: &'a FenceStore,
    regions: &VisibleRegions,
    id: &str,
) -> Result<&'a log::FenceRecord, HttpProblem> {
    let found = fences.get(id);
    let found = found.filter(|(_, fence)| is_seen(fence, regions));
    let found = found.map(|(record, _)| record);
    found.ok_or_else(|| HttpProblem::not_found(format!("there is no fence {id}")))
}

/// Refuses the parameter `fence` of a caller with these regions if there is no such fence, and also
/// if it applies only to other regions: the answer must not tell that it exists.
pub(crate) fn check_parameter(
    api: &Api,
    regions: &VisibleRegions,
    id: &str,
) -> Result<(), HttpProblem> {
    let found = find(api.node.cluster.meta.lock().fences(), regions, id).map(|_| ());
    found.map_err(|problem| problem.at("fence"))
}

/// Add or replace one fence.
#[utoipa::path(
    put, path = "/api/v1/fences/{id}", operation_id = "putFence",
    params(
        ("id" = String, Path,
            description = "Id of the fence; also used for a Feature without an id"),
        IfMatch,
        ("If-None-Match" = Option<String>, Header, nullable = false,
            description = "`*`: only if the object does not exist yet; otherwise the answer is \
            412"),
    ),
    request_body(content(
        (FenceFeature = "application/geo+json"), (FenceFeature = "application/json"),
    )),
    responses(
        (status = 200, body = StoredFence, headers(("ETag" = String)),
            description = "The fence was replaced"),
        (status = 201, body = StoredFence, headers(("ETag" = String)),
            description = "The fence was added"),
        (status = 412), (status = 503),
    ),
)]
pub(crate) async fn put(
    State(api): ApiState,
    caller: Caller,
    Name(id): Name,
    headers: HeaderMap,
    // With `dry_run`, which only lists of fences have, the client expects no change.
    _refuses_all: Parameters,
    body: Body,
) -> Result<Response, HttpProblem> {
    let condition = Condition::read(&headers)?;
    let body = read_body(body, BODY_MAX).await?;
    let stored = store(&api, caller.regions(), &id, &body, &condition).await?;
    let status = if stored.is_new {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    let revision = stored.revision;
    Ok(tagged((status, Json(stored)).into_response(), revision))
}

/// A fence that was stored.
#[derive(Serialize, ToSchema)]
pub(crate) struct StoredFence {
    #[serde(skip)]
    is_new: bool,
    #[serde(skip)]
    pub(crate) revision: u64,
    /// Properties without effect, such as misspelt ones, and those whose value is not valid.
    pub(crate) warnings: Vec<String>,
}

/// Fences that were stored.
#[derive(Serialize, ToSchema, SimpleObject)]
pub(crate) struct StoredFences {
    /// Number of fences in the request.
    #[schema(value_type = i64)]
    fences: Long,
    /// Properties without effect, such as misspelt ones, and those whose value is not valid.
    warnings: Vec<String>,
    #[graphql(skip)]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    dry_run: Option<FenceTrial>,
    /// With `dry_run` and `since`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    #[graphql(skip)]
    rehearsal: Option<rehearsal::Rehearsal>,
}

/// Stores a Feature as the fence `id`, for a caller with these regions. A Feature without an id
/// gets this one.
pub(crate) async fn store(
    api: &Api,
    regions: &VisibleRegions,
    id: &str,
    body: &[u8],
    condition: &Condition,
) -> Result<StoredFence, HttpProblem> {
    let stored = api.node.cluster.meta.lock().fences().clone();
    let is_new = stored.get(id).is_none();
    let (record, mut warnings) = long_work(body.len(), || read_one(id, body, &stored))?;
    let wanted = log::PutFences {
        upserts: vec![record],
        ..Default::default()
    };
    warnings.extend(swapped_fences(api, regions, &wanted));
    let revision = change(api, regions, wanted, condition, Some(id)).await?;
    Ok(StoredFence {
        is_new,
        revision,
        warnings,
    })
}

/// Warnings about fences whose latitudes and longitudes seem to be swapped.
fn swapped_fences(api: &Api, regions: &VisibleRegions, wanted: &log::PutFences) -> Vec<String> {
    let features = wanted.upserts.iter();
    let features = features.map(|record| (&*record.id, &*record.feature_json));
    long_work(wanted.encoded_len(), || {
        let nearest = |at| located::nearest(api, at, 1, regions).pop();
        meridian_geo_engine::swapped_fences(features, nearest)
    })
}

/// The fence `id` of a Feature, and warnings of properties without effect. `stored`: the fences
/// before the change.
fn read_one(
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
    if let Some((place, own)) = own.as_ref().filter(|(_, own)| !names(own, id)) {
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
    let feature_json = set_aside(members.to_string().into(), stored);
    let fence = Fence::from_geojson(&feature_json, 0);
    let fence = fence.map_err(|error| wrong(&error, feature_json.as_bytes()))?;
    let warnings = fence_warnings([(fence.id(), &*feature_json)], own_properties::warnings);
    let record = own_properties::record(fence.id(), feature_json.into_owned(), stored);
    Ok((record, warnings))
}

/// Whether a Feature's `id`, a string or a number (RFC 7946 §3.2), equals the id in the path.
fn names(id: &Value, path: &str) -> bool {
    match id {
        Value::String(id) => id == path,
        Value::Number(id) => id.to_string() == path,
        _ => false,
    }
}

/// Replace all fences by those of a FeatureCollection, or change nothing.
///
/// The body may have 64 MiB.
#[utoipa::path(
    put, path = "/api/v1/fences", operation_id = "replaceFences",
    params(FenceFileParameters, IfMatch),
    request_body(content(
        (FenceCollection = "application/geo+json"), (FenceCollection = "application/json"),
    )),
    responses(
        (status = 200, body = StoredFences, headers(("ETag" = String)),
            description = "The fences are replaced in all shards"),
        (status = 412), (status = 503),
    ),
)]
pub(crate) async fn replace(
    State(api): ApiState,
    caller: Caller,
    headers: HeaderMap,
    parameters: Parameters,
    body: Body,
) -> Result<Response, HttpProblem> {
    put_all(&api, caller.regions(), &headers, &parameters, body, true).await
}

/// Add or replace the fences of a FeatureCollection, or change nothing; other fences stay.
///
/// The body may have 64 MiB.
#[utoipa::path(
    post, path = "/api/v1/fences", operation_id = "addFences",
    params(FenceFileParameters, IfMatch),
    request_body(content(
        (FenceCollection = "application/geo+json"), (FenceCollection = "application/json"),
    )),
    responses(
        (status = 200, body = StoredFences, headers(("ETag" = String)),
            description = "The fences are stored in all shards"),
        (status = 412), (status = 503),
    ),
)]
pub(crate) async fn add(
    State(api): ApiState,
    caller: Caller,
    headers: HeaderMap,
    parameters: Parameters,
    body: Body,
) -> Result<Response, HttpProblem> {
    put_all(&api, caller.regions(), &headers, &parameters, body, false).await
}

async fn put_all(
    api: &Api,
    regions: &VisibleRegions,
    headers: &HeaderMap,
    parameters: &Parameters,
    body: Body,
    replace_all: bool,
) -> Result<Response, HttpProblem> {
    let condition = Condition::read(headers)?;
    let body = read_body(body, BODY_MAX).await?;
    let id_property = parameters.get("id_property").map(str::to_owned);
    let (wanted, mut warnings) = read_change(api, body, id_property, replace_all).await?;
    warnings.extend(swapped_fences(api, regions, &wanted));
    let mut answer = StoredFences {
        fences: Long::from(wanted.upserts.len() as u64),
        warnings,
        dry_run: None,
        rehearsal: None,
    };
    let is_dry = parameters
        .get("dry_run")
        .is_some_and(|value| value != "false");
    if let Some(since) = parameters.get("since") {
        if !is_dry {
            return Err(HttpProblem::invalid(
                "since",
                "requires dry_run=true; nothing was changed",
            ));
        }
        let since_ms = rehearsal::since_ms(since)?;
        answer.rehearsal = Some(rehearsal::run(&api.node, &wanted, since_ms, regions).await?);
    }
    if is_dry {
        let node = Arc::clone(&api.node);
        let regions = regions.clone();
        let compare = move || trial::compare(&node, &wanted, &regions);
        let changes = tokio::task::spawn_blocking(compare).await;
        let changes = changes.map_err(|error| HttpProblem::unavailable(error.to_string()))?;
        answer.dry_run = Some(changes);
        return Ok(Json(answer).into_response());
    }
    let revision = change(api, regions, wanted, &condition, None).await?;
    let version = ObjectVersion::seen_with(regions, revision);
    Ok(tagged(Json(answer).into_response(), version))
}

/// Stores the fences of a FeatureCollection for a caller with these regions, or changes nothing.
pub(crate) async fn store_all(
    api: &Api,
    regions: &VisibleRegions,
    body: Bytes,
    replace_all: bool,
) -> Result<StoredFences, HttpProblem> {
    let (wanted, mut warnings) = read_change(api, body, None, replace_all).await?;
    warnings.extend(swapped_fences(api, regions, &wanted));
    let fences = Long::from(wanted.upserts.len() as u64);
    change(api, regions, wanted, &Condition::default(), None).await?;
    Ok(StoredFences {
        fences,
        warnings,
        dry_run: None,
        rehearsal: None,
    })
}

/// The change by which the fences of a FeatureCollection are stored, and warnings of properties
/// without effect.
async fn read_change(
    api: &Api,
    body: Bytes,
    id_property: Option<String>,
    replace_all: bool,
) -> Result<(log::PutFences, Vec<String>), HttpProblem> {
    let stored = api.node.cluster.meta.lock().fences().clone();
    // Many fences take long to parse: not on a thread that serves connections.
    let read = tokio::task::spawn_blocking(move || {
        let features = read_collection(&body, id_property.as_deref(), &stored)?;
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
    read.map_err(|error| HttpProblem::unavailable(error.to_string()))?
}

/// Ids and texts of a collection's Features. The original text is stored, so it is split and not
/// serialised again. `stored`: the fences before the change.
fn read_collection(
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

/// Remove one fence.
#[utoipa::path(
    delete, path = "/api/v1/fences/{id}", operation_id = "removeFence",
    params(("id" = String, Path, description = "Id of the fence"), IfMatch),
    responses(
        (status = 204, description = "The fence was removed"),
        (status = 404), (status = 412), (status = 422), (status = 503),
    ),
)]
pub(crate) async fn remove(
    State(api): ApiState,
    caller: Caller,
    Name(id): Name,
    headers: HeaderMap,
    _refuses_all: Parameters,
) -> Result<StatusCode, HttpProblem> {
    let condition = Condition::read(&headers)?;
    remove_one(&api, caller.regions(), &id, &condition).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Removes the fence `id`, for a caller with these regions.
pub(crate) async fn remove_one(
    api: &Api,
    regions: &VisibleRegions,
    id: &str,
    condition: &Condition,
) -> Result<(), HttpProblem> {
    find(api.node.cluster.meta.lock().fences(), regions, id)?;
    let wanted = log::PutFences {
        removes: vec![id.to_owned()],
        ..Default::default()
    };
    change(api, regions, wanted, condition, Some(id)).await?;
    Ok(())
}

/// Changes the fences if a caller with these regions may do so, and `condition` is met: by the
/// fence `id`, or else by all fences as one object. Returns the new revision.
async fn change(
    api: &Api,
    regions: &VisibleRegions,
    wanted: log::PutFences,
    condition: &Condition,
    id: Option<&str>,
) -> Result<u64, HttpProblem> {
    let bytes = wanted.encoded_len();
    // The checks must still be right when the change is made.
    let is_checked = condition.is_given() || regions.names().is_some();
    for _ in 0..ATTEMPTS_MAX {
        let attempt = long_work(bytes, || {
            let fences = api.node.cluster.meta.lock().fences().clone();
            check(&fences, &wanted, regions, condition, id)?;
            let mut attempt = wanted.clone();
            if is_checked {
                // Without effect if the fences change before.
                attempt.revision = fences.revision + 1;
            }
            Ok::<_, HttpProblem>(attempt)
        })?;
        let changed = api.node.cluster.groups.change_fences(attempt).await;
        let changed = changed.map_err(|error| {
            HttpProblem::unavailable(format!(
                "it is unknown whether the fences have changed: {error}; the change may still take effect, and can be \
                 repeated"
            ))
        })?;
        if let Some(revision) = changed {
            long_copy(bytes, || drop(wanted));
            return Ok(revision);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Err(HttpProblem::unavailable(
        "nothing was changed, because other changes of the fences came first each time: try again",
    ))
}

/// Refuses a change of `fences` that the caller may not make, that does not meet `condition`, or
/// that makes them too large.
fn check(
    fences: &FenceStore,
    wanted: &log::PutFences,
    regions: &VisibleRegions,
    condition: &Condition,
    id: Option<&str>,
) -> Result<(), HttpProblem> {
    check_regions(fences, wanted, regions)?;
    let (current, what) = match id {
        Some(id) => (
            fences.get(id).map(|(record, _)| record.rev),
            format!("fence {id}"),
        ),
        None => (Some(fences.revision), "the list of fences".to_owned()),
    };
    condition.check(current, &what)?;
    check_size(fences, wanted)
}

/// Refuses a change of fences that apply to regions which the caller does not see.
fn check_regions(
    fences: &FenceStore,
    change: &log::PutFences,
    regions: &VisibleRegions,
) -> Result<(), HttpProblem> {
    if regions.names().is_none() {
        return Ok(());
    }
    let put = change.upserts.iter();
    // They were validated before.
    let put = put.filter_map(|record| Fence::from_geojson(&record.feature_json, 0).ok());
    let ids = change.upserts.iter().map(|record| &record.id);
    let replaced = ids.chain(&change.removes);
    let replaced = replaced.filter_map(|id| Some(Arc::clone(fences.get(id)?.1)));
    let others = fences.iter().filter(|_| change.replace_all).cloned();
    let mut changed = put.map(Arc::new).chain(replaced).chain(others);
    match changed.find(|fence| !is_own(fence, regions)) {
        None => Ok(()),
        Some(fence) => Err(HttpProblem::forbidden(format!(
            "fence {} applies to other regions than yours: list only your regions in its property `regions`",
            fence.id()
        ))),
    }
}

/// Refuses a change that makes the fences too large. Fences can always be removed.
fn check_size(fences: &FenceStore, change: &log::PutFences) -> Result<(), HttpProblem> {
    let bytes = fences.bytes_after(change);
    if bytes <= ALL_BYTES_MAX || change.upserts.is_empty() {
        return Ok(());
    }
    Err(HttpProblem::too_large(
        "/",
        format!(
            "all fences together would have {bytes} bytes, and the limit is {ALL_BYTES_MAX}: remove fences, or draw \
             them with fewer positions"
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_with_regions_changes_only_fences_of_these_regions() {
        let regions = VisibleRegions::only(["hel".to_owned()]);
        let check = |of_fence: Value, regions: &VisibleRegions| {
            let feature = json!({
                "type": "Feature", "id": "f", "properties": { "radius_m": 100, "regions": of_fence },
                "geometry": { "type": "Point", "coordinates": [24.9, 60.2] },
            });
            let record = log::FenceRecord {
                id: "f".to_owned(),
                feature_json: feature.to_string(),
                ..Default::default()
            };
            let change = log::PutFences {
                upserts: vec![record],
                ..Default::default()
            };
            check_regions(&FenceStore::default(), &change, regions).is_ok()
        };
        assert!(check(json!(["hel"]), &regions));
        assert!(!check(json!(["hel", "oulu"]), &regions));
        assert!(!check(json!([]), &regions));
        assert!(check(json!([]), &VisibleRegions::default()));
    }

    #[test]
    fn a_fence_keeps_all_digits_of_its_numbers() {
        let rest = r#""type":"Feature","properties":{"radius_m":100,"account":89445012345678901234},
            "geometry":{"type":"Point","coordinates":[24.938379123456789123,60.2]}"#;
        for id in ["", r#""id":"yard","#, r#""id":null,"#] {
            let body = format!("{{{id}{rest}}}");
            let stored = FenceStore::default();
            let (record, _) = read_one("yard", body.as_bytes(), &stored).expect("a fence");
            assert_eq!(record.id, "yard");
            for number in ["89445012345678901234", "24.938379123456789123"] {
                let text = &record.feature_json;
                assert!(text.contains(number), "{text}");
            }
        }
    }

    #[test]
    fn fences_that_no_node_could_send_together_are_refused() {
        let large = log::FenceRecord {
            feature_json: "x".repeat(ALL_BYTES_MAX),
            ..Default::default()
        };
        let change = log::PutFences {
            upserts: vec![large],
            ..Default::default()
        };
        let refused = check_size(&FenceStore::default(), &change).unwrap_err();
        assert_eq!(
            refused.into_response().status(),
            StatusCode::PAYLOAD_TOO_LARGE
        );
        assert!(check_size(&FenceStore::default(), &log::PutFences::default()).is_ok());
    }
}
