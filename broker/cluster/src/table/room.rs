//! Decides whether new records have room, and which old ones they displace.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::hash::Hash;
use std::sync::Arc;

use meridian_auth::{ClusterAccounts, RecordOwner};

use super::record::{LimitOf, RoomLimit, TableRecord};

/// A record as the limits see it.
pub(super) struct Occupant<'a> {
    id: &'a str,
    owner: RecordOwner<'a>,
    tenant: Option<Arc<str>>,
    device: Option<&'a str>,
    time_ms: i64,
}

impl<'a> Occupant<'a> {
    pub(super) fn new(
        id: &'a str,
        record: &'a impl TableRecord,
        accounts: &ClusterAccounts,
    ) -> Self {
        let owner = record.owner();
        Occupant {
            id,
            tenant: tenant_of(&owner, accounts),
            owner,
            device: record.device(id),
            time_ms: record.time_ms(),
        }
    }

    /// Whether both records count against the same limit of this kind.
    fn shares(&self, of: LimitOf, other: &Occupant<'_>) -> bool {
        match of {
            LimitOf::Cluster => true,
            LimitOf::Provider => self.tenant.is_none() && other.tenant.is_none(),
            LimitOf::EachTenant => self.tenant.is_some() && self.tenant == other.tenant,
            LimitOf::AllTenants => self.tenant.is_some() && other.tenant.is_some(),
            LimitOf::EachDevice => self.device.is_some() && self.device == other.device,
            LimitOf::EachOwner => self.owner == other.owner,
        }
    }
}

fn tenant_of(owner: &RecordOwner<'_>, accounts: &ClusterAccounts) -> Option<Arc<str>> {
    let tenant = match owner {
        RecordOwner::Cluster => return None,
        RecordOwner::Regions { tenant, .. } => return tenant.map(Arc::from),
        RecordOwner::Region(region) => accounts.tenant_of_region(region)?,
        RecordOwner::User(user) => accounts.tenant_of_user((*user)?)?,
    };
    Some(Arc::clone(&tenant.name))
}

/// The ids of the `stored` records that the `wanted` ones displace, or the limit that refuses
/// them. A wanted record that is stored already needs no room, and is not displaced. `stored` is
/// sorted by id.
pub(super) fn displaced<'a>(
    limits: &[RoomLimit],
    stored: &[Occupant<'a>],
    wanted: &[Occupant<'_>],
) -> Result<BTreeSet<&'a str>, RoomLimit> {
    let wanted_ids: BTreeSet<&str> = wanted.iter().map(|one| one.id).collect();
    let is_new = |one: &&Occupant<'_>| stored.binary_search_by(|old| old.id.cmp(one.id)).is_err();
    let mut gone = BTreeSet::new();
    for limit in limits {
        let mut new: Vec<&Occupant<'_>> = wanted.iter().filter(is_new).collect();
        new.retain(|one| one.shares(limit.of, one));
        while let Some(&first) = new.first() {
            let added = new
                .extract_if(.., |one| first.shares(limit.of, one))
                .count();
            let old = stored.iter().filter(|one| first.shares(limit.of, one));
            let mut old: Vec<&Occupant<'a>> = old.filter(|one| !gone.contains(one.id)).collect();
            // Nodes that add records at the same time can have exceeded the limit.
            let excess = (old.len() + added).saturating_sub(limit.max);
            if excess == 0 {
                continue;
            }
            old.retain(|one| !wanted_ids.contains(one.id));
            if !limit.displaces || old.len() < excess {
                return Err(*limit);
            }
            old.sort_by_key(|one| one.time_ms);
            let old = largest_owner_first(old, |one| one.tenant.as_deref());
            gone.extend(old[..excess].iter().map(|one| one.id));
        }
    }
    Ok(gone)
}

/// Reorders `records`, which begin with the oldest one. The old records of the owner that has most
/// come first, so that a busy tenant displaces its own. With one owner, the order stays.
pub fn largest_owner_first<T, O: Eq + Hash>(records: Vec<T>, owner: impl Fn(&T) -> O) -> Vec<T> {
    let mut counts: HashMap<O, usize> = HashMap::new();
    let with_rank = |record: T| {
        let count = counts.entry(owner(&record)).or_default();
        *count += 1;
        (*count, record)
    };
    let mut ranked: Vec<(usize, T)> = records.into_iter().rev().map(with_rank).collect();
    ranked.reverse();
    ranked.sort_by_key(|(rank, _)| Reverse(*rank));
    ranked.into_iter().map(|(_, record)| record).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An id such as `ax3` names the tenant (`-` for the provider), the device and the time.
    fn occupants(ids: &str) -> Vec<Occupant<'_>> {
        let occupants = ids.split_whitespace().map(|id| Occupant {
            id,
            owner: RecordOwner::User(Some(&id[..2])),
            tenant: (!id.starts_with('-')).then(|| id[..1].into()),
            device: Some(&id[1..2]),
            time_ms: id[2..].parse().unwrap(),
        });
        occupants.collect()
    }

    #[test]
    fn limits_refuse_or_displace_only_among_the_records_that_count_together() {
        use LimitOf::*;
        let (refusing, displacing) = (RoomLimit::refusing, RoomLimit::displacing);
        let stored = occupants("-v1 ax4 ax5 ay3 bz2");
        for (limits, wanted, expected) in [
            (vec![refusing(Cluster, 6)], "bz9", Ok("")),
            (vec![refusing(Cluster, 6)], "bz8 -v9", Err(Cluster)),
            (vec![refusing(Cluster, 1)], "bz2", Ok("")),
            (vec![refusing(Provider, 1)], "ax9", Ok("")),
            (vec![refusing(Provider, 1)], "-v9", Err(Provider)),
            (vec![refusing(EachTenant, 3)], "bz9 -v7 -v8 -v9", Ok("")),
            (vec![refusing(EachTenant, 3)], "bz9 ax9", Err(EachTenant)),
            (vec![refusing(AllTenants, 4)], "-v9", Ok("")),
            (vec![refusing(AllTenants, 4)], "cw9", Err(AllTenants)),
            (vec![displacing(Cluster, 5)], "bz9", Ok("ay3")),
            (vec![displacing(Cluster, 5)], "bz9 ay3", Ok("ax4")),
            (vec![displacing(Cluster, 3)], "bz9", Ok("-v1 ax4 ay3")),
            (vec![displacing(Cluster, 1)], "bz8 bz9", Err(Cluster)),
            (
                vec![displacing(EachDevice, 2), displacing(Cluster, 5)],
                "ax9",
                Ok("ax4"),
            ),
            (
                vec![displacing(EachOwner, 2), refusing(Cluster, 5)],
                "ax9",
                Ok("ax4"),
            ),
            (
                vec![displacing(EachOwner, 2), refusing(Cluster, 5)],
                "ay9",
                Err(Cluster),
            ),
        ] {
            let gone = displaced(&limits, &stored, &occupants(wanted));
            let gone = gone.map(|ids| Vec::from_iter(ids).join(" "));
            assert_eq!(
                gone.as_deref().map_err(|limit| limit.of),
                expected,
                "{limits:?}, {wanted}"
            );
        }
    }

    #[test]
    fn the_owner_with_most_records_loses_its_oldest_ones_first() {
        let records = vec![('a', 1), ('b', 2), ('b', 3), ('b', 4)];
        let ordered = largest_owner_first(records, |(owner, _)| *owner);
        assert_eq!(ordered, [('b', 2), ('b', 3), ('a', 1), ('b', 4)]);
    }
}
