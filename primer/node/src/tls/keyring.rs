//! Secrets of a cluster over time.
//!
//! A rotation puts a new secret into a shared table, beside the former ones. A node that was off knows only a
//! former secret, so members may still prove one of these. Their keys identify them. All other nodes need the newest.

use std::{fmt, net::IpAddr, sync::Weak};

use super::keys::Secret;
use crate::{
    cluster::NodeId,
    node::{Node, parts::NodeParts},
    table::TableError,
};

/// Shared table of the secrets, each under its number and the node that has made it. The rotations on two sides of a
/// cut therefore both stay, and all nodes agree on the newest.
const TABLE: &str = "$cluster-secrets";

/// Callback for each attempt to redeem a token, and for each attempt by a non-member to authenticate with a secret. The
/// arguments are the node, its address, whether it succeeded, and a description for the audit trail.
pub type Audit = Box<dyn Fn(NodeId, IpAddr, bool, &str) + Send + Sync>;

/// Secrets that a node accepts.
pub(super) struct Keyring {
    /// Secret from the configuration or from the invitation.
    pub(super) given: Secret,
    pub(super) node: Weak<NodeParts>,
    pub(super) audit: Audit,
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Keyring")
    }
}

impl Keyring {
    /// Returns the secrets that count for a connection with `other`, the newest first.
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

    /// Reports a node to the [`Audit`], unless it is a member.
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

/// Returns all secrets that the cluster has had, the newest first. Before the first rotation, that is `given`.
fn history(node: &Node, given: &Secret) -> Vec<Secret> {
    let entries = node.backend().find_shared_table(TABLE).map(|table| table.entries("")).unwrap_or_default();
    let read = |(_, text): (String, Vec<u8>)| Secret::new(std::str::from_utf8(&text).ok()?).ok();
    let mut secrets: Vec<Secret> = entries.into_iter().rev().filter_map(read).collect();
    if secrets.is_empty() {
        secrets.push(given.clone());
    }
    secrets
}

/// Returns the secret with which a new node joins. `given` is the secret with which this node has joined.
#[must_use]
pub fn newest_secret(node: &Node, given: &Secret) -> Secret {
    history(node, given).swap_remove(0)
}

/// Makes `new` the secret of all nodes. `own` is the identifier of this node.
///
/// # Errors
/// Fails if the table of the secrets is full.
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

/// Forgets the secrets of an earlier cluster, which the cluster of `given` must not learn. The operator may also have
/// replaced the secret by hand. Call this before the node joins.
pub(super) fn forget_others(node: &Node, given: &Secret) -> Result<(), TableError> {
    let Some(table) = node.backend().find_table(TABLE) else { return Ok(()) };
    let entries = table.entries("");
    if entries.iter().any(|(_, secret)| secret == given.reveal().as_bytes()) {
        return Ok(());
    }
    entries.iter().try_for_each(|(key, _)| table.set(key, None).map(drop))
}
