//! Changes members of a JSON object. All others keep their texts: a number that is parsed and
//! written again can lose digits.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};

use serde_json::Value;
use serde_json::value::RawValue;

/// The members of an object, as JSON texts.
#[derive(Debug)]
pub struct JsonMembers<'a>(BTreeMap<String, Cow<'a, str>>);

impl<'a> JsonMembers<'a> {
    /// Reads the members of an object.
    ///
    /// # Errors
    ///
    /// The text is no JSON object.
    pub fn read(text: &'a str) -> serde_json::Result<Self> {
        // The error of the parser would repeat a whole string, in up to six times its size.
        if text.trim_start().starts_with('"') {
            return Err(serde::de::Error::custom(
                "expected an object, found a string",
            ));
        }
        let members: BTreeMap<String, &'a RawValue> = serde_json::from_str(text)?;
        let members = members.into_iter();
        let members = members.map(|(name, value)| (name, Cow::Borrowed(value.get())));
        Ok(JsonMembers(members.collect()))
    }

    /// The text of a member.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|value| &**value)
    }

    /// Adds or replaces a member. `value` is its JSON text.
    pub fn set(&mut self, name: &str, value: String) {
        self.0.insert(name.to_owned(), Cow::Owned(value));
    }

    /// Removes a member.
    pub fn remove(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// Replaces a member by the text that `change` makes of it, if it makes one. Returns whether
    /// the member was replaced.
    pub fn change(&mut self, name: &str, change: impl FnOnce(&str) -> Option<String>) -> bool {
        let changed = self.get(name).and_then(change);
        let is_changed = changed.is_some();
        if let Some(value) = changed {
            self.set(name, value);
        }
        is_changed
    }
}

/// Writes the object as JSON.
impl Display for JsonMembers<'_> {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        to.write_str("{")?;
        for (at, (name, value)) in self.0.iter().enumerate() {
            let comma = if at == 0 { "" } else { "," };
            write!(to, "{comma}{}:{value}", Value::from(name.as_str()))?;
        }
        to.write_str("}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_other_members_keep_their_texts() {
        let text = r#"{ "b": [1.50, 89445012345678901234], "a\"": null, "c": 1 }"#;
        let mut members = JsonMembers::read(text).expect("an object");
        members.set("d", "{}".to_owned());
        members.remove("c");
        assert!(members.change("a\"", |null| Some(format!("[{null}]"))));
        assert!(!members.change("c", |_| Some(String::new())));
        let expected = r#"{"a\"":[null],"b":[1.50, 89445012345678901234],"d":{}}"#;
        assert_eq!(members.to_string(), expected);
        assert!(JsonMembers::read("[1]").is_err());
    }
}
