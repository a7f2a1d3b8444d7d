//! The role that each call of the API needs, and its name in the audit log.
//!
//! The only place for both. A call that is missing here needs an admin; a test finds it.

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
}

const NOBODY: Option<Role> = None;
const VIEWER: Option<Role> = Some(Role::Viewer);
const DISPATCHER: Option<Role> = Some(Role::Dispatcher);
const OPERATOR: Option<Role> = Some(Role::Operator);
const ADMIN: Option<Role> = Some(Role::Admin);

/// Method, path, role, action. An empty action: the call changes nothing, or its changes have names
/// of their own.
#[rustfmt::skip]
pub(crate) const TABLE: &[(&str, &str, Option<Role>, &str)] = &[
    ("post",   "/api/v1/session", NOBODY, ""),
    ("get",    "/api/v1/session", VIEWER, ""),
    ("delete", "/api/v1/session", VIEWER, ""),
    ("get",    "/api/v1/session/methods", NOBODY, ""),
    ("post",   "/api/v1/session/oidc", NOBODY, ""),
    ("post",   "/api/v1/session/oidc/code", NOBODY, ""),
    ("get",    "/api/v1/fences", VIEWER, ""),
    ("put",    "/api/v1/fences", DISPATCHER, "fence.replace_all"),
    ("post",   "/api/v1/fences", DISPATCHER, "fence.add"),
    ("get",    "/api/v1/fences/{id}", VIEWER, ""),
    ("put",    "/api/v1/fences/{id}", DISPATCHER, "fence.put"),
    ("delete", "/api/v1/fences/{id}", DISPATCHER, "fence.remove"),
    ("get",    "/api/v1/positions", VIEWER, ""),
    ("get",    "/api/v1/positions/stream", VIEWER, ""),
    ("get",    "/api/v1/positions/{device}", VIEWER, ""),
    ("get",    "/api/v1/address", VIEWER, ""),
    ("get",    "/api/v1/customer-links", DISPATCHER, ""),
    ("post",   "/api/v1/customer-links", DISPATCHER, "customer_link.add"),
    ("delete", "/api/v1/customer-links/{id}", DISPATCHER, "customer_link.revoke"),
    ("get",    "/api/v1/devices", VIEWER, ""),
    ("delete", "/api/v1/devices", ADMIN, "device.forget_silent"),
    ("get",    "/api/v1/devices/{device}", VIEWER, ""),
    ("delete", "/api/v1/devices/{device}", ADMIN, "device.forget"),
    ("get",    "/api/v1/devices/{device}/explain", VIEWER, ""),
    ("get",    "/api/v1/devices/{device}/track", VIEWER, ""),
    ("get",    "/api/v1/devices/{device}/trips", VIEWER, ""),
    ("get",    "/api/v1/devices/{device}/commands", VIEWER, ""),
    ("post",   "/api/v1/devices/{device}/commands", DISPATCHER, "device.command"),
    ("get",    "/api/v1/jobs", VIEWER, ""),
    ("post",   "/api/v1/jobs", DISPATCHER, "job.add"),
    ("get",    "/api/v1/jobs/{id}", VIEWER, ""),
    ("get",    "/api/v1/jobs/{id}/devices", VIEWER, ""),
    ("post",   "/api/v1/jobs/{id}/cancel", DISPATCHER, "job.cancel"),
    ("get",    "/api/v1/vehicles", VIEWER, ""),
    ("post",   "/api/v1/vehicles", DISPATCHER, "vehicle.import"),
    ("get",    "/api/v1/vehicles.csv", VIEWER, ""),
    ("get",    "/api/v1/vehicles/{device}", VIEWER, ""),
    ("put",    "/api/v1/vehicles/{device}", DISPATCHER, "vehicle.put"),
    ("delete", "/api/v1/vehicles/{device}", DISPATCHER, "vehicle.remove"),
    ("get",    "/api/v1/figures", VIEWER, ""),
    ("get",    "/api/v1/alerts", VIEWER, ""),
    ("get",    "/api/v1/alerts/acknowledged", VIEWER, ""),
    ("post",   "/api/v1/alerts/acknowledged", DISPATCHER, "alert.acknowledge_many"),
    ("put",    "/api/v1/alerts/{event_id}/acknowledged", DISPATCHER, "alert.acknowledge"),
    ("delete", "/api/v1/alerts/{event_id}/acknowledged", DISPATCHER, "alert.reopen"),
    ("get",    "/api/v1/notification-channels", DISPATCHER, ""),
    ("get",    "/api/v1/alert-rules", DISPATCHER, ""),
    ("put",    "/api/v1/alert-rules/{id}", DISPATCHER, "alert_rule.put"),
    ("delete", "/api/v1/alert-rules/{id}", DISPATCHER, "alert_rule.remove"),
    ("post",   "/api/v1/alert-rules/{id}/test", DISPATCHER, "alert_rule.test"),
    ("get",    "/api/v1/report-schedules", DISPATCHER, ""),
    ("put",    "/api/v1/report-schedules/{id}", DISPATCHER, "report_schedule.put"),
    ("delete", "/api/v1/report-schedules/{id}", DISPATCHER, "report_schedule.remove"),
    ("post",   "/api/v1/report-schedules/{id}/test", DISPATCHER, "report_schedule.test"),
    ("get",    "/api/v1/graphql", VIEWER, ""),
    ("post",   "/api/v1/graphql", VIEWER, ""),
    ("get",    "/api/v1/nodes", VIEWER, ""),
    ("post",   "/api/v1/nodes/{id}/{what}", OPERATOR, "node.change"),
    ("post",   "/api/v1/cluster/promote", ADMIN, "cluster.promote"),
    ("post",   "/api/v1/cluster/rebalance", OPERATOR, "cluster.rebalance"),
    ("get",    "/api/v1/problems", VIEWER, ""),
    ("get",    "/api/v1/regions", VIEWER, ""),
    ("put",    "/api/v1/regions/{name}", OPERATOR, "region.add"),
    ("delete", "/api/v1/regions/{name}", OPERATOR, "region.remove"),
    ("get",    "/api/v1/shards", VIEWER, ""),
    ("post",   "/api/v1/shards/{name}/split", OPERATOR, "shard.split"),
    ("post",   "/api/v1/shards/{name}/transfer/{to}", OPERATOR, "shard.transfer"),
    ("post",   "/api/v1/shards/{name}/verify", OPERATOR, "shard.verify"),
    ("post",   "/api/v1/shards/{name}/move/{from}/{to}", OPERATOR, "shard.move"),
    ("get",    "/api/v1/clients", OPERATOR, ""),
    ("get",    "/api/v1/clients/{id}", OPERATOR, ""),
    ("delete", "/api/v1/clients/{id}", OPERATOR, "client.kick"),
    ("get",    "/api/v1/trace", OPERATOR, ""),
    ("get",    "/api/v1/sinks", OPERATOR, ""),
    ("post",   "/api/v1/sinks/{name}/pause", OPERATOR, "sink.pause"),
    ("post",   "/api/v1/sinks/{name}/resume", OPERATOR, "sink.resume"),
    ("post",   "/api/v1/sinks/{name}/replay", OPERATOR, "sink.replay"),
    ("delete", "/api/v1/sinks/{name}/replay", OPERATOR, "sink.stop_replay"),
    ("post",   "/api/v1/sinks/{name}/test", OPERATOR, "sink.test"),
    ("post",   "/api/v1/publish", DISPATCHER, PUBLISH),
    ("get",    "/api/v1/push", VIEWER, ""),
    ("get",    "/api/v1/push/subscriptions", VIEWER, ""),
    ("post",   "/api/v1/push/subscriptions", VIEWER, "push.subscribe"),
    ("delete", "/api/v1/push/subscriptions/{id}", VIEWER, "push.unsubscribe"),
    ("get",    "/api/v1/config", VIEWER, ""),
    ("get",    "/api/v1/backup", OPERATOR, ""),
    ("post",   "/api/v1/backup", ADMIN, "backup.create"),
    ("put",    "/api/v1/backup", ADMIN, "backup.note"),
    ("post",   "/api/v1/reload", OPERATOR, "files.reload"),
    ("get",    "/api/v1/audit", OPERATOR, ""),
    ("get",    "/api/v1/users", ADMIN, ""),
    ("get",    "/api/v1/users/{name}", ADMIN, ""),
    ("put",    "/api/v1/users/{name}", ADMIN, "user.put"),
    ("delete", "/api/v1/users/{name}", ADMIN, "user.remove"),
    ("get",    "/api/v1/access-rules", ADMIN, ""),
    ("get",    "/api/v1/access-rules/{id}", ADMIN, ""),
    ("put",    "/api/v1/access-rules/{id}", ADMIN, "access_rule.put"),
    ("delete", "/api/v1/access-rules/{id}", ADMIN, "access_rule.remove"),
    ("post",   "/api/v1/accounts", ADMIN, "account.import"),
    ("get",    "/api/v1/tokens", ADMIN, ""),
    ("post",   "/api/v1/tokens", ADMIN, "token.add"),
    ("delete", "/api/v1/tokens/{name}", ADMIN, "token.revoke"),
    ("get",    "/metrics", VIEWER, ""),
    ("get",    "/openapi.json", VIEWER, ""),
];

/// Whether a call serves to find out why a node does not reach its cluster, or to repair that. No
/// such call shows the data of devices, or changes a cluster that works.
pub(crate) fn is_for_repair(method: &Method, path: &str) -> bool {
    const SHOWN: &str = "nodes shards regions problems sinks clients config audit";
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
        Some((_, _, role, action)) => Permission {
            role: *role,
            action: Some(*action).filter(|action| !action.is_empty()),
        },
        None => Permission {
            role: ADMIN,
            action: Some("other"),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_call_has_a_role_and_each_change_a_name_in_the_audit_log() {
        for (method, path, role, action) in TABLE {
            let is_redirect = path.starts_with("/api/v1/session/");
            let is_session = *path == "/api/v1/session" || is_redirect;
            // A mutation of GraphQL has the name of the same change by a route of its own.
            let has_none = *method == "get" || is_session || *path == "/api/v1/graphql";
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
