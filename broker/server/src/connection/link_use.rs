//! Use of the links to other nodes by a connection. A user who has spent the [`LinkShare`] is not read for a while.

use std::sync::Arc;

use primer::internal::cluster::{Cluster, Confirmation, LinkShare};
use primer_mqtt::codec::packet::Packet;

use crate::{
    limits::{LINK_BYTES_PER_BYTE_MAX, MODEST_BYTES_MAX},
    publish::batch::Batch,
};

#[derive(Debug)]
pub(super) struct LinkUse {
    share: Arc<LinkShare>,
    /// Last busy period in which this connection has added to the links, and the bytes that it has sent in it.
    period: u64,
    bytes: usize,
    /// True if the last read has ended at a packet that waits for the share.
    is_waiting: bool,
    /// True once the connection has to end, and cannot wait any more.
    is_cut_short: bool,
}

impl LinkUse {
    pub(super) const fn new(share: Arc<LinkShare>) -> Self {
        Self { share, period: 0, bytes: 0, is_waiting: false, is_cut_short: false }
    }

    /// Returns the terms for a read of `len` bytes, and tells the batch whose share it uses.
    pub(super) fn admit(&mut self, cluster: &Cluster, batch: &mut Batch<'_>, len: usize) -> Admission {
        self.is_waiting = false;
        batch.link_share = Some(Arc::clone(&self.share));
        let is_modest = |period| self.bytes_in(period) + len <= MODEST_BYTES_MAX;
        let is_share_spent = cluster.spent_period(&self.share).is_some_and(|period| !is_modest(period));
        let is_cut_short = self.is_cut_short;
        Admission { is_share_spent: is_share_spent || is_cut_short, is_cut_short, busy_bytes: cluster.busy_bytes() }
    }

    /// Notes that a packet waits. Returns the confirmation that the user has a share again.
    pub(super) fn wait(&mut self, cluster: &Cluster) -> Option<Arc<Confirmation>> {
        self.is_waiting = true;
        cluster.await_share(&self.share)
    }

    /// Gives up the publishes of an ending connection if they wait for the share. None of them has an acknowledgement.
    /// The other packets are still handled, because a DISCONNECT cancels the will. Returns true if packets wait.
    pub(super) const fn stop_waiting(&mut self) -> bool {
        self.is_cut_short |= self.is_waiting;
        self.is_waiting
    }

    /// Charges the user with what `len` bytes of input have added to busy links.
    pub(super) fn charge(&mut self, cluster: &Cluster, admission: Admission, len: usize) {
        // Other threads add bytes too.
        let added = (cluster.busy_bytes() - admission.busy_bytes).min((len * LINK_BYTES_PER_BYTE_MAX) as u64);
        if added > 0 {
            let period = cluster.charge(&self.share, added as usize);
            self.bytes = self.bytes_in(period) + len;
            self.period = period;
        }
    }

    const fn bytes_in(&self, period: u64) -> usize {
        if period == self.period { self.bytes } else { 0 }
    }
}

/// Terms on which the packets of one read are handled.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Admission {
    is_share_spent: bool,
    /// True if the packets that would have to wait are dropped.
    pub(super) is_cut_short: bool,
    /// [`Cluster::busy_bytes`](primer::internal::cluster::Cluster::busy_bytes) before the read.
    busy_bytes: u64,
}

impl Admission {
    /// Returns true if a packet has to wait, with all behind it. Acknowledgements and pings before it pass.
    pub(super) const fn holds_back(self, packet: &Packet<'_>) -> bool {
        self.is_share_spent && matches!(packet, Packet::Publish(_) | Packet::Subscribe(_) | Packet::Unsubscribe(_))
    }
}
