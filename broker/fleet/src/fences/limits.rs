//! The limits of the number, the size and the overlap of fences, for tenants and for the cluster.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_auth::{ClusterAccounts, Tenant};
use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_geo_engine::{Fence, FenceOverlap, deepest_overlap};
use meridian_raft::long_work;
use meridian_shard::{FenceStore, log};

use super::owners::belongs_to;

/// Largest size of all fences, bytes. A new shard gets them as one log entry, and nodes send each
/// other at most 64 MiB in one message. The difference is for changes at the same time.
pub const ALL_BYTES_MAX: usize = 60 << 20;
/// Largest size of the fences of one tenant, bytes, so that no tenant takes the room of all.
pub const TENANT_BYTES_MAX: usize = 8 << 20;
/// Fences of one tenant at one place. The shard compares each position there with all of them.
const TENANT_OVERLAP_MAX: u32 = 1000;

/// The limit that a change of the fences would exceed.
#[derive(Debug, thiserror::Error)]
pub enum FenceLimitError {
    #[error(
        "the tenant {tenant} would have {count} fences, and its limit is {limit}: remove fences, \
         or ask the operator of the cluster for a higher limit"
    )]
    TenantCount {
        tenant: Arc<str>,
        count: usize,
        limit: u32,
    },
    #[error(
        "the fences of the tenant {tenant} would have {bytes} bytes, and the limit is \
         {TENANT_BYTES_MAX}: remove fences, or draw them with fewer positions"
    )]
    TenantSize { tenant: Arc<str>, bytes: usize },
    #[error(
        "{} fences of the tenant {tenant} would overlap near {:.4},{:.4}, and the limit is \
         {TENANT_OVERLAP_MAX}: remove some of them, make them smaller, or use one fence for \
         several vehicles",
        overlap.areas, overlap.place[0], overlap.place[1]
    )]
    TenantOverlap {
        tenant: Arc<str>,
        overlap: FenceOverlap,
    },
    #[error(
        "all fences together would have {} bytes, and the limit is {ALL_BYTES_MAX}: remove fences, \
         or draw them with fewer positions",
        bytes.map_or_else(|| "too many".to_owned(), |bytes| bytes.to_string())
    )]
    ClusterSize { bytes: Option<usize> },
}

impl OperationError for FenceLimitError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::TenantCount { .. } | Self::TenantOverlap { .. } => OperationErrorKind::Conflict,
            Self::TenantSize { .. } | Self::ClusterSize { .. } => OperationErrorKind::TooLarge,
        }
    }

    fn field(&self) -> Option<&str> {
        (self.kind() == OperationErrorKind::TooLarge).then_some("/")
    }
}

/// Refuses a change of a tenant after which it has too many fences, too large ones, or too many at
/// one place. A tenant that is above a limit can still make changes that add nothing.
pub fn check_limits(
    fences: &FenceStore,
    change: &log::PutFences,
    tenant: &Tenant,
) -> Result<(), FenceLimitError> {
    long_work(fences.bytes(), || {
        check_amount(fences, change, tenant)?;
        check_overlap(fences, change, tenant)
    })
}

fn check_overlap(
    fences: &FenceStore,
    change: &log::PutFences,
    tenant: &Tenant,
) -> Result<(), FenceLimitError> {
    if change.upserts.is_empty() {
        return Ok(());
    }
    let own = || {
        fences
            .iter()
            .map(|fence| &**fence)
            .filter(|fence| belongs_to(fence, tenant))
    };
    let ids = change.upserts.iter().map(|record| &record.id);
    let changed: BTreeSet<&str> = ids.chain(&change.removes).map(String::as_str).collect();
    // They were validated before.
    let parse =
        |record: &log::FenceRecord| Fence::from_record(&record.feature_json, 0, record.extended);
    let put = change.upserts.iter().flat_map(parse).map(Cow::Owned);
    let kept = own().filter(|fence| !changed.contains(fence.id()));
    let overlap = deepest_overlap(kept.map(Cow::Borrowed).chain(put));
    if overlap.areas > TENANT_OVERLAP_MAX && overlap.areas > deepest_overlap(own()).areas {
        let tenant = Arc::clone(&tenant.name);
        return Err(FenceLimitError::TenantOverlap { tenant, overlap });
    }
    Ok(())
}

/// Checks only the number and the size of the fences, which suffices if no shape changes.
pub(super) fn check_amount(
    fences: &FenceStore,
    change: &log::PutFences,
    tenant: &Tenant,
) -> Result<(), FenceLimitError> {
    fn size(record: &log::FenceRecord) -> (&str, usize) {
        (&record.id, record.feature_json.len())
    }
    let all = fences.records().zip(fences.iter());
    let own = all.filter(|(_, fence)| belongs_to(fence, tenant));
    let mut sizes: BTreeMap<&str, usize> = own.map(|(record, _)| size(record)).collect();
    let former_count = sizes.len();
    for id in &change.removes {
        sizes.remove(id.as_str());
    }
    sizes.extend(change.upserts.iter().map(size));
    let (name, count, bytes) = (&tenant.name, sizes.len(), sizes.values().sum::<usize>());
    if let Some(limit) = tenant.limits.fences
        && count > former_count.max(limit as usize)
    {
        return Err(FenceLimitError::TenantCount {
            tenant: Arc::clone(name),
            count,
            limit,
        });
    }
    check_tenant_size(bytes, fences, tenant)
}

/// Refuses this size of a tenant's fences if it is too large, and larger than their present size.
pub(super) fn check_tenant_size(
    bytes: usize,
    fences: &FenceStore,
    tenant: &Tenant,
) -> Result<(), FenceLimitError> {
    let all = fences.records().zip(fences.iter());
    let own = all.filter(|(_, fence)| belongs_to(fence, tenant));
    let sizes = own.map(|(record, _)| record.feature_json.len());
    if bytes > TENANT_BYTES_MAX && bytes > sizes.sum::<usize>() {
        return Err(FenceLimitError::TenantSize {
            tenant: Arc::clone(&tenant.name),
            bytes,
        });
    }
    Ok(())
}

/// Refuses a change that makes the fences too large. Fences can always be removed.
pub fn check_change_size(
    fences: &FenceStore,
    change: &log::PutFences,
    accounts: &ClusterAccounts,
) -> Result<(), FenceLimitError> {
    match change.upserts.is_empty() {
        true => Ok(()),
        false => check_size(fences.bytes_after(change), accounts),
    }
}

/// Refuses this size of all fences if it is too large.
pub(super) fn check_size(bytes: usize, accounts: &ClusterAccounts) -> Result<(), FenceLimitError> {
    if bytes <= ALL_BYTES_MAX {
        return Ok(());
    }
    // The number would tell a tenant the size of the fences of the others.
    let bytes = (!accounts.has_tenants()).then_some(bytes);
    Err(FenceLimitError::ClusterSize { bytes })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fences_that_no_node_could_send_together_are_refused() {
        let large = log::FenceRecord {
            feature_json: "x".repeat(ALL_BYTES_MAX),
            ..Default::default()
        };
        let change = log::PutFences {
            upserts: vec![large],
            ..Default::default()
        };
        let (fences, accounts) = (FenceStore::default(), ClusterAccounts::default());
        let refused = check_change_size(&fences, &change, &accounts).unwrap_err();
        assert_eq!(refused.kind(), OperationErrorKind::TooLarge);
        assert!(check_change_size(&fences, &log::PutFences::default(), &accounts).is_ok());
    }
}
