//! Users' shares of the links to other nodes. The policy is in [`primer_mesh::link::shares`].

use std::{
    ops::DerefMut,
    sync::{Arc, atomic::Ordering},
};

use parking_lot::Mutex;
use primer_core::shares::TenantId;
use primer_mesh::link::{endpoint::PublishingUser, shares::UserLinkUsage};

use super::{ClusterState, Confirmation};

/// One user's share of the links to other nodes, common to all of that user's connections.
#[derive(Debug, Default)]
pub struct LinkShare {
    tenant: TenantId,
    pub(crate) usage: Mutex<UserLinkUsage>,
}

impl LinkShare {
    /// Creates a user's share.
    #[must_use]
    pub fn of(tenant: TenantId) -> Self {
        Self { tenant, usage: Mutex::default() }
    }
}

impl PublishingUser for LinkShare {
    fn tenant(&self) -> TenantId {
        self.tenant
    }

    fn usage(&self) -> impl DerefMut<Target = UserLinkUsage> {
        self.usage.lock()
    }
}

/// Divides busy links fairly among users. Returned by [`Cluster::link_shares`](super::Cluster::link_shares).
///
/// While a frontend handles a user's input, it [charges](Self::charge) that user for any growth in
/// [`busy_bytes`](Self::busy_bytes). It handles no more publishes until [`await_share`](Self::await_share) allows it.
#[derive(Debug, Clone, Copy)]
pub struct ClusterShares<'c> {
    pub(super) shared: &'c Arc<ClusterState>,
}

impl ClusterShares<'_> {
    /// Returns the total number of bytes ever added to busy links.
    #[must_use]
    pub fn busy_bytes(self) -> u64 {
        self.shared.busy_bytes.load(Ordering::Relaxed)
    }

    /// Charges a user for link traffic, which only counts while a link is busy. Returns the number of the busy period.
    pub fn charge(self, share: &LinkShare, bytes: usize) -> u64 {
        let endpoint = self.shared.endpoint.lock();
        let load = endpoint.load();
        load.charge(&mut share.usage.lock(), bytes);
        load.period()
    }

    /// Returns the number of the current busy period if the user has exhausted their share of it.
    #[must_use]
    pub fn exhausted_period(self, share: &LinkShare) -> Option<u64> {
        if !share.usage.lock().has_bytes() {
            return None; // the usual case needs no lock that users share
        }
        let endpoint = self.shared.endpoint.lock();
        let load = endpoint.load();
        load.is_spent(&mut share.usage.lock()).then(|| load.period())
    }

    /// Returns a confirmation that completes once the user's share is replenished, or `None` if it is not exhausted.
    #[must_use]
    pub fn await_share(self, share: &LinkShare) -> Option<Arc<Confirmation>> {
        let mut endpoint = self.shared.endpoint.lock();
        // Check under the lock, because a stop only releases those who are already waiting.
        if self.shared.has_ended.load(Ordering::Acquire) { None } else { endpoint.await_share(&mut share.usage.lock()) }
    }
}
