//! Tracks a connection's use of the cluster links. Reading pauses for a user who has exhausted their [`LinkShare`].

use std::sync::Arc;

use primer::frontend::cluster::{Cluster, Confirmation, LinkShare};
use primer_mqtt::codec::packet::Packet;

use crate::{
    limits::{LINK_BYTES_PER_BYTE_MAX, SMALL_BYTES_MAX},
    publish::batch::PublishBatch,
};

#[derive(Debug)]
pub(super) struct LinkUsage {
    share: Arc<LinkShare>,
    /// The last busy period in which this connection used the links, and the bytes it sent during that period.
    period: u64,
    bytes: usize,
    /// True if the last read stopped at a packet that is waiting for the share.
    is_waiting: bool,
    /// True once the connection must close and can no longer wait.
    is_cut_short: bool,
}

impl LinkUsage {
    pub(super) const fn new(share: Arc<LinkShare>) -> Self {
        Self { share, period: 0, bytes: 0, is_waiting: false, is_cut_short: false }
    }

    /// Decides how to handle a read of `len` bytes, and assigns the user's share to the batch.
    pub(super) fn admit(&mut self, cluster: &Cluster, batch: &mut PublishBatch<'_>, len: usize) -> LinkAdmission {
        self.is_waiting = false;
        batch.link_share = Some(Arc::clone(&self.share));
        let is_small = |period| self.bytes_in(period) + len <= SMALL_BYTES_MAX;
        let is_share_spent =
            cluster.link_shares().exhausted_period(&self.share).is_some_and(|period| !is_small(period));
        let is_cut_short = self.is_cut_short;
        LinkAdmission {
            is_share_spent: is_share_spent || is_cut_short,
            is_cut_short,
            busy_bytes: cluster.link_shares().busy_bytes(),
        }
    }

    /// Records that a packet is waiting. Returns a confirmation that completes when the user's share is renewed.
    pub(super) fn wait(&mut self, cluster: &Cluster) -> Option<Arc<Confirmation>> {
        self.is_waiting = true;
        cluster.link_shares().await_share(&self.share)
    }

    /// Abandons a closing connection's publishes that are waiting for the share. None of them has been acknowledged.
    /// Other packets are still processed, because a DISCONNECT cancels the will. Returns true if packets are waiting.
    pub(super) const fn stop_waiting(&mut self) -> bool {
        self.is_cut_short |= self.is_waiting;
        self.is_waiting
    }

    /// Charges the user for the traffic that `len` bytes of input added to busy links.
    pub(super) fn charge(&mut self, cluster: &Cluster, admission: LinkAdmission, len: usize) {
        // Other threads add bytes too.
        let added =
            (cluster.link_shares().busy_bytes() - admission.busy_bytes).min((len * LINK_BYTES_PER_BYTE_MAX) as u64);
        if added > 0 {
            let period = cluster.link_shares().charge(&self.share, added as usize);
            self.bytes = self.bytes_in(period) + len;
            self.period = period;
        }
    }

    const fn bytes_in(&self, period: u64) -> usize {
        if period == self.period { self.bytes } else { 0 }
    }
}

/// Determines how the packets from one read are handled.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LinkAdmission {
    is_share_spent: bool,
    /// True if packets that would have to wait are dropped instead.
    pub(super) is_cut_short: bool,
    /// [`busy_bytes`](primer::frontend::cluster::ClusterShares::busy_bytes) before the read.
    busy_bytes: u64,
}

impl LinkAdmission {
    /// Returns true if this packet, and everything after it, must wait. Acknowledgements and pings ahead of it are
    /// processed.
    pub(super) const fn holds_back(self, packet: &Packet<'_>) -> bool {
        self.is_share_spent && matches!(packet, Packet::Publish(_) | Packet::Subscribe(_) | Packet::Unsubscribe(_))
    }
}
