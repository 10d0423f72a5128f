//! The broker's side of `primer export`, `diff` and `apply`.

use std::{collections::BTreeMap, iter::zip, sync::Arc};

use primer::{
    LogDefinition, Node,
    frontend::{
        cluster::Call,
        command::{
            CommandContext, CommandError, CommandRouter, ErrorCode, call,
            logs::{DeleteLog, GetLog},
            queues::{DeleteQueue, GetQueue},
        },
        definitions::{Catalog, DefinitionKey, DefinitionKind, parse_definition},
        system::spawn_blocking,
    },
    log::LogInfo,
};
use primer_broker::commands::{
    access::DeleteUser,
    site::{
        ApplyDefinitions, ChangeAction, DefinitionDiff, DiffDefinitions, Export, ExportedDefinition,
        ExportedDefinitions, GetVariables,
    },
};
use primer_diagnostic::{Diagnostic, with_inline_hint};
use primer_registry::commands::RemoveDevice;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::Mutex;

use super::plan::{self, SitePlan, holds_data};
use crate::units::count_of;

/// Maximum size of a request. The packet size limit applies too.
const REQUEST_BYTES_MAX: usize = 16 << 20;

/// The definitions of a running broker.
pub(crate) struct SiteService {
    node: Node,
    pub(crate) catalogs: Vec<Arc<dyn Catalog>>,
    variables: BTreeMap<String, String>,
    /// Held from planning through storing, so that changes from two files never interleave.
    pub(crate) lock: Mutex<()>,
}

/// Asks a node to confirm that the definitions it has received are on disk.
#[derive(Clone, Serialize, Deserialize)]
struct ConfirmDurableCall;

impl Call for ConfirmDurableCall {
    const CHANNEL: &'static str = "$cluster/site/confirm";
    type State = SiteService;
    type Reply = ();

    async fn answer(self, site: &Arc<SiteService>) -> Option<()> {
        site.node.sync().await.ok()
    }
}

impl SiteService {
    /// Serves the commands until the returned value is dropped.
    pub(crate) fn serve(
        node: &Node,
        catalogs: Vec<Arc<dyn Catalog>>,
        variables: BTreeMap<String, String>,
    ) -> Arc<Self> {
        let site = Arc::new(Self { node: node.clone(), catalogs, variables, lock: Mutex::new(()) });
        let weak = Arc::downgrade(&site);
        let router = CommandRouter::new(move || weak.upgrade())
            .with_request_bytes_max(REQUEST_BYTES_MAX)
            .on(get_variables)
            .on(export)
            .on_with_context(diff)
            .on_with_context(apply);
        node.backend().set_commands("site", Arc::new(router));
        node.backend().channels().serve_call::<ConfirmDurableCall>(&site);
        site
    }

    async fn plan(
        self: &Arc<Self>,
        request: ApplyDefinitions,
        context: &CommandContext,
    ) -> Result<SitePlan, CommandError> {
        let site = Arc::clone(self);
        let mut plan = blocking(move || {
            SitePlan::for_apply_command(&site.node, &site.catalogs, &request.definitions, request.prune)
        })
        .await??;
        plan.check_cluster().await?;
        let caller = context.caller.as_ref().and_then(|caller| caller.user()).map(|it| DefinitionKind::User.key(it));
        let mut trimmed = self.trimmed_backlogs(&plan).await?;
        let mut changes = std::mem::take(&mut plan.report.changes);
        for change in &mut changes {
            if change.action != ChangeAction::Delete || !holds_data(&change.key) {
                change.discards = trimmed.remove(&change.key).map(|backlogs| backlogs.join(" and "));
                continue;
            }
            if caller.as_ref() == Some(&change.key) {
                let error =
                    Diagnostic::new(format!("cannot delete {} because you are logged in as that user", change.key));
                plan.conflicts
                    .push(error.with_hint("add the user to the file, or run the command on the broker's machine"));
            }
            change.discards = self.discards(&plan, &change.key).await?;
        }
        plan.report.changes = changes;
        Ok(plan)
    }

    /// Describes the backlogs that would exceed their new limits, grouped by the definition that sets those limits.
    async fn trimmed_backlogs(&self, plan: &SitePlan) -> Result<BTreeMap<DefinitionKey, Vec<String>>, CommandError> {
        let mut trimmed = BTreeMap::<_, Vec<_>>::new();
        for redefined in plan.redefined_queues()? {
            let Some(queue) = self.node.find_queue(&redefined.name) else { continue };
            let old = queue.definition();
            let (old_messages_max, old_bytes_max) = (old.max_messages as u64, old.max_bytes);
            if !redefined.would_trim(u64::MAX, u64::MAX) {
                continue; // no backlog is affected, so skip the cluster-wide query
            }
            let queue = call(&self.node, GetQueue { name: redefined.name.clone(), node: None }, usize::MAX).await?;
            let (messages, name) = (count_of(queue.summary.messages, "message"), &redefined.name);
            let backlog = if redefined.would_trim(queue.summary.messages, queue.summary.bytes) {
                format!("some of the {messages} in queue {name:?}")
            } else if !queue.missing.is_empty() && redefined.would_trim(old_messages_max, old_bytes_max) {
                format!("any excess messages in queue {name:?} on {}", queue.missing.join(", "))
            } else {
                continue;
            };
            trimmed.entry(redefined.key).or_default().push(backlog);
        }
        for key in plan.report.changes.iter().map(|change| &change.key).filter(|key| key.kind == DefinitionKind::Log) {
            let Some(wanted) = plan.wanted(key) else { continue };
            let new: LogDefinition = parse_definition(wanted)?;
            let log = match call(&self.node, GetLog { name: key.name.clone() }, usize::MAX).await {
                Err(error) if error.code == ErrorCode::NotFound => continue,
                log => log?,
            };
            if let Some(records) = trimmed_records(&log, &new, self.node.backend().clock().unix_ms()) {
                trimmed.insert(key.clone(), vec![records]);
            }
        }
        Ok(trimmed)
    }

    /// Describes the data that deleting a definition would discard.
    async fn discards(&self, plan: &SitePlan, key: &DefinitionKey) -> Result<Option<String>, CommandError> {
        let name = key.name.clone();
        Ok(match key.kind {
            DefinitionKind::Queue => {
                let queue = call(&self.node, GetQueue { name, node: None }, usize::MAX).await?;
                match (queue.summary.messages, &queue.missing[..]) {
                    (0, []) => None,
                    (messages, []) => Some(count_of(messages, "message")),
                    (messages, _) => Some(format!("at least {}", count_of(messages, "message"))),
                }
            }
            DefinitionKind::Log => {
                let records = call(&self.node, GetLog { name }, usize::MAX).await?.messages;
                (records > 0).then(|| count_of(records, "record"))
            }
            DefinitionKind::Device => Some("any session, queued messages and twins".to_owned()),
            _ => has_password(plan, key).then(|| "any sessions and queued messages".to_owned()),
        })
    }

    /// Deletes a definition and its data, like the corresponding `rm` command.
    async fn delete(&self, plan: &SitePlan, key: &DefinitionKey) -> Result<(), CommandError> {
        let name = key.name.clone();
        match key.kind {
            DefinitionKind::Queue => call(&self.node, DeleteQueue { name }, usize::MAX).await.map(drop),
            DefinitionKind::Log => call(&self.node, DeleteLog { name }, usize::MAX).await.map(drop),
            DefinitionKind::Device => call(&self.node, RemoveDevice { id: name }, usize::MAX).await.map(drop),
            _ if has_password(plan, key) => call(&self.node, DeleteUser { name }, usize::MAX).await.map(drop),
            _ => Ok(()),
        }
    }
}

/// Describes the records that a log's new limits would remove, if any.
fn trimmed_records(log: &LogInfo, new: &LogDefinition, now_unix_ms: u64) -> Option<String> {
    let limits = |definition: &LogDefinition| {
        let age_ms = definition.max_age.and_then(|age| u64::try_from(age.as_millis()).ok());
        [definition.max_bytes, definition.max_messages.unwrap_or(u64::MAX), age_ms.unwrap_or(u64::MAX)]
    };
    let usage = [log.bytes, log.messages, log.first_unix_ms.map_or(0, |first| now_unix_ms.saturating_sub(first))];
    // Retention removes records in batches, so a log can be slightly over a limit that has not changed.
    let mut lowered = zip(zip(limits(new), limits(&log.definition)), usage).filter(|((new, old), _)| new < old);
    if !log.is_current {
        return lowered.next().map(|_| "any excess records on unreachable replicas".to_owned());
    }
    lowered
        .any(|((limit, _), used)| used > limit)
        .then(|| format!("the oldest of {}", count_of(log.messages, "record")))
}

fn has_password(plan: &SitePlan, user: &DefinitionKey) -> bool {
    plan.stored(user).is_some_and(|user| user["password_hash"].is_string())
}

/// Runs work that may hash passwords or compile scripts.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, CommandError> {
    spawn_blocking(work).await.map_err(|_| CommandError::stopping())
}

async fn get_variables(site: Arc<SiteService>, _: GetVariables) -> Result<BTreeMap<String, String>, CommandError> {
    Ok(site.variables.clone())
}

async fn export(site: Arc<SiteService>, request: Export) -> Result<ExportedDefinitions, CommandError> {
    let _guard = site.lock.lock().await;
    let catalogs = site.catalogs.clone();
    blocking(move || {
        let mut definitions = Vec::new();
        for catalog in &catalogs {
            for (key, full) in catalog.list() {
                let value = catalog.redact(&full);
                let secrets = masked("", &full, &value).into_iter();
                let secrets = secrets.map(|(pointer, secret)| (pointer, request.secrets.then_some(secret))).collect();
                definitions.push(ExportedDefinition { key, value, secrets });
            }
        }
        definitions.sort_by(|a, b| a.key.cmp(&b.key));
        ExportedDefinitions { definitions }
    })
    .await
}

/// Returns the strings in `full` that differ in `redacted`, each with its JSON pointer.
fn masked(pointer: &str, full: &Value, redacted: &Value) -> Vec<(String, String)> {
    match full {
        Value::String(secret) if full != redacted => vec![(pointer.to_owned(), secret.clone())],
        Value::Array(items) => {
            let items = items.iter().enumerate();
            items.flat_map(|(index, item)| masked(&format!("{pointer}/{index}"), item, &redacted[index])).collect()
        }
        Value::Object(fields) => {
            let child = |name: &str| format!("{pointer}/{}", name.replace('~', "~0").replace('/', "~1"));
            fields.iter().flat_map(|(name, value)| masked(&child(name), value, &redacted[name])).collect()
        }
        _ => Vec::new(),
    }
}

async fn diff(
    site: Arc<SiteService>,
    DiffDefinitions(request): DiffDefinitions,
    context: CommandContext,
) -> Result<DefinitionDiff, CommandError> {
    let _guard = site.lock.lock().await;
    let mut plan = site.plan(request, &context).await?;
    plan.report
        .warnings
        .extend(plan.conflicts.iter().map(|it| with_inline_hint(&it.clone().context("`primer apply` would fail"))));
    Ok(plan.report)
}

async fn apply(
    site: Arc<SiteService>,
    mut request: ApplyDefinitions,
    context: CommandContext,
) -> Result<DefinitionDiff, CommandError> {
    let _guard = site.lock.lock().await;
    let confirmed = std::mem::take(&mut request.discard);
    let mut plan = site.plan(request, &context).await?;
    let unconfirmed = plan.report.changes.iter().filter(|change| !confirmed.contains(&change.key)).filter_map(|it| {
        let verb = if it.action == ChangeAction::Delete { "deleting" } else { "applying" };
        let error = Diagnostic::new(format!("{verb} {} would discard {}", it.key, it.discards.as_ref()?));
        Some(error.with_hint("pass `--yes` to confirm"))
    });
    plan::combine(std::mem::take(&mut plan.conflicts).into_iter().chain(unconfirmed).collect())?;
    if plan.report.changes.is_empty() {
        return Ok(plan.report);
    }

    // Deletions that discard data come last, so that a renamed queue is bound to its topics before the old one is
    // unbound.
    let stored = blocking(move || plan.store(|key, value| value.is_some() || !holds_data(key)).map(|()| plan));
    let mut plan = stored.await??;
    for change in plan.report.changes.iter().filter(|it| it.action == ChangeAction::Delete && holds_data(&it.key)) {
        site.delete(&plan, &change.key).await.map_err(|error| CommandError {
            message: format!("definitions were only partly applied: failed to delete {}: {error}", change.key),
            ..error
        })?;
    }
    // `user rm` keeps deny rules, but a pruned user must not show up in the next diff.
    plan.store(|key, value| value.is_none() && key.kind == DefinitionKind::User)?;
    for change in &plan.report.changes {
        tracing::info!(definition = %change.key, action = ?change.action, "applied definition");
    }
    plan.flush().await?;
    plan.report.missing = site.node.backend().call_after_changes(&ConfirmDurableCall).await.missing;
    if site.node.backend().storage().is_none() {
        plan.report
            .warnings
            .push("the broker has no data directory, so these changes are lost when it stops".to_owned());
    }
    Ok(plan.report)
}
