//! Handlers by resource. Each file begins with its routes and their roles.

mod access;
mod backup;
mod bans;
mod bridges;
mod charts;
mod clients;
mod cluster;
mod devices;
mod elsewhere;
mod figures;
mod gather;
mod health;
mod inspect;
mod live;
mod logs;
mod openapi;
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

use axum::{Extension, Router, middleware, routing::get};

use self::gather::ListRange;
use crate::{app::App, guard, options::Role, web};

fn all_routes() -> routes::Routes {
    let mut all = routes::Routes::default();
    for add in [
        access::add,
        backup::add,
        bans::add,
        bridges::add,
        charts::add,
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

/// Lets the other nodes of a cluster pass on their requests about this one, and about its clients.
pub(crate) fn serve_other_nodes(app: &Arc<App>) {
    elsewhere::serve::<clients::GetClient>(app);
    elsewhere::serve::<clients::Discard>(app);
    elsewhere::serve::<clients::ListHeld>(app);
    elsewhere::serve::<subscriptions::ListSubscriptions>(app);
    elsewhere::serve::<subscriptions::SetSubscription>(app);
    gather::serve::<charts::GetChart>(app);
    gather::serve::<clients::DisconnectAll>(app);
    gather::serve::<figures::GetNode>(app);
    gather::serve::<figures::GetNumbers>(app);
    gather::serve::<figures::ListAlarms>(app);
    gather::serve::<figures::ListListeners>(app);
    gather::serve::<inspect::GetStore>(app);
    gather::serve::<retained::ListPublishers>(app);
    gather::serve::<settings::ListSettings>(app);
    gather::serve::<settings::ReloadNode>(app);
    gather::serve::<ListRange<clients::Clients>>(app);
    gather::serve::<ListRange<subscriptions::Filter>>(app);
    gather::serve::<ListRange<subscriptions::Exact>>(app);
}
