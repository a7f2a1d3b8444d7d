//! Refuses GraphQL queries that are too large, each at the first step that can tell.
//!
//! `text ─► **limits** ─► parser ─► **limits** ─► validation ─► **limits** ─► execution`. Each step
//! costs far more than the one before. The messages have the number and the limit.

use std::collections::HashMap;
use std::sync::Arc;

use async_graphql::async_trait::async_trait;
use async_graphql::extensions::{
    Extension, ExtensionContext, ExtensionFactory, NextPrepareRequest, NextValidation,
};
use async_graphql::parser::types::{ExecutableDocument, Selection, SelectionSet};
use async_graphql::{Name, Pos, Request, ServerError, ServerResult, ValidationResult};

use super::words::{WORDS_MAX, words};
use super::{conflicts, refused};
use crate::access::caller::{Caller, CallerProof};

/// Levels of a query. The queries with which tools read the schema have 15.
const DEPTH_MAX: usize = 20;
/// Fields that one query may return: each counts once for every entry of its list.
const COMPLEXITY_MAX: usize = 500_000;
/// Levels of brackets in the text, and of fragments in each other. Each needs stack.
const NESTING_MAX: usize = 128;
/// Fields that a query names. The validation may report each of them, and each of their arguments,
/// in an error that repeats their names.
const NAMED_FIELDS_MAX: usize = 10_000;
const ARGUMENTS_MAX: usize = 8;
const NAME_BYTES_MAX: usize = 256;
const STRING_BYTES_MAX: usize = 256 << 10;

/// The caller of a WebSocket, with its proof. Each of its operations counts as a request.
pub(super) struct SocketCaller(pub(super) Caller, pub(super) CallerProof);

/// Checks each request of a schema.
pub(super) struct QueryLimits;

impl ExtensionFactory for QueryLimits {
    fn create(&self) -> Arc<dyn Extension> {
        Arc::new(QueryLimits)
    }
}

#[async_trait]
impl Extension for QueryLimits {
    async fn prepare_request(
        &self,
        context: &ExtensionContext<'_>,
        mut request: Request,
        next: NextPrepareRequest<'_>,
    ) -> ServerResult<Request> {
        if let Some(SocketCaller(caller, _)) = context.data_opt::<SocketCaller>() {
            let taken = caller.take_request();
            taken.map_err(|problem| refused(problem).into_server_error(Pos::default()))?;
        }
        check_text(&request.query)?;
        spread_fields(request.parsed_query()?)?;
        next.run(context, request).await
    }

    async fn validation(
        &self,
        context: &ExtensionContext<'_>,
        next: NextValidation<'_>,
    ) -> Result<ValidationResult, Vec<ServerError>> {
        let valid = next.run(context).await?;
        check_fields(valid.complexity).map_err(|error| vec![error])?;
        if valid.depth > DEPTH_MAX {
            return Err(vec![too_deep(valid.depth, "levels", DEPTH_MAX)]);
        }
        Ok(valid)
    }
}

fn check_fields(fields: usize) -> ServerResult<()> {
    if fields <= COMPLEXITY_MAX {
        return Ok(());
    }
    let message = format!(
        "Query is too complex. It counts as at least {fields} fields; the limit is \
         {COMPLEXITY_MAX}. Ask for fewer fields, or set a lower `limit` in its lists."
    );
    Err(ServerError::new(message, None))
}

fn too_deep(levels: usize, of: &str, limit: usize) -> ServerError {
    let message =
        format!("Query is nested too deep. It has at least {levels} {of}; the limit is {limit}.");
    ServerError::new(message, None)
}

fn check_size(count: usize, of: &str, limit: usize) -> ServerResult<()> {
    if count <= limit {
        return Ok(());
    }
    let message = format!(
        "Query is too large. It has at least {count} {of}; the limit is {limit}. Divide it, and \
         send fences as variables."
    );
    Err(ServerError::new(message, None))
}

/// Checks the text of a query before it is parsed.
fn check_text(query: &str) -> ServerResult<()> {
    let mut nesting = 0_usize;
    for (word, count) in words(query).zip(1..) {
        check_size(count, "words and brackets", WORDS_MAX)?;
        match word {
            "{" | "[" | "(" => nesting += 1,
            "}" | "]" | ")" => nesting = nesting.saturating_sub(1),
            _ if word.starts_with('"') => {
                check_size(word.len(), "bytes in a string", STRING_BYTES_MAX)?
            }
            _ => check_size(word.len(), "bytes in a name", NAME_BYTES_MAX)?,
        }
        if nesting > NESTING_MAX {
            return Err(too_deep(nesting, "levels of brackets", NESTING_MAX));
        }
    }
    Ok(())
}

/// Counts the fields of a document, those of a fragment once for each of its uses. The validation
/// visits each of them, and a few fragments that use each other can have billions.
fn spread_fields(document: &ExecutableDocument) -> ServerResult<usize> {
    let mut counted = HashMap::new();
    let mut fields = 0_usize;
    for (_, operation) in document.operations.iter() {
        let selections = &operation.node.selection_set.node;
        fields = add_fields(fields, fields_of(selections, document, &mut counted, 0)?)?;
    }
    // The validation also visits the fragments that no operation uses.
    let unused = document
        .fragments
        .iter()
        .filter(|(name, _)| !counted.contains_key(name));
    for (_, fragment) in Vec::from_iter(unused) {
        let selections = &fragment.node.selection_set.node;
        fields = add_fields(fields, fields_of(selections, document, &mut counted, 0)?)?;
    }
    Ok(fields)
}

/// Ends the count at the limit, because each further set would be searched for conflicts.
fn add_fields(fields: usize, more: usize) -> ServerResult<usize> {
    let sum = fields + more;
    check_size(sum, "fields", NAMED_FIELDS_MAX).map(|()| sum)
}

/// `counted` has the number of fields of each fragment that was visited.
fn fields_of<'a>(
    selections: &'a SelectionSet,
    document: &'a ExecutableDocument,
    counted: &mut HashMap<&'a Name, usize>,
    nesting: usize,
) -> ServerResult<usize> {
    if nesting > NESTING_MAX {
        return Err(too_deep(nesting, "levels with its fragments", NESTING_MAX));
    }
    let mut fields = 0_usize;
    for selection in &selections.items {
        let more = match &selection.node {
            Selection::Field(field) => {
                check_size(
                    field.node.arguments.len(),
                    "arguments in a field",
                    ARGUMENTS_MAX,
                )?;
                let inner = &field.node.selection_set.node;
                fields_of(inner, document, counted, nesting + 1)?.saturating_add(1)
            }
            Selection::InlineFragment(fragment) => {
                let inner = &fragment.node.selection_set.node;
                fields_of(inner, document, counted, nesting + 1)?
            }
            Selection::FragmentSpread(spread) => {
                let name = &spread.node.fragment_name.node;
                match (counted.get(name).copied(), document.fragments.get(name)) {
                    (Some(known), _) => known,
                    (None, Some(fragment)) => {
                        let inner = &fragment.node.selection_set.node;
                        let found = fields_of(inner, document, counted, nesting + 1)?;
                        *counted.entry(name).or_insert(found)
                    }
                    // The validation reports the unknown fragment.
                    (None, None) => 1,
                }
            }
        };
        fields = add_fields(fields, more)?;
    }
    conflicts::check(selections, document)?;
    Ok(fields)
}

#[cfg(test)]
mod tests {
    use async_graphql::parser::parse_query;

    use super::super::SCHEMA;
    use super::*;

    async fn refusal(query: &str) -> String {
        let mut answer = SCHEMA.schema.execute(query).await;
        answer.errors.remove(0).message
    }

    #[test]
    fn only_fields_are_counted_in_the_text() {
        for (query, fields) in [
            ("{ a b { c } }", 3),
            ("{ x: a y : b on }", 3),
            ("query Q($v: [Int] = [1]) { a(b: { c: d, e: 1.5 }) f }", 2),
            ("{ a @skip(if: true) b @other c }", 3),
            ("{ ...F ... on T { a } ... { b } } fragment F on T { c }", 3),
            ("{ a # b c )\n d }", 2),
            (r#"{ a(s: "\" ) b \\") c(s: "") d }"#, 3),
            (r#"{ a(s: """ " \""" ) b \ """) c }"#, 2),
        ] {
            let document = parse_query(query).expect("valid");
            assert_eq!(spread_fields(&document), Ok(fields), "{query}");
        }
        for broken in ["} ) : a", "{ a(s: \"\\", "{ a(s: \"\"\"\\\"\"\""] {
            assert!(check_text(broken).is_ok(), "{broken}");
        }
    }

    #[tokio::test]
    async fn too_many_words_and_brackets_are_refused_before_the_text_is_parsed() {
        // Both texts lack their end, which the parser would report.
        let long = refusal(&format!("{{ {}", "a ".repeat(WORDS_MAX))).await;
        assert!(
            long.contains("50001 words and brackets; the limit is 50000"),
            "{long}"
        );
        let deep = refusal(&format!("{{ a(b: {}", "[".repeat(100_000))).await;
        assert!(deep.contains("brackets; the limit is 128"), "{deep}");
    }

    #[tokio::test]
    async fn fragments_count_once_for_each_use() {
        let level = |at: u32| format!("fragment F{at} on Query {{ ...F{0} ...F{0} }} ", at + 1);
        let levels: String = (0..30).map(level).collect();
        let query = format!("{{ ...F0 }} {levels} fragment F30 on Query {{ __typename }}");
        let many = refusal(&query).await;
        assert!(many.contains("16384 fields; the limit is"), "{many}");
        let endless = refusal("{ ...F } fragment F on Query { ...F }").await;
        assert!(endless.contains("levels with its fragments"), "{endless}");
    }

    #[tokio::test]
    async fn long_lists_and_deep_queries_are_refused_with_their_numbers() {
        let list = |at| format!("a{at}: alerts(limit: 1) {{ data {{ ts }} }} ");
        let lists: String = (0..25).map(list).collect();
        let long = refusal(&format!("{{ {lists} }}")).await;
        assert!(
            long.contains("500050 fields; the limit is 500000"),
            "{long}"
        );
        let types = "ofType { ".repeat(DEPTH_MAX) + "name" + &" }".repeat(DEPTH_MAX);
        let deep = refusal(&format!("{{ __schema {{ types {{ {types} }} }} }}")).await;
        assert!(deep.contains("23 levels; the limit is 20"), "{deep}");
    }
}
