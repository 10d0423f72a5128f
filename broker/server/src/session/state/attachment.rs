//! How a session is attached to its connection, and the per-connection state.

use std::{sync::Arc, task::Waker};

use primer::frontend::{cluster::Confirmation, system::Clock};
use primer_mqtt::ReasonCode;

use crate::{
    access::Identity,
    limits::{IDLE_BYTES_MAX, SWEEP_INTERVAL},
    stats::traffic::AckTimer,
    timers::{BrokerTimers, Timer},
};

/// A session's attachment state. The variants occur in this order, though `Reserved` may be skipped.
#[derive(Debug)]
pub(crate) enum Attachment {
    /// Any connection may open the session.
    Free,
    /// A connection is waiting for the store before it opens the session.
    Reserved,
    Connected(Box<ConnectedState>),
    /// The connection has closed. The next one waits until the will and the disconnect event are published.
    Releasing {
        /// Why the broker closed the connection.
        close: Option<ReasonCode>,
    },
}

/// The part of a session that lasts as long as its connection.
#[derive(Debug)]
pub(crate) struct ConnectedState {
    pub(crate) identity: Arc<Identity>,
    /// The connection's waker, while it is asleep.
    pub(crate) waker: Option<Waker>,
    /// Bytes that the connection has read and written since the last sweep. Saturates.
    recent_bytes: u16,
    /// True between turns if the connection is not busy and has nothing in progress.
    pub(crate) is_idle: bool,
    /// Number of bytes that the connection has taken but not yet written.
    pub(crate) unwritten: usize,
    /// True while the socket is full. New output then does not wake the connection, because the socket will.
    pub(crate) is_blocked: bool,
    /// Confirmation from other nodes that the output is waiting for.
    pub(crate) gate: Option<Arc<Confirmation>>,
    /// A pending request to close the connection, with the reason code for the client.
    pub(crate) close: Option<ReasonCode>,
    /// True once the connection has handled all input that arrived before it was asked to close or the broker stopped.
    pub(crate) is_input_drained: bool,
    /// True while the client is waiting for the response to a command that may revoke its own login or stop the node.
    pub(crate) awaits_answer: bool,
    /// Maximum time the client may stay silent, in milliseconds, or 0 for no limit.
    pub(crate) silence_ms_max: u32,
    /// Bytes charged for the client's topic aliases.
    pub(crate) alias_bytes: usize,
    pub(crate) ack_timer: Option<Box<AckTimer>>,
    /// Number of other users' clients that were denied this client ID on other nodes, but may claim it anyway.
    pub(crate) intruders: u16,
    /// True once another node has been told that a client may take over this client ID.
    pub(crate) expects_successor: bool,
    /// True once the `connected` event has been published.
    pub(crate) is_announced: bool,
}

impl Attachment {
    pub(crate) const fn connected(&self) -> Option<&ConnectedState> {
        if let Self::Connected(connected) = self { Some(connected) } else { None }
    }

    pub(crate) const fn connected_mut(&mut self) -> Option<&mut ConnectedState> {
        if let Self::Connected(connected) = self { Some(connected) } else { None }
    }

    /// Records how many bytes the connection has taken but not written, and whether its socket is full.
    pub(crate) const fn set_unwritten(&mut self, bytes: usize, is_blocked: bool) {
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

    /// Disconnects a client whose grant has expired, or arms the expiry timer. The expiry is a wall-clock time, so the
    /// housekeeper calls this again on every sweep.
    pub(crate) fn watch_grant(&mut self, clock: &Clock, timers: &BrokerTimers, client_id: &Arc<str>) {
        let Some(end_s) = self.grant_end_s().filter(|_| self.close_reason().is_none()) else { return };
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
    pub(crate) fn record_traffic(&mut self, bytes: usize) {
        if let Self::Connected(connected) = self {
            connected.recent_bytes = connected.recent_bytes.saturating_add(bytes.try_into().unwrap_or(u16::MAX));
        }
    }

    /// Returns true if the session is free, or its connection [is idle](ConnectedState::is_idle).
    #[inline]
    pub(crate) const fn is_unused(&self) -> bool {
        match self {
            Self::Free => true,
            Self::Connected(connected) => connected.is_idle,
            Self::Reserved | Self::Releasing { .. } => false,
        }
    }

    /// Returns why the broker is closing the connection. Available until the session is free again.
    pub(crate) const fn close_reason(&self) -> Option<ReasonCode> {
        match self {
            Self::Connected(connected) => connected.close,
            Self::Releasing { close } => *close,
            Self::Free | Self::Reserved => None,
        }
    }

    /// Returns true while a client whose own command is closing its connection is still waiting for the response.
    pub(crate) fn owes_answer(&self) -> bool {
        let is_denied =
            matches!(self.close_reason(), Some(ReasonCode::NOT_AUTHORIZED | ReasonCode::SERVER_SHUTTING_DOWN));
        is_denied && self.connected().is_some_and(|connected| connected.awaits_answer)
    }

    /// Asks the connection, if any, to close. An earlier request's reason takes precedence.
    pub(crate) fn request_close(&mut self, reason: ReasonCode) {
        if let Self::Connected(connected) = self {
            connected.close.get_or_insert(reason);
        }
    }

    /// Asks the connection, if any, to close, overriding an earlier request's reason.
    pub(crate) const fn force_close(&mut self, reason: ReasonCode) {
        if let Self::Connected(connected) = self {
            connected.close = Some(reason);
        }
    }

    /// Returns the connected client's identity.
    pub(crate) fn identity(&self) -> Option<&Arc<Identity>> {
        self.connected().map(|connected| &connected.identity)
    }

    /// Returns true while the connection's socket is full.
    pub(crate) fn is_blocked(&self) -> bool {
        self.connected().is_some_and(|connected| connected.is_blocked)
    }

    /// Returns the maximum time the client may stay silent, in milliseconds, or 0 for no limit.
    pub(crate) fn silence_ms_max(&self) -> u32 {
        self.connected().map_or(0, |connected| connected.silence_ms_max)
    }

    /// Returns the number of bytes that the connection has taken but not yet written.
    pub(crate) fn unwritten(&self) -> usize {
        self.connected().map_or(0, |connected| connected.unwritten)
    }

    fn grant_end_s(&self) -> Option<u64> {
        self.identity()?.grant.as_ref()?.expires_unix_s
    }
}

impl ConnectedState {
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
            is_input_drained: false,
            awaits_answer: false,
            silence_ms_max,
            alias_bytes: 0,
            ack_timer: None,
            intruders: 0,
            expects_successor: false,
            is_announced: false,
        }
    }

    /// Resets the recent traffic counter. Returns true if the connection was busy.
    pub(crate) const fn reset_traffic(&mut self) -> bool {
        let was_busy = self.is_busy();
        self.recent_bytes = 0;
        was_busy
    }

    /// Returns true if the connection has so much traffic that it should keep its memory between turns.
    pub(crate) const fn is_busy(&self) -> bool {
        self.recent_bytes > IDLE_BYTES_MAX
    }
}
