//! Scripts, which are the same at all nodes of a cluster.

use std::sync::Weak;

use primer::CommonValues;

use super::{
    Shared,
    active::{Candidate, ScriptRequest},
    library::COMMON,
};

/// Scripts of a node for the other nodes.
#[derive(Debug)]
pub(super) struct CommonScripts(pub(super) Weak<Shared>);

impl CommonValues for CommonScripts {
    fn all(&self) -> Vec<(String, Vec<u8>)> {
        let Some(shared) = self.0.upgrade() else { return Vec::new() };
        let scripts = shared.active.lock().library.active();
        scripts.into_iter().map(|(name, text)| (name, text.into_bytes())).collect()
    }

    /// Compiles the script on another thread, because that may take a while.
    fn changed(&self, key: &str) {
        let Some(shared) = self.0.upgrade() else { return };
        let name = key.to_owned();
        let runtime = shared.runtime.clone();
        let _context = runtime.enter();
        let compiling = primer::system::spawn_blocking(move || {
            let mut active = shared.active.lock();
            // Read under the lock, so that the last of several changes counts.
            let text = shared
                .node
                .backend()
                .common_value(COMMON, &name)
                .map(|text| String::from_utf8_lossy(&text).into_owned());
            if active.library.active().get(&name) == text.as_ref() {
                return;
            }
            let request = text.map_or(ScriptRequest::CommonGone, ScriptRequest::Common);
            let switched = active.switch(&shared, vec![Candidate { name: name.clone(), request }]);
            match switched.failed.first() {
                Some((_, why)) => tracing::error!("Cannot load the script {name} from another node:\n{why}"),
                None => tracing::info!("Took over the script {name}, as the cluster has it now"),
            }
        });
        drop(compiling); // goes on by itself
    }
}
