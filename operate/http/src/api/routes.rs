//! The route table. A handler declares its method and path in its `utoipa::path` attribute, and its entry here declares
//! the required role. That one entry serves the route, guards it, and describes it in the OpenAPI document.

use std::sync::Arc;

use axum::{Router, extract::DefaultBodyLimit, middleware};
use utoipa_axum::router::UtoipaMethodRouter;
pub(super) use utoipa_axum::routes;

use crate::{
    app::App,
    guard::{self, Access},
    limits::{BODY_BYTES_MAX, OPEN_BODY_BYTES_MAX},
    options::Role,
};

/// One operation of the API: its schemas, its path with its description, and its handler.
type Route = UtoipaMethodRouter<Arc<App>>;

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
        for (access, (_, description, handler)) in self.0 {
            let bytes_max = match access {
                Access::Role(role) if role != Role::Worker => BODY_BYTES_MAX,
                _ => OPEN_BODY_BYTES_MAX,
            };
            let guard = middleware::from_fn_with_state((Arc::clone(app), access), guard::route);
            let path = description.paths.keys().next().expect("a handler has a path");
            router = router.route(path, handler.route_layer((guard, DefaultBodyLimit::max(bytes_max))));
        }
        router
    }
}
