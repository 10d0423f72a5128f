//! Proof of commitment: the only place in Primer that can create a [`Committed`].
//!
//! An acknowledgement to a publisher means that the destinations have accepted the message. A destination confirms this
//! with an [`Accepted`], which only the state machines of this crate can create. The [`Notifier`] counts the answers
//! for each publish and releases the outcomes in the order in which the publishes arrived. Writing an acknowledgement
//! requires a [`Committed`] by value, so that an answer before the commit does not compile:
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
#[must_use = "an acceptance that nobody counts leaves its publisher without an answer"]
pub struct Accepted {
    _only_here: (),
}

impl Accepted {
    /// Creates the proof. Called by the state machines that hold messages: queues and the retained store.
    pub(crate) const fn new() -> Self {
        Self { _only_here: () }
    }

    /// Returns the result of a commit in a durable store; `None` while the commit is not written.
    pub fn by<S: Durable>(store: &S, commit: S::CommitId) -> Option<Result<Self, Refused>> {
        Some(store.outcome(commit)?.map(|()| Self::new()))
    }
}

/// Store that makes changes durable, one commit at a time. The implementation is responsible for the correctness of
/// [`outcome`](Self::outcome): an acceptance depends on nothing else.
pub trait Durable {
    /// Identifier of the changes that become durable together.
    type CommitId: Copy;

    /// Returns the result of a commit; `None` while the commit is not written.
    fn outcome(&self, commit: Self::CommitId) -> Option<Result<(), Refused>>;
}

/// Reason why a destination did not accept a message. The destination has stored nothing, and the
/// publisher may try again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refused {
    /// The queue is at its high watermark and its policy is to reject.
    #[error("the queue is full")]
    QueueFull,
    /// The node's memory budget is spent.
    #[error("the node's memory budget is spent")]
    MemoryFull,
    /// The node's disk is full.
    #[error("the node's disk is full")]
    DiskFull,
    /// The node's disk budget is spent.
    #[error("the node's disk limit is used up")]
    DiskLimit,
    /// The node's disk does not accept writes.
    #[error("the node's disk does not take writes")]
    DiskFailed,
    /// The node's disk is too slow for the current rate of publishes.
    #[error("the node's disk is too slow for what is published")]
    Overloaded,
    /// A store with a limited number of entries (retained, delayed) is full.
    #[error("the store is full")]
    StoreFull,
    /// The publisher is not authorised to publish to the topic.
    #[error("not authorized to publish to this topic")]
    NotAuthorized,
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopping,
    /// The topic has no destination that can be published to.
    #[error("this topic cannot be published to")]
    InvalidTopic,
    /// The queue was deleted.
    #[error("the queue was deleted")]
    Deleted,
    /// Fewer nodes answer than a message needs copies, and the policy is to reject.
    #[error("too few nodes answer for the copies of the message")]
    TooFewCopies,
    /// The node is a witness.
    #[error("this node is a witness, and takes no messages: use another node")]
    Witness,
    /// The log does not exist.
    #[error("there is no such log: create it first")]
    NoSuchLog,
    /// The replicas or the voters of the log do not answer. The message may be appended nevertheless.
    #[error("the log is out of reach")]
    LogBlocked,
    /// The message is too large for a log.
    #[error("the message is too large for a log")]
    RecordTooLarge,
    /// The producer of a record is invalid.
    #[error("`primer-producer` and `primer-epoch` have 200 bytes at most, and need a number in `primer-seq`")]
    InvalidProducer,
    /// The payload of a publish to `$ack/TOKEN` is no answer of a worker.
    #[error("an answer is `ack`, `nack`, `nack 30s`, `reject`, `reject REASON`, `extend` or `extend 5m`")]
    InvalidAnswer,
    /// The token in `$ack/TOKEN` is not that of a message that the publisher holds.
    #[error("this connection holds no such message: it was answered, its lease is over, or it went to another one")]
    NoLease,
    /// A mapping rule refused the message, with this reason code of MQTT 5.0.
    #[error("a rule refused the message")]
    ByRule(u8),
    /// Another node refused the message, with this reason code of MQTT 5.0.
    #[error("another node refused the message")]
    ByNode(u8),
}

/// Proof that every destination of a publish (or of the opening of a session) has accepted. Not `Clone`: one proof
/// allows one acknowledgement.
#[derive(Debug)]
#[must_use = "a proof that is not turned into an acknowledgement leaves the publisher waiting"]
pub struct Committed<T> {
    token: T,
    reached: bool,
    is_duplicate: bool,
}

impl<T> Committed<T> {
    /// Returns the token that was passed to [`Notifier::open`].
    pub const fn token(&self) -> &T {
        &self.token
    }

    /// Returns true if the publish reached a subscriber or a queue. If not, MQTT 5.0 has the reason code 0x10, no
    /// matching subscribers.
    #[must_use]
    pub const fn reached(&self) -> bool {
        self.reached
    }

    /// Returns true if a destination had the message from an earlier publish, and has not stored it again.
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
pub enum Outcome<T> {
    /// All destinations have accepted the message.
    Committed(Committed<T>),
    /// At least one destination has refused the message.
    Refused {
        /// Token of the publish.
        token: T,
        /// Reason of the first refusal.
        why: Refused,
    },
}

/// Identifier of a publish that waits for its destinations. Valid in its notifier until the publish is released.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PendingAck(u64);

impl PendingAck {
    /// Returns the identifier of the `n`th publish after this one.
    #[must_use]
    pub const fn after(self, n: usize) -> Self {
        Self(self.0 + n as u64)
    }
}

#[derive(Debug)]
struct Open<T> {
    token: T,
    /// Number of outstanding answers.
    waiting: u32,
    refused: Option<Refused>,
    reached: bool,
    is_duplicate: bool,
    closed: bool,
}

/// Counts the answers for the messages of one publisher and releases the outcomes in order.
///
/// Invariant: an outcome is released only when its publish is closed, no answer is outstanding, and all earlier
/// outcomes have been released.
#[derive(Debug)]
pub struct Notifier<T> {
    open: VecDeque<Open<T>>,
    /// Number of the publish at the front of `open`.
    first: u64,
}

impl<T> Default for Notifier<T> {
    fn default() -> Self {
        Self { open: VecDeque::new(), first: 0 }
    }
}

impl<T> Notifier<T> {
    /// Starts to count for a publish whose destinations are about to be determined.
    pub fn open(&mut self, token: T) -> PendingAck {
        self.open.push_back(Open {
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

    /// Records the answer of a destination that answers at once.
    pub fn record(&mut self, ack: PendingAck, answer: Result<Accepted, Refused>) {
        self.reach(ack);
        self.record_silently(ack, answer);
    }

    /// Records the answer of a destination that is not a subscriber, such as the retained store.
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

    /// Records the answer of an expected destination. If the destination is a subscriber, the caller has called
    /// [`reach`](Self::reach) before.
    pub fn answer(&mut self, ack: PendingAck, answer: Result<Accepted, Refused>) {
        if let Some(open) = self.find(ack) {
            assert!(open.waiting > 0, "an answer came that nobody expected");
            open.waiting -= 1;
        }
        self.record_silently(ack, answer);
    }

    /// Records the answer of an expected destination of the oldest publish.
    pub fn answer_first(&mut self, answer: Result<Accepted, Refused>) {
        self.answer(PendingAck(self.first), answer);
    }

    /// Marks the destinations of the publish as complete.
    pub fn close(&mut self, ack: PendingAck) {
        if let Some(open) = self.find(ack) {
            open.closed = true;
        }
    }

    /// Records that a destination had the message from an earlier publish.
    pub fn mark_duplicate(&mut self, ack: PendingAck) {
        if let Some(open) = self.find(ack) {
            open.is_duplicate = true;
        }
    }

    /// Returns the next outcome, in the order of [`open`](Self::open); `None` while the oldest publish is waiting.
    pub fn release(&mut self) -> Option<Outcome<T>> {
        let front = self.open.front()?;
        if !front.closed || front.waiting > 0 {
            return None;
        }
        let Open { token, refused, reached, is_duplicate, .. } = self.open.pop_front()?;
        self.first += 1;
        Some(match refused {
            None => Outcome::Committed(Committed { token, reached, is_duplicate }),
            Some(why) => Outcome::Refused { token, why },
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

    fn find(&mut self, ack: PendingAck) -> Option<&mut Open<T>> {
        let index = usize::try_from(ack.0.checked_sub(self.first)?).ok()?;
        self.open.get_mut(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn committed(outcome: Option<Outcome<u32>>) -> u32 {
        match outcome {
            Some(Outcome::Committed(proof)) => proof.into_token(),
            other => panic!("no proof: {other:?}"),
        }
    }

    #[test]
    fn nothing_is_released_before_its_publish_is_closed_and_answered() {
        let mut notifier = Notifier::default();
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
    fn outcomes_leave_in_the_order_in_which_the_publishes_came() {
        let mut notifier = Notifier::default();
        let slow = notifier.open(1);
        let fast = notifier.open(2);
        notifier.expect(slow);
        notifier.close(slow);
        notifier.record(fast, Ok(Accepted::new()));
        notifier.close(fast);
        assert!(notifier.release().is_none(), "the second overtook the first");
        notifier.answer(slow, Ok(Accepted::new()));
        assert_eq!(committed(notifier.release()), 1);
        assert_eq!(committed(notifier.release()), 2);
    }

    #[test]
    fn one_refusal_outweighs_every_acceptance() {
        let mut notifier = Notifier::default();
        let ack = notifier.open(1);
        notifier.record(ack, Ok(Accepted::new()));
        notifier.record(ack, Err(Refused::QueueFull));
        notifier.record(ack, Err(Refused::MemoryFull));
        notifier.close(ack);
        assert!(matches!(notifier.release(), Some(Outcome::Refused { token: 1, why: Refused::QueueFull })));
    }

    #[test]
    fn a_publish_that_nobody_wants_is_committed_and_says_so() {
        let mut notifier = Notifier::default();
        for reached in [false, true] {
            let ack = notifier.open(());
            if reached {
                notifier.reach(ack);
            }
            notifier.close(ack);
            match notifier.release() {
                Some(Outcome::Committed(proof)) => assert_eq!(proof.reached(), reached),
                other => panic!("{other:?}"),
            }
        }
    }
}
