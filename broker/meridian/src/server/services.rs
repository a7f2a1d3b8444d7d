//! The list of all background work of a node. It runs with or without a listener for the API.

use std::sync::Arc;

use meridian_backup::{AuthPaths, BackupSchedule};
use meridian_config::Config;
use meridian_connectors::bridges;
use meridian_connectors::running_sinks::Sinks;
use meridian_fleet::links::ending::ArrivalSearches;
use meridian_fleet::notifications::{self, Channels};
use meridian_fleet::{commands, critical_alerts, fences, jobs, links, removal, reports};
use meridian_node::accounts::rehash;
use meridian_node::node::Node;
use meridian_node::tenant_bill::BillRetention;

/// The parts of the running services that the API uses.
pub(super) struct NodeServices {
    /// The server stops them before the node. All other services end with the node.
    pub(super) sinks: Arc<Sinks>,
    pub(super) schedule: Option<Arc<BackupSchedule>>,
    pub(super) channels: Option<Arc<Channels>>,
    pub(super) arrival_searches: Arc<ArrivalSearches>,
}

/// Starts all services.
pub(super) fn start(config: &Config, node: &Arc<Node>) -> NodeServices {
    meridian_backup::answer_other_nodes(node);
    let sinks = Arc::new(Sinks::start(config, node));
    meridian_queries::answer_other_nodes(node);
    node.spawn(meridian_cluster::stored_audit::run(Arc::clone(
        &node.cluster,
    )));
    commands::start(node);
    critical_alerts::start(node);
    rehash::start(node);
    fences::start(node);
    jobs::start(node);
    removal::start(node);
    node.start_tenant_bill();
    node.start_duty(BillRetention::new(&node.cluster.meta));
    bridges::start(config, node);
    #[cfg(target_os = "linux")]
    super::huge_pages::start(node);
    let schedule = schedule_backups(config, node);
    let channels = config
        .notifications
        .clone()
        .map(Channels::new)
        .map(Arc::new);
    notifications::start(node, channels.clone().unwrap_or_default());
    if let Some(channels) = &channels {
        reports::start(node, Arc::clone(channels));
    }
    let arrival_searches = links::start(node);
    NodeServices {
        sinks,
        schedule,
        channels,
        arrival_searches,
    }
}

/// The files of the users and the access rules, for backups.
pub(super) fn auth_paths(config: &Config) -> AuthPaths {
    AuthPaths {
        users: config
            .auth
            .users_file
            .as_ref()
            .map(|file| file.path.clone()),
        acl: config.auth.acl_file.as_ref().map(|file| file.path.clone()),
    }
}

/// Starts the backups that the configuration names, if any.
fn schedule_backups(config: &Config, node: &Arc<Node>) -> Option<Arc<BackupSchedule>> {
    let schedule = BackupSchedule::new(config.backup.clone()?, auth_paths(config));
    let schedule = Arc::new(schedule);
    schedule.start(node);
    Some(schedule)
}
