//! Memory of a session, as charged to the budgets of the node and of the session's tenant.

use primer::internal::frontend::{Budget, Charge};

use super::filters::Filters;
use crate::{
    access::Identity,
    session::user_budget::{TenantAccount, Tenants},
};

/// Charges of a session. Both budgets are always charged with the same number of bytes.
#[derive(Debug, Default)]
pub(crate) struct MemoryAccount {
    charge: Charge,
    account: TenantAccount,
}

impl MemoryAccount {
    /// Moves the session to the tenant of a client.
    pub(crate) fn join(&mut self, tenants: &Tenants, identity: &Identity, filters: &Filters) {
        self.account.join(tenants, identity, filters.iter());
    }

    /// Sets the number of bytes that the session uses.
    pub(super) fn set(&mut self, node: &Budget, bytes: usize) {
        self.charge.set(node, bytes);
        self.account.set(bytes);
    }

    /// Returns the bytes charged to the node's budget for this session.
    pub(crate) const fn charged(&self) -> usize {
        self.charge.bytes()
    }

    /// Returns true if there is no memory for waiting messages: the node's budget is spent, or the session's tenant
    /// exceeds its share.
    pub(crate) fn is_exhausted(&self, node: &Budget) -> bool {
        node.is_spent() || self.account.is_greedy(node)
    }

    pub(crate) const fn account(&self) -> &TenantAccount {
        &self.account
    }
}
