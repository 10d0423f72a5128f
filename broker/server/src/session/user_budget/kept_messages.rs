//! Shares of users in the room for retained and delayed messages, which outlive the sessions that have published them.
//!
//! A user may have four times the room that is left, as with the memory of sessions. Each node counts what was
//! published at it since its start. A user can therefore still use up the room: with a share at each node, or with
//! sessions that take the memory around it. Users who keep little then go on in a reserve.

use std::sync::Arc;

use primer::internal::frontend::{Budget, Deposit};
use primer_core::commit::Refused;

use super::{Tenant, Tenants};
use crate::{
    access::Identity,
    limits::RESERVE_PART,
    session::hub::{Hub, Plane},
};

/// Bytes charged for a delayed message beside its own.
const DELAYED_BYTES: usize = 256;

/// Account of a user for the messages that the node keeps.
#[derive(Debug)]
pub(crate) struct KeptAccount(Arc<Tenant>);

/// Memory in which a user keeps a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pool {
    /// The user's share of the room for all kept messages.
    Share,
    /// The free memory beyond that room, of which all users together get a half.
    Reserve,
}

impl KeptAccount {
    /// Returns the account of a publisher; `None` without a proven user, whose rights nobody can narrow.
    pub(crate) fn of(tenants: &Tenants, by: Option<&Identity>) -> Option<Self> {
        by.filter(|by| by.proven().is_some() && !by.is_operator).map(|by| Self(tenants.of(by)))
    }

    /// Returns the pool in which the user may keep so many bytes more.
    ///
    /// # Errors
    /// The user has its share of the memory or of the disk.
    pub(crate) fn find_pool(&self, plane: &Plane, tenants: &Tenants, bytes: usize) -> Result<Pool, Refused> {
        let budget = &plane.budget;
        let own = self.0.kept.used();
        let is_within_share = !budget.lacks_room_to_keep() && !Budget::has_share(own, budget.room_to_keep());
        let keeps_little = own + bytes <= budget.limit() / RESERVE_PART;
        let has_reserve = keeps_little && tenants.reserve.used() + bytes < budget.free();
        if !is_within_share && !has_reserve {
            return Err(Refused::MemoryFull);
        }
        let disk = plane.storage().map(|storage| storage.store().taken_of_room());
        if disk.is_some_and(|(taken, room)| Budget::has_share(own, budget.disk_to_keep(taken, room))) {
            return Err(Refused::DiskFull);
        }
        Ok(if is_within_share { Pool::Share } else { Pool::Reserve })
    }

    /// Returns the pool for a delayed message of so many bytes.
    ///
    /// # Errors
    /// The user has its share of the memory, of the disk, or of the number of delayed messages.
    pub(crate) fn find_pool_to_delay(&self, hub: &Hub, bytes: usize) -> Result<Pool, Refused> {
        hub.tenants.delayed.release(hub.plane.clock.now_ms());
        let left = hub.settings.options().node.delayed_max.saturating_sub(hub.delayed());
        if Budget::has_share(self.0.delayed.used(), left) {
            return Err(Refused::StoreFull);
        }
        self.find_pool(&hub.plane, &hub.tenants, DELAYED_BYTES + bytes)
    }

    /// Charges the bytes of a retained message to the user.
    pub(crate) fn deposit(&self, tenants: &Tenants, pool: Pool, bytes: usize) -> Deposit {
        let own = Deposit::new(&self.0.kept, bytes);
        match pool {
            Pool::Share => own,
            Pool::Reserve => own.and(&tenants.reserve, bytes),
        }
    }

    /// Charges a delayed message to the user until it is due.
    pub(crate) fn add_delayed(&self, tenants: &Tenants, pool: Pool, due_ms: u64, bytes: usize) {
        let deposit = self.deposit(tenants, pool, DELAYED_BYTES + bytes).and(&self.0.delayed, 1);
        tenants.delayed.0.lock().entry(due_ms.next_multiple_of(1_000)).or_default().push(deposit);
    }
}
