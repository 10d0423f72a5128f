//! Steps that the packets of one read give: their buffer, their bursts, and their counts.

use std::cell::RefCell;

use primer_mqtt::{Violation, codec::packet::Packet, session::Step};

use crate::{
    limits::{BURST_MAX, TOPIC_BYTES_PER_TURN_MAX},
    publish::pipeline::Arrival,
    session::SessionState,
};

thread_local! {
    /// Memory for the steps of a batch, reused by all batches of a worker. Always empty between batches.
    pub(super) static STEPS: RefCell<Vec<Step<'static>>> = const { RefCell::new(Vec::new()) };
}

/// Returns an empty list that reuses the memory of `steps`.
pub(super) fn recycle<'b>(mut steps: Vec<Step<'_>>) -> Vec<Step<'b>> {
    steps.clear();
    // Nothing is converted: collecting in place changes the lifetime of the allocation without `unsafe`.
    steps.into_iter().map(|_| Step::Nothing).collect()
}

pub(super) const fn arrival<'s, 'a>(step: &'s Step<'a>) -> Option<Arrival<'s, 'a>> {
    match step {
        Step::Publish { incoming, token } => Some(Arrival { incoming, token: *token }),
        _ => None,
    }
}

/// Returns the number of steps at the front that are routed together: publishes with the same topic and QoS. A retained
/// publish is routed alone, because the retained store has to change before this message is routed, and after the
/// previous one was.
pub(super) fn burst_len(steps: &[Step<'_>]) -> usize {
    let Some(first) = steps.first().and_then(arrival).map(|arrival| arrival.incoming) else { return 1 };
    let goes_along = |step: &&Step<'_>| {
        arrival(step).is_some_and(|Arrival { incoming, .. }| {
            !incoming.retain && incoming.qos == first.qos && *incoming.topic == *first.topic
        })
    };
    let along = if first.retain { 0 } else { steps.iter().skip(1).take(BURST_MAX - 1).take_while(goes_along).count() };
    1 + along
}

#[derive(Default)]
pub(super) struct Parsed {
    pub(super) used: usize,
    /// True if no complete packet is left.
    pub(super) is_drained: bool,
    /// True if the broker waits for further answers of the client.
    pub(super) awaits_answers: bool,
    /// True if the next packet waits until the user has a share of the links again.
    pub(super) needs_share: bool,
    pub(super) violation: Option<Violation>,
}

/// Returns true if the store or a queue waits for further answers of the client, and the client gets no output now.
pub(super) fn awaits_answers(state: &SessionState) -> bool {
    let has_deliveries = state.consuming.is_some() || state.durable.is_some() && state.active.machine.in_flight() > 0;
    has_deliveries && state.active.outbox.is_empty()
}

#[derive(Default)]
pub(super) struct Tally {
    pub(super) packets: u64,
    /// Publishes by QoS.
    pub(super) publishes: [u64; 3],
    pub(super) payload_bytes: u64,
    /// Bytes of the topics of publishes, with aliases resolved.
    pub(super) topic_bytes: usize,
    /// Number of packets that the session machine answered immediately.
    pub(super) answers: u64,
}

impl Tally {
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

    /// Returns the number of publishes at QoS 1 and 2.
    pub(super) const fn answerable(&self) -> u64 {
        self.publishes[1] + self.publishes[2]
    }
}
