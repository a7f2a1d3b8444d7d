//! Requests that are refused: the status, and a problem document that names the cause.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use meridian_mqtt::packet::Version;
use serde_json::json;

use super::{Ingest, fix};
use crate::security::access::{Files, connected};
use crate::support::client::{Login, WAIT};

const JSON: (&str, &str) = ("Content-Type", "application/json");

fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
}

#[test]
fn users_and_access_rules_are_those_of_mqtt() {
    let files = Files::new();
    let users = files.users(&[("truck", "pt"), ("gateway", "pg")]);
    let rules = "[[rule]]\nusers = [\"truck\"]\npublish = [\"gps/+/%c/position\"]\n\
                 [[rule]]\nusers = [\"gateway\"]\npublish = [\"gps/#\", \"telemetry/%c\"]\n\
                 [[rule]]\neffect = \"bind\"\nclients = [\"%u\", \"%u-*\"]\n";
    let acl = files.write("acl.toml", rules);
    let ingest = Ingest::start(&format!(
        "[auth]\nallow_anonymous = false\nusers_file = {users:?}\nacl_file = {acl:?}\n"
    ));
    let body = fix(10, 60.15).to_string();
    let status = |login: Option<&str>, path: &str| {
        let login = login.map(|login| ("Authorization", login));
        let headers: Vec<_> = [JSON].into_iter().chain(login).collect();
        let answer = ingest.send("POST", path, &headers, body.as_bytes());
        if answer.status == 401 {
            let schemes = answer.headers.get_all("www-authenticate").iter().count();
            assert_eq!(schemes, 2, "{}", answer.text);
        }
        answer.status
    };
    let (truck, gateway) = (basic("truck", "pt"), basic("gateway", "pg"));
    for (login, path, expected) in [
        (None, "/gps/hel/truck", 401),
        (Some(&basic("truck", "wrong")), "/gps/hel/truck", 401),
        (Some(&basic("other", "pt")), "/gps/hel/truck", 401),
        (Some(&"Digest x".to_owned()), "/gps/hel/truck", 401),
        // The id of the device is the client id, if the user may have that one.
        (Some(&truck), "/gps/hel/truck", 200),
        (Some(&truck), "/gps/hel/truck-2", 200),
        (Some(&truck), "/gps/hel/bus", 403),
        (Some(&truck), "/publish/telemetry/truck", 403),
        // Otherwise the name of the user is.
        (Some(&gateway), "/gps/hel/bus", 200),
        (Some(&gateway), "/publish/telemetry/gateway", 200),
        (Some(&gateway), "/publish/telemetry/gateway-1", 403),
        (
            Some(&gateway),
            "/publish/telemetry/gateway-1?client_id=gateway-1",
            200,
        ),
        (
            Some(&gateway),
            "/publish/telemetry/truck?client_id=truck",
            403,
        ),
        (Some(&gateway), "/publish/geo/hel/bus/position", 403),
    ] {
        let login = login.map(String::as_str);
        assert_eq!(status(login, path), expected, "{login:?} {path}");
    }
    // Some apps can be given an address only.
    let address = "/osmand?username=truck&password=pt&id=truck&lat=60.1&lon=24.9";
    assert_eq!(ingest.send("GET", address, &[], b"").status, 200);
    let address = address.replace("password=pt", "password=no");
    assert_eq!(ingest.send("GET", &address, &[], b"").status, 401);
    // The remembered login ends with the rules that allowed it.
    files.write("acl.toml", "");
    ingest.broker.reload();
    assert_eq!(status(Some(&truck), "/gps/hel/truck"), 403);
}

/// S19: over MQTT, no other user can connect with the client id either.
#[test]
fn s19_the_client_id_of_a_session_belongs_to_its_user_over_http_too() {
    let files = Files::new();
    let users = files.users(&[("anna", "pa"), ("bert", "pb")]);
    let acl = files.write("acl.toml", "[[rule]]\npublish = [\"gps/+/%c/position\"]\n");
    let ingest = Ingest::start(&format!(
        "[auth]\nallow_anonymous = false\nusers_file = {users:?}\nacl_file = {acl:?}\n"
    ));
    let body = fix(10, 60.15).to_string();
    let status = |login: &str, path: &str| {
        let headers = [JSON, ("Authorization", login)];
        ingest.send("POST", path, &headers, body.as_bytes()).status
    };
    let (anna, bert) = (basic("anna", "pa"), basic("bert", "pb"));
    assert_eq!(status(&bert, "/gps/hel/truck"), 200, "it has no session");
    let login = Login::with("truck", "anna", "pa");
    let _truck = connected(&ingest.broker, Version::V5, login);
    for path in ["/gps/hel/truck", "/gps/hel/truck?client_id=truck"] {
        assert_eq!(status(&bert, path), 403, "{path}");
        assert_eq!(status(&anna, path), 200, "{path}");
    }
}

#[test]
fn the_answer_to_a_refused_message_names_the_wrong_field() {
    let ingest = Ingest::start("[limits]\nmax_packet = \"4KB\"\n");
    let mut watcher = ingest.watcher("gps/#");
    let valid = fix(10, 60.15).to_string();
    let large = format!("{valid}{}", " ".repeat(4096));
    let (valid, large) = (valid.as_str(), large.as_str());
    let path = "/gps/hel/truck";
    for (path, header, body, expected) in [
        (path, JSON, "{\"ts\":1}", (422, "lat")),
        (
            path,
            JSON,
            "{\"ts\":1,\"lat\":\"x\",\"lon\":1}",
            (422, "lat"),
        ),
        (path, JSON, "{", (422, "/")),
        (path, JSON, "", (422, "/")),
        (path, JSON, large, (413, "/")),
        (
            path,
            ("Content-Type", "text/csv"),
            valid,
            (415, "Content-Type"),
        ),
        (
            path,
            ("Content-Encoding", "br"),
            valid,
            (415, "Content-Encoding"),
        ),
        (path, ("Content-Encoding", "gzip"), valid, (422, "/")),
        (
            path,
            ("Origin", "http://evil.example"),
            valid,
            (403, "Origin"),
        ),
        ("/gps/hel/a%2Fb", JSON, valid, (422, "device")),
        ("/gps/h%23l/truck", JSON, valid, (422, "topic")),
        ("/osmand", JSON, "{\"lat\":1}", (422, "id")),
        ("/traccar", JSON, "{}", (422, "/position")),
    ] {
        let answer = ingest.send("POST", path, &[header], body.as_bytes());
        assert_eq!(answer.headers["content-type"], "application/problem+json");
        let problem = answer.json();
        let found = (answer.status, problem["field"].as_str().unwrap_or_default());
        assert_eq!(found, expected, "{path} {body}: {problem}");
        assert_eq!(problem["status"], expected.0);
    }
    for (method, path, status) in [("GET", path, 405), ("POST", "/api/v1/publish", 404)] {
        assert_eq!(ingest.send(method, path, &[], b"").status, status);
    }
    assert!(watcher.messages(Duration::from_secs(1)).is_empty());
    // The operator sees the reason all the same.
    let explained = ingest.broker.get("devices/truck/explain");
    assert_eq!(explained["data"][0]["result"], "rejected", "{explained}");
    // One unreadable fix does not cost the others.
    let some = json!([fix(10, 60.15), { "ts": 1 }]);
    let expected = json!({ "fixes": 1, "unreadable": ["missing: lat"] });
    assert_eq!(ingest.post(path, &some).json(), expected);
    let metrics = ingest.broker.metrics();
    let counted = "meridian_http_ingest_requests_total{protocol=\"gps\",status=\"415\"} 2";
    assert!(metrics.contains(counted), "{metrics}");
}

#[test]
fn a_connection_goes_on_after_a_request_that_was_refused_before_its_body_came() {
    let ingest = Ingest::start("[auth]\nallow_anonymous = false\n");
    let mut socket = TcpStream::connect(("127.0.0.1", ingest.port)).unwrap();
    socket.set_read_timeout(Some(WAIT)).unwrap();
    let mut answers = BufReader::new(socket.try_clone().unwrap());
    for _ in 0..2 {
        let head = "POST /publish/t HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\n";
        socket.write_all(head.as_bytes()).unwrap();
        // Time for a refusal that does not wait for the body.
        std::thread::sleep(Duration::from_millis(200));
        socket.write_all(b"x").unwrap();
        let mut lines = answers.by_ref().lines().map(Result::unwrap);
        assert_eq!(lines.next().unwrap(), "HTTP/1.1 401 Unauthorized");
        let length = lines.by_ref().take_while(|line| !line.is_empty());
        let length = length.filter_map(|line| Some(line.strip_prefix("content-length: ")?.parse()));
        let length: usize = length.last().unwrap().unwrap();
        answers.read_exact(&mut vec![0; length]).unwrap();
    }
}
