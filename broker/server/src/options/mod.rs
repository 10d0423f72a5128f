//! Options of the broker. The field names contain the units.

pub(crate) mod cluster;
mod listener;
pub(crate) mod quota;

use std::{path::PathBuf, sync::Arc, time::Duration};

use primer::{
    LogDefinition,
    internal::{cluster::Transport, storage},
};

pub use ipnet::IpNet;
pub use primer::{Definition, StoreOptions, internal::frontend::NodeOptions};
pub use primer_core::backlog::{Bounds, OverflowPolicy};
pub use primer_mqtt::{codec::packet::QoS, session::ServerOptions};

pub use self::cluster::ClusterOptions;
pub use self::listener::{ANY_PATH, Bind, CertificateName, ListenerOptions, TlsOptions, WebSocketOptions};

pub use primer_core::address::Dialect;

pub use self::quota::{Quota, QuotaScope};

/// Bytes of memory that the process needs for each byte of its budget, [`NodeOptions::memory_bytes_max`]. The rest is
/// for the store's caches, messages in transit, password checks, threads and heap fragmentation.
pub const MEMORY_PER_BUDGET_BYTE: usize = 2;

/// Delivery of messages that match several subscriptions of one client (MQTT 5.0, 3.3.4).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overlap {
    /// One copy, with the highest QoS and all subscription identifiers. Node-RED, which discards such a message, gets
    /// one copy per subscription.
    OneCopy,
    /// One copy per matching subscription.
    CopyEach,
}

/// Selection of the group member that receives a message of a shared subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShareStrategy {
    /// Round robin, with preference for members that can take a message immediately.
    RoundRobin,
    /// The same member for all messages of a publisher, until members join, leave, connect or disconnect.
    StickyByPublisher,
}

/// Durable storage.
#[derive(Debug, Clone)]
pub struct DataOptions {
    /// Directory of the store. Created if it is missing.
    pub directory: PathBuf,
    /// Options of the store.
    pub store: StoreOptions,
}

/// Disk and network that the host program implements, such as simulated ones for tests.
#[derive(Debug, Clone, Default)]
pub struct Ports {
    /// Disk for the store, in place of [`DataOptions::directory`]. Has no effect without [`Options::data`].
    pub disk: Option<Arc<dyn storage::Disk>>,
    /// Connections to the other nodes, in place of TLS over TCP. Has no effect without [`ClusterOptions::secret`], and
    /// does not check that secret.
    pub transport: Option<Arc<dyn Transport>>,
}

/// Options of the broker.
#[derive(Debug, Clone)]
pub struct Options {
    /// Storage of sessions, queues and retained messages; `None` keeps everything in memory.
    pub data: Option<DataOptions>,
    /// Replacements for the disk and the network of the machine.
    pub ports: Ports,
    /// Point at which publishes are acknowledged, by topic filter. If several filters match, the strictest value
    /// applies; if none matches, [`Sync`](storage::Sync) of the store. Queues have their own setting,
    /// [`Definition::sync`]. Has no effect without a store.
    pub durability: Vec<(String, storage::Sync)>,
    /// True if a denied publish is acknowledged and dropped before MQTT 5.0, as in other brokers. If false, the
    /// connection is closed, because these versions have no reason code for a refusal. Clients of MQTT 5.0 receive a
    /// reason code in both cases.
    pub drops_denied: bool,
    /// True if denied requests from clients of MQTT 5.0 get 0x87 (not authorized); false for 0x80 (unspecified error).
    pub reveals_denials: bool,
    /// Definitions of queues, by name pattern.
    pub queues: Vec<(String, Definition)>,
    /// Meaning of the filters that name queues and logs, and the topics of their deliveries.
    pub dialect: Dialect,
    /// Logs that are created or changed at the start, by name.
    pub logs: Vec<(String, LogDefinition)>,
    /// Listeners of the broker.
    pub listeners: Vec<ListenerOptions>,
    /// Name of the node in `$SYS/brokers/NAME/...`.
    pub node_name: String,
    /// Protocol limits, which the broker announces to clients and enforces. [`ServerOptions`] has their defaults,
    /// such as the largest packet and the cap on the session expiry.
    pub protocol: ServerOptions,
    /// Limits of the node.
    pub node: NodeOptions,
    /// Maximum number of simultaneous connections.
    pub connections_max: usize,
    /// Maximum number of new connections per second on all listeners together; 0 disables the limit.
    pub connection_rate_max: u32,
    /// Maximum time from accepting a connection to the end of its authentication.
    pub connect_timeout: Duration,
    /// Publishes per second above which a connection is read more slowly; 0 disables the limit.
    pub publish_rate_max: u32,
    /// Bytes per second above which a connection is read more slowly; 0 disables the limit.
    pub byte_rate_max: u32,
    /// Maximum numbers of connections of users, groups and networks. Further clients are refused (0x97).
    pub connection_quotas: Vec<Quota>,
    /// Publishes per second of users, groups and networks, above which their connections are read more slowly.
    pub publish_quotas: Vec<Quota>,
    /// Maximum number of bytes that wait for a slow connection. Above it, QoS 0 messages are dropped and counted, and
    /// QoS 1 and 2 messages wait in the session's queue.
    pub outbox_bytes_max: usize,
    /// True if a consumer that is too slow is disconnected (0x97). If false, it only loses QoS 0 messages.
    pub disconnect_slow_consumers: bool,
    /// Maximum number of topic filters per user that are shared or have more than three `+` levels.
    pub complex_filters_max: usize,
    /// Limits of each session's queue.
    pub queue: Bounds,
    /// True if messages that do not fit into a session's queue become dead letters in `$dead/sessions`.
    pub overflow_to_dead_letters: bool,
    /// True if QoS 0 messages are queued for sessions without a connection.
    pub queue_qos0: bool,
    /// Delivery to overlapping subscriptions.
    pub overlap: Overlap,
    /// Selection of the receiver in shared subscriptions.
    pub share: ShareStrategy,
    /// Interval between publications of `$SYS`; zero disables them.
    pub sys_interval: Duration,
    /// Cluster of the broker.
    pub cluster: ClusterOptions,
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
            dialect: Dialect::Standard,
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
            queue: Bounds::UNLIMITED,
            overflow_to_dead_letters: false,
            queue_qos0: false,
            overlap: Overlap::OneCopy,
            share: ShareStrategy::RoundRobin,
            sys_interval: Duration::from_secs(10),
            cluster: ClusterOptions::default(),
        }
    }
}
