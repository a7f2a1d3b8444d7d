//! `[backup]`: the backups that the cluster makes by itself.

use std::path::PathBuf;
use std::time::Duration;

use meridian_backup::{ArchiveLocation, KEEP_AGE_MIN, ScheduleOptions};
use meridian_settings::units::{DAY, DURATION, SECOND};
use meridian_settings::{Key, SettingsReader, keys};
use meridian_sinks::objects::{BucketKeys, BucketOptions};

use crate::bucket::read_bucket_keys;

keys! {
    /// `[backup]`, as it is written.
    struct BackupKeys {
        /// Folder for the backups that the leader of the group `meta` makes: in a bucket, or one
        /// that all nodes have mounted. The same on all nodes. Without it, no backups are
        /// scheduled.
        path: Option<PathBuf> = Key::new("path, or `s3://BUCKET/FOLDER`", read_backup_path),
        /// Time from one backup to the next one.
        every: Duration = Key::measured(&DURATION, SECOND..=30 * DAY).or("1d"),
        /// How long backups are kept. The newest one stays, however old it is.
        keep: Duration = Key::measured(&DURATION, KEEP_AGE_MIN..=3650 * DAY).or("30d"),
        /// How often each node sends the new entries of the shards that it leads to the same
        /// folder. The loss of all nodes costs up to twice this time.
        log_every: Option<Duration> =
            Key::measured_or_off(&DURATION, SECOND..=300 * SECOND).or("5s"),
        /// File with the key that encrypts the backups, 64 hexadecimal digits. Without it, they are
        /// readable.
        key_file: Option<PathBuf> = Key::path(),
        /// How to open the bucket.
        bucket: BucketKeys = Key::composed(read_bucket_keys),
    }
}

/// Reads the folder of the backups. The address of a bucket stays as it is written.
pub fn read_backup_path(reader: &mut SettingsReader, key: &str) -> Option<PathBuf> {
    match reader.peek(key).is_some_and(is_bucket) {
        true => reader.text(key).map(PathBuf::from),
        false => reader.path(key),
    }
}

fn is_bucket(path: &str) -> bool {
    path.starts_with("s3://")
}

pub(super) fn read(reader: &mut SettingsReader) -> Option<ScheduleOptions> {
    let keys = BackupKeys::read(reader, "backup");
    let Some(path) = keys.path else {
        if reader.has_section("backup") && !reader.has_mistake("backup.path") {
            let detail =
                "is missing: write s3://BUCKET/FOLDER, or a folder that all nodes have mounted";
            reader.mistake("backup.path", detail.to_owned());
        }
        return None;
    };
    let place = if let Some(address) = path.to_str().filter(|path| is_bucket(path)) {
        let bucket = BucketOptions::new(BucketKeys {
            path: address.to_owned(),
            ..keys.bucket
        });
        let wrong = |(key, detail)| reader.mistake(&format!("backup.{key}"), detail);
        ArchiveLocation::Bucket(Box::new(bucket.map_err(wrong).ok()?))
    } else {
        if keys.bucket.endpoint.is_some() {
            let detail = "is for buckets only: begin backup.path with s3://, or remove this key";
            reader.mistake("backup.endpoint", detail.to_owned());
        }
        ArchiveLocation::Disk(path)
    };
    reader.show("backup.path", place.to_string());
    Some(ScheduleOptions {
        place,
        every: keys.every,
        keep: keys.keep,
        key_file: keys.key_file,
        log_every: keys.log_every,
        archive_after: None,
    })
}
