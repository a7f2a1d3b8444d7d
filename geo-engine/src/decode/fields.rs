//! Looks up the fields of a fix, by the names that different devices use.

use serde_json::{Map, Value};

use super::{FixError, FixFault, TS_MS_MAX};
use crate::timestamp::parse_iso8601_ms;

/// Numbers below the first limit are seconds, below the next ones milliseconds and microseconds,
/// all others nanoseconds. So the year 9999 is never mistaken for a time in this century.
const SECONDS_BELOW: f64 = 1e11;
const MILLISECONDS_BELOW: f64 = 1e15;
const MICROSECONDS_BELOW: f64 = 1e18;
/// 2001-01-01. A text of digits that would mean an earlier time is a date without separators, such
/// as `251124160000`.
const TEXT_MS_MIN: f64 = 978_307_200_000.0;

/// Names of nested objects that contain the fields in some formats, such as `location.coords` of
/// Traccar Client.
const INSIDE: [&str; 4] = ["location", "position", "gps", "coords"];

/// The nested objects of a fix that may contain its fields, the outermost first.
pub(super) struct Fields<'a>(Vec<Named<'a>>);

/// An object with field names in any letter case.
struct Named<'a> {
    object: &'a Map<String, Value>,
    /// Most devices write lower case only, and need no search.
    has_capitals: bool,
    /// The [`name_bit`] of each name: most fields that are looked for are not there.
    name_bits: u64,
}

impl<'a> Fields<'a> {
    pub(super) fn of(object: &'a Map<String, Value>) -> Self {
        let mut innermost = Named::new(object);
        let mut objects = Vec::with_capacity(1);
        for name in INSIDE {
            if let Some(Value::Object(inner)) = innermost.get(name) {
                objects.push(std::mem::replace(&mut innermost, Named::new(inner)));
            }
        }
        objects.push(innermost);
        Fields(objects)
    }

    /// The value of the first of `names` that is present and not null.
    pub(super) fn get(&self, names: &[&str]) -> Option<&'a Value> {
        let named = |name: &&str| self.0.iter().find_map(|object| object.get(name));
        names.iter().find_map(named)
    }

    /// Whether one of `names` is present and null, and none has a value.
    pub(super) fn has_null(&self, names: &[&str]) -> bool {
        let is_null = |name: &&str| {
            let mut found = self.0.iter().filter_map(|object| object.find(name));
            found.any(Value::is_null)
        };
        self.get(names).is_none() && names.iter().any(is_null)
    }

    /// An optional number, also as a text.
    pub(super) fn number(&self, names: &[&str]) -> Option<f64> {
        number_of(self.get(names)?)
    }

    /// A truth value, also as a number or a text.
    pub(super) fn switch(&self, names: &[&str]) -> Option<bool> {
        switch_of(self.get(names)?)
    }

    /// Epoch milliseconds, from a number or a text.
    pub(super) fn time(&self, names: &[&'static str]) -> Result<i64, FixError> {
        let field = names[0];
        let value = self.get(names);
        let value = value.ok_or_else(|| FixError::new(field, FixFault::Missing))?;
        let ms = match value {
            Value::Number(number) => number.as_f64().map(to_ms),
            Value::String(text) => {
                let text = text.trim();
                let is_number = text
                    .bytes()
                    .all(|byte| byte.is_ascii_digit() || byte == b'.');
                let number = text.parse().ok().filter(|_| is_number).map(to_ms);
                let count = number.filter(|ms| *ms >= TEXT_MS_MIN);
                count.or_else(|| parse_iso8601_ms(text).map(|ms| ms as f64))
            }
            _ => None,
        };
        let expected = "a time such as 1764000000 or 2025-11-24T16:00:00Z";
        let ms = ms.ok_or_else(|| FixError::malformed(field, expected, value))?;
        if (0.0..TS_MS_MAX as f64).contains(&ms) {
            Ok(ms as i64)
        } else {
            Err(FixError::out_of_range(field, "1970 to 2199", value))
        }
    }
}

impl<'a> Named<'a> {
    fn new(object: &'a Map<String, Value>) -> Self {
        let mut names = object.keys().flat_map(|name| name.bytes());
        let bits = object.keys().map(|name| name_bit(name));
        Named {
            object,
            has_capitals: names.any(|byte| byte.is_ascii_uppercase()),
            name_bits: bits.fold(0, |all, one| all | one),
        }
    }

    /// The value of `name`, which is in lower case; `None` if it is null.
    fn get(&self, name: &str) -> Option<&'a Value> {
        self.find(name).filter(|value| !value.is_null())
    }

    fn find(&self, name: &str) -> Option<&'a Value> {
        if self.name_bits & name_bit(name) == 0 {
            return None;
        }
        let exact = self.object.get(name);
        exact.or_else(|| {
            if !self.has_capitals {
                return None;
            }
            let mut fields = self.object.iter();
            let found = fields.find(|(field, _)| field.eq_ignore_ascii_case(name));
            found.map(|(_, value)| value)
        })
    }
}

/// A bit for the length and the first letter of a name, which is the same for a capital.
fn name_bit(name: &str) -> u64 {
    let letter = name.bytes().next().map_or(0, |letter| letter & 0x1F);
    1 << ((usize::from(letter) + 11 * name.len()) % 64)
}

/// Many devices write numbers as texts. `NaN` and infinity are no numbers.
pub(super) fn number_of(value: &Value) -> Option<f64> {
    let number = value.as_f64();
    let number = number.or_else(|| value.as_str()?.trim().parse().ok());
    number.filter(|number| number.is_finite())
}

/// `true` and `false`, 1 and 0, also as texts, and `on` and `off`. `None` for other values.
pub(crate) fn switch_of(value: &Value) -> Option<bool> {
    if let Value::Bool(is_on) = value {
        return Some(*is_on);
    }
    let is = |word: &str| {
        value
            .as_str()
            .is_some_and(|text| text.trim().eq_ignore_ascii_case(word))
    };
    let is_number = |number: f64| number_of(value) == Some(number);
    if is("true") || is("on") || is_number(1.0) {
        Some(true)
    } else if is("false") || is("off") || is_number(0.0) {
        Some(false)
    } else {
        None
    }
}

fn to_ms(number: f64) -> f64 {
    let size = number.abs();
    libm::round(if size < SECONDS_BELOW {
        number * 1e3
    } else if size < MILLISECONDS_BELOW {
        number
    } else if size < MICROSECONDS_BELOW {
        number / 1e3
    } else {
        number / 1e6
    })
}
