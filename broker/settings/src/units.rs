//! Values with a unit, as people write them: `30s`, `64KB`, `50m`, `90km/h`, `100/s`.

use std::ops::RangeInclusive;
use std::time::Duration;

/// One second.
pub const SECOND: Duration = Duration::from_secs(1);
/// One day.
pub const DAY: Duration = Duration::from_secs(86_400);

/// Functions that read and show values of one kind.
pub struct Unit<T> {
    read: fn(&str) -> Result<T, String>,
    show: fn(&T) -> String,
    /// The value in the base unit, for programs.
    pub(crate) number: fn(&T) -> serde_json::Value,
    /// The base unit, as the end of a name.
    pub(crate) suffix: &'static str,
}

/// Whole numbers.
pub const COUNT: Unit<u64> = Unit {
    read: count,
    show: u64::to_string,
    number: |&number| number.into(),
    suffix: "",
};
/// Whole percent.
pub const PERCENT: Unit<u64> = Unit {
    suffix: "_pct",
    ..COUNT
};
/// [`ratio`].
pub const RATIO: Unit<f64> = Unit {
    read: ratio,
    show: f64::to_string,
    number: |&number| number.into(),
    suffix: "",
};
/// [`duration`].
pub const DURATION: Unit<Duration> = Unit {
    read: duration,
    show: |duration| {
        let ms = duration.as_millis();
        let units = [
            (86_400_000, "d"),
            (3_600_000, "h"),
            (60_000, "m"),
            (1000, "s"),
        ];
        let whole = units.iter().find(|(factor, _)| ms > 0 && ms % factor == 0);
        whole.map_or_else(
            || format!("{ms}ms"),
            |(factor, unit)| format!("{}{unit}", ms / factor),
        )
    },
    number: |duration| duration.as_secs_f64().into(),
    suffix: "_s",
};
/// [`bytes()`].
pub const BYTES: Unit<u64> = Unit {
    read: bytes,
    show: |bytes| {
        let units = [(30, "GB"), (20, "MB"), (10, "KB")];
        let whole = units
            .iter()
            .find(|(shift, _)| *bytes > 0 && bytes % (1 << shift) == 0);
        whole.map_or_else(
            || format!("{bytes}B"),
            |(shift, unit)| format!("{}{unit}", bytes >> shift),
        )
    },
    number: |&number| number.into(),
    suffix: "",
};
/// [`metres`].
pub const METRES: Unit<f64> = Unit {
    read: metres,
    show: |metres| format!("{metres}m"),
    number: |&number| number.into(),
    suffix: "_m",
};
/// [`metres_per_second`].
pub const SPEED: Unit<f64> = Unit {
    read: metres_per_second,
    show: |speed| format!("{speed}m/s"),
    number: |&number| number.into(),
    suffix: "_mps",
};
/// [`per_second`].
pub const RATE: Unit<u64> = Unit {
    read: per_second,
    show: |rate| format!("{rate}/s"),
    number: |&number| number.into(),
    suffix: "_per_s",
};
/// A rate such as `30/min`.
pub const MINUTE_RATE: Unit<u64> = Unit {
    read: per_minute,
    show: |rate| format!("{rate}/min"),
    number: |&number| number.into(),
    suffix: "_per_min",
};
/// [`bytes_per_second`].
pub const BYTES_RATE: Unit<u64> = Unit {
    read: bytes_per_second,
    show: |rate| format!("{}/s", (BYTES.show)(rate)),
    number: |&number| number.into(),
    suffix: "_per_s",
};

impl<T: PartialOrd> Unit<T> {
    /// Reads a value of `range`.
    ///
    /// # Errors
    /// Says what is expected.
    pub fn within(&self, text: &str, range: &RangeInclusive<T>) -> Result<T, String> {
        let value = (self.read)(text)?;
        if range.contains(&value) {
            Ok(value)
        } else {
            Err(format!("`{text}` is out of range"))
        }
    }

    /// `from 1s to 7d`.
    #[must_use]
    pub fn in_words(&self, range: &RangeInclusive<T>) -> String {
        format!(
            "from {} to {}",
            (self.show)(range.start()),
            (self.show)(range.end())
        )
    }
}

/// `32`.
///
/// # Errors
/// Says what is expected.
pub fn count(text: &str) -> Result<u64, String> {
    text.parse()
        .map_err(|_| format!("`{text}` is not a whole number"))
}

/// `0.01`, `1`: a part of the whole, without a unit.
///
/// # Errors
/// Says what is expected.
pub fn ratio(text: &str) -> Result<f64, String> {
    let number = split(text).filter(|(_, unit)| unit.is_empty());
    number
        .map(|(number, _)| number)
        .ok_or_else(|| format!("`{text}` is not a ratio: write 0.01"))
}

/// Splits `12.5km` into number and unit. The number is finite and not negative.
fn split(text: &str) -> Option<(f64, &str)> {
    let text = text.trim();
    let end = text
        .find(|c: char| !c.is_ascii_digit() && c != '.')
        .unwrap_or(text.len());
    let number: f64 = text[..end].parse().ok()?;
    (number.is_finite()).then(|| (number, text[end..].trim()))
}

/// `250ms`, `30s`, `5m`, `1h`, `7d`.
///
/// # Errors
/// Says what is expected.
pub fn duration(text: &str) -> Result<Duration, String> {
    let factor = |unit| match unit {
        "ms" => Some(0.001),
        "s" => Some(1.0),
        "m" | "min" => Some(60.0),
        "h" => Some(3600.0),
        "d" => Some(86_400.0),
        _ => None,
    };
    let seconds = split(text).and_then(|(number, unit)| Some(number * factor(unit)?));
    let seconds = seconds.filter(|seconds| *seconds <= 1e10);
    seconds
        .map(Duration::from_secs_f64)
        .ok_or_else(|| format!("`{text}` is not a duration: write 250ms, 30s, 5m or 1h"))
}

/// `500B`, `64KB`, `256MB`, `1GB`: powers of 1024, with or without an `i`.
///
/// # Errors
/// Says what is expected.
pub fn bytes(text: &str) -> Result<u64, String> {
    let shift = |unit: &str| match unit.to_ascii_uppercase().as_str() {
        "" | "B" => Some(0),
        "K" | "KB" | "KIB" => Some(10),
        "M" | "MB" | "MIB" => Some(20),
        "G" | "GB" | "GIB" => Some(30),
        _ => None,
    };
    let value =
        split(text).and_then(|(number, unit)| Some(number * f64::from(1_u32 << shift(unit)?)));
    let value = value.filter(|value| *value <= 1e15);
    #[allow(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "not negative and at most 1e15"
    )]
    value
        .map(|value| value as u64)
        .ok_or_else(|| format!("`{text}` is not a size: write 500B, 64KB, 256MB or 1GB"))
}

/// `50m`, `1.2km`, in metres.
///
/// # Errors
/// Says what is expected.
pub fn metres(text: &str) -> Result<f64, String> {
    let factor = |unit| match unit {
        "m" => Some(1.0),
        "km" => Some(1000.0),
        _ => None,
    };
    let value = split(text).and_then(|(number, unit)| Some(number * factor(unit)?));
    value
        .filter(|value| *value <= 1e8)
        .ok_or_else(|| format!("`{text}` is not a distance: write 50m or 1.2km"))
}

/// `25m/s`, `90km/h`, in metres per second.
///
/// # Errors
/// Says what is expected.
pub fn metres_per_second(text: &str) -> Result<f64, String> {
    let factor = |unit| match unit {
        "m/s" => Some(1.0),
        "km/h" => Some(1.0 / 3.6),
        _ => None,
    };
    let value = split(text).and_then(|(number, unit)| Some(number * factor(unit)?));
    value
        .filter(|value| *value > 0.0 && *value <= 1e6)
        .ok_or_else(|| format!("`{text}` is not a speed: write 25m/s or 90km/h"))
}

/// `100/s`, per second.
///
/// # Errors
/// Says what is expected.
pub fn per_second(text: &str) -> Result<u64, String> {
    let number = text
        .strip_suffix("/s")
        .and_then(|number| number.trim().parse().ok());
    number
        .filter(|number| *number > 0)
        .ok_or_else(|| format!("`{text}` is not a rate: write 100/s"))
}

fn per_minute(text: &str) -> Result<u64, String> {
    let number = text
        .strip_suffix("/min")
        .and_then(|number| number.trim().parse().ok());
    number.ok_or_else(|| format!("`{text}` is not a rate: write 30/min"))
}

/// `64KB/s`, bytes per second.
///
/// # Errors
/// Says what is expected.
pub fn bytes_per_second(text: &str) -> Result<u64, String> {
    let number = text.strip_suffix("/s").and_then(|size| bytes(size).ok());
    number
        .filter(|number| *number > 0)
        .ok_or_else(|| format!("`{text}` is not a rate: write 64KB/s"))
}

/// Reads `off` as `None`, and any other text with `read`.
///
/// # Errors
/// Those of `read`.
pub fn or_off<T>(
    text: &str,
    read: impl Fn(&str) -> Result<T, String>,
) -> Result<Option<T>, String> {
    if text == "off" {
        Ok(None)
    } else {
        read(text)
            .map(Some)
            .map_err(|error| format!("{error}, or off"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_with_their_units() {
        assert_eq!(duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(duration("5m"), Ok(Duration::from_secs(300)));
        assert_eq!(bytes("64KB"), Ok(65_536));
        assert_eq!(metres("1.2km"), Ok(1200.0));
        assert_eq!(ratio("0.05"), Ok(0.05));
        assert_eq!(metres_per_second("90km/h").map(f64::round), Ok(25.0));
        assert_eq!(per_second("100/s"), Ok(100));
        assert_eq!(bytes_per_second("64KB/s"), Ok(65_536));
        assert_eq!(or_off("off", duration), Ok(None));
    }

    #[test]
    fn the_text_of_a_range_reads_back_as_its_limits() {
        let durations = [1, 100, 1000, 90_000, 300_000, 86_400_000].map(Duration::from_millis);
        for value in durations {
            let text = (DURATION.show)(&value);
            assert_eq!(
                DURATION.within(&text, &(value..=value)),
                Ok(value),
                "{text}"
            );
        }
        for value in [0, 1, 1000, 1024, 268_435_455, 3 << 20, 64 << 30] {
            let text = (BYTES.show)(&value);
            assert_eq!(BYTES.within(&text, &(value..=value)), Ok(value), "{text}");
        }
        assert_eq!(BYTES.in_words(&(1024..=64 << 30)), "from 1KB to 64GB");
        assert!(COUNT.within("-1", &(0..=u64::MAX)).is_err());
    }

    #[test]
    fn malformed_values_are_refused() {
        for wrong in ["", "5", "-5s", "5 weeks", "1e999s", "NaNs", "s"] {
            assert!(duration(wrong).is_err(), "{wrong}");
        }
        assert!(
            bytes("64 potatoes").is_err()
                && metres("50").is_err()
                && metres_per_second("0m/s").is_err()
        );
        assert!(per_second("0/s").is_err() && bytes_per_second("64KB").is_err());
        assert!(count("-1").is_err() && count("many").is_err());
        assert!(ratio("1%").is_err() && ratio("-0.1").is_err());
    }
}
