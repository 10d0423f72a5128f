//! Work of a connection that results from one read: new messages, shared frames, and connections to wake. Each
//! destination gets one write and one wake-up per batch.
//!
//! Consecutive publications with the same topic and QoS form a *burst*: the burst is routed once, and each destination
//! is locked once for all of its publications.

mod frames;

use std::{sync::Arc, task::Waker};

use arc_swap::Guard;
use primer::internal::{
    cluster::{Cluster, Confirmation, Forwarded, LinkShare, Reach, Receivers, UnderReplicated},
    frontend::JointCommit,
    storage::{CommitId, Destinations, Draft, Patience, QueueId, Store, Ticket},
};
use primer_core::{
    commit::PendingAck,
    message::{Message, Run},
    time::SteadyTime,
};
use primer_mqtt::codec::packet::QoS;

use self::frames::Frames;
use crate::{
    access::Identity,
    limits::{
        BATCH_PACKETS_MAX, DELIVERIES_PER_TURN_MAX, SPARE_BYTES_PER_UNWRITTEN_ENTRY, TURN_MS_MAX, UNWRITTEN_ENTRIES_MIN,
    },
    options::Options,
    publication::{Burst, Publication},
    schema,
    session::{
        delivery::{Delivered, DeliveryOptions},
        hub::{Hub, Plane},
        uncommitted::{Moved, Uncommitted},
    },
};

/// Work of a connection that results from one read. Borrows the bytes of the read for new messages.
#[derive(Debug)]
pub(crate) struct Batch<'b> {
    pub(crate) now_ms: u64,
    /// Options in effect when the batch began.
    pub(crate) options: Guard<Arc<Options>>,
    pub(crate) wakers: Vec<Waker>,
    pub(crate) frames: Frames,
    sender: Sender,
    /// Share of the publisher in the links to other nodes.
    pub(crate) link_share: Option<Arc<LinkShare>>,
    /// True if heavy work may run beside the runtime's workers. False in calls of the host program.
    may_step_aside: bool,
    deliveries: usize,
    /// Entries of sessions and queues that stay in memory until the draft is written.
    unwritten_entries: usize,
    /// True if the current burst may have several destinations, so that messages are worth keeping.
    has_many: bool,
    run: Run<'b>,
    /// Messages of the current burst in memory of their own, as far as a destination needed them.
    own: Vec<Option<Message>>,
    sent: u64,
    sent_bytes: u64,
    /// Data of the current burst for the store, by publication.
    stored: Vec<ForStore>,
    note: Vec<u8>,
    /// Data of the whole batch for the store.
    pub(crate) draft: Draft,
    /// Acknowledgements that wait until the draft is durable.
    awaiting: Vec<PendingAck>,
    /// True if an answer also depends on earlier drafts, like the answer to a duplicate.
    awaits_earlier: bool,
    /// Patience of the publisher.
    pub(crate) patience: Patience,
    /// Messages for other nodes; `None` if there are none, which is the usual case.
    elsewhere: Option<Box<Elsewhere>>,
    /// Numbers of the moves to revert if the draft does not become durable.
    pub(crate) moved: Vec<u64>,
}

/// Origin of all messages of a batch.
#[derive(Debug)]
enum Sender {
    /// The broker itself or the host program: wills, delayed messages, events.
    Broker,
    Client(Arc<Identity>),
    OtherNode,
}

/// Acknowledgement with the confirmation that it waits for.
type Awaited = (Arc<Confirmation>, PendingAck);

/// Messages of a batch for other nodes.
#[derive(Debug, Default)]
struct Elsewhere {
    confirmations: Vec<Arc<Confirmation>>,
    /// Acknowledgements, each with the number of its confirmation.
    acks: Vec<(u32, PendingAck)>,
    /// Confirmation until which the publisher is not read.
    pause: Option<Arc<Confirmation>>,
}

/// A publication on its way to the store.
#[derive(Debug, Default)]
struct ForStore {
    ticket: Option<Arc<Ticket>>,
    destinations: Destinations,
}

/// Returns the most entries that one batch may add. Large batches use only the lower half of the memory limit, which
/// leaves the upper half for a small batch from each of many concurrent publishers.
fn unwritten_entries_max(plane: &Plane) -> usize {
    let spare_bytes = (plane.budget.limit() / 2).saturating_sub(plane.budget.used());
    (spare_bytes / SPARE_BYTES_PER_UNWRITTEN_ENTRY).max(UNWRITTEN_ENTRIES_MIN)
}

impl<'b> Batch<'b> {
    /// Begins a batch in code that the host program may call.
    pub(crate) fn begin(hub: &'b Hub) -> Self {
        let mut batch = Self::of_task(hub);
        batch.may_step_aside = false;
        batch
    }

    /// Like [`begin`](Self::begin), for the publishes of a client without a connection.
    pub(crate) fn begin_as(hub: &'b Hub, client: Arc<Identity>) -> Self {
        let mut batch = Self::of_read(hub, client, &[]);
        batch.may_step_aside = false;
        batch
    }

    /// Begins a batch in one of the broker's own tasks.
    pub(crate) fn of_task(hub: &'b Hub) -> Self {
        Self::new(hub, Sender::Broker, &[])
    }

    /// Begins a batch for the messages that another node has sent.
    pub(crate) fn of_other_node(hub: &'b Hub) -> Self {
        Self::new(hub, Sender::OtherNode, &[])
    }

    /// Begins a batch for the bytes that a connection has read.
    pub(crate) fn of_read(hub: &'b Hub, client: Arc<Identity>, bytes: &'b [u8]) -> Self {
        Self::new(hub, Sender::Client(client), bytes)
    }

    fn new(hub: &'b Hub, sender: Sender, bytes: &'b [u8]) -> Self {
        Self {
            now_ms: hub.plane.clock.now_ms(),
            options: hub.settings.options(),
            wakers: Vec::new(),
            frames: Frames::default(),
            has_many: true,
            sender,
            link_share: None,
            may_step_aside: true,
            deliveries: 0,
            unwritten_entries: 0,
            run: Run::of(bytes),
            own: Vec::new(),
            sent: 0,
            sent_bytes: 0,
            stored: Vec::new(),
            note: Vec::new(),
            draft: Draft::default(),
            awaiting: Vec::new(),
            awaits_earlier: false,
            patience: Patience::Unknown,
            elsewhere: None,
            moved: Vec::new(),
        }
    }

    /// Returns the treatment of a message for a session with too few copies.
    pub(crate) fn short(&self, topic: &str) -> UnderReplicated {
        if self.has_publisher() { self.options.cluster.short(topic) } else { UnderReplicated::Accept }
    }

    /// Returns false for wills, delayed messages and outputs of rules. No client would repeat such a message.
    pub(crate) const fn has_publisher(&self) -> bool {
        !matches!(self.sender, Sender::Broker)
    }

    /// Returns the identity of the publisher, if a client of this node has sent the batch.
    pub(crate) fn client(&self) -> Option<&Identity> {
        match &self.sender {
            Sender::Client(identity) => Some(identity),
            Sender::Broker | Sender::OtherNode => None,
        }
    }

    /// Begins a new burst, which reuses nothing of the last one.
    pub(crate) fn next_burst(&mut self) {
        self.frames.clear();
        self.own.clear();
        self.has_many = true;
    }

    /// Notes the number of subscribers of the current burst. The messages for a single one are not kept for others.
    pub(crate) const fn expect_subscribers(&mut self, count: usize) {
        self.has_many = count > 1;
    }

    /// Counts deliveries that are about to be made. Returns true if they have to run beside the runtime's workers.
    pub(crate) const fn is_heavy_with(&mut self, deliveries: usize) -> bool {
        self.deliveries += deliveries;
        self.may_step_aside && self.is_heavy()
    }

    /// Returns true if the batch has taken so long that its further work has to run beside the runtime's workers.
    pub(crate) fn is_overdue(&self, plane: &Plane) -> bool {
        self.may_step_aside && plane.clock.now_ms() > self.now_ms + TURN_MS_MAX
    }

    /// Returns true if the batch exceeds the work of one turn.
    pub(crate) const fn is_heavy(&self) -> bool {
        self.deliveries > DELIVERIES_PER_TURN_MAX
    }

    /// Returns true if the batch must be submitted before it accepts more publishes.
    pub(crate) fn is_full(&self, plane: &Plane) -> bool {
        self.unwritten_entries >= unwritten_entries_max(plane)
    }

    /// Returns the number of packets that may be parsed before the next call of [`is_full`](Self::is_full). A parsed
    /// publish cannot be put back, and its destinations are not known yet, so this assumes that it reaches all of them.
    pub(crate) fn packets_max(hub: &Hub) -> usize {
        if hub.plane.storage().is_none() {
            return BATCH_PACKETS_MAX;
        }
        let destinations = hub.registry.len() + hub.plane.node.backend().queue_count();
        (unwritten_entries_max(&hub.plane) / destinations.max(1)).clamp(1, BATCH_PACKETS_MAX)
    }

    /// Returns the publication as a message in the memory of the run. Meant for messages that are sent at once.
    pub(crate) fn message(&mut self, publication: &Publication<'_>) -> Message {
        self.run.message(&publication.parts())
    }

    /// Returns a publication of the current burst as a message in memory of its own, shared by all destinations. Meant
    /// for messages that are kept.
    pub(crate) fn own_message(&mut self, burst: Burst<'_, '_>, index: usize) -> Message {
        if let Some(Some(message)) = self.own.get(index) {
            return message.clone();
        }
        let message = self.run.own_message(&burst.get(index).parts());
        if !self.has_many {
            return message;
        }
        self.own.resize(self.own.len().max(index + 1), None);
        self.own[index] = Some(message.clone());
        message
    }

    /// Returns the ticket of a publication of the current burst, shared by all destinations in the store.
    pub(crate) fn ticket(&mut self, index: usize) -> Arc<Ticket> {
        if self.stored.len() <= index {
            self.stored.resize_with(index + 1, ForStore::default);
        }
        let ticket = self.stored[index].ticket.get_or_insert_with(|| {
            let ticket = Ticket::new();
            ticket.add(); // held by the batch until all destinations are known
            Arc::new(ticket)
        });
        Arc::clone(ticket)
    }

    /// Adds a session's queue to the destinations of a publication. The session has already added itself to the ticket.
    pub(crate) fn destination(
        &mut self,
        index: usize,
        queue: QueueId,
        position: u64,
        options: &DeliveryOptions<'_>,
        was_retained: bool,
    ) {
        schema::note(&mut self.note, options.qos, options.retain, options.ids, options.share.map(|share| &**share));
        if let Some(message_id) = options.message_id {
            schema::set_was_retained(&mut self.note, was_retained);
            schema::add_message_id(&mut self.note, message_id);
        }
        if let Some(stored) = self.stored.get_mut(index) {
            stored.destinations.push(queue, position, &self.note);
            self.unwritten_entries += 1;
        }
    }

    /// Adds a queue to the destinations of a publication. The queue has already added itself to the ticket.
    pub(crate) fn add_destination(&mut self, index: usize, queue: QueueId, position: u64, note: &[u8]) {
        if let Some(stored) = self.stored.get_mut(index) {
            stored.destinations.push(queue, position, note);
            self.unwritten_entries += 1;
        }
    }

    /// Adds an internal queue of the node to the destinations of a publication, and to the ticket.
    pub(crate) fn own_destination(&mut self, index: usize, queue: QueueId, position: u64, note: &[u8]) {
        let ticket = self.ticket(index);
        ticket.add();
        if let Some(stored) = self.stored.get_mut(index) {
            stored.destinations.push(queue, position, note);
        }
    }

    /// Moves the current burst into the draft, once all destinations are known.
    pub(crate) fn store(&mut self, plane: &Plane, burst: Burst<'_, '_>) {
        let Some(storage) = plane.storage() else { return };
        let is_of_client = self.client().is_some();
        for (one, stored) in burst.iter().zip(self.stored.drain(..)) {
            if let Some(ticket) = stored.ticket.filter(|_| !stored.destinations.is_empty()) {
                // The batch has held the ticket, but is no destination: no change has to record the release.
                let _ = Store::release(&ticket);
                // Another node has acknowledged the message, or its publisher is gone.
                if !is_of_client && one.qos != QoS::AtMostOnce {
                    self.draft.sync_soon();
                }
                let head = schema::content_head(one.topic, one.forward);
                let content = [&head[..], one.topic.as_bytes(), one.forward, one.payload];
                let expires_at = storage.to_steady(one.expires_at_ms);
                let user = one.user.map_or("", |user| user);
                self.draft.message_from(
                    user,
                    ticket,
                    &stored.destinations,
                    expires_at.map(SteadyTime::as_ms),
                    &content,
                );
            }
        }
    }

    /// Records a move that depends on the commit of the batch's draft.
    pub(crate) fn moves(&mut self, uncommitted: &Uncommitted, moved: Moved) {
        let id = uncommitted.lock().add(moved);
        self.moved.push(id);
    }

    /// Makes an acknowledgement wait until the draft is durable.
    pub(crate) fn awaits(&mut self, ack: PendingAck) {
        self.awaiting.push(ack);
    }

    /// Makes the commit of the draft cover all earlier drafts, because an answer depends on a message in one of them.
    pub(crate) const fn await_earlier_drafts(&mut self) {
        self.awaits_earlier = true;
    }

    /// Records the result of a publish to other nodes.
    pub(crate) fn elsewhere(&mut self, receivers: Receivers) -> Delivered {
        match receivers {
            Receivers::None => Delivered::Gone,
            Receivers::Some => Delivered::Elsewhere(None),
            Receivers::Awaited(confirmation) => {
                let confirmations = &mut self.elsewhere.get_or_insert_default().confirmations;
                confirmations.push(confirmation);
                Delivered::Elsewhere(u32::try_from(confirmations.len() - 1).ok())
            }
        }
    }

    /// Sends a burst to the subscribers at other nodes. Calls `answer` with the result of each publication.
    pub(crate) fn send_to_nodes(
        &mut self,
        cluster: &Cluster,
        burst: Burst<'_, '_>,
        reach: &Reach,
        mut answer: impl FnMut(usize, Delivered),
    ) {
        let forwarded = burst.iter().enumerate().map(|(index, Publication { qos, retain, .. })| Forwarded {
            message: self.own_message(burst, index),
            qos: *qos as u8,
            retain: *retain,
        });
        let forwarded: Vec<Forwarded> = forwarded.collect();
        let receivers = cluster.publish(&forwarded, reach, self.link_share.as_deref(), &mut self.wakers);
        for (index, receivers) in receivers.into_iter().enumerate() {
            answer(index, self.elsewhere(receivers));
        }
    }

    /// Returns the confirmation with a number from [`elsewhere`](Self::elsewhere).
    pub(crate) fn confirmation(&self, number: u32) -> Option<Arc<Confirmation>> {
        self.confirmations().get(number as usize).map(Arc::clone)
    }

    /// Returns all confirmations of the batch so far, by their numbers.
    pub(crate) fn confirmations(&self) -> &[Arc<Confirmation>] {
        self.elsewhere.as_ref().map_or(&[], |elsewhere| &elsewhere.confirmations)
    }

    /// Makes acknowledgements wait for other nodes.
    pub(crate) fn awaits_nodes(&mut self, acks: Vec<(u32, PendingAck)>) {
        self.elsewhere.get_or_insert_default().acks.extend(acks);
    }

    pub(crate) fn pause_until(&mut self, confirmation: Arc<Confirmation>) {
        self.elsewhere.get_or_insert_default().pause = Some(confirmation);
    }

    /// Takes the acknowledgements that wait for other nodes or for logs, and the end of a pause.
    #[inline]
    pub(crate) fn take_unconfirmed(
        &mut self,
    ) -> Option<(impl Iterator<Item = Awaited> + use<>, Option<Arc<Confirmation>>)> {
        let Elsewhere { confirmations, acks, pause, .. } = *self.elsewhere.take()?;
        let all = acks.into_iter();
        Some((all.filter_map(move |(number, ack)| Some((Arc::clone(confirmations.get(number as usize)?), ack))), pause))
    }

    /// Submits the draft. Returns the commit and the waiting acknowledgements. Without any, the draft is not synced.
    pub(crate) fn submit(&mut self, hub: &Hub) -> Option<(CommitId, Vec<PendingAck>)> {
        let awaiting = std::mem::take(&mut self.awaiting);
        if self.draft.is_empty() && awaiting.is_empty() {
            return None;
        }
        Some((self.hand_over(hub, !awaiting.is_empty())?, awaiting))
    }

    /// Submits the draft for a waiting caller. Returns the commit; `None` without a store.
    pub(crate) fn submit_awaited(&mut self, hub: &Hub) -> Option<CommitId> {
        self.patience = Patience::Impatient;
        self.hand_over(hub, true)
    }

    fn hand_over(&mut self, hub: &Hub, is_awaited: bool) -> Option<CommitId> {
        let storage = hub.plane.storage()?;
        let mut draft = std::mem::take(&mut self.draft);
        draft.set_patience(self.patience);
        let commit = match (is_awaited, std::mem::take(&mut self.awaits_earlier)) {
            (false, _) => storage.store().write(draft),
            (true, false) => storage.store().submit_messages(draft),
            (true, true) => storage.store().submit(draft),
        };
        if !self.moved.is_empty() {
            hub.uncommitted.handed_over(hub, storage, std::mem::take(&mut self.moved), commit);
        }
        Some(commit)
    }

    /// Appends the draft to `joint`, which the caller submits.
    pub(crate) fn join(&mut self, hub: &Arc<Hub>, joint: &mut JointCommit) {
        joint.draft.append(std::mem::take(&mut self.draft));
        joint.awaits_earlier |= std::mem::take(&mut self.awaits_earlier);
        joint.confirmations.extend(self.elsewhere.take().into_iter().flat_map(|elsewhere| elsewhere.confirmations));
        let moved = std::mem::take(&mut self.moved);
        if moved.is_empty() {
            return;
        }
        let hub = Arc::downgrade(hub);
        joint.when_handed_over(move |commit| {
            if let Some(hub) = hub.upgrade()
                && let Some(storage) = hub.plane.storage()
            {
                hub.uncommitted.handed_over(&hub, storage, moved, commit);
            }
        });
    }

    pub(crate) const fn count_sent(&mut self, messages: usize, payload_bytes: usize) {
        self.sent += messages as u64;
        self.sent_bytes += payload_bytes as u64;
    }

    /// Submits the draft, wakes each connection that got something once, and updates the counters.
    pub(crate) fn finish(&mut self, hub: &Hub) {
        // No acknowledgement depends on the commit.
        let _ = self.submit(hub);
        self.wakers.drain(..).for_each(Waker::wake);
        hub.stats.counters.publishes_sent.add([std::mem::take(&mut self.sent), 0, 0]);
        hub.stats.counters.totals.payload_sent_bytes.add(std::mem::take(&mut self.sent_bytes));
    }
}

impl Drop for Batch<'_> {
    /// Wakes the connections that got something, even if a panic has ended the batch early.
    fn drop(&mut self) {
        self.wakers.drain(..).for_each(Waker::wake);
    }
}
