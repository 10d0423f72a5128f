//! Rule and script endpoints, backed by the `$CONTROL/rules/v1` commands.

use axum::{
    Extension, Json,
    extract::{Path, Query},
    http::StatusCode,
    response::IntoResponse,
};
use primer_mapping::commands::{Applied, Difference, FunctionList};
use primer_mapping::commands::{
    ApplyScript, GetHistory, GetScript, GetState, GetStats, ListFunctions, ListRules, RemoveScript, ResetState,
    RollbackScript, RuleCalls, RuleHistory, RuleRow, Script, ScriptText, StateEntries, TraceRules, TryScript,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{
    aggregate::{ClusterAnswer, ClusterResponse, ScopeParam, missing_header},
    pagination::{Page, Paging},
    routes::{ApiRoutes, routes},
};
use crate::{
    app::{App, AppState, this_node, with_path},
    auth::caller::HttpCaller,
    error::{ApiError, ApiResult, EmptyResult},
    guard::AuditDetail,
    options::Role,
};

pub(super) fn add(all: &mut ApiRoutes) {
    all.add(Role::Viewer, [routes!(list_rules), routes!(get_rule), routes!(get_rule_metrics), routes!(list_functions)]);
    all.add(
        Role::Operator,
        [
            routes!(get_state),
            routes!(get_rule_history),
            routes!(trace_rule),
            routes!(list_scripts),
            routes!(get_script),
            routes!(list_versions),
        ],
    );
    all.add(
        Role::Administrator,
        [routes!(delete_state), routes!(apply_script), routes!(roll_back), routes!(delete_script), routes!(dry_run)],
    );
}

/// Rule, including EMQX-compatible fields.
#[derive(Serialize, utoipa::ToSchema)]
struct Rule {
    name: String,
    enable: bool,
    #[serde(flatten)]
    row: RuleRow,
}

impl Rule {
    fn of(mut row: RuleRow, caller: &HttpCaller) -> Self {
        if !caller.can_view_payloads() {
            row.status.last_failure = None;
            row.status.missing_fields.clear();
        }
        Self { name: row.id.clone(), enable: true, row }
    }
}

async fn scripts(app: &App) -> Result<Vec<Script>, ApiError> {
    Ok(app.call(ListRules { node: this_node(app.console.node()) }).await?.0.scripts)
}

fn unknown(id: &str) -> ApiError {
    ApiError::missing(format!("rule {id:?} not found"))
}

/// Lists active rules, with counters aggregated across all nodes.
#[utoipa::path(
    get, path = "/api/v5/rules", params(Paging, ScopeParam), responses((status = 200, body = Page<Rule>))
)]
async fn list_rules(
    app: AppState,
    caller: Extension<HttpCaller>,
    paging: Query<Paging>,
    scope: Query<ScopeParam>,
) -> ClusterAnswer<Page<Rule>> {
    let Json(list) = app.call(ListRules { node: scope.0.node }).await?;
    Ok(ClusterResponse { body: paging.of(list.rules, |row| Rule::of(row, &caller)), missing: list.missing })
}

/// Returns a rule, with counters aggregated across all nodes.
#[utoipa::path(get, path = "/api/v5/rules/{id}", params(ScopeParam), responses((status = 200, body = Rule)))]
async fn get_rule(
    app: AppState,
    caller: Extension<HttpCaller>,
    id: Path<String>,
    scope: Query<ScopeParam>,
) -> ClusterAnswer<Rule> {
    let Json(list) = app.call(ListRules { node: scope.0.node }).await?;
    let row = list.rules.into_iter().find(|row| row.id == *id).ok_or_else(|| unknown(&id))?;
    Ok(ClusterResponse { body: Rule::of(row, &caller), missing: list.missing })
}

#[derive(Serialize, utoipa::ToSchema)]
struct RuleMetrics {
    id: String,
    #[schema(value_type = BTreeMap<String, f64>)]
    metrics: Value,
    #[schema(value_type = Vec<Object>)]
    node_metrics: Value,
}

/// Returns a rule's metrics on this node, with EMQX-compatible names.
#[utoipa::path(get, path = "/api/v5/rules/{id}/metrics", responses((status = 200, body = RuleMetrics)))]
async fn get_rule_metrics(app: AppState, Path(id): Path<String>) -> ApiResult<RuleMetrics> {
    let mut all = app.call(GetStats { rule: Some(id.clone()), node: this_node(app.console.node()) }).await?;
    let stats = all.rules.remove(&id).ok_or_else(|| unknown(&id))?.stats;
    let rate = app.monitor.history.lock().rules.get(&id).copied().unwrap_or_default();
    let failures = stats.failures.values().sum::<u64>();
    let metrics = json!({
        "matched": stats.calls,
        "matched.rate": rate.last,
        "matched.rate.last5m": rate.average,
        "matched.rate.max": rate.max,
        "passed": stats.ok,
        "failed": stats.calls.saturating_sub(stats.ok),
        "failed.exception": failures,
        "failed.no_result": stats.calls.saturating_sub(stats.ok + failures),
        "actions.total": stats.outputs + stats.outputs_refused,
        "actions.success": stats.outputs,
        "actions.failed": stats.outputs_refused,
    });
    Ok(Json(RuleMetrics { id, node_metrics: json!([{"node": app.console.node_name(), "metrics": metrics}]), metrics }))
}

/// Returns the state of a rule.
#[utoipa::path(
    get, path = "/api/v5/rules/{id}/state", params(ScopeParam), responses((status = 200, body = StateEntries))
)]
async fn get_state(app: AppState, id: Path<String>, scope: Query<ScopeParam>) -> ClusterAnswer<StateEntries> {
    let Json(body) = app.call(GetState { rule: id.0, node: scope.0.node }).await?;
    Ok(ClusterResponse { missing: body.missing.clone(), body })
}

/// Clears the state of a rule.
#[utoipa::path(delete, path = "/api/v5/rules/{id}/state", params(ScopeParam), responses((status = 204)))]
async fn delete_state(
    app: AppState,
    id: Path<String>,
    scope: Query<ScopeParam>,
) -> Result<impl IntoResponse, ApiError> {
    let cleared = app.call(ResetState { rule: id.0, node: scope.0.node }).await?;
    Ok((StatusCode::NO_CONTENT, missing_header(&cleared.missing), ()))
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct LastParam {
    last: Option<usize>,
}

/// Returns the messages that a rule processed most recently.
#[utoipa::path(
    get, path = "/api/v5/rules/{id}/history", params(LastParam), responses((status = 200, body = RuleHistory))
)]
async fn get_rule_history(app: AppState, id: Path<String>, query: Query<LastParam>) -> ApiResult<RuleHistory> {
    app.call(GetHistory { rule: id.0, last: query.last }).await
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct Wanted {
    topic: Option<String>,
    calls: Option<usize>,
    /// Timeout in seconds (default 5, maximum 25).
    seconds: Option<u64>,
}

/// Traces the next executions of a rule.
#[utoipa::path(
    get, path = "/api/v5/rules/{id}/trace", params(Wanted), responses((status = 200, body = RuleCalls))
)]
async fn trace_rule(app: AppState, id: Path<String>, query: Query<Wanted>) -> ApiResult<RuleCalls> {
    let Wanted { topic, calls, seconds } = query.0;
    app.call(TraceRules { rule: Some(id.0), topic, calls, seconds: Some(seconds.unwrap_or(5).min(25)) }).await
}

/// Lists the scripts.
#[utoipa::path(
    get, path = "/api/v5/scripts", params(Paging), responses((status = 200, body = Page<Script>))
)]
async fn list_scripts(app: AppState, paging: Query<Paging>) -> ApiResult<Page<Script>> {
    Ok(Json(paging.of(scripts(&app).await?, |script| script)))
}

#[derive(Deserialize, utoipa::IntoParams, utoipa::ToSchema)]
#[into_params(parameter_in = Query)]
struct WhichVersion {
    version: Option<u32>,
}

/// Returns the source code of a script.
#[utoipa::path(
    get,
    path = "/api/v5/scripts/{name}",
    params(WhichVersion),
    responses((status = 200, body = ScriptText))
)]
async fn get_script(app: AppState, name: Path<String>, query: Query<WhichVersion>) -> ApiResult<ScriptText> {
    app.call(GetScript { name: name.0, version: query.version }).await
}

/// Lists the versions of a script.
#[utoipa::path(get, path = "/api/v5/scripts/{name}/versions", responses((status = 200, body = Script)))]
async fn list_versions(app: AppState, name: Path<String>) -> ApiResult<Script> {
    let is_named = |candidate: &Script| candidate.name == *name || candidate.name.strip_suffix(".rhai") == Some(&name);
    let script = scripts(&app).await?.into_iter().find(is_named);
    script.map(Json).ok_or_else(|| ApiError::missing(format!("script {:?} not found", name.0)))
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct CheckParam {
    /// Validates the script without activating it. Any value other than `false` enables this.
    check: Option<String>,
}

#[derive(Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
struct NewText {
    text: String,
}

/// Uploads and activates a new version of a script.
#[utoipa::path(
    put,
    path = "/api/v5/scripts/{name}",
    params(CheckParam),
    request_body = NewText,
    responses((status = 200, body = Applied))
)]
async fn apply_script(
    app: AppState,
    name: Path<String>,
    query: Query<CheckParam>,
    body: Json<NewText>,
) -> impl IntoResponse {
    let is_check = query.check.as_ref().is_some_and(|value| value != "false");
    let request = ApplyScript { name: name.0, text: body.0.text, check: Some(is_check) };
    (is_check.then_some(Extension(AuditDetail::Nothing)), app.call(request).await)
}

/// Rolls a script back to the given version, or to the previous one by default.
#[utoipa::path(
    post, path = "/api/v5/scripts/{name}/rollback", request_body = WhichVersion, responses((status = 204))
)]
async fn roll_back(app: AppState, name: Path<String>, body: Json<WhichVersion>) -> EmptyResult {
    app.run(RollbackScript { name: name.0, version: body.version }).await
}

/// Deletes a script and its rules.
#[utoipa::path(delete, path = "/api/v5/scripts/{name}", responses((status = 204)))]
async fn delete_script(app: AppState, name: Path<String>) -> EmptyResult {
    app.run(RemoveScript { name: name.0 }).await
}

/// Runs a script against recent messages, without side effects, and compares the results with the active version.
#[utoipa::path(
    post,
    path = "/api/v5/scripts/{name}/dry-run",
    request_body = TryScript,
    responses((status = 200, body = Difference))
)]
async fn dry_run(
    app: AppState,
    name: Path<String>,
    body: Json<Map<String, Value>>,
) -> Result<impl IntoResponse, ApiError> {
    let request: TryScript = with_path(body.0, "name", name.0)?;
    Ok((Extension(AuditDetail::Nothing), app.call(request).await))
}

/// Lists the functions that scripts can call.
#[utoipa::path(
    get,
    path = "/api/v5/script-functions",
    responses((status = 200, body = FunctionList))
)]
async fn list_functions(app: AppState) -> impl IntoResponse {
    app.call(ListFunctions {}).await
}
