//! Groups that keep keys in order. At most one message of a key is in flight, at the consumer that owns the key. The
//! owner stays the same as long as the consumers of the group do. Only a pipelined consumer holds several of a key.

use std::collections::{BTreeMap, VecDeque};

use foldhash::fast::FixedState;
use hashbrown::{HashMap, hash_map::Entry};

use super::{
    Attempts, ConsumerId, Content, GroupId, Queue,
    dispatch::{Look, Ready},
    group::ConsumerGroup,
};
use crate::limits::ASIDE_MAX;

/// A key with a message in flight, or with messages set aside.
#[derive(Debug, Default)]
pub(super) struct Key {
    /// Positions of the messages set aside, with their earlier deliveries.
    pub(super) waiting: VecDeque<(u64, Attempts)>,
}

/// Whether a message has been dispatched before.
#[derive(Clone, Copy)]
enum Age {
    Fresh,
    Returned,
}

/// Keys of a group. A key is *busy* while it is in `busy`. A busy key is *parked* at its consumer while its next
/// message can be delivered. A key is not parked while one of its messages is in flight or waits for its time.
#[derive(Debug, Default)]
pub(super) struct Keys {
    pub(super) busy: HashMap<u64, Key, FixedState>,
    pub(super) parked: BTreeMap<ConsumerId, VecDeque<u64>>,
    /// Parked keys without a consumer.
    pub(super) orphans: VecDeque<u64>,
    /// Number of messages set aside, including messages that were removed from the queue afterwards.
    pub(super) aside: usize,
    /// Number of messages removed from the queue since the last sweep.
    ended: usize,
}

impl ConsumerGroup {
    /// Returns the consumer that owns a key, by rendezvous hashing.
    pub(super) fn owner(&self, key: u64) -> Option<ConsumerId> {
        let able = self.consumers.iter().filter(|consumer| consumer.can_own());
        able.map(|consumer| consumer.id).max_by_key(|id| mix(key ^ mix(u64::from(id.0))))
    }

    fn park(&mut self, key: u64) {
        let owner = self.owner(key);
        let Some(keys) = &mut self.keys else { return };
        match owner {
            Some(owner) => keys.parked.entry(owner).or_default().push_back(key),
            None => keys.orphans.push_back(key),
        }
    }

    /// Reassigns keys after a change to a consumer's credit, or the beginning or end of its rest.
    pub(super) fn review_keys(&mut self, id: ConsumerId) {
        if self.keys.is_none() {
            return;
        }
        if self.consumer(id).is_some_and(|consumer| consumer.can_own()) {
            self.adopt_orphans();
        } else {
            self.orphan(id);
        }
    }

    /// Moves the parked keys of a consumer that is gone or stuck to other consumers.
    pub(super) fn orphan(&mut self, consumer: ConsumerId) {
        let Some(keys) = &mut self.keys else { return };
        let its = keys.parked.remove(&consumer).unwrap_or_default();
        its.into_iter().for_each(|key| self.park(key));
    }

    /// Assigns the keys without a consumer, because a consumer has become available.
    fn adopt_orphans(&mut self) {
        let Some(keys) = self.keys.as_mut().filter(|keys| !keys.orphans.is_empty()) else { return };
        let orphans = std::mem::take(&mut keys.orphans);
        orphans.into_iter().for_each(|key| self.park(key));
    }
}

/// Spreads a number over all bits (the finaliser of splitmix64).
const fn mix(mut x: u64) -> u64 {
    x = x.wrapping_add(0x9e37_79b9_7f4a_7c15);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

impl<T: Content> Queue<T> {
    /// Lets a consumer hold several messages of one key, or ends that. The order then holds only if the consumer is
    /// the only one of its group, handles its messages in sequence, and returns none for a retry.
    pub fn set_pipelined(&mut self, group: GroupId, consumer: ConsumerId, is_pipelined: bool) {
        if let Some(Some(group)) = self.groups.get_mut(usize::from(group.0)) {
            group.with_consumer(consumer, |known| known.is_pipelined = is_pipelined);
        }
    }

    /// Dispatches one message of a group that keeps keys in order. Returns false if no message can be dispatched.
    pub(super) fn dispatch_by_key(&mut self, slot: usize, now_ms: u64) -> bool {
        // Returned messages are older than those that are set aside.
        while let Some(ready) = self.next_returned(slot, now_ms) {
            if self.route(slot, now_ms, ready, Age::Returned) {
                return true;
            }
        }
        let awaits_load = self.groups.get(slot).and_then(Option::as_ref).is_some_and(|one| !one.returned.is_empty());
        !awaits_load && (self.dispatch_parked(slot, now_ms) || self.dispatch_fresh(slot, now_ms))
    }

    /// Dispatches a message of a parked key to a consumer with free credit.
    fn dispatch_parked(&mut self, slot: usize, now_ms: u64) -> bool {
        let Some(Some(group)) = self.groups.get(slot) else { return false };
        let Some(keys) = group.keys.as_ref().filter(|keys| !keys.parked.is_empty()) else { return false };
        let takers: Vec<(ConsumerId, usize)> = group
            .ring
            .iter()
            .filter_map(|consumer| Some((*consumer, keys.parked.get(consumer).map(VecDeque::len)?)))
            .collect();
        for (consumer, parked) in takers {
            for _ in 0..parked {
                let Some(key) = self.next_parked(slot, consumer) else { break };
                match self.next_of_key(slot, now_ms, key) {
                    Some(Look::Ready(ready)) => {
                        self.give_of_key(slot, now_ms, consumer, ready, key);
                        return true;
                    }
                    Some(_) => self.with_keys(slot, |keys| keys.parked.entry(consumer).or_default().push_back(key)),
                    None => {}
                }
            }
        }
        false
    }

    fn next_parked(&mut self, slot: usize, consumer: ConsumerId) -> Option<u64> {
        let keys = self.groups.get_mut(slot)?.as_mut()?.keys.as_mut()?;
        let its = keys.parked.get_mut(&consumer)?;
        let key = its.pop_front();
        if its.is_empty() {
            keys.parked.remove(&consumer);
        }
        key
    }

    /// Returns the first message of a key that the group still needs. Returns `None` if there is none; the key is not
    /// busy any more in this case.
    fn next_of_key(&mut self, slot: usize, now_ms: u64, key: u64) -> Option<Look<T>> {
        loop {
            let keys = self.groups.get_mut(slot)?.as_mut()?.keys.as_mut()?;
            let Some((position, attempts)) = keys.busy.get_mut(&key)?.waiting.pop_front() else {
                keys.busy.remove(&key);
                return None;
            };
            assert!(keys.aside > 0, "a group counts each message that it sets aside");
            keys.aside -= 1;
            match self.look(slot, now_ms, position, attempts) {
                Look::Ready(ready) => return Some(Look::Ready(ready)),
                Look::Cold => {
                    self.with_keys(slot, |keys| {
                        keys.aside += 1;
                        keys.busy.entry(key).or_default().waiting.push_front((position, attempts));
                    });
                    return Some(Look::Cold);
                }
                Look::Not => {}
            }
        }
    }

    /// Dispatches the next message in order that has no key or a free key.
    fn dispatch_fresh(&mut self, slot: usize, now_ms: u64) -> bool {
        loop {
            if self.is_aside_full(slot) {
                return false;
            }
            let ready = match self.next_in_line(slot, now_ms) {
                Some(Look::Ready(ready)) => ready,
                Some(Look::Not) => continue,
                Some(Look::Cold) | None => return false,
            };
            if self.route(slot, now_ms, ready, Age::Fresh) {
                return true;
            }
        }
    }

    /// Returns true if no further message can be set aside. Messages that have been removed from the
    /// queue do not count.
    fn is_aside_full(&mut self, slot: usize) -> bool {
        let keys = self.groups.get_mut(slot).and_then(Option::as_mut).and_then(|group| group.keys.as_mut());
        let Some(keys) = keys else { return true };
        if keys.aside < ASIDE_MAX {
            return false;
        }
        if std::mem::take(&mut keys.ended) == 0 {
            return true;
        }
        let mut busy = std::mem::take(&mut keys.busy);
        let mut aside = 0;
        for key in busy.values_mut() {
            key.waiting.retain(|(position, _)| self.wants(slot, *position));
            aside += key.waiting.len();
        }
        self.with_keys(slot, |keys| (keys.busy, keys.aside) = (busy, aside));
        aside >= ASIDE_MAX
    }

    /// Returns the next message that has never been dispatched. Moves the cursor past the message, unless the message
    /// has to be loaded first.
    fn next_in_line(&mut self, slot: usize, now_ms: u64) -> Option<Look<T>> {
        let (line, position) = self.next_fresh(slot)?;
        let look = self.look_in(line, slot, now_ms, position, Attempts::default());
        if !matches!(look, Look::Cold) {
            *self.groups.get_mut(slot)?.as_mut()?.cursors.get_mut(line)? = position + 1;
        }
        Some(look)
    }

    /// Dispatches a message or sets the message aside for its key. Returns true if the message was dispatched.
    fn route(&mut self, slot: usize, now_ms: u64, ready: Ready<T>, age: Age) -> bool {
        let Some(Some(group)) = self.groups.get_mut(slot) else { return false };
        let Some(key) = ready.item.key() else {
            let Some(consumer) = group.next_consumer() else { return false };
            self.give(slot, now_ms, consumer, ready, None);
            return true;
        };
        let owner = group.owner(key).filter(|owner| group.free_of(*owner) > 0);
        let Some(keys) = &mut group.keys else { return false };
        match keys.busy.entry(key) {
            Entry::Occupied(mut busy) => {
                let waiting = &mut busy.get_mut().waiting;
                let first_younger = match age {
                    Age::Returned => waiting.iter().position(|(position, _)| *position > ready.position),
                    Age::Fresh => None,
                };
                waiting.insert(first_younger.unwrap_or(waiting.len()), (ready.position, ready.attempts));
                keys.aside += 1;
                return false;
            }
            Entry::Vacant(free) => free.insert(Key::default()),
        };
        let Some(owner) = owner else {
            self.return_to_key(slot, key, ready.position, ready.attempts);
            return false;
        };
        self.give_of_key(slot, now_ms, owner, ready, key);
        true
    }

    /// Returns the next returned message whose key was not known.
    fn next_returned(&mut self, slot: usize, now_ms: u64) -> Option<Ready<T>> {
        loop {
            let (rank, attempts) = self.groups.get_mut(slot)?.as_mut()?.returned.pop_first()?;
            match self.look(slot, now_ms, rank.1, attempts) {
                Look::Ready(ready) => return Some(ready),
                Look::Cold => {
                    self.groups.get_mut(slot)?.as_mut()?.returned.insert(rank, attempts);
                    return None;
                }
                Look::Not => {}
            }
        }
    }

    fn give_of_key(&mut self, slot: usize, now_ms: u64, consumer: ConsumerId, ready: Ready<T>, key: u64) {
        let Some(Some(group)) = self.groups.get(slot) else { return };
        let is_once = group.options.mode == super::Mode::AtMostOnce;
        let is_pipelined = group.consumer(consumer).is_some_and(|known| known.is_pipelined);
        self.give(slot, now_ms, consumer, ready, (!is_pipelined).then_some(key));
        if is_once || is_pipelined {
            self.free_key(slot, key);
        }
    }

    /// Adds a scheduled message whose time has come, behind the other messages of its key.
    pub(super) fn arrive(&mut self, slot: usize, key: u64, position: u64) {
        let mut is_new = false;
        self.with_keys(slot, |keys| {
            is_new = !keys.busy.contains_key(&key);
            keys.busy.entry(key).or_default().waiting.push_back((position, Attempts::default()));
            keys.aside += 1;
        });
        if is_new {
            self.park(slot, key);
        }
    }

    /// Puts a message back in front of the other messages of its key, to be delivered next.
    pub(super) fn return_to_key(&mut self, slot: usize, key: u64, position: u64, attempts: Attempts) {
        self.with_keys(slot, |keys| {
            keys.busy.entry(key).or_default().waiting.push_front((position, attempts));
            keys.aside += 1;
        });
        self.park(slot, key);
    }

    /// Frees a key whose message in flight is finished. The next message of the key can be delivered.
    pub(super) fn free_key(&mut self, slot: usize, key: u64) {
        let mut has_more = false;
        self.with_keys(slot, |keys| {
            if let Entry::Occupied(busy) = keys.busy.entry(key) {
                has_more = !busy.get().waiting.is_empty();
                if !has_more {
                    busy.remove();
                }
            }
        });
        if has_more {
            self.park(slot, key);
        }
    }

    fn park(&mut self, slot: usize, key: u64) {
        if let Some(Some(group)) = self.groups.get_mut(slot) {
            group.park(key);
        }
    }

    /// Records the removal of a message that may have been set aside.
    pub(super) fn note_ended(&mut self, slot: usize) {
        self.with_keys(slot, |keys| keys.ended += 1);
    }

    fn with_keys(&mut self, slot: usize, change: impl FnOnce(&mut Keys)) {
        if let Some(Some(group)) = self.groups.get_mut(slot)
            && let Some(keys) = &mut group.keys
        {
            change(keys);
        }
    }
}
