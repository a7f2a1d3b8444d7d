//! One route: its handler, and the requests that its description gives it.

use std::sync::Arc;

use axum::extract::Request;
use axum::handler::Handler;
use axum::http::Method;
use axum::response::Response;
use axum::routing::{MethodFilter, on};
use axum::{Extension, Router};
use futures::future::BoxFuture;

use super::request::Described;
use crate::Api;

/// A line for each route: its handler, its method, its path, and the names of its query parameters.
pub(crate) const ROUTE_LINES: &str = include_str!("../../generated/routes.txt");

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

/// An entry of the list of routes.
pub(crate) struct ListedRoute {
    /// The path of the handler in this crate.
    pub(crate) name: &'static str,
    pub(crate) handler: BoxedHandler,
    #[cfg(test)]
    pub(crate) description: crate::openapi::RouteDescription,
}

/// A list of routes.
pub(crate) struct Routes(pub(crate) Vec<ListedRoute>);

impl Routes {
    /// The router, which gives each request the names of the described parameters.
    pub(crate) fn router(&self) -> Router<Arc<Api>> {
        self.0.iter().fold(Router::new(), |router, route| {
            let (method, path, described) = find(route.name).unwrap_or_else(|| {
                panic!(
                    "the handler {} has no route: run scripts/generate-openapi",
                    route.name
                )
            });
            let handler = on(method, route.handler.clone());
            router.route(path, handler.route_layer(Extension(described)))
        })
    }
}

fn find(handler: &str) -> Option<(MethodFilter, &'static str, Described)> {
    let mut lines = ROUTE_LINES.lines();
    let line = lines.find_map(|line| line.strip_prefix(handler)?.strip_prefix(' '))?;
    let mut words = line.split(' ');
    let method = words.next()?.parse::<Method>().ok()?.try_into().ok()?;
    let path = words.next()?;
    Some((method, path, Described(words.map(str::to_owned).collect())))
}
