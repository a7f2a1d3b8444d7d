//! Parses requests; each mistake is a problem document that names its field.

use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;

use axum::extract::{FromRequestParts, Path, Query};
use axum::http::Uri;
use axum::http::request::Parts;
use meridian_gateways::http::HttpProblem;
use meridian_geo_engine::{json_entries, json_tree_bytes, parse_iso8601_ms};
use meridian_queries::history::HistoryQueryError;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::http::answer::Paged;

/// Largest number of results in one answer.
pub(crate) const LIMIT_MAX: usize = 10_000;
/// Memory for the values that are parsed at once, without their strings.
const TREE_BYTES_MAX: usize = 4 << 20;
/// One item of a long list, or all members beside such lists, bytes.
const PART_BYTES_MAX: usize = 256 << 10;

/// The single name in a path, such as a fence's id.
pub(crate) struct Name(pub(crate) String);

impl<S: Send + Sync> FromRequestParts<S> for Name {
    type Rejection = HttpProblem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, HttpProblem> {
        let path = Path::<String>::from_request_parts(parts, state).await;
        path.map(|Path(name)| Name(name))
            .map_err(|error| HttpProblem::malformed("path", error.body_text()))
    }
}

/// A request's parameters, each known and at most once.
#[derive(Debug)]
pub(crate) struct Parameters(Vec<(String, String)>);

/// The parameters of a route that release 0.1 answered with any parameters: it ignores unknown
/// ones.
pub(crate) struct Lenient(pub(crate) Parameters);

/// The parameters of a route that takes `device` several times, because an id may have a comma.
pub(crate) struct WithDevices {
    pub(crate) parameters: Parameters,
    pub(crate) devices: Vec<String>,
}

/// The names of the parameters in the description of a route. The router adds them to each request,
/// so that a handler can read no parameter that the OpenAPI document lacks.
#[derive(Clone)]
pub(crate) struct Described(pub(crate) Arc<[String]>);

fn described(parts: &Parts) -> Vec<&str> {
    let names = parts.extensions.get::<Described>();
    let names = names.into_iter().flat_map(|names| names.0.iter());
    names.map(String::as_str).collect()
}

impl<S: Send + Sync> FromRequestParts<S> for Parameters {
    type Rejection = HttpProblem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, HttpProblem> {
        Parameters::read(&parts.uri, &described(parts))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Lenient {
    type Rejection = HttpProblem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, HttpProblem> {
        Parameters::read_known(&parts.uri, &described(parts)).map(Lenient)
    }
}

impl<S: Send + Sync> FromRequestParts<S> for WithDevices {
    type Rejection = HttpProblem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, HttpProblem> {
        let all = pairs(&parts.uri)?.into_iter();
        let (devices, others): (Vec<_>, _) = all.partition(|(name, _)| name == "device");
        Ok(WithDevices {
            parameters: Parameters::checked(others, &described(parts))?,
            devices: devices.into_iter().map(|(_, device)| device).collect(),
        })
    }
}

impl Parameters {
    /// Reads the parameters of `uri`; only those in `known` are allowed, because an ignored filter
    /// gives wrong results. Names that begin with `_` are ignored all the same: programs add a
    /// parameter such as `_=1700000000` to each URL, so that no cache answers.
    fn read(uri: &Uri, known: &[&str]) -> Result<Self, HttpProblem> {
        Self::checked(pairs(uri)?, known)
    }

    fn checked(all: Vec<(String, String)>, known: &[&str]) -> Result<Self, HttpProblem> {
        let is_unknown = |name: &str| !name.starts_with('_') && !known.contains(&name);
        if let Some((name, _)) = all.iter().find(|(name, _)| is_unknown(name)) {
            let expected = match known {
                [] => "this request has none".to_owned(),
                _ => format!("the parameters are {}", known.join(", ")),
            };
            let detail = format!("unknown parameter; {expected}");
            return Err(HttpProblem::invalid(name, detail));
        }
        Self::select(all, known)
    }

    /// Reads the parameters in `known` of `uri`, and ignores all others.
    fn read_known(uri: &Uri, known: &[&str]) -> Result<Self, HttpProblem> {
        Self::select(pairs(uri)?, known)
    }

    fn select(mut pairs: Vec<(String, String)>, known: &[&str]) -> Result<Self, HttpProblem> {
        pairs.retain(|(name, _)| known.contains(&name.as_str()));
        for (at, (name, _)) in pairs.iter().enumerate() {
            if pairs[..at].iter().any(|(earlier, _)| earlier == name) {
                return Err(HttpProblem::invalid(name, "is given twice"));
            }
        }
        Ok(Parameters(pairs))
    }

    /// Parameters that were not in a URI.
    pub(crate) fn of(pairs: Vec<(String, String)>) -> Self {
        Parameters(pairs)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, value)| value.as_str())
    }

    /// `limit`, from 1 to [`LIMIT_MAX`].
    pub(crate) fn limit(&self, default: usize) -> Result<usize, HttpProblem> {
        let Some(limit) = self.get("limit") else {
            return Ok(default);
        };
        limit
            .parse()
            .ok()
            .filter(|limit| (1..=LIMIT_MAX).contains(limit))
            .ok_or_else(|| {
                HttpProblem::invalid(
                    "limit",
                    format!("must be a whole number from 1 to {LIMIT_MAX}"),
                )
            })
    }

    /// `since`: the answer has events of this time or later.
    pub(crate) fn since(&self) -> Result<i64, HttpProblem> {
        self.time("since", i64::MIN)
    }

    /// The time in the parameter `name`, or else `default`.
    pub(crate) fn time(&self, name: &str, default: i64) -> Result<i64, HttpProblem> {
        let Some(time) = self.get(name) else {
            return Ok(default);
        };
        let detail = "must be a time: epoch milliseconds or seconds, or RFC 3339 such as \
                      2026-11-24T08:00:00Z";
        time_ms(time).ok_or_else(|| HttpProblem::invalid(name, detail))
    }

    /// `true` or `false`.
    pub(crate) fn boolean(&self, name: &str) -> Result<Option<bool>, HttpProblem> {
        let read = |text: &str| {
            text.parse()
                .map_err(|_| HttpProblem::invalid(name, "must be true or false".to_owned()))
        };
        self.get(name).map(read).transpose()
    }

    /// `N` finite numbers with commas between.
    pub(crate) fn numbers<const N: usize>(
        &self,
        name: &str,
    ) -> Result<Option<[f64; N]>, HttpProblem> {
        let Some(text) = self.get(name) else {
            return Ok(None);
        };
        let read: Result<Vec<f64>, _> = text
            .split(',')
            .map(|number| number.trim().parse())
            .collect();
        let read = read
            .ok()
            .filter(|read| read.iter().all(|number| number.is_finite()));
        let numbers = read.and_then(|read| <[f64; N]>::try_from(read).ok());
        let expected = || match N {
            1 => "must be a number".to_owned(),
            _ => format!("must be {N} numbers, separated by commas"),
        };
        numbers
            .map(Some)
            .ok_or_else(|| HttpProblem::invalid(name, expected()))
    }
}

fn pairs(uri: &Uri) -> Result<Vec<(String, String)>, HttpProblem> {
    let Query(pairs) = Query::try_from_uri(uri)
        .map_err(|error| HttpProblem::malformed("query", error.body_text()))?;
    Ok(pairs)
}

/// A time: epoch milliseconds, or seconds as in a fix, or RFC 3339.
pub(crate) fn time_ms(text: &str) -> Option<i64> {
    /// Numbers below this are seconds.
    const SECONDS_BELOW: f64 = 1e11;
    let number = text.parse().ok().filter(|number: &f64| number.is_finite());
    let number_ms = number.map(|number| match (0.0..SECONDS_BELOW).contains(&number) {
        true => number * 1e3,
        false => number,
    });
    match number_ms {
        Some(ms) => Some(ms.round() as i64),
        None => rfc3339_ms(text),
    }
}

/// A time of RFC 3339, as epoch milliseconds. Without an offset, it is in UTC.
pub(crate) fn rfc3339_ms(text: &str) -> Option<i64> {
    let ms = parse_iso8601_ms(text).or_else(|| parse_iso8601_ms(&format!("{text}Z")));
    ms.filter(|ms| *ms >= 0)
}

/// The mistake of an invalid cursor.
pub(crate) fn wrong_cursor() -> HttpProblem {
    HistoryQueryError::WrongCursor.into()
}

/// One page of a short list, by `limit` and `cursor`. Each entry comes with its place in the order
/// of the list. All nodes have the same places.
///
/// The cursor is the place of the last entry on the previous page. So the next page begins at the
/// right entry, also if that last one was removed meanwhile.
pub(crate) fn page<P: Ord + Display + FromStr, T>(
    parameters: &Parameters,
    mut entries: Vec<(P, T)>,
) -> Result<Paged<T>, HttpProblem> {
    let limit = parameters.limit(LIMIT_MAX)?;
    entries.sort_by(|(a, _), (b, _)| a.cmp(b));
    if let Some(cursor) = parameters.get("cursor") {
        let last: P = cursor.parse().map_err(|_| wrong_cursor())?;
        entries.retain(|(place, _)| *place > last);
    }
    let has_more = entries.len() > limit;
    entries.truncate(limit);
    let last = entries.last().filter(|_| has_more);
    let cursor = last.map(|(place, _)| place.to_string());
    let data = entries.into_iter().map(|(_, entry)| entry).collect();
    Ok(Paged::new(data, cursor))
}

fn not_json(error: impl Display) -> HttpProblem {
    HttpProblem::malformed("/", format!("the body is not valid JSON: {error}"))
}

/// Checks that a body is a JSON object, and returns its text.
pub(crate) fn object_text(body: &[u8]) -> Result<&str, HttpProblem> {
    let text = serde_json::from_slice::<&RawValue>(body)
        .map_err(not_json)?
        .get();
    let kind = match text.as_bytes()[0] {
        b'{' => return Ok(text),
        b'[' => "an array",
        b'"' => "a string",
        b'n' => "null",
        b't' | b'f' => "a boolean",
        _ => "a number",
    };
    let detail = format!("the body must be a JSON object, not {kind}");
    Err(HttpProblem::invalid("/", detail))
}

/// Reads a JSON object into `T`; a mistake names its place and the value found there.
pub(crate) fn object<T: DeserializeOwned>(body: &[u8]) -> Result<T, HttpProblem> {
    value(object_text(body)?, "")
}

/// Reads the JSON text at the pointer `at` of a body.
pub(crate) fn value<T: DeserializeOwned>(text: &str, at: &str) -> Result<T, HttpProblem> {
    let field = |below: &str| match format!("{at}{below:.1000}") {
        root if root.is_empty() => "/".to_owned(),
        field => field,
    };
    if json_tree_bytes(text.as_bytes()) > TREE_BYTES_MAX {
        let detail = format!(
            "has too many values: they need more than {} MiB of memory, which is the limit",
            TREE_BYTES_MAX >> 20
        );
        return Err(HttpProblem::too_large(field(""), detail));
    }
    let tree: Value = serde_json::from_str(text).map_err(not_json)?;
    serde_path_to_error::deserialize(tree).map_err(|error| {
        // The error repeats the wrong value, which may be long.
        let detail = format!("{:.1000}", error.inner().to_string());
        HttpProblem::invalid(field(&pointer(error.path())), detail)
    })
}

/// Reads a small part of a large body, such as an item of a list. `at` is its pointer.
pub(crate) fn part<T: DeserializeOwned>(text: &str, at: &str) -> Result<T, HttpProblem> {
    check_part(text.len(), at)?;
    value(text, at)
}

fn check_part(bytes: usize, at: &str) -> Result<(), HttpProblem> {
    if bytes <= PART_BYTES_MAX {
        return Ok(());
    }
    let detail =
        format!("is larger than {PART_BYTES_MAX} bytes, the limit for this part of the body");
    Err(HttpProblem::too_large(at, detail))
}

/// Reads a JSON object whose members `lists` may be long arrays. `T` gets them empty, and their
/// texts are returned. Other members count only if `is_read` says so.
pub(crate) fn with_lists<'a, T: DeserializeOwned, const N: usize>(
    body: &'a [u8],
    lists: [&str; N],
    is_read: fn(&str) -> bool,
) -> Result<(T, [&'a str; N]), HttpProblem> {
    let (mut others, mut texts) = (String::new(), ["[]"; N]);
    for (name, mut text) in json_entries(object_text(body)?) {
        match lists.iter().position(|list| *list == name) {
            Some(at) if text.starts_with('[') => texts[at] = std::mem::replace(&mut text, "[]"),
            Some(at) => texts[at] = "[]",
            None if is_read(&name) => {}
            None => continue,
        }
        check_part(
            others.len() + name.len() + text.len(),
            &format!("/{name:.100}"),
        )?;
        others += &format!("{}:{text},", Value::from(name));
    }
    let others = format!("{{{}}}", others.trim_end_matches(','));
    Ok((value(&others, "")?, texts))
}

/// A path as a JSON pointer (RFC 6901).
fn pointer(path: &serde_path_to_error::Path) -> String {
    use serde_path_to_error::Segment;
    path.iter()
        .map(|segment| match segment {
            Segment::Seq { index } => format!("/{index}"),
            Segment::Map { key } | Segment::Enum { variant: key } => {
                format!("/{}", key.replace('~', "~0").replace('/', "~1"))
            }
            Segment::Unknown => String::new(),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_time_has_the_forms_of_a_fix() {
        for (text, ms) in [
            ("1764000000", 1_764_000_000_000),
            ("1764000000.5", 1_764_000_000_500),
            ("1764000000123", 1_764_000_000_123),
            ("-1", -1),
            ("2025-11-24T16:00:00Z", 1_764_000_000_000),
            ("2025-11-24T16:00:00", 1_764_000_000_000),
            ("2025-11-24T16:00:00.123456+00:00", 1_764_000_000_123),
            ("2025-11-24T18:00:00+02:00", 1_764_000_000_000),
            ("2025-11-24T18:00:00.5+02:00", 1_764_000_000_500),
        ] {
            assert_eq!(time_ms(text), Some(ms), "{text}");
        }
        for text in ["", "yesterday", "NaN", "inf", "2025-11-24"] {
            assert_eq!(time_ms(text), None, "{text}");
        }
    }

    #[test]
    fn a_parameter_against_caches_is_ignored_and_an_unknown_filter_only_where_it_always_was() {
        let read = |query: &str, read: fn(&Uri, &[&str]) -> Result<Parameters, HttpProblem>| {
            let uri: Uri = format!("/api/v1/nodes?{query}").parse().expect("a URI");
            read(&uri, &["limit", "cursor"]).map(|parameters| parameters.0.len())
        };
        for (query, strict, lenient) in [
            ("", Some(0), Some(0)),
            ("_=1700000000", Some(0), Some(0)),
            ("_=1&_=2&_t=3&limit=5", Some(1), Some(1)),
            ("limt=5", None, Some(0)),
            ("format=json&pretty&pretty&limit=5", None, Some(1)),
            ("limit=5&limit=6", None, None),
        ] {
            assert_eq!(read(query, Parameters::read).ok(), strict, "{query}");
            assert_eq!(read(query, Parameters::read_known).ok(), lenient, "{query}");
        }
    }

    #[test]
    fn the_next_page_goes_on_behind_an_entry_that_was_removed_meanwhile() {
        let read = |places: &[u64], cursor: Option<&str>| {
            let limit = ("limit".to_owned(), "2".to_owned());
            let cursor = cursor.map(|cursor| ("cursor".to_owned(), cursor.to_owned()));
            let parameters = Parameters::of([limit].into_iter().chain(cursor).collect());
            let entries = places.iter().map(|place| (*place, json!(place)));
            page(&parameters, entries.collect()).map(|page| json!(page))
        };
        let first = read(&[10, 9, 2, 11], None).expect("a page");
        assert_eq!(first, json!({ "data": [2, 9], "meta": { "cursor": "9" } }));
        let last = read(&[2, 10, 11], Some("9")).expect("a page");
        assert_eq!(
            last,
            json!({ "data": [10, 11], "meta": { "cursor": null } })
        );
        assert!(read(&[2], Some("x")).is_err());
    }
}
