//! Closed loop: a publisher stays within a window of the messages received by its subscribers.
//!
//! Without a window, a QoS 0 publisher would measure how fast a broker drops messages. Publishers and subscribers may
//! run in different worker threads. A publisher with a full window sets the delivery count at which it resumes.

use std::sync::atomic::{AtomicU64, Ordering};

/// Value of `resume_at` while the publisher does not wait.
const NOBODY: u64 = u64::MAX;

/// Deliveries of one publisher's messages to all subscribers. A message overtaken by a later message is no longer in
/// flight, so a broker that loses messages does not stall its publishers.
#[derive(Debug)]
pub(crate) struct Flow {
    delivered: AtomicU64,
    resume_at: AtomicU64,
    /// Deliveries per message.
    fan: u64,
    /// Window in messages.
    window: u64,
    /// Worker of the publisher, and index of its client there.
    pub(crate) worker: usize,
    pub(crate) client: usize,
}

impl Flow {
    pub(crate) const fn new(fan: u64, window: u64, worker: usize, client: usize) -> Self {
        Self { delivered: AtomicU64::new(0), resume_at: AtomicU64::new(NOBODY), fan, window, worker, client }
    }

    /// Returns the number of messages that a publisher may send after `sent` messages. After a result of 0,
    /// [`delivered`](Self::delivered) returns true once half of the window is free, which keeps wake-ups rare.
    pub(crate) fn room(&self, sent: u64) -> u64 {
        let room = self.room_now(sent);
        if room > 0 {
            return room;
        }
        let half = (sent - self.window / 2) * self.fan; // above the current count, for any window
        self.resume_at.store(half, Ordering::SeqCst);
        // Deliveries may have arrived before `resume_at` was set.
        if self.delivered.load(Ordering::SeqCst) >= half && self.resume_at.swap(NOBODY, Ordering::SeqCst) != NOBODY {
            return self.room_now(sent);
        }
        0
    }

    fn room_now(&self, sent: u64) -> u64 {
        (self.delivered.load(Ordering::SeqCst) / self.fan + self.window).saturating_sub(sent)
    }

    /// Counts a refused message, which has no deliveries; returns true if the publisher waited. A later message counts
    /// it again and widens the window, but at QoS 1 and 2 packet identifiers limit the publisher as well.
    pub(crate) fn refused(&self) -> bool {
        self.add(self.fan)
    }

    /// Counts `n` deliveries; returns true if the publisher waited and must resume.
    #[inline]
    pub(crate) fn delivered(&self, n: u64) -> bool {
        // The window bounds the sum over all subscribers, so a slow one can have all of it in flight.
        self.add(n.min(self.window * self.fan))
    }

    #[inline]
    fn add(&self, n: u64) -> bool {
        let delivered = self.delivered.fetch_add(n, Ordering::SeqCst) + n;
        delivered >= self.resume_at.load(Ordering::SeqCst) && self.resume_at.swap(NOBODY, Ordering::SeqCst) != NOBODY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_publisher_is_told_once_when_half_of_its_window_is_free() {
        let flow = Flow::new(2, 10, 0, 0);
        assert_eq!(flow.room(0), 10);
        assert_eq!(flow.room(7), 3);
        assert_eq!(flow.room(10), 0);
        assert!(!flow.delivered(9), "four messages and a half");
        assert!(flow.delivered(1), "five messages at both subscribers");
        assert!(!flow.delivered(2), "told twice");
        assert_eq!(flow.room(10), 6);
    }

    /// With a window of 1, `resume_at` was equal to the current deliveries, and the publisher waited forever.
    #[test]
    fn deliveries_that_come_before_the_mark_are_not_missed() {
        let flow = Flow::new(1, 1, 0, 0);
        assert_eq!(flow.room(1), 0);
        assert!(flow.delivered(1));
        assert_eq!(flow.room(1), 1);
    }

    /// Only one window of its backlog was counted. The rest stayed in flight for good, and the publisher stalled.
    #[test]
    fn a_slow_subscriber_may_catch_up_by_more_than_a_window() {
        let flow = Flow::new(2, 10, 0, 0);
        let mut sent = 0;
        // Only the fast subscriber reads. Each message that it gets frees half a place.
        while let room @ 1.. = flow.room(sent) {
            sent += room;
            flow.delivered(room);
        }
        assert_eq!(sent, 19);
        assert!(flow.delivered(sent));
        assert_eq!(flow.room(sent), 10);
    }

    #[test]
    fn a_number_that_cannot_be_opens_no_more_than_a_window() {
        let flow = Flow::new(1, 10, 0, 0);
        assert_eq!((flow.room(10), flow.delivered(u64::MAX), flow.room(10)), (0, true, 10));
    }
}
