//! A backup record of the two requirements: an empty file in the data directory for each one that is enabled.
//!
//! A missing table entry means that a requirement is disabled. Without these files, a corrupt store, or a dump restored
//! over it, would open the broker to everyone.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use primer::{Table, frontend::system};
use primer_access::accounts::{PRESENT, REQUIRE_LOGIN, REQUIRE_RULE};

use crate::{
    session::hub::{Hub, Plane},
    settings::BrokerSettings,
};

/// Table keys and their marker file names.
const MARKERS: [(&str, &str); 2] = [(REQUIRE_LOGIN, "REQUIRE_LOGIN"), (REQUIRE_RULE, "REQUIRE_RULE")];

/// Waits until the files match the table. Only one thread writes them at a time, so a hung disk doesn't stall clients.
pub(crate) async fn saved(hub: &Arc<Hub>) {
    let turn = Arc::clone(&hub.access.marker_writer).lock_owned().await;
    let hub = Arc::clone(hub);
    let saving = system::spawn_blocking(move || {
        save(&hub.settings, &hub.plane.node.table(super::TABLE));
        drop(turn);
    });
    // The task is only canceled when the process exits.
    let _ = saving.await;
}

/// Updates the files to match the table. This blocks.
pub(super) fn save(settings: &BrokerSettings, table: &Table) {
    let Some(directory) = directory(settings) else { return };
    for (key, name) in MARKERS {
        if let Err(error) = set(&directory, name, table.get(key).is_some()) {
            let path = directory.join(name);
            tracing::warn!(path = %path.display(), %error, "failed to update access control marker file");
        }
    }
}

/// Re-enables each requirement that has a marker file but is missing from the store. Called before the node joins its
/// cluster, so that any change in the cluster wins over these entries.
pub(super) fn restore(settings: &BrokerSettings, plane: &Plane, table_name: &str) {
    let Some(directory) = directory(settings) else { return };
    for (key, name) in MARKERS.into_iter().filter(|(_, name)| directory.join(name).exists()) {
        let table = plane.node.table(table_name);
        if table.get(key).is_none() {
            tracing::warn!(
                marker = name,
                hint = "check the users and ACL rules on the dashboard's Access page",
                "access requirement is missing from the store; re-enabling it from its marker file"
            );
            // The entry is small, and its key is valid.
            let _ = table.set(key, Some(PRESENT.as_bytes()));
        }
    }
}

/// Returns the data directory, unless the host program supplies its own disk.
fn directory(settings: &BrokerSettings) -> Option<PathBuf> {
    let options = settings.options();
    let data = options.data.as_ref().filter(|_| options.ports.disk.is_none())?;
    Some(data.directory.clone())
}

fn set(directory: &Path, name: &str, is_on: bool) -> io::Result<()> {
    let path = directory.join(name);
    match (path.exists(), is_on) {
        (false, true) => File::create(path)?.sync_all()?,
        (true, false) => fs::remove_file(path)?,
        _ => return Ok(()),
    }
    File::open(directory)?.sync_all()
}
