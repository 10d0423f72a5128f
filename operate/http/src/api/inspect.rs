//! Endpoints for `primer top` and `primer why`, incidents, the audit trail and store statistics.

use std::sync::Arc;

use axum::{Extension, extract::Query};
use primer::frontend::{
    cluster::Call,
    storage::{Cause, StoreStats, Wear},
};
use primer_broker::{
    admin::console::Replies,
    diagnostics::model::{AuditEntry, AuditKind, Incident, Kind},
};
use primer_inspect::{
    commands::{AskWhy, ListIncidents},
    model::{AuditPage, AuditSelection, ClientSort, Flow, LiveTopics, Overview, OverviewSelection, Why},
};
use serde::{Deserialize, Serialize};

use super::{
    aggregate::{ClusterAnswer, ClusterResponse, ScopeParam},
    pagination::{Page, Paging},
    routes::{ApiRoutes, routes},
};
use crate::{
    app::{App, AppState},
    auth::caller::HttpCaller,
    error::ApiError,
    limits::ROWS_MAX,
    monitor::process::flash_wear,
    options::Role,
};

pub(super) fn add(all: &mut ApiRoutes) {
    all.add(
        Role::Viewer,
        [routes!(get_overview), routes!(list_live_topics), routes!(why), routes!(list_incidents), routes!(get_store)],
    );
    all.add(Role::Administrator, [routes!(list_audit)]);
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct ViewParams {
    #[param(inline)]
    sort: Option<ClientSort>,
    /// Substring to search for in names.
    filter: Option<String>,
}

/// Returns active alarms and the top clients, flows and queues with their rates.
///
/// The first request takes about a second while rates are measured.
#[utoipa::path(
    get, path = "/api/v5/overview", params(Paging, ViewParams, ScopeParam), responses((status = 200, body = Overview))
)]
async fn get_overview(
    app: AppState,
    caller: Extension<HttpCaller>,
    paging: Query<Paging>,
    view: Query<ViewParams>,
    scope: Query<ScopeParam>,
) -> ClusterAnswer<Overview> {
    let ViewParams { sort, filter } = view.0;
    let node = scope.0.node;
    let selection = OverviewSelection {
        sort: sort.unwrap_or_default(),
        filter: filter.unwrap_or_default(),
        limit: paging.limit(),
        node,
    };
    let mut page = app.inspector.overview(&selection).await?;
    if !caller.can_view_payloads() {
        hide_payloads(&mut page.flows);
    }
    Ok(ClusterResponse { missing: page.missing.clone(), body: page })
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct TopicSearch {
    /// Substring to search for in topics.
    filter: Option<String>,
}

/// Lists retained topics and topics that were active in the last 5 seconds, each with its latest message.
///
/// Nodes track active topics for 10 seconds after each request, so the first response contains only retained topics.
#[utoipa::path(
    get,
    path = "/api/v5/live/topics",
    params(Paging, TopicSearch, ScopeParam),
    responses((status = 200, body = LiveTopics))
)]
async fn list_live_topics(
    app: AppState,
    caller: Extension<HttpCaller>,
    paging: Query<Paging>,
    search: Query<TopicSearch>,
    scope: Query<ScopeParam>,
) -> ClusterAnswer<LiveTopics> {
    let mut all =
        app.inspector.live_topics(search.0.filter.unwrap_or_default(), paging.limit(), scope.node.as_deref()).await?;
    if !caller.can_view_payloads() {
        all.topics.iter_mut().for_each(|topic| topic.last.text = None);
    }
    Ok(ClusterResponse { missing: all.missing.clone(), body: all })
}

pub(super) fn hide_payloads(flows: &mut [Flow]) {
    flows.iter_mut().flat_map(|flow| &mut flow.samples).for_each(|sample| sample.text = None);
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct WhyParams {
    client: String,
    topic: Option<String>,
    /// Check that the client can publish `topic`, instead of receiving it.
    publish: Option<bool>,
}

/// Diagnoses why a client cannot connect, publish or receive messages. Stops at the first failed check.
#[utoipa::path(get, path = "/api/v5/why", params(WhyParams), responses((status = 200, body = Why)))]
async fn why(app: AppState, caller: Extension<HttpCaller>, question: Query<WhyParams>) -> ClusterAnswer<Why> {
    let WhyParams { client, topic, publish } = question.0;
    let mut why = app.call(AskWhy { client, topic, publish }).await?.0;
    for step in why.steps.iter_mut().filter(|step| step.name == "rule" && !caller.can_view_payloads()) {
        hide_rule_output(&mut step.text);
    }
    Ok(ClusterResponse { missing: why.missing.clone(), body: why })
}

/// Removes the end of a step's text, where the step quotes a rule's output. The output can contain a payload.
fn hide_rule_output(text: &mut String) {
    const LAST_MESSAGE: &str = "the most recent message";
    // The colon is a fallback, so that rewording the step does not expose a rule's error message.
    let end = text.find(LAST_MESSAGE).map(|at| at + LAST_MESSAGE.len()).or_else(|| text.find(": "));
    text.truncate(end.unwrap_or(text.len()));
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct IncidentFilter {
    #[param(inline)]
    kind: Option<Kind>,
    client: Option<String>,
}

/// Lists the last 1,000 drops, rejections, disconnects and changes across all nodes, newest first.
///
/// To limit traffic between nodes, `meta.count` counts at most one row beyond the current page.
#[utoipa::path(
    get,
    path = "/api/v5/incidents",
    params(Paging, IncidentFilter, ScopeParam),
    responses((status = 200, body = Page<Incident>))
)]
async fn list_incidents(
    app: AppState,
    paging: Query<Paging>,
    query: Query<IncidentFilter>,
    scope: Query<ScopeParam>,
) -> ClusterAnswer<Page<Incident>> {
    let IncidentFilter { kind, client } = query.0;
    let limit = Some(paging.rows_needed().min(ROWS_MAX as u64) as usize);
    let all = app.call(ListIncidents { kind, client, limit, node: scope.0.node }).await?.0;
    Ok(ClusterResponse { body: paging.of(all.incidents, |incident| incident), missing: all.missing })
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct AuditQuery {
    #[param(inline)]
    kind: Option<AuditKind>,
    user: Option<String>,
}

/// Lists audit log entries, newest first.
#[utoipa::path(
    get,
    path = "/api/v5/audit",
    params(Paging, AuditQuery, ScopeParam),
    responses((status = 200, body = Page<AuditEntry>))
)]
async fn list_audit(
    app: AppState,
    paging: Query<Paging>,
    query: Query<AuditQuery>,
    scope: Query<ScopeParam>,
) -> ClusterAnswer<Page<AuditEntry>> {
    let AuditQuery { kind, user } = query.0;
    let skip = usize::try_from(paging.skip()).unwrap_or(usize::MAX);
    let selection = AuditSelection { kind, user, node: scope.0.node, skip, limit: paging.limit() };
    let AuditPage { entries, count, missing } = app.inspector.audit(&selection).await?;
    Ok(ClusterResponse { body: paging.page(entries, count as u64), missing })
}

/// Bytes written to disk, by cause.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
struct WriteCause {
    /// `messages`, `state`, `unawaited`, `checkpoints`, `cleaning` or `logs`.
    cause: String,
    written_bytes: u64,
}

/// Storage statistics since startup. Across nodes, latency and wear are maximums and other values are sums.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub(super) struct Store {
    /// Data directory of the first node.
    directory: String,
    written_bytes: u64,
    written_today_bytes: u64,
    daily_budget_bytes: u64,
    payload_bytes: u64,
    commits: u64,
    commit_p50_us: u64,
    commit_p99_us: u64,
    live_bytes: u64,
    file_bytes: u64,
    limit_bytes: u64,
    gather_ms: u64,
    /// Whether commits are being delayed to stay within the daily write budget.
    is_gathering: bool,
    causes: Vec<WriteCause>,
    /// Percentage of the eMMC's lifetime that has been used, rounded up to a multiple of 10.
    flash_wear_percent: Option<u32>,
}

impl Store {
    fn joined(mut self, other: Self) -> Self {
        for more in other.causes {
            match self.causes.iter_mut().find(|known| known.cause == more.cause) {
                Some(known) => known.written_bytes = known.written_bytes.saturating_add(more.written_bytes),
                None => self.causes.push(more),
            }
        }
        Self {
            written_bytes: self.written_bytes.saturating_add(other.written_bytes),
            written_today_bytes: self.written_today_bytes.saturating_add(other.written_today_bytes),
            daily_budget_bytes: self.daily_budget_bytes.saturating_add(other.daily_budget_bytes),
            payload_bytes: self.payload_bytes.saturating_add(other.payload_bytes),
            commits: self.commits.saturating_add(other.commits),
            commit_p50_us: self.commit_p50_us.max(other.commit_p50_us),
            commit_p99_us: self.commit_p99_us.max(other.commit_p99_us),
            live_bytes: self.live_bytes.saturating_add(other.live_bytes),
            file_bytes: self.file_bytes.saturating_add(other.file_bytes),
            limit_bytes: self.limit_bytes.saturating_add(other.limit_bytes),
            gather_ms: self.gather_ms.max(other.gather_ms),
            is_gathering: self.is_gathering || other.is_gathering,
            flash_wear_percent: self.flash_wear_percent.max(other.flash_wear_percent),
            ..self
        }
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct GetStore;

impl Call for GetStore {
    const CHANNEL: &'static str = "$cluster/http/store";
    type State = App;

    /// `None` from a broker in memory.
    type Reply = Option<Store>;

    async fn answer(self, app: &Arc<App>) -> Option<Self::Reply> {
        let flash_wear_percent = app.console.scan(|_| flash_wear()).await.ok()?;
        Some(own_store(app, flash_wear_percent))
    }
}

/// Returns storage statistics.
#[utoipa::path(get, path = "/api/v5/store", params(ScopeParam), responses((status = 200, body = Store)))]
async fn get_store(app: AppState, scope: Query<ScopeParam>) -> ClusterAnswer<Store> {
    let Replies { by_node, missing } = scope.ask(&app, GetStore).await?;
    let all = by_node.into_iter().filter_map(|(_, store)| store).reduce(Store::joined);
    let body = all.ok_or_else(|| {
        ApiError::missing("persistent storage is disabled").with_hint("start the broker with `--data DIR`")
    })?;
    Ok(ClusterResponse { body, missing })
}

fn own_store(app: &App, flash_wear_percent: Option<u32>) -> Option<Store> {
    let storage = app.console.node().backend().storage()?;
    let options = app.console.options();
    let data = options.data.as_ref()?;
    let all = storage.store().stats();
    let StoreStats {
        written_bytes,
        written_today_bytes,
        payload_bytes,
        commits,
        commit_p50_us,
        commit_p99_us,
        live_bytes,
        file_bytes,
        ..
    } = all;
    let to_write_cause =
        |(cause, written_bytes): (Cause, u64)| WriteCause { cause: cause.name().to_owned(), written_bytes };
    Some(Store {
        directory: data.directory.display().to_string(),
        written_bytes,
        written_today_bytes,
        daily_budget_bytes: data.store.daily_write_budget_bytes,
        payload_bytes,
        commits,
        commit_p50_us,
        commit_p99_us,
        live_bytes,
        file_bytes,
        limit_bytes: all.budget_bytes,
        gather_ms: data.store.gather.as_millis() as u64,
        is_gathering: all.wear >= Wear::Gathering,
        causes: Cause::ALL.into_iter().zip(all.written_by_cause).map(to_write_cause).collect(),
        flash_wear_percent,
    })
}
