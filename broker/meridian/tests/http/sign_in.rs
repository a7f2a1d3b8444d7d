//! Users of the API: roles, regions, sessions, TLS, and the audit log.

use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::Message;

use super::programs::{connect, publish_during, receive, send, subscribe, upgrade};
use super::users::{add_user, call, get, password, publish_fix_as, set_role, viewer_and_admin};
use super::{circle, meridian};
use crate::support::{Broker, Cluster};

fn until_status(broker: &Broker, user: &str, expected: u16) {
    broker.until(&format!("the status {expected}"), || {
        get(broker, "session", user).0 == expected
    });
}

/// Checks that the audit log has each of these changes: the user, the action, the object, and the
/// result.
fn assert_audited(broker: &Broker, admin: &str, expected: &[[&str; 4]]) {
    let (_, changes) = get(broker, "audit", admin);
    let changes = changes["data"].as_array().unwrap();
    for wanted in expected {
        let is_wanted = |change: &Value| {
            ["user", "action", "object", "result"].map(|member| &change[member]) == *wanted
        };
        assert!(changes.iter().any(is_wanted), "{wanted:?}: {changes:?}");
    }
}

/// Checks that `ann` sees the devices of the region `hel` only, and `bob` those of all regions.
fn assert_devices_are_those_of_the_regions(broker: &Broker, ann: &str, bob: &str) {
    for (user, expected) in [(ann, vec!["a"]), (bob, vec!["a", "b"])] {
        for path in [
            "devices",
            "positions?near=24.94,60.17",
            "positions?bbox=24,60,25,61",
        ] {
            let (_, answer) = get(broker, path, user);
            let devices = answer["data"].as_array().unwrap().iter();
            let mut devices: Vec<&str> = devices
                .map(|found| found["device"].as_str().unwrap())
                .collect();
            devices.sort_unstable();
            assert_eq!(devices, expected, "{path}");
        }
    }
    for path in ["positions/b", "devices/b", "devices/b/explain"] {
        assert_eq!(get(broker, path, ann).0, 404, "{path}");
    }
}

#[test]
fn a_user_does_and_sees_what_the_role_and_the_regions_allow_and_changes_are_listed() {
    let folder = tempfile::tempdir().unwrap();
    let file = viewer_and_admin(folder.path());
    add_user(&file, "truck");
    let broker = Broker::start(&format!("[auth]\nusers_file = {file:?}\n"));
    let [ann, bob, truck] = ["ann", "bob", "truck"].map(password);

    assert_eq!(get(&broker, "nodes", "").0, 401);
    assert_eq!(get(&broker, "nodes", "Basic YW5uOmJvYg==").0, 401);
    let (status, problem) = get(&broker, "nodes", &truck);
    assert_eq!(status, 403);
    let detail = problem["detail"].as_str().unwrap();
    assert!(detail.contains("truck has no role"), "{detail}");

    for (region, device) in [("hel", "a"), ("oulu", "b")] {
        assert_eq!(publish_fix_as(&broker, region, device, &bob), 204);
    }
    assert_devices_are_those_of_the_regions(&broker, &ann, &bob);

    let fence = circle("yard", 24.94);
    let (status, problem) = call(&broker, "PUT", "fences/yard", &ann, &fence);
    assert_eq!(status, 403);
    let detail = problem["detail"].as_str().unwrap();
    assert!(detail.contains("needs the role dispatcher"), "{detail}");
    assert_eq!(call(&broker, "PUT", "fences/yard", &bob, &fence).0, 201);

    assert_eq!(get(&broker, "audit", &ann).0, 403);
    let changes = [
        ["ann", "fence.put", "yard", "refused"],
        ["bob", "fence.put", "yard", "done"],
        ["bob", "message.publish", "gps/oulu/b/position", "done"],
    ];
    assert_audited(&broker, &bob, &changes);
    // A thread of its own writes the log.
    broker.until("the change in the log", || {
        broker.log().contains("fence.put")
    });
    let log = broker.log();
    assert!(
        log.contains(" audit: ") && !log.contains("-secret"),
        "{log}"
    );
}

#[test]
fn a_fence_of_another_region_is_refused_like_a_missing_one() {
    let folder = tempfile::tempdir().unwrap();
    let file = viewer_and_admin(folder.path());
    let broker = Broker::start(&format!("[auth]\nusers_file = {file:?}\n"));
    let [ann, bob] = ["ann", "bob"].map(password);
    let mut fence = circle("harbour", 24.94);
    fence["properties"]["regions"] = json!(["oulu"]);
    assert_eq!(call(&broker, "PUT", "fences/harbour", &bob, &fence).0, 201);
    assert_eq!(get(&broker, "positions?fence=harbour", &bob).0, 200);
    for path in ["fences/", "positions?fence=", "positions/stream?fence="] {
        let refusal = |id: &str| {
            let (status, problem) = get(&broker, &format!("{path}{id}"), &ann);
            assert_eq!(status, 404, "{path}{id}: {problem}");
            problem.to_string().replace(id, "ID")
        };
        assert_eq!(refusal("harbour"), refusal("nowhere"), "{path}");
    }
}

#[test]
fn graphql_gives_a_user_the_rights_of_its_role_and_its_regions() {
    let folder = tempfile::tempdir().unwrap();
    let file = viewer_and_admin(folder.path());
    let broker = Broker::start(&format!("[auth]\nusers_file = {file:?}\n"));
    let [ann, bob] = ["ann", "bob"].map(password);
    let publish = |region: &str, device: &str| {
        assert_eq!(publish_fix_as(&broker, region, device, &bob), 204);
    };
    let query = |user: &str, query: &str| {
        let body = json!({ "query": query, "variables": { "feature": circle("yard", 24.94) } });
        let (status, answer) = call(&broker, "POST", "graphql", user, &body);
        assert_eq!(status, 200, "{answer}");
        answer
    };
    publish("oulu", "b");
    publish("hel", "a");
    let seen = query(&ann, "{ devices { data { device } } }");
    let own = json!([{ "device": "a" }]);
    assert_eq!(seen["data"]["devices"]["data"], own, "{seen}");

    let put = "mutation($feature: JSON!) { put_fence(id: \"yard\", feature: $feature) { rev } }";
    let refused = query(&ann, put);
    let status = &refused["errors"][0]["extensions"]["status"];
    assert_eq!(*status, 403, "{refused}");
    let done = query(&bob, put);
    assert!(done["data"]["put_fence"]["rev"].is_u64(), "{done}");
    let changes = [
        ["ann", "fence.put", "yard", "refused"],
        ["bob", "fence.put", "yard", "done"],
    ];
    assert_audited(&broker, &bob, &changes);

    let mut unknown = connect(&broker, None).unwrap();
    send(&mut unknown, &json!({ "type": "connection_init" }));
    let answer = unknown.read();
    assert!(matches!(answer, Ok(Message::Close(_))), "{answer:?}");
    let mut socket = connect(&broker, None).unwrap();
    let payload = json!({ "Authorization": ann });
    let begin = json!({ "type": "connection_init", "payload": payload });
    send(&mut socket, &begin);
    assert_eq!(receive(&mut socket)["type"], "connection_ack");
    subscribe(&mut socket, "0", "subscription { devices { device } }");
    let present = receive(&mut socket);
    assert_eq!(present["payload"]["data"]["devices"]["device"], "a");
    send(&mut socket, &json!({ "type": "complete", "id": "0" }));
    assert_eq!(receive(&mut socket)["type"], "complete");
    subscribe(&mut socket, "1", "subscription { positions { region } }");
    let publish_in_both = |number: usize| {
        publish("oulu", &format!("o{number}"));
        publish("hel", &format!("h{number}"));
    };
    let regions = publish_during(publish_in_both, || {
        [(); 3].map(|()| {
            let event = receive(&mut socket);
            event["payload"]["data"]["positions"]["region"].clone()
        })
    });
    assert_eq!(regions, ["hel", "hel", "hel"]);
}

#[test]
fn a_session_is_valid_on_every_node_and_ends_on_all_of_them() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("users.toml");
    add_user(&file, "ann");
    let cluster = Cluster::start(3, &format!("[auth]\nusers_file = {file:?}\n"));
    // Without a user with a role, the API on loopback is open.
    set_role(&file, &["ann", "viewer"]);
    for node in &cluster.nodes {
        until_status(node, "", 401);
    }
    let [first, second, third] = &cluster.nodes[..] else {
        panic!("three nodes");
    };
    let wrong = json!({ "username": "ann", "password": "ann" });
    assert_eq!(call(first, "POST", "session", "", &wrong).0, 401);
    let right = json!({ "username": "ann", "password": "ann-secret" });
    let (status, session) = call(first, "POST", "session", "", &right);
    assert_eq!(
        (status, &session["role"]),
        (200, &json!("viewer")),
        "{session}"
    );
    let token = format!("Bearer {}", session["token"].as_str().unwrap());
    for node in &cluster.nodes {
        until_status(node, &token, 200);
    }
    assert_eq!(get(third, "session", &token).1["user"], "ann");
    assert_eq!(
        call(second, "DELETE", "session", &token, &Value::Null).0,
        204
    );
    for node in &cluster.nodes {
        until_status(node, &token, 401);
    }
    // The password still counts.
    assert_eq!(get(third, "session", &password("ann")).0, 200);
}

#[test]
fn nothing_is_open_when_the_last_user_with_a_role_is_removed() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("users.toml");
    add_user(&file, "ann");
    set_role(&file, &["ann", "viewer"]);
    let broker = Broker::start(&format!("[auth]\nusers_file = {file:?}\n"));
    let ann = password("ann");
    assert_eq!(get(&broker, "session", &ann).0, 200);
    std::fs::write(&file, "[users]\n").unwrap();
    until_status(&broker, &ann, 401);
    assert_eq!(get(&broker, "session", "").0, 401);
}

#[test]
fn the_api_with_a_certificate_speaks_tls_to_the_command_line_and_over_websockets() {
    let mut broker = Broker::start("");
    broker.terminate();
    broker.wait_until_stopped();
    let pair = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
    let path = |name: &str| broker.folder.path().join(name);
    let (cert, key, config) = (path("api.pem"), path("api.key"), path("meridian.toml"));
    std::fs::write(&cert, pair.cert.pem()).unwrap();
    std::fs::write(&key, pair.signing_key.serialize_pem()).unwrap();
    let text = std::fs::read_to_string(&config).unwrap();
    let section = format!("[listeners.http]\ncert = {cert:?}\nkey = {key:?}\n");
    std::fs::write(&config, text.replace("[listeners.http]\n", &section)).unwrap();
    broker.restart();
    let api = format!("https://localhost:{}", broker.http);
    let list = |more: &[&str]| meridian(&[&["node", "list", "--api", &api], more].concat());
    let deadline = Instant::now() + Duration::from_secs(60);
    while list(&["--ca", cert.to_str().unwrap()]).0 != 0 {
        assert!(Instant::now() < deadline, "{}", broker.log());
        std::thread::sleep(Duration::from_millis(50));
    }
    // No authority of the system has signed it.
    assert_eq!(list(&[]).0, 1);

    let mut roots = rustls::RootCertStore::empty();
    roots.add(pair.cert.der().clone()).unwrap();
    let provider = meridian_crypto::provider();
    let trust = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let name = "localhost".try_into().unwrap();
    let connection = rustls::ClientConnection::new(Arc::new(trust), name).unwrap();
    let stream = TcpStream::connect(("127.0.0.1", broker.http)).unwrap();
    stream
        .set_read_timeout(Some(Duration::from_secs(60)))
        .unwrap();
    let stream = rustls::StreamOwned::new(connection, stream);
    let mut socket = upgrade(&broker, stream, None).unwrap();
    send(&mut socket, &json!({ "type": "connection_init" }));
    assert_eq!(receive(&mut socket)["type"], "connection_ack");
}

#[test]
fn a_viewer_sees_no_other_region_in_the_configuration() {
    let folder = tempfile::tempdir().unwrap();
    let file = viewer_and_admin(folder.path());
    let broker = Broker::start(&format!(
        "[auth]\nusers_file = {file:?}\n[geo]\nregion = \"oulu\"\nregions.bus-1 = \"oulu\"\n"
    ));
    let (_, of_admin) = get(&broker, "config", &password("bob"));
    assert_eq!(of_admin["geo"]["regions"]["bus-1"], "oulu");
    let (_, of_viewer) = get(&broker, "config", &password("ann"));
    assert_eq!(of_viewer["geo"]["min_distance_m"], 50.0);
    assert!(!of_viewer.to_string().contains("oulu"), "{of_viewer}");
}
