//! Queue as shared by all of its handles: the state machine, the inboxes of the consumers and the queue's draft for the
//! store, under one lock.
//!
//! Each input to the machine is followed by [`SharedQueue::drive`], which processes all events before the lock is
//! released. Consumers are woken after that.
//!
//! Lock order: a queue, then its dead-letter queue, then an inbox. No other two queues are locked at the same time, and
//! no queue is locked while an inbox is.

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
        ConsumerId, Credit, DeadLetterReason, EndReason, Event, GroupId, GroupOptions, Left, Position, Pushed, Queue,
        Role, Stub,
        name::{self, DEFAULT_GROUP},
    },
    shares::TenantId,
};
use primer_mesh::{
    id::NodeId,
    queue::{
        Summary,
        replicated::{Admission, Arrival, Loaded, Unsent},
        wire::{Part, QueueMessage},
    },
    session::{MessageId, new_writer},
};
use primer_sets::Bitmap;

use super::{
    dead_letter::{Ended, PendingDeadLetter, Verdict, leave},
    deferred::{Deferral, Unwritten},
    effects::{Held, HeldBatch, Holding, PushInDraft, PushedInDraft, write_deferred},
    inbox::{Inbox, Parcel},
    load::{self, read},
    options::ConsumeOptions,
    queues::Queues,
    record::{self, REASONS},
    replication::{
        copies::{Encoder, decode},
        outbox::Outbox,
        replicated::{Machine, Replicated},
        replicator::DELETED,
    },
    state::{KEYS_MEMORY_PART, QueueState},
};
use crate::{
    budget::KeptCharge,
    cluster::Confirmation,
    definition::{Definition, Durability},
    drops::Reason,
    limits::COPIES_DISK_PERCENT,
    message::item::{DeadLetter, Item, PushOptions, Shared},
    services::Handle,
    store::{self, CommitId, Draft, Location, QueueId, Ticket, content, want},
};
use prost::Message as _;

/// Size of a usual note, in bytes.
const NOTE_BYTES: usize = 112;

/// Divisor of the memory limit. Stored messages stay in memory as long as less than this part is in use.
const HOT_MEMORY_PART: usize = 2;

/// Divisor of the memory limit for the messages that the consumers of all queues hold. A message that waits in an inbox
/// is not charged to the budget.
const WINDOWS_MEMORY_PART: usize = 4;

/// Bytes of stored messages that a queue may always keep in memory, unless there are many queues: as many as it reads at
/// once.
const HOT_BYTES_MIN: usize = 256 << 10;

/// Approximate memory of a queue without its messages, in bytes.
pub(super) const QUEUE_BYTES: usize = 2_048;

/// Maximum capacity of the list of events that a queue keeps for reuse.
const EVENTS_KEPT_MAX: usize = 4_096;

/// Delay before a failed read is retried, in milliseconds.
const READ_AGAIN_MS: u64 = 200;

/// Identifier of a queue within a process; never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct QueueKey(pub(crate) u64);

/// Queue as shared by all of its handles.
pub(crate) struct SharedQueue {
    pub(crate) name: Arc<str>,
    pub(crate) key: QueueKey,
    /// True once the queue has been defined or has received a message. Until then the queue only has waiting consumers
    /// and is not listed.
    is_known: AtomicBool,
    /// True if the queue was created by the mere use of its name, and no frontend has checked whether this is allowed.
    pub(crate) is_begun: AtomicBool,
    pub(crate) state: Mutex<QueueState>,
}

/// Result of a push.
#[derive(Debug)]
pub(crate) struct Taken {
    pub(crate) position: Position,
    pub(crate) is_duplicate: bool,
    /// Acceptance by the machine. A queue on the disk also needs the acceptance of the store.
    pub(crate) accepted: Accepted,
    /// Place of the message in the store; `None` for a duplicate, and in a queue that is only in memory.
    pub(crate) destination: Option<content::Destination>,
    /// True if the publisher does not wait for the store.
    pub(crate) is_at_once: bool,
}

/// A message to push.
#[derive(Debug)]
pub(crate) struct Offer<'a> {
    pub(crate) message: Message,
    pub(crate) options: PushOptions,
    /// Current time in milliseconds since 1970.
    pub(crate) unix_ms: u64,
    /// Publishing time; `None` for now.
    pub(crate) time_unix_ms: Option<u64>,
    pub(crate) ticket: Option<&'a Arc<Ticket>>,
    /// True if the message moves within the node, or has room in a reserve. Such a message is accepted regardless of
    /// memory, and also while the node stops.
    pub(crate) is_own: bool,
    /// ID of a message that another node has accepted, and the rest of its deduplication window. The watermarks do not
    /// apply.
    pub(crate) copy_of: Option<(MessageId, u64)>,
    /// True if no publisher can be told that copies are missing.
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
            charge: KeptCharge::default(),
            trimmed_bytes: 0,
            trimmed_at_ms: None,
            blocker: None,
            armed_ms: u64::MAX,
            is_loading: false,
            is_ended: false,
            idle_since_ms: None,
            begun_by: None,
            holding: Holding::default(),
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

    /// Runs `act` under the lock, processes the resulting events, and wakes the consumers concerned after unlocking.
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

    /// Runs `act` for each input as [`with`](Self::with) does, but locks once. Also passes the time of the wall clock.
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

    /// Marks the queue as existing. From now on it is listed and recorded in the store.
    pub(crate) fn make_known(&self, queues: &Queues, state: &mut QueueState) {
        if !self.is_known.swap(true, Ordering::AcqRel) {
            state.begin_keeping(&self.name, queues);
        }
    }

    /// Accepts a message. For a queue on the disk, the caller writes the message with [`Taken::note`], together with or
    /// after the draft of the state.
    pub(crate) fn accept(
        &self,
        queues: &Queues,
        state: &mut QueueState,
        now_ms: u64,
        offer: Offer<'_>,
    ) -> Result<Taken, Refused> {
        let overflow = state.overflow_for(&offer, self.is_dead());
        let cost = crate::message::item::cost(offer.message.len()) as u64;
        state.make_room(queues, &offer, overflow)?;
        self.make_known(queues, state);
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
        let item = Shared(Arc::new(item));
        let pushed = match offer.copy_of {
            Some((_, window_ms)) => Pushed::New(
                machine.push_accepted(now_ms, priority, due_ms, id.as_deref().zip(Some(window_ms)), item),
                machine.confirm(),
            ),
            None => machine.push_under(overflow, now_ms, priority, due_ms, id.as_deref(), item)?,
        };
        let (position, accepted, is_duplicate) = match pushed {
            Pushed::New(position, accepted) => (position, accepted, false),
            Pushed::Duplicate(position, accepted) => (position, accepted, true),
        };
        if let (Some(replicated), Some(message_id), false) = (&mut state.replicated, message_id, is_duplicate) {
            replicated.replica.insert(position.0, message_id);
        }
        if !is_duplicate {
            state.trimmed_bytes = state.trimmed_bytes.saturating_sub(cost);
        }
        let is_at_once = state.definition.sync != Durability::Batch;
        let kept = state.kept.as_ref().filter(|_| !is_duplicate);
        let destination = kept.map(|kept| content::Destination { queue: kept.id, position: position.0, note, user });
        let has_id = id.is_some();
        id.into_iter().for_each(|id| state.keep_id(queues, now_ms, &id, position));
        if let Some(ticket) = offer.ticket.filter(|_| destination.is_some()) {
            ticket.add();
            // A copy is finished by the consumers of another node.
            let has_consumers = !state.inboxes.is_empty() || state.replicated.is_some();
            let may_finish_soon = has_consumers && !has_id && due_ms.is_none();
            if may_finish_soon
                && let Some(kept) = &mut state.kept
                && let Some(storage) = queues.services.storage()
            {
                kept.latency_probe.on_arrival(now_ms, storage.store().delivery_wait(), position.0, ticket);
            }
        }
        Ok(Taken { position, is_duplicate, accepted, destination, is_at_once })
    }

    /// Returns a group, and adds it if it is missing.
    pub(crate) fn group(
        self: &Arc<Self>,
        queues: &Arc<Queues>,
        name: &str,
        options: Option<GroupOptions>,
        from_now: bool,
        tenant: TenantId,
    ) -> Option<GroupId> {
        self.with(queues, |state, _| {
            let options = options.unwrap_or_else(|| state.definition.of_group(name).initial_options());
            let needs_place = name != DEFAULT_GROUP && state.machine.groups().all(|(_, known, _)| known != name);
            if needs_place && state.has_share_of_groups(tenant) {
                state.remove_unused_group(&self.name, queues.services.clock.steady_time(), Some(tenant))?;
            }
            let added = state.machine.add_group(name, options, from_now);
            let (group, is_new) = match added {
                Some(added) => added,
                None => {
                    state.remove_unused_group(&self.name, queues.services.clock.steady_time(), None)?;
                    state.machine.add_group(name, options, from_now)?
                }
            };
            if is_new {
                let from = if from_now { state.machine.next_position().0 } else { 0 };
                if tenant != TenantId::NOBODY {
                    state.group_creators.insert(group, tenant);
                }
                state.update_group_order();
                state.keep_group(queues, group, name, options, from);
                state.share_group(queues, group);
                if from_now && let Some(replicated) = &mut state.replicated {
                    replicated.replica.skip_unseen(name);
                }
            }
            Some(group)
        })
    }

    /// Returns the names of the groups for which `is_wanted` returns true.
    pub(crate) fn group_names(&self, is_wanted: impl Fn(&Queue<Shared>, GroupId) -> bool) -> Vec<Box<str>> {
        let machine = &self.state.lock().machine;
        machine.groups().filter(|(group, _, _)| is_wanted(machine, *group)).map(|(_, name, _)| name.into()).collect()
    }

    /// Ends the streams of all consumers.
    pub(crate) fn close_inboxes(&self) {
        let mut wakers = Vec::new();
        let state = self.state.lock();
        state.inboxes.values().for_each(|inbox| inbox.close(&mut wakers));
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Returns the number of messages that consumers hold.
    pub(crate) fn leased(&self) -> usize {
        let state = self.state.lock();
        state.machine.groups().map(|(group, ..)| state.machine.group_stats(group).leased).sum()
    }

    /// Adds a consumer to a group, which is given by identifier and name, because a new group may have the identifier
    /// of a removed one. While the node is stopping, the consumer's stream ends at once.
    pub(crate) fn attach(
        self: &Arc<Self>,
        queues: &Arc<Queues>,
        group: GroupId,
        name: &str,
        options: ConsumeOptions,
    ) -> Option<(ConsumerId, Arc<Inbox>)> {
        self.with(queues, |state, _| {
            if state.is_ended || state.machine.group_named(name) != Some(group) {
                return None;
            }
            let consumer = state.machine.attach(group, Credit::default())?;
            let inbox = Arc::new(Inbox::new(options, false));
            state.inboxes.insert((group, consumer), Arc::clone(&inbox));
            if queues.services.is_stopping() {
                inbox.close(&mut Vec::new());
            } else {
                state.fit_consumer(group, consumer, &inbox);
            }
            Some((consumer, inbox))
        })
    }
}

/// Calls of a queue into its [`Machine`], and the changes that the store and the consumers have to follow.
impl SharedQueue {
    /// Gives the queue a replica if the node is in a cluster, and the queue is not local.
    pub(crate) fn replicate(&self, queues: &Queues, state: &mut QueueState, now_ms: u64) {
        if state.replicated.is_some() || !queues.replicator.is_on() || state.definition.local || state.is_ended {
            return;
        }
        let Some(view) = queues.services.queue_view() else { return };
        let found = state.found_replica.take().unwrap_or_default();
        let writer = new_writer(queues.services.clock.cluster_time(), view.own, crate::system::random()) | 1;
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

/// Copies of messages.
impl SharedQueue {
    /// Adds the next update for a node to `part`, as far as its outbox has room. Returns true if a message had to
    /// wait. A page from the store takes a permit of the outbox until the page is sent.
    pub(super) fn send_copies(
        self: &Arc<Self>,
        queues: &Arc<Queues>,
        state: &mut QueueState,
        now_ms: u64,
        to: NodeId,
        outbox: &Outbox,
        part: &mut Part,
    ) -> bool {
        let Some(replicated) = &mut state.replicated else { return false };
        let mut encoder = Encoder::default();
        let encode = |item: &Shared, message_id| encoder.encode(queues, now_ms, &item.0, message_id);
        let unsent = replicated.send_copies(now_ms, &state.machine, to, outbox.room(now_ms), part, encode);
        replicated.release_permits();
        if let Some(Unsent::Stored(from)) = unsent
            && let Some((kept, storage)) = state.kept.as_ref().zip(queues.services.storage())
            && let Ok(permit) = Arc::clone(&outbox.reads).try_acquire_owned()
        {
            replicated.permits.insert(to, permit);
            let stubs = replicated.begin_load(&state.machine, to, from);
            let wants = stubs.iter().map(|stub| want(kept.id, stub)).collect();
            let me = Arc::clone(self);
            let queues = queues.handle();
            storage.store().load(wants, move |loaded| me.end_load(&queues, to, &stubs, &loaded));
        }
        unsent.is_some()
    }

    fn end_load(self: &Arc<Self>, queues: &Arc<Queues>, to: NodeId, stubs: &[Stub], loaded: &[store::Loaded]) {
        let Some(storage) = queues.services.storage() else { return };
        let results = stubs.iter().zip(loaded).map(|(stub, one)| {
            let result = match read(storage, one, stub) {
                Some(item) => Loaded::Message(Shared(Arc::new(item))),
                None if one.is_unreadable => Loaded::Unreadable,
                None => Loaded::Damaged,
            };
            (stub.position, result)
        });
        self.with(queues, |state, now_ms| {
            if let Some(replicated) = &mut state.replicated {
                replicated.end_load(now_ms, &mut state.machine, to, results);
            }
        });
    }

    /// Carries out the update of a part, and adds its messages to the queue.
    pub(super) fn receive_copies(
        &self,
        queues: &Queues,
        state: &mut QueueState,
        now_ms: u64,
        from: NodeId,
        part: &Part,
        wakers: &mut Vec<Waker>,
    ) {
        let Some(received) = state.replicated.as_mut().and_then(|one| one.handle_update(now_ms, from, part)) else {
            return;
        };
        state.apply(queues, &received.changes, wakers);
        if let Some(replicated) = state.replicated.as_ref().filter(|_| received.is_from_leader) {
            replicated.adopt_occupancy(&mut state.machine);
        }
        let is_in_use = state.machine.groups().next().is_some() || state.messages() > 0;
        if received.proves_existence && is_in_use {
            self.make_known(queues, state);
        }
        if !received.changes.takes_copies {
            return;
        }
        Machine::handle_finished_ids(now_ms, &mut state.machine, &part.finished_ids);
        let is_backlog = part.update.as_ref().is_some_and(|update| update.is_backlog);
        for copy in &part.copies {
            match self.hold(queues, state, now_ms, from, copy) {
                Ok(true) if is_backlog => queues.replicator.count_merged(&self.name),
                Ok(_) => {}
                Err(why) => {
                    tracing::debug!(queue = &*self.name, error = %why, "rejected replicated message");
                    state.machine.page_out();
                    return state.replicated.iter_mut().for_each(|one| one.replica.refuse(now_ms));
                }
            }
        }
    }

    /// Adds a message of another node to the queue. Returns false for a known message.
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
        let arrival = Arrival {
            message_id,
            unique_id: unique_id.as_deref(),
            window_ms: copy.window_ms,
            delay_ms: copy.delay_ms,
            due_at: item.due_at(),
            published_unix_ms: item.time_unix_ms,
        };
        let Some(Admission { delay_ms, finished }) = replicated.handle_copy(now_ms, &mut state.machine, from, &arrival)
        else {
            return Ok(false);
        };
        let is_last_resort = replicated.is_last_resort();
        let storage = queues.services.storage().filter(|_| state.may_keep(queues));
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
        finished.into_iter().for_each(|group| state.machine.settle(Some(group), &Bitmap::run(position, 1)));
        Ok(true)
    }
}

/// Deliveries and verdicts between the queue's leader and the consumers of other nodes.
impl SharedQueue {
    /// Carries out the verdicts, the consumers and the deliveries of a part.
    pub(super) fn receive_dispatches(
        self: &Arc<Self>,
        queues: &Arc<Queues>,
        state: &mut QueueState,
        now_ms: u64,
        from: NodeId,
        part: Part,
        wakers: &mut Vec<Waker>,
    ) {
        let Some(replicated) = &mut state.replicated else { return };
        let own = replicated.writer();
        replicated.handle_writer(now_ms, &mut state.machine, &mut state.inboxes, from, part.writer);
        for verdict in &part.verdicts {
            let lease = state.replicated.as_ref().and_then(|one| one.lease_of(from, verdict));
            let Some((receipt, answer)) = lease else { continue };
            let reason = verdict.reason.as_deref().map(Box::from);
            if state.answer(now_ms, receipt, None, answer, reason).is_ok() && verdict.reason.is_some() {
                self.drive(queues, state, now_ms, wakers); // each call has one reason
            }
        }
        if let Some((replicated, consumers)) = state.replicated.as_mut().zip(part.consumers) {
            replicated.handle_consumers(now_ms, &mut state.machine, from, consumers.all);
        }
        for dispatch in part.dispatches.iter().filter(|dispatch| dispatch.receiver == own) {
            state.receive_dispatch(queues, now_ms, from, part.writer, dispatch, wakers);
        }
    }
}

/// Undeliverable message that becomes a [`PendingDeadLetter`] once it is read from the store.
struct UnreadDeadLetter {
    stub: Stub,
    letter: DeadLetter,
    why: Option<Box<str>>,
    leaves: Vec<(QueueId, Position)>,
    at: Location,
}

/// Moves of undeliverable messages from their queues to the queues of dead letters.
impl SharedQueue {
    /// Moves an undeliverable message to the dead letters. A message of a queue of dead letters is deleted.
    pub(super) fn dead_letter(
        self: &Arc<Self>,
        queues: &Arc<Queues>,
        state: &mut QueueState,
        position: Position,
        left: Left<Shared>,
        verdict: &Verdict,
    ) {
        let leaves = state.leaves(position, verdict);
        // The store keeps a message that other groups still need.
        let at = match &left {
            Left::Item(item) if verdict.is_gone => item.0.at.clone(),
            _ => Location::Nowhere,
        };
        if self.is_dead() {
            queues.services.drops.add(Reason::RejectedByConsumer, 1);
            queues.replicator.end_moved(self.key.0, position.0, None);
            leave(&mut state.draft, &leaves, at);
            return;
        }
        let named = verdict.group.and_then(|wanted| state.machine.groups().find(|(group, ..)| *group == wanted));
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
        let why = state.reject_reason.take_if(|_| verdict.reason == DeadLetterReason::Rejected);
        queues.dead_letters.log.note(queues.services.clock.now_ms(), &letter, why.as_deref());
        state.hold_floor(position);
        match left {
            Left::Item(item) => {
                let origin = Arc::clone(self);
                state.dead_letters.push(PendingDeadLetter { item: item.0, letter, why, origin, position, leaves, at });
            }
            Left::Stub(stub) => {
                self.dead_letter_stored(queues, state, UnreadDeadLetter { stub, letter, why, leaves, at });
            }
        }
    }

    /// Moves a message that is only in the store, after reading it. Until then, the stored message does not change.
    fn dead_letter_stored(self: &Arc<Self>, queues: &Arc<Queues>, state: &QueueState, unread: UnreadDeadLetter) {
        let UnreadDeadLetter { stub, letter, why, leaves, at } = unread;
        let (Some(kept), Some(storage)) = (&state.kept, queues.services.storage()) else { return };
        let wanted = want(kept.id, &stub);
        let queues = queues.handle();
        let origin = Arc::clone(self);
        let position = stub.position;
        storage.store().load(vec![wanted], move |loaded| {
            let (Some(storage), Some(one)) = (queues.services.storage(), loaded.first()) else { return };
            let mut draft = Draft::default();
            let mut begun = None;
            match read(storage, one, &stub) {
                Some(item) => {
                    let item = Arc::new(item);
                    let of = Arc::clone(&origin);
                    let dead_letter = PendingDeadLetter { item, letter, why, origin: of, position, leaves, at };
                    match dead_letter.attempt(&queues, queues.services.clock.now_ms(), &mut draft) {
                        Ok(unsure) => begun = Some(unsure),
                        Err(Ended) => origin.state.lock().let_go_of_floor(position),
                    }
                }
                None if one.is_unreadable => {
                    tracing::warn!(
                        queue = &*letter.queue,
                        "failed to read dead letter; will retry after the next restart"
                    );
                }
                None => {
                    queues.services.drops.add(Reason::Damaged, 1);
                    leave(&mut draft, &leaves, at);
                    origin.state.lock().let_go_of_floor(position);
                }
            }
            let commit = storage.store().submit(draft);
            queues.dead_letters.add(Some(commit), begun.into_iter().collect());
            queues.timers.nudge();
        });
    }
}

/// Effects of a queue's state machine.
impl SharedQueue {
    /// Assigns messages to consumers and carries out all events of the state machine.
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
        state.machine.limit_keys(queues.services.budget.limit() / KEYS_MEMORY_PART);
        state
            .machine
            .limit_windows(queues.services.budget.limit() / WINDOWS_MEMORY_PART / queues.registry.len().max(1));
        state.machine.dispatch(now_ms);
        let mut held: Vec<Held> = Vec::new();
        let mut events = std::mem::take(&mut state.events);
        state.machine.swap_events(&mut events);
        if events.iter().any(is_for_lack_of_room) {
            state.trimmed_at_ms = Some(now_ms);
        }
        if state.replicated.is_some() {
            state.share_events(now_ms, &events);
        }
        self.carry_out(queues, state, &mut events, &mut held, wakers);
        if state.replicated.is_some() {
            state.keep_summary(now_ms, !held.is_empty() || queues.services.is_stopping());
        }
        if events.capacity() <= EVENTS_KEPT_MAX {
            state.events = events;
        }
        self.load(queues, state);
        if state.kept.is_some() {
            state.machine.chill_above(hot_bytes_max(queues));
        }
        state.forget_ids(queues);
        if let Some(deferred) = &mut state.deferred {
            // The store has to know a message before the message moves.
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
            + state.machine.memory()
            + state.replicated.as_ref().map_or(0, |replicated| QUEUE_BYTES + replicated.replica.memory());
        let bytes = if state.is_ended { 0 } else { bytes };
        let is_stored = state.kept.is_some() && !state.machine.may_evict() && !state.is_ended;
        let disk_bytes = if is_stored { store::disk_bytes(state.machine.len(), state.machine.bytes()) } else { 0 };
        state.charge.keep(&queues.services.budget, bytes, disk_bytes);
        if let Some((tenant, charge)) = &mut state.begun_by {
            charge.set(tenant, bytes);
        }
    }

    #[inline]
    fn carry_out(
        self: &Arc<Self>,
        queues: &Arc<Queues>,
        state: &mut QueueState,
        events: &mut Vec<Event<Shared>>,
        held: &mut Vec<Held>,
        wakers: &mut Vec<Waker>,
    ) {
        for event in events.drain(..) {
            match event {
                Event::Deliver { group, consumer, lease, position, attempts, item } => {
                    state.note_attempt(group, position, attempts);
                    state.note_blocker(group, &item, attempts);
                    let Some(inbox) = state.inboxes.get(&(group, consumer)) else { continue };
                    // An at-most-once group has one dispatcher, also in a cut.
                    let replicated = state.replicated.as_ref().filter(|_| lease.is_some());
                    let is_doubtful = replicated
                        .is_some_and(|one| one.replica.is_doubtful(queues.services.clock.now_ms(), position.0));
                    let parcel = Parcel { lease, position, attempts, is_doubtful, item, dispatcher: None };
                    if lease.is_none() && (state.kept.is_some() || state.replicated.is_some()) {
                        held.push(Held { group, consumer, inbox: Arc::clone(inbox), parcel });
                    } else {
                        inbox.put(parcel, wakers);
                    }
                }
                Event::Done { group, position, fate, attempts, left } => match (fate, left) {
                    (EndReason::Dead(reason), Some(left)) => {
                        let verdict = Verdict { group: Some(group), deliveries: attempts, reason, is_gone: false };
                        self.dead_letter(queues, state, position, left, &verdict);
                    }
                    _ => state.group_is_done(group, position),
                },
                Event::Gone { group, position, fate: EndReason::Dead(reason), attempts, left } => {
                    let verdict = Verdict { group, deliveries: attempts, reason, is_gone: true };
                    self.dead_letter(queues, state, position, left, &verdict);
                }
                Event::Gone { group, position, fate, attempts, left } => {
                    count(queues, fate, 1);
                    if let (EndReason::Void, Left::Item(item)) = (fate, &left) {
                        state.unremember(&item.0, position);
                    }
                    if fate != EndReason::Void {
                        state.forget_attempts(group, position, attempts);
                        state.note_gone(queues, position, &left);
                    }
                }
                Event::AllDone { group, positions, .. } => state.note_all_gone(Some(group), positions),
                Event::AllGone { positions, fate } => {
                    count(queues, fate, positions.len());
                    state.note_all_gone(None, positions);
                }
            }
        }
    }

    /// Sets the node's timer to the next deadline of the queue.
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
    /// Delivers messages after their removal is durable. Otherwise an at-most-once message could be delivered again
    /// after a restart.
    fn deliver_when_durable(
        self: &Arc<Self>,
        queues: &Arc<Queues>,
        state: &mut QueueState,
        held: Vec<Held>,
    ) -> Option<CommitId> {
        let commit = state.submit(queues);
        let known = state.await_summary(queues);
        let runtime = queues.services.runtime()?;
        state.holding.pending.push_back(HeldBatch { commit, known, held });
        if !std::mem::replace(&mut state.holding.is_awaited, true) {
            crate::system::spawn_on(runtime, Arc::clone(self).hand_over(queues.handle()));
        }
        commit
    }

    /// Puts held deliveries into the inboxes as their commits end. Each queue has one such task, which keeps the order.
    async fn hand_over(self: Arc<Self>, queues: Handle<Queues>) {
        loop {
            let first = {
                let holding = &mut self.state.lock().holding;
                let first = holding.pending.pop_front();
                holding.is_awaited = first.is_some();
                first
            };
            let Some(HeldBatch { commit, known, held }) = first else { return };
            if let Some(known) = known {
                // A stopping node keeps the token.
                let _ = known.wait().await;
            }
            let is_durable = match queues.services.storage().zip(commit) {
                Some((storage, commit)) => storage.store().ended(commit).await,
                None => true,
            };
            if is_durable {
                let mut wakers = Vec::new();
                for Held { group, consumer, inbox, parcel } in held {
                    if self.state.lock().inboxes.contains_key(&(group, consumer)) {
                        inbox.put(parcel, &mut wakers);
                    } else {
                        queues.services.drops.add(Reason::Abandoned, 1); // the consumer has left
                    }
                }
                if queues.replicator.is_on() {
                    self.with(&queues, |_, _| ()); // sends the messages of proxies
                }
                wakers.into_iter().for_each(Waker::wake);
                continue;
            }
            queues.services.drops.add(Reason::DiskFailed, held.len() as u64);
            self.with(&queues, |state, now_ms| {
                for Held { group, consumer, .. } in &held {
                    state.machine.taken(now_ms, *group, *consumer); // frees the consumer's place for another message
                }
            });
        }
    }

    /// Returns the deferral for a message that nobody was promised, if messages only pass through this queue.
    pub(crate) fn deferral_of_qos_0(&self) -> Option<Deferral> {
        [name::OF_RULES, name::OF_BRIDGES].iter().any(|prefix| self.name.starts_with(prefix)).then_some(Deferral::QOS_0)
    }

    /// Writes the deferred messages now.
    pub(crate) fn end_deferrals(&self, queues: &Arc<Queues>) {
        if let Some(deferred) = &mut self.state.lock().deferred {
            write_deferred(queues, deferred.advance(0, true));
        }
    }

    /// Releases the holds of messages. The queue delivers again after the last one.
    pub(crate) fn let_go(self: &Arc<Self>, queues: &Arc<Queues>, held: &[Position]) {
        self.with(queues, |state, _| {
            for position in held {
                state.machine.unhold();
                if let Some(replicated) = &mut state.replicated {
                    replicated.release(position.0);
                }
            }
        });
    }

    /// Pushes a message as part of a draft. A queue in memory adds nothing to the draft.
    ///
    /// # Errors
    /// Returns the reason why the queue refused the message.
    pub(crate) fn push_in_draft(
        self: &Arc<Self>,
        queues: &Arc<Queues>,
        now_ms: u64,
        PushInDraft { message, options, time_unix_ms, is_own, is_held, deferral, skipped_groups }: PushInDraft<'_>,
        draft: &mut Draft,
    ) -> Result<PushedInDraft, Refused> {
        let ticket = queues.services.storage().map(|_| Arc::default());
        let unix_ms = queues.services.clock.unix_ms();
        let ticket_of_it = ticket.as_ref();
        let message_of_it = message.compact();
        let options = options.clone();
        let offer = Offer {
            message: message_of_it,
            options,
            unix_ms,
            time_unix_ms,
            ticket: ticket_of_it,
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
            // Under the same lock, so the store and the other nodes learn of this no later than of the message.
            for name in skipped_groups {
                if let Some(group) = state.machine.group_named(name) {
                    state.machine.settle(Some(group), &Bitmap::run(position.0, 1));
                }
            }
            let (Some(ticket), Some(destination), Some(storage)) =
                (ticket, taken.destination, queues.services.storage())
            else {
                return PushedInDraft { position, is_kept: false, is_held: false, is_duplicate };
            };
            if !state.draft.is_empty() {
                // The definition of the queue has to be stored before its first message, and before concurrent pushes.
                storage.store().note(std::mem::take(&mut state.draft));
            }
            if let Some(Deferral { delay_ms, .. }) = deferral {
                let due_ms = now_ms.saturating_add(delay_ms);
                let one = Unwritten { due_ms, ticket, destination, message: message.clone(), confirmation: None };
                state.deferred.get_or_insert_default().add(one);
            } else {
                content::write(draft, storage, ticket, &destination, message);
            }
            let is_held = is_held && !is_duplicate;
            if is_held {
                state.machine.hold();
                if let Some(replicated) = &mut state.replicated {
                    replicated.withhold(position.0);
                }
            }
            PushedInDraft { position, is_kept: true, is_held, is_duplicate }
        });
        self.drive(queues, &mut state, now_ms, &mut wakers);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        pushed
    }
}

/// Returns the bytes of stored messages that one queue may keep in memory. They only save reads, so all queues together
/// must leave most of the memory to others.
fn hot_bytes_max(queues: &Queues) -> usize {
    let budget = &queues.services.budget;
    let pool_bytes = budget.limit() / HOT_MEMORY_PART;
    let guaranteed = HOT_BYTES_MIN.min(pool_bytes / 2 / queues.registry.len().max(1));
    (pool_bytes.saturating_sub(budget.used()) / 2).clamp(guaranteed, 2 * READY_HOT_BYTES)
}

/// Reads messages that are only in the store back into memory when a consumer can take them.
impl SharedQueue {
    /// Starts to read the messages for which a consumer waits.
    pub(super) fn load(self: &Arc<Self>, queues: &Arc<Queues>, state: &mut QueueState) {
        if state.is_loading {
            return;
        }
        let stubs = state.machine.take_to_load();
        let (Some(kept), Some(storage)) = (&state.kept, queues.services.storage()) else { return };
        if stubs.is_empty() {
            return;
        }
        state.is_loading = true;
        let wants = stubs.iter().map(|stub| want(kept.id, stub)).collect();
        let me = Arc::clone(self);
        let (for_decoding, queues) = (queues.handle(), queues.handle());
        let mut last = None;
        // Decoded before the lock is taken, so that the consumers can go on meanwhile.
        storage.store().load_with(
            wants,
            move |index, one| {
                load::decode(for_decoding.services.storage()?, &one, &stubs[index], &mut last).map(Arc::new)
            },
            move |loaded| {
                me.with(&queues, |state, now_ms| {
                    state.is_loading = false;
                    let mut is_unreadable = false;
                    for one in loaded {
                        let position = Position(one.want.position);
                        match one.message.flatten() {
                            Some(item) => state.machine.fill(position, Shared(item)),
                            None if one.is_unreadable => is_unreadable = true,
                            None => state.machine.lose(position),
                        }
                    }
                    if is_unreadable {
                        // Delays the next read, which the machine requests when it dispatches.
                        state.is_loading = true;
                        queues.timers.arm(now_ms + READ_AGAIN_MS, me.key);
                    }
                });
            },
        );
    }
}

/// Releases a message that has left its queue. Returns the place that the change about its end has to name.
pub(crate) fn location(left: &Left<Shared>) -> Location {
    match left {
        Left::Item(item) => store::done_with(item.0.at.clone()),
        Left::Stub(_) => Location::Nowhere,
    }
}

const fn is_for_lack_of_room(event: &Event<Shared>) -> bool {
    let (Event::Gone { fate, .. } | Event::AllGone { fate, .. }) = event else { return false };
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
