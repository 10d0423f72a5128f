//! Wills on their way to their destinations (docs/design/replication.md#wills).
//!
//! No client repeats a will. At QoS 1 and 2, the will therefore stays in the row of its session for as long as a
//! publisher would wait for its acknowledgement. If the node dies before, its successor or its next process finds the
//! will there, and publishes it again.

use std::{collections::BTreeMap, sync::Arc};

use super::{View, claim, ownership::Ownership, wire::SessionRow};
use crate::id::{NodeId, Stamp};

/// Will that is published, and not confirmed yet. `A` stands for the answers that it waits for.
#[derive(Debug)]
pub struct KeptWill<A> {
    /// Client identifier of the session.
    pub client_id: Arc<str>,
    /// Stamp of the row at the time of the publish.
    pub stamp: Stamp,
    /// Answers of the store and of the other nodes.
    pub awaited: A,
}

/// Kept wills by client identifier and claim, so that a later connection of the client is not affected.
#[derive(Debug)]
pub struct KeptWills<A>(BTreeMap<(Arc<str>, Stamp), KeptWill<A>>);

/// Change of a row whose will is confirmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Release {
    /// None: the client has connected again.
    Nothing,
    /// Write the row of the persistent session anew.
    Update,
    /// Delete the row, by a revision of this stamp.
    Delete(Stamp),
}

impl<A> Default for KeptWills<A> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<A> KeptWills<A> {
    /// Adds a will, which replaces an earlier attempt to publish it.
    pub fn insert(&mut self, will: KeptWill<A>) {
        self.0.insert((Arc::clone(&will.client_id), claim::of(will.stamp)), will);
    }

    /// Removes and returns the wills that wait no longer.
    pub fn take_if(&mut self, is_over: impl Fn(&A) -> bool) -> Vec<KeptWill<A>> {
        self.0.extract_if(.., |_, will| is_over(&will.awaited)).map(|(_, will)| will).collect()
    }

    /// Returns true if the row with this stamp keeps a published will.
    #[must_use]
    pub fn contains(&self, client_id: &str, stamp: Stamp) -> bool {
        !self.is_empty() && self.0.contains_key(&(client_id.into(), claim::of(stamp)))
    }

    /// Returns true if no row keeps a published will.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Release {
    /// Decides about the present row, given the stamp `kept` that it had when its will was published.
    #[must_use]
    pub fn of(own: NodeId, row: &SessionRow, stamp: Stamp, kept: Stamp) -> Self {
        if claim::of(stamp) != claim::of(kept) {
            return Self::Nothing;
        }
        if row.is_persistent {
            return Self::Update;
        }
        // A leader that was only silent may have taken the row back since, and that revision has to win.
        Self::Delete(if row.leader == own.0 { stamp } else { kept })
    }
}

/// Returns true if a row has the will that the local node is publishing, and not that of a later connection.
#[must_use]
pub fn is_in_row(row: &SessionRow, view: &View) -> bool {
    let leader = NodeId(row.leader);
    row.will.is_some() && (leader == view.own || view.get(leader).is_none())
}

/// Returns true if the will in a row moves with its session to the node of a new connection, which then cancels it.
///
/// A will without a delay is the business of the former leader. If that node is dead, the client is back in time. A
/// delay that has passed at a living leader means that the will is published, even if the row still keeps it.
#[must_use]
pub fn moves_along(now_ms: u64, row: &SessionRow, delay_s: u32, ownership: &Ownership, view: &View) -> bool {
    let is_leader_alive = view.get(NodeId(row.leader)).is_some();
    let is_due = is_leader_alive && ownership.absent_ms(now_ms) >= Some(u64::from(delay_s) * 1000);
    row.expiry_s > 0 && delay_s > 0 && !is_due
}

#[cfg(test)]
mod tests {
    use primer_core::time::ClusterTime;

    use super::*;

    #[test]
    fn a_successor_that_releases_a_will_loses_against_a_leader_that_has_taken_its_row_back() {
        let [leader, successor] = [NodeId(1 << 32), NodeId(2 << 32)];
        let kept = claim::of(Stamp { time: ClusterTime::from_ms(5), node: leader });
        let taken_back = claim::revise(kept, leader);
        let row = SessionRow { leader: leader.0, ..SessionRow::default() };
        let Release::Delete(revised) = Release::of(successor, &row, taken_back, kept) else { panic!("no deletion") };
        assert!(claim::revise(revised, successor) < taken_back);
        assert_eq!(
            Release::of(successor, &row, Stamp { time: ClusterTime::from_ms(6), ..kept }, kept),
            Release::Nothing
        );
    }
}
