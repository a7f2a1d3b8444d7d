//! The users that the client of a connection has proved, and the client ids that they may use.
//!
//! `request ─► **login** ─► sender ─► publish`. An MQTT client proves its user once for each
//! connection. So does an HTTP client: its connection remembers the answer for its credentials,
//! until users or access rules change.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::{HeaderMap, header};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use meridian_auth::peer::{ClientOrigin, ListenerKind};
use meridian_auth::tls::CertificateCheck;
use meridian_auth::{ClientIdentity, Credentials, LoginError};
use meridian_base::runtime;
use meridian_core::tenants::ClientTenant;
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::text::Text;
use parking_lot::Mutex;
use ring::hmac;
use rustls::pki_types::CertificateDer;

use super::RETRY_AFTER;
use super::backend::{IngestBackend, LoginKeys};
use super::sender::DevicePublisher;
use crate::frequency::PublishFrequency;
use crate::http::HttpProblem;

/// Logins that one connection remembers. A proxy may send the requests of many clients over it.
const LOGINS_MAX: usize = 256;
/// How long a login is remembered at most, so that the operator's service has a say again.
const LOGIN_LIFETIME: Duration = Duration::from_secs(300);

/// The other end of a connection.
pub(super) struct IngestPeer {
    address: SocketAddr,
    listener: ListenerKind,
    /// The user that its certificate names.
    user: Option<Text>,
    certificate: Option<Mutex<DeviceCertificate>>,
    logins: Mutex<HashMap<LoginKey, Arc<Login>>>,
    frequency: Arc<Mutex<PublishFrequency>>,
}

/// A certificate that was accepted in the handshake.
struct DeviceCertificate {
    chain: Vec<CertificateDer<'static>>,
    certificate_check: CertificateCheck,
}

/// Credentials and the requested client id, as a tag under a key that exists only in this process.
type LoginKey = [u8; 32];

/// Credentials of a request, and the client id that it asks for.
#[derive(Clone, Default, PartialEq, Eq)]
#[cfg_attr(test, derive(Debug))]
pub(super) struct LoginRequest {
    pub(super) username: Option<Text>,
    pub(super) password: Option<Bytes>,
    /// Empty if the request names none.
    client_id: Text,
}

/// An accepted login.
pub(super) struct Login {
    identity: ClientIdentity,
    /// `None` for a client of the provider.
    pub(super) tenant: Option<ClientTenant>,
    /// Generation of users and access rules before the login.
    generation: u64,
    until: Instant,
    /// The client id that the request asked for, or an empty one.
    client_id: Text,
    from: (SocketAddr, ListenerKind),
    /// Counts all publishes of the connection, because a proxy may send them one after the other.
    pub(super) frequency: Arc<Mutex<PublishFrequency>>,
    /// For the device that the last message was about.
    last: Mutex<Option<Arc<DevicePublisher>>>,
}

impl LoginRequest {
    /// Reads the Authorization header, or else the parameters `username` and `password` if `query`
    /// may have them: some apps can be given an address and nothing else.
    pub(super) fn read(
        headers: &HeaderMap,
        query: &[(String, String)],
        has_login_in_query: bool,
    ) -> Result<Self, HttpProblem> {
        let parameter = |name: &str| {
            let mut pairs = query.iter();
            let found = pairs.find(|(known, _)| known == name);
            found.map(|(_, value)| value.as_str())
        };
        let client_id = text("client_id", parameter("client_id").unwrap_or_default())?;
        let mut claim = match headers.get(header::AUTHORIZATION) {
            Some(value) => value.to_str().ok().and_then(authorization),
            None if has_login_in_query => Some(LoginRequest {
                username: parameter("username")
                    .map(|name| text("username", name))
                    .transpose()?,
                password: parameter("password").map(|word| Bytes::copy_from_slice(word.as_bytes())),
                ..LoginRequest::default()
            }),
            None => Some(LoginRequest::default()),
        }
        .ok_or_else(|| {
            HttpProblem::not_authenticated(
                "the Authorization header must have Basic credentials or a Bearer token",
            )
            .at("Authorization")
        })?;
        claim.client_id = client_id;
        Ok(claim)
    }

    fn is_empty(&self) -> bool {
        self.username.is_none() && self.password.is_none()
    }

    fn key(&self, keys: &LoginKeys) -> LoginKey {
        let mut tag = hmac::Context::with_key(&keys.0);
        let username = self.username.as_ref().map(|name| name.as_bytes());
        for part in [
            username,
            self.password.as_deref(),
            Some(self.client_id.as_bytes()),
        ] {
            // The length keeps the parts apart, and tells an empty one from none.
            let length = part.map_or(u64::MAX, |part| part.len() as u64);
            tag.update(&length.to_be_bytes());
            tag.update(part.unwrap_or_default());
        }
        let mut key = LoginKey::default();
        key.copy_from_slice(tag.sign().as_ref());
        key
    }
}

/// Reads Basic credentials (RFC 7617), or a bearer token, which MQTT clients send as a password.
/// Many programs encode the credentials in ISO 8859-1, the default of their HTTP libraries.
fn authorization(value: &str) -> Option<LoginRequest> {
    let (scheme, credentials) = value.trim().split_once(' ')?;
    let credentials = credentials.trim();
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(LoginRequest {
            password: Some(Bytes::copy_from_slice(credentials.as_bytes())),
            ..LoginRequest::default()
        });
    }
    let pair = scheme
        .eq_ignore_ascii_case("basic")
        .then(|| STANDARD.decode(credentials));
    let mut pair = Bytes::from(pair?.ok()?);
    if std::str::from_utf8(&pair).is_err() {
        let text: String = pair.iter().map(|byte| char::from(*byte)).collect();
        pair = text.into();
    }
    let colon = pair.iter().position(|byte| *byte == b':')?;
    Some(LoginRequest {
        username: Some(Text::new(pair.slice(..colon)).ok()?),
        password: Some(pair.slice(colon + 1..)),
        ..LoginRequest::default()
    })
}

fn text(field: &str, value: &str) -> Result<Text, HttpProblem> {
    Text::try_from(value).map_err(|error| HttpProblem::invalid(field, error.to_string()))
}

impl IngestPeer {
    /// `chain`: the certificates that the client has shown in the handshake.
    pub(super) fn new(peer: ClientOrigin, chain: Vec<CertificateDer<'static>>) -> Self {
        let certificate = |certificate_check| {
            Mutex::new(DeviceCertificate {
                chain,
                certificate_check,
            })
        };
        IngestPeer {
            address: peer.address,
            listener: peer.listener,
            user: peer.user,
            certificate: peer.certificate_check.map(certificate),
            logins: Mutex::default(),
            frequency: Arc::default(),
        }
    }

    /// Whether the certificate, if the listener needs one, would still be accepted.
    fn has_valid_certificate(&self) -> bool {
        self.certificate.as_ref().is_none_or(|certificate| {
            let mut certificate = certificate.lock();
            let DeviceCertificate {
                chain,
                certificate_check,
            } = &mut *certificate;
            certificate_check.holds(chain)
        })
    }

    /// Proves the user of a request.
    pub(super) async fn login(
        &self,
        backend: &IngestBackend,
        headers: &HeaderMap,
        claim: LoginRequest,
    ) -> Result<Arc<Login>, HttpProblem> {
        if is_from_web_page(headers) {
            let detail = "web pages cannot publish here: their browsers send requests for any page";
            return Err(HttpProblem::forbidden(detail).at("Origin"));
        }
        if !self.has_valid_certificate() {
            let detail = "the client certificate is no longer trusted";
            return Err(HttpProblem::forbidden(detail));
        }
        let key = claim.key(&backend.login_keys);
        let known = self.logins.lock().get(&key).cloned();
        if let Some(known) = known.filter(|known| known.is_current(backend)) {
            return Ok(known);
        }
        let generation = backend.rules_generation();
        let credentials = Credentials {
            certificate: self.user.as_ref(),
            username: claim.username.as_ref(),
            password: claim.password.as_ref(),
        };
        let proved = backend
            .authenticate(credentials, &claim.client_id, (self.address, self.listener))
            .await;
        let identity = proved.map_err(|error| self.refuse(backend, &claim, &error))?;
        let login = Arc::new(Login {
            tenant: backend.tenant_of(&identity),
            identity,
            generation,
            until: runtime::now() + LOGIN_LIFETIME,
            client_id: claim.client_id,
            from: (self.address, self.listener),
            frequency: Arc::clone(&self.frequency),
            last: Mutex::default(),
        });
        let mut logins = self.logins.lock();
        if logins.len() >= LOGINS_MAX {
            logins.clear();
        }
        logins.insert(key, Arc::clone(&login));
        Ok(login)
    }

    fn refuse(
        &self,
        backend: &IngestBackend,
        claim: &LoginRequest,
        error: &LoginError,
    ) -> HttpProblem {
        let reason = error.reason();
        if matches!(
            reason,
            ReasonCode::ServerBusy | ReasonCode::ServerUnavailable
        ) {
            let detail = format!("the credentials could not be checked: {reason}");
            return HttpProblem::unavailable(detail).retry_after(RETRY_AFTER);
        }
        if claim.is_empty() && self.user.is_none() {
            return HttpProblem::not_authenticated(
                "credentials are required: those of an MQTT client, as Basic or Bearer",
            );
        }
        let user = claim.username.as_ref().or(self.user.as_ref());
        let from = (self.address, self.listener);
        backend.log_refused(from, (&claim.client_id, user), error);
        HttpProblem::not_authenticated(format!("the credentials were refused: {reason}"))
    }
}

/// Whether a browser sends the request for a web page. A browser sends such requests for the pages
/// of any site, to every address that the browser reaches.
fn is_from_web_page(headers: &HeaderMap) -> bool {
    let site = headers.get("sec-fetch-site").map(|site| site.as_bytes());
    headers.contains_key(header::ORIGIN) || matches!(site, Some(b"cross-site" | b"same-site"))
}

impl Login {
    fn is_current(&self, backend: &IngestBackend) -> bool {
        let now = runtime::now();
        self.generation == backend.rules_generation()
            && now < self.until
            && self.identity.expires().is_none_or(|expires| now < expires)
    }

    /// The client as the publisher of messages about `device`, which may be empty.
    ///
    /// A request without a client id gets the first of these that its user may have: the id of the
    /// device, the name of the user, an id that the broker assigns.
    pub(super) fn sender(
        &self,
        backend: &IngestBackend,
        device: &str,
    ) -> Result<Arc<DevicePublisher>, HttpProblem> {
        let last = self.last.lock().clone();
        // Another user may have opened a session with this client id since.
        let is_usable = |last: &Arc<DevicePublisher>| {
            *last.device == *device && !backend.belongs_to_another(&last.client_id, &self.identity)
        };
        if let Some(last) = last.filter(is_usable) {
            return Ok(last);
        }
        let user = &self.identity.user;
        let mut wanted = vec![self.client_id.clone()];
        if self.client_id.is_empty() {
            let device = text("device", device)?;
            wanted = [Some(device), user.clone()].into_iter().flatten().collect();
            wanted.retain(|id| !id.is_empty());
            wanted.push(Text::default());
        }
        let allowed = |id: &Text| backend.client_id(id, &self.identity);
        let Some((asked_id, client_id)) = wanted.iter().find_map(allowed) else {
            backend.log_binding(self.from, &wanted[0], &self.identity);
            let detail =
                "the credentials belong to another client id: name it with the parameter client_id";
            return Err(HttpProblem::forbidden(detail).at("client_id"));
        };
        let named = [device, self.client_id.as_str()];
        let named = named.into_iter().find(|name| !name.is_empty());
        // A fleet may share a credential, but its devices seldom share an address.
        let unnamed = || {
            let user = user.as_deref().unwrap_or_default();
            format!("{user}@{}", self.from.0.ip())
        };
        // Equal names of two tenants are two devices.
        let whole = |name: &str| match &self.tenant {
            Some(of_client) => of_client.tenant.own_id(name),
            None => name.to_owned(),
        };
        let counted_as = named.map_or_else(unnamed, whole);
        let sender = Arc::new(DevicePublisher {
            device: device.into(),
            rights: backend.rights(&client_id, &self.identity),
            asked_id,
            client_id,
            tenant: self.tenant.clone(),
            user: user.clone(),
            from: self.from,
            counted_as: counted_as.into(),
            frequency: Arc::clone(&self.frequency),
        });
        *self.last.lock() = Some(Arc::clone(&sender));
        Ok(sender)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(authorization: Option<&str>, query: &[(&str, &str)]) -> Option<LoginRequest> {
        let mut headers = HeaderMap::new();
        if let Some(value) = authorization {
            headers.insert(header::AUTHORIZATION, value.parse().expect("a header"));
        }
        let pair = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        let query: Vec<_> = query.iter().map(pair).collect();
        LoginRequest::read(&headers, &query, true).ok()
    }

    fn login(username: Option<&'static str>, password: &'static str) -> LoginRequest {
        LoginRequest {
            username: username.map(Text::from_static),
            password: Some(Bytes::from_static(password.as_bytes())),
            ..LoginRequest::default()
        }
    }

    #[test]
    fn credentials_come_from_the_header_or_from_the_address() {
        // "anna:a:b"
        let basic = claim(Some("basic YW5uYTphOmI="), &[("username", "x")]);
        assert_eq!(basic, Some(login(Some("anna"), "a:b")));
        // "jörg:ü", in UTF-8 and in ISO 8859-1.
        for basic in ["Basic asO2cmc6w7w=", "Basic avZyZzr8"] {
            assert_eq!(claim(Some(basic), &[]), Some(login(Some("jörg"), "ü")));
        }
        assert_eq!(claim(Some("Bearer e.y.J"), &[]), Some(login(None, "e.y.J")));
        let query = [("username", "anna"), ("password", "a"), ("client_id", "c")];
        let named = LoginRequest {
            client_id: Text::from_static("c"),
            ..login(Some("anna"), "a")
        };
        assert_eq!(claim(None, &query), Some(named));
        assert_eq!(claim(None, &[]), Some(LoginRequest::default()));
        for wrong in ["", "Bearer", "Basic ?", "Basic YW5uYQ==", "Digest x"] {
            assert_eq!(claim(Some(wrong), &query), None, "{wrong}");
        }
    }

    #[test]
    fn different_claims_have_different_keys() {
        let keys = LoginKeys::default();
        let named = LoginRequest {
            client_id: Text::from_static("b"),
            ..login(Some("anna"), "a")
        };
        let claims = [
            LoginRequest::default(),
            login(None, ""),
            login(Some(""), ""),
            login(Some("anna"), "ab"),
            login(Some("annaa"), "b"),
            named,
        ];
        for (at, claim) in claims.iter().enumerate() {
            assert_eq!(claim.key(&keys), claims[at].clone().key(&keys));
            let others = claims[..at].iter();
            assert!(
                others
                    .clone()
                    .all(|other| other.key(&keys) != claim.key(&keys))
            );
        }
    }

    #[test]
    fn requests_of_web_pages_are_recognised() {
        for (name, value, is_page) in [
            ("origin", "https://evil.example", true),
            ("origin", "null", true),
            ("sec-fetch-site", "cross-site", true),
            // The address was typed into the browser.
            ("sec-fetch-site", "none", false),
            ("user-agent", "Traccar", false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(name, value.parse().expect("a header"));
            assert_eq!(is_from_web_page(&headers), is_page, "{name}: {value}");
        }
    }
}
