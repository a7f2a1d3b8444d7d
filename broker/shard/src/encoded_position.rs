//! Encodes a reported position once, for both its event and its retained row.
//!
//! In protobuf, a field with a message has the same encoding as one with that message's bytes.

use meridian_proto::v1::EnrichedPosition;
use prost::Message as _;
use prost::encoding::bytes;

use crate::log;

/// The numbers of the field `position` in [`log::Event`] and in [`log::Retained`].
const EVENT_FIELD: u32 = 3;
const RETAINED_FIELD: u32 = 2;
/// Room for the key and the length of that field, and for the other field of the record.
const OTHER_BYTES_MAX: usize = 16;

/// A position with its encoding.
pub(crate) struct EncodedPosition {
    position: EnrichedPosition,
    bytes: Vec<u8>,
}

impl EncodedPosition {
    pub(crate) fn new(position: EnrichedPosition) -> Self {
        let bytes = position.encode_to_vec();
        EncodedPosition { position, bytes }
    }

    pub(crate) fn position(&self) -> &EnrichedPosition {
        &self.position
    }

    pub(crate) fn encoded_len(&self) -> usize {
        self.bytes.len()
    }

    /// The encoded [`log::Retained`] with this position.
    pub(crate) fn retained_row(&self, next_offset: u64) -> Vec<u8> {
        let mut row = Vec::with_capacity(self.bytes.len() + OTHER_BYTES_MAX);
        bytes::encode(RETAINED_FIELD, &self.bytes, &mut row);
        let body = None;
        log::Retained { body, next_offset }.encode_raw(&mut row);
        row
    }

    /// The event of this position, and its encoding.
    pub(crate) fn into_event(self, at_ms: i64) -> (log::Event, Vec<u8>) {
        let mut record = Vec::with_capacity(self.bytes.len() + OTHER_BYTES_MAX);
        log::Event { at_ms, body: None }.encode_raw(&mut record);
        bytes::encode(EVENT_FIELD, &self.bytes, &mut record);
        let body = Some(log::event::Body::Position(self.position));
        (log::Event { at_ms, body }, record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replicas of all releases must store the same bytes.
    #[test]
    fn the_records_have_the_bytes_that_their_schemas_give() {
        for (name_bytes, number) in [(0, 0), (10, 1), (20_000, u64::MAX)] {
            let position = EnrichedPosition {
                device: "d".repeat(name_bytes),
                offset: number,
                ..Default::default()
            };
            let encoded = EncodedPosition::new(position.clone());
            let retained = log::Retained {
                body: Some(log::retained::Body::Position(position)),
                next_offset: number,
            };
            assert_eq!(encoded.retained_row(number), retained.encode_to_vec());
            let (event, record) = encoded.into_event(number.cast_signed());
            assert_eq!(record, event.encode_to_vec());
        }
    }
}
