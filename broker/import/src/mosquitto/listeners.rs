//! A listener of mosquitto as a section of our configuration.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use serde_json::Value;

/// The options that belong to the listener before them.
pub(super) const LISTENER_OPTIONS: [&str; 15] = [
    "bind_address",
    "bind_interface",
    "cafile",
    "capath",
    "certfile",
    "crlfile",
    "keyfile",
    "mount_point",
    "port",
    "protocol",
    "psk_hint",
    "require_certificate",
    "tls_version",
    "use_identity_as_username",
    "use_subject_as_username",
];

pub(super) struct MosquittoListener<'a> {
    pub(super) place: &'a str,
    pub(super) options: HashMap<&'a str, &'a str>,
}

impl MosquittoListener<'_> {
    fn get(&self, option: &str) -> Option<&str> {
        self.options.get(option).copied()
    }

    /// The kind of the listener, and the lines of its section.
    ///
    /// # Errors
    /// The reason why no listener of ours admits the same clients.
    pub(super) fn section(&self) -> Result<(&'static str, String), &'static str> {
        let is_on = |option| self.get(option) == Some("true");
        if self.get("psk_hint").is_some() {
            return Err("a listener with pre-shared keys: MQTT over TLS needs certificates");
        }
        if self.get("mount_point").is_some() || is_on("use_subject_as_username") {
            return Err("a listener with mount_point or use_subject_as_username");
        }
        let is_tls = self.get("certfile").is_some();
        let kind = match (self.get("protocol").unwrap_or("mqtt"), is_tls) {
            ("mqtt", false) => "tcp",
            ("mqtt", true) => "tls",
            ("websockets", false) => "ws",
            ("websockets", true) => "wss",
            _ => return Err("a listener with another protocol than mqtt and websockets"),
        };
        let address = self.address();
        let address = address.ok_or("a listener on a socket file, an interface or a host name")?;
        let bind = address.to_string();
        let mut keys = vec![("bind", Some(bind.as_str()))];
        if is_tls {
            let is_latest = self.get("tls_version") == Some("tlsv1.3");
            keys.push(("cert", self.get("certfile")));
            keys.push(("key", self.get("keyfile")));
            keys.push(("min_version", (!is_latest).then_some("1.2")));
        }
        if is_tls && is_on("require_certificate") {
            let authorities = self.get("cafile").ok_or(
                "a listener with client certificates and no cafile: client_ca needs one file",
            )?;
            let identity = if is_on("use_identity_as_username") {
                "cn"
            } else {
                "off"
            };
            keys.push(("client_ca", Some(authorities)));
            keys.push(("client_crl", self.get("crlfile")));
            keys.push(("identity", Some(identity)));
        }
        // A string of JSON is also one of TOML.
        let line =
            |(key, value): (&str, Option<&str>)| Some(format!("{key} = {}\n", Value::from(value?)));
        Ok((kind, keys.into_iter().filter_map(line).collect()))
    }

    fn address(&self) -> Option<SocketAddr> {
        let port: u16 = self.get("port").unwrap_or("1883").parse().ok()?;
        let address: IpAddr = match self.get("bind_address").unwrap_or_default() {
            "" => Ipv4Addr::UNSPECIFIED.into(),
            "localhost" => Ipv4Addr::LOCALHOST.into(),
            address => address.parse().ok()?,
        };
        (port != 0 && self.get("bind_interface").is_none()).then_some((address, port).into())
    }
}
