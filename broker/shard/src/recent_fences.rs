//! The changes of a shard's fences while devices keep their positions.
//!
//! `change of the fences ─► **recent fences** ─► kept positions`. The meta group has former
//! versions, too, but `apply` may read only the state of its own shard.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use meridian_geo_engine::{Fence, FenceIndex, HOLD_GRACE_MS, HOLD_S_MAX};

use crate::fence_versions::FenceUndo;
use crate::fences::FenceStore;
use crate::log;
use crate::store::{Reads, Writes};

/// No hold lasts longer.
const KEPT_MS: i64 = HOLD_S_MAX as i64 * 1_000 + HOLD_GRACE_MS;
/// Above this size of all changes, the oldest ones are forgotten. Each counts at least 1 KiB.
const BYTES_MAX: usize = 4 << 20;
/// Limit of the fences in all periods of one device. Older changes count as forgotten.
const INDEXED_MAX: usize = 10_000;

#[derive(Debug)]
struct RecentChange {
    undo: Arc<FenceUndo>,
    /// The fences that it has replaced or deleted.
    formers: FenceIndex,
}

impl RecentChange {
    fn has_changed(&self, fence: &Fence) -> bool {
        let by_id = |former: &log::FormerFence| former.id.as_str().cmp(fence.id());
        self.undo.formers.binary_search_by(by_id).is_ok()
    }
}

/// The fences around one device, from one change to the next.
pub(crate) struct FencePeriod {
    pub(crate) revision: u64,
    /// The time of the change, by the wall clocks.
    pub(crate) from_ms: i64,
    pub(crate) fences: Arc<FenceIndex>,
}

/// The changes, oldest first.
#[derive(Debug, Default)]
pub(crate) struct RecentFences {
    changes: VecDeque<RecentChange>,
    bytes: usize,
}

impl RecentFences {
    pub(crate) fn restore(store: &dyn Reads) -> Self {
        let mut recent = RecentFences::default();
        for undo in FenceUndo::read_all(store) {
            recent.push(Arc::new(undo), |record| {
                let fence = Fence::from_record(&record.feature_json, record.rev, record.extended);
                fence.ok().map(Arc::new)
            });
        }
        recent
    }

    fn push(
        &mut self,
        undo: Arc<FenceUndo>,
        read: impl Fn(&log::FenceRecord) -> Option<Arc<Fence>>,
    ) {
        let records = undo.formers.iter().flat_map(|former| &former.record);
        let formers = FenceIndex::new(records.filter_map(read).collect());
        self.bytes += undo.bytes();
        self.changes.push_back(RecentChange { undo, formers });
    }

    /// Adds a change of `before`. Returns it unless it is too large, and the forgotten changes.
    pub(crate) fn add(
        &mut self,
        undo: FenceUndo,
        before: &FenceStore,
    ) -> (Option<Arc<FenceUndo>>, Vec<Arc<FenceUndo>>) {
        let (bytes, mut forgotten) = (undo.bytes(), Vec::new());
        while self.bytes + bytes > BYTES_MAX {
            match self.pop() {
                Some(oldest) => forgotten.push(oldest),
                None => return (None, forgotten),
            }
        }
        let undo = Arc::new(undo);
        self.push(Arc::clone(&undo), |record| {
            Some(Arc::clone(before.get(&record.id)?.1))
        });
        (Some(undo), forgotten)
    }

    fn pop(&mut self) -> Option<Arc<FenceUndo>> {
        let oldest = self.changes.pop_front()?.undo;
        self.bytes -= oldest.bytes();
        Some(oldest)
    }

    /// The time from which on no hold needs the oldest change.
    pub(crate) fn next_due_ms(&self) -> Option<i64> {
        Some(self.changes.front()?.undo.at_ms.saturating_add(KEPT_MS))
    }

    pub(crate) fn expire(&mut self, now_ms: i64, writes: &mut dyn Writes) {
        while self.next_due_ms().is_some_and(|due_ms| due_ms <= now_ms)
            && let Some(oldest) = self.pop()
        {
            oldest.delete(writes);
        }
    }

    /// The periods from `revision` to the present, oldest first, with the fences that `select`
    /// takes. The first one begins at `from_ms`. It has another revision if changes are forgotten.
    pub(crate) fn periods(
        &self,
        present: &FenceStore,
        (revision, from_ms): (u64, i64),
        select: impl Fn(&FenceIndex) -> Vec<Arc<Fence>>,
    ) -> VecDeque<FencePeriod> {
        let missed = self
            .changes
            .iter()
            .filter(|change| change.undo.revision > revision);
        let mut selected = select(&present.index());
        selected.extend(missed.clone().flat_map(|change| select(&change.formers)));
        // With all its versions, a fence that was moved away does not count as deleted.
        let ids = BTreeSet::from_iter(selected.iter().map(|fence| fence.id()));
        let versions_in =
            |index: &FenceIndex| Vec::from_iter(ids.iter().filter_map(|id| index.get(id)).cloned());
        let (mut periods, mut indexed) = (VecDeque::new(), 0);
        let mut oldest = FencePeriod {
            revision: present.revision,
            from_ms,
            fences: Arc::new(FenceIndex::new(versions_in(&present.index()))),
        };
        for change in missed.rev() {
            if indexed > INDEXED_MAX {
                break;
            }
            periods.push_front(FencePeriod {
                revision: change.undo.revision,
                from_ms: change.undo.at_ms,
                fences: Arc::clone(&oldest.fences),
            });
            oldest.revision = change.undo.revision - 1;
            let mut fences = versions_in(&change.formers);
            if !fences.is_empty() || oldest.fences.iter().any(|fence| change.has_changed(fence)) {
                fences.extend(
                    oldest
                        .fences
                        .iter()
                        .filter(|fence| !change.has_changed(fence))
                        .cloned(),
                );
                indexed += fences.len();
                oldest.fences = Arc::new(FenceIndex::new(fences));
            }
        }
        periods.push_front(oldest);
        periods
    }
}
