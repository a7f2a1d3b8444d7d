//! Collects the next batch of a sink from the event logs.
//!
//! `event logs ─► **batch** ─► driver ─► sink`.

use prost::Message as _;

use crate::pipeline_options::PipelineOptions;
use crate::sink::{Content, Cursors, EventSource, ReadError, Record};

/// A batch takes no more records once its messages have this many bytes.
const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// The next records of all shards, as far as the sink wants them.
pub(crate) struct Collected {
    pub(crate) batch: Vec<Record>,
    /// The cursors after these records, and after those that the sink skips.
    pub(crate) next: Cursors,
    /// Number of records that were deleted before they were read.
    pub(crate) missed: u64,
    /// Why the next events of a shard must not leave yet, if that is so.
    pub(crate) held: Option<String>,
    /// Whether a shard was not read because the batch was full.
    pub(crate) is_partial: bool,
}

/// Reads the next batch after `cursors`. Begins with the first shard in `order`. For shards in
/// `ends`, reads only up to that offset. `for_tables` is [`crate::Sink::KEEPS_TABLES_RIGHT`].
///
/// # Errors
/// The storage returned an error.
pub(crate) fn collect<E: EventSource>(
    source: &E,
    order: &[String],
    cursors: Cursors,
    ends: &Cursors,
    options: &PipelineOptions,
    for_tables: bool,
) -> Result<Collected, ReadError> {
    let mut collected = Collected {
        batch: Vec::new(),
        next: cursors,
        missed: 0,
        held: None,
        is_partial: false,
    };
    let (mut room, mut bytes) = (options.batch_max, 0);
    for shard in order {
        let (first, head) = source.bounds(shard);
        let end = ends.get(shard).copied().unwrap_or(head).min(head);
        let cursor = collected.next.get(shard).copied().unwrap_or(0);
        let mut from = cursor.max(first).min(end.max(cursor));
        collected.missed += from.saturating_sub(cursor.max(source.owed_from(shard)));
        let is_full = room == 0 || bytes >= MESSAGE_BYTES_MAX;
        collected.is_partial |= from < end && is_full;
        if from < end && !is_full {
            let read = source.read_records(shard, from, room, &options.filter.topics);
            let (mut records, next) = match read {
                // The events of other shards may leave.
                Err(error @ ReadError::Held { .. }) => {
                    collected.held.get_or_insert_with(|| error.to_string());
                    (Vec::new(), from)
                }
                read => read?,
            };
            records.retain(|record| record.offset < end);
            let next = next.min(end);
            let read = usize::try_from(next.saturating_sub(from)).unwrap_or(usize::MAX);
            room = room.saturating_sub(read);
            let filter = &options.filter;
            records.retain(|record| {
                filter.passes_record(record) || for_tables && filter.passes_for_tables(record)
            });
            bytes += records.iter().map(message_bytes).sum::<usize>();
            collected.batch.extend(records);
            from = next;
        }
        if from > cursor {
            collected.next.insert(shard.clone(), from);
        }
    }
    Ok(collected)
}

/// Size of a message, with its properties; 0 for an event, which is small.
fn message_bytes(record: &Record) -> usize {
    match &record.content {
        Content::Message(message) => message.encoded_len(),
        Content::Event(_) | Content::Correction(_) | Content::Figures(_) => 0,
    }
}
