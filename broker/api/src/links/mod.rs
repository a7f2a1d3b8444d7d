//! The routes by which dispatchers manage links for customers; see [`meridian_fleet::links`].

pub(crate) mod customer;

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use meridian_fleet::links::stored::StoredLink;
use meridian_fleet::links::{self, AddedLink, CustomerLinkRequest};
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_geo_engine::device_name;
use serde::Serialize;
use utoipa::ToSchema;

use crate::access::caller::Caller;
use crate::access::recording::AuditedObject;
use crate::http::answer::Paged;
use crate::http::request::{self, LIMIT_MAX, Name, Parameters};
use crate::http::shared_parameters::Paging;
use crate::{ApiState, fences};

const BODY_BYTES_MAX: usize = 4 << 10;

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

impl From<Arc<StoredLink>> for CustomerLink {
    fn from(link: Arc<StoredLink>) -> Self {
        let link = Arc::unwrap_or_clone(link);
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
    let links = links::list(&api.node, caller.scope(), parameters.get("device")).await?;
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
    if let Some(fence) = &mut wanted.fence {
        *fence = fences::whole_id(&api.node, caller.scope(), fence);
    }
    let AddedLink { link, token } = links::add(&api.node, caller.scope(), wanted).await?;
    let base = api.page_servers.config.customer_url.as_deref();
    // A browser sends no fragment, so the token is in no log of a proxy or a tile server.
    let url = format!("{}/track.html#{token}", base.unwrap_or_default());
    let object = audited(&link);
    let link = link.into();
    let answer = Json(NewCustomerLink { link, url });
    Ok((StatusCode::CREATED, object, answer))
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
    let link = links::revoke(&api.node, caller.scope(), &id).await?;
    Ok((StatusCode::NO_CONTENT, audited(&link)))
}

fn audited(link: &StoredLink) -> Extension<AuditedObject> {
    let object = format!("{} device={}", link.id(), link.device_key);
    Extension(AuditedObject(object))
}
