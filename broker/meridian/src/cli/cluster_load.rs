//! The load and the advice in `meridian cluster status`.

use serde_json::Value;

use super::api::{ApiArgs, display};

/// The load of the cluster; `None` from a node of release 56a3658, which lacks the route.
pub(super) fn read(api: &ApiArgs) -> Result<Option<Value>, String> {
    api.get_unless("/api/v1/cluster/load", 404)
}

/// Whether the balance has chosen the place of a shard.
pub(super) fn is_balanced(load: Option<&Value>, shard: &Value) -> bool {
    let loads = load.and_then(|load| load["shards"].as_array());
    let mut loads = loads.into_iter().flatten();
    loads.any(|load| load["shard"] == shard["shard"] && load["balanced"] == true)
}

/// Adds a last column to the tables, whose first columns name the node and the shard.
pub(super) fn add_columns(load: &Value, nodes: &mut [Vec<String>], shards: &mut [Vec<String>]) {
    add_column(nodes, "work", (&load["nodes"], "id"), |node| {
        Some(format!("{}%", node["work_percent"].as_u64()?))
    });
    add_column(shards, "fixes/s", (&load["shards"], "shard"), |shard| {
        Some(format!("{:.0}", shard["fixes_per_s"].as_f64()?))
    });
}

/// The cell of a row comes from the element of `list` whose member `key` is its first cell.
fn add_column(
    table: &mut [Vec<String>],
    heading: &str,
    (list, key): (&Value, &str),
    cell: impl Fn(&Value) -> Option<String>,
) {
    let Some((headings, rows)) = table.split_first_mut() else {
        return;
    };
    headings.push(heading.to_owned());
    for row in rows {
        let mut elements = list.as_array().into_iter().flatten();
        let element = elements.find(|element| Some(&display(&element[key])) == row.first());
        row.push(element.and_then(&cell).unwrap_or_else(|| "-".to_owned()));
    }
}

/// The advice, with one line for each step.
pub(super) fn advice(load: &Value) -> String {
    let steps = load["advice"].as_array().into_iter().flatten();
    let lines = steps.map(|step| format!("advice: {}", display(&step["text"])));
    Vec::from_iter(lines).join("\n")
}
