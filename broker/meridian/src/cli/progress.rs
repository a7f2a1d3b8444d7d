//! Shows the progress of long commands on standard error.
//!
//! On a terminal, one line changes in place. Elsewhere, such as in the mail of a cron job, a line a
//! minute is enough.

use std::io::{IsTerminal as _, Write, stderr};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

/// Interval between two updates on a terminal.
const TERMINAL_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between two lines elsewhere.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Runs `act`. Meanwhile, shows what `state` returns, and the time since the start.
pub(super) fn with_progress<T>(state: impl Fn() -> String + Send, act: impl FnOnce() -> T) -> T {
    let is_terminal = stderr().is_terminal();
    let mut line = ProgressLine {
        out: stderr(),
        is_terminal,
        width: 0,
    };
    let report = move |seconds: u64| {
        line.show(&format!("meridian: {} after {seconds} s", state()));
    };
    let interval = if is_terminal {
        TERMINAL_INTERVAL
    } else {
        LOG_INTERVAL
    };
    reporting(interval, report, act)
}

/// Runs `act`. While it runs, calls `report` in each interval with the seconds since the start.
fn reporting<T>(
    interval: Duration,
    mut report: impl FnMut(u64) + Send,
    act: impl FnOnce() -> T,
) -> T {
    let start = Instant::now();
    std::thread::scope(|threads| {
        let (running, ended) = mpsc::channel::<()>();
        threads.spawn(move || {
            while ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                report(start.elapsed().as_secs());
            }
        });
        let result = act();
        drop(running);
        result
    })
}

/// The line with the progress.
struct ProgressLine<W: Write> {
    out: W,
    is_terminal: bool,
    /// Characters of the line that a terminal shows.
    width: usize,
}

impl<W: Write> ProgressLine<W> {
    /// If standard error is closed, the exit code still reports the result.
    fn show(&mut self, text: &str) {
        if !self.is_terminal {
            let _closed = writeln!(self.out, "{text}");
            return;
        }
        // Blanks cover the rest of a longer line.
        let width = self.width;
        let _closed = write!(self.out, "\r{text:width$}");
        self.width = text.chars().count();
    }
}

impl<W: Write> Drop for ProgressLine<W> {
    /// Lets the next output begin in a line of its own.
    fn drop(&mut self) {
        if self.width > 0 {
            let _closed = writeln!(self.out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_reported_while_the_command_runs() {
        let (sender, reports) = mpsc::channel();
        let report = move |seconds: u64| sender.send(seconds).unwrap();
        let received = reporting(Duration::from_millis(1), report, || {
            reports.recv_timeout(Duration::from_secs(60))
        });
        assert!(received.is_ok());
    }

    #[test]
    fn a_terminal_shows_one_line_and_a_file_gets_several() {
        for (is_terminal, expected) in [(true, "\r10 MB\r9 MB \n"), (false, "10 MB\n9 MB\n")] {
            let mut out = Vec::new();
            let mut line = ProgressLine {
                out: &mut out,
                is_terminal,
                width: 0,
            };
            line.show("10 MB");
            line.show("9 MB");
            drop(line);
            assert_eq!(String::from_utf8(out).unwrap(), expected);
        }
    }
}
