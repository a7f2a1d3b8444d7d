//! Decides what a read does about a shard that is missing: no replica of it answers.
//!
//! `request ─► **gaps** ─► each read of all shards`. One answer takes many reads, which must all
//! follow one rule. So the rule holds for a whole future. Without one, a read needs each shard.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use meridian_auth::VisibleRegions;
use meridian_core::shards::Shard;
use meridian_node::node::Node;

use crate::failure::QueryFailure;

tokio::task_local! {
    static RULE: GapRule;
}

#[derive(Clone)]
struct GapRule {
    /// A shard that can have none of these regions is not needed.
    regions: VisibleRegions,
    /// The needed shards that were left out. With `None`, the read fails instead.
    accepted: Option<Arc<Mutex<BTreeSet<String>>>>,
}

/// Runs `reads`, which leave out the missing shards. Returns the names of those that can have one
/// of `regions`. The caller must show them.
pub fn accept<F: Future>(
    regions: &VisibleRegions,
    reads: F,
) -> impl Future<Output = (F::Output, Vec<String>)> + use<F> {
    let rule = GapRule {
        regions: regions.clone(),
        accepted: Some(Arc::default()),
    };
    let reads = Box::pin(reads);
    RULE.scope(rule, async move { (reads.await, accepted()) })
}

/// Runs `reads`, which fail if a shard is missing that can have one of `regions`.
pub fn refuse<F: Future>(
    regions: &VisibleRegions,
    reads: F,
) -> impl Future<Output = F::Output> + use<F> {
    let rule = GapRule {
        regions: regions.clone(),
        accepted: None,
    };
    RULE.scope(rule, Box::pin(reads))
}

/// Runs `reads` by the present rule, but they need only `regions`, or only `region` among them.
pub fn within<F: Future>(
    regions: &VisibleRegions,
    region: Option<&str>,
    reads: F,
) -> impl Future<Output = F::Output> + use<F> {
    let only = |name: &str| VisibleRegions::only(regions.has(name).then(|| name.to_owned()));
    let rule = GapRule {
        regions: region.map_or_else(|| regions.clone(), only),
        accepted: RULE.try_with(|rule| rule.accepted.clone()).ok().flatten(),
    };
    RULE.scope(rule, Box::pin(reads))
}

/// The needed shards that the reads in [`accept`] have left out so far.
pub fn accepted() -> Vec<String> {
    with_accepted(|names| names.iter().cloned().collect()).unwrap_or_default()
}

fn with_accepted<T>(work: impl FnOnce(&mut BTreeSet<String>) -> T) -> Option<T> {
    let names = RULE.try_with(|rule| rule.accepted.clone()).ok()??;
    Some(work(
        &mut names.lock().unwrap_or_else(PoisonError::into_inner),
    ))
}

/// Whether `shard` can have data of one of `regions`.
pub fn concerns(node: &Node, shard: &Shard, regions: &VisibleRegions) -> bool {
    let map = node.shards.map();
    let may_have = |region: &String| map.may_have_region(shard.index, region);
    regions
        .names()
        .is_none_or(|names| names.iter().any(may_have))
}

/// All shards, except those that are down and that the rule does not need.
pub fn needed_shards(node: &Node) -> Vec<&Shard> {
    let shards = node.shards.iter();
    shards
        .filter(|shard| !shard.is_down() || is_needed(node, shard))
        .collect()
}

pub(crate) fn is_needed(node: &Node, shard: &Shard) -> bool {
    RULE.try_with(|rule| concerns(node, shard, &rule.regions))
        .unwrap_or(true)
}

/// The shards that a read asks, in the order of the shard map.
pub(crate) fn readable_shards(node: &Node) -> Result<Vec<&Shard>, QueryFailure> {
    let mut readable = Vec::new();
    for shard in node.shards.iter() {
        if !shard.is_missing() {
            readable.push(shard);
        } else if is_needed(node, shard) {
            leave_out(&shard.name)?;
        }
    }
    Ok(readable)
}

/// Notes that an answer lacks a shard that it needs, or fails.
pub(crate) fn leave_out(shard: &str) -> Result<(), QueryFailure> {
    let shard = shard.to_owned();
    match with_accepted(|names| names.insert(shard.clone())) {
        Some(_) => Ok(()),
        None if RULE.try_with(|_| ()).is_ok() => Err(QueryFailure::Missing { shard }),
        // The shard may be that of another tenant.
        None => Err(QueryFailure::Unanswered),
    }
}
