//! Lets the entries that several leaders propose at the same time share one flush.
//!
//! `submission ─► **flush window** ─► writer`. These entries reach a node within a few
//! milliseconds. A flush of the first one alone would only make the others wait for a second one.
//! The application knows when its leaders propose, and names these *windows*.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

/// A flush waits for the groups that have written in so many windows in a row. A group that writes
/// by chance is then awaited in vain in at most one window of forty.
pub(super) const STREAK_MIN: u8 = 16;

/// Returns the end of the present window, or `None` between two windows.
pub(crate) type WindowClock = Arc<OnceLock<Box<dyn Fn() -> Option<Instant> + Send + Sync>>>;

/// Knows the groups for which a flush waits.
#[derive(Default)]
pub(super) struct FlushWindow {
    end: Option<Instant>,
    awaited: BTreeSet<Arc<str>>,
    /// For each group of the present window: the windows in a row in which it has written.
    streaks: BTreeMap<Arc<str>, u8>,
    /// The same for the window before.
    streaks_before: BTreeMap<Arc<str>, u8>,
}

impl FlushWindow {
    /// Notes that `group` writes in the window with this `end`.
    pub(super) fn note(&mut self, end: Instant, group: &Arc<str>) {
        if self.end.replace(end) != Some(end) {
            let regular = self.streaks.iter().filter(|it| *it.1 >= STREAK_MIN);
            self.awaited = regular.map(|(group, _)| Arc::clone(group)).collect();
            self.streaks_before = std::mem::take(&mut self.streaks);
        }
        self.awaited.remove(group);
        let before = self.streaks_before.get(group).copied().unwrap_or(0);
        self.streaks
            .insert(Arc::clone(group), before.saturating_add(1));
    }

    /// Whether a group is still to come in the window with this `end`.
    pub(super) fn awaits_groups(&self, end: Instant) -> bool {
        self.end == Some(end) && !self.awaited.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_flush_waits_only_for_the_groups_of_all_last_windows() {
        let (mut window, mut end) = (FlushWindow::default(), Instant::now());
        // Each letter is a write of a group, and `|` the first moment at which none is awaited.
        let first = ["a|b"; STREAK_MIN as usize].into_iter();
        for expected in first.chain(["bba|c", "ab|c", "a", "a|b"]) {
            end += Duration::from_secs(1);
            assert!(!window.awaits_groups(end), "no log was written yet");
            let mut seen = String::new();
            for group in expected.matches(char::is_alphabetic) {
                window.note(end, &group.into());
                seen += group;
                if !window.awaits_groups(end) && !seen.contains('|') {
                    seen += "|";
                }
            }
            assert_eq!(seen, expected);
        }
    }
}
