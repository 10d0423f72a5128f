//! Occupancy of a queue: the amounts that count against its watermarks.

use super::Terms;
use crate::shares::{Shares, TenantId};

/// Messages and bytes of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Occupancy {
    /// Number of messages.
    pub messages: Usage,
    /// Bytes of the messages.
    pub bytes: Usage,
}

/// Amount that counts against one watermark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// Amount of all users.
    pub total: u64,
    /// User with more than four fifths of the watermark.
    pub greedy: TenantId,
    /// Amount of that user beyond these four fifths; 0 if there is no such user.
    pub excess: u64,
}

impl Usage {
    pub(super) fn of(total: u64, shares: &Shares, watermark: u64) -> Self {
        let (greedy, excess) = shares.greedy(watermark).unwrap_or_default();
        Self { total, greedy, excess }
    }

    /// Returns the amount that counts against a tenant: all but the excess of another one.
    fn against(self, tenant: TenantId) -> u64 {
        if tenant == self.greedy { self.total } else { self.total.saturating_sub(self.excess) }
    }
}

impl Occupancy {
    /// Returns true if there is room below the watermarks for `messages` messages of `cost` bytes together.
    pub(super) fn admits(&self, terms: &Terms, tenant: TenantId, messages: usize, cost: usize) -> bool {
        self.messages.against(tenant).saturating_add(messages as u64) <= terms.messages_max as u64
            && self.bytes.against(tenant).saturating_add(cost as u64) <= terms.bytes_max
    }

    pub(super) const fn add(&mut self, cost: usize) {
        self.messages.total = self.messages.total.saturating_add(1);
        self.bytes.total = self.bytes.total.saturating_add(cost as u64);
    }
}
