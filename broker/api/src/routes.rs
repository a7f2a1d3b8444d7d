//! All routes of the API. The router and the OpenAPI document are both made from this list, and a
//! handler without a description (`#[utoipa::path]`) cannot be on it.

use std::sync::LazyLock;

use axum::handler::Handler;
use axum::http::header;
use axum::response::IntoResponse;

use crate::access::{redirect, sign_in};
use crate::devices::{self, forget, position_stream, positions, trips};
use crate::http::route::{BoxedHandler, ListedRoute, RouteDescription, Routes};
use crate::notifications::{self, rules};
use crate::operate::{
    self, audit, backup, clients, cluster, health, problems, regions, sinks, trace,
};
use crate::{
    accounts, acknowledgements, addresses, alerts, commands, fences, graphql, jobs, links, openapi,
    publish, push, report_schedules, reports, severities, tenants, vehicles,
};

/// The handlers, by their tags in the document.
macro_rules! tagged {
    ($($tag:literal: $($($handler:ident)::+),+;)+) => {
        Routes(vec![$($(ListedRoute {
            tag: $tag,
            description: description!([] $($handler)+),
            handler: BoxedHandler(|request, api| Handler::call($($handler)::+, request, api)),
        }),+),+])
    };
}

/// The description of the handler with this path, from the type that `#[utoipa::path]` puts beside
/// the handler.
macro_rules! description {
    ([$($module:ident)*] $handler:ident) => {
        utoipa_axum::paste! { RouteDescription::of::<$($module::)* [<__path_ $handler>]>() }
    };
    ([$($module:ident)*] $next:ident $($rest:ident)+) => {
        description!([$($module)* $next] $($rest)+)
    };
}

/// The routes that need no user.
pub(crate) fn open() -> Routes {
    tagged! {
        "health": health::alive, health::ready, health::ready_in_order;
        "customers": links::customer::view;
    }
}

/// The routes that need a role; `permissions` names it.
pub(crate) fn guarded() -> Routes {
    tagged! {
        "session": sign_in::show, sign_in::begin, sign_in::end;
        "session": redirect::methods, redirect::begin, redirect::finish;
        "fences": fences::list, fences::replace, fences::add;
        "fences": fences::get, fences::put, fences::remove;
        "positions": positions::query, position_stream::follow, positions::get;
        "positions": addresses::get;
        "customers": links::list, links::add, links::revoke;
        "devices": devices::list, devices::get, devices::explain, devices::track, trips::list;
        "devices": devices::figures::list, forget::forget_silent, forget::forget;
        "devices": forget::scrub_status, forget::scrub;
        "devices": commands::list, commands::send, commands::withdraw;
        "jobs": jobs::list, jobs::add, jobs::get, jobs::list_devices, jobs::cancel;
        "jobs": jobs::preview;
        "vehicles": vehicles::list, vehicles::get, vehicles::put, vehicles::remove;
        "vehicles": vehicles::files::import, vehicles::files::export, vehicles::earlier::list;
        "alerts": alerts::list, severities::list_critical, severities::get, severities::put;
        "alerts": acknowledgements::list, acknowledgements::add, acknowledgements::remove;
        "alerts": acknowledgements::add_many, notifications::channels;
        "alerts": rules::list, rules::put, rules::remove, rules::test;
        "alerts": rules::preview, rules::messages;
        "reports": reports::get, report_schedules::list, report_schedules::put,
            report_schedules::remove, report_schedules::test;
        "graphql": graphql::open, graphql::answer;
        "push": push::key, push::list, push::subscribe, push::unsubscribe;
        "operate": operate::nodes, cluster::change_node, cluster::change_copies,
            cluster::rebalance, cluster::promote;
        "operate": problems::list, operate::load::show;
        "operate": regions::list, regions::add, regions::remove, regions::split;
        "operate": operate::shards, cluster::transfer, cluster::verify, cluster::move_copy;
        "operate": operate::shard_recovery::plan, operate::shard_recovery::recover;
        "operate": clients::list, clients::show, operate::kick, trace::trace;
        "operate": operate::subscriptions::list, operate::retained::list, operate::retained::show;
        "operate": operate::access_check::check, operate::activity::show;
        "operate": sinks::list, sinks::pause, sinks::resume, sinks::test;
        "operate": sinks::replay, sinks::stop_replay;
        "operate": backup::schedule, backup::create, backup::stored, backup::archive::give_up;
        "operate": publish::publish, operate::config, operate::reload, audit::list;
        "accounts": accounts::users::list, accounts::users::get, accounts::users::put;
        "accounts": accounts::users::remove, accounts::import::import;
        "accounts": accounts::rules::list, accounts::rules::get, accounts::rules::put;
        "accounts": accounts::rules::remove, accounts::user_file::import;
        "accounts": accounts::tokens::list, accounts::tokens::add, accounts::tokens::remove;
        "tenants": tenants::routes::list, tenants::routes::get, tenants::routes::put;
        "tenants": tenants::routes::remove, tenants::usage::get, tenants::usage::export;
        "health": health::metrics, document;
    }
}

/// The OpenAPI document of the API, as JSON.
#[must_use]
pub fn openapi_text() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let document = openapi::document(open().openapi(), guarded().openapi());
        format!("{document:#}")
    });
    &TEXT
}

/// This document.
#[utoipa::path(
    get, path = "/openapi.json", operation_id = "openapi",
    responses((status = 200, description = "This document",
        body = std::collections::HashMap<String, serde_json::Value>)),
)]
async fn document() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], openapi_text())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::{Value, json};

    use super::*;
    use crate::access::permissions::TABLE;
    use crate::http::request::LIMIT_MAX;
    use crate::http::time_limit::LONG_ROUTES;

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
                    .map(move |(method, operation)| {
                        (path.clone(), method.clone(), operation.clone())
                    })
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
}
