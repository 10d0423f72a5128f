//! Conversion of deadlines. Stores use [`SteadyTime`], which has no meaning outside the store; dumps use the wall
//! clock.

use primer::internal::storage::{Stamp, StoreState, stamp_of};
use primer_core::time::SteadyTime;

/// Converts the deadlines of one store to the wall clock.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Deadlines(Option<Stamp>);

impl Deadlines {
    /// Reads the clock stamp of a store. A store that was just restored has none: its deadlines are by the wall clock.
    pub(super) fn of(state: &StoreState) -> Self {
        Self(stamp_of(state))
    }

    /// Converts a time of the store to milliseconds since 1970.
    pub(super) fn unix_ms(self, time: SteadyTime) -> u64 {
        self.0.map_or(time.as_ms(), |stamp| stamp.to_wall_ms(time))
    }
}

/// Converts a time of a dump for a new store, whose steady time begins at the wall clock.
pub(super) const fn in_new_store(unix_ms: u64) -> SteadyTime {
    SteadyTime::from_ms(unix_ms)
}
