//! Counters of the server, as relaxed atomics. A hot path sums up a batch and adds the sum once.

use std::sync::atomic::{AtomicU64, Ordering};

use primer::face::QueueCopies;

macro_rules! counters {
    ($($field:ident: $text:literal,)*) => {
        /// Totals since the start.
        #[derive(Debug, Default)]
        pub(crate) struct Counters {
            $(#[doc = $text] pub(crate) $field: Count,)*
        }
    };
}

counters! {
    packets_received: "Control packets received.",
    packets_sent: "Control packets sent, without PUBLISH packets.",
    publishes_received: "PUBLISH packets received.",
    publishes_sent: "PUBLISH packets sent.",
    publish_bytes_received: "Payload bytes received.",
    publish_bytes_sent: "Payload bytes sent.",
    bytes_received: "Bytes read from sockets.",
    bytes_sent: "Bytes written to sockets.",
    sockets: "Connections accepted.",
    connects: "CONNECTs that were answered with success.",
    sessions_expired: "Sessions that ended by their expiry.",
    taken_over: "Connections that ended because their client identifier connected again.",
    refused_connects: "CONNECTs that were refused.",
    shed_connections: "Connections closed unread because a limit was reached.",
    violations: "Connections that ended because the client broke the protocol.",
    slow_closed: "Connections closed because the client did not read.",
    short: "Messages of sessions that were accepted with too few copies.",
    repaired: "Messages of sessions that this node has taken in after their publish.",
    sessions_moved: "Sessions that have followed their clients to this node.",
    sessions_adopted: "Sessions taken over from a lost or draining node.",
    wills_adopted: "Wills taken over from a lost or draining node.",
    wills_withdrawn: "Retained wills of connected clients that were replaced by the earlier message.",
    conflicts: "Connections closed after a partition because their client had connected on the other side.",
}

impl Counters {
    /// Returns the counters of the replication, with their public names.
    pub(crate) fn of_cluster(&self, queues: &QueueCopies) -> [(&'static str, u64); 8] {
        [
            ("short", self.short.get() + queues.short),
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
#[derive(Debug, Default)]
pub(crate) struct Count(AtomicU64);

impl Count {
    pub(crate) fn add(&self, n: u64) {
        if n > 0 {
            self.0.fetch_add(n, Ordering::Relaxed);
        }
    }

    pub(crate) fn get(&self) -> u64 {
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
