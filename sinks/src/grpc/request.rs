//! Encodes a batch as requests below the size limit of servers.

use meridian_proto::sink::v1::WriteRequest;
use prost::Message as _;
use prost::encoding::{bytes, int64, message, string, uint64};

use crate::sink::{Content, Cursors, Event, Record};

/// Bytes of events after which a request is closed. By default, servers accept 4 MiB.
const REQUEST_BYTES_MAX: usize = 2 << 20;
/// Encoded size of most events.
const EVENT_BYTES: usize = 256;

/// A request to a receiver.
pub(super) struct GrpcRequest {
    /// The encoded `WriteRequest`.
    pub(super) encoded: Vec<u8>,
    /// Number of its events.
    pub(super) events: usize,
    /// Its `cursors_after`.
    pub(super) cursors_after: Cursors,
}

/// Splits a batch into requests. Together, they move the cursors from `from` to `to`.
pub(super) fn requests(
    sink: &str,
    batch: &[Record],
    from: &Cursors,
    to: &Cursors,
) -> Vec<GrpcRequest> {
    requests_of(sink, batch, from, to, REQUEST_BYTES_MAX)
}

fn requests_of(
    sink: &str,
    batch: &[Record],
    from: &Cursors,
    to: &Cursors,
    bytes_max: usize,
) -> Vec<GrpcRequest> {
    let cursor = |shard: &str| from.get(shard).copied().unwrap_or(0);
    let moved: Cursors = to
        .iter()
        .filter(|(shard, next)| cursor(shard) != **next)
        .map(|(shard, next)| (shard.clone(), *next))
        .collect();
    let replay = moved.is_empty();
    let close = |encoded: Vec<u8>, events: usize, before: &Cursors, after: Cursors| {
        let place = |shard: &String| (shard.clone(), *before.get(shard).unwrap_or(&cursor(shard)));
        let rest = WriteRequest {
            sink: sink.to_owned(),
            events: Vec::new(),
            cursors_before: after.keys().map(place).collect(),
            cursors_after: after,
            replay,
        };
        GrpcRequest::new(encoded, events, rest)
    };
    let mut requests = Vec::new();
    let room = (batch.len() * EVENT_BYTES).min(REQUEST_BYTES_MAX);
    let mut encoded = Vec::with_capacity(room);
    let (mut events, mut buffer) = (0, Vec::new());
    // `before` holds the cursors after the earlier requests, `reached` those of the current one.
    let (mut before, mut reached) = (Cursors::new(), Cursors::new());
    for (index, record) in batch.iter().enumerate() {
        put_event(record, &mut buffer, &mut encoded);
        events += 1;
        if !replay {
            let next = record.offset + 1;
            match reached.get_mut(&record.shard) {
                Some(cursor) => *cursor = next,
                None => {
                    reached.insert(record.shard.clone(), next);
                }
            }
        }
        if encoded.len() >= bytes_max && index + 1 < batch.len() {
            let next = std::mem::take(&mut reached);
            let full = std::mem::take(&mut encoded);
            requests.push(close(full, events, &before, next.clone()));
            before.extend(next);
            events = 0;
        }
    }
    requests.push(close(encoded, events, &before, moved));
    requests
}

impl GrpcRequest {
    /// Completes a request that begins with `events` encoded events. The fields of a message may
    /// have any order.
    fn new(mut encoded: Vec<u8>, events: usize, rest: WriteRequest) -> Self {
        rest.encode(&mut encoded).expect("a Vec takes all");
        GrpcRequest {
            encoded,
            events,
            cursors_after: rest.cursors_after,
        }
    }
}

/// Appends a record to a `WriteRequest`, as an `Event` of its field `events`. The numbers are those
/// of the schema. `buffer` is overwritten.
fn put_event(record: &Record, buffer: &mut Vec<u8>, request: &mut Vec<u8>) {
    buffer.clear();
    let event_id = match &record.content {
        Content::Event(Event::Position(position)) => {
            message::encode(5, position, buffer);
            &position.event_id
        }
        Content::Event(Event::Alert(alert)) => {
            message::encode(6, alert, buffer);
            &alert.event_id
        }
        Content::Message(published) => {
            message::encode(7, published, buffer);
            &published.event_id
        }
        Content::Correction(correction) => {
            message::encode(8, correction, buffer);
            &correction.event_id
        }
        Content::Figures(figures) => {
            message::encode(9, figures, buffer);
            &figures.event_id
        }
    };
    string::encode(1, &record.shard, buffer);
    uint64::encode(2, &record.offset, buffer);
    string::encode(3, event_id, buffer);
    int64::encode(4, &record.at_ms, buffer);
    bytes::encode(2, buffer, request);
}

#[cfg(test)]
mod tests {
    use meridian_proto::v1::Alert;

    use super::*;

    /// The requests as a receiver reads them.
    fn read(batch: &[Record], from: &Cursors, to: &Cursors, bytes_max: usize) -> Vec<WriteRequest> {
        let requests = requests_of("own", batch, from, to, bytes_max).into_iter();
        let read = requests.map(|request| {
            let read = WriteRequest::decode(&*request.encoded).unwrap();
            assert_eq!(read.sink, "own");
            assert_eq!(read.events.len(), request.events);
            assert_eq!(read.cursors_after, request.cursors_after);
            read
        });
        read.collect()
    }

    fn batch(places: &[(&str, u64)]) -> Vec<Record> {
        let record = |(shard, offset): &(&str, u64)| Record {
            shard: (*shard).to_owned(),
            offset: *offset,
            at_ms: 0,
            content: Content::Event(Event::Alert(Alert::default())),
        };
        places.iter().map(record).collect()
    }

    fn cursors(of: &[(&str, u64)]) -> Cursors {
        of.iter()
            .map(|(shard, next)| ((*shard).to_owned(), *next))
            .collect()
    }

    #[test]
    fn requests_follow_on_each_other_and_move_the_cursors_all_the_way() {
        let batch = batch(&[("a", 3), ("a", 5), ("b", 0), ("b", 1)]);
        let (from, to) = (
            cursors(&[("a", 2), ("c", 4)]),
            cursors(&[("a", 9), ("b", 7), ("c", 6)]),
        );
        for bytes_max in [1, 8, 15, usize::MAX] {
            let requests = read(&batch, &from, &to, bytes_max);
            let (mut at, mut offsets) = (from.clone(), Vec::new());
            for request in &requests {
                assert!(!request.replay);
                assert_eq!(
                    request.cursors_before.keys().collect::<Vec<_>>(),
                    request.cursors_after.keys().collect::<Vec<_>>()
                );
                for (shard, from) in &request.cursors_before {
                    assert_eq!(
                        at.get(shard).copied().unwrap_or(0),
                        *from,
                        "{shard}: {requests:?}"
                    );
                }
                at.extend(request.cursors_after.clone());
                for event in &request.events {
                    assert!(
                        event.offset < request.cursors_after[&event.shard],
                        "{requests:?}"
                    );
                    offsets.push((event.shard.as_str(), event.offset));
                }
            }
            assert_eq!(at, to);
            assert_eq!(offsets, [("a", 3), ("a", 5), ("b", 0), ("b", 1)]);
            assert_eq!(requests.len() == 1, bytes_max == usize::MAX, "{bytes_max}");
        }
    }

    #[test]
    fn a_replay_moves_nothing_and_silence_moves_the_cursor() {
        let at = cursors(&[("a", 9)]);
        for request in read(&batch(&[("a", 3), ("a", 5)]), &at, &at, 1) {
            assert!(
                request.replay
                    && request.cursors_after.is_empty()
                    && request.cursors_before.is_empty()
            );
        }
        let silent = read(&[], &at, &cursors(&[("a", 20_000)]), 1);
        assert_eq!(silent.len(), 1);
        assert_eq!(
            (silent[0].cursors_before["a"], silent[0].cursors_after["a"]),
            (9, 20_000)
        );
    }
}
