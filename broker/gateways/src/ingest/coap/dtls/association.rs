//! One client's DTLS association (RFC 6347), without a socket.
//!
//! `datagrams ─► **association** ─► CoAP messages`. OpenSSL does the handshake and the records. It
//! reads and writes through a queue here.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, Read, Write};

use openssl::error::ErrorStack;
use openssl::ssl::{ErrorCode, Ssl, SslContext, SslStream};

use super::context::USED_KEY;

/// Largest datagram of a handshake, bytes: it fits the links of all devices (RFC 8200 §5 has 1280,
/// with the headers).
const MTU_BYTES: u32 = 1200;
/// Bytes of the header of a record.
const RECORD_HEADER: usize = 13;
/// Largest plaintext of one record, bytes.
const RECORD_BYTES_MAX: usize = 16 << 10;

thread_local! {
    /// For the plaintext of one record. It belongs to the thread, so that none is allocated and
    /// cleared for each datagram.
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; RECORD_BYTES_MAX]);
}

/// The datagrams that OpenSSL has yet to read, and has written.
#[derive(Debug, Default)]
struct Datagrams {
    received: VecDeque<Vec<u8>>,
    to_send: Vec<Vec<u8>>,
}

impl Read for Datagrams {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let datagram = self.received.pop_front().ok_or(io::ErrorKind::WouldBlock)?;
        // The rest of a datagram that is too long is lost, as with a socket.
        let bytes = datagram.len().min(buffer.len());
        buffer[..bytes].copy_from_slice(&datagram[..bytes]);
        Ok(bytes)
    }
}

impl Write for Datagrams {
    fn write(&mut self, datagram: &[u8]) -> io::Result<usize> {
        self.to_send.push(datagram.to_vec());
        Ok(datagram.len())
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// See the module.
pub(crate) struct Association(SslStream<Datagrams>);

/// The association has ended: by the client, or by an error.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct AssociationEnd(pub(crate) String);

impl From<ErrorStack> for AssociationEnd {
    fn from(error: ErrorStack) -> Self {
        AssociationEnd(error.to_string())
    }
}

impl Association {
    /// Begins the handshake with a client that has returned its cookie. `first` is its ClientHello
    /// without the cookie: OpenSSL counts the messages, and has to see both.
    pub(crate) fn accept(context: &SslContext, first: Vec<u8>) -> Result<Self, ErrorStack> {
        let mut ssl = Ssl::new(context)?;
        ssl.set_mtu(MTU_BYTES)?;
        ssl.set_accept_state();
        let mut association = Association(SslStream::new(ssl, Datagrams::default())?);
        // This asks for the cookie, which the client has sent already.
        if association.receive(first).is_ok() {
            association.output().clear();
        }
        Ok(association)
    }

    /// Reads a datagram, which may go on with the handshake or have messages for CoAP.
    pub(crate) fn receive(&mut self, datagram: Vec<u8>) -> Result<Vec<Vec<u8>>, AssociationEnd> {
        if has_possible_records(&datagram, self.overhead_bytes()) {
            self.0.get_mut().received.push_back(datagram);
        }
        self.advance()
    }

    /// Sends the last datagrams of an unfinished handshake again, if it is time. To be called each
    /// second while [`Association::is_established`] is false.
    pub(crate) fn advance(&mut self) -> Result<Vec<Vec<u8>>, AssociationEnd> {
        forget_errors();
        let mut messages = Vec::new();
        if !self.is_established() {
            match self.0.do_handshake() {
                Ok(()) => {}
                Err(error) if is_waiting(&error) => return Ok(messages),
                Err(error) => return Err(AssociationEnd(error.to_string())),
            }
        }
        BUFFER.with_borrow_mut(|buffer| {
            loop {
                match self.0.ssl_read(buffer) {
                    Ok(bytes) => messages.push(buffer[..bytes].to_vec()),
                    Err(error) if is_waiting(&error) => return Ok(messages),
                    Err(error) if error.code() == ErrorCode::ZERO_RETURN => {
                        return Err(AssociationEnd("closed by the client".to_owned()));
                    }
                    Err(error) => return Err(AssociationEnd(error.to_string())),
                }
            }
        })
    }

    /// Bytes by which a record of the client is longer than its plaintext.
    fn overhead_bytes(&self) -> usize {
        let suite = self.0.ssl().current_cipher();
        // Before there is a suite, only the long last message of a handshake is encrypted.
        let is_short = suite.is_some_and(|suite| {
            let name = suite.name();
            name.contains("CHACHA20") || name.ends_with("CCM8")
        });
        if is_short { 16 } else { 24 }
    }

    /// Encrypts one message.
    pub(crate) fn send(&mut self, message: &[u8]) -> Result<(), AssociationEnd> {
        forget_errors();
        let written = self.0.ssl_write(message);
        written.map_or_else(|error| Err(AssociationEnd(error.to_string())), |_| Ok(()))
    }

    /// Tells the client that the association ends.
    pub(crate) fn close(&mut self) {
        // The client need not answer, so a failure changes nothing.
        let _sent = self.0.shutdown();
    }

    /// The datagrams to send.
    pub(crate) fn output(&mut self) -> &mut Vec<Vec<u8>> {
        &mut self.0.get_mut().to_send
    }

    /// Whether the handshake is done.
    pub(crate) fn is_established(&self) -> bool {
        self.0.ssl().is_init_finished()
    }

    /// The name of the client's key, if it has proved one.
    pub(crate) fn key_name(&self) -> Option<&[u8]> {
        self.0.ssl().psk_identity()
    }

    /// That key.
    pub(crate) fn key(&self) -> Option<&[u8]> {
        self.0.ssl().ex_data(*USED_KEY).map(|key| &**key)
    }

    /// The certificates that the client has shown, its own first, DER.
    pub(crate) fn certificates(&self) -> Result<Vec<Vec<u8>>, ErrorStack> {
        let ssl = self.0.ssl();
        let Some(own) = ssl.peer_certificate() else {
            return Ok(Vec::new());
        };
        let mut chain = vec![own.to_der()?];
        // On the side of the server, OpenSSL leaves the client's own certificate out.
        for issuer in ssl.peer_cert_chain().into_iter().flatten() {
            let issuer = issuer.to_der()?;
            if issuer != chain[0] {
                chain.push(issuer);
            }
        }
        Ok(chain)
    }
}

/// Forgets errors that OpenSSL has ignored. It keeps them for the thread, and would report them
/// with the next call, which may be for another association.
fn forget_errors() {
    let _ignored = ErrorStack::get();
}

/// Whether OpenSSL waits for the next datagram.
fn is_waiting(error: &openssl::ssl::Error) -> bool {
    error.code() == ErrorCode::WANT_READ
}

/// Whether each encrypted record is long enough to be one. OpenSSL ignores forged records, but ends
/// the association after one that is too short.
fn has_possible_records(datagram: &[u8], overhead_bytes: usize) -> bool {
    let mut rest = datagram;
    while let Some((header, behind)) = rest.split_at_checked(RECORD_HEADER) {
        let bytes = usize::from(u16::from_be_bytes([header[11], header[12]]));
        let is_encrypted = header[3..5] != [0, 0];
        if is_encrypted && bytes < overhead_bytes {
            return false;
        }
        rest = behind.get(bytes..).unwrap_or_default();
    }
    // An empty datagram would count as the end.
    !datagram.is_empty()
}
