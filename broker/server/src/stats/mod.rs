//! The broker's counters, and the state for rate-limiting repeated log lines.

pub(crate) mod counters;
pub(crate) mod denial_log;
pub(crate) mod log_limits;
pub(crate) mod session_drops;
pub(crate) mod traffic;

use self::{
    counters::{BrokerCounters, Gauge},
    denial_log::DenialLog,
    log_limits::RepeatLimiter,
    session_drops::SessionDrops,
};

/// All of a broker's statistics.
#[derive(Default)]
pub(crate) struct BrokerStats {
    pub(crate) counters: BrokerCounters,
    pub(crate) connections: Gauge,
    pub(crate) session_drops: SessionDrops,
    pub(crate) denials: DenialLog,
    /// Connection counts by client ID, for log rate limiting.
    pub(crate) arrivals: RepeatLimiter,
    /// Denied connection counts by address, for log rate limiting.
    pub(crate) rejected_connections: RepeatLimiter,
}
