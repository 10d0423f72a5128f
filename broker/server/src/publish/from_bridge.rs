//! Screens messages that may have passed through other brokers, and passes the new ones on to [`admission`].

use primer_core::message::{MessageParts, NEVER_MS};
use primer_mqtt::{codec::packet::QoS, session::PublishToken};

use super::{
    ack_collector::Acks,
    admission,
    arrival::{ClientPublish, PublishingClient, forwarded},
    batch::PublishBatch,
};
use crate::{
    access::Identity,
    access_control::AccessControl,
    loops::{MarkTrust, MessageSender},
    publication::Provenance,
    session::hub::Hub,
};

/// A client's mark numbers are trusted only if it may write to one of these topics.
const TRUSTED_TOPICS: [&str; 2] = ["$CONTROL/bridge", "$CONTROL/bridge/v1"];

/// The result of processing a bridge's publishes.
#[derive(Debug, Default)]
pub(crate) struct ScreeningResult {
    /// Number of dropped messages, indexed by [`DuplicateReason`](crate::loops::DuplicateReason).
    pub(crate) repeats: [u64; 3],
    /// True if a destination rejected a message.
    pub(crate) has_refusal: bool,
}

/// Determines how far to trust a client's marks. A forged number can suppress other clients' messages, so under an ACL,
/// trusting numbers requires a permission.
pub(crate) fn trust(access: &AccessControl, identity: &Identity) -> MarkTrust {
    let may_write = |topic: &&str| access.decider.may_publish(identity, topic, QoS::AtMostOnce, false);
    if !access.decider.restricts(identity) || TRUSTED_TOPICS.iter().any(may_write) {
        MarkTrust::Number
    } else {
        MarkTrust::Path
    }
}

/// Processes a burst that may have passed through other brokers. Messages this broker has already seen are only
/// acknowledged.
#[inline(never)]
pub(crate) fn publish(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    acks: &mut Acks,
    from: &PublishingClient<'_>,
    trust: MarkTrust,
    arrivals: &[ClientPublish<'_, '_>],
) -> ScreeningResult {
    let source = MessageSender { client_id: &from.identity.client_id, came_from: from.bridge, trust };
    let own = hub.loops.name(&hub.plane.node, batch.now_ms);
    let mut screened = ScreeningResult::default();
    let mut claims = Vec::new();
    let mut begin = 0;
    // Provenance of the arrivals starting at `begin`, which have not been routed yet.
    let mut provenance = Provenance::DIRECT;
    for (index, arrival) in arrivals.iter().enumerate() {
        let incoming = arrival.incoming;
        let properties = forwarded(arrival.incoming);
        let parts = MessageParts {
            topic: &incoming.topic,
            properties: &properties,
            payload: incoming.payload,
            expires_at_ms: NEVER_MS,
        };
        let entered = hub.loops.handle_entry(batch.now_ms, own, source, &parts, arrival.token.is_some());
        if entered
            .as_ref()
            .ok()
            .is_none_or(|(passage, hops, _)| (*passage, *hops) != (provenance.passage, provenance.hops))
        {
            screened.has_refusal |= admission::route(hub, batch, acks, from, &provenance, &arrivals[begin..index]);
            begin = index;
        }
        match entered {
            Ok((passage, hops, claim)) => {
                provenance.passage = passage;
                provenance.hops = hops;
                match (claim, arrival.token) {
                    (Some(claim), Some(token)) => claims.push((token, claim)),
                    (Some(claim), None) => claim.confirm(),
                    (None, _) => {}
                }
            }
            Err(repeat) => {
                screened.repeats[repeat as usize] += 1;
                arrival.token.into_iter().for_each(|token| acknowledge(acks, token));
                begin = index + 1;
            }
        }
    }
    screened.has_refusal |= admission::route(hub, batch, acks, from, &provenance, &arrivals[begin..]);
    if !claims.is_empty() {
        from.session.lock().active.add_marks(claims);
    }
    screened
}

/// Acknowledges, in order, a publish that needs no destination.
pub(crate) fn acknowledge(acks: &mut Acks, token: PublishToken) {
    let ack = acks.open(token);
    acks.reach(ack);
    acks.close(ack);
}
