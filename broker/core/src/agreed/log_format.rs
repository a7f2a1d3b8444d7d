//! Decides whether the log may hold entries of a format that an earlier release cannot read.
//!
//! It may once all members can read them. They then agree on it, and a node of that release can no
//! longer join. So a node can go back for as long as one member runs that release.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use meridian_base::runtime::join_all;
use meridian_proto::NodeId;
use meridian_raft::{NEWEST_VERSION, RequestError, Storage, Transport};
use meridian_shard::MetaState;
use parking_lot::Mutex;

use crate::call::{CallError, VersionCall};
use crate::peers::{Peers, received_within};

/// How long one member may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// A member must answer if a message of it arrived within this time. Another one gets the version
/// when it connects.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);

/// A format of the log. Each feature asks for the format that brought it, so a later format does
/// not switch it off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogVersion {
    /// Release 0.3 cannot read it.
    V7 = 7,
}

/// The format of the entries that this node writes.
pub struct LogFormat {
    id: NodeId,
    /// `None` in a simulation, whose nodes are of one release.
    storage: Option<Storage>,
    meta: Arc<Mutex<MetaState>>,
    transport: Transport,
    peers: Peers,
    /// The newest version for which all members are known to be ready.
    ready: AtomicU32,
}

impl LogFormat {
    pub fn new(
        storage: Option<Storage>,
        meta: Arc<Mutex<MetaState>>,
        transport: Transport,
        peers: Peers,
    ) -> Self {
        // The first message of each connection has the version that this node started with.
        let ready = (storage.as_ref()).map_or(NEWEST_VERSION, Storage::version_written);
        LogFormat {
            id: transport.node(),
            storage,
            meta,
            transport,
            peers,
            ready: AtomicU32::new(ready),
        }
    }

    /// Makes sure that the log may hold entries of `version`. Returns false while a member cannot
    /// read them, or cannot be asked.
    pub async fn may_write(&self, version: LogVersion) -> bool {
        if self.is_ready(version) {
            return true;
        }
        let (others, number) = (self.others(), version as u32);
        if !self.members_below(version).is_empty() || !self.be_ready_for(number) {
            return false;
        }
        let announcements = others.iter().map(|member| self.announce(*member, number));
        let are_ready = join_all(announcements).await;
        if !are_ready.into_iter().all(|is_ready| is_ready) {
            return false;
        }
        if self.ready.fetch_max(number, Ordering::AcqRel) < number {
            tracing::info!(
                version = number,
                "Switched to the new log format: releases that cannot read it can no longer join"
            );
        }
        true
    }

    /// Whether a node has begun `version`, and all members are ready for it.
    pub async fn has_begun(&self, version: LogVersion) -> bool {
        self.writes(version) && self.may_write(version).await
    }

    /// Whether this node knows already that all members are ready for `version`.
    pub fn is_ready(&self, version: LogVersion) -> bool {
        self.ready.load(Ordering::Acquire) >= version as u32
    }

    fn others(&self) -> Vec<NodeId> {
        let meta = self.meta.lock();
        let members = meta.nodes().keys().copied();
        members.filter(|member| *member != self.id).collect()
    }

    /// The members that cannot read `version`, or have not connected since the start.
    fn members_below(&self, version: LogVersion) -> Vec<NodeId> {
        // Once this node writes the new format, all members have been asked, or learn it when they
        // connect.
        let Some(storage) = self.storage.as_ref().filter(|_| !self.writes(version)) else {
            return Vec::new();
        };
        let versions = storage.versions();
        let is_older = |member: &NodeId| versions.read_by(*member) < Some(version as u32);
        self.others().into_iter().filter(is_older).collect()
    }

    /// Whether the log may already hold entries of `version`.
    pub fn writes(&self, version: LogVersion) -> bool {
        let storage = self.storage.as_ref();
        storage.is_none_or(|storage| storage.version_written() >= version as u32)
    }

    async fn announce(&self, member: NodeId, version: u32) -> bool {
        let call = VersionCall(version);
        match self.peers.call(member, call, ANSWER_TIMEOUT).await {
            Ok(is_ready) => is_ready,
            // The first message of the member's next connection has the version.
            Err(CallError::Transport(RequestError::Unsent { .. })) => {
                let peers = self.transport.peers();
                let mut peers = peers.iter().filter(|peer| peer.node == member);
                !peers.any(|peer| received_within(peer, SILENCE_TIMEOUT))
            }
            Err(_) => false,
        }
    }

    /// Prepares this node for `version`, which a member is about to write.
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
