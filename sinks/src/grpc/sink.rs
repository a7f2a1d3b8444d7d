//! The gRPC sink.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_proto::sink::v1::{OpenRequest, WriteResponse};

use super::GrpcOptions;
use super::connection::GrpcConnection;
use super::request::{GrpcRequest, requests};
use crate::cursor_store::CursorStore;
use crate::dead_letters::DeadLetters;
use crate::sink::{
    Confirmed, Content, Cursors, DestinationScope, Record, Sink, SinkError, take_open,
};

/// Sends events to a receiver over gRPC.
pub struct GrpcSink {
    options: GrpcOptions,
    /// Cursor storage for a receiver that stores none.
    cursors: Arc<dyn CursorStore>,
    dead_letters: DeadLetters,
    /// Events that the receiver has skipped, with the reason. They stay here until they are stored
    /// as dead letters.
    skipped: Vec<(Record, String)>,
    /// Number of these that were stored, and that no result of a write has yet.
    uncounted: u64,
    open: Option<OpenGrpc>,
}

struct OpenGrpc {
    connection: GrpcConnection,
    /// The cursors as last confirmed, by the receiver or by the broker's own storage.
    cursors: Cursors,
    keeps_cursors: bool,
    takes_messages: bool,
}

impl GrpcSink {
    /// Creates a sink for the receiver in `options`. If the receiver stores no cursors, the sink
    /// continues from `cursors`. Events that the receiver refuses go to `dead_letters`.
    #[must_use]
    pub fn new(
        options: GrpcOptions,
        cursors: Arc<dyn CursorStore>,
        dead_letters: DeadLetters,
    ) -> Self {
        GrpcSink {
            options,
            cursors,
            dead_letters,
            skipped: Vec::new(),
            uncounted: 0,
            open: None,
        }
    }

    /// Stores the skipped events as dead letters. `accepted` is the number of events that the
    /// receiver has accepted since the last call.
    async fn store_skipped(&mut self, accepted: usize) -> Result<(), SinkError> {
        let stored = {
            let skipped = self.skipped.iter();
            let skipped = skipped.map(|(record, reason)| (record, reason.clone()));
            let skipped: Vec<(&Record, String)> = skipped.collect();
            self.dead_letters.store_skipped(&skipped, accepted).await?
        };
        self.skipped.clear();
        self.uncounted += stored;
        Ok(())
    }
}

impl Sink for GrpcSink {
    const KIND: &'static str = "grpc";
    const DESTINATION_SCOPE: DestinationScope = DestinationScope::Shared;

    async fn open(&mut self, shards: &[String]) -> Result<Cursors, SinkError> {
        self.open = None;
        // Left over if the disk was full. The receiver does not ask for them again.
        self.store_skipped(0).await?;
        let connection = GrpcConnection::open(&self.options).await?;
        let answer = connection
            .ask(OpenRequest {
                sink: self.options.sink.clone(),
                shards: shards.to_vec(),
                test: false,
            })
            .await?;
        let cursors = if answer.keeps_cursors {
            answer.cursors
        } else {
            self.cursors.read(shards)?
        };
        self.open = Some(OpenGrpc {
            connection,
            cursors: cursors.clone(),
            keeps_cursors: answer.keeps_cursors,
            takes_messages: answer.takes_messages,
        });
        Ok(cursors)
    }

    async fn write_records(
        &mut self,
        batch: &[Record],
        cursors: &Cursors,
    ) -> Result<Confirmed, SinkError> {
        let mut open = take_open(&mut self.open)?;
        let is_message = |record: &Record| matches!(record.content, Content::Message(_));
        if !open.takes_messages && batch.iter().any(is_message) {
            return Err(SinkError::Blocked(
                "the receiver takes no messages: it must set takes_messages in its answer to Open and store \
                 Event.message, or remove topics from the configuration of the sink"
                    .into(),
            ));
        }
        let mut unspent = (0, 0);
        let mut unsent = batch;
        for request in requests(&self.options.sink, batch, &open.cursors, cursors) {
            let GrpcRequest {
                encoded,
                events,
                cursors_after: next,
            } = request;
            let (sent, rest) = unsent.split_at(events);
            unsent = rest;
            let answer = open.connection.write(encoded).await?;
            let dead = refused(&answer, sent)?;
            let accepted = sent.len() - dead.len();
            let checked = self.dead_letters.check(&dead, accepted);
            if open.keeps_cursors {
                // Store them now. The receiver has skipped these events, even if the next request
                // fails.
                let skipped = dead.into_iter();
                let skipped = skipped.map(|(record, reason)| (record.clone(), reason));
                self.skipped.extend(skipped);
                self.store_skipped(accepted).await?;
                checked?;
            } else {
                checked?;
                self.dead_letters.append(&dead).await?;
                unspent = (unspent.0 + dead.len(), unspent.1 + accepted);
            }
            all_durable(&answer, &next)?;
        }
        if !open.keeps_cursors {
            self.cursors.confirmed(cursors);
        }
        // Without cursors of its own, the receiver gets the whole batch again after a failure.
        let (dead, accepted) = unspent;
        self.dead_letters.spend(dead, accepted);
        open.cursors.clone_from(cursors);
        self.open = Some(open);
        Ok(Confirmed {
            dead_letters: self.take_late_dead_letters() + dead as u64,
            unsent: 0,
        })
    }

    fn resumed(&mut self) {
        self.dead_letters.renew();
    }

    fn take_late_dead_letters(&mut self) -> u64 {
        std::mem::take(&mut self.uncounted)
    }

    async fn test(&self) -> Result<String, SinkError> {
        let connection = GrpcConnection::open(&self.options).await?;
        let request = OpenRequest {
            sink: self.options.sink.clone(),
            shards: Vec::new(),
            test: true,
        };
        let answer = connection.ask(request).await?;
        Ok(if answer.keeps_cursors {
            let shards = answer.cursors.len();
            format!(
                "the receiver answers and stores the cursors; it has cursors of {shards} shards"
            )
        } else {
            "the receiver answers; the broker stores the cursors".into()
        })
    }
}

/// Returns the events that the receiver rejects permanently, each once, with the reason.
fn refused<'a>(
    answer: &WriteResponse,
    sent: &'a [Record],
) -> Result<Vec<(&'a Record, String)>, SinkError> {
    let refusals = answer.refused.iter();
    let refusals = refusals.map(|of| ((of.shard.clone(), of.offset), &of.reason));
    let refusals: BTreeMap<_, _> = refusals.collect();
    let dead = |((shard, offset), reason): ((String, u64), &String)| {
        let is_it = |record: &&Record| record.shard == shard && record.offset == offset;
        let record = sent.iter().find(is_it).ok_or_else(|| {
            SinkError::Blocked(format!(
                "the receiver rejected the event {shard}-{offset}, which was not sent to it"
            ))
        })?;
        Ok((record, reason.clone()))
    };
    refusals.into_iter().map(dead).collect()
}

/// Fails if the receiver has made only a part durable. The rest is sent again, from the receiver's
/// cursors.
fn all_durable(answer: &WriteResponse, next: &Cursors) -> Result<(), SinkError> {
    for (shard, durable) in &answer.cursors {
        let wanted = next.get(shard).copied().unwrap_or(0);
        if *durable < wanted {
            return Err(SinkError::Retry(format!(
                "the receiver has stored {shard} only up to {durable} instead of {wanted}: sending the rest again"
            )));
        }
    }
    Ok(())
}
