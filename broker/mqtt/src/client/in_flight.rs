//! Incomplete QoS 1 and 2 publishes, in publish order.

use std::collections::VecDeque;

use super::OutgoingMessage;
use crate::codec::packet::QoS;

/// A publish that has not completed yet.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct PendingPublish {
    pub(super) mid: u16,
    pub(super) message: OutgoingMessage,
    pub(super) stage: PublishStage,
}

/// How far a publish has progressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PublishStage {
    /// Not yet sent on any connection.
    Waiting,
    /// Sent on a connection that was lost. The broker still has the session.
    Again,
    /// Sent on the current connection.
    Sent,
    /// QoS 2 only: the broker has received the message (PUBREC), and PUBREL has been sent.
    Released,
}

/// All incomplete publishes, oldest first.
#[derive(Debug, Default)]
pub(super) struct PendingPublishes {
    list: VecDeque<PendingPublish>,
    /// Number of publishes that have been sent but not completed.
    open: usize,
}

impl PendingPublishes {
    pub(super) fn len(&self) -> usize {
        self.list.len()
    }

    pub(super) fn has(&self, mid: u16) -> bool {
        self.list.iter().any(|flight| flight.mid == mid)
    }

    pub(super) fn has_waiting(&self) -> bool {
        self.open < self.list.len()
    }

    pub(super) fn push(&mut self, flight: PendingPublish) {
        self.list.push_back(flight);
    }

    /// Takes the next publish to send, if the window has capacity. The flag is true for a resend. The caller must hand
    /// the publish back with [`put_back`](Self::put_back).
    pub(super) fn start_next(&mut self, window: usize) -> Option<(PendingPublish, bool)> {
        if self.open >= window {
            return None;
        }
        let at =
            self.list.iter().position(|flight| matches!(flight.stage, PublishStage::Waiting | PublishStage::Again))?;
        let mut flight = self.list.remove(at)?;
        let is_resend = flight.stage == PublishStage::Again;
        flight.stage = PublishStage::Sent;
        self.open += 1;
        Some((flight, is_resend))
    }

    /// Reinserts a publish taken by [`start_next`](Self::start_next), after all previously sent publishes.
    pub(super) fn put_back(&mut self, flight: PendingPublish) {
        let is_waiting = |flight: &PendingPublish| matches!(flight.stage, PublishStage::Waiting | PublishStage::Again);
        let at = self.list.iter().position(is_waiting).unwrap_or(self.list.len());
        self.list.insert(at, flight);
    }

    /// Marks a QoS 2 publish as received by the broker. Returns false if no such publish is in flight.
    pub(super) fn release(&mut self, mid: u16) -> bool {
        let found = self.list.iter_mut().find(|flight| flight.mid == mid && flight.message.qos == QoS::ExactlyOnce);
        let Some(flight) = found.filter(|flight| matches!(flight.stage, PublishStage::Sent | PublishStage::Released))
        else {
            return false;
        };
        flight.stage = PublishStage::Released;
        flight.message.payload = Vec::new();
        true
    }

    /// Removes a completed publish. Returns false if no such publish is in flight at this QoS.
    pub(super) fn remove(&mut self, mid: u16, qos: QoS) -> bool {
        let is_match = |flight: &PendingPublish| {
            flight.mid == mid && flight.message.qos == qos && flight.stage != PublishStage::Waiting
        };
        let Some(at) = self.list.iter().position(is_match) else { return false };
        self.list.remove(at);
        self.open = self.open.saturating_sub(1);
        true
    }

    /// Prepares the list for a new connection. If the broker kept the session, each publish resumes where it left off.
    /// Otherwise, each starts over, except for those that the broker had already received (PUBREC), which are treated
    /// as complete and have their packet IDs returned.
    pub(super) fn rewind(&mut self, session_present: bool) -> Vec<u16> {
        let mut done = Vec::new();
        self.list.retain_mut(|flight| {
            match flight.stage {
                PublishStage::Sent | PublishStage::Again if session_present => flight.stage = PublishStage::Again,
                PublishStage::Sent | PublishStage::Again => flight.stage = PublishStage::Waiting,
                PublishStage::Released if !session_present => {
                    done.push(flight.mid);
                    return false;
                }
                PublishStage::Released | PublishStage::Waiting => {}
            }
            true
        });
        self.open = self.list.iter().filter(|flight| flight.stage == PublishStage::Released).count();
        done
    }

    /// Returns the packet IDs whose PUBREL must be resent.
    pub(super) fn released(&self) -> Vec<u16> {
        self.list.iter().filter(|flight| flight.stage == PublishStage::Released).map(|flight| flight.mid).collect()
    }
}
