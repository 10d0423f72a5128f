//! A node's endpoint in its cluster: the [`Mesh`], the send buffers for its connections, and everything that is waiting
//! on other nodes.
//!
//! The driver keeps the [`Endpoint`] behind a single lock and uses it in three steps:
//!
//! 1. It passes in an input from a connection, a client or the timer.
//! 2. It calls [`Endpoint::poll`] and handles the [signals](Endpoint::signals) while still holding the lock.
//! 3. It releases the lock and executes the [`DriverWork`].
//!
//! `W` represents a waiter for responses. The endpoint only stores these values and hands them back, as it does with
//! the [`Waker`] of a connection's task.

mod connections;
pub mod content;
mod log_lines;
mod peer;
mod saved_row;
mod send_buffers;
mod waits;

use std::{collections::BTreeMap, ops::DerefMut, task::Waker};

use primer_core::{commit::Refused, shares::TenantId};

pub use self::{
    connections::{DialTarget, FrameError, PeerLinkState},
    log_lines::{LogLine, LogSeverity},
    peer::{Peer, blocked_pairs},
    saved_row::{SavedRow, read_writer, writer_entry},
    waits::Signal,
};
use self::{
    content::{ForwardedMessage, MemberRecord, RETAINED, ReplicatedValue, SESSION, read_common_key, retained_key},
    log_lines::LogLines,
    send_buffers::SendBuffers,
    waits::WaitRegistry,
};
use super::{
    forwards::{ForwardParcel, QUOTA_EXCEEDED, Reply},
    frame::Frame,
    mesh::{ConnectionId, Mesh, MeshEvent, MeshOutput, MeshValue, MessageWeight, PeerLiveness, SentForward},
    shares::{LinkLoad, UserLinkUsage},
};
pub use crate::copies::redundancy::{CopySync, Redundancy};
use crate::{
    id::{NodeId, Origin, Stamp},
    limits::{ADDRESSES_MAX, DIALS_MAX, LOST_MS, UNSTEADY_TIMEOUT_MS},
    membership::Observation,
    routes::{Audience, DeliveryScope},
};

/// A frame sent between two nodes.
pub type NodeFrame = Frame<MeshValue<ReplicatedValue>, ForwardedMessage>;

/// A message received from another node.
#[derive(Debug)]
pub struct InboundMessage {
    /// The sending node.
    pub from: NodeId,
    /// The message, with its QoS and retain flag.
    pub forwarded: ForwardedMessage,
    /// The subscribers that should receive the message.
    pub audience: Audience,
    /// Where to send the response, or `None` if the message needs none.
    pub reply_to: Option<ReplyTo>,
}

impl InboundMessage {
    /// Returns true if the message came from the other node itself rather than one of its publishers.
    #[must_use]
    pub fn is_from_node(&self) -> bool {
        self.audience == Audience::default()
    }
}

/// Identifies a message from another node that is awaiting a response.
#[derive(Debug, Clone, Copy)]
pub struct ReplyTo {
    from: Origin,
    number: u64,
}

/// The user whose publishes caused the outputs of a [`poll`](Endpoint::poll).
pub trait PublishingUser {
    /// Returns the user's tenant ID.
    fn tenant(&self) -> TenantId;
    /// Borrows the count of bytes that the user has added to the links.
    fn usage(&self) -> impl DerefMut<Target = UserLinkUsage>;
}

/// Work for the driver to do after releasing the lock.
#[derive(Debug, Default)]
pub struct DriverWork {
    /// Connections to open.
    pub dials: Vec<DialTarget>,
    /// Messages to deliver.
    pub arrived: Vec<InboundMessage>,
    /// Lines to log.
    pub remarks: Vec<LogLine>,
    /// Topics whose retained messages were changed by another node.
    pub retained: Vec<Box<str>>,
    /// Keys of the session rows that were changed by another node.
    pub sessions: Vec<Box<str>>,
    /// Table and key of each component value that was changed by another node.
    pub common: Vec<(String, String)>,
    /// Sequence number for the changes in `retained` and `sessions`, to pass to [`Endpoint::end_change`]. New
    /// subscribers wait for these changes.
    pub change: Option<u64>,
    /// Number of messages dropped because too many were queued for another node.
    pub dropped: u64,
}

/// Whether other nodes receive a message, and whether the publisher must wait for them.
#[derive(Debug)]
pub enum Receivers<W> {
    /// No other node has subscribers.
    None,
    /// Another node receives the message, but the publisher does not wait, because that node is currently unresponsive
    /// or the message is QoS 0.
    Some,
    /// The publisher's acknowledgment must wait for this waiter.
    Awaited(W),
}

/// A node's cluster state.
#[derive(Debug)]
pub struct Endpoint<W> {
    /// Rows, routes and members. The driver may use the mesh directly, as long as it polls the endpoint afterward.
    pub mesh: Mesh<ReplicatedValue, ForwardedMessage>,
    outflow: SendBuffers,
    waits: WaitRegistry<W>,
    remarks: LogLines,
    /// The most recently assigned connection number.
    last_connection: u64,
    /// Number of connection attempts in progress, by target.
    dialling: BTreeMap<DialTarget, usize>,
    /// Number of messages dropped since the last poll.
    dropped: u64,
    started_ms: u64,
    /// True if the node discovers its own addresses.
    learns_addresses: bool,
}

impl<W: Clone> Endpoint<W> {
    /// Creates a node's endpoint; see [`Mesh::new`]. `new_waiter` creates a waiter for a given number of responses.
    pub fn new(now_ms: u64, origin: Origin, member: MemberRecord, seeds: usize, new_waiter: fn(usize) -> W) -> Self {
        Self {
            learns_addresses: member.addresses.is_empty(),
            mesh: Mesh::new(now_ms, origin, ReplicatedValue::Member(Box::new(member)), seeds),
            outflow: SendBuffers::default(),
            waits: WaitRegistry::new(new_waiter),
            remarks: LogLines::default(),
            last_connection: 0,
            dialling: BTreeMap::new(),
            dropped: 0,
            started_ms: now_ms,
        }
    }

    /// Processes the mesh's outputs. `clock_ms` is the current time on the clock used for message expiry.
    pub fn poll(&mut self, clock_ms: u64, publisher: Option<&impl PublishingUser>) -> DriverWork {
        let mut todo = DriverWork::default();
        for output in self.mesh.poll_outputs() {
            match output {
                MeshOutput::Send(connection, frame) => {
                    self.waits.wake(self.outflow.take_waker(connection));
                    let is_awaited = || self.mesh.members().is_awaited(connection);
                    let is_sent = self.outflow.send(clock_ms, connection, frame, publisher, is_awaited);
                    self.dropped += u64::from(!is_sent);
                }
                MeshOutput::Close(connection) => {
                    self.waits.wake(self.outflow.take_waker(connection));
                    self.outflow.close(connection);
                }
                MeshOutput::Resume(connection) => {
                    self.waits.wake(self.outflow.take_waker(connection));
                    self.outflow.request_resume(connection);
                }
                MeshOutput::Dial(node) => todo.dials.push(DialTarget::Node(node)),
                MeshOutput::DialSeed(seed) => todo.dials.push(DialTarget::Seed(seed)),
                MeshOutput::Event(event) => self.on_event(event, &mut todo),
            }
        }
        self.check_busy_period();
        todo.dropped = std::mem::take(&mut self.dropped);
        if !todo.retained.is_empty() || !todo.sessions.is_empty() {
            todo.change = Some(self.waits.begin_change());
        }
        self.waits.answer_rows(|number| self.mesh.rows().is_known(number));
        todo.remarks = self.remarks.poll(&self.mesh);
        todo
    }

    /// Drains the pending signals in order.
    pub fn signals(&mut self) -> impl Iterator<Item = Signal<W>> {
        self.waits.signals()
    }

    /// Records that the driver has applied a [change](DriverWork::change).
    ///
    /// # Panics
    /// Panics if the change was never started or has already ended.
    pub fn end_change(&mut self, number: u64) {
        self.waits.end_change(number);
    }

    /// Returns a waiter for the changes that the driver is still applying, if there are any.
    pub fn await_changes(&mut self) -> Option<W> {
        // Row numbers start at 1, so this only waits for the changes.
        self.waits.is_changing().then(|| self.waits.await_row(0))
    }

    /// Returns true once the node has received the other nodes' rows and the driver has applied them.
    #[must_use]
    pub fn is_ready(&self, now_ms: u64) -> bool {
        self.mesh.is_ready(now_ms) && !self.waits.is_changing()
    }

    /// Returns true if no messages or frames are queued for any responsive node.
    #[must_use]
    pub fn is_idle(&self, now_ms: u64) -> bool {
        let mut steady =
            self.mesh.members().infos(now_ms).into_iter().filter(|info| info.presence == PeerLiveness::Steady);
        self.outflow.is_idle() && steady.all(|info| info.waiting_bytes == 0)
    }

    fn on_event(&mut self, event: MeshEvent<ReplicatedValue, ForwardedMessage>, todo: &mut DriverWork) {
        match event {
            MeshEvent::Changed { key, .. } => {
                let rest = |kind: u8| std::str::from_utf8(key.strip_prefix(&[kind])?).ok().map(Box::from);
                todo.retained.extend(rest(RETAINED));
                todo.sessions.extend(rest(SESSION));
                todo.common.extend(read_common_key(&key).map(|(table, key)| (table.to_owned(), key.to_owned())));
            }
            MeshEvent::Known(_) => {} // each poll asks the mesh
            MeshEvent::Arrived { from, number, audience, content } => {
                let reply_to = number.map(|number| ReplyTo { from, number });
                todo.arrived.push(InboundMessage { from: from.node, forwarded: content, audience, reply_to });
            }
            MeshEvent::Redirected { from, number, sent } => {
                if sent.is_awaited
                    && let Some(waiter) = self.waits.expect_another(from, number)
                {
                    self.await_answer(sent, waiter);
                }
            }
            MeshEvent::Answered { by, number, answer } => {
                self.waits.answer(by, number, answer.map_err(Refused::ByNode));
            }
            MeshEvent::Presence(node, presence) => {
                if presence != PeerLiveness::Steady {
                    self.waits.give_up_on(node);
                }
                self.remarks.handle_presence(&self.mesh, node, presence);
            }
            MeshEvent::Left(node) => {
                self.waits.give_up_on(node);
                self.remarks.handle_departure(node);
            }
            MeshEvent::Dropped(messages) => self.dropped += messages,
            MeshEvent::Copied(node, connection) => {
                self.remarks.handle_copy(&self.mesh, node, self.outflow.address(connection));
            }
        }
    }

    /// Releases the users that have used up their shares, once the links have caught up.
    fn check_busy_period(&mut self) {
        if self.outflow.end_period(|connection| self.mesh.members().is_awaited(connection)) {
            self.waits.release_users();
        }
    }
}

/// Connections to other nodes, from dialing to closing.
impl<W: Clone> Endpoint<W> {
    /// Starts a connection attempt and returns the addresses to try, or `None` if too many attempts are already in
    /// progress.
    pub fn begin_dial(&mut self, target: DialTarget, seeds: &[String]) -> Option<Vec<String>> {
        let attempts = self.dialling.entry(target).or_insert(0);
        if *attempts >= DIALS_MAX {
            return None;
        }
        *attempts += 1;
        Some(match target {
            DialTarget::Seed(seed) => seeds.get(seed).cloned().into_iter().collect(),
            DialTarget::Node(node) => self.addresses_to_dial(node),
        })
    }

    fn addresses_to_dial(&self, node: NodeId) -> Vec<String> {
        let Some(member) = self.member(node) else { return Vec::new() };
        let is_lost = self.mesh.members().peers().any(|peer| peer == (node, PeerLiveness::Lost));
        // A hostname that both machines share would resolve to this one.
        let is_own = |name: &String| self.member(self.mesh.node()).is_some_and(|own| own.host_names.contains(name));
        let host_names = member.host_names.iter().filter(|name| is_lost && !is_own(name));
        member.addresses.iter().chain(host_names).cloned().collect()
    }

    /// Returns true if a connection attempt reached the wrong node and should try its next address. An unknown or
    /// unreachable node is never considered wrong, since it may have replaced the target.
    #[must_use]
    pub fn is_wrong_node(&self, target: DialTarget, reached: NodeId) -> bool {
        let is_connected = reached == self.mesh.node()
            || self.mesh.members().peers().any(|peer| peer == (reached, PeerLiveness::Steady));
        is_connected && matches!(target, DialTarget::Node(node) if node != reached)
    }

    /// Ends a connection attempt, regardless of its result.
    ///
    /// # Panics
    /// Panics if no attempt is in progress.
    pub fn end_dial(&mut self, target: DialTarget) {
        let attempts = self.dialling.get_mut(&target).filter(|attempts| **attempts > 0);
        *attempts.expect("each dial attempt ends exactly once") -= 1;
    }

    /// Adds a connection to `node` at `address`. `dialled` is the target if this node opened the connection.
    pub fn handle_opened(
        &mut self,
        now_ms: u64,
        node: NodeId,
        address: String,
        dialled: Option<DialTarget>,
    ) -> ConnectionId {
        self.last_connection += 1;
        let connection = ConnectionId(self.last_connection);
        let seed = match dialled {
            Some(DialTarget::Seed(seed)) => Some(seed),
            Some(DialTarget::Node(_)) | None => None,
        };
        self.outflow.open(connection, address);
        self.mesh.handle_handshake(now_ms, node);
        self.mesh.handle_opened(now_ms, connection, dialled.is_some(), seed);
        connection
    }

    /// Handles the frames that were completed by receiving `bytes` more bytes.
    pub fn handle_frames(&mut self, now_ms: u64, connection: ConnectionId, bytes: usize, frames: Vec<NodeFrame>) {
        self.mesh.handle_bytes(now_ms, connection, bytes);
        for frame in frames {
            self.mesh.handle_frame(now_ms, connection, frame);
        }
    }

    /// Moves roughly `bytes_max` of a connection's pending bytes to `out`, which must be empty. If nothing is pending,
    /// `waker` is woken when there is.
    ///
    /// # Panics
    /// Panics if `out` is not empty.
    pub fn poll_transmit(
        &mut self,
        clock_ms: u64,
        connection: ConnectionId,
        out: &mut Vec<u8>,
        bytes_max: usize,
        waker: &Waker,
    ) -> PeerLinkState {
        assert!(out.is_empty(), "the task must have written all earlier bytes");
        let Some(must_resume) = self.outflow.take(clock_ms, connection, out, bytes_max, waker) else {
            return PeerLinkState::Closed;
        };
        self.check_busy_period();
        if must_resume { PeerLinkState::MustResume } else { PeerLinkState::Open }
    }

    /// Removes a connection whose task has exited.
    pub fn handle_closed(&mut self, connection: ConnectionId) {
        if self.outflow.close(connection) {
            self.mesh.handle_closed(connection);
        }
    }
}

/// Sending this node's messages and rows, and waiting for the responses.
impl<W: Clone> Endpoint<W> {
    /// Sends a message to the nodes that have subscribers for it.
    pub fn publish(&mut self, forwarded: &ForwardedMessage, reach: &DeliveryScope, tenant: TenantId) -> Receivers<W> {
        let message = &forwarded.message;
        let needs_answer = forwarded.qos > 0;
        let weight = MessageWeight { bytes: message.len(), tenant };
        match self.mesh.publish(message.topic(), reach, needs_answer, weight, forwarded) {
            sent if sent.is_empty() => Receivers::None,
            sent if needs_answer => self.await_answers(sent),
            _ => Receivers::Some,
        }
    }

    /// Sends a message to one node.
    ///
    /// After a silence, the peer may consider this node steady first and start sending requests. Messages for a
    /// recently heard peer are therefore kept and sent, but the wait for them is abandoned immediately.
    pub fn send_to(&mut self, now_ms: u64, node: NodeId, parcel: ForwardParcel<ForwardedMessage>) -> W {
        if self.mesh.members().is_unstable(now_ms, node) {
            self.mesh.send_or_keep(node, parcel);
        } else if let Some(waiter) = self.try_send_to(node, parcel) {
            return waiter;
        }
        let waiter = self.waits.waiter_for(1);
        self.waits.signal(Signal::GiveUp(waiter.clone()));
        waiter
    }

    /// Sends a message to one node. Returns `None` if it was not sent and will never arrive.
    pub fn try_send_to(&mut self, node: NodeId, parcel: ForwardParcel<ForwardedMessage>) -> Option<W> {
        let is_publish = parcel.audience.addressees.is_some();
        let number = self.mesh.send_to(node, parcel)?;
        let waiter = self.waits.waiter_for(1);
        let uses_short_timeout = is_publish && self.uses_short_timeout(node, number);
        self.waits.await_message(node, number, waiter.clone(), uses_short_timeout);
        Some(waiter)
    }

    /// Responds to messages from other nodes.
    pub fn answer(&mut self, answers: &[(ReplyTo, impl Clone + Into<Reply>)]) {
        for same in answers.chunk_by(|(a, _), (b, _)| a.from == b.from) {
            let Some((first, _)) = same.first() else { continue };
            self.mesh.answer(first.from, same.iter().map(|(to, answer)| (to.number, answer.clone().into())));
        }
    }

    /// Writes a topic's retained message; an empty payload deletes it. Returns the waiter that the publisher must wait
    /// for, if any.
    pub fn retain(&mut self, now_ms: u64, forwarded: &ForwardedMessage, stamp: Stamp) -> Option<W> {
        let message = &forwarded.message;
        let value = (!message.payload().is_empty()).then(|| ReplicatedValue::Retained(forwarded.clone()));
        let number = self.mesh.rows_mut().write_at(now_ms, &retained_key(message.topic()), value, stamp)?;
        self.await_row(number)
    }

    /// Adds a subscriber for each filter. Returns the waiter that the SUBACK must wait for, if any.
    pub fn subscribe<'f>(&mut self, now_ms: u64, filters: impl Iterator<Item = &'f str>) -> Option<W> {
        for filter in filters {
            self.mesh.routes_mut().subscribe(now_ms, filter);
        }
        // A client may resubscribe before all nodes know about its first subscription.
        self.await_row(self.mesh.rows().written())
    }

    /// Ends the waits for unsteady nodes that started before the previous call.
    pub fn end_long_waits(&mut self) {
        self.waits.tick();
    }

    /// Returns a waiter if the user has used up its share of the links, or `None` if it has some left.
    pub fn await_share(&mut self, usage: &mut UserLinkUsage) -> Option<W> {
        self.load().is_spent(usage).then(|| self.waits.await_share())
    }

    /// Releases all users that are waiting for a share, because the node is stopping.
    pub fn release_users(&mut self) {
        self.waits.release_users();
    }

    /// Returns the current load on the links.
    #[must_use]
    pub const fn load(&self) -> &LinkLoad {
        &self.outflow.load
    }

    /// Returns the total bytes ever added to busy links, excluding QoS 0 messages.
    #[must_use]
    pub const fn busy_bytes(&self) -> u64 {
        self.outflow.busy_bytes
    }

    /// Arranges for a message's response to be passed to `waiter`.
    fn await_answer(&mut self, SentForward { to, number, .. }: SentForward, waiter: W) {
        match number {
            Some(number) => self.waits.await_message(to, number, waiter, self.uses_short_timeout(to, number)),
            None => self.waits.signal(Signal::Answer(waiter, Err(Refused::ByNode(QUOTA_EXCEEDED)))),
        }
    }

    fn await_answers(&mut self, mut sent: Vec<SentForward>) -> Receivers<W> {
        // Nobody waits for an absent node. Messages that do not fit in its buffer are dropped.
        self.dropped += sent.iter().filter(|sent| !sent.is_awaited && sent.number.is_none()).count() as u64;
        sent.retain(|sent| sent.is_awaited);
        if sent.is_empty() {
            return Receivers::Some;
        }
        let waiter = self.waits.waiter_for(sent.len());
        for outgoing in sent {
            self.await_answer(outgoing, waiter.clone());
        }
        Receivers::Awaited(waiter)
    }

    fn await_row(&mut self, number: u64) -> Option<W> {
        (!self.mesh.rows().is_known(number)).then(|| self.waits.await_row(number))
    }

    /// Returns true if a publisher should wait only briefly for a response. This never applies to a message for a share
    /// group, which has no other receiver.
    fn uses_short_timeout(&self, to: NodeId, number: u64) -> bool {
        self.mesh.members().unsteady().any(|node| node == to) && !self.mesh.routes().is_for_group(to, number)
    }
}

/// Cluster members: their metadata, their addresses, and nodes that were replaced by a new disk.
impl<W: Clone> Endpoint<W> {
    /// Sends heartbeats and detects silent nodes. Returns the time of the next tick.
    pub fn handle_tick(&mut self, now_ms: u64) -> u64 {
        self.mesh.handle_tick(now_ms);
        // The driver ends long waits for unsteady nodes after each tick.
        let tick_ms = self.mesh.members().unsteady().next().map_or(u64::MAX, |_| now_ms + UNSTEADY_TIMEOUT_MS);
        self.mesh.next_deadline_ms().min(tick_ms)
    }

    /// Updates this node's member data on all nodes.
    pub fn change_member(&mut self, now_ms: u64, change: impl FnOnce(&mut MemberRecord)) {
        if let Some(mut member) = self.member(self.mesh.node()).cloned() {
            change(&mut member);
            self.mesh.members_mut().set_member(now_ms, ReplicatedValue::Member(Box::new(member)));
        }
    }

    /// Adds an address at which another node reached this one, unless the addresses are configured explicitly.
    pub fn learn_address(&mut self, now_ms: u64, address: &str) {
        let has_capacity = |own: &MemberRecord| own.addresses.len() < ADDRESSES_MAX;
        let is_new = |own: &MemberRecord| own.addresses.iter().all(|known| known != address);
        if self.learns_addresses && self.member(self.mesh.node()).is_some_and(|own| has_capacity(own) && is_new(own)) {
            self.change_member(now_ms, |own| own.addresses.push(address.to_owned()));
        }
    }

    /// Forgets and returns the lost nodes that have this node's name and address, which means that the same machine has
    /// restarted with an empty disk.
    pub fn forget_predecessors(&mut self, now_ms: u64) -> Vec<NodeId> {
        if now_ms < self.started_ms + 2 * LOST_MS {
            return Vec::new(); // other nodes may not have answered yet
        }
        let Some(own) = self.member(self.mesh.node()) else { return Vec::new() };
        let is_same_machine = |other: &MemberRecord| {
            other.name == own.name && other.addresses.iter().any(|address| own.addresses.contains(address))
        };
        let lost =
            self.mesh.members().peers().filter(|(_, presence)| *presence == PeerLiveness::Lost).map(|(node, _)| node);
        let predecessors: Vec<NodeId> = lost.filter(|node| self.member(*node).is_some_and(is_same_machine)).collect();
        for &node in &predecessors {
            let line =
                LogLine::new(LogSeverity::Info, "removed unreachable node with the same name and address as this node");
            self.remarks.add(line.about(&self.mesh, node));
            self.mesh.members_mut().forget(now_ms, node);
        }
        predecessors
    }

    /// Logs links that have become slow or recovered, and wall clocks that have gone out of sync or back in sync with
    /// the local one.
    pub fn check_links(&mut self, now_ms: u64) {
        self.remarks.check_links(now_ms, &self.mesh);
    }

    /// Logs a problem that recurs with every connection, but only the first time.
    pub fn warn_once(&mut self, line: LogLine) {
        self.remarks.add_once(line);
    }

    /// Returns all nodes in the cluster, starting with this one.
    #[must_use]
    pub fn peers(&self, now_ms: u64) -> Vec<Peer> {
        let peer = |id, term, link| {
            let member = self.member(id).cloned().unwrap_or_default();
            Peer { id, term, member, link, copy_at: self.remarks.copy_at(id) }
        };
        let own = self.mesh.rows().feed().origin();
        let others = self.mesh.members().infos(now_ms).into_iter().map(|link| peer(link.node, link.term, Some(link)));
        std::iter::once(peer(own.node, own.term, None)).chain(others).collect()
    }

    /// Returns the input for the [`Membership`](crate::membership::Membership).
    #[must_use]
    pub fn observation(&self, now_ms: u64) -> Observation {
        let peers = self.peers(now_ms);
        Observation {
            time: self.mesh.rows().feed().stamp(now_ms).time,
            members: peers.into_iter().map(Peer::into_observed).collect(),
            has_backlog: self.mesh.rows().has_backlog(),
        }
    }

    /// Returns a node's display name.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> String {
        log_lines::name_of(&self.mesh, node)
    }

    fn member(&self, node: NodeId) -> Option<&MemberRecord> {
        self.mesh.members().member(node)?.as_member()
    }
}

#[cfg(test)]
mod tests;
