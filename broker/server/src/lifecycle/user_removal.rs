//! Discards the sessions of deleted users.
//!
//! A missing account is never a reason to discard a session, because the node may just not have received it yet.
//! Instead, deleting a user adds one `discard/NODE/USER` entry per node to the accounts table. Each node removes its
//! own entry when it is done, so a node that was offline catches up, and a deletion never applies twice.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, timeout_at};

use super::end;
use crate::{
    access::{Identity, Issuer},
    accounts::{TABLE, apply, new_node},
    session::{SessionState, SharedSession, hub::Hub},
};

/// Prefix of the table keys that request a discard.
pub(crate) const PREFIX: &str = "discard/";

/// How long a command waits for the user's connections to close. The housekeeper handles slower ones.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the table keys that ask every node to discard a user's sessions.
pub(crate) fn keys(hub: &Hub, user: &str) -> Vec<String> {
    let peers = hub.plane.node.cluster().map(|cluster| cluster.brokers()).unwrap_or_default();
    let mut keys: Vec<_> =
        peers.iter().filter(|peer| !peer.member.is_witness).map(|peer| format!("{PREFIX}{}/{user}", peer.id)).collect();
    let own = format!("{}{user}", own_prefix(hub));
    if !keys.contains(&own) {
        keys.push(own);
    }
    keys
}

/// Like [`discard_sessions`], but also waits briefly for connections that are still closing.
pub(crate) async fn finish(hub: &Hub) {
    let deadline = Instant::now() + CLOSE_TIMEOUT;
    let closing = discard_sessions(hub);
    for session in &closing {
        let _ = timeout_at(deadline, session.until(SessionState::is_free)).await;
    }
    if !closing.is_empty() {
        discard_sessions(hub);
    }
}

/// Processes this node's pending requests. Returns the sessions that still have a connection.
pub(crate) fn discard_sessions(hub: &Hub) -> Vec<Arc<SharedSession>> {
    let mut closing = Vec::new();
    let Some((guard, table)) = hub.access.authenticator.guard().zip(hub.plane.node.backend().find_table(TABLE)) else {
        return closing;
    };
    if new_node::is_waiting(&hub.plane, &hub.access) {
        return closing;
    }
    let prefix = own_prefix(hub);
    for (key, _) in table.entries(&prefix) {
        let Some(user) = key.strip_prefix(&prefix) else { continue };
        // The guard may lag behind the table in either direction.
        if guard.in_force().knows(user) != table.get(&primer_access::accounts::user_key(user)).is_some() {
            apply(hub, guard);
        }
        // If the name is in use again, its sessions may hold messages for the new user.
        let sessions = if guard.in_force().knows(user) { Vec::new() } else { hub.registry.all() };
        let mut is_done = true;
        for session in sessions {
            let mut state = session.lock();
            if !state.permissions.reader().is_some_and(|owner| used_account(owner, user)) {
                continue;
            }
            if !state.is_free() {
                closing.push(Arc::clone(&session));
            } else if state.replica.as_ref().is_none_or(|replica| replica.ownership.is_leader()) {
                state.cancel_will(&hub.replication);
                drop(state);
                // The request is removed in a later commit, so a crash only repeats the work.
                let _ = end::end_session(hub, &session);
                is_done &= session.lock().has_ended();
                continue;
            }
            // The request also stays for a replica, because this node takes over if the session's leader fails.
            is_done = false;
        }
        if is_done && let Err(error) = hub.plane.node.shared_table(TABLE).set(&key, None) {
            tracing::warn!(user, %error, "failed to record that a deleted user's sessions were discarded; will retry");
        }
    }
    closing
}

/// Returns true if the client logged in with this account, and not with a certificate, token, device secret or
/// per-listener password file that has the same username.
fn used_account(identity: &Identity, user: &str) -> bool {
    identity.proven() == Some(user)
        && !identity.is_certified
        && identity.grant.as_ref().is_none_or(|grant| grant.issuer == Issuer::Groups && grant.realm.is_none())
}

fn own_prefix(hub: &Hub) -> String {
    let node = hub.plane.node.cluster().map_or_else(|| "local".to_owned(), |cluster| cluster.node().to_string());
    format!("{PREFIX}{node}/")
}
