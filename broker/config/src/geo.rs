//! `[geo]`: which messages are fixes, and how fixes are judged.

use std::sync::Arc;
use std::time::Duration;

use meridian_geo_engine::{FieldMap, StopRules};
use meridian_mqtt::topic::TopicName;
use meridian_settings::{Reader, region_mistake, units};

use super::{DAY, Listeners, SECOND};
use meridian_core::geo::{DeviceRegions, Encoding, InputError, InputPattern};
use meridian_core::router::Sharding;

/// The largest `geo.max_future`: the time of a logged fix is never later than the log's time by
/// more than this.
pub const MAX_FUTURE_MAX: Duration = DAY;
/// The default of `geo.input`.
const POSITIONS: &str = "gps/{region}/{device}/position";

/// `[geo]`
#[derive(Debug, Clone)]
pub struct GeoConfig {
    /// - `input`: topics that carry fixes, in JSON unless the content type says otherwise. Default
    ///   `gps/{region}/{device}/position`.
    /// - `protobuf_input`: topics that carry fixes in protobuf. Default none.
    pub input: Vec<InputPattern>,
    /// - `region`: the region of devices whose topic names none. Default that of
    ///   `listeners.http_ingest`, or else the only one in `sharding.regions`, or else `default`.
    ///   Write the same on all nodes.
    /// - `regions`: regions by device id, such as `"bus-*" = "hel"`. The longest pattern that
    ///   matches counts. Default those of `listeners.http_ingest`.
    pub regions: DeviceRegions,
    /// `min_distance`: a device is reported when it has moved by more. Default 50m.
    pub min_distance_m: f64,
    /// `max_silence`: a report passes at least this often; off for never. Default 300s.
    pub max_silence: Option<Duration>,
    /// `max_speed`: a faster movement is an outlier; off for no such rule. Default 100m/s.
    pub max_speed_mps: Option<f64>,
    /// `max_future`: a fix is rejected if its time is later than the clock by more. Default 120s.
    pub max_future: Duration,
    /// `offline_grace`: a device whose connection has ended is offline if it sends no fix within
    /// this time; off: connections are ignored. Default 30s, which is enough to leave a tunnel or
    /// to connect to another node.
    pub offline_grace: Option<Duration>,
    /// `offline_after`: a device that sends no fix for so long is offline though its connection
    /// lasts; off for never. Default 1h, because parked vehicles seldom send.
    pub offline_after: Option<Duration>,
    /// `inactive_after`: a device that sends no fix for so long is inactive; off for never. Default
    /// 1d.
    pub inactive_after: Option<Duration>,
    /// - `stop_distance`: a device that stays within this distance has stopped. Default 100m. More
    ///   suits ships that swing at anchor.
    /// - `stop_after`: the time for which it must stay. Default 5m.
    pub stops: StopRules,
    /// `device_scope`: `cluster`, the default: a device id means the same device in all regions.
    /// `region`: equal ids in different regions are different devices.
    pub devices_by_region: bool,
    /// `proximity`: an alert is raised when devices of a region come nearer to each other than
    /// this. Default off, because devices in a depot are always near.
    pub proximity_m: Option<f64>,
    /// `speed_limit`: an alert is raised when a device is faster, in any place. Default off.
    pub speed_limit_mps: Option<f64>,
    /// `speed_limit_after`: the time for which it must be faster. Default 0s.
    pub speed_limit_after: Duration,
    /// `low_battery`: an alert is raised when the charge falls below this, percent. Default off.
    pub low_battery_pct: Option<u64>,
    /// `ignition_alerts`: an alert is raised when the ignition is turned on or off. Default false.
    pub ignition_alerts: bool,
}

/// `regions`: the regions of devices whose topic names none.
pub(super) fn read(reader: &mut Reader, regions: DeviceRegions) -> GeoConfig {
    GeoConfig {
        input: read_all_inputs(reader),
        regions,
        min_distance_m: reader
            .measured("geo.min_distance", &units::METRES, 0.0..=1_000_000.0)
            .unwrap_or(50.0),
        max_silence: reader.measured_or_off(
            "geo.max_silence",
            &units::DURATION,
            SECOND..=365 * DAY,
            Some(Duration::from_secs(300)),
        ),
        max_speed_mps: reader.measured_or_off(
            "geo.max_speed",
            &units::SPEED,
            0.1..=100_000.0,
            Some(100.0),
        ),
        max_future: reader
            .measured("geo.max_future", &units::DURATION, SECOND..=MAX_FUTURE_MAX)
            .unwrap_or(Duration::from_secs(120)),
        offline_grace: read_silence(reader, "geo.offline_grace", Duration::from_secs(30)),
        offline_after: read_silence(reader, "geo.offline_after", Duration::from_secs(3600)),
        inactive_after: read_silence(reader, "geo.inactive_after", DAY),
        stops: read_stops(reader),
        devices_by_region: reader.parsed("geo.device_scope", |text| match text {
            "cluster" => Ok(false),
            "region" => Ok(true),
            _ => Err("must be cluster or region".to_owned()),
        }) == Some(true),
        proximity_m: reader.measured_or_off("geo.proximity", &units::METRES, 1.0..=100_000.0, None),
        speed_limit_mps: reader.measured_or_off(
            "geo.speed_limit",
            &units::SPEED,
            0.1..=100_000.0,
            None,
        ),
        speed_limit_after: reader
            .measured(
                "geo.speed_limit_after",
                &units::DURATION,
                Duration::ZERO..=DAY,
            )
            .unwrap_or(Duration::ZERO),
        low_battery_pct: reader.measured_or_off("geo.low_battery", &units::COUNT, 1..=100, None),
        ignition_alerts: reader.boolean("geo.ignition_alerts", false),
    }
}

fn read_all_inputs(reader: &mut Reader) -> Vec<InputPattern> {
    let mut inputs = [
        read_inputs(reader, "geo.input", &[POSITIONS], Encoding::Json),
        read_inputs(reader, "geo.protobuf_input", &[], Encoding::Protobuf),
        read_payloads(reader),
    ]
    .concat();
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
fn find_equal_topics(reader: &mut Reader, inputs: &[InputPattern]) {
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

/// The patterns of `key`, for payloads in `encoding`.
fn read_inputs(
    reader: &mut Reader,
    key: &str,
    default: &[&str],
    encoding: Encoding,
) -> Vec<InputPattern> {
    let patterns = reader.text_list(key, default);
    parse_inputs(reader, key, &patterns, |pattern| {
        InputPattern::new(pattern, encoding)
    })
}

fn parse_inputs(
    reader: &mut Reader,
    key: &str,
    patterns: &[String],
    parse: impl Fn(&str) -> Result<InputPattern, InputError>,
) -> Vec<InputPattern> {
    let mut parsed = Vec::new();
    for (at, pattern) in patterns.iter().enumerate() {
        match parse(pattern) {
            Ok(pattern) => parsed.push(pattern),
            Err(error) => reader.mistake(&format!("{key}[{at}]"), error.to_string()),
        }
    }
    parsed
}

/// Reads `[geo.payloads.NAME]`:
///
/// - `input`: topics with JSON of another shape, as in `geo.input`. They need no `{device}` if
///   `fields` has `device`.
/// - `fields`: for each field, its JSON pointer, then `part` and a number for a part of a text, and
///   a unit or `*` and a factor. Without `ts`, the time of arrival counts.
fn read_payloads(reader: &mut Reader) -> Vec<InputPattern> {
    let mut patterns = Vec::new();
    for name in reader.subsections("geo.payloads") {
        let section = format!("geo.payloads.{name}");
        let key = format!("{section}.input");
        let inputs = reader.text_list(&key, &[]);
        if inputs.is_empty() && !reader.has_mistake(&section) {
            let detail = "is missing: list the topics that have these payloads";
            reader.mistake(&key, detail.to_owned());
        }
        let fields = reader.texts_below(&format!("{section}.fields"));
        match FieldMap::new(fields.into_iter().collect()) {
            Ok(fields) => {
                let fields = Arc::new(fields);
                let parse = |input: &str| InputPattern::with_fields(input, Arc::clone(&fields));
                patterns.extend(parse_inputs(reader, &key, &inputs, parse));
            }
            Err((field, detail)) => reader.mistake(&format!("{section}.fields.{field}"), detail),
        }
    }
    patterns
}

fn read_stops(reader: &mut Reader) -> StopRules {
    let default = StopRules::default();
    let after = reader.measured("geo.stop_after", &units::DURATION, SECOND..=DAY);
    StopRules {
        radius_m: reader
            .measured("geo.stop_distance", &units::METRES, 1.0..=100_000.0)
            .unwrap_or(default.radius_m),
        after_ms: after.map_or(default.after_ms, |after| after.as_millis() as i64),
    }
}

/// Reads `region` and `regions` of a section; `None` if it has neither.
pub(super) fn read_device_regions(reader: &mut Reader, section: &str) -> Option<DeviceRegions> {
    let others = reader.parsed(&format!("{section}.region"), |region| {
        region_mistake(region).map_or_else(|| Ok(region.to_owned()), Err)
    });
    let by_device = reader.texts_below(&format!("{section}.regions"));
    for (pattern, region) in &by_device {
        if let Some(mistake) = region_mistake(region) {
            reader.mistake(&format!("{section}.regions.{pattern}"), mistake);
        }
    }
    let is_given = others.is_some() || !by_device.is_empty();
    let others = others.unwrap_or_else(|| "default".to_owned());
    is_given.then(|| DeviceRegions::new(by_device, others))
}

/// The regions of devices whose topic names none, if `[geo]` does not have them.
pub(super) fn default_regions(listeners: &Listeners, sharding: &Sharding) -> DeviceRegions {
    match (&listeners.http_ingest, &sharding.regions[..]) {
        // A device has one region, also if it reports over HTTP and over MQTT.
        (Some(ingest), _) => ingest.options.regions.clone(),
        (None, [only]) => DeviceRegions::new(Vec::new(), only.clone()),
        (None, _) => DeviceRegions::default(),
    }
}

/// Reads the silence after which the state of a device changes.
fn read_silence(reader: &mut Reader, key: &str, default: Duration) -> Option<Duration> {
    reader.measured_or_off(key, &units::DURATION, SECOND..=365 * DAY, Some(default))
}
