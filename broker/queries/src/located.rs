//! Searches the last positions in all shards, for a scope.
//!
//! `questions ─► **located** ─► handlers, jobs`. Each shard returns its first results.

use std::cell::RefCell;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use meridian_auth::Scope;
use meridian_core::shards::Shard;
use meridian_geo_engine::{Area, Circle, Coordinate, Located, device_name};
use meridian_node::node::Node;
use meridian_proto::cluster::v1::{self, area_positions_query as by_area};
use meridian_shard::ShardState;

use crate::device_states::{departure, located_of, shown_position};
use crate::gaps::readable_shards;
use crate::questions::{
    ANSWER_DEVICES_MAX, AnswerError, QueryFailure, ShardQuery, ask, ask_all, caller_regions,
    count_of, read_all, sees,
};
use crate::region_moves::MoveWatch;
use crate::selected_keys::keys_of_caller;

/// Devices that are visited while the shard is locked.
const VISITS_MAX: usize = 5000;
/// So many times for one answer.
const PARTS_MAX: usize = 10;
/// How often a search is repeated for devices that have just changed their shard.
const REPEATS_MAX: usize = 2;

/// Finds the device that is nearest to a place.
pub type FindNearest<'a> = &'a dyn Fn(Coordinate) -> Option<Located>;

/// Asks for the `count` devices that are nearest to a place.
pub struct NearestSearch<'a> {
    pub center: Coordinate,
    pub radius_m: Option<f64>,
    /// The distance and the key of the last device of the page before.
    pub after: Option<(f64, &'a str)>,
    pub count: usize,
}

impl NearestSearch<'_> {
    /// A first page, at any distance.
    pub fn around(center: Coordinate, count: usize) -> Self {
        NearestSearch {
            center,
            radius_m: None,
            after: None,
            count,
        }
    }
}

/// Asks for the first `count` devices in an area whose keys follow `after`.
#[derive(Clone, Copy)]
pub struct AreaPart<'a> {
    pub after: &'a str,
    pub count: usize,
    /// Only devices whose last fix is of this time or later.
    pub since_ms: i64,
}

/// The results of a search, the nearest first.
pub async fn nearest(
    node: &Node,
    scope: &Scope,
    search: NearestSearch<'_>,
) -> Result<Vec<Located>, QueryFailure> {
    let NearestSearch {
        center,
        radius_m,
        after,
        count,
    } = search;
    let query = v1::NearestPositionsQuery {
        regions: caller_regions(scope.regions()),
        center: Some(place_in_query(center)),
        radius_m,
        count: count as u64,
        after_key: after.map(|(_, key)| key.to_owned()).unwrap_or_default(),
        after_distance_m: after.map(|(distance_m, _)| distance_m),
    };
    let search = || async {
        let answers = ask_all(node, &query).await?.into_iter();
        Ok(answers.flat_map(|(_, answer)| answer.positions).collect())
    };
    let mut found = present_positions(node, search).await?;
    sort_by_distance(&mut found);
    found.truncate(count);
    Ok(found)
}

/// The result of `hint`, which is called again for each further place that it asks for. `None` if a
/// shard does not answer: no request fails for lack of a hint.
pub async fn hint_by_nearest<T>(
    node: &Node,
    scope: &Scope,
    hint: impl Fn(FindNearest<'_>) -> T,
) -> Option<T> {
    let mut known: Vec<(Coordinate, Option<Located>)> = Vec::new();
    loop {
        let missing = {
            let missing = RefCell::new(Vec::new());
            let result = hint(&|at| {
                let found = known.iter().find(|(place, _)| *place == at);
                missing.borrow_mut().extend(found.is_none().then_some(at));
                found?.1.clone()
            });
            match missing.into_inner().first() {
                Some(first) => *first,
                None => return Some(result),
            }
        };
        let found = nearest(node, scope, NearestSearch::around(missing, 1)).await;
        known.push((missing, found.ok()?.pop()));
    }
}

/// The order of devices by distance.
pub fn by_distance(located: &Located, (distance_m, device): (f64, &str)) -> Ordering {
    let order = located.distance_m.unwrap_or(0.0).total_cmp(&distance_m);
    order.then_with(|| located.device.as_str().cmp(device))
}

pub fn sort_by_distance(found: &mut [Located]) {
    found.sort_by(|a, b| by_distance(a, (b.distance_m.unwrap_or(0.0), b.device.as_str())));
}

fn area_query(scope: &Scope, area: Area<'_>, part: AreaPart<'_>) -> v1::AreaPositionsQuery {
    v1::AreaPositionsQuery {
        regions: caller_regions(scope.regions()),
        area: Some(area_in_query(area)),
        after: part.after.to_owned(),
        count: part.count as u64,
        since_ms: part.since_ms,
    }
}

/// An area in a query.
fn area_in_query(area: Area<'_>) -> by_area::Area {
    match area {
        Area::Box([west, south, east, north]) => by_area::Area::Sides(by_area::Sides {
            west,
            south,
            east,
            north,
        }),
        Area::Circle(circle) => by_area::Area::Disc(by_area::Disc {
            center: Some(place_in_query(circle.center)),
            radius_m: circle.radius_m,
        }),
        Area::Fence(fence) => by_area::Area::Fence(fence.id().to_owned()),
    }
}

/// The keys of all devices that may be in an area. A fence has the shape of `fences_revision`.
pub async fn candidates_in(
    node: &Node,
    scope: &Scope,
    area: Area<'_>,
    fences_revision: u64,
) -> Result<BTreeSet<String>, QueryFailure> {
    let mut moves = MoveWatch::begin(node);
    loop {
        let keys = read_candidates(node, scope, area, fences_revision).await?;
        if moves.accepts_read(node).await? {
            return Ok(keys);
        }
    }
}

async fn read_candidates(
    node: &Node,
    scope: &Scope,
    area: Area<'_>,
    fences_revision: u64,
) -> Result<BTreeSet<String>, QueryFailure> {
    let mut keys = BTreeSet::new();
    for shard in readable_shards(node)? {
        // A shard gets a change of the fences after the meta group.
        let lags = shard.outline().fences_revision() < fences_revision;
        let area = match area {
            Area::Fence(fence) if lags => Area::Box(fence.envelope()),
            _ => area,
        };
        let mut next = Some(String::new());
        while let Some(after) = next {
            let part = AreaPart {
                after: &after,
                count: ANSWER_DEVICES_MAX,
                since_ms: i64::MIN,
            };
            let list = ask(node, shard, &area_query(scope, area, part)).await?;
            keys.extend(list.positions.into_iter().map(|position| position.key));
            next = list.more_after;
            tokio::task::yield_now().await;
        }
    }
    Ok(keys)
}

/// Devices in an area, by key. A fence has the shape that each shard knows.
pub async fn in_area(
    node: &Node,
    scope: &Scope,
    area: Area<'_>,
    part: AreaPart<'_>,
) -> Result<Vec<Located>, QueryFailure> {
    let query = area_query(scope, area, part);
    let search = || async {
        let answers = read_all(node, |shard| in_area_of(node, shard, query.clone())).await?;
        Ok(answers.into_iter().flat_map(|(_, found)| found).collect())
    };
    let mut found = present_positions(node, search).await?;
    found.truncate(count_of(query.count));
    Ok(found)
}

async fn in_area_of(
    node: &Node,
    shard: &Shard,
    mut query: v1::AreaPositionsQuery,
) -> Result<Vec<v1::ShownPosition>, QueryFailure> {
    let mut positions = Vec::new();
    loop {
        let answer = ask(node, shard, &query).await?;
        query.count = (query.count).saturating_sub(count_staying(&answer.positions) as u64);
        positions.extend(answer.positions);
        match answer.more_after {
            Some(key) if query.count > 0 => query.after = key,
            _ => return Ok(positions),
        }
    }
}

/// The results of `search` in all shards, with one position for each device, sorted by key.
///
/// A shard may have answered just before it took over a device. So the search is repeated if a
/// device is found only in a shard that it has left.
async fn present_positions<F: Future<Output = Result<Vec<v1::ShownPosition>, QueryFailure>>>(
    node: &Node,
    search: impl Fn() -> F,
) -> Result<Vec<Located>, QueryFailure> {
    let (mut repeats, mut searched_again) = (0..REPEATS_MAX, BTreeSet::new());
    loop {
        let (found, left) = without_moved(node, search().await?).await?;
        let is_lost = |key: &String| found.binary_search_by(|it| it.device.cmp(key)).is_err();
        let before = searched_again.len();
        searched_again.extend(left.into_iter().filter(is_lost));
        if searched_again.len() == before || repeats.next().is_none() {
            return Ok(found);
        }
    }
}

/// Removes the positions that devices have left behind after a move to another shard. Returns the
/// others, sorted by key, and the keys of these devices.
async fn without_moved(
    node: &Node,
    positions: Vec<v1::ShownPosition>,
) -> Result<(Vec<Located>, Vec<String>), QueryFailure> {
    let mut leaving: BTreeMap<String, v1::DevicesByKeyQuery> = BTreeMap::new();
    for position in &positions {
        if let Some(departure) = &position.departure {
            let query = leaving.entry(departure.to.clone()).or_default();
            query.keys.push(position.key.clone());
        }
    }
    let mut moves = BTreeMap::new();
    for (to, query) in leaving {
        if let Some(shard) = node.shards.named(&to).filter(|shard| !shard.is_missing()) {
            for entry in ask(node, shard, &query).await?.devices {
                moves.insert((to.clone(), entry.key), entry.moves);
            }
        }
    }
    let is_present = |position: &v1::ShownPosition| {
        position.departure.as_ref().is_none_or(|departure| {
            let there = moves.get(&(departure.to.clone(), position.key.clone()));
            there.copied().flatten() <= Some(departure.moves)
        })
    };
    let (present, left): (Vec<_>, Vec<_>) = positions.into_iter().partition(is_present);
    let mut found = Vec::from_iter(present.into_iter().filter_map(located_of));
    // The node that answers for the former shard of a region may not route to the new one yet.
    found.sort_by(|a, b| (&a.device, b.fix.ts_ms).cmp(&(&b.device, a.fix.ts_ms)));
    found.dedup_by(|a, b| a.device == b.device);
    Ok((
        found,
        left.into_iter().map(|position| position.key).collect(),
    ))
}

fn place_in_query(at: Coordinate) -> v1::PlaceE7 {
    v1::PlaceE7 {
        lat_e7: at.lat_e7(),
        lon_e7: at.lon_e7(),
    }
}

fn place_of(place: Option<v1::PlaceE7>) -> Result<Coordinate, AnswerError> {
    let place = place.and_then(|place| Coordinate::from_e7(place.lat_e7, place.lon_e7));
    place.ok_or(AnswerError::Missing("valid place"))
}

fn count_staying(positions: &[v1::ShownPosition]) -> usize {
    let positions = positions.iter();
    positions.filter(|one| one.departure.is_none()).count()
}

/// The positions of `found` up to the one that makes `count` without a departure. Leaves out the
/// devices of other regions, and the data that a region has left behind in its former shard.
fn shown(
    (node, shard, state): (&Node, &Shard, &ShardState),
    found: Vec<Located>,
    (regions, mut count): (Option<&v1::CallerRegions>, usize),
) -> Vec<v1::ShownPosition> {
    let (map, mut shown) = (node.shards.map(), Vec::new());
    for located in found {
        let (region, device) = (&located.region, device_name(&located.device));
        if count > 0 && sees(regions, region) && !map.has_left(shard.index, region, device) {
            let departure = departure(state, &located.device);
            count -= usize::from(departure.is_none());
            shown.push(v1::ShownPosition {
                departure,
                ..shown_position(located)
            });
        }
    }
    shown
}

/// Whether `shard` can have a device of the caller's `regions`.
fn may_see_any(node: &Node, shard: &Shard, regions: Option<&v1::CallerRegions>) -> bool {
    let map = node.shards.map();
    let may_have = |region: &String| map.may_have_region(shard.index, region);
    regions.is_some_and(|regions| regions.has_all || regions.names.iter().any(may_have))
}

impl ShardQuery for v1::NearestPositionsQuery {
    const NAME: &'static str = "api_nearest_positions";
    type Answer = v1::PositionList;

    async fn answer(&self, node: &Node, shard: &Shard) -> Result<v1::PositionList, AnswerError> {
        let (center, wanted) = (place_of(self.center)?, count_of(self.count));
        let radius_m = self.radius_m.unwrap_or(f64::INFINITY);
        let after = (self.after_distance_m).map(|distance_m| (distance_m, &*self.after_key));
        let regions = self.regions.as_ref();
        if !may_see_any(node, shard, regions) {
            return Ok(v1::PositionList::default());
        }
        let (keys, map, mut count) = (keys_of_caller(node, regions), node.shards.map(), wanted);
        let counts = |away_m: f64, key: &str, region: &str| {
            let is_later =
                |(last_m, last): (f64, &str)| away_m.total_cmp(&last_m).then(key.cmp(last)).is_gt();
            after.is_none_or(is_later)
                && sees(regions, region)
                && !map.has_left(shard.index, region, device_name(key))
        };
        loop {
            let state = shard.replica().ok_or(AnswerError::NoReplica)?;
            let found = (state.positions()).within_among(&keys, (center, radius_m), count, counts);
            let are_all = found.len() < count;
            let choice = (regions, wanted);
            let positions = shown((node, shard, &*state), found, choice);
            if are_all || count_staying(&positions) == wanted {
                let more_after = None;
                return Ok(v1::PositionList {
                    positions,
                    more_after,
                });
            }
            // Some of them are on their way to other shards.
            count = count.saturating_mul(4);
        }
    }
}

impl ShardQuery for v1::AreaPositionsQuery {
    const NAME: &'static str = "api_area_positions";
    type Answer = v1::PositionList;

    async fn answer(&self, node: &Node, shard: &Shard) -> Result<v1::PositionList, AnswerError> {
        let mut left = count_of(self.count).min(ANSWER_DEVICES_MAX);
        let mut list = v1::PositionList::default();
        for _ in 0..PARTS_MAX {
            let after = list.more_after.as_deref().unwrap_or(&self.after);
            let part = part_of_area(node, shard, self, (after, left))?;
            left -= count_staying(&part.positions);
            list.positions.extend(part.positions);
            list.more_after = part.more_after;
            if left == 0 || list.more_after.is_none() {
                break;
            }
            // Yields to other tasks between two parts of a large area.
            tokio::task::yield_now().await;
        }
        Ok(list)
    }
}

/// Up to `count` results of a query after the key `after`.
fn part_of_area(
    node: &Node,
    shard: &Shard,
    query: &v1::AreaPositionsQuery,
    (after, count): (&str, usize),
) -> Result<v1::PositionList, AnswerError> {
    let keys = keys_of_caller(node, query.regions.as_ref());
    let state = shard.replica().ok_or(AnswerError::NoReplica)?;
    let page_of = |area: Area<'_>| {
        state
            .positions()
            .page_among(&keys, area, after, count, VISITS_MAX)
    };
    let mut page = match query.area.as_ref().ok_or(AnswerError::Missing("area"))? {
        by_area::Area::Sides(of) => page_of(Area::Box([of.west, of.south, of.east, of.north])),
        by_area::Area::Disc(disc) => page_of(Area::Circle(Circle {
            center: place_of(disc.center)?,
            radius_m: disc.radius_m,
        })),
        by_area::Area::Fence(id) => state.positions_in_fence(&keys, id, after, count, VISITS_MAX),
    };
    (page.found).retain(|located| located.fix.ts_ms >= query.since_ms);
    let choice = (query.regions.as_ref(), count);
    Ok(v1::PositionList {
        positions: shown((node, shard, &*state), page.found, choice),
        more_after: page.more_after,
    })
}

/// The regions in which a device may have a key with a prefix: those of the tenants and, with
/// `geo.device_scope = "region"`, all that have devices. Several may give the same key.
pub(crate) async fn regions(node: &Node) -> Result<BTreeSet<String>, QueryFailure> {
    let mut regions = BTreeSet::new();
    for tenant in node.cluster.agreed.accounts().tenants().iter() {
        regions.extend(tenant.regions.iter().cloned());
    }
    if node.cluster.agreed.device_keys().by_region {
        for (_, answer) in ask_all(node, &v1::KeyPrefixesQuery {}).await? {
            regions.extend(answer.names);
        }
    }
    Ok(regions)
}

impl ShardQuery for v1::KeyPrefixesQuery {
    const NAME: &'static str = "api_key_prefixes";
    type Answer = v1::NameList;

    async fn answer(&self, _: &Node, shard: &Shard) -> Result<v1::NameList, AnswerError> {
        let (mut names, mut after) = (Vec::new(), String::new());
        loop {
            let state = shard.replica().ok_or(AnswerError::NoReplica)?;
            // Keys begin with the region, so one lookup finds the next region.
            let Some(key) = state.positions().names_after(&after, 1).pop() else {
                return Ok(v1::NameList { names });
            };
            let region = key.rsplit_once('/').map_or(&*key, |(region, _)| region);
            names.push(region.to_owned());
            after = format!("{region}/\u{10ffff}");
        }
    }
}

/// The region that is getting its own shard, if there is one. Its devices and retained messages are
/// in two shards, and cannot be changed in the old one.
pub fn moving_region(node: &Node) -> Option<String> {
    let meta = node.cluster.meta.lock();
    let mut regions = meta.map()?.regions.iter();
    let moving = regions.find(|region| !region.settled && !region.sources.is_empty())?;
    Some(moving.name.clone())
}
