//! Commands that change or show users, fences and the cluster.

use serde_json::{Value, json};

use super::{api, port, run, run_with, text};
use crate::support::Broker;

#[test]
fn a_password_is_taken_from_standard_input_and_an_empty_one_refused() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("users.toml");
    let file = file.to_str().unwrap();
    let add = |input: &[u8]| run_with(&["user", "add", "ann", "--file", file], input);
    for empty in [&b""[..], b"\n", b"\r\n"] {
        let output = add(empty);
        assert_eq!(output.status.code(), Some(1));
        assert!(text(&output.stderr).contains("an empty password is refused"));
        assert!(!std::path::Path::new(file).exists());
    }
    let output = add(b"s3cret\n");
    assert!(output.status.success());
    assert!(output.stdout.is_empty() && !text(&output.stderr).contains("s3cret"));
    let users = std::fs::read_to_string(file).unwrap();
    assert!(
        users.contains("$argon2id$") && !users.contains("s3cret"),
        "{users}"
    );
    let broker = Broker::start(&format!(
        "[auth]\nallow_anonymous = false\nusers_file = {file:?}\n"
    ));
    let publish = |password| {
        run(&[
            "pub",
            "-p",
            &port(&broker),
            "-u",
            "ann",
            "-P",
            password,
            "-t",
            "a",
            "-n",
        ])
        .status
        .code()
    };
    assert_eq!(
        (publish("s3cret"), publish("S3cret"), publish("")),
        (Some(0), Some(1), Some(1))
    );
}

#[test]
fn fence_put_names_a_mistake_once_and_tells_that_it_replaced_all_fences() {
    let broker = Broker::start("");
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("yard.geojson");
    let fence = |id: &str, properties: Value| {
        json!({ "type": "Feature", "id": id, "properties": properties,
            "geometry": { "type": "Point", "coordinates": [24.94, 60.17] } })
    };
    let fences = [
        fence("yard1", json!({ "radius_m": 50 })),
        fence("yard2", json!({})),
    ];
    let collection = json!({ "type": "FeatureCollection", "features": fences });
    std::fs::write(&file, collection.to_string()).unwrap();
    let file = file.to_str().unwrap();
    let refused = run(&["fence", "put", file, "--api", &api(&broker)]);
    let error = "fence \"yard2\": properties.radius_m is missing: a Point needs a radius in metres";
    assert_eq!(
        text(&refused.stderr),
        format!("meridian: {file}, {error}\n")
    );
    let put = run_with(
        &["fence", "put", "-", "--replace", "--api", &api(&broker)],
        fences[0].to_string().as_bytes(),
    );
    assert_eq!(text(&put.stdout), "1 fence put; all others are removed\n");
}

#[test]
fn the_cluster_its_nodes_and_its_shards_are_shown() {
    let broker = Broker::start("[sharding]\nregions = [\"hel\"]\ndefault_shards = 2\n");
    let show = |arguments: &[&str]| {
        let output = run(&[arguments, &["--api", &api(&broker)]].concat());
        assert!(output.status.success(), "{}", text(&output.stderr));
        text(&output.stdout)
    };
    let status: Value = serde_json::from_str(&show(&["cluster", "status", "--json"])).unwrap();
    assert_eq!(status["nodes"][0]["id"], 1);
    let shards = status["shards"].as_array().unwrap();
    assert_eq!(shards.len(), 3);
    assert!(
        shards
            .iter()
            .all(|shard| shard["leader"] == 1 && shard["applied_index"].is_u64())
    );
    let nodes: Value = serde_json::from_str(&show(&["node", "list", "--json"])).unwrap();
    assert_eq!(nodes["data"].as_array().unwrap().len(), 1);
    let list: Value = serde_json::from_str(&show(&["shard", "list", "--json"])).unwrap();
    assert_eq!(list["data"].as_array().unwrap().len(), 3);
    let shown = show(&["cluster", "status"]);
    let mut lines = shown.lines();
    assert_eq!(lines.next(), Some("1 node, 1 up; 3 shards"), "{shown}");
    assert!(!shown.contains('!'), "nothing is wrong: {shown}");
    let hel = lines.find(|line| line.starts_with("hel "));
    let leader = hel.map(|line| line.split_whitespace().nth(1));
    assert_eq!(leader, Some(Some("1")), "{shown}");
    assert_eq!(show(&["node", "list"]).lines().count(), 2);
    assert_eq!(show(&["shard", "list"]).lines().count(), 4);
    let top = show(&["top", "--once", "--interval", "1"]);
    let first = top.lines().next();
    let expected = "1 node, 1 up; 3 shards; 0 clients connected";
    assert_eq!(first, Some(expected), "{top}");
    assert!(
        top.contains("received/s") && !top.contains('\u{1b}'),
        "{top}"
    );
}
