//! Decides whether the log may hold entries that release 56a3658 cannot read.
//!
//! It may once all members can read them. They then agree on it, and a node of that release can no
//! longer join. So a node can go back for as long as one member runs that release.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use meridian_proto::NodeId;
use meridian_proto::cluster::v1::{reply, request};
use meridian_raft::{NEWEST_VERSION, Storage, Transport};
use meridian_shard::MetaState;
use parking_lot::Mutex;

use crate::delivery::{Peers, received_within};
use crate::shards::CommandRefusal;

/// How long one member may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// A member must answer if a message of it arrived within this time. Another one gets the version
/// when it connects.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);

/// The format of the entries that this node writes.
pub struct LogFormat {
    id: NodeId,
    /// `None` in a simulation, whose nodes are of one release.
    storage: Option<Storage>,
    meta: Arc<Mutex<MetaState>>,
    transport: Transport,
    peers: Peers,
    /// Whether all members are known to be ready. Once they are, they stay so.
    are_ready: AtomicBool,
}

impl LogFormat {
    pub fn new(
        storage: Option<Storage>,
        meta: Arc<Mutex<MetaState>>,
        transport: Transport,
        peers: Peers,
    ) -> Self {
        LogFormat {
            id: transport.node(),
            storage,
            meta,
            transport,
            peers,
            are_ready: AtomicBool::new(false),
        }
    }

    /// Makes sure that the log may hold entries that only this release can read. Returns false
    /// while a member of release 56a3658 is there, or cannot be asked.
    pub async fn may_write_newest(&self) -> bool {
        // The nodes of a simulation are of one release.
        let Some(storage) = &self.storage else {
            return true;
        };
        if self.are_ready.load(Ordering::Acquire) {
            return true;
        }
        let versions = storage.versions();
        let others = self.others();
        if self.may_have_older_release() {
            tracing::debug!("A node may run release 56a3658: keeping the old log format");
            return false;
        }
        if let Err(error) = versions.raise(NEWEST_VERSION) {
            tracing::warn!(error, "Could not record the new log format");
            return false;
        }
        let announcements = others.iter().map(|member| self.announce_newest(*member));
        let are_ready = futures::future::join_all(announcements).await;
        if !are_ready.into_iter().all(|is_ready| is_ready) {
            return false;
        }
        if !self.are_ready.swap(true, Ordering::AcqRel) {
            tracing::info!(
                version = NEWEST_VERSION,
                "Switched to the new log format: nodes of release 56a3658 can no longer join"
            );
        }
        true
    }

    /// Whether a node has begun the newest format, and all members are ready for it.
    pub async fn has_newest_begun(&self) -> bool {
        self.writes_newest() && self.may_write_newest().await
    }

    fn others(&self) -> Vec<NodeId> {
        let meta = self.meta.lock();
        let members = meta.nodes().keys().copied();
        members.filter(|member| *member != self.id).collect()
    }

    /// Whether a member runs release 56a3658, or has not connected since the start.
    pub fn may_have_older_release(&self) -> bool {
        !self.older_members().is_empty()
    }

    /// The members that run release 56a3658, or have not connected since the start.
    pub fn older_members(&self) -> Vec<NodeId> {
        // Once this node writes the new format, all members have been asked, or learn it when they
        // connect.
        let Some(storage) = self.storage.as_ref().filter(|_| !self.writes_newest()) else {
            return Vec::new();
        };
        let versions = storage.versions();
        let is_older = |member: &NodeId| versions.read_by(*member) < Some(NEWEST_VERSION);
        self.others().into_iter().filter(is_older).collect()
    }

    /// Whether the log may already hold such entries.
    pub(crate) fn writes_newest(&self) -> bool {
        let storage = self.storage.as_ref();
        storage.is_none_or(|storage| storage.version_written() >= NEWEST_VERSION)
    }

    async fn announce_newest(&self, member: NodeId) -> bool {
        let request = request::Body::Version(NEWEST_VERSION);
        match self.peers.ask(member, request, ANSWER_TIMEOUT).await {
            Ok(reply::Body::Done(is_done)) => is_done,
            // The first message of the member's next connection has the version.
            Err(CommandRefusal::Unavailable) => {
                let peers = self.transport.peers();
                let mut peers = peers.iter().filter(|peer| peer.node == member);
                !peers.any(|peer| received_within(peer, SILENCE_TIMEOUT))
            }
            Ok(_) | Err(_) => false,
        }
    }

    /// Prepares this node for `version`, which another member is about to write.
    pub fn be_ready_for(&self, version: u32) -> bool {
        let raised = self
            .storage
            .as_ref()
            .map(|storage| storage.versions().raise(version));
        match raised {
            None | Some(Ok(())) => true,
            Some(Err(error)) => {
                tracing::warn!(
                    error,
                    version,
                    "Could not prepare this node for the new log format"
                );
                false
            }
        }
    }
}
