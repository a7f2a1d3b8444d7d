//! `meridian client list` and `show`: the clients of all nodes.

use std::cmp::Reverse;

use meridian_api::answers::{ClientAnswer, ClientDetails, PastConnectionAnswer};
use serde_json::{Value, json};

use super::CommandResult;
use super::answers::read;
use super::api::{ApiArgs, display, escaped};
use super::table::{cells, print_list};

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
    let answer = api.list("/api/v1/clients?details=true")?;
    print_list(api, &answer, COLUMNS, |client: ClientAnswer| {
        cells![
            client.client_id,
            client.connected,
            client.persistent,
            client.node,
            client.address,
            client.protocol,
            client.user,
            client.subscriptions.len(),
            client.queued_messages,
            client.lag_s,
            client.lost_events,
            client.throttled,
            client.last_disconnect.flatten().as_ref().map(event)
        ]
    })
}

pub(super) fn list_slow(api: &ApiArgs) -> CommandResult {
    let headings = [
        "client_id",
        "waiting_messages",
        "waiting_bytes",
        "behind_ms",
        "dropped",
    ];
    let answer = api.list("/api/v1/clients?slow=true")?;
    print_list(api, &answer, headings, |client: ClientAnswer| {
        cells![
            client.client_id,
            client.backlog.waiting_messages,
            client.backlog.waiting_bytes,
            client.backlog.behind_ms,
            client.backlog.dropped
        ]
    })
}

pub(super) fn list_lagging(api: &ApiArgs) -> CommandResult {
    let mut answer = api.list("/api/v1/clients?lagging=true")?;
    // The JSON is sorted, because `--json` has the same order.
    if let Some(clients) = answer.get_mut("data").and_then(Value::as_array_mut) {
        let lag_s = |client: &Value| read(client).map(|client: ClientAnswer| client.lag_s);
        clients.sort_by_cached_key(|client| Reverse(lag_s(client)));
    }
    print_list(api, &answer, LAG_COLUMNS, |client: ClientAnswer| {
        cells![
            client.client_id,
            client.connected,
            client.node,
            client.user,
            client.lag_events,
            client.lag_s,
            client.lost_events
        ]
    })
}

pub(super) fn show(id: &str, api: &ApiArgs) -> CommandResult {
    let answer = api.get(&format!("/api/v1/clients/{}", escaped(id)))?;
    api.print(&answer, |details: ClientDetails| {
        for (name, value) in facts(&details.client) {
            print_stdout!("{name}\t{}", display(&value));
        }
        print_stdout!("limits\t{}", limits(&details));
        for (name, list) in [("ended", &details.ended), ("refused", &details.refused)] {
            for past in list {
                print_stdout!("{name}\t{}", display(&event(past)));
            }
        }
        if !details.client.connected {
            print_stdout!(
                "\nTo see its next attempt: meridian trace --client {}",
                display(&details.client.client_id)
            );
        }
    })
}

/// The known facts about the session and the connection of a client, with their names.
fn facts(client: &ClientAnswer) -> Vec<(&'static str, String)> {
    let state = if client.connected {
        "connected"
    } else {
        "not connected"
    };
    let session = if client.persistent {
        "persistent"
    } else {
        "ends with the connection"
    };
    let queue = format!(
        "{} messages, {} bytes",
        client.queued_messages, client.queued_bytes
    );
    let waiting = format!(
        "{} messages, {} dropped",
        client.backlog.waiting_messages, client.backlog.dropped
    );
    let facts = [
        ("client", Some(client.client_id.clone())),
        ("state", Some(state.to_owned())),
        ("node", client.node.map(|node| node.to_string())),
        ("address", client.address.clone()),
        ("listener", client.listener.clone()),
        ("protocol", client.protocol.clone()),
        ("since", client.connected_at.clone()),
        ("user", client.user.clone()),
        ("throttled", Some(client.throttled.to_string())),
        ("session", Some(session.to_owned())),
        ("queue", Some(queue)),
        ("lag", lag(client)),
        ("waiting for the client", Some(waiting)),
    ];
    let known = facts
        .into_iter()
        .filter_map(|(name, fact)| Some((name, fact?)));
    let filters = client.subscriptions.iter().cloned();
    known
        .chain(filters.map(|filter| ("subscription", filter)))
        .collect()
}

/// All limits in one line, each with the name that the API gives it.
fn limits(details: &ClientDetails) -> String {
    let limits = json!(details.limits);
    let limits = limits.as_object().into_iter().flatten();
    let limits = limits.map(|(name, value)| format!("{} {value}", name.replace('_', " ")));
    Vec::from_iter(limits).join(", ")
}

/// How far the session is behind. A node of release 0.3 does not report it.
fn lag(client: &ClientAnswer) -> Option<String> {
    let (events, seconds, lost) = (client.lag_events?, client.lag_s?, client.lost_events?);
    Some(format!("{events} events, {seconds} s, {lost} lost"))
}

/// A connection that is over, as one line.
fn event(PastConnectionAnswer { node, past }: &PastConnectionAnswer) -> String {
    let times = match past.times {
        times @ 2.. => format!(" ({times} times)"),
        _ => String::new(),
    };
    format!(
        "{} node {node} from {} over {}: {}{times}",
        past.time, past.address, past.listener, past.cause
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_is_shown_only_if_the_node_reports_it() {
        let answer = json!({
            "client_id": "a", "connected": false, "persistent": true, "subscriptions": [],
            "waiting_messages": 0, "waiting_bytes": 0, "dropped": 0, "queued_messages": 9000,
            "queued_bytes": 0, "throttled": false,
        });
        let mut client: ClientAnswer = read(&answer).unwrap();
        assert_eq!(lag(&client), None);
        (client.lag_events, client.lag_s, client.lost_events) = (Some(9000), Some(120), Some(3));
        assert!(facts(&client).contains(&("lag", "9000 events, 120 s, 3 lost".to_owned())));
    }

    #[test]
    fn a_refused_connection_is_one_line_with_time_place_and_cause() {
        let past = json!({
            "time": "2026-11-24T08:00:00.000Z", "node": 2, "address": "192.0.2.7:4000",
            "listener": "tls", "cause": "bad user name or password (0x86)", "times": 40,
            "client_id": "a", "user": "",
        });
        assert_eq!(
            event(&read(&past).unwrap()),
            "2026-11-24T08:00:00.000Z node 2 from 192.0.2.7:4000 over tls: bad user name or password (0x86) (40 times)"
        );
    }
}
