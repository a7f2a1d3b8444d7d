//! Acknowledged alerts: all dispatchers see that one of them takes care of an alert.
//!
//! They are records in the meta group, which every node has. A new one displaces one whose alert
//! has left the event log. At the limit, it displaces the oldest one of the tenant that has most,
//! whose alert is then open again. The record of a critical alert keeps a copy.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::Hasher as _;
use std::sync::Arc;

use meridian_auth::{RecordOwner, Scope};
use meridian_base::clock::wall_ms;
use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_cluster::table::{LimitOf, RoomLimit, TableError, TableRecord};
use meridian_node::node::Node;
use meridian_queries::history::alerts::{by_id, place_in_id};
use meridian_queries::history::{HistoryQueryError, stored};
use meridian_shard::facts;
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use crate::critical_record::CriticalRecord;

/// An acknowledged alert.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acknowledgement {
    /// The id of the record: the [`hash`] of `event_id`. Release 0.2 chose any free number below
    /// 4000 instead, and such records keep their ids.
    place: u64,
    pub event_id: String,
    pub region: String,
    /// Release 0.3 has not stored it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    device_key: Option<String>,
    /// Time of the alert.
    pub ts: i64,
    /// The user; `None` if the API asked for no sign-in.
    pub by: Option<String>,
    pub at_ms: i64,
}

impl TableRecord for Acknowledgement {
    const PREFIX: &'static str = facts::ACKNOWLEDGED;
    const NOUN: &'static str = "acknowledgement";
    const LIMITS: &'static [RoomLimit] = &[RoomLimit::displacing(LimitOf::Cluster, 4000)];

    fn owner(&self) -> RecordOwner<'_> {
        RecordOwner::Region(&self.region)
    }

    fn device<'a>(&'a self, _id: &'a str) -> Option<&'a str> {
        self.device_key.as_deref()
    }

    fn time_ms(&self) -> i64 {
        self.at_ms
    }
}

impl Acknowledgement {
    fn kept_in(record: &CriticalRecord) -> Option<Self> {
        Some(Acknowledgement {
            at_ms: record.acknowledged_ms?,
            by: record.acknowledged_by.clone(),
            place: hash(&record.alert.event_id),
            event_id: record.alert.event_id.clone(),
            region: record.alert.region.clone(),
            device_key: Some(record.device_key.clone()),
            ts: record.alert.ts_ms,
        })
    }

    /// Whether the history or the event log still has the alert.
    fn is_logged(&self, node: &Node) -> bool {
        if stored::is_complete(node) && stored::complete_since_ms(node) <= Some(self.ts) {
            return true;
        }
        let place = place_in_id(&self.event_id);
        let shard = place.and_then(|(shard, offset)| Some((node.shards.named(shard)?, offset)));
        shard.is_some_and(|(shard, offset)| offset >= shard.outline().first_offset())
    }
}

/// Why an alert was not acknowledged, or not opened again.
#[derive(Debug, thiserror::Error)]
pub enum AcknowledgementError {
    #[error("no alert {event_id} is acknowledged")]
    NotAcknowledged { event_id: String },
    #[error(transparent)]
    History(#[from] HistoryQueryError),
    #[error(transparent)]
    Table(#[from] TableError),
}

impl OperationError for AcknowledgementError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::NotAcknowledged { .. } => OperationErrorKind::NotFound,
            Self::History(_) => OperationErrorKind::Unavailable,
            Self::Table(error) => error.kind(),
        }
    }
}

/// The acknowledgements of one moment, by the ids of their alerts. It also finds those of release
/// 0.2, whose keys do not follow from their alerts.
pub struct AcknowledgementIndex(HashMap<String, Arc<Acknowledgement>>);

impl AcknowledgementIndex {
    /// Shares the parsed records with the table, and indexes them outside its lock.
    pub fn read(node: &Node, scope: &Scope) -> Self {
        Self::of(list(node, scope))
    }

    pub(crate) fn of(records: Vec<Arc<Acknowledgement>>) -> Self {
        let entries = records.into_iter().map(|one| (one.event_id.clone(), one));
        AcknowledgementIndex(entries.collect())
    }

    pub fn get(&self, event_id: &str) -> Option<&Arc<Acknowledgement>> {
        self.0.get(event_id)
    }
}

/// The acknowledgements that `scope` covers.
pub fn list(node: &Node, scope: &Scope) -> Vec<Arc<Acknowledgement>> {
    let mut all = node.table::<Acknowledgement>(scope).list();
    let critical = node.table::<CriticalRecord>(scope).list();
    let ids: HashSet<&String> = all.iter().map(|one| &one.event_id).collect();
    let displaced = critical
        .iter()
        .filter(|one| !ids.contains(&one.alert.event_id));
    let displaced = Vec::from_iter(displaced.filter_map(|one| Acknowledgement::kept_in(one)));
    all.extend(displaced.into_iter().map(Arc::new));
    all
}

/// Acknowledges those of the alerts that `scope` covers, and returns their acknowledgements in the
/// order of `ids`. The first one of an alert counts, on whichever node it was made.
pub async fn acknowledge(
    node: &Arc<Node>,
    scope: &Scope,
    ids: BTreeSet<String>,
) -> Result<Vec<Arc<Acknowledgement>>, AcknowledgementError> {
    let mut alerts = Vec::new();
    for id in &ids {
        match node.table::<CriticalRecord>(scope).get(id) {
            Some(record) => alerts.push(record.alert.clone()),
            None => alerts.extend(by_id(node, scope, id).await?),
        }
    }
    let known = AcknowledgementIndex::read(node, scope);
    let (mut wanted, mut added) = (Vec::new(), 0);
    for alert in alerts {
        // The table also gets the known ones, so that the new ones do not displace them.
        let earlier = known.get(&alert.event_id);
        added += usize::from(earlier.is_none());
        let key = node
            .broker
            .tracking
            .device_key(&alert.region, &alert.device);
        let new = Acknowledgement {
            place: hash(&alert.event_id),
            device_key: Some(key.into_owned()),
            event_id: alert.event_id,
            region: alert.region,
            ts: alert.ts_ms,
            by: scope.author(),
            at_ms: wall_ms(),
        };
        let new = earlier.map_or(new, |earlier| Acknowledgement::clone(earlier));
        wanted.push((new.place.to_string(), new));
    }
    let all = node.table::<Acknowledgement>(Scope::cluster());
    let is_needed = |one: &Acknowledgement| ids.contains(&one.event_id) || one.is_logged(node);
    let places = outdated(all.list(), added, is_needed);
    all.remove_where(&|_, one| places.contains(&one.place))
        .await?;
    let stored = node.table(scope).insert_all_new(wanted).await?;
    for one in &stored {
        copy_to_critical(node, scope, &one.event_id, Some(one)).await?;
    }
    Ok(stored)
}

/// Sets the acknowledgement in the record of the alert, if the alert is critical.
async fn copy_to_critical(
    node: &Node,
    scope: &Scope,
    event_id: &str,
    acknowledgement: Option<&Acknowledgement>,
) -> Result<(), TableError> {
    let table = node.table::<CriticalRecord>(scope);
    let change = |record: &CriticalRecord| {
        let changed = CriticalRecord {
            acknowledged_ms: acknowledgement.map(|one| one.at_ms),
            acknowledged_by: acknowledgement.and_then(|one| one.by.clone()),
            ..record.clone()
        };
        (changed != *record).then_some(changed)
    };
    if table.get(event_id).is_some() {
        table.update(event_id, change).await?;
    }
    Ok(())
}

/// Opens an acknowledged alert again.
pub async fn reopen(
    node: &Node,
    scope: &Scope,
    event_id: String,
) -> Result<(), AcknowledgementError> {
    let table = node.table::<Acknowledgement>(scope);
    if !list(node, scope).iter().any(|one| one.event_id == event_id) {
        return Err(AcknowledgementError::NotAcknowledged { event_id });
    }
    copy_to_critical(node, scope, &event_id, None).await?;
    // Release 0.2 may have stored several records for one alert.
    Ok(table
        .remove_where(&|_, one| one.event_id == event_id)
        .await?)
}

/// Must never change: the first acknowledgement counts only if all nodes choose the same key.
fn hash(event_id: &str) -> u64 {
    let mut hasher = SipHasher13::new_with_keys(0, 0);
    hasher.write(event_id.as_bytes());
    hasher.write_u8(0xff);
    hasher.finish()
}

/// The places of the oldest `count` acknowledgements that are no longer needed.
fn outdated(
    mut known: Vec<Arc<Acknowledgement>>,
    count: usize,
    is_needed: impl Fn(&Acknowledgement) -> bool,
) -> BTreeSet<u64> {
    known.sort_by_key(|one| one.at_ms);
    let outdated = known.iter().filter(|one| !is_needed(one));
    outdated.take(count).map(|one| one.place).collect()
}

#[cfg(test)]
mod tests {
    use meridian_cluster::table::Records;
    use meridian_shard::{MemoryStore, MetaState};

    use super::*;

    fn acknowledged(place: u64) -> Acknowledgement {
        Acknowledgement {
            place,
            event_id: format!("hel-{place}"),
            region: "hel".to_owned(),
            ts: 0,
            device_key: None,
            by: None,
            at_ms: 1000 + i64::try_from(place).unwrap(),
        }
    }

    #[test]
    fn an_acknowledgement_under_a_key_of_release_0_2_is_found() {
        let text =
            br#"{"place":7,"event_id":"hel-7","region":"hel","ts":0,"by":null,"at_ms":1007}"#;
        let entry = facts::put("acknowledged-7", text.to_vec());
        let mut meta = MetaState::default();
        meta.apply(&entry, &mut MemoryStore::default());
        let index = AcknowledgementIndex::of(Records::new(&meta, Scope::cluster()).list());
        assert_eq!(**index.get("hel-7").unwrap(), acknowledged(7));
    }

    #[test]
    fn the_hash_is_that_of_release_0_3() {
        assert_eq!(hash("hel-7"), 14_368_089_547_913_274_375);
        assert_eq!(hash("us-east#r2-1234567"), 18_125_078_117_738_653);
    }

    #[test]
    fn each_new_acknowledgement_displaces_the_oldest_outdated_one() {
        let displaced = |count| {
            let known = (0..10).rev().map(acknowledged).map(Arc::new).collect();
            Vec::from_iter(outdated(known, count, |one| ![5, 8].contains(&one.place)))
        };
        assert!(displaced(0).is_empty());
        assert_eq!(displaced(1), [5]);
        assert_eq!(displaced(3), [5, 8]);
    }
}
