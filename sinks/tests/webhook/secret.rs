//! The secret in a file, which changes while the sink runs.

use std::sync::Arc;

use meridian_sinks::webhook::{WebhookOptions, WebhookSink};
use meridian_sinks::{ConfiguredSecret, DeadLetters, Sink as _, SinkError};
use ring::hmac;

use super::{HttpServer, Request, cursors, ok};
use crate::support::{CursorsInFile, records};

fn is_signed(request: &Request, secret: &str) -> bool {
    let signature = request.header("meridian-signature").unwrap();
    let (time, v1) = signature["t=".len()..].split_once(",v1=").unwrap();
    let byte = |at| u8::from_str_radix(&v1[at..at + 2], 16).unwrap();
    let tag: Vec<u8> = (0..v1.len()).step_by(2).map(byte).collect();
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    hmac::verify(&key, format!("{time}.{}", request.body).as_bytes(), &tag).is_ok()
}

#[tokio::test]
async fn each_request_is_signed_with_the_present_content_of_the_file() {
    let (server, folder) = (HttpServer::start(ok), tempfile::tempdir().unwrap());
    let file = folder.path().join("secret");
    let mut options = WebhookOptions::new(&server.url(), None, None).unwrap();
    options.sign_with(ConfiguredSecret::File(file.clone()));
    let stored = Arc::new(CursorsInFile(folder.path().join("cursors")));
    let dead_letters = DeadLetters::new(folder.path().join("dead"));
    let mut sink = WebhookSink::new(options, stored, dead_letters);
    sink.open(&[]).await.unwrap();
    for (offset, secret) in (0..).zip(["the first one", "the second one"]) {
        std::fs::write(&file, format!("{secret}\n")).unwrap();
        let batch = records("s", offset, offset + 1);
        sink.write(&batch, &cursors(offset + 1)).await.unwrap();
        assert!(is_signed(server.requests().last().unwrap(), secret));
    }
    std::fs::write(&file, "").unwrap();
    let unsigned = sink.write(&records("s", 2, 3), &cursors(3)).await;
    assert!(
        matches!(unsigned, Err(SinkError::Blocked(_))),
        "{unsigned:?}"
    );
    assert_eq!(
        server.requests().len(),
        2,
        "no request leaves without a signature"
    );
}
