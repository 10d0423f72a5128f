//! Commands that manage a queue's groups and consumers.

use super::{
    ConsumerId, Credit, DeliveryWindow, EndReason, GroupId, GroupOptions, IdleGroup, LeaseId, Order, Queue, QueueItem,
    Verdict, group::ConsumerGroupState,
};
use crate::time::SteadyTime;

/// Returned by [`Queue::consumers`].
#[derive(Debug)]
pub struct ConsumersView<'q, T> {
    pub(super) queue: &'q mut Queue<T>,
}

impl<T: QueueItem> ConsumersView<'_, T> {
    /// Adds a group, or returns the existing group with this name without changing its options. A new group starts with
    /// the messages already queued, or with the next push if `from_now` is true. The returned flag is true if the group
    /// is new. Returns `None` if there are already [`GROUPS_MAX`](crate::limits::GROUPS_MAX) groups; one slot is
    /// reserved for [`DEFAULT_GROUP`](super::name::DEFAULT_GROUP).
    pub fn add_group(&mut self, name: &str, options: GroupOptions, from_now: bool) -> Option<(GroupId, bool)> {
        if let Some(known) = self.queue.inspect().group_named(name) {
            return Some((known, false));
        }
        let is_first = self.queue.tracker.groups.mask() == 0;
        let slot = self.queue.tracker.groups.free_slot(name)?;
        let mut group = ConsumerGroupState::new(
            name,
            options,
            self.queue.tracker.messages.lists.len(),
            LeaseId(self.queue.next_lease),
        );
        if from_now {
            group.cursors.fill(self.queue.tracker.messages.next);
        } else {
            group.pending = self.queue.tracker.messages.mark_all_needed(slot);
        }
        self.queue.tracker.groups.insert(slot, group);
        if is_first && from_now {
            self.queue.tracker.drop_unwanted();
        }
        Some((GroupId(slot as u8), true))
    }

    /// Sets the order in which a group receives messages from now on. [`groups`](super::InspectView::groups) still
    /// returns the options that the group was created with. After a change to [`Order::ByKey`], the group receives
    /// nothing until its current leases have ended, so that no message overtakes one that is in flight.
    pub fn set_order(&mut self, group: GroupId, order: Order) {
        if let Some(group) = self.queue.tracker.groups.get_mut(usize::from(group.0)) {
            group.set_order(order);
        }
    }

    /// Removes a group and ends its consumers' leases. Unless it is the last group, also removes the messages that no
    /// other group needs.
    pub fn remove_group(&mut self, group: GroupId) {
        let slot = usize::from(group.0);
        if self.queue.tracker.groups.get(slot).is_none() {
            return;
        }
        let is_last = self.queue.tracker.groups.mask() == 1 << slot;
        if is_last {
            // With no groups left, messages wait for the next one.
            self.queue.tracker.groups.remove(slot);
            self.queue.tracker.messages.mark_none_needed();
            return;
        }
        for positions in self.queue.tracker.messages.positions(|entry| entry.wanted & (1 << slot) != 0) {
            self.queue.tracker.finish_all(slot, &positions, EndReason::Removed);
        }
        self.queue.tracker.groups.remove(slot);
    }

    /// Adds a consumer to a group. Returns `None` if the group does not exist.
    pub fn attach(&mut self, group: GroupId, credit: Credit) -> Option<ConsumerId> {
        self.queue.tracker.groups.attach(usize::from(group.0), credit)
    }

    /// Changes a consumer's credit.
    pub fn set_credit(&mut self, group: GroupId, consumer: ConsumerId, credit: Credit) {
        if let Some(group) = self.queue.tracker.groups.get_mut(usize::from(group.0)) {
            group.with_window(consumer, |window| window.set_credit(credit));
        }
    }

    /// Stops or resumes deliveries to a consumer, which keeps its credit and leases.
    pub fn set_standby(&mut self, group: GroupId, consumer: ConsumerId, is_standby: bool) {
        if let Some(group) = self.queue.tracker.groups.get_mut(usize::from(group.0)) {
            group.with_consumer(consumer, |known| known.is_standby = is_standby);
        }
    }

    /// Sets whether a consumer may hold several messages with the same key. If so, ordering is only preserved if it is
    /// the group's only consumer, handles its messages sequentially, and never returns one for a retry.
    pub fn set_pipelined(&mut self, group: GroupId, consumer: ConsumerId, is_pipelined: bool) {
        if let Some(group) = self.queue.tracker.groups.get_mut(usize::from(group.0)) {
            group.with_consumer(consumer, |known| known.is_pipelined = is_pipelined);
        }
    }

    /// Leases up to `messages_max` messages to one consumer, for pull consumers that otherwise have no credit. The
    /// consumer's credit is ignored and left unchanged. Messages that must be read from the store are not included: if
    /// [`poll_loads`](super::StorageView::poll_loads) returns any, load them and pull again.
    pub fn pull(&mut self, now_ms: u64, group: GroupId, consumer: ConsumerId, messages_max: u32) {
        let Some(known) = self.queue.tracker.groups.get_mut(usize::from(group.0)) else { return };
        known.with_window(consumer, |window| window.record_activity(now_ms, |_| true));
        let Some(window) = known.consumer(consumer).map(|known| &known.window) else { return };
        let credit = window.credit();
        let messages = window.len().saturating_add(messages_max);
        self.set_credit(group, consumer, Credit { messages, is_adaptive: false, ..credit });
        self.queue.dispatch(now_ms);
        self.set_credit(group, consumer, credit);
    }

    /// Frees the credit for one message that a consumer in an at-most-once group has received.
    pub fn handle_taken(&mut self, now_ms: u64, group: GroupId, consumer: ConsumerId) {
        let Some(group) = self.queue.tracker.groups.get_mut(usize::from(group.0)) else { return };
        let mut assignments = group.consumer(consumer).into_iter().flat_map(|known| known.window.assignments());
        // A group whose mode has changed can have both leased and unleased messages.
        let unleased = assignments.find(|assignment| !group.leases.contains_key(&assignment.position));
        drop(assignments);
        if let Some(assignment) = unleased {
            group.with_window(consumer, |window| window.answer(now_ms, assignment.lease, Verdict::Ack));
        }
    }

    /// Takes back all messages from a consumer that has not seen them, and stops delivering to it.
    pub fn release_all(&mut self, now_ms: u64, group: GroupId, consumer: ConsumerId) {
        let Some(known) = self.queue.tracker.groups.get_mut(usize::from(group.0)) else { return };
        let emptied =
            known.with_window(consumer, |window| std::mem::replace(window, DeliveryWindow::new(Credit::default())));
        for assignment in emptied.iter().flat_map(DeliveryWindow::assignments) {
            self.queue.end_assignment(usize::from(group.0), now_ms, assignment, Verdict::Release);
        }
    }

    /// Removes a consumer from its group. Its messages are redelivered as determined by [`DeliveryWindow::close`].
    pub fn detach(&mut self, now_ms: u64, group: GroupId, consumer: ConsumerId) {
        let slot = usize::from(group.0);
        let Some(known) = self.queue.tracker.groups.get_mut(slot) else { return };
        let Some(window) = known.drop_consumer(consumer) else { return };
        known.orphan(consumer);
        for (assignment, verdict) in window.close() {
            self.queue.end_assignment(slot, now_ms, assignment, verdict);
        }
    }

    /// Returns the groups that have no consumers. [`IdleGroup::since`] is the time of the first call that found the
    /// group idle.
    pub fn idle_groups(self, now: SteadyTime) -> impl Iterator<Item = IdleGroup> {
        self.queue.tracker.groups.idle(now)
    }
}
