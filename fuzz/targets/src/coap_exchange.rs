//! The exchange with a CoAP client goes on after any datagrams, and an address that may be forged
//! gets at most three times the bytes that came from there.
//!
//! Input: whether the address is proved, then datagrams, each after a byte for what happens before
//! it and a byte for its length.

use std::time::{Duration, Instant};

use meridian_coap::{
    Exchange, ExchangeEvent, ExchangeOptions, Notification, RequestId, Response, Status,
};

const ECHO: [u8; 8] = *b"\xE0cho\0\x01\x02\x03";
const PAYLOAD_BYTES_MAX: usize = 1000;

/// The client, and the bytes between it and the broker.
struct Client {
    exchange: Exchange,
    /// Requests without an answer.
    open: Vec<RequestId>,
    now: Instant,
    received: usize,
    sent: usize,
    is_proved: bool,
}

impl Client {
    /// Does what `action` says before the next datagram.
    fn act(&mut self, action: u8) {
        self.now += Duration::from_millis(700) * u32::from(action >> 4);
        if action & 1 != 0 {
            let response = Response::new(Status::Changed).text("as it was asked for");
            for id in self.open.drain(..) {
                self.exchange.respond(id, &response, self.now);
            }
        }
        // Only a client with a proved address observes.
        if action & 2 != 0 && self.is_proved && !self.exchange.is_notifying() {
            let notification = Notification {
                token: vec![action],
                path: vec!["a".to_owned()],
                number: self.sent as u32,
                content_format: Some(50),
                max_age_s: 300,
                payload: vec![action; usize::from(action) * 20],
            };
            self.exchange.notify(notification, self.now);
        }
        for _ in 0..100 {
            if self.exchange.timeout(self.now).is_none() {
                break;
            }
        }
        let due = self.exchange.due();
        assert!(due.is_none_or(|due| due > self.now), "it was due already");
    }

    fn receive(&mut self, datagram: &[u8]) {
        self.received += datagram.len();
        self.is_proved |= datagram.windows(ECHO.len()).any(|part| part == ECHO);
        if let Some(ExchangeEvent::Request(id, request)) = self.exchange.receive(datagram, self.now)
        {
            assert!(request.payload.len() <= PAYLOAD_BYTES_MAX);
            self.open.push(id);
        }
    }

    fn check(&mut self) {
        for datagram in self.exchange.take_output() {
            assert!(datagram.len() >= 4 && datagram[0] >> 6 == 1, "{datagram:?}");
            self.sent += datagram.len();
        }
        assert!(self.is_proved || self.sent <= 3 * self.received);
    }
}

/// Runs one input.
pub fn run(input: &[u8]) {
    let Some((first, mut rest)) = input.split_first() else {
        return;
    };
    let is_proved = first & 1 != 0;
    let now = Instant::now();
    let options = ExchangeOptions {
        payload_bytes_max: PAYLOAD_BYTES_MAX,
        is_proved,
        first_id: u16::from(*first) << 8,
        echo: ECHO,
    };
    let mut client = Client {
        exchange: Exchange::new(options, now),
        open: Vec::new(),
        now,
        received: 0,
        sent: 0,
        is_proved,
    };
    while let [action, length, behind @ ..] = rest {
        let (datagram, later) = behind.split_at(behind.len().min(usize::from(*length)));
        rest = later;
        client.act(*action);
        client.check();
        client.receive(datagram);
        client.check();
    }
}
