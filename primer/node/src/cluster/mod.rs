//! Cluster of nodes: each message reaches the subscribers at all nodes.
//!
//! `primer-mesh` decides what is sent to whom. This module carries it out: `link` moves the bytes of one connection,
//! and `driver` opens connections and keeps the time. Both, and the publishers, share one [`Endpoint`]. The connections
//! come from a [`Transport`].
//!
//! Retained messages, sessions, shared tables (queues, rules, keys, bans, bridges) and keyed tables (devices) are all
//! rows of one replicated table. `primer_mesh::table` merges the rows and forgets deletions, and `saved_rows` keeps
//! them over a restart. The owner of a row only follows it, and stores no deletion. An owner that has the value in the
//! store anyway stores the stamp with it, and writes the row again at each start.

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
    channel::{CallReply, CallRequest, own_parcel},
    id::Origin,
    limits::{DELETIONS_MEMORY_PART, WILL_AFTER_COMMIT_MS},
    link::{
        endpoint::{
            self, Endpoint, Publisher, SavedRow, Signal, Todo,
            content::{Common, TABLES, common_key, retained_key, session_key, table_key},
        },
        forwards::Parcel,
    },
    log::wire::Bytes,
    session::{
        claim,
        wire::{Addressees, Message as _, Notice},
    },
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
    calls::{Caller, steady_term},
    host::{Departure, Host},
    saved_rows::SavedRows,
    view::SharedView,
};
use crate::{clock::Clock, store::NodeStorage, system::random, watched::Watched};
pub(crate) use primer_mesh::channel::Encoded;
pub use primer_mesh::{
    channel::Request,
    delivery,
    id::Stamp,
    limits::{CLOCKS_APART_MS, HEAL_TIMEOUT_MS, LOST_MS, MESH_TICK_MS, QUIET_MS, SILENT_MS},
    link::{
        endpoint::{
            Arrived, CopySync, Peer, Redundancy, ReplyTo, blocked_pairs,
            content::{Forwarded, Member},
        },
        forwards::Reply,
        mesh::{PeerInfo, Presence},
    },
    log::LogMember,
    membership::Membership,
    retained::{self, last_values},
    routes::{Audience, Interest, Reach},
    session::{self, admission::UnderReplicated},
    wall_clock::Skew,
};

/// Nodes that get a message.
pub type Receivers = endpoint::Receivers<Arc<Confirmation>>;

type NodeEndpoint = Endpoint<Arc<Confirmation>>;

/// Table with the part of a node in its cluster that outlives the process. The entry `term` has the number of the last
/// start (u64, little-endian). The transport adds the node's private key and the secrets received for invitations,
/// and a broker adds its join string.
pub const OWN_TABLE: &str = "$cluster";

/// Key in that table, present once the node has reached all its seeds and all members. Until then, they may have any
/// history.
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
    endpoint: Mutex<NodeEndpoint>,
    /// Shared by the connections while they deliver messages, which they do without the endpoint. A change of path
    /// takes it alone, or the thread of the new connection could overtake that of the old one.
    delivering: RwLock<()>,
    callers: Mutex<calls::Callers>,
    view: SharedView,
    /// True if any other node has subscribers. Read without the lock.
    has_routes: AtomicBool,
    /// Copy of [`Endpoint::busy_bytes`]. Read without the lock.
    busy_bytes: AtomicU64,
    is_ready: AtomicBool,
    became_ready: Notify,
    /// True once the node has stopped.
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
        self.shared.act_now(|endpoint, _| endpoint.end_change(self.number));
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
        self.0.act_now(|endpoint, now_ms| endpoint.mesh.remember(now_ms, node, Common::Member(Box::new(member))));
    }

    /// Removes a member from the store that has left while this node was off.
    pub(crate) fn drop_remembered(&self, node: NodeId) {
        self.0.act_now(|endpoint, _| endpoint.mesh.drop_remembered(node));
    }

    /// Connects to the other nodes as soon as `is_numbered` ends, which waits until the store has the term.
    pub(crate) fn run(&self, is_numbered: impl Future<Output = ()> + Send + 'static) {
        self.0.endpoint.lock().mesh.end_restoring(self.0.now_ms());
        driver::run(&self.0, is_numbered);
    }

    /// Ends all tasks and connections.
    pub(crate) fn stop(&self) {
        self.0.has_ended.store(true, Ordering::Release);
        self.0.view.update(Membership::end);
        self.0.ended.notify_waiters();
        let mut endpoint = self.0.endpoint.lock();
        let mut held_up = Vec::new();
        endpoint.release_users();
        self.0.callers.lock().clear();
        pass_signals(&mut endpoint, &mut held_up);
        drop(endpoint);
        held_up.into_iter().for_each(Waker::wake);
        self.0.became_ready.notify_waiters();
    }

    /// Returns true once the node has stopped.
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
        let tenant = share.map(Publisher::tenant).unwrap_or_default();
        self.0.act_for(share, wakers, |endpoint, _| {
            messages.iter().map(|one| endpoint.publish(one, reach, tenant)).collect()
        })
    }

    /// Returns true if other nodes have members of a share group, given as `$share/GROUP/FILTER`, who may read the
    /// topic.
    #[must_use]
    pub fn has_members(&self, group: &str, topic: &str) -> bool {
        self.0.endpoint.lock().mesh.has_members(group, topic)
    }

    /// Returns true if other nodes have subscribers for a topic, beside replicated sessions.
    #[must_use]
    pub fn has_subscribers(&self, topic: &str) -> bool {
        self.has_routes() && self.0.endpoint.lock().mesh.has_subscribers(topic)
    }

    /// Adds a subscriber of this node for each of the filters to the routes of the cluster. Shared subscriptions are
    /// given as `$share/GROUP/FILTER`. Returns the confirmation that the SUBACK waits for; `None` if there is no wait.
    pub(crate) fn subscribe<'f>(&self, filters: impl Iterator<Item = &'f str>) -> Option<Arc<Confirmation>> {
        self.0.act_now(|endpoint, now_ms| endpoint.subscribe(now_ms, filters))
    }

    /// Returns a confirmation that all nodes know the routes of this one; `None` if they do already.
    #[must_use]
    pub fn routes_known(&self) -> Option<Arc<Confirmation>> {
        self.subscribe(std::iter::empty())
    }

    /// Tells the other nodes that a subscriber is gone.
    pub(crate) fn unsubscribe<'f>(&self, filters: impl Iterator<Item = &'f str>) {
        self.0.act_now(|endpoint, now_ms| filters.for_each(|filter| endpoint.mesh.unsubscribe(now_ms, filter)));
    }

    /// Returns the name of a node for people.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> String {
        self.0.endpoint.lock().name_of(node)
    }

    /// Answers messages of other nodes: accepted, or refused with a reason code of MQTT 5.0.
    pub fn answer(&self, answers: &[(ReplyTo, impl Clone + Into<Reply>)]) {
        if !answers.is_empty() {
            self.0.act_now(|endpoint, _| endpoint.answer(answers));
        }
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

    /// Returns true if the view can be trusted. After a start or a pause, another node may be the leader of a queue.
    #[must_use]
    pub fn is_awake(&self, now_ms: u64) -> bool {
        self.is_ready() && !self.membership().is_waking(now_ms)
    }

    /// Returns true if the cluster has begun with this node.
    #[must_use]
    pub fn is_first(&self) -> bool {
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
        self.0.act_now(|endpoint, now_ms| endpoint.mesh.forget(now_ms, node));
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

    /// Lets the other nodes [forget](Self::forget) this one. The caller must have handed over all that the node has,
    /// and stops it next. This is the last step of the broker's command `leave`.
    pub async fn leave(&self) {
        self.0.host.set_departure(self.node(), Some(Departure::Removed));
        if let Some(known) = self.routes_known() {
            // A node that does not answer hears of it from the others.
            let _ = known.wait().await;
        }
    }

    /// Returns true if this node knows that it was forgotten, and has not heard since that it may return.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.0.host.departure(self.node()) == Some(Departure::Removed)
    }

    /// Waits until the connected nodes have all messages of this one, half a second at most. For a node that is about
    /// to stop.
    pub async fn finish(&self) {
        const TIMEOUT: Duration = Duration::from_millis(500);
        const PAUSE: Duration = Duration::from_millis(5);
        let is_idle = || self.0.act_now(|endpoint, now_ms| endpoint.is_idle(now_ms));
        let all_is_sent = async {
            while !is_idle() {
                tokio::time::sleep(PAUSE).await;
            }
        };
        // Frames that are not sent in time are lost, as on a broken link.
        let _ = tokio::time::timeout(TIMEOUT, all_is_sent).await;
    }

    /// Returns all nodes of the cluster, this one first.
    #[must_use]
    pub fn peers(&self) -> Vec<Peer> {
        self.0.endpoint.lock().peers(self.0.now_ms())
    }

    /// Returns true once a node has answered at each seed, and each other node has sent all its rows.
    #[must_use]
    pub fn has_met_all(&self) -> bool {
        self.0.endpoint.lock().mesh.has_met_all()
    }

    /// Returns true if this node is one of its own seeds, and has waited long enough for the seeds that do not answer.
    #[must_use]
    pub fn has_waited_for_seeds(&self) -> bool {
        self.0.endpoint.lock().mesh.has_waited_for_seeds(self.0.now_ms())
    }

    /// Connects to a member at an address that this node does not know, and returns the member's name. The two nodes
    /// then exchange and store their current addresses.
    ///
    /// # Errors
    /// Fails if no other member of this cluster answers at the address.
    pub async fn reconnect(&self, address: &str) -> Result<String, Diagnostic> {
        driver::reconnect(&self.0, address).await
    }

    /// Returns true if any other node has sent all its rows.
    #[must_use]
    pub fn has_rows_of_a_peer(&self) -> bool {
        self.0.endpoint.lock().mesh.has_rows_of_a_peer()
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

/// # Calls to other nodes
impl Cluster {
    /// Calls the handler `name` at a node, and returns its reply. Waits for as long as that node answers heartbeats.
    ///
    /// # Errors
    /// See [`NoReply`].
    pub async fn call_bytes(&self, node: NodeId, name: &str, body: impl Into<Bytes>) -> Result<Bytes, NoReply> {
        let (arrival, reply) = self.begin_call(node, name, body.into()).ok_or(NoReply::Unsent)?;
        let has_arrived = || arrival.is_complete() && !arrival.is_unanswered();
        reply.await.map_err(|_| if has_arrived() { NoReply::Unanswered } else { NoReply::Unconfirmed })
    }

    /// Does the same for a typed call.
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
        // Under the lock, so that neither the reply nor a stop comes before the caller is listed.
        self.0.act_now(|endpoint, _| {
            if self.has_ended() {
                return None;
            }
            let arrival = endpoint.try_send_to(node, request.parcel())?;
            let (reply, receiver) = oneshot::channel();
            self.0.callers.lock().insert(number, Caller { node, term, reply });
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
    /// Sends a request. The confirmation is [unanswered](Confirmation::then) if the node is or falls silent; the
    /// request may still arrive later.
    pub fn send<R: Request>(&self, node: NodeId, request: &R) -> Arc<Confirmation> {
        let parcel = Encoded::new(request).parcel();
        self.0.act_now(|endpoint, now_ms| endpoint.send_to(now_ms, node, parcel))
    }

    /// Sends a request to all other nodes, and ignores their answers. A node that is silent gets the request later.
    pub fn tell_all<R: Request>(&self, request: &R) {
        let Parcel { bytes, content, .. } = Encoded::new(request).parcel();
        self.0.act_now(|endpoint, _| endpoint.mesh.tell_all(bytes, &content));
    }

    /// Sends a request. Returns `None` if the request was not sent, and never arrives.
    pub(crate) fn try_send<R: Request>(&self, node: NodeId, request: &Encoded<R>) -> Option<Arc<Confirmation>> {
        self.0.act_now(|endpoint, _| endpoint.try_send_to(node, request.parcel()))
    }

    /// Sends the reply to a call, which waits in memory while the caller's node does not answer. Returns false if the
    /// reply was not sent, and never arrives.
    pub(crate) fn send_reply(&self, node: NodeId, reply: &Message) -> bool {
        self.0.act_now(|endpoint, _| {
            // A waiting reply must leave the reserve to the notices that follow the end of a cut.
            let at_once = Parcel { may_use_reserve: true, ..own_parcel(reply) };
            endpoint.mesh.send_to(node, at_once).is_some() || endpoint.mesh.send_or_keep(node, own_parcel(reply))
        })
    }
}

/// # For frontends
impl Cluster {
    /// Returns true while rows of another node have arrived only in part. A replaced row may be missing until then.
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.0.endpoint.lock().mesh.is_partial()
    }

    /// Returns true while rows or messages from before a new connection are on their way from a node that answers.
    #[must_use]
    pub fn has_backlog(&self) -> bool {
        self.0.endpoint.lock().mesh.has_backlog()
    }

    /// Records that messages for a node have waited for seconds before they could be sent.
    pub(crate) fn note_long_wait(&self, node: NodeId) {
        self.0.endpoint.lock().mesh.handle_long_wait(self.0.now_ms(), node);
    }

    /// Adds an interest in the topics of a filter, or in those within a scope. Interests are counted.
    pub fn add_interest(&self, interest: Interest, filter: &str, scope: Option<&Arc<Scope>>) {
        self.0.act_now(|endpoint, now_ms| endpoint.mesh.add_interest(now_ms, interest, filter, scope));
    }

    /// Removes an interest that was added with the same arguments.
    pub fn remove_interest(&self, interest: Interest, filter: &str, scope: Option<&Arc<Scope>>) {
        self.0.act_now(|endpoint, now_ms| endpoint.mesh.remove_interest(now_ms, interest, filter, scope));
    }

    /// Sends the copy of a message to one node, where it arrives with `addressees` in its [`Audience`]. The
    /// confirmation is [unanswered](Confirmation::then) if the node is or falls silent; the copy may still arrive
    /// later. The caller wakes `wakers`.
    pub fn send_copy(
        &self,
        node: NodeId,
        message: Message,
        addressees: &Addressees,
        wakers: &mut Vec<Waker>,
    ) -> Arc<Confirmation> {
        let addressees = addressees.encode_to_vec();
        let bytes = message.len() + addressees.len();
        let audience = Audience { addressees: Some(addressees.into()), ..Audience::default() };
        let parcel = Parcel::new(bytes, audience, Forwarded { message, qos: 1, retain: false });
        self.0.act(wakers, |endpoint, now_ms| endpoint.send_to(now_ms, node, parcel))
    }

    /// Sends a notice from this node. The receiver answers once the notice is carried out.
    pub fn send_notice(&self, node: NodeId, notice: Notice) -> Arc<Confirmation> {
        self.send(node, &Notice { from: self.node().0, ..notice })
    }

    /// Tells all nodes whether the local node is draining. A restart ends the draining. A witness is always draining,
    /// so that it gets no sessions.
    pub fn set_draining(&self, is_draining: bool) {
        self.change_member(|member| member.is_draining = is_draining || member.is_witness);
    }

    /// Changes what all nodes know about this one.
    pub fn change_member(&self, change: impl FnOnce(&mut Member)) {
        self.0.act_now(|endpoint, now_ms| endpoint.change_member(now_ms, change));
    }
}

/// # Shares of the links
///
/// A frontend [charges](Self::charge) a user with the growth of [`busy_bytes`](Self::busy_bytes) while it handles the
/// input of that user. It handles no further publish until [`await_share`](Self::await_share) allows.
impl Cluster {
    /// Returns the bytes that were ever added to busy links.
    #[must_use]
    pub fn busy_bytes(&self) -> u64 {
        self.0.busy_bytes.load(Ordering::Relaxed)
    }

    /// Charges a user with bytes for the links, which count only while a link is busy. Returns the number of the busy
    /// period.
    pub fn charge(&self, share: &LinkShare, bytes: usize) -> u64 {
        let endpoint = self.0.endpoint.lock();
        let load = endpoint.load();
        load.charge(&mut share.usage.lock(), bytes);
        load.period()
    }

    /// Returns the number of the present busy period if a user has spent its share of it.
    #[must_use]
    pub fn spent_period(&self, share: &LinkShare) -> Option<u64> {
        if !share.usage.lock().has_bytes() {
            return None; // the usual case needs no lock that users share
        }
        let endpoint = self.0.endpoint.lock();
        let load = endpoint.load();
        load.is_spent(&mut share.usage.lock()).then(|| load.period())
    }

    /// Returns the confirmation that a user has a share again; `None` if the user has one now.
    #[must_use]
    pub fn await_share(&self, share: &LinkShare) -> Option<Arc<Confirmation>> {
        let mut endpoint = self.0.endpoint.lock();
        // Under the lock, because a stop releases only those who wait by then.
        if self.has_ended() { None } else { endpoint.await_share(&mut share.usage.lock()) }
    }
}

/// # The replicated table
impl Cluster {
    /// Writes the rows that the last process has saved. Deletions get a part of the node's memory limit.
    pub(crate) fn restore_rows(&self, saved: &Mutex<SavedRows>, memory_bytes_max: usize) {
        let (found, writers) = saved.lock().take_found();
        let steady_time = self.0.clock.steady_time();
        self.0.act_now(|endpoint, now_ms| {
            endpoint.mesh.limit_deletions(memory_bytes_max / DELETIONS_MEMORY_PART);
            writers.into_iter().for_each(|writer| endpoint.mesh.restore_writer(writer));
            for SavedRow { key, value, stamp, saved_at } in found {
                endpoint.mesh.restore(now_ms, &key, value, stamp, steady_time.ms_since(saved_at));
            }
        });
    }

    /// Hands the changed rows to the store, if there is one.
    pub(crate) fn save_rows(&self, saved: &Mutex<SavedRows>, storage: Option<&NodeStorage>) {
        // The lock spans taking and saving, so an empty result means that the store has the changes.
        let mut saved = saved.lock();
        let changes = self.0.endpoint.lock().mesh.take_unsaved();
        if let Some(storage) = storage {
            saved.save(storage, self.0.clock.steady_time(), changes);
        }
    }

    /// Makes all later stamps of this node later than `stamp`.
    pub fn observe(&self, stamp: Stamp) {
        self.0.act_now(|endpoint, now_ms| endpoint.mesh.observe(now_ms, stamp));
    }

    /// Returns the stamp of this moment, by the cluster time.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        self.0.endpoint.lock().mesh.feed().stamp(self.0.now_ms())
    }

    /// Returns the stamp for a new retained message, which is above that of the topic's present message.
    #[must_use]
    pub fn next_retained_stamp(&self, topic: &str) -> Stamp {
        self.0.endpoint.lock().mesh.next_stamp(self.0.now_ms(), &retained_key(topic))
    }

    /// Returns the stamp for a retained will from the store. A node that lacks the rows of the others since its start
    /// dates the will by the end of its last process, because the client may have gone on elsewhere.
    #[must_use]
    pub fn stored_will_stamp(&self, topic: &str) -> Stamp {
        let ended_at = self.0.clock.last_cluster_time().map(|last| last.plus_ms(WILL_AFTER_COMMIT_MS));
        let past = |ended_at| self.0.endpoint.lock().mesh.past_stamp(self.0.now_ms(), &retained_key(topic), ended_at);
        ended_at.and_then(past).unwrap_or_else(|| self.next_retained_stamp(topic))
    }

    /// Returns true if no member has been away of late. Only then may old deletions be forgotten.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.0.endpoint.lock().mesh.is_whole(self.0.now_ms())
    }

    /// Returns the time of the values that this node had before it was in a cluster. They are older than all others.
    ///
    /// A joining node thus adds its keys, and replaces no value that was written in the cluster. Between two values
    /// from before, that of the cluster's first node wins, and otherwise that of the higher node.
    #[must_use]
    pub fn first_stamp(&self) -> Stamp {
        Stamp { time: ClusterTime::from_ms(self.0.is_first.into()), node: self.node() }
    }

    /// Replaces the retained message of a topic at all nodes. An empty payload deletes the message. Returns the
    /// confirmation that the publisher's acknowledgement waits for; `None` if there is no wait.
    pub fn retain(&self, message: &Forwarded, stamp: Stamp) -> Option<Arc<Confirmation>> {
        self.0.act_now(|endpoint, now_ms| endpoint.retain(now_ms, message, stamp))
    }

    /// Returns the retained message of a topic, with the time of its publish; `None` in place of the message after its
    /// deletion.
    #[must_use]
    pub fn retained(&self, topic: &str) -> Option<(Option<Forwarded>, Stamp)> {
        let endpoint = self.0.endpoint.lock();
        let (value, stamp) = endpoint.mesh.row(&retained_key(topic))?;
        let message = match value {
            Some(Common::Retained(message)) => Some(message.clone()),
            _ => None,
        };
        Some((message, stamp))
    }

    /// Changes a value that all nodes have, or deletes it. A later value stays.
    pub(crate) fn put(&self, table: &str, key: &str, value: Option<&[u8]>, stamp: Stamp) {
        let value = value.map(|value| Common::Text(value.into()));
        self.0.act_now(|endpoint, now_ms| endpoint.mesh.write_at(now_ms, &common_key(table, key), value, stamp));
    }

    /// Replaces or deletes the present value at all nodes.
    pub(crate) fn put_now(&self, table: &str, key: &str, value: Option<&[u8]>) {
        let key = common_key(table, key);
        let value = value.map(|value| Common::Text(value.into()));
        self.0.act_now(|endpoint, now_ms| {
            endpoint.mesh.write_at(now_ms, &key, value, endpoint.mesh.next_stamp(now_ms, &key))
        });
    }

    /// Returns a value that all nodes have, with the time of its change; `None` in place of the value after its
    /// deletion.
    pub(crate) fn value(&self, table: &str, key: &str) -> Option<(Option<Box<[u8]>>, Stamp)> {
        self.text(&common_key(table, key))
    }

    /// Returns the [value](Self::value) of an entry of a shared table.
    pub(crate) fn table_row(&self, table: &str, key: &str) -> Option<(Option<Box<[u8]>>, Stamp)> {
        self.value(TABLES, &table_key(table, key))
    }

    fn text(&self, key: &[u8]) -> Option<(Option<Box<[u8]>>, Stamp)> {
        let endpoint = self.0.endpoint.lock();
        let (value, stamp) = endpoint.mesh.row(key)?;
        let text = match value {
            Some(Common::Text(text) | Common::Session(text)) => Some(text.clone()),
            _ => None,
        };
        Some((text, stamp))
    }

    /// Writes or deletes a row about a session at all nodes. A row with the same stamp or a later one stays.
    pub fn put_session_row(&self, key: &str, value: Option<&[u8]>, stamp: Stamp) {
        let value = value.map(|value| Common::Session(value.into()));
        self.0.act_now(|endpoint, now_ms| endpoint.mesh.write_at(now_ms, &session_key(key), value, stamp));
    }

    /// Returns a claim that replaces the present row of a key, and the claims that the node has
    /// [observed](Self::observe).
    #[must_use]
    pub fn next_claim(&self, key: &str) -> Stamp {
        let now = self.stamp();
        let least = self.session_row(key).map_or(ClusterTime::ZERO, |(_, last)| last.time.plus_ms(1));
        claim::of(Stamp { time: now.time.max(least), ..now })
    }

    /// Returns a row about a session, with its stamp; `None` in place of the value after a deletion.
    #[must_use]
    pub fn session_row(&self, key: &str) -> Option<(Option<Box<[u8]>>, Stamp)> {
        self.text(&session_key(key))
    }

    /// Returns the keys of the rows about sessions that begin with `prefix`, without deletions.
    #[must_use]
    pub fn session_keys(&self, prefix: &str) -> Vec<Box<str>> {
        let keys = self.0.endpoint.lock().mesh.keys(&session_key(prefix));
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
            // Configured addresses may be the only ones that the operator wants the cluster to use.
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

    /// Returns the time for the state machines.
    fn now_ms(&self) -> u64 {
        self.base_ms + self.clock.now_ms()
    }

    /// Passes an input to the state machines, and carries out everything that follows.
    fn act<R>(self: &Arc<Self>, wakers: &mut Vec<Waker>, input: impl FnOnce(&mut NodeEndpoint, u64) -> R) -> R {
        self.act_for(None, wakers, input)
    }

    /// Like [`act`](Self::act), for the user with this share of the links.
    fn act_for<R>(
        self: &Arc<Self>,
        share: Option<&LinkShare>,
        wakers: &mut Vec<Waker>,
        input: impl FnOnce(&mut NodeEndpoint, u64) -> R,
    ) -> R {
        let mut endpoint = self.endpoint.lock();
        let now_ms = self.clock.now_ms();
        let result = input(&mut endpoint, self.base_ms + now_ms);
        self.follow_input(endpoint, now_ms, share, wakers);
        result
    }

    /// Takes the outputs of the state machines after an input, releases their lock, and carries the outputs out.
    fn follow_input(
        self: &Arc<Self>,
        mut endpoint: MutexGuard<'_, NodeEndpoint>,
        now_ms: u64,
        share: Option<&LinkShare>,
        wakers: &mut Vec<Waker>,
    ) {
        let mesh_ms = self.base_ms + now_ms;
        self.clock.advance_cluster_time(endpoint.mesh.time(self.base_ms));
        let todo = endpoint.poll(now_ms, share);
        pass_signals(&mut endpoint, wakers);
        self.busy_bytes.store(endpoint.busy_bytes(), Ordering::Relaxed);
        let has_unsaved = endpoint.mesh.feed().has_unsaved();
        let mut has_new_view = false;
        // Under the lock, so that a waiter whom a change has woken finds the new view.
        if endpoint.mesh.take_member_change() {
            has_new_view = self.observe(&endpoint);
            self.compare_clocks(&mut endpoint, mesh_ms); // before a log dates a record with the new node in its chain
        }
        // Under the lock, because the outputs may promise another node that publishers here reach its subscribers.
        self.has_routes.store(endpoint.mesh.has_routes(), Ordering::Release);
        let is_ready = !self.is_ready.load(Ordering::Relaxed) && endpoint.is_ready(mesh_ms);
        drop(endpoint);
        if is_ready {
            self.is_ready.store(true, Ordering::Release);
            self.became_ready.notify_waiters();
        }
        // Before the owner of a row stores its own part, so that a crash in between loses no deletion.
        if has_unsaved {
            self.host.save_rows(&Cluster(Arc::clone(self)));
        }
        self.carry_out(todo, has_new_view);
    }

    /// Passes the present members to the view. Returns true if the view has changed.
    fn observe(&self, endpoint: &NodeEndpoint) -> bool {
        let observation = endpoint.observation(self.now_ms());
        self.callers.lock().retain(|_, caller| caller.may_get_reply(&observation.members));
        self.view.update(|membership| membership.handle_members(self.clock.now_ms(), &observation))
    }

    /// Gives the state machine the local wall clock, and the node's clock the time on which the cluster agrees.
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

    /// Carries out what must not happen under the lock.
    fn carry_out(self: &Arc<Self>, todo: Todo, has_new_view: bool) {
        let Todo { dials, arrived, remarks, retained, sessions, common, change, dropped } = todo;
        dials.into_iter().for_each(|target| driver::dial(self, target));
        remarks.iter().for_each(driver::log);
        if dropped > 0 {
            self.host.count_dropped(dropped);
        }
        if has_new_view {
            self.host.change_nodes();
        }
        if arrived.is_empty() && change.is_none() && common.is_empty() {
            return;
        }
        let host = &self.host;
        let cluster = Cluster(Arc::clone(self));
        common.iter().for_each(|(table, key)| host.change(&cluster, table, key));
        if let Some(number) = change {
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

/// Passes the signals of the endpoint to the confirmations. The caller wakes `wakers` after it has released the lock.
fn pass_signals(endpoint: &mut NodeEndpoint, wakers: &mut Vec<Waker>) {
    for signal in endpoint.signals() {
        match signal {
            Signal::Wake(waker) => wakers.push(waker),
            Signal::ExpectAnother(confirmation) => confirmation.expect_another(),
            Signal::Answer(confirmation, answer) => wakers.extend(confirmation.answer(answer)),
            Signal::GiveUp(confirmation) => wakers.extend(confirmation.give_up()),
        }
    }
}
