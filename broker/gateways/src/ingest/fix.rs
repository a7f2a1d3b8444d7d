//! Makes fixes in Meridian's JSON of the values that apps send.

use serde_json::{Map, Number, Value};

/// Metres per second in a knot.
const MPS_PER_KNOT: f64 = 1852.0 / 3600.0;

/// One report of a device.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct IngestReport {
    pub(super) device: String,
    /// A fix in Meridian's JSON. Whether its values are possible is checked where all fixes are.
    pub(super) fix: Value,
}

/// A fix while its values are gathered.
#[derive(Debug, Default)]
pub(super) struct FixBuilder {
    fields: Map<String, Value>,
    attributes: Map<String, Value>,
}

impl FixBuilder {
    /// Sets a field of the fix, unless the app has sent no value for it.
    pub(super) fn set(&mut self, name: &str, value: Option<Value>) {
        if let Some(value) = value.filter(|value| !value.is_null()) {
            self.fields.insert(name.to_owned(), value);
        }
    }

    /// Sets the place. The app does not know it if a value is missing.
    pub(super) fn set_place(&mut self, lat: Option<&Value>, lon: Option<&Value>) {
        for (name, value) in [("lat", lat), ("lon", lon)] {
            let value = value.cloned().unwrap_or_default();
            self.fields.insert(name.to_owned(), value);
        }
    }

    /// Sets the charge from a level of 0 to 1.
    pub(super) fn set_battery_level(&mut self, level: &Value) {
        let level = number(level).as_f64();
        self.set("battery_pct", level.map(|level| (100.0 * level).into()));
    }

    /// Adds a value that a fix has no field for.
    pub(super) fn add(&mut self, name: &str, value: &Value) {
        if !value.is_null() {
            self.attributes.insert(name.to_owned(), value.clone());
        }
    }

    pub(super) fn into_value(mut self) -> Value {
        if !self.attributes.is_empty() {
            let attributes = Value::Object(self.attributes);
            self.fields.insert("attrs".to_owned(), attributes);
        }
        Value::Object(self.fields)
    }
}

/// A number, also if it was sent as text. Another value is returned unchanged, so that the broker
/// reports it.
pub(super) fn number(value: &Value) -> Value {
    let parsed = value.as_str().and_then(|text| text.trim().parse().ok());
    let number = parsed.and_then(Number::from_f64);
    number.map_or_else(|| value.clone(), Value::Number)
}

/// A speed in metres per second, of one in knots.
pub(super) fn from_knots(value: &Value) -> Value {
    let number = number(value);
    // Without the rounding error of the conversion, equal speeds are equal numbers.
    let mps = |knots: f64| (knots * MPS_PER_KNOT * 1e6).round() / 1e6;
    let speed = number.as_f64().map(mps).and_then(Number::from_f64);
    speed.map_or(number, Value::Number)
}

/// A number or a truth value, if the text of a parameter is one. Long numbers such as an ICCID stay
/// text if they would lose digits.
pub(super) fn plain(value: &Value) -> Value {
    let Some(text) = value.as_str() else {
        return value.clone();
    };
    match serde_json::from_str(text) {
        Ok(Value::Bool(truth)) => truth.into(),
        Ok(Value::Number(number)) if !number.is_f64() || text.contains('.') => number.into(),
        _ => value.clone(),
    }
}

/// A name, also if it was sent as a number; `None` if it is empty.
pub(super) fn name(value: &Value) -> Option<String> {
    let name = match value {
        Value::String(text) => text.trim().to_owned(),
        Value::Number(number) => number.to_string(),
        _ => return None,
    };
    (!name.is_empty()).then_some(name)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn texts_become_numbers_where_nothing_is_lost() {
        for (text, value) in [
            ("12", json!(12)),
            ("-1.5", json!(-1.5)),
            ("true", json!(true)),
            ("007", json!("007")),
            ("+358401234", json!("+358401234")),
            ("89445012345678901234567", json!("89445012345678901234567")),
            ("null", json!("null")),
            ("[1]", json!("[1]")),
            ("", json!("")),
        ] {
            assert_eq!(plain(&json!(text)), value, "{text}");
        }
        assert_eq!(number(&json!(" 60.17 ")), json!(60.17));
        for unchanged in [json!("60,17"), json!("NaN"), json!([1]), json!(7)] {
            assert_eq!(number(&unchanged), unchanged);
        }
    }

    #[test]
    fn a_speed_in_knots_is_exact_to_the_micrometre() {
        assert_eq!(from_knots(&json!("19.438445")), json!(10.0));
        assert_eq!(from_knots(&json!(1)), json!(0.514_444));
        assert_eq!(from_knots(&json!("fast")), json!("fast"));
    }
}
