//! Compares definitions from a file with the stored ones, and stores the differences. Startup, reload and
//! `primer apply` all use this module (docs/design/operation.md#definitions).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use primer::{
    Node,
    frontend::{
        command::CommandError,
        definitions::{
            Catalog, CatalogChanges, DefinitionAuthor, DefinitionFile, DefinitionKey, DefinitionKind, Definitions,
            FileSource, RedefinedQueue,
        },
    },
};
use primer_broker::commands::site::{ChangeAction, DefinitionChange, DefinitionDiff, FieldChange, SiteDefinition};
use primer_config::{ValueOrigin, site::SiteDefinitions};
use primer_core::queue::name;
use primer_diagnostic::{Diagnostic, with_inline_hint};
use serde_json::{Map, Value};

/// Maximum number of errors to include in one message.
const ERRORS_SHOWN_MAX: usize = 20;

/// Validated changes that have not been stored yet.
pub(crate) struct SitePlan {
    node: Node,
    batches: Vec<CatalogPlan>,
    /// When applying a configuration, the file that each definition comes from.
    files: Option<BTreeMap<DefinitionKey, DefinitionFile>>,
    /// Changes that cannot be applied, even though the rest are valid.
    pub(crate) conflicts: Vec<Diagnostic>,
    pub(crate) report: DefinitionDiff,
}

/// The point at which a node applies its configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ApplyTrigger {
    /// Rejected changes to devices, queues and scripts are skipped. They can fail because of a backlog or a full disk,
    /// and a gateway that fails to start can never drain its backlog.
    Startup,
    /// Any rejected change fails the reload.
    Reload,
}

/// The part of a plan that belongs to a single catalog.
struct CatalogPlan {
    catalog: Arc<dyn Catalog>,
    stored: Definitions,
    changes: CatalogChanges,
}

/// Returns true if deleting this definition can discard data, which [`Catalog::store`] never does.
pub(super) fn holds_data(key: &DefinitionKey) -> bool {
    use DefinitionKind::{Device, Log, Queue, User};
    matches!(key.kind, User | Device | Log) || key.kind == Queue && !name::is_pattern(&key.name)
}

/// Returns the warning for a change to a definition that is also in `file`, unless that file is on this node.
fn remote_file_warning(key: &DefinitionKey, file: &DefinitionFile) -> Option<String> {
    let warning = || format!("{key} is also defined in {file}; update that file too, or its next reload reverts this");
    file.node.is_some().then(warning)
}

/// Converts a file's definitions to the representation used in commands.
pub(super) fn inputs(definitions: &SiteDefinitions) -> Vec<SiteDefinition> {
    let all = definitions.iter();
    all.map(|(key, it)| SiteDefinition { key: key.clone(), value: it.value.clone(), origin: it.origin.to_string() })
        .collect()
}

impl SitePlan {
    /// Builds a plan to apply this node's configuration. Definitions that it no longer contains are removed.
    pub(crate) fn for_configuration(
        node: &Node,
        catalogs: &[Arc<dyn Catalog>],
        definitions: &SiteDefinitions,
        trigger: ApplyTrigger,
    ) -> Result<Self, Diagnostic> {
        const SOURCE: FileSource = FileSource::Configuration;
        let mut plan = Self::resolve(node, catalogs, &inputs(definitions), DefinitionAuthor::Configuration)?;
        let files = node.backend().definition_files();
        let mut own_files = BTreeMap::new();
        for (key, defined) in definitions {
            let is_changed = plan.batches.iter().any(|batch| batch.changes.contains_key(key));
            for file in files.containing(key) {
                if file.node.is_none() && file.source != SOURCE {
                    return Err(format!("{}: {key} is already defined in {file}", defined.origin).into());
                }
                plan.report.warnings.extend(remote_file_warning(key, &file).filter(|_| is_changed));
            }
            let ValueOrigin::File { file, .. } = &defined.origin else { continue };
            let path = std::path::absolute(file).unwrap_or_else(|_| file.clone()).display().to_string();
            own_files.insert(
                key.clone(),
                DefinitionFile { path, source: SOURCE, has_secret: defined.has_secret(), node: None },
            );
        }
        for key in files.recorded(SOURCE).into_iter().filter(|key| !definitions.contains_key(key)) {
            let Some(batch) = plan.batches.iter_mut().find(|batch| batch.stored.contains_key(&key)) else { continue };
            // If we waited until no file has the definition, it would be kept forever when two nodes remove it during a
            // partition.
            plan.report
                .warnings
                .extend(files.containing(&key).iter().filter_map(|file| remote_file_warning(&key, file)));
            if key.kind != DefinitionKind::Requirement {
                batch.changes.insert(key, None);
            } else if batch.stored[&key] == true {
                // An accidentally deleted line must not leave the broker open.
                plan.report.warnings.push(format!("{key} is still enabled; to disable it, set it to false"));
            }
        }
        plan.files = Some(own_files);
        if trigger == ApplyTrigger::Startup {
            plan.conflicts = plan.batches.iter_mut().flat_map(CatalogPlan::skip_rejected).collect();
        }
        plan.finish()
    }

    /// Builds a plan for a client's `apply` command.
    pub(super) fn for_apply_command(
        node: &Node,
        catalogs: &[Arc<dyn Catalog>],
        definitions: &[SiteDefinition],
        prune: bool,
    ) -> Result<Self, Diagnostic> {
        let mut plan = Self::resolve(node, catalogs, definitions, DefinitionAuthor::Client)?;
        let files = node.backend().definition_files();
        let listed: BTreeSet<_> = definitions.iter().map(|definition| &definition.key).collect();
        for CatalogPlan { stored, changes, .. } in &mut plan.batches {
            for (key, value) in &*changes {
                let fields = changed_fields(stored.get(key), value.as_ref());
                let checked = match fields.iter().all(|field| is_hash(field)) && !fields.is_empty() {
                    true => files.check_secret_unmanaged(key),
                    false => files.check_unmanaged(key),
                };
                plan.conflicts.extend(checked.err().map(Diagnostic::from));
            }
            let unlisted = stored.keys().filter(|key| !listed.contains(key) && key.kind != DefinitionKind::Requirement);
            for key in unlisted.filter(|key| files.containing(key).is_empty()).cloned() {
                if prune {
                    changes.insert(key, None);
                } else {
                    plan.report.unlisted.push(key);
                }
            }
        }
        plan.finish()
    }

    /// Validates each definition and records those that differ from the stored ones.
    fn resolve(
        node: &Node,
        catalogs: &[Arc<dyn Catalog>],
        definitions: &[SiteDefinition],
        author: DefinitionAuthor,
    ) -> Result<Self, Diagnostic> {
        let batch = |catalog: &Arc<dyn Catalog>| CatalogPlan {
            catalog: Arc::clone(catalog),
            stored: catalog.list(),
            changes: CatalogChanges::new(),
        };
        let mut batches: Vec<CatalogPlan> = catalogs.iter().map(batch).collect();
        let mut errors = Vec::new();
        for SiteDefinition { key, value, origin } in definitions {
            let batch = batches.iter_mut().find(|batch| batch.catalog.kinds().contains(&key.kind));
            let resolved = batch.ok_or_else(|| unsupported(key.kind)).and_then(|batch| {
                let stored = batch.stored.get(key);
                let value = batch.catalog.resolve(key, value, stored, author)?;
                if stored != Some(&value) {
                    batch.changes.insert(key.clone(), Some(value));
                }
                Ok(())
            });
            errors.extend(resolved.err().map(|error| error.context(key).context(origin)));
        }
        combine(errors)?;
        Ok(Self { node: node.clone(), batches, files: None, conflicts: Vec::new(), report: DefinitionDiff::default() })
    }

    /// Validates the changes as a whole and builds the report.
    fn finish(mut self) -> Result<Self, Diagnostic> {
        let changed = self.batches.iter().filter(|batch| !batch.changes.is_empty());
        combine(changed.filter_map(|batch| batch.catalog.check(&batch.changes).err()).collect())?;
        self.report.changes = self.batches.iter().flat_map(CatalogPlan::describe).collect();
        self.report.changes.sort_by(|a, b| a.key.cmp(&b.key));
        self.report.unlisted.sort();
        Ok(self)
    }

    /// Runs the checks that involve other nodes.
    pub(crate) async fn check_cluster(&self) -> Result<(), CommandError> {
        for CatalogPlan { catalog, changes, .. } in &self.batches {
            catalog.check_cluster(changes).await?;
        }
        Ok(())
    }

    /// Returns a definition's stored value as of when the plan was built.
    pub(super) fn stored(&self, key: &DefinitionKey) -> Option<&Value> {
        self.batches.iter().find_map(|batch| batch.stored.get(key))
    }

    /// Returns the value that the plan would store for a definition.
    pub(super) fn wanted(&self, key: &DefinitionKey) -> Option<&Value> {
        self.batches.iter().find_map(|batch| batch.changes.get(key))?.as_ref()
    }

    /// Returns the queues that the plan would redefine.
    pub(super) fn redefined_queues(&self) -> Result<Vec<RedefinedQueue>, Diagnostic> {
        let mut redefined = Vec::new();
        for CatalogPlan { catalog, changes, .. } in self.batches.iter().filter(|batch| !batch.changes.is_empty()) {
            redefined.extend(catalog.redefined_queues(changes)?);
        }
        Ok(redefined)
    }

    /// Stores the changes for which `is_wanted` returns true.
    pub(super) fn store(&self, is_wanted: impl Fn(&DefinitionKey, Option<&Value>) -> bool) -> Result<(), Diagnostic> {
        for CatalogPlan { catalog, changes, .. } in &self.batches {
            let mut changes = changes.clone();
            changes.retain(|key, value| is_wanted(key, value.as_ref()));
            if !changes.is_empty() {
                catalog.store(&changes).map_err(|error| error.context("definitions were only partly applied"))?;
            }
        }
        Ok(())
    }

    /// Stores all changes from a configuration, and records which file each definition comes from.
    pub(crate) fn commit(&self) -> Result<(), Diagnostic> {
        self.store(|_, _| true)?;
        let kinds = Vec::from_iter(self.batches.iter().flat_map(|batch| batch.catalog.kinds()).copied());
        let backend = self.node.backend();
        let record =
            |files| backend.definition_files().record(&backend.name(), FileSource::Configuration, &kinds, files);
        self.files.as_ref().map_or(Ok(()), record)
    }

    /// Waits until the stored changes are durable.
    pub(crate) async fn flush(&self) -> Result<(), CommandError> {
        let mut result = Ok(());
        for batch in self.batches.iter().filter(|batch| !batch.changes.is_empty()) {
            result = result.and(batch.catalog.flush(&batch.changes).await);
        }
        if !self.report.changes.is_empty() {
            primer::frontend::command::stored(&self.node).await?;
        }
        result
    }
}

impl CatalogPlan {
    /// Removes the changes to devices, queues and scripts that the catalog rejects, and returns the reasons.
    fn skip_rejected(&mut self) -> Vec<Diagnostic> {
        let &[kind @ (DefinitionKind::Device | DefinitionKind::Queue | DefinitionKind::Rule)] = self.catalog.kinds()
        else {
            return Vec::new();
        };
        let Some(Err(error)) = (!self.changes.is_empty()).then(|| self.catalog.check(&self.changes)) else {
            return Vec::new();
        };
        // There can be too many devices to check one by one, and only new ones need disk space.
        if kind == DefinitionKind::Device {
            self.changes.retain(|key, _| self.stored.contains_key(key));
            return vec![error.context("skipped new devices")];
        }
        let mut errors = Vec::new();
        for (key, value) in std::mem::take(&mut self.changes) {
            self.changes.insert(key.clone(), value);
            if let Err(error) = self.catalog.check(&self.changes) {
                self.changes.remove(&key);
                errors.push(error.context(key));
            }
        }
        errors
    }

    fn describe(&self) -> impl Iterator<Item = DefinitionChange> {
        self.changes.iter().map(|(key, after)| {
            let before = self.stored.get(key);
            let action = match (before, after) {
                (None, _) => ChangeAction::Create,
                (_, None) => ChangeAction::Delete,
                _ => ChangeAction::Update,
            };
            let [old, new] = [before, after.as_ref()].map(|value| fields(value.map(|it| self.catalog.redact(it))));
            let field = |name: String| {
                let shown = |fields: &Map<String, Value>| match fields.get(&name) {
                    Some(_) if is_hash(&name) => "***".into(),
                    value => value.cloned().unwrap_or_default(),
                };
                FieldChange { before: shown(&old), after: shown(&new), name }
            };
            let names =
                if action == ChangeAction::Delete { Vec::new() } else { changed_fields(before, after.as_ref()) };
            DefinitionChange {
                key: key.clone(),
                action,
                fields: names.into_iter().map(field).collect(),
                discards: None,
            }
        })
    }
}

/// Returns a definition's settings. A requirement is a single boolean.
fn fields(value: Option<Value>) -> Map<String, Value> {
    match value {
        Some(Value::Object(fields)) => fields,
        value => value.into_iter().map(|value| ("enabled".to_owned(), value)).collect(),
    }
}

fn changed_fields(before: Option<&Value>, after: Option<&Value>) -> Vec<String> {
    let [before, after] = [before, after].map(|value| fields(value.cloned()));
    let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    names.into_iter().filter(|name| before.get(*name) != after.get(*name)).cloned().collect()
}

fn is_hash(field: &str) -> bool {
    field.ends_with("_hash")
}

fn unsupported(kind: DefinitionKind) -> Diagnostic {
    match kind {
        DefinitionKind::Device => {
            Diagnostic::new("the device registry is disabled").with_hint("set `devices.registry = true` and restart")
        }
        _ => format!("this build of the broker does not support {}", kind.table()).into(),
    }
}

/// Combines errors into one, with one error per line.
pub(super) fn combine(mut errors: Vec<Diagnostic>) -> Result<(), Diagnostic> {
    if errors.len() <= 1 {
        return errors.pop().map_or(Ok(()), Err);
    }
    let mut lines: Vec<String> = errors.iter().take(ERRORS_SHOWN_MAX).map(with_inline_hint).collect();
    lines.extend((errors.len() > ERRORS_SHOWN_MAX).then(|| format!("and {} more", errors.len() - ERRORS_SHOWN_MAX)));
    Err(lines.join("\n").into())
}

/// Briefly describes a change made by a reload.
pub(crate) fn summarize(DefinitionChange { key, action, fields, .. }: &DefinitionChange) -> String {
    let name = primer_diagnostic::escape::shell_word(&key.name);
    match (action, key.kind) {
        (ChangeAction::Create, _) => "added".to_owned(),
        (ChangeAction::Update, DefinitionKind::Requirement) => {
            if fields.iter().any(|field| field.after == true) { "enabled" } else { "disabled" }.to_owned()
        }
        (ChangeAction::Update, _) => {
            format!("changed {}", Vec::from_iter(fields.iter().map(|it| &*it.name)).join(", "))
        }
        (ChangeAction::Delete, DefinitionKind::Queue) if holds_data(key) => {
            format!("removed its bindings; the queue is kept until you run `primer queue rm {name}`")
        }
        (ChangeAction::Delete, DefinitionKind::Log) => {
            format!("removed its bindings; the log is kept until you run `primer log rm {name}`")
        }
        (ChangeAction::Delete, DefinitionKind::Device) => {
            format!("removed its secret, user and groups; its data is kept until you run `primer device rm {name}`")
        }
        (ChangeAction::Delete, DefinitionKind::Bridge) => "removed; unsent messages remain in its queues".to_owned(),
        (ChangeAction::Delete, _) => "removed".to_owned(),
    }
}
