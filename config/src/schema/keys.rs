//! Keys of all tables except `listeners`.

use primer::journal;

use super::{
    Default::{Nothing, Value},
    Key, Section,
};
use crate::kind::{
    Kind::{Addresses, Boolean, Choice, Filters, Hosts, Integer, Join, Level, Path, Secret, Size, Text, Time, Users},
    Wanted,
};

const SECOND: u64 = 1000;
const DAY: u64 = 24 * 3600 * SECOND;

/// Smallest size that leaves room for a small message.
const ROOM_BYTES_MIN: u64 = 1 << 10;

/// All tables, in the order in which they are shown.
pub static SECTIONS: &[Section] = &[
    Section { name: "node", doc: "General settings of the broker.", keys: NODE },
    Section { name: "log", doc: "Log on stderr.", keys: LOG },
    Section { name: "access", doc: "Authentication and authorization of clients.", keys: ACCESS },
    Section { name: "mqtt", doc: "Protocol settings and limits for clients.", keys: MQTT },
    Section { name: "sessions", doc: "Queues of sessions.", keys: SESSIONS },
    Section {
        name: "storage",
        doc: "Persistent storage. Without a directory, all data is in memory only.",
        keys: STORAGE,
    },
    Section { name: "rules", doc: "Mapping rules, see docs/guides/rules.md.", keys: RULES },
    Section {
        name: "cluster",
        doc: "Cluster with other brokers, see docs/guides/clusters.md. The same lines work on all of them.",
        keys: CLUSTER,
    },
    Section {
        name: "http",
        doc: "Dashboard, REST API, metrics and health checks, see docs/guides/http.md.",
        keys: super::http::KEYS,
    },
    Section { name: "jwt", doc: "JSON Web Tokens as passwords, see docs/guides/tokens.md.", keys: super::login::JWT },
    Section {
        name: "hook",
        doc: "HTTP service that judges logins, see docs/guides/tokens.md.",
        keys: super::login::HOOK,
    },
    Section { name: "devices", doc: "Device registry, see docs/guides/devices.md.", keys: super::devices::KEYS },
    Section { name: "sys", doc: "Statistics below $SYS.", keys: SYS },
];

const NODE: &[Key] = &[
    Key::new("name", Level, Value("primer"), "Name of the node, in `$SYS/brokers/NAME/...` and in its cluster.")
        .flag("node", "NODE")
        .variable("PRIMER_NODE")
        .fixed(),
    Key::new(
        "memory_limit",
        Size(1 << 20, u64::MAX),
        Nothing {
            means: "half of what the machine or its container has, at most 1G on a 32-bit system",
            example: "\"2G\"",
        },
        "Maximum memory for queues, buffers and stores; above it, new messages and sessions are refused.",
    )
    .flag("memory-limit", "BYTES"),
    Key::new("drain_timeout", Time(0, DAY, 1), Value("5s"), "Maximum duration of a graceful stop."),
];

const LOG: &[Key] = &[
    Key::new(
        "level",
        Choice(&["error", "warn", "info", "debug", "trace"]),
        Value("info"),
        "Log level; the variable PRIMER_LOG sets levels per module, such as `info,primer_broker=debug`.",
    )
    .switch_to("debug", "verbose", Some('v'), "Log debug messages."),
    Key::new(
        "format",
        Choice(&["text", "json"]),
        Value("text"),
        "Log format: text lines, or one JSON object per line.",
    )
    .fixed(),
];

const ACCESS: &[Key] = &[
    Key::new(
        "allow_anonymous",
        Boolean,
        Nothing { means: "false with a password file, users, tokens or a hook, else true", example: "false" },
        "Accept clients without a user name.",
    ),
    Key::new(
        "password_file",
        Path(Wanted::File),
        Nothing { means: "none", example: "\"passwords\"" },
        "File with users and password hashes, in the format of mosquitto_passwd: one line NAME:HASH per user.",
    ),
    Key::new(
        "acl_file",
        Path(Wanted::File),
        Nothing { means: "none: everybody may publish and subscribe to everything", example: "\"acl\"" },
        "File with the topics to which each user may publish and subscribe, in the format of mosquitto.",
    ),
    Key::new(
        "dynamic_security_file",
        Path(Wanted::File),
        Nothing { means: "none", example: "\"dynamic-security.json\"" },
        "File with users, groups and roles, in the format of mosquitto's dynamic security plugin.",
    ),
    Key::new(
        "restrict_bridges",
        Boolean,
        Value("true"),
        "Apply the rules about topics to the bridges of this broker, as the users bridge/NAME. mosquitto does not.",
    ),
    Key::new(
        "users",
        Users,
        Value(""),
        "Users with plain-text passwords, \"NAME:PASSWORD\", for small installations; by password or SCRAM-SHA-256.",
    )
    .flag("user", "NAME:PASSWORD")
    .variable("PRIMER_USER"),
    Key::new(
        "share_sessions",
        Boolean,
        Value("false"),
        "Allow any user to resume a session by its client identifier. If false, a session belongs to its user as long \
         as the user exists, and other users are refused (0x85).",
    ),
    Key::new(
        "denied_publish",
        Choice(&["disconnect", "drop"]),
        Value("disconnect"),
        "Response to an unauthorized publish of an MQTT 3.1 or 3.1.1 client: close the connection, or acknowledge and \
         drop the message, as mosquitto does. MQTT 5.0 clients always receive a reason code.",
    ),
    Key::new(
        "reveal_denials",
        Boolean,
        Value("true"),
        "Send MQTT 5.0 clients the reason code Not authorized (0x87) for denied requests, instead of Unspecified error \
         (0x80).",
    ),
];

const MQTT: &[Key] = &[
    Key::new("max_packet_size", Size(16, 268_435_460), Value("16M"), "Maximum size of a packet from a client."),
    Key::new(
        "receive_maximum",
        Integer(1, 65_535),
        Value("65535"),
        "Maximum number of unacknowledged QoS 1 and 2 publishes from one client (Receive Maximum).",
    ),
    Key::new(
        "max_inflight",
        Integer(1, 65_535),
        Value("512"),
        "Maximum number of unacknowledged QoS 1 and 2 publishes to one client.",
    ),
    Key::new(
        "topic_alias_maximum",
        Integer(0, 65_535),
        Value("32"),
        "Maximum number of topic aliases per client (Topic Alias Maximum).",
    ),
    Key::new(
        "max_keep_alive",
        Time(0, 65_535 * SECOND, SECOND),
        Nothing { means: "the keep alive of each client applies", example: "\"5m\"" },
        "Maximum keep alive, sent to MQTT 5.0 clients (Server Keep Alive); clients that ignore it are disconnected. 0 \
         for no maximum. Clients with keep alive 0 are not affected.",
    ),
    Key::new(
        "max_session_expiry",
        Time(0, (u32::MAX as u64 - 1) * SECOND, SECOND),
        Nothing { means: "no maximum", example: "\"7d\"" },
        "Maximum session expiry interval.",
    ),
    Key::new("max_qos", Integer(0, 2), Value("2"), "The highest QoS that clients may publish with."),
    Key::new("retain_available", Boolean, Value("true"), "Support retained messages (Retain Available)."),
    Key::new(
        "response_information",
        Text,
        Nothing { means: "none", example: "\"answers/\"" },
        "Response Information for MQTT 5.0 clients that request it.",
    ),
    Key::new(
        "connect_timeout",
        Time(SECOND, DAY, 1),
        Value("10s"),
        "Timeout for the CONNECT packet of a new connection.",
    ),
    Key::new(
        "copy_each_overlap",
        Boolean,
        Value("false"),
        "Deliver one copy per matching subscription instead of one copy per client.",
    ),
    Key::new(
        "emqx_queues",
        Boolean,
        Value("false"),
        "As in EMQX, queues and logs deliver under the original topics, and $queue/FILTER is a shared subscription.",
    )
    .fixed(),
    Key::new("max_connections", Integer(1, u64::MAX), Value("1000000"), "Maximum number of simultaneous connections."),
    Key::new(
        "max_connection_rate",
        Integer(0, u32::MAX as u64),
        Value("0"),
        "Maximum number of new connections per second; 0 for no limit.",
    ),
    Key::new(
        "max_publish_rate",
        Integer(0, u32::MAX as u64),
        Value("0"),
        "Maximum number of publishes per second and connection; above it, reading is throttled. 0 for no limit.",
    ),
    Key::new(
        "max_byte_rate",
        Size(0, u32::MAX as u64),
        Value("0"),
        "Maximum number of bytes per second and connection; above it, reading is throttled. 0 for no limit.",
    ),
];

const SESSIONS: &[Key] = &[
    Key::new(
        "max_queued_messages",
        Integer(1, u64::MAX),
        Value("1000000"),
        "Maximum number of queued messages per session.",
    ),
    Key::new(
        "max_queued_bytes",
        Size(ROOM_BYTES_MIN, u64::MAX),
        Value("256M"),
        "Maximum size of the queue of a session. On a 32-bit processor, it is capped at 2G.",
    ),
    Key::new(
        "overflow",
        Choice(&["drop_oldest", "dead_letter", "reject"]),
        Value("drop_oldest"),
        "Policy for full session queues: drop the oldest message, move new messages to the queue `$dead/sessions`, or \
         reject them (0x97 for MQTT 5.0 publishers; older publishers are disconnected).",
    ),
    Key::new("queue_qos0", Boolean, Value("false"), "Queue QoS 0 messages for disconnected sessions."),
    Key::new(
        "max_outbox",
        Size(ROOM_BYTES_MIN, u64::MAX),
        Value("16M"),
        "Maximum size of the output buffer of a connection.",
    ),
    Key::new(
        "disconnect_slow_consumers",
        Boolean,
        Value("false"),
        "Disconnect slow consumers instead of dropping their QoS 0 messages.",
    ),
    Key::new(
        "share",
        Choice(&["round_robin", "sticky"]),
        Value("round_robin"),
        "Distribution of messages in shared subscriptions: in turn, members with free credit first; or all messages \
         of a publisher to the same member.",
    ),
];

const STORAGE: &[Key] = &[
    Key::new(
        "directory",
        Path(Wanted::Nothing),
        Nothing { means: "all data is in memory, and is lost at exit", example: "\"data\"" },
        "Data directory for sessions, their messages, and retained and delayed messages, which survive restarts and \
         power failures.",
    )
    .flag("data", "DIR")
    .variable("PRIMER_DATA")
    .fixed(),
    Key::new(
        "sync",
        Choice(&["background", "batch", "each"]),
        Value("batch"),
        "Acknowledgement of publishes that are stored: before the write to disk (background), after a sync shared with \
         other messages (batch), or after a separate sync for each message (each).",
    )
    .variable("PRIMER_SYNC"),
    Key::new(
        "disk_limit",
        Size(journal::BUDGET_BYTES_MIN, u64::MAX),
        Nothing { means: "4G, or half of what is free without it if that is less", example: "\"8G\"" },
        "Maximum size of the data directory.",
    )
    .flag("disk-limit", "BYTES")
    .variable("PRIMER_DISK_LIMIT")
    .fixed(),
    Key::new(
        "sync_interval",
        Time(10, 3_600_000, 1),
        Value("5s"),
        "Longest time until data that nobody waits for is synced, and so the most that a power cut loses of it: \
         messages at QoS 0 and the acknowledgements of consumers.",
    ),
    Key::new(
        "delivery_wait",
        Time(0, 10_000, 1),
        Value("20ms"),
        "Longest wait for subscribers that have been answering within this time. Their acknowledgements then replace \
         the write. A longer time spares the card if subscribers are far away, and delays PUBACKs by as much.",
    ),
    Key::new(
        "gather",
        Time(0, 10_000, 1),
        Value("0s"),
        "Delay of a sync with fewer than ten messages; spares a flash card, but delays the acknowledgements of \
         publishers that do not wait for them.",
    ),
    Key::new(
        "daily_write_budget",
        Size(0, u64::MAX),
        Value("3G"),
        "Bytes that the store should write per day. From three quarters of that pace on, the store gathers the \
         messages of sensors for 150 ms, and raises an alarm if that is not enough; 0 for no budget.",
    ),
    Key::new(
        "topics_background",
        Filters,
        Value(""),
        "Topics whose publishes are acknowledged before the write to disk; overrides `sync`. If several lists match, \
         the strictest applies. Queues have their own `sync`.",
    ),
    Key::new(
        "topics_batch",
        Filters,
        Value(""),
        "Topics whose publishes are acknowledged after a sync shared with other messages; overrides `sync`.",
    ),
    Key::new(
        "topics_each",
        Filters,
        Value(""),
        "Topics whose publishes are acknowledged after a separate sync for each message; overrides `sync`.",
    ),
];

const RULES: &[Key] = &[
    Key::new(
        "directory",
        Path(Wanted::Folder),
        Nothing { means: "no rules", example: "\"rules\"" },
        "Directory of mapping rules: *.rhai files, reloaded when they change, and *.csv and *.json tables for `lookup`.",
    )
    .flag("rules", "DIR")
    .variable("PRIMER_RULES")
    .fixed(),
    Key::new("timeout", Time(1, 60 * SECOND, 1), Value("1s"), "Maximum processor time of a rule for one message.").fixed(),
    Key::new(
        "ingress_timeout",
        Time(1, 60 * SECOND, 1),
        Value("20ms"),
        "Maximum processor time of a rule of stage `ingress` for one message. Other clients may wait that long.",
    )
    .fixed(),
    Key::new(
        "memory_limit",
        Size(1 << 20, 1 << 30),
        Value("32M"),
        "Maximum memory of a rule for one message: of its variables, and again of its payloads and outputs.",
    )
    .fixed(),
];

const CLUSTER: &[Key] = &[
    Key::new(
        "join",
        Join,
        Nothing { means: "`secret` and `seeds` apply", example: "\"a-long-random-secret@10.0.0.5\"" },
        "Secret and addresses of a cluster in one text, as `primer cluster create` prints it.",
    )
    .flag("join", "SECRET@HOST")
    .variable("PRIMER_JOIN")
    .fixed(),
    Key::new(
        "secret",
        Secret,
        Nothing { means: "the broker is alone", example: "\"a-long-random-secret\"" },
        "Secret that all nodes of the cluster share.",
    )
    .fixed(),
    Key::new(
        "seeds",
        Hosts,
        Value(""),
        "Names or addresses of nodes. One node that answers is enough, and the list may contain this node.",
    )
    .fixed(),
    Key::new("bind", Addresses, Value(":7883"), "Address for connections from other nodes.")
        .flag("cluster-bind", "ADDRESS")
        .fixed(),
    Key::new(
        "advertise",
        Hosts,
        Nothing {
            means: "the addresses of the connections to other nodes",
            example: "[\"10.0.0.5\", \"gate-1.example\"]",
        },
        "Addresses at which other nodes reach this one, one for each network, in the order in which they are tried.",
    )
    .fixed(),
    Key::new(
        "zone",
        Level,
        Nothing { means: "none", example: "\"hall-2\"" },
        "Site of the node. Copies go to another site if there is one.",
    )
    .fixed(),
    Key::new(
        "copies",
        Integer(1, 7),
        Value("2"),
        "Number of nodes that hold a session or a queue, and have a message before its acknowledgement.",
    )
    .fixed(),
    Key::new(
        "under_replicated",
        Choice(&["accept", "wait", "reject"]),
        Value("accept"),
        "Policy while too few nodes answer: acknowledge now and copy later, wait for the copies, or reject messages.",
    )
    .fixed(),
    Key::new(
        "copy_sync",
        Choice(&["memory", "batch"]),
        Value("memory"),
        "Point at which the copy at a follower counts: in its memory, or on its disk (batch).",
    )
    .fixed(),
    Key::new(
        "network",
        Choice(&["lan", "wan"]),
        Value("lan"),
        "Kind of the links between the nodes. A silent node counts as dead after 3s in a lan, and after 30s in a wan. \
         A wan also sends far fewer heartbeats between zones.",
    )
    .fixed(),
    Key::new(
        "take_over_after",
        Time(3_000, 3_600_000, 1),
        Nothing { means: "3s in a lan, 30s in a wan", example: "\"10s\"" },
        "Silence of a node after which another one publishes the wills of its clients.",
    )
    .fixed(),
    Key::new(
        "voters",
        Integer(3, 5),
        Value("3"),
        "Number of nodes that vote about logs: 3 or 5, the same at all nodes.",
    )
    .fixed(),
    Key::new("witness", Boolean, Value("false"), "Only vote about logs, and take no messages.").fixed(),
    Key::new(
        "topics_accept",
        Filters,
        Value(""),
        "Topics whose messages for sessions have `under_replicated = accept`; overrides `under_replicated`.",
    ),
    Key::new(
        "topics_wait",
        Filters,
        Value(""),
        "Topics whose messages for sessions have `under_replicated = wait`; overrides `under_replicated`.",
    ),
    Key::new(
        "topics_reject",
        Filters,
        Value(""),
        "Topics whose messages for sessions have `under_replicated = reject`; overrides `under_replicated`.",
    ),
    Key::new(
        "topics_copy_sync",
        Filters,
        Value(""),
        "Topics whose messages for sessions have `copy_sync = batch`; overrides `copy_sync`.",
    ),
];

const SYS: &[Key] = &[Key::new(
    "interval",
    Time(0, DAY, SECOND),
    Value("10s"),
    "Interval between publications of `$SYS` topics; 0 disables them.",
)];
