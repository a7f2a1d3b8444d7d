//! The record of a critical alert, which outlasts the history and the table of acknowledgements.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use meridian_auth::RecordOwner;
use meridian_cluster::table::{LimitOf, RoomLimit, TableRecord};
use meridian_geo_engine::AlertKind;
use meridian_proto::v1::Alert;
use meridian_shard::facts;
use prost::Message as _;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Records of one device, and of the cluster.
pub(crate) const OF_DEVICE_MAX: usize = 20;
pub(crate) const RECORDS_MAX: usize = 5000;
/// More than any time in epoch milliseconds.
const RANK_MS: i64 = 1 << 50;

/// A critical alert, under its `event_id`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct CriticalRecord {
    pub(crate) device_key: String,
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64")]
    pub(crate) alert: Alert,
    pub(crate) acknowledged_ms: Option<i64>,
    pub(crate) acknowledged_by: Option<String>,
}

impl CriticalRecord {
    pub(crate) fn open(device_key: String, mut alert: Alert) -> Self {
        // A device chooses their size, and each node has all records in memory.
        for fix in [&mut alert.position, &mut alert.previous]
            .into_iter()
            .flatten()
        {
            fix.attrs_json = None;
        }
        CriticalRecord {
            device_key,
            alert,
            acknowledged_ms: None,
            acknowledged_by: None,
        }
    }
}

impl TableRecord for CriticalRecord {
    const PREFIX: &'static str = facts::CRITICAL_ALERT;
    const NOUN: &'static str = "critical alert";
    const LIMITS: &'static [RoomLimit] = &[
        RoomLimit::displacing(LimitOf::EachDevice, OF_DEVICE_MAX),
        RoomLimit::displacing(LimitOf::Cluster, RECORDS_MAX),
    ];

    fn owner(&self) -> RecordOwner<'_> {
        RecordOwner::Region(&self.alert.region)
    }

    fn device<'a>(&'a self, _id: &'a str) -> Option<&'a str> {
        Some(&self.device_key)
    }

    /// Acknowledged alerts make room first, and open alarms last.
    fn time_ms(&self) -> i64 {
        let rank = match self.acknowledged_ms {
            Some(_) => 0,
            None => 1 + i64::from(self.alert.r#type == AlertKind::Alarm.as_str()),
        };
        rank * RANK_MS + self.alert.received_ts_ms
    }
}

fn to_base64<S: Serializer>(alert: &Alert, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&STANDARD.encode(alert.encode_to_vec()))
}

fn from_base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Alert, D::Error> {
    let bytes = STANDARD
        .decode(String::deserialize(deserializer)?)
        .map_err(D::Error::custom)?;
    Alert::decode(&*bytes).map_err(D::Error::custom)
}
