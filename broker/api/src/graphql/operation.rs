//! The state of one GraphQL operation: its room in the budget, and whether it has made a change.

use std::sync::atomic::{AtomicBool, Ordering};

use async_graphql::Request;
use meridian_gateways::http::HttpProblem;

use super::variables::read_request;
use super::words::{WORDS_MAX, words};
use crate::http::body_budget::BodyShare;

/// The size as which a word of a query counts in the budget of large bodies.
const WORD_BYTES: usize = 64;

/// See the module.
pub(super) struct RunningOperation {
    _share: BodyShare,
    has_changed: AtomicBool,
}

impl RunningOperation {
    /// Reads the JSON object of a request, which holds `share` until it ends.
    pub(super) fn read(body: &[u8], mut share: BodyShare) -> Result<Request, HttpProblem> {
        let request = meridian_raft::long_work(body.len(), || read_request(body))?;
        share.add(words(&request.query).take(WORDS_MAX).count() * WORD_BYTES)?;
        Ok(request.data(RunningOperation {
            _share: share,
            has_changed: AtomicBool::new(false),
        }))
    }

    /// Notes a change, and returns whether it is the first one.
    pub(super) fn begin_change(&self) -> bool {
        !self.has_changed.swap(true, Ordering::Relaxed)
    }
}
