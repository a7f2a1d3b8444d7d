//! Whether a node can start with a configuration: checks combinations of keys, and the files that
//! they name.
//!
//! `file, environment ─► read ─► **check** ─► serve, config check`. Both commands use this module,
//! so `config check` refuses what `serve` refuses. Settings that are unsafe, but worked in earlier
//! releases, cause a warning.

use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use meridian_geo_engine::AlertKind;
use meridian_mqtt::topic::TopicName;
use meridian_raft::{TlsError as ClusterTlsError, TransportTls};
use meridian_settings::{Mistake, Reader, unusual_character};

use super::{
    API, AuthConfig, Config, LimitsConfig, SinkKind, TlsListener, coap, http_ingest, is_loopback,
};
use meridian_auth::tls::{IdentityField, Tls, TlsError};
use meridian_gateways::ingest::Dtls;
use meridian_node::backup::Cipher;

/// An API token with fewer bytes can be guessed.
const TOKEN_BYTES_MIN: usize = 16;

/// Records in `reader` what keeps a node from starting with `config`, and returns the unsafe
/// settings.
pub(super) fn check(reader: &mut Reader, config: &Config) -> Vec<Mistake> {
    let mut findings = Findings {
        reader,
        warnings: Vec::new(),
    };
    findings.addresses(config);
    findings.certificates(config);
    findings.device_keys(config);
    findings.cluster(config);
    findings.standby(config);
    findings.data(config);
    findings.backup(config);
    findings.clients(config);
    findings.positions_over_http(config);
    findings.api(config);
    findings.regions(config);
    findings.events(config);
    findings.warnings
}

struct Findings<'a> {
    reader: &'a mut Reader,
    warnings: Vec<Mistake>,
}

/// The properties of an MQTT listener that matter here.
struct MqttListener {
    name: &'static str,
    bind: SocketAddr,
    is_encrypted: bool,
    proxy_protocol: bool,
}

impl MqttListener {
    /// Whether clients of other machines can reach it.
    fn is_open(&self) -> bool {
        !is_loopback(self.bind.ip()) || self.proxy_protocol
    }
}

fn mqtt_listeners(config: &Config) -> Vec<MqttListener> {
    let listeners = &config.listeners;
    let plain = [("tcp", listeners.tcp), ("ws", listeners.ws)].map(|(name, listener)| {
        listener.map(|listener| MqttListener {
            name,
            bind: listener.bind,
            is_encrypted: false,
            proxy_protocol: listener.proxy_protocol,
        })
    });
    let secured = [
        ("tls", &listeners.tls),
        ("wss", &listeners.wss),
        ("quic", &listeners.quic),
    ];
    let secured = secured.map(|(name, listener)| {
        listener.as_ref().map(|listener| MqttListener {
            name,
            bind: listener.bind,
            is_encrypted: true,
            proxy_protocol: listener.proxy_protocol,
        })
    });
    let ingest = listeners.http_ingest.as_ref().map(|ingest| MqttListener {
        name: http_ingest::NAME,
        bind: ingest.socket.bind(),
        is_encrypted: ingest.socket.tls().is_some(),
        proxy_protocol: ingest.socket.proxy_protocol(),
    });
    let coap = config.listeners.coap.addresses();
    let coap = coap.map(|(name, bind)| MqttListener {
        name,
        bind,
        is_encrypted: name == coap::SECURED,
        proxy_protocol: false,
    });
    let listeners = plain.into_iter().chain(secured).chain([ingest]);
    listeners.flatten().chain(coap).collect()
}

impl Findings<'_> {
    fn warn(&mut self, key: &str, detail: impl Into<String>) {
        self.warnings.push(Mistake::new(key, detail));
    }

    /// No two listeners share an address and a port.
    fn addresses(&mut self, config: &Config) {
        // UDP has ports of its own.
        let datagrams = config.listeners.coap.addresses();
        let datagrams: Vec<&str> = datagrams.map(|(name, _)| name).collect();
        let mut bound: Vec<(String, SocketAddr)> = mqtt_listeners(config)
            .iter()
            .filter(|listener| listener.name != "quic" && !datagrams.contains(&listener.name))
            .map(|listener| (format!("listeners.{}.bind", listener.name), listener.bind))
            .collect();
        let http = config.listeners.http;
        bound.extend(http.map(|bind| ("listeners.http.bind".to_owned(), bind)));
        let cluster = config.cluster.options.as_ref();
        bound.extend(cluster.map(|cluster| ("cluster.bind".to_owned(), cluster.bind)));
        // Where an address was refused, the default is in its place.
        bound.retain(|(key, _)| !self.reader.has_mistake(key));
        for (at, (key, address)) in bound.iter().enumerate() {
            let earlier = bound[..at]
                .iter()
                .find(|(_, other)| overlap(*address, *other));
            if let Some((other, _)) = earlier {
                let detail =
                    format!("{address} is in use by {other}: give each listener its own port");
                self.reader.mistake(key, detail);
            }
        }
    }

    /// The keys of devices for DTLS.
    fn device_keys(&mut self, config: &Config) {
        let Some(secured) = &config.listeners.coap.secured else {
            return;
        };
        let key = "listeners.coaps.psk_file";
        if let Some(path) = &secured.psk_file
            && !self.reader.has_mistake(key)
        {
            if let Err(error) = Dtls::check_keys(path) {
                self.reader.mistake(key, error.to_string());
            } else {
                self.readable_file(key, path);
            }
        }
    }

    /// Certificates, keys, authorities and revocation lists of the listeners.
    fn certificates(&mut self, config: &Config) {
        for (name, listener, protocol) in config.listeners.secured() {
            let section = format!("listeners.{name}");
            let is_read = |key| !self.reader.has_mistake(&format!("{section}.{key}"));
            if !["cert", "key", "client_ca", "client_crl"]
                .into_iter()
                .all(is_read)
            {
                continue;
            }
            match Tls::load(listener.files(protocol)) {
                Err(error) => {
                    let key = key_of(listener, &error);
                    self.reader
                        .mistake(&format!("{section}.{key}"), error.to_string());
                }
                Ok(tls) if tls.validity().until_s <= now_s() => self.warn(
                    &format!("{section}.cert"),
                    format!(
                        "{} has expired: clients will refuse it until it is renewed",
                        listener.cert.display()
                    ),
                ),
                Ok(_) => self.readable_file(&format!("{section}.key"), &listener.key),
            }
        }
    }

    /// Nodes that other machines can reach need certificates.
    fn cluster(&mut self, config: &Config) {
        let Some(cluster) = &config.cluster.options else {
            return;
        };
        if ["bind", "cert", "key", "ca"]
            .into_iter()
            .any(|key| self.reader.has_mistake(&format!("cluster.{key}")))
        {
            return;
        }
        if cluster.others().next().is_none() && !config.node.witness {
            self.warn(
                "cluster.seeds",
                "names no other node, so this node cannot rejoin its cluster by itself if it loses its data, and creates a \
                 new one if no other node runs: name the other nodes as soon as there are any"
                    .to_owned(),
            );
        }
        let Some((cert, key, ca)) = cluster.tls.clone() else {
            if !is_loopback(cluster.bind.ip()) {
                self.reader.mistake(
                    "cluster.cert",
                    format!(
                        "is missing, with cluster.key and cluster.ca; other machines can reach {}, and \
                         without certificates any of them could join the cluster",
                        cluster.bind
                    ),
                );
            }
            return;
        };
        let files = TransportTls { cert, key, ca };
        match files.check(&cluster.name) {
            Err(error) => {
                let key = match &error {
                    ClusterTlsError::File { path, .. } if *path == files.cert => "cluster.cert",
                    ClusterTlsError::File { path, .. } if *path == files.ca => "cluster.ca",
                    ClusterTlsError::Cluster { .. } => "cluster.name",
                    ClusterTlsError::File { .. } | ClusterTlsError::Identity { .. } => {
                        "cluster.key"
                    }
                };
                self.reader.mistake(key, error.to_string());
            }
            Ok(has_name) => {
                if !has_name {
                    let detail = format!(
                        "{} lacks the DNS name {}.meridian, so other nodes will refuse this node",
                        files.cert.display(),
                        cluster.name
                    );
                    self.warn("cluster.cert", detail);
                }
                self.readable_file("cluster.key", &files.key);
            }
        }
    }

    /// A node that stands by needs the other region, and cannot begin the cluster.
    fn standby(&mut self, config: &Config) {
        if !config.node.standby || self.reader.has_mistake("cluster.bind") {
            return;
        }
        let detail = match &config.cluster.options {
            None => {
                "needs a cluster: set cluster.bind, and name nodes of the other region in cluster.seeds"
            }
            Some(cluster) if cluster.bootstrap => {
                "cannot be set on the node that creates the cluster: name a node of the other region first in \
                 cluster.bootstrap, and in cluster.seeds"
            }
            Some(_) => return,
        };
        self.reader.mistake("node.standby", detail.to_owned());
    }

    /// The data folder should be readable only by the node's own user, because it has positions.
    fn data(&mut self, config: &Config) {
        let data_dir = &config.node.data_dir;
        if data_dir.exists() && !data_dir.is_dir() {
            let detail = format!("{} is a file, not a directory", data_dir.display());
            self.reader.mistake("node.data_dir", detail);
        } else if is_readable_by_others(data_dir) {
            self.warn(
                "node.data_dir",
                format!(
                    "other users of this machine can read positions and messages: `chmod 700 {}`",
                    data_dir.display()
                ),
            );
        }
        for (name, sink) in &config.sinks {
            if let SinkKind::File(options) = &sink.kind {
                self.readable_file(&format!("sinks.{name}.path"), &options.path);
            }
        }
        if let Some(users) = &config.auth.users {
            self.readable_file("auth.users_file", &users.path);
        }
        if let Some(push) = &config.push {
            self.readable_file("push.key_file", &push.key_file);
        }
    }

    /// The key of the backups. Their folder may be mounted later.
    fn backup(&mut self, config: &Config) {
        let schedule = config.backup.as_ref();
        let Some(file) = schedule.and_then(|schedule| schedule.key_file.as_deref()) else {
            return;
        };
        match Cipher::new(Some(file)) {
            Ok(_) => self.readable_file("backup.key_file", file),
            Err(detail) => self.reader.mistake("backup.key_file", detail),
        }
    }

    /// Warns if `path` exists and every user of the machine can read it.
    fn readable_file(&mut self, key: &str, path: &Path) {
        if is_readable_by_others(path) {
            let path = path.display();
            // The node may read it as a member of its group.
            let detail =
                format!("other users of this machine can read {path}: `chmod o-rwx {path}`");
            self.warn(key, detail);
        }
    }

    /// Checks which clients can connect, and whether they can harm each other.
    fn clients(&mut self, config: &Config) {
        let auth = &config.auth;
        let listeners = mqtt_listeners(config);
        let names_users =
            |tls: &TlsListener| tls.client_ca.is_some() && tls.identity != IdentityField::Off;
        let mut secured = config.listeners.secured();
        let coap = config.listeners.coap.secured.as_ref();
        let has_device_keys = coap.is_some_and(|coap| coap.psk_file.is_some());
        let by_certificate =
            secured.any(|(name, tls, _)| name != API && names_users(tls)) || has_device_keys;
        let proves_users = auth.users.is_some() || auth.tokens.is_some() || auth.http.is_some();
        let is_read = !self.reader.has_mistake("auth") && !self.reader.has_mistake("listeners");
        if !listeners.is_empty()
            && is_read
            && !auth.allow_anonymous
            && !proves_users
            && !by_certificate
        {
            // Not a mistake: such a node can be used over HTTP alone.
            self.warn(
                "auth.allow_anonymous",
                "no MQTT client can connect: anonymous clients are refused, and no authentication is configured; set \
                 auth.users_file (`meridian user add NAME`), auth.jwt_keys, auth.http or listeners.tls.client_ca, or \
                 set allow_anonymous = true to accept all clients",
            );
            return;
        }
        self.credentials(auth);
        if proves_users || by_certificate {
            self.publish_rates(&config.limits);
        }
        let open: Vec<&MqttListener> = listeners
            .iter()
            .filter(|listener| listener.is_open())
            .collect();
        if open.is_empty() {
            return;
        }
        if auth.allow_anonymous {
            let detail = "is true, and other machines can reach the broker: any client can connect without a password";
            self.warn("auth.allow_anonymous", detail);
        }
        let clear = open.iter().filter(|listener| {
            // Behind a proxy, the connections of clients may well be encrypted.
            !listener.is_encrypted && !listener.proxy_protocol && proves_users
        });
        for listener in clear {
            let encrypted = match listener.name {
                http_ingest::NAME => "set its cert and key",
                "coap" => "use listeners.coaps",
                _ => "use listeners.tls or listeners.wss",
            };
            self.warn(
                &format!("listeners.{}.bind", listener.name),
                format!(
                    "passwords are sent to {} without encryption: {encrypted}, or bind to 127.0.0.1",
                    listener.bind
                ),
            );
        }
        self.rights(auth, proves_users || by_certificate);
    }

    /// Checks that the rates of a client and those of its user limit something together. `off` is
    /// no contradiction if the clients have no limit either.
    fn publish_rates(&mut self, limits: &LimitsConfig) {
        let (client, user) = (limits.publish_rates, limits.user_publish_rates);
        for (name, client, user) in [
            ("publish_rate", client.messages, user.messages),
            ("publish_bytes_rate", client.bytes, user.bytes),
        ] {
            let detail = match (client, user) {
                (Some(_), None) => format!(
                    "is off, so a user exceeds limits.{name} by connecting several clients: set it to the rate that all \
                     clients of one user need together"
                ),
                (Some(client), Some(user)) if user < client => format!(
                    "is lower than limits.{name}, which therefore has no effect on clients with a user: raise it, or lower \
                     limits.{name}"
                ),
                _ => continue,
            };
            self.warn(&format!("limits.user_{name}"), detail);
        }
    }

    /// Checks that there are users, and that tokens for other services are refused.
    fn credentials(&mut self, auth: &AuthConfig) {
        if auth
            .users
            .as_ref()
            .is_some_and(|users| users.content.is_empty())
        {
            self.warn(
                "auth.users_file",
                "has no users: add one with `meridian user add NAME`",
            );
        }
        if auth
            .tokens
            .as_ref()
            .is_some_and(|tokens| tokens.demands().audience.is_none())
        {
            let detail =
                "is not set, so tokens that were issued for other services are accepted too";
            self.warn("auth.jwt_audience", detail);
        }
    }

    /// Checks that clients cannot use the data and the client ids of others. With `has_users`,
    /// there are users to tell apart.
    fn rights(&mut self, auth: &AuthConfig, has_users: bool) {
        if auth.acl.is_none() && auth.http.is_none() {
            let detail = "is not set, so each client can read all positions and send commands to all devices: \
                        write access rules (docs/guide/access-rules.md)";
            self.warn("auth.acl_file", detail);
        }
        let binds_ids = auth
            .acl
            .as_ref()
            .is_some_and(|acl| acl.content.bind_client_ids());
        if has_users && !auth.bind_client_id && !binds_ids {
            let detail = "is false, so any user can connect with the client id of another user's device and disconnect it: \
                        set it to true, or write access rules with effect = \"bind\"";
            self.warn("auth.bind_client_id", detail);
        }
    }

    /// Positions over HTTP go to one topic, which must be an input.
    fn positions_over_http(&mut self, config: &Config) {
        if config.listeners.http_ingest.is_none() {
            return;
        }
        let topic = TopicName::from_static("gps/region/device/position");
        let mut inputs = config.geo.input.iter();
        let input = inputs.find(|input| input.read(&topic).is_some());
        if input.is_none() {
            let detail = "lacks gps/{region}/{device}/position, so listeners.http_ingest refuses positions: add it";
            self.warn("geo.input", detail);
        } else if input.is_some_and(|input| input.fields().is_some()) {
            let detail = "has gps/{region}/{device}/position as an input, so listeners.http_ingest refuses positions of \
                        apps: use another topic for these payloads";
            self.warn("geo.payloads", detail);
        }
    }

    fn api(&mut self, config: &Config) {
        let Some(bind) = config.listeners.http else {
            return;
        };
        let token = config.auth.api_token.as_ref();
        if token.is_some_and(|token| token.expose().len() < TOKEN_BYTES_MIN) {
            let detail = format!(
                "is shorter than {TOKEN_BYTES_MIN} characters and can be guessed: create one with `openssl rand -hex 32`"
            );
            self.warn("auth.api_token", detail);
        }
        if is_loopback(bind.ip()) || self.reader.has_mistake("auth.api_token") {
            return;
        }
        let (users, tokens) = (config.auth.users.as_ref(), config.auth.tokens.as_ref());
        let gives_roles = users.is_some_and(|users| users.content.has_grants())
            || tokens.is_some_and(|tokens| tokens.demands().grants.role.is_some());
        if token.is_none() && !gives_roles {
            let detail = format!(
                "is not set, and no user has a role, so the HTTP API on {bind} serves only /healthz and /readyz"
            );
            self.warn("auth.api_token", detail);
        } else if config.listeners.http_tls.is_none() {
            let detail = format!(
                "passwords and tokens are sent to {bind} without encryption: set listeners.http.cert and key, or bind to \
                 127.0.0.1 and use a proxy with TLS"
            );
            self.warn("listeners.http.bind", detail);
        }
    }

    fn regions(&mut self, config: &Config) {
        for (at, region) in config.sharding.regions.iter().enumerate() {
            let key = format!("sharding.regions[{at}]");
            if let Some(character) =
                unusual_character(region).filter(|_| !self.reader.has_mistake(&key))
            {
                let detail = format!(
                    "`{region}` contains `{}`, which may be a typing error",
                    character.escape_debug()
                );
                self.warn(&key, detail);
            }
        }
    }

    /// A sink gets nothing for an event that does not exist.
    fn events(&mut self, config: &Config) {
        let types = AlertKind::ALL.map(AlertKind::as_str);
        let is_known =
            |event: &str| ["position", "alert"].contains(&event) || types.contains(&event);
        for (name, sink) in &config.sinks {
            let unknown = sink.filter.events.iter().enumerate();
            for (at, event) in unknown.filter(|(_, event)| !is_known(event)) {
                let detail = format!(
                    "`{event}` never occurs: write position, alert, or types of alerts ({})",
                    types.join(", ")
                );
                self.warn(&format!("sinks.{name}.events[{at}]"), detail);
            }
        }
    }
}

/// The key of the file that `error` is about.
fn key_of(listener: &TlsListener, error: &TlsError) -> &'static str {
    match error {
        TlsError::File { path, .. } if *path == listener.cert => "cert",
        TlsError::File { path, .. } if Some(path) == listener.client_ca.as_ref() => "client_ca",
        TlsError::File { path, .. } if Some(path) == listener.client_crl.as_ref() => "client_crl",
        TlsError::File { .. } | TlsError::Pair { .. } => "key",
    }
}

/// Whether the system refuses to listen on both addresses. An unspecified IPv6 address accepts IPv4
/// connections as well.
fn overlap(a: SocketAddr, b: SocketAddr) -> bool {
    let covers = |a: IpAddr, b: IpAddr| a.is_unspecified() && (a.is_ipv6() || b.is_ipv4());
    // Port 0 means any free port.
    a.port() != 0
        && a.port() == b.port()
        && (a.ip() == b.ip() || covers(a.ip(), b.ip()) || covers(b.ip(), a.ip()))
}

fn is_readable_by_others(path: &Path) -> bool {
    std::fs::metadata(path).is_ok_and(|found| found.permissions().mode() & 0o007 != 0)
}

fn now_s() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| {
        i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
    })
}
