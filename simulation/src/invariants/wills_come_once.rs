//! A will is published once if its client is away for longer than the will delay. It is not
//! published earlier, and not at all if the client sent DISCONNECT or returned in time.

use std::collections::BTreeMap;

use super::View;
use crate::history::WillEnd;
use crate::sim::{Nanos, SECOND};

/// The log's clock may be fast by this many percent, because it follows the drifting clocks of its
/// leaders.
const FAST_PERCENT: Nanos = 8;

pub(super) fn check(view: &View<'_>, faults: &mut Vec<String>) {
    let Some(mourner) = view.history.subscribers.get("mourner") else {
        return;
    };
    let mut first: BTreeMap<&str, Nanos> = BTreeMap::new();
    for arrival in &mourner.arrivals {
        first.entry(&arrival.payload).or_insert(arrival.at);
    }
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for arrival in mourner.arrivals.iter().filter(|arrival| !arrival.dup) {
        *counts.entry(&arrival.payload).or_default() += 1;
    }
    for (payload, count) in counts {
        if count > 1 {
            faults.push(format!("{payload} came {count} times"));
        }
    }
    let now = view.cluster.sim.now();
    let subscribed = mourner.subscribed.unwrap_or(Nanos::MAX);
    for (payload, will) in &view.history.wills {
        let came = first.get(payload.as_str()).copied();
        let delay = Nanos::from(will.delay_s) * SECOND * (100 - FAST_PERCENT) / 100;
        // The other nodes treat the clients of an unreachable node as disconnected.
        let is_disturbed = |until: Nanos| {
            let disturbed = view.history.disturbed.iter();
            let mut of_it = disturbed.filter(|(node, ..)| *node == will.node);
            of_it.any(|(_, from, to)| *from < until && *to > will.opened)
        };
        let gone = match will.end {
            WillEnd::Lives if will.back.is_none() => now,
            WillEnd::Disconnected(end) => end,
            WillEnd::Cut(end) => end + delay,
            _ => will.opened + delay,
        };
        match came {
            Some(at) if at < gone && !is_disturbed(at) => {
                faults.push(format!("{payload} came at {at}, too early: {will:?}"));
            }
            Some(at) => {
                let in_order = matches!(will.end, WillEnd::Disconnected(_));
                if in_order && !is_disturbed(at) {
                    faults.push(format!("{payload} came at {at}: {will:?}"));
                }
            }
            None => {
                let (WillEnd::Cut(end) | WillEnd::Lost(end)) = will.end else {
                    continue;
                };
                let due = end + 2 * Nanos::from(will.delay_s) * SECOND + 30 * SECOND;
                if will.back.is_none() && due < now && will.opened > subscribed {
                    faults.push(format!("{payload} has not come: {will:?}"));
                }
            }
        }
    }
}
