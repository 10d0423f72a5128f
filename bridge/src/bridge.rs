//! State that the tasks of one bridge share.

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
    internal::frontend::{DefinitionFile, DefinitionKind},
};
use primer_broker::{
    access::Identity,
    bridging::{Bridging, OutletState},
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
    plan::Plan,
    status::{BridgeCounters, Phase},
};

/// Shared table. The key `NAME` has the definition of a bridge, and the keys `NAME/...` have further state.
pub(crate) const TABLE: &str = "$bridges";

/// Key of the site ID, which is the first part of default client IDs. It outlives the bridges.
const SITE_ID: &str = "/site";
/// Part of the lasting state: true once the bridge has been connected.
const MET: &str = "met";
/// Part of the lasting state: the time at which the remote has last lost the session, in seconds since 1970.
const LOST: &str = "lost";

/// Function that opens a byte stream to a server.
pub type Dialer = Arc<dyn Fn(Server) -> Dialing + Send + Sync>;
/// Attempt of a [`Dialer`]. The error is shown to the operator.
pub type Dialing = Pin<Box<dyn Future<Output = Result<primer_dial::Link, Diagnostic>> + Send>>;

/// Instruction for the connections of a bridge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RunRequest {
    Run,
    /// Disconnect and wait, for this reason.
    Rest(Phase),
    /// End by a time, because the broker stops. An outbox in memory is sent first.
    Stop {
        until: Instant,
        sends_backlog: bool,
    },
    /// End, and end the session at the remote.
    Remove,
}

#[derive(Debug, Clone)]
pub(crate) struct Orders {
    pub(crate) plan: Arc<Plan>,
    pub(crate) lanes: Arc<[LaneSpec]>,
    pub(crate) request: RunRequest,
    /// Number of requests to try again at once.
    pub(crate) retries: u64,
}

/// State of one connection, for people.
#[derive(Debug, Clone, Default)]
pub(crate) struct LinkState {
    pub(crate) phase: Phase,
    pub(crate) address: String,
    pub(crate) error: Option<String>,
    pub(crate) retry_at: Option<Instant>,
    pub(crate) version: Option<Version>,
    /// Limits of the remote, in words.
    pub(crate) terms: String,
    pub(crate) window: usize,
    pub(crate) in_flight: usize,
    pub(crate) ack_ms: Option<f64>,
    /// Faults of an open connection, by subject.
    pub(crate) problems: BTreeMap<String, String>,
    /// Last failure in the log, by address.
    pub(crate) logged: BTreeMap<String, String>,
}

pub(crate) struct Bridge {
    pub(crate) name: String,
    pub(crate) broker: Bridging,
    pub(crate) identity: Arc<Identity>,
    pub(crate) outlet: Arc<OutletState>,
    pub(crate) dialer: Dialer,
    pub(crate) orders: watch::Sender<Orders>,
    pub(crate) counters: Mutex<BridgeCounters>,
    /// Number of messages that the remote has accepted at the first attempt, on any connection.
    pub(crate) accepted: AtomicU64,
    /// States by the index of the connection.
    pub(crate) links: Mutex<BTreeMap<usize, LinkState>>,
    /// Number of echoes that the remote owes, by the hash of topic and payload.
    pub(crate) echoes: Mutex<RecentMap<u32>>,
    /// True if an operator has asked for the retained messages of the remote.
    pub(crate) wants_replay: AtomicBool,
    /// True if the remote may have lost the retained messages of this broker.
    pub(crate) remote_lacks_retained: AtomicBool,
    /// True if the supervisor has to put all retained messages into the outbox again.
    pub(crate) wants_copy: AtomicBool,
    /// Earliest time for that.
    pub(crate) copy_at: Mutex<Option<Instant>>,
    /// True if this broker has a further bridge to a broker, by which a message could return or arrive twice.
    pub(crate) has_sibling: AtomicBool,
    /// ID that the site gets if it has none yet.
    new_site_id: String,
    /// Wakes the supervisor.
    changed: Arc<Notify>,
}

/// Services that all bridges of a broker use.
#[derive(Clone)]
pub(crate) struct BridgeServices {
    pub(crate) broker: Bridging,
    pub(crate) dialer: Dialer,
    /// Seed of the pauses between attempts.
    pub(crate) seed: u64,
    /// Wakes the task that ticks the supervisors.
    pub(crate) changed: Arc<Notify>,
}

/// Returns the ID that the site gets if it has none yet. Sites that are flashed from one image share their hostname,
/// so a suffix is added.
fn new_site_id(BridgeServices { broker, seed, .. }: &BridgeServices) -> String {
    // Without a data directory, a random suffix would change at each start.
    let suffix = if broker.node().backend().storage().is_some() { *seed } else { broker.machine_fingerprint() };
    format!("{}-{:08x}", host_name(), suffix as u32)
}

/// Returns the pause after a replay of so many retained messages, in either direction; `None` after a small one.
pub(crate) fn pause_after(topics: usize) -> Option<Duration> {
    let pause = REPLAY_PAUSE.saturating_mul(topics.try_into().unwrap_or(u32::MAX));
    (topics >= REPLAY_SMALL_MAX).then_some(pause.min(REPLAY_PAUSE_MAX))
}

impl Bridge {
    pub(crate) fn new(name: &str, around: &BridgeServices, orders: Orders) -> Self {
        let BridgeServices { broker, dialer, changed, .. } = around.clone();
        Self {
            name: name.to_owned(),
            broker,
            identity: Bridging::identity(name),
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

    /// Returns the client ID of a connection. The default is the same on all nodes, and survives a restore.
    pub(crate) fn client_id(&self, plan: &Plan, index: usize) -> String {
        let first = plan.definition.client_id.clone().unwrap_or_else(|| {
            let stored = self.table().get(SITE_ID).and_then(|json| serde_json::from_slice::<String>(&json).ok());
            format!("{}.{}", stored.as_ref().unwrap_or(&self.new_site_id), self.name)
        });
        if index == 0 { first } else { format!("{first}-{}", index + 1) }
    }

    /// Stores the site ID before its first use. Only a node that connects does so, so that nodes do not compete.
    pub(crate) fn store_site_id(&self) {
        if self.table().get(SITE_ID).is_none()
            && let Err(error) = self.table().set(SITE_ID, serde_json::to_vec(&self.new_site_id).ok().as_deref())
        {
            tracing::warn!(%error, "failed to store site ID; default client IDs may change after a restart");
        }
    }

    /// Notes a new connection, and with it whether the remote may lack retained messages of this broker. It may if it
    /// has lost the session, or if `may_have_gone_back`: mosquitto starts from its last snapshot after a crash, with
    /// the session and with old values.
    pub(crate) fn note_session(&self, is_lost: bool, may_have_gone_back: bool) {
        if !self.recall::<bool>(MET) {
            return;
        }
        self.remote_lacks_retained.fetch_or(is_lost || may_have_gone_back, Ordering::Relaxed);
        if is_lost {
            self.remember(LOST, &(self.broker.node().backend().clock().unix_ms() / 1000));
        }
    }

    pub(crate) fn note_connection(&self) {
        self.remember(MET, &true);
    }

    pub(crate) fn session_lost_unix_s(&self) -> u64 {
        self.recall(LOST)
    }

    /// Has the retained messages sent again if the remote may lack them. Call this once the remote's own have arrived,
    /// so that an old value of this broker does not replace a newer one there.
    pub(crate) fn restore_remote(&self) {
        if self.remote_lacks_retained.swap(false, Ordering::Relaxed) {
            self.wants_copy.store(true, Ordering::Relaxed);
            self.changed.notify_one();
        }
    }

    /// Changes the state of a connection.
    pub(crate) fn show(&self, index: usize, change: impl FnOnce(&mut LinkState)) {
        let mut links = self.links.lock();
        let state = links.entry(index).or_default();
        let before = state.phase;
        change(state);
        if state.phase != before {
            self.changed.notify_one();
        }
    }

    /// Counts a refusal by the remote.
    pub(crate) fn count_refusal(&self, reason: &str) {
        *self.counters.lock().refused.entry(reason.replace(' ', "_")).or_default() += 1;
    }

    /// Moves a message that cannot be sent at all to the dead letters.
    pub(crate) fn give_up(&self, delivery: Delivery, reason: &str, why: &str) {
        self.count_refusal(reason);
        // If the lease has ended, the message comes again.
        let _ = delivery.reject(why);
    }

    /// Returns a part of the bridge's lasting state.
    pub(crate) fn recall<T: DeserializeOwned + Default>(&self, part: &str) -> T {
        let value = self.broker.node().backend().find_shared_table(TABLE).and_then(|table| table.get(&self.key(part)));
        value.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
    }

    /// Changes a part of the bridge's lasting state. Writes nothing if the part stays the same.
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
