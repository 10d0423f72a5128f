//! Stamps for session rows.
//!
//! A CONNECT *claims* a session with a new stamp. Later changes to the row, such as the end of the connection, a
//! published will, a takeover or expiry, are *revisions* of that claim. A revision must never replace a later claim,
//! even if a node on the other side of a network partition writes the revision last. A revision therefore keeps its
//! claim's time, and increments a counter in the lower half of the stamp's node ID.

use crate::id::{NodeId, Stamp};

const REVISION: u64 = u32::MAX as u64;

/// The revision increment for the node that made the claim. Other nodes can only guess what happened to the client, and
/// increment by 1.
const OWN_STEP: u64 = 256;

/// Returns the claim that a stamp belongs to.
#[must_use]
pub const fn of(stamp: Stamp) -> Stamp {
    Stamp { time: stamp.time, node: NodeId(stamp.node.0 & !REVISION) }
}

/// Returns true if `node` made the claim.
#[must_use]
pub const fn is_by(stamp: Stamp, node: NodeId) -> bool {
    (stamp.node.0 ^ node.0) & !REVISION == 0
}

/// Returns the stamp for the next revision by `node`.
///
/// The node that made the claim knows what happened to the client. Its revision outranks up to 255 concurrent revisions
/// by other nodes, so a takeover during a partition does not overwrite that knowledge. Two other nodes can produce the
/// same stamp, in which case the feed decides by their marks. Nodes must differ in the upper 32 bits of their random
/// IDs.
#[must_use]
pub fn revise(stamp: Stamp, node: NodeId) -> Stamp {
    advance(stamp, if is_by(stamp, node) { OWN_STEP } else { 1 })
}

/// Returns the stamp for a revision that gets no precedence, even if it is written by the node that made the claim.
#[must_use]
pub fn presume(stamp: Stamp) -> Stamp {
    advance(stamp, 1)
}

fn advance(stamp: Stamp, step: u64) -> Stamp {
    let revision = (stamp.node.0 & REVISION) + step;
    Stamp { time: stamp.time, node: NodeId(of(stamp).node.0 | revision.min(REVISION)) }
}

#[cfg(test)]
mod tests {
    use primer_core::time::ClusterTime;

    use super::*;

    #[test]
    fn leader_outranks_successor_and_later_claim_outranks_both() {
        let leader = NodeId(u64::MAX);
        let successor = NodeId(7);
        let claim = of(Stamp { time: ClusterTime::from_ms(5), node: leader });
        let presumed = revise(revise(claim, successor), successor);
        let later = of(Stamp { time: ClusterTime::from_ms(6), node: successor });
        assert!([claim, presumed, revise(claim, leader), later].is_sorted_by(|a, b| a < b));
        assert_eq!((of(presumed), of(revise(presumed, leader))), (claim, claim));
    }
}
