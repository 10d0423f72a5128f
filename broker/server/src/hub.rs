//! State that all connections of a broker share.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU16, AtomicU64, AtomicUsize, Ordering},
    },
    task::{Wake, Waker},
    time::Duration,
};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use primer::internal::{
    cluster::NodeId,
    frontend::{DataPlane, name},
    journal::{Report, Sync},
};
use primer_core::{address::FilterAddress, backlog::Bounds, deadlines::Deadlines};
use primer_mqtt::{ReasonCode, codec::packet::QoS};
use tokio::sync::{Notify, Semaphore};

use crate::{
    access::{self, Authenticator, Decider, Identity, without_secret},
    bans,
    cluster::{replication::Replication, retained_notes::RetainedNotes},
    device_port::DevicePort,
    inspect::{
        audit::Audit,
        incidents::{Event, Incidents},
        model::{AuditEntry, AuditKind, Kind, cut},
        topics::RecentTopics,
        watch::Watch,
    },
    limits::{CONTROL_TASKS_MAX, PUMP_BYTES_MAX},
    loops::{BrokerName, Loops},
    options::Options,
    outlet::Outlets,
    publish::uncommitted::Uncommitted,
    pulls::Pulls,
    quotas::Quotas,
    session::{
        Subscription, authorization,
        keep_alive::{KeepAliveCheck, KeepAlives},
        registry::Registry,
        user_budget::Parties,
        will::WaitingWills,
    },
    sys::{
        counters::{Counters, Gauge},
        denials::Denials,
        repeats::Repeats,
        session_drops::SessionDrops,
    },
};

/// Task of the housekeeper at a set time.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Timer {
    /// Publish the will of a session that has no connection.
    Will(Arc<str>),
    /// End a session that has no connection.
    SessionEnd(Arc<str>),
    /// Disconnect a client at the expiry of its grant.
    GrantEnd(Arc<str>),
    /// Tell other nodes about the positions of a session in logs.
    Positions(Arc<str>),
    /// Let a connection consume from its queues again.
    PauseEnd(Arc<str>),
}

/// State that all connections of a broker share.
pub(crate) struct Hub {
    /// Options in effect, which a reload replaces. The path of a publish reads those of its `Batch`.
    pub(crate) options: ArcSwap<Options>,
    /// True if the node only votes. Each publish asks, so the options are not read for it.
    pub(crate) is_witness: bool,
    /// Limits of each session's queue.
    pub(crate) queue_bounds: ArcSwap<Bounds>,
    pub(crate) plane: DataPlane<Subscription>,
    pub(crate) registry: Registry,
    pub(crate) counters: Counters,
    pub(crate) connections: Gauge,
    pub(crate) session_drops: SessionDrops,
    pub(crate) pulls: Pulls,
    pub(crate) timers: Mutex<Deadlines<Timer>>,
    /// Checks for clients that have been silent for too long.
    pub(crate) keep_alives: Mutex<KeepAlives>,
    /// Moves of data that depend on pending commits.
    pub(crate) uncommitted: Uncommitted,
    pub(crate) waiting_wills: WaitingWills,
    /// Notes about the retained messages of the cluster.
    pub(crate) retained_notes: RetainedNotes,
    /// State of the replicated sessions.
    pub(crate) replication: Replication,
    pub(crate) outlets: Outlets,
    pub(crate) devices: DevicePort,
    pub(crate) quotas: Quotas,
    pub(crate) loops: Arc<Loops>,
    /// Users and addresses that share the budgets.
    pub(crate) parties: Parties,
    /// Notified when the first deadline may have changed.
    pub(crate) timers_changed: Notify,
    pub(crate) authenticator: Arc<dyn Authenticator>,
    pub(crate) decider: Box<dyn Decider>,
    /// Hasher with one seed per process. The fast variant is not suitable: with every fiftieth seed, neighbouring keys
    /// get the same bits, and a sticky share group sent the messages of all publishers to one member.
    pub(crate) hasher: primer::internal::system::HashState,
    /// Secret for the salts of unknown users.
    pub(crate) secret: [u8; 32],
    pub(crate) denials: Denials,
    pub(crate) incidents: Incidents,
    pub(crate) audit: Audit,
    pub(crate) watch: Watch,
    pub(crate) topics: RecentTopics,
    /// Expiry of each listener's certificate, in seconds since 1970.
    pub(crate) certificates: Mutex<BTreeMap<String, i64>>,
    /// Time of the housekeeper's last turn.
    pub(crate) ticked_at_ms: AtomicU64,
    /// Connections by client identifier, for the log.
    pub(crate) arrivals: Repeats,
    /// Connections that were denied, by address, for the log.
    pub(crate) turned_away: Repeats,
    /// Permits for the requests with commands that are executed at the same time.
    pub(crate) control_tasks: Arc<Semaphore>,
    /// Locked while the marker files of the accounts are written.
    pub(crate) marker_writer: Arc<tokio::sync::Mutex<()>>,
    /// True while the node has never had the accounts of its cluster.
    pub(crate) lacks_accounts: AtomicBool,
    /// True while the store of this node fails its devices, and another node is ready for them.
    pub(crate) yields_clients: AtomicBool,
    /// Signal of the command `leave` to the program.
    pub(crate) must_stop: Notify,
    report: OnceLock<Report>,
    me: OnceLock<Weak<Self>>,
    access_changes: AtomicU64,
    reloads: AtomicU16,
    unread_bytes_max: AtomicUsize,
    stopping: AtomicBool,
    cutting: AtomicBool,
    /// Notified when the broker begins to stop.
    pub(crate) stop: Notify,
}

/// Returns the regular content of a connection's buffer, and one packet that is accepted below that limit.
fn unread_bytes_max(options: &Options) -> usize {
    options.outbox_bytes_max.max(PUMP_BYTES_MAX).saturating_add(options.protocol.packet_bytes_max as usize)
}

impl Hub {
    pub(crate) fn new(
        options: Options,
        authenticator: Arc<dyn Authenticator>,
        decider: Box<dyn Decider>,
        secret: [u8; 32],
    ) -> Self {
        let node = DataPlane::new(&options.node);
        let queue_bounds = ArcSwap::from_pointee(options.queue);
        Self {
            loops: Arc::new(Loops::new(&secret, options.data.as_ref().map(|data| &*data.directory))),
            replication: Replication::new(&options.cluster),
            unread_bytes_max: AtomicUsize::new(unread_bytes_max(&options)),
            is_witness: options.cluster.node.is_witness,
            options: ArcSwap::from_pointee(options),
            queue_bounds,
            plane: node,
            registry: Registry::default(),
            counters: Counters::default(),
            connections: Gauge::default(),
            pulls: Pulls::default(),
            session_drops: SessionDrops::default(),
            timers: Mutex::new(Deadlines::new()),
            keep_alives: Mutex::default(),
            uncommitted: Uncommitted::default(),
            waiting_wills: WaitingWills::default(),
            retained_notes: RetainedNotes::default(),
            outlets: Outlets::default(),
            devices: DevicePort::default(),
            quotas: Quotas::default(),
            parties: Parties::default(),
            timers_changed: Notify::new(),
            authenticator,
            decider,
            hasher: primer::internal::system::hash_state(),
            secret,
            denials: Denials::default(),
            incidents: Incidents::default(),
            audit: Audit::default(),
            watch: Watch::default(),
            topics: RecentTopics::default(),
            certificates: Mutex::default(),
            ticked_at_ms: AtomicU64::new(0),
            arrivals: Repeats::default(),
            turned_away: Repeats::default(),
            control_tasks: Arc::new(Semaphore::new(CONTROL_TASKS_MAX)),
            report: OnceLock::new(),
            me: OnceLock::new(),
            marker_writer: Arc::default(),
            lacks_accounts: AtomicBool::new(false),
            yields_clients: AtomicBool::new(false),
            must_stop: Notify::new(),
            access_changes: AtomicU64::new(0),
            reloads: AtomicU16::new(0),
            stopping: AtomicBool::new(false),
            cutting: AtomicBool::new(false),
            stop: Notify::new(),
        }
    }

    /// Returns a handle of the hub, for work that continues on another thread.
    pub(crate) fn me(&self) -> Option<Arc<Self>> {
        self.me.get()?.upgrade()
    }

    pub(crate) fn set_me(&self, me: Weak<Self>) {
        // Only the first call has an effect.
        let _ = self.me.set(me);
    }

    /// Returns the name of this node in topics. Nodes of a cluster have the names of their machines by default.
    pub(crate) fn node_name(&self) -> String {
        match self.plane.node.cluster() {
            Some(cluster) => cluster.name().replace(['/', '+', '#'], "_"),
            None => self.options.load().node_name.clone(),
        }
    }

    /// Returns the name of this broker, or of its cluster, in the marks of bridged messages.
    pub(crate) fn broker_name(&self, now_ms: u64) -> BrokerName {
        self.loops.name(&self.plane.node, now_ms)
    }

    /// Returns a name for the broker behind a client with the bridge bit.
    pub(crate) fn name_behind(&self, client_id: &str) -> BrokerName {
        BrokerName::of_foreign(&[self.broker_name(self.plane.clock.now_ms()).as_str().as_bytes(), client_id.as_bytes()])
    }

    /// Records an incident.
    #[cold]
    pub(crate) fn note(&self, event: &Event<'_>) {
        let now_ms = self.plane.clock.now_ms();
        self.incidents.note(now_ms, || self.plane.clock.unix_ms(), event);
        self.watch.tell_event(now_ms, event);
        if let Some(identity) = event.identity.filter(|_| event.is_denial()) {
            let what = format!("{} {}", event.detail, cut(event.topic));
            // An attempt to give commands must not pass for a repetition of a harmless refusal.
            let reason = if event.topic.starts_with("$CONTROL") { cut(event.topic) } else { event.reason };
            self.audit_as(AuditKind::Refusal, identity, reason, what.trim_end());
        }
    }

    /// Adds an entry to the audit trail. The next sweep makes it durable.
    pub(crate) fn audit(&self, kind: AuditKind, by: &Identity, what: &str) {
        self.audit_as(kind, by, cut(what), what);
    }

    /// Adds an entry about another node, which has connected to the cluster port.
    pub(crate) fn audit_node(&self, kind: AuditKind, node: NodeId, from: IpAddr, what: &str) {
        let entry = AuditEntry {
            unix_ms: self.plane.clock.unix_ms(),
            kind,
            node: cut(&self.node_name()).to_owned(),
            user: None,
            client: node.to_string(),
            from: from.to_canonical(),
            what: format!("node {node} {what}"),
            count: 1,
        };
        // A stranger can have a new identifier at each attempt.
        let reason = if kind == AuditKind::Refusal { what.to_owned() } else { entry.what.clone() };
        self.audit.note(&self.plane.node, &reason, entry);
    }

    fn audit_as(&self, kind: AuditKind, by: &Identity, reason: &str, what: &str) {
        // Only a refusal shows a name that is not proven, which may be a secret in the wrong field.
        let user = if kind == AuditKind::Refusal { by.username.as_deref().map(without_secret) } else { by.proven() };
        let user = user.or(by.is_operator.then_some("(operator)"));
        let rest = if cut(what).len() < what.len() { "…" } else { "" };
        let entry = AuditEntry {
            unix_ms: self.plane.clock.unix_ms(),
            kind,
            node: cut(&self.node_name()).to_owned(),
            user: user.map(|name| cut(name).to_owned()),
            client: cut(&by.client_id).to_owned(),
            from: by.peer.ip().to_canonical(),
            what: format!("{}{rest}", cut(what)),
            count: 1,
        };
        self.audit.note(&self.plane.node, reason, entry);
    }

    /// Records a change in the log, in the audit trail, and as an incident.
    pub(crate) fn note_change(&self, by: &Identity, reason: &str, what: &str) {
        tracing::info!(
            "Change by {:?} from {}: {}",
            cut(by.username.as_ref().unwrap_or(&by.client_id)),
            by.peer,
            cut(what).escape_debug()
        );
        self.note(&Event::of(Kind::Change, by, reason, &what));
        self.audit(AuditKind::Change, by, what);
    }

    /// Returns the result of opening the store.
    pub(crate) fn report(&self) -> Option<&Report> {
        self.report.get()
    }

    pub(crate) fn set_report(&self, report: Report) {
        // Only the first call has an effect.
        let _ = self.report.set(report);
    }

    /// Returns the durability that the options set for a topic, if any.
    pub(crate) fn sync_of(&self, topic: &str) -> Option<Sync> {
        let options = self.options.load();
        let rules = options.durability.iter();
        rules.filter(|(filter, _)| primer_core::topic::matches(filter, topic)).map(|(_, sync)| *sync).max()
    }

    /// Returns the number of delayed messages, in the whole cluster.
    pub(crate) fn delayed(&self) -> usize {
        self.plane.node.find_queue(name::DELAYED).map_or(0, |queue| queue.info().messages)
    }

    /// Returns true if neither the authenticator nor the registry has anything against an admitted client.
    pub(crate) fn may_stay(&self, identity: &Identity) -> bool {
        self.authenticator.may_stay(identity) && self.devices.service().is_none_or(|service| service.may_stay(identity))
    }

    /// Returns true if the broker may publish what a client has left with it: a will, or a delayed message.
    pub(crate) fn may_still_publish(&self, by: &Identity, topic: &str, qos: QoS, retain: bool) -> bool {
        let present = self.devices.service().and_then(|service| service.present_identity(by));
        let by = present.as_ref().unwrap_or(by);
        // A bridge does not log in, so no list of users has it.
        let exists = by.is_bridge() || self.may_stay(by);
        exists && !bans::is_banned(&self.plane.node, by) && self.decider.may_publish(by, topic, qos, retain)
    }

    /// Returns the reason to end whatever a login has opened: its user or its credential is gone, or it is banned.
    pub(crate) fn revocation(&self, identity: &Identity) -> Option<ReasonCode> {
        if bans::is_banned(&self.plane.node, identity) {
            return Some(ReasonCode::ADMINISTRATIVE_ACTION);
        }
        let holds = identity.credential.holds() && self.may_stay(identity);
        (!holds).then_some(ReasonCode::NOT_AUTHORIZED)
    }

    /// Ends the connections whose logins are [revoked](Self::revocation). Visits every session.
    pub(crate) fn check_logins(&self) {
        self.note_access_change();
        for session in self.registry.all() {
            authorization::check_login(self, &mut session.lock());
        }
    }

    /// Returns true if `newcomer` may have the session of `owner`. A registered device may always have its own.
    pub(crate) fn may_take_over(&self, owner: &Identity, newcomer: &Identity) -> bool {
        newcomer.grant.as_ref().is_some_and(|grant| grant.revision.is_some())
            || self.authenticator.may_take_over(owner, newcomer)
    }

    /// Returns the number of access changes so far.
    pub(crate) fn access_changes(&self) -> u64 {
        self.access_changes.load(Ordering::SeqCst)
    }

    /// Counts an access change. Must be called before the sessions are checked.
    pub(crate) fn note_access_change(&self) {
        self.access_changes.fetch_add(1, Ordering::SeqCst);
    }

    /// Returns the number of changes of limits and listeners so far. The number wraps around.
    pub(crate) fn reloads(&self) -> u16 {
        self.reloads.load(Ordering::SeqCst)
    }

    /// Counts a change of limits or listeners that is in effect, and wakes the connections, which then follow it.
    pub(crate) fn note_reload(&self) {
        self.unread_bytes_max.fetch_max(unread_bytes_max(&self.options.load()), Ordering::Relaxed);
        self.reloads.fetch_add(1, Ordering::SeqCst);
        for session in self.registry.all().iter().filter(|session| session.is_online()) {
            session.lock().attachment.wake();
        }
    }

    /// Returns the bytes of messages that may wait for a connection through no fault of its client. A reload never
    /// lowers the number, because a buffer may have been filled under the former limits.
    pub(crate) fn unread_bytes_max(&self) -> usize {
        self.unread_bytes_max.load(Ordering::Relaxed)
    }

    /// Returns the reason code for a client that is not authorised.
    pub(crate) fn denial(&self) -> ReasonCode {
        if self.options.load().reveals_denials { ReasonCode::NOT_AUTHORIZED } else { ReasonCode::UNSPECIFIED_ERROR }
    }

    /// Returns true if a denied publish to the topic is dropped for clients whose protocol has no reason code for a
    /// refusal. The state messages of bridges are always dropped, as in mosquitto: few ACL files have a rule for these
    /// messages, and the bridge carries everything else.
    pub(crate) fn drops_denied(&self, topic: &str) -> bool {
        self.options.load().drops_denied || access::is_of_bridges(topic)
    }

    /// Returns the queue or the log that a filter names; `None` for a filter of topics.
    pub(crate) fn address_of<'f>(&self, filter: &'f str) -> Option<FilterAddress<'f>> {
        FilterAddress::of(filter, self.options.load().dialect)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Returns true once the time for a graceful stop is over.
    pub(crate) fn is_cutting(&self) -> bool {
        self.cutting.load(Ordering::Relaxed)
    }

    pub(crate) fn begin_cut(&self) {
        self.cutting.store(true, Ordering::Relaxed);
    }

    pub(crate) fn begin_stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
        self.stop.notify_waiters();
    }

    /// Returns true if a subscription at this node matches a topic.
    pub(crate) fn has_subscribers(&self, topic: &str) -> bool {
        let mut has_match = false;
        self.plane.routes.read().matching(topic, |_| has_match = true);
        has_match
    }

    /// Sets a timer, or moves an existing timer.
    pub(crate) fn arm(&self, at_ms: u64, timer: Timer) {
        let mut timers = self.timers.lock();
        let was_first = timers.next();
        timers.insert(at_ms, timer);
        let is_first = timers.next();
        drop(timers);
        if was_first != is_first {
            self.timers_changed.notify_one();
        }
    }

    /// Schedules a check of a connection for the time at which its client has been silent for too long.
    pub(crate) fn watch_keep_alive(&self, note: KeepAliveCheck, due_ms: u64) {
        let is_first = self.keep_alives.lock().add(self.plane.clock.now_ms(), due_ms, note);
        if is_first {
            self.timers_changed.notify_one();
        }
    }

    pub(crate) fn disarm(&self, timer: &Timer) {
        self.timers.lock().cancel(timer);
    }

    pub(crate) fn uptime(&self) -> Duration {
        Duration::from_millis(self.plane.clock.now_ms())
    }
}

/// Waker of the housekeeper.
struct Alarm(Weak<Hub>);

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        if let Some(hub) = self.0.upgrade() {
            hub.timers_changed.notify_one();
        }
    }
}

/// Returns a waker for the housekeeper.
pub(crate) fn alarm(hub: &Arc<Hub>) -> Waker {
    Waker::from(Arc::new(Alarm(Arc::downgrade(hub))))
}

impl std::fmt::Debug for Hub {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Hub").field("connections", &self.connections.get()).finish_non_exhaustive()
    }
}
