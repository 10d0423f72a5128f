//! Queue as shared by all of its handles: the state machine, the inboxes of the consumers and the queue's draft for the
//! store, under one lock.
//!
//! Each input to the machine is followed by [`SharedQueue::drive`], which processes all events before the lock is
//! released. Consumers are woken after that.
//!
//! Lock order: a queue, then its dead-letter queue, then an inbox. No other two queues are locked at the same time, and
//! no queue is locked while an inbox is.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::Waker,
};

use parking_lot::Mutex;
use primer_core::{
    commit::{Accepted, Refused},
    message::Message,
    queue::{
        ConsumerId, Credit, Event, GroupId, GroupOptions, Overflow, Position, Pushed, Queue, Receipt, Role, Stale,
        name, name::DEFAULT_GROUP,
    },
    shares::PartyId,
};
use primer_mesh::{queue::replicated::FoundReplica, session::MessageId};

use super::{
    cluster::replicated::Replicated,
    dead_letter::PendingDeadLetter,
    deferred::DeferredWrites,
    effects::Holding,
    inbox::{Answer, Dispatcher, Inbox},
    item::{Item, PushOptions, Shared},
    options::ConsumeOptions,
    record,
};
use crate::{
    budget::{Budget, Charge, KeptCharge},
    clock::millis,
    definition::{Definition, Keeping},
    journal::{self, Change, Draft, Promptness, QueueId, Ticket, Whereabouts},
    queue::queues::Queues,
};

/// Divisor of the memory limit. An owner whose queues take less than this part may still push after all stored messages
/// together have used up their share.
const SMALL_PART: usize = 32;

/// Size of a usual note, in bytes.
const NOTE_BYTES: usize = 112;

/// Identifier of a queue within a process; never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct QueueKey(pub(crate) u64);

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
    pub(crate) promptness: Promptness,
    /// True if a group has finished a written message since the summary was last stored.
    pub(crate) has_stored_gone: bool,
}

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

impl StoredQueue {
    pub(crate) fn new(id: QueueId, restored_below: u64) -> Self {
        Self {
            id,
            groups: BTreeMap::new(),
            noted: BTreeSet::new(),
            restored_below,
            attempted_below: restored_below,
            unsure: BTreeMap::new(),
            promptness: Promptness::default(),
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
    pub(crate) group_creators: BTreeMap<GroupId, PartyId>,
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
    trimmed_bytes: u64,
    /// Time at which the queue has last dropped a message for lack of room.
    pub(crate) trimmed_at_ms: Option<u64>,
    /// Time for which the node's timer is set for this queue.
    pub(crate) armed_ms: u64,
    pub(crate) is_loading: bool,
    pub(crate) is_ended: bool,
    /// Since when the queue has been unused, if it can be forgotten.
    pub(crate) idle_since_ms: Option<u64>,
    /// Budget of the party that created the queue, charged in addition to the node's.
    pub(crate) begun_by: Option<(Arc<Budget>, Charge)>,
    /// At-most-once messages that wait until their delivery is durable.
    pub(crate) holding: Holding,
    /// Messages whose writes wait; `None` unless a frontend has deferred a write.
    pub(crate) deferred: Option<Box<DeferredWrites>>,
    pub(crate) replicated: Option<Box<Replicated>>,
    /// Replica of the last process, until the node is in its cluster.
    pub(crate) found_replica: Option<Box<FoundReplica>>,
}

/// Result of a push.
#[derive(Debug)]
pub(crate) struct Taken {
    pub(crate) position: Position,
    pub(crate) is_duplicate: bool,
    /// Acceptance by the machine. A queue on the disk also needs the acceptance of the store.
    pub(crate) accepted: Accepted,
    /// Number of the queue in the store and the note to write about the message.
    pub(crate) note: Option<(QueueId, Vec<u8>)>,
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
        let cost = super::item::cost(offer.message.len()) as u64;
        state.make_room(queues, &offer, overflow)?;
        self.make_known(queues, state);
        self.replicate(queues, state, now_ms);
        let message_id = match offer.copy_of {
            Some((message_id, _)) => Some(message_id),
            None => state.next_message_id(queues, now_ms, !offer.accepts_under_replication)?,
        };
        let PushOptions { priority, delay_ms, ttl_ms, mut extra } = offer.options;
        let due_ms = (delay_ms > 0).then(|| now_ms.saturating_add(delay_ms));
        extra.due_unix_ms = due_ms.and_then(|due_ms| queues.services.clock.to_steady_ms(due_ms));
        let at = match (&state.kept, offer.ticket) {
            (Some(_), Some(ticket)) => {
                state.make_room_on_disk(queues, offer.is_own, overflow)?;
                Whereabouts::With(Arc::clone(ticket))
            }
            _ => Whereabouts::Nowhere,
        };
        let expires_at_ms = offer.message.expires_at_ms();
        let message = state.bounded(now_ms, offer.message, ttl_ms);
        let is_bounded = message.expires_at_ms() < expires_at_ms;
        extra.expires_unix_ms = queues.services.clock.to_steady_ms(message.expires_at_ms()).filter(|_| is_bounded);
        let time_unix_ms = offer.time_unix_ms.unwrap_or(offer.unix_ms);
        let mut note = Vec::new();
        if state.kept.is_some() {
            note.reserve(NOTE_BYTES);
            record::note(&mut note, priority, time_unix_ms, &extra, message_id);
        }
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
        let is_at_once = state.definition.sync != Keeping::Batch;
        let note = state.kept.as_ref().map(|kept| kept.id).map(|queue| (queue, note));
        let has_id = id.is_some();
        id.into_iter().for_each(|id| state.keep_id(queues, now_ms, &id, position));
        if !is_duplicate && let Some(ticket) = offer.ticket.filter(|_| note.is_some()) {
            ticket.add();
            // A copy is finished by the consumers of another node.
            let has_consumers = !state.inboxes.is_empty() || state.replicated.is_some();
            let may_finish_soon = has_consumers && !has_id && due_ms.is_none();
            if may_finish_soon
                && let Some(kept) = &mut state.kept
                && let Some(journal) = queues.services.journal()
            {
                kept.promptness.on_arrival(now_ms, journal.store().delivery_wait(), position.0, ticket);
            }
        }
        Ok(Taken { position, is_duplicate, accepted, note: note.filter(|_| !is_duplicate), is_at_once })
    }

    /// Returns a group, and adds it if it is missing.
    pub(crate) fn group(
        self: &Arc<Self>,
        queues: &Arc<Queues>,
        name: &str,
        options: Option<GroupOptions>,
        from_now: bool,
        party: PartyId,
    ) -> Option<GroupId> {
        self.with(queues, |state, _| {
            let options = options.unwrap_or_else(|| state.definition.group());
            let needs_place = name != DEFAULT_GROUP && state.machine.groups().all(|(_, known, _)| known != name);
            if needs_place && state.has_share_of_groups(party) {
                state.remove_unused_group(&self.name, queues.services.clock.stamp().steady_ms, Some(party))?;
            }
            let added = state.machine.add_group(name, options, from_now);
            let (group, is_new) = match added {
                Some(added) => added,
                None => {
                    state.remove_unused_group(&self.name, queues.services.clock.stamp().steady_ms, None)?;
                    state.machine.add_group(name, options, from_now)?
                }
            };
            if is_new {
                let from = if from_now { state.machine.next_position().0 } else { 0 };
                if party != PartyId::NOBODY {
                    state.group_creators.insert(group, party);
                }
                state.keep_group(queues, group, name, options, from);
                state.share_group(queues, group);
                if from_now && let Some(replicated) = &mut state.replicated {
                    replicated.replica.skip_unseen(name);
                }
            }
            Some(group)
        })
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
        state.machine.groups().map(|(group, ..)| state.machine.group_figures(group).leased).sum()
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

impl QueueState {
    /// Checks that the queue and the node take a message; see [`Offer::is_own`]. A queue that may trim does so before
    /// the memory runs out.
    fn make_room(&mut self, queues: &Queues, offer: &Offer<'_>, overflow: Overflow) -> Result<(), Refused> {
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
        // Copies can come faster than the disk takes them. The leader of a stored queue refuses them as well.
        let is_stored_copy = offer.copy_of.is_some() && self.kept.is_some();
        if may_trim && !is_stored_copy && self.crowds_others(&queues.services.budget) {
            self.make_way(&queues.services.budget, offer.message.len());
            if queues.services.budget.free() > offer.message.len() {
                return Ok(());
            }
        }
        let party = PartyId::of_user(offer.options.extra.user.as_deref());
        if is_own { Ok(()) } else { self.check_memory(queues, party, offer.message.len()) }
    }

    fn overflow_for(&self, offer: &Offer<'_>, is_dead: bool) -> Overflow {
        // A copy does not say whether it came by a binding.
        let may_be_bound = offer.copy_of.is_some() && !self.definition.bind.is_empty();
        self.definition.overflow_of(offer.options.extra.is_tapped || may_be_bound, is_dead)
    }

    /// Checks that the store takes a message. A queue that the store cannot evict has only a share of the disk.
    fn make_room_on_disk(&mut self, queues: &Queues, is_own: bool, overflow: Overflow) -> Result<(), Refused> {
        let Some(journal) = queues.services.journal() else { return Ok(()) };
        if is_own || self.machine.may_evict() {
            return journal.admits();
        }
        let admitted = journal.admits_kept(&queues.services.budget);
        if admitted.is_err() && overflow == Overflow::DropOldest && journal.admits().is_ok() {
            // A short queue has not filled the disk, and fits into what the share leaves free.
            let is_large = self.machine.bytes() > queues.services.budget.stored() / SMALL_PART as u64;
            if is_large && self.trimmed_bytes == 0 {
                self.thin_out();
            }
            return Ok(());
        }
        admitted
    }

    fn thin_out(&mut self) {
        let before = self.machine.bytes();
        self.machine.thin_out();
        self.trimmed_bytes = before - self.machine.bytes();
    }

    /// Trims for a message of `len` bytes. The largest backlog shrinks. Any other only stops growing, because it would
    /// otherwise lose all its messages to a neighbour that never trims.
    fn make_way(&mut self, budget: &Budget, len: usize) {
        let cost = super::item::cost(len) as u64;
        if self.trimmed_bytes < cost || self.charge.bytes() > budget.kept() / 2 {
            self.thin_out();
        }
    }

    /// Returns true if the backlog takes memory that other queues and retained messages are about to need.
    fn crowds_others(&self, budget: &Budget) -> bool {
        // Messages on their way to the disk give their memory back by themselves.
        let bytes = if self.kept.is_some() { self.machine.index_memory() } else { self.machine.memory() };
        let is_small = bytes <= (budget.limit() / SMALL_PART).min(budget.free()) / 2;
        !is_small && !self.machine.is_compact(budget.limit()) && budget.is_crowding(bytes, budget.kept())
    }

    /// Checks that the node has the memory for `bytes` more of a party in this queue.
    pub(super) fn check_memory(&self, queues: &Queues, party: PartyId, bytes: usize) -> Result<(), Refused> {
        // Owners with few bytes in queues may continue while those with many are refused. So may the other users of a
        // queue that one user has filled, but not with the last bytes.
        let has = || self.begun_by.as_ref().map_or(self.charge.bytes(), |(party, _)| party.used());
        let is_large = || has() > queues.services.budget.limit() / SMALL_PART;
        let is_anothers = || self.machine.is_filled_by_another(party);
        let has_reserve =
            || queues.services.budget.free() > queues.services.budget.limit() / SMALL_PART && is_anothers();
        let is_too_much = || queues.services.budget.lacks_room_to_keep() && is_large() && !has_reserve();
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
            .for_each(|one| one.replica.set_paused(queues.services.clock.cluster_ms(), is_paused));
        self.keep_paused();
    }

    /// Sets the definition, also for the present consumers: workers often start before their queue is defined.
    pub(crate) fn set_definition(&mut self, definition: Definition, is_dead: bool) {
        self.machine.set_terms(definition.terms(is_dead));
        self.definition = Arc::new(definition);
        for ((group, consumer), inbox) in self.inboxes.clone() {
            let has_credit = self.machine.credit(group, consumer).is_some_and(|(credit, _)| credit.messages > 0);
            if has_credit && !inbox.is_proxy {
                self.fit_consumer(group, consumer, &inbox);
            }
        }
    }

    /// Gives a local consumer the terms that follow from its options and from the definition.
    fn fit_consumer(&mut self, group: GroupId, consumer: ConsumerId, inbox: &Inbox) {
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
    fn bounded(&self, now_ms: u64, message: Message, ttl_ms: Option<u64>) -> Message {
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

/// Releases a message that has left its queue. Returns the place that the change about its end has to name.
pub(crate) fn whereabouts(left: &primer_core::queue::Left<Shared>) -> Whereabouts {
    match left {
        primer_core::queue::Left::Item(item) => journal::done_with(item.0.at.clone()),
        primer_core::queue::Left::Stub(_) => Whereabouts::Nowhere,
    }
}
