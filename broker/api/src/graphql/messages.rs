//! The request and the result of `POST graphql`, for the OpenAPI document.
#![allow(dead_code, reason = "async-graphql reads and writes both")]

use std::collections::HashMap;

use serde_json::Value;
use utoipa::ToSchema;

#[derive(ToSchema)]
#[schema(rename_all = "camelCase")]
pub(super) struct GraphqlRequest {
    #[schema(example = "{ devices(limit: 5) { data { device position { lat lon } } } }")]
    query: String,
    operation_name: Option<String>,
    variables: Option<HashMap<String, Value>>,
}

#[derive(ToSchema)]
pub(super) struct GraphqlResult {
    data: Option<HashMap<String, Value>>,
    /// The errors of the fields, each with the members of a problem document in `extensions`.
    #[schema(nullable = false)]
    errors: Option<Vec<HashMap<String, Value>>>,
}
