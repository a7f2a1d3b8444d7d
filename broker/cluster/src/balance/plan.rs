//! Chooses the next move of a replica or of a leadership.
//!
//! Each move leaves both of its nodes with less work than the busier one had. So the moves come to
//! an end while the load stays the same.

use std::cmp::Reverse;

use super::layout::{Layout, LayoutShard};
use crate::copies::Copies;

/// A node gives work only to a node with at most this share of its own, in percent.
const TAKER_PERCENT_MAX: u64 = 85;
/// The node that takes the work must stay below this share of the giver's former work, in percent.
/// Otherwise the noise of the measurement would move it back.
const RESULT_PERCENT_MAX: u64 = 95;

/// Node `to` takes the place of node `from` in a shard: as its leader if it votes there already,
/// and otherwise as a voter, with the leadership if `from` has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ShardMove {
    pub(super) shard: usize,
    pub(super) from: usize,
    pub(super) to: usize,
}

impl Layout {
    /// The move that helps the busiest node that can be helped; `None` if the work is even enough.
    pub(super) fn next_move(&self) -> Option<ShardMove> {
        let work = self.work();
        let mut givers: Vec<usize> = (0..work.len()).collect();
        givers.sort_by_key(|node| Reverse(work[*node]));
        (givers.into_iter()).find_map(|from| self.best_move(from, &work))
    }

    /// Carries out a move.
    pub(super) fn apply(&mut self, ShardMove { shard, from, to }: ShardMove) {
        let shard = &mut self.shards[shard];
        if !shard.voters.contains(&to) {
            shard.voters.retain(|voter| *voter != from);
            shard.voters.push(to);
        }
        if shard.leader == from {
            shard.leader = to;
        }
    }

    fn best_move(&self, from: usize, work: &[u64]) -> Option<ShardMove> {
        let may_take = |to: &usize| {
            let node = &self.nodes[*to];
            let is_idler = 100 * work[*to] <= TAKER_PERCENT_MAX * work[from];
            is_idler && node.is_fit && node.copies != Copies::Sessions
        };
        let takers: Vec<usize> = (0..work.len()).filter(may_take).collect();
        let shards = self.shards.iter().enumerate();
        let movable = shards.filter(|(_, shard)| !shard.is_fixed && shard.voters.contains(&from));
        let pairs = movable.flat_map(|(at, shard)| takers.iter().map(move |to| (at, shard, *to)));
        let rated = pairs.filter_map(|(at, shard, to)| {
            let (given, taken) = self.shifted_work(shard, from, to)?;
            let (rest, result) = (work[from] - given, work[to] + taken);
            // A leadership moves no data, so it wins among equal results.
            let rank = (rest.max(result), !shard.voters.contains(&to), result);
            let helps = given > 0 && 100 * result < RESULT_PERCENT_MAX * work[from];
            helps.then_some((rank, at, to))
        });
        rated
            .min()
            .map(|(_, shard, to)| ShardMove { shard, from, to })
    }

    /// The work that `from` loses and `to` gains by a move; `None` if the move is not allowed.
    fn shifted_work(&self, shard: &LayoutShard, from: usize, to: usize) -> Option<(u64, u64)> {
        let leading = u64::from(shard.leader == from) * shard.leader_work();
        if shard.voters.contains(&to) {
            return Some((leading, leading));
        }
        let storing = |node| u64::from(!self.always_stores(node, shard)) * shard.replica_work();
        let may_vote = self.nodes[to].is_accepted && self.keeps_zones(shard, from, to);
        may_vote.then(|| (leading + storing(from), leading + storing(to)))
    }

    /// Whether the voters are spread over the zones at least as well after a move.
    fn keeps_zones(&self, shard: &LayoutShard, from: usize, to: usize) -> bool {
        let zone = |node: usize| self.nodes[node].zone.as_str();
        let voters_beside = |node: usize| {
            let voters = shard.voters.iter();
            voters.filter(|voter| zone(**voter) == zone(node)).count()
        };
        zone(from) == zone(to) || voters_beside(to) < voters_beside(from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moved(shard: usize, from: usize, to: usize) -> Option<ShardMove> {
        Some(ShardMove { shard, from, to })
    }

    /// Makes all moves, and returns their number.
    fn settle(layout: &mut Layout) -> usize {
        let moves = std::iter::from_fn(|| layout.next_move().map(|next| layout.apply(next)));
        moves.take(1000).count()
    }

    #[test]
    fn the_busiest_node_gives_work_to_the_idlest_one_that_may_take_it() {
        type Change = fn(&mut Layout);
        let cases: [(Change, Option<ShardMove>); 7] = [
            (|_| {}, moved(0, 0, 2)),
            (|layout| layout.shards[0].is_fixed = true, moved(1, 0, 2)),
            (|layout| layout.nodes[2].is_fit = false, moved(0, 0, 1)),
            (|layout| layout.nodes[2].is_accepted = false, moved(0, 0, 1)),
            (
                |layout| layout.nodes[2].copies = Copies::Sessions,
                moved(0, 0, 1),
            ),
            (|layout| layout.shards.truncate(1), None),
            (
                |layout| (layout.nodes.iter_mut()).for_each(|node| node.is_fit = false),
                None,
            ),
        ];
        for (number, (change, expected)) in cases.into_iter().enumerate() {
            let mut layout = Layout::of(&[""; 3], &[(1000, &[0]), (1000, &[0]), (100, &[1])]);
            change(&mut layout);
            assert_eq!(layout.next_move(), expected, "case {number}");
        }
    }

    #[test]
    fn a_small_difference_moves_nothing() {
        let shards: [(u32, &[usize]); 3] = [(1000, &[0]), (30, &[0]), (900, &[1])];
        assert_eq!(Layout::of(&[""; 2], &shards).next_move(), None);
    }

    #[test]
    fn a_full_node_gives_away_its_leaderships() {
        let mut layout = Layout::of(&[""; 3], &[(1000, &[0, 1, 2]), (1000, &[0, 1, 2])]);
        layout.nodes[0].copies = Copies::All;
        assert_eq!(layout.next_move(), moved(0, 0, 1));
        layout.apply(layout.next_move().unwrap());
        assert_eq!(layout.shards[0].voters, [0, 1, 2]);
        assert_eq!(layout.shards[0].leader, 1);
    }

    #[test]
    fn replicas_without_load_are_evened_out_within_their_zones() {
        let zones = ["a", "b", "c", "a", "b", "c"];
        let voters: [&[usize]; 3] = [&[0, 1, 2], &[1, 2, 0], &[2, 0, 1]];
        let shards: Vec<(u32, &[usize])> = (0..6).map(|at| (0, voters[at % 3])).collect();
        let mut layout = Layout::of(&zones, &shards);
        assert!(settle(&mut layout) < 30);
        for node in 0..6 {
            assert_eq!(layout.stored(node).count(), 3, "node {node}");
        }
        for shard in &layout.shards {
            let mut used: Vec<&str> = shard.voters.iter().map(|node| zones[*node]).collect();
            used.sort_unstable();
            assert_eq!(used, ["a", "b", "c"]);
        }
    }

    #[test]
    fn after_ten_moves_no_node_has_a_quarter_more_than_the_average() {
        let voters: [&[usize]; 3] = [&[0, 1, 2], &[1, 2, 0], &[2, 0, 1]];
        let shard = |at: u32| (200 + 150 * at, voters[at as usize % 3]);
        let mut layout = Layout::of(&[""; 4], &Vec::from_iter((0..12).map(shard)));
        assert!(settle(&mut layout) <= 10);
        let average = layout.work().iter().sum::<u64>() / 4;
        assert!(4 * layout.most_work() <= 5 * average, "{:?}", layout.work());
    }
}
