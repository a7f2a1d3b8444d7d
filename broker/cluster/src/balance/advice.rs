//! Says what one more node would bring, and which regions would gain from a shard of their own.
//!
//! The gain of a node is that of the moves which the balance would make with it.

use std::collections::{BTreeMap, BTreeSet};

use meridian_proto::NodeId;
use serde::Serialize;
use utoipa::ToSchema;

use super::layout::{Layout, LayoutNode, LayoutShard};
use crate::copies::Copies;

/// Moves that are tried for one forecast.
const MOVES_MAX: usize = 1000;
/// With fewer fixes a second, there is no load to speak of.
const FIXES_PER_S_MIN: f64 = 1.0;
/// Another way is named if it takes so many more percent off the busiest node.
const BETTER_PERCENT_MIN: u64 = 10;
/// A region of the default shards is named from this share of all fixes on, in percent.
const REGION_PERCENT_MIN: u64 = 5;
/// Limit for the regions, and for the shards, that the advice names.
const NAMED_MAX: usize = 5;
/// A shard with fewer devices is not worth a split: a single one may cause its load.
pub(super) const SPLIT_DEVICES_MIN: u64 = 100;

/// A step that would let the cluster carry more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub(super) struct ScaleAdvice {
    code: ScaleAdviceCode,
    /// The advice in English.
    text: String,
    /// For a node: the work that the busiest node would lose. For a region or a shard: its share of
    /// all positions. Otherwise 0.
    percent: u64,
    /// The region or the shard; otherwise empty.
    name: String,
}

/// `add_replica`: the cluster has fewer nodes than replicas. `unmeasured`: some leader has reported
/// no load. `no_load`: less than one position a second. `add_node`: the gain of one more node with
/// the role `share`. `share_first`: the same if no node stored all shards. `add_to_each_zone`: the
/// gain of one such node in each zone. `add_region`, `split_shard`: a region needs a shard of its
/// own, or a further one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum ScaleAdviceCode {
    AddReplica,
    Unmeasured,
    NoLoad,
    AddNode,
    ShareFirst,
    AddToEachZone,
    AddRegion,
    SplitShard,
}

/// The facts beside the layout on which the advice depends.
#[derive(Debug, Clone, Copy)]
pub(super) struct AdviceFacts {
    /// Whether a new node would get a further replica of each shard.
    pub(super) lacks_replicas: bool,
    /// Whether the load of each shard is known.
    pub(super) is_measured: bool,
    /// Whether the topics of positions show their region and their device to the shard map.
    pub(super) may_divide: bool,
}

impl ScaleAdvice {
    fn new(code: ScaleAdviceCode, percent: u64, name: &str) -> Self {
        use ScaleAdviceCode as Code;
        let relief = format!("would take {percent} % of the work off the busiest node");
        let text = match code {
            Code::AddReplica => {
                "one more node would store a further replica of each shard: it would bring safety, \
                 and little capacity"
                    .to_owned()
            }
            Code::Unmeasured => "the load of some shards is not known at the moment".to_owned(),
            Code::NoLoad => {
                "devices send less than one position a second: one more node would only bring room \
                 for connections"
                    .to_owned()
            }
            Code::AddNode => format!("one more node {relief}"),
            Code::ShareFirst => format!(
                "if no node stored all shards, one more node {relief}: run `meridian cluster \
                 copies NODE share` for each node. The price: a shard is then only on its voters, so \
                 with three replicas, two lost disks can leave one copy and three none. Set up \
                 [backup] first (docs/operating/scale-out.md, \"The price\")"
            ),
            Code::AddToEachZone => format!("one more node in each zone {relief}"),
            Code::AddRegion => format!(
                "region {name} has {percent} % of the positions, and is in the default shards, \
                 which each node stores: run `meridian region add {name}`"
            ),
            Code::SplitShard => format!(
                "shard {name} has {percent} % of the positions, which is too much for one leader \
                 among more nodes: run `meridian shard split {name}`"
            ),
        };
        ScaleAdvice {
            code,
            text,
            percent,
            name: name.to_owned(),
        }
    }
}

/// The advice for a cluster. The first one is always about one more node.
pub(super) fn advise(layout: &Layout, facts: AdviceFacts) -> Vec<ScaleAdvice> {
    let only = |code| vec![ScaleAdvice::new(code, 0, "")];
    let loads = layout.shards.iter().map(|shard| shard.load.fixes_per_s);
    let fixes_per_s: f64 = loads.sum();
    let has_load = facts.is_measured && fixes_per_s >= FIXES_PER_S_MIN;
    let mut advice = match facts {
        _ if facts.lacks_replicas => only(ScaleAdviceCode::AddReplica),
        _ if !facts.is_measured => only(ScaleAdviceCode::Unmeasured),
        _ if !has_load => only(ScaleAdviceCode::NoLoad),
        _ => about_nodes(layout),
    };
    if has_load && facts.may_divide {
        let percent = |fixes: f64| (100.0 * fixes / fixes_per_s).round() as u64;
        advice.extend(about_regions(layout, percent));
        if !facts.lacks_replicas {
            advice.extend(about_shards(layout, percent));
        }
    }
    advice
}

fn about_nodes(layout: &Layout) -> Vec<ScaleAdvice> {
    let is_balanced = (layout.nodes.iter()).any(|node| node.copies == Copies::Share);
    // The moves that are still to come need no new node.
    let before = match is_balanced {
        true => most_work_with(layout.clone(), &[]),
        false => layout.most_work(),
    };
    let gain = |layout: &Layout, zones: &[&str]| {
        100 * before.saturating_sub(most_work_with(layout.clone(), zones)) / before.max(1)
    };
    let mut sizes: BTreeMap<&str, usize> = BTreeMap::new();
    let storing = layout.nodes.iter();
    for node in storing.filter(|node| node.copies != Copies::Sessions) {
        *sizes.entry(&node.zone).or_default() += 1;
    }
    let smallest = sizes.iter().min_by_key(|(_, size)| **size);
    let smallest = [smallest.map_or("", |(zone, _)| *zone)];
    let mut best = gain(layout, &smallest);
    let mut advice = vec![ScaleAdvice::new(ScaleAdviceCode::AddNode, best, "")];
    let mut shared = layout.clone();
    let full = (shared.nodes.iter_mut()).filter(|node| node.copies == Copies::All);
    if full.map(|node| node.copies = Copies::Share).count() > 0 {
        let percent = gain(&shared, &smallest);
        let with_zones = gain(&shared, &Vec::from_iter(sizes.keys().copied()));
        if percent.max(with_zones) >= best + BETTER_PERCENT_MIN {
            advice.push(ScaleAdvice::new(ScaleAdviceCode::ShareFirst, percent, ""));
            best = percent;
        }
    }
    if sizes.len() > 1 {
        let percent = gain(&shared, &Vec::from_iter(sizes.into_keys()));
        if percent >= best + BETTER_PERCENT_MIN {
            advice.push(ScaleAdvice::new(
                ScaleAdviceCode::AddToEachZone,
                percent,
                "",
            ));
        }
    }
    advice
}

/// The work of the busiest node after a node was added in each of `zones`, and all moves are made.
fn most_work_with(mut layout: Layout, zones: &[&str]) -> u64 {
    layout.nodes.extend(zones.iter().map(|zone| LayoutNode {
        // A forecast names no node.
        id: NodeId(0),
        zone: (*zone).to_owned(),
        copies: Copies::Share,
        is_accepted: true,
        is_fit: true,
    }));
    for _ in 0..MOVES_MAX {
        let Some(next) = layout.next_move() else {
            break;
        };
        layout.apply(next);
    }
    layout.most_work()
}

fn about_regions(layout: &Layout, percent: impl Fn(f64) -> u64) -> Vec<ScaleAdvice> {
    // A region that has just got its shard is still in the rates of the default shards.
    let shards: BTreeSet<&str> = (layout.shards.iter().map(|shard| &*shard.load.shard)).collect();
    let mut regions: BTreeMap<&str, f64> = BTreeMap::new();
    for (region, fixes) in layout.shards.iter().flat_map(|shard| &shard.load.regions) {
        *regions.entry(region).or_default() += fixes;
    }
    regions.retain(|region, fixes| {
        percent(*fixes) >= REGION_PERCENT_MIN && is_plain(region) && !shards.contains(region)
    });
    largest(ScaleAdviceCode::AddRegion, regions.into_iter(), percent)
}

/// Whether `meridian region add` takes a name as it is. Clients choose it, and an operator may copy
/// the command into a shell.
fn is_plain(region: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let is_reserved = region == meridian_shard::META_GROUP || region.starts_with("default-");
    let begins_well = region.starts_with(|c: char| c.is_ascii_alphanumeric());
    begins_well && !is_reserved && region.chars().all(is_allowed)
}

/// Names the shards whose leaders would have a quarter more than the average work by these shards
/// alone, in a cluster with one more node.
fn about_shards(layout: &Layout, percent: impl Fn(f64) -> u64) -> Vec<ScaleAdvice> {
    let whole = |shard: &LayoutShard| {
        shard.leader_work() + shard.replica_work() * shard.voters.len() as u64
    };
    let all: u64 = layout.shards.iter().map(whole).sum();
    let average = all / (layout.nodes.len() as u64 + 1);
    let too_busy = layout.shards.iter().filter(|shard| {
        let may_split = !shard.is_everywhere && shard.load.devices >= SPLIT_DEVICES_MIN;
        may_split && 4 * (shard.leader_work() + shard.replica_work()) > 5 * average
    });
    let rates = too_busy.map(|shard| (shard.load.shard.as_str(), shard.load.fixes_per_s));
    largest(ScaleAdviceCode::SplitShard, rates, percent)
}

fn largest<'a>(
    code: ScaleAdviceCode,
    rates: impl Iterator<Item = (&'a str, f64)>,
    percent: impl Fn(f64) -> u64,
) -> Vec<ScaleAdvice> {
    let mut rates = Vec::from_iter(rates);
    rates.sort_by(|one, other| other.1.total_cmp(&one.1));
    let named = rates.into_iter().take(NAMED_MAX);
    (named.map(|(name, fixes)| ScaleAdvice::new(code, percent(fixes), name))).collect()
}

#[cfg(test)]
mod tests {
    use super::ScaleAdviceCode::*;
    use super::*;

    const FACTS: AdviceFacts = AdviceFacts {
        lacks_replicas: false,
        is_measured: true,
        may_divide: true,
    };

    /// Three nodes with twelve equal shards.
    fn three(zones: [&str; 3], copies: Copies, fixes: u32) -> Layout {
        let voters: [&[usize]; 3] = [&[0, 1, 2], &[1, 2, 0], &[2, 0, 1]];
        let shards = Vec::from_iter((0..12).map(|at| (fixes, voters[at % 3])));
        let mut layout = Layout::of(&zones, &shards);
        (layout.nodes.iter_mut()).for_each(|node| node.copies = copies);
        layout
    }

    fn codes(layout: &Layout, facts: AdviceFacts) -> Vec<ScaleAdviceCode> {
        advise(layout, facts).iter().map(|one| one.code).collect()
    }

    #[test]
    fn the_advice_depends_on_the_roles_and_the_zones() {
        let (one_zone, zones) = ([""; 3], ["a", "b", "c"]);
        for (layout, expected) in [
            (three(one_zone, Copies::Share, 0), vec![NoLoad]),
            (three(one_zone, Copies::Share, 1000), vec![AddNode]),
            (
                three(one_zone, Copies::All, 1000),
                vec![AddNode, ShareFirst],
            ),
            (
                three(zones, Copies::Share, 1000),
                vec![AddNode, AddToEachZone],
            ),
            (
                three(zones, Copies::All, 1000),
                vec![AddNode, ShareFirst, AddToEachZone],
            ),
        ] {
            assert_eq!(codes(&layout, FACTS), expected, "{:?}", layout.nodes);
        }
    }

    #[test]
    fn a_fourth_node_takes_up_to_a_quarter_of_the_work() {
        let advice = advise(&three([""; 3], Copies::Share, 1000), FACTS);
        assert!((18..=25).contains(&advice[0].percent), "{advice:?}");
    }

    #[test]
    fn no_gain_is_promised_without_a_measurement_or_with_too_few_replicas() {
        let layout = three([""; 3], Copies::Share, 1000);
        let (mut unmeasured, mut small) = (FACTS, FACTS);
        (unmeasured.is_measured, small.lacks_replicas) = (false, true);
        assert_eq!(codes(&layout, unmeasured), [Unmeasured]);
        assert_eq!(codes(&layout, small), [AddReplica]);
    }

    #[test]
    fn busy_regions_and_shards_are_named_if_their_names_are_safe_to_type() {
        let mut layout = Layout::of(&[""; 3], &[(3000, &[0, 1, 2]), (1000, &[1, 2, 0])]);
        layout.nodes.extend_from_within(..);
        layout.shards[1].is_everywhere = true;
        let regions = [("oulu", 400.0), ("x;reboot", 500.0), ("pori", 100.0)];
        layout.shards[1].load.regions = regions.map(|(name, fixes)| (name.into(), fixes)).into();
        let advice = advise(&layout, FACTS);
        let named = advice.iter().filter(|one| !one.name.is_empty());
        let named = Vec::from_iter(named.map(|one| (one.code, &*one.name, one.percent)));
        assert_eq!(named, [(AddRegion, "oulu", 10), (SplitShard, "r0", 75)]);
    }
}
