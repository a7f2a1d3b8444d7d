//! The values of one column in a row group. Pure code.

use std::cmp::Ordering;

use meridian_events::columns::{Column, ColumnValue};
use meridian_events::json;

use super::schema::{self, FieldRepetition, PhysicalType};
use super::thrift::Thrift;

/// Longest value that the statistics name. Longer ones would fill the footer.
const STATISTIC_BYTES_MAX: usize = 256;

/// A value of a row, or the lack of any.
#[derive(Debug, Clone, Copy)]
pub(super) struct ColumnEntry {
    /// The repetition level: whether the entry belongs to the row of the one before it.
    pub(super) continues_row: bool,
    /// The definition level. False for null and for an empty list.
    pub(super) has_value: bool,
}

/// See the module.
pub(super) struct ColumnValues {
    pub(super) column: &'static Column,
    pub(super) entries: Vec<ColumnEntry>,
    /// All values in a row. Numbers are little-endian, and a boolean is one byte.
    bytes: Vec<u8>,
    /// Where each value ends in `bytes`.
    ends: Vec<usize>,
}

impl ColumnValues {
    pub(super) fn new(column: &'static Column) -> Self {
        ColumnValues {
            column,
            entries: Vec::new(),
            bytes: Vec::new(),
            ends: Vec::new(),
        }
    }

    /// Adds a row.
    pub(super) fn push(&mut self, value: Option<ColumnValue<'_>>) {
        let Some(value) = value else {
            return self.push_null();
        };
        match value {
            ColumnValue::Texts([]) => self.push_null(),
            ColumnValue::Texts(texts) => {
                for (at, text) in texts.iter().enumerate() {
                    self.push_value(PhysicalType::Bytes, text.as_bytes(), at > 0);
                }
            }
            ColumnValue::Text(text) | ColumnValue::Json(text) => {
                self.push_one(PhysicalType::Bytes, text.as_bytes())
            }
            ColumnValue::Bytes(bytes) | ColumnValue::Payload(bytes) => {
                self.push_one(PhysicalType::Bytes, bytes)
            }
            ColumnValue::Count(count) => self.push(count.try_into().ok().map(ColumnValue::Integer)),
            ColumnValue::Integer(number) | ColumnValue::Time(number) => {
                self.push_one(PhysicalType::Int64, &number.to_le_bytes())
            }
            ColumnValue::Number(number) if !number.is_finite() => self.push_null(),
            ColumnValue::Number(number) => {
                self.push_one(PhysicalType::Double, &number.to_le_bytes())
            }
            ColumnValue::Boolean(is_set) => self.push_one(PhysicalType::Boolean, &[is_set.into()]),
            ColumnValue::Properties(_)
            | ColumnValue::Fix(_)
            | ColumnValue::Fence(_)
            | ColumnValue::Vehicle(_)
            | ColumnValue::Alert(_) => {
                self.push_one(PhysicalType::Bytes, json::of_value(value).as_ref())
            }
        }
    }

    fn push_null(&mut self) {
        let may_lack = schema::repetition(self.column) != FieldRepetition::Required;
        assert!(may_lack, "{} has a value in each row", self.column.name);
        self.entries.push(ColumnEntry {
            continues_row: false,
            has_value: false,
        });
    }

    fn push_one(&mut self, storage: PhysicalType, value: &[u8]) {
        self.push_value(storage, value, false);
    }

    fn push_value(&mut self, storage: PhysicalType, value: &[u8], continues_row: bool) {
        assert_eq!(
            storage,
            schema::storage(self.column),
            "{}",
            self.column.name
        );
        self.entries.push(ColumnEntry {
            continues_row,
            has_value: true,
        });
        self.bytes.extend_from_slice(value);
        self.ends.push(self.bytes.len());
    }

    /// The values of the entries that have one.
    pub(super) fn values(&self) -> Vec<&[u8]> {
        let mut start = 0;
        let ends = self.ends.iter();
        ends.map(|end| &self.bytes[std::mem::replace(&mut start, *end)..*end])
            .collect()
    }

    /// The `Statistics`, by which a reader skips row groups. `values` has each value at least once.
    pub(super) fn statistics(&self, values: &[&[u8]]) -> Thrift {
        let storage = schema::storage(self.column);
        let nulls = self.entries.len() - self.ends.len();
        let mut fields = vec![(3, Thrift::I64(nulls as i64))];
        let least = values.iter().min_by(|a, b| compare(storage, a, b));
        let most = values.iter().max_by(|a, b| compare(storage, a, b));
        if let (Some(least), Some(most)) = (least, most)
            && least.len().max(most.len()) <= STATISTIC_BYTES_MAX
        {
            // Readers take the two zeros for equal, so a range with one of them must have both.
            let bound = |value: &[u8], zero: f64| match storage {
                PhysicalType::Double if double(value) == 0.0 => {
                    Thrift::Binary(zero.to_le_bytes().into())
                }
                _ => Thrift::Binary(value.into()),
            };
            fields.extend([(5, bound(most, 0.0)), (6, bound(least, -0.0))]);
        }
        Thrift::Struct(fields)
    }
}

fn compare(storage: PhysicalType, a: &[u8], b: &[u8]) -> Ordering {
    let integer = |value: &[u8]| i64::from_le_bytes(value.try_into().expect("8 bytes"));
    match storage {
        PhysicalType::Int64 => integer(a).cmp(&integer(b)),
        PhysicalType::Double => double(a).total_cmp(&double(b)),
        PhysicalType::Boolean | PhysicalType::Bytes => a.cmp(b),
    }
}

fn double(value: &[u8]) -> f64 {
    f64::from_le_bytes(value.try_into().expect("8 bytes"))
}
