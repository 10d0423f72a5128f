//! Leases of messages that a session has from a queue or a log. A lease that is dropped returns its message.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;
use primer::{Delivery, log::LogDelivery};
use primer_mqtt::ReasonCode;

/// Delay before a message that was too large for a consumer is delivered again.
const TOO_LARGE_PAUSE: Duration = Duration::from_secs(1);

/// Offsets that a reader of a log has sent, and that are not acknowledged.
pub(crate) type Unacknowledged = Arc<Mutex<BTreeSet<u64>>>;

#[derive(Debug)]
pub(crate) enum Lease {
    Queue(Delivery),
    Group(LogDelivery),
    Position(Unacknowledged, u64),
}

impl Lease {
    /// Settles the lease according to the client's reason code. A success acknowledges the message. 0x99 (payload
    /// format invalid) makes a dead letter of it, or passes over a record. Any other error returns it to its group.
    pub(crate) fn end(self, reason: ReasonCode) {
        let is_invalid = reason == ReasonCode::PAYLOAD_FORMAT_INVALID;
        match self {
            Self::Position(unacknowledged, offset) => drop(unacknowledged.lock().remove(&offset)),
            _ if reason.is_error() && !is_invalid => {}
            Self::Group(delivery) => delivery.ack(),
            Self::Queue(delivery) => {
                let said = if is_invalid {
                    delivery.reject("the consumer has answered with 0x99 (payload format invalid)")
                } else {
                    delivery.ack()
                };
                if said.is_err() {
                    tracing::debug!("a consumer answered after its lease was over");
                }
            }
        }
    }

    /// Returns a message that is too large for this client, for other consumers. Without the pause, this client would
    /// get the message again and again until its deliveries are used up.
    pub(crate) fn pass_on(self) {
        match self {
            Self::Queue(delivery) => drop(delivery.nack(TOO_LARGE_PAUSE)),
            Self::Group(delivery) => delivery.nack(TOO_LARGE_PAUSE),
            Self::Position(..) => self.end(ReasonCode::SUCCESS), // [MQTT-3.1.2-25]
        }
    }

    /// Returns a message that was never sent.
    pub(crate) fn release(self) {
        if let Self::Queue(delivery) = self {
            let _it_may_be_over = delivery.release();
        }
    }
}
