//! A whole cluster in one thread, from one seed: nodes, clients, and faults.
//!
//! The brokers and their Raft are the real ones, from the bytes of a connection to `apply`. The
//! layers below them (disks, the network between nodes, clocks, tasks) are models.
//! `docs/internals/simulation.md` lists the real parts and the models, and shows how to run more
//! seeds.
//!
//! - `sim`: time, tasks and random choices. `network`: messages between nodes. `stream`:
//!   connections of clients. `raft`: the data of a group on all nodes, and their disks. `cluster`:
//!   the nodes. `layout`: their roles, and the regions. `newcomer`: a node without its data.
//! - `clients`: models of clients. `workload`: the clients and operators of a run. `faults`: faults
//!   and their times. `history`: the observations of the clients. `run`: one run from its seed to
//!   its result. `search`: many runs. `log_lines`: the logs of the brokers.
//! - `invariants`: the properties that must hold, one file each. `defect`: planted defects, which
//!   prove that the simulation finds defects.
#![forbid(unsafe_code)]

pub mod clients;
pub mod cluster;
pub mod defect;
pub mod faults;
pub mod history;
pub mod invariants;
pub mod layout;
pub mod log_lines;
pub mod network;
mod newcomer;
pub mod raft;
pub mod run;
pub mod search;
pub mod sim;
pub mod stream;
mod workload;

pub use run::Outcome;
