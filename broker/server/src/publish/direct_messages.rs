//! Sends messages to a single client regardless of its subscriptions, for queue browsing and command responses. They
//! are sent at QoS 0, in order, and no faster than the client reads.

use std::{sync::Arc, time::Duration};

use primer_core::message::NEVER_MS;
use primer_mqtt::codec::packet::QoS;

use super::{batch::PublishBatch, session_delivery};
use crate::{
    publication::{Burst, Provenance, Publication},
    session::{
        SharedSession,
        delivery::{DeliveryOptions, DeliverySource},
        hub::Hub,
    },
};

/// How long the broker waits for a client that isn't reading.
const TIMEOUT: Duration = Duration::from_secs(10);

const PAUSE: Duration = Duration::from_millis(5);

/// A handle to a client's current connection. [`Self::has_capacity`] returns false once another connection has taken
/// over the session.
#[derive(Debug, Clone)]
pub(crate) struct DirectSender {
    hub: Arc<Hub>,
    session: Arc<SharedSession>,
    connection: u32,
}

impl DirectSender {
    pub(crate) fn to(hub: &Arc<Hub>, session: &Arc<SharedSession>) -> Self {
        let connection = session.lock().connections.current();
        Self { hub: Arc::clone(hub), session: Arc::clone(session), connection }
    }

    /// Waits until the client has read most of its output. Returns false if it isn't reading or has disconnected.
    pub(crate) async fn has_capacity(&self) -> bool {
        let end = tokio::time::Instant::now() + TIMEOUT;
        while tokio::time::Instant::now() < end {
            match self.has_capacity_now() {
                Some(true) => return true,
                Some(false) => tokio::time::sleep(PAUSE).await,
                None => return false,
            }
        }
        false
    }

    /// Returns whether there is space for more output now, or `None` if the client has disconnected.
    fn has_capacity_now(&self) -> Option<bool> {
        let state = self.session.lock();
        let is_current = state.is_connected() && !state.has_ended() && state.connections.current() == self.connection;
        is_current.then(|| !state.holds_packets() && state.backlog() < self.hub.settings.options().outbox_bytes_max / 4)
    }

    /// Sets whether the connection must stay open for the response to a command that may close it. A connection that
    /// has already been asked to close cannot buy time with further commands.
    pub(crate) fn set_awaiting_response(&self, awaits: bool) {
        let mut state = self.session.lock();
        let is_same = state.connections.current() == self.connection;
        let Some(connected) = state.attachment.connected_mut().filter(|_| is_same) else { return };
        connected.awaits_answer = awaits && connected.close.is_none();
        state.attachment.wake();
    }

    /// Returns the length in bytes of the largest packet that the client accepts.
    pub(crate) fn packet_bytes_max(&self) -> usize {
        self.session.lock().active.machine.inspect().packet_bytes_max().map_or(usize::MAX, |bytes| bytes as usize)
    }

    pub(crate) fn send(&self, topic: &str, forward: &[u8], payload: &[u8]) {
        let publication = Publication {
            topic,
            forward,
            payload,
            qos: QoS::AtMostOnce,
            retain: false,
            expires_at_ms: NEVER_MS,
            expiry_s: None,
            from: None,
            publisher: None,
            user: None,
            shared_retain: false,
            provenance: &Provenance::DIRECT,
        };
        let mut batch = PublishBatch::begin(&self.hub);
        batch.next_burst();
        let options = DeliveryOptions {
            qos: QoS::AtMostOnce,
            retain: false,
            ids: &[],
            share: None,
            source: DeliverySource::Direct,
            shares_frames: false,
            message_id: None,
        };
        // A direct message has no copies for other nodes.
        let _ = session_delivery::deliver(
            &self.hub,
            &mut batch,
            &self.session,
            &options,
            Burst::one(&publication),
            0..1,
            |_, _| (),
        );
        batch.finish(&self.hub);
    }
}
