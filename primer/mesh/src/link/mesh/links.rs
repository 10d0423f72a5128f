//! The other nodes, the frames and numbered messages for them, and the outputs of the mesh.

use std::collections::{BTreeMap, btree_map::Entry};

use primer_core::shares::TenantId;

use super::{
    output::{Event, Output},
    peer::{FormerPeer, Incarnation, Path, Peer, Presence},
    value::Value,
};
use crate::{
    id::{NodeId, Origin},
    limits::{FLUSH_MESSAGES_MAX, FLUSH_TICKS, WHOLE_MS},
    link::{
        forwards::{Arrival, Forward, Outgoing, Reply},
        frame::Frame,
    },
    routes::Audience,
};

/// Links of a node to all other nodes. Every part of the mesh sends through them, which keeps all outputs in order.
#[derive(Debug)]
pub(super) struct Links<V, C> {
    pub(super) origin: Origin,
    pub(super) peers: BTreeMap<NodeId, Peer<C>>,
    /// Nodes that have left.
    former: BTreeMap<NodeId, FormerPeer>,
    /// Messages for share groups that have come back to this node.
    own: Outgoing<C>,
    /// Number of the last switch to another path.
    switches: u64,
    flushes: BTreeMap<NodeId, Flush<V, C>>,
    outputs: Vec<Output<V, C>>,
}

impl<V, C: Clone> Links<V, C> {
    pub(super) fn new(origin: Origin) -> Self {
        Self {
            origin,
            peers: BTreeMap::new(),
            former: BTreeMap::new(),
            own: Outgoing::default(),
            switches: 0,
            flushes: BTreeMap::new(),
            outputs: Vec::new(),
        }
    }

    /// Adds a node unless it is known. Returns true if it is new.
    pub(super) fn add_peer(&mut self, now_ms: u64, node: NodeId) -> bool {
        let Entry::Vacant(entry) = self.peers.entry(node) else { return false };
        entry.insert(Peer::new(now_ms, self.former.remove(&node).unwrap_or_default()));
        true
    }

    /// Removes a node, and returns the messages for it. Their numbers go on if the node returns.
    pub(super) fn remove_peer(&mut self, node: NodeId) -> Option<Outgoing<C>> {
        let peer = self.peers.remove(&node)?;
        let Incarnation { term, incoming, .. } = peer.incarnation;
        self.former.insert(node, FormerPeer { last: peer.outgoing.last(), term, incoming });
        Some(peer.outgoing)
    }

    /// Takes the actions for the driver, in order.
    pub(super) fn take_outputs(&mut self) -> Vec<Output<V, C>> {
        std::mem::take(&mut self.outputs)
    }

    pub(super) fn output(&mut self, output: Output<V, C>) {
        self.outputs.push(output);
    }

    pub(super) fn tell(&mut self, event: Event<V, C>) {
        self.output(Output::Event(event));
    }

    /// Sends a frame on the peer's path. Without a path, the frame is dropped: rows and unanswered messages are sent
    /// again on the next path.
    pub(super) fn send(&mut self, to: NodeId, frame: Frame<Value<V>, C>) {
        if let Some(path) = self.peers.get(&to).and_then(|peer| peer.sending) {
            self.send_on(path, to, frame);
        }
    }

    pub(super) fn send_on(&mut self, path: Path, to: NodeId, frame: Frame<Value<V>, C>) {
        match path {
            Path::Direct(connection) => self.output(Output::Send(connection, frame)),
            Path::Relay(through) => {
                let to = Origin { node: to, term: self.peers.get(&to).map_or(0, |peer| peer.incarnation.term) };
                self.send_relayed(through, self.origin, to, frame);
            }
        }
    }

    /// Sends a relayed frame on its next hop. Drops it if there is no direct connection to that node.
    pub(super) fn send_relayed(&mut self, next: NodeId, from: Origin, to: Origin, frame: Frame<Value<V>, C>) {
        if let Some(Path::Direct(connection)) = self.peers.get(&next).and_then(|peer| peer.sending) {
            self.output(Output::Send(connection, Frame::Relay { from, to, frame: Box::new(frame) }));
        } else if frame.is_live() {
            self.tell(Event::Dropped(1));
        }
    }

    /// Tells a node that the path to it is new. `flushed` is the former path if messages without an answer are on it.
    pub(super) fn send_switch(&mut self, node: NodeId, flushed: Option<Path>) {
        self.switches += 1;
        if let Some(replaced) = flushed {
            self.begin_flush(node, replaced);
        }
        self.send(node, Frame::Switch(self.switches));
    }

    pub(super) fn probe_soon(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.incarnation.probes.is_wanted = true;
        }
    }

    /// Returns the other nodes that answer.
    pub(super) fn steady_peers(&self) -> impl Iterator<Item = NodeId> {
        self.peers.iter().filter(|(_, peer)| peer.presence == Presence::Steady).map(|(node, _)| *node)
    }

    /// Returns true for this node and for nodes that answer.
    pub(super) fn is_steady(&self, node: NodeId) -> bool {
        node == self.origin.node || self.peers.get(&node).is_some_and(|peer| peer.presence == Presence::Steady)
    }

    pub(super) fn has_path_to(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.sending.is_some())
    }

    /// Returns true if all members have answered without a break for [`WHOLE_MS`], and so have all older rows.
    pub(super) fn is_whole(&self, now_ms: u64) -> bool {
        let has_lasted = |since_ms: u64| now_ms >= since_ms + WHOLE_MS;
        self.peers.values().all(|peer| peer.incarnation.has_told && peer.steady_since_ms.is_some_and(has_lasted))
    }

    /// Returns true while rows of another node have arrived only in part. A replaced row may be missing until then.
    pub(super) fn is_partial(&self) -> bool {
        self.peers.values().any(|peer| peer.incarnation.is_partial)
    }

    /// Returns true if `node` has said that it knows the rows of this node up to `number`.
    pub(super) fn is_known_by(&self, node: NodeId, number: u64) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.incarnation.knows >= number)
    }
}

/// Numbered messages, and their answers.
impl<V, C: Clone> Links<V, C> {
    pub(super) fn on_forward(&mut self, from: Origin, forward: Forward<C>) {
        let Some(peer) = self.peers.get_mut(&from.node) else { return };
        match peer.incarnation.incoming.receive(&forward) {
            Arrival::New => {
                let Forward { number, audience, content, .. } = forward;
                self.tell_arrival(from, Some(number), audience, content);
            }
            Arrival::Answered(reply) => {
                let number = forward.number;
                self.send(from.node, Frame::Answer { first: number, last: number, reply });
            }
            Arrival::Ignored => {}
        }
    }

    /// Gives a message of another node to the host.
    pub(super) fn tell_arrival(&mut self, from: Origin, number: Option<u64>, audience: Audience, content: C) {
        let audience = Audience { after_row: 0, ..audience };
        self.tell(Event::Arrived { from, number, audience, content });
    }

    /// Answers messages that have arrived from another node.
    pub(super) fn send_answers(&mut self, from: Origin, replies: impl IntoIterator<Item = (u64, Reply)>) {
        let present = self.peers.get_mut(&from.node).map(|one| (one.incarnation.term, &mut one.incarnation.incoming));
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

    pub(super) fn repeat_unanswered(&mut self, node: NodeId) {
        let Some(peer) = self.peers.get(&node) else {
            return;
        };
        let unanswered: Vec<_> = peer.outgoing.unanswered().collect();
        for mut forward in unanswered {
            forward.audience.after_row = 0; // the row may be among those of a long merge by now
            self.send(node, Frame::Forward(forward));
        }
    }

    pub(super) fn outgoing_mut(&mut self, to: NodeId) -> Option<&mut Outgoing<C>> {
        if to == self.origin.node {
            Some(&mut self.own)
        } else {
            self.peers.get_mut(&to).map(|peer| &mut peer.outgoing)
        }
    }

    pub(super) fn outgoing(&self, to: NodeId) -> Option<&Outgoing<C>> {
        if to == self.origin.node { Some(&self.own) } else { self.peers.get(&to).map(|peer| &peer.outgoing) }
    }

    pub(super) fn has_room(&self, node: NodeId, tenant: TenantId) -> bool {
        self.outgoing(node).is_some_and(|outgoing| outgoing.has_room_for(tenant))
    }

    /// Returns true for a node that answers and has room for another message of a tenant.
    pub(super) fn takes_more(&self, node: NodeId, tenant: TenantId) -> bool {
        self.is_steady(node) && self.has_room(node, tenant)
    }
}

/// A change of path loses no message at QoS 0, as long as the old path still works.
///
/// Such messages are not repeated, so the sender ends the old path with a [`Frame::Flush`], and holds later ones back
/// until the answer. If none comes, it goes on, and the receiver drops and counts what arrives too late.
impl<V, C: Clone> Links<V, C> {
    /// Sends a message that needs no answer, after any flush. Drops it if there is no path.
    pub(super) fn send_in_order(&mut self, to: NodeId, frame: Frame<Value<V>, C>) {
        if let Some(flush) = self.flushes.get_mut(&to) {
            flush.held.push(frame);
            if flush.held.len() >= FLUSH_MESSAGES_MAX {
                self.end_flush(to);
            }
        } else if let Some(peer) = self.peers.get_mut(&to).filter(|peer| peer.sending.is_some()) {
            peer.incarnation.needs_flush = true;
            peer.incarnation.probes.has_sent_live = true;
            self.send(to, frame);
        } else {
            self.tell(Event::Dropped(1));
        }
    }

    pub(super) fn on_flushed(&mut self, node: NodeId, number: u64) {
        if self.flushes.get(&node).is_some_and(|flush| flush.number == number) {
            self.end_flush(node);
        }
    }

    /// Gives up the flushes that have had their time. Ticks count, because a stall of this node is no fault of a path.
    pub(super) fn tick_flushes(&mut self) {
        self.flushes.values_mut().for_each(|flush| flush.ticks += 1);
        while let Some((&node, _)) = self.flushes.iter().find(|(_, flush)| flush.ticks > FLUSH_TICKS) {
            self.end_flush(node);
        }
    }

    /// Flushes the path that the latest switch has replaced.
    fn begin_flush(&mut self, node: NodeId, replaced: Path) {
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

/// Flush without an answer.
#[derive(Debug)]
struct Flush<V, C> {
    /// Number of its switch.
    number: u64,
    ticks: u64,
    held: Vec<Frame<Value<V>, C>>,
}
