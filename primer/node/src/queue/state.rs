//! State of one queue, which its lock guards: the state machine, the inboxes of the consumers, the draft for the store
//! and the replica.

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
        Attempts, ConsumerId, Credit, Event, GroupId, GroupOptions, GroupStats, Idle, Left, Overflow, Position, Queue,
        Receipt, Role, Stale, Verdict,
    },
    shares::{TenantId, has_share_of},
    time::SteadyTime,
};
use primer_mesh::{
    id::NodeId,
    queue::{
        Changes, Summary,
        replicated::{Copied, FoundReplica, SummaryEntry, group_change::GroupChange, stats::count},
        wire::{self, Part, QueueStats},
    },
    session::MessageId,
};

use super::{
    dead_letter::{self, Ended, PendingDeadLetter},
    deferred::DeferredWrites,
    effects::Holding,
    inbox::{Answer, Dispatcher, Inbox, Parcel},
    queues::Queues,
    record,
    replication::{
        copies,
        replicated::{Holds, Replicated, Unsynced},
    },
    shared_queue::{Offer, QueueKey, location},
};
use crate::{
    budget::{Budget, Charge, KeptCharge},
    clock::{millis, time_of},
    cluster::{Confirmation, CopySync, Redundancy},
    definition::{Copies, Definition, Durability},
    drops::Reason,
    message::item::{Item, Shared},
    store::{self, Bitmap, Change, CommitId, Draft, LatencyProbe, Location, QueueId},
};

/// Divisor of the memory limit. An owner whose queues take less than this part may still push after all stored messages
/// together have used up their share.
const SMALL_PART: usize = 32;

/// Divisor of the memory limit. A stored queue that needs more for its spans and delays competes with retained messages.
const INDEX_MEMORY_PART: usize = 8;

/// Divisor of the memory limit for the identifiers that one queue remembers to detect duplicates.
const DEDUPE_MEMORY_PART: usize = 8;

/// Divisor of the memory limit for the busy keys of one group.
pub(super) const KEYS_MEMORY_PART: usize = 4;

/// Number of messages behind a failing one from which their key is reported as blocked.
const BLOCKED_MESSAGES_MIN: usize = 1_000;

/// Number of retries in a group from which their failures are no longer stored. Each stored count takes memory, and a
/// place in every snapshot. After a restart, the other messages get more attempts than `max_deliveries`.
const STORED_RETRIES_MAX: usize = 10_000;

/// Time without a consumer after which the store records a group as idle, in milliseconds. Most consumers return
/// earlier.
const NOTED_MS: u64 = 600_000;

/// Records of the queue in the store.
#[derive(Debug)]
pub(crate) struct StoredQueue {
    pub(crate) id: QueueId,
    pub(crate) groups: BTreeMap<GroupId, QueueId>,
    /// Groups that the store has recorded as idle.
    pub(crate) noted: BTreeSet<GroupId>,
    /// Messages below this position were restored when the process started.
    pub(crate) restored_below: u64,
    /// Messages below this position may have a number of deliveries in the store.
    pub(crate) attempted_below: u64,
    /// Positions of messages that have left the machine but not yet the store, because their arrival in another queue
    /// is not durable, with the number of pending moves. The floor must not rise above these positions, as the store
    /// forgets all messages below the floor.
    pub(crate) unsure: BTreeMap<u64, u32>,
    pub(crate) latency_probe: LatencyProbe,
    /// True if a group has finished a written message since the summary was last stored.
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
            unsure: BTreeMap::new(),
            latency_probe: LatencyProbe::default(),
            has_stored_gone: false,
        }
    }
}

#[derive(Debug)]
pub(crate) struct QueueState {
    pub(crate) machine: Queue<Shared>,
    pub(crate) definition: Arc<Definition>,
    /// True if the definition was set for this queue, and not taken from a pattern.
    pub(crate) is_own: bool,
    pub(crate) kept: Option<Box<StoredQueue>>,
    pub(crate) inboxes: BTreeMap<(GroupId, ConsumerId), Arc<Inbox>>,
    /// Users for whom this node has created groups since its start.
    pub(crate) group_creators: BTreeMap<GroupId, TenantId>,
    /// Buffer for events, empty between calls of `drive`.
    pub(crate) events: Vec<Event<Shared>>,
    /// Messages given up during the current call of `drive`.
    pub(crate) dead_letters: Vec<PendingDeadLetter>,
    /// Reason in words for the message that a consumer rejects in the current call of `drive`.
    pub(crate) reject_reason: Option<Box<str>>,
    /// Changes to be written to the store.
    pub(crate) draft: Draft,
    pub(crate) charge: KeptCharge,
    /// Bytes that were trimmed for lack of memory or disk, and that new messages have not taken yet.
    pub(crate) trimmed_bytes: u64,
    /// Time at which the queue has last dropped a message for lack of room.
    pub(crate) trimmed_at_ms: Option<u64>,
    /// Last message that was retried while many others waited for its key, and its group.
    pub(crate) blocker: Option<(GroupId, Shared)>,
    /// Time for which the node's timer is set for this queue.
    pub(crate) armed_ms: u64,
    pub(crate) is_loading: bool,
    pub(crate) is_ended: bool,
    /// Since when the queue has been unused, if it can be forgotten.
    pub(crate) idle_since_ms: Option<u64>,
    /// Budget of the tenant that created the queue, charged in addition to the node's.
    pub(crate) begun_by: Option<(Arc<Budget>, Charge)>,
    /// At-most-once messages that wait until their delivery is durable.
    pub(crate) holding: Holding,
    /// Messages whose writes wait; `None` unless a frontend has deferred a write.
    pub(crate) deferred: Option<Box<DeferredWrites>>,
    pub(crate) replicated: Option<Box<Replicated>>,
    /// Replica of the last process, until the node is in its cluster.
    pub(crate) found_replica: Option<Box<FoundReplica>>,
}

impl QueueState {
    /// Checks that the queue and the node take a message; see [`Offer::is_own`]. A queue that may trim does so before
    /// the memory runs out.
    pub(crate) fn make_room(&mut self, queues: &Queues, offer: &Offer<'_>, overflow: Overflow) -> Result<(), Refused> {
        let is_own = offer.is_own;
        if self.is_ended {
            return Err(Refused::Deleted);
        }
        if queues.services.is_stopping() && !is_own {
            return Err(Refused::Stopping);
        }
        // A follower that is short of memory refuses a copy, which stops no device. Dead letters wait for a person.
        let is_copy_at_follower = offer.copy_of.is_some() && self.machine.role() == Role::Follower;
        let may_trim = overflow == Overflow::DropOldest && !is_copy_at_follower && offer.options.extra.dead.is_none();
        if may_trim && offer.copy_of.is_some() {
            self.machine.trim_excess(overflow, queues.services.clock.now_ms());
        }
        // A stored backlog takes too little memory for a trim to help.
        if may_trim && self.kept.is_none() && self.crowds_others(&queues.services.budget) {
            self.make_way(&queues.services.budget, offer.message.len());
            if queues.services.budget.free() > offer.message.len() {
                return Ok(());
            }
        }
        let tenant = TenantId::of_user(offer.options.extra.user.as_deref());
        let stays_in_memory = offer.options.delay_ms > 0 || offer.options.extra.id.is_some();
        let checked =
            if is_own { Ok(()) } else { self.check_memory(queues, tenant, offer.message.len(), stays_in_memory) };
        if checked.is_err() && self.kept.is_some() {
            self.machine.page_out(); // the store may have written a burst, whose memory the next message needs
            if queues.services.budget.free() < queues.services.budget.limit() / SMALL_PART {
                self.machine.forget_publishers();
            }
        }
        checked
    }

    pub(crate) fn overflow_for(&self, offer: &Offer<'_>, is_dead: bool) -> Overflow {
        // A copy does not say whether it came by a binding.
        let may_be_bound = offer.copy_of.is_some() && !self.definition.bind.is_empty();
        self.definition.overflow_of(offer.options.extra.is_tapped || may_be_bound, is_dead)
    }

    /// Checks that the store takes a message. A queue that the store cannot evict has only a share of the disk.
    pub(crate) fn make_room_on_disk(
        &mut self,
        queues: &Queues,
        is_own: bool,
        overflow: Overflow,
    ) -> Result<(), Refused> {
        let Some(storage) = queues.services.storage() else { return Ok(()) };
        if is_own || self.machine.may_evict() {
            return storage.admits();
        }
        let admitted = storage.admits_kept(&queues.services.budget);
        if admitted.is_err() && overflow == Overflow::DropOldest && storage.admits().is_ok() {
            // A short queue has not filled the disk, and fits into what the share leaves free.
            let is_large = store::disk_bytes(self.machine.len(), self.machine.bytes())
                > queues.services.budget.stored() / SMALL_PART as u64;
            if is_large && self.trimmed_bytes == 0 {
                self.thin_out(Limit::Disk);
            }
            return Ok(());
        }
        admitted
    }

    fn thin_out(&mut self, limit: Limit) {
        let before = self.machine.bytes();
        self.machine.thin_out(limit);
        self.trimmed_bytes = before - self.machine.bytes();
    }

    /// Trims for a message of `len` bytes. The largest backlog shrinks. Any other only stops growing, because it would
    /// otherwise lose all its messages to a neighbour that never trims.
    fn make_way(&mut self, budget: &Budget, len: usize) {
        let cost = crate::message::item::cost(len) as u64;
        if self.trimmed_bytes < cost || self.charge.bytes() > budget.kept() / 2 {
            self.thin_out(Limit::Memory);
        }
    }

    /// Returns true if the backlog takes memory that other queues and retained messages are about to need.
    fn crowds_others(&self, budget: &Budget) -> bool {
        let bytes = self.machine.memory();
        let is_small = bytes <= (budget.limit() / SMALL_PART).min(budget.free()) / 2;
        !is_small && budget.is_crowding(bytes, budget.kept())
    }

    /// Checks that the node has the memory for `bytes` more of a tenant in this queue. `stays_in_memory` is true if the
    /// message needs memory even after it is stored.
    pub(crate) fn check_memory(
        &self,
        queues: &Queues,
        tenant: TenantId,
        bytes: usize,
        stays_in_memory: bool,
    ) -> Result<(), Refused> {
        // Retained and delayed messages may use up their share, but a backlog on the disk does not need that memory.
        let is_on_disk =
            || self.kept.is_some() && self.machine.index_memory() <= queues.services.budget.limit() / INDEX_MEMORY_PART;
        let needs_share = || stays_in_memory || !is_on_disk();
        // Owners with few bytes in queues may continue while those with many are refused. So may the other users of a
        // queue that one user has filled, but not with the last bytes.
        let has = || self.begun_by.as_ref().map_or(self.charge.bytes(), |(tenant, _)| tenant.used());
        let is_large = || has() > queues.services.budget.limit() / SMALL_PART;
        let is_anothers = || self.machine.is_filled_by_another(tenant);
        let has_reserve =
            || queues.services.budget.free() > queues.services.budget.limit() / SMALL_PART && is_anothers();
        let is_too_much =
            || queues.services.budget.lacks_room_to_keep() && needs_share() && is_large() && !has_reserve();
        if queues.services.budget.free() <= bytes || is_too_much() {
            return Err(Refused::MemoryFull);
        }
        Ok(())
    }

    /// Returns the position below which no message is left, neither in the machine nor in the store.
    pub(crate) fn floor(&self) -> u64 {
        let floor = self.machine.floor().0;
        let unsure = self.kept.as_ref().and_then(|kept| kept.unsure.first_key_value());
        unsure.map_or(floor, |(position, _)| floor.min(*position))
    }

    /// Keeps the floor below a message that has left the machine but may return from the store.
    pub(crate) fn hold_floor(&mut self, position: Position) {
        if let Some(kept) = &mut self.kept {
            *kept.unsure.entry(position.0).or_default() += 1;
        }
    }

    /// Releases the floor after the message has durably reached another queue.
    pub(crate) fn let_go_of_floor(&mut self, position: Position) {
        let Some(kept) = &mut self.kept else { return };
        if let Some(count) = kept.unsure.get_mut(&position.0) {
            *count -= 1;
            if *count == 0 {
                kept.unsure.remove(&position.0);
            }
        }
    }

    /// Pauses or resumes the queue, also in the store and at other nodes.
    pub(crate) fn set_paused(&mut self, queues: &Queues, is_paused: bool) {
        if is_paused {
            self.machine.pause();
        } else {
            self.machine.resume();
        }
        self.replicated
            .iter_mut()
            .for_each(|one| one.replica.set_paused(queues.services.clock.cluster_time(), is_paused));
        self.keep_paused();
    }

    /// Sets the definition, also for the present consumers: workers often start before their queue is defined.
    pub(crate) fn set_definition(&mut self, definition: Definition, is_dead: bool) {
        self.machine.set_terms(definition.terms(is_dead));
        self.definition = Arc::new(definition);
        self.update_group_order();
        for ((group, consumer), inbox) in self.inboxes.clone() {
            let has_credit = self.machine.credit(group, consumer).is_some_and(|(credit, _)| credit.messages > 0);
            if has_credit && !inbox.is_proxy {
                self.fit_consumer(group, consumer, &inbox);
            }
        }
    }

    /// Applies `by_key` to all groups. Call this when the definition changes or a group is added.
    pub(crate) fn update_group_order(&mut self) {
        let groups = self.machine.groups();
        let orders: Vec<_> = groups
            .map(|(group, name, options)| (group, self.definition.of_group(name).effective_options(options).order))
            .collect();
        for (group, order) in orders {
            self.machine.set_order(group, order);
        }
    }

    /// Gives a local consumer the terms that follow from its options and from the definition.
    pub(crate) fn fit_consumer(&mut self, group: GroupId, consumer: ConsumerId, inbox: &Inbox) {
        let settings = self.definition.of_group(self.machine.name_of(group).unwrap_or_default());
        inbox.needs_explicit_ack.store(settings.needs_explicit_ack(), Ordering::Relaxed);
        self.machine.set_credit(group, consumer, inbox.options.credit(self.definition.lease, settings));
        self.change_consumers();
    }

    /// Changes the number of messages that a local consumer may hold.
    pub(crate) fn set_prefetch(&mut self, group: GroupId, consumer: ConsumerId, messages: u32) {
        if let Some((credit, _)) = self.machine.credit(group, consumer) {
            self.machine.set_credit(group, consumer, Credit { messages, ..credit });
            self.change_consumers();
        }
    }

    /// Answers a delivery, at the node that has dispatched it. `why` is the reason of a rejection, for the dead letter.
    #[inline]
    pub(crate) fn answer(
        &mut self,
        now_ms: u64,
        receipt: Receipt,
        dispatcher: Option<&Dispatcher>,
        answer: Answer,
        why: Option<Box<str>>,
    ) -> Result<(), Stale> {
        match (dispatcher, answer) {
            (Some(dispatcher), _) => self.send_answer(receipt.group, receipt.consumer, dispatcher, answer, why),
            (None, Answer::End(verdict)) => {
                self.machine.end_lease(now_ms, receipt, verdict)?;
                self.reject_reason = why;
            }
            (None, Answer::Extend(lease_ms)) => self.machine.extend(now_ms, receipt, lease_ms)?,
            (None, Answer::Taken) => self.machine.taken(now_ms, receipt.group, receipt.consumer),
        }
        Ok(())
    }

    /// Tells other nodes that a consumer has come, has gone, or has another credit.
    pub(crate) fn change_consumers(&mut self) {
        self.replicated.iter_mut().for_each(|one| one.change_consumers());
    }

    /// Limits the message's time to live to `ttl_ms`, or else to that of the queue.
    pub(crate) fn bounded(&self, now_ms: u64, message: Message, ttl_ms: Option<u64>) -> Message {
        match ttl_ms.or(self.definition.ttl.map(millis)) {
            Some(ttl_ms) => message.expiring_at(message.expires_at_ms().min(now_ms.saturating_add(ttl_ms))),
            None => message,
        }
    }

    /// Removes a group and ends the streams of its consumers.
    pub(crate) fn remove_group(&mut self, group: GroupId, wakers: &mut Vec<Waker>) {
        if let Some((replicated, name)) = self.replicated.as_mut().zip(self.machine.name_of(group)) {
            replicated.replica.remove_group(name);
            replicated.change_consumers();
        }
        self.machine.remove_group(group);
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
                self.draft.change(Change::Drop(id));
            }
        }
    }
}

/// Calls of a queue into its `Machine`, and the changes that the store and the consumers have to follow.
impl QueueState {
    pub(super) fn redundancy(&self, queues: &Queues) -> Redundancy {
        self.definition.redundancy(queues.replicator.redundancy.get().copied().unwrap_or_default())
    }

    /// Returns the number of nodes that should hold all messages.
    pub(crate) fn holders(&self, queues: &Queues) -> usize {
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
            replicated.add_group(queues.services.clock.cluster_time(), &self.machine, group, encode);
        }
    }

    /// Passes the ends of messages to the replica.
    #[cold]
    pub(crate) fn share_events(&mut self, now_ms: u64, events: &[Event<Shared>]) {
        if let Some(replicated) = &mut self.replicated {
            replicated.handle_events(now_ms, &self.machine, events, self.definition.sync == Durability::Batch);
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
                GroupChange::Added { group, name, options } => {
                    self.update_group_order();
                    self.keep_group(queues, group, &name, options, 0);
                }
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
    pub(crate) fn end_replication(&mut self, now_ms: u64) {
        if let Some(mut replicated) = self.replicated.take() {
            replicated.detach_proxies(now_ms, &mut self.machine, &mut self.inboxes);
            self.machine.set_role(now_ms, Role::Leader);
        }
    }

    pub(crate) fn merge(&mut self, queues: &Queues, summary: &Summary, wakers: &mut Vec<Waker>) {
        if let Some(changes) = self.replicated.as_mut().map(|one| one.replica.merge(summary)) {
            self.apply(queues, &changes, wakers);
        }
    }
}

/// Statistics of a queue in the whole cluster, also at a node that does not hold all messages.
impl QueueState {
    /// Returns the statistics of the leader; `None` if the local node has all messages.
    pub(crate) fn stats_at_leader(&self) -> Option<&QueueStats> {
        self.replicated.as_ref()?.stats_at_leader()
    }

    /// Returns the number of messages in the whole cluster.
    pub(crate) fn messages(&self) -> usize {
        self.stats_at_leader().map_or(0, |stats| count(stats.messages.total)).max(self.machine.len())
    }

    /// Returns true if [`messages`](Self::messages) rests on the word of a holder.
    pub(crate) fn knows_all_messages(&self, queues: &Queues) -> bool {
        let Some(cluster) = queues.services.cluster().filter(|one| !one.has_ended() && !self.definition.local) else {
            return true;
        };
        let now_ms = queues.services.clock.now_ms();
        cluster.is_awake(now_ms)
            && self.replicated.as_ref().is_some_and(|one| one.knows_all_messages(now_ms, &cluster.membership()))
    }

    /// Returns the bytes of these messages.
    pub(crate) fn bytes(&self) -> u64 {
        self.stats_at_leader().map_or(0, |stats| stats.bytes.total).max(self.machine.bytes())
    }

    /// Returns the publishing time of the oldest of them, unless that message is only on a disk.
    pub(crate) fn oldest(&self) -> Option<SystemTime> {
        match self.stats_at_leader() {
            Some(stats) => stats.oldest_unix_ms.map(time_of),
            None => self.machine.first_item().map(|item| item.0.published_at()),
        }
    }

    /// Returns the statistics of a group in the whole cluster. `here` are those of the local queue.
    pub(crate) fn group_stats(&self, name: &str, here: GroupStats) -> GroupStats {
        self.stats_at_leader().map_or(here, |stats| stats.of_group(name, here))
    }
}

/// Deliveries and verdicts between the queue's leader and the consumers of other nodes.
impl QueueState {
    /// Returns true if a local consumer gets messages now.
    pub(crate) fn is_active(&mut self, queues: &Queues, group: GroupId, consumer: ConsumerId) -> bool {
        let Some(replicated) = &mut self.replicated else { return true };
        let now_ms = queues.services.clock.now_ms();
        let Some(cluster) = queues.services.cluster().filter(|cluster| cluster.is_awake(now_ms)) else { return false };
        let is_stalled = replicated.stalled_by(&self.machine).is_some()
            && self
                .machine
                .groups()
                .any(|(id, _, options)| id == group && options.mode == primer_core::queue::Mode::AtMostOnce);
        replicated.knows_consumers(now_ms, cluster.membership().queues())
            && !is_stalled
            && self.machine.credit(group, consumer).is_some_and(|(_, is_standby)| !is_standby)
    }

    /// Adds consumers and verdicts for a node to `part`, and about `room` bytes of deliveries. Returns true if more are
    /// waiting.
    pub(super) fn send_dispatches(
        &mut self,
        queues: &Queues,
        now_ms: u64,
        to: NodeId,
        room: usize,
        part: &mut Part,
    ) -> bool {
        let Some(replicated) = &mut self.replicated else { return false };
        replicated.send_consumers(&self.machine, &self.inboxes, to, part);
        let mut encoder = copies::Encoder::default();
        replicated.send_dispatches(&self.inboxes, to, room, part, |item, message_id| {
            encoder.encode(queues, now_ms, &item.0, message_id)
        })
    }

    /// Sends the answer of a local consumer to the node that has dispatched.
    pub(crate) fn send_answer(
        &mut self,
        group: GroupId,
        consumer: ConsumerId,
        dispatcher: &Dispatcher,
        answer: Answer,
        reason: Option<Box<str>>,
    ) {
        let (Some(replicated), Some(inbox)) = (&mut self.replicated, self.inboxes.get(&(group, consumer))) else {
            return;
        };
        if !matches!(answer, Answer::Extend(_)) {
            inbox.dispatched_elsewhere.fetch_sub(1, Ordering::Relaxed);
        }
        replicated.send_answer(&mut self.machine, group, consumer, dispatcher, answer, reason.map(String::from));
    }

    /// Gives a delivery of another node to its local consumer.
    pub(crate) fn receive_dispatch(
        &mut self,
        queues: &Queues,
        now_ms: u64,
        node: NodeId,
        writer: u64,
        dispatch: &wire::Dispatch,
        wakers: &mut Vec<Waker>,
    ) {
        let inbox_in = |group| self.inboxes.get_key_value(&(group, ConsumerId(dispatch.consumer)));
        let found = self.machine.groups().find_map(|(group, ..)| inbox_in(group));
        let (Some((&(group, consumer), inbox)), Some((item, message_id))) =
            (found, copies::decode(now_ms, &dispatch.message))
        else {
            return queues.services.drops.add(Reason::Abandoned, u64::from(dispatch.lease.is_none()));
        };
        let parcel = Parcel::of_dispatch(node, writer, dispatch, Shared(Arc::new(item)), message_id);
        inbox.dispatched_elsewhere.fetch_add(1, Ordering::Relaxed);
        let takes_no_more = self.machine.credit(group, consumer).is_none_or(|(credit, _)| credit.messages == 0);
        match parcel.dispatcher.as_deref().filter(|_| parcel.lease.is_some() && takes_no_more) {
            Some(dispatcher) => self.send_answer(group, consumer, dispatcher, Answer::End(Verdict::Release), None),
            None => inbox.put(parcel, wakers),
        }
    }
}

/// Task that exchanges the packets about queues, and keeps the time of the replicas.
impl QueueState {
    /// Returns the commit that has to be durable before a part is confirmed.
    pub(crate) fn commit_to_confirm(&mut self, queues: &Queues, part: &Part) -> Option<CommitId> {
        if part.update.as_ref().is_some_and(|update| update.wants_stored) {
            // This commit also stands for the copies of earlier drafts.
            return queues.services.storage().map(|storage| storage.store().submit(std::mem::take(&mut self.draft)));
        }
        let syncs_copies = !part.copies.is_empty() && self.redundancy(queues).copy_sync == CopySync::Batch;
        syncs_copies.then(|| self.submit(queues))?
    }

    /// Holds the next parts back until a commit is durable.
    pub(crate) fn sync_first(&mut self, queues: &Arc<Queues>, key: QueueKey, commit: Option<CommitId>, holds: Holds) {
        let (Some(commit), Some(replicated)) = (commit, &mut self.replicated) else { return };
        let unsynced = replicated.unsynced.get_or_insert(Unsynced { first: commit, last: commit, holds });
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

    /// Returns the share of the parts that is held back. Removes copies refused by the disk.
    pub(crate) fn holds(&mut self, queues: &Queues) -> Option<Holds> {
        let replicated = self.replicated.as_mut()?;
        let store = queues.services.storage()?.store();
        let ended = replicated.unsynced.take_if(|unsynced| store.outcome(unsynced.last).is_some());
        if ended.is_some_and(|ended| store.last_failed() >= Some(ended.first)) {
            self.machine.end_void();
        }
        replicated.unsynced.map(|unsynced| unsynced.holds)
    }

    pub(crate) fn answer_waiters(&mut self, queues: &Queues, now_ms: u64) {
        let redundancy = self.redundancy(queues);
        let Some(replicated) = &mut self.replicated else { return };
        while let Some((waiter, copied)) = replicated.next_settled(now_ms, redundancy) {
            match copied {
                Copied::Fully => {}
                Copied::Partly => queues.replicator.count_under_replicated(waiter.messages),
                Copied::Refused => queues.services.drops.add(Reason::TooFewCopies, waiter.messages),
            }
            waiter.token.confirm(if copied == Copied::Refused { Err(Refused::TooFewCopies) } else { Ok(()) });
        }
        if let Some(cluster) = queues.services.cluster() {
            replicated.slow_nodes(now_ms).for_each(|node| cluster.note_long_wait(node));
        }
    }
}

/// Moves of undeliverable messages from their queues to the queues of dead letters.
impl QueueState {
    pub(crate) fn leaves(&self, position: Position, verdict: &dead_letter::Verdict) -> Vec<(QueueId, Position)> {
        let Some(kept) = &self.kept else { return Vec::new() };
        let of_queue = verdict.is_gone.then_some(kept.id);
        let of_group = verdict.group.and_then(|group| kept.groups.get(&group).copied());
        of_queue.into_iter().chain(of_group).map(|queue| (queue, position)).collect()
    }

    /// Moves all collected messages to the dead letters, as part of the draft. Returns the pending moves, with true for
    /// those in the draft and false for those that have to be repeated.
    pub(super) fn dead_letter_all(&mut self, queues: &Arc<Queues>, now_ms: u64) -> Vec<(bool, PendingDeadLetter)> {
        let dead_letters = std::mem::take(&mut self.dead_letters);
        let draft = &mut self.draft;
        let mut ended = Vec::new();
        let mut unsure = Vec::new();
        for dead_letter in dead_letters {
            let position = dead_letter.position;
            match dead_letter.attempt(queues, now_ms, draft) {
                Ok(one) => unsure.push(one),
                Err(Ended) => ended.push(position),
            }
        }
        ended.into_iter().for_each(|position| self.let_go_of_floor(position));
        unsure
    }
}

/// Effects of a queue's state machine.
impl QueueState {
    /// Returns true if the number of a delivery is stored: from the second one on, because the limit applies across
    /// restarts. After a start, the first one is stored too: the message may have ended the process.
    fn stores_attempt(&self, position: Position, attempt: u32) -> bool {
        attempt > 1 || self.definition.max_deliveries > 0 && self.is_restored(position)
    }

    /// Notes whether a delivered message holds up many others of its key.
    #[inline]
    pub(crate) fn note_blocker(&mut self, group: GroupId, item: &Shared, attempts: Attempts) {
        let Some(key) = item.0.key else { return };
        if attempts.failed > 0 && self.holds_up_many(group, key) {
            self.blocker = Some((group, item.clone()));
        } else {
            self.blocker.take_if(|(blocked, blocker)| (*blocked, blocker.0.key) == (group, Some(key)));
        }
    }

    /// Returns an ordering key whose first message keeps failing while many others wait for it.
    pub(crate) fn blocked_key(&self) -> Option<String> {
        let (group, Shared(item)) = self.blocker.as_ref()?;
        let is_blocked = self.holds_up_many(*group, item.key?);
        item.ordering_key().filter(|_| is_blocked).map(|key| String::from_utf8_lossy(key).into_owned())
    }

    fn holds_up_many(&self, group: GroupId, key: u64) -> bool {
        self.machine.waiting_for_key(group, key) >= BLOCKED_MESSAGES_MIN || self.machine.is_blocked_by_keys(group)
    }

    pub(crate) fn note_attempt(&mut self, group: GroupId, position: Position, attempts: Attempts) {
        // The end of the process counts as a failure only for a message that has given cause before. The others have
        // probably waited behind the culprit, and become suspects without a count.
        let failed = if attempts.is_redelivery() { attempts.number() } else { 0 };
        if attempts.is_suspect() || self.machine.retry_count(group) < STORED_RETRIES_MAX {
            self.store_failures(group, position, attempts, failed);
        }
    }

    /// Takes back the failure that was stored in advance for a delivery, which has now ended without blame.
    pub(super) fn note_excused(&mut self, group: GroupId, position: Position, attempts: Attempts) {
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
            self.draft.change(Change::Lease { queue: *queue, position: position.0, tag, ticket: None });
            kept.attempted_below = kept.attempted_below.max(position.0 + 1);
        }
    }

    /// Deletes the stored numbers of deliveries of a message that has left the queue. `last` is the group that has
    /// finished it after so many `attempts`; `None` if it has ended for all groups at once.
    pub(crate) fn forget_attempts(&mut self, last: Option<GroupId>, position: Position, attempts: u32) {
        let Some(kept) = &self.kept else { return };
        // The attempts are unknown if another node, an operator or a limit has ended the message.
        let may_be_stored = attempts == 0 && position.0 < kept.attempted_below;
        if !may_be_stored && !self.stores_attempt(position, attempts) {
            return;
        }
        let groups = last.map_or_else(|| kept.groups.keys().copied().collect(), |last| vec![last]);
        groups.into_iter().for_each(|group| self.group_is_done(group, position));
    }

    /// Returns true if the message was in the store when the process started.
    fn is_restored(&self, position: Position) -> bool {
        self.kept.as_ref().is_some_and(|kept| position.0 < kept.restored_below)
    }

    /// Removes a message from the store.
    pub(crate) fn note_gone(&mut self, queues: &Queues, Position(position): Position, left: &Left<Shared>) {
        let floor = self.floor();
        let Some(kept) = &mut self.kept else { return };
        kept.latency_probe.on_finished(position, || queues.services.clock.now_ms());
        let at = match (location(left), left) {
            // The removal has to be written even if the message never is: a start keeps an identifier only if the store
            // knows its position.
            (Location::Released(_), Left::Item(item)) if item.0.id().is_some() => Location::Nowhere,
            (at, _) => at,
        };
        kept.has_stored_gone |= !matches!(at, Location::Released(_));
        self.draft.change(Change::Gone { queue: kept.id, position, floor, at });
    }

    /// Removes stored messages from the store: for one group, or for all.
    pub(crate) fn note_all_gone(&mut self, group: Option<GroupId>, positions: Bitmap) {
        let floor = self.floor();
        let Some(kept) = &mut self.kept else { return };
        let Some(queue) = group.map_or(Some(kept.id), |group| kept.groups.get(&group).copied()) else { return };
        kept.has_stored_gone = true;
        // The groups may have stored the attempts of these messages.
        for queue in kept.groups.values().filter(|_| group.is_none() && positions.first() < kept.attempted_below) {
            self.draft.change(Change::AllGone { queue: *queue, positions: positions.clone(), floor });
        }
        self.draft.change(Change::AllGone { queue, positions, floor });
    }

    pub(crate) fn group_is_done(&mut self, group: GroupId, position: Position) {
        let floor = self.floor();
        let Some(kept) = &mut self.kept else { return };
        let Some(queue) = kept.groups.get(&group) else { return };
        kept.has_stored_gone = true;
        let position = position.0;
        let at = Location::Nowhere;
        self.draft.change(Change::Gone { queue: *queue, position, floor, at });
    }

    /// Forgets the identifier of a message that was not accepted, so that a repeated publish is not a duplicate.
    pub(crate) fn unremember(&mut self, item: &Item, position: Position) {
        let Some(id) = &item.unique_id() else { return };
        if self.machine.unremember(id, position)
            && let Some(kept) = &self.kept
        {
            self.draft.change(Change::Remove { queue: kept.id, key: record::id_key(id) });
        }
    }

    pub(crate) fn forget_ids(&mut self, queues: &Queues) {
        self.machine.limit_ids(queues.services.budget.limit() / DEDUPE_MEMORY_PART);
        let forgotten = self.machine.take_forgotten_ids();
        let Some(kept) = &self.kept else { return };
        for id in forgotten {
            self.draft.change(Change::Remove { queue: kept.id, key: record::id_key(&id) });
        }
    }
}

/// Removal of groups without consumers.
impl QueueState {
    /// Makes room for another group by removing the group that has been idle for the longest time among those that
    /// never acknowledged a message. With `of`, only the groups of that tenant count. Returns `None` if there is none.
    pub(super) fn remove_unused_group(&mut self, queue: &str, now: SteadyTime, of: Option<TenantId>) -> Option<()> {
        self.definition.group_expiry?; // idle groups are never removed
        let unused = self.machine.idle_groups(now).filter(|idle| !idle.has_worked);
        let is_eligible = |idle: &Idle| of.is_none_or(|tenant| self.group_creators.get(&idle.group) == Some(&tenant));
        let oldest = unused.filter(is_eligible).min_by_key(|idle| idle.since)?;
        self.end_idle_group(queue, oldest, now);
        Some(())
    }

    /// Returns true if a tenant has created its share of the groups.
    pub(super) fn has_share_of_groups(&mut self, tenant: TenantId) -> bool {
        self.group_creators.retain(|group, _| self.machine.groups().any(|(known, ..)| known == *group));
        let creators =
            self.machine.groups().map(|(group, ..)| self.group_creators.get(&group).copied().unwrap_or_default());
        has_share_of(tenant, GROUPS_MAX, creators)
    }

    fn end_idle_group(&mut self, queue: &str, idle: Idle, now: SteadyTime) {
        let group = self.machine.groups().find(|(id, ..)| *id == idle.group).map_or("", |(_, name, _)| name);
        let hours = now.ms_since(idle.since) / 3_600_000;
        tracing::info!(queue, group, idle_hours = hours, "removing idle consumer group");
        self.remove_group(idle.group, &mut Vec::new());
    }

    /// Removes groups that have had no consumer for too long, and records in the store since when the others have been
    /// idle.
    pub(crate) fn look_at_groups(&mut self, name: &str, queues: &Queues) {
        let now = queues.services.clock.steady_time(); // steady time, because groups outlive the process
        let expiry_ms = self.definition.group_expiry.map_or(u64::MAX, millis);
        let idle: Vec<Idle> = self.machine.idle_groups(now).collect();
        if self.replicated.is_some() && queues.services.lacks_members() {
            // An absent node may have consumers.
            return idle.into_iter().for_each(|one| self.machine.restore_idle(Idle { since: now, ..one }));
        }
        for one in &idle {
            let idle_ms = now.ms_since(one.since);
            if idle_ms >= expiry_ms {
                self.end_idle_group(name, *one, now);
            }
        }
        let Some(kept) = &mut self.kept else { return };
        for (group, id) in &kept.groups {
            let idle = idle.iter().find(|idle| idle.group == *group);
            let is_noted = |idle: &&Idle| now.ms_since(idle.since) >= NOTED_MS;
            let value = idle.filter(is_noted).map(|idle| record::IdleRecord::new(*idle).to_bytes());
            let queue = *id;
            let key = record::IDLE.into();
            match value {
                Some(value) if kept.noted.insert(*group) => self.draft.change(Change::Put { queue, key, value }),
                None if kept.noted.remove(group) => self.draft.change(Change::Remove { queue, key }),
                _ => {}
            }
        }
    }
}

/// Entries about a queue in the store: the definition, the groups, the pause and the identifiers of messages.
impl QueueState {
    /// Records the queue in the store, unless it is there already or belongs in memory only.
    pub(crate) fn begin_keeping(&mut self, name: &str, queues: &Queues) {
        let Some(storage) = queues.services.storage() else { return };
        if self.definition.sync == Durability::Memory || self.kept.is_some() || self.is_ended {
            return;
        }
        let id = storage.store().new_queue();
        self.draft.change(Change::Define { queue: id, name: record::queue_name(name) });
        self.kept = Some(Box::new(StoredQueue::new(id, 0)));
        if self.is_own {
            self.keep_definition();
        }
        self.replicated.iter_mut().for_each(|one| one.replica.tell_all());
        if self.machine.is_paused() {
            self.keep_paused();
        }
        let groups: Vec<(GroupId, Box<str>, GroupOptions)> =
            self.machine.groups().map(|(group, name, options)| (group, name.into(), options)).collect();
        for (group, name, options) in groups {
            self.keep_group(queues, group, &name, options, 0);
        }
    }

    /// Returns true if messages are to be written to the store. A queue that is on the disk stays there, even if its
    /// definition changes to memory only.
    pub(crate) fn may_keep(&self, queues: &Queues) -> bool {
        queues.services.storage().is_some() && (self.kept.is_some() || self.definition.sync != Durability::Memory)
    }

    /// Records the queue's own definition in the store.
    pub(crate) fn keep_definition(&mut self) {
        let Some(kept) = &self.kept else { return };
        let value = serde_json::to_vec(&*self.definition).unwrap_or_default().into();
        self.draft.change(Change::Put { queue: kept.id, key: record::DEFINITION.into(), value });
    }

    /// Records a group in the store.
    pub(crate) fn keep_group(&mut self, queues: &Queues, group: GroupId, name: &str, options: GroupOptions, from: u64) {
        let (Some(kept), Some(storage)) = (&mut self.kept, queues.services.storage()) else { return };
        let id = storage.store().new_queue();
        kept.groups.insert(group, id);
        self.draft.change(Change::Define { queue: id, name: record::group_name(kept.id, name) });
        let key = record::OPTIONS.into();
        let value = record::GroupRecord::new(options, from).to_bytes();
        self.draft.change(Change::Put { queue: id, key, value });
    }

    /// Records in the store whether the queue is paused.
    pub(super) fn keep_paused(&mut self) {
        let Some(queue) = self.kept.as_ref().map(|kept| kept.id) else { return };
        let key = record::PAUSED.into();
        self.draft.change(match self.machine.is_paused() {
            true => Change::Put { queue, key, value: Box::default() },
            false => Change::Remove { queue, key },
        });
    }

    /// Records an identifier in the store. Also for a duplicate, which must not be acknowledged before the original is
    /// durable.
    pub(super) fn keep_id(&mut self, queues: &Queues, now_ms: u64, id: &[u8], position: Position) {
        if let (Some(kept), left_ms @ 1..) = (&self.kept, self.machine.window_left_ms(now_ms, Some(id), position)) {
            let until = queues.services.clock.to_steady(now_ms.saturating_add(left_ms)).unwrap_or(SteadyTime::MAX);
            let value = record::IdRecord::new(until, position.0).to_bytes();
            self.draft.change(Change::Put { queue: kept.id, key: record::id_key(id), value });
        }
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
        clock::Stamp,
        node::{Node, queue::Queue},
    };

    const HOUR_MS: u64 = 3_600_000;

    /// Advances the clock by `hours`.
    fn later(node: &Node, hours: u64) {
        let now = node.parts.services.clock.stamp();
        node.parts.services.clock.go_on_from(Stamp { steady_time: now.steady_time.plus_ms(hours * HOUR_MS), ..now });
    }

    /// Runs the removal and returns the remaining groups.
    fn look(node: &Node, queue: &Queue) -> Vec<String> {
        let shared_queue = node.parts.queues.registry.get(queue.name()).unwrap();
        shared_queue.with(&node.parts.queues, |state, _| state.look_at_groups("jobs", &node.parts.queues));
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
    async fn a_group_ends_when_nobody_has_consumed_in_it_for_as_long_as_the_queue_says() {
        let node = Node::builder().start().await.unwrap();
        let queue = node.queue("jobs").unwrap();
        for _ in 0..3 {
            queue.push("x").await.unwrap();
        }
        take_one(&queue, "looks", false).await;
        take_one(&queue, "works", true).await;
        let here = queue.group("here").unwrap().consume(1).unwrap();
        assert_eq!(look(&node, &queue), ["looks", "works", "here"]);
        later(&node, 30 * 24 - 1);
        assert_eq!(look(&node, &queue), ["looks", "works", "here"]);
        later(&node, 1);
        assert_eq!(look(&node, &queue), ["here"]);
        drop(here);
        look(&node, &queue);
        later(&node, 30 * 24);
        assert!(look(&node, &queue).is_empty());
        assert_eq!(queue.info().messages, 3, "what nobody has had waits for the next who comes");
    }

    #[tokio::test]
    async fn who_only_looked_gives_its_place_to_who_comes_and_who_worked_does_not() {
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
    async fn a_restart_does_not_make_a_group_younger() {
        let directory = ScratchDir::new("idle");
        let start = || Node::builder().data_dir(&directory).start();
        for round in 0..3 {
            let node = start().await.unwrap();
            let queue = node.queue("jobs").unwrap();
            if round == 0 {
                queue.push("x").await.unwrap();
                take_one(&queue, "looks", false).await;
            }
            assert_eq!(look(&node, &queue), ["looks"], "{round}");
            later(&node, 11 * 24);
            let is_left = look(&node, &queue).len();
            assert_eq!(is_left, usize::from(round < 2), "{round}");
            queue.push("the time").await.unwrap(); // writes the time as well
            node.shutdown(std::time::Duration::from_secs(1)).await;
        }
    }
}
