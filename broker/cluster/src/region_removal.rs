//! Removes the shard of a region that holds nothing. The region's topics return to the shards that
//! have them without it.
//!
//! `API ─► the region's shard: **close** ─► the other shards: take back ─► every node's map ─► the
//! group is deleted`. The shard's own log decides whether the shard is empty, and accepts nothing
//! more of the region behind that entry. From then on the removal goes on by itself, like the move
//! of a region: the leader of the meta group looks at the state of the shards, and repeats each
//! step as often as needed.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_core::delivery::end_subscribers;
use meridian_core::router::MoveStage;
use meridian_core::shards::{CommandRefusal, Shard, Shards, Unanswered};
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_shard::{Contents, MetaState, Offset, Reply, Unremovable, log, region_of};

use super::copies::copies_of;
use super::region_questions::{self, has_events_for_sinks};
use super::region_steps::{import, standings};
use super::regions::{POLL_INTERVAL, RegionShards, is_drained};

/// A shard that was asked to close and has not done so within this time stays.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long this node waits for its own copy of the meta group and of the region's shard.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

type Standings = BTreeMap<NodeId, Option<v1::RegionStanding>>;

/// Why a region keeps its shard.
#[derive(Debug, thiserror::Error)]
pub enum NotRemoved {
    /// The shard can never be removed, or not now.
    #[error(transparent)]
    Unremovable(#[from] Unremovable),
    /// A node would add the region again.
    #[error(
        "`sharding.regions` of {nodes} has region {region}, which would add it again: remove it there first; running nodes \
         notice the change within seconds"
    )]
    Configured {
        /// The region.
        region: String,
        /// The nodes.
        nodes: String,
    },
    /// The shard holds something that would be lost.
    #[error("region {region} still has {}", describe(.contents))]
    NotEmpty {
        /// The region.
        region: String,
        /// The data of the shard.
        contents: Contents,
    },
    /// A sink would lose events.
    #[error("region {region} still has positions, alerts or other events: {needed}")]
    Unwritten {
        /// The region.
        region: String,
        /// The sinks that need them.
        needed: NeededBySinks,
    },
    /// The removal would wait for another shard, and so would the publishes to the region.
    #[error(
        "region {region} cannot be removed while shard {shard} has no majority: start its nodes, and repeat the command"
    )]
    ShardDown {
        /// The region.
        region: String,
        /// A shard whose sessions must get the last events of the region.
        shard: String,
    },
    /// Nothing was done, because no replica of the shard has answered.
    #[error(transparent)]
    Unanswered(#[from] Unanswered),
    /// The outcome is not known, or nothing was done.
    #[error("it is unknown whether region {region} was removed ({source}): repeat the command")]
    Unconfirmed {
        /// The region.
        region: String,
        /// The answer of the meta group or of the region's shard.
        #[source]
        source: CommandRefusal,
    },
}

/// Why sinks may not have written all events of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NeededBySinks {
    /// The node answers.
    #[error("a sink on node {0} has not written all of them: see `meridian sink list`")]
    Behind(NodeId),
    /// The node does not answer.
    #[error(
        "node {0} does not answer, and its sinks may not have written all of them: start it, or remove it from the cluster \
         (`meridian cluster evict {0}`)"
    )]
    Unreachable(NodeId),
    /// The shard has no leader, or a new one.
    #[error(
        "no node that answers knows that the sinks have written all of them: see `meridian sink list`"
    )]
    Unknown,
}

/// Lists the contents of a shard, each with the way to remove it.
fn describe(contents: &Contents) -> String {
    let Contents {
        devices,
        sessions,
        queued,
        retained,
        unfinished,
    } = *contents;
    let parts = [
        (
            devices,
            "device",
            "let it publish to another region, or use `meridian device forget`",
        ),
        (
            sessions,
            "session",
            "end it with `meridian client kick --end-session`",
        ),
        (queued, "queued message", "they end with their sessions"),
        (
            retained,
            "retained message",
            "clear each with an empty retained message; positions go with their devices",
        ),
        (
            unfinished,
            "unfinished publication",
            "of QoS 2 or a will: wait until the clients have completed them",
        ),
    ];
    let parts = parts.into_iter().filter(|(count, ..)| *count > 0);
    let parts = parts.map(|(count, what, next_step)| {
        let plural = if count == 1 { "" } else { "s" };
        format!("{count} {what}{plural} ({next_step})")
    });
    parts.collect::<Vec<_>>().join(", ")
}

/// Removes the shard of a region if it holds nothing. Returns when that is certain; the rest
/// happens by itself. The call may be repeated.
///
/// # Errors
/// [`NotRemoved`].
#[runtime::boxed_future]
pub async fn remove_region(local: &RegionShards, name: &str) -> Result<(), NotRemoved> {
    let found = local.groups.meta.lock().removable(name)?.clone();
    let region = region_of(&found).to_owned();
    let unconfirmed = |source| NotRemoved::Unconfirmed {
        region: region.clone(),
        source,
    };
    let shard = local.groups.shards.named(&found.name);
    let shard = shard.ok_or_else(|| unconfirmed(CommandRefusal::Unavailable))?;
    let not_empty = |contents| NotRemoved::NotEmpty {
        region: region.clone(),
        contents,
    };
    // The shard's log has the last word. This look spares the cluster the steps before that.
    let contents = region_questions::contents(&local.groups.shards, shard).await?;
    if !contents.is_empty() {
        return Err(not_empty(contents));
    }
    let standings = standings(local, &found.name).await;
    let configured = standings.iter().filter(|(_, standing)| {
        let standing = standing.as_ref();
        standing.is_some_and(|standing| standing.configured)
    });
    let nodes: Vec<String> = configured.map(|(node, _)| format!("node {node}")).collect();
    if !nodes.is_empty() {
        let nodes = nodes.join(", ");
        return Err(NotRemoved::Configured {
            region: region.clone(),
            nodes,
        });
    }
    if let Some(needed) = needed_by_sinks(local, shard, &standings).await? {
        return Err(NotRemoved::Unwritten {
            region: region.clone(),
            needed,
        });
    }
    if !found.removing {
        check_can_finish(local, &found)?;
    }
    // From now on the shard is not split, and no other region comes from it.
    let announced = step_removal(local, &found.name, false).await;
    announced.map_err(unconfirmed)?;
    let is_decided = |meta: &MetaState| meta.removable(name).map_or(true, |of| of.removing);
    local
        .groups
        .meta
        .wait_until(CATCH_UP_TIMEOUT, is_decided)
        .await;
    if !local.groups.meta.lock().removable(name)?.removing {
        return Err(unconfirmed(CommandRefusal::Unavailable));
    }
    // If the outcome is unknown, the shard may still close. If it does not, the leader of the
    // meta group notices.
    let closed = shard.propose(close_command(local, &found)).await;
    let Reply::NotEmpty(contents) = closed.map_err(unconfirmed)? else {
        return Ok(());
    };
    if let Err(error) = step_removal(local, &found.name, true).await {
        tracing::debug!(region, %error, "Could not record yet that the region keeps its shard");
    }
    Err(not_empty(*contents))
}

/// Refuses a removal that would have to wait for an absent node. A closed shard cannot be opened
/// again, and all publishes to its region wait until the removal has gone on.
fn check_can_finish(local: &RegionShards, region: &log::Region) -> Result<(), NotRemoved> {
    if let Some(later) = moving_out_of(&local.groups.meta.lock(), region) {
        return Err(Unremovable::Moving(region_of(later).to_owned()).into());
    }
    let shards = &local.groups.shards;
    let mut others = shards.iter().filter(|shard| shard.name != region.name);
    match others.find(|shard| shard.is_down() && shards.may_have_sessions(shard)) {
        Some(down) => Err(NotRemoved::ShardDown {
            region: region_of(region).to_owned(),
            shard: down.name.clone(),
        }),
        None => Ok(()),
    }
}

/// A region whose move out of the shard of `region` is not over.
fn moving_out_of<'a>(meta: &'a MetaState, region: &log::Region) -> Option<&'a log::Region> {
    let mut regions = meta.regions();
    regions.find(|later| !later.settled && later.sources.contains(&region.name))
}

fn close_command(local: &RegionShards, region: &log::Region) -> log::command::Body {
    let meta = local.groups.meta.lock();
    log::command::Body::CloseRegion(log::CloseRegion {
        roots: meta.map().map(|map| map.roots.clone()).unwrap_or_default(),
        part: region.part.clone(),
    })
}

/// Notes in the meta group that a shard is being removed, or that it stays.
async fn step_removal(
    local: &RegionShards,
    shard: &str,
    cancelled: bool,
) -> Result<(), CommandRefusal> {
    let entry = log::MetaEntry {
        remove_region: Some(log::RemoveRegion {
            name: shard.to_owned(),
            cancelled,
            done: false,
        }),
        ..Default::default()
    };
    local.groups.meta.change(entry).await.map(|_| ())
}

/// Returns why sinks may still need events of the shard.
async fn needed_by_sinks(
    local: &RegionShards,
    shard: &Shard,
    standings: &Standings,
) -> Result<Option<NeededBySinks>, Unanswered> {
    let shards = &local.groups.shards;
    let topics = &local.replicas.tracking.sink_topics;
    // Other nodes usually have the same sinks.
    let has_own_sinks = shards.has_own_sinks.load(Ordering::Acquire);
    for (node, standing) in standings {
        let (written, needed) = match standing {
            Some(standing) => (standing.written, NeededBySinks::Behind(*node)),
            None if has_own_sinks && may_store(local, shard, *node) => {
                (0, NeededBySinks::Unreachable(*node))
            }
            None => continue,
        };
        if written < u64::MAX
            && has_events_for_sinks(shards, shard, topics, Offset(written)).await?
        {
            return Ok(Some(needed));
        }
    }
    // Only a leader counts its shared sinks above, and there may be none. A leader of release 0.3
    // would not report them here.
    let shared = standings.values().flatten();
    if let Some(written) = shared.filter_map(|it| it.written_shared).max()
        && shards.have_format_7.load(Ordering::Acquire)
        && has_events_for_sinks(shards, shard, topics, Offset(written)).await?
    {
        return Ok(Some(NeededBySinks::Unknown));
    }
    Ok(None)
}

/// Whether `node` may have a replica of `shard`, which its file sinks would write.
fn may_store(local: &RegionShards, shard: &Shard, node: NodeId) -> bool {
    let status = local.groups.shard_status(shard);
    let is_member = status.voters.contains_key(&node) || status.learners.contains_key(&node);
    let is_full = !copies_of(&local.groups.meta.lock(), node).is_light();
    is_full || is_member || status.voters.is_empty()
}

/// Whether no other node uses the shard of the region any more.
fn is_region_gone(local: &RegionShards, region: &log::Region) -> bool {
    let meta = local.groups.meta.lock();
    let mut regions = meta.regions();
    regions.all(|known| known.name != region.name)
}

/// Does this node's part of the removals: sends the topics to other shards, and deletes the copies
/// of removed shards.
pub(super) async fn follow_removals(local: &RegionShards) {
    let regions: Vec<log::Region> = {
        let meta = local.groups.meta.lock();
        let regions = meta.map().into_iter().flat_map(|map| &map.regions);
        let leaving = regions.filter(|region| region.removing || region.removed);
        leaving.cloned().collect()
    };
    for region in regions {
        let Some(shard) = local.groups.shards.named(&region.name) else {
            continue;
        };
        let is_closed = shard.outline().is_closed();
        if !is_closed && !region.removed {
            continue;
        }
        let map = local.groups.shards.map();
        // A node that starts after the close has never routed the topics to the shard.
        let stage = map.stage(&region.name);
        if matches!(stage, Some(MoveStage::Opened | MoveStage::Routed)) {
            // New publications wait. The change also wakes the handover, which then gives all
            // sessions the last messages.
            let closing = map.with_stage(shard.index, MoveStage::Closing);
            local.groups.shards.current_map.replace(closing);
        }
        drop(map);
        if region.removed || local.has_returned(&region) {
            leave(local, &region, shard, is_closed).await;
        }
        if !region.removed {
            continue;
        }
        match local.replicas.delete(shard).await {
            Ok(()) => tracing::info!(
                region = region_of(&region),
                "Removed the shard of the region"
            ),
            Err(error) => {
                tracing::error!(shard = region.name, %error, "Could not delete the data of a removed shard: the next start tries again");
            }
        }
    }
}

/// Sends the region's topics to other shards from now on, behind all publications that this node
/// has on their way.
async fn leave(local: &RegionShards, region: &log::Region, shard: &Shard, is_closed: bool) {
    let current_map = &local.groups.shards.current_map;
    if local.groups.shards.map().stage(&region.name).is_none() {
        return;
    }
    let redirects = &local.replicas.tracking.redirects;
    while !current_map.is_followed() {
        // A publish may keep the former map while it waits for a redirected one.
        if !redirects.are_done(redirects.queued()) {
            current_map.notify();
        }
        runtime::sleep(Duration::from_millis(10)).await;
    }
    let has_clients = local.replicas.dispatch.counters.connections() > 0;
    // If this node was away, the group has no other members any more, and gives no answers. Its
    // publishers are told so within the time of one attempt.
    let may_be_under_way = has_clients || !region.removed;
    while may_be_under_way && !is_drained(shard).await && !is_region_gone(local, region) {
        runtime::sleep(POLL_INTERVAL).await;
    }
    let redirected = redirects.queued();
    while !redirects.are_done(redirected) {
        // Redirected publications wait until a shard accepts them.
        current_map.notify();
        runtime::sleep(Duration::from_millis(10)).await;
    }
    let map = local.groups.shards.map();
    if has_clients && !is_closed {
        let before = map.with_stage(shard.index, MoveStage::Routed);
        end_subscribers(&local.replicas.registry, |filter| {
            before.of_filter(filter).shards().contains(&shard.index)
        });
    }
    let without = map.without_region(shard.index);
    drop(map);
    current_map.replace(without);
}

/// Pursues the removals, on the leader of the meta group.
#[derive(Default)]
pub(super) struct Removals {
    /// Shards that were asked to close, and the time at which this node first saw that.
    unclosed: BTreeMap<String, Instant>,
    reported: String,
}

impl Removals {
    /// Does one round. Returns whether any region is being removed.
    pub(super) async fn advance(&mut self, local: &RegionShards) -> bool {
        let regions: Vec<log::Region> = local.groups.meta.lock().regions().cloned().collect();
        let mut is_any = false;
        for region in regions {
            let shard = local.groups.shards.named(&region.name);
            let is_closed = shard.is_some_and(|shard| shard.outline().is_closed());
            is_any |= region.removing || is_closed;
            let done = match (region.removing, is_closed) {
                (false, false) => {
                    self.unclosed.remove(&region.name);
                    continue;
                }
                (true, true) => advance(local, &region).await,
                (true, false) => {
                    let name = region.name.clone();
                    let since = *self.unclosed.entry(name).or_insert_with(runtime::now);
                    if runtime::since(since) < CLOSE_TIMEOUT {
                        continue;
                    }
                    self.unclosed.remove(&region.name);
                    let kept = step_removal(local, &region.name, true).await;
                    kept.map_err(|error| error.to_string())
                }
                // It closed after all.
                (false, true) => {
                    let noted = step_removal(local, &region.name, false).await;
                    noted.map_err(|error| error.to_string())
                }
            };
            if let Err(reason) = done
                && reason != self.reported
            {
                tracing::info!(
                    region = region_of(&region),
                    reason,
                    "Removing the shard of a region"
                );
                self.reported = reason;
            }
        }
        is_any
    }
}

/// Takes the next steps of one removal. An error names the condition that is waited for.
async fn advance(local: &RegionShards, region: &log::Region) -> Result<(), String> {
    let (to, is_needed) = {
        let meta = local.groups.meta.lock();
        (
            meta.shards_after(region),
            moving_out_of(&meta, region).is_some(),
        )
    };
    if is_needed {
        return Err("another region is still moving out of its shard".to_owned());
    }
    let shard = local.groups.shards.named(&region.name);
    let shard = shard.ok_or("its shard is starting")?;
    let end = shard.outline().closed_at();
    let end = end.ok_or("its shard has not closed yet")?;
    // Live subscribers must have its messages before those that come from other shards.
    let standings_now = standings(local, &region.name).await;
    let lacks = |is_so: fn(&v1::RegionStanding) -> bool, all: &Standings| {
        let mut there = all.iter().filter_map(|(id, of)| Some((*id, of.as_ref()?)));
        there.find(|(_, of)| !is_so(of)).map(|(id, _)| id)
    };
    if let Some(id) = lacks(|standing| standing.closed, &standings_now) {
        return Err(format!("node {id} does not hold its messages back yet"));
    }
    let shards = &local.groups.shards;
    check_handed_over(shards, &region.name, end).await?;
    for name in &to {
        let to = shards.named(name);
        let to = to.ok_or_else(|| format!("{name} is starting"))?;
        import(shards, (to, shard), region, true).await?;
    }
    let standings_now = standings(local, &region.name).await;
    if let Some(id) = lacks(|standing| standing.returned, &standings_now) {
        return Err(format!(
            "node {id} does not route its topics to other shards yet"
        ));
    }
    // Events may have come between the first look and the end of the log.
    let needed = needed_by_sinks(local, shard, &standings_now).await;
    if let Some(needed) = needed.map_err(|error| error.to_string())? {
        return Err(needed.to_string());
    }
    check_no_session_reads(shards, &region.name)?;
    let entry = log::MetaEntry {
        remove_region: Some(log::RemoveRegion {
            name: region.name.clone(),
            cancelled: false,
            done: true,
        }),
        ..Default::default()
    };
    let removed = local.groups.meta.change_here(entry).await;
    removed.map(|_| ()).map_err(|error| error.to_string())
}

/// An error names a home that lacks events of the shard `name` below `end`.
async fn check_handed_over(shards: &Shards, name: &str, end: Offset) -> Result<(), String> {
    for home in shards.iter() {
        let handed = (home.home_state()).map_or(Offset(0), |state| state.handed(name));
        if handed < end && shards.may_have_sessions(home) && !shards.needs_no_handover(home).await {
            return Err(format!(
                "the sessions of {} still receive its last messages",
                home.name
            ));
        }
    }
    Ok(())
}

/// An error names a session whose queue refers to events of the shard `name`.
fn check_no_session_reads(shards: &Shards, name: &str) -> Result<(), String> {
    for state in shards.iter().filter_map(Shard::home_state) {
        if let Some(session) = state.log_readers().furthest_behind(name, 1).first() {
            return Err(format!(
                "the client {} has not read all its events: let it catch up, or end its session",
                session.record.client_id
            ));
        }
        if state.orphans().oldest_offset(name).is_some() {
            return Err("its events are moving between the members of a group".to_owned());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_counts_what_is_left_and_names_the_next_step() {
        let refused = |contents| {
            let region = "olu".to_owned();
            NotRemoved::NotEmpty { region, contents }.to_string()
        };
        let text = refused(Contents {
            devices: 1,
            retained: 2,
            queued: 3,
            ..Default::default()
        });
        for part in [
            "region olu still has 1 device (",
            "device forget",
            ", 2 retained messages (",
            ", 3 queued messages (",
        ] {
            assert!(text.contains(part), "{part} in {text}");
        }
        assert!(!text.contains("kick"), "{text}");
    }
}
