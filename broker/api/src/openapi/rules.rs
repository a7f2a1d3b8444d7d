//! Tests of the rules that hold for all routes in the document.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::access::permissions::TABLE;
use crate::http::request::LIMIT_MAX;
use crate::http::time_limit::LONG_ROUTES;
use crate::routes::openapi_text;

const METHODS: [&str; 7] = ["get", "put", "post", "delete", "patch", "head", "options"];

fn document() -> Value {
    serde_json::from_str(openapi_text()).unwrap()
}

/// Each operation with its path and method.
fn operations(document: &Value) -> Vec<(String, String, Value)> {
    let paths = document["paths"].as_object().unwrap();
    paths
        .iter()
        .flat_map(|(path, item)| {
            let methods = item.as_object().unwrap().iter();
            methods
                .filter(|(method, _)| METHODS.contains(&method.as_str()))
                .map(move |(method, operation)| (path.clone(), method.clone(), operation.clone()))
        })
        .collect()
}

#[test]
fn each_guarded_route_has_a_row_in_the_table_of_permissions() {
    let mut operations = operations(&document());
    operations.retain(|(_, _, operation)| operation["security"] != json!([]));
    let routed = operations
        .iter()
        .map(|(path, method, _)| (&**method, &**path));
    let rows = TABLE.iter().map(|(method, path, ..)| (*method, *path));
    let listed: BTreeSet<(&str, &str)> = rows.collect();
    assert_eq!(
        listed,
        routed.collect(),
        "permissions.rs needs one row for each route"
    );
    assert_eq!(listed.len(), TABLE.len(), "a call is listed twice");
}

#[test]
fn each_route_with_a_long_time_limit_exists() {
    let document = document();
    for path in LONG_ROUTES {
        assert!(document["paths"][path].is_object(), "{path}");
    }
}

#[test]
fn every_operation_says_what_it_does_takes_and_answers() {
    let document = document();
    let mut ids = BTreeSet::new();
    for (path, method, operation) in operations(&document) {
        let place = format!("{method} {path}");
        assert!(
            operation["summary"]
                .as_str()
                .is_some_and(|text| !text.is_empty()),
            "{place}"
        );
        let id = operation["operationId"].as_str().unwrap_or_default();
        assert!(!id.is_empty() && ids.insert(id.to_owned()), "{place}: {id}");
        let responses = operation["responses"].as_object().unwrap();
        assert!(
            responses.keys().any(|status| status.starts_with('2')),
            "{place}"
        );
        let named: BTreeSet<&str> = path.split(['{', '}']).skip(1).step_by(2).collect();
        let parameters = operation["parameters"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        let in_path: BTreeSet<&str> = parameters
            .iter()
            .filter(|parameter| parameter["in"] == "path" && parameter["required"] == true)
            .filter_map(|parameter| parameter["name"].as_str())
            .collect();
        assert_eq!(in_path, named, "{place}");
        let open = ["/healthz", "/readyz", "/readyz/ordered", "/track/vehicle"];
        let is_open = open.contains(&path.as_str());
        assert_eq!(operation["security"] == json!([]), is_open, "{place}");
        assert_eq!(
            operation["x-role"].is_null(),
            is_open || id.starts_with("signIn"),
            "{place}"
        );
    }
}

#[test]
fn every_list_tells_the_range_and_the_default_of_its_limit_and_its_order() {
    for (path, method, operation) in operations(&document()) {
        let parameters = operation["parameters"].as_array().into_iter().flatten();
        let named = |name: &str| {
            let mut parameters = parameters.clone();
            parameters.find(|parameter| parameter["name"] == name)
        };
        let Some(limit) = named("limit") else {
            continue;
        };
        let place = format!("{method} {path}");
        let schema = &limit["schema"];
        let range = (&schema["minimum"], &schema["maximum"]);
        assert_eq!(range, (&json!(1), &json!(LIMIT_MAX)), "{place}");
        let has_no_default = limit["description"].to_string().contains("without it, all");
        assert!(schema["default"].is_u64() || has_no_default, "{place}");
        let answer = &operation["responses"]["200"]["description"];
        let text = format!("{} {answer}", operation["summary"]);
        let mut orders = [", by ", " first", " in the order "].iter();
        let has_order = orders.any(|order| text.contains(order));
        assert!(named("order").is_some() || has_order, "{place}: {text}");
    }
}

/// Generated clients have them as the names of their types.
#[test]
fn the_schemas_of_release_0_2_keep_their_names() {
    let names = "Problem Meta Fence FenceCollection Position Alert Acknowledged Node Shard \
        Client PastConnection ClientDetails TraceLine Sink Replay ReplayStatus SinkTest \
        Publish Group Region Device ExplainedFix SignedIn Change Browser";
    let schemas = &document()["components"]["schemas"];
    for name in names.split_whitespace() {
        assert!(schemas[name]["properties"].is_object(), "{name}");
    }
}

#[test]
fn every_reference_leads_somewhere() {
    fn references<'a>(value: &'a Value, found: &mut Vec<&'a str>) {
        match value {
            Value::Object(members) => {
                for (name, member) in members {
                    match member {
                        Value::String(text) if name == "$ref" => found.push(text),
                        other => references(other, found),
                    }
                }
            }
            Value::Array(items) => items.iter().for_each(|item| references(item, found)),
            _ => {}
        }
    }
    let document = document();
    let mut found = Vec::new();
    references(&document, &mut found);
    assert!(!found.is_empty());
    for reference in found {
        let pointer = reference.strip_prefix('#').unwrap_or(reference);
        assert!(document.pointer(pointer).is_some(), "{reference}");
    }
}
