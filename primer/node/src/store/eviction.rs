//! Eviction when the store's budget is used up: removes the oldest messages of the largest owners.
//!
//! Evicting the oldest messages of all owners would let one owner fill the disk at the expense of all others.

use std::collections::HashMap;

use super::Room;

pub(crate) type Holders = Vec<Box<dyn Holder>>;

/// Owner of messages in the store, able to evict them.
pub trait Holder: Send + Sync {
    /// Returns the identifier of the tenant that owns the messages. All holders of one tenant count together.
    fn tenant(&self) -> usize;

    /// Returns the number of bytes of the messages.
    fn bytes(&self) -> u64;

    /// Calls `show` with the sequence number and the length of each stored message that may be evicted. `show`
    /// returns false if it needs no higher number.
    fn each_stored(&self, show: &mut dyn FnMut(u64, u32) -> bool);

    /// Evicts the messages with a sequence number lower than `below`.
    fn evict_below(&self, below: u64);
}

impl std::fmt::Debug for dyn Holder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Holder").field("bytes", &self.bytes()).finish_non_exhaustive()
    }
}

/// Evicts the oldest messages of the largest holders until the wanted bytes are free. Returns the approximate number of
/// bytes freed.
pub(crate) fn make_room(room: &Room, mut left: Holders) -> u64 {
    let mut freed = 0;
    while freed < room.wanted() && !left.is_empty() {
        let (large, rest) = split_off_large(left);
        left = rest;
        let mut held = room.held(room.wanted() - freed);
        large.iter().for_each(|holder| holder.each_stored(&mut |sequence, len| held.add(sequence, len)));
        let reach = held.reach();
        if reach.bytes > 0 {
            large.iter().for_each(|holder| holder.evict_below(reach.below));
            freed += reach.bytes;
        }
    }
    freed
}

/// Splits off the largest holders: in each tenant with at least half the bytes of the largest tenant, the holders with
/// at least half the bytes of the tenant's largest holder. Holders of similar size evict together, because a message
/// that several of them share is only free when all have evicted it.
fn split_off_large(all: Vec<Box<dyn Holder>>) -> (Holders, Holders) {
    #[derive(Default)]
    struct Tenant {
        bytes: u64,
        largest: u64,
    }
    let sizes: Vec<(usize, u64)> = all.iter().map(|holder| (holder.tenant(), holder.bytes())).collect();
    let mut tenants: HashMap<usize, Tenant> = HashMap::new();
    for (tenant, bytes) in &sizes {
        let tenant = tenants.entry(*tenant).or_default();
        tenant.bytes += bytes;
        tenant.largest = tenant.largest.max(*bytes);
    }
    let most = tenants.values().map(|tenant| tenant.bytes).max().unwrap_or(0);
    let is_large = |(tenant, bytes): &(usize, u64)| {
        tenants.get(tenant).is_some_and(|tenant| tenant.bytes >= most / 2 && *bytes >= tenant.largest / 2)
    };
    let mut large = Vec::new();
    let mut rest = Vec::new();
    for (holder, size) in all.into_iter().zip(&sizes) {
        if is_large(size) { large.push(holder) } else { rest.push(holder) }
    }
    (large, rest)
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    struct Fake(usize, Mutex<u64>);

    impl Holder for Fake {
        fn tenant(&self) -> usize {
            self.0
        }

        fn bytes(&self) -> u64 {
            *self.1.lock()
        }

        fn each_stored(&self, _: &mut dyn FnMut(u64, u32) -> bool) {}

        fn evict_below(&self, _: u64) {}
    }

    fn large(all: &[(usize, u64)]) -> Vec<(usize, u64)> {
        let all = all.iter().map(|(tenant, bytes)| Box::new(Fake(*tenant, Mutex::new(*bytes))) as Box<dyn Holder>);
        let (large, _) = split_off_large(all.collect());
        large.iter().map(|holder| (holder.tenant(), holder.bytes())).collect()
    }

    #[test]
    fn the_largest_go_first_and_those_of_one_size_together() {
        assert_eq!(large(&[(1, 5), (2, 150), (3, 7)]), [(2, 150)]);
        assert_eq!(large(&[(1, 100), (2, 150), (3, 7)]), [(1, 100), (2, 150)]);
        assert_eq!(large(&[(1, 5), (1, 150), (1, 80)]), [(1, 150), (1, 80)]);
        assert_eq!(large(&[(1, 0)]), [(1, 0)], "nobody is left out for ever");
    }

    /// Many small sessions of one tenant count as one large owner.
    #[test]
    fn what_one_has_in_many_places_counts_together() {
        let mut all: Vec<(usize, u64)> = vec![(1, 10); 20];
        all.push((2, 30));
        assert_eq!(large(&all), vec![(1, 10); 20]);
    }
}
