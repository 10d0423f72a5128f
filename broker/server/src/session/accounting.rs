//! Charges a session's memory to the node's and the tenant's budgets, and frees some of it when they run low.

use std::task::Waker;

use primer_mqtt::ReasonCode;

use super::{
    hub::{Hub, Plane},
    state::{SessionState, attachment::ConnectedState},
};
use crate::limits::{PUMP_BYTES_MAX, SESSION_BYTES, UNACCOUNTED_BYTES_MAX};

impl SessionState {
    /// Updates the charges against the node's and the tenant's budgets.
    pub(crate) fn account(&mut self, plane: &Plane) {
        let names = self.permissions.reader().map_or(0, |reader| reader.bytes());
        let fixed = SESSION_BYTES
            + names
            + self.attachment.connected().map_or(0, |connected| connected.alias_bytes)
            + self.subscriptions.bytes()
            + self.will.get().map_or(0, |will| will.bytes());
        let held = self.durable.as_ref().map_or(0, |durable| durable.held_bytes());
        let bytes = fixed
            + self.active.memory()
            + self.attachment.unwritten()
            + held
            + self.replica.as_ref().map_or(0, |replica| replica.memory());
        self.memory.set(&plane.budget, bytes);
    }

    /// Updates the charge if the topic aliases have changed.
    pub(crate) fn account_aliases(&mut self, plane: &Plane) {
        let bytes = self.active.machine.inspect().alias_bytes();
        if let Some(connected) = self.attachment.connected_mut().filter(|connected| connected.alias_bytes != bytes) {
            connected.alias_bytes = bytes;
            self.account(plane);
        }
    }

    /// Accounts for new output. Moves a sleeping connection's waker to `wakers`, so it is woken once at the end of the
    /// batch.
    pub(crate) fn touch(&mut self, plane: &Plane, wakers: &mut Vec<Waker>) {
        // A connection with a full socket is woken by the socket.
        let can_act = |connected: &&mut ConnectedState| !connected.is_blocked || connected.close.is_some();
        let Some(connected) = self.attachment.connected_mut().filter(can_act) else { return self.account(plane) };
        if let Some(waker) = connected.waker.take() {
            self.account(plane);
            wakers.push(waker);
        } else if self.active.queue.inspect().memory() + self.active.outbox.len()
            > self.memory.charged() + UNACCOUNTED_BYTES_MAX
            || plane.budget.is_short()
        {
            // The charge normally waits for the connection's turn, but near the limit, admission needs exact numbers.
            self.account(plane);
        }
    }

    /// Releases the memory of an offline session's written messages, so that it does not count against a new message.
    pub(crate) fn page_out_if_offline(&mut self, plane: &Plane) {
        if self.durable.is_some() && !self.is_connected() && plane.budget.is_short() {
            self.active.queue.memory_mut().page_out();
            self.account(plane);
        }
    }

    /// Returns true if the backlog must shrink because memory is low. Short backlogs are trimmed last, and connected
    /// clients' last of all.
    pub(crate) fn must_trim_backlog(&self, plane: &Plane) -> bool {
        let budget = &plane.budget;
        match self.active.queue.inspect().memory() - self.active.queue.inspect().leased_bytes() {
            0 => false,
            // A stored backlog uses too little memory for trimming to help.
            _ if self.durable.is_some() => false,
            1..=PUMP_BYTES_MAX if self.is_connected() => self.memory.account().is_greedy(budget),
            1..=PUMP_BYTES_MAX => self.memory.account().is_nearly_greedy(budget),
            bytes => self.memory.account().is_crowded_by(budget, bytes),
        }
    }

    /// Frees memory in a session whose tenant is over its share. Closes a connection that isn't reading, or else pages
    /// queued messages out to the store. Without a store, drops the oldest. Returns the number of bytes freed.
    pub(crate) fn free_memory(&mut self, hub: &Hub) -> usize {
        if self.attachment.is_blocked() && self.attachment.close_reason().is_none() {
            tracing::warn!(
                parent: None,
                client = &*self.client_id,
                "client is not reading and its user or address is over its memory quota; disconnecting"
            );
            self.attachment.force_close(ReasonCode::QUOTA_EXCEEDED);
            hub.stats.counters.totals.slow_closed.add(1);
            self.attachment.wake();
            return self.backlog();
        }
        let before = self.memory.charged();
        if self.durable.is_some() {
            self.active.queue.memory_mut().page_out();
            self.active.queue.memory_mut().clear_publishers();
        } else {
            self.active.queue.memory_mut().trim_tenth();
        }
        self.count_dropped(hub);
        self.account(&hub.plane);
        before.saturating_sub(self.memory.charged())
    }
}
