//! The tests of Raft groups on real stores. They are one program, so that RocksDB is linked only
//! once.

mod backup;
mod cluster;
mod members;
mod one_voter;
mod returning;
mod set_back;
mod snapshots;
mod space;
mod support;
mod transport;
