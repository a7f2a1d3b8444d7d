//! The compact protocol of Thrift, in which Parquet has its page headers and its footer. Pure code.
//!
//! <https://github.com/apache/thrift/blob/master/doc/specs/thrift-compact-protocol.md>

use prost::encoding::{decode_varint, encode_varint};

const TRUE: u8 = 1;
const FALSE: u8 = 2;
const BYTE: u8 = 3;
const I16: u8 = 4;
const I32: u8 = 5;
const I64: u8 = 6;
const BINARY: u8 = 8;
const LIST: u8 = 9;
const STRUCT: u8 = 12;
/// In the head of a list, this length says that the real one follows.
const LONG_LIST: u8 = 15;
/// Most values within each other. A footer has about eight.
const DEPTH_MAX: usize = 32;

/// A value of the types that the footers of Meridian's files have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Thrift {
    Bool(bool),
    I32(i32),
    I64(i64),
    Binary(Vec<u8>),
    /// Values of one type, which is not `Bool`.
    List(Vec<Thrift>),
    /// Fields in the order of their numbers, which are at most 15 apart.
    Struct(Vec<(u8, Thrift)>),
}

impl Thrift {
    pub(super) fn text(text: &str) -> Self {
        Thrift::Binary(text.into())
    }

    /// A union whose choice `number` has no content.
    pub(super) fn choice(number: u8) -> Self {
        Thrift::Struct(vec![(number, Thrift::Struct(Vec::new()))])
    }

    pub(super) fn field(&self, number: u8) -> Option<&Thrift> {
        let Thrift::Struct(fields) = self else {
            return None;
        };
        let found = fields.iter().find(|(known, _)| *known == number);
        found.map(|(_, value)| value)
    }

    pub(super) fn as_list(&self) -> Option<&[Thrift]> {
        match self {
            Thrift::List(values) => Some(values),
            _ => None,
        }
    }

    fn kind(&self) -> u8 {
        match self {
            Thrift::Bool(true) => TRUE,
            Thrift::Bool(false) => FALSE,
            Thrift::I32(_) => I32,
            Thrift::I64(_) => I64,
            Thrift::Binary(_) => BINARY,
            Thrift::List(_) => LIST,
            Thrift::Struct(_) => STRUCT,
        }
    }

    pub(super) fn encode(&self, output: &mut Vec<u8>) {
        match self {
            // The kind in the head of its field is its value.
            Thrift::Bool(_) => {}
            Thrift::I32(number) => Thrift::I64((*number).into()).encode(output),
            Thrift::I64(number) => encode_varint(((number << 1) ^ (number >> 63)) as u64, output),
            Thrift::Binary(bytes) => {
                encode_varint(bytes.len() as u64, output);
                output.extend_from_slice(bytes);
            }
            Thrift::List(values) => {
                let short_length = values.len().min(LONG_LIST.into()) as u8;
                output.push(short_length << 4 | values.first().map_or(STRUCT, Thrift::kind));
                if short_length == LONG_LIST {
                    encode_varint(values.len() as u64, output);
                }
                values.iter().for_each(|value| value.encode(output));
            }
            Thrift::Struct(fields) => {
                let mut previous = 0;
                for (number, value) in fields {
                    let step = number - std::mem::replace(&mut previous, *number);
                    assert!((1..=15).contains(&step), "field {number} is out of order");
                    output.push(step << 4 | value.kind());
                    value.encode(output);
                }
                output.push(0);
            }
        }
    }

    /// Reads a struct. Smaller integers become `I32`.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        decode(&mut bytes, STRUCT, 0)
    }
}

fn decode(bytes: &mut &[u8], kind: u8, depth: usize) -> Option<Thrift> {
    Some(match kind {
        _ if depth > DEPTH_MAX => return None,
        BYTE => Thrift::I32(bytes.split_off_first()?.cast_signed().into()),
        I16 | I32 => Thrift::I32(signed(bytes)?.try_into().ok()?),
        I64 => Thrift::I64(signed(bytes)?),
        BINARY => {
            let length = length(bytes)?;
            Thrift::Binary(bytes.split_off(..length)?.to_vec())
        }
        LIST => {
            let head = *bytes.split_off_first()?;
            let length = match head >> 4 {
                LONG_LIST => length(bytes)?,
                short => short.into(),
            };
            let values = (0..length).map(|_| decode(bytes, head & 15, depth + 1));
            Thrift::List(values.collect::<Option<_>>()?)
        }
        STRUCT => {
            let (mut fields, mut number) = (Vec::new(), 0_u8);
            while let head @ 1.. = *bytes.split_off_first()? {
                number = match head >> 4 {
                    0 => signed(bytes)?.try_into().ok()?,
                    step => number.checked_add(step)?,
                };
                let value = match head & 15 {
                    kind @ (TRUE | FALSE) => Thrift::Bool(kind == TRUE),
                    kind => decode(bytes, kind, depth + 1)?,
                };
                fields.push((number, value));
            }
            Thrift::Struct(fields)
        }
        _ => return None,
    })
}

fn length(bytes: &mut &[u8]) -> Option<usize> {
    decode_varint(bytes).ok()?.try_into().ok()
}

fn signed(bytes: &mut &[u8]) -> Option<i64> {
    let zigzag = decode_varint(bytes).ok()?;
    Some((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_struct_is_read_as_it_was_written_and_only_as_a_whole() {
        let numbers = |count| Thrift::List((0..count).map(Thrift::I32).collect());
        let value = Thrift::Struct(vec![
            (1, Thrift::Bool(false)),
            (2, Thrift::I64(i64::MIN)),
            (3, Thrift::text("é")),
            (18, Thrift::List([0, 14, 15, 200].map(numbers).into())),
            (19, Thrift::choice(12)),
        ]);
        let mut bytes = Vec::new();
        value.encode(&mut bytes);
        assert_eq!(Thrift::decode(&bytes), Some(value));
        for end in 0..bytes.len() {
            assert_eq!(Thrift::decode(&bytes[..end]), None, "{end}");
        }
    }

    #[test]
    fn a_damaged_footer_fills_neither_the_stack_nor_the_memory() {
        assert_eq!(Thrift::decode(&[0x1c; 100_000]), None);
        assert_eq!(Thrift::decode(b"\x19\xf1\xff\xff\xff\xff\xff\x0f\0"), None);
    }
}
