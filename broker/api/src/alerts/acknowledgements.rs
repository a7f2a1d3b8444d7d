//! Acknowledged alerts: all dispatchers see that one of them takes care of an alert.
//!
//! They are facts in the meta group, which every node has. A new one displaces one whose alert has
//! left the event log. At the limit, it displaces the oldest one of the tenant that has most, whose
//! alert is then open again.

use std::collections::{BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use meridian_base::clock::wall_ms;
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_node::node::Node;
use meridian_proto::v1;
use meridian_shard::{MetaState, Offset, facts, log};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use utoipa::ToSchema;

use crate::access::caller::Caller;
use crate::access::recording::AuditedObject;
use crate::displacement::largest_owner_first;
use crate::history::event_log::ShardEventLog;
use crate::history::schemas::Acknowledged;
use crate::history::{events, stored};
use crate::http::answer::{Long, Paged};
use crate::http::request::{self, LIMIT_MAX, Name, Parameters};
use crate::http::shared_parameters::Paging;
use crate::notifications::saved::change;
use crate::{Api, ApiState};

/// Number of acknowledgements.
const ACKNOWLEDGEMENTS_MAX: usize = 4000;
/// Alerts of one request, and its size.
const IDS_MAX: usize = 1000;
const BODY_BYTES_MAX: usize = 256 << 10;
/// Changes of the meta group that one request has under way.
const CHANGES_MAX: usize = 50;
/// Characters that are kept of a user name.
const NAME_CHARS_MAX: usize = 100;

/// Two changes on this node would otherwise both count as the first one.
static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());

/// An acknowledged alert.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Acknowledgement {
    /// Ends the key of its fact.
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
    pub(crate) fn answer(&self) -> Acknowledged {
        Acknowledged {
            by: self.by.clone(),
            at_ms: Long(self.at_ms),
        }
    }

    fn entry(&self) -> AcknowledgedAlert {
        AcknowledgedAlert {
            event_id: self.event_id.clone(),
            acknowledged: self.answer(),
        }
    }

    /// The place in the order of the acknowledgements. Times have 13 digits until the year 2286, so
    /// these texts have the order of the times.
    fn place_in_list(&self) -> String {
        format!("{:013}:{}", self.at_ms, self.event_id)
    }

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

fn all(meta: &MetaState) -> Vec<Acknowledgement> {
    meta.facts().json_below(facts::ACKNOWLEDGED)
}

/// All acknowledgements, by the ids of their alerts.
pub(crate) fn by_event(meta: &MetaState) -> HashMap<String, Acknowledgement> {
    let known = all(meta).into_iter();
    known.map(|one| (one.event_id.clone(), one)).collect()
}

/// An acknowledgement, with the id of its alert.
#[derive(Serialize, ToSchema)]
pub(crate) struct AcknowledgedAlert {
    event_id: String,
    #[serde(flatten)]
    acknowledged: Acknowledged,
}

type AcknowledgedPage = Paged<AcknowledgedAlert>;

/// The ids of the acknowledged alerts, for programs that know the alerts.
#[utoipa::path(
    get, path = "/api/v1/alerts/acknowledged", operation_id = "listAcknowledgedAlerts",
    params(
        ("since" = Option<String>, Query,
            description = "Only alerts of this time or later: epoch milliseconds or seconds, or \
            RFC 3339"),
        Paging<LIMIT_MAX>,
    ),
    responses(
        (status = 200, body = AcknowledgedPage,
            description = "One page, in the order of the acknowledgements"),
    ),
)]
pub(crate) async fn list(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
) -> Result<Json<AcknowledgedPage>, HttpProblem> {
    let since_ms = events::since(&parameters)?;
    let mut found = all(&api.node.cluster.meta.lock());
    found.retain(|one| one.ts >= since_ms && caller.regions().has(&one.region));
    let entries = found.iter().map(|one| (one.place_in_list(), one.entry()));
    request::page(&parameters, entries.collect()).map(Json)
}

/// Acknowledge an alert for all users. The first acknowledgement counts.
#[utoipa::path(
    put, path = "/api/v1/alerts/{event_id}/acknowledged", operation_id = "acknowledgeAlert",
    params(("event_id" = String, Path, description = "`event_id` of the alert")),
    responses(
        (status = 200, body = Acknowledged,
            description = "The acknowledgement, which may be an earlier one"),
        (status = 404), (status = 503),
    ),
)]
pub(crate) async fn add(
    State(api): ApiState,
    caller: Caller,
    Name(id): Name,
) -> Result<Json<Acknowledged>, HttpProblem> {
    let mut done = acknowledge(&api, &caller, [id.clone()].into()).await?;
    let done = done.pop().ok_or_else(|| {
        HttpProblem::not_found(format!("the event log has no alert {id}, or no longer"))
    })?;
    Ok(Json(done.answer()))
}

/// The alerts to acknowledge.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct AlertIds {
    /// At most 1000.
    event_ids: Vec<String>,
}

/// The acknowledgements of the alerts of a request, which may be earlier ones.
#[derive(Serialize, ToSchema)]
pub(crate) struct AcknowledgedAlerts {
    data: Vec<AcknowledgedAlert>,
}

/// Acknowledge many alerts for all users.
///
/// The answer leaves out the alerts that do not exist, or no longer. After a failure, some of the
/// alerts may be acknowledged: repeat the request.
#[utoipa::path(
    post, path = "/api/v1/alerts/acknowledged", operation_id = "acknowledgeAlerts",
    request_body = AlertIds,
    responses(
        (status = 200, body = AcknowledgedAlerts, description = "The acknowledgements"),
        (status = 503),
    ),
)]
pub(crate) async fn add_many(
    State(api): ApiState,
    caller: Caller,
    body: Body,
) -> Result<(Extension<AuditedObject>, Json<AcknowledgedAlerts>), HttpProblem> {
    let AlertIds { event_ids } = request::object(&read_body(body, BODY_BYTES_MAX).await?)?;
    if event_ids.len() > IDS_MAX {
        let detail =
            format!("must have at most {IDS_MAX} ids: send further ones in another request");
        return Err(HttpProblem::invalid("/event_ids", detail));
    }
    let done = acknowledge(&api, &caller, event_ids.into_iter().collect()).await?;
    let object = AuditedObject(format!("{} alerts", done.len()));
    let data = done.iter().map(Acknowledgement::entry).collect();
    Ok((Extension(object), Json(AcknowledgedAlerts { data })))
}

/// Acknowledges those of the alerts that the caller sees, and returns their acknowledgements.
async fn acknowledge(
    api: &Api,
    caller: &Caller,
    ids: BTreeSet<String>,
) -> Result<Vec<Acknowledgement>, HttpProblem> {
    let mut alerts = Vec::new();
    for id in ids {
        let alert = find(api, id).await?;
        alerts.extend(alert.filter(|alert| caller.regions().has(&alert.region)));
    }
    let _one_at_a_time = ONE_AT_A_TIME.lock().await;
    let mut known = by_event(&api.node.cluster.meta.lock());
    let (mut done, mut entries) = (Vec::new(), Vec::new());
    let count = known.len();
    for alert in alerts {
        let user = caller.user.as_deref();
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
        let accounts = api.node.broker.auth.cluster();
        let old = displaced(
            others,
            (count, added),
            |one| one.is_logged(&api.node),
            |region| Some(Arc::clone(&accounts.tenant_of_region(region)?.name)),
        );
        change_all(
            api,
            old.iter().map(|one| facts::delete(&one.key())).collect(),
        )
        .await?;
        change_all(api, entries).await?;
    }
    Ok(done)
}

/// Makes several changes at a time, so that they share flushes of the log.
async fn change_all(api: &Api, entries: Vec<log::MetaEntry>) -> Result<(), HttpProblem> {
    for part in entries.chunks(CHANGES_MAX) {
        let changes = part.iter().map(|entry| change(api, entry.clone()));
        futures::future::try_join_all(changes).await?;
    }
    Ok(())
}

/// Open an acknowledged alert again.
#[utoipa::path(
    delete, path = "/api/v1/alerts/{event_id}/acknowledged", operation_id = "reopenAlert",
    params(("event_id" = String, Path, description = "`event_id` of the alert")),
    responses((status = 204, description = "The alert is open"), (status = 404), (status = 503)),
)]
pub(crate) async fn remove(
    State(api): ApiState,
    caller: Caller,
    Name(id): Name,
) -> Result<StatusCode, HttpProblem> {
    let _one_at_a_time = ONE_AT_A_TIME.lock().await;
    let known = all(&api.node.cluster.meta.lock());
    // Two nodes may have acknowledged the alert at the same time.
    let found = known
        .iter()
        .filter(|one| one.event_id == id && caller.regions().has(&one.region));
    let keys: Vec<String> = found.map(Acknowledgement::key).collect();
    if keys.is_empty() {
        let detail = format!("no alert {id} is acknowledged");
        return Err(HttpProblem::not_found(detail));
    }
    for key in keys {
        change(&api, facts::delete(&key)).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// The shard and the offset in the id of an event.
fn split(event_id: &str) -> Option<(&str, Offset)> {
    let (shard, offset) = event_id.rsplit_once('-')?;
    Some((shard, Offset(offset.parse().ok()?)))
}

/// Reads an alert from the history, or else from the event log.
async fn find(api: &Api, id: String) -> Result<Option<v1::Alert>, HttpProblem> {
    let is_ready = stored::is_ready(&api.node).await?;
    if let Some((shard, offset)) = split(&id).filter(|_| is_ready) {
        let shard = shard.to_owned();
        let found = stored::read(&api.node, move |history| history.alert(&shard, offset.0));
        if let Some(alert) = found.await?.filter(|alert| alert.event_id == id) {
            return Ok(Some(alert));
        }
    }
    let node = Arc::clone(&api.node);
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
