//! Schemas: positions, alerts and events, log entries, messages between nodes. No logic. And
//! [`NodeId`], the type of the node numbers in them, which all crates can use.
//!
//! `scripts/generate-proto` writes the code from `proto/schema/`, which documents every message and
//! field. Depends on no other crate of this workspace, so that all of them can depend on it.
#![forbid(unsafe_code)]
#![allow(
    missing_docs,
    clippy::doc_markdown,
    clippy::large_enum_variant,
    reason = "generated; the schema documents it"
)]

mod node_id;

pub use node_id::NodeId;

/// Positions and alerts, as devices send them and as consumers read them.
pub mod v1 {
    include!("../generated/meridian.v1.rs");
}

/// The format in which a sink sends events to a receiver outside the cluster.
pub mod sink {
    /// Version 1 of the messages.
    pub mod v1 {
        include!("../generated/meridian.sink.v1.rs");
    }
}

/// Contents of a shard's Raft log, event log and state.
pub mod log {
    /// Version 1 of the formats.
    pub mod v1 {
        include!("../generated/meridian.log.v1.rs");
    }
}

/// The Raft log of a group on disk.
pub mod raft {
    /// Version 1 of the format.
    pub mod v1 {
        include!("../generated/meridian.raft.v1.rs");
    }
}

/// Messages between the brokers of a cluster.
pub mod cluster {
    /// Version 1 of the messages.
    pub mod v1 {
        include!("../generated/meridian.cluster.v1.rs");
    }
}
