//! A node's end of its cluster: the [`Mesh`], the bytes for its connections, and all who wait for other nodes.
//!
//! The driver keeps the [`Endpoint`] under one lock, and uses it in three steps:
//!
//! 1. It passes an input: from a connection, a client or the timer.
//! 2. It calls [`Endpoint::poll`], and carries out the [signals](Endpoint::signals) while it still has the lock.
//! 3. It releases the lock, and carries out the [`Todo`].
//!
//! `W` stands for somebody who waits for answers. The endpoint only keeps such values and hands them back, and does the
//! same with the [`Waker`] of a connection's task.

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
    connections::{BadFrames, LinkState, Target},
    log_lines::{LogLine, Severity},
    peer::{Peer, blocked_pairs},
    saved_row::{SavedRow, read_writer, writer_entry},
    waits::Signal,
};
use self::{
    content::{Common, Forwarded, Member, RETAINED, SESSION, read_common_key, retained_key},
    log_lines::LogLines,
    send_buffers::Outflow,
    waits::Waits,
};
use super::{
    forwards::{Parcel, QUOTA_EXCEEDED, Reply},
    frame::Frame,
    mesh::{ConnectionId, Event, Mesh, Output, Presence, Sent, Value, Weight},
    shares::{Load, Usage},
};
pub use crate::copies::redundancy::{CopySync, Redundancy};
use crate::{
    id::{NodeId, Origin, Stamp},
    limits::{ADDRESSES_MAX, DIALS_MAX, LOST_MS, UNSTEADY_TIMEOUT_MS},
    membership::Observation,
    routes::{Audience, Reach},
};

/// Frame between two nodes.
pub type NodeFrame = Frame<Value<Common>, Forwarded>;

/// Message of another node.
#[derive(Debug)]
pub struct Arrived {
    /// Node that has sent the message.
    pub from: NodeId,
    /// The message.
    pub forwarded: Forwarded,
    /// Subscribers that get the message.
    pub audience: Audience,
    /// Receiver of the answer; `None` for a message that needs none.
    pub reply_to: Option<ReplyTo>,
}

impl Arrived {
    /// Returns true if the other node itself has sent the message, and not one of its publishers.
    #[must_use]
    pub fn is_of_node(&self) -> bool {
        self.audience == Audience::default()
    }
}

/// Message of another node that waits for an answer.
#[derive(Debug, Clone, Copy)]
pub struct ReplyTo {
    from: Origin,
    number: u64,
}

/// User whose publishes have caused the outputs of a [`poll`](Endpoint::poll).
pub trait Publisher {
    /// Returns the user.
    fn tenant(&self) -> TenantId;
    /// Lends the bytes that the user has added to the links.
    fn usage(&self) -> impl DerefMut<Target = Usage>;
}

/// Work for the driver after it has released the lock.
#[derive(Debug, Default)]
pub struct Todo {
    /// Connections to open.
    pub dials: Vec<Target>,
    /// Messages to deliver.
    pub arrived: Vec<Arrived>,
    /// Lines for the log.
    pub remarks: Vec<LogLine>,
    /// Topics whose retained messages another node has changed.
    pub retained: Vec<Box<str>>,
    /// Keys of the rows about sessions that another node has changed.
    pub sessions: Vec<Box<str>>,
    /// Values of components that another node has changed, as table and key.
    pub common: Vec<(String, String)>,
    /// Number of the changes in `retained` and `sessions`, for [`Endpoint::end_change`]. New subscribers wait for them.
    pub change: Option<u64>,
    /// Number of messages that were dropped because too many waited for another node.
    pub dropped: u64,
}

/// Nodes that get a message.
#[derive(Debug)]
pub enum Receivers<W> {
    /// No other node has subscribers.
    None,
    /// Another node gets the message, and the publisher does not wait: the node does not answer at the moment, or the
    /// message was sent with QoS 0.
    Some,
    /// The acknowledgement of the publisher has to wait for this waiter.
    Awaited(W),
}

/// State of a node in its cluster.
#[derive(Debug)]
pub struct Endpoint<W> {
    /// Rows, routes and members. The driver may use the mesh directly, and then polls the endpoint.
    pub mesh: Mesh<Common, Forwarded>,
    outflow: Outflow,
    waits: Waits<W>,
    remarks: LogLines,
    /// Number of the last connection.
    last_connection: u64,
    /// Number of attempts to connect that have not ended, by target.
    dialling: BTreeMap<Target, usize>,
    /// Number of dropped messages since the last poll.
    dropped: u64,
    started_ms: u64,
    /// True if the node finds its own addresses.
    learns_addresses: bool,
}

impl<W: Clone> Endpoint<W> {
    /// Creates the state of a node, as [`Mesh::new`] does. `new_waiter` creates a waiter for a number of answers.
    pub fn new(now_ms: u64, origin: Origin, member: Member, seeds: usize, new_waiter: fn(usize) -> W) -> Self {
        Self {
            learns_addresses: member.addresses.is_empty(),
            mesh: Mesh::new(now_ms, origin, Common::Member(Box::new(member)), seeds),
            outflow: Outflow::default(),
            waits: Waits::new(new_waiter),
            remarks: LogLines::default(),
            last_connection: 0,
            dialling: BTreeMap::new(),
            dropped: 0,
            started_ms: now_ms,
        }
    }

    /// Carries out the outputs of the mesh. `clock_ms` is the time by which messages expire.
    pub fn poll(&mut self, clock_ms: u64, publisher: Option<&impl Publisher>) -> Todo {
        let mut todo = Todo::default();
        for output in self.mesh.take_outputs() {
            match output {
                Output::Send(connection, frame) => {
                    self.waits.wake(self.outflow.take_waker(connection));
                    let is_awaited = || self.mesh.is_awaited(connection);
                    let is_sent = self.outflow.send(clock_ms, connection, frame, publisher, is_awaited);
                    self.dropped += u64::from(!is_sent);
                }
                Output::Close(connection) => {
                    self.waits.wake(self.outflow.take_waker(connection));
                    self.outflow.close(connection);
                }
                Output::Resume(connection) => {
                    self.waits.wake(self.outflow.take_waker(connection));
                    self.outflow.request_resume(connection);
                }
                Output::Dial(node) => todo.dials.push(Target::Node(node)),
                Output::DialSeed(seed) => todo.dials.push(Target::Seed(seed)),
                Output::Event(event) => self.on_event(event, &mut todo),
            }
        }
        self.check_busy_period();
        todo.dropped = std::mem::take(&mut self.dropped);
        if !todo.retained.is_empty() || !todo.sessions.is_empty() {
            todo.change = Some(self.waits.begin_change());
        }
        self.waits.answer_rows(|number| self.mesh.is_known(number));
        todo.remarks = self.remarks.poll(&self.mesh);
        todo
    }

    /// Takes the signals, in their order.
    pub fn signals(&mut self) -> impl Iterator<Item = Signal<W>> {
        self.waits.signals()
    }

    /// Records that the driver has carried out a [change](Todo::change).
    ///
    /// # Panics
    /// Panics if the change has not begun, or has ended before.
    pub fn end_change(&mut self, number: u64) {
        self.waits.end_change(number);
    }

    /// Returns true once the node knows the rows of the others, and the driver has carried them out.
    #[must_use]
    pub fn is_ready(&self, now_ms: u64) -> bool {
        self.mesh.is_ready(now_ms) && !self.waits.is_changing()
    }

    /// Returns true if no message and no frame waits for a node that answers.
    #[must_use]
    pub fn is_idle(&self, now_ms: u64) -> bool {
        let mut steady = self.mesh.infos(now_ms).into_iter().filter(|info| info.presence == Presence::Steady);
        self.outflow.is_idle() && steady.all(|info| info.waiting_bytes == 0)
    }

    fn on_event(&mut self, event: Event<Common, Forwarded>, todo: &mut Todo) {
        match event {
            Event::Changed { key, .. } => {
                let rest = |kind: u8| std::str::from_utf8(key.strip_prefix(&[kind])?).ok().map(Box::from);
                todo.retained.extend(rest(RETAINED));
                todo.sessions.extend(rest(SESSION));
                todo.common.extend(read_common_key(&key).map(|(table, key)| (table.to_owned(), key.to_owned())));
            }
            Event::Known(_) => {} // each poll asks the mesh
            Event::Arrived { from, number, audience, content } => {
                let reply_to = number.map(|number| ReplyTo { from, number });
                todo.arrived.push(Arrived { from: from.node, forwarded: content, audience, reply_to });
            }
            Event::Redirected { from, number, sent } => {
                if sent.is_awaited
                    && let Some(waiter) = self.waits.expect_another(from, number)
                {
                    self.await_answer(sent, waiter);
                }
            }
            Event::Answered { by, number, answer } => self.waits.answer(by, number, answer.map_err(Refused::ByNode)),
            Event::Presence(node, presence) => {
                if presence != Presence::Steady {
                    self.waits.give_up_on(node);
                }
                self.remarks.handle_presence(&self.mesh, node, presence);
            }
            Event::Left(node) => {
                self.waits.give_up_on(node);
                self.remarks.handle_departure(node);
            }
            Event::Dropped(messages) => self.dropped += messages,
            Event::Copied(node, connection) => {
                self.remarks.handle_copy(&self.mesh, node, self.outflow.address(connection));
            }
        }
    }

    /// Lets the users go on that have spent their shares, once the links have caught up.
    fn check_busy_period(&mut self) {
        if self.outflow.end_period(|connection| self.mesh.is_awaited(connection)) {
            self.waits.release_users();
        }
    }
}

/// Connections to other nodes, from the attempt to dial to their end.
impl<W: Clone> Endpoint<W> {
    /// Begins an attempt to connect, and returns the addresses to try; `None` if too many attempts are on their way.
    pub fn begin_dial(&mut self, target: Target, seeds: &[String]) -> Option<Vec<String>> {
        let attempts = self.dialling.entry(target).or_insert(0);
        if *attempts >= DIALS_MAX {
            return None;
        }
        *attempts += 1;
        Some(match target {
            Target::Seed(seed) => seeds.get(seed).cloned().into_iter().collect(),
            Target::Node(node) => self.addresses_to_dial(node),
        })
    }

    fn addresses_to_dial(&self, node: NodeId) -> Vec<String> {
        let Some(member) = self.member(node) else { return Vec::new() };
        let is_lost = self.mesh.peers().any(|peer| peer == (node, Presence::Lost));
        // A hostname that both machines have would resolve to this one.
        let is_own = |name: &String| self.member(self.mesh.node()).is_some_and(|own| own.host_names.contains(name));
        let host_names = member.host_names.iter().filter(|name| is_lost && !is_own(name));
        member.addresses.iter().chain(host_names).cloned().collect()
    }

    /// Returns true if an attempt to connect should try its next address, because this one has led to the wrong node.
    /// An unknown or unreachable node is never wrong: it may have replaced the target.
    #[must_use]
    pub fn is_wrong_node(&self, target: Target, reached: NodeId) -> bool {
        let is_connected =
            reached == self.mesh.node() || self.mesh.peers().any(|peer| peer == (reached, Presence::Steady));
        is_connected && matches!(target, Target::Node(node) if node != reached)
    }

    /// Ends an attempt to connect, whatever its result.
    ///
    /// # Panics
    /// Panics if no attempt has begun.
    pub fn end_dial(&mut self, target: Target) {
        let attempts = self.dialling.get_mut(&target).filter(|attempts| **attempts > 0);
        *attempts.expect("each attempt ends once") -= 1;
    }

    /// Adds a connection to `node` at `address`. `dialled` is the target if the local node has opened it.
    pub fn handle_opened(
        &mut self,
        now_ms: u64,
        node: NodeId,
        address: String,
        dialled: Option<Target>,
    ) -> ConnectionId {
        self.last_connection += 1;
        let connection = ConnectionId(self.last_connection);
        let seed = match dialled {
            Some(Target::Seed(seed)) => Some(seed),
            Some(Target::Node(_)) | None => None,
        };
        self.outflow.open(connection, address);
        self.mesh.handle_handshake(now_ms, node);
        self.mesh.handle_opened(now_ms, connection, dialled.is_some(), seed);
        connection
    }

    /// Handles the frames that `bytes` bytes have completed.
    pub fn handle_frames(&mut self, now_ms: u64, connection: ConnectionId, bytes: usize, frames: Vec<NodeFrame>) {
        self.mesh.handle_bytes(now_ms, connection, bytes);
        for frame in frames {
            self.mesh.handle_frame(now_ms, connection, frame);
        }
    }

    /// Moves about `bytes_max` of the bytes that wait for a connection to `out`, which is empty. If none wait, `waker`
    /// is signalled when some do.
    ///
    /// # Panics
    /// Panics if `out` has bytes.
    pub fn poll_transmit(
        &mut self,
        clock_ms: u64,
        connection: ConnectionId,
        out: &mut Vec<u8>,
        bytes_max: usize,
        waker: &Waker,
    ) -> LinkState {
        assert!(out.is_empty(), "the task has written all earlier bytes");
        let Some(must_resume) = self.outflow.take(clock_ms, connection, out, bytes_max, waker) else {
            return LinkState::Closed;
        };
        self.check_busy_period();
        if must_resume { LinkState::MustResume } else { LinkState::Open }
    }

    /// Removes a connection whose task has ended.
    pub fn handle_closed(&mut self, connection: ConnectionId) {
        if self.outflow.close(connection) {
            self.mesh.handle_closed(connection);
        }
    }
}

/// Messages and rows of the local node, and the waits for their answers.
impl<W: Clone> Endpoint<W> {
    /// Sends a message to the nodes with subscribers.
    pub fn publish(&mut self, forwarded: &Forwarded, reach: &Reach, tenant: TenantId) -> Receivers<W> {
        let message = &forwarded.message;
        let needs_answer = forwarded.qos > 0;
        let weight = Weight { bytes: message.len(), tenant };
        match self.mesh.publish(message.topic(), reach, needs_answer, weight, forwarded) {
            sent if sent.is_empty() => Receivers::None,
            sent if needs_answer => self.await_answers(sent),
            _ => Receivers::Some,
        }
    }

    /// Sends a message to one node.
    ///
    /// After a silence, the peer may count this node as steady first, and ask questions. Messages for a peer that was
    /// heard recently are therefore kept and sent. Their wait is given up at once.
    pub fn send_to(&mut self, now_ms: u64, node: NodeId, parcel: Parcel<Forwarded>) -> W {
        if self.mesh.is_wavering(now_ms, node) {
            self.mesh.send_or_keep(node, parcel);
        } else if let Some(waiter) = self.try_send_to(node, parcel) {
            return waiter;
        }
        let waiter = self.waits.waiter_for(1);
        self.waits.signal(Signal::GiveUp(waiter.clone()));
        waiter
    }

    /// Sends a message to one node. Returns `None` if the message was not sent, and never arrives.
    pub fn try_send_to(&mut self, node: NodeId, parcel: Parcel<Forwarded>) -> Option<W> {
        let is_publish = parcel.audience.addressees.is_some();
        let number = self.mesh.send_to(node, parcel)?;
        let waiter = self.waits.waiter_for(1);
        let is_impatient = is_publish && self.is_impatient(node, number);
        self.waits.await_message(node, number, waiter.clone(), is_impatient);
        Some(waiter)
    }

    /// Answers messages of other nodes.
    pub fn answer(&mut self, answers: &[(ReplyTo, impl Clone + Into<Reply>)]) {
        for same in answers.chunk_by(|(a, _), (b, _)| a.from == b.from) {
            let Some((first, _)) = same.first() else { continue };
            self.mesh.answer(first.from, same.iter().map(|(to, answer)| (to.number, answer.clone().into())));
        }
    }

    /// Writes the retained message of a topic; an empty payload deletes it. Returns what the publisher has to wait for.
    pub fn retain(&mut self, now_ms: u64, forwarded: &Forwarded, stamp: Stamp) -> Option<W> {
        let message = &forwarded.message;
        let value = (!message.payload().is_empty()).then(|| Common::Retained(forwarded.clone()));
        let number = self.mesh.write_at(now_ms, &retained_key(message.topic()), value, stamp)?;
        self.await_row(number)
    }

    /// Adds a subscriber for each of the filters. Returns what the SUBACK has to wait for.
    pub fn subscribe<'f>(&mut self, now_ms: u64, filters: impl Iterator<Item = &'f str>) -> Option<W> {
        for filter in filters {
            self.mesh.subscribe(now_ms, filter);
        }
        // A client that subscribes again may do so before all nodes know its first subscription.
        self.await_row(self.mesh.written())
    }

    /// Ends the waits for unsteady nodes that began before the last call.
    pub fn end_long_waits(&mut self) {
        self.waits.tick();
    }

    /// Returns what a user has to wait for who has spent its share of the links; `None` if the user has a share.
    pub fn await_share(&mut self, usage: &mut Usage) -> Option<W> {
        self.load().is_spent(usage).then(|| self.waits.await_share())
    }

    /// Lets all users go on that wait for a share, because the node stops.
    pub fn release_users(&mut self) {
        self.waits.release_users();
    }

    /// Returns the load of the links.
    #[must_use]
    pub const fn load(&self) -> &Load {
        &self.outflow.load
    }

    /// Returns the bytes that were ever added to busy links, messages at QoS 0 apart.
    #[must_use]
    pub const fn busy_bytes(&self) -> u64 {
        self.outflow.busy_bytes
    }

    /// Passes the answer to a message on to a waiter that expects it.
    fn await_answer(&mut self, Sent { to, number, .. }: Sent, waiter: W) {
        match number {
            Some(number) => self.waits.await_message(to, number, waiter, self.is_impatient(to, number)),
            None => self.waits.signal(Signal::Answer(waiter, Err(Refused::ByNode(QUOTA_EXCEEDED)))),
        }
    }

    fn await_answers(&mut self, mut sent: Vec<Sent>) -> Receivers<W> {
        // Nobody waits for a node that is away. What does not fit into its messages is dropped.
        self.dropped += sent.iter().filter(|sent| !sent.is_awaited && sent.number.is_none()).count() as u64;
        sent.retain(|sent| sent.is_awaited);
        if sent.is_empty() {
            return Receivers::Some;
        }
        let waiter = self.waits.waiter_for(sent.len());
        for one in sent {
            self.await_answer(one, waiter.clone());
        }
        Receivers::Awaited(waiter)
    }

    fn await_row(&mut self, number: u64) -> Option<W> {
        (!self.mesh.is_known(number)).then(|| self.waits.await_row(number))
    }

    /// Returns true if a publisher waits only briefly for an answer. A message for a share group has no other receiver.
    fn is_impatient(&self, to: NodeId, number: u64) -> bool {
        self.mesh.unsteady().any(|node| node == to) && !self.mesh.is_for_group(to, number)
    }
}

/// Members of the cluster: their data, their addresses, and the nodes that a new disk has replaced.
impl<W: Clone> Endpoint<W> {
    /// Sends the heartbeats, and notices silent nodes. Returns the time of the next tick.
    pub fn handle_tick(&mut self, now_ms: u64) -> u64 {
        self.mesh.handle_tick(now_ms);
        // The driver ends the long waits for unsteady nodes after each tick.
        let tick_ms = self.mesh.unsteady().next().map_or(u64::MAX, |_| now_ms + UNSTEADY_TIMEOUT_MS);
        self.mesh.next_deadline_ms().min(tick_ms)
    }

    /// Changes the data of the local node at all nodes.
    pub fn change_member(&mut self, now_ms: u64, change: impl FnOnce(&mut Member)) {
        if let Some(mut member) = self.member(self.mesh.node()).cloned() {
            change(&mut member);
            self.mesh.set_member(now_ms, Common::Member(Box::new(member)));
        }
    }

    /// Adds an address at which another node has reached this one, unless the addresses are configured.
    pub fn learn_address(&mut self, now_ms: u64, address: &str) {
        let has_room = |own: &Member| own.addresses.len() < ADDRESSES_MAX;
        let is_new = |own: &Member| own.addresses.iter().all(|known| known != address);
        if self.learns_addresses && self.member(self.mesh.node()).is_some_and(|own| has_room(own) && is_new(own)) {
            self.change_member(now_ms, |own| own.addresses.push(address.to_owned()));
        }
    }

    /// Forgets and returns the lost nodes whose name and address this node has now: the same machine has started with
    /// an empty disk.
    pub fn forget_predecessors(&mut self, now_ms: u64) -> Vec<NodeId> {
        if now_ms < self.started_ms + 2 * LOST_MS {
            return Vec::new(); // other nodes may not have answered yet
        }
        let Some(own) = self.member(self.mesh.node()) else { return Vec::new() };
        let is_same_machine = |other: &Member| {
            other.name == own.name && other.addresses.iter().any(|address| own.addresses.contains(address))
        };
        let lost = self.mesh.peers().filter(|(_, presence)| *presence == Presence::Lost).map(|(node, _)| node);
        let predecessors: Vec<NodeId> = lost.filter(|node| self.member(*node).is_some_and(is_same_machine)).collect();
        for &node in &predecessors {
            let line =
                LogLine::new(Severity::Info, "removed unreachable node with the same name and address as this node");
            self.remarks.add(line.about(&self.mesh, node));
            self.mesh.forget(now_ms, node);
        }
        predecessors
    }

    /// Remarks on the links that have become slow or fast, and on the wall clocks that have begun or ceased to disagree
    /// with the local one.
    pub fn check_links(&mut self, now_ms: u64) {
        self.remarks.check_links(now_ms, &self.mesh);
    }

    /// Remarks on a trouble that recurs with each connection, the first time only.
    pub fn warn_once(&mut self, line: LogLine) {
        self.remarks.add_once(line);
    }

    /// Returns all nodes of the cluster, this one first.
    #[must_use]
    pub fn peers(&self, now_ms: u64) -> Vec<Peer> {
        let peer = |id, term, link| {
            let member = self.member(id).cloned().unwrap_or_default();
            Peer { id, term, member, link, copy_at: self.remarks.copy_at(id) }
        };
        let own = self.mesh.feed().origin();
        let others = self.mesh.infos(now_ms).into_iter().map(|link| peer(link.node, link.term, Some(link)));
        std::iter::once(peer(own.node, own.term, None)).chain(others).collect()
    }

    /// Returns the input for the [`Membership`](crate::membership::Membership).
    #[must_use]
    pub fn observation(&self, now_ms: u64) -> Observation {
        let peers = self.peers(now_ms);
        Observation {
            time: self.mesh.feed().stamp(now_ms).time,
            members: peers.into_iter().map(Peer::into_observed).collect(),
            has_backlog: self.mesh.has_backlog(),
        }
    }

    /// Returns the name of a node for people.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> String {
        log_lines::name_of(&self.mesh, node)
    }

    fn member(&self, node: NodeId) -> Option<&Member> {
        self.mesh.member(node)?.as_member()
    }
}

#[cfg(test)]
mod tests;
