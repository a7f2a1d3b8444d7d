//! Events as rows in PostgreSQL, with hypertables if TimescaleDB is installed.
//!
//! `pipeline ─► **timescale** ─► one transaction: cursor, COPY, INSERT … ON CONFLICT DO NOTHING`.
//! The cursor is a row in the same database. The transaction that inserts the events also moves the
//! cursor, and only from its last known value. Each event is therefore stored exactly once, even
//! after a crash on either side, or with a second writer under the same sink name.

mod additions;
mod connection;
mod corrections;
mod extensions;
mod failure;
mod figures;
mod options;
mod rows;
mod schema;
mod sink;
mod tls;
mod trial;
mod write;

pub use options::TimescaleOptions;
pub use sink::TimescaleSink;
