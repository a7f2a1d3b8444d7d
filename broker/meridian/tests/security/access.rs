//! Users and access rules, with helpers for all tests that need them.

mod client_ids;
mod revocation;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use meridian_mqtt::packet::{Packet, QoS, Version};
use meridian_mqtt::reason::ReasonCode;

use crate::support::Broker;
use crate::support::client::{Client, Login, Received, WAIT};

/// How long the test waits for messages that must not arrive.
const SILENCE: Duration = Duration::from_millis(700);

/// Time within which rights that are taken away are no longer effective.
pub(crate) const REVOKED: Duration = Duration::from_secs(5);

pub(crate) struct Files {
    folder: tempfile::TempDir,
}

impl Files {
    pub(crate) fn new() -> Self {
        Files {
            folder: tempfile::tempdir().unwrap(),
        }
    }
    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }
    pub(crate) fn write(&self, name: &str, content: &str) -> PathBuf {
        // A broker that reads the file meanwhile gets the old or the new content.
        let new = self.path("new");
        std::fs::write(&new, content).unwrap();
        std::fs::rename(new, self.path(name)).unwrap();
        self.path(name)
    }
    pub(crate) fn users(&self, list: &[(&str, &str)]) -> PathBuf {
        let path = self.path("users.toml");
        for (name, password) in list {
            add_user(&path, name, password);
        }
        path
    }
    /// A broker with these access rules, and the users `anna` and `bert`.
    fn broker(&self, rules: &str, more: &str) -> Broker {
        let users = self.users(&[("anna", "pa"), ("bert", "pb")]);
        let acl = self.write("acl.toml", rules);
        Broker::start(&format!(
            "[auth]\nusers_file = {users:?}\nacl_file = {acl:?}\n{more}"
        ))
    }
}

fn add_user(file: &Path, name: &str, password: &str) {
    let mut child = Command::new(env!("CARGO_BIN_EXE_meridian"))
        .args(["user", "add", name, "--file"])
        .arg(file)
        .stdin(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut input = child.stdin.take().unwrap();
    writeln!(input, "{password}").unwrap();
    drop(input);
    assert!(child.wait().unwrap().success());
}

pub(crate) fn connected(broker: &Broker, version: Version, login: Login<'_>) -> Client {
    let mut client = Client::tcp(broker.mqtt, version);
    assert_eq!(client.login(login).reason, ReasonCode::Success);
    client
}

pub(crate) fn topics(messages: Vec<(String, String)>) -> Vec<String> {
    messages.into_iter().map(|(topic, _)| topic).collect()
}

/// Waits until the log contains `text` `times` times.
fn wait_for_log(broker: &Broker, text: &str, times: usize) {
    let deadline = Instant::now() + WAIT;
    while broker.log().matches(text).count() < times {
        assert!(Instant::now() < deadline, "{text} in {}", broker.log());
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// The response information in the CONNACK; `asks` is the request for it in the CONNECT, if there
/// is one.
fn response_information(
    broker: &Broker,
    is_requested: Option<bool>,
    login: &Login<'_>,
) -> Option<String> {
    let mut packet = login.packet(Version::V5);
    if let Packet::Connect(connect) = &mut packet {
        connect.properties.request_response_information = is_requested;
    }
    let mut client = Client::tcp(broker.mqtt, Version::V5);
    client.send_packet(&packet).unwrap();
    let Received::Packet(packet) = client.receive(WAIT) else {
        panic!("no answer")
    };
    let Packet::ConnAck(connack) = *packet else {
        panic!("{packet:?}")
    };
    assert_eq!(connack.reason, ReasonCode::Success);
    let information = connack.properties.response_information;
    information.map(|text| text.as_str().to_owned())
}

/// Proves [MQTT-3.1.2-28].
#[test]
fn response_information_is_sent_only_on_request_and_names_a_topic_the_client_may_use() {
    let files = Files::new();
    let rules = "[[rule]]\nusers = [\"anna\"]\nsubscribe = [\"response/%c/#\"]\n\
                 [[rule]]\nusers = [\"bert\"]\npublish = [\"response/#\"]";
    let broker = files.broker(rules, "");
    let (anna, bert) = (
        Login::with("asks", "anna", "pa"),
        Login::with("answers", "bert", "pb"),
    );
    assert_eq!(response_information(&broker, None, &anna), None);
    assert_eq!(response_information(&broker, Some(false), &anna), None);
    let topic = response_information(&broker, Some(true), &anna);
    assert_eq!(topic.as_deref(), Some("response/asks"));
    assert_eq!(
        response_information(&broker, Some(true), &bert),
        None,
        "he may subscribe nowhere"
    );
    let topic = format!("{}/1", topic.unwrap());
    let mut requester = connected(&broker, Version::V5, anna);
    assert_eq!(
        requester.subscribe(&[&topic], QoS::AtLeastOnce),
        [ReasonCode::GrantedQoS1]
    );
    let mut answers = connected(&broker, Version::V5, bert);
    answers.publish(&topic, "yes", QoS::AtLeastOnce);
    assert_eq!(requester.messages_until(1), [(topic, "yes".to_owned())]);
}

#[test]
fn a_forbidden_publication_is_not_delivered_and_a_5_0_client_gets_the_reason() {
    let files = Files::new();
    let rules = "[[rule]]\nusers = [\"anna\"]\npublish = [\"open/%c/#\"]\n[[rule]]\nusers = [\"bert\"]\nsubscribe = [\"#\"]";
    let broker = files.broker(rules, "");
    let mut reader = connected(&broker, Version::V5, Login::with("reader", "bert", "pb"));
    assert_eq!(
        reader.subscribe(&["#"], QoS::AtLeastOnce),
        [ReasonCode::GrantedQoS1]
    );
    let mut v5 = connected(&broker, Version::V5, Login::with("a5", "anna", "pa"));
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        assert_eq!(v5.publish("secret/x", "", qos), ReasonCode::NotAuthorized);
        assert_eq!(
            v5.publish("open/other/x", "", qos),
            ReasonCode::NotAuthorized
        );
        assert_eq!(
            v5.publish("geo/hel/x/position", "", qos),
            ReasonCode::NotAuthorized
        );
    }
    v5.send("secret/y", "").unwrap();
    assert_eq!(
        v5.publish("open/a5/x", "", QoS::AtLeastOnce),
        ReasonCode::Success
    );
    // 3.1.1 has no reason codes: the message is acknowledged and dropped, as by mosquitto.
    let mut v3 = connected(&broker, Version::V311, Login::with("a3", "anna", "pa"));
    assert_eq!(
        v3.publish("secret/z", "", QoS::AtLeastOnce),
        ReasonCode::Success
    );
    assert_eq!(
        v3.publish("open/a3/x", "", QoS::AtLeastOnce),
        ReasonCode::Success
    );
    assert_eq!(
        topics(reader.messages_at_least(2, SILENCE)),
        ["open/a5/x", "open/a3/x"]
    );
}

#[test]
fn s22_each_filter_is_checked_separately_and_without_its_share_prefix() {
    let files = Files::new();
    let broker = files.broker("[[rule]]\nsubscribe = [\"a/+\", \"b/#\"]", "");
    let asked = [
        "a/x",
        "+/attrs",
        "$share/g/secret/#",
        "+/#",
        "#",
        "a/#",
        "$share/g/b/x",
        "b/+/y",
        "$SYS/#",
    ];
    let (no, yes) = (ReasonCode::NotAuthorized, ReasonCode::GrantedQoS1);
    let mut v5 = connected(&broker, Version::V5, Login::with("c5", "anna", "pa"));
    let answers = v5.subscribe(&asked, QoS::AtLeastOnce);
    assert_eq!(answers, [yes, no, no, no, no, no, yes, yes, no]);
    let mut v3 = connected(&broker, Version::V311, Login::with("c3", "anna", "pa"));
    let answers = v3.subscribe(&asked[..2], QoS::AtLeastOnce);
    assert_eq!(answers, [yes, ReasonCode::UnspecifiedError]);
}

#[test]
fn s23_an_id_with_wildcards_is_no_wildcard() {
    let files = Files::new();
    let rules =
        "[[rule]]\nusers = [\"anna\"]\nsubscribe = [\"dev/%c/#\"]\npublish = [\"dev/%c/#\"]";
    let broker = files.broker(rules, "");
    for id in ["#", "+", "a/b", ".*"] {
        let mut strange = connected(&broker, Version::V5, Login::with(id, "anna", "pa"));
        let asked = ["dev/#", "dev/+/x", "dev/victim/x"];
        assert_eq!(
            strange.subscribe(&asked, QoS::AtMostOnce),
            [ReasonCode::NotAuthorized; 3],
            "{id}"
        );
        assert_eq!(
            strange.publish("dev/victim/x", "", QoS::AtLeastOnce),
            ReasonCode::NotAuthorized
        );
    }
    let mut plain = connected(&broker, Version::V5, Login::with("victim", "anna", "pa"));
    assert_eq!(
        plain.subscribe(&["dev/victim/#"], QoS::AtMostOnce),
        [ReasonCode::Success]
    );
}

#[test]
fn s24_a_broken_file_is_refused_at_the_start_and_changes_nothing_later() {
    let files = Files::new();
    let broker = files.broker("[[rule]]\nsubscribe = [\"a\"]", "");
    let mut client = connected(&broker, Version::V5, Login::with("c", "anna", "pa"));
    let mut answers = |filter| client.subscribe(&[filter], QoS::AtMostOnce)[0];
    assert_eq!(
        (answers("a"), answers("b")),
        (ReasonCode::Success, ReasonCode::NotAuthorized)
    );
    files.write("acl.toml", "[[rule]]\nsubscribe = [\"a\", \"b/#/c\"]");
    wait_for_log(&broker, "rule[0].subscribe[1]", 1);
    assert!(broker.log().contains("keeping the previous version"));
    assert_eq!(
        (answers("a"), answers("b")),
        (ReasonCode::Success, ReasonCode::NotAuthorized)
    );
    let reloads = broker.log().matches("Reloaded").count();
    files.write("acl.toml", "");
    wait_for_log(&broker, "no client may publish or subscribe", 1);
    // The node writes that warning before the rules are in force.
    wait_for_log(&broker, "Reloaded", reloads + 1);
    assert_eq!(
        (answers("a"), answers("b")),
        (ReasonCode::NotAuthorized, ReasonCode::NotAuthorized)
    );

    let config = files.write(
        "meridian.toml",
        "[auth]\nacl_file = \"broken.toml\"\n[node]\ndata_dir = \"unused\"",
    );
    files.write("broken.toml", "[[rule]]\npublishes = [\"a\"]");
    let refused = Command::new(env!("CARGO_BIN_EXE_meridian"))
        .args(["serve", "-c"])
        .arg(config)
        .output()
        .unwrap();
    assert_eq!(refused.status.code(), Some(1));
    let stderr = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(
        stderr.contains("auth.acl_file") && stderr.contains("publishes"),
        "{stderr}"
    );
}

#[test]
fn s25_an_empty_password_opens_nothing() {
    let files = Files::new();
    let broker = files.broker("", "");
    for (user, password) in [
        ("anna", ""),
        ("", ""),
        ("admin", "public"),
        ("nobody", "pa"),
    ] {
        let refused = Client::tcp(broker.mqtt, Version::V5).login(Login::with("x", user, password));
        assert_eq!(refused.reason, ReasonCode::BadUserNameOrPassword, "{user}");
    }
}

#[test]
fn a_real_client_is_held_to_the_same_rules() {
    let files = Files::new();
    let broker = files.broker(
        "[[rule]]\nusers = [\"anna\"]\nsubscribe = [\"open/#\"]\npublish = [\"open/#\"]",
        "",
    );
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let answers = runtime.block_on(async {
        use rumqttc::v5::mqttbytes::QoS;
        use rumqttc::v5::mqttbytes::v5::{Packet, PubAckReason, SubscribeReasonCode};
        use rumqttc::v5::{AsyncClient, Event, MqttOptions};
        let mut options = MqttOptions::new("real", "127.0.0.1", broker.mqtt);
        options.set_credentials("anna", "pa");
        let (client, mut events) = AsyncClient::new(options, 10);
        client.subscribe("open/#", QoS::AtLeastOnce).await.unwrap();
        client.subscribe("#", QoS::AtLeastOnce).await.unwrap();
        client
            .publish("secret", QoS::AtLeastOnce, false, "x")
            .await
            .unwrap();
        let (mut granted, mut refused, mut published) = (false, false, None);
        let all = async {
            while !(granted && refused && published.is_some()) {
                match events.poll().await.unwrap() {
                    Event::Incoming(Packet::SubAck(ack)) => {
                        granted |=
                            matches!(ack.return_codes[..], [SubscribeReasonCode::Success(_)]);
                        refused |= ack.return_codes == [SubscribeReasonCode::NotAuthorized];
                    }
                    Event::Incoming(Packet::PubAck(ack)) => {
                        published = Some(ack.reason == PubAckReason::NotAuthorized)
                    }
                    _ => {}
                }
            }
        };
        tokio::time::timeout(WAIT, all)
            .await
            .expect("three answers come");
        published
    });
    assert_eq!(answers, Some(true));
}
