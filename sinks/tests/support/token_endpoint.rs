//! A token endpoint with TLS, which gives access tokens to OAuth 2.0 clients.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::json;

use crate::certificates::Authority;

pub(super) const CLIENT_ID: &str = "fleet/lake";
pub(super) const CLIENT_SECRET: &str = "a good: secret";
/// [`CLIENT_ID`] and [`CLIENT_SECRET`] as a client sends them (RFC 6749 §2.3.1).
const CREDENTIALS: &str = "fleet%2Flake:a%20good%3A%20secret";

pub(super) struct TokenEndpoint {
    port: u16,
    /// The JWKS file with the public key.
    pub(super) keys: PathBuf,
    state: Arc<State>,
}

struct State {
    key: EcdsaKeyPair,
    lifetime_s: u64,
    audience: Mutex<&'static str>,
    /// The bodies of all requests.
    requests: Mutex<Vec<String>>,
}

impl TokenEndpoint {
    /// Starts the endpoint on loopback, with a certificate of `authority`. Its tokens are valid for
    /// `lifetime_s` seconds.
    pub(super) fn start(folder: &Path, authority: &Authority, lifetime_s: u64) -> Self {
        let random = SystemRandom::new();
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let key = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        let key = EcdsaKeyPair::from_pkcs8(algorithm, key.as_ref(), &random).unwrap();
        // The first byte says that both coordinates follow.
        let [x, y] = [1..33, 33..65]
            .map(|range| BASE64_URL_SAFE_NO_PAD.encode(&key.public_key().as_ref()[range]));
        let public =
            json!({"kty": "EC", "crv": "P-256", "alg": "ES256", "kid": "a", "x": x, "y": y});
        let keys = folder.join("jwks.json");
        std::fs::write(&keys, json!({ "keys": [public] }).to_string()).unwrap();
        let state = Arc::new(State {
            key,
            lifetime_s,
            audience: Mutex::new("kafka"),
            requests: Mutex::default(),
        });
        let tls = Arc::new(tls(&authority.sign(folder, "identity", &["127.0.0.1"])));
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let served = Arc::clone(&state);
        // The thread ends with the test process.
        std::thread::spawn(move || {
            for tcp in listener.incoming() {
                served.serve(&tls, tcp.unwrap());
            }
        });
        TokenEndpoint { port, keys, state }
    }

    pub(super) fn url(&self) -> String {
        format!("https://127.0.0.1:{}/token", self.port)
    }

    /// Sets the audience of the following tokens.
    pub(super) fn set_audience(&self, audience: &'static str) {
        *self.state.audience.lock().unwrap() = audience;
    }

    /// Returns the bodies of all requests with the right credentials.
    pub(super) fn requests(&self) -> Vec<String> {
        self.state.requests.lock().unwrap().clone()
    }
}

impl State {
    /// Answers one request, and closes the connection. Ignores clients that do not trust the
    /// certificate.
    fn serve(&self, tls: &Arc<ServerConfig>, tcp: TcpStream) {
        let connection = ServerConnection::new(Arc::clone(tls)).unwrap();
        let mut stream = BufReader::new(StreamOwned::new(connection, tcp));
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head).unwrap_or(0) == 0 {
                return;
            }
        }
        let head = head.to_ascii_lowercase();
        let length = head
            .lines()
            .find_map(|l| l.strip_prefix("content-length: "));
        let mut body = vec![0; length.unwrap().parse().unwrap()];
        stream.read_exact(&mut body).unwrap();
        let credentials = BASE64_STANDARD.encode(CREDENTIALS).to_ascii_lowercase();
        let is_known = head.contains(&format!("authorization: basic {credentials}\r\n"));
        let (status, answer) = if is_known {
            let body = String::from_utf8(body).unwrap();
            self.requests.lock().unwrap().push(body);
            let token = self.token();
            let answer = json!({"access_token": token, "token_type": "Bearer", "expires_in": self.lifetime_s});
            ("200 OK", answer)
        } else {
            ("401 Unauthorized", json!({"error": "invalid_client"}))
        };
        let answer = answer.to_string();
        let length = answer.len();
        let stream = stream.get_mut();
        let sent = write!(
            stream,
            "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{answer}"
        );
        sent.and_then(|()| stream.flush()).unwrap();
    }

    fn token(&self) -> String {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        let now_s = since.unwrap().as_secs();
        let claims = json!({
            "iss": "identity", "sub": "lake", "aud": *self.audience.lock().unwrap(), "scope": "write",
            "iat": now_s, "exp": now_s + self.lifetime_s,
        });
        let parts = [json!({"alg": "ES256", "kid": "a"}), claims];
        let signed = parts.map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()));
        let signed = signed.join(".");
        let signature = self.key.sign(&SystemRandom::new(), signed.as_bytes());
        let signature = BASE64_URL_SAFE_NO_PAD.encode(signature.unwrap());
        format!("{signed}.{signature}")
    }
}

fn tls((certificate, key): &(PathBuf, PathBuf)) -> ServerConfig {
    let chain = CertificateDer::pem_file_iter(certificate).unwrap();
    let key = PrivateKeyDer::from_pem_file(key).unwrap();
    let provider = meridian_crypto::provider();
    let builder = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let chain = chain.map(Result::unwrap).collect();
    builder.with_single_cert(chain, key).unwrap()
}
