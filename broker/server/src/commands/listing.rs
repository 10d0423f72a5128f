//! The response of commands that list clients, subscriptions, retained messages or bans.

use serde::{Deserialize, Serialize};

/// Part of a list. The request selects it with `skip` and `limit` (default: 100, maximum: 1,000).
///
/// There may be fewer than `limit` rows if the response reached its size limit. To continue, add the number of rows
/// received to `skip`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Listing<T> {
    /// The selected rows. Names and topics are truncated to 1,024 bytes.
    pub rows: Vec<T>,
    /// Number of rows in the whole list.
    pub count: u64,
    /// Nodes that did not respond.
    pub missing: Vec<String>,
}
