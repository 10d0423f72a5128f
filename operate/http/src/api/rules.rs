//! Rules and their scripts, through the commands of `$CONTROL/rules/v1`.

use std::collections::BTreeMap;

use axum::{
    Extension, Json,
    extract::{Path, Query},
    response::IntoResponse,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

use super::{
    page::{Page, Paging},
    routes::Routes,
};
use crate::{
    app::{App, AppState},
    auth::caller::Caller,
    error::{Answer, ApiError, Done},
    guard::Audit,
    monitor::series::RuleStats,
    options::Role,
};

pub(super) fn add(all: &mut Routes<'_>) {
    all.add(Role::Viewer, [routes!(list_rules), routes!(get_rule), routes!(get_rule_metrics)]);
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

#[derive(Serialize, Deserialize, ToSchema)]
struct Rule {
    id: String,
    #[serde(default)]
    name: String,
    #[serde(default)]
    enable: bool,
    source: String,
    stage: String,
    script: String,
    line: u64,
    /// Topics and queues that the text of the rule names.
    targets: Vec<String>,
    queue: Option<String>,
    waiting: Option<u64>,
    is_resting: bool,
    stats: RuleStats,
    /// Missing for viewers, because a failure can quote a payload.
    last_failure: Option<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct Script {
    name: String,
    active: Option<u32>,
    versions: Vec<ScriptVersion>,
    error: Option<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct ScriptVersion {
    version: u32,
    from: String,
    bytes: u64,
    /// Milliseconds since 1970.
    time: u64,
}

#[derive(Deserialize)]
struct Listing {
    rules: Vec<Rule>,
    scripts: Vec<Script>,
}

async fn listing(app: &App, caller: &Caller) -> Result<Listing, ApiError> {
    let mut all: Listing = app.ask("rules", "listRules", json!({})).await?.0;
    for rule in &mut all.rules {
        rule.name = rule.id.clone();
        rule.enable = true;
        rule.last_failure.take_if(|_| !caller.sees_payloads());
    }
    Ok(all)
}

/// Lists the active rules.
#[utoipa::path(get, path = "/api/v5/rules", params(Paging), responses((status = 200, body = Page<Rule>)))]
async fn list_rules(app: AppState, caller: Extension<Caller>, paging: Query<Paging>) -> Answer<Page<Rule>> {
    Ok(Json(paging.of(listing(&app, &caller).await?.rules, |rule| rule)))
}

/// Returns a rule.
#[utoipa::path(get, path = "/api/v5/rules/{id}", responses((status = 200, body = Rule)))]
async fn get_rule(app: AppState, caller: Extension<Caller>, id: Path<String>) -> Answer<Rule> {
    listing(&app, &caller)
        .await?
        .rules
        .into_iter()
        .find(|rule| rule.id == *id)
        .map(Json)
        .ok_or_else(|| ApiError::missing("there is no such rule"))
}

#[derive(Serialize, ToSchema)]
struct RuleMetrics {
    id: String,
    #[schema(value_type = BTreeMap<String, f64>)]
    metrics: Value,
    #[schema(value_type = Vec<Object>)]
    node_metrics: Value,
}

/// Returns the counters of a rule under the names of EMQX.
#[utoipa::path(get, path = "/api/v5/rules/{id}/metrics", responses((status = 200, body = RuleMetrics)))]
async fn get_rule_metrics(app: AppState, caller: Extension<Caller>, id: Path<String>) -> Answer<RuleMetrics> {
    let Rule { id, stats, .. } = get_rule(app.clone(), caller, id).await?.0;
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

#[derive(Serialize, Deserialize, ToSchema)]
struct RuleState {
    entries: BTreeMap<String, Value>,
    left_out: u64,
    bytes: u64,
}

/// Returns the state of a rule.
#[utoipa::path(get, path = "/api/v5/rules/{id}/state", responses((status = 200, body = RuleState)))]
async fn get_state(app: AppState, id: Path<String>) -> Answer<RuleState> {
    app.ask("rules", "getState", json!({"rule": *id})).await
}

/// Clears the state of a rule.
#[utoipa::path(delete, path = "/api/v5/rules/{id}/state", responses((status = 204)))]
async fn delete_state(app: AppState, id: Path<String>) -> Done {
    app.tell("rules", "resetState", json!({"rule": *id})).await
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Last {
    last: Option<u64>,
}

/// Messages in the format of `primer rules test --stdin`.
#[derive(Serialize, Deserialize, ToSchema)]
struct Records {
    messages: Vec<BTreeMap<String, Value>>,
}

/// Returns the last messages of a rule.
#[utoipa::path(get, path = "/api/v5/rules/{id}/history", params(Last), responses((status = 200, body = Records)))]
async fn get_rule_history(app: AppState, id: Path<String>, query: Query<Last>) -> Answer<Records> {
    app.ask("rules", "history", json!({"rule": *id, "last": query.last})).await
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Wanted {
    topic: Option<String>,
    calls: Option<u64>,
    /// Longest wait: 5 by default, 25 at most.
    seconds: Option<u64>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct Calls {
    calls: Vec<BTreeMap<String, Value>>,
}

/// Waits for the next calls of a rule, and returns their steps.
#[utoipa::path(get, path = "/api/v5/rules/{id}/trace", params(Wanted), responses((status = 200, body = Calls)))]
async fn trace_rule(app: AppState, id: Path<String>, query: Query<Wanted>) -> Answer<Calls> {
    let seconds = query.seconds.unwrap_or(5).min(25);
    app.ask("rules", "trace", json!({"rule": *id, "topic": query.topic, "calls": query.calls, "seconds": seconds}))
        .await
}

/// Lists the scripts.
#[utoipa::path(get, path = "/api/v5/scripts", params(Paging), responses((status = 200, body = Page<Script>)))]
async fn list_scripts(app: AppState, caller: Extension<Caller>, paging: Query<Paging>) -> Answer<Page<Script>> {
    Ok(Json(paging.of(listing(&app, &caller).await?.scripts, |script| script)))
}

#[derive(Deserialize, IntoParams, ToSchema)]
#[into_params(parameter_in = Query)]
struct WhichVersion {
    version: Option<u32>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct ScriptText {
    name: String,
    version: u32,
    text: String,
}

/// Returns the text of a script.
#[utoipa::path(
    get,
    path = "/api/v5/scripts/{name}",
    params(WhichVersion),
    responses((status = 200, body = ScriptText))
)]
async fn get_script(app: AppState, name: Path<String>, query: Query<WhichVersion>) -> Answer<ScriptText> {
    app.ask("rules", "getScript", json!({"name": *name, "version": query.version})).await
}

/// Lists the versions of a script.
#[utoipa::path(get, path = "/api/v5/scripts/{name}/versions", responses((status = 200, body = Script)))]
async fn list_versions(app: AppState, caller: Extension<Caller>, name: Path<String>) -> Answer<Script> {
    let is_named = |one: &Script| one.name == *name || one.name.strip_suffix(".rhai") == Some(&name);
    listing(&app, &caller)
        .await?
        .scripts
        .into_iter()
        .find(is_named)
        .map(Json)
        .ok_or_else(|| ApiError::missing("there is no such script"))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Check {
    /// Only checks the text, with any value but `false`.
    check: Option<String>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewText {
    text: String,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct Applied {
    version: Option<u32>,
    rules: Vec<String>,
    warnings: Vec<String>,
}

/// Activates a text as the next version of a script.
#[utoipa::path(
    put,
    path = "/api/v5/scripts/{name}",
    params(Check),
    request_body = NewText,
    responses((status = 200, body = Applied))
)]
async fn apply_script(
    app: AppState,
    name: Path<String>,
    query: Query<Check>,
    body: Json<NewText>,
) -> impl IntoResponse {
    let is_check = query.check.as_ref().is_some_and(|value| value != "false");
    (
        is_check.then_some(Extension(Audit::Nothing)),
        app.ask::<Applied>("rules", "applyScript", json!({"name": *name, "text": body.text, "check": is_check})).await,
    )
}

/// Activates another version: the version before by default.
#[utoipa::path(post, path = "/api/v5/scripts/{name}/rollback", request_body = WhichVersion, responses((status = 204)))]
async fn roll_back(app: AppState, name: Path<String>, body: Json<WhichVersion>) -> Done {
    app.tell("rules", "rollbackScript", json!({"name": *name, "version": body.version})).await
}

/// Removes a script and its rules.
#[utoipa::path(delete, path = "/api/v5/scripts/{name}", responses((status = 204)))]
async fn delete_script(app: AppState, name: Path<String>) -> Done {
    app.tell("rules", "removeScript", json!({"name": *name})).await
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Trial {
    text: String,
    /// Messages of each rule: 500 by default.
    last: Option<u64>,
    /// Messages for rules that have seen none, in the format of `primer rules test --stdin`.
    messages: Option<Vec<BTreeMap<String, Value>>>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct Difference {
    rules: Vec<RuleDifference>,
    /// False if the run has stopped after 5 seconds.
    is_complete: bool,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct RuleDifference {
    id: String,
    messages: u64,
    differing: u64,
    outcomes: Vec<Outcome>,
    /// First differing messages, with the calls `before` and `after`.
    cases: Vec<BTreeMap<String, Value>>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct Outcome {
    name: String,
    before: u64,
    after: u64,
}

/// Compares a text with the active version on the last real messages. Changes nothing.
#[utoipa::path(
    post,
    path = "/api/v5/scripts/{name}/dry-run",
    request_body = Trial,
    responses((status = 200, body = Difference))
)]
async fn dry_run(app: AppState, name: Path<String>, body: Json<Trial>) -> impl IntoResponse {
    let fields = json!({"name": *name, "text": body.text, "last": body.last, "messages": body.messages});
    (Extension(Audit::Nothing), app.ask::<Difference>("rules", "dryRun", fields).await)
}
