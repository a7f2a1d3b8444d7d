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

use super::refused;
use crate::access::caller::Caller;

/// Levels of a query. The queries with which tools read the schema have 15.
const DEPTH_MAX: usize = 20;
/// Fields that one query may return: each counts once for every entry of its list.
const COMPLEXITY_MAX: usize = 500_000;
/// Levels of brackets in the text, and of fragments in each other. Each needs stack.
const NESTING_MAX: usize = 128;

/// The caller of a WebSocket. Each of its operations counts as a request.
pub(super) struct SocketCaller(pub(super) Caller);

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
        if let Some(SocketCaller(caller)) = context.data_opt::<SocketCaller>() {
            let taken = caller.take_request();
            taken.map_err(|problem| refused(problem).into_server_error(Pos::default()))?;
        }
        check_fields(written_fields(&request.query)?)?;
        check_fields(spread_fields(request.parsed_query()?)?)?;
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

/// Counts the fields in the text of a query, in one pass and without memory. Mistakes in the text
/// are left to the parser.
fn written_fields(query: &str) -> ServerResult<usize> {
    let is_name = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    let (mut fields, mut nesting, mut parentheses) = (0_usize, 0_usize, 0_usize);
    // Whether the next name is that of a directive, a fragment or a type.
    let mut names_no_field = false;
    let mut rest = query.as_bytes();
    while let Some(first) = rest.first() {
        let is_selection = nesting > 0 && parentheses == 0;
        let mut length = 1;
        match first {
            b'"' => length = string_length(rest),
            b'#' => length = rest.iter().take_while(|at| !b"\r\n".contains(at)).count(),
            b'{' | b'[' | b'(' => {
                nesting += 1;
                parentheses += usize::from(*first == b'(');
                names_no_field = false;
            }
            b'}' | b']' | b')' => {
                nesting = nesting.saturating_sub(1);
                parentheses = parentheses.saturating_sub(usize::from(*first == b')'));
            }
            b'@' | b'.' => names_no_field = true,
            // The name before it was an alias.
            b':' if is_selection => fields = fields.saturating_sub(1),
            _ if is_name(first) => {
                length = rest.iter().take_while(|at| is_name(at)).count();
                fields += usize::from(is_selection && !names_no_field);
                names_no_field &= &rest[..length] == b"on";
            }
            _ => {}
        }
        if nesting > NESTING_MAX {
            return Err(too_deep(nesting, "levels of brackets", NESTING_MAX));
        }
        rest = &rest[length..];
    }
    Ok(fields)
}

/// The length of the string at the start of `text`, with its quotes (GraphQL §2.9.4).
fn string_length(text: &[u8]) -> usize {
    let is_block = text.starts_with(b"\"\"\"");
    let quotes = &text[..if is_block { 3 } else { 1 }];
    let mut at = quotes.len();
    while let Some(rest @ [first, following @ ..]) = text.get(at..) {
        if rest.starts_with(quotes) {
            return at + quotes.len();
        }
        let is_escape = *first == b'\\' && (!is_block || following.starts_with(quotes));
        at += if is_escape { 1 + quotes.len() } else { 1 };
    }
    text.len()
}

/// Counts the fields of a document, those of a fragment once for each of its uses. The validation
/// visits each of them, and a few fragments that use each other can have billions.
fn spread_fields(document: &ExecutableDocument) -> ServerResult<usize> {
    let mut counted = HashMap::new();
    let mut fields = 0_usize;
    for (_, operation) in document.operations.iter() {
        let selections = &operation.node.selection_set.node;
        fields = fields.saturating_add(fields_of(selections, document, &mut counted, 0)?);
    }
    Ok(fields)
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
        fields = fields.saturating_add(more);
    }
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
            assert_eq!(written_fields(query), Ok(fields), "{query}");
            let document = parse_query(query).expect("valid");
            assert_eq!(spread_fields(&document), Ok(fields), "{query}");
        }
        for broken in ["} ) : a", "{ a(s: \"\\", "{ a(s: \"\"\"\\\"\"\""] {
            assert!(written_fields(broken).is_ok(), "{broken}");
        }
    }

    #[tokio::test]
    async fn too_many_fields_and_brackets_are_refused_before_the_text_is_parsed() {
        // Both texts lack their end, which the parser would report.
        let long = refusal(&format!("{{ {}", "a ".repeat(COMPLEXITY_MAX + 1))).await;
        assert!(
            long.contains("500001 fields; the limit is 500000"),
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
        assert!(many.contains("1073741824 fields; the limit is"), "{many}");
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
