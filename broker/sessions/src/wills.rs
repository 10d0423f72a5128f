//! Wills that are in flight to their destinations (docs/design/replication.md#wills).
//!
//! No client retries a will. At QoS 1 and 2, a will therefore stays in its session's row for as long as a publisher
//! would wait for an acknowledgment. If the node dies before then, its successor or its next process finds the will
//! there and publishes it again.

use std::{collections::BTreeMap, sync::Arc};

use primer_mesh::id::{NodeId, Stamp};

use super::{ClusterView, claim, ownership::Ownership, wire::SessionRow};

/// A will that has been published but not confirmed. `A` represents the responses that it is waiting for.
#[derive(Debug)]
pub struct UnconfirmedWill<A> {
    /// The session's client identifier.
    pub client_id: Arc<str>,
    /// The row's stamp when the will was published.
    pub stamp: Stamp,
    /// The pending responses from the store and the other nodes.
    pub awaited: A,
}

/// Unconfirmed wills, keyed by client identifier and claim so that the client's later connections are unaffected.
#[derive(Debug)]
pub struct UnconfirmedWills<A>(BTreeMap<(Arc<str>, Stamp), UnconfirmedWill<A>>);

/// How to update a row once its will is confirmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WillRelease {
    /// Do nothing, because the client has reconnected.
    Nothing,
    /// Rewrite the persistent session's row.
    Update,
    /// Delete the row using a revision of this stamp.
    Delete(Stamp),
}

impl<A> Default for UnconfirmedWills<A> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<A> UnconfirmedWills<A> {
    /// Adds a will, replacing any earlier attempt to publish it.
    pub fn insert(&mut self, will: UnconfirmedWill<A>) {
        self.0.insert((Arc::clone(&will.client_id), claim::of(will.stamp)), will);
    }

    /// Removes and returns the wills that are no longer waiting.
    pub fn take_if(&mut self, is_over: impl Fn(&A) -> bool) -> Vec<UnconfirmedWill<A>> {
        self.0.extract_if(.., |_, will| is_over(&will.awaited)).map(|(_, will)| will).collect()
    }

    /// Returns true if the row with this stamp holds a published will.
    #[must_use]
    pub fn contains(&self, client_id: &str, stamp: Stamp) -> bool {
        !self.is_empty() && self.0.contains_key(&(client_id.into(), claim::of(stamp)))
    }

    /// Returns true if no row holds a published will.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl WillRelease {
    /// Decides what to do with the current row. `kept` is the stamp that it had when its will was published.
    #[must_use]
    pub fn of(own: NodeId, row: &SessionRow, stamp: Stamp, kept: Stamp) -> Self {
        if claim::of(stamp) != claim::of(kept) {
            return Self::Nothing;
        }
        if row.is_persistent {
            return Self::Update;
        }
        // A leader that was merely silent may have reclaimed the row since, and that revision must win.
        Self::Delete(if row.leader == own.0 { stamp } else { kept })
    }
}

/// Returns true if a row holds the will that the local node is publishing, rather than one from a later connection.
#[must_use]
pub fn is_in_row(row: &SessionRow, view: &ClusterView) -> bool {
    let leader = NodeId(row.leader);
    row.will.is_some() && (leader == view.own || view.get(leader).is_none())
}

/// Returns true if a row's will moves with its session to the node of a new connection, which then cancels it.
///
/// A will with no delay is the former leader's responsibility. If that node is dead, the client has reconnected in
/// time. If the delay has elapsed on a live leader, the will has been published, even if the row still holds it.
#[must_use]
pub fn moves_with_session(
    now_ms: u64,
    row: &SessionRow,
    delay_s: u32,
    ownership: &Ownership,
    view: &ClusterView,
) -> bool {
    let is_leader_alive = view.get(NodeId(row.leader)).is_some();
    let is_due = is_leader_alive && ownership.absent_ms(now_ms) >= Some(u64::from(delay_s) * 1000);
    row.expiry_s > 0 && delay_s > 0 && !is_due
}

#[cfg(test)]
mod tests {
    use primer_core::time::ClusterTime;

    use super::*;

    #[test]
    fn successor_will_release_loses_to_reclaimed_row() {
        let [leader, successor] = [NodeId(1 << 32), NodeId(2 << 32)];
        let kept = claim::of(Stamp { time: ClusterTime::from_ms(5), node: leader });
        let taken_back = claim::revise(kept, leader);
        let row = SessionRow { leader: leader.0, ..SessionRow::default() };
        let WillRelease::Delete(revised) = WillRelease::of(successor, &row, taken_back, kept) else {
            panic!("no deletion")
        };
        assert!(claim::revise(revised, successor) < taken_back);
        assert_eq!(
            WillRelease::of(successor, &row, Stamp { time: ClusterTime::from_ms(6), ..kept }, kept),
            WillRelease::Nothing
        );
    }
}
