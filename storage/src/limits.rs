//! Fixed limits of the store, each with its reason.

use std::time::Duration;

/// Maximum length of the body of one row. A length slightly above a power of two would waste redb pages.
/// This length fills 64 KiB.
pub const BODY_BYTES_MAX: usize = 65_400;

/// Length of the body in each row but the last, for a record with several rows. Such a row fills one redb page. Longer
/// rows take a power of two of pages and leave gaps that no other row fits into.
pub const PART_BYTES: usize = 4_048;

/// Maximum length of a row in a block. Fewer than four longer rows fit into a page, so a block would save little.
pub(crate) const PACKED_ROW_BYTES_MAX: usize = 1_011;

/// Maximum length of the rows of one block, however well they compress. Bounds the cost of a read, and of a bad page.
pub const BLOCK_RAW_BYTES_MAX: usize = 32 << 10;

/// Size of a page, in redb and in the journal.
pub(crate) const PAGE_BYTES: u64 = 4096;

/// Returns a length that a segment file may have. redb doubles a file as it grows, from 17 pages, plus one page at the
/// start. A limit between two of these lengths would leave half of the space unused.
#[must_use]
pub const fn segment_bytes(doublings: u32) -> u64 {
    PAGE_BYTES * ((17 << doublings) + 1)
}

/// Divisor of the segment length: a snapshot of the state may take a quarter. A larger snapshot does not count toward
/// its segment's capacity or the disk limit, and the file is extended to hold it.
pub const PICTURE_SHARE: u64 = 4;

/// Rows that must follow a large snapshot before the next one is taken, as a multiple of its size. A higher value would
/// write less, but would keep more obsolete segments on disk and replay more at startup.
pub(crate) const ROWS_PER_LARGE_SNAPSHOT: u64 = 2;

/// Rows of a segment, as a multiple of its snapshot, below which it is not left early. A large state would otherwise
/// be written more often than the messages.
pub(crate) const ROWS_PER_SNAPSHOT_MIN: u64 = 16;

/// Doublings of the largest segments (143 MB), which only a large record or a large state needs.
pub const DOUBLINGS_MAX: u32 = 11;
/// Doublings of a usual segment (18 MB). Its length limits what a start reads, the loss by a missing file, and the data
/// that cleaning moves.
pub const DOUBLINGS_USUAL: u32 = 8;
/// Doublings of the smallest segments (4.5 MB).
pub const DOUBLINGS_MIN: u32 = 6;

/// Number of segments in a budget: one is active, one stays free, the others hold data.
pub const SEGMENTS_PER_BUDGET: u64 = 8;

/// Segments of the budget that messages may not use. Acknowledgements and cleaning need them to free space.
pub const SEGMENTS_RESERVED: u64 = 1;

/// Length of the journal. A lap has 255 synced commits, and the checkpoint adds about a twentieth to the bytes.
pub const JOURNAL_BYTES: u64 = 1 << 20;

/// Maximum size of a commit for the journal, in bytes of a segment. A larger commit goes straight to redb: a second
/// write would cost more than redb's overhead of 28 KB.
pub(crate) const JOURNAL_COMMIT_BYTES_MAX: u64 = 24 << 10;

/// High watermark of the journal: the maximum size of the needed rows, in bytes of a segment. Bounds the pause for a
/// checkpoint, and lets the reserve take the checkpoint if the disk is full by then.
pub(crate) const CHECKPOINT_BYTES: u64 = 192 << 10;

/// Pause between two attempts to make the journal. If the disk has too little space, each attempt fills it.
pub(crate) const JOURNAL_RETRY_PAUSE: Duration = Duration::from_secs(600);

/// Size of the reserve for a full disk: enough for a checkpoint, for the start of a segment (72 kB) with a small
/// snapshot, and for some commits (28 kB each, with reused pages).
pub const RESERVE_BYTES: u64 = 512 << 10;

/// Bytes of the reserve that changes may take in one segment, and also the bytes that cleaning may move there.
pub(crate) const RESERVE_SHARE_BYTES: u64 = 64 << 10;

/// Bytes of the budget for other files than segments: the journal, the reserve, the second copy of a small state, the
/// manifest, and the store's identity.
pub const BESIDE_BYTES: u64 = JOURNAL_BYTES + RESERVE_BYTES + 2 * MIRROR_DELTAS_BYTES + 2 * PAGE_BYTES + PAGE_BYTES;

/// Bytes of deltas in the second copy of the state after which it begins anew, unless its snapshot is longer.
pub(crate) const MIRROR_DELTAS_BYTES: u64 = 192 << 10;

/// Bytes of deltas that are worth a write to the second copy, whatever they change.
pub(crate) const MIRROR_BATCH_BYTES: usize = 64 << 10;

/// Delay of the second copy of a new entry. The changes of one command share a write.
pub(crate) const MIRROR_DELAY: Duration = Duration::from_secs(1);

/// Number of such writes after a quiet time, and the interval of further ones. Entries that change all day, such as
/// the steps of QoS 2, thus cost a flash card 288 small writes.
pub(crate) const MIRROR_BURST: u32 = 16;
pub(crate) const MIRROR_INTERVAL: Duration = Duration::from_secs(300);

/// Errors of the disk in one segment after which the file is searched for bad pages. A card fails single reads.
pub(crate) const READ_ERRORS_MAX: u32 = 3;

/// Divisor of a file's pages. If more than this share is unreadable, the disk has failed as a whole, and may return.
pub(crate) const UNREADABLE_SHARE: u64 = 4;

/// Length after which the index of a damaged file begins another entry. A read takes all rows of an entry.
pub(crate) const RUN_BYTES_MAX: u32 = 16 << 10;

/// Bytes that a walk through a segment reads at once, and the scrub's pause after them: a hundredth of what an SD card
/// can read.
pub(crate) const WALK_BYTES: usize = 256 << 10;
pub(crate) const SCRUB_PAUSE: Duration = Duration::from_secs(1);

/// Rest after a round of the scrub, at least and as a multiple of the round. One GiB is thus read twice a day.
pub(crate) const SCRUB_REST_MIN: Duration = Duration::from_secs(60);
pub(crate) const SCRUB_REST_FACTOR: u32 = 10;

/// Longest pause between two attempts to create the reserve again. If the disk has some free space but not
/// enough, each attempt fills it.
pub const REFILL_PAUSE_MAX: Duration = Duration::from_secs(4);

/// Smallest disk budget. Cleaning does not work with fewer segments.
pub const BUDGET_BYTES_MIN: u64 = segment_bytes(DOUBLINGS_MIN) * SEGMENTS_PER_BUDGET + BESIDE_BYTES;

/// Maximum bytes of messages in one commit. Keeps the latency of a group close to the latency of the disk.
pub const GROUP_BYTES_MAX: usize = 1 << 20;
const _: () = assert!(
    GROUP_BYTES_MAX as u64 * 2 <= segment_bytes(DOUBLINGS_MIN) / 2,
    "half of the smallest segment has room for a full group, whose rows may take twice their length"
);

/// Maximum number of messages in one commit.
pub const GROUP_MESSAGES_MAX: usize = 2_000;

/// Bytes of pending drafts above which publishers are read more slowly.
pub const PENDING_BYTES_SOFT: usize = 2 * GROUP_BYTES_MAX;

/// Bytes of pending drafts above which messages are refused.
pub const PENDING_BYTES_HARD: usize = 64 << 20;

/// Minimum interval between two changes that accompany commits ([`Store::on_commit`](crate::Store::on_commit)).
pub(crate) const PIGGYBACK_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum delay of changes that no caller waits for. Until then they may join another commit.
pub const LAZY_FLUSH: Duration = Duration::from_millis(50);

/// Wait of a sync for more messages while the store is ahead of the daily write budget. With the sync of a slow card, a
/// publisher has an answer within 200 ms.
pub const GATHER_WINDOW: Duration = Duration::from_millis(150);

/// Number of pending messages that ends the wait for [`Options::gather`](crate::Options::gather).
pub(crate) const GATHER_BELOW: usize = 10;

/// Share of the daily write budget that gathering aims at. The rest is for bursts, and for the file system's own
/// writes.
pub(crate) const WEAR_AIM_PERCENT: u32 = 75;

/// Lead of the writes over the aim from which the store gathers messages.
pub(crate) const WEAR_AHEAD_GATHER: Duration = Duration::from_secs(2);

/// Largest counted lead, and so the time until a burst of writes is forgotten.
pub(crate) const WEAR_AHEAD_MAX: Duration = Duration::from_secs(60);

/// Duration of a large lead before the alarm. An import or a backlog is shorter.
pub(crate) const WEAR_ALARM_AFTER: Duration = Duration::from_secs(300);

/// Time between two samples for the forecast of the disk space, and their number: five minutes.
pub(crate) const FORECAST_INTERVAL: Duration = Duration::from_secs(5);
pub(crate) const FORECAST_SAMPLES: u32 = 60;

/// Maximum bytes of deferred changes, which wait in memory for the next commit.
pub(crate) const DEFERRED_BYTES_MAX: usize = 64 << 10;

/// Duration of a busy writer's poll for the next draft: a little more than a round trip on the same machine.
pub(crate) const WRITER_POLL: Duration = Duration::from_micros(200);

/// Idle time before the empty commit that confirms the last one.
pub const IDLE_COMMIT: Duration = Duration::from_secs(1);

/// Pause between two attempts to write after a disk failure.
pub const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Further attempts of a start to open a file after an error of the disk. A worn card fails now and then. A file that
/// is set aside counts as a loss, and a node of a cluster is then filled again like a new one.
pub(crate) const OPEN_RETRIES: usize = 3;

/// Size of redb's cache for the active segment. Half of it buffers writes, and must hold a full group, whose rows may
/// take twice their length. Otherwise pages are written more than once.
pub const ACTIVE_CACHE_BYTES: usize = 4 * GROUP_BYTES_MAX;

/// Size of redb's cache for a read-only segment.
pub const READ_CACHE_BYTES: usize = 256 << 10;

/// Sealed segments that stay open after a read.
pub(crate) const OPEN_SEGMENTS_MAX: usize = 8;

/// Divisors of a segment's length: the most that its summary may take on the disk, and in memory while it is made.
pub(crate) const SUMMARY_SHARE: u64 = 16;
pub(crate) const SUMMARY_MEMORY_SHARE: u64 = 4;

/// Maximum length of any summary, so that a damaged file cannot use up the memory.
pub(crate) const SUMMARY_BYTES_MAX: u64 = segment_bytes(DOUBLINGS_MAX) / SUMMARY_SHARE;

/// Number of segments whose index by queue is kept in memory: the active one, and the one that is being summarized.
pub(crate) const MEMORY_INDEXES_MAX: usize = 2;

/// Bytes of other records that one entry of an index may bridge between two records: about a block.
pub(crate) const INDEX_GAP_BYTES_MAX: u64 = 8 << 10;

/// Most bytes of records that one entry of an index covers.
pub(crate) const INDEX_CLUSTER_BYTES_MAX: u64 = 256 << 10;

/// Number of other rows that a read passes over without consulting an index.
pub(crate) const SCAN_SLACK_MAX: u32 = 64;

/// Most messages and bytes of a run in a summary. They bound the error of the mean size.
pub(crate) const RUN_MESSAGES_MAX: u64 = 512;
pub(crate) const RUN_CONTENT_BYTES_MAX: u32 = 128 << 10;

/// Maximum number of other rows among those of a run. It keeps the records of two processes in separate runs.
pub(crate) const RUN_SLACK_MAX: u32 = (SEQUENCE_GAP / 2) as u32;

/// Runs in one summary after which several users share runs, and the length of a run that stays its user's.
pub(crate) const UNMIXED_RUNS: usize = 512;
pub(crate) const UNMIXED_RUN_MIN: u64 = 256;

/// Users whose bytes are recorded for each segment. Eviction cannot tell more users of similar size apart.
pub(crate) const USAGE_USERS_MAX: usize = 256;

/// Divisor of the live bytes. Nothing is evicted while the queues that may lose messages hold less than this part.
pub(crate) const EVICTABLE_SHARE_MIN: u64 = 32;

/// Number of expiry times that are sampled from a segment in which all messages expire.
pub(crate) const EXPIRY_SAMPLES: u64 = 256;

/// Divisor of a segment: at the disk limit, one with so many expired bytes is read before anything is evicted.
pub(crate) const EXPIRED_SHARE: u64 = 16;

/// Sequence numbers that are skipped when a store opens. A lost commit may have used some of them, and with a second
/// use salvage could mistake one record for another.
pub const SEQUENCE_GAP: u64 = 1 << 22;

/// Queue numbers that are skipped after a loss. The messages of a queue whose definition is lost must not reach a new one.
pub(crate) const QUEUE_GAP: u32 = 1 << 16;

/// Maximum number of salts that salvage tries if the right one is unknown. Payloads may contain any number of salts.
pub const SALTS_TRIED_MAX: usize = 8;

/// Pause between two attempts to read from a segment that returns errors.
pub const REREAD_PAUSE: Duration = Duration::from_millis(50);

/// Attempts to read from such a segment before its messages are reported as unreadable.
pub const REREADS: usize = 30;

/// Attempts of an image to read from a segment that is being reopened: ten seconds.
pub(crate) const IMAGE_REREADS: usize = 200;

/// Bytes that a start or an image reads in one transaction, and keeps in memory for each table of a segment.
pub(crate) const CURSOR_BYTES: usize = 64 << 10;

/// Divisor of a segment: one whose live records take less is cleaned at any time.
pub(crate) const SPARSE_SHARE: u64 = 8;

/// Divisor of a segment: at the disk limit, one with so much garbage is compacted before anything is evicted. It is also
/// the worst write amplification of a compaction.
pub(crate) const GARBAGE_SHARE: u64 = 8;

/// Bytes that eviction and compaction process for each byte committed to the last free segment. If only one eighth of
/// each segment can be evicted, selecting three segments' worth of victims and compacting one takes 32 segments of
/// work. Twice that leaves a margin for the round trips to the owner.
pub(crate) const URGENT_CLEAN_PACE: u64 = 8 * GARBAGE_SHARE;

/// Bytes that cleaning moves in one commit.
pub const CLEAN_BYTES: usize = 512 << 10;

/// Rows that cleaning reads before other work has its turn. No record has as many rows.
pub const CLEAN_ROWS: usize = 1 << 15;
const _: () = assert!(
    segment_bytes(DOUBLINGS_MAX) / 2 / PAGE_BYTES < CLEAN_ROWS as u64,
    "cleaning reads the longest record, half of a segment, at once"
);

/// Failed attempts to clean a segment before it is left alone until the next start.
pub const CLEAN_ATTEMPTS: u32 = 3;

/// Time after a cleaning that did not fit on the disk, in which only segments with half as much to move are cleaned.
pub(crate) const CLEAN_REST: Duration = Duration::from_secs(600);

/// Time without a release after which a nearly empty segment is cleaned: its other records are there to stay.
pub(crate) const DRAIN_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Number of cleaning steps after a small group, while space is needed.
pub const CLEAN_STEPS: usize = 4;

/// Messages loaded in one transaction. A long read transaction makes the file grow permanently.
pub const READ_MESSAGES_MAX: usize = 256;

/// Groups between two trials that test whether a commit delay pays off.
pub const COMMIT_DELAY_PROBE_EVERY: u32 = 16;

/// Messages in flight below which commits are not delayed. With so few messages, the gain is smaller than the cost.
pub const COMMIT_DELAY_MESSAGES_MIN: usize = 16;

/// Bytes of messages above which a group is not delayed for more. The overhead of a commit, 28 KB, is then a sixth.
pub const GROUP_BYTES_WORTH: usize = 160 << 10;

/// Maximum delay of a commit, even on a slow disk.
pub const COMMIT_DELAY_MAX: Duration = Duration::from_millis(10);

/// Time that publishers wait for an eviction or a compaction that makes no progress. Later messages are refused.
pub(crate) const ROOM_TIMEOUT: Duration = Duration::from_secs(1);

/// Pause after an eviction that found nothing to remove.
pub(crate) const ROOM_REST: Duration = Duration::from_secs(10);

/// Maximum number of bytes that are read of a log's label, so that a damaged file cannot use up the memory.
pub(crate) const LABEL_BYTES_MAX: u64 = 2 << 20;
