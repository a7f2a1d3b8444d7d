//! The clients as operators see them: one of them, and its live trace.

use std::io::{BufRead as _, BufReader, Lines};
use std::process::{Child, ChildStdout, Command, Stdio};

use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;

use crate::security::access::Files;
use crate::support::client::{Client, Login};
use crate::support::{Broker, Cluster};

const MERIDIAN: &str = env!("CARGO_BIN_EXE_meridian");

/// `meridian trace`, which has begun.
struct Trace {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Trace {
    /// Begins the trace of a client, through `node`. Returns the first line with it.
    fn start(node: &Broker, client: &str) -> (Trace, String) {
        let api = format!("http://127.0.0.1:{}", node.http);
        let mut child = Command::new(MERIDIAN)
            .args([
                "trace",
                "--client",
                client,
                "--seconds",
                "600",
                "--api",
                &api,
            ])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut trace = Trace { child, lines };
        let first = trace.until("tracing:").remove(0);
        (trace, first)
    }

    /// The next lines, up to one with `wanted`.
    fn until(&mut self, wanted: &str) -> Vec<String> {
        let mut read = Vec::new();
        for line in self.lines.by_ref() {
            read.push(line.unwrap());
            if read.last().unwrap().contains(wanted) {
                return read;
            }
        }
        panic!("no {wanted} in {read:#?}");
    }
}

impl Drop for Trace {
    fn drop(&mut self) {
        // It may have ended.
        let _ended = self.child.kill();
        let _status = self.child.wait();
    }
}

#[test]
fn a_trace_says_why_a_client_is_refused_and_reveals_no_password_or_payload() {
    let files = Files::new();
    let users = files.users(&[("anna", "pa")]);
    let rules = "[[rule]]\nusers = [\"anna\"]\npublish = [\"gps/#\"]\nsubscribe = [\"cmd/#\"]\n";
    let acl = files.write("acl.toml", rules);
    let broker = Broker::start(&format!(
        "[auth]\nusers_file = {users:?}\nacl_file = {acl:?}\n"
    ));
    let (mut trace, _) = Trace::start(&broker, "truck");
    let connect = |password| {
        let mut client = Client::tcp(broker.mqtt, Version::V5);
        let reason = client.login(Login::with("truck", "anna", password)).reason;
        (client, reason)
    };
    assert_eq!(connect("hunter2").1, ReasonCode::BadUserNameOrPassword);
    let (mut truck, reason) = connect("pa");
    assert_eq!(reason, ReasonCode::Success);
    truck.subscribe(&["cmd/a", "other"], QoS::AtLeastOnce);
    truck.publish("gps/x", "s3cret", QoS::AtLeastOnce);
    truck.publish("alarm/x", "s3cret", QoS::AtLeastOnce);
    drop(truck);
    let lines = trace.until("disconnected:").join("\n");
    for part in [
        "refused: bad user name or password",
        "connected: accepted",
        "cmd/a: granted QoS 1",
        "other: not authorized (0x87): no access rule allows it; allowed are cmd/#",
        "publish: gps/x, QoS 1, 6 bytes",
        "publication to alarm/x: no access rule allows it; allowed are gps/#",
    ] {
        assert!(lines.contains(part), "{part} in {lines}");
    }
    for secret in ["hunter2", "s3cret"] {
        assert!(!lines.contains(secret), "{lines}");
    }
    // The cause is known without a trace, too.
    let api = format!("http://127.0.0.1:{}", broker.http);
    let shown = Command::new(MERIDIAN)
        .args(["client", "show", "truck", "--api", &api])
        .output()
        .unwrap();
    let shown = String::from_utf8(shown.stdout).unwrap();
    for part in ["bad user name or password", "without DISCONNECT"] {
        assert!(shown.contains(part), "{part} in {shown}");
    }
}

#[test]
fn a_client_is_shown_and_traced_through_any_node() {
    let cluster = Cluster::start(3, "[sharding]\ndefault_shards = 2\n");
    let asked = &cluster.nodes[0];
    let (mut trace, first) = Trace::start(asked, "truck");
    assert!(first.ends_with("on nodes 1, 2, 3"), "{first}");
    let mut truck = Client::tcp(cluster.nodes[2].mqtt, Version::V311);
    assert_eq!(truck.login(Login::new("truck")).reason, ReasonCode::Success);
    let lines = trace.until("connected: accepted");
    assert!(
        lines.last().unwrap().contains("node 3 127.0.0.1:"),
        "{lines:?}"
    );
    let shown = asked.get("clients/truck");
    assert_eq!(shown["node"], 3);
    assert_eq!(shown["connected"], true);
    assert_eq!(shown["protocol"], "MQTT 3.1.1");
    cluster.until("the list to have the client with its address", |cluster| {
        let clients = cluster.nodes[1].get("clients?details=true");
        let address = clients["data"][0]["address"].as_str().unwrap_or_default();
        address.starts_with("127.0.0.1:")
    });
}
