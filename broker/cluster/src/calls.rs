//! Answers the requests of other nodes.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use meridian_base::runtime;
use meridian_core::router::{RoutedMessage, qos};
use meridian_core::session::{PREDECESSOR_TIMEOUT, Recipient, Registry, SharedDelivery};
use meridian_core::shards::{CommandRefusal, FixesItem};
use meridian_core::tracking::Tracking;
use meridian_mqtt::packet::QoS;
use meridian_mqtt::reason::ReasonCode;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1::{self, notice, reply, request};
use meridian_raft::{Handler, long_copy};
use meridian_shard::{MetaReply, NodeRun, log};
use parking_lot::Mutex;
use prost::Message as _;
use serde_json::{Value, json};

use super::admission::{admit, knows_token};
use super::copies::Copies;
use super::groups::LocalGroups;
use super::member::Member;
use super::questions::{STARTING, WAITS, refuse};
use super::reads::answer_position;
use super::replica_release::answer_release;
use super::role_change::{RoleRefusal, allow_light_nodes};
use super::status::own_status;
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
    new: Mutex<Option<Value>>,
}

impl Calls {
    /// Lets `node` answer from now on.
    pub fn serve(&self, node: &Arc<Member>) {
        // Set once, by the node's start.
        let _set = self.node.set(Arc::downgrade(node));
    }

    /// Until [`Calls::start_on_data`], this node has no open groups, and only answers with
    /// `status`.
    pub(super) fn answer_only_with(&self, status: Value) {
        *self.new.lock() = Some(status);
    }

    /// Adds to that status the reason why this node waits, and the next step.
    pub(super) fn answer_with_wait(&self, reason: &str, next_step: &str) {
        if let Some(status) = self.new.lock().as_mut() {
            status[WAITS] = json!({ "reason": reason, "next_step": next_step });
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
                    Some(reply::Body::Status(new.to_string().into()))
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

/// Refuses a request that will never be granted.
fn refuse_for_good(reason: String) -> reply::Body {
    reply::Body::Refusal(v1::Refusal {
        reason,
        leader: 0,
        r#final: true,
        free_number: 0,
    })
}

/// Returns `None` if the outcome of the request is unknown.
async fn answer(node: &Member, from: NodeId, request: request::Body) -> Option<reply::Body> {
    let (groups, tracking) = (&node.groups, &node.tracking);
    Some(match request {
        request::Body::Append(append) => append_entry(groups, from, append).await,
        request::Body::Ask(ask) => match groups.shards.answer(ask).await {
            Ok(answer) => reply::Body::Answer(answer),
            Err(reason) => refuse(&reason, None),
        },
        request::Body::Fixes(fixes) => judge_fixes(tracking, fixes).await,
        request::Body::Change(entry) => {
            let changed = node.meta.change_here(entry).await;
            return reply_to_change(changed, node.meta.group().status().leader);
        }
        request::Body::Join(join) | request::Body::JoinLight(join) => {
            join_cluster(node, join).await
        }
        request::Body::ReleaseReplica(asked) => answer_release(&node.placer, from, &asked).await,
        request::Body::Membership(_) if node.meta.lock().is_removed(from) => {
            refuse_for_good(format!("node {from} was removed from the cluster"))
        }
        request::Body::Membership(_) => reply::Body::Done(true),
        request::Body::Version(version) => {
            reply::Body::Done(tracking.log_format.be_ready_for(version))
        }
        request::Body::ReleaseDevice(release) => release_device(tracking, release).await,
        request::Body::SearchDevices(search) => {
            reply::Body::SearchedDevices(tracking.search_as_leader(&search.devices).await)
        }
        request::Body::Explain(device) => explain_fixes(tracking, &device),
        request::Body::EraseDeadLetters(erase) => erase_dead_letters(node, erase).await,
        request::Body::AskClients(asked) => {
            reply::Body::Clients(json!(node.clients.own_clients(&asked)).to_string().into())
        }
        request::Body::TraceClients(asked) => match node.clients.trace_clients(asked) {
            Ok(lines) => reply::Body::ClientLines(lines.to_string().into()),
            Err(error) => refuse(&error.to_string(), None),
        },
        request::Body::Audit(limit) => audit_entries(node, None, limit),
        request::Body::TenantAudit(asked) => audit_entries(node, Some(&asked.tenant), asked.limit),
        request::Body::Status(_) => reply::Body::Status(own_status(node).to_string().into()),
        request::Body::ReadIndex(shard) => read_index(groups, &shard).await,
        request::Body::Hear(client) => drain_connection(&node.clients.registry, &client).await,
        request::Body::TakeFingerprints(group) => match take_fingerprints(groups, &group).await {
            Ok(index) => reply::Body::Index(index),
            Err(reason) => refuse(&reason, None),
        },
        request::Body::Fingerprint(at) => answer_fingerprint(groups, &at),
        request::Body::Diverged(diverged) => {
            stop_if_diverged(groups, &diverged);
            reply::Body::Done(true)
        }
        request::Body::ReadPosition(read) => match answer_position(groups, &read).await {
            Ok(read) => reply::Body::PositionRead(read),
            Err(reason) => refuse(&reason, None),
        },
        request::Body::RegionStanding(region) => {
            reply::Body::RegionStanding(node.regions.standing(&region))
        }
        request::Body::Transfer(transfer) => transfer_leadership(groups, from, transfer).await,
        request::Body::Interest(interest) => {
            groups.peers.record_interest(from, Some(interest));
            reply::Body::Done(true)
        }
        request::Body::Passwords(asked) => node.passwords.answer(from, &asked),
        request::Body::Lease(lease) => reply::Body::Verdict(node.takeover.answer_lease(&lease)),
        request::Body::Takeover(asked) => {
            reply::Body::Verdict(node.takeover.answer_takeover(from, &asked))
        }
    })
}

async fn release_device(tracking: &Tracking, release: v1::ReleaseDevice) -> reply::Body {
    match tracking.release_here(release).await {
        Ok(index) => reply::Body::Index(index),
        Err(error) => refuse(&error.to_string(), None),
    }
}

fn explain_fixes(tracking: &Tracking, device: &str) -> reply::Body {
    let explained = json!(tracking.dispatch.fix_history.explain(device));
    reply::Body::Explanation(explained.to_string().into())
}

fn audit_entries(node: &Member, tenant: Option<&str>, limit: u32) -> reply::Body {
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let entries = match tenant {
        Some(tenant) => node.audit.newest_of(tenant, limit),
        None => node.audit.newest(limit),
    };
    reply::Body::Audit(json!(entries).to_string().into())
}

async fn erase_dead_letters(node: &Member, erase: v1::EraseDeadLetters) -> reply::Body {
    match node.dead_letters.erase_own(erase.devices).await {
        Ok(erased) => reply::Body::DeadLetters(erased),
        Err(error) => refuse(&error.to_string(), None),
    }
}

async fn drain_connection(registry: &Registry, client_id: &str) -> reply::Body {
    if let Some(session) = registry.get(client_id) {
        session.drain_connection(PREDECESSOR_TIMEOUT).await;
    }
    reply::Body::Done(true)
}

async fn transfer_leadership(
    groups: &LocalGroups,
    from: NodeId,
    transfer: v1::Transfer,
) -> reply::Body {
    match groups.transfer(&transfer.group, NodeId(transfer.to)).await {
        Ok(()) => reply::Body::Done(true),
        Err(reason) => {
            tracing::debug!(
                from = from.0,
                group = transfer.group,
                reason,
                "Could not transfer the leadership"
            );
            refuse(&reason, None)
        }
    }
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

async fn read_index(groups: &LocalGroups, shard: &str) -> reply::Body {
    let Some(shard) = groups.shards.named(shard) else {
        return refuse("this node does not have the shard", None);
    };
    match shard.leader.read_index(&shard.leading).await {
        Some(index) => reply::Body::Index(index),
        None => refuse("this node is not the leader, or cannot confirm it", None),
    }
}

/// Judges fixes that another node has received, as the leader of their shard.
async fn judge_fixes(tracking: &Tracking, fixes: v1::Fixes) -> reply::Body {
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
    let committed = shard.group.status().committed_index;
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
        };
        Some((item, None))
    });
    let results = tracking.take_fixes(shard.index, items.collect()).await;
    let is_refused =
        |result: &Result<(), CommandRefusal>| *result == Err(CommandRefusal::Unavailable);
    let is_moved = |result: &Result<(), CommandRefusal>| *result == Err(CommandRefusal::Moved);
    reply::Body::Fixes(v1::FixesReply {
        accepted: results.iter().map(Result::is_ok).collect(),
        refused: results.iter().map(is_refused).collect(),
        moved: results.iter().map(is_moved).collect(),
        applied_index: shard.group.status().applied_index,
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
        Ok(MetaReply::Fences(revision)) => reply::Body::Fences(log::PutFences {
            revision,
            ..Default::default()
        }),
        Ok(MetaReply::Done) => reply::Body::Done(true),
        Ok(MetaReply::Overtaken) => reply::Body::Done(false),
        Ok(MetaReply::NoMap) => refuse("the cluster has no shard map yet", None),
        Ok(MetaReply::Removed) => {
            refuse_for_good("a node with this number was removed: use a new number".to_owned())
        }
        Err(CommandRefusal::Unknown) => return None,
        Err(_) => refuse("this node is not the leader of the meta group", leader),
    })
}

async fn join_cluster(node: &Member, join: v1::Join) -> reply::Body {
    let Some(member) = join.node else {
        return refuse("the request does not describe the node", None);
    };
    let is_new = !node.meta.lock().nodes().contains_key(&NodeId(member.id));
    let token = node.join_token.as_ref();
    // A node without the token must not make the cluster begin the new log format.
    if is_new && Copies::of(&member).is_light() && knows_token(token, &join.token) {
        match allow_light_nodes(node).await {
            Ok(()) => {}
            Err(wait @ RoleRefusal::OlderMembers(_)) => return refuse(&wait.to_string(), None),
            Err(refusal) => return refuse_for_good(format!("node.copies must be all: {refusal}")),
        }
    }
    match admit(&node.groups, token, member, &join.token).await {
        Ok(nodes) => reply::Body::Welcome(v1::Welcome {
            nodes,
            cluster_id: node.groups.cluster_id(),
        }),
        Err(refusal) => reply::Body::Refusal(refusal),
    }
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
