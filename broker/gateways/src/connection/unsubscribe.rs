//! Ends subscriptions: on UNSUBSCRIBE, when the rules no longer allow them, or when the areas of a
//! client have too many devices.

use meridian_core::areas::too_many_devices;
use meridian_core::router::text;
use meridian_core::shards::CommandRefusal;
use meridian_mqtt::packet::Unsubscribe;
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::session::LOOSE_HANDLES;
use meridian_mqtt::topic::TopicFilter;
use meridian_shard::log;

use super::areas::may_subscribe;
use super::groups::{SharedMessages, give_unsent_to_others, unsent_shared_refs, withdraw_orphans};
use super::loss_notice::NOTICE_HANDLE;
use super::published::PendingShards;
use super::queue::QueueProgress;
use super::scope::{SessionScope, count_withheld};
use super::since::take_prefix;
use super::subscribe::{ClientSubscriptions, reached};
use super::tenant::name_groups;

/// Answers an UNSUBSCRIBE.
pub(super) async fn unsubscribe(
    mut scope: SessionScope<'_>,
    mut unsubscribe: Unsubscribe,
    subscriptions: &mut ClientSubscriptions,
    published: &mut PendingShards,
    shared: &mut SharedMessages,
    queue: &QueueProgress,
) {
    for filter in &mut unsubscribe.filters {
        take_prefix(filter);
    }
    name_groups(&scope, &mut unsubscribe.filters);
    let handle = &scope.link.handle;
    let mut reached = reached(&scope.broker.shards.map(), &unsubscribe.filters);
    reached.retain(|shard| published.may_include(*shard));
    if !reached.is_empty() {
        Box::pin(published.catch_up(scope.broker, &reached, false)).await;
    }
    let mut reasons = Vec::with_capacity(unsubscribe.filters.len());
    let mut gone: Vec<TopicFilter> = Vec::new();
    for filter in &unsubscribe.filters {
        reasons.push(match filter {
            Err(_) => ReasonCode::TopicFilterInvalid,
            Ok(filter) if handle.filters.lock().remove(filter) => {
                gone.push(filter.detach());
                ReasonCode::Success
            }
            Ok(_) => ReasonCode::NoSubscriptionExisted,
        });
    }
    scope.tracer().trace("unsubscribe", || {
        let gone: Vec<&str> = gone.iter().map(TopicFilter::as_str).collect();
        gone.join("; ")
    });
    // A group has this member until the log has its waiting events for the others. New events would
    // otherwise overtake them.
    remove_routes(&scope, gone.iter().filter(|gone| gone.share().is_none()));
    let unsent_from = Some(queue.unsent_from(scope.session));
    let forgotten = forget(&mut scope, subscriptions, &gone, unsent_from).await;
    remove_routes(&scope, gone.iter().filter(|gone| gone.share().is_some()));
    if forgotten.is_ok() {
        Box::pin(shared.leave_groups(&mut scope, &gone)).await;
        scope.session.unsubscribed(unsubscribe.packet_id, reasons);
    }
}

/// Removes the subscriptions that the client may no longer have, and their waiting messages.
pub(super) async fn take_back(
    mut scope: SessionScope<'_>,
    subscriptions: &mut ClientSubscriptions,
    shared: &mut SharedMessages,
    queue: &mut QueueProgress,
) {
    let (link, rights) = (scope.link, &scope.context.rights);
    let gone: Vec<TopicFilter> = {
        let filters = link.handle.filters.lock();
        let refused = filters
            .iter()
            .filter(|filter| !may_subscribe(rights, filter));
        refused.cloned().collect()
    };
    let returned = shared.take_unsent(&scope, |unsent| !rights.may_receive(&unsent.message.topic));
    let returned_count = returned.len() + unsent_shared_refs(&scope);
    remove_routes(&scope, &gone);
    // Only now, because the client is no longer a member.
    give_unsent_to_others(&mut scope, returned).await;
    let unsent_from = Some(queue.unsent_from(scope.session));
    let withdrawn = scope.session.withdraw(|delivery| {
        let stays = rights.may_receive(&delivery.topic) || delivery.handle == NOTICE_HANDLE;
        if !stays && (1..LOOSE_HANDLES).contains(&delivery.handle) {
            queue.settlement.next().returned.push(delivery.handle);
        }
        stays
    });
    (returned_count..withdrawn).for_each(|_| count_withheld());
    if gone.is_empty() {
        return;
    }
    tracing::info!(client = %link.client_id, filters = gone.len(), "Subscriptions removed: no longer authorized");
    // If that fails, the connection ends, and the next one begins with the same check.
    let _refused = forget(&mut scope, subscriptions, &gone, unsent_from).await;
}

/// Ends all geo-subscriptions of the client, and tells it why. They are also removed from a
/// persistent session, which would otherwise begin with the same areas again.
pub(super) async fn end_areas(
    mut scope: SessionScope<'_>,
    subscriptions: &mut ClientSubscriptions,
) {
    let gone = subscriptions.areas.filters();
    remove_routes(&scope, &gone);
    tracing::info!(client = %scope.link.client_id, "The areas of the client have too many devices: disconnecting");
    // If that fails, the connection ends, too.
    if forget(&mut scope, subscriptions, &gone, None).await.is_ok() {
        let explanation = text(&too_many_devices());
        scope
            .session
            .disconnect_with(ReasonCode::QuotaExceeded, explanation);
    }
}

fn remove_routes<'a>(scope: &SessionScope<'_>, gone: impl IntoIterator<Item = &'a TopicFilter>) {
    let routes = &scope.broker.dispatch.subscriptions;
    for filter in gone {
        routes.remove(&scope.link.handle, filter);
    }
}

/// Removes ended subscriptions from the session, and from the log if it has them. If that
/// fails, the connection ends. `unsent_from` is as in [`log::Unsubscribe`].
async fn forget(
    scope: &mut SessionScope<'_>,
    subscriptions: &mut ClientSubscriptions,
    gone: &[TopicFilter],
    unsent_from: Option<u64>,
) -> Result<(), CommandRefusal> {
    let link = scope.link;
    subscriptions.scans.forget(gone);
    subscriptions.areas.forget(gone);
    subscriptions.replays.forget(gone);
    let (home, logged, handle) = (link.home, link.logged, &link.handle);
    {
        let mut filters = handle.filters.lock();
        for filter in gone {
            filters.remove(filter);
        }
    }
    let known = handle.is_persistent() || gone.iter().any(|gone| gone.share().is_some());
    let (Some(logged), true) = (logged, known && !gone.is_empty()) else {
        return Ok(());
    };
    let command = log::command::Body::Unsubscribe(log::Unsubscribe {
        client_id: link.client_id.as_str().to_owned(),
        session_epoch: logged.epoch.0,
        filters: gone
            .iter()
            .map(|filter| filter.as_str().to_owned())
            .collect(),
        unsent_from,
        revises: true,
    });
    let connection = link.connection_in_log();
    let home = scope.broker.shards.get(home);
    let forgotten = home.unless_isolated(home.propose_from(connection, command));
    let forgotten = forgotten.await.unwrap_or(Err(CommandRefusal::Unknown));
    if forgotten.is_err() {
        scope.disconnect_unavailable();
    } else if gone.iter().any(|gone| gone.share().is_some()) {
        withdraw_orphans(scope);
    }
    forgotten.map(|_| ())
}
