//! All routes of the API. The router and the OpenAPI document are both made from this list, and a
//! handler without a description (`#[utoipa::path]`) cannot be on it.

use axum::handler::Handler;
use axum::http::header;
use axum::response::IntoResponse;

use crate::access::{redirect, sign_in};
use crate::devices::{self, forget, position_stream, positions, trips};
use crate::http::route::{BoxedHandler, ListedRoute, Routes};
use crate::notifications::{self, rules};
use crate::operate::{
    self, audit, backup, clients, cluster, health, problems, regions, sinks, trace,
};
use crate::{
    accounts, acknowledgements, addresses, alerts, commands, fences, graphql, jobs, links, publish,
    push, report_schedules, reports, severities, tenants, vehicles,
};

/// The handlers, by their tags in the document.
macro_rules! tagged {
    ($($tag:literal: $($($handler:ident)::+),+;)+) => {
        Routes(vec![$($(ListedRoute {
            name: concat!($("::", stringify!($handler)),+),
            handler: BoxedHandler(|request, api| Handler::call($($handler)::+, request, api)),
            #[cfg(test)]
            description: crate::openapi::description!($tag, [] $($handler)+),
        }),+),+])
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
    include_str!("../generated/openapi.json").trim_ascii_end()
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
