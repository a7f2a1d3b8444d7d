//! A connection to a remote server: TCP, with TLS if the URL requires it.
//!
//! `options ─► **stream** ─► mqtt, redis, grpc`. Certificates are always verified. The certificate
//! files are read at each connect, so renewed files take effect without a restart.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::{fmt, io};

use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use ureq::http::Uri;

use crate::http::{is_loopback_name, refuse_metadata_address};
use crate::sink::SinkError;
use crate::staggered::first_success;

/// A connection that can be read and written.
pub(crate) trait RemoteStream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> RemoteStream for T {}

/// The PEM files for TLS.
#[derive(Debug, Clone, Default)]
pub struct TlsFiles {
    /// Certificate authorities to trust; `None` trusts the system's.
    pub ca: Option<PathBuf>,
    /// Client certificate and its key, for a server that requests them.
    pub pair: Option<(PathBuf, PathBuf)>,
}

/// A remote server and its TLS settings.
#[derive(Debug, Clone)]
pub(crate) struct RemoteServer {
    host: String,
    port: u16,
    tls: Option<TlsFiles>,
    /// Whether addresses other than loopback are refused.
    loopback_only: bool,
}

impl fmt::Display for RemoteServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// The URL schemes of a protocol.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scheme {
    /// Scheme and default port without TLS.
    pub(crate) plain: (&'static str, u16),
    /// Scheme and default port with TLS.
    pub(crate) tls: (&'static str, u16),
}

impl RemoteServer {
    /// Returns the server that `url` names, and the path of the URL.
    ///
    /// # Errors
    /// A message that says why the URL is not valid. It never contains a password from the URL.
    pub(crate) fn parse(
        url: &str,
        scheme: Scheme,
        files: TlsFiles,
    ) -> Result<(Self, String), String> {
        let uri: Uri = url
            .parse()
            .map_err(|error| format!("is not a URL: {error}"))?;
        let (plain, tls) = (scheme.plain, scheme.tls);
        let (usual_port, is_tls) = match uri.scheme_str() {
            Some(name) if name == plain.0 => (plain.1, false),
            Some(name) if name == tls.0 => (tls.1, true),
            _ => return Err(format!("must begin with {}:// or {}://", tls.0, plain.0)),
        };
        if uri.authority().is_some_and(|of| of.as_str().contains('@')) {
            return Err(
                "must not contain a user and a password: set username and password_file".into(),
            );
        }
        let host = uri.host().filter(|host| !host.is_empty());
        let host = host.ok_or("has no host")?.trim_matches(['[', ']']);
        if let Ok(address) = host.parse() {
            refuse_metadata_address(address)?;
        }
        if !is_tls && (files.ca.is_some() || files.pair.is_some()) {
            return Err(format!(
                "is not encrypted, so certificates have no effect: begin it with {}://",
                tls.0
            ));
        }
        if uri.query().is_some() {
            return Err("must not contain a question mark".into());
        }
        let server = RemoteServer {
            host: host.to_owned(),
            port: uri.port_u16().unwrap_or(usual_port),
            tls: is_tls.then_some(files),
            loopback_only: false,
        };
        Ok((server, uri.path().trim_start_matches('/').to_owned()))
    }

    /// Restricts an unencrypted connection to this machine.
    ///
    /// # Errors
    /// If the connection is unencrypted, and the URL names another machine.
    pub(crate) fn with_cleartext_on_loopback(mut self) -> Result<Self, String> {
        if self.tls.is_none() {
            if !is_loopback_name(&self.host) {
                return Err("sends data to another machine without encryption".into());
            }
            self.loopback_only = true;
        }
        Ok(self)
    }

    /// Returns another server with the same TLS settings. An empty `host` stands for the host of
    /// this server.
    pub(crate) fn at(&self, host: &str, port: u16) -> Self {
        let host = if host.is_empty() { &*self.host } else { host };
        RemoteServer {
            host: host.to_owned(),
            port,
            ..self.clone()
        }
    }

    /// Connects, and completes the TLS handshake if TLS is in use.
    pub(crate) async fn connect(&self) -> Result<Box<dyn RemoteStream>, SinkError> {
        self.connect_for(&[]).await
    }

    /// Connects like [`RemoteServer::connect`], and offers these protocols (ALPN, RFC 7301).
    pub(crate) async fn connect_for(
        &self,
        protocols: &[&[u8]],
    ) -> Result<Box<dyn RemoteStream>, SinkError> {
        let tls = match &self.tls {
            Some(files) => {
                let mut config = files.config().map_err(SinkError::Blocked)?;
                config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
                Some(config)
            }
            None => None,
        };
        let found = resolve(&self.host, self.port).await?;
        let is_elsewhere = |address: &&SocketAddr| !address.ip().to_canonical().is_loopback();
        if self.loopback_only
            && let Some(address) = found.iter().find(is_elsewhere)
        {
            return Err(SinkError::Blocked(format!(
                "{self} is {}: unencrypted requests are allowed only to this machine",
                address.ip()
            )));
        }
        let tcp = first_success(Vec::from_iter(found.into_iter().map(TcpStream::connect))).await;
        let tcp = tcp.map_err(|errors| match errors.last() {
            Some(error) => self.failed(error),
            None => SinkError::Retry(format!("{self}: the name has no address")),
        })?;
        tcp.set_nodelay(true).map_err(|error| self.failed(&error))?;
        let Some(tls) = tls else {
            return Ok(Box::new(tcp));
        };
        let name = ServerName::try_from(self.host.clone())
            .map_err(|error| SinkError::Blocked(format!("{}: {error}", self.host)))?;
        let connected = TlsConnector::from(Arc::new(tls)).connect(name, tcp).await;
        let connected = connected.map_err(|error| self.failed(&error))?;
        Ok(Box::new(Alerted(connected)))
    }

    /// Maps a connection error. Certificate errors are `Blocked`, because they need an operator.
    pub(crate) fn failed(&self, error: &io::Error) -> SinkError {
        let message = format!("{self}: {error}");
        let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
        match inner {
            // rustls names this mistake only in its debug output.
            Some(rustls::Error::InvalidCertificate(error))
                if format!("{error:?}").contains("CaUsedAsEndEntity") =>
            {
                SinkError::Blocked(format!(
                    "{self}: the server's certificate is a CA certificate: issue one with CA:FALSE, or sign it with your CA"
                ))
            }
            Some(rustls::Error::InvalidCertificate(_)) => SinkError::Blocked(format!(
                "{message}; the URL must have a name of the certificate, and ca the file of its authority"
            )),
            Some(rustls::Error::AlertReceived(_)) => refused_by_tls(&message),
            _ => SinkError::Retry(message),
        }
    }
}

/// A TLS connection that reports why the server closed it. With TLS 1.3, the server checks the
/// client certificate after the handshake. A write at that time fails with a broken pipe, while the
/// alert with the reason is still unread.
struct Alerted(TlsStream<TcpStream>);

impl Alerted {
    fn or_alert<T>(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let Poll::Ready(Err(error)) = &written else {
            return written;
        };
        if !matches!(
            error.kind(),
            io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset
        ) {
            return written;
        }
        let mut unread = [0; 1024];
        match Pin::new(&mut self.0).poll_read(context, &mut ReadBuf::new(&mut unread)) {
            Poll::Ready(Err(alert)) => Poll::Ready(Err(alert)),
            Poll::Ready(Ok(())) => written,
            // The connection is closed, so a read will return soon: with the alert, or with the end
            // of the stream.
            Poll::Pending => Poll::Pending,
        }
    }
}

impl AsyncRead for Alerted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, into)
    }
}

impl AsyncWrite for Alerted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.0).poll_write(context, bytes);
        self.or_alert(context, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.0).poll_flush(context);
        self.or_alert(context, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

/// Resolves a name once for each connection, and refuses forbidden addresses. The caller connects
/// only to the returned addresses, which were checked here.
///
/// # Errors
/// If the name has no address, or a forbidden one.
pub async fn resolve(host: &str, port: u16) -> Result<Vec<SocketAddr>, SinkError> {
    let found = tokio::net::lookup_host((host, port)).await;
    let found = found.map_err(|error| SinkError::Retry(format!("{host}:{port}: {error}")))?;
    let found: Vec<SocketAddr> = found.collect();
    for address in &found {
        refuse_metadata_address(address.ip()).map_err(|reason| {
            SinkError::Blocked(format!("{host}:{port} is {}: {reason}", address.ip()))
        })?;
    }
    Ok(found)
}

/// The error for a TLS alert from the server. With TLS 1.3, the alert arrives after the handshake.
pub(crate) fn refused_by_tls(message: &str) -> SinkError {
    SinkError::Blocked(format!(
        "{message}; the server may require a client certificate (cert and key) from an authority that it trusts"
    ))
}

impl TlsFiles {
    /// Reads the files.
    ///
    /// # Errors
    /// A message that names the file and its fault.
    pub fn config(&self) -> Result<ClientConfig, String> {
        let mut roots = RootCertStore::empty();
        match &self.ca {
            Some(path) => {
                for certificate in certificates(path)? {
                    roots.add(certificate).map_err(|error| at(path, &error))?;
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
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_root_certificates(roots);
        let Some((cert, key)) = &self.pair else {
            return Ok(builder.with_no_client_auth());
        };
        let chain = certificates(cert)?;
        let private = PrivateKeyDer::from_pem_file(key).map_err(|error| match error {
            pem::Error::NoItemsFound => at(key, &"the file has no private key in PEM format"),
            error => at(key, &error),
        })?;
        builder
            .with_client_auth_cert(chain, private)
            .map_err(|error| at(cert, &error))
    }
}

/// Reads a secret from a file, without the line break at its end.
pub(crate) fn read_secret(path: &Path) -> Result<String, SinkError> {
    let text = std::fs::read_to_string(path)
        .map_err(|error| SinkError::Blocked(format!("{}: {error}", path.display())))?;
    let secret = text.trim_end_matches(['\r', '\n']);
    if secret.is_empty() {
        let message = format!(
            "{}: the file is empty: write the secret into it",
            path.display()
        );
        return Err(SinkError::Blocked(message));
    }
    Ok(secret.to_owned())
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let read = CertificateDer::pem_file_iter(path).map_err(|error| at(path, &error))?;
    read.collect::<Result<_, _>>()
        .map_err(|error| at(path, &error))
}

fn at(path: &Path, error: &dyn std::fmt::Display) -> String {
    format!("{}: {error}", path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCHEME: Scheme = Scheme {
        plain: ("mqtt", 1883),
        tls: ("mqtts", 8883),
    };

    fn parse(url: &str) -> Result<(RemoteServer, String), String> {
        RemoteServer::parse(url, SCHEME, TlsFiles::default())
    }

    #[test]
    fn a_url_names_the_server_and_whether_it_is_tls() {
        for (url, host, port, tls) in [
            ("mqtt://broker.example", "broker.example", 1883, false),
            ("mqtts://broker.example/", "broker.example", 8883, true),
            ("mqtt://[::1]:18", "::1", 18, false),
        ] {
            let (server, path) = parse(url).unwrap();
            assert_eq!(
                (&*server.host, server.port, server.tls.is_some(), &*path),
                (host, port, tls, ""),
                "{url}"
            );
        }
    }

    #[test]
    fn an_invalid_server_url_is_refused_without_quoting_the_password() {
        for url in [
            "http://broker.example",
            "broker.example:1883",
            "mqtt://",
            "mqtt://ann:hunter2@broker.example",
            "mqtt://broker.example/?x=hunter2",
            "mqtt://169.254.169.254",
            "mqtts://[fe80::1]:443",
            "mqtt://[::ffff:169.254.169.254]:80",
            "",
        ] {
            let message = parse(url).unwrap_err();
            assert!(
                !message.is_empty() && !message.contains("hunter2"),
                "{url}: {message}"
            );
        }
        let files = TlsFiles {
            ca: Some("ca.pem".into()),
            pair: None,
        };
        let message = RemoteServer::parse("mqtt://h", SCHEME, files).unwrap_err();
        assert!(message.contains("mqtts://"), "{message}");
    }

    #[test]
    fn a_password_file_may_end_with_a_line_break_and_must_hold_something() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("password");
        std::fs::write(&path, "correct horse\r\n").unwrap();
        assert_eq!(read_secret(&path).unwrap(), "correct horse");
        std::fs::write(&path, "\n").unwrap();
        for path in [path, folder.path().join("absent")] {
            let Err(SinkError::Blocked(message)) = read_secret(&path) else {
                panic!("{path:?} is no password")
            };
            assert!(message.contains(&*path.to_string_lossy()), "{message}");
        }
    }
}
