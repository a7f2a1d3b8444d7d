//! Writes the settings and the fences into the logs of the shards.
//!
//! `meta group, configuration ─► **settings** ─► the shard's log`.
//!
//! All data that affect the judgement of positions are in the log, so that all replicas get the
//! same result.

use std::sync::Arc;
use std::time::Duration;

use meridian_raft::long_copy;
use meridian_shard::{MetaState, ShardState, log};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{Tracking, review};
use crate::router::ShardIndex;
use meridian_base::runtime;

/// Interval between two checks of a shard, in addition to the checks after changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the settings and the fences of a shard equal to those of the meta group, while this node
/// leads the shard.
///
/// `changed` follows the changes of `meta`.
pub async fn run(
    tracking: Arc<Tracking>,
    (meta, mut changed): (Arc<Mutex<MetaState>>, watch::Receiver<u64>),
    index: ShardIndex,
    mut stop: watch::Receiver<bool>,
) {
    let shard = tracking.shards.get(index);
    let mut leads = shard.leading.watch();
    while !*stop.borrow() {
        changed.mark_unchanged();
        leads.mark_unchanged();
        let mut settings = tracking.agreed.settings().in_log();
        let counts_messages = shard.state.lock().counts_messages();
        if !counts_messages
            && shard.leading.leads()
            && !tracking.log_format.may_write_newest().await
        {
            // A member of release 56a3658 judges by new positions only, and all replicas must get
            // the same result.
            settings.stops = None;
        }
        if shard.leading.leads() {
            let mut changed_fences = Some(Vec::new());
            for command in pending_commands(&shard.state, &meta, settings) {
                let (is_change, ids) = match &command {
                    log::command::Body::PutFences(put) => (true, review::changed_ids(put)),
                    _ => (false, None),
                };
                let concerned = || {
                    let ids = ids.as_ref()?;
                    Some(review::fences(&shard.state.lock(), ids))
                };
                let before = concerned();
                if let Err(error) = shard.propose(command).await {
                    tracing::debug!(shard = shard.name, %error, "Could not log the settings yet");
                }
                if is_change {
                    let fences = before.zip(concerned());
                    changed_fences = changed_fences.zip(fences).map(
                        |(mut all, (before, after)): (Vec<_>, _)| {
                            all.extend(before);
                            all.extend(after);
                            all
                        },
                    );
                }
            }
            if shard.state.lock().is_reviewing() {
                // Another leader may have left a review unfinished, and it may concern any fence.
                let fences = changed_fences.filter(|fences| !fences.is_empty());
                if let Err(error) = review::run(shard, fences).await {
                    tracing::debug!(shard = shard.name, %error, "Could not review all devices yet");
                }
            }
        }
        let is_leader = shard.leading.leads();
        tokio::select! {
            biased;
            () = runtime::sleep(POLL_INTERVAL), if is_leader => {}
            _ = changed.changed() => {}
            _ = leads.changed() => {}
            _ = stop.changed() => {}
        }
    }
}

/// Returns the commands that bring the settings and the fences of a shard up to date.
fn pending_commands(
    shard: &Mutex<ShardState>,
    meta: &Mutex<MetaState>,
    settings: log::Settings,
) -> Vec<log::command::Body> {
    let (present, revision) = {
        let state = shard.lock();
        (*state.settings(), state.fences().revision)
    };
    let mut commands = Vec::new();
    if settings != present {
        commands.push(log::command::Body::Settings(settings));
    }
    let (missed, fences) = {
        let meta = meta.lock();
        if revision >= meta.fences().revision {
            return commands;
        }
        (meta.since(revision), meta.fences().clone())
    };
    let missed: Vec<log::PutFences> = long_copy(fences.bytes(), move || match missed {
        Some(missed) => missed.iter().map(|put| (**put).clone()).collect(),
        None => vec![fences.as_change(true)],
    });
    commands.extend(missed.into_iter().map(log::command::Body::PutFences));
    commands
}

#[cfg(test)]
mod tests {
    use meridian_shard::log::command::Body;
    use meridian_shard::{FenceCatalog, MemoryStore};

    use super::*;

    #[test]
    fn a_shard_gets_the_settings_and_the_fences_that_it_lacks() {
        let mut store = MemoryStore::default();
        let shard = ShardState::restore("hel", FenceCatalog::default(), &store);
        let present = *shard.settings();
        let mut meta = MetaState::default();
        let change = log::MetaEntry {
            put_fences: Some(log::PutFences::default()),
            ..Default::default()
        };
        meta.apply(&change, &mut store);
        let (shard, meta) = (Mutex::new(shard), Mutex::new(meta));
        let other = log::Settings {
            driving: Some(log::DrivingRules::default()),
            ..present
        };
        for (settings, expected) in [
            (present, vec!["fences"]),
            (other, vec!["settings", "fences"]),
        ] {
            let commands = pending_commands(&shard, &meta, settings);
            let kinds = commands.iter().map(|command| match command {
                Body::Settings(settings) if *settings == other => "settings",
                Body::PutFences(put) if put.revision == 1 => "fences",
                _ => "another command",
            });
            assert_eq!(kinds.collect::<Vec<_>>(), expected);
        }
    }
}
