//! Parquet files in a bucket.
//!
//! `event ─► local spool ─► local Parquet file ─► **upload** ─► object`. The local part is that of
//! the file sink: events and cursors are confirmed together in the spool, and a finished file never
//! changes. A file is deleted after the server has confirmed its object. If the process is killed
//! before that, the next upload writes the same bytes under the same name.

use std::path::PathBuf;
use std::time::Duration;

use meridian_files::durable::error_at;
use tokio::task::JoinHandle;

use super::blocking::blocking;
use super::{FileOptions, FileSink, parquet};
use crate::objects::{BucketOptions, Folder};
use crate::sink::{Confirmed, Cursors, DestinationScope, Record, Sink, SinkError};

/// Interval at which an idle sink looks for finished files.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Writes events to Parquet files, and uploads these to a bucket.
#[derive(Debug)]
pub struct BucketSink {
    files: FileSink,
    options: BucketOptions,
    /// The upload in progress. It does not end with the future that waits for it, so a large file
    /// may take longer than a write.
    upload: Option<JoinHandle<Result<(), SinkError>>>,
}

impl BucketSink {
    /// Creates a sink for a folder of a bucket. `files` describes the local Parquet files, which
    /// are in a folder of their own. Nothing is opened or written before [`Sink::open`].
    #[must_use]
    pub fn new(files: FileOptions, options: BucketOptions) -> Self {
        BucketSink {
            files: FileSink::new(files),
            options,
            upload: None,
        }
    }

    /// Uploads all finished files.
    async fn upload_finished(&mut self) -> Result<(), SinkError> {
        loop {
            if let Some(upload) = &mut self.upload {
                let ended = upload.await;
                self.upload = None;
                ended.map_err(|error| SinkError::Retry(error.to_string()))??;
            }
            let finished = self.files.on_disk(|options, open| {
                let closed = || std::io::Error::other("the file is not open");
                open.as_ref().ok_or_else(closed)?.finished(options)
            });
            let files = finished.await?;
            if files.is_empty() {
                return Ok(());
            }
            let bucket = Folder::in_bucket(&self.options)?;
            self.upload = Some(tokio::spawn(upload_all(bucket, files)));
        }
    }
}

/// Uploads the files one after another, and deletes each one after its object is confirmed.
async fn upload_all(bucket: Folder, files: Vec<PathBuf>) -> Result<(), SinkError> {
    for path in files {
        let named = path.clone();
        let name = blocking(move || parquet::object_name(&named)).await?;
        bucket.put_file(&name, &path).await?;
        tracing::debug!(name, "Uploaded a file of events");
        let remove = move || std::fs::remove_file(&path).map_err(|error| error_at(&path, &error));
        blocking(remove).await?;
    }
    Ok(())
}

impl Drop for BucketSink {
    fn drop(&mut self) {
        if let Some(upload) = &self.upload {
            upload.abort();
        }
    }
}

impl Sink for BucketSink {
    const KIND: &'static str = FileSink::KIND;
    const DESTINATION_SCOPE: DestinationScope = FileSink::DESTINATION_SCOPE;

    async fn open(&mut self, shards: &[String]) -> Result<Cursors, SinkError> {
        let cursors = self.files.open(shards).await?;
        // Otherwise, a wrong bucket would be noticed only when the first file is complete.
        let bucket = Folder::in_bucket(&self.options)?;
        bucket.write_probe().await?;
        if let Err(error) = bucket.delete_probe().await {
            tracing::debug!(%error, "Could not delete the test object of a sink");
        }
        self.upload_finished().await?;
        Ok(cursors)
    }

    async fn write_records(
        &mut self,
        batch: &[Record],
        cursors: &Cursors,
    ) -> Result<Confirmed, SinkError> {
        // Before the events are accepted, so that the cursor stays while the server fails.
        self.upload_finished().await?;
        self.files.write_records(batch, cursors).await
    }

    async fn idle(&mut self) -> SinkError {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if let Err(error) = self.upload_finished().await {
                return error;
            }
        }
    }

    fn notice(&self) -> Option<String> {
        self.files.notice()
    }

    /// Writes an object and deletes it.
    async fn test(&self) -> Result<String, SinkError> {
        self.files.test().await?;
        let bucket = Folder::in_bucket(&self.options)?;
        bucket.write_probe().await?;
        let place = self.options.place();
        match bucket.delete_probe().await {
            Ok(()) => Ok(format!("{place}: a test object was written and deleted")),
            // The sink deletes nothing, so it works in a bucket with Object Lock.
            Err(SinkError::Blocked(refusal)) => Ok(format!(
                "{place}: a test object was written, and stays: {refusal}"
            )),
            Err(error) => Err(error),
        }
    }
}
