//! Messages on a stream: a four-byte big-endian length, then the message.
//!
//! Memory grows with the bytes that have arrived, never with an announced length.

use std::io;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::long_work::long_copy;

/// Maximum of bytes in a message. A larger one ends the connection.
pub(crate) const FRAME_BYTES_MAX: usize = 64 << 20;
/// The same limit for the first message of a peer, before it is identified.
pub(crate) const HELLO_BYTES_MAX: usize = 4 << 10;

const HEADER_BYTES: usize = 4;
/// Bytes reserved for one read.
const READ_BYTES: usize = 64 << 10;
/// The rest of the reserved bytes is used down to this size.
const READ_BYTES_MIN: usize = 4 << 10;
/// Shorter messages are copied out of the buffer. The log caches its last entries, and each small
/// one of a quiet group would otherwise keep a whole buffer allocated.
const SHARED_BYTES_MIN: usize = READ_BYTES / 2;

/// A message with its length before it.
pub(crate) fn encode(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    long_copy(length, || {
        let mut frame = BytesMut::with_capacity(HEADER_BYTES + length);
        frame.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
        message
            .encode(&mut frame)
            .expect("a BytesMut grows as it must");
        frame.freeze()
    })
}

/// Reads messages from a stream. It must be the only reader.
pub(crate) struct FrameReader<R> {
    stream: R,
    idle_max: Duration,
    buffer: BytesMut,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    /// Fails with `TimedOut` if no byte comes for `idle_max`.
    pub(crate) fn new(stream: R, idle_max: Duration) -> Self {
        FrameReader {
            stream,
            idle_max,
            buffer: BytesMut::new(),
        }
    }

    /// The next message; `None` if the stream ends between two messages. Cancel safe.
    ///
    /// # Errors
    /// The error of the stream; `InvalidData` for a message that is too long or cannot be decoded;
    /// `TimedOut`.
    pub(crate) async fn next<M: Message + Default>(
        &mut self,
        bytes_max: usize,
    ) -> io::Result<Option<M>> {
        self.next_in_parts(bytes_max, || ()).await
    }

    /// The same, but calls `on_part` each time that only a part of the message has come.
    pub(crate) async fn next_in_parts<M: Message + Default>(
        &mut self,
        bytes_max: usize,
        mut on_part: impl FnMut(),
    ) -> io::Result<Option<M>> {
        loop {
            if let Some(length) = self.buffer.first_chunk::<HEADER_BYTES>() {
                let length = u32::from_be_bytes(*length) as usize;
                if length > bytes_max {
                    return Err(invalid(format!(
                        "a message has {length} bytes; the limit is {bytes_max}"
                    )));
                }
                if self.buffer.len() >= HEADER_BYTES + length {
                    self.buffer.advance(HEADER_BYTES);
                    return M::decode(self.take(length))
                        .map(Some)
                        .map_err(|error| invalid(format!("could not decode a message: {error}")));
                }
                on_part();
            }
            // Long messages keep their parts of the buffer, so a reserve may allocate a new one.
            if self.buffer.capacity() - self.buffer.len() < READ_BYTES_MIN {
                self.buffer.reserve(READ_BYTES);
            }
            let read = self.stream.read_buf(&mut self.buffer);
            let read = tokio::time::timeout(self.idle_max, read).await;
            if read.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?? == 0 {
                return if self.buffer.is_empty() {
                    Ok(None)
                } else {
                    Err(io::ErrorKind::UnexpectedEof.into())
                };
            }
        }
    }

    fn take(&mut self, length: usize) -> Bytes {
        let message = self.buffer.split_to(length);
        if length < SHARED_BYTES_MIN {
            return Bytes::copy_from_slice(&message);
        }
        message.freeze()
    }
}

fn invalid(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

#[cfg(test)]
mod tests {
    use meridian_proto::raft::v1;

    use super::*;

    #[tokio::test]
    async fn a_long_length_is_refused_from_the_header_and_nothing_is_reserved() {
        let mut reader = FrameReader::new(&[0xFF_u8, 0xFF, 0xFF, 0xFF, 0x0A][..], Duration::MAX);
        let refused = reader.next::<v1::Frame>(FRAME_BYTES_MAX).await;
        assert_eq!(
            refused.expect_err("4 GiB").kind(),
            io::ErrorKind::InvalidData
        );
        assert!(reader.buffer.capacity() <= 2 * READ_BYTES);
        // An allowed length, but only five bytes of the message ever come.
        let mut reader = FrameReader::new(&[0x03_u8, 0xFF, 0xFF, 0xFF, 0x0A][..], Duration::MAX);
        let cut = reader.next::<v1::Frame>(FRAME_BYTES_MAX).await;
        assert_eq!(cut.expect_err("cut").kind(), io::ErrorKind::UnexpectedEof);
        assert!(reader.buffer.capacity() <= 2 * READ_BYTES);
    }

    #[tokio::test]
    async fn a_short_message_does_not_keep_the_buffer_allocated() {
        let body = Some(v1::frame::Body::Request(vec![7; 20].into()));
        let stream = encode(&v1::Frame { id: 1, body });
        let mut reader = FrameReader::new(&stream[..], Duration::MAX);
        let frame = reader.next::<v1::Frame>(FRAME_BYTES_MAX).await;
        let Some(v1::frame::Body::Request(kept)) = frame.unwrap().unwrap().body else {
            panic!("a request was sent");
        };
        assert!(kept.is_unique());
    }

    #[tokio::test]
    async fn messages_come_back_however_the_stream_cuts_them() {
        let frames: Vec<v1::Frame> = (0..50)
            .map(|id| v1::Frame {
                id,
                body: Some(v1::frame::Body::Request(vec![7; id as usize * 100].into())),
            })
            .collect();
        let stream: Vec<u8> = frames.iter().flat_map(encode).collect();
        for step in [1, 3, 1000, 1 << 20] {
            let (mut remote, local) = tokio::io::duplex(step);
            let bytes = stream.clone();
            tokio::spawn(
                async move { tokio::io::AsyncWriteExt::write_all(&mut remote, &bytes).await },
            );
            let mut reader = FrameReader::new(local, Duration::MAX);
            let mut read: Vec<v1::Frame> = Vec::new();
            while let Some(frame) = reader.next(FRAME_BYTES_MAX).await.expect("whole") {
                read.push(frame);
            }
            assert_eq!(read, frames);
        }
    }
}
