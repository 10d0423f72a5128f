//! Publishes to logs, either through `$log/NAME` or because a log is bound to the topic. The publish is acknowledged
//! once all replicas, or the outbox, have the record.

use std::sync::Arc;

use primer::{
    Message,
    drops::reason_of,
    frontend::{
        cluster::Receivers,
        publish::{Appender, RecordOrigin},
    },
};
use primer_core::{commit::Refused, message::MessageParts};
use primer_mqtt::codec::packet::QoS;

use super::{ack_collector::AckCollector, batch::PublishBatch};
use crate::{
    publication::Burst,
    session::{delivery::DeliveryResult, hub::Plane},
};

/// Appends a burst to the logs for its topic.
#[inline(never)]
pub(crate) fn deliver_to_logs(
    plane: &Plane,
    batch: &mut PublishBatch<'_>,
    burst: Burst<'_, '_>,
    collector: &mut AckCollector<'_>,
) {
    let appenders = plane.node.backend().appenders_for_topic(burst.first().topic).unwrap_or_else(|why| {
        plane.drops.add(reason_of(why), burst.len() as u64);
        (0..burst.len()).for_each(|index| collector.count(index, DeliveryResult::Queued(Err(why))));
        Vec::new()
    });
    for (appender, index) in appenders.iter().flat_map(|appender| (0..burst.len()).map(move |index| (appender, index)))
    {
        let publication = burst.get(index);
        let parts = publication.parts();
        let origin = RecordOrigin {
            publisher: publication.publisher.map(|client| &**client),
            user: publication.user.map(|user| &**user),
            key: None,
            hops: publication.provenance.hops,
        };
        let delivered = if batch.has_publisher() || collector.is_awaited() {
            append(plane, batch, appender, &parts, origin, publication.qos)
        } else {
            append_through_outbox(plane, batch, appender, &parts, origin, publication.qos)
        };
        collector.count(index, delivered);
    }
}

/// Appends a message created by a rule to `$log/NAME`. `qos` is the QoS of the original publish.
pub(crate) fn append_product(
    plane: &Plane,
    batch: &mut PublishBatch<'_>,
    address: &str,
    message: &Message,
    qos: QoS,
) -> Result<DeliveryResult, Refused> {
    match (plane.node.backend().appenders_for_topic(address).as_deref(), message.stored(batch.now_ms, address)) {
        (Ok([appender]), Ok(built)) => Ok(append(plane, batch, appender, &built.parts(), message.origin(), qos)),
        (_, Ok(_)) => Err(Refused::NoSuchLog),
        (_, Err(_)) => Err(Refused::InvalidTopic),
    }
}

fn append(
    plane: &Plane,
    batch: &mut PublishBatch<'_>,
    appender: &Arc<Appender>,
    parts: &MessageParts<'_>,
    origin: RecordOrigin<'_>,
    qos: QoS,
) -> DeliveryResult {
    let patience = (qos != QoS::AtMostOnce).then_some(batch.patience);
    match appender.append(&plane.node, parts, origin, patience) {
        Err(why) => DeliveryResult::Queued(Err(why)),
        Ok(appending) => {
            if appending.is_congested {
                batch.pause_until(Arc::clone(&appending.confirmation));
            }
            if qos == QoS::AtMostOnce {
                DeliveryResult::Live
            } else {
                batch.elsewhere(Receivers::Awaited(appending.confirmation))
            }
        }
    }
}

/// Appends a will or delayed message, which is removed from its old location in the batch's commit.
fn append_through_outbox(
    plane: &Plane,
    batch: &mut PublishBatch<'_>,
    appender: &Arc<Appender>,
    parts: &MessageParts<'_>,
    origin: RecordOrigin<'_>,
    qos: QoS,
) -> DeliveryResult {
    let node = &plane.node;
    if let Err(why) = appender.append_with(node, parts, origin, &mut batch.draft) {
        return DeliveryResult::Queued(Err(why)); // a will is then published again
    }
    let forwarded = (qos != QoS::AtMostOnce).then(|| appender.when_forwarded(node)).flatten();
    batch.elsewhere(forwarded.map_or(Receivers::None, Receivers::Awaited))
}
