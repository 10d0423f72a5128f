//! Stamps of the rows about sessions.
//!
//! A CONNECT *claims* a session with a new stamp. Later changes of the row are *revisions* of the claim: the end of the
//! connection, a published will, a take-over, the expiry. A revision must never replace a later claim, even if a node
//! on the other side of a network partition writes the revision last. A revision therefore keeps the time of its claim,
//! and counts in the lower half of the stamp's node.

use crate::id::{NodeId, Stamp};

const REVISION: u64 = u32::MAX as u64;

/// Step of a revision by the node of the claim. Other nodes only presume what has become of the client, and step by 1.
const OWN_STEP: u64 = 256;

/// Returns the claim to which a stamp belongs.
#[must_use]
pub const fn of(stamp: Stamp) -> Stamp {
    Stamp { time: stamp.time, node: NodeId(stamp.node.0 & !REVISION) }
}

/// Returns true if `node` has made the claim.
#[must_use]
pub const fn is_by(stamp: Stamp, node: NodeId) -> bool {
    (stamp.node.0 ^ node.0) & !REVISION == 0
}

/// Returns the stamp for the next revision by `node`.
///
/// The node of the claim knows what has become of the client. Its revision beats up to 255 concurrent revisions of
/// other nodes, so a take-over during a partition does not replace that knowledge. Two other nodes can produce the same
/// stamp; the feed then decides by their marks. Nodes must differ in the upper 32 bits of their random identifiers.
#[must_use]
pub fn revise(stamp: Stamp, node: NodeId) -> Stamp {
    advance(stamp, if is_by(stamp, node) { OWN_STEP } else { 1 })
}

/// Returns the stamp for a revision that gets no precedence, even if the node of the claim writes it.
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
    fn the_leader_overrules_its_successor_and_a_later_claim_overrules_both() {
        let leader = NodeId(u64::MAX);
        let successor = NodeId(7);
        let claim = of(Stamp { time: ClusterTime::from_ms(5), node: leader });
        let presumed = revise(revise(claim, successor), successor);
        let later = of(Stamp { time: ClusterTime::from_ms(6), node: successor });
        assert!([claim, presumed, revise(claim, leader), later].is_sorted_by(|a, b| a < b));
        assert_eq!((of(presumed), of(revise(presumed, leader))), (claim, claim));
    }
}
