//! Data of a persistent session in a cluster. Every node has a replica of each such session.

use std::{mem::take, sync::Arc};

use primer::internal::{
    cluster::{
        NodeId,
        session::{
            MessageId, MessageIdSet, ReplicaStub, SessionReplica,
            in_flight::ExchangeReplica,
            ownership::Ownership,
            wire::{Message as _, Runs},
        },
    },
    storage::Change,
};
use primer_core::{
    backlog::{Backlog, Position},
    time::ClusterTime,
};
use primer_mqtt::{
    codec::packet::{PacketId, QoS},
    session::Session,
};

use super::durable::Durable;
use crate::{
    limits::{REPLICA_BYTES, SWEEP_PAUSE_MS},
    schema::{self, ReplicaNote},
    session::{delivery::Queued, hub::Plane, replication_state::Replication},
    settings::Settings,
};

/// Part of a session that exists only in a cluster.
#[derive(Debug)]
pub(crate) struct ReplicaState {
    pub(crate) messages: SessionReplica,
    pub(crate) note: ReplicaNote,
    pub(crate) ownership: Ownership,
    /// Number of the view and leader for which the holders were chosen.
    placed: Option<(u64, NodeId)>,
    /// True from a change of the view to the next message, which must not overtake messages that are not offered yet.
    may_lack: bool,
    /// True while the session is in the list for the next turn.
    is_scheduled: bool,
    /// True once a former holder has offered its knowledge to the present holders, in order to forget it.
    is_retiring: bool,
    pub(crate) exchanges: ExchangeReplica,
}

/// Form of a [`ReplicaState`] in a stub or a hibernated session.
#[derive(Debug)]
pub(crate) struct SmallReplica {
    messages: ReplicaStub,
    note: ReplicaNote,
    ownership: Ownership,
    placed: Option<(u64, NodeId)>,
    may_lack: bool,
    exchanges: Option<Box<ExchangeReplica>>,
}

impl SmallReplica {
    pub(crate) fn expand(self) -> Box<ReplicaState> {
        Box::new(ReplicaState {
            placed: self.placed,
            may_lack: self.may_lack,
            exchanges: self.exchanges.map(|exchanges| *exchanges).unwrap_or_default(),
            ..ReplicaState::new(self.messages.into(), self.note, self.ownership)
        })
    }
}

impl ReplicaState {
    pub(crate) fn new(messages: SessionReplica, note: ReplicaNote, ownership: Ownership) -> Self {
        Self {
            messages,
            note,
            ownership,
            placed: None,
            is_scheduled: false,
            is_retiring: false,
            may_lack: false,
            exchanges: ExchangeReplica::default(),
        }
    }

    /// Chooses the holders anew if the view or the leader has changed. Returns false if nothing has changed.
    pub(crate) fn place(&mut self, settings: &Settings, replication: &Replication, client_id: &str) -> bool {
        let number = replication.view_number();
        if self.is_placed(number) {
            return false;
        }
        let leader = self.ownership.leader();
        let before = self.placed.replace((number, leader));
        // A session that begins here, or moves here, gets its older messages by the move.
        let has_just_come = self.ownership.is_leader() && before.is_none_or(|(_, former)| former != leader);
        self.may_lack |= !has_just_come;
        self.messages.place(&replication.view(), client_id, leader);
        if settings.options().cluster.may_wait_for_copies() {
            self.messages.waive_grace_period();
        }
        self.is_retiring = false;
        if self.exchanges.has_exactly_once() {
            self.messages.offer(0); // a new follower lacks the exchanges, and so may a leader that has restarted
        }
        true
    }

    /// Makes the next [`place`](Self::place) choose the holders anew, whatever the view and the leader are.
    pub(crate) const fn forget_placement(&mut self) {
        self.placed = None;
    }

    /// Lists the session for the next turn if the replica has anything to do.
    pub(crate) fn schedule(&mut self, replication: &Replication, client_id: &Arc<str>) {
        if !self.is_scheduled && (!self.messages.is_idle() || self.messages.may_unblock()) {
            self.is_scheduled = true;
            replication.schedule(client_id);
        }
    }

    /// Notes that the session is taken from the list for its turn.
    pub(crate) const fn begin_turn(&mut self) {
        self.is_scheduled = false;
    }

    /// Prepares the replica for a new copy of a message.
    pub(crate) fn expect_copy(&mut self, replication: &Replication, now_ms: u64, is_spare: bool) {
        self.is_retiring = false;
        // After a start or a partition, other nodes may hold older messages that they have not offered yet. The
        // catch-up parks new messages, which would otherwise overtake those.
        let may_lack = !is_spare && take(&mut self.may_lack);
        if may_lack && replication.membership().is_merging(now_ms) {
            self.messages.catch_up();
        }
    }

    /// Takes a step toward a stub. The first call offers the done messages and the exchanges to the holders. The second
    /// call, after their receipts, forgets them and returns true.
    pub(crate) fn retire(&mut self) -> bool {
        if !std::mem::replace(&mut self.is_retiring, true) {
            self.messages.offer(0);
            return false;
        }
        self.is_retiring = false;
        self.messages = self.messages.take_stub().into();
        self.exchanges = ExchangeReplica::default();
        self.note.set_served(ClusterTime::ZERO);
        true
    }

    /// Numbers a queued message for which no publisher waits. The followers get the message unless the client
    /// acknowledges it soon.
    pub(crate) fn number(&mut self, now_ms: u64, position: Position) -> MessageId {
        let message_id = self.messages.next_message_id();
        self.messages.insert(position.0, message_id);
        self.messages.offer(now_ms + SWEEP_PAUSE_MS);
        message_id
    }

    /// Returns the next message of the queue that the replica lets the client have.
    pub(crate) fn next_to_send(&mut self, queue: &Backlog<Queued>, now_ms: u64) -> Option<Position> {
        let first_from = |from| queue.ready_from(Position(from)).next().map(|position| position.0);
        self.messages.next_to_send(now_ms, first_from).map(Position)
    }

    /// Records that a message is being sent. Returns the packet identifier if another node has sent the message before.
    #[cold]
    pub(crate) fn sends(&mut self, position: Position, qos: QoS) -> Option<PacketId> {
        if qos == QoS::ExactlyOnce {
            self.exchanges.handle_exactly_once();
        }
        if self.exchanges.resumed().len() == 0 {
            return None;
        }
        packet_id(self.exchanges.take_resumed(self.messages.message_id_at(position.0)?)?)
    }

    /// Chooses the packet identifier of a new publish, if the client might hold the next one from another node
    /// (docs/design/replication.md#packet-identifiers). Returns false if all identifiers of the local node are in use.
    pub(crate) fn choose_id(&self, replication: &Replication, qos: QoS, machine: &mut Session) -> bool {
        let is_resumed = |id: PacketId| self.exchanges.resumed().any(|one| one.packet_id == u32::from(id.get()));
        qos != QoS::ExactlyOnce && self.exchanges.resumed().len() == 0
            || machine.choose_packet_id(replication.packet_ids(), is_resumed)
    }

    /// Adds the changed sets of done messages to the changes for the store. Without `must_write`, they wait for a write
    /// that happens anyway.
    pub(crate) fn store_done(&mut self, mut durable: Option<&mut Durable>, must_write: bool) {
        for (writer, done) in self.messages.take_unstored() {
            if let Some(durable) = &mut durable {
                store_done(durable, writer, &done, must_write);
            }
        }
    }

    /// Adds the gaps in the messages to the changes for the store.
    pub(crate) fn store_gaps(&mut self, durable: Option<&mut Durable>) {
        if let (Some(durable), Some(missing)) = (durable, self.messages.take_unstored_gaps()) {
            // Not worth a write of its own, because it matters only beside a later message that is written.
            let value = Runs::from(missing).encode_to_vec().into();
            durable.change(Change::PutLater { queue: durable.queue, key: schema::GAPS.into(), value });
        }
    }

    /// Lets the next commit say which messages are spare copies. They would otherwise go first after a restart.
    pub(crate) fn store_spares(&mut self, plane: &Plane, durable: Option<&mut Durable>) {
        let (Some(durable), Some(storage)) = (durable, plane.storage()) else { return };
        let Some(spares) = self.messages.take_unstored_spares() else { return };
        let value = spares.to_le_bytes().into();
        durable.change(Change::PutLater { queue: durable.queue, key: schema::SPARES.into(), value });
        durable.note(storage);
    }

    /// Takes the fields of a replica that knows no message.
    pub(crate) fn take_stub(&mut self) -> SmallReplica {
        let messages = self.messages.take_stub();
        self.shrink(messages)
    }

    /// Takes the fields of a replica whose messages are all done. Returns `None`, and changes nothing, for any other.
    pub(crate) fn hibernate(&mut self) -> Option<SmallReplica> {
        if self.is_scheduled || self.is_retiring {
            return None;
        }
        let messages = self.messages.hibernate()?;
        Some(self.shrink(messages))
    }

    fn shrink(&mut self, messages: ReplicaStub) -> SmallReplica {
        // All fields are named, so that a new one cannot be forgotten.
        let Self { note, ownership, placed, may_lack, exchanges, messages: _, is_scheduled: _, is_retiring: _ } = self;
        SmallReplica {
            messages,
            note: *note,
            ownership: ownership.clone(),
            placed: *placed,
            may_lack: *may_lack,
            exchanges: (!exchanges.is_blank()).then(|| Box::new(take(exchanges))),
        }
    }

    /// Returns true if the local node gets the new messages of the session.
    pub(crate) fn is_holder(&self) -> bool {
        self.messages.holders().contains(&self.ownership.own())
    }

    /// Returns true if other nodes are the leader and the holders, and the replica has nothing to do.
    pub(crate) fn is_unused(&self) -> bool {
        let is_elsewhere = !self.ownership.is_leader() && self.placed.is_some() && !self.is_holder();
        let is_at_rest = self.ownership.moving().is_none() && !self.is_scheduled && self.messages.is_idle();
        is_elsewhere && is_at_rest && self.messages.held_count() == 0
    }

    /// Returns true if the holders are those of the present view and leader.
    pub(crate) fn is_placed(&self, view_number: u64) -> bool {
        self.placed == Some((view_number, self.ownership.leader()))
    }

    /// Returns the bytes charged to the session.
    pub(crate) fn memory(&self) -> usize {
        REPLICA_BYTES + self.messages.memory()
    }
}

/// Adds the done messages of one writer to the changes for the store.
pub(crate) fn store_done(durable: &mut Durable, writer: u64, done: &MessageIdSet, must_write: bool) {
    let queue = durable.queue;
    let key = schema::done_key(writer);
    if done.is_empty() {
        return durable.remove(key);
    }
    let value = Runs::from(done).encode_to_vec().into();
    durable.change(if must_write { Change::Put { queue, key, value } } else { Change::PutLater { queue, key, value } });
}

/// Converts a packet identifier that another node has sent.
pub(crate) fn packet_id(number: u32) -> Option<PacketId> {
    PacketId::new(u16::try_from(number).ok()?)
}
