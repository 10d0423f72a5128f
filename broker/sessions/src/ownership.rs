//! Session ownership: which node is a session's leader, and which of two connections survives.
//!
//! The session's row is the cluster-wide source of truth, and its stamp is a [claim]. The functions here compare the
//! row with one node's local state and determine what that node must do. The host reads the current row for every call,
//! so late and repeated calls are harmless.

#[cfg(test)]
mod tests;

use std::cmp::Ordering;

use primer_core::time::ClusterTime;
use primer_mesh::id::{NodeId, Stamp};

use super::{ClusterView, claim, wire::SessionRow};

/// What one node knows about a persistent session's leader and connection.
#[derive(Debug, Clone)]
pub struct Ownership {
    own: NodeId,
    leader: NodeId,
    /// Stamp and leader of the last row that was applied.
    applied: Option<(Stamp, NodeId)>,
    /// When the last connection to any node ended. Negative if that was before this node started, and `None` while
    /// connected.
    gone_at_ms: Option<i64>,
    /// True if this process served the last connection and no other node has taken over since.
    is_first_hand: bool,
    /// See [`SessionRow::is_presumed`].
    is_presumed: bool,
    moving: Option<MoveStage>,
}

/// The current stage of moving a session to the local node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MoveStage {
    /// The former leader is closing its connection.
    Claiming,
    /// The other nodes are reporting which messages are done.
    Asking,
}

/// The effect of a row on a session that has no local connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowEffect {
    /// The row has already been applied.
    Known,
    /// The local node remains the leader for the same connection, so its own expiry and will are up to date.
    StillLeader,
    /// The host adopts the expiry, identity and will from the row.
    NewTerms,
}

/// A local connection, which a row may contradict.
#[derive(Debug, Clone, Copy)]
pub struct LocalConnection {
    /// The local node.
    pub node: NodeId,
    /// The connection's claim.
    pub claim: Stamp,
    /// True if the connection is about to close.
    pub is_closing: bool,
    /// True shortly after a process pause.
    pub is_waking: bool,
}

/// What to do with a local connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OwnershipDecision {
    /// Nothing, because the row agrees with the connection.
    Keep,
    /// Close the connection, because the client has reconnected.
    Yield,
    /// Overwrite the row using the connection's claim. The row belongs to an earlier session that was unknown here.
    Replace,
    /// Drop the will, which a successor has already published, and check again after the connection closes.
    CancelWill,
    /// Check again later.
    Wait,
    /// Revise the row, because another node wrongly presumed that the client had disconnected.
    TakeBack,
}

/// What to do with one of a replica's subscriptions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubscriptionStep<'s> {
    /// Nothing, because the replica agrees with the row.
    Keep,
    /// Set this subscription on the replica.
    Set(&'s [u8]),
    /// Remove the subscription from the replica.
    Remove,
    /// Write this subscription to the row. Either it predates the cluster, or another node presumed that the session
    /// had ended.
    Restore(&'s [u8]),
}

impl Ownership {
    /// Creates the state for a session whose leader is the local node, `own`.
    #[must_use]
    pub const fn new(own: NodeId) -> Self {
        Self {
            own,
            leader: own,
            applied: None,
            gone_at_ms: None,
            is_first_hand: false,
            is_presumed: false,
            moving: None,
        }
    }

    /// Records that the client has connected to the local node.
    pub const fn handle_connect(&mut self) {
        self.gone_at_ms = None;
        self.is_first_hand = true;
        self.is_presumed = false;
    }

    /// Records that the connection ended `absent_ms` ago. Rows that arrived during the connection still need to be
    /// applied.
    pub const fn handle_disconnect(&mut self, now_ms: u64, absent_ms: u64) {
        self.gone_at_ms = Some(time_before(now_ms, absent_ms));
        self.applied = None;
    }

    /// Records the leader of a later connection while the local connection is still closing.
    pub const fn handle_yield(&mut self, leader: NodeId) {
        self.leader = leader;
    }

    /// Applies the row of a session that has no local connection. `known_claim` is the latest claim that the node knows
    /// of, or `None` for a new replica.
    ///
    /// # Panics
    /// Panics if the row belongs to a session that has no replicas.
    pub fn handle_row(&mut self, now_ms: u64, row: &SessionRow, stamp: Stamp, known_claim: Option<Stamp>) -> RowEffect {
        assert!(row.is_persistent, "only a persistent session has replicas");
        let leader = NodeId(row.leader);
        let applied = self.applied.replace((stamp, leader));
        if applied == self.applied {
            return RowEffect::Known;
        }
        let former_leader = std::mem::replace(&mut self.leader, leader);
        let is_same_claim = known_claim == Some(claim::of(stamp));
        let is_still_leader = is_same_claim && former_leader == self.own && self.is_leader();
        self.is_first_hand &= is_still_leader;
        self.is_presumed = row.is_presumed || row.is_connected && self.is_leader() && !self.is_first_hand;
        if is_still_leader {
            return RowEffect::StillLeader;
        }
        // A successor only estimated when the client left. The node that made the claim knows the actual time.
        let was_presumed = applied.is_some() && former_leader != leader && claim::is_by(stamp, leader);
        // A move to this node is not a connection yet, so an expired session stays expired.
        let is_time_known = is_same_claim && !was_presumed || self.moving.is_some();
        // A row that lists this node as connected was written by its previous process.
        let is_gone = !row.is_connected || self.is_leader();
        // The row may have been in transit for a long time, so prefer the earlier time. A node that missed the failover
        // may have been on the client's side of a partition, so it starts counting now.
        let has_missed_failover = row.is_presumed && is_same_claim && self.is_connected();
        let reported_ms = time_before(now_ms, if has_missed_failover { 0 } else { row.absent_ms });
        let known_ms = self.gone_at_ms.filter(|_| is_time_known).unwrap_or(reported_ms);
        self.gone_at_ms = is_gone.then_some(known_ms.min(reported_ms));
        RowEffect::NewTerms
    }

    /// Returns a corrected row if a successor presumed that the client had disconnected and the local node knows that
    /// it stayed longer. The host writes that row as a revision and then applies it.
    ///
    /// `was_cut_off` is true if the previous process kept running after it had lost contact with the row's leader.
    pub fn correct(&mut self, now_ms: u64, row: &SessionRow, stamp: Stamp, was_cut_off: bool) -> Option<SessionRow> {
        let is_taken_over = row.is_presumed && row.leader != self.own.0 && claim::is_by(stamp, self.own);
        let has_led_since_restart = self.applied.is_some_and(|(last, _)| claim::of(last) == claim::of(stamp));
        let is_authoritative = self.is_leader() && (self.is_first_hand || was_cut_off && has_led_since_restart);
        let absent_ms = self.absent_ms(now_ms).filter(|_| is_taken_over && is_authoritative)?;
        // The session moves back, so the row decides whether its will is still pending.
        self.leader = NodeId(row.leader);
        Some(SessionRow { leader: self.own.0, is_connected: false, absent_ms, is_presumed: false, ..row.clone() })
    }

    /// Starts moving the session to the local node for a CONNECT, and returns true if the host must claim it. No move
    /// is needed if this node served the row's claim. `served` is the time of the last claim that it served.
    ///
    /// A claim needs no consent. Any node may become the leader, even during a partition, because replicas can merge in
    /// any order. If two claims are concurrent, the higher one wins and the other node closes its connection.
    pub fn begin_move(&mut self, row: &SessionRow, stamp: Stamp, served: ClusterTime) -> bool {
        let is_here = row.leader == self.own.0 && claim::is_by(stamp, self.own) && served == stamp.time;
        let must_claim = !is_here && self.moving.is_none();
        if must_claim {
            self.moving = Some(MoveStage::Claiming);
        }
        must_claim
    }

    /// Records that the other nodes have answered the claim or timed out.
    pub fn handle_claimed(&mut self) {
        self.moving = self.moving.map(|_| MoveStage::Asking);
    }

    /// Marks the move as finished.
    pub const fn end_move(&mut self) {
        self.moving = None;
    }

    /// Returns the node that serves the client, publishes the will and ends the session.
    #[must_use]
    pub const fn leader(&self) -> NodeId {
        self.leader
    }

    /// Returns the local node.
    #[must_use]
    pub const fn own(&self) -> NodeId {
        self.own
    }

    /// Returns true if the local node is the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.leader == self.own
    }

    /// Returns true if the client is connected to any node.
    #[must_use]
    pub const fn is_connected(&self) -> bool {
        self.gone_at_ms.is_none()
    }

    /// Returns the time since the last connection to any node ended, or `None` while connected.
    #[must_use]
    pub fn absent_ms(&self, now_ms: u64) -> Option<u64> {
        self.gone_at_ms.map(|gone_at_ms| now_ms.saturating_sub_signed(gone_at_ms))
    }

    /// Returns true if no node saw the last connection end.
    #[must_use]
    pub const fn is_presumed(&self) -> bool {
        self.is_presumed
    }

    /// Returns true if the client is connected to a responsive node.
    #[must_use]
    pub fn is_served_in(&self, view: &ClusterView) -> bool {
        self.gone_at_ms.is_none() && view.get(self.leader()).is_some()
    }

    /// Returns the current stage of a move to the local node.
    #[must_use]
    pub const fn moving(&self) -> Option<MoveStage> {
        self.moving
    }
}

const fn time_before(now_ms: u64, span_ms: u64) -> i64 {
    now_ms.cast_signed().saturating_sub_unsigned(span_ms)
}

impl LocalConnection {
    /// Resolves the connection against the row, which is `None` once a session has ended.
    ///
    /// The later claim wins [MQTT-3.1.4-3]. All nodes order claims the same way, so exactly one of two connections
    /// survives. Within a single claim, the local node is authoritative, because it has the connection and other nodes
    /// can only presume that it ended.
    #[must_use]
    pub fn judge(&self, row: Option<&SessionRow>, stamp: Stamp) -> OwnershipDecision {
        let is_here = row.is_some_and(|row| row.leader == self.node.0);
        match claim::of(stamp).cmp(&self.claim) {
            Ordering::Greater => OwnershipDecision::Yield,
            Ordering::Less if row.is_some() => OwnershipDecision::Replace,
            Ordering::Less => OwnershipDecision::Keep,
            Ordering::Equal if is_here => OwnershipDecision::Keep,
            Ordering::Equal if self.is_closing => OwnershipDecision::CancelWill,
            // The connection's close may still be sitting unread in the socket.
            Ordering::Equal if self.is_waking => OwnershipDecision::Wait,
            Ordering::Equal => OwnershipDecision::TakeBack,
        }
    }
}

/// Returns true if a replica with this epoch belongs to the row's session.
///
/// A higher epoch in the row means that the session has ended in the meantime, so the replica's messages are obsolete.
/// A lower epoch comes from a node that missed the end of a session. In that case the replica is newer, so it is kept
/// and adopts the row's epoch.
#[must_use]
pub fn continues(row: Option<&SessionRow>, epoch: u64) -> bool {
    row.is_some_and(|row| row.is_persistent && row.epoch <= epoch)
}

/// Returns the epoch for a session that starts with `claim`. `before` is the client identifier's last row.
///
/// Replicas with a lower epoch are discarded. A clean start therefore uses the time of its claim, which is higher than
/// all known epochs. Otherwise, the epoch depends only on the last row, so two disconnected nodes that both start the
/// session choose the same epoch and merge later.
#[must_use]
pub fn first_epoch(claim: Stamp, is_clean_start: bool, before: Option<&(Option<SessionRow>, Stamp)>) -> u64 {
    match before {
        _ if is_clean_start => claim.time.as_ms(),
        Some((Some(row), _)) if row.is_persistent => row.epoch,
        Some((_, ended)) => ended.time.plus_ms(1).as_ms(),
        None => 0,
    }
}

/// Encodes the row value for a subscription.
#[must_use]
pub fn subscription_row(epoch: u64, subscription: &[u8]) -> Vec<u8> {
    [&epoch.to_le_bytes(), subscription].concat()
}

/// Returns true if a SUBSCRIBE with the row value `value`, or an UNSUBSCRIBE, must replace the current `row`.
///
/// Even a request that changes nothing here must supersede an earlier change on the other side of a partition. The
/// write is skipped if no member is absent, or if the row is from this millisecond, because each claim uses up a
/// millisecond of its own.
#[must_use]
pub fn must_record(
    now: Stamp,
    value: Option<&[u8]>,
    row: Option<(Option<&[u8]>, Stamp)>,
    is_cluster_complete: impl FnOnce() -> bool,
) -> bool {
    let is_recent = row.is_some_and(|(_, stamp)| stamp.time >= now.time);
    row.and_then(|(known, _)| known) != value || !(is_recent || is_cluster_complete())
}

/// Compares a replica's subscription `own` with its row, which holds either an 8-byte epoch and a subscription, or a
/// deletion.
///
/// Only an UNSUBSCRIBE, whose stamp is an unrevised claim, removes a subscription from a continuing session. Other
/// deletions come from a session end that lost to a later CONNECT.
#[must_use]
pub fn merge_subscription<'s>(
    epoch: u64,
    own: Option<&'s [u8]>,
    row: Option<(Option<&'s [u8]>, Stamp)>,
) -> SubscriptionStep<'s> {
    let is_unsubscribed = matches!(row, Some((None, stamp)) if claim::of(stamp) == stamp);
    let parts = row.and_then(|(value, _)| value?.split_first_chunk());
    let wanted = parts.filter(|(of, _)| u64::from_le_bytes(**of) >= epoch).map(|(_, subscription)| subscription);
    match (wanted, own) {
        (Some(wanted), _) if own != Some(wanted) => SubscriptionStep::Set(wanted),
        (None, Some(_)) if is_unsubscribed => SubscriptionStep::Remove,
        (None, Some(own)) => SubscriptionStep::Restore(own),
        _ => SubscriptionStep::Keep,
    }
}
