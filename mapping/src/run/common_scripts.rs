//! Keeps scripts in sync across all nodes in a cluster.
//!
//! ```text
//! shared table "rules/active"
//!   NAME   text of the active version; empty after a removal
//! ```

use std::sync::{Arc, Weak};

use primer::{Node, Table, TableWatcher, error::TableError};

use super::{
    MappingState,
    active::{ScriptCandidate, ScriptRequest},
};

/// Returns the table of active scripts.
pub(super) fn table(node: &Node) -> Table {
    node.shared_table("rules/active")
}

/// Distributes a script, or its removal, to all nodes.
pub(super) fn share(node: &Node, name: &str, text: Option<&str>) -> Result<(), TableError> {
    // A removal leaves an empty entry, because a deleted key would be invisible to new watchers and to backups.
    table(node).set(name, Some(text.unwrap_or_default().as_bytes())).map(drop)
}

/// Applies script changes from other nodes until the rules are shut down.
pub(super) async fn follow(shared: Weak<MappingState>, mut changes: TableWatcher) {
    loop {
        let name = changes.next().await.key;
        let Some(shared) = shared.upgrade() else { return };
        // Compiling may take a while.
        if primer::frontend::system::spawn_blocking(move || take_over(&shared, &name)).await.is_err() {
            tracing::error!("panic while loading script from cluster");
        }
    }
}

fn take_over(shared: &Arc<MappingState>, name: &str) {
    let mut active = shared.active.lock();
    // Read under the lock, so that a later local change is not undone.
    let value = table(&shared.node).get(name).unwrap_or_default();
    let text = String::from_utf8_lossy(&value);
    if active.library.active_text(name).unwrap_or_default() == text {
        return;
    }
    let request = if text.is_empty() { ScriptRequest::CommonGone } else { ScriptRequest::Common(text.into_owned()) };
    let switched = active.switch(shared, vec![ScriptCandidate { name: name.to_owned(), request }]);
    match switched.failed.first() {
        Some((_, why)) => {
            let error = crate::load_error::summarize(why);
            tracing::error!(
                script = name,
                error = error.message,
                hint = error.hint,
                "failed to load script from cluster"
            );
        }
        None => tracing::info!(script = name, "applied script change from cluster"),
    }
}
