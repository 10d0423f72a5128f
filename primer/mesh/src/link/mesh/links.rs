//! The other nodes, the frames and numbered messages queued for them, and the mesh's outputs.

use std::collections::{BTreeMap, btree_map::Entry};

use primer_core::shares::TenantId;

use super::{
    output::{MeshEvent, MeshOutput},
    peer::{FormerPeer, PeerLiveness, PeerPath, PeerState, PeerTerm},
    value::MeshValue,
};
use crate::{
    id::{NodeId, Origin},
    limits::{FLUSH_MESSAGES_MAX, FLUSH_TICKS, FULLY_SYNCED_MS},
    link::{
        forwards::{Forward, ForwardAction, OutgoingForwards, Reply},
        frame::Frame,
    },
    routes::Audience,
};

/// A node's links to all other nodes. Every part of the mesh sends through this, which keeps all outputs in order.
#[derive(Debug)]
pub(super) struct Links<V, C> {
    pub(super) origin: Origin,
    pub(super) peers: BTreeMap<NodeId, PeerState<C>>,
    /// Nodes that have left.
    former: BTreeMap<NodeId, FormerPeer>,
    /// Share group messages that were routed back to this node.
    own: OutgoingForwards<C>,
    /// Number of the most recent path switch.
    switches: u64,
    flushes: BTreeMap<NodeId, Flush<V, C>>,
    outputs: Vec<MeshOutput<V, C>>,
}

impl<V, C: Clone> Links<V, C> {
    pub(super) fn new(origin: Origin) -> Self {
        Self {
            origin,
            peers: BTreeMap::new(),
            former: BTreeMap::new(),
            own: OutgoingForwards::default(),
            switches: 0,
            flushes: BTreeMap::new(),
            outputs: Vec::new(),
        }
    }

    /// Adds a node if it is not already known. Returns true if it is new.
    pub(super) fn add_peer(&mut self, now_ms: u64, node: NodeId) -> bool {
        let Entry::Vacant(entry) = self.peers.entry(node) else { return false };
        entry.insert(PeerState::new(now_ms, self.former.remove(&node).unwrap_or_default()));
        true
    }

    /// Removes a node and returns the messages queued for it. Numbering continues if the node comes back.
    pub(super) fn remove_peer(&mut self, node: NodeId) -> Option<OutgoingForwards<C>> {
        let peer = self.peers.remove(&node)?;
        let PeerTerm { term, incoming, .. } = peer.term_state;
        self.former.insert(node, FormerPeer { last: peer.outgoing.last(), term, incoming });
        Some(peer.outgoing)
    }

    /// Takes the pending actions for the driver, in order.
    pub(super) fn take_outputs(&mut self) -> Vec<MeshOutput<V, C>> {
        std::mem::take(&mut self.outputs)
    }

    pub(super) fn output(&mut self, output: MeshOutput<V, C>) {
        self.outputs.push(output);
    }

    pub(super) fn emit(&mut self, event: MeshEvent<V, C>) {
        self.output(MeshOutput::Event(event));
    }

    /// Sends a frame on the peer's path, or drops it if there is none. Rows and unanswered messages are resent on the
    /// next path.
    pub(super) fn send(&mut self, to: NodeId, frame: Frame<MeshValue<V>, C>) {
        if let Some(path) = self.peers.get(&to).and_then(|peer| peer.sending) {
            self.send_on(path, to, frame);
        }
    }

    pub(super) fn send_on(&mut self, path: PeerPath, to: NodeId, frame: Frame<MeshValue<V>, C>) {
        match path {
            PeerPath::Direct(connection) => self.output(MeshOutput::Send(connection, frame)),
            PeerPath::Relay(through) => {
                let to = Origin { node: to, term: self.peers.get(&to).map_or(0, |peer| peer.term_state.term) };
                self.send_relayed(through, self.origin, to, frame);
            }
        }
    }

    /// Sends a relayed frame to its next hop, or drops it if there is no direct connection to that node.
    pub(super) fn send_relayed(&mut self, next: NodeId, from: Origin, to: Origin, frame: Frame<MeshValue<V>, C>) {
        if let Some(PeerPath::Direct(connection)) = self.peers.get(&next).and_then(|peer| peer.sending) {
            self.output(MeshOutput::Send(connection, Frame::Relay { from, to, frame: Box::new(frame) }));
        } else if frame.is_live() {
            self.emit(MeshEvent::Dropped(1));
        }
    }

    /// Notifies a node that the path to it has changed. `flushed` is the old path, if it carried messages that need no
    /// response.
    pub(super) fn send_switch(&mut self, node: NodeId, flushed: Option<PeerPath>) {
        self.switches += 1;
        if let Some(replaced) = flushed {
            self.begin_flush(node, replaced);
        }
        self.send(node, Frame::Switch(self.switches));
    }

    pub(super) fn probe_soon(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.term_state.probes.is_wanted = true;
        }
    }

    /// Returns the other nodes that are responding.
    pub(super) fn steady_peers(&self) -> impl Iterator<Item = NodeId> {
        self.peers.iter().filter(|(_, peer)| peer.liveness == PeerLiveness::Steady).map(|(node, _)| *node)
    }

    /// Returns true for this node and for nodes that are responding.
    pub(super) fn is_steady(&self, node: NodeId) -> bool {
        node == self.origin.node || self.peers.get(&node).is_some_and(|peer| peer.liveness == PeerLiveness::Steady)
    }

    pub(super) fn has_path_to(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.sending.is_some())
    }

    /// Returns true if all members have been responding without interruption for [`FULLY_SYNCED_MS`], and therefore
    /// have all older rows.
    pub(super) fn is_fully_synced(&self, now_ms: u64) -> bool {
        let is_settled = |since_ms: u64| now_ms >= since_ms + FULLY_SYNCED_MS;
        self.peers
            .values()
            .all(|peer| peer.term_state.rows.has_received_all && peer.steady_since_ms.is_some_and(is_settled))
    }

    /// Returns true while another node's rows have only partly arrived. A replaced row may be missing until the rest
    /// arrive.
    pub(super) fn is_partial(&self) -> bool {
        self.peers.values().any(|peer| peer.term_state.rows.is_partial)
    }

    /// Returns true if `node` has confirmed this node's rows up to `number`.
    pub(super) fn is_known_by(&self, node: NodeId, number: u64) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.term_state.rows.confirmed_by_peer >= number)
    }
}

/// Numbered messages and their responses.
impl<V, C: Clone> Links<V, C> {
    pub(super) fn on_forward(&mut self, from: Origin, forward: Forward<C>) {
        let Some(peer) = self.peers.get_mut(&from.node) else { return };
        match peer.term_state.incoming.receive(&forward) {
            ForwardAction::New => {
                let Forward { number, audience, content, .. } = forward;
                self.emit_arrival(from, Some(number), audience, content);
            }
            ForwardAction::Answered(reply) => {
                let number = forward.number;
                self.send(from.node, Frame::Answer { first: number, last: number, reply });
            }
            ForwardAction::Ignored => {}
        }
    }

    /// Passes a message from another node to the host.
    pub(super) fn emit_arrival(&mut self, from: Origin, number: Option<u64>, audience: Audience, content: C) {
        let audience = Audience { after_row: 0, ..audience };
        self.emit(MeshEvent::Arrived { from, number, audience, content });
    }

    /// Responds to messages received from another node.
    pub(super) fn send_answers(&mut self, from: Origin, replies: impl IntoIterator<Item = (u64, Reply)>) {
        let present = self.peers.get_mut(&from.node).map(|peer| (peer.term_state.term, &mut peer.term_state.incoming));
        let former = self.former.get_mut(&from.node).map(|former| (former.term, &mut former.incoming));
        let Some((_, incoming)) = present.or(former).filter(|(term, _)| *term == from.term) else { return };
        let is_due = |(number, reply): &(u64, Reply)| incoming.answer(*number, reply);
        let due: Vec<(u64, Reply)> = replies.into_iter().filter(is_due).collect();
        for same in due.chunk_by(|(number, reply), next| next.0 == number + 1 && next.1 == *reply) {
            if let ([(first, reply), ..], Some((last, _))) = (same, same.last()) {
                self.send(from.node, Frame::Answer { first: *first, last: *last, reply: reply.clone() });
            }
        }
    }

    pub(super) fn resend_unanswered(&mut self, node: NodeId) {
        let Some(peer) = self.peers.get(&node) else {
            return;
        };
        let unanswered: Vec<_> = peer.outgoing.unanswered().collect();
        for mut forward in unanswered {
            forward.audience.after_row = 0; // the row may be among those of a long merge by now
            self.send(node, Frame::Forward(forward));
        }
    }

    pub(super) fn outgoing_mut(&mut self, to: NodeId) -> Option<&mut OutgoingForwards<C>> {
        if to == self.origin.node {
            Some(&mut self.own)
        } else {
            self.peers.get_mut(&to).map(|peer| &mut peer.outgoing)
        }
    }

    pub(super) fn outgoing(&self, to: NodeId) -> Option<&OutgoingForwards<C>> {
        if to == self.origin.node { Some(&self.own) } else { self.peers.get(&to).map(|peer| &peer.outgoing) }
    }

    pub(super) fn has_capacity(&self, node: NodeId, tenant: TenantId) -> bool {
        self.outgoing(node).is_some_and(|outgoing| outgoing.has_capacity_for(tenant))
    }

    /// Returns true if the node is responding and has capacity for another message from this tenant.
    pub(super) fn can_accept_more(&self, node: NodeId, tenant: TenantId) -> bool {
        self.is_steady(node) && self.has_capacity(node, tenant)
    }
}

/// A path change loses no QoS 0 messages, as long as the old path still works.
///
/// These messages are never resent, so the sender ends the old path with a [`Frame::Flush`] and holds back later ones
/// until the response arrives. If it never does, the sender continues anyway, and the receiver drops and counts any
/// messages that arrive too late.
impl<V, C: Clone> Links<V, C> {
    /// Sends a message that needs no response, after any pending flush. Drops it if there is no path.
    pub(super) fn send_in_order(&mut self, to: NodeId, frame: Frame<MeshValue<V>, C>) {
        if let Some(flush) = self.flushes.get_mut(&to) {
            flush.held.push(frame);
            if flush.held.len() >= FLUSH_MESSAGES_MAX {
                self.end_flush(to);
            }
        } else if let Some(peer) = self.peers.get_mut(&to).filter(|peer| peer.sending.is_some()) {
            peer.term_state.needs_flush = true;
            peer.term_state.probes.has_sent_live = true;
            self.send(to, frame);
        } else {
            self.emit(MeshEvent::Dropped(1));
        }
    }

    pub(super) fn on_flushed(&mut self, node: NodeId, number: u64) {
        if self.flushes.get(&node).is_some_and(|flush| flush.number == number) {
            self.end_flush(node);
        }
    }

    /// Abandons flushes that have timed out. The timeout is measured in ticks, so that a stall on this node is not
    /// blamed on a path.
    pub(super) fn tick_flushes(&mut self) {
        self.flushes.values_mut().for_each(|flush| flush.ticks += 1);
        while let Some((&node, _)) = self.flushes.iter().find(|(_, flush)| flush.ticks > FLUSH_TICKS) {
            self.end_flush(node);
        }
    }

    /// Flushes the path that the latest switch replaced.
    fn begin_flush(&mut self, node: NodeId, replaced: PeerPath) {
        let number = self.switches;
        self.send_on(replaced, node, Frame::Flush(number));
        self.flushes.insert(node, Flush { number, ticks: 0, held: Vec::new() });
    }

    fn end_flush(&mut self, node: NodeId) {
        for frame in self.flushes.remove(&node).into_iter().flat_map(|flush| flush.held) {
            self.send_in_order(node, frame);
        }
    }
}

/// A flush that is awaiting its response.
#[derive(Debug)]
struct Flush<V, C> {
    /// Number of the switch that caused it.
    number: u64,
    ticks: u64,
    held: Vec<Frame<MeshValue<V>, C>>,
}
