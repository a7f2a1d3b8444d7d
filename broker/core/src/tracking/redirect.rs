//! Sends publishes that a shard refused to the shard of their region, in the order in which they
//! were refused. The device's state is brought there first.
//!
//! `redirects ─► **redirect** ─► the region's shard`.
//!
//! Another node may move the device away again at any time. So the fixes of a device go in rounds:
//! each round has the next fixes for one topic, and ends when all of them have an outcome. Fixes
//! that are refused again stay at the front. Devices do not wait for each other.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use meridian_base::runtime;
use meridian_mqtt::packet::PacketId;
use meridian_mqtt::topic::TopicName;
use meridian_shard::log;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::Tracking;
use crate::router::{RoutedMessage, ShardIndex};
use crate::session::{ConnectionId, Mail, SessionHandle};
use crate::shards::{
    CommandRefusal, FixesItem, FixesPublish, FixesWaiter, Proposal, RedirectQueue, RedirectRound,
    RedirectTicket, Redirected, Waiter,
};

/// Maximum wait for the shard of the region to open, or to accept a fix. After it, the publisher is
/// told that nothing was done.
const NEW_SHARD_TIMEOUT: Duration = Duration::from_secs(5);

type RefusedFixes = (RedirectTicket, Box<FixesPublish>);

/// Runs until the node stops.
pub async fn run(tracking: Arc<Tracking>, mut queue: RedirectQueue) {
    let tracking = &*tracking;
    // The limit of the tickets bounds it.
    let (to_devices, of_devices) = mpsc::unbounded_channel();
    let sort = async move {
        while let Some((ticket, redirected)) = queue.recv().await {
            // The leader of the new shard judges the fixes again.
            let fixes = match redirected {
                Redirected::Fixes(fixes) => Ok(fixes),
                Redirected::Command(command, waiter) => as_fixes(tracking, *command, waiter),
            };
            match fixes {
                Ok(fixes) => {
                    let sent = to_devices.send((ticket, fixes));
                    assert!(sent.is_ok(), "the receiver ends after this sender");
                }
                Err((command, waiter)) => send_command(tracking, command, waiter, ticket).await,
            }
        }
    };
    tokio::join!(biased; sort, serve_devices(tracking, of_devices));
}

/// Sends the fixes of each device one list after the other, and those of different devices at the
/// same time.
async fn serve_devices(tracking: &Tracking, mut queue: mpsc::UnboundedReceiver<RefusedFixes>) {
    // For each device in `sending`, the fixes that have come meanwhile.
    let mut waiting: BTreeMap<String, Vec<RefusedFixes>> = BTreeMap::new();
    let mut sending = FuturesUnordered::new();
    loop {
        let (device, fixes) = tokio::select! {
            biased;
            Some(device) = sending.next() => {
                let later = waiting.remove::<String>(&device).unwrap_or_default();
                (device, later)
            }
            next = queue.recv() => {
                let Some(next) = next else { return };
                if let Some(later) = waiting.get_mut(&next.1.device) {
                    later.push(next);
                    continue;
                }
                (next.1.device.clone(), vec![next])
            }
        };
        if !fixes.is_empty() {
            waiting.insert(device.clone(), Vec::new());
            sending.push(async move {
                send_in_order(tracking, fixes).await;
                device
            });
        }
    }
}

/// Sends fixes of one device. Returns when each publish has its outcome.
async fn send_in_order(tracking: &Tracking, fixes: Vec<RefusedFixes>) {
    let (tickets, mut rest): (Vec<_>, VecDeque<_>) = fixes.into_iter().unzip();
    let newest = tickets.last().map(|ticket| ticket.since);
    let mut progress_at = newest.unwrap_or_else(runtime::now);
    while let Some(first) = rest.front() {
        let topic = first.item.message.topic.clone();
        let Some(index) = prepare_shard(tracking, &topic, progress_at).await else {
            break;
        };
        let (round, mut back) = RedirectRound::begin();
        let count = rest.len();
        while let Some(mut fixes) = rest.pop_front_if(|next| next.item.message.topic == topic) {
            if let FixesWaiter::Publisher {
                session,
                connection,
                id,
            } = &fixes.waiter
            {
                announce(session, *connection, *id, index);
            }
            fixes.round = Some(Arc::clone(&round));
            tracking.shards.get(index).submit_fixes(fixes).await;
        }
        drop(round);
        let mut refused = VecDeque::new();
        while let Some(fixes) = back.recv().await {
            refused.push_back(fixes);
        }
        refused.append(&mut rest);
        rest = refused;
        if rest.len() < count {
            progress_at = runtime::now();
        } else if runtime::since(progress_at) > NEW_SHARD_TIMEOUT {
            break;
        }
    }
    for fixes in rest {
        fixes.send_result(Err(CommandRefusal::Unavailable));
    }
    drop(tickets);
}

/// Returns the shard for the fixes on `topic`, as soon as it has the state of their device.
async fn prepare_shard(
    tracking: &Tracking,
    topic: &TopicName,
    since: Instant,
) -> Option<ShardIndex> {
    let index = wait_for_shard(tracking, topic, since).await?;
    let Some((region, device)) = tracking.geo.input(topic) else {
        return Some(index);
    };
    if tracking.is_at_home(tracking.shards.get(index), region, device) {
        return Some(index);
    }
    let key = tracking.device_key(region, device);
    match tracking.bring(&key, region, index).await {
        // A region that moves now returns the fixes, and they follow it.
        Ok(()) | Err(CommandRefusal::Moved) => Some(index),
        Err(CommandRefusal::Unavailable | CommandRefusal::Unknown) => None,
    }
}

/// Returns the shard that accepts the publish, as soon as there is one.
async fn wait_for_shard(
    tracking: &Tracking,
    topic: &TopicName,
    since: Instant,
) -> Option<ShardIndex> {
    let mut changed = tracking.shards.current_map.watch();
    loop {
        let map = tracking.shards.map();
        let shard = map.next_of_topic(topic);
        let has_left = {
            let state = tracking.shards.get(shard).state.lock();
            state.is_topic_sealed(topic.as_str())
        };
        if !has_left {
            return Some(shard);
        }
        let left = NEW_SHARD_TIMEOUT.checked_sub(runtime::since(since))?;
        // The sender belongs to the shards, and outlives this function.
        runtime::timeout(left, changed.changed()).await.ok()?.ok()?;
    }
}

/// Sends a publish without fixes.
async fn send_command(
    tracking: &Tracking,
    command: log::Command,
    waiter: Waiter,
    ticket: RedirectTicket,
) {
    let index = match topic_of(&command) {
        Some(topic) => wait_for_shard(tracking, &topic, ticket.since).await,
        None => None,
    };
    let Some((index, body)) = index.zip(command.body) else {
        return waiter.answer(Err(CommandRefusal::Unavailable), &Mutex::default());
    };
    if let Waiter::Publisher {
        session,
        connection,
        id: Some(id),
        ..
    } = &waiter
    {
        announce(session, *connection, *id, index);
    }
    let proposal = Box::new(Proposal {
        command: body,
        connection: command.connection,
        waiter,
    });
    tracking.shards.get(index).submit_with(proposal).await;
}

fn topic_of(command: &log::Command) -> Option<TopicName> {
    let message = match command.body.as_ref()? {
        log::command::Body::Publish(publish) => publish.message.as_ref(),
        log::command::Body::Fixes(fixes) => fixes.raw.as_ref(),
        _ => None,
    };
    crate::router::topic(&message?.topic)
}

/// The new shard will know the exactly-once id, so PUBREL must go there.
fn announce(session: &SessionHandle, connection: ConnectionId, id: PacketId, shard: ShardIndex) {
    session.notify(connection, Mail::Rerouted { id, shard });
}

/// Converts a command back into the original publish of fixes. Returns all other commands
/// unchanged.
#[expect(
    clippy::result_large_err,
    reason = "it is no error, and is taken apart at once"
)]
fn as_fixes(
    tracking: &Tracking,
    command: log::Command,
    waiter: Waiter,
) -> Result<Box<FixesPublish>, (log::Command, Waiter)> {
    let (message, once, carrier) = match &command.body {
        Some(log::command::Body::Publish(publish)) => (&publish.message, &publish.once, None),
        Some(log::command::Body::Fixes(fixes)) => (&fixes.raw, &fixes.once, fixes.carrier),
        _ => return Err((command, waiter)),
    };
    let message = message.as_ref().and_then(RoutedMessage::from_message);
    let key = |message: &RoutedMessage| {
        let (region, device) = tracking.geo.input(&message.topic)?;
        Some(tracking.device_key(region, device).into_owned())
    };
    let device = message.as_ref().and_then(key);
    let (Some(message), Some(device)) = (message, device) else {
        return Err((command, waiter));
    };
    let (waiter, resend) = match waiter {
        Waiter::Publisher {
            session,
            connection,
            id: Some(id),
            resend,
            ..
        } => {
            let waiter = FixesWaiter::Publisher {
                session,
                connection,
                id,
            };
            (waiter, resend)
        }
        Waiter::Publisher { id: None, .. } => (FixesWaiter::None, false),
        other => return Err((command, other)),
    };
    let item = FixesItem {
        message,
        once: once.clone(),
        carrier,
        resend,
        connection: command.connection,
        part: None,
    };
    Ok(Box::new(FixesPublish {
        device,
        item,
        round: None,
        waiter,
    }))
}
