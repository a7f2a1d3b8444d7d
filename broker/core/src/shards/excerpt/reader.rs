//! Keeps the excerpt of one shard current.
//!
//! `source on the leader ─► **reader** ─► outline, effects`. Clients wait for the excerpt, so it
//! comes from the replica that has each entry first. It never goes back to an older state.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_base::runtime;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_raft::long_work;
use meridian_shard::log;
use prost::Message as _;

use super::source::ExcerptQuestion;
use crate::router::ShardIndex;
use crate::shards::{Question as _, Respondent, Shard, Shards};

/// Pause after a stream has failed.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Interval between two checks whether a shard has got sessions, or a source.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs on the node `own` until the shard is removed.
pub(crate) async fn run(own: NodeId, shards: Arc<Shards>, index: ShardIndex) {
    let shard = shards.get(index);
    let (mut usage, mut leader) = (shard.watch_replica(), shard.remote.watch_leader());
    let mut needed = shard.excerpt.needed_index.subscribe();
    // No stream has the number of one in an earlier run of this node.
    let mut stream = runtime::wall_ms().unsigned_abs() << 16;
    while !shard.is_removed() {
        usage.mark_unchanged();
        let reported = *leader.borrow_and_update();
        let is_needed = *needed.borrow_and_update() > 0;
        let is_wanted = !shard.has_replica() && (is_needed || shards.may_have_sessions(shard));
        let is_down = shard.is_down();
        let source = if is_down {
            shard.remote.source()
        } else {
            reported
        };
        let source = source.filter(|source| is_wanted && *source != own);
        stream += 1;
        let work = async {
            let Some(source) = source else {
                let _unchanged = runtime::timeout(POLL_INTERVAL, needed.changed()).await;
                return;
            };
            let query = v1::ExcerptQuery {
                node: own.0,
                stream,
                shards: shards.map().names().len() as u64,
                ..Default::default()
            };
            if let Err(reason) = read_stream(shard, source, query).await {
                tracing::debug!(
                    shard = shard.name,
                    reason,
                    "Could not read the sessions yet"
                );
                shard.excerpt.is_cut_off.store(true, Ordering::Release);
                runtime::sleep(RETRY_DELAY).await;
            }
        };
        tokio::select! {
            biased;
            _ = usage.changed() => {}
            _ = leader.changed() => {}
            () = work => {}
        }
    }
}

/// Reads one stream, for as long as `source` is the right node and this one uses no replica.
async fn read_stream(
    shard: &Shard,
    source: NodeId,
    mut query: v1::ExcerptQuery,
) -> Result<(), String> {
    let (usage, progress) = (shard.watch_replica(), &shard.excerpt);
    let (mut rows, mut is_whole) = (Vec::new(), true);
    while !shard.is_removed() && (shard.is_down() || shard.remote.leader() == Some(source)) {
        query.page = Some(query.page.map_or(0, |page| page + 1));
        query.shown_index = *progress.shown_index.borrow();
        query.needed_index = *progress.needed_index.borrow();
        let mut page = tokio::select! {
            biased;
            page = ask(shard, source, query) => page?,
            Err(reason) = announce_needs(shard, source, query) => return Err(reason),
        };
        rows.append(&mut page.rows);
        let Some(cursors) = page.cursors.take() else {
            continue;
        };
        let _turn = progress.turn.lock().await;
        if shard.has_replica() || usage.has_changed().unwrap_or(true) {
            break;
        }
        page.rows = std::mem::take(&mut rows);
        let is_whole = std::mem::take(&mut is_whole);
        long_work(page.encoded_len(), || show(shard, page, cursors, is_whole));
    }
    Ok(())
}

fn show(shard: &Shard, page: v1::ExcerptPage, cursors: log::ShardMeta, is_whole: bool) {
    let effects = shard
        .state
        .lock()
        .show_excerpt(page.rows, cursors, is_whole);
    shard.machine.effects.effects(effects);
    // Only now, because the waiting tasks need the routes of the sessions, too.
    let progress = &shard.excerpt;
    progress
        .newest_index
        .store(page.newest_index, Ordering::Release);
    progress.shards.store(page.shards, Ordering::Release);
    progress.is_cut_off.store(false, Ordering::Release);
    progress.shown_index.send_replace(page.applied_index);
}

/// Ends the wait of `query` on the source when a caller here needs a later entry. Such an entry may
/// have changed no row of the excerpt.
async fn announce_needs(
    shard: &Shard,
    source: NodeId,
    mut query: v1::ExcerptQuery,
) -> Result<Infallible, String> {
    let mut needed = shard.excerpt.needed_index.subscribe();
    // A query that needs an entry does not wait.
    while query.needed_index <= query.shown_index {
        query.needed_index = *needed.borrow_and_update();
        if query.needed_index > query.shown_index {
            ask(
                shard,
                source,
                v1::ExcerptQuery {
                    page: None,
                    ..query
                },
            )
            .await?;
        } else {
            let _never_closed = needed.changed().await;
        }
    }
    std::future::pending().await
}

async fn ask(
    shard: &Shard,
    source: NodeId,
    query: v1::ExcerptQuery,
) -> Result<v1::ExcerptPage, String> {
    let newest = shard.excerpt.newest_index.load(Ordering::Acquire);
    let demands = (Respondent::Replica, newest.max(query.needed_index));
    let timeout = ExcerptQuestion::ATTEMPT_TIMEOUT;
    (shard.ask_within::<ExcerptQuestion>(source, &query, demands, timeout)).await
}
