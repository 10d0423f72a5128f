//! Shares of parties in a room that they fill together (docs/design/access.md#fair-shares).

use std::collections::BTreeMap;

use crate::{limits::SHARE_FACTOR, stable_hash::stable_hash};

/// User or address to which something in a shared room belongs, as a hash of the name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartyId(u32);

impl PartyId {
    /// The party of what the node itself or a client without a name has added. It has no share, and no limit.
    pub const NOBODY: Self = Self(0);

    /// Returns the party with a name. Two names with the same hash have one share.
    #[must_use]
    pub fn named(name: impl std::hash::Hash) -> Self {
        let hash = stable_hash(name) as u32;
        Self(hash.max(1))
    }

    /// Returns the party for the user name of a client.
    #[must_use]
    pub fn of_user(user: Option<&str>) -> Self {
        user.map_or(Self::NOBODY, Self::named)
    }

    /// Returns the party as a number, for another node.
    #[must_use]
    pub const fn to_bits(self) -> u32 {
        self.0
    }

    /// Returns the party with a number from [`to_bits`](Self::to_bits).
    #[must_use]
    pub const fn from_bits(bits: u32) -> Self {
        Self(bits)
    }
}

/// Amounts that the parties hold, in messages or in bytes.
#[derive(Debug, Clone, Default)]
pub struct Shares(Option<Box<Held>>);

/// Boxed, because most queues never have a message of a party.
#[derive(Debug, Clone, Default)]
struct Held {
    by_party: BTreeMap<PartyId, u64>,
    /// Party that held the most when it last added something.
    largest: PartyId,
}

impl Shares {
    /// Creates the shares of an empty room.
    #[must_use]
    pub const fn new() -> Self {
        Self(None)
    }

    /// Records that a party holds more.
    #[inline]
    pub fn add(&mut self, party: PartyId, amount: usize) {
        if party == PartyId::NOBODY {
            return;
        }
        let held = self.0.get_or_insert_default();
        let sum = held.of(party) + amount as u64;
        held.by_party.insert(party, sum);
        if party != held.largest && sum > held.of(held.largest) {
            held.largest = party;
        }
    }

    /// Records that a party holds less.
    ///
    /// # Panics
    /// Panics if the party does not hold that much.
    #[inline]
    pub fn remove(&mut self, party: PartyId, amount: usize) {
        let Some(held) = self.0.as_mut().filter(|_| party != PartyId::NOBODY) else { return };
        match held.of(party).checked_sub(amount as u64).expect("only what was added is removed") {
            0 => held.by_party.remove(&party),
            left => held.by_party.insert(party, left),
        };
    }

    /// Returns true if a party holds more than its share, while `free` is left.
    #[must_use]
    pub fn is_exceeded(&self, party: PartyId, free: usize) -> bool {
        self.0.as_ref().is_some_and(|held| held.of(party) > (free as u64).saturating_mul(SHARE_FACTOR as u64))
    }

    /// Returns the party that holds more than its share of `total`, with the amount beyond that share. A party that
    /// has got there only because others have left is found after its next addition.
    #[must_use]
    pub fn greedy(&self, total: u64) -> Option<(PartyId, u64)> {
        let held = self.0.as_ref()?;
        let share = total - total / (SHARE_FACTOR as u64 + 1);
        let excess = held.of(held.largest).saturating_sub(share);
        (excess > 0).then_some((held.largest, excess))
    }
}

impl Held {
    fn of(&self, party: PartyId) -> u64 {
        self.by_party.get(&party).copied().unwrap_or(0)
    }
}

/// Returns true if a party has its share of `places`. `holders` has the party of each place that is taken.
pub fn has_share_of(party: PartyId, places: usize, holders: impl Iterator<Item = PartyId>) -> bool {
    let mut shares = Shares::new();
    let mut free = places;
    for holder in holders {
        shares.add(holder, 1);
        free = free.saturating_sub(1);
    }
    shares.is_exceeded(party, free)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_party_can_hold_more_than_32_bits_count() {
        let mut shares = Shares::new();
        let party = PartyId::named("x");
        (0..5).for_each(|_| shares.add(party, 1 << 30));
        (0..5).for_each(|_| shares.remove(party, 1 << 30));
        assert!(!shares.is_exceeded(party, 0));
    }

    #[test]
    fn one_party_leaves_a_fifth_and_the_next_a_fifth_of_that() {
        let mut shares = Shares::new();
        let mut free = 1_000;
        for (name, expected) in [("x", 199), ("z", 39)] {
            while !shares.is_exceeded(PartyId::named(name), free) {
                shares.add(PartyId::named(name), 1);
                free -= 1;
            }
            assert_eq!(free, expected);
        }
        assert_eq!(shares.greedy(1_000), Some((PartyId::named("x"), 1)));
        shares.remove(PartyId::named("x"), 1);
        assert_eq!(shares.greedy(1_000), None);
    }
}
