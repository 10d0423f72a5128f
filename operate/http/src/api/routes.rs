//! Table of routes. The same entry guards a route and describes the route in the OpenAPI document.

use std::sync::Arc;

use axum::{
    Router,
    extract::{DefaultBodyLimit, Request, State},
    handler::Handler,
    middleware,
    response::Response,
    routing::{MethodFilter, MethodRouter, on},
};
use futures_util::future::BoxFuture;
use utoipa_axum::PathItemExt;

use crate::{
    app::App,
    guard::{self, Access},
    limits::{BODY_BYTES_MAX, OPEN_BODY_BYTES_MAX},
};

/// Returns the [`Route`] of a handler that has the attribute `utoipa::path`.
macro_rules! route {
    ($handler:ident) => {
        utoipa_axum::paste! {
            $crate::api::routes::Route {
                path: <[<__path_ $handler>] as utoipa::Path>::path,
                handler: || $crate::api::routes::on_method::<[<__path_ $handler>], _>($handler),
                #[cfg(test)]
                description: || utoipa_axum::routes!($handler),
            }
        }
    };
}
pub(super) use route;

/// One operation of the API.
pub(super) struct Route {
    pub(super) path: fn() -> String,
    pub(super) handler: fn() -> MethodRouter<Arc<App>>,
    /// Part of the OpenAPI document, which a test generates.
    #[cfg(test)]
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
        for (access, Route { path, handler, .. }) in self.0 {
            let bytes_max = match access {
                Access::Role(_) => BODY_BYTES_MAX,
                _ => OPEN_BODY_BYTES_MAX,
            };
            let guard = middleware::from_fn_with_state((Arc::clone(app), access), guard::route);
            router = router.route(&path(), handler().route_layer((guard, DefaultBodyLimit::max(bytes_max))));
        }
        router
    }
}

/// Returns a router that calls a handler for the method of the operation `P`.
pub(super) fn on_method<P: utoipa::Path, T: 'static>(handler: impl Handler<T, Arc<App>>) -> MethodRouter<Arc<App>> {
    let [method] = &P::methods()[..] else { unreachable!("each operation has one method") };
    let erased: ErasedHandler = Arc::new(move |request, app| Box::pin(handler.clone().call(request, app)));
    on_erased(method.to_method_filter(), erased)
}

/// Handler without its own type. With that type, axum's services would be compiled again for each operation.
type ErasedHandler = Arc<dyn Fn(Request, Arc<App>) -> BoxFuture<'static, Response> + Send + Sync>;

fn on_erased(method: MethodFilter, handler: ErasedHandler) -> MethodRouter<Arc<App>> {
    on(method, move |State(app): State<Arc<App>>, request: Request| handler(request, app))
}
