//! Writes the primitive types of MQTT (5.0 §1.5).
//!
//! A packet is described once and written to two sinks: a [`Counter`] for its length, then the
//! buffer.

use bytes::{BufMut, BytesMut};

use super::frame::varint_bytes;
use super::property::{Property, PropertyType};
use crate::text::{TEXT_BYTES_MAX, Text};

/// Takes the bytes of a packet.
pub(super) trait ByteOutput {
    fn put(&mut self, bytes: &[u8]);

    fn u8(&mut self, value: u8) {
        self.put(&[value]);
    }

    fn u16(&mut self, value: u16) {
        self.put(&value.to_be_bytes());
    }

    fn varint(&mut self, mut value: u32) {
        for _ in 1..varint_bytes(value) {
            self.u8(value as u8 | 0x80);
            value >>= 7;
        }
        self.u8(value as u8);
    }

    /// Binary data or a string.
    fn binary(&mut self, bytes: &[u8]) {
        self.u16(u16::try_from(bytes.len()).expect("the counter refused longer fields"));
        self.put(bytes);
    }
}

/// Counts bytes, and notes fields that are too long for a length of two bytes.
#[derive(Debug, Default)]
pub(super) struct Counter {
    pub(super) bytes: usize,
    pub(super) field_too_long: bool,
}

impl ByteOutput for Counter {
    fn put(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len();
    }

    fn binary(&mut self, bytes: &[u8]) {
        self.field_too_long |= bytes.len() > TEXT_BYTES_MAX;
        self.bytes += 2 + bytes.len();
    }
}

impl ByteOutput for BytesMut {
    fn put(&mut self, bytes: &[u8]) {
        self.put_slice(bytes);
    }
}

/// Writes the properties that `write` produces, with their length in front.
pub(super) fn properties(sink: &mut dyn ByteOutput, write: impl Fn(&mut Properties<'_>)) {
    let mut counter = Counter::default();
    write(&mut Properties(&mut counter));
    // No check for long values: the outer counter sees the same bytes and notes them.
    sink.varint(counter.bytes as u32);
    write(&mut Properties(sink));
}

/// Writes single properties; `None` writes nothing.
pub(super) struct Properties<'a>(pub(super) &'a mut dyn ByteOutput);

impl Properties<'_> {
    pub(super) fn number(&mut self, property: Property, value: Option<impl Into<u32>>) {
        let Some(value) = value.map(Into::into) else {
            return;
        };
        self.0.u8(property as u8);
        match property.rule().kind {
            PropertyType::Byte => self.0.u8(value as u8),
            PropertyType::TwoBytes => self.0.u16(value as u16),
            PropertyType::FourBytes => self.0.put(&value.to_be_bytes()),
            PropertyType::VarInt => self.0.varint(value),
            kind @ (PropertyType::Text
            | PropertyType::Topic
            | PropertyType::Binary
            | PropertyType::Pair) => {
                unreachable!("{property:?} is a {kind:?}, not a number")
            }
        }
    }

    pub(super) fn bytes(&mut self, property: Property, value: Option<impl AsRef<[u8]>>) {
        if let Some(value) = value {
            self.0.u8(property as u8);
            self.0.binary(value.as_ref());
        }
    }

    pub(super) fn text(&mut self, property: Property, value: Option<&Text>) {
        self.bytes(property, value.map(|text| text.as_bytes()));
    }

    pub(super) fn user(&mut self, pairs: &[(Text, Text)]) {
        for (name, value) in pairs {
            self.0.u8(Property::User as u8);
            self.0.binary(name.as_bytes());
            self.0.binary(value.as_bytes());
        }
    }
}
