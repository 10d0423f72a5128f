//! Users and ACL rules that commands manage at run time, once for the whole cluster
//! (docs/design/access.md#users-and-rules). They are the entries of a shared table, which this module passes to the
//! broker's [`Guard`].

pub(crate) mod ban_enforcement;
pub(crate) mod catalog;
pub(crate) mod files;
pub(crate) mod markers;
pub(crate) mod new_node;

use std::sync::Arc;

use crate::{
    access::Guard,
    blocking,
    session::{
        authorization,
        hub::{Hub, Plane},
    },
};

/// Name of the table with the accounts.
pub const TABLE: &str = crate::access::ACCOUNTS_TABLE;

/// Name of the table with the keys of the REST API.
pub const KEYS_TABLE: &str = "api_keys";

/// Returns true if the node has a user, a rule, a requirement or an API key.
pub(crate) fn exist(plane: &Plane) -> bool {
    let mut tables = [TABLE, KEYS_TABLE].into_iter().filter_map(|name| plane.node.backend().find_table(name));
    tables.any(|table| !table.entries("").is_empty())
}

/// Gives the guard the accounts of the store. Must be called before the sessions are restored, because their messages
/// and wills are dropped if their rights are missing.
pub(crate) fn restore(hub: &Hub) {
    markers::restore(&hub.settings, &hub.plane, TABLE);
    if let Some((guard, table)) = hub.access.authenticator.guard().zip(hub.plane.node.backend().find_table(TABLE)) {
        guard.set_accounts(&table);
        markers::save(&hub.settings, &table);
    }
}

/// Applies the changes that other nodes have made since the last call.
pub(crate) fn follow_cluster(hub: &Arc<Hub>) {
    let Some((guard, table)) = hub.access.authenticator.guard().zip(hub.plane.node.backend().find_shared_table(TABLE))
    else {
        return;
    };
    if guard.is_behind(&table) {
        apply(hub, guard);
        let hub = Arc::clone(hub);
        primer::internal::system::spawn(async move { markers::saved(&hub).await });
    }
}

/// Applies the present table to new clients, and to all sessions.
pub(crate) fn apply(hub: &Hub, guard: &Guard) {
    blocking::run(true, || {
        let table = hub.plane.node.shared_table(TABLE);
        guard.set_accounts(&table);
        check_sessions(hub);
    });
}

/// Checks every session against the present users and rights.
pub(crate) fn check_sessions(hub: &Hub) {
    hub.access.count_change();
    for session in hub.registry.all() {
        authorization::access_changed(hub, &mut session.lock());
    }
}

/// Returns true if a change of this shared table decides about clients, and so must be applied at once.
pub(crate) fn decides_access(name: &str) -> bool {
    name == TABLE || name == crate::bans::TABLE
}
