//! Simulated messages. A message's number determines its topic and payload.

use primer_core::backlog;

use crate::codec::packet::QoS;

/// Returns the payload, which starts with the number. One message in seven exceeds a small client's packet size limit.
pub(super) fn payload_of(number: u32) -> Vec<u8> {
    let mut payload = number.to_be_bytes().to_vec();
    payload.resize(if number % 7 == 3 { 60 } else { 8 }, 0);
    payload
}

pub(super) fn number_of(payload: &[u8]) -> u32 {
    u32::from_be_bytes(payload[..4].try_into().unwrap())
}

/// Returns one of four topics, so that topic aliases are reused.
pub(super) fn topic_of(direction: &str, number: u32) -> String {
    format!("{direction}/topic/{}", number % 4)
}

/// A message in the server's queue.
pub(super) struct Queued {
    pub(super) number: u32,
    pub(super) qos: QoS,
}

impl backlog::BacklogItem for Queued {
    fn cost(&self) -> usize {
        1
    }

    fn expires_at_ms(&self) -> u64 {
        u64::MAX
    }
}
