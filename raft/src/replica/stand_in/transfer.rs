//! Snapshots of a simulated state on their way: one chunk in memory, instead of a file.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use meridian_proto::raft::v1;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::ReplicaStandIn;
use crate::replica::snapshot::{Piece, SnapshotData};

/// The header of a snapshot, and its chunk once that has arrived.
type Arriving = (v1::SnapshotBegin, Option<Bytes>);

/// Sends and receives the snapshots of one replica. Cheap to clone.
#[derive(Clone)]
pub(crate) struct SimulatedTransfers {
    pub(crate) replica: Arc<dyn ReplicaStandIn>,
    arriving: Arc<Mutex<Option<Arriving>>>,
}

impl SimulatedTransfers {
    pub(crate) fn new(replica: Arc<dyn ReplicaStandIn>) -> Self {
        SimulatedTransfers {
            replica,
            arriving: Arc::default(),
        }
    }

    /// Sends the parts of the present state to `pieces`, until the receiver is dropped.
    pub(crate) async fn produce(self, pieces: mpsc::Sender<Piece>) {
        let (applied, rows) = (self.replica.position().applied, self.replica.export());
        let (chunks, checksum) = (1, crc32fast::hash(&rows));
        let chunk = Piece::Chunk { number: 0, rows };
        for piece in [
            Piece::Begin(applied),
            chunk,
            Piece::End { chunks, checksum },
        ] {
            if pieces.send(piece).await.is_err() {
                return;
            }
        }
    }

    pub(crate) fn begin(&self, begin: v1::SnapshotBegin) {
        *self.arriving.lock() = Some((begin, None));
    }

    pub(crate) fn chunk(&self, chunk: v1::SnapshotChunk) -> io::Result<()> {
        let (begin, _) = self.take(chunk.snapshot)?;
        *self.arriving.lock() = Some((begin, Some(chunk.rows)));
        Ok(())
    }

    /// Returns the vote of the sender, and the snapshot with its position.
    pub(crate) fn finish(
        &self,
        end: &v1::SnapshotEnd,
    ) -> io::Result<(v1::Vote, v1::Applied, SnapshotData)> {
        let (begin, rows) = self.take(end.snapshot)?;
        match (begin.vote, begin.applied, rows) {
            (Some(vote), Some(applied), Some(rows)) if crc32fast::hash(&rows) == end.checksum => {
                Ok((vote, applied, SnapshotData::Simulated(rows)))
            }
            _ => Err(io::Error::other("the snapshot is incomplete")),
        }
    }

    fn take(&self, snapshot: u64) -> io::Result<Arriving> {
        let mut arriving = self.arriving.lock();
        let taken = arriving.take_if(|(begin, _)| begin.snapshot == snapshot);
        taken.ok_or_else(|| io::Error::other("another snapshot is being received"))
    }
}
