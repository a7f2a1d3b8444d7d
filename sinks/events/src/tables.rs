//! Flat tables of events: the columns that each destination has, in its order and with its names.
//!
//! An entry is the name of a column, or `name=column` if the destination has another name for it.
//! A member of an object is `object_member`, and a hyphen matches an underscore. Users depend on
//! these names, so a table only grows, at its end.

use std::borrow::Cow;
use std::marker::PhantomData;
use std::sync::LazyLock;

use meridian_proto::sink::v1::Message;
use meridian_proto::v1::{Alert, Correction, EnrichedPosition, Figures};

use crate::columns::{Column, ColumnPresence, ColumnType, ColumnValue, Columns};
use crate::json;
use crate::payload::Payload;

/// Positions in PostgreSQL and Parquet.
pub static POSITION_ROWS: LazyLock<EventTable<EnrichedPosition>> = LazyLock::new(|| {
    EventTable::new(
        "time=ts device region lat lon speed_mps course_deg accuracy_m alt_m battery_pct ignition
         odometer_m alarm attrs distance_m speed_calc_mps odometer_calc_m fences suppressed late
         received=received_ts event_id shard offset",
    )
});

/// Alerts in PostgreSQL and Parquet.
pub static ALERT_ROWS: LazyLock<EventTable<Alert>> = LazyLock::new(|| {
    EventTable::new(
        "time=ts device region type fence_id fence_name fence_rev lat=position_lat lon=position_lon
         previous_time=previous_ts previous_lat previous_lon dwell_ms limit_mps value_mps reason
         received=received_ts event_id shard offset trip_started_ts trip_m vehicle_name
         vehicle_plate vehicle_group vehicle_driver",
    )
});

/// Corrections in PostgreSQL and Parquet.
pub static CORRECTION_ROWS: LazyLock<EventTable<Correction>> = LazyLock::new(|| {
    EventTable::new(
        "received=received_ts device region corrects alert before event_id shard offset",
    )
});

/// Figures in PostgreSQL and Parquet.
pub static FIGURES_ROWS: LazyLock<EventTable<Figures>> = LazyLock::new(|| {
    EventTable::new(
        "starts ends region shard device fence_id distance_m moving_s stopped_s speed_max_mps
         entries exits stay_s devices heard_until revision",
    )
});

/// Messages in PostgreSQL and Parquet.
pub static MESSAGE_ROWS: LazyLock<EventTable<Message>> = LazyLock::new(|| {
    EventTable::new(
        "time=received_ts topic region device client_id username payload payload_json payload_text
         content_type payload_is_utf8 message_expiry_s response_topic correlation_data
         user_properties qos retain event_id shard offset",
    )
});

/// The hash of a device in Redis.
pub static POSITION_HASH: LazyLock<EventTable<EnrichedPosition>> = LazyLock::new(|| {
    EventTable::new(
        "event_id device region shard offset ts received_ts fences lat lon odometer_calc_m speed_mps
         course_deg accuracy_m alt_m battery_pct odometer_m distance_m speed_calc_mps ignition alarm
         attrs",
    )
});

/// The hash of a topic in Redis.
pub static MESSAGE_HASH: LazyLock<EventTable<Message>> = LazyLock::new(|| {
    EventTable::new(
        "payload qos retain offset received_ts event_id topic shard region device client_id username
         content_type response_topic message_expiry_s payload_is_utf8 user_properties
         correlation_data",
    )
});

/// The headers of a message in Kafka, without its user properties.
pub static MESSAGE_HEADERS: LazyLock<EventTable<Message>> = LazyLock::new(|| {
    EventTable::new(
        "event-id topic shard offset qos retain region device client-id username content-type
         response-topic message-expiry-s payload-is-utf8 correlation-data",
    )
});

/// The forms of a payload in a table, with the end of their names.
const PAYLOAD_FORMS: [(&str, ColumnType); 3] = [
    ("", ColumnType::Bytes),
    ("_json", ColumnType::Json),
    ("_text", ColumnType::Text),
];

/// A choice of the columns of `T`. No column of a table is a fix, a fence, a vehicle or a payload.
pub struct EventTable<T> {
    columns: Vec<Column>,
    /// For each column of `T` and each of its parts, the index in `columns`, if it was chosen.
    indexes: Vec<Vec<Option<usize>>>,
    event: PhantomData<fn(&T)>,
}

impl<T: Columns> EventTable<T> {
    fn new(entries: &'static str) -> Self {
        let parts: Vec<Vec<(String, Column)>> = T::COLUMNS.iter().map(parts).collect();
        let mut indexes: Vec<Vec<_>> = parts.iter().map(|of| vec![None; of.len()]).collect();
        let mut columns = Vec::new();
        for entry in entries.split_whitespace() {
            let (name, source) = entry.split_once('=').unwrap_or((entry, entry));
            let source = source.replace('-', "_");
            let mut all = parts.iter().flatten().zip(indexes.iter_mut().flatten());
            let Some(((_, column), index)) = all.find(|((name, _), _)| *name == source) else {
                panic!("the event has no column {source}");
            };
            *index = Some(columns.len());
            columns.push(Column { name, ..*column });
        }
        EventTable {
            columns,
            indexes,
            event: PhantomData,
        }
    }

    /// The columns, with their names in this table.
    #[must_use]
    pub fn columns(&self) -> &[Column] {
        &self.columns
    }

    /// Returns the value of each column.
    #[must_use]
    pub fn row<'a>(&self, event: &'a T) -> Vec<Option<ColumnValue<'a>>> {
        let mut row = vec![None; self.columns.len()];
        event.visit(|column, value| {
            let indexes = &self.indexes[column];
            let mut put = |part: usize, value| {
                if let Some(index) = indexes[part] {
                    row[index] = Some(value);
                }
            };
            match value {
                ColumnValue::Fix(fix) => fix.visit(put),
                ColumnValue::Fence(fence) => fence.visit(put),
                ColumnValue::Vehicle(vehicle) => vehicle.visit(put),
                ColumnValue::Payload(bytes) => {
                    put(0, ColumnValue::Bytes(bytes));
                    // The other forms cost a parse of the payload.
                    if indexes[1..].iter().any(Option::is_some) {
                        match Payload::of(bytes) {
                            Payload::Json(json) => put(1, ColumnValue::Json(json)),
                            Payload::Text(text) => put(2, ColumnValue::Text(text)),
                            Payload::Bytes(_) => {}
                        }
                    }
                }
                value => put(0, value),
            }
        });
        row
    }

    /// Returns name and value of each column that has a value, for a destination without types.
    /// Texts and bytes are unaltered, and other values are as in the JSON.
    pub fn fields<'a>(&self, event: &'a T) -> impl Iterator<Item = (&Column, Cow<'a, [u8]>)> {
        let bytes = |value| match value {
            ColumnValue::Text(text) | ColumnValue::Json(text) => Some(text.as_bytes().into()),
            ColumnValue::Bytes(bytes) => Some(bytes[..].into()),
            ColumnValue::Number(number) if !number.is_finite() => None,
            value => Some(json::of_value(value).into()),
        };
        let cells = self.columns.iter().zip(self.row(event));
        cells.filter_map(move |(column, value)| Some((column, bytes(value?)?)))
    }
}

/// Returns the columns that a table can take from this one, each with its full name.
fn parts(column: &Column) -> Vec<(String, Column)> {
    let name = column.name;
    let optional = |kind| Column {
        kind,
        presence: ColumnPresence::Optional,
        ..*column
    };
    let member = |member: &Column| match column.presence {
        ColumnPresence::Inline => (member.name.to_owned(), *member),
        _ => (format!("{name}_{}", member.name), optional(member.kind)),
    };
    let form = |(end, kind)| (format!("{name}{end}"), optional(kind));
    match column.kind.members() {
        [] if column.kind == ColumnType::Payload => PAYLOAD_FORMS.map(form).into(),
        [] => vec![(name.to_owned(), *column)],
        members => members.iter().map(member).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the names of the columns of `T` of which the table has no part.
    fn omitted<T: Columns>(table: &EventTable<T>) -> Vec<String> {
        let mut names = Vec::new();
        for (column, indexes) in T::COLUMNS.iter().zip(&table.indexes) {
            if column.presence == ColumnPresence::Inline || indexes.iter().all(Option::is_none) {
                let parts = parts(column).into_iter().zip(indexes);
                names.extend(parts.filter_map(|((name, _), at)| at.is_none().then_some(name)));
            }
        }
        names
    }

    /// Fails for a new column until it is in each table, or named here.
    #[test]
    fn no_table_omits_a_column_by_mistake() {
        assert_eq!(omitted(&POSITION_ROWS), ["schema"]);
        assert_eq!(omitted(&ALERT_ROWS), ["schema", "severity"]);
        assert_eq!(omitted(&CORRECTION_ROWS), ["schema"]);
        assert_eq!(omitted(&FIGURES_ROWS), ["schema", "event_id"]);
        assert_eq!(omitted(&MESSAGE_ROWS), ["schema"]);
        assert_eq!(omitted(&POSITION_HASH), ["schema", "suppressed", "late"]);
        assert_eq!(omitted(&MESSAGE_HASH), ["schema"]);
        assert_eq!(
            omitted(&MESSAGE_HEADERS).join(" "),
            "schema payload payload_json payload_text user_properties received_ts"
        );
    }
}
