//! Tracks the memory used by the current burst of large packets.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// Time in milliseconds after which a packet no longer counts, so that a slow or stalled sender delays no one else.
const RECENT_MS: u64 = 2_000;

/// Recently admitted large packets that are still in transit, each with its admission time and size.
#[derive(Debug, Default)]
pub(crate) struct RecentPackets(Mutex<Vec<(u64, Weak<usize>)>>);

impl RecentPackets {
    /// Counts a packet until the returned value is dropped, or for [`RECENT_MS`] at most.
    pub(crate) fn add(&self, now_ms: u64, bytes: usize) -> Arc<usize> {
        let packet = Arc::new(bytes);
        self.0.lock().push((now_ms, Arc::downgrade(&packet)));
        packet
    }

    pub(crate) fn bytes(&self, now_ms: u64) -> usize {
        let mut packets = self.0.lock();
        packets.retain(|(admitted_ms, packet)| now_ms < admitted_ms + RECENT_MS && packet.strong_count() > 0);
        packets.iter().filter_map(|(_, packet)| packet.upgrade()).map(|bytes| *bytes).sum()
    }
}
