//! Shares of users in a room that they fill together (docs/decisions/0037).

use std::{collections::BTreeMap, hash::BuildHasher};

/// Multiple of the rest that one user may hold. A user alone thus leaves a fifth of the room to the others.
const FACTOR: usize = 4;

/// User to whom something in a shared room belongs, as a hash of the name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner(u32);

impl Owner {
    /// The owner of what the node itself or a client without a name has added. It has no share, and no limit.
    pub const NOBODY: Self = Self(0);

    /// Returns the owner with a name. Two names with the same hash have one share.
    #[must_use]
    pub fn named(name: impl std::hash::Hash) -> Self {
        let hash = foldhash::fast::FixedState::default().hash_one(name) as u32;
        Self(hash.max(1))
    }

    /// Returns the owner for the user name of a client.
    #[must_use]
    pub fn of_user(user: Option<&str>) -> Self {
        user.map_or(Self::NOBODY, Self::named)
    }
}

/// Amounts that the owners hold, in messages or in bytes.
#[derive(Debug, Default)]
pub struct Shares {
    held: BTreeMap<Owner, usize>,
    /// Owner that held the most when it last added something.
    leader: Owner,
}

impl Shares {
    /// Creates the shares of an empty room.
    #[must_use]
    pub const fn new() -> Self {
        Self { held: BTreeMap::new(), leader: Owner::NOBODY }
    }

    /// Records that an owner holds more.
    #[inline]
    pub fn add(&mut self, owner: Owner, amount: usize) {
        if owner == Owner::NOBODY {
            return;
        }
        let held = self.held.entry(owner).or_default();
        *held += amount;
        let held = *held;
        if owner != self.leader && held > self.of(self.leader) {
            self.leader = owner;
        }
    }

    /// Records that an owner holds less.
    ///
    /// # Panics
    /// Panics if the owner does not hold that much.
    #[inline]
    pub fn remove(&mut self, owner: Owner, amount: usize) {
        if owner == Owner::NOBODY {
            return;
        }
        let left = self.of(owner).checked_sub(amount).expect("only what was added is removed");
        match left {
            0 => self.held.remove(&owner),
            _ => self.held.insert(owner, left),
        };
    }

    /// Returns true if an owner holds more than its share, while `rest` is free or held by others.
    #[must_use]
    pub fn is_exceeded(&self, owner: Owner, rest: usize) -> bool {
        self.of(owner) > rest.saturating_mul(FACTOR)
    }

    /// Returns the owner that holds more than its share of `total`, with the amount beyond that share. An owner that
    /// has got there only because others have left is found after its next addition.
    #[must_use]
    pub fn greedy(&self, total: usize) -> Option<(Owner, usize)> {
        let share = total - total / (FACTOR + 1);
        let excess = self.of(self.leader).saturating_sub(share);
        (excess > 0).then_some((self.leader, excess))
    }

    fn of(&self, owner: Owner) -> usize {
        self.held.get(&owner).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_owner_leaves_a_fifth_and_the_next_a_fifth_of_that() {
        let mut shares = Shares::new();
        let mut free = 1_000;
        for (name, expected) in [("x", 199), ("z", 39)] {
            while !shares.is_exceeded(Owner::named(name), free) {
                shares.add(Owner::named(name), 1);
                free -= 1;
            }
            assert_eq!(free, expected);
        }
        assert_eq!(shares.greedy(1_000), Some((Owner::named("x"), 1)));
        shares.remove(Owner::named("x"), 1);
        assert_eq!(shares.greedy(1_000), None);
    }
}
