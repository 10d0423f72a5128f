//! Ways to reduce a backlog's memory use.

use super::{
    BUSY_CAPACITY_MAX, Backlog, BacklogEntry, BacklogItem, IDLE_CAPACITY_MAX, OverflowPolicy, Position, Stub, shrink,
};
use crate::publishers::{Limit, Measure, PublisherIndex};

/// Returned by [`Backlog::memory_mut`].
#[derive(Debug)]
pub struct BacklogMemoryView<'b, T> {
    pub(super) backlog: &'b mut Backlog<T>,
}

impl<T: BacklogItem> BacklogMemoryView<'_, T> {
    /// Releases the memory of ready messages, up to the first one that is not stored yet. Drops messages that the store
    /// rejected.
    pub fn page_out(self) {
        let backlog = self.backlog;
        let is_stored = |entry: &BacklogEntry<T>| {
            entry.item.as_ref().is_some_and(|item| item.stub().is_some() || item.is_rejected_by_store())
        };
        let leased = backlog.leased_entries;
        let Some(first) = backlog.entries.get(leased).or_else(|| backlog.cold.as_ref()?.fresh.front()) else {
            return;
        };
        if !is_stored(first) {
            return;
        }
        let cold = backlog.cold.get_or_insert_default();
        let ready = backlog.entries.drain(leased..);
        if cold.stored.is_empty() {
            assert!(cold.fresh.is_empty(), "the fresh list must be empty when no messages are stored");
            cold.fresh = ready.collect();
        } else {
            // An inserted message may need to stay in memory.
            let (leaving, staying): (Vec<BacklogEntry<T>>, Vec<BacklogEntry<T>>) = ready.partition(is_stored);
            backlog.entries.extend(staying);
            for entry in leaving {
                backlog.ready_bytes -= entry.item.as_ref().map_or(0, T::cost);
                stub_of(&entry).into_iter().for_each(|stub| cold.stored.insert(stub));
            }
        }
        while cold.fresh.front().is_some_and(is_stored)
            && let Some(entry) = cold.fresh.pop_front()
        {
            backlog.ready_bytes -= entry.item.as_ref().map_or(0, T::cost);
            stub_of(&entry).into_iter().for_each(|stub| cold.stored.insert(stub));
        }
        backlog.warm_up();
        let Some(cold) = &mut backlog.cold else { return };
        shrink(&mut cold.fresh, BUSY_CAPACITY_MAX);
        shrink(&mut backlog.entries, BUSY_CAPACITY_MAX);
    }

    /// Trims a tenth of the unleased bytes to free memory for other sessions. Does nothing if the overflow policy is to
    /// reject. Returns the number of trimmed messages.
    pub fn trim_tenth(self) -> usize {
        let backlog = self.backlog;
        if backlog.bounds.overflow == OverflowPolicy::Reject {
            return 0;
        }
        let bytes = backlog.bytes() - backlog.leased_bytes;
        backlog.trim(Limit::Memory, Measure::Bytes, bytes - bytes.div_ceil(10))
    }

    /// Frees the publisher index. The queued messages are then treated as belonging to a single user.
    pub fn clear_publishers(self) {
        self.backlog.publishers = PublisherIndex::new();
    }

    /// Releases memory that an idle queue does not need. Call this periodically rather than per message, or a queue
    /// that keeps emptying and refilling would reallocate each time.
    pub fn release_idle_memory(self) {
        shrink(&mut self.backlog.entries, IDLE_CAPACITY_MAX);
        if !self.backlog.has_ready() {
            self.clear_publishers();
        }
    }
}

/// Returns an entry's stub if its message is stored.
fn stub_of<T: BacklogItem>(entry: &BacklogEntry<T>) -> Option<Stub> {
    let item = entry.item.as_ref()?;
    let cost = u32::try_from(item.cost()).ok()?;
    Some(Stub::exact(Position(entry.position), item.stub()?, cost, item.expires_at_ms()))
}
