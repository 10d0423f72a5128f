//! Shares of users in the room for retained and delayed messages, which outlive the sessions that have published them.
//!
//! A user may have four times the room that is left, as with the memory of sessions. Each node counts what was
//! published at it since its start.

use std::sync::Arc;

use primer::face::{Budget, Deposit};
use primer_core::commit::Refused;

use super::Party;
use crate::{access::Identity, hub::Hub};

/// Bytes charged for a delayed message beside its own.
const DELAYED_BYTES: usize = 256;

/// Account of a user for the messages that the node keeps.
#[derive(Debug)]
pub(crate) struct Keeper(Arc<Party>);

impl Keeper {
    /// Returns the account of a publisher; `None` without a proven user, whose rights nobody can narrow.
    pub(crate) fn of(hub: &Hub, by: Option<&Identity>) -> Option<Self> {
        by.filter(|by| by.proven().is_some() && !by.is_operator).map(|by| Self(hub.parties.of(by)))
    }

    /// Checks that the user may add to the kept messages.
    ///
    /// # Errors
    /// The user has its share of the memory or of the disk.
    pub(crate) fn check_share(&self, hub: &Hub) -> Result<(), Refused> {
        let budget = &hub.plane.budget;
        let has_share = |left| Budget::has_share(self.0.kept.used(), left);
        let disk = hub.plane.journal().map(|journal| journal.store().taken_of_room());
        if has_share(budget.room_to_keep()) {
            Err(Refused::MemoryFull)
        } else if disk.is_some_and(|(taken, room)| has_share(budget.disk_to_keep(taken, room))) {
            Err(Refused::DiskFull)
        } else {
            Ok(())
        }
    }

    /// Checks that the user may add a delayed message.
    ///
    /// # Errors
    /// The user has its share of the memory, of the disk, or of the number of delayed messages.
    pub(crate) fn check_delayed(&self, hub: &Hub) -> Result<(), Refused> {
        hub.parties.delayed.release(hub.plane.clock.now_ms());
        let left = hub.options.node.delayed_max.saturating_sub(hub.delayed());
        if Budget::has_share(self.0.delayed.used(), left) { Err(Refused::StoreFull) } else { self.check_share(hub) }
    }

    /// Charges the bytes of a retained message to the user.
    pub(crate) fn deposit(&self, bytes: usize) -> Deposit {
        Deposit::new(&self.0.kept, bytes)
    }

    /// Charges a delayed message to the user until it is due.
    pub(crate) fn add_delayed(&self, hub: &Hub, due_ms: u64, bytes: usize) {
        let deposits = [self.deposit(DELAYED_BYTES + bytes), Deposit::new(&self.0.delayed, 1)];
        hub.parties.delayed.0.lock().entry(due_ms.next_multiple_of(1_000)).or_default().push(deposits);
    }
}
