//! openraft's network interface, implemented by the transport between nodes.

mod appends;
mod confirmed;
mod send_snapshot;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use appends::Appends;
use confirmed::AllConfirmed;
use futures::{Stream, stream};
use meridian_proto::raft::v1;
use openraft::OptionalSend;
use openraft::alias::{SnapshotOf, VoteOf};
use openraft::base::{BoxFuture, BoxStream};
use openraft::error::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::impls::BasicNode;
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{RPCOption, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};

use crate::codec::{Types, messages};
use crate::replica::backend::ReplicaStore;
use crate::replica::forks::Forks;
use crate::replica::snapshot::{SnapshotData, SnapshotTargets};
use crate::runtime;
use crate::transport::{Lane, Link, PendingAnswer, Transport};

/// Creates the connections from this group to its members.
pub(crate) struct Network {
    group: Arc<str>,
    storage: ReplicaStore,
    transport: Transport,
    confirmed: AllConfirmed,
    forks: Forks,
    targets: SnapshotTargets,
    /// The address for which each member has last got a client.
    addresses: BTreeMap<u64, String>,
}

impl Network {
    pub(crate) fn new(
        group: &Arc<str>,
        storage: &ReplicaStore,
        transport: &Transport,
        forks: &Forks,
        targets: &SnapshotTargets,
    ) -> Self {
        Network {
            group: Arc::clone(group),
            storage: storage.clone(),
            transport: transport.clone(),
            forks: forks.clone(),
            targets: targets.clone(),
            confirmed: AllConfirmed::default(),
            addresses: BTreeMap::new(),
        }
    }

    fn client(&self, target: u64, node: &BasicNode) -> MemberClient {
        self.transport.learn_peer(target, &node.addr);
        MemberClient {
            confirmed: Arc::clone(&self.confirmed),
            forks: self.forks.clone(),
            targets: self.targets.clone(),
            group: Arc::clone(&self.group),
            storage: self.storage.clone(),
            target,
            transport: self.transport.clone(),
            sends_heartbeats: false,
        }
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = MemberClient;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> MemberClient {
        let (client, before) = (
            self.client(target, node),
            self.addresses.insert(target, node.addr.clone()),
        );
        // A member that was removed and is added again may have an empty log. One that has only
        // changed its address must still have its entries.
        if before.is_none_or(|before| before == node.addr) || !client.is_applied_member() {
            self.confirmed.lock().remove(&target);
        }
        client
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &BasicNode) -> MemberClient {
        MemberClient {
            sends_heartbeats: true,
            ..self.client(target, node)
        }
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &BasicNode) -> MemberClient {
        self.client(target, node)
    }
}

/// A member of the group on another node.
pub(crate) struct MemberClient {
    group: Arc<str>,
    storage: ReplicaStore,
    target: u64,
    transport: Transport,
    confirmed: AllConfirmed,
    forks: Forks,
    targets: SnapshotTargets,
    sends_heartbeats: bool,
}

impl MemberClient {
    /// The id of the member.
    pub(crate) fn target(&self) -> u64 {
        self.target
    }

    /// Whether the applied entries of the member contradict those of this node.
    pub(crate) fn is_forked(&self) -> bool {
        self.forks.has(self.target)
    }

    /// Adds the history of this node, unless the member is known to continue it.
    fn append_to_wire(&self, request: &AppendEntriesRequest<Types>) -> v1::Append {
        let is_in_doubt = !self.has_confirmed(&request.vote) || self.is_forked();
        v1::Append {
            history: is_in_doubt.then(|| self.forks.history()),
            ..messages::append_to_wire(request)
        }
    }

    fn ballot_to_wire(&self, request: &VoteRequest<Types>) -> v1::Ballot {
        v1::Ballot {
            history: Some(self.forks.history()),
            ..messages::vote_request_to_wire(request)
        }
    }

    fn unreachable(&self, reason: &str) -> RPCError<Types> {
        let reason = format!("{} on node {}: {reason}", self.group, self.target);
        RPCError::Unreachable(Unreachable::from_string(reason))
    }

    async fn link(&self, option: &RPCOption) -> Result<Arc<Link>, RPCError<Types>> {
        let link = self.transport.link(self.target, option.soft_ttl()).await;
        link.ok_or_else(|| self.unreachable("not connected"))
    }

    fn request(
        &self,
        link: &Arc<Link>,
        body: v1::group_request::Body,
    ) -> Result<PendingAnswer, RPCError<Types>> {
        self.request_in(Lane::Raft, link, body)
    }

    fn request_in(
        &self,
        lane: Lane,
        link: &Arc<Link>,
        body: v1::group_request::Body,
    ) -> Result<PendingAnswer, RPCError<Types>> {
        link.request(lane, self.addressed(body))
            .map_err(|reason| self.unreachable(reason))
    }

    /// Sends a message that the member does not answer.
    fn notify(&self, link: &Link, body: v1::group_request::Body) -> Result<(), RPCError<Types>> {
        link.send_one_way(Lane::Raft, self.addressed(body))
            .map_err(|_| self.unreachable("the connection was closed, or its queue is full"))
    }

    fn addressed(&self, body: v1::group_request::Body) -> v1::frame::Body {
        v1::frame::Body::GroupRequest(v1::GroupRequest {
            group: self.group.to_string(),
            body: Some(body),
        })
    }

    async fn answer(
        &self,
        answer: &mut PendingAnswer,
        within: Duration,
    ) -> Result<v1::group_response::Body, RPCError<Types>> {
        let body = runtime::timeout(within, answer)
            .await
            .map_err(|_| self.unreachable("no answer"))?
            .map_err(|_| self.unreachable("the connection was lost"))?;
        match body {
            v1::frame::Body::GroupResponse(v1::GroupResponse { body: Some(body) }) => match body {
                v1::group_response::Body::Failed(reason) => Err(self.unreachable(&reason)),
                v1::group_response::Body::Forked(history) => {
                    self.forks.compare(self.target, &history);
                    Err(self.unreachable("the node has applied entries that this one lacks"))
                }
                body => {
                    self.forks.forget(self.target);
                    Ok(body)
                }
            },
            v1::frame::Body::Refused(refused) => Err(self.unreachable(&refused.reason)),
            _ => Err(self.unreachable("unexpected answer")),
        }
    }

    async fn call(
        &self,
        body: v1::group_request::Body,
        option: &RPCOption,
    ) -> Result<v1::group_response::Body, RPCError<Types>> {
        let link = self.link(option).await?;
        let mut answer = self.request(&link, body)?;
        self.answer(&mut answer, option.soft_ttl()).await
    }

    async fn ballot(
        &self,
        body: v1::group_request::Body,
        option: &RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        match self.call(body, option).await? {
            v1::group_response::Body::Ballot(answer) => messages::vote_response_from_wire(&answer)
                .map_err(|error| self.unreachable(&error.to_string())),
            _ => Err(self.unreachable("unexpected answer")),
        }
    }
}

impl RaftNetworkV2<Types> for MemberClient {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let answer = Appends::new(self, stream::iter([request]), option)
            .next()
            .await;
        answer.unwrap_or_else(|| Err(self.unreachable("no answer")))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            let appends = Appends::new(self, input, option);
            let answers = stream::unfold(appends, |mut appends| async move {
                appends.next().await.map(|answer| (answer, appends))
            });
            Ok(Box::pin(answers) as BoxStream<'s, _>)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let ballot = self.ballot_to_wire(&request);
        self.ballot(v1::group_request::Body::Vote(ballot), &option)
            .await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let ballot = self.ballot_to_wire(&request);
        self.ballot(v1::group_request::Body::PreVote(ballot), &option)
            .await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        own: SnapshotOf<Types, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        // The transport reports an absent node, so its many attempts need no warnings.
        let link = self.link(&option).await?;
        // The member gets a newer state, but openraft continues behind the flushed one.
        let flushed = own.meta.last_log_id.map_or(0, |id| id.index());
        let under_way = self
            .targets
            .begin(crate::random::random(), self.target, flushed);
        tokio::select! {
            biased;
            sent = self.send_snapshot(&vote, link) => {
                match &sent {
                    Ok(_) => {
                        tracing::info!(group = %self.group, peer = self.target, "Sent a snapshot");
                        under_way.finish();
                    }
                    Err(error) => tracing::warn!(group = %self.group, peer = self.target, %error, "Could not send a snapshot: trying again"),
                }
                Ok(sent?)
            }
            closed = cancel => Err(closed.into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let transfer = messages::transfer_to_wire(&request);
        let body = v1::group_request::Body::TransferLeader(transfer);
        match self.call(body, &option).await? {
            v1::group_response::Body::Transferred(true) => Ok(Ok(())),
            _ => Err(self.unreachable("the node cannot take over the leadership at the moment")),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;
    use meridian_proto::NodeId;
    use openraft::network::RPCOption;

    use super::*;
    use crate::codec;
    use crate::storage::{Storage, StorageOptions};

    pub(super) fn absent_member(folder: &tempfile::TempDir) -> MemberClient {
        let storage = Storage::open(folder.path(), StorageOptions::default()).expect("opens");
        MemberClient {
            targets: SnapshotTargets::default(),
            group: "g".into(),
            storage: ReplicaStore::Disk(storage),
            target: 2,
            transport: Transport::alone(NodeId(1)),
            confirmed: AllConfirmed::default(),
            forks: Forks::new("g".into(), Arc::default()),
            sends_heartbeats: false,
        }
    }

    pub(super) fn empty_append() -> AppendEntriesRequest<Types> {
        AppendEntriesRequest {
            vote: codec::vote_from_disk(&v1::Vote::default()),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        }
    }

    pub(super) fn option() -> RPCOption {
        RPCOption::new(Duration::from_millis(50))
    }

    #[tokio::test]
    async fn a_member_that_is_away_is_given_up_only_when_there_is_something_for_it() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut member = absent_member(&folder);
        let nothing = stream::pending::<AppendEntriesRequest<Types>>();
        let mut answers = member.stream_append(nothing, option()).await.expect("open");
        let early = tokio::time::timeout(Duration::from_millis(200), answers.next());
        assert!(early.await.is_err(), "nothing was to be sent");
        drop(answers);
        let one = stream::iter([empty_append()]);
        let mut answers = member.stream_append(one, option()).await.expect("open");
        assert!(matches!(answers.next().await, Some(Err(_))));
        assert!(answers.next().await.is_none());
    }
}
