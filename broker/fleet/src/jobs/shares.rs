//! Divides the work of a second: among the owners of the jobs, and among the devices of one job.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::job_record::JobRecord;

/// The devices of one job that are read in one round. The largest job takes ten rounds, and a
/// position confirms its conditions for longer.
pub(super) const WINDOW_DEVICES: usize = 1000;

/// A tenant; `None` for the provider.
pub(super) type JobOwner = Option<String>;

/// Takes one item of each owner in turn, beginning with the owner that follows `last`.
pub(super) fn in_turns<T>(by_owner: BTreeMap<JobOwner, Vec<T>>, last: &JobOwner) -> Vec<T> {
    let served = by_owner.keys().filter(|owner| *owner <= last).count();
    let mut queues = VecDeque::from_iter(by_owner.into_values().map(Vec::into_iter));
    queues.rotate_left(served);
    let mut items = Vec::new();
    while let Some(mut queue) = queues.pop_front() {
        if let Some(item) = queue.next() {
            items.push(item);
            queues.push_back(queue);
        }
    }
    items
}

/// For each job, the place in its roster at which the next round begins to read.
#[derive(Default)]
pub(super) struct JobWindows(BTreeMap<String, usize>);

impl JobWindows {
    pub(super) fn start(&self, job: &JobRecord) -> usize {
        self.0.get(&job.id).copied().unwrap_or(0)
    }

    pub(super) fn move_to(&mut self, job: &JobRecord, start: usize) {
        self.0.insert(job.id.clone(), start);
    }

    /// Forgets the jobs that have ended.
    pub(super) fn keep(&mut self, running: &[Arc<JobRecord>]) {
        self.0
            .retain(|id, _| running.iter().any(|job| job.id == *id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_take_turns_and_the_one_that_was_served_last_comes_last() {
        let owner = |name: &str| Some(name.to_owned());
        let due = BTreeMap::from([
            (None, vec![1]),
            (owner("acme"), vec![10, 11, 12]),
            (owner("zeta"), vec![20]),
        ]);
        assert_eq!(in_turns(due.clone(), &None), [10, 20, 1, 11, 12]);
        assert_eq!(in_turns(due.clone(), &owner("acme")), [20, 1, 10, 11, 12]);
        assert_eq!(in_turns(due, &owner("zeta")), [1, 10, 20, 11, 12]);
    }
}
