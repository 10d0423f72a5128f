//! Memory of a session, as charged to the budgets of the node and of the session's party.

use primer::internal::frontend::{Budget, Charge};

use crate::{
    access::Identity,
    session::user_budget::{Membership, Parties},
};

/// Charges of a session. Both budgets are always charged with the same number of bytes.
#[derive(Debug, Default)]
pub(crate) struct MemoryAccount {
    charge: Charge,
    membership: Membership,
}

impl MemoryAccount {
    /// Moves the session to the party of a client.
    pub(crate) fn join(&mut self, parties: &Parties, identity: &Identity) {
        self.membership.join(parties, identity);
    }

    /// Sets the number of bytes that the session uses.
    pub(super) fn set(&mut self, node: &Budget, bytes: usize) {
        self.charge.set(node, bytes);
        self.membership.set(bytes);
    }

    /// Returns the bytes charged to the node's budget for this session.
    pub(crate) const fn charged(&self) -> usize {
        self.charge.bytes()
    }

    /// Returns true if there is no memory for waiting messages: the node's budget is spent, or the session's party
    /// exceeds its share.
    pub(crate) fn is_exhausted(&self, node: &Budget) -> bool {
        node.is_spent() || self.membership.is_greedy(node)
    }

    pub(crate) const fn membership(&self) -> &Membership {
        &self.membership
    }
}
