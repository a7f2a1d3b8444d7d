//! Publishes a will exactly once, although the home of its session and its topic have different
//! logs.
//!
//! `follow_ups ─► **wills** ─► the shard of the topic, the home, the shard of the topic`.

use meridian_access::{Access, OwnRules, RuleClient};
use meridian_auth::Authenticator;
use meridian_base::clock::Clocks;
use meridian_base::limit_log::Limit;
use meridian_base::runtime;
use meridian_mqtt::topic::TopicName;
use meridian_shard::{Reply, log};

use crate::accounts::allows_will;
use crate::bridge_state;
use crate::router::{RoutedMessage, ShardIndex};
use crate::shards::{OverQuota, RetainedQuota, Shard, Shards};

/// Whether this node leads the home of a will, and the will is confirmed. Another leader may be
/// ahead of this replica.
pub(super) fn is_confirmed(shards: &Shards, will: &log::Once) -> bool {
    let home = shards.certain_home_of(&will.client_id);
    // The session may have ended in its former home shard, before its region got its own.
    let is_leaving = |of: &Shard| of.state.lock().leaving_will(will).is_some();
    home.is_some_and(|home| home.leading.leads()) && !shards.iter().any(is_leaving)
}

/// Publishes a will under its exactly-once id, confirms it, and deletes the id, in this order.
/// After a crash at any point, the id or the confirmation shows which steps were done. A will that
/// its client may no longer publish is only confirmed.
#[runtime::boxed_future]
pub(super) async fn publish_will(
    shards: &Shards,
    (auth, access): (&Authenticator, &Access),
    (quota, clocks): (&RetainedQuota, &Clocks),
    home: ShardIndex,
    once: log::Once,
) {
    // Another follow-up, or a former leader, may concern the same will. Without its id, only the
    // term in the command prevents a second publication.
    let Some(term) = shards.get(home).leading.term() else {
        return;
    };
    let mut leaving = shards.get(home).state.lock().leaving_will(&once).cloned();
    // This node may have missed the removal of the user. The next scan tries again.
    leaving.take_if(|will| !will.publisher_user.is_empty() && !auth.cluster().is_current());
    let Some(mut message) = leaving else { return };
    let Some(topic) = crate::router::topic(&message.topic) else {
        return;
    };
    let confirm = log::command::Body::WillPublished(log::WillPublished {
        client_id: once.client_id.clone(),
        connection_epoch: once.epoch,
    });
    let region = shards.map().client_region(&once.client_id);
    let needs_user = std::mem::take(&mut message.needs_user);
    if !allows_will(auth, &message.publisher_user, needs_user)
        || !may_still_publish(access, &message, (&once.client_id, region), &topic)
    {
        metrics::counter!("meridian_messages_dropped_total", "reason" => "not_authorized")
            .increment(1);
        shards.get(home).submit(confirm).await;
        return;
    }
    let outgoing = RoutedMessage::from_message(&message);
    let has_rules = message.publisher_rules.take().is_some();
    let index = shards.map().of_topic(&topic);
    message.received_ms = clocks.message_ms();
    let mut reserved = None;
    if let Some(outgoing) = outgoing.filter(|_| message.retain) {
        match quota.reserve(&outgoing, shards).await {
            Ok(Ok(room)) => reserved = room,
            Ok(Err(OverQuota)) => retain_no_more(&mut message),
            Err(error) => {
                tracing::warn!(client = once.client_id, %error, "Could not publish a will yet");
                return;
            }
        }
    }
    if message.retain {
        message.publisher_rules = has_rules.then(Box::default);
    }
    let publish = log::command::Body::Publish(log::Publish {
        message: Some(message),
        once: Some(once.clone()),
        lead: Some(log::Lead {
            shard: shards.get(home).name.clone(),
            term,
        }),
    });
    let published = shards.get(index).propose(publish).await;
    drop(reserved);
    // Publishing fails while the region is being moved; the next scan tries again.
    if !matches!(published, Ok(Reply::Done | Reply::Duplicate)) {
        tracing::warn!(client = once.client_id, "Could not publish a will yet");
        return;
    }
    if shards.get(home).propose(confirm).await.is_ok() {
        release(shards, index, (home, Some(term)), once).await;
    }
}

/// Subscribers still get a will for which its user has no room, but it is not retained.
fn retain_no_more(will: &mut log::Message) {
    metrics::counter!("meridian_messages_dropped_total", "reason" => "retained_quota").increment(1);
    Limit::Retained.count();
    will.retain = false;
}

/// Whether the client may publish its will. Rights may have been taken away since CONNECT.
fn may_still_publish(
    access: &Access,
    will: &log::Message,
    (client_id, region): (&str, Option<&str>),
    topic: &TopicName,
) -> bool {
    let own = will.publisher_rules.as_ref();
    let own = own.map(|own| OwnRules::parse(&own.json));
    // The rules were valid when they were stored. Rules that cannot be parsed now allow nothing.
    let Ok(own) = own.transpose() else {
        return false;
    };
    let client = RuleClient {
        id: client_id,
        user: Some(will.publisher_user.as_str()).filter(|user| !user.is_empty()),
        region,
        own: own.as_ref(),
    };
    let (rights, _) = access.rights(client);
    bridge_state::may_publish(&rights, client_id, topic, &will.payload)
}

/// Deletes the exactly-once id of a will that is published and confirmed. `shard` has the id, and
/// knows the leader of `home` in the term `known`.
///
/// A former leader of the home may have read the will before it was confirmed, and its publication
/// may still be on the way. Without the id, `shard` rejects it only if it knows a later term. So
/// the present leader deletes the id, after `shard` knows its term.
#[runtime::boxed_future]
pub(super) async fn release(
    shards: &Shards,
    shard: ShardIndex,
    (home, known): (ShardIndex, Option<u64>),
    once: log::Once,
) {
    let home = shards.get(home);
    // Without the lease, there may be a later leader. The next scan finds the id again.
    let Some(term) = home
        .leading
        .term()
        .filter(|_| home.leading.has_lease(&home.group))
    else {
        return;
    };
    if home.state.lock().leaving_will(&once).is_some() {
        return;
    }
    if known != Some(term) {
        let lead = log::Lead {
            shard: home.name.clone(),
            term,
        };
        let without_message = log::command::Body::Publish(log::Publish {
            lead: Some(lead),
            ..Default::default()
        });
        let reply = shards.get(shard).propose(without_message).await;
        if !matches!(reply, Ok(Reply::Done)) {
            return;
        }
    }
    let release = log::Release { once: Some(once) };
    shards
        .get(shard)
        .submit(log::command::Body::Release(release))
        .await;
}
