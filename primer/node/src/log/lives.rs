//! Lives of the nodes (R7): which node has which, and which have ended.
//!
//! Each node tells the others the number of its start, and that of the start before. A node that has seen a start in
//! between knows that the disk was restored from an old copy. Older versions have only this check, and it also finds a
//! second running copy of a disk. [`Generations`] finds an image of any age.

use std::{collections::BTreeSet, sync::atomic::Ordering};

use primer_mesh::log::{
    Generations, LogPeer,
    wire::{Life, StoredGenerations},
};

use super::{
    limits::KNOWN_MAX,
    logs::{Logs, Reach},
    wire::{Frame, Identity, KnownLife},
};
use crate::{
    cluster::{LOST_MS, LogMember, NodeId, Peer},
    node::Node,
    queue::cluster::replicator::REMOVED,
    system::random,
};

#[derive(Debug)]
pub(super) struct Lives {
    pub(super) identity: Identity,
    pub(super) has_changed: bool,
    pub(super) own: LogMember,
    /// True once life and start are durable, so that other nodes may hear of them.
    pub(super) is_durable: bool,
    /// True if this node is the one to begin a directory that some node wants.
    pub(super) must_found: bool,
    /// Time until which missing nodes may be about to connect.
    settles_at_ms: u64,
    /// Nodes that this process has known as members.
    members: BTreeSet<u64>,
}

impl Lives {
    pub(super) fn new(logs: &Logs, stored: Option<Identity>, stored_generations: &StoredGenerations) -> Self {
        let mut identity = stored.unwrap_or_else(|| Identity { life: random(), ..Identity::default() });
        let previous_start = identity.start;
        identity.start = logs.clock.start_number(previous_start);
        let generations = Generations::new(identity.start, previous_start, identity.earlier, stored_generations);
        identity.earlier = generations.earlier().to_vec();
        *logs.generations.lock() = generations;
        let own = LogMember {
            life: identity.life,
            start: identity.start,
            previous_start,
            record_bytes_max: logs.record_bytes_max(),
            ..LogMember::default()
        };
        Self {
            identity,
            has_changed: true,
            own,
            is_durable: false,
            must_found: false,
            settles_at_ms: logs.clock.now_ms() + LOST_MS,
            members: BTreeSet::new(),
        }
    }

    /// Ends the own life, and returns the next one.
    pub(super) fn renew(&mut self) -> Life {
        let name = "an earlier disk of this node".to_owned();
        self.identity.known.push(KnownLife { life: self.own.life, has_ended: true, name, ..KnownLife::default() });
        self.identity.life = random();
        self.own.life = self.identity.life;
        self.has_changed = true;
        self.is_durable = false;
        self.own.life
    }

    /// Compares the members of the cluster with the known lives, and tells the cluster about the own life.
    pub(super) fn look(&mut self, node: &Node) -> Reach {
        let logs = node.logs();
        let cluster = node.cluster().filter(|cluster| !cluster.has_ended());
        self.own.is_first = cluster.is_none_or(|cluster| cluster.is_first());
        let alone = || vec![Peer { id: NodeId(0), term: 0, member: Default::default(), link: None }];
        let mut peers = cluster.map_or_else(alone, |cluster| cluster.peers());
        let told = peers.first_mut().and_then(|own| own.member.logs.replace(self.own));
        if let Some(cluster) = cluster.filter(|_| self.is_durable && told != Some(self.own)) {
            cluster.change_member(|member| member.logs = Some(self.own));
        }
        let sizes = peers
            .iter()
            .filter(|peer| !peer.member.is_witness)
            .filter_map(|peer| Some(peer.member.logs?.record_bytes_max));
        logs.common_record_bytes_max.store(sizes.fold(self.own.record_bytes_max, usize::min), Ordering::Relaxed);
        let mut reach = Reach { own: self.own.life, start: self.own.start, ..Reach::default() };
        let mut founders = Vec::new();
        let mut is_wanted = false;
        for (peer, part) in
            peers.iter().filter(|peer| peer.is_steady()).filter_map(|peer| Some((peer, peer.member.logs?)))
        {
            let LogMember { life, start, .. } = part;
            let member = &peer.member;
            if peer.link.is_some() && !self.accept(peer, part) {
                logs.send_to(peer.id, Frame { to: life, number: start, is_outdated: true, ..Frame::default() });
                continue;
            }
            reach.nodes.extend(peer.link.is_some().then_some((life, peer.id)));
            reach.names.insert(life, member.name.clone());
            is_wanted |= part.wants_directory;
            if !part.is_stuck {
                founders.push((member.is_witness, !part.is_first, start, life));
                reach.view.peers.push(LogPeer {
                    life,
                    start,
                    zone: member.zone.clone(),
                    is_witness: member.is_witness,
                    is_draining: member.is_draining && !member.is_witness,
                    is_full: member.is_full,
                });
            }
        }
        // Nodes that see each other choose the same founder: no witness if possible, then the first node of the
        // cluster, then the earliest start. A joining node does not found alone, because its cluster may have a
        // directory. If two nodes found all the same, the higher `Rank` wins and takes in the logs of the other
        // directory.
        let may_found = cluster.is_none_or(|cluster| cluster.is_ready()) && (self.own.is_first || founders.len() > 1);
        self.must_found = is_wanted && may_found && founders.iter().min().is_some_and(|best| best.3 == reach.own);
        if cluster.is_some() {
            self.note_departures(node, &peers, &reach);
        }
        reach.names.extend(self.identity.known.iter().map(|known| (known.life, known.name.clone())));
        reach.is_whole = peers.iter().all(Peer::is_steady)
            && self.identity.known.iter().all(|known| known.has_ended || reach.nodes.contains_key(&known.life));
        reach.view.ended = self.identity.known.iter().filter(|known| known.has_ended).map(|known| known.life).collect();
        logs.generations.lock().forget(&reach.view.ended);
        if reach.is_whole {
            self.settles_at_ms = 0;
        }
        reach.view.is_settled = logs.clock.now_ms() >= self.settles_at_ms;
        reach.view.voters_max = cluster.map_or(1, |cluster| cluster.voters());
        reach
    }

    /// Records the start of another node. Returns false if its disk is older than one that was seen.
    fn accept(&mut self, peer: &Peer, part: LogMember) -> bool {
        let known = &mut self.identity.known;
        let seen = KnownLife {
            life: part.life,
            node: peer.id.0,
            start: part.start,
            has_ended: false,
            name: peer.member.name.clone(),
        };
        match known.iter_mut().find(|known| known.life == part.life) {
            _ if part.life == self.own.life && part.start >= self.own.start => return false, // a copy of this disk
            Some(known) if *known == seen => return true,
            Some(known) if known.start != part.start && known.start > part.previous_start => return false,
            Some(known) => *known = seen,
            None => known.push(seen),
        }
        if let Some(oldest) = known.iter().position(|one| one.has_ended).filter(|_| known.len() > KNOWN_MAX) {
            known.remove(oldest);
        }
        self.has_changed = true;
        true
    }

    fn note_departures(&mut self, node: &Node, peers: &[Peer], reach: &Reach) {
        self.members.extend(peers.iter().map(|peer| peer.id.0));
        for known in
            self.identity.known.iter_mut().filter(|known| !known.has_ended && !reach.nodes.contains_key(&known.life))
        {
            let id = NodeId(known.node);
            let has_left = self.members.contains(&known.node) && peers.iter().all(|peer| peer.id != id);
            let has_new_life = reach.nodes.values().any(|node| *node == id);
            known.has_ended = has_left || has_new_life || node.inner.tables.value(REMOVED, &id.to_string()).is_some();
            self.has_changed |= known.has_ended;
        }
    }
}
