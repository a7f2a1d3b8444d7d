//! Ends subscriptions: on UNSUBSCRIBE, when the rules no longer allow them, or when the areas of a
//! client have too many devices.

use meridian_core::agreed::LogVersion;
use meridian_core::areas::too_many_devices;
use meridian_core::router::text;
use meridian_core::shards::CommandRefusal;
use meridian_mqtt::packet::Unsubscribe;
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::topic::TopicFilter;
use meridian_shard::log;

use super::areas::may_subscribe;
use super::groups::{SharedMessages, give_unsent_to_others};
use super::published::PendingShards;
use super::scope::{SessionScope, count_withheld};
use super::subscribe::{ClientSubscriptions, reached};
use super::tenant::name_groups;

/// Answers an UNSUBSCRIBE.
pub(super) async fn unsubscribe(
    mut scope: SessionScope<'_>,
    mut unsubscribe: Unsubscribe,
    subscriptions: &mut ClientSubscriptions,
    published: &mut PendingShards,
    shared: &mut SharedMessages,
) {
    name_groups(&scope, &mut unsubscribe.filters);
    let handle = &scope.link.handle;
    let mut reached = reached(&scope.broker.shards.map(), &unsubscribe.filters);
    reached.retain(|shard| published.may_include(*shard));
    if !reached.is_empty() {
        Box::pin(published.catch_up(scope.broker, &reached)).await;
    }
    let mut reasons = Vec::with_capacity(unsubscribe.filters.len());
    let mut gone: Vec<TopicFilter> = Vec::new();
    for filter in &unsubscribe.filters {
        reasons.push(match filter {
            Err(_) => ReasonCode::TopicFilterInvalid,
            Ok(filter) if scope.broker.dispatch.subscriptions.remove(handle, filter) => {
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
    if forget(&mut scope, subscriptions, &gone).await.is_ok() {
        Box::pin(shared.leave_groups(&mut scope, &gone)).await;
        scope.session.unsubscribed(unsubscribe.packet_id, reasons);
    }
}

/// Removes the subscriptions that the client may no longer have, and their waiting messages.
pub(super) async fn take_back(
    mut scope: SessionScope<'_>,
    subscriptions: &mut ClientSubscriptions,
    shared: &mut SharedMessages,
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
    let returned_count = returned.len();
    remove_routes(&scope, &gone);
    // Only now, because the client is no longer a member.
    give_unsent_to_others(&mut scope, returned).await;
    let withdrawn = (scope.session).withdraw(|delivery| rights.may_receive(&delivery.topic));
    (returned_count..withdrawn).for_each(|_| count_withheld());
    if gone.is_empty() {
        return;
    }
    tracing::info!(client = %link.client_id, filters = gone.len(), "Subscriptions removed: no longer authorized");
    // If that fails, the connection ends, and the next one begins with the same check.
    let _refused = forget(&mut scope, subscriptions, &gone).await;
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
    if forget(&mut scope, subscriptions, &gone).await.is_ok() {
        let explanation = text(&too_many_devices());
        scope
            .session
            .disconnect_with(ReasonCode::QuotaExceeded, explanation);
    }
}

fn remove_routes(scope: &SessionScope<'_>, gone: &[TopicFilter]) {
    let routes = &scope.broker.dispatch.subscriptions;
    for filter in gone {
        routes.remove(&scope.link.handle, filter);
    }
}

/// Removes ended subscriptions from the session, and from the log if it has them. If that
/// fails, the connection ends.
async fn forget(
    scope: &mut SessionScope<'_>,
    subscriptions: &mut ClientSubscriptions,
    gone: &[TopicFilter],
) -> Result<(), CommandRefusal> {
    let link = scope.link;
    subscriptions.scans.forget(gone);
    subscriptions.areas.forget(gone);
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
        revises: scope
            .broker
            .tracking
            .log_format
            .has_begun(LogVersion::V6)
            .await,
    });
    let connection = link.connection_in_log();
    let home = scope.broker.shards.get(home);
    let forgotten = home.propose_from(connection, command).await;
    if forgotten.is_err() {
        scope.disconnect_unavailable();
    }
    forgotten.map(|_| ())
}
