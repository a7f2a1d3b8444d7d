//! The steps of a connection that only the client of a tenant takes.

use meridian_auth::Tenant;
use meridian_core::areas::AreaFilter;
use meridian_core::broker::Broker;
use meridian_core::tenants::{group_of_tenant, own_fence};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicFilter;

use super::published::NEW_LEADER_TIMEOUT;
use super::refusals::{ConnectRefusal, Refusal};
use super::rights::ClientContext;
use super::scope::SessionScope;

/// The client id of the session of `user`, whose client has asked for the id `asked`.
pub(super) async fn session_id(
    broker: &Broker,
    (tenant, user): (&Tenant, &str),
    asked: &Text,
    clean_start: bool,
) -> Result<Text, ConnectRefusal> {
    let look_up = || {
        let found = broker.session_id(tenant, user, asked);
        found.ok_or_else(|| Refusal::ClientId.with(ReasonCode::ClientIdentifierNotValid))
    };
    let found = look_up()?;
    if clean_start || broker.is_alone || broker.session_owner(&found).is_some() {
        return Ok(found);
    }
    // This node's replica may still lack a session from before the user moved into its tenant.
    let home = broker.shards.get(broker.shards.home_of(asked));
    match broker
        .shards
        .catch_up_sessions(home, NEW_LEADER_TIMEOUT)
        .await
    {
        true => look_up(),
        false => Err(Refusal::Session.with(ReasonCode::ServerUnavailable)),
    }
}

/// Counts the connection for the tenant of its client, unless that has too many. A client may
/// always replace its own connection, which may be dead.
pub(super) fn count_connection(
    broker: &Broker,
    context: &mut ClientContext,
    client_id: &str,
) -> Result<(), ConnectRefusal> {
    let Some(of_client) = &context.tenant else {
        return Ok(());
    };
    let known = broker.registry.get(client_id);
    let replaces = known.is_some_and(|session| session.is_online());
    let limit = of_client.tenant.limits.connections.filter(|_| !replaces);
    let counted = of_client.meter.connect(limit);
    context.counted = Some(counted.ok_or_else(|| Refusal::Tenant.with(ReasonCode::QuotaExceeded))?);
    Ok(())
}

/// Gives the groups of shared subscriptions their whole names. A session from before its user
/// moved into the tenant stays in its groups until it unsubscribes.
pub(super) fn name_groups<'a>(
    scope: &SessionScope<'_>,
    filters: impl IntoIterator<Item = &'a mut Result<TopicFilter, Text>>,
) {
    let Some(of_client) = &scope.context.tenant else {
        return;
    };
    let known = scope.link.handle.filters.lock();
    for wanted in filters {
        if let Ok(filter) = &*wanted
            && !known.contains(filter)
        {
            let whole = group_of_tenant(&of_client.tenant, filter);
            *wanted = whole.ok_or_else(|| filter.text().clone());
        }
    }
}

/// Gives the fence of a geo-subscription its whole id.
pub(super) fn name_fence(scope: &SessionScope<'_>, mut area: AreaFilter) -> AreaFilter {
    if let Some(of_client) = &scope.context.tenant {
        let (accounts, tracking) = (scope.broker.auth.cluster(), &scope.broker.tracking);
        own_fence(accounts, tracking, &of_client.tenant, &mut area.place);
    }
    area
}
