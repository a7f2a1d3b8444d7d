//! The paths of the listener. Each handler reads a request and passes its content on.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router, middleware};
use bytes::Bytes;
use meridian_core::geo::HOLD;
use serde_json::Value;

use super::login::{IngestPeer, Login, LoginRequest};
use super::native::encoding_of_fixes;
use super::publisher::{IngestPublisher, content_type, is_type, topic};
use super::{body, home_assistant, osmand, overland, owntracks, traccar};
use crate::http::{HttpProblem, read_small_body};

type IngestState = State<Arc<IngestPublisher>>;
type Connected = Extension<Arc<IngestPeer>>;
/// The region in the path of an app, if there is one.
type PathRegion = Option<Path<String>>;

/// All paths. `/`, `/pub` and `/gprmc/Data` are those of Traccar, of the OwnTracks Recorder and of
/// OpenGTS, so that a fleet that used them changes nothing but the host.
pub(super) fn router(publisher: Arc<IngestPublisher>) -> Router {
    let mut router = Router::new()
        .route("/gps/{region}/{device}", post(fixes))
        .route("/gps/{region}/{device}/position", post(fixes))
        .route("/publish/{*topic}", post(message));
    for path in ["/", "/osmand", "/osmand/{region}", "/gprmc/Data"] {
        router = router.route(path, get(from_osmand).post(from_osmand));
    }
    for path in ["/pub", "/owntracks", "/owntracks/{region}"] {
        router = router.route(path, post(from_owntracks));
    }
    for path in ["/traccar", "/traccar/{region}"] {
        router = router.route(path, post(from_traccar));
    }
    for path in ["/overland", "/overland/{region}"] {
        router = router.route(path, post(from_overland));
    }
    for path in ["/homeassistant", "/homeassistant/{region}"] {
        router = router.route(path, post(from_home_assistant));
    }
    router
        .fallback(|| async {
            let detail = "no such path: devices send to /gps/REGION/DEVICE, /publish/TOPIC, /osmand, /owntracks, \
                          /overland, /traccar, /homeassistant or /gprmc/Data";
            HttpProblem::not_found(detail)
        })
        .method_not_allowed_fallback(|| async { HttpProblem::method_not_allowed() })
        .layer(middleware::from_fn(read_small_body))
        .with_state(publisher)
}

/// The name of a path's protocol in metrics.
pub(super) fn protocol(path: &str) -> &'static str {
    match path.split('/').nth(1) {
        Some("gps") => "gps",
        Some("publish") => "publish",
        Some("" | "osmand") => "osmand",
        Some("gprmc") => "opengts",
        Some("overland") => "overland",
        Some("homeassistant") => "homeassistant",
        Some("pub" | "owntracks") => "owntracks",
        Some("traccar") => "traccar",
        _ => "unknown",
    }
}

/// A request whose user is proved, and whose body is not read yet.
struct AuthenticatedRequest {
    parts: Parts,
    query: Vec<(String, String)>,
    login: Arc<Login>,
    body: Body,
}

impl AuthenticatedRequest {
    /// `has_login_in_query`: the app of the device may be unable to send headers.
    async fn admit(
        publisher: &IngestPublisher,
        client: &IngestPeer,
        request: Request,
        has_login_in_query: bool,
    ) -> Result<Self, HttpProblem> {
        let (parts, body) = request.into_parts();
        let query = parts.uri.query().unwrap_or_default();
        let query: Vec<_> = form_urlencoded::parse(query.as_bytes())
            .into_owned()
            .collect();
        let claim = LoginRequest::read(&parts.headers, &query, has_login_in_query)?;
        let login = client
            .login(&publisher.backend, &parts.headers, claim)
            .await?;
        Ok(AuthenticatedRequest {
            login,
            parts,
            query,
            body,
        })
    }

    async fn body(&mut self, publisher: &IngestPublisher) -> Result<Bytes, HttpProblem> {
        let body = std::mem::take(&mut self.body);
        body::read(&publisher.backend, &self.parts.headers, body).await
    }

    /// The device that the address names, if it names one.
    fn device(&self) -> Option<&str> {
        let mut named = self.query.iter();
        let named =
            named.find(|(name, value)| osmand::DEVICE.contains(&&**name) && !value.is_empty());
        named.map(|(_, device)| device.as_str())
    }
}

/// Whether a body is JSON. Programs send it without a content type, or with that of a form.
fn is_json(kind: Option<&str>, body: &[u8]) -> bool {
    let is_named = kind.is_some_and(|kind| is_type(kind, "application/json"));
    // Some clients name a type although everything is in the address.
    let first = body.trim_ascii_start().first();
    first.is_some_and(|first| is_named || matches!(first, b'{' | b'['))
}

async fn fixes(
    State(publisher): IngestState,
    Extension(client): Connected,
    Path((region, device)): Path<(String, String)>,
    request: Request,
) -> Result<Json<Value>, HttpProblem> {
    let mut request = AuthenticatedRequest::admit(&publisher, &client, request, false).await?;
    let topic = publisher.position_topic(&region, &device)?;
    // Before the body is read, and maybe decompressed.
    request
        .login
        .sender(&publisher.backend, &device)?
        .check(&topic)?;
    let content_type = encoding_of_fixes(&request.parts.headers)?;
    let payload = request.body(&publisher).await?;
    let hold = request.query.iter().find(|(name, _)| name == HOLD);
    let hold = hold.map(|(_, value)| value.as_str());
    publisher
        .publish_fixes(
            &request.login,
            &device,
            (topic, payload),
            content_type,
            hold,
        )
        .await
}

async fn message(
    State(publisher): IngestState,
    Extension(client): Connected,
    Path(name): Path<String>,
    request: Request,
) -> Result<Json<Value>, HttpProblem> {
    let mut request = AuthenticatedRequest::admit(&publisher, &client, request, false).await?;
    let topic = topic(name)?;
    let content_type = content_type(&request.parts.headers)?;
    let payload = request.body(&publisher).await?;
    publisher
        .publish_message(&request.login, (topic, payload), content_type)
        .await
}

async fn from_osmand(
    State(publisher): IngestState,
    Extension(client): Connected,
    region: PathRegion,
    request: Request,
) -> Result<StatusCode, HttpProblem> {
    let mut request = AuthenticatedRequest::admit(&publisher, &client, request, true).await?;
    let body = request.body(&publisher).await?;
    let now_ms = publisher.backend.now_ms();
    let kind = content_type(&request.parts.headers)?;
    let reports = if is_json(kind.as_deref(), &body) {
        osmand::from_json(&body, request.device(), now_ms)?
    } else {
        let form = form_urlencoded::parse(&body).into_owned();
        let parameters = std::mem::take(&mut request.query).into_iter().chain(form);
        vec![osmand::from_parameters(parameters, now_ms)?]
    };
    publisher
        .publish_reports(&request.login, name_of(&region), reports)
        .await?;
    Ok(StatusCode::OK)
}

async fn from_owntracks(
    State(publisher): IngestState,
    Extension(client): Connected,
    region: PathRegion,
    request: Request,
) -> Result<Response, HttpProblem> {
    let mut request = AuthenticatedRequest::admit(&publisher, &client, request, false).await?;
    let body = request.body(&publisher).await?;
    let device = owntracks::device(&request.parts.headers, &request.query, &body)?;
    if let Some(device) = device {
        publisher
            .publish_position(&request.login, (name_of(&region), device.as_str()), body)
            .await?;
    }
    // The app expects a list of messages for it.
    Ok(json("[]"))
}

async fn from_traccar(
    State(publisher): IngestState,
    Extension(client): Connected,
    region: PathRegion,
    request: Request,
) -> Result<StatusCode, HttpProblem> {
    let mut request = AuthenticatedRequest::admit(&publisher, &client, request, false).await?;
    let body = request.body(&publisher).await?;
    let reports = traccar::from_json(&body)?;
    publisher
        .publish_reports(&request.login, name_of(&region), reports)
        .await?;
    Ok(StatusCode::OK)
}

async fn from_overland(
    State(publisher): IngestState,
    Extension(client): Connected,
    region: PathRegion,
    request: Request,
) -> Result<Response, HttpProblem> {
    let mut request = AuthenticatedRequest::admit(&publisher, &client, request, true).await?;
    let body = request.body(&publisher).await?;
    let reports = overland::from_json(&body, request.device())?;
    publisher
        .publish_reports(&request.login, name_of(&region), reports)
        .await?;
    Ok(json(overland::ANSWER))
}

async fn from_home_assistant(
    State(publisher): IngestState,
    Extension(client): Connected,
    region: PathRegion,
    request: Request,
) -> Result<Response, HttpProblem> {
    let mut request = AuthenticatedRequest::admit(&publisher, &client, request, true).await?;
    let body = request.body(&publisher).await?;
    let now_ms = publisher.backend.now_ms();
    let report = home_assistant::from_json(&body, request.device(), now_ms)?;
    let reports = report.into_iter().collect();
    publisher
        .publish_reports(&request.login, name_of(&region), reports)
        .await?;
    Ok(json("{}"))
}

/// The region that the path names, if it does.
fn name_of(region: &PathRegion) -> Option<&str> {
    region.as_ref().map(|Path(region)| region.as_str())
}

/// An answer in JSON.
fn json(body: &'static str) -> Response {
    let json = HeaderValue::from_static("application/json");
    ([(header::CONTENT_TYPE, json)], body).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_is_json_if_its_type_says_so_or_its_first_character() {
        let json = Some("application/json; charset=utf-8");
        for (kind, body, expected) in [
            (json, "", false),
            (json, "id=7", true),
            (None, " {\"id\":7}", true),
            (None, "\n[]", true),
            (Some("text/plain"), "{}", true),
            (None, "id=7&lat=60.17", false),
        ] {
            assert_eq!(is_json(kind, body.as_bytes()), expected, "{kind:?} {body}");
        }
    }

    #[test]
    fn a_path_names_its_protocol() {
        for (path, name) in [
            ("/", "osmand"),
            ("/osmand/hel", "osmand"),
            ("/gps/hel/truck", "gps"),
            ("/publish/a/b", "publish"),
            ("/pub", "owntracks"),
            ("/traccar", "traccar"),
            ("/gprmc/Data", "opengts"),
            ("/overland/hel", "overland"),
            ("/homeassistant", "homeassistant"),
            ("/favicon.ico", "unknown"),
            ("*", "unknown"),
        ] {
            assert_eq!(protocol(path), name, "{path}");
        }
    }
}
