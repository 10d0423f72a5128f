//! Cluster of nodes: each message reaches the subscribers at all nodes.
//!
//! `primer-mesh` decides what is sent to whom. This module carries it out: `link` moves the bytes of one connection,
//! `driver` opens connections and keeps the time, `state` is shared by both and by the publishers. The connections come
//! from a [`Transport`].

mod channels;
mod confirmation;
mod driver;
pub(crate) mod host;
mod link;
mod outflow;
pub(crate) mod saved_rows;
mod sessions;
mod state;
mod table;
mod transport;
mod view;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::Waker,
    time::Duration,
};

use parking_lot::Mutex;
use primer_mesh::{endpoint::content::Common, id::Origin};
use tokio::sync::Notify;

use self::{
    host::{Departure, Host},
    state::{State, Todo},
    view::SharedView,
};
use crate::{clock::Clock, watched::Watched};

pub use primer_mesh::{
    endpoint::{
        CopySync, Peer, Redundancy,
        content::{FEATURE_LEVEL, Forwarded, Member},
    },
    forwards::Reply,
    id::Stamp,
    last_values,
    limits::{HEAL_PATIENCE_MS, LOST_MS, QUIET_MS, SILENT_MS, TURN_MS},
    log::LogMember,
    membership::Membership,
    mesh::{PeerInfo, Presence},
    replica::{self, intake::Short},
    routes::{Audience, Interest, Reach},
    wall_clock::Skew,
};

pub(crate) use self::channels::Encoded;
#[cfg(feature = "cluster")]
pub(crate) use self::driver::ACCEPT_PAUSE;
pub use self::{
    channels::{Answer, Channels, Request, Responder},
    confirmation::Confirmation,
    outflow::LinkShare,
    state::{Arrived, Receivers, ReplyTo},
    transport::{ByteStream, NodeId, Opening, PeerStream, Transport},
};

/// Table with the part of a node in its cluster that outlives the process. The entry `term` has the number of the last
/// start (u64, little-endian). The transport adds the node's private key, and a broker its invitation.
pub const OWN_TABLE: &str = "$cluster";

/// Settings of a node in a cluster.
#[derive(Debug, Clone, Default)]
pub struct ClusterOptions {
    /// Name of the node, for people.
    pub name: String,
    /// Site of the node.
    pub zone: String,
    /// Addresses at which other nodes reach this one. If empty, the node uses the addresses of its own connections.
    pub addresses: Vec<String>,
    /// Addresses of nodes of the cluster. One that works is enough, and an address of this node does no harm.
    pub seeds: Vec<String>,
    /// True for the node that has created the cluster. Its values from before the cluster replace those of the nodes
    /// that join.
    pub is_first: bool,
    /// Copies that an acknowledgement stands for, unless a queue has its own settings.
    pub redundancy: Redundancy,
    /// True for a node that only votes about logs, and stores no messages.
    pub is_witness: bool,
    /// True if five nodes vote about logs instead of three.
    pub has_five_voters: bool,
    /// Level that the node announces and acts on in place of [`FEATURE_LEVEL`]. For tests of mixed versions.
    pub feature_level: Option<u32>,
}

/// A node's place in its cluster. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Cluster(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    name: Box<str>,
    transport: Arc<dyn Transport>,
    seeds: Vec<String>,
    is_first: bool,
    voters: usize,
    clock: Clock,
    /// Cluster time at the start of the clock, as far as the node knew it when it joined. The state machines get this
    /// plus the clock's time.
    base_ms: u64,
    /// Start of the node in the cluster, by the clock.
    started_ms: u64,
    state: Mutex<State>,
    view: SharedView,
    /// True if any other node has subscribers. Read without the lock.
    has_routes: AtomicBool,
    /// Copy of [`Outflow::added_bytes`](outflow::Outflow::added_bytes). Read without the lock.
    busy_bytes: AtomicU64,
    is_ready: AtomicBool,
    became_ready: Notify,
    /// True once the node has stopped or has left the cluster.
    has_ended: AtomicBool,
    ended: Notify,
    is_removed: Watched<bool>,
    host: Box<dyn Host>,
}

/// Change of retained messages that the host carries out. Subscribers wait for its end, which a panic must not prevent.
struct Change<'s> {
    shared: &'s Arc<Shared>,
    number: u64,
}

impl Drop for Change<'_> {
    fn drop(&mut self) {
        self.shared.act_now(|state, _| state.changed(self.number));
    }
}

impl Cluster {
    /// Creates the state of a node. No earlier start has had the term.
    pub(crate) fn new(
        clock: Clock,
        term: u64,
        options: ClusterOptions,
        transport: Arc<dyn Transport>,
        host: Box<dyn Host>,
    ) -> Self {
        Self(Arc::new(Shared::new(clock, term, options, transport, host)))
    }

    /// Adds the members that the store knows, and reads the wall clock, before anything asks for either.
    pub(crate) fn begin(&self) {
        driver::look_around(&self.0);
    }

    /// Adds a member from the store.
    pub(crate) fn remember(&self, node: NodeId, member: Member) {
        self.0.act_now(|state, now_ms| state.mesh.remember(now_ms, node, Common::Member(Box::new(member))));
    }

    /// Removes a member from the store that has left while this node was off.
    pub(crate) fn drop_remembered(&self, node: NodeId) {
        self.0.act_now(|state, _| state.mesh.drop_remembered(node));
    }

    /// Connects to the other nodes as soon as `is_numbered` ends, which waits until the store has the term.
    pub(crate) fn run(&self, is_numbered: impl Future<Output = ()> + Send + 'static) {
        self.0.state.lock().mesh.end_restoring(self.0.now_ms());
        driver::run(&self.0, is_numbered);
    }

    /// Ends all tasks and connections.
    pub(crate) fn stop(&self) {
        self.0.has_ended.store(true, Ordering::Release);
        self.0.view.update(Membership::end);
        self.0.ended.notify_waiters();
        let held_up = self.0.state.lock().outflow.release();
        held_up.into_iter().for_each(Waker::wake);
        self.0.became_ready.notify_waiters();
    }

    /// Returns true once the node has left the cluster, or has stopped.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.0.has_ended.load(Ordering::Acquire)
    }

    /// Returns true if another node may have subscribers, so that [`publish`](Self::publish) has something to do.
    #[must_use]
    pub fn has_routes(&self) -> bool {
        self.0.has_routes.load(Ordering::Acquire)
    }

    /// Sends messages to the nodes with subscribers for their topics. The caller wakes `wakers` when it has no more
    /// messages, so that several leave together. `share` belongs to the user who has published, if a user has.
    pub fn publish(
        &self,
        messages: &[Forwarded],
        reach: &Reach,
        share: Option<&LinkShare>,
        wakers: &mut Vec<Waker>,
    ) -> Vec<Receivers> {
        let party = share.map(LinkShare::party).unwrap_or_default();
        self.0.act_for(share, wakers, |state, _| messages.iter().map(|one| state.publish(one, reach, party)).collect())
    }

    /// Returns true if other nodes have members of a share group, given as `$share/GROUP/FILTER`, who may read the
    /// topic.
    #[must_use]
    pub fn has_members(&self, group: &str, topic: &str) -> bool {
        self.0.state.lock().mesh.has_members(group, topic)
    }

    /// Returns true if other nodes have subscribers for a topic, beside replicated sessions.
    #[must_use]
    pub fn has_subscribers(&self, topic: &str) -> bool {
        self.has_routes() && self.0.state.lock().mesh.has_subscribers(topic)
    }

    /// Adds a subscriber of this node for each of the filters to the routes of the cluster. Shared subscriptions are
    /// given as `$share/GROUP/FILTER`. Returns the confirmation that the SUBACK waits for; `None` if there is no wait.
    pub(crate) fn subscribe<'f>(&self, filters: impl Iterator<Item = &'f str>) -> Option<Arc<Confirmation>> {
        self.0.act_now(|state, now_ms| {
            let last = filters.map(|filter| state.mesh.subscribe(now_ms, filter)).last();
            // A client that subscribes again may do so before all nodes know its first subscription.
            state.await_row(last.unwrap_or_else(|| state.mesh.written()))
        })
    }

    /// Returns a confirmation that all nodes know the routes of this one; `None` if they do already.
    #[must_use]
    pub fn routes_known(&self) -> Option<Arc<Confirmation>> {
        self.subscribe(std::iter::empty())
    }

    /// Tells the other nodes that a subscriber is gone.
    pub(crate) fn unsubscribe<'f>(&self, filters: impl Iterator<Item = &'f str>) {
        self.0.act_now(|state, now_ms| filters.for_each(|filter| state.mesh.unsubscribe(now_ms, filter)));
    }

    /// Returns the name of a node for people.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> String {
        self.0.state.lock().name_of(node)
    }

    /// Answers messages of other nodes: accepted, or refused with a reason code of MQTT 5.0.
    pub fn answer(&self, answers: &[(ReplyTo, impl Clone + Into<Reply>)]) {
        if answers.is_empty() {
            return;
        }
        self.0.act_now(|state, _| {
            for same in answers.chunk_by(|(a, _), (b, _)| a.from == b.from) {
                if let Some((to, _)) = same.first() {
                    state.mesh.answer(to.from, same.iter().map(|(to, answer)| (to.number, answer.clone().into())));
                }
            }
        });
    }

    /// Waits until the node knows the subscribers at the other nodes, 3 seconds at most. A client that publishes
    /// earlier may not reach all of them.
    pub async fn ready(&self) {
        let is_ready = || self.is_ready() || self.has_ended();
        while !is_ready() {
            let ready = self.0.became_ready.notified();
            if !is_ready() {
                ready.await;
            }
        }
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.0.is_ready.load(Ordering::Acquire)
    }

    /// Returns true if the view can be trusted. After a start or a pause, another node may be the home of a queue.
    pub(crate) fn is_awake(&self, now_ms: u64) -> bool {
        self.is_ready() && !self.membership().is_waking(now_ms)
    }

    pub(crate) fn is_first(&self) -> bool {
        self.0.is_first
    }

    pub(crate) fn voters(&self) -> usize {
        self.0.voters
    }

    /// Returns the name of this node.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Returns the identifier of this node.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.0.transport.node()
    }

    /// Deletes all that the cluster knows about a node. All nodes close its connections, and refuse it from then on.
    pub fn forget(&self, node: NodeId) {
        self.0.act_now(|state, now_ms| state.mesh.forget(now_ms, node));
        self.0.host.set_departure(node, Some(Departure::Removed));
    }

    /// Lets a [forgotten](Self::forget) node in again. Returns false if the node was not forgotten.
    #[must_use]
    pub fn readmit(&self, node: NodeId) -> bool {
        let was_removed = self.0.host.departure(node) == Some(Departure::Removed);
        if was_removed {
            self.0.host.set_departure(node, None);
        }
        was_removed
    }

    /// Waits until another node says that an operator has removed this node. The program should then stop the node.
    pub async fn removed(&self) {
        self.0.is_removed.wait_for(|is_removed| *is_removed).await;
    }

    /// Leaves the cluster: the other nodes forget this one, and the node is alone until its next start.
    pub async fn leave(&self) {
        const LAST_FRAMES: Duration = Duration::from_millis(500);
        self.0.act_now(|state, now_ms| state.mesh.leave(now_ms));
        tokio::time::sleep(LAST_FRAMES).await;
        self.stop();
        self.0.act_now(|state, _| state.mesh.end());
        self.0.host.forget_cluster();
        self.0.clock.set_wall_time(None);
    }

    /// Waits until the connected nodes have all messages of this one, half a second at most. For a node that is about
    /// to stop.
    pub async fn finish(&self) {
        const PATIENCE: Duration = Duration::from_millis(500);
        const PAUSE: Duration = Duration::from_millis(5);
        let is_idle = || self.0.act_now(|state, now_ms| state.is_idle(now_ms));
        let all_is_sent = async {
            while !is_idle() {
                tokio::time::sleep(PAUSE).await;
            }
        };
        // Frames that are not sent in time are lost, as on a broken link.
        let _ = tokio::time::timeout(PATIENCE, all_is_sent).await;
    }

    /// Returns all nodes of the cluster, this one first.
    #[must_use]
    pub fn peers(&self) -> Vec<Peer> {
        self.0.state.lock().peers(self.0.now_ms())
    }

    /// Returns the nodes of the cluster without the programs, which have no sessions and no bridges.
    #[must_use]
    pub fn brokers(&self) -> Vec<Peer> {
        self.peers().into_iter().filter(|peer| !peer.member.is_program).collect()
    }

    /// Returns the present view of the cluster.
    #[must_use]
    pub fn membership(&self) -> Arc<Membership> {
        self.0.view.get()
    }

    /// Returns [`Membership::number`], at less cost.
    #[must_use]
    pub fn view_number(&self) -> u64 {
        self.0.view.number()
    }
}

impl Shared {
    fn new(
        clock: Clock,
        term: u64,
        options: ClusterOptions,
        transport: Arc<dyn Transport>,
        host: Box<dyn Host>,
    ) -> Self {
        let base_ms = clock.cluster_ms().saturating_sub(clock.now_ms());
        let ClusterOptions { name, zone, addresses, seeds, is_first, is_witness, has_five_voters, .. } = options;
        let view = SharedView::new(Membership::new(transport.node(), options.redundancy.copies));
        let own_name = Box::from(name.as_str());
        let member = Member {
            name,
            zone,
            addresses,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            level: options.feature_level.unwrap_or(FEATURE_LEVEL),
            is_draining: is_witness,
            is_witness,
            ..Member::default()
        };
        let origin = Origin { node: transport.node(), term };
        let state = State::new(base_ms + clock.now_ms(), origin, member, seeds.len());
        Self {
            name: own_name,
            transport,
            seeds,
            is_first,
            voters: if has_five_voters { 5 } else { 3 },
            started_ms: clock.now_ms(),
            clock,
            base_ms,
            state: Mutex::new(state),
            view,
            has_routes: AtomicBool::new(false),
            busy_bytes: AtomicU64::new(0),
            is_ready: AtomicBool::new(false),
            became_ready: Notify::new(),
            has_ended: AtomicBool::new(false),
            ended: Notify::new(),
            is_removed: Watched::default(),
            host,
        }
    }

    /// Returns the time for the state machines.
    fn now_ms(&self) -> u64 {
        self.base_ms + self.clock.now_ms()
    }

    /// Passes an input to the state machines, and carries out everything that follows.
    fn act<R>(self: &Arc<Self>, wakers: &mut Vec<Waker>, input: impl FnOnce(&mut State, u64) -> R) -> R {
        self.act_for(None, wakers, input)
    }

    /// Like [`act`](Self::act), for the user with this share of the links.
    fn act_for<R>(
        self: &Arc<Self>,
        share: Option<&LinkShare>,
        wakers: &mut Vec<Waker>,
        input: impl FnOnce(&mut State, u64) -> R,
    ) -> R {
        let mut state = self.state.lock();
        let now_ms = self.clock.now_ms();
        let mesh_ms = self.base_ms + now_ms;
        let result = input(&mut state, mesh_ms);
        self.clock.advance_cluster_time(state.mesh.time_ms(self.base_ms));
        let mut todo = state.carry_out(now_ms, share, wakers);
        self.busy_bytes.store(state.outflow.added_bytes, Ordering::Relaxed);
        let has_unsaved = state.mesh.feed().has_unsaved();
        // Under the lock, so that a waiter whom a change has woken finds the new view.
        if state.mesh.take_member_change() {
            todo.has_new_view = self.observe(&state);
            state.compare_clocks(mesh_ms, &self.clock); // before a log dates a record with the new node in its chain
        }
        // Under the lock, because the outputs may promise another node that publishers here reach its subscribers.
        self.has_routes.store(state.mesh.has_routes(), Ordering::Release);
        let is_ready = !self.is_ready.load(Ordering::Relaxed) && state.mesh.is_ready(mesh_ms) && !state.is_changing();
        drop(state);
        if is_ready {
            self.is_ready.store(true, Ordering::Release);
            self.became_ready.notify_waiters();
        }
        // Before the owner of a row stores its own part, so that a crash in between loses no deletion.
        if has_unsaved {
            self.host.save_rows(&Cluster(Arc::clone(self)));
        }
        self.carry_out(todo);
        result
    }

    /// Passes the present members to the view. Returns true if the view has changed.
    fn observe(&self, state: &State) -> bool {
        let mesh_ms = self.now_ms();
        let cluster_ms = state.mesh.feed().stamp(mesh_ms).unix_ms;
        let observation = view::observation(cluster_ms, state.peers(mesh_ms), state.mesh.has_backlog());
        self.view.update(|membership| membership.handle_members(self.clock.now_ms(), &observation))
    }

    fn act_now<R>(self: &Arc<Self>, input: impl FnOnce(&mut State, u64) -> R) -> R {
        let mut wakers = Vec::new();
        let result = self.act(&mut wakers, input);
        wakers.into_iter().for_each(Waker::wake);
        result
    }

    /// Carries out what must not happen under the lock.
    fn carry_out(self: &Arc<Self>, todo: Todo) {
        let Todo { dials, arrived, presences, left, retained, sessions, has_new_view, common, number, dropped } = todo;
        dials.into_iter().for_each(|target| driver::dial(self, target));
        for (name, presence) in presences {
            match presence {
                Presence::Steady => tracing::info!("Connected to {name}"),
                Presence::Quiet => tracing::debug!("No answer from {name}"),
                Presence::Lost => tracing::warn!("Lost {name}: other nodes take over its sessions"),
            }
        }
        left.iter().for_each(|name| tracing::info!("Removed {name} from the cluster"));
        if dropped > 0 {
            self.host.count_dropped(dropped);
        }
        if has_new_view {
            self.host.change_nodes();
        }
        if arrived.is_empty() && number.is_none() && common.is_empty() {
            return;
        }
        let host = &self.host;
        let cluster = Cluster(Arc::clone(self));
        common.iter().for_each(|(table, key)| host.change(&cluster, table, key));
        if let Some(number) = number {
            // Dropping the change records its end.
            let _change = Change { shared: self, number };
            host.change_sessions(&sessions);
            host.retain(&retained);
        }
        if !arrived.is_empty() {
            host.deliver(&cluster, &arrived);
        }
    }
}
