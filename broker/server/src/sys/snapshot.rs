//! A point-in-time snapshot of the broker's statistics, used by `$SYS` and every other frontend.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use primer::{drops::Reason, frontend::storage::StoreStats, info::QueueInfo};

use super::store;
use crate::{
    session::hub::Hub,
    stats::counters::{BrokerTotals, Histogram},
};

/// A broker's statistics. Counters start at zero when the process starts.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct SysSnapshot {
    /// Time since the broker started.
    pub uptime: Duration,
    /// Wall-clock time in Unix milliseconds.
    pub unix_ms: u64,
    /// Counters without labels.
    pub totals: BrokerTotals,
    /// Sessions, both connected and offline.
    pub sessions: u64,
    /// Connected sessions.
    pub connected: u64,
    /// Current connections, including those without a session.
    pub connections: u64,
    /// Peak number of concurrent connections.
    pub connections_max: u64,
    /// CONNECT packets rejected.
    pub connects_refused: u64,
    /// PUBLISH packets received.
    pub publishes_received: u64,
    /// PUBLISH packets sent.
    pub publishes_sent: u64,
    /// Messages in session queues.
    pub queued: u64,
    /// Total size in bytes of the messages in session queues.
    pub queued_bytes: u64,
    /// Retained messages.
    pub retained: u64,
    /// Total size in bytes of the retained messages.
    pub retained_bytes: u64,
    /// Delayed messages that are waiting to be published.
    pub delayed: u64,
    /// Subscriptions, including shared ones.
    pub subscriptions: u64,
    /// Shared subscriptions.
    pub shared_subscriptions: u64,
    /// Bytes charged to the memory budget.
    pub memory_bytes: u64,
    /// Peak number of bytes charged to the memory budget.
    pub memory_bytes_max: u64,
    /// Messages that were not delivered, by reason. Every reason has an entry.
    pub drops: Vec<(Reason, u64)>,
    /// Messages dropped by sessions, by client ID and reason.
    pub session_drops: Vec<(Arc<str>, Reason, u64)>,
    /// Queues, sorted by name.
    pub queues: Vec<QueueInfo>,
    /// Store statistics, or `None` for an in-memory broker.
    pub store: Option<StoreStats>,
    /// Description of the store's problems; `None` if there are none.
    pub alarm: Option<String>,
    /// Session replication counters, by name. Empty outside a cluster.
    pub cluster: Vec<(&'static str, u64)>,
    /// PUBLISH packets received, by QoS.
    pub received_by_qos: [u64; 3],
    /// PUBLISH packets sent, by QoS.
    pub sent_by_qos: [u64; 3],
    /// CONNECT packets rejected, by reason.
    pub refusals: BTreeMap<String, u64>,
    /// Closed connections, by reason.
    pub disconnects: BTreeMap<String, u64>,
    /// Latency from reading a publish to acknowledging it, at QoS 1 and 2. Every 64th read is measured.
    pub ack_times: [Histogram; 2],
    served: ServedCounts,
}

/// Statistics for the sessions this node serves, excluding replicas of other nodes' sessions.
#[derive(Debug, Clone, Copy, Default)]
struct ServedCounts {
    sessions: u64,
    subscriptions: u64,
    shared_subscriptions: u64,
}

impl SysSnapshot {
    /// Reads all statistics. Locks each session in turn.
    pub(crate) fn of(hub: &Hub) -> Self {
        let sessions = hub.registry.all();
        let mut connected = 0;
        let mut queued = 0;
        let mut queued_bytes = 0;
        let mut served = ServedCounts::default();
        for session in &sessions {
            let state = session.lock();
            connected += u64::from(state.is_connected());
            queued += state.active.queue.len() as u64;
            queued_bytes += state.active.queue.bytes() as u64;
            if state.is_served_here() {
                served.sessions += 1;
                served.subscriptions += state.subscriptions.filters().len() as u64;
                served.shared_subscriptions += state.subscriptions.filters().shared_len() as u64;
            }
        }
        let node = &hub.plane.node;
        Self {
            sessions: sessions.len() as u64,
            connected,
            queued,
            queued_bytes,
            served,
            delayed: hub.delayed() as u64,
            session_drops: hub.stats.session_drops.all(),
            queues: node.infos(),
            cluster: node
                .cluster()
                .map(|_| hub.stats.counters.replication_counters(&node.backend().queue_copies()).into())
                .unwrap_or_default(),
            ..Self::recount(hub, &Self::default())
        }
    }

    /// Reads the counters without locking any session or queue. Session and queue totals are copied from `walked`, and
    /// their lists are left empty.
    pub(crate) fn recount(hub: &Hub, walked: &Self) -> Self {
        let c = &hub.stats.counters;
        let (subscriptions, shared_subscriptions) = {
            let trie = hub.plane.routes.read();
            (trie.len() as u64, trie.shared_len() as u64)
        };
        let totals = c.totals.clone();
        totals.packets_sent.add(c.publishes_sent.get());
        Self {
            totals,
            uptime: hub.uptime(),
            unix_ms: hub.plane.clock.unix_ms(),
            connections: hub.stats.connections.get(),
            connections_max: hub.stats.connections.max(),
            connects_refused: c.refused_connects.get(),
            publishes_received: c.publishes_received.get(),
            publishes_sent: c.publishes_sent.get(),
            retained: hub.plane.retained.len() as u64,
            retained_bytes: hub.plane.retained.bytes() as u64,
            subscriptions,
            shared_subscriptions,
            memory_bytes: hub.plane.budget.used() as u64,
            memory_bytes_max: hub.plane.budget.peak() as u64,
            drops: Reason::ALL.iter().map(|reason| (*reason, hub.plane.drops.get(*reason))).collect(),
            session_drops: Vec::new(),
            queues: Vec::new(),
            store: hub.plane.storage().map(|storage| storage.store().stats()),
            alarm: store::alarm(hub),
            cluster: walked.cluster.clone(),
            received_by_qos: c.publishes_received.each(),
            sent_by_qos: c.publishes_sent.each(),
            refusals: c.refused_connects.each(),
            disconnects: c.disconnects.each(),
            ack_times: *c.ack_times.lock(),
            ..*walked
        }
    }

    /// Excludes other nodes' sessions and subscriptions, so summing over all nodes counts each one once.
    #[must_use]
    pub fn without_copies(self) -> Self {
        let ServedCounts { sessions, subscriptions, shared_subscriptions } = self.served;
        Self { sessions, subscriptions, shared_subscriptions, ..self }
    }

    /// Returns the number of messages that were not delivered.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.drops.iter().map(|(_, messages)| messages).sum()
    }

    /// Returns the number of messages that were not delivered for this reason.
    #[must_use]
    pub fn dropped_for(&self, reason: Reason) -> u64 {
        self.drops.iter().find(|(known, _)| *known == reason).map_or(0, |(_, messages)| *messages)
    }
}
