//! Tokens as passwords, signed here with ring and checked by the broker.

mod provider;

use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use serde_json::{Value, json};

use crate::support::Broker;
use crate::support::client::{Client, Login};

fn encoded(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Header and claims of a token, without a signature.
fn unsigned(header: &Value, claims: &Value) -> String {
    let [header, claims] = [header, claims].map(|part| encoded(part.to_string()));
    format!("{header}.{claims}")
}

struct Issuer(EcdsaKeyPair);

impl Issuer {
    fn new() -> Self {
        let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let key = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        Issuer(EcdsaKeyPair::from_pkcs8(algorithm, key.as_ref(), &random).unwrap())
    }
    fn keys(&self) -> String {
        json!({ "keys": [self.key("k")] }).to_string()
    }
    fn key(&self, id: &str) -> Value {
        let point = self.0.public_key().as_ref();
        json!({"kty": "EC", "crv": "P-256", "kid": id, "x": encoded(&point[1..33]), "y": encoded(&point[33..])})
    }
    fn token(&self, claims: &Value) -> String {
        self.token_by(&json!({"alg": "ES256", "kid": "k"}), claims)
    }
    fn token_by(&self, header: &Value, claims: &Value) -> String {
        let message = unsigned(header, claims);
        let signature = self
            .0
            .sign(&SystemRandom::new(), message.as_bytes())
            .unwrap();
        format!("{message}.{}", encoded(signature))
    }
}

fn in_seconds(seconds: u64) -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.unwrap().as_secs() + seconds
}

#[test]
fn s26_a_token_proves_its_subject_as_long_as_it_lasts_and_its_key_is_there() {
    let issuer = Issuer::new();
    let folder = tempfile::tempdir().unwrap();
    let (keys, acl) = (
        folder.path().join("keys.json"),
        folder.path().join("acl.toml"),
    );
    std::fs::write(&keys, issuer.keys()).unwrap();
    std::fs::write(
        &acl,
        "[[rule]]\nusers = [\"truck-7\"]\nsubscribe = [\"cmd/%u/#\"]",
    )
    .unwrap();
    let broker = Broker::start(&format!(
        "[auth]\nallow_anonymous = false\njwt_keys = {keys:?}\njwt_audience = \"meridian\"\nacl_file = {acl:?}\n"
    ));
    let login = |id: &str, user: &str, token: &str| {
        let mut client = Client::tcp(broker.mqtt, Version::V5);
        (client.login(Login::with(id, user, token)).reason, client)
    };
    let claims = |seconds| json!({"sub": "truck-7", "aud": "meridian", "exp": in_seconds(seconds)});
    let lasting = issuer.token(&claims(3600));
    let (reason, mut client) = login("a", "truck-7", &lasting);
    assert_eq!(reason, ReasonCode::Success);
    let asked = ["cmd/truck-7/#", "cmd/truck-8/#"];
    let answers = [ReasonCode::Success, ReasonCode::NotAuthorized];
    assert_eq!(client.subscribe(&asked, QoS::AtMostOnce), answers);
    let wrong = ReasonCode::BadUserNameOrPassword;
    assert_eq!(
        login("b", "truck-8", &lasting).0,
        wrong,
        "its subject is another"
    );
    assert_eq!(
        login("b", "truck-7", &Issuer::new().token(&claims(3600))).0,
        wrong
    );
    assert_eq!(login("b", "truck-7", "password").0, wrong);
    let mut for_another = claims(3600);
    for_another["aud"] = json!("elsewhere");
    assert_eq!(login("b", "truck-7", &issuer.token(&for_another)).0, wrong);
    let mut bound = claims(3600);
    bound["client_id"] = json!("c");
    assert_eq!(
        login("c", "truck-7", &issuer.token(&bound)).0,
        ReasonCode::Success
    );
    assert_eq!(
        login("d", "truck-7", &issuer.token(&bound)).0,
        ReasonCode::NotAuthorized
    );

    let (reason, mut short) = login("short", "truck-7", &issuer.token(&claims(3)));
    assert_eq!(reason, ReasonCode::Success);
    let expired = short.wait_for_disconnect(Duration::from_secs(8));
    assert_eq!(expired, Some(Some(ReasonCode::NotAuthorized)));
    // The key is replaced.
    std::fs::write(&keys, Issuer::new().keys()).unwrap();
    let gone = client.wait_for_disconnect(Duration::from_secs(5));
    assert_eq!(gone, Some(Some(ReasonCode::NotAuthorized)));
    assert_eq!(login("a", "truck-7", &lasting).0, wrong);
}

#[test]
fn a_token_with_a_role_opens_the_http_api() {
    let issuer = Issuer::new();
    let folder = tempfile::tempdir().unwrap();
    let keys = folder.path().join("keys.json");
    std::fs::write(&keys, issuer.keys()).unwrap();
    let broker = Broker::start(&format!(
        "[auth]\njwt_keys = {keys:?}\njwt_audience = \"meridian\"\njwt_role_claim = \"/realm/roles\"\n"
    ));
    let token = |roles: &Value| {
        issuer.token(&json!({
            "sub": "ann", "aud": "meridian", "exp": in_seconds(3600), "realm": { "roles": roles },
        }))
    };
    let status = |path: &str, token: &str| {
        let request = ureq::get(broker.api(path))
            .config()
            .http_status_as_error(false)
            .build();
        let answer = request.header("Authorization", format!("Bearer {token}"));
        answer.call().unwrap().status().as_u16()
    };
    let viewer = token(&json!(["offline_access", "viewer"]));
    assert_eq!(status("nodes", &viewer), 200);
    assert_eq!(status("clients", &viewer), 403);
    assert_eq!(status("clients", &token(&json!("operator"))), 200);
    assert_eq!(status("nodes", &token(&json!([]))), 403);
    assert_eq!(status("nodes", "eyJ.x.y"), 401);

    let sign_in = json!({ "token": viewer }).to_string();
    let mut begun = ureq::post(broker.api("session")).send(&*sign_in).unwrap();
    let begun = begun.body_mut().read_to_string().unwrap();
    let begun: Value = serde_json::from_str(&begun).unwrap();
    let session = begun["token"].as_str().unwrap();
    assert_eq!(status("nodes", session), 200);
    // The session ends with the key of the token.
    std::fs::write(&keys, Issuer::new().keys()).unwrap();
    broker.until("the end of the session", || status("nodes", session) == 401);
}

/// The key of RFC 7515, appendix A.2.
const RSA_MODULUS: &str = "ofgWCuLjybRlzo0tZWJjNiuSfb4p4fAkd_wWJcyQoTbji9k0l8W26mPddxHmfHQp-Vaw-4qPCJrcS2mJPMEzP1Pt0Bm4d4QlL-yRT-SFd2lZS-pCgNMsD1W_YpRPEwOWvG6b32690r2jZ47soMZo9wGzjb_7OMg0LOL-bSf63kpaSHSXndS5z5rexMdbBYUsLA9e-KXBdQOS-UTo7WTBEMa2R2CapHg665xsmtdVMTBQY4uDZlxvb3qCo5ZwKh9kG4LT6_I5IhlJH7aGhyxXFvUK-DWNmoudF8NAco9_h9iaGNj8q2ethFkMLs91kzk2PAcDTW9gb54h4FRWyuXpoQ";

/// One DER value (X.690 §8.1).
fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = u16::try_from(content.len()).unwrap().to_be_bytes();
    [&[tag, 0x82], &length[..], content].concat()
}

/// The public key in the forms that servers have mistaken for a shared secret: PKCS #1 and
/// SubjectPublicKeyInfo, DER and PEM, the modulus, and the whole JWK.
fn rsa_key_as_secrets() -> Vec<Vec<u8>> {
    let modulus = URL_SAFE_NO_PAD.decode(RSA_MODULUS).unwrap();
    let number = |bytes: &[u8]| der(2, &[&[0], bytes].concat());
    let pkcs1 = der(0x30, &[number(&modulus), number(&[1, 0, 1])].concat());
    let algorithm = b"\x30\x0d\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01\x05\0";
    let bits = der(3, &[&[0], &pkcs1[..]].concat());
    let info = der(0x30, &[&algorithm[..], &bits].concat());
    let pem = |name: &str, der: &[u8]| {
        let text = base64::engine::general_purpose::STANDARD.encode(der);
        let lines: Vec<&str> = (0..text.len())
            .step_by(64)
            .map(|at| &text[at..text.len().min(at + 64)])
            .collect();
        let body = lines.join("\n");
        format!("-----BEGIN {name}-----\n{body}\n-----END {name}-----\n").into_bytes()
    };
    let jwk = json!({"kty": "RSA", "kid": "r", "n": RSA_MODULUS, "e": "AQAB"});
    vec![
        pem("PUBLIC KEY", &info),
        pem("RSA PUBLIC KEY", &pkcs1),
        info,
        pkcs1,
        modulus,
        RSA_MODULUS.as_bytes().to_vec(),
        jwk.to_string().into_bytes(),
        Vec::new(),
    ]
}

/// Tokens without a signature, and ones that are signed with the public key as a shared secret.
fn forged_tokens(claims: &Value) -> Vec<String> {
    let mut tokens = Vec::new();
    for none in ["none", "None", "NONE"] {
        let message = unsigned(&json!({"alg": none, "kid": "r"}), claims);
        tokens.extend([format!("{message}."), format!("{message}.{}", encoded("x"))]);
    }
    for secret in rsa_key_as_secrets() {
        for (alg, algorithm) in [
            ("HS256", ring::hmac::HMAC_SHA256),
            ("HS512", ring::hmac::HMAC_SHA512),
        ] {
            let message = unsigned(&json!({"alg": alg, "kid": "r"}), claims);
            let key = ring::hmac::Key::new(algorithm, &secret);
            let signature = encoded(ring::hmac::sign(&key, message.as_bytes()));
            tokens.push(format!("{message}.{signature}"));
        }
    }
    tokens
}

#[test]
fn s26_clients_with_forged_or_incomplete_tokens_are_refused() {
    let issuer = Issuer::new();
    let mut keys: Value = serde_json::from_str(&issuer.keys()).unwrap();
    let rsa = json!({"kty": "RSA", "kid": "r", "n": RSA_MODULUS, "e": "AQAB"});
    keys["keys"].as_array_mut().unwrap().push(rsa);
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("keys.json");
    std::fs::write(&path, keys.to_string()).unwrap();
    let broker = Broker::start(&format!(
        "[auth]\nallow_anonymous = false\njwt_keys = {path:?}\n"
    ));
    let claims = json!({"sub": "truck-7", "exp": in_seconds(3600)});
    let mut tokens = forged_tokens(&claims);
    let without = |claim: &str| {
        let mut claims = claims.clone();
        claims.as_object_mut().unwrap().remove(claim);
        claims
    };
    tokens.extend([issuer.token(&without("exp")), issuer.token(&without("sub"))]);
    for kid in [
        "../../dev/null",
        "../../../../etc/passwd",
        "/proc/self/environ",
        "k\0",
        "' OR 1=1 --",
        "",
    ] {
        tokens.push(issuer.token_by(&json!({"alg": "ES256", "kid": kid}), &claims));
    }
    let right = issuer.token(&claims);
    for version in [Version::V5, Version::V311] {
        let login = |token: &str| {
            Client::tcp(broker.mqtt, version)
                .login(Login::with("x", "truck-7", token))
                .reason
        };
        for token in &tokens {
            assert_eq!(login(token), ReasonCode::BadUserNameOrPassword, "{token}");
        }
        assert_eq!(login(&right), ReasonCode::Success);
    }
    // S42: nor is any of it logged.
    let log = broker.log();
    assert!(
        tokens
            .iter()
            .chain([&right])
            .all(|token| !log.contains(token.as_str()))
    );
}
