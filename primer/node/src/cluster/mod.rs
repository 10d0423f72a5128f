//! A cluster of nodes, in which every message reaches the subscribers on all nodes.
//!
//! `primer-mesh` decides what is sent to whom, and this module does the I/O: `link` moves one connection's bytes, and
//! `driver` opens connections and drives the timers. Both share a single [`Endpoint`] with the publishers. Connections
//! come from a [`Transport`].
//!
//! Retained messages, sessions, shared tables (queues, rules, keys, bans, bridges) and keyed tables (devices) are all
//! rows in one replicated table. `primer_mesh::table` merges the rows and purges old deletions, and `saved_rows`
//! persists them across restarts. A row's owner only applies it, and does not store deletions. An owner that keeps the
//! value in the store anyway stores the stamp alongside it, and rewrites the row at every start.

pub(crate) mod calls;
mod channels;
mod confirmation;
mod driver;
pub(crate) mod host;
mod link;
mod members;
mod routes;
pub(crate) mod row_sync;
mod rows;
pub(crate) mod saved_rows;
mod shares;
mod transport;
mod view;

use std::{
    fmt::Debug,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::Waker,
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard, RwLock};
use primer_core::message::Message;
use primer_mesh::{
    channel::{CallReply, CallRequest, PeerRequest, internal_parcel},
    id::Origin,
    link::{
        endpoint::{self, DriverWork, Endpoint, PublishingUser, Signal},
        forwards::{ForwardParcel, Reply},
    },
    log::wire::Bytes,
    membership::Membership,
    routes::Audience,
};
use tokio::sync::{Notify, oneshot};

#[cfg(feature = "cluster")]
pub(crate) use self::driver::{ACCEPT_PAUSE, hint_of};
pub use self::{
    calls::{Call, NoReply, Replies},
    channels::{Channels, Responder},
    confirmation::Confirmation,
    members::MemberRoster,
    routes::ClusterRoutes,
    rows::{ClusterRetained, ClusterRows, ClusterSessions},
    shares::{ClusterShares, LinkShare},
    transport::{ByteStream, ConnectFuture, NodeId, PeerStream, Transport},
};
use self::{
    calls::{PendingCall, steady_term},
    host::{MessageHost, NodeDeparture},
    view::SharedView,
};
use crate::{clock::Clock, system::random, watched::WatchedValue};
pub(crate) use primer_mesh::{
    channel::EncodedRequest,
    id::Stamp,
    limits::MESH_TICK_MS,
    link::endpoint::{
        InboundMessage, Peer, ReplyTo,
        content::{ForwardedMessage, MemberRecord},
    },
    routes::DeliveryScope,
};
pub use primer_mesh::{
    copies::redundancy::UnderReplicated,
    link::endpoint::{CopySync, Redundancy},
};

/// The nodes that receive a message.
pub type Receivers = endpoint::Receivers<Arc<Confirmation>>;

type NodeEndpoint = Endpoint<Arc<Confirmation>>;

/// The table that holds a node's persistent cluster state. The `term` entry holds the last start number (u64,
/// little-endian). The transport adds the node's private key and the secrets received for invitations, and a broker
/// adds its join string.
pub const OWN_TABLE: &str = "$cluster";

/// A key in that table, present once the node has reached all of its seeds and all members. Until then, they could have
/// any history.
pub(crate) const HAS_MET_ALL: &str = "has_met_all";

/// Cluster options for a node.
#[derive(Debug, Clone, Default)]
pub struct ClusterOptions {
    /// A human-readable name for the node.
    pub name: String,
    /// The zone, or site, where the node runs.
    pub zone: String,
    /// Addresses to advertise to other nodes. If empty, the local addresses of the node's connections are used.
    pub addresses: Vec<String>,
    /// Addresses of cluster members to contact. One reachable address is enough, and the list may include this node.
    /// `Builder::join` replaces these with the addresses in the join string.
    pub seeds: Vec<String>,
    /// Whether this node created the cluster. If so, values that it stored before clustering take precedence over those
    /// of joining nodes.
    pub is_first: bool,
    /// The replication required before a message is acknowledged. Queues can override this.
    pub redundancy: Redundancy,
    /// Whether this node is a witness, which votes on logs but stores no messages.
    pub is_witness: bool,
    /// Whether logs use five voters instead of three.
    pub has_five_voters: bool,
    /// Whether links between zones are metered or slow. If so, an idle node probes nodes in other zones occasionally
    /// instead of sending five heartbeats per second. If no zones are configured, this applies to all nodes.
    pub is_wan: bool,
}

/// A node's handle to its cluster. Cheap to clone, and usable from any thread.
///
/// The cluster runs its own tasks for connections and timers, so there is nothing to poll. A frontend uses it in this
/// order:
///
/// 1. Get the handle from `Backend::prepare_to_join`, restore the stored [routes](Self::routes) and rows, and call
///    `Backend::run_cluster`.
/// 2. Wait until the node is [`ready`](Self::ready) before accepting publishers.
/// 3. Send messages with [`publish`](Self::publish) or [`send_copy`](Self::send_copy), and hold back the publisher's
///    acknowledgment until the returned confirmations complete. These methods only queue frames, so the caller must
///    wake the `wakers` that they collect. Other nodes' messages are passed to the frontend, which must
///    [`answer`](Self::answer) each one that has a [`ReplyTo`].
/// 4. Make requests with [`send`](Self::send), [`notify_all`](Self::notify_all) or [`call`](Self::call). A request can
///    overtake a row, so first wait for [`routes_known`](Self::routes_known) if it depends on one.
/// 5. Call [`finish`](Self::finish) just before stopping the node. To leave permanently, first
///    [drain](Self::set_draining) the node, hand over its data, and call [`leave`](Self::leave). The node must also
///    stop once it has been [`removed`](Self::removed).
///
/// A method that changes state may call back into the frontend before it returns, on the same thread but without the
/// cluster's lock. [`membership`](Self::membership) does not take that lock, so it is safe to call under any other.
///
/// | View | Purpose |
/// |---|---|
/// | [`routes`](Self::routes) | advertise and look up subscribers |
/// | [`members`](Self::members) | remove, readmit and reconnect members |
/// | [`link_shares`](Self::link_shares) | divide busy links among users |
/// | [`rows`](Self::rows) | get stamps, and check whether the replicated table is in sync |
/// | [`retained`](Self::retained) | read and write retained messages |
/// | [`sessions`](Self::sessions) | read and write session rows |
#[derive(Debug, Clone)]
pub struct Cluster(Arc<ClusterState>);

#[derive(Debug)]
struct ClusterState {
    name: Box<str>,
    transport: Arc<dyn Transport>,
    seeds: Vec<String>,
    is_first: bool,
    voters: usize,
    clock: Clock,
    /// The cluster time when the clock started, as known to the node when it joined. The state machines are given this
    /// plus the clock's time.
    base_ms: u64,
    /// When the node started in the cluster, according to the clock.
    started_ms: u64,
    endpoint: Mutex<NodeEndpoint>,
    /// Connections hold this shared while they deliver messages, which they do without locking the endpoint. A path
    /// change takes it exclusively, or the new connection's thread could overtake the old one's.
    delivering: RwLock<()>,
    callers: Mutex<calls::PendingCalls>,
    row_sync: row_sync::RowSync,
    view: SharedView,
    /// True if any other node has subscribers. Read without the lock.
    has_routes: AtomicBool,
    /// A copy of [`Endpoint::busy_bytes`]. Read without the lock.
    busy_bytes: AtomicU64,
    is_ready: AtomicBool,
    became_ready: Notify,
    /// True once the node has stopped.
    has_ended: AtomicBool,
    ended: Notify,
    is_removed: WatchedValue<bool>,
    host: Box<dyn MessageHost>,
}

/// A guard for a retained-message change that the host is applying. Subscribers wait for it to finish, so it must
/// finish even on a panic.
struct RetainedChangeGuard<'s> {
    shared: &'s Arc<ClusterState>,
    number: u64,
}

impl Drop for RetainedChangeGuard<'_> {
    fn drop(&mut self) {
        self.shared.act_now(|endpoint, _| endpoint.end_change(self.number));
    }
}

impl Cluster {
    /// Creates a node's cluster state. `term` must not have been used by an earlier start.
    pub(crate) fn new(
        clock: Clock,
        term: u64,
        options: ClusterOptions,
        transport: Arc<dyn Transport>,
        host: Box<dyn MessageHost>,
    ) -> Self {
        Self(Arc::new(ClusterState::new(clock, term, options, transport, host)))
    }

    /// Adds the members known to the store and reads the wall clock, before anything needs either.
    pub(crate) fn begin(&self) {
        driver::sync_members_and_clocks(&self.0);
    }

    /// Connects to the other nodes once `is_numbered` completes, which happens when the term has been persisted.
    pub(crate) fn run(&self, is_numbered: impl Future<Output = ()> + Send + 'static) {
        self.0.endpoint.lock().mesh.rows_mut().finish_restore(self.0.now_ms());
        driver::run(&self.0, is_numbered);
    }

    /// Stops all tasks and closes all connections.
    pub(crate) fn stop(&self) {
        self.0.has_ended.store(true, Ordering::Release);
        self.0.view.update(Membership::end);
        self.0.ended.notify_waiters();
        let mut endpoint = self.0.endpoint.lock();
        let mut held_up = Vec::new();
        endpoint.release_users();
        self.0.callers.lock().clear();
        dispatch_signals(&mut endpoint, &mut held_up);
        drop(endpoint);
        held_up.into_iter().for_each(Waker::wake);
        self.0.became_ready.notify_waiters();
    }

    /// Returns true once the node has stopped.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.0.has_ended.load(Ordering::Acquire)
    }

    /// Returns true if another node may have subscribers, meaning that [`publish`](Self::publish) may have work to do.
    #[must_use]
    pub fn has_routes(&self) -> bool {
        self.0.has_routes.load(Ordering::Acquire)
    }

    /// Sends messages to the nodes that have subscribers for their topics. The caller wakes `wakers` once it has no
    /// more messages, so that several are sent together. `share` belongs to the publishing user, if there is one.
    pub fn publish(
        &self,
        messages: &[ForwardedMessage],
        reach: &DeliveryScope,
        share: Option<&LinkShare>,
        wakers: &mut Vec<Waker>,
    ) -> Vec<Receivers> {
        let tenant = share.map(PublishingUser::tenant).unwrap_or_default();
        self.0.act_for(share, wakers, |endpoint, _| {
            messages.iter().map(|message| endpoint.publish(message, reach, tenant)).collect()
        })
    }

    /// Returns a confirmation that completes once all nodes know this node's routes, or `None` if they already do.
    #[must_use]
    pub fn routes_known(&self) -> Option<Arc<Confirmation>> {
        self.routes().subscribe(std::iter::empty())
    }

    /// Returns a node's name, or its ID if the name is unknown.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> String {
        self.0.endpoint.lock().name_of(node)
    }

    /// Responds to other nodes' messages, either accepting them or rejecting them with an MQTT 5.0 reason code.
    pub fn answer(&self, answers: &[(ReplyTo, impl Clone + Into<Reply>)]) {
        if !answers.is_empty() {
            self.0.act_now(|endpoint, _| endpoint.answer(answers));
        }
    }

    /// Waits up to 3 seconds until the node knows the other nodes' subscribers. A client that publishes before then may
    /// not reach all of them.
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

    /// Returns true if the view can be trusted. After a start or a pause, another node may have become a queue's
    /// leader.
    #[must_use]
    pub fn is_awake(&self, now_ms: u64) -> bool {
        self.is_ready() && !self.membership().is_waking(now_ms)
    }

    /// Returns true if this node created the cluster.
    #[must_use]
    pub fn is_first(&self) -> bool {
        self.0.is_first
    }

    pub(crate) fn voters(&self) -> usize {
        self.0.voters
    }

    /// Returns this node's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Returns this node's ID.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.0.transport.node()
    }

    /// Waits until another node reports that an operator has removed this node. The application should then stop the
    /// node.
    pub async fn removed(&self) {
        self.0.is_removed.wait_for(|is_removed| *is_removed).await;
    }

    /// Makes the other nodes [forget](MemberRoster::forget) this one. The caller must already have handed over
    /// everything that the node holds, and must stop it afterwards. This is the last step of the broker's `leave`
    /// command.
    pub async fn leave(&self) {
        self.0.host.set_departure(self.node(), Some(NodeDeparture::Removed));
        if let Some(known) = self.routes_known() {
            // An unresponsive node finds out from the others.
            let _ = known.wait().await;
        }
    }

    /// Returns true if this node knows that it was forgotten and has not since learned that it may rejoin.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.0.host.departure(self.node()) == Some(NodeDeparture::Removed)
    }

    /// Waits up to half a second until the connected nodes have all of this node's messages. Call this just before
    /// stopping.
    pub async fn finish(&self) {
        const TIMEOUT: Duration = Duration::from_millis(500);
        const PAUSE: Duration = Duration::from_millis(5);
        let is_idle = || self.0.act_now(|endpoint, now_ms| endpoint.is_idle(now_ms));
        let all_is_sent = async {
            while !is_idle() {
                tokio::time::sleep(PAUSE).await;
            }
        };
        // Frames that are not sent in time are lost, as they would be on a broken link.
        let _ = tokio::time::timeout(TIMEOUT, all_is_sent).await;
    }

    /// Returns all nodes in the cluster, starting with this one.
    #[must_use]
    pub fn peers(&self) -> Vec<Peer> {
        self.0.endpoint.lock().peers(self.0.now_ms())
    }

    /// Returns the cluster's nodes, excluding embedded applications, which have no sessions or bridges.
    #[must_use]
    pub fn brokers(&self) -> Vec<Peer> {
        self.peers().into_iter().filter(|peer| !peer.member.is_program).collect()
    }

    /// Returns the current cluster view.
    #[must_use]
    pub fn membership(&self) -> Arc<Membership> {
        self.0.view.get()
    }

    /// A cheaper way to get [`Membership::number`].
    #[must_use]
    pub fn view_number(&self) -> u64 {
        self.0.view.number()
    }
}

/// # Calls to other nodes
impl Cluster {
    /// Calls the handler `name` on a node and returns its reply. Waits for as long as that node responds to heartbeats.
    ///
    /// # Errors
    /// See [`NoReply`].
    pub async fn call_bytes(&self, node: NodeId, name: &str, body: impl Into<Bytes>) -> Result<Bytes, NoReply> {
        let (arrival, reply) = self.begin_call(node, name, body.into()).ok_or(NoReply::Unsent)?;
        let has_arrived = || arrival.is_complete() && !arrival.is_unanswered();
        reply.await.map_err(|_| if has_arrived() { NoReply::Unanswered } else { NoReply::Unconfirmed })
    }

    /// Makes a typed call. Returns `None` if there is no valid reply.
    pub async fn call<C: Call>(&self, node: NodeId, call: &C) -> Option<C::Reply> {
        let json = serde_json::to_vec(call).ok()?;
        serde_json::from_slice(&self.call_bytes(node, C::CHANNEL, json).await.ok()?).ok()
    }

    fn begin_call(
        &self,
        node: NodeId,
        name: &str,
        body: Bytes,
    ) -> Option<(Arc<Confirmation>, oneshot::Receiver<Bytes>)> {
        let term = steady_term(self.membership().members(), node)?;
        let number = random();
        let request =
            EncodedRequest::new(&CallRequest { from: self.node().0, term, number, name: name.to_owned(), body });
        // Hold the lock, so that neither the reply nor a stop can happen before the caller is registered.
        self.0.act_now(|endpoint, _| {
            if self.has_ended() {
                return None;
            }
            let arrival = endpoint.try_send_to(node, request.parcel())?;
            let (reply, receiver) = oneshot::channel();
            self.0.callers.lock().insert(number, PendingCall { node, term, reply });
            Some((arrival, receiver))
        })
    }

    pub(super) fn handle_reply(&self, CallReply { number, body }: CallReply) {
        let caller = self.0.callers.lock().remove(&number);
        if let Some((caller, body)) = caller.zip(body) {
            // The caller may have given up.
            let _ = caller.reply.send(body);
        }
    }
}

/// # Requests to other nodes
impl Cluster {
    /// Sends a request. The confirmation is [unanswered](Confirmation::then) if the node is or goes silent, though the
    /// request may still arrive later.
    pub fn send<R: PeerRequest>(&self, node: NodeId, request: &R) -> Arc<Confirmation> {
        let parcel = EncodedRequest::new(request).parcel();
        self.0.act_now(|endpoint, now_ms| endpoint.send_to(now_ms, node, parcel))
    }

    /// Sends a request to all other nodes and ignores their responses. A silent node receives the request later.
    pub fn notify_all<R: PeerRequest>(&self, request: &R) {
        let ForwardParcel { bytes, content, .. } = EncodedRequest::new(request).parcel();
        self.0.act_now(|endpoint, _| endpoint.mesh.send_to_all(bytes, &content));
    }

    /// Sends a request. Returns `None` if it was not sent, in which case it will never arrive.
    pub(crate) fn try_send<R: PeerRequest>(
        &self,
        node: NodeId,
        request: &EncodedRequest<R>,
    ) -> Option<Arc<Confirmation>> {
        self.0.act_now(|endpoint, _| endpoint.try_send_to(node, request.parcel()))
    }

    /// Sends the reply to a call, buffering it in memory while the caller's node is unresponsive. Returns false if it
    /// was not sent, in which case it will never arrive.
    pub(crate) fn send_reply(&self, node: NodeId, reply: &Message) -> bool {
        self.0.act_now(|endpoint, _| {
            // A buffered reply must leave the reserve for the notices that follow the end of a partition.
            let at_once = ForwardParcel { may_use_reserve: true, ..internal_parcel(reply) };
            endpoint.mesh.send_to(node, at_once).is_some() || endpoint.mesh.send_or_keep(node, internal_parcel(reply))
        })
    }
}

/// # For frontends
impl Cluster {
    /// Records that messages for a node waited for seconds before they could be sent.
    pub(crate) fn record_long_wait(&self, node: NodeId) {
        self.0.endpoint.lock().mesh.handle_long_wait(self.0.now_ms(), node);
    }

    /// Sends a copy of a message to one node, where it arrives with the encoded `addressees` in its [`Audience`]. The
    /// confirmation is [unanswered](Confirmation::then) if the node is or goes silent, though the copy may still arrive
    /// later. The caller must wake `wakers`.
    pub fn send_copy(
        &self,
        node: NodeId,
        message: Message,
        addressees: Vec<u8>,
        wakers: &mut Vec<Waker>,
    ) -> Arc<Confirmation> {
        let bytes = message.len() + addressees.len();
        let audience = Audience { addressees: Some(addressees.into()), ..Audience::default() };
        let parcel = ForwardParcel::new(bytes, audience, ForwardedMessage { message, qos: 1, retain: false });
        self.0.act(wakers, |endpoint, now_ms| endpoint.send_to(now_ms, node, parcel))
    }

    /// Notifies all nodes of whether the local node is draining. A restart clears this state. A witness is always
    /// draining, so that it is never given sessions.
    pub fn set_draining(&self, is_draining: bool) {
        self.change_member(|member| member.is_draining = is_draining || member.is_witness);
    }

    /// Updates the member data that this node shares with all others.
    pub fn change_member(&self, change: impl FnOnce(&mut MemberRecord)) {
        self.0.act_now(|endpoint, now_ms| endpoint.change_member(now_ms, change));
    }
}

/// # Views
impl Cluster {
    /// Advertises this node's subscribers, and looks up those of other nodes.
    #[must_use]
    pub const fn routes(&self) -> ClusterRoutes<'_> {
        ClusterRoutes { shared: &self.0 }
    }

    /// Adds, removes and reconnects members.
    #[must_use]
    pub const fn members(&self) -> MemberRoster<'_> {
        MemberRoster { shared: &self.0 }
    }

    /// Divides busy links fairly among users.
    #[must_use]
    pub const fn link_shares(&self) -> ClusterShares<'_> {
        ClusterShares { shared: &self.0 }
    }

    /// Issues stamps, and reports how far the replicated table is in sync.
    #[must_use]
    pub const fn rows(&self) -> ClusterRows<'_> {
        ClusterRows { shared: &self.0 }
    }

    /// Reads and writes the retained messages in the replicated table.
    #[must_use]
    pub const fn retained(&self) -> ClusterRetained<'_> {
        ClusterRetained { shared: &self.0 }
    }

    /// Reads and writes the session rows in the replicated table.
    #[must_use]
    pub const fn sessions(&self) -> ClusterSessions<'_> {
        ClusterSessions { shared: &self.0 }
    }
}

impl ClusterState {
    fn new(
        clock: Clock,
        term: u64,
        options: ClusterOptions,
        transport: Arc<dyn Transport>,
        host: Box<dyn MessageHost>,
    ) -> Self {
        let base_ms = clock.cluster_time().minus_ms(clock.now_ms()).as_ms();
        let ClusterOptions { name, zone, addresses, seeds, is_first, is_witness, has_five_voters, .. } = options;
        let view = SharedView::new(Membership::new(transport.node(), options.redundancy.copies));
        let own_name = Box::from(name.as_str());
        let member = MemberRecord {
            name,
            zone,
            // The operator may want the cluster to use only the configured addresses.
            host_names: if addresses.is_empty() { transport.host_names() } else { Vec::new() },
            addresses,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            is_draining: is_witness,
            is_witness,
            ..MemberRecord::default()
        };
        let origin = Origin { node: transport.node(), term };
        let mut endpoint = Endpoint::new(base_ms + clock.now_ms(), origin, member, seeds.len(), Confirmation::of);
        endpoint.mesh.set_wan(options.is_wan);
        Self {
            name: own_name,
            transport,
            seeds,
            is_first,
            voters: if has_five_voters { 5 } else { 3 },
            started_ms: clock.now_ms(),
            clock,
            base_ms,
            endpoint: Mutex::new(endpoint),
            delivering: RwLock::default(),
            callers: Mutex::default(),
            row_sync: row_sync::RowSync::default(),
            view,
            has_routes: AtomicBool::new(false),
            busy_bytes: AtomicU64::new(0),
            is_ready: AtomicBool::new(false),
            became_ready: Notify::new(),
            has_ended: AtomicBool::new(false),
            ended: Notify::new(),
            is_removed: WatchedValue::default(),
            host,
        }
    }

    /// Returns the time to pass to the state machines.
    fn now_ms(&self) -> u64 {
        self.base_ms + self.clock.now_ms()
    }

    /// Passes an input to the state machines and carries out all resulting actions.
    fn act<R>(self: &Arc<Self>, wakers: &mut Vec<Waker>, input: impl FnOnce(&mut NodeEndpoint, u64) -> R) -> R {
        self.act_for(None, wakers, input)
    }

    /// Like [`act`](Self::act), on behalf of the user with this link share.
    fn act_for<R>(
        self: &Arc<Self>,
        share: Option<&LinkShare>,
        wakers: &mut Vec<Waker>,
        input: impl FnOnce(&mut NodeEndpoint, u64) -> R,
    ) -> R {
        let mut endpoint = self.endpoint.lock();
        let now_ms = self.clock.now_ms();
        let result = input(&mut endpoint, self.base_ms + now_ms);
        self.process_outputs(endpoint, now_ms, share, wakers);
        result
    }

    /// Collects the state machines' outputs after an input, releases their lock, and carries out the outputs.
    fn process_outputs(
        self: &Arc<Self>,
        mut endpoint: MutexGuard<'_, NodeEndpoint>,
        now_ms: u64,
        share: Option<&LinkShare>,
        wakers: &mut Vec<Waker>,
    ) {
        let mesh_ms = self.base_ms + now_ms;
        self.clock.advance_cluster_time(endpoint.mesh.time(self.base_ms));
        let todo = endpoint.poll(now_ms, share);
        dispatch_signals(&mut endpoint, wakers);
        self.busy_bytes.store(endpoint.busy_bytes(), Ordering::Relaxed);
        let has_unsaved = endpoint.mesh.rows().feed().has_unsaved();
        let mut has_new_view = false;
        // Do this under the lock, so that a waiter woken by a change sees the new view.
        if endpoint.mesh.members_mut().poll_member_change() {
            has_new_view = self.observe(&endpoint);
            self.compare_clocks(&mut endpoint, mesh_ms); // before a log dates a record with the new node in its chain
        }
        // Do this under the lock, because the outputs may promise another node that local publishers reach its
        // subscribers.
        self.has_routes.store(endpoint.mesh.routes().has_routes(), Ordering::Release);
        let is_ready = !self.is_ready.load(Ordering::Relaxed) && endpoint.is_ready(mesh_ms);
        drop(endpoint);
        if is_ready {
            self.is_ready.store(true, Ordering::Release);
            self.became_ready.notify_waiters();
        }
        // Save before a row's owner stores its own part, so that a crash in between cannot lose a deletion.
        if has_unsaved {
            self.host.save_rows(&Cluster(Arc::clone(self)));
        }
        self.perform(todo, has_new_view);
    }

    /// Updates the view with the current members. Returns true if it changed.
    fn observe(&self, endpoint: &NodeEndpoint) -> bool {
        let observation = endpoint.observation(self.now_ms());
        self.callers.lock().retain(|_, caller| caller.may_get_reply(&observation.members));
        self.view.update(|membership| membership.handle_members(self.clock.now_ms(), &observation))
    }

    /// Passes the local wall clock to the state machine, and the cluster's agreed time to the node's clock.
    fn compare_clocks(&self, endpoint: &mut NodeEndpoint, now_ms: u64) {
        let now = self.clock.stamp();
        endpoint.mesh.handle_wall_clock(now_ms, now.wall_ms);
        self.clock.set_wall_time(endpoint.mesh.wall_time(now_ms, now.steady_time));
    }

    fn act_now<R>(self: &Arc<Self>, input: impl FnOnce(&mut NodeEndpoint, u64) -> R) -> R {
        let mut wakers = Vec::new();
        let result = self.act(&mut wakers, input);
        wakers.into_iter().for_each(Waker::wake);
        result
    }

    /// Performs the actions that must not run under the lock.
    fn perform(self: &Arc<Self>, todo: DriverWork, has_new_view: bool) {
        let DriverWork { dials, arrived, remarks, retained, sessions, common, change, dropped } = todo;
        dials.into_iter().for_each(|target| driver::dial(self, target));
        remarks.iter().for_each(driver::log);
        if dropped > 0 {
            self.host.count_dropped(dropped);
        }
        if has_new_view {
            self.host.handle_view_change();
        }
        if arrived.is_empty() && change.is_none() && common.is_empty() {
            return;
        }
        let host = &self.host;
        let cluster = Cluster(Arc::clone(self));
        common.iter().for_each(|(table, key)| host.change(&cluster, table, key));
        if let Some(number) = change {
            // Dropping the guard records that the change has finished.
            let _change = RetainedChangeGuard { shared: self, number };
            host.apply_session_rows(&sessions);
            host.retain(&retained);
        }
        if !arrived.is_empty() {
            host.deliver(&cluster, &arrived);
        }
    }
}

/// Passes the endpoint's signals to the confirmations. The caller wakes `wakers` after releasing the lock.
fn dispatch_signals(endpoint: &mut NodeEndpoint, wakers: &mut Vec<Waker>) {
    for signal in endpoint.signals() {
        match signal {
            Signal::Wake(waker) => wakers.push(waker),
            Signal::ExpectAnother(confirmation) => confirmation.expect_another(),
            Signal::Answer(confirmation, answer) => wakers.extend(confirmation.answer(answer)),
            Signal::GiveUp(confirmation) => wakers.extend(confirmation.give_up()),
        }
    }
}
