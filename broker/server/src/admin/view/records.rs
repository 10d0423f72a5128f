//! What the broker records as it handles messages: counters, incidents, the audit trail, samples and traces.

use std::sync::Arc;

use primer::drops::Reason;

use super::{BrokerView, PublishSample, TopicList, TraceLines};
use crate::diagnostics::{incidents::IncidentEntry, model::AuditEntry};

/// Numbers of messages since the broker started.
#[derive(Debug, Clone, Copy, Default)]
pub struct MessageCounts {
    /// Messages received from clients.
    pub received: u64,
    /// Messages sent to clients.
    pub sent: u64,
    /// Messages dropped or rejected.
    pub dropped: u64,
}

/// The publishes that were sampled in the last few seconds.
#[derive(Debug)]
pub struct PublishSamples {
    /// The samples, oldest first.
    pub samples: Vec<Arc<PublishSample>>,
    /// The time span that the samples cover; at least 1.
    pub window_ms: u64,
}

/// # Counters, incidents, samples and traces
impl BrokerView {
    /// Returns the broker's message counters.
    #[must_use]
    pub fn message_counts(&self) -> MessageCounts {
        let counters = &self.hub.stats.counters;
        MessageCounts {
            received: counters.publishes_received.get(),
            sent: counters.publishes_sent.get(),
            dropped: self.hub.plane.drops.total(),
        }
    }

    /// Returns how many messages a client's session has dropped, by reason.
    #[must_use]
    pub fn session_drops(&self, client: &str) -> Vec<(Reason, u64)> {
        let drops = self.hub.stats.session_drops.all().into_iter().filter(|(owner, ..)| **owner == *client);
        drops.map(|(_, reason, count)| (reason, count)).collect()
    }

    /// Returns up to `each_max` incidents of each kind that match `is_wanted`, newest first. The predicate runs under a
    /// lock, so it must be quick and must not call the broker.
    pub fn incidents(&self, each_max: usize, is_wanted: impl Fn(&IncidentEntry) -> bool) -> Vec<IncidentEntry> {
        self.hub.diagnostics.incidents.last(each_max, is_wanted)
    }

    /// Returns the audit trail's entries that match `is_wanted`, newest first. Each comes with a key that orders it
    /// among the entries of all nodes. This blocks.
    pub fn audit_entries(&self, is_wanted: impl Fn(&AuditEntry) -> bool) -> Vec<(String, AuditEntry)> {
        self.hub.diagnostics.audit.entries(self.node(), is_wanted)
    }

    /// Starts or extends the sampling of publishes.
    pub fn extend_sampling(&self, now_ms: u64) {
        self.hub.diagnostics.watch.extend_sampling(now_ms);
    }

    /// Starts or extends the sampling of publishes, and returns the samples so far.
    #[must_use]
    pub fn samples(&self, now_ms: u64) -> PublishSamples {
        let (samples, window_ms) = self.hub.diagnostics.watch.samples(now_ms);
        PublishSamples { samples, window_ms }
    }

    /// Starts or extends the recording of active topics, and returns those that contain `filter`, which must be
    /// lowercase.
    #[must_use]
    pub fn active_topics(&self, filter: &str) -> TopicList {
        self.hub.diagnostics.topics.list(self.clock().now_ms(), filter)
    }

    /// Starts or extends the trace `id`, and takes its new lines. With a `topic`, only that topic's messages are
    /// traced. Returns `None` if [`TRACES_MAX`](super::TRACES_MAX) other traces are running.
    #[must_use]
    pub fn poll_trace(&self, now_ms: u64, id: u64, client: &str, topic: Option<&str>) -> Option<TraceLines> {
        self.hub.diagnostics.watch.take_lines(now_ms, id, client, topic)
    }
}
