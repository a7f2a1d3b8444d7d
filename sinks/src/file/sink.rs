//! The file sink.

use std::io::{self, Write as _};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use meridian_files::access::{create_folder, private};
use meridian_files::durable::error_at;
use tokio::sync::Mutex as AsyncMutex;
use tokio::task::JoinHandle;

use super::blocking::blocking;
use super::open::OpenFile;
use super::{FileFormat, FileOptions, spool};
use crate::json;
use crate::sink::{Confirmed, Cursors, DestinationScope, Record, Sink, SinkError};

/// Interval at which the age of the open file is checked.
const AGE_INTERVAL: Duration = Duration::from_secs(1);

/// Appends events to a file.
#[derive(Debug)]
pub struct FileSink {
    options: FileOptions,
    /// Locked while an operation uses the disk.
    open: Arc<AsyncMutex<Option<OpenFile>>>,
    notice: Arc<Mutex<Option<String>>>,
    ageing: Option<JoinHandle<()>>,
}

impl FileSink {
    /// Creates a sink for the file in `options`. Nothing is opened or written before
    /// [`Sink::open`].
    #[must_use]
    pub fn new(options: FileOptions) -> Self {
        FileSink {
            options,
            open: Arc::default(),
            notice: Arc::default(),
            ageing: None,
        }
    }

    /// Runs disk operations on the open file. Errors name it.
    pub(super) async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&FileOptions, &mut Option<OpenFile>) -> io::Result<T> + Send + 'static,
    ) -> Result<T, SinkError> {
        let (options, notice) = (self.options.clone(), Arc::clone(&self.notice));
        // An abandoned write may still be in progress. Its end is awaited here and not in the
        // thread: while a disk hangs, each attempt would take one more thread from the broker.
        let mut open = Arc::clone(&self.open).lock_owned().await;
        blocking(move || {
            let done = work(&options, &mut open);
            if let Some(change) = open.as_mut().and_then(|open| open.notice.take()) {
                tracing::warn!(change, "Another program has changed the file of a sink");
                *notice.lock().unwrap_or_else(PoisonError::into_inner) = Some(change);
            }
            let path = options.open_path().display().to_string();
            done.map_err(|error| match error.to_string() {
                message if message.contains(&path) => error,
                message => io::Error::new(error.kind(), format!("{path}: {message}")),
            })
        })
        .await
    }
}

impl Drop for FileSink {
    fn drop(&mut self) {
        if let Some(ageing) = &self.ageing {
            ageing.abort();
        }
    }
}

impl Sink for FileSink {
    const KIND: &'static str = "file";
    const DESTINATION_SCOPE: DestinationScope = DestinationScope::Own;

    async fn open(&mut self, _shards: &[String]) -> Result<Cursors, SinkError> {
        if self.ageing.is_none() && self.options.rotate_age.is_some() {
            let (options, watched) = (self.options.clone(), Arc::downgrade(&self.open));
            self.ageing = Some(tokio::spawn(rotate_when_old(options, watched)));
        }
        self.on_disk(|options, open| {
            // Another program may have caused the failure that led here.
            let followed = open.as_mut().map(|open| open.follow_changes(options));
            let notice = open.take().and_then(|open| open.notice);
            if let Some(Err(error)) = followed {
                // The checkpoint is right all the same, and the next lines read it.
                tracing::debug!(%error, "Could not follow a change of the file");
            }
            let mut opened = OpenFile::new(options)?;
            opened.notice = opened.notice.or(notice);
            let cursors = opened.cursors();
            *open = Some(opened);
            Ok(cursors)
        })
        .await
    }

    async fn write_records(
        &mut self,
        batch: &[Record],
        cursors: &Cursors,
    ) -> Result<Confirmed, SinkError> {
        let mut bytes = Vec::with_capacity(batch.len() * 512);
        for record in batch {
            match self.options.format {
                FileFormat::Ndjson => {
                    json::write_content(&mut bytes, &record.content);
                    bytes.push(b'\n');
                }
                FileFormat::Parquet => spool::write(&mut bytes, &record.content),
            }
        }
        let cursors = cursors.clone();
        self.on_disk(move |options, open| {
            let open = open
                .as_mut()
                .ok_or_else(|| io::Error::other("the file is not open"))?;
            open.append(options, &bytes, cursors)
        })
        .await?;
        Ok(Confirmed::default())
    }

    fn notice(&self) -> Option<String> {
        let notice = self.notice.lock();
        notice.unwrap_or_else(PoisonError::into_inner).clone()
    }

    async fn test(&self) -> Result<String, SinkError> {
        let options = self.options.clone();
        blocking(move || {
            let folder = options.folder();
            let probe = folder.join(".meridian-test");
            let write = || {
                create_folder(folder, options.umask)?;
                let mut file = private(&probe).create(true).truncate(true).open(&probe)?;
                file.write_all(b"meridian")?;
                std::fs::remove_file(&probe)
            };
            write().map_err(|error| error_at(folder, &error))?;
            Ok(format!("{} is writable", folder.display()))
        })
        .await
    }
}

/// Rotates the file when it reaches its age, also while no events arrive.
async fn rotate_when_old(options: FileOptions, watched: Weak<AsyncMutex<Option<OpenFile>>>) {
    let mut tick = tokio::time::interval(AGE_INTERVAL);
    loop {
        tick.tick().await;
        let Some(open) = watched.upgrade() else {
            return;
        };
        let mut place = open.lock_owned().await;
        let (options, path) = (options.clone(), options.path.clone());
        let rotation = blocking(move || {
            let Some(open) = place.as_mut().filter(|open| open.is_old(&options)) else {
                return Ok(());
            };
            let rotated = open
                .follow_changes(&options)
                .and_then(|()| open.rotate(&options));
            if rotated.is_err() {
                // The next write finds the file closed, and the next open completes the rotation.
                *place = None;
            }
            rotated
        });
        if let Err(error) = rotation.await {
            tracing::warn!(path = %path.display(), %error, "Could not rotate an old file");
        }
    }
}
