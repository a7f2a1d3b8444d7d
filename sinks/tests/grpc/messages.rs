//! Messages of clients, corrections and figures for a receiver of the operator.

use meridian_sinks::{Content, Sink as _, SinkError};

use super::example::Example;
use super::{Behaviour, Receiver, cursors, offsets, options, sink};
use crate::support::corrections::one_of_each;
use crate::support::mixed;

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_gets_messages_between_the_events_only_if_it_takes_them() {
    let (receiver, folder) = (
        Receiver::start(Behaviour::default()),
        tempfile::tempdir().unwrap(),
    );
    let mut sink = sink(options(&receiver.url()), folder.path());
    let shards = ["s".to_owned()];
    sink.open(&shards).await.unwrap();
    let batch = mixed("s", 0, 9);
    let refused = sink.write_records(&batch, &cursors(9)).await;
    let Err(SinkError::Blocked(error)) = refused else {
        panic!("the receiver would have lost the messages: {refused:?}")
    };
    assert!(error.contains("takes_messages"), "{error}");
    assert!(receiver.disk().writes.is_empty());

    receiver.disk().behaviour.takes_messages = true;
    sink.open(&shards).await.unwrap();
    sink.write_records(&batch, &cursors(9)).await.unwrap();
    assert_eq!(offsets(&receiver, "s"), (0..9).collect::<Vec<u64>>());
    let sent = receiver.disk().writes[0].events.clone();
    for (record, sent) in batch.iter().zip(sent) {
        match &record.content {
            Content::Message(message) => {
                assert_eq!((sent.body, sent.message.as_deref()), (None, Some(message)));
            }
            _ => assert!(sent.body.is_some() && sent.message.is_none()),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_example_in_python_stores_messages() {
    let folder = tempfile::tempdir().unwrap();
    let example = tokio::task::block_in_place(Example::start);
    let url = format!("http://127.0.0.1:{}", example.port);
    let mut sink = sink(options(&url), folder.path());
    sink.open(&["s".to_owned()]).await.unwrap();
    let batch = mixed("s", 0, 2);
    sink.write_records(&batch, &cursors(2)).await.unwrap();
    let rows = tokio::task::block_in_place(|| example.rows("s"));
    let row = |offset, kind: &str| (offset, kind.to_owned(), format!("truck-{offset}"));
    assert_eq!(rows, [row(0, "message"), row(1, "position")]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_example_in_python_stores_corrections_and_figures() {
    let folder = tempfile::tempdir().unwrap();
    let example = tokio::task::block_in_place(Example::start);
    let url = format!("http://127.0.0.1:{}", example.port);
    let mut options = options(&url);
    options.timeout = std::time::Duration::from_secs(60);
    let mut sink = sink(options, folder.path());
    sink.open(&["s".to_owned()]).await.unwrap();
    sink.write_records(&one_of_each(), &cursors(6))
        .await
        .unwrap();
    let rows = tokio::task::block_in_place(|| example.rows("s"));
    let expected = [
        (3, "correction", "truck-2"),
        (4, "figures", "truck-2"),
        (5, "figures", ""),
    ];
    assert_eq!(
        rows,
        expected.map(|(offset, kind, device)| (offset, kind.to_owned(), device.to_owned()))
    );
}
