//! Counters of a broker, and the counts that limit repeated lines in its log.

use crate::sys::{
    counters::{Counters, Gauge},
    denials::Denials,
    repeats::Repeats,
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
