//! Limits of a cluster, each with its reason.

use primer_core::{backoff::Backoff, time::ClusterTime};

/// Time for which a deletion is remembered, in milliseconds: 7 days, and longer while a member is away.
pub const DELETIONS_KEPT_MS: u64 = 7 * 24 * 3600 * 1000;

/// Interval in which deletions are forgotten for their age, in milliseconds. Each time costs a write to the disk.
pub const FORGET_EVERY_MS: u64 = 3600 * 1000;

/// Maximum number of bytes of all remembered deletions: 100,000 with short keys. Clients that use a new reply topic for
/// each connection would otherwise fill the memory of all nodes.
pub const DELETION_BYTES_MAX: usize = 32 << 20;

/// Divisor of a node's memory limit for the bytes of its deletions. The store has a copy of each in memory as well.
pub const DELETIONS_MEMORY_PART: usize = 32;

/// Divisor for the room that is made when there are too many deletions. Forgetting many at once saves the disk a write
/// for each.
pub const DELETIONS_SPARE_PART: usize = 32;

/// Bytes that a remembered deletion counts for beside its key.
pub const DELETION_OVERHEAD_BYTES: usize = 256;

/// Maximum number of rows in one difference between two feeds, so that heartbeats do not wait behind a large one.
pub const ROWS_PER_DIFFERENCE_MAX: usize = 1_000;

/// Size above which a difference between two feeds gets no further row, in bytes: 1 MiB. A frame with a thousand large
/// rows would be longer than [`FRAME_BYTES_MAX`].
pub const DIFFERENCE_BYTES_MAX: usize = 1 << 20;

/// Maximum number of routes of a node. Above this number, levels of filters are replaced by `+`, so that a node with a
/// million subscriptions does not fill the memory of all others.
pub const ROUTES_MAX: usize = 10_000;

/// Maximum bytes of the scopes in one route: about 100 devices with a rule each. Each change sends all of them. A route
/// with more gets all messages of its filter, and its node finds out who may read them.
pub const READERS_BYTES_MAX: usize = 8 << 10;

/// Maximum size of the unanswered messages for one node, in bytes: 16 MiB. A node that has stopped answering does not
/// fill the memory of the others.
pub const OUTGOING_BYTES_MAX: usize = 16 << 20;

/// Waiting bytes from which a link is busy: one write to its socket.
pub const BUSY_LINK_BYTES: usize = 64 << 10;

/// Bytes that a user may add to the links in a busy period. At 10 Mbit/s they delay the others by 50 ms.
pub const LINK_SHARE_BYTES: usize = 64 << 10;

/// Number of bytes between two heartbeats that shows that a connection works in both directions: 4 KiB.
/// Heartbeats alone are shorter.
pub const BUSY_BYTES_MIN: usize = 4 << 10;

/// Memory that each unanswered message takes beyond its own bytes. Without it, a million short messages would take ten
/// times the limit.
pub const PARCEL_BYTES: usize = 200;

/// Interval of heartbeats and of all periodic work, in milliseconds.
pub const MESH_TICK_MS: u64 = 200;

/// Silence after which a process may have ended, in milliseconds: two missing heartbeats.
pub const SILENT_MS: u64 = 400;

/// Silence after which no client waits for a node any more, in milliseconds. The node is then dialled again: a path
/// that stalls leaves an old TCP connection silent for longer than a new one (RFC 6298, 5.5).
pub const QUIET_MS: u64 = 800;

/// Number of ticks for which the messages at QoS 0 on a replaced path have time to arrive.
pub const FLUSH_TICKS: u64 = QUIET_MS / MESH_TICK_MS;

/// Maximum number of later messages that wait meanwhile. With more, the replaced path is given up.
pub const FLUSH_MESSAGES_MAX: usize = 4_096;

/// Number of a peer's switches for which their paths are remembered.
pub const SWITCHES_KEPT_MAX: usize = 8;

/// Interval of the probes between two idle zones of a WAN, in milliseconds. All pairs of their nodes share it.
pub const PROBE_MS: u64 = 2_000;

/// Longest interval of the probes between two nodes, in milliseconds. Mobile networks drop idle connections.
pub const PROBE_MS_MAX: u64 = 60_000;

/// Time for the reply to a probe before the silence begins to count, in milliseconds. A modem has to wake up first.
pub const PROBE_TIMEOUT_MS: u64 = 1_000;

/// Replaces [`EXCHANGE_MS`] for the comparisons in a WAN, in milliseconds.
pub const WAN_EXCHANGE_MS: u64 = 300_000;

/// Absence of a node after which its large backlogs are copied to other nodes, in milliseconds. A reboot takes less.
pub const GRACE_PERIOD_MS: u64 = 60_000;

/// Size from which the backlog of a queue is large, in bytes: 1 MiB.
pub const LARGE_BACKLOG_BYTES: u64 = 1 << 20;

/// The same for a session or a log, in messages. The node that fetches them does not know their size.
pub const LARGE_BACKLOG_MESSAGES: u64 = 500;

/// Silence after which a node is lost, in milliseconds. A stall of 2 seconds is common on mobile networks.
pub const LOST_MS: u64 = 3_000;

/// Silence of a node after which a process on a copy of its disk may take its place. Longer than a reboot.
pub const COPY_KEPT_OUT_MS: u64 = 180_000;

/// Pause between two ticks that shows that the process was stopped, in milliseconds. Other nodes take over after
/// [`LOST_MS`].
pub const ASLEEP_MS: u64 = 2_000;

/// Time after such a pause in which the node connects again, and hears what others have taken over, in milliseconds.
pub const WAKING_MS: u64 = 1_500;

/// Limit to which [`WAKING_MS`] grows while other nodes are late, in milliseconds. New clients wait meanwhile, and
/// many give up after 5 seconds.
pub const WAKING_MS_MAX: u64 = 4_500;

/// Time after the backlog of a returning node in which its news still counts as old, in milliseconds.
pub const HEALING_MS: u64 = 2_000;

/// Time after the return of a node at which a merge counts as over even if messages are missing, in milliseconds.
pub const HEAL_TIMEOUT_MS: u64 = 60_000;

/// Interval of the heartbeats that carry the times of a node, in milliseconds. In each heartbeat, they would raise the
/// traffic of an idle cluster by a third.
pub const TIMES_MS: u64 = 1_000;

/// Time for which all members have to answer before old deletions are forgotten, in milliseconds. A node that returns
/// gets the deletions in that time.
pub const WHOLE_MS: u64 = 60_000;

/// Lead of another node's cluster time that is ignored, in milliseconds. Two nodes that round their times would
/// otherwise push each other forward with each heartbeat.
pub const TIME_TOLERANCE_MS: u64 = 2;

/// Highest time of another node that the cluster time follows: the year 2096. The cluster time never
/// goes back, and writer IDs have 42 bits for it, so one damaged frame must not use it up.
pub const CLUSTER_TIME_MAX: ClusterTime = ClusterTime::from_ms(4_000_000_000_000);

/// Lag of a node's time at its start from which the rows that it has written since get new stamps, in milliseconds.
/// Two right clocks differ a little too, and new stamps cost a write of each row.
pub const RESTAMPED_LAG_MS_MIN: u64 = 300;

/// Time after the last commit of a process by which its wills are dated, in milliseconds. A device says `online` just
/// after its CONNECT, which may have been that commit.
pub const WILL_AFTER_COMMIT_MS: u64 = 1_000;

/// Steps of its own clock that a node remembers until it first hears another node's time.
pub const TIME_STEPS_MAX: usize = 16;

/// Lead of a stamp from which the cluster time follows the stamp, in milliseconds. A smaller lead comes from writes to
/// one key in quick succession, and following it would make the side with more writes win a merge.
pub const STAMP_LEAD_MS: u64 = 1_000;

/// Difference from which two wall clocks disagree, in milliseconds. A heartbeat on a slow link is seconds old.
pub const CLOCKS_APART_MS: u64 = 60_000;

/// Interval at which a lost node is dialled, in milliseconds.
pub const REDIAL_MS: u64 = 1_000;

/// Number of new connections to a node that stays unsteady, after which each further one doubles the pause.
pub const PROMPT_OPENINGS_MAX: u32 = 4;

/// Factor by which that pause grows.
pub const DIAL_FACTOR: Backoff<u64> = Backoff { first: 1, max: 8 };

/// Time after such a connection in which the configured address of the node is not dialled: beyond the longest pause.
pub const SEED_PAUSE_MS: u64 = REDIAL_MS * DIAL_FACTOR.max + REDIAL_MS;

/// Time after which a node that is one of its own seeds may start a cluster without the other seeds. It allows for
/// three connection attempts that time out.
pub const SEED_WAIT_MS: u64 = 10_000;

/// Interval at which a node compares its feed with that of one other node, in milliseconds.
pub const EXCHANGE_MS: u64 = 10_000;

/// Number of nodes of its zone to which a node pushes a new row. Up to five nodes get all rows from their writers, and
/// 85 within three hops.
pub const FANOUT: usize = 4;

/// Bytes that a connection may bring while one of its messages waits for a row. Its messages then overtake the row.
pub const BYTES_BEFORE_ROW_MAX: usize = 4 << 20;

/// Time for which a node waits for an announced row before it asks the announcer, in milliseconds.
pub const GRAFT_MS: u64 = MESH_TICK_MS;

/// Maximum size of a part of a frame, in bytes: 16 KiB. A heartbeat waits for at most one part, which takes 130 ms at
/// 1 Mbit/s.
pub const CHUNK_BYTES_MAX: usize = 16 << 10;

/// Maximum size of a frame, in bytes: 260 MiB, for the largest packet of MQTT (256 MiB) and its properties.
pub const FRAME_BYTES_MAX: usize = 260 << 20;

/// Minimum size of a hello, in bytes: 4 KiB. A path that loses large packets loses the hello as well, and is not used.
pub const HELLO_BYTES_MIN: usize = 4 << 10;

/// Time for which a replica waits for a missing message before it asks other nodes, in milliseconds. Messages of two
/// threads often arrive slightly out of order.
pub const GAP_GRACE_MS: u64 = 50;

/// Time after which a replica goes on without a message that no reachable node holds, in milliseconds. The publisher's
/// node holds an unanswered message after [`QUIET_MS`] and one tick.
pub const GAP_TIMEOUT_MS: u64 = QUIET_MS + MESH_TICK_MS + 2 * GAP_GRACE_MS;

/// Time for which a replica waits for the answer of a node that is not silent, in milliseconds.
pub const ASK_TIMEOUT_MS: u64 = 3_000;

/// Time for which a replica waits for the next requested message, in milliseconds. Many sessions share one link.
pub const FETCH_TIMEOUT_MS: u64 = 30_000;

/// Pause between two offers to a holder that lacks messages, in milliseconds. A holder may be without room for days.
pub const OFFER_PAUSE_MS: Backoff<u64> = Backoff { first: 500, max: 8_000 };

/// Memory of a message that waits for older ones, in bytes.
pub const HELD_BACK_BYTES: usize = 96;

/// Maximum number of runs of done messages that a replica remembers. Each restart of a publisher's node adds one run.
pub const DONE_RUNS_MAX: usize = 256;

/// Positions that a catch-up keeps free for fetched messages, before the first new one.
pub const PARKING_DISTANCE: u64 = 1 << 24;

/// Time for which messages wait for the older ones of a silent node, in milliseconds: 10 minutes. The node may be dead,
/// and order is then not worth a longer delay.
pub const SILENT_BACKLOG_MS: u64 = 600_000;

/// Number of pages without a new message that a replica accepts in a row while its client waits. More mean that it has
/// no room.
pub const EMPTY_PAGES_MAX: u32 = 3;

/// Maximum number of runs of one writer in a report of progress, and in the store. Further runs are messages that have
/// expired in the middle of a queue, as each node finds by itself.
pub const RUNS_PER_WRITER_MAX: usize = 2 * DONE_RUNS_MAX;

/// Size above which an update about a queue gets no further message, in bytes: 256 KiB.
pub const PAGE_BYTES_MAX: usize = 256 << 10;

/// Maximum size of the unconfirmed messages of one queue for one node, in bytes: 1 MiB. Leaves the link to others.
pub const WINDOW_BYTES_MAX: usize = 1 << 20;

/// Time for which publishers wait for a node that lacks older messages of a queue, in milliseconds.
pub const BACKLOG_TIMEOUT_MS: u64 = 1_000;

/// Longest time for which a leader hides the ends of messages from nodes that answer, in milliseconds. These nodes
/// keep the messages meanwhile, and a full one never takes the results.
pub const ENDS_HIDDEN_MS_MAX: u64 = 60_000;

/// Time after which a replica of a queue asks again for messages that it has refused or lost, in milliseconds.
pub const REFUSAL_MS: u64 = 1_000;

/// Time for which a leader waits for the leases of its consumers before it hands a queue over, in milliseconds.
pub const HAND_OVER_MS: u64 = 1_000;

/// Time for which a leader waits for its leases if its disk is nearly full, and still takes writes, in milliseconds.
pub const FULL_HAND_OVER_MS: u64 = 5_000;

/// Time for which a node keeps the copies of a queue after it has ceased to be a holder, in milliseconds. It needs them
/// again if the cause was a node that has come and gone.
pub const SURPLUS_TIMEOUT_MS: u64 = 10_000;

/// Shortest pause between two updates that only tell the progress of a queue to a node that is no holder, in
/// milliseconds.
pub const NEWS_PAUSE_MS: u64 = 100;

/// Maximum number of former writers, and of removed groups, that the replica of a queue remembers.
pub const FORMER_MAX: usize = 256;

/// Time within which a node that falls silent twice becomes unsteady, in milliseconds: 5 minutes.
pub const FLAPPING_MS: u64 = 300_000;

/// Wait for the answer to a message from which the answer counts as late, in milliseconds.
pub const LATE_ANSWER_MS: u64 = 1_000;

/// Time with only late answers after which the link to a node counts as slow, in milliseconds. The status shows that
/// after twice this time at the latest.
pub const SLOW_MS: u64 = 4_000;

/// Time for which most members have to agree on a jump of the time of day before it counts, in milliseconds. It is
/// longer than the age of any reading of another node's clock.
pub const AGREEMENT_MS: u64 = 5_000;

/// Time for which an unsteady node has to answer without a break to be trusted again, in milliseconds.
pub const UNSTEADY_MS: u64 = 30_000;

/// Time for which a publisher waits for an unsteady node, in milliseconds. The wait ends within twice that time.
pub const UNSTEADY_TIMEOUT_MS: u64 = 100;

/// Number of waits for copies between two searches for publishers that have left.
pub const PRUNE_INTERVAL: u64 = 4_096;

/// Smallest and largest congestion window, in bytes: 2 KiB, or 130 ms at 128 kbit/s, and 4 MiB.
pub const CONGESTION_BYTES: std::ops::Range<usize> = 2 << 10..4 << 20;

/// Additional delay of an answer above which a congestion window shrinks, in milliseconds. Far below [`SILENT_MS`].
pub const CONGESTION_DELAY_MS: u64 = 80;

/// Time without traffic after which a congestion window starts small again, in milliseconds (RFC 5681, 4.1).
pub const CONGESTION_IDLE_MS: u64 = 900;

/// Silence after which a congested link is dialled again, in milliseconds. A new connection would begin large messages
/// again.
pub const CONGESTED_SILENT_MS: u64 = 2_000;

/// Pause after repeated refusals, in milliseconds. A node may be without room for days.
pub const REFUSAL_PAUSE_MS: Backoff<u64> = Backoff { first: REFUSAL_MS, max: 32_000 };

/// Time for which subscribers may have another value than the retained one, in milliseconds. A row and its message
/// travel separately, and usually arrive within a moment.
pub const LAST_VALUE_PAUSE_MS: u64 = 1_000;

/// Maximum memory for such topics, in bytes: 16 MiB, or about 60,000 topics.
pub const LAST_VALUES_BYTES_MAX: usize = 16 << 20;

/// Time without a finished commit after which a disk counts as hung, in milliseconds. A sound flash card can pause for
/// a second or two while it erases blocks.
pub const DISK_STALL_MS: u64 = 3_000;

/// Number of settled lists of orphans that a session remembers. A node that reports an older list causes PUBRELs for
/// identifiers that the client does not hold, which the client answers without any effect.
pub const SETTLED_ORPHANS_MAX: usize = 8;

/// Maximum number of attempts to connect to one target at the same time. A new attempt finds a path that has just come
/// back, while older attempts still wait for their lost packets.
pub const DIALS_MAX: usize = 4;

/// Maximum number of addresses that a node finds by itself.
pub const ADDRESSES_MAX: usize = 8;

/// Time for which the copy of a node counts as running after its last hello, in milliseconds.
pub const COPY_SHOWN_MS: u64 = 10_000;

/// Time in which a node that has connected finds its direct paths to all others, in milliseconds.
pub const SETTLED_MS: u64 = 5_000;

/// Maximum number of messages of a queue that are looked at for one read from the store.
pub const PAGE_MESSAGES_MAX: usize = 1_000;

/// Shortest pause between two writes of a queue's summary, in milliseconds.
pub const SUMMARY_PAUSE_MS: u64 = 100;

/// Bytes of a summary that lengthen the pause by one millisecond: a queue writes at most 16 KB of summaries a second.
pub const SUMMARY_BYTES_PER_MS: u64 = 16;

/// Maximum size of a stored summary. A larger summary is stored without its done messages.
pub const SUMMARY_BYTES_MAX: usize = 256 << 10;

/// Pause between two warnings that the groups of a queue wait for a silent node, in milliseconds.
pub const TOKEN_HOLDER_WARNING_MS: u64 = 600_000;

/// Interval at which queues with unfinished work get a turn, in milliseconds.
pub const QUEUE_TICK_MS: u64 = 50;

/// Number of queues that get a turn before packets are read again.
pub const QUEUES_PER_TURN_MAX: usize = 256;

/// Time after the last message with too few copies for which its alarm stays in the log, in milliseconds.
pub const UNDER_REPLICATION_ALARM_MS_MIN: u64 = 2_000;

/// Shortest absence of a node that gets a report, in milliseconds. Each node that was lost has been absent for so long,
/// even if its silence was noticed a tick late.
pub const REPORTED_ABSENCE_MS: u64 = LOST_MS - QUIET_MS - MESH_TICK_MS;

/// Lateness of a timer that shows a stall of the process, in milliseconds. No lease ends for as long again, so that the
/// answers of consumers are read first.
pub const PROCESS_STALL_MS: u64 = 250;

/// Longest step of the time of day that counts as time that has passed, in milliseconds: a week.
pub const OFF_MS_MAX: u64 = 7 * 24 * 3600 * 1000;
