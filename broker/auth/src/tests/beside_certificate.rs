//! User names and passwords that a client sends beside its certificate, with each method that may
//! know them.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use meridian_http_client::HttpTarget;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};

use super::*;

const DEVICE: &str = "truck-7";
/// User names that the libraries of other services write (AWS IoT, Azure IoT, and a firmware for
/// switches).
const AWS: &str = "?SDK=PythonV2&Version=1.28.2";
const AZURE: &str = "hub.azure-devices.net/truck-7/?api-version=2021-04-12";
const TASMOTA: &str = "DVES_USER";

fn signing_key() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap()
}

fn keys() -> TokenValidator {
    let public = URL_SAFE_NO_PAD.encode(signing_key().public_key());
    let key = json!({"kty": "OKP", "crv": "Ed25519", "x": public});
    TokenValidator::parse(&json!({ "keys": [key] }).to_string(), Demands::default()).unwrap()
}

fn token(user: &str) -> String {
    let parts = [
        json!({"alg": "EdDSA"}),
        json!({"sub": user, "exp": 32_503_680_000_u64}),
    ];
    let message = parts
        .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    let signature = URL_SAFE_NO_PAD.encode(signing_key().sign(message.as_bytes()));
    format!("{message}.{signature}")
}

/// An operator's service that answers each question with `decide`.
fn service(decide: fn(&Value) -> Value) -> Arc<HttpAuth> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    // Ends with the test's process.
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            answer(stream.unwrap(), decide);
        }
    });
    let target = HttpTarget::new(&url, None).unwrap();
    let options = HttpOptions {
        target: target.with_cleartext_on_loopback().unwrap(),
        timeout: Duration::from_secs(10),
        calls_max: 1,
        headers: Vec::new(),
    };
    Arc::new(HttpAuth::new(options).unwrap())
}

fn answer(stream: TcpStream, decide: fn(&Value) -> Value) {
    let mut stream = BufReader::new(stream);
    let mut length = 0;
    loop {
        let mut line = String::new();
        stream.read_line(&mut line).unwrap();
        let line = line.trim().to_ascii_lowercase();
        if let Some(value) = line.strip_prefix("content-length:") {
            length = value.trim().parse().unwrap();
        }
        if line.is_empty() {
            break;
        }
    }
    let mut question = vec![0; length];
    stream.read_exact(&mut question).unwrap();
    let body = decide(&serde_json::from_slice(&question).unwrap()).to_string();
    let head = format!(
        "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}",
        body.len()
    );
    write!(stream.get_mut(), "{head}\r\n\r\n{body}").unwrap();
}

/// Knows anna's password, and leaves others to the next method.
fn knows_anna(question: &Value) -> Value {
    let result = match (question["username"].as_str(), question["password"].as_str()) {
        (Some("anna"), Some("right")) => "allow",
        (Some("anna"), _) => "deny",
        _ => "ignore",
    };
    json!({ "result": result })
}

/// Takes any user name beside a certificate for proved, because the two were equal in the past.
fn trusts_certificates(question: &Value) -> Value {
    match question["certificate"].as_str() {
        Some(device) => {
            json!({"result": "allow", "user": question["username"].as_str().unwrap_or(device)})
        }
        None => json!({"result": "ignore"}),
    }
}

/// Has blocked the device.
fn blocks_the_device(question: &Value) -> Value {
    let is_blocked = question["certificate"] == DEVICE;
    json!({ "result": if is_blocked { "deny" } else { "ignore" } })
}

/// The user of a client with a certificate, or the reason why it is refused.
async fn with_certificate(
    auth: &Authenticator,
    (username, password): (Option<&str>, Option<&str>),
) -> Result<String, LoginError> {
    let username = username.map(|name| Text::try_from(name).unwrap());
    let password = password.map(|word| Bytes::copy_from_slice(word.as_bytes()));
    let credentials = Credentials {
        certificate: Some(&Text::from_static(DEVICE)),
        username: username.as_ref(),
        password: password.as_ref(),
    };
    let identity = asked_in_time(auth, credentials).await?;
    assert!(identity.is_proved());
    Ok(identity.user.unwrap().as_str().to_owned())
}

async fn asked_in_time(
    auth: &Authenticator,
    credentials: Credentials<'_>,
) -> Result<ClientIdentity, LoginError> {
    let attempt = Attempt {
        client_id: &Text::from_static("x"),
        version: Version::V311,
        peer: ([127, 0, 0, 1], 1).into(),
        listener: "tls",
        until: Instant::now() + Duration::from_secs(10),
    };
    auth.check(credentials, attempt).await
}

#[tokio::test]
async fn the_certificate_proves_the_user_whatever_unchecked_name_is_beside_it() {
    let anna = || Some(Arc::new(users(&[("anna", "right")])));
    let of_device = token(DEVICE);
    for (method, auth) in [
        ("none", Authenticator::new(false, None)),
        ("anonymous", Authenticator::new(true, None)),
        ("users", Authenticator::new(false, anna())),
        ("users, anonymous", Authenticator::new(true, anna())),
        (
            "tokens",
            Authenticator::new(false, None).with_tokens(Some(Arc::new(keys()))),
        ),
        (
            "service",
            Authenticator::new(false, anna()).with_service(Some(service(knows_anna))),
        ),
        (
            "trusting",
            Authenticator::new(false, None).with_service(Some(service(trusts_certificates))),
        ),
    ] {
        for claim in [
            (None, None),
            (Some(""), None),
            (Some(DEVICE), None),
            (Some(DEVICE), Some("any")),
            (Some(AWS), None),
            (Some(AWS), Some("")),
            (Some(AZURE), None),
            (Some(AZURE), Some("SharedAccessSignature sr=x")),
            (Some(TASMOTA), Some("DVES_PASS")),
            (Some("anna"), None),
            (Some("anna"), Some("")),
            (Some("anna"), Some("right")),
            (None, Some(&*of_device)),
        ] {
            let user = with_certificate(&auth, claim).await;
            assert_eq!(user.as_deref(), Ok(DEVICE), "{method}: {claim:?}");
        }
    }
}

#[tokio::test]
async fn a_password_beside_a_certificate_is_refused_if_it_is_known_to_be_wrong() {
    let users = || Some(Arc::new(users(&[("anna", "right")])));
    let with_tokens = Authenticator::new(false, None).with_tokens(Some(Arc::new(keys())));
    let with_service = Authenticator::new(true, None).with_service(Some(service(knows_anna)));
    let (of_anna, forged) = (token("anna"), token("anna").replace(".ey", ".eY"));
    for (auth, password, refused) in [
        (
            &Authenticator::new(false, users()),
            "wrong",
            Some(LoginError::Password),
        ),
        (
            &Authenticator::new(true, users()),
            "wrong",
            Some(LoginError::Password),
        ),
        (&with_service, "wrong", Some(LoginError::Denied)),
        (&with_tokens, &*of_anna, None),
        (
            &with_tokens,
            &*token("bert"),
            Some(LoginError::OtherSubject),
        ),
        // Nothing can check it.
        (&Authenticator::new(false, None), &*forged, None),
    ] {
        let user = with_certificate(auth, (Some("anna"), Some(password))).await;
        let expected = refused.map_or(Ok(DEVICE.to_owned()), Err);
        assert_eq!(user, expected, "{password}");
    }
    let user = with_certificate(&with_tokens, (Some("anna"), Some(&forged))).await;
    assert!(matches!(user, Err(LoginError::Token(_))), "{user:?}");
}

/// Otherwise a blocked device would get in with a password that the service does not know.
#[tokio::test]
async fn the_service_decides_about_the_certificate_whatever_name_is_beside_it() {
    let auth = Authenticator::new(true, None).with_service(Some(service(blocks_the_device)));
    for claim in [
        (None, None),
        (Some(AWS), None),
        (Some("anna"), Some("any")),
        (Some(DEVICE), Some("any")),
    ] {
        let user = with_certificate(&auth, claim).await;
        assert_eq!(user, Err(LoginError::Denied), "{claim:?}");
    }
}

/// Also with `identity = "off"`, where a certificate admits the client and proves no user.
#[tokio::test]
async fn without_a_certificate_such_a_name_is_checked_as_before() {
    let anna = || Some(Arc::new(users(&[("anna", "right")])));
    for (auth, expected) in [
        (Authenticator::new(false, None), Err(LoginError::NoUsers)),
        (
            Authenticator::new(false, anna()),
            Err(LoginError::UnknownUser),
        ),
        (
            Authenticator::new(true, anna()),
            Err(LoginError::UnknownUser),
        ),
        (Authenticator::new(true, None), Ok(None)),
    ] {
        let credentials = Credentials {
            certificate: None,
            username: Some(&Text::from_static(AWS)),
            password: None,
        };
        let identity = asked_in_time(&auth, credentials).await;
        assert_eq!(identity.map(|identity| identity.user), expected);
    }
}
