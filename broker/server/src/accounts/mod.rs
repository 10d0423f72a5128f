//! Cluster-wide users and ACL rules, managed by commands at runtime (docs/design/access.md#users-and-rules). They are
//! stored in a shared table, which this module passes to the broker's [`AccessGuard`].

pub(crate) mod ban_enforcement;
pub(crate) mod catalog;
pub(crate) mod files;
pub(crate) mod markers;
pub(crate) mod new_node;

use std::sync::Arc;

use crate::{
    access::AccessGuard,
    blocking,
    session::{
        authorization,
        hub::{Hub, Plane},
    },
};

/// Name of the accounts table.
pub const TABLE: &str = crate::access::ACCOUNTS_TABLE;

/// Name of the table of REST API keys.
pub const KEYS_TABLE: &str = "api_keys";

/// Returns true if the node has a user, a rule, a requirement or an API key.
pub(crate) fn exist(plane: &Plane) -> bool {
    let mut tables = [TABLE, KEYS_TABLE].into_iter().filter_map(|name| plane.node.backend().find_table(name));
    tables.any(|table| !table.entries("").is_empty())
}

/// Loads the stored accounts into the guard. Must be called before the sessions are restored, because their messages
/// and wills are dropped if their permissions are missing.
pub(crate) fn restore(hub: &Hub) {
    markers::restore(&hub.settings, &hub.plane, TABLE);
    if let Some((guard, table)) = hub.access.authenticator.guard().zip(hub.plane.node.backend().find_table(TABLE)) {
        guard.set_accounts(&table);
        markers::save(&hub.settings, &table);
    }
}

/// Applies the changes that other nodes have made since the last call.
pub(crate) fn apply_cluster_changes(hub: &Arc<Hub>) {
    let Some((guard, table)) = hub.access.authenticator.guard().zip(hub.plane.node.backend().find_shared_table(TABLE))
    else {
        return;
    };
    if guard.is_behind(&table) {
        apply(hub, guard);
        let hub = Arc::clone(hub);
        primer::frontend::system::spawn(async move { markers::saved(&hub).await });
    }
}

/// Applies the current table to new clients and to all existing sessions.
pub(crate) fn apply(hub: &Hub, guard: &AccessGuard) {
    blocking::run(true, || {
        let table = hub.plane.node.shared_table(TABLE);
        guard.set_accounts(&table);
        check_sessions(hub);
    });
}

/// Rechecks every session against the current users and permissions.
pub(crate) fn check_sessions(hub: &Hub) {
    hub.access.count_change();
    for session in hub.registry.all() {
        authorization::access_changed(hub, &mut session.lock());
    }
}

/// Returns true if changes to this shared table affect client access and must therefore be applied immediately.
pub(crate) fn affects_access(name: &str) -> bool {
    name == TABLE || name == crate::bans::TABLE
}
