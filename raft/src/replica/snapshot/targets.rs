//! The members that get a snapshot, or catch up after one. They need the log behind it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::runtime::Instant;

/// A member that has its snapshot, and takes no entry for this time, is given up.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);

/// See the module. By a random id of the transfer. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct SnapshotTargets(Arc<Mutex<BTreeMap<u64, SnapshotTarget>>>);

struct SnapshotTarget {
    member: u64,
    /// The last entry that the member has, or will have with the snapshot.
    held: u64,
    /// When it last took entries; `None` while the snapshot is under way.
    progress_at: Option<Instant>,
}

/// A snapshot that is being sent. Unless it is installed, its member is forgotten on drop.
pub(crate) struct SnapshotUnderWay {
    targets: SnapshotTargets,
    snapshot: u64,
    is_installed: bool,
}

impl SnapshotTargets {
    /// Notes that `member` gets a snapshot with the entries up to `last`.
    pub(crate) fn begin(&self, snapshot: u64, member: u64, last: u64) -> SnapshotUnderWay {
        let target = SnapshotTarget {
            member,
            held: last,
            progress_at: None,
        };
        let mut targets = self.0.lock();
        targets.retain(|_, earlier| earlier.member != member);
        targets.insert(snapshot, target);
        SnapshotUnderWay {
            targets: self.clone(),
            snapshot,
            is_installed: false,
        }
    }

    /// The last entry that all these members have. Forgets those that have reached `unneeded`, and
    /// those for which `matched` has no value, because this node does not replicate to them.
    pub(crate) fn last_held(
        &self,
        matched: impl Fn(u64) -> Option<Option<u64>>,
        unneeded: u64,
    ) -> Option<u64> {
        let mut targets = self.0.lock();
        targets.retain(|_, target| {
            let Some(progress_at) = &mut target.progress_at else {
                return true;
            };
            let Some(matched) = matched(target.member) else {
                return false;
            };
            if let Some(matched) = matched.filter(|matched| *matched > target.held) {
                (target.held, *progress_at) = (matched, Instant::now());
            }
            target.held < unneeded && progress_at.elapsed() < PROGRESS_TIMEOUT
        });
        targets.values().map(|target| target.held).min()
    }
}

impl SnapshotUnderWay {
    /// The member has installed the snapshot.
    pub(crate) fn finish(mut self) {
        self.is_installed = true;
        if let Some(target) = self.targets.0.lock().get_mut(&self.snapshot) {
            target.progress_at = Some(Instant::now());
        }
    }
}

impl Drop for SnapshotUnderWay {
    fn drop(&mut self) {
        if !self.is_installed {
            self.targets.0.lock().remove(&self.snapshot);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_holds_the_log_until_it_has_caught_up_or_is_gone() {
        let targets = SnapshotTargets::default();
        let held = |matched| targets.last_held(|_| matched, 100);
        let failing = targets.begin(1, 2, 10);
        assert_eq!(held(Some(None)), Some(10));
        drop(failing);
        assert_eq!(held(Some(None)), None);

        targets.begin(2, 2, 20).finish();
        let progress = [5, 60, 100, 60].map(|matched| held(Some(Some(matched))));
        assert_eq!(progress, [Some(20), Some(60), None, None]);

        targets.begin(3, 2, 20).finish();
        assert_eq!(held(None), None);
    }
}
