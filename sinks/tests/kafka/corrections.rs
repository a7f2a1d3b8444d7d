//! Corrections and figures as records.

use meridian_sinks::kafka::ValueFormat;
use meridian_sinks::{Content, Sink as _};
use prost::Message as _;

use super::reader::{read, topics};
use super::{cursors, opened, options, shared, sink, transactional};
use crate::support::corrections::{json_of, one_of_each};

#[tokio::test(flavor = "multi_thread")]
async fn corrections_and_figures_have_topics_of_their_own_in_both_formats() {
    let kafka = shared();
    let batch = one_of_each();
    let mut in_protobuf = options(&kafka, "revised-protobuf");
    in_protobuf.format = ValueFormat::Protobuf;
    for mut options in [transactional(&kafka, "revised-json"), in_protobuf] {
        (options.takes_corrections, options.takes_figures) = (true, true);
        options.timeout = std::time::Duration::from_secs(60);
        options.topic("{region}").unwrap();
        let (prefix, format) = (options.topic_prefix.clone(), options.format);
        let mut sink = sink(options);
        opened(&mut sink).await;
        sink.write_records(&batch, &cursors(6)).await.unwrap();
        let mut records = read(&kafka, &[format!("{prefix}corrections")]);
        assert_eq!(records.len(), 1);
        records.extend(read(&kafka, &[format!("{prefix}figures")]));
        records.sort_by_key(|record| record.header("offset").to_owned());
        let keys: Vec<&str> = records.iter().map(|record| &*record.key).collect();
        assert_eq!(keys, ["truck-2", "truck-2", "depot-3"]);
        for (found, sent) in records.iter().zip(&batch) {
            let (schema, protobuf) = match &sent.content {
                Content::Correction(of) => ("meridian.correction.v1", of.encode_to_vec()),
                Content::Figures(of) => ("meridian.figures.v1", of.encode_to_vec()),
                other => panic!("{other:?} was not sent"),
            };
            assert_eq!(found.header("schema"), schema);
            assert_eq!(found.header("event-id"), format!("s-{}", sent.offset));
            assert_eq!(found.time, format!("CreateTime:{}", sent.at_ms));
            match format {
                ValueFormat::Json => assert_eq!(found.value, json_of(sent)),
                ValueFormat::Protobuf => {
                    assert_eq!(found.value, String::from_utf8_lossy(&protobuf))
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_selected_kind_gets_a_topic() {
    let kafka = shared();
    let mut options = options(&kafka, "only-figures");
    options.takes_figures = true;
    opened(&mut sink(options)).await;
    let expected = ["alerts", "cursors", "figures", "positions"];
    let expected = expected.map(|name| format!("only-figures.{name}"));
    assert_eq!(topics(&kafka, "only-figures."), expected);
}
