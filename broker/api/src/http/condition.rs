//! Conditional requests: `ETag`, `If-None-Match` and `If-Match` (RFC 9110 §13.1).
//!
//! The tag of an object is the revision that its last change has made. A client that sends it back
//! with a change does not overwrite the change of another client.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use meridian_auth::VisibleRegions;
use meridian_gateways::http::HttpProblem;

/// Revision of an object, and the part of it that the caller sees.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ObjectVersion {
    revision: u64,
    /// Hash of the caller's regions, if they are limited.
    part: Option<u64>,
}

impl From<u64> for ObjectVersion {
    fn from(revision: u64) -> Self {
        ObjectVersion {
            revision,
            part: None,
        }
    }
}

impl ObjectVersion {
    /// The version of a list for a caller with these regions. A client that changes its user must
    /// not take the list of the former user for the current one.
    pub(crate) fn seen_with(regions: &VisibleRegions, revision: u64) -> Self {
        let part = regions.names().map(|names| {
            let mut hasher = DefaultHasher::new();
            names.hash(&mut hasher);
            hasher.finish()
        });
        ObjectVersion { revision, part }
    }

    fn tag(self) -> String {
        match self.part {
            None => tag(self.revision),
            Some(part) => format!("\"{}-{part:x}\"", self.revision),
        }
    }
}

/// Requirements of a request for the object that it changes.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Condition {
    /// The object exists, and has one of these tags.
    if_match: Option<Tags>,
    /// The object does not exist, or has none of these tags.
    if_none_match: Option<Tags>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Tags {
    /// `*`: any object that exists.
    Any,
    Listed(Vec<String>),
}

/// How tags are compared (RFC 9110 §8.8.3.2). A proxy that compresses answers makes their tags
/// weak.
#[derive(Debug, Clone, Copy)]
enum TagComparison {
    /// A weak tag is equal to no other.
    Strong,
    Weak,
}

impl Condition {
    /// Reads the condition of a request.
    pub(crate) fn read(headers: &HeaderMap) -> Result<Self, HttpProblem> {
        Ok(Condition {
            if_match: Tags::read(headers, header::IF_MATCH)?,
            if_none_match: Tags::read(headers, header::IF_NONE_MATCH)?,
        })
    }

    /// The object must have this revision, if there is one.
    pub(crate) fn revision(revision: Option<u64>) -> Self {
        Condition {
            if_match: revision.map(|revision| Tags::Listed(vec![tag(revision)])),
            if_none_match: None,
        }
    }

    /// Whether the request has a condition.
    pub(crate) fn is_given(&self) -> bool {
        *self != Condition::default()
    }

    /// Checks the condition for an object with this revision; `None` if it does not exist. `what`:
    /// the object in words.
    pub(crate) fn check(&self, revision: Option<u64>, what: &str) -> Result<(), HttpProblem> {
        let matches = |tags: &Option<Tags>, comparison| {
            let tags = tags.as_ref();
            tags.map(|tags| revision.is_some_and(|revision| tags.have(revision, comparison)))
        };
        if matches(&self.if_match, TagComparison::Strong) == Some(false) {
            let detail = match revision {
                Some(revision) => format!(
                    "{what} has changed, and has the ETag {}: read it again, and repeat your change",
                    tag(revision)
                ),
                None => format!("{what} does not exist any more"),
            };
            return Err(HttpProblem::precondition_failed(detail).at(header::IF_MATCH.as_str()));
        }
        if matches(&self.if_none_match, TagComparison::Weak) == Some(true) {
            let detail = format!("{what} exists: send If-Match with its ETag to replace it");
            return Err(HttpProblem::precondition_failed(detail).at(header::IF_NONE_MATCH.as_str()));
        }
        Ok(())
    }
}

impl Tags {
    fn read(headers: &HeaderMap, name: HeaderName) -> Result<Option<Self>, HttpProblem> {
        let wrong = || {
            let detail = "must be *, or the ETag of an earlier answer with its quotes";
            HttpProblem::malformed(name.as_str(), detail)
        };
        let mut listed = Vec::new();
        for value in headers.get_all(&name) {
            let value = value.to_str().map_err(|_| wrong())?;
            listed.extend(value.split(',').map(|tag| tag.trim().to_owned()));
        }
        if listed.is_empty() {
            return Ok(None);
        }
        if listed == ["*"] {
            return Ok(Some(Tags::Any));
        }
        let is_quoted = |tag: &String| {
            let opaque = tag.strip_prefix("W/").unwrap_or(tag);
            opaque.len() >= 2 && opaque.starts_with('"') && opaque.ends_with('"')
        };
        match listed.iter().all(is_quoted) {
            true => Ok(Some(Tags::Listed(listed))),
            false => Err(wrong()),
        }
    }

    /// Whether an object of this revision has one of the tags, whichever part of it the caller saw.
    fn have(&self, revision: u64, comparison: TagComparison) -> bool {
        let Tags::Listed(tags) = self else {
            return true;
        };
        let current = revision.to_string();
        let is_current = |tag: &String| {
            let tag = match comparison {
                TagComparison::Strong => tag.as_str(),
                TagComparison::Weak => tag.strip_prefix("W/").unwrap_or(tag),
            };
            let opaque = tag.strip_prefix('"').and_then(|tag| tag.strip_suffix('"'));
            let revision = opaque.and_then(|opaque| opaque.split('-').next());
            revision == Some(current.as_str())
        };
        tags.iter().any(is_current)
    }

    /// Whether one of the tags is that of `version`. The comparison is weak.
    fn have_version(&self, version: ObjectVersion) -> bool {
        let Tags::Listed(tags) = self else {
            return true;
        };
        let current = version.tag();
        tags.iter()
            .any(|tag| tag.strip_prefix("W/").unwrap_or(tag) == current)
    }
}

fn tag(revision: u64) -> String {
    format!("\"{revision}\"")
}

/// Adds the `ETag` of an object of this version.
pub(crate) fn tagged(mut response: Response, version: impl Into<ObjectVersion>) -> Response {
    // Digits in quotes are a valid value.
    if let Ok(tag) = HeaderValue::from_str(&version.into().tag()) {
        response.headers_mut().insert(header::ETAG, tag);
    }
    response
}

/// The answer for a client that has this version already; `None` if it needs the object.
pub(crate) fn unchanged(
    headers: &HeaderMap,
    version: impl Into<ObjectVersion>,
) -> Result<Option<Response>, HttpProblem> {
    let version = version.into();
    let known = Tags::read(headers, header::IF_NONE_MATCH)?;
    let is_known = known.is_some_and(|tags| tags.have_version(version));
    Ok(is_known.then(|| tagged(StatusCode::NOT_MODIFIED.into_response(), version)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn condition(name: HeaderName, value: &str) -> Result<Condition, HttpProblem> {
        let value = HeaderValue::from_str(value).expect("a value");
        Condition::read(&HeaderMap::from_iter([(name, value)]))
    }

    #[test]
    fn a_change_is_refused_if_its_tag_is_of_another_revision() {
        for (name, value, revision, is_met) in [
            (header::IF_MATCH, "\"7\"", Some(7), true),
            (header::IF_MATCH, "\"6\", \"7\"", Some(7), true),
            (header::IF_MATCH, "\"6\"", Some(7), false),
            (header::IF_MATCH, "W/\"7\"", Some(7), false),
            (header::IF_MATCH, "\"7\"", None, false),
            (header::IF_MATCH, "*", Some(7), true),
            (header::IF_MATCH, "*", None, false),
            (header::IF_NONE_MATCH, "*", None, true),
            (header::IF_NONE_MATCH, "*", Some(7), false),
        ] {
            let condition = condition(name.clone(), value).expect(value);
            let checked = condition.check(revision, "fence yard");
            assert_eq!(checked.is_ok(), is_met, "{name}: {value} for {revision:?}");
        }
        for wrong in ["7", "", "\"", "*, \"7\""] {
            assert!(condition(header::IF_MATCH, wrong).is_err(), "{wrong}");
        }
        assert!(!Condition::read(&HeaderMap::new()).expect("none").is_given());
    }

    #[test]
    fn a_list_is_unchanged_only_for_a_caller_with_the_same_regions() {
        let of = |names: &[&str]| VisibleRegions::only(names.iter().map(|name| (*name).to_owned()));
        let callers = [of(&["*"]), of(&["hel"]), of(&["hel", "tku"])];
        for (at, first) in callers.iter().enumerate() {
            let tag = ObjectVersion::seen_with(first, 7).tag();
            let value = HeaderValue::from_str(&tag).expect("a value");
            let headers = HeaderMap::from_iter([(header::IF_NONE_MATCH, value)]);
            for (next, caller) in callers.iter().enumerate() {
                let answer =
                    unchanged(&headers, ObjectVersion::seen_with(caller, 7)).expect("a tag");
                assert_eq!(answer.is_some(), at == next, "{tag}");
            }
            let change = condition(header::IF_MATCH, &tag).expect("a tag");
            assert!(change.check(Some(7), "the list").is_ok());
            assert!(change.check(Some(8), "the list").is_err());
        }
    }
}
