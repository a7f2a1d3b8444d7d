//! Answers the requests of other nodes.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use meridian_base::audit;
use meridian_base::runtime;
use meridian_core::call::{
    AuditCall, Call as _, DrainCall, ExplainCall, ReadIndexCall, StoreSuppressedCall, VersionCall,
};
use meridian_core::router::{RoutedMessage, qos};
use meridian_core::session::{PREDECESSOR_TIMEOUT, Recipient, Registry, SharedDelivery};
use meridian_core::shards::{CommandRefusal, FixesItem, PeerBatch};
use meridian_core::tracking::Tracking;
use meridian_mqtt::packet::QoS;
use meridian_mqtt::reason::ReasonCode;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1::{self, notice, reply, request};
use meridian_raft::{Handler, long_copy};
use meridian_shard::{MetaReply, NodeRun};
use parking_lot::Mutex;
use prost::Message as _;

use super::admission::{admit, knows_token};
use super::copies::Copies;
use super::groups::LocalGroups;
use super::member::Member;
use super::node_status::{NodeStatus, WaitReport};
use super::reads::answer_position;
use super::replica_release::answer_release;
use super::requests::{
    ActivityCall, ChangeCall, ClientsCall, FingerprintsCall, MembershipCall, RecoveryCall,
    ReportCall, STARTING, SlowClientsCall, StandingCall, StatusCall, SubscriptionsCall,
    final_refusal, refusal, refuse,
};
use super::role_change::check_light_nodes;
use super::shard_recovery;
use super::status::own_report;
use super::verify::{answer_fingerprint, stop_if_diverged, take_fingerprints};

/// How long a leader may take to apply its committed entries, before fixes are returned to the node
/// that sent them.
const APPLY_TIMEOUT: Duration = Duration::from_millis(500);

/// Handles the requests of other nodes. Made before the node, because the groups of the node need
/// the transport.
#[derive(Default)]
pub struct Calls {
    node: OnceLock<Weak<Member>>,
    /// The status of this node while it has no data and is in no cluster, or was replaced.
    new: Mutex<Option<NodeStatus>>,
}

impl Calls {
    /// Lets `node` answer from now on.
    pub fn serve(&self, node: &Arc<Member>) {
        // Set once, by the node's start.
        let _set = self.node.set(Arc::downgrade(node));
    }

    /// Until [`Calls::start_on_data`], this node has no open groups, and only answers with
    /// `status`.
    pub(super) fn answer_only_with(&self, status: NodeStatus) {
        *self.new.lock() = Some(status);
    }

    /// Adds to that status the reason why this node waits, and the next step.
    pub(super) fn answer_with_wait(&self, reason: &str, next_step: &str) {
        if let Some(NodeStatus::New { waits, .. }) = self.new.lock().as_mut() {
            *waits = Some(WaitReport {
                reason: reason.to_owned(),
                next_step: next_step.to_owned(),
            });
        }
    }

    /// From now on, this node is in a cluster, and starts.
    pub(super) fn start_on_data(&self) {
        *self.new.lock() = None;
    }

    fn node(&self) -> Option<Arc<Member>> {
        self.node.get().and_then(Weak::upgrade)
    }
}

impl Handler for Calls {
    fn request(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Bytes> {
        let node = self.node();
        let new = self.new.lock().clone();
        async move {
            let request = long_copy(body.len(), || v1::Request::decode(body));
            let request = request.map(|request| request.body);
            let body = match (node, new, request) {
                (Some(node), _, Ok(Some(request))) => answer(&node, from, request).await,
                (None, Some(new), Ok(Some(request::Body::Status(_)))) => {
                    Some(StatusCall::write_reply(new))
                }
                (None, ..) => Some(refuse(STARTING, None)),
                (.., Ok(None)) => Some(refuse("this release does not support the request", None)),
                (.., Err(error)) => Some(refuse(&error.to_string(), None)),
            };
            Bytes::from(v1::Reply { body }.encode_to_vec())
        }
        .boxed()
    }

    fn notify(&self, from: NodeId, body: Bytes) {
        let Some(node) = self.node() else { return };
        match v1::Notice::decode(body).map(|notice| notice.body) {
            Ok(Some(notice)) => handle_notice(&node, from, notice),
            Ok(None) => {}
            Err(error) => {
                tracing::warn!(from = from.0, %error, "Could not decode a message of another node")
            }
        }
    }
}

/// Returns `None` if the outcome of the request is unknown.
async fn answer(node: &Member, from: NodeId, request: request::Body) -> Option<reply::Body> {
    use request::Body;
    let (groups, tracking, clients) = (&node.groups, &node.tracking, &node.clients);
    let sessions = &node.sessions;
    Some(match request {
        Body::Append(append) => append_entry(groups, from, append).await,
        Body::Ask(ask) => v1::Ask::write_result(groups.shards.answer(ask).await.map_err(refusal)),
        Body::Fixes(fixes) => judge_fixes(tracking, from, fixes).await,
        Body::Change(entry) => {
            let changed = node.meta.change_here(entry).await;
            return reply_to_change(changed, node.meta.group().status().leader);
        }
        Body::Join(join) | Body::JoinLight(join) => {
            v1::Join::write_result(join_cluster(node, join).await)
        }
        Body::ReleaseReplica(asked) => {
            v1::ReleaseReplica::write_result(answer_release(&node.placer, from, &asked).await)
        }
        Body::RecoverShard(step) => recover_shard(node, step).await,
        Body::Membership(_) => MembershipCall::write_result(confirm_membership(node, from)),
        Body::Version(number) => VersionCall::write_reply(tracking.log_format.be_ready_for(number)),
        Body::ReleaseDevice(release) => {
            v1::ReleaseDevice::write_result(tracking.release_here(release).await.map_err(refusal))
        }
        Body::SearchDevices(search) => {
            v1::SearchDevices::write_reply(tracking.search_as_leader(&search.devices).await)
        }
        Body::Explain(key) => ExplainCall::write_reply(tracking.dispatch.fix_history.explain(&key)),
        Body::EraseDeadLetters(erase) => {
            let erased = node.dead_letters.erase_own(erase.devices).await;
            v1::EraseDeadLetters::write_result(erased.map_err(refusal))
        }
        Body::AskClients(asked) => ClientsCall::write_reply(clients.own_clients(&asked)),
        Body::TraceClients(asked) => {
            v1::TraceClients::write_result(clients.trace_clients(asked).map_err(refusal))
        }
        Body::SlowClients(ask) => SlowClientsCall::write_reply(sessions.slow_clients(ask).await),
        Body::Subscriptions(ask) => SubscriptionsCall::write_reply(sessions.subscribed(ask).await),
        Body::Activity(_) => ActivityCall::write_reply(node.activity.report()),
        Body::Audit(limit) => AuditCall::write_reply(audit_entries(node, None, limit)),
        Body::TenantAudit(asked) => {
            v1::TenantAudit::write_reply(audit_entries(node, Some(&asked.tenant), asked.limit))
        }
        Body::Status(_) => ReportCall::write_reply(own_report(node)),
        Body::ReadIndex(shard) => ReadIndexCall::write_result(read_index(groups, &shard).await),
        Body::StoreSuppressed(shard) => store_suppressed(groups, &shard).await,
        Body::Hear(client_id) => drain_connection(&clients.registry, &client_id).await,
        Body::TakeFingerprints(group) => {
            FingerprintsCall::write_result(take_fingerprints(groups, &group).await.map_err(refusal))
        }
        Body::Fingerprint(at) => v1::FingerprintAt::write_result(answer_fingerprint(groups, &at)),
        Body::Diverged(diverged) => {
            stop_if_diverged(groups, &diverged);
            v1::Diverged::write_reply(true)
        }
        Body::ReadPosition(read) => {
            v1::ReadPosition::write_result(answer_position(groups, &read).await.map_err(refusal))
        }
        Body::RegionStanding(region) => StandingCall::write_reply(node.regions.standing(&region)),
        Body::Transfer(asked) => v1::Transfer::write_result(transfer(groups, from, asked).await),
        Body::Interest(interest) => {
            groups.peers.record_interest(from, Some(interest));
            v1::Interest::write_reply(true)
        }
        Body::Passwords(ask) => v1::AskPasswords::write_result(node.passwords.answer(from, &ask)),
        Body::Lease(lease) => v1::Lease::write_reply(node.takeover.answer_lease(&lease)),
        Body::Takeover(ask) => v1::Takeover::write_reply(node.takeover.answer_takeover(from, &ask)),
    })
}

async fn recover_shard(node: &Member, step: v1::RecoverShard) -> reply::Body {
    // Boxed, so that the future of each request does not grow by this rare one.
    let offer = Box::pin(shard_recovery::answer(&node.regions, step, None)).await;
    RecoveryCall::write_result(offer.map_err(refusal))
}

fn confirm_membership(node: &Member, id: NodeId) -> Result<bool, v1::Refusal> {
    match node.meta.lock().is_removed(id) {
        true => Err(final_refusal(format!(
            "node {id} was removed from the cluster"
        ))),
        false => Ok(true),
    }
}

fn audit_entries(node: &Member, tenant: Option<&str>, limit: u32) -> Vec<audit::Entry> {
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    crate::stored_audit::newest(node, tenant, &|entry| entry.node == node.meta.id, limit)
}

async fn drain_connection(registry: &Registry, client_id: &str) -> reply::Body {
    if let Some(session) = registry.get(client_id) {
        session.drain_connection(PREDECESSOR_TIMEOUT).await;
    }
    DrainCall::write_reply(true)
}

async fn store_suppressed(groups: &LocalGroups, shard: &str) -> reply::Body {
    meridian_core::shards::store_suppressed_fixes(&groups.shards, shard).await;
    StoreSuppressedCall::write_reply(true)
}

async fn transfer(
    groups: &LocalGroups,
    from: NodeId,
    asked: v1::Transfer,
) -> Result<bool, v1::Refusal> {
    if let Err(reason) = groups.transfer(&asked.group, NodeId(asked.to)).await {
        tracing::debug!(
            from = from.0,
            group = asked.group,
            reason,
            "Could not transfer the leadership"
        );
        return Err(refusal(reason));
    }
    Ok(true)
}

async fn append_entry(groups: &LocalGroups, node: NodeId, append: v1::Append) -> reply::Body {
    let Some(shard) = groups.shards.named(&append.shard) else {
        return refuse("this node does not have the shard", None);
    };
    let appended = shard.leader.append_here(append.entry).await.ok();
    let reply = appended.and_then(|()| match append.answers_for_boot {
        Some(boot) => (shard.answers_for(NodeRun { node, boot })).map(reply::Body::Answers),
        None => Some(reply::Body::Done(true)),
    });
    match reply {
        Some(reply) => reply,
        None => refuse(
            "this node is not the leader, or cannot confirm it",
            shard.group.status().leader,
        ),
    }
}

async fn read_index(groups: &LocalGroups, shard: &str) -> Result<u64, v1::Refusal> {
    let shard = groups.shards.named(shard);
    let shard = shard.ok_or_else(|| refusal("this node does not have the shard"))?;
    let index = shard.leader.read_index(&shard.leading).await;
    index.ok_or_else(|| refusal("this node is not the leader, or cannot confirm it"))
}

/// Judges fixes that another node has received, as the leader of their shard.
async fn judge_fixes(tracking: &Tracking, from: NodeId, fixes: v1::Fixes) -> reply::Body {
    let Some(shard) = tracking.shards.named(&fixes.shard) else {
        return refuse("this node does not have the shard", None);
    };
    if !shard.leading.leads() {
        return refuse(
            "this node is not the leader of the shard",
            shard.group.status().leader,
        );
    }
    // The node that asks may have written earlier fixes to the log itself, when it led. The new
    // fixes are judged by the state that those have produced.
    let committed = shard.group.committed_index();
    if !shard.has_applied(committed, APPLY_TIMEOUT).await {
        return refuse("the leader has not applied its log yet", None);
    }
    let items = fixes.items.into_iter().filter_map(|item| {
        let item = FixesItem {
            message: RoutedMessage::from_message(&item.message?)?,
            once: item.once,
            resend: item.resend,
            connection: item.connection,
            carrier: item.carrier,
            part: item.part,
            presumes_home: item.presumes_home,
            may_wait: false,
        };
        Some((item, None))
    });
    let is_regular = fixes.is_regular;
    let (items, batch) = (items.collect(), PeerBatch { from, is_regular });
    let results = tracking.take_fixes(shard.index, items, Some(batch)).await;
    let is_refused =
        |result: &Result<_, CommandRefusal>| *result == Err(CommandRefusal::Unavailable);
    let is_moved = |result: &Result<_, CommandRefusal>| *result == Err(CommandRefusal::Moved);
    let quiet = (0..).zip(&results).filter_map(|(at, result)| {
        let quiet = result.ok().filter(|quiet| quiet.time_s > 0)?;
        let (radius_m, time_s) = (quiet.radius_m, quiet.time_s);
        Some((at, v1::FixesQuiet { radius_m, time_s }))
    });
    reply::Body::Fixes(v1::FixesReply {
        quiet: quiet.collect(),
        accepted: results.iter().map(Result::is_ok).collect(),
        refused: results.iter().map(is_refused).collect(),
        moved: results.iter().map(is_moved).collect(),
        applied_index: shard.group.applied_index(),
        // The status may not show the entry yet whose replies have just come.
        acknowledged_index: shard.acknowledged_index(),
    })
}

/// The reply to a node that has sent a change of the meta group's state to its `leader`. It is
/// `None` if the outcome is unknown: after a refusal, the node would make the change again.
pub(super) fn reply_to_change(
    changed: Result<MetaReply, CommandRefusal>,
    leader: Option<NodeId>,
) -> Option<reply::Body> {
    Some(match changed {
        Ok(reply) => ChangeCall::write_reply(reply),
        Err(CommandRefusal::Unknown) => return None,
        Err(_) => refuse("this node is not the leader of the meta group", leader),
    })
}

async fn join_cluster(node: &Member, join: v1::Join) -> Result<v1::Welcome, v1::Refusal> {
    let Some(member) = join.node else {
        return Err(refusal("the request does not describe the node"));
    };
    let is_new = !node.meta.lock().nodes().contains_key(&NodeId(member.id));
    let token = node.join_token.as_ref();
    // A node without the token must learn nothing about the shards.
    if is_new && Copies::of(&member).is_light() && knows_token(token, &join.token) {
        check_light_nodes(node)
            .map_err(|reason| final_refusal(format!("node.copies must be all: {reason}")))?;
    }
    Ok(v1::Welcome {
        nodes: admit(&node.groups, token, member, &join.token).await?,
        cluster_id: node.groups.cluster_id(),
    })
}

fn handle_notice(node: &Member, from: NodeId, notice: notice::Body) {
    match notice {
        notice::Body::Vitals(vitals) => {
            node.vitals.record(from, &vitals);
            node.groups.peers.record_interest(from, vitals.interest);
        }
        notice::Body::ShardReports(sent) => node.placer.reporter.take_reports(sent.reports),
        notice::Body::WantReports(wanted) => {
            node.placer.reporter.take_request(from, &wanted);
            node.start_replica_tasks();
        }
        notice::Body::BusyDevices(busy) => {
            let now = runtime::now();
            for busy in &busy.devices {
                let rates = &node.device_rates;
                rates.taken_elsewhere(&busy.device, busy.messages, now);
            }
        }
        notice::Body::Live(live) => node.tracking.take_unlogged(&live),
        notice::Body::Kick(kick) => {
            if let Some(session) = node.clients.registry.get(&kick.client_id) {
                session.end(ReasonCode::AdministrativeAction);
            }
        }
        notice::Body::Deliver(deliver) => {
            let Some(queued) = deliver.queued else { return };
            let message = queued
                .message
                .as_ref()
                .and_then(RoutedMessage::from_message);
            let session = node.clients.registry.get(&deliver.client_id);
            if session
                .as_ref()
                .is_none_or(|session| session.remote_node().is_some())
            {
                // The client has disconnected, or moved to another node, since it was chosen. The
                // message goes to another member.
                let shared_delivery = SharedDelivery::from_queued(&queued);
                if let Some(shared_delivery) =
                    shared_delivery.filter(|shared_delivery| shared_delivery.qos > QoS::AtMostOnce)
                {
                    return node
                        .tracking
                        .dispatch
                        .redeliveries
                        .try_requeue(shared_delivery);
                }
                metrics::counter!("meridian_messages_dropped_total", "reason" => "member_moved")
                    .increment(1);
            } else if let (Some(message), Some(session)) = (message, session) {
                let to = Recipient {
                    session,
                    qos: qos(queued.qos),
                    retain: queued.retain,
                    subscription_ids: queued.subscription_ids,
                    groups: (queued.groups.iter())
                        .filter_map(|group| group.parse().ok())
                        .collect(),
                };
                node.tracking.dispatch.send(&message, to);
            }
        }
    }
}
