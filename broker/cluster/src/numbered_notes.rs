//! Notes of one kind in the meta group, each in a place with a number.
//!
//! `acknowledged alerts, browsers ─► **numbered notes** ─► meta group`. A place is free again after
//! its note, so the meta group does not grow.

use std::collections::HashSet;

use meridian_shard::{MetaState, notes};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Member;
use meridian_core::shards::Refused;

/// A kind of notes, which are stored as JSON.
pub struct NumberedNotes {
    /// Begins the name of each note. The number of its place follows.
    prefix: &'static str,
    /// Number of places.
    places: u64,
}

impl NumberedNotes {
    pub const fn new(prefix: &'static str, places: u64) -> Self {
        NumberedNotes { prefix, places }
    }

    /// All notes of this kind.
    pub fn read<N: DeserializeOwned>(&self, meta: &MetaState) -> Vec<N> {
        let noted = notes::noted_below(meta, self.prefix);
        // A free place has no numbers.
        let read = |numbers: &[u64]| serde_json::from_slice(&notes::to_bytes(numbers)?).ok();
        noted.filter_map(read).collect()
    }

    /// Saves a note in a place, and replaces the one that is there.
    pub async fn save<N: Serialize>(
        &self,
        cluster: &Member,
        place: u64,
        note: &N,
    ) -> Result<(), Refused> {
        let text = serde_json::to_vec(note).expect("a note can be written as JSON");
        let numbers = notes::from_bytes(&text);
        cluster.note(&self.name(place), numbers).await
    }

    /// Frees a place.
    pub async fn remove(&self, cluster: &Member, place: u64) -> Result<(), Refused> {
        cluster.note(&self.name(place), Vec::new()).await
    }

    /// All places. Nodes that save notes at the same time probably choose different ones, because
    /// the search begins at another place for each `hash`.
    pub fn places_from(&self, hash: u64) -> impl Iterator<Item = u64> + use<> {
        let first = hash % self.places;
        (first..self.places).chain(0..first)
    }

    /// The first place for a note with this `hash` that is not `taken`.
    pub fn free_place(&self, hash: u64, taken: impl Iterator<Item = u64>) -> Option<u64> {
        let taken: HashSet<u64> = taken.collect();
        let mut places = self.places_from(hash);
        places.find(|place| !taken.contains(place))
    }

    fn name(&self, place: u64) -> String {
        format!("{}{place}", self.prefix)
    }
}

#[cfg(test)]
mod tests {
    use meridian_shard::MemoryStore;

    use super::*;

    const NOTES: NumberedNotes = NumberedNotes::new("\0test-", 4);

    #[test]
    fn a_note_is_found_until_its_place_is_free() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        let text = notes::from_bytes(br#""ann""#);
        meta.apply(&notes::entry("\0test-3", text), &mut store);
        assert_eq!(NOTES.read::<String>(&meta), ["ann"]);
        meta.apply(&notes::entry(&NOTES.name(3), Vec::new()), &mut store);
        assert!(NOTES.read::<String>(&meta).is_empty());
    }

    #[test]
    fn the_search_for_a_free_place_begins_at_the_hash_and_looks_at_all_places() {
        let free = |hash, taken: &[u64]| NOTES.free_place(hash, taken.iter().copied());
        assert_eq!(free(6, &[]), Some(2));
        assert_eq!(free(6, &[2, 3]), Some(0));
        assert_eq!(free(6, &[0, 1, 2, 3]), None);
    }
}
