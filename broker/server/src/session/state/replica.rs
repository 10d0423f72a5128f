//! Cluster state for a persistent session. Every node has a replica of each such session.
//!
//! The *leader* serves the client, and the *holders* receive the session's messages. On any other node, the replica
//! [retires](ReplicaState::retire) and shrinks to a stub. A replica with pending work
//! [schedules](ReplicaState::schedule) a *turn*, in which the cluster's background task polls it.
//!
//! The decisions are made by the state machines in `primer-sessions`. This module connects them to the session's queue
//! and its stored state.

use std::{mem::take, sync::Arc};

use primer::{
    NodeId,
    frontend::{
        cluster::{MessageId, MessageIdSet, WireMessageIds},
        storage::{NodeStorage, StoreChange},
    },
};
use primer_core::{
    backlog::{Backlog, Position},
    time::ClusterTime,
};
use primer_mqtt::{
    codec::packet::{PacketId, QoS},
    session::Session,
};
use primer_sessions::{
    ReplicaStub, SessionReplica, in_flight::ExchangeReplica, ownership::Ownership, wire::Message as _,
};

use super::durable::DurableSession;
use crate::{
    limits::{REPLICA_BYTES, SWEEP_PAUSE_MS},
    schema::{self, ReplicaNote},
    session::{delivery::SessionItem, replication_state::NodeReplication},
    settings::BrokerSettings,
};

/// The part of a session that exists only in a cluster.
#[derive(Debug)]
pub(crate) struct ReplicaState {
    /// Which messages this node holds, and which are complete.
    pub(crate) messages: SessionReplica,
    /// The part of this state that is stored with the session.
    pub(crate) note: ReplicaNote,
    /// Which node is the leader.
    pub(crate) ownership: Ownership,
    /// The QoS 1 and 2 exchanges that were started on other nodes.
    pub(crate) exchanges: ExchangeReplica,
    /// `None` if the holders have yet to be chosen.
    placed_for: Option<PlacedFor>,
    /// True between a view change and the next message, which must not overtake messages that haven't been offered yet.
    may_lack_older: bool,
    /// True while the session is scheduled for the next turn.
    is_scheduled: bool,
    /// True between the two steps of [`retire`](Self::retire). New holders or a new message cancel the retirement.
    is_retiring: bool,
}

/// The inputs from which a session's holders were chosen. A change to either one requires a new choice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PlacedFor {
    view_number: u64,
    leader: NodeId,
}

/// The compact form of a [`ReplicaState`], used in a stub or hibernated session.
#[derive(Debug)]
pub(crate) struct CompactReplica {
    messages: ReplicaStub,
    note: ReplicaNote,
    ownership: Ownership,
    placed_for: Option<PlacedFor>,
    may_lack_older: bool,
    exchanges: Option<Box<ExchangeReplica>>,
}

impl CompactReplica {
    pub(crate) fn expand(self) -> Box<ReplicaState> {
        Box::new(ReplicaState {
            placed_for: self.placed_for,
            may_lack_older: self.may_lack_older,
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
            placed_for: None,
            is_scheduled: false,
            is_retiring: false,
            may_lack_older: false,
            exchanges: ExchangeReplica::default(),
        }
    }

    /// Reselects the holders if the view or the leader has changed. Returns false if neither has.
    pub(crate) fn place(&mut self, settings: &BrokerSettings, replication: &NodeReplication, client_id: &str) -> bool {
        let view_number = replication.view_number();
        if self.is_placed(view_number) {
            return false;
        }
        let leader = self.ownership.leader();
        let before = self.placed_for.replace(PlacedFor { view_number, leader });
        // A session that starts or moves here gets its older messages as part of the move.
        let has_become_leader = self.ownership.is_leader() && before.is_none_or(|before| before.leader != leader);
        self.may_lack_older |= !has_become_leader;
        self.messages.place(&replication.view(), client_id, leader);
        // Publishers that require all copies would be stalled for as long as a new holder defers its backlog.
        if settings.options().cluster.may_wait_for_copies() {
            self.messages.waive_grace_period();
        }
        self.is_retiring = false;
        if self.exchanges.has_exactly_once() {
            // Offers carry the open exchanges. A new follower lacks them, and so may a leader that has restarted.
            self.messages.offer(0);
        }
        true
    }

    /// Forces the next [`place`](Self::place) to reselect the holders, even if the view and leader are unchanged.
    pub(crate) const fn forget_placement(&mut self) {
        self.placed_for = None;
    }

    /// Schedules the session for the next turn if the replica has work to do.
    pub(crate) fn schedule(&mut self, replication: &NodeReplication, client_id: &Arc<str>) {
        if !self.is_scheduled && (!self.messages.is_idle() || self.messages.inspect().may_unblock()) {
            self.is_scheduled = true;
            replication.schedule(client_id);
        }
    }

    /// Marks the session as no longer scheduled, because its turn has started.
    pub(crate) const fn begin_turn(&mut self) {
        self.is_scheduled = false;
    }

    /// Prepares the replica for a new copy of a message.
    pub(crate) fn expect_copy(&mut self, replication: &NodeReplication, now_ms: u64, is_spare: bool) {
        self.is_retiring = false;
        // After a restart or partition, other nodes may hold older messages that they haven't offered yet. Catching up
        // parks new messages so they don't overtake those. A spare copy waits anyway, so it leaves the flag for the
        // next regular message.
        let may_lack_older = !is_spare && take(&mut self.may_lack_older);
        if may_lack_older && replication.membership().is_merging(now_ms) {
            self.messages.catch_up();
        }
    }

    /// Moves toward becoming a stub. The first call offers the completed messages and the exchanges to the holders. The
    /// second, once they have confirmed receipt, discards them and returns true.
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

    /// Numbers a queued message that no publisher is waiting for. It is sent to the followers unless the client
    /// acknowledges it soon.
    pub(crate) fn assign_message_id(&mut self, now_ms: u64, position: Position) -> MessageId {
        let message_id = self.messages.next_message_id();
        self.messages.insert(position.0, message_id);
        self.messages.offer(now_ms + SWEEP_PAUSE_MS);
        message_id
    }

    /// Returns the next queued message that the replica allows to be sent.
    pub(crate) fn next_to_send(&mut self, queue: &Backlog<SessionItem>, now_ms: u64) -> Option<Position> {
        let first_from = |from| queue.inspect().ready_from(Position(from)).next().map(|position| position.0);
        self.messages.sending().next_to_send(now_ms, first_from).map(Position)
    }

    /// Records that a message is being sent. Returns its packet identifier if another node has sent it before.
    #[cold]
    pub(crate) fn handle_send(&mut self, position: Position, qos: QoS) -> Option<PacketId> {
        if qos == QoS::ExactlyOnce {
            self.exchanges.handle_exactly_once();
        }
        if self.exchanges.resumed().len() == 0 {
            return None;
        }
        let message_id = self.messages.inspect().message_id_at(position.0)?;
        packet_id(self.exchanges.take_resumed(message_id)?)
    }

    /// Chooses the packet identifier for a new publish if the client might already hold the next one from another node
    /// (docs/design/replication.md#packet-identifiers). Returns false if all of this node's identifiers are in use.
    pub(crate) fn choose_id(&self, replication: &NodeReplication, qos: QoS, machine: &mut Session) -> bool {
        // Any identifier will do, unless it could collide with a QoS 2 exchange or a publish that is yet to be resent.
        if qos != QoS::ExactlyOnce && self.exchanges.resumed().len() == 0 {
            return true;
        }
        let is_resumed =
            |id: PacketId| self.exchanges.resumed().any(|publish| publish.packet_id == u32::from(id.get()));
        machine.replication().choose_packet_id(replication.packet_ids(), is_resumed)
    }

    /// Adds the changed sets of completed messages to the pending store changes. Unless `must_write` is set, they
    /// piggyback on the next write.
    pub(crate) fn store_done(&mut self, mut durable: Option<&mut DurableSession>, must_write: bool) {
        // Take the changes even if the session is not stored, or the replica would never become idle.
        for (writer, done) in self.messages.storage().take_unstored_done() {
            if let Some(durable) = &mut durable {
                store_done(durable, writer, &done, must_write);
            }
        }
    }

    /// Adds the message gaps to the pending store changes.
    pub(crate) fn store_gaps(&mut self, durable: Option<&mut DurableSession>) {
        if let (Some(durable), Some(missing)) = (durable, self.messages.storage().take_unstored_gaps()) {
            // Not worth a separate write, because it only matters once a later message is written.
            let value = WireMessageIds::from(missing).encode_to_vec().into();
            durable.change(StoreChange::PutLater { queue: durable.queue, key: schema::GAPS.into(), value });
        }
    }

    /// Records in the next commit which messages are spare copies. Otherwise they would be sent first after a restart.
    pub(crate) fn store_spares(&mut self, storage: Option<&NodeStorage>, durable: Option<&mut DurableSession>) {
        let (Some(durable), Some(storage)) = (durable, storage) else { return };
        let Some(spares) = self.messages.storage().take_unstored_spares() else { return };
        let value = spares.to_le_bytes().into();
        durable.change(StoreChange::PutLater { queue: durable.queue, key: schema::SPARES.into(), value });
        durable.note(storage);
    }

    /// Takes the compact form of a replica that has no messages.
    pub(crate) fn take_stub(&mut self) -> CompactReplica {
        let messages = self.messages.take_stub();
        self.shrink(messages)
    }

    /// Takes the compact form of a replica whose messages are all complete. Otherwise returns `None` and changes
    /// nothing.
    pub(crate) fn hibernate(&mut self) -> Option<CompactReplica> {
        // The compact form has neither flag, so the pending turn or retirement would be forgotten.
        if self.is_scheduled || self.is_retiring {
            return None;
        }
        let messages = self.messages.hibernate()?;
        Some(self.shrink(messages))
    }

    fn shrink(&mut self, messages: ReplicaStub) -> CompactReplica {
        // Destructure exhaustively so a new field cannot be overlooked.
        let Self {
            note,
            ownership,
            placed_for,
            may_lack_older,
            exchanges,
            messages: _,
            is_scheduled: _,
            is_retiring: _,
        } = self;
        CompactReplica {
            messages,
            note: *note,
            ownership: ownership.clone(),
            placed_for: *placed_for,
            may_lack_older: *may_lack_older,
            exchanges: (!exchanges.is_blank()).then(|| Box::new(take(exchanges))),
        }
    }

    /// Returns true if this node receives the session's new messages.
    pub(crate) fn is_holder(&self) -> bool {
        self.messages.holders().contains(&self.ownership.own())
    }

    /// Returns true if this node is neither the leader nor a holder, and the replica has nothing to do.
    pub(crate) fn is_unused(&self) -> bool {
        // Until the replica is placed, its list of holders says nothing about this node's role.
        let is_elsewhere = !self.ownership.is_leader() && self.placed_for.is_some() && !self.is_holder();
        let is_idle = self.ownership.moving().is_none() && !self.is_scheduled && self.messages.is_idle();
        is_elsewhere && is_idle && self.messages.inspect().held_count() == 0
    }

    /// Returns true if the holders were chosen for the current view and leader.
    pub(crate) fn is_placed(&self, view_number: u64) -> bool {
        self.placed_for == Some(PlacedFor { view_number, leader: self.ownership.leader() })
    }

    /// Returns the bytes charged to the session.
    pub(crate) fn memory(&self) -> usize {
        REPLICA_BYTES + self.messages.inspect().memory()
    }
}

/// Adds one writer's completed messages to the pending store changes.
pub(crate) fn store_done(durable: &mut DurableSession, writer: u64, done: &MessageIdSet, must_write: bool) {
    let queue = durable.queue;
    let key = schema::done_key(writer);
    if done.is_empty() {
        return durable.remove(key);
    }
    let value = WireMessageIds::from(done).encode_to_vec().into();
    durable.change(if must_write {
        StoreChange::Put { queue, key, value }
    } else {
        StoreChange::PutLater { queue, key, value }
    });
}

/// Converts a packet identifier received from another node.
pub(crate) fn packet_id(number: u32) -> Option<PacketId> {
    PacketId::new(u16::try_from(number).ok()?)
}
