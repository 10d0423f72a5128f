//! Table of routes. The same entry guards a route and describes the route in the OpenAPI document.
//!
//! A handler states its method and its path in the attribute `utoipa::path`. A test writes them into `openapi.json`,
//! and the program reads them from there, so that a user's build does not compile utoipa and its generated code.
//! After a change of an attribute, run `cargo xtask slow openapi`.

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    Router,
    extract::{DefaultBodyLimit, Request, State},
    handler::Handler,
    middleware,
    response::Response,
    routing::{MethodFilter, on},
};
use futures_util::future::BoxFuture;
use serde::Deserialize;

use crate::{
    app::App,
    guard::{self, Access},
    limits::{BODY_BYTES_MAX, OPEN_BODY_BYTES_MAX},
    options::Role,
};

/// Returns the [`Route`] of a handler that has the attribute `utoipa::path`.
macro_rules! route {
    ($handler:ident) => {
        $crate::api::routes::Route {
            operation_id: stringify!($handler),
            handler: || $crate::api::routes::erase($handler),
            #[cfg(feature = "openapi")]
            description: || utoipa_axum::routes!($handler),
        }
    };
}
pub(super) use route;

/// One operation of the API.
pub(super) struct Route {
    /// Name of the handler, and of its operation in the OpenAPI document.
    pub(super) operation_id: &'static str,
    pub(super) handler: fn() -> ErasedHandler,
    /// Part of the OpenAPI document, which a test generates.
    #[cfg(feature = "openapi")]
    pub(super) description: fn() -> utoipa_axum::router::UtoipaMethodRouter<Arc<App>>,
}

/// All operations, each with the access that it needs.
#[derive(Default)]
pub(super) struct Routes(pub(super) Vec<(Access, Route)>);

impl Routes {
    pub(super) fn add(&mut self, access: impl Into<Access>, routes: impl IntoIterator<Item = Route>) {
        let access = access.into();
        self.0.extend(routes.into_iter().map(|route| (access, route)));
    }

    pub(super) fn into_router(self, app: &Arc<App>) -> Router<Arc<App>> {
        let mut router = Router::new();
        let mut endpoints = endpoints();
        for (access, route) in self.0 {
            // A second handler with the same name must not take the endpoint of the first, with another access.
            let Some((method, path)) = endpoints.remove(route.operation_id) else {
                panic!("two handlers have the name {}, or openapi.json is out of date", route.operation_id)
            };
            let handler = (route.handler)();
            let service = on(method, move |State(app): State<Arc<App>>, request: Request| handler(request, app));
            let bytes_max = match access {
                Access::Role(role) if role != Role::Worker => BODY_BYTES_MAX,
                _ => OPEN_BODY_BYTES_MAX,
            };
            let guard = middleware::from_fn_with_state((Arc::clone(app), access), guard::route);
            router = router.route(path, service.route_layer((guard, DefaultBodyLimit::max(bytes_max))));
        }
        router
    }
}

/// The part of the OpenAPI document that says where the operations are.
#[derive(Deserialize)]
struct Document<'d> {
    /// Operations by path and method.
    #[serde(borrow)]
    paths: BTreeMap<&'d str, BTreeMap<&'d str, Operation<'d>>>,
}

#[derive(Deserialize)]
struct Operation<'d> {
    #[serde(rename = "operationId")]
    id: &'d str,
}

/// Returns the method and the path of each operation, by its name.
fn endpoints() -> BTreeMap<&'static str, (MethodFilter, &'static str)> {
    let document: Document<'_> = serde_json::from_str(super::OPENAPI).expect("a test has written the document");
    let mut endpoints = BTreeMap::new();
    for (path, operations) in document.paths {
        for (method, operation) in operations {
            let method = match method {
                "get" => MethodFilter::GET,
                "post" => MethodFilter::POST,
                "put" => MethodFilter::PUT,
                "delete" => MethodFilter::DELETE,
                other => unreachable!("no operation has the method {other}"),
            };
            endpoints.insert(operation.id, (method, path));
        }
    }
    endpoints
}

/// Handler without its own type. With that type, axum's services would be compiled again for each operation.
type ErasedHandler = Arc<dyn Fn(Request, Arc<App>) -> BoxFuture<'static, Response> + Send + Sync>;

pub(super) fn erase<T: 'static>(handler: impl Handler<T, Arc<App>>) -> ErasedHandler {
    Arc::new(move |request, app| Box::pin(handler.clone().call(request, app)))
}
