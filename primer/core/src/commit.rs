//! Commit proofs. This is the only module in Primer that can create a [`Committed`].
//!
//! Acknowledging a publish means that its destinations have accepted the message. Each destination confirms this with
//! an [`Accepted`], which only this crate's state machines can create. The [`CommitNotifier`] counts the responses for
//! each publish and releases the outcomes in arrival order. Writing an acknowledgment consumes a [`Committed`], so code
//! that acknowledges before the commit does not compile:
//!
//! ```
//! // A proof that came out of a notifier can be used up:
//! fn once(proof: primer_core::commit::Committed<u8>) -> u8 {
//!     proof.into_token()
//! }
//! ```
//!
//! ```compile_fail,E0451
//! // but it cannot be written down outside of this module,
//! let forged = primer_core::commit::Committed { token: 1_u8, reached: true };
//! ```
//!
//! ```compile_fail,E0451
//! // nor can the acceptance of a destination,
//! let forged = primer_core::commit::Accepted { _only_here: () };
//! ```
//!
//! ```compile_fail,E0599
//! // nor can a proof be copied.
//! fn twice(proof: primer_core::commit::Committed<u8>) -> [primer_core::commit::Committed<u8>; 2] {
//!     [proof.clone(), proof]
//! }
//! ```

use std::collections::VecDeque;

/// Proof that one destination has accepted a message under its own policy.
#[derive(Debug)]
#[must_use = "the publisher is not acknowledged unless this is counted"]
pub struct Accepted {
    _only_here: (),
}

impl Accepted {
    /// Creates the proof. Called by the state machines that hold messages: queues and the retained store.
    pub(crate) const fn new() -> Self {
        Self { _only_here: () }
    }

    /// Returns the result of a commit in a durable store, or `None` if it has not been written yet.
    pub fn by<S: DurableStore>(store: &S, commit: S::CommitId) -> Option<Result<Self, Refused>> {
        Some(store.outcome(commit)?.map(|()| Self::new()))
    }
}

/// A store that makes changes durable, one commit at a time. Implementations must get [`outcome`](Self::outcome) right,
/// since acceptance depends on nothing else.
pub trait DurableStore {
    /// Identifies a set of changes that become durable together.
    type CommitId: Copy;

    /// Returns the result of a commit, or `None` if it has not been written yet.
    fn outcome(&self, commit: Self::CommitId) -> Option<Result<(), Refused>>;
}

/// Why a destination rejected a message. Unless the variant says otherwise, nothing was stored and the publisher may
/// retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refused {
    /// The queue has reached its high watermark and is configured to reject new messages.
    #[error("queue is full")]
    QueueFull,
    /// The node has reached its memory limit.
    #[error("memory limit reached")]
    MemoryFull,
    /// The node's disk is full.
    #[error("disk is full")]
    DiskFull,
    /// The node has reached its disk limit.
    #[error("disk limit reached")]
    DiskLimit,
    /// The node cannot write to its disk.
    #[error("disk is not writable")]
    DiskFailed,
    /// The node's disk cannot keep up with the publish rate.
    #[error("disk cannot keep up with the publish rate")]
    Overloaded,
    /// The limit on retained or delayed messages has been reached.
    #[error("retained or delayed message limit reached")]
    StoreFull,
    /// The publisher is not authorized to publish to the topic.
    #[error("not authorized to publish to this topic")]
    NotAuthorized,
    /// The node is shutting down.
    #[error("node is shutting down")]
    Stopping,
    /// The topic is not a valid publish destination.
    #[error("publishing to this topic is not allowed")]
    InvalidTopic,
    /// The queue was deleted.
    #[error("queue was deleted")]
    Deleted,
    /// Too few nodes are reachable to replicate the message, and the policy is to reject it.
    #[error("not enough nodes available to replicate the message")]
    TooFewCopies,
    /// The node is a witness, which does not store messages.
    #[error("witness nodes do not accept messages")]
    Witness,
    /// The log does not exist.
    #[error("log not found")]
    NoSuchLog,
    /// The log's replicas or voters are unreachable. The message may still be appended.
    #[error("log is unavailable")]
    LogBlocked,
    /// The message is too large for a log.
    #[error("message exceeds the maximum log record size")]
    RecordTooLarge,
    /// The record's producer headers are invalid.
    #[error("`primer-producer` and `primer-epoch` must be at most 200 bytes long and require a numeric `primer-seq`")]
    InvalidProducer,
    /// The payload published to `$ack/TOKEN` is not a valid worker response.
    #[error("acknowledgment must be `ack`, `nack`, `nack 30s`, `reject`, `reject REASON`, `extend` or `extend 5m`")]
    InvalidAnswer,
    /// The token in `$ack/TOKEN` does not match a message leased to this client.
    #[error("lease not found: it was already settled, has expired, or belongs to another connection")]
    NoLease,
    /// A mapping rule rejected the message with this MQTT 5.0 reason code.
    #[error("message rejected by a rule")]
    ByRule(u8),
    /// Another node rejected the message with this MQTT 5.0 reason code.
    #[error("message rejected by another node")]
    ByNode(u8),
}

impl primer_diagnostic::Hint for Refused {
    fn hint(&self) -> Option<String> {
        match self {
            Self::Witness => Some("connect to another node".to_owned()),
            Self::NoSuchLog => Some("create the log with `primer log create NAME`".to_owned()),
            _ => None,
        }
    }
}

/// Proof that every destination has accepted a publish (or the opening of a session). Deliberately not `Clone`: each
/// proof permits one acknowledgment.
#[derive(Debug)]
#[must_use = "the publisher keeps waiting unless this is turned into an acknowledgment"]
pub struct Committed<T> {
    token: T,
    reached: bool,
    is_duplicate: bool,
}

impl<T> Committed<T> {
    /// Returns the token that was passed to [`CommitNotifier::open`].
    pub const fn token(&self) -> &T {
        &self.token
    }

    /// Returns true if the publish reached a subscriber or a queue. Otherwise, the MQTT 5.0 reason code is 0x10 (no
    /// matching subscribers).
    #[must_use]
    pub const fn reached(&self) -> bool {
        self.reached
    }

    /// Returns true if a destination already had the message from an earlier publish and did not store it again.
    #[must_use]
    pub const fn is_duplicate(&self) -> bool {
        self.is_duplicate
    }

    /// Consumes the proof and returns its token.
    pub fn into_token(self) -> T {
        self.token
    }
}

/// Outcome of one publish.
#[derive(Debug)]
pub enum CommitOutcome<T> {
    /// All destinations have accepted the message.
    Committed(Committed<T>),
    /// At least one destination rejected the message.
    Refused {
        /// The token that was passed to `CommitNotifier::open`.
        token: T,
        /// Reason for the first rejection.
        why: Refused,
    },
}

/// Identifies a publish that is waiting for its destinations. Valid in its notifier until the publish is released.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PendingAck(u64);

impl PendingAck {
    /// Returns the ID of the `n`th publish after this one.
    #[must_use]
    pub const fn after(self, n: usize) -> Self {
        Self(self.0 + n as u64)
    }
}

#[derive(Debug)]
struct OpenPublish<T> {
    token: T,
    /// Number of outstanding responses.
    waiting: u32,
    refused: Option<Refused>,
    reached: bool,
    is_duplicate: bool,
    closed: bool,
}

/// Counts the responses to one publisher's messages and releases the outcomes in order.
///
/// Invariant: an outcome is released only once its publish is closed, no responses are outstanding, and all earlier
/// outcomes have been released.
#[derive(Debug)]
pub struct CommitNotifier<T> {
    open: VecDeque<OpenPublish<T>>,
    /// Sequence number of the publish at the front of `open`.
    first: u64,
}

impl<T> Default for CommitNotifier<T> {
    fn default() -> Self {
        Self { open: VecDeque::new(), first: 0 }
    }
}

impl<T> CommitNotifier<T> {
    /// Starts tracking a publish whose destinations are about to be determined.
    pub fn open(&mut self, token: T) -> PendingAck {
        self.open.push_back(OpenPublish {
            token,
            waiting: 0,
            refused: None,
            reached: false,
            is_duplicate: false,
            closed: false,
        });
        PendingAck(self.first + self.open.len() as u64 - 1)
    }

    /// Records a destination that needs no proof: a live subscriber without a durable session.
    pub fn reach(&mut self, ack: PendingAck) {
        if let Some(open) = self.find(ack) {
            open.reached = true;
        }
    }

    /// Records the response of a destination that responds immediately.
    pub fn record(&mut self, ack: PendingAck, answer: Result<Accepted, Refused>) {
        self.reach(ack);
        self.record_silently(ack, answer);
    }

    /// Records the response of a destination that is not a subscriber, such as the retained store.
    pub fn record_silently(&mut self, ack: PendingAck, answer: Result<Accepted, Refused>) {
        if let (Some(open), Err(why)) = (self.find(ack), answer) {
            open.refused.get_or_insert(why);
        }
    }

    /// Records a destination that will [`answer`](Self::answer) later.
    pub fn expect(&mut self, ack: PendingAck) {
        if let Some(open) = self.find(ack) {
            open.waiting += 1;
        }
    }

    /// Records the response of an expected destination. If it is a subscriber, the caller must already have called
    /// [`reach`](Self::reach).
    pub fn answer(&mut self, ack: PendingAck, answer: Result<Accepted, Refused>) {
        if let Some(open) = self.find(ack) {
            assert!(open.waiting > 0, "unexpected answer");
            open.waiting -= 1;
        }
        self.record_silently(ack, answer);
    }

    /// Records the response of an expected destination for the oldest publish.
    pub fn answer_first(&mut self, answer: Result<Accepted, Refused>) {
        self.answer(PendingAck(self.first), answer);
    }

    /// Marks the publish as having no further destinations.
    pub fn close(&mut self, ack: PendingAck) {
        if let Some(open) = self.find(ack) {
            open.closed = true;
        }
    }

    /// Records that a destination already had the message from an earlier publish.
    pub fn mark_duplicate(&mut self, ack: PendingAck) {
        if let Some(open) = self.find(ack) {
            open.is_duplicate = true;
        }
    }

    /// Returns the next outcome in [`open`](Self::open) order, or `None` if the oldest publish is still waiting.
    pub fn release(&mut self) -> Option<CommitOutcome<T>> {
        let front = self.open.front()?;
        if !front.closed || front.waiting > 0 {
            return None;
        }
        let OpenPublish { token, refused, reached, is_duplicate, .. } = self.open.pop_front()?;
        self.first += 1;
        Some(match refused {
            None => CommitOutcome::Committed(Committed { token, reached, is_duplicate }),
            Some(why) => CommitOutcome::Refused { token, why },
        })
    }

    /// Returns the number of publishes that have not been released.
    #[must_use]
    pub fn len(&self) -> usize {
        self.open.len()
    }

    /// Returns true if every publish has been released.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    fn find(&mut self, ack: PendingAck) -> Option<&mut OpenPublish<T>> {
        let index = usize::try_from(ack.0.checked_sub(self.first)?).ok()?;
        self.open.get_mut(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn committed(outcome: Option<CommitOutcome<u32>>) -> u32 {
        match outcome {
            Some(CommitOutcome::Committed(proof)) => proof.into_token(),
            other => panic!("expected a commit proof, got {other:?}"),
        }
    }

    #[test]
    fn release_waits_for_close_and_all_answers() {
        let mut notifier = CommitNotifier::default();
        let ack = notifier.open(7);
        notifier.expect(ack);
        assert!(notifier.release().is_none());
        notifier.close(ack);
        assert!(notifier.release().is_none(), "the destination has not answered");
        notifier.answer(ack, Ok(Accepted::new()));
        assert_eq!(committed(notifier.release()), 7);
        assert!(notifier.is_empty());
    }

    #[test]
    fn outcomes_are_released_in_publish_order() {
        let mut notifier = CommitNotifier::default();
        let slow = notifier.open(1);
        let fast = notifier.open(2);
        notifier.expect(slow);
        notifier.close(slow);
        notifier.record(fast, Ok(Accepted::new()));
        notifier.close(fast);
        assert!(notifier.release().is_none(), "the second outcome overtook the first");
        notifier.answer(slow, Ok(Accepted::new()));
        assert_eq!(committed(notifier.release()), 1);
        assert_eq!(committed(notifier.release()), 2);
    }

    #[test]
    fn first_rejection_overrides_acceptances() {
        let mut notifier = CommitNotifier::default();
        let ack = notifier.open(1);
        notifier.record(ack, Ok(Accepted::new()));
        notifier.record(ack, Err(Refused::QueueFull));
        notifier.record(ack, Err(Refused::MemoryFull));
        notifier.close(ack);
        assert!(matches!(notifier.release(), Some(CommitOutcome::Refused { token: 1, why: Refused::QueueFull })));
    }

    #[test]
    fn publish_without_subscribers_commits_as_unreached() {
        let mut notifier = CommitNotifier::default();
        for reached in [false, true] {
            let ack = notifier.open(());
            if reached {
                notifier.reach(ack);
            }
            notifier.close(ack);
            match notifier.release() {
                Some(CommitOutcome::Committed(proof)) => assert_eq!(proof.reached(), reached),
                other => panic!("{other:?}"),
            }
        }
    }
}
