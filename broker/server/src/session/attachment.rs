//! States of a session: whether it has a connection, whether it has begun or ended, and which connections wait for it.

use std::{collections::BTreeSet, sync::Arc, task::Waker};

use primer::cluster::Confirmation;
use primer_mqtt::ReasonCode;

use crate::{access::Identity, inspect::traffic::AckTimer, limits::IDLE_BYTES_MAX};

/// Relation of a session to a connection. The cases follow each other in this order, and `Reserved` may be left out.
#[derive(Debug)]
pub(crate) enum Attachment {
    /// Any connection may open the session.
    Free,
    /// A connection waits for the store, and then opens the session.
    Reserved,
    Connected(Connected),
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

/// Stage in the life of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The first connection has not opened the session yet.
    New,
    /// A connection has opened the session, also before a restart or at another node.
    Established,
    /// The session must not be used any more.
    Ended,
}

/// Connections that compete for a session, each by its place in the order of arrival.
#[derive(Debug, Default)]
pub(crate) struct Contenders {
    /// Place of the last connection that opened the session.
    pub(crate) accepted: u64,
    /// Place of that connection's CONNACK.
    pub(crate) answered: u64,
    pub(crate) waiting: BTreeSet<u64>,
}

impl Contenders {
    /// Ends the wait of a connection.
    pub(crate) fn leave(&mut self, accepted: u64) {
        self.waiting.remove(&accepted);
        if self.waiting.is_empty() {
            self.waiting = BTreeSet::new(); // an emptied set keeps a node of 100 bytes
        }
    }
}

impl Attachment {
    pub(crate) const fn connected(&self) -> Option<&Connected> {
        if let Self::Connected(connected) = self { Some(connected) } else { None }
    }

    pub(crate) const fn connected_mut(&mut self) -> Option<&mut Connected> {
        if let Self::Connected(connected) = self { Some(connected) } else { None }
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
        matches!(self, Self::Free | Self::Connected(Connected { is_idle: true, .. }))
    }

    /// Returns the reason for which the broker ends the connection, until the session is free again.
    pub(crate) const fn close_reason(&self) -> Option<ReasonCode> {
        match self {
            Self::Connected(Connected { close, .. }) | Self::Releasing { close } => *close,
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
