//! Runs work for many shards concurrently, and in order for each shard. A blocked shard does not
//! delay the others.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use meridian_base::runtime;

use crate::router::ShardIndex;

/// Maximum number of items waiting for one shard.
const WAITING_MAX: usize = 4096;

/// Queues of work, one for each shard.
pub(super) struct Lanes<'a, T> {
    work: Box<dyn Fn(ShardIndex, Vec<T>) -> BoxFuture<'a, ()> + Send + Sync + 'a>,
    batch_max: usize,
    /// The waiting items of each shard that has work in progress.
    waiting: BTreeMap<ShardIndex, VecDeque<T>>,
    under_way: FuturesUnordered<BoxFuture<'a, ShardIndex>>,
}

impl<'a, T> Lanes<'a, T> {
    /// Each call of `work` gets up to `batch_max` items, all for one shard.
    pub(super) fn new(
        batch_max: usize,
        work: impl Fn(ShardIndex, Vec<T>) -> BoxFuture<'a, ()> + Send + Sync + 'a,
    ) -> Self {
        Lanes {
            work: Box::new(work),
            batch_max,
            waiting: BTreeMap::new(),
            under_way: FuturesUnordered::new(),
        }
    }

    /// Adds an item for `shard`. Returns the item if the shard's queue is full.
    pub(super) fn add(&mut self, shard: ShardIndex, item: T) -> Result<(), T> {
        match self.waiting.get_mut(&shard) {
            Some(waiting) if waiting.len() >= WAITING_MAX => return Err(item),
            Some(waiting) => waiting.push_back(item),
            None => {
                self.waiting.insert(shard, VecDeque::new());
                self.begin(shard, vec![item]);
            }
        }
        Ok(())
    }

    /// Does the same as [`Lanes::add`], but works until there is room. Returns the item if no work
    /// is done for `timeout`.
    pub(super) async fn add_with_timeout(
        &mut self,
        shard: ShardIndex,
        mut item: T,
        timeout: Duration,
    ) -> Result<(), T> {
        while let Err(rejected) = self.add(shard, item) {
            if runtime::timeout(timeout, self.work()).await.is_err() {
                return Err(rejected);
            }
            item = rejected;
        }
        Ok(())
    }

    fn begin(&self, shard: ShardIndex, items: Vec<T>) {
        let work = (self.work)(shard, items);
        self.under_way.push(work.map(move |()| shard).boxed());
    }

    /// Returns the shards for which a whole batch waits behind the work in progress.
    pub(super) fn busy(&self) -> BTreeSet<ShardIndex> {
        let lanes = self.waiting.iter();
        let behind = lanes.filter(|(_, waiting)| waiting.len() >= self.batch_max);
        behind.map(|(shard, _)| *shard).collect()
    }

    /// Drives the work. Returns each time a batch is done, and stays pending while there is no
    /// work.
    pub(super) async fn work(&mut self) {
        let Some(shard) = self.under_way.next().await else {
            return std::future::pending().await;
        };
        let waiting = self.waiting.entry(shard).or_default();
        let next: Vec<T> = waiting.drain(..waiting.len().min(self.batch_max)).collect();
        if next.is_empty() {
            self.waiting.remove(&shard);
        } else {
            self.begin(shard, next);
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    #[tokio::test]
    async fn a_shard_that_takes_nothing_holds_up_no_other() {
        let done = Mutex::new(Vec::new());
        let mut lanes = Lanes::new(2, |shard, items: Vec<u32>| {
            let done = &done;
            async move {
                if shard == ShardIndex(1) {
                    std::future::pending::<()>().await;
                }
                done.lock().push(items);
            }
            .boxed()
        });
        for item in 0..4 {
            lanes.add(ShardIndex(1), item).unwrap();
            lanes.add(ShardIndex(2), item).unwrap();
        }
        let both = BTreeSet::from([ShardIndex(1), ShardIndex(2)]);
        assert_eq!(lanes.busy(), both);
        let quiet = async {
            loop {
                lanes.work().await
            }
        };
        let timeout = Duration::from_millis(50);
        assert!(tokio::time::timeout(timeout, quiet).await.is_err());
        assert_eq!(*done.lock(), [vec![0], vec![1, 2], vec![3]], "in order");
        assert_eq!(lanes.busy(), BTreeSet::from([ShardIndex(1)]));
        lanes.add(ShardIndex(3), 0).unwrap();
        lanes.add(ShardIndex(3), 1).unwrap();
        assert!(!lanes.busy().contains(&ShardIndex(3)), "it keeps up");
        let added = (4..).take_while(|item| lanes.add(ShardIndex(1), *item).is_ok());
        assert_eq!(added.count(), WAITING_MAX - 3);
    }

    #[tokio::test]
    async fn a_full_queue_takes_further_items_as_long_as_work_is_done() {
        let timeout = Duration::from_millis(50);
        let done = Mutex::new(0);
        let mut lanes = Lanes::new(100, |shard, items: Vec<usize>| {
            let done = &done;
            async move {
                if shard == ShardIndex(1) {
                    std::future::pending::<()>().await;
                }
                *done.lock() += items.len();
            }
            .boxed()
        });
        let count = 3 * WAITING_MAX;
        for item in 0..count {
            let added = lanes.add_with_timeout(ShardIndex(2), item, timeout).await;
            assert_eq!(added, Ok(()));
        }
        assert!(*done.lock() > WAITING_MAX);
        // One item is being worked on.
        for item in 0..=WAITING_MAX {
            assert_eq!(lanes.add(ShardIndex(1), item), Ok(()));
        }
        let added = lanes.add_with_timeout(ShardIndex(1), count, timeout).await;
        assert_eq!(added, Err(count), "its shard takes nothing");
    }
}
