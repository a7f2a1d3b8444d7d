//! The processor time that this process has used.

use std::fs;
use std::time::Duration;

/// The unit of the times in `/proc` (`USER_HZ`), milliseconds.
const TICK_MS: u64 = 10;

/// The time of all threads since the start; `None` if the system does not tell it.
#[must_use]
pub fn used() -> Option<Duration> {
    used_in(&fs::read_to_string("/proc/self/stat").ok()?)
}

/// Adds `utime` and `stime`, the fields 14 and 15. The second field is the name of the program in
/// parentheses, which may have any characters.
fn used_in(stat: &str) -> Option<Duration> {
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    let mut ticks = || fields.next()?.parse::<u64>().ok();
    Some(Duration::from_millis((ticks()? + ticks()?) * TICK_MS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_is_that_of_the_program_and_of_the_kernel_for_it() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 900 0 3 0 120 30 5 5 20 0 9";
        assert_eq!(used_in(stat), Some(Duration::from_millis(1500)));
        assert_eq!(used_in("7 (a) S 1"), None);
    }
}
