//! A node's end of its cluster: the [`Mesh`], the bytes for its connections, and all who wait for other nodes.
//!
//! The driver keeps the [`Endpoint`] under one lock, and uses it in three steps:
//!
//! 1. It passes an input: from a connection (`connections.rs`), a client (`sending.rs`) or the timer (`members.rs`).
//! 2. It calls [`Endpoint::poll`], and carries out the [signals](Endpoint::signals) while it still has the lock.
//! 3. It releases the lock, and carries out the [`Todo`].
//!
//! `W` stands for somebody who waits for answers. The endpoint only keeps such values and hands them back, and does the
//! same with the [`Waker`](std::task::Waker) of a connection's task.

mod connections;
pub mod content;
mod members;
mod outflow;
mod peer;
mod remarks;
mod saved_row;
mod sending;
#[cfg(test)]
mod tests;
mod waits;

use std::{collections::BTreeMap, ops::DerefMut};

use primer_core::{commit::Refused, shares::PartyId};

use self::{
    content::{Common, Forwarded, Member, RETAINED, SESSION, read_common_key},
    outflow::Outflow,
    remarks::Remarks,
    waits::Waits,
};
use crate::{
    frame::Frame,
    id::{NodeId, Origin},
    link_shares::Usage,
    mesh::{Event, Mesh, Output, Presence, Value},
    routes::Audience,
};

pub use self::{
    connections::{BadFrames, LinkState, Target},
    peer::{Peer, blocked_pairs},
    remarks::{Remark, Severity},
    saved_row::{SavedRow, read_writer, writer_entry},
    sending::Receivers,
    waits::Signal,
};
pub use crate::redundancy::{CopySync, Redundancy};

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
    fn party(&self) -> PartyId;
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
    pub remarks: Vec<Remark>,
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

/// State of a node in its cluster.
#[derive(Debug)]
pub struct Endpoint<W> {
    /// Rows, routes and members. The driver may use the mesh directly, and then polls the endpoint.
    pub mesh: Mesh<Common, Forwarded>,
    outflow: Outflow,
    waits: Waits<W>,
    remarks: Remarks,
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
            remarks: Remarks::default(),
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
