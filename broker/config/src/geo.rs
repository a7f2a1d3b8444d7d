//! `[geo]`: which messages are fixes, and how fixes are judged.

use std::sync::Arc;
use std::time::Duration;

use meridian_core::geo::{DeviceRegions, Encoding, InputPattern};
use meridian_core::limits::{LimitsConfig, QUEUE_MESSAGES_MAX};
use meridian_geo_engine::{FieldMap, HOLD_S_MAX, StopRules};
use meridian_mqtt::topic::TopicName;
use meridian_settings::units::{DAY, DURATION, METRES, PERCENT, SECOND, SPEED};
use meridian_settings::{Key, SettingsReader, keys, region_mistake};
use meridian_shard::log;

/// The largest `geo.max_future`: the time of a logged fix is never later than the wall clocks by
/// more than this.
const FUTURE_MARGIN_MAX: Duration = DAY;
/// The default of `geo.input`.
const POSITIONS: &str = "gps/{region}/{device}/position";

keys! {
    /// `[geo]`. `other_regions` apply if the section has neither `region` nor `regions`.
    #[derive(Debug, Clone)]
    pub struct GeoConfig(other_regions: &DeviceRegions) {
        /// All topics that carry fixes.
        inputs: Vec<InputPattern> = Key::composed(read_all_inputs),
        /// The regions of devices whose topic names none.
        regions: DeviceRegions = Key::composed(|reader, section| {
            let region = "that of `listeners.http_ingest`, or else the only one in \
                          `sharding.regions`, or else `default`";
            let regions = "those of `listeners.http_ingest`";
            let keys = RegionKeys::read(reader, section, region, regions);
            keys.given().unwrap_or_else(|| other_regions.clone())
        }),
        /// A device is reported when it has moved by more.
        min_distance: f64 = Key::measured(&METRES, 0.0..=1_000_000.0).or("50m"),
        /// A report passes at least this often.
        max_silence: Option<Duration> = silence_key().or("300s"),
        /// A faster movement is an outlier.
        max_speed: Option<f64> = Key::measured_or_off(&SPEED, 0.1..=100_000.0).or("100m/s"),
        /// A fix is rejected if its time is later than the clock by more.
        max_future: Duration = Key::measured(&DURATION, SECOND..=FUTURE_MARGIN_MAX).or("120s"),
        /// A position that is at most this much older than the newest one of its device corrects
        /// alerts, trips and figures. An older one is only stored.
        max_late: Option<Duration> = Key::measured_or_off(&DURATION, SECOND..=30 * DAY).or("7d"),
        /// A device that asks may keep its positions for so long while no alert is possible. The
        /// map is behind by as much.
        max_hold: Option<Duration> =
            Key::measured_or_off(&DURATION, SECOND..=HOLD_S_MAX * SECOND).or("300s"),
        /// A device whose connection has ended is offline if it sends no fix within this time; off:
        /// connections are ignored. The default is enough to leave a tunnel or to connect to
        /// another node.
        offline_grace: Option<Duration> = silence_key().or("30s"),
        /// A device that sends no fix for so long is offline though its connection lasts. The
        /// default is long because parked vehicles seldom send.
        offline_after: Option<Duration> = silence_key().or("1h"),
        /// A device that sends no fix for so long is inactive.
        inactive_after: Option<Duration> = silence_key().or("1d"),
        /// A device that stays within this distance has stopped. A longer one suits ships that
        /// swing at anchor.
        stop_distance: f64 = Key::measured(&METRES, 1.0..=100_000.0)
            .or(format!("{}m", StopRules::default().radius_m)),
        /// The time for which it must stay.
        stop_after: Duration = Key::measured(&DURATION, SECOND..=DAY)
            .or(format!("{}s", StopRules::default().after_ms / 1000)),
        /// `cluster`: a device id means the same device in all regions. `region`: equal ids in
        /// different regions are different devices.
        device_scope: DeviceScope = Key::parsed("`cluster`, `region`", scope_named).or("cluster"),
        /// An alert is raised when devices of a region come nearer to each other than this. Devices
        /// in a depot are always near.
        proximity: Option<f64> = Key::measured_or_off(&METRES, 1.0..=100_000.0).or("off"),
        /// An alert is raised when a device is faster, in any place.
        speed_limit: Option<f64> = Key::measured_or_off(&SPEED, 0.1..=100_000.0).or("off"),
        /// The time for which it must be faster.
        speed_limit_after: Duration = Key::measured(&DURATION, Duration::ZERO..=DAY).or("0s"),
        /// An alert is raised when the charge falls below this, in percent.
        low_battery: Option<u64> = Key::measured_or_off(&PERCENT, 1..=100).or("off"),
        /// An alert is raised when the ignition is turned on or off.
        ignition_alerts: bool = Key::boolean().or(false),
    }
}

keys! {
    /// The topics of `[geo]` whose payloads have Meridian's own shape.
    struct InputKeys {
        /// Topics that carry fixes, in JSON unless the content type says otherwise.
        input: Vec<InputPattern> = inputs_key(&[POSITIONS], Encoding::Json),
        /// Topics that carry fixes in protobuf.
        protobuf_input: Vec<InputPattern> = inputs_key(&[], Encoding::Protobuf),
    }
}

keys! {
    /// `[geo.payloads.NAME]`
    struct PayloadKeys {
        /// Topics with JSON of another shape, as in `geo.input`. They need no `{device}` if
        /// `fields` has `device`.
        input: Vec<String> = Key::list("topic patterns", &[]),
        /// For each field, its JSON pointer, then `part` and a number for a part of a text, and a
        /// unit or `*` and a factor. Without `ts`, the time of arrival counts.
        fields: Vec<(String, String)> = Key::table(),
    }
}

keys! {
    /// The regions of devices, in `[geo]` and in `[listeners.http_ingest]`. The parameters describe
    /// the defaults.
    pub(super) struct RegionKeys(default_region: &str, default_regions: &str) {
        /// The region of devices whose topic or app names none. The same on all nodes.
        region: Option<String> = Key::parsed("topic level", region_name).by_default(default_region),
        /// Regions by device id, such as `"bus-*" = "hel"`. The longest pattern that matches
        /// counts.
        regions: Vec<(String, String)> =
            Key::table().then(check_regions).by_default(default_regions),
    }
}

/// The area in which a device id means one device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeviceScope {
    /// All regions.
    Cluster,
    /// One region.
    Region,
}

impl GeoConfig {
    /// The settings by which shards judge fixes, as the log has them.
    pub(super) fn settings(
        &self,
        limits: &LimitsConfig,
        history: log::HistoryRules,
    ) -> log::Settings {
        let ms = |duration: Duration| i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
        // Release 0.1 does not know these rules, so the log has them only if one is set.
        let has_rules =
            self.speed_limit.is_some() || self.low_battery.is_some() || self.ignition_alerts;
        log::Settings {
            min_distance_m: self.min_distance,
            max_silence_ms: self.max_silence.map(ms),
            max_speed_mps: self.max_speed,
            max_future_ms: ms(self.max_future),
            queue_messages_max: QUEUE_MESSAGES_MAX,
            queue_bytes_max: limits.max_queued_bytes,
            offline_after_leaving_ms: self.offline_grace.map(ms),
            offline_after_silence_ms: self.offline_after.map(ms),
            inactive_after_ms: self.inactive_after.map(ms),
            proximity_m: self.proximity,
            devices_by_region: self.device_scope == DeviceScope::Region,
            // A fact of the cluster switches it on.
            devices_by_tenant: false,
            infers_unseen: false,
            staggers_blocks: false,
            uses_long_ids: false,
            limits_expiries: false,
            driving: has_rules.then(|| log::DrivingRules {
                speed_limit_mps: self.speed_limit,
                speeding_ms: ms(self.speed_limit_after),
                low_battery_pct: self.low_battery.map(|limit| limit as f64),
                ignition: self.ignition_alerts,
            }),
            history: Some(history),
            stops: Some(log::StopRules {
                radius_m: self.stop_distance,
                after_ms: ms(self.stop_after),
            }),
        }
    }
}

/// A time without fixes of a device.
fn silence_key() -> Key<'static, Option<Option<Duration>>> {
    Key::measured_or_off(&DURATION, SECOND..=365 * DAY)
}

fn scope_named(name: &str) -> Result<DeviceScope, String> {
    match name {
        "cluster" => Ok(DeviceScope::Cluster),
        "region" => Ok(DeviceScope::Region),
        _ => Err("must be cluster or region".to_owned()),
    }
}

/// A list of topic patterns for payloads in `encoding`.
fn inputs_key<'a>(default: &'a [&str], encoding: Encoding) -> Key<'a, Vec<InputPattern>> {
    Key::list("topic patterns", default).each(move |pattern| {
        InputPattern::new(pattern, encoding).map_err(|error| error.to_string())
    })
}

fn read_all_inputs(reader: &mut SettingsReader, section: &str) -> Vec<InputPattern> {
    let keys = InputKeys::read(reader, section);
    let mut inputs = [keys.input, keys.protobuf_input, read_payloads(reader)].concat();
    find_equal_topics(reader, &inputs);
    if !inputs.iter().all(InputPattern::is_of_one_device) {
        // The positions of each device go there.
        let topic = TopicName::from_static("gps/region/device/position");
        let mut of_devices = inputs.iter();
        match of_devices.find(|input| input.read(&topic).is_some()) {
            Some(input) if input.fields().is_some() => {
                let detail = format!(
                    "has {POSITIONS} as an input. Positions from topics without {{region}} or {{device}} go there, and \
                     lack these fields: use another topic for these payloads"
                );
                reader.mistake("geo.payloads", detail);
            }
            Some(_) => {}
            None => inputs.extend(InputPattern::new(POSITIONS, Encoding::Json)),
        }
    }
    inputs
}

/// Refuses two patterns for the same topics, such as `owntracks/{user}/{device}` beside
/// `owntracks/{region}/{device}`: only one of them would count.
fn find_equal_topics(reader: &mut SettingsReader, inputs: &[InputPattern]) {
    let feeds = inputs.iter().filter(|input| !input.is_of_one_device());
    for feed in feeds {
        let mut others = inputs.iter().filter(|other| *other != feed);
        if let Some(other) = others.find(|other| other.filter() == feed.filter()) {
            let detail =
                format!("has {other} and {feed}, which match the same topics: remove one of them");
            reader.mistake("geo.input", detail);
            return;
        }
    }
}

fn read_payloads(reader: &mut SettingsReader) -> Vec<InputPattern> {
    let mut patterns = Vec::new();
    for name in reader.subsections("geo.payloads") {
        let section = format!("geo.payloads.{name}");
        let keys = PayloadKeys::read(reader, &section);
        if keys.input.is_empty() && !reader.has_mistake(&section) {
            let detail = "is missing: list the topics that have these payloads";
            reader.mistake(&format!("{section}.input"), detail.to_owned());
        }
        let fields = match FieldMap::new(keys.fields.into_iter().collect()) {
            Ok(fields) => Arc::new(fields),
            Err((field, detail)) => {
                reader.mistake(&format!("{section}.fields.{field}"), detail);
                continue;
            }
        };
        for (at, input) in keys.input.iter().enumerate() {
            match InputPattern::with_fields(input, Arc::clone(&fields)) {
                Ok(pattern) => patterns.push(pattern),
                Err(error) => reader.mistake(&format!("{section}.input[{at}]"), error.to_string()),
            }
        }
    }
    patterns
}

impl RegionKeys {
    /// `None` if the section has neither key.
    pub(super) fn given(self) -> Option<DeviceRegions> {
        let is_given = self.region.is_some() || !self.regions.is_empty();
        let others = self.region.unwrap_or_else(|| "default".to_owned());
        is_given.then(|| DeviceRegions::new(self.regions, others))
    }
}

fn region_name(name: &str) -> Result<String, String> {
    region_mistake(name).map_or_else(|| Ok(name.to_owned()), Err)
}

fn check_regions(
    reader: &mut SettingsReader,
    key: &str,
    by_device: Vec<(String, String)>,
) -> Vec<(String, String)> {
    for (pattern, region) in &by_device {
        if let Some(mistake) = region_mistake(region) {
            reader.mistake(&format!("{key}.{pattern}"), mistake);
        }
    }
    by_device
}
