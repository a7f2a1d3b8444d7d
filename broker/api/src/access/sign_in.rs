//! Signing in and out: `POST`, `GET` and `DELETE session`.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use bytes::Bytes;
use meridian_auth::{NamedToken, Role, VisibleRegions};
use meridian_gateways::http::{HttpProblem, read_body};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::access::caller::{self, AuthenticatedUser, Caller, RequestCredentials, must_sign_in};
use crate::access::client::ApiPeer;
use crate::access::sessions::{SESSION_S, SessionError, now_s};
use crate::http::request;
use crate::{Api, ApiState};

/// Largest body, bytes: a token, with room for the JSON around it.
const BODY_MAX: usize = 128 << 10;

/// The body of `POST session`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SignIn {
    username: Option<String>,
    password: Option<String>,
    /// Instead of name and password: the API token, or a JSON Web Token.
    token: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct UserRights {
    /// Name of the user; null if the API asks for no sign-in.
    #[schema(required)]
    user: Option<String>,
    role: Role,
    /// The tenant of the user; absent for a user of the provider.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    tenant: Option<String>,
    /// Regions that the user sees; null for all.
    #[schema(required, value_type = Option<Vec<String>>)]
    regions: VisibleRegions,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct NewSession {
    #[serde(flatten)]
    user: UserRights,
    /// To be sent as `Authorization: Bearer TOKEN`.
    token: String,
    /// End of the session, epoch milliseconds: after 12 hours, or earlier with the JSON Web Token.
    expires: u64,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct SignedIn {
    #[serde(flatten)]
    user: UserRights,
    /// End of the session, epoch milliseconds; null if the request has none.
    #[schema(required)]
    expires: Option<u64>,
    /// Whether the API requires credentials.
    sign_in: bool,
}

/// Sign in, for a token that is valid on every node.
///
/// Without a body, the credentials of the Authorization header count.
#[utoipa::path(
    post, path = "/api/v1/session", operation_id = "signIn",
    request_body = Option<SignIn>,
    responses((status = 200, body = NewSession, description = "The session"), (status = 503)),
)]
pub(crate) async fn begin(
    State(api): ApiState,
    request: Request,
) -> Result<Json<NewSession>, HttpProblem> {
    let client = request.extensions().get::<Arc<ApiPeer>>().cloned();
    let client = client.expect("the server adds the client to each request");
    let header = request.headers().get(header::AUTHORIZATION);
    let header = header.and_then(|header| RequestCredentials::read(header.to_str().ok()?));
    let body = read_body(request.into_body(), BODY_MAX).await?;
    let credentials = if body.is_empty() {
        header.ok_or_else(HttpProblem::unauthorised)?
    } else {
        credentials(request::object(&body)?)?
    };
    if NamedToken::name_in(&credentials.password).is_some() {
        return Err(HttpProblem::forbidden(
            "a named token has no sessions: send it with each request, as `Authorization: Bearer TOKEN`",
        ));
    }
    let is_current = api.node.broker.auth.cluster().is_current();
    let proved = caller::prove(&api, &client, credentials).await;
    let user = match is_current {
        true => proved?,
        false => proved.map_err(caller::not_known_yet)?,
    };
    new_session(&api, user).await
}

/// Begins the session of a proved user.
pub(super) async fn new_session(
    api: &Api,
    user: AuthenticatedUser,
) -> Result<Json<NewSession>, HttpProblem> {
    let AuthenticatedUser {
        caller,
        holder,
        secret,
        token_key,
        expires_s,
    } = user;
    let caller = caller.confined(api)?;
    let expires_s = (now_s() + SESSION_S).min(expires_s.unwrap_or(u64::MAX));
    let begun = api.sessions.begin(
        &api.node.cluster,
        caller.scope(),
        (holder, token_key),
        &secret,
        expires_s,
    );
    let token = begun.await.map_err(unavailable)?;
    Ok(Json(NewSession {
        user: describe(&caller),
        token,
        expires: 1000 * expires_s,
    }))
}

fn credentials(given: SignIn) -> Result<RequestCredentials, HttpProblem> {
    let (name, password) = match given {
        SignIn {
            username: Some(name),
            password: Some(password),
            token: None,
        } => (Some(name), password),
        SignIn {
            username: None,
            password: None,
            token: Some(token),
        } => (None, token),
        _ => {
            let detail = "must have username and password, or a token";
            return Err(HttpProblem::invalid("/", detail));
        }
    };
    Ok(RequestCredentials {
        name,
        password: Bytes::from(password),
    })
}

/// The signed-in user, with role and regions.
#[utoipa::path(
    get, path = "/api/v1/session", operation_id = "showSession",
    responses((status = 200, body = SignedIn, description = "The user")),
)]
pub(crate) async fn show(State(api): ApiState, caller: Caller) -> Json<SignedIn> {
    let session = caller.session.as_ref();
    Json(SignedIn {
        user: describe(&caller),
        expires: session.map(|session| 1000 * session.expires_s),
        sign_in: must_sign_in(&api),
    })
}

/// End the session of this request on all nodes.
#[utoipa::path(
    delete, path = "/api/v1/session", operation_id = "signOut",
    responses(
        (status = 204, description = "The session has ended"),
        (status = 409), (status = 503),
    ),
)]
pub(crate) async fn end(State(api): ApiState, caller: Caller) -> Result<StatusCode, HttpProblem> {
    let session = caller.session.ok_or_else(|| {
        HttpProblem::conflict(
            "the request has no session: send its token as `Authorization: Bearer TOKEN`",
        )
    })?;
    let ended = api.sessions.end(&api.node.cluster, &session).await;
    ended.map_err(unavailable)?;
    Ok(StatusCode::NO_CONTENT)
}

fn describe(caller: &Caller) -> UserRights {
    UserRights {
        user: caller.user.clone(),
        role: caller.role,
        tenant: caller
            .scope()
            .tenant()
            .map(|tenant| tenant.name.to_string()),
        regions: caller.scope().regions().clone(),
    }
}

fn unavailable(error: SessionError) -> HttpProblem {
    HttpProblem::unavailable(error.to_string())
}
