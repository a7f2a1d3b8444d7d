//! Sentences, numbers and times in the language of a recipient.
//!
//! The texts are those of the dashboard: `scripts/dashboard build` writes `texts.json`. In a text,
//! `{name}` stands for a value, and `{count|hour|hours}` for the word that fits the number.

use std::collections::HashMap;
use std::sync::LazyLock;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::push::Units;

/// Characters of a name in a message.
const NAME_CHARS_MAX: usize = 100;
const M_PER_MILE: f64 = 1609.344;

static TEXTS: LazyLock<HashMap<MessageLanguage, HashMap<String, String>>> = LazyLock::new(|| {
    serde_json::from_str(include_str!("texts.json")).expect("the build writes valid texts")
});

/// The language of messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum MessageLanguage {
    #[default]
    En,
    De,
    Es,
    Fr,
}

impl MessageLanguage {
    /// The language of a tag such as `es-MX`; English for an unknown one.
    pub(super) fn of_browser(tag: &str) -> Self {
        let short = tag.get(..2).unwrap_or_default().to_lowercase();
        serde_json::from_value(short.into()).unwrap_or_default()
    }
}

/// See the module.
#[derive(Clone)]
pub struct Wording {
    language: MessageLanguage,
    units: Units,
    pub zone: TimeZone,
}

impl Wording {
    pub fn new(language: MessageLanguage, units: Units, zone: TimeZone) -> Self {
        Wording {
            language,
            units,
            zone,
        }
    }

    pub(super) fn has(&self, key: &str) -> bool {
        TEXTS[&self.language].contains_key(key)
    }

    /// The text of a key with these values; the key itself if it has no text.
    pub fn text(&self, key: &str, values: &[(&str, &str)]) -> String {
        let mut rest = TEXTS[&self.language].get(key).map_or(key, String::as_str);
        let mut text = String::new();
        while let Some((before, after)) = rest.split_once('{')
            && let Some((placeholder, after)) = after.split_once('}')
        {
            let mut parts = placeholder.split('|');
            let name = parts.next().unwrap_or_default();
            let value = values.iter().find(|(known, _)| *known == name).copied();
            text += before;
            text += match (value, parts.next().zip(parts.next())) {
                (Some((_, "1")), Some((one, _))) => one,
                (Some(_), Some((_, other))) => other,
                (Some((_, value)), None) => value,
                (None, _) => &rest[before.len()..rest.len() - after.len()],
            };
            rest = after;
        }
        text + rest
    }

    /// The sentence that names the time zone.
    pub fn zone_note(&self) -> String {
        let zone = self.zone.iana_name().unwrap_or("UTC");
        self.text("zone.note", &[("zone", zone)])
    }

    /// The date and the time of day, in an order that readers of all languages understand.
    pub fn time(&self, ms: i64) -> String {
        self.formatted(ms, "%Y-%m-%d %H:%M")
    }

    /// A time in the format of `strftime`.
    pub fn formatted(&self, ms: i64, format: &str) -> String {
        let at = Timestamp::from_millisecond(ms).unwrap_or_default();
        at.to_zoned_datetime(self.zone.clone())
            .strftime(format)
            .to_string()
    }

    /// The two largest units, such as "2 h 10 min".
    pub fn duration(&self, ms: i64) -> String {
        let seconds = (ms.max(0) + 500) / 1000;
        let (days, hours, minutes) = (seconds / 86_400, seconds / 3600 % 24, seconds / 60 % 60);
        let parts = match (days, hours, minutes) {
            (0, 0, 0) => return self.text("unit.s", &[("count", &seconds.to_string())]),
            (0, ..) => [(hours, "unit.h"), (minutes, "unit.min")],
            _ => [(days, "unit.d"), (hours, "unit.h")],
        };
        let parts = parts.iter().filter(|(count, _)| *count > 0);
        let parts = parts.map(|(count, key)| self.text(key, &[("count", &count.to_string())]));
        parts.collect::<Vec<_>>().join(" ")
    }

    /// The symbol of distances, and its size in metres.
    pub fn distance_unit(&self) -> (&'static str, f64) {
        match self.units {
            Units::Metric => ("km", 1000.0),
            Units::Imperial => ("mi", M_PER_MILE),
        }
    }

    /// The symbol of speeds, and its size in metres per second.
    pub fn speed_unit(&self) -> (&'static str, f64) {
        match self.units {
            Units::Metric => ("km/h", 1000.0 / 3600.0),
            Units::Imperial => ("mph", M_PER_MILE / 3600.0),
        }
    }

    pub fn distance(&self, metres: f64) -> String {
        let (symbol, size) = self.distance_unit();
        let text = format!("{:.1} {symbol}", metres / size);
        match self.language {
            MessageLanguage::En => text,
            _ => text.replace('.', ","),
        }
    }

    pub fn speed(&self, mps: f64) -> String {
        let (symbol, size) = self.speed_unit();
        format!("{} {symbol}", (mps / size).round())
    }
}

/// A name as a part of one line. Devices choose their own names.
pub(super) fn one_line(name: &str) -> String {
    let printable = |c: char| if c.is_control() { ' ' } else { c };
    name.chars().take(NAME_CHARS_MAX).map(printable).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_have_the_units_and_the_decimal_sign_of_the_recipient() {
        let french = Wording::new(MessageLanguage::Fr, Units::Metric, TimeZone::UTC);
        assert_eq!(french.distance(12_340.0), "12,3 km");
        let durations = [0, 61_000, 3_660_000, 90_000_000].map(|ms| french.duration(ms));
        assert_eq!(durations, ["0 s", "1 min", "1 h 1 min", "1 j 1 h"]);
        let american = Wording::new(MessageLanguage::En, Units::Imperial, TimeZone::UTC);
        assert_eq!(american.distance(16_093.0), "10.0 mi");
        assert_eq!(american.speed(20.0), "45 mph");
    }
}
