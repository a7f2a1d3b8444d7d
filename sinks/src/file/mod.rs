//! Events in rotated files: newline-delimited JSON, or Parquet, which can also be uploaded to a
//! bucket. A kill of the process loses, tears or duplicates no event.

mod blocking;
mod bucket;
mod changes;
mod checkpoint;
mod open;
mod options;
mod parquet;
mod sink;
mod spool;

pub use bucket::BucketSink;
pub use options::{FileFormat, FileOptions};
pub use sink::FileSink;
