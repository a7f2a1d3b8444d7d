//! Signing in by a redirect to the company's OpenID Connect provider.
//!
//! `page ─► **begin** ─► provider ─► page ─► **finish** ─► session`. The page itself goes to the
//! provider, and gets its token in the body of an answer: no node redirects, or sets a cookie.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::{Extension, Json};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use meridian_base::random::random;
use meridian_gateways::http::{HttpProblem, read_body};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::access::caller::{AuthenticatedUser, company_caller, company_problem};
use crate::access::client::ApiPeer;
use crate::access::sessions::{Holder, now_s};
use crate::access::sign_in::{self, NewSession};
use crate::company::oidc::{OidcError, OidcSignIn, ReturnedCode, state_of};
use crate::http::request;
use crate::{Api, ApiState};

/// Largest body, bytes.
const BODY_MAX: usize = 16 << 10;
/// The answer for a code that proves no user.
const REFUSED: &str = "the sign-in at the identity provider is not valid, or too old: begin again";

/// The ways to sign in besides a password and a token.
#[derive(Serialize, ToSchema)]
pub(crate) struct SignInMethods {
    /// Addresses of the dashboard to which the OpenID Connect provider sends a browser back; none
    /// without a provider.
    redirect_urls: Vec<String>,
    /// The name of the provider for people.
    #[schema(required)]
    label: Option<String>,
}

/// The body of `POST session/oidc`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct RedirectRequest {
    /// One of `auth.oidc.redirect_urls`.
    redirect_url: String,
}

/// A sign-in that has begun.
#[derive(Serialize, ToSchema)]
pub(crate) struct ProviderRedirect {
    /// The address at the provider to which the browser goes.
    url: String,
    /// The parameter `state` with which it comes back.
    state: String,
    /// A secret that the browser keeps until then.
    verifier: String,
}

/// The body of `POST session/oidc/code`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ProviderCode {
    /// The parameter `code` from the provider.
    code: String,
    /// The parameter `state` from the provider.
    state: String,
    /// The secret that the browser has kept.
    verifier: String,
    /// The address with which the sign-in has begun.
    redirect_url: String,
}

/// Whether people can sign in at an OpenID Connect provider.
#[utoipa::path(
    get, path = "/api/v1/session/methods", operation_id = "signInMethods",
    responses((status = 200, body = SignInMethods, description = "The provider")),
)]
pub(crate) async fn methods(State(api): ApiState) -> Json<SignInMethods> {
    let config = api.company.oidc.as_ref().map(|oidc| &oidc.config);
    Json(SignInMethods {
        redirect_urls: config.map_or_else(Vec::new, |config| config.redirect_urls.clone()),
        label: config.and_then(|config| config.label.clone()),
    })
}

/// Begin a sign-in at the OpenID Connect provider.
#[utoipa::path(
    post, path = "/api/v1/session/oidc", operation_id = "signInAtProvider",
    request_body = RedirectRequest,
    responses(
        (status = 200, body = ProviderRedirect, description = "The address of the provider"),
        (status = 409), (status = 503),
    ),
)]
pub(crate) async fn begin(
    State(api): ApiState,
    Extension(client): Extension<Arc<ApiPeer>>,
    request: Request,
) -> Result<Json<ProviderRedirect>, HttpProblem> {
    let body = read_body(request.into_body(), BODY_MAX).await?;
    let RedirectRequest { redirect_url } = request::object(&body)?;
    let oidc = provider_for(&api, &redirect_url)?;
    let verifier = URL_SAFE_NO_PAD.encode(random::<32>());
    let url = oidc.authorization_url(&verifier, &redirect_url).await;
    Ok(Json(ProviderRedirect {
        url: url.map_err(|error| company_problem(&api, &client, None, &error, REFUSED))?,
        state: state_of(&verifier),
        verifier,
    }))
}

/// Finish a sign-in with the code of the provider, on any node.
#[utoipa::path(
    post, path = "/api/v1/session/oidc/code", operation_id = "signInWithCode",
    request_body = ProviderCode,
    responses(
        (status = 200, body = NewSession, description = "The session"),
        (status = 409), (status = 503),
    ),
)]
pub(crate) async fn finish(
    State(api): ApiState,
    Extension(client): Extension<Arc<ApiPeer>>,
    request: Request,
) -> Result<Json<NewSession>, HttpProblem> {
    let body = read_body(request.into_body(), BODY_MAX).await?;
    let given: ProviderCode = request::object(&body)?;
    let oidc = provider_for(&api, &given.redirect_url)?;
    let proved = oidc.prove(ReturnedCode {
        code: given.code,
        state: given.state,
        verifier: given.verifier,
        redirect_url: given.redirect_url,
    });
    let (user, key) = proved.await.map_err(|error| match &error {
        OidcError::NotProved(error) => company_problem(&api, &client, None, error, REFUSED),
        OidcError::TooManyGroups { .. } => HttpProblem::forbidden(error.to_string()),
        OidcError::NoGroups { .. } => HttpProblem::unavailable(error.to_string()),
    })?;
    let name = user.name.clone();
    let caller = company_caller(user, "auth.oidc")?;
    let user = AuthenticatedUser {
        holder: Holder::Oidc(name, caller.grant.clone()),
        caller,
        secret: oidc.settings.clone(),
        token_key: Some(key),
        expires_s: Some(now_s() + oidc.config.session_lifetime.as_secs()),
    };
    sign_in::new_session(&api, user).await
}

/// The provider, if it may send a browser to `redirect_url`.
fn provider_for<'a>(api: &'a Api, redirect_url: &str) -> Result<&'a OidcSignIn, HttpProblem> {
    let oidc = api.company.oidc.as_ref().ok_or_else(|| {
        HttpProblem::conflict("this node has no identity provider: configure [auth.oidc]")
    })?;
    if !(oidc.config.redirect_urls.iter()).any(|url| url == redirect_url) {
        let detail = "must be one of auth.oidc.redirect_urls";
        return Err(HttpProblem::invalid("/redirect_url", detail));
    }
    Ok(oidc)
}
