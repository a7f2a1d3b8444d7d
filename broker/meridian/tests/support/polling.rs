//! Waits for a condition that only repeated questions can show.

use std::time::{Duration, Instant};

const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(400);
/// A pause is so many times as long as the question before it. Otherwise the questions of waiting
/// tests would take the processor from the nodes that they wait for.
const PAUSE_FACTOR: u32 = 5;

/// Returns whether `is_so` has returned true within `time_max`.
pub fn becomes_true(time_max: Duration, is_so: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + time_max;
    loop {
        let asked = Instant::now();
        if is_so() {
            return true;
        }
        if asked > deadline {
            return false;
        }
        std::thread::sleep((asked.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}
