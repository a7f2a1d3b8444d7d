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

/// Huge pages begin within both of these shares.
const BEGIN_UP_TO: UsedMemory = UsedMemory {
    of_limit_percent: 40,
    of_machine_percent: 60,
};
/// They end above either of these, long before memory is short. The distance leaves room for the
/// free pages that the node then gives back.
const END_ABOVE: UsedMemory = UsedMemory {
    of_limit_percent: 60,
    of_machine_percent: 80,
};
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
            // A node without a free descriptor cannot measure, but may have one again later.
            let Some(used) = UsedMemory::measure(bytes_max) else {
                continue;
            };
            let has_ticks = shards.iter().any(|shard| shard.ticks.are_on());
            let before = choice.size();
            choice = choice.next(has_ticks, used, runtime::now());
            let size = choice.size();
            if size == before {
                continue;
            }
            match runtime::blocking(move || allocator::use_pages(size)).await {
                Ok(()) => tracing::info!(?size, ?used, "Changed the pages of the heap"),
                Err(error) => {
                    tracing::warn!(?size, %error, "Could not change the pages of the heap");
                }
            }
        }
    });
}

#[derive(Debug, Clone, Copy)]
struct UsedMemory {
    /// By this node, of `limits.max_memory`.
    of_limit_percent: u64,
    /// By all processes, because other programs or nodes may share the machine.
    of_machine_percent: u64,
}

impl UsedMemory {
    fn measure(bytes_max: u64) -> Option<Self> {
        Some(UsedMemory {
            of_limit_percent: memory::taken()? * 100 / bytes_max,
            of_machine_percent: memory::machine_used_percent()?,
        })
    }

    fn is_within(self, most: Self) -> bool {
        self.of_limit_percent <= most.of_limit_percent
            && self.of_machine_percent <= most.of_machine_percent
    }
}

#[derive(Debug, Clone, Copy)]
enum PageChoice {
    /// With the end of the last huge pages, if there were any.
    Small { since: Option<Instant> },
    /// With the last time at which the node had batch ticks.
    Huge { ticked: Instant },
}

impl PageChoice {
    fn next(self, has_ticks: bool, used: UsedMemory, now: Instant) -> Self {
        let is_recent = |moment: Instant| now - moment < SETTLING_DELAY;
        let (huge, small) = (Self::Huge { ticked: now }, Self::Small { since: Some(now) });
        match self {
            Self::Small { since } if since.is_some_and(is_recent) => self,
            Self::Small { .. } if has_ticks && used.is_within(BEGIN_UP_TO) => huge,
            Self::Small { .. } => self,
            Self::Huge { .. } if !used.is_within(END_ABOVE) => small,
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
        for (second, has_ticks, of_limit_percent, of_machine_percent, expected) in [
            (0, false, 5, 5, Small),
            (1, true, 41, 5, Small),
            (2, true, 5, 61, Small),
            (3, true, 40, 60, Huge),
            (100, true, 60, 80, Huge),
            // The fleet pauses, and then it is gone.
            (159, false, 30, 30, Huge),
            (160, false, 30, 30, Small),
            (219, true, 30, 30, Small),
            (220, true, 30, 30, Huge),
            // The node grows, and shrinks a little when the free pages go back.
            (221, true, 61, 30, Small),
            (400, true, 50, 30, Small),
            (401, true, 40, 30, Huge),
            // Another program grows.
            (402, true, 40, 81, Small),
        ] {
            let used = UsedMemory {
                of_limit_percent,
                of_machine_percent,
            };
            choice = choice.next(has_ticks, used, start + Duration::from_secs(second));
            assert_eq!(choice.size(), expected, "at {second} s");
        }
    }
}
