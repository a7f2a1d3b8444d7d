//! The log on standard error: one line for each event.
//!
//! Log lines contain client ids and topics, which remote clients choose. Escaping keeps them from
//! looking like a line of their own, and from controlling the terminal of the reader.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::panic::PanicHookInfo;
use std::time::Duration;

use meridian_base::log_queue::{self, LogQueue};
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

use super::terminal::{printable, printable_json, printable_lines};
use super::{CommandResult, journal};

/// How long the end of the process waits for lines that standard error has not taken yet.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The two modules of openraft log an error for each message that is under way when a group stops
/// in order. The cause of any other stop is logged by the core of the group.
const DEFAULT_FILTER: &str =
    "info,openraft=error,openraft::raft::raft_inner=off,openraft::core::heartbeat::worker=off";

/// Logs what `RUST_LOG` asks for; by default what an operator must know. Panics are logged as well,
/// because the standard library would write them itself, and might wait for standard error.
///
/// # Errors
/// If the thread that writes the log cannot be started.
pub(super) fn log_to_stderr(json: bool) -> CommandResult {
    let queue = log_queue::start_stderr()
        .map_err(|error| format!("could not start the thread that writes the log: {error}"))?;
    let filter = tracing_subscriber::EnvFilter::try_from_default_env()
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new(DEFAULT_FILTER));
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        // The colours would be escaped by the writer below.
        .with_ansi(false)
        .with_writer(QueueWriter {
            queue,
            json,
            for_journal: journal::has_stderr(),
        });
    // The first call counts; a second one would set the same.
    let _already_set = if json {
        builder.json().try_init()
    } else {
        builder.try_init()
    };
    std::panic::set_hook(Box::new(log_panic));
    Ok(())
}

fn log_panic(panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let thread = thread.name().unwrap_or("unnamed");
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        tracing::error!(%backtrace, "Thread {thread} {panic}");
    } else {
        tracing::error!("Thread {thread} {panic}");
    }
}

/// Writes the reason why a command has failed to standard error, behind what was logged before.
pub(super) fn report_failure(message: &str) {
    // The message may quote remote input.
    let text = format!("meridian: {}", printable_lines(message));
    let prefix = if journal::has_stderr() {
        journal::prefix(Level::ERROR)
    } else {
        ""
    };
    let lines: Vec<String> = text.lines().map(|line| format!("{prefix}{line}")).collect();
    let text = lines.join("\n");
    match log_queue::stderr() {
        Some(queue) => queue.push(format!("{text}\n").into_bytes()),
        None => print_stderr!("{text}"),
    }
}

/// Waits a moment for standard error to take the last lines, before the process ends.
pub(super) fn finish() {
    if let Some(queue) = log_queue::stderr() {
        // A blocked pipe does not keep the process from ending.
        let _all_written = queue.flush(FLUSH_TIMEOUT);
    }
}

struct QueueWriter {
    queue: &'static LogQueue,
    json: bool,
    for_journal: bool,
}

impl<'a> MakeWriter<'a> for QueueWriter {
    type Writer = LineWriter<QueuedLine>;

    fn make_writer(&'a self) -> Self::Writer {
        LineWriter {
            to: QueuedLine {
                queue: self.queue,
                is_urgent: false,
            },
            json: self.json,
            prefix: "",
        }
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> Self::Writer {
        let mut lines = self.make_writer();
        // Errors are rare, and some are the last words of the process.
        lines.to.is_urgent = *event.level() == Level::ERROR;
        if self.for_journal {
            lines.prefix = journal::prefix(*event.level());
        }
        lines
    }
}

struct QueuedLine {
    queue: &'static LogQueue,
    is_urgent: bool,
}

impl Write for QueuedLine {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.is_urgent {
            self.queue.push_urgent(line.to_vec());
        } else {
            self.queue.push(line.to_vec());
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Takes one event at a time, its end included, and writes one line.
struct LineWriter<W> {
    to: W,
    json: bool,
    prefix: &'static str,
}

impl<W: Write> Write for LineWriter<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        let text = text.strip_suffix('\n').unwrap_or(&text);
        let text = if self.json {
            printable_json(text)
        } else {
            printable(text)
        };
        let line = format!("{}{text}\n", self.prefix);
        self.to.write_all(line.as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(event: &str, json: bool) -> String {
        let mut out = Vec::new();
        let mut lines = LineWriter {
            to: &mut out,
            json,
            prefix: "<6>",
        };
        lines.write_all(event.as_bytes()).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn messages_to_a_group_that_has_stopped_are_no_errors() {
        let log = tracing_subscriber::fmt().with_env_filter(DEFAULT_FILTER);
        tracing::subscriber::with_default(log.finish(), || {
            assert!(!tracing::enabled!(target: "openraft::raft::raft_inner", Level::ERROR));
            assert!(tracing::enabled!(target: "openraft::core::raft_core", Level::ERROR));
        });
    }

    /// Attack S41.
    #[test]
    fn control_characters_in_a_client_id_are_escaped_in_the_log() {
        let event = "INFO Gone. client=a\nERROR forged \u{1b}]0;x\u{202e}\n";
        let written = r"INFO Gone. client=a\nERROR forged \x1b]0;x\u{202e}";
        assert_eq!(line(event, false), format!("<6>{written}\n"));
        let event = "{\"client\":\"a\\n\u{202e}\"}\n";
        assert_eq!(line(event, true), "<6>{\"client\":\"a\\n\\u202e\"}\n");
    }
}
