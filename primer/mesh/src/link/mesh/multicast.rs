//! Messages that need no response (QoS 0). A message for several nodes in another zone is sent to that zone only once.
//!
//! All such messages for a zone, even those for a single node, go through one of its nodes: the *entry*. Otherwise, one
//! publisher's messages could overtake each other. The first receiver in a zone becomes its entry, and remains so until
//! it goes silent or closes its connection. Messages that a former entry forwards after that are dropped if they arrive
//! late.

use std::collections::BTreeMap;

use super::{links::Links, output::MeshEvent, peer::LastMulticast, table_sync::TableSync, value::MeshValue};
use crate::{
    id::{NodeId, Origin},
    link::frame::{Frame, Multicast},
    routes::Audience,
    table::{RowValue, plumtree::Plumtree},
};

/// Sends messages that need no response.
#[derive(Debug, Default)]
pub(super) struct Multicaster {
    /// The entry node for each other zone.
    live_entries: BTreeMap<String, NodeId>,
    /// Sequence number of the last [`Multicast`].
    multicasts: u64,
}

impl Multicaster {
    /// Sends a message to the given nodes, dropping it for any that are unreachable.
    pub(super) fn send_live<V: RowValue, C: Clone>(
        &mut self,
        links: &mut Links<V, C>,
        table: &TableSync<V>,
        receivers: BTreeMap<NodeId, Audience>,
        content: &C,
    ) {
        let mut by_entry: BTreeMap<NodeId, Vec<(NodeId, Audience)>> = BTreeMap::new();
        for (to, mut audience) in receivers {
            audience.after_row = table.row_before_message(links, to);
            if is_in_own_zone(&table.plumtree, links.origin.node, to) {
                links.send_in_order(to, Frame::Live(audience, content.clone()));
            } else if let Some(entry) = self.entry_for(links, table, to) {
                by_entry.entry(entry).or_default().push((to, audience));
            } else {
                links.emit(MeshEvent::Dropped(1));
            }
        }
        for (entry, receivers) in by_entry {
            self.multicasts += 1;
            let multicast =
                Multicast { from: links.origin, number: self.multicasts, receivers, content: content.clone() };
            links.send_in_order(entry, Frame::Multicast(multicast));
        }
    }

    /// Returns the entry for a node in another or an unknown zone, or `None` if it is unreachable.
    fn entry_for<V: RowValue, C: Clone>(
        &mut self,
        links: &Links<V, C>,
        table: &TableSync<V>,
        to: NodeId,
    ) -> Option<NodeId> {
        let Some(zone) = table.plumtree.zone_of(to) else {
            // Earlier or later messages may go through an entry, so this one needs a sequence number too.
            return links.has_path_to(to).then_some(to);
        };
        let is_usable = |entry: &NodeId| {
            table.plumtree.contains(*entry) && table.plumtree.zone_of(*entry) == Some(zone) && links.has_path_to(*entry)
        };
        if let Some(entry) = self.live_entries.get(zone).copied().filter(is_usable) {
            return Some(entry);
        }
        if !links.has_path_to(to) {
            return None;
        }
        self.live_entries.insert(zone.to_owned(), to);
        Some(to)
    }
}

/// Handles a frame for which [`Frame::is_live`] is true.
pub(super) fn on_live<V, C: Clone>(links: &mut Links<V, C>, sender: Origin, frame: Frame<MeshValue<V>, C>) {
    match frame {
        Frame::Live(audience, content) => links.emit_arrival(sender, None, audience, content),
        Frame::Multicast(multicast) => on_multicast(links, sender.node, multicast),
        _ => {}
    }
}

fn on_multicast<V, C: Clone>(
    links: &mut Links<V, C>,
    sender: NodeId,
    Multicast { from, number, receivers, content }: Multicast<C>,
) {
    for (to, audience) in receivers {
        let content = content.clone();
        if to == links.origin.node && is_in_order(links, from, sender, number) {
            links.emit_arrival(from, None, audience, content);
        } else if sender == from.node {
            let receivers = vec![(to, audience)];
            links.send_in_order(to, Frame::Multicast(Multicast { from, number, receivers, content }));
        } else {
            links.emit(MeshEvent::Dropped(1));
        }
    }
}

/// Records a message's arrival. Returns false if a later message has already arrived by a different route.
///
/// Numbers need not ascend on a single route, because the host defers a busy user's messages in favor of others.
fn is_in_order<V, C: Clone>(links: &mut Links<V, C>, from: Origin, sender: NodeId, number: u64) -> bool {
    let Some(term_state) = links.peers.get_mut(&from.node).map(|peer| &mut peer.term_state) else { return true };
    if term_state.term != from.term {
        // An entry may still be forwarding an earlier process's messages while the current one's are arriving.
        let is_overtaken = from.term < term_state.term && term_state.last_multicast.is_some();
        return !is_overtaken;
    }
    let last = term_state.last_multicast;
    let highest = last.map_or(0, |last| last.number);
    let is_in_order = last.is_some_and(|last| last.sender == sender) || number > highest;
    if is_in_order {
        term_state.last_multicast = Some(LastMulticast { number: number.max(highest), sender });
    }
    is_in_order
}

/// Returns true if a node is known to be in the same zone as this one.
fn is_in_own_zone(plumtree: &Plumtree, own: NodeId, node: NodeId) -> bool {
    let zones = plumtree.zone_of(own).zip(plumtree.zone_of(node));
    zones.is_some_and(|(own, other)| own == other)
}
