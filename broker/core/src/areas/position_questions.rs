//! Asks other nodes for the reported positions in shards without a replica here, and answers them.
//!
//! `shard positions ─► **position questions** ─► replicas`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::runtime::{self, join_all};
use meridian_geo_engine::{Area, Circle, Coordinate, Residence, device_name};
use meridian_mqtt::topic::TopicName;
use meridian_proto::cluster::v1::{self, topic_sighting};
use meridian_proto::v1::EnrichedPosition;
use meridian_shard::{DeviceKeys, Offset, ShardState};
use parking_lot::Mutex;

use super::position_log::{device_of, place_of};
use crate::router::{ShardIndex, position_topic, topic};
use crate::shards::{Question, Respondent, Shard, Shards};

/// Number of devices that are examined while a shard is locked.
const VISITS_MAX: usize = 1000;
/// Distance that a device may be from its last reported position besides `geo.min_distance`,
/// metres: that setting may have been larger when the position was reported.
const MARGIN_M: f64 = 1000.0;
/// All geo-subscriptions of a node wait for a question. It is enough to try a second source.
const QUESTION_TIMEOUT: Duration = Duration::from_millis(1500);
/// A shard that has not answered is not asked for this long.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Visits some devices whose last reported position is in `area`, with names after `after`. Returns
/// the name to continue after; `None` at the end.
pub(super) fn visit_area(
    state: &ShardState,
    area: Area<'_>,
    after: &str,
    mut visit: impl FnMut(TopicName, &EnrichedPosition, Offset),
) -> Option<Arc<str>> {
    let margin_m = state.settings().min_distance_m + MARGIN_M;
    let candidates = (state.positions()).candidates(area, margin_m, after, VISITS_MAX);
    for (name, region) in &candidates {
        if let Some(topic) = topic(&position_topic(region, device_name(name)))
            && let Some((position, next)) = state.reported_position(&topic)
            && place_of(position).is_some_and(|at| area.contains(region, name, at))
        {
            visit(topic, position, next);
        }
    }
    let last = candidates.last().filter(|_| candidates.len() == VISITS_MAX);
    last.map(|(name, _)| Arc::clone(name))
}

/// Where the device of `topic` is, as far as one shard knows.
pub(super) fn sighting(state: &ShardState, topic: &TopicName) -> v1::TopicSighting {
    let (region, device) = device_of(topic);
    let key = DeviceKeys::of(state.settings()).key(region, device);
    let (residence, moves, last_ms) = match state.residence(&key) {
        Residence::Here {
            moves,
            region,
            last_ms,
        } => {
            let region = topic_sighting::Residence::Region(region.to_owned());
            (Some(region), moves, last_ms)
        }
        Residence::Released { moves, to, .. } => {
            let released = topic_sighting::Residence::ReleasedTo(to.to_owned());
            (Some(released), moves, i64::MAX)
        }
        // All areas are searched after the move of a region.
        Residence::Aside { .. } | Residence::Unknown => (None, 0, 0),
    };
    v1::TopicSighting {
        position: None,
        residence,
        moves,
        last_ms,
    }
}

/// The answers of some shards about one topic.
#[derive(Default)]
pub(super) struct TopicAnswers {
    /// Each with the offset below which it shows the events of its shard.
    pub(super) sightings: BTreeMap<ShardIndex, (Offset, v1::TopicSighting)>,
    /// Whether a shard that was asked has not answered.
    pub(super) has_failed: bool,
}

/// Asks the questions of this module.
pub(super) struct PositionAsker {
    shards: Arc<Shards>,
    /// When each shard has last failed to answer.
    failures: Mutex<BTreeMap<ShardIndex, Instant>>,
}

impl PositionAsker {
    /// Also lets this node answer them.
    pub(super) fn new(shards: Arc<Shards>) -> Self {
        shards.questions.register(AreaSearchQuestion);
        shards.questions.register(SightingsQuestion);
        let failures = Mutex::default();
        PositionAsker { shards, failures }
    }

    async fn ask<Q: Question>(
        &self,
        shard: &Shard,
        question: &Q,
        query: Q::Query,
    ) -> Option<Q::Answer> {
        let failed = self.failures.lock().get(&shard.index).copied();
        if failed.is_some_and(|failed| runtime::since(failed) < RETRY_DELAY) {
            return None;
        }
        let asked = (self.shards).ask(shard, question, query, Respondent::Replica);
        let answer = asked.await.inspect_err(|error| {
            tracing::warn!(%error, "Positions for geo-subscriptions are late");
            self.failures.lock().insert(shard.index, runtime::now());
        });
        answer.ok()
    }

    /// Asks for some devices in `area`. For a fence, the answer has those in a box around it:
    /// another node may have another revision of the fence.
    pub(super) async fn search(
        &self,
        shard: &Shard,
        area: Area<'_>,
        after: &str,
    ) -> Option<v1::AreaSearchAnswer> {
        let area = match area {
            Area::Box(sides) => sides.to_vec(),
            Area::Fence(fence) => fence.envelope().to_vec(),
            Area::Circle(Circle { center, radius_m }) => {
                vec![center.lon_deg(), center.lat_deg(), radius_m]
            }
        };
        let query = v1::AreaSearchQuery {
            area,
            after: after.to_owned(),
            known_end: shard.known_end().0,
        };
        let answer = self.ask(shard, &AreaSearchQuestion, query).await?;
        shard.note_end(Offset(answer.end));
        Some(answer)
    }

    /// Asks the shard of each topic, and then the shards that `next` returns for the answers so
    /// far, until it returns no new one. A shard gets one question for all topics of a round.
    pub(super) async fn gather(
        &self,
        topics: &[TopicName],
        next: impl Fn(&TopicAnswers) -> Vec<ShardIndex>,
    ) -> Vec<TopicAnswers> {
        let mut all: Vec<TopicAnswers> = topics.iter().map(|_| TopicAnswers::default()).collect();
        loop {
            let mut plan: BTreeMap<ShardIndex, Vec<usize>> = BTreeMap::new();
            for (at, known) in all
                .iter()
                .enumerate()
                .filter(|(_, known)| !known.has_failed)
            {
                let mut shards = match known.sightings.is_empty() {
                    true => vec![self.shards.map().of_topic(&topics[at])],
                    false => next(known),
                };
                shards.retain(|shard| !known.sightings.contains_key(shard));
                (shards.into_iter()).for_each(|shard| plan.entry(shard).or_default().push(at));
            }
            if plan.is_empty() {
                return all;
            }
            let mut asked = Vec::new();
            for (shard, places) in &plan {
                let topics = places.iter().map(|at| topics[*at].as_str().to_owned());
                asked.push(self.ask_for(*shard, topics.collect()));
            }
            for ((shard, places), answer) in plan.into_iter().zip(join_all(asked).await) {
                let answer = answer.unwrap_or_default();
                let (end, mut sightings) = (Offset(answer.end), answer.sightings.into_iter());
                for at in places {
                    match sightings.next() {
                        Some(sighting) => _ = all[at].sightings.insert(shard, (end, sighting)),
                        None => all[at].has_failed = true,
                    }
                }
            }
        }
    }

    async fn ask_for(&self, shard: ShardIndex, topics: Vec<String>) -> Option<v1::SightingsAnswer> {
        let shard = self.shards.get(shard);
        let known_end = shard.known_end().0;
        let query = v1::SightingsQuery { topics, known_end };
        let answer = self.ask(shard, &SightingsQuestion, query).await?;
        shard.note_end(Offset(answer.end));
        Some(answer)
    }
}

struct AreaSearchQuestion;

impl Question for AreaSearchQuestion {
    const NAME: &'static str = "area_search";
    const TIMEOUT: Duration = QUESTION_TIMEOUT;
    type Query = v1::AreaSearchQuery;
    type Answer = v1::AreaSearchAnswer;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        query: Self::Query,
    ) -> Result<Self::Answer, String> {
        shard.reach_known_end(query.known_end).await?;
        let area = match query.area[..] {
            [west, south, east, north] => Some(Area::Box([west, south, east, north])),
            [lon, lat, radius_m] => Coordinate::from_degrees(lat, lon)
                .map(|center| Area::Circle(Circle { center, radius_m })),
            _ => None,
        };
        let area = area.ok_or("the area is invalid")?;
        let (state, mut devices) = (shard.answering_replica()?, Vec::new());
        let more_after = visit_area(&state, area, &query.after, |topic, position, next| {
            devices.push(v1::AreaSearchDevice {
                topic: topic.as_str().to_owned(),
                position: Some(position.clone()),
                next_offset: next.0,
            });
        });
        Ok(v1::AreaSearchAnswer {
            devices,
            more_after: more_after.as_deref().map(str::to_owned),
            end: state.next_offset().0,
        })
    }
}

struct SightingsQuestion;

impl Question for SightingsQuestion {
    const NAME: &'static str = "area_sightings";
    const TIMEOUT: Duration = QUESTION_TIMEOUT;
    type Query = v1::SightingsQuery;
    type Answer = v1::SightingsAnswer;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        query: Self::Query,
    ) -> Result<Self::Answer, String> {
        shard.reach_known_end(query.known_end).await?;
        let state = shard.answering_replica()?;
        let mut sightings = Vec::new();
        for name in query.topics.iter().take(VISITS_MAX) {
            let topic = topic(name).ok_or("a topic is invalid")?;
            let position = state.reported_position(&topic);
            sightings.push(v1::TopicSighting {
                position: position.map(|(position, _)| position.clone()),
                ..sighting(&state, &topic)
            });
        }
        let end = state.next_offset().0;
        Ok(v1::SightingsAnswer { sightings, end })
    }
}
