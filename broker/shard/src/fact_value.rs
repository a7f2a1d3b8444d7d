//! The value of one fact, which remembers its parsed JSON.
//!
//! A change of a fact replaces its whole value, so the parsed form is never out of date.

use std::any::Any;
use std::sync::{Arc, OnceLock};

use serde::de::DeserializeOwned;

/// See the module. Two values are equal if their bytes are.
pub struct FactValue {
    bytes: Box<[u8]>,
    parsed: OnceLock<Arc<dyn Any + Send + Sync>>,
}

impl FactValue {
    pub(crate) fn new(bytes: &[u8]) -> Self {
        FactValue {
            bytes: bytes.into(),
            parsed: OnceLock::new(),
        }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Its JSON; `None` if that is no `T`. Only the type of the first reader is remembered.
    #[must_use]
    pub fn parsed<T: DeserializeOwned + Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        if let Some(Ok(known)) = self.parsed.get().cloned().map(Arc::downcast) {
            return Some(known);
        }
        let parsed: Arc<T> = Arc::new(serde_json::from_slice(&self.bytes).ok()?);
        self.parsed.get_or_init(|| parsed.clone());
        Some(parsed)
    }
}

impl PartialEq for FactValue {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for FactValue {}

impl std::fmt::Debug for FactValue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.bytes.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_parsed_once_and_can_still_be_read_as_another_type() {
        let value = FactValue::new(b"7");
        assert_eq!(value.parsed::<String>(), None);
        let first = value.parsed::<u32>().unwrap();
        assert_eq!(value.parsed::<f64>().as_deref(), Some(&7.0));
        assert!(Arc::ptr_eq(&first, &value.parsed().unwrap()));
        assert_eq!(value, FactValue::new(b"7"));
    }
}
