//! Updates bans and applies them to sessions.

use primer::{error::TableError, frontend::command::CommandError};

use crate::{
    bans::{self, Ban, BanKind, TABLE, in_force, key},
    blocking,
    commands::ban::CreateBan,
    limits::listed_name,
    session::{authorization, hub::Hub},
};

/// Creates a ban and disconnects the banned clients. The caller must wait for the disk.
pub(crate) fn create(hub: &Hub, request: CreateBan) -> Result<Ban, CommandError> {
    let CreateBan { r#as: kind, who, by, reason, until_unix_ms, replace } = request;
    let who = canonical(kind, &who)?;
    let at_unix_ms = hub.plane.node.backend().clock().common_unix_ms();
    if let Some(until) = until_unix_ms.filter(|until| *until <= at_unix_ms) {
        return Err(format!("`until_unix_ms` must be later than the broker's clock ({at_unix_ms}), got {until}").into());
    }
    if replace != Some(true) && bans::get(&hub.plane.node, kind, &who).is_some() {
        return Err(CommandError::exists(format!("{:?} is already banned", listed_name(&who)))
            .with_hint("delete the existing ban first"));
    }
    let by = by.unwrap_or_else(|| "command".to_owned());
    let ban = Ban { kind, who, by, reason: reason.unwrap_or_default(), at_unix_ms, until_unix_ms };
    blocking::run(true, || set(hub, kind, &ban.who, Some(&ban))).map_err(|error| error.to_string())?;
    Ok(ban)
}

/// Lifts a ban and returns it, or `None` if there is no such ban. The caller must wait for the disk.
pub(crate) fn delete(hub: &Hub, kind: BanKind, who: &str) -> Result<Option<Ban>, CommandError> {
    let Some(ban) = bans::get(&hub.plane.node, kind, &canonical(kind, who)?) else { return Ok(None) };
    blocking::run(true, || set(hub, kind, &ban.who, None)).map_err(|error| error.to_string())?;
    Ok(Some(ban))
}

fn canonical(kind: BanKind, who: &str) -> Result<String, CommandError> {
    kind.canonical(who).map_err(|wanted| format!("`who` must be {wanted}, got {:?}", listed_name(who)).into())
}

/// Sets or lifts a ban, and removes expired bans.
fn set(hub: &Hub, kind: BanKind, who: &str, ban: Option<&Ban>) -> Result<(), TableError> {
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
