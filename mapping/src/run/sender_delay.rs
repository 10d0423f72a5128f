//! Detects a sender whose messages keep a queued rule so busy that other senders' messages have to wait.
//!
//! A rule processes its queue in order, because each call sees the state that earlier calls left. The delay therefore
//! cannot be avoided, only reported.

use std::{sync::Arc, time::Duration};

use crate::{commands::DelayedRule, message::MessageOrigin};

/// Shortest delay that is reported.
const DELAY_MIN: Duration = Duration::from_secs(1);
/// A delay is no longer reported once it is this old.
const RECENT_MS: u64 = 60_000;

/// User and client ID. A client ID of `None` stands for all of the user's clients.
type Sender = (Option<Arc<str>>, Option<Arc<str>>);

/// Tracks how one rule's senders delay each other.
#[derive(Debug, Default)]
pub(crate) struct SenderDelay {
    /// Finds one device among many that share a login.
    by_client: BusiestSender,
    /// Finds a user who spreads the load over many client IDs.
    by_user: BusiestSender,
    /// For the most recently delayed message: the time on the node's clock, the culprit, and how long it waited.
    latest: Option<(u64, Sender, Duration)>,
}

/// The sender that has used more of the rule's time than all others together (Boyer-Moore majority vote).
#[derive(Debug, Default)]
struct BusiestSender {
    sender: Sender,
    lead: Duration,
}

impl BusiestSender {
    /// Records a call. Returns the sender that delayed its message, if there is one.
    fn record(
        &mut self,
        user: Option<&Arc<str>>,
        client: Option<&Arc<str>>,
        waited: Duration,
        took: Duration,
    ) -> Option<Sender> {
        // Calls that ended before this message arrived did not delay it.
        self.lead = self.lead.min(waited);
        if (self.sender.0.as_ref(), self.sender.1.as_ref()) == (user, client) {
            self.lead += took;
            return None;
        }
        let culprit = (self.lead >= DELAY_MIN).then(|| self.sender.clone());
        if took > self.lead {
            self.sender = (user.cloned(), client.cloned());
        }
        self.lead = self.lead.abs_diff(took);
        culprit
    }
}

impl SenderDelay {
    /// Records a call that started at `started_unix_ms` and ran for `took`.
    pub(crate) fn record(&mut self, origin: &MessageOrigin, started_unix_ms: u64, took: Duration, now_ms: u64) {
        let waited = Duration::from_millis(started_unix_ms.saturating_sub(origin.time_unix_ms));
        let client = self.by_client.record(origin.user.as_ref(), origin.client.as_ref(), waited, took);
        let user = self.by_user.record(origin.user.as_ref(), None, waited, took);
        // A retried message has waited for its own retry delay.
        if let Some(sender) = client.or(user).filter(|_| origin.attempt <= 1) {
            self.latest = Some((now_ms, sender, waited));
        }
    }

    /// Returns the latest delay if it is recent.
    pub(crate) fn recent(&self, rule: &str, now_ms: u64) -> Option<DelayedRule> {
        let (_, (user, client), waited) = self.latest.as_ref().filter(|(at_ms, ..)| now_ms < at_ms + RECENT_MS)?;
        Some(DelayedRule {
            rule: rule.to_owned(),
            user: user.as_deref().map(str::to_owned),
            client: client.as_deref().map(str::to_owned),
            delay_ms: u64::try_from(waited.as_millis()).unwrap_or(u64::MAX),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs 100 ms calls for messages from `flood`, published `interval_ms` apart, and then one from `sensor`.
    fn delay_after(client_of: fn(u64) -> String, interval_ms: u64) -> SenderDelay {
        let origin = |user: &str, client: &str, time_unix_ms| MessageOrigin {
            user: Some(user.into()),
            client: Some(client.into()),
            time_unix_ms,
            ..MessageOrigin::default()
        };
        let mut delay = SenderDelay::default();
        for call in 0..30 {
            let flood = origin("flood", &client_of(call), call * interval_ms);
            delay.record(&flood, call * 100, Duration::from_millis(100), 0);
        }
        delay.record(&origin("sensor", "door", 29 * interval_ms), 3_000, Duration::ZERO, 0);
        delay
    }

    #[test]
    fn delay_names_user_when_client_ids_vary() {
        let delay = delay_after(|call| format!("camera-{call}"), 0);
        let reported = delay.recent("r", RECENT_MS - 1).expect("a delay");
        assert_eq!((reported.user.as_deref(), reported.client, reported.delay_ms), (Some("flood"), None, 3_000));
        assert!(delay.recent("r", RECENT_MS).is_none());
    }

    #[test]
    fn busy_sender_is_not_reported_while_rule_keeps_up() {
        assert!(delay_after(|_| "camera".to_owned(), 100).recent("r", 0).is_none());
    }
}
