//! The server of a node with `node.witness`: it answers other nodes and health checks, no clients.

use std::sync::Arc;

use axum::Router;
use axum::routing::get;
use meridian_base::startup::Startup;
use meridian_cluster::{ClusterOptions, start_witness};
use meridian_config::Config;
use meridian_gateways::http::HttpProblem;
use tokio::signal::unix::{SignalKind, signal};

use super::ServeError;
use super::listeners::{ListenerKeys, start_http};

/// Serves as the witness of `cluster` until `stopped` returns.
///
/// # Errors
/// [`ServeError`].
pub async fn serve_as_witness(
    config: &Config,
    cluster: &ClusterOptions,
    stopped: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    // `systemctl reload` would end a process without a handler. A witness reads no files again.
    let _hangup = signal(SignalKind::hangup()).map_err(ServeError::Signals)?;
    let (keys, _) = ListenerKeys::load(config)?;
    let transport = start_witness(cluster, &config.node.data_dir).await?;
    let http = start_http(config, &keys, &Arc::new(Startup::default())).await?;
    if let Some(http) = &http {
        let no_api = || async {
            HttpProblem::not_found(
                "this node is a witness, and has no data: call a node of the cluster",
            )
        };
        let routes = Router::new()
            .route("/healthz", get(|| async { "ok\n" }))
            .route("/readyz", get(|| async { "ready\nwitness\n" }));
        http.serve(routes.fallback(no_api));
    }
    tracing::info!(address = %cluster.bind, "The witness is ready");
    stopped.await;
    tracing::info!("Stopping");
    transport.shutdown().await;
    if let Some(http) = http {
        http.stop().await;
    }
    Ok(())
}
