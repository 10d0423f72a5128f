//! Memory budget of a node, charged with the bytes of queues, buffers and stores.
//!
//! The budget only counts. Its users decide what to do when the budget is spent.

use std::sync::{
    Arc,
    atomic::{AtomicU64, AtomicUsize, Ordering},
};

use primer_core::limits::SHARE_FACTOR;

/// Bytes in use, with a limit.
#[derive(Debug)]
pub struct Budget {
    used: AtomicUsize,
    /// Part of `used` for messages that wait for a consumer or a replacement: queues and retained messages.
    kept: AtomicUsize,
    /// Bytes on the disk of those messages, as far as they cannot be evicted.
    stored: AtomicU64,
    peak: AtomicUsize,
    limit: AtomicUsize,
}

impl Budget {
    /// Creates an unused budget of `limit` bytes.
    #[must_use]
    pub const fn new(limit: usize) -> Self {
        Self {
            used: AtomicUsize::new(0),
            kept: AtomicUsize::new(0),
            stored: AtomicU64::new(0),
            peak: AtomicUsize::new(0),
            limit: AtomicUsize::new(limit),
        }
    }

    /// Changes the limit. The users of the budget give up bytes if the new limit makes the budget short.
    pub fn set_limit(&self, limit: usize) {
        self.limit.store(limit, Ordering::Relaxed);
    }

    /// Returns the bytes in use.
    #[must_use]
    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Returns the bytes that are not in use.
    #[must_use]
    pub fn free(&self) -> usize {
        self.limit().saturating_sub(self.used())
    }

    /// Returns the highest number of bytes ever in use.
    #[must_use]
    pub fn peak(&self) -> usize {
        self.peak.load(Ordering::Relaxed)
    }

    /// Returns the limit in bytes.
    #[must_use]
    pub fn limit(&self) -> usize {
        self.limit.load(Ordering::Relaxed)
    }

    /// Returns the bytes by which an owner of `bytes` exceeds its share, which is [`SHARE_FACTOR`] times the free
    /// bytes. One greedy owner leaves a fifth of the limit free. Several leave less, but always some room for the next
    /// owner (after Choudhury and Hahne, Dynamic queue length thresholds for shared-memory packet switches, 1998).
    #[must_use]
    pub fn excess(&self, bytes: usize) -> usize {
        bytes.saturating_sub(self.free().saturating_mul(SHARE_FACTOR))
    }

    /// Returns true if more than four fifths of the limit are in use.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.excess(self.used()) > 0
    }

    /// Returns true if the node should store no further messages in queues or as retained. All stored messages
    /// together have one share.
    #[must_use]
    pub fn lacks_room_to_keep(&self) -> bool {
        self.is_spent() || self.excess(self.kept.load(Ordering::Relaxed)) > 0
    }

    /// Returns true if the disk has no room for further messages that cannot be evicted. All messages take `taken`
    /// bytes on the disk, and may take `room`. Messages that cannot be evicted may take [`SHARE_FACTOR`] times the
    /// bytes left to all others, used or not.
    #[must_use]
    pub fn lacks_disk_to_keep(&self, taken: u64, room: u64) -> bool {
        // Small messages take more bytes in memory, where `stored` is counted.
        let stored = taken.min(self.stored.load(Ordering::Relaxed));
        stored > room.saturating_sub(stored).saturating_mul(SHARE_FACTOR as u64)
    }

    /// Returns true if an owner of `own` of some kind of thing has its share, when `left` more of them fit.
    #[must_use]
    pub const fn has_share(own: usize, left: usize) -> bool {
        own > left.saturating_mul(SHARE_FACTOR)
    }

    /// Returns the bytes that still fit until the node [lacks room to keep](Self::lacks_room_to_keep) messages.
    #[must_use]
    pub fn room_to_keep(&self) -> usize {
        self.room_of(self.kept())
    }

    /// Returns the bytes on the disk that cannot be evicted.
    pub(crate) fn stored(&self) -> u64 {
        self.stored.load(Ordering::Relaxed)
    }

    /// Returns the bytes of queues and retained messages.
    pub(crate) fn kept(&self) -> usize {
        self.kept.load(Ordering::Relaxed)
    }

    /// Returns the bytes that an owner of `bytes` can add before it exceeds its share.
    #[must_use]
    pub fn room_of(&self, bytes: usize) -> usize {
        // Each further byte also takes `SHARE_FACTOR` bytes from the share.
        self.free().saturating_mul(SHARE_FACTOR).saturating_sub(bytes) / (SHARE_FACTOR + 1)
    }

    /// Returns true if a `backlog` has to be trimmed, so that its owner, who has `owned` bytes, stays below its share.
    /// This is the rule of the shares once more, within one share: the longest backlogs give way first.
    #[must_use]
    pub fn is_crowding(&self, backlog: usize, owned: usize) -> bool {
        backlog / (2 * SHARE_FACTOR) > self.room_of(owned).saturating_sub(Self::headroom(owned))
    }

    /// Returns the room that the backlogs of an owner leave for its new sessions, subscriptions and retained messages.
    #[must_use]
    pub const fn headroom(owned: usize) -> usize {
        owned / 16
    }

    /// Returns the bytes that still fit until the node [lacks disk to keep](Self::lacks_disk_to_keep) messages.
    #[must_use]
    pub fn disk_to_keep(&self, taken: u64, room: u64) -> usize {
        let stored = taken.min(self.stored.load(Ordering::Relaxed));
        let share = room / (SHARE_FACTOR as u64 + 1) * SHARE_FACTOR as u64;
        usize::try_from(share.saturating_sub(stored)).unwrap_or(usize::MAX)
    }

    /// Returns true if the node should accept no further data.
    #[must_use]
    pub fn is_spent(&self) -> bool {
        self.used() >= self.limit()
    }
}

/// Amount that counts against a budget until the deposit is dropped.
#[derive(Debug)]
pub struct Deposit {
    budget: Arc<Budget>,
    charge: Charge,
    /// Deposit that ends with this one.
    other: Option<Box<Self>>,
}

impl Deposit {
    /// Charges an amount to a budget.
    #[must_use]
    pub fn new(budget: &Arc<Budget>, amount: usize) -> Self {
        let mut charge = Charge::default();
        charge.set(budget, amount);
        Self { budget: Arc::clone(budget), charge, other: None }
    }

    /// Adds a charge to another budget.
    #[must_use]
    pub fn and(self, budget: &Arc<Budget>, amount: usize) -> Self {
        let mut both = Self::new(budget, amount);
        both.other = Some(Box::new(self));
        both
    }
}

impl Drop for Deposit {
    fn drop(&mut self) {
        self.charge.set(&self.budget, 0);
    }
}

/// Bytes that one owner has charged to a budget.
#[derive(Debug, Default)]
pub struct Charge {
    bytes: usize,
}

impl Charge {
    /// Returns the bytes charged now.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Sets the charge to `bytes`.
    pub fn set(&mut self, budget: &Budget, bytes: usize) {
        if bytes > self.bytes {
            let grown = bytes - self.bytes;
            let used = budget.used.fetch_add(grown, Ordering::Relaxed) + grown;
            if used > budget.peak.load(Ordering::Relaxed) {
                budget.peak.fetch_max(used, Ordering::Relaxed);
            }
        } else if bytes < self.bytes {
            budget.used.fetch_sub(self.bytes - bytes, Ordering::Relaxed);
        }
        self.bytes = bytes;
    }
}

/// Charge for messages that wait for a consumer or a replacement.
#[derive(Debug, Default)]
pub(crate) struct KeptCharge {
    memory: Charge,
    stored: u64,
}

impl KeptCharge {
    /// Sets the charge to `bytes` in memory. `stored` is the number of bytes on the disk that cannot be evicted.
    pub(crate) fn keep(&mut self, budget: &Budget, bytes: usize, stored: u64) {
        // Adding a difference that has wrapped subtracts.
        if bytes != self.memory.bytes {
            budget.kept.fetch_add(bytes.wrapping_sub(self.memory.bytes), Ordering::Relaxed);
        }
        if stored != self.stored {
            budget.stored.fetch_add(stored.wrapping_sub(self.stored), Ordering::Relaxed);
        }
        self.memory.set(budget, bytes);
        self.stored = stored;
    }

    /// Returns the bytes in memory that are charged now.
    pub(crate) const fn bytes(&self) -> usize {
        self.memory.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_charge_follows_its_owner_up_and_down() {
        let budget = Budget::new(100);
        let mut a = Charge::default();
        let mut b = Charge::default();
        a.set(&budget, 60);
        b.set(&budget, 50);
        assert!(budget.is_spent());
        assert_eq!(budget.peak(), 110);
        a.set(&budget, 0);
        assert_eq!((budget.used(), budget.is_spent(), budget.peak()), (50, false, 110));
    }

    #[test]
    fn a_disk_can_hold_more_than_32_bits_count() {
        let budget = Budget::new(1000);
        (0..9).for_each(|_| KeptCharge::default().keep(&budget, 0, 1 << 30));
        assert!(budget.lacks_disk_to_keep(9 << 30, 10 << 30));
    }

    /// Regression: messages that can be evicted took part of this share, so 110 messages of 60 kB were refused beside a
    /// full session.
    #[test]
    fn what_is_kept_on_a_disk_leaves_a_fifth_whoever_has_that() {
        let budget = Budget::new(1000);
        let mut queue = KeptCharge::default();
        let mut lacks = |bytes, taken| {
            queue.keep(&budget, bytes, bytes as u64);
            budget.lacks_disk_to_keep(taken, 100)
        };
        assert!(!lacks(80, 80));
        assert!(!lacks(80, 100), "others have the rest, and make room of it");
        assert!(lacks(81, 81));
        assert!(!lacks(300, 80), "small messages take less there than in memory");
    }
}
