//! Broker options. Field names include their units.

pub(crate) mod cluster;
mod listener;
pub(crate) mod quota;

use std::{path::PathBuf, sync::Arc, time::Duration};

use primer::{
    LogDefinition, StoreSync,
    frontend::{cluster::Transport, storage},
};

pub use ipnet::IpNet;
pub use primer::{Definition, StoreOptions, frontend::NodeOptions};
pub use primer_core::backlog::{BacklogBounds, OverflowPolicy};
pub use primer_mqtt::{codec::packet::QoS, session::ServerOptions};

pub use self::cluster::BrokerClusterOptions;
pub use self::listener::{ANY_PATH, Bind, CertificateName, ListenerOptions, TlsOptions, WebSocketOptions};

pub use primer_core::address::FilterDialect;

pub use self::quota::{Quota, QuotaScope};

/// Bytes of memory that the process needs for each byte of its budget, [`NodeOptions::memory_bytes_max`]. The rest is
/// for the store's caches, messages in transit, password checks, threads and heap fragmentation.
pub const MEMORY_PER_BUDGET_BYTE: usize = 2;

/// How to deliver a message that matches several of a client's subscriptions (MQTT 5.0, 3.3.4).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OverlapPolicy {
    /// One copy, with the highest QoS and all subscription identifiers. Node-RED, which discards such a message, gets
    /// one copy per subscription.
    OneCopy,
    /// One copy per matching subscription.
    CopyEach,
}

/// How to choose the group member that receives a message from a shared subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShareStrategy {
    /// Round robin, preferring members that can accept a message immediately.
    RoundRobin,
    /// All messages from a publisher go to the same member, until members join, leave, connect or disconnect.
    StickyByPublisher,
}

/// Options for durable storage.
#[derive(Debug, Clone)]
pub struct DataOptions {
    /// The store's directory. Created if it doesn't exist.
    pub directory: PathBuf,
    /// Options passed to the store.
    pub store: StoreOptions,
}

/// Disk and network implementations supplied by the host application, such as simulated ones for tests.
#[derive(Debug, Clone, Default)]
pub struct Ports {
    /// Disk to use for the store instead of [`DataOptions::directory`]. Has no effect without [`Options::data`].
    pub disk: Option<Arc<dyn storage::Disk>>,
    /// Transport to use between nodes instead of TLS over TCP. Has no effect without [`BrokerClusterOptions::secret`],
    /// and does not check that secret.
    pub transport: Option<Arc<dyn Transport>>,
}

/// The broker's configuration.
#[derive(Debug, Clone)]
pub struct Options {
    /// Storage for sessions, queues and retained messages. `None` keeps everything in memory.
    pub data: Option<DataOptions>,
    /// Replacements for the real disk and network.
    pub ports: Ports,
    /// When publishes are acknowledged, by topic filter. If several filters match, the strictest value applies; if none
    /// matches, the store's [`StoreSync`] setting does. Queues have their own setting, [`Definition::sync`].
    /// Has no effect without a store.
    pub durability: Vec<(String, StoreSync)>,
    /// If true, a denied publish from a pre-5.0 client is acknowledged and dropped, as in other brokers. If false, the
    /// connection is closed, because those versions have no reason code for a rejection. MQTT 5.0 clients get a reason
    /// code either way.
    pub drops_denied: bool,
    /// If true, denied requests from MQTT 5.0 clients get 0x87 (not authorized). If false, they get 0x80 (unspecified
    /// error).
    pub reveals_denials: bool,
    /// Queue definitions, by name pattern.
    pub queues: Vec<(String, Definition)>,
    /// How filters that name queues and logs are interpreted, and which topics their deliveries use.
    pub dialect: FilterDialect,
    /// Logs to create or update at startup, by name.
    pub logs: Vec<(String, LogDefinition)>,
    /// The listeners to open.
    pub listeners: Vec<ListenerOptions>,
    /// The node's name in `$SYS/brokers/NAME/...`.
    pub node_name: String,
    /// Protocol limits that the broker announces to clients and enforces, such as the maximum packet size and session
    /// expiry. See [`ServerOptions`] for the defaults.
    pub protocol: ServerOptions,
    /// Node-wide resource limits.
    pub node: NodeOptions,
    /// Maximum number of concurrent connections.
    pub connections_max: usize,
    /// Maximum number of new connections per second across all listeners; 0 disables the limit.
    pub connection_rate_max: u32,
    /// Maximum time from accepting a connection to completing its authentication.
    pub connect_timeout: Duration,
    /// Publishes per second above which a connection is throttled; 0 disables the limit.
    pub publish_rate_max: u32,
    /// Bytes per second above which a connection is throttled; 0 disables the limit.
    pub byte_rate_max: u32,
    /// Connection limits for users, groups and networks. Further clients are rejected (0x97).
    pub connection_quotas: Vec<Quota>,
    /// Publish rate limits for users, groups and networks, per second. Connections that exceed them are throttled.
    pub publish_quotas: Vec<Quota>,
    /// Maximum number of bytes buffered for a slow connection. Beyond this, QoS 0 messages are dropped and counted, and
    /// QoS 1 and 2 messages wait in the session's queue.
    pub outbox_bytes_max: usize,
    /// If true, a consumer that is too slow is disconnected (0x97). If false, it only loses QoS 0 messages.
    pub disconnect_slow_consumers: bool,
    /// Maximum number of topic filters per user that are shared or have more than three `+` levels.
    pub complex_filters_max: usize,
    /// Limits for each session's queue.
    pub queue: BacklogBounds,
    /// True if messages that do not fit into a session's queue become dead letters in `$dead/sessions`.
    pub overflow_to_dead_letters: bool,
    /// True if QoS 0 messages are queued for offline sessions.
    pub queue_qos0: bool,
    /// How to deliver to overlapping subscriptions.
    pub overlap: OverlapPolicy,
    /// How to choose the receiver in a shared subscription.
    pub share: ShareStrategy,
    /// Interval between `$SYS` updates; zero disables them.
    pub sys_interval: Duration,
    /// Cluster settings.
    pub cluster: BrokerClusterOptions,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            data: None,
            ports: Ports::default(),
            durability: Vec::new(),
            drops_denied: false,
            reveals_denials: true,
            queues: Vec::new(),
            dialect: FilterDialect::Standard,
            logs: Vec::new(),
            listeners: ListenerOptions::local(1883),
            node_name: "primer".to_owned(),
            protocol: ServerOptions::default(),
            node: NodeOptions::default(),
            connections_max: 1_000_000,
            connection_rate_max: 0,
            connect_timeout: Duration::from_secs(10),
            publish_rate_max: 0,
            byte_rate_max: 0,
            connection_quotas: Vec::new(),
            publish_quotas: Vec::new(),
            outbox_bytes_max: 16 * 1024 * 1024,
            disconnect_slow_consumers: false,
            complex_filters_max: 1_000,
            queue: BacklogBounds::UNLIMITED,
            overflow_to_dead_letters: false,
            queue_qos0: false,
            overlap: OverlapPolicy::OneCopy,
            share: ShareStrategy::RoundRobin,
            sys_interval: Duration::from_secs(10),
            cluster: BrokerClusterOptions::default(),
        }
    }
}
