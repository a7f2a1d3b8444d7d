//! The properties of a fence, in one table.
//!
//! The parser, the conversion of texts to numbers and the warnings all follow the table. So a new
//! property needs an entry here, and a field of [`Fence`] that the entry sets.

use serde_json::{Map, Value};

use crate::fence::Fence;
use crate::fence_error::{FenceError, FenceFault, Result};
use crate::schedule::FenceSchedule;

/// A property that has an effect.
pub(crate) struct FenceProperty {
    pub(crate) name: &'static str,
    pub(crate) form: Form,
    /// Whether release 0.1 keeps it without effect.
    is_extended: bool,
    /// Puts a value into the fence.
    read: fn(&mut Fence, Given<'_>) -> Result<()>,
}

/// The type of a property, with the words that describe it in warnings.
#[derive(Clone, Copy)]
pub(crate) enum Form {
    Number(&'static str),
    Switch,
    Other(&'static str),
}

impl Form {
    pub(crate) fn in_words(self) -> &'static str {
        match self {
            Form::Number(words) | Form::Other(words) => words,
            Form::Switch => "true or false",
        }
    }
}

const METRES: Form = Form::Number("metres");
const SECONDS: Form = Form::Number("seconds");

/// An entry of [`PROPERTIES`]. Without a field, the parser of the Feature reads the property.
macro_rules! property {
    ($name:literal, $form:expr) => {
        FenceProperty { name: $name, form: $form, is_extended: false, read: |_, _| Ok(()) }
    };
    ($name:literal, $form:expr, $field:ident = $read:ident $limits:tt) => {
        FenceProperty {
            read: |fence, given| {
                fence.$field = given.$read $limits?.into();
                Ok(())
            },
            ..property!($name, $form)
        }
    };
    (extended $($entry:tt)*) => {
        FenceProperty { is_extended: true, ..property!($($entry)*) }
    };
}

/// In the order in which errors are looked for.
#[rustfmt::skip]
pub(crate) const PROPERTIES: &[FenceProperty] = &[
    property!("name", Form::Other("text")),
    property!("regions", Form::Other("a list of regions"), regions = strings()),
    property!("devices", Form::Other("a list of patterns"), devices = strings()),
    property!("vehicle_groups", Form::Other("a list of groups")),
    property!("radius_m", METRES),
    property!("buffer_m", METRES),
    property!("dwell_s", SECONDS, dwell_ms = milliseconds(1e9)),
    property!("min_samples", Form::Number("a number of fixes"), min_samples = samples()),
    property!("hysteresis_m", METRES, hysteresis_m = number(0.0, 10_000.0)),
    property!("speed_limit_mps", Form::Number("metres per second"),
        speed_limit_mps = number(0.0, 100_000.0)),
    property!(extended "speed_limit_after_s", SECONDS,
        speed_limit_after_ms = milliseconds(86_400.0)),
    property!(extended "confirm_s", SECONDS, confirm_ms = milliseconds(86_400.0)),
    property!(extended "max_accuracy_m", METRES, max_accuracy_m = number(0.0, 1e8)),
    property!(extended "schedule", Form::Other("time_zone and hours"), schedule = schedule()),
    property!(extended "crossed_within_m", METRES, crossed_within_m = number(1.0, 100_000.0)),
    property!(extended "announce", Form::Switch, announce = switch()),
    property!("id", Form::Other("text")),
];

/// Names of the properties that release 0.1 keeps without effect.
pub fn extended_properties() -> impl Iterator<Item = &'static str> {
    let extended = PROPERTIES.iter().filter(|property| property.is_extended);
    extended.map(|property| property.name)
}

/// Sets the fields of `fence`. Without `extended`, only those that release 0.1 has.
pub(crate) fn read_properties(
    fence: &mut Fence,
    properties: &Map<String, Value>,
    extended: bool,
) -> Result<()> {
    for property in PROPERTIES {
        let given = Given::of(properties, property.name);
        if let Some(given) = given.filter(|_| extended || !property.is_extended) {
            (property.read)(fence, given)?;
        }
    }
    Ok(())
}

/// The value of a property, which is not null.
#[derive(Clone, Copy)]
pub(crate) struct Given<'a> {
    name: &'a str,
    value: &'a Value,
}

impl<'a> Given<'a> {
    pub(crate) fn of(properties: &'a Map<String, Value>, name: &'a str) -> Option<Self> {
        let value = properties.get(name).filter(|value| !value.is_null())?;
        Some(Given { name, value })
    }

    fn wrong(self, fault: FenceFault) -> FenceError {
        FenceError::new(format!("/properties/{}", self.name), fault)
    }

    pub(crate) fn number(self, min: f64, max: f64) -> Result<f64> {
        match self.value.as_f64() {
            Some(value) if (min..=max).contains(&value) => Ok(value),
            Some(value) => Err(self.wrong(FenceFault::NotBetween { value, min, max })),
            None => Err(self.wrong(FenceFault::Expected("a number"))),
        }
    }

    /// Reads seconds.
    fn milliseconds(self, max_s: f64) -> Result<i64> {
        Ok(libm::round(self.number(0.0, max_s)? * 1_000.0) as i64)
    }

    fn samples(self) -> Result<u32> {
        match self.value.as_u64() {
            Some(samples @ 1..=1_000) => Ok(samples as u32),
            _ => Err(self.wrong(FenceFault::Expected("an integer of 1 to 1000"))),
        }
    }

    fn switch(self) -> Result<bool> {
        let wrong = || self.wrong(FenceFault::Expected("true or false"));
        self.value.as_bool().ok_or_else(wrong)
    }

    fn strings(self) -> Result<Vec<String>> {
        let fault = || FenceFault::Expected("an array of strings");
        let values = self.value.as_array().ok_or_else(|| self.wrong(fault()))?;
        let string = |(index, value): (usize, &Value)| {
            let wrong = || FenceError::new(format!("/properties/{}/{index}", self.name), fault());
            value.as_str().map(str::to_owned).ok_or_else(wrong)
        };
        values.iter().enumerate().map(string).collect()
    }

    fn schedule(self) -> Result<FenceSchedule> {
        FenceSchedule::read(self.value)
    }
}
