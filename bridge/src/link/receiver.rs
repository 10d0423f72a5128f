//! Handles packets from the remote. Publishes go through the server's session state machine and the broker's [`Inlet`],
//! so acknowledging one requires the same proof as for a client.

use primer_broker::bridging::{DuplicateReason, IncomingPublish, Inlet};
use primer_mqtt::{
    Violation,
    codec::{self, DecodeOptions, Decoded, packet::PacketId},
    session::{PublishToken, ServerOptions, Session, SessionStep},
};
use tokio::time::Instant;

use super::{context::LinkContext, oversized::OversizedPublish};
use crate::{
    bridge::Bridge,
    handshake::{self, RemoteTerms},
    plan::BridgePlan,
};

#[derive(Debug)]
pub(super) struct LinkReceiver {
    pub(super) session: Session,
    pub(super) inlet: Inlet,
    /// When the remote last published.
    pub(super) received_at: Option<Instant>,
    /// Why a received message was rejected, and when to reconnect. Nothing is acknowledged until then, so the remote
    /// keeps the messages in order.
    pub(super) stall: Option<(String, Instant)>,
    /// True if the bytes that arrived with CONNACK have not been processed yet.
    pub(super) has_rest: bool,
    /// Remaining bytes of an oversized publish.
    pub(super) skipping: usize,
}

impl LinkReceiver {
    pub(super) fn new(
        bridge: &Bridge,
        plan: &BridgePlan,
        terms: &RemoteTerms,
        received: impl Iterator<Item = (PacketId, Option<u32>)>,
    ) -> Self {
        let mut session = Session::default();
        let version = terms.dialect.version;
        // Allow twice the advertised window, for brokers that count retransmissions separately.
        let receive_maximum = handshake::window(plan, version).saturating_mul(2).max(1_000);
        let options = ServerOptions {
            receive_maximum,
            alias_maximum: plan.definition.topic_alias_maximum,
            ..ServerOptions::default()
        };
        received.for_each(|(id, fingerprint)| session.storage().restore_received(id, fingerprint));
        session.receive_from_server(version, &options);
        let inlet = Inlet::new(&bridge.broker, bridge.identity.clone(), terms.name);
        Self { session, inlet, received_at: None, stall: None, has_rest: true, skipping: 0 }
    }

    /// Prepares to receive messages from a subscription.
    pub(super) fn enable_echo_detection(&mut self) {
        self.inlet.enable_echo_detection();
    }

    /// Starts skipping a publish. Returns the token for acknowledging it.
    pub(super) fn skip(
        &mut self,
        context: &LinkContext<'_>,
        OversizedPublish { topic, len, stand_in }: &OversizedPublish,
        rules: &DecodeOptions,
        out: &mut Vec<u8>,
    ) -> Result<Option<PublishToken>, Violation> {
        self.skipping = *len;
        let hint = "increase `mqtt.max_packet_size`";
        tracing::warn!(topic, size_bytes = len, hint, "dropped oversized message from remote");
        let why = format!("dropped an oversized incoming message of {len} bytes to {topic:?} (hint: {hint})");
        context.show(|state| drop(state.problems.insert("oversized".to_owned(), why)));
        *context.bridge.counters.lock().refused_here.entry("too_large".to_owned()).or_default() += 1;
        let Decoded::Packet { packet, .. } = codec::decode(stand_in, rules)? else { return Ok(None) };
        let step = self.session.handle_packet(packet, out)?;
        Ok(if let SessionStep::Publish { token, .. } = step { token } else { None })
    }

    /// Passes publishes to the broker and counts the duplicates.
    pub(super) fn take_in(&mut self, context: &LinkContext<'_>, publishes: Vec<IncomingPublish<'_>>) {
        if !publishes.is_empty() {
            let repeats = self.inlet.publish(publishes);
            let mut counters = context.bridge.counters.lock();
            counters.looped += repeats[DuplicateReason::Looped as usize];
            counters.seen += repeats[DuplicateReason::Seen as usize];
            counters.ring += repeats[DuplicateReason::Ring as usize];
        }
    }

    pub(super) fn hurry(&mut self) {
        self.stall.iter_mut().for_each(|(_, at)| *at = Instant::now());
    }

    pub(super) fn stall(&self) -> Option<String> {
        self.stall.as_ref().map(|(why, _)| why.clone())
    }

    pub(super) fn reconnect_at(&self) -> Option<Instant> {
        self.stall.as_ref().map(|(_, at)| *at)
    }

    pub(super) fn is_quiet(&self) -> bool {
        self.inlet.open() == 0
    }
}
