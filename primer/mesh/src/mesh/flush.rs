//! A change of path loses no message at QoS 0, as long as the old path still works.
//!
//! Such messages are not repeated, so the sender ends the old path with a [`Frame::Flush`], and holds later ones back
//! until the answer. If none comes, it goes on, and the receiver drops and counts what arrives too late.

use super::{Event, Mesh, Value, peer::Path};
use crate::{
    feed::RowValue,
    frame::Frame,
    id::NodeId,
    limits::{FLUSH_MESSAGES_MAX, FLUSH_TICKS},
};

/// Flush without an answer.
#[derive(Debug)]
pub(super) struct Flush<V, C> {
    /// Number of its switch.
    number: u64,
    ticks: u64,
    held: Vec<Frame<Value<V>, C>>,
}

impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Flushes the path that the latest switch has replaced.
    pub(super) fn begin_flush(&mut self, node: NodeId, replaced: Path) {
        let number = self.switches;
        self.send_on(replaced, node, Frame::Flush(number));
        self.flushes.insert(node, Flush { number, ticks: 0, held: Vec::new() });
    }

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

    fn end_flush(&mut self, node: NodeId) {
        for frame in self.flushes.remove(&node).into_iter().flat_map(|flush| flush.held) {
            self.send_in_order(node, frame);
        }
    }
}
