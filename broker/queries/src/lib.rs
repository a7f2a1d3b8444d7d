//! Reads devices, positions and the history of all shards, on any node.
//!
//! `API, fleet ─► **queries** ─► a replica of each shard`. The replica is that of this node if
//! there is one. Nothing here knows HTTP.
//!
//! Each public read takes a [`Scope`](meridian_auth::Scope), and returns only the data that the
//! scope covers. The few exceptions serve the cluster's own work, and `broker/api/clippy.toml`
//! keeps them from handlers.

// Most public fields have a name and a type that say all, and the comment of a field of a schema
// becomes a part of the OpenAPI document.
#![allow(missing_docs)]

pub mod changed_devices;
pub mod covered;
pub mod device_in_region;
pub mod device_keys;
pub mod device_list;
pub mod device_states;
pub mod explanation;
mod failure;
pub mod fences;
pub mod forget_feeds;
pub mod forget_search;
pub mod gaps;
pub mod history;
pub mod job_ids;
pub mod last_position;
pub mod live_events;
pub mod located;
pub mod questions;
mod region_moves;
pub mod selected_keys;
pub mod topics;
pub mod trips;

use std::sync::Arc;

use meridian_node::node::Node;
use meridian_proto::cluster::v1;

use crate::questions::register;

/// Lets this node answer the queries of other nodes.
pub fn answer_other_nodes(node: &Arc<Node>) {
    register::<v1::AreaPositionsQuery>(node);
    register::<v1::DeviceInRegionQuery>(node);
    register::<v1::DeviceListQuery>(node);
    register::<v1::DevicesByKeyQuery>(node);
    register::<v1::ForgottenEventsQuery>(node);
    register::<v1::ForgottenQueuesQuery>(node);
    register::<v1::ForgottenFeedsQuery>(node);
    register::<v1::ForgottenRowsQuery>(node);
    register::<v1::ForgottenStatesQuery>(node);
    register::<v1::JobIdsQuery>(node);
    register::<v1::KeyPrefixesQuery>(node);
    register::<v1::NearestPositionsQuery>(node);
    register::<v1::PastVisitorsQuery>(node);
    register::<v1::RetainedListQuery>(node);
}
