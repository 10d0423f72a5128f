//! The work produced by one read from a connection: new messages, shared frames, and connections to wake. Each
//! destination gets one write and one wakeup per batch.
//!
//! Consecutive publications with the same topic and QoS form a *burst*: the burst is routed once, and each destination
//! is locked once for all of its publications.

mod frames;

use std::{sync::Arc, task::Waker};

use arc_swap::Guard;
use primer::{
    UnderReplicated,
    frontend::{
        cluster::{Cluster, Confirmation, DeliveryScope, ForwardedMessage, LinkShare, Receivers},
        publish::JointCommit,
        storage::{CommitId, Draft, DraftDestinations, Patience, QueueId, Store, Ticket},
    },
};
use primer_core::{
    commit::PendingAck,
    message::{Message, MessageFactory},
    time::SteadyTime,
};
use primer_mqtt::codec::packet::QoS;

use self::frames::SharedFrames;
use crate::{
    access::Identity,
    limits::{
        BATCH_PACKETS_MAX, DELIVERIES_PER_TURN_MAX, SPARE_BYTES_PER_UNWRITTEN_ENTRY, TURN_MS_MAX, UNWRITTEN_ENTRIES_MIN,
    },
    options::Options,
    publication::{Burst, Publication},
    schema,
    session::{
        delivery::{DeliveryOptions, DeliveryResult},
        hub::{Hub, Plane},
        uncommitted::{PendingSessionMove, UncommittedMoves},
    },
};

/// The work produced by one read from a connection. New messages borrow the read's bytes.
#[derive(Debug)]
pub(crate) struct PublishBatch<'b> {
    pub(crate) now_ms: u64,
    /// Options in effect when the batch began.
    pub(crate) options: Guard<Arc<Options>>,
    pub(crate) wakers: Vec<Waker>,
    pub(crate) frames: SharedFrames,
    sender: BatchSender,
    /// The publisher's share of the cluster links.
    pub(crate) link_share: Option<Arc<LinkShare>>,
    /// True if heavy work may move off the runtime's worker pool. False in calls from the host application.
    may_offload: bool,
    deliveries: usize,
    /// Number of session and queue entries that stay in memory until the draft is written.
    unwritten_entries: usize,
    /// True if the current burst may have several destinations, so its messages are worth caching.
    has_many: bool,
    run: MessageFactory<'b>,
    /// Owned copies of the current burst's messages, created when a destination needs them.
    own: Vec<Option<Message>>,
    sent: u64,
    sent_bytes: u64,
    /// Store data for the current burst, by publication.
    stored: Vec<PendingStoreEntry>,
    note: Vec<u8>,
    /// Store data for the whole batch.
    pub(crate) draft: Draft,
    /// Acknowledgements that wait until the draft is durable.
    awaiting: Vec<PendingAck>,
    /// True if a result also depends on earlier drafts, as it does for a duplicate.
    awaits_earlier: bool,
    /// Whether the publisher can tolerate a delayed commit.
    pub(crate) patience: Patience,
    /// Messages for other nodes; `None` if there are none, which is the usual case.
    elsewhere: Option<Box<RemoteDeliveries>>,
    /// IDs of the moves to revert if the draft does not become durable.
    pub(crate) moved: Vec<u64>,
}

/// The sender of all messages in a batch.
#[derive(Debug)]
enum BatchSender {
    /// The broker itself or the host application, for wills, delayed messages and events.
    Broker,
    Client(Arc<Identity>),
    OtherNode,
}

/// An acknowledgement and the confirmation it is waiting for.
type AwaitedAck = (Arc<Confirmation>, PendingAck);

/// A batch's messages for other nodes.
#[derive(Debug, Default)]
struct RemoteDeliveries {
    confirmations: Vec<Arc<Confirmation>>,
    /// Acknowledgements, each with its confirmation number.
    acks: Vec<(u32, PendingAck)>,
    /// Reading from the publisher is paused until this completes.
    pause: Option<Arc<Confirmation>>,
}

/// A publication waiting to be stored.
#[derive(Debug, Default)]
struct PendingStoreEntry {
    ticket: Option<Arc<Ticket>>,
    destinations: DraftDestinations,
}

/// Returns the most entries that one batch may add. Large batches use only the lower half of the memory limit, which
/// leaves the upper half for a small batch from each of many concurrent publishers.
fn unwritten_entries_max(plane: &Plane) -> usize {
    let spare_bytes = (plane.budget.limit() / 2).saturating_sub(plane.budget.used());
    (spare_bytes / SPARE_BYTES_PER_UNWRITTEN_ENTRY).max(UNWRITTEN_ENTRIES_MIN)
}

impl<'b> PublishBatch<'b> {
    /// Begins a batch in code that the host application may call.
    pub(crate) fn begin(hub: &'b Hub) -> Self {
        let mut batch = Self::for_task(hub);
        batch.may_offload = false;
        batch
    }

    /// Like [`begin`](Self::begin), for publishes from a client without a connection.
    pub(crate) fn begin_as(hub: &'b Hub, client: Arc<Identity>) -> Self {
        let mut batch = Self::for_read(hub, client, &[]);
        batch.may_offload = false;
        batch
    }

    /// Begins a batch in one of the broker's own tasks.
    pub(crate) fn for_task(hub: &'b Hub) -> Self {
        Self::new(hub, BatchSender::Broker, &[])
    }

    /// Begins a batch for messages from another node.
    pub(crate) fn for_peer_node(hub: &'b Hub) -> Self {
        Self::new(hub, BatchSender::OtherNode, &[])
    }

    /// Begins a batch for bytes read from a connection.
    pub(crate) fn for_read(hub: &'b Hub, client: Arc<Identity>, bytes: &'b [u8]) -> Self {
        Self::new(hub, BatchSender::Client(client), bytes)
    }

    fn new(hub: &'b Hub, sender: BatchSender, bytes: &'b [u8]) -> Self {
        Self {
            now_ms: hub.plane.clock.now_ms(),
            options: hub.settings.options(),
            wakers: Vec::new(),
            frames: SharedFrames::default(),
            has_many: true,
            sender,
            link_share: None,
            may_offload: true,
            deliveries: 0,
            unwritten_entries: 0,
            run: MessageFactory::of(bytes),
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

    /// Returns the under-replication policy for a session message on `topic`.
    pub(crate) fn under_replicated(&self, topic: &str) -> UnderReplicated {
        if self.has_publisher() { self.options.cluster.under_replicated(topic) } else { UnderReplicated::Accept }
    }

    /// Returns false for wills, delayed messages and rule outputs, which no client would retry.
    pub(crate) const fn has_publisher(&self) -> bool {
        !matches!(self.sender, BatchSender::Broker)
    }

    /// Returns the publisher's identity if the batch came from a client of this node.
    pub(crate) fn client(&self) -> Option<&Identity> {
        match &self.sender {
            BatchSender::Client(identity) => Some(identity),
            BatchSender::Broker | BatchSender::OtherNode => None,
        }
    }

    /// Starts a new burst, discarding the previous one's cached data.
    pub(crate) fn next_burst(&mut self) {
        self.frames.clear();
        self.own.clear();
        self.has_many = true;
    }

    /// Sets the current burst's subscriber count. With only one subscriber, messages are not cached for reuse.
    pub(crate) const fn expect_subscribers(&mut self, count: usize) {
        self.has_many = count > 1;
    }

    /// Counts deliveries that are about to be made. Returns true if they must move off the runtime's worker pool.
    pub(crate) const fn is_heavy_with(&mut self, deliveries: usize) -> bool {
        self.deliveries += deliveries;
        self.may_offload && self.is_heavy()
    }

    /// Returns true if the batch has run so long that its remaining work must move off the runtime's worker pool.
    pub(crate) fn is_overdue(&self, plane: &Plane) -> bool {
        self.may_offload && plane.clock.now_ms() > self.now_ms + TURN_MS_MAX
    }

    /// Returns true if the batch is more than one turn's worth of work.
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

    /// Returns the publication as a message backed by the run's shared buffer. Use this for messages that are sent
    /// immediately.
    pub(crate) fn message(&mut self, publication: &Publication<'_>) -> Message {
        self.run.message(&publication.parts())
    }

    /// Returns a publication in the current burst as a separately allocated message, shared by all destinations. Use
    /// this for messages that are kept.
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

    /// Returns the ticket for a publication in the current burst, shared by all its stored destinations.
    pub(crate) fn ticket(&mut self, index: usize) -> Arc<Ticket> {
        if self.stored.len() <= index {
            self.stored.resize_with(index + 1, PendingStoreEntry::default);
        }
        let ticket = self.stored[index].ticket.get_or_insert_with(|| {
            let ticket = Ticket::new();
            ticket.add(); // held by the batch until all destinations are known
            Arc::new(ticket)
        });
        Arc::clone(ticket)
    }

    /// Adds a session's queue to a publication's destinations. The session has already added itself to the ticket.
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

    /// Adds a queue to a publication's destinations. The queue has already added itself to the ticket.
    pub(crate) fn add_destination(&mut self, index: usize, queue: QueueId, position: u64, note: &[u8]) {
        if let Some(stored) = self.stored.get_mut(index) {
            stored.destinations.push(queue, position, note);
            self.unwritten_entries += 1;
        }
    }

    /// Adds one of the node's internal queues to a publication's destinations and to its ticket.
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
        let is_from_client = self.client().is_some();
        for (publication, stored) in burst.iter().zip(self.stored.drain(..)) {
            if let Some(ticket) = stored.ticket.filter(|_| !stored.destinations.is_empty()) {
                // The batch held the ticket but is not a destination, so the release doesn't need to be recorded.
                let _ = Store::release(&ticket);
                // Another node has already acknowledged the message, or its publisher is gone.
                if !is_from_client && publication.qos != QoS::AtMostOnce {
                    self.draft.sync_soon();
                }
                let head = schema::content_head(publication.topic, publication.forward);
                let content = [&head[..], publication.topic.as_bytes(), publication.forward, publication.payload];
                let expires_at = storage.to_steady(publication.expires_at_ms);
                let user = publication.user.map_or("", |user| user);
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
    pub(crate) fn moves(&mut self, uncommitted: &UncommittedMoves, moved: PendingSessionMove) {
        let id = uncommitted.lock().add(moved);
        self.moved.push(id);
    }

    /// Makes an acknowledgement wait until the draft is durable.
    pub(crate) fn awaits(&mut self, ack: PendingAck) {
        self.awaiting.push(ack);
    }

    /// Makes this draft's commit cover all earlier drafts, because a result depends on a message in one of them.
    pub(crate) const fn await_earlier_drafts(&mut self) {
        self.awaits_earlier = true;
    }

    /// Records the result of a publish to other nodes.
    pub(crate) fn elsewhere(&mut self, receivers: Receivers) -> DeliveryResult {
        match receivers {
            Receivers::None => DeliveryResult::Gone,
            Receivers::Some => DeliveryResult::Elsewhere(None),
            Receivers::Awaited(confirmation) => {
                let confirmations = &mut self.elsewhere.get_or_insert_default().confirmations;
                confirmations.push(confirmation);
                DeliveryResult::Elsewhere(u32::try_from(confirmations.len() - 1).ok())
            }
        }
    }

    /// Sends a burst to the subscribers at other nodes. Calls `answer` with the result of each publication.
    pub(crate) fn send_to_nodes(
        &mut self,
        cluster: &Cluster,
        burst: Burst<'_, '_>,
        reach: &DeliveryScope,
        mut answer: impl FnMut(usize, DeliveryResult),
    ) {
        let forwarded = burst.iter().enumerate().map(|(index, Publication { qos, retain, .. })| ForwardedMessage {
            message: self.own_message(burst, index),
            qos: *qos as u8,
            retain: *retain,
        });
        let forwarded: Vec<ForwardedMessage> = forwarded.collect();
        let receivers = cluster.publish(&forwarded, reach, self.link_share.as_deref(), &mut self.wakers);
        for (index, receivers) in receivers.into_iter().enumerate() {
            answer(index, self.elsewhere(receivers));
        }
    }

    /// Returns the confirmation for a number assigned by [`elsewhere`](Self::elsewhere).
    pub(crate) fn confirmation(&self, number: u32) -> Option<Arc<Confirmation>> {
        self.confirmations().get(number as usize).map(Arc::clone)
    }

    /// Returns the batch's confirmations so far, indexed by number.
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

    /// Takes the acknowledgements waiting for other nodes or logs, and the confirmation that ends a pause.
    #[inline]
    pub(crate) fn take_unconfirmed(
        &mut self,
    ) -> Option<(impl Iterator<Item = AwaitedAck> + use<>, Option<Arc<Confirmation>>)> {
        let RemoteDeliveries { confirmations, acks, pause, .. } = *self.elsewhere.take()?;
        let all = acks.into_iter();
        Some((all.filter_map(move |(number, ack)| Some((Arc::clone(confirmations.get(number as usize)?), ack))), pause))
    }

    /// Submits the draft. Returns the commit and the acknowledgements waiting for it. If there are none, the draft is
    /// not synced.
    pub(crate) fn submit(&mut self, hub: &Hub) -> Option<(CommitId, Vec<PendingAck>)> {
        let awaiting = std::mem::take(&mut self.awaiting);
        if self.draft.is_empty() && awaiting.is_empty() {
            return None;
        }
        Some((self.hand_over(hub, !awaiting.is_empty())?, awaiting))
    }

    /// Submits the draft for a caller that will wait for it. Returns the commit, or `None` if there is no store.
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
            hub.track_commit(storage, std::mem::take(&mut self.moved), commit);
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
        joint.on_submitted(move |commit| {
            if let Some(hub) = hub.upgrade()
                && let Some(storage) = hub.plane.storage()
            {
                hub.track_commit(storage, moved, commit);
            }
        });
    }

    pub(crate) const fn count_sent(&mut self, messages: usize, payload_bytes: usize) {
        self.sent += messages as u64;
        self.sent_bytes += payload_bytes as u64;
    }

    /// Submits the draft, wakes each connection that received something exactly once, and updates the counters.
    pub(crate) fn finish(&mut self, hub: &Hub) {
        // No acknowledgement depends on the commit.
        let _ = self.submit(hub);
        self.wakers.drain(..).for_each(Waker::wake);
        hub.stats.counters.publishes_sent.add([std::mem::take(&mut self.sent), 0, 0]);
        hub.stats.counters.totals.payload_sent_bytes.add(std::mem::take(&mut self.sent_bytes));
    }
}

impl Drop for PublishBatch<'_> {
    /// Wakes the connections that received something, even if a panic ended the batch early.
    fn drop(&mut self) {
        self.wakers.drain(..).for_each(Waker::wake);
    }
}
