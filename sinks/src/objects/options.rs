//! Which bucket, on which server, with which credentials.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use object_store::path::Path;
use ureq::http::Uri;

use crate::secret::ConfiguredSecret;
use crate::stream::{RemoteServer, Scheme, TlsFiles};

const SCHEME: Scheme = Scheme {
    plain: ("http", 80),
    tls: ("https", 443),
};
/// The mistake of a session token that cannot be sent.
pub(super) const NO_TOKEN: &str = "has spaces or other characters than ASCII: copy the token again";

/// The settings of a bucket as an operator writes them, by their keys.
#[derive(Clone, Default)]
pub struct BucketKeys {
    /// `path`: `s3://BUCKET/FOLDER`.
    pub path: String,
    /// `endpoint`: URL of the server. Default: Amazon's server of the region.
    pub endpoint: Option<String>,
    /// `s3_region`: region of the bucket.
    pub s3_region: Option<String>,
    /// `access_key_id`
    pub access_key_id: Option<String>,
    /// `secret_access_key`
    pub secret_access_key: Option<String>,
    /// `secret_access_key_file`: a file with the secret, which is read at each connect.
    pub secret_access_key_file: Option<PathBuf>,
    /// `session_token`: the third part of a temporary access key.
    pub session_token: Option<String>,
    /// `session_token_file`: a file with that token, which is read at each connect.
    pub session_token_file: Option<PathBuf>,
    /// `ca`: PEM file of the authorities to trust instead of the system's.
    pub ca: Option<PathBuf>,
    /// `allow_cleartext`: whether `http://` may leave this machine.
    pub allow_cleartext: bool,
}

/// A folder of a bucket, and the credentials for it.
#[derive(Clone)]
pub struct BucketOptions {
    /// Time limit for one request. Default 30s.
    pub timeout: Duration,
    pub(super) bucket: String,
    pub(super) folder: Path,
    pub(super) region: String,
    /// Scheme, host and port, without the port that the scheme implies.
    pub(super) origin: String,
    pub(super) server: RemoteServer,
    pub(super) access_key_id: String,
    /// The secret key, which may change between two connects.
    pub(super) secret: ConfiguredSecret,
    /// The token of a temporary key.
    pub(super) token: Option<ConfiguredSecret>,
    /// Set once the server has asked for checksums of uploads. Clones share it.
    pub(super) needs_checksums: Arc<AtomicBool>,
}

impl BucketOptions {
    /// Region of the signatures if none is configured. Most servers other than Amazon's accept it.
    pub const DEFAULT_REGION: &str = "us-east-1";

    /// Checks the settings.
    ///
    /// # Errors
    /// The wrong key, and a message that says how to correct it. It contains no secret.
    pub fn new(keys: BucketKeys) -> Result<Self, (&'static str, String)> {
        let (bucket, folder) = parse_path(&keys.path).map_err(|problem| ("path", problem))?;
        let region = keys
            .s3_region
            .unwrap_or_else(|| Self::DEFAULT_REGION.to_owned());
        let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '-';
        if region.is_empty() || !region.chars().all(is_plain) {
            return Err(("s3_region", "must have letters, digits and - only".into()));
        }
        let endpoint = keys.endpoint;
        let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
        let (server, origin) = parse_endpoint(&endpoint, keys.ca, keys.allow_cleartext)
            .map_err(|problem| ("endpoint", problem))?;
        let access_key_id = keys.access_key_id.unwrap_or_default();
        if access_key_id.is_empty() || !fits_header(&access_key_id) {
            let problem = "is missing or has other characters than ASCII: write the id of an access key. The instance \
                        metadata service is never asked for credentials";
            return Err(("access_key_id", problem.into()));
        }
        let secret = match (keys.secret_access_key, keys.secret_access_key_file) {
            (Some(text), None) if !text.trim().is_empty() => ConfiguredSecret::Text(text),
            (None, Some(file)) => ConfiguredSecret::File(file),
            (Some(_), Some(_)) => {
                let problem = "is given twice: remove secret_access_key or secret_access_key_file";
                return Err(("secret_access_key", problem.into()));
            }
            (_, None) => {
                let problem = "is missing: set it, or secret_access_key_file";
                return Err(("secret_access_key", problem.into()));
            }
        };
        let token = parse_token(keys.session_token, keys.session_token_file)
            .map_err(|problem| ("session_token", problem.to_owned()))?;
        Ok(BucketOptions {
            timeout: Duration::from_secs(30),
            bucket,
            folder,
            region,
            origin,
            server,
            access_key_id,
            secret,
            token,
            needs_checksums: Arc::default(),
        })
    }

    /// The same bucket, with `name` added to the folder.
    #[must_use]
    pub fn within(mut self, name: &str) -> Self {
        self.folder = self.folder.join(name);
        self
    }

    /// The folder as `s3://BUCKET/FOLDER`.
    #[must_use]
    pub fn place(&self) -> String {
        format!("s3://{}/{}", self.bucket, self.folder)
    }
}

impl fmt::Debug for BucketOptions {
    /// Omits the credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BucketOptions")
            .field("place", &self.place())
            .field("origin", &self.origin)
            .field("region", &self.region)
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}

/// Returns the token of a temporary key, if there is one. An empty text is none, because shells and
/// templates often set an empty variable.
fn parse_token(
    text: Option<String>,
    file: Option<PathBuf>,
) -> Result<Option<ConfiguredSecret>, &'static str> {
    match (text.filter(|text| !text.is_empty()), file) {
        (Some(_), Some(_)) => Err("is given twice: remove session_token or session_token_file"),
        (Some(text), None) if !fits_header(&text) => Err(NO_TOKEN),
        (Some(text), None) => Ok(Some(ConfiguredSecret::Text(text))),
        (None, file) => Ok(file.map(ConfiguredSecret::File)),
    }
}

/// Whether `text` can be sent in a header.
pub(super) fn fits_header(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_graphic())
}

/// Splits `s3://BUCKET/FOLDER`.
fn parse_path(path: &str) -> Result<(String, Path), String> {
    let rest = path.strip_prefix("s3://");
    let rest = rest.ok_or("must begin with s3://, followed by the name of the bucket")?;
    let (bucket, folder) = rest.split_once('/').unwrap_or((rest, ""));
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    if bucket.len() < 3 || !bucket.chars().all(is_plain) {
        return Err(
            "has no valid name of a bucket: write s3://BUCKET/FOLDER, and the server in endpoint"
                .into(),
        );
    }
    let folder = Path::parse(folder).map_err(|error| format!("has no valid folder: {error}"))?;
    Ok((bucket.to_owned(), folder))
}

/// Returns the server, and its URL in the form that signatures use.
fn parse_endpoint(
    url: &str,
    ca: Option<PathBuf>,
    allow_cleartext: bool,
) -> Result<(RemoteServer, String), String> {
    if url.contains('@') {
        return Err("must not contain credentials: set access_key_id and secret_access_key".into());
    }
    let (mut server, path) = RemoteServer::parse(url, SCHEME, TlsFiles { ca, pair: None })?;
    if !path.is_empty() {
        return Err("must end after the port: the bucket is part of path".into());
    }
    if !allow_cleartext {
        server = server.with_cleartext_on_loopback().map_err(|problem| {
            format!("{problem}: begin it with https://, or set allow_cleartext = true")
        })?;
    }
    let url: Uri = url
        .parse()
        .map_err(|error| format!("is not a URL: {error}"))?;
    let scheme = url.scheme_str().unwrap_or_default();
    let implied = [SCHEME.plain, SCHEME.tls].contains(&(scheme, url.port_u16().unwrap_or(0)));
    let host = url.host().unwrap_or_default().to_ascii_lowercase();
    let origin = match url.port_u16() {
        Some(port) if !implied => format!("{scheme}://{host}:{port}"),
        _ => format!("{scheme}://{host}"),
    };
    Ok((server, origin))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(path: &str, endpoint: Option<&str>) -> BucketKeys {
        BucketKeys {
            path: path.to_owned(),
            endpoint: endpoint.map(str::to_owned),
            access_key_id: Some("AKIA".into()),
            secret_access_key: Some("hunter2".into()),
            ..BucketKeys::default()
        }
    }

    #[test]
    fn a_bucket_is_at_amazon_unless_an_endpoint_is_set() {
        let options = BucketOptions::new(keys("s3://fleet/lake/", None)).unwrap();
        assert_eq!(options.origin, "https://s3.us-east-1.amazonaws.com");
        assert_eq!(options.place(), "s3://fleet/lake");
        assert_eq!(options.within("node=1").place(), "s3://fleet/lake/node=1");
        for (endpoint, origin) in [
            ("https://Minio.example:443", "https://minio.example"),
            ("https://minio.example:9000/", "https://minio.example:9000"),
            ("http://localhost:9000", "http://localhost:9000"),
            ("http://[::1]:80", "http://[::1]"),
        ] {
            let options = BucketOptions::new(keys("s3://fleet", Some(endpoint))).unwrap();
            assert_eq!(options.origin, origin);
        }
    }

    #[test]
    fn a_wrong_key_is_named_and_no_secret_is_quoted() {
        let wrong = |keys| {
            let (key, problem) = BucketOptions::new(keys).unwrap_err();
            assert!(
                !problem.is_empty() && !problem.contains("hunter2"),
                "{key}: {problem}"
            );
            key
        };
        for path in [
            "",
            "lake",
            "s3://",
            "s3://ann:hunter2@h/x",
            "s3://fleet/a//b",
            "s3://fleet/..",
        ] {
            assert_eq!(wrong(keys(path, None)), "path", "{path}");
        }
        for endpoint in [
            "minio:9000",
            "https://minio/fleet",
            "https://ann:hunter2@minio",
            "http://minio.example:9000",
            "http://169.254.169.254",
            "https://[fd00:ec2::254]",
        ] {
            let keys = keys("s3://fleet", Some(endpoint));
            assert_eq!(wrong(keys), "endpoint", "{endpoint}");
        }
        let good = || keys("s3://fleet", None);
        let region = Some("x.evil/".to_owned());
        assert_eq!(
            wrong(BucketKeys {
                s3_region: region,
                ..good()
            }),
            "s3_region"
        );
        assert_eq!(
            wrong(BucketKeys {
                access_key_id: None,
                ..good()
            }),
            "access_key_id"
        );
        let id = Some("AK\r\nIA".to_owned());
        assert_eq!(
            wrong(BucketKeys {
                access_key_id: id,
                ..good()
            }),
            "access_key_id"
        );
        for (text, file) in [
            (None, None),
            (Some(" ".to_owned()), None),
            (Some("hunter2".to_owned()), Some("key".into())),
        ] {
            let keys = BucketKeys {
                secret_access_key: text,
                secret_access_key_file: file,
                ..good()
            };
            assert_eq!(wrong(keys), "secret_access_key");
        }
    }

    #[test]
    fn a_session_token_is_given_once_and_fits_into_a_header() {
        for (text, file, is_right) in [
            ("", None, true),
            ("IQoJ/b3+=", None, true),
            ("", Some("token"), true),
            ("IQoJ", Some("token"), false),
            ("IQ\noJ", None, false),
        ] {
            let options = BucketOptions::new(BucketKeys {
                session_token: Some(text.to_owned()),
                session_token_file: file.map(PathBuf::from),
                ..keys("s3://fleet", None)
            });
            assert_eq!(options.is_ok(), is_right, "{text:?}");
        }
    }

    #[test]
    fn cleartext_to_another_machine_needs_a_key_of_its_own() {
        let mut keys = keys("s3://fleet", Some("http://minio.example:9000"));
        keys.allow_cleartext = true;
        let options = BucketOptions::new(keys).unwrap();
        assert!(!format!("{options:?}").contains("hunter2"));
    }
}
