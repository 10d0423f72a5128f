//! State shared by a bridge's tasks.

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use primer::{
    Delivery, Table,
    frontend::definitions::{DefinitionFile, DefinitionKind},
};
use primer_broker::{
    access::Identity,
    bridging::{BridgeHandle, OutletState},
    cluster::host_name,
};
use primer_core::recent_map::RecentMap;
use primer_diagnostic::Diagnostic;
use primer_dial::Server;
use primer_mqtt::Version;
use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

use crate::{
    limits::{ECHOES, REPLAY_PAUSE, REPLAY_PAUSE_MAX, REPLAY_SMALL_MAX},
    outbox::LaneSpec,
    plan::BridgePlan,
    status::{BridgeCounters, Phase},
    upgrade,
};

/// Name of the shared table. The key `NAME` holds a bridge's definition, and the keys `NAME/...` hold its other state.
pub(crate) const TABLE: &str = "$bridges";

/// Key of the site ID, which prefixes default client IDs. It is kept even after all bridges are deleted.
const SITE_ID: &str = "/site";
/// Persistent state key: true once the bridge has connected.
const MET: &str = "met";
/// Persistent state key: when the remote last lost the session, in seconds since the Unix epoch.
const LOST: &str = "lost";

/// Function that opens a byte stream to a server.
pub type Dialer = Arc<dyn Fn(Server) -> DialFuture + Send + Sync>;
/// Future returned by a [`Dialer`]. Its error is shown to the operator.
pub type DialFuture = Pin<Box<dyn Future<Output = Result<primer_dial::DialedStream, Diagnostic>> + Send>>;

/// What a bridge's connections should be doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RunRequest {
    Run,
    /// Disconnect and stay idle. The phase says why.
    Rest(Phase),
    /// Stop by the deadline because the broker is shutting down. An in-memory outbox is drained first.
    Stop {
        until: Instant,
        sends_backlog: bool,
    },
    /// Stop and end the session on the remote.
    Remove,
}

#[derive(Debug, Clone)]
pub(crate) struct LinkDirectives {
    pub(crate) plan: Arc<BridgePlan>,
    pub(crate) lanes: Arc<[LaneSpec]>,
    pub(crate) request: RunRequest,
    /// Number of times an immediate retry has been requested.
    pub(crate) retries: u64,
}

/// State of one connection, as reported to the operator.
#[derive(Debug, Clone, Default)]
pub(crate) struct BridgeLinkState {
    pub(crate) phase: Phase,
    pub(crate) address: String,
    pub(crate) error: Option<String>,
    pub(crate) retry_at: Option<Instant>,
    pub(crate) version: Option<Version>,
    /// Human-readable description of the remote's limits.
    pub(crate) terms: String,
    pub(crate) window: usize,
    pub(crate) in_flight: usize,
    pub(crate) ack_ms: Option<f64>,
    /// Problems with an open connection, keyed by subject.
    pub(crate) problems: BTreeMap<String, String>,
    /// Last failure logged for each address.
    pub(crate) logged: BTreeMap<String, String>,
}

pub(crate) struct Bridge {
    pub(crate) name: String,
    pub(crate) broker: BridgeHandle,
    pub(crate) identity: Arc<Identity>,
    pub(crate) outlet: Arc<OutletState>,
    pub(crate) dialer: Dialer,
    pub(crate) orders: watch::Sender<LinkDirectives>,
    pub(crate) counters: Mutex<BridgeCounters>,
    /// Number of messages the remote accepted on the first attempt, across all connections.
    pub(crate) accepted: AtomicU64,
    /// State of each connection, keyed by its index.
    pub(crate) links: Mutex<BTreeMap<usize, BridgeLinkState>>,
    /// Number of echoes still expected from the remote, keyed by a hash of the topic and payload.
    pub(crate) echoes: Mutex<RecentMap<u32>>,
    /// True if an operator has requested the remote's retained messages.
    pub(crate) wants_replay: AtomicBool,
    /// True if the remote may have lost this broker's retained messages.
    pub(crate) remote_lacks_retained: AtomicBool,
    /// True if the supervisor must copy all retained messages to the outbox again.
    pub(crate) wants_copy: AtomicBool,
    /// Earliest time at which that copy may start.
    pub(crate) copy_at: Mutex<Option<Instant>>,
    /// True if this broker has another MQTT bridge, through which a message could loop back or arrive twice.
    pub(crate) has_sibling: AtomicBool,
    /// Site ID to use if none is stored yet.
    new_site_id: String,
    /// Wakes the supervisor.
    changed: Arc<Notify>,
}

/// Services shared by all of a broker's bridges.
#[derive(Clone)]
pub(crate) struct BridgeServices {
    pub(crate) broker: BridgeHandle,
    pub(crate) dialer: Dialer,
    /// Seed for the delays between connection attempts.
    pub(crate) seed: u64,
    /// Wakes the task that ticks the supervisors.
    pub(crate) changed: Arc<Notify>,
}

/// Returns the site ID to use if none is stored yet. Sites flashed from the same image share a hostname, so a suffix is
/// added.
fn new_site_id(BridgeServices { broker, seed, .. }: &BridgeServices) -> String {
    let entries = broker.node().backend().find_shared_table(TABLE).map(|table| table.entries(""));
    if upgrade::has_used_host_name(&BTreeMap::from_iter(entries.unwrap_or_default())) {
        return upgrade::host_name();
    }
    // Without a data directory, a random suffix would change on every restart.
    let suffix = if broker.node().backend().storage().is_some() { *seed } else { broker.machine_fingerprint() };
    format!("{}-{:08x}", host_name(), suffix as u32)
}

/// Returns how long to pause after replaying `topics` retained messages in either direction, or `None` if the replay
/// was small.
pub(crate) fn pause_after(topics: usize) -> Option<Duration> {
    let pause = REPLAY_PAUSE.saturating_mul(topics.try_into().unwrap_or(u32::MAX));
    (topics >= REPLAY_SMALL_MAX).then_some(pause.min(REPLAY_PAUSE_MAX))
}

impl Bridge {
    pub(crate) fn new(name: &str, around: &BridgeServices, orders: LinkDirectives) -> Self {
        let BridgeServices { broker, dialer, changed, .. } = around.clone();
        Self {
            name: name.to_owned(),
            broker,
            identity: BridgeHandle::identity(name),
            outlet: Arc::default(),
            dialer,
            orders: watch::Sender::new(orders),
            counters: Mutex::default(),
            accepted: AtomicU64::new(0),
            links: Mutex::default(),
            echoes: Mutex::new(RecentMap::new(ECHOES.0, ECHOES.1)),
            wants_replay: AtomicBool::new(false),
            remote_lacks_retained: AtomicBool::new(false),
            wants_copy: AtomicBool::new(false),
            copy_at: Mutex::default(),
            has_sibling: AtomicBool::new(false),
            new_site_id: new_site_id(around),
            changed,
        }
    }

    /// Returns the span for the bridge's tasks. It has no parent, because a client's command may start the task.
    pub(crate) fn span(&self) -> tracing::Span {
        tracing::error_span!(parent: None, "bridge", bridge = self.name)
    }

    /// Returns the file that defines this bridge, if any.
    pub(crate) fn definition_file(&self) -> Option<DefinitionFile> {
        let files = self.broker.node().backend().definition_files();
        files.containing(&DefinitionKind::Bridge.key(&self.name)).into_iter().next()
    }

    /// Returns a connection's client ID. The default is the same on all nodes and survives a restore.
    pub(crate) fn client_id(&self, plan: &BridgePlan, index: usize) -> String {
        let fixed = plan.definition.client_id.clone().or_else(|| self.recall(upgrade::CLIENT_ID));
        let first = fixed.unwrap_or_else(|| {
            let stored = self.table().get(SITE_ID).and_then(|json| serde_json::from_slice::<String>(&json).ok());
            format!("{}.{}", stored.as_ref().unwrap_or(&self.new_site_id), self.name)
        });
        if index == 0 { first } else { format!("{first}-{}", index + 1) }
    }

    /// Stores the site ID before its first use. Only the connecting node does this, so that nodes don't race.
    pub(crate) fn store_site_id(&self) {
        if self.table().get(SITE_ID).is_none()
            && let Err(error) = self.table().set(SITE_ID, serde_json::to_vec(&self.new_site_id).ok().as_deref())
        {
            tracing::warn!(%error, "failed to store site ID; default client IDs may change after a restart");
        }
    }

    /// Records a new connection and whether the remote may be missing this broker's retained messages. That is the case
    /// if it lost the session, or if `may_have_gone_back` is set: after a crash, mosquitto restarts from its last
    /// snapshot, with the session intact but with stale values.
    pub(crate) fn record_session(&self, is_lost: bool, may_have_gone_back: bool) {
        if !self.recall::<bool>(MET) {
            return;
        }
        self.remote_lacks_retained.fetch_or(is_lost || may_have_gone_back, Ordering::Relaxed);
        if is_lost {
            self.remember(LOST, &(self.broker.node().backend().clock().unix_ms() / 1000));
        }
    }

    pub(crate) fn record_connection(&self) {
        self.remember(MET, &true);
    }

    pub(crate) fn session_lost_unix_s(&self) -> u64 {
        self.recall(LOST)
    }

    /// Schedules a resend of the retained messages if the remote may be missing them. Call this after the remote's own
    /// retained messages have arrived, so that a stale local value does not overwrite a newer remote one.
    pub(crate) fn schedule_retained_resend(&self) {
        if self.remote_lacks_retained.swap(false, Ordering::Relaxed) {
            self.wants_copy.store(true, Ordering::Relaxed);
            self.changed.notify_one();
        }
    }

    /// Updates a connection's state and wakes the supervisor if the phase changed.
    pub(crate) fn show(&self, index: usize, change: impl FnOnce(&mut BridgeLinkState)) {
        let mut links = self.links.lock();
        let state = links.entry(index).or_default();
        let before = state.phase;
        change(state);
        if state.phase != before {
            self.changed.notify_one();
        }
    }

    /// Counts a message rejected by the remote.
    pub(crate) fn count_refusal(&self, reason: &str) {
        *self.counters.lock().refused.entry(reason.replace(' ', "_")).or_default() += 1;
    }

    /// Dead-letters a message that can never be sent.
    pub(crate) fn give_up(&self, delivery: Delivery, reason: &str, why: &str) {
        self.count_refusal(reason);
        // If the lease has expired, the message is redelivered.
        let _ = delivery.reject(why);
    }

    /// Reads one value from the bridge's persistent state.
    pub(crate) fn recall<T: DeserializeOwned + Default>(&self, part: &str) -> T {
        let value = self.broker.node().backend().find_shared_table(TABLE).and_then(|table| table.get(&self.key(part)));
        value.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
    }

    /// Stores one value in the bridge's persistent state. Skips the write if the value is unchanged.
    pub(crate) fn remember<T: Serialize + DeserializeOwned + Default + PartialEq>(&self, part: &str, value: &T) {
        if self.recall::<T>(part) != *value {
            let json = serde_json::to_vec(value).ok().filter(|_| *value != T::default());
            if let Err(error) = self.table().set(&self.key(part), json.as_deref()) {
                tracing::warn!(bridge = self.name, part, %error, "failed to store bridge state");
            }
        }
    }

    fn table(&self) -> Table {
        self.broker.node().shared_table(TABLE)
    }

    fn key(&self, part: &str) -> String {
        format!("{}/{part}", self.name)
    }
}

impl std::fmt::Debug for Bridge {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Bridge").field(&self.name).finish()
    }
}
