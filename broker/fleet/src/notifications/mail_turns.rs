//! Shares the connections and the rate of the mail server among the tenants.
//!
//! Only the first mail of each lane waits for the server, and the locks serve in the order of
//! arrival. So the lanes take turns, however long one of them is.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::runtime;
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};

/// Simultaneous connections. Providers refuse more than a few.
const CONNECTIONS_MAX: usize = 3;

/// The mails that wait behind each other.
#[derive(PartialEq, Eq, Hash)]
pub(crate) struct MailLane {
    tenant: Option<String>,
    is_critical: bool,
}

impl MailLane {
    pub(crate) fn new(tenant: Option<&str>, is_critical: bool) -> Self {
        MailLane {
            tenant: tenant.map(str::to_owned),
            is_critical,
        }
    }
}

/// See the module.
pub(super) struct MailTurns {
    lanes: parking_lot::Mutex<HashMap<MailLane, Arc<Mutex<()>>>>,
    /// The earliest beginning of the next mail.
    next_at: Mutex<Option<Instant>>,
    interval: Option<Duration>,
    connections: Semaphore,
}

impl MailTurns {
    pub(super) fn new(rate_per_min: Option<u64>) -> Self {
        MailTurns {
            lanes: parking_lot::Mutex::default(),
            next_at: Mutex::default(),
            interval: rate_per_min.map(|rate| Duration::from_micros(60_000_000 / rate)),
            connections: Semaphore::new(CONNECTIONS_MAX),
        }
    }

    /// Waits for the right to open one connection.
    pub(super) async fn take(&self, lane: MailLane) -> SemaphorePermit<'_> {
        let _first_of_lane = self.lock_of(lane).lock_owned().await;
        let mut next_at = self.next_at.lock().await;
        if let Some(at) = *next_at {
            runtime::sleep_until(at).await;
        }
        let connection = self.connections.acquire().await;
        *next_at = self.interval.map(|interval| runtime::now() + interval);
        connection.expect("it is never closed")
    }

    fn lock_of(&self, lane: MailLane) -> Arc<Mutex<()>> {
        let mut lanes = self.lanes.lock();
        // Each waiting mail has a reference.
        lanes.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(lanes.entry(lane).or_default())
    }
}
