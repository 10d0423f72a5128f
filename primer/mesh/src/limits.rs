//! Cluster limits and timeouts, with the rationale for each.

use primer_core::{backoff::Backoff, time::ClusterTime};

/// How long a deletion is remembered, in milliseconds: 7 days, or longer while a member is absent.
pub const DELETIONS_KEPT_MS: u64 = 7 * 24 * 3600 * 1000;

/// Interval at which old deletions are purged, in milliseconds. Each purge costs a disk write.
pub const FORGET_EVERY_MS: u64 = 3600 * 1000;

/// Maximum total size of remembered deletions in bytes: enough for 100,000 with short keys. Otherwise, clients that use
/// a new reply topic for each connection would exhaust the memory of every node.
pub const DELETION_BYTES_MAX: usize = 32 << 20;

/// Deletions may use a node's memory limit divided by this. The store also keeps a copy of each in memory.
pub const DELETIONS_MEMORY_PART: usize = 32;

/// Divisor for the space that is freed when there are too many deletions. Purging many at a time avoids a disk write
/// for each.
pub const DELETIONS_SPARE_PART: usize = 32;

/// Bytes charged per remembered deletion, in addition to its key.
pub const DELETION_OVERHEAD_BYTES: usize = 256;

/// Maximum number of rows in one diff between two feeds, so that heartbeats are not stuck behind a large diff.
pub const ROWS_PER_DIFFERENCE_MAX: usize = 1_000;

/// Size in bytes above which no more rows are added to a diff between two feeds: 1 MiB. A frame with a thousand large
/// rows would exceed [`FRAME_BYTES_MAX`].
pub const DIFFERENCE_BYTES_MAX: usize = 1 << 20;

/// Maximum number of routes per node. Beyond this, filter levels are replaced with `+`, so that a node with a million
/// subscriptions does not exhaust the memory of all the others.
pub const ROUTES_MAX: usize = 10_000;

/// Maximum total size of the scopes in one route: about 100 devices with one rule each. Every change resends all of
/// them. A route that exceeds this receives all messages that match its filter, and its node checks who may read them.
pub const READERS_BYTES_MAX: usize = 8 << 10;

/// Maximum size of the unanswered messages for one node, in bytes: 16 MiB. This stops an unresponsive node from
/// exhausting the memory of the others.
pub const OUTGOING_BYTES_MAX: usize = 16 << 20;

/// Number of queued bytes at which a link is considered busy: one socket write.
pub const BUSY_LINK_BYTES: usize = 64 << 10;

/// Bytes that a user may add to the links during a busy period. At 10 Mbit/s, this delays other users by 50 ms.
pub const LINK_SHARE_BYTES: usize = 64 << 10;

/// Number of bytes between two heartbeats that proves that a connection works in both directions: 4 KiB. Heartbeats
/// alone are smaller.
pub const BUSY_BYTES_MIN: usize = 4 << 10;

/// Memory overhead per unanswered message, in addition to its own bytes. Without this, a million short messages would
/// use ten times the limit.
pub const PARCEL_BYTES: usize = 200;

/// Interval for heartbeats and all other periodic work, in milliseconds.
pub const MESH_TICK_MS: u64 = 200;

/// Silence after which a process may have died, in milliseconds: two missed heartbeats.
pub const SILENT_MS: u64 = 400;

/// Silence after which clients stop waiting for a node, in milliseconds. The node is then redialed, because a stalled
/// path leaves an old TCP connection silent for longer than a new one (RFC 6298, 5.5).
pub const QUIET_MS: u64 = 800;

/// Number of ticks allowed for QoS 0 messages on a replaced path to arrive.
pub const FLUSH_TICKS: u64 = QUIET_MS / MESH_TICK_MS;

/// Maximum number of later messages that are held back while a replaced path is flushed. Beyond this, the path is
/// abandoned.
pub const FLUSH_MESSAGES_MAX: usize = 4_096;

/// Number of a peer's path switches whose paths are remembered.
pub const SWITCHES_KEPT_MAX: usize = 8;

/// Interval between probes of two idle WAN zones, in milliseconds. It is shared by all pairs of their nodes.
pub const PROBE_MS: u64 = 2_000;

/// Maximum interval between probes of two nodes, in milliseconds. Mobile networks drop idle connections.
pub const PROBE_MS_MAX: u64 = 60_000;

/// Time allowed for a probe's reply before the silence starts to count, in milliseconds. A modem may need to wake up
/// first.
pub const PROBE_TIMEOUT_MS: u64 = 1_000;

/// Replaces [`EXCHANGE_MS`] for feed comparisons over a WAN, in milliseconds.
pub const WAN_EXCHANGE_MS: u64 = 300_000;

/// How long a node must be absent before its large backlogs are copied to other nodes, in milliseconds. This is longer
/// than a reboot.
pub const GRACE_PERIOD_MS: u64 = 60_000;

/// Size in bytes at which a queue's backlog is considered large: 1 MiB.
pub const LARGE_BACKLOG_BYTES: u64 = 1 << 20;

/// Number of messages at which a session's or log's backlog is considered large. The node that fetches them does not
/// know their size.
pub const LARGE_BACKLOG_MESSAGES: u64 = 500;

/// Silence after which a node is considered lost, in milliseconds. Two-second stalls are common on mobile networks.
pub const LOST_MS: u64 = 3_000;

/// How long a node must be silent before a process running on a copy of its disk may replace it. This is longer than a
/// reboot.
pub const COPY_TAKEOVER_MS: u64 = 180_000;

/// Gap between two ticks that indicates that the process was suspended, in milliseconds. Other nodes take over after
/// [`LOST_MS`].
pub const ASLEEP_MS: u64 = 2_000;

/// Time allowed after a suspension for the node to reconnect and learn what others have taken over, in milliseconds.
pub const WAKING_MS: u64 = 1_500;

/// Maximum to which [`WAKING_MS`] is extended while other nodes are slow to respond, in milliseconds. New clients wait
/// during this time, and many give up after 5 seconds.
pub const WAKING_MS_MAX: u64 = 4_500;

/// How long after a returning node's backlog its updates are still treated as old, in milliseconds.
pub const HEALING_MS: u64 = 2_000;

/// How long after a node returns a merge is considered complete even if messages are missing, in milliseconds.
pub const HEAL_TIMEOUT_MS: u64 = 60_000;

/// Interval between heartbeats that carry a node's clock readings, in milliseconds. Including them in every heartbeat
/// would increase an idle cluster's traffic by a third.
pub const TIMES_MS: u64 = 1_000;

/// How long all members must have been responding before old deletions are purged, in milliseconds. This gives a
/// returning node time to receive them.
pub const FULLY_SYNCED_MS: u64 = 60_000;

/// How far ahead another node's cluster time may be without being followed, in milliseconds. Otherwise, two nodes that
/// round their times would push each other forward with every heartbeat.
pub const TIME_TOLERANCE_MS: u64 = 2;

/// The latest remote time that the cluster time will follow: the year 2096. Cluster time never goes backward, and
/// writer IDs have only 42 bits for it, so a single corrupt frame must not be able to exhaust it.
pub const CLUSTER_TIME_MAX: ClusterTime = ClusterTime::from_ms(4_000_000_000_000);

/// How far behind a node's time must have been at startup for the rows that it has since written to be restamped, in
/// milliseconds. Even correct clocks differ slightly, and restamping costs a write per row.
pub const RESTAMPED_LAG_MS_MIN: u64 = 300;

/// How long after a process's last commit its wills are dated, in milliseconds. A device publishes `online` just after
/// its CONNECT, which may have been that commit.
pub const WILL_AFTER_COMMIT_MS: u64 = 1_000;

/// Maximum number of local clock steps that a node remembers until it first learns another node's time.
pub const TIME_STEPS_MAX: usize = 16;

/// How far ahead a stamp must be for the cluster time to follow it, in milliseconds. Smaller leads come from rapid
/// writes to one key, and following them would let the side with more writes win a merge.
pub const STAMP_LEAD_MS: u64 = 1_000;

/// Difference at which two wall clocks are considered to disagree, in milliseconds. A heartbeat on a slow link can be
/// seconds old.
pub const CLOCKS_APART_MS: u64 = 60_000;

/// Interval at which a lost node is redialed, in milliseconds.
pub const REDIAL_MS: u64 = 1_000;

/// Number of new connections to a node that remains unsteady, after which each additional one doubles the redial delay.
pub const PROMPT_OPENINGS_MAX: u32 = 4;

/// Multiplier for the redial delay.
pub const DIAL_FACTOR: Backoff<u64> = Backoff { first: 1, max: 8 };

/// How long after such a connection the node's configured address is not dialed. This exceeds the longest redial delay.
pub const SEED_PAUSE_MS: u64 = REDIAL_MS * DIAL_FACTOR.max + REDIAL_MS;

/// Time after which a node that is one of its own seeds may start a cluster without the other seeds. It allows for
/// three connection attempts that time out.
pub const SEED_WAIT_MS: u64 = 10_000;

/// Interval at which a node compares its feed with that of one other node, in milliseconds.
pub const EXCHANGE_MS: u64 = 10_000;

/// Number of nodes in its zone to which a node pushes a new row. Up to five nodes receive all rows directly from their
/// writers, and up to 85 within three hops.
pub const FANOUT: usize = 4;

/// Bytes that may arrive on a connection while one of its messages is waiting for a row. After that, its messages
/// overtake the row.
pub const BYTES_BEFORE_ROW_MAX: usize = 4 << 20;

/// How long a node waits for an announced row before requesting it from the announcer, in milliseconds.
pub const GRAFT_MS: u64 = MESH_TICK_MS;

/// Maximum size of a frame chunk, in bytes: 16 KiB. A heartbeat waits for at most one chunk, which takes 130 ms at 1
/// Mbit/s.
pub const CHUNK_BYTES_MAX: usize = 16 << 10;

/// Maximum frame size, in bytes: 260 MiB, enough for the largest MQTT packet (256 MiB) and its properties.
pub const FRAME_BYTES_MAX: usize = 260 << 20;

/// Minimum size of a hello, in bytes: 4 KiB. A path that drops large packets then drops the hello too, and is never
/// used.
pub const HELLO_BYTES_MIN: usize = 4 << 10;

/// How long messages wait for older ones from a silent node, in milliseconds: 10 minutes. The node may be dead, and
/// ordering is not worth a longer delay.
pub const SILENT_BACKLOG_MS: u64 = 600_000;

/// Size in bytes above which no more messages are added to a queue update: 256 KiB.
pub const PAGE_BYTES_MAX: usize = 256 << 10;

/// Maximum size of one queue's unconfirmed messages to one node, in bytes: 1 MiB. This leaves capacity on the link for
/// others.
pub const WINDOW_BYTES_MAX: usize = 1 << 20;

/// How long publishers wait for a node that is missing a queue's older messages, in milliseconds.
pub const BACKLOG_TIMEOUT_MS: u64 = 1_000;

/// Maximum time that a leader withholds message completions from responsive nodes, in milliseconds. Those nodes keep
/// the messages in the meantime, and one that is full never accepts the results.
pub const ENDS_HIDDEN_MS_MAX: u64 = 60_000;

/// Time after which a queue replica requests messages that it rejected or lost again, in milliseconds.
pub const REFUSAL_MS: u64 = 1_000;

/// How long a leader waits for its consumers' leases to end before handing over a queue, in milliseconds.
pub const HAND_OVER_MS: u64 = 1_000;

/// How long a leader waits for its leases to end if its disk is nearly full but still writable, in milliseconds.
pub const FULL_HAND_OVER_MS: u64 = 5_000;

/// How long a node keeps a queue's copies after it stops being a holder, in milliseconds. It will need them again if
/// the cause was a node that joined only briefly.
pub const SURPLUS_TIMEOUT_MS: u64 = 10_000;

/// Minimum interval between progress-only queue updates to a node that is not a holder, in milliseconds.
pub const PROGRESS_INTERVAL_MS: u64 = 100;

/// Maximum number of former writers, and of removed groups, that a queue replica remembers.
pub const FORMER_MAX: usize = 256;

/// A node that goes silent twice within this many milliseconds (5 minutes) is marked as unsteady.
pub const FLAPPING_MS: u64 = 300_000;

/// Response time at which the response to a message is considered late, in milliseconds.
pub const LATE_ANSWER_MS: u64 = 1_000;

/// How long all responses must be late for a link to be considered slow, in milliseconds. The status reflects this
/// within twice this time.
pub const SLOW_MS: u64 = 4_000;

/// How long most members must agree on a wall-clock jump before it is accepted, in milliseconds. This exceeds the age
/// of any reading of another node's clock.
pub const AGREEMENT_MS: u64 = 5_000;

/// How long an unsteady node must respond without interruption to be trusted again, in milliseconds.
pub const UNSTEADY_MS: u64 = 30_000;

/// How long a publisher waits for an unsteady node, in milliseconds. The wait ends within twice this time.
pub const UNSTEADY_TIMEOUT_MS: u64 = 100;

/// Number of waits for copies between scans for publishers that have left.
pub const PRUNE_INTERVAL: u64 = 4_096;

/// Minimum and maximum congestion window, in bytes: 2 KiB (130 ms at 128 kbit/s) and 4 MiB.
pub const CONGESTION_BYTES: std::ops::Range<usize> = 2 << 10..4 << 20;

/// Extra response delay above which a congestion window shrinks, in milliseconds. This is well below [`SILENT_MS`].
pub const CONGESTION_DELAY_MS: u64 = 80;

/// Idle time after which a congestion window is reset to its minimum, in milliseconds (RFC 5681, 4.1).
pub const CONGESTION_IDLE_MS: u64 = 900;

/// Silence after which a congested link is redialed, in milliseconds. A new connection would have to resend large
/// messages from the start.
pub const CONGESTED_SILENT_MS: u64 = 2_000;

/// Delay after repeated rejections, in milliseconds. A node may be out of space for days.
pub const REFUSAL_PAUSE_MS: Backoff<u64> = Backoff { first: REFUSAL_MS, max: 32_000 };

/// How long subscribers may have a value that differs from the retained one, in milliseconds. A row and its message are
/// sent separately, and usually arrive at nearly the same time.
pub const LAST_VALUE_PAUSE_MS: u64 = 1_000;

/// Maximum memory for tracking such topics, in bytes: 16 MiB, or about 60,000 topics.
pub const LAST_VALUES_BYTES_MAX: usize = 16 << 20;

/// Time without a completed commit after which a disk is considered hung, in milliseconds. A healthy flash card can
/// pause for a second or two while erasing blocks.
pub const DISK_STALL_MS: u64 = 3_000;

/// Maximum number of concurrent connection attempts per target. A new attempt can use a path that has just recovered,
/// while older ones are still waiting for their lost packets.
pub const DIALS_MAX: usize = 4;

/// Maximum number of its own addresses that a node discovers automatically.
pub const ADDRESSES_MAX: usize = 8;

/// How long a clone of a node is considered to be running after its last hello, in milliseconds.
pub const COPY_SHOWN_MS: u64 = 10_000;

/// Time allowed for a newly connected node to find its direct paths to all others, in milliseconds.
pub const SETTLED_MS: u64 = 5_000;

/// Maximum number of a queue's messages that are examined for one store read.
pub const PAGE_MESSAGES_MAX: usize = 1_000;

/// Minimum interval between writes of a queue's summary, in milliseconds.
pub const SUMMARY_PAUSE_MS: u64 = 100;

/// Summary bytes per additional millisecond of that interval, so that a queue writes at most 16 KB of summaries per
/// second.
pub const SUMMARY_BYTES_PER_MS: u64 = 16;

/// Maximum size of a stored summary. A larger one is stored without its completed messages.
pub const SUMMARY_BYTES_MAX: usize = 256 << 10;

/// Interval between warnings that a queue's groups are waiting for a silent node, in milliseconds.
pub const TOKEN_HOLDER_WARNING_MS: u64 = 600_000;

/// Interval at which queues with unfinished work are processed, in milliseconds.
pub const QUEUE_TICK_MS: u64 = 50;

/// Maximum number of queues to process before reading packets again.
pub const QUEUES_PER_TURN_MAX: usize = 256;

/// Timer delay that indicates a process stall, in milliseconds. No lease expires for the same length of time afterward,
/// so that consumers' responses are read first.
pub const PROCESS_STALL_MS: u64 = 250;

/// Largest wall-clock step that is treated as elapsed time, in milliseconds: one week.
pub const OFF_MS_MAX: u64 = 7 * 24 * 3600 * 1000;
