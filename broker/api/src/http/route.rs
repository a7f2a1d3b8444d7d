//! One route: its handler, and its description for the OpenAPI document.

use std::sync::Arc;

use axum::Extension;
use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::MethodRouter;
use futures::future::BoxFuture;
use utoipa::__dev::SchemaReferences;
use utoipa::openapi::path::{HttpMethod, Operation, ParameterIn, Paths};
use utoipa::openapi::{RefOr, Schema};
use utoipa_axum::PathItemExt as _;
use utoipa_axum::router::UtoipaMethodRouter;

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

/// The description that `#[utoipa::path]` gives a handler.
pub(crate) struct RouteDescription {
    path: String,
    methods: Vec<HttpMethod>,
    operation: Operation,
    schemas: Vec<(String, RefOr<Schema>)>,
}

impl RouteDescription {
    pub(crate) fn of<P: utoipa::Path + SchemaReferences>() -> Box<Self> {
        let mut schemas = Vec::new();
        P::schemas(&mut schemas);
        Box::new(RouteDescription {
            path: P::path(),
            methods: P::methods(),
            operation: P::operation(),
            schemas,
        })
    }
}

/// An entry of the list of routes.
pub(crate) struct ListedRoute {
    pub(crate) tag: &'static str,
    /// Boxed, because the whole list is on the stack.
    pub(crate) description: Box<RouteDescription>,
    pub(crate) handler: BoxedHandler,
}

impl ListedRoute {
    /// Gives the operation its tag, and its requests the names of the described parameters.
    pub(crate) fn described(self) -> UtoipaMethodRouter<Arc<Api>> {
        let RouteDescription {
            path,
            methods,
            mut operation,
            schemas,
        } = *self.description;
        operation.tags = Some(vec![self.tag.to_owned()]);
        let mut names = Vec::new();
        for parameter in operation.parameters.iter().flatten() {
            if let RefOr::T(parameter) = parameter
                && parameter.parameter_in == ParameterIn::Query
            {
                names.push(parameter.name.clone());
            }
        }
        let mut router = MethodRouter::new();
        for method in &methods {
            router = router.on(method.to_method_filter(), self.handler.clone());
        }
        let mut paths = Paths::new();
        paths.add_path_operation(path, methods, operation);
        let router = router.route_layer(Extension(Described(names.into())));
        (schemas, paths, router)
    }
}
