//! Finds all problems in the answers of the API.

use serde_json::Value;

use super::answer::ProblemSeverity::{Notice, Risk, Stopped};
use super::answer::{ClusterProblem, ProblemCode as Code, items, text};
use super::{groups, nodes};

/// Lag of a sink above which it is a problem.
const SINK_LAG_MAX_S: f64 = 60.0;

/// Returns the problems, the worst first, in the answers of the routes `nodes`, `shards`, `sinks`
/// and `config`. These are JSON, because nodes of other releases report other members.
#[must_use]
pub fn find_problems(
    nodes: &[Value],
    shards: &[Value],
    sinks: &[Value],
    config: &Value,
) -> Vec<ClusterProblem> {
    let mut found = Vec::from_iter(groups::no_majority(nodes, shards));
    let down = nodes.iter().filter(|node| node["up"] == false);
    found.extend(down.map(|node| groups::node_down(node, nodes, shards)));
    found.extend(nodes::one_way_links(nodes));
    found.extend(nodes::no_standby(nodes));
    found.extend(groups::of_shards(nodes, shards));
    found.extend(nodes.iter().flat_map(nodes::of_node));
    found.extend(sinks.iter().filter_map(sink_state));
    found.extend(sinks.iter().filter_map(sink_missed));
    found.extend(items(&config["warnings"]).map(|warning| {
        let (node, key, detail) = (&config["node"], text(&warning["key"]), &warning["detail"]);
        let (id, said) = (&node["id"], text(detail));
        let line = format!("the configuration of node {id} is unsafe: {key}: {said}");
        let problem = Code::UnsafeSetting.is(Notice, line).of(node).named([key]);
        problem.explained(&Value::Null, detail)
    }));
    found.sort_by_key(|problem| problem.severity);
    found
}

fn sink_state(sink: &Value) -> Option<ClusterProblem> {
    let name = text(&sink["name"]);
    let lag_s = sink["lag_seconds"].as_f64().unwrap_or_default();
    let failing = |code: Code, severity, state: &str| {
        let said = [&sink["last_error"], &sink["notice"]];
        let said = said.into_iter().find(|said| said.is_string());
        let cause = said.map_or(String::new(), |said| format!(" ({})", text(said)));
        let line =
            format!("the sink {name} {state}{cause}: `meridian sink test {name}` tries it again");
        let said = said.unwrap_or(&Value::Null);
        code.is(severity, line).explained(&Value::Null, said)
    };
    let problem = match text(&sink["state"]) {
        "blocked" => failing(Code::SinkBlocked, Stopped, "is blocked"),
        "retrying" if sink["waits_for_standby"] == true => {
            let line = format!(
                "the sink {name} waits, because no node of the second region answers: start those \
                 nodes, or repair the network; if they have taken over, stop this region"
            );
            Code::SinkWaitsForStandby.is(Risk, line)
        }
        "retrying" => failing(Code::SinkRetrying, Risk, "cannot write to its destination"),
        "paused" => {
            let events = sink["lag_events"].as_u64().unwrap_or_default();
            let line = format!(
                "the sink {name} is paused (unread events: {events}): run `meridian sink resume \
                 {name}` before the log reaches its limits"
            );
            Code::SinkPaused.is(Notice, line).counting(events, None)
        }
        _ if lag_s > SINK_LAG_MAX_S => {
            let line = format!(
                "the sink {name} is {lag_s:.0} s behind: its destination is too slow for the \
                 present rate of events"
            );
            Code::SinkBehind.is(Risk, line).lasting(1000.0 * lag_s)
        }
        _ => return None,
    };
    Some(problem.named([name]))
}

fn sink_missed(sink: &Value) -> Option<ClusterProblem> {
    let missed = sink["missed"].as_u64().filter(|missed| *missed > 0)?;
    let name = text(&sink["name"]);
    let line = format!(
        "events were deleted before the sink {name} read them ({missed}): raise \
         limits.max_unread_bytes or limits.max_unread_age"
    );
    let problem = Code::SinkMissed.is(Notice, line).named([name]);
    Some(problem.counting(missed, None))
}
