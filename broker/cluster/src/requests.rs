//! The [calls](Call) that concern a node as a member, and the refusals of all calls.

use meridian_core::call::Call;
use meridian_core::impl_call;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1::{self, reply, request};
use meridian_shard::{MetaReply, log};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::clients::NodeClients;
use super::node_report::NodeReport;
use super::node_status::NodeStatus;

/// The answer of a node to others while it starts.
pub(super) const STARTING: &str = "this node is starting";

/// Asks any node for its status.
#[derive(Debug, Clone, Copy)]
pub struct StatusCall;
impl_call!(StatusCall, |_| Status(v1::Status {}) => Status as json(NodeStatus));

/// Asks a member for its status. The reply of a node without open groups is unexpected.
#[derive(Debug, Clone, Copy)]
pub struct ReportCall;
impl_call!(ReportCall, |_| Status(v1::Status {}) => Status as json(NodeReport));

/// Asks any node for its status, and also keeps the members that only a newer release has.
pub(super) struct WholeStatusCall;
impl_call!(WholeStatusCall, |_| Status(v1::Status {}) => Status as json(WholeStatus));

/// A status as the node has sent it.
#[derive(Serialize, Deserialize)]
pub(super) struct WholeStatus {
    /// `None` if the node has no data.
    pub(super) id: Option<NodeId>,
    #[serde(flatten)]
    pub(super) members: Value,
}

/// Asks for the connections of some clients to a node.
#[derive(Debug, Clone)]
pub struct ClientsCall(pub v1::AskClients);
impl_call!(ClientsCall, |call| AskClients(call.0) => Clients as json(NodeClients));

/// Asks for the clients of a node that read too slowly.
#[derive(Debug, Clone)]
pub struct SlowClientsCall(pub v1::SearchSlowClients);
impl_call!(SlowClientsCall, |call| SlowClients(call.0) => SlowClients(v1::NameList));

/// Asks for the subscriptions that a node knows.
#[derive(Debug, Clone)]
pub struct SubscriptionsCall(pub v1::SearchSubscriptions);
impl_call!(
    SubscriptionsCall, |call| Subscriptions(call.0) => Subscriptions(v1::FoundSubscriptions)
);

/// Asks for the traffic of a node, and its use of processors and memory.
#[derive(Debug, Clone, Copy)]
pub struct ActivityCall;
impl_call!(ActivityCall, |_| Activity(true) => Activity(v1::NodeActivity));

/// Asks whether the calling node is a member. A final refusal means that it was removed.
pub(super) struct MembershipCall;
impl_call!(MembershipCall, |_| Membership(true) => Done(bool));

/// Asks a node for a step in the recovery of a shard.
pub(super) struct RecoveryCall(pub(super) v1::RecoverShard);
impl_call!(RecoveryCall, |call| RecoverShard(call.0) => ReplicaOffer(v1::ReplicaOffer));

/// Asks for the progress of a node with this region.
pub(super) struct StandingCall(pub(super) String);
impl_call!(StandingCall, |call| RegionStanding(call.0) => RegionStanding(v1::RegionStanding));

/// Asks the leader of this group to have all replicas take a fingerprint. The reply is its index.
pub(super) struct FingerprintsCall(pub(super) String);
impl_call!(FingerprintsCall, |call| TakeFingerprints(call.0) => Index(u64));

/// Asks the leader of the meta group for a change. [`MetaReply::Removed`] travels as a final
/// refusal, and [`MetaReply::NoMap`] as an ordinary one.
pub(super) struct ChangeCall(pub(super) log::MetaEntry);

impl Call for ChangeCall {
    type Reply = MetaReply;

    fn into_request(self) -> request::Body {
        request::Body::Change(self.0)
    }

    fn read_reply(body: reply::Body) -> Option<MetaReply> {
        match body {
            reply::Body::Fences(put) => Some(MetaReply::Fences(put.revision)),
            reply::Body::Done(true) => Some(MetaReply::Done),
            reply::Body::Done(false) => Some(MetaReply::Overtaken),
            _ => None,
        }
    }

    fn write_reply(reply: MetaReply) -> reply::Body {
        match reply {
            MetaReply::Fences(revision) => reply::Body::Fences(log::PutFences {
                revision,
                ..Default::default()
            }),
            MetaReply::Done => reply::Body::Done(true),
            MetaReply::Overtaken => reply::Body::Done(false),
            MetaReply::NoMap => refuse("the cluster has no shard map yet", None),
            MetaReply::Removed => reply::Body::Refusal(final_refusal(
                "a node with this number was removed: use a new number",
            )),
        }
    }
}

/// The refusal of a request that may be granted later.
pub(super) fn refusal(reason: impl ToString) -> v1::Refusal {
    v1::Refusal {
        reason: reason.to_string(),
        ..Default::default()
    }
}

/// The refusal of a request that will never be granted.
pub(super) fn final_refusal(reason: impl ToString) -> v1::Refusal {
    v1::Refusal {
        r#final: true,
        ..refusal(reason)
    }
}

/// The reply that refuses any request. `leader`: the node that can grant it, if it is known.
pub(super) fn refuse(reason: &str, leader: Option<NodeId>) -> reply::Body {
    reply::Body::Refusal(v1::Refusal {
        leader: leader.map_or(0, |leader| leader.0),
        ..refusal(reason)
    })
}
