//! Gives up the positions of an archived day whose objects are damaged or missing.
//!
//! `operator ─► **give up** ─► log`. The state forgets these objects as it forgets those of erased
//! devices. The readable objects of the day stay, and so do its alerts and figures.

use std::sync::Arc;
use std::time::Duration;

use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_core::history;
use meridian_core::shards::{CommandRefusal, Question, Respondent, Shard, Shards, Unanswered};
use meridian_node::node::Node;
use meridian_proto::cluster::v1;
use meridian_shard::history::ShardRows;
use meridian_shard::{Reply, log};

use super::chunks::{ChunkReader, HistoryChunkError};
use crate::schedule_state::ScheduleOptions;
use crate::time_text::day_text;

/// The leader may change the same day meanwhile, which makes an attempt useless.
const ATTEMPTS_MAX: usize = 5;

/// The result of one step.
#[derive(Debug)]
pub struct GivenUp {
    /// The paths of the lost objects.
    pub objects: Vec<String>,
    /// The number of devices whose positions they had.
    pub devices: usize,
    /// Where the next step begins; `None` after the last object of the day.
    pub next_device: Option<String>,
}

/// Why a day was not given up.
#[derive(Debug, thiserror::Error)]
pub enum GiveUpError {
    #[error("there is no shard {0}: `meridian shard list` names the shards")]
    UnknownShard(String),
    #[error("the archive has no day {} of {shard}: check the date, in UTC", day_text(*day))]
    NotArchived { shard: String, day: i64 },
    #[error("the leader of the shard keeps changing this day: try again")]
    Changing,
    #[error(transparent)]
    Unanswered(#[from] Unanswered),
    #[error(transparent)]
    Refused(#[from] CommandRefusal),
}

impl OperationError for GiveUpError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::UnknownShard(_) | Self::NotArchived { .. } => OperationErrorKind::NotFound,
            Self::Changing | Self::Unanswered(_) | Self::Refused(_) => {
                OperationErrorKind::Unavailable
            }
        }
    }
}

/// The next step after an object of a day could not be read.
pub(super) fn advice(shard: &str, day: i64) -> String {
    let day = day_text(day);
    format!("if the object is lost for good, run `meridian backup give-up {shard} {day}`")
}

/// Reads some objects of a day, and gives up the lost ones unless `is_dry_run`.
///
/// # Errors
/// There is no such day, or the storage or the shard fails.
pub async fn give_up(
    node: &Node,
    options: &ScheduleOptions,
    (shard, day): (&str, i64),
    from_device: String,
    is_dry_run: bool,
) -> Result<GivenUp, GiveUpError> {
    let unknown = || GiveUpError::UnknownShard(shard.to_owned());
    let shard = node.shards.named(shard).ok_or_else(unknown)?;
    let question = AskLostChunks(Arc::new(ChunkReader::new(options.clone())));
    let query = v1::FindLostChunks { day, from_device };
    for _ in 0..ATTEMPTS_MAX {
        let asked = (node.shards).ask(shard, &question, query.clone(), Respondent::CurrentReplica);
        let v1::LostChunks { piece, next_device } = asked.await?;
        let mut piece = piece.ok_or_else(|| GiveUpError::NotArchived {
            shard: shard.name.clone(),
            day,
        })?;
        let lost = GivenUp {
            objects: piece.replaced.clone(),
            devices: piece.erased.len(),
            next_device,
        };
        if is_dry_run || lost.objects.is_empty() {
            return Ok(lost);
        }
        let (mut change, has_upload) = (log::ChangeHistory::default(), !piece.upload.is_empty());
        if has_upload {
            // The leader may be writing objects there, which this command makes useless.
            piece.replaced.push(piece.upload.clone());
            change.archived = Some(Box::new(piece));
        } else {
            change.begin_upload = Some(day);
        }
        let reply = shard.propose(log::command::Body::ChangeHistory(change));
        if matches!(reply.await?, Reply::Done) && has_upload {
            tracing::warn!(objects = ?lost.objects, "Gave up lost objects of the archive");
            return Ok(lost);
        }
    }
    Err(GiveUpError::Changing)
}

/// Asks a replica which of some objects of a day are lost.
pub(crate) struct AskLostChunks(pub(crate) Arc<ChunkReader>);

impl Question for AskLostChunks {
    const NAME: &'static str = "archive-lost-chunks";
    const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
    type Query = v1::FindLostChunks;
    type Answer = v1::LostChunks;

    async fn answer(
        &self,
        _shards: &Shards,
        shard: &Shard,
        query: v1::FindLostChunks,
    ) -> Result<v1::LostChunks, String> {
        let v1::FindLostChunks { day, from_device } = query;
        // Read before the rows: the command has no effect if they change after this.
        let upload = {
            let state = shard.replica().ok_or("it has no replica of the shard")?;
            let days = state.history_days();
            if days.archived().all(|(archived, _)| archived != day) {
                return Ok(v1::LostChunks::default());
            }
            days.upload_of(day).unwrap_or_default().to_owned()
        };
        let reader = Arc::clone(&self.0);
        let is_lost = move |path: &str| match reader.read(path) {
            Ok(_) => Ok(false),
            Err(HistoryChunkError::Damaged(_)) => Ok(true),
            Err(outage) => Err(outage.to_string()),
        };
        let find = move |own: ShardRows<'_>| own.lost_chunks((day, &from_device), is_lost);
        let found = history::read_stored(shard, find).await;
        let (piece, next_device) = found.ok_or("its replica does not have the day now")??;
        Ok(v1::LostChunks {
            piece: Some(log::ArchivePiece { upload, ..piece }),
            next_device,
        })
    }
}
