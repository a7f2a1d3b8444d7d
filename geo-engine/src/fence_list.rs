//! Reads the Features of a file one after the other, so that only one of them is a tree at a time.
//!
//! `JSON or KML ─► **list** ─► ids and texts of valid fences`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::fence::Fence;
use crate::fence_error::{FenceError, FenceFault, Result};
use crate::json_members::JsonMembers;
use crate::json_parts::json_tree_bytes;

/// Memory for the values of one Feature. It has room for all positions that a fence may have.
pub(crate) const FEATURE_TREE_BYTES_MAX: usize = 16 << 20;

pub(crate) fn too_many_values(place: &str) -> FenceError {
    let max_mib = FEATURE_TREE_BYTES_MAX >> 20;
    FenceError::new(place, FenceFault::TooManyValues { max_mib })
}

/// Checks that a new Feature at `place` can be parsed. Fences in the log have no such limit.
///
/// # Errors
///
/// Its values would need too much memory.
pub fn check_feature_size(text: &str, place: &str) -> Result<()> {
    match json_tree_bytes(text.as_bytes()) > FEATURE_TREE_BYTES_MAX {
        true => Err(too_many_values(place)),
        false => Ok(()),
    }
}

/// A Feature that is no fence.
#[derive(Debug)]
pub struct WrongFeature {
    /// The mistake, with its place in the collection.
    pub error: Box<FenceError>,
    /// The same for people.
    pub words: String,
}

impl WrongFeature {
    fn new(error: FenceError, text: &str) -> Self {
        WrongFeature {
            words: error.describe(&serde_json::from_str(text).unwrap_or_default()),
            error: Box::new(error),
        }
    }
}

/// The id and the text of each Feature of a collection. `prepare` first gets its members and its
/// place, and returns whether it has changed them.
pub fn read_features<'a>(
    features: impl Iterator<Item = Result<Cow<'a, str>>>,
    prepare: impl Fn(&mut JsonMembers<'_>, &str) -> Result<bool>,
) -> impl Iterator<Item = std::result::Result<(String, String), WrongFeature>> {
    let mut indexes: BTreeMap<Box<str>, usize> = BTreeMap::new();
    features.enumerate().map(move |(index, text)| {
        let place = format!("/features/{index}");
        let text = text.and_then(|text| check_feature_size(&text, &place).map(|()| text));
        let text = text.map_err(|error| WrongFeature::new(error, "null"))?;
        let mut changed = None;
        if let Ok(mut members) = JsonMembers::read(&text)
            && prepare(&mut members, &place).map_err(|error| WrongFeature::new(error, &text))?
        {
            changed = Some(members.to_string());
        }
        let mut text = changed.unwrap_or_else(|| text.into_owned());
        text.shrink_to_fit();
        let wrong = |pointer, fault| WrongFeature::new(FenceError::new(pointer, fault), &text);
        let id = match Fence::from_geojson(&text, 0) {
            Ok(fence) => fence.id().to_owned(),
            Err(error) => return Err(wrong(place + &error.pointer, error.fault)),
        };
        if let Some(other) = indexes.insert(id.as_str().into(), index) {
            let other = format!("/features/{other}");
            return Err(wrong(place, FenceFault::SameId { id, other }));
        }
        Ok((id, text))
    })
}
