//! Logs dropped messages, with one line when drops begin and one per minute while they continue.

use std::{collections::BTreeMap, time::Duration};

use primer::drops::Reason;
use tokio::time::Instant;

use crate::{session::hub::Plane, stats::BrokerStats};

/// Minimum time between two lines.
const PAUSE: Duration = Duration::from_secs(60);

/// Reasons that are not logged here: expected drops caused by a TTL, a session ending or a rule, and drops that have
/// their own log lines.
const UNREPORTED: &[Reason] = &[
    Reason::Expired,
    Reason::Offline,
    Reason::SessionEnded,
    Reason::Stopping,
    Reason::NotAuthorized,
    Reason::NotReadable,
    Reason::ByRule,
    Reason::DroppedByRule,
    Reason::InvalidTopic,
    Reason::RejectedByConsumer,
];

/// The counters as of the last check, and the time of the last line.
#[derive(Debug, Default)]
pub(crate) struct DropReporter {
    reported: Vec<u64>,
    last: Option<Instant>,
}

impl DropReporter {
    /// Logs new drops, unless the last line is too recent.
    pub(crate) fn log_new_drops(&mut self, plane: &Plane, stats: &BrokerStats, now: Instant) {
        if self.last.is_some_and(|last| now.duration_since(last) < PAUSE) {
            return;
        }
        let counts: Vec<u64> = Reason::ALL.iter().map(|reason| plane.drops.get(*reason)).collect();
        let before = |at: usize| self.reported.get(at).copied().unwrap_or(0);
        let reportable = Reason::ALL.iter().enumerate().filter(|(_, reason)| !UNREPORTED.contains(reason));
        let increases = reportable.map(|(at, reason)| (counts[at].saturating_sub(before(at)), reason.name()));
        let increases: Vec<_> =
            increases.filter(|(count, _)| *count > 0).map(|(count, name)| format!("{count} {name}")).collect();
        if !increases.is_empty() {
            tracing::warn!(
                reasons = increases.join(", "),
                most_affected_client = most_affected_client_id(stats).as_deref(),
                hint = "subscribe to $SYS/broker/drops/# for totals",
                "messages were dropped"
            );
            self.last = Some(now);
        }
        self.reported = counts;
    }
}

/// Returns the client ID of the session that has lost the most messages, if any.
fn most_affected_client_id(stats: &BrokerStats) -> Option<String> {
    let mut sums = BTreeMap::new();
    for (client_id, _, messages) in stats.session_drops.all().into_iter().filter(|entry| !UNREPORTED.contains(&entry.1))
    {
        *sums.entry(client_id).or_insert(0) += messages;
    }
    let most = sums.into_iter().max_by_key(|(_, messages)| *messages);
    most.map(|(client_id, _)| client_id.to_string())
}
