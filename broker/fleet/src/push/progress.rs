//! Moves the cursors of the sink past alerts whose messages were sent.
//!
//! The messages of many batches are under way at the same time. A cursor moves when all messages
//! before it were tried once. One that a push service has postponed does not hold the cursors back:
//! otherwise one broken browser would have all alerts of an hour repeated after a restart.
//! Only a critical one does, for a limited time.

use std::collections::VecDeque;
use std::sync::Arc;

use meridian_sinks::{CursorStore, Cursors};
use parking_lot::Mutex;

/// See the module.
pub(super) struct PushProgress {
    store: Arc<dyn CursorStore>,
    batches: Mutex<Batches>,
}

#[derive(Default)]
struct Batches {
    /// Number of the first batch in `under_way`.
    first: usize,
    under_way: VecDeque<PushBatch>,
}

struct PushBatch {
    /// Messages that were not tried yet.
    untried: usize,
    /// The cursors after the batch.
    cursors: Cursors,
}

impl PushProgress {
    pub(super) fn new(store: Arc<dyn CursorStore>) -> Self {
        PushProgress {
            store,
            batches: Mutex::default(),
        }
    }

    /// Begins a batch with this number of messages, and returns its number.
    pub(super) fn begin(&self, messages: usize, cursors: &Cursors) -> usize {
        let mut batches = self.batches.lock();
        batches.under_way.push_back(PushBatch {
            untried: messages,
            cursors: cursors.clone(),
        });
        let number = batches.first + batches.under_way.len() - 1;
        self.confirm(&mut batches);
        number
    }

    /// Records that a message of the batch was sent, postponed or refused. Call it once for each.
    pub(super) fn tried(&self, batch: usize) {
        let mut batches = self.batches.lock();
        let at = batch - batches.first;
        batches.under_way[at].untried -= 1;
        self.confirm(&mut batches);
    }

    fn confirm(&self, batches: &mut Batches) {
        let is_done = |batch: &PushBatch| batch.untried == 0;
        while batches.under_way.front().is_some_and(is_done) {
            if let Some(batch) = batches.under_way.pop_front() {
                batches.first += 1;
                self.store.confirmed(&batch.cursors);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_sinks::SinkError;

    use super::*;

    #[derive(Default)]
    struct Store(Mutex<Vec<u64>>);

    impl CursorStore for Store {
        fn read(&self, _shards: &[String]) -> Result<Cursors, SinkError> {
            Ok(Cursors::new())
        }

        fn confirmed(&self, cursors: &Cursors) {
            self.0.lock().push(cursors["hel"]);
        }
    }

    #[test]
    fn a_cursor_waits_for_all_messages_before_it() {
        let store = Arc::new(Store::default());
        let progress = PushProgress::new(store.clone());
        let begin = |messages, cursor| {
            progress.begin(messages, &Cursors::from([("hel".to_owned(), cursor)]))
        };
        begin(0, 1);
        let (two, one) = (begin(2, 5), begin(1, 7));
        begin(0, 9);
        progress.tried(one);
        progress.tried(two);
        assert_eq!(*store.0.lock(), [1]);
        progress.tried(two);
        assert_eq!(*store.0.lock(), [1, 5, 7, 9]);
        let last = begin(1, 11);
        progress.tried(last);
        assert_eq!(store.0.lock().last(), Some(&11));
    }
}
