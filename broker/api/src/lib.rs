//! The HTTP API: fences, positions, alerts, clients, sinks, health and metrics; and the dashboard,
//! which uses it.
//!
//! `socket ─► server ─► access::guard ─► handler`. `routes` lists the handlers, and
//! `access::permissions` the role that each needs. Never on the message path. Lists answer
//! `{"data":[…],"meta":{"cursor":…}}`; errors are RFC 9457 problem documents.

// `clippy.toml` lists the reads that would ignore the scope of a caller.
#![deny(clippy::disallowed_methods)]
// Some types only describe the API. The build of the tests, which write the description, reports
// the unused ones.
#![cfg_attr(not(test), allow(dead_code, unused_imports))]

#[cfg(not(test))]
extern crate meridian_openapi_markers as utoipa;

mod access;
mod accounts;
mod acknowledgements;
mod addresses;
mod alerts;
mod commands;
mod company;
mod dashboard;
mod devices;
mod fences;
mod graphql;
mod history;
mod http;
mod jobs;
mod links;
mod notifications;
#[cfg(test)]
mod openapi;
mod operate;
mod publish;
mod push;
mod report_schedules;
mod reports;
mod routes;
mod server;
mod severities;
mod tenants;
mod vehicles;

use std::path::PathBuf;
use std::sync::Arc;

pub use access::caller::LastCatchUp;
pub use access::sessions::ApiSessions;
pub use addresses::AddressLookup;
use axum::extract::State;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use axum::routing::get;
use axum::{Router, middleware};
pub use company::CompanySignIn;
pub use dashboard::PageServers;
pub use graphql::schema_text as graphql_schema;
use meridian_backup::BackupSchedule;
use meridian_base::reload::Reloads;
use meridian_base::secret::Secret;
use meridian_base::startup::Startup;
use meridian_base::telemetry::MetricsRecorder;
use meridian_connectors::running_sinks::Sinks;
use meridian_fleet::links::ending::ArrivalSearches;
use meridian_fleet::notifications::Channels;
use meridian_fleet::push::PushOptions;
use meridian_fleet::reports::ReportTurns;
use meridian_gateways::http::{HttpProblem, read_small_body};
use meridian_gateways::listener::AllowedOrigins;
use meridian_node::node::Node;
use meridian_thread_safe::ThreadSafe;
pub use operate::answers;
pub use operate::problems::{ClusterProblem, SinkCondition, find_problems};
pub use routes::openapi_text;
pub use server::HttpServer;
use tokio::sync::watch;

use crate::access::guard;
use crate::operate::health;

/// State of the API's handlers.
#[derive(ThreadSafe)]
pub struct Api {
    /// The node.
    pub node: Arc<Node>,
    /// Its sinks.
    pub sinks: Arc<Sinks>,
    /// Renders the metrics.
    pub metrics: MetricsRecorder,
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
    pub schedule: Option<Arc<BackupSchedule>>,
    /// Notifications of browsers, if the configuration has them.
    pub push: Option<Arc<PushOptions>>,
    /// The channels of rules and reports, if the configuration has them.
    pub notifications: Option<Arc<Channels>>,
    /// The configuration, without secrets.
    pub config: serde_json::Value,
    /// Servers that the dashboard connects to.
    pub page_servers: PageServers,
    /// Finds street addresses, if the configuration has a server for them.
    pub addresses: Option<Arc<AddressLookup>>,
    /// Spares the links for customers most searches in the history.
    pub arrival_searches: Arc<ArrivalSearches>,
    /// Limits the reports that are calculated at the same time.
    pub report_turns: ReportTurns,
    /// Set when the server stops. Answers without an end then end.
    pub stopped: watch::Receiver<bool>,
    /// Begins and ends sessions of users.
    pub sessions: ApiSessions,
    /// Proves people by the accounts of their company.
    pub company: CompanySignIn,
    /// The pages of other origins that may call the API.
    pub origins: AllowedOrigins,
    /// Held during a change of the accounts, so that those of one node do not overtake each other.
    pub account_turn: tokio::sync::Mutex<()>,
    /// Limits how long a node that has lost its cluster admits the users of that cluster.
    pub last_catch_up: LastCatchUp,
}

type ApiState = State<Arc<Api>>;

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
            HttpProblem::unavailable(startup.to_detail())
        })
        .layer(middleware::map_response(close))
        .with_state(startup)
}

/// All routes.
pub fn router(api: Arc<Api>) -> Router {
    let authorise = middleware::from_fn_with_state(Arc::clone(&api), guard::authorise);
    let admit_page = middleware::from_fn_with_state(Arc::clone(&api), guard::admit_page);
    let protect = middleware::from_fn_with_state(Arc::clone(&api), guard::protect);
    routes::guarded()
        .router()
        .route_layer(authorise)
        .merge(dashboard::routes().route_layer(admit_page))
        .merge(routes::open().router())
        .fallback(|| async {
            HttpProblem::not_found(
                "no such page; the API is under /api/v1, and /openapi.json describes it",
            )
        })
        .method_not_allowed_fallback(|| async { HttpProblem::method_not_allowed() })
        .layer(protect)
        .layer(middleware::from_fn(read_small_body))
        .with_state(api)
}
