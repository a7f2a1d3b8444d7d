//! Takes the devices from a member of a shared subscription that stays offline.
//!
//! `members ─► **absent members** ─► MemberAway in its home shard ─► orphans`. A member that only
//! restarts keeps its devices, and so their events stay in one queue and in order.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_base::runtime;
use meridian_mqtt::packet::QoS;
use meridian_shard::log;

use crate::session::Subscriptions;
use crate::shards::Shard;

/// How long the other members of a group wait for one that is offline.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Watches the sessions of `home` for ever.
pub(super) async fn run(subscriptions: &Subscriptions, home: &Shard) {
    let mut absent_since = BTreeMap::new();
    loop {
        runtime::sleep_interval(POLL_INTERVAL).await;
        let before = std::mem::take(&mut absent_since);
        for away in absent(subscriptions, home) {
            let key = (away.connection_epoch, away.group.clone());
            let since = before.get(&key).copied().unwrap_or_else(runtime::now);
            absent_since.insert(key, since);
            if runtime::since(since) >= ABSENCE_TIMEOUT
                && let Err(error) = home.propose(log::command::Body::MemberAway(away)).await
            {
                tracing::debug!(shard = home.name, %error, "Could not replace an absent member yet");
            }
        }
    }
}

/// The offline members that have references of a group in which another member is connected.
fn absent(subscriptions: &Subscriptions, home: &Shard) -> Vec<log::MemberAway> {
    let mut absent = Vec::new();
    if home.state.lock().log_readers().is_empty() {
        return absent;
    }
    for group in subscriptions.device_groups() {
        let members = subscriptions.members(&group);
        let mut connected = members
            .iter()
            .filter(|it| it.session.is_connected())
            .peekable();
        if connected.peek().is_none() {
            continue;
        }
        // A member without a queue gets only the new events: it would lose most of a backlog.
        let moves_backlog =
            connected.any(|it| it.session.home.is_some() && it.options.qos > QoS::AtMostOnce);
        let state = home.state.lock();
        for session in members
            .iter()
            .filter_map(|it| state.session(&it.session.client_id))
        {
            let (record, mut kinds) = (&session.record, session.refs.kinds());
            let is_due = !record.connected && (moves_backlog || record.away_revision.is_none());
            if is_due && kinds.any(|kind| kind.group == group.as_str()) {
                absent.push(log::MemberAway {
                    client_id: record.client_id.clone(),
                    connection_epoch: record.connection_epoch,
                    group: if moves_backlog {
                        group.to_string()
                    } else {
                        String::new()
                    },
                });
            }
        }
    }
    absent
}
