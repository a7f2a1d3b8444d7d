//! Acknowledged alerts: all dispatchers see that one of them takes care of an alert.
//!
//! They are notes in the meta group, which every node has. An alert that has left the event log
//! frees its place. If none is free, an old acknowledgement is lost, and its alert is open again.
//! `rebalance` of the previous release deletes all of them.

use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use meridian_proto::v1;
use meridian_shard::{MetaState, Offset, log, notes};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::caller::Caller;
use super::request::{self, Name, Parameters};
use super::{Api, Shared, events};
use meridian_base::clock::wall_ms;
use meridian_cluster::NumberedNotes;
use meridian_core::shards::Refused;
use meridian_gateways::http::Problem;
use meridian_node::node::Node;

/// Number of acknowledgements. The meta group writes all of them with each of its changes while
/// nodes of the previous release can join.
const PLACES: u64 = 4000;
const NOTES: NumberedNotes = NumberedNotes::new(notes::ACKNOWLEDGED, PLACES);
/// Places of which the oldest acknowledgement is replaced if none is free. Nodes that replace one
/// at the same time look at different places.
const COMPARED: usize = 50;
/// Characters that are kept of a user name.
const NAME_CHARS_MAX: usize = 100;

/// Two changes on this node would otherwise choose the same place.
static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());

/// An acknowledged alert.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Acknowledgement {
    place: u64,
    event_id: String,
    region: String,
    /// Time of the alert.
    ts: i64,
    /// The user; `None` if the API asked for no sign-in.
    by: Option<String>,
    at_ms: i64,
}

impl Acknowledgement {
    /// The member `acknowledged` of an alert.
    pub(super) fn to_json(&self) -> Value {
        json!({ "by": self.by, "at_ms": self.at_ms })
    }

    /// The place in the order of the acknowledgements. Times have 13 digits until the year 2286, so
    /// these texts have the order of the times.
    fn place_in_list(&self) -> String {
        format!("{:013}:{}", self.at_ms, self.event_id)
    }

    /// Whether the event log still has the alert.
    fn is_logged(&self, node: &Node) -> bool {
        let place = split(&self.event_id);
        let shard = place.and_then(|(shard, offset)| Some((node.shards.named(shard)?, offset)));
        shard.is_some_and(|(shard, offset)| offset >= shard.state.lock().first_offset())
    }
}

/// All acknowledgements, by the ids of their alerts.
pub(super) fn by_event(meta: &MetaState) -> HashMap<String, Acknowledgement> {
    let known = NOTES.read::<Acknowledgement>(meta).into_iter();
    known.map(|one| (one.event_id.clone(), one)).collect()
}

/// `since`: only alerts of this time or later. The ids suffice for a page that knows the alerts.
pub(super) async fn list(
    State(api): Shared,
    caller: Caller,
    uri: Uri,
) -> Result<Json<Value>, Problem> {
    let parameters = Parameters::read(&uri, &["since", "limit", "cursor"])?;
    let since_ms = events::since(&parameters)?;
    let mut found: Vec<Acknowledgement> = NOTES.read(&api.node.cluster.meta.lock());
    found.retain(|one| one.ts >= since_ms && caller.regions().has(&one.region));
    let entries = found.iter().map(|one| {
        let mut entry = one.to_json();
        entry["event_id"] = json!(one.event_id);
        (one.place_in_list(), entry)
    });
    request::page(&parameters, entries.collect())
}

/// Acknowledges an alert. The first acknowledgement counts.
pub(super) async fn add(
    State(api): Shared,
    caller: Caller,
    Name(id): Name,
) -> Result<Json<Value>, Problem> {
    let alert = find(&api, id.clone()).await?;
    let alert = alert.filter(|alert| caller.regions().has(&alert.region));
    let alert = alert.ok_or_else(|| {
        Problem::not_found(format!("the event log has no alert {id}, or no longer"))
    })?;
    let _one_at_a_time = ONE_AT_A_TIME.lock().await;
    let known: Vec<Acknowledgement> = NOTES.read(&api.node.cluster.meta.lock());
    if let Some(earlier) = known.iter().find(|one| one.event_id == id) {
        return Ok(Json(earlier.to_json()));
    }
    let user = caller.user.as_deref();
    let new = Acknowledgement {
        place: place_for(&id, &known, |one| one.is_logged(&api.node)),
        event_id: id,
        region: alert.region,
        ts: alert.ts_ms,
        by: user.map(|name| name.chars().take(NAME_CHARS_MAX).collect()),
        at_ms: wall_ms(),
    };
    let saved = NOTES.save(&api.node.cluster, new.place, &new).await;
    saved.map_err(|error| not_saved(&error))?;
    Ok(Json(new.to_json()))
}

/// Opens an acknowledged alert again.
pub(super) async fn remove(
    State(api): Shared,
    caller: Caller,
    Name(id): Name,
) -> Result<StatusCode, Problem> {
    let _one_at_a_time = ONE_AT_A_TIME.lock().await;
    let known: Vec<Acknowledgement> = NOTES.read(&api.node.cluster.meta.lock());
    // Two nodes may have acknowledged the alert at the same time.
    let found = known
        .iter()
        .filter(|one| one.event_id == id && caller.regions().has(&one.region));
    let places: Vec<u64> = found.map(|one| one.place).collect();
    if places.is_empty() {
        let detail = format!("no alert {id} is acknowledged");
        return Err(Problem::not_found(detail));
    }
    for place in places {
        let removed = NOTES.remove(&api.node.cluster, place).await;
        removed.map_err(|error| not_saved(&error))?;
    }
    Ok(StatusCode::NO_CONTENT)
}

fn not_saved(error: &Refused) -> Problem {
    Problem::unavailable(format!(
        "the cluster could not save it ({error}): try again"
    ))
}

/// The shard and the offset in the id of an event.
fn split(event_id: &str) -> Option<(&str, Offset)> {
    let (shard, offset) = event_id.rsplit_once('-')?;
    Some((shard, Offset(offset.parse().ok()?)))
}

/// Reads an alert from the event log.
async fn find(api: &Api, id: String) -> Result<Option<v1::Alert>, Problem> {
    let node = Arc::clone(&api.node);
    let read = move || -> io::Result<Option<v1::Alert>> {
        let place = split(&id);
        let place = place.and_then(|(shard, offset)| Some((node.shards.named(shard)?, offset)));
        let Some((shard, offset)) = place else {
            return Ok(None);
        };
        let logged = {
            let state = shard.state.lock();
            state.first_offset()..state.next_offset()
        };
        if !logged.contains(&offset) {
            return Ok(None);
        }
        let events = shard.events(offset, 1)?;
        Ok(events.first().and_then(|(_, event)| match &event.body {
            Some(log::event::Body::Alert(alert)) if alert.event_id == id => Some(alert.clone()),
            _ => None,
        }))
    };
    events::from_disk(read).await
}

/// The place of a new acknowledgement.
fn place_for(
    event_id: &str,
    known: &[Acknowledgement],
    is_logged: impl Fn(&Acknowledgement) -> bool,
) -> u64 {
    let mut hasher = DefaultHasher::new();
    event_id.hash(&mut hasher);
    let hash = hasher.finish();
    let logged = known.iter().filter(|one| is_logged(one));
    if let Some(free) = NOTES.free_place(hash, logged.map(|one| one.place)) {
        return free;
    }
    let compared: HashSet<u64> = NOTES.places_from(hash).take(COMPARED).collect();
    let compared = known.iter().filter(|one| compared.contains(&one.place));
    let oldest = compared.min_by_key(|one| one.at_ms);
    oldest.map_or(hash % PLACES, |one| one.place)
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
        let entry = notes::entry("\0acknowledged-7", notes::from_bytes(text));
        let mut meta = MetaState::default();
        meta.apply(&entry, &mut MemoryStore::default());
        assert_eq!(by_event(&meta)["hel-7"], acknowledged(7));
    }

    #[test]
    fn a_new_acknowledgement_takes_a_free_place_or_that_of_an_old_one() {
        let mut known: Vec<Acknowledgement> = (0..PLACES).map(acknowledged).collect();
        let place = |known: &[Acknowledgement]| place_for("oulu-7", known, |_| true);
        let near = (place(&[]) + 3) % PLACES;
        let old = known.iter_mut().find(|one| one.place == near);
        old.unwrap().at_ms = 0;
        assert_eq!(place(&known), near);
        let purged = |one: &Acknowledgement| one.place != 5;
        assert_eq!(place_for("oulu-7", &known, purged), 5);
        known.remove(9);
        assert_eq!(place(&known), 9);
    }

    #[test]
    fn the_id_of_an_event_names_its_shard_and_its_offset() {
        assert_eq!(split("us-east#r2-17"), Some(("us-east#r2", Offset(17))));
        for wrong in ["", "hel", "hel-", "hel-x"] {
            assert_eq!(split(wrong), None, "{wrong}");
        }
    }
}
