//! Updates bans and applies them to sessions.

use primer::error::TableError;

use crate::{
    bans::{Ban, BanKind, TABLE, in_force, key},
    blocking,
    session::{authorization, hub::Hub},
};

/// Sets or lifts a ban, and removes expired bans.
pub(crate) fn set(hub: &Hub, kind: BanKind, who: &str, ban: Option<&Ban>) -> Result<(), TableError> {
    let table = hub.plane.node.shared_table(TABLE);
    // A removal affects all nodes, so a single wrong clock must not trigger one.
    let has_ended = |value: &[u8]| hub.plane.clock.is_agreed() && in_force(&hub.plane.node, value).is_none();
    for (key, _) in table.entries("").iter().filter(|(_, value)| has_ended(value)) {
        table.set(key, None)?;
    }
    table.set(&key(kind, who), ban.and_then(|ban| serde_json::to_vec(ban).ok()).as_deref())?;
    authorization::check_logins(hub);
    Ok(())
}

/// Enforces new bans from other nodes. `known` is their change count at the previous call.
pub(crate) fn apply_cluster_changes(hub: &Hub, known: &mut u64) {
    let changes = hub.plane.node.backend().find_shared_table(TABLE).map_or(0, |table| table.foreign_changes());
    if std::mem::replace(known, changes) != changes {
        blocking::run(true, || authorization::check_logins(hub));
    }
}
