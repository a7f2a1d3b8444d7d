//! Reads and writes the objects of one folder, in a bucket or on this machine.

use std::ffi::OsStr;
use std::fmt;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path as FilePath, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt as _;
use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{BackoffConfig, ObjectStore, ObjectStoreExt as _, RetryConfig};
use tokio::fs::File;
use tokio::io::AsyncReadExt as _;

use super::BucketOptions;
use super::client::ObjectClient;
use super::failure::{ObjectOperation, asks_for_checksum, failure};
use super::options::{NO_TOKEN, fits_header};
use crate::sink::SinkError;

/// Size of the parts in which a large object is written and read. Servers require at least 5 MiB.
const PART_BYTES: u64 = 8 << 20;
/// Maximum number of parts of an object.
const PARTS_MAX: u64 = 10_000;
/// Name of the object that [`Folder::write_probe`] writes.
const PROBE: &str = ".meridian-test";

/// One folder of a bucket or of this machine. Each request has its own connection, so this can be
/// kept and cloned.
#[derive(Clone)]
pub struct Folder {
    store: Arc<dyn ObjectStore>,
    /// `None` on this machine.
    checksums: Option<Checksums>,
    folder: Path,
    place: String,
    /// The folder, if it is on this machine.
    disk: Option<PathBuf>,
}

/// Uploads with checksums, which buckets with Object Lock require. Some servers refuse that header,
/// so it is sent only after the server has asked for it.
#[derive(Clone)]
struct Checksums {
    store: Arc<dyn ObjectStore>,
    are_needed: Arc<AtomicBool>,
}

/// An object in a folder, or in one below it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredObject {
    /// Its name, with the names of the folders in front of it.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// When it was written by the clock of the server, epoch seconds.
    pub written_s: i64,
}

impl Folder {
    /// A folder of a bucket. Reads the credentials, and sends no request.
    ///
    /// # Errors
    /// The file of the secret key or of the session token cannot be read.
    pub fn in_bucket(options: &BucketOptions) -> Result<Self, SinkError> {
        let client = ObjectClient {
            server: options.server.clone(),
            timeout: options.timeout,
        };
        let retry = RetryConfig {
            backoff: BackoffConfig {
                init_backoff: Duration::from_millis(100),
                max_backoff: Duration::from_secs(1),
                base: 2.0,
            },
            max_retries: 3,
            retry_timeout: options.timeout,
        };
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(&options.bucket)
            .with_region(&options.region)
            .with_endpoint(&options.origin)
            .with_access_key_id(&options.access_key_id)
            .with_secret_access_key(options.secret.read()?)
            // Not all servers can delete several objects with one request.
            .with_disable_bulk_delete(true)
            .with_retry(retry)
            .with_http_connector(client);
        let place = options.place();
        if let Some(token) = &options.token {
            let token = token.read()?;
            if !fits_header(&token) {
                let message = format!("{place}: the session token {NO_TOKEN}");
                return Err(SinkError::Blocked(message));
            }
            builder = builder.with_token(token);
        }
        let build = |builder: AmazonS3Builder| {
            let store = builder.build().map_err(|error| failure(&place, &error))?;
            Ok::<Arc<dyn ObjectStore>, SinkError>(Arc::new(store))
        };
        let checksums = Checksums {
            store: build(builder.clone().with_checksum_algorithm(Checksum::SHA256))?,
            are_needed: Arc::clone(&options.needs_checksums),
        };
        Ok(Folder {
            store: build(builder)?,
            checksums: Some(checksums),
            folder: options.folder.clone(),
            place,
            disk: None,
        })
    }

    /// A folder of this machine, which must exist. Each object is a file, which is on disk when it
    /// is written.
    ///
    /// # Errors
    /// There is no such folder, or it cannot be opened.
    pub fn on_disk(path: &FilePath) -> Result<Self, SinkError> {
        let place = path.display().to_string();
        let store = LocalFileSystem::new_with_prefix(path);
        Ok(Folder {
            store: Arc::new(
                store
                    .map_err(|error| failure(&place, &error))?
                    .with_fsync(true)
                    .with_automatic_cleanup(true),
            ),
            checksums: None,
            folder: Path::ROOT,
            place,
            disk: Some(path.to_owned()),
        })
    }

    /// The folder `name` in this one.
    #[must_use]
    pub fn within(&self, name: &str) -> Self {
        Folder {
            store: Arc::clone(&self.store),
            checksums: self.checksums.clone(),
            folder: self.folder.clone().join(name),
            place: format!("{}/{name}", self.place),
            disk: self.disk.as_ref().map(|path| path.join(name)),
        }
    }

    /// The place of the folder, for messages.
    #[must_use]
    pub fn place(&self) -> &str {
        &self.place
    }

    /// Names of the folders in this one, in order.
    ///
    /// # Errors
    /// In the words of the server.
    pub async fn folders(&self) -> Result<Vec<String>, SinkError> {
        let listed = self.store.list_with_delimiter(Some(&self.folder)).await;
        let listed = listed.map_err(|error| ObjectOperation::List.failure(&self.place, &error))?;
        let names = listed.common_prefixes.iter().filter_map(Path::filename);
        Ok(names.map(str::to_owned).collect())
    }

    /// All objects in this folder and below it.
    ///
    /// # Errors
    /// In the words of the server.
    pub async fn objects(&self) -> Result<Vec<StoredObject>, SinkError> {
        let listed = self.store.list(Some(&self.folder)).map_ok(|object| {
            // The library stores characters such as `#` percent-encoded.
            let location = Path::from_url_path(&object.location).unwrap_or(object.location);
            let parts = location.parts().skip(self.folder.parts_count());
            let parts: Vec<String> = parts.map(|part| part.as_ref().to_owned()).collect();
            StoredObject {
                name: parts.join("/"),
                bytes: object.size,
                written_s: object.last_modified.timestamp(),
            }
        });
        let objects = listed.try_collect().await;
        objects.map_err(|error| ObjectOperation::List.failure(&self.place, &error))
    }

    /// Whether there is an object `name`. It can have any size.
    ///
    /// # Errors
    /// In the words of the server.
    pub async fn has(&self, name: &str) -> Result<bool, SinkError> {
        let object = self.folder.clone().join(name);
        match self.store.head(&object).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(ObjectOperation::Read.failure(&self.place, &error)),
        }
    }

    /// Reads the small object `name`; `None` if there is no such object.
    ///
    /// # Errors
    /// In the words of the server.
    pub async fn get(&self, name: &str) -> Result<Option<Bytes>, SinkError> {
        let object = self.folder.clone().join(name);
        let bytes = match self.store.get(&object).await {
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            Err(error) => Err(error),
            Ok(found) => found.bytes().await,
        };
        let bytes = bytes.map_err(|error| ObjectOperation::Read.failure(&self.place, &error))?;
        Ok(Some(bytes))
    }

    /// Deletes the object `name`, if there is one. On this machine, folders that are empty then are
    /// deleted, too.
    ///
    /// # Errors
    /// In the words of the server.
    pub async fn delete(&self, name: &str) -> Result<(), SinkError> {
        let object = self.folder.clone().join(name);
        match self.store.delete(&object).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(ObjectOperation::Delete.failure(&self.place, &error)),
        }
    }

    /// Deletes the files that writes before `before_s` (epoch seconds) have left on this machine
    /// because their process was killed. They are no objects, and [`Folder::objects`] omits them.
    /// Interrupted writes of small objects leave nothing in a bucket.
    ///
    /// # Errors
    /// Of the system.
    pub async fn delete_unfinished(&self, before_s: i64) -> Result<(), SinkError> {
        let Some(path) = self.disk.clone() else {
            return Ok(());
        };
        let deleting = tokio::task::spawn_blocking(move || delete_unfinished(&path, before_s));
        let deleted = deleting.await.map_err(io::Error::other).flatten();
        deleted.map_err(|error| SinkError::Retry(format!("{}: {error}", self.place)))
    }

    /// Copies the object `name` to `out`. Returns `false` if there is no such object.
    ///
    /// # Errors
    /// In the words of the server, or of `out`.
    pub async fn read(&self, name: &str, out: &mut (dyn Write + Send)) -> Result<bool, SinkError> {
        let failed =
            |error: object_store::Error| ObjectOperation::Read.failure(&self.place, &error);
        let object = self.folder.clone().join(name);
        let length = match self.store.head(&object).await {
            Err(object_store::Error::NotFound { .. }) => return Ok(false),
            found => found.map_err(failed)?.size,
        };
        let mut at = 0;
        while at < length {
            let end = length.min(at + PART_BYTES);
            let part = self.store.get_range(&object, at..end).await;
            let written = out.write_all(&part.map_err(failed)?);
            written.map_err(|error| SinkError::Retry(format!("{name}: {error}")))?;
            at = end;
        }
        Ok(true)
    }

    /// Writes the object `name`, which exists only once it is complete. An object of that name is
    /// replaced.
    ///
    /// # Errors
    /// In the words of the server.
    pub async fn put(&self, name: &str, bytes: Bytes) -> Result<(), SinkError> {
        let (object, bytes) = (&self.folder.clone().join(name), &bytes);
        let put = |store: Arc<dyn ObjectStore>| async move {
            let put = store.put(object, bytes.clone().into()).await;
            put.map(drop)
                .map_err(|error| ObjectOperation::Write.failure(&self.place, &error))
        };
        self.upload(put).await
    }

    /// Runs `send`, and once more with checksums if the server asks for them.
    async fn upload<F>(&self, send: impl Fn(Arc<dyn ObjectStore>) -> F) -> Result<(), SinkError>
    where
        F: Future<Output = Result<(), SinkError>>,
    {
        let Some(checksums) = &self.checksums else {
            return send(Arc::clone(&self.store)).await;
        };
        if !checksums.are_needed.load(Ordering::Relaxed) {
            match send(Arc::clone(&self.store)).await {
                Err(error) if asks_for_checksum(&error) => {
                    checksums.are_needed.store(true, Ordering::Relaxed);
                }
                sent => return sent,
            }
        }
        send(Arc::clone(&checksums.store)).await
    }

    /// The same with the content of a file.
    ///
    /// # Errors
    /// In the words of the server.
    pub async fn put_file(&self, name: &str, path: &FilePath) -> Result<(), SinkError> {
        self.upload(|store| self.send_file(store, name, path)).await
    }

    async fn send_file(
        &self,
        store: Arc<dyn ObjectStore>,
        name: &str,
        path: &FilePath,
    ) -> Result<(), SinkError> {
        let unreadable =
            |error: io::Error| SinkError::Retry(format!("{}: {error}", path.display()));
        let failed =
            |error: object_store::Error| ObjectOperation::Write.failure(&self.place, &error);
        let mut file = File::open(path).await.map_err(unreadable)?;
        let length = file.metadata().await.map_err(unreadable)?.len();
        let size = PART_BYTES.max(length.div_ceil(PARTS_MAX));
        let object = self.folder.clone().join(name);
        if length <= size {
            let bytes = next_part(&mut file, size).await.map_err(unreadable)?;
            let put = store.put(&object, bytes.into()).await;
            return put.map(drop).map_err(failed);
        }
        let upload = store.put_multipart(&object).await;
        let mut upload = upload.map_err(failed)?;
        let sent = async {
            loop {
                let part = next_part(&mut file, size).await.map_err(unreadable)?;
                if part.is_empty() {
                    return upload.complete().await.map(drop).map_err(failed);
                }
                upload.put_part(part.into()).await.map_err(failed)?;
            }
        };
        let sent = sent.await;
        if sent.is_err()
            && let Err(error) = upload.abort().await
        {
            tracing::debug!(name, %error, "Could not delete the parts of an incomplete upload");
        }
        sent
    }

    /// Writes a small test object, which proves that the server, the bucket and the credentials are
    /// right.
    ///
    /// # Errors
    /// In the words of the server.
    pub async fn write_probe(&self) -> Result<(), SinkError> {
        self.put(PROBE, Bytes::from_static(b"meridian")).await
    }

    /// Deletes the object of [`Folder::write_probe`].
    ///
    /// # Errors
    /// In the words of the server.
    pub async fn delete_probe(&self) -> Result<(), SinkError> {
        self.delete(PROBE).await
    }
}

impl fmt::Debug for Folder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Folder")
            .field("place", &self.place)
            .finish_non_exhaustive()
    }
}

/// See [`Folder::delete_unfinished`].
fn delete_unfinished(folder: &FilePath, before_s: i64) -> io::Result<()> {
    // Writes and other deletions go on meanwhile.
    let Some(entries) = if_there(std::fs::read_dir(folder))? else {
        return Ok(());
    };
    for entry in entries {
        let entry = entry?;
        let path = entry.path();
        let Some(metadata) = if_there(entry.metadata())? else {
            continue;
        };
        if metadata.is_dir() {
            delete_unfinished(&path, before_s)?;
            if metadata.mtime() < before_s {
                // Fails if the folder has objects.
                let _in_use = std::fs::remove_dir(&path);
            }
        } else if is_unfinished(&entry.file_name()) && metadata.mtime() < before_s {
            if_there(std::fs::remove_file(&path))?;
        }
    }
    Ok(())
}

/// Converts the error that a file or folder does not exist to `None`.
fn if_there<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Whether the crate `object_store` gives this name to a file until it is complete: `NAME#NUMBER`.
fn is_unfinished(name: &OsStr) -> bool {
    let parts = name.to_str().and_then(|name| name.split_once('#'));
    parts.is_some_and(|(_, number)| {
        !number.is_empty() && number.bytes().all(|digit| digit.is_ascii_digit())
    })
}

/// Reads the next bytes of a file, at most `size`; none at the end.
async fn next_part(file: &mut File, size: u64) -> io::Result<Bytes> {
    let mut part = Vec::new();
    file.take(size).read_to_end(&mut part).await?;
    Ok(part.into())
}
