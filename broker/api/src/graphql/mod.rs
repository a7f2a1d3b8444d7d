//! `/api/v1/graphql`: positions, devices, fences and alerts in GraphQL.
//!
//! `POST ─► **schema** ─► the functions of the REST routes`. A field has the arguments, the checks
//! and the errors of the REST route with the same answer, and its members have the same names. The
//! caller has the same rights.
//!
//! Subscriptions come through a WebSocket (`socket`), from the events that this node applies
//! (`live`). `device_changes` and `fence_changes` begin with the present state. `pings` finds out
//! when a client has vanished. `limits` refuses queries that are too large, and `large_queries`
//! has the others checked on another thread.

mod conflicts;
mod device_changes;
mod fence_changes;
mod large_queries;
mod limits;
mod live;
mod media_type;
mod messages;
mod mutation;
mod operation;
mod pings;
mod query;
mod socket;
mod socket_input;
mod subscription;
mod types;
mod variables;
mod words;

use std::sync::{Arc, LazyLock};

use async_graphql::{
    Context, Error, ErrorExtensionValues, Executor as _, Result, SDLExportOptions, Schema,
    Value as Input,
};
use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse as _, Response};
use large_queries::LargeQueries;
use limits::QueryLimits;
use meridian_gateways::http::{HttpProblem, read_body};
use messages::{GraphqlRequest, GraphqlResult};
use mutation::Mutation;
use operation::RunningOperation;
use query::Query;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use subscription::SubscriptionRoot;

use crate::access::caller::Caller;
use crate::access::client::ApiPeer;
use crate::http::body_budget::BodyShare;
use crate::http::request::{LIMIT_MAX, Parameters};
use crate::{Api, ApiState};

/// Largest request, bytes. Larger files of fences go to `PUT fences`.
const BODY_MAX: usize = 4 << 20;
/// Default number of results in one list.
const LIMIT: usize = 100;
/// Number of fields as which a search of the event logs counts.
const LOG_COMPLEXITY: usize = 20_000;
/// Number of fields as which a list of fences counts. All fences together may have 60 MiB, and each
/// alias returns them again.
const FENCES_COMPLEXITY: usize = 100_000;
/// Number of fields as which one fence counts: its outline may have megabytes.
const FENCE_COMPLEXITY: usize = 10_000;
/// Number of fields as which a search for one device counts.
const DEVICE_COMPLEXITY: usize = 100;

type ApiSchema = Schema<Query, Mutation, SubscriptionRoot>;

static SCHEMA: LazyLock<LargeQueries<ApiSchema>> = LazyLock::new(|| {
    let schema = Schema::build(Query, Mutation, SubscriptionRoot);
    LargeQueries::new(schema.extension(QueryLimits).finish())
});

/// The schema in the language of GraphQL.
#[must_use]
pub fn schema_text() -> String {
    let options = SDLExportOptions::new()
        .prefer_single_line_descriptions()
        .use_space_ident();
    SCHEMA.schema.sdl_with_options(options)
}

/// Execute a GraphQL query or mutation.
///
/// A mutation needs the role of the REST route that makes the same change. With `Accept:
/// application/graphql-response+json`, the result has that media type, and a query that cannot be
/// executed gets 400 with `errors` and without `data`.
#[utoipa::path(
    post, path = "/api/v1/graphql", operation_id = "queryGraphql",
    request_body = GraphqlRequest,
    responses((status = 200, body = GraphqlResult, description = "The result")),
)]
pub(super) async fn answer(
    State(api): ApiState,
    caller: Caller,
    Extension(client): Extension<Arc<ApiPeer>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, HttpProblem> {
    let body = read_body(body, BODY_MAX).await?;
    let request = RunningOperation::read(&body, BodyShare::new(caller.scope()))?;
    drop(body);
    let request = request.data(api).data(caller).data(client);
    let response = Box::pin(SCHEMA.execute(request)).await;
    Ok(media_type::respond(&headers, response))
}

/// Open a WebSocket for subscriptions, or return the GraphQL schema.
///
/// With `Upgrade: websocket` and the subprotocol `graphql-transport-ws`, the connection becomes a
/// WebSocket. A browser cannot send credentials with the request. It sends them as the member
/// `Authorization` in the payload of `connection_init`.
#[utoipa::path(
    get, path = "/api/v1/graphql", operation_id = "openGraphql",
    responses(
        (status = 101, description = "The WebSocket is open"),
        (status = 200, body = String, description = "Without `Upgrade`: the schema"),
        (status = 400), (status = 503),
    ),
)]
pub(super) async fn open(
    State(api): ApiState,
    request: axum::extract::Request,
) -> Result<Response, HttpProblem> {
    if request.headers().contains_key(header::UPGRADE) {
        return socket::open(api, request);
    }
    let kind = [(header::CONTENT_TYPE, "text/plain; charset=utf-8")];
    Ok((kind, schema_text()).into_response())
}

/// The API that executes the request.
fn api<'a>(context: &Context<'a>) -> &'a Arc<Api> {
    context.data_unchecked::<Arc<Api>>()
}

/// The caller of the request.
fn caller<'a>(context: &Context<'a>) -> &'a Caller {
    context.data_unchecked::<Caller>()
}

/// The arguments of a field as the parameters of the REST route with the same answer. Arguments
/// without a value are left out.
fn parameters(filter: &impl Serialize, others: &Value) -> Parameters {
    let text = |value: &Value| match value {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(Value::to_string).collect();
            Some(items.join(","))
        }
        other => Some(other.to_string()),
    };
    let filter = json!(filter);
    let arguments = [&filter, others].into_iter().filter_map(Value::as_object);
    let pairs = arguments.flatten();
    let pairs = pairs.filter_map(|(name, value)| Some((name.clone(), text(value)?)));
    Parameters::of(pairs.collect())
}

/// Reads the JSON of an event.
fn typed<T: DeserializeOwned>(event: Option<Value>) -> Result<T> {
    serde_json::from_value(event.unwrap_or_default()).map_err(|error| {
        let detail = format!("this node could not convert an event: {error}");
        refused(HttpProblem::unavailable(detail))
    })
}

/// A problem as an error of GraphQL: the detail, and the other members as extensions.
fn refused(problem: HttpProblem) -> Error {
    let document = problem.to_json();
    let mut extensions = ErrorExtensionValues::default();
    for name in ["title", "status", "field"] {
        if let Some(member) = document.get(name)
            && let Ok(member) = Input::from_json(member.clone())
        {
            extensions.set(name, member);
        }
    }
    Error {
        extensions: Some(extensions),
        ..Error::new(document["detail"].as_str().unwrap_or_default())
    }
}

/// The complexity of a list with entries of this complexity.
fn list_complexity(limit: Option<i32>, entry: usize) -> usize {
    let limit = limit.map_or(LIMIT, |limit| usize::try_from(limit).unwrap_or(0));
    limit.min(LIMIT_MAX).saturating_mul(entry)
}

/// The complexity of a list that is read from the event logs.
fn log_complexity(limit: Option<i32>, entry: usize) -> usize {
    LOG_COMPLEXITY + list_complexity(limit, entry)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exported_schema_is_current() {
        let exported = std::fs::read_to_string("../../docs/reference/schema.graphql");
        let exported = exported.expect("docs/reference/schema.graphql");
        assert!(
            exported.trim_end() == schema_text().trim_end(),
            "run `cargo run -p meridian -- graphql-schema > docs/reference/schema.graphql`"
        );
    }

    #[test]
    fn an_error_has_the_words_and_the_members_of_the_problem_document() {
        let error = refused(HttpProblem::invalid("limit", "must be a number"));
        assert_eq!(error.message, "must be a number");
        let extensions = json!(error.extensions);
        let expected = json!({ "title": "Invalid", "status": 422, "field": "limit" });
        assert_eq!(extensions, expected);
    }

    #[test]
    fn arguments_become_the_parameters_of_the_rest_route() {
        let filter = json!({ "near": [24.94, 60.17], "radius_m": 500.5, "fence": null });
        let parameters = parameters(&filter, &json!({ "limit": 5, "cursor": "after:a" }));
        for (name, expected) in [
            ("near", Some("24.94,60.17")),
            ("radius_m", Some("500.5")),
            ("fence", None),
            ("limit", Some("5")),
            ("cursor", Some("after:a")),
        ] {
            assert_eq!(parameters.get(name), expected, "{name}");
        }
    }
}
