//! Tables of the configuration. A field is a key: its type says what is allowed, and its comment is the documentation.
//!
//! The comment may end with a list of these items:
//! - `Not set: MEANING` and `Example: VALUE`, which every `Option` has.
//! - `Needs a restart.` for a key that a reload does not apply.
//!
//! `env` gives a key a short variable beside the one with its full name.

#![expect(unused_qualifications, reason = "confique derives them for nested structs")]

use confique::Config;
use primer::internal::{
    cluster::{CopySync, UnderReplicated},
    storage::BUDGET_BYTES_MIN,
};
use serde::{Deserialize, Serialize};

use crate::values::{
    Addresses, Claims, ClusterSecret, Count, File, Filters, Folder, Hosts, Join, Names, NewPath, Password, Quotas,
    Seconds, Size, Text, Time, TopicLevel, Url, Users,
};

// The bounds of times are milliseconds.
const SECOND: u64 = 1000;
const HOUR: u64 = 3600 * SECOND;
const DAY: u64 = 24 * HOUR;

const U32_MAX: u64 = u32::MAX as u64;

/// Smallest size that leaves room for a small message.
const ROOM_BYTES_MIN: u64 = 1 << 10;

/// All tables except those of listeners, queues, logs and bridges, in the order in which they are shown.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Tables {
    #[config(nested)]
    pub(crate) node: Node,
    #[config(nested)]
    pub(crate) log: Log,
    #[config(nested)]
    pub(crate) access: Access,
    #[config(nested)]
    pub(crate) mqtt: Mqtt,
    #[config(nested)]
    pub(crate) sessions: Sessions,
    #[config(nested)]
    pub(crate) storage: Storage,
    #[config(nested)]
    pub(crate) rules: Rules,
    #[config(nested)]
    pub(crate) cluster: Cluster,
    #[config(nested)]
    pub(crate) http: Http,
    #[config(nested)]
    pub(crate) jwt: Jwt,
    #[config(nested)]
    pub(crate) hook: Hook,
    #[config(nested)]
    pub(crate) devices: Devices,
    #[config(nested)]
    pub(crate) sys: Sys,
}

/// General settings of the broker.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Node {
    /// Name of the node, in `$SYS/brokers/NAME/...` and in its cluster.
    ///
    /// - Needs a restart.
    #[config(default = "primer", env = "PRIMER_NODE")]
    pub(crate) name: TopicLevel,
    /// Maximum memory for queues, buffers and stores; above it, new messages and sessions are refused.
    ///
    /// - Not set: half of what the machine or its container has, at most 1G on a 32-bit system
    /// - Example: `"2G"`
    pub(crate) memory_limit: Option<Size<{ 1 << 20 }>>,
    /// Maximum duration of a graceful stop.
    #[config(default = "5s")]
    pub(crate) drain_timeout: Time<0, DAY>,
}

/// Log on stderr.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Log {
    /// Log level; the variable PRIMER_LOG sets levels per module, such as `info,primer_broker=debug`.
    #[config(default = "info")]
    pub(crate) level: LogLevel,
    /// Log format: text lines, or one JSON object per line.
    ///
    /// - Needs a restart.
    #[config(default = "text")]
    pub(crate) format: LogFormat,
}

/// Least severe level that is logged.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LogLevel {
    Error,
    Warn,
    Info,
    Debug,
    Trace,
}

impl LogLevel {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warn => "warn",
            Self::Info => "info",
            Self::Debug => "debug",
            Self::Trace => "trace",
        }
    }
}

/// Format of a line of the log.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LogFormat {
    Text,
    Json,
}

/// Authentication and authorization of clients.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Access {
    /// Accept clients without a user name.
    ///
    /// - Not set: false with a password file, users, tokens or a hook, else true
    /// - Example: `false`
    pub(crate) allow_anonymous: Option<bool>,
    /// File with users and password hashes, in the format of mosquitto_passwd: one line NAME:HASH per user.
    ///
    /// - Not set: none
    /// - Example: `"passwords"`
    pub(crate) password_file: Option<File>,
    /// File with the topics to which each user may publish and subscribe, in the format of mosquitto.
    ///
    /// - Not set: none: only the rules of `primer acl` apply, if they are on
    /// - Example: `"acl"`
    pub(crate) acl_file: Option<File>,
    /// File with users, groups and roles, in the format of mosquitto's dynamic security plugin.
    ///
    /// - Not set: none
    /// - Example: `"dynamic-security.json"`
    pub(crate) dynamic_security_file: Option<File>,
    /// Apply the rules about topics to the bridges of this broker, as the users bridge/NAME. mosquitto does not.
    #[config(default = true)]
    pub(crate) restrict_bridges: bool,
    /// Users with plain-text passwords, "NAME:PASSWORD", for small installations; by password or SCRAM-SHA-256.
    #[config(default = [], env = "PRIMER_USER")]
    pub(crate) users: Users,
    /// Allow any user to resume a session by its client identifier. If false, a session belongs to its user as long as
    /// the user exists, and other users are refused (0x85).
    #[config(default = false)]
    pub(crate) share_sessions: bool,
    /// Response to an unauthorized publish of an MQTT 3.1 or 3.1.1 client: close the connection, or acknowledge and
    /// drop the message, as mosquitto does. MQTT 5.0 clients always receive a reason code.
    #[config(default = "disconnect")]
    pub(crate) denied_publish: DeniedPublish,
    /// Send MQTT 5.0 clients the reason code Not authorized (0x87) for denied requests, instead of Unspecified error
    /// (0x80).
    #[config(default = true)]
    pub(crate) reveal_denials: bool,
}

/// Response to an unauthorized publish of a client that has no reason codes.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DeniedPublish {
    Disconnect,
    Drop,
}

/// Protocol settings and limits for clients.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Mqtt {
    /// Maximum size of a packet from a client.
    #[config(default = "16M")]
    pub(crate) max_packet_size: Size<16, 268_435_460>,
    /// Maximum number of unacknowledged QoS 1 and 2 publishes from one client (Receive Maximum).
    #[config(default = 65_535)]
    pub(crate) receive_maximum: Count<1, 65_535>,
    /// Maximum number of unacknowledged QoS 1 and 2 publishes to one client.
    #[config(default = 512)]
    pub(crate) max_inflight: Count<1, 65_535>,
    /// Maximum number of topic aliases per client (Topic Alias Maximum).
    #[config(default = 32)]
    pub(crate) topic_alias_maximum: Count<0, 65_535>,
    /// Maximum keep alive, sent to MQTT 5.0 clients (Server Keep Alive); clients that ignore it are disconnected. 0 for
    /// no maximum. Clients with keep alive 0 are not affected.
    ///
    /// - Not set: the keep alive of each client applies
    /// - Example: `"5m"`
    pub(crate) max_keep_alive: Option<Seconds<0, { 65_535 * SECOND }>>,
    /// Maximum session expiry interval.
    ///
    /// - Not set: no maximum
    /// - Example: `"7d"`
    pub(crate) max_session_expiry: Option<Seconds<0, { (U32_MAX - 1) * SECOND }>>,
    /// The highest QoS that clients may publish with.
    #[config(default = 2)]
    pub(crate) max_qos: Count<0, 2>,
    /// Support retained messages (Retain Available).
    #[config(default = true)]
    pub(crate) retain_available: bool,
    /// Response Information for MQTT 5.0 clients that request it.
    ///
    /// - Not set: none
    /// - Example: `"answers/"`
    pub(crate) response_information: Option<Text>,
    /// Timeout for the CONNECT packet of a new connection.
    #[config(default = "10s")]
    pub(crate) connect_timeout: Time<SECOND, DAY>,
    /// Deliver one copy per matching subscription instead of one copy per client.
    #[config(default = false)]
    pub(crate) copy_each_overlap: bool,
    /// As in EMQX, queues and logs deliver under the original topics, and $queue/FILTER is a shared subscription.
    ///
    /// - Needs a restart.
    #[config(default = false)]
    pub(crate) emqx_queues: bool,
    /// Maximum number of simultaneous connections.
    #[config(default = 1_000_000)]
    pub(crate) max_connections: Count<1>,
    /// Maximum number of new connections per second; 0 for no limit.
    #[config(default = 0)]
    pub(crate) max_connection_rate: Count<0, U32_MAX>,
    /// Maximum number of publishes per second and connection; above it, reading is throttled. 0 for no limit.
    #[config(default = 0)]
    pub(crate) max_publish_rate: Count<0, U32_MAX>,
    /// Maximum number of bytes per second and connection; above it, reading is throttled. 0 for no limit.
    #[config(default = 0)]
    pub(crate) max_byte_rate: Size<0, U32_MAX>,
}

/// Queues of sessions.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Sessions {
    /// Maximum number of queued messages per session.
    ///
    /// - Not set: only the disk limit applies, or the memory limit without a data directory
    /// - Example: `100000`
    pub(crate) max_queued_messages: Option<Count<1>>,
    /// Maximum size of the queue of a session.
    ///
    /// - Not set: no limit, but 2G on a 32-bit processor
    /// - Example: `"256M"`
    pub(crate) max_queued_bytes: Option<Size<ROOM_BYTES_MIN>>,
    /// Policy for full session queues: drop the oldest message, move new messages to the queue `$dead/sessions`, or
    /// reject them (0x97 for MQTT 5.0 publishers; older publishers are disconnected).
    #[config(default = "drop_oldest")]
    pub(crate) overflow: Overflow,
    /// Queue QoS 0 messages for disconnected sessions.
    #[config(default = false)]
    pub(crate) queue_qos0: bool,
    /// Maximum size of the output buffer of a connection.
    #[config(default = "16M")]
    pub(crate) max_outbox: Size<ROOM_BYTES_MIN>,
    /// Disconnect slow consumers instead of dropping their QoS 0 messages.
    #[config(default = false)]
    pub(crate) disconnect_slow_consumers: bool,
    /// Distribution of messages in shared subscriptions: in turn, members with free credit first; or all messages of a
    /// publisher to the same member.
    #[config(default = "round_robin")]
    pub(crate) share: Share,
}

/// Policy for a message that arrives at a full session queue.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Overflow {
    DropOldest,
    DeadLetter,
    Reject,
}

/// Choice of the member of a shared subscription.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Share {
    RoundRobin,
    Sticky,
}

/// Persistent storage. Without a directory, all data is in memory only.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Storage {
    /// Data directory for sessions, their messages, and retained and delayed messages, which survive restarts and power
    /// failures.
    ///
    /// - Not set: all data is in memory, and is lost at exit
    /// - Example: `"data"`
    /// - Needs a restart.
    #[config(env = "PRIMER_DATA")]
    pub(crate) directory: Option<NewPath>,
    /// Acknowledgement of publishes that are stored: before the write to disk (background), after a sync shared with
    /// other messages (batch), or after a separate sync for each message (each).
    #[config(default = "batch", env = "PRIMER_SYNC")]
    pub(crate) sync: SyncPoint,
    /// Maximum size of the data directory.
    ///
    /// - Not set: 4G, or half of what is free without it if that is less
    /// - Example: `"8G"`
    /// - Needs a restart.
    #[config(env = "PRIMER_DISK_LIMIT")]
    pub(crate) disk_limit: Option<Size<BUDGET_BYTES_MIN>>,
    /// Longest time until data that nobody waits for is synced, and so the most that a power cut loses of it: messages
    /// at QoS 0 and the acknowledgements of consumers.
    #[config(default = "5s")]
    pub(crate) sync_interval: Time<10, HOUR>,
    /// Longest wait for subscribers that have been answering within this time. Their acknowledgements then replace the
    /// write. A longer time spares the card if subscribers are far away, and delays PUBACKs by as much.
    #[config(default = "20ms")]
    pub(crate) delivery_wait: Time<0, { 10 * SECOND }>,
    /// Delay of a sync with fewer than ten messages; spares a flash card, but delays the acknowledgements of publishers
    /// that do not wait for them.
    #[config(default = "0s")]
    pub(crate) gather: Time<0, { 10 * SECOND }>,
    /// Bytes that the store should write per day. From three quarters of that pace on, the store gathers the messages
    /// of sensors for 150 ms, and raises an alarm if that is not enough; 0 for no budget.
    #[config(default = "3G")]
    pub(crate) daily_write_budget: Size<0>,
    /// Topics whose publishes are acknowledged before the write to disk; overrides `sync`. If several lists match, the
    /// strictest applies. Queues have their own `sync`.
    #[config(default = [])]
    pub(crate) topics_background: Filters,
    /// Topics whose publishes are acknowledged after a sync shared with other messages; overrides `sync`.
    #[config(default = [])]
    pub(crate) topics_batch: Filters,
    /// Topics whose publishes are acknowledged after a separate sync for each message; overrides `sync`.
    #[config(default = [])]
    pub(crate) topics_each: Filters,
}

/// Point at which a stored message is acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SyncPoint {
    Background,
    Batch,
    Each,
}

/// Mapping rules, see docs/guides/rules.md.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Rules {
    /// Directory of mapping rules: *.rhai files, reloaded when they change, and *.csv and *.json tables for `lookup`.
    ///
    /// - Not set: no rules
    /// - Example: `"rules"`
    /// - Needs a restart.
    #[config(env = "PRIMER_RULES")]
    pub(crate) directory: Option<Folder>,
    /// Maximum processor time of a rule for one message.
    ///
    /// - Needs a restart.
    #[config(default = "1s")]
    pub(crate) timeout: Time<1, { 60 * SECOND }>,
    /// Maximum processor time of a rule of stage `ingress` for one message. Other clients may wait that long.
    ///
    /// - Needs a restart.
    #[config(default = "20ms")]
    pub(crate) ingress_timeout: Time<1, { 60 * SECOND }>,
    /// Maximum memory of a rule for one message: of its variables, and again of its payloads and outputs.
    ///
    /// - Needs a restart.
    #[config(default = "32M")]
    pub(crate) memory_limit: Size<{ 1 << 20 }, { 1 << 30 }>,
}

/// Cluster with other brokers, see docs/guides/clusters.md. The same lines work on all of them.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Cluster {
    /// Secret and addresses of a cluster in one text, as `primer cluster create` prints it.
    ///
    /// - Not set: `secret` and `seeds` apply
    /// - Example: `"a-long-random-secret@10.0.0.5"`
    /// - Needs a restart.
    #[config(env = "PRIMER_JOIN")]
    pub(crate) join: Option<Join>,
    /// Secret that all nodes of the cluster share.
    ///
    /// - Not set: the broker is alone
    /// - Example: `"a-long-random-secret"`
    /// - Needs a restart.
    pub(crate) secret: Option<ClusterSecret>,
    /// Names or addresses of nodes. One node that answers is enough, and the list may contain this node.
    ///
    /// - Needs a restart.
    #[config(default = [])]
    pub(crate) seeds: Hosts,
    /// Address for connections from other nodes.
    ///
    /// - Needs a restart.
    #[config(default = ":7883")]
    pub(crate) bind: Addresses,
    /// Addresses at which other nodes reach this one, one for each network, in the order in which they are tried.
    ///
    /// - Not set: the addresses of the connections to other nodes
    /// - Example: `["10.0.0.5", "gate-1.example"]`
    /// - Needs a restart.
    pub(crate) advertise: Option<Hosts>,
    /// Site of the node. Copies go to another site if there is one.
    ///
    /// - Not set: none
    /// - Example: `"hall-2"`
    /// - Needs a restart.
    pub(crate) zone: Option<TopicLevel>,
    /// Number of nodes that hold a session or a queue, and have a message before its acknowledgement.
    ///
    /// - Needs a restart.
    #[config(default = 2)]
    pub(crate) copies: Count<1, 7>,
    /// Policy while too few nodes answer: acknowledge now and copy later, wait for the copies, or reject messages.
    ///
    /// - Needs a restart.
    #[config(default = "accept")]
    pub(crate) under_replicated: UnderReplicated,
    /// Point at which the copy at a follower counts: in its memory, or on its disk (batch).
    ///
    /// - Needs a restart.
    #[config(default = "memory")]
    pub(crate) copy_sync: CopySync,
    /// Kind of the links between the nodes. A silent node counts as dead after 3s in a lan, and after 30s in a wan. A
    /// wan also sends far fewer heartbeats between zones.
    ///
    /// - Needs a restart.
    #[config(default = "lan")]
    pub(crate) network: Links,
    /// Silence of a node after which another one publishes the wills of its clients.
    ///
    /// - Not set: 3s in a lan, 30s in a wan
    /// - Example: `"10s"`
    /// - Needs a restart.
    pub(crate) take_over_after: Option<Time<{ 3 * SECOND }, HOUR>>,
    /// Number of nodes that vote about logs: 3 or 5, the same at all nodes.
    ///
    /// - Needs a restart.
    #[config(default = 3)]
    pub(crate) voters: Count<3, 5>,
    /// Only vote about logs, and take no messages.
    ///
    /// - Needs a restart.
    #[config(default = false)]
    pub(crate) witness: bool,
    /// Topics whose messages for sessions have `under_replicated = accept`; overrides `under_replicated`.
    #[config(default = [])]
    pub(crate) topics_accept: Filters,
    /// Topics whose messages for sessions have `under_replicated = wait`; overrides `under_replicated`.
    #[config(default = [])]
    pub(crate) topics_wait: Filters,
    /// Topics whose messages for sessions have `under_replicated = reject`; overrides `under_replicated`.
    #[config(default = [])]
    pub(crate) topics_reject: Filters,
    /// Topics whose messages for sessions have `copy_sync = batch`; overrides `copy_sync`.
    #[config(default = [])]
    pub(crate) topics_copy_sync: Filters,
}

/// Kind of the network between nodes.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Links {
    Lan,
    Wan,
}

/// Dashboard, REST API, metrics and health checks, see docs/guides/http.md.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Http {
    /// Runs the HTTP server.
    ///
    /// - Needs a restart.
    #[config(default = true)]
    pub(crate) enabled: bool,
    /// Address of the HTTP server. If the default is taken, the broker runs without HTTP.
    ///
    /// - Needs a restart.
    #[config(default = "127.0.0.1:18083")]
    pub(crate) bind: Addresses,
    /// Certificate for HTTPS, reloaded when the file changes.
    ///
    /// - Not set: plain HTTP
    /// - Example: `"server.crt"`
    /// - Needs a restart.
    pub(crate) certfile: Option<File>,
    /// Private key of the certificate.
    ///
    /// - Not set: plain HTTP
    /// - Example: `"server.key"`
    /// - Needs a restart.
    pub(crate) keyfile: Option<File>,
    /// Users who may look, without payloads.
    #[config(default = [])]
    pub(crate) viewers: Names,
    /// Users who may also see payloads, publish, disconnect, trace, and pause, move and purge queues.
    #[config(default = [])]
    pub(crate) operators: Names,
    /// Users who may also change queues, rules, bans, keys and the log level.
    #[config(default = [])]
    pub(crate) administrators: Names,
    /// File with lines of KEY:SECRET[:ROLE], like the bootstrap file of EMQX.
    ///
    /// - Not set: only keys of `primer key create`
    /// - Example: `"api-keys"`
    pub(crate) keys_file: Option<File>,
    /// Names of the server beside its addresses, localhost and the machine's name. Other names get status 421.
    #[config(default = [])]
    pub(crate) hosts: Hosts,
    /// Serves metrics without an API key.
    ///
    /// - Not set: true while `bind` is a loopback address
    /// - Example: `true`
    pub(crate) open_metrics: Option<bool>,
}

/// JSON Web Tokens as passwords, see docs/guides/tokens.md.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Jwt {
    /// Secret for tokens with HS256, HS384 or HS512.
    ///
    /// - Not set: none
    /// - Example: `"REPLACE-WITH-32-OR-MORE-RANDOM-CHARACTERS-0"`
    pub(crate) secret: Option<Password>,
    /// Decode the secret from Base64.
    #[config(default = false)]
    pub(crate) secret_base64: bool,
    /// PEM file with public keys or certificates, for tokens with RSA (RS256 to PS512), ES256, ES384 or EdDSA.
    ///
    /// - Not set: none
    /// - Example: `"issuer.pem"`
    pub(crate) public_key: Option<File>,
    /// File with a JSON Web Key Set.
    ///
    /// - Not set: none
    /// - Example: `"jwks.json"`
    pub(crate) jwks_file: Option<File>,
    /// Address of a JSON Web Key Set. The last fetched keys stay valid while the service is away.
    ///
    /// - Not set: none
    /// - Example: `"https://id.example.com/.well-known/jwks.json"`
    pub(crate) jwks_url: Option<Url>,
    /// Certificate authorities for `jwks_url`.
    ///
    /// - Not set: the authorities of the system
    /// - Example: `"ca.crt"`
    pub(crate) jwks_cafile: Option<File>,
    /// Age of the fetched keys from which a login fetches them again.
    #[config(default = "5m")]
    pub(crate) jwks_refresh: Time<SECOND, { 30 * DAY }>,
    /// Claims that a token must have, such as `["aud=mqtt", "sub=%u"]`. %c is the client identifier, %u the user name.
    #[config(default = [])]
    pub(crate) verify_claims: Claims,
    /// Claim that replaces the user name of the client, unless `verify_claims` checks the name with %u.
    #[config(default = "sub")]
    pub(crate) user_claim: Text,
    /// Time for which a token is valid before its `nbf` and after its `exp`, because clocks differ.
    #[config(default = "30s")]
    pub(crate) leeway: Seconds<0, DAY>,
}

/// HTTP service that judges logins, see docs/guides/tokens.md.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Hook {
    /// Address to which the broker posts the logins of users that it does not know.
    ///
    /// - Not set: no hook
    /// - Example: `"https://auth.example.com/mqtt"`
    pub(crate) url: Option<Url>,
    /// Convention of the answers: that of EMQX 5, or of mosquitto-go-auth.
    #[config(default = "emqx")]
    pub(crate) style: HookConvention,
    /// Form of the answers in the style of mosquitto-go-auth, as its `http_response_mode`.
    #[config(default = "status")]
    pub(crate) response: HookResponse,
    /// Value of the header Authorization in each request.
    ///
    /// - Not set: no such header
    /// - Example: `"Bearer KEY"`
    pub(crate) authorization: Option<Password>,
    /// Certificate authorities for `url`.
    ///
    /// - Not set: the authorities of the system
    /// - Example: `"ca.crt"`
    pub(crate) service_cafile: Option<File>,
    /// Time limit of a request. A login waits at most as long again for its turn.
    #[config(default = "3s")]
    pub(crate) timeout: Time<10, { 600 * SECOND }>,
    /// Maximum number of simultaneous requests.
    #[config(default = 32)]
    pub(crate) max_requests: Count<1, 128>,
    /// Time for which an allowed login is accepted again while the service is away. 0 remembers nothing.
    #[config(default = "7d")]
    pub(crate) keep: Seconds<0, { 366 * DAY }>,
}

/// Program whose hooks the service was written for.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum HookConvention {
    Emqx,
    GoAuth,
}

/// Form of an answer for mosquitto-go-auth.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum HookResponse {
    Status,
    Json,
    Text,
}

/// Device registry, see docs/guides/devices.md.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Devices {
    /// Keep the registry. Without it, there is no presence, and the secrets of devices count for nothing.
    ///
    /// - Needs a restart.
    #[config(default = true)]
    pub(crate) registry: bool,
    /// Number of unregistered clients that stay in the registry after their connections: those seen last.
    #[config(default = 100_000)]
    pub(crate) remember: Count<0, 100_000_000>,
    /// Time that a device has to return after a restart, or the loss of its node, before it counts as offline.
    #[config(default = "30s")]
    pub(crate) grace: Seconds<SECOND, DAY>,
    /// Maximum numbers of connections, such as `["user *=5", "group pumps=100", "address 10.1.0.0/16=50"]`. * gives the
    /// number to each.
    #[config(default = [])]
    pub(crate) connection_quotas: Quotas,
    /// Publishes per second of a user, a group or a network together, written like `connection_quotas`. Above it, their
    /// connections are read more slowly.
    #[config(default = [])]
    pub(crate) publish_quotas: Quotas,
    /// Certificate of the authority that signs the certificate requests of claims.
    ///
    /// - Not set: claims get tokens only
    /// - Example: `"devices-ca.crt"`
    /// - Needs a restart.
    pub(crate) ca_certfile: Option<File>,
    /// Private key for `ca_certfile`.
    ///
    /// - Not set: none
    /// - Example: `"devices-ca.key"`
    /// - Needs a restart.
    pub(crate) ca_keyfile: Option<File>,
    /// Keep twins, as AWS's device shadows below `$aws/things/`.
    ///
    /// - Needs a restart.
    #[config(default = false)]
    pub(crate) twin: bool,
    /// Maximum size of the state of a twin.
    ///
    /// - Needs a restart.
    #[config(default = "8K")]
    pub(crate) max_twin_size: Size<64, { 128 << 10 }>,
    /// Be a Sparkplug Aware MQTT Server: retain births, set the time of deaths, list edge nodes as devices.
    ///
    /// - Needs a restart.
    #[config(default = false)]
    pub(crate) sparkplug: bool,
}

/// Statistics below $SYS.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Sys {
    /// Interval between publications of `$SYS` topics; 0 disables them.
    #[config(default = "10s")]
    pub(crate) interval: Seconds<0, DAY>,
}
