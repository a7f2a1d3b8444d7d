//! Many Raft groups on one node: one store, one writer, one flush for all of them.
//!
//! `propose ─► **log** (flushed) ─► apply ─► reply`. A command is opaque bytes: this crate knows no
//! MQTT and no geography. openraft provides the consensus, and none of its types leave this crate.
//! The format on disk is our own (`meridian.raft.v1`).
//!
//! Each node has one [`Transport`], which carries the messages of all groups and those of the
//! application.
#![forbid(unsafe_code)]

mod backup;
mod cluster_id;
mod codec;
mod damage;
mod directory_lock;
mod fingerprint;
mod first_election;
mod flush_times;
mod forks;
#[doc(hidden)]
pub mod fuzzing;
mod group;
mod log_copy;
mod log_store;
mod long_work;
mod lost_directory;
mod machine;
mod members;
mod network;
mod open_checks;
mod ownership;
mod reclaim;
mod recovery;
mod rpc_handler;
mod snapshot;
mod space;
pub mod stand_in;
mod state_machine;
mod status;
mod storage;
mod stored_states;
mod succession;
#[cfg(test)]
mod suite;
mod term_starts;
mod transport;
mod versions;
mod watermark;
mod writer;

pub use backup::{Replay, Restoration, export};
pub use cluster_id::{ClusterId, NamedCluster};
pub use directory_lock::wait_until_free;
pub use fingerprint::{Fingerprint, FingerprintOf};
pub use flush_times::FlushTimes;
pub use group::{AnyGroup, Group, GroupInit, GroupOptions, OpenGroupError, ProposeError};
pub use log_copy::{LogCopy, LogPart, last_applied};
pub use long_work::{long_copy, long_work};
pub use members::MembersProgress;
pub use recovery::{StoppedGroup, recover_as_only_member, stopped_groups};
pub use snapshot::ExportCheck;
pub use space::{Measure, Space, SpaceLevel, Volume};
pub use state_machine::{Committed, StateMachine};
pub use status::GroupStatus;
pub use storage::{OpenError, StateReader, StateWrites, Storage, StorageOptions, all_closed};
pub use stored_states::{StoredStates, is_of_4864ffe};
pub use succession::{Lineage, Successor};
pub use term_starts::Fork;
pub use transport::{
    BindError, CertificateFault, DIALLED_ITSELF, ExpectedBy, Handler, PeerStatus, RequestError,
    TlsError, Transport, TransportOptions, TransportTls, pem_mistake,
};
pub use versions::{READ as NEWEST_VERSION, Versions};
