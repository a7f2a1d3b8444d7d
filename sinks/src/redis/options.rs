//! Address of the server, and the names of its keys.

use std::path::PathBuf;
use std::time::Duration;

use crate::stream::{RemoteServer, Scheme, TlsFiles};

const SCHEME: Scheme = Scheme {
    plain: ("redis", 6379),
    tls: ("rediss", 6379),
};

/// Address of the server, and the names of its keys.
#[derive(Debug, Clone)]
pub struct RedisOptions {
    /// The sink's name, which is part of the key of its cursors.
    pub sink: String,
    /// Prefix of all keys. Default `meridian:`.
    pub prefix: String,
    /// Time without a report after which a device is removed, and without a message, a topic.
    /// Default never.
    pub ttl: Option<Duration>,
    /// The server, or some nodes of a cluster.
    pub(super) servers: Vec<RemoteServer>,
    pub(super) database: u16,
    pub(super) username: Option<String>,
    /// The file is read at each connect.
    pub(super) password_file: Option<PathBuf>,
}

impl RedisOptions {
    /// Options for the server and database at `url`: `redis://host:6379/0`, or
    /// `rediss://host:6379/0` for TLS. For a cluster, `url` can name several nodes, separated by
    /// commas: the sink asks any of them for the others.
    ///
    /// # Errors
    /// A message that says why the URL is not valid.
    pub fn new(sink: &str, url: &str, files: TlsFiles) -> Result<Self, String> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
        let (hosts, path) = rest.split_once('/').unwrap_or((rest, ""));
        let mut servers = Vec::new();
        for host in hosts.split(',') {
            let url = format!("{scheme}://{}/{path}", host.trim());
            servers.push(RemoteServer::parse(&url, SCHEME, files.clone())?.0);
        }
        let database = match path.trim_start_matches('/') {
            "" => Ok(0),
            number => number.parse(),
        };
        let database = database
            .map_err(|_| format!("must end with the number of a database, not with {path}"))?;
        Ok(RedisOptions {
            sink: sink.to_owned(),
            prefix: "meridian:".to_owned(),
            ttl: None,
            servers,
            database,
            username: None,
            password_file: None,
        })
    }

    /// Sets the user name, and the file that contains the password.
    pub fn user(&mut self, username: Option<String>, password_file: Option<PathBuf>) {
        self.username = username;
        self.password_file = password_file;
    }

    pub(super) fn message_key(&self, topic: &str) -> String {
        format!("{}message:{topic}", self.prefix)
    }

    pub(super) fn cursors_key(&self) -> String {
        format!("{}cursors:{}", self.prefix, self.sink)
    }

    /// The hash of a device. A single server gets the keys of devices and regions from `write.lua`.
    pub(super) fn device_key(&self, device: &str) -> String {
        format!("{}device:{device}", self.prefix)
    }

    /// The GEO set of a region.
    pub(super) fn positions_key(&self, region: &str) -> String {
        format!("{}positions:{region}", self.prefix)
    }
}

/// Returns the time at which a value of the time `from_ms` expires, epoch milliseconds. Empty for
/// never.
pub(super) fn expiry(from_ms: i64, ttl: Option<Duration>) -> String {
    ttl.map_or_else(String::new, |ttl| {
        let ttl_ms = i64::try_from(ttl.as_millis()).unwrap_or(i64::MAX);
        from_ms.saturating_add(ttl_ms).to_string()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_may_name_a_database() {
        let read = |url| RedisOptions::new("live", url, TlsFiles::default());
        assert_eq!(read("redis://h").unwrap().database, 0);
        assert_eq!(read("rediss://h:6380/7").unwrap().database, 7);
        for url in [
            "redis://h/live",
            "redis://h/-1",
            "http://h",
            "redis:///1",
            "redis://a,,b",
            "redis://a,u:p@b",
            "h",
        ] {
            assert!(read(url).is_err(), "{url}");
        }
    }

    #[test]
    fn a_url_may_name_several_nodes_of_a_cluster() {
        let url = "rediss://a:7000,b, [::1]:7002/0";
        let options = RedisOptions::new("live", url, TlsFiles::default()).unwrap();
        let servers: Vec<String> = options.servers.iter().map(ToString::to_string).collect();
        assert_eq!(servers, ["a:7000", "b:6379", "::1:7002"]);
    }
}
