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

use meridian_auth::peer::ListenerKind;
use meridian_auth::tls::{IdentityField, ListenerTls, ListenerTlsError, ListenerTlsFiles};
use meridian_backup::Cipher;
use meridian_core::limits::LimitsConfig;
use meridian_gateways::ingest::Dtls;
use meridian_geo_engine::AlertKind;
use meridian_mqtt::topic::TopicName;
use meridian_raft::{NodeTlsError as ClusterTlsError, TransportTls};
use meridian_settings::{Mistake, SettingsReader, unusual_character};

use crate::{AuthConfig, Config, ListenerConfig, SinkKind};

/// An API token with fewer bytes can be guessed.
const TOKEN_BYTES_MIN: usize = 16;

/// Records in `reader` what keeps a node from starting with `config`, and returns the unsafe
/// settings.
pub(super) fn check(reader: &mut SettingsReader, config: &Config) -> Vec<Mistake> {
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
    reader: &'a mut SettingsReader,
    warnings: Vec<Mistake>,
}

impl Findings<'_> {
    fn warn(&mut self, key: &str, detail: impl Into<String>) {
        self.warnings.push(Mistake::new(key, detail));
    }

    /// No two listeners share an address and a port.
    fn addresses(&mut self, config: &Config) {
        // UDP has ports of its own.
        let listeners = config.listeners.for_clients();
        let mut bound: Vec<(String, SocketAddr)> = listeners
            .chain(config.listeners.get(ListenerKind::Api))
            .filter(|listener| !listener.kind.has_datagrams())
            .map(|listener| (format!("{}.bind", listener.section()), listener.bind))
            .collect();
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
        let Some(secured) = config.listeners.get(ListenerKind::SecureCoap) else {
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
        for (listener, files) in config.listeners.secured() {
            let section = listener.section();
            let is_read = |key| !self.reader.has_mistake(&format!("{section}.{key}"));
            if !["cert", "key", "client_ca", "client_crl"]
                .into_iter()
                .all(is_read)
            {
                continue;
            }
            match ListenerTls::load(files.clone()) {
                Err(error) => {
                    let key = key_of(files, &error);
                    self.reader
                        .mistake(&format!("{section}.{key}"), error.to_string());
                }
                Ok(tls) if tls.validity().until_s <= now_s() => self.warn(
                    &format!("{section}.cert"),
                    format!(
                        "{} has expired: clients will refuse it until it is renewed",
                        files.cert.display()
                    ),
                ),
                Ok(_) => self.readable_file(&format!("{section}.key"), &files.key),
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
            if !cluster.bind.ip().is_loopback() {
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

    /// A node that stands by needs the other site, and cannot begin the cluster.
    fn standby(&mut self, config: &Config) {
        if !config.node.standby || self.reader.has_mistake("cluster.bind") {
            return;
        }
        let detail = match &config.cluster.options {
            None => {
                "needs a cluster: set cluster.bind, and name nodes of the other site in cluster.seeds"
            }
            Some(cluster) if cluster.bootstrap => {
                "cannot be set on the node that creates the cluster: name a node of the other site first in \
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
        if let Some(users) = &config.auth.users_file {
            self.readable_file("auth.users_file", &users.path);
        }
        for (key, file) in config.auth.company.secret_files() {
            self.readable_file(key, file);
        }
        if let Some(push) = &config.push {
            self.readable_file("push.key_file", &push.key_file);
        }
        let mail = config.notifications.iter().flat_map(|of| &of.mail);
        for login in mail.flat_map(|mail| &mail.login) {
            let key = format!("notifications.mail.{}", login.secret_key());
            self.readable_file(&key, &login.secret_file);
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
            Err(error) => self.reader.mistake("backup.key_file", error.to_string()),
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
        let listeners: Vec<&ListenerConfig> = config.listeners.for_clients().collect();
        let names_users =
            |tls: &ListenerTlsFiles| tls.client_ca.is_some() && tls.identity != IdentityField::Off;
        let by_certificate = listeners.iter().any(|listener| {
            listener.tls.as_ref().is_some_and(names_users) || listener.psk_file.is_some()
        });
        let proves_users =
            auth.users_file.is_some() || auth.tokens.is_some() || auth.http.is_some();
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
                "no MQTT client can connect except users of the cluster: anonymous clients are refused, and no \
                 authentication is configured; run `meridian user add NAME --cluster`, or set \
                 auth.users_file (`meridian user add NAME`), auth.jwt_keys, auth.http or listeners.tls.client_ca, or \
                 set allow_anonymous = true to accept all clients",
            );
            return;
        }
        self.credentials(auth);
        self.regions_of_users(auth);
        if proves_users || by_certificate {
            self.publish_rates(&config.limits);
        }
        let open: Vec<&ListenerConfig> = listeners
            .into_iter()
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
            let is_encrypted = listener.tls.is_some() || listener.psk_file.is_some();
            !is_encrypted && !listener.proxy_protocol && proves_users
        });
        for listener in clear {
            let encrypted = match listener.kind {
                ListenerKind::HttpIngest => "set its cert and key",
                ListenerKind::Coap => "use listeners.coaps",
                _ => "use listeners.tls or listeners.wss",
            };
            self.warn(
                &format!("{}.bind", listener.section()),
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
        let (client, user) = limits.publish_rates();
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

    /// Checks that the regions of users can also hold over MQTT.
    fn regions_of_users(&mut self, auth: &AuthConfig) {
        let users = auth.users_file.as_ref().filter(|_| auth.acl_file.is_none());
        if let Some(name) = users.and_then(|users| users.content.first_with_regions()) {
            let detail = format!(
                "gives regions to users such as {name}, but regions limit only the HTTP API: over \
                 MQTT, these users have all topics unless the cluster has rules (`meridian acl \
                 list`); write access rules (docs/guide/access-rules.md)"
            );
            self.warn("auth.users_file", detail);
        }
    }

    /// Checks that there are users, and that tokens for other services are refused.
    fn credentials(&mut self, auth: &AuthConfig) {
        if auth
            .users_file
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
        if auth.acl_file.is_none() && auth.http.is_none() {
            let detail = "is not set, so each client can read all positions and send commands to all devices \
                        unless the cluster has rules (`meridian acl list`): \
                        write access rules (docs/guide/access-rules.md)";
            self.warn("auth.acl_file", detail);
        }
        let binds_ids = auth
            .acl_file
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
        if config.listeners.get(ListenerKind::HttpIngest).is_none() {
            return;
        }
        let topic = TopicName::from_static("gps/region/device/position");
        let mut inputs = config.geo.inputs.iter();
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
        let Some(ListenerConfig { bind, tls, .. }) = config.listeners.get(ListenerKind::Api) else {
            return;
        };
        let token = config.auth.api_token.as_ref();
        if token.is_some_and(|token| token.expose().len() < TOKEN_BYTES_MIN) {
            let detail = format!(
                "is shorter than {TOKEN_BYTES_MIN} characters and can be guessed: create one with `openssl rand -hex 32`"
            );
            self.warn("auth.api_token", detail);
        }
        if bind.ip().is_loopback() || self.reader.has_mistake("auth.api_token") {
            return;
        }
        let (users, tokens) = (config.auth.users_file.as_ref(), config.auth.tokens.as_ref());
        let gives_roles = users.is_some_and(|users| users.content.has_grants())
            || config.auth.company.highest_role().is_some()
            || tokens.is_some_and(|tokens| tokens.demands().grants.role.is_some());
        if token.is_none() && !gives_roles {
            let detail = format!(
                "is not set, and no user has a role, so the HTTP API on {bind} serves only /healthz and /readyz \
                 unless the cluster has users with roles"
            );
            self.warn("auth.api_token", detail);
        } else if tls.is_none() {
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
            |event: &str| meridian_sinks::Filter::is_kind(event) || types.contains(&event);
        for (name, sink) in &config.sinks {
            let unknown = sink.filter.events.iter().enumerate();
            for (at, event) in unknown.filter(|(_, event)| !is_known(event)) {
                let detail = format!(
                    "`{event}` never occurs: write position, alert, correction, figures, or types \
                     of alerts ({})",
                    types.join(", ")
                );
                self.warn(&format!("sinks.{name}.events[{at}]"), detail);
            }
        }
    }
}

/// The key of the file that `error` is about.
fn key_of(files: &ListenerTlsFiles, error: &ListenerTlsError) -> &'static str {
    match error {
        ListenerTlsError::File { path, .. } if *path == files.cert => "cert",
        ListenerTlsError::File { path, .. } if Some(path) == files.client_ca.as_ref() => {
            "client_ca"
        }
        ListenerTlsError::File { path, .. } if Some(path) == files.client_crl.as_ref() => {
            "client_crl"
        }
        ListenerTlsError::File { .. } | ListenerTlsError::Pair { .. } => "key",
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
