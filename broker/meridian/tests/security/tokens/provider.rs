//! Tokens of an identity provider that changes its keys, and is down at times.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;
use serde_json::{Value, json};

use super::{Issuer, in_seconds};
use crate::support::client::{Client, Login, WAIT};
use crate::support::{Broker, Cluster, free_port, http_server};

/// Publishes a description and a key set, as OpenID Connect Discovery says.
struct Provider {
    issuer: String,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    issuer: String,
    keys: Vec<Value>,
    is_down: bool,
    /// Requests for the key set that were answered.
    fetches: u64,
}

impl Provider {
    /// Begins with the key of `signer` under the id `first`.
    fn start(signer: &Issuer) -> Self {
        let state = Arc::new(Mutex::new(State::default()));
        let served = Arc::clone(&state);
        let port = http_server::serve(move |request| {
            let mut state = served.lock().unwrap();
            let body = match request.head.split(' ').nth(1).unwrap() {
                _ if state.is_down => return ("503 Service Unavailable", Vec::new()),
                "/fleet/.well-known/openid-configuration" => {
                    json!({ "issuer": state.issuer, "jwks_uri": format!("{}/certs", state.issuer) })
                }
                "/fleet/certs" => {
                    state.fetches += 1;
                    json!({ "keys": state.keys })
                }
                _ => return ("404 Not Found", Vec::new()),
            };
            ("200 OK", body.to_string().into_bytes())
        });
        let issuer = format!("http://127.0.0.1:{port}/fleet");
        *state.lock().unwrap() = State {
            issuer: issuer.clone(),
            keys: vec![signer.key("first")],
            ..State::default()
        };
        Provider { issuer, state }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// The section `[auth]`, with the keys `more`.
    fn config(&self, more: &str) -> String {
        let issuer = &self.issuer;
        format!("[auth]\nallow_anonymous = false\njwt_issuer = {issuer:?}\n{more}\n")
    }

    fn token(&self, signer: &Issuer, key_id: &str) -> String {
        let claims =
            json!({"iss": self.issuer, "sub": "ann", "exp": in_seconds(3600), "role": "admin"});
        signer.token_by(&json!({"alg": "ES256", "kid": key_id}), &claims)
    }
}

fn login(broker: &Broker, id: &str, token: &str) -> (ReasonCode, Client) {
    let mut client = Client::tcp(broker.mqtt, Version::V5);
    (client.login(Login::with(id, "ann", token)).reason, client)
}

/// Waits until `token` is accepted, and returns its client.
fn connected(broker: &Broker, id: &str, token: &str) -> Client {
    broker.until("the keys", || {
        login(broker, "probe", token).0 == ReasonCode::Success
    });
    let (reason, client) = login(broker, id, token);
    assert_eq!(reason, ReasonCode::Success);
    client
}

fn status(broker: &Broker, token: &str) -> u16 {
    let request = ureq::get(broker.api("session")).config();
    let request = request.http_status_as_error(false).build();
    let answer = request.header("Authorization", format!("Bearer {token}"));
    answer.call().unwrap().status().as_u16()
}

#[test]
fn a_new_key_is_fetched_for_its_first_token_and_unknown_keys_do_not_flood_the_provider() {
    let (first, second) = (Issuer::new(), Issuer::new());
    let provider = Provider::start(&first);
    let broker = Broker::start(&provider.config("jwt_discovery = true"));
    broker.until("the keys", || broker.log().contains("Fetched the keys"));
    let mut early = connected(&broker, "early", &provider.token(&first, "first"));

    let mut renewed = first.key("first");
    renewed["x5t"] = json!("of-another-certificate");
    provider.state().keys = vec![renewed, second.key("second")];
    let (begun, before) = (Instant::now(), provider.state().fetches);
    // On a busy machine, the client may give up before the answer of the provider.
    drop(connected(
        &broker,
        "late",
        &provider.token(&second, "second"),
    ));
    for number in 0..30 {
        let token = provider.token(&second, &format!("unknown-{number}"));
        assert!(login(&broker, "stranger", &token).0.is_error());
    }
    let fetches = provider.state().fetches - before;
    assert!(fetches <= 1 + begun.elapsed().as_secs() / 10, "{fetches}");
    let granted = early.subscribe(&["a"], QoS::AtMostOnce);
    assert_eq!(granted, [ReasonCode::Success], "its key is still there");
}

#[test]
fn a_key_that_the_provider_withdraws_ends_its_connections() {
    let first = Issuer::new();
    let provider = Provider::start(&first);
    let keys = format!(
        "jwt_keys_url = \"{}/certs\"\njwt_keys_refresh = \"1s\"",
        provider.issuer
    );
    let broker = Broker::start(&provider.config(&keys));
    let token = provider.token(&first, "first");
    let mut client = connected(&broker, "a", &token);
    // A set that cannot be used changes nothing.
    provider.state().keys.clear();
    broker.until("a failure", || {
        broker
            .get("nodes")
            .to_string()
            .contains("could not fetch the keys")
    });
    assert_eq!(login(&broker, "b", &token).0, ReasonCode::Success);
    provider.state().keys = vec![Issuer::new().key("second")];
    let is_resolved = || !broker.get("nodes").to_string().contains("token_keys");
    broker.until("the end of the problem", is_resolved);
    let gone = client.wait_for_disconnect(3 * WAIT);
    assert_eq!(gone, Some(Some(ReasonCode::NotAuthorized)));
    assert!(login(&broker, "a", &token).0.is_error());
}

#[test]
fn a_provider_that_is_down_stops_no_start_and_no_token_of_a_known_key() {
    let first = Issuer::new();
    let provider = Provider::start(&first);
    provider.state().is_down = true;
    let mut broker =
        Broker::start(&provider.config("jwt_discovery = true\njwt_role_claim = \"role\""));
    let token = provider.token(&first, "first");
    assert_eq!(login(&broker, "a", &token).0, ReasonCode::ServerUnavailable);
    assert_eq!(status(&broker, &token), 503);
    broker.until("the reason", || {
        broker.log().contains("openid-configuration answered 503")
    });
    provider.state().is_down = false;
    drop(connected(&broker, "a", &token));

    provider.state().is_down = true;
    broker.kill_and_restart();
    assert_eq!(login(&broker, "a", &token).0, ReasonCode::Success);
    assert_eq!(status(&broker, &token), 200);
    let unknown = provider.token(&first, "second");
    assert_eq!(
        login(&broker, "b", &unknown).0,
        ReasonCode::ServerUnavailable
    );

    // The saved keys are not those of another provider.
    let file = broker.folder.path().join("meridian.toml");
    let config = std::fs::read_to_string(&file).unwrap();
    let other = format!("jwt_keys_url = \"{}/other\"", provider.issuer);
    std::fs::write(&file, config.replace("jwt_discovery = true", &other)).unwrap();
    broker.kill_and_restart();
    assert_eq!(login(&broker, "a", &token).0, ReasonCode::ServerUnavailable);
}

#[test]
fn a_session_by_a_new_key_is_valid_on_a_node_that_has_not_seen_the_key() {
    let (first, second) = (Issuer::new(), Issuer::new());
    let provider = Provider::start(&first);
    let mut cluster = Cluster::start(2, &provider.config("jwt_discovery = true"));
    // The roles come only now, because the start above asks the API without a token.
    for node in &mut cluster.nodes {
        node.kill();
        let file = node.folder.path().join("meridian.toml");
        let config = std::fs::read_to_string(&file).unwrap();
        std::fs::write(&file, config + "jwt_role_claim = \"role\"\n").unwrap();
        std::fs::remove_file(node.folder.path().join("log")).unwrap();
        node.restart();
    }
    cluster.nodes.iter().for_each(Broker::wait_until_ready);
    let (one, other) = (&cluster.nodes[0], &cluster.nodes[1]);
    other.until("the keys", || other.log().contains("Fetched the keys"));
    provider.state().keys.push(second.key("second"));
    let token = provider.token(&second, "second");
    one.until("the new key", || status(one, &token) == 200);
    let sign_in = json!({ "token": token }).to_string();
    let mut begun = ureq::post(one.api("session")).send(&*sign_in).unwrap();
    let begun: Value = serde_json::from_reader(begun.body_mut().as_reader()).unwrap();
    let session = begun["token"].as_str().unwrap();
    other.until("the session", || status(other, session) == 200);
}

#[test]
fn the_refusal_of_an_oauth_token_for_its_claim_client_id_names_the_setting() {
    let signer = Issuer::new();
    let provider = Provider::start(&signer);
    let ingest = free_port();
    let listener = format!("[listeners.http_ingest]\nbind = \"127.0.0.1:{ingest}\"\n");
    let broker = Broker::start(&(provider.config("jwt_discovery = true") + &listener));
    let claims = json!({"iss": provider.issuer, "sub": "ann", "exp": in_seconds(3600), "client_id": "fleet-app"});
    let token = signer.token_by(&json!({"alg": "ES256", "kid": "first"}), &claims);
    drop(connected(
        &broker,
        "probe",
        &provider.token(&signer, "first"),
    ));
    assert_eq!(login(&broker, "phone", &token).0, ReasonCode::NotAuthorized);
    let url = format!("http://127.0.0.1:{ingest}/?id=tracker&lat=60.1&lon=24.9");
    let request = ureq::get(url).header("Authorization", format!("Bearer {token}"));
    assert!(matches!(request.call(), Err(ureq::Error::StatusCode(403))));
    for client in ["phone", "tracker"] {
        let refused = broker.get(&format!("clients/{client}"))["refused"].to_string();
        let names_both =
            refused.contains("auth.jwt_client_id_claim") && refused.contains("fleet-app");
        assert!(names_both, "{refused}");
    }
    broker.until("the warning", || {
        broker.log().contains("auth.jwt_client_id_claim")
    });
    let claim = "jwt_discovery = true\njwt_client_id_claim = \"mqtt_client_id\"";
    drop(connected(
        &Broker::start(&provider.config(claim)),
        "phone",
        &token,
    ));
}
