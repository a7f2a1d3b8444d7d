//! The budget that the large bodies of all requests to this node share.
//!
//! `guard ─► **budget** ─► handler`. A body counts as its bytes arrive, and until its work is done.
//! So an upload that stalls holds only the bytes that it has sent. No request waits for room.
//!
//! A counted byte stands for five bytes of memory. Work that needs more than five times its body
//! [charges](charge) the rest. `bench/requests` compares the charges with the true memory.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes, HttpBody};
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use futures::StreamExt as _;
use hyper::body::{Frame, SizeHint};
use meridian_auth::Scope;
use meridian_base::runtime;
use meridian_gateways::http::HttpProblem;
use meridian_shard::log;
use parking_lot::Mutex;
use prost::Message;

use super::time_limit;

/// The bytes of memory for which a counted byte stands.
const MEMORY_FACTOR: usize = 5;
/// Copies of a change on its way to the state: in the entry, the log, the batch of the store, the
/// table of the store, and the state itself.
const RECORD_COPIES: usize = 7;
/// Memory of a user, a rule or a vehicle on that way, without its texts.
const RECORD_BYTES: usize = 600;
/// The same for fences, which also pass through the logs of the shards.
const FENCE_COPIES: usize = 9;
const FENCE_BYTES: usize = 2000;
/// A smaller body does not count. The number of connections limits such bodies.
const SMALL_BYTES_MAX: usize = 64 << 10;
/// The bodies of one tenant, or of one caller of the provider.
const HOLDER_MIB_MAX: usize = 64;
/// The bodies of all callers.
const NODE_MIB_MAX: usize = 192;
/// The last part of the budget, which only the provider's callers get.
const RESERVED_MIB: usize = 32;
/// When a refused caller should try again.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// How long the rest of a refused body is taken. Many clients read no answer before they have sent
/// all.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);

static HELD_BYTES: Mutex<BTreeMap<BodyHolder, usize>> = Mutex::new(BTreeMap::new());

tokio::task_local! {
    /// The share of the request with a large body that this task handles.
    static OF_REQUEST: Arc<Mutex<BodyShare>>;
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum BodyHolder {
    Tenant(Arc<str>),
    OfProvider(Option<String>),
}

/// The part of the budget that one request holds.
pub(crate) struct BodyShare {
    holder: BodyHolder,
    bytes: usize,
}

impl BodyShare {
    pub(crate) fn new(scope: &Scope) -> Self {
        let holder = match scope.tenant() {
            Some(tenant) => BodyHolder::Tenant(Arc::clone(&tenant.name)),
            None => BodyHolder::OfProvider(scope.user().map(str::to_owned)),
        };
        BodyShare { holder, bytes: 0 }
    }

    fn counted(&self) -> usize {
        self.bytes.saturating_sub(SMALL_BYTES_MAX)
    }

    /// Takes room for further bytes.
    pub(crate) fn add(&mut self, bytes: usize) -> Result<(), HttpProblem> {
        let more = (self.bytes + bytes).saturating_sub(SMALL_BYTES_MAX) - self.counted();
        if more > 0 {
            let mut held = HELD_BYTES.lock();
            (self.check(&held, more)).map_err(|problem| problem.retry_after(RETRY_DELAY))?;
            *held.entry(self.holder.clone()).or_default() += more;
        }
        self.bytes += bytes;
        Ok(())
    }

    /// Takes room for further memory. A request that needs more than the budget has takes all of
    /// it, and so runs alone.
    fn add_memory(&mut self, bytes: usize) -> Result<(), HttpProblem> {
        let left = (self.limit().1 << 20).saturating_sub(self.bytes);
        self.add(left.min(bytes / MEMORY_FACTOR))
    }

    /// The kind of its holder, and the MiB of the budget that are open to that kind.
    fn limit(&self) -> (&'static str, usize) {
        match self.holder {
            BodyHolder::Tenant(_) => ("tenant", NODE_MIB_MAX - RESERVED_MIB),
            BodyHolder::OfProvider(_) => ("caller", NODE_MIB_MAX),
        }
    }

    fn check(&self, held: &BTreeMap<BodyHolder, usize>, more: usize) -> Result<(), HttpProblem> {
        let (holder, all_mib_max) = self.limit();
        let own = held.get(&self.holder).copied().unwrap_or(0);
        // Only its route refuses a single body as too large: another attempt would not help.
        if own > self.counted() && own + more > HOLDER_MIB_MAX << 20 {
            return Err(HttpProblem::too_many(format!(
                "the large requests of one {holder} may have {HOLDER_MIB_MAX} MiB at a time: send \
                 them one after the other"
            )));
        }
        if held.values().sum::<usize>() + more > all_mib_max << 20 {
            return Err(HttpProblem::unavailable(format!(
                "this node takes {all_mib_max} MiB of large requests at a time: try again in a \
                 moment, or ask another node"
            )));
        }
        Ok(())
    }
}

impl Drop for BodyShare {
    fn drop(&mut self) {
        if self.counted() == 0 {
            return;
        }
        let memory_bytes = self.bytes * MEMORY_FACTOR;
        tracing::debug!(memory_bytes, "A large request has returned its room");
        let mut held = HELD_BYTES.lock();
        match held.get_mut(&self.holder) {
            Some(bytes) if *bytes > self.counted() => *bytes -= self.counted(),
            _ => _ = held.remove(&self.holder),
        }
    }
}

/// Takes room for further memory of the present request, at least until the result is dropped.
pub(crate) fn charge(scope: &Scope, memory_bytes: usize) -> Result<BodyShare, HttpProblem> {
    let mut own = BodyShare::new(scope);
    // In the share of its body, so that a request is never refused because of itself.
    let added = OF_REQUEST.try_with(|share| share.lock().add_memory(memory_bytes));
    added.unwrap_or_else(|_| own.add_memory(memory_bytes))?;
    Ok(own)
}

/// The memory that it takes to store these users, rules or vehicles.
pub(crate) fn memory_of_records(records: &[impl Message]) -> usize {
    records
        .iter()
        .map(|one| RECORD_COPIES * one.encoded_len() + RECORD_BYTES)
        .sum()
}

/// The memory that it takes to store these fences.
pub(crate) fn memory_of_fences(change: &log::PutFences) -> usize {
    FENCE_COPIES * change.encoded_len() + FENCE_BYTES * change.upserts.len()
}

/// Runs the handler of a request until its time limit, and counts its body in `share`.
pub(crate) async fn run<F>(
    share: BodyShare,
    request: Request,
    handle: impl FnOnce(Request) -> F,
) -> Response
where
    F: Future<Output = Response> + Send + 'static,
{
    let announced = request.body().size_hint().upper();
    if announced.is_some_and(|bytes| bytes <= SMALL_BYTES_MAX as u64) {
        return handle(request).await;
    }
    let (share, refusal) = (Arc::new(Mutex::new(share)), Arc::new(Mutex::new(None)));
    let request = request.map(|body| {
        Body::new(CountedBody {
            body,
            share: Arc::clone(&share),
            refusal: Arc::clone(&refusal),
        })
    });
    let timeout = time_limit::of(&request);
    let handling = handle(request);
    // A task of its own, because work on other threads keeps its memory when the client leaves.
    let handled = tokio::spawn(OF_REQUEST.scope(share, async move {
        runtime::timeout(timeout, handling).await.ok()
    }));
    let handled = handled.await;
    let problem = match (refusal.lock().take(), handled) {
        (None, Ok(Some(response))) => return response,
        (Some(problem), _) => problem,
        (None, Ok(None)) => time_limit::exceeded(timeout),
        (None, Err(error)) => HttpProblem::unavailable(format!("the request failed: {error}")),
    };
    problem.into_response()
}

/// A body that fails when the budget has no room for it, and leaves the reason in `refusal`.
struct CountedBody {
    body: Body,
    share: Arc<Mutex<BodyShare>>,
    refusal: Arc<Mutex<Option<HttpProblem>>>,
}

impl HttpBody for CountedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context)).transpose()?;
        let part = frame.as_ref().and_then(Frame::data_ref);
        let added = self.share.lock().add(part.map_or(0, Bytes::len));
        let Err(problem) = added else {
            return Poll::Ready(frame.map(Ok));
        };
        *self.refusal.lock() = Some(problem);
        tokio::spawn(discard(std::mem::take(&mut self.body).into_data_stream()));
        let error = io::Error::from(io::ErrorKind::OutOfMemory);
        Poll::Ready(Some(Err(axum::Error::new(error))))
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

async fn discard(parts: BodyDataStream) {
    let mut parts = std::pin::pin!(parts.take_until(runtime::sleep(DISCARD_TIMEOUT)));
    while let Some(Ok(_)) = parts.next().await {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_tenant_leaves_room_for_others_and_all_tenants_for_the_provider() {
        let take = |holder, mib: usize| {
            let mut share = BodyShare { holder, bytes: 0 };
            let added = share.add(SMALL_BYTES_MAX + (mib << 20));
            added
                .map(|()| share)
                .map_err(|problem| problem.status().as_u16())
        };
        let of = |name: &str, mib| take(BodyHolder::Tenant(name.into()), mib);
        let held = [of("a", 64), of("b", 64), of("c", 32)].map(Result::unwrap);
        assert_eq!(of("a", 1).err(), Some(429));
        assert_eq!(of("d", 1).err(), Some(503));
        assert!(of("a", 0).is_ok());
        assert!(take(BodyHolder::OfProvider(None), RESERVED_MIB).is_ok());
        drop(held);
        let mut largest = of("a", 60).unwrap();
        assert!(largest.add_memory(usize::MAX).is_ok());
        assert_eq!(of("b", 1).err(), Some(503));
        drop(largest);
        assert!(HELD_BYTES.lock().is_empty());
    }
}
