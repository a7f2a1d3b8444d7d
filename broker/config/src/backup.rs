//! `[backup]`: the backups that the cluster makes by itself.

use std::path::Path;

use meridian_settings::{Reader, units};
use meridian_sinks::objects::{BucketKeys, BucketOptions};

use super::{DAY, SECOND};
use meridian_node::backup::{KEEP_MIN, Place, ScheduleOptions};

/// Reads `[backup]`:
///
/// - `path`: folder for the backups that the leader of the group `meta` makes:
///   `s3://BUCKET/FOLDER`, or a folder that all nodes have mounted. The same on all nodes. Default
///   none: no backups are scheduled.
/// - `every`: time from one backup to the next one. Default 1d.
/// - `keep`: how long backups are kept. The newest one stays, however old it is. Default 30d.
/// - `log_every`: how often each node sends the new entries of the shards that it leads to the same
///   folder, or `off`. The loss of all nodes costs up to twice this time. Default 5s.
/// - `key_file`: file with the key that encrypts the backups, 64 hexadecimal digits. Default none:
///   they are readable.
/// - `endpoint`: URL of the S3-compatible server. Default: Amazon's server of the region.
/// - `s3_region`: region of the bucket. Default `us-east-1`.
/// - `access_key_id`: id of the access key for the bucket.
/// - `secret_access_key`, `secret_access_key_file`: the secret, or a file with it.
/// - `session_token`, `session_token_file`: the third part of a temporary access key, or a file
///   with it. Default none.
/// - `ca`: PEM file of the authorities to trust instead of the system's.
/// - `allow_cleartext`: allow `http://` to another machine. Default false.
pub(super) fn read(reader: &mut Reader, base: &Path) -> Option<ScheduleOptions> {
    let is_bucket = reader
        .peek("backup.path")
        .is_some_and(|path| path.starts_with("s3://"));
    let has_section = reader.has_section("backup");
    let folder = match is_bucket {
        true => None,
        false => reader.path("backup.path", base),
    };
    let keys = BucketKeys {
        path: match is_bucket {
            true => reader.text("backup.path").unwrap_or_default(),
            false => String::new(),
        },
        ..read_bucket_keys(reader, base)
    };
    let every = reader.measured("backup.every", &units::DURATION, SECOND..=30 * DAY);
    let keep = reader.measured("backup.keep", &units::DURATION, KEEP_MIN..=3650 * DAY);
    let log_every = reader.measured_or_off(
        "backup.log_every",
        &units::DURATION,
        SECOND..=300 * SECOND,
        Some(5 * SECOND),
    );
    let key_file = reader.path("backup.key_file", base);
    let place = if is_bucket {
        match BucketOptions::new(keys) {
            Ok(options) => Place::Bucket(Box::new(options)),
            Err((key, detail)) => {
                reader.mistake(&format!("backup.{key}"), detail);
                return None;
            }
        }
    } else if let Some(folder) = folder {
        if keys.endpoint.is_some() {
            let detail = "is for buckets only: begin backup.path with s3://, or remove this key";
            reader.mistake("backup.endpoint", detail.to_owned());
        }
        Place::Disk(folder)
    } else {
        if has_section && !reader.has_mistake("backup.path") {
            let detail =
                "is missing: write s3://BUCKET/FOLDER, or a folder that all nodes have mounted";
            reader.mistake("backup.path", detail.to_owned());
        }
        return None;
    };
    Some(ScheduleOptions {
        place,
        every: every.unwrap_or(DAY),
        keep: keep.unwrap_or(30 * DAY),
        key_file,
        log_every,
    })
}

/// Reads how to open the bucket of the backups, without its path.
pub fn read_bucket_keys(reader: &mut Reader, base: &Path) -> BucketKeys {
    BucketKeys {
        path: String::new(),
        endpoint: reader.text("backup.endpoint"),
        s3_region: reader.text("backup.s3_region"),
        access_key_id: reader.text("backup.access_key_id"),
        secret_access_key: reader.text("backup.secret_access_key"),
        secret_access_key_file: reader.path("backup.secret_access_key_file", base),
        session_token: reader.text("backup.session_token"),
        session_token_file: reader.path("backup.session_token_file", base),
        ca: reader.path("backup.ca", base),
        allow_cleartext: reader.boolean("backup.allow_cleartext", false),
    }
}
