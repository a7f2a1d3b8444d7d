use super::*;

fn subject(last: u8, client_id: &'static str) -> TracedClient<'static> {
    TracedClient {
        address: ([192, 0, 2, last], 4000).into(),
        client_id,
        user: "",
    }
}

fn of_client(client_id: &str) -> TraceFilter {
    TraceFilter {
        client_id: Some(client_id.to_owned()),
        ..TraceFilter::default()
    }
}

/// The details of the lines in an answer.
fn details(answer: &Value) -> Vec<&str> {
    let lines = answer["lines"].as_array().unwrap().iter();
    lines.map(|line| line["detail"].as_str().unwrap()).collect()
}

#[test]
fn a_trace_has_the_actions_of_its_client_and_handshakes_from_the_same_address() {
    let traces = ClientTraces::default();
    let note = |subject, detail: &str| traces.note(subject, "test", || detail.to_owned());
    traces.note(subject(1, "truck"), "test", || {
        unreachable!("no trace is running")
    });
    traces.read(7, of_client("truck"), 0).unwrap();
    note(subject(1, ""), "unknown yet");
    note(subject(1, "truck"), "first");
    note(subject(1, "bus"), "another client");
    note(subject(1, ""), "handshake");
    let answer = traces.read(7, of_client("truck"), 0).unwrap();
    assert_eq!(details(&answer), ["first", "handshake"]);
    // The answer was lost: the lines come again.
    assert_eq!(answer, traces.read(7, of_client("truck"), 0).unwrap());
    let last = answer["last"].as_u64().unwrap();
    let answer = traces.read(7, of_client("truck"), last).unwrap();
    assert_eq!(details(&answer), [""; 0]);
    traces.stop(7);
    assert!(!traces.is_on());
}

#[test]
fn a_trace_that_is_not_read_keeps_the_newest_lines_and_the_number_of_traces_is_limited() {
    let traces = ClientTraces::default();
    traces.read(0, of_client("c"), 0).unwrap();
    for number in 0..1010 {
        traces.note(subject(1, "c"), "test", || number.to_string());
    }
    let answer = traces.read(0, of_client("c"), 0).unwrap();
    assert_eq!(details(&answer).first(), Some(&"10"));
    assert_eq!(answer["left_out"], 10);
    for id in 1..8 {
        traces.read(id, of_client("c"), 0).unwrap();
    }
    assert_eq!(traces.read(8, of_client("c"), 0), Err(TooManyTraces));
}

#[test]
fn refused_connections_are_remembered_once_for_each_cause() {
    let traces = ClientTraces::default();
    for _ in 0..3 {
        traces.refused(subject(1, "truck"), "tls", "wrong password");
    }
    traces.refused(subject(1, ""), "tls", "no certificate");
    traces.refused(subject(2, ""), "tls", "no certificate");
    traces.ended(subject(1, "truck"), "tls", "keep alive timeout");
    let address: IpAddr = [192, 0, 2, 1].into();
    let past = traces.past_of(&HashSet::from(["truck"]), &[address]);
    let causes: Vec<_> = (past.refused.iter())
        .map(|refused| (refused.cause.as_str(), refused.times))
        .collect();
    assert_eq!(causes, [("wrong password", 3), ("no certificate", 1)]);
    assert_eq!(past.ended.len(), 1);
}

#[test]
fn a_long_name_is_cut_in_the_log() {
    assert_eq!(short_name("truck 7"), "truck 7");
    let long = short_name(&"ä".repeat(5000));
    assert_eq!(long.chars().count(), NAME_CHARS_MAX + 1);
}
