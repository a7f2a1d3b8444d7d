//! How Parquet declares the columns of a table. Pure code.

use meridian_events::columns::{Column, ColumnPresence, ColumnType};

use super::thrift::Thrift::{self, I32, List, Struct};

/// The physical type of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PhysicalType {
    Boolean = 0,
    Int64 = 2,
    Double = 5,
    Bytes = 6,
}

/// How many values a row has in a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldRepetition {
    Required = 0,
    Optional = 1,
    Repeated = 2,
}

/// The names of the two levels within a list.
const LIST_LEVELS: [&str; 2] = ["list", "element"];

pub(super) fn storage(column: &Column) -> PhysicalType {
    match column.kind {
        ColumnType::Count | ColumnType::Integer | ColumnType::Time => PhysicalType::Int64,
        ColumnType::Number => PhysicalType::Double,
        ColumnType::Boolean => PhysicalType::Boolean,
        _ => PhysicalType::Bytes,
    }
}

/// A single value is required only if it is a text.
pub(super) fn repetition(column: &Column) -> FieldRepetition {
    match column.kind {
        ColumnType::Texts => FieldRepetition::Repeated,
        ColumnType::Text if column.presence == ColumnPresence::Required => {
            FieldRepetition::Required
        }
        _ => FieldRepetition::Optional,
    }
}

/// The names that lead from a row to the values of `column`.
pub(super) fn path(column: &Column) -> Thrift {
    let mut names = vec![Thrift::text(column.name)];
    if repetition(column) == FieldRepetition::Repeated {
        names.extend(LIST_LEVELS.map(Thrift::text));
    }
    List(names)
}

/// The meaning of a column, as the fields `converted_type` for old readers and `logicalType`.
fn meaning(kind: ColumnType) -> Vec<(u8, Thrift)> {
    let (converted, logical) = match kind {
        ColumnType::Text => (0, Thrift::choice(1)),
        ColumnType::Texts => (3, Thrift::choice(3)),
        ColumnType::Time => {
            let utc_ms = Struct(vec![(1, Thrift::Bool(true)), (2, Thrift::choice(1))]);
            (9, Struct(vec![(8, utc_ms)]))
        }
        ColumnType::Json
        | ColumnType::Properties
        | ColumnType::Fix
        | ColumnType::Fence
        | ColumnType::Vehicle
        | ColumnType::Alert => (19, Thrift::choice(12)),
        ColumnType::Bytes
        | ColumnType::Payload
        | ColumnType::Count
        | ColumnType::Integer
        | ColumnType::Number
        | ColumnType::Boolean => return Vec::new(),
    };
    vec![(6, I32(converted)), (10, logical)]
}

/// The list of `SchemaElement`s: the tree of the columns, depth first.
pub(super) fn elements(columns: &[Column]) -> Thrift {
    let head = |name, repetition| vec![(3, I32(repetition as i32)), (4, Thrift::text(name))];
    let group = |name, repetition: FieldRepetition, meaning| {
        Struct([head(name, repetition), vec![(5, I32(1))], meaning].concat())
    };
    let children = I32(columns.len().try_into().expect("a table has few columns"));
    let mut elements = vec![Struct(vec![(4, Thrift::text("event")), (5, children)])];
    for column in columns {
        let (name, repetition, kind) = match repetition(column) {
            FieldRepetition::Repeated => {
                let [list, element] = LIST_LEVELS;
                elements.push(group(
                    column.name,
                    FieldRepetition::Required,
                    meaning(column.kind),
                ));
                elements.push(group(list, FieldRepetition::Repeated, Vec::new()));
                (element, FieldRepetition::Required, ColumnType::Text)
            }
            single => (column.name, single, column.kind),
        };
        let stored = vec![(1, I32(storage(column) as i32))];
        elements.push(Struct(
            [stored, head(name, repetition), meaning(kind)].concat(),
        ));
    }
    List(elements)
}
