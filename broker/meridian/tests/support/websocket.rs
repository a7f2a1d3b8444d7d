//! MQTT in WebSocket, with frames made by hand (RFC 6455 §5.2).

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use super::client::WAIT;

/// The first byte of a binary frame that is a whole message.
pub const BINARY: u8 = 0x82;

/// The request for a WebSocket. `more` is added to its header: whole lines, each with its end.
pub fn upgrade_request(host: &str, protocols: &str, more: &str) -> String {
    format!(
        "GET /mqtt HTTP/1.1\r\nHost: {host}\r\n{more}Connection: Upgrade\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
         Sec-WebSocket-Protocol: {protocols}\r\n\r\n"
    )
}

/// One frame of up to 125 bytes, masked with zeros, which leave the payload unchanged.
pub fn masked(first: u8, payload: &[u8]) -> Vec<u8> {
    let length = 0x80 | u8::try_from(payload.len()).unwrap();
    [&[first, length, 0, 0, 0, 0], payload].concat()
}

/// The client's end of a connection.
pub struct Socket(pub TcpStream);

impl Socket {
    /// Sends the request for a WebSocket, and returns the header of the answer.
    pub fn open(port: u16, request: &str) -> (Self, String) {
        let mut socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
        socket.set_read_timeout(Some(WAIT)).unwrap();
        socket.write_all(request.as_bytes()).unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            socket.read_exact(&mut byte).unwrap();
            head.push(byte[0]);
        }
        (Socket(socket), String::from_utf8(head).unwrap())
    }

    /// Sends one frame of up to 125 bytes.
    pub fn frame(&mut self, first: u8, payload: &[u8]) {
        self.0.write_all(&masked(first, payload)).unwrap();
    }

    /// The payloads of the next binary frames, until there are `wanted` bytes.
    pub fn bytes(&mut self, wanted: usize) -> Vec<u8> {
        let mut got = Vec::new();
        while got.len() < wanted {
            let mut head = [0; 2];
            self.0.read_exact(&mut head).unwrap();
            assert_eq!(head[0], BINARY, "a binary frame, whole");
            let mut payload = vec![0; usize::from(head[1])];
            self.0.read_exact(&mut payload).unwrap();
            got.extend(payload);
        }
        got
    }

    /// Whether the server closes without another packet.
    pub fn is_closed(&mut self) -> bool {
        let mut rest = Vec::new();
        let end = self.0.read_to_end(&mut rest);
        end.is_ok() && rest.first().is_none_or(|opcode| *opcode == 0x88)
    }
}
