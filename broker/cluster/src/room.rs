//! Keeps the history on this node within `history.max_bytes` where the other replicas have room.
//!
//! `sizes of the shards ─► **room** ─► no room, problems`. A node with the role `share` refuses a
//! replica that does not fit. Above its limit, it gives up a replica for which another node has
//! room. In each other case the node keeps its data, and reports a problem.

use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime::{self, join_all};
use meridian_core::agreed::LogVersion;
use meridian_core::shards::Shard;
use meridian_proto::NodeId;
use meridian_shard::MetaState;

use super::copies::{Copies, copies_of, is_session_shard};
use super::no_room::{self, candidates, without_room};
use super::placement_rule::voters;
use super::regions::RegionShards;
use super::requests::ReportCall;
use super::shard_reports::history_bytes;

const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Checks above the limit after which no leader is going to delete days for all replicas.
const CHECKS_UNTIL_FULL: u32 = 5;
/// How long another node may take to report its room.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Code of the problem that the history on this node exceeds its limit.
const FULL: &str = "history_full";
/// Code of the problem that this node has refused a replica, or has given it up.
const NO_ROOM: &str = "no_room_for_replica";
const MORE_ROOM: &str = "raise history.max_bytes of this node, with a larger volume if needed";
const PAGE: &str = "(docs/operating/disks.md, \"A node without room for the history\")";

/// The size of a shard's history, if this node knows it.
fn bytes_of(shard: &Shard) -> Option<u64> {
    let own = shard.replica().map(|state| history_bytes(&state));
    own.or_else(|| Some(shard.remote.report()?.history_bytes))
}

/// A replica moves for lack of room only to a node on which it can still grow.
fn with_growth(bytes: u64) -> u64 {
    bytes + bytes / 4
}

fn used_bytes(regions: &RegionShards) -> u64 {
    let states = regions.groups.shards.iter().filter_map(Shard::replica);
    states.map(|state| history_bytes(&state)).sum()
}

/// The bytes of history for which this node still has room.
pub(super) fn free_bytes(regions: &RegionShards) -> u64 {
    (regions.replicas.history.bytes_max).saturating_sub(used_bytes(regions))
}

/// Whether the role of this node lets it do without a replica of `shard`.
fn may_lack(regions: &RegionShards, shard: &Shard) -> bool {
    let groups = &regions.groups;
    !is_session_shard(&shard.name) && copies_of(&groups.meta.lock(), groups.id) == Copies::Share
}

/// Whether this node must not begin to copy `shard`. The majority may depend on a voter, so a voter
/// never refuses.
pub(super) fn refuses(regions: &RegionShards, shard: &Shard) -> bool {
    let report = shard.remote.report().unwrap_or_default();
    shard.group.is_vacant()
        && !report.voters.contains(&regions.groups.id.0)
        && may_lack(regions, shard)
        && report.history_bytes > free_bytes(regions)
}

/// Checks the room of this node, for as long as it runs.
pub(super) async fn run(regions: Arc<RegionShards>) {
    let (problems, bytes_max) = (
        &regions.replicas.problems,
        regions.replicas.history.bytes_max,
    );
    let mut checks_above = 0_u32;
    loop {
        runtime::sleep(CHECK_INTERVAL).await;
        for shard in regions.groups.shards.iter() {
            check_shard(&regions, shard).await;
        }
        for shard in regions.groups.shards.removed() {
            problems.resolve(NO_ROOM, &shard.name);
        }
        let used = used_bytes(&regions);
        checks_above = match used > bytes_max {
            true => checks_above.saturating_add(1),
            false => 0,
        };
        if checks_above < CHECKS_UNTIL_FULL {
            problems.resolve(FULL, "");
            continue;
        }
        let reason = format!(
            "its history has {} MB, which is more than history.max_bytes, and past days are \
             deleted only if all replicas of their shard answer that they lack room",
            used.div_ceil(1 << 20)
        );
        let next_step = format!("{MORE_ROOM}, or give all nodes the same limit {PAGE}");
        problems.report(FULL, "", reason, next_step);
        give_up_one(&regions).await;
    }
}

/// Refuses a new replica that does not fit, and takes a refusal back when there is room again.
async fn check_shard(regions: &RegionShards, shard: &Shard) {
    let (groups, placer, name) = (&regions.groups, &regions.placer, &shard.name);
    let is_noted = without_room(&groups.meta.lock(), name).contains(&groups.id);
    let lacks_room = if !is_noted {
        refuses(regions, shard) && placer.is_to_store(shard) == Some(true)
    } else if !may_lack(regions, shard) {
        false
    } else if shard.group.is_vacant() {
        bytes_of(shard).is_none_or(|bytes| with_growth(bytes) > free_bytes(regions))
    } else {
        is_replaceable(regions, &groups.meta.lock(), name)
    };
    if lacks_room != is_noted {
        note(regions, shard, lacks_room).await;
    }
    let problems = &regions.replicas.problems;
    if !lacks_room {
        return problems.resolve(NO_ROOM, name);
    }
    let reason = format!("it has no room for a replica of {name}, and leaves it to other nodes");
    problems.report(NO_ROOM, name, reason, format!("{MORE_ROOM} {PAGE}"));
}

/// Whether `shard` would have all its voters without this node.
fn is_replaceable(regions: &RegionShards, meta: &MetaState, shard: &str) -> bool {
    let (mut full, voting) = (without_room(meta, shard), regions.placer.voting(meta));
    full.insert(regions.groups.id);
    let voters = voters(shard, &candidates(meta.nodes(), &full), &voting);
    voters.len() >= voting.replication && !voters.iter().any(|id| full.contains(id))
}

/// Gives up the largest replica for which another node has room, unless one is going already.
async fn give_up_one(regions: &RegionShards) {
    let (groups, placer) = (&regions.groups, &regions.placer);
    let held = groups.shards.iter().filter(|shard| shard.has_replica());
    let held: Vec<&Shard> = held.filter(|shard| may_lack(regions, shard)).collect();
    if held.is_empty() || (held.iter()).any(|shard| placer.is_to_store(shard) != Some(true)) {
        return;
    }
    let takers = free_bytes_of_others(regions).await;
    let movable = held.into_iter().filter_map(|shard| {
        let bytes = bytes_of(shard).filter(|bytes| *bytes > 0)?;
        let (status, meta) = (shard.group.status(), groups.meta.lock());
        let has_taker = takers.iter().any(|(id, free)| {
            let has_room = match copies_of(&meta, *id) {
                Copies::All => *free > 0,
                Copies::Share => *free >= with_growth(bytes),
                Copies::Sessions => false,
            };
            has_room && !status.voters.contains_key(id)
        });
        (has_taker && is_replaceable(regions, &meta, &shard.name)).then_some((bytes, shard))
    });
    let largest = movable.max_by_key(|(bytes, _)| *bytes);
    if let Some((_, shard)) = largest {
        note(regions, shard, true).await;
    }
}

/// The room of the other nodes that are accepted and ready.
async fn free_bytes_of_others(regions: &RegionShards) -> Vec<(NodeId, u64)> {
    let (peers, mut asked) = (&regions.groups.peers, Vec::new());
    for id in peers.others().iter() {
        asked.push(peers.call(*id, ReportCall, ANSWER_TIMEOUT));
    }
    // A node that does not answer takes no replica.
    let reports = join_all(asked).await.into_iter().flatten();
    let ready = reports.filter(|report| report.accepted && report.not_ready.is_none());
    let rooms = ready.filter_map(|report| Some((report.id, report.history_free_bytes?)));
    rooms.collect()
}

/// Tells the placement rule whether this node lacks room for `shard`.
async fn note(regions: &RegionShards, shard: &Shard, lacks_room: bool) {
    // A leader of release 0.3 would choose other voters than the other nodes.
    if !regions
        .replicas
        .tracking
        .log_format
        .is_ready(LogVersion::V7)
    {
        return;
    }
    let (own, is_vacant) = (regions.groups.id, shard.group.is_vacant());
    let mut plan = |meta: &MetaState| {
        let mut full = without_room(meta, &shard.name);
        let is_changed = match lacks_room {
            // Another voter may have given its replica up a moment ago.
            true => (is_vacant || is_replaceable(regions, meta, &shard.name)) && full.insert(own),
            false => full.remove(&own),
        };
        is_changed.then(|| no_room::entry(&shard.name, &full))
    };
    if let Err(error) = regions.groups.meta.update_fact(&mut plan).await {
        tracing::info!(shard = shard.name, %error, "Could not record the room of this node yet");
    }
}
