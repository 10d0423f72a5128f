//! The hold on a broker that was restored from a dump.
//!
//! The original may still be running. The restored broker therefore connects to no cluster and to no remote of a
//! bridge, which would give it the original's messages, until an operator says so.

use primer::{Node, error::TableError};

/// Table of the node. It has the key [`HELD`], and a key for each part that may connect all the same: `cluster`, or
/// `bridge/NAME`.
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

/// Lets a bridge connect.
///
/// # Errors
/// Fails if the table is full.
pub fn release_bridge(node: &Node, name: &str) -> Result<(), TableError> {
    release(node, &format!("bridge/{name}"))
}

/// Ends the hold.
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
