//! The cluster as this node sees it, through the commands of `$CONTROL/cluster/v1`.

use std::collections::BTreeMap;

use axum::{Extension, Json};
use primer::cluster::Cluster;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;
use utoipa_axum::routes;

use super::routes::Routes;
use crate::{app::AppState, auth::caller::Caller, error::Answer, options::Role};

pub(super) fn add(all: &mut Routes<'_>) {
    all.add(Role::Viewer, [routes!(get_cluster), routes!(get_readiness), routes!(list_heals)]);
}

#[derive(Default, Serialize, Deserialize, ToSchema)]
struct Members {
    nodes: Vec<Member>,
    /// Pairs without a direct connection.
    blocked: Vec<BlockedLink>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct Member {
    id: String,
    name: String,
    zone: String,
    version: String,
    addresses: Vec<String>,
    /// `here`, `syncing`, `connected`, `silent` or `lost`.
    state: String,
    is_draining: bool,
    is_full: bool,
    /// True if the disk has failed, hangs or has no free space.
    is_unwritable: bool,
    is_unsteady: bool,
    /// True if messages to or from the node wait for seconds.
    is_slow: bool,
    /// `ahead` or `behind`, if the clock is far off.
    clock: Option<String>,
    /// Node that relays the link.
    through: Option<String>,
    heard_ms_ago: Option<u64>,
    /// Bytes that wait for the link.
    waiting_bytes: Option<u64>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct BlockedLink {
    from: String,
    to: String,
}

/// Lists the members and links. A broker without a cluster has none.
#[utoipa::path(get, path = "/api/v5/cluster", responses((status = 200, body = Members)))]
async fn get_cluster(app: AppState) -> Answer<Members> {
    if app.console.node().cluster().is_none_or(Cluster::has_ended) {
        return Ok(Json::default());
    }
    app.ask("cluster", "status", json!({})).await
}

#[derive(Serialize, Deserialize, ToSchema)]
struct Readiness {
    is_ready: bool,
    objections: Vec<String>,
}

/// Says whether the other nodes have caught up, so that this node may stop.
#[utoipa::path(get, path = "/api/v5/cluster/ready", responses((status = 200, body = Readiness)))]
async fn get_readiness(app: AppState) -> Answer<Readiness> {
    app.ask("cluster", "ready", json!({})).await
}

/// Report about the end of a network partition.
#[derive(Serialize, Deserialize, ToSchema)]
struct Heal {
    /// Time of the merge, in milliseconds since 1970.
    id: u64,
    this_side: Vec<String>,
    other_side: Vec<String>,
    duration_ms: u64,
    is_complete: bool,
    /// Messages that this node has accepted with too few copies.
    short: u64,
    /// Messages from the other side.
    merged: u64,
    merged_by_queue: BTreeMap<String, u64>,
    queues_adopted: u64,
    sessions_adopted: u64,
    sessions_moved: u64,
    wills_adopted: u64,
    wills_withdrawn: u64,
    conflicts: u64,
    /// Empty for viewers.
    changed_on_both_sides: Vec<Value>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct Heals {
    heals: Vec<Heal>,
}

/// Lists the last heal reports.
#[utoipa::path(get, path = "/api/v5/cluster/heals", responses((status = 200, body = Heals)))]
async fn list_heals(app: AppState, caller: Extension<Caller>) -> Answer<Heals> {
    let mut all = app.ask::<Heals>("cluster", "heals", json!({})).await?;
    all.heals.iter_mut().filter(|_| !caller.sees_payloads()).for_each(|heal| heal.changed_on_both_sides.clear());
    Ok(all)
}
