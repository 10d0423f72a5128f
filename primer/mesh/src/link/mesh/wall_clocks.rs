//! Wall-clock agreement among the members (docs/design/cluster.md#time).
//!
//! Wall clocks are never used for ordering. They provide human-readable timestamps for records, and are only trusted
//! while a majority of members agree on the time.

use primer_core::time::SteadyTime;

use super::{links::Links, peer::PeerLiveness};
use crate::{
    limits::AGREEMENT_MS,
    wall_clock::{WallClock, WallTime},
};

/// The local wall clock and the majority's wall clock.
#[derive(Debug)]
pub(super) struct WallClocks {
    own: WallClock,
    /// The wall clock that a majority of members last agreed on.
    agreed: Option<WallClock>,
    /// When the majority's wall clock started to differ from the agreed one.
    jumped_since_ms: Option<u64>,
}

impl WallClocks {
    pub(super) fn new(now_ms: u64) -> Self {
        Self { own: WallClock::new(now_ms, now_ms), agreed: None, jumped_since_ms: None }
    }

    /// Handles a reading of the local wall clock.
    pub(super) fn handle_reading<V, C: Clone>(&mut self, links: &Links<V, C>, now_ms: u64, wall_ms: u64) {
        self.own = WallClock::new(now_ms, wall_ms);
        let members = 1 + links.peers.len();
        let has_majority = |clock: &WallClock| {
            let votes = self.all(links).filter(|other| other.skew(*clock).is_none()).count();
            // A node that has not met its cluster yet must not mistake its own vote for an agreement.
            votes > 1 && 2 * votes > members
        };
        let majority = self.all(links).find(has_majority);
        // Readings can be a few seconds old, so two clocks that are wrong one after the other can look like a majority.
        let has_jumped = majority.zip(self.agreed).is_some_and(|(new, old)| new.skew(old).is_some());
        self.jumped_since_ms = has_jumped.then(|| self.jumped_since_ms.unwrap_or(now_ms));
        if self.jumped_since_ms.is_none_or(|since_ms| now_ms >= since_ms + AGREEMENT_MS) {
            self.agreed = majority.or(self.agreed);
        }
    }

    pub(super) const fn own(&self) -> WallClock {
        self.own
    }

    /// See [`Mesh::wall_time`](super::Mesh::wall_time).
    pub(super) fn time<V, C: Clone>(&self, links: &Links<V, C>, now_ms: u64, expected: SteadyTime) -> WallTime {
        if links.peers.is_empty() {
            return WallTime::Agreed(self.own.at(now_ms));
        }
        if let Some(agreed) = self.agreed {
            return WallTime::Agreed(agreed.at(now_ms));
        }
        // Steady time starts from a wall-clock reading but ignores later clock jumps.
        let expected_ms = expected.as_ms();
        let times = self.all(links).map(|clock| clock.at(now_ms));
        WallTime::InDoubt(times.min_by_key(|wall_ms| wall_ms.abs_diff(expected_ms)).unwrap_or(expected_ms))
    }

    /// Returns the local wall clock, followed by those of all peers that are not lost.
    fn all<V, C: Clone>(&self, links: &Links<V, C>) -> impl Iterator<Item = WallClock> {
        let present = links.peers.values().filter(|peer| peer.liveness != PeerLiveness::Lost);
        std::iter::once(self.own).chain(present.filter_map(|peer| peer.term_state.wall_clock))
    }
}
