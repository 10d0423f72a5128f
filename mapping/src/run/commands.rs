//! Handlers for the rule [commands](crate::commands).

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use primer::frontend::command::{CommandContext, CommandError, CommandRouter, Empty, stored, within};
use primer_core::topic;

use super::{
    MappingState,
    active::{ActivationReport, ScriptCandidate, ScriptRequest},
    catalog::key_of,
    cluster_history, cluster_state, cluster_stats, cluster_trace,
    diff::ScriptComparison,
    directory, history,
    library::VersionSource,
    reload,
    trace::TraceFilter,
};
use crate::commands::{
    Applied, ApplyScript, Difference, FailedFile, FunctionList, GetHistory, GetScript, GetStats, ListFunctions,
    ListProblems, ListRules, Reload, ReloadReport, RemoveScript, RollbackResult, RollbackScript, RuleCalls,
    RuleHistory, RuleList, RuleProblems, ScriptText, StatusByRule, TraceRules, TryScript,
};

/// Maximum number of calls in one trace.
const CALLS_MAX: usize = 100;
/// Maximum duration of a trace in seconds.
const SECONDS_MAX: u64 = 300;
/// Bytes reserved in a response for everything except its largest part.
pub(super) const SPARE: usize = 4_096;

pub(super) fn router(shared: Weak<MappingState>) -> CommandRouter<Arc<MappingState>> {
    CommandRouter::new(move || shared.upgrade())
        .on(list)
        .on(get_script)
        .on(apply)
        .on(rollback)
        .on(remove)
        .on(dry_run)
        .on(list_functions)
        .on(list_problems)
        .on(reload_now)
        .on(stats)
        .on_with_context(get_history)
        .on_with_context(trace)
        .on_with_context(cluster_state::get)
        .on(cluster_state::reset)
}

/// Runs blocking work, such as compiling scripts, on a thread where it won't stall other tasks.
pub(super) async fn run_blocking<R: Send + 'static>(
    shared: &Arc<MappingState>,
    act: impl FnOnce(&Arc<MappingState>) -> R + Send + 'static,
) -> Result<R, CommandError> {
    let state = Arc::clone(shared);
    let done = primer::frontend::system::spawn_blocking(move || act(&state)).await;
    done.map_err(|_| "internal error: rule command panicked".into())
}

/// Activates a single candidate and waits until the change is durable.
async fn switch(shared: &Arc<MappingState>, candidate: ScriptCandidate) -> Result<ActivationReport, CommandError> {
    shared.node.backend().definition_files().check_unmanaged(&key_of(&candidate.name))?;
    let switched = run_blocking(shared, move |shared| shared.active.lock().switch(shared, vec![candidate])).await?;
    if let Some((_, why)) = switched.failed.first() {
        return Err(why.clone().into());
    }
    if let Some(why) = &switched.save_error {
        return Err(CommandError::unavailable(format!(
            "script change is in effect but could not be saved, so it will be lost on restart: {why}"
        )));
    }
    stored(&shared.node).await?;
    Ok(switched)
}

pub(super) async fn apply(shared: Arc<MappingState>, request: ApplyScript) -> Result<Applied, CommandError> {
    let name = directory::name(&request.name)?;
    let candidate =
        ScriptCandidate { name: name.clone(), request: ScriptRequest::Text(request.text, VersionSource::Applied) };
    if request.check == Some(true) {
        let checked = run_blocking(&shared, move |shared| shared.active.lock().check(shared, &[candidate])).await?;
        let ruleset = checked.map_err(|errors| errors.to_string())?;
        return Ok(applied(&name, None, &ruleset));
    }
    let switched = switch(&shared, candidate).await?;
    let version = switched.loaded.first().map(|(_, version)| *version);
    let ruleset = run_blocking(&shared, |shared| Arc::clone(&shared.active.lock().ruleset)).await?;
    Ok(applied(&name, version, &ruleset))
}

fn applied(name: &str, version: Option<u32>, ruleset: &crate::Ruleset) -> Applied {
    let rules = ruleset.rules().iter().filter(|rule| rule.file() == name).map(|rule| rule.id().to_owned());
    let warnings = ruleset.warnings().iter().filter(|warning| warning.file == name).map(ToString::to_string);
    Applied { version, rules: rules.collect(), warnings: warnings.collect() }
}

fn unknown(name: &str) -> CommandError {
    CommandError::not_found(format!("script {name:?} not found")).with_hint("list scripts with `primer rule ls`")
}

async fn get_script(shared: Arc<MappingState>, request: GetScript) -> Result<ScriptText, CommandError> {
    let name = directory::name(&request.name)?;
    let read = move |shared: &Arc<MappingState>| {
        let active = shared.active.lock();
        let (current, before) = active.library.status(&name).ok_or_else(|| unknown(&name))?;
        let version = request.version.or(current).or(before).ok_or_else(|| unknown(&name))?;
        let text = active.library.text(&name, version);
        let text = text.ok_or_else(|| format!("version {version} of script {name:?} not found"))?;
        Ok(ScriptText { name, version, text })
    };
    run_blocking(&shared, read).await?
}

/// Returns the requested version, defaulting to the one before the active version.
fn rollback_target(shared: &MappingState, name: &str, version: Option<u32>) -> Result<(u32, String), CommandError> {
    let active = shared.active.lock();
    let (_, before) = active.library.status(name).ok_or_else(|| unknown(name))?;
    let number = version.or(before);
    let number = number.ok_or_else(|| format!("script {name:?} has no earlier version to roll back to"))?;
    let text = active.library.text(name, number);
    Ok((number, text.ok_or_else(|| format!("version {number} of script {name:?} not found"))?))
}

async fn rollback(shared: Arc<MappingState>, request: RollbackScript) -> Result<RollbackResult, CommandError> {
    let name = directory::name(&request.name)?;
    let wanted = name.clone();
    let (version, text) =
        run_blocking(&shared, move |shared| rollback_target(shared, &wanted, request.version)).await??;
    switch(&shared, ScriptCandidate { name, request: ScriptRequest::Version(version, text) }).await?;
    Ok(RollbackResult { version })
}

async fn remove(shared: Arc<MappingState>, request: RemoveScript) -> Result<Empty, CommandError> {
    let name = directory::name(&request.name)?;
    let wanted = name.clone();
    let status = run_blocking(&shared, move |shared| shared.active.lock().library.status(&wanted)).await?;
    if status.and_then(|(active, _)| active).is_none() {
        return Err(unknown(&name));
    }
    switch(&shared, ScriptCandidate { name, request: ScriptRequest::Gone }).await?;
    Ok(Empty {})
}

async fn dry_run(shared: Arc<MappingState>, request: TryScript) -> Result<Difference, CommandError> {
    let mut trial = ScriptComparison::new(request)?;
    trial.gather(&shared).await;
    Ok(run_blocking(&shared, move |shared| trial.run(shared)).await??)
}

async fn reload_now(shared: Arc<MappingState>, _: Reload) -> Result<ReloadReport, CommandError> {
    if shared.folder.lock().is_none() {
        return Err(CommandError::invalid("no rules directory is configured")
            .with_hint("start the broker with `--rules DIR`, or load a script with `primer rule apply FILE`"));
    }
    let reloaded = reload::in_background(&shared).await;
    reload::log_outcome(&reloaded);
    stored(&shared.node).await?;
    let failed = reloaded.failed.into_iter().map(|(name, error)| FailedFile { name, error }).collect();
    Ok(ReloadReport { loaded: reloaded.loaded, removed: reloaded.removed, failed })
}

async fn list(shared: Arc<MappingState>, request: ListRules) -> Result<RuleList, CommandError> {
    let (rules, missing) = cluster_stats::collect_from_nodes(&shared, request.node.as_deref()).await?;
    let complete = move |shared: &Arc<MappingState>| {
        let directory = shared.folder.lock().as_ref().map(|folder| folder.directory().display().to_string());
        let table_errors = shared.table_errors.lock().iter().map(|(file, why)| format!("{file}: {why}")).collect();
        let active = shared.active.lock();
        let warnings = active.ruleset.warnings().iter().map(ToString::to_string).collect();
        let files = shared.node.backend().definition_files();
        let scripts = active.library.view(|name| files.containing(&key_of(name)).first().map(ToString::to_string));
        RuleList { rules, scripts, tables: shared.lookups.names(), table_errors, warnings, directory, missing }
    };
    run_blocking(&shared, complete).await
}

async fn list_functions(shared: Arc<MappingState>, _: ListFunctions) -> Result<FunctionList, CommandError> {
    run_blocking(&shared, |shared| FunctionList { functions: crate::reference::functions(&shared.host) }).await
}

async fn list_problems(shared: Arc<MappingState>, _: ListProblems) -> Result<RuleProblems, CommandError> {
    let now_ms = shared.node.backend().clock().now_ms();
    let mut problems = RuleProblems::default();
    for instance in shared.instances() {
        problems.failing.extend(instance.failing(now_ms));
        problems.delayed.extend(instance.sender_delay.lock().recent(&instance.id, now_ms));
        problems.suspended.extend(instance.breaker.is_on(now_ms).then(|| instance.id.to_string()));
        problems.paused_silence.extend(instance.has_paused_topics().then(|| instance.id.to_string()));
        let fields = instance.rule().missing_fields();
        let misspelled = fields.iter().filter(|field| field.is_misspelled && field.is_persistent());
        problems.misspelled_fields.extend(misspelled.map(|field| format!("rule {:?}, {field}", instance.id)));
    }
    Ok(problems)
}

async fn stats(shared: Arc<MappingState>, request: GetStats) -> Result<StatusByRule, CommandError> {
    let (mut rows, missing) = cluster_stats::collect_from_nodes(&shared, request.node.as_deref()).await?;
    if let Some(rule) = &request.rule {
        rows.retain(|row| row.id == *rule);
        if rows.is_empty() {
            shared.instance(rule)?; // names the rules that there are
            return Err(CommandError::not_found(format!("rule {rule:?} not found on the selected node")));
        }
    }
    Ok(StatusByRule { rules: rows.into_iter().map(|row| (row.id, row.status)).collect(), missing })
}

/// Returns as many of a rule's recent messages as fit in the response.
async fn get_history(
    shared: Arc<MappingState>,
    request: GetHistory,
    context: CommandContext,
) -> Result<RuleHistory, CommandError> {
    let last = within("last", request.last, 100, 1..=history::MESSAGES_MAX)?;
    shared.instance(&request.rule)?; // names the rules that there are
    let all = cluster_history::collect_from_nodes(&shared, &request.rule, last).await;
    Ok(RuleHistory { messages: cluster_history::newest_within(&all, context.response_bytes_max.saturating_sub(SPARE)) })
}

async fn trace(
    shared: Arc<MappingState>,
    request: TraceRules,
    context: CommandContext,
) -> Result<RuleCalls, CommandError> {
    let calls_max = within("calls", request.calls, 10, 1..=CALLS_MAX)?;
    let seconds = within("seconds", request.seconds, 30, 1..=SECONDS_MAX)?;
    if let Some(rule) = &request.rule {
        shared.instance(rule)?;
    }
    if let Some(filter) = &request.topic {
        topic::check_filter(filter).map_err(|error| format!("invalid topic filter {filter:?}: {error}"))?;
    }
    let bytes_max = context.response_bytes_max.saturating_sub(SPARE);
    let wanted = TraceFilter { rule: request.rule, topic: request.topic, calls_max, bytes_max };
    cluster_trace::watch(&shared, wanted, Duration::from_secs(seconds)).await
}
