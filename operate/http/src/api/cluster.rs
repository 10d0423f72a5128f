//! This node's view of the cluster, backed by the `$CONTROL/cluster/v1` commands.

use axum::{
    Extension, Json,
    extract::{Path, Query},
};
use primer::frontend::cluster::Cluster;
use primer_broker::commands::cluster::{ForgetNode, GetStatus, Heals, ListHeals, Members, Readiness, Ready};

use super::{
    aggregate::{ClusterAnswer, ClusterResponse, ScopeParam},
    routes::{ApiRoutes, routes},
};
use crate::{
    app::AppState,
    auth::caller::HttpCaller,
    error::{ApiResult, EmptyResult},
    options::Role,
};

pub(super) fn add(all: &mut ApiRoutes) {
    all.add(Role::Viewer, [routes!(get_cluster), routes!(get_readiness), routes!(list_heals)]);
    all.add(Role::Administrator, [routes!(forget_node)]);
}

/// Lists the cluster's nodes and links. Both lists are empty for a standalone broker.
#[utoipa::path(get, path = "/api/v5/cluster", responses((status = 200, body = Members)))]
async fn get_cluster(app: AppState) -> ApiResult<Members> {
    if app.console.node().cluster().is_none_or(Cluster::has_ended) {
        return Ok(Json::default());
    }
    app.call(GetStatus {}).await
}

/// Checks whether the other nodes are in sync, so that this node can be stopped safely.
#[utoipa::path(get, path = "/api/v5/cluster/ready", responses((status = 200, body = Readiness)))]
async fn get_readiness(app: AppState) -> ApiResult<Readiness> {
    app.call(Ready { node: None }).await
}

/// Lists reports on recent recoveries from network partitions.
#[utoipa::path(
    get, path = "/api/v5/cluster/heals", params(ScopeParam), responses((status = 200, body = Heals))
)]
async fn list_heals(app: AppState, caller: Extension<HttpCaller>, scope: Query<ScopeParam>) -> ClusterAnswer<Heals> {
    let Json(mut all) = app.call(ListHeals { node: scope.0.node }).await?;
    all.heals.iter_mut().filter(|_| !caller.can_view_payloads()).for_each(|heal| heal.changed_on_both_sides.clear());
    Ok(ClusterResponse { missing: all.missing.clone(), body: all })
}

/// Permanently removes an unreachable node, like `primer cluster forget`. Fails if the node is connected.
#[utoipa::path(delete, path = "/api/v5/cluster/nodes/{name}", responses((status = 204)))]
async fn forget_node(app: AppState, Path(node): Path<String>) -> EmptyResult {
    app.run(ForgetNode { node, force: false }).await
}
