//! Access control of the API: the caller and its role, the Host header, the origin.
//!
//! `server ─► **guard** ─► handler`. `caller` finds the user, and `permissions` the role that a
//! call needs. The guard also writes the audit log.

use std::sync::Arc;

use axum::RequestExt as _;
use axum::extract::{MatchedPath, RawPathParams, Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use meridian_auth::Role;
use meridian_gateways::http::HttpProblem;
use meridian_gateways::listener::is_loopback_name;

use crate::Api;
use crate::access::caller::{Caller, CallerProof, RequestCredentials, wrong_host};
use crate::access::client::ApiPeer;
use crate::access::cors::{self, has_foreign_origin, opens_socket};
use crate::access::permissions::{Callers, Permission, is_for_repair, permission};
use crate::access::recording::Recording;
use crate::http::body_budget::{self, BodyShare};
use crate::http::{missing_shards, time_limit};

/// The header of requests by a script of a page. To those the browser must not add a dialog for the
/// password: the dashboard has a form.
const BY_SCRIPT: &str = "x-requested-with";

/// Once there is a way to sign in, every call except the health checks needs a caller with the
/// right role, on loopback too: a reverse proxy on this machine forwards requests from anywhere.
///
/// Before that, only loopback is served, and the Host header must name loopback. With DNS
/// rebinding, the name of a hostile web page resolves to this address; its browser then treats the
/// API as the same origin, and only the Host header reveals the attack.
pub(crate) async fn authorise(
    State(api): State<Arc<Api>>,
    path: MatchedPath,
    mut request: Request,
    next: Next,
) -> Response {
    let client = request.extensions().get::<Arc<ApiPeer>>().cloned();
    let client = client.expect("the server adds the client to each request");
    if let Err(problem) = check_certificate(&client) {
        return problem.into_response();
    }
    let permission = permission(request.method(), path.as_str());
    if permission.role.is_none() {
        return next.run(request).await;
    }
    let proof = CallerProof {
        client: Arc::clone(&client),
        credentials: credentials(&request),
        is_local_name: names_loopback(&request),
        is_for_repair: is_for_repair(request.method(), path.as_str()),
    };
    if opens_socket(&request) && proof.is_missing(&api) {
        request.extensions_mut().insert(proof);
        return next.run(request).await;
    }
    let caller = proof.caller(&api).await;
    let caller = match caller.and_then(|caller| caller.take_request().map(|()| caller)) {
        Ok(caller) => caller,
        Err(problem) => return problem.into_response(),
    };
    let action = permission
        .action
        .filter(|_| !is_trial(path.as_str(), request.uri()));
    let recording = match action {
        None => None,
        Some(action) => {
            let parameters = request.extract_parts::<RawPathParams>().await.ok();
            let object = object(parameters.as_ref(), request.uri());
            Some(Recording::begin(
                &api.node, &caller, &client, action, object,
            ))
        }
    };
    let response = if let Err(problem) = admit(permission, &caller) {
        problem.into_response()
    } else {
        let regions = caller.scope().regions().clone();
        let share = BodyShare::new(caller.scope());
        request.extensions_mut().insert(caller);
        request.extensions_mut().insert(proof);
        let handle = |request| async move { missing_shards::run(&regions, request, next).await };
        body_budget::run(share, request, handle).await
    };
    if let Some(recording) = recording {
        let object = response.extensions().get().cloned();
        recording.end(response.status(), object).await;
    }
    response
}

/// Makes a change by the rules of another route, which makes the same one: the caller needs the
/// role for it, and the change is added to the audit log.
pub(crate) async fn change<T>(
    api: &Api,
    (caller, client): (&Caller, &ApiPeer),
    (method, path): (&Method, &str),
    object: &str,
    change: impl Future<Output = Result<T, HttpProblem>> + Send,
) -> Result<T, HttpProblem> {
    let permission = permission(method, path);
    let recording = permission
        .action
        .map(|action| Recording::begin(&api.node, caller, client, action, object.to_owned()));
    let changed = match admit(permission, caller) {
        Ok(()) => change.await,
        Err(problem) => Err(problem),
    };
    if let Some(recording) = recording {
        let status = changed
            .as_ref()
            .err()
            .map_or(StatusCode::OK, HttpProblem::status);
        recording.end(status, None).await;
    }
    changed
}

pub(crate) fn check_certificate(client: &ApiPeer) -> Result<(), HttpProblem> {
    let distrusted = || HttpProblem::forbidden("the client certificate is no longer trusted");
    client
        .has_valid_certificate()
        .then_some(())
        .ok_or_else(distrusted)
}

fn credentials(request: &Request) -> Option<RequestCredentials> {
    let header = request.headers().get(header::AUTHORIZATION)?;
    RequestCredentials::read(header.to_str().ok()?)
}

fn admit(permission: Permission, caller: &Caller) -> Result<(), HttpProblem> {
    if caller.scope().tenant().is_some() && permission.callers == Callers::Provider {
        let detail = "users of a tenant may not make this call: ask the operator of the cluster";
        return Err(HttpProblem::forbidden(detail));
    }
    match permission.role {
        Some(role) if caller.role < role => Err(missing(role, caller)),
        _ => Ok(()),
    }
}

fn missing(role: Role, caller: &Caller) -> HttpProblem {
    let user = caller.user.as_deref().unwrap_or("the caller");
    let own = caller.role;
    HttpProblem::forbidden(format!(
        "this needs the role {role}; {user} has the role {own}"
    ))
}

/// Whether a request only asks what a change of fences, accounts or vehicles would do.
fn is_trial(path: &str, uri: &Uri) -> bool {
    let mut parameters = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
    matches!(
        path,
        "/api/v1/fences" | "/api/v1/accounts" | "/api/v1/users" | "/api/v1/vehicles"
    ) && parameters.any(|(name, value)| name == "dry_run" && value != "false")
}

/// The object of a change: the names in the path, and the parameters that say more about it.
fn object(parameters: Option<&RawPathParams>, uri: &Uri) -> String {
    const SHOWN: [&str; 4] = ["end_session", "erase_devices", "region", "silent_for"];
    let names = parameters.into_iter().flatten();
    let names: Vec<&str> = names.map(|(_, value)| value).collect();
    let mut object = names.join("/");
    for (name, value) in form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()) {
        if SHOWN.contains(&&*name) {
            object.push_str(&format!(" {name}={value}"));
        }
    }
    object.trim_start().to_owned()
}

/// Serves the files of the dashboard, which have no data of users, to every browser: one of them is
/// the form to sign in. Without a way to sign in, the rules are those of [`authorise`].
pub(crate) async fn admit_page(
    State(api): State<Arc<Api>>,
    request: Request,
    next: Next,
) -> Response {
    let can_sign_in = api.token.is_some() || api.node.broker.auth.gives_roles();
    if can_sign_in || (api.loopback && names_loopback(&request)) {
        next.run(request).await
    } else if api.loopback {
        wrong_host().into_response()
    } else {
        HttpProblem::unauthorised().into_response()
    }
}

/// Whether the request has exactly one Host header and it names loopback, and so does the authority
/// of the target if there is one (RFC 9112 §3.2).
fn names_loopback(request: &Request) -> bool {
    let mut hosts = request.headers().get_all(header::HOST).iter();
    let (Some(host), None) = (hosts.next(), hosts.next()) else {
        return false;
    };
    let host = host.to_str().ok().and_then(|host| host.parse().ok());
    host.is_some_and(|host: Authority| is_loopback_name(&host))
        && request.uri().authority().is_none_or(is_loopback_name)
}

/// Refuses requests of another origin's page unless it is allowed, limits the time, and adds
/// headers that restrict what browsers may do with an answer.
pub(crate) async fn protect(State(api): State<Arc<Api>>, request: Request, next: Next) -> Response {
    // The request may also have a Content-Length header. A proxy in front of the broker could use
    // it and take the end of this request for the next one (RFC 9112 §6.1).
    let is_last = request.headers().contains_key(header::TRANSFER_ENCODING);
    let is_by_script = request.headers().contains_key(BY_SCRIPT);
    let origin = cors::allowed_origin(&api, request.headers());
    let at_once = (origin.as_ref()).and_then(|_| cors::answer_at_once(&api, &request));
    let mut response = if let Some(response) = at_once {
        response
    } else if origin.is_none() && is_foreign(&request) {
        HttpProblem::forbidden("cross-origin requests cannot change anything")
            .at("Origin")
            .into_response()
    } else {
        time_limit::run(request, next).await
    };
    let is_refused = response.status() == StatusCode::UNAUTHORIZED;
    let headers = response.headers_mut();
    if is_refused && (is_by_script || origin.is_some()) {
        headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    cors::add_headers(&api, origin, headers);
    if is_last {
        headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    headers.insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    // The dashboard sets its own policy.
    headers
        .entry(header::CONTENT_SECURITY_POLICY)
        .or_insert(HeaderValue::from_static("default-src 'none'"));
    // The files of the dashboard have no data of users, and may be kept.
    headers
        .entry(header::CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("no-store"));
    response
}

/// Whether a page of another origin makes a browser send a request that changes something.
fn is_foreign(request: &Request) -> bool {
    !matches!(*request.method(), Method::GET | Method::HEAD)
        && has_foreign_origin(request.headers())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_loopback(name: &str) -> bool {
        let authority: Result<Authority, _> = name.parse();
        authority.is_ok_and(|authority| is_loopback_name(&authority))
    }

    #[test]
    fn a_trial_of_fences_is_no_change_and_nothing_else_is_a_trial() {
        for (path, uri, expected) in [
            ("/api/v1/fences", "/api/v1/fences?dry_run=true", true),
            (
                "/api/v1/fences",
                "/api/v1/fences?id_property=a&dry_run=",
                true,
            ),
            ("/api/v1/fences", "/api/v1/fences?dry_run=false", false),
            ("/api/v1/fences", "/api/v1/fences", false),
            (
                "/api/v1/fences/{id}",
                "/api/v1/fences/a?dry_run=true",
                false,
            ),
        ] {
            assert_eq!(is_trial(path, &Uri::from_static(uri)), expected, "{uri}");
        }
    }

    #[test]
    fn the_object_of_a_change_has_no_unknown_parameter() {
        let uri = Uri::from_static("/api/v1/clients/a?end_session=true&token=secret");
        assert_eq!(object(None, &uri), "end_session=true");
    }

    #[test]
    fn loopback_has_names_and_addresses_with_any_port() {
        for name in [
            "localhost",
            "LOCALHOST:18083",
            "localhost.",
            "node1.localhost:80",
            "127.0.0.1",
            "127.8.9.10:18083",
            "[::1]:18083",
        ] {
            assert!(is_loopback(name), "{name}");
        }
    }

    #[test]
    fn no_other_name_passes_for_loopback() {
        for name in [
            "evil.example",
            "localhost.evil.example",
            "127.0.0.1.evil.example:18083",
            "evillocalhost",
            "localhost@evil.example",
            "10.0.0.1",
            "[::2]",
            "0.0.0.0",
            "",
        ] {
            assert!(!is_loopback(name), "{name}");
        }
    }
}
