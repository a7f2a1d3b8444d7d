//! Puts requests together that come in blocks (RFC 7959 §2.5).

use std::time::{Duration, Instant};

use coap_lite::CoapOption;

use crate::block::Block;
use crate::message::{RequestId, Response, Status, TransferKey};

/// Requests that one client may send in blocks at the same time.
const TRANSFERS_MAX: usize = 4;
/// Size up to which an unfinished request stays although memory is short.
const SMALL_BYTES: usize = 4 << 10;
/// How long the next block may take: longer than all repetitions of one.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(93);

#[derive(Debug)]
struct Transfer {
    key: TransferKey,
    payload: Vec<u8>,
    /// When the last block came.
    last: Instant,
    whole: Option<Whole>,
}

/// A request whose blocks have all come.
#[derive(Debug)]
struct Whole {
    request: RequestId,
    /// Its last block, and where that began.
    last_block: (usize, Vec<u8>),
    answer: Option<Response>,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Transfers(Vec<Transfer>);

/// The effect of a block on its request.
#[derive(Debug, PartialEq)]
pub(crate) enum TransferStep {
    /// The block has this answer, and others are to come.
    Answer(Response),
    /// The request is whole, with this payload.
    Whole(Vec<u8>),
    /// The last block of this request again, as a new message. The request has this answer, if it
    /// has one yet.
    Again(RequestId, Option<Response>),
}

impl Transfers {
    /// Takes a block of the request `key`, whose payload may have up to `bytes_max` bytes. If it is
    /// the last one, the request gets the number `request`.
    pub(crate) fn take(
        &mut self,
        (request, key): (RequestId, TransferKey),
        (block, part): (Block, &[u8]),
        bytes_max: usize,
        now: Instant,
    ) -> TransferStep {
        self.0.retain(|known| now < known.last + BLOCK_TIMEOUT);
        let fills = part.len() == block.bytes() || !block.more && part.len() < block.bytes();
        if !fills {
            return refuse(
                Status::BadRequest,
                "the block has another size than it says",
            );
        }
        if block.offset() + part.len() > bytes_max {
            self.0.retain(|known| known.key != key);
            return TransferStep::Answer(too_large(bytes_max));
        }
        if block.number == 0 {
            self.begin(key.clone(), now);
        }
        let known = self.0.iter_mut().find(|known| known.key == key);
        let Some(known) = known else {
            return refuse(Status::RequestEntityIncomplete, "begin with block 0");
        };
        if let Some(whole) = &known.whole {
            let (offset, last) = &whole.last_block;
            return if *offset == block.offset() && last == part && !block.more {
                TransferStep::Again(whole.request, whole.answer.clone())
            } else {
                refuse(Status::RequestEntityIncomplete, "begin with block 0")
            };
        }
        let end = block.offset() + part.len();
        if block.offset() == known.payload.len() {
            known.payload.extend_from_slice(part);
        } else if known.payload.get(block.offset()..end) != Some(part) {
            return refuse(
                Status::RequestEntityIncomplete,
                "an earlier block is missing",
            );
        }
        known.last = now;
        if block.more {
            let answer = Response::new(Status::Continue);
            return TransferStep::Answer(answer.number(CoapOption::Block1, block.value()));
        }
        known.whole = Some(Whole {
            request,
            last_block: (block.offset(), part.to_vec()),
            answer: None,
        });
        TransferStep::Whole(std::mem::take(&mut known.payload))
    }

    /// Forgets the larger requests whose blocks have not all come. Their clients begin again.
    pub(crate) fn forget_unfinished(&mut self) {
        self.0
            .retain(|known| known.whole.is_some() || known.payload.len() <= SMALL_BYTES);
    }

    /// Remembers the answer to a whole request, in case its last block comes again.
    pub(crate) fn answered(&mut self, request: RequestId, answer: &Response) {
        let mut whole = self.0.iter_mut().filter_map(|known| known.whole.as_mut());
        if let Some(whole) = whole.find(|whole| whole.request == request) {
            whole.answer = Some(answer.clone());
        }
    }

    /// Begins a request, also if its client has begun it before.
    fn begin(&mut self, key: TransferKey, now: Instant) {
        self.0.retain(|known| known.key != key);
        if self.0.len() >= TRANSFERS_MAX {
            self.0.remove(0);
        }
        self.0.push(Transfer {
            key,
            payload: Vec::new(),
            last: now,
            whole: None,
        });
    }
}

/// Tells the client how large a payload may be (RFC 7959 §4).
pub(crate) fn too_large(bytes_max: usize) -> Response {
    let bytes_max = u32::try_from(bytes_max).unwrap_or(u32::MAX);
    Response::new(Status::RequestEntityTooLarge).number(CoapOption::Size1, bytes_max)
}

fn refuse(status: Status, reason: &str) -> TransferStep {
    TransferStep::Answer(Response::new(status).text(reason))
}
