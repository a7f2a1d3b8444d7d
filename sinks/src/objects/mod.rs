//! Storage of whole files, for Parquet files and for backups: an S3-compatible server, or a folder
//! of this machine.
//!
//! `bytes ─► **objects** ─► signed request ─► stream ─► bucket`. The crate `object_store` knows the
//! protocol. It sends its requests over the connections of this crate, so certificates and
//! forbidden addresses are the same as for the sinks, and no second HTTP client is compiled.
//! Credentials come from the operator only: no request goes to an instance metadata service.

mod client;
mod early_answer;
mod failure;
mod folder;
mod options;

pub use folder::{Folder, StoredObject};
pub use options::{BucketKeys, BucketOptions};
