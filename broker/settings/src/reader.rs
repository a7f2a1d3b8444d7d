//! Reads keys by their path, and reports those that the program does not know.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use serde_json::{Value as Json, json};
use toml::Value;

use crate::mistake::Mistake;
use crate::region_names::region_mistake;
use crate::toml_text::parse_table;
use crate::units::{self, Unit};

/// Kind of value that a key has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ValueKind {
    /// Text, a list or a truth value.
    Other,
    /// Number with or without a unit. The text describes the range.
    Measured(String),
}

/// A key as the reference describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyDescription {
    /// Path of the section from which the program has read it.
    pub section: String,
    /// Its name in the section.
    pub name: String,
    /// Its meaning.
    pub text: String,
    /// The valid values.
    pub values: String,
    /// The default.
    pub default: String,
}

/// Operators see this in place of a secret.
const HIDDEN: &str = "***";
/// Prefix of environment variables that set a key.
const PREFIX: &str = "MERIDIAN__";

/// Keys of one configuration. The program reads each of them once.
#[derive(Debug, Default)]
pub struct SettingsReader {
    /// The folder at which relative paths begin.
    folder: PathBuf,
    /// Values that are not read yet, by path.
    values: BTreeMap<String, Value>,
    /// Paths that have a value in the file or in the environment.
    given: BTreeSet<String>,
    sections: BTreeSet<String>,
    /// Paths that the program has read, and their kind of value.
    known: BTreeMap<String, ValueKind>,
    /// Paths in sections that are absent.
    suggested: Vec<String>,
    ignored: Vec<String>,
    /// Files and folders that were read, each with its key.
    paths: Vec<(String, PathBuf)>,
    descriptions: Vec<KeyDescription>,
    /// The values in force as operators see them, by path.
    shown: BTreeMap<String, Json>,
    mistakes: Vec<Mistake>,
}

/// Returns the environment variables of this process that set a key. Others may have any bytes.
///
/// # Errors
/// Names a variable that is not valid UTF-8.
pub fn environment() -> Result<Vec<(String, String)>, String> {
    std::env::vars_os()
        .filter(|(name, _)| name.as_encoded_bytes().starts_with(PREFIX.as_bytes()))
        .map(|(name, value)| match (name.to_str(), value.to_str()) {
            (Some(name), Some(value)) => Ok((name.to_owned(), value.to_owned())),
            _ => Err(format!(
                "the environment variable {} is not valid UTF-8",
                name.display()
            )),
        })
        .collect()
}

impl SettingsReader {
    /// Reads the text of a file. Values in `environment` replace those of the file.
    ///
    /// # Errors
    /// Names the line that is not valid TOML.
    pub fn parse(
        text: &str,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, Mistake> {
        let table = parse_table(text)?;
        let mut reader = SettingsReader::default();
        reader.flatten("", table);
        for (name, value) in environment {
            let Some(path) = name.strip_prefix(PREFIX) else {
                continue;
            };
            let path = path.to_ascii_lowercase().replace("__", ".");
            reader.add_sections(&path);
            reader.values.insert(path, Value::String(value));
        }
        reader.given = reader.values.keys().cloned().collect();
        Ok(reader)
    }

    /// Lets relative paths begin at `folder` instead of the working directory.
    #[must_use]
    pub fn in_folder(mut self, folder: &Path) -> Self {
        folder.clone_into(&mut self.folder);
        self
    }

    fn flatten(&mut self, path: &str, table: toml::Table) {
        for (key, value) in table {
            let path = if path.is_empty() {
                key
            } else {
                format!("{path}.{key}")
            };
            match value {
                Value::Table(table) => {
                    self.sections.insert(path.clone());
                    self.flatten(&path, table);
                }
                leaf => {
                    self.values.insert(path, leaf);
                }
            }
        }
    }

    fn add_sections(&mut self, path: &str) {
        for (at, _) in path.match_indices('.') {
            self.sections.insert(path[..at].to_owned());
        }
    }

    /// Whether the configuration has `[section]`, or a key below it.
    #[must_use]
    pub fn has_section(&self, section: &str) -> bool {
        self.sections.contains(section)
    }

    /// Names of the sections directly below `section`.
    pub fn subsections(&mut self, section: &str) -> Vec<String> {
        let prefix = format!("{section}.");
        let below = self
            .sections
            .iter()
            .filter_map(|path| path.strip_prefix(&prefix));
        below
            .filter(|name| !name.contains('.'))
            .map(str::to_owned)
            .collect()
    }

    /// Reads all keys below `section`. For sections in which the user chooses the names. Operators
    /// see only these names.
    pub fn texts_below(&mut self, section: &str) -> Vec<(String, String)> {
        let prefix = format!("{section}.");
        let keys: Vec<String> = self
            .values
            .keys()
            .filter(|key| key.starts_with(&prefix))
            .cloned()
            .collect();
        let read = |key: String| {
            let text = match self.take(&key)? {
                Value::Boolean(value) => value.to_string(),
                Value::String(text) => text,
                Value::Integer(number) => number.to_string(),
                other => {
                    self.mistake(&key, format!("must be a string, not {}", other.type_str()));
                    return None;
                }
            };
            Some((key[prefix.len()..].to_owned(), text))
        };
        let texts: Vec<(String, String)> = keys.into_iter().filter_map(read).collect();
        let names = texts.iter().map(|(name, _)| (name.as_str(), HIDDEN));
        self.show(section, names.collect::<Json>());
        texts
    }

    /// Lets a mistake suggest the keys that `read` reads, although their section is absent.
    pub fn suggest<T>(&mut self, read: impl FnOnce(&mut SettingsReader) -> T) {
        let mut empty = SettingsReader::default();
        read(&mut empty);
        self.suggested.extend(empty.known.into_keys());
    }

    /// Accepts unknown keys in `section`.
    pub fn ignore_section(&mut self, section: &str) {
        self.ignored.push(format!("{section}."));
    }

    /// Records a mistake that only the caller can find.
    pub fn mistake(&mut self, key: &str, message: String) {
        self.mistakes.push(Mistake::new(key, message));
    }

    /// Whether a mistake was recorded at `key`, or below it.
    #[must_use]
    pub fn has_mistake(&self, key: &str) -> bool {
        let is_below = |found: &str| {
            let rest = found.strip_prefix(key);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
        };
        self.mistakes.iter().any(|mistake| is_below(&mistake.key))
    }

    fn take(&mut self, key: &str) -> Option<Value> {
        self.known.entry(key.to_owned()).or_insert(ValueKind::Other);
        self.values.remove(key)
    }

    /// Keys that the program has read, with their kind of value.
    #[must_use]
    pub fn known(&self) -> &BTreeMap<String, ValueKind> {
        &self.known
    }

    /// The files and folders that [`SettingsReader::path`] has returned, each with its key.
    #[must_use]
    pub fn paths(&self) -> &[(String, PathBuf)] {
        &self.paths
    }

    /// The descriptions of the keys that were read as a [`Key`](crate::Key), in that order.
    #[must_use]
    pub fn descriptions(&self) -> &[KeyDescription] {
        &self.descriptions
    }

    pub(crate) fn describe(&mut self, description: KeyDescription) {
        self.descriptions.push(description);
    }

    /// Lets the next read of `key` find `text`.
    pub(crate) fn set_default(&mut self, key: &str, text: String) {
        self.values.insert(key.to_owned(), Value::String(text));
    }

    /// Replaces the value that operators see at `key`.
    pub fn show(&mut self, key: &str, value: impl Into<Json>) {
        self.shown.insert(key.to_owned(), value.into());
    }

    /// The keys that were read, by section, with their values in force and without secrets. A
    /// number is in its base unit, which ends its name: `connect_timeout_s`.
    #[must_use]
    pub fn shown(&self) -> Json {
        let mut sections = json!({});
        for (key, value) in &self.shown {
            let place = key.split('.').fold(&mut sections, |at, name| &mut at[name]);
            value.clone_into(place);
        }
        sections
    }

    /// Whether `key` has a value in the file or in the environment.
    #[must_use]
    pub fn is_given(&self, key: &str) -> bool {
        self.given.contains(key)
    }

    /// The text at `key`, if it has one. To be called before the key is read.
    #[must_use]
    pub fn peek(&self, key: &str) -> Option<&str> {
        self.values.get(key)?.as_str()
    }

    /// Reads text, or a whole number as text.
    pub fn text(&mut self, key: &str) -> Option<String> {
        let text = self.hidden_text(key);
        self.show(key, text.clone());
        text
    }

    /// Reads text that is or may contain a secret. Operators see only whether it is set.
    pub fn hidden_text(&mut self, key: &str) -> Option<String> {
        let value = self.take(key);
        self.show(key, value.as_ref().map(|_| HIDDEN));
        match value? {
            Value::String(text) => Some(text),
            Value::Integer(number) => Some(number.to_string()),
            other => {
                self.mistake(key, format!("must be a string, not {}", other.type_str()));
                None
            }
        }
    }

    /// Reads the path of a file or folder.
    pub fn path(&mut self, key: &str) -> Option<PathBuf> {
        self.path_from(key, &self.folder.clone())
    }

    /// Reads a path that begins at `folder` if it is relative.
    pub fn path_from(&mut self, key: &str, folder: &Path) -> Option<PathBuf> {
        let text = self.text(key)?;
        if let Some(mistake) = path_mistake(&text) {
            self.mistake(key, mistake);
            return None;
        }
        let path = folder.join(text);
        self.show(key, path.display().to_string());
        if self.is_given(key) {
            self.paths.push((key.to_owned(), path.clone()));
        }
        Some(path)
    }

    /// Reads text, and converts it with `read`.
    pub fn parsed<T>(&mut self, key: &str, read: impl Fn(&str) -> Result<T, String>) -> Option<T> {
        let text = self.text(key)?;
        match read(&text) {
            Ok(value) => Some(value),
            Err(problem) => {
                self.mistake(key, problem);
                None
            }
        }
    }

    /// `true` or `false`.
    pub fn boolean(&mut self, key: &str, default: bool) -> bool {
        let value = self.optional_boolean(key).unwrap_or(default);
        self.show(key, value);
        value
    }

    pub(crate) fn optional_boolean(&mut self, key: &str) -> Option<bool> {
        let value = self.take(key)?;
        let read = match &value {
            Value::Boolean(value) => Some(*value),
            // All values of the environment are text.
            Value::String(text) => text.parse().ok(),
            _ => None,
        };
        if read.is_none() {
            self.mistake(key, format!("must be true or false, not {value}"));
        }
        self.show(key, read);
        read
    }

    /// A whole number from `min` to `max`.
    pub fn number(&mut self, key: &str, default: u64, min: u64, max: u64) -> u64 {
        self.measured_or(key, &units::COUNT, min..=max, default)
    }

    /// Reads a value with a unit, within `range`. Returns `None` if the key is absent, or if its
    /// value is wrong and was recorded as a mistake.
    pub fn measured<T: PartialOrd>(
        &mut self,
        key: &str,
        unit: &Unit<T>,
        range: RangeInclusive<T>,
    ) -> Option<T> {
        self.ranged(key, unit, &range, false).flatten()
    }

    /// Does the same as [`SettingsReader::measured`], but returns `default` if the key is absent or
    /// wrong.
    pub fn measured_or<T: PartialOrd>(
        &mut self,
        key: &str,
        unit: &Unit<T>,
        range: RangeInclusive<T>,
        default: T,
    ) -> T {
        let value = self.measured(key, unit, range).unwrap_or(default);
        self.show_measured(key, unit, Some(&value));
        value
    }

    /// Does the same as [`SettingsReader::measured_or`], but also accepts `off` for none.
    pub fn measured_or_off<T: PartialOrd>(
        &mut self,
        key: &str,
        unit: &Unit<T>,
        range: RangeInclusive<T>,
        default: Option<T>,
    ) -> Option<T> {
        let value = self.ranged(key, unit, &range, true).unwrap_or(default);
        self.show_measured(key, unit, value.as_ref());
        value
    }

    /// Reads every number of the configuration, so that none is without a range. `Some(None)`
    /// stands for `off`.
    pub(crate) fn ranged<T: PartialOrd>(
        &mut self,
        key: &str,
        unit: &Unit<T>,
        range: &RangeInclusive<T>,
        accepts_off: bool,
    ) -> Option<Option<T>> {
        let or_off = if accepts_off { ", or off" } else { "" };
        let allowed = format!("{}{or_off}", unit.in_words(range));
        let value = self.take(key);
        self.known
            .insert(key.to_owned(), ValueKind::Measured(allowed.clone()));
        self.show_measured(key, unit, None);
        let text = match value? {
            Value::String(text) => text,
            other => other.to_string(),
        };
        let read = match accepts_off {
            true => units::or_off(&text, |text| unit.within(text, range)),
            false => unit.within(&text, range).map(Some),
        };
        match read {
            Ok(value) => {
                self.show_measured(key, unit, value.as_ref());
                Some(value)
            }
            Err(problem) => {
                self.mistake(key, format!("{problem}; it must be {allowed}"));
                None
            }
        }
    }

    fn show_measured<T>(&mut self, key: &str, unit: &Unit<T>, value: Option<&T>) {
        self.show(&format!("{key}{}", unit.suffix), value.map(unit.number));
    }

    /// Reads a list of texts, or one text with commas.
    pub fn text_list(&mut self, key: &str, default: &[&str]) -> Vec<String> {
        let default = || default.iter().map(|&text| text.to_owned()).collect();
        let list: Vec<String> = match self.take(key) {
            None => default(),
            Some(Value::Array(list)) => {
                let texts: Option<Vec<String>> = list
                    .iter()
                    .map(|item| item.as_str().map(str::to_owned))
                    .collect();
                texts.unwrap_or_else(|| {
                    self.mistake(key, "must be a list of strings".into());
                    default()
                })
            }
            Some(Value::String(text)) => {
                text.split(',').map(|item| item.trim().to_owned()).collect()
            }
            Some(other) => {
                self.mistake(
                    key,
                    format!("must be a list of texts, not {}", other.type_str()),
                );
                default()
            }
        };
        self.show(key, list.clone());
        list
    }

    /// Reads a list of topic levels. A repeated level is a mistake.
    pub fn level_list(&mut self, key: &str, default: &[&str]) -> Vec<String> {
        let list = self.text_list(key, default);
        let mut seen = BTreeSet::new();
        for (at, level) in list.iter().enumerate() {
            if let Some(mistake) = region_mistake(level) {
                self.mistake(&format!("{key}[{at}]"), mistake);
            }
            if !seen.insert(level) {
                self.mistakes.push(Mistake::new(
                    format!("{key}[{at}]"),
                    format!("`{level}` is listed twice"),
                ));
            }
        }
        list
    }

    /// Returns all mistakes, unknown keys among them.
    #[must_use]
    pub fn finish(mut self) -> Vec<Mistake> {
        for key in self.values.keys() {
            if self.ignored.iter().any(|prefix| key.starts_with(prefix)) {
                continue;
            }
            let section = |key: &str| key.rsplit_once('.').map(|(section, _)| section.to_owned());
            let near = self
                .known
                .keys()
                .chain(&self.suggested)
                .map(|known| {
                    let distance = strsim::damerau_levenshtein(key, known);
                    // Prefers a key of the same section to one that is as near elsewhere.
                    (distance, section(key) != section(known), known)
                })
                .min()
                .filter(|(distance, ..)| *distance <= 8);
            let problem = match near {
                Some((.., known)) => format!("unknown key; did you mean {known}?"),
                None => "unknown key".to_owned(),
            };
            self.mistakes.push(Mistake::new(key.clone(), problem));
        }
        self.mistakes.sort_by(|a, b| a.key.cmp(&b.key));
        self.mistakes
    }
}

/// Returns the reason why `text` is probably not the path that its author means.
fn path_mistake(text: &str) -> Option<String> {
    if text.is_empty() {
        return Some("is empty: write a path, or remove the key".to_owned());
    }
    let first = text.split('/').next().unwrap_or_default();
    let is_home = first == "~" || first.starts_with('~') && text.len() > first.len();
    is_home.then(|| {
        format!(
            "`{text}`: `~` is not replaced by the home directory; write the full path, or `./{text}` for a folder of that name"
        )
    })
}
