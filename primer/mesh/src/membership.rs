//! The one view that a node has of its cluster: which members answer, since when, and whether the node itself has been
//! running. Sessions, queues and logs choose their nodes from it.
//!
//! The host calls [`Membership::handle_tick`] whenever it sends heartbeats, and [`Membership::handle_members`] after
//! each tick and after each change of a member. Times are milliseconds of the node's monotonic clock, unless they are
//! called cluster time.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use primer_core::time::ClusterTime;
use serde::{Deserialize, Serialize};

use crate::{
    copies::placement::{Candidate, View},
    id::NodeId,
    limits::{
        ASLEEP_MS, GRACE_PERIOD_MS, HEAL_TIMEOUT_MS, HEALING_MS, LOST_MS, QUIET_MS, SILENT_BACKLOG_MS, SILENT_MS,
        SLOW_MS, WAKING_MS, WAKING_MS_MAX,
    },
};

/// Data about the logs of a node that all other nodes have.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogMember {
    /// Incarnation of its storage.
    #[serde(rename = "life")]
    pub incarnation: u64,
    /// Number of this process.
    pub start: u64,
    /// Number of the process before.
    pub previous_start: u64,
    /// True for the node that has created the cluster.
    pub is_first: bool,
    /// True until the node has once reached all its seeds and all members, with this disk.
    pub is_new: bool,
    /// Size of the largest record that the store takes, in bytes.
    pub record_bytes_max: usize,
    /// True while the disk does not finish a write.
    pub is_stuck: bool,
    /// True if the node has a log to create, and knows no directory.
    pub wants_directory: bool,
}

/// Members of the cluster at one moment, the local node included.
#[derive(Debug, Clone)]
pub struct Observation {
    /// Cluster time of the moment.
    pub time: ClusterTime,
    /// The members, the local node first.
    pub members: Vec<ObservedMember>,
    /// True while rows or messages from before a new connection are on their way.
    pub has_backlog: bool,
}

/// Member in an [`Observation`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObservedMember {
    /// Name of the node, for people.
    pub name: String,
    /// Data for the choice of holders.
    pub candidate: Candidate,
    /// True if the node answers, or is the local one.
    pub is_steady: bool,
    /// True if messages to or from the node wait for seconds.
    pub is_slow: bool,
    /// True if the node only votes, and has no clients.
    pub is_witness: bool,
    /// False while only the identifier of the node is known, and not its zone or its role.
    pub has_introduced_itself: bool,
    /// Part of the node in logs; `None` until its incarnation is durable.
    pub logs: Option<LogMember>,
}

impl ObservedMember {
    /// Returns true for a broker to which clients can connect.
    #[must_use]
    pub const fn has_clients(&self) -> bool {
        !self.is_witness && !self.candidate.is_program
    }
}

/// View of the cluster, with its recent history.
#[derive(Debug, Clone, Default)]
pub struct Membership {
    members: Arc<[ObservedMember]>,
    sessions: Arc<View>,
    /// Number of `sessions`; 0 before the first observation.
    number: u64,
    queues: Arc<View>,
    absences: BTreeMap<NodeId, Absence>,
    lacks_members: bool,
    /// True while a member that can have clients does not answer, or has a backlog.
    lacks_news: bool,
    /// Number of members that do not answer, and have not handed their queues over.
    absent_dispatchers: usize,
    has_ended: bool,
    /// Last tick; `None` before the first.
    tick_ms: Option<u64>,
    /// Time since which the local node has been running without a pause.
    awake_since_ms: u64,
    waking_until_ms: u64,
    /// Number of living brokers at the last tick before a pause. Any of them may have taken over during the pause.
    brokers_before_pause: usize,
    healing_until_ms: u64,
    /// Last return of a node.
    returned_ms: u64,
    /// Last partition.
    partition: Range<ClusterTime>,
}

/// Node that has dropped out of the view.
#[derive(Debug, Clone, Copy)]
struct Absence {
    /// Time at which the node was last heard.
    heard_ms: u64,
    /// Cluster time from which the node may have missed rows.
    cut_at: ClusterTime,
}

impl Membership {
    /// Creates the view of a node that has observed nothing yet. Each message of a session should have `copies` copies.
    #[must_use]
    pub fn new(own: NodeId, copies: usize) -> Self {
        let empty = |copies| Arc::new(View { own, copies, ..View::default() });
        Self { sessions: empty(copies.max(1)), queues: empty(1), ..Self::default() }
    }

    /// Records that the node sends its heartbeats. Returns true after a pause, which renews the view of the queues.
    pub fn handle_tick(&mut self, now_ms: u64) -> bool {
        let has_slept = self.has_slept(now_ms);
        self.tick_ms = Some(now_ms);
        if has_slept {
            self.awake_since_ms = now_ms;
            self.waking_until_ms = now_ms + WAKING_MS;
            self.healing_until_ms = now_ms + HEALING_MS;
            self.queues = Arc::new(View::clone(&self.queues));
        } else if !self.is_waking(now_ms) {
            self.brokers_before_pause = self.living_brokers(now_ms).count();
        }
        has_slept
    }

    /// Takes over the present members. Returns true if a view has changed.
    ///
    /// # Panics
    /// Panics unless the first member is the local node, and steady.
    pub fn handle_members(&mut self, now_ms: u64, observation: &Observation) -> bool {
        let Observation { members, has_backlog, .. } = observation;
        let own = self.sessions.own;
        let local = members.first().filter(|member| member.candidate.node == own && member.is_steady);
        let local = local.expect("a node always reaches itself");

        if *self.members != **members {
            self.members = members.as_slice().into();
        }
        self.lacks_members = members.len() < 2 || members.iter().any(|member| !member.is_steady);
        self.lacks_news = *has_backlog || self.lacks_brokers();
        let may_dispatch = |member: &&ObservedMember| !member.is_witness && !member.candidate.is_draining;
        self.absent_dispatchers = members.iter().filter(may_dispatch).filter(|member| !member.is_steady).count();
        // On a thin link, the news of a cut takes long. A link that never catches up must not hold up the others.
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
        let sessions = View { own, nodes: present(&is_broker), absent: absent(&is_broker), awaited, copies };
        let queues = View {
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
            self.prolong_waking(now_ms, *has_backlog);
        }
        has_changed
    }

    /// Records that the node has stopped. The lack of further ticks is no pause.
    pub const fn end(&mut self) {
        self.has_ended = true;
    }

    /// Returns all members, the local node first.
    #[must_use]
    pub fn members(&self) -> &[ObservedMember] {
        &self.members
    }

    /// Returns the local node, and the brokers that answer.
    #[must_use]
    pub const fn sessions(&self) -> &Arc<View> {
        &self.sessions
    }

    /// Returns a number that rises with each change of [`sessions`](Self::sessions).
    #[must_use]
    pub const fn number(&self) -> u64 {
        self.number
    }

    /// Returns the nodes with which the local one replicates queues. Each new allocation begins new rounds.
    #[must_use]
    pub const fn queues(&self) -> &Arc<View> {
        &self.queues
    }

    /// Returns true if a member does not answer. A lone node may not have heard of any yet, and so lacks some too.
    #[must_use]
    pub const fn lacks_members(&self) -> bool {
        self.lacks_members
    }

    /// Returns true if a member that can have clients does not answer.
    #[must_use]
    pub fn lacks_brokers(&self) -> bool {
        self.members.iter().any(|member| !member.is_steady && member.has_clients())
    }

    /// Returns the members that can have clients, and have not been silent for [`LOST_MS`].
    pub fn living_brokers(&self, now_ms: u64) -> impl Iterator<Item = NodeId> {
        let is_living = move |member: &&ObservedMember| {
            member.is_steady || now_ms < self.lost_at_ms(now_ms, member.candidate.node, LOST_MS)
        };
        self.members.iter().filter(|member| member.has_clients()).filter(is_living).map(|member| member.candidate.node)
    }

    /// Returns the number of members that do not answer, and may be dispatching the messages of queues.
    #[must_use]
    pub const fn absent_dispatchers(&self) -> usize {
        self.absent_dispatchers
    }

    /// Returns true if a node answers that would hold a queue with `copies` copies if all members answered.
    #[must_use]
    pub fn reaches_holder(&self, queue: &str, copies: usize) -> bool {
        let able = self.members.iter().filter(|member| !member.is_witness);
        // After a start, the zones of absent members are unknown, so any of them may be the holders.
        let is_unknown = |member: &ObservedMember| !member.is_steady && !member.has_introduced_itself;
        if able.clone().any(is_unknown) {
            return able.filter(|member| !member.is_steady && !member.candidate.is_program).count() < copies;
        }
        let reaches_chosen = |nodes| {
            let holders = View { nodes, ..View::default() }.choose(queue, None, copies);
            holders.is_empty() || holders.iter().any(|node| self.queues.get(*node).is_some())
        };
        let all = able.map(|member| member.candidate.clone());
        // Full nodes may have kept their places, or have stepped back.
        let in_place = all.clone().map(|one| Candidate { is_full: one.is_unwritable, ..one });
        reaches_chosen(all.collect()) && reaches_chosen(in_place.collect())
    }

    /// Returns the time since which an absent node is silent. Silence counts only while the local node was running.
    #[must_use]
    pub fn silent_since_ms(&self, now_ms: u64, node: NodeId) -> u64 {
        let awake_since_ms = if self.has_slept(now_ms) { now_ms } else { self.awake_since_ms };
        self.absences.get(&node).map_or(0, |absence| absence.heard_ms).max(awake_since_ms)
    }

    /// Returns the time from which an absent node counts as lost: after `silence_ms`, and not while the local node is
    /// [waking](Self::is_waking).
    #[must_use]
    pub fn lost_at_ms(&self, now_ms: u64, node: NodeId, silence_ms: u64) -> u64 {
        self.silent_since_ms(now_ms, node).saturating_add(silence_ms).max(self.waking_until_ms)
    }

    /// Returns true for a short time after a pause of the process. Other nodes may have taken over meanwhile, so the
    /// node publishes no wills, ends no sessions and dispatches no messages.
    #[must_use]
    pub fn is_waking(&self, now_ms: u64) -> bool {
        now_ms < self.waking_until_ms || self.has_slept(now_ms)
    }

    /// Returns true shortly after the start, or after a pause of the process.
    #[must_use]
    pub const fn is_starting(&self, now_ms: u64) -> bool {
        now_ms < self.awake_since_ms + LOST_MS
    }

    /// Returns true from the return of a node, or a pause of the local node, until shortly after the end of the
    /// backlog. News may then be old.
    #[must_use]
    pub fn is_healing(&self, now_ms: u64) -> bool {
        now_ms < self.healing_until_ms || self.has_slept(now_ms)
    }

    /// Returns true shortly after the start or the return of a node, while offers of other nodes are on their way.
    #[must_use]
    pub fn is_merging(&self, now_ms: u64) -> bool {
        self.is_healing(now_ms) || self.is_starting(now_ms)
    }

    /// Returns true if a client may be connected to another node without the knowledge of this one.
    #[must_use]
    pub fn may_miss_clients(&self, now_ms: u64) -> bool {
        // A node that wakes up takes its sessions back only at the end of the healing, and its link may be thin.
        let may_be_taken_back = self.healing_until_ms > 0 && now_ms < self.healing_until_ms + SLOW_MS;
        self.lacks_news || self.is_healing(now_ms) || may_be_taken_back
    }

    /// Returns true after a start, for as long as another node may need to wake up and take its sessions back. Nothing
    /// tells this process that the other node was away.
    #[must_use]
    pub const fn awaits_waking_nodes(&self, now_ms: u64) -> bool {
        now_ms < self.awake_since_ms + WAKING_MS_MAX + SLOW_MS
    }

    /// Returns true if a cluster time lies in the partition that is healing now.
    #[must_use]
    pub fn is_of_partition(&self, now_ms: u64, time: ClusterTime) -> bool {
        self.is_healing(now_ms) && self.partition.contains(&time)
    }

    /// Returns true from the tick in which a broker leaves the view, for `period_ms`.
    fn has_answered_within(&self, now_ms: u64, node: NodeId, period_ms: u64) -> bool {
        self.sessions.get(node).is_some() || now_ms < self.silent_since_ms(now_ms, node) + period_ms
    }

    /// Returns true for a silent broker that is expected back. A program may have ended for good.
    fn is_in_grace_period(&self, now_ms: u64, member: &ObservedMember) -> bool {
        !member.is_steady
            && member.has_clients()
            && self.has_answered_within(now_ms, member.candidate.node, GRACE_PERIOD_MS)
    }

    /// Counts the time since the last tick, because any task may be the first to run after a pause.
    fn has_slept(&self, now_ms: u64) -> bool {
        !self.has_ended && self.tick_ms.is_some_and(|tick_ms| now_ms >= tick_ms + ASLEEP_MS)
    }

    /// Lets the waking and the healing last a few ticks longer, if the news of the pause has not arrived yet.
    fn prolong_waking(&mut self, now_ms: u64, has_backlog: bool) {
        let answering = self.members.iter().filter(|member| member.has_clients() && member.is_steady).count();
        if has_backlog || answering < self.brokers_before_pause {
            let until_ms = (now_ms + QUIET_MS).min(self.awake_since_ms + WAKING_MS_MAX);
            self.waking_until_ms = self.waking_until_ms.max(until_ms);
            self.healing_until_ms = now_ms + HEALING_MS;
        }
    }

    fn on_new_view(&mut self, now_ms: u64, time: ClusterTime, view: View) {
        if self.number == 0 {
            self.awake_since_ms = now_ms;
        }
        // A node drops out after a silence, and has noticed the cut up to a heartbeat earlier.
        let absence =
            Absence { heard_ms: now_ms.saturating_sub(QUIET_MS), cut_at: time.minus_ms(QUIET_MS + SILENT_MS / 2) };
        for node in self.sessions.others().filter(|node| view.get(*node).is_none()) {
            let earlier = self.absences.insert(node, absence);
            assert!(earlier.is_none(), "a node in the view is not absent");
        }
        let returned = self.absences.extract_if(.., |node, _| view.get(*node).is_some());
        let cut_at = returned.map(|(_, absence)| absence.cut_at).min();
        if let Some(since) = cut_at {
            self.partition = since..time;
        }
        // A node that has started during a partition meets the other side for the first time.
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
