//! Records the flushed position of a log in a separate file. A log that ends before that position
//! has lost acknowledged data. The log files have a watermark, and so has the write-ahead log of
//! RocksDB.
//!
//! `writer ─► **watermark** ─► the next start`. A torn record at the end of a log is dropped. That
//! is right after a kill, but wrong after damage. Each flush of the log is marked before it is
//! acknowledged. The mark itself is flushed at most every 100 ms, and no acknowledgement waits for
//! that: after a kill the mark covers all acknowledged data, after a power cut all but the end.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

/// Interval between two flushes.
const FLUSH_INTERVAL: Duration = Duration::from_millis(100);
/// Each mark has its own sector, so that a damaged one does not affect the others.
const SLOT_BYTES: u64 = 4096;
/// Two marks that are flushed in turn, followed by the newest mark.
const SLOTS: u64 = 3;
const NEWEST: u64 = SLOTS - 1;

/// Writes the marks, and flushes them from a separate thread.
pub(crate) struct Watermark {
    file: Arc<File>,
    latest: Arc<AtomicU64>,
    wake: SyncSender<()>,
    // Comes after `wake`: the thread ends when that is dropped.
    _thread: FlushThread,
}

/// Waits for the end of the thread when it is dropped, so that a closed store changes no file.
struct FlushThread(Option<JoinHandle<()>>);

impl Drop for FlushThread {
    fn drop(&mut self) {
        if let Some(thread) = self.0.take() {
            thread.thread().unpark();
            // Only the report of a failure can panic there.
            let _reported = thread.join();
        }
    }
}

impl Watermark {
    /// Continues the file `path`. Calls `on_failure` if the file cannot be written.
    pub(crate) fn start(
        path: &Path,
        on_failure: Arc<dyn Fn(&str) + Send + Sync>,
    ) -> io::Result<Watermark> {
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;
        for slot in file.metadata()?.len() / SLOT_BYTES..SLOTS {
            // The slots are written, not only reserved, so that a mark can be written on a full
            // disk.
            file.write_all_at(&[0; SLOT_BYTES as usize], slot * SLOT_BYTES)?;
        }
        file.sync_all()?;
        File::open(path.parent().unwrap_or(path))?.sync_all()?;
        let file = Arc::new(file);
        let latest = Arc::new(AtomicU64::new(0));
        let (wake, woken) = sync_channel(1);
        let (shared, flushed) = (Arc::clone(&latest), Arc::clone(&file));
        let thread = std::thread::Builder::new()
            .name("watermark".to_owned())
            .spawn(move || {
                let mut slot = 0;
                while woken.recv().is_ok() {
                    let mark = shared.load(Ordering::Acquire);
                    let written = flushed
                        .write_all_at(&encode(mark), slot * SLOT_BYTES)
                        .and_then(|()| flushed.sync_data());
                    if let Err(error) = written {
                        on_failure(&format!("the watermark could not be written: {error}"));
                        return;
                    }
                    slot = 1 - slot;
                    std::thread::park_timeout(FLUSH_INTERVAL);
                }
            })?;
        Ok(Watermark {
            file,
            latest,
            wake,
            _thread: FlushThread(Some(thread)),
        })
    }

    /// Marks the log as flushed up to `sequence`. The mark survives a kill of the process as soon
    /// as this returns.
    ///
    /// # Errors
    /// The mark cannot be written.
    pub(crate) fn reached(&self, sequence: u64) -> io::Result<()> {
        let newest = NEWEST * SLOT_BYTES;
        self.file.write_all_at(&encode(sequence), newest)?;
        self.latest.store(sequence, Ordering::Release);
        // If the thread is already awake, it takes the newest mark.
        let _awake = self.wake.try_send(());
        Ok(())
    }
}

/// The last mark in the file `path`; 0 if there is none.
///
/// # Errors
/// The file cannot be read, or none of its marks is whole.
pub(crate) fn read(path: &Path) -> io::Result<u64> {
    let bytes = match std::fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        Err(error) => return Err(error),
    };
    // A new file is all zeros.
    if bytes.iter().all(|byte| *byte == 0) {
        return Ok(0);
    }
    let at = |slot: u64| {
        let from = usize::try_from(slot * SLOT_BYTES).ok()?;
        decode(bytes.get(from..from + 12)?.try_into().ok()?)
    };
    (0..SLOTS).filter_map(at).max().ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("{} is damaged", path.display()),
        )
    })
}

fn encode(mark: u64) -> [u8; 12] {
    let mut bytes = [0; 12];
    bytes[..8].copy_from_slice(&mark.to_be_bytes());
    bytes[8..].copy_from_slice(&crc32fast::hash(&mark.to_be_bytes()).to_be_bytes());
    bytes
}

fn decode(bytes: [u8; 12]) -> Option<u64> {
    let [mark @ .., a, b, c, d] = bytes;
    let mark: [u8; 8] = mark;
    // An empty slot is invalid: it has the checksum 0, and that of the number 0 is another one.
    (crc32fast::hash(&mark) == u32::from_be_bytes([a, b, c, d])).then(|| u64::from_be_bytes(mark))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(path: &Path, slot: u64, bytes: &[u8]) {
        let file = OpenOptions::new().write(true).open(path).expect("there");
        file.write_all_at(bytes, slot * SLOT_BYTES)
            .expect("written");
    }

    #[test]
    fn the_last_whole_mark_counts() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("watermark");
        assert_eq!(read(&path).expect("none"), 0);
        let watermark = Watermark::start(&path, Arc::new(|reason| panic!("{reason}")));
        let watermark = watermark.expect("starts");
        assert_eq!(read(&path).expect("empty"), 0);
        watermark.reached(500).expect("written");
        assert_eq!(read(&path).expect("at once"), 500);
        let is_flushed = |mark: u64| {
            let kept = std::fs::read(&path).expect("there");
            let flushed = &kept[..(NEWEST * SLOT_BYTES) as usize];
            flushed.windows(8).any(|bytes| bytes == mark.to_be_bytes())
        };
        for mark in [500, 700] {
            watermark.reached(mark).expect("written");
            while !is_flushed(mark) {
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        drop(watermark);
        let kept = std::fs::read(&path).expect("there");
        let slots: Vec<u64> = (0..SLOTS).collect();
        for whole in &slots {
            std::fs::write(&path, &kept).expect("written");
            for slot in slots.iter().filter(|slot| *slot != whole) {
                write(&path, *slot, &[0xff; 12]);
            }
            let left = read(&path).expect("one is whole");
            assert!(left == 500 || left == 700, "{left}");
        }
        for slot in slots {
            write(&path, slot, &[0xff; 12]);
        }
        assert!(read(&path).is_err());
    }

    #[test]
    fn a_file_with_two_slots_is_continued() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("watermark");
        let mut bytes = vec![0; 2 * SLOT_BYTES as usize];
        bytes[..12].copy_from_slice(&encode(500));
        std::fs::write(&path, bytes).expect("written");
        let watermark = Watermark::start(&path, Arc::new(|reason| panic!("{reason}")));
        let watermark = watermark.expect("starts");
        assert_eq!(read(&path).expect("whole"), 500);
        watermark.reached(501).expect("written");
        assert_eq!(read(&path).expect("whole"), 501);
    }
}
