//! The parts that many answers have: pages of lists, and large numbers.

use std::borrow::Cow;

use async_graphql::{SimpleObject, scalar};
use meridian_queries::gaps;
use serde::{Deserialize, Serialize};
#[cfg(test)]
use utoipa::PartialSchema;
use utoipa::ToSchema;
#[cfg(test)]
use utoipa::openapi::{ArrayBuilder, ObjectBuilder, Ref, RefOr, Schema, Type};

/// A number that may be larger than an `Int` of GraphQL, which has 32 bits.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Long(pub(crate) i64);

scalar!(
    Long,
    "Long",
    "A whole number of up to 64 bits. Times are epoch milliseconds"
);

impl From<u64> for Long {
    /// Revisions and numbers of entries never reach the limit.
    fn from(number: u64) -> Self {
        Long(i64::try_from(number).unwrap_or(i64::MAX))
    }
}

/// Where the next page begins.
#[derive(Debug, Default, Serialize, ToSchema, SimpleObject)]
#[schema(as = Meta)]
#[graphql(name = "Meta", rename_fields = "snake_case")]
pub(crate) struct PageMeta {
    /// The `cursor` for the next page; null at the end.
    #[schema(required)]
    pub(crate) cursor: Option<String>,
    /// A cursor that continues after this answer, also at the end: a later request returns the
    /// events that were added since. Only for alerts and tracks, oldest first.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(crate) next: Option<String>,
    /// Time from which the history is complete, epoch milliseconds; null if nothing was deleted.
    /// Only for alerts, tracks, trips and figures.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<i64>)]
    pub(crate) log_since: Option<Option<Long>>,
    /// Probable mistake in the request, such as latitude before longitude.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(crate) hint: Option<String>,
    /// The shards whose data the answer lacks, because no replica of them answers.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(crate) missing_shards: Option<Vec<String>>,
}

/// One page of a list. The description of a route names it by an alias, such as `DevicePage`,
/// because utoipa would repeat the schema of `T` in each generic type.
#[derive(Debug, Serialize)]
pub(crate) struct Paged<T> {
    pub(crate) data: Vec<T>,
    pub(crate) meta: PageMeta,
}

impl<T> Paged<T> {
    /// `cursor`: where the next page begins; `None` at the end.
    pub(crate) fn new(data: Vec<T>, cursor: Option<String>) -> Self {
        let meta = PageMeta {
            cursor,
            missing_shards: Some(gaps::accepted()).filter(|names| !names.is_empty()),
            ..PageMeta::default()
        };
        Paged { data, meta }
    }
}

#[cfg(test)]
impl<T: ToSchema> PartialSchema for Paged<T> {
    fn schema() -> RefOr<Schema> {
        let entries = ArrayBuilder::new().items(Ref::from_schema_name(T::name()));
        let page = ObjectBuilder::new().property("data", entries);
        let page = page.property("meta", Ref::from_schema_name(PageMeta::name()));
        page.required("data").required("meta").into()
    }
}

#[cfg(test)]
impl<T: ToSchema> ToSchema for Paged<T> {
    fn name() -> Cow<'static, str> {
        format!("{}Page", T::name()).into()
    }

    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        schemas.push((PageMeta::name().into(), PageMeta::schema()));
        schemas.push((T::name().into(), T::schema()));
        T::schemas(schemas);
    }
}

/// The schema of a text that is one of `names`.
#[cfg(test)]
pub(crate) fn one_of(names: &[&str]) -> ObjectBuilder {
    let text = ObjectBuilder::new().schema_type(Type::String);
    text.enum_values(Some(names.iter().copied()))
}
