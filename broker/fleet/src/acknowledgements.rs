//! Acknowledged alerts: all dispatchers see that one of them takes care of an alert.
//!
//! They are facts in the meta group, which every node has. A new one displaces one whose alert has
//! left the event log. At the limit, it displaces the oldest one of the tenant that has most, whose
//! alert is then open again.

use std::collections::{BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::sync::Arc;

use meridian_auth::VisibleRegions;
use meridian_base::clock::wall_ms;
use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_core::shards::CommandRefusal;
use meridian_node::node::Node;
use meridian_proto::v1;
use meridian_queries::history::event_log::ShardEventLog;
use meridian_queries::history::{HistoryQueryError, events, stored};
use meridian_shard::{MetaState, Offset, facts, log};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use meridian_cluster::table::largest_owner_first;

/// Number of acknowledgements.
const ACKNOWLEDGEMENTS_MAX: usize = 4000;
/// Changes of the meta group that one request has under way.
const CHANGES_MAX: usize = 50;
/// Characters that are kept of a user name.
const NAME_CHARS_MAX: usize = 100;

/// Two changes on this node would otherwise both count as the first one.
static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());

/// An acknowledged alert.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acknowledgement {
    /// Ends the key of its fact.
    place: u64,
    pub event_id: String,
    pub region: String,
    /// Time of the alert.
    pub ts: i64,
    /// The user; `None` if the API asked for no sign-in.
    pub by: Option<String>,
    pub at_ms: i64,
}

impl Acknowledgement {
    fn key(&self) -> String {
        facts::key(facts::ACKNOWLEDGED, self.place)
    }

    /// Whether the history or the event log still has the alert.
    fn is_logged(&self, node: &Node) -> bool {
        if stored::is_complete(node) && stored::complete_since_ms(node) <= Some(self.ts) {
            return true;
        }
        let place = split(&self.event_id);
        let shard = place.and_then(|(shard, offset)| Some((node.shards.named(shard)?, offset)));
        shard.is_some_and(|(shard, offset)| offset >= shard.state.lock().first_offset())
    }
}

/// Why an alert was not acknowledged, or not opened again.
#[derive(Debug, thiserror::Error)]
pub enum AcknowledgementError {
    #[error("no alert {event_id} is acknowledged")]
    NotAcknowledged { event_id: String },
    #[error(transparent)]
    History(#[from] HistoryQueryError),
    #[error("the cluster could not save it ({0}): try again")]
    Unsaved(#[from] CommandRefusal),
}

impl OperationError for AcknowledgementError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::NotAcknowledged { .. } => OperationErrorKind::NotFound,
            Self::History(_) | Self::Unsaved(_) => OperationErrorKind::Unavailable,
        }
    }
}

/// All acknowledgements.
pub fn all(meta: &MetaState) -> Vec<Acknowledgement> {
    meta.facts().json_below(facts::ACKNOWLEDGED)
}

/// All acknowledgements, by the ids of their alerts.
pub fn by_event(meta: &MetaState) -> HashMap<String, Acknowledgement> {
    let known = all(meta).into_iter();
    known.map(|one| (one.event_id.clone(), one)).collect()
}

/// Acknowledges those of the alerts that are in `regions`, and returns their acknowledgements.
pub async fn acknowledge(
    node: &Arc<Node>,
    regions: &VisibleRegions,
    user: Option<&str>,
    ids: BTreeSet<String>,
) -> Result<Vec<Acknowledgement>, AcknowledgementError> {
    let mut alerts = Vec::new();
    for id in ids {
        let alert = find(node, id).await?;
        alerts.extend(alert.filter(|alert| regions.has(&alert.region)));
    }
    let _one_at_a_time = ONE_AT_A_TIME.lock().await;
    let mut known = by_event(&node.cluster.meta.lock());
    let (mut done, mut entries) = (Vec::new(), Vec::new());
    let count = known.len();
    for alert in alerts {
        done.push(known.remove(&alert.event_id).unwrap_or_else(|| {
            let new = Acknowledgement {
                place: hash(&alert.event_id),
                event_id: alert.event_id,
                region: alert.region,
                ts: alert.ts_ms,
                by: user.map(|name| name.chars().take(NAME_CHARS_MAX).collect()),
                at_ms: wall_ms(),
            };
            entries.push(facts::put_json(&new.key(), &new));
            new
        }));
    }
    if !entries.is_empty() {
        let (others, added) = (known.into_values().collect(), entries.len());
        let accounts = node.broker.auth.cluster();
        let old = displaced(
            others,
            (count, added),
            |one| one.is_logged(node),
            |region| Some(Arc::clone(&accounts.tenant_of_region(region)?.name)),
        );
        change_all(
            node,
            old.iter().map(|one| facts::delete(&one.key())).collect(),
        )
        .await?;
        change_all(node, entries).await?;
    }
    Ok(done)
}

/// Makes several changes at a time, so that they share flushes of the log.
async fn change_all(node: &Node, entries: Vec<log::MetaEntry>) -> Result<(), AcknowledgementError> {
    for part in entries.chunks(CHANGES_MAX) {
        let changes = part
            .iter()
            .map(|entry| node.cluster.meta.change_fact(entry.clone()));
        futures::future::try_join_all(changes).await?;
    }
    Ok(())
}

/// Opens an acknowledged alert again, if it is in `regions`.
pub async fn reopen(
    node: &Node,
    regions: &VisibleRegions,
    event_id: String,
) -> Result<(), AcknowledgementError> {
    let _one_at_a_time = ONE_AT_A_TIME.lock().await;
    let mut found = all(&node.cluster.meta.lock());
    // Two nodes may have acknowledged the alert at the same time.
    found.retain(|one| one.event_id == event_id && regions.has(&one.region));
    if found.is_empty() {
        return Err(AcknowledgementError::NotAcknowledged { event_id });
    }
    let deletions = found.iter().map(|one| facts::delete(&one.key())).collect();
    change_all(node, deletions).await
}

/// The shard and the offset in the id of an event.
fn split(event_id: &str) -> Option<(&str, Offset)> {
    let (shard, offset) = event_id.rsplit_once('-')?;
    Some((shard, Offset(offset.parse().ok()?)))
}

/// Reads an alert from the history, or else from the event log.
async fn find(node: &Arc<Node>, id: String) -> Result<Option<v1::Alert>, HistoryQueryError> {
    let is_ready = stored::is_ready(node).await?;
    if let Some((shard, offset)) = split(&id).filter(|_| is_ready) {
        let shard = shard.to_owned();
        let found = stored::read(node, move |history| history.alert(&shard, offset.0));
        if let Some(alert) = found.await?.filter(|alert| alert.event_id == id) {
            return Ok(Some(alert));
        }
    }
    let node = Arc::clone(node);
    let read = move || -> io::Result<Option<v1::Alert>> {
        let place = split(&id);
        let place = place.and_then(|(shard, offset)| Some((node.shards.named(shard)?, offset)));
        let Some((shard, offset)) = place else {
            return Ok(None);
        };
        let log = ShardEventLog { node: &node, shard };
        if !log.offsets()?.contains(&offset) {
            return Ok(None);
        }
        let events = log.events(offset, 1)?;
        Ok(events.first().and_then(|(_, event)| match &event.body {
            Some(log::event::Body::Alert(alert)) if alert.event_id == id => Some(alert.clone()),
            _ => None,
        }))
    };
    events::from_disk(read).await
}

fn hash(event_id: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    event_id.hash(&mut hasher);
    hasher.finish()
}

/// Those of `others` that new acknowledgements displace. `count` are there, and `added` are new.
fn displaced(
    mut others: Vec<Acknowledgement>,
    (count, added): (usize, usize),
    is_logged: impl Fn(&Acknowledgement) -> bool,
    tenant_of_region: impl Fn(&str) -> Option<Arc<str>>,
) -> Vec<Acknowledgement> {
    others.sort_by_key(|one| one.at_ms);
    let (logged, mut displaced): (Vec<_>, Vec<_>) = others.into_iter().partition(is_logged);
    let outdated = displaced.len().min(added);
    displaced.extend(largest_owner_first(logged, |one| {
        tenant_of_region(&one.region)
    }));
    // Nodes that add some at the same time can exceed the limit.
    let excess = (count + added).saturating_sub(ACKNOWLEDGEMENTS_MAX);
    displaced.truncate(excess.max(outdated));
    displaced
}

#[cfg(test)]
mod tests {
    use meridian_shard::MemoryStore;

    use super::*;

    fn acknowledged(place: u64) -> Acknowledgement {
        Acknowledgement {
            place,
            event_id: format!("hel-{place}"),
            region: "hel".to_owned(),
            ts: 0,
            by: None,
            at_ms: 1000 + i64::try_from(place).unwrap(),
        }
    }

    #[test]
    fn stored_acknowledgements_are_read() {
        let text =
            br#"{"place":7,"event_id":"hel-7","region":"hel","ts":0,"by":null,"at_ms":1007}"#;
        let entry = facts::put("acknowledged-7", text.to_vec());
        let mut meta = MetaState::default();
        meta.apply(&entry, &mut MemoryStore::default());
        assert_eq!(by_event(&meta)["hel-7"], acknowledged(7));
    }

    #[test]
    fn a_new_acknowledgement_displaces_an_outdated_one_or_at_the_limit_the_oldest() {
        let displaced = |count, outdated| -> Vec<u64> {
            let known: Vec<_> = (0..count).rev().map(acknowledged).collect();
            let counts = (known.len(), 1);
            let displaced = displaced(known, counts, |one| Some(one.place) != outdated, |_| None);
            displaced.iter().map(|one| one.place).collect()
        };
        assert_eq!(displaced(3999, None), [0; 0]);
        assert_eq!(displaced(10, Some(5)), [5]);
        assert_eq!(displaced(4000, None), [0]);
        assert_eq!(displaced(4000, Some(5)), [5]);
        assert_eq!(displaced(4002, Some(5)), [5, 0, 1]);
    }

    #[test]
    fn the_id_of_an_event_names_its_shard_and_its_offset() {
        assert_eq!(split("us-east#r2-17"), Some(("us-east#r2", Offset(17))));
        for wrong in ["", "hel", "hel-", "hel-x"] {
            assert_eq!(split(wrong), None, "{wrong}");
        }
    }
}
