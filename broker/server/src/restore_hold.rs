//! Keeps a broker that was restored from a dump isolated.
//!
//! The original may still be running. Until an operator releases the hold, the restored broker therefore doesn't
//! connect to a cluster or to any bridge's remote, which would send it the original's messages.

use primer::{Node, error::TableError};

/// Name of the node-local table. It contains the [`HELD`] key, plus a key for each component that may connect anyway:
/// `cluster` or `bridge/NAME`.
pub const TABLE: &str = "$restored";

/// Key that `primer restore` writes.
pub const HELD: &str = "held";

const CLUSTER: &str = "cluster";

pub(crate) fn holds_cluster(node: &Node) -> bool {
    holds(node, CLUSTER)
}

/// Returns true if a bridge must not connect.
#[must_use]
pub fn holds_bridge(node: &Node, name: &str) -> bool {
    holds(node, &format!("bridge/{name}"))
}

pub(crate) fn release_cluster(node: &Node) -> Result<(), TableError> {
    release(node, CLUSTER)
}

/// Allows a bridge to connect.
///
/// # Errors
/// Fails if the table is full.
pub fn release_bridge(node: &Node, name: &str) -> Result<(), TableError> {
    release(node, &format!("bridge/{name}"))
}

/// Releases the hold entirely.
pub(crate) fn release_all(node: &Node) -> Result<(), TableError> {
    let Some(table) = node.backend().find_table(TABLE) else { return Ok(()) };
    table.set(HELD, None)?;
    table.entries("").iter().try_for_each(|(part, _)| table.set(part, None).map(drop))
}

fn holds(node: &Node, part: &str) -> bool {
    node.backend().find_table(TABLE).is_some_and(|table| table.get(HELD).is_some() && table.get(part).is_none())
}

fn release(node: &Node, part: &str) -> Result<(), TableError> {
    if holds(node, part) { node.table(TABLE).set(part, Some(b"1")).map(drop) } else { Ok(()) }
}
