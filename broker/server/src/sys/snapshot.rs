//! Figures of the broker at one moment: the source of `$SYS`, and of every other frontend that shows them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use primer::{drops::Reason, info::QueueInfo, internal::storage::StoreStats};

use super::store;
use crate::{
    session::hub::Hub,
    stats::counters::{Histogram, Totals},
};

/// Figures of a broker. Counters start at zero with the process.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Snapshot {
    /// Time since the start of the broker.
    pub uptime: Duration,
    /// Wall-clock time in milliseconds since 1970.
    pub unix_ms: u64,
    /// Counters without labels.
    pub totals: Totals,
    /// Sessions, with and without a connection.
    pub sessions: u64,
    /// Sessions with a connection.
    pub connected: u64,
    /// Connections now, also those without a session.
    pub connections: u64,
    /// Highest number of connections at a time.
    pub connections_max: u64,
    /// CONNECT packets refused.
    pub connects_refused: u64,
    /// PUBLISH packets received.
    pub publishes_received: u64,
    /// PUBLISH packets sent.
    pub publishes_sent: u64,
    /// Messages in the queues of sessions.
    pub queued: u64,
    /// Bytes of the messages in the queues of sessions.
    pub queued_bytes: u64,
    /// Retained messages.
    pub retained: u64,
    /// Bytes of the retained messages.
    pub retained_bytes: u64,
    /// Messages that wait for their delay.
    pub delayed: u64,
    /// Subscriptions, shared subscriptions included.
    pub subscriptions: u64,
    /// Shared subscriptions.
    pub shared_subscriptions: u64,
    /// Bytes charged to the memory budget.
    pub memory_bytes: u64,
    /// Highest number of bytes charged to the memory budget.
    pub memory_bytes_max: u64,
    /// Messages that were not delivered, by reason. Every reason has an entry.
    pub drops: Vec<(Reason, u64)>,
    /// Messages that sessions have dropped, by client identifier and reason.
    pub session_drops: Vec<(Arc<str>, Reason, u64)>,
    /// Queues, in the order of their names.
    pub queues: Vec<QueueInfo>,
    /// Figures of the store; `None` for a broker in memory.
    pub store: Option<StoreStats>,
    /// Description of the store's problems; `None` if there are none.
    pub alarm: Option<String>,
    /// Counters of the replication of sessions, by name; empty without a cluster.
    pub cluster: Vec<(&'static str, u64)>,
    /// PUBLISH packets received, by QoS.
    pub received_by_qos: [u64; 3],
    /// PUBLISH packets sent, by QoS.
    pub sent_by_qos: [u64; 3],
    /// CONNECT packets refused, by reason.
    pub refusals: BTreeMap<String, u64>,
    /// Ended connections, by reason.
    pub disconnects: BTreeMap<String, u64>,
    /// Times from the read of a publish to the acknowledgement, at QoS 1 and 2. Every 64th read is measured.
    pub ack_times: [Histogram; 2],
    served: Served,
}

/// Figures of the sessions that the node serves. Other sessions are copies from other nodes.
#[derive(Debug, Clone, Copy, Default)]
struct Served {
    sessions: u64,
    subscriptions: u64,
    shared_subscriptions: u64,
}

impl Snapshot {
    /// Reads all figures. The sessions are locked one after another.
    pub(crate) fn of(hub: &Hub) -> Self {
        let sessions = hub.registry.all();
        let mut connected = 0;
        let mut queued = 0;
        let mut queued_bytes = 0;
        let mut served = Served::default();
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
                .map(|_| hub.stats.counters.of_cluster(&node.backend().queue_copies()).into())
                .unwrap_or_default(),
            ..Self::recount(hub, &Self::default())
        }
    }

    /// Reads the counters, and locks no session or queue. Takes their sums from `walked`, and leaves their lists empty.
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

    /// Leaves out the sessions and subscriptions of other nodes, so that a sum over all nodes counts each of them once.
    #[must_use]
    pub fn without_copies(self) -> Self {
        let Served { sessions, subscriptions, shared_subscriptions } = self.served;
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
