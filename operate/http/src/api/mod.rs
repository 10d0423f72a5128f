//! Handlers by resource. Each file begins with its routes and their roles.

#![expect(unused_qualifications, reason = "in the code that utoipa generates")]

mod access;
mod backup;
mod bans;
mod bridges;
mod clients;
mod cluster;
mod devices;
mod elsewhere;
mod figures;
mod health;
mod inspect;
mod live;
mod logs;
mod page;
mod publish;
mod queues;
mod retained;
mod routes;
mod rules;
mod settings;
mod shadows;
mod sign_in;
mod subscriptions;
mod workers;

use std::sync::Arc;

use axum::{Extension, Router, body::Bytes, http::header::CONTENT_TYPE, middleware, routing::get};

use crate::{app::App, guard, options::Role, web};

pub(crate) fn router(app: &Arc<App>) -> Router {
    let mut all = routes::Routes::new(app);
    for add in [
        access::add,
        backup::add,
        bans::add,
        bridges::add,
        clients::add,
        cluster::add,
        devices::add,
        figures::add,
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
    let (router, document) = all.finish();
    let document = get(([(CONTENT_TYPE, "application/json")], Bytes::from(document)));
    router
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

/// Lets the other nodes of a cluster pass on their requests about the clients of this one.
pub(crate) fn serve_other_nodes(app: &Arc<App>) {
    elsewhere::serve::<clients::GetClient>(app);
    elsewhere::serve::<clients::Discard>(app);
    elsewhere::serve::<subscriptions::ListSubscriptions>(app);
}
