//! State that the connections, the publishers and the timer share, under one lock.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    task::Waker,
};

use primer_core::{commit::Refused, shares::PartyId};
use primer_mesh::{
    endpoint::{
        Peer,
        content::{Common, Forwarded, Member, RETAINED, SESSION, read_common_key},
    },
    forwards::{Parcel, QUOTA_EXCEEDED},
    id::{NodeId, Origin, Stamp},
    limits::LOST_MS,
    mesh::{ConnectionId, Event, Mesh, Output, PeerInfo, Presence, Sent, Weight},
    routes::{Audience, Reach},
    wall_clock::Skew,
};

use super::{
    confirmation::Confirmation,
    outflow::{Link, LinkShare, Outflow, Sending},
};
use crate::clock::Clock;

/// Maximum number of addresses that a node finds by itself.
const ADDRESSES_MAX: usize = 8;

/// Time for which the copy of a node counts as running after its last hello, in milliseconds.
const COPY_SHOWN_MS: u64 = 10_000;

/// Returns the key of the retained message of a topic.
pub(super) fn retained_key(topic: &str) -> Vec<u8> {
    [&[RETAINED], topic.as_bytes()].concat()
}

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
    pub(crate) fn is_of_node(&self) -> bool {
        self.audience == Audience::default()
    }
}

/// Nodes that get a message.
#[derive(Debug)]
pub enum Receivers {
    /// No other node has subscribers.
    None,
    /// Another node gets the message, and the publisher does not wait: the node does not answer at the moment, or the
    /// message was sent with QoS 0.
    Some,
    /// The acknowledgement of the publisher has to wait for this confirmation.
    Awaited(Arc<Confirmation>),
}

/// Message of another node that waits for an answer.
#[derive(Debug, Clone, Copy)]
pub struct ReplyTo {
    pub(super) from: Origin,
    pub(super) number: u64,
}

/// Target of a new connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    Node(NodeId),
    /// Configured address with this index.
    Seed(usize),
}

/// Work that must not be done under the lock.
#[derive(Debug, Default)]
pub(super) struct Todo {
    pub(super) dials: Vec<Target>,
    pub(super) arrived: Vec<Arrived>,
    pub(super) presences: Vec<(String, Presence)>,
    /// Names of the nodes that are not in the cluster any more.
    pub(super) left: Vec<String>,
    /// Topics whose retained messages another node has changed.
    pub(super) retained: Vec<Box<str>>,
    /// Keys of the rows about sessions that another node has changed.
    pub(super) sessions: Vec<Box<str>>,
    /// True if the view of the cluster has changed.
    pub(super) has_new_view: bool,
    /// Values of components that another node has changed, as table and key.
    pub(super) common: Vec<(String, String)>,
    /// Number of the changes in `retained` and `sessions`, for [`State::changed`]. New subscribers wait for them.
    pub(super) number: Option<u64>,
    /// Number of messages that were dropped because too many waited for another node.
    pub(super) dropped: u64,
}

/// State of a node in its cluster.
#[derive(Debug)]
pub(super) struct State {
    pub(super) mesh: Mesh<Common, Forwarded>,
    pub(super) outflow: Outflow,
    pub(super) next_link: u64,
    /// Number of attempts to connect that have not ended, by target.
    pub(super) dialling: BTreeMap<Target, usize>,
    /// Publishes that wait for the answer to a message.
    publishes: BTreeMap<(NodeId, u64), Arc<Confirmation>>,
    /// Publishes that wait for unsteady nodes: since the last tick, and for longer.
    impatient: [Vec<(NodeId, u64)>; 2],
    /// Subscribers and publishers that wait until all nodes know a row.
    rows: BTreeMap<u64, Vec<Arc<Confirmation>>>,
    /// Changes of retained messages that the face is carrying out, by number.
    changing: BTreeSet<u64>,
    next_change: u64,
    /// Confirmations that wait for changes up to this number, so that a new subscriber gets all retained messages.
    after_changes: VecDeque<(u64, Vec<Arc<Confirmation>>)>,
    /// Nodes that have connected and whose names are not known yet.
    newcomers: BTreeSet<NodeId>,
    /// Names of the nodes that have connected, and whether they are lost.
    names: BTreeMap<NodeId, (String, bool)>,
    /// Number of dropped messages that the host has not counted yet.
    dropped: u64,
    /// Nodes whose wall clocks the log has called wrong.
    skews: BTreeMap<NodeId, Skew>,
    /// Nodes whose links are logged as slow.
    slow: BTreeSet<NodeId>,
    /// Nodes of which a copy is running, each with the address of the copy, and the time at which it was noticed last.
    copies: BTreeMap<NodeId, (String, u64)>,
    /// Errors of connections that are in the log.
    pub(super) told: BTreeSet<String>,
    started_ms: u64,
    /// True if the node finds its own addresses.
    learns_addresses: bool,
}

impl State {
    pub(super) fn new(unix_ms: u64, origin: Origin, member: Member, seeds: usize) -> Self {
        let learns_addresses = member.addresses.is_empty();
        Self {
            mesh: Mesh::new(unix_ms, origin, Common::Member(Box::new(member)), seeds),
            outflow: Outflow::default(),
            next_link: 0,
            dialling: BTreeMap::new(),
            publishes: BTreeMap::new(),
            impatient: Default::default(),
            rows: BTreeMap::new(),
            changing: BTreeSet::new(),
            next_change: 0,
            after_changes: VecDeque::new(),
            newcomers: BTreeSet::new(),
            names: BTreeMap::new(),
            dropped: 0,
            skews: BTreeMap::new(),
            slow: BTreeSet::new(),
            copies: BTreeMap::new(),
            told: BTreeSet::new(),
            started_ms: unix_ms,
            learns_addresses,
        }
    }

    /// Sends a message to the nodes with subscribers.
    pub(super) fn publish(&mut self, forwarded: &Forwarded, reach: &Reach, party: PartyId) -> Receivers {
        let message = &forwarded.message;
        let needs_answer = forwarded.qos > 0;
        let weight = Weight { bytes: message.len(), party };
        match self.mesh.publish(message.topic(), reach, needs_answer, weight, forwarded) {
            sent if sent.is_empty() => Receivers::None,
            sent if needs_answer => self.await_answers(sent),
            _ => Receivers::Some,
        }
    }

    /// Sends a message to one node.
    ///
    /// After a silence, the peer may count this node as steady first, and ask questions. Messages for a peer that was
    /// heard recently are therefore kept and sent. Their confirmation is unanswered at once.
    pub(super) fn send_to(&mut self, now_ms: u64, node: NodeId, parcel: Parcel<Forwarded>) -> Arc<Confirmation> {
        let unanswered = || {
            let confirmation = Confirmation::of(1);
            confirmation.give_up();
            confirmation
        };
        if self.mesh.is_wavering(now_ms, node) {
            self.mesh.send_or_keep(node, parcel);
            return unanswered();
        }
        self.try_send_to(node, parcel).unwrap_or_else(unanswered)
    }

    pub(super) fn try_send_to(&mut self, node: NodeId, parcel: Parcel<Forwarded>) -> Option<Arc<Confirmation>> {
        let is_publish = parcel.audience.addressees.is_some();
        let number = self.mesh.send_to(node, parcel)?;
        let confirmation = Confirmation::of(1);
        self.publishes.insert((node, number), Arc::clone(&confirmation));
        if is_publish {
            self.limit_wait(node, number);
        }
        Some(confirmation)
    }

    fn limit_wait(&mut self, to: NodeId, number: u64) {
        if self.mesh.unsteady().any(|node| node == to) && !self.mesh.is_for_group(to, number) {
            self.impatient[0].push((to, number));
        }
    }

    /// Ends the waits for unsteady nodes that have lasted a whole tick.
    pub(super) fn end_long_waits(&mut self) -> Vec<Waker> {
        self.impatient.swap(0, 1);
        self.impatient[0].drain(..).filter_map(|sent| self.publishes.remove(&sent)?.give_up()).collect()
    }

    fn await_answers(&mut self, sent: Vec<Sent>) -> Receivers {
        // Nobody waits for a node that is away. What does not fit into its messages is dropped.
        self.dropped += sent.iter().filter(|sent| !sent.is_awaited && sent.number.is_none()).count() as u64;
        let awaited: Vec<Sent> = sent.into_iter().filter(|sent| sent.is_awaited).collect();
        if awaited.is_empty() {
            return Receivers::Some;
        }
        let confirmation = Confirmation::of(awaited.len());
        awaited.into_iter().for_each(|sent| self.await_answer(sent, &confirmation));
        Receivers::Awaited(confirmation)
    }

    /// Passes the answer to a message on to a confirmation that expects it.
    fn await_answer(&mut self, Sent { to, number, .. }: Sent, confirmation: &Arc<Confirmation>) {
        let Some(number) = number else { return drop(confirmation.answer(Err(Refused::ByNode(QUOTA_EXCEEDED)))) };
        self.limit_wait(to, number);
        self.publishes.insert((to, number), Arc::clone(confirmation));
    }

    /// Returns a confirmation that is complete once all steady nodes know a row of this node; `None` if they know the
    /// row already.
    pub(super) fn await_row(&mut self, number: u64) -> Option<Arc<Confirmation>> {
        if self.mesh.is_known(number) {
            return None;
        }
        let confirmation = Confirmation::of(1);
        self.rows.entry(number).or_default().push(Arc::clone(&confirmation));
        Some(confirmation)
    }

    /// Carries out the outputs of the state machines. Returns the rest, for which the lock has to be released. `share`
    /// belongs to the user whose publishes have caused the outputs.
    pub(super) fn carry_out(&mut self, now_ms: u64, share: Option<&LinkShare>, wakers: &mut Vec<Waker>) -> Todo {
        let mut todo = Todo::default();
        for output in self.mesh.take_outputs() {
            match output {
                Output::Send(connection, frame) => {
                    let sending = Sending { now_ms, mesh: &self.mesh, share };
                    let is_sent = self.outflow.send(sending, connection, frame, wakers);
                    self.dropped += u64::from(!is_sent);
                }
                Output::Close(connection) => {
                    let closed = self.outflow.links.remove(&connection);
                    wakers.extend(closed.and_then(|link| link.waker));
                }
                Output::Resume(connection) => {
                    if let Some(link) = self.outflow.links.get_mut(&connection) {
                        link.must_resume = true;
                        wakers.extend(link.waker.take());
                    }
                }
                Output::Dial(node) => todo.dials.push(Target::Node(node)),
                Output::DialSeed(seed) => todo.dials.push(Target::Seed(seed)),
                Output::Event(event) => self.on_event(event, &mut todo, wakers),
            }
        }
        self.outflow.update(&self.mesh, wakers);
        todo.dropped = std::mem::take(&mut self.dropped);
        if !todo.retained.is_empty() || !todo.sessions.is_empty() {
            self.next_change += 1;
            self.changing.insert(self.next_change);
            todo.number = Some(self.next_change);
        }
        self.answer_rows(wakers);
        // The name of a new node arrives with its first rows.
        let has_member = |node: &NodeId| self.mesh.member(*node).is_some();
        let named: Vec<NodeId> = self.newcomers.extract_if(.., has_member).collect();
        for node in named {
            let name = self.name_of(node);
            let before = self.names.insert(node, (name.clone(), false));
            if before.is_none_or(|(_, is_lost)| is_lost) {
                todo.presences.push((name, Presence::Steady));
            }
        }
        todo
    }

    fn on_event(&mut self, event: Event<Common, Forwarded>, todo: &mut Todo, wakers: &mut Vec<Waker>) {
        match event {
            Event::Changed { key, .. } => {
                let rest = |kind: u8| std::str::from_utf8(key.strip_prefix(&[kind])?).ok().map(Box::from);
                todo.retained.extend(rest(RETAINED));
                todo.sessions.extend(rest(SESSION));
                todo.common.extend(read_common_key(&key).map(|(table, key)| (table.to_owned(), key.to_owned())));
            }
            Event::Known(_) => {} // see `answer_rows`
            Event::Arrived { from, number, audience, content } => {
                let reply_to = number.map(|number| ReplyTo { from, number });
                todo.arrived.push(Arrived { from: from.node, forwarded: content, audience, reply_to });
            }
            Event::Redirected { from, number, sent } => {
                if let Some(waiting) = self.publishes.get(&(from, number)).filter(|_| sent.is_awaited).cloned() {
                    waiting.expect_another();
                    self.await_answer(sent, &waiting);
                }
            }
            Event::Answered { by, number, answer } => {
                let waiting = self.publishes.remove(&(by, number));
                wakers.extend(waiting.and_then(|confirmation| confirmation.answer(answer.map_err(Refused::ByNode))));
            }
            Event::Presence(node, presence) => match presence {
                Presence::Steady => drop(self.newcomers.insert(node)),
                _ => {
                    if let Some((_, is_lost)) = self.names.get_mut(&node) {
                        *is_lost |= presence == Presence::Lost;
                    }
                    self.answer_publishes_to(node, wakers);
                    todo.presences.push((self.name_of(node), presence));
                }
            },
            Event::Left(node) => {
                self.answer_publishes_to(node, wakers);
                self.newcomers.remove(&node);
                todo.left.push(self.names.remove(&node).map_or_else(|| format!("node {node}"), |(name, _)| name));
            }
            Event::Dropped(messages) => self.dropped += messages,
            Event::Copied(node, connection) => self.on_copy(node, connection),
        }
    }

    fn on_copy(&mut self, node: NodeId, connection: ConnectionId) {
        let address = self.outflow.links.get(&connection).map_or("", |link| &link.address);
        // The port of a connection that the copy has opened says nothing.
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).to_owned();
        if !self.copies.contains_key(&node) {
            let name = self.name_of(node);
            tracing::error!(
                "Two machines run as {name}, the second one at {host}. Stop the one whose data directory is a copy, \
                 and restart the other one if it stays alone"
            );
        }
        self.copies.insert(node, (host, self.mesh.next_deadline_ms()));
    }

    /// Answers the publishes that wait for a node. Nobody waits for a node that does not answer.
    fn answer_publishes_to(&mut self, node: NodeId, wakers: &mut Vec<Waker>) {
        let waiting = self.publishes.extract_if((node, 0)..=(node, u64::MAX), |_, _| true);
        wakers.extend(waiting.filter_map(|(_, confirmation)| confirmation.give_up()));
    }

    /// Completes the confirmations of rows that all steady nodes know. A confirmation first waits until the face has
    /// carried out all earlier changes of retained messages.
    fn answer_rows(&mut self, wakers: &mut Vec<Waker>) {
        while let Some(first) = self.rows.first_entry().filter(|first| self.mesh.is_known(*first.key())) {
            self.after_changes.push_back((self.next_change, first.remove()));
        }
        let oldest = self.changing.first().copied().unwrap_or(u64::MAX);
        while let Some((_, confirmations)) = self.after_changes.pop_front_if(|(last, _)| *last < oldest) {
            wakers.extend(confirmations.into_iter().filter_map(|confirmation| confirmation.answer(Ok(()))));
        }
    }

    /// Records that the face has carried out changes of retained messages.
    pub(super) fn changed(&mut self, number: u64) {
        self.changing.remove(&number);
    }

    /// Returns true while the face carries out changes of retained messages.
    pub(super) fn is_changing(&self) -> bool {
        !self.changing.is_empty()
    }

    /// Writes the retained message of a topic; an empty payload deletes it. Returns what the publisher has to wait for.
    pub(super) fn retain(&mut self, now_ms: u64, forwarded: &Forwarded, stamp: Stamp) -> Option<Arc<Confirmation>> {
        let message = &forwarded.message;
        let value = (!message.payload().is_empty()).then(|| Common::Retained(forwarded.clone()));
        let number = self.mesh.write_at(now_ms, &retained_key(message.topic()), value, stamp)?;
        self.await_row(number)
    }

    /// Returns true if no message and no frame waits for a node that answers.
    pub(super) fn is_idle(&self, now_ms: u64) -> bool {
        let is_answered = |info: &PeerInfo| info.presence != Presence::Steady || info.waiting_bytes == 0;
        self.outflow.links.values().all(Link::is_idle) && self.mesh.infos(now_ms).iter().all(is_answered)
    }

    /// Forgets lost nodes whose name and address this node has now: the same machine has started with an empty disk.
    pub(super) fn forget_predecessors(&mut self, now_ms: u64) -> Vec<NodeId> {
        if now_ms < self.started_ms + 2 * LOST_MS {
            return Vec::new(); // other nodes may not have answered yet
        }
        let own = self.mesh.node();
        let Some(Common::Member(member)) = self.mesh.member(own) else { return Vec::new() };
        let Member { name, addresses, .. } = &**member;
        let is_predecessor = |node: &NodeId| match self.mesh.member(*node) {
            Some(Common::Member(other)) => {
                other.name == *name && other.addresses.iter().any(|address| addresses.contains(address))
            }
            _ => false,
        };
        let lost = self.mesh.peers().filter(|(_, presence)| *presence == Presence::Lost).map(|(node, _)| node);
        let predecessors: Vec<NodeId> = lost.filter(is_predecessor).collect();
        for &node in &predecessors {
            let lost = self.name_of(node);
            tracing::info!("Removed the lost {lost} from the cluster: this node has the same name and address");
            self.mesh.forget(now_ms, node);
        }
        predecessors
    }

    /// Gives the state machine the local wall clock, and the node's clock the time on which the cluster agrees.
    pub(super) fn compare_clocks(&mut self, now_ms: u64, clock: &Clock) {
        let now = clock.stamp();
        self.mesh.handle_wall_clock(now_ms, now.wall_ms);
        clock.set_wall_time(Some(self.mesh.wall_time(now_ms, now.steady_ms)));
    }

    /// Logs the nodes whose links have become slow or fast, and those whose wall clocks have begun or ceased to
    /// disagree with the local one.
    pub(super) fn tell_troubles(&mut self, now_ms: u64) {
        self.copies.retain(|_, (_, noticed_ms)| now_ms < *noticed_ms + COPY_SHOWN_MS);
        for PeerInfo { node, presence, skew, is_slow, .. } in self.mesh.infos(now_ms) {
            if is_slow && self.slow.insert(node) {
                let name = self.name_of(node);
                tracing::warn!(
                    "Messages to or from {name} wait for seconds: check the link's bandwidth and MTU, and that node"
                );
            } else if !is_slow && self.slow.remove(&node) && presence == Presence::Steady {
                tracing::info!("Messages to and from {} pass in time again", self.name_of(node));
            }
            // The warning waits for the name of a new node, which comes after its time.
            let is_named = self.mesh.member(node).is_some();
            if presence != Presence::Steady || !is_named || skew == self.skews.get(&node).copied() {
                continue;
            }
            let name = self.name_of(node);
            if let Some(skew) = skew {
                self.skews.insert(node, skew);
                let side = skew.name();
                tracing::warn!("The clock of {name} is more than a minute {side}: set the time on both machines");
            } else {
                self.skews.remove(&node);
                tracing::info!("The clock of {name} agrees with this one again");
            }
        }
    }

    /// Adds an address of this node, unless the addresses are configured.
    pub(super) fn learn_address(&mut self, now_ms: u64, address: &Option<String>) {
        let Some(address) = address.as_ref().filter(|_| self.learns_addresses) else { return };
        let Some(Common::Member(member)) = self.mesh.member(self.mesh.node()) else { return };
        if !member.addresses.contains(address) && member.addresses.len() < ADDRESSES_MAX {
            let mut member = member.clone();
            member.addresses.push(address.clone());
            self.mesh.set_member(now_ms, Common::Member(member));
        }
    }

    /// Returns all nodes of the cluster, this one first.
    pub(super) fn peers(&self, now_ms: u64) -> Vec<Peer> {
        let peer = |id, term, link| {
            let member = match self.mesh.member(id) {
                Some(Common::Member(member)) => Member::clone(member),
                _ => Member::default(),
            };
            Peer { id, term, member, link, copy_at: self.copies.get(&id).map(|(host, _)| host.clone()) }
        };
        let own = self.mesh.feed().origin();
        let others = self.mesh.infos(now_ms).into_iter().map(|link| peer(link.node, link.term, Some(link)));
        std::iter::once(peer(own.node, own.term, None)).chain(others).collect()
    }

    /// Returns the name of a node for people.
    pub(super) fn name_of(&self, node: NodeId) -> String {
        match self.mesh.member(node) {
            Some(Common::Member(member)) if !member.name.is_empty() => format!("node {} ({node})", member.name),
            _ => format!("node {node}"),
        }
    }
}
