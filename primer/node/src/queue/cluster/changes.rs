//! Calls of a queue into its [`Machine`], and the changes that the store and the consumers have to follow.

use std::{
    sync::{Arc, atomic::Ordering},
    task::Waker,
};

use primer_core::{
    commit::Refused,
    queue::{Event, GroupId, Role},
};
use primer_mesh::{
    queue::{
        Changes, Summary,
        replicated::{SummaryEntry, group_change::GroupChange},
        wire::Message,
    },
    session::{MessageId, new_writer},
};

use super::{
    replicated::{Machine, Replicated},
    replicator::DELETED,
};
use crate::{
    cluster::{Confirmation, Redundancy},
    definition::{Copies, Keeping},
    journal::Change,
    queue::queues::Queues,
    queue::{
        item::Shared,
        record,
        shared_queue::{QueueState, SharedQueue},
    },
};

impl SharedQueue {
    /// Gives the queue a replica if the node is in a cluster, and the queue is not local.
    pub(crate) fn replicate(&self, queues: &Queues, state: &mut QueueState, now_ms: u64) {
        if state.replicated.is_some() || !queues.replicator.is_on() || state.definition.local || state.is_ended {
            return;
        }
        let Some(view) = queues.services.queue_view() else { return };
        let found = state.found_replica.take().unwrap_or_default();
        let writer = new_writer(queues.services.clock.cluster_ms(), view.own, crate::system::random()) | 1;
        let (machine, stored) =
            Machine::new(Arc::clone(&self.name), writer, Arc::clone(&view), &mut state.machine, &found);
        let is_paused = state.machine.is_paused();
        state.replicated = Some(Box::new(Replicated::new(machine)));
        state.machine.set_role(now_ms, Role::Follower);
        let mut wakers = Vec::new();
        state.merge(queues, &stored, &mut wakers);
        self.merge_tombstone(queues, state, &mut wakers);
        wakers.into_iter().for_each(Waker::wake);
        if is_paused != stored.is_paused() {
            state.set_paused(queues, is_paused);
        }
        let groups: Vec<GroupId> = state.machine.groups().map(|(group, ..)| group).collect();
        groups.into_iter().for_each(|group| state.share_group(queues, group));
        let holders = state.holders(queues);
        if let Some(replicated) = &mut state.replicated {
            replicated.place(now_ms, view, holders);
        }
    }

    /// Removes the messages and groups that the last deletion of the queue has removed at another node.
    pub(crate) fn merge_tombstone(&self, queues: &Queues, state: &mut QueueState, wakers: &mut Vec<Waker>) {
        if let Some(Ok(tombstone)) = queues.tables.value(DELETED, &self.name).map(|bytes| Summary::decode(&*bytes)) {
            state.merge(queues, &tombstone, wakers);
        }
    }

    /// Sets the role of the queue before it dispatches, and lists the queue for the task.
    #[cold]
    pub(crate) fn prepare_dispatch(&self, queues: &Queues, state: &mut QueueState, now_ms: u64) {
        if state.definition.local {
            return state.end_replication(now_ms);
        }
        if self.is_known() || state.machine.groups().next().is_some() {
            self.replicate(queues, state, now_ms);
        }
        state.place(queues, now_ms);
        let Some(replicated) = &mut state.replicated else { return };
        replicated.arrange(now_ms, &mut state.machine, &mut state.inboxes);
        let is_awake = queues.services.cluster().is_some_and(|cluster| cluster.is_awake(now_ms));
        state.machine.set_role(now_ms, if is_awake { replicated.role(now_ms) } else { Role::Follower });
        if !std::mem::replace(&mut replicated.is_scheduled, true) {
            queues.replicator.add(|work| work.changed.push(self.key.0));
        }
    }

    /// Does the same as [`QueueState::await_copies`] without holding the lock.
    pub(crate) fn await_copies(self: &Arc<Self>, queues: &Arc<Queues>, messages: u64) -> Option<Arc<Confirmation>> {
        queues.replicator.is_on().then(|| self.with(queues, |state, _| state.await_copies(queues, messages)))?
    }
}

impl QueueState {
    pub(super) fn redundancy(&self, queues: &Queues) -> Redundancy {
        self.definition.redundancy(queues.replicator.redundancy.get().copied().unwrap_or_default())
    }

    /// Returns the number of nodes that should hold all messages.
    fn holders(&self, queues: &Queues) -> usize {
        if self.definition.copies == Some(Copies::All) { usize::MAX } else { self.redundancy(queues).copies.max(1) }
    }

    /// Returns the ID for a message of a local publisher; `None` without a replica.
    pub(crate) fn next_message_id(
        &mut self,
        queues: &Queues,
        now_ms: u64,
        may_refuse: bool,
    ) -> Result<Option<MessageId>, Refused> {
        self.place(queues, now_ms);
        let Some(replicated) = &self.replicated else { return Ok(None) };
        if may_refuse {
            replicated.next_message_id(self.redundancy(queues)).map(Some)
        } else {
            Ok(Some(replicated.replica.next_message_id()))
        }
    }

    /// Returns the confirmation that the messages so far have their copies; `None` without a replica. The last
    /// `messages` messages are counted if copies are missing.
    pub(crate) fn await_copies(&mut self, queues: &Queues, messages: u64) -> Option<Arc<Confirmation>> {
        let replicated = self.replicated.as_mut().filter(|_| queues.replicator.is_on())?;
        let copied = Confirmation::of(1);
        replicated.await_copies(queues.services.clock.now_ms(), Arc::clone(&copied), messages);
        replicated.replica.prune_waiters(|waiter| Arc::strong_count(&waiter.token) > 1);
        Some(copied)
    }

    /// Returns the confirmation that all reachable nodes know the groups and the done messages.
    pub(crate) fn await_summary(&mut self, queues: &Queues) -> Option<Arc<Confirmation>> {
        let replicated = self.replicated.as_mut().filter(|_| queues.replicator.is_on())?;
        let known = Confirmation::of(1);
        replicated.await_summary(queues.services.clock.now_ms(), Arc::clone(&known));
        Some(known)
    }

    /// Ends a moved message at all nodes.
    pub(crate) fn end_move(&mut self, queues: &Queues, position: u64) {
        if let Some(replicated) = &mut self.replicated {
            replicated.end_move(position, queues.replicator.is_under_replicated());
        }
    }

    /// Creates a group at all nodes, without the messages that the group does not get here.
    pub(crate) fn share_group(&mut self, queues: &Queues, group: GroupId) {
        if let Some(replicated) = &mut self.replicated {
            let encode = |options| record::GroupRecord::new(options, 0).to_bytes().into();
            replicated.add_group(queues.services.clock.cluster_ms(), &self.machine, group, encode);
        }
    }

    /// Passes the ends of messages to the replica.
    #[cold]
    pub(crate) fn share_events(&mut self, now_ms: u64, events: &[Event<Shared>]) {
        if let Some(replicated) = &mut self.replicated {
            replicated.handle_events(now_ms, &self.machine, events, self.definition.sync == Keeping::Batch);
        }
    }

    /// Adds a changed summary to the draft, if `is_urgent` or after a pause.
    #[cold]
    pub(crate) fn keep_summary(&mut self, now_ms: u64, is_urgent: bool) {
        let entry = self.replicated.as_mut().and_then(|one| one.take_entry(now_ms, is_urgent, self.kept.is_some()));
        let (Some(SummaryEntry { value, has_new_header }), Some(kept)) = (entry, &mut self.kept) else { return };
        // Messages that came and went without a write do not justify one now.
        let must_write = std::mem::take(&mut kept.has_stored_gone) || is_urgent || has_new_header;
        let queue = kept.id;
        let key = record::REPLICA.into();
        self.draft.change(if must_write {
            Change::Put { queue, key, value }
        } else {
            Change::PutLater { queue, key, value }
        });
    }

    /// Takes over the present view, and notes a cut.
    pub(super) fn place(&mut self, queues: &Queues, now_ms: u64) {
        let holders = self.holders(queues);
        if let Some((replicated, cluster)) = self.replicated.as_mut().zip(queues.services.cluster()) {
            replicated.follow(now_ms, &cluster.membership(), holders);
        }
    }

    /// Applies the result of a merge to the queue, its consumers and the store.
    pub(super) fn apply(&mut self, queues: &Queues, changes: &Changes, wakers: &mut Vec<Waker>) {
        let Some(replicated) = &mut self.replicated else { return };
        let read_options = |bytes: &[u8]| record::GroupRecord::read(bytes).unwrap_or_default().options();
        for change in replicated.apply(&mut self.machine, changes, read_options) {
            match change {
                GroupChange::Added { group, name, options } => self.keep_group(queues, group, &name, options, 0),
                GroupChange::Removed { group, is_deleted } => {
                    for (_, inbox) in self.inboxes.iter().filter(|((of, _), _)| *of == group) {
                        inbox.is_deleted.store(is_deleted, Ordering::Relaxed);
                    }
                    self.forget_group(group, wakers);
                }
                GroupChange::Pause => self.keep_paused(),
            }
        }
    }

    /// Makes the queue a lone queue again.
    fn end_replication(&mut self, now_ms: u64) {
        if let Some(mut replicated) = self.replicated.take() {
            replicated.detach_proxies(now_ms, &mut self.machine, &mut self.inboxes);
            self.machine.set_role(now_ms, Role::Leader);
        }
    }

    fn merge(&mut self, queues: &Queues, summary: &Summary, wakers: &mut Vec<Waker>) {
        if let Some(changes) = self.replicated.as_mut().map(|one| one.replica.merge(summary)) {
            self.apply(queues, &changes, wakers);
        }
    }
}
