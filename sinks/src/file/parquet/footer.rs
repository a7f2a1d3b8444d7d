//! The end of a file: the `FileMetaData`, its length, and the mark of the format.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};

use meridian_events::columns::Column;

use super::schema;
use super::thrift::Thrift::{self, I32, I64, List, Struct};

/// The first and the last bytes of a file.
pub(super) const MAGIC: &[u8] = b"PAR1";
/// The length of the footer, and [`MAGIC`].
const END_BYTES: i64 = 8;

/// The `RowGroup` of these `ColumnChunk`s.
pub(super) fn row_group(chunks: Vec<Thrift>, uncompressed_bytes: usize, rows: usize) -> Thrift {
    Struct(vec![
        (1, List(chunks)),
        (2, I64(uncompressed_bytes as i64)),
        (3, I64(rows as i64)),
    ])
}

/// The bytes that follow the row groups.
pub(super) fn encode(columns: &[Column], groups: Vec<Thrift>, rows: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    let footer = Struct(vec![
        (1, I32(1)),
        (2, schema::elements(columns)),
        (3, I64(rows as i64)),
        (4, List(groups)),
        (
            6,
            Thrift::text(concat!("meridian ", env!("CARGO_PKG_VERSION"))),
        ),
        // Without this, readers ignore the statistics: each column has the usual order of its type.
        (7, List(vec![Thrift::choice(1); columns.len()])),
    ]);
    footer.encode(&mut bytes);
    bytes.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    bytes.extend_from_slice(MAGIC);
    bytes
}

/// Reads the footer, also that of a file from an earlier release.
pub(super) fn read(file: &mut File) -> io::Result<Thrift> {
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, "is no complete Parquet file");
    let (mut length, mut magic) = ([0; 4], [0; 4]);
    file.seek(SeekFrom::End(-END_BYTES))
        .map_err(|_| damaged())?;
    file.read_exact(&mut length)?;
    file.read_exact(&mut magic)?;
    if magic != MAGIC {
        return Err(damaged());
    }
    let start = SeekFrom::End(-END_BYTES - i64::from(u32::from_le_bytes(length)));
    file.seek(start).map_err(|_| damaged())?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Thrift::decode(&bytes).ok_or_else(damaged)
}

/// The smallest and the largest value of a column of 64-bit integers.
pub(super) fn range_of(footer: &Thrift, name: &str) -> Option<(i64, i64)> {
    let path = List(vec![Thrift::text(name)]);
    let mut range = None;
    for group in footer.field(4)?.as_list()? {
        let chunks = group.field(1)?.as_list()?.iter();
        let mut columns = chunks.filter_map(|chunk| chunk.field(3));
        let statistics = columns
            .find(|column| column.field(3) == Some(&path))?
            .field(12)?;
        let bound = |number| match statistics.field(number)? {
            Thrift::Binary(bytes) => Some(i64::from_le_bytes(bytes[..].try_into().ok()?)),
            _ => None,
        };
        let (least, most) = (bound(6)?, bound(5)?);
        let (first, last) = range.unwrap_or((least, most));
        range = Some((least.min(first), most.max(last)));
    }
    range
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ::parquet::data_type::Int64Type;
    use ::parquet::file::writer::SerializedFileWriter;
    use ::parquet::schema::parser::parse_message_type;

    use super::*;

    /// Release 0.3 wrote with that crate, and may have left files that are not uploaded yet.
    #[test]
    fn the_times_in_a_file_of_the_crate_parquet_are_found() {
        let schema = "message event { optional int64 other; optional int64 received (TIMESTAMP(MILLIS,true)); }";
        let schema = Arc::new(parse_message_type(schema).unwrap());
        let mut writer =
            SerializedFileWriter::new(tempfile::tempfile().unwrap(), schema, Arc::default())
                .unwrap();
        for columns in [[[0, 99], [7, -3]], [[-99, 0], [5, 8]]] {
            let mut group = writer.next_row_group().unwrap();
            for values in columns {
                let mut column = group.next_column().unwrap().unwrap();
                column
                    .typed::<Int64Type>()
                    .write_batch(&values, Some(&[1, 0, 1]), None)
                    .unwrap();
                column.close().unwrap();
            }
            group.close().unwrap();
        }
        let mut file = writer.into_inner().unwrap();
        let footer = read(&mut file).unwrap();
        assert_eq!(range_of(&footer, "received"), Some((-3, 8)));
        assert_eq!(range_of(&footer, "time"), None);
        for length in [100, 7] {
            file.set_len(length).unwrap();
            assert_eq!(
                read(&mut file).unwrap_err().kind(),
                io::ErrorKind::InvalidData
            );
        }
    }
}
