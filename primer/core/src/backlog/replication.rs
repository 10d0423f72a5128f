//! Access by position, for a backlog whose messages are also delivered from other nodes. Such messages can arrive late
//! and be sent out of position order.

use super::{Backlog, BacklogEntry, BacklogItem, ItemOrStub, Position, first_from};

/// Returned by [`Backlog::replication`].
#[derive(Debug)]
pub struct BacklogReplicationView<'b, T> {
    pub(super) backlog: &'b mut Backlog<T>,
}

impl<'b, T: BacklogItem> BacklogReplicationView<'b, T> {
    /// Makes [`Backlog::poll_removed`] return every message that is removed without an acknowledgment, even if it is
    /// not durable.
    pub const fn report_all(self, reports_all: bool) {
        self.backlog.reports_all = reports_all;
    }

    /// Inserts a message of any size at a free position, without trimming.
    pub fn insert(self, position: Position, item: T) {
        let backlog = self.backlog;
        if position.0 >= backlog.next {
            backlog.storage().skip_to(position);
            // The caller has already checked for space and supplies its own proof.
            let _ = backlog.append(item);
            return;
        }
        backlog.ready_bytes += item.cost();
        backlog.soonest_expiry_ms = backlog.soonest_expiry_ms.min(item.expires_at_ms());
        let index = first_from(&backlog.entries, backlog.leased_entries..backlog.entries.len(), position);
        backlog.entries.insert(index, BacklogEntry { position: position.0, item: Some(item) });
    }

    /// Leases the in-memory message at `position`, even if it has expired.
    pub fn lease_at(self, position: Position) -> Option<(Position, &'b T)> {
        let backlog = self.backlog;
        let mut index = backlog.ready_index(position);
        if index.is_none() {
            let entry = backlog.take_fresh(position)?;
            index = Some(backlog.entries.len());
            backlog.entries.push_back(entry);
        }
        let index = backlog.join_leased(index?)?;
        let item = backlog.entries.get(index)?.item.as_ref()?;
        backlog.ready_bytes -= item.cost();
        backlog.leased_bytes += item.cost();
        backlog.leased_count += 1;
        Some((position, item))
    }

    /// Drops an unleased message and counts it as expired.
    pub fn expire_at(self, position: Position) {
        if self.backlog.discard_ready(position) {
            self.backlog.dropped_counts_mut().expired += 1;
        }
    }

    /// Removes a message, even if it is leased or paged out.
    pub fn remove(self, position: Position) -> Option<ItemOrStub<T>> {
        let left = self.backlog.ack(position).map(ItemOrStub::Item).or_else(|| self.backlog.remove_ready(position));
        self.backlog.warm_up();
        left
    }

    /// Undoes all leases and returns their positions.
    pub fn unlease_all(self) -> Vec<Position> {
        let backlog = self.backlog;
        let leased: Vec<Position> = backlog.inspect().leased().map(|(position, _)| position).collect();
        backlog.soonest_expiry_ms =
            backlog.inspect().leased().map(|(_, item)| item.expires_at_ms()).fold(backlog.soonest_expiry_ms, u64::min);
        backlog.ready_bytes += std::mem::take(&mut backlog.leased_bytes);
        backlog.leased_count = 0;
        backlog.leased_entries = 0;
        backlog.entries.retain(|entry| entry.item.is_some());
        backlog.sort_ready();
        leased
    }
}
