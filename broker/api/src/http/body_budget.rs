//! The budget that the large bodies of all requests to this node share.
//!
//! `guard ─► **budget** ─► handler`. A body counts as its bytes arrive, and until its work is done.
//! So an upload that stalls holds only the bytes that it has sent. No request waits for room.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream, HttpBody as _};
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use futures::{StreamExt as _, stream};
use meridian_auth::Scope;
use meridian_base::runtime;
use meridian_gateways::http::HttpProblem;
use parking_lot::Mutex;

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

    fn check(&self, held: &BTreeMap<BodyHolder, usize>, more: usize) -> Result<(), HttpProblem> {
        let (holder, all_mib_max) = match self.holder {
            BodyHolder::Tenant(_) => ("tenant", NODE_MIB_MAX - RESERVED_MIB),
            BodyHolder::OfProvider(_) => ("caller", NODE_MIB_MAX),
        };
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
        let mut held = HELD_BYTES.lock();
        match held.get_mut(&self.holder) {
            Some(bytes) if *bytes > self.counted() => *bytes -= self.counted(),
            _ => _ = held.remove(&self.holder),
        }
    }
}

/// Runs the handler of a request for at most `timeout`, and counts its body in `share`.
pub(crate) async fn run<F>(
    share: BodyShare,
    request: Request,
    timeout: Duration,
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
    let request = request.map(|body| counted(body, Arc::clone(&share), Arc::clone(&refusal)));
    let handling = handle(request);
    // A task of its own, because work on other threads keeps its memory when the client leaves.
    let handled = tokio::spawn(async move {
        let _until_the_end = share;
        runtime::timeout(timeout, handling).await.ok()
    });
    let handled = handled.await;
    let problem = match (refusal.lock().take(), handled) {
        (None, Ok(Some(response))) => return response,
        (Some(problem), _) => problem,
        (None, Ok(None)) => HttpProblem::unavailable("the request timed out"),
        (None, Err(error)) => HttpProblem::unavailable(format!("the request failed: {error}")),
    };
    problem.into_response()
}

/// A body that fails when the budget has no room for it, and leaves the reason in `refusal`.
fn counted(
    body: Body,
    share: Arc<Mutex<BodyShare>>,
    refusal: Arc<Mutex<Option<HttpProblem>>>,
) -> Body {
    let state = (body.into_data_stream(), share, refusal);
    Body::from_stream(stream::try_unfold(
        state,
        |(mut parts, share, refusal)| async move {
            let Some(part) = parts.next().await.transpose().map_err(io::Error::other)? else {
                return Ok(None);
            };
            if let Err(problem) = share.lock().add(part.len()) {
                *refusal.lock() = Some(problem);
                tokio::spawn(discard(parts));
                return Err(io::Error::from(io::ErrorKind::OutOfMemory));
            }
            Ok(Some((part, (parts, share, refusal))))
        },
    ))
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
        assert!(HELD_BYTES.lock().is_empty());
    }
}
