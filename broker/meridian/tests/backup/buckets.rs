//! Buckets with Object Lock, temporary access keys, and passing errors of S3.

use std::fs::File;
use std::time::SystemTime;

use super::*;

pub(super) fn bucket(folder: &Path) -> (S3Server, String) {
    let server = S3Server::start(folder);
    server.create_bucket("fleet");
    let url = server.url();
    (server, url)
}

#[test]
fn a_bucket_with_object_lock_takes_backups_and_keeps_old_data_until_the_lock_ends() {
    let node = Broker::start("");
    let folder = tempfile::tempdir().unwrap();
    let (server, url) = bucket(folder.path());
    server.set_locked(true);
    let place = ["s3://fleet/b", "--endpoint", &url];
    succeeds(create(&node, &place));
    let unneeded = folder.path().join("fleet/b/chunks/interrupted/0a");
    std::fs::create_dir_all(unneeded.parent().unwrap()).unwrap();
    let long_ago = SystemTime::now() - Duration::from_secs(9 * 86_400);
    let file = File::create(&unneeded).unwrap();
    file.set_modified(long_ago).unwrap();
    let cluster = listed(&place)[0]["cluster_id"].clone();
    let prune = [
        &["prune", "--cluster", cluster.as_str().unwrap()],
        &place[..],
    ]
    .concat();

    let output = succeeds(backup(&prune));
    assert!(output.contains("protected by object lock"), "{output}");
    assert!(unneeded.exists());
    succeeds(backup(&[&["verify"][..], &place].concat()));
    server.set_locked(false);
    let output = succeeds(backup(&prune));
    assert!(output.contains("1 backup deleted"), "{output}");
    assert!(!unneeded.exists() && listed(&place).is_empty());
}

#[test]
fn a_stalled_upload_is_repeated() {
    let node = Broker::start("");
    let folder = tempfile::tempdir().unwrap();
    let (server, url) = bucket(folder.path());
    server.stall_uploads(4);
    let place = ["s3://fleet/b", "--endpoint", &url];
    succeeds(create(&node, &place));
    succeeds(backup(&[&["verify"][..], &place].concat()));
}

#[test]
fn the_token_of_a_temporary_key_comes_from_the_configuration_or_from_the_environment() {
    let folder = tempfile::tempdir().unwrap();
    let (server, url) = bucket(folder.path());
    server.require_token("IQoJb3");
    let keys = format!(
        "endpoint = {url:?}\naccess_key_id = {:?}\nsecret_access_key = {:?}\n\
         session_token = \"IQoJb3\"",
        s3::KEY_ID,
        s3::SECRET
    );
    let node = Broker::start(&section(Path::new("s3://fleet/b"), &keys));
    let name = scheduled_after(&node, "");
    for token in ["IQoJb3", ""] {
        let done = Command::new(env!("CARGO_BIN_EXE_meridian"))
            .args(["backup", "list", "s3://fleet/b", "--endpoint", &url])
            .env("AWS_ACCESS_KEY_ID", s3::KEY_ID)
            .env("AWS_SECRET_ACCESS_KEY", s3::SECRET)
            .env("AWS_SESSION_TOKEN", token)
            .output()
            .unwrap();
        let is_listed = String::from_utf8_lossy(&done.stdout).contains(&name);
        assert_eq!(is_listed, !token.is_empty(), "{done:?}");
    }
}

#[test]
fn a_command_without_a_folder_names_the_configuration_too() {
    let (is_done, output) = backup(&["create"]);
    assert!(!is_done && output.contains("FOLDER|--config"), "{output}");
}
