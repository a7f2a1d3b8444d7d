//! A client id belongs to the user of its session, and to the users that rules bind it to.

use std::process::{Command, Stdio};

use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;

use super::{Files, REVOKED, SILENCE, connected, topics};
use crate::support::Broker;
use crate::support::client::{Client, Login, WAIT};

#[test]
fn s19_a_stranger_with_a_victims_id_is_refused_and_the_victim_stays() {
    let files = Files::new();
    let mut broker = files.broker(
        "[[rule]]\nsubscribe = [\"#\"]\npublish = [\"#\"]",
        "allow_anonymous = true",
    );
    let mine = Login {
        expiry_s: 600,
        clean: false,
        ..Login::with("truck-7", "anna", "pa")
    };
    let mut victim = connected(&broker, Version::V5, mine);
    victim.subscribe(&["cmd/#"], QoS::AtLeastOnce);
    let strangers = [Login::with("truck-7", "bert", "pb"), Login::new("truck-7")];
    let all_are_refused = |broker: &Broker| {
        for stranger in strangers {
            for clean in [true, false] {
                let refused =
                    Client::tcp(broker.mqtt, Version::V5).login(Login { clean, ..stranger });
                assert_eq!(refused.reason, ReasonCode::NotAuthorized);
            }
        }
    };
    all_are_refused(&broker);
    let mut writer = connected(&broker, Version::V5, Login::with("w", "bert", "pb"));
    writer.publish("cmd/1", "", QoS::AtLeastOnce);
    assert_eq!(topics(victim.messages_at_least(1, SILENCE)), ["cmd/1"]);
    // Also while the victim is offline, and after the broker was killed.
    drop(victim);
    all_are_refused(&broker);
    broker.kill_and_restart();
    all_are_refused(&broker);
    let mut victim = Client::tcp(broker.mqtt, Version::V5);
    assert!(victim.login(mine).session_present);
    // The owner can still take over the session [MQTT-3.1.4-3].
    let _newer = connected(&broker, Version::V5, mine);
    assert_eq!(
        victim.wait_for_disconnect(WAIT),
        Some(Some(ReasonCode::SessionTakenOver))
    );
}

#[test]
fn s19_with_bound_ids_a_client_is_its_user() {
    let files = Files::new();
    let broker = files.broker(
        "[[rule]]\npublish = [\"#\"]",
        "allow_anonymous = true\nbind_client_id = true",
    );
    for (id, login, reason) in [
        ("anna", Some(("anna", "pa")), ReasonCode::Success),
        ("bert", Some(("anna", "pa")), ReasonCode::NotAuthorized),
        ("anna", None, ReasonCode::NotAuthorized),
    ] {
        let login = Login {
            user: login,
            ..Login::new(id)
        };
        assert_eq!(
            Client::tcp(broker.mqtt, Version::V5).login(login).reason,
            reason,
            "{id}"
        );
    }
    let assigned = Client::tcp(broker.mqtt, Version::V5).login(Login::with("", "bert", "pb"));
    assert_eq!(
        assigned.properties.assigned_client_id.as_deref(),
        Some("bert")
    );
}

fn end_session(broker: &Broker, id: &str) -> Option<i32> {
    let api = format!("http://127.0.0.1:{}", broker.http);
    let mut kick = Command::new(env!("CARGO_BIN_EXE_meridian"));
    kick.args(["client", "kick", "--end-session", id, "--api", &api]);
    kick.stderr(Stdio::null()).status().unwrap().code()
}

#[test]
fn a_session_under_a_taken_client_id_can_be_ended_and_its_owner_comes_back() {
    let files = Files::new();
    let mut broker = files.broker("[[rule]]\npublish = [\"#\"]\nsubscribe = [\"#\"]", "");
    let login = |user, password| Login {
        clean: false,
        expiry_s: 600,
        ..Login::with("truck-7", user, password)
    };
    for (is_connected, is_restarted) in [(true, false), (false, false), (false, true)] {
        let mut other_client = connected(&broker, Version::V5, login("bert", "pb"));
        other_client.subscribe(&["cmd/#"], QoS::AtLeastOnce);
        if !is_connected {
            drop(other_client);
        }
        if is_restarted {
            broker.kill_and_restart();
        }
        let refused = Client::tcp(broker.mqtt, Version::V5).login(login("anna", "pa"));
        assert_eq!(refused.reason, ReasonCode::NotAuthorized);
        assert_eq!(end_session(&broker, "truck-7"), Some(0));
        let mut owner = Client::tcp(broker.mqtt, Version::V5);
        let connack = owner.login(login("anna", "pa"));
        assert_eq!(
            (connack.reason, connack.session_present),
            (ReasonCode::Success, false)
        );
        drop(owner);
        assert_eq!(end_session(&broker, "truck-7"), Some(0));
    }
    assert_eq!(end_session(&broker, "truck-7"), Some(1), "there is none");
}

#[test]
fn a_client_id_that_a_rule_binds_is_refused_to_other_users() {
    let files = Files::new();
    let rules = |id: &str| {
        format!(
            "[[rule]]\npublish = [\"#\"]\n[[rule]]\neffect = \"bind\"\nusers = [\"anna\"]\nclients = [{id:?}, \"%u\"]\n"
        )
    };
    let broker = files.broker(&rules("truck-*"), "allow_anonymous = true");
    let reason = |login: Login<'_>| Client::tcp(broker.mqtt, Version::V5).login(login).reason;
    for id in ["truck-7", "anna", ""] {
        assert_eq!(
            reason(Login::with(id, "anna", "pa")),
            ReasonCode::Success,
            "{id}"
        );
    }
    for login in [
        Login::with("x", "anna", "pa"),
        Login::with("truck-7", "bert", "pb"),
        Login::with("anna", "bert", "pb"),
        Login::new("truck-7"),
    ] {
        assert_eq!(reason(login), ReasonCode::NotAuthorized, "{}", login.id);
    }
    let mut bert = connected(&broker, Version::V5, Login::with("bus-7", "bert", "pb"));
    files.write("acl.toml", &rules("bus-*"));
    assert_eq!(
        bert.wait_for_disconnect(REVOKED),
        Some(Some(ReasonCode::NotAuthorized))
    );
}
