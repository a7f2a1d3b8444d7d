//! The differences between the old system and the result of an import.

use std::collections::BTreeMap;

use serde::Serialize;

/// The kind of a difference, the most serious one first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FindingKind {
    /// A client may do more than before. The operator must accept that.
    Wider,
    /// An object was not imported.
    LeftOut,
    /// An object was imported, and behaves differently.
    Differs,
}

/// One difference, with all places that have it.
#[derive(Debug, Serialize)]
pub struct ImportFinding<'a> {
    /// Its kind.
    pub kind: FindingKind,
    /// The difference in words.
    pub text: &'a str,
    /// Lines of files, or names of objects.
    pub places: &'a [String],
}

/// All differences. Equal ones are one finding, so that 50,000 users make no 50,000 lines.
#[derive(Debug, Default)]
pub struct ImportReport(BTreeMap<(FindingKind, String), Vec<String>>);

impl ImportReport {
    /// The findings, by kind.
    pub fn findings(&self) -> impl Iterator<Item = ImportFinding<'_>> {
        self.0.iter().map(|((kind, text), places)| ImportFinding {
            kind: *kind,
            text,
            places,
        })
    }

    /// Records that the object at `place` is not imported.
    pub fn left_out(&mut self, place: &str, text: &str) {
        self.add(FindingKind::LeftOut, place, text);
    }

    /// Records that the object at `place` behaves differently.
    pub fn differs(&mut self, place: &str, text: &str) {
        self.add(FindingKind::Differs, place, text);
    }

    pub(crate) fn wider(&mut self, place: &str, text: &str) {
        self.add(FindingKind::Wider, place, text);
    }

    fn add(&mut self, kind: FindingKind, place: &str, text: &str) {
        let places = self.0.entry((kind, text.to_owned())).or_default();
        if places.last().is_none_or(|last| last != place) {
            places.push(place.to_owned());
        }
    }

    /// The places of the findings of `kind` whose text has `part`.
    #[cfg(test)]
    pub(crate) fn places(&self, kind: FindingKind, part: &str) -> Vec<&str> {
        let findings = self.findings();
        let found = findings.filter(|found| found.kind == kind && found.text.contains(part));
        let places = found.flat_map(|found| found.places);
        places.map(String::as_str).collect()
    }
}
