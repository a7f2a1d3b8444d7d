//! Names the owner of each kind of record in the meta group, and removes the records of an owner.
//!
//! A record that a user has made for the company, such as a rule or a job, is not the user's. It
//! stays, and names its author.

use std::collections::HashSet;
use std::sync::LazyLock;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use meridian_auth::{RecordOwner, Scope, Tenant};
use meridian_base::runtime::try_join_all;
use meridian_cluster::table::TableRecord;
use meridian_core::agreed::LogVersion;
use meridian_node::node::Node;
use meridian_queries::device_keys::has_device;
use meridian_shard::facts::{self, FactKind};
use meridian_shard::log;

use super::error::RemovalError;
use crate::acknowledgements::Acknowledgement;
use crate::commands::record::{CommandRecord, device_in_id};
use crate::critical_record::CriticalRecord;
use crate::job_record::JobRecord;
use crate::links::stored::StoredLink;
use crate::push::PushSubscription;
use crate::{jobs, notifications};

/// Deletions that are under way at a time.
const DELETIONS_MAX: usize = 50;
/// Keys of devices in one entry.
const KEYS_MAX: usize = 10_000;

static NO_NAMES: LazyLock<HashSet<String>> = LazyLock::new(HashSet::new);

/// Removes the records of one kind. The match has no default, so a new kind does not compile until
/// it has an owner here.
fn remove_kind<'a>(
    node: &'a Node,
    kind: FactKind,
    owner: &'a RemovedOwner<'a>,
) -> Option<BoxFuture<'a, Result<(), RemovalError>>> {
    use FactKind as Kind;
    Some(match kind {
        // The record names its device, its user, or its region and so its tenant.
        Kind::CustomerLink => by_record::<StoredLink>(node, owner).boxed(),
        Kind::CriticalAlert => by_record::<CriticalRecord>(node, owner).boxed(),
        Kind::Acknowledged => by_record::<Acknowledgement>(node, owner).boxed(),
        Kind::PushSubscription => by_record::<PushSubscription>(node, owner).boxed(),
        Kind::Job => by_record::<JobRecord>(node, owner).boxed(),
        Kind::Command => commands(node, owner).boxed(),
        // The id names the tenant.
        Kind::AlertRule
        | Kind::RuleBacklog
        | Kind::CriticalBacklog
        | Kind::RuleMessages
        | Kind::ReportSchedule
        | Kind::ReportsSent
        | Kind::Severities
        | Kind::Audit => by_id(node, kind, owner.tenant?).boxed(),
        // Each line belongs to a device.
        Kind::JobDevices | Kind::PendingAlerts if owner.devices.is_empty() => return None,
        Kind::JobDevices => async { Ok(jobs::roster::erase(node, owner.devices).await?) }.boxed(),
        // This includes the lines in the backlogs and the messages of all rules.
        Kind::PendingAlerts => {
            async { Ok(notifications::erase(node, owner.devices).await?) }.boxed()
        }
        // Each node derives its record from the jobs, once a second.
        Kind::JobListeners => return None,
        // The bill is the provider's. It has only numbers, and the name of a tenant stays reserved.
        Kind::TenantUsage => return None,
        // These belong to the cluster, and name no user, device or tenant.
        Kind::ClusterId
        | Kind::Lineage
        | Kind::Settings
        | Kind::DevicesByTenant
        | Kind::CursorKey
        | Kind::Accepted
        | Kind::Promoted
        | Kind::Backup
        | Kind::ScheduledBackup
        | Kind::BackupAncestry
        | Kind::Balanced
        | Kind::Recovered
        | Kind::NoRoom
        | Kind::Evicted
        | Kind::SinkTopics
        | Kind::CopiedLog
        | Kind::SessionKeys
        | Kind::EndedSessions
        | Kind::JobTurn
        | Kind::CriticalSearch
        | Kind::ScrubPlan
        | Kind::Scrubbed => return None,
    })
}

/// The users, the devices or the tenant whose data are removed.
pub(super) struct RemovedOwner<'a> {
    users: &'a HashSet<String>,
    /// By key.
    devices: &'a HashSet<String>,
    tenant: Option<&'a Tenant>,
}

impl<'a> RemovedOwner<'a> {
    pub(super) fn users(users: &'a HashSet<String>) -> Self {
        RemovedOwner {
            users,
            ..Self::devices(&NO_NAMES)
        }
    }

    pub(super) fn devices(devices: &'a HashSet<String>) -> Self {
        RemovedOwner {
            users: &NO_NAMES,
            devices,
            tenant: None,
        }
    }

    pub(super) fn tenant(tenant: &'a Tenant) -> Self {
        RemovedOwner {
            tenant: Some(tenant),
            ..Self::devices(&NO_NAMES)
        }
    }

    fn has_user(&self, name: &str) -> bool {
        self.users.contains(name)
            || self
                .tenant
                .is_some_and(|tenant| tenant.short_user(name) != name)
    }

    /// A user that has left a tenant no longer finds its sessions there, so they are the tenant's.
    pub(super) fn has_session(&self, client_id: &str, user: &str) -> bool {
        self.has_user(user) || self.tenant.is_some_and(|tenant| tenant.owns_id(client_id))
    }

    fn has_device(&self, key: &str) -> bool {
        self.devices.contains(key) || self.tenant.is_some_and(|tenant| has_device(tenant, key))
    }

    fn has_record(&self, id: &str, record: &impl TableRecord) -> bool {
        let is_owner = match (record.owner(), self.tenant) {
            (RecordOwner::User(name), _) => name.is_some_and(|name| self.has_user(name)),
            (RecordOwner::Region(region), Some(own)) => own.has_region(region),
            (RecordOwner::Regions { tenant, .. }, Some(own)) => tenant == Some(&own.name),
            (RecordOwner::Cluster, _) | (_, None) => false,
        };
        is_owner || record.device(id).is_some_and(|key| self.has_device(key))
    }
}

/// Removes all records of `owner`.
pub(super) async fn remove(node: &Node, owner: &RemovedOwner<'_>) -> Result<(), RemovalError> {
    for kind in FactKind::ALL {
        if let Some(removal) = remove_kind(node, *kind, owner) {
            removal.await?;
        }
    }
    Ok(())
}

async fn by_record<R: TableRecord>(
    node: &Node,
    owner: &RemovedOwner<'_>,
) -> Result<(), RemovalError> {
    let table = node.table::<R>(Scope::cluster());
    Ok(table
        .remove_where(&|id, record| owner.has_record(id, record))
        .await?)
}

async fn commands(node: &Node, owner: &RemovedOwner<'_>) -> Result<(), RemovalError> {
    let table = node.table::<CommandRecord>(Scope::cluster());
    // Jobs can have 100,000 commands, which must not all be parsed while the state is locked.
    let is_meant = |id: &str| device_in_id(id).is_some_and(|key| owner.has_device(key));
    Ok(table.remove_by_ids(&is_meant).await?)
}

/// Removes the facts whose ids begin with `TENANT:` or `TENANT/`.
async fn by_id(node: &Node, kind: FactKind, tenant: &Tenant) -> Result<(), RemovalError> {
    let (meta, prefix) = (&node.cluster.meta, format!("{}{}", kind.key(), tenant.name));
    // A rule of the provider may have the bare name of a tenant as its id.
    let is_own = |key: &&str| match &key[prefix.len()..] {
        "" => kind == FactKind::Severities,
        rest => rest.starts_with([':', '/']),
    };
    let keys: Vec<String> = {
        let state = meta.lock();
        let keys = state.facts().entries_below(&prefix).map(|(key, _)| key);
        keys.filter(is_own).map(str::to_owned).collect()
    };
    for keys in keys.chunks(DELETIONS_MAX) {
        let deletions = Vec::from_iter(keys.iter().map(|key| meta.change_fact(facts::delete(key))));
        try_join_all(deletions)
            .await
            .map_err(RemovalError::of_meta)?;
    }
    Ok(())
}

/// Erases the former versions of a tenant's fences, and devices from the groups of all such
/// versions. A cluster with a node of release 0.3 keeps them.
pub(super) async fn erase_former_fences(
    node: &Node,
    owner: &RemovedOwner<'_>,
) -> Result<(), RemovalError> {
    if !node
        .broker
        .tracking
        .log_format
        .may_write(LogVersion::V7)
        .await
    {
        return Ok(());
    }
    let mut rest = Vec::from_iter(owner.devices.iter().cloned());
    loop {
        let erase = log::EraseFormerFences {
            id_prefix: owner.tenant.map(|tenant| tenant.own_id("")),
            devices: rest.split_off(rest.len().saturating_sub(KEYS_MAX)),
        };
        let entry = log::MetaEntry {
            erase_former_fences: Some(Box::new(erase)),
            ..Default::default()
        };
        node.cluster
            .meta
            .change(entry)
            .await
            .map_err(RemovalError::of_meta)?;
        if rest.is_empty() {
            return Ok(());
        }
    }
}
