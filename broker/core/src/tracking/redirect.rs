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
use meridian_geo_engine::key_prefix;
use meridian_mqtt::packet::PacketId;
use meridian_mqtt::topic::TopicName;
use meridian_proto::cluster::v1;
use meridian_shard::log;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::Tracking;
use super::home::DeviceHome;
use super::import_watch::{ImportWatch, NEW_SHARD_TIMEOUT};
use super::questions::TopicSeal;
use crate::router::{RoutedMessage, ShardIndex};
use crate::session::{ConnectionId, Mail, SessionHandle};
use crate::shards::{
    CommandRefusal, FixesItem, FixesPublish, FixesWaiter, Proposal, RedirectQueue, RedirectRound,
    RedirectTicket, Redirected, Respondent, Shard, Waiter,
};
use crate::tenant_usage::TenantUsage;

/// Interval between two questions whether a shard without a replica here accepts a topic again.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

type RefusedFixes = (RedirectTicket, Box<FixesPublish>);

/// Runs until the node stops.
pub async fn run(tracking: Arc<Tracking>, usage: TenantUsage, mut queue: RedirectQueue) {
    let tracking = &*tracking;
    // The limit of the tickets bounds it.
    let (to_devices, of_devices) = mpsc::unbounded_channel();
    let sort = async move {
        let mut progress_at = runtime::now();
        while let Some((mut ticket, redirected)) = queue.recv().await {
            // The time behind a command that has waited for a long import does not count.
            progress_at = progress_at.max(ticket.since);
            ticket.since = progress_at;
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
                Err((command, waiter)) => {
                    send_command(tracking, command, waiter, &mut progress_at).await
                }
            }
        }
    };
    tokio::join!(biased; sort, serve_devices(tracking, &usage, of_devices));
}

/// Sends the fixes of each device one list after the other, and those of different devices at the
/// same time.
async fn serve_devices(
    tracking: &Tracking,
    usage: &TenantUsage,
    mut queue: mpsc::UnboundedReceiver<RefusedFixes>,
) {
    // For each device in `sending`, the fixes that have come meanwhile.
    let mut waiting: BTreeMap<String, Vec<RefusedFixes>> = BTreeMap::new();
    let mut sending = FuturesUnordered::new();
    loop {
        let (device, fixes) = tokio::select! {
            biased;
            Some((device, progress_at)) = sending.next() => {
                let mut later = waiting.remove::<String>(&device).unwrap_or_default();
                // The time behind fixes that have waited for a long import does not count.
                if let Some((newest, _)) = later.last_mut() {
                    newest.since = newest.since.max(progress_at);
                }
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
            sending.push(async move { (device, send_in_order(tracking, usage, fixes).await) });
        }
    }
}

/// Sends fixes of one device until each publish has its outcome. Returns when they last made
/// progress.
#[runtime::boxed_future]
async fn send_in_order(
    tracking: &Tracking,
    usage: &TenantUsage,
    fixes: Vec<RefusedFixes>,
) -> Instant {
    let (tickets, mut rest): (Vec<_>, VecDeque<_>) = fixes.into_iter().unzip();
    let newest = tickets.last().map(|ticket| ticket.since);
    let mut progress_at = newest.unwrap_or_else(runtime::now);
    while let Some(first) = rest.front() {
        let topic = first.item.message.topic.clone();
        let presumed = first.item.presumes_home.then(|| first.device.clone());
        if let Some(device) = presumed
            && !is_within_limit(tracking, usage, &device).await
        {
            break;
        }
        let Some((index, presumes_home)) = prepare_shard(tracking, &topic, &mut progress_at).await
        else {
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
            fixes.item.presumes_home = presumes_home;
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
    progress_at
}

/// Whether the tenant of a device may have it. This node has presumed that the device exists, but
/// it may have been deleted. If it is refused, its next attempt gets the reason.
async fn is_within_limit(tracking: &Tracking, usage: &TenantUsage, key: &str) -> bool {
    let tenant = key_prefix(key).and_then(|name| tracking.agreed.accounts().tenant(name));
    let Some((limit, tenant)) = tenant.and_then(|tenant| Some((tenant.limits.devices?, tenant)))
    else {
        return true;
    };
    let admits = |exists| exists || usage.meter(&tenant.name).admit_device(key, limit);
    let is_admitted = tracking.exists(key).await.is_ok_and(admits);
    if !is_admitted {
        tracking.places.forget(key);
    }
    is_admitted
}

/// Returns the shard for the fixes on `topic`, as soon as it has the state of their device, and the
/// value of their [`FixesItem::presumes_home`].
async fn prepare_shard(
    tracking: &Tracking,
    topic: &TopicName,
    progress_at: &mut Instant,
) -> Option<(ShardIndex, bool)> {
    let index = wait_for_shard(tracking, topic, progress_at).await?;
    let Some((region, device)) = tracking.geo.input(topic) else {
        return Some((index, false));
    };
    if tracking.home(tracking.shards.get(index), region, device) == DeviceHome::Here {
        return Some((index, false));
    }
    let key = tracking.device_key(region, device);
    let brought = tracking.bring_for_fixes(&key, region, index).await.ok()?;
    Some((index, brought.presumes_home))
}

/// Returns the shard that accepts the publish, as soon as there is one. Moves `progress_at` on
/// while an import advances.
async fn wait_for_shard(
    tracking: &Tracking,
    topic: &TopicName,
    progress_at: &mut Instant,
) -> Option<ShardIndex> {
    let mut import = ImportWatch::begin(&tracking.shards);
    loop {
        let map = tracking.shards.map();
        let shard = tracking.shards.get(map.next_of_topic(topic));
        if !has_left(tracking, shard, topic, *progress_at).await {
            return Some(shard.index);
        }
        if import.has_advanced() {
            *progress_at = runtime::now();
        }
        let left = NEW_SHARD_TIMEOUT.checked_sub(runtime::since(*progress_at));
        let left = left.filter(|left| !left.is_zero())?;
        let pause = match shard.has_replica() {
            true => left,
            false => POLL_INTERVAL,
        };
        drop(map);
        import.wait(pause).await;
    }
}

/// Whether `shard` refuses the topic, or does not answer in the time that began `since`.
///
/// An outline may not show the seal yet. The shard would then return the publish once more, behind
/// later ones. A replica that answers has applied the entry that returned it.
async fn has_left(tracking: &Tracking, shard: &Shard, topic: &TopicName, since: Instant) -> bool {
    let (is_sealed, is_outline) = {
        let state = shard.state.lock();
        (state.is_topic_sealed(topic.as_str()), state.is_outline())
    };
    if is_sealed || !is_outline {
        return is_sealed;
    }
    let query = v1::TopicSealQuery {
        topic: topic.as_str().to_owned(),
    };
    let asked = (tracking.shards).ask(shard, &TopicSeal, query, Respondent::Replica);
    let left = NEW_SHARD_TIMEOUT.saturating_sub(runtime::since(since));
    let answer = runtime::timeout(left, asked).await;
    !matches!(answer, Ok(Ok(answer)) if !answer.is_sealed)
}

/// Sends a publish without fixes.
async fn send_command(
    tracking: &Tracking,
    command: log::Command,
    waiter: Waiter,
    progress_at: &mut Instant,
) {
    let index = match topic_of(&command) {
        Some(topic) => wait_for_shard(tracking, &topic, progress_at).await,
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
    // Without a replica, each command costs a question, so a long queue takes seconds.
    if tracking.shards.get(index).submit_with(proposal).await {
        *progress_at = runtime::now();
    }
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
        presumes_home: false,
        may_wait: false,
    };
    Ok(Box::new(FixesPublish {
        device,
        item,
        round: None,
        credits: 1,
        waiter,
    }))
}
