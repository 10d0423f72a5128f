//! Shares of tenants in a room that they fill together (docs/design/access.md#fair-shares).

use std::collections::BTreeMap;

use crate::{limits::SHARE_FACTOR, stable_hash::stable_hash};

/// User or address to which something in a shared room belongs, as a hash of the name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TenantId(u32);

impl TenantId {
    /// The tenant of what the node itself or a client without a name has added. It has no share, and no limit.
    pub const NOBODY: Self = Self(0);

    /// Returns the tenant with a name. Two names with the same hash have one share.
    #[must_use]
    pub fn named(name: impl std::hash::Hash) -> Self {
        let hash = stable_hash(name) as u32;
        Self(hash.max(1))
    }

    /// Returns the tenant for the user name of a client.
    #[must_use]
    pub fn of_user(user: Option<&str>) -> Self {
        user.map_or(Self::NOBODY, Self::named)
    }

    /// Returns the tenant as a number, for another node.
    #[must_use]
    pub const fn to_bits(self) -> u32 {
        self.0
    }

    /// Returns the tenant with a number from [`to_bits`](Self::to_bits).
    #[must_use]
    pub const fn from_bits(bits: u32) -> Self {
        Self(bits)
    }
}

/// Amounts that the tenants hold, in messages or in bytes.
#[derive(Debug, Clone, Default)]
pub struct Shares(Option<Box<Held>>);

/// Boxed, because most queues never have a message of a tenant.
#[derive(Debug, Clone, Default)]
struct Held {
    by_tenant: BTreeMap<TenantId, u64>,
    /// Tenant that held the most when it last added something.
    largest: TenantId,
}

impl Shares {
    /// Creates the shares of an empty room.
    #[must_use]
    pub const fn new() -> Self {
        Self(None)
    }

    /// Records that a tenant holds more.
    #[inline]
    pub fn add(&mut self, tenant: TenantId, amount: usize) {
        if tenant == TenantId::NOBODY {
            return;
        }
        let held = self.0.get_or_insert_default();
        let sum = held.of(tenant) + amount as u64;
        held.by_tenant.insert(tenant, sum);
        if tenant != held.largest && sum > held.of(held.largest) {
            held.largest = tenant;
        }
    }

    /// Records that a tenant holds less.
    ///
    /// # Panics
    /// Panics if the tenant does not hold that much.
    #[inline]
    pub fn remove(&mut self, tenant: TenantId, amount: usize) {
        let Some(held) = self.0.as_mut().filter(|_| tenant != TenantId::NOBODY) else { return };
        match held.of(tenant).checked_sub(amount as u64).expect("only what was added is removed") {
            0 => held.by_tenant.remove(&tenant),
            left => held.by_tenant.insert(tenant, left),
        };
    }

    /// Returns each tenant that holds anything, with its amount.
    pub fn iter(&self) -> impl Iterator<Item = (TenantId, u64)> {
        self.0.iter().flat_map(|held| &held.by_tenant).map(|(tenant, amount)| (*tenant, *amount))
    }

    /// Returns true if a tenant holds more than its share, while `free` is left.
    #[must_use]
    pub fn is_exceeded(&self, tenant: TenantId, free: usize) -> bool {
        self.0.as_ref().is_some_and(|held| held.of(tenant) > (free as u64).saturating_mul(SHARE_FACTOR as u64))
    }

    /// Returns the tenant that holds more than its share of `total`, with the amount beyond that share. A tenant that
    /// has got there only because others have left is found after its next addition.
    #[must_use]
    pub fn greedy(&self, total: u64) -> Option<(TenantId, u64)> {
        let held = self.0.as_ref()?;
        let share = total - total / (SHARE_FACTOR as u64 + 1);
        let excess = held.of(held.largest).saturating_sub(share);
        (excess > 0).then_some((held.largest, excess))
    }
}

impl Held {
    fn of(&self, tenant: TenantId) -> u64 {
        self.by_tenant.get(&tenant).copied().unwrap_or(0)
    }
}

/// Returns true if a tenant has its share of `places`. `holders` has the tenant of each place that is taken.
pub fn has_share_of(tenant: TenantId, places: usize, holders: impl Iterator<Item = TenantId>) -> bool {
    let mut shares = Shares::new();
    let mut free = places;
    for holder in holders {
        shares.add(holder, 1);
        free = free.saturating_sub(1);
    }
    shares.is_exceeded(tenant, free)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_party_can_hold_more_than_32_bits_count() {
        let mut shares = Shares::new();
        let tenant = TenantId::named("x");
        (0..5).for_each(|_| shares.add(tenant, 1 << 30));
        (0..5).for_each(|_| shares.remove(tenant, 1 << 30));
        assert!(!shares.is_exceeded(tenant, 0));
    }

    #[test]
    fn one_party_leaves_a_fifth_and_the_next_a_fifth_of_that() {
        let mut shares = Shares::new();
        let mut free = 1_000;
        for (name, expected) in [("x", 199), ("z", 39)] {
            while !shares.is_exceeded(TenantId::named(name), free) {
                shares.add(TenantId::named(name), 1);
                free -= 1;
            }
            assert_eq!(free, expected);
        }
        assert_eq!(shares.greedy(1_000), Some((TenantId::named("x"), 1)));
        shares.remove(TenantId::named("x"), 1);
        assert_eq!(shares.greedy(1_000), None);
    }
}
