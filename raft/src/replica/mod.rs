//! The parts of one replica that openraft uses: its log, its state machine and its messages.
//!
//! `group ─► openraft ─► **replica** ─► storage, transport`.

pub(crate) mod backend;
pub(crate) mod fingerprint;
pub(crate) mod first_election;
pub(crate) mod forks;
pub(crate) mod log_copy;
pub(crate) mod log_store;
pub(crate) mod machine;
pub(crate) mod members;
pub(crate) mod network;
pub(crate) mod purge;
pub(crate) mod rpc_handler;
mod section_copy;
pub(crate) mod shared_machine;
pub(crate) mod snapshot;
pub(crate) mod stand_in;
pub(crate) mod status;
#[cfg(test)]
mod suite;
pub(crate) mod term_starts;
pub(crate) mod tombstone;
