//! `meridian client list` and `show`: the clients of all nodes.

use std::cmp::Reverse;

use serde_json::{Value, json};

use super::CommandResult;
use super::api::{ApiArgs, display, escaped, table};

/// Columns of the list, in their order.
const COLUMNS: [&str; 13] = [
    "client_id",
    "connected",
    "persistent",
    "node",
    "address",
    "protocol",
    "user",
    "subscriptions",
    "queued",
    "lag_s",
    "lost_events",
    "throttled",
    "last_disconnect",
];
/// The same for the sessions that lag.
const LAG_COLUMNS: [&str; 7] = [
    "client_id",
    "connected",
    "node",
    "user",
    "lag_events",
    "lag_s",
    "lost_events",
];

pub(super) fn list(api: &ApiArgs) -> CommandResult {
    let mut answer = api.list("/api/v1/clients?details=true")?;
    if api.json {
        print_stdout!("{answer}");
        return Ok(());
    }
    for client in answer["data"].as_array_mut().into_iter().flatten() {
        client["subscriptions"] = client["subscriptions"]
            .as_array()
            .map_or(0, Vec::len)
            .into();
        client["queued"] = client["queued_messages"].clone();
        let last = &client["last_disconnect"];
        let last = (!last.is_null()).then(|| event(last));
        client["last_disconnect"] = last.into();
    }
    table(&answer, &COLUMNS);
    Ok(())
}

pub(super) fn list_lagging(api: &ApiArgs) -> CommandResult {
    let mut answer = api.list("/api/v1/clients?lagging=true")?;
    if let Some(clients) = answer["data"].as_array_mut() {
        clients.sort_by_key(|client| Reverse(client["lag_s"].as_u64()));
    }
    if api.json {
        print_stdout!("{answer}");
    } else {
        table(&answer, &LAG_COLUMNS);
    }
    Ok(())
}

pub(super) fn show(id: &str, api: &ApiArgs) -> CommandResult {
    let client = api.get(&format!("/api/v1/clients/{}", escaped(id)))?;
    if api.json {
        print_stdout!("{client}");
        return Ok(());
    }
    for (name, value) in facts(&client) {
        print_stdout!("{name}\t{}", display(&value));
    }
    for list in ["ended", "refused"] {
        for past in client[list].as_array().into_iter().flatten() {
            print_stdout!("{list}\t{}", display(&event(past).into()));
        }
    }
    if client["connected"] == false {
        print_stdout!(
            "\nTo see its next attempt: meridian trace --client {}",
            display(&client["client_id"])
        );
    }
    Ok(())
}

/// The facts about a client that are no past connections, with their names.
fn facts(client: &Value) -> Vec<(&'static str, Value)> {
    let state = if client["connected"] == true {
        "connected"
    } else {
        "not connected"
    };
    let session = if client["persistent"] == true {
        "persistent"
    } else {
        "ends with the connection"
    };
    let mut facts = vec![
        ("client", client["client_id"].clone()),
        ("state", state.into()),
    ];
    for (name, key) in [
        ("node", "node"),
        ("address", "address"),
        ("listener", "listener"),
        ("protocol", "protocol"),
        ("since", "connected_at"),
        ("user", "user"),
        ("throttled", "throttled"),
    ] {
        if !client[key].is_null() {
            facts.push((name, client[key].clone()));
        }
    }
    let number = |key: &str| client[key].as_u64().unwrap_or_default();
    let queue = format!(
        "{} messages, {} bytes",
        number("queued_messages"),
        number("queued_bytes")
    );
    let waiting = format!(
        "{} messages, {} dropped",
        number("waiting_messages"),
        number("dropped")
    );
    facts.push(("session", session.into()));
    facts.push(("queue", queue.into()));
    facts.extend(lag(client).map(|text| ("lag", Value::from(text))));
    facts.push(("waiting for the client", waiting.into()));
    let subscriptions = client["subscriptions"].as_array().into_iter().flatten();
    facts.extend(subscriptions.map(|filter| ("subscription", filter.clone())));
    let limits = client["limits"].as_object().into_iter().flatten();
    let limits: Vec<String> = limits
        .map(|(name, value)| format!("{} {value}", name.replace('_', " ")))
        .collect();
    facts.push(("limits", json!(limits.join(", "))));
    facts
}

/// How far the session is behind. `None` if the node is of a release that does not report it.
fn lag(client: &Value) -> Option<String> {
    let events = client["lag_events"].as_u64()?;
    let (seconds, lost) = (&client["lag_s"], &client["lost_events"]);
    Some(format!("{events} events, {seconds} s, {lost} lost"))
}

/// A connection that is over, as one line.
fn event(past: &Value) -> String {
    let text = |key: &str| past[key].as_str().unwrap_or_default();
    let times = match past["times"].as_u64() {
        Some(times @ 2..) => format!(" ({times} times)"),
        _ => String::new(),
    };
    format!(
        "{} node {} from {} over {}: {}{times}",
        text("time"),
        past["node"],
        text("address"),
        text("listener"),
        text("cause")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_is_shown_only_if_the_node_reports_it() {
        let client = json!({ "lag_events": 9000, "lag_s": 120, "lost_events": 3 });
        assert!(facts(&client).contains(&("lag", json!("9000 events, 120 s, 3 lost"))));
        assert_eq!(lag(&json!({ "queued_messages": 9000 })), None);
    }

    #[test]
    fn a_refused_connection_is_one_line_with_time_place_and_cause() {
        let past = json!({
            "time": "2026-11-24T08:00:00.000Z", "node": 2, "address": "192.0.2.7:4000",
            "listener": "tls", "cause": "bad user name or password (0x86)", "times": 40,
        });
        assert_eq!(
            event(&past),
            "2026-11-24T08:00:00.000Z node 2 from 192.0.2.7:4000 over tls: bad user name or password (0x86) (40 times)"
        );
    }
}
