//! Counters of a broker, and the counts that limit repeated lines in its log.

pub(crate) mod counters;
pub(crate) mod denial_log;
pub(crate) mod log_limits;
pub(crate) mod session_drops;
pub(crate) mod traffic;

use self::{
    counters::{Counters, Gauge},
    denial_log::Denials,
    log_limits::Repeats,
    session_drops::SessionDrops,
};

/// Everything that a broker counts.
#[derive(Default)]
pub(crate) struct Stats {
    pub(crate) counters: Counters,
    pub(crate) connections: Gauge,
    pub(crate) session_drops: SessionDrops,
    pub(crate) denials: Denials,
    /// Connections by client identifier, for the log.
    pub(crate) arrivals: Repeats,
    /// Connections that were denied, by address, for the log.
    pub(crate) turned_away: Repeats,
}
