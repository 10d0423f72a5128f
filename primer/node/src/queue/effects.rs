//! Effects of a queue's state machine: puts deliveries into inboxes, writes changes to the store, counts dropped
//! messages, moves dead letters, loads messages, and sets the timer for the next deadline.

use std::{collections::VecDeque, ops::Range, sync::Arc, task::Waker};

use primer_core::{
    commit::Refused,
    limits::READY_HOT_BYTES,
    message::Message,
    queue::{Attempts, ConsumerId, Event, Fate, GroupId, Left, Position, name},
};

use super::{
    cluster::replicated::RUN_BYTES,
    dead_letter::Verdict,
    deferred::{Deferral, Unwritten},
    inbox::{Inbox, Parcel},
    item::{Item, PushOptions, Shared},
    record,
    shared_queue::{Offer, QueueState, SharedQueue, whereabouts},
};
use crate::services::Handle;
use crate::{
    cluster::Confirmation,
    drops::Reason,
    journal::{Change, CommitId, Draft, Whereabouts, content},
    queue::queues::Queues,
};

/// Divisor of the memory limit for the identifiers that one queue remembers to detect duplicates.
const DEDUPE_MEMORY_PART: usize = 8;

/// Divisor of the free memory for the messages that one queue keeps there although they are stored.
const HOT_MEMORY_PART: usize = 4;

/// Bytes of such messages that a queue may always keep: as many as it reads at once.
const HOT_BYTES_MIN: usize = 256 << 10;

/// Approximate memory of a queue without its messages, in bytes.
const QUEUE_BYTES: usize = 2_048;

/// Maximum capacity of the list of events that a queue keeps for reuse.
const EVENTS_KEPT_MAX: usize = 4_096;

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
            state.machine.chill_above(
                (queues.services.budget.free() / HOT_MEMORY_PART).clamp(HOT_BYTES_MIN, 2 * READY_HOT_BYTES),
            );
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
        } else if let Some(journal) = queues.services.journal()
            && !state.draft.is_empty()
        {
            commit = Some(journal.store().note(std::mem::take(&mut state.draft)));
        }
        if !dead_letters.is_empty() {
            queues.dead_letters.add(commit, dead_letters);
            queues.timers.nudge();
        }
        self.arm(queues, state);
        let bytes = QUEUE_BYTES
            + self.name.len()
            + state.machine.memory()
            + state.replicated.as_ref().map_or(0, |one| QUEUE_BYTES + one.replica.run_count() * RUN_BYTES);
        let bytes = if state.is_ended { 0 } else { bytes };
        let is_stored = state.kept.is_some() && !state.machine.may_evict() && !state.is_ended;
        state.charge.keep(&queues.services.budget, bytes, if is_stored { state.machine.bytes() } else { 0 });
        if let Some((party, charge)) = &mut state.begun_by {
            charge.set(party, bytes);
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
                    (Fate::Dead(death), Some(left)) => {
                        let verdict = Verdict { group: Some(group), deliveries: attempts, death, is_gone: false };
                        self.dead_letter(queues, state, position, left, &verdict);
                    }
                    _ => state.group_is_done(group, position),
                },
                Event::Gone { group, position, fate: Fate::Dead(death), attempts, left } => {
                    let verdict = Verdict { group, deliveries: attempts, death, is_gone: true };
                    self.dead_letter(queues, state, position, left, &verdict);
                }
                Event::Gone { group, position, fate, attempts, left } => {
                    count(queues, fate, 1);
                    if let (Fate::Void, Left::Item(item)) = (fate, &left) {
                        state.unremember(&item.0, position);
                    }
                    if fate != Fate::Void {
                        state.forget_attempts(group, position, attempts);
                        state.note_gone(queues, position, &left);
                    }
                }
                Event::AllDone { group, positions, .. } => state.note_all_gone(Some(group), positions),
                Event::AllGone { positions, fate } => {
                    count(queues, fate, positions.end - positions.start);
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

impl QueueState {
    /// Returns true if the number of a delivery is stored: from the second one on, because the limit applies across
    /// restarts. After a start, the first one is stored too: the message may have ended the process.
    fn stores_attempt(&self, position: Position, attempt: u32) -> bool {
        attempt > 1 || self.definition.max_deliveries > 0 && self.is_restored(position)
    }

    fn note_attempt(&mut self, group: GroupId, position: Position, attempts: Attempts) {
        // The end of the process counts as a failure only for a message that has given cause before. The others have
        // probably waited behind the culprit, and become suspects without a count.
        let failed = if attempts.is_redelivery() { attempts.number() } else { 0 };
        self.store_failures(group, position, attempts, failed);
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
    fn forget_attempts(&mut self, last: Option<GroupId>, position: Position, attempts: u32) {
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
    fn note_gone(&mut self, queues: &Queues, Position(position): Position, left: &Left<Shared>) {
        let floor = self.floor();
        let Some(kept) = &mut self.kept else { return };
        kept.promptness.on_finished(position, || queues.services.clock.now_ms());
        let at = match (whereabouts(left), left) {
            // The removal has to be written even if the message never is: a start keeps an identifier only if the store
            // knows its position.
            (Whereabouts::Released(_), Left::Item(item)) if item.0.id().is_some() => Whereabouts::Nowhere,
            (at, _) => at,
        };
        kept.has_stored_gone |= !matches!(at, Whereabouts::Released(_));
        self.draft.change(Change::Gone { queue: kept.id, position, floor, at });
    }

    /// Removes stored messages from the store: for one group, or for all.
    fn note_all_gone(&mut self, group: Option<GroupId>, positions: Range<u64>) {
        let floor = self.floor();
        let Some(kept) = &mut self.kept else { return };
        let Some(queue) = group.map_or(Some(kept.id), |group| kept.groups.get(&group).copied()) else { return };
        kept.has_stored_gone = true;
        self.draft.change(Change::AllGone { queue, positions, floor });
    }

    fn group_is_done(&mut self, group: GroupId, position: Position) {
        let floor = self.floor();
        let Some(kept) = &mut self.kept else { return };
        let Some(queue) = kept.groups.get(&group) else { return };
        kept.has_stored_gone = true;
        let position = position.0;
        let at = Whereabouts::Nowhere;
        self.draft.change(Change::Gone { queue: *queue, position, floor, at });
    }

    /// Forgets the identifier of a message that was not accepted, so that a repeated publish is not a duplicate.
    fn unremember(&mut self, item: &Item, position: Position) {
        let Some(id) = &item.unique_id() else { return };
        if self.machine.unremember(id, position)
            && let Some(kept) = &self.kept
        {
            self.draft.change(Change::Remove { queue: kept.id, key: record::id_key(id) });
        }
    }

    fn forget_ids(&mut self, queues: &Queues) {
        self.machine.limit_ids(queues.services.budget.limit() / DEDUPE_MEMORY_PART);
        let forgotten = self.machine.take_forgotten_ids();
        let Some(kept) = &self.kept else { return };
        for id in forgotten {
            self.draft.change(Change::Remove { queue: kept.id, key: record::id_key(&id) });
        }
    }
}

/// Push that is part of a draft.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PushInDraft<'a> {
    pub(crate) message: &'a Message,
    pub(crate) options: &'a PushOptions,
    /// Time of the publish, in milliseconds since 1970; `None` for the current time.
    pub(crate) time_unix_ms: Option<u64>,
    /// True if the node already holds the message, so that no limit applies.
    pub(crate) is_own: bool,
    /// True if the queue must not deliver anything until the draft is submitted.
    pub(crate) is_held: bool,
    /// Permission to write the message later, and not in the draft.
    pub(crate) deferral: Option<Deferral>,
}

/// Result of a push that is part of a draft.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PushedInDraft {
    pub(crate) position: Position,
    /// True if the message is in the draft; false for a queue in memory.
    pub(crate) is_kept: bool,
    /// True if the queue delivers nothing until [`SharedQueue::let_go`] is called.
    pub(crate) is_held: bool,
    pub(crate) is_duplicate: bool,
}

/// At-most-once delivery that waits until the removal of the message is durable.
#[derive(Debug)]
pub(super) struct Held {
    group: GroupId,
    consumer: ConsumerId,
    inbox: Arc<Inbox>,
    parcel: Parcel,
}

/// Deliveries that wait for one commit, and for the other nodes.
#[derive(Debug)]
struct HeldBatch {
    commit: Option<CommitId>,
    known: Option<Arc<Confirmation>>,
    held: Vec<Held>,
}

/// Deliveries that wait for their commits.
#[derive(Debug, Default)]
pub(crate) struct Holding {
    pending: VecDeque<HeldBatch>,
    /// True while a task waits for the first commit.
    is_awaited: bool,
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
            let is_durable = match queues.services.journal().zip(commit) {
                Some((journal, commit)) => journal.store().ended(commit).await,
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
        PushInDraft { message, options, time_unix_ms, is_own, is_held, deferral }: PushInDraft<'_>,
        draft: &mut Draft,
    ) -> Result<PushedInDraft, Refused> {
        let ticket = queues.services.journal().map(|_| Arc::default());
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
            let (Some(ticket), Some((queue, note)), Some(journal)) = (ticket, taken.note, queues.services.journal())
            else {
                return PushedInDraft { position, is_kept: false, is_held: false, is_duplicate };
            };
            if !state.draft.is_empty() {
                // The definition of the queue has to be stored before its first message, and before concurrent pushes.
                journal.store().note(std::mem::take(&mut state.draft));
            }
            if let Some(Deferral { delay_ms, .. }) = deferral {
                let due_ms = now_ms.saturating_add(delay_ms);
                let place = (queue, position.0);
                let one = Unwritten { due_ms, ticket, place, note, message: message.clone(), confirmation: None };
                state.deferred.get_or_insert_default().add(one);
            } else {
                content::write(draft, journal, ticket, queue, position.0, &note, message);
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

const fn is_for_lack_of_room(event: &Event<Shared>) -> bool {
    let (Event::Gone { fate, .. } | Event::AllGone { fate, .. }) = event else { return false };
    matches!(fate, Fate::Trimmed | Fate::Evicted)
}

fn count(queues: &Queues, fate: Fate, messages: u64) {
    let reason = match fate {
        Fate::Expired => Reason::Expired,
        Fate::Trimmed => Reason::QueueOverflow,
        Fate::Evicted => Reason::Evicted,
        Fate::Lost => Reason::Damaged,
        Fate::Acked | Fate::Removed | Fate::Void | Fate::Dead(_) => return,
    };
    queues.services.drops.add(reason, messages);
}

/// Writes deferred messages, and answers the waiting publishers after the commit.
pub(super) fn write_deferred(queues: &Arc<Queues>, due: Vec<Unwritten>) {
    let Some((journal, runtime)) = queues.services.journal().zip(queues.services.runtime()).filter(|_| !due.is_empty())
    else {
        return;
    };
    let mut draft = Draft::default();
    let mut waiting = Vec::new();
    for one in due {
        let (queue, position) = one.place;
        content::write(&mut draft, journal, one.ticket, queue, position, &one.note, &one.message);
        waiting.extend(one.confirmation);
    }
    if waiting.is_empty() {
        journal.store().write(draft);
        return;
    }
    let commit = journal.store().submit(draft);
    let queues = queues.handle();
    crate::system::spawn_on(runtime, async move {
        let Some(journal) = queues.services.journal() else { return };
        let answer = if journal.store().ended(commit).await { Ok(()) } else { Err(Refused::DiskFailed) };
        for confirmation in waiting {
            confirmation.confirm(answer);
        }
    });
}
