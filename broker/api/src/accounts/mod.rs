//! The routes of the users, the access rules and the tokens of the cluster.
//!
//! `request ─► users, rules, tokens, import ─► store ─► meta group ─► all nodes`. `rehash` replaces
//! the password hashes of other products.

mod fields;
pub(crate) mod import;
pub(crate) mod rehash;
pub(crate) mod rules;
mod store;
pub(crate) mod tokens;
pub(crate) mod users;
