//! Fixed limits of this crate, each with its reason. Limits that an operator may want to change are in `options`.

use std::time::Duration;

use primer_core::backoff::Backoff;

/// Size in bytes of a worker thread's read buffer, which all its connections share.
pub(crate) const READ_BUFFER_BYTES: usize = 64 * 1024;

/// Maximum time that a packet waits for memory, and the interval at which it checks.
pub(crate) const MEMORY_WAIT: Duration = Duration::from_secs(10);
pub(crate) const MEMORY_RETRY: Duration = Duration::from_millis(10);

/// Size in bytes of a read while the store is backed up. Every publisher still makes progress, but a thousand of them
/// together add only 4 MiB to the unwritten messages.
pub(crate) const BACKED_UP_READ_BYTES: usize = 4096;

/// Maximum number of reads per turn of a connection, so that other connections get their turn.
pub(crate) const READS_PER_TURN_MAX: usize = 4;

/// Maximum number of bytes that are still read from a connection that is about to end. More than the kernel buffers for
/// a socket (`tcp_rmem`, 6 MiB at most by default), so that everything that has arrived is handled.
pub(crate) const LAST_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Maximum wait for the last bytes of a client that has connected again without closing its earlier connection, or
/// whose keep alive has run out.
pub(crate) const LAST_WAIT: Duration = Duration::from_millis(20);

/// Number of times that a connection writes its pending bytes before it reads again. Without this limit, a client would
/// not be read while other clients publish to it continuously.
pub(crate) const WRITES_PER_FLUSH_MAX: usize = 16;

/// Maximum size in bytes of publishes that wait for other connections, which became readable at the same time.
pub(crate) const YIELD_BYTES_MAX: usize = 1024;

/// Maximum number of steps that a batch collects before carrying them out. Keeps the data of the batch in the cache.
pub(crate) const BATCH_PACKETS_MAX: usize = 2048;

/// Spare memory that a batch needs for each entry that it adds to a session or queue, in bytes. An entry takes about
/// 350 bytes until it is written, so a batch uses about a sixth of the spare memory.
pub(crate) const SPARE_BYTES_PER_UNWRITTEN_ENTRY: usize = 2048;

/// Entries that a batch may add even without spare memory, so that many messages still share one sync.
pub(crate) const UNWRITTEN_ENTRIES_MIN: usize = 256;

/// Maximum number of publishes that are routed together, under one lock per destination that other publishers wait for.
pub(crate) const BURST_MAX: usize = 256;

/// Deliveries of one batch, and filters of one SUBSCRIBE or UNSUBSCRIBE, above which the thread hands its place as a
/// worker of the runtime to another thread: a few milliseconds of work.
pub(crate) const DELIVERIES_PER_TURN_MAX: usize = 4096;
pub(crate) const FILTERS_PER_TURN_MAX: usize = 1024;

/// Maximum number of threads in the process that have handed over their place as a worker. Each has its own stack,
/// read buffer and allocator caches.
pub(crate) const HEAVY_THREADS_MAX: usize = 16;

/// Maximum number of subscriptions to queues per session. Each turn of the connection checks all of these queues.
pub(crate) const QUEUES_CONSUMED_MAX: usize = 4_096;

/// Bytes in the outgoing buffer of a connection above which further messages stay in the session's queue. A socket
/// takes less at once.
pub(crate) const PUMP_BYTES_MAX: usize = 64 * 1024;

/// Maximum number of retained topics visited per turn of a connection, so that a wildcard over all topics does not
/// delay other clients.
pub(crate) const REPLAY_STEPS_MAX: usize = 512;

/// Bytes by which responses (acknowledgements, PINGRESP) may exceed the limit of the outgoing buffer. Above it, the
/// client is assumed never to read, and is disconnected.
pub(crate) const ANSWERS_BYTES_MAX: usize = 1024 * 1024;

/// Capacity in bytes above which a buffer for frames with many subscribers is released after use.
pub(crate) const SHARED_FRAME_BYTES_MAX: usize = 64 * 1024;

/// Memory of a queued message in bytes, in addition to its content: its entry and its allocation.
pub(crate) const QUEUED_OVERHEAD_BYTES: usize = 192;

/// Pause before the next accept when the process has no file descriptors or memory left.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Interval at which a listener retries an address that the machine does not have yet.
pub(crate) const ADDRESS_RETRY: Duration = Duration::from_secs(2);

/// Interval between checks of the TLS files. A change takes effect once two checks in a row find the same files.
pub(crate) const CERTIFICATE_LOOK_INTERVAL: Duration = Duration::from_secs(2);

/// Days before the expiry of a certificate from which an alarm is raised.
pub(crate) const CERTIFICATE_DAYS_WARNED: i64 = 14;

/// Maximum number of client certificates whose expiry is tracked.
pub(crate) const CLIENT_CERTIFICATES_MAX: usize = 1_024;

/// Maximum number of log lines per second about denied requests.
pub(crate) const DENIALS_A_SECOND_MAX: u32 = 10;

/// Default lifetime of a cluster invitation.
pub(crate) const INVITATION_TTL_MS: u64 = 15 * 60 * 1000;

/// Maximum lifetime of a cluster invitation.
pub(crate) const INVITATION_TTL_MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// Time for which a login at a new node waits for the accounts, once another node has answered.
pub(crate) const ACCOUNTS_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of log lines per minute about a client that connects repeatedly, or about an address that is denied.
pub(crate) const REPEATS_TOLD_MAX: u32 = 10;

/// Maximum number of clients, or addresses, whose log lines are counted. Above it, log lines are not limited, because
/// the load does not come from a few of them.
pub(crate) const REPEATERS_MAX: usize = 10_000;

/// Maximum number of characters of a client identifier in the log line with the number of its connections.
pub(crate) const REPEATER_CHARS_MAX: usize = 100;

/// Maximum time for writing the last bytes to a client and waiting until the client closes.
pub(crate) const LINGER: Duration = Duration::from_secs(2);

/// Replaces [`LINGER`] while the broker stops.
pub(crate) const LINGER_AT_STOP: Duration = Duration::from_millis(200);

/// Interval at which expired messages are removed from queues and sessions.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Bytes of traffic between two sweeps up to which a connection gives its memory back after each turn. A busier
/// connection keeps its memory, so that it does not allocate in each turn.
pub(crate) const IDLE_BYTES_MAX: u16 = 1024;

/// Divisor of the memory limit. While less than this part is free, the greediest tenant makes room at once.
pub(crate) const URGENT_PART: usize = 16;

/// Divisor of the memory limit. A user who keeps no more than this part in retained and delayed messages may add to
/// them after all users together have used up their room.
pub(crate) const RESERVE_PART: usize = 128;

/// Interval at which the memory is looked at, and freed, while it is short.
pub(crate) const RELIEF_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum wait for other nodes at the end of a connection. Nodes that do not answer are given up after 0.8 seconds.
pub(crate) const NODES_TIMEOUT: Duration = Duration::from_secs(2);

/// Number of random bytes in an assigned client identifier, written as hexadecimal digits.
pub(crate) const ASSIGNED_ID_BYTES: usize = 12;

/// Maximum delay of `$delayed` in seconds, as in EMQX: about 49.7 days.
pub(crate) const DELAY_MAX_S: u32 = 4_294_967;

/// Maximum number of subscriptions per session; further ones are refused (0x97). In practice, the memory budget sets
/// the limit, because subscriptions are charged to it.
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

/// Maximum length of the name of a share group in bytes. The name crosses to another node with each message.
pub(crate) const SHARE_NAME_BYTES_MAX: usize = 256;

/// Maximum number of filters added to the routing table, or removed, under one lock for which publishers wait.
pub(crate) const FILTERS_PER_LOCK_MAX: usize = 256;

/// Maximum number of members of a share group that are checked for free capacity. After that, the first connected
/// member gets the message.
pub(crate) const SHARE_LOOKS_MAX: usize = 64;

/// Growth of a session in bytes that is not charged to the memory budget until the connection runs.
pub(crate) const UNACCOUNTED_BYTES_MAX: usize = 64 * 1024;

/// Maximum number of simultaneous checks of passwords that were correct before, and the same number for other
/// passwords. Each check takes up to some ten milliseconds of CPU time.
pub(crate) const PASSWORD_CHECKS_MAX: usize = 2;

/// Memory budget in bytes that allows one more simultaneous password check. A check takes 7 MiB outside the budget.
pub(crate) const BUDGET_BYTES_PER_PASSWORD_CHECK: usize = 32 << 20;

/// Number of sessions that are swept before other tasks get their turn.
pub(crate) const SWEEP_SLICE: usize = 256;

/// Maximum number of steps of an enhanced authentication.
pub(crate) const AUTHENTICATION_STEPS_MAX: usize = 8;

/// Divisor of the memory budget: this part is for packets of clients that are not authenticated yet. Buffers of up to
/// `STRANGER_BYTES_FREE` are not charged, which is enough for a CONNECT without a large will.
pub(crate) const STRANGERS_SHARE: usize = 16;
pub(crate) const STRANGER_BYTES_FREE: usize = 4096;

/// Divisor of the memory limit: this part is for decompressors. Further bridges connect without compression.
pub(crate) const DECOMPRESSORS_SHARE: usize = 8;

/// Maximum size in bytes of a CONNECT, and of an AUTH before CONNACK: the client is not authenticated yet. All fields
/// except user properties fit: five of 64 KiB.
pub(crate) const CONNECT_BYTES_MAX: u32 = 512 * 1024;

/// Maximum number of bytes that are read and discarded after the last packet to a client, so that the packet arrives.
pub(crate) const LINGER_BYTES_MAX: usize = 1024 * 1024;

/// Maximum number of connections that wait in the kernel to be accepted.
pub(crate) const BACKLOG: i32 = 4096;

/// Bytes charged for a session in addition to its messages: the session, its maps, and its entry in the registry.
pub(crate) const SESSION_BYTES: usize = 1024;

/// Bytes charged for a subscription in addition to its filter.
pub(crate) const SUBSCRIPTION_BYTES: usize = 192;

/// Bytes charged for the route of a subscription in a cluster, in addition to its texts: the row and its indexes.
pub(crate) const ROUTE_BYTES: usize = 512;

/// Number of times that a node holds the filter and the scope of a route.
pub(crate) const ROUTE_COPIES: usize = 3;

/// Bytes charged for each level of a filter: its node in the trie.
pub(crate) const LEVEL_BYTES: usize = 128;

/// Maximum number of messages that are loaded from the store at once for a session. Covers the window of most clients.
pub(crate) const LOAD_MESSAGES_MAX: usize = 512;
/// Size in bytes of these messages from which no further message is added.
pub(crate) const LOAD_BYTES_MAX: usize = 256 * 1024;

/// Number of ready messages above which a session that receives none releases those in the store from memory.
pub(crate) const READY_KEPT_MAX: usize = 256;

/// Maximum number of queues that `$SYS` shows individually.
pub(crate) const QUEUES_SHOWN_MAX: usize = 100;
/// Maximum number of sessions with dropped messages that `$SYS` shows individually.
pub(crate) const SESSIONS_SHOWN_MAX: usize = 1_000;

/// Maximum number of messages that a queue gives to one client at a time, even if the client could take more.
pub(crate) const PREFETCH_MAX: u32 = 1_000;

/// Maximum number of deliveries of a connection that wait for an explicit answer. A worker that lets leases run out
/// never answers them.
pub(crate) const EXPLICIT_LEASES_MAX: usize = 16 * PREFETCH_MAX as usize;

/// Maximum number of pulls over HTTP that wait for answers. Each is a consumer of its group.
pub(crate) const PULLS_OPEN_MAX: usize = 1_024;

/// Number of leases for which a pull without answers is remembered. Its messages have returned after two, and a late
/// acknowledgement can still save a repetition.
pub(crate) const PULL_KEPT_LEASES: u64 = 3;

/// Delay before a message that was too large for a consumer is delivered again, in milliseconds.
pub(crate) const TOO_LARGE_PAUSE_MS: u64 = 1_000;

/// Shortest time between two renewals of the leases that wait at a client with several queues, in milliseconds.
pub(crate) const RENEWAL_INTERVAL_MS: u64 = 100;

/// Time for which a client's other queues wait while the client has a new suspect, in milliseconds. The pause
/// doubles with each further delivery without an answer, up to about an hour.
pub(crate) const SUSPECT_PAUSE_MS: Backoff<u64> = Backoff { first: 2_000, max: 4_096_000 };

/// Pause after a first message that is a suspect, in milliseconds. A client that wants one message has left by then.
pub(crate) const FIRST_MESSAGE_PAUSE_MS: u64 = 250;

/// Maximum number of copies that one publish causes for the overlapping subscriptions of Node-RED. A session with more
/// matches gets one copy, so that no client multiplies the work of a publisher.
pub(crate) const COPIES_EACH_MAX: usize = 32;

/// Number of records that a reader of a log may pass over before its position is stored, and before other connections
/// get their turn.
pub(crate) const PASSED_OVER_MAX: u64 = 1_000;

/// Maximum number of messages that a client gets when it browses a queue.
pub(crate) const BROWSE_MAX: usize = 1_000;
/// Number of messages that are read at once while browsing.
pub(crate) const BROWSE_PAGE: usize = 100;

/// Maximum number of requests that are carried out at the same time. Further requests are refused, not queued.
pub(crate) const CONTROL_TASKS_MAX: usize = 16;

/// Approximate maximum size of a response in bytes. Clients request the rest page by page.
pub(crate) const CONTROL_RESPONSE_BYTES_MAX: usize = 1024 * 1024;

/// Maximum time that a connection waits at its end until the store has settled its publishes.
pub(crate) const STORE_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of certificates in a handshake. Chains have a few, and the size of a handshake is limited.
pub(crate) const CHAIN_MAX: usize = 16;

/// Maximum size in bytes of a file with certificates, keys or revocation lists: a list of a million certificates.
pub(crate) const PEM_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Maximum number of bytes that TLS buffers for a client that does not read: the size of one write.
pub(crate) const TLS_UNSENT_BYTES_MAX: usize = 64 * 1024;

/// Maximum size in bytes of the head of a WebSocket request. Cookies of a page can make it large.
pub(crate) const WEBSOCKET_HEAD_BYTES_MAX: usize = 16 * 1024;

/// Maximum payload in bytes of an outgoing WebSocket frame: the largest length that fits into two bytes. The part that
/// the socket does not take is buffered, because the length has already been sent.
pub(crate) const WEBSOCKET_FRAME_BYTES_MAX: usize = u16::MAX as usize;

/// Maximum number of reads per poll that return only frames without MQTT data (pings, empty frames). Then other
/// connections get their turn.
pub(crate) const WEBSOCKET_IDLE_READS_MAX: usize = 8;

/// Bytes charged for the replica of a session in a cluster, with its rows.
pub(crate) const REPLICA_BYTES: usize = 1024;

/// Maximum bytes of the messages in a bundle of copies. A larger one would save no work, and delay the first answer.
pub(crate) const BUNDLE_BYTES_MAX: usize = 16 << 10;

/// Interval at which busy replicas send reports. Acknowledgements of this long can be lost with a node, so that the
/// client gets the messages again.
pub(crate) const REPLICA_TICK: Duration = Duration::from_millis(10);

/// Interval of ticks while no replica is busy.
pub(crate) const IDLE_TICK: Duration = Duration::from_millis(100);

/// Maximum number of replicas whose reports share a notice.
pub(crate) const REPLICAS_PER_NOTICE_MAX: usize = 1_000;

/// Pause before work about an absent node is repeated, in milliseconds, so that many causes share one repetition.
pub(crate) const SWEEP_PAUSE_MS: u64 = 200;

/// Longest time for which a session outlives its expiry because its client may be at a node that is out of reach, in
/// milliseconds: one hour. The node may be dead, and the sessions of short-lived clients would pile up.
pub(crate) const EXPIRY_GRACE_MS: u64 = 3_600_000;

/// Number of reports of healed partitions that a node keeps.
pub(crate) const HEALS_KEPT_MAX: usize = 32;

/// Maximum wait of a CONNECT for each step of a move. Only a node that is slow and not silent takes so long.
pub(crate) const MOVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Time that a CONNECT gets to open a session whose expiry interval ran out during its move, in milliseconds.
pub(crate) const OPEN_AFTER_MOVE_MS: u64 = 1_000;

/// Maximum wait of the commands `drain` and `leave`.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum number of pages of messages on their way to other nodes.
pub(crate) const FETCHES_MAX: usize = 16;

/// Bytes after which a page of messages ends. All pages together take a quarter of what may wait for one node.
pub(crate) const FETCH_BYTES_MAX: usize = 256 << 10;

/// Number of commits for which a page waits if its first message is not stored yet.
pub(crate) const FETCH_TRIES_MAX: usize = 5;

/// Number of runs of done messages in a report that shows that messages have expired all over a queue.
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

/// Maximum number of conflicts that the report of a partition names.
pub(crate) const CONFLICTS_MAX: usize = 100;

/// Maximum length of a name, a topic or a payload in incidents, samples and traces, in bytes.
pub(crate) const SHOWN_BYTES_MAX: usize = 200;

/// Truncates a string from a client to [`SHOWN_BYTES_MAX`].
pub(crate) fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(SHOWN_BYTES_MAX)]
}

/// Number of remembered incidents of each kind, and of new incidents of a kind within a second.
pub(crate) const INCIDENTS_MAX: usize = 1_024;

/// Time for which sampling and traces go on after the last request, in milliseconds.
pub(crate) const WATCH_LEASE_MS: u64 = 10_000;

/// Number of samples a second. Below that rate every message is a sample.
pub(crate) const SAMPLES_A_SECOND: u64 = 200;

/// Time for which samples count, in milliseconds.
pub(crate) const SAMPLE_WINDOW_MS: u64 = 5_000;

/// Bytes of a payload that a sample keeps: enough for the whole JSON of a usual sensor.
pub(crate) const SAMPLE_BYTES_MAX: usize = 1024;

/// Maximum number of traces at a time.
pub(crate) const TRACES_MAX: usize = 16;

/// Maximum number of lines of a trace, within a second and between two requests.
pub(crate) const TRACE_LINES_MAX: usize = 1_000;

/// Maximum number of filters or subscribers read under a lock for an operator.
pub(crate) const LOOKS_MAX: usize = 1_000;

/// Bytes of filters after which a copy for an operator ends and releases the session's lock.
pub(crate) const LOOK_BYTES_MAX: usize = 64 << 10;

/// Number of separately locked parts of the registry of sessions. A list of 100,000 sessions copies 400 under a lock.
pub(crate) const REGISTRY_SHARDS: usize = 256;

/// Maximum number of subscriptions of a session to logs.
pub(crate) const LOGS_READ_MAX: usize = 256;
/// Bytes charged for a subscription to a log, which has two blocks in memory.
pub(crate) const LOG_SUBSCRIPTION_BYTES: usize = 192 << 10;
/// Time after which other nodes hear that a position in a log has moved, in milliseconds.
pub(crate) const POSITIONS_MS: u64 = 1_000;

/// Maximum size of a packet from a device without credentials, in bytes. A certificate request with a key of 8,192 bits
/// fits.
pub(crate) const PROVISION_BYTES_MAX: u32 = 8 << 10;

/// Distance between the packet identifiers of two leaders of a session. The golden section of 65,536 keeps the
/// identifiers of several moves in a row apart; with half of the range, every second move returns to the same ones.
pub(crate) const PACKET_ID_STRIDE: u16 = 25_033;

/// Range of the distance that each process adds to [`PACKET_ID_STRIDE`], so that two with the same stale knowledge
/// begin at different identifiers. Four moves in a row still end more than 1,000 identifiers from their start.
pub(crate) const PACKET_ID_SPREAD: u64 = 7_001;

/// Bytes of the wills that wait for a store that refuses messages. Enough for 15,000 short ones.
pub(crate) const WAITING_WILLS_BYTES_MAX: usize = 4 << 20;

/// Bytes that a connection may send for the links in a busy period, although its user has spent the share. Local
/// programs often have one user name, or none.
pub(crate) const MODEST_BYTES_MAX: usize = 2 << 10;

/// Approximate bytes on the links for the start and the end of a connection, without its identifier and its will.
pub(crate) const CONNECTION_ROW_BYTES: usize = 200;

/// Highest charge for each byte that a client sends. A message crosses several links, and a short filter becomes a row.
pub(crate) const LINK_BYTES_PER_BYTE_MAX: usize = 4;

/// Bytes by which a retained message may exceed the stored one while the disk of a node in a cluster takes no writes.
/// Such a message is not charged to this node, so it must not grow without bounds.
pub(crate) const UNSTORED_GROWTH_BYTES_MAX: usize = 1024;

/// Number of topics with such a message from which no new topic gets one.
pub(crate) const UNSTORED_TOPICS_MAX: usize = 1024;

/// Maximum number of entries of each kind in the audit trail: about 1 MB.
pub(crate) const AUDIT_ENTRIES_MAX: usize = 5_000;

/// Number of entries that stay when there were too many. Each removal looks at all entries.
pub(crate) const AUDIT_ENTRIES_KEPT: usize = 4_500;

/// Time for which repeated sign-ins and refusals share an entry, in milliseconds. A device with a wrong password then
/// costs two writes an hour.
pub(crate) const AUDIT_REPEAT_MS: u64 = 3_600_000;

/// Maximum number of new entries for sign-ins, and for refusals, within [`AUDIT_REPEAT_MS`]. The rest is counted.
pub(crate) const AUDIT_SERIES_MAX: usize = 500;

/// Maximum number of these entries for one address.
pub(crate) const AUDIT_SERIES_OF_ADDRESS_MAX: usize = 50;

/// Time for which the answer to a change waits for its entry in the audit trail to be durable.
pub(crate) const AUDIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of users that commands can make. Each change reads all of them; a fleet belongs in the registry.
pub(crate) const MANAGED_USERS_MAX: usize = 5_000;

/// Maximum number of ACL rules that commands can make. With the users, the list fits into one answer.
pub(crate) const MANAGED_RULES_MAX: usize = 5_000;

/// Maximum number of bytes of the name of such a user.
pub(crate) const USER_NAME_BYTES_MAX: usize = 256;

/// Milliseconds for which the input of one connection may hold a worker. Further work waits for the other connections,
/// or goes on beside the workers.
pub(crate) const TURN_MS_MAX: u64 = 5;

/// Number of publishes and subscriptions of a read between two looks at the clock.
pub(crate) const STEPS_PER_CLOCK_READ: usize = 16;

/// Bytes of topics after which a turn ends. An alias of two bytes can stand for 64 KiB, which each message copies.
pub(crate) const TOPIC_BYTES_PER_TURN_MAX: usize = 1 << 20;

/// Number of `$browse` subscriptions that a tenant may have under way. They are served one after another.
pub(crate) const BROWSES_MAX: usize = 64;
