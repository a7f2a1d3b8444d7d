//! The first round trip of a DTLS handshake, without state (RFC 6347 §4.2.1).
//!
//! `datagram ─► **hello** ─► association`. A client proves that it receives at its address, by
//! returning a cookie. Only then does the broker keep anything for it. The answer without a cookie
//! is smaller than the ClientHello, so an attacker cannot flood others with answers.

use std::net::SocketAddr;

use ring::hmac;
use ring::rand::SystemRandom;

/// Content type of handshake records.
const HANDSHAKE: u8 = 22;
const CLIENT_HELLO: u8 = 1;
const HELLO_VERIFY_REQUEST: u8 = 3;
/// Bytes of the header of a record, and of a handshake message.
const RECORD_HEADER: usize = 13;
const MESSAGE_HEADER: usize = 12;
/// Bytes of the version and the random number that a ClientHello begins with.
const VERSION_AND_RANDOM: usize = 34;
const COOKIE_BYTES: usize = 20;
/// The version in a HelloVerifyRequest: always DTLS 1.0 (RFC 6347 §4.2.1).
const HELLO_VERIFY_VERSION: [u8; 2] = [0xFE, 0xFF];

/// Makes and checks cookies.
pub(crate) struct Cookies(hmac::Key);

impl Default for Cookies {
    fn default() -> Self {
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new());
        Cookies(key.expect("the system gives random bytes"))
    }
}

/// The answer to a datagram of an unknown client.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Greeting {
    /// Send this, and forget the client.
    Verify(Vec<u8>),
    /// The client receives at its address. The ClientHello as it was before the client had the
    /// cookie, which an association has to read first.
    Verified(Vec<u8>),
}

/// The parts of a ClientHello in one record.
struct ClientHello<'a> {
    datagram: &'a [u8],
    /// Where the length of the cookie is.
    cookie_at: usize,
    cookie: &'a [u8],
    /// The suites and extensions that the client offers, behind the cookie.
    offer: &'a [u8],
}

impl<'a> ClientHello<'a> {
    fn read(datagram: &'a [u8]) -> Option<Self> {
        let (record, body) = datagram.split_at_checked(RECORD_HEADER)?;
        let is_plain_handshake = record[0] == HANDSHAKE && record[3..5] == [0, 0];
        let body_bytes = usize::from(u16::from_be_bytes([record[11], record[12]]));
        if !is_plain_handshake || body_bytes != body.len() {
            return None;
        }
        let (header, hello) = body.split_at_checked(MESSAGE_HEADER)?;
        let length = |at: usize| {
            u32::from_be_bytes([0, header[at], header[at + 1], header[at + 2]]) as usize
        };
        // A ClientHello in fragments would have to be kept. Devices send small ones.
        let is_whole = length(1) == hello.len() && length(6) == 0 && length(9) == hello.len();
        if header[0] != CLIENT_HELLO || !is_whole {
            return None;
        }
        let session_id = usize::from(*hello.get(VERSION_AND_RANDOM)?);
        let cookie_at = VERSION_AND_RANDOM + 1 + session_id;
        let cookie_bytes = usize::from(*hello.get(cookie_at)?);
        let rest = hello.get(cookie_at + 1..)?;
        let (cookie, offer) = rest.split_at_checked(cookie_bytes)?;
        Some(ClientHello {
            datagram,
            cookie_at: RECORD_HEADER + MESSAGE_HEADER + cookie_at,
            cookie,
            offer,
        })
    }

    /// The number of the record.
    fn record_number(&self) -> [u8; 6] {
        let mut number = [0; 6];
        number.copy_from_slice(&self.datagram[5..11]);
        number
    }

    /// The same ClientHello without a cookie, as the first message of the client.
    fn first(&self) -> Vec<u8> {
        let before = &self.datagram[RECORD_HEADER + MESSAGE_HEADER..self.cookie_at];
        let body = [before, &[0], self.offer].concat();
        handshake_record([0; 6], CLIENT_HELLO, &body)
    }
}

/// A record with one whole handshake message, the first of its sender.
fn handshake_record(number: [u8; 6], kind: u8, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len()).unwrap_or(u32::MAX).to_be_bytes();
    let record_bytes = u16::try_from(MESSAGE_HEADER + body.len()).unwrap_or(u16::MAX);
    let mut record = vec![
        HANDSHAKE,
        HELLO_VERIFY_VERSION[0],
        HELLO_VERIFY_VERSION[1],
        0,
        0,
    ];
    record.extend(number);
    record.extend(record_bytes.to_be_bytes());
    record.push(kind);
    record.extend(&length[1..]);
    // Message number 0, which begins at byte 0.
    record.extend([0; 5]);
    record.extend(&length[1..]);
    record.extend(body);
    record
}

impl Cookies {
    /// Answers the first datagram of a client; `None` if it begins no handshake.
    pub(crate) fn greet(&self, from: SocketAddr, datagram: &[u8]) -> Option<Greeting> {
        let hello = ClientHello::read(datagram)?;
        let cookie = self.cookie(from, &hello);
        // The first record has the number 0, so the one with the cookie has another.
        if hello.cookie == cookie && hello.record_number() != [0; 6] {
            return Some(Greeting::Verified(hello.first()));
        }
        let length = u8::try_from(cookie.len()).unwrap_or(u8::MAX);
        let body = [&HELLO_VERIFY_VERSION[..], &[length], &cookie].concat();
        let number = hello.record_number();
        let answer = handshake_record(number, HELLO_VERIFY_REQUEST, &body);
        Some(Greeting::Verify(answer))
    }

    fn cookie(&self, from: SocketAddr, hello: &ClientHello<'_>) -> [u8; COOKIE_BYTES] {
        let mut tag = hmac::Context::with_key(&self.0);
        tag.update(from.to_string().as_bytes());
        let before = RECORD_HEADER + MESSAGE_HEADER;
        tag.update(&hello.datagram[before..hello.cookie_at]);
        tag.update(hello.offer);
        let mut cookie = [0; COOKIE_BYTES];
        cookie.copy_from_slice(&tag.sign().as_ref()[..COOKIE_BYTES]);
        cookie
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(number: u8, cookie: &[u8]) -> Vec<u8> {
        let mut body = vec![0xFE, 0xFD];
        body.extend([7; 32]);
        body.push(0);
        body.push(u8::try_from(cookie.len()).expect("short"));
        body.extend(cookie);
        body.extend([0, 2, 0xC0, 0xA8, 1, 0]);
        handshake_record([0, 0, 0, 0, 0, number], CLIENT_HELLO, &body)
    }

    #[test]
    fn only_a_client_that_returns_its_cookie_from_its_address_is_known() {
        let cookies = Cookies::default();
        let from = SocketAddr::from(([192, 0, 2, 1], 5000));
        let first = hello(0, &[]);
        let Some(Greeting::Verify(answer)) = cookies.greet(from, &first) else {
            panic!("the client has no cookie yet");
        };
        assert!(answer.len() < first.len(), "an attacker gains nothing");
        let cookie = &answer[answer.len() - COOKIE_BYTES..];
        let second = hello(1, cookie);
        let verified = cookies.greet(from, &second);
        assert_eq!(verified, Some(Greeting::Verified(first)));
        let elsewhere = SocketAddr::from(([192, 0, 2, 2], 5000));
        for (from, datagram) in [(elsewhere, second), (from, hello(1, &[1; COOKIE_BYTES]))] {
            let greeting = cookies.greet(from, &datagram);
            assert!(matches!(greeting, Some(Greeting::Verify(_))));
        }
    }

    #[test]
    fn other_datagrams_are_not_answered() {
        let cookies = Cookies::default();
        let from = SocketAddr::from(([192, 0, 2, 1], 5000));
        let whole = hello(0, &[1; 20]);
        for length in 0..whole.len() {
            assert_eq!(cookies.greet(from, &whole[..length]), None, "{length}");
        }
        for at in [0, 3, 13, 19] {
            let mut other = whole.clone();
            other[at] ^= 0x40;
            assert_eq!(cookies.greet(from, &other), None, "{at}");
        }
    }
}
