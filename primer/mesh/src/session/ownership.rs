//! Ownership of a session: which node is its leader, and which of two connections stays.
//!
//! The row of the session has the answer for the whole cluster, and its stamp is a [claim]. The functions
//! here compare the row with what one node knows, and say what that node has to do. The host reads the present row for
//! each call, so that late and repeated calls do no harm.

#[cfg(test)]
mod tests;

use std::cmp::Ordering;

use primer_core::time::ClusterTime;

use super::{View, claim, wire::SessionRow};
use crate::id::{NodeId, Stamp};

/// Knowledge of one node about the leader and the connection of a persistent session.
#[derive(Debug, Clone)]
pub struct Ownership {
    own: NodeId,
    leader: NodeId,
    /// Stamp and leader of the row that was carried out last.
    applied: Option<(Stamp, NodeId)>,
    /// End of the last connection at any node, negative if before the start of this one; `None` during a connection.
    gone_at_ms: Option<i64>,
    /// True if this process has served the last connection, and no other node has taken over since.
    is_first_hand: bool,
    /// See [`SessionRow::is_presumed`].
    is_presumed: bool,
    moving: Option<Moving>,
}

/// Step of a session's move to the local node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moving {
    /// The former leader is ending its connection.
    Claiming,
    /// The other nodes are saying which messages are done.
    Asking,
}

/// Effect of a row on a session without a connection at the local node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Followed {
    /// The row was carried out before.
    Known,
    /// The local node stays the leader for the same connection. Its own expiry and will are the latest.
    StillLeader,
    /// The host takes expiry, identity and will from the row.
    NewTerms,
}

/// Connection at the local node, which a row may contradict.
#[derive(Debug, Clone, Copy)]
pub struct LocalConnection {
    /// The local node.
    pub node: NodeId,
    /// Claim that the connection has made.
    pub claim: Stamp,
    /// True if the connection is about to end.
    pub is_closing: bool,
    /// True shortly after a pause of the process.
    pub is_waking: bool,
}

/// Action for a connection at the local node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// None: the row agrees with the connection.
    Keep,
    /// End the connection, because the client has connected again.
    Yield,
    /// Write the row under the connection's claim. The row is of an earlier session that was not known here.
    Replace,
    /// Drop the will, which a successor has published, and look again after the end of the connection.
    CancelWill,
    /// Look again later.
    Wait,
    /// Revise the row, because another node has wrongly presumed the client gone.
    TakeBack,
}

/// Action for one subscription of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubscriptionStep<'s> {
    /// None: the replica agrees with the row.
    Keep,
    /// Give the replica this subscription.
    Set(&'s [u8]),
    /// Remove the subscription from the replica.
    Remove,
    /// Write this subscription to the row. It is from before the cluster, or another node has presumed the session
    /// over.
    Restore(&'s [u8]),
}

impl Ownership {
    /// Creates the state of a session whose leader is the local node `own`.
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

    /// Records that the connection has ended `absent_ms` ago. Rows that came during the connection are still to be
    /// carried out.
    pub const fn handle_disconnect(&mut self, now_ms: u64, absent_ms: u64) {
        self.gone_at_ms = Some(time_before(now_ms, absent_ms));
        self.applied = None;
    }

    /// Records the leader of a later connection, while the local connection is still ending.
    pub const fn handle_yield(&mut self, leader: NodeId) {
        self.leader = leader;
    }

    /// Carries out the row of a session without a local connection. `known_claim` is the latest claim that the node
    /// knows; `None` for a new replica.
    ///
    /// # Panics
    /// Panics if the row is of a session without replicas.
    pub fn handle_row(&mut self, now_ms: u64, row: &SessionRow, stamp: Stamp, known_claim: Option<Stamp>) -> Followed {
        assert!(row.is_persistent, "only a persistent session has replicas");
        let leader = NodeId(row.leader);
        let applied = self.applied.replace((stamp, leader));
        if applied == self.applied {
            return Followed::Known;
        }
        let former_leader = std::mem::replace(&mut self.leader, leader);
        let is_same_claim = known_claim == Some(claim::of(stamp));
        let is_still_leader = is_same_claim && former_leader == self.own && self.is_leader();
        self.is_first_hand &= is_still_leader;
        self.is_presumed = row.is_presumed || row.is_connected && self.is_leader() && !self.is_first_hand;
        if is_still_leader {
            return Followed::StillLeader;
        }
        // A successor has only presumed the time at which the client has left. The node of the claim knows it.
        let was_presumed = applied.is_some() && former_leader != leader && claim::is_by(stamp, leader);
        // A move to this node is no connection yet, so that an expired session stays expired.
        let is_time_known = is_same_claim && !was_presumed || self.moving.is_some();
        // A row that names this node as connected is from its last process.
        let is_gone = !row.is_connected || self.is_leader();
        // The row may have been on its way for long, so the earlier time is the better one.
        // A node that missed the failover may have been on the client's side of a partition, so it starts counting now.
        let has_missed_failover = row.is_presumed && is_same_claim && self.is_connected();
        let told_ms = time_before(now_ms, if has_missed_failover { 0 } else { row.absent_ms });
        let known_ms = self.gone_at_ms.filter(|_| is_time_known).unwrap_or(told_ms);
        self.gone_at_ms = is_gone.then_some(known_ms.min(told_ms));
        Followed::NewTerms
    }

    /// Returns the corrected row if a successor has presumed the client gone, and the local node knows that it stayed
    /// longer. The host writes that row as a revision, and then applies it.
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

    /// Begins a move to the local node for a CONNECT, and returns true if the host has to claim the session. No move is
    /// needed if this node has served the row's claim: `served` is the time of the last claim that it has served.
    ///
    /// A claim needs no consent: any node may become the leader, also in a partition, because replicas merge in any
    /// order. Of two concurrent claims the higher one wins, and the other node closes its connection.
    pub fn begin_move(&mut self, row: &SessionRow, stamp: Stamp, served: ClusterTime) -> bool {
        let is_here = row.leader == self.own.0 && claim::is_by(stamp, self.own) && served == stamp.time;
        let must_claim = !is_here && self.moving.is_none();
        if must_claim {
            self.moving = Some(Moving::Claiming);
        }
        must_claim
    }

    /// Records that the other nodes have answered the claim, or have had their time.
    pub fn handle_claimed(&mut self) {
        self.moving = self.moving.map(|_| Moving::Asking);
    }

    /// Ends a move.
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

    /// Returns the time since the end of the last connection at any node; `None` during a connection.
    #[must_use]
    pub fn absent_ms(&self, now_ms: u64) -> Option<u64> {
        self.gone_at_ms.map(|gone_at_ms| now_ms.saturating_sub_signed(gone_at_ms))
    }

    /// Returns true if no node saw the last connection end.
    #[must_use]
    pub const fn is_presumed(&self) -> bool {
        self.is_presumed
    }

    /// Returns true if the client is connected to a node that answers.
    #[must_use]
    pub fn is_served_in(&self, view: &View) -> bool {
        self.gone_at_ms.is_none() && view.get(self.leader()).is_some()
    }

    /// Returns the step of a move to the local node.
    #[must_use]
    pub const fn moving(&self) -> Option<Moving> {
        self.moving
    }
}

const fn time_before(now_ms: u64, span_ms: u64) -> i64 {
    now_ms.cast_signed().saturating_sub_unsigned(span_ms)
}

impl LocalConnection {
    /// Decides between the connection and the row, which is `None` after the end of a session.
    ///
    /// The later claim wins [MQTT-3.1.4-3]. All nodes order the claims alike, so of two connections one stays. Within
    /// one claim the local node is right, because it has the connection and other nodes only presume its end.
    #[must_use]
    pub fn judge(&self, row: Option<&SessionRow>, stamp: Stamp) -> Verdict {
        let is_here = row.is_some_and(|row| row.leader == self.node.0);
        match claim::of(stamp).cmp(&self.claim) {
            Ordering::Greater => Verdict::Yield,
            Ordering::Less if row.is_some() => Verdict::Replace,
            Ordering::Less => Verdict::Keep,
            Ordering::Equal if is_here => Verdict::Keep,
            Ordering::Equal if self.is_closing => Verdict::CancelWill,
            // The end of the connection may be unread in the socket.
            Ordering::Equal if self.is_waking => Verdict::Wait,
            Ordering::Equal => Verdict::TakeBack,
        }
    }
}

/// Returns true if a replica of this epoch belongs to the session of the row.
///
/// A higher epoch in the row means that the session has ended since, so the messages of the replica are void. A lower
/// epoch comes from a node that has missed an end. The replica is then the newer one: it stays, and takes the row's
/// epoch.
#[must_use]
pub fn continues(row: Option<&SessionRow>, epoch: u64) -> bool {
    row.is_some_and(|row| row.is_persistent && row.epoch <= epoch)
}

/// Returns the epoch of a session that begins with `claim`. `before` is the last row of the client identifier.
///
/// Replicas of a lower epoch are discarded. A clean start therefore takes the time of its claim, which is above all
/// known epochs. Otherwise the epoch follows from the last row alone: two nodes that begin a session without hearing
/// each other choose the same epoch, and merge later.
#[must_use]
pub fn first_epoch(claim: Stamp, is_clean_start: bool, before: Option<&(Option<SessionRow>, Stamp)>) -> u64 {
    match before {
        _ if is_clean_start => claim.time.as_ms(),
        Some((Some(row), _)) if row.is_persistent => row.epoch,
        Some((_, ended)) => ended.time.plus_ms(1).as_ms(),
        None => 0,
    }
}

/// Returns the value of a subscription's row.
#[must_use]
pub fn subscription_row(epoch: u64, subscription: &[u8]) -> Vec<u8> {
    [&epoch.to_le_bytes(), subscription].concat()
}

/// Returns true if a SUBSCRIBE with the row `value`, or an UNSUBSCRIBE, has to replace the present `row`.
///
/// One that changes nothing here still has to beat an earlier change on the other side of a cut. It is left out if no
/// member is away, or if the row is from this millisecond, because each claim takes a millisecond of its own.
#[must_use]
pub fn must_record(
    now: Stamp,
    value: Option<&[u8]>,
    row: Option<(Option<&[u8]>, Stamp)>,
    is_whole: impl FnOnce() -> bool,
) -> bool {
    let is_recent = row.is_some_and(|(_, stamp)| stamp.time >= now.time);
    row.and_then(|(known, _)| known) != value || !(is_recent || is_whole())
}

/// Compares the subscription `own` of a replica with its row: an epoch of 8 bytes and a subscription, or a deletion.
///
/// Only an UNSUBSCRIBE, whose stamp is a claim without a revision, removes a subscription from a session that goes on.
/// Other deletions come from an end of the session that has lost against a later CONNECT.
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
