//! Finds the values whose patterns may match a name, without a look at the others.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::names::NamePattern;

/// Values by the text with which their patterns begin. Each value has an id.
#[derive(Debug)]
pub(super) struct NameIndex<T> {
    by_start: HashMap<Box<str>, BTreeMap<Arc<str>, Arc<T>>>,
    /// Number of the keys of `by_start` that have each length. Only these lengths are looked up.
    lengths: BTreeMap<usize, usize>,
}

impl<T> Default for NameIndex<T> {
    fn default() -> Self {
        NameIndex {
            by_start: HashMap::new(),
            lengths: BTreeMap::new(),
        }
    }
}

impl<T> Clone for NameIndex<T> {
    fn clone(&self) -> Self {
        NameIndex {
            by_start: self.by_start.clone(),
            lengths: self.lengths.clone(),
        }
    }
}

/// The texts with which the names of `patterns` begin. `None` stands for all names.
pub(super) fn starts(patterns: Option<&[NamePattern]>) -> Vec<String> {
    match patterns {
        Some(patterns) => patterns.iter().map(NamePattern::start).collect(),
        None => vec![String::new()],
    }
}

/// The name under which a whole client id is found together with a user, or with the beginning of
/// one. It begins with the client id, so a search for it also finds the beginnings of client ids.
pub(super) fn id_with_user(id: &str, user: &str) -> String {
    [id, "\u{1}", user].concat()
}

impl<T> NameIndex<T> {
    pub(super) fn insert(&mut self, start: &str, id: &Arc<str>, value: &Arc<T>) {
        let values = self.by_start.entry(start.into()).or_default();
        if values.is_empty() {
            *self.lengths.entry(start.len()).or_default() += 1;
        }
        values.insert(Arc::clone(id), Arc::clone(value));
    }

    pub(super) fn remove(&mut self, start: &str, id: &str) {
        let Some(values) = self.by_start.get_mut(start) else {
            return;
        };
        values.remove(id);
        if !values.is_empty() {
            return;
        }
        self.by_start.remove(start);
        match self.lengths.get_mut(&start.len()) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.lengths.remove(&start.len())),
        }
    }

    pub(super) fn get(&self, start: &str, id: &str) -> Option<&Arc<T>> {
        self.by_start.get(start)?.get(id)
    }

    /// The values whose patterns begin as `name` does.
    pub(super) fn find(&self, name: impl AsRef<str>) -> impl Iterator<Item = &T> {
        let lengths = self.lengths.range(..=name.as_ref().len());
        let values =
            lengths.filter_map(move |(length, _)| self.by_start.get(name.as_ref().get(..*length)?));
        values.flatten().map(|(_, value)| &**value)
    }
}
