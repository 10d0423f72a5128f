//! One node's register and replicas.
//!
//! On each turn, the host feeds in any inputs, calls [`LogNode::decide`] and [`LogNode::take_writes`], waits until the
//! writes are durable, and then calls [`LogNode::send`] and [`LogNode::take_commits`]. No input may be handled between
//! taking the writes and sending.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
};

use primer_core::time::ClusterTime;

use super::{
    directory::Amendment,
    limits::{AMENDMENT_MS, FORCED_OFFSET_STEP, PROPOSAL_PAUSE_MS, RESEND_MS},
    paxos::PaxosRegister,
    placement::{LogPeer, LogView},
    replica::{LogReplica, ReplicaWrite, StoredReplica},
    wire::{Directory, DirectoryRank, HardState, IncarnationId, LogBatch, LogId, LogLayout, LogPacket, Vote, Voter},
};

/// Changes to the durable state.
#[derive(Debug, Default)]
pub struct DurableWrites {
    /// The new hard state, if it changed.
    pub hard_state: Option<HardState>,
    /// Changes to individual replicas.
    pub replicas: Vec<ReplicaWrite>,
    /// Logs that were deleted.
    pub deleted: Vec<LogId>,
}

/// The state machine for all logs on one node.
#[derive(Debug)]
pub struct LogNode {
    own: IncarnationId,
    register: PaxosRegister,
    orphans: Vec<LogLayout>,
    replicas: BTreeMap<LogId, LogReplica>,
    view: LogView,
    /// Rank and voters of the last directory applied to the replicas.
    applied: (DirectoryRank, Vec<IncarnationId>),
    /// Pending amendments, each with its deadline.
    amendments: Vec<(Amendment, u64)>,
    propose_at_ms: u64,
    attempts: u32,
    /// The rank of each other node's directory.
    ranks: BTreeMap<IncarnationId, DirectoryRank>,
    /// When each node may next be asked for its rank.
    ask_at_ms: BTreeMap<IncarnationId, u64>,
    packets: BTreeMap<IncarnationId, LogPacket>,
    /// Logs that received input during this turn.
    touched: BTreeSet<LogId>,
    has_new_hard_state: bool,
    deleted: Vec<LogId>,
}

impl LogNode {
    /// Starts from the durable state. `start` must differ from that of every earlier process of this incarnation.
    #[must_use]
    pub fn new(
        now_ms: u64,
        own: IncarnationId,
        start: u64,
        hard_state: HardState,
        stored: BTreeMap<LogId, StoredReplica>,
    ) -> Self {
        let mut node = Self {
            own,
            register: PaxosRegister::new(own, start, hard_state.voter),
            orphans: hard_state.orphans,
            replicas: stored.into_iter().map(|(id, replica)| (id, LogReplica::new(own, replica))).collect(),
            view: LogView::default(),
            applied: Default::default(),
            amendments: Vec::new(),
            propose_at_ms: 0,
            attempts: 0,
            ranks: BTreeMap::new(),
            ask_at_ms: BTreeMap::new(),
            packets: BTreeMap::new(),
            touched: BTreeSet::new(),
            has_new_hard_state: false,
            deleted: Vec::new(),
        };
        node.apply(now_ms);
        node.has_new_hard_state = false;
        node
    }

    /// Continues as a new incarnation, which is in no chain and has no vote (R7).
    pub fn begin_incarnation(&mut self, own: IncarnationId, start: u64) {
        self.own = own;
        self.register = PaxosRegister::new(own, start, self.register.voter().clone());
        self.packets.clear();
        self.replicas.values_mut().for_each(|replica| replica.begin_incarnation(own));
        self.touched.extend(self.replicas.keys());
    }

    /// Allows any directory of the same founding and era to replace the local one. A disk that was rolled back to an
    /// older image may have decided its own versions, numbered higher than the real ones.
    pub fn distrust_directory(&mut self, start: u64) {
        let mut decided = self.directory().clone();
        decided.rank.version = 0;
        self.applied.0 = decided.rank;
        self.register = PaxosRegister::new(self.own, start, Voter { decided, ..Voter::default() });
        self.amendments.clear();
        self.ask_at_ms.clear();
        self.has_new_hard_state = true;
    }

    /// Empties a replica that is not in any chain, because its history may differ from the log's.
    pub fn reset(&mut self, log: LogId) {
        if let Some(replica) = self.replica_mut(log) {
            replica.reset();
        }
    }

    /// Adopts a log of which only the records at the offsets `held` remain. The log continues with a forced range,
    /// because records after the last one may already have been handed out.
    pub fn adopt_records(&mut self, mut layout: LogLayout, held: &[Range<u64>]) {
        let end = held.last().map_or(0, |last| last.end);
        layout.epoch = (end / FORCED_OFFSET_STEP) << 32;
        layout.close(None, vec![self.own]);
        self.replicas.insert(layout.id, LogReplica::from_recovered_records(self.own, held));
        self.touched.insert(layout.id);
        self.orphans.push(layout);
        self.has_new_hard_state = true;
    }

    /// Creates a directory with this node as its voter, unless the node already knows one.
    pub fn found(&mut self, now_ms: u64, now: ClusterTime) {
        if self.directory().voters.is_empty() {
            self.learn(now_ms, Directory::founded(self.own, now));
        }
    }

    /// Makes this node the sole voter without consensus. All ranges are closed by force, because the old voters may
    /// have made decisions that this node does not know about.
    pub fn promote(&mut self, now_ms: u64, now: ClusterTime) {
        let mut next = Directory { voters: vec![self.own], founder: self.own, ..self.directory().clone() };
        next.rank =
            DirectoryRank { is_shared: true, era: now.as_ms().max(next.rank.era.saturating_add(1)), ..next.rank };
        for layout in &mut next.logs {
            let replica = layout.chain.iter().copied().find(|replica| self.view.get(*replica).is_some());
            let survivor = replica.or_else(|| self.view.chain(layout, |_| true).first().copied()).unwrap_or(self.own);
            layout.close(None, vec![survivor]);
        }
        self.learn(now_ms, next);
    }

    /// Returns true if most voters' disks are permanently lost and this node should take over, as the first remaining
    /// voter or else as the only replica. No further decision is possible and waiting cannot recover any records, so
    /// the host [promotes](Self::promote) this node. The voters may have continued on their own before they were lost.
    /// If their disks return, those records fit in before the forced ranges.
    #[must_use]
    pub fn must_promote(&self) -> bool {
        let directory = self.directory();
        let has_ended = |incarnation: &IncarnationId| self.view.ended.contains(incarnation);
        if directory.voters.is_empty() || directory.is_majority(|voter| !has_ended(&voter)) || !self.is_spread() {
            return false;
        }
        if let Some(first) = directory.voters.iter().find(|voter| !has_ended(voter)) {
            // A replica whose disk is temporarily stuck may have the only copy of the latest records.
            let mut replicas = directory.logs.iter().flat_map(|layout| &layout.chain);
            return *first == self.own
                && replicas.all(|replica| has_ended(replica) || self.view.get(*replica).is_some());
        }
        let has_no_other = |replica: &LogReplica| {
            replica.layout.chain.iter().all(|incarnation| *incarnation == self.own || has_ended(incarnation))
        };
        // The empty node that replaced the voter must not claim the vote as well.
        let has_participated = |replica: &LogReplica| replica.is_member() || replica.committed().index > 0;
        self.replicas.values().all(has_no_other)
            && (self.replicas.is_empty() || self.replicas.values().any(has_participated))
    }

    /// Updates the view and gives every log a turn. Call this about every 100 ms.
    pub fn handle_tick(&mut self, view: LogView) {
        if view != self.view {
            self.ranks.retain(|incarnation, _| view.get(*incarnation) == self.view.get(*incarnation));
            self.ask_at_ms.clear();
            self.view = view;
            for replica in self.replicas.values_mut() {
                replica.followers.confirmed.clear(); // a replica that has restarted may have lost its watermark
                replica.sealer.reset_failures();
            }
        }
        self.touched.extend(self.replicas.keys());
    }

    /// Handles a packet that was sent to this incarnation.
    pub fn handle_packet(&mut self, now_ms: u64, from: IncarnationId, packet: LogPacket) {
        packet.directory.into_iter().for_each(|directory| self.learn(now_ms, directory));
        if self.ranks.insert(from, packet.rank).is_none() {
            self.ask_at_ms.remove(&from);
        }
        if packet.asks {
            let may_spread = self.may_spread();
            let directory = &self.register.voter().decided;
            let answer = self.packets.entry(from).or_default();
            // `send` only informs the nodes in the view. A node outside it needs the directory to check its history.
            if may_spread && packet.rank < directory.rank && self.view.get(from).is_none() {
                answer.directory = Some(directory.clone());
            }
        }
        self.vote(now_ms, packet.votes.into_iter().map(|vote| (from, vote)).collect());
        for part in packet.parts {
            if let Some(replica) = self.replica_mut(part.log) {
                replica.handle(from, part);
            }
        }
    }

    /// Keeps proposing an amendment for up to [`AMENDMENT_MS`]. Check the directory for the result.
    pub fn amend(&mut self, now_ms: u64, amendment: Amendment) {
        if self.directory().lacks(&amendment) && !self.amendments.iter().any(|(known, _)| *known == amendment) {
            self.amendments.insert(0, (amendment, now_ms + AMENDMENT_MS)); // the latest chain for a log counts
        }
    }

    /// Returns a log's replica for handling a request, and marks it as touched.
    pub fn replica_mut(&mut self, log: LogId) -> Option<&mut LogReplica> {
        self.touched.insert(log);
        self.replicas.get_mut(&log)
    }

    /// Includes a log's watermark in the next writes, so that the host can remove the batches below it.
    pub fn checkpoint(&mut self, log: LogId) {
        if let Some(replica) = self.replica_mut(log) {
            replica.write.get_or_insert_default();
        }
    }

    /// Handles a report that the latest writes are stuck on the disk, so that other nodes treat this one as failed.
    pub fn handle_stuck_disk(&mut self) {
        self.replicas.values_mut().for_each(LogReplica::handle_stuck_disk);
    }

    /// Starts any rolls and decisions that are due.
    pub fn decide(&mut self, now_ms: u64) {
        let directory = &self.register.voter().decided;
        self.amendments.retain(|(amendment, until_ms)| now_ms < *until_ms && directory.lacks(amendment));
        if !directory.is_majority(|voter| self.view.get(voter).is_some()) {
            return; // a seal could not be finished, and would only stop a chain that may still work
        }
        if self.may_spread() {
            self.due_amendments(now_ms).into_iter().for_each(|amendment| self.amend(now_ms, amendment));
        }
        if !self.amendments.is_empty() && now_ms >= self.propose_at_ms {
            self.propose(now_ms);
        }
    }

    /// Returns the chain and voter changes that the current view requires.
    fn due_amendments(&mut self, now_ms: u64) -> Vec<Amendment> {
        let directory = &self.register.voter().decided;
        let mut due: Vec<Amendment> =
            self.touched.iter().filter_map(|id| self.replicas.get_mut(id)?.roll(now_ms, &self.view)).collect();
        due.extend(self.orphans.iter().filter(|orphan| orphan.head() == self.own).cloned().map(Amendment::Adopt));
        // Only the first reachable voter proposes these changes, so that proposers rarely compete. If two nodes both
        // believe they are first, the register still decides on a single value.
        if directory.voters.iter().find(|voter| self.view.get(**voter).is_some()) == Some(&self.own) {
            due.push(Amendment::Voters(directory.voters.clone(), self.view.voters(directory)));
            due.extend(self.ranks.values().any(|rank| *rank == directory.rank).then_some(Amendment::Share));
        }
        due
    }

    /// Returns false while a standalone node's directory might still lose to another member's. If a third node adopted
    /// it in the meantime, it would count as shared and win merely because of who answered first.
    fn may_spread(&self) -> bool {
        let own_rank = self.register.rank();
        let yields = |peer: &LogPeer| self.ranks.get(&peer.incarnation).is_some_and(|rank| *rank <= own_rank);
        let all_yield = self.view.peers.iter().filter(|peer| peer.incarnation != self.own).all(yields);
        own_rank.is_shared || (all_yield && !self.view.expects_peer)
    }

    /// Returns the pending changes to the durable state.
    pub fn take_writes(&mut self) -> DurableWrites {
        let hard_state = std::mem::take(&mut self.has_new_hard_state)
            .then(|| HardState { voter: self.register.voter().clone(), orphans: self.orphans.clone() });
        let replicas = self.touched.iter().filter_map(|id| self.replicas.get_mut(id)?.take_write(*id)).collect();
        DurableWrites { hard_state, replicas, deleted: std::mem::take(&mut self.deleted) }
    }

    /// Returns the packets to send. Call this only after all writes are durable.
    pub fn send(&mut self, now_ms: u64) -> BTreeMap<IncarnationId, LogPacket> {
        let mut parts = Vec::new();
        let mut packets = std::mem::take(&mut self.packets);
        for id in &self.touched {
            self.replicas.get_mut(id).into_iter().for_each(|replica| replica.send(now_ms, &mut parts));
        }
        parts.into_iter().for_each(|(to, part)| packets.entry(to).or_default().parts.push(part));
        let may_spread = self.may_spread();
        let directory = &self.register.voter().decided;
        // A node outside the view is never notified of new versions, so it keeps polling.
        let is_outside = self.view.get(self.own).is_none();
        for peer in self.view.peers.iter().filter(|peer| peer.incarnation != self.own) {
            let rank = self.ranks.get(&peer.incarnation);
            let ask_at_ms = self.ask_at_ms.entry(peer.incarnation).or_default();
            if (is_outside || rank != Some(&directory.rank)) && now_ms >= *ask_at_ms {
                *ask_at_ms = now_ms + RESEND_MS;
                let packet = packets.entry(peer.incarnation).or_default();
                packet.asks = true;
                let is_behind = rank.is_some_and(|rank| *rank < directory.rank);
                packet.directory = (is_behind && may_spread).then(|| directory.clone());
            }
        }
        packets.values_mut().for_each(|packet| packet.rank = directory.rank);
        packets
    }

    /// Ends the turn. Returns the logs that received input, each with its newly committed batches.
    pub fn take_commits(&mut self) -> Vec<(LogId, Vec<LogBatch>)> {
        let touched = std::mem::take(&mut self.touched).into_iter();
        touched.filter_map(|id| Some((id, std::mem::take(&mut self.replicas.get_mut(&id)?.commits)))).collect()
    }

    /// Returns the latest known directory.
    #[must_use]
    pub const fn directory(&self) -> &Directory {
        &self.register.voter().decided
    }

    /// Returns the logs from an earlier directory that the current one has not adopted yet.
    #[must_use]
    pub fn orphans(&self) -> &[LogLayout] {
        &self.orphans
    }

    /// Returns this node's replica of a log.
    #[must_use]
    pub fn replica(&self, log: LogId) -> Option<&LogReplica> {
        self.replicas.get(&log)
    }

    /// Returns true if every responsive node has the same directory as this one (V6).
    #[must_use]
    pub fn is_spread(&self) -> bool {
        self.view.peers.iter().all(|peer| {
            peer.incarnation == self.own || self.ranks.get(&peer.incarnation) == Some(&self.register.rank())
        })
    }

    /// Returns true if the storage has lost confirmed batches. The host then calls
    /// [`begin_incarnation`](Self::begin_incarnation).
    #[must_use]
    pub fn is_broken(&self) -> bool {
        self.replicas.values().any(|replica| replica.is_broken)
    }

    fn propose(&mut self, now_ms: u64) {
        let mut next = self.directory().clone();
        self.amendments.iter().for_each(|(amendment, _)| next.amend(amendment));
        // The backoff grows and differs between nodes, so that one of several competing proposers eventually succeeds.
        self.attempts += 1;
        let pause_ms = PROPOSAL_PAUSE_MS.nth(self.attempts);
        self.propose_at_ms = now_ms + pause_ms + (self.own ^ now_ms).wrapping_mul(0x9E37_79B9_7F4A_7C15) % pause_ms;
        let votes = self.register.propose(next);
        let own = self.address(votes);
        self.vote(now_ms, own);
    }

    fn vote(&mut self, now_ms: u64, mut votes: VecDeque<(IncarnationId, Vote)>) {
        while let Some((from, vote)) = votes.pop_front() {
            self.has_new_hard_state |= !vote.is_answer;
            let next = self.register.handle(from, vote);
            votes.extend(self.address(next));
        }
        self.apply(now_ms);
    }

    /// Adds votes for other nodes to their packets, and returns the votes addressed to this node.
    fn address(&mut self, votes: Vec<(IncarnationId, Vote)>) -> VecDeque<(IncarnationId, Vote)> {
        let (own, others): (VecDeque<_>, _) = votes.into_iter().partition(|(to, _)| *to == self.own);
        others.into_iter().for_each(|(to, vote)| self.packets.entry(to).or_default().votes.push(vote));
        own
    }

    fn learn(&mut self, now_ms: u64, directory: Directory) {
        self.register.learn(directory);
        self.apply(now_ms);
    }

    /// Applies a new decision to the replicas.
    fn apply(&mut self, now_ms: u64) {
        let directory = &self.register.voter().decided;
        if directory.rank == self.applied.0 {
            return;
        }
        let (rank, voters) = std::mem::replace(&mut self.applied, (directory.rank, directory.voters.clone()));
        let is_successor = (rank.origin, rank.era) == (directory.rank.origin, directory.rank.era);
        let was_doubted = rank.version == 0; // see `distrust_directory`
        self.has_new_hard_state = true;
        self.propose_at_ms = 0;
        self.attempts = 0;
        self.ask_at_ms.clear();
        let listed: BTreeSet<LogId> = directory.logs.iter().map(|layout| layout.id).collect();
        for (id, replica) in
            self.replicas.iter_mut().filter(|(id, candidate)| !listed.contains(id) && candidate.layout.epoch > 0)
        {
            let mut layout = std::mem::take(&mut replica.layout);
            // If a later version of the same directory lacks a log, the log was deleted. A directory of a different
            // founding or era may never have known the log, which then waits as an orphan until it is adopted. An empty
            // log simply yields to one with the same name.
            let is_empty = replica.end().offset == 0;
            // A log that has only ever existed on this node may have been created while the node ran on an old image.
            let is_from_lost_history = was_doubted && !is_empty && layout.closed.is_empty() && layout.chain.len() == 1;
            // If the founding differs, an operator has recovered the deleted log's files on a standalone node.
            let has_tombstone = rank.origin == directory.rank.origin && directory.deleted.contains(id);
            let was_deleted = has_tombstone || is_successor && !is_from_lost_history;
            if was_deleted || is_empty && directory.named(&layout.name).is_some() {
                self.deleted.push(*id);
                continue;
            }
            let is_shared = layout.chain.contains(&self.own) && (voters != [self.own] || layout.chain.len() > 1);
            // Only the head offers an orphan for adoption, and after an old image the chain names a former incarnation
            // of this node.
            let needs_head = was_doubted && (!is_empty || voters.len() == 1);
            if is_shared || needs_head {
                layout.close(None, vec![self.own]); // the old directory may live on elsewhere
            }
            self.orphans.push(layout);
        }
        self.replicas.retain(|id, _| !self.deleted.contains(id));
        // A node that has always been standalone can only share a log with another directory by having adopted the
        // log's files. Both sides may have assigned the same offsets since then.
        if !rank.is_shared && rank.origin != directory.rank.origin {
            let adopted =
                self.replicas.iter_mut().filter(|(id, replica)| listed.contains(id) && replica.layout.epoch > 0);
            adopted.for_each(|(_, replica)| replica.is_broken |= replica.end().offset > 0);
        }
        self.orphans.retain(|orphan| !listed.contains(&orphan.id));
        for layout in &directory.logs {
            let replica =
                self.replicas.entry(layout.id).or_insert_with(|| LogReplica::new(self.own, StoredReplica::default()));
            replica.adopt(now_ms, layout);
        }
        self.touched.extend(listed);
    }
}
