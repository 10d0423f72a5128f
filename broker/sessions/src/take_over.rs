//! Takeover of sessions and wills from a lost or draining node.
//!
//! No client ever waits for a takeover, because a CONNECT moves the session on its own. The successor only runs the
//! timers for clients that do not come back: it publishes their wills and expires their sessions.
//!
//! Nodes with the same view pick the same successor, so a will is published once. A node cannot distinguish a dead
//! leader from a partition, so every side without the leader takes over and publishes the wills of clients that may
//! still be connected. The session itself is safe. A takeover is only a revision of the claim, so it loses to a later
//! CONNECT and to a revision by the node that made the claim, and a leader that still has the connection reclaims the
//! row.

use primer_mesh::{copies::placement::Candidate, id::NodeId};

use super::{ClusterView, wire::SessionRow};

/// A session as seen by one node.
#[derive(Debug, Clone, Copy)]
pub struct TakeoverContext<'s, L> {
    /// Client identifier.
    pub client_id: &'s str,
    /// The session's current row.
    pub row: &'s SessionRow,
    /// The local session with this client identifier, if any.
    pub local: Option<LocalSession>,
    /// Returns the time at which a silent node is considered lost. For the local node, this is the same interval after
    /// its start.
    pub lost_at_ms: L,
}

/// A session on the local node.
#[derive(Debug, Clone, Copy)]
pub struct LocalSession {
    /// True if no connection is using, opening or releasing the session.
    pub is_free: bool,
    /// See [`Ownership::absent_ms`](super::ownership::Ownership::absent_ms).
    pub absent_ms: Option<u64>,
}

/// The action that the host should take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TakeoverAction {
    /// Do nothing until the view or the row changes.
    Nothing,
    /// Decide again at this time.
    WaitUntil(u64),
    /// Notify all nodes that the connection ended together with this node's previous process.
    ReportEnd,
    /// Become the leader of a persistent session.
    Adopt,
    /// Publish the will of a session that ended with its connection, and then delete the row.
    PublishWill,
}

impl<L: Fn(NodeId) -> u64> TakeoverContext<'_, L> {
    /// Returns the action for the node whose view is `view`.
    #[must_use]
    pub fn decide(&self, now_ms: u64, view: &ClusterView) -> TakeoverAction {
        let row = self.row;
        if row.leader == view.own.0 {
            return self.decide_as_leader(now_ms);
        }
        let leader = view.get(NodeId(row.leader));
        // A draining leader keeps a session until its connection closes, because only it knows whether the will is due.
        // A restarting leader only hands over wills, because a new leader would need different copies.
        let hands_over = |leader: &Candidate| leader.is_draining && (!leader.is_restarting || row.will.is_some());
        let is_released = leader.is_none_or(|leader| hands_over(leader) && !row.is_connected);
        if !is_released || view.successor(self.client_id) != Some(view.own) {
            return TakeoverAction::Nothing;
        }
        if leader.is_none()
            && let Some(at_ms) = self.postponed_until(now_ms, view)
        {
            return TakeoverAction::WaitUntil(at_ms);
        }
        if row.is_persistent { TakeoverAction::Adopt } else { TakeoverAction::PublishWill }
    }

    /// Decides what to do with a row that this node's previous process may have left behind.
    fn decide_as_leader(&self, now_ms: u64) -> TakeoverAction {
        let row = self.row;
        let lost_at_ms = (self.lost_at_ms)(NodeId(row.leader));
        match self.local {
            Some(local) if row.is_connected && row.is_persistent && local.is_free => TakeoverAction::ReportEnd,
            // After a quick restart, the client gets as much time to reconnect as it would after the node was lost.
            None if now_ms < lost_at_ms => TakeoverAction::WaitUntil(lost_at_ms),
            None if !row.is_persistent => TakeoverAction::PublishWill,
            _ => TakeoverAction::Nothing,
        }
    }

    /// Returns the time until which the session stays with a silent leader.
    fn postponed_until(&self, now_ms: u64, view: &ClusterView) -> Option<u64> {
        // A node that is not lost yet may merely have stalled, and a will cannot be retracted. The leader may still
        // have the client, and a better successor may be publishing the will.
        let responsible = view.silent_successors(self.client_id).chain([NodeId(self.row.leader)]);
        let lost_at_ms = responsible.map(&self.lost_at_ms).fold(0, u64::max);
        if now_ms < lost_at_ms {
            return Some(lost_at_ms);
        }
        // With no connection and no will, nothing is due before the session expires, so a flapping link moves nothing.
        let is_dormant = !self.row.is_connected && self.row.will.is_none();
        let absent_ms = self.local.and_then(|local| local.absent_ms).unwrap_or(0);
        let ends_at_ms = (now_ms + u64::from(self.row.expiry_s) * 1000).saturating_sub(absent_ms);
        // Round up to whole seconds, so that many sessions share one sweep.
        (is_dormant && now_ms < ends_at_ms).then(|| ends_at_ms.next_multiple_of(1000))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primer_mesh::copies::placement::Candidate;

    const LOST_AT_MS: u64 = 3_000;

    fn view(own: u64, nodes: &[u64]) -> ClusterView {
        let candidate = |node: &u64| Candidate { node: NodeId(*node), ..Candidate::default() };
        ClusterView {
            own: NodeId(own),
            nodes: nodes.iter().map(candidate).collect(),
            copies: 2,
            ..ClusterView::default()
        }
    }

    fn decide(row: &SessionRow, now_ms: u64, view: &ClusterView) -> TakeoverAction {
        let local =
            row.is_persistent.then_some(LocalSession { is_free: true, absent_ms: Some(now_ms.saturating_sub(500)) });
        TakeoverContext { client_id: "valve", row, local, lost_at_ms: |_| LOST_AT_MS }.decide(now_ms, view)
    }

    fn with_will() -> SessionRow {
        SessionRow { leader: 1, is_connected: true, will: Some(Vec::new()), ..SessionRow::default() }
    }

    #[test]
    fn one_survivor_publishes_will_after_leader_is_lost() {
        let steps = |now_ms| [2, 3, 4].map(|own| decide(&with_will(), now_ms, &view(own, &[2, 3, 4])));
        let actions =
            |now_ms| steps(now_ms).into_iter().filter(|step| *step != TakeoverAction::Nothing).collect::<Vec<_>>();
        assert_eq!(actions(LOST_AT_MS - 1), [TakeoverAction::WaitUntil(LOST_AT_MS)]);
        assert_eq!(actions(LOST_AT_MS), [TakeoverAction::PublishWill]);
    }

    #[test]
    fn dormant_session_stays_with_lost_leader_until_expiry() {
        let row = SessionRow { leader: 1, is_persistent: true, expiry_s: 60, ..SessionRow::default() };
        assert_eq!(decide(&row, LOST_AT_MS, &view(2, &[2])), TakeoverAction::WaitUntil(61_000));
        assert_eq!(decide(&row, 61_000, &view(2, &[2])), TakeoverAction::Adopt);
    }

    #[test]
    fn draining_leader_hands_over_session_after_disconnect() {
        let mut view = view(2, &[1, 2]);
        view.nodes[0].is_draining = true;
        let row = SessionRow { is_persistent: true, ..with_will() };
        assert_eq!(decide(&row, 0, &view), TakeoverAction::Nothing);
        assert_eq!(decide(&SessionRow { is_connected: false, ..row }, 0, &view), TakeoverAction::Adopt);
    }

    #[test]
    fn restarted_leader_ends_connections_from_previous_process() {
        let view = view(1, &[1, 2]);
        assert_eq!(decide(&with_will(), 0, &view), TakeoverAction::WaitUntil(LOST_AT_MS));
        assert_eq!(decide(&with_will(), LOST_AT_MS, &view), TakeoverAction::PublishWill);
        assert_eq!(decide(&SessionRow { is_persistent: true, ..with_will() }, 0, &view), TakeoverAction::ReportEnd);
    }
}
