//! State for one peer: its connections, its liveness, and its in-flight messages.
//!
//! A [`PeerState`] lasts for as long as the node is a member. Everything that only applies to one of that node's
//! processes is in its [`PeerTerm`], which is replaced when a hello arrives with a new term.
//!
//! Each side chooses the [`PeerPath`] that it sends on, and announces a change with a numbered *switch*. The two
//! directions can therefore use different paths, and one can fail while the other still works.
//!
//! *Live* messages, such as QoS 0 publishes, need no response and are never resent. To keep them in order across a
//! switch, the sender *flushes* the old path: it sends a final frame there, and holds back further live messages until
//! the peer confirms that frame or the flush times out. The receiver drops live messages that have been overtaken.

use std::collections::{BTreeMap, BTreeSet};

use primer_core::time::ClusterTime;

use super::heartbeats::Probes;
use crate::{
    id::NodeId,
    limits::{
        CONGESTED_SILENT_MS, DIAL_FACTOR, FLAPPING_MS, LATE_ANSWER_MS, LOST_MS, PROMPT_OPENINGS_MAX, QUIET_MS, SLOW_MS,
        SWITCHES_KEPT_MAX,
    },
    link::forwards::{IncomingForwards, OutgoingForwards},
    table::FeedDigest,
    wall_clock::{Skew, WallClock},
};

/// A connection ID, assigned by the driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// How another node is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PeerPath {
    Direct(ConnectionId),
    /// Through a third node that can reach both.
    Relay(NodeId),
}

impl PeerPath {
    pub(super) const fn is_direct(self) -> bool {
        matches!(self, Self::Direct(_))
    }
}

/// A node's reachability, based on how long it has been silent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerLiveness {
    /// The node is responding.
    Steady,
    /// The node has been silent for [`QUIET_MS`]. Nothing waits for it.
    Quiet,
    /// The node has been silent for [`LOST_MS`].
    Lost,
}

/// Another node, as seen by this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerInfo {
    /// The node's ID.
    pub node: NodeId,
    /// Whether the node is steady, quiet or lost.
    pub presence: PeerLiveness,
    /// True if the node is flapping, meaning that it goes silent repeatedly. See
    /// [`MembersView::unsteady`](super::MembersView::unsteady).
    pub is_unsteady: bool,
    /// True if the node responds to heartbeats, but messages to or from it are delayed by seconds.
    pub is_slow: bool,
    /// True if the node is responding, but its subscriptions and other rows have not all arrived yet.
    pub is_syncing: bool,
    /// The relay node, if the two cannot reach each other directly.
    pub through: Option<NodeId>,
    /// Nodes that the peer knows about but cannot reach directly.
    pub misses: Vec<NodeId>,
    /// How long the node has been steady, in milliseconds; 0 if it is not steady.
    pub steady_ms: u64,
    /// When the node became steady; 0 if it is not steady.
    pub steady_since_ms: u64,
    /// The node's current term.
    pub term: u64,
    /// Time since the last frame from the node, in milliseconds.
    pub heard_ms_ago: u64,
    /// Time since the node last heard from this one, in milliseconds.
    pub answered_ms_ago: u64,
    /// Total size in bytes of the messages that the node has not responded to.
    pub waiting_bytes: usize,
    /// The direction in which the node's wall clock is significantly off from the local one, if any. Always `None` for
    /// a lost node.
    pub skew: Option<Skew>,
}

#[derive(Debug)]
pub(super) struct PeerState<C> {
    /// The path used to send frames to the peer.
    pub(super) sending: Option<PeerPath>,
    pub(super) outgoing: OutgoingForwards<C>,
    pub(super) liveness: PeerLiveness,
    /// When the node became steady, or `None` if it is not steady.
    pub(super) steady_since_ms: Option<u64>,
    /// When the last frame from the peer arrived.
    pub(super) heard_ms: u64,
    /// When the peer last showed that it can hear this node.
    pub(super) answered_ms: u64,
    /// When this node last dialed the peer.
    pub(super) dialled_ms: u64,
    /// Term of a [rival](PeerTerm::rival) that is confirmed to run on a copy of the peer's disk, because the known
    /// process kept running for [`LOST_MS`] after the rival's first hello. The known process must be silent for longer
    /// than usual before this term can replace it.
    pub(super) copy_term: Option<u64>,
    /// State of the peer's current process. Replaced when a new term is accepted.
    pub(super) term_state: PeerTerm,
}

/// Another process that has sent a hello as a known node.
#[derive(Debug, Clone, Copy)]
pub(super) struct RivalProcess {
    pub(super) term: u64,
    /// When its first hello arrived.
    pub(super) since_ms: u64,
    /// The same moment in cluster time.
    pub(super) since: ClusterTime,
}

/// A peer's state within its current term. A node that has lost its state starts a new term.
#[derive(Debug, Default)]
pub(super) struct PeerTerm {
    pub(super) term: u64,
    /// The latest process whose hello was rejected because the known process may still be running. It is either a
    /// restarted peer or a copy; see [`PeerState::copy_term`].
    pub(super) rival: Option<RivalProcess>,
    /// True if the peer has left the cluster and its connection is about to close.
    pub(super) has_left: bool,

    /// The path on which the peer sends.
    pub(super) receiving: Option<PeerPath>,
    pub(super) switches: PathSwitches,
    /// True if live messages were sent on the current path to the peer, so the next switch must flush that path.
    pub(super) needs_flush: bool,
    pub(super) openings: Openings,
    /// Nodes that the peer knows about but cannot reach directly.
    pub(super) misses: BTreeSet<NodeId>,

    pub(super) incoming: IncomingForwards,
    pub(super) last_multicast: Option<LastMulticast>,
    pub(super) rows: RowSync,

    pub(super) probes: Probes,
    pub(super) heard: HeardCounts,
    pub(super) flapping: Flapping,
    pub(super) traffic: LinkTraffic,
    pub(super) responses: ResponseTimes,

    /// The cluster time that the peer last reported.
    pub(super) reported_time: ClusterTime,
    /// The peer's wall clock, or `None` until it has reported it.
    pub(super) wall_clock: Option<WallClock>,
}

/// The peer's announcements of the path that it sends on. They travel on different paths, so they can arrive out of
/// order.
#[derive(Debug, Default)]
pub(super) struct PathSwitches {
    /// Paths of the most recent switches, by number.
    paths: BTreeMap<u64, PeerPath>,
    /// The highest number received.
    latest: u64,
    /// Number of the switch whose path carried the peer's last live message.
    live: u64,
}

impl PathSwitches {
    /// Records a switch, and returns true if it is the latest one. The path of an overtaken switch is recorded too,
    /// because messages may still arrive on it.
    pub(super) fn record(&mut self, number: u64, path: PeerPath) -> bool {
        self.paths.insert(number, path);
        if self.paths.len() > SWITCHES_KEPT_MAX {
            self.paths.pop_first();
        }
        let is_latest = number > self.latest;
        self.latest = self.latest.max(number);
        is_latest
    }

    /// Records a live message. Returns false if a message on a later path has overtaken it.
    pub(super) fn record_live_message(&mut self, path: PeerPath) -> bool {
        let switch = self.paths.range(self.live..).rfind(|(_, known)| **known == path);
        let Some((number, _)) = switch else { return false };
        self.live = *number;
        true
    }
}

/// The connections opened since the peer was last steady for [`LOST_MS`]. They determine the
/// [backoff](PeerState::backoff).
#[derive(Debug, Default)]
pub(super) struct Openings {
    pub(super) count: u32,
    /// When the last one was opened.
    pub(super) last_ms: u64,
}

/// The latest [`Multicast`](crate::link::frame::Multicast) messages accepted from the peer.
#[derive(Debug, Clone, Copy)]
pub(super) struct LastMulticast {
    /// The highest number so far.
    pub(super) number: u64,
    /// The node that sent or forwarded the most recent one.
    pub(super) sender: NodeId,
}

/// Progress of exchanging table rows with the peer.
///
/// The flags are independent. For example, a peer that has sent all its rows becomes partial again when it is asked for
/// the rest of a lost node's rows.
#[derive(Debug, Default)]
pub(super) struct RowSync {
    /// The rows that the peer last reported having.
    pub(super) digest: FeedDigest,
    /// Number of this node's last row that the peer uses for its messages.
    pub(super) confirmed_by_peer: u64,
    /// Number of the peer's last row that this node has confirmed.
    pub(super) confirmed_to_peer: u64,
    /// True once the peer has sent the rows that this node was missing. Each switch resets it.
    pub(super) has_received_all: bool,
    /// True while only some of the peer's rows have arrived. This node confirms none until the last part arrives.
    pub(super) is_partial: bool,
    /// True while a [`Difference`](crate::table::Difference) request to the peer is outstanding.
    pub(super) is_comparing: bool,
    pub(super) merge: Merge,
    /// True from the end of a short silence until the merge completes.
    pub(super) is_resuming: bool,
}

/// Evidence that the link works in both directions. Each heartbeat carries its sender's count, so a count that has
/// changed proves that the peer can hear this node.
#[derive(Debug, Default)]
pub(super) struct HeardCounts {
    /// How many times anything has been received from the peer.
    pub(super) here: u64,
    /// The peer's own count, as last reported.
    there: u64,
    /// True if a hello from the peer was counted as a response, and no heartbeat has since shown that the peer can hear
    /// this node.
    pub(super) is_unproven: bool,
}

/// Detects a peer that goes silent repeatedly.
#[derive(Debug, Default)]
pub(super) struct Flapping {
    /// When the peer last went silent.
    last_silence_ms: Option<u64>,
    pub(super) is_flapping: bool,
}

impl Flapping {
    /// Records the start of a silence. The peer is flapping if the previous one started less than [`FLAPPING_MS`] ago.
    pub(super) fn record_silence(&mut self, now_ms: u64) {
        self.is_flapping = self.last_silence_ms.replace(now_ms).is_some_and(|last_ms| now_ms < last_ms + FLAPPING_MS);
    }
}

/// The load on the link, which distinguishes a saturated link from a broken one.
#[derive(Debug, Default)]
pub(super) struct LinkTraffic {
    /// Bytes received from the peer since its last heartbeat.
    pub(super) recent_bytes: usize,
    /// The link is considered busy with messages until this time.
    pub(super) busy_until_ms: u64,
    /// True if a silent connection was replaced and the link has been busy ever since.
    pub(super) is_congested: bool,
}

impl LinkTraffic {
    pub(super) const fn is_busy(&self, now_ms: u64) -> bool {
        now_ms < self.busy_until_ms
    }
}

/// How promptly the peer responds to messages. See [`PeerState::measure_response_time`].
#[derive(Debug, Default)]
pub(super) struct ResponseTimes {
    timed: Option<TimedMessage>,
    /// Start of the current streak of timed messages that each waited at least [`LATE_ANSWER_MS`].
    late_since_ms: Option<u64>,
    /// The link counts as slow until this time, however promptly the peer responds. Set when the host (the local code
    /// that drives the mesh) reports that messages waited [`SLOW_MS`] before it could send them. Response times don't
    /// include that wait.
    pub(super) long_wait_until_ms: u64,
    /// True if responses have been late for [`SLOW_MS`], or messages have waited that long at the host.
    pub(super) is_slow: bool,
    /// The peer's own `is_slow`, from its last heartbeat. Replies to this node's requests are queued there with the
    /// other messages.
    pub(super) is_slow_at_peer: bool,
}

/// The message whose response is being timed.
#[derive(Debug, Clone, Copy)]
struct TimedMessage {
    number: u64,
    since_ms: u64,
}

/// Progress of the merge that runs after each new path to a peer, and after each silence.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Merge {
    /// Rows are in transit in both directions. The peer must confirm this node's rows up to this number.
    Rows(u64),
    /// A difference was requested from the peer. Its response is queued behind the messages that the peer kept, and
    /// behind anything that it wrote as a result of the new rows.
    Backlog,
    #[default]
    Done,
}

/// State kept for a node that has left the cluster, so that neither side confuses old messages with new ones if it
/// returns.
#[derive(Debug, Default)]
pub(super) struct FormerPeer {
    /// Number of the last message sent to the node.
    pub(super) last: u64,
    pub(super) term: u64,
    pub(super) incoming: IncomingForwards,
}

impl<C: Clone> PeerState<C> {
    pub(super) fn new(now_ms: u64, FormerPeer { last, term, incoming }: FormerPeer) -> Self {
        // A new peer counts as lost until it responds.
        let long_ago_ms = now_ms.saturating_sub(LOST_MS);
        Self {
            sending: None,
            outgoing: OutgoingForwards::after(last),
            liveness: PeerLiveness::Lost,
            steady_since_ms: None,
            heard_ms: long_ago_ms,
            answered_ms: long_ago_ms,
            dialled_ms: 0,
            copy_term: None,
            term_state: PeerTerm { term, incoming, ..PeerTerm::default() },
        }
    }

    /// Records that something was received from the peer.
    pub(super) const fn record_activity(&mut self, now_ms: u64) {
        self.heard_ms = now_ms;
        self.term_state.heard.here += 1;
    }

    /// Records a heartbeat from a peer that has heard from this node `heard` times.
    pub(super) const fn handle_beat(&mut self, now_ms: u64, heard: u64) {
        self.term_state.traffic.recent_bytes = 0;
        if heard != self.term_state.heard.there {
            self.term_state.heard.there = heard;
            self.answered_ms = now_ms;
            self.term_state.heard.is_unproven = false;
            self.term_state.probes.handle_answer(now_ms);
        }
    }

    /// Measures the response time of the newest message, one message at a time. Heartbeats alone cannot show that a
    /// link is delivering messages, because they are small and overtake any backlog.
    ///
    /// Consecutive late responses add up, just as they do for a publish that needs several round trips.
    pub(super) fn measure_response_time(&mut self, now_ms: u64) {
        let responses = &mut self.term_state.responses;
        // A silent peer is reported as quiet or lost, not as slow.
        let timed = responses.timed.filter(|_| self.liveness == PeerLiveness::Steady);
        let is_awaited = timed.is_some_and(|timed| self.outgoing.awaits_up_to(timed.number));
        match timed.filter(|timed| now_ms >= timed.since_ms + LATE_ANSWER_MS) {
            Some(late) => responses.late_since_ms = responses.late_since_ms.or(Some(late.since_ms)),
            // A prompt response, or having nothing to wait for, ends the streak.
            None if !is_awaited => responses.late_since_ms = None,
            // The response may still turn out to be late.
            None => {}
        }
        let are_answers_late = responses.late_since_ms.is_some_and(|since_ms| now_ms >= since_ms + SLOW_MS);
        responses.is_slow = are_answers_late || now_ms < responses.long_wait_until_ms;
        if !is_awaited {
            responses.timed =
                (self.outgoing.bytes() > 0).then(|| TimedMessage { number: self.outgoing.last(), since_ms: now_ms });
        }
    }

    /// Returns the peer's state for the host. `own_clock` is the local wall clock.
    pub(super) fn info(&self, now_ms: u64, node: NodeId, own_clock: WallClock) -> PeerInfo {
        let PeerTerm { flapping, responses, rows, .. } = &self.term_state;
        let is_steady = self.liveness == PeerLiveness::Steady;
        PeerInfo {
            node,
            presence: self.liveness,
            is_unsteady: flapping.is_flapping,
            // The peer's own verdict is outdated once its heartbeats stop.
            is_slow: responses.is_slow || responses.is_slow_at_peer && is_steady,
            is_syncing: is_steady && (!rows.has_received_all || rows.is_resuming),
            through: match self.sending {
                Some(PeerPath::Relay(through)) => Some(through),
                _ => None,
            },
            misses: self.term_state.misses.iter().copied().collect(),
            steady_ms: self.steady_since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms)),
            steady_since_ms: self.steady_since_ms.unwrap_or(0),
            term: self.term_state.term,
            heard_ms_ago: now_ms.saturating_sub(self.heard_ms),
            answered_ms_ago: now_ms.saturating_sub(self.answered_ms),
            waiting_bytes: self.outgoing.bytes(),
            skew: self
                .term_state
                .wall_clock
                .filter(|_| self.liveness != PeerLiveness::Lost)
                .and_then(|clock| clock.skew(own_clock)),
        }
    }

    /// Returns the time since the two nodes last both heard from each other, in milliseconds.
    pub(super) fn silence_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.heard_ms.min(self.answered_ms))
    }

    /// Returns true if the current path has been silent for long enough to look for another one.
    pub(super) fn is_silent(&self, now_ms: u64) -> bool {
        // Wait longer on a congested link, because a new connection would resend large messages from the start.
        let limit_ms = if self.term_state.traffic.is_congested { CONGESTED_SILENT_MS } else { QUIET_MS };
        self.silence_ms(now_ms) >= limit_ms
    }

    /// Returns the multiplier for the redial delay. Connections that open but do not help indicate a saturated link,
    /// and each additional one costs it more than 10 KB.
    pub(super) fn backoff(&self) -> u64 {
        DIAL_FACTOR.nth(self.term_state.openings.count.saturating_sub(PROMPT_OPENINGS_MAX))
    }

    /// Returns true if the direct connection works.
    pub(super) fn is_direct(&self, now_ms: u64) -> bool {
        self.sending.is_some_and(PeerPath::is_direct) && !self.is_silent(now_ms)
    }

    pub(super) fn liveness_at(&self, now_ms: u64) -> PeerLiveness {
        match self.silence_ms(now_ms) {
            LOST_MS.. => PeerLiveness::Lost,
            QUIET_MS.. => PeerLiveness::Quiet,
            _ => PeerLiveness::Steady,
        }
    }

    /// Returns true if a new path should replace the sending path: if there is none, if it is silent, or if the new
    /// path avoids a relay. A working connection is kept, so two nodes that dialed each other simultaneously may use
    /// two connections, one per direction.
    pub(super) fn needs(&self, now_ms: u64, path: PeerPath) -> bool {
        self.sending.is_none_or(|present| self.is_silent(now_ms) || path.is_direct() && !present.is_direct())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{link::forwards::ForwardParcel, routes::Audience};

    /// Returns true if a link is considered slow after ten round trips of this duration.
    fn is_slow_after(round_trip_ms: u64) -> bool {
        let mut peer = PeerState::new(0, FormerPeer::default());
        peer.liveness = PeerLiveness::Steady;
        for sent_ms in (0..10).map(|trip| trip * round_trip_ms) {
            // The previous message has been answered, and the next one is sent.
            peer.outgoing = OutgoingForwards::after(peer.outgoing.last());
            peer.outgoing.push(ForwardParcel::new(1, Audience::default(), ()));
            peer.measure_response_time(sent_ms);
        }
        peer.term_state.responses.is_slow
    }

    /// Regression: a publish to a log waited 10 s across several round trips while the status reported no problem.
    #[test]
    fn consecutive_late_responses_mark_link_slow() {
        assert_eq!([500, 1_500].map(is_slow_after), [false, true]);
    }
}
