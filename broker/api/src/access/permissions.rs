//! The role that each call of the API needs, its name in the audit log, and whether a tenant may
//! make it.
//!
//! The only place for these. A call that is missing here needs an admin of the provider; a test
//! finds it.

use axum::http::Method;
use meridian_auth::Role;
use meridian_base::audit::PUBLISH;

/// The role that a call needs, and its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Permission {
    /// The lowest role that may call it. `None`: signing in needs none.
    pub(crate) role: Option<Role>,
    /// Its name in the audit log. `None`: it changes nothing, and is not in that log.
    pub(crate) action: Option<&'static str>,
    pub(crate) callers: Callers,
}

/// The callers that may make a call, if they have its role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Callers {
    /// Only users of no tenant.
    Provider,
    /// Users of tenants too. Reads of devices, events, fences, vehicles and records take the
    /// caller's scope, and `clippy.toml` refuses the ways around it. Other data, such as clients,
    /// metrics and the names of shards in errors, must be limited by `Scope::tenant`.
    All,
}

const PROVIDER: Callers = Callers::Provider;
const ALL: Callers = Callers::All;

const NOBODY: Option<Role> = None;
const VIEWER: Option<Role> = Some(Role::Viewer);
const DISPATCHER: Option<Role> = Some(Role::Dispatcher);
const OPERATOR: Option<Role> = Some(Role::Operator);
const ADMIN: Option<Role> = Some(Role::Admin);

/// Method, path, role, action, callers. An empty action: the call changes nothing, or its changes
/// have names of their own.
#[rustfmt::skip]
pub(crate) const TABLE: &[(&str, &str, Option<Role>, &str, Callers)] = &[
    ("post",   "/api/v1/session", NOBODY, "", ALL),
    ("get",    "/api/v1/session", VIEWER, "", ALL),
    ("delete", "/api/v1/session", VIEWER, "", ALL),
    ("get",    "/api/v1/session/methods", NOBODY, "", ALL),
    ("post",   "/api/v1/session/oidc", NOBODY, "", ALL),
    ("post",   "/api/v1/session/oidc/code", NOBODY, "", ALL),
    ("get",    "/api/v1/fences", VIEWER, "", ALL),
    ("put",    "/api/v1/fences", DISPATCHER, "fence.replace_all", ALL),
    ("post",   "/api/v1/fences", DISPATCHER, "fence.add", ALL),
    ("get",    "/api/v1/fences/{id}", VIEWER, "", ALL),
    ("put",    "/api/v1/fences/{id}", DISPATCHER, "fence.put", ALL),
    ("delete", "/api/v1/fences/{id}", DISPATCHER, "fence.remove", ALL),
    ("get",    "/api/v1/positions", VIEWER, "", ALL),
    ("get",    "/api/v1/positions/stream", VIEWER, "", ALL),
    ("get",    "/api/v1/positions/{device}", VIEWER, "", ALL),
    ("get",    "/api/v1/address", VIEWER, "", ALL),
    ("get",    "/api/v1/customer-links", DISPATCHER, "", ALL),
    ("post",   "/api/v1/customer-links", DISPATCHER, "customer_link.add", ALL),
    ("delete", "/api/v1/customer-links/{id}", DISPATCHER, "customer_link.revoke", ALL),
    ("get",    "/api/v1/devices", VIEWER, "", ALL),
    ("delete", "/api/v1/devices", ADMIN, "device.forget_silent", ALL),
    ("get",    "/api/v1/devices/{device}", VIEWER, "", ALL),
    ("delete", "/api/v1/devices/{device}", ADMIN, "device.forget", ALL),
    ("get",    "/api/v1/devices/{device}/explain", VIEWER, "", ALL),
    ("get",    "/api/v1/devices/{device}/track", VIEWER, "", ALL),
    ("get",    "/api/v1/devices/{device}/trips", VIEWER, "", ALL),
    ("get",    "/api/v1/devices/{device}/commands", VIEWER, "", ALL),
    ("post",   "/api/v1/devices/{device}/commands", DISPATCHER, "device.command", ALL),
    ("post",   "/api/v1/devices/{device}/commands/{id}/withdraw", DISPATCHER,
        "device.withdraw", ALL),
    ("post",   "/api/v1/jobs/preview", DISPATCHER, "", ALL),
    ("get",    "/api/v1/jobs", VIEWER, "", ALL),
    ("post",   "/api/v1/jobs", DISPATCHER, "job.add", ALL),
    ("get",    "/api/v1/jobs/{id}", VIEWER, "", ALL),
    ("get",    "/api/v1/jobs/{id}/devices", VIEWER, "", ALL),
    ("post",   "/api/v1/jobs/{id}/cancel", DISPATCHER, "job.cancel", ALL),
    ("get",    "/api/v1/vehicles", VIEWER, "", ALL),
    ("post",   "/api/v1/vehicles", DISPATCHER, "vehicle.import", ALL),
    ("get",    "/api/v1/vehicles.csv", VIEWER, "", ALL),
    ("get",    "/api/v1/vehicles/{device}", VIEWER, "", ALL),
    ("get",    "/api/v1/vehicles/{device}/earlier", VIEWER, "", ALL),
    ("put",    "/api/v1/vehicles/{device}", DISPATCHER, "vehicle.put", ALL),
    ("delete", "/api/v1/vehicles/{device}", DISPATCHER, "vehicle.remove", ALL),
    ("get",    "/api/v1/figures", VIEWER, "", ALL),
    ("get",    "/api/v1/alerts", VIEWER, "", ALL),
    ("get",    "/api/v1/alerts/critical", VIEWER, "", ALL),
    ("get",    "/api/v1/alert-severities", VIEWER, "", ALL),
    ("put",    "/api/v1/alert-severities", ADMIN, "alert_severities.put", ALL),
    ("get",    "/api/v1/alerts/acknowledged", VIEWER, "", ALL),
    ("post",   "/api/v1/alerts/acknowledged", DISPATCHER, "alert.acknowledge_many", ALL),
    ("put",    "/api/v1/alerts/{event_id}/acknowledged", DISPATCHER, "alert.acknowledge", ALL),
    ("delete", "/api/v1/alerts/{event_id}/acknowledged", DISPATCHER, "alert.reopen", ALL),
    ("get",    "/api/v1/notification-channels", DISPATCHER, "", ALL),
    ("get",    "/api/v1/alert-rules", DISPATCHER, "", ALL),
    ("put",    "/api/v1/alert-rules/{id}", DISPATCHER, "alert_rule.put", ALL),
    ("delete", "/api/v1/alert-rules/{id}", DISPATCHER, "alert_rule.remove", ALL),
    ("post",   "/api/v1/alert-rules/{id}/test", DISPATCHER, "alert_rule.test", ALL),
    ("post",   "/api/v1/rule-preview", DISPATCHER, "", ALL),
    ("get",    "/api/v1/rule-messages", DISPATCHER, "", ALL),
    ("get",    "/api/v1/reports/{kind}", VIEWER, "", ALL),
    ("get",    "/api/v1/report-schedules", DISPATCHER, "", ALL),
    ("put",    "/api/v1/report-schedules/{id}", DISPATCHER, "report_schedule.put", ALL),
    ("delete", "/api/v1/report-schedules/{id}", DISPATCHER, "report_schedule.remove", ALL),
    ("post",   "/api/v1/report-schedules/{id}/test", DISPATCHER, "report_schedule.test", ALL),
    ("get",    "/api/v1/graphql", VIEWER, "", ALL),
    ("post",   "/api/v1/graphql", VIEWER, "", ALL),
    ("get",    "/api/v1/nodes", VIEWER, "", PROVIDER),
    ("post",   "/api/v1/nodes/{id}/{what}", OPERATOR, "node.change", PROVIDER),
    ("post",   "/api/v1/nodes/{id}/copies/{copies}", OPERATOR, "node.copies", PROVIDER),
    ("post",   "/api/v1/cluster/promote", ADMIN, "cluster.promote", PROVIDER),
    ("get",    "/api/v1/cluster/load", VIEWER, "", PROVIDER),
    ("get",    "/api/v1/cluster/activity", VIEWER, "", PROVIDER),
    ("get",    "/api/v1/subscriptions", OPERATOR, "", ALL),
    ("get",    "/api/v1/retained", OPERATOR, "", ALL),
    ("get",    "/api/v1/retained/message", ADMIN, "", ALL),
    ("get",    "/api/v1/access-check", ADMIN, "", ALL),
    ("post",   "/api/v1/cluster/rebalance", OPERATOR, "cluster.rebalance", PROVIDER),
    ("get",    "/api/v1/problems", VIEWER, "", PROVIDER),
    ("get",    "/api/v1/regions", VIEWER, "", ALL),
    ("put",    "/api/v1/regions/{name}", OPERATOR, "region.add", PROVIDER),
    ("delete", "/api/v1/regions/{name}", OPERATOR, "region.remove", PROVIDER),
    ("get",    "/api/v1/shards", VIEWER, "", PROVIDER),
    ("post",   "/api/v1/shards/{name}/split", OPERATOR, "shard.split", PROVIDER),
    ("post",   "/api/v1/shards/{name}/transfer/{to}", OPERATOR, "shard.transfer", PROVIDER),
    ("get",    "/api/v1/shards/{name}/recovery", OPERATOR, "", PROVIDER),
    ("post",   "/api/v1/shards/{name}/recovery", ADMIN, "shard.recover", PROVIDER),
    ("post",   "/api/v1/shards/{name}/verify", OPERATOR, "shard.verify", PROVIDER),
    ("post",   "/api/v1/shards/{name}/move/{from}/{to}", OPERATOR, "shard.move", PROVIDER),
    ("get",    "/api/v1/clients", OPERATOR, "", ALL),
    ("get",    "/api/v1/clients/{id}", OPERATOR, "", ALL),
    ("delete", "/api/v1/clients/{id}", OPERATOR, "client.kick", ALL),
    ("get",    "/api/v1/trace", OPERATOR, "", PROVIDER),
    ("get",    "/api/v1/sinks", OPERATOR, "", PROVIDER),
    ("post",   "/api/v1/sinks/{name}/pause", OPERATOR, "sink.pause", PROVIDER),
    ("post",   "/api/v1/sinks/{name}/resume", OPERATOR, "sink.resume", PROVIDER),
    ("post",   "/api/v1/sinks/{name}/replay", OPERATOR, "sink.replay", PROVIDER),
    ("delete", "/api/v1/sinks/{name}/replay", OPERATOR, "sink.stop_replay", PROVIDER),
    ("post",   "/api/v1/sinks/{name}/test", OPERATOR, "sink.test", PROVIDER),
    ("post",   "/api/v1/publish", DISPATCHER, PUBLISH, ALL),
    ("get",    "/api/v1/push", VIEWER, "", ALL),
    ("get",    "/api/v1/push/subscriptions", VIEWER, "", ALL),
    ("post",   "/api/v1/push/subscriptions", VIEWER, "push.subscribe", ALL),
    ("delete", "/api/v1/push/subscriptions/{id}", VIEWER, "push.unsubscribe", ALL),
    ("get",    "/api/v1/config", VIEWER, "", ALL),
    ("get",    "/api/v1/backup", OPERATOR, "", PROVIDER),
    ("post",   "/api/v1/backup", ADMIN, "backup.create", PROVIDER),
    ("put",    "/api/v1/backup", ADMIN, "backup.note", PROVIDER),
    ("get",    "/api/v1/scrub", OPERATOR, "", PROVIDER),
    ("post",   "/api/v1/scrub", ADMIN, "device.scrub", PROVIDER),
    ("post",   "/api/v1/backup/give-up", ADMIN, "backup.give_up", PROVIDER),
    ("post",   "/api/v1/reload", OPERATOR, "files.reload", PROVIDER),
    ("get",    "/api/v1/audit", OPERATOR, "", ALL),
    ("get",    "/api/v1/users", ADMIN, "", ALL),
    ("post",   "/api/v1/users", ADMIN, "account.import", ALL),
    ("get",    "/api/v1/users/{name}", ADMIN, "", ALL),
    ("put",    "/api/v1/users/{name}", ADMIN, "user.put", ALL),
    ("delete", "/api/v1/users/{name}", ADMIN, "user.remove", ALL),
    ("get",    "/api/v1/access-rules", ADMIN, "", ALL),
    ("get",    "/api/v1/access-rules/{id}", ADMIN, "", ALL),
    ("put",    "/api/v1/access-rules/{id}", ADMIN, "access_rule.put", ALL),
    ("delete", "/api/v1/access-rules/{id}", ADMIN, "access_rule.remove", ALL),
    ("post",   "/api/v1/accounts", ADMIN, "account.import", ALL),
    ("get",    "/api/v1/tokens", ADMIN, "", ALL),
    ("post",   "/api/v1/tokens", ADMIN, "token.add", ALL),
    ("delete", "/api/v1/tokens/{name}", ADMIN, "token.revoke", ALL),
    ("get",    "/api/v1/tenants", ADMIN, "", ALL),
    ("get",    "/api/v1/tenants/{name}", ADMIN, "", ALL),
    ("put",    "/api/v1/tenants/{name}", ADMIN, "tenant.put", PROVIDER),
    ("delete", "/api/v1/tenants/{name}", ADMIN, "tenant.remove", PROVIDER),
    ("get",    "/api/v1/tenants/{name}/usage", ADMIN, "", ALL),
    ("get",    "/api/v1/tenants/{name}/usage.csv", ADMIN, "", ALL),
    ("get",    "/metrics", VIEWER, "", ALL),
    ("get",    "/openapi.json", VIEWER, "", ALL),
];

/// Whether a call serves to find out why a node does not reach its cluster, or to repair that. No
/// such call shows the data of devices, or changes a cluster that works.
pub(crate) fn is_for_repair(method: &Method, path: &str) -> bool {
    const SHOWN: &str =
        "nodes shards cluster/load cluster/activity regions problems sinks clients config audit";
    let Some(path) = path.strip_prefix("/api/v1/") else {
        return true;
    };
    let is_shown = SHOWN.split(' ').any(|subject| subject == path);
    matches!(path, "session" | "reload" | "cluster/promote")
        || is_shown && matches!(*method, Method::GET | Method::HEAD)
}

/// The permission for a call of `path`, as the router names it.
pub(crate) fn permission(method: &Method, path: &str) -> Permission {
    let method = match *method {
        Method::HEAD => "get",
        ref other => other.as_str(),
    };
    let mut rows = TABLE.iter();
    let found = rows.find(|row| row.0.eq_ignore_ascii_case(method) && row.1 == path);
    match found {
        Some((_, _, role, action, callers)) => Permission {
            callers: *callers,
            role: *role,
            action: Some(*action).filter(|action| !action.is_empty()),
        },
        None => Permission {
            role: ADMIN,
            action: Some("other"),
            callers: PROVIDER,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_call_has_a_role_and_each_change_a_name_in_the_audit_log() {
        for (method, path, role, action, _) in TABLE {
            let is_redirect = path.starts_with("/api/v1/session/");
            let is_session = *path == "/api/v1/session" || is_redirect;
            let only_reads = *method == "get" || path.ends_with("preview");
            // A mutation of GraphQL has the name of the same change by a route of its own.
            let has_none = only_reads || is_session || *path == "/api/v1/graphql";
            assert_eq!(action.is_empty(), has_none, "{method} {path}");
            let signs_in = is_redirect || (is_session && *method == "post");
            assert_eq!(role.is_none(), signs_in, "{path}");
        }
    }

    #[test]
    fn a_call_that_is_not_listed_needs_an_admin() {
        assert_eq!(permission(&Method::PATCH, "/api/v1/fences").role, ADMIN);
        assert_eq!(permission(&Method::HEAD, "/api/v1/fences").role, VIEWER);
        let put = permission(&Method::PUT, "/api/v1/fences/{id}");
        assert_eq!((put.role, put.action), (DISPATCHER, Some("fence.put")));
    }
}
