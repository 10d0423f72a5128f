//! Pushing messages to a queue, from the application or a frontend.

use std::sync::Arc;

use primer_core::{
    address::queue_topic,
    commit::{Accepted, CommitNotifier, CommitOutcome, Committed, Refused},
    message::Message as Stored,
    queue::Position,
};

use super::{
    dead_letter::with_reason,
    deferred::Deferral,
    queues::Queues,
    shared_queue::{AcceptedPush, Offer, SharedQueue},
    state::QueueState,
};
use crate::{
    cluster::Confirmation,
    message::{
        Message, MessageError,
        item::{DeadLetter, ItemMetadata, PushOptions, Sent},
    },
    store::{CommitId, QueueId, Store, Ticket, content},
};

/// A receipt for a pushed message. It is issued only once the message is as durable as the queue's definition requires.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// let minute = std::time::Duration::from_secs(60);
/// let window = primer::Definition { dedupe_window: minute, ..primer::Definition::default() };
/// let queue = node.create_queue("readings", window)?;
/// let first = queue.push(primer::Message::new("21.5").id("meter-7:1")).await?;
/// let again = queue.push(primer::Message::new("21.5").id("meter-7:1")).await?;
/// assert!(again.is_duplicate() && again.position() == first.position());
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receipt {
    position: Position,
    is_duplicate: bool,
}

impl Receipt {
    /// Builds a receipt from the proof that the message was committed.
    fn of(proof: Committed<(Position, bool)>) -> Self {
        let (position, is_duplicate) = proof.into_token();
        Self { position, is_duplicate }
    }

    /// Returns the message's position in the queue. For a duplicate, this is the position of the original.
    #[must_use]
    pub const fn position(&self) -> Position {
        self.position
    }

    /// Returns `true` if the queue had already seen the message ID, in which case the message was not added again.
    #[must_use]
    pub const fn is_duplicate(&self) -> bool {
        self.is_duplicate
    }
}

/// An error returned when a push fails. Nothing was added to the queue, so the push can be retried. In a cluster, a
/// message that failed to replicate may still be delivered.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// let queue = node.queue("jobs")?;
/// node.shutdown(std::time::Duration::ZERO).await;
/// let error = queue.push("too late").await.unwrap_err();
/// assert_eq!(error.to_string(), "failed to push to queue \"jobs\": node is shutting down");
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PushError {
    /// The message is invalid.
    #[error(transparent)]
    Message(#[from] MessageError),
    /// The queue, the node or its disk rejected the message.
    #[error("failed to push to queue {queue:?}: {why}")]
    Refused {
        /// Name of the queue.
        queue: Arc<str>,
        /// Why the message was rejected.
        why: Refused,
    },
}

impl primer_diagnostic::Hint for PushError {
    fn hint(&self) -> Option<String> {
        match self {
            Self::Message(_) => None,
            Self::Refused { why, .. } => why.hint(),
        }
    }
}

/// Options for a message that a frontend offers to a queue.
#[derive(Debug, Default)]
pub struct OfferOptions<'a> {
    /// The sender's client ID.
    pub publisher: Option<&'a Arc<str>>,
    /// The sender's username.
    pub user: Option<&'a Arc<str>>,
    /// The options that the message was published with.
    pub sent: Sent,
    /// The store ticket shared by all of the message's destinations, if the message will be written.
    pub ticket: Option<&'a Arc<Ticket>>,
    /// Delay in milliseconds, overriding the one in the message's properties.
    pub delay_ms: Option<u64>,
    /// The origin and reason, if the message is being dead-lettered.
    pub letter: Option<DeadLetter>,
    /// Frontend data that replaces the message's key, ID and priority. Used with
    /// [`Backend::delayed_queue`](crate::frontend::Backend::delayed_queue).
    pub note: Option<Vec<u8>>,
    /// True if the frontend has checked memory and disk, and found capacity beyond the queues' share.
    pub has_reserve: bool,
    /// True if no publisher is waiting for the message, as with a will. It is then accepted even if under-replicated.
    pub accepts_under_replication: bool,
    /// Settings for a message whose properties are intended for another broker rather than this queue.
    pub in_transit: Option<TransitOptions>,
    /// True if the message reaches the queue through a binding.
    pub is_tapped: bool,
    /// True if no acknowledgement covers the message. A rule's queue then only writes it if it is not consumed
    /// promptly.
    pub is_unpromised: bool,
}

/// Settings for a message that passes through a queue on its way to another broker.
#[derive(Debug, Clone, Copy)]
pub struct TransitOptions {
    /// Priority, 0 to 9.
    pub priority: u8,
    /// Time to live in milliseconds, overriding the queue's. A message with its own expiry keeps it.
    pub ttl_ms: Option<u64>,
    /// If set, the message may be written later. The queue then writes it itself and needs no ticket.
    pub deferral: Option<Deferral>,
}

/// Result of offering a message to a queue.
#[derive(Debug)]
pub enum OfferOutcome {
    /// The queue accepted the message.
    Accepted(Accepted),
    /// The message is queued, and the frontend must write it to the store along with its other destinations. It counts
    /// as accepted once it is durable.
    ToStore {
        /// The queue's ID in the store.
        queue: QueueId,
        /// The message's position in the queue.
        position: u64,
        /// The queue-specific note to store with the message.
        note: Vec<u8>,
        /// Immediate acceptance, if the queue's definition doesn't require waiting for the disk.
        at_once: Option<Accepted>,
    },
    /// The queue already has the message from an earlier publish.
    Duplicate {
        /// Immediate acceptance by an in-memory queue. Otherwise, the message is accepted once all earlier submissions
        /// to the store are durable.
        at_once: Option<Accepted>,
    },
    /// The message is queued, or is a duplicate of one that has not been written yet. The confirmation completes once
    /// that message is settled or durable.
    Deferred(Arc<Confirmation>),
}

/// A queued message whose publisher may still be waiting for the store.
pub(crate) enum PendingPush {
    Done(Result<Receipt, PushError>),
    Waits {
        notifier: CommitNotifier<(Position, bool)>,
        commit: CommitId,
    },
    /// The publisher is also waiting for other nodes, or for the original of a duplicate.
    Copying(Box<Self>, Arc<Confirmation>),
}

/// Pushes messages to one queue, and waits for the store and other nodes.
pub(crate) struct Pusher<'q> {
    pub(crate) queues: &'q Arc<Queues>,
    pub(crate) shared_queue: &'q Arc<SharedQueue>,
}

impl Pusher<'_> {
    pub(crate) async fn push(&self, message: Message) -> Result<Receipt, PushError> {
        let pending = self.begin_push(&message)?;
        drop(message); // the queue has its own copy
        self.finish_push(pending).await
    }

    /// Pushes a log's dead letters, each with a free-form reason. Returns whether each one was accepted.
    pub(crate) async fn push_dead_letters(&self, letters: Vec<(Stored, DeadLetter, Option<String>)>) -> Vec<bool> {
        let queues = self.queues;
        let priority = self.shared_queue.state.lock().definition.priority;
        let built = letters.into_iter().map(|(message, letter, why)| {
            queues.dead_letters.log.note(queues.services.clock.now_ms(), &letter, why.as_deref());
            let options = PushOptions {
                priority,
                extra: ItemMetadata { dead: Some(letter), ..ItemMetadata::default() },
                ..PushOptions::default()
            };
            Ok((with_reason(&message, why.as_deref()), options))
        });
        let mut accepted = Vec::new();
        for pending in self.begin_built(built.collect()) {
            accepted.push(async { self.finish_push(pending?).await }.await.is_ok());
        }
        accepted
    }

    /// Adds messages to the queue, taking the lock only once.
    pub(crate) fn begin_all(&self, messages: &[Message]) -> Vec<Result<PendingPush, PushError>> {
        let queues = self.queues;
        let definition = Arc::clone(&self.shared_queue.state.lock().definition);
        let now_ms = queues.services.clock.now_ms();
        let topic = queue_topic(&self.shared_queue.name);
        let built: Vec<Result<(Stored, PushOptions), MessageError>> = messages
            .iter()
            .map(|message| {
                let built = message.build(now_ms, &topic)?;
                let options = message.push_options(&built, &definition);
                Ok((built, options))
            })
            .collect();
        self.begin_built(built)
    }

    fn begin_built(
        &self,
        built: Vec<Result<(Stored, PushOptions), MessageError>>,
    ) -> Vec<Result<PendingPush, PushError>> {
        let queues = self.queues;
        let unix_ms = queues.services.clock.unix_ms();
        self.shared_queue.with(queues, |state, now_ms| {
            let mut begun = Vec::with_capacity(built.len());
            for result in built {
                begun.push(
                    result
                        .map_err(PushError::from)
                        .and_then(|(message, options)| self.take_in(state, now_ms, unix_ms, message, options)),
                );
            }
            let is_awaited = state.kept.is_some() && begun.iter().flatten().any(|taken| !taken.is_immediate);
            let submit = if is_awaited { Store::submit_messages } else { Store::write };
            let commit =
                queues.services.storage().map(|storage| submit(storage.store(), std::mem::take(&mut state.draft)));
            let commit = commit.filter(|_| is_awaited);
            let mut notifier = CommitNotifier::default(); // shared by all messages that need not wait
            let each = begun.into_iter();
            let mut pending = |taken: AcceptedPush| {
                let original = (taken.is_duplicate && !taken.is_immediate).then_some(taken.position);
                let original = original.and_then(|position| state.await_original(queues, position));
                let here = self.pending(taken, commit, &mut notifier);
                match Confirmation::all(original.into_iter().chain(state.await_copies(queues, 1))) {
                    Some(copied) => PendingPush::Copying(Box::new(here), copied),
                    None => here,
                }
            };
            each.map(|result| result.map(&mut pending)).collect()
        })
    }

    /// Adds a message to the queue, and its record to the draft.
    fn take_in(
        &self,
        state: &mut QueueState,
        now_ms: u64,
        unix_ms: u64,
        message: Stored,
        options: PushOptions,
    ) -> Result<AcceptedPush, PushError> {
        let queues = self.queues;
        let ticket = state.should_persist(queues).then(Arc::<Ticket>::default);
        let copy = ticket.is_some().then(|| message.clone());
        let offer = Offer {
            message,
            options,
            unix_ms,
            time_unix_ms: None,
            ticket: ticket.as_ref(),
            is_own: false,
            accepts_under_replication: false,
            copy_of: None,
        };
        let mut taken = self.shared_queue.accept(queues, state, now_ms, offer).map_err(|why| self.refused(why))?;
        if let (Some(ticket), Some(copy), Some(destination), Some(storage)) =
            (ticket, copy, taken.destination.take(), queues.services.storage())
        {
            content::write(&mut state.draft, storage, ticket, &destination, &copy);
        }
        Ok(taken)
    }

    /// Adds an already built message from a publish.
    pub(crate) fn begin_published(&self, built: &Stored, options: PushOptions) -> Result<PendingPush, PushError> {
        let mut begun = self.begin_built(vec![Ok((built.clone(), options))]);
        begun.pop().unwrap_or_else(|| Err(self.refused(Refused::Stopping)))
    }

    pub(crate) fn begin_push(&self, message: &Message) -> Result<PendingPush, PushError> {
        let mut begun = self.begin_all(std::slice::from_ref(message));
        begun.pop().unwrap_or_else(|| Err(self.refused(Refused::Stopping)))
    }

    fn pending(
        &self,
        taken: AcceptedPush,
        commit: Option<CommitId>,
        notifier: &mut CommitNotifier<(Position, bool)>,
    ) -> PendingPush {
        let commit = commit.filter(|_| !taken.is_immediate);
        let mut own = CommitNotifier::default();
        let notifier = if commit.is_some() { &mut own } else { notifier };
        let ack = notifier.open((taken.position, taken.is_duplicate));
        notifier.record(ack, Ok(taken.accepted));
        if commit.is_some() {
            notifier.expect(ack);
        }
        notifier.close(ack);
        match commit {
            Some(commit) => PendingPush::Waits { notifier: own, commit },
            None => PendingPush::Done(self.receipt(notifier)),
        }
    }

    /// Waits until the store has written or rejected the message.
    pub(crate) async fn await_push(&self, mut pending: &PendingPush) {
        if let PendingPush::Copying(here, copied) = pending {
            // `finish_push` reads the outcome.
            let _ = copied.wait().await;
            pending = here;
        }
        if let (PendingPush::Waits { commit, .. }, Some(storage)) = (pending, self.queues.services.storage()) {
            // `finish_push` reads the outcome.
            let _ = storage.store().ended(*commit).await;
        }
    }

    pub(crate) async fn finish_push(&self, pending: PendingPush) -> Result<Receipt, PushError> {
        self.await_push(&pending).await;
        let (mut notifier, commit) = match pending {
            PendingPush::Done(receipt) => return receipt,
            PendingPush::Copying(here, copied) => {
                let receipt = Box::pin(self.finish_push(*here)).await?;
                return copied
                    .wait()
                    .await
                    .map(|()| receipt)
                    .map_err(|why| PushError::Refused { queue: Arc::clone(&self.shared_queue.name), why });
            }
            PendingPush::Waits { notifier, commit } => (notifier, commit),
        };
        if let Some(storage) = self.queues.services.storage()
            && let Some(answer) = Accepted::by(storage, commit)
        {
            let has_failed = answer.is_err();
            notifier.answer_first(answer);
            if has_failed {
                self.shared_queue.with(self.queues, |state, _| state.machine.storage().remove_rejected());
            }
        }
        self.receipt(&mut notifier)
    }

    fn refused(&self, why: Refused) -> PushError {
        self.queues.services.drops.add(crate::drops::reason_of(why), 1);
        PushError::Refused { queue: Arc::clone(&self.shared_queue.name), why }
    }

    fn receipt(&self, notifier: &mut CommitNotifier<(Position, bool)>) -> Result<Receipt, PushError> {
        let queue = || Arc::clone(&self.shared_queue.name);
        match notifier.release() {
            Some(CommitOutcome::Committed(proof)) => Ok(Receipt::of(proof)),
            Some(CommitOutcome::Refused { why, .. }) => Err(PushError::Refused { queue: queue(), why }),
            None => Err(PushError::Refused { queue: queue(), why: Refused::DiskFailed }),
        }
    }
}
