//! `meridian serve`: starts a node from a configuration, and runs it until it is told to stop.
//!
//! `options` converts the configuration for the node, `watched` lists the files that a running node
//! reads again, and `shown` is the configuration for operators.

mod options;
mod shown;
mod watched;
mod witness;

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_proto::NodeId;
use meridian_raft::wait_until_free;
use metrics_exporter_prometheus::PrometheusHandle;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use meridian_api::running_sinks::Sinks;
use meridian_api::{self as admin, Api, HttpServer, PageServers, Sessions};
use meridian_auth::certificates::{Certificates, ExpiryLog};
use meridian_auth::tls::{Tls, TlsError};
use meridian_base::clock::wall_ms;
use meridian_base::descriptors;
use meridian_base::memory::{self, Memory};
use meridian_base::reload::{self, Reloads};
use meridian_base::startup::{StartError, Startup};
use meridian_base::telemetry;
use meridian_config::{API, Config, Listeners, PlainListener, is_loopback};
use meridian_core::spans;
use meridian_gateways::ingest::{Coap, Dtls, Ingest};
use meridian_gateways::listener::{ConnectionLimits, Listener, SharedLimits, Transport};
use meridian_node::backup::{AuthPaths, Schedule};
use meridian_node::node::Node;
use options::node_options;
use shown::shown;
use watched::{refresh_token_keys, watched};
pub use witness::serve_as_witness;

/// How long a start waits for the previous process, which may still be stopping.
const STOPPING_MAX: Duration = Duration::from_secs(10);
/// How long a server may take to stop: `docker stop` kills after 10 s, and the store closes behind
/// it.
pub const STOP_MAX: Duration = Duration::from_secs(7);

/// Why a server did not start.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The node.
    #[error(transparent)]
    Node(#[from] StartError),
    /// A certificate.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// An address.
    #[error("{listener} cannot listen on {address}: {source}; {}", next_step(.source))]
    Bind {
        /// The kind of listener.
        listener: &'static str,
        /// Its address.
        address: SocketAddr,
        /// The error of the system.
        source: io::Error,
    },
    /// The handler of SIGHUP cannot be installed.
    #[error("could not install signal handlers: {0}")]
    Signals(io::Error),
}

/// Helps an operator whose address the system has refused.
fn next_step(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "ports below 1024 need the capability CAP_NET_BIND_SERVICE"
        }
        io::ErrorKind::AddrNotAvailable => "this machine does not have the address",
        _ => "is another broker running there?",
    }
}

/// A node with its listeners, API and sinks.
pub struct Server {
    /// The node.
    pub node: Arc<Node>,
    /// Addresses of the listeners: `tcp`, `tls`, `ws`, `wss`, `quic`, `http_ingest`, `coap`,
    /// `coaps`, `http`.
    pub addresses: Vec<(&'static str, SocketAddr)>,
    listeners: Vec<Listener>,
    http: Option<HttpServer>,
    sinks: Arc<Sinks>,
    schedule: Option<Arc<Schedule>>,
    upkeep: JoinHandle<()>,
    watcher: JoinHandle<()>,
    stop: watch::Sender<bool>,
}

impl Server {
    /// Starts everything that `config` names.
    ///
    /// # Errors
    /// [`ServeError`]; what had started ends with the process.
    pub async fn start(config: &Config) -> Result<Server, ServeError> {
        // First, because a start may take long, and SIGHUP ends a process without a handler.
        let hangup = signal(SignalKind::hangup()).map_err(ServeError::Signals)?;
        let metrics = telemetry::install();
        let files_max = descriptors::raise();
        // Certificates first: an invalid one is reported before a long replay.
        let (mut secured, certificates) = load_certificates(config)?;
        let dtls = load_dtls(config, &secured)?;
        // With an expired certificate the start may wait for ever, so the warning comes first.
        let mut expiry_log = ExpiryLog::default();
        expiry_log.check(&certificates, wall_ms().div_euclid(1000));
        // Before any address is bound: the process that has the data may have the addresses, too.
        wait_for_data(&config.node.data_dir).await?;
        let startup = Arc::new(Startup::default());
        let http = match config.listeners.http {
            None => None,
            Some(bind) => Some(start_http(bind, &secured, &startup).await?),
        };
        let node = Node::start(node_options(config), &startup).await?;
        node.cluster.configured_id.get_or_init(|| config.node.id);
        trace_publications(config, node.id);
        refresh_token_keys(config, &node);
        let certificates = Arc::new(certificates);
        node.cluster
            .certificates
            .get_or_init(|| Arc::clone(&certificates));
        node.spawn(expiry_log.run(certificates));
        let sinks = Arc::new(Sinks::start(config, &node));
        let (stop, stopped) = watch::channel(false);
        let sources = watched(config, &secured, dtls.as_ref(), &node);
        let problems = node.cluster.problems.clone();
        let (reloads, watcher) = reload::watch(sources, problems.clone(), hangup, stopped);
        let memory = Arc::clone(&node.broker.memory);
        let schedule = schedule_backups(config, &node);
        let mut server = Server {
            watcher,
            node,
            addresses: Vec::new(),
            listeners: Vec::new(),
            http,
            sinks,
            schedule,
            stop,
            upkeep: tokio::spawn(keep_up(metrics.clone(), memory)),
        };
        let shared_limits = SharedLimits::new(ConnectionLimits {
            total_max: descriptors::connections_max(
                config.limits.max_connections,
                config.limits.max_sessions,
                files_max,
            ),
            elsewhere: config.limits.per_address,
            loopback: config.limits.per_loopback_address,
        });
        let shortages = shared_limits.clone().report_shortages(problems);
        server.node.spawn(shortages);
        // Its listener has datagrams.
        secured.retain(|listener| listener.name != "coaps");
        server.listen(&config.listeners, secured, &shared_limits)?;
        server.listen_for_coap(&config.listeners, dtls, &shared_limits)?;
        server.serve_api(config, metrics, reloads);
        Ok(server)
    }

    /// Opens the listeners for clients: those without a certificate, and `secured`.
    fn listen(
        &mut self,
        listeners: &Listeners,
        secured: Vec<SecuredListener>,
        shared_limits: &SharedLimits,
    ) -> Result<(), ServeError> {
        let origins = |listener| {
            let listed = listeners.allowed_origins.get(listener);
            Arc::new(listed.cloned().unwrap_or_default())
        };
        let plain = [
            ("tcp", listeners.tcp, Transport::Tcp),
            ("ws", listeners.ws, Transport::WebSocket(origins("ws"))),
        ];
        let plain = plain.into_iter().filter_map(|(name, listener, transport)| {
            let PlainListener {
                bind,
                proxy_protocol,
            } = listener?;
            Some((name, bind, proxy_protocol, transport))
        });
        let ingest = listeners.http_ingest.as_ref();
        let ingest = ingest.map(|ingest| {
            let server = Ingest::new(&ingest.options, Arc::clone(&self.node.broker));
            (&ingest.socket, Arc::new(server))
        });
        let plain_ingest = ingest.iter().filter(|(socket, _)| socket.tls().is_none());
        let plain_ingest = plain_ingest.map(|(socket, server)| {
            let transport = Transport::HttpIngest(None, Arc::clone(server));
            let (bind, proxied) = (socket.bind(), socket.proxy_protocol());
            ("http_ingest", bind, proxied, transport)
        });
        let is_quic = |listener: &SecuredListener| listener.name == "quic";
        let (quic, secured): (Vec<_>, Vec<_>) = secured.into_iter().partition(is_quic);
        for SecuredListener { bind, tls, .. } in quic {
            let broker = Arc::clone(&self.node.broker);
            let listener = Listener::start_quic(bind, tls, shared_limits.clone(), broker);
            self.add_listener("quic", bind, listener)?;
        }
        let secured = secured.into_iter().filter(|listener| listener.name != API);
        let secured = secured.map(|listener| {
            let transport = match (listener.name, &ingest) {
                ("tls", _) => Transport::Tls(listener.tls),
                ("http_ingest", Some((_, server))) => {
                    Transport::HttpIngest(Some(listener.tls), Arc::clone(server))
                }
                _ => Transport::SecureWebSocket(listener.tls, origins("wss")),
            };
            (
                listener.name,
                listener.bind,
                listener.proxy_protocol,
                transport,
            )
        });
        for (name, bind, proxied, transport) in plain.chain(secured).chain(plain_ingest) {
            let broker = Arc::clone(&self.node.broker);
            let listener = Listener::start(bind, transport, proxied, shared_limits.clone(), broker);
            self.add_listener(name, bind, listener)?;
        }
        Ok(())
    }

    fn add_listener(
        &mut self,
        name: &'static str,
        bind: SocketAddr,
        listener: io::Result<Listener>,
    ) -> Result<(), ServeError> {
        let listener = listener.map_err(|source| ServeError::Bind {
            listener: name,
            address: bind,
            source,
        })?;
        self.addresses.push((name, listener.address));
        self.listeners.push(listener);
        Ok(())
    }

    /// Opens the listeners for devices over CoAP.
    fn listen_for_coap(
        &mut self,
        listeners: &Listeners,
        dtls: Option<Arc<Dtls>>,
        shared_limits: &SharedLimits,
    ) -> Result<(), ServeError> {
        let listeners = &listeners.coap;
        let plain = listeners.plain.map(|plain| ("coap", plain.bind, None));
        let secured = listeners.secured.as_ref();
        let secured = secured.map(|secured| ("coaps", secured.bind, dtls));
        let opened: Vec<_> = plain.into_iter().chain(secured).collect();
        if opened.is_empty() {
            return Ok(());
        }
        let broker = Arc::clone(&self.node.broker);
        let coap = Arc::new(Coap::new(broker));
        for (name, bind, dtls) in opened {
            let (limits, coap) = (shared_limits.clone(), Arc::clone(&coap));
            let listener = Listener::start_coap(bind, dtls, limits, coap);
            self.add_listener(name, bind, listener)?;
        }
        Ok(())
    }

    /// Serves the API on the HTTP listener, if there is one.
    fn serve_api(&mut self, config: &Config, metrics: PrometheusHandle, reloads: Reloads) {
        let Some(http) = &self.http else {
            return;
        };
        let page_servers = self.page_servers(config);
        let mut shown = shown(config, self.node.id);
        shown["dashboard"] = page_servers.to_json();
        let AuthPaths {
            users: users_file,
            acl: acl_file,
        } = auth_paths(config);
        let api = Arc::new(Api {
            node: Arc::clone(&self.node),
            sinks: Arc::clone(&self.sinks),
            metrics,
            reloads,
            token: config.auth.api_token.clone(),
            loopback: is_loopback(http.address.ip()),
            users_file,
            acl_file,
            schedule: self.schedule.clone(),
            push: config.push.clone(),
            config: shown,
            page_servers,
            stopped: self.stop.subscribe(),
            sessions: Sessions::default(),
        });
        http.serve(admin::router(api));
        self.addresses.push(("http", http.address));
    }

    /// The servers that the dashboard connects to: the WebSocket listeners of this node at their
    /// addresses for clients, and those of the configuration.
    fn page_servers(&self, config: &Config) -> PageServers {
        let listener = |name: &str| {
            let port = self.address(name)?.port();
            let advertised = config.listeners.advertised.get(name).cloned();
            Some(advertised.unwrap_or_else(|| format!(":{port}")))
        };
        PageServers {
            config: config.dashboard.clone(),
            ws: listener("ws"),
            wss: listener("wss"),
        }
    }

    /// Address of the listener `name`.
    #[must_use]
    pub fn address(&self, name: &str) -> Option<SocketAddr> {
        self.addresses
            .iter()
            .find(|(known, _)| *known == name)
            .map(|(_, address)| *address)
    }

    /// Stops in the reverse order: new clients and requests, sinks, connected clients, the store.
    /// Ends within [`STOP_MAX`], even if work is still pending; everything acknowledged is on disk.
    pub async fn stop(self) {
        let deadline = Instant::now() + STOP_MAX;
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
            sinks,
            upkeep,
            watcher,
            stop,
            ..
        } = self;
        stop.send_replace(true);
        node.broker.areas.close();
        for listener in listeners {
            listener.stop().await;
        }
        let http = async {
            if let Some(http) = http {
                http.stop().await;
            }
        };
        // The larger part of the time is left for the node, even if remote servers hang.
        let most = deadline.saturating_duration_since(Instant::now()) * 2 / 5;
        let outside = futures::future::join3(http, sinks.stop(), watcher);
        match tokio::time::timeout(most, outside).await {
            Ok((.., Ok(()))) => {}
            Ok((.., Err(error))) => tracing::error!(%error, "The file watcher failed"),
            Err(_) => tracing::warn!("Aborted running requests or sinks: the node stops"),
        }
        node.stop(deadline).await;
        upkeep.abort();
    }
}

/// A listener with a certificate that was read.
struct SecuredListener {
    name: &'static str,
    bind: SocketAddr,
    proxy_protocol: bool,
    tls: Arc<Tls>,
}

/// Reads the certificates of the listeners and of the cluster.
fn load_certificates(config: &Config) -> Result<(Vec<SecuredListener>, Certificates), TlsError> {
    let mut secured = Vec::new();
    let mut certificates = Certificates::default();
    for (name, listener, protocol) in config.listeners.secured() {
        let tls = Arc::new(Tls::load(listener.files(protocol))?);
        certificates.add_listener(name, Arc::clone(&tls));
        secured.push(SecuredListener {
            name,
            bind: listener.bind,
            proxy_protocol: listener.proxy_protocol,
            tls,
        });
    }
    if let Some((cert, _, authority)) =
        (config.cluster.options.as_ref()).and_then(|cluster| cluster.tls.as_ref())
    {
        certificates.add_cluster(cert, authority)?;
    }
    Ok((secured, certificates))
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

/// Reads the files for DTLS. `secured` has the certificate of its listener, if there is one.
fn load_dtls(config: &Config, secured: &[SecuredListener]) -> Result<Option<Arc<Dtls>>, TlsError> {
    let Some(listener) = &config.listeners.coap.secured else {
        return Ok(None);
    };
    let tls = secured.iter().find(|listener| listener.name == "coaps");
    let tls = tls.map(|listener| Arc::clone(&listener.tls));
    Dtls::load(listener.files(), tls).map(|dtls| Some(Arc::new(dtls)))
}

/// The files of the users and the access rules, for backups.
fn auth_paths(config: &Config) -> AuthPaths {
    AuthPaths {
        users: config.auth.users.as_ref().map(|file| file.path.clone()),
        acl: config.auth.acl.as_ref().map(|file| file.path.clone()),
    }
}

/// Starts the backups that the configuration names, if any.
fn schedule_backups(config: &Config, node: &Arc<Node>) -> Option<Arc<Schedule>> {
    let schedule = Schedule::new(config.backup.clone()?, auth_paths(config));
    let schedule = Arc::new(schedule);
    schedule.start(node);
    Some(schedule)
}

/// Starts the HTTP listener, which has no API yet.
async fn start_http(
    bind: SocketAddr,
    secured: &[SecuredListener],
    startup: &Arc<Startup>,
) -> Result<HttpServer, ServeError> {
    let mut secured = secured.iter();
    let secured = secured.find(|listener| listener.name == API);
    let tls = secured.map(|listener| Arc::clone(&listener.tls));
    HttpServer::start(bind, tls, Arc::clone(startup))
        .await
        .map_err(|source| ServeError::Bind {
            listener: "http",
            address: bind,
            source,
        })
}

/// Waits until a previous process of this node has released its data.
async fn wait_for_data(data_dir: &Path) -> Result<(), StartError> {
    let data_dir = data_dir.to_owned();
    let waited = tokio::task::spawn_blocking(move || wait_until_free(&data_dir, STOPPING_MAX));
    waited.await.expect("it does not panic")?;
    Ok(())
}

/// Gathers the samples of histograms, and measures the memory, for ever.
async fn keep_up(metrics: PrometheusHandle, memory: Arc<Memory>) {
    let mut kept_up = Instant::now();
    loop {
        tokio::time::sleep(memory::POLL_INTERVAL).await;
        memory.measure();
        if kept_up.elapsed() >= telemetry::UPKEEP {
            kept_up = Instant::now();
            metrics.run_upkeep();
        }
    }
}
