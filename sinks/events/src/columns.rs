//! The columns of each kind of event: name, type, presence, meaning and value.
//!
//! Names and order are those of the JSON. The tables of the sinks choose from these columns, and
//! the description of the HTTP API takes its schemas of events from them.

use bytes::Bytes;
use meridian_proto::sink::v1::{Message, UserProperty};
use meridian_proto::v1::{
    Alert, Correction, EnrichedPosition, FenceRef, Figures, Position, VehicleRef,
};

/// The column `schema` of an enriched position.
pub const POSITION_SCHEMA: &str = "meridian.position.v1";
/// The column `schema` of an alert.
pub const ALERT_SCHEMA: &str = "meridian.alert.v1";
/// The column `schema` of a correction.
pub const CORRECTION_SCHEMA: &str = "meridian.correction.v1";
/// The column `schema` of figures.
pub const FIGURES_SCHEMA: &str = "meridian.figures.v1";
/// The column `schema` of a message.
pub const MESSAGE_SCHEMA: &str = "meridian.message.v1";

/// An event, or an object within an event, that has columns.
pub trait Columns {
    /// The columns, in the order of the JSON.
    const COLUMNS: &'static [Column];

    /// Calls `visit` for each column that has a value, with its index in [`Self::COLUMNS`].
    fn visit<'a>(&'a self, visit: impl FnMut(usize, ColumnValue<'a>));
}

/// The description of a column.
#[derive(Debug, Clone, Copy)]
pub struct Column {
    /// The name in the JSON.
    pub name: &'static str,
    /// The type of the values.
    pub kind: ColumnType,
    /// Whether each event has a value.
    pub presence: ColumnPresence,
    /// The meaning, for the description of the HTTP API.
    pub about: &'static str,
}

/// Whether a column has a value in each event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ColumnPresence {
    /// Each event has a value.
    Required,
    /// The JSON omits the column if it has no value, and a table has null.
    Optional,
    /// The JSON and a table have null if the column has no value.
    Nullable,
    /// The value is an object whose [members](ColumnType::members) take the place of the column.
    Inline,
}

/// Defines [`ColumnType`] and [`ColumnValue`] with the same variants.
macro_rules! column_types {
    ($($(#[$doc:meta])+ $kind:ident($value:ty),)+) => {
        /// The type of a column.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum ColumnType {
            $($(#[$doc])+ $kind,)+
        }

        /// The value of a column, borrowed from the event.
        #[derive(Debug, Clone, Copy, PartialEq)]
        pub enum ColumnValue<'a> {
            $($(#[$doc])+ $kind($value),)+
        }
    };
}

column_types! {
    /// A text.
    Text(&'a str),
    /// A list of texts.
    Texts(&'a [String]),
    /// A JSON text, which the JSON of the event contains as a value.
    Json(&'a str),
    /// A whole number that is never negative.
    Count(u64),
    /// A whole number.
    Integer(i64),
    /// Epoch milliseconds.
    Time(i64),
    /// A number. The JSON omits NaN and infinities, which it cannot express.
    Number(f64),
    /// True or false.
    Boolean(bool),
    /// Bytes. The JSON adds `_base64` to the name.
    Bytes(&'a Bytes),
    /// The payload of a message. The JSON adds `_json`, `_text` or `_base64` to the name: the first
    /// of these forms that can express the payload.
    Payload(&'a Bytes),
    /// User properties, as `[{"name":…,"value":…}]`: an array, because a name can repeat.
    Properties(&'a [UserProperty]),
    /// An object with the columns of [`Position`].
    Fix(&'a Position),
    /// An object with the columns of [`FenceRef`].
    Fence(&'a FenceRef),
    /// An object with the columns of [`VehicleRef`].
    Vehicle(&'a VehicleRef),
    /// An object with the columns of [`Alert`]. A table has it as one JSON value.
    Alert(&'a Alert),
}

impl ColumnType {
    /// Returns the columns of an object that a table takes apart; none for other types.
    #[must_use]
    pub fn members(self) -> &'static [Column] {
        match self {
            ColumnType::Fix => Position::COLUMNS,
            ColumnType::Fence => FenceRef::COLUMNS,
            ColumnType::Vehicle => VehicleRef::COLUMNS,
            _ => &[],
        }
    }
}

/// Implements [`Columns`]. The value of a column that is not `Required` is an `Option`.
///
/// `visit` becomes one statement for each column. With an inlined visitor, the compiler therefore
/// resolves names and types, and writing JSON looks nothing up.
macro_rules! columns {
    ($event:ty as $row:ident:
     $($(#[doc = $about:literal])+ $name:literal: $presence:ident $kind:ident = $value:expr;)+) => {
        impl Columns for $event {
            const COLUMNS: &'static [Column] = &[$(Column {
                name: $name,
                kind: ColumnType::$kind,
                presence: ColumnPresence::$presence,
                about: concat!($($about),+).trim_ascii_start(),
            }),+];

            #[inline]
            fn visit<'a>(&'a self, mut visit: impl FnMut(usize, ColumnValue<'a>)) {
                let ($row, mut count) = (self, 0);
                $(count += 1;
                if let Some(value) = columns!(@option $presence $value) {
                    visit(count - 1, ColumnValue::$kind(value));
                })+
            }
        }
    };
    (@option Required $value:expr) => { Some($value) };
    (@option $presence:ident $value:expr) => { $value };
}

columns! { Position as fix:
    /// Time of the fix, epoch milliseconds
    "ts": Required Time = fix.ts_ms;
    /// Latitude in degrees, WGS 84
    "lat": Required Number = fix.lat_deg;
    /// Longitude in degrees, WGS 84
    "lon": Required Number = fix.lon_deg;
    /// Speed that the device has measured, metres per second
    "speed_mps": Optional Number = fix.speed_mps;
    /// Direction of travel, degrees clockwise from north
    "course_deg": Optional Number = fix.course_deg;
    /// Error of the receiver, metres
    "accuracy_m": Optional Number = fix.accuracy_m;
    /// Altitude, metres
    "alt_m": Optional Number = fix.alt_m;
    /// Charge of the battery, per cent
    "battery_pct": Optional Number = fix.battery_pct;
    /// Whether the ignition is on
    "ignition": Optional Boolean = fix.ignition;
    /// Odometer of the device, metres
    "odometer_m": Optional Number = fix.odometer_m;
    /// Alarm that the device has raised
    "alarm": Optional Text = fix.alarm.as_deref();
    /// Further values, as the device sent them
    "attrs": Optional Json = fix.attrs_json.as_deref();
}

columns! { EnrichedPosition as position:
    /// Always `meridian.position.v1`
    "schema": Required Text = POSITION_SCHEMA;
    /// Identifies the event on every node, and never changes
    "event_id": Required Text = &position.event_id;
    /// Name of the device
    "device": Required Text = &position.device;
    /// Region to which the device has published
    "region": Required Text = &position.region;
    /// Shard whose event log contains the event
    "shard": Required Text = &position.shard;
    /// Offset in that event log
    "offset": Required Count = position.offset;
    /// The fix
    "position": Inline Fix = &position.position;
    /// Time at which the broker received the fix, epoch milliseconds
    "received_ts": Required Time = position.received_ts_ms;
    /// Distance from the last reported position, metres
    "distance_m": Optional Number = position.distance_m;
    /// Average speed since the last accepted fix, metres per second
    "speed_calc_mps": Optional Number = position.speed_calc_mps;
    /// Sum of the distances between accepted fixes, metres
    "odometer_calc_m": Required Number = position.odometer_calc_m;
    /// Ids of the fences that the device is in, sorted
    "fences": Required Texts = &position.fences;
    /// Number of fixes that were filtered out since the last report
    "suppressed": Required Count = position.suppressed;
    /// Whether the device had sent a newer fix before
    "late": Required Boolean = position.late;
}

columns! { FenceRef as fence:
    /// Id of the fence
    "id": Required Text = &fence.id;
    /// Name of the fence
    "name": Required Text = &fence.name;
    /// Revision of the last change of the fence
    "rev": Required Count = fence.rev;
}

columns! { VehicleRef as vehicle:
    /// Name of the vehicle
    "name": Optional Text = vehicle.name.as_deref();
    /// Its number plate
    "plate": Optional Text = vehicle.plate.as_deref();
    /// Its group
    "group": Optional Text = vehicle.group.as_deref();
    /// Its driver
    "driver": Optional Text = vehicle.driver.as_deref();
}

columns! { Alert as alert:
    /// Always `meridian.alert.v1`
    "schema": Required Text = ALERT_SCHEMA;
    /// Identifies the event on every node, and never changes
    "event_id": Required Text = &alert.event_id;
    /// Kind of the alert, such as `geofenceEnter`
    "type": Required Text = &alert.r#type;
    /// Time of the fix that caused the alert, or of the broker if no fix did, epoch milliseconds
    "ts": Required Time = alert.ts_ms;
    /// Name of the device
    "device": Required Text = &alert.device;
    /// Region to which the device has published
    "region": Required Text = &alert.region;
    /// Shard whose event log contains the event
    "shard": Required Text = &alert.shard;
    /// Offset in that event log
    "offset": Required Count = alert.offset;
    /// The fence, as it was at the time of the alert
    "fence": Optional Fence = &alert.fence;
    /// Position of the device at the time of the alert
    "position": Optional Fix = &alert.position;
    /// The position before that one
    "previous": Optional Fix = &alert.previous;
    /// Duration of the stay in the fence, or of the state that has ended, milliseconds
    "dwell_ms": Optional Integer = alert.dwell_ms;
    /// Speed limit, metres per second
    "limit_mps": Optional Number = alert.limit_mps;
    /// Speed of the device, metres per second
    "value_mps": Optional Number = alert.value_mps;
    /// Cause of the alert, name of the alarm, or the other device of a proximity alert
    "reason": Optional Text = alert.reason.as_deref();
    /// Time at which the broker received the cause of the alert, epoch milliseconds
    "received_ts": Required Time = alert.received_ts_ms;
    /// In `deviceStopped`: beginning of the trip that has ended, epoch milliseconds
    "trip_started_ts": Optional Time = alert.trip_started_ts_ms;
    /// In `deviceStopped`: length of that trip, metres
    "trip_m": Optional Number = alert.trip_m;
    /// The vehicle, as it was described at the time of the alert
    "vehicle": Optional Vehicle = alert.vehicle.as_deref();
    /// `info`, `warning` or `critical`
    "severity": Optional Text = alert.severity.as_deref();
}

columns! { Correction as correction:
    /// Always `meridian.correction.v1`
    "schema": Required Text = CORRECTION_SCHEMA;
    /// Identifies the event on every node, and never changes
    "event_id": Required Text = &correction.event_id;
    /// Name of the device
    "device": Required Text = &correction.device;
    /// Region to which the device has published
    "region": Required Text = &correction.region;
    /// Shard whose event log contains the event
    "shard": Required Text = &correction.shard;
    /// Offset in that event log
    "offset": Required Count = correction.offset;
    /// Time at which the broker made the correction, epoch milliseconds
    "received_ts": Required Time = correction.received_ts_ms;
    /// The `event_id` of the alert that was wrong; null if an alert was missed
    "corrects": Nullable Text = correction.corrects.as_deref();
    /// The right alert; null if there should have been none
    "alert": Nullable Alert = &correction.alert;
    /// The wrong alert, as it was known until now
    "before": Optional Alert = &correction.before;
}

columns! { Figures as figures:
    /// Always `meridian.figures.v1`
    "schema": Required Text = FIGURES_SCHEMA;
    /// Identifies the event on every node, and never changes
    "event_id": Required Text = &figures.event_id;
    /// Name of the device; absent in the figures of a fence
    "device": Optional Text = figures.device.as_deref();
    /// Id of the fence; absent in the figures of a device
    "fence_id": Optional Text = figures.fence_id.as_deref();
    /// Region of the device or of the fence
    "region": Required Text = &figures.region;
    /// For a fence, the shard whose devices are counted; for a device, the shard of revision 0
    "shard": Required Text = &figures.shard;
    /// Beginning of the period, epoch milliseconds
    "starts": Required Time = figures.starts_ms;
    /// End of the period, exclusive, epoch milliseconds
    "ends": Required Time = figures.ends_ms;
    /// Distance that the device has covered, metres
    "distance_m": Optional Number = figures.distance_m;
    /// Time in which the device moved, seconds
    "moving_s": Optional Integer = figures.moving_s;
    /// Time in which the device stood, seconds
    "stopped_s": Optional Integer = figures.stopped_s;
    /// Highest speed of the device, metres per second
    "speed_max_mps": Optional Number = figures.speed_max_mps;
    /// Number of entries into the fence
    "entries": Optional Integer = figures.entries;
    /// Number of exits from the fence
    "exits": Optional Integer = figures.exits;
    /// Sum of the stays in the fence, seconds
    "stay_s": Optional Integer = figures.stay_s;
    /// Number of the devices that were in the fence
    "devices": Optional Integer = figures.devices;
    /// Time of the last position of the device before the end of the period, epoch milliseconds
    "heard_until": Optional Time = figures.heard_until_ms;
    /// Begins with 0. A higher revision replaces the figures of the same period
    "revision": Required Count = figures.revision;
}

columns! { Message as message:
    /// Always `meridian.message.v1`
    "schema": Required Text = MESSAGE_SCHEMA;
    /// Identifies the message on every node, and never changes
    "event_id": Required Text = &message.event_id;
    /// Topic name
    "topic": Required Text = &message.topic;
    /// The payload, as the client sent it
    "payload": Required Payload = &message.payload;
    /// QoS of the publication
    "qos": Required Integer = message.qos.into();
    /// RETAIN flag of the publication
    "retain": Required Boolean = message.retain;
    /// Payload Format Indicator of MQTT 5
    "payload_is_utf8": Optional Boolean = message.payload_is_utf8;
    /// Message Expiry Interval of MQTT 5, seconds
    "message_expiry_s": Optional Integer = message.message_expiry_s.map(i64::from);
    /// Content Type of MQTT 5
    "content_type": Optional Text = message.content_type.as_deref();
    /// Response Topic of MQTT 5
    "response_topic": Optional Text = message.response_topic.as_deref();
    /// Correlation Data of MQTT 5
    "correlation_data": Optional Bytes = &message.correlation_data;
    /// User Properties of MQTT 5
    "user_properties": Optional Properties =
        Some(&message.user_properties).filter(|properties| !properties.is_empty());
    /// Client id of the publisher; absent for the HTTP API
    "client_id": Optional Text = unless_empty(&message.client_id);
    /// User name of the publisher, if it was authenticated
    "username": Optional Text = unless_empty(&message.username);
    /// Region, if the `topics` of the sink name its level
    "region": Optional Text = unless_empty(&message.region);
    /// Device, if the `topics` of the sink name its level
    "device": Optional Text = unless_empty(&message.device);
    /// Shard whose event log contains the message
    "shard": Required Text = &message.shard;
    /// Offset in that event log
    "offset": Required Count = message.offset;
    /// Time at which the broker received the message, epoch milliseconds
    "received_ts": Required Time = message.received_ts_ms;
}

columns! { UserProperty as property:
    /// Name of the property
    "name": Required Text = &property.name;
    /// Value of the property
    "value": Required Text = &property.value;
}

fn unless_empty(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}
