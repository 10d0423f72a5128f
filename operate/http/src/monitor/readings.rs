//! The values that are charted for the node and for each queue, log, bridge and rule.

use primer::{frontend::system::unix_ms_of, info::QueueInfo, log::LogInfo};
use primer_bridge::status::BridgeStatus;
use primer_broker::{SysSnapshot, admin::console::Console};
use serde::{Deserialize, Serialize};

/// What a chart is about. The discriminants are stored on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Subject {
    Node = 0,
    Queue = 1,
    Log = 2,
    Bridge = 3,
    Rule = 4,
}

/// A chart ID: the [`Subject`] discriminant in the upper bits, and the CRC-32 of the name in the lower bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChartKey(pub(super) u64);

/// One chart's values for an interval. [`Subject::names`] lists their meanings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChartValues {
    /// Events during the interval.
    pub(crate) counts: [u64; 3],
    /// Gauge values at the end of the interval.
    pub(crate) levels: [u64; 3],
}

/// A point-in-time sample for one chart.
#[derive(Debug)]
pub(super) struct ChartReading {
    pub(super) key: ChartKey,
    /// Counters that never decrease within an epoch.
    pub(super) totals: [u64; 3],
    /// 0 for counters that start at zero in this process.
    pub(super) epoch: u64,
    pub(super) levels: [u64; 3],
    /// False if another node reports this chart. The counters are still tracked, because that can change.
    pub(super) is_reported: bool,
}

impl Subject {
    pub(crate) fn key(self, name: &str) -> ChartKey {
        let mut crc = flate2::Crc::new();
        crc.update(name.as_bytes());
        ChartKey((self as u64) << 32 | u64::from(crc.sum()))
    }

    /// Returns the names of the counts and of the levels.
    pub(crate) const fn names(self) -> (&'static [&'static str], &'static [&'static str]) {
        match self {
            Self::Node => (&["received", "sent", "dropped"], &["connections", "live_connections", "subscriptions"]),
            Self::Queue => (&["in", "out", "dropped"], &["messages", "leased", "oldest_s"]),
            Self::Log => (&["in"], &["messages", "lag"]),
            Self::Bridge => (&["sent", "received", "refused"], &["backlog", "in_flight", "oldest_s"]),
            Self::Rule => (&["calls", "outputs", "failed"], &[]),
        }
    }

    /// Combines two nodes' values for the same interval.
    pub(crate) fn join(self, first: ChartValues, second: ChartValues) -> ChartValues {
        // Each replica of a log reports the whole log.
        let add = if self == Self::Log { u64::max } else { u64::saturating_add };
        let counts = std::array::from_fn(|at| add(first.counts[at], second.counts[at]));
        let mut levels = std::array::from_fn(|at| add(first.levels[at], second.levels[at]));
        if matches!(self, Self::Queue | Self::Bridge) {
            levels[2] = first.levels[2].max(second.levels[2]); // an age
        }
        ChartValues { counts, levels }
    }
}

impl ChartKey {
    /// Returns the bit that represents the subject.
    pub(super) const fn subject_bit(self) -> u64 {
        1 << ((self.0 >> 32) % 64)
    }
}

impl ChartReading {
    fn new(subject: Subject, name: &str, totals: [u64; 3], levels: [u64; 3]) -> Self {
        Self { key: subject.key(name), totals, epoch: 0, levels, is_reported: true }
    }

    pub(super) fn for_node(now: &SysSnapshot) -> Self {
        let totals = [now.publishes_received, now.publishes_sent, now.dropped()];
        Self::new(Subject::Node, "", totals, [now.sessions, now.connected, now.subscriptions])
    }

    pub(super) fn for_queue(console: &Console, unix_ms: u64, queue: &QueueInfo) -> Self {
        let counts = &queue.counts;
        let dropped = counts.refused + counts.expired + counts.trimmed + counts.evicted + counts.lost;
        let leased = queue.groups.iter().map(|group| group.stats.leased as u64).sum();
        let oldest_s = queue.oldest.map_or(0, |at| unix_ms.saturating_sub(unix_ms_of(at)) / 1_000);
        let levels = [queue.messages as u64, leased, oldest_s];
        // Only the leader sees all of the traffic.
        let is_reported =
            queue.leader.zip(console.node().cluster()).is_none_or(|(leader, cluster)| leader == cluster.node());
        Self { is_reported, ..Self::new(Subject::Queue, &queue.name, [counts.pushed, counts.acked, dropped], levels) }
    }

    /// Returns `None` unless this node is an up-to-date replica.
    pub(super) fn for_log(log: &LogInfo) -> Option<Self> {
        let lag = log.groups.iter().map(|group| group.lag).max().unwrap_or(0);
        let reading = Self::new(Subject::Log, &log.name, [log.next_offset, 0, 0], [log.messages, lag, 0]);
        // Offsets continue across restarts. They only jump when the upper half of the epoch changes, on `force-close`.
        log.is_current.then(|| Self { epoch: (log.epoch >> 32) + 1, ..reading })
    }

    pub(super) fn for_bridge(console: &Console, bridge: &BridgeStatus) -> Self {
        let counters = &bridge.counters;
        let refused = counters.refused.values().chain(counters.refused_here.values()).sum();
        // All nodes see the outbox.
        let levels = match bridge.node.as_ref().is_none_or(|node| *node == console.node_name()) {
            true => [bridge.backlog as u64, bridge.in_flight as u64, bridge.oldest_ms.unwrap_or(0) / 1_000],
            false => [0; 3],
        };
        Self::new(Subject::Bridge, &bridge.name, [counters.acknowledged, counters.received, refused], levels)
    }

    /// `totals` holds the number of calls, outputs and failed calls.
    pub(super) fn for_rule(id: &str, totals: [u64; 3]) -> Self {
        Self::new(Subject::Rule, id, totals, [0; 3])
    }
}
