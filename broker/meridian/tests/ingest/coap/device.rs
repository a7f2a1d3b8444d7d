//! A device that speaks CoAP, with or without DTLS.

use std::collections::{HashSet, VecDeque};
use std::io::{self, Read, Write};
use std::net::UdpSocket;
use std::time::{Duration, Instant};

use coap_lite::{CoapOption, MessageClass, MessageType, Packet, RequestType};
use openssl::ssl::{ErrorCode, Ssl, SslContext, SslMethod, SslOptions, SslStream};

use crate::support::client::WAIT;

/// How long a datagram is waited for, before the device looks what else is to be done.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time after which a request is repeated (RFC 7252 §4.8).
const REPEAT: Duration = Duration::from_secs(2);
/// The option with which a device proves its address (RFC 9175).
const ECHO: CoapOption = CoapOption::Unknown(252);
const BLOCK_BYTES: usize = 1024;

/// A connected socket, as a stream of datagrams.
#[derive(Debug)]
struct Datagrams(UdpSocket);

impl Read for Datagrams {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.recv(buffer)
    }
}

impl Write for Datagrams {
    fn write(&mut self, datagram: &[u8]) -> io::Result<usize> {
        self.0.send(datagram)
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

enum Wire {
    Plain(Datagrams),
    Secured(SslStream<Datagrams>),
}

/// See the module.
pub(in crate::ingest) struct Device {
    wire: Wire,
    last_id: u16,
    /// Notifications that came while the device waited for an answer.
    early: VecDeque<Packet>,
    /// Numbers of the notifications that it has acknowledged.
    known: HashSet<u16>,
    is_closed: bool,
    /// Whether it answers the next confirmable message with a Reset.
    pub(super) refuses_next: bool,
}

/// A request to publish.
pub(in crate::ingest) fn post(topic: &str, format: u8, payload: &[u8]) -> Packet {
    let mut packet = to(topic, RequestType::Post);
    packet.add_option(CoapOption::ContentFormat, vec![format]);
    packet.payload = payload.to_vec();
    packet
}

/// A request to read.
pub(super) fn get(topic: &str) -> Packet {
    to(topic, RequestType::Get)
}

fn to(topic: &str, method: RequestType) -> Packet {
    let mut packet = Packet::new();
    packet.header.code = MessageClass::Request(method);
    for level in topic.split('/') {
        packet.add_option(CoapOption::UriPath, level.as_bytes().to_vec());
    }
    packet
}

/// Answers to requests that were repeated in vain may come at any time.
fn is_notification(packet: &Packet) -> bool {
    let is_observed = packet.get_option(CoapOption::Observe).is_some();
    // The last one has no number.
    let is_last = packet.header.get_code() == "4.06";
    (is_observed || is_last) && packet.header.get_type() == MessageType::Confirmable
}

fn connected(port: u16) -> Datagrams {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.connect(("127.0.0.1", port)).unwrap();
    socket.set_read_timeout(Some(POLL_INTERVAL)).unwrap();
    Datagrams(socket)
}

impl Device {
    pub(in crate::ingest) fn plain(port: u16) -> Self {
        Device::over(Wire::Plain(connected(port)))
    }

    /// Over DTLS; `None` if the broker refuses the key.
    pub(super) fn with_key(port: u16, name: &str, key: &[u8]) -> Option<Self> {
        Device::with_key_after(port, name, key, || ())
    }

    /// The same. Calls `meanwhile` in the middle of the handshake.
    pub(super) fn with_key_after(
        port: u16,
        name: &str,
        key: &[u8],
        meanwhile: impl Fn() + Send + Sync + 'static,
    ) -> Option<Self> {
        let mut context = SslContext::builder(SslMethod::dtls_client()).unwrap();
        // The suite that all devices have is below the level of the others.
        context.set_security_level(0);
        context.set_cipher_list("PSK-AES128-CCM8").unwrap();
        context.set_options(SslOptions::NO_QUERY_MTU);
        let (name, key) = (format!("{name}\0"), key.to_vec());
        context.set_psk_client_callback(move |_, _, to_name, to_key| {
            meanwhile();
            to_name[..name.len()].copy_from_slice(name.as_bytes());
            to_key[..key.len()].copy_from_slice(&key);
            Ok(key.len())
        });
        let mut ssl = Ssl::new(&context.build()).unwrap();
        ssl.set_mtu(1200).unwrap();
        let mut stream = SslStream::new(ssl, connected(port)).unwrap();
        let deadline = Instant::now() + WAIT;
        loop {
            match stream.connect() {
                Ok(()) => return Some(Device::over(Wire::Secured(stream))),
                Err(error) if error.code() == ErrorCode::WANT_READ => {
                    assert!(Instant::now() < deadline, "no answer to the handshake");
                }
                Err(_) => return None,
            }
        }
    }

    fn over(wire: Wire) -> Self {
        Device {
            wire,
            last_id: 0,
            early: VecDeque::new(),
            known: HashSet::new(),
            is_closed: false,
            refuses_next: false,
        }
    }

    fn write(&mut self, packet: &Packet) {
        let datagram = packet.to_bytes_unlimited().unwrap();
        match &mut self.wire {
            Wire::Plain(socket) => socket.write_all(&datagram).unwrap(),
            // The broker may have closed the association.
            Wire::Secured(stream) => self.is_closed |= stream.ssl_write(&datagram).is_err(),
        }
    }

    /// The next message, if one comes soon. A confirmable one is acknowledged.
    fn read(&mut self) -> Option<Packet> {
        let mut buffer = [0; 2048];
        let bytes = match &mut self.wire {
            Wire::Plain(socket) => socket.read(&mut buffer).ok()?,
            Wire::Secured(stream) => match stream.ssl_read(&mut buffer) {
                Ok(bytes) => bytes,
                Err(error) => {
                    self.is_closed |= error.code() != ErrorCode::WANT_READ;
                    return None;
                }
            },
        };
        let packet = Packet::from_bytes(&buffer[..bytes]).unwrap();
        let id = packet.header.message_id;
        if packet.header.get_type() == MessageType::Confirmable {
            let mut ack = Packet::new();
            ack.header
                .set_type(match std::mem::take(&mut self.refuses_next) {
                    true => MessageType::Reset,
                    false => MessageType::Acknowledgement,
                });
            ack.header.code = MessageClass::Empty;
            ack.header.message_id = id;
            self.write(&ack);
            if !self.known.insert(id) {
                return None;
            }
        }
        Some(packet)
    }

    /// Sends a request once, and returns it with its number.
    pub(super) fn send(&mut self, mut request: Packet) -> Packet {
        self.last_id += 1;
        request.header.message_id = self.last_id;
        request.set_token(self.last_id.to_be_bytes().to_vec());
        self.write(&request);
        request
    }

    /// Sends a request until there is an answer, and returns that.
    pub(in crate::ingest) fn request(&mut self, request: Packet) -> Packet {
        let request = self.send(request);
        let deadline = Instant::now() + WAIT;
        let mut sent = Instant::now();
        while Instant::now() < deadline && !self.is_closed {
            match self.read() {
                Some(answer) if answer.get_token() == request.get_token() => return answer,
                Some(packet) if is_notification(&packet) => self.early.push_back(packet),
                // Such as an acknowledgement without an answer, which follows.
                Some(_) | None => {}
            }
            if sent.elapsed() > REPEAT {
                sent = Instant::now();
                self.write(&request);
            }
        }
        panic!("no answer to {request:?}");
    }

    /// Sends a request in blocks, and returns the answers to all of them.
    pub(super) fn request_in_blocks(&mut self, request: &Packet) -> Vec<Packet> {
        let parts: Vec<&[u8]> = request.payload.chunks(BLOCK_BYTES).collect();
        let block = |(number, part): (usize, &&[u8])| {
            let more = usize::from(number + 1 < parts.len());
            let value = u8::try_from(number << 4 | more << 3 | 6).unwrap();
            let mut packet = request.clone();
            packet.add_option(CoapOption::Block1, vec![value]);
            packet.payload = part.to_vec();
            packet
        };
        let blocks: Vec<Packet> = parts.iter().enumerate().map(block).collect();
        blocks
            .into_iter()
            .map(|block| self.request(block))
            .collect()
    }

    /// Observes a topic, after the broker has asked for a proof of the address.
    pub(super) fn observe(&mut self, topic: &str) -> Packet {
        self.observe_with(get(topic))
    }

    /// The same with a request that has further options.
    pub(super) fn observe_with(&mut self, mut request: Packet) -> Packet {
        request.add_option(CoapOption::Observe, Vec::new());
        let refused = self.request(request.clone());
        assert_eq!(refused.header.get_code(), "4.01");
        let echo = refused.get_first_option(ECHO).unwrap();
        request.add_option(ECHO, echo.clone());
        self.request(request)
    }

    /// The next notification.
    pub(super) fn notification(&mut self) -> Packet {
        let deadline = Instant::now() + WAIT;
        while Instant::now() < deadline {
            let next = self.early.pop_front().or_else(|| self.read());
            if let Some(notification) = next.filter(is_notification) {
                return notification;
            }
        }
        panic!("no notification");
    }

    /// Whether the broker ends the association in this time.
    pub(super) fn is_closed(&mut self, wait: Duration) -> bool {
        let deadline = Instant::now() + wait;
        while !self.is_closed && Instant::now() < deadline {
            self.read();
        }
        self.is_closed
    }
}
