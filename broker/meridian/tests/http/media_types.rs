//! Answers that depend on the header Accept.

use serde_json::{Value, json};

use super::run;
use crate::support::Broker;

const GRAPHQL: &str = "application/graphql-response+json";
const JSON: &str = "application/json";

#[test]
fn graphql_has_the_media_type_that_the_client_prefers_and_its_statuses() {
    let broker = Broker::start("");
    let (right, unknown, cut_off) = ("{ __typename }", "{ colour }", "{ devices");
    let failing = "{ devices(cursor: \"nonsense\", limit: 0) { data { device } } }";
    let both = format!("{GRAPHQL}; charset=utf-8, {JSON};q=0.9");
    let reluctant = format!("{GRAPHQL};q=0.5, {JSON}");
    for (accept, query, status, kind) in [
        (GRAPHQL, right, 200, GRAPHQL),
        (GRAPHQL, failing, 200, GRAPHQL),
        (GRAPHQL, cut_off, 400, GRAPHQL),
        (&both, unknown, 400, GRAPHQL),
        (&reluctant, unknown, 200, JSON),
        (JSON, unknown, 200, JSON),
        ("*/*", unknown, 200, JSON),
    ] {
        let request = ureq::http::Request::post(broker.api("graphql"))
            .header("Content-Type", JSON)
            .header("Accept", accept);
        let mut answer = run(request.body(json!({ "query": query }).to_string()).unwrap());
        let found = (answer.status().as_u16(), answer.body().mime_type());
        assert_eq!(found, (status, Some(kind)), "{accept}: {query}");
        let result: Value = serde_json::from_reader(answer.body_mut().as_reader()).unwrap();
        assert_eq!(result.get("data").is_some(), status == 200, "{result}");
        assert_eq!(result["errors"].is_array(), query != right, "{result}");
    }
}

#[test]
fn a_browser_is_told_to_come_back_when_the_node_has_too_many_streams() {
    // With so few files, the node has 32 streams.
    let broker = Broker::start_with_files(512, "");
    let open = |accept: &str| {
        let request = ureq::http::Request::get(broker.api("positions/stream?bbox=24,60,25,61"));
        run(request
            .header("Accept", accept)
            .body(String::new())
            .unwrap())
    };
    let streams: Vec<_> = (0..32).map(|_| open("*/*")).collect();
    assert!(streams.iter().all(|stream| stream.status() == 200));
    assert_eq!(open("*/*").status(), 503);
    let mut refused = open("text/event-stream");
    let found = (refused.status().as_u16(), refused.body().mime_type());
    assert_eq!(found, (200, Some("text/event-stream")));
    let events = refused.body_mut().read_to_string().unwrap();
    assert!(
        events.starts_with("retry: 60000\nevent: refused\ndata: "),
        "{events}"
    );
    assert!(events.contains("maximum number of streams"), "{events}");
}
