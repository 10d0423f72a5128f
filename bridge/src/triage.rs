//! Decides whether a rejection is the fault of the message or of the remote. Links and sinks share this logic.
//!
//! The error alone doesn't say: a cloud with a broken policy answers "not authorized" to every message. So a rejected
//! message is held as a *suspect* while later messages are sent, and the suspects are retried in *rounds*.
//!
//! - A suspect is *accused* once the remote has accepted enough later messages; see [`Suspect::has_evidence`]. Only a
//!   rejection of an accused suspect counts as a strike, and enough strikes make it a dead letter.
//! - If the remote accepts a suspect, its rejections have proved unreliable, so all strikes are cleared.
//! - While the remote accepts nothing, the pause between rounds grows. Each round then retries only a sample of the
//!   suspects, and tries a limited number of new messages, in case the suspects are all bad.
//!
//! See docs/design/bridges.md#rejected-messages.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::Context,
    time::Duration,
};

use primer::Delivery;
use tokio::time::Instant;

use crate::{
    bridge::Bridge,
    limits::{
        ACCUSED_PER_ACCEPTANCE, PIPELINE_PAUSE, PROBES_MIN, REFUSAL_PAUSE, SPECIFIC_STRIKES_MAX, SUSPECT_BYTES_MAX,
        SUSPECTS_MAX, VAGUE_STRIKES_MAX,
    },
    outbox::LaneConsumers,
};

/// Problem key reported while the remote is rejecting all messages.
const REJECTING: &str = "rejecting";

/// Capacity for suspects, in the units of [`Suspect::weight`].
const CAPACITY: u64 = 1 << 40;

/// A remote's rejection of a message.
#[derive(Debug, Clone)]
pub(crate) struct RemoteRejection {
    pub(crate) kind: RejectionKind,
    /// Label for the counters.
    pub(crate) reason: String,
    /// Description shown in the status.
    pub(crate) summary: String,
    /// The remote's own error text. It may quote a payload, which not everyone who can see the status is allowed to
    /// read.
    pub(crate) detail: String,
}

/// How strongly a rejection implicates the message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RejectionKind {
    /// The message could not even be encoded for the remote, so it is certainly at fault.
    #[cfg(feature = "postgres")]
    Invalid,
    /// The error is about the message, such as MQTT's 0x87 or HTTP's 400.
    Specific,
    /// The remote repeatedly closed the connection when this message was sent on its own.
    HangUp,
    /// The error may have any cause, such as MQTT's 0x80 or HTTP's 500.
    Vague,
}

impl RejectionKind {
    /// Returns the number of strikes after which a message is dead-lettered.
    const fn strikes_max(self) -> u8 {
        match self {
            #[cfg(feature = "postgres")]
            Self::Invalid => 0,
            Self::Specific | Self::HangUp => SPECIFIC_STRIKES_MAX,
            Self::Vague => VAGUE_STRIKES_MAX,
        }
    }
}

impl fmt::Display for RemoteRejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.detail.is_empty() { f.write_str(&self.summary) } else { write!(f, "{}: {}", self.summary, self.detail) }
    }
}

/// A message being sent to the remote. It must be returned to the [`Triage`] that handed it out.
#[derive(Debug)]
pub(crate) struct SendAttempt {
    delivery: Delivery,
    origin: AttemptOrigin,
    /// True if the remote has accepted a later message since it rejected this one.
    pub(crate) is_overtaken: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AttemptOrigin {
    Lane,
    /// The QoS 0 lane, whose messages are not acknowledged.
    LiveLane,
    /// A suspect's number and the kind of its last rejection.
    Suspect(u64, RejectionKind),
}

impl SendAttempt {
    pub(crate) fn is_live(&self) -> bool {
        self.origin == AttemptOrigin::LiveLane
    }

    /// Returns the kind of the last rejection, or `None` for a first attempt.
    pub(crate) const fn last_rejection(&self) -> Option<RejectionKind> {
        if let AttemptOrigin::Suspect(_, kind) = self.origin { Some(kind) } else { None }
    }
}

impl Deref for SendAttempt {
    type Target = Delivery;

    fn deref(&self) -> &Delivery {
        &self.delivery
    }
}

/// One connection's rejected messages and their retry schedule. Survives reconnects.
#[derive(Debug)]
pub(crate) struct Triage {
    bridge: Arc<Bridge>,
    /// Suspects by number, in order of first rejection.
    suspects: BTreeMap<u64, Suspect>,
    next_number: u64,
    /// Sum of the suspects' weights.
    weight: u64,
    /// Number of suspects that the remote has accepted. Each acceptance invalidates all earlier strikes.
    acquittals: u64,
    round: RetryRound,
    /// Number of new messages that may still be sent before the remote accepts one or the next round begins.
    /// `None` while the remote accepts messages.
    probes_left: Option<usize>,
    /// Number of the suspect where the next sample resumes.
    sample_from: u64,
    /// True if a suspect has been retried since the lanes were last polled. Without giving the lanes a turn, retries
    /// would use up a low rate limit and no later message would ever be sent.
    is_lanes_turn: bool,
    /// Value of [`Bridge::accepted`] when the lanes started delivering messages queued behind a suspect on the same
    /// topic.
    pipelined_since: Option<u64>,
    /// When the remote was last known to be rejecting messages.
    rejected_at: Instant,
    /// Summary of the last rejection.
    last_error: String,
}

#[derive(Debug)]
struct Suspect {
    /// The message, or `None` while it is being retried.
    delivery: Option<Delivery>,
    kind: RejectionKind,
    /// The message's share of [`CAPACITY`].
    weight: u64,
    /// Value of [`Bridge::accepted`] at the first rejection.
    accepted_before: u64,
    /// Value of [`Bridge::accepted`] at the last rejection.
    accepted_at_retry: u64,
    /// Number of later suspects that the remote has accepted.
    later_acquittals: u64,
    is_accused: bool,
    strikes: u8,
    /// Value of [`Triage::acquittals`] for which `strikes` is valid.
    strikes_since: u64,
}

#[derive(Debug)]
struct RetryRound {
    /// True if the round retries all suspects, and false if it retries a sample, one at a time.
    is_full: bool,
    /// Numbers of the suspects still to be retried.
    due: VecDeque<u64>,
    in_flight: usize,
    /// Number of rejections since the last acquittal, or `None` if the round has had no acquittal.
    rejections_since_acquittal: Option<usize>,
    /// Delay before the next round.
    pause: Duration,
    next_at: Instant,
}

impl RetryRound {
    fn new(now: Instant, is_full: bool, due: VecDeque<u64>, pause: Duration) -> Self {
        Self { is_full, due, in_flight: 0, rejections_since_acquittal: None, pause, next_at: now + pause }
    }

    fn empty(now: Instant) -> Self {
        Self::new(now, false, VecDeque::new(), REFUSAL_PAUSE.first)
    }

    fn is_over(&self) -> bool {
        self.due.is_empty() && self.in_flight == 0
    }
}

impl Suspect {
    /// Returns the number of later messages that the remote has accepted.
    fn overtaken_by(&self, accepted: &AtomicU64) -> u64 {
        accepted.load(Ordering::Relaxed) - self.accepted_before + self.later_acquittals
    }

    /// Returns true if enough later messages have been accepted to accuse this suspect, given the total number of
    /// `suspects`. A single heartbeat that gets through during an outage must not condemn a whole backlog. An accepted
    /// retry carries even less weight, because it shows that the remote is unreliable.
    fn has_evidence(&self, accepted: &AtomicU64, suspects: usize) -> bool {
        let first_attempts = accepted.load(Ordering::Relaxed) - self.accepted_before;
        first_attempts * ACCUSED_PER_ACCEPTANCE + self.later_acquittals >= suspects as u64
    }
}

impl Triage {
    pub(crate) fn new(bridge: &Arc<Bridge>) -> Self {
        Self {
            bridge: Arc::clone(bridge),
            suspects: BTreeMap::new(),
            next_number: 0,
            weight: 0,
            acquittals: 0,
            round: RetryRound::empty(Instant::now()),
            probes_left: None,
            sample_from: 0,
            is_lanes_turn: false,
            pipelined_since: None,
            rejected_at: Instant::now(),
            last_error: String::new(),
        }
    }

    /// Puts all suspects back in the outbox and ends the backoff. Close the lanes first to preserve order.
    pub(crate) fn reset(&mut self) {
        let previous = std::mem::replace(self, Self::new(&self.bridge));
        // Attempts that are still in flight must not match a later suspect.
        self.next_number = previous.next_number;
    }

    /// Gives new messages a turn before the next round. Otherwise, a remote that disconnects on every retry would never
    /// be offered another message.
    pub(crate) fn handle_connect(&mut self, now: Instant) {
        self.round.next_at = self.round.next_at.max(now + REFUSAL_PAUSE.first);
        self.rejected_at = now;
    }

    /// Returns the next message to send: a suspect that is due, or else a message from the lanes. If there is none,
    /// call again after a response, at the [`deadline`](Self::deadline), or when `cx` is woken.
    pub(crate) fn next(
        &mut self,
        cx: &Context<'_>,
        now: Instant,
        lanes: &mut LaneConsumers,
        is_busy: impl Fn(&str) -> bool,
    ) -> Option<SendAttempt> {
        self.update_pipelining(lanes);
        if std::mem::take(&mut self.is_lanes_turn)
            && self.round.is_over()
            && let Some((delivery, is_live)) = self.take_from_lanes(cx, now, lanes, &is_busy)
        {
            return Some(self.first_attempt(delivery, is_live));
        }
        if self.deadline().is_some_and(|deadline| now >= deadline) {
            self.begin_round(now, false);
        }
        // If the remote has recovered, nothing may overtake the suspects that the sample skips.
        if !self.round.is_full && self.round.in_flight > 0 {
            return None;
        }
        if let Some(retry) = self.next_retry() {
            return Some(retry);
        }
        let (delivery, is_live) = self.take_from_lanes(cx, now, lanes, is_busy)?;
        if !is_live && self.is_backing_off() && now >= self.rejected_at + REFUSAL_PAUSE.first {
            // The remote may have recovered during the pause. Retrying the oldest suspect first preserves order.
            lanes.put_back(delivery);
            self.round.due.extend(self.suspects.keys().next());
            return self.next_retry();
        }
        Some(self.first_attempt(delivery, is_live))
    }

    fn take_from_lanes(
        &self,
        cx: &Context<'_>,
        now: Instant,
        lanes: &mut LaneConsumers,
        is_busy: impl Fn(&str) -> bool,
    ) -> Option<(Delivery, bool)> {
        if self.probes_left == Some(0) {
            lanes.close(); // prefetched messages could not be trimmed or purged during the pause
            return None;
        }
        lanes.next(cx, now, is_busy)
    }

    fn first_attempt(&mut self, delivery: Delivery, is_live: bool) -> SendAttempt {
        self.probes_left = self.probes_left.map(|left| left - usize::from(!is_live));
        SendAttempt {
            delivery,
            origin: if is_live { AttemptOrigin::LiveLane } else { AttemptOrigin::Lane },
            is_overtaken: false,
        }
    }

    /// With multiple connections, a leased message blocks the rest of its topic. If no other topic has traffic, a bad
    /// message could never be overtaken. So after a while, the suspects are leased again without blocking their topics.
    fn update_pipelining(&mut self, lanes: &mut LaneConsumers) {
        let accepted = self.bridge.accepted.load(Ordering::Relaxed);
        let is_stalled = self.round.pause >= PIPELINE_PAUSE && self.round.is_over() && self.has_suspects();
        if is_stalled && self.pipelined_since.is_none() && lanes.is_by_topic() {
            lanes.set_pipelined(true);
            self.reset();
            self.pipelined_since = Some(accepted);
        }
        let is_resolved = !self.has_suspects();
        self.pipelined_since.take_if(|since| is_resolved && accepted > *since);
        lanes.set_pipelined(self.pipelined_since.is_some());
    }

    fn next_retry(&mut self) -> Option<SendAttempt> {
        while let Some(number) = self.round.due.pop_front() {
            let Some(suspect) = self.suspects.get_mut(&number) else { continue };
            let Some(delivery) = suspect.delivery.take() else { continue };
            self.round.in_flight += 1;
            let is_overtaken = suspect.overtaken_by(&self.bridge.accepted) > 0;
            return Some(SendAttempt { delivery, origin: AttemptOrigin::Suspect(number, suspect.kind), is_overtaken });
        }
        None
    }

    /// Returns the time of the next round, unless a round is running or there are no suspects.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        (!self.suspects.is_empty() && self.round.is_over()).then_some(self.round.next_at)
    }

    pub(crate) fn has_suspects(&self) -> bool {
        !self.suspects.is_empty()
    }

    /// Returns true if the remote has accepted nothing for a whole round.
    pub(crate) fn is_backing_off(&self) -> bool {
        self.round.pause > REFUSAL_PAUSE.first
    }

    /// Returns true if the remote keeps rejecting so many messages that another address is worth a try.
    pub(crate) fn is_rejecting_all(&self) -> bool {
        self.is_backing_off() && self.suspects.len() >= PROBES_MIN
    }

    /// Takes back a message that was not sent, so that it is next in line again.
    pub(crate) fn put_back(&mut self, lanes: &mut LaneConsumers, attempt: SendAttempt) {
        if let Some(delivery) = self.restore(attempt, true) {
            lanes.put_back(delivery);
        }
    }

    /// Takes back a message that was still unacknowledged when its connection ended.
    pub(crate) fn handle_unanswered(&mut self, attempt: SendAttempt) {
        // Outbox leases never expire, so the release cannot fail.
        let _ = self.restore(attempt, false).map(Delivery::release);
    }

    /// Stops tracking a message whose outcome says nothing about the remote, such as one that has expired.
    pub(crate) fn withdraw(&mut self, attempt: SendAttempt) -> Delivery {
        self.remove(attempt.origin);
        attempt.delivery
    }

    /// Records that the remote accepted a message, and returns the delivery so that it can be acknowledged.
    pub(crate) fn handle_acceptance(&mut self, now: Instant, attempt: SendAttempt) -> Delivery {
        if let AttemptOrigin::Suspect(number, _) = attempt.origin {
            self.suspects.range_mut(..number).for_each(|(_, earlier)| earlier.later_acquittals += 1);
            self.acquittals += 1;
            self.round.rejections_since_acquittal = Some(0);
        } else {
            self.bridge.accepted.fetch_add(1, Ordering::Relaxed);
        }
        self.remove(attempt.origin);
        self.probes_left = None;
        if !self.round.is_full && self.has_suspects() {
            self.begin_round(now, true);
        }
        attempt.delivery
    }

    /// Records a rejection. Returns true if the message was dead-lettered as a result.
    pub(crate) fn handle_rejection(
        &mut self,
        now: Instant,
        lanes: &mut LaneConsumers,
        attempt: SendAttempt,
        rejection: &RemoteRejection,
    ) -> bool {
        self.last_error.clone_from(&rejection.summary);
        self.rejected_at = now;
        let SendAttempt { delivery, origin, .. } = attempt;
        let suspect =
            if let AttemptOrigin::Suspect(number, _) = origin { self.suspects.get_mut(&number) } else { None };
        let Some(suspect) = suspect else { return self.handle_first_rejection(now, lanes, delivery, rejection) };
        if std::mem::replace(&mut suspect.strikes_since, self.acquittals) != self.acquittals {
            suspect.strikes = 0;
        }
        self.is_lanes_turn = true;
        suspect.strikes += u8::from(suspect.is_accused);
        suspect.kind = rejection.kind;
        suspect.accepted_at_retry = self.bridge.accepted.load(Ordering::Relaxed);
        self.round.next_at = now + self.round.pause;
        if suspect.strikes >= rejection.kind.strikes_max() {
            self.remove(origin);
            dead_letter(delivery, rejection);
            return true;
        }
        suspect.delivery = Some(delivery);
        self.round.in_flight -= 1;
        if let Some(rejections) = &mut self.round.rejections_since_acquittal {
            *rejections += 1;
            if *rejections == PROBES_MIN {
                // The remote accepts only a few messages at a time, so the rest of the round would be wasted.
                self.round.due.clear();
                self.probes_left = Some(0);
            }
        }
        false
    }

    /// Reports or clears the problem that the remote is rejecting all messages.
    pub(crate) fn report(&self, problems: &mut BTreeMap<String, String>) {
        if !self.is_backing_off() {
            problems.remove(REJECTING);
            return;
        }
        let error = &self.last_error;
        let problem = format!("{error}; no later message has been accepted, so the bridge keeps retrying");
        if problems.insert(REJECTING.to_owned(), problem).is_none() {
            tracing::warn!(error, "remote is rejecting messages; keeping them in the outbox and backing off");
        }
    }

    fn handle_first_rejection(
        &mut self,
        now: Instant,
        lanes: &mut LaneConsumers,
        delivery: Delivery,
        rejection: &RemoteRejection,
    ) -> bool {
        self.bridge.count_refusal(&rejection.reason);
        if rejection.kind.strikes_max() == 0 {
            dead_letter(delivery, rejection);
            return true;
        }
        self.probes_left.get_or_insert(PROBES_MIN);
        let weight = suspect_weight(lanes, &delivery);
        if self.weight + weight > CAPACITY && self.has_suspects() {
            self.probes_left = Some(0);
            lanes.close(); // so that no prefetched message overtakes this one
            // Outbox leases never expire, so the release cannot fail.
            let _ = delivery.release();
            return false;
        }
        if self.suspects.is_empty() {
            self.round = RetryRound::empty(now);
        }
        lanes.record_held(&delivery);
        let accepted = self.bridge.accepted.load(Ordering::Relaxed);
        let suspect = Suspect {
            delivery: Some(delivery),
            kind: rejection.kind,
            weight,
            accepted_before: accepted,
            accepted_at_retry: accepted,
            later_acquittals: 0,
            is_accused: false,
            strikes: 0,
            strikes_since: self.acquittals,
        };
        self.suspects.insert(self.next_number, suspect);
        self.next_number += 1;
        self.weight += weight;
        false
    }

    /// Starts a full round if the remote has just accepted a message or a suspect is accused. Otherwise, starts a
    /// sample round.
    fn begin_round(&mut self, now: Instant, has_accepted: bool) {
        let accepted = &self.bridge.accepted;
        let in_a_row = self.suspects.values().filter(|suspect| suspect.overtaken_by(accepted) == 0).count() as u64;
        let suspects = self.suspects.len();
        let has_capacity = self.weight < CAPACITY - CAPACITY / 100;
        let mut is_full = has_accepted;
        for suspect in self.suspects.values_mut() {
            // A failing remote often rejects a few messages vaguely before it rejects them all. While the newest
            // message is rejected too, each strike therefore needs a new acceptance, unless no new message can be
            // tried.
            let is_stale = suspect.accepted_at_retry == accepted.load(Ordering::Relaxed);
            let may_be_outage = suspect.kind == RejectionKind::Vague && in_a_row > 0 && is_stale && has_capacity;
            suspect.is_accused =
                suspect.overtaken_by(accepted) > in_a_row && suspect.has_evidence(accepted, suspects) && !may_be_outage;
            is_full |= suspect.is_accused;
        }
        let (due, pause) = match is_full {
            true => (self.suspects.keys().copied().collect(), REFUSAL_PAUSE.first),
            false => (self.sample(), REFUSAL_PAUSE.after(self.round.pause)),
        };
        self.round = RetryRound { in_flight: self.round.in_flight, ..RetryRound::new(now, is_full, due, pause) };
        if !has_accepted {
            // Doubling the suspects in each round gets past a long run of bad messages in a few rounds.
            self.probes_left = Some(if has_capacity { self.suspects.len().max(PROBES_MIN) } else { PROBES_MIN });
        }
    }

    /// Returns the oldest suspect, the newest one, and one other chosen in rotation.
    fn sample(&mut self) -> VecDeque<u64> {
        let numbers = self.suspects.keys();
        let in_turn = self.suspects.range(self.sample_from..).next().map(|(number, _)| number);
        self.sample_from = in_turn.map_or(0, |number| number + 1);
        let sample = [numbers.clone().next(), in_turn, numbers.clone().next_back()];
        BTreeSet::from_iter(sample.into_iter().flatten().copied()).into_iter().collect()
    }

    /// Puts a retried message back among the suspects, at the front of the round if `is_due`. Any other message is
    /// returned to the caller.
    fn restore(&mut self, SendAttempt { delivery, origin, .. }: SendAttempt, is_due: bool) -> Option<Delivery> {
        let AttemptOrigin::Suspect(number, _) = origin else {
            self.probes_left = self.probes_left.map(|left| left + usize::from(origin == AttemptOrigin::Lane));
            return Some(delivery);
        };
        let Some(suspect) = self.suspects.get_mut(&number) else { return Some(delivery) };
        suspect.delivery = Some(delivery);
        self.round.in_flight -= 1;
        if is_due {
            self.round.due.push_front(number);
        }
        None
    }

    /// Removes an attempt's suspect, if it has one.
    fn remove(&mut self, origin: AttemptOrigin) {
        let AttemptOrigin::Suspect(number, _) = origin else { return };
        let Some(suspect) = self.suspects.remove(&number) else { return };
        self.weight -= suspect.weight;
        self.round.in_flight -= 1;
        if self.suspects.is_empty() {
            self.round = RetryRound::empty(self.round.next_at);
            self.probes_left = None;
        }
    }
}

impl Drop for Triage {
    fn drop(&mut self) {
        let held = self.suspects.values_mut().filter_map(|suspect| suspect.delivery.take());
        held.for_each(|delivery| drop(delivery.release()));
    }
}

/// Returns a message's share of [`CAPACITY`] under the strictest limit.
///
/// A leased message cannot be trimmed, so suspects may fill only half of a lane that has its own limits. Otherwise the
/// lane would have to reject publishes.
fn suspect_weight(lanes: &LaneConsumers, delivery: &Delivery) -> u64 {
    let (messages_max, bytes_max) = lanes.limits_of(delivery);
    let messages = (messages_max / 2).clamp(1, SUSPECTS_MAX as u64);
    let bytes = (bytes_max / 2).clamp(1, SUSPECT_BYTES_MAX);
    let cost = primer::frontend::memory::queued_bytes(delivery.message().len()) as u64;
    (CAPACITY / messages).max((CAPACITY / bytes).saturating_mul(cost).min(CAPACITY))
}

fn dead_letter(delivery: Delivery, rejection: &RemoteRejection) {
    // If the lease has expired, the message is redelivered.
    let _ = delivery.reject(rejection.to_string());
}
