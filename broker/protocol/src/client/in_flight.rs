//! Unfinished publishes of QoS 1 and 2, in the order of publishing.

use std::collections::VecDeque;

use super::Outgoing;
use crate::codec::packet::QoS;

/// An unfinished publish.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Flight {
    pub(super) mid: u16,
    pub(super) message: Outgoing,
    pub(super) stage: Stage,
}

/// Stage of a publish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Not sent on any connection.
    Waiting,
    /// Sent on a lost connection. The broker still has the session.
    Again,
    /// Sent on the current connection.
    Sent,
    /// QoS 2: the broker has received the message (PUBREC), and PUBREL is sent.
    Released,
}

/// All unfinished publishes, oldest first.
#[derive(Debug, Default)]
pub(super) struct Flights {
    list: VecDeque<Flight>,
    /// Number of publishes that are sent and not finished.
    open: usize,
}

impl Flights {
    pub(super) fn len(&self) -> usize {
        self.list.len()
    }

    pub(super) fn has(&self, mid: u16) -> bool {
        self.list.iter().any(|flight| flight.mid == mid)
    }

    pub(super) fn has_waiting(&self) -> bool {
        self.open < self.list.len()
    }

    pub(super) fn push(&mut self, flight: Flight) {
        self.list.push_back(flight);
    }

    /// Takes the next publish to send, if the window has room; the flag is true for a resend. The caller has to return
    /// the publish with [`put_back`](Self::put_back).
    pub(super) fn start_next(&mut self, window: usize) -> Option<(Flight, bool)> {
        if self.open >= window {
            return None;
        }
        let at = self.list.iter().position(|flight| matches!(flight.stage, Stage::Waiting | Stage::Again))?;
        let mut flight = self.list.remove(at)?;
        let is_again = flight.stage == Stage::Again;
        flight.stage = Stage::Sent;
        self.open += 1;
        Some((flight, is_again))
    }

    /// Returns a publish from [`start_next`](Self::start_next) to the list, behind all publishes sent before.
    pub(super) fn put_back(&mut self, flight: Flight) {
        let is_waiting = |flight: &Flight| matches!(flight.stage, Stage::Waiting | Stage::Again);
        let at = self.list.iter().position(is_waiting).unwrap_or(self.list.len());
        self.list.insert(at, flight);
    }

    /// Marks a publish of QoS 2 as received by the broker. Returns false if no such publish is in flight.
    pub(super) fn release(&mut self, mid: u16) -> bool {
        let found = self.list.iter_mut().find(|flight| flight.mid == mid && flight.message.qos == QoS::ExactlyOnce);
        let Some(flight) = found.filter(|flight| matches!(flight.stage, Stage::Sent | Stage::Released)) else {
            return false;
        };
        flight.stage = Stage::Released;
        flight.message.payload = Vec::new();
        true
    }

    /// Removes a finished publish. Returns false if no such publish is in flight at this QoS.
    pub(super) fn remove(&mut self, mid: u16, qos: QoS) -> bool {
        let is_it = |flight: &Flight| flight.mid == mid && flight.message.qos == qos && flight.stage != Stage::Waiting;
        let Some(at) = self.list.iter().position(is_it) else { return false };
        self.list.remove(at);
        self.open = self.open.saturating_sub(1);
        true
    }

    /// Prepares the list for a new connection. If the broker has kept the session, each publish continues at its stage.
    /// Otherwise each starts again, except publishes that the broker had received (PUBREC): those are finished, and
    /// their packet identifiers are returned.
    pub(super) fn rewind(&mut self, session_present: bool) -> Vec<u16> {
        let mut done = Vec::new();
        self.list.retain_mut(|flight| {
            match flight.stage {
                Stage::Sent | Stage::Again if session_present => flight.stage = Stage::Again,
                Stage::Sent | Stage::Again => flight.stage = Stage::Waiting,
                Stage::Released if !session_present => {
                    done.push(flight.mid);
                    return false;
                }
                Stage::Released | Stage::Waiting => {}
            }
            true
        });
        self.open = self.list.iter().filter(|flight| flight.stage == Stage::Released).count();
        done
    }

    /// Returns the packet identifiers whose PUBREL has to be sent again.
    pub(super) fn released(&self) -> Vec<u16> {
        self.list.iter().filter(|flight| flight.stage == Stage::Released).map(|flight| flight.mid).collect()
    }
}
