//! Answers of `primer top` and `primer why`, incidents, the audit trail, and the store.

use axum::{Extension, Json, extract::Query};
use primer::journal::{Cause, Figures, Wear};
use primer_broker::inspect::model::{
    AuditEntry, AuditKind, Flow, Incident, Kind, LiveTopics, Overview, Selection, Sort, Why,
};
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

use super::{
    page::{Page, Paging},
    routes::Routes,
};
use crate::{
    app::AppState,
    auth::caller::Caller,
    error::{Answer, ApiError},
    limits::ROWS_MAX,
    monitor::process::flash_wear,
    options::Role,
};

pub(super) fn add(all: &mut Routes<'_>) {
    all.add(
        Role::Viewer,
        [routes!(get_overview), routes!(list_live_topics), routes!(why), routes!(list_incidents), routes!(get_store)],
    );
    all.add(Role::Administrator, [routes!(list_audit)]);
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct View {
    #[param(inline)]
    sort: Option<Sort>,
    /// Part of a name.
    filter: Option<String>,
    /// Name of one node, in place of the whole cluster.
    node: Option<String>,
}

/// Returns the alarms, and the first clients, flows and queues with their rates. The first call takes a second.
#[utoipa::path(get, path = "/api/v5/overview", params(Paging, View), responses((status = 200, body = Overview)))]
async fn get_overview(
    app: AppState,
    caller: Extension<Caller>,
    paging: Query<Paging>,
    view: Query<View>,
) -> Answer<Overview> {
    let View { sort, filter, node } = view.0;
    let selection =
        Selection { sort: sort.unwrap_or_default(), filter: filter.unwrap_or_default(), limit: paging.limit(), node };
    let mut page = app.console.overview(&selection).await?;
    if !caller.sees_payloads() {
        hide_payloads(&mut page.flows);
    }
    Ok(Json(page))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct TopicSearch {
    /// Part of a topic.
    filter: Option<String>,
}

/// Lists the topics to which clients of any node have published in the last 5 seconds, each with its last message.
///
/// The nodes take samples for 10 seconds after each request, so the first answer is empty.
#[utoipa::path(
    get,
    path = "/api/v5/live/topics",
    params(Paging, TopicSearch),
    responses((status = 200, body = LiveTopics))
)]
async fn list_live_topics(
    app: AppState,
    caller: Extension<Caller>,
    paging: Query<Paging>,
    search: Query<TopicSearch>,
) -> Answer<LiveTopics> {
    let mut all = app.console.live_topics(search.0.filter.unwrap_or_default(), paging.limit()).await?;
    if !caller.sees_payloads() {
        all.topics.iter_mut().for_each(|topic| topic.last.text = None);
    }
    Ok(Json(all))
}

pub(super) fn hide_payloads(flows: &mut [Flow]) {
    flows.iter_mut().flat_map(|flow| &mut flow.samples).for_each(|sample| sample.text = None);
}

#[derive(Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Question {
    client: String,
    topic: Option<String>,
}

/// Follows a message to a client, up to the first step at which the message would stop.
#[utoipa::path(get, path = "/api/v5/why", params(Question), responses((status = 200, body = Why)))]
async fn why(app: AppState, caller: Extension<Caller>, question: Query<Question>) -> Answer<Why> {
    let mut why = app.ask::<Why>("broker", "why", json!(*question)).await?;
    // After these words, a step quotes the rule, which can quote a payload.
    const LAST_WORDS: &str = "the last such message";
    for step in why.steps.iter_mut().filter(|step| step.name == "rule" && !caller.sees_payloads()) {
        if let Some(at) = step.text.find(LAST_WORDS) {
            step.text.truncate(at + LAST_WORDS.len());
        }
    }
    Ok(why)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Whose {
    #[param(inline)]
    kind: Option<Kind>,
    client: Option<String>,
}

#[derive(Deserialize)]
struct Incidents {
    incidents: Vec<Incident>,
}

/// Lists the last 1,000 drops, refusals, endings and changes of all nodes, newest first.
///
/// `meta.count` ends one row behind the page, because the rows may have to cross a thin link.
#[utoipa::path(
    get,
    path = "/api/v5/incidents",
    params(Paging, Whose),
    responses((status = 200, body = Page<Incident>))
)]
async fn list_incidents(app: AppState, paging: Query<Paging>, query: Query<Whose>) -> Answer<Page<Incident>> {
    let limit = paging.rows_needed().min(ROWS_MAX as u64);
    let all: Incidents = app
        .ask("broker", "listIncidents", json!({"client": query.client, "kind": query.kind, "limit": limit}))
        .await?
        .0;
    Ok(Json(paging.of(all.incidents, |one| one)))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct AuditQuery {
    #[param(inline)]
    kind: Option<AuditKind>,
    user: Option<String>,
}

/// Lists the audit trail, newest first: the changes at all nodes, and the sign-ins and refusals at this one.
#[utoipa::path(
    get,
    path = "/api/v5/audit",
    params(Paging, AuditQuery),
    responses((status = 200, body = Page<AuditEntry>))
)]
async fn list_audit(app: AppState, paging: Query<Paging>, query: Query<AuditQuery>) -> Answer<Page<AuditEntry>> {
    let console = app.console.clone();
    let list = move || console.audit_entries(|entry| entry.matches(query.kind, query.user.as_deref()));
    Ok(Json(paging.of(tokio::task::spawn_blocking(list).await?, |entry| entry)))
}

/// Bytes written for a cause.
#[derive(Serialize, ToSchema)]
struct WriteCause {
    /// `messages`, `state`, `unawaited`, `checkpoints`, `cleaning` or `logs`.
    cause: &'static str,
    written_bytes: u64,
}

/// Figures since the start.
#[derive(Serialize, ToSchema)]
struct Store {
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
    /// True while the store gathers messages to stay within its daily budget.
    is_gathering: bool,
    causes: Vec<WriteCause>,
    /// Used life of the machine's eMMC, rounded up to tens.
    flash_wear_percent: Option<u32>,
}

/// Returns the figures of the store.
#[utoipa::path(get, path = "/api/v5/store", responses((status = 200, body = Store)))]
async fn get_store(app: AppState) -> Answer<Store> {
    let (journal, data) = app
        .console
        .node()
        .backend()
        .journal()
        .zip(app.console.options().data.as_ref())
        .ok_or_else(|| ApiError::missing("messages are in memory only: --data DIR stores them"))?;
    let all = journal.store().figures();
    let Figures {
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
    let of_cause = |(cause, written_bytes): (Cause, u64)| WriteCause { cause: cause.name(), written_bytes };
    Ok(Json(Store {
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
        causes: Cause::ALL.into_iter().zip(all.written_by_cause).map(of_cause).collect(),
        flash_wear_percent: app.walk(|_| flash_wear()).await?,
    }))
}
