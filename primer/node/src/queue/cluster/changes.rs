//! Keeps a queue and its replica equal: events of the queue go to the replica, and merges go to the queue.

use std::{
    sync::{Arc, atomic::Ordering},
    task::Waker,
};

use primer_core::{
    commit::Refused,
    queue::{Event, Fate, GroupId, Left, Position, Role},
};
use primer_mesh::{
    queue::{
        Changes, Summary,
        wire::{FinishedId, Message},
    },
    replica::{Dot, new_actor},
};

use super::{
    replicated::{FoundReplica, Replicated, Waiter},
    replicator::DELETED,
};
use crate::{
    cluster::{Confirmation, Redundancy, Short},
    definition::{Copies, Keeping},
    inner::Inner,
    journal::Change,
    queue::{
        item::Shared,
        record,
        shared_queue::{QueueState, SharedQueue},
    },
};

/// Shortest pause between two writes of a summary, in milliseconds.
const STORE_PAUSE_MS: u64 = 100;
/// Bytes of a summary that lengthen the pause by one millisecond: a queue writes at most 16 KB of summaries a second.
const STORE_BYTES_PER_MS: u64 = 16;
/// Maximum size of a stored summary. A larger summary is stored without its done messages.
const STORED_BYTES_MAX: usize = 256 << 10;

impl SharedQueue {
    /// Gives the queue a replica if the node is in a cluster, and the queue is not local.
    pub(crate) fn replicate(&self, inner: &Inner, state: &mut QueueState, now_ms: u64) {
        if state.replicated.is_some() || !inner.replicator.is_on() || state.definition.local || state.is_ended {
            return;
        }
        let Some(view) = inner.queue_view() else { return };
        let found = state.found_replica.take().unwrap_or_default();
        let actor = new_actor(inner.clock.cluster_ms(), view.own, crate::system::random()) | 1;
        let (first_actor, stored) = found
            .entry
            .split_first_chunk()
            .map_or((actor - 1, &[][..]), |(first, rest)| (u64::from_le_bytes(*first), rest));
        let mut replicated = Box::new(Replicated::new(Arc::clone(&self.name), actor, first_actor, Arc::clone(&view)));
        state.number_messages(&mut replicated, &found);
        let stored = Summary::decode(stored).unwrap_or_default();
        let is_paused = state.machine.is_paused();
        state.replicated = Some(replicated);
        state.machine.set_role(now_ms, Role::Follower);
        let mut wakers = Vec::new();
        state.merge(inner, &stored, &mut wakers);
        self.merge_tombstone(inner, state, &mut wakers);
        wakers.into_iter().for_each(Waker::wake);
        if is_paused != stored.is_paused() {
            state.set_paused(inner, is_paused);
        }
        let groups: Vec<GroupId> = state.machine.groups().map(|(group, ..)| group).collect();
        groups.into_iter().for_each(|group| state.share_group(inner, group));
        let holders = state.holders(inner);
        if let Some(replicated) = &mut state.replicated {
            replicated.place(now_ms, view, holders);
        }
    }

    /// Removes the messages and groups that the last deletion of the queue has removed at another node.
    pub(crate) fn merge_tombstone(&self, inner: &Inner, state: &mut QueueState, wakers: &mut Vec<Waker>) {
        if let Some(Ok(tombstone)) = inner.tables.value(DELETED, &self.name).map(|bytes| Summary::decode(&*bytes)) {
            state.merge(inner, &tombstone, wakers);
        }
    }

    /// Sets the role of the queue before it deals, and lists the queue for the task.
    #[cold]
    pub(crate) fn begin_cluster_turn(&self, inner: &Inner, state: &mut QueueState, now_ms: u64) {
        if state.definition.local {
            return state.end_replication(now_ms);
        }
        if self.is_known() || state.machine.groups().next().is_some() {
            self.replicate(inner, state, now_ms);
        }
        state.place(inner, now_ms);
        state.arrange_consumers(now_ms);
        let Some(replicated) = &mut state.replicated else { return };
        let is_awake = inner.cluster().is_some_and(|cluster| cluster.is_awake(now_ms));
        state.machine.set_role(
            now_ms,
            if is_awake { replicated.replica.role(now_ms, replicated.view.own) } else { Role::Follower },
        );
        if !std::mem::replace(&mut replicated.is_scheduled, true) {
            inner.replicator.add(|work| work.changed.push(self.key.0));
        }
    }

    /// Does the same as [`QueueState::await_copies`] without holding the lock.
    pub(crate) fn await_copies(self: &Arc<Self>, inner: &Arc<Inner>, messages: u64) -> Option<Arc<Confirmation>> {
        inner.replicator.is_on().then(|| self.with(inner, |state, _| state.await_copies(inner, messages)))?
    }
}

impl QueueState {
    pub(super) fn redundancy(&self, inner: &Inner) -> Redundancy {
        self.definition.redundancy(inner.replicator.redundancy.get().copied().unwrap_or_default())
    }

    /// Returns the number of nodes that should hold all messages.
    fn holders(&self, inner: &Inner) -> usize {
        if self.definition.copies == Some(Copies::All) { usize::MAX } else { self.redundancy(inner).copies }
    }

    /// Returns the dot for a message of a local publisher; `None` without a replica.
    pub(crate) fn next_dot(&mut self, inner: &Inner, now_ms: u64, may_refuse: bool) -> Result<Option<Dot>, Refused> {
        self.place(inner, now_ms);
        let Some(replicated) = &self.replicated else { return Ok(None) };
        let Redundancy { copies, short, .. } = self.redundancy(inner);
        if may_refuse && short == Short::Reject && replicated.view.nodes.len() < copies {
            return Err(Refused::TooFewCopies);
        }
        Ok(Some(replicated.replica.next_dot()))
    }

    /// Returns the confirmation that the messages so far have their copies; `None` without a replica. The last
    /// `messages` messages are counted if copies are missing.
    pub(crate) fn await_copies(&mut self, inner: &Inner, messages: u64) -> Option<Arc<Confirmation>> {
        let replicated = self.replicated.as_mut().filter(|_| inner.replicator.is_on())?;
        let waiter = Waiter::new(inner.clock.now_ms(), messages);
        let copied = Arc::clone(&waiter.confirmation);
        replicated.replica.await_copies(waiter);
        replicated.replica.prune_waiters(|waiter| Arc::strong_count(&waiter.confirmation) > 1);
        Some(copied)
    }

    /// Returns the confirmation that all reachable nodes know the groups and the done messages.
    pub(crate) fn await_summary(&mut self, inner: &Inner) -> Option<Arc<Confirmation>> {
        let replicated = self.replicated.as_mut().filter(|_| inner.replicator.is_on())?;
        let waiter = Waiter::new(inner.clock.now_ms(), 0);
        let known = Arc::clone(&waiter.confirmation);
        replicated.replica.await_summary(waiter);
        Some(known)
    }

    /// Creates a group at all nodes, without the messages that the group does not get here.
    pub(crate) fn share_group(&mut self, inner: &Inner, group: GroupId) {
        let known = self.machine.groups().find(|(one, ..)| *one == group);
        let (Some(Replicated { replica, .. }), Some((_, name, options))) = (self.replicated.as_deref_mut(), known)
        else {
            return;
        };
        replica.add_group(inner.clock.cluster_ms(), name, record::options(options, 0).into());
        let skipped: Vec<_> =
            replica.messages().filter(|(at, _)| !self.machine.is_pending(group, Position(*at))).collect();
        skipped.into_iter().for_each(|(_, dot)| replica.finish(dot, Some(name)));
    }

    /// Passes the ends of messages to the replica.
    #[cold]
    pub(crate) fn share_events(&mut self, now_ms: u64, events: &[Event<Shared>]) {
        let Some(replicated) = &mut self.replicated else { return };
        for event in events {
            match event {
                Event::Deliver { .. } | Event::Done { fate: Fate::Removed, .. } => {}
                Event::Done { group, position, fate, .. } => {
                    let Some((dot, name)) = replicated.replica.dot_at(position.0).zip(self.machine.name_of(*group))
                    else {
                        continue;
                    };
                    match fate {
                        Fate::Dead(_) => drop(replicated.moving.insert((position.0, Some(name.to_owned())), dot)),
                        _ => replicated.replica.finish(dot, Some(name)),
                    }
                }
                Event::Gone { position, fate: Fate::Dead(_), .. } => replicated.begin_move(position.0),
                Event::Gone { position, fate, left, .. } => {
                    let id = if let Left::Item(item) = left { item.0.unique_id() } else { None };
                    let id = id.as_deref();
                    let is_own = replicated
                        .replica
                        .dot_at(position.0)
                        .is_some_and(|dot| dot.actor == replicated.replica.next_dot().actor);
                    // Other nodes remember an identifier, and would take the publisher's next attempt for a duplicate.
                    let is_refused = replicated.withheld.remove(&position.0)
                        || is_own && id.is_none() && self.definition.sync == Keeping::Group;
                    match fate {
                        Fate::Lost => replicated.lose(now_ms, position.0),
                        Fate::Void if !is_refused => replicated.lose(now_ms, position.0),
                        Fate::Evicted if replicated.replica.summary().home.holder() != Some(replicated.view.own) => {
                            replicated.lose(now_ms, position.0);
                        }
                        // The local clock may have jumped while the node was off.
                        Fate::Expired if self.machine.role() == Role::Follower => {
                            replicated.duplicates.remove(&position.0);
                            replicated
                                .replica
                                .remove(position.0)
                                .into_iter()
                                .for_each(|dot| replicated.replica.unsee(dot));
                        }
                        _ => replicated.finish(
                            position.0,
                            id.filter(|_| *fate == Fate::Acked),
                            self.machine.window_left_ms(now_ms, id, *position),
                        ),
                    }
                }
            }
        }
    }

    /// Adds a changed summary to the draft, if `is_urgent` or after a pause.
    #[cold]
    pub(crate) fn keep_summary(&mut self, now_ms: u64, is_urgent: bool) {
        let Some(replicated) = self.replicated.as_mut().filter(|one| is_urgent || now_ms >= one.store_at_ms) else {
            return;
        };
        let Some(summary) = replicated.replica.take_unstored() else { return };
        let mut bytes = summary.encode_to_vec();
        replicated.store_at_ms = now_ms + STORE_PAUSE_MS + bytes.len() as u64 / STORE_BYTES_PER_MS;
        let header = summary.header().encode_to_vec();
        if bytes.len() > STORED_BYTES_MAX {
            bytes.clone_from(&header);
        }
        let Some(kept) = &mut self.kept else { return };
        // Messages that came and went without a write do not justify one now.
        let must_write = std::mem::take(&mut kept.has_stored_gone) || is_urgent || header != replicated.stored_header;
        replicated.stored_header = header;
        let queue = kept.id;
        let key = record::REPLICA.into();
        let value = [&replicated.first_actor.to_le_bytes()[..], &bytes].concat().into();
        self.draft.change(if must_write {
            Change::Put { queue, key, value }
        } else {
            Change::PutLater { queue, key, value }
        });
    }

    /// Takes over the present view, and notes a cut.
    pub(super) fn place(&mut self, inner: &Inner, now_ms: u64) {
        let holders = self.holders(inner);
        let Some((replicated, cluster)) = self.replicated.as_mut().zip(inner.cluster()) else { return };
        let membership = cluster.membership();
        if !Arc::ptr_eq(membership.queues(), &replicated.view) || holders != replicated.holders {
            replicated.place(now_ms, Arc::clone(membership.queues()), holders);
        }
        replicated.replica.note_cut(now_ms, membership.absent_dealers());
    }

    /// Returns true while consumers hold messages that the local node has dealt, or messages move to another queue.
    pub(super) fn has_leases(&self) -> bool {
        self.replicated.as_ref().is_some_and(|replicated| !replicated.moving.is_empty())
            || self.machine.groups().any(|(group, ..)| self.machine.group_figures(group).leased > 0)
    }

    /// Drops the copies of other nodes' messages, once the local node is no holder and the holders have stored them.
    pub(super) fn drop_surplus(&mut self, now_ms: u64) {
        let has_leases = self.has_leases();
        let Some(replicated) = &mut self.replicated else { return };
        let surplus = replicated.replica.take_surplus(now_ms, has_leases);
        if !surplus.is_empty() {
            tracing::debug!(
                queue = &*replicated.name,
                messages = surplus.len(),
                "Dropped copies that other nodes hold"
            );
            // The duplicates of these messages must not end with them.
            replicated.duplicates.retain(|original, _| surplus.binary_search(original).is_err());
            self.machine.give_away(&surplus);
        }
    }

    /// Applies the result of a merge to the queue.
    pub(super) fn apply(&mut self, inner: &Inner, changes: &Changes, wakers: &mut Vec<Waker>) {
        // Without its replica, the queue does not take the changes for its own.
        let Some(mut replicated) = self.replicated.take() else { return };
        let summary = replicated.replica.summary();
        changes.gone.iter().for_each(|position| self.machine.settle(None, Position(*position)));
        let mut has_changed = self.add_missing_groups(inner, summary);
        for name in &changes.removed {
            let Some(group) = self.machine.group_named(name) else { continue };
            if changes.is_deleted {
                self.inboxes
                    .iter()
                    .filter(|((of, _), _)| *of == group)
                    .for_each(|(_, inbox)| inbox.is_deleted.store(true, Ordering::Relaxed));
            }
            self.machine.abandon_group(group);
            self.remove_group(group, wakers);
            self.add_missing_groups(inner, summary);
            has_changed = true;
        }
        if has_changed {
            self.machine.drop_finished();
        }
        for (name, positions) in &changes.finished {
            let Some(group) = self.machine.group_named(name) else { continue };
            positions.iter().for_each(|position| self.machine.settle(Some(group), Position(*position)));
        }
        if summary.is_paused() != self.machine.is_paused() {
            self.set_paused(inner, summary.is_paused());
        }
        if has_changed {
            replicated.change_consumers();
        }
        self.replicated = Some(replicated);
    }

    /// Makes the queue a lone queue again.
    pub(super) fn end_replication(&mut self, now_ms: u64) {
        let Some(replicated) = &mut self.replicated else { return };
        replicated.peers.values_mut().for_each(|peer| peer.consumers.clear());
        replicated.arranged = None;
        self.arrange_consumers(now_ms);
        self.replicated = None;
        self.machine.set_role(now_ms, Role::Home);
    }

    fn merge(&mut self, inner: &Inner, summary: &Summary, wakers: &mut Vec<Waker>) {
        if let Some(changes) = self.replicated.as_mut().map(|one| one.replica.merge(summary)) {
            self.apply(inner, &changes, wakers);
        }
    }

    fn add_missing_groups(&mut self, inner: &Inner, summary: &Summary) -> bool {
        let mut has_added = false;
        for (name, known) in summary.present() {
            let (options, _) = record::read_options(&known.options).unwrap_or_default();
            let Some((group, is_new)) = self.machine.add_group(name, options, false) else { continue };
            self.machine.set_mode(group, options.mode);
            if is_new {
                self.keep_group(inner, group, name, options, 0);
                has_added = true;
            }
        }
        has_added
    }

    /// Tells a new replica about the messages of the queue.
    fn number_messages(&mut self, replicated: &mut Replicated, found: &FoundReplica) {
        for position in self.machine.all_positions() {
            let dot = found
                .dots
                .get(&position)
                .copied()
                .unwrap_or(Dot { actor: replicated.first_actor, number: position + 1 });
            match replicated.replica.has_seen(dot) {
                true => self.machine.settle(None, Position(position)), // a failed commit has left a record behind
                false => replicated.replica.insert(position, dot),
            }
        }
        for dot in &found.finished {
            if !replicated.replica.has_seen(*dot) {
                replicated.replica.finish(*dot, None);
            }
        }
    }
}

impl Replicated {
    fn finish(&mut self, position: u64, id: Option<&[u8]>, window_ms: u64) {
        self.end_duplicates(position);
        let Some(dot) = self.replica.remove(position) else { return };
        self.replica.finish(dot, None);
        for node in self.view.others().filter(|_| window_ms > 0) {
            self.peers
                .entry(node)
                .or_default()
                .finished_ids
                .extend(id.map(|id| FinishedId { id: id.into(), window_ms }));
        }
    }

    fn lose(&mut self, now_ms: u64, position: u64) {
        self.has_lost = true;
        self.duplicates.remove(&position);
        self.replica.remove(position).into_iter().for_each(|dot| self.replica.lose(now_ms, dot));
    }
}
