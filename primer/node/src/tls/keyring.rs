//! A cluster's current and former secrets.
//!
//! A rotation adds the new secret to a shared table alongside the old ones. A node that was offline only knows an old
//! secret, so members, which are identified by their keys, may still authenticate with one. All other nodes need the
//! newest secret.

use std::{fmt, net::IpAddr, sync::Weak};

use super::keys::Secret;
use crate::{
    cluster::NodeId,
    node::{Node, parts::NodeParts},
    table::TableError,
};

/// Shared table of secrets, keyed by sequence number and the node that created each one. Rotations on both sides of a
/// network partition are therefore kept, and all nodes agree on the newest.
const TABLE: &str = "$cluster-secrets";

/// Callback for each attempt to redeem a token, and for each attempt by a non-member to authenticate with a secret. The
/// arguments are the node, its address, whether it succeeded, and a description for the audit trail.
pub type AuditCallback = Box<dyn Fn(NodeId, IpAddr, bool, &str) + Send + Sync>;

/// The secrets that a node accepts.
pub(super) struct Keyring {
    /// The secret from the configuration or invitation.
    pub(super) given: Secret,
    pub(super) node: Weak<NodeParts>,
    pub(super) audit: AuditCallback,
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Keyring")
    }
}

impl Keyring {
    /// Returns the secrets that are valid for a connection with `other`, newest first.
    pub(super) fn secrets_for(&self, other: NodeId) -> Vec<Secret> {
        let Some(node) = self.node() else { return vec![self.given.clone()] };
        let mut secrets = history(&node, &self.given);
        if !is_member(&node, other) {
            secrets.truncate(1);
        }
        secrets
    }

    pub(super) fn newest(&self) -> Secret {
        self.node().map_or_else(|| self.given.clone(), |node| newest_secret(&node, &self.given))
    }

    /// Reports a node to the [`AuditCallback`], unless it is a member.
    pub(super) fn audit(&self, other: NodeId, from: IpAddr, is_proven: bool) {
        if self.node().is_some_and(|node| !is_member(&node, other)) {
            let what = if is_proven {
                "joined the cluster with a valid secret"
            } else {
                "failed to authenticate: wrong cluster secret"
            };
            (self.audit)(other, from, is_proven, what);
        }
    }

    fn node(&self) -> Option<Node> {
        self.node.upgrade().map(|parts| Node { parts })
    }
}

fn is_member(node: &Node, other: NodeId) -> bool {
    node.cluster().is_some_and(|cluster| cluster.peers().iter().any(|peer| peer.id == other))
}

/// Returns every secret that the cluster has used, newest first. Before the first rotation, this is just `given`.
fn history(node: &Node, given: &Secret) -> Vec<Secret> {
    let entries = node.backend().find_shared_table(TABLE).map(|table| table.entries("")).unwrap_or_default();
    let read = |(_, text): (String, Vec<u8>)| Secret::new(std::str::from_utf8(&text).ok()?).ok();
    let mut secrets: Vec<Secret> = entries.into_iter().rev().filter_map(read).collect();
    if secrets.is_empty() {
        secrets.push(given.clone());
    }
    secrets
}

/// Returns the secret that new nodes need in order to join. `given` is the secret that this node joined with.
#[must_use]
pub fn newest_secret(node: &Node, given: &Secret) -> Secret {
    history(node, given).swap_remove(0)
}

/// Rotates the secret to `new` on all nodes. `own` is this node's ID.
///
/// # Errors
/// Fails if the secrets table is full.
pub fn rotate_secret(node: &Node, own: NodeId, given: &Secret, new: &Secret) -> Result<(), TableError> {
    let former = history(node, given);
    let table = node.shared_table(TABLE);
    let add =
        |number: usize, secret: &Secret| table.set(&format!("{number:06}/{own}"), Some(secret.reveal().as_bytes()));
    if let [first] = &former[..] {
        add(0, first)?;
    }
    add(former.len(), new).map(drop)
}

/// Discards the secrets of a previous cluster, which must not leak to the cluster that `given` belongs to. This also
/// covers an operator replacing the secret manually. Call this before the node joins.
pub(super) fn discard_foreign_secrets(node: &Node, given: &Secret) -> Result<(), TableError> {
    let Some(table) = node.backend().find_table(TABLE) else { return Ok(()) };
    let entries = table.entries("");
    if entries.iter().any(|(_, secret)| secret == given.reveal().as_bytes()) {
        return Ok(());
    }
    entries.iter().try_for_each(|(key, _)| table.set(key, None).map(drop))
}
