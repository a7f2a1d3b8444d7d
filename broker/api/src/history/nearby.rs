//! Finds the devices that may have been near a place, without reading their tracks.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use meridian_gateways::http::HttpProblem;
use meridian_node::node::Node;

use crate::history::stored;

/// The keys of the devices that may have been in one of these boxes in a range of times.
pub(crate) async fn devices_near(
    node: &Node,
    times: RangeInclusive<i64>,
    envelopes: Vec<[f64; 4]>,
) -> Result<BTreeSet<String>, HttpProblem> {
    let mut open = Vec::new();
    // The open periods first: one that is closed meanwhile has its row by then.
    for shard in node.shards.iter() {
        let near = shard
            .state
            .lock()
            .open_devices_near(*times.end(), &envelopes);
        open.extend(near.iter().map(ToString::to_string));
    }
    let closed = stored::read(node, move |history| {
        history.closed_devices_near(times, &envelopes)
    });
    Ok(closed.await?.into_iter().chain(open).collect())
}
