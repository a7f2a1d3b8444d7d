//! The questions with which a node moves and removes regions whose shards it may not store.
//!
//! `region moves, region removal ─► **questions** ─► a replica of the shard`.

use std::sync::Arc;
use std::time::Duration;

use meridian_core::agreed::SinkTopics;
use meridian_core::router::topic;
use meridian_core::shards::{Question, Respondent, Shard, Shards, Unanswered};
use meridian_proto::cluster::v1;
use meridian_shard::{Contents, Offset, log};

/// Size of one part of an export, in bytes.
const PART_BYTES: usize = 1 << 20;
/// Events read from the disk at a time.
const EVENTS_READ: usize = 512;

/// Answers these questions for other nodes.
pub(super) fn register(shards: &Shards, sink_topics: &Arc<SinkTopics>) {
    shards.questions.register(RegionProgress);
    shards.questions.register(RegionExport);
    shards.questions.register(RegionContents);
    shards
        .questions
        .register(SinkEvents(Arc::clone(sink_topics)));
}

/// The seals and imports of a shard. Unlike the outline on this node, they show each command for
/// which this node has a reply.
pub(super) async fn progress(shards: &Shards, shard: &Shard) -> Result<log::ShardMeta, Unanswered> {
    let query = v1::RegionProgressQuery {};
    (shards.ask(shard, &RegionProgress, query, Respondent::Replica)).await
}

/// Whether `source` has sealed `region`. It has if an earlier answer to this node has shown that.
///
/// # Errors
/// No replica of `source` has answered.
pub async fn has_sealed(shards: &Shards, source: &Shard, region: &str) -> Result<bool, Unanswered> {
    let seals = progress(shards, source).await?.seals;
    Ok(seals.iter().any(|seal| seal.region == region))
}

/// The next part of a region that `source` has sealed.
pub(super) async fn export(
    shards: &Shards,
    source: &Shard,
    query: v1::RegionExportQuery,
) -> Result<log::ImportRegion, Unanswered> {
    (shards.ask(source, &RegionExport, query, Respondent::Replica)).await
}

/// The data that keep a shard from being removed.
pub(super) async fn contents(shards: &Shards, shard: &Shard) -> Result<Contents, Unanswered> {
    let query = v1::RegionContentsQuery {};
    let found = shards.ask(shard, &RegionContents, query, Respondent::Replica);
    let found = found.await?;
    Ok(Contents {
        devices: found.devices,
        sessions: found.sessions,
        queued: found.queued,
        retained: found.retained,
        unfinished: found.unfinished,
    })
}

/// Whether the event log of a shard has events for sinks from offset `from` on.
pub(super) async fn has_events_for_sinks(
    shards: &Shards,
    shard: &Shard,
    sink_topics: &Arc<SinkTopics>,
    Offset(mut from): Offset,
) -> Result<bool, Unanswered> {
    let question = SinkEvents(Arc::clone(sink_topics));
    loop {
        let query = v1::SinkEventsQuery { from };
        let answer = shards.ask(shard, &question, query, Respondent::Replica);
        let answer = answer.await?;
        let Some(next) = answer.next else {
            return Ok(answer.found);
        };
        from = next;
        // There may be many events: other tasks have their turn.
        tokio::task::yield_now().await;
    }
}

struct RegionProgress;

impl Question for RegionProgress {
    const NAME: &'static str = "region_progress";
    type Query = v1::RegionProgressQuery;
    type Answer = log::ShardMeta;

    async fn answer(
        &self,
        _shards: &Shards,
        shard: &Shard,
        _query: Self::Query,
    ) -> Result<Self::Answer, String> {
        Ok(shard.answering_replica()?.outline())
    }
}

struct RegionExport;

impl Question for RegionExport {
    const NAME: &'static str = "region_export";
    // A part may sort the retained topics of the region.
    const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
    type Query = v1::RegionExportQuery;
    type Answer = log::ImportRegion;

    async fn answer(
        &self,
        _shards: &Shards,
        shard: &Shard,
        query: Self::Query,
    ) -> Result<Self::Answer, String> {
        let state = shard.answering_replica()?;
        if state.sealed_at(&query.region).is_none() {
            return Err(format!("its replica has not sealed {}", query.region));
        }
        Ok(state.export(&query.region, &query.after, PART_BYTES))
    }
}

struct RegionContents;

impl Question for RegionContents {
    const NAME: &'static str = "region_contents";
    type Query = v1::RegionContentsQuery;
    type Answer = v1::ShardContents;

    async fn answer(
        &self,
        _shards: &Shards,
        shard: &Shard,
        _query: Self::Query,
    ) -> Result<Self::Answer, String> {
        let contents = shard.answering_replica()?.contents();
        Ok(v1::ShardContents {
            devices: contents.devices,
            sessions: contents.sessions,
            queued: contents.queued,
            retained: contents.retained,
            unfinished: contents.unfinished,
        })
    }
}

struct SinkEvents(Arc<SinkTopics>);

impl Question for SinkEvents {
    const NAME: &'static str = "sink_events";
    type Query = v1::SinkEventsQuery;
    type Answer = v1::SinkEventsAnswer;

    async fn answer(
        &self,
        _shards: &Shards,
        shard: &Shard,
        query: Self::Query,
    ) -> Result<Self::Answer, String> {
        let (from, end) = {
            let state = shard.answering_replica()?;
            let from = state.first_offset().max(Offset(query.from));
            (from, state.next_offset())
        };
        if from >= end {
            return Ok(v1::SinkEventsAnswer::default());
        }
        let events = shard.with_replica(|| shard.events(from, EVENTS_READ));
        let events = events.ok_or("it has no replica of the shard")?;
        let events = events.map_err(|error| format!("could not read the event log: {error}"))?;
        let is_for_sinks = |event: &log::Event| {
            use log::event::Body::{Alert, Correction, Figures, Message, Position, Returned};
            match &event.body {
                Some(Position(_) | Alert(_) | Correction(_) | Figures(_)) => true,
                Some(Message(message)) => topic(&message.topic).is_some_and(|it| self.0.wants(&it)),
                Some(Returned(_)) | None => false,
            }
        };
        let found = events.iter().any(|(_, event)| is_for_sinks(event));
        let next = events.last().map(|(last, _)| last.next());
        let next = next.filter(|next| !found && *next < end).map(|next| next.0);
        Ok(v1::SinkEventsAnswer { found, next })
    }
}
