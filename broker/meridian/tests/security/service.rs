//! A service of the operator that authenticates clients, and all its possible faults.

mod abandoned;
mod mock;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;
use mock::{Asked, Reaction, Service, yes};
use serde_json::json;

use super::access::{Files, topics};
use super::tls::tls_client;
use crate::support::client::{Client, Login, ReadWrite, WAIT};
use crate::support::{Authority, Broker, free_port};

/// A password that must not appear anywhere.
const PASSWORD: &str = "hunter2-hunter2";
/// No message arrives later than this.
const SILENCE: Duration = Duration::from_millis(700);

fn login(broker: &Broker, version: Version, login: Login<'_>) -> (ReasonCode, Client) {
    let mut client = Client::tcp(broker.mqtt, version);
    (client.login(login).reason, client)
}

/// Calls by result.
fn calls(broker: &Broker) -> BTreeMap<String, u64> {
    let name = "meridian_auth_http_requests_total{result=\"";
    let metrics = broker.metrics();
    let lines = metrics.lines().filter_map(|line| line.strip_prefix(name));
    let call = |line: &str| {
        let (result, count) = line.split_once("\"} ").unwrap();
        (result.to_owned(), count.parse().unwrap())
    };
    lines.map(call).collect()
}

fn in_seconds(seconds: u64) -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.unwrap().as_secs() + seconds
}

/// Checks that the requests tell the service all that is known of the clients: `named` with MQTT 5,
/// one with 3.1.1, and one without a user name.
fn assert_all_fields(questions: &[Asked]) {
    let first = &questions[0];
    assert!(first.head.starts_with("POST /check?from=test HTTP/1.1\r\n"));
    assert_eq!(first.header("X-Key"), Some(PASSWORD));
    assert_eq!(first.header("Content-Type"), Some("application/json"));
    let mut body = first.body.clone();
    let peer = body.as_object_mut().unwrap().remove("peer").unwrap();
    assert!(peer.as_str().unwrap().starts_with("127.0.0.1:"));
    assert_eq!(
        body,
        json!({"client_id": "named", "protocol_version": 5, "listener": "tcp", "username": "bert", "password": PASSWORD})
    );
    assert_eq!(questions[1].body["protocol_version"], 4);
    assert!(questions[2].body.get("username").is_none());
}

/// Checks S42: neither the API nor the log or the metrics show a password.
fn assert_passwords_are_hidden(broker: &Broker, service: &Service) {
    let config = broker.get("config");
    let shown = &config["auth"]["http"];
    assert_eq!(shown["headers"], json!({"x-key": "***"}));
    let url = format!("http://127.0.0.1:{}/check", service.port);
    assert_eq!(shown["url"], url);
    for text in [config.to_string(), broker.log(), broker.metrics()] {
        assert!(!text.contains(PASSWORD), "{text}");
    }
}

#[test]
fn the_service_allows_denies_or_ignores_a_login_and_gets_all_its_fields() {
    let service = Service::that(|asked| match asked.client() {
        "named" => yes(&json!({"result": "allow", "user": "ops"})),
        "unnamed" | "nameless" => yes(&json!({"result": "allow"})),
        "other" => yes(&json!({"result": "ignore"})),
        _ => yes(&json!({"result": "deny"})),
    });
    let files = Files::new();
    let acl = files.write(
        "acl.toml",
        "[[rule]]\nusers = [\"ops\"]\nsubscribe = [\"ops/%c\"]\n[[rule]]\nusers = [\"bert\"]\nsubscribe = [\"bert\"]\n",
    );
    let users = files.users(&[("anna", "pa")]);
    let broker = Broker::start(&format!(
        "[auth]\nallow_anonymous = false\nusers_file = {users:?}\nacl_file = {acl:?}\n[auth.http]\nurl = {:?}\nheaders.X-Key = \"{PASSWORD}\"\n",
        service.url()
    ));
    let (yes, no) = (ReasonCode::Success, ReasonCode::NotAuthorized);
    // The user name from the service counts, and if it gives none, the client's own.
    let (reason, mut named) = login(&broker, Version::V5, Login::with("named", "bert", PASSWORD));
    assert_eq!(reason, yes);
    let asked = ["ops/named", "bert", "ops/x"];
    assert_eq!(named.subscribe(&asked, QoS::AtMostOnce), [yes, no, no]);
    let (reason, mut unnamed) = login(
        &broker,
        Version::V311,
        Login::with("unnamed", "bert", PASSWORD),
    );
    assert_eq!(reason, yes);
    let refused = ReasonCode::UnspecifiedError;
    assert_eq!(
        unnamed.subscribe(&asked, QoS::AtMostOnce),
        [refused, yes, refused]
    );
    let (reason, mut nameless) = login(&broker, Version::V5, Login::new("nameless"));
    assert_eq!(reason, yes);
    assert_eq!(nameless.subscribe(&asked, QoS::AtMostOnce), [no; 3]);
    for version in [Version::V5, Version::V311] {
        assert_eq!(
            login(&broker, version, Login::with("no", "anna", "pa")).0,
            no
        );
    }
    // Clients that the service does not know are checked with the users file.
    let next = |user, password| login(&broker, Version::V5, Login::with("other", user, password)).0;
    assert_eq!(next("anna", "pa"), yes);
    assert_eq!(next("anna", PASSWORD), ReasonCode::BadUserNameOrPassword);
    assert_eq!(login(&broker, Version::V5, Login::new("other")).0, no);

    assert_all_fields(&service.asked());
    let expected = [("allow", 3), ("deny", 2), ("ignore", 3)];
    assert_eq!(
        calls(&broker),
        expected
            .map(|(result, count)| (result.to_owned(), count))
            .into()
    );
    let metrics = broker.metrics();
    assert!(
        metrics.contains("meridian_auth_http_request_seconds_count 8"),
        "{metrics}"
    );
    assert_passwords_are_hidden(&broker, &service);
}

#[test]
fn rules_of_an_answer_hold_for_its_client_beside_those_of_the_file() {
    let service = Service::that(|asked| {
        let own = json!([{"publish": ["own/%c/#", "shared/#"], "subscribe": ["own/%c/#"]}]);
        match asked.client() {
            "own" => yes(&json!({"result": "allow", "rules": own})),
            _ => yes(&json!({"result": "allow"})),
        }
    });
    let files = Files::new();
    let rules =
        |more: &str| format!("[[rule]]\nsubscribe = [\"#\"]\nclients = [\"reader\"]\n{more}");
    let acl = files.write("acl.toml", &rules(""));
    let broker = Broker::start(&format!(
        "[auth]\nallow_anonymous = false\nacl_file = {acl:?}\n[auth.http]\nurl = {:?}\n",
        service.url()
    ));
    let (yes, no) = (ReasonCode::Success, ReasonCode::NotAuthorized);
    let (_, mut reader) = login(&broker, Version::V5, Login::new("reader"));
    assert_eq!(reader.subscribe(&["#"], QoS::AtMostOnce), [yes]);
    let with_will = Login {
        will: Some(("own/own/will", 0)),
        ..Login::new("own")
    };
    let (reason, mut own) = login(&broker, Version::V5, with_will);
    assert_eq!(reason, yes);
    assert_eq!(
        own.subscribe(&["own/own/a", "own/+/a", "#"], QoS::AtMostOnce),
        [yes, no, no]
    );
    assert_eq!(own.publish("own/own/x", "", QoS::AtLeastOnce), yes);
    assert_eq!(own.publish("shared/x", "", QoS::AtLeastOnce), yes);
    assert_eq!(own.publish("else", "", QoS::AtLeastOnce), no);
    let (_, mut plain) = login(&broker, Version::V5, Login::new("plain"));
    assert_eq!(plain.publish("shared/x", "", QoS::AtLeastOnce), no);
    let refused = Login {
        will: Some(("own/own/will", 0)),
        ..Login::new("plain-2")
    };
    assert_eq!(login(&broker, Version::V5, refused).0, no);
    // A deny rule of the file overrides the rules of an answer; the other rules stay in force.
    files.write(
        "acl.toml",
        &rules("[[rule]]\neffect = \"deny\"\npublish = [\"shared/#\"]\n"),
    );
    let deadline = Instant::now() + WAIT;
    while own.publish("shared/y", "", QoS::AtLeastOnce) != no {
        assert!(Instant::now() < deadline, "the file was not read again");
        std::thread::sleep(Duration::from_millis(100));
    }
    assert_eq!(own.publish("own/own/y", "", QoS::AtLeastOnce), yes);
    let has_last = |got: &[(String, _)]| got.iter().any(|(topic, _)| topic == "own/own/y");
    let before = topics(reader.messages_beyond(SILENCE, has_last));
    assert!(before.contains(&"own/own/y".to_owned()), "{before:?}");
    // When a will is due, it is checked with the rules of its connection (S20).
    drop(own);
    let wills = topics(reader.messages_at_least(1, Duration::from_secs(3)));
    assert_eq!(wills, ["own/own/will"]);
    assert_eq!(login(&broker, Version::V5, with_will).0, yes);
    files.write(
        "acl.toml",
        &rules("[[rule]]\neffect = \"deny\"\npublish = [\"own/#\"]\n"),
    );
    let deadline = Instant::now() + WAIT;
    while broker.log().matches("Reloaded").count() < 2 {
        assert!(Instant::now() < deadline, "{}", broker.log());
        std::thread::sleep(Duration::from_millis(50));
    }
    assert_eq!(login(&broker, Version::V5, with_will).0, no);
}

#[test]
fn a_will_that_the_file_forbids_meanwhile_is_not_published_whatever_the_answer_allowed() {
    let own =
        json!({"result": "allow", "rules": [{"publish": ["wills/#"], "subscribe": ["wills/#"]}]});
    let service = Service::that(move |_| yes(&own));
    let files = Files::new();
    let acl = files.write("acl.toml", "");
    let broker = Broker::start(&format!(
        "[auth]\nacl_file = {acl:?}\n[auth.http]\nurl = {:?}\n",
        service.url()
    ));
    let (_, mut reader) = login(&broker, Version::V5, Login::new("reader"));
    assert_eq!(
        reader.subscribe(&["wills/#"], QoS::AtMostOnce),
        [ReasonCode::Success]
    );
    let with_will = |id, will| {
        let login_ = Login {
            will: Some((will, 0)),
            ..Login::new(id)
        };
        let (reason, client) = login(&broker, Version::V5, login_);
        assert_eq!(reason, ReasonCode::Success);
        client
    };
    let (kept, lost) = (
        with_will("kept", "wills/kept"),
        with_will("lost", "wills/lost"),
    );
    files.write(
        "acl.toml",
        "[[rule]]\neffect = \"deny\"\npublish = [\"wills/lost\"]\n",
    );
    broker.signal("HUP");
    let deadline = Instant::now() + WAIT;
    // The configuration file is reloaded first, with a line of its own.
    let is_of_rules = |line: &str| line.contains("Reloaded") && line.contains("access rules");
    while !broker.log().lines().any(is_of_rules) {
        assert!(Instant::now() < deadline, "{}", broker.log());
        std::thread::sleep(Duration::from_millis(50));
    }
    drop((kept, lost));
    assert_eq!(
        topics(reader.messages_at_least(1, Duration::from_secs(6))),
        ["wills/kept"]
    );
}

#[test]
fn a_client_is_disconnected_when_the_authorization_by_the_service_expires() {
    let service = Service::that(|asked| match asked.client() {
        "short" => yes(&json!({"result": "allow", "expire_at": in_seconds(3)})),
        "long" => yes(&json!({"result": "allow", "expire_at": in_seconds(3600)})),
        _ => yes(&json!({"result": "allow", "expire_at": 1_000_000_000})),
    });
    let files = Files::new();
    let broker = service.broker(&files, "");
    assert_eq!(
        login(&broker, Version::V5, Login::new("past")).0,
        ReasonCode::NotAuthorized
    );
    let (reason, mut long) = login(&broker, Version::V5, Login::new("long"));
    assert_eq!(reason, ReasonCode::Success);
    for version in [Version::V5, Version::V311] {
        let (reason, mut short) = login(&broker, version, Login::new("short"));
        assert_eq!(reason, ReasonCode::Success);
        let reason = (version == Version::V5).then_some(ReasonCode::NotAuthorized);
        assert_eq!(short.wait_for_disconnect(WAIT), Some(reason));
    }
    assert_eq!(
        long.subscribe(&["a"], QoS::AtMostOnce),
        [ReasonCode::Success]
    );
}

/// Clients for which the service fails, and the results under which these calls are counted.
const FAULTS: [(&str, &str); 15] = [
    ("hangs", "timeout"),
    ("drips", "timeout"),
    ("closes", "unreachable"),
    ("redirects", "status"),
    ("redirects-again", "status"),
    ("garbage", "invalid"),
    ("echoes", "invalid"),
    ("empty", "invalid"),
    ("fails", "status"),
    ("forbids", "status"),
    ("has-nothing", "status"),
    ("created", "status"),
    ("huge", "invalid"),
    ("endless", "invalid"),
    ("misspells", "invalid"),
];

/// Has the fault of the client in [`FAULTS`], and allows all other clients. Redirects go to the
/// address `elsewhere`.
fn fail(asked: &Asked, elsewhere: &str) -> Reaction {
    let allow = || json!({"result": "allow"}).to_string();
    let redirect =
        |status: &str| -> &'static str { format!("{status}\r\nLocation: {elsewhere}").leak() };
    match asked.client() {
        "hangs" => Reaction::Hang(Duration::from_secs(4)),
        "drips" => Reaction::Drip(allow()),
        "closes" => Reaction::Close,
        "redirects" => Reaction::Reply(redirect("302 Found"), String::new()),
        "redirects-again" => Reaction::Reply(redirect("307 Temporary Redirect"), allow()),
        "garbage" => Reaction::Reply("200 OK", "<html>allow</html>".into()),
        "echoes" => Reaction::Reply("200 OK", asked.body.to_string()),
        "empty" => Reaction::Reply("200 OK", String::new()),
        "fails" => Reaction::Reply("500 Internal Server Error", allow()),
        "forbids" => Reaction::Reply("403 Forbidden", allow()),
        "has-nothing" => Reaction::Reply("204 No Content", String::new()),
        "created" => Reaction::Reply("201 Created", allow()),
        "huge" => yes(&json!({"result": "allow", "user": "x".repeat(70_000)})),
        "endless" => Reaction::Endless,
        "misspells" => yes(&json!({"result": "allow", "rule": []})),
        _ => yes(&json!({"result": "allow"})),
    }
}

#[test]
fn if_the_service_fails_or_answers_wrongly_clients_are_refused_as_unavailable() {
    let elsewhere = Service::that(|_| yes(&json!({"result": "allow"})));
    let url = elsewhere.url();
    let service = Service::that(move |asked| fail(asked, &url));
    let files = Files::new();
    let broker = service.broker(&files, "timeout = \"1s\"\n");
    let mut expected: BTreeMap<String, u64> = BTreeMap::new();
    for (id, result) in FAULTS {
        for version in [Version::V5, Version::V311] {
            // A user that the next method would accept.
            let (reason, mut client) = login(&broker, version, Login::with(id, "anna", "pa"));
            assert_eq!(reason, ReasonCode::ServerUnavailable, "{id} {version:?}");
            assert_eq!(client.wait_for_disconnect(WAIT), Some(None), "{id}");
            *expected.entry(result.to_owned()).or_default() += 1;
        }
        let (reason, _client) = login(&broker, Version::V5, Login::with(id, "anna", PASSWORD));
        assert_eq!(reason, ReasonCode::ServerUnavailable, "{id}");
        *expected.entry(result.to_owned()).or_default() += 1;
    }
    assert_eq!(calls(&broker), expected);
    assert_eq!(elsewhere.asked().len(), 0, "no redirect is followed");
    assert!(
        broker
            .metrics()
            .contains("meridian_connections_refused_total{reason=\"credentials\"} 45")
    );
    // The failures are logged together with their number, not one by one.
    let log = broker.log();
    let lines = log
        .matches("Client refused: the authentication service failed")
        .count();
    assert!((1..40).contains(&lines), "{lines} times: {log}");
    assert!(log.contains("left_out") && !log.contains(PASSWORD), "{log}");
    // The failures have no lasting effect.
    assert_eq!(
        login(&broker, Version::V5, Login::new("right")).0,
        ReasonCode::Success
    );
}

#[test]
fn an_unreachable_authentication_service_admits_no_client() {
    let files = Files::new();
    let users = files.users(&[("anna", "pa")]);
    let broker = Broker::start(&format!(
        "[auth]\nallow_anonymous = true\nusers_file = {users:?}\n[auth.http]\nurl = \"http://127.0.0.1:{}/\"\n",
        free_port()
    ));
    for login_ in [Login::with("a", "anna", "pa"), Login::new("b")] {
        assert_eq!(
            login(&broker, Version::V5, login_).0,
            ReasonCode::ServerUnavailable
        );
    }
    assert_eq!(calls(&broker)["unreachable"], 2);
}

#[test]
fn concurrent_calls_are_limited_and_the_others_wait_up_to_the_connect_timeout() {
    let service = Service::that(|asked| match asked.client() {
        id if id.starts_with("slow") => Reaction::Hang(Duration::from_secs(6)),
        _ => Reaction::Hang(Duration::from_millis(200)),
    });
    let files = Files::new();
    let broker = service.broker(
        &files,
        "timeout = \"20s\"\nmax_calls = 2\n[limits]\nconnect_timeout = \"4s\"\n",
    );
    let crowd = |name: &'static str, count: usize| {
        let port = broker.mqtt;
        let one = move |number| {
            std::thread::spawn(move || {
                let mut client = Client::tcp(port, Version::V5);
                client.login(Login::new(&format!("{name}-{number}"))).reason
            })
        };
        let all: Vec<_> = (0..count).map(one).collect();
        all.into_iter()
            .map(|one| one.join().unwrap())
            .collect::<Vec<_>>()
    };
    assert_eq!(crowd("quick", 10), [ReasonCode::Success; 10]);
    assert_eq!(service.at_once_max.load(Ordering::SeqCst), 2);
    let started = Instant::now();
    let answers = crowd("slow", 5);
    let refused = answers
        .iter()
        .filter(|reason| **reason == ReasonCode::ServerUnavailable);
    assert_eq!(refused.count(), 3, "{answers:?}");
    assert!(started.elapsed() >= Duration::from_secs(6));
    assert_eq!(service.at_once_max.load(Ordering::SeqCst), 2);
    assert_eq!(calls(&broker)["busy"], 3);
    // Clients that wait for the service do not delay requests that need none: those of connected
    // clients, and of the API.
    assert!(
        service
            .asked()
            .iter()
            .filter(|asked| asked.client().starts_with("slow"))
            .count()
            == 2
    );
}

#[test]
fn a_service_that_closes_after_each_answer_loses_no_client() {
    let service = Service::that(|_| Reaction::SayAndClose(json!({"result": "allow"}).to_string()));
    let files = Files::new();
    let broker = service.broker(&files, "");
    for number in 0..50 {
        let (reason, _client) = login(&broker, Version::V5, Login::new(&format!("c{number}")));
        assert_eq!(reason, ReasonCode::Success, "{number}");
    }
}

/// A service over TLS, by the same authority as the broker's own certificate.
fn secured(
    authority: &Authority,
    react: impl Fn(&Asked) -> Reaction + Send + Sync + 'static,
) -> Service {
    let config = Arc::new(authority.server_config());
    let wrap = move |stream| -> Box<dyn ReadWrite> {
        let connection = rustls::ServerConnection::new(Arc::clone(&config)).unwrap();
        Box::new(rustls::StreamOwned::new(connection, stream))
    };
    Service::over(wrap, react)
}

#[test]
fn over_https_only_the_configured_authority_is_trusted() {
    let authority = Authority::new();
    let service = secured(&authority, |asked| {
        yes(&json!({"result": "allow", "user": asked.body["certificate"]}))
    });
    let (trusted, tls) = (authority.path("ca.pem"), free_port());
    let listener = authority.listener("tls", tls, &format!("client_ca = {trusted:?}"));
    let files = Files::new();
    let acl = files.write(
        "acl.toml",
        "[[rule]]\nusers = [\"device-7\"]\nsubscribe = [\"a\"]\n",
    );
    let start = |ca: Option<PathBuf>, listener: &str| {
        let ca = ca.map_or_else(String::new, |ca| format!("ca = {ca:?}\n"));
        let url = format!("https://127.0.0.1:{}/", service.port);
        Broker::start(&format!(
            "{listener}[auth]\nallow_anonymous = false\nacl_file = {acl:?}\n[auth.http]\nurl = {url:?}\n{ca}"
        ))
    };
    // The system's authorities do not know it, and another one has not signed it.
    let another = Authority::new();
    for ca in [None, Some(another.path("ca.pem"))] {
        let broker = start(ca, "");
        let (reason, _client) = login(&broker, Version::V5, Login::with("x", "anna", PASSWORD));
        assert_eq!(reason, ReasonCode::ServerUnavailable);
        assert!(!broker.log().contains(PASSWORD));
    }
    assert_eq!(service.asked().len(), 0, "nothing was said to it");
    let broker = start(Some(trusted), &listener);
    assert_eq!(
        login(&broker, Version::V5, Login::new("x")).0,
        ReasonCode::Success
    );
    let device = authority.client(Some(&authority.device("device-7", 7)));
    let mut device = tls_client(tls, device, Version::V5).unwrap();
    assert_eq!(device.login(Login::new("y")).reason, ReasonCode::Success);
    assert_eq!(
        device.subscribe(&["a"], QoS::AtMostOnce),
        [ReasonCode::Success]
    );
    let asked = service.asked();
    assert!(asked[0].body.get("certificate").is_none());
    assert_eq!(asked[1].body["certificate"], "device-7");
    assert_eq!(asked[1].body["listener"], "tls");
    // The certificate names the user, and not the client.
    let device = authority.client(Some(&authority.device("device-8", 8)));
    let mut device = tls_client(tls, device, Version::V5).unwrap();
    let accepted = device.login(Login::with("z", "device-7", ""));
    assert_eq!(accepted.reason, ReasonCode::Success);
    assert_eq!(service.asked()[2].body["certificate"], "device-8");
    assert_eq!(
        device.subscribe(&["a"], QoS::AtMostOnce),
        [ReasonCode::NotAuthorized]
    );
}
