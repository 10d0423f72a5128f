//! Delayed messages of a node, charged to its memory budget, and the note that each of them has.

use parking_lot::Mutex;
use primer_core::{
    commit::{Accepted, Refused},
    delayed::Delayed,
};

use crate::budget::{Budget, KeptCharge};

/// Approximate bytes that an entry takes beyond its own.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// Flag of a retained message in a note. The two lowest bits are the QoS.
const RETAIN: u8 = 4;

/// Encodes the beginning of the note of a delayed message: u8 flags, and u64 due time in milliseconds. In the queue of
/// a cluster the note is the key of the message, and the time is 0.
#[must_use]
pub fn delayed_note(qos: u8, retain: bool, due_ms: u64) -> Vec<u8> {
    let mut note = vec![qos | if retain { RETAIN } else { 0 }];
    note.extend_from_slice(&due_ms.to_le_bytes());
    note
}

#[derive(Debug)]
struct DelayedState<D> {
    waiting: Delayed<(usize, D)>,
    bytes: usize,
    charge: KeptCharge,
}

/// Values that are due later, such as delayed publishes.
#[derive(Debug)]
pub struct DelayedStore<D> {
    state: Mutex<DelayedState<D>>,
}

impl<D> DelayedStore<D> {
    pub(crate) fn new(entries_max: usize) -> Self {
        let waiting = Delayed::new(entries_max);
        Self { state: Mutex::new(DelayedState { waiting, bytes: 0, charge: KeptCharge::default() }) }
    }

    /// Holds `value`, of `bytes` bytes, until `due_ms`. Returns a proof of acceptance, and true if the next due time
    /// changed. `is_known` ignores the budget, for a value that the node has accepted before.
    ///
    /// # Errors
    /// Fails if the store or the budget is full; nothing has changed.
    pub fn hold(
        &self,
        budget: &Budget,
        due_ms: u64,
        bytes: usize,
        is_known: bool,
        value: D,
    ) -> Result<(Accepted, bool), Refused> {
        let mut state = self.state.lock();
        let state = &mut *state;
        if !is_known && budget.lacks_room_to_keep() {
            return Err(Refused::MemoryFull);
        }
        let was_first = state.waiting.next_due_ms();
        let cost = bytes + ENTRY_OVERHEAD_BYTES;
        let accepted = state.waiting.hold(due_ms, (cost, value))?;
        state.bytes += cost;
        state.charge.keep(budget, state.bytes, state.bytes as u64);
        Ok((accepted, state.waiting.next_due_ms() != was_first))
    }

    /// Removes and returns the first value that is due at `now_ms`.
    pub fn pop_due(&self, budget: &Budget, now_ms: u64) -> Option<D> {
        let mut state = self.state.lock();
        let state = &mut *state;
        let (cost, value) = state.waiting.pop_due(now_ms)?;
        state.bytes -= cost;
        state.charge.keep(budget, state.bytes, state.bytes as u64);
        Some(value)
    }

    /// Returns the time at which the next value is due.
    pub fn next_due_ms(&self) -> Option<u64> {
        self.state.lock().waiting.next_due_ms()
    }

    /// Returns the number of waiting values.
    pub fn len(&self) -> usize {
        self.state.lock().waiting.len()
    }

    /// Returns true if no value waits.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_held_is_charged_until_it_leaves() {
        let store = DelayedStore::new(9);
        let budget = Budget::new(1000);
        let Ok((_accepted, true)) = store.hold(&budget, 5, 900, false, "later") else {
            panic!("the first is the first due")
        };
        assert_eq!(store.hold(&budget, 1, 1, false, "no room").unwrap_err(), Refused::MemoryFull);
        assert_eq!((store.pop_due(&budget, 4), store.pop_due(&budget, 5)), (None, Some("later")));
        assert_eq!(budget.used(), 0);
    }
}
