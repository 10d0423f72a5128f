//! State of one other node: its connections, its signs of life, and the messages on their way.

use std::collections::{BTreeMap, BTreeSet};

use primer_core::time::ClusterTime;

use super::heartbeats::Probes;
use crate::{
    id::NodeId,
    limits::{
        CONGESTED_SILENT_MS, DIAL_FACTOR, LATE_ANSWER_MS, LOST_MS, PROMPT_OPENINGS_MAX, QUIET_MS, SLOW_MS,
        SWITCHES_KEPT_MAX,
    },
    link::forwards::{Incoming, Outgoing},
    table::Known,
    wall_clock::{Skew, WallClock},
};

/// Identifier of a connection, chosen by the driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// Way to another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Path {
    Direct(ConnectionId),
    /// Through a third node that reaches both.
    Relay(NodeId),
}

impl Path {
    pub(super) const fn is_direct(self) -> bool {
        matches!(self, Self::Direct(_))
    }
}

/// Reachability of a node, by the length of its silence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Presence {
    /// The node answers.
    Steady,
    /// The node has been silent for [`QUIET_MS`]. Nothing waits for it.
    Quiet,
    /// The node has been silent for [`LOST_MS`].
    Lost,
}

/// Another node, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerInfo {
    /// The node.
    pub node: NodeId,
    /// Length of the node's silence.
    pub presence: Presence,
    /// See [`Mesh::unsteady`](super::Mesh::unsteady).
    pub is_unsteady: bool,
    /// True if the node answers heartbeats, while messages to or from it wait for seconds.
    pub is_slow: bool,
    /// True if the node answers, and its subscriptions and other rows have not all arrived yet.
    pub is_syncing: bool,
    /// Node between the two if they do not reach each other directly.
    pub through: Option<NodeId>,
    /// Nodes that the node knows and does not reach directly.
    pub misses: Vec<NodeId>,
    /// Time for which the node has been steady, in milliseconds; 0 if it is not.
    pub steady_ms: u64,
    /// Time at which the node has become steady; 0 if it is not.
    pub steady_since_ms: u64,
    /// Term of the node.
    pub term: u64,
    /// Time since the last frame from the node, in milliseconds.
    pub heard_ms_ago: u64,
    /// Time since the node has last heard this one, in milliseconds.
    pub answered_ms_ago: u64,
    /// Bytes of the messages that the node has not answered.
    pub waiting_bytes: usize,
    /// Side on which the wall clock of the node is far from the local one; `None` also for a lost node.
    pub skew: Option<Skew>,
}

/// State of another node.
#[derive(Debug)]
pub(super) struct Peer<C> {
    /// Path for frames to the peer.
    pub(super) sending: Option<Path>,
    pub(super) outgoing: Outgoing<C>,
    pub(super) presence: Presence,
    /// Time at which the node became steady; `None` if it is not.
    pub(super) steady_since_ms: Option<u64>,
    /// Time of the last frame from the peer.
    pub(super) heard_ms: u64,
    /// Time of the last sign that the peer hears this node.
    pub(super) answered_ms: u64,
    pub(super) dialled_ms: u64,
    /// Term of a process that has run beside the known one, on a copy of its disk.
    pub(super) copy_term: Option<u64>,
    pub(super) incarnation: Incarnation,
}

/// Another process that has greeted as a known node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rival {
    pub(super) term: u64,
    /// Time of its first hello.
    pub(super) since_ms: u64,
    /// The same moment in cluster time.
    pub(super) since: ClusterTime,
}

/// State of another node in its present term. A node that has lost its memory begins a new term.
#[derive(Debug, Default)]
pub(super) struct Incarnation {
    pub(super) rival: Option<Rival>,
    /// Number of connections that have opened since the peer was last steady for [`LOST_MS`].
    pub(super) openings: u32,
    /// Time of the last of them.
    pub(super) opened_ms: u64,
    /// Cluster time that the peer has last told.
    pub(super) told_time: ClusterTime,
    pub(super) term: u64,
    /// Path on which the peer sends.
    pub(super) receiving: Option<Path>,
    /// Paths of the peer's latest switches, by number.
    pub(super) switches: BTreeMap<u64, Path>,
    /// True if messages without an answer were sent on the present path to the peer.
    pub(super) needs_flush: bool,
    pub(super) probes: Probes,
    /// Number of the switch on whose path the last such message of the peer has come.
    pub(super) live_switch: u64,
    /// Number of the peer's last switch to another path.
    pub(super) switched: u64,
    /// Rows that the peer had when it last said so.
    pub(super) has: Known,
    /// Number of the last own row that the peer uses for its messages.
    pub(super) knows: u64,
    /// Number of the peer's last row that this node has confirmed.
    pub(super) confirmed: u64,
    /// Highest number of a [`Multicast`](crate::link::frame::Multicast) of the peer that has arrived.
    pub(super) last_multicast: u64,
    /// Node that has sent or passed on the last one.
    pub(super) multicast_sender: Option<NodeId>,
    /// True once the peer has sent the rows that this node lacked.
    pub(super) has_told: bool,
    /// True while only a part of the peer's rows has arrived. This node confirms no rows until the last part.
    pub(super) is_partial: bool,
    /// True while a [`Difference`](crate::table::Difference) is requested from the peer.
    pub(super) is_comparing: bool,
    pub(super) merge: Merge,
    /// True from the end of a short silence until the end of the merge.
    pub(super) is_resuming: bool,
    /// True if the peer has left the cluster, and its connection is about to end.
    pub(super) has_left: bool,
    /// Nodes that the peer knows and does not reach directly.
    pub(super) misses: BTreeSet<NodeId>,
    pub(super) incoming: Incoming,
    /// Number of times that anything has arrived from the peer.
    pub(super) heard: u64,
    /// The same number at the peer, when it last said so.
    pub(super) heard_there: u64,
    /// True if a hello of the peer has counted as an answer, and no heartbeat has shown since that the peer hears this
    /// node.
    pub(super) is_unproven: bool,
    /// Wall clock of the peer; `None` until the peer has told it.
    pub(super) wall_clock: Option<WallClock>,
    /// Bytes from the peer since its last heartbeat.
    pub(super) recent_bytes: usize,
    /// Time at which the peer has last fallen silent.
    pub(super) quiet_ms: Option<u64>,
    pub(super) is_unsteady: bool,
    /// End of the time in which the link counts as busy with messages.
    pub(super) busy_until_ms: u64,
    /// True if a silent connection was replaced, and the link has been busy ever since.
    pub(super) is_congested: bool,
    /// Number of a message whose answer is being timed, and the time at which it was waiting already.
    pub(super) timed: Option<(u64, u64)>,
    /// Time since which each timed message has waited for [`LATE_ANSWER_MS`].
    pub(super) late_since_ms: Option<u64>,
    /// End of the time in which messages count as waiting for seconds at the host.
    pub(super) long_wait_until_ms: u64,
    /// True if answers have been late for [`SLOW_MS`], or messages wait as long at the host.
    pub(super) is_slow: bool,
    /// The same at the peer, by its last heartbeat. Replies to local requests wait there among the other messages.
    pub(super) is_slow_there: bool,
}

impl Incarnation {
    /// Records the path of a switch, even if a later switch has overtaken it.
    pub(super) fn note_switch(&mut self, number: u64, path: Path) {
        self.switches.insert(number, path);
        if self.switches.len() > SWITCHES_KEPT_MAX {
            self.switches.pop_first();
        }
    }

    /// Records a message without an answer. Returns false if a message on a later path has overtaken it.
    pub(super) fn note_live(&mut self, path: Path) -> bool {
        let switch = self.switches.range(self.live_switch..).rfind(|(_, known)| **known == path);
        let Some((number, _)) = switch else { return false };
        self.live_switch = *number;
        true
    }
}

/// Progress of the merge with which each new path to a peer begins, and each silence ends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Merge {
    /// Rows are on their way in both directions. The peer has to confirm the own rows up to this number.
    Rows(u64),
    /// The peer was asked for a difference. Its answer waits behind the messages that the peer has kept, and behind
    /// what the peer has written because of the new rows.
    Backlog,
    #[default]
    Done,
}

/// State of a node that has left the cluster. If the node returns, neither end confuses old messages with new ones.
#[derive(Debug, Default)]
pub(super) struct FormerPeer {
    /// Number of the last message to the node.
    pub(super) last: u64,
    pub(super) term: u64,
    pub(super) incoming: Incoming,
}

impl<C: Clone> Peer<C> {
    /// Creates the state of a node.
    pub(super) fn new(now_ms: u64, FormerPeer { last, term, incoming }: FormerPeer) -> Self {
        let long_ago_ms = now_ms.saturating_sub(LOST_MS);
        Self {
            sending: None,
            outgoing: Outgoing::after(last),
            presence: Presence::Lost,
            steady_since_ms: None,
            heard_ms: long_ago_ms,
            answered_ms: long_ago_ms,
            dialled_ms: 0,
            copy_term: None,
            incarnation: Incarnation { term, incoming, ..Incarnation::default() },
        }
    }

    /// Records that something has arrived from the peer.
    pub(super) const fn hear(&mut self, now_ms: u64) {
        self.heard_ms = now_ms;
        self.incarnation.heard += 1;
    }

    /// Records a heartbeat of a peer that has heard this node so many times.
    pub(super) const fn handle_beat(&mut self, now_ms: u64, heard: u64) {
        self.incarnation.recent_bytes = 0;
        if heard != self.incarnation.heard_there {
            self.incarnation.heard_there = heard;
            self.answered_ms = now_ms;
            self.incarnation.is_unproven = false;
            self.incarnation.probes.handle_answer(now_ms);
        }
    }

    /// Times the answer to the newest message, one message at a time. Heartbeats alone cannot show that a link passes
    /// messages: they are small, and overtake a backlog.
    ///
    /// Late answers in a row add up, as they do for a publish that needs several round trips.
    pub(super) fn time_answers(&mut self, now_ms: u64) {
        let incarnation = &mut self.incarnation;
        let timed = incarnation.timed.filter(|_| self.presence == Presence::Steady);
        let is_awaited = timed.is_some_and(|(number, _)| self.outgoing.awaits_up_to(number));
        match timed.filter(|(_, since_ms)| now_ms >= since_ms + LATE_ANSWER_MS) {
            Some((_, since_ms)) => incarnation.late_since_ms = incarnation.late_since_ms.or(Some(since_ms)),
            None if !is_awaited => incarnation.late_since_ms = None,
            None => {}
        }
        let are_answers_late = incarnation.late_since_ms.is_some_and(|since_ms| now_ms >= since_ms + SLOW_MS);
        incarnation.is_slow = are_answers_late || now_ms < incarnation.long_wait_until_ms;
        if !is_awaited {
            incarnation.timed = (self.outgoing.bytes() > 0).then(|| (self.outgoing.last(), now_ms));
        }
    }

    /// Returns the state for the host. `own_clock` is the local wall clock.
    pub(super) fn info(&self, now_ms: u64, node: NodeId, own_clock: WallClock) -> PeerInfo {
        PeerInfo {
            node,
            presence: self.presence,
            is_unsteady: self.incarnation.is_unsteady,
            is_slow: self.incarnation.is_slow || self.incarnation.is_slow_there && self.presence == Presence::Steady,
            is_syncing: self.presence == Presence::Steady
                && (!self.incarnation.has_told || self.incarnation.is_resuming),
            through: match self.sending {
                Some(Path::Relay(through)) => Some(through),
                _ => None,
            },
            misses: self.incarnation.misses.iter().copied().collect(),
            steady_ms: self.steady_since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms)),
            steady_since_ms: self.steady_since_ms.unwrap_or(0),
            term: self.incarnation.term,
            heard_ms_ago: now_ms.saturating_sub(self.heard_ms),
            answered_ms_ago: now_ms.saturating_sub(self.answered_ms),
            waiting_bytes: self.outgoing.bytes(),
            skew: self
                .incarnation
                .wall_clock
                .filter(|_| self.presence != Presence::Lost)
                .and_then(|clock| clock.skew(own_clock)),
        }
    }

    /// Returns the time since both nodes have last heard each other, in milliseconds.
    pub(super) fn silence_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.heard_ms.min(self.answered_ms))
    }

    pub(super) fn is_silent(&self, now_ms: u64) -> bool {
        self.silence_ms(now_ms) >= if self.incarnation.is_congested { CONGESTED_SILENT_MS } else { QUIET_MS }
    }

    /// Returns the factor for the pause between two dials. Connections that open and do not help are a sign of a full
    /// link, and each further one takes more than 10 KB of it.
    pub(super) fn backoff(&self) -> u64 {
        DIAL_FACTOR.nth(self.incarnation.openings.saturating_sub(PROMPT_OPENINGS_MAX))
    }

    /// Returns true if the direct connection works.
    pub(super) fn is_direct(&self, now_ms: u64) -> bool {
        self.sending.is_some_and(Path::is_direct) && !self.is_silent(now_ms)
    }

    pub(super) fn presence_at(&self, now_ms: u64) -> Presence {
        match self.silence_ms(now_ms) {
            LOST_MS.. => Presence::Lost,
            QUIET_MS.. => Presence::Quiet,
            _ => Presence::Steady,
        }
    }

    /// Returns true if a new path should replace the sending path. A working connection stays. Two nodes that have
    /// dialled each other at once may therefore use two connections, one for each direction.
    pub(super) fn needs(&self, now_ms: u64, path: Path) -> bool {
        self.sending.is_none_or(|present| self.is_silent(now_ms) || path.is_direct() && !present.is_direct())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{link::forwards::Parcel, routes::Audience};

    /// Returns true if a link counts as slow after ten round trips of this length.
    fn is_slow_after(round_trip_ms: u64) -> bool {
        let mut peer = Peer::new(0, FormerPeer::default());
        peer.presence = Presence::Steady;
        for sent_ms in (0..10).map(|trip| trip * round_trip_ms) {
            // The last message has its answer, and the next one leaves.
            peer.outgoing = Outgoing::after(peer.outgoing.last());
            peer.outgoing.push(Parcel::new(1, Audience::default(), ()));
            peer.time_answers(sent_ms);
        }
        peer.incarnation.is_slow
    }

    /// Regression: a publish for a log waited 10 s over several round trips, while the status said that all is well.
    #[test]
    fn late_answers_in_a_row_make_a_link_slow() {
        assert_eq!([500, 1_500].map(is_slow_after), [false, true]);
    }
}
