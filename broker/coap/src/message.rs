//! Requests and responses as values, and their options.

use std::collections::LinkedList;

use coap_lite::{CoapOption, MessageClass, MessageType, Packet};
pub use coap_lite::{RequestType as Method, ResponseType as Status};

use crate::block::Block;

/// Proves that a client receives at its address (RFC 9175 §2.2).
pub(crate) const ECHO: CoapOption = CoapOption::Unknown(252);
/// Tells transfers to one path apart (RFC 9175 §3.2).
const REQUEST_TAG: CoapOption = CoapOption::Unknown(292);

/// A whole request.
#[derive(Debug, Clone, PartialEq)]
pub struct CoapRequest {
    /// GET, POST, PUT or another one.
    pub method: Method,
    /// The segments of the path.
    pub path: Vec<String>,
    /// The parameters, `name=value` each.
    pub query: Vec<String>,
    /// The format of the payload, by its number in the registry.
    pub content_format: Option<u32>,
    /// The only format that the client takes in the answer (RFC 7252 §5.10.4).
    pub accept: Option<u32>,
    /// For GET: `Some(true)` asks for notifications, `Some(false)` for no more (RFC 7641 §2).
    pub observe: Option<bool>,
    /// The token, by which the client recognises notifications.
    pub token: Vec<u8>,
    /// All blocks together.
    pub payload: Vec<u8>,
}

/// The answer to a request.
#[derive(Debug, Clone, PartialEq)]
pub struct Response {
    pub(crate) status: Status,
    pub(crate) options: Vec<(CoapOption, Vec<u8>)>,
    pub(crate) payload: Vec<u8>,
}

impl Response {
    /// An answer without a payload.
    #[must_use]
    pub fn new(status: Status) -> Self {
        Response {
            status,
            options: Vec::new(),
            payload: Vec::new(),
        }
    }

    /// Adds a text for people, such as the reason of a refusal (RFC 7252 §5.5.2).
    #[must_use]
    pub fn text(mut self, text: impl Into<String>) -> Self {
        self.payload = text.into().into_bytes();
        self
    }

    /// Says how soon the same request may succeed (RFC 8516), or how long the answer holds.
    #[must_use]
    pub fn max_age(self, seconds: u32) -> Self {
        self.number(CoapOption::MaxAge, seconds)
    }

    /// Names the format of the payload, if it is known.
    #[must_use]
    pub fn content_format(self, format: Option<u32>) -> Self {
        match format {
            Some(format) => self.number(CoapOption::ContentFormat, format),
            None => self,
        }
    }

    /// Confirms that notifications follow.
    #[must_use]
    pub fn observed(self, number: u32) -> Self {
        self.number(CoapOption::Observe, number)
    }

    /// The status as people write it, such as `2.04`.
    #[must_use]
    pub fn status_text(&self) -> String {
        MessageClass::Response(self.status).to_string()
    }

    /// Sets an option with a number.
    pub(crate) fn number(self, option: CoapOption, number: u32) -> Self {
        self.option(option, from_number(number))
    }

    /// Sets an option.
    pub(crate) fn option(mut self, option: CoapOption, value: Vec<u8>) -> Self {
        self.options.push((option, value));
        self
    }

    /// The message with this answer.
    pub(crate) fn packet(&self, kind: MessageType, id: u16, token: &[u8]) -> Packet {
        let mut packet = empty(kind, id);
        packet.header.code = MessageClass::Response(self.status);
        packet.set_token(token.to_vec());
        for (option, value) in &self.options {
            packet.add_option(*option, value.clone());
        }
        packet.payload.clone_from(&self.payload);
        packet
    }
}

/// A message for a client that observes its topic.
#[derive(Debug, Clone, PartialEq)]
pub struct Notification {
    /// The token of the request for notifications.
    pub token: Vec<u8>,
    /// The path that the client observes.
    pub path: Vec<String>,
    /// Rises with each notification (RFC 7641 §4.4).
    pub number: u32,
    /// The format of the payload.
    pub content_format: Option<u32>,
    /// How long the client need not register again, seconds (RFC 7641 §4.3.1).
    pub max_age_s: u32,
    /// The message.
    pub payload: Vec<u8>,
}

/// A message without a code: an acknowledgement, a reset, or a start for others.
pub(crate) fn empty(kind: MessageType, id: u16) -> Packet {
    let mut packet = Packet::new();
    packet.header.set_type(kind);
    packet.header.code = MessageClass::Empty;
    packet.header.message_id = id;
    packet
}

/// The datagram of a message.
pub(crate) fn encode(packet: &Packet) -> Vec<u8> {
    let encoded = packet.to_bytes_unlimited();
    encoded.expect("only a limit of the size can fail")
}

/// Reads a datagram. `Err` has the number of a confirmable message that cannot be understood, which
/// is to be reset (RFC 7252 §4.2).
pub(crate) fn decode(datagram: &[u8]) -> Result<Packet, Option<u16>> {
    let Some(&[first, code, high, low]) = datagram.first_chunk() else {
        return Err(None);
    };
    // Another version is ignored (RFC 7252 §3).
    if first >> 6 != 1 {
        return Err(None);
    }
    let unreadable = (first >> 4 & 3 == 0).then_some(u16::from_be_bytes([high, low]));
    if code == 0 && datagram.len() > 4 {
        return Err(unreadable);
    }
    Packet::from_bytes(datagram).map_err(|_| unreadable)
}

/// The number in an option; `None` if it has too many bytes.
pub(crate) fn to_number(value: &[u8]) -> Option<u32> {
    let byte = |number: u32, byte: &u8| number << 8 | u32::from(*byte);
    (value.len() <= 4).then(|| value.iter().fold(0, byte))
}

/// A number in as few bytes as it needs (RFC 7252 §3.2).
fn from_number(number: u32) -> Vec<u8> {
    let zeros = number.leading_zeros() as usize / 8;
    number.to_be_bytes()[zeros..].to_vec()
}

/// The number in the first option of its kind. `Err` if it is none.
fn number_in(packet: &Packet, option: CoapOption) -> Result<Option<u32>, Response> {
    let Some(value) = packet.get_first_option(option) else {
        return Ok(None);
    };
    let number = to_number(value).map(Some);
    number.ok_or_else(|| Response::new(Status::BadOption).text("an option is too long"))
}

/// The block that an option names.
pub(crate) fn block_in(packet: &Packet, option: CoapOption) -> Result<Option<Block>, Response> {
    let Some(value) = number_in(packet, option)? else {
        return Ok(None);
    };
    let block = Block::read(value).map(Some);
    block.ok_or_else(|| Response::new(Status::BadRequest).text("blocks have 16 to 1024 bytes"))
}

/// Reads a request, or answers the one that the broker cannot serve.
pub(crate) fn request(packet: &Packet, method: Method) -> Result<CoapRequest, Response> {
    for (number, _) in packet.options() {
        match CoapOption::from(*number) {
            CoapOption::UriHost
            | CoapOption::UriPort
            | CoapOption::UriPath
            | CoapOption::UriQuery
            | CoapOption::Accept
            | CoapOption::Block1
            | CoapOption::Block2 => {}
            CoapOption::ProxyUri | CoapOption::ProxyScheme => {
                return Err(Response::new(Status::ProxyingNotSupported));
            }
            // A client must know that such an option had no effect (RFC 7252 §5.4.1).
            _ if number % 2 == 1 => {
                let detail = format!("option {number} is not supported");
                return Err(Response::new(Status::BadOption).text(detail));
            }
            _ => {}
        }
    }
    let observe = number_in(packet, CoapOption::Observe)?;
    Ok(CoapRequest {
        method,
        path: texts(packet, CoapOption::UriPath)?,
        query: texts(packet, CoapOption::UriQuery)?,
        content_format: number_in(packet, CoapOption::ContentFormat)?,
        accept: number_in(packet, CoapOption::Accept)?,
        observe: observe
            .filter(|number| *number < 2)
            .map(|number| number == 0),
        token: packet.get_token().to_vec(),
        payload: packet.payload.clone(),
    })
}

fn texts(packet: &Packet, option: CoapOption) -> Result<Vec<String>, Response> {
    let none = LinkedList::new();
    let values = packet.get_option(option).unwrap_or(&none).iter();
    let texts = values.map(|value| String::from_utf8(value.clone()));
    texts
        .collect::<Result<_, _>>()
        .map_err(|_| Response::new(Status::BadRequest).text("the path and the query must be UTF-8"))
}

/// The properties that all blocks of a request share (RFC 7959 §2.5).
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct TransferKey {
    method: Method,
    path: Vec<String>,
    query: Vec<String>,
    content_format: Option<u32>,
    tag: Option<Vec<u8>>,
}

impl TransferKey {
    pub(crate) fn new(packet: &Packet, request: &CoapRequest) -> Self {
        TransferKey {
            method: request.method,
            path: request.path.clone(),
            query: request.query.clone(),
            content_format: request.content_format,
            tag: packet.get_first_option(REQUEST_TAG).cloned(),
        }
    }
}

/// Names a request of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestId(pub(crate) u64);
