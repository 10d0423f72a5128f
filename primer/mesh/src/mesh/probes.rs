//! Heartbeats in a WAN, where each byte may cost money.
//!
//! A node does not beat to a node of another site. It presumes that node to be there, and *probes* it when it waits for
//! an answer, when any node newly misses it, and otherwise now and then (as in SWIM; Das et al., 2002). A probe is a
//! heartbeat, and gets one in reply. Once a reply is overdue, the silence counts as in a LAN.

use super::{Mesh, Presence, peer::Merge};
use crate::{
    feed::RowValue,
    id::NodeId,
    limits::{PROBE_MS, PROBE_MS_MAX, PROBE_PATIENCE_MS},
};

/// Probes of one peer.
#[derive(Debug, Default)]
pub(super) struct Probes {
    /// Time of the probe that has no reply yet.
    sent_ms: Option<u64>,
    answered_ms: u64,
    /// True if there is news to tell, or a reason to doubt the peer.
    pub(super) is_wanted: bool,
    /// True if messages without an answer were sent since the last probe. On a dead link, nothing counts their loss.
    pub(super) has_sent_live: bool,
}

impl Probes {
    /// Records a heartbeat which shows that the peer hears this node.
    pub(super) const fn handle_answer(&mut self, now_ms: u64) {
        self.sent_ms = None;
        self.answered_ms = now_ms;
    }
}

impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Says whether the links to other zones are a WAN. Each node without a zone then counts as a site of its own.
    pub const fn set_wan(&mut self, is_wan: bool) {
        self.is_wan = is_wan;
    }

    /// Returns the interval of the probes of an idle peer; `None` for a peer that gets all heartbeats.
    pub(super) fn probe_interval_ms(&self, node: NodeId) -> Option<u64> {
        let zone_of = |node: NodeId| self.plumtree.zone_of(node);
        let own_zone = zone_of(self.origin.node).filter(|_| self.is_wan)?;
        let other_zone = zone_of(node).filter(|zone| zone.is_empty() || *zone != own_zone)?;
        let peers_in = |zone| self.peers.keys().filter(|peer| zone_of(**peer) == Some(zone)).count() as u64;
        let pairs = (1 + peers_in(own_zone)) * peers_in(other_zone);
        let is_counted_twice = own_zone == other_zone;
        let pairs = if is_counted_twice { pairs / 2 } else { pairs };
        Some((pairs * PROBE_MS).min(PROBE_MS_MAX))
    }

    /// Returns true if a peer gets a heartbeat in this tick. A peer that owes no reply counts as heard.
    pub(super) fn poll_beat(&mut self, now_ms: u64, node: NodeId) -> bool {
        let Some((interval_ms, peer)) = self.probe_interval_ms(node).zip(self.peers.get_mut(&node)) else {
            return true;
        };
        let is_overdue = peer.incarnation.probes.sent_ms.is_some_and(|sent_ms| now_ms >= sent_ms + PROBE_PATIENCE_MS);
        if is_overdue || peer.presence != Presence::Steady || !peer.is_direct(now_ms) {
            return true;
        }
        peer.heard_ms = now_ms;
        peer.answered_ms = now_ms;
        let incarnation = &mut peer.incarnation;
        let lacks_rows = incarnation.knows < self.feed.written() || incarnation.merge != Merge::Done;
        let is_awaited = lacks_rows || peer.outgoing.bytes() > 0 || incarnation.is_slow_there;
        let probes = &mut incarnation.probes;
        let interval_ms = if probes.has_sent_live { PROBE_MS } else { interval_ms };
        let is_due = is_awaited || probes.is_wanted || now_ms >= probes.answered_ms + interval_ms;
        if !is_due || probes.sent_ms.is_some() {
            return false;
        }
        probes.sent_ms = Some(now_ms);
        probes.is_wanted = false;
        probes.has_sent_live = false;
        true
    }

    pub(super) fn probe_soon(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.incarnation.probes.is_wanted = true;
        }
    }
}
