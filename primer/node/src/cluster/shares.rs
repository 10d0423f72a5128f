//! Shares of the users in the links to other nodes. [`primer_mesh::link::shares`] makes the decisions.

use std::{
    ops::DerefMut,
    sync::{Arc, atomic::Ordering},
};

use parking_lot::Mutex;
use primer_core::shares::PartyId;
use primer_mesh::link::{endpoint::Publisher, shares::Usage};

use super::{Cluster, confirmation::Confirmation};

/// Share of one user in the links to other nodes. All connections of the user have the same one.
#[derive(Debug, Default)]
pub struct LinkShare {
    party: PartyId,
    usage: Mutex<Usage>,
}

impl LinkShare {
    /// Creates the share of a user.
    #[must_use]
    pub fn of(party: PartyId) -> Self {
        Self { party, usage: Mutex::default() }
    }
}

impl Publisher for LinkShare {
    fn party(&self) -> PartyId {
        self.party
    }

    fn usage(&self) -> impl DerefMut<Target = Usage> {
        self.usage.lock()
    }
}

/// # Shares of the links
///
/// A frontend [charges](Self::charge) a user with the growth of [`busy_bytes`](Self::busy_bytes) while it handles the
/// input of that user. It handles no further publish until [`await_share`](Self::await_share) allows.
impl Cluster {
    /// Returns the bytes that were ever added to busy links.
    #[must_use]
    pub fn busy_bytes(&self) -> u64 {
        self.0.busy_bytes.load(Ordering::Relaxed)
    }

    /// Charges a user with bytes for the links, which count only while a link is busy. Returns the number of the busy
    /// period.
    pub fn charge(&self, share: &LinkShare, bytes: usize) -> u64 {
        let endpoint = self.0.endpoint.lock();
        let load = endpoint.load();
        load.charge(&mut share.usage.lock(), bytes);
        load.period()
    }

    /// Returns the number of the present busy period if a user has spent its share of it.
    #[must_use]
    pub fn spent_period(&self, share: &LinkShare) -> Option<u64> {
        if !share.usage.lock().has_bytes() {
            return None; // the usual case needs no lock that users share
        }
        let endpoint = self.0.endpoint.lock();
        let load = endpoint.load();
        load.is_spent(&mut share.usage.lock()).then(|| load.period())
    }

    /// Returns the confirmation that a user has a share again; `None` if the user has one now.
    #[must_use]
    pub fn await_share(&self, share: &LinkShare) -> Option<Arc<Confirmation>> {
        let mut endpoint = self.0.endpoint.lock();
        // Under the lock, because a stop releases only those who wait by then.
        if self.has_ended() { None } else { endpoint.await_share(&mut share.usage.lock()) }
    }
}
