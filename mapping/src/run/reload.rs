//! Reloads the rules directory, picking up new, changed and removed scripts.

use std::{path::Path, sync::Arc};

use primer::frontend::definitions::{DefinitionFile, DefinitionKind, FileSource};
use primer_diagnostic::Diagnostic;

use super::{
    MappingState,
    active::{ScriptCandidate, ScriptRequest},
    catalog::key_of,
    directory::ScriptSources,
    library::VersionSource,
};

/// The result of reloading the rules directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReloadOutcome {
    /// Scripts loaded from the directory and now active.
    pub loaded: Vec<String>,
    /// Scripts that were removed because their files were deleted.
    pub removed: Vec<String>,
    /// Scripts that failed to load, with their errors. Their previous versions stay active.
    pub failed: Vec<(String, String)>,
}

/// Reads the directory if it has changed and no file is being written.
pub(crate) fn reload_when_changed(shared: &Arc<MappingState>) -> ReloadOutcome {
    let is_ready = {
        let mut folder = shared.folder.lock();
        let Some(folder) = folder.as_mut() else { return ReloadOutcome::default() };
        match folder.is_ready() {
            Ok(is_ready) => is_ready,
            Err(error) => {
                let file = folder.directory().display().to_string();
                return ReloadOutcome { failed: vec![(file, error.to_string())], ..ReloadOutcome::default() };
            }
        }
    };
    if !is_ready {
        return ReloadOutcome::default();
    }
    tables(shared);
    now(shared, false)
}

/// Reads the directory. With `again`, an unchanged file is also applied if it failed to load or another node replaced
/// it.
pub(crate) fn now(shared: &Arc<MappingState>, again: bool) -> ReloadOutcome {
    let (sources, directory) = {
        let mut folder = shared.folder.lock();
        let Some(folder) = folder.as_mut() else {
            record_files(shared, Path::new(""), &ScriptSources::new()); // the last process may have had a directory
            return ReloadOutcome::default();
        };
        match folder.read() {
            Ok(sources) => (sources, folder.directory().to_owned()),
            Err(error) => {
                let file = folder.directory().display().to_string();
                return ReloadOutcome { failed: vec![(file, error.to_string())], ..ReloadOutcome::default() };
            }
        }
    };
    apply_directory_scripts(shared, &directory, sources, again)
}

/// Reloads tables and scripts on a blocking thread, retrying any scripts that had errors.
pub(crate) async fn in_background(shared: &Arc<MappingState>) -> ReloadOutcome {
    let state = Arc::clone(shared);
    let reloaded = primer::frontend::system::spawn_blocking(move || {
        tables(&state);
        let mut reloaded = now(&state, true);
        reloaded.failed.extend(state.table_errors.lock().clone());
        reloaded
    });
    reloaded.await.unwrap_or_else(|_| ReloadOutcome {
        failed: vec![(String::new(), "panic while reading rules directory".to_owned())],
        ..ReloadOutcome::default()
    })
}

/// Records which scripts come from the directory, so that commands cannot change them.
fn record_files(shared: &MappingState, directory: &Path, sources: &ScriptSources) {
    let source = FileSource::RulesDirectory;
    let file = |name: &String| {
        let path = directory.join(name).display().to_string();
        (key_of(name), DefinitionFile { path, source, has_secret: false, node: None })
    };
    let backend = shared.node.backend();
    let files = sources.keys().map(file).collect();
    if let Err(error) = backend.definition_files().record(&backend.name(), source, &[DefinitionKind::Rule], &files) {
        tracing::error!(%error, "failed to protect the rules directory's scripts from changes by command");
    }
}

fn apply_directory_scripts(
    shared: &Arc<MappingState>,
    directory: &Path,
    mut sources: ScriptSources,
    again: bool,
) -> ReloadOutcome {
    let mut active = shared.active.lock();
    let files = shared.node.backend().definition_files();
    let mut failed = Vec::new();
    sources.retain(|name, _| {
        let mut local = files.containing(&key_of(name)).into_iter().filter(|file| file.node.is_none());
        let other = local.find(|file| file.source == FileSource::Configuration);
        failed.extend(other.iter().map(|file| (name.clone(), format!("script is already defined in {file}"))));
        other.is_none()
    });
    record_files(shared, directory, &sources);
    let mut candidates = Vec::new();
    for name in active.library.files().into_iter().filter(|name| !sources.contains_key(name)) {
        active.forget_file(&name);
        // The script may have moved to this node's configuration.
        if files.containing(&key_of(&name)).iter().all(|file| file.node.is_some()) {
            candidates.push(ScriptCandidate { name, request: ScriptRequest::Gone });
        }
    }
    for (name, text) in sources {
        let was_wrong = again && active.library.error(&name).is_some();
        let is_replaced = |text: &str| again && active.library.active_text(&name) != Some(text);
        match text {
            Ok(text) if was_wrong || is_replaced(&text) || active.library.is_new(&name, &text) => {
                candidates.push(ScriptCandidate { name, request: ScriptRequest::Text(text, VersionSource::File) });
            }
            Ok(_) => {}
            Err(why) => {
                if was_wrong || active.library.is_new(&name, &why) {
                    active.unreadable(&name, &why);
                    failed.push((name, why));
                }
            }
        }
    }
    if candidates.is_empty() {
        return ReloadOutcome { failed, ..ReloadOutcome::default() };
    }
    let switched = active.switch(shared, candidates);
    failed.extend(switched.failed);
    ReloadOutcome {
        loaded: switched.loaded.into_iter().map(|(name, _)| name).collect(),
        removed: switched.removed,
        failed,
    }
}

/// Reloads the tables that have changed.
pub(crate) fn tables(shared: &MappingState) {
    // An unreadable directory is reported together with the scripts.
    for reload in shared.lookups.reload_if_changed().into_iter().filter(|reload| !reload.table.is_empty()) {
        let file = reload.file.display().to_string();
        let mut errors = shared.table_errors.lock();
        errors.remove(&file);
        match reload.result {
            Ok(Some(rows)) => tracing::info!(table = reload.table, rows, "loaded lookup table"),
            Ok(None) => tracing::info!(table = reload.table, "removed lookup table"),
            Err(error) => {
                let Diagnostic { message, hint } = error.into();
                tracing::error!(
                    path = %file,
                    error = message,
                    hint,
                    "failed to load lookup table; keeping previous version, if any"
                );
                // Stored in the same format as script errors.
                let hint = hint.map(|hint| format!("\nhint: {hint}")).unwrap_or_default();
                errors.insert(file, format!("{message}{hint}"));
            }
        }
    }
}

/// Logs the result of a reload.
pub(crate) fn log_outcome(reloaded: &ReloadOutcome) {
    let ReloadOutcome { loaded, removed, failed } = reloaded;
    if !loaded.is_empty() {
        tracing::info!(scripts = loaded.join(", "), "loaded rule scripts");
    }
    if !removed.is_empty() {
        tracing::info!(scripts = removed.join(", "), "removed rule scripts");
    }
    for (name, why) in failed {
        let Diagnostic { message, hint } = crate::load_error::summarize(why);
        tracing::error!(path = name, error = message, hint, "failed to load rules; keeping previous version, if any");
    }
}
