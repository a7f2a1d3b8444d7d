//! Makes the files in `generated` from the descriptions in the code. Only the tests compile this
//! module and these descriptions, which keeps the build of the program short.
//!
//! `#[utoipa::path], ToSchema ─► **openapi** ─► generated/ ─► router, /openapi.json`.

mod document;
mod rules;

use serde_json::json;
use utoipa::__dev::SchemaReferences;
use utoipa::openapi::path::{HttpMethod, Operation, ParameterIn};
use utoipa::openapi::{Components, OpenApi, RefOr, Schema};

use crate::http::route::{ListedRoute, Routes};
use crate::routes::{guarded, open};

/// The description of the handler with this path, from the type that `#[utoipa::path]` puts beside
/// the handler.
macro_rules! description {
    ($tag:literal, [$($module:ident)*] $handler:ident) => {
        pastey::paste! {
            $crate::openapi::RouteDescription::of::<$($module::)* [<__path_ $handler>]>($tag)
        }
    };
    ($tag:literal, [$($module:ident)*] $next:ident $($rest:ident)+) => {
        $crate::openapi::description!($tag, [$($module)* $next] $($rest)+)
    };
}
pub(crate) use description;

/// The description that `#[utoipa::path]` gives a handler.
pub(crate) struct RouteDescription {
    path: String,
    method: HttpMethod,
    operation: Operation,
    /// The schemas of the bodies, by name.
    schemas: Vec<(String, RefOr<Schema>)>,
}

impl RouteDescription {
    pub(crate) fn of<P: utoipa::Path + SchemaReferences>(tag: &str) -> Self {
        let Ok([method]) = <[_; 1]>::try_from(P::methods()) else {
            panic!("a handler of {} must have one method", P::path());
        };
        let (mut operation, mut schemas) = (P::operation(), Vec::new());
        operation.tags = Some(vec![tag.to_owned()]);
        P::schemas(&mut schemas);
        RouteDescription {
            path: P::path(),
            method,
            operation,
            schemas,
        }
    }
}

/// The line of `route` in `routes.txt`.
fn line(route: &ListedRoute) -> String {
    let description = &route.description;
    let method = json!(description.method).as_str().unwrap().to_uppercase();
    let mut words = vec![route.name, &method, &description.path];
    for parameter in description.operation.parameters.iter().flatten() {
        if let RefOr::T(parameter) = parameter
            && parameter.parameter_in == ParameterIn::Query
        {
            words.push(&parameter.name);
        }
    }
    assert!(!words.concat().contains(char::is_whitespace), "{words:?}");
    words.join(" ") + "\n"
}

/// The operations, and the schemas that they name.
fn operations(routes: Routes) -> OpenApi {
    let (mut document, mut components) = (OpenApi::default(), Components::new());
    for ListedRoute {
        description: route, ..
    } in routes.0
    {
        (document.paths).add_path_operation(route.path, vec![route.method], route.operation);
        components.schemas.extend(route.schemas);
    }
    document.components = Some(components);
    document
}

#[test]
fn the_generated_files_follow_from_the_descriptions() {
    let (open, guarded) = (open(), guarded());
    let lines = open.0.iter().chain(&guarded.0).map(line).collect();
    let document = document::document(operations(open), operations(guarded));
    for (name, text) in [
        ("routes.txt", lines),
        ("openapi.json", format!("{document:#}\n")),
    ] {
        // Tests run in the folder of their package.
        let path = format!("generated/{name}");
        if std::env::var_os("MERIDIAN_GENERATE").is_some() {
            std::fs::write(&path, &text).unwrap();
        }
        let is_current = std::fs::read_to_string(&path).unwrap() == text;
        assert!(
            is_current,
            "{path} is outdated: run scripts/generate-openapi"
        );
    }
}
