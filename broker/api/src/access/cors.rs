//! Lets the web pages of `listeners.http.allowed_origins` call the API (CORS).
//!
//! `request ─► **cors** ─► guard`. A browser adds a stored password or a client certificate to the
//! requests of any page. These prove nothing about the page, so it must bring a token of its own,
//! and no answer has `Access-Control-Allow-Credentials`.

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use meridian_gateways::http::HttpProblem;

use crate::Api;
use crate::access::caller::{RequestCredentials, must_sign_in};

/// Whether a page of another origin sends the request.
pub(crate) fn has_foreign_origin(headers: &HeaderMap) -> bool {
    let Some(origin) = headers.get(header::ORIGIN) else {
        return false;
    };
    let host = headers.get(header::HOST);
    let host = host.and_then(|host| host.to_str().ok()).unwrap_or("");
    let origin = origin.to_str().ok().and_then(|o| o.split_once("://"));
    origin.is_none_or(|(_, origin)| origin != host)
}

/// The origin of the request, if it is another one and is allowed. `*` does not count while the API
/// asks for no credentials: every page on the web would be an admin.
pub(crate) fn allowed_origin(api: &Api, headers: &HeaderMap) -> Option<HeaderValue> {
    let origin = headers.get(header::ORIGIN)?;
    let is_allowed =
        api.origins.names(origin.to_str().ok()?) || (api.origins.has_any() && must_sign_in(api));
    (is_allowed && has_foreign_origin(headers)).then(|| origin.clone())
}

/// The answer to a request of an allowed page that must not reach a route.
pub(super) fn answer_at_once(api: &Api, request: &Request) -> Option<Response> {
    let (method, path, headers) = (request.method(), request.uri().path(), request.headers());
    if method == Method::OPTIONS && headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD) {
        let allowed = [
            (
                header::ACCESS_CONTROL_ALLOW_METHODS,
                "GET, HEAD, POST, PUT, DELETE",
            ),
            // The wildcard does not cover this header.
            (header::ACCESS_CONTROL_ALLOW_HEADERS, "authorization, *"),
            (header::ACCESS_CONTROL_MAX_AGE, "600"),
        ];
        return Some((StatusCode::NO_CONTENT, allowed).into_response());
    }
    let credentials = headers.get(header::AUTHORIZATION);
    let credentials = credentials.and_then(|value| RequestCredentials::read(value.to_str().ok()?));
    let has_token = credentials.is_some_and(|credentials| credentials.name.is_none());
    let signs_in = method == Method::POST && path == "/api/v1/session";
    // A WebSocket asks for the credentials in its first message.
    let is_socket = opens_socket(request);
    let is_for_users = path.starts_with("/api/") || path == "/metrics" || path == "/openapi.json";
    let lacks_token = is_for_users && must_sign_in(api) && !has_token && !signs_in && !is_socket;
    lacks_token.then(|| token_required().into_response())
}

/// Whether a request opens a WebSocket. A script of a page cannot add credentials to such a
/// request, and sends them in the first message.
pub(super) fn opens_socket(request: &Request) -> bool {
    request.uri().path() == "/api/v1/graphql"
        && request.method() == Method::GET
        && request.headers().contains_key(header::UPGRADE)
}

pub(crate) fn token_required() -> HttpProblem {
    HttpProblem::not_authenticated(
        "a page of another origin must send `Authorization: Bearer TOKEN`, with a named token or that of a session",
    )
}

/// Lets the page of `origin` read an answer.
pub(super) fn add_headers(api: &Api, origin: Option<HeaderValue>, headers: &mut HeaderMap) {
    if !api.origins.is_empty() {
        headers.append(header::VARY, HeaderValue::from_static("Origin"));
    }
    if let Some(origin) = origin {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        let all = HeaderValue::from_static("*");
        headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, all);
    }
}
