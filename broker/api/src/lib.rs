//! The HTTP API: fences, positions, alerts, clients, sinks, health and metrics; and the dashboard,
//! which uses it.
//!
//! `socket ─► server ─► **guard** ─► request ─► handler`. `permissions` has the role that each call
//! needs. Never on the message path. Lists answer
//! `{"data":[…],"meta":{"cursor":…}}`; errors are RFC 9457 problem documents.

mod accept;
mod acknowledgements;
mod alerts;
mod audit;
mod backup;
mod caller;
mod client;
mod clients;
mod cluster;
mod condition;
mod dashboard;
mod devices;
mod end_session;
mod events;
mod fence_trial;
mod fences;
mod forget;
mod forget_feeds;
mod graphql;
mod guard;
mod health;
mod newest;
mod openapi;
mod operate;
mod own_properties;
mod permissions;
mod position_stream;
mod positions;
mod problems;
mod publish;
mod push;
mod recording;
mod regions;
mod request;
pub mod running_sinks;
mod server;
mod sessions;
mod sign_in;
mod sinks;
mod trace;
mod trips;
mod unknown_node;

use std::path::PathBuf;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderValue, header};
use axum::middleware;
use axum::response::Response;
use axum::routing::{MethodRouter, get};
use metrics_exporter_prometheus::PrometheusHandle;
use tokio::sync::watch;

use crate::running_sinks::Sinks;
pub use dashboard::PageServers;
pub use graphql::schema_text as graphql_schema;
use meridian_base::reload::Reloads;
use meridian_base::secret::Secret;
use meridian_base::startup::Startup;
use meridian_gateways::http::{Problem, read_small_body};
use meridian_node::backup::Schedule;
use meridian_node::node::Node;
use meridian_node::push::PushOptions;
pub use problems::{ClusterProblem, find_problems};
pub use server::HttpServer;
pub use sessions::Sessions;

/// State of the API's handlers.
pub struct Api {
    /// The node.
    pub node: Arc<Node>,
    /// Its sinks.
    pub sinks: Arc<Sinks>,
    /// Renders the metrics.
    pub metrics: PrometheusHandle,
    /// Has all watched files read again.
    pub reloads: Reloads,
    /// A caller with this token is an admin. Without a way to sign in, only loopback is served.
    pub token: Option<Secret<String>>,
    /// Whether the listener is on loopback.
    pub loopback: bool,
    /// The file of the users, if there is one.
    pub users_file: Option<PathBuf>,
    /// The file of the access rules, if there is one.
    pub acl_file: Option<PathBuf>,
    /// The backups that the cluster makes by itself, if any.
    pub schedule: Option<Arc<Schedule>>,
    /// Notifications of browsers, if the configuration has them.
    pub push: Option<Arc<PushOptions>>,
    /// The configuration, without secrets.
    pub config: serde_json::Value,
    /// Servers that the dashboard connects to.
    pub page_servers: PageServers,
    /// Set when the server stops. Answers without an end then end.
    pub stopped: watch::Receiver<bool>,
    /// Begins and ends sessions of users.
    pub sessions: Sessions,
}

type Shared = State<Arc<Api>>;

/// Creates a router and, for the test that compares it with `/openapi.json`, the list of its
/// routes.
macro_rules! routes {
    ($list:ident, $router:ident: $($path:literal => $($method:ident $handler:path),+;)+) => {
        #[cfg(test)]
        const $list: &[(&str, &[&str])] = &[$(($path, &[$(stringify!($method)),+])),+];

        fn $router() -> Router<Arc<Api>> {
            Router::new()$(.route($path, MethodRouter::new()$(.$method($handler))+))+
        }
    };
}

routes! { OPEN, open:
    "/healthz" => get health::alive;
    "/readyz" => get health::ready;
    "/readyz/ordered" => get health::ready_in_order;
}

routes! { GUARDED, guarded:
    "/api/v1/session" => get sign_in::show, post sign_in::begin, delete sign_in::end;
    "/api/v1/fences" => get fences::list, put fences::replace, post fences::add;
    "/api/v1/fences/{id}" => get fences::get, put fences::put, delete fences::remove;
    "/api/v1/positions" => get positions::query;
    "/api/v1/positions/stream" => get position_stream::follow;
    "/api/v1/positions/{device}" => get positions::get;
    "/api/v1/devices" => get devices::list, delete forget::forget_silent;
    "/api/v1/devices/{device}" => get devices::get, delete forget::forget;
    "/api/v1/devices/{device}/explain" => get devices::explain;
    "/api/v1/devices/{device}/track" => get devices::track;
    "/api/v1/devices/{device}/trips" => get trips::list;
    "/api/v1/alerts" => get alerts::list;
    "/api/v1/alerts/acknowledged" => get acknowledgements::list;
    "/api/v1/alerts/{event_id}/acknowledged" => put acknowledgements::add,
        delete acknowledgements::remove;
    "/api/v1/graphql" => get graphql::open, post graphql::answer;
    "/api/v1/nodes" => get operate::nodes;
    "/api/v1/nodes/{id}/{what}" => post cluster::change_node;
    "/api/v1/cluster/rebalance" => post cluster::rebalance;
    "/api/v1/cluster/promote" => post cluster::promote;
    "/api/v1/problems" => get problems::list;
    "/api/v1/regions" => get regions::list;
    "/api/v1/regions/{name}" => put regions::add, delete regions::remove;
    "/api/v1/shards" => get operate::shards;
    "/api/v1/shards/{name}/split" => post regions::split;
    "/api/v1/shards/{name}/transfer/{to}" => post cluster::transfer;
    "/api/v1/shards/{name}/verify" => post cluster::verify;
    "/api/v1/shards/{name}/move/{from}/{to}" => post cluster::move_copy;
    "/api/v1/clients" => get clients::list;
    "/api/v1/clients/{id}" => get clients::show, delete operate::kick;
    "/api/v1/trace" => get trace::trace;
    "/api/v1/sinks" => get sinks::list;
    "/api/v1/sinks/{name}/pause" => post sinks::pause;
    "/api/v1/sinks/{name}/resume" => post sinks::resume;
    "/api/v1/sinks/{name}/replay" => post sinks::replay, delete sinks::stop_replay;
    "/api/v1/sinks/{name}/test" => post sinks::test;
    "/api/v1/publish" => post publish::publish;
    "/api/v1/push" => get push::key;
    "/api/v1/push/subscriptions" => get push::list, post push::subscribe;
    "/api/v1/push/subscriptions/{id}" => delete push::unsubscribe;
    "/api/v1/config" => get operate::config;
    "/api/v1/backup" => get backup::schedule, post backup::create, put backup::stored;
    "/api/v1/reload" => post operate::reload;
    "/api/v1/audit" => get audit::list;
    "/metrics" => get health::metrics;
    "/openapi.json" => get openapi::document;
}

/// The routes while the node starts: alive, and not ready. Each answer closes its connection, so
/// that the next request finds all routes.
fn starting(startup: Arc<Startup>) -> Router {
    let close = |mut response: Response| async {
        let close = HeaderValue::from_static("close");
        response.headers_mut().insert(header::CONNECTION, close);
        response
    };
    Router::new()
        .route("/healthz", get(health::alive))
        .route("/readyz", get(health::starting))
        .route("/readyz/ordered", get(health::starting_in_order))
        .fallback(|State(startup): State<Arc<Startup>>| async move {
            Problem::unavailable(startup.to_detail())
        })
        .layer(middleware::map_response(close))
        .with_state(startup)
}

/// All routes.
pub fn router(api: Arc<Api>) -> Router {
    let authorise = middleware::from_fn_with_state(Arc::clone(&api), guard::authorise);
    let admit_page = middleware::from_fn_with_state(Arc::clone(&api), guard::admit_page);
    guarded()
        .route_layer(authorise)
        .merge(dashboard::routes().route_layer(admit_page))
        .merge(open())
        .fallback(|| async {
            Problem::not_found(
                "no such page; the API is under /api/v1, and /openapi.json describes it",
            )
        })
        .method_not_allowed_fallback(|| async { Problem::method_not_allowed() })
        .layer(middleware::from_fn(guard::protect))
        .layer(middleware::from_fn(read_small_body))
        .with_state(api)
}
