//! Packets of the remote. Publishes pass the session machine of the server and the broker's [`Inlet`], and so
//! acknowledgements need the same proof as those for clients.

use primer_broker::bridging::{IncomingPublish, Inlet, Repeat};
use primer_mqtt::{
    Violation,
    codec::{self, Decoded, Rules, packet::PacketId},
    session::{PublishToken, ServerOptions, Session, Step},
};
use tokio::time::Instant;

use super::{context::LinkContext, oversized::Oversized};
use crate::{
    bridge::Bridge,
    handshake::{self, RemoteTerms},
    plan::Plan,
};

#[derive(Debug)]
pub(super) struct Receiver {
    pub(super) session: Session,
    pub(super) inlet: Inlet,
    /// Time of the last publish of the remote.
    pub(super) received_at: Option<Instant>,
    /// Reason for a refusal of a received message, and the time for the next connection. Nothing is acknowledged until
    /// then, and so the remote keeps the messages in order.
    pub(super) stall: Option<(String, Instant)>,
    /// True if the bytes that came with CONNACK are not handled yet.
    pub(super) has_rest: bool,
    /// Number of bytes of an oversized publish that are still to come.
    pub(super) skipping: usize,
}

impl Receiver {
    pub(super) fn new(
        bridge: &Bridge,
        plan: &Plan,
        terms: &RemoteTerms,
        received: impl Iterator<Item = (PacketId, Option<u32>)>,
    ) -> Self {
        let mut session = Session::default();
        let version = terms.dialect.version;
        // Twice the announced window, for brokers that count their repetitions apart.
        let receive_maximum = handshake::window(plan, version).saturating_mul(2).max(1_000);
        let options = ServerOptions {
            receive_maximum,
            alias_maximum: plan.definition.topic_alias_maximum,
            ..ServerOptions::default()
        };
        received.for_each(|(id, fingerprint)| session.restore_received(id, fingerprint));
        session.receive_from_server(version, &options);
        let inlet = Inlet::new(&bridge.broker, bridge.identity.clone(), terms.name);
        Self { session, inlet, received_at: None, stall: None, has_rest: true, skipping: 0 }
    }

    /// Prepares for the messages of a subscription.
    pub(super) fn expect_messages(&mut self) {
        self.inlet.expect_messages();
    }

    /// Begins to skip a publish. Returns the token for the acknowledgement.
    pub(super) fn skip(
        &mut self,
        context: &LinkContext<'_>,
        Oversized { topic, len, stand_in }: &Oversized,
        rules: &Rules,
        out: &mut Vec<u8>,
    ) -> Result<Option<PublishToken>, Violation> {
        self.skipping = *len;
        let hint = "increase `mqtt.max_packet_size`";
        tracing::warn!(topic, size_bytes = len, hint, "dropped oversized message from remote");
        let why = format!("dropped an oversized incoming message of {len} bytes to {topic:?} (hint: {hint})");
        context.show(|state| drop(state.problems.insert("oversized".to_owned(), why)));
        *context.bridge.counters.lock().refused_here.entry("too_large".to_owned()).or_default() += 1;
        let Decoded::Packet { packet, .. } = codec::decode(stand_in, rules)? else { return Ok(None) };
        let step = self.session.handle(packet, out)?;
        Ok(if let Step::Publish { token, .. } = step { token } else { None })
    }

    /// Hands publishes to the broker, and counts those that it had seen before.
    pub(super) fn take_in(&mut self, context: &LinkContext<'_>, publishes: Vec<IncomingPublish<'_>>) {
        if !publishes.is_empty() {
            let repeats = self.inlet.publish(publishes);
            let mut counters = context.bridge.counters.lock();
            counters.looped += repeats[Repeat::Looped as usize];
            counters.seen += repeats[Repeat::Seen as usize];
            counters.ring += repeats[Repeat::Ring as usize];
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
