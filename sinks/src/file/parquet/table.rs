//! Turns the rows of one table into a Parquet file.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::PathBuf;

use meridian_events::columns::Columns;
use meridian_events::tables::EventTable;
use meridian_files::access::{copy_access, private};

use super::footer;
use super::pages::PageWriter;
use super::thrift::Thrift;
use super::values::ColumnValues;

/// Rows in one row group, which is the part of a file that is held in memory.
const GROUP_ROWS: usize = 50_000;
/// Size of the rows after which a row group ends, too: messages can be large.
const GROUP_BYTES: usize = 64 << 20;

/// The part of a file that is written.
struct WrittenGroups {
    pages: PageWriter<File>,
    rows: usize,
    groups: Vec<Thrift>,
}

/// A Parquet file that gets its final name only after it is complete and flushed.
pub(super) struct TableFile<R: 'static> {
    table: &'static EventTable<R>,
    path: PathBuf,
    /// Created with the first row group.
    written: Option<WrittenGroups>,
    /// The next row group, by column.
    chunks: Vec<ColumnValues>,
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
            written: None,
            chunks: columns.map(ColumnValues::new).collect(),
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
            self.write_group()?;
        }
        Ok(())
    }

    fn write_group(&mut self) -> io::Result<()> {
        let mut written = match self.written.take() {
            Some(written) => written,
            None => self.begin()?,
        };
        let (mut chunks, before) = (Vec::new(), written.pages.uncompressed_bytes);
        for values in &mut self.chunks {
            chunks.push(written.pages.write(values)?);
            *values = ColumnValues::new(values.column);
        }
        let bytes = written.pages.uncompressed_bytes - before;
        written
            .groups
            .push(footer::row_group(chunks, bytes, self.rows));
        written.rows += self.rows;
        (self.rows, self.bytes, self.written) = (0, 0, Some(written));
        Ok(())
    }

    fn begin(&self) -> io::Result<WrittenGroups> {
        let partial = self.partial();
        let mut file = private(&partial)
            .create(true)
            .truncate(true)
            .open(partial)?;
        file.write_all(footer::MAGIC)?;
        Ok(WrittenGroups {
            pages: PageWriter {
                output: file,
                offset: footer::MAGIC.len(),
                uncompressed_bytes: 0,
            },
            rows: 0,
            groups: Vec::new(),
        })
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
            self.write_group()?;
        }
        let partial = self.partial();
        let Some(WrittenGroups {
            pages,
            rows,
            groups,
        }) = self.written
        else {
            return Ok(());
        };
        let mut file = pages.output;
        file.write_all(&footer::encode(self.table.columns(), groups, rows))?;
        copy_access(spool, &file, &partial)?;
        file.sync_all()?;
        std::fs::rename(partial, &self.path)
    }
}
