//! The routes by which dispatchers manage links for customers; see [`meridian_fleet::links`].

pub(crate) mod customer;

use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use meridian_auth::Tenant;
use meridian_base::clock::wall_ms;
use meridian_fleet::links::stored::{self, StoredLink};
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_geo_engine::{DeviceView, device_name};
use meridian_queries::device_states::{DeviceStates, view};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::access::caller::Caller;
use crate::access::recording::AuditedObject;
use crate::http::answer::Paged;
use crate::http::request::{self, LIMIT_MAX, Name, Parameters};
use crate::http::shared_parameters::Paging;
use crate::{Api, ApiState, devices, fences};

/// Links in the cluster. Nodes that add some at the same time can exceed it by those.
const LINKS_MAX: usize = 4000;
/// Links to the devices of one tenant.
const OF_TENANT_MAX: usize = 500;
const DAYS_MAX: i64 = 30;
const DAY_MS: i64 = 24 * 3_600_000;
const LABEL_CHARS_MAX: usize = 100;
const BODY_BYTES_MAX: usize = 4 << 10;

/// The body of `POST customer-links`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct CustomerLinkRequest {
    device: String,
    /// Required if devices of different regions have the same id (`geo.device_scope`).
    region: Option<String>,
    /// The end of the link, epoch milliseconds; at most 30 days from now.
    until: i64,
    /// Id of a fence. The link ends earlier when the device enters it.
    fence: Option<String>,
    /// The title of the customer's page, such as the number of an order; at most 100 characters.
    label: Option<String>,
}

/// A link that shows one device to a customer. Times are epoch milliseconds.
#[derive(Serialize, ToSchema)]
pub(crate) struct CustomerLink {
    id: String,
    device: String,
    /// Region of the device when the link was made.
    region: String,
    #[schema(required)]
    label: Option<String>,
    #[schema(required)]
    fence: Option<String>,
    /// The user; null if the API asked for no sign-in.
    #[schema(required)]
    by: Option<String>,
    created: i64,
    until: i64,
    /// Time at which the device entered the fence. The list has it after at most 30 seconds.
    #[schema(required)]
    arrived: Option<i64>,
}

/// A link with its secret.
#[derive(Serialize, ToSchema)]
pub(crate) struct NewCustomerLink {
    #[serde(flatten)]
    link: CustomerLink,
    /// The address for the customer, which ends with the token. It is a path on this node unless
    /// `dashboard.customer_url` is set. No later answer has it.
    url: String,
}

type CustomerLinkPage = Paged<CustomerLink>;

impl From<StoredLink> for CustomerLink {
    fn from(link: StoredLink) -> Self {
        CustomerLink {
            id: link.id().to_owned(),
            device: device_name(&link.device_key).to_owned(),
            region: link.region,
            label: link.label,
            fence: link.fence,
            by: link.by,
            created: link.created_ms,
            until: link.until_ms,
            arrived: link.arrived_ms,
        }
    }
}

/// Links for customers, oldest first.
#[utoipa::path(
    get, path = "/api/v1/customer-links", operation_id = "listCustomerLinks",
    params(
        ("device" = Option<String>, Query, description = "Only the links of this device"),
        Paging<LIMIT_MAX>,
    ),
    responses(
        (status = 200, body = CustomerLinkPage, description = "One page"),
        (status = 503),
    ),
)]
pub(crate) async fn list(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
) -> Result<Json<CustomerLinkPage>, HttpProblem> {
    let (device, now_ms) = (parameters.get("device"), wall_ms());
    let mut links = stored::all(&api.node);
    links.retain(|link| {
        now_ms < link.until_ms
            && device.is_none_or(|device| device == device_name(&link.device_key))
    });
    let links = seen(&api, &caller, links).await?;
    let entries = links.into_iter().map(|link| {
        let place = format!("{:013}:{}", link.created_ms, link.id());
        (place, CustomerLink::from(link))
    });
    request::page(&parameters, entries.collect()).map(Json)
}

/// Make a link that shows the present position of one device without a sign-in.
#[utoipa::path(
    post, path = "/api/v1/customer-links", operation_id = "addCustomerLink",
    request_body = CustomerLinkRequest,
    responses(
        (status = 201, body = NewCustomerLink, description = "The link"),
        (status = 404), (status = 409), (status = 503),
    ),
)]
pub(crate) async fn add(
    State(api): ApiState,
    caller: Caller,
    body: Body,
) -> Result<(StatusCode, Extension<AuditedObject>, Json<NewCustomerLink>), HttpProblem> {
    let mut wanted: CustomerLinkRequest = request::object(&read_body(body, BODY_BYTES_MAX).await?)?;
    let now_ms = wall_ms();
    check(&wanted, now_ms)?;
    let region = wanted.region.map(|region| ("region".to_owned(), region));
    let region = Parameters::of(region.into_iter().collect());
    let device_key = devices::key(&api, caller.regions(), &wanted.device, &region).await?;
    let device = view(&api.node, &device_key).await?;
    let device = device.filter(|device| caller.regions().has(&device.region));
    let device = device.ok_or_else(|| devices::unknown(&wanted.device))?;
    if let Some(fence) = &mut wanted.fence {
        *fence = fences::whole_id(&api.node, caller.regions(), fence);
        check_fence(&api, fence, &wanted.device, &device)?;
    }
    check_room(&api, &caller)?;
    let token = stored::new_token();
    let link = StoredLink {
        token_hash: stored::hash(token.as_bytes()),
        device_key,
        region: device.region,
        regions: caller.regions().clone(),
        label: wanted.label.filter(|label| !label.trim().is_empty()),
        fence: wanted.fence,
        last_fix_ms: device.last.ts_ms,
        by: caller.user,
        created_ms: now_ms,
        until_ms: wanted.until,
        arrived_ms: None,
    };
    stored::add(&api.node, &link).await?;
    let base = api.page_servers.config.customer_url.as_deref();
    // A browser sends no fragment, so the token is in no log of a proxy or a tile server.
    let url = format!("{}/track.html#{token}", base.unwrap_or_default());
    let object = audited(&link);
    let link = link.into();
    let answer = Json(NewCustomerLink { link, url });
    Ok((StatusCode::CREATED, object, answer))
}

fn check(wanted: &CustomerLinkRequest, now_ms: i64) -> Result<(), HttpProblem> {
    if !(now_ms + 1..=now_ms + DAYS_MAX * DAY_MS).contains(&wanted.until) {
        let detail = format!("must be a time in the next {DAYS_MAX} days, in epoch milliseconds");
        return Err(HttpProblem::invalid("/until", detail));
    }
    if wanted.label.as_deref().unwrap_or_default().chars().count() > LABEL_CHARS_MAX {
        let detail = format!("must have at most {LABEL_CHARS_MAX} characters");
        return Err(HttpProblem::invalid("/label", detail));
    }
    Ok(())
}

fn check_room(api: &Api, caller: &Caller) -> Result<(), HttpProblem> {
    let is_full = stored::count(&api.node) >= LINKS_MAX;
    let count_of = |tenant: &Tenant| {
        let links = stored::all(&api.node).into_iter();
        links.filter(|link| tenant.has_region(&link.region)).count()
    };
    let detail = match &caller.tenant {
        Some(tenant) if count_of(tenant) >= OF_TENANT_MAX => {
            format!("a tenant may have {OF_TENANT_MAX} customer links: revoke some")
        }
        _ if !is_full => return Ok(()),
        Some(_) => "the cluster has no room for another customer link: ask its operator".to_owned(),
        None => {
            format!("the cluster has {LINKS_MAX} customer links, which is the limit: revoke some")
        }
    };
    Err(HttpProblem::conflict(detail))
}

/// Checks that the device can arrive in a fence.
fn check_fence(api: &Api, id: &str, name: &str, device: &DeviceView) -> Result<(), HttpProblem> {
    let key = api.node.broker.tracking.device_key(&device.region, name);
    let meta = api.node.cluster.meta.lock();
    let fence = meta.fences().get(id);
    let detail = if !fence.is_some_and(|(_, fence)| fence.concerns(&device.region, &key)) {
        format!("there is no fence \"{id}\" that applies to {name}")
    } else if device.fences.iter().any(|inside| **inside == *id) {
        format!("{name} is in the fence \"{id}\" already: choose another fence, or none")
    } else {
        return Ok(());
    };
    Err(HttpProblem::invalid("/fence", detail))
}

/// Revoke a link for a customer.
#[utoipa::path(
    delete, path = "/api/v1/customer-links/{id}", operation_id = "revokeCustomerLink",
    params(("id" = String, Path, description = "Id of the link")),
    responses((status = 204, description = "The link has ended"), (status = 404), (status = 503)),
)]
pub(crate) async fn revoke(
    State(api): ApiState,
    caller: Caller,
    Name(id): Name,
) -> Result<(StatusCode, Extension<AuditedObject>), HttpProblem> {
    // This node may not have a new link yet, and 404 would pass for its end.
    if !api.node.cluster.meta.catch_up().await {
        let detail = "this node cannot reach the leader of the cluster: try again";
        return Err(HttpProblem::unavailable(detail));
    }
    let named = Vec::from_iter(stored::by_id(&api.node, &id));
    let link = seen(&api, &caller, named).await?.pop();
    let link = link.ok_or_else(|| HttpProblem::not_found(format!("no customer link {id}")))?;
    stored::remove(&api.node, &link).await?;
    Ok((StatusCode::NO_CONTENT, audited(&link)))
}

/// The links for which the caller sees the region in which they were made, or that of their device.
async fn seen(
    api: &Api,
    caller: &Caller,
    mut links: Vec<StoredLink>,
) -> Result<Vec<StoredLink>, HttpProblem> {
    let regions = caller.regions();
    let mut keys = Vec::new();
    for link in links.iter().filter(|link| !regions.has(&link.region)) {
        keys.push(link.device_key.clone());
    }
    let states = DeviceStates::read(&api.node, &keys).await?;
    let is_there = |device: DeviceView| regions.has(&device.region);
    links.retain(|link| {
        regions.has(&link.region) || states.view(&link.device_key).is_some_and(is_there)
    });
    Ok(links)
}

fn audited(link: &StoredLink) -> Extension<AuditedObject> {
    let object = format!("{} device={}", link.id(), link.device_key);
    Extension(AuditedObject(object))
}
