//! Reads TOML by key, with the environment over it: units, ranges, and every mistake with its
//! place.
//!
//! Exactly one call of [`SettingsReader`] reads each key. A key that was not read at the end is
//! reported as a mistake, together with the most similar key. This crate knows no key itself: other
//! crates define theirs with [`keys!`].
#![forbid(unsafe_code)]

mod key;
mod reader;
pub mod units;

pub use key::Key;
pub use reader::{
    KeyDescription, Mistake, SettingsReader, ValueKind, environment, parse_table, region_mistake,
    toml_mistake, unusual_character,
};
