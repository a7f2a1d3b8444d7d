//! Translates the files of other products into users, access rules, vehicles and fences.
//!
//! `files ─► **plan and report** ─► HTTP API`. This crate opens no file and no socket.
//!
//! A permission that cannot be expressed is narrowed or left out, and such a prohibition is
//! widened. The report names each case, and each right that grows nevertheless. No report and no
//! error quotes a password or a hash.
#![forbid(unsafe_code)]

mod audience;
mod aws_iot;
mod cluster;
mod emqx;
mod mosquitto;
mod order;
mod password_file;
mod plan;
mod report;
mod rules;
mod source;
mod topics;
mod traccar;
mod vehicles;
mod vernemq;

pub use aws_iot::import_aws_iot;
pub use cluster::TargetCluster;
pub use emqx::{EMQX_BAN_TABLES, EmqxFiles, EmqxHashing, import_emqx};
pub use mosquitto::{MosquittoConfig, import_mosquitto};
pub use plan::{ImportPlan, ImportedSecret, ImportedUser};
pub use report::{FindingKind, ImportFinding, ImportReport};
pub use rules::ImportedRule;
pub use source::SourceFile;
pub use traccar::{TraccarFiles, import_traccar};
pub use vehicles::VehicleTable;
pub use vernemq::import_vernemq;
