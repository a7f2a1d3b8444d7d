//! Writes alerts and their corrections, so that `alerts` has the newest version of each alert.
//!
//! A device can change its shard, and each shard has its own cursor and maybe its own node. A
//! replay brings old events again. So an alert and its corrections arrive in any order, and the
//! table `corrections` decides: an alert that has a correction is not inserted, and only the newest
//! correction inserts its alert.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::try_join_all;
use meridian_proto::v1::{Alert, Correction};
use tokio_postgres::types::Type;
use tokio_postgres::{Error, Transaction};

use super::rows::{CORRECTIONS, Parameter, SqlRow, SqlTable, SqlValue, Way, alert_row};
use crate::sink::{Content, Event, Record};

/// Key of the advisory lock for the rows of `alerts`: `MERALERT` in ASCII.
const ALERTS_LOCK: i64 = 0x4d45_5241_4c45_5254;

/// The device of an alert, and its `event_id`.
type AlertKey<'a> = (&'a str, &'a str);

/// A correction of one alert, from the table or from the batch.
struct KnownCorrection<'a> {
    shard: String,
    offset: u64,
    received_ms: i64,
    /// Time of the right alert.
    alert_ms: Option<i64>,
    /// Time of the wrong alert.
    before_ms: Option<i64>,
    /// An earlier transaction has applied the correction.
    is_stored: bool,
    /// The correction, if the batch has it.
    arrived: Option<&'a Correction>,
}

/// Waits until no other transaction corrects alerts and, for a batch with corrections, until no
/// other one inserts alerts. Otherwise an alert and its correction could each miss the other's
/// uncommitted row. Batches without corrections do not wait for each other.
pub(super) async fn lock_alerts(work: &Transaction<'_>, batch: &[Record]) -> Result<(), Error> {
    let has = |wanted: fn(&Content) -> bool| batch.iter().any(|record| wanted(&record.content));
    let lock = if has(|content| matches!(content, Content::Correction(_))) {
        "pg_advisory_xact_lock"
    } else if has(|content| matches!(content, Content::Event(Event::Alert(_)))) {
        "pg_advisory_xact_lock_shared"
    } else {
        return Ok(());
    };
    work.batch_execute(&format!("select {lock}({ALERTS_LOCK})"))
        .await
}

/// Inserts alerts into `table`, and applies corrections. Requires [`lock_alerts`].
pub(super) async fn insert_corrected(
    work: &Transaction<'_>,
    table: &SqlTable,
    alerts: &[(&Alert, &SqlRow<'_>)],
    corrections: &[(&Correction, &SqlRow<'_>)],
    way: Way,
) -> Result<(), Error> {
    let keys = alerts.iter().map(|(alert, _)| key_of_alert(alert));
    let keys = keys.chain(corrections.iter().map(|(correction, _)| key_of(correction)));
    let mut known = stored(work, keys.collect()).await?;
    for (correction, _) in corrections {
        add(known.entry(key_of(correction)).or_default(), correction);
    }
    let rows: Vec<&SqlRow<'_>> = corrections.iter().map(|(_, row)| *row).collect();
    CORRECTIONS.insert(work, &rows, way).await?;
    let (mut deletes, mut right) = (Vec::new(), Vec::new());
    for (key, all) in &known {
        if all.iter().all(|correction| correction.arrived.is_none()) {
            continue;
        }
        let newest = newest(all);
        let times = wrong_times(all, newest).into_iter();
        deletes.extend(times.map(|time_ms| delete(work, *key, time_ms)));
        let alert = newest
            .arrived
            .and_then(|correction| correction.alert.as_ref());
        right.extend(alert.map(|alert| alert_row(alert).expect("`row` has checked the alert")));
    }
    // One statement for each row, so that TimescaleDB opens only one chunk and one device.
    // All are sent without a wait for answers.
    try_join_all(deletes).await?;
    let uncorrected = alerts
        .iter()
        .filter(|(alert, _)| !known.contains_key(&key_of_alert(alert)));
    let rows: Vec<&SqlRow<'_>> = uncorrected.map(|(_, row)| *row).chain(&right).collect();
    table.insert(work, &rows, way).await
}

fn key_of_alert(alert: &Alert) -> AlertKey<'_> {
    (&alert.device, &alert.event_id)
}

/// A missed alert has the id of its correction.
fn key_of(correction: &Correction) -> AlertKey<'_> {
    let id = correction.corrects.as_ref().unwrap_or(&correction.event_id);
    (&correction.device, id)
}

/// Reads the corrections of these alerts. Omits alerts that have none.
async fn stored<'a>(
    work: &Transaction<'_>,
    keys: BTreeSet<AlertKey<'a>>,
) -> Result<BTreeMap<AlertKey<'a>, Vec<KnownCorrection<'a>>>, Error> {
    let mut known: BTreeMap<_, Vec<_>> = BTreeMap::new();
    if keys.is_empty() {
        return Ok(known);
    }
    // `offset 0` keeps the planner from reading the whole table instead of its index.
    let select = "select k.number, c.* \
        from unnest($1, $2) with ordinality as k (device, id, number), lateral ( \
        select shard, \"offset\", (extract(epoch from received) * 1000)::bigint, \
            (alert->>'ts')::bigint, (before->>'ts')::bigint \
        from corrections where device = k.device and alert_id = k.id offset 0) as c";
    let (devices, ids): (Vec<&str>, Vec<&str>) = keys.iter().copied().unzip();
    let values: [Parameter<'_>; 2] = [(&devices, Type::TEXT_ARRAY), (&ids, Type::TEXT_ARRAY)];
    for row in work.query_typed(select, &values).await? {
        let at = usize::try_from(row.try_get::<_, i64>(0)? - 1).expect("numbers begin with 1");
        known
            .entry((devices[at], ids[at]))
            .or_default()
            .push(KnownCorrection {
                shard: row.try_get(1)?,
                offset: row.try_get::<_, i64>(2)?.cast_unsigned(),
                received_ms: row.try_get(3)?,
                alert_ms: row.try_get(4)?,
                before_ms: row.try_get(5)?,
                is_stored: true,
                arrived: None,
            });
    }
    Ok(known)
}

/// Adds a correction of the batch to the known ones of its alert.
fn add<'a>(known: &mut Vec<KnownCorrection<'a>>, correction: &'a Correction) {
    let place = (&correction.shard, correction.offset);
    match known
        .iter_mut()
        .find(|known| (&known.shard, known.offset) == place)
    {
        Some(same) => same.arrived = Some(correction),
        None => known.push(KnownCorrection {
            shard: correction.shard.clone(),
            offset: correction.offset,
            received_ms: correction.received_ts_ms,
            alert_ms: correction.alert.as_ref().map(|alert| alert.ts_ms),
            before_ms: correction.before.as_ref().map(|alert| alert.ts_ms),
            is_stored: false,
            arrived: Some(correction),
        }),
    }
}

/// Returns the correction that holds. The log orders those of one shard, and their time orders
/// those of different shards.
fn newest<'k, 'a>(all: &'k [KnownCorrection<'a>]) -> &'k KnownCorrection<'a> {
    let is_last_of_shard = |one: &&KnownCorrection<'_>| {
        all.iter()
            .all(|other| other.shard != one.shard || other.offset <= one.offset)
    };
    let last = all.iter().filter(is_last_of_shard);
    let newest = last.max_by_key(|one| (one.received_ms, &one.shard));
    newest.expect("an alert is known by a correction")
}

/// Returns the times at which `alerts` may have an outdated row of the alert.
fn wrong_times(all: &[KnownCorrection<'_>], newest: &KnownCorrection<'_>) -> BTreeSet<i64> {
    let mut times = BTreeSet::new();
    for correction in all {
        times.extend(correction.before_ms);
        // A correction that has not arrived yet may lie between the row and the newest one.
        if correction.is_stored || correction.before_ms.is_some() {
            times.extend(correction.alert_ms);
        }
    }
    if let (true, Some(right_ms)) = (newest.is_stored, newest.alert_ms) {
        times.remove(&right_ms);
    }
    times
}

/// Deletes one row. An update of its time could not move it to another chunk of a hypertable.
async fn delete(work: &Transaction<'_>, key: AlertKey<'_>, time_ms: i64) -> Result<(), Error> {
    let time = SqlValue::time(time_ms);
    let values: [Parameter<'_>; 3] = [
        (&key.0, Type::TEXT),
        (&time, Type::TIMESTAMPTZ),
        (&key.1, Type::TEXT),
    ];
    let delete = "delete from alerts where device = $1 and time = $2 and event_id = $3";
    work.execute_typed(delete, &values).await.map(|_| ())
}
