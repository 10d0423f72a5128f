//! Closed-loop flow control: a publisher may be at most one window ahead of its subscribers.
//!
//! Without a window, a QoS 0 run would only measure how fast the broker drops messages. Publishers and subscribers may
//! run on different worker threads. When its window is full, a publisher records the delivery count at which it should
//! resume.

use std::sync::atomic::{AtomicU64, Ordering};

/// Value of `resume_at` when the publisher is not waiting.
const NOBODY: u64 = u64::MAX;

/// Tracks deliveries of one publisher's messages to all subscribers. A message overtaken by a later one no longer
/// counts as in flight, so a broker that loses messages does not stall its publishers.
#[derive(Debug)]
pub(crate) struct Flow {
    delivered: AtomicU64,
    resume_at: AtomicU64,
    /// Deliveries per message.
    fan: u64,
    /// Window size in messages.
    window: u64,
    /// The publisher's worker, and its client index within that worker.
    pub(crate) worker: usize,
    pub(crate) client: usize,
}

impl Flow {
    pub(crate) const fn new(fan: u64, window: u64, worker: usize, client: usize) -> Self {
        Self { delivered: AtomicU64::new(0), resume_at: AtomicU64::new(NOBODY), fan, window, worker, client }
    }

    /// Returns how many more messages a publisher may send after `sent`. After this returns 0,
    /// [`delivered`](Self::delivered) returns true only once half of the window is free, which keeps wakeups rare.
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

    /// Records a rejected message, which will never be delivered, and returns true if the publisher was waiting. A
    /// later message counts it again and widens the window, but at QoS 1 and 2 the publisher is also limited by packet
    /// identifiers.
    pub(crate) fn refused(&self) -> bool {
        self.add(self.fan)
    }

    /// Records `n` deliveries. Returns true if the publisher was waiting and must be resumed.
    #[inline]
    pub(crate) fn delivered(&self, n: u64) -> bool {
        // The window bounds the total across all subscribers, so one slow subscriber can have all of it in flight.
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
    fn publisher_is_woken_once_when_half_window_is_free() {
        let flow = Flow::new(2, 10, 0, 0);
        assert_eq!(flow.room(0), 10);
        assert_eq!(flow.room(7), 3);
        assert_eq!(flow.room(10), 0);
        assert!(!flow.delivered(9), "only 4.5 messages delivered");
        assert!(flow.delivered(1), "five messages delivered to both subscribers");
        assert!(!flow.delivered(2), "told twice");
        assert_eq!(flow.room(10), 6);
    }

    /// Regression: with a window of 1, `resume_at` equaled the current delivery count, and the publisher waited
    /// forever.
    #[test]
    fn publisher_resumes_with_window_of_one() {
        let flow = Flow::new(1, 1, 0, 0);
        assert_eq!(flow.room(1), 0);
        assert!(flow.delivered(1));
        assert_eq!(flow.room(1), 1);
    }

    /// Regression: only one window of the subscriber's backlog was counted. The rest stayed in flight forever, and the
    /// publisher stalled.
    #[test]
    fn slow_subscriber_can_catch_up_by_more_than_one_window() {
        let flow = Flow::new(2, 10, 0, 0);
        let mut sent = 0;
        // Only the fast subscriber reads. Each message it receives frees half a slot.
        while let room @ 1.. = flow.room(sent) {
            sent += room;
            flow.delivered(room);
        }
        assert_eq!(sent, 19);
        assert!(flow.delivered(sent));
        assert_eq!(flow.room(sent), 10);
    }

    #[test]
    fn bogus_delivery_count_frees_at_most_one_window() {
        let flow = Flow::new(1, 10, 0, 0);
        assert_eq!((flow.room(10), flow.delivered(u64::MAX), flow.room(10)), (0, true, 10));
    }
}
