//! The state of a group is exported while the group goes on, and a new cluster begins with it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use meridian_proto::NodeId;
use meridian_raft::{
    ExportCheck, GroupInit, OpenError, Restoration, Storage, export, recover_as_only_member,
    wait_until_free,
};
use tokio::task::spawn_blocking;

use crate::support::{Cluster, GROUP, store_options};

/// Fills the data directory of node 1 with the state in `file`.
async fn restore(path: PathBuf, file: PathBuf) {
    let added = spawn_blocking(move || {
        let restoration = Restoration::begin(&path, 0).expect("the directory is empty");
        restoration.add(GROUP, &file).expect("the file is whole");
        restoration
    });
    let restoration = added.await.expect("no panic");
    let own = (NodeId(1), "127.0.0.1:1");
    let alone = recover_as_only_member(restoration.storage(), own, &BTreeMap::new()).await;
    alone.expect("written");
    let finished = spawn_blocking(move || restoration.finish()).await;
    finished.expect("no panic").expect("on disk");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_begins_with_the_state_of_one_moment() {
    let mut cluster = Cluster::start(3).await;
    for number in 0..50 {
        cluster.propose(&format!("before/{number}")).await;
    }
    let before = cluster.agreed().await;
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("state");
    let follower = cluster.leader().await % 3 + 1;
    let (storage, out) = (cluster.nodes[&follower].storage.clone(), file.clone());
    let writing = async {
        for number in 0..200 {
            cluster.propose(&format!("meanwhile/{number}")).await;
        }
    };
    let exporting = spawn_blocking(move || {
        std::thread::sleep(Duration::from_millis(100));
        export(&storage, &[GROUP.to_owned()], |_| File::create(&out))
    });
    let ((), exported) = tokio::join!(writing, exporting);
    exported.expect("no panic").expect("written");
    let all = cluster.agreed().await;
    for id in 1..=3 {
        cluster.kill(id).await;
    }

    let data = tempfile::tempdir().expect("a folder");
    restore(data.path().to_owned(), file).await;
    cluster.folders.insert(1, data);
    cluster.open(1, GroupInit::Bootstrap).await;
    let restored = cluster.agreed().await;
    assert!(restored.starts_with(&before));
    assert!(all.starts_with(&restored), "in order and without gaps");
    cluster.propose("after").await;
    for id in [2, 3] {
        cluster.add(id, GroupInit::Join).await;
    }
    cluster.become_members(&[1, 2, 3]).await;
    assert_eq!(cluster.agreed().await.len(), restored.len() + 1);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_replicas_have_the_fingerprint_of_the_exported_moment() {
    let mut cluster = Cluster::start(1).await;
    for number in 0..20 {
        cluster.propose(&format!("before/{number}")).await;
    }
    let exported = cluster.fingerprints().await.remove(&1).expect("it runs");
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("state");
    let storage = &cluster.nodes[&1].storage;
    export(storage, &[GROUP.to_owned()], |_| File::create(&file)).expect("written");
    cluster.propose("after").await;
    cluster.kill(1).await;

    let data = tempfile::tempdir().expect("a folder");
    restore(data.path().to_owned(), file).await;
    cluster.folders.insert(1, data);
    cluster.open(1, GroupInit::Bootstrap).await;
    cluster.add(2, GroupInit::Join).await;
    cluster.become_members(&[1, 2]).await;
    let restored = cluster.fingerprints().await;
    assert_eq!(restored.len(), 2);
    assert!(restored.values().all(|replica| *replica == exported));
    cluster.shutdown().await;
}

/// Checks an export, which arrives in small pieces.
fn is_whole(bytes: &[u8]) -> bool {
    let mut check = ExportCheck::default();
    bytes.chunks(3).for_each(|piece| check.add(piece));
    check.is_whole()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_file_is_found_and_leaves_the_directory_empty() {
    let cluster = Cluster::start(1).await;
    cluster.propose("a command").await;
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("state");
    let storage = &cluster.nodes[&1].storage;
    export(storage, &[GROUP.to_owned()], |_| File::create(&file)).expect("written");
    cluster.shutdown().await;
    let mut bytes = fs::read(&file).expect("readable");
    assert!(is_whole(&bytes) && !is_whole(&bytes[1..]) && !is_whole(&[]));
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    assert!(!is_whole(&bytes));
    fs::write(&file, bytes).expect("written");
    let data = folder.path().join("data");
    let added = spawn_blocking(move || {
        let restoration = Restoration::begin(&data, 0).expect("the directory is new");
        restoration.add(GROUP, &file).expect_err("damaged");
        drop(restoration);
        open(&data)
            .expect("the directory is empty")
            .has_group(GROUP)
    });
    assert!(!added.await.expect("no panic").expect("readable"));
}

fn open(path: &Path) -> Result<Storage, OpenError> {
    wait_until_free(path, Duration::from_secs(10)).expect("closed");
    Storage::open(path, store_options())
}

#[test]
fn only_an_empty_directory_is_filled_and_no_node_opens_a_half_full_one() {
    let folder = tempfile::tempdir().expect("a folder");
    let [used, new] = ["used", "new"].map(|name| folder.path().join(name));
    fs::create_dir(&used).expect("made");
    drop(open(&used).expect("new"));
    wait_until_free(&used, Duration::from_secs(10)).expect("closed");
    let refused = Restoration::begin(&used, 0).err();
    assert!(
        matches!(refused, Some(OpenError::NotEmpty { .. })),
        "{refused:?}"
    );
    drop(open(&used).expect("unchanged"));

    // The remains of a restoration that was killed.
    fs::create_dir(&new).expect("made");
    for name in ["restore-unfinished", "CURRENT"] {
        fs::write(new.join(name), b"").expect("written");
    }
    let refused = open(&new).err();
    assert!(
        matches!(refused, Some(OpenError::Unfinished { .. })),
        "{refused:?}"
    );
    let repeated = Restoration::begin(&new, 0).expect("begins again");
    repeated.finish().expect("on disk");
    open(&new).expect("complete");
}
