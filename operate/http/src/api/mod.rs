//! Request handlers, one module per resource. Each file starts with its routes and their required roles.

mod access;
mod aggregate;
mod backup;
mod bans;
mod bridges;
mod charts;
mod clients;
mod cluster;
mod devices;
mod health;
mod inspect;
mod live;
mod logs;
mod openapi;
mod pagination;
mod permission_sets;
mod publish;
mod queues;
mod retained;
mod routes;
mod rules;
mod settings;
mod shadows;
mod sign_in;
mod stats;
mod subscriptions;
mod workers;

use std::sync::Arc;

use axum::{Extension, Router, middleware, routing::get};

use crate::{app::App, guard, options::Role, web};

fn all_routes() -> routes::ApiRoutes {
    let mut all = routes::ApiRoutes::default();
    for add in [
        access::add,
        backup::add,
        bans::add,
        bridges::add,
        charts::add,
        clients::add,
        cluster::add,
        devices::add,
        stats::add,
        health::add,
        inspect::add,
        live::add,
        logs::add,
        publish::add,
        queues::add,
        retained::add,
        rules::add,
        settings::add,
        shadows::add,
        sign_in::add,
        subscriptions::add,
        workers::add,
    ] {
        add(&mut all);
    }
    all
}

pub(crate) fn router(app: &Arc<App>) -> Router {
    let document = get(openapi::serve);
    all_routes()
        .into_router(app)
        .route("/api-docs", document.clone())
        .route("/api-docs/swagger.json", document)
        .route("/status", get(health::status))
        .route("/login", get(sign_in::by_link))
        .route(
            "/mqtt",
            get(web::mqtt)
                .route_layer(middleware::from_fn_with_state((Arc::clone(app), Role::Operator.into()), guard::route)),
        )
        .fallback(web::file)
        .layer(Extension(Arc::new(live::Frames::default())))
        .layer(middleware::from_fn_with_state(Arc::clone(app), guard::every))
        .with_state(Arc::clone(app))
}

/// Lets other cluster nodes query this node.
pub(crate) fn serve_other_nodes(app: &Arc<App>) {
    let channels = app.console.node().backend().channels();
    channels.serve_call::<charts::GetChart>(app);
    channels.serve_call::<stats::GetNode>(app);
    channels.serve_call::<stats::GetMetricValues>(app);
    channels.serve_call::<stats::ListAlarms>(app);
    channels.serve_call::<stats::ListListeners>(app);
    channels.serve_call::<inspect::GetStore>(app);
    channels.serve_call::<settings::ListSettings>(app);
    channels.serve_call::<settings::ReloadNode>(app);
}
