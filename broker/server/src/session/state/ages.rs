//! Age of the oldest message of a session, for people who look for a slow client.

use super::SessionState;

impl SessionState {
    /// Records the time for [`oldest_ms`](Self::oldest_ms).
    pub(crate) fn mark_age(&mut self, now_ms: u64) {
        if self.queue.is_empty() {
            self.ages = None;
        } else {
            self.ages.get_or_insert_default().mark(now_ms, self.queue.floor().0, self.queue.next_position().0);
        }
    }

    /// Returns a lower bound for the age of the oldest message, in milliseconds.
    pub(crate) fn oldest_ms(&self, now_ms: u64) -> Option<u64> {
        self.ages.as_ref()?.age_ms(now_ms, self.queue.floor().0)
    }
}
