//! The times that nodes tell each other: the cluster time, and their wall clocks (docs/decisions/0057).
//!
//! The *cluster time* orders writes, and the [`Feed`](crate::feed::Feed) keeps it. A wall clock orders nothing. It
//! gives records the time that people read, and it counts only while most members have the same time.

use super::{Mesh, Presence, host_key};
use crate::{
    feed::RowValue,
    frame::Times,
    id::{NodeId, Stamp},
    limits::{AGREEMENT_MS, WHOLE_MS},
    wall_clock::{WallClock, WallTime},
};

impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Handles a reading of the local wall clock. The driver calls this before each tick.
    pub fn handle_wall_clock(&mut self, now_ms: u64, wall_ms: u64) {
        self.wall_clock = WallClock::new(now_ms, wall_ms);
        let members = 1 + self.peers.len();
        let has_majority = |clock: &WallClock| {
            let votes = self.wall_clocks().filter(|other| other.skew(*clock).is_none()).count();
            // A node that is about to meet its cluster must not remember its own vote as an agreement.
            votes > 1 && 2 * votes > members
        };
        let majority = self.wall_clocks().find(has_majority);
        // Readings are up to a few seconds old. Two clocks that are wrong one after the other look like a majority.
        let has_jumped = majority.zip(self.agreed_wall_clock).is_some_and(|(new, old)| new.skew(old).is_some());
        self.jumped_since_ms = has_jumped.then(|| self.jumped_since_ms.unwrap_or(now_ms));
        if self.jumped_since_ms.is_none_or(|since_ms| now_ms >= since_ms + AGREEMENT_MS) {
            self.agreed_wall_clock = majority.or(self.agreed_wall_clock);
        }
    }

    /// Returns the time of day. Without an agreement, the guess is the wall clock that is closest to `expected_ms`, the
    /// time that the node would have if no clock had ever jumped.
    #[must_use]
    pub fn wall_time(&self, now_ms: u64, expected_ms: u64) -> WallTime {
        if self.peers.is_empty() {
            return WallTime::Agreed(self.wall_clock.at(now_ms));
        }
        if let Some(agreed) = self.agreed_wall_clock {
            return WallTime::Agreed(agreed.at(now_ms));
        }
        let times = self.wall_clocks().map(|clock| clock.at(now_ms));
        WallTime::InDoubt(times.min_by_key(|wall_ms| wall_ms.abs_diff(expected_ms)).unwrap_or(expected_ms))
    }

    /// Returns the cluster time, in milliseconds.
    #[must_use]
    pub const fn time_ms(&self, now_ms: u64) -> u64 {
        self.feed.time_ms(now_ms)
    }

    /// Moves the cluster time forward, unless another node has told its own since the start. A node that has started
    /// alone learns that way how long it was off.
    pub fn advance_alone(&mut self, now_ms: u64, time_ms: u64) {
        if !self.has_heard_time {
            self.feed.advance_alone(now_ms, time_ms);
        }
    }

    /// Returns the stamp for a new value of the host that was due at `time_ms`, before the start. Returns `None` once
    /// the rows of other nodes have arrived, which may have later values.
    #[must_use]
    pub fn past_stamp(&self, now_ms: u64, key: &[u8], time_ms: u64) -> Option<Stamp> {
        let may_lack_rows = !self.has_heard_time || !self.has_merged && self.has_backlog();
        may_lack_rows.then(|| self.feed.past_stamp(now_ms, &host_key(key), time_ms))
    }

    /// Returns true if all members have answered without a break for [`WHOLE_MS`], and so have all older rows.
    #[must_use]
    pub fn is_whole(&self, now_ms: u64) -> bool {
        let has_lasted = |since_ms: u64| now_ms >= since_ms + WHOLE_MS;
        self.peers.values().all(|peer| peer.incarnation.has_told && peer.steady_since_ms.is_some_and(has_lasted))
    }

    pub(super) fn times(&self, now_ms: u64) -> Times {
        Times { cluster_ms: self.feed.time_ms(now_ms), wall_ms: self.wall_clock.at(now_ms).max(1) }
    }

    pub(super) fn on_times(&mut self, now_ms: u64, from: NodeId, times: Times) {
        let Some(peer) = self.peers.get_mut(&from).filter(|_| times != Times::default()) else { return };
        peer.incarnation.wall_clock = Some(WallClock::new(now_ms, times.wall_ms));
        peer.incarnation.told_cluster_ms = times.cluster_ms;
        if std::mem::replace(&mut self.has_heard_time, true) {
            return self.feed.advance(now_ms, times.cluster_ms);
        }
        self.feed.learn_time(now_ms, times.cluster_ms).iter().for_each(|row| self.tell_host(row));
    }

    /// Returns the local wall clock, and then those of the nodes that are not lost.
    fn wall_clocks(&self) -> impl Iterator<Item = WallClock> {
        let present = self.peers.values().filter(|peer| peer.presence != Presence::Lost);
        std::iter::once(self.wall_clock).chain(present.filter_map(|peer| peer.incarnation.wall_clock))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{feed::Known, frame::Frame, id::Origin, mesh::ConnectionId};

    const TODAY_MS: u64 = 1_790_000_000_000;
    const NEXT_YEAR_MS: u64 = 1_822_000_000_000;

    fn node_with(wall_ms: u64) -> Mesh<&'static str, ()> {
        let mut mesh = Mesh::new(0, Origin { node: NodeId(1), term: 1 }, "own", 0);
        mesh.handle_wall_clock(0, wall_ms);
        mesh
    }

    fn meet(mesh: &mut Mesh<&'static str, ()>, node: u64, times: Times) {
        let origin = Origin { node: NodeId(node), term: 1 };
        let hello = Frame::Hello { origin, known: Known::default(), is_answer: true, times };
        mesh.handle_opened(0, ConnectionId(node), true, None);
        mesh.handle_frame(0, ConnectionId(node), hello);
    }

    #[test]
    fn a_node_that_joins_with_a_wrong_clock_is_in_doubt_until_a_majority_outvotes_it() {
        let right = Times { cluster_ms: TODAY_MS, wall_ms: TODAY_MS };
        let mut mesh = node_with(NEXT_YEAR_MS);
        meet(&mut mesh, 2, right);
        mesh.handle_wall_clock(0, NEXT_YEAR_MS);
        assert_eq!(mesh.wall_time(0, TODAY_MS), WallTime::InDoubt(TODAY_MS));
        meet(&mut mesh, 3, right);
        mesh.handle_wall_clock(0, NEXT_YEAR_MS);
        assert_eq!(mesh.wall_time(7, NEXT_YEAR_MS), WallTime::Agreed(TODAY_MS + 7));
    }

    #[test]
    fn the_cluster_time_follows_a_peer_unless_its_time_is_absurd() {
        let mut mesh = node_with(TODAY_MS);
        meet(&mut mesh, 2, Times { cluster_ms: TODAY_MS, wall_ms: 5 });
        meet(&mut mesh, 3, Times { cluster_ms: u64::MAX, wall_ms: u64::MAX });
        assert_eq!(mesh.time_ms(7), TODAY_MS + 7);
    }
}
