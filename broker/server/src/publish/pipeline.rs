//! The entry points of the publish path: [`publish`] for clients, and [`publish_unacknowledged`] for messages that no
//! connection is waiting for. The [parent module](super) lists the steps that follow.

use primer_core::{address::TopicTarget, message::NEVER_MS};
use primer_mqtt::codec::packet::QoS;

use super::{
    ack_collector::{AckCollector, Acks},
    admission,
    arrival::{ClientPublish, PublishingClient},
    batch::PublishBatch,
    delay_intake::{PublishDelay, hold},
    destinations::{self, DestinationScope},
    from_bridge, ingress,
};
use crate::{
    loops::is_marked,
    publication::{Burst, Provenance, Publication, targets::target},
    session::hub::{Hub, Plane},
};

/// Processes a burst of publishes from a client. Their outcomes are released through `acks`.
pub(crate) fn publish(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    acks: &mut Acks,
    from: &PublishingClient<'_>,
    arrivals: &[ClientPublish<'_, '_>],
) {
    // Messages from a bridge, or with a loop mark (the `primer-via` user property), may have been here before. They go
    // through loop and duplicate detection first.
    if from.bridge.is_some() || arrivals.iter().any(|arrival| is_marked(arrival.incoming.properties)) {
        hub.loops.has_bridge_clients.store(true, std::sync::atomic::Ordering::Relaxed);
        from_bridge::publish(hub, batch, acks, from, from_bridge::trust(&hub.access, from.identity), arrivals);
    } else {
        admission::route(hub, batch, acks, from, &Provenance::DIRECT, arrivals);
    }
}

/// How to route a publication that no connection is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PublishRoute {
    /// Through the mapping rules first, like a connected client's publishes. Used for wills.
    Ingress,
    /// Directly to the destinations. Used for events, `$SYS`, and delayed messages, which already passed through the
    /// rules on arrival.
    Destinations,
    /// Used for messages that the host application, which embeds the broker, publishes to the node. Skips queues, logs
    /// and the application itself, because the node delivers to those.
    Program,
}

/// Publishes without an acknowledgement. Rejections are counted. Returns true if a local destination rejected the
/// message.
pub(crate) fn publish_unacknowledged(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    publication: &Publication<'_>,
    via: PublishRoute,
) -> bool {
    // No acknowledgement is opened, so the collector only records rejections.
    let mut unused_acks = Acks::default();
    let mut collector = AckCollector::without_acks(&mut unused_acks);
    match via {
        PublishRoute::Ingress => ingress::route(hub, batch, std::slice::from_ref(publication), &mut collector, None),
        PublishRoute::Destinations => destinations::commit(hub, batch, Burst::one(publication), &mut collector),
        PublishRoute::Program => {
            let Ok(TopicTarget { topic, address, delay_s }) = target(publication.topic) else { return false };
            if address.needs_connection() {
                return false; // the host application sends commands and settles leases through the node's API
            }
            if let Some(seconds) = delay_s {
                // Hold the message, without its delay prefix, in the `$delayed` queue until it is due.
                let delayed = Publication { topic, ..*publication };
                let results = hold(hub, batch, &delayed, PublishDelay { seconds, by: None });
                results.into_iter().for_each(|result| collector.count(0, result)); // index 0: the only publication
            } else {
                batch.next_burst();
                destinations::deliver_to_destinations(
                    hub,
                    batch,
                    Burst::one(publication),
                    &mut collector,
                    DestinationScope::BeyondNode,
                );
            }
        }
    }
    collector.why.is_some() // `why` is set by the first rejection
}

/// Publishes a QoS 0 message as the broker itself.
pub(crate) fn publish_text(hub: &Hub, batch: &mut PublishBatch, topic: &str, payload: &[u8], retain: bool) {
    let publication = Publication {
        topic,
        forward: &[],
        payload,
        qos: QoS::AtMostOnce,
        retain,
        expires_at_ms: NEVER_MS,
        expiry_s: None,
        from: None,
        publisher: None,
        user: None,
        shared_retain: false,
        provenance: &Provenance::DIRECT,
    };
    publish_unacknowledged(hub, batch, &publication, PublishRoute::Destinations);
}

/// Returns true if wills and delayed messages that are due can be published now. They wait while the store is rejecting
/// new messages. This is not a permission check.
pub(crate) fn may_publish(plane: &Plane) -> bool {
    plane.storage().is_none_or(|storage| storage.admits().is_ok())
}
