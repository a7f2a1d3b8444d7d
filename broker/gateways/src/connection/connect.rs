//! CONNECT: authenticates the client, and opens or resumes its session in the home shard.

use std::sync::Arc;
use std::time::Duration;

use meridian_mqtt::packet::{Connect, PacketId, QoS, Will};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::session::{Accepted, Resume};
use meridian_mqtt::text::Text;
use meridian_proto::NodeId;
use meridian_shard::{ConnectionEpoch, MayTakeOver, OpenedSession, Reply, log, packet_id_of};
use tokio::sync::OwnedMutexGuard;

use super::encoding;
use super::publish::Published;
use super::queue::sent_before;
use super::refusals::Refusal;
use super::{Connection, Link, Logged, Stream};
use meridian_auth::{Attempt, Credentials, LoginError};
use meridian_base::runtime;
use meridian_core::bridge_state;
use meridian_core::broker::Broker;
use meridian_core::router::{Outgoing, Owner, ShardIndex, qos};
use meridian_core::session::{ClientConnection, PREDECESSOR_WAIT, SessionHandle, SessionHome};
use meridian_core::shards::Refused;

/// A CONNECT that waited no longer than this for earlier ones of the same client is carried out
/// without a check whether the client is still connected.
const SERVED_AT_ONCE: Duration = Duration::from_millis(5);
/// How often a CONNECT asks another node to read the rest of the connection that it takes over.
/// After that it takes the session over unconditionally, because several clients compete for it.
const DRAIN_REQUESTS_MAX: usize = 3;

/// How long a new session waits for its region's shard to open.
const MOVED_MAX: Duration = Duration::from_secs(5);
/// Interval between two checks whether the shard is open.
const MOVED_POLL_INTERVAL: Duration = Duration::from_millis(20);

impl<S: Stream> Connection<S> {
    pub(super) async fn connect(&mut self, connect: Box<Connect>) {
        self.broker.counters.connect_received();
        self.adopt_options(&connect);
        self.trace_connect(&connect);
        if !self.has_valid_certificate() {
            return self.refuse(&connect, ReasonCode::NotAuthorized, Refusal::Certificate);
        }
        let credentials = Credentials {
            certificate: self.context.peer.user.as_ref(),
            username: connect.username.as_ref(),
            password: connect.password.as_ref(),
        };
        let peer = &self.context.peer;
        let attempt = Attempt {
            client_id: &connect.client_id,
            version: connect.version,
            peer: peer.address,
            listener: peer.listener.name(),
            until: peer.since + self.broker.session_limits.connect_timeout,
        };
        let identity = match self.broker.auth.check(credentials, attempt).await {
            Ok(identity) => identity,
            Err(error) => return self.refuse_login(&connect, &error),
        };
        if self.context.peer.is_foreign_page && !identity.is_proved() {
            return self.refuse(&connect, ReasonCode::NotAuthorized, Refusal::Origin);
        }
        let (client_id, assigned) = match self.broker.auth.client_id(&connect.client_id, &identity)
        {
            Ok(Some(bound)) => (bound, connect.client_id.is_empty()),
            Ok(None) if connect.client_id.is_empty() => (self.broker.assign_client_id(), true),
            Ok(None) => (connect.client_id.detach(), false),
            Err(error) => return self.refuse_client_id(&connect, &error),
        };
        if !self
            .broker
            .may_connect(&client_id, identity.user.as_deref())
        {
            return self.refuse(&connect, ReasonCode::NotAuthorized, Refusal::ClientId);
        }
        self.context.identify(&client_id, identity, &self.broker);
        // Users may have changed while the password was verified. `renew_rights` handles later
        // changes.
        if !self.broker.auth.holds(&self.context.identity) {
            return self.refuse_login(&connect, &LoginError::Changed);
        }
        let may_publish = |will: &Will| {
            let rights = &self.context.rights;
            bridge_state::may_publish(rights, &client_id, &will.topic, &will.payload)
        };
        if !connect.will.as_ref().is_none_or(may_publish) {
            return self.refuse(&connect, ReasonCode::NotAuthorized, Refusal::Will);
        }
        if self.broker.references.sends_clients_away() {
            return self.refer_to_another_server(&client_id);
        }
        let Some(turn) = self.turn(&client_id).await else {
            return self.refuse(&connect, ReasonCode::ServerUnavailable, Refusal::Gone);
        };
        match self.open(&connect, &client_id).await {
            Ok((link, opened)) => {
                self.link = Some(Box::new(link));
                self.take_back().await;
                self.accept(&connect, client_id, assigned, opened);
                self.follow_areas_again();
            }
            Err(reason) => self.refuse(&connect, reason, Refusal::Session),
        }
        drop(turn);
    }

    /// Adopts the options of the CONNECT that later packets depend on.
    fn adopt_options(&mut self, connect: &Connect) {
        self.version = connect.version;
        if let Some(max) = connect.properties.maximum_packet_size {
            self.packet_bytes_max = max;
        }
        let wants_explanations = connect.properties.request_problem_information;
        self.context.wants_explanations = wants_explanations != Some(false);
        self.context.wants_protobuf = encoding::wants_protobuf(connect);
    }

    /// Refuses the client because this node is leaving, stands by or lacks a disk, and names the
    /// servers to use instead.
    fn refer_to_another_server(&mut self, client_id: &str) {
        let home = Some(self.broker.shards.home_of(client_id));
        let listener = self.context.peer.listener;
        let instead = self.broker.references.servers_instead(home, listener);
        let lacks_disk = self.broker.references.lacks_disk();
        let (label, cause) = match lacks_disk {
            true => ("disk", "the disk of the node is full or lost"),
            false => ("leaving", "the node is leaving"),
        };
        metrics::counter!("meridian_connections_refused_total", "reason" => label).increment(1);
        self.trace("refused", || format!("{cause}: use another one"));
        self.context.is_refused = true;
        // A client that knows no other address must try this one again.
        let reason = match lacks_disk && instead.is_none() {
            true => ReasonCode::ServerUnavailable,
            false => ReasonCode::UseAnotherServer,
        };
        self.session.refuse(reason, instead);
    }

    /// Waits for earlier CONNECTs of the same client id. Returns `None` if the client hung up
    /// meanwhile, so that an impatient client does not queue behind its own abandoned attempts.
    async fn turn(&mut self, client_id: &Text) -> Option<OwnedMutexGuard<()>> {
        let begun = runtime::now();
        let turn = self.broker.registry.turn(client_id).await;
        // Before the takeover, the earlier connection reads the packets that it has received. One
        // of them may be a DISCONNECT, which says when the session ends and deletes the will
        // [MQTT-3.14.4-3].
        if let Some(handle) = self.broker.registry.get(client_id) {
            handle.drain_connection(PREDECESSOR_WAIT).await;
        }
        // A client that did not have to wait may have closed only its writing half, to read the
        // answer.
        let is_late = runtime::since(begun) > SERVED_AT_ONCE;
        (!is_late || !self.has_hung_up()).then_some(turn)
    }

    /// Opens the session. It is kept in the log of its home shard if some of it must survive the
    /// connection, or already did.
    async fn open(
        &mut self,
        connect: &Connect,
        client_id: &Text,
    ) -> Result<(Link, Option<OpenedSession>), ReasonCode> {
        let broker = Arc::clone(&self.broker);
        let user = self.context.identity.user.as_ref().map(Text::as_str);
        // Only the user that owns a session may open it. The home shard has the last word. This
        // check spares the log, and covers sessions that are in no log.
        let known_handle = broker.registry.get(client_id);
        if let Some(handle) = &known_handle
            && let Some(owner) = handle.owner.get()
            && Some(&**owner) != user
        {
            return Err(ReasonCode::NotAuthorized);
        }
        let mut home = broker.shards.home_of(client_id);
        let shard = broker.shards.get(home);
        let longest_s = broker.session_limits.session_expiry_max_s;
        let expiry_s = connect.expiry_s().min(longest_s);
        let known = shard.state.lock().session(client_id).is_some();
        let is_new = known_handle.is_none_or(|handle| !handle.is_persistent());
        if expiry_s > 0
            && is_new
            && !broker
                .registry
                .has_room(user, broker.limits.session_quota())
        {
            return Err(ReasonCode::QuotaExceeded);
        }
        // In a cluster, a client id has one connection across all nodes, so the log records each of
        // them.
        let opened = if expiry_s > 0 || connect.will.is_some() || known || !broker.is_alone {
            let will = self.will_to_log(connect, client_id);
            let heard = drain_remote_connection(&broker, client_id, home).await;
            let open = log::OpenSession {
                client_id: client_id.as_str().to_owned(),
                clean_start: connect.clean_start,
                expiry_s,
                owner: user.unwrap_or_default().to_owned(),
                will,
                node: broker.id.0,
                boot: broker.boot,
                heard: heard
                    .map_or(MayTakeOver::Nothing, MayTakeOver::Drained)
                    .to_log(),
                region: broker
                    .shards
                    .map()
                    .client_region(client_id)
                    .unwrap_or_default()
                    .to_owned(),
            };
            let (opened_at, opened) = open_in_log(&broker, client_id, home, open).await?;
            home = opened_at;
            Some(opened)
        } else {
            None
        };
        let is_persistent = opened
            .as_ref()
            .is_some_and(|opened| opened.present || expiry_s > 0);
        let link = self.take_mailbox(client_id, home, opened.as_ref(), is_persistent);
        Ok((link, opened))
    }

    /// Returns the will of the client as the log stores it.
    fn will_to_log(&self, connect: &Connect, client_id: &Text) -> Option<log::Will> {
        let will = connect.will.as_ref()?;
        let identity = &self.context.identity;
        let message = Outgoing {
            topic: will.topic.clone(),
            payload: will.payload.clone(),
            qos: will.qos,
            retain: will.retain,
            properties: will.properties.clone(),
            publisher: client_id.clone(),
            owner: Owner::default(),
            received_ms: self.broker.dispatch.clocks.message_ms(),
        };
        let user = identity.user.as_ref().map(Text::as_str);
        let message = log::Message {
            publisher_user: user.unwrap_or_default().to_owned(),
            publisher_rules: identity.rules.as_ref().map(|rules| {
                let json = rules.json().to_owned();
                Box::new(log::PublisherRules { json })
            }),
            ..message.to_message()
        };
        Some(log::Will {
            message: Some(message),
            delay_s: will.delay_s,
        })
    }

    /// Gives the mailbox of the session to this connection. `opened`: the session, if its home
    /// shard knows it.
    fn take_mailbox(
        &self,
        client_id: &Text,
        home: ShardIndex,
        opened: Option<&OpenedSession>,
        is_persistent: bool,
    ) -> Link {
        let broker = &self.broker;
        let logged = opened.map(|opened| Logged {
            epoch: opened.epoch,
            connection_epoch: opened.connection_epoch,
        });
        let known_at = logged.map(|logged| SessionHome {
            shard: home,
            epoch: logged.epoch,
            has_queue: is_persistent,
        });
        let connection_epoch = logged.map(|logged| logged.connection_epoch);
        // A persistent session keeps its handle, and with it its subscriptions.
        let handle = broker
            .registry
            .get(client_id)
            .filter(|handle| is_persistent && handle.home == known_at)
            .unwrap_or_else(|| Arc::new(SessionHandle::new(client_id, known_at)));
        if let Some(user) = &self.context.identity.user {
            broker.registry.own(&handle, user);
        }
        broker
            .registry
            .replace(Arc::clone(&handle), &broker.dispatch.subscriptions);
        let connection = broker.assign_connection_id();
        handle.open(connection, connection_epoch);
        handle.set_client(ClientConnection {
            address: self.context.peer.address,
            listener: self.context.peer.listener.name(),
            version: self.version,
            since_ms: runtime::wall_ms(),
        });
        // The client id may have connected to another node meanwhile. A later connection finds the
        // handle.
        let is_newest = |epoch: ConnectionEpoch| {
            let state = broker.shards.get(home).state.lock();
            let record = state.session(client_id).map(|session| &session.record);
            record.is_some_and(|record| record.connected && record.connection_epoch == epoch.0)
        };
        if connection_epoch.is_some_and(|epoch| !is_newest(epoch)) {
            handle.evict();
        }
        Link {
            handle,
            connection,
            client_id: client_id.clone(),
            home,
            logged,
            queue_high: 0,
            resumed_upto: 0,
            queue_taken: 0,
            queue_more: is_persistent,
            queue_held: false,
            scans: None,
            acknowledged: None,
            publication_shards: Default::default(),
            releases: None,
            devices: None,
            shared: None,
            published: Published::default(),
        }
    }

    fn accept(
        &mut self,
        connect: &Connect,
        client_id: Text,
        assigned: bool,
        opened: Option<OpenedSession>,
    ) {
        let Some(mut link) = self.link.take() else {
            return;
        };
        let present = opened.as_ref().is_some_and(|opened| opened.present);
        let resume = opened.map_or_else(Vec::new, |opened| self.resume(&mut link, opened));
        let expiry_s = if link.handle.is_persistent() {
            connect.expiry_s()
        } else {
            0
        };
        let home = link.home;
        self.link = Some(link);
        self.trace("connected", || {
            let session = if present { "resumed" } else { "new" };
            format!("accepted, with a {session} session")
        });
        let asks = connect.properties.request_response_information == Some(true);
        let context = &self.context;
        let user = context.identity.user.as_deref();
        let response_topic = asks
            .then(|| {
                self.broker
                    .response_topic(&client_id, user, &context.rights)
            })
            .flatten();
        self.session.accept(
            Accepted {
                session_present: present,
                client_id,
                assigned,
                session_expiry_s: expiry_s.min(self.broker.session_limits.session_expiry_max_s),
                server_reference: self
                    .broker
                    .references
                    .better_server(home, self.context.peer.listener),
                response_information: response_topic.map(|topic| topic.text().clone()),
                resume,
            },
            runtime::now(),
        );
    }

    /// Returns the queue entries that the client may have received on an earlier connection. They
    /// are sent again as redeliveries.
    fn resume(&self, link: &mut Link, opened: OpenedSession) -> Vec<Resume> {
        let sent = sent_before(&opened, link.handle.sent_upto());
        let now_ms = self.broker.dispatch.clocks.message_ms();
        let mut resume = Vec::new();
        for (seq, entry) in opened.queue.into_iter().take(sent) {
            let packet_id = PacketId(packet_id_of(seq));
            let queued = entry.queued.as_ref();
            let message = queued
                .and_then(|queued| queued.message.as_ref())
                .and_then(Outgoing::from_message);
            let withheld = message
                .as_ref()
                .is_some_and(|message| !self.may_receive(&message.topic));
            link.queue_high = seq;
            if withheld {
                if let Some(queued) = queued.filter(|queued| qos(queued.qos) == QoS::AtLeastOnce) {
                    link.withhold(seq, queued);
                    continue;
                }
                // The client may know of this QoS 2 flow. PUBREL ends it without revealing the
                // message.
                super::rights::count_withheld();
            }
            link.queue_taken += 1;
            resume.push(match (queued, message) {
                (Some(queued), Some(message)) if !withheld => Resume::Publish(message.delivery(
                    qos(queued.qos),
                    queued.retain,
                    queued.subscription_ids.clone(),
                    now_ms,
                    seq.try_into().ok(),
                )),
                _ => Resume::Released {
                    packet_id,
                    handle: seq,
                },
            });
        }
        link.handle.set_sent_upto(link.queue_high);
        link.resumed_upto = link.queue_high;
        resume
    }
}

/// Asks the node that has the client's connection, as far as this node knows, to read the packets
/// that have come on it. Returns the epoch of that connection, or `None` if no other node has one.
async fn drain_remote_connection(
    broker: &Broker,
    client_id: &Text,
    home: ShardIndex,
) -> Option<ConnectionEpoch> {
    let known = {
        let state = broker.shards.get(home).state.lock();
        let record = state.session(client_id).map(|session| &session.record);
        record
            .filter(|record| record.connected && record.node != broker.id.0)
            .map(|record| (record.node, ConnectionEpoch(record.connection_epoch)))
    };
    let (at, connection_epoch) = known?;
    broker
        .dispatch
        .peers
        .drain_connection(NodeId(at), client_id, PREDECESSOR_WAIT)
        .await;
    Some(connection_epoch)
}

/// Publishes the delayed will of the client's last connection if its time has come. The shard looks
/// for such wills only now and then, and not at all without a leader. `OpenSession` deletes a will
/// that is still delayed [MQTT-3.1.3-9].
async fn publish_due_will(broker: &Broker, client_id: &Text, home: ShardIndex) {
    let shard = broker.shards.get(home);
    let is_delayed = {
        let state = shard.state.lock();
        let session = state.session(client_id);
        session.is_some_and(|session| session.record.will_due_ms.is_some())
    };
    if is_delayed {
        let tick = log::command::Body::Tick(log::Tick::default());
        shard.submit(tick).await;
    }
}

/// Opens the session in the log of its home shard, which is `home` or, if its region moves
/// meanwhile, another one. Returns the home shard with the session.
async fn open_in_log(
    broker: &Broker,
    client_id: &Text,
    mut home: ShardIndex,
    mut open: log::OpenSession,
) -> Result<(ShardIndex, OpenedSession), ReasonCode> {
    let begun = runtime::now();
    publish_due_will(broker, client_id, home).await;
    let mut drain_requests = 0;
    loop {
        let body = log::command::Body::OpenSession(open.clone());
        match broker.shards.get(home).propose(body).await {
            Ok(Reply::Opened(opened)) => return Ok((home, *opened)),
            Ok(Reply::NotOwner) => return Err(ReasonCode::NotAuthorized),
            // The region of the session is just getting a shard of its own.
            Ok(Reply::Moved(_)) if runtime::since(begun) < MOVED_MAX => {
                runtime::sleep(MOVED_POLL_INTERVAL).await;
                home = broker.shards.home_of(client_id);
            }
            // This node's replica did not know of that connection yet.
            Ok(Reply::Unheard {
                node: at,
                connection_epoch,
            }) => {
                drain_requests += 1;
                open.heard = if drain_requests > DRAIN_REQUESTS_MAX {
                    MayTakeOver::Any.to_log()
                } else {
                    broker
                        .dispatch
                        .peers
                        .drain_connection(at, client_id, PREDECESSOR_WAIT)
                        .await;
                    MayTakeOver::Drained(connection_epoch).to_log()
                };
            }
            Err(Refused::Unknown) => {
                broker.registry.unanswered(home, client_id);
                return Err(ReasonCode::ServerUnavailable);
            }
            Ok(_) | Err(_) => return Err(ReasonCode::ServerUnavailable),
        }
    }
}
