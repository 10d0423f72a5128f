//! Buffering, burst grouping and counting for the steps produced by one read.

use std::cell::RefCell;

use primer_mqtt::{Violation, codec::packet::Packet, session::SessionStep};

use crate::{
    limits::{BURST_MAX, TOPIC_BYTES_PER_TURN_MAX},
    publish::arrival::ClientPublish,
    session::SessionState,
};

thread_local! {
    /// Step buffer shared by all batches on a worker. Always empty between batches.
    pub(super) static STEPS: RefCell<Vec<SessionStep<'static>>> = const { RefCell::new(Vec::new()) };
}

/// Returns an empty vector that reuses the allocation of `steps`.
pub(super) fn recycle<'b>(mut steps: Vec<SessionStep<'_>>) -> Vec<SessionStep<'b>> {
    steps.clear();
    // The closure never runs. Collecting in place changes the allocation's lifetime without `unsafe`.
    steps.into_iter().map(|_| SessionStep::Nothing).collect()
}

pub(super) const fn arrival<'s, 'a>(step: &'s SessionStep<'a>) -> Option<ClientPublish<'s, 'a>> {
    match step {
        SessionStep::Publish { incoming, token } => Some(ClientPublish { incoming, token: *token }),
        _ => None,
    }
}

/// Returns the number of leading steps that are routed together, meaning publishes with the same topic and QoS. A
/// retained publish is routed alone, because the retained store must be updated after the previous message is routed
/// and before this one is.
pub(super) fn burst_len(steps: &[SessionStep<'_>]) -> usize {
    let Some(first) = steps.first().and_then(arrival).map(|arrival| arrival.incoming) else { return 1 };
    let joins_burst = |step: &&SessionStep<'_>| {
        arrival(step).is_some_and(|ClientPublish { incoming, .. }| {
            !incoming.retain && incoming.qos == first.qos && *incoming.topic == *first.topic
        })
    };
    let along = if first.retain { 0 } else { steps.iter().skip(1).take(BURST_MAX - 1).take_while(joins_burst).count() };
    1 + along
}

#[derive(Default)]
pub(super) struct ParseResult {
    pub(super) used: usize,
    /// True if no complete packet is left.
    pub(super) is_drained: bool,
    /// True if the broker is waiting for more acknowledgements from the client.
    pub(super) awaits_answers: bool,
    /// True if the next packet must wait until the user's link share is renewed.
    pub(super) needs_share: bool,
    pub(super) violation: Option<Violation>,
}

/// Returns true if the store or a queue is waiting for more acknowledgements from the client, and there is no output to
/// send it.
pub(super) fn awaits_answers(state: &SessionState) -> bool {
    let has_deliveries = state.consuming.is_some() || state.durable.is_some() && state.active.machine.in_flight() > 0;
    has_deliveries && state.active.outbox.is_empty()
}

#[derive(Default)]
pub(super) struct PacketTally {
    pub(super) packets: u64,
    /// Publishes by QoS.
    pub(super) publishes: [u64; 3],
    pub(super) payload_bytes: u64,
    /// Total length of the published topics in bytes, with aliases resolved.
    pub(super) topic_bytes: usize,
    /// Number of packets that the session machine answered immediately.
    pub(super) answers: u64,
}

impl PacketTally {
    pub(super) fn count(&mut self, packet: &Packet<'_>) {
        self.packets += 1;
        match packet {
            Packet::Publish(publish) => {
                self.publishes[publish.qos as usize] += 1;
                self.payload_bytes += publish.payload.len() as u64;
            }
            Packet::PingReq | Packet::PubRec(_) | Packet::PubRel(_) => self.answers += 1,
            _ => {}
        }
    }

    pub(super) const fn fills_turn(&self) -> bool {
        self.topic_bytes >= TOPIC_BYTES_PER_TURN_MAX
    }

    /// Returns the number of QoS 1 and 2 publishes.
    pub(super) const fn ackable_publishes(&self) -> u64 {
        self.publishes[1] + self.publishes[2]
    }
}
