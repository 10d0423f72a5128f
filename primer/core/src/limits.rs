//! Fixed limits of the state machines, each with its reason.

/// Maximum number of groups per queue. Each entry of a queue has one bit per group.
pub const GROUPS_MAX: usize = 64;

/// Highest priority. The range 0 to 9 is that of JMS and AMQP. Each priority in use has a list of its own.
pub const PRIORITY_MAX: u8 = 9;

/// Default priority of a message: the middle of the range, as in JMS.
pub const PRIORITY_DEFAULT: u8 = 4;

/// Default for the memory in which a group keeps its busy keys and the messages that wait for them, in bytes.
pub const KEYS_BYTES_MAX: usize = 16 << 20;

/// Memory of a busy key with a failed message, and of each message that waits for its key.
pub const BUSY_KEY_BYTES: usize = 320;
pub(crate) const ASIDE_BYTES: usize = 2;

/// Number of waiting retries in a group up to which each keeps its exact time. Further ones share their times, and may
/// be late by their delay divided by [`RETRY_SLACK_PART`].
pub const EXACT_RETRIES_MAX: usize = 1_024;

/// Divisor of a retry's delay: the most that it may be late in a group with many retries.
pub const RETRY_SLACK_PART: u64 = 16;

/// Number of messages scanned for expiry per millisecond of pause before the next scan. Without the pause, a queue with
/// a million messages that expire one by one would do nothing but scan.
pub const EXPIRY_SEEN_PER_MS: u64 = 2_000;

/// Number of stored messages to load at once, so that a backlog is read in few, large reads.
pub const LOAD_WINDOW: usize = 256;

/// Bytes of unacknowledged messages that a consumer may hold however little memory there is.
pub const WINDOW_BYTES_MIN: usize = 256 << 10;

/// Bytes of a queue's messages to load at once.
pub const LOAD_BYTES: usize = 4 << 20;

/// Memory for the due time of a delayed message, in the queue and in one group.
pub const DELAY_BYTES: usize = 128;

/// Divisor of a backlog's length: the most messages with different sizes or deadlines that share one entry. A short
/// backlog thus keeps exact statistics.
pub const INEXACT_SPAN_PART: usize = 16;

/// Maximum bytes of the stored messages that share one entry in memory: some 800 readings. Bounds the errors of their
/// mean size and of their common deadline.
pub const SPAN_BYTES_MAX: u32 = 256 << 10;

/// Maximum number of other records between these messages. It is below the gap that a store leaves at startup, so the
/// messages of two processes never share an entry.
pub const SPAN_SLACK_MAX: u32 = 1 << 21;

/// Maximum number of users that a queue tells apart among 4,096 neighboring messages. Each takes a bit per message. A
/// user must hold more than one in so many of a full queue to be trimmed before the others.
pub const BLOCK_PUBLISHERS_MAX: usize = 8;

/// Bytes of ready messages kept in memory, although stored.
pub const READY_HOT_BYTES: usize = 16 << 20;

/// Number of ready messages kept in memory, although stored, for the next consumers.
pub const READY_HOT_MAX: usize = 1_024;

/// Maximum number of message identifiers per queue, regardless of the deduplication window.
pub const DEDUPE_IDS_MAX: usize = 1_000_000;

/// Maximum length of a message identifier, in bytes.
pub const DEDUPE_ID_BYTES_MAX: usize = 256;

/// Maximum number of messages in one page of a queue, so that a large page does not block the queue.
pub const PEEK_MAX: usize = 1_000;

/// Maximum length of a queue or group name in bytes, so that the name and its prefix fit into a topic.
pub const NAME_BYTES_MAX: usize = 255;

/// Work that an adaptive consumer holds, in milliseconds: enough to hide the round trip of any usual link, and little
/// enough that other consumers get their share.
pub const PREFETCH_WORK_MS: u64 = 1_000;

/// Number of deliveries in a row that may end without an answer and without blame. Consumers that take one message and
/// leave abandon the next one, which then has an even chance of going to another such consumer.
pub const EXCUSES_MAX: u32 = 16;

/// Longest time between two messages for a silent consumer, in leases.
pub const REST_LEASES_MAX: u64 = 16;

/// Number of leases in a row without an answer after which a consumer gets nothing until it answers. Bounds the
/// messages that pile up at a consumer that hangs.
pub const SILENCES_MAX: u32 = 256;

/// Multiple of the free room that one tenant may hold. A tenant alone thus leaves a fifth of the room to the others.
pub const SHARE_FACTOR: usize = 4;
