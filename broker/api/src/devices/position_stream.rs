//! The devices in an area as server-sent events, for clients without MQTT.
//!
//! `areas ─► **stream** ─► response`. The format is that of the HTML standard, so a browser's
//! `EventSource` connects again by itself and names the last id that it has seen.

use std::convert::Infallible;
use std::io::Write as _;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse as _, Response};
use futures::StreamExt as _;
use meridian_auth::Scope;
use meridian_base::descriptors;
use meridian_base::runtime;
use meridian_core::areas::{
    AreaFilter, AreaProgress, AreaSubscription, Start, SubscribedArea, all_positions,
    position_topics, too_many_devices,
};
use meridian_gateways::http::HttpProblem;
use meridian_node::node::Node;
use meridian_queries::gaps;
use serde_json::json;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};

use crate::access::caller::{Caller, CallerProof};
use crate::http::accept;
use crate::http::request::Parameters;
use crate::{Api, ApiState, fences};

const EVENT_STREAM: &str = "text/event-stream";
/// Interval of comments without news, which keep proxies from closing the connection.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);
/// Size at which a part of the response is closed, bytes.
const PART_BYTES_MAX: usize = 64 << 10;
/// Maximum number of streams. Other requests need connections, too.
const STREAMS_MAX: u64 = 256;
/// How long a client waits before it connects again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The same after a refusal.
const REFUSED_RETRY_DELAY: Duration = Duration::from_secs(60);

/// One permit for each stream that may still begin. A process that may open few files has few
/// connections to spare: see `server.rs`.
static STREAMS: LazyLock<Arc<Semaphore>> = LazyLock::new(|| {
    let most = STREAMS_MAX.min(descriptors::files_max() / 16).max(1);
    let most = usize::try_from(most).unwrap_or(usize::MAX);
    Arc::new(Semaphore::new(most))
});

/// Devices in a box, a circle or a fence, and their changes, as server-sent events.
///
/// Requires one of `bbox`, `circle` and `fence`. The event `reset` comes first: forget all devices
/// except those in `keep` (`region/device`). Each other event is a reported position with the
/// member `change`: `present`, `entered`, `moved` or `left`. With `Accept: text/event-stream`, a
/// node that has too many streams answers with the event `refused` in place of 503.
#[utoipa::path(
    get, path = "/api/v1/positions/stream", operation_id = "followPositions",
    params(
        ("bbox" = Option<String>, Query,
            description = "`west,south,east,north`, degrees, edges included; with west above east \
            it crosses the antimeridian (RFC 7946 §5.2)"),
        ("circle" = Option<String>, Query, description = "`lon,lat,radius`, degrees and metres"),
        ("fence" = Option<String>, Query,
            description = "Id of a fence: the devices inside it to which it applies"),
        ("filter" = Option<String>, Query,
            description = "Topic filter that selects devices by the topics of their positions. \
            Default: `geo/+/+/position`"),
        ("Last-Event-ID" = Option<String>, Header, nullable = false,
            description = "Last id of an earlier stream with the same parameters, from any node: \
            positions that were seen are not sent again. The streams of a tenant have no ids"),
    ),
    responses(
        (status = 200, body = String, content_type = "text/event-stream",
            description = "An endless stream. A comment comes every 15 s without news"),
        (status = 404), (status = 503),
    ),
)]
pub(crate) async fn follow(
    State(api): ApiState,
    caller: Caller,
    Extension(proof): Extension<CallerProof>,
    headers: HeaderMap,
    parameters: Parameters,
) -> Result<Response, HttpProblem> {
    let place = place(&api, caller.scope(), &parameters)?;
    let topics = match parameters.get("filter") {
        None => all_positions(),
        Some(filter) => position_topics(filter)
            .map_err(|error| HttpProblem::invalid("filter", error.to_string()))?,
    };
    let Ok(permit) = Arc::clone(&STREAMS).try_acquire_owned() else {
        let detail =
            "this node has the maximum number of streams: use another node, or close other streams";
        // After another status than 200, an `EventSource` never connects again.
        if accept::weight(&headers, EVENT_STREAM) > 0.0 {
            return Ok(response(refusal(detail).into()));
        }
        return Err(HttpProblem::unavailable(detail).retry_after(HEARTBEAT_INTERVAL));
    };
    // An id has the offsets of all shards, which count the events of other tenants.
    let has_ids = caller.scope().tenant().is_none();
    let seen = headers.get("last-event-id").filter(|_| has_ids);
    // With an unknown id, the client gets all devices.
    let seen: Option<AreaProgress> = seen.and_then(|id| id.to_str().ok()?.parse().ok());
    let start = seen.map_or(Start::Positions, Start::After);
    let news = Arc::new(Notify::new());
    let wake = {
        let news = Arc::clone(&news);
        move || news.notify_one()
    };
    let areas = &api.node.broker.areas;
    let filter = AreaFilter {
        place,
        topics,
        regions: caller.scope().regions().clone(),
        member: None,
    };
    #[expect(
        clippy::disallowed_methods,
        reason = "the filter has the regions of the scope"
    )]
    let subscription = areas.subscribe(filter, start, Arc::default(), wake);
    let stream = PositionStream {
        node: Arc::clone(&api.node),
        scope: caller.scope().clone(),
        subscription,
        news,
        closed: areas.closed(),
        has_ids,
        is_open: false,
        has_reset: false,
        is_over: false,
        _permit: permit,
    };
    let parts = futures::stream::unfold(stream, |mut stream| async move {
        let part = stream.next_part().await?;
        Some((Ok::<_, Infallible>(part), stream))
    });
    let parts = parts.take_until(proof.lapsed(api, caller));
    Ok(response(Body::from_stream(parts)))
}

fn response(events: Body) -> Response {
    // nginx would keep the events back until its buffer is full.
    let unbuffered = [("x-accel-buffering", "no")];
    ([(header::CONTENT_TYPE, EVENT_STREAM)], unbuffered, events).into_response()
}

fn place(api: &Api, scope: &Scope, parameters: &Parameters) -> Result<SubscribedArea, HttpProblem> {
    let sides = parameters.numbers::<4>("bbox")?;
    let circle = parameters.numbers::<3>("circle")?;
    let (name, place) = match (sides, circle, parameters.get("fence")) {
        (Some(sides), None, None) => ("bbox", SubscribedArea::bounded(sides)),
        (None, Some(circle), None) => ("circle", SubscribedArea::circle(circle)),
        (None, None, Some(id)) => {
            let id = fences::whole_id(&api.node, scope, id);
            ("fence", Ok(SubscribedArea::Fence(id.into())))
        }
        (None, None, None) => {
            let detail = "is missing: use bbox=w,s,e,n, circle=lon,lat,m or fence=id";
            return Err(HttpProblem::invalid("bbox", detail));
        }
        _ => {
            let detail = "use only one of bbox, circle and fence";
            return Err(HttpProblem::invalid("bbox", detail));
        }
    };
    if let Ok(SubscribedArea::Fence(id)) = &place {
        fences::in_parameter(&api.node, scope, id)?;
    }
    place.map_err(|error| HttpProblem::invalid(name, error.to_string()))
}

struct PositionStream {
    node: Arc<Node>,
    scope: Scope,
    subscription: Arc<AreaSubscription>,
    /// Notified when the subscription has something to take.
    news: Arc<Notify>,
    closed: watch::Receiver<bool>,
    /// Whether the client is told where it can continue.
    has_ids: bool,
    /// Whether the first part was sent.
    is_open: bool,
    /// Whether the client was told which devices to keep.
    has_reset: bool,
    /// Whether the client was told that the area has too many devices.
    is_over: bool,
    _permit: OwnedSemaphorePermit,
}

impl PositionStream {
    /// Returns the next part of the response; `None` when the node stops, or when the client was
    /// told that the area has too many devices.
    async fn next_part(&mut self) -> Option<Vec<u8>> {
        if !std::mem::replace(&mut self.is_open, true) {
            return Some(format!("retry: {}\n\n", RETRY_DELAY.as_millis()).into_bytes());
        }
        loop {
            if self.subscription.is_over() {
                let was_reported = std::mem::replace(&mut self.is_over, true);
                return (!was_reported).then(|| refusal(&too_many_devices()));
            }
            let events = self.events();
            if !events.is_empty() {
                return Some(events);
            }
            let is_quiet = tokio::select! {
                () = self.news.notified() => false,
                () = runtime::sleep(HEARTBEAT_INTERVAL) => true,
                _ = self.closed.wait_for(|is_closed| *is_closed) => return None,
            };
            if is_quiet {
                let mut part = b": keep-alive\n\n".to_vec();
                self.write_id(&mut part);
                return Some(part);
            }
        }
    }

    /// The shards of the caller's regions that the search lacks; `None` while it waits for one that
    /// is not down.
    fn missing_shards(&self) -> Option<Vec<String>> {
        let mut names = Vec::new();
        for index in self.subscription.unsearched_shards()? {
            let shard = Some(self.node.shards.get(index)).filter(|shard| shard.is_down())?;
            if gaps::concerns(&self.node, shard, self.scope.regions()) {
                names.push(shard.name.clone());
            }
        }
        Some(names)
    }

    /// The events that are there now.
    fn events(&mut self) -> Vec<u8> {
        let mut events = Vec::new();
        if !self.has_reset {
            // Before the search is complete, the devices to keep are not known.
            let Some(missing) = self.missing_shards() else {
                return events;
            };
            self.has_reset = true;
            let kept = self.subscription.reported();
            let kept: Vec<String> = kept.iter().map(|topic| key(topic.as_str())).collect();
            let mut data = json!({ "keep": kept });
            if !missing.is_empty() {
                data["missing_shards"] = json!(missing);
            }
            let _infallible = write!(events, "event: reset\ndata: {data}\n\n");
        }
        while events.len() < PART_BYTES_MAX
            && let Some(change) = self.subscription.take()
        {
            events.extend_from_slice(b"data: ");
            // Between the values, a line break means the same as a space.
            let is_break = |byte| matches!(byte, b'\n' | b'\r');
            let payload = change.payload().into_iter();
            events.extend(payload.map(|byte| if is_break(byte) { b' ' } else { byte }));
            events.extend_from_slice(b"\n\n");
        }
        if !events.is_empty() {
            self.write_id(&mut events);
        }
        events
    }

    /// Writes the id from which the client can continue, if it was told everything until now. Ids
    /// are the same on all nodes.
    fn write_id(&self, to: &mut Vec<u8>) {
        if self.has_ids
            && let Some(progress) = self.subscription.progress()
        {
            let _infallible = write!(to, "id: {progress}\n\n");
        }
    }
}

/// The last event of a stream that is refused for this reason.
fn refusal(detail: &str) -> Vec<u8> {
    let data = json!({ "detail": detail });
    let retry_ms = REFUSED_RETRY_DELAY.as_millis();
    format!("retry: {retry_ms}\nevent: refused\ndata: {data}\n\n").into_bytes()
}

/// `{region}/{device}`, from the topic of a position.
fn key(topic: &str) -> String {
    let levels: Vec<&str> = topic.split('/').skip(1).take(2).collect();
    levels.join("/")
}
