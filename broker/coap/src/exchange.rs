//! The exchanges with one client (RFC 7252 §4 and §5.2), in the order of its datagrams.
//!
//! A request is passed on once, however often its datagram arrives. Its answer travels with the
//! acknowledgement. If it takes long, the request is acknowledged first, and the answer follows
//! until the client acknowledges it.

use std::time::{Duration, Instant};

use coap_lite::{CoapOption, MessageClass, MessageType, Packet};

use crate::allowance::SendAllowance;
use crate::block::{Block, EXPONENT_MAX};
use crate::message::{
    self, CoapRequest, ECHO, Method, Notification, RequestId, Response, Status, TransferKey,
    block_in, empty, encode,
};
use crate::outbox::{Due, Outbox, OutboxKind};
use crate::repeats::{LIFETIME, Repeats, Seen};
use crate::transfer::{TransferStep, Transfers, too_large};

/// How long an answer may travel with the acknowledgement. Clients repeat their requests after 2 s.
const PIGGYBACK_TIMEOUT: Duration = Duration::from_secs(1);
/// Requests of one client that may wait for their answers.
const OPEN_MAX: usize = 32;
/// How long a client may take for the next block of a message.
const FETCH_TIMEOUT: Duration = Duration::from_secs(93);

/// Options of [`Exchange::new`].
#[derive(Debug, Clone, Copy)]
pub struct ExchangeOptions {
    /// Largest payload of a request, in all its blocks.
    pub payload_bytes_max: usize,
    /// Whether the client has proved that it receives at its address.
    pub is_proved: bool,
    /// Number of the first message to the client. Random, so that an attacker cannot guess it.
    pub first_id: u16,
    /// Random bytes, by which the client can prove its address (RFC 9175).
    pub echo: [u8; 8],
}

/// Something that the caller has to act on.
#[derive(Debug, PartialEq)]
pub enum ExchangeEvent {
    /// A request, which needs an answer: [`Exchange::respond`].
    Request(RequestId, CoapRequest),
    /// The client has the last notification.
    Notified,
    /// The client wants no notifications for the token of the last one any more.
    Refused,
    /// The client does not answer.
    NotObserved,
}

/// A request without an answer.
#[derive(Debug)]
struct OpenRequest {
    request: RequestId,
    /// Number of its message.
    id: u16,
    token: Vec<u8>,
    is_confirmable: bool,
    is_acknowledged: bool,
    acknowledge_at: Instant,
    /// Bytes of its datagram.
    bytes: usize,
    /// The last of its blocks.
    block: Option<Block>,
    /// The request that this one repeats.
    repeats: Option<RequestId>,
}

/// A notification that the client fetches in blocks (RFC 7959 §2.4).
#[derive(Debug)]
struct BlockwiseNotification {
    notification: Notification,
    until: Instant,
}

/// See the module.
#[derive(Debug)]
pub struct Exchange {
    options: ExchangeOptions,
    allowance: SendAllowance,
    repeats: Repeats,
    transfers: Transfers,
    outbox: Outbox,
    open: Vec<OpenRequest>,
    long: Option<BlockwiseNotification>,
    /// Exponent of the largest blocks that the client takes.
    exponent_max: u8,
    next_id: u16,
    requests: u64,
    to_send: Vec<Vec<u8>>,
    /// When the client has last sent something.
    last_received: Instant,
}

impl Exchange {
    /// Begins with a client that is unknown so far.
    #[must_use]
    pub fn new(options: ExchangeOptions, now: Instant) -> Self {
        Exchange {
            allowance: SendAllowance::new(options.is_proved),
            repeats: Repeats::default(),
            transfers: Transfers::default(),
            outbox: Outbox::default(),
            open: Vec::new(),
            long: None,
            exponent_max: EXPONENT_MAX,
            next_id: options.first_id,
            requests: 0,
            to_send: Vec::new(),
            last_received: now,
            options,
        }
    }

    /// Takes a datagram of the client.
    pub fn receive(&mut self, datagram: &[u8], now: Instant) -> Option<ExchangeEvent> {
        self.last_received = now;
        self.allowance.received(datagram.len());
        let packet = match message::decode(datagram) {
            Ok(packet) => packet,
            Err(unreadable) => {
                if let Some(id) = unreadable {
                    self.reset(id);
                }
                return None;
            }
        };
        let id = packet.header.message_id;
        match (packet.header.get_type(), packet.header.code) {
            (MessageType::Acknowledgement, _) => {
                let is_notified = self.outbox.remove(id)? == OutboxKind::Notification;
                // The client has a long message only when it has fetched the last block.
                (is_notified && self.long.is_none()).then_some(ExchangeEvent::Notified)
            }
            (MessageType::Reset, _) => {
                let is_refused = self.outbox.remove(id)? == OutboxKind::Notification;
                is_refused.then(|| {
                    self.long = None;
                    ExchangeEvent::Refused
                })
            }
            (_, MessageClass::Request(method)) => self.requested(&packet, method, datagram, now),
            // An empty message asks whether the broker is there (RFC 7252 §4.3).
            (MessageType::Confirmable, _) => {
                self.reset(id);
                None
            }
            (MessageType::NonConfirmable, _) => None,
        }
    }

    fn requested(
        &mut self,
        packet: &Packet,
        method: Method,
        datagram: &[u8],
        now: Instant,
    ) -> Option<ExchangeEvent> {
        let id = packet.header.message_id;
        let is_confirmable = packet.header.get_type() == MessageType::Confirmable;
        if let Seen::Before(answers) = self.repeats.check(id, datagram, now) {
            for answer in answers {
                self.send(answer);
            }
            return None;
        }
        self.requests += 1;
        let mut open = OpenRequest {
            request: RequestId(self.requests),
            id,
            token: packet.get_token().to_vec(),
            is_confirmable,
            is_acknowledged: false,
            acknowledge_at: now + PIGGYBACK_TIMEOUT,
            bytes: datagram.len(),
            block: None,
            repeats: None,
        };
        match self.read(packet, method, &mut open, now) {
            Ok(Some(request)) => {
                let event = ExchangeEvent::Request(open.request, request);
                self.open.push(open);
                Some(event)
            }
            // The last block again. Its request is still worked on.
            Ok(None) => {
                self.open.push(open);
                None
            }
            Err((answer, is_notified)) => {
                self.answer(&open, &answer, now);
                is_notified.then_some(ExchangeEvent::Notified)
            }
        }
    }

    /// Reads a request. Returns its answer instead if the exchange can give it, and whether the
    /// client has the last notification with that.
    fn read(
        &mut self,
        packet: &Packet,
        method: Method,
        open: &mut OpenRequest,
        now: Instant,
    ) -> Result<Option<CoapRequest>, (Response, bool)> {
        let plain = |answer| (answer, false);
        let mut request = message::request(packet, method).map_err(plain)?;
        let echo = packet.get_first_option(ECHO);
        if echo.is_some_and(|echo| *echo == self.options.echo) {
            self.allowance.prove();
        }
        let is_get = method == Method::Get;
        if is_get && request.observe == Some(true) && !self.allowance.is_proved() {
            // Notifications are larger than the request for them.
            let answer = Response::new(Status::Unauthorized);
            return Err(plain(answer.option(ECHO, self.options.echo.to_vec())));
        }
        if is_get && let Some(block) = block_in(packet, CoapOption::Block2).map_err(plain)? {
            if block.number > 0 {
                return Err(self.fetched(&request, block, now));
            }
            // The size in a request to observe holds for the notifications, too (RFC 7959 §2.6).
            self.exponent_max = self.exponent_max.min(block.exponent);
        }
        if self.open.len() >= OPEN_MAX {
            let answer = Response::new(Status::ServiceUnavailable).max_age(1);
            return Err(plain(
                answer.text("too many requests wait for their answers"),
            ));
        }
        if request.payload.len() > self.options.payload_bytes_max {
            return Err(plain(too_large(self.options.payload_bytes_max)));
        }
        if let Some(block) = block_in(packet, CoapOption::Block1).map_err(plain)? {
            let key = (open.request, TransferKey::new(packet, &request));
            let part = (block, &request.payload[..]);
            let bytes_max = self.options.payload_bytes_max;
            open.block = Some(block);
            match self.transfers.take(key, part, bytes_max, now) {
                TransferStep::Whole(payload) => request.payload = payload,
                TransferStep::Answer(answer) | TransferStep::Again(_, Some(answer)) => {
                    return Err(plain(answer));
                }
                TransferStep::Again(first, None) => {
                    open.repeats = Some(first);
                    return Ok(None);
                }
            }
        }
        Ok(Some(request))
    }

    /// Frees memory: forgets the larger requests whose blocks have not all come.
    pub fn forget_unfinished(&mut self) {
        self.transfers.forget_unfinished();
    }

    /// Answers a request. An answer that is too large for an address that may be forged is sent
    /// without its payload.
    pub fn respond(&mut self, request: RequestId, response: &Response, now: Instant) {
        self.transfers.answered(request, response);
        let is_answered =
            |open: &mut OpenRequest| open.request == request || open.repeats == Some(request);
        let answered: Vec<OpenRequest> = self.open.extract_if(.., is_answered).collect();
        for open in &answered {
            self.answer(open, response, now);
        }
    }

    fn answer(&mut self, open: &OpenRequest, response: &Response, now: Instant) {
        let (kind, id) = match (open.is_confirmable, open.is_acknowledged) {
            (true, false) => (MessageType::Acknowledgement, open.id),
            (true, true) => (MessageType::Confirmable, self.new_id()),
            (false, _) => (MessageType::NonConfirmable, self.new_id()),
        };
        let mut packet = response.packet(kind, id, &open.token);
        if let Some(block) = open.block
            && packet.get_option(CoapOption::Block1).is_none()
        {
            let block = Response::new(response.status).number(CoapOption::Block1, block.value());
            for (option, value) in block.options {
                packet.add_option(option, value);
            }
        }
        let bytes_max = self.allowance.answer_bytes_max(open.bytes);
        let mut datagram = encode(&packet);
        if datagram.len() > bytes_max {
            packet.payload.clear();
            datagram = encode(&packet);
        }
        if datagram.len() > bytes_max {
            datagram = encode(&Response::new(response.status).packet(kind, id, &open.token));
        }
        match kind {
            MessageType::Confirmable => {
                self.outbox
                    .add(id, OutboxKind::Answer, datagram.clone(), now);
                self.repeats.answered(open.id, datagram.clone());
            }
            MessageType::Acknowledgement => self.repeats.answered(open.id, datagram.clone()),
            MessageType::NonConfirmable | MessageType::Reset => {}
        }
        self.send(datagram);
    }

    /// Sends a message to a client that observes its topic. One at a time: not while
    /// [`Exchange::is_notifying`].
    pub fn notify(&mut self, notification: Notification, now: Instant) {
        let id = self.new_id();
        let first = Block {
            number: 0,
            more: false,
            exponent: self.exponent_max,
        };
        let (response, is_whole) = content(&notification, first);
        // 24 bits (RFC 7641 §3.4).
        let response = response.observed(notification.number & 0x00FF_FFFF);
        let packet = response.packet(MessageType::Confirmable, id, &notification.token);
        let datagram = encode(&packet);
        self.outbox
            .add(id, OutboxKind::Notification, datagram.clone(), now);
        self.send(datagram);
        self.long = (!is_whole).then(|| BlockwiseNotification {
            notification,
            until: now + FETCH_TIMEOUT,
        });
    }

    /// Tells the client that no more notifications come for `token`, and why (RFC 7641 §4.2).
    pub fn end_notifications(&mut self, token: &[u8], status: Status, now: Instant) {
        let id = self.new_id();
        let response = Response::new(status);
        let datagram = encode(&response.packet(MessageType::Confirmable, id, token));
        self.outbox
            .add(id, OutboxKind::Answer, datagram.clone(), now);
        self.send(datagram);
    }

    /// Asks a client that observes, and was silent for long, whether it is still there. If it does
    /// not answer, [`ExchangeEvent::NotObserved`] follows.
    pub fn probe(&mut self, now: Instant) {
        let id = self.new_id();
        let datagram = encode(&empty(MessageType::Confirmable, id));
        self.outbox
            .add(id, OutboxKind::Probe, datagram.clone(), now);
        self.send(datagram);
    }

    /// Whether the client has not answered [`Exchange::probe`] yet.
    #[must_use]
    pub fn is_probing(&self) -> bool {
        self.outbox.has(OutboxKind::Probe)
    }

    /// Whether the client does not have the last notification yet.
    #[must_use]
    pub fn is_notifying(&self) -> bool {
        self.outbox.has(OutboxKind::Notification) || self.long.is_some()
    }

    /// Answers a request for a later block of a notification. Also returns whether it is the last.
    fn fetched(&mut self, request: &CoapRequest, block: Block, now: Instant) -> (Response, bool) {
        let is_known = |long: &&mut BlockwiseNotification| {
            let bytes = long.notification.payload.len();
            long.notification.path == request.path && block.offset() < bytes
        };
        let Some(long) = self.long.as_mut().filter(is_known) else {
            let answer = Response::new(Status::NotFound);
            return (answer.text("there is no such block"), false);
        };
        long.until = now + FETCH_TIMEOUT;
        let (answer, is_last) = content(&long.notification, block);
        // The client has the first block, even if its acknowledgement was lost.
        self.outbox.clear(OutboxKind::Notification);
        if is_last {
            self.long = None;
        }
        (answer, is_last)
    }

    /// When [`Exchange::timeout`] has something to do.
    #[must_use]
    pub fn due(&self) -> Option<Instant> {
        let waiting = self.open.iter().filter(|open| open.must_be_acknowledged());
        let acknowledge = waiting.map(|open| open.acknowledge_at).min();
        let long = self.long.as_ref().map(|long| long.until);
        let all = [acknowledge, long, self.outbox.due()];
        all.into_iter().flatten().min()
    }

    /// Does what is due. To be called again while it returns something.
    pub fn timeout(&mut self, now: Instant) -> Option<ExchangeEvent> {
        let mut acknowledged = Vec::new();
        for open in &mut self.open {
            if open.must_be_acknowledged() && open.acknowledge_at <= now {
                open.is_acknowledged = true;
                acknowledged.push(open.id);
            }
        }
        for id in acknowledged {
            let datagram = encode(&empty(MessageType::Acknowledgement, id));
            self.repeats.answered(id, datagram.clone());
            self.send(datagram);
        }
        while let Some(due) = self.outbox.next(now) {
            match due {
                Due::Repeat(datagram) => self.send(datagram),
                // The client has given up, too. It repeats a request that it still needs.
                Due::GiveUp(OutboxKind::Answer) => {}
                Due::GiveUp(OutboxKind::Notification | OutboxKind::Probe) => {
                    return Some(self.not_observed());
                }
            }
        }
        let is_late = self.long.as_ref().is_some_and(|long| long.until <= now);
        is_late.then(|| self.not_observed())
    }

    /// When nothing of this client needs to be remembered any more, if it sends nothing until then;
    /// `None` while something is not finished.
    #[must_use]
    pub fn forgettable_at(&self) -> Option<Instant> {
        let is_busy = !self.open.is_empty() || self.due().is_some();
        // Datagrams that were no requests leave nothing behind.
        let lifetime = if self.repeats.is_empty() {
            Duration::ZERO
        } else {
            LIFETIME
        };
        (!is_busy).then_some(self.last_received + lifetime)
    }

    /// Takes the datagrams to send.
    pub fn take_output(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.to_send)
    }

    fn not_observed(&mut self) -> ExchangeEvent {
        self.long = None;
        self.outbox.clear(OutboxKind::Notification);
        self.outbox.clear(OutboxKind::Probe);
        ExchangeEvent::NotObserved
    }

    fn reset(&mut self, id: u16) {
        self.send(encode(&empty(MessageType::Reset, id)));
    }

    fn new_id(&mut self) -> u16 {
        let id = self.next_id;
        self.next_id = id.wrapping_add(1);
        id
    }

    /// Sends a datagram, unless the address may be forged and would get too much. The client then
    /// repeats its request, and gets the answer for that.
    fn send(&mut self, datagram: Vec<u8>) {
        if self.allowance.take(datagram.len()) {
            self.to_send.push(datagram);
        }
    }
}

impl OpenRequest {
    fn must_be_acknowledged(&self) -> bool {
        self.is_confirmable && !self.is_acknowledged
    }
}

/// A block of a notification, and whether it is the last one.
fn content(notification: &Notification, block: Block) -> (Response, bool) {
    let whole = (block, &notification.payload[..]);
    let (block, part) = block.of(&notification.payload).unwrap_or(whole);
    let mut response = Response::new(Status::Content)
        .content_format(notification.content_format)
        .max_age(notification.max_age_s);
    response.payload = part.to_vec();
    if block.more || block.number > 0 {
        response = response
            .number(CoapOption::ETag, notification.number)
            .number(CoapOption::Block2, block.value());
    }
    (response, !block.more)
}
