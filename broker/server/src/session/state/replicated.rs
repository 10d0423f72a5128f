//! Upkeep of a replicated session: keeps the queue and the store in line with the replica.

use primer::{
    cluster::{
        NodeId,
        replica::{
            MessageId, MessageIdSet, Purpose, Replica, Report, claim,
            intake::{DiskHealth, Dropped},
            new_writer,
            ownership::{Moving, Ownership},
            wire::{Message as _, Runs, SessionReport},
        },
    },
    journal::Change,
    limits::COPIES_DISK_PERCENT,
};
use primer_core::{
    address::SHARE,
    backlog::{Item as _, Left, OverflowPolicy, Position},
};
use primer_mqtt::ReasonCode;

use super::{SessionState, durable};
use crate::{
    hub::Hub,
    limits::{EXPIRY_GRACE_MS, SCATTERED_RUNS_MIN, SWEEP_PAUSE_MS},
    schema::{self, ReplicaNote},
    session::{delivery::Queued, replica::SessionReplica},
};

impl SessionState {
    /// Makes the session a replica whose leader is the local node. `message_id_of` returns the stored message ID of a
    /// position.
    pub(crate) fn replicate(
        &mut self,
        hub: &Hub,
        note: Option<ReplicaNote>,
        mut done: MessageIdSet,
        message_id_of: impl Fn(u64) -> Option<MessageId>,
    ) {
        let Some(cluster) = hub.plane.node.cluster() else { return };
        let writer = || new_writer(cluster.stamp().unix_ms, cluster.node(), primer::system::random());
        let is_new = note.is_none();
        let note = note.unwrap_or_else(|| ReplicaNote {
            epoch: 0,
            served_ms: u64::from(self.is_established()),
            first_writer: writer(),
        });
        let first = |position: u64| MessageId { writer: note.first_writer, number: position + 1 };
        if is_new && !self.queue.is_empty() {
            // Other nodes would search for the messages that were delivered before.
            done.insert_run(first(0), self.queue.next_position().0);
            self.queue.positions().for_each(|position| done.remove(first(position.0)));
            store_done(&mut self.durable, note.first_writer, &done, true);
        }
        let mut replica = SessionReplica::new(Replica::new(writer(), done), note, Ownership::new(cluster.node()));
        let message_id = |position: u64| message_id_of(position).unwrap_or(first(position));
        let is_leased =
            |position: &Position| matches!(self.queue.peek(*position), Some(Left::Item(Queued { lease: Some(_), .. })));
        let own = self.queue.positions().filter(|position| !is_leased(position)).map(|position| position.0);
        let known: Vec<u64> =
            own.filter(|position| !replica.messages.insert(*position, message_id(*position))).collect();
        self.queue.leased().for_each(|(position, _)| replica.messages.handle_sent(position.0));
        self.replica = Some(Box::new(replica));
        self.queue.report_all(true);
        self.remove_all(&known);
        self.store_note();
    }

    /// Makes the session an ordinary session again.
    pub(crate) fn stop_replicating(&mut self) {
        self.replica = None;
        self.queue.report_all(false);
    }

    /// Adds the epoch and the claim of the last connection to the changes for the store.
    pub(crate) fn store_note(&mut self) {
        if let (Some(durable), Some(replica)) = (&mut self.durable, &self.replica) {
            durable.put(schema::REPLICA.into(), replica.note.to_bytes());
        }
    }

    /// Chooses the holders anew if the view or the leader has changed.
    pub(crate) fn place(&mut self, hub: &Hub) {
        let number = hub.replication.view_number();
        let Some(replica) = self.replica.as_mut().filter(|replica| !replica.is_placed(number)) else { return };
        let leader = replica.ownership.leader();
        let before = replica.placed.replace((number, leader));
        // A session that begins here, or moves here, gets its older messages by the move.
        let has_just_come = replica.ownership.is_leader() && before.is_none_or(|(_, former)| former != leader);
        replica.may_lack |= !has_just_come;
        replica.messages.place(&hub.replication.view(), &self.client_id, leader);
        if hub.options.load().cluster.may_wait_for_copies() {
            replica.messages.waive_grace_period();
        }
        replica.is_retiring = false;
        if replica.exchanges.has_exactly_once() {
            replica.messages.offer(0); // a new follower lacks the exchanges, and so may a leader that has restarted
        }
        // A node that starts, or is cut off, is the holder of all sessions for a moment. That is not worth a write.
        let membership = hub.replication.membership();
        let is_for_a_moment = membership.is_starting(hub.plane.clock.now_ms()) || membership.lacks_brokers();
        if replica.ownership.is_leader() || replica.is_holder() && !is_for_a_moment {
            self.ensure_stored(hub);
        }
        self.offer_orphans(hub);
        self.schedule(hub);
    }

    /// Lists the session for the next turn if the replica has anything to do.
    pub(crate) fn schedule(&mut self, hub: &Hub) {
        let Some(replica) = self.replica.as_mut().filter(|one| !one.is_scheduled) else { return };
        if !replica.messages.is_idle() || replica.messages.may_unblock() {
            replica.is_scheduled = true;
            hub.replication.schedule(&self.client_id);
        }
    }

    /// Numbers the last message of the queue, for which no publisher waits. The followers get the message unless the
    /// client acknowledges it soon.
    pub(super) fn number_last(&mut self, now_ms: u64) -> Option<MessageId> {
        let messages = &mut self.replica.as_mut()?.messages;
        let message_id = messages.next_message_id();
        messages.insert(self.queue.last_position().0, message_id);
        messages.offer(now_ms + SWEEP_PAUSE_MS);
        Some(message_id)
    }

    /// Merges the report of another node.
    pub(crate) fn merge(&mut self, hub: &Hub, from: NodeId, report: &Report) {
        self.place(hub);
        if report.done.runs().len() > SCATTERED_RUNS_MIN {
            // Expired messages leave in one pass, and not one by one from the middle of the queue.
            self.queue.expire(hub.plane.clock.now_ms());
            self.count_dropped(hub);
        }
        let Some(replica) = &mut self.replica else { return };
        let view = hub.replication.view();
        replica.exchanges.forget_done(&replica.messages);
        let mut removed = replica.messages.handle_report(&view, from, report);
        if let Some(durable) = &mut self.durable {
            removed.iter().for_each(|position| durable.promptness.on_finished(*position, || hub.plane.clock.now_ms()));
        }
        self.remove_all(&removed);
        removed.sort_unstable();
        self.release_done(hub, &removed);
    }

    /// Lets the replica act. Returns the reports for other nodes.
    pub(crate) fn poll_replica(&mut self, hub: &Hub) -> Vec<(NodeId, SessionReport)> {
        self.place(hub);
        let can_hold_nothing = self.is_free() && self.disk_health(hub) != DiskHealth::Sound;
        let Some(replica) = self.replica.as_mut().filter(|one| one.ownership.moving() != Some(Moving::Claiming)) else {
            return Vec::new();
        };
        let was_catching_up = replica.messages.is_catching_up();
        let mut reports = replica.messages.poll(hub.plane.clock.now_ms(), &hub.replication.view());
        let has_caught_up = was_catching_up && !replica.messages.is_catching_up();
        if can_hold_nothing {
            replica.messages.cancel_fetch(&mut reports);
        }
        // Messages that came and went without a write do not justify one now.
        let must_write = self.durable.as_mut().is_some_and(|durable| std::mem::take(&mut durable.has_stored_gone));
        store_changed_done(&mut self.durable, &mut replica.messages, must_write);
        if let (Some(durable), Some(missing)) = (&mut self.durable, replica.messages.take_unstored_gaps()) {
            // Not worth a write of its own, because it matters only beside a later message that is written.
            let value = Runs::from(missing).encode_to_vec().into();
            durable.change(Change::PutLater { queue: durable.queue, key: schema::GAPS.into(), value });
        }
        // Share groups promise no order (MQTT 5.0, 4.6), so their jobs do not wait for the return of a silent node.
        let has_filter = |is_shared| self.subscriptions.any(|filter| filter.starts_with(SHARE) == is_shared);
        if has_caught_up && has_filter(true) && !has_filter(false) {
            replica.messages.stop_waiting();
        }
        if has_caught_up || replica.messages.held_back() > 0 {
            // A connection that is about to sleep looks at its output, and not at the queue.
            self.pump(hub, hub.plane.clock.now_ms());
            self.wake();
        }
        self.store_spares(hub);
        self.count_dropped(hub); // also notifies the store
        self.account(hub);
        reports.into_iter().map(|(node, report)| (node, self.encode(hub, &report))).collect()
    }

    pub(crate) fn disk_health(&self, hub: &Hub) -> DiskHealth {
        let Some(journal) = hub.plane.journal().filter(|_| self.durable.is_some()) else { return DiskHealth::Sound };
        match journal.takes_writes() {
            Err(why) => DiskHealth::Refusing(why),
            Ok(()) if journal.is_hung() => DiskHealth::Hung,
            Ok(()) => DiskHealth::Sound,
        }
    }

    /// Adds the done messages to the commit of a PUBREC. A later leader that knows the exchange without its message
    /// waits until a node has the message, or says that it is done. The disk must always allow one of the two.
    pub(super) fn store_done_now(&mut self) {
        if let Some(replica) = &mut self.replica {
            store_changed_done(&mut self.durable, &mut replica.messages, true);
        }
    }

    /// Returns a report with the name and the exchanges of the session.
    pub(crate) fn encode(&mut self, hub: &Hub, report: &Report) -> SessionReport {
        let exchanges = self.exchanges(hub, matches!(report.purpose, Purpose::Answer(_) | Purpose::Offer));
        SessionReport::new(&self.client_id, self.replica.as_ref().map_or(0, |one| one.note.epoch), report, exchanges)
    }

    /// Returns the next message for the client if that message is in memory. Drops expired messages on the way.
    #[inline(never)]
    pub(super) fn next_in_memory(&mut self, hub: &Hub, now_ms: u64) -> Option<Position> {
        loop {
            self.note_dropped(hub); // later messages must not wait for these
            let position = self.next_to_send(now_ms)?;
            match self.queue.peek(position) {
                Some(Left::Item(item)) if now_ms > item.expires_at_ms => self.queue.expire_at(position),
                Some(Left::Item(_)) => return Some(position),
                Some(Left::Stub(_)) => return None,
                None => self.lose(hub, position), // the store has refused the message
            }
        }
    }

    /// Returns the next message that the replica lets the client have.
    pub(super) fn next_to_send(&mut self, now_ms: u64) -> Option<Position> {
        let first_from = |from| self.queue.ready_from(Position(from)).next().map(|position| position.0);
        self.replica.as_mut()?.messages.next_to_send(now_ms, first_from).map(Position)
    }

    /// Returns true if all queued messages wait for older ones.
    pub(super) fn is_waiting_for_older(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| replica.messages.is_blocked())
    }

    /// Forgets the messages of failed commits, so that other nodes send them again.
    #[cold]
    pub(crate) fn lose_withdrawn(&mut self, hub: &Hub) {
        let Some(replica) = &self.replica else { return };
        let is_lost = |position: &Position| match self.queue.peek(*position) {
            Some(Left::Item(item)) => item.is_withdrawn(),
            Some(Left::Stub(_)) => false,
            None => true,
        };
        let lost: Vec<Position> = replica.messages.messages().map(|(at, _)| Position(at)).filter(is_lost).collect();
        for position in lost {
            self.lose(hub, position);
            let is_in_flight = self.queue.get(position).is_some();
            if !is_in_flight {
                self.remove_all(&[position.0]);
            }
        }
    }

    /// Records that the local node alone has lost a message.
    pub(crate) fn lose(&mut self, hub: &Hub, position: Position) {
        self.replica.iter_mut().for_each(|replica| replica.messages.lose(hub.plane.clock.now_ms(), position.0));
        self.schedule(hub);
    }

    /// Records the messages that the queue has dropped.
    #[cold]
    pub(super) fn note_left(&mut self, hub: &Hub, is_evicted: bool) {
        for (position, left) in self.queue.take_left() {
            let Some(replica) = &mut self.replica else { return };
            let now_ms = hub.plane.clock.now_ms();
            let (expires_at_ms, sequence) = match &left {
                Left::Item(item) => (item.expires_at_ms, item.stub().map(|(sequence, _)| sequence)),
                Left::Stub(stub) => (stub.expires_at_ms, Some(stub.reference)),
            };
            let at = durable::whereabouts(left);
            let dropped = match now_ms > expires_at_ms {
                true => Dropped::Expired { is_in_doubt: is_evicted || is_from_before_long_pause(hub, sequence) },
                false if is_evicted => Dropped::Evicted,
                false => Dropped::ByPolicy,
            };
            let is_under_replicated =
                replica.messages.handle_drop(now_ms, &hub.replication.view(), position.0, dropped);
            hub.count_under_replicated(u64::from(is_under_replicated));
            self.store_gone(position, at);
        }
        self.schedule(hub);
    }

    /// Lets the next commit say which messages are spare copies. They would otherwise go first after a restart.
    pub(crate) fn store_spares(&mut self, hub: &Hub) {
        let (Some(durable), Some(journal)) = (&mut self.durable, hub.plane.journal()) else { return };
        let Some(spares) = self.replica.as_mut().and_then(|one| one.messages.take_unstored_spares()) else { return };
        let value = spares.to_le_bytes().into();
        durable.change(Change::PutLater { queue: durable.queue, key: schema::SPARES.into(), value });
        durable.note(journal);
    }

    /// Removes messages that the replica does not hold any more.
    pub(crate) fn remove_all(&mut self, positions: &[u64]) {
        for position in positions.iter().copied().map(Position) {
            if let Some(left) = self.queue.remove(position) {
                self.store_gone(position, durable::whereabouts(left));
            }
        }
    }

    /// Ends the connection, because the client has connected to another node. After a partition that may be long ago,
    /// and the will would declare a connected client dead.
    pub(crate) fn yield_to_later(&mut self, hub: &Hub) {
        let is_new = self.attachment.close_reason() != Some(ReasonCode::SESSION_TAKEN_OVER);
        self.attachment.force_close(ReasonCode::SESSION_TAKEN_OVER);
        let now_ms = hub.plane.clock.now_ms();
        hub.replication.note_yield(now_ms);
        if hub.replication.membership().is_healing(now_ms) {
            self.cancel_will(hub);
            if is_new {
                hub.counters.conflicts.add(1);
                hub.replication.note_conflict(serde_json::json!({"client": &*self.client_id, "kept": "other side"}));
            }
        }
        self.wake();
    }

    /// Returns true if an expired session has to stay, because its client may be connected on the other side of a cut.
    /// That client would miss the messages that this side has acknowledged.
    pub(crate) fn outlives_expiry(&self, hub: &Hub, now_ms: u64) -> bool {
        let Some(replica) = &self.replica else { return false };
        let membership = hub.replication.membership();
        let is_adopted = self.claim.as_deref().is_some_and(|last| !claim::is_by(*last, replica.ownership.own()));
        let is_in_doubt = membership.may_miss_clients(now_ms) || is_adopted && membership.awaits_waking_nodes(now_ms);
        // The client is more likely gone, so its session must not make the node refuse or delay the messages of others.
        let is_in_the_way = || {
            let bounds = self.queue.bounds();
            let is_half_full = self.queue.len() > bounds.messages_max / 2 || self.queue.bytes() > bounds.bytes_max / 2;
            is_half_full && bounds.overflow == OverflowPolicy::Reject
                || self.has_no_memory(hub)
                || hub.plane.journal().is_some_and(|journal| journal.is_above(COPIES_DISK_PERCENT))
                || self.subscriptions.any(|filter| filter.starts_with(SHARE))
        };
        is_in_doubt && now_ms < self.ends_at_ms.saturating_add(EXPIRY_GRACE_MS) && !is_in_the_way()
    }

    /// Drops the will of a connected client.
    pub(crate) fn cancel_will(&mut self, hub: &Hub) {
        self.forget_retained_will(hub);
        self.will = None;
    }

    pub(super) fn forget_retained_will(&self, hub: &Hub) {
        if let Some(will) = self.will.as_ref().and_then(|will| will.retained()).filter(|_| self.claim.is_some()) {
            hub.replication.forget_will(&self.client_id, will);
        }
    }
}

fn store_changed_done(durable: &mut Option<Box<durable::Durable>>, messages: &mut Replica, must_write: bool) {
    for (writer, done) in messages.take_unstored() {
        store_done(durable, writer, &done, must_write);
    }
}

fn store_done(durable: &mut Option<Box<durable::Durable>>, writer: u64, done: &MessageIdSet, must_write: bool) {
    let Some(durable) = durable else { return };
    let queue = durable.queue;
    let key = schema::done_key(writer);
    if done.is_empty() {
        return durable.remove(key);
    }
    let value = Runs::from(done).encode_to_vec().into();
    durable.change(if must_write { Change::Put { queue, key, value } } else { Change::PutLater { queue, key, value } });
}

/// Returns true if a message was stored before a pause of the node whose length is in doubt.
fn is_from_before_long_pause(hub: &Hub, sequence: Option<u64>) -> bool {
    let (Some(sequence), Some(journal)) = (sequence, hub.plane.journal()) else { return false };
    journal.is_restored(sequence) && hub.plane.clock.doubtful_off_ms() > 0
}
