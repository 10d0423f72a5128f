//! Relation of a session to its connection, and the data that last as long as the connection.

use std::{sync::Arc, task::Waker};

use primer::internal::cluster::Confirmation;
use primer_mqtt::ReasonCode;

use crate::{
    access::Identity,
    limits::{IDLE_BYTES_MAX, SWEEP_INTERVAL},
    session::hub::Plane,
    stats::traffic::AckTimer,
    timers::{Timer, Timers},
};

/// Relation of a session to a connection. The cases follow each other in this order, and `Reserved` may be left out.
#[derive(Debug)]
pub(crate) enum Attachment {
    /// Any connection may open the session.
    Free,
    /// A connection waits for the store, and then opens the session.
    Reserved,
    Connected(Box<Connected>),
    /// The connection has ended. The next one waits until the will and the end are published.
    Releasing {
        /// Reason for which the broker has ended the connection.
        close: Option<ReasonCode>,
    },
}

/// Part of a session that lasts as long as its connection.
#[derive(Debug)]
pub(crate) struct Connected {
    pub(crate) identity: Arc<Identity>,
    /// Waker of the connection while it sleeps.
    pub(crate) waker: Option<Waker>,
    /// Bytes that the connection has read and written since the last sweep. Saturates.
    recent_bytes: u16,
    /// True between two turns of a connection that is not busy, and has nothing in progress.
    pub(crate) is_idle: bool,
    /// Number of bytes that the connection has taken and not written yet.
    pub(crate) unwritten: usize,
    /// True while the socket is full. New output then does not wake the connection, because the socket will.
    pub(crate) is_blocked: bool,
    /// Answers of other nodes that the output waits for.
    pub(crate) gate: Option<Arc<Confirmation>>,
    /// Request to end the connection, with the reason for the client.
    pub(crate) close: Option<ReasonCode>,
    /// True once the connection has handled all input that had arrived when its end was requested or the
    /// broker stopped.
    pub(crate) is_heard_out: bool,
    /// True while the client waits for the answer to a command that may end its own login, or stop the node.
    pub(crate) awaits_answer: bool,
    /// Longest permitted silence of the client in milliseconds; 0 for no limit.
    pub(crate) silence_ms_max: u32,
    /// Bytes charged for the client's topic aliases.
    pub(crate) alias_bytes: usize,
    pub(crate) ack_timer: Option<Box<AckTimer>>,
    /// Number of clients of other users that were refused this identifier at other nodes, and may claim it all the
    /// same.
    pub(crate) intruders: u16,
    /// True once another node has been told that a client may take this identifier over.
    pub(crate) expects_successor: bool,
    /// True once the event `connected` is published.
    pub(crate) is_announced: bool,
}

impl Attachment {
    pub(crate) const fn connected(&self) -> Option<&Connected> {
        if let Self::Connected(connected) = self { Some(connected) } else { None }
    }

    pub(crate) const fn connected_mut(&mut self) -> Option<&mut Connected> {
        if let Self::Connected(connected) = self { Some(connected) } else { None }
    }

    /// Records the bytes that the connection has taken and not written, and whether its socket is full.
    pub(crate) const fn note_unwritten(&mut self, bytes: usize, is_blocked: bool) {
        if let Some(connected) = self.connected_mut() {
            connected.unwritten = bytes;
            connected.is_blocked = is_blocked;
        }
    }

    /// Wakes the connection immediately.
    pub(crate) fn wake(&mut self) {
        if let Some(waker) = self.connected_mut().and_then(|connected| connected.waker.take()) {
            waker.wake();
        }
    }

    /// Makes all output that the connection has not taken yet wait for other nodes.
    pub(crate) fn add_gate(&mut self, confirmations: impl IntoIterator<Item = Arc<Confirmation>>) {
        if let Some(connected) = self.connected_mut() {
            connected.gate = Confirmation::all(connected.gate.take().into_iter().chain(confirmations));
        }
    }

    /// Disconnects a client with an expired grant, or sets the timer for the expiry. The expiry is a time of the wall
    /// clock, so the housekeeper calls this again at each sweep.
    pub(crate) fn watch_grant(&mut self, plane: &Plane, timers: &Timers, client_id: &Arc<str>) {
        let Some(end_s) = self.grant_end_s().filter(|_| self.close_reason().is_none()) else { return };
        let clock = &plane.clock;
        let left_ms = end_s.saturating_mul(1000).saturating_sub(clock.unix_ms());
        if left_ms == 0 {
            self.force_close(ReasonCode::NOT_AUTHORIZED);
            self.wake();
        } else if u128::from(left_ms) <= 2 * SWEEP_INTERVAL.as_millis() {
            timers.arm(clock.now_ms() + left_ms, Timer::GrantEnd(Arc::clone(client_id)));
        }
    }

    /// Counts bytes that the connection has read or written.
    #[inline]
    pub(crate) fn note_traffic(&mut self, bytes: usize) {
        if let Self::Connected(connected) = self {
            connected.recent_bytes = connected.recent_bytes.saturating_add(bytes.try_into().unwrap_or(u16::MAX));
        }
    }

    /// Returns true if the session is free, or its connection [is idle](Connected::is_idle).
    #[inline]
    pub(crate) const fn is_unused(&self) -> bool {
        match self {
            Self::Free => true,
            Self::Connected(connected) => connected.is_idle,
            Self::Reserved | Self::Releasing { .. } => false,
        }
    }

    /// Returns the reason for which the broker ends the connection, until the session is free again.
    pub(crate) const fn close_reason(&self) -> Option<ReasonCode> {
        match self {
            Self::Connected(connected) => connected.close,
            Self::Releasing { close } => *close,
            Self::Free | Self::Reserved => None,
        }
    }

    /// Returns true while a client that has ended its own connection has not had the answer to its command.
    pub(crate) fn owes_answer(&self) -> bool {
        let is_shut_out =
            matches!(self.close_reason(), Some(ReasonCode::NOT_AUTHORIZED | ReasonCode::SERVER_SHUTTING_DOWN));
        is_shut_out && self.connected().is_some_and(|connected| connected.awaits_answer)
    }

    /// Requests the end of the connection, if there is one. The reason of an earlier request stays.
    pub(crate) fn request_close(&mut self, reason: ReasonCode) {
        if let Self::Connected(connected) = self {
            connected.close.get_or_insert(reason);
        }
    }

    /// Requests the end of the connection, if there is one, and replaces the reason of an earlier request.
    pub(crate) const fn force_close(&mut self, reason: ReasonCode) {
        if let Self::Connected(connected) = self {
            connected.close = Some(reason);
        }
    }

    /// Returns the identity of the connected client.
    pub(crate) fn identity(&self) -> Option<&Arc<Identity>> {
        self.connected().map(|connected| &connected.identity)
    }

    /// Returns true while the socket of the connection is full.
    pub(crate) fn is_blocked(&self) -> bool {
        self.connected().is_some_and(|connected| connected.is_blocked)
    }

    /// Returns the longest permitted silence of the client in milliseconds; 0 for no limit.
    pub(crate) fn silence_ms_max(&self) -> u32 {
        self.connected().map_or(0, |connected| connected.silence_ms_max)
    }

    /// Returns the bytes that the connection has taken and not written yet.
    pub(crate) fn unwritten(&self) -> usize {
        self.connected().map_or(0, |connected| connected.unwritten)
    }

    fn grant_end_s(&self) -> Option<u64> {
        self.identity()?.grant.as_ref()?.expires_unix_s
    }
}

impl Connected {
    pub(crate) const fn new(identity: Arc<Identity>, silence_ms_max: u32) -> Self {
        Self {
            identity,
            waker: None,
            recent_bytes: 0,
            is_idle: false,
            unwritten: 0,
            is_blocked: false,
            gate: None,
            close: None,
            is_heard_out: false,
            awaits_answer: false,
            silence_ms_max,
            alias_bytes: 0,
            ack_timer: None,
            intruders: 0,
            expects_successor: false,
            is_announced: false,
        }
    }

    /// Forgets the recent traffic. Returns true if the connection was busy.
    pub(crate) const fn forget_traffic(&mut self) -> bool {
        let was_busy = self.is_busy();
        self.recent_bytes = 0;
        was_busy
    }

    /// Returns true if the connection has so much traffic that it should keep its memory between turns.
    pub(crate) const fn is_busy(&self) -> bool {
        self.recent_bytes > IDLE_BYTES_MAX
    }
}
