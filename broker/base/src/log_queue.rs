//! Lines of the log on their way to standard error: `tracing ─► **queue** ─► one thread ─► standard
//! error`.
//!
//! Standard error may block for ever (a pipe without a reader) or fail (a full volume, a closed
//! pipe). Only the thread of the queue writes to it, so it can neither stop nor slow down the
//! broker: lines that find no room, or cannot be written, are dropped and counted.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// Lines that wait for standard error, in memory. Further ones are dropped.
const QUEUE_BYTES_MAX: usize = 8 << 20;
/// How long the writer of an error waits until standard error has it: the process may end right
/// after it.
const URGENT_TIMEOUT: Duration = Duration::from_millis(200);

/// The queue of this process's standard error, once the log goes there.
static STDERR: OnceLock<LogQueue> = OnceLock::new();

/// See the module. Cheap to clone.
#[derive(Clone)]
pub struct LogQueue {
    shared: Arc<LogQueueState>,
}

struct LogQueueState {
    queue: Mutex<LineQueue>,
    /// Notified when a line was pushed, and when one was written or dropped.
    changed: Condvar,
}

#[derive(Default)]
struct LineQueue {
    waiting: VecDeque<Vec<u8>>,
    waiting_bytes: usize,
    /// Number of lines pushed since the start.
    pushed: u64,
    /// Number of these lines that were written or dropped.
    finished: u64,
    dropped: u64,
    /// An urgent line was not written in time. Until the queue is empty, further ones do not wait.
    is_stuck: bool,
}

/// The queue of standard error; the first call starts its thread.
///
/// # Errors
/// The system's, if the thread cannot be started.
pub fn start_stderr() -> io::Result<&'static LogQueue> {
    if let Some(started) = STDERR.get() {
        return Ok(started);
    }
    let queue = LogQueue::start(io::stderr())?;
    Ok(STDERR.get_or_init(|| queue))
}

/// The queue of standard error, if [`start_stderr`] was called.
pub fn stderr() -> Option<&'static LogQueue> {
    STDERR.get()
}

impl LogQueue {
    /// Starts the thread that writes to `output`.
    fn start(output: impl Write + Send + 'static) -> io::Result<LogQueue> {
        let queue = LogQueue {
            shared: Arc::new(LogQueueState {
                queue: Mutex::default(),
                changed: Condvar::new(),
            }),
        };
        let shared = Arc::clone(&queue.shared);
        std::thread::Builder::new()
            .name("log".to_owned())
            .spawn(move || shared.write_to(output))?;
        Ok(queue)
    }

    /// Queues one line, its end included, or drops it if there is no room.
    pub fn push(&self, line: Vec<u8>) {
        let mut queue = self.shared.queue.lock();
        if queue.waiting_bytes + line.len() > QUEUE_BYTES_MAX {
            queue.dropped += 1;
            return;
        }
        queue.waiting_bytes += line.len();
        queue.waiting.push_back(line);
        queue.pushed += 1;
        self.shared.changed.notify_all();
    }

    /// Queues a line that may be the last one of this process, and waits a moment until it is
    /// written. While standard error is blocked, only the first such line waits.
    pub fn push_urgent(&self, line: Vec<u8>) {
        self.push(line);
        if !self.shared.queue.lock().is_stuck && !self.flush(URGENT_TIMEOUT) {
            self.shared.queue.lock().is_stuck = true;
        }
    }

    /// Waits until all lines that were pushed before are written or dropped, for `timeout` at
    /// most. Whether they are.
    pub fn flush(&self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        let mut queue = self.shared.queue.lock();
        let pushed = queue.pushed;
        while queue.finished < pushed {
            let waited = self.shared.changed.wait_until(&mut queue, deadline);
            if waited.timed_out() {
                return queue.finished >= pushed;
            }
        }
        true
    }

    /// Lines that were dropped since the start.
    pub fn dropped(&self) -> u64 {
        self.shared.queue.lock().dropped
    }
}

impl LogQueueState {
    /// Writes what is pushed, for as long as the process lives.
    fn write_to(&self, mut output: impl Write) {
        let mut reported = 0;
        loop {
            let line = self.next();
            let written = output.write_all(&line).and_then(|()| output.flush());
            let unreported = self.finish(line.len(), written.is_ok()) - reported;
            // Logged once there is room again, through `tracing`, which has the format.
            if written.is_ok() && unreported > 0 && self.has_room() {
                reported += unreported;
                tracing::warn!(
                    lines = unreported,
                    "Dropped log lines, because standard error was blocked or could not be written"
                );
            }
        }
    }

    fn next(&self) -> Vec<u8> {
        let mut queue = self.queue.lock();
        loop {
            if let Some(line) = queue.waiting.pop_front() {
                return line;
            }
            self.changed.wait(&mut queue);
        }
    }

    /// Records the result of a line. Returns how many lines were dropped since the start.
    fn finish(&self, bytes: usize, is_written: bool) -> u64 {
        let mut queue = self.queue.lock();
        queue.waiting_bytes -= bytes;
        queue.finished += 1;
        queue.dropped += u64::from(!is_written);
        queue.is_stuck &= queue.finished < queue.pushed;
        self.changed.notify_all();
        queue.dropped
    }

    fn has_room(&self) -> bool {
        self.queue.lock().waiting_bytes <= QUEUE_BYTES_MAX / 2
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// An output that blocks until the test allows a write, and fails on request.
    struct Gate {
        outcomes: mpsc::Receiver<io::Result<()>>,
        written: mpsc::Sender<Vec<u8>>,
    }

    impl Write for Gate {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            self.outcomes.recv().map_err(io::Error::other)??;
            self.written.send(line.to_vec()).map_err(io::Error::other)?;
            Ok(line.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn gated() -> (
        LogQueue,
        mpsc::Sender<io::Result<()>>,
        mpsc::Receiver<Vec<u8>>,
    ) {
        let (open, outcomes) = mpsc::channel();
        let (written, lines) = mpsc::channel();
        let queue = LogQueue::start(Gate { outcomes, written }).unwrap();
        (queue, open, lines)
    }

    #[test]
    fn lines_that_find_no_room_are_dropped_and_the_others_keep_their_order() {
        let (queue, open, lines) = gated();
        let large = QUEUE_BYTES_MAX / 2;
        for first in *b"abc" {
            queue.push(vec![first; large]);
        }
        assert_eq!(queue.dropped(), 1);
        open.send(Ok(())).unwrap();
        open.send(Ok(())).unwrap();
        assert!(queue.flush(Duration::from_secs(60)));
        queue.push(b"d".to_vec());
        open.send(Ok(())).unwrap();
        assert!(queue.flush(Duration::from_secs(60)));
        let firsts: Vec<u8> = lines.try_iter().map(|line| line[0]).collect();
        assert_eq!(firsts, b"abd");
        assert_eq!(queue.dropped(), 1);
    }

    #[test]
    fn a_line_that_cannot_be_written_is_counted_and_the_next_one_is_tried() {
        let (queue, open, lines) = gated();
        open.send(Err(io::ErrorKind::StorageFull.into())).unwrap();
        open.send(Ok(())).unwrap();
        queue.push(b"lost".to_vec());
        queue.push(b"kept".to_vec());
        assert!(queue.flush(Duration::from_secs(60)));
        assert_eq!(queue.dropped(), 1);
        assert_eq!(lines.try_iter().collect::<Vec<_>>(), [b"kept"]);
    }

    #[test]
    fn only_the_first_urgent_line_waits_for_a_blocked_output() {
        let (queue, open, lines) = gated();
        queue.push_urgent(b"first".to_vec());
        assert!(queue.shared.queue.lock().is_stuck);
        queue.push_urgent(b"second".to_vec());
        open.send(Ok(())).unwrap();
        open.send(Ok(())).unwrap();
        assert!(queue.flush(Duration::from_secs(60)));
        assert!(!queue.shared.queue.lock().is_stuck);
        open.send(Ok(())).unwrap();
        queue.push_urgent(b"third".to_vec());
        assert_eq!(lines.try_iter().count(), 3, "the last one was waited for");
    }
}
