//! A key as one item: its name, its text, its values and its default.
//!
//! `item ─► **key** ─► reader ─► value, row of the reference, member of GET config`.

use std::ops::RangeInclusive;
use std::path::PathBuf;

use crate::reader::{KeyDescription, SettingsReader};
use crate::units::{self, Unit};

/// Defines a structure whose fields are the keys of a section, and its function `read`.
///
/// The name of a field is the name of its key, and its comment is the text of the reference. The
/// [`Key`] after the `=` may use the fields above it, and the parameters after the structure's
/// name.
#[macro_export]
macro_rules! keys {
    (
        $(#[$attribute:meta])*
        $visibility:vis struct $keys:ident $(($($parameter:ident: $kind:ty),+))? {
            $($(#[doc = $text:literal])+ $name:ident: $value:ty = $key:expr,)+
        }
    ) => {
        $(#[$attribute])*
        $visibility struct $keys {
            $($(#[doc = $text])+ $visibility $name: $value,)+
        }

        impl $keys {
            /// Reads the keys from `section`. A wrong value is recorded in `reader` as a mistake.
            $visibility fn read(
                reader: &mut $crate::SettingsReader,
                section: &str,
                $($($parameter: $kind),+)?
            ) -> Self {
                $(
                    let text = concat!($($text),+);
                    let $name: $value = $key.read(reader, section, stringify!($name), text);
                )+
                $keys { $($name),+ }
            }
        }
    };
}

/// Reads the value at a path.
type ReadValue<'a, T> = Box<dyn Fn(&mut SettingsReader, &str) -> T + 'a>;

/// The values and the default of a key, and the way to read it.
#[must_use]
pub struct Key<'a, T> {
    read: ReadValue<'a, T>,
    /// The valid values in words. `None` for a field that is no key.
    values: Option<String>,
    /// The default in words.
    default: String,
}

impl<'a, T: 'a> Key<'a, T> {
    /// A key that `read` reads from its path. `values` describes the valid ones.
    pub fn new(
        values: impl Into<String>,
        read: impl Fn(&mut SettingsReader, &str) -> T + 'a,
    ) -> Self {
        Key {
            read: Box::new(read),
            values: Some(values.into()),
            default: "none".to_owned(),
        }
    }

    /// A field that is no key. `read` gets the path of the section, and may read several keys.
    pub fn composed(read: impl Fn(&mut SettingsReader, &str) -> T + 'a) -> Self {
        Key {
            values: None,
            ..Key::new("", read)
        }
    }

    /// Converts the value. `convert` gets the path of the key, to record mistakes there.
    pub fn then<U>(self, convert: impl Fn(&mut SettingsReader, &str, T) -> U + 'a) -> Key<'a, U> {
        Key {
            read: Box::new(move |reader, key| {
                let value = (self.read)(reader, key);
                convert(reader, key, value)
            }),
            values: self.values,
            default: self.default,
        }
    }

    /// Describes the default in words, if the program derives it from other facts.
    pub fn by_default(self, words: impl Into<String>) -> Self {
        let default = words.into();
        Key { default, ..self }
    }

    /// Makes the key unknown in this section unless it `applies`.
    pub fn only_if(self, applies: bool) -> Self
    where
        T: Default,
    {
        match applies {
            true => self,
            false => Key::composed(|_, _| T::default()),
        }
    }

    /// Reads the key `name` of `section`, and gives `reader` its description.
    pub fn read(self, reader: &mut SettingsReader, section: &str, name: &str, text: &str) -> T {
        let Some(values) = self.values else {
            return (self.read)(reader, section);
        };
        reader.describe(KeyDescription {
            section: section.to_owned(),
            name: name.to_owned(),
            text: text.trim().to_owned(),
            values,
            default: self.default,
        });
        (self.read)(reader, &format!("{section}.{name}"))
    }
}

impl<'a, T: 'a> Key<'a, Option<T>> {
    /// Text that `parse` converts.
    pub fn parsed(values: &str, parse: impl Fn(&str) -> Result<T, String> + 'a) -> Self {
        Key::new(values, move |reader, key| reader.parsed(key, &parse))
    }

    /// A number with a unit.
    pub fn measured(unit: &'a Unit<T>, range: RangeInclusive<T>) -> Self
    where
        T: PartialOrd + Clone,
    {
        Key::new(unit.in_words(&range), move |reader, key| {
            reader.measured(key, unit, range.clone())
        })
    }

    /// Sets the default, written as in an environment variable. It also replaces a wrong value.
    pub fn or(self, default: impl ToString) -> Key<'a, T> {
        let default = default.to_string();
        let words = format!("`{default}`");
        self.or_derived(words, move |_| default.clone())
    }

    /// Sets a default that depends on other keys. `words` describe it.
    ///
    /// # Panics
    /// Reading panics if the key refuses its own default.
    pub fn or_derived(
        self,
        words: impl Into<String>,
        default: impl Fn(&SettingsReader) -> String + 'a,
    ) -> Key<'a, T> {
        Key {
            read: Box::new(move |reader, key| {
                let value = (self.read)(reader, key).or_else(|| {
                    reader.set_default(key, default(reader));
                    (self.read)(reader, key)
                });
                value.unwrap_or_else(|| panic!("{key} refuses its own default"))
            }),
            values: self.values,
            default: words.into(),
        }
    }
}

impl<'a, T: PartialOrd + 'a> Key<'a, Option<Option<T>>> {
    /// A number with a unit, or `off` for none.
    pub fn measured_or_off(unit: &'a Unit<T>, range: RangeInclusive<T>) -> Self {
        let values = format!("{}, or off", unit.in_words(&range));
        Key::new(values, move |reader, key| {
            reader.ranged(key, unit, &range, true)
        })
    }
}

impl Key<'_, Option<u64>> {
    /// A whole number.
    pub fn count(range: RangeInclusive<u64>) -> Self {
        Key::measured(&units::COUNT, range)
    }
}

impl<'a> Key<'a, u64> {
    /// Converts the number to a smaller type.
    ///
    /// # Panics
    /// Reading panics if the range of the key does not fit the type.
    pub fn narrow<N: TryFrom<u64>>(self) -> Key<'a, N> {
        self.then(|_, key, number| {
            N::try_from(number).unwrap_or_else(|_| panic!("the range of {key} exceeds its type"))
        })
    }
}

impl Key<'_, Option<bool>> {
    /// `true` or `false`.
    pub fn boolean() -> Self {
        Key::new("`true`, `false`", SettingsReader::optional_boolean)
    }
}

impl Key<'_, Option<String>> {
    /// Any text.
    pub fn text() -> Self {
        Key::new("text", SettingsReader::text)
    }

    /// Text that is or may contain a secret, so that operators do not see it.
    pub fn hidden(values: &str) -> Self {
        Key::new(values, SettingsReader::hidden_text)
    }
}

impl Key<'_, Option<PathBuf>> {
    /// A file or folder.
    pub fn path() -> Self {
        Key::new("path", SettingsReader::path)
    }
}

impl<'a> Key<'a, Vec<String>> {
    /// A list of texts. `values` describes them, in the plural.
    pub fn list(values: &str, default: &'a [&str]) -> Self {
        let read = move |reader: &mut SettingsReader, key: &str| reader.text_list(key, default);
        let key = Key::new(format!("list of {values}"), read);
        match default {
            [] => key,
            _ => key.by_default(format!("`{}`", default.join("`, `"))),
        }
    }

    /// A list of different topic levels.
    pub fn levels(default: &'a [&str]) -> Self {
        Key {
            read: Box::new(move |reader, key| reader.level_list(key, default)),
            ..Key::list("topic levels", default)
        }
    }

    /// Adds each text to one value. A text that `add` refuses is a mistake at its index.
    pub fn collected<T: Default>(
        self,
        add: impl Fn(&mut T, &str) -> Result<(), String> + 'a,
    ) -> Key<'a, T> {
        self.then(move |reader, key, texts| {
            let mut value = T::default();
            for (at, text) in texts.iter().enumerate() {
                if let Err(detail) = add(&mut value, text) {
                    reader.mistake(&format!("{key}[{at}]"), detail);
                }
            }
            value
        })
    }

    /// Converts each text.
    pub fn each<T>(self, parse: impl Fn(&str) -> Result<T, String> + 'a) -> Key<'a, Vec<T>> {
        self.collected(move |list: &mut Vec<T>, text| parse(text).map(|value| list.push(value)))
    }

    /// Records the mistake that `check` finds in a text. The text stays in the list, so that checks
    /// of other keys see the list as it is written.
    pub fn checked(self, check: impl Fn(&str) -> Option<String> + 'a) -> Self {
        self.collected(move |list: &mut Vec<String>, text| {
            list.push(text.to_owned());
            check(text).map_or(Ok(()), Err)
        })
    }
}

impl Key<'_, Vec<(String, String)>> {
    /// Texts under names that the operator chooses.
    pub fn table() -> Self {
        Key::new("table", |reader, key| {
            let entries = reader.texts_below(key);
            reader.show(key, entries.iter().cloned().collect::<serde_json::Value>());
            entries
        })
    }
}
