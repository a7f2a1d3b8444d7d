//! The priorities of log lines in the journal of systemd.
//!
//! The journal removes a prefix such as `<4>` from a line, and keeps it as the priority
//! (sd-daemon(3)). So `journalctl -p warning` finds the problems.

use std::io;

use rustix::fs::fstat;
use tracing::Level;

/// Whether standard error leads to the journal.
pub(super) fn has_stderr() -> bool {
    // A process whose standard error leads elsewhere can inherit the variable.
    let (Ok(stream), Ok(stderr)) = (std::env::var("JOURNAL_STREAM"), fstat(io::stderr())) else {
        return false;
    };
    stream == format!("{}:{}", stderr.st_dev, stderr.st_ino)
}

/// The prefix of a line, by the numbers of syslog(3).
pub(super) fn prefix(level: Level) -> &'static str {
    match level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        _ => "<7>",
    }
}
