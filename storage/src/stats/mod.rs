//! Store counters and statistics.

pub(crate) mod forecast;
pub(crate) mod wear;

use std::{
    sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;

use self::wear::Wear;

/// Why bytes were written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// A publisher was waiting for its messages to become durable.
    Messages,
    /// A caller was waiting for state changes, such as a session, a subscription, a QoS 2 step or a definition.
    State,
    /// Nobody was waiting, as with QoS 0 messages, consumer acknowledgements, device presence and copies for other
    /// nodes.
    Unawaited,
    /// Journal checkpoints and starting new segments.
    Checkpoints,
    /// Live records moved out of an old segment.
    Cleaning,
    /// Log files, written by the store's owner.
    Logs,
}

impl Cause {
    /// All causes, in the order of [`StoreStats::written_by_cause`].
    pub const ALL: [Self; 6] =
        [Self::Messages, Self::State, Self::Unawaited, Self::Checkpoints, Self::Cleaning, Self::Logs];

    /// Returns the cause's name, as used in topics and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Messages => "messages",
            Self::State => "state",
            Self::Unawaited => "unawaited",
            Self::Checkpoints => "checkpoints",
            Self::Cleaning => "cleaning",
            Self::Logs => "logs",
        }
    }
}

/// Why a message was discarded without being delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiscardReason {
    /// All destinations released the message before it was written.
    Acknowledged,
    /// The record was corrupt.
    Damaged,
}

/// Number of latency buckets, which are powers of two in microseconds, up to half a minute.
const BUCKETS: usize = 26;

/// The store's counters, updated by its threads.
#[derive(Debug, Default)]
pub(crate) struct StoreCounters {
    written_by_cause: [AtomicU64; Cause::ALL.len()],
    /// Index of the cause of the writer's current work.
    cause: AtomicUsize,
    pub(crate) wear: Mutex<Wear>,
    pub(crate) read_bytes: AtomicU64,
    pub(crate) syncs: AtomicU64,
    pub(crate) payload_bytes: AtomicU64,
    pub(crate) messages: AtomicU64,
    pub(crate) skipped: AtomicU64,
    pub(crate) damaged: AtomicU64,
    pub(crate) damaged_files: AtomicU64,
    pub(crate) commits: AtomicU64,
    pub(crate) failed_commits: AtomicU64,
    pub(crate) failed_syncs: AtomicU64,
    pub(crate) cleaned_bytes: AtomicU64,
    pub(crate) live_bytes: AtomicU64,
    /// Maximum file space available for messages, in bytes.
    pub(crate) capacity_bytes: AtomicU64,
    /// File space used by messages, in bytes.
    pub(crate) taken_bytes: AtomicU64,
    pub(crate) live_records: AtomicU64,
    pub(crate) full_in: Mutex<Option<Duration>>,
    latency: [AtomicU64; BUCKETS],
    commit_us: AtomicU64,
    today: Mutex<DailyWrites>,
}

/// Bytes written since midnight UTC.
#[derive(Debug, Default)]
struct DailyWrites {
    day: u64,
    written_at_midnight: u64,
}

impl StoreCounters {
    pub(crate) fn add(counter: &AtomicU64, number: u64) {
        counter.fetch_add(number, Relaxed);
    }

    /// Sets the cause that the writer's next writes are attributed to.
    pub(crate) fn set_cause(&self, cause: Cause) {
        self.cause.store(cause as usize, Relaxed);
    }

    /// Counts bytes written by the writer.
    pub(crate) fn count_written(&self, bytes: u64) {
        Self::add(&self.written_by_cause[self.cause.load(Relaxed)], bytes);
    }

    /// Counts bytes written by a thread other than the writer.
    pub(crate) fn count_written_for(&self, cause: Cause, bytes: u64) {
        Self::add(&self.written_by_cause[cause as usize], bytes);
    }

    pub(crate) fn written_bytes(&self) -> u64 {
        self.written_by_cause.iter().map(|bytes| bytes.load(Relaxed)).sum()
    }

    /// Records the duration of a commit.
    pub(crate) fn time_commit(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        Self::add(&self.commit_us, micros);
        let bucket = (64 - micros.leading_zeros()) as usize;
        if let Some(count) = self.latency.get(bucket.min(BUCKETS - 1)) {
            Self::add(count, 1);
        }
    }

    /// Returns the commit latency at the given quantile in microseconds, rounded up to the bucket's upper bound.
    fn latency_us(&self, share: f64) -> u64 {
        let counts: Vec<u64> = self.latency.iter().map(|count| count.load(Relaxed)).collect();
        let wanted = (counts.iter().sum::<u64>() as f64 * share).ceil() as u64;
        let mut seen = 0;
        for (bucket, count) in counts.iter().enumerate() {
            seen += count;
            if seen >= wanted && wanted > 0 {
                return 1 << bucket;
            }
        }
        0
    }

    fn written_today(&self, day: u64) -> u64 {
        let written = self.written_bytes();
        let mut today = self.today.lock();
        if today.day != day {
            *today = DailyWrites { day, written_at_midnight: if today.day == 0 { 0 } else { written } };
        }
        written.saturating_sub(today.written_at_midnight)
    }

    pub(crate) fn snapshot(&self, unix_day: u64) -> StoreStats {
        let get = |counter: &AtomicU64| counter.load(Relaxed);
        StoreStats {
            written_bytes: self.written_bytes(),
            written_by_cause: self.written_by_cause.each_ref().map(get),
            wear: *self.wear.lock(),
            written_today_bytes: self.written_today(unix_day),
            read_bytes: get(&self.read_bytes),
            payload_bytes: get(&self.payload_bytes),
            messages: get(&self.messages),
            skipped: get(&self.skipped),
            damaged: get(&self.damaged),
            damaged_files: get(&self.damaged_files),
            syncs: get(&self.syncs),
            commits: get(&self.commits),
            failed_commits: get(&self.failed_commits),
            commit_buckets: self.latency.each_ref().map(get),
            commit_us: get(&self.commit_us),
            commit_p50_us: self.latency_us(0.5),
            commit_p99_us: self.latency_us(0.99),
            cleaned_bytes: get(&self.cleaned_bytes),
            live_bytes: get(&self.live_bytes),
            live_records: get(&self.live_records),
            full_in: *self.full_in.lock(),
            file_bytes: 0,
            budget_bytes: 0,
            segments: 0,
        }
    }
}

/// A snapshot of the store's statistics. Counters start at zero when the process starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreStats {
    /// Bytes written to files, counting whole pages for the journal. The file system's own writes are not included.
    pub written_bytes: u64,
    /// The bytes written, broken down by cause in the order of [`Cause::ALL`].
    pub written_by_cause: [u64; Cause::ALL.len()],
    /// The write rate relative to the daily write budget.
    pub wear: Wear,
    /// Bytes written since midnight UTC, or since the process started.
    pub written_today_bytes: u64,
    /// Bytes read from files.
    pub read_bytes: u64,
    /// Total payload bytes of all messages written.
    pub payload_bytes: u64,
    /// Number of messages written.
    pub messages: u64,
    /// Number of messages that were not written because all destinations had already released them.
    pub skipped: u64,
    /// Number of records found to be corrupt during a read.
    pub damaged: u64,
    /// Number of files found to be corrupt while the store was running.
    pub damaged_files: u64,
    /// Number of fsync calls.
    pub syncs: u64,
    /// Number of commits that wrote something, with or without a sync.
    pub commits: u64,
    /// Number of commits that failed.
    pub failed_commits: u64,
    /// Median duration of a synced commit in microseconds, rounded up to a power of two.
    pub commit_p50_us: u64,
    /// 99th percentile commit duration in microseconds, rounded up to a power of two.
    pub commit_p99_us: u64,
    /// Histogram of commit durations. Bucket `n` ends at 2^`n` microseconds, and the last bucket is unbounded.
    pub commit_buckets: [u64; BUCKETS],
    /// Total duration of all commits in microseconds.
    pub commit_us: u64,
    /// Bytes moved by cleaning.
    pub cleaned_bytes: u64,
    /// Uncompressed size of the live records, which at least one queue still holds. Temporarily overestimated after
    /// some queues release records that they shared with others.
    pub live_bytes: u64,
    /// Number of live records.
    pub live_records: u64,
    /// Time until the high watermark is reached, based on growth over the last five minutes. `None` if the live records
    /// aren't growing.
    pub full_in: Option<Duration>,
    /// Total length of all segment files, in bytes.
    pub file_bytes: u64,
    /// Maximum total size of all files, in bytes.
    pub budget_bytes: u64,
    /// Number of segment files.
    pub segments: u64,
}
