//! Last positions: now, or at a time of the past.

use async_graphql::{InputObject, SimpleObject};
use axum::Json;
use axum::extract::State;
use axum::http::HeaderValue;
use axum::response::{IntoResponse as _, Response};
use meridian_auth::Scope;
use meridian_gateways::http::HttpProblem;
use meridian_geo_engine::{Area, Circle, Coordinate, Located, device_name};
use meridian_queries::history::past_positions::{self, PastArea};
use meridian_queries::last_position::{SourcedPosition, cached, linearizable};
use meridian_queries::located::{
    self, AreaPart, NearestSearch, by_distance, nearest, sort_by_distance,
};
use serde::Serialize;
#[cfg(test)]
use utoipa::openapi::ObjectBuilder;
use utoipa::{IntoParams, ToSchema};

use super::{unknown, without_internals};
use crate::access::caller::Caller;
use crate::history::schemas::FixAnswer;
use crate::http::answer::Paged;
#[cfg(test)]
use crate::http::answer::one_of;
use crate::http::request::{LIMIT_MAX, Name, Parameters, wrong_cursor};
use crate::http::shared_parameters::{DeviceInPath, Paging, RegionOfDevice};
use crate::{Api, ApiState, fences};

/// Default number of results in one answer.
const LIMIT: usize = 100;
/// Half the earth's circumference and a little more, metres: everything is within it.
const RADIUS_MAX_M: f64 = 20_100_000.0;
const APPLIED_INDEX_HEADER: &str = "meridian-applied-index";
const SHARD_HEADER: &str = "meridian-shard";

/// The last position of a device.
#[derive(Serialize, ToSchema, SimpleObject)]
#[schema(as = Position)]
#[graphql(name = "Position", rename_fields = "snake_case")]
pub(crate) struct PositionAnswer {
    device: String,
    region: String,
    #[serde(flatten)]
    #[graphql(flatten)]
    fix: FixAnswer,
    /// Distance from the requested point.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    distance_m: Option<f64>,
}

pub(crate) type PositionPage = Paged<PositionAnswer>;

/// Needs exactly one of near, bbox and fence.
#[derive(Serialize, IntoParams, InputObject)]
#[into_params(parameter_in = Query)]
#[graphql(rename_fields = "snake_case")]
pub(crate) struct PositionFilter {
    /// `lon,lat`, degrees. Alone: the nearest devices, in one answer.
    #[param(value_type = Option<String>)]
    near: Option<Vec<f64>>,
    /// With `near`: all devices within this distance, metres.
    #[param(minimum = 0, maximum = 20_100_000)]
    radius_m: Option<f64>,
    /// `west,south,east,north`, degrees, edges included; with west above east it crosses the
    /// antimeridian (RFC 7946 §5.2).
    #[param(value_type = Option<String>)]
    bbox: Option<Vec<f64>>,
    /// Id of a fence: the devices inside it to which it applies.
    fence: Option<String>,
    /// With `bbox` or `fence`: only devices whose last fix is of this time or later: epoch
    /// milliseconds or seconds, or RFC 3339.
    since: Option<String>,
    /// The positions at this time instead of the present ones. A fence has its present shape.
    pub(crate) at: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
struct PositionRead<'a> {
    #[param(schema_with = consistencies)]
    consistency: Option<&'a str>,
    /// The last position up to this time: epoch milliseconds or seconds, or RFC 3339.
    at: Option<&'a str>,
}

#[cfg(test)]
fn consistencies() -> ObjectBuilder {
    let description = "`cache`: the replica of this node, which is milliseconds behind the leader. \
        A node without one asks another node. \
        `linearizable`: the state of the leaders, after a majority has confirmed them (ReadIndex), \
        with every acknowledged fix. Without a majority, the answer is 503 within 5 s.";
    let names = one_of(&["cache", "linearizable"]).default(Some("cache".into()));
    names.description(Some(description))
}

/// Last position of one device.
#[utoipa::path(
    get, path = "/api/v1/positions/{device}", operation_id = "getPosition",
    params(DeviceInPath, PositionRead, RegionOfDevice),
    responses(
        (status = 200, body = PositionAnswer, description = "The last position"),
        (status = 404), (status = 503),
    ),
)]
pub(crate) async fn get(
    State(api): ApiState,
    caller: Caller,
    Name(device): Name,
    parameters: Parameters,
) -> Result<Response, HttpProblem> {
    let device = crate::devices::key(&api, caller.scope(), &device, &parameters).await?;
    let read = PositionRead {
        consistency: parameters.get("consistency"),
        at: parameters.get("at"),
    };
    if let Some(at) = read.at {
        if read.consistency.is_some() {
            return Err(HttpProblem::invalid(
                "consistency",
                "cannot be used with at",
            ));
        }
        let at_ms = parameters.time("at", 0)?;
        let found =
            past_positions::of_device(&api.node, caller.scope(), device.clone(), at_ms).await?;
        let found = found.ok_or_else(|| {
            let name = device_name(&device);
            HttpProblem::not_found(format!(
                "the history has no position of \"{name}\" up to {at}"
            ))
        })?;
        return Ok(Json(position(&found)).into_response());
    }
    let (node, scope) = (&*api.node, caller.scope());
    let (consistency, found): (_, Result<_, HttpProblem>) = match read.consistency {
        None | Some("cache") => {
            let found = cached(node, scope, &device).await;
            ("cache", found.map_err(Into::into))
        }
        Some("linearizable") => {
            let found = linearizable(node, scope, &device).await;
            ("linearizable", found.map_err(Into::into))
        }
        Some(_) => {
            let detail = "must be cache or linearizable";
            return Err(HttpProblem::invalid("consistency", detail));
        }
    };
    let found = found.map_err(|problem| without_internals(&caller, problem))?;
    let found = found.ok_or_else(|| unknown(device_name(&device)))?;
    Ok(answer(consistency, &found))
}

/// A position, with its shard and its consistency in the headers.
fn answer(consistency: &'static str, found: &SourcedPosition) -> Response {
    let mut response = Json(position(&found.located)).into_response();
    let headers = response.headers_mut();
    headers.insert(
        "meridian-consistency",
        HeaderValue::from_static(consistency),
    );
    if let Some(replica) = &found.replica {
        headers.insert(APPLIED_INDEX_HEADER, replica.applied_index.into());
        // The name of a shard may have characters that a header cannot have.
        if let Ok(name) = HeaderValue::from_str(&replica.shard) {
            headers.insert(SHARD_HEADER, name);
        }
    }
    if let Some(silence_ms) = found.leader_heard_ms {
        headers.insert("meridian-leader-heard-ms", silence_ms.into());
    }
    response
}

/// The place that a query is about.
#[derive(Debug, Clone, PartialEq)]
enum QueryArea {
    Nearest(Coordinate),
    Within(Coordinate, f64),
    /// West, south, east, north; with west above east it crosses the antimeridian (RFC 7946 §5.2).
    Box([f64; 4]),
    Fence(String),
}

/// Last positions of devices: the nearest ones, or those within a radius, a box or a fence.
///
/// Requires one of `near`, `bbox` and `fence`.
#[utoipa::path(
    get, path = "/api/v1/positions", operation_id = "findPositions",
    params(PositionFilter, Paging<LIMIT>),
    responses(
        (status = 200, body = PositionPage,
            description = "The devices, the nearest first if there is a distance, otherwise sorted \
            like `/api/v1/devices`"),
        (status = 404), (status = 503),
    ),
)]
pub(crate) async fn query(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
) -> Result<Json<PositionPage>, HttpProblem> {
    find(&api, caller.scope(), &parameters).await.map(Json)
}

/// The answer of [`query`] for a scope.
pub(crate) async fn find(
    api: &Api,
    scope: &Scope,
    parameters: &Parameters,
) -> Result<PositionPage, HttpProblem> {
    let limit = parameters.limit(LIMIT)?;
    let mut place = place(parameters)?;
    if let QueryArea::Fence(id) = &mut place {
        *id = fences::whole_id(&api.node, scope, id);
    }
    if matches!(place, QueryArea::Nearest(_) | QueryArea::Within(..))
        && parameters.get("since").is_some()
    {
        return Err(HttpProblem::invalid("since", "requires bbox or fence"));
    }
    if parameters.get("at").is_some() {
        let (found, cursor) = in_the_past(api, place, parameters, limit, scope).await?;
        return Ok(Paged::new(found.iter().map(position).collect(), cursor));
    }
    let (found, cursor) = match &place {
        QueryArea::Nearest(at) => {
            let found = nearest(&api.node, scope, NearestSearch::around(*at, limit));
            (found.await?, None)
        }
        QueryArea::Within(at, radius_m) => {
            within(api, parameters, *at, *radius_m, limit, scope).await?
        }
        QueryArea::Box(sides) => page(api, parameters, limit, scope, Area::Box(*sides)).await?,
        QueryArea::Fence(id) => {
            let fence = fences::in_parameter(&api.node, scope, id)?;
            page(api, parameters, limit, scope, Area::Fence(&fence)).await?
        }
    };
    let mut page = Paged::new(found.iter().map(position).collect(), cursor);
    // With `since`, an empty answer only says that nothing has moved.
    if parameters.get("since").is_none() {
        page.meta.hint = hint(api, &place, &found, scope).await;
    }
    Ok(page)
}

/// One page of the devices that were in an area at the time `at`, and the cursor of the next page.
async fn in_the_past(
    api: &Api,
    place: QueryArea,
    parameters: &Parameters,
    limit: usize,
    scope: &Scope,
) -> Result<(Vec<Located>, Option<String>), HttpProblem> {
    let (since_ms, at_ms) = (parameters.since()?, parameters.time("at", 0)?);
    let cursor = |kind| {
        let cursor = parameters.get("cursor");
        cursor
            .map(|cursor| cursor.strip_prefix(kind).ok_or_else(wrong_cursor))
            .transpose()
    };
    let in_area = |area, after, count| {
        let part = AreaPart {
            after,
            count,
            since_ms,
        };
        past_positions::in_area(&api.node, scope, area, at_ms, part)
    };
    let in_circle = |center, radius_m| {
        let circle = PastArea::Circle(Circle { center, radius_m });
        in_area(circle, "", usize::MAX)
    };
    let mut found = match place {
        QueryArea::Nearest(center) => {
            let (mut found, mut radius_m) = (Vec::new(), 100.0);
            while found.len() < limit && radius_m < RADIUS_MAX_M {
                radius_m *= 8.0;
                found = in_circle(center, radius_m).await?;
            }
            sort_by_distance(&mut found);
            found.truncate(limit);
            found
        }
        QueryArea::Within(center, radius_m) => {
            let last = cursor(FARTHER)?.map(read_farther).transpose()?;
            let mut found = in_circle(center, radius_m).await?;
            found.retain(|located| last.is_none_or(|last| by_distance(located, last).is_gt()));
            sort_by_distance(&mut found);
            found
        }
        QueryArea::Box(sides) => {
            in_area(
                PastArea::Box(sides),
                cursor(AFTER)?.unwrap_or(""),
                limit + 1,
            )
            .await?
        }
        QueryArea::Fence(id) => {
            let area = PastArea::Fence(fences::in_parameter(&api.node, scope, &id)?);
            in_area(area, cursor(AFTER)?.unwrap_or(""), limit + 1).await?
        }
    };
    let more = found.len() > limit;
    found.truncate(limit);
    let cursor = found
        .last()
        .filter(|_| more)
        .map(|last| match last.distance_m {
            Some(distance_m) => format!("{FARTHER}{distance_m}:{}", last.device),
            None => format!("{AFTER}{}", last.device),
        });
    Ok((found, cursor))
}

/// Beginning of the cursors of a list by name.
const AFTER: &str = "after:";
/// Beginning of the cursors of a list by distance. The distance of the last device and its name
/// follow, with a colon between. So a device that moves between two pages hides no other one.
const FARTHER: &str = "farther:";

/// One page of the devices within a distance of a place, the nearest first, and the cursor of the
/// next page.
async fn within(
    api: &Api,
    parameters: &Parameters,
    center: Coordinate,
    radius_m: f64,
    limit: usize,
    scope: &Scope,
) -> Result<(Vec<Located>, Option<String>), HttpProblem> {
    let cursor = parameters.get("cursor").unwrap_or_default();
    let last = cursor.strip_prefix(FARTHER).map(read_farther).transpose()?;
    let skipped = match last {
        Some(_) => 0,
        // Release 0.1 counts the results that were returned.
        None => skip(parameters)?,
    };
    let search = NearestSearch {
        center,
        radius_m: Some(radius_m),
        after: last,
        count: skipped + limit + 1,
    };
    let mut found = nearest(&api.node, scope, search).await?;
    found.drain(..skipped.min(found.len()));
    let more = found.len() > limit;
    found.truncate(limit);
    let last = found.last().filter(|_| more);
    let cursor = last.map(|last| {
        let distance_m = last.distance_m.unwrap_or(0.0);
        format!("{FARTHER}{distance_m}:{}", last.device)
    });
    Ok((found, cursor))
}

/// The distance and the name in a cursor after [`FARTHER`].
fn read_farther(cursor: &str) -> Result<(f64, &str), HttpProblem> {
    let (distance_m, device) = cursor.split_once(':').ok_or_else(wrong_cursor)?;
    let distance_m = distance_m.parse().map_err(|_| wrong_cursor())?;
    Ok((distance_m, device))
}

/// One page of the devices of all shards, by name, and the cursor of the next page. `since`: only
/// devices whose last fix is of this time or later.
async fn page(
    api: &Api,
    parameters: &Parameters,
    limit: usize,
    scope: &Scope,
    area: Area<'_>,
) -> Result<(Vec<Located>, Option<String>), HttpProblem> {
    let cursor = parameters.get("cursor").unwrap_or(AFTER);
    let (begin, skipped) = match cursor.strip_prefix(AFTER) {
        Some(name) => (name, 0),
        // Release 0.1 counts the results that were returned.
        None => ("", skip(parameters)?),
    };
    let limit = skipped + limit;
    let part = AreaPart {
        after: begin,
        count: limit + 1,
        since_ms: parameters.since()?,
    };
    let mut all = located::in_area(&api.node, scope, area, part).await?;
    let more = all.len() > limit;
    all.truncate(limit);
    let cursor = all.last().filter(|_| more);
    let cursor = cursor.map(|last| format!("{AFTER}{}", last.device));
    all.drain(..skipped.min(all.len()));
    Ok((all, cursor))
}

/// A hint if nothing was found near a place: the client may have swapped latitude and longitude.
async fn hint(api: &Api, place: &QueryArea, found: &[Located], scope: &Scope) -> Option<String> {
    let asked = match place {
        QueryArea::Nearest(at) | QueryArea::Within(at, _) => *at,
        QueryArea::Box([west, south, east, north]) if west <= east && found.is_empty() => {
            Coordinate::from_degrees((south + north) / 2.0, (west + east) / 2.0)?
        }
        QueryArea::Box(_) | QueryArea::Fence(_) => return None,
    };
    let hint =
        |nearest: located::FindNearest<'_>| meridian_geo_engine::swapped_hint(asked, nearest);
    located::hint_by_nearest(&api.node, scope, hint).await?
}

fn place(parameters: &Parameters) -> Result<QueryArea, HttpProblem> {
    let radius_m = parameters
        .numbers::<1>("radius_m")?
        .map(|[radius_m]| radius_m);
    let near = parameters.numbers::<2>("near")?;
    let bbox = parameters.numbers::<4>("bbox")?;
    let fence = parameters.get("fence");
    if radius_m.is_some() && near.is_none() {
        return Err(HttpProblem::invalid("radius_m", "requires near=lon,lat"));
    }
    match (near, bbox, fence) {
        (Some(near), None, None) => {
            let at = at("near", near)?;
            match radius_m {
                None if parameters.get("cursor").is_some() => Err(HttpProblem::invalid(
                    "cursor",
                    "cannot be used with near: one answer has all results; raise limit for more",
                )),
                None => Ok(QueryArea::Nearest(at)),
                Some(radius_m) if (0.0..=RADIUS_MAX_M).contains(&radius_m) => {
                    Ok(QueryArea::Within(at, radius_m))
                }
                Some(_) => Err(HttpProblem::invalid(
                    "radius_m",
                    format!("must be from 0 to {RADIUS_MAX_M} metres"),
                )),
            }
        }
        (None, Some([west, south, east, north]), None) => {
            at("bbox", [west, south])?;
            at("bbox", [east, north])?;
            if south > north {
                return Err(HttpProblem::invalid(
                    "bbox",
                    "must be west,south,east,north with south not above north",
                ));
            }
            Ok(QueryArea::Box([west, south, east, north]))
        }
        (None, None, Some(fence)) => Ok(QueryArea::Fence(fence.to_owned())),
        (None, None, None) => Err(HttpProblem::invalid(
            "near",
            "is missing: use near=lon,lat, bbox=w,s,e,n or fence=id",
        )),
        (Some(_), Some(_), _) | (None, Some(_), Some(_)) => Err(HttpProblem::invalid(
            "bbox",
            "use only one of near, bbox and fence",
        )),
        (Some(_), None, Some(_)) => Err(HttpProblem::invalid(
            "fence",
            "use only one of near, bbox and fence",
        )),
    }
}

fn at(field: &str, [lon, lat]: [f64; 2]) -> Result<Coordinate, HttpProblem> {
    Coordinate::from_degrees(lat, lon).ok_or_else(|| {
        HttpProblem::invalid(
            field,
            format!(
                "{lon},{lat} is out of range: write the longitude (-180 to 180) first, then the latitude (-90 to 90)"
            ),
        )
    })
}

/// Number of results on the previous pages, from `cursor`.
fn skip(parameters: &Parameters) -> Result<usize, HttpProblem> {
    let Some(cursor) = parameters.get("cursor") else {
        return Ok(0);
    };
    // The number of the first result after this page must not overflow.
    let skip = cursor.parse().ok();
    skip.filter(|skip| *skip < usize::MAX - LIMIT_MAX)
        .ok_or_else(wrong_cursor)
}

fn position(located: &Located) -> PositionAnswer {
    PositionAnswer {
        device: device_name(&located.device).to_owned(),
        region: located.region.as_str().to_owned(),
        fix: FixAnswer::from(&located.fix),
        distance_m: located.distance_m,
    }
}
