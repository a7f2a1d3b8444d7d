//! Finds the first two fields of a GraphQL query that differ, but have one name in the answer
//! (GraphQL §5.3.2).
//!
//! The library reports each such pair for each argument and for each fragment around it. These
//! errors can need ten thousand times the size of the query.

use std::collections::{HashMap, HashSet};

use async_graphql::parser::types::{ExecutableDocument, Field, Selection, SelectionSet};
use async_graphql::{ServerError, ServerResult};

/// Checks the fields of one set, together with those of its fragments.
pub(super) fn check(selections: &SelectionSet, document: &ExecutableDocument) -> ServerResult<()> {
    let (mut fields, mut visited) = (HashMap::new(), HashSet::new());
    let mut open = vec![(None, selections)];
    while let Some((on_type, selections)) = open.pop() {
        for selection in &selections.items {
            match &selection.node {
                Selection::Field(field) => {
                    let name = &field.node.response_key().node;
                    let first = *fields.entry((on_type, name)).or_insert(&field.node);
                    if !is_same(first, &field.node) {
                        let message = format!(
                            "Fields \"{name}\" conflict: their names or arguments differ. Give \
                             them different aliases."
                        );
                        return Err(ServerError::new(message, Some(field.pos)));
                    }
                }
                Selection::InlineFragment(fragment) => {
                    let condition = fragment.node.type_condition.as_ref();
                    let on_type = condition.map(|condition| &condition.node.on.node);
                    open.push((on_type, &fragment.node.selection_set.node));
                }
                Selection::FragmentSpread(spread) => {
                    let name = &spread.node.fragment_name.node;
                    if let Some(fragment) = document.fragments.get(name)
                        && visited.insert(name)
                    {
                        let on_type = &fragment.node.type_condition.node.on.node;
                        open.push((Some(on_type), &fragment.node.selection_set.node));
                    }
                }
            }
        }
    }
    Ok(())
}

fn is_same(one: &Field, other: &Field) -> bool {
    one.name.node == other.name.node
        && one.arguments.len() == other.arguments.len()
        && (one.arguments.iter()).all(|(name, value)| other.get_argument(&name.node) == Some(value))
}
