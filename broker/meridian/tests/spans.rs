//! Traces of publications, as a receiver of OpenTelemetry gets them.

mod failures;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use meridian_mqtt::packet::{MessageProperties, Packet, PublishProperties, QoS, Version};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::text::Text;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message as _;

use crate::support::client::{Client, Login, Received, WAIT, publication};
use crate::support::{Broker, http_server};

const TRACE: u128 = 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736;
const CLIENT_SPAN: u64 = 0x00f0_67aa_0ba9_02b7;

type Spans = Arc<Mutex<Vec<Span>>>;

/// Listens for OTLP over HTTP. Ends with the test's process.
fn receiver() -> (u16, Spans) {
    let spans = Spans::default();
    let received = Arc::clone(&spans);
    let port = http_server::serve(move |request| {
        received.lock().unwrap().extend(spans_in(&request.body));
        ("200 OK", Vec::new())
    });
    (port, spans)
}

fn spans_in(body: &[u8]) -> Vec<Span> {
    let request = ExportTraceServiceRequest::decode(body).unwrap();
    let scopes = request.resource_spans.into_iter();
    let scopes = scopes.flat_map(|resource| resource.scope_spans);
    scopes.flat_map(|scope| scope.spans).collect()
}

#[test]
fn the_trace_of_a_client_goes_on_from_the_socket_to_the_sink() {
    let (port, spans) = receiver();
    let broker = Broker::start(&format!(
        "[tracing]\nendpoint = \"http://127.0.0.1:{port}\"\nratio = 1\n[sharding]\nregions = [\"hel\"]\n\
         [sinks.audit]\ntype = \"file\"\npath = \"events.ndjson\"\n"
    ));
    let mut viewer = Client::tcp(broker.mqtt, Version::V5);
    viewer.login(Login::new("viewer"));
    viewer.subscribe(&["gps/#"], QoS::AtMostOnce);
    let mut truck = Client::tcp(broker.mqtt, Version::V5);
    truck.login(Login::new("truck"));
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let payload = format!(r#"{{"ts":{},"lat":60.17,"lon":24.94}}"#, now.as_secs());
    let topic = "gps/hel/truck/position";
    let mut packet = publication(topic, &payload, QoS::AtLeastOnce, 1);
    if let Packet::Publish(publish) = &mut packet {
        let parent = format!("00-{TRACE:032x}-{CLIENT_SPAN:016x}-01");
        let text = |text: &str| Text::try_from(text).unwrap();
        publish.properties = PublishProperties(Some(Box::new(MessageProperties {
            user: vec![(text("traceparent"), text(&parent))],
            ..MessageProperties::default()
        })));
    }
    truck.send_packet(&packet).unwrap();
    let Received::Packet(answer) = truck.receive(WAIT) else {
        panic!("no answer");
    };
    assert!(
        matches!(&*answer, Packet::PubAck(ack) if ack.reason == ReasonCode::Success),
        "{answer:?}"
    );
    let wanted = [
        "apply",
        "deliver",
        "flush",
        "judge",
        "propose",
        "receive",
        "sink write",
    ];
    let deadline = Instant::now() + 2 * WAIT;
    let of_client = loop {
        let mut known = spans.lock().unwrap().clone();
        known.retain(|span| span.trace_id == TRACE.to_be_bytes());
        let names: BTreeSet<String> = known.iter().map(|span| span.name.clone()).collect();
        if names.iter().eq(&wanted) {
            break known;
        }
        assert!(Instant::now() < deadline, "{names:?} {}", broker.log());
        std::thread::sleep(Duration::from_millis(50));
    };
    let receipts: Vec<&Span> = (of_client.iter())
        .filter(|span| span.name == "receive")
        .collect();
    let [receipt] = &receipts[..] else {
        panic!("{receipts:?}");
    };
    assert_eq!(receipt.parent_span_id, CLIENT_SPAN.to_be_bytes());
    for span in of_client.iter().filter(|span| span.name != "receive") {
        assert_eq!(span.parent_span_id, receipt.span_id, "{span:?}");
    }
}
