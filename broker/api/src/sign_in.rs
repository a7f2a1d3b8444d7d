//! Signing in and out: `POST`, `GET` and `DELETE session`.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};

use super::caller::{self, Caller, Credentials, Proved, must_sign_in};
use super::client::Client;
use super::sessions::{SESSION_S, SessionError, now_s};
use super::{Shared, request};
use meridian_gateways::http::{Problem, read_body};

/// Largest body, bytes: a token, with room for the JSON around it.
const BODY_MAX: usize = 128 << 10;

/// The body of `POST session`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SignIn {
    username: Option<String>,
    password: Option<String>,
    token: Option<String>,
}

/// `{"username":…,"password":…}` or `{"token":…}`; without a body, the Authorization header counts.
/// Answers with the token of a new session.
pub(super) async fn begin(State(api): Shared, request: Request) -> Result<Json<Value>, Problem> {
    let client = request.extensions().get::<Arc<Client>>().cloned();
    let client = client.expect("the server adds the client to each request");
    let header = request.headers().get(header::AUTHORIZATION);
    let header = header.and_then(|header| Credentials::read(header.to_str().ok()?));
    let body = read_body(request.into_body(), BODY_MAX).await?;
    let credentials = if body.is_empty() {
        header.ok_or_else(Problem::unauthorised)?
    } else {
        credentials(request::object(&body)?)?
    };
    let Proved {
        caller,
        holder,
        secret,
        token_key,
        expires_s,
    } = caller::prove(&api, &client, credentials).await?;
    let expires_s = (now_s() + SESSION_S).min(expires_s.unwrap_or(u64::MAX));
    let begun = api
        .sessions
        .begin(&api.node.cluster, (holder, token_key), &secret, expires_s);
    let token = begun.await.map_err(unavailable)?;
    let mut answer = describe(&caller);
    answer["token"] = token.into();
    answer["expires"] = (1000 * expires_s).into();
    Ok(Json(answer))
}

fn credentials(given: SignIn) -> Result<Credentials, Problem> {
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
            return Err(Problem::invalid("/", detail));
        }
    };
    Ok(Credentials {
        name,
        password: Bytes::from(password),
    })
}

/// The signed-in user, with role and regions.
pub(super) async fn show(State(api): Shared, caller: Caller) -> Json<Value> {
    let mut answer = describe(&caller);
    let session = caller.session.as_ref();
    answer["expires"] = session.map(|session| 1000 * session.expires_s).into();
    answer["sign_in"] = must_sign_in(&api).into();
    Json(answer)
}

/// Ends the session of the request on all nodes.
pub(super) async fn end(State(api): Shared, caller: Caller) -> Result<StatusCode, Problem> {
    let session = caller.session.ok_or_else(|| {
        Problem::conflict(
            "the request has no session: send its token as `Authorization: Bearer TOKEN`",
        )
    })?;
    let ended = api.sessions.end(&api.node.cluster, &session).await;
    ended.map_err(unavailable)?;
    Ok(StatusCode::NO_CONTENT)
}

fn describe(caller: &Caller) -> Value {
    let grant = &caller.grant;
    json!({ "user": caller.user, "role": grant.role, "regions": grant.regions })
}

fn unavailable(error: SessionError) -> Problem {
    Problem::unavailable(error.to_string())
}
