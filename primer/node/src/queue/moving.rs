//! Moving messages between queues, in particular dead letters back to their original queues.
//!
//! A message is in exactly one of the two queues at any time, even after a crash, because its removal and its insertion
//! are written together. If the other queue refuses the message, it returns to the end of this queue. If the disk
//! fails, the next start finds the message in its old place.

use std::sync::Arc;

use primer_core::queue::{Left, Position, name};
use tokio::task::JoinHandle;

use super::{
    Browse, BrowseFrom, Queue, QueueError, Seen, at_leader::AtLeader, effects::PushInDraft, item::PushOptions,
};
use crate::{
    cluster::Confirmation,
    drops::reason_of,
    journal::{CommitId, Draft, Move, Whereabouts},
};

/// Result of [`Queue::move_to`].
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// let jobs = node.queue("jobs")?;
/// jobs.push("a").await?;
/// let moved = jobs.move_to(Some(&node.queue("later")?), 100).await?;
/// assert_eq!((moved.moved, moved.refused), (1, 0));
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Moved {
    /// Number of messages moved to the other queue.
    pub moved: usize,
    /// Number of messages that the other queue refused. Refused messages keep their place or return to the end of this
    /// queue.
    pub refused: usize,
    /// Number of messages that could not be read. They stay in this queue.
    pub unreadable: usize,
}

/// Message that has left its queue at this node, and that other nodes still keep there.
#[derive(Debug)]
struct PendingMove {
    position: Position,
    /// Commit of the move; `None` for a node in memory.
    commit: Option<CommitId>,
    /// Confirmation of the copies in the new queue.
    copied: Option<Arc<Confirmation>>,
}

impl Queue {
    /// Moves up to `messages_max` messages that no consumer holds, oldest first, to the queue `target`. With `None`,
    /// each dead letter returns to its original queue. Priority and key stay the same, and the count of deliveries
    /// starts again. In a cluster, the call ends when the moved messages have their copies in the other queue.
    ///
    /// The leader moves the messages, because only it knows which ones consumers hold. A move to a
    /// [local](crate::Definition::local) queue therefore fills the one at the leader.
    ///
    /// # Errors
    /// Fails in a cluster if the leader does not answer. It may have moved some of the messages, or all.
    ///
    /// # Cancel safety
    /// If the future is dropped, some of the messages may have been moved, or all. No message is lost.
    pub async fn move_to(&self, target: Option<&Self>, messages_max: usize) -> Result<Moved, QueueError> {
        match self.move_at_leader(target, messages_max).await {
            AtLeader::Answered(moved) => Ok(moved),
            AtLeader::Here => Ok(self.move_here(target, messages_max).await),
            AtLeader::Unanswered => Err(QueueError::OutOfReach(self.name().to_owned())),
        }
    }

    /// Moves messages that this node has.
    pub(super) async fn move_here(&self, target: Option<&Self>, messages_max: usize) -> Moved {
        let mut moved = Moved::default();
        let end = self.shared_queue.state.lock().machine.next_position();
        let mut from = Some(BrowseFrom::Oldest);
        let mut left = messages_max;
        let mut endings = Vec::new();
        while let Some(at) = from
            && left > 0
        {
            let page = self.browse_here(&Browse { from: at, messages_max: left.min(100), ..Browse::default() }).await;
            moved.unreadable += page.unreadable;
            from = page.next;
            let mut pending = Vec::new();
            for seen in &page.messages {
                if seen.envelope.position() >= end {
                    from = None; // this message returned or arrived during the move
                    break;
                }
                match self.move_one(target, seen, &mut pending) {
                    Some(true) => moved.moved += 1,
                    Some(false) => moved.refused += 1,
                    None => continue,
                }
                left -= 1;
            }
            endings.extend(self.end_at_other_nodes(pending));
            tokio::task::yield_now().await; // the queue may contain millions of messages
        }
        for ending in endings {
            // The task fails only if the runtime ends.
            let _ = ending.await;
        }
        moved
    }

    /// Moves one message. Returns `None` if a consumer holds the message, or if the message has no destination.
    fn move_one(&self, target: Option<&Self>, seen: &Seen, pending: &mut Vec<PendingMove>) -> Option<bool> {
        let queues = &self.node.parts.queues;
        let item = seen.envelope.item();
        let origin = || queues.registry.get_or_make(queues, &item.dead()?.queue).ok();
        let target = target.map_or_else(origin, |target| Some(target.shared_queue.clone()))?;
        if queues.services.journal().is_some_and(|journal| journal.admits().is_err()) {
            return Some(false); // neither queue accepts messages, so the message keeps its place
        }
        let mut draft = Draft::default();
        if !self.take_out(seen.envelope.position(), &mut draft) {
            return None;
        }
        let mut extra = item.extra();
        extra.id = None;
        extra.is_tapped = false;
        extra.due_unix_ms = None;
        if !target.name.starts_with(name::DEAD) {
            extra.dead = None;
        }
        let options = PushOptions { priority: item.priority, extra, ..PushOptions::default() };
        let now_ms = queues.services.clock.now_ms();
        let time = Some(item.time_unix_ms);
        let message = &item.message;
        let push = PushInDraft {
            message,
            options: &options,
            time_unix_ms: time,
            is_own: true,
            is_held: false,
            deferral: None,
        };
        let is_taken = target.push_in_draft(queues, now_ms, push, &mut draft);
        if is_taken.is_err() {
            let options = PushOptions { extra: item.extra(), ..options };
            let push = PushInDraft { options: &options, ..push };
            if let Err(why) = self.shared_queue.push_in_draft(queues, now_ms, push, &mut draft) {
                if queues.services.journal().is_none() {
                    queues.services.drops.add(reason_of(why), 1);
                }
                // The store keeps its record, so the next start finds the message in its old place.
                return Some(false);
            }
        }
        let copied = if is_taken.is_ok() { &target } else { &self.shared_queue }.await_copies(queues, 1);
        let position = seen.envelope.position();
        let commit = queues.services.journal().map(|journal| journal.store().submit(draft));
        if let Some(commit) = commit {
            queues.dead_letters.moved(commit, &self.shared_queue, position);
        }
        pending.push(PendingMove { position, commit, copied });
        Some(is_taken.is_ok())
    }

    /// Ends moved messages at the other nodes, once the moves are durable and copied. This is a task of its own,
    /// because the caller may give up. Returns `None` without a cluster.
    fn end_at_other_nodes(&self, pending: Vec<PendingMove>) -> Option<JoinHandle<()>> {
        let queues = self.node.parts.queues.handle();
        let queue = Arc::clone(&self.shared_queue);
        if !queues.replicator.is_on() || pending.is_empty() {
            return None;
        }
        Some(crate::system::spawn(async move {
            let mut safe = Vec::new();
            for PendingMove { position, commit, copied } in pending {
                if let Some((journal, commit)) = queues.services.journal().zip(commit)
                    && !journal.store().ended(commit).await
                {
                    continue;
                }
                if let Some(copied) = copied {
                    // With too few copies, the message is still durable here.
                    let _ = copied.wait().await;
                }
                safe.push(position);
            }
            queue.with(&queues, |state, now_ms| {
                safe.iter().for_each(|position| state.end_move(&queues, position.0));
                // Without the summary in the store, other nodes would send the messages back after a restart.
                state.keep_summary(now_ms, true);
            });
        }))
    }

    /// Removes a message from the machine. The store learns of the removal from the draft.
    fn take_out(&self, position: Position, draft: &mut Draft) -> bool {
        let mut state = self.shared_queue.state.lock();
        state
            .deferred
            .iter_mut()
            .for_each(|deferred| super::effects::write_deferred(&self.node.parts.queues, deferred.advance(0, true)));
        let left = state.machine.remove_one(position);
        // The move in the draft replaces the event about the removal.
        drop(state.machine.take_events());
        let Some(left) = left else { return false };
        state.replicated.iter_mut().for_each(|one| one.begin_move(position.0));
        if let Some(kept) = &state.kept {
            let queue = kept.id;
            let position = position.0;
            let at = match &left {
                Left::Item(item) => item.0.at.clone(),
                Left::Stub(_) => Whereabouts::Nowhere,
            };
            draft.when_durable(Move::Gone { queue, position, at });
            state.hold_floor(Position(position));
        }
        true
    }
}
