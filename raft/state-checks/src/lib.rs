//! Takes the place of the crate `validit`, with the items that openraft names.
//!
//! With debug assertions, openraft checks the invariants of its state, which shows whether Meridian
//! keeps the contract of the storage. The original crate repeats the check at each access, also in
//! the nested states that a check reads. This one checks a state only at its first access and at
//! the first one after a change, which finds the same faults at the same moment.

use std::error::Error;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, Ordering};

/// A state with invariants.
pub trait Validate {
    /// Checks the invariants.
    ///
    /// # Errors
    /// Names one that does not hold.
    fn validate(&self) -> Result<(), Box<dyn Error>>;
}

/// Returns an error from [`Validate::validate`] unless the first value is at most the second one.
#[macro_export]
macro_rules! less_equal {
    ($low:expr, $high:expr) => { $crate::compare!($low, <=, $high) };
}

/// Returns an error from [`Validate::validate`] unless the first value is below the second one.
#[macro_export]
macro_rules! less {
    ($low:expr, $high:expr) => { $crate::compare!($low, <, $high) };
}

#[doc(hidden)]
#[macro_export]
macro_rules! compare {
    ($low:expr, $operator:tt, $high:expr) => {
        match (&$low, &$high) {
            (low, high) if low $operator high => {}
            (low, high) => {
                let rule = stringify!($low $operator $high);
                let place = concat!(file!(), ":", line!());
                return Err(format!("{place} expects {rule}, and has {low:?} and {high:?}").into());
            }
        }
    };
}

/// A state that panics at the first access after its invariants were broken, in a build with debug
/// assertions.
#[derive(Default)]
pub struct Valid<T> {
    state: T,
    /// The state has passed its check, and was not borrowed mutably since.
    is_checked: AtomicBool,
}

impl<T: Validate> Valid<T> {
    /// Takes a state, which is checked at its first access.
    pub fn new(state: T) -> Self {
        let is_checked = AtomicBool::new(false);
        Valid { state, is_checked }
    }

    /// Returns the state without a check.
    pub fn into_inner(self) -> T {
        self.state
    }

    #[inline]
    fn check_if_changed(&self) {
        if cfg!(debug_assertions) && !self.is_checked.load(Ordering::Relaxed) {
            self.check();
        }
    }

    #[inline(never)]
    fn check(&self) {
        if let Err(error) = self.state.validate() {
            panic!("the state of a Raft group is invalid: {error}");
        }
        self.is_checked.store(true, Ordering::Relaxed);
    }
}

impl<T: Validate> Deref for Valid<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        self.check_if_changed();
        &self.state
    }
}

impl<T: Validate> DerefMut for Valid<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        self.check_if_changed();
        if cfg!(debug_assertions) {
            *self.is_checked.get_mut() = false;
        }
        &mut self.state
    }
}

impl<T: Validate + Clone> Clone for Valid<T> {
    fn clone(&self) -> Self {
        Valid::new(T::clone(self))
    }
}

impl<T: Validate + PartialEq> PartialEq for Valid<T> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl<T: Validate + Eq> Eq for Valid<T> {}

// An invalid state can be printed, because that shows what is wrong with it.
impl<T: fmt::Debug> fmt::Debug for Valid<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.state.fmt(formatter)
    }
}

impl<T: fmt::Display> fmt::Display for Valid<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.state.fmt(formatter)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[derive(Default)]
    struct Progress {
        flushed: u64,
        submitted: u64,
        checks: Cell<u32>,
    }

    impl Validate for Progress {
        fn validate(&self) -> Result<(), Box<dyn Error>> {
            self.checks.set(self.checks.get() + 1);
            less_equal!(self.flushed, self.submitted);
            Ok(())
        }
    }

    #[test]
    fn a_state_is_checked_once_at_first_and_once_after_each_change() {
        let mut progress = Valid::new(Progress::default());
        assert_eq!([progress.checks.get(), progress.checks.get()], [1, 1]);
        progress.submitted = 1;
        assert_eq!([progress.checks.get(), progress.checks.get()], [2, 2]);
    }

    #[test]
    #[should_panic(expected = "expects self.flushed <= self.submitted, and has 1 and 0")]
    fn the_first_read_after_a_wrong_change_panics() {
        let mut progress = Valid::new(Progress::default());
        progress.flushed = 1;
        progress.checks.get();
    }

    #[test]
    #[should_panic(expected = "and has 1 and 0")]
    fn a_wrong_change_is_found_although_the_next_one_would_repair_it() {
        let mut progress = Valid::new(Progress::default());
        progress.flushed = 1;
        progress.submitted = 1;
    }
}
