//! Sends publishes that a shard refused to the shard of their region, in the order in which they
//! were refused. The device's state is brought there first.
//!
//! `redirects ─► **redirect** ─► the region's shard`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_shard::log;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::Tracking;
use crate::router::{RoutedMessage, ShardIndex};
use crate::session::Mail;
use crate::shards::{FixesItem, FixesPublish, FixesWaiter, Proposal, Redirected, Waiter};

/// Maximum wait for the shard of the region to open. After it, the publisher is told that nothing
/// was done.
const NEW_SHARD_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs until the node stops.
pub async fn run(tracking: Arc<Tracking>, mut queue: mpsc::Receiver<(Instant, Redirected)>) {
    while let Some((since, redirected)) = queue.recv().await {
        let device = redirected.device().map(str::to_owned);
        let shard = wait_for_shard(&tracking, &redirected, since).await;
        match shard {
            Some(shard) if bring_device(&tracking, shard, &redirected).await => {
                submit(&tracking, shard, redirected).await;
            }
            Some(_) | None => redirected.refuse(&Mutex::default()),
        }
        tracking.redirects.ended(device.as_deref());
    }
}

/// Returns the shard that accepts the publish, as soon as there is one.
async fn wait_for_shard(
    tracking: &Tracking,
    redirected: &Redirected,
    since: Instant,
) -> Option<ShardIndex> {
    let topic = redirected.topic()?;
    let mut changed = tracking.shards.current_map.watch();
    loop {
        let map = tracking.shards.map();
        let shard = map.next_of_topic(&topic);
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

/// Brings the device's state to the shard if it is in another one. Returns whether the state is
/// complete.
async fn bring_device(tracking: &Tracking, index: ShardIndex, redirected: &Redirected) -> bool {
    let Some(topic) = redirected.topic() else {
        return true;
    };
    let Some((region, device)) = tracking.geo.input(&topic) else {
        return true;
    };
    tracking.is_at_home(tracking.shards.get(index), region, device)
        || tracking.bring(device, region, index).await.is_ok()
}

async fn submit(tracking: &Tracking, index: ShardIndex, redirected: Redirected) {
    let shard = tracking.shards.get(index);
    let redirected = match redirected {
        // The leader of the new shard judges the fixes again.
        Redirected::Command(command, waiter) => match as_fixes(tracking, *command, waiter) {
            Ok(fixes) => Redirected::Fixes(fixes),
            Err((command, waiter)) => Redirected::Command(Box::new(command), waiter),
        },
        Redirected::Fixes(mut fixes) => {
            fixes.is_redirected = true;
            Redirected::Fixes(fixes)
        }
    };
    // The new shard will know the exactly-once id, so PUBREL must go there.
    let named = match &redirected {
        Redirected::Command(
            _,
            Waiter::Publisher {
                session,
                connection,
                id,
                ..
            },
        ) => id.map(|id| (session, *connection, id)),
        Redirected::Fixes(fixes) => match &fixes.waiter {
            FixesWaiter::Publisher {
                session,
                connection,
                id,
            } => Some((session, *connection, *id)),
            FixesWaiter::None | FixesWaiter::Reply(_) | FixesWaiter::Part { .. } => None,
        },
        Redirected::Command(..) => None,
    };
    if let Some((session, connection, id)) = named {
        session.notify(connection, Mail::Rerouted { id, shard: index });
    }
    match redirected {
        Redirected::Command(command, waiter) => {
            let log::Command { body, connection } = *command;
            if let Some(command) = body {
                let proposal = Proposal {
                    command,
                    connection,
                    waiter,
                };
                shard.submit_with(Box::new(proposal)).await;
            }
        }
        Redirected::Fixes(fixes) => shard.submit_fixes(fixes).await,
    }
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
        is_redirected: true,
        waiter,
    }))
}
