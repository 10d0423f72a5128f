//! The route table. A handler declares its method and path in its `utoipa::path` attribute, and its entry here declares
//! the required role. That one entry serves the route, guards it, and describes it in the OpenAPI document.

use std::sync::Arc;

use axum::{
    Router,
    extract::{DefaultBodyLimit, Request, State},
    handler::Handler,
    middleware,
    response::Response,
    routing::{MethodFilter, MethodRouter},
};
use futures_util::future::BoxFuture;
use utoipa::{
    __dev::SchemaReferences,
    openapi::{HttpMethod, RefOr, Schema, path::Operation},
};

use crate::{
    app::{App, AppState},
    guard::{self, RouteAccess},
    limits::{BODY_BYTES_MAX, OPEN_BODY_BYTES_MAX},
    options::Role,
};

/// Creates the [`ApiRoute`] for a handler that has a `utoipa::path` attribute.
macro_rules! routes {
    ($handler:ident) => {
        pastey::paste! { $crate::api::routes::ApiRoute::new::<[<__path_ $handler>], _>($handler) }
    };
}
pub(super) use routes;

/// A handler with its type erased. Axum generates a stack of services for each type of handler that it is given, so
/// giving it only this type saves that code for every route.
type ErasedHandler = Arc<dyn Fn(Request, Arc<App>) -> BoxFuture<'static, Response> + Send + Sync>;

type NamedSchemas = Vec<(String, RefOr<Schema>)>;

/// One operation of the API. Its description is built only when the OpenAPI document is requested.
pub(super) struct ApiRoute {
    pub(super) path: fn() -> String,
    pub(super) methods: fn() -> Vec<HttpMethod>,
    pub(super) operation: fn() -> Operation,
    /// Appends the schemas that the operation refers to.
    pub(super) add_schemas: fn(&mut NamedSchemas),
    handler: ErasedHandler,
}

impl ApiRoute {
    /// `P` is the type that `utoipa::path` generates for the handler.
    pub(super) fn new<P: utoipa::Path + SchemaReferences, T>(
        handler: impl Handler<T, Arc<App>, Future = BoxFuture<'static, Response>>,
    ) -> Self {
        Self {
            path: P::path,
            methods: P::methods,
            operation: P::operation,
            add_schemas: P::schemas,
            handler: Arc::new(move |request, app| handler.clone().call(request, app)),
        }
    }

    fn method_router(&self) -> MethodRouter<Arc<App>> {
        (self.methods)().iter().fold(MethodRouter::new(), |router, method| {
            let handler = Arc::clone(&self.handler);
            router.on(method_filter(method), move |State(app): AppState, request: Request| handler(request, app))
        })
    }
}

const fn method_filter(method: &HttpMethod) -> MethodFilter {
    match method {
        HttpMethod::Get => MethodFilter::GET,
        HttpMethod::Post => MethodFilter::POST,
        HttpMethod::Put => MethodFilter::PUT,
        HttpMethod::Delete => MethodFilter::DELETE,
        HttpMethod::Options => MethodFilter::OPTIONS,
        HttpMethod::Head => MethodFilter::HEAD,
        HttpMethod::Patch => MethodFilter::PATCH,
        HttpMethod::Trace => MethodFilter::TRACE,
    }
}

/// All operations, each with the access that it needs.
#[derive(Default)]
pub(super) struct ApiRoutes(pub(super) Vec<(RouteAccess, ApiRoute)>);

impl ApiRoutes {
    pub(super) fn add(&mut self, access: impl Into<RouteAccess>, routes: impl IntoIterator<Item = ApiRoute>) {
        let access = access.into();
        for route in routes {
            self.0.push((access, route));
        }
    }

    pub(super) fn into_router(self, app: &Arc<App>) -> Router<Arc<App>> {
        let mut router = Router::new();
        for (access, route) in self.0 {
            let bytes_max = match access {
                RouteAccess::Role(role) if role != Role::Worker => BODY_BYTES_MAX,
                _ => OPEN_BODY_BYTES_MAX,
            };
            let guard = middleware::from_fn_with_state((Arc::clone(app), access), guard::route);
            let handler = route.method_router().route_layer((guard, DefaultBodyLimit::max(bytes_max)));
            router = router.route(&(route.path)(), handler);
        }
        router
    }
}
