//! Purges the log of a group up to its applied entries, because these may have deleted data.

use std::time::Duration;

use futures::future::BoxFuture;

use super::AnyGroup;
use crate::runtime::{self, Instant};
use crate::storage::ScrubError;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A member that lacks the entries for longer gets a snapshot later.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the copy of the log, and for a member that is getting a snapshot.
const PURGE_TIMEOUT: Duration = Duration::from_secs(600);

impl AnyGroup {
    /// Returns when the log no longer has the entries that are applied now. Their bytes stay until
    /// [`Storage::rewrite_files`](crate::Storage::rewrite_files).
    ///
    /// # Errors
    /// [`ScrubError`].
    pub fn purge_applied(&self) -> BoxFuture<'_, Result<(), ScrubError>> {
        Box::pin(async move {
            let (upto, begun) = (self.status().applied_index, Instant::now());
            let mut flushed_at: Option<Instant> = None;
            loop {
                let status = self.status();
                if status.purged_index >= upto || self.is_vacant() {
                    return Ok(());
                }
                let kept = || ScrubError::LogKept {
                    group: self.name().to_owned(),
                };
                if begun.elapsed() > PURGE_TIMEOUT {
                    return Err(kept());
                }
                let have_all = status.matched.values().all(|last| *last >= Some(upto));
                // openraft ignores the request for a flush while an earlier one is under way.
                if (have_all || begun.elapsed() > MEMBERS_TIMEOUT)
                    && flushed_at.is_none_or(|at| at.elapsed() > MEMBERS_TIMEOUT)
                {
                    self.read(|replica| replica.tasks.purge_wanted.send_replace(Some(upto)));
                    self.snapshot().await.map_err(|_| kept())?;
                    flushed_at = Some(Instant::now());
                }
                runtime::sleep(POLL_INTERVAL).await;
            }
        })
    }
}
