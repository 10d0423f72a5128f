//! The queue state shared by all handles: the state machine, the consumers' inboxes and the queue's store draft, all
//! behind one lock.
//!
//! Every input to the state machine is followed by [`SharedQueue::drive`], which processes all events before the lock
//! is released. Consumers are woken afterward.
//!
//! Lock order: a queue, then its dead-letter queue, then an inbox. No other pair of queues is ever locked at the same
//! time, and no queue lock is acquired while an inbox is locked.

mod holding;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::Waker,
};

use parking_lot::Mutex;
use primer_core::{
    commit::{Accepted, Refused},
    limits::READY_HOT_BYTES,
    message::Message,
    queue::{
        ConsumerId, Credit, DeadLetterReason, EndReason, GroupId, GroupOptions, ItemOrStub, Mode, Position,
        PushOutcome, Queue, QueueEvent, ReplicaRole, Stub,
        name::{self, DEFAULT_GROUP},
    },
    shares::TenantId,
};
use primer_mesh::{
    id::NodeId,
    message_id::{MessageId, new_writer},
    queue::{
        ReplicaSummary,
        replicated::{CopyAdmission, IncomingCopy, LoadedCopy, UnsentCopy},
        wire::{QueueMessage, QueuePart},
    },
};
use primer_sets::Bitmap;

use super::{
    dead_letter::{DeadLetterCause, MoveFinished, PendingDeadLetter, leave},
    deferred::{Deferral, DeferredMessage},
    effects::{HeldDeliveries, HeldDelivery, PushInDraft, PushedInDraft, write_deferred},
    inbox::{ConsumerInbox, Parcel},
    load::{self, read},
    options::ConsumeOptions,
    queues::Queues,
    record::{self, REASONS},
    replication::{
        copies::{CopyEncoder, decode},
        outbox::PacketOutbox,
        replicated::{QueueReplication, ReplicationMachine},
        replicator::DELETED,
    },
    state::{KEYS_MEMORY_PART, QueueState},
};
use crate::{
    budget::MessageCharge,
    cluster::Confirmation,
    definition::{Definition, Durability},
    drops::Reason,
    limits::COPIES_DISK_PERCENT,
    message::item::{DeadLetter, Item, PushOptions, SharedItem},
    store::{self, Draft, Location, QueueId, Ticket, content, want},
};
use prost::Message as _;

/// Typical size of a note, in bytes.
const NOTE_BYTES: usize = 112;

/// Stored messages stay cached in memory while usage is below the memory limit divided by this.
const HOT_MEMORY_PART: usize = 2;

/// Messages held by all consumers combined are capped at the memory limit divided by this. Messages waiting in an inbox
/// are not charged to the budget.
const WINDOWS_MEMORY_PART: usize = 4;

/// Bytes of stored messages that a queue may always cache, unless there are many queues. This matches the size of one
/// read.
const HOT_BYTES_MIN: usize = 256 << 10;

/// Approximate memory usage of an empty queue, in bytes.
pub(super) const QUEUE_BYTES: usize = 2_048;

/// Maximum capacity of the event buffer that a queue keeps for reuse.
const EVENTS_KEPT_MAX: usize = 4_096;

/// Delay before a failed read is retried, in milliseconds.
const READ_RETRY_MS: u64 = 200;

/// Identifies a queue within a process. Never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct QueueKey(pub(crate) u64);

/// The queue state shared by all handles.
pub(crate) struct SharedQueue {
    pub(crate) name: Arc<str>,
    pub(crate) key: QueueKey,
    /// True once the queue has been defined or has received a message. Until then, it only has waiting consumers and is
    /// not listed.
    is_known: AtomicBool,
    /// True if the queue was created implicitly by using its name, and no frontend has checked yet whether that is
    /// allowed.
    pub(crate) is_begun: AtomicBool,
    pub(crate) state: Mutex<QueueState>,
}

/// The result of a successful push.
#[derive(Debug)]
pub(crate) struct AcceptedPush {
    pub(crate) position: Position,
    pub(crate) is_duplicate: bool,
    /// The state machine's acceptance. An on-disk queue also needs the store's.
    pub(crate) accepted: Accepted,
    /// Where the message goes in the store. `None` for a duplicate or an in-memory queue.
    pub(crate) destination: Option<content::SoleDestination>,
    /// True if the publisher does not wait for the store.
    pub(crate) is_immediate: bool,
}

/// A message to push.
#[derive(Debug)]
pub(crate) struct Offer<'a> {
    pub(crate) message: Message,
    pub(crate) options: PushOptions,
    /// Current time in Unix milliseconds.
    pub(crate) unix_ms: u64,
    /// Publish time, or `None` for the current time.
    pub(crate) time_unix_ms: Option<u64>,
    pub(crate) ticket: Option<&'a Arc<Ticket>>,
    /// True if the message is moving within the node or is covered by a reserve. It is then accepted regardless of
    /// memory usage, even during shutdown.
    pub(crate) is_own: bool,
    /// For a message that another node has accepted, its ID and the remainder of its deduplication window. The
    /// watermarks don't apply.
    pub(crate) copy_of: Option<(MessageId, u64)>,
    /// True if there is no publisher to report under-replication to.
    pub(crate) accepts_under_replication: bool,
}

impl std::fmt::Debug for SharedQueue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("SharedQueue").field(&self.name).finish()
    }
}

impl SharedQueue {
    pub(crate) fn new(name: &str, key: QueueKey, definition: Definition, is_own: bool) -> Self {
        let machine = Queue::new(definition.terms(name.starts_with(name::DEAD)));
        let state = QueueState {
            group_creators: BTreeMap::new(),
            machine,
            definition: Arc::new(definition),
            is_own,
            kept: None,
            inboxes: BTreeMap::new(),
            events: Vec::new(),
            dead_letters: Vec::new(),
            reject_reason: None,
            draft: Draft::default(),
            charge: MessageCharge::default(),
            trimmed_bytes: 0,
            trimmed_at_ms: None,
            blocker: None,
            armed_ms: u64::MAX,
            is_loading: false,
            is_ended: false,
            idle_since_ms: None,
            begun_by: None,
            holding: HeldDeliveries::default(),
            uncommitted: BTreeMap::new(),
            deferred: None,
            replicated: None,
            found_replica: None,
        };
        Self {
            name: name.into(),
            key,
            is_known: AtomicBool::new(false),
            is_begun: AtomicBool::new(false),
            state: Mutex::new(state),
        }
    }

    pub(crate) fn is_known(&self) -> bool {
        self.is_known.load(Ordering::Acquire)
    }

    pub(crate) fn is_dead(&self) -> bool {
        self.name.starts_with(name::DEAD)
    }

    /// Runs `act` under the lock, processes the resulting events, and wakes the affected consumers after unlocking.
    pub(crate) fn with<R>(self: &Arc<Self>, queues: &Arc<Queues>, act: impl FnOnce(&mut QueueState, u64) -> R) -> R {
        let now_ms = queues.services.clock.now_ms();
        let mut wakers = Vec::new();
        let mut state = self.state.lock();
        let result = act(&mut state, now_ms);
        self.drive(queues, &mut state, now_ms, &mut wakers);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        result
    }

    /// Like [`with`](Self::with), but runs `act` for each input while taking the lock only once. Also passes the
    /// wall-clock time.
    pub(crate) fn with_each<I>(
        self: &Arc<Self>,
        queues: &Arc<Queues>,
        inputs: impl IntoIterator<Item = I>,
        mut act: impl FnMut(&mut QueueState, (u64, u64), I),
    ) {
        let now_ms = queues.services.clock.now_ms();
        let unix_ms = queues.services.clock.unix_ms();
        let mut wakers = Vec::new();
        let mut state = self.state.lock();
        for input in inputs {
            act(&mut state, (now_ms, unix_ms), input);
            self.drive(queues, &mut state, now_ms, &mut wakers);
        }
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    pub(crate) fn definition(&self) -> Arc<Definition> {
        Arc::clone(&self.state.lock().definition)
    }

    /// Marks the queue as existing, so that it is listed and recorded in the store.
    pub(crate) fn mark_as_existing(&self, queues: &Queues, state: &mut QueueState) {
        if !self.is_known.swap(true, Ordering::AcqRel) {
            state.start_persisting(&self.name, queues);
        }
    }

    /// Accepts a message. For an on-disk queue, the caller must write the message with [`AcceptedPush::destination`],
    /// together with or after the state's draft.
    pub(crate) fn accept(
        &self,
        queues: &Queues,
        state: &mut QueueState,
        now_ms: u64,
        offer: Offer<'_>,
    ) -> Result<AcceptedPush, Refused> {
        let overflow = state.overflow_for(&offer, self.is_dead());
        let cost = crate::message::item::cost(offer.message.len()) as u64;
        state.make_room(queues, &offer, overflow)?;
        self.mark_as_existing(queues, state);
        self.replicate(queues, state, now_ms);
        let message_id = match offer.copy_of {
            Some((message_id, _)) => Some(message_id),
            None => state.next_message_id(queues, now_ms, !offer.accepts_under_replication)?,
        };
        let PushOptions { priority, delay_ms, ttl_ms, mut extra } = offer.options;
        let due_ms = (delay_ms > 0).then(|| now_ms.saturating_add(delay_ms));
        extra.due_at = due_ms.and_then(|due_ms| queues.services.clock.to_steady(due_ms));
        let at = match (&state.kept, offer.ticket) {
            (Some(_), Some(ticket)) => {
                state.make_room_on_disk(queues, offer.is_own, overflow)?;
                Location::With(Arc::clone(ticket))
            }
            _ => Location::Nowhere,
        };
        let expires_at_ms = offer.message.expires_at_ms();
        let message = state.bounded(now_ms, offer.message, ttl_ms);
        let is_bounded = message.expires_at_ms() < expires_at_ms;
        extra.expires_at = queues.services.clock.to_steady(message.expires_at_ms()).filter(|_| is_bounded);
        let time_unix_ms = offer.time_unix_ms.unwrap_or(offer.unix_ms);
        let mut note = Vec::new();
        if state.kept.is_some() {
            note.reserve(NOTE_BYTES);
            record::note(&mut note, priority, time_unix_ms, &extra, message_id);
        }
        let user = extra.user.clone();
        let item = Item::new(message, at, time_unix_ms, priority, extra);
        let id = item.unique_id();
        let machine = &mut state.machine;
        let item = SharedItem(Arc::new(item));
        let pushed = match offer.copy_of {
            Some((_, window_ms)) => PushOutcome::New(
                machine.replication().push_accepted(now_ms, priority, due_ms, id.as_deref().zip(Some(window_ms)), item),
                machine.confirm(),
            ),
            None => machine.push_with_overflow(overflow, now_ms, priority, due_ms, id.as_deref(), item)?,
        };
        let (position, accepted, is_duplicate) = match pushed {
            PushOutcome::New(position, accepted) => (position, accepted, false),
            PushOutcome::Duplicate(position, accepted) => (position, accepted, true),
        };
        if let (Some(replicated), Some(message_id), false) = (&mut state.replicated, message_id, is_duplicate) {
            replicated.replica.insert(position.0, message_id);
        }
        if !is_duplicate {
            state.trimmed_bytes = state.trimmed_bytes.saturating_sub(cost);
        }
        let is_immediate = state.definition.sync != Durability::Batch;
        let kept = state.kept.as_ref().filter(|_| !is_duplicate);
        let destination =
            kept.map(|kept| content::SoleDestination { queue: kept.id, position: position.0, note, user });
        let has_id = id.is_some();
        id.into_iter().for_each(|id| state.persist_dedupe_id(queues, now_ms, &id, position));
        if let Some(ticket) = offer.ticket.filter(|_| destination.is_some()) {
            ticket.add();
            // A copy is settled by consumers on another node.
            let has_consumers = !state.inboxes.is_empty() || state.replicated.is_some();
            let may_finish_soon = has_consumers && !has_id && due_ms.is_none();
            if may_finish_soon
                && let Some(kept) = &mut state.kept
                && let Some(storage) = queues.services.storage()
            {
                kept.latency_probe.on_arrival(now_ms, storage.store().delivery_wait(), position.0, ticket);
            }
        }
        Ok(AcceptedPush { position, is_duplicate, accepted, destination, is_immediate })
    }

    /// Returns a group, creating it if necessary.
    pub(crate) fn group(
        self: &Arc<Self>,
        queues: &Arc<Queues>,
        name: &str,
        options: Option<GroupOptions>,
        from_now: bool,
        tenant: TenantId,
    ) -> Option<GroupId> {
        self.with(queues, |state, _| {
            let options = options.unwrap_or_else(|| state.definition.group_settings(name).initial_options());
            let needs_place =
                name != DEFAULT_GROUP && state.machine.inspect().groups().all(|(_, known, _)| known != name);
            if needs_place && state.has_reached_group_quota(tenant) {
                state.remove_unused_group(&self.name, queues.services.clock.steady_time(), Some(tenant))?;
            }
            let added = state.machine.consumers().add_group(name, options, from_now);
            let (group, is_new) = match added {
                Some(added) => added,
                None => {
                    state.remove_unused_group(&self.name, queues.services.clock.steady_time(), None)?;
                    state.machine.consumers().add_group(name, options, from_now)?
                }
            };
            if is_new {
                let from = if from_now { state.machine.inspect().next_position().0 } else { 0 };
                if tenant != TenantId::NOBODY {
                    state.group_creators.insert(group, tenant);
                }
                state.update_group_order();
                state.persist_group(queues, group, name, options, from);
                state.share_group(queues, group);
                if from_now && let Some(replicated) = &mut state.replicated {
                    replicated.replica.skip_unseen(name);
                }
            }
            Some(group)
        })
    }

    /// Returns the names of the groups for which `is_wanted` returns true.
    pub(crate) fn group_names(&self, is_wanted: impl Fn(&Queue<SharedItem>, GroupId) -> bool) -> Vec<Box<str>> {
        let machine = &self.state.lock().machine;
        machine
            .inspect()
            .groups()
            .filter(|(group, _, _)| is_wanted(machine, *group))
            .map(|(_, name, _)| name.into())
            .collect()
    }

    /// Ends all consumers' streams after the messages that were already dispatched to them.
    pub(crate) fn close_inboxes(&self) {
        let mut wakers = Vec::new();
        let mut state = self.state.lock();
        for ((group, consumer), inbox) in state.inboxes.clone() {
            inbox.close(&mut wakers);
            // Otherwise, each acknowledgement would refill the inbox from the backlog.
            if !inbox.is_proxy {
                state.set_prefetch(group, consumer, 0);
            }
        }
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Stops dispatching to this node's consumers, without ending their streams.
    pub(crate) fn revoke_credit(self: &Arc<Self>, queues: &Arc<Queues>) {
        self.with(queues, |state, _| {
            for ((group, consumer), _) in state.inboxes.clone().into_iter().filter(|(_, inbox)| !inbox.is_proxy) {
                state.set_prefetch(group, consumer, 0);
            }
        });
    }

    /// Returns the number of messages that this node's consumers hold, whichever node dispatched them. `is_counted`
    /// selects the groups by their mode.
    pub(crate) fn held_by_consumers(&self, is_counted: fn(Mode) -> bool) -> usize {
        let state = self.state.lock();
        let queue = state.machine.inspect();
        let is_in_counted_group =
            |group| queue.groups().any(|(id, _, options)| id == group && is_counted(options.mode));
        let local = state.inboxes.iter().filter(|((group, _), inbox)| !inbox.is_proxy && is_in_counted_group(*group));
        local.map(|((group, consumer), _)| state.held_by(*group, *consumer)).sum()
    }

    /// Adds a consumer to a group. Takes both the ID and the name, because a new group may reuse a removed group's ID.
    /// If the node is stopping, the consumer's stream ends immediately.
    pub(crate) fn attach(
        self: &Arc<Self>,
        queues: &Arc<Queues>,
        group: GroupId,
        name: &str,
        options: ConsumeOptions,
    ) -> Option<(ConsumerId, Arc<ConsumerInbox>)> {
        self.with(queues, |state, _| {
            if state.is_ended || state.machine.inspect().group_named(name) != Some(group) {
                return None;
            }
            let consumer = state.machine.consumers().attach(group, Credit::default())?;
            let inbox = Arc::new(ConsumerInbox::new(options, false));
            state.inboxes.insert((group, consumer), Arc::clone(&inbox));
            if queues.services.is_stopping() {
                inbox.close(&mut Vec::new());
            } else {
                state.configure_consumer(group, consumer, &inbox);
            }
            Some((consumer, inbox))
        })
    }
}

/// Calls into the queue's [`ReplicationMachine`], and the resulting changes to the store and consumers.
impl SharedQueue {
    /// Creates the queue's replica if the node is in a cluster and the queue is not local.
    pub(crate) fn replicate(&self, queues: &Queues, state: &mut QueueState, now_ms: u64) {
        if state.replicated.is_some() || !queues.replicator.is_on() || state.definition.local || state.is_ended {
            return;
        }
        let Some(view) = queues.services.queue_view() else { return };
        let found = state.found_replica.take().unwrap_or_default();
        let writer = new_writer(queues.services.clock.cluster_time(), view.own, crate::system::random()) | 1;
        let (machine, stored) =
            ReplicationMachine::new(Arc::clone(&self.name), writer, Arc::clone(&view), &mut state.machine, &found);
        let is_paused = state.machine.is_paused();
        state.replicated = Some(Box::new(QueueReplication::new(machine)));
        state.machine.replication().set_role(now_ms, ReplicaRole::Follower);
        let mut wakers = Vec::new();
        state.merge(queues, &stored, &mut wakers);
        self.merge_tombstone(queues, state, &mut wakers);
        wakers.into_iter().for_each(Waker::wake);
        if is_paused != stored.is_paused() {
            state.set_paused(queues, is_paused);
        }
        let groups: Vec<GroupId> = state.machine.inspect().groups().map(|(group, ..)| group).collect();
        groups.into_iter().for_each(|group| state.share_group(queues, group));
        let holders = state.holders(queues);
        if let Some(replicated) = &mut state.replicated {
            replicated.place(now_ms, view, holders);
        }
    }

    /// Removes the messages and groups that were removed by the queue's last deletion on another node.
    pub(crate) fn merge_tombstone(&self, queues: &Queues, state: &mut QueueState, wakers: &mut Vec<Waker>) {
        if let Some(Ok(tombstone)) =
            queues.tables.value(DELETED, &self.name).map(|bytes| ReplicaSummary::decode(&*bytes))
        {
            state.merge(queues, &tombstone, wakers);
        }
    }

    /// Sets the queue's role before it dispatches, and schedules it with the replication task.
    #[cold]
    pub(crate) fn prepare_dispatch(&self, queues: &Queues, state: &mut QueueState, now_ms: u64) {
        if state.definition.local {
            return state.end_replication(now_ms);
        }
        if self.is_known() || state.machine.inspect().groups().next().is_some() {
            self.replicate(queues, state, now_ms);
        }
        state.place(queues, now_ms);
        let Some(replicated) = &mut state.replicated else { return };
        replicated.consumers().arrange(now_ms, &mut state.machine, &mut state.inboxes);
        let is_awake = queues.services.cluster().is_some_and(|cluster| cluster.is_awake(now_ms));
        state
            .machine
            .replication()
            .set_role(now_ms, if is_awake { replicated.role(now_ms) } else { ReplicaRole::Follower });
        if !std::mem::replace(&mut replicated.is_scheduled, true) {
            queues.replicator.add(|work| work.changed.push(self.key.0));
        }
    }

    /// Like [`QueueState::await_copies`], for callers that don't hold the lock.
    pub(crate) fn await_copies(self: &Arc<Self>, queues: &Arc<Queues>, messages: u64) -> Option<Arc<Confirmation>> {
        queues.replicator.is_on().then(|| self.with(queues, |state, _| state.await_copies(queues, messages)))?
    }
}

/// Message replication.
impl SharedQueue {
    /// Adds the next update for a node to `part`, as far as its outbox has space. Returns true if any message had to
    /// wait. A page loaded from the store holds one of the outbox's permits until it is sent.
    pub(super) fn send_copies(
        self: &Arc<Self>,
        queues: &Arc<Queues>,
        state: &mut QueueState,
        now_ms: u64,
        to: NodeId,
        outbox: &PacketOutbox,
        part: &mut QueuePart,
    ) -> bool {
        let Some(replicated) = &mut state.replicated else { return false };
        let mut encoder = CopyEncoder::default();
        let encode = |item: &SharedItem, message_id| encoder.encode(queues, now_ms, &item.0, message_id);
        let unsent =
            replicated.copies().send_copies(now_ms, &state.machine, to, outbox.available(now_ms), part, encode);
        replicated.release_permits();
        if let Some(UnsentCopy::Stored(from)) = unsent
            && let Some((kept, storage)) = state.kept.as_ref().zip(queues.services.storage())
            && let Ok(permit) = Arc::clone(&outbox.reads).try_acquire_owned()
        {
            replicated.permits.insert(to, permit);
            let stubs = replicated.copies().begin_load(&state.machine, to, from);
            let wants = stubs.iter().map(|stub| want(kept.id, stub)).collect();
            let me = Arc::clone(self);
            let queues = queues.handle();
            storage.store().load(wants, move |loaded| me.end_load(&queues, to, &stubs, &loaded));
        }
        unsent.is_some()
    }

    fn end_load(self: &Arc<Self>, queues: &Arc<Queues>, to: NodeId, stubs: &[Stub], loaded: &[store::LoadResult]) {
        let Some(storage) = queues.services.storage() else { return };
        let results = stubs.iter().zip(loaded).map(|(stub, entry)| {
            let result = match read(storage, entry, stub) {
                Some(item) => LoadedCopy::Message(SharedItem(Arc::new(item))),
                None if entry.is_unreadable => LoadedCopy::Unreadable,
                None => LoadedCopy::Damaged,
            };
            (stub.position, result)
        });
        self.with(queues, |state, now_ms| {
            if let Some(replicated) = &mut state.replicated {
                replicated.copies().end_load(now_ms, &mut state.machine, to, results);
            }
        });
    }

    /// Applies a part's update and adds its messages to the queue.
    pub(super) fn receive_copies(
        &self,
        queues: &Queues,
        state: &mut QueueState,
        now_ms: u64,
        from: NodeId,
        part: &QueuePart,
        wakers: &mut Vec<Waker>,
    ) {
        let Some(received) =
            state.replicated.as_mut().and_then(|replicated| replicated.copies().handle_update(now_ms, from, part))
        else {
            return;
        };
        state.apply(queues, &received.changes, wakers);
        if let Some(replicated) = state.replicated.as_ref().filter(|_| received.is_from_leader) {
            replicated.adopt_occupancy(&mut state.machine);
        }
        let is_in_use = state.machine.inspect().groups().next().is_some() || state.messages() > 0;
        if received.proves_existence && is_in_use {
            self.mark_as_existing(queues, state);
        }
        if !received.changes.accepts_copies {
            return;
        }
        ReplicationMachine::handle_finished_ids(now_ms, &mut state.machine, &part.finished_ids);
        let is_backlog = part.update.as_ref().is_some_and(|update| update.is_backlog);
        for copy in &part.copies {
            match self.hold(queues, state, now_ms, from, copy) {
                Ok(true) if is_backlog => queues.replicator.count_merged(&self.name),
                Ok(_) => {}
                Err(why) => {
                    tracing::debug!(queue = &*self.name, error = %why, "rejected replicated message");
                    state.machine.memory_mut().page_out();
                    return state.replicated.iter_mut().for_each(|replicated| replicated.replica.refuse(now_ms));
                }
            }
        }
    }

    /// Adds a message from another node to the queue. Returns false if it is already known.
    fn hold(
        &self,
        queues: &Queues,
        state: &mut QueueState,
        now_ms: u64,
        from: NodeId,
        copy: &QueueMessage,
    ) -> Result<bool, Refused> {
        let (Some(replicated), Some((item, Some(message_id)))) = (&mut state.replicated, decode(now_ms, copy)) else {
            return Err(Refused::InvalidTopic);
        };
        let unique_id = item.unique_id();
        let arrival = IncomingCopy {
            message_id,
            unique_id: unique_id.as_deref(),
            window_ms: copy.window_ms,
            delay_ms: copy.delay_ms,
            due_at: item.due_at(),
            published_unix_ms: item.time_unix_ms,
        };
        let Some(CopyAdmission { delay_ms, finished }) =
            replicated.copies().handle_copy(now_ms, &mut state.machine, from, &arrival)
        else {
            return Ok(false);
        };
        let is_last_resort = replicated.is_last_resort();
        let storage = queues.services.storage().filter(|_| state.should_persist(queues));
        if !is_last_resort && storage.is_some_and(|storage| storage.is_above(COPIES_DISK_PERCENT)) {
            return Err(Refused::DiskLimit);
        }
        let extra = item.extra();
        let Item { message, time_unix_ms, priority, .. } = item;
        let is_acknowledged = extra.sent.qos > 0;
        let ticket = storage.map(|_| Arc::default());
        let options = PushOptions { priority, delay_ms, extra, ..PushOptions::default() };
        let offer = Offer {
            message: message.clone(),
            options,
            unix_ms: time_unix_ms,
            time_unix_ms: None,
            ticket: ticket.as_ref(),
            is_own: false,
            copy_of: Some((message_id, copy.window_ms)),
            accepts_under_replication: true,
        };
        let taken = self.accept(queues, state, now_ms, offer)?;
        if let (Some(ticket), Some(destination), Some(storage)) = (ticket, &taken.destination, storage) {
            content::write(&mut state.draft, storage, ticket, destination, &message);
            if is_acknowledged {
                state.draft.sync_soon();
            }
        }
        let position = taken.position.0;
        finished
            .into_iter()
            .for_each(|group| state.machine.replication().settle(Some(group), &Bitmap::run(position, 1)));
        Ok(true)
    }
}

/// Deliveries and verdicts exchanged between the queue's leader and consumers on other nodes.
impl SharedQueue {
    /// Applies a part's verdicts, consumers and deliveries.
    pub(super) fn receive_dispatches(
        self: &Arc<Self>,
        queues: &Arc<Queues>,
        state: &mut QueueState,
        now_ms: u64,
        from: NodeId,
        part: QueuePart,
        wakers: &mut Vec<Waker>,
    ) {
        let Some(replicated) = &mut state.replicated else { return };
        let own = replicated.writer();
        replicated.consumers().handle_writer(now_ms, &mut state.machine, &mut state.inboxes, from, part.writer);
        for verdict in &part.verdicts {
            let lease = state.replicated.as_ref().and_then(|replicated| replicated.lease_of(from, verdict));
            let Some((receipt, answer)) = lease else { continue };
            let reason = verdict.reason.as_deref().map(Box::from);
            if state.answer(now_ms, receipt, None, answer, reason).is_ok() && verdict.reason.is_some() {
                self.drive(queues, state, now_ms, wakers); // each call has one reason
            }
        }
        if let Some((replicated, consumers)) = state.replicated.as_mut().zip(part.consumers) {
            replicated.consumers().handle_consumers(now_ms, &mut state.machine, from, consumers.all);
        }
        for dispatch in part.dispatches.iter().filter(|dispatch| dispatch.receiver == own) {
            state.receive_dispatch(queues, now_ms, from, part.writer, dispatch, wakers);
        }
    }
}

/// An undeliverable message that becomes a [`PendingDeadLetter`] once it has been read from the store.
struct UnreadDeadLetter {
    stub: Stub,
    letter: DeadLetter,
    why: Option<Box<str>>,
    leaves: Vec<(QueueId, Position)>,
    at: Location,
}

/// Dead-lettering undeliverable messages.
impl SharedQueue {
    /// Dead-letters an undeliverable message, or deletes it if it is already in a dead-letter queue.
    pub(super) fn dead_letter(
        self: &Arc<Self>,
        queues: &Arc<Queues>,
        state: &mut QueueState,
        position: Position,
        left: ItemOrStub<SharedItem>,
        verdict: &DeadLetterCause,
    ) {
        let leaves = state.leaves(position, verdict);
        // The store must keep a message that other groups still need.
        let at = match &left {
            ItemOrStub::Item(item) if verdict.is_gone => item.0.at.clone(),
            _ => Location::Nowhere,
        };
        if self.is_dead() {
            queues.services.drops.add(Reason::RejectedByConsumer, 1);
            queues.replicator.finish_move_when_replicated(self.key.0, position.0, None);
            leave(&mut state.draft, &leaves, at);
            return;
        }
        let named =
            verdict.group.and_then(|wanted| state.machine.inspect().groups().find(|(group, ..)| *group == wanted));
        let letter = DeadLetter {
            queue: Arc::clone(&self.name),
            group: named.map_or("", |(_, name, _)| name).into(),
            reason: match verdict.reason {
                DeadLetterReason::Rejected => REASONS[0],
                DeadLetterReason::Deliveries => REASONS[1],
                DeadLetterReason::Overflow => REASONS[2],
            },
            deliveries: verdict.deliveries,
            died_unix_ms: queues.services.clock.unix_ms(),
        };
        let why = state.reject_reason.take_if(|_| verdict.reason != DeadLetterReason::Overflow);
        queues.dead_letters.log.note(queues.services.clock.now_ms(), &letter, why.as_deref());
        state.hold_floor(position);
        match left {
            ItemOrStub::Item(item) => {
                let origin = Arc::clone(self);
                state.dead_letters.push(PendingDeadLetter { item: item.0, letter, why, origin, position, leaves, at });
            }
            ItemOrStub::Stub(stub) => {
                self.load_and_dead_letter(queues, state, UnreadDeadLetter { stub, letter, why, leaves, at });
            }
        }
    }

    /// Loads a message that is only in the store, then dead-letters it. The stored message is left untouched until
    /// then.
    fn load_and_dead_letter(self: &Arc<Self>, queues: &Arc<Queues>, state: &QueueState, unread: UnreadDeadLetter) {
        let UnreadDeadLetter { stub, letter, why, leaves, at } = unread;
        let (Some(kept), Some(storage)) = (&state.kept, queues.services.storage()) else { return };
        let wanted = want(kept.id, &stub);
        let queues = queues.handle();
        let origin = Arc::clone(self);
        let position = stub.position;
        storage.store().load(vec![wanted], move |loaded| {
            let (Some(storage), Some(first)) = (queues.services.storage(), loaded.first()) else { return };
            let mut draft = Draft::default();
            let mut begun = None;
            match read(storage, first, &stub) {
                Some(item) => {
                    let item = Arc::new(item);
                    let of = Arc::clone(&origin);
                    let dead_letter = PendingDeadLetter { item, letter, why, origin: of, position, leaves, at };
                    match dead_letter.attempt(&queues, queues.services.clock.now_ms(), &mut draft) {
                        Ok(pending_move) => begun = Some(pending_move),
                        Err(MoveFinished) => origin.state.lock().release_floor(position),
                    }
                }
                None if first.is_unreadable => {
                    tracing::warn!(
                        queue = &*letter.queue,
                        "failed to read dead letter; will retry after the next restart"
                    );
                }
                None => {
                    queues.services.drops.add(Reason::Damaged, 1);
                    leave(&mut draft, &leaves, at);
                    origin.state.lock().release_floor(position);
                }
            }
            let commit = storage.store().submit(draft);
            queues.dead_letters.add(Some(commit), begun.into_iter().collect());
            queues.timers.nudge();
        });
    }
}

/// Executing the state machine's effects.
impl SharedQueue {
    /// Assigns messages to consumers and processes all of the state machine's events.
    pub(crate) fn drive(
        self: &Arc<Self>,
        queues: &Arc<Queues>,
        state: &mut QueueState,
        now_ms: u64,
        wakers: &mut Vec<Waker>,
    ) {
        if queues.replicator.is_on() {
            self.prepare_dispatch(queues, state, now_ms);
        }
        state.machine.memory_mut().limit_keys(queues.services.budget.limit() / KEYS_MEMORY_PART);
        state
            .machine
            .memory_mut()
            .limit_windows(queues.services.budget.limit() / WINDOWS_MEMORY_PART / queues.registry.len().max(1));
        state.machine.dispatch(now_ms);
        let mut held: Vec<HeldDelivery> = Vec::new();
        let mut events = std::mem::take(&mut state.events);
        state.machine.swap_events(&mut events);
        if events.iter().any(is_capacity_drop) {
            state.trimmed_at_ms = Some(now_ms);
        }
        if state.replicated.is_some() {
            state.share_events(now_ms, &events);
        }
        self.perform(queues, state, &mut events, &mut held, wakers);
        if state.replicated.is_some() {
            state.persist_summary(now_ms, !held.is_empty() || queues.services.is_stopping());
        }
        if events.capacity() <= EVENTS_KEPT_MAX {
            state.events = events;
        }
        self.load(queues, state);
        if state.kept.is_some() {
            state.machine.memory_mut().page_out_above(hot_bytes_max(queues));
        }
        state.forget_ids(queues);
        if let Some(deferred) = &mut state.deferred {
            // A message must reach the store before it can be moved.
            write_deferred(
                queues,
                deferred.advance(now_ms, !state.dead_letters.is_empty() || queues.services.is_stopping()),
            );
        }
        let dead_letters =
            if state.dead_letters.is_empty() { Vec::new() } else { state.dead_letter_all(queues, now_ms) };
        let mut commit = None;
        if !held.is_empty() {
            commit = self.deliver_when_durable(queues, state, held);
        } else if let Some(storage) = queues.services.storage()
            && !state.draft.is_empty()
        {
            commit = Some(storage.store().note(std::mem::take(&mut state.draft)));
        }
        if !dead_letters.is_empty() {
            queues.dead_letters.add(commit, dead_letters);
            queues.timers.nudge();
        }
        self.arm(queues, state);
        let bytes = QUEUE_BYTES
            + self.name.len()
            + state.machine.inspect().memory_bytes()
            + state.replicated.as_ref().map_or(0, |replicated| QUEUE_BYTES + replicated.replica.inspect().memory());
        let bytes = if state.is_ended { 0 } else { bytes };
        let is_stored = state.kept.is_some() && !state.machine.inspect().may_evict() && !state.is_ended;
        let disk_bytes = if is_stored { store::disk_bytes(state.machine.len(), state.machine.bytes()) } else { 0 };
        state.charge.keep(&queues.services.budget, bytes, disk_bytes);
        if let Some((tenant, charge)) = &mut state.begun_by {
            charge.set(tenant, bytes);
        }
    }

    #[inline]
    fn perform(
        self: &Arc<Self>,
        queues: &Arc<Queues>,
        state: &mut QueueState,
        events: &mut Vec<QueueEvent<SharedItem>>,
        held: &mut Vec<HeldDelivery>,
        wakers: &mut Vec<Waker>,
    ) {
        for event in events.drain(..) {
            match event {
                QueueEvent::Deliver { group, consumer, lease, position, attempts, item } => {
                    state.record_attempt(group, position, attempts);
                    state.track_blocking_message(group, &item, attempts);
                    let Some(inbox) = state.inboxes.get(&(group, consumer)) else { continue };
                    // An at-most-once group has a single dispatcher, even during a network partition.
                    let replicated = state.replicated.as_ref().filter(|_| lease.is_some());
                    let is_doubtful = replicated.is_some_and(|replicated| {
                        replicated.replica.inspect().is_doubtful(queues.services.clock.now_ms(), position.0)
                    });
                    let parcel = Parcel { lease, position, attempts, is_doubtful, item, dispatcher: None };
                    if lease.is_none() && (state.kept.is_some() || state.replicated.is_some()) {
                        held.push(HeldDelivery { group, consumer, inbox: Arc::clone(inbox), parcel });
                    } else {
                        inbox.put(parcel, wakers);
                    }
                }
                QueueEvent::Done { group, position, fate, attempts, left } => match (fate, left) {
                    (EndReason::Dead(reason), Some(left)) => {
                        let verdict =
                            DeadLetterCause { group: Some(group), deliveries: attempts, reason, is_gone: false };
                        self.dead_letter(queues, state, position, left, &verdict);
                    }
                    _ => state.record_group_settled(group, position),
                },
                QueueEvent::Gone { group, position, fate: EndReason::Dead(reason), attempts, left } => {
                    let verdict = DeadLetterCause { group, deliveries: attempts, reason, is_gone: true };
                    self.dead_letter(queues, state, position, left, &verdict);
                }
                QueueEvent::Gone { group, position, fate, attempts, left } => {
                    count(queues, fate, 1);
                    if let (EndReason::Void, ItemOrStub::Item(item)) = (fate, &left) {
                        state.forget_dedupe_id(&item.0, position);
                    }
                    if fate != EndReason::Void {
                        state.forget_attempts(group, position, attempts);
                        state.record_removal(queues, position, &left);
                    }
                }
                QueueEvent::AllDone { group, positions, .. } => state.record_bulk_removal(Some(group), positions),
                QueueEvent::AllGone { positions, fate } => {
                    count(queues, fate, positions.len());
                    state.record_bulk_removal(None, positions);
                }
            }
        }
    }

    /// Arms the node's timer for the queue's next deadline.
    fn arm(&self, queues: &Queues, state: &mut QueueState) {
        let write_ms = state.deferred.as_ref().and_then(|deferred| deferred.due_ms());
        if let Some(at_ms) = state.machine.next_deadline_ms().into_iter().chain(write_ms).min()
            && at_ms < state.armed_ms
        {
            state.armed_ms = at_ms;
            queues.timers.arm(at_ms, self.key);
        }
    }
}

impl SharedQueue {
    /// Returns the deferral for an unpromised message, if this is a pass-through queue.
    pub(crate) fn qos_0_deferral(&self) -> Option<Deferral> {
        [name::RULE_PREFIX, name::BRIDGE_PREFIX]
            .iter()
            .any(|prefix| self.name.starts_with(prefix))
            .then_some(Deferral::QOS_0)
    }

    /// Writes all deferred messages immediately.
    pub(crate) fn flush_deferred_writes(&self, queues: &Arc<Queues>) {
        if let Some(deferred) = &mut self.state.lock().deferred {
            write_deferred(queues, deferred.advance(0, true));
        }
    }

    /// Releases the holds on messages. The queue resumes delivery once the last hold is released.
    pub(crate) fn release_holds(self: &Arc<Self>, queues: &Arc<Queues>, held: &[Position]) {
        self.with(queues, |state, _| {
            for position in held {
                state.machine.release_hold();
                if let Some(replicated) = &mut state.replicated {
                    replicated.release(position.0);
                }
            }
        });
    }

    /// Notifies the transactions that pushed duplicates of an uncommitted message. Only the first call has an effect.
    pub(crate) fn decide(&self, position: Position, is_committed: bool) {
        let Some(decision) = self.state.lock().uncommitted.remove(&position) else { return };
        // This cannot fail, because the decision has just been removed.
        let _ = decision.set(is_committed);
    }

    /// Pushes a message as part of a draft. An in-memory queue adds nothing to the draft.
    ///
    /// # Errors
    /// Returns the reason why the queue rejected the message.
    pub(crate) fn push_in_draft(
        self: &Arc<Self>,
        queues: &Arc<Queues>,
        now_ms: u64,
        PushInDraft { message, options, time_unix_ms, is_own, is_held, deferral, skipped_groups }: PushInDraft<'_>,
        draft: &mut Draft,
    ) -> Result<PushedInDraft, Refused> {
        let ticket = queues.services.storage().map(|_| Arc::default());
        let unix_ms = queues.services.clock.unix_ms();
        let ticket_ref = ticket.as_ref();
        let compacted = message.compact();
        let has_id = options.extra.id.is_some();
        let options = options.clone();
        let offer = Offer {
            message: compacted,
            options,
            unix_ms,
            time_unix_ms,
            ticket: ticket_ref,
            is_own,
            copy_of: None,
            accepts_under_replication: is_own,
        };
        let mut wakers = Vec::new();
        let mut state = self.state.lock();
        let taken = self.accept(queues, &mut state, now_ms, offer);
        let pushed = taken.map(|taken| {
            let position = taken.position;
            let is_duplicate = taken.is_duplicate;
            if is_held && has_id && !is_duplicate {
                state.uncommitted.insert(position, Arc::default());
            }
            let decision = state.uncommitted.get(&position).cloned();
            // Do this under the same lock, so that the store and other nodes learn of it no later than of the message.
            for name in skipped_groups {
                if let Some(group) = state.machine.inspect().group_named(name) {
                    state.machine.replication().settle(Some(group), &Bitmap::run(position.0, 1));
                }
            }
            let (Some(ticket), Some(destination), Some(storage)) =
                (ticket, taken.destination, queues.services.storage())
            else {
                return PushedInDraft { position, is_in_draft: false, is_held: false, is_duplicate, decision };
            };
            if !state.draft.is_empty() {
                // The queue's definition must be stored before its first message, and before any concurrent pushes.
                storage.store().note(std::mem::take(&mut state.draft));
            }
            if let Some(Deferral { delay_ms, .. }) = deferral {
                let due_ms = now_ms.saturating_add(delay_ms);
                let deferred =
                    DeferredMessage { due_ms, ticket, destination, message: message.clone(), confirmation: None };
                state.deferred.get_or_insert_default().add(deferred);
            } else {
                content::write(draft, storage, ticket, &destination, message);
            }
            if is_held {
                state.machine.hold();
                if let Some(replicated) = &mut state.replicated {
                    replicated.withhold(position.0);
                }
            }
            PushedInDraft { position, is_in_draft: true, is_held, is_duplicate, decision }
        });
        self.drive(queues, &mut state, now_ms, &mut wakers);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        pushed
    }
}

/// Returns how many bytes of stored messages one queue may cache in memory. The cache only saves reads, so all queues
/// combined must leave most of the memory for other uses.
fn hot_bytes_max(queues: &Queues) -> usize {
    let budget = &queues.services.budget;
    let pool_bytes = budget.limit() / HOT_MEMORY_PART;
    let guaranteed = HOT_BYTES_MIN.min(pool_bytes / 2 / queues.registry.len().max(1));
    (pool_bytes.saturating_sub(budget.used()) / 2).clamp(guaranteed, 2 * READY_HOT_BYTES)
}

/// Loads stored messages back into memory when a consumer is ready for them.
impl SharedQueue {
    /// Starts loading the messages that consumers are waiting for.
    pub(super) fn load(self: &Arc<Self>, queues: &Arc<Queues>, state: &mut QueueState) {
        if state.is_loading {
            return;
        }
        let stubs = state.machine.storage().poll_loads();
        let (Some(kept), Some(storage)) = (&state.kept, queues.services.storage()) else { return };
        if stubs.is_empty() {
            return;
        }
        state.is_loading = true;
        let wants = stubs.iter().map(|stub| want(kept.id, stub)).collect();
        let me = Arc::clone(self);
        let (for_decoding, queues) = (queues.handle(), queues.handle());
        let mut last = None;
        // Decode before taking the lock, so that consumers aren't blocked.
        storage.store().load_with(
            wants,
            move |index, message| {
                load::decode(for_decoding.services.storage()?, &message, &stubs[index], &mut last).map(Arc::new)
            },
            move |loaded| {
                me.with(&queues, |state, now_ms| {
                    state.is_loading = false;
                    let mut is_unreadable = false;
                    for result in loaded {
                        let position = Position(result.want.position);
                        match result.message.flatten() {
                            Some(item) => state.machine.storage().handle_loaded(position, SharedItem(item)),
                            None if result.is_unreadable => is_unreadable = true,
                            None => state.machine.storage().handle_load_failure(position),
                        }
                    }
                    if is_unreadable {
                        // Delay the next read, which the state machine requests when it dispatches.
                        state.is_loading = true;
                        queues.timers.arm(now_ms + READ_RETRY_MS, me.key);
                    }
                });
            },
        );
    }
}

/// Releases a message that has left its queue. Returns the location to record in the change that removes it.
pub(crate) fn location(left: &ItemOrStub<SharedItem>) -> Location {
    match left {
        ItemOrStub::Item(item) => store::release_location(item.0.at.clone()),
        ItemOrStub::Stub(_) => Location::Nowhere,
    }
}

const fn is_capacity_drop(event: &QueueEvent<SharedItem>) -> bool {
    let (QueueEvent::Gone { fate, .. } | QueueEvent::AllGone { fate, .. }) = event else { return false };
    matches!(fate, EndReason::Trimmed | EndReason::Evicted)
}

fn count(queues: &Queues, fate: EndReason, messages: u64) {
    let reason = match fate {
        EndReason::Expired => Reason::Expired,
        EndReason::Trimmed => Reason::QueueOverflow,
        EndReason::Evicted => Reason::Evicted,
        EndReason::Lost => Reason::Damaged,
        EndReason::Acked | EndReason::Removed | EndReason::Void | EndReason::Dead(_) => return,
    };
    queues.services.drops.add(reason, messages);
}
