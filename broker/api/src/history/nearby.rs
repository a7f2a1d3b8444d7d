//! Finds the devices that may have been near a place, without reading their tracks.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use meridian_gateways::http::HttpProblem;
use meridian_node::node::Node;

use crate::history::stored;

/// Devices that are visited while their shard is locked.
const VISITS_MAX: usize = 2000;

/// The keys of the devices that may have been in one of these boxes in a range of times.
pub(crate) async fn devices_near(
    node: &Node,
    times: RangeInclusive<i64>,
    envelopes: Vec<[f64; 4]>,
) -> Result<BTreeSet<String>, HttpProblem> {
    let mut open = Vec::new();
    // The open periods first: one that is closed meanwhile has its row by then.
    for shard in node.shards.iter() {
        let mut after = Some(String::new());
        while let Some(behind) = after {
            let part = (behind.as_str(), VISITS_MAX);
            let near;
            (near, after) = shard
                .state
                .lock()
                .open_devices_near(part, *times.end(), &envelopes);
            open.extend(near);
            tokio::task::yield_now().await;
        }
    }
    let closed = stored::read(node, move |history| {
        history.closed_devices_near(times, &envelopes)
    });
    Ok(closed.await?.into_iter().chain(open).collect())
}
