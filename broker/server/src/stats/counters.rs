//! Server counters, kept as relaxed atomics. Hot paths total up a batch and add the sum once.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use documented::DocumentedFields;
use parking_lot::Mutex;
use primer::frontend::cluster::QueueReplicationStats;
use serde::Serialize;

/// Counters without labels, since the start.
///
/// A field is all that a counter needs: it appears as `$SYS/broker/totals/NAME`, and in Prometheus as
/// `primer_NAME_total` with its comment as the help.
#[derive(Debug, Clone, Default, Serialize, DocumentedFields)]
#[non_exhaustive]
pub struct BrokerTotals {
    /// Packets received from clients.
    pub packets_received: Counter,
    /// Packets sent to clients.
    pub packets_sent: Counter,
    /// Bytes received from clients.
    pub received_bytes: Counter,
    /// Bytes sent to clients.
    pub sent_bytes: Counter,
    /// Payload bytes received from clients.
    pub payload_received_bytes: Counter,
    /// Payload bytes sent to clients.
    pub payload_sent_bytes: Counter,
    /// Network connections accepted.
    pub accepted: Counter,
    /// Connections closed immediately because the connection limit was reached.
    pub shed: Counter,
    /// Successful MQTT connections.
    pub logins: Counter,
    /// Successful MQTT connections without an authenticated user.
    pub anonymous_logins: Counter,
    /// Connections closed because another connection used the same client ID.
    pub taken_over: Counter,
    /// Connections closed because of a protocol violation.
    pub violations: Counter,
    /// Connections closed because the client stopped reading.
    pub slow_closed: Counter,
    /// Sessions that expired.
    pub sessions_expired: Counter,
    /// SUBSCRIBE packets received.
    pub subscribes: Counter,
    /// Subscriptions rejected for any reason.
    pub subscribes_refused: Counter,
    /// Subscriptions rejected because the client was not authorized.
    pub subscribes_denied: Counter,
    /// UNSUBSCRIBE packets received.
    pub unsubscribes: Counter,
    /// Incoming bridge messages that reached this node after a newer message on the same topic.
    pub inbound_stale: Counter,
    /// Incoming bridge messages that were resent so that subscribers end on the newest one.
    pub inbound_resent: Counter,
}

impl BrokerTotals {
    /// Returns the name, the help and the value of each counter.
    pub fn each(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> {
        let values = serde_json::json!(self);
        let described = Self::FIELD_NAMES.iter().zip(Self::FIELD_DOCS);
        described.map(move |(name, help)| (*name, *help, values[name].as_u64().unwrap_or_default()))
    }
}

/// All counters of a broker.
#[derive(Debug, Default)]
pub(crate) struct BrokerCounters {
    /// `packets_sent` lacks the PUBLISH packets here, which spares the hot path a second counter.
    pub(crate) totals: BrokerTotals,
    pub(crate) publishes_received: ByQos,
    pub(crate) publishes_sent: ByQos,
    pub(crate) refused_connects: ByReason,
    pub(crate) disconnects: ByReason,
    /// Times from the read of a publish to the acknowledgement, at QoS 1 and 2.
    pub(crate) ack_times: Mutex<[Histogram; 2]>,
    /// Messages of sessions that were accepted with too few copies.
    pub(crate) under_replicated: Counter,
    /// Messages of sessions that this node has taken in after their publish.
    pub(crate) repaired: Counter,
    /// Sessions that have followed their clients to this node.
    pub(crate) sessions_moved: Counter,
    /// Sessions taken over from a lost or draining node.
    pub(crate) sessions_adopted: Counter,
    /// Wills taken over from a lost or draining node.
    pub(crate) wills_adopted: Counter,
    /// Retained wills of connected clients that were replaced by the earlier message.
    pub(crate) wills_withdrawn: Counter,
    /// Connections closed after a partition because their client had connected on the other side.
    pub(crate) conflicts: Counter,
}

impl BrokerCounters {
    /// Returns the counters of the replication, with their public names.
    pub(crate) fn replication_counters(&self, queues: &QueueReplicationStats) -> [(&'static str, u64); 8] {
        [
            ("under_replicated", self.under_replicated.get() + queues.under_replicated),
            ("merged", self.repaired.get() + queues.merged.values().sum::<u64>()),
            ("queues_adopted", queues.adopted),
            ("sessions_moved", self.sessions_moved.get()),
            ("sessions_adopted", self.sessions_adopted.get()),
            ("wills_adopted", self.wills_adopted.get()),
            ("wills_withdrawn", self.wills_withdrawn.get()),
            ("conflicts", self.conflicts.get()),
        ]
    }
}

/// One counter.
#[derive(Debug, Default, Serialize)]
pub struct Counter(AtomicU64);

/// A clone keeps the present value.
impl Clone for Counter {
    fn clone(&self) -> Self {
        Self(self.get().into())
    }
}

impl Counter {
    pub(crate) fn add(&self, n: u64) {
        if n > 0 {
            self.0.fetch_add(n, Ordering::Relaxed);
        }
    }

    /// Returns the value.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Current value, and the maximum since the start.
#[derive(Debug, Default)]
pub(crate) struct Gauge {
    now: AtomicU64,
    max: AtomicU64,
}

impl Gauge {
    pub(crate) fn up(&self) -> u64 {
        let now = self.now.fetch_add(1, Ordering::Relaxed) + 1;
        self.max.fetch_max(now, Ordering::Relaxed);
        now
    }

    pub(crate) fn down(&self) {
        self.now.fetch_sub(1, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.now.load(Ordering::Relaxed)
    }

    pub(crate) fn max(&self) -> u64 {
        self.max.load(Ordering::Relaxed)
    }
}

/// Counter for each QoS.
#[derive(Debug, Default)]
pub(crate) struct ByQos([Counter; 3]);

impl ByQos {
    #[inline]
    pub(crate) fn add(&self, more: [u64; 3]) {
        self.0.iter().zip(more).for_each(|(count, more)| count.add(more));
    }

    pub(crate) fn each(&self) -> [u64; 3] {
        self.0.each_ref().map(Counter::get)
    }

    pub(crate) fn get(&self) -> u64 {
        self.each().iter().sum()
    }
}

/// Counters of rare events, by reason.
#[derive(Debug, Default)]
pub(crate) struct ByReason(Mutex<BTreeMap<&'static str, u64>>);

impl ByReason {
    pub(crate) fn add(&self, reason: &'static str) {
        *self.0.lock().entry(reason).or_default() += 1;
    }

    /// Returns the counters, with the reasons in snake case.
    pub(crate) fn each(&self) -> BTreeMap<String, u64> {
        self.0.lock().iter().map(|(reason, count)| (reason.to_lowercase().replace([' ', '-'], "_"), *count)).collect()
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.lock().values().sum()
    }
}

/// Distribution of durations.
#[derive(Debug, Default, Clone, Copy)]
pub struct Histogram {
    /// Counts. Bucket `n` ends at 2^`n` microseconds, and the last bucket has no end.
    pub buckets: [u64; 26],
    /// Sum of the durations in microseconds.
    pub sum_us: u64,
}

impl Histogram {
    pub(crate) fn add(&mut self, took: Duration) {
        let micros = took.as_micros() as u64;
        self.buckets[((u64::BITS - micros.leading_zeros()) as usize).min(self.buckets.len() - 1)] += 1;
        self.sum_us += micros;
    }
}
