//! Pagination for the commands that list clients, subscriptions, retained messages and bans.

use std::sync::Arc;

use primer::frontend::{
    cluster::Call,
    command::{CommandError, within},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::console::Console;
use crate::{
    commands::listing::Listing,
    limits::{LIST_ROWS_DEFAULT, LIST_ROWS_MAX},
};

/// The part of a list that a request selects.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct RowRange {
    skip: u64,
    pub(super) limit: usize,
}

impl RowRange {
    pub(super) fn new(skip: Option<u64>, limit: Option<usize>) -> Result<Self, CommandError> {
        Ok(Self { skip: skip.unwrap_or(0), limit: within("limit", limit, LIST_ROWS_DEFAULT, 1..=LIST_ROWS_MAX)? })
    }
}

/// Counts the rows of a list, and keeps those in a range.
#[derive(Serialize, Deserialize)]
pub(super) struct RowCollector<T> {
    range: RowRange,
    pub(super) rows: Vec<T>,
    count: u64,
}

impl<T: Serialize> RowCollector<T> {
    pub(super) const fn new(range: RowRange) -> Self {
        Self { range, rows: Vec::new(), count: 0 }
    }

    /// Counts a row, and builds it only if it is in the range.
    pub(super) fn offer(&mut self, row: impl FnOnce() -> T) {
        if self.count >= self.range.skip && self.rows.len() < self.range.limit {
            self.rows.push(row());
        }
        self.count += 1;
    }

    /// Returns as many of the rows as fit in `bytes_max` bytes.
    pub(super) fn finish(mut self, bytes_max: usize) -> Listing<T> {
        self.rows.truncate(count_fitting(&self.rows, bytes_max));
        Listing { rows: self.rows, count: self.count, missing: Vec::new() }
    }

    /// Returns the range that is still needed, relative to the rows that have not been counted yet.
    const fn remaining(&self) -> RowRange {
        RowRange {
            skip: self.range.skip.saturating_sub(self.count),
            limit: self.range.limit.saturating_sub(self.rows.len()),
        }
    }
}

/// Returns how many rows fit in a response of `bytes_max` bytes. The first row always fits, so that paging makes
/// progress.
pub(super) fn count_fitting(rows: &[impl Serialize], mut bytes_max: usize) -> usize {
    let is_too_large = |row| {
        bytes_max = bytes_max.saturating_sub(serde_json::to_vec(row).map_or(0, |json| json.len()) + 1);
        bytes_max == 0
    };
    rows.iter().position(is_too_large).map_or(rows.len(), |index| index.max(1))
}

/// A list that each node builds from the sessions that it serves.
pub(super) trait SessionList: Serialize + DeserializeOwned + Clone + Send + Sync + 'static {
    /// Name of the call that requests a node's part of the list.
    const CHANNEL: &'static str;

    type Row: Serialize + DeserializeOwned + Send + 'static;

    /// Offers the rows for the sessions that the node `leader` serves. This blocks.
    fn offer_rows(&self, console: &Console, leader: &str, rows: &mut RowCollector<Self::Row>);
}

/// Requests a range of one node's rows. A list of sessions can be long, so each node sends only its part of a page.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ListRange<L> {
    list: L,
    leader: String,
    range: RowRange,
}

impl<L: SessionList> Call for ListRange<L> {
    const CHANNEL: &'static str = L::CHANNEL;
    type State = Console;
    type Reply = RowCollector<L::Row>;

    async fn answer(self, console: &Arc<Console>) -> Option<Self::Reply> {
        let scan = move |console: &Console| {
            let mut rows = RowCollector::new(self.range);
            self.list.offer_rows(console, &self.leader, &mut rows);
            rows
        };
        console.scan(scan).await.ok()
    }
}

/// Returns a range of the concatenated rows of all nodes, which are sorted by name, or of the node `only`.
pub(super) async fn gather<L: SessionList>(
    console: &Arc<Console>,
    list: &L,
    only: Option<&str>,
    range: RowRange,
    bytes_max: usize,
) -> Result<Listing<L::Row>, CommandError> {
    let mut page = RowCollector::new(range);
    let mut missing = Vec::new();
    for leader in only.map_or_else(|| console.node_names(), |node| vec![node.to_owned()]) {
        let call = ListRange { list: list.clone(), leader: leader.clone(), range: page.remaining() };
        let part = match console.node().backend().gather(call.clone(), console, Some(&leader)).await {
            Ok(replies) => {
                let mut namesakes = replies.by_node.into_iter();
                let first = namesakes.next();
                // Machines cloned from one image can share a name, but a row range applies to a single node.
                missing.extend(namesakes.map(|(name, _)| name).chain(replies.missing));
                first.map(|(_, part)| part)
            }
            Err(error) if only.is_some() => return Err(error),
            Err(_) => {
                missing.push(leader);
                // Fall back to the local replicas of that node's persistent sessions.
                call.answer(console).await
            }
        };
        if let Some(part) = part {
            page.rows.extend(part.rows);
            page.count = page.count.saturating_add(part.count);
        }
    }
    Ok(Listing { missing, ..page.finish(bytes_max) })
}
