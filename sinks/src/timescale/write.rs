//! The steps of a transaction: cursors, rows and dead letters.

use tokio_postgres::Transaction;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use super::additions::Additions;
use super::corrections::{insert_corrected, lock_alerts};
use super::failure::{Fault, error_text, fault, sink_error};
use super::figures::upsert_figures;
use super::rows::{MESSAGES, POSITIONS, Parameter, SqlRow, Way, changed_type, row};
use crate::dead_letters::DeadLetterBudget;
use crate::json;
use crate::sink::{Content, Cursors, Event, Record, SinkError};

/// Number of rows that are tried singly after a batch was refused.
const SAMPLES: usize = 16;

/// Fails if a column has a type that takes the values of this sink for other ones. `has_messages`:
/// there is a table of messages.
pub(super) async fn check_types(
    work: &Transaction<'_>,
    additions: &Additions,
    has_messages: bool,
) -> Result<(), SinkError> {
    let mut tables = vec![POSITIONS];
    tables.extend(additions.tables());
    tables.extend(has_messages.then_some(MESSAGES));
    match changed_type(work, &tables).await {
        Ok(None) => Ok(()),
        Ok(Some(message)) => Err(SinkError::Blocked(message)),
        Err(error) => Err(sink_error(&error)),
    }
}

/// Moves the cursors from their last known values. Fails if another writer has changed them.
pub(super) async fn move_cursors(
    work: &Transaction<'_>,
    sink: &str,
    from: &Cursors,
    to: &Cursors,
) -> Result<(), SinkError> {
    for (shard, next) in to
        .iter()
        .filter(|(shard, next)| from.get(*shard) != Some(next))
    {
        let offset = |offset: u64| {
            i64::try_from(offset)
                .map_err(|_| SinkError::Blocked(format!("offset {offset} is too large for bigint")))
        };
        let next = offset(*next)?;
        let moved = match from.get(shard) {
            None => {
                let insert = "insert into meridian_cursors (sink, shard, next_offset) values ($1, $2, $3) \
                              on conflict do nothing";
                let values: [Parameter<'_>; 3] = [
                    (&sink, Type::TEXT),
                    (shard, Type::TEXT),
                    (&next, Type::INT8),
                ];
                work.execute_typed(insert, &values).await
            }
            Some(before) => {
                let update = "update meridian_cursors set next_offset = $3, updated = now() \
                              where sink = $1 and shard = $2 and next_offset = $4";
                let before = offset(*before)?;
                let values: [Parameter<'_>; 4] = [
                    (&sink, Type::TEXT),
                    (shard, Type::TEXT),
                    (&next, Type::INT8),
                    (&before, Type::INT8),
                ];
                work.execute_typed(update, &values).await
            }
        };
        if moved.map_err(|error| sink_error(&error))? != 1 {
            return Err(SinkError::Retry(format!(
                "another writer has moved the cursor of {shard}; reading it again"
            )));
        }
    }
    Ok(())
}

/// Inserts the batch. Finds rows that the database rejects by halving the batch, and returns their
/// events with the reason. Skips events for which the database has no table.
pub(super) async fn insert<'a>(
    work: &mut Transaction<'_>,
    batch: &'a [Record],
    mut way: Way,
    additions: &Additions,
    allowance: &DeadLetterBudget,
) -> Result<Vec<(&'a Record, String)>, SinkError> {
    let failed = |error| sink_error(&error);
    let mut dead: Vec<(&Record, String)> = Vec::new();
    let mut rows: Vec<(&Record, SqlRow<'_>)> = Vec::with_capacity(batch.len());
    if additions.has_corrections() {
        // Outside the savepoints, whose rollback would release the lock.
        lock_alerts(work, batch).await.map_err(failed)?;
    }
    for record in batch
        .iter()
        .filter(|record| additions.takes(&record.content))
    {
        match row(&record.content) {
            Ok(row) => rows.push((record, row)),
            Err(reason) => dead.push((record, reason)),
        }
    }
    let mut pieces: Vec<&[(&Record, SqlRow<'_>)]> = vec![&rows];
    while let Some(piece) = pieces.pop() {
        let savepoint = work.transaction().await.map_err(failed)?;
        match insert_piece(&savepoint, piece, way, additions).await {
            Ok(()) => savepoint.commit().await.map_err(failed)?,
            // The row exists already, from a replay or because the cursors were restored from an
            // older copy.
            Err(error)
                if way == Way::Straight && error.code() == Some(&SqlState::UNIQUE_VIOLATION) =>
            {
                savepoint.rollback().await.map_err(failed)?;
                way = Way::Staged;
                pieces.push(piece);
            }
            Err(error) if fault(&error) == Fault::Row => {
                savepoint.rollback().await.map_err(failed)?;
                match piece {
                    [(record, _)] => dead.push((record, error_text(&error))),
                    more => {
                        let is_all = more.len() == rows.len() && more.len() > SAMPLES;
                        if is_all && refuses_samples(work, more, additions).await? {
                            // Without this, finding out the same for each row could take longer
                            // than the time limit of the write.
                            allowance.check(more.len(), 0, &error_text(&error))?;
                        }
                        let (left, right) = more.split_at(more.len() / 2);
                        pieces.extend([right, left]);
                    }
                }
            }
            Err(error) => return Err(failed(error)),
        }
    }
    Ok(dead)
}

/// Whether the database rejects each of some rows that are spread over `rows`. Inserts none.
async fn refuses_samples(
    work: &mut Transaction<'_>,
    rows: &[(&Record, SqlRow<'_>)],
    additions: &Additions,
) -> Result<bool, SinkError> {
    // Devices often report in turn, so rows at equal distances may all belong to one device.
    for (at, chunk) in rows.chunks(rows.len().div_ceil(SAMPLES)).enumerate() {
        let sample = &chunk[at * 7919 % chunk.len()..][..1];
        let savepoint = work.transaction().await;
        let savepoint = savepoint.map_err(|error| sink_error(&error))?;
        let inserted = insert_piece(&savepoint, sample, Way::Staged, additions).await;
        let rolled_back = savepoint.rollback().await;
        rolled_back.map_err(|error| sink_error(&error))?;
        // The caller inserts the row again, and handles other errors.
        if !matches!(inserted, Err(error) if fault(&error) == Fault::Row) {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn insert_piece(
    work: &Transaction<'_>,
    piece: &[(&Record, SqlRow<'_>)],
    way: Way,
    additions: &Additions,
) -> Result<(), tokio_postgres::Error> {
    let (mut positions, mut messages) = (Vec::new(), Vec::new());
    let (mut alerts, mut corrections, mut figures) = (Vec::new(), Vec::new(), Vec::new());
    for (record, row) in piece {
        match &record.content {
            Content::Event(Event::Position(_)) => positions.push(row),
            Content::Event(Event::Alert(alert)) => alerts.push((alert, row)),
            Content::Correction(correction) => corrections.push((correction, row)),
            Content::Figures(sums) => figures.push((sums, row)),
            Content::Message(_) => messages.push(row),
        }
    }
    POSITIONS.insert(work, &positions, way).await?;
    let table = additions.alerts();
    if additions.has_corrections() {
        insert_corrected(work, &table, &alerts, &corrections, way).await?;
    } else {
        let rows: Vec<&SqlRow<'_>> = alerts.iter().map(|(_, row)| *row).collect();
        table.insert(work, &rows, way).await?;
    }
    upsert_figures(work, &figures).await?;
    MESSAGES.insert(work, &messages, way).await
}

/// Stores an event that the tables cannot hold, and logs it.
pub(super) async fn move_to_dead_letters(
    work: &Transaction<'_>,
    sink: &str,
    record: &Record,
    reason: &str,
) -> Result<(), tokio_postgres::Error> {
    tracing::error!(
        sink,
        shard = record.shard,
        offset = record.offset,
        reason,
        "Event does not fit into a row; moved to dead letters"
    );
    store_dead_letter(work, sink, record, reason).await
}

/// Stores an event with the reason why the tables cannot hold it.
pub(super) async fn store_dead_letter(
    work: &Transaction<'_>,
    sink: &str,
    record: &Record,
    reason: &str,
) -> Result<(), tokio_postgres::Error> {
    let mut event = Vec::new();
    json::write_content(&mut event, &record.content);
    let offset = i64::try_from(record.offset).unwrap_or(i64::MAX);
    let insert = "insert into meridian_dead_letters (sink, shard, \"offset\", reason, event) \
                  values ($1, $2, $3, $4, $5) on conflict do nothing";
    work.execute(insert, &[&sink, &record.shard, &offset, &reason, &event])
        .await
        .map(|_| ())
}
