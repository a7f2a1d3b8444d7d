//! Gives the free pages of the allocator back to the system, between the steps of a large change.
//!
//! The allocator keeps freed pages for seconds, and each step of a change runs on another thread,
//! which does not get them. So the memory of all steps would add up.

use std::sync::OnceLock;

/// After a smaller change, it is not worth that all threads must fetch their pages again.
const CHANGE_BYTES_MIN: usize = 1 << 20;

static RELEASE: OnceLock<fn()> = OnceLock::new();

/// Names the function that does so for the allocator of this program. The first call counts.
pub fn release_with(release: fn()) {
    RELEASE.get_or_init(|| release);
}

/// Ends a step of a change of this size. For a large one, that can take milliseconds.
pub fn release_after(change_bytes: usize) {
    if let Some(release) = RELEASE.get().filter(|_| change_bytes >= CHANGE_BYTES_MIN) {
        release();
    }
}
