//! Turns the rows of one table into a Parquet file.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use ::parquet::basic::{Compression, ZstdLevel};
use ::parquet::column::writer::ColumnWriter;
use ::parquet::data_type::ByteArray;
use ::parquet::errors::ParquetError;
use ::parquet::file::properties::WriterProperties;
use ::parquet::file::writer::SerializedFileWriter;
use ::parquet::schema::parser::parse_message_type;
use meridian_events::columns::{Column, ColumnPresence, ColumnType, ColumnValue, Columns};
use meridian_events::json;
use meridian_events::tables::EventTable;
use meridian_files::access::{copy_access, private};

/// Rows in one row group, which is the part of a file that is held in memory.
const GROUP_ROWS: usize = 50_000;
/// Size of the rows after which a row group ends, too: messages can be large.
const GROUP_BYTES: usize = 64 << 20;

/// Returns the declaration of a column. Of the single values, only texts are ever `required`.
fn declaration(column: &Column) -> String {
    let name = column.name;
    match column.kind {
        ColumnType::Text if column.presence == ColumnPresence::Required => {
            format!("required binary {name} (STRING);")
        }
        ColumnType::Text => format!("optional binary {name} (STRING);"),
        ColumnType::Texts => format!(
            "required group {name} (LIST) {{ repeated group list {{ required binary element (STRING); }} }}"
        ),
        ColumnType::Bytes | ColumnType::Payload => format!("optional binary {name};"),
        ColumnType::Count | ColumnType::Integer => format!("optional int64 {name};"),
        ColumnType::Time => format!("optional int64 {name} (TIMESTAMP(MILLIS,true));"),
        ColumnType::Number => format!("optional double {name};"),
        ColumnType::Boolean => format!("optional boolean {name};"),
        ColumnType::Json
        | ColumnType::Properties
        | ColumnType::Fix
        | ColumnType::Fence
        | ColumnType::Vehicle
        | ColumnType::Alert => {
            format!("optional binary {name} (JSON);")
        }
    }
}

/// The values of one column in a row group. The type of the column decides which list has them.
#[derive(Default)]
struct ColumnChunk {
    binaries: Vec<ByteArray>,
    integers: Vec<i64>,
    numbers: Vec<f64>,
    booleans: Vec<bool>,
    /// 1 for a value; 0 for null and for an empty list.
    definitions: Vec<i16>,
    /// Only for lists: 0 begins the next row.
    repetitions: Vec<i16>,
}

impl ColumnChunk {
    fn push(&mut self, value: Option<ColumnValue<'_>>) {
        let value = value.filter(|value| match *value {
            ColumnValue::Number(number) => number.is_finite(),
            ColumnValue::Count(count) => i64::try_from(count).is_ok(),
            _ => true,
        });
        let Some(value) = value else {
            return self.definitions.push(0);
        };
        match value {
            ColumnValue::Texts(texts) => return self.push_list(texts),
            ColumnValue::Text(text) | ColumnValue::Json(text) => self.binaries.push(text.into()),
            ColumnValue::Bytes(bytes) | ColumnValue::Payload(bytes) => {
                self.binaries.push(bytes.clone().into());
            }
            ColumnValue::Count(count) => self.integers.push(count.cast_signed()),
            ColumnValue::Integer(number) | ColumnValue::Time(number) => self.integers.push(number),
            ColumnValue::Number(number) => self.numbers.push(number),
            ColumnValue::Boolean(is_set) => self.booleans.push(is_set),
            ColumnValue::Properties(_)
            | ColumnValue::Fix(_)
            | ColumnValue::Fence(_)
            | ColumnValue::Vehicle(_)
            | ColumnValue::Alert(_) => {
                self.binaries.push(json::of_value(value).into());
            }
        }
        self.definitions.push(1);
    }

    fn push_list(&mut self, texts: &[String]) {
        self.repetitions.push(0);
        if texts.is_empty() {
            self.definitions.push(0);
        }
        for (at, text) in texts.iter().enumerate() {
            self.push(Some(ColumnValue::Text(text)));
            self.repetitions.extend((at > 0).then_some(1));
        }
    }

    /// The writer ignores the levels that its column does not have.
    fn write(self, out: &mut ColumnWriter<'_>) -> Result<usize, ParquetError> {
        let levels = Some(&self.definitions[..]);
        match out {
            ColumnWriter::ByteArrayColumnWriter(out) => {
                let repetitions = Some(&self.repetitions[..]).filter(|all| !all.is_empty());
                out.write_batch(&self.binaries, levels, repetitions)
            }
            ColumnWriter::Int64ColumnWriter(out) => out.write_batch(&self.integers, levels, None),
            ColumnWriter::DoubleColumnWriter(out) => out.write_batch(&self.numbers, levels, None),
            ColumnWriter::BoolColumnWriter(out) => out.write_batch(&self.booleans, levels, None),
            _ => unreachable!("`declaration` has no other type"),
        }
    }
}

/// A Parquet file that gets its final name only after it is complete and flushed.
pub(super) struct TableFile<R: 'static> {
    table: &'static EventTable<R>,
    path: PathBuf,
    /// Created with the first row group.
    writer: Option<SerializedFileWriter<File>>,
    /// The next row group, by column.
    chunks: Vec<ColumnChunk>,
    rows: usize,
    /// Encoded size of these rows.
    bytes: usize,
}

impl<R: Columns + prost::Message> TableFile<R> {
    pub(super) fn new(table: &'static EventTable<R>, path: PathBuf) -> Self {
        let columns = table.columns().iter();
        TableFile {
            table,
            path,
            writer: None,
            chunks: columns.map(|_| ColumnChunk::default()).collect(),
            rows: 0,
            bytes: 0,
        }
    }

    pub(super) fn add(&mut self, event: &R) -> io::Result<()> {
        for (chunk, value) in self.chunks.iter_mut().zip(self.table.row(event)) {
            chunk.push(value);
        }
        self.rows += 1;
        self.bytes += event.encoded_len();
        if self.rows >= GROUP_ROWS || self.bytes >= GROUP_BYTES {
            self.write_group().map_err(io::Error::other)?;
        }
        Ok(())
    }

    fn write_group(&mut self) -> Result<(), ParquetError> {
        let mut writer = match self.writer.take() {
            Some(writer) => writer,
            None => self.begin()?,
        };
        let mut group = writer.next_row_group()?;
        for chunk in &mut self.chunks {
            let out = group.next_column()?;
            let mut out = out.expect("the schema is of these columns");
            std::mem::take(chunk).write(out.untyped())?;
            out.close()?;
        }
        group.close()?;
        (self.rows, self.bytes) = (0, 0);
        self.writer = Some(writer);
        Ok(())
    }

    fn begin(&self) -> Result<SerializedFileWriter<File>, ParquetError> {
        let fields: String = self.table.columns().iter().map(declaration).collect();
        let schema = parse_message_type(&format!("message event {{ {fields} }}"))?;
        let properties = WriterProperties::builder()
            .set_compression(Compression::ZSTD(ZstdLevel::default()))
            .set_created_by(concat!("meridian ", env!("CARGO_PKG_VERSION")).to_owned())
            .build();
        let partial = self.partial();
        let file = private(&partial)
            .create(true)
            .truncate(true)
            .open(partial)?;
        SerializedFileWriter::new(file, Arc::new(schema), Arc::new(properties))
    }

    /// The temporary name. It begins with a dot, so that patterns such as `*.parquet` do not match
    /// it.
    fn partial(&self) -> PathBuf {
        let name = self.path.file_name().unwrap_or_default().to_string_lossy();
        self.path.with_file_name(format!(".{name}.partial"))
    }

    /// Completes the file and renames it. The users that can read `spool` can read it. The caller
    /// flushes the directory.
    pub(super) fn finish(mut self, spool: &File) -> io::Result<()> {
        if self.rows > 0 {
            self.write_group().map_err(io::Error::other)?;
        }
        let partial = self.partial();
        let Some(writer) = self.writer else {
            return Ok(());
        };
        let file = writer.into_inner().map_err(io::Error::other)?;
        copy_access(spool, &file, &partial)?;
        file.sync_all()?;
        std::fs::rename(partial, &self.path)
    }
}
