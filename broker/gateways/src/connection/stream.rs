//! The byte streams that a connection reads from and writes to.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd};

use meridian_auth::tls::RecordSocket;
use meridian_websocket::WebSocketBytes;
use rustls::pki_types::CertificateDer;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::{client, server};

/// Any byte stream.
pub trait ClientStream: AsyncRead + AsyncWrite + Unpin + Send {
    /// The socket below, if the broker needs to wait for nothing but its readability.
    fn socket(&self) -> Option<BorrowedFd<'_>> {
        None
    }

    /// The socket that all written data go through in the end.
    fn outlet(&self) -> Option<BorrowedFd<'_>> {
        self.socket()
    }

    /// The stream of [`ClientStream::socket`], to register it in another runtime.
    fn tcp_mut(&mut self) -> Option<&mut TcpStream> {
        None
    }

    /// The certificates that the peer has shown, its own first.
    fn certificates(&self) -> &[CertificateDer<'static>] {
        &[]
    }

    /// Whether bytes have come since the last call that cannot be read yet, because their frame is
    /// not whole.
    fn take_progress(&mut self) -> bool {
        false
    }

    /// Brings the state of the stream into the processor's cache.
    fn prefetch(&self) {
        meridian_prefetch::prefetch(self);
    }
}

impl ClientStream for TcpStream {
    fn socket(&self) -> Option<BorrowedFd<'_>> {
        Some(self.as_fd())
    }

    fn tcp_mut(&mut self) -> Option<&mut TcpStream> {
        Some(self)
    }
}

impl ClientStream for server::TlsStream<RecordSocket> {
    fn socket(&self) -> Option<BorrowedFd<'_>> {
        self.get_ref().0.0.socket()
    }

    fn tcp_mut(&mut self) -> Option<&mut TcpStream> {
        Some(&mut self.get_mut().0.0)
    }
    fn certificates(&self) -> &[CertificateDer<'static>] {
        self.get_ref().1.peer_certificates().unwrap_or_default()
    }
}

impl ClientStream for client::TlsStream<TcpStream> {}

impl<S: ClientStream> ClientStream for WebSocketBytes<S> {
    fn outlet(&self) -> Option<BorrowedFd<'_>> {
        self.get_ref().outlet()
    }
    fn certificates(&self) -> &[CertificateDer<'static>] {
        self.get_ref().certificates()
    }
    fn take_progress(&mut self) -> bool {
        WebSocketBytes::take_progress(self)
    }
}

impl ClientStream for Box<dyn ClientStream> {
    fn socket(&self) -> Option<BorrowedFd<'_>> {
        (**self).socket()
    }

    fn tcp_mut(&mut self) -> Option<&mut TcpStream> {
        (**self).tcp_mut()
    }
    fn outlet(&self) -> Option<BorrowedFd<'_>> {
        (**self).outlet()
    }
    fn certificates(&self) -> &[CertificateDer<'static>] {
        (**self).certificates()
    }
    fn take_progress(&mut self) -> bool {
        (**self).take_progress()
    }
    fn prefetch(&self) {
        (**self).prefetch();
    }
}

/// Sets the receive low-water mark of `socket`: fewer than `bytes` do not make it readable. If the
/// mark is lowered and enough bytes are there, the system reports them at once (Linux,
/// `tcp_set_rcvlowat`).
///
/// # Errors
/// The system's error. The socket is then unchanged.
#[allow(unsafe_code, reason = "no safe library sets SO_RCVLOWAT")]
pub(super) fn set_receive_low_water(socket: BorrowedFd<'_>, bytes: usize) -> io::Result<()> {
    let bytes = libc::c_int::try_from(bytes).map_err(io::Error::other)?;
    let length = libc::socklen_t::try_from(size_of::<libc::c_int>()).map_err(io::Error::other)?;
    // SAFETY: the descriptor is open as long as it is borrowed, and the option's value is an int
    // that outlives the call (socket(7)).
    let set = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_RCVLOWAT,
            std::ptr::from_ref(&bytes).cast(),
            length,
        )
    };
    if set == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

/// Returns the bytes that were written to `socket` and that the peer's system has not acknowledged;
/// 0 if the number is unknown.
#[allow(unsafe_code, reason = "no safe library asks for TIOCOUTQ")]
pub(super) fn untaken(socket: BorrowedFd<'_>) -> usize {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the descriptor is open as long as it is borrowed, and the answer is an int that
    // outlives the call (tcp(7), SIOCOUTQ).
    let asked = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    if asked == 0 {
        usize::try_from(bytes).unwrap_or(0)
    } else {
        0
    }
}

/// Whether `socket` has received bytes, or the end of the stream, that are still unread. Asks the
/// system, because the runtime may not know yet.
pub(super) fn has_unread(socket: BorrowedFd<'_>) -> bool {
    peek(socket).is_ok()
}

/// Whether the peer has closed the connection, and all that it had sent was read.
pub(super) fn has_ended(socket: BorrowedFd<'_>) -> bool {
    match peek(socket) {
        Ok(bytes) => bytes == 0,
        Err(error) => !matches!(
            error.kind(),
            io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
        ),
    }
}

/// 1 if a byte can be read, 0 at the end.
fn peek(socket: BorrowedFd<'_>) -> io::Result<usize> {
    let mut byte = [MaybeUninit::uninit()];
    let flags = libc::MSG_PEEK | libc::MSG_DONTWAIT;
    SockRef::from(&socket).recv_with_flags(&mut byte, flags)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;

    const LOW_WATER_BYTES: usize = 16 << 10;

    async fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let address = listener.local_addr().expect("an address");
        let client = TcpStream::connect(address).await.expect("connects");
        let (server, _) = listener.accept().await.expect("accepts");
        // A new socket counts as readable until it was read from once.
        let read = server.try_read(&mut [0]);
        assert_eq!(
            read.expect_err("nothing came").kind(),
            io::ErrorKind::WouldBlock
        );
        (client, server)
    }

    #[tokio::test]
    async fn a_lowered_mark_makes_the_socket_readable_with_all_that_came_meanwhile() {
        let (mut client, server) = pair().await;
        set_receive_low_water(server.as_fd(), LOW_WATER_BYTES).expect("raised");
        client.write_all(b"ping").await.expect("written");
        let readable = timeout(Duration::from_millis(200), server.readable()).await;
        assert!(readable.is_err(), "a few bytes do not wake the reader");
        set_receive_low_water(server.as_fd(), 1).expect("lowered");
        let readable = timeout(Duration::from_secs(10), server.readable()).await;
        readable
            .expect("bytes that were there wake at once")
            .expect("readable");
        let mut bytes = [0; 8];
        assert_eq!(server.try_read(&mut bytes).expect("read"), 4);
    }

    #[tokio::test]
    async fn bytes_that_the_client_has_not_read_are_counted_until_it_reads_them() {
        let (mut client, server) = pair().await;
        while server.writable().await.is_ok() && server.try_write(&[0; 65_536]).is_ok() {}
        let full = untaken(server.as_fd());
        assert!(full > 0);
        let mut buffer = vec![0; 1 << 20];
        while untaken(server.as_fd()) >= full {
            let read = timeout(Duration::from_secs(10), client.read(&mut buffer));
            assert!(read.await.expect("there is more").expect("read") > 0);
        }
    }

    #[tokio::test]
    async fn received_data_is_detected_before_the_runtime_reports_it() {
        let (client, server) = pair().await;
        assert!(!has_unread(server.as_fd()));
        client.try_write(b"x").expect("written");
        assert!(has_unread(server.as_fd()), "a byte");
        assert_eq!(
            server.try_read(&mut [0]).expect_err("not known").kind(),
            io::ErrorKind::WouldBlock
        );
        server.readable().await.expect("readable");
        assert_eq!(server.try_read(&mut [0; 2]).expect("read"), 1);
        assert!(!has_unread(server.as_fd()));
        drop(client);
        assert!(has_unread(server.as_fd()), "the end");
    }

    #[tokio::test]
    async fn the_end_and_a_full_buffer_wake_the_reader_despite_the_raised_mark() {
        let (client, server) = pair().await;
        set_receive_low_water(server.as_fd(), LOW_WATER_BYTES).expect("raised");
        drop(client);
        let readable = timeout(Duration::from_secs(10), server.readable()).await;
        readable.expect("the end wakes").expect("readable");
        let (mut client, server) = pair().await;
        set_receive_low_water(server.as_fd(), LOW_WATER_BYTES).expect("raised");
        let much = vec![0; 8 * LOW_WATER_BYTES];
        client.write_all(&much).await.expect("written");
        let readable = timeout(Duration::from_secs(10), server.readable()).await;
        readable.expect("many bytes wake").expect("readable");
    }
}
