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
use primer_core::{message::Message, scope::Scope, time::ClusterTime};
use primer_diagnostic::Diagnostic;
use primer_mesh::{
    channel::{CallReply, CallRequest, internal_parcel},
    id::Origin,
    limits::{DELETIONS_MEMORY_PART, WILL_AFTER_COMMIT_MS},
    link::{
        endpoint::{
            self, DriverWork, Endpoint, Publisher, SavedRow, Signal,
            content::{ReplicatedValue, TABLES, common_key, retained_key, session_key, table_key},
        },
        forwards::Parcel,
    },
    log::wire::Bytes,
    table::claim,
};
use tokio::sync::{Notify, oneshot};

#[cfg(feature = "cluster")]
pub(crate) use self::driver::{ACCEPT_PAUSE, hint_of};
pub use self::{
    calls::{Call, NoReply, Replies},
    channels::{Channels, Responder},
    confirmation::Confirmation,
    shares::LinkShare,
    transport::{ByteStream, NodeId, Opening, PeerStream, Transport},
};
use self::{
    calls::{PendingCall, steady_term},
    host::{Departure, Host},
    saved_rows::SavedRows,
    view::SharedView,
};
use crate::{clock::Clock, store::NodeStorage, system::random, watched::Watched};
pub(crate) use primer_mesh::channel::Encoded;
pub use primer_mesh::{
    channel::Request,
    copies::placement::{Candidate, View},
    copies::redundancy::UnderReplicated,
    delivery,
    id::Stamp,
    limits::{CLOCKS_APART_MS, HEAL_TIMEOUT_MS, LOST_MS, MESH_TICK_MS, QUIET_MS, SILENT_MS},
    link::{
        endpoint::{
            CopySync, InboundMessage, Peer, Redundancy, ReplyTo, blocked_pairs,
            content::{Forwarded, Member},
        },
        forwards::Reply,
        mesh::{PeerInfo, Presence},
    },
    log::LogMember,
    membership::Membership,
    message_id::{MessageId, MessageIdSet, Runs, new_writer},
    retained::{self, last_values},
    routes::{Audience, DeliveryScope, RouteInterest},
    wall_clock::Skew,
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

/// A node's handle to its cluster. Cheap to clone.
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
    is_removed: Watched<bool>,
    host: Box<dyn Host>,
}

/// A guard for a retained-message change that the host is applying. Subscribers wait for it to finish, so it must
/// finish even on a panic.
struct RetainedChangeGuard<'s> {
    shared: &'s Arc<Shared>,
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
        host: Box<dyn Host>,
    ) -> Self {
        Self(Arc::new(Shared::new(clock, term, options, transport, host)))
    }

    /// Adds the members known to the store and reads the wall clock, before anything needs either.
    pub(crate) fn begin(&self) {
        driver::sync_members_and_clocks(&self.0);
    }

    /// Adds a member from the store.
    pub(crate) fn remember(&self, node: NodeId, member: Member) {
        self.0.act_now(|endpoint, now_ms| {
            endpoint.mesh.members_mut().remember(now_ms, node, ReplicatedValue::Member(Box::new(member)));
        });
    }

    /// Removes a stored member that left while this node was off.
    pub(crate) fn drop_remembered(&self, node: NodeId) {
        self.0.act_now(|endpoint, _| endpoint.mesh.members_mut().drop_remembered(node));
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
        messages: &[Forwarded],
        reach: &DeliveryScope,
        share: Option<&LinkShare>,
        wakers: &mut Vec<Waker>,
    ) -> Vec<Receivers> {
        let tenant = share.map(Publisher::tenant).unwrap_or_default();
        self.0.act_for(share, wakers, |endpoint, _| {
            messages.iter().map(|message| endpoint.publish(message, reach, tenant)).collect()
        })
    }

    /// Returns true if other nodes have members of a share group who may read the topic. The group is given as
    /// `$share/GROUP/FILTER`.
    #[must_use]
    pub fn has_members(&self, group: &str, topic: &str) -> bool {
        self.0.endpoint.lock().mesh.routes().has_members(group, topic)
    }

    /// Returns true if other nodes have subscribers for a topic, not counting replicated sessions.
    #[must_use]
    pub fn has_subscribers(&self, topic: &str) -> bool {
        self.has_routes() && self.0.endpoint.lock().mesh.routes().has_subscribers(topic)
    }

    /// Adds a local subscriber for each filter to the cluster's routes. Shared subscriptions are given as
    /// `$share/GROUP/FILTER`. Returns the confirmation that the SUBACK must wait for, or `None` if there is no need to
    /// wait.
    pub(crate) fn subscribe<'f>(&self, filters: impl Iterator<Item = &'f str>) -> Option<Arc<Confirmation>> {
        self.0.act_now(|endpoint, now_ms| endpoint.subscribe(now_ms, filters))
    }

    /// Returns a confirmation that completes once all nodes know this node's routes, or `None` if they already do.
    #[must_use]
    pub fn routes_known(&self) -> Option<Arc<Confirmation>> {
        self.subscribe(std::iter::empty())
    }

    /// Notifies the other nodes that a subscriber is gone.
    pub(crate) fn unsubscribe<'f>(&self, filters: impl Iterator<Item = &'f str>) {
        self.0.act_now(|endpoint, now_ms| {
            filters.for_each(|filter| endpoint.mesh.routes_mut().unsubscribe(now_ms, filter));
        });
    }

    /// Returns a node's human-readable name.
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

    /// Deletes everything that the cluster knows about a node. All nodes close their connections to it and reject it
    /// from then on.
    pub fn forget(&self, node: NodeId) {
        self.0.act_now(|endpoint, now_ms| endpoint.mesh.members_mut().forget(now_ms, node));
        self.0.host.set_departure(node, Some(Departure::Removed));
    }

    /// Allows a [forgotten](Self::forget) node to rejoin. Returns false if the node was not forgotten.
    #[must_use]
    pub fn readmit(&self, node: NodeId) -> bool {
        let was_removed = self.0.host.departure(node) == Some(Departure::Removed);
        if was_removed {
            self.0.host.set_departure(node, None);
        }
        was_removed
    }

    /// Waits until another node reports that an operator has removed this node. The application should then stop the
    /// node.
    pub async fn removed(&self) {
        self.0.is_removed.wait_for(|is_removed| *is_removed).await;
    }

    /// Makes the other nodes [forget](Self::forget) this one. The caller must already have handed over everything that
    /// the node holds, and must stop it afterwards. This is the last step of the broker's `leave` command.
    pub async fn leave(&self) {
        self.0.host.set_departure(self.node(), Some(Departure::Removed));
        if let Some(known) = self.routes_known() {
            // An unresponsive node finds out from the others.
            let _ = known.wait().await;
        }
    }

    /// Returns true if this node knows that it was forgotten and has not since learned that it may rejoin.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.0.host.departure(self.node()) == Some(Departure::Removed)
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

    /// Returns true once a node has responded at every seed and every other node has sent all its rows.
    #[must_use]
    pub fn has_met_all(&self) -> bool {
        self.0.endpoint.lock().mesh.members().has_met_all()
    }

    /// Returns true if this node is one of its own seeds and has waited long enough for the unresponsive ones.
    #[must_use]
    pub fn has_waited_for_seeds(&self) -> bool {
        self.0.endpoint.lock().mesh.members().has_waited_for_seeds(self.0.now_ms())
    }

    /// Connects to a member at an address that this node does not know, and returns the member's name. The two nodes
    /// then exchange and store their current addresses.
    ///
    /// # Errors
    /// Fails if no other member of this cluster responds at the address.
    pub async fn reconnect(&self, address: &str) -> Result<String, Diagnostic> {
        driver::reconnect(&self.0, address).await
    }

    /// Returns true if any other node has sent all its rows.
    #[must_use]
    pub fn has_synced_any_peer(&self) -> bool {
        self.0.endpoint.lock().mesh.rows().has_synced_any_peer()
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
        let request = Encoded::new(&CallRequest { from: self.node().0, term, number, name: name.to_owned(), body });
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
    pub fn send<R: Request>(&self, node: NodeId, request: &R) -> Arc<Confirmation> {
        let parcel = Encoded::new(request).parcel();
        self.0.act_now(|endpoint, now_ms| endpoint.send_to(now_ms, node, parcel))
    }

    /// Sends a request to all other nodes and ignores their responses. A silent node receives the request later.
    pub fn tell_all<R: Request>(&self, request: &R) {
        let Parcel { bytes, content, .. } = Encoded::new(request).parcel();
        self.0.act_now(|endpoint, _| endpoint.mesh.send_to_all(bytes, &content));
    }

    /// Sends a request. Returns `None` if it was not sent, in which case it will never arrive.
    pub(crate) fn try_send<R: Request>(&self, node: NodeId, request: &Encoded<R>) -> Option<Arc<Confirmation>> {
        self.0.act_now(|endpoint, _| endpoint.try_send_to(node, request.parcel()))
    }

    /// Sends the reply to a call, buffering it in memory while the caller's node is unresponsive. Returns false if it
    /// was not sent, in which case it will never arrive.
    pub(crate) fn send_reply(&self, node: NodeId, reply: &Message) -> bool {
        self.0.act_now(|endpoint, _| {
            // A buffered reply must leave the reserve for the notices that follow the end of a partition.
            let at_once = Parcel { may_use_reserve: true, ..internal_parcel(reply) };
            endpoint.mesh.send_to(node, at_once).is_some() || endpoint.mesh.send_or_keep(node, internal_parcel(reply))
        })
    }
}

/// # For frontends
impl Cluster {
    /// Returns true while another node's rows have only partially arrived. A replaced row may be missing until the rest
    /// arrive.
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.0.endpoint.lock().mesh.rows().is_partial()
    }

    /// Returns true while rows or messages from before a new connection are in transit from a responsive node.
    #[must_use]
    pub fn has_backlog(&self) -> bool {
        self.0.endpoint.lock().mesh.rows().has_backlog()
    }

    /// Records that messages for a node waited for seconds before they could be sent.
    pub(crate) fn record_long_wait(&self, node: NodeId) {
        self.0.endpoint.lock().mesh.handle_long_wait(self.0.now_ms(), node);
    }

    /// Adds an interest in a filter's topics, optionally limited to a scope. Interests are reference-counted.
    pub fn add_interest(&self, interest: RouteInterest, filter: &str, scope: Option<&Arc<Scope>>) {
        self.0.act_now(|endpoint, now_ms| endpoint.mesh.routes_mut().add_interest(now_ms, interest, filter, scope));
    }

    /// Removes an interest that was added with the same arguments.
    pub fn remove_interest(&self, interest: RouteInterest, filter: &str, scope: Option<&Arc<Scope>>) {
        self.0.act_now(|endpoint, now_ms| endpoint.mesh.routes_mut().remove_interest(now_ms, interest, filter, scope));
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
        let parcel = Parcel::new(bytes, audience, Forwarded { message, qos: 1, retain: false });
        self.0.act(wakers, |endpoint, now_ms| endpoint.send_to(now_ms, node, parcel))
    }

    /// Notifies all nodes of whether the local node is draining. A restart clears this state. A witness is always
    /// draining, so that it is never given sessions.
    pub fn set_draining(&self, is_draining: bool) {
        self.change_member(|member| member.is_draining = is_draining || member.is_witness);
    }

    /// Updates the member data that this node shares with all others.
    pub fn change_member(&self, change: impl FnOnce(&mut Member)) {
        self.0.act_now(|endpoint, now_ms| endpoint.change_member(now_ms, change));
    }
}

/// # Shares of the links
///
/// While a frontend handles a user's input, it [charges](Self::charge) that user for any growth in
/// [`busy_bytes`](Self::busy_bytes). It handles no more publishes until [`await_share`](Self::await_share) allows it.
impl Cluster {
    /// Returns the total number of bytes ever added to busy links.
    #[must_use]
    pub fn busy_bytes(&self) -> u64 {
        self.0.busy_bytes.load(Ordering::Relaxed)
    }

    /// Charges a user for link traffic, which only counts while a link is busy. Returns the number of the busy period.
    pub fn charge(&self, share: &LinkShare, bytes: usize) -> u64 {
        let endpoint = self.0.endpoint.lock();
        let load = endpoint.load();
        load.charge(&mut share.usage.lock(), bytes);
        load.period()
    }

    /// Returns the number of the current busy period if the user has exhausted their share of it.
    #[must_use]
    pub fn spent_period(&self, share: &LinkShare) -> Option<u64> {
        if !share.usage.lock().has_bytes() {
            return None; // the usual case needs no lock that users share
        }
        let endpoint = self.0.endpoint.lock();
        let load = endpoint.load();
        load.is_spent(&mut share.usage.lock()).then(|| load.period())
    }

    /// Returns a confirmation that completes once the user's share is replenished, or `None` if it is not exhausted.
    #[must_use]
    pub fn await_share(&self, share: &LinkShare) -> Option<Arc<Confirmation>> {
        let mut endpoint = self.0.endpoint.lock();
        // Check under the lock, because a stop only releases those who are already waiting.
        if self.has_ended() { None } else { endpoint.await_share(&mut share.usage.lock()) }
    }
}

/// # The replicated table
impl Cluster {
    /// Restores the rows saved by the previous process. Deletions are limited to a fraction of the node's memory limit.
    pub(crate) fn restore_rows(&self, saved: &Mutex<SavedRows>, memory_bytes_max: usize) {
        let (found, writers) = saved.lock().take_found();
        let steady_time = self.0.clock.steady_time();
        self.0.act_now(|endpoint, now_ms| {
            endpoint.mesh.rows_mut().limit_deletions(memory_bytes_max / DELETIONS_MEMORY_PART);
            writers.into_iter().for_each(|writer| endpoint.mesh.rows_mut().restore_writer(writer));
            for SavedRow { key, value, stamp, saved_at } in found {
                endpoint.mesh.rows_mut().restore(now_ms, &key, value, stamp, steady_time.ms_since(saved_at));
            }
        });
    }

    /// Passes the changed rows to the store, if there is one.
    pub(crate) fn save_rows(&self, saved: &Mutex<SavedRows>, storage: Option<&NodeStorage>) {
        // The lock spans taking and saving, so an empty result means that the store has the changes.
        let mut saved = saved.lock();
        let changes = self.0.endpoint.lock().mesh.rows_mut().poll_unsaved();
        if let Some(storage) = storage {
            saved.save(storage, self.0.clock.steady_time(), changes);
        }
    }

    /// Ensures that all future stamps from this node are later than `stamp`.
    pub fn observe(&self, stamp: Stamp) {
        self.0.act_now(|endpoint, now_ms| endpoint.mesh.observe(now_ms, stamp));
    }

    /// Returns a stamp for the current cluster time.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        self.0.endpoint.lock().mesh.rows().feed().stamp(self.0.now_ms())
    }

    /// Returns a stamp for a new retained message that is later than that of the topic's current message.
    #[must_use]
    pub fn next_retained_stamp(&self, topic: &str) -> Stamp {
        self.0.endpoint.lock().mesh.rows().next_stamp(self.0.now_ms(), &retained_key(topic))
    }

    /// Returns the stamp for a retained will from the store. A node that has not received the others' rows since
    /// startup stamps the will with the end of its previous process, because the client may have reconnected elsewhere.
    #[must_use]
    pub fn stored_will_stamp(&self, topic: &str) -> Stamp {
        let ended_at = self.0.clock.last_cluster_time().map(|last| last.plus_ms(WILL_AFTER_COMMIT_MS));
        let past =
            |ended_at| self.0.endpoint.lock().mesh.rows().past_stamp(self.0.now_ms(), &retained_key(topic), ended_at);
        ended_at.and_then(past).unwrap_or_else(|| self.next_retained_stamp(topic))
    }

    /// Returns true if no member has been away recently. Only then may old deletions be forgotten.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.0.endpoint.lock().mesh.members().is_whole(self.0.now_ms())
    }

    /// Returns the stamp for values that this node had before it joined a cluster. These are older than all other
    /// values.
    ///
    /// A joining node therefore adds its keys without replacing any value that was written in the cluster. If two
    /// values both predate the cluster, the one from the cluster's first node wins, or otherwise the one from the
    /// higher node ID.
    #[must_use]
    pub fn first_stamp(&self) -> Stamp {
        Stamp { time: ClusterTime::from_ms(self.0.is_first.into()), node: self.node() }
    }

    /// Replaces a topic's retained message on all nodes. An empty payload deletes it. Returns the confirmation that the
    /// publisher's acknowledgment must wait for, or `None` if there is no need to wait.
    pub fn retain(&self, message: &Forwarded, stamp: Stamp) -> Option<Arc<Confirmation>> {
        self.0.act_now(|endpoint, now_ms| endpoint.retain(now_ms, message, stamp))
    }

    /// Returns a topic's retained message and the time it was published. The message is `None` if it has been deleted.
    #[must_use]
    pub fn retained(&self, topic: &str) -> Option<(Option<Forwarded>, Stamp)> {
        let endpoint = self.0.endpoint.lock();
        let (value, stamp) = endpoint.mesh.rows().row(&retained_key(topic))?;
        let message = match value {
            Some(ReplicatedValue::Retained(message)) => Some(message.clone()),
            _ => None,
        };
        Some((message, stamp))
    }

    /// Sets or deletes a replicated value, unless there is already a later one.
    pub(crate) fn put(&self, table: &str, key: &str, value: Option<&[u8]>, stamp: Stamp) {
        let value = value.map(|value| ReplicatedValue::Text(value.into()));
        self.0.act_now(|endpoint, now_ms| {
            endpoint.mesh.rows_mut().write_at(now_ms, &common_key(table, key), value, stamp)
        });
    }

    /// Replaces or deletes the current value on all nodes.
    pub(crate) fn put_now(&self, table: &str, key: &str, value: Option<&[u8]>) {
        let key = common_key(table, key);
        let value = value.map(|value| ReplicatedValue::Text(value.into()));
        self.0.act_now(|endpoint, now_ms| {
            let stamp = endpoint.mesh.rows().next_stamp(now_ms, &key);
            endpoint.mesh.rows_mut().write_at(now_ms, &key, value, stamp)
        });
    }

    /// Returns a replicated value and the time it was changed. The value is `None` if it has been deleted.
    pub(crate) fn value(&self, table: &str, key: &str) -> Option<(Option<Box<[u8]>>, Stamp)> {
        self.text(&common_key(table, key))
    }

    /// Returns the [value](Self::value) of an entry in a shared table.
    pub(crate) fn table_row(&self, table: &str, key: &str) -> Option<(Option<Box<[u8]>>, Stamp)> {
        self.value(TABLES, &table_key(table, key))
    }

    fn text(&self, key: &[u8]) -> Option<(Option<Box<[u8]>>, Stamp)> {
        let endpoint = self.0.endpoint.lock();
        let (value, stamp) = endpoint.mesh.rows().row(key)?;
        let text = match value {
            Some(ReplicatedValue::Text(text) | ReplicatedValue::Session(text)) => Some(text.clone()),
            _ => None,
        };
        Some((text, stamp))
    }

    /// Writes or deletes a session row on all nodes, unless there is already a row with the same or a later stamp.
    pub fn put_session_row(&self, key: &str, value: Option<&[u8]>, stamp: Stamp) {
        let value = value.map(|value| ReplicatedValue::Session(value.into()));
        self.0.act_now(|endpoint, now_ms| endpoint.mesh.rows_mut().write_at(now_ms, &session_key(key), value, stamp));
    }

    /// Returns a claim that supersedes a key's current row and every claim that the node has [observed](Self::observe).
    #[must_use]
    pub fn next_claim(&self, key: &str) -> Stamp {
        let now = self.stamp();
        let least = self.session_row(key).map_or(ClusterTime::ZERO, |(_, last)| last.time.plus_ms(1));
        claim::of(Stamp { time: now.time.max(least), ..now })
    }

    /// Returns a session row and its stamp. The value is `None` if it has been deleted.
    #[must_use]
    pub fn session_row(&self, key: &str) -> Option<(Option<Box<[u8]>>, Stamp)> {
        self.text(&session_key(key))
    }

    /// Returns the keys of the session rows that start with `prefix`, excluding deleted ones.
    #[must_use]
    pub fn session_keys(&self, prefix: &str) -> Vec<Box<str>> {
        let keys = self.0.endpoint.lock().mesh.rows().keys(&session_key(prefix));
        keys.iter().filter_map(|key| std::str::from_utf8(key.get(1..)?).ok().map(Box::from)).collect()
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
        let base_ms = clock.cluster_time().minus_ms(clock.now_ms()).as_ms();
        let ClusterOptions { name, zone, addresses, seeds, is_first, is_witness, has_five_voters, .. } = options;
        let view = SharedView::new(Membership::new(transport.node(), options.redundancy.copies));
        let own_name = Box::from(name.as_str());
        let member = Member {
            name,
            zone,
            // The operator may want the cluster to use only the configured addresses.
            host_names: if addresses.is_empty() { transport.host_names() } else { Vec::new() },
            addresses,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            is_draining: is_witness,
            is_witness,
            ..Member::default()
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
        self.carry_out(todo, has_new_view);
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
    fn carry_out(self: &Arc<Self>, todo: DriverWork, has_new_view: bool) {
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
