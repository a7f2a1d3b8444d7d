//! Many Raft groups on one node: one store, one writer, one flush for all of them.
//!
//! `propose ─► **log** (flushed) ─► apply ─► reply`. A command is opaque bytes: this crate knows no
//! MQTT and no geography. openraft provides the consensus, and none of its types leave this crate.
//! The format on disk is our own (`meridian.raft.v1`).
//!
//! Each node has one [`Transport`], which carries the messages of all groups and those of the
//! application.
//!
//! Layers, from the top: `offline`, `group`, `replica`, `storage` and `transport`, `database`,
//! `log_files`.
#![forbid(unsafe_code)]

mod attachment;
mod codec;
mod database;
mod exit;
#[doc(hidden)]
pub mod fuzzing;
mod group;
mod log_files;
mod long_work;
mod offline;
mod priority;
mod propose_error;
mod random;
mod replica;
mod runtime;
pub mod stand_in;
mod state_machine;
mod storage;
mod stored_log;
mod transport;
mod versions;
mod watermark;

pub use attachment::Attachment;
pub use database::cluster_id::{ClusterId, NamedCluster};
pub use database::directory_lock::wait_until_free;
pub use database::flush_times::FlushTimes;
pub use database::sections::Section;
pub use database::space::{Measure, Space, SpaceLevel, Volume};
pub use database::succession::{Lineage, Successor};
pub use database::unsaved_rows::UnsavedRows;
pub use database::{OpenError, all_closed};
pub use exit::exit_at_once;
pub use group::{AnyGroup, DropError, Group, GroupOptions, OpenGroupError, generation_of};
pub use long_work::{background_work, in_place, long_copy, long_work};
pub use offline::backup::{ExportRows, LogReplay, Restoration, StoreMoment, export};
pub use offline::recovery::{StoppedGroup, lacking_groups, recover_as_only_member, stopped_groups};
pub use offline::stored_states::{StoredStates, is_of_release_0_1, stored_version};
pub use propose_error::ProposeError;
pub use replica::fingerprint::{Fingerprint, FingerprintOf};
pub use replica::log_copy::{LogCopy, LogPart, last_applied};
pub use replica::members::MembersProgress;
pub use replica::snapshot::ExportCheck;
pub use replica::status::GroupStatus;
pub use replica::term_starts::Fork;
pub use state_machine::{Committed, StateMachine};
pub use storage::{GroupInit, ScrubError, StateReader, StateWrites, Storage, StorageOptions};
pub use transport::{
    BindError, CertificateFault, DIALLED_ITSELF, ExpectedBy, Handler, NodeTlsError, PeerStatus,
    RequestError, Transport, TransportOptions, TransportTls, pem_mistake,
};
pub use versions::{READ as NEWEST_VERSION, Versions};
