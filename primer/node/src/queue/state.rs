//! The lock-protected state of one queue: the state machine, the consumers' inboxes, the store draft and the replica.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    task::Waker,
    time::SystemTime,
};

use primer_core::{
    commit::Refused,
    limits::GROUPS_MAX,
    message::Message,
    publishers::Limit,
    queue::{
        Attempts, ConsumerId, Credit, DeliveryRef, GroupId, GroupOptions, GroupStats, IdleGroup, ItemOrStub, Overflow,
        Position, Queue, QueueEvent, ReplicaRole, StaleLease, Verdict,
    },
    shares::{TenantId, has_exceeded_share},
    time::SteadyTime,
};
use primer_mesh::{
    id::NodeId,
    message_id::MessageId,
    queue::{
        MergeChanges, ReplicaSummary,
        replicated::{RecoveredReplica, ReplicationOutcome, SummaryEntry, group_change::GroupChange, stats::count},
        wire::{self, QueuePart, QueueStats},
    },
};

use super::{
    dead_letter::{self, MoveFinished, PendingDeadLetter},
    deferred::DeferredWrites,
    effects::{CommitDecision, HeldDeliveries},
    inbox::{ConsumerInbox, ConsumerResponse, Parcel, RemoteDispatcher},
    queues::Queues,
    record,
    replication::{
        copies,
        replicated::{HeldParts, QueueReplication, UnsyncedCommits},
    },
    shared_queue::{Offer, QueueKey, location},
};
use crate::{
    budget::{Budget, Charge, MessageCharge},
    clock::{millis, time_of},
    cluster::{Confirmation, CopySync, Redundancy},
    definition::{Copies, Definition, Durability},
    drops::Reason,
    message::item::{Item, SharedItem},
    store::{self, Bitmap, CommitId, Draft, LatencyProbe, Location, QueueId, StoreChange},
};

/// An owner whose queues use less than the memory limit divided by this may still push after stored messages as a whole
/// have used up their share.
const SMALL_PART: usize = 32;

/// A stored queue whose spans and delays need more than the memory limit divided by this competes with retained
/// messages.
const INDEX_MEMORY_PART: usize = 8;

/// A queue's deduplication IDs are capped at the memory limit divided by this.
const DEDUPE_MEMORY_PART: usize = 8;

/// A group's busy keys are capped at the memory limit divided by this.
pub(super) const KEYS_MEMORY_PART: usize = 4;

/// A key is reported as blocked once this many messages are waiting behind a failing one.
const BLOCKED_MESSAGES_MIN: usize = 1_000;

/// Once a group has this many retries, further failure counts are not stored, because each one uses memory and space in
/// every snapshot. After a restart, the affected messages get more attempts than `max_deliveries`.
const STORED_RETRIES_MAX: usize = 10_000;

/// How long a group must have no consumers before the store records it as idle, in milliseconds. Most consumers return
/// sooner.
const NOTED_MS: u64 = 600_000;

/// The queue's bookkeeping in the store.
#[derive(Debug)]
pub(crate) struct StoredQueue {
    pub(crate) id: QueueId,
    pub(crate) groups: BTreeMap<GroupId, QueueId>,
    /// Groups that the store has recorded as idle.
    pub(crate) noted: BTreeSet<GroupId>,
    /// Messages below this position were restored when the process started.
    pub(crate) restored_below: u64,
    /// Messages below this position may have a delivery count in the store.
    pub(crate) attempted_below: u64,
    /// Pending move counts by position, for messages that have left the state machine but not the store, because their
    /// arrival in another queue is not durable yet. The floor must not rise above these positions, since the store
    /// forgets all messages below it.
    pub(crate) pending_moves: BTreeMap<u64, u32>,
    pub(crate) latency_probe: LatencyProbe,
    /// True if a group has settled a written message since the summary was last stored.
    pub(crate) has_stored_gone: bool,
}

impl StoredQueue {
    pub(crate) fn new(id: QueueId, restored_below: u64) -> Self {
        Self {
            id,
            groups: BTreeMap::new(),
            noted: BTreeSet::new(),
            restored_below,
            attempted_below: restored_below,
            pending_moves: BTreeMap::new(),
            latency_probe: LatencyProbe::default(),
            has_stored_gone: false,
        }
    }
}

#[derive(Debug)]
pub(crate) struct QueueState {
    pub(crate) machine: Queue<SharedItem>,
    pub(crate) definition: Arc<Definition>,
    /// True if the definition was set explicitly for this queue, rather than taken from a pattern.
    pub(crate) is_own: bool,
    pub(crate) kept: Option<Box<StoredQueue>>,
    pub(crate) inboxes: BTreeMap<(GroupId, ConsumerId), Arc<ConsumerInbox>>,
    /// The user who created each group, for groups created on this node since it started.
    pub(crate) group_creators: BTreeMap<GroupId, TenantId>,
    /// Event buffer, which is empty between calls to `drive`.
    pub(crate) events: Vec<QueueEvent<SharedItem>>,
    /// Messages dead-lettered during the current call to `drive`.
    pub(crate) dead_letters: Vec<PendingDeadLetter>,
    /// Free-form reason for the message that a consumer is rejecting in the current call to `drive`.
    pub(crate) reject_reason: Option<Box<str>>,
    /// Changes to be written to the store.
    pub(crate) draft: Draft,
    pub(crate) charge: MessageCharge,
    /// Bytes freed by trimming under memory or disk pressure that new messages have not used up yet.
    pub(crate) trimmed_bytes: u64,
    /// When the queue last dropped a message because it ran out of space.
    pub(crate) trimmed_at_ms: Option<u64>,
    /// The last message that was retried while many others were waiting for its key, and its group.
    pub(crate) blocker: Option<(GroupId, SharedItem)>,
    /// The deadline for which the node's timer is armed for this queue.
    pub(crate) armed_ms: u64,
    pub(crate) is_loading: bool,
    pub(crate) is_ended: bool,
    /// When the queue became unused, if it is eligible to be forgotten.
    pub(crate) idle_since_ms: Option<u64>,
    /// Budget of the tenant that created the queue, charged in addition to the node's.
    pub(crate) begun_by: Option<(Arc<Budget>, Charge)>,
    /// At-most-once messages held back until their delivery is durable.
    pub(crate) holding: HeldDeliveries,
    /// Messages with an ID that open transactions have pushed.
    pub(crate) uncommitted: BTreeMap<Position, CommitDecision>,
    /// Messages whose writes are deferred. `None` unless a frontend has deferred a write.
    pub(crate) deferred: Option<Box<DeferredWrites>>,
    pub(crate) replicated: Option<Box<QueueReplication>>,
    /// The replica left by the previous process, kept until the node has joined its cluster.
    pub(crate) found_replica: Option<Box<RecoveredReplica>>,
}

impl QueueState {
    /// Checks that the queue and the node can accept a message; see [`Offer::is_own`]. A queue that is allowed to trim
    /// does so before memory runs out.
    pub(crate) fn make_room(&mut self, queues: &Queues, offer: &Offer<'_>, overflow: Overflow) -> Result<(), Refused> {
        let is_own = offer.is_own;
        if self.is_ended {
            return Err(Refused::Deleted);
        }
        if queues.services.is_stopping() && !is_own {
            return Err(Refused::Stopping);
        }
        // A follower that is low on memory rejects the copy instead, which doesn't block any device. Dead letters are
        // kept for an operator to review.
        let is_copy_at_follower = offer.copy_of.is_some() && self.machine.inspect().role() == ReplicaRole::Follower;
        let may_trim = overflow == Overflow::DropOldest && !is_copy_at_follower && offer.options.extra.dead.is_none();
        if may_trim && offer.copy_of.is_some() {
            self.machine.replication().trim_excess(overflow, queues.services.clock.now_ms());
        }
        // A stored backlog uses too little memory for trimming to help.
        if may_trim && self.kept.is_none() && self.is_causing_memory_pressure(&queues.services.budget) {
            self.trim_for_message(&queues.services.budget, offer.message.len());
            if queues.services.budget.free() > offer.message.len() {
                return Ok(());
            }
        }
        let tenant = TenantId::for_user(offer.options.extra.user.as_deref());
        let stays_in_memory = offer.options.delay_ms > 0 || offer.options.extra.id.is_some();
        let checked =
            if is_own { Ok(()) } else { self.check_memory(queues, tenant, offer.message.len(), stays_in_memory) };
        if checked.is_err() && self.kept.is_some() {
            self.machine.memory_mut().page_out(); // the store may have written a burst, whose memory the next message needs
            if queues.services.budget.free() < queues.services.budget.limit() / SMALL_PART {
                self.machine.memory_mut().clear_publishers();
            }
        }
        checked
    }

    pub(crate) fn overflow_for(&self, offer: &Offer<'_>, is_dead: bool) -> Overflow {
        // A copy doesn't record whether it arrived through a binding.
        let may_be_bound = offer.copy_of.is_some() && !self.definition.bind.is_empty();
        self.definition.overflow_policy(offer.options.extra.is_tapped || may_be_bound, is_dead)
    }

    /// Checks that the store can accept a message. A queue that the store can't evict from is limited to a share of the
    /// disk.
    pub(crate) fn make_room_on_disk(
        &mut self,
        queues: &Queues,
        is_own: bool,
        overflow: Overflow,
    ) -> Result<(), Refused> {
        let Some(storage) = queues.services.storage() else { return Ok(()) };
        if is_own || self.machine.inspect().may_evict() {
            return storage.admits();
        }
        let admitted = storage.admits_unevictable(&queues.services.budget);
        if admitted.is_err() && overflow == Overflow::DropOldest && storage.admits().is_ok() {
            // A short queue isn't what filled the disk, and fits in the space outside the share.
            let is_large = store::disk_bytes(self.machine.len(), self.machine.bytes())
                > queues.services.budget.stored() / SMALL_PART as u64;
            if is_large && self.trimmed_bytes == 0 {
                self.trim_tenth(Limit::Disk);
            }
            return Ok(());
        }
        admitted
    }

    fn trim_tenth(&mut self, limit: Limit) {
        let before = self.machine.bytes();
        self.machine.memory_mut().trim_tenth(limit);
        self.trimmed_bytes = before - self.machine.bytes();
    }

    /// Trims to make space for a message of `len` bytes. The largest backlog shrinks. The others only stop growing,
    /// because they would otherwise lose all their messages to a neighbor that never trims.
    fn trim_for_message(&mut self, budget: &Budget, len: usize) {
        let cost = crate::message::item::cost(len) as u64;
        if self.trimmed_bytes < cost || self.charge.bytes() > budget.kept() / 2 {
            self.trim_tenth(Limit::Memory);
        }
    }

    /// Returns true if the backlog is using memory that other queues and retained messages are about to need.
    fn is_causing_memory_pressure(&self, budget: &Budget) -> bool {
        let bytes = self.machine.inspect().memory_bytes();
        let is_small = bytes <= (budget.limit() / SMALL_PART).min(budget.free()) / 2;
        !is_small && budget.must_trim_backlog(bytes, budget.kept())
    }

    /// Checks that the node has enough memory for a tenant to add `bytes` to this queue. `stays_in_memory` is true if
    /// the message needs memory even after it is stored.
    pub(crate) fn check_memory(
        &self,
        queues: &Queues,
        tenant: TenantId,
        bytes: usize,
        stays_in_memory: bool,
    ) -> Result<(), Refused> {
        // Retained and delayed messages may have used up their share, but an on-disk backlog doesn't need that memory.
        let is_on_disk = || {
            self.kept.is_some()
                && self.machine.inspect().index_memory_bytes() <= queues.services.budget.limit() / INDEX_MEMORY_PART
        };
        let needs_share = || stays_in_memory || !is_on_disk();
        // Owners with little queued data may continue while heavy users are rejected. The same goes for other users of
        // a queue that one user has filled, except when memory is nearly exhausted.
        let has = || self.begun_by.as_ref().map_or(self.charge.bytes(), |(tenant, _)| tenant.used());
        let is_large = || has() > queues.services.budget.limit() / SMALL_PART;
        let is_filled_by_other = || self.machine.inspect().is_filled_by_another(tenant);
        let has_reserve =
            || queues.services.budget.free() > queues.services.budget.limit() / SMALL_PART && is_filled_by_other();
        let exceeds_share =
            || queues.services.budget.lacks_memory_for_messages() && needs_share() && is_large() && !has_reserve();
        if queues.services.budget.free() <= bytes || exceeds_share() {
            return Err(Refused::MemoryFull);
        }
        Ok(())
    }

    /// Returns the position below which no messages remain in either the state machine or the store.
    pub(crate) fn floor(&self) -> u64 {
        let floor = self.machine.inspect().floor().0;
        let pending_moves = self.kept.as_ref().and_then(|kept| kept.pending_moves.first_key_value());
        pending_moves.map_or(floor, |(position, _)| floor.min(*position))
    }

    /// Keeps the floor below a message that has left the state machine but may be restored from the store.
    pub(crate) fn hold_floor(&mut self, position: Position) {
        if let Some(kept) = &mut self.kept {
            *kept.pending_moves.entry(position.0).or_default() += 1;
        }
    }

    /// Releases the floor after the message has durably reached another queue.
    pub(crate) fn release_floor(&mut self, position: Position) {
        let Some(kept) = &mut self.kept else { return };
        if let Some(count) = kept.pending_moves.get_mut(&position.0) {
            *count -= 1;
            if *count == 0 {
                kept.pending_moves.remove(&position.0);
            }
        }
    }

    /// Pauses or resumes the queue, and propagates that to the store and other nodes.
    pub(crate) fn set_paused(&mut self, queues: &Queues, is_paused: bool) {
        if is_paused {
            self.machine.pause();
        } else {
            self.machine.resume();
        }
        self.replicated
            .iter_mut()
            .for_each(|replicated| replicated.replica.set_paused(queues.services.clock.cluster_time(), is_paused));
        self.persist_pause_state();
    }

    /// Sets the definition and applies it to existing consumers, since workers often start before their queue is
    /// defined.
    pub(crate) fn set_definition(&mut self, definition: Definition, is_dead: bool) {
        self.machine.set_terms(definition.terms(is_dead));
        self.definition = Arc::new(definition);
        self.update_group_order();
        for ((group, consumer), inbox) in self.inboxes.clone() {
            let has_credit =
                self.machine.inspect().credit(group, consumer).is_some_and(|(credit, _)| credit.messages > 0);
            if has_credit && !inbox.is_proxy {
                self.configure_consumer(group, consumer, &inbox);
            }
        }
    }

    /// Applies `by_key` to all groups. Call this when the definition changes or a group is added.
    pub(crate) fn update_group_order(&mut self) {
        let groups = self.machine.inspect().groups();
        let orders: Vec<_> = groups
            .map(|(group, name, options)| {
                (group, self.definition.group_settings(name).effective_options(options).order)
            })
            .collect();
        for (group, order) in orders {
            self.machine.consumers().set_order(group, order);
        }
    }

    /// Configures a local consumer from its options and the queue's definition.
    pub(crate) fn configure_consumer(&mut self, group: GroupId, consumer: ConsumerId, inbox: &ConsumerInbox) {
        let settings = self.definition.group_settings(self.machine.inspect().group_name(group).unwrap_or_default());
        inbox.needs_explicit_ack.store(settings.needs_explicit_ack(), Ordering::Relaxed);
        self.machine.consumers().set_credit(group, consumer, inbox.options.credit(self.definition.lease, settings));
        self.mark_consumers_changed();
    }

    /// Changes the number of messages that a local consumer may hold. It stays 0 once the inbox is closed.
    pub(crate) fn set_prefetch(&mut self, group: GroupId, consumer: ConsumerId, messages: u32) {
        let is_closed = self.inboxes.get(&(group, consumer)).is_some_and(|inbox| inbox.is_closed());
        let messages = if is_closed { 0 } else { messages };
        if let Some((credit, _)) = self.machine.inspect().credit(group, consumer) {
            self.machine.consumers().set_credit(group, consumer, Credit { messages, ..credit });
            self.mark_consumers_changed();
        }
    }

    /// Returns the number of messages that a local consumer holds, whichever node dispatched them.
    pub(crate) fn held_by(&self, group: GroupId, consumer: ConsumerId) -> usize {
        let elsewhere =
            self.inboxes.get(&(group, consumer)).map_or(0, |inbox| inbox.dispatched_elsewhere.load(Ordering::Relaxed));
        self.machine.inspect().in_flight(group, consumer) as usize + elsewhere as usize
    }

    /// Settles or extends a delivery on the node that dispatched it. `why` is the rejection reason to store in the dead
    /// letter.
    #[inline]
    pub(crate) fn answer(
        &mut self,
        now_ms: u64,
        receipt: DeliveryRef,
        dispatcher: Option<&RemoteDispatcher>,
        answer: ConsumerResponse,
        why: Option<Box<str>>,
    ) -> Result<(), StaleLease> {
        match (dispatcher, answer) {
            (Some(dispatcher), _) => self.send_answer(receipt.group, receipt.consumer, dispatcher, answer, why),
            (None, ConsumerResponse::End(verdict)) => {
                self.machine.end_lease(now_ms, receipt, verdict)?;
                self.reject_reason = why;
            }
            (None, ConsumerResponse::Extend(lease_ms)) => self.machine.extend(now_ms, receipt, lease_ms)?,
            (None, ConsumerResponse::Taken) => {
                self.machine.consumers().handle_taken(now_ms, receipt.group, receipt.consumer);
            }
        }
        Ok(())
    }

    /// Notifies other nodes that a consumer has joined, left or changed its credit.
    pub(crate) fn mark_consumers_changed(&mut self) {
        self.replicated.iter_mut().for_each(|replicated| replicated.consumers().mark_consumers_changed());
    }

    /// Caps the message's time to live at `ttl_ms`, falling back to the queue's.
    pub(crate) fn bounded(&self, now_ms: u64, message: Message, ttl_ms: Option<u64>) -> Message {
        match ttl_ms.or(self.definition.ttl.map(millis)) {
            Some(ttl_ms) => message.expiring_at(message.expires_at_ms().min(now_ms.saturating_add(ttl_ms))),
            None => message,
        }
    }

    /// Removes a group and ends its consumers' streams.
    pub(crate) fn remove_group(&mut self, group: GroupId, wakers: &mut Vec<Waker>) {
        if let Some((replicated, name)) = self.replicated.as_mut().zip(self.machine.inspect().group_name(group)) {
            replicated.replica.remove_group(name);
            replicated.consumers().mark_consumers_changed();
        }
        self.machine.consumers().remove_group(group);
        self.forget_group(group, wakers);
    }

    /// Ends the streams of a removed group's consumers, and removes the group from the store.
    pub(super) fn forget_group(&mut self, group: GroupId, wakers: &mut Vec<Waker>) {
        self.inboxes.retain(|(of, _), inbox| {
            let stays = *of != group;
            if !stays {
                inbox.close(wakers);
            }
            stays
        });
        if let Some(kept) = &mut self.kept {
            kept.noted.remove(&group);
            if let Some(id) = kept.groups.remove(&group) {
                self.draft.change(StoreChange::Drop(id));
            }
        }
    }
}

/// Calls into the queue's `ReplicationMachine`, and the resulting changes to the store and consumers.
impl QueueState {
    pub(super) fn redundancy(&self, queues: &Queues) -> Redundancy {
        self.definition.redundancy(queues.replicator.redundancy.get().copied().unwrap_or_default())
    }

    /// Returns the number of nodes that should hold all messages.
    pub(crate) fn holders(&self, queues: &Queues) -> usize {
        if self.definition.copies == Some(Copies::All) { usize::MAX } else { self.redundancy(queues).copies.max(1) }
    }

    /// Returns the ID for a locally published message, or `None` if the queue is not replicated.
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

    /// Returns a confirmation that completes once all messages so far are replicated, or `None` if the queue has no
    /// replica. If copies are missing, the last `messages` messages are counted as affected.
    pub(crate) fn await_copies(&mut self, queues: &Queues, messages: u64) -> Option<Arc<Confirmation>> {
        let replicated = self.replicated.as_mut().filter(|_| queues.replicator.is_on())?;
        let copied = Confirmation::of(1);
        replicated.await_copies(queues.services.clock.now_ms(), Arc::clone(&copied), messages);
        replicated.replica.waiters().prune(|waiter| Arc::strong_count(&waiter.token) > 1);
        Some(copied)
    }

    /// Returns a confirmation that completes once all reachable nodes know the groups and settled messages.
    pub(crate) fn await_summary(&mut self, queues: &Queues) -> Option<Arc<Confirmation>> {
        let replicated = self.replicated.as_mut().filter(|_| queues.replicator.is_on())?;
        let known = Confirmation::of(1);
        replicated.await_summary(queues.services.clock.now_ms(), Arc::clone(&known));
        Some(known)
    }

    /// Removes a moved message from all nodes.
    pub(crate) fn end_move(&mut self, queues: &Queues, position: u64) {
        if let Some(replicated) = &mut self.replicated {
            replicated.end_move(position, queues.replicator.is_under_replicated());
        }
    }

    /// Creates a group on all nodes, excluding the messages that it doesn't receive here.
    pub(crate) fn share_group(&mut self, queues: &Queues, group: GroupId) {
        if let Some(replicated) = &mut self.replicated {
            let encode = |options| record::GroupRecord::new(options, 0).to_bytes().into();
            replicated.add_group(queues.services.clock.cluster_time(), &self.machine, group, encode);
        }
    }

    /// Reports settled and removed messages to the replica.
    #[cold]
    pub(crate) fn share_events(&mut self, now_ms: u64, events: &[QueueEvent<SharedItem>]) {
        if let Some(replicated) = &mut self.replicated {
            replicated.handle_events(now_ms, &self.machine, events, self.definition.sync == Durability::Batch);
        }
    }

    /// Adds the summary to the draft if it has changed. Rate-limited unless `is_urgent` is set.
    #[cold]
    pub(crate) fn persist_summary(&mut self, now_ms: u64, is_urgent: bool) {
        let entry = self
            .replicated
            .as_mut()
            .and_then(|replicated| replicated.take_entry(now_ms, is_urgent, self.kept.is_some()));
        let (Some(SummaryEntry { value, has_new_header }), Some(kept)) = (entry, &mut self.kept) else { return };
        // Messages that were settled without ever being written don't justify a write now.
        let must_write = std::mem::take(&mut kept.has_stored_gone) || is_urgent || has_new_header;
        let queue = kept.id;
        let key = record::REPLICA.into();
        self.draft.change(if must_write {
            StoreChange::Put { queue, key, value }
        } else {
            StoreChange::PutLater { queue, key, value }
        });
    }

    /// Adopts the current view, and records any network partition.
    pub(super) fn place(&mut self, queues: &Queues, now_ms: u64) {
        let holders = self.holders(queues);
        if let Some((replicated, cluster)) = self.replicated.as_mut().zip(queues.services.cluster()) {
            replicated.follow(now_ms, &cluster.membership(), holders);
        }
    }

    /// Applies the result of a merge to the queue, its consumers and the store.
    pub(super) fn apply(&mut self, queues: &Queues, changes: &MergeChanges, wakers: &mut Vec<Waker>) {
        let Some(replicated) = &mut self.replicated else { return };
        let read_options = |bytes: &[u8]| record::GroupRecord::read(bytes).unwrap_or_default().options();
        for change in replicated.apply(&mut self.machine, changes, read_options) {
            match change {
                GroupChange::Added { group, name, options } => {
                    self.update_group_order();
                    self.persist_group(queues, group, &name, options, 0);
                }
                GroupChange::Removed { group, is_deleted } => {
                    for (_, inbox) in self.inboxes.iter().filter(|((of, _), _)| *of == group) {
                        inbox.is_deleted.store(is_deleted, Ordering::Relaxed);
                    }
                    self.forget_group(group, wakers);
                }
                GroupChange::Pause => self.persist_pause_state(),
            }
        }
    }

    /// Turns the queue back into an unreplicated one.
    pub(crate) fn end_replication(&mut self, now_ms: u64) {
        if let Some(mut replicated) = self.replicated.take() {
            replicated.consumers().detach_proxies(now_ms, &mut self.machine, &mut self.inboxes);
            self.machine.replication().set_role(now_ms, ReplicaRole::Leader);
        }
    }

    pub(crate) fn merge(&mut self, queues: &Queues, summary: &ReplicaSummary, wakers: &mut Vec<Waker>) {
        if let Some(changes) = self.replicated.as_mut().map(|replicated| replicated.replica.merge(summary)) {
            self.apply(queues, &changes, wakers);
        }
    }
}

/// Cluster-wide queue statistics, available even on a node that doesn't hold all messages.
impl QueueState {
    /// Returns the leader's statistics, or `None` if this node has all messages.
    pub(crate) fn stats_at_leader(&self) -> Option<&QueueStats> {
        self.replicated.as_ref()?.stats_at_leader()
    }

    /// Returns the number of messages in the whole cluster.
    pub(crate) fn messages(&self) -> usize {
        self.stats_at_leader().map_or(0, |stats| count(stats.messages.total)).max(self.machine.len())
    }

    /// Returns true if [`messages`](Self::messages) is based on a holder's own count.
    pub(crate) fn knows_all_messages(&self, queues: &Queues) -> bool {
        let Some(cluster) = queues.services.cluster().filter(|cluster| !cluster.has_ended() && !self.definition.local)
        else {
            return true;
        };
        let now_ms = queues.services.clock.now_ms();
        cluster.is_awake(now_ms)
            && self
                .replicated
                .as_ref()
                .is_some_and(|replicated| replicated.knows_all_messages(now_ms, &cluster.membership()))
    }

    /// Returns the total size of the messages in the whole cluster, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.stats_at_leader().map_or(0, |stats| stats.bytes.total).max(self.machine.bytes())
    }

    /// Returns the oldest message's publish time, unless that message is only on disk.
    pub(crate) fn oldest(&self) -> Option<SystemTime> {
        match self.stats_at_leader() {
            Some(stats) => stats.oldest_unix_ms.map(time_of),
            None => self.machine.inspect().first_item().map(|item| item.0.published_at()),
        }
    }

    /// Returns a group's cluster-wide statistics. `here` holds the local ones.
    pub(crate) fn group_stats(&self, name: &str, here: GroupStats) -> GroupStats {
        self.stats_at_leader().map_or(here, |stats| stats.cluster_stats_for(name, here))
    }
}

/// Deliveries and verdicts exchanged between the queue's leader and consumers on other nodes.
impl QueueState {
    /// Returns true if a local consumer is currently eligible to receive messages.
    pub(crate) fn is_active(&mut self, queues: &Queues, group: GroupId, consumer: ConsumerId) -> bool {
        let Some(replicated) = &mut self.replicated else { return true };
        let now_ms = queues.services.clock.now_ms();
        let Some(cluster) = queues.services.cluster().filter(|cluster| cluster.is_awake(now_ms)) else { return false };
        let is_stalled = replicated.stalled_by(&self.machine).is_some()
            && self
                .machine
                .inspect()
                .groups()
                .any(|(id, _, options)| id == group && options.mode == primer_core::queue::Mode::AtMostOnce);
        replicated.consumers().knows_consumers(now_ms, cluster.membership().queues())
            && !is_stalled
            && self.machine.inspect().credit(group, consumer).is_some_and(|(_, is_standby)| !is_standby)
    }

    /// Adds a node's consumers and verdicts to `part`, plus about `bytes_max` bytes of deliveries. Returns true if more
    /// are waiting.
    pub(super) fn send_dispatches(
        &mut self,
        queues: &Queues,
        now_ms: u64,
        to: NodeId,
        bytes_max: usize,
        part: &mut QueuePart,
    ) -> bool {
        let Some(replicated) = &mut self.replicated else { return false };
        replicated.consumers().send_consumers(&self.machine, &self.inboxes, to, part);
        let mut encoder = copies::CopyEncoder::default();
        replicated.consumers().send_dispatches(&self.inboxes, to, bytes_max, part, |item, message_id| {
            encoder.encode(queues, now_ms, &item.0, message_id)
        })
    }

    /// Sends a local consumer's answer to the node that dispatched the message.
    pub(crate) fn send_answer(
        &mut self,
        group: GroupId,
        consumer: ConsumerId,
        dispatcher: &RemoteDispatcher,
        answer: ConsumerResponse,
        reason: Option<Box<str>>,
    ) {
        let (Some(replicated), Some(inbox)) = (&mut self.replicated, self.inboxes.get(&(group, consumer))) else {
            return;
        };
        if !matches!(answer, ConsumerResponse::Extend(_)) {
            inbox.dispatched_elsewhere.fetch_sub(1, Ordering::Relaxed);
        }
        replicated.consumers().send_answer(
            &mut self.machine,
            group,
            consumer,
            dispatcher,
            answer,
            reason.map(String::from),
        );
    }

    /// Passes a delivery from another node to its local consumer.
    pub(crate) fn receive_dispatch(
        &mut self,
        queues: &Queues,
        now_ms: u64,
        node: NodeId,
        writer: u64,
        dispatch: &wire::QueueDispatch,
        wakers: &mut Vec<Waker>,
    ) {
        let inbox_in = |group| self.inboxes.get_key_value(&(group, ConsumerId(dispatch.consumer)));
        let found = self.machine.inspect().groups().find_map(|(group, ..)| inbox_in(group));
        let (Some((&(group, consumer), inbox)), Some((item, message_id))) =
            (found, copies::decode(now_ms, &dispatch.message))
        else {
            return queues.services.drops.add(Reason::Abandoned, u64::from(dispatch.lease.is_none()));
        };
        let parcel = Parcel::from_dispatch(node, writer, dispatch, SharedItem(Arc::new(item)), message_id);
        inbox.dispatched_elsewhere.fetch_add(1, Ordering::Relaxed);
        let has_no_credit =
            self.machine.inspect().credit(group, consumer).is_none_or(|(credit, _)| credit.messages == 0);
        match parcel.dispatcher.as_deref().filter(|_| parcel.lease.is_some() && has_no_credit) {
            Some(dispatcher) => {
                self.send_answer(group, consumer, dispatcher, ConsumerResponse::End(Verdict::Release), None);
            }
            None => inbox.put(parcel, wakers),
        }
    }
}

/// Support for the task that exchanges queue packets and drives the replicas' timers.
impl QueueState {
    /// Returns the commit that must be durable before a part is confirmed.
    pub(crate) fn commit_to_confirm(&mut self, queues: &Queues, part: &QueuePart) -> Option<CommitId> {
        if part.update.as_ref().is_some_and(|update| update.wants_stored) {
            // This commit also covers the copies in earlier drafts.
            return queues.services.storage().map(|storage| storage.store().submit(std::mem::take(&mut self.draft)));
        }
        let syncs_copies = !part.copies.is_empty() && self.redundancy(queues).copy_sync == CopySync::Batch;
        syncs_copies.then(|| self.submit(queues))?
    }

    /// Holds back the next parts until a commit is durable.
    pub(crate) fn hold_parts_until_durable(
        &mut self,
        queues: &Arc<Queues>,
        key: QueueKey,
        commit: Option<CommitId>,
        holds: HeldParts,
    ) {
        let (Some(commit), Some(replicated)) = (commit, &mut self.replicated) else { return };
        let unsynced = replicated.unsynced.get_or_insert(UnsyncedCommits { first: commit, last: commit, holds });
        unsynced.last = commit;
        unsynced.holds = unsynced.holds.max(holds);
        let queues = queues.handle();
        crate::system::spawn(async move {
            if let Some(storage) = queues.services.storage() {
                storage.store().ended(commit).await;
            }
            queues.replicator.add(|work| work.changed.push(key.0));
        });
    }

    /// Returns which parts are being held back. Also removes copies that the disk rejected.
    pub(crate) fn holds(&mut self, queues: &Queues) -> Option<HeldParts> {
        let replicated = self.replicated.as_mut()?;
        let store = queues.services.storage()?.store();
        let ended = replicated.unsynced.take_if(|unsynced| store.outcome(unsynced.last).is_some());
        if ended.is_some_and(|ended| store.last_failed() >= Some(ended.first)) {
            self.machine.storage().remove_rejected();
        }
        replicated.unsynced.map(|unsynced| unsynced.holds)
    }

    pub(crate) fn resolve_waiters(&mut self, queues: &Queues, now_ms: u64) {
        let redundancy = self.redundancy(queues);
        let Some(replicated) = &mut self.replicated else { return };
        while let Some((waiter, copied)) = replicated.next_settled(now_ms, redundancy) {
            match copied {
                ReplicationOutcome::Fully => {}
                ReplicationOutcome::Partly => queues.replicator.count_under_replicated(waiter.messages),
                ReplicationOutcome::Refused => queues.services.drops.add(Reason::TooFewCopies, waiter.messages),
            }
            waiter.token.confirm(if copied == ReplicationOutcome::Refused {
                Err(Refused::TooFewCopies)
            } else {
                Ok(())
            });
        }
        if let Some(cluster) = queues.services.cluster() {
            replicated.slow_nodes(now_ms).for_each(|node| cluster.record_long_wait(node));
        }
    }
}

/// Dead-lettering undeliverable messages.
impl QueueState {
    pub(crate) fn leaves(
        &self,
        position: Position,
        verdict: &dead_letter::DeadLetterCause,
    ) -> Vec<(QueueId, Position)> {
        let Some(kept) = &self.kept else { return Vec::new() };
        let queue_id = verdict.is_gone.then_some(kept.id);
        let group_id = verdict.group.and_then(|group| kept.groups.get(&group).copied());
        queue_id.into_iter().chain(group_id).map(|queue| (queue, position)).collect()
    }

    /// Dead-letters all collected messages as part of the draft. Returns the pending moves, paired with true if they
    /// are in the draft and false if they must be retried.
    pub(super) fn dead_letter_all(&mut self, queues: &Arc<Queues>, now_ms: u64) -> Vec<(bool, PendingDeadLetter)> {
        let dead_letters = std::mem::take(&mut self.dead_letters);
        let draft = &mut self.draft;
        let mut ended = Vec::new();
        let mut pending_moves = Vec::new();
        for dead_letter in dead_letters {
            let position = dead_letter.position;
            match dead_letter.attempt(queues, now_ms, draft) {
                Ok(pending_move) => pending_moves.push(pending_move),
                Err(MoveFinished) => ended.push(position),
            }
        }
        ended.into_iter().for_each(|position| self.release_floor(position));
        pending_moves
    }
}

/// Executing the state machine's effects.
impl QueueState {
    /// Returns true if this attempt's number should be stored. It is from the second attempt on, because the limit
    /// applies across restarts. For restored messages the first attempt is stored too, since the message may have
    /// crashed the process.
    fn stores_attempt(&self, position: Position, attempt: u32) -> bool {
        attempt > 1 || self.definition.max_deliveries > 0 && self.is_restored(position)
    }

    /// Records whether a delivered message is blocking many others with the same key.
    #[inline]
    pub(crate) fn track_blocking_message(&mut self, group: GroupId, item: &SharedItem, attempts: Attempts) {
        let Some(key) = item.0.key else { return };
        if attempts.failed > 0 && self.is_blocking_key(group, key) {
            self.blocker = Some((group, item.clone()));
        } else {
            self.blocker.take_if(|(blocked, blocker)| (*blocked, blocker.0.key) == (group, Some(key)));
        }
    }

    /// Returns an ordering key whose first message keeps failing while many others wait for it.
    pub(crate) fn blocked_key(&self) -> Option<String> {
        let (group, SharedItem(item)) = self.blocker.as_ref()?;
        let is_blocked = self.is_blocking_key(*group, item.key?);
        item.ordering_key().filter(|_| is_blocked).map(|key| String::from_utf8_lossy(key).into_owned())
    }

    fn is_blocking_key(&self, group: GroupId, key: u64) -> bool {
        self.machine.inspect().waiting_for_key(group, key) >= BLOCKED_MESSAGES_MIN
            || self.machine.inspect().is_blocked_by_keys(group)
    }

    pub(crate) fn record_attempt(&mut self, group: GroupId, position: Position, attempts: Attempts) {
        // A crash only counts as a failure for a message that has been redelivered before. The others were probably
        // just waiting behind the poison message, so they become suspects without being counted.
        let failed = if attempts.is_redelivery() { attempts.number() } else { 0 };
        if attempts.is_suspect() || self.machine.inspect().retry_count(group) < STORED_RETRIES_MAX {
            self.store_failures(group, position, attempts, failed);
        }
    }

    /// Reverts the failure that was stored in advance for a delivery that ended through no fault of the message.
    pub(super) fn revert_stored_failure(&mut self, group: GroupId, position: Position, attempts: Attempts) {
        if attempts.is_redelivery() {
            self.store_failures(group, position, attempts, attempts.failed);
        }
    }

    fn store_failures(&mut self, group: GroupId, position: Position, attempts: Attempts, failed: u32) {
        if self.stores_attempt(position, attempts.number())
            && let Some(kept) = &mut self.kept
            && let Some(queue) = kept.groups.get(&group)
        {
            let tag = u16::try_from(failed).unwrap_or(u16::MAX);
            self.draft.change(StoreChange::Lease { queue: *queue, position: position.0, tag, ticket: None });
            kept.attempted_below = kept.attempted_below.max(position.0 + 1);
        }
    }

    /// Deletes the stored delivery counts of a message that has left the queue. `last` is the group that settled it
    /// after `attempts` attempts, or `None` if it was removed for all groups at once.
    pub(crate) fn forget_attempts(&mut self, last: Option<GroupId>, position: Position, attempts: u32) {
        let Some(kept) = &self.kept else { return };
        // The attempt count is unknown if another node, an operator or a limit removed the message.
        let may_be_stored = attempts == 0 && position.0 < kept.attempted_below;
        if !may_be_stored && !self.stores_attempt(position, attempts) {
            return;
        }
        let groups = last.map_or_else(|| kept.groups.keys().copied().collect(), |last| vec![last]);
        groups.into_iter().for_each(|group| self.record_group_settled(group, position));
    }

    /// Returns true if the message was in the store when the process started.
    fn is_restored(&self, position: Position) -> bool {
        self.kept.as_ref().is_some_and(|kept| position.0 < kept.restored_below)
    }

    /// Removes a message from the store.
    pub(crate) fn record_removal(
        &mut self,
        queues: &Queues,
        Position(position): Position,
        left: &ItemOrStub<SharedItem>,
    ) {
        let floor = self.floor();
        let Some(kept) = &mut self.kept else { return };
        kept.latency_probe.on_finished(position, || queues.services.clock.now_ms());
        let at = match (location(left), left) {
            // The removal must be written even if the message never is, because an ID is only restored at startup if
            // the store knows its position.
            (Location::Released(_), ItemOrStub::Item(item)) if item.0.id().is_some() => Location::Nowhere,
            (at, _) => at,
        };
        kept.has_stored_gone |= !matches!(at, Location::Released(_));
        self.draft.change(StoreChange::Gone { queue: kept.id, position, floor, at });
    }

    /// Removes stored messages from the store, for one group or for all.
    pub(crate) fn record_bulk_removal(&mut self, group: Option<GroupId>, positions: Bitmap) {
        let floor = self.floor();
        let Some(kept) = &mut self.kept else { return };
        let Some(queue) = group.map_or(Some(kept.id), |group| kept.groups.get(&group).copied()) else { return };
        kept.has_stored_gone = true;
        // The groups may have stored attempt counts for these messages.
        for queue in kept.groups.values().filter(|_| group.is_none() && positions.first() < kept.attempted_below) {
            self.draft.change(StoreChange::AllGone { queue: *queue, positions: positions.clone(), floor });
        }
        self.draft.change(StoreChange::AllGone { queue, positions, floor });
    }

    pub(crate) fn record_group_settled(&mut self, group: GroupId, position: Position) {
        let floor = self.floor();
        let Some(kept) = &mut self.kept else { return };
        let Some(queue) = kept.groups.get(&group) else { return };
        kept.has_stored_gone = true;
        let position = position.0;
        let at = Location::Nowhere;
        self.draft.change(StoreChange::Gone { queue: *queue, position, floor, at });
    }

    /// Forgets the ID of a message that was not accepted, so that a retry isn't treated as a duplicate.
    pub(crate) fn forget_dedupe_id(&mut self, item: &Item, position: Position) {
        let Some(id) = &item.unique_id() else { return };
        if self.machine.storage().forget_dedupe_id(id, position)
            && let Some(kept) = &self.kept
        {
            self.draft.change(StoreChange::Remove { queue: kept.id, key: record::id_key(id) });
        }
    }

    pub(crate) fn forget_ids(&mut self, queues: &Queues) {
        self.machine.memory_mut().limit_ids(queues.services.budget.limit() / DEDUPE_MEMORY_PART);
        let forgotten = self.machine.storage().poll_forgotten_ids();
        let Some(kept) = &self.kept else { return };
        for id in forgotten {
            self.draft.change(StoreChange::Remove { queue: kept.id, key: record::id_key(&id) });
        }
    }
}

/// Removing groups that have no consumers.
impl QueueState {
    /// Frees a group slot by removing the longest-idle group that has never acknowledged a message. If `of` is set,
    /// only that tenant's groups are considered. Returns `None` if there is no such group.
    pub(super) fn remove_unused_group(&mut self, queue: &str, now: SteadyTime, of: Option<TenantId>) -> Option<()> {
        self.definition.group_expiry?; // idle groups are never removed
        let unused = self.machine.consumers().idle_groups(now).filter(|idle| !idle.has_worked);
        let is_eligible =
            |idle: &IdleGroup| of.is_none_or(|tenant| self.group_creators.get(&idle.group) == Some(&tenant));
        let oldest = unused.filter(is_eligible).min_by_key(|idle| idle.since)?;
        self.remove_idle_group(queue, oldest, now);
        Some(())
    }

    /// Returns true if a tenant has used up its share of the groups.
    pub(super) fn has_reached_group_quota(&mut self, tenant: TenantId) -> bool {
        self.group_creators.retain(|group, _| self.machine.inspect().groups().any(|(known, ..)| known == *group));
        let creators = self
            .machine
            .inspect()
            .groups()
            .map(|(group, ..)| self.group_creators.get(&group).copied().unwrap_or_default());
        has_exceeded_share(tenant, GROUPS_MAX, creators)
    }

    fn remove_idle_group(&mut self, queue: &str, idle: IdleGroup, now: SteadyTime) {
        let group = self.machine.inspect().groups().find(|(id, ..)| *id == idle.group).map_or("", |(_, name, _)| name);
        let hours = now.ms_since(idle.since) / 3_600_000;
        tracing::info!(queue, group, idle_hours = hours, "removing idle consumer group");
        self.remove_group(idle.group, &mut Vec::new());
    }

    /// Removes groups that have had no consumers for too long, and stores when the others became idle.
    pub(crate) fn expire_idle_groups(&mut self, name: &str, queues: &Queues) {
        let now = queues.services.clock.steady_time(); // steady time, because groups outlive the process
        let expiry_ms = self.definition.group_expiry.map_or(u64::MAX, millis);
        let idle: Vec<IdleGroup> = self.machine.consumers().idle_groups(now).collect();
        if self.replicated.is_some() && queues.services.lacks_members() {
            // An offline node may have consumers.
            return idle
                .into_iter()
                .for_each(|entry| self.machine.storage().restore_idle(IdleGroup { since: now, ..entry }));
        }
        for entry in &idle {
            let idle_ms = now.ms_since(entry.since);
            if idle_ms >= expiry_ms {
                self.remove_idle_group(name, *entry, now);
            }
        }
        let Some(kept) = &mut self.kept else { return };
        for (group, id) in &kept.groups {
            let idle = idle.iter().find(|idle| idle.group == *group);
            let is_noted = |idle: &&IdleGroup| now.ms_since(idle.since) >= NOTED_MS;
            let value = idle.filter(is_noted).map(|idle| record::IdleRecord::new(*idle).to_bytes());
            let queue = *id;
            let key = record::IDLE.into();
            match value {
                Some(value) if kept.noted.insert(*group) => self.draft.change(StoreChange::Put { queue, key, value }),
                None if kept.noted.remove(group) => self.draft.change(StoreChange::Remove { queue, key }),
                _ => {}
            }
        }
    }
}

/// A queue's entries in the store: its definition, groups, pause state and message IDs.
impl QueueState {
    /// Records the queue in the store, unless it is already there or is memory-only.
    pub(crate) fn start_persisting(&mut self, name: &str, queues: &Queues) {
        let Some(storage) = queues.services.storage() else { return };
        if self.definition.sync == Durability::Memory || self.kept.is_some() || self.is_ended {
            return;
        }
        let id = storage.store().new_queue();
        self.draft.change(StoreChange::Define { queue: id, name: record::queue_name(name) });
        self.kept = Some(Box::new(StoredQueue::new(id, 0)));
        if self.is_own {
            self.persist_definition();
        }
        self.replicated.iter_mut().for_each(|replicated| replicated.replica.schedule_full_summary());
        if self.machine.is_paused() {
            self.persist_pause_state();
        }
        let groups: Vec<(GroupId, Box<str>, GroupOptions)> =
            self.machine.inspect().groups().map(|(group, name, options)| (group, name.into(), options)).collect();
        for (group, name, options) in groups {
            self.persist_group(queues, group, &name, options, 0);
        }
    }

    /// Returns true if messages should be written to the store. An on-disk queue stays on disk even if its definition
    /// changes to memory-only.
    pub(crate) fn should_persist(&self, queues: &Queues) -> bool {
        queues.services.storage().is_some() && (self.kept.is_some() || self.definition.sync != Durability::Memory)
    }

    /// Records the queue's own definition in the store.
    pub(crate) fn persist_definition(&mut self) {
        let Some(kept) = &self.kept else { return };
        let value = serde_json::to_vec(&*self.definition).unwrap_or_default().into();
        self.draft.change(StoreChange::Put { queue: kept.id, key: record::DEFINITION.into(), value });
    }

    /// Records a group in the store.
    pub(crate) fn persist_group(
        &mut self,
        queues: &Queues,
        group: GroupId,
        name: &str,
        options: GroupOptions,
        from: u64,
    ) {
        let (Some(kept), Some(storage)) = (&mut self.kept, queues.services.storage()) else { return };
        let id = storage.store().new_queue();
        kept.groups.insert(group, id);
        self.draft.change(StoreChange::Define { queue: id, name: record::group_name(kept.id, name) });
        let key = record::OPTIONS.into();
        let value = record::GroupRecord::new(options, from).to_bytes();
        self.draft.change(StoreChange::Put { queue: id, key, value });
    }

    /// Records in the store whether the queue is paused.
    pub(super) fn persist_pause_state(&mut self) {
        let Some(queue) = self.kept.as_ref().map(|kept| kept.id) else { return };
        let key = record::PAUSED.into();
        self.draft.change(match self.machine.is_paused() {
            true => StoreChange::Put { queue, key, value: Box::default() },
            false => StoreChange::Remove { queue, key },
        });
    }

    /// Records a message ID in the store. This also applies to a duplicate, which must not be acknowledged until the
    /// original is durable.
    pub(super) fn persist_dedupe_id(&mut self, queues: &Queues, now_ms: u64, id: &[u8], position: Position) {
        if let (Some(kept), left_ms @ 1..) =
            (&self.kept, self.machine.inspect().window_left_ms(now_ms, Some(id), position))
        {
            let until = queues.services.clock.to_steady(now_ms.saturating_add(left_ms)).unwrap_or(SteadyTime::MAX);
            let value = record::IdRecord::new(until, position.0).to_bytes();
            self.draft.change(StoreChange::Put { queue: kept.id, key: record::id_key(id), value });
        }
    }

    /// Returns a confirmation that a duplicate must wait for, or `None` if its original has already been written.
    ///
    /// Waiting for earlier commits is not enough, because the original may still be in another task's draft.
    pub(crate) fn await_original(&self, queues: &Queues, original: Position) -> Option<Arc<Confirmation>> {
        let ItemOrStub::Item(SharedItem(item)) = self.machine.inspect().get(original)? else { return None };
        let ticket = match &item.at {
            Location::With(ticket) if ticket.written().is_none() => Arc::clone(ticket),
            _ => return None,
        };
        let confirmation = Confirmation::of(1);
        confirmation.mark_duplicate();
        let (services, waiter) = (Arc::clone(&queues.services), Arc::clone(&confirmation));
        crate::system::spawn_on(queues.services.runtime()?, async move {
            let Some(storage) = services.storage() else { return waiter.confirm(Ok(())) };
            waiter.confirm(match storage.await_written(vec![&ticket]).await {
                // The original may have been published at QoS 0, which does not require a sync.
                Some(Ok(())) => match storage.flush_unless_background() {
                    Some(commit) if !storage.store().ended(commit).await => Err(storage.refusal()),
                    _ => Ok(()),
                },
                Some(Err(why)) => Err(why),
                None => Err(Refused::Overloaded),
            });
        });
        Some(confirmation)
    }

    /// Submits the draft. Returns its commit, or `None` if there is nothing to write.
    pub(crate) fn submit(&mut self, queues: &Queues) -> Option<CommitId> {
        let storage = queues.services.storage()?;
        (!self.draft.is_empty()).then(|| storage.store().submit_messages(std::mem::take(&mut self.draft)))
    }
}

#[cfg(test)]
mod tests {
    use primer_scratch::ScratchDir;

    use crate::{
        clock::ClockStamp,
        node::{Node, queue_handle::Queue},
    };

    const HOUR_MS: u64 = 3_600_000;

    /// Advances the clock by `hours`.
    fn later(node: &Node, hours: u64) {
        let now = node.parts.services.clock.stamp();
        node.parts
            .services
            .clock
            .resume_from(ClockStamp { steady_time: now.steady_time.plus_ms(hours * HOUR_MS), ..now });
    }

    /// Expires idle groups and returns the remaining ones.
    fn remaining_groups(node: &Node, queue: &Queue) -> Vec<String> {
        let shared_queue = node.parts.queues.registry.get(queue.name()).unwrap();
        shared_queue.with(&node.parts.queues, |state, _| state.expire_idle_groups("jobs", &node.parts.queues));
        queue.info().groups.into_iter().map(|group| group.name).collect()
    }

    async fn take_one(queue: &Queue, group: &str, acknowledges: bool) {
        let mut consumer = queue.group(group).unwrap().consume(1).unwrap();
        let delivery = consumer.next().await.unwrap();
        if acknowledges {
            delivery.ack().unwrap();
        }
    }

    #[tokio::test]
    async fn idle_group_expires_after_group_expiry() {
        let node = Node::builder().start().await.unwrap();
        let queue = node.queue("jobs").unwrap();
        for _ in 0..3 {
            queue.push("x").await.unwrap();
        }
        take_one(&queue, "looks", false).await;
        take_one(&queue, "works", true).await;
        let here = queue.group("here").unwrap().consume(1).unwrap();
        assert_eq!(remaining_groups(&node, &queue), ["looks", "works", "here"]);
        later(&node, 30 * 24 - 1);
        assert_eq!(remaining_groups(&node, &queue), ["looks", "works", "here"]);
        later(&node, 1);
        assert_eq!(remaining_groups(&node, &queue), ["here"]);
        drop(here);
        remaining_groups(&node, &queue);
        later(&node, 30 * 24);
        assert!(remaining_groups(&node, &queue).is_empty());
        assert_eq!(queue.info().messages, 3, "undelivered messages must be kept for the next consumer");
    }

    #[tokio::test]
    async fn group_limit_evicts_only_groups_that_never_acked() {
        let node = Node::builder().start().await.unwrap();
        let queue = node.queue("jobs").unwrap();
        queue.push("x").await.unwrap();
        for number in 0..63 {
            take_one(&queue, &format!("g{number}"), number > 0).await;
        }
        let _new = queue.group("new").unwrap().consume(1).unwrap();
        assert!(queue.info().groups.iter().all(|group| group.name != "g0"));
        assert!(queue.group("newer").is_err());
    }

    #[tokio::test]
    async fn group_idle_time_survives_restart() {
        let directory = ScratchDir::new("idle");
        let start = || Node::builder().data_dir(&directory).start();
        for round in 0..3 {
            let node = start().await.unwrap();
            let queue = node.queue("jobs").unwrap();
            if round == 0 {
                queue.push("x").await.unwrap();
                take_one(&queue, "looks", false).await;
            }
            assert_eq!(remaining_groups(&node, &queue), ["looks"], "{round}");
            later(&node, 11 * 24);
            let is_left = remaining_groups(&node, &queue).len();
            assert_eq!(is_left, usize::from(round < 2), "{round}");
            queue.push("the time").await.unwrap(); // writes the time as well
            node.shutdown(std::time::Duration::from_secs(1)).await;
        }
    }
}
