//! The routes of the users, the access rules and the tokens of the cluster.
//!
//! `request ─► users, rules, tokens, imports ─► plan ─► store ─► meta group ─► all nodes`.

pub(crate) mod access;
mod fields;
pub(crate) mod import;
pub(crate) mod limits;
pub(crate) mod plan;
pub(crate) mod rules;
pub(crate) mod store;
pub(crate) mod tokens;
pub(crate) mod user_file;
mod user_list;
pub(crate) mod users;
