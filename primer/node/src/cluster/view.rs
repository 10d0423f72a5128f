//! Keeps the [`Membership`] up to date, and gives it to its readers without the lock of the cluster.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use parking_lot::RwLock;
use primer_mesh::{
    endpoint::Peer,
    membership::{Membership, Observation, ObservedMember},
    replica::Candidate,
};

/// Latest view of the cluster. Readers take no other lock, so they may hold any.
#[derive(Debug)]
pub(super) struct SharedView {
    membership: RwLock<Arc<Membership>>,
    /// Copy of [`Membership::number`], which each message for a replicated session reads.
    number: AtomicU64,
}

impl SharedView {
    pub(super) fn new(membership: Membership) -> Self {
        Self { number: AtomicU64::new(membership.number()), membership: RwLock::new(Arc::new(membership)) }
    }

    pub(super) fn get(&self) -> Arc<Membership> {
        Arc::clone(&self.membership.read())
    }

    pub(super) fn number(&self) -> u64 {
        self.number.load(Ordering::Acquire)
    }

    pub(super) fn update<R>(&self, input: impl FnOnce(&mut Membership) -> R) -> R {
        let mut membership = self.membership.write();
        let result = input(Arc::make_mut(&mut membership));
        self.number.store(membership.number(), Ordering::Release);
        result
    }
}

/// Returns the input for the view. The first of `peers` is the local node.
pub(super) fn observation(cluster_ms: u64, peers: Vec<Peer>, has_backlog: bool) -> Observation {
    let is_leaving = peers.first().is_some_and(|own| !own.has_introduced_itself());
    Observation { cluster_ms, members: peers.into_iter().map(observed).collect(), has_backlog, is_leaving }
}

fn observed(peer: Peer) -> ObservedMember {
    let is_steady = peer.is_steady();
    let Peer { id, term, member, link, .. } = peer;
    let is_slow = link.as_ref().is_some_and(|link| link.is_slow);
    let candidate = Candidate {
        node: id,
        term,
        steady_since_ms: link.as_ref().map_or(0, |link| link.steady_since_ms),
        zone: member.zone,
        is_draining: member.is_draining,
        is_full: member.is_full,
        is_unwritable: member.is_unwritable,
        is_unsteady: link.is_some_and(|link| link.is_unsteady),
        is_program: member.is_program,
    };
    ObservedMember {
        name: member.name,
        candidate,
        is_steady,
        is_slow,
        is_witness: member.is_witness,
        has_queues: member.level >= 1,
        expects_all_copies: member.level < 3,
        takes_bundles: member.level >= 4,
        has_users: member.has_users,
        logs: member.logs,
    }
}
