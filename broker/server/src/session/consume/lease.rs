//! Leases of the messages that a connection has from queues and logs. A lease that is dropped returns its message.
//!
//! A lease travels with its message through the backlog of the session, and ends at PUBACK or PUBCOMP. With explicit
//! acknowledgement it moves to [`OpenLeases`] when the message is sent, and ends with a publish to `$ack/TOKEN`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;
use primer::internal::frontend::{self, WorkerAnswer};
use primer_core::{
    commit::Refused,
    queue::{Attempts, Verdict},
};
use primer_mqtt::{ReasonCode, codec::packet::PacketId};

use crate::limits::{
    EXPLICIT_LEASES_MAX, FIRST_MESSAGE_PAUSE_MS, RENEWAL_INTERVAL_MS, SUSPECT_PAUSE_MS, TOO_LARGE_PAUSE_MS,
};

/// Offsets that a reader of a log has sent, and that are not acknowledged.
pub(crate) type Unacknowledged = Arc<Mutex<BTreeSet<u64>>>;

/// Lease of a message in a session.
#[derive(Debug)]
pub(crate) struct Lease {
    /// Number of the delivery. The numbers of a connection ascend.
    pub(crate) number: u64,
    pub(crate) kind: LeaseKind,
}

/// Effect of a client's acknowledgement.
#[derive(Debug)]
pub(crate) enum LeaseKind {
    /// The acknowledgement settles the message in its group.
    Implicit(frontend::Lease),
    /// The acknowledgement only means "received". The lease is `None` once the message is sent.
    Explicit(Option<frontend::Lease>),
    /// The acknowledgement moves the position of a reader of a log.
    Position(Unacknowledged, u64),
}

/// Way in which a connection stops consuming.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leaving {
    /// The client has sent DISCONNECT.
    Goodbye,
    /// The connection has ended without that.
    Lost,
    /// The broker stops, or the client has lost a right. No message is to blame.
    Dismissed,
}

/// Leases of a connection that outlive the place of their messages in the backlog.
#[derive(Debug, Default)]
pub(crate) struct OpenLeases {
    /// Leases that wait for an explicit answer, by number.
    explicit: BTreeMap<u64, frontend::Lease>,
    /// Leases of QoS 2 messages between PUBREC and PUBCOMP.
    received: BTreeMap<PacketId, Lease>,
    /// Number of the last delivery; `None` before the first.
    last_number: Option<u64>,
    /// Number of the delivery that the client has settled last; `None` before the first.
    last_answered: Option<u64>,
    /// Value of `last_answered` at the last renewal of waiting leases, and the time of that renewal.
    renewed: Option<(u64, u64)>,
    pause: Option<Pause>,
    /// Acknowledgements of the current read.
    acknowledged: frontend::Acknowledgements,
}

/// Time in which a connection gets no further message from any queue.
#[derive(Debug, Clone, Copy)]
struct Pause {
    until_ms: u64,
    /// Number of the delivery whose answer ends the pause.
    ended_by: Option<u64>,
}

impl Lease {
    /// Ends the lease of a message that is too large for this client, so that other consumers get it. Without the
    /// delay, this client would get the message again and again until its deliveries are used up.
    pub(crate) fn pass_on(self) {
        if let LeaseKind::Position(unacknowledged, offset) = &self.kind {
            unacknowledged.lock().remove(offset); // [MQTT-3.1.2-25]
        }
        self.end(Verdict::Nack { delay_ms: Some(TOO_LARGE_PAUSE_MS) });
    }

    /// Ends the lease in its group, if it has one.
    pub(crate) fn end(self, verdict: Verdict) {
        if let Some(mut lease) = self.into_group_lease() {
            // The lease may have ended meanwhile.
            let _ = lease.end(verdict, None);
        }
    }

    fn into_group_lease(self) -> Option<frontend::Lease> {
        match self.kind {
            LeaseKind::Implicit(lease) | LeaseKind::Explicit(Some(lease)) => Some(lease),
            LeaseKind::Explicit(None) | LeaseKind::Position(..) => None,
        }
    }
}

impl OpenLeases {
    /// Returns the number of the next delivery. A connection begins at a random number, because a client may repeat an
    /// answer of its last connection, and that answer must not settle another message.
    pub(crate) fn next_number(&mut self) -> u64 {
        let random = || primer::internal::system::random() >> 1;
        *self.last_number.insert(self.last_number.unwrap_or_else(random) + 1)
    }

    /// Pauses the connection after a delivery, if the delivery needs that. Returns the end of the pause.
    ///
    /// A group gives a suspect to a consumer that holds nothing else, but knows nothing of the client's other
    /// subscriptions.
    pub(crate) fn pause_after(&mut self, now_ms: u64, lease: &Lease, is_qos0: bool, has_others: bool) -> Option<u64> {
        let (lease_of_group, is_answered) = match &lease.kind {
            LeaseKind::Implicit(lease) => (lease, !is_qos0),
            LeaseKind::Explicit(lease) => (lease.as_ref()?, true),
            LeaseKind::Position(..) => return None,
        };
        if !is_answered || !lease_of_group.is_isolated() {
            return None;
        }
        let pause = if has_others {
            // A long job needs a long pause to finish alone.
            let pause_ms = SUSPECT_PAUSE_MS.nth(lease_of_group.attempts().unanswered - 1);
            Pause { until_ms: now_ms + pause_ms, ended_by: Some(lease.number) }
        } else if self.last_answered.is_none() {
            // The next message may be a suspect too, and would be blamed if the client left now.
            Pause { until_ms: now_ms + FIRST_MESSAGE_PAUSE_MS, ended_by: None }
        } else {
            return None;
        };
        Some(self.pause.insert(pause).until_ms)
    }

    /// Returns true if a message waits for the explicit answer of the client.
    pub(crate) fn awaits_answer(&self) -> bool {
        !self.explicit.is_empty()
    }

    /// Takes over the lease of a message that has just been sent, if the lease waits for an explicit answer.
    pub(crate) fn on_sent(&mut self, lease: &mut Lease) {
        let LeaseKind::Explicit(waiting) = &mut lease.kind else { return };
        self.explicit.extend(waiting.take().map(|waiting| (lease.number, waiting)));
        if self.explicit.len() > EXPLICIT_LEASES_MAX {
            self.explicit.pop_first(); // its time has most probably run out long ago
        }
    }

    /// Keeps the lease of a QoS 2 message from PUBREC to PUBCOMP. Clients send PUBREC before their programs get the
    /// message, which happens at PUBREL. If the exchange ends in between, the message was not handled.
    pub(crate) fn await_completion(&mut self, packet_id: PacketId, lease: Lease) {
        self.received.insert(packet_id, lease);
    }

    /// Settles a QoS 2 message at its PUBCOMP.
    pub(crate) fn complete(&mut self, packet_id: PacketId) {
        if let Some(lease) = self.received.remove(&packet_id) {
            self.acknowledge(lease, ReasonCode::SUCCESS);
        }
    }

    /// Settles a lease by the reason code of a PUBACK. A success counts after [`Self::end_read`].
    #[inline]
    pub(crate) fn acknowledge_in_read(&mut self, lease: Lease, reason: ReasonCode) {
        match lease.kind {
            LeaseKind::Implicit(of_group) if !reason.is_error() => {
                self.on_answered(lease.number);
                self.acknowledged.add(of_group);
            }
            _ => self.acknowledge(lease, reason),
        }
    }

    /// Passes on the acknowledgements of one read.
    pub(crate) fn end_read(&mut self) {
        if self.acknowledged.send() > 0 {
            tracing::debug!("ignoring acknowledgment for expired lease");
        }
    }

    /// Settles a lease by the client's reason code. 0x99 (payload format invalid) makes a dead letter of the message.
    /// Any other error returns the message to its group.
    pub(crate) fn acknowledge(&mut self, lease: Lease, reason: ReasonCode) {
        let mut of_group = match lease.kind {
            LeaseKind::Position(unacknowledged, offset) => {
                unacknowledged.lock().remove(&offset);
                return;
            }
            LeaseKind::Implicit(of_group) => of_group,
            LeaseKind::Explicit(_) if !reason.is_error() => return,
            LeaseKind::Explicit(_) => {
                let Some(of_group) = self.explicit.remove(&lease.number) else { return };
                of_group
            }
        };
        self.on_answered(lease.number);
        let ended = match reason {
            ReasonCode::PAYLOAD_FORMAT_INVALID => of_group
                .end(Verdict::Reject, Some("rejected by consumer with reason code 0x99 (payload format invalid)")),
            _ if reason.is_error() => of_group.end(Verdict::Nack { delay_ms: None }, None),
            _ => of_group.end(Verdict::Ack, None),
        };
        if ended.is_err() {
            tracing::debug!("ignoring acknowledgment for expired lease");
        }
    }

    /// Carries out a publish to `$ack/TOKEN`.
    ///
    /// # Errors
    /// The payload is no answer, or this connection has no such lease. No message has changed.
    pub(crate) fn answer(&mut self, token: &str, payload: &[u8]) -> Result<(), Refused> {
        let answer: WorkerAnswer = std::str::from_utf8(payload).map_err(|_| Refused::InvalidAnswer)?.parse()?;
        let number = u64::from_str_radix(token, 16).map_err(|_| Refused::NoLease)?;
        let answered = self.explicit.get_mut(&number).ok_or(Refused::NoLease)?.answer(&answer);
        if answer.is_final() {
            self.explicit.remove(&number);
            self.on_answered(number);
        }
        answered.map_err(|_| Refused::NoLease)
    }

    /// Renews the leases of messages that have waited behind the one that the client has just answered. A group sees
    /// only its own messages, but a client with several subscriptions works through all of them in one line.
    pub(crate) fn renew_waiting<'l>(&'l mut self, now_ms: u64, in_backlog: impl Iterator<Item = &'l Lease>) {
        let Some(answered) = self.last_answered else { return };
        if self.renewed.is_some_and(|(number, at_ms)| number == answered || now_ms < at_ms + RENEWAL_INTERVAL_MS) {
            return;
        }
        self.renewed = Some((answered, now_ms));
        let implicit = self.received.values().chain(in_backlog).filter_map(|lease| match &lease.kind {
            LeaseKind::Implicit(of_group) if lease.number > answered => Some(of_group),
            _ => None,
        });
        frontend::Lease::renew_first(self.explicit.range(answered + 1..).map(|(_, lease)| lease).chain(implicit));
    }

    /// Returns all messages that the client has been sent to their groups, with the blame that they deserve.
    pub(crate) fn close(self, in_backlog: impl Iterator<Item = Lease>, leaving: Leaving) {
        let others = in_backlog.chain(self.received.into_values());
        let mut all = self.explicit;
        all.extend(others.filter_map(|lease| Some((lease.number, lease.into_group_lease()?))));
        let has_company = all.len() > 1;
        for (index, mut lease) in all.into_values().enumerate() {
            let is_culprit =
                index == 0 && is_to_blame(lease.attempts(), has_company, leaving, self.last_answered.is_some());
            // The lease may have ended meanwhile.
            let _ = lease.end(if is_culprit { Verdict::Crash } else { Verdict::Abandon }, None);
        }
    }

    /// Returns true while the connection gets no messages from queues.
    pub(crate) fn is_paused(&self, now_ms: u64) -> bool {
        self.pause.is_some_and(|pause| now_ms < pause.until_ms)
    }

    fn on_answered(&mut self, number: u64) {
        self.last_answered = Some(number);
        self.pause.take_if(|pause| pause.ended_by == Some(number));
    }
}

/// Returns the token of a delivery, for the topic of its answer.
pub(crate) fn token(number: u64) -> String {
    format!("{number:x}")
}

/// Returns true if the end of a connection counts as a failure of its oldest unanswered message.
const fn is_to_blame(oldest: Attempts, has_company: bool, leaving: Leaving, has_answered: bool) -> bool {
    // After other work, the oldest message proves nothing at its first loss. It may be finished, with its
    // acknowledgement still in the client's buffer. Or it has reached a client that was leaving: `mosquitto_sub -C 1`
    // then hangs up without a goodbye.
    let has_given_cause = !has_answered || oldest.is_suspect();
    match leaving {
        Leaving::Dismissed => false,
        _ if oldest.is_out_of_excuses() => true,
        _ if has_company => false,
        Leaving::Lost => has_given_cause,
        // Many programs also say goodbye when an exception ends them.
        Leaving::Goodbye => !has_answered,
    }
}
