//! Leases on the messages that a connection has received from queues and logs. Dropping a lease requeues its message.
//!
//! A lease travels with its message through the session's backlog, and ends at PUBACK or PUBCOMP. With explicit
//! acknowledgement, it moves to [`OpenLeases`] when the message is sent, and ends with a publish to `$ack/TOKEN`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;
use primer::frontend::delivery::{self, Acknowledgements, WorkerAnswer};
use primer_core::{
    commit::Refused,
    queue::{Attempts, Verdict},
};
use primer_mqtt::{ReasonCode, codec::packet::PacketId};

use crate::limits::{
    EXPLICIT_LEASES_MAX, FIRST_MESSAGE_PAUSE_MS, RENEWAL_INTERVAL_MS, SUSPECT_PAUSE_MS, TOO_LARGE_PAUSE_MS,
};

/// Offsets that a log reader has sent but that are not yet acknowledged.
pub(crate) type UnackedOffsets = Arc<Mutex<BTreeSet<u64>>>;

/// The lease on a message in a session.
#[derive(Debug)]
pub(crate) struct SessionLease {
    /// The delivery number, which increases within a connection.
    pub(crate) number: u64,
    pub(crate) kind: LeaseKind,
}

/// What a client's acknowledgement does.
#[derive(Debug)]
pub(crate) enum LeaseKind {
    /// The acknowledgement settles the message in its group.
    Implicit(delivery::Lease),
    /// The acknowledgement only means "received". The lease is `None` once the message has been sent.
    Explicit(Option<delivery::Lease>),
    /// The acknowledgement advances a log reader's position.
    Position(UnackedOffsets, u64),
}

/// How a connection stopped consuming.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DisconnectCause {
    /// The client sent DISCONNECT.
    Goodbye,
    /// The connection closed without a DISCONNECT.
    Lost,
    /// The broker is stopping, or the client lost a permission. No message is to blame.
    Dismissed,
}

/// A connection's leases that outlive their messages' entries in the backlog.
#[derive(Debug, Default)]
pub(crate) struct OpenLeases {
    /// Leases awaiting an explicit acknowledgement, by number.
    explicit: BTreeMap<u64, delivery::Lease>,
    /// Leases of QoS 2 messages between PUBREC and PUBCOMP.
    received: BTreeMap<PacketId, SessionLease>,
    /// Number of the last delivery; `None` before the first.
    last_number: Option<u64>,
    /// Number of the delivery that the client settled most recently; `None` before the first.
    last_answered: Option<u64>,
    /// Value of `last_answered` at the last renewal of waiting leases, and the time of that renewal.
    renewed: Option<(u64, u64)>,
    pause: Option<DeliveryPause>,
    /// Acknowledgements from the current read.
    acknowledged: Acknowledgements,
}

/// A period during which a connection receives no messages from any queue.
#[derive(Debug, Clone, Copy)]
struct DeliveryPause {
    until_ms: u64,
    /// Number of the delivery whose acknowledgement ends the pause.
    ended_by: Option<u64>,
}

impl SessionLease {
    /// Ends the lease on a message that is too large for this client, so other consumers can get it. Without the delay,
    /// this client would receive it repeatedly until its delivery attempts ran out.
    pub(crate) fn pass_on(self) {
        if let LeaseKind::Position(unacknowledged, offset) = &self.kind {
            unacknowledged.lock().remove(offset); // [MQTT-3.1.2-25]
        }
        self.end(Verdict::Nack { delay_ms: Some(TOO_LARGE_PAUSE_MS) });
    }

    /// Ends the lease in its group, if it has one.
    pub(crate) fn end(self, verdict: Verdict) {
        if let Some(mut lease) = self.into_group_lease() {
            // The lease may already have ended.
            let _ = lease.end(verdict, None);
        }
    }

    fn into_group_lease(self) -> Option<delivery::Lease> {
        match self.kind {
            LeaseKind::Implicit(lease) | LeaseKind::Explicit(Some(lease)) => Some(lease),
            LeaseKind::Explicit(None) | LeaseKind::Position(..) => None,
        }
    }
}

impl OpenLeases {
    /// Returns the next delivery number. Each connection starts at a random number, because a client may resend an
    /// acknowledgement from its previous connection, and that must not settle a different message.
    pub(crate) fn next_number(&mut self) -> u64 {
        let random = || primer::frontend::system::random() >> 1;
        *self.last_number.insert(self.last_number.unwrap_or_else(random) + 1)
    }

    /// Pauses the connection after a delivery if necessary. Returns when the pause ends.
    ///
    /// A group only delivers a suspect message to a consumer that holds nothing else, but it doesn't know about the
    /// client's other subscriptions.
    pub(crate) fn pause_after(
        &mut self,
        now_ms: u64,
        lease: &SessionLease,
        is_qos0: bool,
        has_others: bool,
    ) -> Option<u64> {
        let (lease_of_group, is_answered) = match &lease.kind {
            LeaseKind::Implicit(lease) => (lease, !is_qos0),
            LeaseKind::Explicit(lease) => (lease.as_ref()?, true),
            LeaseKind::Position(..) => return None,
        };
        if !is_answered || !lease_of_group.is_isolated() {
            return None;
        }
        let pause = if has_others {
            // A long job needs a long pause to finish in isolation.
            let pause_ms = SUSPECT_PAUSE_MS.nth(lease_of_group.attempts().unanswered - 1);
            DeliveryPause { until_ms: now_ms + pause_ms, ended_by: Some(lease.number) }
        } else if self.last_answered.is_none() {
            // The next message may be a suspect too, and would be blamed if the client left now.
            DeliveryPause { until_ms: now_ms + FIRST_MESSAGE_PAUSE_MS, ended_by: None }
        } else {
            return None;
        };
        Some(self.pause.insert(pause).until_ms)
    }

    /// Returns true if a message is awaiting the client's explicit acknowledgement.
    pub(crate) fn awaits_answer(&self) -> bool {
        !self.explicit.is_empty()
    }

    /// Takes ownership of a just-sent message's lease if it needs an explicit acknowledgement.
    pub(crate) fn on_sent(&mut self, lease: &mut SessionLease) {
        let LeaseKind::Explicit(waiting) = &mut lease.kind else { return };
        self.explicit.extend(waiting.take().map(|waiting| (lease.number, waiting)));
        if self.explicit.len() > EXPLICIT_LEASES_MAX {
            self.explicit.pop_first(); // its time has most probably run out long ago
        }
    }

    /// Holds a QoS 2 message's lease from PUBREC to PUBCOMP. Clients send PUBREC before the application receives the
    /// message, which happens at PUBREL. If the exchange ends in between, the message was not handled.
    pub(crate) fn await_completion(&mut self, packet_id: PacketId, lease: SessionLease) {
        self.received.insert(packet_id, lease);
    }

    /// Settles a QoS 2 message at its PUBCOMP.
    pub(crate) fn complete(&mut self, packet_id: PacketId) {
        if let Some(lease) = self.received.remove(&packet_id) {
            self.acknowledge(lease, ReasonCode::SUCCESS);
        }
    }

    /// Settles a lease according to a PUBACK's reason code. A success takes effect at [`Self::end_read`].
    #[inline]
    pub(crate) fn acknowledge_in_read(&mut self, lease: SessionLease, reason: ReasonCode) {
        match lease.kind {
            LeaseKind::Implicit(group_leases) if !reason.is_error() => {
                self.record_settled(lease.number);
                self.acknowledged.add(group_leases);
            }
            _ => self.acknowledge(lease, reason),
        }
    }

    /// Flushes the acknowledgements from one read.
    pub(crate) fn end_read(&mut self) {
        if self.acknowledged.send() > 0 {
            tracing::debug!("ignoring acknowledgment for expired lease");
        }
    }

    /// Settles a lease according to the client's reason code. 0x99 (payload format invalid) dead-letters the message.
    /// Any other error returns it to its group.
    pub(crate) fn acknowledge(&mut self, lease: SessionLease, reason: ReasonCode) {
        let mut group_leases = match lease.kind {
            LeaseKind::Position(unacknowledged, offset) => {
                unacknowledged.lock().remove(&offset);
                return;
            }
            LeaseKind::Implicit(group_leases) => group_leases,
            LeaseKind::Explicit(_) if !reason.is_error() => return,
            LeaseKind::Explicit(_) => {
                let Some(group_leases) = self.explicit.remove(&lease.number) else { return };
                group_leases
            }
        };
        self.record_settled(lease.number);
        let ended = match reason {
            ReasonCode::PAYLOAD_FORMAT_INVALID => group_leases
                .end(Verdict::Reject, Some("rejected by consumer with reason code 0x99 (payload format invalid)")),
            _ if reason.is_error() => group_leases.end(Verdict::Nack { delay_ms: None }, None),
            _ => group_leases.end(Verdict::Ack, None),
        };
        if ended.is_err() {
            tracing::debug!("ignoring acknowledgment for expired lease");
        }
    }

    /// Handles a publish to `$ack/TOKEN`.
    ///
    /// # Errors
    /// Fails without changing any message if the payload is not a valid response, or this connection has no such lease.
    pub(crate) fn answer(&mut self, token: &str, payload: &[u8]) -> Result<(), Refused> {
        let answer: WorkerAnswer = std::str::from_utf8(payload).map_err(|_| Refused::InvalidAnswer)?.parse()?;
        let number = u64::from_str_radix(token, 16).map_err(|_| Refused::NoLease)?;
        let answered = self.explicit.get_mut(&number).ok_or(Refused::NoLease)?.answer(&answer);
        if answer.is_final() {
            self.explicit.remove(&number);
            self.record_settled(number);
        }
        answered.map_err(|_| Refused::NoLease)
    }

    /// Renews the leases on messages that were waiting behind the one the client just acknowledged. A group only sees
    /// its own messages, but a client with several subscriptions processes them all in a single sequence.
    pub(crate) fn renew_waiting<'l>(&'l mut self, now_ms: u64, in_backlog: impl Iterator<Item = &'l SessionLease>) {
        let Some(answered) = self.last_answered else { return };
        if self.renewed.is_some_and(|(number, at_ms)| number == answered || now_ms < at_ms + RENEWAL_INTERVAL_MS) {
            return;
        }
        self.renewed = Some((answered, now_ms));
        let implicit = self.received.values().chain(in_backlog).filter_map(|lease| match &lease.kind {
            LeaseKind::Implicit(group_leases) if lease.number > answered => Some(group_leases),
            _ => None,
        });
        delivery::Lease::renew_first(self.explicit.range(answered + 1..).map(|(_, lease)| lease).chain(implicit));
    }

    /// Returns all messages sent to the client to their groups, counting a failure where one is to blame.
    pub(crate) fn close(self, in_backlog: impl Iterator<Item = SessionLease>, leaving: DisconnectCause) {
        let others = in_backlog.chain(self.received.into_values());
        let mut all = self.explicit;
        all.extend(others.filter_map(|lease| Some((lease.number, lease.into_group_lease()?))));
        let has_other_leases = all.len() > 1;
        for (index, mut lease) in all.into_values().enumerate() {
            let is_culprit = index == 0
                && counts_as_failure(lease.attempts(), has_other_leases, leaving, self.last_answered.is_some());
            // The lease may already have ended.
            let _ = lease.end(if is_culprit { Verdict::Crash } else { Verdict::Abandon }, None);
        }
    }

    /// Returns true while deliveries from queues are paused.
    pub(crate) fn is_paused(&self, now_ms: u64) -> bool {
        self.pause.is_some_and(|pause| now_ms < pause.until_ms)
    }

    fn record_settled(&mut self, number: u64) {
        self.last_answered = Some(number);
        self.pause.take_if(|pause| pause.ended_by == Some(number));
    }
}

/// Returns the token used in a delivery's acknowledgement topic.
pub(crate) fn token(number: u64) -> String {
    format!("{number:x}")
}

/// Returns true if the disconnect counts as a failure of the connection's oldest unacknowledged message.
const fn counts_as_failure(
    oldest: Attempts,
    has_other_leases: bool,
    leaving: DisconnectCause,
    has_answered: bool,
) -> bool {
    // If the client has completed other work, losing the oldest message once proves nothing. It may be finished, with
    // its acknowledgement still in the client's buffer. Or it may have reached a client that was already leaving:
    // `mosquitto_sub -C 1` then closes without a DISCONNECT.
    let is_implicated = !has_answered || oldest.is_suspect();
    match leaving {
        DisconnectCause::Dismissed => false,
        _ if oldest.exceeds_unanswered_limit() => true,
        _ if has_other_leases => false,
        DisconnectCause::Lost => is_implicated,
        // Many programs also send DISCONNECT when they exit on an exception.
        DisconnectCause::Goodbye => !has_answered,
    }
}
