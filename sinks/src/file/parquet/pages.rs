//! Encodes the values of one column in a row group as compressed pages.
//!
//! <https://parquet.apache.org/docs/file-format/data-pages/encodings/>

use std::io::{self, Write};

use foldhash::HashMap;
use prost::encoding::encode_varint;

use super::schema::{self, FieldRepetition, PhysicalType};
use super::thrift::Thrift::{self, I32, I64, List, Struct};
use super::values::{ColumnEntry, ColumnValues};

/// A page ends with the first row that brings its values to this size.
const PAGE_BYTES: usize = 1 << 20;
/// A column with more different values than this size is stored without a dictionary.
const DICTIONARY_BYTES_MAX: usize = 1 << 20;
/// Numbers in one run of the hybrid encoding. Its head is then one byte, as with other writers.
const RUN_LENGTH: usize = 63 * 8;

const DATA_PAGE: i32 = 0;
const DICTIONARY_PAGE: i32 = 2;
const PLAIN: i32 = 0;
const HYBRID: i32 = 3;
const DICTIONARY: i32 = 8;
const ZSTD: i32 = 6;
const ZSTD_LEVEL: i32 = 1;

/// Writes the pages of a file, one column after the other.
pub(super) struct PageWriter<W> {
    pub(super) output: W,
    /// The place of the next page in the file.
    pub(super) offset: usize,
    /// The size of all pages so far, with their content before its compression.
    pub(super) uncompressed_bytes: usize,
}

/// The different values of a column, and the index of each value among them.
#[derive(Default)]
struct Dictionary<'a> {
    values: Vec<&'a [u8]>,
    indexes: Vec<u32>,
}

impl<'a> Dictionary<'a> {
    /// `None` unless a value is there twice on average.
    fn of(values: &[&'a [u8]]) -> Option<Self> {
        let (mut dictionary, mut known, mut bytes) = (Self::default(), HashMap::default(), 0);
        for value in values {
            dictionary
                .indexes
                .push(*known.entry(*value).or_insert_with(|| {
                    bytes += value.len();
                    dictionary.values.push(value);
                    dictionary.values.len() as u32 - 1
                }));
            if bytes > DICTIONARY_BYTES_MAX || dictionary.values.len() > values.len() / 2 {
                return None;
            }
        }
        (!values.is_empty()).then_some(dictionary)
    }
}

impl<W: Write> PageWriter<W> {
    /// Returns the `ColumnChunk` that describes the written pages.
    pub(super) fn write(&mut self, column: &ColumnValues) -> io::Result<Thrift> {
        let (storage, values) = (schema::storage(column.column), column.values());
        let dictionary = (storage != PhysicalType::Boolean)
            .then(|| Dictionary::of(&values))
            .flatten();
        let (start, uncompressed_before) = (self.offset, self.uncompressed_bytes);
        let mut encodings = vec![I32(PLAIN), I32(HYBRID)];
        if let Some(Dictionary { values, .. }) = &dictionary {
            let mut content = Vec::new();
            write_plain(&mut content, storage, values);
            let head = vec![(1, small(values.len())?), (2, I32(PLAIN))];
            self.add(DICTIONARY_PAGE, (7, Struct(head)), &content)?;
            encodings.push(I32(DICTIONARY));
        }
        let data_offset = self.offset;
        let data_pages = self.add_data(column, &values, dictionary.as_ref())?;

        let mut fields = vec![
            (1, I32(storage as i32)),
            (2, List(encodings)),
            (3, schema::path(column.column)),
            (4, I32(ZSTD)),
            (5, I64(column.entries.len() as i64)),
            (
                6,
                I64((self.uncompressed_bytes - uncompressed_before) as i64),
            ),
            (7, I64((self.offset - start) as i64)),
            (9, I64(data_offset as i64)),
        ];
        if let Some(dictionary) = dictionary {
            let pages = |kind, encoding, count| {
                Struct(vec![(1, I32(kind)), (2, I32(encoding)), (3, I32(count))])
            };
            // Spark and Trino skip a row group by its dictionary only if the last field tells them
            // that all pages use it.
            let pages = vec![
                pages(DICTIONARY_PAGE, PLAIN, 1),
                pages(DATA_PAGE, DICTIONARY, data_pages),
            ];
            let statistics = column.statistics(&dictionary.values);
            fields.extend([(11, I64(start as i64)), (12, statistics), (13, List(pages))]);
        } else {
            fields.push((12, column.statistics(&values)));
        }
        // The first field is required, and no longer used.
        Ok(Struct(vec![(2, I64(0)), (3, Struct(fields))]))
    }

    /// Returns the number of pages.
    fn add_data(
        &mut self,
        column: &ColumnValues,
        values: &[&[u8]],
        dictionary: Option<&Dictionary<'_>>,
    ) -> io::Result<i32> {
        let (mut unwritten, mut first_value, mut page_count) = (&column.entries[..], 0, 0);
        while !unwritten.is_empty() {
            let (entry_count, value_count) = page_length(unwritten, &values[first_value..]);
            let entries = unwritten
                .split_off(..entry_count)
                .expect("a page is a part of them");
            let range = first_value..first_value + value_count;
            first_value = range.end;

            let mut content = Vec::new();
            let repetition = schema::repetition(column.column);
            if repetition == FieldRepetition::Repeated {
                write_levels(&mut content, entries, |entry| entry.continues_row);
            }
            if repetition != FieldRepetition::Required {
                write_levels(&mut content, entries, |entry| entry.has_value);
            }
            let encoding = if let Some(dictionary) = dictionary {
                let width = (dictionary.values.len() - 1).max(1).ilog2() + 1;
                content.push(width as u8);
                write_hybrid(&mut content, &dictionary.indexes[range], width);
                DICTIONARY
            } else {
                write_plain(&mut content, schema::storage(column.column), &values[range]);
                PLAIN
            };
            let head = vec![
                (1, small(entry_count)?),
                (2, I32(encoding)),
                (3, I32(HYBRID)),
                (4, I32(HYBRID)),
            ];
            self.add(DATA_PAGE, (5, Struct(head)), &content)?;
            page_count += 1;
        }
        Ok(page_count)
    }

    /// `head` is the field of the `PageHeader` for this kind of page.
    fn add(&mut self, kind: i32, head: (u8, Thrift), content: &[u8]) -> io::Result<()> {
        let compressed = zstd::bulk::compress(content, ZSTD_LEVEL)?;
        let header = vec![
            (1, I32(kind)),
            (2, small(content.len())?),
            (3, small(compressed.len())?),
            head,
        ];
        let mut bytes = Vec::new();
        Struct(header).encode(&mut bytes);
        self.uncompressed_bytes += bytes.len() + content.len();
        bytes.extend_from_slice(&compressed);
        self.offset += bytes.len();
        self.output.write_all(&bytes)
    }
}

fn small(number: usize) -> io::Result<Thrift> {
    let too_large = |_| io::Error::other("a value is too large for a page of Parquet");
    number.try_into().map(I32).map_err(too_large)
}

/// The numbers of the entries and of the values in the next page.
fn page_length(entries: &[ColumnEntry], values: &[&[u8]]) -> (usize, usize) {
    let (mut value_count, mut bytes) = (0, 0);
    for (at, entry) in entries.iter().enumerate() {
        if bytes >= PAGE_BYTES && !entry.continues_row {
            return (at, value_count);
        }
        if entry.has_value {
            bytes += values[value_count].len();
            value_count += 1;
        }
    }
    (entries.len(), value_count)
}

fn write_plain(output: &mut Vec<u8>, storage: PhysicalType, values: &[&[u8]]) {
    if storage == PhysicalType::Boolean {
        let bits: Vec<u32> = values.iter().map(|value| value[0].into()).collect();
        return write_packed(output, &bits, 1);
    }
    for value in values {
        if storage == PhysicalType::Bytes {
            output.extend_from_slice(&(value.len() as u32).to_le_bytes());
        }
        output.extend_from_slice(value);
    }
}

fn write_levels(output: &mut Vec<u8>, entries: &[ColumnEntry], level_of: fn(&ColumnEntry) -> bool) {
    let levels: Vec<u32> = entries.iter().map(|entry| level_of(entry).into()).collect();
    let mut encoded = Vec::new();
    write_hybrid(&mut encoded, &levels, 1);
    output.extend_from_slice(&(encoded.len() as u32).to_le_bytes());
    output.extend_from_slice(&encoded);
}

/// Writes runs that either repeat one number, or have `width` bits for each.
fn write_hybrid(output: &mut Vec<u8>, numbers: &[u32], width: u32) {
    for run in numbers.chunks(RUN_LENGTH) {
        if run.iter().all(|number| *number == run[0]) {
            encode_varint((run.len() as u64) << 1, output);
            output.extend_from_slice(&run[0].to_le_bytes()[..width.div_ceil(8) as usize]);
        } else {
            encode_varint((run.len().div_ceil(8) as u64) << 1 | 1, output);
            write_packed(output, run, width);
        }
    }
}

/// Writes `width` bits of each number, the lowest first. Zeros fill the last group of eight.
fn write_packed(output: &mut Vec<u8>, numbers: &[u32], width: u32) {
    let padded = numbers
        .iter()
        .chain(&[0; 7])
        .take(numbers.len().next_multiple_of(8));
    let (mut bits, mut bit_count) = (0_u64, 0);
    for number in padded {
        bits |= u64::from(*number) << bit_count;
        bit_count += width;
        while bit_count >= 8 {
            output.push(bits as u8);
            (bits, bit_count) = (bits >> 8, bit_count - 8);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of the specification.
    #[test]
    fn the_numbers_up_to_7_are_packed_into_three_bytes() {
        let mut output = Vec::new();
        write_hybrid(&mut output, &[0, 1, 2, 3, 4, 5, 6, 7], 3);
        assert_eq!(output, [3, 0b1000_1000, 0b1100_0110, 0b1111_1010]);
    }
}
