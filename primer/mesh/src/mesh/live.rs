//! Messages that need no answer (QoS 0). A message for several nodes of another zone crosses to that zone once.
//!
//! All such messages for a zone go through one of its nodes, the *entry*, also those for a single node. Messages of one
//! publisher would otherwise overtake each other. The entry is the first receiver in its zone, and stays until it falls
//! silent or closes its connection. Messages that the former entry passes on after that are dropped if they are late.

use std::collections::BTreeMap;

use super::{Event, Mesh, Value};
use crate::{
    feed::RowValue,
    frame::{Frame, Multicast},
    id::{NodeId, Origin},
    routes::Audience,
};

impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Sends a message to some nodes. Drops it for those to which there is no way.
    pub(super) fn send_live(&mut self, receivers: BTreeMap<NodeId, Audience>, content: &C) {
        let mut by_entry: BTreeMap<NodeId, Vec<(NodeId, Audience)>> = BTreeMap::new();
        for (to, mut audience) in receivers {
            audience.after_row = self.row_before_message(to);
            if self.is_in_own_zone(to) {
                self.send_in_order(to, Frame::Live(audience, content.clone()));
            } else if let Some(entry) = self.entry_for(to) {
                by_entry.entry(entry).or_default().push((to, audience));
            } else {
                self.tell(Event::Dropped(1));
            }
        }
        for (entry, receivers) in by_entry {
            self.multicasts += 1;
            let multicast =
                Multicast { from: self.origin, number: self.multicasts, receivers, content: content.clone() };
            self.send_in_order(entry, Frame::Multicast(multicast));
        }
    }

    /// Handles a frame for which [`Frame::is_live`] is true.
    pub(super) fn on_live(&mut self, sender: Origin, frame: Frame<Value<V>, C>) {
        match frame {
            Frame::Live(audience, content) => self.tell_arrival(sender, None, audience, content),
            Frame::Multicast(multicast) => self.on_multicast(sender.node, multicast),
            _ => {}
        }
    }

    fn on_multicast(&mut self, sender: NodeId, Multicast { from, number, receivers, content }: Multicast<C>) {
        for (to, audience) in receivers {
            let content = content.clone();
            if to == self.origin.node && self.is_in_order(from, sender, number) {
                self.tell_arrival(from, None, audience, content);
            } else if sender == from.node {
                let receivers = vec![(to, audience)];
                self.send_in_order(to, Frame::Multicast(Multicast { from, number, receivers, content }));
            } else {
                self.tell(Event::Dropped(1));
            }
        }
    }

    /// Records the arrival of a message. Returns false if a later message has come by another way.
    ///
    /// On one way the numbers need not ascend, because the host lets the messages of a busy user wait for the others.
    fn is_in_order(&mut self, from: Origin, sender: NodeId, number: u64) -> bool {
        let Some(incarnation) = self.peers.get_mut(&from.node).map(|peer| &mut peer.incarnation) else { return true };
        if incarnation.term != from.term {
            // An entry can still have messages of an earlier process, while those of the present one arrive.
            let is_overtaken = from.term < incarnation.term && incarnation.multicast_sender.is_some();
            return !is_overtaken;
        }
        let is_in_order = incarnation.multicast_sender == Some(sender) || number > incarnation.last_multicast;
        if is_in_order {
            incarnation.multicast_sender = Some(sender);
            incarnation.last_multicast = number.max(incarnation.last_multicast);
        }
        is_in_order
    }

    /// Returns true if a node is known to be in the zone of this one.
    fn is_in_own_zone(&self, node: NodeId) -> bool {
        let zones = self.plumtree.zone_of(self.origin.node).zip(self.plumtree.zone_of(node));
        zones.is_some_and(|(own, other)| own == other)
    }

    /// Returns the entry for a node whose zone is another or unknown; `None` if there is no way.
    fn entry_for(&mut self, to: NodeId) -> Option<NodeId> {
        let Some(zone) = self.plumtree.zone_of(to) else {
            // Earlier or later messages may go through an entry, so this one needs its number too.
            return self.has_path_to(to).then_some(to);
        };
        let is_fit = |entry: &NodeId| {
            self.plumtree.contains(*entry) && self.plumtree.zone_of(*entry) == Some(zone) && self.has_path_to(*entry)
        };
        if let Some(entry) = self.live_entries.get(zone).copied().filter(is_fit) {
            return Some(entry);
        }
        if !self.has_path_to(to) {
            return None;
        }
        self.live_entries.insert(zone.to_owned(), to);
        Some(to)
    }

    fn has_path_to(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.sending.is_some())
    }
}
