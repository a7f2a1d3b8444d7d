//! Settings are read from any configuration file and environment variables as they stand there, or
//! reported with their key.
//!
//! Numbers with units are within their range, and unknown keys are reported.
//!
//! Input: the file, U+0000, then `KEY=value` lines. The keys are some of the broker's.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::time::Duration;

use meridian_settings::units::{self, Unit};
use meridian_settings::{SettingsReader, region_mistake};
use toml::Value;

use crate::leading_text;

/// The values that have not been read yet, and the keys that must be reported.
struct Expected {
    values: BTreeMap<String, Value>,
    wrong: BTreeSet<String>,
}

impl Expected {
    fn of(file: &toml::Table, variables: &[(String, String)]) -> Self {
        let mut values = BTreeMap::new();
        flatten("", file, &mut values);
        for (name, text) in variables {
            if let Some(name) = name.strip_prefix("MERIDIAN__") {
                let value = match text.as_str() {
                    "true" => Value::Boolean(true),
                    "false" => Value::Boolean(false),
                    text => text
                        .parse::<i64>()
                        .ok()
                        .filter(|number| number.to_string() == text)
                        .map_or(Value::String(text.into()), Value::Integer),
                };
                values.insert(name.to_ascii_lowercase().replace("__", "."), value);
            }
        }
        Expected {
            values,
            wrong: BTreeSet::new(),
        }
    }

    /// Removes the value at `key` and returns it as `read` understands it. Without a valid value it
    /// returns `default`.
    fn take<T>(&mut self, key: &str, default: T, read: impl Fn(&Value) -> Option<T>) -> T {
        let Some(value) = self.values.remove(key) else {
            return default;
        };
        read(&value).unwrap_or_else(|| {
            self.wrong.insert(key.to_owned());
            default
        })
    }

    /// Checks `got`, which was read at `key`: it is within `range`, and absent only if the value is
    /// absent, invalid or `off`.
    fn measured<T: PartialOrd + Debug>(
        &mut self,
        key: &str,
        got: Option<T>,
        range: &RangeInclusive<T>,
        has_off: bool,
    ) {
        let is_in_range = got.as_ref().is_none_or(|got| range.contains(got));
        assert!(is_in_range, "{key}: {got:?}");
        let value = self.values.remove(key);
        assert!(
            value.is_some() || got.is_none(),
            "{key} has no value, but was read as {got:?}"
        );
        let is_off = has_off && value.as_ref().and_then(Value::as_str) == Some("off");
        if value.is_some() && got.is_none() && !is_off {
            self.wrong.insert(key.to_owned());
        }
    }
}

fn flatten(path: &str, section: &toml::Table, values: &mut BTreeMap<String, Value>) {
    for (key, value) in section {
        match value {
            Value::Table(section) => flatten(&format!("{path}{key}."), section, values),
            value => drop(values.insert(format!("{path}{key}"), value.clone())),
        }
    }
}

fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Integer(number) => Some(number.to_string()),
        _ => None,
    }
}

fn texts(value: &Value) -> Option<Vec<String>> {
    match value {
        Value::String(text) => Some(text.split(',').map(|text| text.trim().into()).collect()),
        Value::Array(list) => list
            .iter()
            .map(|text| Some(text.as_str()?.into()))
            .collect(),
        _ => None,
    }
}

fn measured<T: PartialOrd + Debug + Clone>(
    reader: &mut SettingsReader,
    expected: &mut Expected,
    key: &str,
    unit: &Unit<T>,
    range: RangeInclusive<T>,
) {
    let got = reader.measured(key, unit, range.clone());
    expected.measured(key, got, &range, false);
    let key = format!("{key}_or_off");
    let got = reader.measured_or_off(&key, unit, range.clone(), None);
    expected.measured(&key, got, &range, true);
}

/// Runs one input.
pub fn run(data: &[u8]) {
    let input = leading_text(data);
    let (file, variables) = input.split_once('\0').unwrap_or((input, ""));
    let variables = variables.lines().filter_map(|line| line.split_once('='));
    let variables: Vec<(String, String)> = variables
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();
    let table = toml::from_str::<toml::Table>(file);
    let mut reader = match SettingsReader::parse(file, variables.clone()) {
        Ok(reader) => reader,
        Err(mistake) => {
            assert!(
                table.is_err() && mistake.key.starts_with("line "),
                "{mistake}"
            );
            return;
        }
    };
    let mut expected = Expected::of(&table.expect("the reader accepted it"), &variables);
    check_plain(&mut reader, &mut expected);
    check_regions(&mut reader, &mut expected);
    check_units(&mut reader, &mut expected);
    // The values that no key has read are unknown keys.
    expected.wrong.extend(expected.values.into_keys());
    let mistakes = reader.finish();
    assert!(mistakes.iter().all(|mistake| !mistake.what.is_empty()));
    let reported: BTreeSet<String> = mistakes.into_iter().map(|mistake| mistake.key).collect();
    assert_eq!(reported, expected.wrong);
}

/// Texts, numbers and lists, which are read as they stand there.
fn check_plain(reader: &mut SettingsReader, expected: &mut Expected) {
    for key in ["cluster.name", "node.zone"] {
        let wanted = expected.take(key, None, |value| text(value).map(Some));
        assert_eq!(reader.text(key), wanted, "{key}");
    }
    for (key, default) in [("durability.fsync", true), ("auth.allow_anonymous", false)] {
        let wanted = expected.take(key, default, Value::as_bool);
        assert_eq!(reader.boolean(key, default), wanted, "{key}");
    }
    let inflight = expected.take("limits.max_inflight", 32, |value| {
        text(value)?
            .parse()
            .ok()
            .filter(|number| (1..=65_535).contains(number))
    });
    assert_eq!(
        reader.number("limits.max_inflight", 32, 1, 65_535),
        inflight
    );
    let seeds = expected.take("cluster.seeds", Vec::new(), texts);
    assert_eq!(reader.text_list("cluster.seeds", &[]), seeds);
}

/// Region names must be valid and different.
fn check_regions(reader: &mut SettingsReader, expected: &mut Expected) {
    let regions = expected.take("sharding.regions", Vec::new(), texts);
    for (at, region) in regions.iter().enumerate() {
        if region_mistake(region).is_some() || regions[..at].contains(region) {
            expected.wrong.insert(format!("sharding.regions[{at}]"));
        }
    }
    assert_eq!(reader.level_list("sharding.regions", &[]), regions);
}

fn check_units(reader: &mut SettingsReader, expected: &mut Expected) {
    let second = Duration::from_secs(1);
    measured(
        reader,
        expected,
        "geo.max_silence",
        &units::DURATION,
        second..=86_400 * second,
    );
    measured(
        reader,
        expected,
        "geo.min_distance",
        &units::METRES,
        0.0..=1e6,
    );
    measured(reader, expected, "geo.max_speed", &units::SPEED, 0.1..=1e5);
    measured(
        reader,
        expected,
        "limits.max_packet",
        &units::BYTES,
        1024..=1 << 28,
    );
    measured(
        reader,
        expected,
        "limits.publish_rate",
        &units::RATE,
        1..=1_000_000,
    );
    measured(
        reader,
        expected,
        "limits.publish_bytes_rate",
        &units::BYTES_RATE,
        1..=64 << 30,
    );
}
