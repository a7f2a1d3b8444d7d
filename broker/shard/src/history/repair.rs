//! Makes the results of a device right after late positions.
//!
//! `late positions ─► **repair**, on the leader ─► log ─► corrections`. The track is judged again
//! from the last checkpoint before the late positions, until a later checkpoint has the same state
//! as before, or up to the newest position. The alerts of that piece replace the stored ones.

use prost::Message as _;

use super::block::{self, POINTS_MAX};
use super::corrections::{self, cause_of, is_correctable};
use super::days::{deletion, new_row};
use super::keys::{self, hour_of};
use super::point::TrackPoint;
use super::reader::{HistoryReader, ShardRows, TrackReader};
use super::replay::TrackReplay;
use super::track::{self, STEP_MS_MAX};
use crate::fence_versions::FencesByTime;
use crate::log;

/// A repair ends at the next checkpoint when it has so many points, alerts or bytes of attributes.
/// The next one goes on there.
const JUDGED_MAX: usize = 5_000;
const ALERTS_MAX: usize = 1_000;
const ATTRS_BYTES_MAX: usize = 1 << 20;
/// A repair is given up when it has read so many points without reaching a checkpoint.
const READ_MAX: usize = 250_000;
/// No larger command is proposed. Only a single hour can be so large.
const COMMAND_BYTES_MAX: usize = 16 << 20;

const NO_CHECKPOINT: &str = "its state before them is not known";
const TOO_LONG: &str = "too many positions lie between two hourly reports";

/// The command for the late positions of a device.
#[derive(Debug)]
pub enum RepairOutcome {
    /// It has their results.
    Judged(log::Repair),
    /// It only ends their wait, for this reason. They stay in the track, and correct nothing.
    Abandoned(log::Repair, &'static str),
}

/// Where the replay has ended.
#[derive(Debug, Clone, Copy)]
enum PieceEnd {
    /// At the checkpoint of this time, behind which nothing changes.
    Unchanged(i64),
    /// At the checkpoint of this time, because the command is full.
    Cut(i64),
    /// At the newest position.
    Newest,
}

/// The piece of a track that was judged again.
struct TrackPiece {
    /// The points of each hour, as they were.
    before: Vec<Vec<TrackPoint>>,
    /// The same points, as they are now.
    points: Vec<TrackPoint>,
    /// Time of the last accepted point whose results the late ones cannot change.
    unchanged_until_ms: i64,
    end: PieceEnd,
}

impl<'a> HistoryReader<'a> {
    /// The repair of a device of the shard `own`; `None` if none is due.
    #[must_use]
    pub fn repair(
        &self,
        (own, device): (ShardRows<'a>, &'a str),
        (settings, fences): (&log::Settings, &mut FencesByTime),
        now_ms: i64,
    ) -> Option<RepairOutcome> {
        let (read_state, record) = own.device(device)?;
        let mut track = track::from_notes(&record.notes);
        let (late, received) = (track.late.take()?, track.late_received.take());
        let mut repair = log::Repair {
            device: device.to_owned(),
            read_state: read_state.into(),
            fences_revision: fences.revision(),
            track: Some(track.clone()),
            ..Default::default()
        };
        let abandoned = repair.clone();
        let past = self.with_rows_of(&track, own.name).of_device(device);
        let Some((start, from_ms)) = start_of(&past, late.first_ms) else {
            return Some(RepairOutcome::Abandoned(abandoned, NO_CHECKPOINT));
        };
        let mut replay = TrackReplay::new(device, &start, (settings, fences), now_ms);
        let Some(piece) = judge(&past, &mut replay, from_ms, late) else {
            return Some(RepairOutcome::Abandoned(abandoned, TOO_LONG));
        };
        let until = match piece.end {
            PieceEnd::Unchanged(ts_ms) => (ts_ms, false),
            PieceEnd::Cut(ts_ms) => {
                track::include(&mut track.late, ts_ms + 1);
                track::include(&mut track.late, late.last_ms.max(ts_ms + 1));
                track.late_received = received;
                (ts_ms, false)
            }
            PieceEnd::Newest => {
                // Unless the clock has raised alerts about the silence, they are still news.
                let silent_until_ms = track.assumed.map_or(i64::MIN, |_| now_ms);
                replay.change_fences(repair.fences_revision, silent_until_ms);
                replay.pass_time(silent_until_ms);
                (track.way, track.last) = (Some(replay.way), replay.last);
                track.checkpoint_hour = replay.checkpoint_hour;
                repair.state = Some(replay.state().into());
                (i64::MAX, true)
            }
        };
        let after = (piece.unchanged_until_ms, false);
        let is_in_piece = |alert: &_| after < cause_of(alert) && cause_of(alert) <= until;
        let mut sent = past.alerts_since(after.0, i64::MAX);
        sent.retain(|alert| is_correctable(alert) && is_in_piece(alert));
        replay.alerts.retain(is_in_piece);
        repair.corrections = corrections::between(sent, std::mem::take(&mut replay.alerts));
        repair.rows = block_rows((own, device), &piece, &mut track, record.moves);
        repair.rows.extend(checkpoint_rows(
            &past,
            (&replay, &start),
            &piece,
            record.moves,
        ));
        if !repair.rows.is_empty() || !repair.corrections.is_empty() {
            let from_ms = after.0.max(late.first_ms - STEP_MS_MAX);
            let period_ms = settings.history?.period_ms;
            reopen(&mut track, &piece, from_ms, period_ms, now_ms);
        }
        repair.track = Some(track);
        Some(match repair.encoded_len() <= COMMAND_BYTES_MAX {
            true => RepairOutcome::Judged(repair),
            false => RepairOutcome::Abandoned(abandoned, TOO_LONG),
        })
    }
}

/// The checkpoint at which the repair of late positions from `late_ms` on begins, and the time of
/// the first point to judge. Positions before the oldest checkpoint correct nothing, unless the
/// device had none before that one.
fn start_of(past: &TrackReader<'_>, late_ms: i64) -> Option<(log::Checkpoint, i64)> {
    let before = past.find_checkpoint(0..=late_ms - 1, true);
    let found = before.or_else(|| past.find_checkpoint(late_ms..=i64::MAX, false))?;
    if found.is_first && found.ts_ms >= late_ms {
        let nothing = log::Checkpoint {
            fences_revision: found.fences_revision,
            ..Default::default()
        };
        return Some((nothing, late_ms));
    }
    let from_ms = found.ts_ms + 1;
    Some((found, from_ms))
}

/// `None` if the piece is too long.
fn judge(
    past: &TrackReader<'_>,
    replay: &mut TrackReplay<'_>,
    from_ms: i64,
    late: log::TimeSpan,
) -> Option<TrackPiece> {
    let (mut before, mut points) = (Vec::new(), Vec::new());
    let (mut unchanged_until_ms, mut end) = (None, None);
    let mut attrs_bytes = 0;
    past.whole_hours(from_ms..=i64::MAX, false, &mut |hour| {
        for point in &hour {
            attrs_bytes += point.fix.attrs.as_ref().map_or(0, String::len);
            points.push(point.clone());
            if point.fix.ts_ms < from_ms || end.is_some() {
                continue;
            }
            if point.fix.ts_ms >= late.first_ms {
                unchanged_until_ms.get_or_insert_with(|| replay.settled_ms());
            }
            let known = replay.checkpoints.len();
            replay.judge_last(&mut points);
            let is_full = points.len() >= JUDGED_MAX
                || replay.alerts.len() >= ALERTS_MAX
                || attrs_bytes >= ATTRS_BYTES_MAX;
            end = replay.checkpoints[known..].last().and_then(|new| {
                if new.ts_ms > late.last_ms && is_stored(past, new) {
                    return Some(PieceEnd::Unchanged(new.ts_ms));
                }
                (is_full && new.ts_ms >= late.first_ms).then_some(PieceEnd::Cut(new.ts_ms))
            });
        }
        before.push(hour);
        end.is_none() && points.len() <= READ_MAX
    });
    (points.len() <= READ_MAX).then(|| TrackPiece {
        before,
        points,
        unchanged_until_ms: unchanged_until_ms.unwrap_or_else(|| replay.settled_ms()),
        end: end.unwrap_or(PieceEnd::Newest),
    })
}

fn is_stored(past: &TrackReader<'_>, checkpoint: &log::Checkpoint) -> bool {
    let stored = past.checkpoint(hour_of(checkpoint.ts_ms));
    stored.is_some_and(|stored| log::Checkpoint { moves: 0, ..stored } == *checkpoint)
}

/// The rows of the checkpoints behind `start` that have changed.
fn checkpoint_rows(
    past: &TrackReader<'_>,
    (replay, start): (&TrackReplay<'_>, &log::Checkpoint),
    piece: &TrackPiece,
    moves: u64,
) -> Vec<log::HistoryRow> {
    let start_hour = (!start.state.is_empty()).then(|| hour_of(start.ts_ms));
    let hours = piece
        .before
        .iter()
        .map(|points| hour_of(points[0].fix.ts_ms));
    let ended = match piece.end {
        PieceEnd::Unchanged(ts_ms) | PieceEnd::Cut(ts_ms) => hour_of(ts_ms),
        PieceEnd::Newest => i64::MAX,
    };
    let judged = hours.filter(|hour| *hour <= ended && Some(*hour) != start_hour);
    judged
        .filter_map(|hour| checkpoint_row(past, replay, hour, moves))
        .collect()
}

/// The row of the checkpoint of an hour, if it has changed.
fn checkpoint_row(
    past: &TrackReader<'_>,
    replay: &TrackReplay<'_>,
    hour: i64,
    moves: u64,
) -> Option<log::HistoryRow> {
    let new = replay
        .checkpoints
        .iter()
        .find(|new| hour_of(new.ts_ms) == hour);
    let stored = past.checkpoint(hour);
    if new.map_or(stored.is_none(), |new| is_stored(past, new)) {
        return None;
    }
    let key = keys::of_hour(keys::CHECKPOINT, past.device, hour);
    let new = log::Checkpoint {
        moves,
        ..new.cloned().unwrap_or_default()
    };
    Some(log::HistoryRow {
        replaced_bytes: stored.map_or(0, |stored| (key.len() + stored.encoded_len()) as u64),
        ..new_row(key, new.encode_to_vec())
    })
}

/// Replaces the blocks of each hour that has changed.
fn block_rows(
    (own, device): (ShardRows<'_>, &str),
    piece: &TrackPiece,
    track: &mut log::DeviceTrack,
    moves: u64,
) -> Vec<log::HistoryRow> {
    let (mut rows, mut rest) = (Vec::new(), &piece.points[..]);
    for before in &piece.before {
        let points;
        (points, rest) = rest.split_at(before.len());
        if points == before {
            continue;
        }
        let hour = hour_of(points[0].fix.ts_ms);
        if hour == track.hour {
            (track.reported, track.held) = (None, None);
        }
        track.waiting.retain(|waiting| waiting.hour != hour);
        for (kind, is_lasting) in [(keys::LASTING, true), (keys::HELD, false)] {
            let prefix = keys::of_hour(kind, device, hour);
            own.scan(&prefix, |key, value| rows.push(deletion(key, value)));
            let of_kind = points
                .iter()
                .filter(|point| point.is_lasting() == is_lasting);
            for run in of_kind.cloned().collect::<Vec<_>>().chunks(POINTS_MAX) {
                let key = keys::of_block(kind, device, hour, track.next_block);
                track.next_block += 1;
                rows.push(new_row(key, block::encode(run, moves)));
            }
        }
    }
    rows
}

/// Has the figures calculated again from a time on.
fn reopen(
    track: &mut log::DeviceTrack,
    piece: &TrackPiece,
    from_ms: i64,
    period_ms: i64,
    now_ms: i64,
) {
    track::reopen(track, from_ms, period_ms, now_ms);
    let last_hour = track.last.map(|last| hour_of(last.ts_ms));
    let mut before = None;
    for point in piece.points.iter().filter(|point| point.role.is_accepted()) {
        let extent = track::extent_of(point.place());
        track::cover(&mut track.open_extent, extent);
        if Some(hour_of(point.fix.ts_ms)) == last_hour {
            track::cover(&mut track.hour_extent, before.unwrap_or(extent));
            track::cover(&mut track.hour_extent, extent);
        }
        before = Some(extent);
    }
}
