//! The routes of fences, as GeoJSON in and out.
//!
//! `visible` selects the fences of a caller. `reading` makes records of a body, and `change` checks
//! and stores them. `scope` keeps the fences of tenants apart.

mod change;
pub(crate) mod own_properties;
mod reading;
pub(crate) mod schemas;
mod scope;
pub(crate) mod visible;

use std::borrow::Cow;

use async_graphql::SimpleObject;
use axum::Json;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use change::{all_fences, change, checked};
use meridian_auth::Scope;
use meridian_base::clock::wall_ms;
use meridian_fleet::fences::groups;
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_queries::fences::trial::{self, FenceTrial};
pub(crate) use meridian_queries::fences::whole_id;
use meridian_queries::fences::{VisibleFences, rehearsal};
use meridian_queries::located;
use meridian_raft::{long_copy, long_work};
use meridian_shard::log;
use prost::Message as _;
use reading::{read_change, read_one};
use schemas::{FenceCollection, FenceFeature};
pub(crate) use scope::FenceScope;
use serde::Serialize;
use serde_json::json;
use utoipa::ToSchema;
pub(crate) use visible::{find, in_parameter, page};

use crate::access::caller::Caller;
use crate::http::answer::Long;
use crate::http::condition::{Condition, ObjectVersion, tagged, unchanged};
use crate::http::request::{Lenient, Name, Parameters, time_ms};
use crate::http::shared_parameters::{FenceFileParameters, IfChanged, IfMatch, Paging};
use crate::{Api, ApiState};

/// Largest body, bytes: a collection of fences.
const BODY_MAX: usize = 64 << 20;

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
    let fences = VisibleFences::read(&api.node, caller.scope());
    let scope = FenceScope::new(&api.node, caller.scope());
    let revision = scope.revision(&fences);
    let version = ObjectVersion::seen_with(caller.scope().regions(), revision);
    if let Some(unchanged) = unchanged(&headers, version)? {
        return Ok(unchanged);
    }
    let body = long_copy(fences.cluster_bytes(), || {
        collection(fences, revision, scope, &parameters)
    })?;
    let answer = ([(header::CONTENT_TYPE, "application/json")], body).into_response();
    Ok(tagged(answer, version))
}

/// Takes `fences`, so that they are freed here if they have changed meanwhile.
fn collection(
    fences: VisibleFences,
    revision: u64,
    scope: FenceScope<'_>,
    parameters: &Parameters,
) -> Result<String, HttpProblem> {
    let (records, cursor) = page(&fences, parameters)?;
    let features: Vec<Cow<'_, str>> = (records.iter())
        .map(|record| scope.text(&fences, record))
        .collect();
    Ok(format!(
        r#"{{"type":"FeatureCollection","features":[{features}],"data":[{features}],"meta":{{"cursor":{cursor},"revision":{revision}}}}}"#,
        features = features.join(","),
        cursor = json!(cursor),
    ))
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
    let fences = VisibleFences::read(&api.node, caller.scope());
    let scope = FenceScope::new(&api.node, caller.scope());
    let record = find(&fences, &scope.whole_id(&fences, &id))?;
    if let Some(unchanged) = unchanged(&headers, record.rev)? {
        return Ok(unchanged);
    }
    let answer = (
        [(header::CONTENT_TYPE, "application/geo+json")],
        scope.text(&fences, record).into_owned(),
    );
    Ok(tagged(answer.into_response(), record.rev))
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
        (status = 409), (status = 412), (status = 503),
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
    let stored = store(&api, &caller, &id, &body, &condition).await?;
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
    /// The whole id, for the user of a tenant.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    id: Option<String>,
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

/// Stores a Feature as the fence `id`. A Feature without an id gets this one.
pub(crate) async fn store(
    api: &Api,
    caller: &Caller,
    id: &str,
    body: &[u8],
    condition: &Condition,
) -> Result<StoredFence, HttpProblem> {
    let stored = all_fences(api);
    let scope = FenceScope::new(&api.node, caller.scope());
    let id = scope.whole_id(&VisibleFences::among(&stored, caller.scope()), id);
    let is_new = stored.get(&id).is_none();
    let (record, mut warnings) = long_work(body.len(), || read_one(scope, &id, body, &stored))?;
    let mut wanted = log::PutFences {
        upserts: vec![record],
        ..Default::default()
    };
    warnings.extend(groups::add_members(&api.node, caller.scope(), &mut wanted).await?);
    warnings.extend(swapped_fences(api, caller.scope(), &wanted).await);
    let changed = change(api, scope, wanted, condition, Some(&id)).await?;
    Ok(StoredFence {
        is_new,
        revision: changed.revision,
        id: scope.tenant().map(|_| id),
        warnings,
    })
}

/// Warnings about fences whose latitudes and longitudes seem to be swapped.
async fn swapped_fences(api: &Api, scope: &Scope, wanted: &log::PutFences) -> Vec<String> {
    let bytes = wanted.encoded_len();
    let warn = |nearest: located::FindNearest<'_>| {
        let features = wanted.upserts.iter();
        let features = features.map(|record| (&*record.id, &*record.feature_json));
        long_work(bytes, || {
            meridian_geo_engine::swapped_fences(features, nearest)
        })
    };
    let warnings = located::hint_by_nearest(&api.node, scope, warn);
    warnings.await.unwrap_or_default()
}

/// Replace all fences by those of a FeatureCollection, or change nothing.
///
/// The body may have 64 MiB. The user of a tenant replaces only the fences that it may change.
#[utoipa::path(
    put, path = "/api/v1/fences", operation_id = "replaceFences",
    params(FenceFileParameters, IfMatch),
    request_body(content(
        (FenceCollection = "application/geo+json"), (FenceCollection = "application/json"),
    )),
    responses(
        (status = 200, body = StoredFences, headers(("ETag" = String)),
            description = "The fences are replaced in all shards"),
        (status = 409), (status = 412), (status = 503),
    ),
)]
pub(crate) async fn replace(
    State(api): ApiState,
    caller: Caller,
    headers: HeaderMap,
    parameters: Parameters,
    body: Body,
) -> Result<Response, HttpProblem> {
    put_all(&api, &caller, &headers, &parameters, body, true).await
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
        (status = 409), (status = 412), (status = 503),
    ),
)]
pub(crate) async fn add(
    State(api): ApiState,
    caller: Caller,
    headers: HeaderMap,
    parameters: Parameters,
    body: Body,
) -> Result<Response, HttpProblem> {
    put_all(&api, &caller, &headers, &parameters, body, false).await
}

async fn put_all(
    api: &Api,
    caller: &Caller,
    headers: &HeaderMap,
    parameters: &Parameters,
    body: Body,
    replace_all: bool,
) -> Result<Response, HttpProblem> {
    let condition = Condition::read(headers)?;
    let body = read_body(body, BODY_MAX).await?;
    let id_property = parameters.get("id_property").map(str::to_owned);
    let scope = FenceScope::new(&api.node, caller.scope());
    let (mut wanted, mut warnings) =
        read_change(api, caller, body, id_property, replace_all).await?;
    warnings.extend(swapped_fences(api, caller.scope(), &wanted).await);
    let mut answer = StoredFences {
        fences: Long::from(wanted.upserts.len() as u64),
        warnings,
        dry_run: None,
        rehearsal: None,
    };
    let is_dry = parameters
        .get("dry_run")
        .is_some_and(|value| value != "false");
    if is_dry {
        wanted = checked(api, scope, wanted, &condition)?;
    }
    if let Some(since) = parameters.get("since") {
        if !is_dry {
            return Err(HttpProblem::invalid(
                "since",
                "requires dry_run=true; nothing was changed",
            ));
        }
        let since_ms = rehearsed_since_ms(since)?;
        answer.rehearsal =
            Some(rehearsal::run(&api.node, caller.scope(), &wanted, since_ms).await?);
    }
    if is_dry {
        answer.dry_run = Some(trial::compare(&api.node, caller.scope(), wanted).await?);
        return Ok(Json(answer).into_response());
    }
    let changed = change(api, scope, wanted, &condition, None).await?;
    let version = ObjectVersion::seen_with(caller.scope().regions(), changed.list_revision);
    Ok(tagged(Json(answer).into_response(), version))
}

/// The time in the parameter `since`, which may also be a duration before now.
fn rehearsed_since_ms(text: &str) -> Result<i64, HttpProblem> {
    let ago = || {
        let ago = humantime::parse_duration(text).ok()?;
        Some(wall_ms().saturating_sub(i64::try_from(ago.as_millis()).ok()?))
    };
    let since_ms = time_ms(text).or_else(ago).map(|since_ms| since_ms.max(0));
    since_ms
        .filter(|since_ms| *since_ms <= wall_ms())
        .ok_or_else(|| {
            let detail =
                "must be a duration such as 7d, or a past time such as 2026-11-24T08:00:00Z";
            HttpProblem::invalid("since", detail)
        })
}

/// Stores the fences of a FeatureCollection, or changes nothing.
pub(crate) async fn store_all(
    api: &Api,
    caller: &Caller,
    body: Bytes,
    replace_all: bool,
) -> Result<StoredFences, HttpProblem> {
    let (wanted, mut warnings) = read_change(api, caller, body, None, replace_all).await?;
    let scope = FenceScope::new(&api.node, caller.scope());
    warnings.extend(swapped_fences(api, caller.scope(), &wanted).await);
    let fences = Long::from(wanted.upserts.len() as u64);
    change(api, scope, wanted, &Condition::default(), None).await?;
    Ok(StoredFences {
        fences,
        warnings,
        dry_run: None,
        rehearsal: None,
    })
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
    remove_one(&api, &caller, &id, &condition).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Removes the fence `id`, and returns its whole id.
pub(crate) async fn remove_one(
    api: &Api,
    caller: &Caller,
    id: &str,
    condition: &Condition,
) -> Result<String, HttpProblem> {
    let scope = FenceScope::new(&api.node, caller.scope());
    let id = {
        let fences = VisibleFences::read(&api.node, caller.scope());
        let found = find(&fences, &scope.whole_id(&fences, id))?;
        found.id.clone()
    };
    let wanted = log::PutFences {
        removes: vec![id.clone()],
        ..Default::default()
    };
    change(api, scope, wanted, condition, Some(&id)).await?;
    Ok(id)
}
