//! A delay-based congestion window for bulk traffic to one node, as in LEDBAT (RFC 6817).
//!
//! On its own, TCP fills a slow link's buffers. Heartbeats then arrive late, and each new connection resends all
//! unanswered bytes.

use crate::limits::{CONGESTION_BYTES, CONGESTION_DELAY_MS, CONGESTION_IDLE_MS};

/// Tracks and limits the bytes in flight to a node.
#[derive(Debug, Default)]
pub struct CongestionWindow {
    /// Window size above the minimum, in bytes.
    growth: usize,
    unanswered: usize,
    /// Shortest round-trip time since the last restart.
    base_ms: Option<u64>,
    answered_ms: u64,
    /// When at least half of the window was last in use.
    used_ms: Option<u64>,
}

impl CongestionWindow {
    /// Returns how many more bytes may be sent. The last message may overshoot this.
    pub fn available(&mut self, now_ms: u64) -> usize {
        if self.unanswered == 0 && now_ms >= self.answered_ms + CONGESTION_IDLE_MS {
            self.restart();
        }
        self.size().saturating_sub(self.unanswered)
    }

    /// Resets the window and the measured round-trip time.
    pub const fn restart(&mut self) {
        self.growth = 0;
        self.base_ms = None;
    }

    /// Records bytes that were sent.
    pub const fn add(&mut self, now_ms: u64, bytes: usize) {
        self.unanswered += bytes;
        if self.unanswered >= self.size() / 2 {
            self.used_ms = Some(now_ms);
        }
    }

    /// Records the response to bytes that were sent at `sent_ms`.
    pub fn answer(&mut self, now_ms: u64, sent_ms: u64, bytes: usize) {
        let trip_ms = now_ms.saturating_sub(sent_ms);
        let base_ms = *self.base_ms.insert(self.base_ms.map_or(trip_ms, |base_ms| base_ms.min(trip_ms)));
        self.unanswered = self.unanswered.saturating_sub(bytes);
        self.answered_ms = now_ms;
        if trip_ms > base_ms + CONGESTION_DELAY_MS {
            self.growth = self.growth.saturating_sub(bytes / 2);
        } else if self.used_ms >= Some(sent_ms) {
            self.growth = (self.growth + bytes.min(self.size())).min(CONGESTION_BYTES.end - CONGESTION_BYTES.start);
        }
    }

    const fn size(&self) -> usize {
        CONGESTION_BYTES.start + self.growth
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Regression: a fixed 1 MiB window delayed heartbeats so much that a queue never finished replicating over a slow
    /// link.
    #[test]
    fn window_fills_link_without_delaying_heartbeats() {
        for (packet_ms, trip_ms) in [(60, 1), (8, 1), (8, 100), (1, 200)] {
            let mut window = CongestionWindow::default();
            let mut flying = VecDeque::new();
            let mut free_ms = 0;
            let mut arrived = 0;
            for now_ms in 0..60_000 {
                while let Some((sent_ms, _)) = flying.pop_front_if(|(_, at_ms)| *at_ms <= now_ms) {
                    window.answer(now_ms, sent_ms, 1_000);
                    arrived += 1;
                }
                while window.available(now_ms) > 0 {
                    window.add(now_ms, 1_000);
                    free_ms = now_ms.max(free_ms) + packet_ms;
                    flying.push_back((now_ms, free_ms + trip_ms));
                }
                assert!(free_ms < now_ms + crate::limits::SILENT_MS, "{packet_ms}, {trip_ms}");
            }
            assert!(arrived * packet_ms > 45_000, "{packet_ms}, {trip_ms}: {arrived}");
        }
    }
}
