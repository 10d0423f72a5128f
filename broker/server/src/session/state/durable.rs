//! Stored part of a session: the queue in the store, changes that are not submitted yet, packets that must not be sent
//! before their commit, and messages that are being loaded.

use std::sync::{Arc, Weak};

use primer::{
    frontend::{Clock, Journal},
    journal::{
        Change, CommitId, Draft, Loaded, LoadedMessage, Positions, Promptness, QueueId, Store, Whereabouts, want,
    },
};
use primer_core::{
    backlog::{Item as _, Left, Position, Stub},
    commit::Refused,
    message::NEVER_MS,
    pending::{Decided, Pending},
};
use primer_mqtt::{Violation, codec::packet::Packet, session::Step};

use crate::{
    hub::Hub,
    limits::{LOAD_BYTES_MAX, LOAD_MESSAGES_MAX},
    schema::{self, Ids},
    session::{SessionState, SharedSession, delivery::Queued},
};

/// Stored part of a session.
#[derive(Debug)]
pub(crate) struct Durable {
    pub(crate) queue: QueueId,
    /// Session that receives loaded messages.
    session: Weak<SharedSession>,
    changes: Vec<Change>,
    /// True if the next draft asks for a sync right after the write.
    syncs_soon: bool,
    /// Encoded packets that must not be sent before their commit is durable, in order.
    held: Pending<CommitId, Vec<u8>>,
    held_bytes: usize,
    /// Last commit for which packets of an earlier connection were held and never sent. The next connection starts only
    /// when this commit is durable, because retransmissions are not held.
    unsettled: Option<CommitId>,
    is_loading: bool,
    /// True if messages were loaded while the connection was running, possibly after its last look at the queue.
    has_loaded: bool,
    /// Number of messages with damaged records since the last count.
    damaged: u64,
    /// Commit that the next message of the queue waits for. The message becomes durable with this commit
    /// or a later one.
    pub(crate) waiting_for: Option<CommitId>,
    pub(crate) promptness: Promptness,
    /// True if a written message is gone since the set of done messages was last stored.
    pub(crate) has_stored_gone: bool,
    /// Last commit that has added or removed a subscription, until it or a later one is known to be durable.
    filters_commit: Option<CommitId>,
}

impl Durable {
    pub(crate) fn new(queue: QueueId, session: &Arc<SharedSession>) -> Self {
        Self {
            queue,
            session: Arc::downgrade(session),
            changes: Vec::new(),
            syncs_soon: false,
            held: Pending::default(),
            held_bytes: 0,
            unsettled: None,
            is_loading: false,
            has_loaded: false,
            damaged: 0,
            waiting_for: None,
            promptness: Promptness::default(),
            has_stored_gone: false,
            filters_commit: None,
        }
    }

    /// Creates the stored part of a new session.
    pub(crate) fn define(journal: &Journal, session: &Arc<SharedSession>) -> Self {
        let queue = journal.store().new_queue();
        let mut durable = Self::new(queue, session);
        durable.change(Change::Define { queue, name: schema::session_name(&session.client_id) });
        durable
    }

    pub(crate) fn change(&mut self, change: Change) {
        self.changes.push(change);
    }

    pub(crate) fn put(&mut self, key: Box<[u8]>, value: Box<[u8]>) {
        self.changes.push(Change::Put { queue: self.queue, key, value });
    }

    pub(crate) fn remove(&mut self, key: Box<[u8]>) {
        self.changes.push(Change::Remove { queue: self.queue, key });
    }

    /// Records that the message at `position` is gone. There are no messages below `floor`.
    pub(crate) fn gone(&mut self, position: Position, floor: Position, at: Whereabouts) {
        let at = match at {
            Whereabouts::With(ticket) => {
                let at = Store::release(&ticket);
                if ticket.is_unwanted() {
                    return; // the message is never written
                }
                at
            }
            other => other,
        };
        self.has_stored_gone |= !matches!(at, Whereabouts::Released(_));
        let Position(position) = position;
        match (self.changes.last_mut(), at) {
            // A trim removes any number of stored messages at once.
            (Some(Change::AllGone { positions, floor: last_floor, .. }), Whereabouts::Nowhere)
                if positions.end == position =>
            {
                positions.end += 1;
                *last_floor = floor.0.max(*last_floor);
            }
            (_, Whereabouts::Nowhere) => {
                let positions = position..position + 1;
                self.changes.push(Change::AllGone { queue: self.queue, positions, floor: floor.0 });
            }
            (_, at) => self.changes.push(Change::Gone { queue: self.queue, position, floor: floor.0, at }),
        }
    }

    /// Submits the changes, for a caller that waits for their commit.
    pub(crate) fn submit(&mut self, journal: &Journal) -> CommitId {
        journal.store().submit(self.take_draft())
    }

    /// Submits changes that add or remove subscriptions. Their answer is never sent from memory.
    pub(crate) fn submit_filters(&mut self, journal: &Journal) -> CommitId {
        let commit = self.submit(journal);
        self.filters_commit = Some(commit);
        commit
    }

    /// Returns true if the subscriptions in memory may differ from those on the disk, which takes no writes.
    pub(crate) fn has_unsaved_filters(&self, journal: &Journal) -> bool {
        journal.is_read_only()
            && self.filters_commit.is_some_and(|commit| journal.store().outcome(commit) != Some(true))
    }

    /// Submits the changes without waiting for their commit.
    pub(crate) fn note(&mut self, journal: &Journal) {
        if !self.changes.is_empty() {
            journal.store().note(self.take_draft());
        }
    }

    /// Asks for a sync right after the next write, for changes already confirmed to the client by another node.
    pub(crate) const fn sync_soon(&mut self) {
        self.syncs_soon = true;
    }

    fn take_draft(&mut self) -> Draft {
        let mut draft = Draft::default();
        if std::mem::take(&mut self.syncs_soon) {
            draft.sync_soon();
        }
        self.move_changes(&mut draft);
        draft
    }

    /// Moves the changes into a draft.
    pub(crate) fn move_changes(&mut self, draft: &mut Draft) {
        self.changes.drain(..).for_each(|change| draft.change(change));
    }

    /// Releases the memory of submitted changes.
    pub(crate) fn give_back(&mut self) {
        self.changes.shrink_to_fit();
    }

    /// Holds packets back until the commit is durable.
    pub(crate) fn hold(&mut self, commit: CommitId, bytes: Vec<u8>) {
        if !bytes.is_empty() {
            self.held_bytes += bytes.len();
            self.held.add(commit, bytes);
        }
    }

    pub(crate) const fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Returns the first commit that held packets wait for.
    pub(crate) fn waits_for(&self) -> Option<CommitId> {
        self.held.first()
    }

    /// Releases the held packets whose commits are durable now.
    ///
    /// # Errors
    /// The store could not make a commit durable. The connection has to end, and the exchange starts again on the
    /// next connection.
    pub(crate) fn release(&mut self, journal: &Journal, out: &mut Vec<u8>) -> Result<(), Refused> {
        while let Some(Decided { commit, value: bytes, result }) = self.held.take_decided(journal) {
            self.held_bytes -= bytes.len();
            // While the disk accepts no writes, exchanges continue in memory. Otherwise no QoS 2 message would arrive.
            if let Err(why) = result
                && (Some(commit) <= self.filters_commit || !journal.store().was_read_only_since(commit))
            {
                self.unsettled = Some(commit);
                return Err(why);
            }
            // A store that works again has written its whole state.
            self.filters_commit.take_if(|filters| result.is_ok() && *filters <= commit);
            out.extend_from_slice(&bytes);
        }
        Ok(())
    }

    /// Returns true if messages were loaded since the last call.
    pub(crate) fn take_has_loaded(&mut self) -> bool {
        std::mem::take(&mut self.has_loaded)
    }

    /// Returns the number of messages with damaged records since the last call.
    pub(crate) fn take_damaged(&mut self) -> u64 {
        std::mem::take(&mut self.damaged)
    }

    /// Returns true if a commit that an earlier connection waited for is not durable yet.
    pub(crate) fn is_unsettled(&self, journal: &Journal) -> bool {
        self.unsettled.is_some_and(|commit| journal.store().outcome(commit) != Some(true))
    }

    /// Clears the unsettled commit of an earlier connection when a new connection starts.
    pub(crate) fn attach(&mut self) {
        self.unsettled = None;
    }

    /// Drops the packets that were held for a connection when the connection ends.
    pub(crate) fn detach(&mut self) {
        self.unsettled = self.held.last().or(self.unsettled);
        self.held = Pending::default();
        self.held_bytes = 0;
        self.waiting_for = None;
    }
}

/// Message to load from the store.
#[derive(Debug, Clone, Copy)]
enum Wanted {
    /// One of the next messages to send.
    Ready(Stub),
    /// Message in flight that has to be retransmitted.
    Leased(Stub),
}

impl Wanted {
    const fn stub(&self) -> &Stub {
        match self {
            Self::Ready(stub) | Self::Leased(stub) => stub,
        }
    }
}

impl SessionState {
    /// Stores the terms of a session without a connection here. `absent_ms` is `None` during a connection elsewhere.
    pub(crate) fn store_terms(&mut self, hub: &Hub, absent_ms: Option<u64>) {
        let (Some(durable), Some(journal)) = (&mut self.durable, hub.plane.journal()) else { return };
        let steady_ms = journal.to_steady_ms(hub.plane.clock.now_ms());
        // A time of 0 would mark a session that has ended.
        match absent_ms.zip(steady_ms).map(|(absent_ms, steady_ms)| steady_ms.saturating_sub(absent_ms).max(1)) {
            Some(gone_at) => durable.put(schema::GONE_AT.into(), gone_at.to_le_bytes().into()),
            None => durable.remove(schema::GONE_AT.into()),
        }
        durable.put(schema::EXPIRY.into(), self.session_expiry_s.to_le_bytes().into());
        match &self.will {
            Some(will) => durable.put(schema::WILL.into(), will.to_stored()),
            None => durable.remove(schema::WILL.into()),
        }
        match &self.reader {
            Some(reader) => durable.put(schema::USER.into(), schema::identity(reader).into()),
            None => durable.remove(schema::USER.into()),
        }
        durable.note(journal);
    }

    /// Passes a packet to the session machine.
    ///
    /// # Errors
    /// Returns the violation that the machine has found.
    #[inline]
    pub(crate) fn handle<'a>(&mut self, hub: &Hub, packet: Packet<'a>) -> Result<Step<'a>, Violation> {
        let is_exactly_once = matches!(packet, Packet::PubRec(_) | Packet::PubRel(_) | Packet::PubComp(_));
        self.receiving = match &packet {
            Packet::PubRec(ack) => Some(ack.packet_id),
            _ => None,
        };
        if let Packet::PubComp(ack) = &packet
            && let Some(consuming) = &mut self.consuming
        {
            consuming.leases.complete(ack.packet_id);
        }
        if is_exactly_once && self.durable.is_some() {
            let has_credit = self.exactly_once(hub, packet)?;
            return Ok(if has_credit { Step::Credit } else { Step::Nothing });
        }
        self.machine.handle(packet, &mut self.outbox)
    }

    /// Handles a packet of a QoS 2 exchange of a persistent session. Makes the change durable before the answer is
    /// sent. Otherwise a restarted broker would not have a record of the answer, and could misinterpret the next
    /// packets. Returns true if a place in the send window became free.
    fn exactly_once(&mut self, hub: &Hub, packet: Packet<'_>) -> Result<bool, Violation> {
        let (kind, packet_id) = match &packet {
            Packet::PubRec(ack) | Packet::PubComp(ack) => (schema::OUTBOUND, ack.packet_id),
            Packet::PubRel(ack) => (schema::INBOUND, ack.packet_id),
            _ => return Ok(false),
        };
        let key = schema::by_packet_id(kind, packet_id);
        let is_received = matches!(packet, Packet::PubRec(_));
        let is_complete = matches!(packet, Packet::PubComp(_));
        let mut answer = Vec::new();
        let step = self.machine.handle(packet, &mut answer)?;
        let delivered = match step {
            Step::Delivered { position, reason } => {
                self.end_delivery(hub, position, reason);
                self.store_done_now();
                Some(reason)
            }
            _ => None,
        };
        let (Some(durable), Some(journal)) = (&mut self.durable, hub.plane.journal()) else { return Ok(false) };
        if is_complete {
            durable.remove(key);
            durable.note(journal);
            return Ok(matches!(step, Step::Credit));
        }
        if !is_received {
            durable.remove(key);
        } else if delivered.is_some_and(|reason| !reason.is_error()) {
            durable.put(key, self.machine.last_pubrec().to_le_bytes().into());
        }
        let commit = durable.submit(journal);
        durable.hold(commit, answer);
        Ok(delivered.is_some())
    }

    /// Gives up the waiting messages whose records the store has lost.
    pub(crate) fn lose_all(&mut self, hub: &Hub, lost: &Positions) {
        let Some(lost) = self.durable.as_ref().and_then(|durable| lost.get(&durable.queue)) else { return };
        for position in lost.iter().flat_map(|(first, last)| first..=last).map(Position) {
            if let Some(Left::Stub(_)) = self.queue.peek(position) {
                self.lose(hub, position);
                let was_there = self.queue.lose(position);
                self.count_damaged(was_there);
            }
        }
        self.count_dropped(hub);
    }

    fn count_damaged(&mut self, was_there: bool) {
        if let Some(durable) = &mut self.durable {
            durable.damaged += u64::from(was_there);
        }
    }

    /// Returns the messages to load, if the next one for the client has no content in memory.
    fn next_stubs(&mut self, hub: &Hub, messages_max: usize) -> Vec<Stub> {
        if self.replica.is_none() {
            return self.queue.to_load().take(messages_max).collect();
        }
        let Some(next) = self.next_to_send(hub.plane.clock.now_ms()) else { return Vec::new() };
        // The next positions are only a guess at the order. Loaded messages that still wait must not pile up.
        if self.queue.ready_bytes() > 4 * LOAD_BYTES_MAX {
            self.queue.chill();
        }
        let stub = |position| self.stub_at(position);
        self.queue.ready_from(next).take(messages_max).filter_map(stub).collect()
    }

    /// Returns the stub of a message whose content is only in the store.
    pub(crate) fn stub_at(&self, position: Position) -> Option<Stub> {
        match self.queue.peek(position)? {
            Left::Stub(stub) => Some(stub),
            Left::Item(item) if item.message.is_some() => None,
            Left::Item(item) => Some(Stub::exact(position, item.stub()?, item.cost, item.expires_at_ms)),
        }
    }

    /// Loads messages that are only in the store and can be sent next: up to `messages_max` new ones, or those in
    /// flight that have to be retransmitted. Does nothing while an earlier request is running.
    pub(crate) fn load(&mut self, hub: &Hub, messages_max: usize) {
        if self.durable.as_ref().is_none_or(|durable| durable.is_loading) {
            return;
        }
        let messages_max = messages_max.clamp(1, LOAD_MESSAGES_MAX);
        let mut wanted: Vec<Wanted> = Vec::new();
        if self.machine.has_resends() {
            let leased = self.queue.leased().filter(|(_, item)| item.message.is_none());
            let place = |(position, item): (Position, &Queued)| match item.at {
                // A message in flight does not expire.
                Whereabouts::At { sequence, len } => {
                    Some(Wanted::Leased(Stub::exact(position, (sequence, len), item.cost, NEVER_MS)))
                }
                _ => None,
            };
            wanted.extend(leased.filter_map(place).take(LOAD_MESSAGES_MAX));
        }
        if wanted.is_empty() {
            let mut bytes = 0;
            let fitting = self.next_stubs(hub, messages_max).into_iter().take_while(|stub| {
                let fits = bytes < LOAD_BYTES_MAX;
                bytes += stub.len as usize;
                fits
            });
            wanted.extend(fitting.map(Wanted::Ready));
        }
        if wanted.is_empty() {
            return;
        }
        let (Some(durable), Some(journal)) = (&mut self.durable, hub.plane.journal()) else { return };
        durable.is_loading = true;
        let wants = wanted.iter().map(|wanted| want(durable.queue, wanted.stub())).collect();
        let clock = hub.plane.clock.clone();
        let session = Weak::clone(&durable.session);
        let hub = hub.me();
        journal.store().load(wants, move |loaded| {
            if let Some(session) = session.upgrade() {
                take_loaded(hub.as_deref(), &clock, &session, &wanted, loaded);
            }
        });
    }
}

/// Puts loaded messages into the queue and wakes the connection. Runs on the store's thread.
fn take_loaded(hub: Option<&Hub>, clock: &Clock, session: &SharedSession, wanted: &[Wanted], loaded: Vec<Loaded>) {
    // Messages that cannot be read now stay in the store and are requested again.
    let read = wanted.iter().zip(loaded).filter(|(_, loaded)| !loaded.is_unreadable).map(|(wanted, loaded)| {
        (wanted, loaded.message.and_then(|message| read(hub, clock, session, wanted.stub(), &message)))
    });
    let read: Vec<(&Wanted, Option<Queued>)> = read.collect(); // locks the routing table: before the session
    let mut state = session.lock();
    for (wanted, item) in read {
        if let Some(hub) = hub.filter(|_| item.is_none()) {
            state.lose(hub, wanted.stub().position); // another node may have a sound copy
        }
        match (wanted, item) {
            (Wanted::Ready(stub), Some(item)) => state.queue.fill(stub.position, item),
            (Wanted::Ready(stub), None) => {
                let was_there = state.queue.lose(stub.position);
                state.count_damaged(was_there);
            }
            (Wanted::Leased(Stub { position, .. }), Some(item)) => {
                if let Some(leased) = state.queue.get_mut(*position) {
                    *leased = item;
                }
            }
            (Wanted::Leased(Stub { position, .. }), None) => {
                let was_there = state.take_out(*position).is_some();
                state.count_damaged(was_there);
            }
        }
    }
    if let Some(durable) = &mut state.durable {
        durable.is_loading = false;
        durable.has_loaded = true;
    }
    state.wake();
}

fn read(
    hub: Option<&Hub>,
    clock: &Clock,
    session: &SharedSession,
    stub: &Stub,
    loaded: &LoadedMessage,
) -> Option<Queued> {
    let note = &loaded.note[..];
    let mut item = Queued::of_note(schema::read_note(note)?);
    let message = schema::loaded_message(clock, stub, loaded)?;
    if let Some(hub) = hub.filter(|_| schema::has_many_ids(note)) {
        item.ids = Ids::from_slice(&ids_of(hub, session, message.topic()));
    }
    item.cost = crate::session::delivery::cost(message.len(), &item.ids);
    item.was_retained = schema::was_retained(note);
    item.expires_at_ms = message.expires_at_ms();
    item.message = Some(message);
    item.at = Whereabouts::At { sequence: loaded.sequence, len: loaded.len };
    Some(item)
}

/// Returns the identifiers of the session's subscriptions that match a topic.
pub(crate) fn ids_of(hub: &Hub, session: &SharedSession, topic: &str) -> Vec<u32> {
    let trie = hub.plane.routes.read();
    let mut ids = Vec::new();
    trie.matching(topic, |node| {
        let its = node.direct().filter(|(key, _)| *key == session.key);
        ids.extend(its.filter_map(|(_, subscription)| subscription.id));
    });
    ids
}

/// Returns the place that the change about the end of a message has to name.
pub(crate) fn whereabouts(left: Left<Queued>) -> Whereabouts {
    match left {
        Left::Item(item) => item.at,
        Left::Stub(_) => Whereabouts::Nowhere,
    }
}
