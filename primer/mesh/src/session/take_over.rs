//! Take-over of sessions and wills from a lost or draining node.
//!
//! No client waits for a take-over, because a CONNECT moves the session by itself. The successor only keeps the time of
//! clients that do not come back: the successor publishes their wills, and ends their sessions.
//!
//! Nodes with equal views name one successor, so a will is published once. A node cannot tell a dead leader from a
//! partition: each side without the leader takes over, and publishes the wills of clients that may still be connected.
//! The session itself is safe. A take-over is only a revision of the claim, so it loses against a later CONNECT and
//! against a revision by the claim's node, and a leader that still has the connection takes the row back.

use super::{Candidate, View, wire::SessionRow};
use crate::id::NodeId;

/// Session as one node finds it.
#[derive(Debug, Clone, Copy)]
pub struct Situation<'s, L> {
    /// Client identifier.
    pub client_id: &'s str,
    /// Present row.
    pub row: &'s SessionRow,
    /// Session with this identifier at the local node.
    pub local: Option<LocalSession>,
    /// Gives the time from which a silent node counts as lost. For the local node, the same time after its start.
    pub lost_at_ms: L,
}

/// Session at the local node.
#[derive(Debug, Clone, Copy)]
pub struct LocalSession {
    /// True if no connection has the session, or is opening or releasing it.
    pub is_free: bool,
    /// See [`Ownership::absent_ms`](super::ownership::Ownership::absent_ms).
    pub absent_ms: Option<u64>,
}

/// Action for the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TakeOver {
    /// None until the view or the row changes.
    Nothing,
    /// Decide again at this time.
    WaitUntil(u64),
    /// Tell all nodes that the connection has ended, with the last process of this node.
    ReportEnd,
    /// Become the leader of a persistent session.
    Adopt,
    /// Publish the will of a session that has ended with its connection, and then delete the row.
    PublishWill,
}

impl<L: Fn(NodeId) -> u64> Situation<'_, L> {
    /// Returns the action of the node that has `view`.
    #[must_use]
    pub fn decide(&self, now_ms: u64, view: &View) -> TakeOver {
        let row = self.row;
        if row.leader == view.own.0 {
            return self.at_leader(now_ms);
        }
        let leader = view.get(NodeId(row.leader));
        // A draining leader keeps a session until the connection has ended, because it alone knows if the will is due.
        // One that restarts hands over only wills, because a new leader would need other copies.
        let hands_over = |leader: &Candidate| leader.is_draining && (!leader.is_restarting || row.will.is_some());
        let has_let_go = leader.is_none_or(|leader| hands_over(leader) && !row.is_connected);
        if !has_let_go || view.successor(self.client_id) != Some(view.own) {
            return TakeOver::Nothing;
        }
        if leader.is_none()
            && let Some(at_ms) = self.postponed_until(now_ms, view)
        {
            return TakeOver::WaitUntil(at_ms);
        }
        if row.is_persistent { TakeOver::Adopt } else { TakeOver::PublishWill }
    }

    /// Decides about a row that the last process of this node may have left.
    fn at_leader(&self, now_ms: u64) -> TakeOver {
        let row = self.row;
        let lost_at_ms = (self.lost_at_ms)(NodeId(row.leader));
        match self.local {
            Some(local) if row.is_connected && row.is_persistent && local.is_free => TakeOver::ReportEnd,
            // After a quick restart, the client has as much time to return as after the loss of the node.
            None if now_ms < lost_at_ms => TakeOver::WaitUntil(lost_at_ms),
            None if !row.is_persistent => TakeOver::PublishWill,
            _ => TakeOver::Nothing,
        }
    }

    /// Returns the time until which the session stays with a silent leader.
    fn postponed_until(&self, now_ms: u64, view: &View) -> Option<u64> {
        // A node that is not lost yet may only have stalled, and a will cannot be taken back. The leader may still have
        // the client, and a better successor may be publishing the will.
        let responsible = view.silent_successors(self.client_id).chain([NodeId(self.row.leader)]);
        let lost_at_ms = responsible.map(&self.lost_at_ms).fold(0, u64::max);
        if now_ms < lost_at_ms {
            return Some(lost_at_ms);
        }
        // Without a connection and a will nothing is due before the expiry, and a link that flaps moves nothing.
        let is_dormant = !self.row.is_connected && self.row.will.is_none();
        let absent_ms = self.local.and_then(|local| local.absent_ms).unwrap_or(0);
        let ends_at_ms = (now_ms + u64::from(self.row.expiry_s) * 1000).saturating_sub(absent_ms);
        // Whole seconds, so that many sessions share one look.
        (is_dormant && now_ms < ends_at_ms).then(|| ends_at_ms.next_multiple_of(1000))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::Candidate;

    const LOST_AT_MS: u64 = 3_000;

    fn view(own: u64, nodes: &[u64]) -> View {
        let candidate = |node: &u64| Candidate { node: NodeId(*node), ..Candidate::default() };
        View { own: NodeId(own), nodes: nodes.iter().map(candidate).collect(), copies: 2, ..View::default() }
    }

    fn decide(row: &SessionRow, now_ms: u64, view: &View) -> TakeOver {
        let local =
            row.is_persistent.then_some(LocalSession { is_free: true, absent_ms: Some(now_ms.saturating_sub(500)) });
        Situation { client_id: "valve", row, local, lost_at_ms: |_| LOST_AT_MS }.decide(now_ms, view)
    }

    fn with_will() -> SessionRow {
        SessionRow { leader: 1, is_connected: true, will: Some(Vec::new()), ..SessionRow::default() }
    }

    #[test]
    fn one_of_the_survivors_publishes_a_will_once_the_leader_is_lost() {
        let steps = |now_ms| [2, 3, 4].map(|own| decide(&with_will(), now_ms, &view(own, &[2, 3, 4])));
        let actions = |now_ms| steps(now_ms).into_iter().filter(|step| *step != TakeOver::Nothing).collect::<Vec<_>>();
        assert_eq!(actions(LOST_AT_MS - 1), [TakeOver::WaitUntil(LOST_AT_MS)]);
        assert_eq!(actions(LOST_AT_MS), [TakeOver::PublishWill]);
    }

    #[test]
    fn a_dormant_session_stays_with_a_lost_leader_until_its_expiry() {
        let row = SessionRow { leader: 1, is_persistent: true, expiry_s: 60, ..SessionRow::default() };
        assert_eq!(decide(&row, LOST_AT_MS, &view(2, &[2])), TakeOver::WaitUntil(61_000));
        assert_eq!(decide(&row, 61_000, &view(2, &[2])), TakeOver::Adopt);
    }

    #[test]
    fn a_draining_leader_hands_a_session_over_when_its_connection_has_ended() {
        let mut view = view(2, &[1, 2]);
        view.nodes[0].is_draining = true;
        let row = SessionRow { is_persistent: true, ..with_will() };
        assert_eq!(decide(&row, 0, &view), TakeOver::Nothing);
        assert_eq!(decide(&SessionRow { is_connected: false, ..row }, 0, &view), TakeOver::Adopt);
    }

    #[test]
    fn a_restarted_leader_ends_the_connections_of_its_last_process() {
        let view = view(1, &[1, 2]);
        assert_eq!(decide(&with_will(), 0, &view), TakeOver::WaitUntil(LOST_AT_MS));
        assert_eq!(decide(&with_will(), LOST_AT_MS, &view), TakeOver::PublishWill);
        assert_eq!(decide(&SessionRow { is_persistent: true, ..with_will() }, 0, &view), TakeOver::ReportEnd);
    }
}
