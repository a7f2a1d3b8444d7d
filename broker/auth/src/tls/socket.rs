//! The socket below a TLS connection.
//!
//! `TLS records ─► **socket** ─► kernel`. rustls writes even one record as a list of buffers, for
//! which tokio calls `writev`. That call treats the socket as a file first, and reads its inode and
//! its directory entry. They have left the processor's cache since the last PUBACK of a device.
//! `send` needs neither.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// A TCP stream that writes a list with only one buffer by `send`.
#[derive(Debug)]
pub struct RecordSocket(pub TcpStream);

impl AsyncRead for RecordSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for RecordSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        records: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match records {
            [record] => self.poll_write(context, record),
            _ => Pin::new(&mut self.0).poll_write_vectored(context, records),
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// The calls of this thread that Linux counts as writes to a file. `send` is none.
    fn file_writes() -> u64 {
        let rows = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        let count = rows.lines().find_map(|row| row.strip_prefix("syscw: "));
        count.unwrap().parse().unwrap()
    }

    #[tokio::test]
    async fn one_record_is_no_write_to_a_file_and_several_records_share_a_call() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut client = TcpStream::connect(address).await.unwrap();
        let mut socket = RecordSocket(listener.accept().await.unwrap().0);
        socket.0.writable().await.unwrap();
        let records = [IoSlice::new(b"a"), IoSlice::new(b"b")];
        for (count, writes) in [(1, 0), (2, 1)] {
            let before = file_writes();
            let written = socket.write_vectored(&records[..count]).await.unwrap();
            assert_eq!((written, file_writes() - before), (count, writes));
        }
        socket.shutdown().await.unwrap();
        let mut received = String::new();
        client.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "aab");
    }
}
