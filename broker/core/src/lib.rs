//! The path of a message inside a node, without sockets.
//!
//! `router ─► tracking ─► shards (the log) ─► delivery ─► session`. It never turns back.

// Most public fields are handles whose type says all, so a comment could only repeat their name.
#![allow(missing_docs)]

pub mod accounts;
pub mod agreed;
pub mod areas;
pub mod bridge_state;
pub mod broker;
pub mod call;
pub mod command_receipts;
pub mod condition_check;
pub mod dead_letters;
pub mod decision;
pub mod delivery;
pub mod geo;
pub mod goodbyes;
pub mod history;
pub mod limits;
mod offset;
pub mod peers;
pub mod references;
pub mod replicas;
pub mod rights_rechecks;
pub mod router;
pub mod session;
pub mod severity;
pub mod shards;
pub mod spans;
pub mod sys;
pub mod tenant_usage;
pub mod tenants;
pub mod tick_poller;
pub mod tracking;
pub mod vehicles;
