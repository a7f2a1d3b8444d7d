//! The URL of the requests, and its TLS settings.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use ureq::http::Uri;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

use super::address::{Guard, is_loopback_name, permitted};

/// The URL of the requests, and the certificate authorities to trust for it.
#[derive(Clone)]
pub struct HttpTarget {
    url: Uri,
    ca: Option<PathBuf>,
    loopback_only: bool,
}

impl HttpTarget {
    /// Creates a target for requests to `url`. `ca` is a PEM file of certificate authorities to
    /// trust instead of the system's.
    ///
    /// # Errors
    /// A message that says why the URL is not valid. It never contains a password from the URL.
    pub fn new(url: &str, ca: Option<&Path>) -> Result<Self, String> {
        let url: Uri = url
            .parse()
            .map_err(|error| format!("is not a URL: {error}"))?;
        if !matches!(url.scheme_str(), Some("http" | "https")) {
            return Err("must begin with https:// or http://".into());
        }
        let host = url.host().filter(|host| !host.is_empty());
        let host = host.ok_or("has no host")?;
        if url.authority().is_some_and(|of| of.as_str().contains('@')) {
            return Err("must not contain a user and a password".into());
        }
        if let Ok(address) = host.trim_matches(['[', ']']).parse() {
            permitted(host, address).map_err(str::to_owned)?;
        }
        Ok(HttpTarget {
            url,
            ca: ca.map(Path::to_owned),
            loopback_only: false,
        })
    }

    /// Restricts `http://` URLs to this machine.
    ///
    /// # Errors
    /// If the URL begins with `http://` and names another machine.
    pub fn with_cleartext_on_loopback(mut self) -> Result<Self, String> {
        if self.url.scheme_str() == Some("http") {
            if !is_loopback_name(self.url.host().unwrap_or_default()) {
                return Err("sends data to another machine without encryption".into());
            }
            self.loopback_only = true;
        }
        Ok(self)
    }

    /// The URL.
    #[must_use]
    pub fn url(&self) -> &Uri {
        &self.url
    }

    /// The URL without its query, which may contain a secret.
    #[must_use]
    pub fn place(&self) -> String {
        let authority = self.url.authority().map_or("", |of| of.as_str());
        let scheme = self.url.scheme_str().unwrap_or_default();
        format!("{scheme}://{authority}{}", self.url.path())
    }

    /// The PEM file of certificate authorities to trust instead of the system's.
    #[must_use]
    pub fn ca(&self) -> Option<&Path> {
        self.ca.as_deref()
    }

    /// Reads the PEM file of certificate authorities, if there is one.
    ///
    /// # Errors
    /// A message that names the file and its fault.
    pub fn check_ca(&self) -> Result<(), String> {
        match self.ca {
            Some(_) => self.agent(Duration::ZERO, 0).map(drop),
            None => Ok(()),
        }
    }

    /// Creates the HTTP client. Each request may take `timeout` in total. Up to `idle_max`
    /// connections are kept for later requests.
    ///
    /// # Errors
    /// A message that names the PEM file and its fault.
    pub(super) fn agent(&self, timeout: Duration, idle_max: usize) -> Result<ureq::Agent, String> {
        let mut roots: Vec<Certificate<'static>> = Vec::new();
        match &self.ca {
            Some(path) => {
                let wrong = |error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
                for certificate in
                    CertificateDer::pem_file_iter(path).map_err(|error| wrong(&error))?
                {
                    let certificate = certificate.map_err(|error| wrong(&error))?;
                    roots.push(Certificate::from_der(&certificate).to_owned());
                }
                if roots.is_empty() {
                    return Err(wrong(&"the file has no certificate in PEM format"));
                }
            }
            None if self.url.scheme_str() == Some("https") => {
                for certificate in rustls_native_certs::load_native_certs().certs {
                    roots.push(Certificate::from_der(&certificate).to_owned());
                }
            }
            None => {}
        }
        let tls = TlsConfig::builder()
            .root_certs(RootCerts::Specific(Arc::new(roots)))
            .unversioned_rustls_crypto_provider(meridian_crypto::provider())
            .build();
        let config = ureq::Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            .max_redirects_will_error(false)
            // Use no proxy from the environment: the connection must go to the address that was
            // checked.
            .proxy(None)
            .timeout_global(Some(timeout))
            .max_idle_connections(idle_max)
            .max_idle_connections_per_host(idle_max)
            .tls_config(tls)
            .user_agent(concat!("meridian/", env!("CARGO_PKG_VERSION")))
            .build();
        let connector = ureq::unversioned::transport::DefaultConnector::default();
        let guard = Guard::new(self.loopback_only);
        Ok(ureq::Agent::with_parts(config, connector, guard))
    }
}

impl std::fmt::Debug for HttpTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HttpTarget")
            .field("place", &self.place())
            .field("ca", &self.ca)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_target_url_is_refused_without_quoting_the_password() {
        for url in [
            "file:///etc/passwd",
            "gopher://x",
            "https://",
            "hooks.example/path",
            "http://169.254.169.254/latest/meta-data/",
            "http://[fe80::1]/",
            "https://user:hunter2@hooks.example/",
            "",
        ] {
            let message = HttpTarget::new(url, None).unwrap_err();
            assert!(
                !message.is_empty() && !message.contains("hunter2"),
                "{url}: {message}"
            );
        }
    }

    #[test]
    fn a_query_is_not_shown() {
        let target = HttpTarget::new("https://hooks.example:8443/a?key=s3cret", None).unwrap();
        assert_eq!(target.place(), "https://hooks.example:8443/a");
        assert!(!format!("{target:?}").contains("s3cret"));
    }

    #[test]
    fn cleartext_is_allowed_only_to_this_machine() {
        let local = |url: &str| HttpTarget::new(url, None)?.with_cleartext_on_loopback();
        for url in [
            "http://127.0.0.1:9/x",
            "http://[::1]/",
            "http://localhost/",
            "https://auth.example/",
        ] {
            assert!(local(url).is_ok(), "{url}");
        }
        for url in ["http://auth.example/", "http://10.0.0.1/"] {
            let message = local(url).unwrap_err();
            assert!(message.contains("without encryption"), "{url}: {message}");
        }
    }
}
