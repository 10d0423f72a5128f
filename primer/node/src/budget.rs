//! A node's memory budget, to which queues, buffers and stores are charged.
//!
//! The budget only does the accounting. Its users decide what to do when it is exhausted.

use std::sync::{
    Arc,
    atomic::{AtomicU64, AtomicUsize, Ordering},
};

use primer_core::limits::SHARE_FACTOR;

/// Tracks the bytes in use against a limit.
#[derive(Debug)]
pub struct Budget {
    used: AtomicUsize,
    /// The part of `used` taken by messages that are waiting to be consumed or replaced, meaning queued and retained
    /// messages.
    kept: AtomicUsize,
    /// Disk usage of those messages that cannot be evicted, in bytes.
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

    /// Changes the limit. If the budget is then short, its users release memory.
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

    /// Returns the peak number of bytes in use.
    #[must_use]
    pub fn peak(&self) -> usize {
        self.peak.load(Ordering::Relaxed)
    }

    /// Returns the limit in bytes.
    #[must_use]
    pub fn limit(&self) -> usize {
        self.limit.load(Ordering::Relaxed)
    }

    /// Returns how far an owner of `bytes` exceeds its share, which is [`SHARE_FACTOR`] times the free bytes. A single
    /// greedy owner leaves a fifth of the limit free. Several leave less, but there is always some space for the next
    /// owner (after Choudhury and Hahne, Dynamic queue length thresholds for shared-memory packet switches, 1998).
    #[must_use]
    pub fn excess(&self, bytes: usize) -> usize {
        bytes.saturating_sub(self.free().saturating_mul(SHARE_FACTOR))
    }

    /// Returns true if more than four fifths of the limit is in use.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.excess(self.used()) > 0
    }

    /// Returns true if the node should not store any more queued or retained messages. All stored messages together get
    /// a single share.
    #[must_use]
    pub fn lacks_memory_for_messages(&self) -> bool {
        self.is_spent() || self.excess(self.kept.load(Ordering::Relaxed)) > 0
    }

    /// Returns true if the disk has no space for more non-evictable messages. All messages together use `taken` bytes
    /// on disk and may use up to `disk_capacity`. Non-evictable messages may use [`SHARE_FACTOR`] times the bytes left
    /// for all others, whether or not those are in use.
    #[must_use]
    pub fn lacks_disk_for_messages(&self, taken: u64, disk_capacity: u64) -> bool {
        // `stored` is based on in-memory sizes, which are larger than on-disk sizes for small messages.
        let stored = taken.min(self.stored.load(Ordering::Relaxed));
        stored > disk_capacity.saturating_sub(stored).saturating_mul(SHARE_FACTOR as u64)
    }

    /// Returns true if an owner of `own` units of some resource has used up its share, given that `left` more units
    /// fit.
    #[must_use]
    pub const fn is_share_exhausted(own: usize, left: usize) -> bool {
        own > left.saturating_mul(SHARE_FACTOR)
    }

    /// Returns how many more bytes fit before the node [runs out of memory for stored
    /// messages](Self::lacks_memory_for_messages).
    #[must_use]
    pub fn memory_left_for_messages(&self) -> usize {
        self.remaining_share(self.kept())
    }

    /// Returns the bytes on disk that cannot be evicted.
    pub(crate) fn stored(&self) -> u64 {
        self.stored.load(Ordering::Relaxed)
    }

    /// Returns the bytes used by queues and retained messages.
    pub(crate) fn kept(&self) -> usize {
        self.kept.load(Ordering::Relaxed)
    }

    /// Returns how many more bytes an owner of `bytes` can add before exceeding its share.
    #[must_use]
    pub fn remaining_share(&self, bytes: usize) -> usize {
        // Each additional byte also shrinks the share by `SHARE_FACTOR` bytes.
        self.free().saturating_mul(SHARE_FACTOR).saturating_sub(bytes) / (SHARE_FACTOR + 1)
    }

    /// Returns true if a `backlog` must be trimmed to keep its owner, who has `owned` bytes, within its share. This
    /// applies the share rule again within a single share, so the longest backlogs are trimmed first.
    #[must_use]
    pub fn must_trim_backlog(&self, backlog: usize, owned: usize) -> bool {
        backlog / (2 * SHARE_FACTOR) > self.remaining_share(owned).saturating_sub(Self::headroom(owned))
    }

    /// Returns the space that an owner's backlogs must leave for its new sessions, subscriptions and retained messages.
    #[must_use]
    pub const fn headroom(owned: usize) -> usize {
        owned / 16
    }

    /// Returns how many more bytes fit before the node [runs out of disk space for stored
    /// messages](Self::lacks_disk_for_messages).
    #[must_use]
    pub fn disk_left_for_messages(&self, taken: u64, disk_capacity: u64) -> usize {
        let stored = taken.min(self.stored.load(Ordering::Relaxed));
        let share = disk_capacity / (SHARE_FACTOR as u64 + 1) * SHARE_FACTOR as u64;
        usize::try_from(share.saturating_sub(stored)).unwrap_or(usize::MAX)
    }

    /// Returns true if the node should not accept any more data.
    #[must_use]
    pub fn is_spent(&self) -> bool {
        self.used() >= self.limit()
    }
}

/// A guard that charges an amount to a budget until it is dropped.
#[derive(Debug)]
pub struct BudgetGuard {
    budget: Arc<Budget>,
    charge: Charge,
    /// Another deposit that is released along with this one.
    other: Option<Box<Self>>,
}

impl BudgetGuard {
    /// Charges an amount to a budget.
    #[must_use]
    pub fn new(budget: &Arc<Budget>, amount: usize) -> Self {
        let mut charge = Charge::default();
        charge.set(budget, amount);
        Self { budget: Arc::clone(budget), charge, other: None }
    }

    /// Adds a charge against another budget.
    #[must_use]
    pub fn and(self, budget: &Arc<Budget>, amount: usize) -> Self {
        let mut both = Self::new(budget, amount);
        both.other = Some(Box::new(self));
        both
    }
}

impl Drop for BudgetGuard {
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
    /// Returns the bytes currently charged.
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

/// The charge for messages that are waiting to be consumed or replaced.
#[derive(Debug, Default)]
pub(crate) struct MessageCharge {
    memory: Charge,
    stored: u64,
}

impl MessageCharge {
    /// Sets the memory charge to `bytes`. `stored` is the number of bytes on disk that cannot be evicted.
    pub(crate) fn keep(&mut self, budget: &Budget, bytes: usize, stored: u64) {
        // Adding a wrapped difference subtracts it.
        if bytes != self.memory.bytes {
            budget.kept.fetch_add(bytes.wrapping_sub(self.memory.bytes), Ordering::Relaxed);
        }
        if stored != self.stored {
            budget.stored.fetch_add(stored.wrapping_sub(self.stored), Ordering::Relaxed);
        }
        self.memory.set(budget, bytes);
        self.stored = stored;
    }

    /// Returns the bytes of memory currently charged.
    pub(crate) const fn bytes(&self) -> usize {
        self.memory.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn charge_updates_usage_and_peak() {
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
    fn disk_usage_can_exceed_32_bits() {
        let budget = Budget::new(1000);
        (0..9).for_each(|_| MessageCharge::default().keep(&budget, 0, 1 << 30));
        assert!(budget.lacks_disk_for_messages(9 << 30, 10 << 30));
    }

    /// Regression: evictable messages used up part of this share, so 110 messages of 60 kB were rejected alongside a
    /// full session.
    #[test]
    fn non_evictable_messages_may_use_four_fifths_of_disk() {
        let budget = Budget::new(1000);
        let mut queue = MessageCharge::default();
        let mut lacks = |bytes, taken| {
            queue.keep(&budget, bytes, bytes as u64);
            budget.lacks_disk_for_messages(taken, 100)
        };
        assert!(!lacks(80, 80));
        assert!(!lacks(80, 100), "other data uses the rest and can be evicted");
        assert!(lacks(81, 81));
        assert!(!lacks(300, 80), "small messages use less space on disk than in memory");
    }
}
