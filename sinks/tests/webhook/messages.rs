//! Messages of clients, corrections and figures in requests.

use std::sync::Arc;

use meridian_sinks::webhook::{WebhookOptions, WebhookSink};
use meridian_sinks::{DeadLetters, Sink as _};
use serde_json::{Value, json};

use super::{HttpServer, cursors, ok, sink};
use crate::support::corrections::one_of_each;
use crate::support::{CursorsInFile, TS_MS, logged, message, mixed};

#[tokio::test]
async fn messages_are_in_the_request_between_the_events() {
    let (server, folder) = (HttpServer::start(ok), tempfile::tempdir().unwrap());
    let mut sink = sink(&server.url(), folder.path());
    sink.open(&[]).await.unwrap();
    let mut batch = mixed("s", 0, 3);
    batch.push(logged(message("s", 3, b"\xff")));
    sink.write_records(&batch, &cursors(4)).await.unwrap();
    let [request] = &server.requests()[..] else {
        panic!("one batch is one request")
    };
    assert_eq!(request.ids(), ["s-0", "s-1", "s-2", "s-3"]);
    let body: Value = serde_json::from_str(&request.body).unwrap();
    assert_eq!(
        body["events"][2],
        json!({
            "schema": "meridian.message.v1", "event_id": "s-2", "topic": "can/us-east/truck-2/engine",
            "payload_json": { "rpm": 2 }, "qos": 1, "retain": false, "content_type": "application/json",
            "response_topic": "cmd/us-east/answers", "correlation_data_base64": "cXVlc3Rpb24=",
            "user_properties": [{ "name": "unit", "value": "rpm" }], "client_id": "client-truck-2",
            "username": "fleet", "region": "us-east", "device": "truck-2", "shard": "s", "offset": 2,
            "received_ts": TS_MS + 2,
        })
    );
    assert_eq!(body["events"][3]["payload_base64"], "/w==");
}

#[tokio::test]
async fn refused_corrections_and_figures_are_dead_letters_that_can_be_erased_by_device() {
    let folder = tempfile::tempdir().unwrap();
    let server = HttpServer::start(|_, _| Some("400 Bad Request".into()));
    let options = WebhookOptions::new(&server.url(), None, None).unwrap();
    let stored = Arc::new(CursorsInFile(folder.path().join("hook.cursors")));
    let path = folder.path().join("dead.ndjson");
    let mut sink = WebhookSink::new(options, stored, DeadLetters::new(&path));
    sink.open(&[]).await.unwrap();
    for record in one_of_each() {
        let next = cursors(record.offset + 1);
        let written = sink.write_records(&[record], &next).await.unwrap();
        assert_eq!(written.dead_letters, 1);
    }
    let is_truck = |region: &str, device: &str| (region, device) == ("us-east", "truck-2");
    assert_eq!(
        meridian_files::dead_letters::erase(&path, is_truck).unwrap(),
        2
    );
    let left: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    assert_eq!(left["event"]["fence_id"], "depot-3");
}
