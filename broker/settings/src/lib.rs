//! Reads TOML by key, with the environment over it: units, ranges, and every mistake with its
//! place.
//!
//! Exactly one call of [`SettingsReader`] reads each key. A key that was not read at the end is
//! reported as a mistake, together with the most similar key. This crate knows no key itself: other
//! crates define theirs with [`keys!`].
#![forbid(unsafe_code)]

mod key;
mod mistake;
mod reader;
mod region_names;
mod toml_text;
pub mod units;

pub use key::Key;
pub use mistake::Mistake;
pub use reader::{KeyDescription, SettingsReader, ValueKind, environment};
pub use region_names::{region_mistake, unusual_character};
pub use toml_text::{parse_table, toml_mistake};
