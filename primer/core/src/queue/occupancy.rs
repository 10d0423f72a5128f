//! Queue occupancy: the usage that counts against the watermarks.

use super::QueueTerms;
use crate::shares::{Shares, TenantId};

/// A queue's usage in messages and bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Occupancy {
    /// Number of messages.
    pub messages: WatermarkUsage,
    /// Total size of the messages in bytes.
    pub bytes: WatermarkUsage,
}

/// The usage that counts against one watermark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WatermarkUsage {
    /// Total across all users.
    pub total: u64,
    /// The user who holds more than four fifths of the watermark.
    pub greedy: TenantId,
    /// How far that user exceeds four fifths; 0 if there is no such user.
    pub excess: u64,
}

impl WatermarkUsage {
    pub(super) fn of(total: u64, shares: &Shares, watermark: u64) -> Self {
        let (greedy, excess) = shares.greedy(watermark).unwrap_or_default();
        Self { total, greedy, excess }
    }

    /// Returns the usage that counts against a tenant: the total, minus any other tenant's excess.
    fn against(self, tenant: TenantId) -> u64 {
        if tenant == self.greedy { self.total } else { self.total.saturating_sub(self.excess) }
    }
}

impl Occupancy {
    /// Returns true if `messages` messages totaling `cost` bytes fit within the watermarks.
    pub(super) fn admits(&self, terms: &QueueTerms, tenant: TenantId, messages: usize, cost: usize) -> bool {
        self.messages.against(tenant).saturating_add(messages as u64) <= terms.messages_max as u64
            && self.bytes.against(tenant).saturating_add(cost as u64) <= terms.bytes_max
    }

    pub(super) const fn add(&mut self, cost: usize) {
        self.messages.total = self.messages.total.saturating_add(1);
        self.bytes.total = self.bytes.total.saturating_add(cost as u64);
    }
}
