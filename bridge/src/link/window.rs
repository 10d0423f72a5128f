//! Tracks in-flight packets and packet IDs across connections. Performs no I/O.
//!
//! A packet ID that the remote may still hold is never reused for another message. `M` is the message type, and a key
//! is a hash that identifies a message when the outbox redelivers it.

use std::collections::{BTreeMap, VecDeque};

use primer_mqtt::codec::packet::{PacketId, QoS};
use tokio::time::Instant;

use crate::limits::{EXCHANGE_ID_MAX, STRIKES_MAX, SWEEPS_MAX};

/// The response that a packet is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExpectedAck {
    PubAck,
    PubRec,
    PubComp,
    /// SUBACK or UNSUBACK.
    Request,
}

/// A message's failure history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct FailureHistory {
    /// Number of failures that the message may have caused.
    pub(super) strikes: u8,
    /// True if the message is sent on its own, to isolate the cause of a disconnect.
    pub(super) is_suspect: bool,
}

impl FailureHistory {
    /// History for a message known to cause disconnects. It is sent on its own, and the next disconnect is blamed on
    /// it.
    pub(super) const ISOLATED: Self = Self { strikes: STRIKES_MAX, is_suspect: true };
}

#[derive(Debug)]
pub(super) struct InFlightPacket<M> {
    pub(super) id: PacketId,
    pub(super) awaits: ExpectedAck,
    pub(super) message: Option<M>,
    pub(super) history: FailureHistory,
    /// Offset in the connection's output at which the packet ends.
    pub(super) end: u64,
    pub(super) sent_at: Instant,
}

#[derive(Debug)]
pub(super) struct SendWindow<M> {
    flights: VecDeque<InFlightPacket<M>>,
    /// Messages left over from earlier connections, by key and packet ID. An ID of 0 means none.
    unfinished: BTreeMap<(u64, u16), FailureHistory>,
    /// Exchanges from the previous connection that are awaiting PUBCOMP.
    released: Vec<PacketId>,
    /// Bitmap of the packet IDs in use.
    used: Vec<u64>,
    /// Most recently assigned packet IDs: one for QoS 2 and one for everything else.
    last: [u16; 2],
    exchanges: usize,
    is_resumed: bool,
    /// Remaining attempts to release all packet IDs. Zero once the remote's open exchanges are known.
    sweeps: u8,
    /// True from when all packet IDs are released until the last response arrives.
    is_sweeping: bool,
}

impl<M> Default for SendWindow<M> {
    fn default() -> Self {
        let (flights, unfinished, released) = Default::default();
        Self {
            flights,
            unfinished,
            released,
            used: Vec::new(),
            last: [0; 2],
            exchanges: 0,
            is_resumed: false,
            sweeps: SWEEPS_MAX,
            is_sweeping: false,
        }
    }
}

const fn is_qos2_id(id: u16) -> bool {
    id > 0 && id <= EXCHANGE_ID_MAX
}

impl<M> SendWindow<M> {
    /// Records that another node may have used the session since the last connection. Any packet ID could then belong
    /// to one of that node's messages, so all IDs are released and unacknowledged messages are sent as new.
    pub(super) fn handle_shared_session(&mut self) {
        if !self.is_sweeping {
            self.sweeps = SWEEPS_MAX;
        }
        if self.sweeps > 0 {
            self.forget_identifiers();
        }
    }

    /// Starts a connection. Returns the packet IDs for which the caller must send PUBREL.
    pub(super) fn begin(&mut self, is_resumed: bool, has_exchanges: bool) -> Vec<PacketId> {
        self.is_resumed = is_resumed;
        self.used = vec![0; (1 << 16) / 64];
        let released = std::mem::take(&mut self.released);
        self.is_sweeping = is_resumed && has_exchanges && self.sweeps > 0;
        if !is_resumed {
            self.sweeps = 0;
            return Vec::new();
        }
        let reserved: Vec<u16> = self.unfinished.keys().map(|(_, id)| *id).collect();
        reserved.into_iter().for_each(|id| self.mark(id, true));
        if !self.is_sweeping {
            return released;
        }
        // Another process or node has used the session.
        self.sweeps -= 1;
        (1..=EXCHANGE_ID_MAX).filter(|id| !self.is_used(*id)).filter_map(PacketId::new).collect()
    }

    /// Records a message for the next attempt. If `id` is set, an earlier process already sent the message.
    pub(super) fn remember(&mut self, key: u64, id: Option<PacketId>, history: FailureHistory) {
        self.unfinished.insert((key, id.map_or(0, PacketId::get)), history);
    }

    pub(super) fn has_unfinished(&self) -> bool {
        !self.unfinished.is_empty()
    }

    pub(super) fn history(&self, key: u64) -> FailureHistory {
        self.unfinished.range((key, 0)..=(key, u16::MAX)).next().map(|(_, history)| *history).unwrap_or_default()
    }

    /// Returns an ID for a packet and whether it is a retransmission, or `None` if no ID is free.
    pub(super) fn identify(&mut self, key: Option<u64>, qos: QoS) -> Option<(PacketId, bool)> {
        let is_exchange = qos == QoS::ExactlyOnce;
        let known = key.and_then(|key| self.unfinished.range((key, 0)..=(key, u16::MAX)).next().map(|(both, _)| *both));
        let held = known.map(|(_, id)| id).filter(|id| self.is_resumed && *id > 0);
        if let Some(id) = held.filter(|id| is_qos2_id(*id) == is_exchange) {
            self.unfinished.remove(&known?);
            return Some((PacketId::new(id)?, true));
        }
        let (first, last) = if is_exchange { (1, EXCHANGE_ID_MAX) } else { (EXCHANGE_ID_MAX + 1, u16::MAX) };
        let before = self.last[usize::from(!is_exchange)].clamp(first - 1, last);
        let id = (before..last).map(|id| id + 1).chain(first..=before).find(|id| !self.is_used(*id))?;
        self.last[usize::from(!is_exchange)] = id;
        known.filter(|_| held.is_none()).and_then(|both| self.unfinished.remove(&both));
        Some((PacketId::new(id)?, false))
    }

    pub(super) fn push(&mut self, flight: InFlightPacket<M>) {
        self.mark(flight.id.get(), true);
        self.exchanges += usize::from(is_qos2_id(flight.id.get()));
        self.flights.push_back(flight);
    }

    /// Removes the packet that a response belongs to. The flag is true if it was the oldest packet.
    pub(super) fn answer(&mut self, id: PacketId, awaits: ExpectedAck) -> Option<(InFlightPacket<M>, bool)> {
        let at = self
            .is_used(id.get())
            .then(|| self.flights.iter().position(|flight| flight.id == id && flight.awaits == awaits))??;
        self.mark(id.get(), false);
        self.exchanges -= usize::from(is_qos2_id(id.get()));
        if self.exchanges == 0 && awaits == ExpectedAck::PubComp {
            self.sweeps = 0;
            self.is_sweeping = false;
        }
        Some((self.flights.remove(at)?, at == 0))
    }

    /// Forgets the messages that were not redelivered. Returns the packet IDs for which the caller must send PUBREL.
    pub(super) fn forget_unfinished(&mut self) -> Vec<PacketId> {
        let all = std::mem::take(&mut self.unfinished).into_keys().map(|(_, id)| id).filter(|_| self.is_resumed);
        let reserved: Vec<u16> = all.collect();
        reserved.iter().for_each(|id| self.mark(*id, false));
        reserved.into_iter().filter(|id| is_qos2_id(*id)).filter_map(PacketId::new).collect()
    }

    /// Ends a connection. Returns the unacknowledged messages, and the message that has caused too many disconnects, if
    /// any.
    ///
    /// Only the oldest message gets a strike. After two strikes without progress, messages are sent one at a time: the
    /// culprit may be a later message, because a reset can discard acknowledgments in transit.
    pub(super) fn end(&mut self, is_hang_up: bool, key: impl Fn(&M) -> u64) -> (Vec<M>, Option<M>) {
        let mut flights = std::mem::take(&mut self.flights);
        let is_resumed = self.is_resumed;
        self.exchanges = 0;
        if flights.iter().any(|flight| flight.message.is_some()) {
            self.unfinished.retain(|(_, id), _| is_resumed && is_qos2_id(*id));
        } else if !is_resumed {
            self.forget_identifiers();
        }
        let mut culprit = None;
        let mut are_suspect = false;
        if let Some(oldest) = flights.front_mut().filter(|oldest| is_hang_up && oldest.message.is_some()) {
            oldest.history.strikes = oldest.history.strikes.saturating_add(1);
            are_suspect = oldest.history.strikes >= STRIKES_MAX - 1;
            if oldest.history.is_suspect && oldest.history.strikes >= STRIKES_MAX {
                culprit = oldest.message.take();
                self.released.extend((oldest.awaits == ExpectedAck::PubRec).then_some(oldest.id));
            }
        }
        let mut messages = Vec::new();
        for InFlightPacket { id, awaits, message, history, .. } in flights {
            self.released.extend((awaits == ExpectedAck::PubComp).then_some(id));
            if let Some(message) = message {
                self.remember(
                    key(&message),
                    Some(id),
                    FailureHistory { is_suspect: history.is_suspect || are_suspect, ..history },
                );
                messages.push(message);
            }
        }
        (messages, culprit)
    }

    pub(super) fn flights(&self) -> &VecDeque<InFlightPacket<M>> {
        &self.flights
    }

    /// Returns the number of open QoS 2 exchanges.
    pub(super) const fn exchanges(&self) -> usize {
        self.exchanges
    }

    fn forget_identifiers(&mut self) {
        let unfinished = std::mem::take(&mut self.unfinished);
        self.unfinished = unfinished.into_iter().map(|((key, _), history)| ((key, 0), history)).collect();
    }

    fn is_used(&self, id: u16) -> bool {
        self.used.get(usize::from(id / 64)).is_some_and(|word| word & (1 << (id % 64)) != 0)
    }

    fn mark(&mut self, id: u16, is_used: bool) {
        if let Some(word) = self.used.get_mut(usize::from(id / 64)) {
            *word = *word & !(1 << (id % 64)) | u64::from(is_used) << (id % 64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn send(window: &mut SendWindow<u64>, message: u64, qos: QoS) -> (u16, bool) {
        let history = window.history(message);
        let (id, is_resend) = window.identify(Some(message), qos).unwrap();
        let awaits = if qos == QoS::ExactlyOnce { ExpectedAck::PubRec } else { ExpectedAck::PubAck };
        window.push(InFlightPacket { id, awaits, message: Some(message), history, end: 0, sent_at: Instant::now() });
        (id.get(), is_resend)
    }

    #[test]
    fn unacked_packet_id_stays_reserved_across_wraparound() {
        let mut window = SendWindow::default();
        window.begin(false, true);
        assert_eq!(send(&mut window, 7, QoS::ExactlyOnce), (1, false));
        assert_eq!(window.end(false, |message| *message), (vec![7], None));
        assert!(window.begin(true, true).is_empty());
        for message in 100..1_000 {
            let (id, _) = send(&mut window, message, QoS::ExactlyOnce);
            assert!(id > 1 && window.answer(PacketId::new(id).unwrap(), ExpectedAck::PubRec).is_some());
        }
        assert_eq!(send(&mut window, 7, QoS::ExactlyOnce), (1, true));
    }

    #[test]
    fn restart_releases_all_ids_except_stored_exchanges() {
        let mut window = SendWindow::<u64>::default();
        window.remember(7, PacketId::new(5), FailureHistory::default());
        let released = window.begin(true, true);
        assert!(released.len() == 255 && released.iter().all(|id| id.get() != 5));
        assert_eq!(window.forget_unfinished(), [PacketId::new(5).unwrap()]);
    }

    /// Regression: during a network partition, one side reused a packet ID that the other had left open, and a message
    /// was lost.
    #[test]
    fn shared_session_releases_all_ids_with_bounded_retries() {
        let mut window = SendWindow::default();
        window.begin(false, true);
        send(&mut window, 7, QoS::ExactlyOnce);
        let released = [0; 5].map(|_| {
            window.end(true, |message| *message);
            window.handle_shared_session();
            window.begin(true, true).len()
        });
        assert_eq!(released, [256, 256, 256, 0, 256]);
        assert!(!send(&mut window, 7, QoS::ExactlyOnce).1);
    }

    #[test]
    fn third_disconnect_blames_message_only_if_sent_alone() {
        let mut window = SendWindow::default();
        for _ in 0..2 {
            window.begin(false, false);
            assert!(!window.history(1).is_suspect);
            for message in 1..=3 {
                send(&mut window, message, QoS::AtLeastOnce);
            }
            assert_eq!(window.end(true, |message| *message), (vec![1, 2, 3], None));
        }
        window.begin(false, false);
        let (innocent, _) = send(&mut window, 1, QoS::AtLeastOnce);
        window.answer(PacketId::new(innocent).unwrap(), ExpectedAck::PubAck).unwrap();
        for expected in [(vec![2], None), (vec![2], None), (vec![], Some(2))] {
            assert!(window.history(2).is_suspect);
            send(&mut window, 2, QoS::AtLeastOnce);
            assert_eq!(window.end(true, |message| *message), expected);
            window.begin(false, false);
        }
    }
}
