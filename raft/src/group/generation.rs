//! Keeps the replicas from before the recovery of a group apart from those after it.
//!
//! `transport ─► **generation** ─► rpc handler`. Each recovery begins a *generation* with a range
//! of terms of its own. A replica answers only its own generation. So the former voters never learn
//! a term with which they could depose the new leader.

use std::sync::Arc;

use futures::future::BoxFuture;
use meridian_proto::raft::v1;
use meridian_proto::raft::v1::group_request::Body as Request;

use crate::replica::rpc_handler::GroupRpcHandler;
use crate::transport::RpcHandler;

/// With an election each second, a group would use these up in 31 years.
pub(super) const TERMS_PER_GENERATION: u64 = 1_000_000_000;

/// The generation to which `term` belongs. It is 0 for a group that was never recovered.
#[must_use]
pub fn generation_of(term: u64) -> u64 {
    term / TERMS_PER_GENERATION
}

/// Passes the messages of its own generation to a replica.
pub(super) struct GenerationFilter(pub(super) Arc<GroupRpcHandler>);

impl RpcHandler for GenerationFilter {
    fn handle(&self, from: u64, request: Request) -> BoxFuture<'static, v1::GroupResponse> {
        let vote = match &request {
            Request::Append(append) => append.vote,
            Request::Vote(ballot) | Request::PreVote(ballot) => ballot.vote,
            Request::TransferLeader(transfer) => transfer.from,
            Request::SnapshotBegin(begin) => begin.vote,
            Request::SnapshotChunk(_) | Request::SnapshotEnd(_) => None,
        };
        let log = &self.0.data().1.log;
        let own = generation_of(log.vote().map_or(0, |vote| vote.leader_id.term));
        let sent = vote.map_or(own, |vote| generation_of(vote.term));
        // An empty replica knows no former voters with which it could form a majority.
        if sent == own || sent > own && log.last().is_none() {
            return self.0.handle(from, request);
        }
        let reason = "the group was recovered, and one of the two nodes does not know that yet";
        let body = Some(v1::group_response::Body::Failed(reason.to_owned()));
        Box::pin(async { v1::GroupResponse { body } })
    }
}
