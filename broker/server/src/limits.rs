//! This crate's fixed limits and the reasons for them. Limits that an operator may want to change are in `options`.

use std::time::Duration;

use primer_core::backoff::Backoff;

/// Size in bytes of a worker thread's read buffer, which all its connections share.
pub(crate) const READ_BUFFER_BYTES: usize = 64 * 1024;

/// Maximum time a packet waits for memory, and the retry interval.
pub(crate) const MEMORY_WAIT: Duration = Duration::from_secs(10);
pub(crate) const MEMORY_RETRY: Duration = Duration::from_millis(10);

/// Size in bytes of a read while the store is backed up. Every publisher still makes progress, but a thousand of them
/// together add only 4 MiB to the unwritten messages.
pub(crate) const BACKED_UP_READ_BYTES: usize = 4096;

/// Maximum number of reads per connection turn, so other connections are not starved.
pub(crate) const READS_PER_TURN_MAX: usize = 4;

/// Maximum number of bytes still read from a connection that is about to close. This exceeds the kernel's socket buffer
/// (`tcp_rmem`, at most 6 MiB by default), so everything that has already arrived is handled.
pub(crate) const LAST_BYTES_MAX: usize = 8 * 1024 * 1024;

/// How long to wait for final input from a client that reconnected without closing its old connection, or whose
/// keep-alive has expired.
pub(crate) const LAST_WAIT: Duration = Duration::from_millis(20);

/// Maximum number of times a connection writes its pending bytes before reading again. Without this limit, continuous
/// publishes to a client would starve its reads.
pub(crate) const WRITES_PER_FLUSH_MAX: usize = 16;

/// Maximum size in bytes of publishes that yield to other connections that became readable at the same time.
pub(crate) const YIELD_BYTES_MAX: usize = 1024;

/// Maximum number of steps a batch collects before executing them. Keeps the batch's data in the CPU cache.
pub(crate) const BATCH_PACKETS_MAX: usize = 2048;

/// Spare memory that a batch needs for each entry that it adds to a session or queue, in bytes. An entry takes about
/// 350 bytes until it is written, so a batch uses about a sixth of the spare memory.
pub(crate) const SPARE_BYTES_PER_UNWRITTEN_ENTRY: usize = 2048;

/// Entries that a batch may add even without spare memory, so that many messages still share one sync.
pub(crate) const UNWRITTEN_ENTRIES_MIN: usize = 256;

/// Maximum number of publishes routed together. They hold one lock per destination, which blocks other publishers.
pub(crate) const BURST_MAX: usize = 256;

/// Number of deliveries in a batch, or filters in a SUBSCRIBE or UNSUBSCRIBE, above which the work moves off the
/// runtime's worker pool. This is a few milliseconds of work.
pub(crate) const DELIVERIES_PER_TURN_MAX: usize = 4096;
pub(crate) const FILTERS_PER_TURN_MAX: usize = 1024;

/// Maximum number of threads in the process running heavy work off the worker pool. Each has its own stack, read buffer
/// and allocator caches.
pub(crate) const HEAVY_THREADS_MAX: usize = 16;

/// Maximum number of queue subscriptions per session. The connection checks all of these queues on every turn.
pub(crate) const QUEUES_CONSUMED_MAX: usize = 4_096;

/// Size in bytes of a connection's output buffer above which further messages stay in the session's queue. A socket
/// accepts less than this in one write.
pub(crate) const PUMP_BYTES_MAX: usize = 64 * 1024;

/// Maximum number of retained topics visited per connection turn, so a wildcard over all topics doesn't delay other
/// clients.
pub(crate) const REPLAY_STEPS_MAX: usize = 512;

/// Bytes by which responses (acknowledgements, PINGRESP) may exceed the output buffer limit. Beyond this, the client is
/// assumed not to be reading and is disconnected.
pub(crate) const ANSWERS_BYTES_MAX: usize = 1024 * 1024;

/// Capacity in bytes above which a buffer for frames with many subscribers is released after use.
pub(crate) const SHARED_FRAME_BYTES_MAX: usize = 64 * 1024;

/// Per-message memory overhead in a queue, in bytes. Covers the entry and the allocation.
pub(crate) const QUEUED_OVERHEAD_BYTES: usize = 192;

/// How long to pause accepting when the process runs out of file descriptors or memory.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Interval at which a listener retries an address that the machine does not have yet.
pub(crate) const ADDRESS_RETRY: Duration = Duration::from_secs(2);

/// Interval between checks of the TLS files. A change takes effect once two checks in a row find the same files.
pub(crate) const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Number of days before a certificate expires that an alarm is raised.
pub(crate) const CERTIFICATE_WARNING_DAYS: i64 = 14;

/// Maximum number of client certificates whose expiry is tracked.
pub(crate) const CLIENT_CERTIFICATES_MAX: usize = 1_024;

/// Maximum number of log lines per second about denied requests.
pub(crate) const DENIALS_PER_SECOND_MAX: u32 = 10;

/// Default lifetime of a cluster invitation.
pub(crate) const INVITATION_TTL_MS: u64 = 15 * 60 * 1000;

/// Maximum lifetime of a cluster invitation.
pub(crate) const INVITATION_TTL_MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// How long a login on a new node waits for the accounts once another node has responded.
pub(crate) const ACCOUNTS_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of log lines per minute about a client that connects repeatedly, or about an address that is denied.
pub(crate) const REPEATS_LOGGED_MAX: u32 = 10;

/// Maximum number of clients or addresses whose log lines are rate-limited. Beyond this, lines are not limited, because
/// the load isn't coming from just a few of them.
pub(crate) const REPEATERS_MAX: usize = 10_000;

/// Maximum number of client ID characters in the log line that reports its connection count.
pub(crate) const REPEATER_CHARS_MAX: usize = 100;

/// Maximum time to write the final bytes to a client and wait for it to close.
pub(crate) const LINGER: Duration = Duration::from_secs(2);

/// Replaces [`LINGER`] during shutdown.
pub(crate) const LINGER_AT_STOP: Duration = Duration::from_millis(200);

/// Interval at which expired messages are removed from queues and sessions.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// A connection with at most this many bytes of traffic between sweeps frees its memory after each turn. A busier one
/// keeps it, to avoid allocating on every turn.
pub(crate) const IDLE_BYTES_MAX: u16 = 1024;

/// When free memory drops below the limit divided by this, the greediest tenant must free space immediately.
pub(crate) const URGENT_PART: usize = 16;

/// A user whose retained and delayed messages use at most the memory limit divided by this may add more, even after the
/// space shared by all users is exhausted.
pub(crate) const RESERVE_PART: usize = 128;

/// Interval at which memory is checked and reclaimed while it is low.
pub(crate) const RELIEF_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum time to wait for other nodes when a connection closes. Unresponsive nodes are given up on after 0.8 seconds.
pub(crate) const NODES_TIMEOUT: Duration = Duration::from_secs(2);

/// Number of random bytes in an assigned client identifier, written as hexadecimal digits.
pub(crate) const ASSIGNED_ID_BYTES: usize = 12;

/// Maximum delay of `$delayed` in seconds, as in EMQX: about 49.7 days.
pub(crate) const DELAY_MAX_S: u32 = 4_294_967;

/// Maximum number of subscriptions per session; further ones are rejected (0x97). In practice the memory budget is the
/// limit, because subscriptions are charged to it.
pub(crate) const SUBSCRIPTIONS_MAX: usize = 1_000_000;

/// Topic filters up to this many bytes are not subject to [`LONG_FILTERS_MAX`]. AWS IoT allows only 256 bytes.
pub(crate) const ORDINARY_FILTER_BYTES_MAX: usize = 1_024;

/// Maximum number of subscriptions per user with a longer filter. MQTT allows 64 KiB, so they cannot be forbidden.
pub(crate) const LONG_FILTERS_MAX: usize = 64;

/// A filter with more `+` levels than this is complex. Fewer than 200 other filters can match a topic of seven levels.
pub(crate) const ORDINARY_FILTER_WILDCARDS_MAX: usize = 3;

/// Number of subscriptions that each session can have even if its user has reached the limit of complex filters, so
/// that any number of devices can share a login.
pub(crate) const GUARANTEED_SUBSCRIPTIONS: usize = 10;

/// Number of one user's offline, redundant or unauthorized subscriptions that a message must match to raise an alarm.
/// They make routing about ten times as expensive.
pub(crate) const IDLE_MATCHES_MIN: usize = 500;

/// Maximum length of a share group name in bytes. The name is sent with every message forwarded to another node.
pub(crate) const SHARE_NAME_BYTES_MAX: usize = 256;

/// Maximum number of filters added to or removed from the routing table under one lock, which blocks publishers.
pub(crate) const FILTERS_PER_LOCK_MAX: usize = 256;

/// Maximum number of members of a share group that are checked for free capacity. After that, the first connected
/// member gets the message.
pub(crate) const SHARE_CANDIDATES_MAX: usize = 64;

/// Bytes by which a session may grow without being charged to the memory budget until its connection next runs.
pub(crate) const UNACCOUNTED_BYTES_MAX: usize = 64 * 1024;

/// Maximum number of concurrent password checks, applied separately to previously correct passwords and to all others.
/// Each check takes up to tens of milliseconds of CPU time.
pub(crate) const PASSWORD_CHECKS_MAX: usize = 2;

/// Bytes of memory budget required for each additional concurrent password check. A check uses 7 MiB outside the
/// budget.
pub(crate) const BUDGET_BYTES_PER_PASSWORD_CHECK: usize = 32 << 20;

/// Number of sessions swept before yielding to other tasks.
pub(crate) const SWEEP_SLICE: usize = 256;

/// Maximum number of steps in an enhanced authentication exchange.
pub(crate) const AUTHENTICATION_STEPS_MAX: usize = 8;

/// The memory budget divided by this is available for packets from unauthenticated clients. Buffers of up to
/// `STRANGER_BYTES_FREE` are not charged, which is enough for a CONNECT without a large will.
pub(crate) const STRANGERS_SHARE: usize = 16;
pub(crate) const STRANGER_BYTES_FREE: usize = 4096;

/// The memory limit divided by this is available for decompressors. Further bridges connect without compression.
pub(crate) const DECOMPRESSORS_SHARE: usize = 8;

/// Maximum size in bytes of a CONNECT, or of an AUTH before CONNACK, while the client is still unauthenticated. This
/// fits five fields of 64 KiB, which is everything except user properties.
pub(crate) const CONNECT_BYTES_MAX: u32 = 512 * 1024;

/// Maximum number of bytes read and discarded after the last packet is sent to a client, to ensure that packet arrives.
pub(crate) const LINGER_BYTES_MAX: usize = 1024 * 1024;

/// Maximum number of connections waiting in the kernel's accept queue.
pub(crate) const BACKLOG: i32 = 4096;

/// Bytes charged for a session in addition to its messages: the session, its maps, and its entry in the registry.
pub(crate) const SESSION_BYTES: usize = 1024;

/// Bytes charged for a subscription in addition to its filter.
pub(crate) const SUBSCRIPTION_BYTES: usize = 192;

/// Bytes charged for a subscription's route in a cluster, in addition to its strings. Covers the row and its indexes.
pub(crate) const ROUTE_BYTES: usize = 512;

/// Number of copies a node keeps of a route's filter and scope.
pub(crate) const ROUTE_COPIES: usize = 3;

/// Bytes charged for each filter level, to cover its trie node.
pub(crate) const LEVEL_BYTES: usize = 128;

/// Maximum number of messages loaded from the store at a time for a session. Covers most clients' in-flight window.
pub(crate) const LOAD_MESSAGES_MAX: usize = 512;
/// A load stops adding messages once it reaches this many bytes.
pub(crate) const LOAD_BYTES_MAX: usize = 256 * 1024;

/// Number of ready messages above which a session that isn't receiving any evicts the stored ones from memory.
pub(crate) const READY_KEPT_MAX: usize = 256;

/// Maximum number of queues that `$SYS` shows individually.
pub(crate) const QUEUES_SHOWN_MAX: usize = 100;
/// Maximum number of sessions with dropped messages that `$SYS` shows individually.
pub(crate) const SESSIONS_SHOWN_MAX: usize = 1_000;

/// Maximum number of messages a queue delivers to one client at a time, even if the client could accept more.
pub(crate) const PREFETCH_MAX: u32 = 1_000;

/// Maximum number of deliveries per connection awaiting an explicit acknowledgement. A worker that lets leases expire
/// never acknowledges them.
pub(crate) const EXPLICIT_LEASES_MAX: usize = 16 * PREFETCH_MAX as usize;

/// Maximum number of HTTP pulls awaiting acknowledgement. Each counts as a consumer in its group.
pub(crate) const PULLS_OPEN_MAX: usize = 1_024;

/// How long an unacknowledged pull is kept, in lease durations. Its messages are requeued after two, but a late
/// acknowledgement can still prevent a redelivery.
pub(crate) const PULL_KEPT_LEASES: u64 = 3;

/// Delay before a message that was too large for a consumer is delivered again, in milliseconds.
pub(crate) const TOO_LARGE_PAUSE_MS: u64 = 1_000;

/// Minimum interval between renewals of the leases pending at a client with several queues, in milliseconds.
pub(crate) const RENEWAL_INTERVAL_MS: u64 = 100;

/// How long a client's other queues are paused while it holds a new suspect message, in milliseconds. The pause doubles
/// with each further unacknowledged delivery, up to about an hour.
pub(crate) const SUSPECT_PAUSE_MS: Backoff<u64> = Backoff { first: 2_000, max: 4_096_000 };

/// Pause after a first message that is a suspect, in milliseconds. A client that only wants one message will have left
/// by then.
pub(crate) const FIRST_MESSAGE_PAUSE_MS: u64 = 250;

/// Maximum number of copies of one publish for Node-RED's overlapping subscriptions. A session with more matches gets a
/// single copy, so no client can multiply a publisher's work.
pub(crate) const COPIES_EACH_MAX: usize = 32;

/// Number of records a log reader may skip before it stores its position and yields to other connections.
pub(crate) const SKIPPED_RECORDS_MAX: u64 = 1_000;

/// Maximum number of messages a client receives when browsing a queue.
pub(crate) const BROWSE_MAX: usize = 1_000;
/// Number of messages read at a time while browsing.
pub(crate) const BROWSE_PAGE: usize = 100;

/// Maximum number of concurrent requests. Further requests are rejected, not queued.
pub(crate) const CONTROL_TASKS_MAX: usize = 16;

/// Approximate maximum size of a response in bytes. Clients request the rest page by page.
pub(crate) const CONTROL_RESPONSE_BYTES_MAX: usize = 1024 * 1024;

/// Default number of rows in a list of clients, subscriptions, retained messages or bans.
pub(crate) const LIST_ROWS_DEFAULT: usize = 100;
/// Maximum number of rows in such a list, and of clients that one command can disconnect.
pub(crate) const LIST_ROWS_MAX: usize = 1_000;
/// Maximum length of a name or topic in such a list. Clients can choose names of up to 64 KiB.
const LISTED_NAME_BYTES_MAX: usize = 1_024;

/// Truncates a name or topic to [`LISTED_NAME_BYTES_MAX`].
pub(crate) fn listed_name(name: &str) -> &str {
    &name[..name.floor_char_boundary(LISTED_NAME_BYTES_MAX)]
}

/// Maximum number of entries in a page of the retained topic tree.
pub(crate) const RETAINED_LEVEL_ENTRIES_MAX: usize = 100;
/// Maximum size of a payload preview in a list of retained messages.
pub(crate) const RETAINED_PREVIEW_BYTES_MAX: usize = 256;
/// Maximum number of retained messages in a list whose publishers are requested from other nodes.
pub(crate) const RETAINED_PUBLISHERS_MAX: usize = 100;

/// Maximum time a closing connection waits for the store to settle its publishes.
pub(crate) const STORE_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of certificates in a handshake. Chains are short, and the handshake size is limited.
pub(crate) const CHAIN_MAX: usize = 16;

/// Maximum size in bytes of a certificate, key or revocation list file. Enough for a list of a million certificates.
pub(crate) const PEM_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Maximum number of bytes that TLS buffers for a client that isn't reading. This is the size of one write.
pub(crate) const TLS_UNSENT_BYTES_MAX: usize = 64 * 1024;

/// Maximum size in bytes of a WebSocket request head. A page's cookies can make it large.
pub(crate) const WEBSOCKET_HEAD_BYTES_MAX: usize = 16 * 1024;

/// Maximum payload in bytes of an outgoing WebSocket frame, which is the largest length that fits in two bytes.
/// Whatever the socket doesn't accept is buffered, because the length has already been sent.
pub(crate) const WEBSOCKET_FRAME_BYTES_MAX: usize = u16::MAX as usize;

/// Maximum number of reads per poll that return no MQTT data (only pings or empty frames) before yielding to other
/// connections.
pub(crate) const WEBSOCKET_IDLE_READS_MAX: usize = 8;

/// Bytes charged for a session replica in a cluster, including its rows.
pub(crate) const REPLICA_BYTES: usize = 1024;

/// Maximum total size in bytes of the messages in a replication bundle. A larger one would save no work and would delay
/// the first reply.
pub(crate) const BUNDLE_BYTES_MAX: usize = 16 << 10;

/// Interval at which busy replicas send reports. If a node fails, up to this much time's worth of acknowledgements can
/// be lost, and those messages are redelivered.
pub(crate) const REPLICA_TICK: Duration = Duration::from_millis(10);

/// Tick interval while no replica is busy.
pub(crate) const IDLE_TICK: Duration = Duration::from_millis(100);

/// Maximum number of replicas whose reports share a notice.
pub(crate) const REPLICAS_PER_NOTICE_MAX: usize = 1_000;

/// Delay before repeating work related to an absent node, in milliseconds, so that multiple triggers are coalesced.
pub(crate) const SWEEP_PAUSE_MS: u64 = 200;

/// How long a session may outlive its expiry because its client may be on an unreachable node, in milliseconds (one
/// hour). This is bounded because the node may be dead, and short-lived clients' sessions would pile up.
pub(crate) const EXPIRY_GRACE_MS: u64 = 3_600_000;

/// Number of partition heal reports that a node keeps.
pub(crate) const HEALS_KEPT_MAX: usize = 32;

/// Maximum time a CONNECT waits for each step of a session move. Only a node that is slow but still responsive takes
/// this long.
pub(crate) const MOVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Time allowed for a CONNECT to open a session that expired during its move, in milliseconds.
pub(crate) const OPEN_AFTER_MOVE_MS: u64 = 1_000;

/// Timeout for the `drain` and `leave` commands.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum number of message pages in flight to other nodes.
pub(crate) const FETCHES_MAX: usize = 16;

/// Size in bytes at which a page of messages is cut off. All pages together use a quarter of what may be queued for one
/// node.
pub(crate) const FETCH_BYTES_MAX: usize = 256 << 10;

/// Number of commits a page waits for if its first message is not stored yet.
pub(crate) const FETCH_TRIES_MAX: usize = 5;

/// Number of runs of completed messages in a report that indicates messages have expired throughout a queue.
pub(crate) const SCATTERED_RUNS_MIN: usize = 1_024;

/// Maximum size of the properties and payload of an incoming bridge message that can be resent after a merge. Commands
/// are small, and a few large messages must not fill the table that all topics share.
pub(crate) const INBOUND_CONTENT_BYTES_MAX: usize = 64 << 10;

/// Advance of the cluster time after which a bridge connection gets a new timestamp, in milliseconds. Nodes make small
/// adjustments all the time, and these must not look like new connections.
pub(crate) const INBOUND_DRIFT_MS: u64 = 100;

/// Maximum number of pairs of a session and a topic for which a node tracks the last incoming bridge message it sent.
pub(crate) const INBOUND_SENT_MAX: usize = 10_000;

/// Time without messages on a topic after which its newest incoming message is resent, in milliseconds. This is also
/// the interval of the check.
pub(crate) const INBOUND_QUIET_MS: u64 = 500;

/// Quiet period before a resend while sessions are catching up, in milliseconds. A session that never catches up must
/// not block all corrections.
pub(crate) const INBOUND_WAIT_MS: u64 = 10_000;

/// Time for which the newest incoming messages are kept after the last stale one, in milliseconds.
pub(crate) const INBOUND_KEPT_MS: u64 = 60_000;

/// Maximum number of conflicts listed in a partition report.
pub(crate) const CONFLICTS_MAX: usize = 100;

/// Maximum length of a name, a topic or a payload in incidents, samples and traces, in bytes.
pub(crate) const SHOWN_BYTES_MAX: usize = 200;

/// Truncates a string from a client to the length that incidents, samples and traces keep.
#[must_use]
pub fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(SHOWN_BYTES_MAX)]
}

/// Maximum number of incidents of each kind that are kept, and that are added within one second.
pub(crate) const INCIDENTS_MAX: usize = 1_024;

/// How long sampling and traces continue after the last request, in milliseconds.
pub const WATCH_LEASE_MS: u64 = 10_000;

/// Target number of samples per second. Below this rate, every message is sampled.
pub(crate) const SAMPLES_PER_SECOND: u64 = 200;

/// Length of the sampling window, in milliseconds.
pub(crate) const SAMPLE_WINDOW_MS: u64 = 5_000;

/// Number of payload bytes that a sample keeps. Enough for a typical sensor's entire JSON payload.
pub(crate) const SAMPLE_BYTES_MAX: usize = 1024;

/// Maximum number of concurrent traces.
pub const TRACES_MAX: usize = 16;

/// Maximum number of lines in a trace, both per second and between requests.
pub(crate) const TRACE_LINES_MAX: usize = 1_000;

/// Maximum number of filters or subscribers read under one lock for an operator query.
pub(crate) const SCANNED_MAX: usize = 1_000;

/// Number of filter bytes after which an operator query stops copying and releases the session's lock.
pub(crate) const SCANNED_BYTES_MAX: usize = 64 << 10;

/// Number of separately locked shards in the session registry. Listing 100,000 sessions copies 400 per lock.
pub(crate) const REGISTRY_SHARDS: usize = 256;

/// Maximum number of log subscriptions per session.
pub(crate) const LOGS_READ_MAX: usize = 256;
/// Bytes charged for a log subscription, which keeps two blocks in memory.
pub(crate) const LOG_SUBSCRIPTION_BYTES: usize = 192 << 10;
/// Delay before other nodes are notified that a log position has moved, in milliseconds.
pub(crate) const POSITIONS_MS: u64 = 1_000;

/// Maximum size in bytes of a packet from a device without credentials. Fits a certificate request with an 8,192-bit
/// key.
pub(crate) const PROVISION_BYTES_MAX: u32 = 8 << 10;

/// Offset between the packet identifiers used by successive leaders of a session. The golden section of 65,536 keeps
/// the identifiers apart over several consecutive moves; with half the range, every second move would reuse the same
/// ones.
pub(crate) const PACKET_ID_STRIDE: u16 = 25_033;

/// Range of the offset that each process adds to [`PACKET_ID_STRIDE`], so two processes with the same stale state start
/// at different identifiers. Four consecutive moves still end more than 1,000 identifiers from where they started.
pub(crate) const PACKET_ID_SPREAD: u64 = 7_001;

/// Maximum total size in bytes of wills waiting for a store that is rejecting messages. Enough for 15,000 short ones.
pub(crate) const WAITING_WILLS_BYTES_MAX: usize = 4 << 20;

/// Bytes a connection may still send over the links in a busy period after its user has exhausted their share. Local
/// applications often share one username, or have none.
pub(crate) const SMALL_BYTES_MAX: usize = 2 << 10;

/// Approximate link traffic in bytes for opening and closing a connection, excluding its client ID and will.
pub(crate) const CONNECTION_ROW_BYTES: usize = 200;

/// Maximum charge for each byte a client sends. A message crosses several links, and a short filter becomes a whole
/// row.
pub(crate) const LINK_BYTES_PER_BYTE_MAX: usize = 4;

/// Bytes by which a retained message may exceed the stored one while a cluster node's disk is unwritable. Such a
/// message is not charged to this node, so its growth must be bounded.
pub(crate) const UNSTORED_GROWTH_BYTES_MAX: usize = 1024;

/// Maximum number of topics that may have such an unstored message.
pub(crate) const UNSTORED_TOPICS_MAX: usize = 1024;

/// Maximum number of entries of each kind in the audit trail: about 1 MB.
pub(crate) const AUDIT_ENTRIES_MAX: usize = 5_000;

/// Number of entries kept when the audit trail is trimmed. Each trim scans all entries.
pub(crate) const AUDIT_ENTRIES_KEPT: usize = 4_500;

/// How long repeated sign-ins and rejections share an entry, in milliseconds. A device with a wrong password then costs
/// two writes an hour.
pub(crate) const AUDIT_REPEAT_MS: u64 = 3_600_000;

/// Maximum number of new entries each for sign-ins and rejections within [`AUDIT_REPEAT_MS`]. The rest are only
/// counted.
pub(crate) const AUDIT_SERIES_MAX: usize = 500;

/// Maximum number of these entries for one address.
pub(crate) const AUDIT_SERIES_PER_ADDRESS_MAX: usize = 50;

/// How long the response to a change waits for its audit entry to become durable.
pub(crate) const AUDIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of users that commands can create. Every change reads all of them; device fleets belong in the
/// registry.
pub(crate) const MANAGED_USERS_MAX: usize = 5_000;

/// Maximum number of ACL rules that commands can create. The rules and users together fit in one response.
pub(crate) const MANAGED_RULES_MAX: usize = 5_000;

/// Maximum length of a managed user's name, in bytes.
pub(crate) const USER_NAME_BYTES_MAX: usize = 256;

/// How long one connection's input may occupy a worker, in milliseconds. Further work either yields to other
/// connections or moves off the worker pool.
pub(crate) const TURN_MS_MAX: u64 = 5;

/// Number of publishes and subscriptions processed between clock reads.
pub(crate) const STEPS_PER_CLOCK_READ: usize = 16;

/// Total topic bytes after which a turn ends. A two-byte alias can stand for 64 KiB, which each message copies.
pub(crate) const TOPIC_BYTES_PER_TURN_MAX: usize = 1 << 20;

/// Maximum number of pending `$browse` subscriptions per tenant. They are served sequentially.
pub(crate) const BROWSES_MAX: usize = 64;
