//! Outgoing queue packets for one node. Queues take turns when the link is saturated.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::Mutex;
use primer_mesh::{
    id::NodeId,
    limits::PAGE_BYTES_MAX,
    link::congestion_window::CongestionWindow,
    queue::{
        schedule::RoundRobin,
        wire::{Message as _, QueuePacket},
    },
};
use tokio::{sync::Semaphore, time::Instant};

use super::replicator::Replicator;
use crate::cluster::{Cluster, EncodedRequest};

/// Maximum number of store pages held in memory per node.
const READS_MAX: usize = 64;

/// Outgoing packets for one node. No packet is dropped while that node is a member.
#[derive(Debug)]
pub(crate) struct PacketOutbox {
    pub(crate) reads: Arc<Semaphore>,
    /// Encoded packets. Concatenated packets decode as a single packet.
    filling: Vec<u8>,
    unsent: VecDeque<EncodedRequest<QueuePacket>>,
    window: Arc<Mutex<CongestionWindow>>,
    /// Queues waiting for space in the window.
    line: RoundRobin,
}

impl Default for PacketOutbox {
    fn default() -> Self {
        Self {
            reads: Arc::new(Semaphore::new(READS_MAX)),
            filling: Vec::new(),
            unsent: VecDeque::new(),
            window: Arc::default(),
            line: RoundRobin::default(),
        }
    }
}

impl PacketOutbox {
    pub(crate) fn available(&self, now_ms: u64) -> usize {
        self.window.lock().available(now_ms)
    }

    pub(super) fn restart(&self) {
        self.window.lock().restart();
    }

    pub(super) fn enqueue_waiting(&mut self, queue: u64) {
        self.line.add(queue);
    }

    /// Returns the next waiting queue if the window has space.
    pub(super) fn next_waiting_queue(&mut self, now_ms: u64) -> Option<u64> {
        self.line.take_if(|| self.window.lock().available(now_ms) > 0)
    }

    pub(super) fn add(&mut self, now_ms: u64, packet: &QueuePacket) {
        let before = self.filling.len();
        // Encoding into a vector cannot fail.
        let _ = packet.encode(&mut self.filling);
        self.window.lock().add(now_ms, self.filling.len() - before);
        if self.filling.len() >= PAGE_BYTES_MAX {
            self.seal();
        }
    }

    pub(super) fn send(&mut self, cluster: &Cluster, to: NodeId, replicator: &Arc<Replicator>, now_ms: u64) {
        self.seal();
        while let Some(answer) = self.unsent.front().and_then(|packet| cluster.try_send(to, packet)) {
            let bytes = self.unsent.pop_front().map_or(0, |packet| packet.encoded_len());
            let window = Arc::clone(&self.window);
            let replicator = Arc::clone(replicator);
            let sent = Instant::now();
            answer.then(move |_| {
                let mut window = window.lock();
                if window.available(now_ms) == 0 {
                    replicator.has_work.notify_one();
                }
                window.answer(now_ms + sent.elapsed().as_millis() as u64, now_ms, bytes);
            });
        }
    }

    fn seal(&mut self) {
        let payload = &std::mem::take(&mut self.filling);
        if !payload.is_empty() {
            self.unsent.push_back(EncodedRequest::from_encoded(payload));
        }
    }
}
