//! Wakes idle connections, so that they check their rights after a change.
//!
//! `accounts, files ─► **rights rechecks** ─► connections`.
//!
//! A connection checks its rights before it handles any packet or message, so a change is in force
//! without this. The waking ends the connections and subscriptions of clients that are idle.
//! It is spread over time, because all connections together would delay the positions for a second.

use std::sync::Arc;
use std::time::Duration;

use meridian_access::ChangedTenants;
use meridian_auth::ClusterAccounts;
use meridian_base::runtime;
use meridian_raft::in_place;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::session::{Registry, SessionHandle};

const STEP_INTERVAL: Duration = Duration::from_millis(20);
/// Connections that one step wakes. They need about a millisecond.
const STEP_CONNECTIONS_MIN: usize = 100;
/// With more connections the steps grow, so that a round takes 2 s. A request may wait for the
/// round before its own.
const STEPS_MAX: usize = 100;

/// See the module.
#[derive(Debug, Default)]
pub struct RightsRechecks {
    requested: Notify,
    tenants: Mutex<ChangedTenants>,
}

impl RightsRechecks {
    /// Has the connections of `tenants` woken. The provider stands for all connections.
    pub(crate) fn request(&self, tenants: ChangedTenants) {
        self.tenants.lock().extend(tenants);
        self.requested.notify_one();
    }

    /// Serves the requests, for ever. Those that come during a round share the next round.
    pub async fn run(&self, registry: &Registry, accounts: &ClusterAccounts) {
        loop {
            self.requested.notified().await;
            let tenants = std::mem::take(&mut *self.tenants.lock());
            let is_changed = |user: &str| {
                let tenant = || accounts.tenant_of_user(user);
                tenants.contains(&None)
                    || tenants.contains(&tenant().map(|tenant| Arc::clone(&tenant.name)))
            };
            // A client without a proved user may have sent the name of a new one.
            let is_concerned = |session: &Arc<SessionHandle>| {
                session.is_online() && session.owner.get().is_none_or(|user| is_changed(user))
            };
            let sessions = in_place(|| registry.all().into_iter().filter(is_concerned).collect());
            in_steps(sessions, |session| session.notify_rights_changed()).await;
        }
    }
}

async fn in_steps<T>(connections: Vec<T>, mut wake: impl FnMut(T)) {
    let step = STEP_CONNECTIONS_MIN.max(connections.len().div_ceil(STEPS_MAX));
    for (at, connection) in connections.into_iter().enumerate() {
        if at > 0 && at.is_multiple_of(step) {
            runtime::sleep(STEP_INTERVAL).await;
        }
        wake(connection);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    /// The connections that are woken before the first pause.
    fn first_step(connections: usize) -> usize {
        let mut woken = 0;
        in_steps(vec![(); connections], |()| woken += 1).now_or_never();
        woken
    }

    #[tokio::test]
    async fn a_few_connections_are_woken_at_once_and_a_fleet_in_a_limited_number_of_steps() {
        assert_eq!([80, 1000, 150_000].map(first_step), [80, 100, 1500]);
        let mut woken = Vec::new();
        in_steps(Vec::from_iter(0..250), |number| woken.push(number)).await;
        assert_eq!(woken, Vec::from_iter(0..250));
    }
}
