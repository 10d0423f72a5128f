//! A session's memory use, charged against the node's and the tenant's budgets.

use primer::frontend::memory::{Budget, Charge};

use super::filters::FilterSet;
use crate::{
    access::Identity,
    session::user_budget::{TenantAccount, Tenants},
};

/// A session's memory charges. Both budgets are always charged the same amount.
#[derive(Debug, Default)]
pub(crate) struct MemoryAccount {
    charge: Charge,
    account: TenantAccount,
}

impl MemoryAccount {
    /// Moves the session to a client's tenant.
    pub(crate) fn join(&mut self, tenants: &Tenants, identity: &Identity, filters: &FilterSet) {
        self.account.join(tenants, identity, filters.iter());
    }

    /// Sets the number of bytes that the session uses.
    pub(crate) fn set(&mut self, node: &Budget, bytes: usize) {
        self.charge.set(node, bytes);
        self.account.set(bytes);
    }

    /// Returns the bytes charged to the node's budget for this session.
    pub(crate) const fn charged(&self) -> usize {
        self.charge.bytes()
    }

    /// Returns true if there is no memory for queued messages, because the node's budget is exhausted or the session's
    /// tenant is over its share.
    pub(crate) fn is_exhausted(&self, node: &Budget) -> bool {
        node.is_spent() || self.account.is_greedy(node)
    }

    pub(crate) const fn account(&self) -> &TenantAccount {
        &self.account
    }
}
