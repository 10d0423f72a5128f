//! Per-user shares of the space for retained and delayed messages, which outlive the sessions that published them.
//!
//! As with session memory, a user may use up to four times the remaining space. Each node only counts what was
//! published to it since it started. A user can therefore still exhaust the space, either with a share on each node or
//! with sessions that take up the surrounding memory. Users who store little can then continue in a reserve.

use std::sync::Arc;

use primer::frontend::memory::{Budget, BudgetGuard};
use primer_core::commit::Refused;

use super::{
    hub::{Hub, Plane},
    user_budget::{Tenant, Tenants},
};
use crate::{access::Identity, limits::RESERVE_PART};

/// Per-message overhead charged for a delayed message, in bytes.
const DELAYED_BYTES: usize = 256;

/// A user's account for retained and delayed messages.
#[derive(Debug)]
pub(crate) struct KeptAccount(Arc<Tenant>);

/// The memory pool that a user's message is charged to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeptPool {
    /// The user's share of the space for all kept messages.
    Share,
    /// The free memory beyond that space, half of which is available to all users combined.
    Reserve,
}

impl KeptAccount {
    /// Returns a publisher's account, or `None` if there is no authenticated user, since nobody can restrict such a
    /// client's permissions.
    pub(crate) fn of(tenants: &Tenants, by: Option<&Identity>) -> Option<Self> {
        by.filter(|by| by.proven().is_some() && !by.is_operator).map(|by| Self(tenants.of(by)))
    }

    /// Returns the pool in which the user may store `bytes` more.
    ///
    /// # Errors
    /// Fails if the user has used up their share of memory or disk space.
    pub(crate) fn find_pool(&self, plane: &Plane, tenants: &Tenants, bytes: usize) -> Result<KeptPool, Refused> {
        let budget = &plane.budget;
        let own = self.0.kept.used();
        let is_within_share =
            !budget.lacks_memory_for_messages() && !Budget::is_share_exhausted(own, budget.memory_left_for_messages());
        let uses_little = own + bytes <= budget.limit() / RESERVE_PART;
        let has_reserve = uses_little && tenants.reserve.used() + bytes < budget.free();
        if !is_within_share && !has_reserve {
            return Err(Refused::MemoryFull);
        }
        let disk = plane.storage().map(|storage| storage.store().space_usage());
        if disk.is_some_and(|(taken, disk_capacity)| {
            Budget::is_share_exhausted(own, budget.disk_left_for_messages(taken, disk_capacity))
        }) {
            return Err(Refused::DiskFull);
        }
        Ok(if is_within_share { KeptPool::Share } else { KeptPool::Reserve })
    }

    /// Returns the pool for a delayed message of `bytes`.
    ///
    /// # Errors
    /// Fails if the user has used up their share of memory, disk space or delayed messages.
    pub(crate) fn find_pool_to_delay(&self, hub: &Hub, bytes: usize) -> Result<KeptPool, Refused> {
        hub.tenants.delayed.release(hub.plane.clock.now_ms());
        let left = hub.settings.options().node.delayed_max.saturating_sub(hub.delayed());
        if Budget::is_share_exhausted(self.0.delayed.used(), left) {
            return Err(Refused::StoreFull);
        }
        self.find_pool(&hub.plane, &hub.tenants, DELAYED_BYTES + bytes)
    }

    /// Charges a retained message's bytes to the user.
    pub(crate) fn deposit(&self, tenants: &Tenants, pool: KeptPool, bytes: usize) -> BudgetGuard {
        let own = BudgetGuard::new(&self.0.kept, bytes);
        match pool {
            KeptPool::Share => own,
            KeptPool::Reserve => own.and(&tenants.reserve, bytes),
        }
    }

    /// Charges a delayed message to the user until it is due.
    pub(crate) fn add_delayed(&self, tenants: &Tenants, pool: KeptPool, due_ms: u64, bytes: usize) {
        let deposit = self.deposit(tenants, pool, DELAYED_BYTES + bytes).and(&self.0.delayed, 1);
        tenants.delayed.0.lock().entry(due_ms.next_multiple_of(1_000)).or_default().push(deposit);
    }
}
