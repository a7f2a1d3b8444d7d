//! One route: its handler, and its description for the OpenAPI document.

use std::sync::Arc;

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::MethodRouter;
use axum::{Extension, Router};
use futures::future::BoxFuture;
use utoipa::__dev::SchemaReferences;
use utoipa::openapi::path::{HttpMethod, Operation, ParameterIn};
use utoipa::openapi::{Components, OpenApi, RefOr, Schema};
use utoipa_axum::PathItemExt as _;

use super::request::Described;
use crate::Api;

/// A handler of any type.
///
/// The router wraps a handler in a dozen generic types, and for each of them the compiler proves
/// again that the handler's future is `Send`. With one type for all handlers it does so once, which
/// saves a third of the time that this crate takes to compile.
#[derive(Clone)]
pub(crate) struct BoxedHandler(pub(crate) fn(Request, Arc<Api>) -> BoxFuture<'static, Response>);

impl Handler<(), Arc<Api>> for BoxedHandler {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, api: Arc<Api>) -> Self::Future {
        self.0(request, api)
    }
}

/// The schemas of bodies, by name.
type Schemas = Vec<(String, RefOr<Schema>)>;

/// The description that `#[utoipa::path]` gives a handler. Its parts are made on demand, because a
/// node that starts needs no schemas.
pub(crate) struct RouteDescription {
    path: fn() -> String,
    methods: fn() -> Vec<HttpMethod>,
    operation: fn() -> Operation,
    add_schemas: fn(&mut Schemas),
}

impl RouteDescription {
    pub(crate) fn of<P: utoipa::Path + SchemaReferences>() -> Self {
        RouteDescription {
            path: P::path,
            methods: P::methods,
            operation: P::operation,
            add_schemas: P::schemas,
        }
    }

    fn query_parameters(&self) -> Described {
        let parameters = (self.operation)().parameters.into_iter().flatten();
        let names = parameters.filter_map(|parameter| match parameter {
            RefOr::T(given) if given.parameter_in == ParameterIn::Query => Some(given.name),
            _ => None,
        });
        Described(names.collect())
    }
}

/// An entry of the list of routes.
pub(crate) struct ListedRoute {
    pub(crate) tag: &'static str,
    pub(crate) description: RouteDescription,
    pub(crate) handler: BoxedHandler,
}

/// A list of routes.
pub(crate) struct Routes(pub(crate) Vec<ListedRoute>);

impl Routes {
    /// The router, which gives each request the names of the described parameters.
    pub(crate) fn router(&self) -> Router<Arc<Api>> {
        self.0.iter().fold(Router::new(), |router, route| {
            let mut methods = MethodRouter::new();
            for method in (route.description.methods)() {
                methods = methods.on(method.to_method_filter(), route.handler.clone());
            }
            let described = Extension(route.description.query_parameters());
            router.route(&(route.description.path)(), methods.route_layer(described))
        })
    }

    /// The operations with their tags, and the schemas that they name.
    pub(crate) fn openapi(&self) -> OpenApi {
        let (mut document, mut schemas) = (OpenApi::default(), Schemas::new());
        for route in &self.0 {
            let description = &route.description;
            let mut operation = (description.operation)();
            operation.tags = Some(vec![route.tag.to_owned()]);
            let (path, methods) = ((description.path)(), (description.methods)());
            document.paths.add_path_operation(path, methods, operation);
            (description.add_schemas)(&mut schemas);
        }
        let components = document.components.insert(Components::new());
        components.schemas.extend(schemas);
        document
    }
}
