//! Keeps the replicated table equal at all nodes: by gossip for new rows, and by comparisons for missed ones.

use std::collections::BTreeMap;

use super::{
    links::Links,
    output::Event,
    peer::{Merge, Peer, Presence},
    value::{MEMBER, Value},
};
use crate::{
    id::{Mark, NodeId, Origin},
    limits::{EXCHANGE_MS, FORGET_EVERY_MS, WAN_EXCHANGE_MS},
    link::frame::Frame,
    table::{
        Batch, Feed, Merged, RowValue, Seen,
        plumtree::{Edge, Plumtree},
    },
};

/// A node's copy of the table, and the state of its exchange with the other nodes.
#[derive(Debug)]
pub(super) struct TableSync<V> {
    origin: Origin,
    pub(super) feed: Feed<Value<V>>,
    pub(super) plumtree: Plumtree,
    /// Last rows of other writers that have arrived since the last tick.
    unannounced: Seen,
    /// Number of the last own row at the last tick.
    written_at_tick: u64,
    /// Number in the last [`Event::Known`].
    known: u64,
    next_exchange_ms: u64,
    /// Time of the last periodic comparison.
    compared_ms: u64,
    /// Peer of that comparison.
    exchanged_with: Option<NodeId>,
}

impl<V: RowValue> TableSync<V> {
    pub(super) fn new(now_ms: u64, origin: Origin) -> Self {
        Self {
            origin,
            feed: Feed::new(origin),
            plumtree: Plumtree::new(origin.node),
            unannounced: Seen::new(),
            written_at_tick: 0,
            known: 0,
            next_exchange_ms: now_ms + EXCHANGE_MS,
            compared_ms: now_ms,
            exchanged_with: None,
        }
    }

    pub(super) fn write_row<C: Clone>(&mut self, links: &mut Links<V, C>, now_ms: u64, key: &[u8], value: Value<V>) {
        let batch = self.feed.write(now_ms, key, value);
        self.broadcast(links, &batch);
        self.tell_known(links);
    }

    pub(super) fn delete_row<C: Clone>(&mut self, links: &mut Links<V, C>, now_ms: u64, key: &[u8]) {
        if let Some(batch) = self.feed.delete(now_ms, key) {
            self.broadcast(links, &batch);
            self.tell_known(links);
        }
    }

    /// Tells the host if the number of the last row that all steady nodes know has changed.
    pub(super) fn tell_known<C: Clone>(&mut self, links: &mut Links<V, C>) {
        let steady = links.peers.values().filter(|peer| peer.presence == Presence::Steady);
        let known = steady.map(|peer| peer.incarnation.knows).min().unwrap_or_else(|| self.feed.written());
        if std::mem::replace(&mut self.known, known) != known {
            links.tell(Event::Known(known));
        }
    }

    /// Tells a node which of its rows this node uses. Rows are complete only after the last part of a difference.
    pub(super) fn confirm<C: Clone>(&self, links: &mut Links<V, C>, writer: NodeId) {
        if links.is_partial() {
            return;
        }
        let Some(peer) = links.peers.get_mut(&writer) else {
            return;
        };
        let known = self.feed.seen_of(Origin { node: writer, term: peer.incarnation.term });
        peer.incarnation.confirmed = known;
        links.send(writer, Frame::Knows(known));
    }

    /// Returns the number of the row for which a new message has to wait at a node; 0 if it cannot overtake a row.
    pub(super) fn row_before_message<C: Clone>(&self, links: &Links<V, C>, to: NodeId) -> u64 {
        let written = self.feed.written();
        // The rows of a merge can take minutes, and no message waits for them.
        let lacks_new_rows = links
            .peers
            .get(&to)
            .is_some_and(|peer| peer.incarnation.merge == Merge::Done && peer.incarnation.knows < written);
        let may_overtake =
            lacks_new_rows && self.is_in_own_tree(to) && !self.plumtree.eager_peers(self.origin).contains(&to);
        if may_overtake { written } else { 0 }
    }

    /// Returns true if a row is missing, and its writer still answers.
    pub(super) fn is_on_its_way<C: Clone>(&self, links: &Links<V, C>, Mark { origin, number }: Mark) -> bool {
        let is_present = links.peers.get(&origin.node).is_some_and(|peer| peer.incarnation.term == origin.term);
        self.feed.seen_of(origin) < number && is_present && links.is_steady(origin.node)
    }
}

/// Comparisons with the tables of other nodes (anti-entropy).
impl<V: RowValue> TableSync<V> {
    /// Compares the table with that of the next peer, and forgets old deletions, if the time for that has come.
    pub(super) fn tick_exchange<C: Clone>(&mut self, links: &mut Links<V, C>, now_ms: u64, is_wan: bool) {
        if now_ms < self.next_exchange_ms {
            return;
        }
        self.next_exchange_ms = now_ms + EXCHANGE_MS;
        if !is_wan || now_ms >= self.compared_ms + WAN_EXCHANGE_MS {
            self.compared_ms = now_ms;
            self.compare_with_next(links);
        }
        // A member that is away would bring back what it has not seen deleted.
        if links.is_whole(now_ms) {
            let interval_start_ms = now_ms - now_ms % FORGET_EVERY_MS;
            self.feed.forget_deletions(interval_start_ms);
            self.feed.end_catching_up();
        }
    }

    /// Asks a node for missing rows, unless the answer to an earlier request is on its way.
    pub(super) fn compare_with<C: Clone>(&self, links: &mut Links<V, C>, node: NodeId) {
        let Some(peer) = links.peers.get_mut(&node) else {
            return;
        };
        if !std::mem::replace(&mut peer.incarnation.is_comparing, true) {
            links.send(node, Frame::Compare(self.feed.known().clone()));
        }
    }

    pub(super) fn look_at_merge<C: Clone>(&self, links: &mut Links<V, C>, node: NodeId) {
        let Some(Peer { incarnation, .. }) = links.peers.get_mut(&node) else { return };
        if !incarnation.has_told || incarnation.is_comparing {
            return;
        }
        match incarnation.merge {
            Merge::Rows(number) if incarnation.knows >= number => {
                incarnation.merge = Merge::Backlog;
                self.compare_with(links, node);
            }
            Merge::Backlog => {
                incarnation.merge = Merge::Done;
                incarnation.is_resuming = false;
            }
            Merge::Rows(_) | Merge::Done => {}
        }
    }

    /// Asks another node for the rows that a lost node has sent only in part.
    pub(super) fn catch_up_elsewhere<C: Clone>(&self, links: &mut Links<V, C>, lost: NodeId) {
        let was_partial =
            links.peers.get_mut(&lost).is_some_and(|peer| std::mem::take(&mut peer.incarnation.is_partial));
        let other = links.peers.iter_mut().find(|(_, peer)| peer.presence == Presence::Steady);
        if let Some((node, peer)) = other.filter(|_| was_partial) {
            peer.incarnation.is_partial = true;
            peer.incarnation.is_comparing = false;
            let node = *node;
            self.compare_with(links, node);
        }
    }

    /// Asks the next peer for the rows that this node lacks. Usually there are none.
    fn compare_with_next<C: Clone>(&mut self, links: &mut Links<V, C>) {
        let next =
            links.steady_peers().find(|node| Some(*node) > self.exchanged_with).or_else(|| links.steady_peers().next());
        self.exchanged_with = next;
        let Some(node) = next else { return };
        if let Some(peer) = links.peers.get_mut(&node) {
            peer.incarnation.is_comparing = false; // an earlier answer may be lost
        }
        self.compare_with(links, node);
    }
}

/// Spread of new rows. [`Plumtree`] keeps the trees, and these methods send their frames.
///
/// Rows are announced only where a push may fail, so a healthy cluster sends no announcement:
///
/// | announcer | hearer | rows |
/// |---|---|---|
/// | the writer | a node that has not confirmed them for a tick | its own |
/// | any node | a neighbour that does not reach the writer | all that have arrived since the last tick |
/// | any node | its eager peers | those that a comparison has brought, and that it therefore has not pushed |
/// | any node | all nodes | the row of a member, if a comparison has brought it |
impl<V: RowValue> TableSync<V> {
    /// Sends rows that this node has written.
    pub(super) fn broadcast<C: Clone>(&self, links: &mut Links<V, C>, batch: &Batch<Value<V>>) {
        let mut receivers = self.plumtree.eager_peers(self.origin);
        receivers.extend(links.peers.keys().filter(|node| !self.is_in_own_tree(**node)));
        for node in receivers {
            links.send(node, Frame::Rows(batch.clone()));
        }
    }

    /// Applies rows that a peer has pushed, and passes them on if they are new.
    pub(super) fn on_push<C: Clone>(
        &mut self,
        links: &mut Links<V, C>,
        now_ms: u64,
        from: NodeId,
        batch: &Batch<Value<V>>,
    ) -> Merged<Value<V>> {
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

    /// Announces the rows that a difference has brought. The feed had `seen_before` until then.
    pub(super) fn announce_difference<C: Clone>(
        &mut self,
        links: &mut Links<V, C>,
        now_ms: u64,
        from: NodeId,
        seen_before: &Seen,
        merged: &Merged<Value<V>>,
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
        // Nodes that have joined at the same time are not in each other's trees yet.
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

    /// Handles an announcement. No push is on its way for the rows of an eager one.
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
                // The writer lacks the confirmation, which a relay may have lost.
                false if last.origin.node == from => self.confirm(links, from),
                false => {}
            }
        }
    }

    /// Sends the announcements and the grafts of one tick.
    pub(super) fn tick_gossip<C: Clone>(&mut self, links: &mut Links<V, C>, now_ms: u64) {
        self.announce_unconfirmed(links);
        self.announce_to_neighbours(links, now_ms);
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

    /// Announces own rows from before the last tick to the nodes that have not confirmed them.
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
            // A row may still be on a thin link to the zone. Each graft would send it over that link again.
            let number = if is_eager { overdue } else { overdue.min(self.known_in_zone_of(links, node)) };
            if !links.is_known_by(node, number) {
                links.send(node, Frame::Announce { marks: vec![Mark { origin: self.origin, number }], is_eager });
            }
        }
    }

    /// Returns the number up to which the own rows have reached the zone of a node.
    fn known_in_zone_of<C: Clone>(&self, links: &Links<V, C>, node: NodeId) -> u64 {
        let entry = self.plumtree.zone_of(node).and_then(|zone| self.plumtree.entry(zone, self.origin.node));
        let entry = entry.filter(|entry| *entry != node).and_then(|entry| links.peers.get(&entry));
        entry.map_or(self.feed.written(), |entry| entry.incarnation.knows)
    }

    /// Announces the new rows of other writers to the neighbours that do not reach these writers directly.
    fn announce_to_neighbours<C: Clone>(&mut self, links: &mut Links<V, C>, now_ms: u64) {
        let news = std::mem::take(&mut self.unannounced);
        let mut announcements = Vec::new();
        for (node, peer) in links.peers.iter().filter(|(_, peer)| peer.is_direct(now_ms)) {
            let missed = news.iter().filter(|(origin, _)| peer.incarnation.misses.contains(&origin.node));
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
