//! Limits the reports that users get from one node at a time. Each needs a thread and much memory.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const REPORTS_MAX: usize = 4;
/// Fewer, so that no tenant keeps all others waiting.
const REPORTS_OF_TENANT_MAX: usize = 2;

/// See the module.
pub struct ReportTurns {
    all: Arc<Semaphore>,
    by_tenant: Mutex<HashMap<String, Arc<Semaphore>>>,
}

/// The right to calculate one report, and to keep it in memory.
pub(super) struct ReportTurn {
    _of_tenant: Option<OwnedSemaphorePermit>,
    _of_node: OwnedSemaphorePermit,
}

impl Default for ReportTurns {
    fn default() -> Self {
        ReportTurns {
            all: Arc::new(Semaphore::new(REPORTS_MAX)),
            by_tenant: Mutex::default(),
        }
    }
}

impl ReportTurns {
    pub(super) async fn take(&self, tenant: Option<&str>) -> ReportTurn {
        ReportTurn {
            _of_tenant: match tenant {
                Some(name) => Some(acquire(self.of_tenant(name)).await),
                None => None,
            },
            _of_node: acquire(Arc::clone(&self.all)).await,
        }
    }

    fn of_tenant(&self, name: &str) -> Arc<Semaphore> {
        let mut by_tenant = self.by_tenant.lock();
        // Each turn and each waiting request has a reference.
        by_tenant.retain(|_, turns| Arc::strong_count(turns) > 1);
        let new = || Arc::new(Semaphore::new(REPORTS_OF_TENANT_MAX));
        Arc::clone(by_tenant.entry(name.to_owned()).or_insert_with(new))
    }
}

async fn acquire(turns: Arc<Semaphore>) -> OwnedSemaphorePermit {
    turns.acquire_owned().await.expect("it is never closed")
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_tenant_leaves_turns_for_the_others() {
        let turns = ReportTurns::default();
        let (acme, other) = (Some("acme"), Some("other"));
        let taken = [acme, acme, acme, other, None, other];
        let taken = taken.map(|tenant| turns.take(tenant).now_or_never());
        assert_eq!(
            taken.each_ref().map(Option::is_some),
            [true, true, false, true, true, false]
        );
        drop(taken);
        assert!(turns.take(acme).now_or_never().is_some());
    }
}
