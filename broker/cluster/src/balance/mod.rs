//! Spreads the work of the shards over the nodes, and says how the cluster could carry more.
//!
//! `load of the leaders ─► reading ─► layout ─► plan ─► steps ─► the places of shards`, and
//! `layout ─► advice ─► overview ─► operators`. `layout`, `plan` and `advice` are pure.

mod advice;
mod layout;
mod overview;
mod plan;
mod reading;
mod steps;

pub use overview::{ClusterLoad, cluster_load};
pub use steps::run;
