//! Log of dropped messages: a line when drops begin, and a line per minute while drops continue.

use std::{collections::BTreeMap, time::Duration};

use primer::drops::Reason;
use tokio::time::Instant;

use crate::{session::hub::Plane, stats::Stats};

/// Minimum time between two lines.
const PAUSE: Duration = Duration::from_secs(60);

/// Reasons without a line here: expected drops, which follow from a time to live, the end of a session or a rule, and
/// drops with log lines of their own.
const UNTOLD: &[Reason] = &[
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

/// Counters at the last check, and the time of the last line.
#[derive(Debug, Default)]
pub(crate) struct Dropped {
    told: Vec<u64>,
    last: Option<Instant>,
}

impl Dropped {
    /// Logs new drops, unless the last line is too recent.
    pub(crate) fn tell(&mut self, plane: &Plane, stats: &Stats, now: Instant) {
        if self.last.is_some_and(|last| now.duration_since(last) < PAUSE) {
            return;
        }
        let counts: Vec<u64> = Reason::ALL.iter().map(|reason| plane.drops.get(*reason)).collect();
        let before = |at: usize| self.told.get(at).copied().unwrap_or(0);
        let told = Reason::ALL.iter().enumerate().filter(|(_, reason)| !UNTOLD.contains(reason));
        let news = told.map(|(at, reason)| (counts[at].saturating_sub(before(at)), reason.name()));
        let news: Vec<_> =
            news.filter(|(count, _)| *count > 0).map(|(count, name)| format!("{count} {name}")).collect();
        if !news.is_empty() {
            tracing::warn!(
                reasons = news.join(", "),
                most_affected_client = hardest_hit(stats).as_deref(),
                hint = "subscribe to $SYS/broker/drops/# for totals",
                "messages were dropped"
            );
            self.last = Some(now);
        }
        self.told = counts;
    }
}

/// Returns the client ID of the session that has lost the most messages, if any.
fn hardest_hit(stats: &Stats) -> Option<String> {
    let mut sums = BTreeMap::new();
    for (client_id, _, messages) in stats.session_drops.all().into_iter().filter(|one| !UNTOLD.contains(&one.1)) {
        *sums.entry(client_id).or_insert(0) += messages;
    }
    let most = sums.into_iter().max_by_key(|(_, messages)| *messages);
    most.map(|(client_id, _)| client_id.to_string())
}
