//! The configuration as operators see it.

use super::*;

fn shown(text: &str) -> Value {
    load(text, &[]).unwrap().shown(NodeId(7))
}

/// Asserts that `found` has all members of `expected`, with their values.
fn assert_has(found: &Value, expected: &Value, path: &str) {
    let Some(members) = expected.as_object() else {
        return assert_eq!(found, expected, "{path}");
    };
    for (name, expected) in members {
        let path = format!("{path}.{name}");
        let found = found.get(name).unwrap_or_else(|| panic!("no {path}"));
        assert_has(found, expected, &path);
    }
}

#[test]
fn the_members_of_release_0_2_keep_their_names_and_units() {
    let expected = json!({
        "node": { "id": 7, "data_dir": "./meridian-data", "zone": null, "standby": false },
        "sharding": { "roots": ["gps", "geo", "cmd"], "regions": [], "default_shards": 4 },
        "auth": {
            "allow_anonymous": true, "users": null, "acl_file": null, "api_token": null,
            "http": null,
        },
        "limits": {
            "max_packet": 1_048_576, "max_inflight": 32, "receive_maximum": 1000,
            "max_queued": 1000, "max_connections": null,
        },
        "durability": { "fsync": true, "min_free": null },
        "geo": {
            "min_distance_m": 50.0, "max_silence_s": 300.0, "max_speed_mps": 100.0,
            "max_future_s": 120.0, "offline_grace_s": 30.0, "offline_after_s": 3600.0,
            "inactive_after_s": 86_400.0, "proximity_m": null, "device_scope": "cluster",
            "speed_limit_mps": null, "speed_limit_after_s": 0.0, "low_battery_pct": null,
            "ignition_alerts": false,
        },
        "tracing": { "endpoint": null, "ratio": 0.01 },
        "backup": null, "sinks": [], "warnings": [],
    });
    assert_has(&shown(""), &expected, "");
    let text = "[auth]\napi_token = \"t\"\n\
        [auth.http]\nurl = \"http://127.0.0.1:1?k=v\"\nheaders.X-Key = \"v\"\n\
        [backup]\npath = \"/b\"\n[tracing]\nendpoint = \"http://127.0.0.1:2\"\n\
        [geo]\nlow_battery = 20\n[sinks.lake]\ntype = \"file\"\npath = \"/f\"";
    let expected = json!({
        "auth": { "api_token": "***", "http": {
            "url": "http://127.0.0.1:1/", "ca": null, "timeout_s": 5.0, "max_calls": 64,
            "headers": { "x-key": "***" },
        } },
        "backup": {
            "path": "/b", "every_s": 86_400.0, "keep_s": 2_592_000.0, "key_file": null,
            "log_every_s": 5.0,
        },
        "tracing": { "endpoint": "http://127.0.0.1:2/v1/traces" },
        "geo": { "low_battery_pct": 20 },
        "sinks": ["lake"],
    });
    assert_has(&shown(text), &expected, "");
}

#[test]
fn each_key_is_shown_in_its_section() {
    let shown = shown(keys::EVERYTHING);
    for key in keys::all_keys().into_keys() {
        let pointer = format!("/{key}").replace('.', "/");
        let pointer = pointer.replace("/sinks/", "/sink_keys/");
        let is_shown = |unit| shown.pointer(&format!("{pointer}{unit}")).is_some();
        let units = ["", "_s", "_m", "_mps", "_pct", "_per_s", "_per_min"];
        assert!(units.into_iter().any(is_shown), "{key}");
    }
    let expected = json!({
        "limits": { "connect_timeout_s": 10.0, "device_rate_per_s": 100, "publish_rate_per_s": null },
        "listeners": { "tls": { "bind": "127.0.0.1:8883", "min_version": "1.3" } },
        "sink_keys": { "w": { "type": "webhook", "batch_max": 100, "timeout_s": 30.0 } },
    });
    assert_has(&shown, &expected, "");
}

/// Attack S42.
#[test]
fn no_secret_is_shown() {
    let text = r#"
        [cluster]
        join_token = "hunter2"
        [auth]
        api_token = "hunter2"
        jwt_issuer = "https://id.example"
        jwt_keys_url = "https://id.example/keys?key=hunter2"
        [auth.http]
        url = "http://127.0.0.1:1/?key=hunter2"
        headers.authorization = "hunter2"
        [tracing]
        endpoint = "http://127.0.0.1:2/traces?key=hunter2"
        headers.x-key = "hunter2"
        [backup]
        path = "s3://fleet/backups"
        access_key_id = "hunter2"
        secret_access_key = "hunter2"
        session_token = "hunter2"
        [bridges.old]
        url = "mqtts://hunter2.example"
        topics_in = ["gps/#"]
        [sinks.bucket]
        type = "file"
        path = "s3://fleet/events"
        access_key_id = "hunter2"
        secret_access_key = "hunter2"
        session_token = "hunter2"
        [sinks.hook]
        type = "webhook"
        url = "https://hooks.example/hunter2"
        secret = "hunter2"
        [sinks.history]
        type = "timescale"
        url = "postgres://m:hunter2@127.0.0.1/m"
        [sinks.plain]
        type = "kafka"
        bootstrap_servers = "127.0.0.1:9092"
        properties = { "sasl.password" = "hunter2" }
        [sinks.oauth]
        type = "kafka"
        bootstrap_servers = "127.0.0.1:9092"
        oauth.token_url = "https://id.example/token?key=hunter2"
        oauth.client_id = "meridian"
        oauth.client_secret = "hunter2"
        oauth.extensions.key = "hunter2"
        [sinks.aws]
        type = "kafka"
        bootstrap_servers = "127.0.0.1:9092"
        aws = { region = "eu-north-1", access_key_id = "hunter2", secret_access_key = "hunter2" }
    "#;
    let shown = shown(text);
    assert_eq!(shown["sink_keys"]["hook"]["secret"], "***");
    assert!(!shown.to_string().contains("hunter2"), "{shown:#}");
}
