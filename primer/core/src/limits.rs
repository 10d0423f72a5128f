//! Fixed limits for the state machines, with the rationale for each.

/// Maximum number of groups per queue. Each queue entry has one bit per group.
pub const GROUPS_MAX: usize = 64;

/// Highest priority. The range 0 to 9 matches JMS and AMQP. Each priority in use has its own list.
pub const PRIORITY_MAX: u8 = 9;

/// Default message priority: the middle of the range, as in JMS.
pub const PRIORITY_DEFAULT: u8 = 4;

/// Default memory limit, in bytes, for a group's busy keys and the messages waiting on them.
pub const KEYS_BYTES_MAX: usize = 16 << 20;

/// Memory charged for a busy key with a failed message, and for each message waiting on its key.
pub const BUSY_KEY_BYTES: usize = 320;
pub(crate) const ASIDE_BYTES: usize = 2;

/// Maximum number of pending retries in a group that keep their exact times. Beyond this, retries share times, and may
/// be late by up to their delay divided by [`RETRY_SLACK_PART`].
pub const EXACT_RETRIES_MAX: usize = 1_024;

/// In a group with many retries, a retry may be late by at most its delay divided by this.
pub const RETRY_SLACK_PART: u64 = 16;

/// An expiry scan is followed by a pause of one millisecond per this many scanned messages. Without it, a queue whose
/// million messages expire one by one would spend all its time scanning.
pub const EXPIRY_SEEN_PER_MS: u64 = 2_000;

/// Number of stored messages to load per batch, so that a backlog is read in a few large reads.
pub const LOAD_WINDOW: usize = 256;

/// Bytes of unacknowledged messages that a consumer may always hold, however low memory is.
pub const WINDOW_BYTES_MIN: usize = 256 << 10;

/// Bytes of a queue's messages to load per batch.
pub const LOAD_BYTES: usize = 4 << 20;

/// Memory charged for a delayed message's due time, in the queue and in one group.
pub const DELAY_BYTES: usize = 128;

/// Messages with different sizes or deadlines may share one entry only up to the backlog length divided by this. This
/// keeps the statistics of a short backlog exact.
pub const INEXACT_SPAN_PART: usize = 16;

/// Maximum total size of the stored messages that share one in-memory entry: about 800 sensor readings. This bounds the
/// error in their mean size and shared deadline.
pub const SPAN_BYTES_MAX: u32 = 256 << 10;

/// Maximum number of other records between messages that share an entry. It is smaller than the gap that a store leaves
/// at startup, so messages from two processes never share an entry.
pub const SPAN_SLACK_MAX: u32 = 1 << 21;

/// Maximum number of users (N) that a queue distinguishes among 4,096 neighboring messages. Each costs one bit per
/// message. A user must hold more than 1/N of a full queue to be trimmed ahead of the others.
pub const BLOCK_PUBLISHERS_MAX: usize = 8;

/// Bytes of ready messages that are kept in memory even though they are stored.
pub const READY_HOT_BYTES: usize = 16 << 20;

/// Number of ready messages that are kept in memory for upcoming consumers even though they are stored.
pub const READY_HOT_MAX: usize = 1_024;

/// Maximum number of message IDs per queue, regardless of the deduplication window.
pub const DEDUPE_IDS_MAX: usize = 1_000_000;

/// Maximum length of a message ID, in bytes.
pub const DEDUPE_ID_BYTES_MAX: usize = 256;

/// Maximum number of messages per page when browsing, so that a large page does not block the queue.
pub const PEEK_MAX: usize = 1_000;

/// Maximum length of a queue or group name in bytes, so that the name and its prefix fit into a topic.
pub const NAME_BYTES_MAX: usize = 255;

/// How much work an adaptive consumer prefetches, in milliseconds: enough to hide the round trip on a typical link, but
/// little enough that other consumers get their share.
pub const PREFETCH_WORK_MS: u64 = 1_000;

/// Number of consecutive deliveries that may end unanswered without counting against the message. Consumers that take
/// one message and disconnect abandon the next one, which then has an even chance of going to another such consumer.
pub const UNCOUNTED_DELIVERIES_MAX: u32 = 16;

/// Maximum interval between deliveries to an unresponsive consumer, in lease durations.
pub const REST_LEASES_MAX: u64 = 16;

/// Number of consecutive unanswered leases after which a consumer receives nothing until it responds. This limits how
/// many messages pile up at a hung consumer.
pub const SILENCES_MAX: u32 = 256;

/// Multiple of the remaining free capacity that one tenant may hold. A lone tenant thus leaves a fifth of the capacity
/// for others.
pub const SHARE_FACTOR: usize = 4;
