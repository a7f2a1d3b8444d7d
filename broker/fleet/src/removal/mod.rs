//! Removes all that belongs to a user, a device or a tenant.
//!
//! `accounts, devices ─► records, sessions, events ─► scrub`. `records.rs` names the owner of each
//! kind of record. Each step can be repeated.

mod accounts;
mod devices;
mod error;
mod events;
mod file_users;
mod notices;
mod records;
mod scrub;
mod scrub_plan;
mod sessions;
mod tenant;
mod topics;

use std::sync::Arc;

pub use accounts::change_accounts;
pub use devices::{catch_up, erase_device, erase_devices};
pub use error::RemovalError;
use meridian_node::node::Node;
pub use scrub_plan::{ScrubStatus, request_scrub, scrub_status};

use crate::push::BrowserUpkeep;

/// Completes removals and scrubs the files of this node, until the node stops.
pub fn start(node: &Arc<Node>) {
    node.start_duty(accounts::RemovalCompletion::new(node));
    node.start_duty(BrowserUpkeep(Arc::clone(node)));
    node.spawn(BrowserUpkeep::follow_own_file(Arc::clone(node)));
    node.shards
        .questions
        .register(file_users::UsersInFile(Arc::downgrade(node)));
    node.spawn(file_users::follow(Arc::clone(node)));
    node.start_duty(scrub::ScrubStart(Arc::clone(node)));
    node.spawn(scrub::follow(Arc::clone(node)));
}
