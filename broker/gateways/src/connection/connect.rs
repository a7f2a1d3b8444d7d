//! CONNECT: authenticates the client, waits for its turn, and answers it.
//!
//! `CONNECT ─► **connect** ─► opening ─► CONNACK`.

use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_auth::{Attempt, ClientIdentity, Credentials, LoginError, Tenant};
use meridian_base::runtime;
use meridian_core::broker::Broker;
use meridian_core::router::text;
use meridian_core::session::PREDECESSOR_TIMEOUT;
use meridian_mqtt::packet::{Connect, Will};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::session::Accepted;
use meridian_mqtt::text::Text;
use meridian_shard::OpenedSession;
use tokio::sync::OwnedMutexGuard;

use super::conversation::{Conversation, SessionParts};
use super::packets::PacketStream;
use super::read_limits::{ConnectionRates, ReadLimits};
use super::refusals::{ConnectRefusal, Refusal};
use super::rights::ClientContext;
use super::scope::SessionScope;
use super::stream::ClientStream;
use super::{opening, tenant};

/// A CONNECT that waited no longer than this for earlier ones of the same client is carried out
/// without a check whether the client is still connected.
const UNCONTENDED_DELAY_MAX: Duration = Duration::from_millis(5);
/// The same for the login. One hash of a password, or one call to a service, takes less.
const QUICK_LOGIN_LATENCY_MAX: Duration = Duration::from_secs(1);

/// Accepts or refuses the client.
pub(super) async fn connect(
    connect: Box<Connect>,
    conversation: &mut Conversation,
    packets: &mut PacketStream<impl ClientStream>,
    limits: &mut ReadLimits,
) {
    conversation.broker.counters.connect_received();
    packets.adopt_options(&connect);
    let wants_explanations = connect.properties.request_problem_information;
    conversation.context.wants_explanations = wants_explanations != Some(false);
    conversation.tracer().trace_connect(&connect);
    let Err(refused) = admit(&connect, conversation, packets, &mut limits.rates).await else {
        return;
    };
    conversation.context.is_refused = true;
    refused.report(&conversation.broker, &conversation.context.peer, &connect);
    if refused.refusal == Refusal::Gone {
        let detail = || "while it waited for its turn".to_owned();
        conversation.tracer().trace("hung up", detail);
    }
    conversation.session.refuse(refused.reason, None);
}

/// Accepts the client, or sends it to another server.
async fn admit(
    connect: &Connect,
    conversation: &mut Conversation,
    packets: &mut PacketStream<impl ClientStream>,
    rates: &mut ConnectionRates,
) -> Result<(), ConnectRefusal> {
    let (broker, context) = (&conversation.broker, &mut conversation.context);
    if !context.has_valid_certificate(packets.stream.certificates()) {
        return Err(Refusal::Certificate.with(ReasonCode::NotAuthorized));
    }
    // A node that was removed, or has a full disk, never learns the users. It can still name the
    // nodes that know them.
    if !broker.auth.cluster().is_current() && broker.references.redirects_clients() {
        refer_to_another_server(conversation, &connect.client_id);
        return Ok(());
    }
    let begun = runtime::now();
    let (client_id, assigned) = log_in(connect, broker, context, rates).await?;
    let was_login_slow = runtime::since(begun) > QUICK_LOGIN_LATENCY_MAX;
    if broker.references.redirects_clients() {
        refer_to_another_server(conversation, &client_id);
        return Ok(());
    }
    let home = broker.shards.get(broker.shards.home_of(&client_id));
    let turn = turn(broker, &client_id, packets, was_login_slow);
    let turn = home.unless_isolated(turn).await;
    let turn = turn.ok_or_else(|| Refusal::Session.with(ReasonCode::ServerUnavailable))?;
    let _turn = turn.ok_or_else(|| Refusal::Gone.with(ReasonCode::ServerUnavailable))?;
    tenant::count_connection(broker, context, &client_id)?;
    let opened = opening::open(broker, context, connect, &client_id).await;
    let (link, opened) = opened.map_err(|reason| Refusal::Session.with(reason))?;
    let mut parts = SessionParts::default();
    parts.queue.more = link.handle.is_persistent();
    conversation.accepted = Some(Box::new((link, parts)));
    conversation.take_back().await;
    if opened.as_ref().is_some_and(|opened| opened.present) {
        // The session may have subscribed through another node a moment ago.
        conversation.broker.dispatch.tell_interest().await;
        if let Some(session) = conversation.link().map(|link| link.handle.clone()) {
            conversation.broker.following.resume(&session).await;
        }
    }
    if let Some((mut scope, parts)) = conversation.parts() {
        accept(&mut scope, parts, connect, assigned, opened);
        parts.subscriptions.areas.follow_again(&scope);
    }
    Ok(())
}

/// Finds the identity and the rights of the client. Returns its client id, and whether the broker
/// has assigned that.
async fn log_in(
    connect: &Connect,
    broker: &Broker,
    context: &mut ClientContext,
    rates: &mut ConnectionRates,
) -> Result<(Text, bool), ConnectRefusal> {
    let credentials = Credentials {
        certificate: context.peer.user.as_ref(),
        username: connect.username.as_ref(),
        password: connect.password.as_ref(),
    };
    let peer = &context.peer;
    let attempt = Attempt {
        client_id: &connect.client_id,
        version: connect.version,
        peer: peer.address,
        listener: peer.listener.name(),
        until: peer.since + broker.session_limits.connect_timeout,
    };
    let identity = broker.auth.check(credentials, attempt).await;
    let identity = identity.map_err(|error| Refusal::Credentials.because(&error))?;
    if context.peer.is_foreign_page && !identity.is_proved() {
        return Err(Refusal::Origin.with(ReasonCode::NotAuthorized));
    }
    let user = identity.user.as_deref();
    let of_user = user.and_then(|user| broker.auth.cluster().tenant_of_user(user));
    let (asked, clean_start) = (&connect.client_id, connect.clean_start);
    let (client_id, assigned) =
        choose_client_id(broker, &identity, of_user.as_deref(), asked, clean_start).await?;
    rates.join(&client_id, identity.user.as_deref(), broker);
    context.identify(&client_id, identity, broker);
    // Users may have changed while the password was verified. `renew_rights` handles later
    // changes.
    let has_same_tenant = context.tenant_name() == of_user.map(|tenant| tenant.name.clone());
    if !broker.auth.holds(&context.identity) || !has_same_tenant {
        return Err(Refusal::Credentials.because(&LoginError::Changed));
    }
    if let Some(of_client) = &context.tenant {
        // One more connection does not allow one more message.
        rates.throttle.wait_until(of_client.ready());
    }
    let may_publish = |will: &Will| {
        context.may_publish(&client_id, (&will.topic, &will.payload), &will.properties)
    };
    if !connect.will.as_ref().is_none_or(may_publish) {
        return Err(Refusal::Will.with(ReasonCode::NotAuthorized));
    }
    Ok((client_id, assigned))
}

/// Returns the client id of the session of a client that has sent the id `asked`, and whether the
/// broker has assigned it. `of_user` is the tenant of its user.
pub(super) async fn choose_client_id(
    broker: &Broker,
    identity: &ClientIdentity,
    of_user: Option<&Tenant>,
    asked: &Text,
    clean_start: bool,
) -> Result<(Text, bool), ConnectRefusal> {
    let mut client_id = match broker.auth.client_id(asked, identity) {
        Ok(Some(bound)) => bound,
        Ok(None) if asked.is_empty() => broker.assign_client_id(),
        Ok(None) => asked.detach(),
        Err(error) => return Err(Refusal::ClientId.because(&error)),
    };
    let user = identity.user.as_deref();
    if let Some(member) = of_user.zip(user) {
        client_id = tenant::session_id(broker, member, &client_id, clean_start).await?;
    }
    if !broker.may_connect(&client_id, user) {
        return Err(Refusal::ClientId.with(ReasonCode::NotAuthorized));
    }
    Ok((client_id, asked.is_empty()))
}

/// Refuses the client because this node is leaving, stands by or lacks a disk, and names the
/// servers to use instead.
fn refer_to_another_server(conversation: &mut Conversation, client_id: &str) {
    let broker = &conversation.broker;
    let home = Some(broker.shards.home_of(client_id));
    let listener = conversation.context.peer.listener;
    let instead = broker.references.servers_instead(home, listener);
    let lacks_disk = broker.references.lacks_disk();
    let is_stopping = broker.references.is_stopping.load(Ordering::Acquire);
    let (label, cause) = match lacks_disk {
        true => ("disk", "the disk of the node is full or lost"),
        false if is_stopping => ("leaving", "the node stops"),
        false => ("leaving", "the node is leaving"),
    };
    metrics::counter!("meridian_connections_refused_total", "reason" => label).increment(1);
    let tracer = conversation.tracer();
    tracer.trace("refused", || format!("{cause}: use another one"));
    conversation.context.is_refused = true;
    // A client that knows no other address must try this one again.
    let reason = match (lacks_disk || is_stopping) && instead.is_none() {
        true => ReasonCode::ServerUnavailable,
        false => ReasonCode::UseAnotherServer,
    };
    conversation.session.refuse(reason, instead);
}

/// Waits for earlier CONNECTs of the same client id. Returns `None` if the client hung up
/// meanwhile, or during a slow login. An impatient client would otherwise queue behind its own
/// abandoned attempts, or lose its next connection to one of them.
async fn turn(
    broker: &Broker,
    client_id: &Text,
    packets: &mut PacketStream<impl ClientStream>,
    was_login_slow: bool,
) -> Option<OwnedMutexGuard<()>> {
    let begun = runtime::now();
    let turn = broker.registry.turn(client_id).await;
    // Before the takeover, the earlier connection reads the packets that it has received. One
    // of them may be a DISCONNECT, which says when the session ends and deletes the will
    // [MQTT-3.14.4-3].
    if let Some(handle) = broker.registry.get(client_id) {
        handle.drain_connection(PREDECESSOR_TIMEOUT).await;
    }
    // A client that did not have to wait may have closed only its writing half, to read the
    // answer.
    let is_late = was_login_slow || runtime::since(begun) > UNCONTENDED_DELAY_MAX;
    (!is_late || !packets.has_hung_up(&broker.counters).await).then_some(turn)
}

/// Sends CONNACK, and the messages that an earlier connection has left unfinished.
fn accept(
    scope: &mut SessionScope<'_>,
    parts: &mut SessionParts,
    connect: &Connect,
    assigned: bool,
    opened: Option<OpenedSession>,
) {
    let (broker, context, link) = (scope.broker, scope.context, scope.link);
    let present = opened.as_ref().is_some_and(|opened| opened.present);
    let resume = match opened.filter(|opened| opened.present) {
        Some(opened) => {
            parts.subscriptions.resume(scope);
            (parts.queue).resume(scope, &mut parts.shared, opened.unsent_from)
        }
        None => {
            link.handle.set_sent_upto(0);
            Vec::new()
        }
    };
    let expiry_s = match link.handle.is_persistent() {
        true => connect.expiry_s(),
        false => 0,
    };
    scope.tracer().trace("connected", || {
        let session = if present { "resumed" } else { "new" };
        format!("accepted, with a {session} session")
    });
    let asks = connect.properties.request_response_information == Some(true);
    let user = context.identity.user.as_deref();
    let response_topic =
        asks.then(|| broker.response_topic(&link.client_id, user, &context.rights));
    // The client may connect with an assigned id again, and its credential may be bound to it.
    let of_client = context.tenant.as_ref();
    let short_id = of_client.and_then(|own| text(own.tenant.short_id(&link.client_id)));
    let accepted = Accepted {
        session_present: present,
        client_id: short_id.unwrap_or_else(|| link.client_id.clone()),
        assigned,
        session_expiry_s: expiry_s.min(broker.session_limits.session_expiry_max_s),
        server_reference: (broker.references).better_server(link.home, context.peer.listener),
        response_information: response_topic.flatten().map(|topic| topic.text().clone()),
        resume,
    };
    scope.session.accept(accepted, runtime::now());
}
