//! Transactions: pushes, acknowledgements and table entries in one commit (consume, transform, produce).
//!
//! With a data directory, transactions are atomic. Whenever the process crashes, either the acknowledged message is
//! redelivered, or all of the transaction's results are in their queues exactly once. The target queues deliver nothing
//! until [`Transaction::commit`] submits the pushed messages to the store. After that, the messages can be consumed
//! before they are durable, but a transaction that acknowledges them waits until they are.
//!
//! A push that a queue recognizes as a duplicate is skipped. If its original belongs to another open transaction, the
//! commit waits for that transaction, and pushes the duplicate last if the original is rolled back. A commit that fails
//! or is interrupted must be retried, because other transactions may already have skipped duplicates of its messages.
//!
//! Changes to in-memory queues take effect immediately. Log records are appended first, and remain even if the rest of
//! the transaction fails.
//!
//! In a cluster, a transaction is atomic on its own node. If another node takes over during the commit, the
//! acknowledged messages may be redelivered. A commit waits for its results to be replicated, but does not fail if a
//! node dies in the meantime. If the results are under-replicated, other nodes keep the acknowledged messages for a
//! while. A write to a shared table loses to any write that another node makes during the commit.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use primer_core::{
    address::queue_topic,
    commit::Refused,
    message::Message as Stored,
    queue::{ItemOrStub, Position},
};

use super::{
    Node,
    publish::{self, PublishDestinations, PublishError},
};
use crate::{
    cluster::{Confirmation, Stamp},
    drops::{Reason, reason_of},
    log::appender::PreparedRecord,
    message::{
        Message,
        ingress::IngressOutput,
        item::{PushOptions, Sent},
    },
    queue::{CommitDecision, Delivery, PushInDraft, QueueKey, SharedQueue, with_reason},
    store::{CommitId, Draft, Location, Move, Store, Ticket},
    table::{Table, TableError},
};

/// Changes that piggyback on another commit, with callbacks to run once it is submitted.
#[derive(Default)]
pub struct JointCommit {
    /// The store changes to include in the commit.
    pub draft: Draft,
    /// True if the commit must also cover earlier drafts, even if `draft` is empty.
    pub awaits_earlier: bool,
    /// Confirmations from other nodes that the commit waits for.
    pub confirmations: Vec<Arc<Confirmation>>,
    /// True if the messages derive from QoS 0 publishes, and so need no stronger guarantees than those.
    pub is_from_qos_0: bool,
    submit_callbacks: Vec<Box<dyn FnOnce(CommitId) + Send>>,
    records: Vec<PreparedRecord>,
    duplicates: Vec<PendingDuplicate>,
}

impl std::fmt::Debug for JointCommit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JointCommit").field("draft", &self.draft).finish_non_exhaustive()
    }
}

impl JointCommit {
    /// Calls `callback` with the commit ID once the draft is submitted.
    pub fn on_submitted(&mut self, callback: impl FnOnce(CommitId) + Send + 'static) {
        self.submit_callbacks.push(Box::new(callback));
    }

    fn append(&mut self, other: Self) {
        self.draft.append(other.draft);
        self.awaits_earlier |= other.awaits_earlier;
        self.submit_callbacks.extend(other.submit_callbacks);
        self.records.extend(other.records);
        self.duplicates.extend(other.duplicates);
        self.confirmations.extend(other.confirmations);
    }
}

/// A set of messages, acknowledgments and table updates that are committed atomically.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// let orders = node.queue("orders")?;
/// orders.push("7 pumps").await?;
/// let order = orders.consume(1)?.next().await.expect("node is running");
/// let mut tx = node.transaction();
/// tx.push("invoices", format!("invoice for {}", order.text().unwrap_or("?")))?;
/// tx.ack(order);
/// tx.commit().await?;
/// assert_eq!(node.queue("invoices")?.info().messages, 1);
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug)]
pub struct Transaction {
    node: Node,
    joint: JointCommit,
    acked: Vec<Delivery>,
    pushed: Vec<PushedMessage>,
    /// Messages to publish to subscribers on commit.
    published: Vec<(Stored, Sent)>,
    /// Number of dead letters that the commit deletes.
    ended: u64,
    entries: Vec<TableWrite>,
}

/// A pushed message. Its queue delivers nothing until the draft is submitted, because another transaction could
/// otherwise consume the message and become durable first.
#[derive(Debug)]
struct PushedMessage {
    shared_queue: Arc<SharedQueue>,
    position: Position,
    is_held: bool,
    /// True if the message has an ID, so other transactions may be waiting to learn whether it is committed.
    needs_decision: bool,
}

/// A skipped duplicate whose original belongs to an open transaction.
struct PendingDuplicate {
    shared_queue: Arc<SharedQueue>,
    message: Stored,
    options: PushOptions,
    original: CommitDecision,
}

/// A table entry to write, or to delete if the value is `None`.
type TableWrite = (Table, String, Option<Vec<u8>>);

/// An error returned when a transaction fails to commit. The transaction had no effect.
///
/// The error hands back the transaction's deliveries, and dropping them causes redelivery. Messages that failed to be
/// written to disk after they were delivered are omitted, because their publishers or other nodes resend them.
///
/// ```
/// # async fn work(tx: primer::Transaction) {
/// if let Err(failed) = tx.commit().await {
///     eprintln!("{failed}: {} messages will be redelivered", failed.deliveries.len());
/// }
/// # }
/// ```
#[derive(Debug, thiserror::Error)]
#[error("failed to commit transaction: {why}")]
#[non_exhaustive]
pub struct NotCommitted {
    /// Why the disk, a log or a queue rejected the transaction.
    pub why: Refused,
    /// The deliveries that the transaction would have acknowledged.
    pub deliveries: Vec<Delivery>,
}

impl primer_diagnostic::Hint for NotCommitted {
    fn hint(&self) -> Option<String> {
        self.why.hint()
    }
}

impl Transaction {
    pub(crate) fn new(node: Node) -> Self {
        Self {
            node,
            joint: JointCommit::default(),
            acked: Vec::new(),
            pushed: Vec::new(),
            published: Vec::new(),
            ended: 0,
            entries: Vec::new(),
        }
    }

    /// Declares that the consumed messages are [unpromised](Delivery::is_unpromised), so their results may also be lost
    /// in a crash. With [`commit_lazily`](Self::commit_lazily), results that leave promptly through an outbox then need
    /// no disk write, and the messages are not redelivered if the commit fails. Call this before adding anything.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    pub const fn relax_atomicity(&mut self) {
        self.joint.is_from_qos_0 = true;
    }

    /// Pushes a message onto a queue. Consumers receive it after the transaction commits.
    ///
    /// # Errors
    /// Returns an error if the message is invalid or if the queue rejects it.
    pub fn push(&mut self, queue: &str, message: impl Into<Message>) -> Result<(), PublishError> {
        self.produce(&[IngressOutput { queue: Some(queue.to_owned()), message: message.into() }])
    }

    /// Publishes a message to its topic when the transaction commits.
    ///
    /// # Errors
    /// Returns an error if the message is invalid or if a queue bound to the topic rejects it.
    pub fn publish(&mut self, message: Message) -> Result<(), PublishError> {
        self.produce(&[IngressOutput { queue: None, message }])
    }

    /// Pushes and publishes all of the messages, or none of them if a queue rejects one. Rejections by the frontend's
    /// subscribers are only counted.
    ///
    /// # Errors
    /// Fails if a message is invalid or a queue rejects it. All of this call's messages are then removed from their
    /// queues.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    pub fn produce(&mut self, products: &[IngressOutput]) -> Result<(), PublishError> {
        self.take(products, None, false)
    }

    /// Acknowledges a message and pushes the messages produced from it. If `dead_letter_reason` is set, the message is
    /// also dead-lettered, as with [`dead_letter`](Self::dead_letter).
    ///
    /// # Errors
    /// Fails if a queue rejects a message. All of this call's messages are then removed from their queues, and the
    /// delivery is handed back.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    #[expect(clippy::result_large_err, reason = "the error returns the delivery to the caller")]
    pub fn finish(
        &mut self,
        delivery: Delivery,
        products: &[IngressOutput],
        dead_letter_reason: Option<&str>,
    ) -> Result<(), (Delivery, PublishError)> {
        match self.take(products, dead_letter_reason.map(|why| (&delivery, why)), delivery.is_tapped_by_rule()) {
            Ok(()) => {
                self.ack(delivery);
                Ok(())
            }
            Err(error) => Err((delivery, error)),
        }
    }

    fn take(
        &mut self,
        products: &[IngressOutput],
        dead: Option<(&Delivery, &str)>,
        is_tapped: bool,
    ) -> Result<(), PublishError> {
        let mut step = TransactionStep::default();
        step.joint.is_from_qos_0 = self.joint.is_from_qos_0;
        let mut published = Vec::new();
        let mut taken =
            products.iter().try_for_each(|product| step.push(&self.node, product, is_tapped, &mut published));
        if let Some((delivery, why)) = dead {
            taken = taken.and_then(|()| step.dead_letter(&self.node, delivery, why));
        }
        if let Err(error) = taken {
            step.take_back(&self.node);
            return Err(error);
        }
        // Nothing can be rejected past this point.
        self.published.append(&mut published);
        self.add_step(step);
        Ok(())
    }

    fn add_step(&mut self, step: TransactionStep) {
        self.joint.append(step.joint);
        self.pushed.extend(step.pushed);
        self.ended += step.ended;
    }

    /// Acknowledges a message when the transaction commits. Until then, it remains leased to its consumer.
    pub fn ack(&mut self, delivery: Delivery) {
        self.acked.push(delivery);
    }

    /// Moves a message to its dead-letter queue when the transaction commits, recording `why` as the reason. A message
    /// that is already a dead letter is deleted.
    ///
    /// # Errors
    /// Returns the delivery along with an error if the dead-letter queue rejects the message.
    #[expect(clippy::result_large_err, reason = "the error returns the delivery to the caller")]
    pub fn dead_letter(&mut self, delivery: Delivery, why: &str) -> Result<(), (Delivery, PublishError)> {
        self.finish(delivery, &[], Some(why))
    }

    /// Writes a table entry, or deletes it if `value` is `None`.
    ///
    /// # Errors
    /// Returns an error if the key or the value is too long, or if the table is full.
    pub fn set(&mut self, table: &Table, key: &str, value: Option<Vec<u8>>) -> Result<(), TableError> {
        table.check(key, value.as_deref())?;
        if let Some(change) = table.moves(key, value.as_deref()) {
            self.joint.draft.when_durable(change);
        }
        self.entries.push((table.clone(), key.to_owned(), value));
        Ok(())
    }

    /// Returns the frontend changes that are included in the commit.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    pub const fn joint(&mut self) -> &mut JointCommit {
        &mut self.joint
    }

    /// Returns `true` if the transaction is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.acked.is_empty()
            && self.pushed.is_empty()
            && self.published.is_empty()
            && self.entries.is_empty()
            && self.joint.records.is_empty()
            && self.joint.duplicates.is_empty()
            && self.joint.draft.is_empty()
    }

    /// Commits the transaction and waits until it is durable.
    ///
    /// If another open transaction pushed one of the same message IDs first, this waits until that transaction commits
    /// or is dropped. A task that holds both must therefore finish the other one first, or commit them concurrently.
    ///
    /// # Errors
    /// Returns an error if the store cannot write the changes, or if a log or a queue rejects a message.
    ///
    /// # Cancel safety
    /// This method is not cancel safe. If the future is dropped, the changes may still be committed even though the
    /// acknowledged messages are redelivered.
    pub async fn commit(self) -> Result<(), NotCommitted> {
        self.commit_with(Store::submit).await
    }

    /// Like [`commit`](Self::commit), but avoids syncing the disk where possible. A power failure may roll back the
    /// entire transaction, in which case the acknowledged messages are redelivered. Acknowledging a message that has
    /// not been written yet requires no disk write.
    ///
    /// # Errors
    /// Returns an error if the store cannot write the changes, or if a log or a queue rejects a message.
    ///
    /// # Cancel safety
    /// This method is not cancel safe. If the future is dropped, the changes may still be committed even though the
    /// acknowledged messages are redelivered.
    pub async fn commit_lazily(mut self) -> Result<(), NotCommitted> {
        let has_outputs = !self.pushed.is_empty()
            || !self.published.is_empty()
            || !self.joint.records.is_empty()
            || !self.joint.duplicates.is_empty();
        let has_changes = !self.entries.is_empty() || !self.joint.draft.is_empty();
        // A log may temporarily reject its records, in which case the source messages must be redelivered.
        let may_lose_outputs = self.joint.is_from_qos_0 && self.joint.records.is_empty();
        if may_lose_outputs || !has_outputs && !has_changes {
            Delivery::ack_all(std::mem::take(&mut self.acked));
        }
        // In a cluster, the other nodes learn that the sources are settled, and would not redeliver them.
        let unsynced_qos_max = u8::from(!self.node.parts.queues.replicator.is_on());
        let must_sync = has_outputs && self.acked.iter().any(|source| source.sent().qos > unsynced_qos_max);
        self.commit_with(if must_sync { Store::submit } else { Store::write }).await
    }

    /// Runs the steps that can still roll back the transaction.
    async fn prepare(&mut self) -> Result<(), Refused> {
        await_sources(&self.node, &self.acked).await?;
        append(std::mem::take(&mut self.joint.records)).await?;
        // A duplicate that is pushed again may find that a third transaction got there first.
        while !self.joint.duplicates.is_empty() {
            for duplicate in std::mem::take(&mut self.joint.duplicates) {
                self.resolve(duplicate).await?;
            }
        }
        Ok(())
    }

    /// Waits for the decision on a duplicate's original, and pushes the duplicate if the original was rolled back.
    async fn resolve(&mut self, duplicate: PendingDuplicate) -> Result<(), Refused> {
        let PendingDuplicate { shared_queue, message, options, original } = duplicate;
        if !original.initialized() {
            // Decide before waiting, so that two transactions never wait for each other.
            decide(&self.pushed, true);
        }
        if !*original.wait().await {
            let mut step = TransactionStep::default();
            step.push_one(&self.node, &shared_queue, &message, &options)?;
            self.add_step(step);
        }
        Ok(())
    }

    async fn commit_with(mut self, submit: fn(&Store, Draft) -> CommitId) -> Result<(), NotCommitted> {
        let node = self.node.clone();
        let writes = std::mem::take(&mut self.entries);
        // Stamp the entries before waiting for the disk. If it stalls, another node takes over, and these values must
        // not overwrite the ones that it writes in the meantime.
        let entries = stamp_last_writes(&writes);
        if let Err(why) = self.prepare().await {
            // Dropping the transaction removes the pushed messages.
            return Err(NotCommitted { why, deliveries: release_withdrawn(std::mem::take(&mut self.acked)) });
        }
        for (queue, position) in self.acked.iter().filter_map(Delivery::in_store) {
            self.joint.draft.when_durable(Move::Gone { queue, position: position.0, at: Location::Nowhere });
        }
        if let Err(why) = publish::show(&node, &std::mem::take(&mut self.published), Some(&mut self.joint)) {
            node.parts.services.drops.add(reason_of(why), 1);
        }
        let commit = match node.parts.services.storage() {
            Some(storage) if !self.joint.draft.is_empty() || self.joint.awaits_earlier => {
                let commit = submit(storage.store(), std::mem::take(&mut self.joint.draft));
                self.joint.submit_callbacks.drain(..).for_each(|callback| callback(commit));
                Some(commit)
            }
            _ => None,
        };
        let acked = std::mem::take(&mut self.acked);
        let pushed = std::mem::take(&mut self.pushed);
        release_holds(&node, &pushed);
        decide(&pushed, true);
        let mut elsewhere = std::mem::take(&mut self.joint.confirmations);
        if node.parts.queues.replicator.is_on() {
            elsewhere.extend(
                by_queue(&pushed).filter_map(|(queue, all)| queue.await_copies(&node.parts.queues, all.len() as u64)),
            );
        }
        if let (Some(commit), Some(storage)) = (commit, node.parts.services.storage())
            && !storage.store().ended(commit).await
        {
            remove_rejected_pushes(&node, &pushed);
            return Err(NotCommitted { why: storage.refusal(), deliveries: acked });
        }
        // Other nodes must receive the results before they learn that the sources are settled.
        for confirmation in elsewhere {
            // The results are durable on this node regardless of how the others respond.
            let _ = confirmation.wait().await;
        }
        if node.parts.queues.replicator.is_under_replicated() {
            acked.iter().for_each(Delivery::hide_completion);
        }
        for ((table, key, value), stamp) in entries {
            table.take_in(key, value.as_deref());
            table.share(key, value.as_deref(), stamp);
        }
        Delivery::ack_all(acked);
        node.parts.services.drops.add(Reason::RejectedByConsumer, self.ended);
        Ok(())
    }
}

/// Returns the last write to each entry, with its stamp if the table is shared with a cluster.
fn stamp_last_writes(writes: &[TableWrite]) -> Vec<(&TableWrite, Option<Stamp>)> {
    let last: BTreeMap<_, _> = writes.iter().map(|write @ (table, key, _)| ((table.name(), key), write)).collect();
    last.into_values().map(|write @ (table, key, _)| (write, table.next_stamp(key))).collect()
}

/// Releases the messages that the store failed to write, so that their queues drop them. A transaction that includes
/// such a message can never succeed. Acknowledging it would be wrong, because another node may have stored it.
fn release_withdrawn(mut deliveries: Vec<Delivery>) -> Vec<Delivery> {
    let is_withdrawn = |delivery: &mut Delivery| {
        delivery.in_store().and(delivery.envelope().ticket()).is_some_and(Ticket::is_withdrawn)
    };
    for delivery in deliveries.extract_if(.., is_withdrawn) {
        // The lease may have expired in the meantime.
        let _ = delivery.release();
    }
    deliveries
}

/// Waits until the consumed messages are written. Otherwise their results could become durable without them, and the
/// messages would be published again. Fails if the store could not write one of them.
async fn await_sources(node: &Node, deliveries: &[Delivery]) -> Result<(), Refused> {
    let Some(storage) = node.parts.services.storage() else { return Ok(()) };
    let is_unwritten =
        |delivery: &&Delivery| delivery.envelope().ticket().is_some_and(|ticket| ticket.written().is_none());
    deliveries.iter().filter(is_unwritten).for_each(Delivery::flush_deferred_write);
    // At-most-once messages are removed from the store before delivery.
    let leased = deliveries.iter().filter(|delivery| delivery.in_store().is_some());
    let pending = leased.filter_map(|delivery| delivery.envelope().ticket()).collect();
    // After a timeout, the publisher has panicked, and the message will never be stored.
    storage.await_written(pending).await.unwrap_or(Ok(()))
}

async fn append(records: Vec<PreparedRecord>) -> Result<(), Refused> {
    for appending in records.into_iter().map(|append| append()).collect::<Result<Vec<_>, _>>()? {
        appending.wait().await?;
    }
    Ok(())
}

impl Drop for Transaction {
    /// Rolls back the transaction if it was not committed.
    fn drop(&mut self) {
        if !self.pushed.is_empty() {
            let joint = std::mem::take(&mut self.joint);
            let pushed = std::mem::take(&mut self.pushed);
            TransactionStep { joint, pushed, ended: 0 }.take_back(&self.node);
        }
    }
}

/// The effects of one call to [`Transaction::produce`].
#[derive(Default)]
struct TransactionStep {
    joint: JointCommit,
    pushed: Vec<PushedMessage>,
    /// Number of deleted dead letters.
    ended: u64,
}

impl TransactionStep {
    fn push(
        &mut self,
        node: &Node,
        product: &IngressOutput,
        is_tapped: bool,
        published: &mut Vec<(Stored, Sent)>,
    ) -> Result<(), PublishError> {
        let queues = &node.parts.queues;
        let IngressOutput { queue, message } = product;
        let message = &*if queue.is_none() { publish::outgoing(node, message) } else { Cow::Borrowed(message) };
        let default_topic = queue.as_ref().map_or_else(String::new, |name| queue_topic(name));
        let built = message.build(queues.services.clock.now_ms(), &default_topic)?;
        let PublishDestinations { queues, records, is_shown } =
            publish::destinations(node, queue.as_deref(), message, &built)?;
        for queue in queues {
            let definition = queue.definition();
            let options = message.push_options(&built, &definition).tapped(is_tapped || is_shown);
            self.push_one(node, queue.shared_queue(), &built, &options).map_err(|why| refused(&built, why))?;
        }
        self.joint.records.extend(records);
        if is_shown {
            published.push((built, message.sent));
        }
        Ok(())
    }

    fn dead_letter(&mut self, node: &Node, delivery: &Delivery, why: &str) -> Result<(), PublishError> {
        let Some(dead) = delivery.dead_letters()? else {
            self.ended += 1;
            return Ok(());
        };
        let options = delivery.as_dead_letter(node.parts.services.clock.unix_ms());
        if let Some(letter) = &options.extra.dead {
            node.parts.queues.dead_letters.log.note(node.parts.services.clock.now_ms(), letter, Some(why));
        }
        let push = PushInDraft {
            message: &with_reason(delivery.message(), Some(why)),
            options: &options,
            time_unix_ms: Some(delivery.time_unix_ms()),
            is_own: true,
            is_held: true,
            deferral: None,
            skipped_groups: &[],
        };
        self.push_in_draft(node, &dead, push).map_err(|why| refused(delivery.message(), why))
    }

    fn push_one(
        &mut self,
        node: &Node,
        shared_queue: &Arc<SharedQueue>,
        message: &Stored,
        options: &PushOptions,
    ) -> Result<(), Refused> {
        let deferral = shared_queue.qos_0_deferral().filter(|_| self.joint.is_from_qos_0);
        let push = PushInDraft {
            message,
            options,
            time_unix_ms: None,
            is_own: false,
            is_held: true,
            deferral,
            skipped_groups: &[],
        };
        self.push_in_draft(node, shared_queue, push)
    }

    fn push_in_draft(
        &mut self,
        node: &Node,
        shared_queue: &Arc<SharedQueue>,
        push: PushInDraft<'_>,
    ) -> Result<(), Refused> {
        let queues = &node.parts.queues;
        let pushed = shared_queue.push_in_draft(queues, queues.services.clock.now_ms(), push, &mut self.joint.draft)?;
        if !pushed.is_duplicate {
            self.pushed.push(PushedMessage {
                shared_queue: Arc::clone(shared_queue),
                position: pushed.position,
                is_held: pushed.is_held,
                needs_decision: pushed.decision.is_some(),
            });
        } else if !self.joint.is_from_qos_0 {
            // The original may have been submitted without being durable yet.
            self.joint.awaits_earlier = true;
            self.joint.duplicates.extend(pushed.decision.map(|original| PendingDuplicate {
                shared_queue: Arc::clone(shared_queue),
                message: push.message.clone(),
                options: push.options.clone(),
                original,
            }));
        }
        Ok(())
    }

    /// Removes the pushed messages, except those that consumers have already received from in-memory queues.
    fn take_back(mut self, node: &Node) {
        self.joint.draft.withdraw();
        remove_rejected_pushes(node, &self.pushed);
        for PushedMessage { shared_queue, position, .. } in &self.pushed {
            shared_queue.with(&node.parts.queues, |state, _| {
                // Otherwise a retry would be skipped as a duplicate.
                if let Some(ItemOrStub::Item(item)) = state.machine.remove_one(*position) {
                    state.forget_dedupe_id(&item.0, *position);
                }
            });
        }
        release_holds(node, &self.pushed);
        decide(&self.pushed, false);
    }
}

fn refused(message: &Stored, why: Refused) -> PublishError {
    PublishError::Refused { topic: message.topic().to_owned(), why }
}

/// Notifies the transactions that pushed duplicates of these messages.
fn decide(pushed: &[PushedMessage], is_committed: bool) {
    for push in pushed.iter().filter(|push| push.needs_decision) {
        push.shared_queue.decide(push.position, is_committed);
    }
}

/// Removes the messages that the store rejected from their queues.
fn remove_rejected_pushes(node: &Node, pushed: &[PushedMessage]) {
    for (shared_queue, _) in by_queue(pushed) {
        shared_queue.with(&node.parts.queues, |state, _| state.machine.storage().remove_rejected());
    }
}

/// Lets the held queues resume delivery.
fn release_holds(node: &Node, pushed: &[PushedMessage]) {
    for (shared_queue, all) in by_queue(pushed) {
        let held: Vec<Position> = all.iter().filter(|push| push.is_held).map(|push| push.position).collect();
        if !held.is_empty() {
            shared_queue.release_holds(&node.parts.queues, &held);
        }
    }
}

/// Groups pushed messages by queue.
fn by_queue(pushed: &[PushedMessage]) -> impl Iterator<Item = (&Arc<SharedQueue>, Vec<&PushedMessage>)> {
    let mut queues: BTreeMap<QueueKey, (&Arc<SharedQueue>, Vec<&PushedMessage>)> = BTreeMap::new();
    for push in pushed {
        queues.entry(push.shared_queue.key).or_insert((&push.shared_queue, Vec::new())).1.push(push);
    }
    queues.into_values()
}
