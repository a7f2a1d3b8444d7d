//! Reads a GraphQL request. Variables of the type `JSON` stay texts.
//!
//! `body or message ─► **variables** ─► schema`. The library would make a tree of each variable,
//! and copy that tree several times for each use.

use std::borrow::Cow;
use std::collections::HashMap;

use async_graphql::registry::Registry;
use async_graphql::{InputType, InputValueResult, Name, Request, Value as Input, Variables};
use bytes::Bytes;
use meridian_gateways::http::HttpProblem;
use meridian_geo_engine::{json_entries, json_tree_bytes};
use serde::ser::Error as _;
use serde::{Serialize, Serializer};
use serde_json::Value;
use serde_json::value::RawValue;

use super::words::{WORDS_MAX, words};
use crate::http::request;

/// Memory for the variables of a request. A variable counts once for each use.
const VARIABLES_MIB_MAX: usize = 8;
/// How many times its tree as JSON a parsed variable needs, with the copies of the library.
const TREE_FACTOR: usize = 4;

/// Reads the JSON object of a request.
pub(super) fn read_request(body: &[u8]) -> Result<Request, HttpProblem> {
    let (mut read, mut variables) = (Request::new(""), "null");
    for (name, text) in json_entries(request::object_text(body)?) {
        match &*name {
            "query" => read.query = request::value(text, "/query")?,
            "operationName" => read.operation_name = request::part(text, "/operationName")?,
            "extensions" => read.extensions = request::part(text, "/extensions")?,
            "variables" => variables = text,
            _ => {}
        }
    }
    read.variables = match variables.starts_with('{') {
        true => read_variables(&read.query, variables)?,
        false => request::part(variables, "/variables")?,
    };
    Ok(read)
}

/// How a query names a variable.
#[derive(Default)]
struct VariableUses {
    count: usize,
    has_other_type: bool,
}

/// The members of the object `given` that `query` names.
fn read_variables(query: &str, given: &str) -> Result<Variables, HttpProblem> {
    let mut named: HashMap<&str, VariableUses> = HashMap::new();
    let mut last = [""; 4];
    // A longer query is refused later.
    for word in words(query).take(WORDS_MAX) {
        last = [last[1], last[2], last[3], word];
        match last {
            ["$", name, ":", kind] => {
                named.entry(name).or_default().has_other_type |= kind != "JSON"
            }
            [_, "$", name, next] if next != ":" => named.entry(name).or_default().count += 1,
            _ => {}
        }
    }
    let (mut variables, mut bytes) = (Variables::default(), 0);
    for (name, text) in json_entries(given) {
        let Some(uses) = named.get(&*name) else {
            continue;
        };
        let at = format!("/variables/{name}");
        let is_parsed = uses.has_other_type || !text.starts_with(['{', '[']);
        let tree_bytes = if is_parsed {
            json_tree_bytes(text.as_bytes())
        } else {
            0
        };
        bytes += uses.count.max(1) * (text.len() + TREE_FACTOR * tree_bytes);
        if bytes > VARIABLES_MIB_MAX << 20 {
            let detail = format!(
                "the variables need more than {VARIABLES_MIB_MAX} MiB of memory, which is the \
                 limit: divide the request"
            );
            return Err(HttpProblem::too_large(at, detail));
        }
        let value = match is_parsed {
            true => request::part(text, &at)?,
            // No client can send a value of this kind.
            false => Input::Binary(Bytes::copy_from_slice(text.as_bytes())),
        };
        variables.insert(Name::new(name), value);
    }
    Ok(variables)
}

/// An argument of the type `JSON`, as its text.
pub(super) struct JsonArgument(pub(super) Bytes);

impl InputType for JsonArgument {
    type RawValueType = Self;

    fn type_name() -> Cow<'static, str> {
        <Value as InputType>::type_name()
    }

    fn create_type_info(registry: &mut Registry) -> String {
        <Value as InputType>::create_type_info(registry)
    }

    fn parse(value: Option<Input>) -> InputValueResult<Self> {
        Ok(JsonArgument(match value.unwrap_or_default() {
            Input::Binary(text) => text,
            written => serde_json::to_vec(&WrittenValue(&written))?.into(),
        }))
    }

    fn to_value(&self) -> Input {
        Input::Binary(self.0.clone())
    }

    fn as_raw_value(&self) -> Option<&Self> {
        Some(self)
    }
}

/// A value in the query, which may have the texts of variables in it.
struct WrittenValue<'a>(&'a Input);

impl Serialize for WrittenValue<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Input::Binary(text) => {
                let text: &RawValue = serde_json::from_slice(text).map_err(S::Error::custom)?;
                text.serialize(to)
            }
            Input::List(items) => to.collect_seq(items.iter().map(WrittenValue)),
            Input::Object(members) => {
                to.collect_map(members.iter().map(|(name, one)| (name, WrittenValue(one))))
            }
            other => other.serialize(to),
        }
    }
}
