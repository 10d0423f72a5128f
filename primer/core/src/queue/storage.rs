//! The interface between a queue and its store: loading, eviction, lost messages and recovery.

use primer_sets::{Bitmap, RangeSet};

use super::{
    EndReason, GroupId, IdleGroup, Position, Queue, QueueItem, Stub, priority_list::MessageSlot,
    tracker::MessageTracker,
};
use crate::{backlog::StoredSpan, limits::LOAD_WINDOW, shares::TenantId};

/// Returned by [`Queue::storage`].
#[derive(Debug)]
pub struct StorageView<'q, T> {
    pub(super) queue: &'q mut Queue<T>,
}

impl<T: QueueItem> StorageView<'_, T> {
    /// Returns the messages that need to be loaded before they can be dispatched, and clears the list. The owner should
    /// call [`handle_loaded`](Self::handle_loaded) or [`handle_load_failure`](Self::handle_load_failure) for each, and
    /// then [`dispatch`](super::Queue::dispatch).
    pub fn poll_loads(&mut self) -> Vec<Stub> {
        let MessageTracker { messages, groups, .. } = &mut self.queue.tracker;
        for group in groups.iter().filter(|group| !group.unloaded.is_empty()) {
            if !group.consumers.is_empty() && group.returned.len() < LOAD_WINDOW {
                messages.ask_for(group.unloaded.keys().copied(), 2 * LOAD_WINDOW);
            }
        }
        messages.take_to_load()
    }

    /// Supplies the loaded content of a stored message. Call [`dispatch`](super::Queue::dispatch) before the next
    /// [`page_out`](super::MemoryView::page_out), which may release the content again.
    pub fn handle_loaded(&mut self, position: Position, item: T) {
        self.queue.tracker.messages.fill(position, item);
        for slot in self.queue.tracker.groups.slots() {
            let retry = self.queue.tracker.groups.get_mut(slot).and_then(|group| group.unloaded.remove(&position.0));
            retry.into_iter().for_each(|attempts| self.queue.tracker.give_back(slot, position.0, attempts, None));
        }
    }

    /// Removes a stored message that could not be read.
    pub fn handle_load_failure(&mut self, position: Position) {
        self.handle_lost(&Bitmap::run(position.0, 1));
    }

    /// Removes messages that the store has lost, unless they are also in memory.
    pub fn handle_lost(&mut self, positions: &Bitmap) {
        self.queue
            .tracker
            .end_where(positions, EndReason::Lost, |_, entry| matches!(entry.place, MessageSlot::Stored { .. }));
    }

    /// Counts messages that were missing at startup.
    pub const fn count_lost(&mut self, messages: u64) {
        self.queue.tracker.counts.lost += messages;
    }

    /// Removes the messages that the store rejected. Returns true if there were any.
    pub fn remove_rejected(&mut self) -> bool {
        let void = self
            .queue
            .tracker
            .messages
            .positions(|entry| matches!(&entry.place, MessageSlot::Hot(item) if item.is_rejected_by_store()));
        for positions in &void {
            self.queue.tracker.end(positions.first(), EndReason::Void);
        }
        !void.is_empty()
    }

    /// Drops the messages that the store selected on reaching its disk limit, except for leased ones. A queue that [may
    /// not evict](super::InspectView::may_evict) drops only the expired ones.
    pub fn evict(&mut self, expired: &RangeSet, evicted: &RangeSet) {
        self.queue.tracker.end_unleased(expired.bitmaps(), EndReason::Expired);
        if self.queue.inspect().may_evict() {
            self.queue.tracker.end_unleased(evicted.bitmaps(), EndReason::Evicted);
        }
    }

    /// Restores messages from a previous run, in any order. Returns false if one of their positions is already
    /// occupied. `wants` returns true for the groups that still need the messages. If there are no groups, the messages
    /// wait for the first one; if there are groups but none needs the messages, they were already finished and are
    /// removed. `due_ms` is as in [`push`](super::Queue::push). Groups must be restored first, and a message that is
    /// due later must be restored on its own.
    pub fn restore(
        &mut self,
        priority: u8,
        due_ms: Option<u64>,
        span: StoredSpan,
        tenant: TenantId,
        wants: impl Fn(GroupId) -> bool,
    ) -> bool {
        self.queue.tracker.restore(priority, due_ms, span, tenant, wants)
    }

    /// Restores the state of an idle group after a restart.
    pub fn restore_idle(&mut self, idle: IdleGroup) {
        if let Some(group) = self.queue.tracker.groups.get_mut(usize::from(idle.group.0)) {
            group.restore_idle(idle);
        }
    }

    /// Restores a message's failed delivery count for a group after a restart, and marks the message as a suspect.
    pub fn restore_attempts(&mut self, group: GroupId, position: Position, attempts: u32) {
        if let Some(group) = self.queue.tracker.groups.get_mut(usize::from(group.0)) {
            group.attempts_before.insert(position.0, attempts);
        }
    }

    /// Remembers a message ID until `until_ms`, such as one from a previous run. IDs restored out of order are cleaned
    /// up late, but still stop matching on time.
    pub fn restore_id(&mut self, until_ms: u64, id: &[u8], position: Position) {
        self.queue.dedupe.get_or_insert_default().insert(until_ms, id, position);
    }

    /// Moves the expiry time of all messages before position `below` earlier.
    pub fn shorten_expiry(&mut self, by_ms: i64, below: Position) {
        self.queue.tracker.messages.advance_expiry(by_ms, below);
    }

    /// Advances the next position to `position`, unless it is already higher.
    pub fn skip_to(&mut self, position: Position) {
        self.queue.tracker.messages.skip_to(position);
    }

    /// Forgets the ID of a message that was not accepted after all. Returns true if the ID belonged to that message.
    pub fn forget_dedupe_id(&mut self, id: &[u8], position: Position) -> bool {
        self.queue.dedupe.as_mut().is_some_and(|dedupe| dedupe.remove(id, position))
    }

    /// Returns the IDs that were forgotten since the last call. Owners without a store must call this too, to release
    /// the memory.
    pub fn poll_forgotten_ids(&mut self) -> Vec<Box<[u8]>> {
        self.queue.dedupe.as_mut().map(|dedupe| dedupe.take_forgotten()).unwrap_or_default()
    }
}
