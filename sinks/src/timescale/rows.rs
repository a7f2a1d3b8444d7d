//! Writes events as rows with binary COPY: directly into their table, or through a staging table if
//! some rows may already exist.

use std::error::Error;

use bytes::{BufMut as _, BytesMut};
use meridian_events::columns::{Column, ColumnType, ColumnValue};
use meridian_events::tables::{
    ALERT_ROWS, CORRECTION_ROWS, FIGURES_ROWS, MESSAGE_ROWS, POSITION_ROWS,
};
use meridian_proto::v1::Alert;
use serde_json::value::RawValue;
use tokio_postgres::binary_copy::BinaryCopyInWriter;
use tokio_postgres::types::{IsNull, ToSql, Type, to_sql_checked};
use tokio_postgres::{SimpleQueryMessage, Transaction};

use crate::json;
use crate::sink::{Content, Event};

/// Values in the order of the table's columns.
pub(super) type SqlRow<'a> = Vec<Option<SqlValue<'a>>>;

/// A value of a statement, with its type. The database need not be asked for the type first.
pub(super) type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

/// 2000-01-01T00:00:00Z, from which PostgreSQL counts, in epoch milliseconds.
const EPOCH_MS: i64 = 946_684_800_000;
/// The first byte of a `jsonb` in the binary format.
const JSONB_VERSION: u8 = 1;

/// The way in which rows are inserted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    /// Directly. No row may exist yet.
    Straight,
    /// Through a staging table. Existing rows stay unchanged. Costs about twice as much.
    Staged,
}

/// A table, and the columns that the sink writes. Further values of a row are omitted.
pub(super) struct SqlTable {
    pub(super) name: &'static str,
    columns: fn() -> &'static [Column],
    /// The columns of the unique key that the sink creates, in the order of the alphabet.
    key: &'static str,
}

const EVENT_KEY: &str = "device,event_id,time";

pub(super) const POSITIONS: SqlTable = SqlTable {
    name: "positions",
    columns: || POSITION_ROWS.columns(),
    key: EVENT_KEY,
};

pub(super) const ALERTS: SqlTable = SqlTable {
    name: "alerts",
    columns: || ALERT_ROWS.columns(),
    key: EVENT_KEY,
};

/// `alerts` as the first migration creates it.
pub(super) const FIRST_ALERTS: SqlTable = SqlTable {
    name: "alerts",
    columns: || &ALERT_ROWS.columns()[..20],
    key: EVENT_KEY,
};

pub(super) const CORRECTIONS: SqlTable = SqlTable {
    name: "corrections",
    columns: || CORRECTION_ROWS.columns(),
    key: "alert_id,device,event_id",
};

pub(super) const FIGURES: SqlTable = SqlTable {
    name: "figures",
    columns: || FIGURES_ROWS.columns(),
    // `upsert_figures` writes these rows, and names their keys itself.
    key: "",
};

pub(super) const MESSAGES: SqlTable = SqlTable {
    name: "meridian_messages",
    columns: || MESSAGE_ROWS.columns(),
    key: "event_id,time,topic",
};

pub(super) fn sql_type(column: &Column) -> Type {
    match column.kind {
        ColumnType::Text => Type::TEXT,
        ColumnType::Texts => Type::TEXT_ARRAY,
        ColumnType::Count | ColumnType::Integer => Type::INT8,
        ColumnType::Time => Type::TIMESTAMPTZ,
        ColumnType::Number => Type::FLOAT8,
        ColumnType::Boolean => Type::BOOL,
        ColumnType::Bytes | ColumnType::Payload => Type::BYTEA,
        ColumnType::Json
        | ColumnType::Properties
        | ColumnType::Fix
        | ColumnType::Fence
        | ColumnType::Vehicle
        | ColumnType::Alert => Type::JSONB,
    }
}

impl SqlTable {
    pub(super) fn columns(&self) -> &'static [Column] {
        (self.columns)()
    }

    /// Inserts rows.
    ///
    /// # Errors
    /// Database errors. With [`Way::Straight`], a unique violation if a row already exists.
    pub(super) async fn insert(
        &self,
        work: &Transaction<'_>,
        rows: &[&SqlRow<'_>],
        way: Way,
    ) -> Result<(), tokio_postgres::Error> {
        if rows.is_empty() {
            return Ok(());
        }
        let name = self.name;
        let quoted = |column: &Column| format!("\"{}\"", column.name);
        let columns: Vec<String> = self.columns().iter().map(quoted).collect();
        let columns = columns.join(", ");
        if way == Way::Straight {
            return self.copy(work, name, &columns, rows).await;
        }
        let staging = format!("meridian_staged_{name}");
        // Without the user's own columns, which may need their defaults.
        let create = format!(
            "create temporary table if not exists {staging} on commit drop \
             as select {columns} from {name} with no data"
        );
        work.batch_execute(&create).await?;
        self.copy(work, &staging, &columns, rows).await?;
        let target = self.conflict_target(work).await?;
        let insert = format!(
            "insert into {name} ({columns}) select {columns} from {staging} \
             on conflict {target} do nothing"
        );
        work.batch_execute(&insert).await?;
        work.batch_execute(&format!("delete from {staging}")).await
    }

    /// The sink's key, if the table also has a unique index of the user. Without a conflict target,
    /// that index would drop new rows silently. Empty otherwise, because a target needs that key,
    /// and makes the database apply its policies for `select`.
    async fn conflict_target(
        &self,
        work: &Transaction<'_>,
    ) -> Result<String, tokio_postgres::Error> {
        // The user's index may be on a partition only. Unlike `pg_partition_tree`,
        // `pg_partition_root` locks no partition.
        let select = "select from pg_index own where indrelid = $1::regclass \
            and exists (select from pg_index where (indisunique or indisexclusion) \
                and own.indrelid in (indrelid, pg_partition_root(indrelid)::oid) \
                and indexrelid <> own.indexrelid \
                and pg_partition_root(indexrelid)::oid is distinct from own.indexrelid) \
            and indisunique and indisvalid and indimmediate and indpred is null \
            and indexprs is null and indnatts = indnkeyatts \
            and $2 = (select string_agg(attname, ',' order by attname) from pg_attribute \
                where attrelid = indrelid and attnum = any (indkey))";
        let values: [Parameter<'_>; 2] = [(&self.name, Type::TEXT), (&self.key, Type::TEXT)];
        let needs_key = !work.query_typed(select, &values).await?.is_empty();
        Ok(match needs_key {
            true => format!("({})", self.key),
            false => String::new(),
        })
    }

    async fn copy(
        &self,
        work: &Transaction<'_>,
        into: &str,
        columns: &str,
        rows: &[&SqlRow<'_>],
    ) -> Result<(), tokio_postgres::Error> {
        let copy = format!("copy {into} ({columns}) from stdin (format binary)");
        let types: Vec<Type> = self.columns().iter().map(sql_type).collect();
        let writer = BinaryCopyInWriter::new(work.copy_in(&copy).await?, &types);
        let mut writer = std::pin::pin!(writer);
        for row in rows {
            writer.as_mut().write_raw(&row[..types.len()]).await?;
        }
        writer.finish().await.map(|_| ())
    }
}

/// Returns the first column of these tables whose type takes the binary values of this sink for
/// other values, as a message with the statement that changes it back.
///
/// A `bigint` has the size of a `double precision`, so the database would store wrong numbers
/// without an error. A `text` accepts some bytes, and refuses others as if they were wrong.
pub(super) async fn changed_type(
    work: &Transaction<'_>,
    tables: &[SqlTable],
) -> Result<Option<String>, tokio_postgres::Error> {
    let (mut names, mut expected) = (Vec::new(), Vec::new());
    for SqlTable { name, columns, .. } in tables {
        let name = format!("'{name}'::regclass");
        let is_text = |column: &Column| matches!(column.kind, ColumnType::Text | ColumnType::Texts);
        for column in columns().iter().filter(|column| !is_text(column)) {
            let (column, of) = (column.name, sql_type(column));
            expected.push(format!("({name}, '{column}', '{of}'::regtype)"));
        }
        names.push(name);
    }
    // One statement for all tables, because each batch runs it. A timestamp without time zone takes
    // the same binary value, in UTC.
    let changed = format!(
        "select format('the column %I of %s has the type %s: run alter table %s alter %I type %s', \
         attname, relation, format_type(atttypid, atttypmod), relation, attname, wanted) \
         from (values {}) as expected (relation, name, wanted) \
         join pg_attribute on attrelid = relation and attname = name \
         where attrelid in ({}) and atttypid <> wanted \
         and (atttypid, wanted) <> ('timestamp'::regtype, 'timestamptz'::regtype) \
         and (select typtype from pg_type where pg_type.oid = atttypid) = 'b' limit 1",
        expected.join(", "),
        names.join(", ")
    );
    let rows = work.simple_query(&changed).await?;
    Ok(rows.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    }))
}

/// # Errors
/// The reason why the event or the message can never be stored as a row.
pub(super) fn row(content: &Content) -> Result<SqlRow<'_>, String> {
    match content {
        Content::Event(Event::Position(position)) if position.position.is_none() => {
            Err("the position has no coordinates".into())
        }
        Content::Event(Event::Position(position)) => {
            checked(&POSITIONS, POSITION_ROWS.row(position))
        }
        Content::Event(Event::Alert(alert)) => alert_row(alert),
        Content::Message(message) => checked(&MESSAGES, MESSAGE_ROWS.row(message)),
        Content::Correction(correction) => {
            correction.alert.as_ref().map(alert_row).transpose()?;
            checked(&CORRECTIONS, CORRECTION_ROWS.row(correction))
        }
        Content::Figures(figures) if figures.device.is_some() == figures.fence_id.is_some() => {
            Err("the figures must name either a device or a fence".into())
        }
        Content::Figures(figures) => checked(&FIGURES, FIGURES_ROWS.row(figures)),
    }
}

/// # Errors
/// Those of [`row`].
pub(super) fn alert_row(alert: &Alert) -> Result<SqlRow<'_>, String> {
    checked(&ALERTS, ALERT_ROWS.row(alert))
}

fn checked<'a>(
    table: &SqlTable,
    values: Vec<Option<ColumnValue<'a>>>,
) -> Result<SqlRow<'a>, String> {
    let cells = table.columns().iter().zip(values);
    let cell = |(column, value): (&Column, _)| match value {
        // The type text cannot hold this character. The column `payload` has the bytes.
        Some(ColumnValue::Text(text)) if column.name == "payload_text" && text.contains('\0') => {
            Ok(None)
        }
        Some(value) => SqlValue::new(column.name, value).map(Some),
        None => Ok(None),
    };
    cells.map(cell).collect()
}

/// A value that fits the type of its column. A time is in microseconds since [`EPOCH_MS`].
#[derive(Debug)]
pub(super) struct SqlValue<'a>(ColumnValue<'a>);

impl<'a> SqlValue<'a> {
    /// Returns a time; `None` if no row can have it.
    pub(super) fn time(epoch_ms: i64) -> Option<Self> {
        Self::new("time", ColumnValue::Time(epoch_ms)).ok()
    }

    fn new(name: &str, value: ColumnValue<'a>) -> Result<Self, String> {
        let checked = match value {
            ColumnValue::Count(count) if i64::try_from(count).is_err() => {
                Err(format!("{name} {count} is too large for bigint"))
            }
            ColumnValue::Time(epoch_ms) => epoch_ms
                .checked_sub(EPOCH_MS)
                .and_then(|ms| ms.checked_mul(1000))
                .map(ColumnValue::Time)
                .ok_or_else(|| format!("the time {epoch_ms} ms is out of range for timestamptz")),
            ColumnValue::Json(json) => serde_json::from_str::<&RawValue>(json)
                .map(|_| value)
                .map_err(|error| format!("{name}: {error}")),
            _ => Ok(value),
        };
        checked.map(SqlValue)
    }
}

impl ToSql for SqlValue<'_> {
    fn to_sql(
        &self,
        of: &Type,
        out: &mut BytesMut,
    ) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        if *of == Type::JSONB {
            out.put_u8(JSONB_VERSION);
        }
        match self.0 {
            ColumnValue::Text(text) | ColumnValue::Json(text) => out.put_slice(text.as_bytes()),
            ColumnValue::Texts(texts) => return texts.to_sql(of, out),
            ColumnValue::Count(count) => out.put_u64(count),
            ColumnValue::Integer(number) | ColumnValue::Time(number) => out.put_i64(number),
            ColumnValue::Number(number) => out.put_f64(number),
            ColumnValue::Boolean(is_set) => out.put_u8(is_set.into()),
            ColumnValue::Bytes(bytes) | ColumnValue::Payload(bytes) => out.put_slice(bytes),
            ColumnValue::Alert(alert) => {
                // `alerts` has no attributes either, and `jsonb` refuses some that devices send.
                let mut alert = alert.clone();
                for fix in alert.position.iter_mut().chain(&mut alert.previous) {
                    fix.attrs_json = None;
                }
                out.put_slice(&json::of_value(ColumnValue::Alert(&alert)));
            }
            ColumnValue::Properties(_)
            | ColumnValue::Fix(_)
            | ColumnValue::Fence(_)
            | ColumnValue::Vehicle(_) => {
                out.put_slice(&json::of_value(self.0));
            }
        }
        Ok(IsNull::No)
    }

    /// The value and [`sql_type`] both follow from the column.
    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}
