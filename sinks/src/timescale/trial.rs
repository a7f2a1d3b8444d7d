//! The test of the sink by an operator: writes what the sink writes, and rolls it back. So it finds
//! missing rights and partitions, and new columns that need a value.

use meridian_proto::sink::v1::Message;
use meridian_proto::v1::{Alert, Correction, EnrichedPosition, Figures, Position};
use tokio_postgres::Transaction;

use super::TimescaleOptions;
use super::additions::Additions;
use super::failure::sink_error;
use super::rows::Way;
use super::schema::create_messages;
use super::write::{check_types, insert, move_cursors, store_dead_letter};
use crate::clock::now_ms;
use crate::dead_letters::DeadLetterBudget;
use crate::sink::{Content, Cursors, Event, Record, SinkError};

/// Device, region and shard of the rows. No shard has a name with a space.
const TEST: &str = "meridian sink test";

/// Writes cursors, rows and dead letters. Returns the reason if the database rejects a row for its
/// values: it may accept those of real devices.
pub(super) async fn try_writes(
    work: &mut Transaction<'_>,
    options: &TimescaleOptions,
    additions: &Additions,
) -> Result<Option<String>, SinkError> {
    let mut records = vec![
        position(),
        record(Content::Event(Event::Alert(alert()))),
        correction(),
        figures(),
    ];
    if options.takes_messages {
        let created = create_messages(work).await;
        created.map_err(|error| sink_error(&error))?;
        records.push(message());
    }
    check_types(work, additions, options.takes_messages).await?;
    let cursors = |next| Cursors::from([(TEST.to_owned(), next)]);
    move_cursors(work, &options.sink, &Cursors::new(), &cursors(1)).await?;
    move_cursors(work, &options.sink, &cursors(1), &cursors(2)).await?;
    let mut rejected = None;
    for way in [Way::Straight, Way::Staged] {
        let dead = insert(
            work,
            &records,
            way,
            additions,
            &DeadLetterBudget::new(u64::MAX),
        )
        .await?;
        rejected = rejected.or(dead.into_iter().next().map(|(_, reason)| reason));
    }
    let stored = store_dead_letter(work, &options.sink, &records[0], TEST).await;
    stored.map_err(|error| sink_error(&error))?;
    Ok(rejected)
}

fn record(content: Content) -> Record {
    Record {
        shard: TEST.to_owned(),
        offset: 0,
        at_ms: now_ms(),
        content,
    }
}

fn position() -> Record {
    let fix = Position {
        ts_ms: now_ms(),
        ..Position::default()
    };
    record(Content::Event(Event::Position(EnrichedPosition {
        position: Some(fix),
        event_id: TEST.to_owned(),
        device: TEST.to_owned(),
        region: TEST.to_owned(),
        shard: TEST.to_owned(),
        received_ts_ms: now_ms(),
        ..EnrichedPosition::default()
    })))
}

fn alert() -> Alert {
    Alert {
        event_id: TEST.to_owned(),
        r#type: "alarm".to_owned(),
        ts_ms: now_ms(),
        device: TEST.to_owned(),
        region: TEST.to_owned(),
        shard: TEST.to_owned(),
        received_ts_ms: now_ms(),
        ..Alert::default()
    }
}

/// Corrects another alert than that of [`alert`], which would not be inserted otherwise.
fn correction() -> Record {
    let event_id = format!("{TEST} 2");
    let alert = Alert {
        event_id: event_id.clone(),
        ..alert()
    };
    record(Content::Correction(Correction {
        event_id: TEST.to_owned(),
        device: TEST.to_owned(),
        region: TEST.to_owned(),
        shard: TEST.to_owned(),
        offset: 0,
        received_ts_ms: now_ms(),
        corrects: Some(event_id),
        alert: Some(alert.clone()),
        before: Some(alert),
    }))
}

fn figures() -> Record {
    record(Content::Figures(Figures {
        device: Some(TEST.to_owned()),
        region: TEST.to_owned(),
        shard: TEST.to_owned(),
        starts_ms: now_ms(),
        ends_ms: now_ms(),
        ..Figures::default()
    }))
}

fn message() -> Record {
    record(Content::Message(Message {
        event_id: TEST.to_owned(),
        topic: TEST.to_owned(),
        shard: TEST.to_owned(),
        received_ts_ms: now_ms(),
        ..Message::default()
    }))
}
