//! The routes of tenants: customers that see only their own regions, users and fences.
//!
//! `request ─► routes ─► change ─► accounts::store ─► meta group ─► all nodes`.

mod change;
mod device_keys;
pub(crate) mod routes;
pub(crate) mod usage;
