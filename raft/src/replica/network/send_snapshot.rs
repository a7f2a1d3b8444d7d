//! Sends the state of a group to a member, in chunks.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use meridian_proto::raft::v1;
use openraft::alias::VoteOf;
use openraft::error::RPCError;
use openraft::raft::SnapshotResponse;
use tokio::sync::mpsc;

use super::MemberClient;
use crate::codec::{self, Types};
use crate::random::random;
use crate::replica::snapshot::Piece;
use crate::transport::{Lane, Link, PendingAnswer};

/// Maximum of unanswered snapshot chunks.
const CHUNKS_INFLIGHT_MAX: usize = 4;
/// Timeout of a follower that writes a chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of a follower that installs a snapshot, and the time that each chunk adds to it.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const INSTALL_CHUNK_TIMEOUT: Duration = Duration::from_millis(250);

impl MemberClient {
    /// Sends the current state. At most [`CHUNKS_INFLIGHT_MAX`] chunks are unanswered at a time.
    pub(super) async fn send_snapshot(
        &self,
        vote: &VoteOf<Types>,
        link: Arc<Link>,
    ) -> Result<SnapshotResponse<Types>, RPCError<Types>> {
        let snapshot = random();
        let (sender, mut pieces) = mpsc::channel(1);
        // The producer ends when the receiver of its pieces is dropped.
        let producer = (self.storage).produce_snapshot(Arc::clone(&self.group), sender);
        let mut inflight = VecDeque::new();
        let mut install_timeout = INSTALL_TIMEOUT;
        while let Some(piece) = pieces.recv().await {
            let (body, last) = match piece {
                Piece::Begin(applied) => {
                    let begin = v1::SnapshotBegin {
                        snapshot,
                        vote: Some(codec::vote_to_disk(vote)),
                        applied: Some(applied),
                    };
                    (v1::group_request::Body::SnapshotBegin(begin), false)
                }
                Piece::Chunk { number, rows } => {
                    install_timeout += INSTALL_CHUNK_TIMEOUT;
                    let chunk = v1::SnapshotChunk {
                        snapshot,
                        number,
                        rows,
                    };
                    (v1::group_request::Body::SnapshotChunk(chunk), false)
                }
                Piece::End { chunks, checksum } => {
                    let end = v1::SnapshotEnd {
                        snapshot,
                        chunks,
                        checksum,
                    };
                    (v1::group_request::Body::SnapshotEnd(end), true)
                }
            };
            let window = if last { 0 } else { CHUNKS_INFLIGHT_MAX - 1 };
            while inflight.len() > window {
                self.chunk_taken(&mut inflight).await?;
            }
            inflight.push_back(self.request_in(Lane::Application, &link, body)?);
            if last && let Some(mut end) = inflight.pop_front() {
                return match self.answer(&mut end, install_timeout).await? {
                    v1::group_response::Body::SnapshotInstalled(vote) => {
                        Ok(SnapshotResponse::new(codec::vote_from_disk(&vote)))
                    }
                    _ => Err(self.unreachable("unexpected answer")),
                };
            }
        }
        match producer.await {
            Err(error) => Err(self.unreachable(&error.to_string())),
            Ok(()) => Err(self.unreachable("could not read the state")),
        }
    }

    async fn chunk_taken(
        &self,
        inflight: &mut VecDeque<PendingAnswer>,
    ) -> Result<(), RPCError<Types>> {
        let Some(mut first) = inflight.pop_front() else {
            return Ok(());
        };
        match self.answer(&mut first, CHUNK_TIMEOUT).await? {
            v1::group_response::Body::SnapshotReady(_) => Ok(()),
            _ => Err(self.unreachable("unexpected answer")),
        }
    }
}
