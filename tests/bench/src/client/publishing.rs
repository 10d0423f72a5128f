//! The publishing half of a client: flow control, packet identifiers and acknowledgments.

use std::{collections::VecDeque, sync::Arc};

use primer_mqtt::{
    Version,
    codec::{
        packet::{Ack, QoS},
        properties::Properties,
    },
};

use crate::{
    flow::Flow,
    frame::{Frame, Topics},
    limits::{AHEAD_BYTES_MAX, LATE_MAX},
    stamp::{PayloadFormat, Stamp},
    tally::Tally,
    track::Sent,
};

/// Describes what a publisher sends.
#[derive(Debug, Clone)]
pub(crate) struct PublishPlan {
    /// Index of the publisher in the run.
    pub(crate) publisher: u32,
    pub(crate) topics: Topics,
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    pub(crate) payload_format: PayloadFormat,
    pub(crate) payload_bytes: usize,
    /// Number of messages to send; `None` for no limit.
    pub(crate) messages: Option<u64>,
    /// Deliveries per message; 0 without subscribers.
    pub(crate) fan: u64,
}

/// State of a packet identifier at QoS 1 and 2.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Exchange {
    Free,
    /// Waiting for PUBACK or PUBREC. Holds the message's due time.
    Sent(u64),
    /// Waiting for PUBCOMP. Holds the message's due time.
    Released(u64),
}

/// State of the final PINGREQ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FinalPing {
    NotYet,
    /// Waiting for the PINGRESP, which confirms that the broker has processed all publishes.
    Asked,
    Done,
}

#[derive(Debug)]
pub(crate) struct PublisherState {
    frame: Frame,
    qos: QoS,
    retain: bool,
    stamp: Stamp,
    messages: u64,
    refused: u64,
    /// The publisher's window, when running a closed loop with subscribers.
    flow: Option<Arc<Flow>>,
    /// True while the window is full. The publisher resumes when half of the window is free.
    waits: bool,
    /// State of each packet identifier used so far. Identifier 1 is at index 0.
    exchanges: Vec<Exchange>,
    /// Free packet identifiers in `exchanges`.
    free: VecDeque<u16>,
    /// Maximum number of publishes in flight.
    inflight_max: u16,
    /// Open loop: due times of messages waiting for a packet identifier or buffer space.
    late: VecDeque<u64>,
    farewell: FinalPing,
}

impl PublisherState {
    pub(crate) fn new(plan: &PublishPlan, run: u32, version: Version, inflight: u16, flow: Option<Arc<Flow>>) -> Self {
        Self {
            frame: Frame::new(version, &plan.topics, plan.qos, plan.retain, plan.payload_format, plan.payload_bytes),
            qos: plan.qos,
            retain: plan.retain,
            stamp: Stamp { run, publisher: plan.publisher, sequence: 0, due_ns: 0 },
            messages: plan.messages.unwrap_or(u64::MAX),
            refused: 0,
            flow,
            waits: false,
            exchanges: Vec::new(),
            free: VecDeque::new(),
            inflight_max: inflight,
            late: VecDeque::new(),
            farewell: FinalPing::NotYet,
        }
    }

    /// Applies the limits that the broker sends in CONNACK.
    ///
    /// # Errors
    /// Fails if the broker would not accept this publisher's messages.
    pub(super) fn agree(&mut self, properties: Properties<'_>) -> Result<(), String> {
        if let Some(maximum) = properties.maximum_qos().filter(|maximum| self.qos as u8 > *maximum) {
            return Err(format!("QoS {} exceeds the broker's maximum QoS of {maximum}", self.qos as u8));
        }
        if self.retain && properties.retain_available() == Some(false) {
            return Err("the broker does not support retained messages".to_owned());
        }
        let bytes = self.frame.len();
        if let Some(maximum) = properties.maximum_packet_size().filter(|maximum| bytes > *maximum as usize) {
            return Err(format!("packet size of {bytes} bytes exceeds the broker's maximum of {maximum} bytes"));
        }
        self.inflight_max = self.inflight_max.min(properties.receive_maximum().unwrap_or(u16::MAX));
        Ok(())
    }

    /// Returns the number of messages sent so far.
    pub(crate) const fn sent(&self) -> Sent {
        Sent { messages: self.stamp.sequence, refused: self.refused }
    }

    /// Returns the number of unacknowledged publishes.
    pub(crate) fn unacknowledged(&self) -> usize {
        self.exchanges.len() - self.free.len()
    }

    /// Returns true if all planned messages have been sent.
    const fn is_done(&self) -> bool {
        self.stamp.sequence >= self.messages
    }

    /// Returns how many more publishes may be in flight.
    fn free_ids(&self) -> u64 {
        if self.qos == QoS::AtMostOnce {
            return u64::MAX;
        }
        u64::from(self.inflight_max).saturating_sub(self.unacknowledged() as u64)
    }

    /// Returns how many messages fit in the output buffer. An empty buffer always accepts one message of any size.
    fn buffer_capacity(&self, out: &[u8]) -> u64 {
        let room = AHEAD_BYTES_MAX.saturating_sub(out.len()) / self.frame.len().max(1);
        room.max(usize::from(out.is_empty())) as u64
    }

    /// Closed loop: sends as many messages as the limits currently allow.
    pub(crate) fn produce(&mut self, now_ns: u64, out: &mut Vec<u8>, tally: &mut Tally) {
        let left = self.messages.saturating_sub(self.stamp.sequence);
        let mut room = left.min(self.buffer_capacity(out)).min(self.free_ids());
        if room == 0 || self.waits {
            return; // an acknowledgement, the socket or a subscriber triggers the next call
        }
        if let Some(flow) = &self.flow {
            let free = flow.room(self.stamp.sequence);
            self.waits = free == 0;
            room = room.min(free);
        }
        for _ in 0..room {
            self.send(now_ns, out, tally);
        }
    }

    /// Resumes the publisher once half of the window is free.
    pub(crate) const fn go_on(&mut self) {
        self.waits = false;
    }

    /// Open loop: sends a due message as soon as possible, with its original due time.
    pub(crate) fn due(&mut self, due_ns: u64, out: &mut Vec<u8>, tally: &mut Tally) {
        if self.is_done() {
            return;
        }
        if self.late.is_empty() && self.can_send(out) {
            self.send(due_ns, out, tally);
        } else if tally.late < LATE_MAX {
            self.late.push_back(due_ns);
            tally.late += 1;
        } else {
            tally.unsent += 1;
        }
    }

    /// Open loop: sends as many late messages as possible.
    pub(crate) fn catch_up(&mut self, out: &mut Vec<u8>, tally: &mut Tally) {
        while !self.late.is_empty() && self.can_send(out) {
            if let Some(due_ns) = self.late.pop_front() {
                tally.late -= 1;
                self.send(due_ns, out, tally);
            }
        }
    }

    fn can_send(&self, out: &[u8]) -> bool {
        self.buffer_capacity(out) > 0 && self.free_ids() > 0
    }

    /// Open loop: returns true if messages are late.
    pub(crate) fn is_late(&self) -> bool {
        !self.late.is_empty()
    }

    /// Abandons late messages at the end of the run. Returns true if the caller must send the final PINGREQ, whose
    /// response confirms that the broker has processed all publishes.
    pub(crate) fn begin_final_ping(&mut self, tally: &mut Tally) -> bool {
        self.give_up(tally);
        let asks = self.farewell == FinalPing::NotYet;
        if asks {
            self.farewell = FinalPing::Asked;
        }
        asks
    }

    /// Finishes the publisher after its connection is lost.
    pub(crate) fn leave(&mut self, tally: &mut Tally) {
        self.give_up(tally);
        self.finish_final_ping(tally);
    }

    /// Finishes the publisher if the final PINGREQ has been answered. Called when no PINGREQ is pending.
    pub(super) fn on_last_pong(&mut self, tally: &mut Tally) {
        if self.farewell == FinalPing::Asked {
            self.finish_final_ping(tally);
        }
    }

    fn finish_final_ping(&mut self, tally: &mut Tally) {
        if self.farewell != FinalPing::Done {
            self.farewell = FinalPing::Done;
            tally.drained += 1;
        }
    }

    fn give_up(&mut self, tally: &mut Tally) {
        let late = self.late.len() as u64;
        self.late = VecDeque::new();
        tally.late -= late;
        tally.unsent += late;
    }

    fn send(&mut self, due_ns: u64, out: &mut Vec<u8>, tally: &mut Tally) {
        let id = if self.qos == QoS::AtMostOnce { 0 } else { self.take_id(due_ns) };
        self.stamp.due_ns = due_ns;
        self.frame.write(id, &self.stamp, out);
        self.stamp.sequence += 1;
        tally.sent += 1;
    }

    /// Allocates a packet identifier for a message. The caller must ensure that one is free.
    fn take_id(&mut self, due_ns: u64) -> u16 {
        if let Some(id) = self.free.pop_front() {
            if let Some(exchange) = self.exchanges.get_mut(usize::from(id) - 1) {
                *exchange = Exchange::Sent(due_ns);
            }
            return id;
        }
        self.exchanges.push(Exchange::Sent(due_ns));
        u16::try_from(self.exchanges.len()).unwrap_or(u16::MAX)
    }

    pub(super) fn on_puback(&mut self, ack: &Ack<'_>, now_ns: u64, tally: &mut Tally) -> Result<(), String> {
        match self.exchange(ack)? {
            Exchange::Sent(due_ns) if self.qos == QoS::AtLeastOnce => self.finish(ack, due_ns, now_ns, tally),
            _ => return Err("received PUBACK for a packet ID that is not in flight at QoS 1".to_owned()),
        }
        Ok(())
    }

    /// Processes a PUBREC; returns true if a PUBREL must be sent.
    pub(super) fn on_pubrec(&mut self, ack: &Ack<'_>, tally: &mut Tally) -> Result<bool, String> {
        let due_ns = match self.exchange(ack)? {
            Exchange::Sent(due_ns) if self.qos == QoS::ExactlyOnce => due_ns,
            _ => return Err("received PUBREC for a packet ID that is not in flight at QoS 2".to_owned()),
        };
        if ack.reason.is_error() {
            self.finish(ack, due_ns, due_ns, tally);
            return Ok(false);
        }
        self.set(ack, Exchange::Released(due_ns));
        Ok(true)
    }

    pub(super) fn on_pubcomp(&mut self, ack: &Ack<'_>, now_ns: u64, tally: &mut Tally) -> Result<(), String> {
        let Exchange::Released(due_ns) = self.exchange(ack)? else {
            return Err("received PUBCOMP before sending PUBREL".to_owned());
        };
        self.finish(ack, due_ns, now_ns, tally);
        Ok(())
    }

    fn finish(&mut self, ack: &Ack<'_>, due_ns: u64, now_ns: u64, tally: &mut Tally) {
        self.set(ack, Exchange::Free);
        self.free.push_back(ack.packet_id.get());
        if ack.reason.is_error() {
            self.refused += 1;
            tally.refused += 1;
            if self.flow.as_ref().is_some_and(|flow| flow.refused()) {
                self.go_on();
            }
        } else {
            tally.acknowledged += 1;
            tally.acknowledgements.record(due_ns, now_ns);
        }
    }

    fn exchange(&self, ack: &Ack<'_>) -> Result<Exchange, String> {
        let at = usize::from(ack.packet_id.get()) - 1;
        self.exchanges.get(at).copied().ok_or_else(|| "received acknowledgment for an unknown packet ID".to_owned())
    }

    fn set(&mut self, ack: &Ack<'_>, to: Exchange) {
        if let Some(exchange) = self.exchanges.get_mut(usize::from(ack.packet_id.get()) - 1) {
            *exchange = to;
        }
    }
}
