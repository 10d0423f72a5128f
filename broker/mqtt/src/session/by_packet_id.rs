//! A table of exchanges keyed by packet ID, in the order in which the IDs were assigned.
//!
//! IDs increase by one and wrap after 65,535, and acknowledgments mostly arrive in publish order. An exchange can
//! therefore be found without hashing, by its ID's distance from the oldest one, and consecutive exchanges are adjacent
//! in memory. An exchange that is still open when the IDs wrap around moves to a map of stragglers.

use std::collections::{BTreeMap, VecDeque};

use crate::codec::packet::PacketId;

/// How many more completed exchanges than open ones the table may hold before it is compacted.
const GAPS_MAX: usize = 64;

/// Number of exchanges that an idle session keeps capacity for.
const IDLE_CAPACITY_MAX: usize = 16;

#[derive(Debug)]
struct PacketSlot<E> {
    packet_id: PacketId,
    /// `None` once the exchange has completed.
    exchange: Option<E>,
}

/// Map from packet identifiers to exchanges.
///
/// Invariants: in `slots`, the distance from the first identifier increases; the first slot is open; `open` is the
/// number of open slots. No identifier is both in `slots` and in `stragglers`.
#[derive(Debug)]
pub(super) struct ByPacketId<E> {
    slots: VecDeque<PacketSlot<E>>,
    open: usize,
    stragglers: BTreeMap<PacketId, E>,
}

impl<E> Default for ByPacketId<E> {
    fn default() -> Self {
        Self { slots: VecDeque::new(), open: 0, stragglers: BTreeMap::new() }
    }
}

/// Returns the distance from one identifier to a later one, 0 to 65,534.
#[inline]
fn distance(from: PacketId, to: PacketId) -> usize {
    let from = usize::from(from.get());
    let to = usize::from(to.get());
    if to >= from { to - from } else { to + usize::from(u16::MAX) - from }
}

impl<E> ByPacketId<E> {
    /// Adds an exchange. `packet_id` must be unused and must be the most recently assigned ID.
    pub(super) fn insert(&mut self, packet_id: PacketId, exchange: E) {
        while let (Some(first), Some(last)) = (self.slots.front(), self.slots.back()) {
            if distance(first.packet_id, packet_id) > distance(first.packet_id, last.packet_id) {
                break;
            }
            // The IDs have wrapped around, so distance from the oldest exchange no longer reflects the order.
            if let Some(PacketSlot { packet_id, exchange: Some(exchange) }) = self.slots.pop_front() {
                self.open -= 1;
                self.stragglers.insert(packet_id, exchange);
            }
            self.drop_completed();
        }
        self.slots.push_back(PacketSlot { packet_id, exchange: Some(exchange) });
        self.open += 1;
    }

    pub(super) fn get_mut(&mut self, packet_id: PacketId) -> Option<&mut E> {
        match self.find(packet_id) {
            Some(index) => self.slots.get_mut(index)?.exchange.as_mut(),
            None => self.stragglers.get_mut(&packet_id),
        }
    }

    #[inline(always)]
    pub(super) fn contains(&self, packet_id: PacketId) -> bool {
        let is_open = |index| self.slots.get(index).is_some_and(|slot| slot.exchange.is_some());
        self.find(packet_id).is_some_and(is_open) || self.stragglers.contains_key(&packet_id)
    }

    pub(super) fn remove(&mut self, packet_id: PacketId) -> Option<E> {
        let Some(index) = self.find(packet_id) else { return self.stragglers.remove(&packet_id) };
        let exchange = self.slots.get_mut(index)?.exchange.take()?;
        self.open -= 1;
        self.drop_completed();
        if self.slots.len() > 2 * self.open + GAPS_MAX {
            self.slots.retain(|slot| slot.exchange.is_some());
        }
        Some(exchange)
    }

    pub(super) fn len(&self) -> usize {
        self.open + self.stragglers.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns all open exchanges, in no particular order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (PacketId, &E)> {
        let slots = self.slots.iter().filter_map(|slot| Some((slot.packet_id, slot.exchange.as_ref()?)));
        slots.chain(self.stragglers.iter().map(|(packet_id, exchange)| (*packet_id, exchange)))
    }

    /// Like [`iter`](Self::iter), but with mutable references.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (PacketId, &mut E)> {
        let slots = self.slots.iter_mut().filter_map(|slot| Some((slot.packet_id, slot.exchange.as_mut()?)));
        slots.chain(self.stragglers.iter_mut().map(|(packet_id, exchange)| (*packet_id, exchange)))
    }

    /// Releases memory that an idle session does not need.
    pub(super) fn release_idle_memory(&mut self) {
        if self.slots.capacity() > IDLE_CAPACITY_MAX && self.slots.len() < self.slots.capacity() / 4 {
            self.slots.shrink_to(self.slots.len() * 2);
        }
    }

    fn drop_completed(&mut self) {
        while self.slots.front().is_some_and(|slot| slot.exchange.is_none()) {
            self.slots.pop_front();
        }
    }

    #[inline(always)]
    fn find(&self, packet_id: PacketId) -> Option<usize> {
        let first = self.slots.front()?.packet_id;
        let wanted = distance(first, packet_id);
        // Without gaps, the distance is the index; with gaps, the index is at most the distance.
        match self.slots.get(wanted) {
            Some(slot) if slot.packet_id == packet_id => Some(wanted),
            // This is usually the next ID to be assigned.
            _ if wanted > distance(first, self.slots.back()?.packet_id) => None,
            _ => self.search(first, wanted),
        }
    }

    #[cold]
    #[inline(never)]
    fn search(&self, first: PacketId, wanted: usize) -> Option<usize> {
        self.slots.binary_search_by_key(&wanted, |slot| distance(first, slot.packet_id)).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u16) -> PacketId {
        PacketId::new(number).unwrap()
    }

    /// Returns the next free identifier after `last`, as the session assigns them.
    fn next(table: &ByPacketId<u64>, last: &mut u16) -> PacketId {
        loop {
            *last = last.checked_add(1).unwrap_or(1);
            if !table.contains(id(*last)) {
                return id(*last);
            }
        }
    }

    /// The table behaves like a map when exchanges complete in any order, or never, while the IDs wrap around many
    /// times.
    #[test]
    #[ignore = "slow"]
    fn behaves_like_map_under_random_completion() {
        for (seed, window) in [(1_u64, 1), (2, 10), (3, 512), (4, 60_000)] {
            let mut table = ByPacketId::default();
            let mut model: BTreeMap<PacketId, u64> = BTreeMap::new();
            let mut last = u16::try_from(60_000 + seed).unwrap();
            let mut random = primer_random::Random::new(seed);
            for turn in 0..300_000_u64 {
                if model.len() < window && !random.one_in(4) {
                    let packet_id = next(&table, &mut last);
                    table.insert(packet_id, turn);
                    assert_eq!(model.insert(packet_id, turn), None, "packet ID {packet_id} was already in use");
                }
                // Usually complete the oldest exchange, and sometimes a random one. One exchange in a thousand never
                // completes.
                let from = if random.one_in(8) { u16::try_from(random.below(1 << 16)).unwrap() } else { 0 };
                let ends = id(from.max(1));
                let ends = model.range(ends..).map(|(id, turn)| (*id, *turn)).find(|(_, turn)| turn % 1000 != 7);
                if let Some((packet_id, turn)) = ends.filter(|_| !random.one_in(4)) {
                    assert_eq!(table.get_mut(packet_id).copied(), Some(turn));
                    assert_eq!((table.remove(packet_id), table.remove(packet_id)), (Some(turn), None));
                    model.remove(&packet_id);
                }
                assert_eq!(table.len(), model.len());
            }
            let mut all: Vec<(PacketId, u64)> = table.iter_mut().map(|(id, turn)| (id, *turn)).collect();
            all.sort_unstable();
            assert_eq!(all, model.into_iter().collect::<Vec<_>>());
            assert!(table.slots.len() <= 2 * table.open + GAPS_MAX, "{}", table.slots.len());
        }
    }

    #[test]
    fn stuck_exchange_survives_id_wraparound() {
        let mut table = ByPacketId::default();
        let mut last = 0;
        let stuck = next(&table, &mut last);
        table.insert(stuck, 0);
        for turn in 1..=140_000 {
            let packet_id = next(&table, &mut last);
            assert_ne!(packet_id, stuck);
            table.insert(packet_id, turn);
            assert_eq!(table.remove(packet_id), Some(turn));
        }
        assert_eq!((table.remove(stuck), table.len()), (Some(0), 0));
        table.release_idle_memory();
        assert!(table.is_empty() && table.slots.capacity() <= IDLE_CAPACITY_MAX);
    }
}
