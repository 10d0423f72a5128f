//! Handling of connections and of received frames.

use std::collections::VecDeque;

use super::{Connection, ConnectionId, Event, HOST, MEMBER, Mesh, Output, Path, Peer, Value, read_key};
use crate::{
    feed::{Difference, Known, Merged, Row, RowValue},
    forwards::{Arrival, Forward},
    frame::{Frame, Times},
    id::{NodeId, Origin},
    limits::{BUSY_BYTES_MIN, COPY_KEPT_OUT_MS, LOST_MS, SILENT_MS},
    mesh::peer::{Incarnation, Merge, Rival},
    plumtree::Edge,
};

impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Handles a new connection. `seed` is the index of the configured address for [`Output::DialSeed`]. `is_dialled`
    /// is true if this node has opened the connection.
    pub fn handle_opened(&mut self, now_ms: u64, connection: ConnectionId, is_dialled: bool, seed: Option<usize>) {
        self.connections.insert(
            connection,
            Connection {
                origin: None,
                seed,
                opened_ms: now_ms,
                unused_ticks: 0,
                waiting: VecDeque::new(),
                waiting_bytes: 0,
            },
        );
        if is_dialled {
            let hello = self.hello(now_ms, false);
            self.outputs.push(Output::Send(connection, hello));
        }
    }

    /// Records that the transport has reached a node. On a full link, the hello that follows may never arrive.
    pub fn handle_handshake(&mut self, now_ms: u64, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.incarnation.openings = peer.incarnation.openings.saturating_add(1);
            peer.incarnation.opened_ms = now_ms;
        }
    }

    /// Handles received bytes, before the frames that they complete. They are a sign of life: on a slow link, the
    /// heartbeats wait behind a large message. Many bytes also mean that the peer hears this node, because TCP stops
    /// sending without acknowledgements.
    pub fn handle_bytes(&mut self, now_ms: u64, connection: ConnectionId, bytes: usize) {
        let Some(open) = self.connections.get_mut(&connection) else { return };
        open.waiting_bytes = if open.waiting.is_empty() { 0 } else { open.waiting_bytes + bytes };
        let peer = open.origin.and_then(|origin| self.peers.get_mut(&origin.node));
        if let Some(peer) = peer.filter(|peer| peer.incarnation.receiving == Some(Path::Direct(connection))) {
            peer.hear(now_ms);
            peer.incarnation.recent_bytes += bytes;
            if peer.incarnation.recent_bytes >= BUSY_BYTES_MIN {
                peer.answered_ms = now_ms;
                peer.incarnation.busy_until_ms = now_ms + LOST_MS;
            }
        }
    }

    /// Handles the end of a connection. Frames that were sent on it may be lost.
    pub fn handle_closed(&mut self, connection: ConnectionId) {
        let path = Path::Direct(connection);
        let Some(origin) = self.connections.remove(&connection).and_then(|connection| connection.origin) else {
            return;
        };
        let Some(peer) = self.peers.get_mut(&origin.node) else {
            return;
        };
        if peer.incarnation.receiving == Some(path) {
            peer.incarnation.receiving = None;
        }
        if peer.sending == Some(path) {
            peer.sending = None;
            if let Some(other) = peer.incarnation.receiving {
                self.switch_to(origin.node, other);
            }
        }
    }

    /// Handles a frame.
    pub fn handle_frame(&mut self, now_ms: u64, connection: ConnectionId, frame: Frame<Value<V>, C>) {
        let path = Path::Direct(connection);
        let Some(open) = self.connections.get_mut(&connection) else {
            return;
        };
        if let Frame::Hello { origin, known, is_answer, times } = frame {
            open.origin = Some(origin);
            if let Some(seed) = open.seed.and_then(|seed| self.seeds.get_mut(seed)) {
                *seed = Some(origin.node);
            }
            if origin.node == self.origin.node {
                if origin != self.origin {
                    self.tell(Event::Copied(origin.node, connection));
                }
                // The end that has dialled needs to know that it has reached itself or a copy, and closes.
                let answer = if is_answer {
                    Output::Close(connection)
                } else {
                    Output::Send(connection, self.hello(now_ms, true))
                };
                self.outputs.push(answer);
            } else {
                self.on_hello(now_ms, path, origin, known, is_answer, times);
            }
        } else if let Some(origin) = open.origin {
            let may_wait = frame.is_message() && (!open.waiting.is_empty() || frame.row_before(origin).is_some());
            if may_wait {
                open.waiting.push_back(frame);
            } else {
                self.on_frame(now_ms, path, origin, frame);
            }
            self.resume(now_ms, connection);
        }
    }

    pub(super) fn hello(&self, now_ms: u64, is_answer: bool) -> Frame<Value<V>, C> {
        Frame::Hello { origin: self.origin, known: self.feed.known().clone(), is_answer, times: self.times(now_ms) }
    }

    /// Returns true if a hello comes from another process of the node than the known one, and does not replace it.
    ///
    /// The known process keeps its place while it is heard, because the other one may run on a copy of its disk.
    /// A lower term alone does not prove an earlier process, because a node with a read-only or restored disk does not
    /// remember its last term. Such a node shows that it is the later one by speaking up after the known process has
    /// fallen silent.
    fn is_rival(&self, now_ms: u64, path: Path, origin: Origin) -> bool {
        let Some(peer) = self.peers.get(&origin.node).filter(|peer| origin.term != peer.incarnation.term) else {
            return false;
        };
        if peer.copy_term == Some(origin.term) {
            return now_ms < peer.heard_ms + COPY_KEPT_OUT_MS;
        }
        if origin.term > peer.incarnation.term {
            return peer.incarnation.receiving.is_some() && now_ms <= peer.heard_ms + SILENT_MS;
        }
        let has_outlived = match path {
            Path::Direct(id) => self.connections.get(&id).is_some_and(|one| one.opened_ms > peer.heard_ms + SILENT_MS),
            // Nothing tells how long a frame has waited at the node in between.
            Path::Relay(_) => now_ms >= peer.heard_ms + LOST_MS,
        };
        !has_outlived
    }

    /// Notices two processes of one node that both go on. An earlier process would fall silent.
    fn on_rival(&mut self, now_ms: u64, path: Path, origin: Origin, times: Times) {
        let (Path::Direct(connection), Some(peer)) = (path, self.peers.get_mut(&origin.node)) else { return };
        let since_cluster_ms = self.feed.time_ms(now_ms).max(times.cluster_ms);
        let first_hello = Rival { term: origin.term, since_ms: now_ms, since_cluster_ms };
        let rival = peer.incarnation.rival.filter(|rival| rival.term == origin.term).unwrap_or(first_hello);
        peer.incarnation.rival = Some(rival);
        // A thin link brings the frames of a dead process for a long time, but they have old times.
        let has_gone_on = peer.heard_ms > rival.since_ms + LOST_MS
            && peer.incarnation.told_cluster_ms > rival.since_cluster_ms + LOST_MS;
        if has_gone_on {
            peer.copy_term = Some(origin.term);
        }
        if peer.copy_term == Some(origin.term) {
            self.tell(Event::Copied(origin.node, connection));
        }
    }

    fn on_hello(&mut self, now_ms: u64, path: Path, origin: Origin, known: Known, is_answer: bool, times: Times) {
        let node = origin.node;
        self.add_peer(now_ms, node);
        self.probe_soon(node); // the peer has had a reason to dial
        if self.is_rival(now_ms, path, origin) {
            return self.on_rival(now_ms, path, origin, times);
        }
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        let is_new_term = origin.term != peer.incarnation.term;
        if is_new_term {
            peer.incarnation = Incarnation { term: origin.term, ..Incarnation::default() };
            peer.copy_term.take_if(|term| *term == origin.term);
            self.has_member_change = true;
        }
        peer.incarnation.has = known;
        let needs_it = is_new_term || peer.needs(now_ms, path);
        peer.incarnation.is_congested |= needs_it && peer.sending.is_some() && now_ms < peer.incarnation.busy_until_ms;
        peer.hear(now_ms);
        // A hello that is no answer does not show that the peer hears this node. It counts once, so that both ends of a
        // new connection are steady together. A peer whose answers are lost dials again and again.
        if is_answer || !std::mem::replace(&mut peer.incarnation.is_unproven, true) {
            peer.answered_ms = now_ms;
        }
        self.on_times(now_ms, node, times);
        if !is_answer {
            let hello = self.hello(now_ms, true);
            self.send_on(path, node, hello);
        }
        if needs_it {
            self.switch_to(node, path);
        }
        self.look_at_presence(now_ms, node);
    }

    /// Sends all frames for a peer on a new path, beginning with everything that the peer may lack.
    fn switch_to(&mut self, node: NodeId, path: Path) {
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        let needs_flush = std::mem::take(&mut peer.incarnation.needs_flush);
        let replaced = peer.sending.replace(path);
        peer.incarnation.is_comparing = false;
        peer.incarnation.merge = Merge::Rows(self.feed.written());
        self.switches += 1;
        let is_partial = peer.incarnation.is_partial;
        let difference = self.feed.difference(&peer.incarnation.has);
        if let Some(replaced) = replaced.filter(|_| needs_flush) {
            self.begin_flush(node, replaced);
        }
        self.send(node, Frame::Switch(self.switches));
        self.confirm(node);
        self.send(node, Frame::Difference(difference));
        if is_partial {
            self.compare_with(node); // the request for the next part may be lost with the earlier path
        }
        self.repeat_unanswered(node);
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

    pub(super) fn on_frame(&mut self, now_ms: u64, path: Path, origin: Origin, frame: Frame<Value<V>, C>) {
        let node = origin.node;
        let Some(peer) = self.peers.get_mut(&node).filter(|peer| peer.incarnation.term == origin.term) else {
            return;
        };
        let is_present_path = peer.incarnation.receiving == Some(path);
        if is_present_path {
            peer.hear(now_ms);
        }
        match frame {
            Frame::Hello { .. } | Frame::Removed => {} // see `handle_frame`
            Frame::Switch(number) => self.on_switch(node, path, number),
            Frame::Flush(number) => self.send(node, Frame::Flushed(number)),
            Frame::Flushed(number) => self.on_flushed(node, number),
            Frame::Live(..) | Frame::Multicast(_) if peer.incarnation.note_live(path) => self.on_live(origin, frame),
            Frame::Live(..) | Frame::Multicast(_) => self.tell(Event::Dropped(1)),
            _ if !is_present_path => {} // the peer has repeated on its present path whatever was not answered
            Frame::Beat { heard, misses, times, is_slow, is_reply } => {
                peer.incarnation.is_slow_there = is_slow;
                peer.handle_beat(now_ms, heard);
                let missed_before = std::mem::replace(&mut peer.incarnation.misses, misses.iter().copied().collect());
                misses.into_iter().filter(|one| !missed_before.contains(one)).for_each(|one| self.probe_soon(one));
                self.on_times(now_ms, node, times);
                self.look_at_presence(now_ms, node);
                if !is_reply && self.probe_interval_ms(node).is_some() {
                    self.send_beat(node, self.times(now_ms), true);
                }
            }
            Frame::Relay { from, to, frame } => self.on_relay(now_ms, node, from, to, *frame),
            Frame::Rows(batch) => {
                if batch.rows.is_empty() {
                    peer.incarnation.is_comparing = false; // the peer repeats what may be lost
                }
                let merged = self.on_push(now_ms, node, &batch);
                self.on_rows(now_ms, node, batch.origin.node, &merged);
            }
            Frame::Announce { marks, is_eager } => self.on_announcement(now_ms, node, &marks, is_eager),
            Frame::Graft(writer) => self.plumtree.handle_graft(Edge { writer, peer: node }),
            Frame::Prune(writer) => self.plumtree.handle_prune(Edge { writer, peer: node }),
            Frame::Difference(difference) => self.on_difference(now_ms, node, difference),
            Frame::Compare(known) => {
                let difference = self.feed.difference(&known);
                peer.incarnation.has = known;
                self.send(node, Frame::Difference(difference));
            }
            Frame::Knows(number) => {
                peer.incarnation.knows = number.max(peer.incarnation.knows);
                self.tell_known();
            }
            Frame::Forward(forward) => self.on_forward(origin, forward),
            Frame::Answer { first, last, reply } => {
                let numbers = peer.outgoing.numbers(first, last);
                numbers.into_iter().for_each(|number| self.on_answer(node, number, &reply));
            }
        }
    }

    fn on_switch(&mut self, node: NodeId, path: Path, number: u64) {
        let Some(Peer { incarnation, .. }) = self.peers.get_mut(&node) else { return };
        incarnation.note_switch(number, path);
        if number > incarnation.switched {
            incarnation.receiving = Some(path);
            incarnation.switched = number;
            incarnation.has_told = false; // a difference follows each switch
            incarnation.merge = Merge::Rows(self.feed.written());
            incarnation.is_comparing = false;
            self.repeat_unanswered(node); // answers may be lost with the earlier path
        }
    }

    fn on_difference(&mut self, now_ms: u64, node: NodeId, difference: Difference<Value<V>>) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.incarnation.is_comparing = false;
            peer.incarnation.has_told = !difference.has_more;
            peer.incarnation.is_partial = difference.has_more;
        }
        let seen_before = self.feed.known().seen.clone();
        let merged = self.feed.apply(now_ms, difference);
        self.on_rows(now_ms, node, node, &merged);
        self.announce_difference(now_ms, node, &seen_before, &merged);
        // A difference has rows of all nodes.
        let has_news = |(writer, peer): &(&NodeId, &Peer<C>)| {
            self.feed.seen_of(Origin { node: **writer, term: peer.incarnation.term }) > peer.incarnation.confirmed
        };
        let writers: Vec<NodeId> = self.peers.iter().filter(has_news).map(|(writer, _)| *writer).collect();
        for writer in writers {
            self.confirm(writer);
        }
    }

    fn on_forward(&mut self, from: Origin, forward: Forward<C>) {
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

    /// Handles a frame that came through `through`, or passes it on to its receiver.
    fn on_relay(&mut self, now_ms: u64, through: NodeId, from: Origin, to: Origin, frame: Frame<Value<V>, C>) {
        if to.node != self.origin.node {
            // A node that is silent here too has stalled. The hello would make it leave a sound path when it wakes up.
            let is_stalled = self.peers.get(&to.node).is_some_and(|peer| peer.silence_ms(now_ms) > SILENT_MS);
            let offers_path = matches!(frame, Frame::Hello { is_answer: false, .. });
            if !(is_stalled && offers_path) {
                self.send_relayed(to.node, from, to, frame);
            }
            return;
        }
        if from.node == to.node || (to.term != 0 && to.term != self.origin.term) {
            return; // a late frame for an earlier process
        }
        match frame {
            Frame::Hello { origin, known, is_answer, times } if origin == from => {
                self.on_hello(now_ms, Path::Relay(through), origin, known, is_answer, times);
            }
            Frame::Relay { .. } | Frame::Hello { .. } => {} // one node between two others is enough
            frame => self.on_frame(now_ms, Path::Relay(through), from, frame),
        }
    }

    /// Carries out changed rows, and confirms them to their writer.
    fn on_rows(&mut self, now_ms: u64, from: NodeId, writer: NodeId, merged: &Merged<Value<V>>) {
        merged.written.iter().for_each(|batch| self.broadcast(batch));
        for row in &merged.changed {
            match row.key.first() {
                Some(&HOST) => self.tell_host(row),
                Some(&MEMBER) => self.on_member(now_ms, row),
                _ => self.on_route(now_ms, row),
            }
        }
        if merged.has_gap {
            self.compare_with(from);
        } else {
            self.confirm(writer);
        }
        self.ask_to_resume();
    }

    /// Tells the host of a changed row, if the row is one of the host's.
    pub(super) fn tell_host(&mut self, row: &Row<Value<V>>) {
        if let Some(key) = row.key.strip_prefix(&[HOST]) {
            self.tell(Event::Changed { key: key.into(), value: row.value.as_ref().and_then(Value::of_host).cloned() });
        }
    }

    /// Asks a node for missing rows, unless the answer to an earlier request is on its way.
    pub(super) fn compare_with(&mut self, node: NodeId) {
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        if !std::mem::replace(&mut peer.incarnation.is_comparing, true) {
            self.send(node, Frame::Compare(self.feed.known().clone()));
        }
    }

    /// Tells a node which of its rows this node uses. Rows are complete only after the last part of a difference.
    pub(super) fn confirm(&mut self, writer: NodeId) {
        if self.is_partial() {
            return;
        }
        let Some(peer) = self.peers.get_mut(&writer) else {
            return;
        };
        let known = self.feed.seen_of(Origin { node: writer, term: peer.incarnation.term });
        peer.incarnation.confirmed = known;
        self.send(writer, Frame::Knows(known));
    }

    fn on_member(&mut self, now_ms: u64, row: &Row<Value<V>>) {
        let Some((_, node, _)) = read_key(row) else {
            return;
        };
        self.has_member_change = true;
        if node == self.origin.node {
            // A row of an earlier term, or of a clock that was ahead. Only the node itself knows its addresses.
            if row.value != Some(Value::Member(self.member.clone())) {
                self.write_row(now_ms, &row.key, Value::Member(self.member.clone()));
            }
            return;
        }
        if row.value.is_none() {
            self.update_trees(node);
            return self.on_member_gone(node);
        }
        self.add_peer(now_ms, node);
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.incarnation.has_left = false;
        }
        self.update_trees(node);
    }

    pub(super) fn add_peer(&mut self, now_ms: u64, node: NodeId) {
        self.has_member_change |= !self.peers.contains_key(&node);
        let former = &mut self.former;
        self.peers.entry(node).or_insert_with(|| Peer::new(now_ms, former.remove(&node).unwrap_or_default()));
    }
}
