//! Makes the frames of a backup from its files.
//!
//! `export ─► **frames** ─► stream`.

use std::io::{self, Write};
use std::sync::Arc;

use bytes::Bytes;
use meridian_cluster::Vitals;
use tokio::sync::mpsc;

use crate::stream::{DATA_BYTES_MAX, FileContent, Note, data_frame};

/// Number of frames that wait for the receiver.
const WAITING_MAX: usize = 4;

/// Sends frames. Blocks while the receiver is behind.
pub(crate) struct FrameSender {
    frames: mpsc::Sender<Bytes>,
    vitals: Arc<Vitals>,
}

impl FrameSender {
    pub(crate) fn channel(vitals: &Arc<Vitals>) -> (Self, mpsc::Receiver<Bytes>) {
        let (frames, ready) = mpsc::channel(WAITING_MAX);
        let vitals = Arc::clone(vitals);
        (FrameSender { frames, vitals }, ready)
    }

    /// Begins a file.
    pub(crate) fn begin(&self, content: FileContent) -> io::Result<Data<'_>> {
        self.send(Note::File(content).to_frame())?;
        Ok(Data {
            sender: self,
            waiting: Vec::new(),
        })
    }

    pub(crate) fn send(&self, frame: Bytes) -> io::Result<()> {
        if self.vitals.is_stopping() {
            return Err(io::Error::other("the node stops"));
        }
        let sent = self.frames.blocking_send(frame);
        sent.map_err(|_| io::Error::other("the receiver has closed the connection"))
    }

    /// Sends the last note, also while the node stops.
    pub(crate) fn end(&self, last: &Note) {
        // The receiver may be gone.
        let _gone = self.frames.blocking_send(last.to_frame());
    }
}

/// Sends the bytes of a file. A frame ends at each flush, so that it has a whole part of a state.
pub(crate) struct Data<'a> {
    sender: &'a FrameSender,
    waiting: Vec<u8>,
}

impl Write for Data<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(DATA_BYTES_MAX - self.waiting.len());
        self.waiting.extend_from_slice(&bytes[..taken]);
        if self.waiting.len() == DATA_BYTES_MAX {
            self.flush()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        if !self.waiting.is_empty() {
            self.sender.send(data_frame(&self.waiting))?;
            self.waiting.clear();
        }
        Ok(())
    }
}
