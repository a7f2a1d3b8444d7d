//! `meridian serve`: starts a node from a configuration, and runs it until it is told to stop.
//!
//! `listeners` opens the sockets, and `watched` lists the files that a running node reads again.
//! `services` lists the background work.

#[cfg(target_os = "linux")]
mod huge_pages;
pub(crate) mod kept_passwords;
mod listeners;
mod services;
mod threads;
mod watched;
mod witness;

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use listeners::{ListenError, ListenerKeys, shared_limits, start_for_clients, start_http};
use meridian_api::{self as admin, AddressLookup, Api, ApiSessions, HttpServer, PageServers};
use meridian_auth::certificates::ExpiryLog;
use meridian_auth::peer::ListenerKind;
use meridian_auth::tls::ListenerTlsError;
use meridian_backup::AuthPaths;
use meridian_base::clock::wall_ms;
use meridian_base::memory::{self, Memory};
use meridian_base::reload::{self, Reloads};
use meridian_base::startup::{StartError, Startup};
use meridian_base::{descriptors, telemetry};
use meridian_cluster::ActivityMeter;
use meridian_config::Config;
use meridian_core::spans;
use meridian_gateways::listener::Listener;
use meridian_node::node::Node;
use meridian_proto::NodeId;
use meridian_raft::wait_until_free;
use services::{NodeServices, auth_paths};
use threads::within;
pub use threads::{start_device_threads, start_shard_threads};
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use watched::{refresh_token_keys, watched};
pub use witness::serve_as_witness;

/// How long a start waits for the previous process, which may still be stopping.
const PREVIOUS_PROCESS_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a server may take to stop: `docker stop` kills after 10 s, and the store closes behind
/// it.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(7);

/// Why a server did not start.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The node.
    #[error(transparent)]
    Node(#[from] StartError),
    /// A certificate.
    #[error(transparent)]
    Tls(#[from] ListenerTlsError),
    /// An address.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The handler of SIGHUP cannot be installed.
    #[error("could not install signal handlers: {0}")]
    Signals(io::Error),
}

/// A node with its listeners, API and sinks.
pub struct Server {
    /// The node.
    pub node: Arc<Node>,
    listeners: Vec<(ListenerKind, Listener)>,
    http: Option<HttpServer>,
    services: NodeServices,
    upkeep: JoinHandle<()>,
    watcher: JoinHandle<()>,
    stop: watch::Sender<bool>,
}

impl Server {
    /// Starts everything that `config` names. The shards run on `shard_threads`. Clients, the API
    /// and the services run on the threads of the caller.
    ///
    /// # Errors
    /// [`ServeError`]; what had started ends with the process.
    pub async fn start(config: &Config, shard_threads: &Handle) -> Result<Server, ServeError> {
        // First, because a start may take long, and SIGHUP ends a process without a handler.
        let hangup = signal(SignalKind::hangup()).map_err(ServeError::Signals)?;
        let metrics = telemetry::install();
        let files_max = descriptors::raise();
        // Certificates first: an invalid one is reported before a long replay.
        let (keys, certificates) = ListenerKeys::load(config)?;
        // With an expired certificate the start may wait for ever, so the warning comes first.
        let mut expiry_log = ExpiryLog::default();
        expiry_log.check(&certificates, wall_ms().div_euclid(1000));
        // Before any address is bound: the process that has the data may have the addresses, too.
        wait_for_data(&config.node.data_dir).await?;
        let startup = Arc::new(Startup::default());
        let http = start_http(config, &keys, &startup).await?;
        let node = within(shard_threads, Node::start(config.node_options(), &startup)).await?;
        node.shards.client_threads.get_or_init(Handle::current);
        // Before the listeners: the clients of a lost site are already trying to connect.
        kept_passwords::restore(&node);
        node.cluster.configured_id.get_or_init(|| config.node.id);
        trace_publications(config, node.id);
        refresh_token_keys(config, &node);
        let certificates = Arc::new(certificates);
        node.cluster
            .certificates
            .get_or_init(|| Arc::clone(&certificates));
        node.spawn(expiry_log.run(certificates));
        let services = services::start(config, &node);
        let (stop, stopped) = watch::channel(false);
        let sources = watched(config, &keys, &node);
        let problems = node.cluster.problems.clone();
        for setting in config.unaccepted_settings() {
            let next_step = format!("correct {}, and restart the node", setting.key);
            problems.report(
                "unaccepted_setting",
                &setting.key,
                setting.to_string(),
                next_step,
            );
        }
        let (reloads, watcher) = reload::watch(sources, problems.clone(), hangup, stopped);
        let memory = Arc::clone(&node.broker.memory);
        let activity = Arc::clone(&node.cluster.activity);
        let limits = shared_limits(&config.limits, files_max);
        node.spawn(limits.clone().report_shortages(problems));
        let server = Server {
            upkeep: tokio::spawn(keep_up(memory, activity)),
            listeners: start_for_clients(config, &keys, &limits, &node.broker)?,
            watcher,
            node,
            http,
            services,
            stop,
        };
        server.serve_api(config, metrics, reloads);
        Ok(server)
    }

    /// Serves the API on the HTTP listener, if there is one.
    fn serve_api(&self, config: &Config, metrics: telemetry::MetricsRecorder, reloads: Reloads) {
        let Some(http) = &self.http else {
            return;
        };
        let page_servers = self.page_servers(config);
        let mut shown = config.shown(self.node.id);
        shown["dashboard"]["ws"] = page_servers.ws.clone().into();
        shown["dashboard"]["wss"] = page_servers.wss.clone().into();
        shown["dashboard"]["addresses"] = config.allowed_geocoder().is_some().into();
        let AuthPaths {
            users: users_file,
            acl: acl_file,
        } = auth_paths(config);
        let listener = config.listeners.get(ListenerKind::Api);
        let api = Arc::new(Api {
            node: Arc::clone(&self.node),
            sinks: Arc::clone(&self.services.sinks),
            metrics,
            reloads,
            token: config.auth.api_token.clone(),
            loopback: http.address.ip().is_loopback(),
            users_file,
            acl_file,
            schedule: self.services.schedule.clone(),
            push: config.push.clone(),
            notifications: self.services.channels.clone(),
            config: shown,
            page_servers,
            addresses: config.allowed_geocoder().cloned().map(AddressLookup::new),
            arrival_searches: Arc::clone(&self.services.arrival_searches),
            stopped: self.stop.subscribe(),
            sessions: ApiSessions::default(),
            company: admin::CompanySignIn::start(
                &config.auth.company,
                &self.node,
                &config.node.data_dir,
            ),
            origins: listener
                .map(|http| http.allowed_origins.clone())
                .unwrap_or_default(),
            report_turns: Default::default(),
            account_turn: tokio::sync::Mutex::default(),
            last_catch_up: admin::LastCatchUp::default(),
        });
        http.serve(admin::router(api));
    }

    /// The servers that the dashboard connects to: the WebSocket listeners of this node at their
    /// addresses for clients, and those of the configuration.
    fn page_servers(&self, config: &Config) -> PageServers {
        let listener = |kind| {
            let (_, address) = self.addresses().find(|(known, _)| *known == kind)?;
            let advertised = config.listeners.get(kind)?.advertise.clone();
            Some(advertised.unwrap_or_else(|| format!(":{}", address.port())))
        };
        PageServers {
            config: config.dashboard.clone(),
            ws: listener(ListenerKind::WebSocket),
            wss: listener(ListenerKind::SecureWebSocket),
        }
    }

    /// The addresses of the listeners, with the ports that the system has chosen.
    pub fn addresses(&self) -> impl Iterator<Item = (ListenerKind, SocketAddr)> {
        let api = self
            .http
            .iter()
            .map(|http| (ListenerKind::Api, http.address));
        let for_clients = self.listeners.iter();
        (for_clients.map(|(kind, listener)| (*kind, listener.address))).chain(api)
    }

    /// Lets the connections that wait for batch ticks move to these threads from now on.
    pub fn serve_devices_in(&self, threads: &Handle) {
        (self.node.shards.device_threads).get_or_init(|| threads.clone());
    }

    /// Stops in the reverse order: new clients and requests, sinks, connected clients, the store.
    /// Ends within [`STOP_TIMEOUT`], even if work is still pending; everything acknowledged is on
    /// disk.
    pub async fn stop(self) {
        let deadline = Instant::now() + STOP_TIMEOUT;
        let stopped = tokio::time::timeout_at(deadline.into(), self.stop_in_order(deadline));
        if stopped.await.is_err() {
            tracing::warn!(
                "Ending before all tasks have stopped; acknowledged messages are not lost"
            );
        }
    }

    async fn stop_in_order(self, deadline: Instant) {
        let Server {
            node,
            listeners,
            http,
            services,
            upkeep,
            watcher,
            stop,
        } = self;
        stop.send_replace(true);
        node.broker.areas.close();
        for (_, listener) in listeners {
            listener.stop().await;
        }
        let http = async {
            if let Some(http) = http {
                http.stop().await;
            }
        };
        // The larger part of the time is left for the node, even if remote servers hang.
        let most = deadline.saturating_duration_since(Instant::now()) * 2 / 5;
        let outside = futures::future::join3(http, services.sinks.stop(), watcher);
        match tokio::time::timeout(most, outside).await {
            Ok((.., Ok(()))) => {}
            Ok((.., Err(error))) => tracing::error!(%error, "The file watcher failed"),
            Err(_) => tracing::warn!("Aborted running requests or sinks: the node stops"),
        }
        node.stop(deadline).await;
        upkeep.abort();
    }
}

/// Sends traces of publications to a receiver, if there is one. The node works without it.
fn trace_publications(config: &Config, node: NodeId) {
    let options = &config.tracing;
    let Some(receiver) = &options.endpoint else {
        return;
    };
    if let Err(error) = spans::install(receiver, &options.headers, options.ratio, node) {
        tracing::error!(%error, "Could not begin to trace publications");
    }
}

/// Waits until a previous process of this node has released its data.
async fn wait_for_data(data_dir: &Path) -> Result<(), StartError> {
    let data_dir = data_dir.to_owned();
    let waited =
        tokio::task::spawn_blocking(move || wait_until_free(&data_dir, PREVIOUS_PROCESS_TIMEOUT));
    waited.await.expect("it does not panic")?;
    Ok(())
}

/// Measures the memory and the activity, for ever.
async fn keep_up(memory: Arc<Memory>, activity: Arc<ActivityMeter>) {
    loop {
        tokio::time::sleep(memory::POLL_INTERVAL).await;
        memory.measure();
        activity.measure();
    }
}
