//! Deadline conversion. Stores use [`SteadyTime`], which is meaningless outside the store; dumps use wall-clock time.

use primer::{
    frontend::storage::StoreState,
    offline::{ClockStamp, stamp_of},
};
use primer_core::time::SteadyTime;

/// Converts one store's deadlines to wall-clock time.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct DeadlineConverter(Option<ClockStamp>);

impl DeadlineConverter {
    /// Reads the store's clock stamp. A newly restored store has none, because its deadlines are in wall-clock time.
    pub(super) fn of(state: &StoreState) -> Self {
        Self(stamp_of(state))
    }

    /// Converts a store time to milliseconds since the Unix epoch.
    pub(super) fn unix_ms(self, time: SteadyTime) -> u64 {
        self.0.map_or(time.as_ms(), |stamp| stamp.to_wall_ms(time))
    }
}

/// Converts a dump timestamp for use in a new store, whose steady time starts at the wall-clock time.
pub(super) const fn to_new_store_time(unix_ms: u64) -> SteadyTime {
    SteadyTime::from_ms(unix_ms)
}
