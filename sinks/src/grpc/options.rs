//! Address of the receiver, and the credentials for it.

use std::path::PathBuf;
use std::time::Duration;

use ureq::http::Uri;

use crate::stream::{RemoteServer, Scheme, TlsFiles};

const SCHEME: Scheme = Scheme {
    plain: ("http", 80),
    tls: ("https", 443),
};

/// Address of the receiver, and the credentials for it.
#[derive(Debug, Clone)]
pub struct GrpcOptions {
    /// Deadline of each call, also sent to the receiver. Default 30s.
    pub timeout: Duration,
    /// A file with a token, sent as `authorization: Bearer TOKEN`. It is read at each connect.
    /// Default none.
    pub token_file: Option<PathBuf>,
    /// The sink's name.
    pub(super) sink: String,
    pub(super) server: RemoteServer,
    /// Scheme, host and port of the calls.
    pub(super) origin: Uri,
}

impl GrpcOptions {
    /// Options for the receiver at `url`, `https://host:443` or `http://host:80`. `sink` is the
    /// name of the sink.
    ///
    /// # Errors
    /// A message that says why the URL is not valid.
    pub fn new(sink: &str, url: &str, files: TlsFiles) -> Result<Self, String> {
        let (server, path) = RemoteServer::parse(url, SCHEME, files)?;
        if !path.is_empty() {
            return Err("must end after the port: the paths of gRPC are fixed".into());
        }
        Ok(GrpcOptions {
            timeout: Duration::from_secs(30),
            token_file: None,
            sink: sink.to_owned(),
            server,
            origin: url
                .parse()
                .map_err(|error| format!("is not a URL: {error}"))?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_receiver_url_is_refused_without_quoting_the_password() {
        let new = |url: &str| GrpcOptions::new("own", url, TlsFiles::default());
        for url in [
            "grpc://h:1",
            "h:1",
            "http://h:1/path",
            "http://ann:hunter2@h",
            "",
        ] {
            let message = new(url).unwrap_err();
            assert!(
                !message.is_empty() && !message.contains("hunter2"),
                "{url}: {message}"
            );
        }
        assert!(new("http://127.0.0.1:50051").is_ok() && new("https://receiver.example").is_ok());
    }
}
