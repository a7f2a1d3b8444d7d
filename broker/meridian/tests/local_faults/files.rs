//! Files of users and rules that are empty, cut off or wrong.

use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;

use super::{status, wait_for_problems};
use crate::security::access::{Files, connected};
use crate::support::Broker;
use crate::support::client::{Client, Login};

fn login(node: &Broker) -> ReasonCode {
    let mut client = Client::tcp(node.mqtt, Version::V5);
    client.login(Login::with("another", "anna", "pa")).reason
}

#[test]
fn an_empty_or_wrong_users_file_keeps_the_users_and_is_in_the_status_until_it_is_corrected() {
    let files = Files::new();
    let users = files.users(&[("anna", "pa")]);
    let right = std::fs::read_to_string(&users).unwrap();
    let node = Broker::start(&format!("[auth]\nusers_file = {users:?}\n"));
    let mut client = connected(&node, Version::V5, Login::with("c", "anna", "pa"));
    for (wrong, reason) in [("", "users.toml is empty"), (&right[..40], "line 2")] {
        files.write("users.toml", wrong);
        node.until(reason, || status(&node).contains(reason));
        assert!(status(&node).contains("! node 1: could not reload the users"));
        assert_eq!(login(&node), ReasonCode::Success);
        assert!(!client.publish("t", "x", QoS::AtLeastOnce).is_error());
    }
    let problems = &node.get("nodes")["data"][0]["problems"];
    assert_eq!(problems[0]["code"], "file_refused", "{problems}");
    assert_eq!(node.log().matches("This node has a problem").count(), 1);
    // The configuration is refused, too, because it names the file. It does not change later.
    node.reload();
    wait_for_problems(&node, "file_refused", 2);
    files.write("users.toml", "[users]\n");
    wait_for_problems(&node, "file_refused", 0);
    assert!(!status(&node).contains("could not reload"));
    assert!(login(&node).is_error(), "all users were removed on purpose");
}

#[test]
fn rules_that_are_cut_off_are_refused_and_empty_ones_are_in_the_status() {
    let rules = "[[rule]]\npublish = [\"#\"]\n# No client writes here.\n\
                 [[rule]]\neffect = \"deny\"\npublish = [\"secret\"]\n";
    let files = Files::new();
    let acl = files.write("acl.toml", rules);
    let node = Broker::start(&format!("[auth]\nacl_file = {acl:?}\n"));
    let mut client = connected(&node, Version::V5, Login::new("c"));
    let mut is_allowed = |topic| !client.publish(topic, "x", QoS::AtLeastOnce).is_error();
    files.write("acl.toml", &rules[..rules.find(" writes").unwrap()]);
    wait_for_problems(&node, "file_refused", 1);
    assert!(status(&node).contains("cut off within line 3"));
    assert!(is_allowed("open") && !is_allowed("secret"));
    files.write("acl.toml", "");
    wait_for_problems(&node, "no_access_rules", 1);
    assert!(status(&node).contains("acl.toml has no rules any more"));
    files.write("acl.toml", rules);
    wait_for_problems(&node, "no_access_rules", 0);
    wait_for_problems(&node, "file_refused", 0);
}
