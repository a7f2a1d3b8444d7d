//! Acknowledged alerts, which all dispatchers see on all nodes.

use serde_json::{Value, json};

use super::circle;
use super::users::{add_user, call, get, password, publish_fix_as, set_role};
use crate::support::{Broker, Cluster};

/// The entries of a list.
fn list(node: &Broker, path: &str, user: &str) -> Vec<Value> {
    let (status, answer) = get(node, path, user);
    assert_eq!(status, 200, "{answer}");
    answer["data"].as_array().unwrap().clone()
}

#[test]
fn an_acknowledged_alert_is_seen_on_all_nodes_until_it_is_opened_again() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("users.toml");
    for name in ["ann", "bob", "eve", "root"] {
        add_user(&file, name);
    }
    let cluster = Cluster::start(3, &format!("[auth]\nusers_file = {file:?}\n"));
    let [first, second, third] = &cluster.nodes[..] else {
        panic!("three nodes");
    };
    // Without a user with a role, the API on loopback is open.
    let fence = circle("yard", 24.94);
    assert_eq!(call(first, "PUT", "fences/yard", "", &fence).0, 201);
    assert_eq!(publish_fix_as(first, "hel", "truck", ""), 204);
    set_role(&file, &["ann", "dispatcher", "--region", "hel"]);
    set_role(&file, &["bob", "viewer"]);
    set_role(&file, &["eve", "dispatcher", "--region", "oulu"]);
    set_role(&file, &["root", "admin"]);
    let [ann, bob, eve, root] = ["ann", "bob", "eve", "root"].map(password);
    cluster.until("the users", |cluster| {
        let knows = |node| get(node, "session", &root).1["user"] == "root";
        cluster.nodes.iter().all(knows)
    });
    let until_open = |count: usize| {
        cluster.until("the open alerts", |cluster| {
            let open = |node| list(node, "alerts?acknowledged=false", &bob).len();
            cluster.nodes.iter().all(|node| open(node) == count)
        });
    };
    until_open(1);
    let alert = list(first, "alerts", &bob).remove(0);
    assert_eq!(alert["acknowledged"], Value::Null);
    let id = alert["event_id"].as_str().unwrap();
    let path = format!("alerts/{id}/acknowledged");
    let change = |node, method, user: &str| call(node, method, &path, user, &Value::Null);

    assert_eq!(change(first, "PUT", &bob).0, 403, "a viewer");
    assert_eq!(change(first, "PUT", &eve).0, 404, "another region");
    assert_eq!(change(first, "DELETE", &ann).0, 404, "it is open");
    let (status, acknowledged) = change(first, "PUT", &ann);
    assert_eq!((status, &acknowledged["by"]), (200, &json!("ann")));
    until_open(0);
    let of_root = change(second, "PUT", &root);
    assert_eq!(of_root, (200, acknowledged.clone()), "the first one counts");
    assert_eq!(list(third, "alerts", &bob)[0]["acknowledged"], acknowledged);
    assert_eq!(list(third, "alerts/acknowledged", &bob)[0]["event_id"], id);
    let after = "alerts/acknowledged?since=1700000000001";
    assert!(list(third, after, &bob).is_empty());
    assert!(list(third, "alerts/acknowledged", &eve).is_empty());
    let query = json!({ "query": "{ alerts { data { acknowledged { by at_ms } } } }" });
    let answer = call(third, "POST", "graphql", &bob, &query).1;
    let shown = &answer["data"]["alerts"]["data"][0]["acknowledged"];
    assert_eq!(*shown, acknowledged, "{answer}");
    let is_recorded = |entry: &Value| {
        entry["action"] == "alert.acknowledge"
            && (&entry["user"], &entry["object"]) == (&json!("ann"), &json!(id))
            && entry["result"] == "done"
    };
    assert!(list(first, "audit", &root).iter().any(is_recorded));

    assert_eq!(change(third, "DELETE", &eve).0, 404, "another region");
    assert_eq!(change(third, "DELETE", &ann).0, 204);
    until_open(1);
}

#[test]
fn the_next_page_of_a_list_begins_behind_an_entry_that_was_removed_meanwhile() {
    let broker = Broker::start("");
    let fence = circle("yard", 24.94);
    assert_eq!(call(&broker, "PUT", "fences/yard", "", &fence).0, 201);
    for device in ["a", "b", "c"] {
        assert_eq!(publish_fix_as(&broker, "hel", device, ""), 204);
    }
    let change = |method: &str, alert: &Value| {
        let id = alert["event_id"].as_str().unwrap();
        let path = format!("alerts/{id}/acknowledged");
        call(&broker, method, &path, "", &Value::Null).0
    };
    for alert in list(&broker, "alerts", "") {
        assert_eq!(change("PUT", &alert), 200);
    }
    let all = list(&broker, "alerts/acknowledged", "");
    assert_eq!(all.len(), 3);
    let (_, first) = get(&broker, "alerts/acknowledged?limit=1", "");
    assert_eq!(first["data"], json!([all[0]]));
    assert_eq!(change("DELETE", &all[0]), 204);
    let cursor = first["meta"]["cursor"].as_str().unwrap();
    let rest = format!("alerts/acknowledged?cursor={cursor}");
    assert_eq!(list(&broker, &rest, ""), all[1..]);
}
