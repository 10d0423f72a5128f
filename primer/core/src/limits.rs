//! Fixed limits of the state machines, each with its reason.

/// Maximum number of groups per queue. Each entry of a queue has one bit per group.
pub const GROUPS_MAX: usize = 64;

/// Highest priority. The range 0 to 9 is that of JMS and AMQP. Each priority in use has a list of its own.
pub const PRIORITY_MAX: u8 = 9;

/// Default priority of a message: the middle of the range, as in JMS.
pub const PRIORITY_DEFAULT: u8 = 4;

/// Maximum number of messages that a group with ordered keys sets aside while their keys are busy. At the maximum, the
/// group waits until some are finished, so that one slow key does not move a whole backlog into memory.
pub const ASIDE_MAX: usize = 10_000;

/// Number of messages scanned for expiry per millisecond of pause before the next scan. Without the pause, a queue with
/// a million messages that expire one by one would do nothing but scan.
pub const EXPIRY_SEEN_PER_MS: u64 = 2_000;

/// Number of stored messages to load at once, so that a backlog is read in few, large reads.
pub const LOAD_WINDOW: usize = 256;

/// Bytes of a queue's messages to load at once.
pub const LOAD_BYTES: usize = 4 << 20;

/// Memory for the due time of a delayed message, in the queue and in one group.
pub const DELAY_BYTES: usize = 128;

/// Number of messages up to which a queue knows the size and the deadline of each stored one.
pub const EXACT_MESSAGES_MAX: usize = 256;

/// Maximum bytes of the stored messages that share one entry in memory: some 800 readings. Bounds the errors of their
/// mean size, and what an eviction takes too much.
pub const SPAN_BYTES_MAX: u32 = 256 << 10;

/// Mean number of stored messages for each entry above which a backlog is *compact*.
pub const COMPACT_MESSAGES_MIN: usize = 64;

/// Divisor of the memory limit. A compact backlog that takes less is never trimmed for memory: it would lose thousands
/// of messages for a few kilobytes.
pub const COMPACT_MEMORY_PART: usize = 4;

/// Maximum number of other records between these messages. A read may have to pass over all of them.
pub const SPAN_REFERENCES_MAX: u16 = 4_096;

/// Maximum time between their deadlines. An expired message is never delivered, but counts for as much longer.
pub const SPAN_EXPIRY_MS_MAX: u16 = 60_000;

/// Number of entries of one priority above which the messages of several users share entries. Such messages count in
/// no user's share.
pub const UNMIXED_ENTRIES_MAX: usize = 16_384;

/// Number of consecutive messages of one user that stay in the user's share even then. A flood consists of such runs.
pub const UNMIXED_RUN_MIN: u16 = 256;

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
