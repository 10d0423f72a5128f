//! Secrets of a cluster over time.
//!
//! A rotation puts a new secret into a shared table, beside the former ones. A node that was off knows only a
//! former secret, so members may still prove one of these. Their keys identify them. All other nodes need the newest.

use std::{net::IpAddr, sync::Weak};

use primer::{Node, cluster::NodeId, error::TableError};

use super::keys::Secret;
use crate::{hub::Hub, inspect::model::AuditKind};

/// Shared table of the secrets, each under its number and the node that has made it. The rotations on two sides of a
/// cut therefore both stay, and all nodes agree on the newest.
const TABLE: &str = "$cluster-secrets";

/// Secrets that a node accepts.
#[derive(Debug)]
pub(super) struct Keyring {
    /// Secret from the configuration or from the invitation.
    pub(super) given: Secret,
    pub(super) hub: Weak<Hub>,
}

impl Keyring {
    /// Returns the secrets that count for a connection with `other`, the newest first.
    pub(super) fn secrets_for(&self, other: NodeId) -> Vec<Secret> {
        let Some(hub) = self.hub.upgrade() else { return vec![self.given.clone()] };
        let mut secrets = history(&hub.plane.node, &self.given);
        if !is_member(&hub.plane.node, other) {
            secrets.truncate(1);
        }
        secrets
    }

    /// Adds a node that is no member to the audit trail, after it has given its proof of a secret.
    pub(super) fn audit(&self, other: NodeId, from: IpAddr, is_proven: bool) {
        let Some(hub) = self.hub.upgrade().filter(|hub| !is_member(&hub.plane.node, other)) else { return };
        if is_proven {
            hub.audit_node(AuditKind::SignIn, other, from, "is new to the cluster, and knows its secret");
        } else {
            hub.audit_node(AuditKind::Refusal, other, from, "does not know the secret of the cluster");
        }
    }
}

fn is_member(node: &Node, other: NodeId) -> bool {
    node.cluster().is_some_and(|cluster| cluster.peers().iter().any(|peer| peer.id == other))
}

/// Returns all secrets that the cluster has had, the newest first. Before the first rotation, that is `given`.
fn history(node: &Node, given: &Secret) -> Vec<Secret> {
    let entries = node.find_shared_table(TABLE).map(|table| table.entries("")).unwrap_or_default();
    let read = |(_, text): (String, Vec<u8>)| Secret::new(std::str::from_utf8(&text).ok()?).ok();
    let mut secrets: Vec<Secret> = entries.into_iter().rev().filter_map(read).collect();
    if secrets.is_empty() {
        secrets.push(given.clone());
    }
    secrets
}

/// Returns the secret with which a new node joins.
pub(super) fn newest(node: &Node, given: &Secret) -> Secret {
    history(node, given).swap_remove(0)
}

/// Makes `new` the secret of all nodes.
pub(super) fn rotate(node: &Node, own: NodeId, given: &Secret, new: &Secret) -> Result<(), TableError> {
    let former = history(node, given);
    let table = node.shared_table(TABLE);
    let add =
        |number: usize, secret: &Secret| table.set(&format!("{number:06}/{own}"), Some(secret.reveal().as_bytes()));
    if let [first] = &former[..] {
        add(0, first)?;
    }
    add(former.len(), new).map(drop)
}

/// Forgets the secrets of an earlier cluster, which the cluster of `given` must not learn. The operator may also have
/// replaced the secret by hand. Call this before the node joins.
pub(super) fn forget_others(node: &Node, given: &Secret) -> Result<(), TableError> {
    let Some(table) = node.find_table(TABLE) else { return Ok(()) };
    let entries = table.entries("");
    if entries.iter().any(|(_, secret)| secret == given.reveal().as_bytes()) {
        return Ok(());
    }
    entries.iter().try_for_each(|(key, _)| table.set(key, None).map(drop))
}
