//! Heartbeats. On a LAN, every peer gets one per tick. On a WAN, every byte may cost money.
//!
//! On a WAN, a node therefore sends no regular heartbeats to nodes at other sites. It assumes that they are alive, and
//! *probes* one when it is waiting for a response, when any node newly loses contact with it, and otherwise
//! periodically (as in SWIM; Das et al., 2002). A probe is a heartbeat that gets one in reply. Once a reply is overdue,
//! the silence counts just as on a LAN.

use super::{
    links::Links,
    peer::{Merge, PeerLiveness},
    table_sync::TableSync,
};
use crate::{
    id::NodeId,
    limits::{PROBE_MS, PROBE_MS_MAX, PROBE_TIMEOUT_MS, TIMES_MS},
    link::frame::{ClockReadings, Frame},
    table::RowValue,
};

#[derive(Debug)]
pub(super) struct Heartbeats {
    is_wan: bool,
    /// Peers that had no direct path at the last tick.
    misses: Vec<NodeId>,
    /// When heartbeats should next include the [`ClockReadings`].
    next_times_ms: u64,
}

impl Heartbeats {
    pub(super) const fn new(now_ms: u64) -> Self {
        Self { is_wan: false, misses: Vec::new(), next_times_ms: now_ms }
    }

    /// Sets whether links to other zones are a WAN. If so, each node without a zone is treated as its own site.
    pub(super) const fn set_wan(&mut self, is_wan: bool) {
        self.is_wan = is_wan;
    }

    /// Returns true if this tick's heartbeats should include the times.
    pub(super) const fn poll_times(&mut self, now_ms: u64) -> bool {
        let are_due = now_ms >= self.next_times_ms || self.is_wan;
        if are_due {
            self.next_times_ms = now_ms + TIMES_MS;
        }
        are_due
    }

    /// Updates the list of peers without a direct path for this tick's heartbeats. Returns true if it changed.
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

    /// Returns true if a peer should get a heartbeat this tick. A peer with no overdue reply is treated as heard.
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
        let is_overdue = peer.term_state.probes.sent_ms.is_some_and(|sent_ms| now_ms >= sent_ms + PROBE_TIMEOUT_MS);
        if is_overdue || peer.liveness != PeerLiveness::Steady || !peer.is_direct(now_ms) {
            return true;
        }
        peer.heard_ms = now_ms;
        peer.answered_ms = now_ms;
        let term_state = &mut peer.term_state;
        let lacks_rows =
            term_state.rows.confirmed_by_peer < table.feed.written() || term_state.rows.merge != Merge::Done;
        let is_awaited = lacks_rows || peer.outgoing.bytes() > 0 || term_state.responses.is_slow_at_peer;
        let probes = &mut term_state.probes;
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

    pub(super) fn send_beat<V, C: Clone>(
        &self,
        links: &mut Links<V, C>,
        to: NodeId,
        times: ClockReadings,
        is_reply: bool,
    ) {
        let Some(peer) = links.peers.get(&to) else { return };
        let heard = peer.term_state.heard.here;
        let is_slow = peer.term_state.responses.is_slow;
        links.send(to, Frame::Beat { heard, misses: self.misses.clone(), times, is_slow, is_reply });
    }

    /// Returns the probe interval for an idle peer, or `None` if the peer gets every heartbeat.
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

/// Probe state for one peer.
#[derive(Debug, Default)]
pub(super) struct Probes {
    /// When the outstanding probe was sent.
    sent_ms: Option<u64>,
    answered_ms: u64,
    /// True if there is something to report, or a reason to doubt that the peer is alive.
    pub(super) is_wanted: bool,
    /// True if messages that need no response were sent since the last probe. On a dead link, their loss would go
    /// uncounted.
    pub(super) has_sent_live: bool,
}

impl Probes {
    /// Records a heartbeat that shows that the peer can hear this node.
    pub(super) const fn handle_answer(&mut self, now_ms: u64) {
        self.sent_ms = None;
        self.answered_ms = now_ms;
    }
}
