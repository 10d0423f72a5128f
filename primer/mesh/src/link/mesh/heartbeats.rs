//! Heartbeats. In a LAN, each peer gets one in each tick. In a WAN, each byte may cost money.
//!
//! There, a node does not beat to a node of another site. It presumes that node to be there, and *probes* it when it
//! waits for an answer, when any node newly misses it, and otherwise now and then (as in SWIM; Das et al., 2002). A
//! probe is a heartbeat, and gets one in reply. Once a reply is overdue, the silence counts as in a LAN.

use super::{
    links::Links,
    peer::{Merge, Presence},
    table_sync::TableSync,
};
use crate::{
    id::NodeId,
    limits::{PROBE_MS, PROBE_MS_MAX, PROBE_TIMEOUT_MS, TIMES_MS},
    link::frame::{Frame, Times},
    table::RowValue,
};

/// Sender of the heartbeats.
#[derive(Debug)]
pub(super) struct Heartbeats {
    is_wan: bool,
    /// Peers without a direct path at the last tick.
    misses: Vec<NodeId>,
    /// Time from which the heartbeats tell the [`Times`] again.
    next_times_ms: u64,
}

impl Heartbeats {
    pub(super) const fn new(now_ms: u64) -> Self {
        Self { is_wan: false, misses: Vec::new(), next_times_ms: now_ms }
    }

    /// Says whether the links to other zones are a WAN. Each node without a zone then counts as a site of its own.
    pub(super) const fn set_wan(&mut self, is_wan: bool) {
        self.is_wan = is_wan;
    }

    /// Returns true if the heartbeats of this tick tell the times.
    pub(super) const fn poll_times(&mut self, now_ms: u64) -> bool {
        let are_due = now_ms >= self.next_times_ms || self.is_wan;
        if are_due {
            self.next_times_ms = now_ms + TIMES_MS;
        }
        are_due
    }

    /// Lists the peers without a direct path, for the heartbeats of this tick. Returns true if the list has changed.
    pub(super) fn update_misses<V, C: Clone>(&mut self, links: &Links<V, C>, now_ms: u64) -> bool {
        let missed = links.peers.iter().filter(|(_, peer)| !peer.is_direct(now_ms));
        let misses: Vec<NodeId> = missed.map(|(node, _)| *node).collect();
        let has_changed = self.misses != misses;
        self.misses = misses;
        has_changed
    }

    pub(super) const fn is_wan(&self) -> bool {
        self.is_wan
    }

    /// Returns true if a peer gets a heartbeat in this tick. A peer that owes no reply counts as heard.
    pub(super) fn poll_beat<V: RowValue, C: Clone>(
        &mut self,
        links: &mut Links<V, C>,
        table: &TableSync<V>,
        now_ms: u64,
        node: NodeId,
    ) -> bool {
        let Some((interval_ms, peer)) = self.probe_interval_ms(links, table, node).zip(links.peers.get_mut(&node))
        else {
            return true;
        };
        let is_overdue = peer.incarnation.probes.sent_ms.is_some_and(|sent_ms| now_ms >= sent_ms + PROBE_TIMEOUT_MS);
        if is_overdue || peer.presence != Presence::Steady || !peer.is_direct(now_ms) {
            return true;
        }
        peer.heard_ms = now_ms;
        peer.answered_ms = now_ms;
        let incarnation = &mut peer.incarnation;
        let lacks_rows = incarnation.knows < table.feed.written() || incarnation.merge != Merge::Done;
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

    pub(super) fn send_beat<V, C: Clone>(&self, links: &mut Links<V, C>, to: NodeId, times: Times, is_reply: bool) {
        let Some(peer) = links.peers.get(&to) else { return };
        let heard = peer.incarnation.heard;
        let is_slow = peer.incarnation.is_slow;
        links.send(to, Frame::Beat { heard, misses: self.misses.clone(), times, is_slow, is_reply });
    }

    /// Returns the interval of the probes of an idle peer; `None` for a peer that gets all heartbeats.
    pub(super) fn probe_interval_ms<V: RowValue, C: Clone>(
        &self,
        links: &Links<V, C>,
        table: &TableSync<V>,
        node: NodeId,
    ) -> Option<u64> {
        let zone_of = |node: NodeId| table.plumtree.zone_of(node);
        let own_zone = zone_of(links.origin.node).filter(|_| self.is_wan)?;
        let other_zone = zone_of(node).filter(|zone| zone.is_empty() || *zone != own_zone)?;
        let peers_in = |zone| links.peers.keys().filter(|peer| zone_of(**peer) == Some(zone)).count() as u64;
        let pairs = (1 + peers_in(own_zone)) * peers_in(other_zone);
        let is_counted_twice = own_zone == other_zone;
        let pairs = if is_counted_twice { pairs / 2 } else { pairs };
        Some((pairs * PROBE_MS).min(PROBE_MS_MAX))
    }
}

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
