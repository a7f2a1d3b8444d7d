//! Gives the heap huge pages while the node serves a fleet and has memory to spare.
//!
//! Each position of a fleet touches another connection and another device, whose addresses the
//! processor must translate anew. That is faster with huge pages. But they take more memory, and
//! the node cannot give free memory back without splitting them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::{memory, runtime};
use meridian_node::node::Node;

use crate::allocator::{self, PageSize};

/// Huge pages begin below this share of the node's limit of memory, in percent.
const BEGIN_PERCENT: u64 = 40;
/// They end above this share, long before the node is short of memory. The free pages that the node
/// then gives back are fewer than the difference, so the huge pages do not begin again.
const END_PERCENT: u64 = 60;
/// They outlast a pause of the batch ticks for so long. After their end they stay off for as long.
const SETTLING_DELAY: Duration = Duration::from_secs(60);

/// Changes the size of the pages with the load and the memory of the node, if that is possible.
pub(super) fn start(node: &Node) {
    if !allocator::has_huge_pages() {
        return;
    }
    let (shards, bytes_max) = (Arc::clone(&node.shards), node.broker.memory.bytes_max());
    node.spawn(async move {
        let mut choice = PageChoice::Small { since: None };
        loop {
            runtime::sleep(memory::POLL_INTERVAL).await;
            let Some(taken) = memory::taken() else { return };
            let has_ticks = shards.iter().any(|shard| shard.ticks.are_on());
            let before = choice.size();
            choice = choice.next(has_ticks, taken * 100 / bytes_max, runtime::now());
            let size = choice.size();
            if size == before {
                continue;
            }
            match runtime::blocking(move || allocator::use_pages(size)).await {
                Ok(()) => tracing::info!(?size, taken, "The heap has another size of pages"),
                Err(error) => tracing::warn!(?size, %error, "Could not change the heap's pages"),
            }
        }
    });
}

#[derive(Debug, Clone, Copy)]
enum PageChoice {
    /// With the end of the last huge pages, if there were any.
    Small { since: Option<Instant> },
    /// With the last time at which the node had batch ticks.
    Huge { ticked: Instant },
}

impl PageChoice {
    fn next(self, has_ticks: bool, memory_percent: u64, now: Instant) -> Self {
        let is_recent = |moment: Instant| now - moment < SETTLING_DELAY;
        let (huge, small) = (Self::Huge { ticked: now }, Self::Small { since: Some(now) });
        match self {
            Self::Small { since } if since.is_some_and(is_recent) => self,
            Self::Small { .. } if has_ticks && memory_percent < BEGIN_PERCENT => huge,
            Self::Small { .. } => self,
            Self::Huge { .. } if memory_percent > END_PERCENT => small,
            Self::Huge { .. } if has_ticks => huge,
            Self::Huge { ticked } if is_recent(ticked) => self,
            Self::Huge { .. } => small,
        }
    }

    fn size(self) -> PageSize {
        match self {
            Self::Small { .. } => PageSize::Small,
            Self::Huge { .. } => PageSize::Huge,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use PageSize::{Huge, Small};

    #[test]
    fn huge_pages_need_batch_ticks_and_spare_memory_and_do_not_flap() {
        let (start, mut choice) = (Instant::now(), PageChoice::Small { since: None });
        for (second, has_ticks, memory_percent, expected) in [
            (0, false, 5, Small),
            (1, true, 40, Small),
            (2, true, 39, Huge),
            (100, true, 60, Huge),
            // The fleet pauses, and then it is gone.
            (159, false, 30, Huge),
            (160, false, 30, Small),
            (219, true, 30, Small),
            (220, true, 30, Huge),
            // The memory grows, and shrinks a little when the free pages go back.
            (221, true, 61, Small),
            (400, true, 50, Small),
            (401, true, 39, Huge),
            (402, false, 61, Small),
        ] {
            let now = start + Duration::from_secs(second);
            choice = choice.next(has_ticks, memory_percent, now);
            assert_eq!(choice.size(), expected, "at {second} s");
        }
    }
}
