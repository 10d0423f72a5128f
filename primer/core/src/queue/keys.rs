//! Key-ordered groups. At most one message per key is in flight, always at the consumer that owns the key. Ownership is
//! stable as long as the group's consumers do not change. Only a pipelined consumer can hold several messages with the
//! same key.

use std::collections::{BTreeMap, VecDeque};

use foldhash::fast::FixedState;
use hashbrown::{HashMap, hash_map::Entry};

use super::{Attempts, ConsumerId, position_queue::PositionQueue};
use crate::limits::{ASIDE_BYTES, BUSY_KEY_BYTES};

/// A key with a message in flight, or with messages set aside.
#[derive(Debug, Default)]
pub(super) struct KeyState {
    /// Positions of the next messages, with their previous attempts.
    next: VecDeque<(u64, Attempts)>,
    /// Positions of the subsequent messages, which have never been delivered.
    later: PositionQueue,
}

impl KeyState {
    pub(super) fn len(&self) -> usize {
        self.next.len() + self.later.len()
    }

    /// Returns the positions of the messages set aside, in delivery order.
    pub(super) fn waiting(&self) -> impl Iterator<Item = u64> {
        self.next.iter().map(|(position, _)| *position).chain(self.later.iter())
    }
}

/// Whether a message has been dispatched before.
#[derive(Clone, Copy)]
pub(super) enum DispatchHistory {
    Fresh,
    Returned,
}

/// A group's keys. A key is *busy* while it is in `busy`. A busy key is *parked* at its consumer while its next message
/// is deliverable; it is not parked while one of its messages is in flight or delayed.
#[derive(Debug, Default)]
pub(super) struct KeyStates {
    pub(super) busy: HashMap<u64, KeyState, FixedState>,
    pub(super) parked: BTreeMap<ConsumerId, VecDeque<u64>>,
    /// Parked keys without a consumer.
    pub(super) orphans: VecDeque<u64>,
    /// Number of messages set aside, including any that were later removed from the queue.
    pub(super) aside: usize,
    /// Number of messages removed from the queue since the last sweep.
    ended: usize,
}

impl KeyStates {
    /// Marks a free key as busy and returns true. If the key is already busy, sets the message aside and returns false.
    pub(super) fn claim(&mut self, key: u64, position: u64, attempts: Attempts, age: DispatchHistory) -> bool {
        let known = match self.busy.entry(key) {
            Entry::Occupied(busy) => busy.into_mut(),
            Entry::Vacant(free) => {
                free.insert(KeyState::default());
                return true;
            }
        };
        match age {
            DispatchHistory::Returned => {
                let first_younger = known.next.iter().position(|(other, _)| *other > position);
                known.next.insert(first_younger.unwrap_or(known.next.len()), (position, attempts));
            }
            DispatchHistory::Fresh => known.later.push_back(position),
        }
        self.aside += 1;
        false
    }

    /// Frees a key, unless messages are set aside for it. Returns true if there are such messages.
    pub(super) fn release(&mut self, key: u64) -> bool {
        let Entry::Occupied(busy) = self.busy.entry(key) else { return false };
        let has_more = busy.get().len() > 0;
        if !has_more {
            busy.remove();
        }
        has_more
    }

    /// Sets a message aside after the others with its key. Returns true if the key was free.
    pub(super) fn push_back(&mut self, key: u64, position: u64) -> bool {
        let was_free = !self.busy.contains_key(&key);
        self.busy.entry(key).or_default().later.push_back(position);
        self.aside += 1;
        was_free
    }

    /// Sets a message aside ahead of the others with its key.
    pub(super) fn push_front(&mut self, key: u64, position: u64, attempts: Attempts) {
        self.busy.entry(key).or_default().next.push_front((position, attempts));
        self.aside += 1;
    }

    /// Takes the first message set aside for a key, or frees the key if there is none.
    pub(super) fn pop_front(&mut self, key: u64) -> Option<(u64, Attempts)> {
        let known = self.busy.get_mut(&key)?;
        let Some(first) = known.next.pop_front().or_else(|| Some((known.later.pop_front()?, Attempts::default())))
        else {
            self.busy.remove(&key);
            return None;
        };
        assert!(self.aside > 0, "set-aside message count underflow");
        self.aside -= 1;
        Some(first)
    }

    /// Parks a key at its owner, or with the orphans if it has none.
    pub(super) fn park(&mut self, key: u64, owner: Option<ConsumerId>) {
        match owner {
            Some(owner) => self.parked.entry(owner).or_default().push_back(key),
            None => self.orphans.push_back(key),
        }
    }

    /// Takes the first key that is parked at a consumer.
    pub(super) fn next_parked(&mut self, consumer: ConsumerId) -> Option<u64> {
        let parked = self.parked.get_mut(&consumer)?;
        let key = parked.pop_front();
        if parked.is_empty() {
            self.parked.remove(&consumer);
        }
        key
    }

    /// Records the removal of messages that may have been set aside.
    pub(super) const fn record_removed(&mut self, count: usize) {
        self.ended = self.ended.saturating_add(count);
    }

    /// Returns the estimated heap usage in bytes.
    pub(super) fn memory(&self) -> usize {
        self.busy.len() * BUSY_KEY_BYTES + self.aside * ASIDE_BYTES
    }

    /// Returns true if the keys use `bytes_max` of memory, so that no more messages can be set aside. Once enough
    /// messages have been removed to justify a full pass, drops the positions for which `is_wanted` returns false.
    pub(super) fn is_full(&mut self, bytes_max: usize, is_wanted: impl Fn(u64) -> bool) -> bool {
        if self.memory() < bytes_max {
            return false;
        }
        if self.ended <= self.aside / 8 {
            return true;
        }
        self.ended = 0;
        self.aside = 0;
        for key in self.busy.values_mut() {
            key.next.retain(|(position, _)| is_wanted(*position));
            key.later = key.later.iter().filter(|position| is_wanted(*position)).collect();
            self.aside += key.len();
        }
        self.memory() >= bytes_max
    }
}
