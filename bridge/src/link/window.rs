//! Unanswered packets and packet identifiers, across connections. Pure.
//!
//! An identifier that the remote may still hold is never used for another message. `M` is a message, and a key is a
//! hash for recognising the message at the next delivery from the outbox.

use std::collections::{BTreeMap, VecDeque};

use primer_mqtt::codec::packet::{PacketId, QoS};
use tokio::time::Instant;

use crate::limits::{EXCHANGE_ID_MAX, STRIKES_MAX, SWEEPS_MAX};

/// Answer that a packet waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Awaits {
    PubAck,
    PubRec,
    PubComp,
    /// SUBACK or UNSUBACK.
    Request,
}

/// History of a message.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct History {
    /// Number of failures that the message may have caused.
    pub(super) strikes: u8,
    /// True if the message is sent alone, to find the cause of a hang-up.
    pub(super) is_suspect: bool,
}

impl History {
    /// History of a message that is known to cause hang-ups. It is sent alone, and the next hang-up counts against it.
    pub(super) const ISOLATED: Self = Self { strikes: STRIKES_MAX, is_suspect: true };
}

#[derive(Debug)]
pub(super) struct Flight<M> {
    pub(super) id: PacketId,
    pub(super) awaits: Awaits,
    pub(super) message: Option<M>,
    pub(super) history: History,
    /// Position in the connection's output at which the packet ends.
    pub(super) end: u64,
    pub(super) sent_at: Instant,
}

#[derive(Debug)]
pub(super) struct Window<M> {
    flights: VecDeque<Flight<M>>,
    /// Messages of earlier connections, by key and identifier; 0 stands for no identifier.
    unfinished: BTreeMap<(u64, u16), History>,
    /// Exchanges of the last connection that wait for PUBCOMP.
    released: Vec<PacketId>,
    /// One bit for each identifier in use.
    used: Vec<u64>,
    /// Last identifiers for QoS 2, and for all else.
    last: [u16; 2],
    exchanges: usize,
    is_resumed: bool,
    /// Number of further attempts to release all identifiers. Zero once the exchanges at the remote are known.
    sweeps: u8,
    /// True from the release of all identifiers until its last answer.
    is_sweeping: bool,
}

impl<M> Default for Window<M> {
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

const fn is_of_exchange(id: u16) -> bool {
    id > 0 && id <= EXCHANGE_ID_MAX
}

impl<M> Window<M> {
    /// Records that another node may have used the session since the last connection. Any identifier may then stand for
    /// a message of that node, so all are released, and unanswered messages are sent as new ones.
    pub(super) fn handle_other_user(&mut self) {
        if !self.is_sweeping {
            self.sweeps = SWEEPS_MAX;
        }
        if self.sweeps > 0 {
            self.forget_identifiers();
        }
    }

    /// Begins a connection. Returns the identifiers for which the caller has to send PUBREL.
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

    /// Notes a message for the next attempt. With an identifier, an earlier process has sent the message.
    pub(super) fn remember(&mut self, key: u64, id: Option<PacketId>, history: History) {
        self.unfinished.insert((key, id.map_or(0, PacketId::get)), history);
    }

    pub(super) fn has_unfinished(&self) -> bool {
        !self.unfinished.is_empty()
    }

    pub(super) fn history(&self, key: u64) -> History {
        self.unfinished.range((key, 0)..=(key, u16::MAX)).next().map(|(_, history)| *history).unwrap_or_default()
    }

    /// Returns the identifier for a packet, with true for a repeated identifier. Returns `None` if none is free.
    pub(super) fn identify(&mut self, key: Option<u64>, qos: QoS) -> Option<(PacketId, bool)> {
        let is_exchange = qos == QoS::ExactlyOnce;
        let known = key.and_then(|key| self.unfinished.range((key, 0)..=(key, u16::MAX)).next().map(|(both, _)| *both));
        let held = known.map(|(_, id)| id).filter(|id| self.is_resumed && *id > 0);
        if let Some(id) = held.filter(|id| is_of_exchange(*id) == is_exchange) {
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

    pub(super) fn push(&mut self, flight: Flight<M>) {
        self.mark(flight.id.get(), true);
        self.exchanges += usize::from(is_of_exchange(flight.id.get()));
        self.flights.push_back(flight);
    }

    /// Removes the packet that an answer belongs to. The flag is true for the oldest packet.
    pub(super) fn answer(&mut self, id: PacketId, awaits: Awaits) -> Option<(Flight<M>, bool)> {
        let at = self
            .is_used(id.get())
            .then(|| self.flights.iter().position(|one| one.id == id && one.awaits == awaits))??;
        self.mark(id.get(), false);
        self.exchanges -= usize::from(is_of_exchange(id.get()));
        if self.exchanges == 0 && awaits == Awaits::PubComp {
            self.sweeps = 0;
            self.is_sweeping = false;
        }
        Some((self.flights.remove(at)?, at == 0))
    }

    /// Forgets the messages that have not come again. Returns the identifiers for which the caller has to send PUBREL.
    pub(super) fn forget_unfinished(&mut self) -> Vec<PacketId> {
        let all = std::mem::take(&mut self.unfinished).into_keys().map(|(_, id)| id).filter(|_| self.is_resumed);
        let reserved: Vec<u16> = all.collect();
        reserved.iter().for_each(|id| self.mark(*id, false));
        reserved.into_iter().filter(|id| is_of_exchange(*id)).filter_map(PacketId::new).collect()
    }

    /// Ends a connection. Returns the unanswered messages, and the message on which the remote has hung up too often.
    ///
    /// Only the oldest message gets a strike. After two strikes without progress, each goes alone: the culprit may
    /// be a later message, because a reset can destroy acknowledgements on the way.
    pub(super) fn end(&mut self, is_hang_up: bool, key: impl Fn(&M) -> u64) -> (Vec<M>, Option<M>) {
        let mut flights = std::mem::take(&mut self.flights);
        let is_resumed = self.is_resumed;
        self.exchanges = 0;
        if flights.iter().any(|one| one.message.is_some()) {
            self.unfinished.retain(|(_, id), _| is_resumed && is_of_exchange(*id));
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
                self.released.extend((oldest.awaits == Awaits::PubRec).then_some(oldest.id));
            }
        }
        let mut messages = Vec::new();
        for Flight { id, awaits, message, history, .. } in flights {
            self.released.extend((awaits == Awaits::PubComp).then_some(id));
            if let Some(message) = message {
                self.remember(
                    key(&message),
                    Some(id),
                    History { is_suspect: history.is_suspect || are_suspect, ..history },
                );
                messages.push(message);
            }
        }
        (messages, culprit)
    }

    pub(super) fn flights(&self) -> &VecDeque<Flight<M>> {
        &self.flights
    }

    /// Returns the number of open exchanges at QoS 2.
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

    fn send(window: &mut Window<u64>, message: u64, qos: QoS) -> (u16, bool) {
        let history = window.history(message);
        let (id, is_again) = window.identify(Some(message), qos).unwrap();
        let awaits = if qos == QoS::ExactlyOnce { Awaits::PubRec } else { Awaits::PubAck };
        window.push(Flight { id, awaits, message: Some(message), history, end: 0, sent_at: Instant::now() });
        (id.get(), is_again)
    }

    #[test]
    fn an_identifier_that_the_remote_may_hold_waits_for_its_message_while_the_others_wrap_round() {
        let mut window = Window::default();
        window.begin(false, true);
        assert_eq!(send(&mut window, 7, QoS::ExactlyOnce), (1, false));
        assert_eq!(window.end(false, |message| *message), (vec![7], None));
        assert!(window.begin(true, true).is_empty());
        for message in 100..1_000 {
            let (id, _) = send(&mut window, message, QoS::ExactlyOnce);
            assert!(id > 1 && window.answer(PacketId::new(id).unwrap(), Awaits::PubRec).is_some());
        }
        assert_eq!(send(&mut window, 7, QoS::ExactlyOnce), (1, true));
    }

    #[test]
    fn a_new_process_releases_all_identifiers_but_those_of_its_stored_exchanges() {
        let mut window = Window::<u64>::default();
        window.remember(7, PacketId::new(5), History::default());
        let released = window.begin(true, true);
        assert!(released.len() == 255 && released.iter().all(|id| id.get() != 5));
        assert_eq!(window.forget_unfinished(), [PacketId::new(5).unwrap()]);
    }

    /// Regression: in a split, one side used an identifier that the other had left open, and a message was lost.
    #[test]
    fn all_identifiers_are_released_after_another_user_unless_the_remote_keeps_hanging_up() {
        let mut window = Window::default();
        window.begin(false, true);
        send(&mut window, 7, QoS::ExactlyOnce);
        let released = [0; 5].map(|_| {
            window.end(true, |message| *message);
            window.handle_other_user();
            window.begin(true, true).len()
        });
        assert_eq!(released, [256, 256, 256, 0, 256]);
        assert!(!send(&mut window, 7, QoS::ExactlyOnce).1);
    }

    #[test]
    fn the_third_hang_up_condemns_a_message_only_if_it_was_sent_alone() {
        let mut window = Window::default();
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
        window.answer(PacketId::new(innocent).unwrap(), Awaits::PubAck).unwrap();
        for expected in [(vec![2], None), (vec![2], None), (vec![], Some(2))] {
            assert!(window.history(2).is_suspect);
            send(&mut window, 2, QoS::AtLeastOnce);
            assert_eq!(window.end(true, |message| *message), expected);
            window.begin(false, false);
        }
    }
}
