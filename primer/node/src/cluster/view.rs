//! Keeps the [`Membership`] up to date and lets readers access it without the cluster lock.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use parking_lot::RwLock;
use primer_mesh::membership::Membership;

/// The latest cluster view. Reading it takes no other lock, so callers may hold any.
#[derive(Debug)]
pub(super) struct SharedView {
    membership: RwLock<Arc<Membership>>,
    /// A copy of [`Membership::number`], which is read for every message to a replicated session.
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
