//! Keeps the replicated table in sync across nodes: gossip spreads new rows, and periodic comparisons recover missed
//! ones.

use std::collections::BTreeMap;

use super::{
    links::Links,
    output::MeshEvent,
    peer::{Merge, PeerLiveness, PeerState},
    value::{MEMBER, MeshValue},
};
use crate::{
    id::{Mark, NodeId, Origin},
    limits::{EXCHANGE_MS, FORGET_EVERY_MS, WAN_EXCHANGE_MS},
    link::frame::Frame,
    table::{
        Batch, Feed, MergeResult, RowValue, SeenNumbers,
        plumtree::{Edge, Plumtree},
    },
};

/// A node's copy of the table and its synchronization state.
#[derive(Debug)]
pub(super) struct TableSync<V> {
    origin: Origin,
    pub(super) feed: Feed<MeshValue<V>>,
    pub(super) plumtree: Plumtree,
    /// The latest row received from each other writer since the previous tick.
    unannounced: SeenNumbers,
    /// Number of the latest locally written row as of the previous tick.
    written_at_tick: u64,
    /// The row number last reported in [`MeshEvent::Known`].
    known: u64,
    next_exchange_ms: u64,
    /// Time of the last periodic comparison.
    compared_ms: u64,
    /// The peer used for the last periodic comparison.
    exchanged_with: Option<NodeId>,
}

impl<V: RowValue> TableSync<V> {
    pub(super) fn new(now_ms: u64, origin: Origin) -> Self {
        Self {
            origin,
            feed: Feed::new(origin),
            plumtree: Plumtree::new(origin.node),
            unannounced: SeenNumbers::new(),
            written_at_tick: 0,
            known: 0,
            next_exchange_ms: now_ms + EXCHANGE_MS,
            compared_ms: now_ms,
            exchanged_with: None,
        }
    }

    pub(super) fn write_row<C: Clone>(
        &mut self,
        links: &mut Links<V, C>,
        now_ms: u64,
        key: &[u8],
        value: MeshValue<V>,
    ) {
        let batch = self.feed.write(now_ms, key, value);
        self.broadcast(links, &batch);
        self.report_known_rows(links);
    }

    pub(super) fn delete_row<C: Clone>(&mut self, links: &mut Links<V, C>, now_ms: u64, key: &[u8]) {
        if let Some(batch) = self.feed.delete(now_ms, key) {
            self.broadcast(links, &batch);
            self.report_known_rows(links);
        }
    }

    /// Notifies the host when the highest row number known to all steady nodes changes.
    pub(super) fn report_known_rows<C: Clone>(&mut self, links: &mut Links<V, C>) {
        let steady = links.peers.values().filter(|peer| peer.liveness == PeerLiveness::Steady);
        let known =
            steady.map(|peer| peer.term_state.rows.confirmed_by_peer).min().unwrap_or_else(|| self.feed.written());
        if std::mem::replace(&mut self.known, known) != known {
            links.emit(MeshEvent::Known(known));
        }
    }

    /// Tells `writer` which of its rows this node has applied. Does nothing until the last part of a difference has
    /// arrived, because the rows are incomplete until then.
    pub(super) fn confirm<C: Clone>(&self, links: &mut Links<V, C>, writer: NodeId) {
        if links.is_partial() {
            return;
        }
        let Some(peer) = links.peers.get_mut(&writer) else {
            return;
        };
        let known = self.feed.seen_of(Origin { node: writer, term: peer.term_state.term });
        peer.term_state.rows.confirmed_to_peer = known;
        links.send(writer, Frame::Knows(known));
    }

    /// Returns the number of the row that a new message must wait for at node `to`, or 0 if the message cannot overtake
    /// any row.
    pub(super) fn row_before_message<C: Clone>(&self, links: &Links<V, C>, to: NodeId) -> u64 {
        let written = self.feed.written();
        // Transferring the rows of a merge can take minutes, so messages never wait for them.
        let lacks_new_rows = links.peers.get(&to).is_some_and(|peer| {
            peer.term_state.rows.merge == Merge::Done && peer.term_state.rows.confirmed_by_peer < written
        });
        let may_overtake =
            lacks_new_rows && self.is_in_own_tree(to) && !self.plumtree.eager_peers(self.origin).contains(&to);
        if may_overtake { written } else { 0 }
    }

    /// Returns true if the row has not arrived yet and its writer is still responsive.
    pub(super) fn is_row_in_flight<C: Clone>(&self, links: &Links<V, C>, Mark { origin, number }: Mark) -> bool {
        let is_present = links.peers.get(&origin.node).is_some_and(|peer| peer.term_state.term == origin.term);
        self.feed.seen_of(origin) < number && is_present && links.is_steady(origin.node)
    }
}

/// Anti-entropy: comparing the table with those of other nodes.
impl<V: RowValue> TableSync<V> {
    /// When due, compares the table with the next peer's and purges old tombstones.
    pub(super) fn tick_exchange<C: Clone>(&mut self, links: &mut Links<V, C>, now_ms: u64, is_wan: bool) {
        if now_ms < self.next_exchange_ms {
            return;
        }
        self.next_exchange_ms = now_ms + EXCHANGE_MS;
        if !is_wan || now_ms >= self.compared_ms + WAN_EXCHANGE_MS {
            self.compared_ms = now_ms;
            self.compare_with_next(links);
        }
        // An offline member would resurrect rows whose deletion it has not seen.
        if links.is_fully_synced(now_ms) {
            let interval_start_ms = now_ms - now_ms % FORGET_EVERY_MS;
            self.feed.forget_deletions(interval_start_ms);
            self.feed.end_catching_up();
        }
    }

    /// Requests missing rows from a node, unless an earlier request is still outstanding.
    pub(super) fn compare_with<C: Clone>(&self, links: &mut Links<V, C>, node: NodeId) {
        let Some(peer) = links.peers.get_mut(&node) else {
            return;
        };
        if !std::mem::replace(&mut peer.term_state.rows.is_comparing, true) {
            links.send(node, Frame::Compare(self.feed.known().clone()));
        }
    }

    pub(super) fn advance_merge<C: Clone>(&self, links: &mut Links<V, C>, node: NodeId) {
        let Some(PeerState { term_state, .. }) = links.peers.get_mut(&node) else { return };
        if !term_state.rows.has_received_all || term_state.rows.is_comparing {
            return;
        }
        match term_state.rows.merge {
            Merge::Rows(number) if term_state.rows.confirmed_by_peer >= number => {
                term_state.rows.merge = Merge::Backlog;
                self.compare_with(links, node);
            }
            Merge::Backlog => {
                term_state.rows.merge = Merge::Done;
                term_state.rows.is_resuming = false;
            }
            Merge::Rows(_) | Merge::Done => {}
        }
    }

    /// If a lost node had sent only part of a difference, requests the rest from another node.
    pub(super) fn catch_up_elsewhere<C: Clone>(&self, links: &mut Links<V, C>, lost: NodeId) {
        let was_partial =
            links.peers.get_mut(&lost).is_some_and(|peer| std::mem::take(&mut peer.term_state.rows.is_partial));
        let other = links.peers.iter_mut().find(|(_, peer)| peer.liveness == PeerLiveness::Steady);
        if let Some((node, peer)) = other.filter(|_| was_partial) {
            peer.term_state.rows.is_partial = true;
            peer.term_state.rows.is_comparing = false;
            let node = *node;
            self.compare_with(links, node);
        }
    }

    /// Asks the next peer for any rows this node is missing. Usually there are none.
    fn compare_with_next<C: Clone>(&mut self, links: &mut Links<V, C>) {
        let next =
            links.steady_peers().find(|node| Some(*node) > self.exchanged_with).or_else(|| links.steady_peers().next());
        self.exchanged_with = next;
        let Some(node) = next else { return };
        if let Some(peer) = links.peers.get_mut(&node) {
            peer.term_state.rows.is_comparing = false; // an earlier answer may be lost
        }
        self.compare_with(links, node);
    }
}

/// Dissemination of new rows. [`Plumtree`] maintains the trees, and these methods send the frames.
///
/// Rows are only announced where a push might fail, so a healthy cluster sends no announcements:
///
/// | announcer | hearer | rows |
/// |---|---|---|
/// | the writer | a node that has not confirmed them for a tick | its own |
/// | any node | a neighbour that does not reach the writer | all that have arrived since the last tick |
/// | any node | its eager peers | those that a comparison has brought, and that it therefore has not pushed |
/// | any node | all nodes | the row of a member, if a comparison has brought it |
impl<V: RowValue> TableSync<V> {
    /// Broadcasts locally written rows.
    pub(super) fn broadcast<C: Clone>(&self, links: &mut Links<V, C>, batch: &Batch<MeshValue<V>>) {
        let mut receivers = self.plumtree.eager_peers(self.origin);
        receivers.extend(links.peers.keys().filter(|node| !self.is_in_own_tree(**node)));
        for node in receivers {
            links.send(node, Frame::Rows(batch.clone()));
        }
    }

    /// Applies rows pushed by a peer, and forwards them if they are new.
    pub(super) fn on_push<C: Clone>(
        &mut self,
        links: &mut Links<V, C>,
        now_ms: u64,
        from: NodeId,
        batch: &Batch<MeshValue<V>>,
    ) -> MergeResult<MeshValue<V>> {
        let seen_before = self.feed.seen_of(batch.origin);
        let merged = self.feed.apply_batch(now_ms, batch);
        let Some(last) = batch.rows.last().map(|row| row.mark).filter(|_| !merged.has_gap) else { return merged };
        if last.number <= seen_before {
            if let Some(Edge { writer, peer }) = self.plumtree.handle_duplicate(now_ms, from, last) {
                links.send(peer, Frame::Prune(writer));
            }
            return merged;
        }
        self.plumtree.handle_push(now_ms, from, last);
        self.note_progress(now_ms, last);
        for node in self.plumtree.eager_peers(batch.origin).into_iter().filter(|node| *node != from) {
            links.send(node, Frame::Rows(batch.clone()));
        }
        merged
    }

    /// Announces the rows received in a difference. `seen_before` is what the feed had seen before applying it.
    pub(super) fn announce_difference<C: Clone>(
        &mut self,
        links: &mut Links<V, C>,
        now_ms: u64,
        from: NodeId,
        seen_before: &SeenNumbers,
        merged: &MergeResult<MeshValue<V>>,
    ) {
        let seen = self.feed.known().seen.iter().map(|(origin, number)| Mark { origin: *origin, number: *number });
        let is_new = |last: &Mark| last.origin != self.origin && seen_before.get(&last.origin) < Some(&last.number);
        let mut announcements: BTreeMap<NodeId, Vec<Mark>> = BTreeMap::new();
        for last in seen.filter(is_new).collect::<Vec<_>>() {
            self.note_progress(now_ms, last);
            for node in self.plumtree.eager_peers(last.origin) {
                announcements.entry(node).or_default().push(last);
            }
        }
        // Nodes that joined at the same time are not in each other's trees yet.
        for member in merged.changed.iter().filter(|row| row.key.first() == Some(&MEMBER)) {
            for node in links.steady_peers() {
                announcements.entry(node).or_default().push(member.mark);
            }
        }
        announcements.remove(&from);
        for (node, marks) in announcements {
            links.send(node, Frame::Announce { marks, is_eager: true });
        }
    }

    /// Handles an announcement. If it is eager, no push is in flight for its rows.
    pub(super) fn on_announcement<C: Clone>(
        &mut self,
        links: &mut Links<V, C>,
        now_ms: u64,
        from: NodeId,
        marks: &[Mark],
        is_eager: bool,
    ) {
        for last in marks {
            let is_missing = last.origin != self.origin && self.feed.seen_of(last.origin) < last.number;
            match is_missing {
                true if is_eager => self.compare_with(links, from),
                true => self.plumtree.handle_announcement(now_ms, from, *last),
                // The writer has not received our confirmation. A relay may have dropped it.
                false if last.origin.node == from => self.confirm(links, from),
                false => {}
            }
        }
    }

    /// Sends this tick's announcements and grafts.
    pub(super) fn tick_gossip<C: Clone>(&mut self, links: &mut Links<V, C>, now_ms: u64) {
        self.announce_unconfirmed(links);
        self.announce_to_neighbors(links, now_ms);
        for Edge { writer, peer } in self.plumtree.take_grafts(now_ms) {
            links.send(peer, Frame::Graft(writer));
            self.compare_with(links, peer);
        }
    }

    fn is_in_own_tree(&self, node: NodeId) -> bool {
        self.plumtree.contains(self.origin.node) && self.plumtree.contains(node)
    }

    fn note_progress(&mut self, now_ms: u64, last: Mark) {
        self.plumtree.handle_progress(now_ms, last);
        self.unannounced.insert(last.origin, last.number);
    }

    /// Announces local rows written before the previous tick to the nodes that have not confirmed them.
    fn announce_unconfirmed<C: Clone>(&mut self, links: &mut Links<V, C>) {
        let overdue = std::mem::replace(&mut self.written_at_tick, self.feed.written());
        let is_late = |node: &NodeId| !links.is_known_by(*node, overdue) && self.is_in_own_tree(*node);
        let late: Vec<NodeId> = links.peers.keys().copied().filter(is_late).collect();
        if late.is_empty() {
            return;
        }
        let eager_peers = self.plumtree.eager_peers(self.origin);
        for node in late {
            let is_eager = eager_peers.contains(&node);
            // The row may still be in transit on a slow link to the zone, and each graft would resend it over that
            // link.
            let number = if is_eager { overdue } else { overdue.min(self.known_in_zone_of(links, node)) };
            if !links.is_known_by(node, number) {
                links.send(node, Frame::Announce { marks: vec![Mark { origin: self.origin, number }], is_eager });
            }
        }
    }

    /// Returns the number of the latest local row that has reached `node`'s zone.
    fn known_in_zone_of<C: Clone>(&self, links: &Links<V, C>, node: NodeId) -> u64 {
        let entry = self.plumtree.zone_of(node).and_then(|zone| self.plumtree.entry(zone, self.origin.node));
        let entry = entry.filter(|entry| *entry != node).and_then(|entry| links.peers.get(&entry));
        entry.map_or(self.feed.written(), |entry| entry.term_state.rows.confirmed_by_peer)
    }

    /// Announces other writers' new rows to the neighbors that cannot reach those writers directly.
    fn announce_to_neighbors<C: Clone>(&mut self, links: &mut Links<V, C>, now_ms: u64) {
        let news = std::mem::take(&mut self.unannounced);
        let mut announcements = Vec::new();
        for (node, peer) in links.peers.iter().filter(|(_, peer)| peer.is_direct(now_ms)) {
            let missed = news.iter().filter(|(origin, _)| peer.term_state.misses.contains(&origin.node));
            let marks: Vec<Mark> = missed.map(|(origin, number)| Mark { origin: *origin, number: *number }).collect();
            if !marks.is_empty() {
                announcements.push((*node, marks));
            }
        }
        for (node, marks) in announcements {
            links.send(node, Frame::Announce { marks, is_eager: false });
        }
    }
}
