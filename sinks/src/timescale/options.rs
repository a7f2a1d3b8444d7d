//! Address of the database, and storage policies of its tables.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode};

use crate::dead_letters::DeadLetters;
use crate::http::refuse_metadata_address;

/// Address of the database, and storage policies of its tables.
#[derive(Debug, Clone)]
pub struct TimescaleOptions {
    /// The sink's name, which identifies its cursors.
    pub sink: String,
    /// Time limit for a connect, and for each statement. Default 30s.
    pub timeout: Duration,
    /// With TimescaleDB: chunks older than this are compressed. Default 7d.
    pub compress_after: Option<Duration>,
    /// With TimescaleDB: chunks older than this are dropped. Default never.
    pub retention: Option<Duration>,
    /// How many more events the database may reject than accept before the sink stops. Default
    /// [`DeadLetters::MAX`].
    pub dead_letters_max: u64,
    /// Whether the sink gets messages, too, so that a test also writes one. Default false.
    pub takes_messages: bool,
    pub(super) server: Config,
    pub(super) password_file: Option<PathBuf>,
    /// PEM file of the certificate authorities to trust; `None` trusts the system's.
    ca: Option<PathBuf>,
}

impl TimescaleOptions {
    /// Options for the database at `url`:
    /// `postgres://user:password@host:5432/database?sslmode=require`, or
    /// `host=/run/postgresql dbname=…`. Certificates are always verified, so `require` has the
    /// meaning that `verify-full` has in other clients.
    ///
    /// # Errors
    /// A message that says why the URL is not valid, without the password.
    pub fn new(sink: &str, url: &str, ca: Option<&Path>) -> Result<Self, String> {
        // In this sink, both modes mean the same as `require`.
        let url = url
            .replace("sslmode=verify-full", "sslmode=require")
            .replace("sslmode=verify-ca", "sslmode=require");
        if url.contains("sslrootcert") {
            return Err("sslrootcert is not supported: set ca = \"FILE\" next to url".into());
        }
        let mut server: Config = url.parse().map_err(|error: tokio_postgres::Error| {
            let cause = std::error::Error::source(&error).map(ToString::to_string);
            format!(
                "is not a PostgreSQL URL: {}",
                cause.unwrap_or_else(|| error.to_string())
            )
        })?;
        if server.get_hosts().is_empty() && server.get_hostaddrs().is_empty() {
            return Err("has no host: write postgres://user@host/database".into());
        }
        let written = server.get_hosts().iter().filter_map(|host| match host {
            Host::Tcp(name) => name.parse().ok(),
            Host::Unix(_) => None,
        });
        for address in written.chain(server.get_hostaddrs().iter().copied()) {
            refuse_metadata_address(address)?;
        }
        if server.get_ssl_mode() != SslMode::Disable && server.get_ssl_mode() != SslMode::Require {
            if !is_local(&server) {
                return Err(
                    "connects to another machine: add sslmode=require, or sslmode=disable if the network is trusted"
                        .into(),
                );
            }
            server.ssl_mode(SslMode::Disable);
        }
        if server.get_user().is_none() {
            return Err("has no user: write postgres://user@host/database".into());
        }
        server.application_name("meridian");
        Ok(TimescaleOptions {
            sink: sink.to_owned(),
            timeout: Duration::from_secs(30),
            compress_after: Some(Duration::from_secs(7 * 86_400)),
            retention: None,
            dead_letters_max: DeadLetters::MAX,
            takes_messages: false,
            server,
            password_file: None,
            ca: ca.map(Path::to_owned),
        })
    }

    /// Sets the file with the password, which is read at each connect.
    ///
    /// # Errors
    /// The URL has a password, too.
    pub fn password_file(&mut self, path: PathBuf) -> Result<(), String> {
        if self.server.get_password().is_some() {
            return Err("url has a password, too: remove one of them".into());
        }
        self.password_file = Some(path);
        Ok(())
    }

    /// Returns the TLS settings with the certificate authorities; `None` for a connection without
    /// TLS.
    pub(super) fn tls(&self) -> Result<Option<ClientConfig>, String> {
        if self.server.get_ssl_mode() == SslMode::Disable {
            return Ok(None);
        }
        let mut roots = RootCertStore::empty();
        match &self.ca {
            Some(path) => {
                let wrong = |error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
                for certificate in
                    CertificateDer::pem_file_iter(path).map_err(|error| wrong(&error))?
                {
                    let certificate = certificate.map_err(|error| wrong(&error))?;
                    roots.add(certificate).map_err(|error| wrong(&error))?;
                }
            }
            None => {
                let found = rustls_native_certs::load_native_certs();
                roots.add_parsable_certificates(found.certs);
            }
        }
        if roots.is_empty() {
            return Err("no trusted certificate authority: set ca to a PEM file".into());
        }
        let provider = meridian_crypto::provider();
        let tls = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Some(tls))
    }
}

/// Whether every address of the server is on this machine.
fn is_local(server: &Config) -> bool {
    let names = server.get_hosts().iter().all(|host| match host {
        Host::Unix(_) => true,
        Host::Tcp(name) => {
            name == "localhost" || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
        }
    });
    let addresses = server.get_hostaddrs();
    addresses.iter().all(IpAddr::is_loopback) && (names || !addresses.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(url: &str) -> Result<TimescaleOptions, String> {
        TimescaleOptions::new("history", url, None)
    }

    #[test]
    fn cleartext_needs_a_local_database_or_sslmode_disable() {
        for url in [
            "postgres://meridian@127.0.0.1/meridian",
            "postgresql://meridian:secret@localhost:5433/meridian",
            "host=/run/postgresql user=meridian dbname=meridian",
            "postgres://meridian@db.example/meridian?sslmode=disable",
        ] {
            assert!(read(url).unwrap().tls().unwrap().is_none(), "{url}");
        }
    }

    #[test]
    fn a_remote_database_needs_an_explicit_sslmode() {
        assert!(
            read("postgres://meridian@db.example/meridian")
                .unwrap_err()
                .contains("sslmode=require")
        );
        for mode in ["require", "verify-full", "verify-ca"] {
            let url = format!("postgres://m@db.example/m?sslmode={mode}");
            assert_eq!(
                read(&url).unwrap().server.get_ssl_mode(),
                SslMode::Require,
                "{mode}"
            );
        }
    }

    #[test]
    fn an_invalid_database_url_is_refused_without_quoting_the_password() {
        for url in [
            "mysql://me:hunter2@127.0.0.1/x",
            "postgres://me:hunter2@127.0.0.1/x?sslmode=perhaps",
            "postgres://me:hunter2@127.0.0.1/x?sslrootcert=a.pem",
            "postgres://me:hunter2@db.example/x",
            "postgres://me:hunter2@169.254.169.254/x?sslmode=require",
            "postgres:///x",
            "",
        ] {
            let message = read(url).unwrap_err();
            assert!(
                !message.is_empty() && !message.contains("hunter2"),
                "{message}"
            );
        }
        let debug = format!("{:?}", read("postgres://me:hunter2@127.0.0.1/x").unwrap());
        assert!(!debug.contains("hunter2"), "{debug}");
    }
}
