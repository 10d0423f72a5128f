//! Periodic work: heartbeats, dialling, relays, comparison of feeds.

use super::{Event, Mesh, Output, Path, Peer, Presence};
use crate::{
    feed::{Batch, RowValue},
    frame::{Frame, Times},
    id::NodeId,
    limits::{
        BUSY_BYTES_MIN, EXCHANGE_MS, FLAPPING_MS, FLUSH_TICKS, FORGET_EVERY_MS, LATE_ANSWER_MS, LOST_MS, MESH_TICK_MS,
        REDIAL_MS, SEED_PAUSE_MS, TIMES_MS, UNSTEADY_MS, WAN_EXCHANGE_MS,
    },
    mesh::peer::Merge,
};

impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Does the periodic work that is due. The driver calls this at [`next_deadline_ms`](Self::next_deadline_ms).
    pub fn handle_tick(&mut self, now_ms: u64) {
        if now_ms < self.next_tick_ms {
            return;
        }
        self.next_tick_ms = now_ms + MESH_TICK_MS;
        let mut times = Times::default();
        if now_ms >= self.next_times_ms || self.is_wan {
            self.next_times_ms = now_ms + TIMES_MS;
            times = self.times(now_ms);
        }
        let missed = self.peers.iter().filter(|(_, peer)| !peer.is_direct(now_ms));
        let misses: Vec<NodeId> = missed.map(|(node, _)| *node).collect();
        let has_new_misses = self.misses != misses;
        self.misses = misses;
        for node in self.peers.keys().copied().collect::<Vec<_>>() {
            self.look_at_presence(now_ms, node);
            self.look_at_merge(node);
            let Some(peer) = self.peers.get_mut(&node) else {
                continue;
            };
            if peer.outgoing.bytes() >= BUSY_BYTES_MIN {
                peer.incarnation.busy_until_ms = now_ms + LOST_MS;
            }
            peer.incarnation.is_congested &= now_ms < peer.incarnation.busy_until_ms;
            if peer.steady_since_ms.is_some_and(|since_ms| now_ms >= since_ms + LOST_MS) {
                peer.incarnation.openings = 0;
            }
            peer.time_answers(now_ms);
            peer.incarnation.probes.is_wanted |= has_new_misses;
            if self.poll_beat(now_ms, node) {
                self.send_beat(node, times, false);
            }
            self.dial_if_silent(now_ms, node);
        }
        self.has_merged |= self.has_heard_time && !self.has_backlog();
        self.gossip(now_ms);
        self.dial_seeds(now_ms);
        self.tick_flushes();
        self.close_unused(now_ms);
        if now_ms >= self.next_exchange_ms {
            self.next_exchange_ms = now_ms + EXCHANGE_MS;
            if !self.is_wan || now_ms >= self.compared_ms + WAN_EXCHANGE_MS {
                self.compared_ms = now_ms;
                self.compare_with_next();
            }
            // A member that is away would bring back what it has not seen deleted.
            if self.is_whole(now_ms) {
                let interval_start_ms = now_ms - now_ms % FORGET_EVERY_MS;
                self.feed.forget_deletions(interval_start_ms);
                self.feed.end_catching_up();
            }
        }
    }

    pub(super) fn send_beat(&mut self, to: NodeId, times: Times, is_reply: bool) {
        let Some(peer) = self.peers.get(&to) else { return };
        let heard = peer.incarnation.heard;
        let is_slow = peer.incarnation.is_slow;
        self.send(to, Frame::Beat { heard, misses: self.misses.clone(), times, is_slow, is_reply });
    }

    /// Updates the presence of a peer, and tells the host if it has changed. The connections of a lost node are closed:
    /// frames would otherwise collect in their buffers.
    pub(super) fn look_at_presence(&mut self, now_ms: u64, node: NodeId) {
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        let presence = peer.presence_at(now_ms);
        if peer.presence == Presence::Steady && presence != Presence::Steady {
            peer.incarnation.is_unsteady =
                peer.incarnation.quiet_ms.replace(now_ms).is_some_and(|last_ms| now_ms < last_ms + FLAPPING_MS);
        } else if peer.steady_since_ms.is_some_and(|since_ms| now_ms >= since_ms + UNSTEADY_MS) {
            peer.incarnation.is_unsteady = false;
        }
        let before = std::mem::replace(&mut peer.presence, presence);
        if before == presence {
            return;
        }
        if (before, presence) == (Presence::Quiet, Presence::Steady) {
            // Rows that were written during the silence may still be on their way, because heartbeats overtake them.
            peer.incarnation.merge = Merge::Rows(self.feed.written());
            peer.incarnation.is_resuming = true;
        }
        self.has_member_change = true;
        peer.steady_since_ms = Some(now_ms).filter(|_| presence == Presence::Steady);
        if presence == Presence::Lost && peer.incarnation.has_left {
            return self.remove_peer(node);
        }
        if presence == Presence::Lost {
            peer.sending = None;
            peer.incarnation.receiving = None;
            self.close_all_of(node);
            self.catch_up_elsewhere(node);
        }
        self.update_trees(node);
        if presence != Presence::Steady {
            // Before the event, which ends the waits for the node. Publishers then wait for the next member instead.
            self.redirect_all(node);
        }
        self.tell(Event::Presence(node, presence));
        self.tell_known();
    }

    /// Returns true while rows or messages from before a new connection are on their way from a node that answers.
    #[must_use]
    pub fn has_backlog(&self) -> bool {
        self.peers.values().any(|peer| peer.presence == Presence::Steady && peer.incarnation.merge != Merge::Done)
    }

    /// Records that messages for a node have waited for [`SLOW_MS`](crate::limits::SLOW_MS) at the host. The link then
    /// counts as slow for a moment, however prompt its answers are.
    pub fn handle_long_wait(&mut self, now_ms: u64, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.incarnation.long_wait_until_ms = now_ms + LATE_ANSWER_MS;
        }
    }

    fn look_at_merge(&mut self, node: NodeId) {
        let Some(Peer { incarnation, .. }) = self.peers.get_mut(&node) else { return };
        if !incarnation.has_told || incarnation.is_comparing {
            return;
        }
        match incarnation.merge {
            Merge::Rows(number) if incarnation.knows >= number => {
                incarnation.merge = Merge::Backlog;
                self.compare_with(node);
            }
            Merge::Backlog => {
                incarnation.merge = Merge::Done;
                incarnation.is_resuming = false;
            }
            Merge::Rows(_) | Merge::Done => {}
        }
    }

    /// Asks another node for the rows that a lost node has sent only in part.
    fn catch_up_elsewhere(&mut self, lost: NodeId) {
        let was_partial =
            self.peers.get_mut(&lost).is_some_and(|peer| std::mem::take(&mut peer.incarnation.is_partial));
        let other = self.peers.iter_mut().find(|(_, peer)| peer.presence == Presence::Steady);
        if let Some((node, peer)) = other.filter(|_| was_partial) {
            peer.incarnation.is_partial = true;
            peer.incarnation.is_comparing = false;
            let node = *node;
            self.compare_with(node);
        }
    }

    /// Opens a new path to a peer that does not answer: a connection, and a relay through a node that reaches the peer.
    fn dial_if_silent(&mut self, now_ms: u64, node: NodeId) {
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        let is_silent = peer.sending.is_none() || peer.is_silent(now_ms);
        if !is_silent && peer.sending.is_some_and(Path::is_direct) {
            return;
        }
        let pause_ms = if peer.presence == Presence::Lost || !is_silent { REDIAL_MS } else { MESH_TICK_MS };
        if now_ms < peer.dialled_ms + pause_ms * peer.backoff() {
            return;
        }
        peer.dialled_ms = now_ms;
        if peer.presence == Presence::Lost {
            self.redirect_all(node); // members of its share groups may have connected elsewhere
        }
        self.outputs.push(Output::Dial(node));
        if !is_silent {
            return self.repeat_over_relay(node);
        }
        let is_between =
            |(_, middle): &(&NodeId, &Peer<C>)| middle.is_direct(now_ms) && !middle.incarnation.misses.contains(&node);
        let middle = self.peers.iter().find(is_between).map(|(node, _)| *node);
        if let Some(middle) = middle {
            let hello = self.hello(now_ms, false);
            self.send_on(Path::Relay(middle), node, hello);
        }
    }

    /// Repeats what the node between two others may have lost. A peer that lacks rows notices the number, and asks for
    /// them; a peer that has all rows says so again.
    fn repeat_over_relay(&mut self, node: NodeId) {
        let nothing = Batch { origin: self.origin, after: self.written(), rows: Vec::new() };
        self.send(node, Frame::Rows(nothing));
        self.repeat_unanswered(node);
    }

    /// Dials the configured addresses whose nodes are unknown or lost.
    fn dial_seeds(&mut self, now_ms: u64) {
        if now_ms < self.next_seed_ms {
            return;
        }
        // Machines that are switched on together find each other before their first clients connect.
        self.next_seed_ms = now_ms + if now_ms < self.started_ms + LOST_MS { MESH_TICK_MS } else { REDIAL_MS };
        // A node on a full link is dialled by its own addresses, with pauses.
        let is_found = |peer: &Peer<C>| {
            peer.presence != Presence::Lost || peer.backoff() > 1 && now_ms < peer.incarnation.opened_ms + SEED_PAUSE_MS
        };
        let is_there = |node: &NodeId| *node == self.origin.node || self.peers.get(node).is_some_and(is_found);
        let missing = self.seeds.iter().enumerate().filter(|(_, node)| !node.as_ref().is_some_and(is_there));
        self.outputs.extend(missing.map(|(seed, _)| Output::DialSeed(seed)));
    }

    /// Closes connections on which neither node sends, once a hello or a flush has had its time.
    fn close_unused(&mut self, now_ms: u64) {
        for (id, connection) in &mut self.connections {
            let path = Some(Path::Direct(*id));
            let peer = connection.origin.and_then(|origin| self.peers.get(&origin.node));
            let is_used = peer.is_some_and(|peer| peer.sending == path || peer.incarnation.receiving == path);
            connection.unused_ticks = if is_used { 0 } else { connection.unused_ticks + 1 };
        }
        self.close_all(|one| one.unused_ticks > FLUSH_TICKS && now_ms >= one.opened_ms + LOST_MS);
    }

    /// Asks the next peer for the rows that this node lacks. Usually there are none.
    fn compare_with_next(&mut self) {
        let steady = || self.peers.iter().filter(|(_, peer)| peer.presence == Presence::Steady).map(|(node, _)| *node);
        let next = steady().find(|node| Some(*node) > self.exchanged_with).or_else(|| steady().next());
        self.exchanged_with = next;
        let Some(node) = next else { return };
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.incarnation.is_comparing = false; // an earlier answer may be lost
        }
        self.compare_with(node);
    }
}
