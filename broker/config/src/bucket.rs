//! The keys of a bucket, in `[backup]` and in the section of a sink.

use std::path::PathBuf;

use meridian_settings::{Key, SettingsReader, keys};
use meridian_sinks::objects::{BucketKeys, BucketOptions};

keys! {
    /// The keys besides `path`.
    struct BucketAccessKeys {
        /// The S3-compatible server.
        endpoint: Option<String> =
            Key::new("URL", SettingsReader::text).by_default("Amazon's server of the region"),
        /// Region of the bucket.
        s3_region: String = Key::text().or(BucketOptions::DEFAULT_REGION),
        /// Id of the access key for the bucket.
        access_key_id: Option<String> = Key::hidden("text"),
        /// The secret of the access key.
        secret_access_key: Option<String> = Key::hidden("secret"),
        /// A file with that secret.
        secret_access_key_file: Option<PathBuf> = Key::path(),
        /// The third part of a temporary access key.
        session_token: Option<String> = Key::hidden("secret"),
        /// A file with that token.
        session_token_file: Option<PathBuf> = Key::path(),
        /// PEM; the authorities that are trusted instead of the system's.
        ca: Option<PathBuf> = Key::path(),
        /// Whether `http://` may leave this machine.
        allow_cleartext: bool = Key::boolean().or(false),
    }
}

/// Reads how to open the bucket of `section`, without its path.
pub fn read_bucket_keys(reader: &mut SettingsReader, section: &str) -> BucketKeys {
    let keys = BucketAccessKeys::read(reader, section);
    BucketKeys {
        path: String::new(),
        endpoint: keys.endpoint,
        s3_region: Some(keys.s3_region),
        access_key_id: keys.access_key_id,
        secret_access_key: keys.secret_access_key,
        secret_access_key_file: keys.secret_access_key_file,
        session_token: keys.session_token,
        session_token_file: keys.session_token_file,
        ca: keys.ca,
        allow_cleartext: keys.allow_cleartext,
    }
}
