//! The forms in which events and messages leave the broker. Pure code.
//!
//! `event ─► columns ─► json, tables ─► subscribers, sinks`. [`columns`] describes each event once,
//! and the other forms follow from that description.

pub mod columns;
pub mod json;
mod payload;
pub mod tables;
mod topics;

pub use topics::TopicSelector;
