//! Tracks each tenant's share of a common resource (docs/design/access.md#fair-shares).

use std::collections::BTreeMap;

use crate::{limits::SHARE_FACTOR, stable_hash::stable_hash};

/// The user or address that owns part of a shared resource, identified by a hash of its name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TenantId(u32);

impl TenantId {
    /// The tenant for anything added by the node itself or by an anonymous client. It has no share and no limit.
    pub const NOBODY: Self = Self(0);

    /// Returns the tenant with the given name. Names with colliding hashes have the same share.
    #[must_use]
    pub fn named(name: impl std::hash::Hash) -> Self {
        let hash = stable_hash(name) as u32;
        Self(hash.max(1))
    }

    /// Returns the tenant for a client's user name.
    #[must_use]
    pub fn for_user(user: Option<&str>) -> Self {
        user.map_or(Self::NOBODY, Self::named)
    }

    /// Returns the tenant as a number, for sending to another node.
    #[must_use]
    pub const fn to_bits(self) -> u32 {
        self.0
    }

    /// Creates a tenant from a number returned by [`to_bits`](Self::to_bits).
    #[must_use]
    pub const fn from_bits(bits: u32) -> Self {
        Self(bits)
    }
}

/// How much each tenant holds, in messages or bytes.
#[derive(Debug, Clone, Default)]
pub struct Shares(Option<Box<TenantHoldings>>);

/// Boxed because most queues never hold a message from a tenant.
#[derive(Debug, Clone, Default)]
struct TenantHoldings {
    by_tenant: BTreeMap<TenantId, u64>,
    /// The tenant that held the most as of its last addition.
    largest: TenantId,
}

impl Shares {
    /// Creates an empty set of shares.
    #[must_use]
    pub const fn new() -> Self {
        Self(None)
    }

    /// Adds `amount` to a tenant's usage.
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

    /// Subtracts `amount` from a tenant's usage.
    ///
    /// # Panics
    /// Panics if the tenant holds less than `amount`.
    #[inline]
    pub fn remove(&mut self, tenant: TenantId, amount: usize) {
        let Some(held) = self.0.as_mut().filter(|_| tenant != TenantId::NOBODY) else { return };
        match held.of(tenant).checked_sub(amount as u64).expect("cannot remove more than was added") {
            0 => held.by_tenant.remove(&tenant),
            left => held.by_tenant.insert(tenant, left),
        };
    }

    /// Returns each tenant that holds anything, with its usage.
    pub fn iter(&self) -> impl Iterator<Item = (TenantId, u64)> {
        self.0.iter().flat_map(|held| &held.by_tenant).map(|(tenant, amount)| (*tenant, *amount))
    }

    /// Returns true if a tenant holds more than its share, given that `free` capacity remains.
    #[must_use]
    pub fn is_exceeded(&self, tenant: TenantId, free: usize) -> bool {
        self.0.as_ref().is_some_and(|held| held.of(tenant) > (free as u64).saturating_mul(SHARE_FACTOR as u64))
    }

    /// Returns the tenant that holds more than its share of `total`, and by how much. A tenant that became the largest
    /// only because others shrank is detected on its next addition.
    #[must_use]
    pub fn greedy(&self, total: u64) -> Option<(TenantId, u64)> {
        let held = self.0.as_ref()?;
        let share = total - total / (SHARE_FACTOR as u64 + 1);
        let excess = held.of(held.largest).saturating_sub(share);
        (excess > 0).then_some((held.largest, excess))
    }
}

impl TenantHoldings {
    fn of(&self, tenant: TenantId) -> u64 {
        self.by_tenant.get(&tenant).copied().unwrap_or(0)
    }
}

/// Returns true if a tenant has used up its share of `places` slots. `holders` yields the tenant of each occupied slot.
pub fn has_exceeded_share(tenant: TenantId, places: usize, holders: impl Iterator<Item = TenantId>) -> bool {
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
    fn tenant_usage_can_exceed_32_bits() {
        let mut shares = Shares::new();
        let tenant = TenantId::named("x");
        (0..5).for_each(|_| shares.add(tenant, 1 << 30));
        (0..5).for_each(|_| shares.remove(tenant, 1 << 30));
        assert!(!shares.is_exceeded(tenant, 0));
    }

    #[test]
    fn each_tenant_leaves_one_fifth_of_free_capacity() {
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
