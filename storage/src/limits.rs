//! The store's fixed limits, and the reasoning behind each.

use std::time::Duration;

/// Maximum length of a row's body. A length slightly above a power of two would waste redb pages. This one fills 64
/// KiB.
pub const BODY_BYTES_MAX: usize = 65_400;

/// Body length of every row but the last in a multi-row record. Such a row fills one redb page. Longer rows occupy a
/// power-of-two number of pages, and leave gaps that no other row fits into.
pub const PART_BYTES: usize = 4_048;

/// Maximum length of a row in a block. Fewer than four longer rows fit in a page, so a block would save little.
pub(crate) const PACKED_ROW_BYTES_MAX: usize = 1_011;

/// Maximum uncompressed length of a block's rows, no matter how well they compress. Bounds the cost of a read, and the
/// loss from a bad page.
pub const BLOCK_RAW_BYTES_MAX: usize = 32 << 10;

/// Page size in redb and in the journal.
pub(crate) const PAGE_BYTES: u64 = 4096;

/// Returns a valid length for a segment file. redb grows a file by doubling it from 17 pages, plus one page at the
/// start. A limit between two of these lengths would leave half of the space unused.
#[must_use]
pub const fn segment_bytes(doublings: u32) -> u64 {
    PAGE_BYTES * ((17 << doublings) + 1)
}

/// A state snapshot may use the segment length divided by this, which is a quarter. A larger snapshot does not count
/// toward its segment's capacity or the disk limit, and the file is extended to hold it.
pub const SNAPSHOT_SHARE: u64 = 4;

/// Rows that must follow a large snapshot before the next one is taken, as a multiple of its size. A higher value would
/// write less, but would keep more obsolete segments on disk and replay more at startup.
pub(crate) const ROWS_PER_LARGE_SNAPSHOT: u64 = 2;

/// A segment is not rotated early until its rows reach this multiple of its snapshot's size. Otherwise a large state
/// would be written more often than the messages.
pub(crate) const ROWS_PER_SNAPSHOT_MIN: u64 = 16;

/// Number of doublings for the largest segments (143 MB), which are only needed for a large record or a large state.
pub const DOUBLINGS_MAX: u32 = 11;
/// Number of doublings for a typical segment (18 MB). Its length bounds how much is read at startup, lost with a
/// missing file, and moved by cleaning.
pub const DOUBLINGS_USUAL: u32 = 8;
/// Number of doublings for the smallest segments (4.5 MB).
pub const DOUBLINGS_MIN: u32 = 6;

/// Number of segments in the budget: one is active, one stays free, and the rest hold data.
pub const SEGMENTS_PER_BUDGET: u64 = 8;

/// Number of segments in the budget that messages may not use. Acknowledgements and cleaning need them to free space.
pub const SEGMENTS_RESERVED: u64 = 1;

/// Length of the journal. One pass through it holds 255 synced commits, and the checkpoint adds about 5% to the bytes
/// written.
pub const JOURNAL_BYTES: u64 = 1 << 20;

/// Maximum size of a journal commit, measured in segment bytes. A larger commit goes straight to redb, because writing
/// it twice would cost more than redb's 28 KB overhead.
pub(crate) const JOURNAL_COMMIT_BYTES_MAX: u64 = 24 << 10;

/// The journal's high watermark: the maximum size of the rows still needed, measured in segment bytes. Bounds the
/// checkpoint pause, and ensures that the checkpoint fits in the reserve if the disk is full by then.
pub(crate) const CHECKPOINT_BYTES: u64 = 192 << 10;

/// Delay between attempts to create the journal. If the disk has too little space, each attempt fills it.
pub(crate) const JOURNAL_RETRY_PAUSE: Duration = Duration::from_secs(600);

/// Size of the reserve for a full disk. This is enough for a checkpoint, the start of a segment (72 kB) with a small
/// snapshot, and a few commits (28 kB each, with reused pages).
pub const RESERVE_BYTES: u64 = 512 << 10;

/// Bytes of the reserve that changes may use in one segment. Cleaning may move the same amount there.
pub(crate) const RESERVE_SHARE_BYTES: u64 = 64 << 10;

/// Bytes of the budget set aside for files other than segments: the journal, the reserve, the backup copy of a small
/// state, the manifest, and the store's identity.
pub const NON_SEGMENT_BYTES: u64 =
    JOURNAL_BYTES + RESERVE_BYTES + 2 * MIRROR_DELTAS_BYTES + 2 * PAGE_BYTES + PAGE_BYTES;

/// The state's backup copy is rewritten once its deltas exceed this many bytes, or its snapshot's size if that is
/// larger.
pub(crate) const MIRROR_DELTAS_BYTES: u64 = 192 << 10;

/// Bytes of deltas that justify a write to the backup copy, regardless of what they change.
pub(crate) const MIRROR_BATCH_BYTES: usize = 64 << 10;

/// Delay before a new entry reaches the backup copy, so that one command's changes share a write.
pub(crate) const MIRROR_DELAY: Duration = Duration::from_secs(1);

/// Number of such writes allowed after a quiet period, and the interval between later ones. Entries that change all
/// day, such as QoS 2 state, therefore cost a flash card 288 small writes.
pub(crate) const MIRROR_BURST: u32 = 16;
pub(crate) const MIRROR_INTERVAL: Duration = Duration::from_secs(300);

/// Number of disk errors in one segment after which the file is scanned for bad pages. Flash cards fail individual
/// reads now and then.
pub(crate) const READ_ERRORS_MAX: u32 = 3;

/// If a file's unreadable pages exceed its page count divided by this, the whole disk is considered to have failed, and
/// it may recover.
pub(crate) const UNREADABLE_SHARE: u64 = 4;

/// Length after which a corrupt file's index starts a new entry. A read loads all of an entry's rows.
pub(crate) const RUN_BYTES_MAX: u32 = 16 << 10;

/// Bytes read per step when walking a segment, and the scrub's pause after each step. This is 1% of an SD card's read
/// throughput.
pub(crate) const WALK_BYTES: usize = 256 << 10;
pub(crate) const SCRUB_PAUSE: Duration = Duration::from_secs(1);

/// The pause after a scrub round, as a minimum and as a multiple of the round's duration. One GiB is therefore read
/// twice a day.
pub(crate) const SCRUB_ROUND_PAUSE_MIN: Duration = Duration::from_secs(60);
pub(crate) const SCRUB_ROUND_PAUSE_FACTOR: u32 = 10;

/// Maximum delay between attempts to recreate the reserve. If the disk has some free space but not enough, each attempt
/// fills it.
pub const REFILL_PAUSE_MAX: Duration = Duration::from_secs(4);

/// The minimum disk budget. Cleaning doesn't work with fewer segments.
pub const BUDGET_BYTES_MIN: u64 = segment_bytes(DOUBLINGS_MIN) * SEGMENTS_PER_BUDGET + NON_SEGMENT_BYTES;

/// Maximum bytes of messages in one commit. Keeps a group's latency close to the disk's.
pub const GROUP_BYTES_MAX: usize = 1 << 20;
const _: () = assert!(
    GROUP_BYTES_MAX as u64 * 2 <= segment_bytes(DOUBLINGS_MIN) / 2,
    "a full group must fit in half of the smallest segment, even if its rows take twice their length"
);

/// Maximum number of messages in one commit.
pub const GROUP_MESSAGES_MAX: usize = 2_000;

/// Publishers are throttled once pending drafts exceed this many bytes.
pub const PENDING_BYTES_SOFT: usize = 2 * GROUP_BYTES_MAX;

/// Messages are rejected once pending drafts exceed this many bytes.
pub const PENDING_BYTES_HARD: usize = 64 << 20;

/// Minimum interval between changes that piggyback on commits ([`Store::on_commit`](crate::Store::on_commit)).
pub(crate) const PIGGYBACK_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum delay for changes that no caller is waiting for. Until then, they may join another commit.
pub const LAZY_FLUSH: Duration = Duration::from_millis(50);

/// How long a sync waits for more messages while writes exceed the daily budget's pace. Even with a slow card's sync, a
/// publisher is acknowledged within 200 ms.
pub const GATHER_WINDOW: Duration = Duration::from_millis(150);

/// Number of pending messages that ends the wait for [`Options::gather`](crate::Options::gather).
pub(crate) const GATHER_BELOW: usize = 10;

/// Percentage of the daily write budget that gathering aims for. The rest is left for bursts and the file system's own
/// writes.
pub(crate) const WEAR_TARGET_PERCENT: u32 = 75;

/// The store starts gathering messages once writes are this far ahead of the target pace.
pub(crate) const WEAR_AHEAD_GATHER: Duration = Duration::from_secs(2);

/// The maximum lead that is tracked, which is also how long it takes for a burst of writes to be forgotten.
pub(crate) const WEAR_AHEAD_MAX: Duration = Duration::from_secs(60);

/// How long a large lead must last before the alarm is raised. An import or a backlog takes less time.
pub(crate) const WEAR_ALARM_AFTER: Duration = Duration::from_secs(300);

/// Sampling interval and sample count for the disk space forecast, covering five minutes.
pub(crate) const FORECAST_INTERVAL: Duration = Duration::from_secs(5);
pub(crate) const FORECAST_SAMPLES: u32 = 60;

/// Maximum bytes of deferred changes, which wait in memory for the next commit.
pub(crate) const DEFERRED_BYTES_MAX: usize = 64 << 10;

/// How long a busy writer polls for the next draft. This is slightly longer than a round trip on the same machine.
pub(crate) const WRITER_POLL: Duration = Duration::from_micros(200);

/// Idle time before the empty commit that confirms the last one.
pub const IDLE_COMMIT: Duration = Duration::from_secs(1);

/// Delay between write attempts after a disk failure.
pub const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Number of retries to open a file after a disk error at startup. A worn card fails intermittently. A file that is set
/// aside counts as a loss, after which a cluster node is refilled like a new one.
pub(crate) const OPEN_RETRIES: usize = 3;

/// Size of redb's cache for the active segment. Half of it buffers writes, and must hold a full group, whose rows may
/// take twice their length. Otherwise pages are written more than once.
pub const ACTIVE_CACHE_BYTES: usize = 4 * GROUP_BYTES_MAX;

/// Size of redb's cache for a read-only segment.
pub const READ_CACHE_BYTES: usize = 256 << 10;

/// Number of sealed segments kept open after a read.
pub(crate) const OPEN_SEGMENTS_MAX: usize = 8;

/// A summary may use at most its segment's length divided by these, on disk and in memory while it is built,
/// respectively.
pub(crate) const SUMMARY_SHARE: u64 = 16;
pub(crate) const SUMMARY_MEMORY_SHARE: u64 = 4;

/// Maximum length of any summary, so that a corrupt file can't exhaust memory.
pub(crate) const SUMMARY_BYTES_MAX: u64 = segment_bytes(DOUBLINGS_MAX) / SUMMARY_SHARE;

/// Number of segments whose per-queue index is kept in memory: the active one and the one being summarized.
pub(crate) const MEMORY_INDEXES_MAX: usize = 2;

/// Maximum bytes of unrelated records that one index entry may span between two records. This is about one block.
pub(crate) const INDEX_GAP_BYTES_MAX: u64 = 8 << 10;

/// Maximum bytes of records that one index entry covers.
pub(crate) const INDEX_CLUSTER_BYTES_MAX: u64 = 256 << 10;

/// Number of unrelated rows that a read skips without consulting an index.
pub(crate) const SCAN_SLACK_MAX: u32 = 64;

/// Maximum messages and bytes per run in a summary. These bound the error from using the mean size.
pub(crate) const RUN_MESSAGES_MAX: u64 = 512;
pub(crate) const RUN_CONTENT_BYTES_MAX: u32 = 128 << 10;

/// Maximum number of unrelated rows interleaved with a run. This keeps records from different processes in separate
/// runs.
pub(crate) const RUN_SLACK_MAX: u32 = (SEQUENCE_GAP / 2) as u32;

/// Number of runs in a summary after which users start sharing runs, and the length at which a run stays exclusive to
/// its user.
pub(crate) const UNMIXED_RUNS: usize = 512;
pub(crate) const UNMIXED_RUN_MIN: u64 = 256;

/// Number of users whose bytes are recorded per segment. Eviction can't distinguish between more similarly sized users
/// than this.
pub(crate) const USAGE_USERS_MAX: usize = 256;

/// Nothing is evicted while the evictable queues hold less than the live bytes divided by this.
pub(crate) const EVICTABLE_SHARE_MIN: u64 = 32;

/// Number of expiry times sampled from a segment in which all messages expire.
pub(crate) const EXPIRY_SAMPLES: u64 = 256;

/// At the disk limit, a segment whose expired bytes reach its size divided by this is read before anything is evicted.
pub(crate) const EXPIRED_SHARE: u64 = 16;

/// Number of sequence numbers skipped when a store opens. A lost commit may have used some of them, and reusing one
/// could make salvage mistake one record for another.
pub const SEQUENCE_GAP: u64 = 1 << 22;

/// Number of queue IDs skipped after a loss, so that messages from a queue whose definition was lost never end up in a
/// new one.
pub(crate) const QUEUE_GAP: u32 = 1 << 16;

/// Maximum number of salts that salvage tries if the right one is unknown. Payloads may contain any number of salts.
pub const SALTS_TRIED_MAX: usize = 8;

/// Delay between attempts to read from a segment that returns errors.
pub const REREAD_PAUSE: Duration = Duration::from_millis(50);

/// Number of attempts to read from such a segment before its messages are reported as unreadable.
pub const REREADS: usize = 30;

/// Number of times an image tries to read from a segment that is being reopened. This adds up to ten seconds.
pub(crate) const IMAGE_REREADS: usize = 200;

/// Bytes that startup or an image reads per transaction, and buffers for each segment table.
pub(crate) const CURSOR_BYTES: usize = 64 << 10;

/// A segment whose live records use less than its size divided by this may be cleaned at any time.
pub(crate) const SPARSE_SHARE: u64 = 8;

/// At the disk limit, a segment whose garbage reaches its size divided by this is compacted before anything is evicted.
/// This is also compaction's worst-case write amplification.
pub(crate) const GARBAGE_SHARE: u64 = 8;

/// Bytes that eviction and compaction process for each byte committed to the last free segment. If only one eighth of
/// each segment can be evicted, selecting three segments' worth of victims and compacting one takes 32 segments of
/// work. Twice that leaves a margin for the round trips to the owner.
pub(crate) const URGENT_CLEAN_PACE: u64 = 8 * GARBAGE_SHARE;

/// Bytes that cleaning moves in one commit.
pub const CLEAN_BYTES: usize = 512 << 10;

/// Number of rows that cleaning reads before yielding to other work. No record has this many rows.
pub const CLEAN_ROWS: usize = 1 << 15;
const _: () = assert!(
    segment_bytes(DOUBLINGS_MAX) / 2 / PAGE_BYTES < CLEAN_ROWS as u64,
    "cleaning must be able to read the longest record (half a segment) at once"
);

/// Number of failed attempts to clean a segment before it is skipped until the next startup.
pub const CLEAN_ATTEMPTS: u32 = 3;

/// After a cleaning runs out of disk space, only segments with half as much to move are cleaned for this long.
pub(crate) const CLEAN_BACKOFF: Duration = Duration::from_secs(600);

/// A nearly empty segment is cleaned after this long without a release, since its remaining records are long-lived.
pub(crate) const DRAIN_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Number of cleaning steps after a small group, while space is needed.
pub const CLEAN_STEPS: usize = 4;

/// Maximum messages loaded in one transaction. A long read transaction makes the file grow permanently.
pub const READ_MESSAGES_MAX: usize = 256;

/// Number of groups between probes that test whether a commit delay pays off.
pub const COMMIT_DELAY_PROBE_EVERY: u32 = 16;

/// Commits are not delayed with fewer messages than this in flight, because the cost would outweigh the gain.
pub const COMMIT_DELAY_MESSAGES_MIN: usize = 16;

/// A group with more bytes of messages than this is not delayed further. A commit's 28 KB overhead is then only a
/// sixth.
pub const GROUP_BYTES_TARGET: usize = 160 << 10;

/// Maximum commit delay, even on a slow disk.
pub const COMMIT_DELAY_MAX: Duration = Duration::from_millis(10);

/// How long publishers wait for an eviction or compaction that makes no progress. After that, messages are rejected.
pub(crate) const SPACE_TIMEOUT: Duration = Duration::from_secs(1);

/// Pause after an eviction that found nothing to remove.
pub(crate) const EVICTION_PAUSE: Duration = Duration::from_secs(10);

/// Maximum number of bytes read from a log's label, so that a corrupt file can't exhaust memory.
pub(crate) const LABEL_BYTES_MAX: u64 = 2 << 20;
