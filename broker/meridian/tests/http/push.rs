//! Notifications of browsers. A push service on loopback takes them, and reads them like a browser,
//! with OpenSSL.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use openssl::bn::{BigNum, BigNumContext};
use openssl::derive::Deriver;
use openssl::ec::{EcGroup, EcKey, EcPoint, PointConversionForm};
use openssl::ecdsa::EcdsaSig;
use openssl::md::Md;
use openssl::nid::Nid;
use openssl::pkey::{Id, PKey, Private, Public};
use openssl::pkey_ctx::PkeyCtx;
use openssl::sha::sha256;
use openssl::symm::{Cipher, decrypt_aead};
use serde_json::{Value, json};

use super::circle;
use super::users::{call, get, password, publish_fix_as, viewer_and_admin};
use crate::support::{Broker, Cluster, free_port};

/// A message as the push service gets it.
struct Message {
    path: String,
    headers: BTreeMap<String, String>,
    body: Vec<u8>,
}

/// A push service. It answers 201, unless it has another answer for the path.
struct Service {
    port: u16,
    received: Arc<Mutex<Vec<Message>>>,
    /// By path, the next answer: a status, and a header.
    answers: Arc<Mutex<BTreeMap<String, &'static str>>>,
}

impl Service {
    fn start() -> Service {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let service = Service {
            port: listener.local_addr().unwrap().port(),
            received: Arc::default(),
            answers: Arc::default(),
        };
        let (received, answers) = (Arc::clone(&service.received), Arc::clone(&service.answers));
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let (received, answers) = (Arc::clone(&received), Arc::clone(&answers));
                // An error means that the broker has closed the connection.
                std::thread::spawn(move || take(stream.unwrap(), &received, &answers));
            }
        });
        service
    }

    /// The section `[push]`, with a new key in `folder`.
    fn config(&self, folder: &Path) -> String {
        let key = folder.join("push.key");
        std::fs::write(&key, format!("{}\n", "5a".repeat(32))).unwrap();
        format!(
            "[push]\nkey_file = {key:?}\ncontact = \"mailto:ops@example.com\"\nhosts = [\"127.0.0.1:{}\"]\n",
            self.port
        )
    }
}

/// Takes the messages of one connection.
fn take(
    stream: TcpStream,
    received: &Mutex<Vec<Message>>,
    answers: &Mutex<BTreeMap<String, &'static str>>,
) -> std::io::Result<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let mut first = String::new();
        if reader.read_line(&mut first)? == 0 {
            return Ok(());
        }
        let path = first.split(' ').nth(1).unwrap().to_owned();
        let mut headers = BTreeMap::new();
        loop {
            let mut line = String::new();
            reader.read_line(&mut line)?;
            let Some((name, value)) = line.trim_end().split_once(": ") else {
                break;
            };
            headers.insert(name.to_ascii_lowercase(), value.to_owned());
        }
        let mut body = vec![0; headers["content-length"].parse().unwrap()];
        reader.read_exact(&mut body)?;
        let planned = answers.lock().unwrap().remove(&path);
        received.lock().unwrap().push(Message {
            path,
            headers,
            body,
        });
        let status = planned.unwrap_or("201 Created");
        let answer = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n");
        reader.get_mut().write_all(answer.as_bytes())?;
    }
}

/// A browser with a subscription at the push service.
struct Browser<'a> {
    service: &'a Service,
    path: String,
    key: EcKey<Private>,
    secret: [u8; 16],
}

fn group() -> EcGroup {
    EcGroup::from_curve_name(Nid::X9_62_PRIME256V1).unwrap()
}

/// HKDF (RFC 5869).
fn derive(salt: &[u8], secret: &[u8], info: &[u8], length: usize) -> Vec<u8> {
    let mut context = PkeyCtx::new_id(Id::HKDF).unwrap();
    context.derive_init().unwrap();
    context.set_hkdf_md(Md::sha256()).unwrap();
    context.set_hkdf_salt(salt).unwrap();
    context.set_hkdf_key(secret).unwrap();
    context.add_hkdf_info(info).unwrap();
    let mut derived = vec![0; length];
    context.derive(Some(&mut derived[..])).unwrap();
    derived
}

impl<'a> Browser<'a> {
    fn new(service: &'a Service, name: &str) -> Self {
        Browser {
            service,
            path: format!("/browsers/{name}"),
            key: EcKey::generate(&group()).unwrap(),
            secret: [7; 16],
        }
    }

    fn public_key(&self) -> Vec<u8> {
        let mut context = BigNumContext::new().unwrap();
        let form = PointConversionForm::UNCOMPRESSED;
        let key = self.key.public_key();
        key.to_bytes(&group(), form, &mut context).unwrap()
    }

    fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}{}", self.service.port, self.path)
    }

    /// The result of `PushSubscription.toJSON`.
    fn subscription(&self) -> Value {
        json!({
            "endpoint": self.endpoint(),
            "expirationTime": null,
            "keys": {
                "p256dh": URL_SAFE_NO_PAD.encode(self.public_key()),
                "auth": URL_SAFE_NO_PAD.encode(self.secret),
            },
        })
    }

    /// The messages for this browser, decrypted.
    fn messages(&self) -> Vec<Value> {
        let received = self.service.received.lock().unwrap();
        let own = received.iter().filter(|message| message.path == self.path);
        own.map(|message| serde_json::from_slice(&self.decrypt(&message.body)).unwrap())
            .collect()
    }

    /// The vehicles in the alerts that this browser got.
    fn devices(&self) -> Vec<String> {
        let messages = self.messages();
        let device = |message: &Value| message["alert"]["device"].as_str().map(str::to_owned);
        let mut devices: Vec<String> = messages.iter().filter_map(device).collect();
        devices.sort_unstable();
        devices
    }

    /// Decrypts a message (RFC 8291 §3, RFC 8188 §2).
    fn decrypt(&self, body: &[u8]) -> Vec<u8> {
        let (header, sealed) = body.split_at(86);
        let (salt, sender) = (&header[..16], &header[21..]);
        assert_eq!(header[20], 65);
        let mut context = BigNumContext::new().unwrap();
        let point = EcPoint::from_bytes(&group(), sender, &mut context).unwrap();
        let peer = PKey::from_ec_key(EcKey::from_public_key(&group(), &point).unwrap()).unwrap();
        let own = PKey::from_ec_key(self.key.clone()).unwrap();
        let mut agreement = Deriver::new(&own).unwrap();
        agreement.set_peer(&peer).unwrap();
        let shared = agreement.derive_to_vec().unwrap();
        let info = [b"WebPush: info\0".as_slice(), &self.public_key(), sender].concat();
        let input = derive(&self.secret, &shared, &info, 32);
        let key = derive(salt, &input, b"Content-Encoding: aes128gcm\0", 16);
        let nonce = derive(salt, &input, b"Content-Encoding: nonce\0", 12);
        let (sealed, tag) = sealed.split_at(sealed.len() - 16);
        let cipher = Cipher::aes_128_gcm();
        let mut text = decrypt_aead(cipher, &key, Some(&nonce[..]), &[], sealed, tag).unwrap();
        assert_eq!(text.pop(), Some(2), "the last record");
        text
    }
}

/// Checks that the owner of `public_key` has signed the message for this service (RFC 8292).
fn assert_signed(message: &Message, port: u16, public_key: &str) {
    let authorization = &message.headers["authorization"];
    let (token, key) = authorization.split_once(", k=").unwrap();
    assert_eq!(key, public_key);
    let (signed, signature) = token
        .strip_prefix("vapid t=")
        .unwrap()
        .rsplit_once('.')
        .unwrap();
    let decode = |text: &str| URL_SAFE_NO_PAD.decode(text).unwrap();
    let mut context = BigNumContext::new().unwrap();
    let point = EcPoint::from_bytes(&group(), &decode(key), &mut context).unwrap();
    let key: EcKey<Public> = EcKey::from_public_key(&group(), &point).unwrap();
    let signature = decode(signature);
    let [r, s] = [&signature[..32], &signature[32..]].map(|part| BigNum::from_slice(part).unwrap());
    let signature = EcdsaSig::from_private_components(r, s).unwrap();
    assert!(signature.verify(&sha256(signed.as_bytes()), &key).unwrap());
    let (_, claims) = signed.split_once('.').unwrap();
    let claims: Value = serde_json::from_slice(&decode(claims)).unwrap();
    assert_eq!(claims["aud"], format!("http://127.0.0.1:{port}"));
    assert_eq!(claims["sub"], "mailto:ops@example.com");
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let left = claims["exp"].as_u64().unwrap() - now.as_secs();
    assert!(left <= 86_400, "{left}");
}

/// Checks the signature and the other headers of all messages that the push service got.
fn assert_headers(service: &Service, public_key: &str) {
    for message in &*service.received.lock().unwrap() {
        assert_signed(message, service.port, public_key);
        assert_eq!(message.headers["content-encoding"], "aes128gcm");
        let left: u64 = message.headers["ttl"].parse().unwrap();
        assert!((1..=3600).contains(&left), "{left}");
    }
}

/// Publishes the first position of a device, inside the fence of the tests. Repeats the request
/// while the shard has no leader.
fn enter(broker: &Broker, region: &str, device: &str, user: &str) {
    broker.until("a publication", || {
        publish_fix_as(broker, region, device, user) == 204
    });
}

fn subscribe(broker: &Broker, user: &str, wanted: &Value) -> (u16, Value) {
    call(broker, "POST", "push/subscriptions", user, wanted)
}

/// Checks that the broker sends nothing to a push service that its configuration does not name.
fn assert_other_services_are_refused(broker: &Broker, user: &str, browser: &Browser<'_>) {
    let mut foreign = browser.subscription();
    foreign["endpoint"] = format!("http://127.0.0.1:{}/a", free_port()).into();
    let (status, problem) = subscribe(broker, user, &json!({ "subscription": foreign }));
    assert_eq!(
        (status, &problem["field"]),
        (422, &json!("/subscription/endpoint")),
        "{problem}"
    );
    let detail = problem["detail"].as_str().unwrap();
    assert!(detail.contains("push.hosts"), "{detail}");
}

#[test]
fn a_browser_gets_each_alert_of_its_filter_and_its_regions_once_also_after_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let users = viewer_and_admin(folder.path());
    let service = Service::start();
    let mut broker = Broker::start(&format!(
        "[sharding]\nregions = [\"hel\", \"oulu\"]\n[auth]\nusers_file = {users:?}\n{}",
        service.config(folder.path())
    ));
    let [ann, bob] = ["ann", "bob"].map(password);
    for fence in ["yard", "port"] {
        let path = format!("fences/{fence}");
        let fence = circle(fence, 24.94);
        assert_eq!(call(&broker, "PUT", &path, &bob, &fence).0, 201);
    }
    let [of_ann, of_bob] = ["ann", "bob"].map(|name| Browser::new(&service, name));
    let wanted = json!({ "subscription": of_ann.subscription(), "fences": ["yard"] });
    assert_eq!(subscribe(&broker, &ann, &wanted).0, 200);
    let wanted = json!({
        "subscription": of_bob.subscription(), "types": ["geofenceEnter"], "fences": ["yard"],
        "devices": ["TRUCK*"], "language": "es",
    });
    assert_eq!(subscribe(&broker, &bob, &wanted).0, 200);
    assert_other_services_are_refused(&broker, &ann, &of_ann);

    for (region, device) in [("hel", "truck-1"), ("oulu", "truck-2"), ("hel", "van-3")] {
        enter(&broker, region, device, &bob);
    }
    broker.until("four messages", || {
        let url = format!("http://127.0.0.1:{}/metrics", broker.http);
        let request = ureq::get(url).header("Authorization", &bob);
        let text = request.call().unwrap().body_mut().read_to_string().unwrap();
        text.contains("meridian_push_messages_total{result=\"sent\"} 4\n")
    });
    assert_eq!(of_ann.devices(), ["truck-1", "van-3"]);
    assert_eq!(of_bob.devices(), ["truck-1", "truck-2"]);
    let first = &of_bob.messages()[0];
    assert_eq!(first["language"], "es");
    assert_eq!(first["alert"]["type"], "geofenceEnter");
    assert_eq!(first["alert"]["fence"]["name"], "yard");
    let (_, key) = get(&broker, "push", &ann);
    assert_headers(&service, key["public_key"].as_str().unwrap());

    broker.terminate();
    broker.wait_until_stopped();
    broker.restart();
    broker.wait_until_ready();
    enter(&broker, "hel", "truck-4", &bob);
    broker.until("the alert after the restart", || {
        let all = [&of_ann, &of_bob].map(Browser::devices).concat();
        all.iter().filter(|device| *device == "truck-4").count() == 2
    });
    assert_eq!(of_ann.devices(), ["truck-1", "truck-4", "van-3"]);
    assert_eq!(of_bob.devices(), ["truck-1", "truck-2", "truck-4"]);
}

#[test]
fn every_leader_sends_its_alerts_again_if_the_service_wants_it_and_forgets_lost_browsers() {
    let folder = tempfile::tempdir().unwrap();
    let service = Service::start();
    let regions = ["hel", "oulu", "tku"];
    let cluster = Cluster::start(
        3,
        &format!(
            "[sharding]\nregions = {regions:?}\n{}",
            service.config(folder.path())
        ),
    );
    let node = &cluster.nodes[0];
    let path = "fences/yard";
    assert_eq!(call(node, "PUT", path, "", &circle("yard", 24.94)).0, 201);
    let [kept, lost] = ["kept", "lost"].map(|name| Browser::new(&service, name));
    for browser in [&kept, &lost] {
        let wanted = json!({ "subscription": browser.subscription(), "types": ["geofenceEnter"] });
        let (status, answer) = subscribe(node, "", &wanted);
        assert_eq!(status, 200, "{answer}");
    }
    let until_known = |expected: &[&Browser<'_>]| {
        let expected = expected.iter().map(|browser| browser.endpoint());
        let expected: BTreeSet<String> = expected.collect();
        for node in &cluster.nodes {
            node.until("the subscriptions", || {
                let known = get(node, "push/subscriptions", "").1;
                let known = known["data"].as_array().unwrap().iter();
                let known = known.map(|one| one["endpoint"].as_str().unwrap().to_owned());
                known.collect::<BTreeSet<String>>() == expected
            });
        }
    };
    until_known(&[&kept, &lost]);
    let plan = |browser: &Browser<'_>, answer| {
        let mut answers = service.answers.lock().unwrap();
        answers.insert(browser.path.clone(), answer);
    };
    plan(&kept, "503 Service Unavailable\r\nRetry-After: 1");
    plan(&lost, "410 Gone");
    enter(node, "hel", "truck-0", "");
    node.until("the second attempt", || {
        // The first one was refused.
        kept.devices().len() > 1
    });
    until_known(&[&kept]);
    for (number, region) in regions.iter().enumerate() {
        enter(node, region, &format!("truck-{}", number + 1), "");
    }
    node.until("the alerts of all regions", || {
        let devices: BTreeSet<String> = kept.devices().into_iter().collect();
        devices.len() == 4
    });
    let of_lost = lost.devices();
    assert!(
        of_lost.iter().all(|device| device == "truck-0"),
        "{of_lost:?}"
    );
}
