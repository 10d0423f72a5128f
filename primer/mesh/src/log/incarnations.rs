//! Node incarnations (R7): tracks the incarnation of each member of the [`Membership`](crate::membership::Membership),
//! and which incarnations have ended. Logs count incarnations rather than nodes, because a node with a different disk
//! has none of its former records and votes.
//!
//! Each node reports its current and previous start numbers to the others. A node that has seen a start between the two
//! knows that the disk was restored from an old copy. This check also detects a second running copy of a disk.
//! [`Generations`](super::Generations) detects an image of any age.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use super::{
    limits::KNOWN_INCARNATIONS_MAX,
    placement::{LogPeer, LogView},
    wire::{IncarnationId, KnownIncarnation, NodeIdentity},
};
use crate::{
    copies::placement::Candidate,
    id::NodeId,
    limits::LOST_MS,
    membership::{LogMember, ObservedMember},
};

/// A node's view of its cluster at one point in time.
#[derive(Debug, Clone, Copy)]
pub struct ClusterSnapshot<'s> {
    /// The members, starting with the local node.
    pub members: &'s [ObservedMember],
    /// The members that are silent but still within their grace period.
    pub absent: &'s [Candidate],
    /// True once the node has contacted the other members or has given up waiting for them.
    pub is_ready: bool,
    /// Number of voters in a cluster with enough nodes.
    pub voters_max: usize,
}

/// The nodes that are reachable from the local node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReachableNodes {
    /// The local node's incarnation.
    pub own: IncarnationId,
    /// The local process's start number.
    pub start: u64,
    /// Nodes that are eligible to be replicas and voters.
    pub view: LogView,
    /// Other responsive nodes, including those whose disks are not accepting writes.
    pub nodes: BTreeMap<IncarnationId, NodeId>,
    /// Nodes that are running on an old disk image and must be notified.
    pub outdated: Vec<(NodeId, LogMember)>,
    /// Node names by incarnation.
    pub names: BTreeMap<IncarnationId, String>,
    /// Size of the largest record that every node accepts, in bytes.
    pub record_bytes_max: usize,
    /// True if every incarnation that has not ended is responsive.
    pub all_reachable: bool,
    /// True if some node wants a directory and this node must create it.
    pub must_found: bool,
}

impl ReachableNodes {
    /// Returns this node's incarnation and start number.
    #[must_use]
    pub const fn identity(&self) -> (IncarnationId, u64) {
        (self.own, self.start)
    }

    /// Returns true if `incarnation` is another node that is responsive and not about to stop.
    #[must_use]
    pub fn stays(&self, incarnation: IncarnationId) -> bool {
        incarnation != self.own && self.view.get(incarnation).is_some_and(|peer| !peer.is_draining)
    }

    /// Returns a human-readable name for an incarnation.
    #[must_use]
    pub fn name_of(&self, incarnation: IncarnationId) -> String {
        match self.names.get(&incarnation).filter(|name| !name.is_empty()) {
            Some(name) => name.clone(),
            None if incarnation == self.own => "this node".to_owned(),
            None => format!("{incarnation:016x}"),
        }
    }
}

/// A node's own incarnation and the others it has seen.
#[derive(Debug)]
pub struct Incarnations {
    /// The persistent state.
    pub identity: NodeIdentity,
    /// True if the host must persist `identity`.
    pub has_changed: bool,
    /// The entry to advertise to other nodes once `is_durable` is set.
    pub own: LogMember,
    /// True once the incarnation and start number are durable.
    pub is_durable: bool,
    /// Until this time, missing nodes may still be about to connect.
    settles_at_ms: u64,
    /// The nodes that this process has seen as members, each with the time it was first seen.
    members: BTreeMap<NodeId, u64>,
}

impl Incarnations {
    /// Starts the process numbered `start`, whose store accepts records of up to `record_bytes_max`.
    #[must_use]
    pub fn new(now_ms: u64, mut identity: NodeIdentity, start: u64, record_bytes_max: usize) -> Self {
        let previous_start = std::mem::replace(&mut identity.start, start);
        Self {
            own: LogMember {
                incarnation: identity.incarnation,
                start,
                previous_start,
                record_bytes_max,
                ..LogMember::default()
            },
            identity,
            has_changed: true,
            is_durable: false,
            settles_at_ms: now_ms + LOST_MS,
            members: BTreeMap::new(),
        }
    }

    /// Ends the local incarnation and continues as `next`, a random new one.
    pub fn renew(&mut self, next: IncarnationId) {
        let name = "this node (previous disk)".to_owned();
        self.identity.known.push(KnownIncarnation {
            incarnation: self.own.incarnation,
            has_ended: true,
            name,
            ..KnownIncarnation::default()
        });
        self.identity.incarnation = next;
        self.own.incarnation = next;
        self.has_changed = true;
        self.is_durable = false;
    }

    /// Reconciles the members with the known incarnations. `cluster` is `None` for a standalone node. `is_removed`
    /// returns true for a node that has been permanently removed.
    ///
    /// # Panics
    /// Panics if a cluster has no members.
    pub fn observe(
        &mut self,
        now_ms: u64,
        cluster: Option<ClusterSnapshot<'_>>,
        is_removed: impl Fn(NodeId) -> bool,
    ) -> ReachableNodes {
        let alone = [ObservedMember { is_steady: true, ..ObservedMember::default() }];
        let members = cluster.map_or(&alone[..], |cluster| cluster.members);
        let (local, others) = members.split_first().expect("a node is a member of its cluster");
        let mut reach =
            ReachableNodes { own: self.own.incarnation, start: self.own.start, ..ReachableNodes::default() };

        let mut answering = vec![(local, self.own)];
        for (member, part) in
            others.iter().filter(|other| other.is_steady).filter_map(|other| Some((other, other.logs?)))
        {
            if self.accept(member, part) {
                reach.nodes.insert(part.incarnation, member.candidate.node);
                answering.push((member, part));
            } else {
                reach.outdated.push((member.candidate.node, part));
            }
        }
        if cluster.is_some() {
            for member in members {
                self.members.entry(member.candidate.node).or_insert(now_ms);
            }
            self.record_departures(members, &reach, is_removed);
        }

        let known = &self.identity.known;
        reach.names.insert(reach.own, local.name.clone());
        reach.names.extend(known.iter().map(|known| (known.incarnation, known.name.clone())));
        let sizes =
            others.iter().filter(|other| !other.is_witness).filter_map(|other| Some(other.logs?.record_bytes_max));
        reach.record_bytes_max = sizes.fold(self.own.record_bytes_max, usize::min);
        reach.must_found = cluster.is_none_or(|cluster| cluster.is_ready) && self.is_founder(&answering);
        reach.all_reachable = members.iter().all(|member| member.is_steady)
            && known.iter().all(|known| known.has_ended || reach.nodes.contains_key(&known.incarnation));
        if reach.all_reachable {
            self.settles_at_ms = 0;
        }
        let is_absent =
            |member: &&ObservedMember| cluster.is_some_and(|cluster| cluster.absent.contains(&member.candidate));
        reach.view = LogView {
            absent: others.iter().filter(is_absent).filter_map(|other| Some(peer(other, &other.logs?))).collect(),
            peers: answering
                .iter()
                .filter(|(_, part)| !part.is_stuck)
                .map(|(member, part)| peer(member, part))
                .collect(),
            ended: known.iter().filter(|known| known.has_ended).map(|known| known.incarnation).collect(),
            is_settled: now_ms >= self.settles_at_ms,
            expects_peer: others.iter().any(|member| self.is_expected(now_ms, member)),
            voters_max: cluster.map_or(1, |cluster| cluster.voters_max),
        };
        reach
    }

    /// Returns true for a new member that is not in the view yet. The wait is bounded, because the member may be down
    /// or unable to write to its disk.
    fn is_expected(&self, now_ms: u64, member: &ObservedMember) -> bool {
        let is_peer = member.is_steady && member.logs.is_some_and(|part| !part.is_stuck);
        let is_new = self.members.get(&member.candidate.node).is_some_and(|seen_ms| now_ms < seen_ms + LOST_MS);
        is_new && !is_peer
    }

    /// Returns true if some node wants a directory and the local node should create it.
    ///
    /// Nodes that can see each other choose the same founder: preferably not a witness, then the cluster's first node,
    /// then the earliest start. A joining node never founds a directory alone, and neither do new nodes that are
    /// missing a seed, because their cluster may already have one. If two nodes found directories anyway, the higher
    /// `DirectoryRank` wins and adopts the other directory's logs.
    fn is_founder(&self, answering: &[(&ObservedMember, LogMember)]) -> bool {
        let able = || answering.iter().filter(|(_, part)| !part.is_stuck);
        let best =
            able().min_by_key(|(member, part)| (member.is_witness, !part.is_first, part.start, part.incarnation));
        answering.iter().any(|(_, part)| part.wants_directory)
            && (self.own.is_first || able().count() > 1 && able().any(|(_, part)| !part.is_new))
            && best.is_some_and(|(_, part)| part.incarnation == self.own.incarnation)
    }

    /// Records another node's start. Returns false if its disk is older than one seen before.
    fn accept(&mut self, member: &ObservedMember, part: LogMember) -> bool {
        let known = &mut self.identity.known;
        let seen = KnownIncarnation {
            incarnation: part.incarnation,
            node: member.candidate.node.0,
            start: part.start,
            has_ended: false,
            name: member.name.clone(),
        };
        match known.iter_mut().find(|known| known.incarnation == part.incarnation) {
            // A copy of this disk.
            _ if part.incarnation == self.own.incarnation && part.start >= self.own.start => return false,
            Some(known) if *known == seen => return true,
            Some(known) if known.start != part.start && known.start > part.previous_start => return false,
            Some(known) => *known = seen,
            None => known.push(seen),
        }
        if let Some(oldest) =
            known.iter().position(|entry| entry.has_ended).filter(|_| known.len() > KNOWN_INCARNATIONS_MAX)
        {
            known.remove(oldest);
        }
        self.has_changed = true;
        true
    }

    /// Ends the incarnations whose nodes have left, were removed, or now have a new incarnation. Silence never ends an
    /// incarnation.
    fn record_departures(
        &mut self,
        members: &[ObservedMember],
        reach: &ReachableNodes,
        is_removed: impl Fn(NodeId) -> bool,
    ) {
        let present: BTreeSet<NodeId> = members.iter().map(|member| member.candidate.node).collect();
        let is_missing =
            |known: &&mut KnownIncarnation| !known.has_ended && !reach.nodes.contains_key(&known.incarnation);
        for known in self.identity.known.iter_mut().filter(is_missing) {
            let node = NodeId(known.node);
            let has_left = self.members.contains_key(&node) && !present.contains(&node);
            let has_new_incarnation = reach.nodes.values().any(|answering| *answering == node);
            known.has_ended = has_left || has_new_incarnation || is_removed(node);
            self.has_changed |= known.has_ended;
        }
    }
}

fn peer(member: &ObservedMember, part: &LogMember) -> LogPeer {
    LogPeer {
        incarnation: part.incarnation,
        start: part.start,
        zone: member.candidate.zone.clone(),
        is_witness: member.is_witness,
        is_draining: member.candidate.is_draining && !member.is_witness,
        is_restarting: member.candidate.is_restarting,
        is_program: member.candidate.is_program,
        is_full: member.candidate.is_full,
        is_slow: member.is_slow,
    }
}
