//! A node's single view of its cluster: which members are responsive, since when, and whether the node itself has been
//! running. Sessions, queues and logs all choose their nodes from this view.
//!
//! The host calls [`Membership::handle_tick`] whenever it sends heartbeats, and [`Membership::handle_members`] after
//! every tick and every member change. Times are in milliseconds on the node's monotonic clock, unless they are
//! described as cluster time.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use primer_core::time::ClusterTime;
use serde::{Deserialize, Serialize};

use crate::{
    copies::placement::{Candidate, ClusterView},
    id::NodeId,
    limits::{
        ASLEEP_MS, GRACE_PERIOD_MS, HEAL_TIMEOUT_MS, HEALING_MS, LOST_MS, QUIET_MS, SILENT_BACKLOG_MS, SILENT_MS,
        SLOW_MS, WAKING_MS, WAKING_MS_MAX,
    },
};

/// Log-related data that a node shares with all other nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogMember {
    /// The incarnation of the node's storage.
    #[serde(rename = "life")]
    pub incarnation: u64,
    /// Start number of the current process.
    pub start: u64,
    /// Start number of the previous process.
    pub previous_start: u64,
    /// True for the node that created the cluster.
    pub is_first: bool,
    /// True until the node, with this disk, has reached all of its seeds and all members at least once.
    pub is_new: bool,
    /// Size of the largest record that the store accepts, in bytes.
    pub record_bytes_max: usize,
    /// True while a disk write is stalled.
    pub is_stuck: bool,
    /// True if the node has a log to create but knows of no directory.
    pub wants_directory: bool,
}

/// A snapshot of the cluster's members, including the local node.
#[derive(Debug, Clone)]
pub struct Observation {
    /// The cluster time of the snapshot.
    pub time: ClusterTime,
    /// The members, starting with the local node.
    pub members: Vec<ObservedMember>,
    /// True while rows or messages from before a new connection are still in transit.
    pub has_backlog: bool,
}

/// A member in an [`Observation`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObservedMember {
    /// The node's human-readable name.
    pub name: String,
    /// The data used to choose holders.
    pub candidate: Candidate,
    /// True if the node is responsive or is the local node.
    pub is_steady: bool,
    /// True if messages to or from the node are delayed by seconds.
    pub is_slow: bool,
    /// True if the node only votes and has no clients.
    pub is_witness: bool,
    /// False while only the node's ID is known, but not its zone or role.
    pub has_introduced_itself: bool,
    /// The node's log-related data, or `None` until its incarnation is durable.
    pub logs: Option<LogMember>,
}

impl ObservedMember {
    /// Returns true for a broker that clients can connect to.
    #[must_use]
    pub const fn has_clients(&self) -> bool {
        !self.is_witness && !self.candidate.is_program
    }
}

/// A view of the cluster and its recent history.
#[derive(Debug, Clone, Default)]
pub struct Membership {
    members: Arc<[ObservedMember]>,
    sessions: Arc<ClusterView>,
    /// Version of `sessions`, or 0 before the first observation.
    number: u64,
    queues: Arc<ClusterView>,
    absences: BTreeMap<NodeId, AbsentNode>,
    lacks_members: bool,
    /// True while a member that can have clients is unresponsive or has a backlog.
    may_miss_updates: bool,
    /// Number of unresponsive members that have not handed over their queues.
    absent_dispatchers: usize,
    has_ended: bool,
    /// Time of the last tick, or `None` before the first.
    tick_ms: Option<u64>,
    /// Time since which the local node has been running without a pause.
    awake_since_ms: u64,
    waking_until_ms: u64,
    /// Number of live brokers at the last tick before a pause. Any of them may have taken over during the pause.
    brokers_before_pause: usize,
    healing_until_ms: u64,
    /// When a node last returned.
    returned_ms: u64,
    /// The time span of the last partition.
    partition: Range<ClusterTime>,
}

/// A node that has dropped out of the view.
#[derive(Debug, Clone, Copy)]
struct AbsentNode {
    /// When the node was last heard from.
    heard_ms: u64,
    /// Cluster time from which the node may have missed rows.
    cut_at: ClusterTime,
}

impl Membership {
    /// Creates the view for a node that has not observed anything yet. `copies` is the desired number of copies of each
    /// session message.
    #[must_use]
    pub fn new(own: NodeId, copies: usize) -> Self {
        let empty = |copies| Arc::new(ClusterView { own, copies, ..ClusterView::default() });
        Self { sessions: empty(copies.max(1)), queues: empty(1), ..Self::default() }
    }

    /// Records that the node is sending its heartbeats. Returns true after a pause, which also renews the queue view.
    pub fn handle_tick(&mut self, now_ms: u64) -> bool {
        let has_slept = self.was_paused(now_ms);
        self.tick_ms = Some(now_ms);
        if has_slept {
            self.awake_since_ms = now_ms;
            self.waking_until_ms = now_ms + WAKING_MS;
            self.healing_until_ms = now_ms + HEALING_MS;
            self.queues = Arc::new(ClusterView::clone(&self.queues));
        } else if !self.is_waking(now_ms) {
            self.brokers_before_pause = self.live_brokers(now_ms).count();
        }
        has_slept
    }

    /// Updates the views from the current members. Returns true if a view changed.
    ///
    /// # Panics
    /// Panics unless the first member is the local node and is steady.
    pub fn handle_members(&mut self, now_ms: u64, observation: &Observation) -> bool {
        let Observation { members, has_backlog, .. } = observation;
        let own = self.sessions.own;
        let local = members.first().filter(|member| member.candidate.node == own && member.is_steady);
        let local = local.expect("a node always reaches itself");

        if *self.members != **members {
            self.members = members.as_slice().into();
        }
        self.lacks_members = members.len() < 2 || members.iter().any(|member| !member.is_steady);
        self.may_miss_updates = *has_backlog || self.lacks_brokers();
        let may_dispatch = |member: &&ObservedMember| !member.is_witness && !member.candidate.is_draining;
        self.absent_dispatchers = members.iter().filter(may_dispatch).filter(|member| !member.is_steady).count();
        // On a slow link, catching up after a partition takes a long time. A link that never catches up must not hold
        // up the others.
        if *has_backlog && now_ms < self.healing_until_ms.min(self.returned_ms + HEAL_TIMEOUT_MS) {
            self.healing_until_ms = now_ms + HEALING_MS;
        }

        let silent = members.iter().filter(|member| !member.is_steady && !member.candidate.is_program);
        let silent = silent.map(|member| member.candidate.node);
        let awaited = silent.filter(|node| self.has_answered_within(now_ms, *node, SILENT_BACKLOG_MS)).collect();
        let present = |counts: &dyn Fn(&ObservedMember) -> bool| {
            candidates(members, |member| member.candidate.node == own || member.is_steady && counts(member))
        };
        let absent = |counts: &dyn Fn(&ObservedMember) -> bool| {
            candidates(members, |member| self.is_in_grace_period(now_ms, member) && counts(member))
        };
        let is_broker = |member: &ObservedMember| !member.candidate.is_program;
        let stores_queues =
            |member: &ObservedMember| !local.is_witness && !member.is_witness && member.has_introduced_itself;
        let copies = self.sessions.copies;
        let sessions = ClusterView { own, nodes: present(&is_broker), absent: absent(&is_broker), awaited, copies };
        let queues = ClusterView {
            own,
            nodes: present(&stores_queues),
            absent: absent(&stores_queues),
            awaited: Vec::new(),
            copies: 1,
        };
        let sessions = Some(sessions).filter(|view| *view != *self.sessions);
        let queues = Some(queues).filter(|view| *view != *self.queues);
        let has_changed = sessions.is_some() || queues.is_some();
        if let Some(view) = queues {
            self.queues = Arc::new(view);
        }
        if let Some(view) = sessions {
            self.on_new_view(now_ms, observation.time, view);
        }
        if now_ms < self.waking_until_ms {
            self.extend_waking_period(now_ms, *has_backlog);
        }
        has_changed
    }

    /// Records that the node has stopped, so that the lack of further ticks is not mistaken for a pause.
    pub const fn end(&mut self) {
        self.has_ended = true;
    }

    /// Returns all members, starting with the local node.
    #[must_use]
    pub fn members(&self) -> &[ObservedMember] {
        &self.members
    }

    /// Returns the view containing the local node and all responsive brokers.
    #[must_use]
    pub const fn sessions(&self) -> &Arc<ClusterView> {
        &self.sessions
    }

    /// Returns a version number that increases whenever [`sessions`](Self::sessions) changes.
    #[must_use]
    pub const fn number(&self) -> u64 {
        self.number
    }

    /// Returns the nodes with which the local node replicates queues. Each newly allocated view starts new rounds.
    #[must_use]
    pub const fn queues(&self) -> &Arc<ClusterView> {
        &self.queues
    }

    /// Returns true if a member is unresponsive. Also true for a node that is alone, since it may not have heard of the
    /// others yet.
    #[must_use]
    pub const fn lacks_members(&self) -> bool {
        self.lacks_members
    }

    /// Returns true if a member that can have clients is unresponsive.
    #[must_use]
    pub fn lacks_brokers(&self) -> bool {
        self.members.iter().any(|member| !member.is_steady && member.has_clients())
    }

    /// Returns the members that can have clients and have not been silent for [`LOST_MS`].
    pub fn live_brokers(&self, now_ms: u64) -> impl Iterator<Item = NodeId> {
        let is_live = move |member: &&ObservedMember| {
            member.is_steady || now_ms < self.lost_at_ms(now_ms, member.candidate.node, LOST_MS)
        };
        self.members.iter().filter(|member| member.has_clients()).filter(is_live).map(|member| member.candidate.node)
    }

    /// Returns the number of unresponsive members that may still be dispatching queue messages.
    #[must_use]
    pub const fn absent_dispatchers(&self) -> usize {
        self.absent_dispatchers
    }

    /// Returns true if at least one of the nodes that would hold a queue with `copies` copies in a healthy cluster is
    /// responsive.
    #[must_use]
    pub fn reaches_holder(&self, queue: &str, copies: usize) -> bool {
        let able = self.members.iter().filter(|member| !member.is_witness);
        // After startup, the zones of absent members are unknown, so any of them could be the holders.
        let is_unknown = |member: &ObservedMember| !member.is_steady && !member.has_introduced_itself;
        if able.clone().any(is_unknown) {
            return able.filter(|member| !member.is_steady && !member.candidate.is_program).count() < copies;
        }
        let reaches_chosen = |nodes| {
            let holders = ClusterView { nodes, ..ClusterView::default() }.choose(queue, None, copies);
            holders.is_empty() || holders.iter().any(|node| self.queues.get(*node).is_some())
        };
        let all = able.map(|member| member.candidate.clone());
        // Full nodes may have kept their places or stepped down.
        let in_place = all.clone().map(|candidate| Candidate { is_full: candidate.is_unwritable, ..candidate });
        reaches_chosen(all.collect()) && reaches_chosen(in_place.collect())
    }

    /// Returns the time since which an absent node has been silent. Only time during which the local node was running
    /// is counted.
    #[must_use]
    pub fn silent_since_ms(&self, now_ms: u64, node: NodeId) -> u64 {
        let awake_since_ms = if self.was_paused(now_ms) { now_ms } else { self.awake_since_ms };
        self.absences.get(&node).map_or(0, |absence| absence.heard_ms).max(awake_since_ms)
    }

    /// Returns the time at which an absent node is considered lost: after `silence_ms`, but never while the local node
    /// is [waking](Self::is_waking).
    #[must_use]
    pub fn lost_at_ms(&self, now_ms: u64, node: NodeId, silence_ms: u64) -> u64 {
        self.silent_since_ms(now_ms, node).saturating_add(silence_ms).max(self.waking_until_ms)
    }

    /// Returns true for a short time after the process was paused. Other nodes may have taken over in the meantime, so
    /// the node does not publish wills, end sessions or dispatch messages.
    #[must_use]
    pub fn is_waking(&self, now_ms: u64) -> bool {
        now_ms < self.waking_until_ms || self.was_paused(now_ms)
    }

    /// Returns true shortly after startup or after a process pause.
    #[must_use]
    pub const fn is_starting(&self, now_ms: u64) -> bool {
        now_ms < self.awake_since_ms + LOST_MS
    }

    /// Returns true from when a node returns or the local node is paused until shortly after the backlog has drained.
    /// Incoming updates may be stale during this time.
    #[must_use]
    pub fn is_healing(&self, now_ms: u64) -> bool {
        now_ms < self.healing_until_ms || self.was_paused(now_ms)
    }

    /// Returns true shortly after a node starts or returns, while other nodes' offers are still in transit.
    #[must_use]
    pub fn is_merging(&self, now_ms: u64) -> bool {
        self.is_healing(now_ms) || self.is_starting(now_ms)
    }

    /// Returns true if a client may be connected to another node without this node knowing.
    #[must_use]
    pub fn may_miss_clients(&self, now_ms: u64) -> bool {
        // A waking node only reclaims its sessions once healing ends, and its link may be slow.
        let may_be_taken_back = self.healing_until_ms > 0 && now_ms < self.healing_until_ms + SLOW_MS;
        self.may_miss_updates || self.is_healing(now_ms) || may_be_taken_back
    }

    /// Returns true after startup for as long as another node might need to wake up and reclaim its sessions. This
    /// process has no way of knowing that the other node was away.
    #[must_use]
    pub const fn awaits_waking_nodes(&self, now_ms: u64) -> bool {
        now_ms < self.awake_since_ms + WAKING_MS_MAX + SLOW_MS
    }

    /// Returns true if `time` falls within the partition that is currently healing.
    #[must_use]
    pub fn is_within_partition(&self, now_ms: u64, time: ClusterTime) -> bool {
        self.is_healing(now_ms) && self.partition.contains(&time)
    }

    /// Returns true for `period_ms`, starting with the tick in which a broker leaves the view.
    fn has_answered_within(&self, now_ms: u64, node: NodeId, period_ms: u64) -> bool {
        self.sessions.get(node).is_some() || now_ms < self.silent_since_ms(now_ms, node) + period_ms
    }

    /// Returns true for a silent broker that is expected back. An application, in contrast, may have exited
    /// permanently.
    fn is_in_grace_period(&self, now_ms: u64, member: &ObservedMember) -> bool {
        !member.is_steady
            && member.has_clients()
            && self.has_answered_within(now_ms, member.candidate.node, GRACE_PERIOD_MS)
    }

    /// Checks the time since the last tick, because any task may be the first to run after a pause.
    fn was_paused(&self, now_ms: u64) -> bool {
        !self.has_ended && self.tick_ms.is_some_and(|tick_ms| now_ms >= tick_ms + ASLEEP_MS)
    }

    /// Extends the waking and healing periods by a few ticks if the updates missed during the pause have not arrived
    /// yet.
    fn extend_waking_period(&mut self, now_ms: u64, has_backlog: bool) {
        let answering = self.members.iter().filter(|member| member.has_clients() && member.is_steady).count();
        if has_backlog || answering < self.brokers_before_pause {
            let until_ms = (now_ms + QUIET_MS).min(self.awake_since_ms + WAKING_MS_MAX);
            self.waking_until_ms = self.waking_until_ms.max(until_ms);
            self.healing_until_ms = now_ms + HEALING_MS;
        }
    }

    fn on_new_view(&mut self, now_ms: u64, time: ClusterTime, view: ClusterView) {
        if self.number == 0 {
            self.awake_since_ms = now_ms;
        }
        // A node drops out after a period of silence, and may have noticed the partition up to one heartbeat earlier.
        let absence =
            AbsentNode { heard_ms: now_ms.saturating_sub(QUIET_MS), cut_at: time.minus_ms(QUIET_MS + SILENT_MS / 2) };
        for node in self.sessions.others().filter(|node| view.get(*node).is_none()) {
            let earlier = self.absences.insert(node, absence);
            assert!(earlier.is_none(), "a node in the view must not be marked absent");
        }
        let returned = self.absences.extract_if(.., |node, _| view.get(*node).is_some());
        let cut_at = returned.map(|(_, absence)| absence.cut_at).min();
        if let Some(since) = cut_at {
            self.partition = since..time;
        }
        // A node that started during a partition is meeting the other side for the first time.
        let meets_late = !self.is_starting(now_ms) && view.others().any(|node| self.sessions.get(node).is_none());
        if cut_at.is_some() || meets_late {
            self.returned_ms = now_ms;
            self.healing_until_ms = now_ms + HEALING_MS;
        }
        self.sessions = Arc::new(view);
        self.number += 1;
    }
}

fn candidates(members: &[ObservedMember], counts: impl Fn(&ObservedMember) -> bool) -> Vec<Candidate> {
    members.iter().filter(|member| counts(member)).map(|member| member.candidate.clone()).collect()
}
