//! An S3 server on loopback, with its objects as files. It has its own runtime, so that a kill
//! breaks all requests in progress.
#![allow(
    unreachable_pub,
    dead_code,
    reason = "shared by several test binaries, each of which uses a part"
)]

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use hyper::server::conn::http1;
use hyper::{Method, StatusCode};
use hyper_util::rt::TokioIo;
use s3s::access::{S3Access, S3AccessContext};
use s3s::auth::SimpleAuth;
use s3s::service::S3ServiceBuilder;
use s3s::{S3Error, S3ErrorCode, S3Result};
use s3s_fs::FileSystem;
use tokio::runtime::Runtime;

use super::free_port;

pub const KEY_ID: &str = "meridian";
pub const SECRET: &str = "correct horse battery staple";

pub struct S3Server {
    pub port: u16,
    root: PathBuf,
    faults: Faults,
    runtime: Option<Runtime>,
}

#[derive(Clone)]
struct Faults {
    root: PathBuf,
    is_full: Arc<AtomicBool>,
    is_locked: Arc<AtomicBool>,
    refuses_checksums: Arc<AtomicBool>,
    /// Each upload with a multiple of this number stalls; 0 for none.
    stalls_every: Arc<AtomicUsize>,
    uploads: Arc<AtomicUsize>,
    /// The session token, if the access key is a temporary one.
    token: Arc<Mutex<Option<String>>>,
    /// Methods and paths of all requests so far.
    requests: Arc<Mutex<Vec<String>>>,
}

impl S3Server {
    /// Starts a server with its buckets in the folder `root`. It has no bucket yet.
    pub fn start(root: &Path) -> Self {
        std::fs::create_dir_all(root).unwrap();
        let mut server = S3Server {
            port: free_port(),
            root: root.to_owned(),
            faults: Faults {
                root: root.to_owned(),
                is_full: Arc::default(),
                is_locked: Arc::default(),
                refuses_checksums: Arc::default(),
                stalls_every: Arc::default(),
                uploads: Arc::default(),
                token: Arc::default(),
                requests: Arc::default(),
            },
            runtime: None,
        };
        server.run();
        server
    }

    /// Starts the server on the same port, with the same objects.
    pub fn run(&mut self) {
        assert!(self.runtime.is_none(), "it runs already");
        let listener = std::net::TcpListener::bind(("127.0.0.1", self.port)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let mut service = S3ServiceBuilder::new(FileSystem::new(&self.root).unwrap());
        service.set_auth(SimpleAuth::from_single(KEY_ID, SECRET));
        service.set_access(self.faults.clone());
        let service = service.build();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        runtime.spawn(async move {
            let listener = tokio::net::TcpListener::from_std(listener).unwrap();
            loop {
                let (socket, _) = listener.accept().await.unwrap();
                let socket = TokioIo::new(socket);
                tokio::spawn(http1::Builder::new().serve_connection(socket, service.clone()));
            }
        });
        self.runtime = Some(runtime);
    }

    /// Stops the server abruptly, with all its connections.
    pub fn kill(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            // Waits for operations on the disk in progress, as the end of a process does. A runtime
            // cannot wait for another one, so a thread does it.
            let ended =
                std::thread::spawn(move || runtime.shutdown_timeout(Duration::from_secs(60)));
            ended.join().unwrap();
        }
        while std::net::TcpListener::bind(("127.0.0.1", self.port)).is_err() {
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    pub fn create_bucket(&self, name: &str) {
        std::fs::create_dir(self.root.join(name)).unwrap();
    }

    /// From now on, the server has no room for further objects, or has room again.
    pub fn set_full(&self, is_full: bool) {
        self.faults.is_full.store(is_full, Ordering::Relaxed);
    }

    /// Switches Object Lock with a default retention on or off: uploads need a checksum, and no
    /// object can be deleted.
    pub fn set_locked(&self, is_locked: bool) {
        self.faults.is_locked.store(is_locked, Ordering::Relaxed);
    }

    /// From now on, the server does not know the headers `x-amz-checksum-…`.
    pub fn refuse_checksums(&self) {
        self.faults.refuses_checksums.store(true, Ordering::Relaxed);
    }

    /// From now on, one of `every` uploads ends with `RequestTimeout`, beginning with the next one.
    pub fn stall_uploads(&self, every: usize) {
        self.faults.uploads.store(0, Ordering::Relaxed);
        self.faults.stalls_every.store(every, Ordering::Relaxed);
    }

    /// From now on, the access key is a temporary one with this token.
    pub fn require_token(&self, token: &str) {
        *self.faults.token.lock().unwrap() = Some(token.to_owned());
    }

    /// Methods and paths of all requests so far.
    pub fn requests(&self) -> Vec<String> {
        self.faults.requests.lock().unwrap().clone()
    }

    /// Returns the files of the objects in a folder of a bucket, in the order of their names.
    pub fn objects(&self, folder: &str) -> Vec<PathBuf> {
        let Ok(found) = std::fs::read_dir(self.root.join(folder)) else {
            return Vec::new();
        };
        let mut found: Vec<PathBuf> = found.map(|entry| entry.unwrap().path()).collect();
        found.sort();
        found
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Faults {
    /// The refusal of an upload, if any.
    fn check_upload(&self, context: &S3AccessContext<'_>) -> S3Result<()> {
        let has_checksum = context.headers().contains_key("x-amz-checksum-sha256");
        if self.is_locked.load(Ordering::Relaxed) && !has_checksum {
            let message = "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object \
                           requests with Object Lock parameters";
            return Err(S3Error::with_message(S3ErrorCode::InvalidRequest, message));
        }
        if self.refuses_checksums.load(Ordering::Relaxed) && has_checksum {
            let message = "Unsupported header";
            return Err(S3Error::with_message(S3ErrorCode::InvalidArgument, message));
        }
        let every = self.stalls_every.load(Ordering::Relaxed);
        let number = self.uploads.fetch_add(1, Ordering::Relaxed);
        if every > 0 && number.is_multiple_of(every) {
            let message = "Your socket connection to the server was not read from or written to";
            return Err(S3Error::with_message(S3ErrorCode::RequestTimeout, message));
        }
        Ok(())
    }
}

#[async_trait]
impl S3Access for Faults {
    /// Refuses what a real server refuses, and `s3s-fs` does not.
    async fn check(&self, context: &mut S3AccessContext<'_>) -> S3Result<()> {
        let request = format!("{} {}", context.method(), context.uri().path());
        self.requests.lock().unwrap().push(request);
        let bucket = context.s3_path().get_bucket_name();
        if bucket.is_none_or(|bucket| !self.root.join(bucket).exists()) {
            let message = "The specified bucket does not exist";
            return Err(S3Error::with_message(S3ErrorCode::NoSuchBucket, message));
        }
        if self.is_full.load(Ordering::Relaxed) {
            let code = S3ErrorCode::Custom("XMinioStorageFull".into());
            let mut full = S3Error::with_message(code, "Storage backend has reached its limit");
            full.set_status_code(StatusCode::INSUFFICIENT_STORAGE);
            return Err(full);
        }
        let sent = context.headers().get("x-amz-security-token");
        let sent = sent.map(|token| token.to_str().unwrap().to_owned());
        if sent != *self.token.lock().unwrap() {
            let message = "The AWS Access Key Id you provided does not exist in our records";
            return Err(S3Error::with_message(
                S3ErrorCode::InvalidAccessKeyId,
                message,
            ));
        }
        if context.method() == Method::PUT {
            return self.check_upload(context);
        }
        if context.s3_op().name() == "DeleteObject" && self.is_locked.load(Ordering::Relaxed) {
            let message = "Access Denied because object protected by object lock";
            return Err(S3Error::with_message(S3ErrorCode::AccessDenied, message));
        }
        Ok(())
    }
}
