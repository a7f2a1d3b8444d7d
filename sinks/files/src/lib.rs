//! Files that sinks write. All functions block on the disk.

pub mod access;
pub mod dead_letters;
pub mod durable;
