//! Parquet files in a bucket: kills of the server and of the sink, and refusals by the server.

use std::collections::BTreeMap;
use std::fs::File;
use std::future::Future;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use meridian_sinks::file::{BucketSink, FileOptions, FileSink};
use meridian_sinks::objects::{BucketKeys, BucketOptions, Folder};
use meridian_sinks::{Cursors, Pipeline, Sink, SinkState, SinkStatus};
use parquet::file::reader::{FileReader as _, SerializedFileReader};
use parquet::record::RowAccessor as _;
use parquet::schema::parser::parse_message_type;

use crate::s3::{KEY_ID, S3Server, SECRET};
use crate::support::{Logs, quick, records, until};

const FOLDER: &str = "fleet/lake";

fn keys(server: &S3Server) -> BucketKeys {
    BucketKeys {
        path: format!("s3://{FOLDER}/"),
        endpoint: Some(server.url()),
        access_key_id: Some(KEY_ID.to_owned()),
        secret_access_key: Some(SECRET.to_owned()),
        ..BucketKeys::default()
    }
}

/// Files for some hundred events, which are finished after a second at the latest.
fn files(folder: &Path) -> FileOptions {
    FileOptions {
        rotate_bytes: 60_000,
        rotate_age: Some(Duration::from_millis(200)),
        ..FileOptions::parquet(folder.join("spool"))
    }
}

fn sink(folder: &Path, server: &S3Server) -> BucketSink {
    let mut options = BucketOptions::new(keys(server)).unwrap();
    options.timeout = Duration::from_secs(10);
    BucketSink::new(files(folder), options)
}

/// Returns the ids of the events in all objects, and how often each is there.
fn events(server: &S3Server) -> BTreeMap<String, usize> {
    let mut found = BTreeMap::new();
    for path in server.objects(FOLDER) {
        if path.extension().is_none_or(|end| end != "parquet") {
            continue;
        }
        let reader = SerializedFileReader::new(File::open(path).unwrap()).unwrap();
        let id = parse_message_type("message event { required binary event_id (STRING); }");
        for row in reader.get_row_iter(Some(id.unwrap())).unwrap() {
            let id = row.unwrap().get_string(0).unwrap().clone();
            *found.entry(id).or_default() += 1;
        }
    }
    found
}

fn assert_all_once(server: &S3Server, logs: [(&str, u64); 2]) {
    let ids = logs.map(|(shard, count)| (0..count).map(move |offset| format!("{shard}-{offset}")));
    let expected: BTreeMap<String, usize> = ids.into_iter().flatten().map(|id| (id, 1)).collect();
    let found = events(server);
    assert_eq!(found.len(), expected.len());
    assert!(
        found == expected,
        "an event is there twice, or is a wrong one"
    );
}

/// Runs `work` as a process of its own, which is killed after `life`.
fn live(life: Duration, work: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let _killed = tokio::time::timeout(life, work).await;
    });
    // This waits for the operations on the disk in progress, and drops all tasks.
    drop(runtime);
}

#[test]
fn rows_arrive_once_while_server_and_sink_are_killed_again_and_again() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = S3Server::start(&folder.path().join("objects"));
    server.create_bucket("fleet");
    let logs = Logs::of([("s", 0), ("t", 0)]);
    let start = |server: &S3Server| {
        let sink = sink(folder.path(), server);
        Pipeline::start("lake", sink, Arc::clone(&logs), quick())
    };
    for round in 0..8 {
        logs.grow("s", 500);
        logs.grow("t", 70);
        let life = Duration::from_millis(200 + 170 * (round % 7));
        for is_reachable in [true, round % 3 != 0] {
            if !is_reachable {
                server.kill();
            }
            live(life, async {
                let _pipeline = start(&server);
                std::future::pending().await
            });
            if !is_reachable {
                server.run();
            }
        }
    }
    live(Duration::from_secs(600), async {
        let pipeline = start(&server);
        until(|| events(&server).len() == 8 * 570).await;
        pipeline.stop().await;
    });
    assert_all_once(&server, [("s", 4000), ("t", 560)]);
}

#[tokio::test]
async fn an_upload_that_a_kill_interrupted_is_repeated_under_the_same_name() {
    let folder = tempfile::tempdir().unwrap();
    let server = S3Server::start(&folder.path().join("objects"));
    server.create_bucket("fleet");
    let files = FileOptions {
        rotate_bytes: 1,
        rotate_age: None,
        ..files(folder.path())
    };
    // The local files are those of the file sink, which uploads none.
    let mut sink_without_bucket = FileSink::new(files.clone());
    sink_without_bucket.open(&[]).await.unwrap();
    for from in [0, 300, 600] {
        let next = Cursors::from([("s".to_owned(), from + 300)]);
        let batch = records("s", from, from + 300);
        sink_without_bucket.write(&batch, &next).await.unwrap();
    }
    drop(sink_without_bucket);
    let finished = || {
        let all = std::fs::read_dir(&files.path).unwrap();
        let all = all.map(|entry| entry.unwrap().path());
        all.filter(|path| path.extension().is_some_and(|end| end == "parquet"))
            .map(|path| (path.clone(), std::fs::read(path).unwrap()))
            .collect::<Vec<_>>()
    };
    let before = finished();
    assert_eq!(before.len(), 4, "two files of each table");
    let mut names = Vec::new();
    for _ in 0..2 {
        let options = BucketOptions::new(keys(&server)).unwrap();
        let mut sink = BucketSink::new(files.clone(), options);
        let cursors = sink.open(&[]).await.unwrap();
        assert_eq!(cursors, Cursors::from([("s".to_owned(), 900)]));
        assert!(finished().is_empty());
        names.push(server.objects(FOLDER));
        drop(sink);
        // The state after a kill between the answer of the server and the deletion of the files.
        for (path, bytes) in &before {
            std::fs::write(path, bytes).unwrap();
        }
    }
    assert_eq!(names[0].len(), 4);
    assert_eq!(names[0], names[1]);
    let found = events(&server);
    assert!(found.len() == 600 && found.values().all(|count| *count == 1));
}

#[tokio::test]
async fn the_error_of_the_server_is_reported_and_the_sink_continues_after_its_correction() {
    let folder = tempfile::tempdir().unwrap();
    let server = S3Server::start(&folder.path().join("objects"));
    let secret = folder.path().join("secret");
    std::fs::write(&secret, "wrong\n").unwrap();
    let options = BucketOptions::new(BucketKeys {
        secret_access_key: None,
        secret_access_key_file: Some(secret.clone()),
        ..keys(&server)
    });
    let logs = Logs::of([("s", 400)]);
    let sink = BucketSink::new(files(folder.path()), options.unwrap());
    let pipeline = Pipeline::start("lake", sink, Arc::clone(&logs), quick());
    let has_error = |state: SinkState, text: &str| {
        let SinkStatus {
            state: now,
            last_error,
            ..
        } = pipeline.status();
        now == state && last_error.is_some_and(|error| error.contains(text))
    };
    until(|| has_error(SinkState::Blocked, "SignatureDoesNotMatch")).await;
    std::fs::write(&secret, SECRET).unwrap();
    until(|| has_error(SinkState::Blocked, "NoSuchBucket: The specified bucket")).await;
    assert_eq!(pipeline.cursor("s"), 0, "the cursor stays");
    server.create_bucket("fleet");
    until(|| events(&server).len() == 400).await;
    // Also if the error comes while no event does: the last events are in the spool then.
    logs.grow("s", 5);
    until(|| pipeline.cursor("s") == 405).await;
    server.set_full(true);
    logs.grow("s", 5);
    until(|| {
        has_error(
            SinkState::Retrying,
            "507 Insufficient Storage: XMinioStorageFull",
        )
    })
    .await;
    server.set_full(false);
    until(|| events(&server).len() == 410).await;
    until(|| pipeline.status().state == SinkState::Running).await;
    pipeline.stop().await;
}

#[tokio::test]
async fn a_test_writes_and_deletes_an_object() {
    let folder = tempfile::tempdir().unwrap();
    let server = S3Server::start(&folder.path().join("objects"));
    let sink = sink(folder.path(), &server);
    let refused = sink.test().await.unwrap_err().to_string();
    assert!(refused.contains("NoSuchBucket"), "{refused}");
    server.create_bucket("fleet");
    let message = sink.test().await.unwrap();
    assert!(message.starts_with("s3://fleet/lake: "), "{message}");
    let requests = server.requests();
    let [.., put, delete] = &requests[..] else {
        panic!("{requests:?}")
    };
    assert_eq!(put, "PUT /fleet/lake/.meridian-test");
    assert_eq!(delete, "DELETE /fleet/lake/.meridian-test");
    assert_eq!(server.objects(FOLDER), [] as [std::path::PathBuf; 0]);
}

#[tokio::test]
async fn a_large_file_goes_in_parts_and_is_read_back_from_a_bucket_and_from_a_folder() {
    let folder = tempfile::tempdir().unwrap();
    let server = S3Server::start(&folder.path().join("objects"));
    server.create_bucket("fleet");
    let [path, local] = ["large", "local"].map(|name| folder.path().join(name));
    let content: Vec<u8> = (0..20_000_000_u32).map(|at| (at / 7) as u8).collect();
    std::fs::write(&path, &content).unwrap();
    std::fs::create_dir(&local).unwrap();
    let bucket = Folder::in_bucket(&BucketOptions::new(keys(&server)).unwrap());
    for place in [bucket.unwrap(), Folder::on_disk(&local).unwrap()] {
        let one = place.within("one");
        one.put_file("large", &path).await.unwrap();
        one.put("small", "content".into()).await.unwrap();
        let (mut large, mut small) = (Vec::new(), Vec::new());
        assert!(one.read("large", &mut large).await.unwrap());
        assert!(one.read("small", &mut small).await.unwrap());
        assert!(large == content && small == b"content");
        assert!(!one.read("missing", &mut small).await.unwrap());
        assert!(one.has("large").await.unwrap() && !one.has("missing").await.unwrap());
        assert_eq!(place.folders().await.unwrap(), ["one"]);
        assert_eq!(one.get("small").await.unwrap().unwrap(), "content");
        assert_eq!(one.get("missing").await.unwrap(), None);
        let mut objects = place.objects().await.unwrap();
        objects.sort_by_key(|object| object.bytes);
        let listed = objects.iter().map(|object| (&*object.name, object.bytes));
        assert!(listed.eq([("one/small", 7), ("one/large", 20_000_000)]));
        for object in ["small", "large", "missing"] {
            one.delete(object).await.unwrap();
        }
        assert!(place.objects().await.unwrap().is_empty());
    }
    let requests = server.requests();
    let requests = requests.iter();
    let parts = requests.filter(|of| of.starts_with("PUT /fleet/lake/one/large"));
    assert_eq!(parts.count(), 3);
}

#[tokio::test]
async fn uploads_have_checksums_if_and_only_if_the_bucket_has_object_lock() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("large");
    std::fs::write(&path, vec![7; 9 << 20]).unwrap();
    for is_locked in [true, false] {
        let server = S3Server::start(&folder.path().join(format!("objects-{is_locked}")));
        server.create_bucket("fleet");
        server.set_locked(is_locked);
        if !is_locked {
            server.refuse_checksums();
        }
        let open = || Folder::in_bucket(&BucketOptions::new(keys(&server)).unwrap()).unwrap();
        open().put_file("large", &path).await.unwrap();
        open().put("small", "content".into()).await.unwrap();
        let objects = open().objects().await.unwrap();
        let bytes: u64 = objects.iter().map(|object| object.bytes).sum();
        assert_eq!(bytes, (9 << 20) + 7);
        let tested = sink(folder.path(), &server).test().await.unwrap();
        assert_eq!(tested.contains("object lock"), is_locked, "{tested}");
    }
}

/// The server answers by the headers, and closes the connection while the body is being sent.
#[tokio::test]
async fn the_refusal_of_a_large_upload_is_not_taken_for_a_broken_connection() {
    let folder = tempfile::tempdir().unwrap();
    let server = S3Server::start(folder.path());
    let bucket = Folder::in_bucket(&BucketOptions::new(keys(&server)).unwrap()).unwrap();
    for upload in 1..=20 {
        let refused = bucket.put("large", vec![7; 8 << 20].into()).await;
        let refused = refused.unwrap_err().to_string();
        assert!(refused.contains("NoSuchBucket"), "{refused}");
        assert_eq!(server.requests().len(), upload, "a request was repeated");
    }
}

#[tokio::test]
async fn the_token_of_a_temporary_key_is_read_from_its_file_for_each_upload() {
    let folder = tempfile::tempdir().unwrap();
    let server = S3Server::start(&folder.path().join("objects"));
    server.create_bucket("fleet");
    let file = folder.path().join("token");
    let options = BucketOptions::new(BucketKeys {
        session_token_file: Some(file.clone()),
        ..keys(&server)
    });
    let options = options.unwrap();
    for token in ["first", "second"] {
        server.require_token(token);
        std::fs::write(&file, format!("{token}\n")).unwrap();
        let bucket = Folder::in_bucket(&options).unwrap();
        bucket.put(token, "content".into()).await.unwrap();
    }
    assert_eq!(server.objects(FOLDER).len(), 2);
}
