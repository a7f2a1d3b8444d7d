//! Reads TOML by key, with the environment over it: units, ranges, and every mistake with its
//! place.
//!
//! Exactly one call of [`Reader`] reads each key. A key that was not read at the end is reported as
//! a mistake, together with the most similar key. This crate knows no key itself:
//! `broker/config/src` asks for them.
#![forbid(unsafe_code)]

mod reader;
pub mod units;

pub use reader::{
    Kind, Mistake, Reader, environment, parse_table, region_mistake, toml_mistake,
    unusual_character,
};
