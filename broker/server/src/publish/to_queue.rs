//! Publishes to queues, either through `$queue/NAME` or because a queue is bound to the topic. A queue is a destination
//! just like a session: the publish is acknowledged once the queue has accepted the message and, if there is a store,
//! once it is durable.

use std::sync::Arc;

use primer::{
    DeadLetter, Message, Queue,
    drops::reason_of,
    frontend::{
        cluster::Receivers,
        publish::{OfferOptions, OfferOutcome, TransitOptions},
    },
    info::Sent,
};
use primer_core::{
    address::{Address, LOG, queue_topic},
    commit::Refused,
    properties::PropertyIter,
    topic,
};
use primer_mqtt::codec::packet::QoS;

use super::{ack_collector::AckCollector, batch::PublishBatch, to_log};
use crate::{
    publication::{Burst, Publication, from_app_message},
    session::{
        delivery::DeliveryResult,
        hub::{Hub, Plane},
        registry::SessionRegistry,
    },
};

/// User property that sets the topic consumers see for a message published to `$queue/NAME`.
const TOPIC: &str = "primer-topic";

/// The queue name under which all sessions' dead letters are filed.
const SESSIONS: &str = "sessions";

/// Returns true if a topic names a queue. The publish then goes to that queue only.
pub(crate) fn is_queue(topic: &str) -> bool {
    matches!(Address::of(topic), Address::Queue(_))
}

/// Enqueues a burst in the queues for its topic, for delivery after `delay_ms` if set. The collector receives the
/// result for each publication and queue.
pub(crate) fn enqueue(
    plane: &Plane,
    registry: &SessionRegistry,
    batch: &mut PublishBatch<'_>,
    burst: Burst<'_, '_>,
    delay_ms: Option<u64>,
    collector: &mut AckCollector<'_>,
) {
    let is_unpromised = collector.is_unpromised(burst);
    let mut answer = |index, delivered| collector.record_queue_result(index, delivered);
    let topic = burst.first().topic;
    let queues = match plane.node.backend().queues_of(topic) {
        Ok(queues) => queues,
        Err(error) => {
            tracing::debug!(topic, %error, "publish rejected: invalid queue name");
            let why = Refused::InvalidTopic;
            plane.drops.add(reason_of(why), burst.len() as u64);
            (0..burst.len()).for_each(|index| answer(index, DeliveryResult::Queued(Err(why))));
            return;
        }
    };
    let is_tapped = !is_queue(topic);
    let how = || OfferOptions { delay_ms, is_tapped, is_unpromised, ..OfferOptions::default() };
    for mut queue in queues {
        if !may_create_queue(plane, registry, burst.first(), &queue) {
            plane.drops.add(reason_of(Refused::QueueFull), burst.len() as u64);
            (0..burst.len()).for_each(|index| answer(index, DeliveryResult::Queued(Err(Refused::QueueFull))));
            queue.forget_if_unused();
            continue;
        }
        let mut accepted = 0;
        for index in 0..burst.len() {
            let mut delivered = offer_to_queue(plane, batch, burst, index, &queue, how());
            if let Err(Refused::Deleted) = delivered {
                // The queue was deleted after the lookup. A bound queue is no longer a destination, while one named by
                // the topic is recreated.
                let Some(next) = is_queue(topic).then(|| queue.backend().successor()).flatten() else { break };
                queue = next;
                delivered = offer_to_queue(plane, batch, burst, index, &queue, how());
            }
            if let Err(why) = &delivered {
                plane.drops.add(reason_of(*why), 1);
            }
            accepted += u64::from(delivered.is_ok());
            answer(index, delivered.unwrap_or_else(|why| DeliveryResult::Queued(Err(why))));
        }
        if let DeliveryResult::Elsewhere(copied) = await_copies(batch, burst.first().qos, &queue, accepted) {
            (0..burst.len()).for_each(|index| answer(index, DeliveryResult::Elsewhere(copied)));
        }
        if !queue.exists() {
            queue.forget_if_unused(); // the queue has accepted nothing
        }
    }
}

/// Enqueues a burst in a bridge's outbox.
pub(crate) fn enqueue_in_transit(
    plane: &Plane,
    batch: &mut PublishBatch<'_>,
    burst: Burst<'_, '_>,
    queue: &Queue,
    terms: TransitOptions,
    mut answer: impl FnMut(usize, DeliveryResult),
) {
    let is_written = plane.storage().is_some() && terms.deferral.is_none();
    let tickets: Vec<_> = (0..burst.len()).filter(|_| is_written).map(|index| batch.ticket(index)).collect();
    let offer = |index| {
        let how = OfferOptions { in_transit: Some(terms), ticket: tickets.get(index), ..OfferOptions::default() };
        (batch.own_message(burst, index), with_sender(batch, burst.get(index), how))
    };
    let offers: Vec<_> = (0..burst.len()).map(offer).collect();
    let mut accepted = 0;
    for (index, offered) in queue.backend().offer_all(offers.into_iter()).into_iter().enumerate() {
        let given = offered.map(|offered| take(batch, index, offered));
        accepted += u64::from(given.is_ok());
        // The bridge recreates a deleted outbox within a second, so tell the publisher to retry.
        let given = given.map_err(|why| if why == Refused::Deleted { Refused::QueueFull } else { why });
        answer(index, given.unwrap_or_else(|why| refused(plane, why)));
    }
    if let DeliveryResult::Elsewhere(copied) = await_copies(batch, burst.first().qos, queue, accepted) {
        (0..burst.len()).for_each(|index| answer(index, DeliveryResult::Elsewhere(copied)));
    }
}

/// Returns a result that holds the acknowledgement until the queue's latest messages are replicated.
fn await_copies(batch: &mut PublishBatch<'_>, qos: QoS, queue: &Queue, messages: u64) -> DeliveryResult {
    let copied = (qos != QoS::AtMostOnce && messages > 0)
        .then(|| {
            if batch.has_publisher() {
                queue.backend().await_copies(messages)
            } else {
                queue.backend().known_everywhere()
            }
        })
        .flatten();
    batch.elsewhere(copied.map_or(Receivers::None, Receivers::Awaited))
}

/// The results for one message, from its queue and from the other nodes.
pub(crate) type DeliveryResults = [DeliveryResult; 2];

/// Counts a rejection and converts it into results.
pub(crate) fn refusal(plane: &Plane, why: Refused) -> DeliveryResults {
    [refused(plane, why), DeliveryResult::Gone]
}

fn refused(plane: &Plane, why: Refused) -> DeliveryResult {
    plane.drops.add(reason_of(why), 1);
    DeliveryResult::Queued(Err(why))
}

/// Enqueues a delayed publish in `$delayed`. `how` carries the delay and a note with the publish options.
pub(crate) fn enqueue_delayed(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    publication: &Publication<'_>,
    how: OfferOptions<'_>,
) -> Result<DeliveryResults, Refused> {
    batch.next_burst();
    let queue = hub
        .plane
        .node
        .backend()
        .delayed_queue()
        .ok()
        .filter(|_| hub.delayed() < hub.settings.options().node.delayed_max)
        .ok_or(Refused::StoreFull)?;
    let burst = Burst::one(publication);
    let given = offer_to_queue(&hub.plane, batch, burst, 0, &queue, how);
    batch.store(&hub.plane, burst);
    Ok([given?, await_copies(batch, publication.qos, &queue, 1)])
}

/// Returns true if a publish may go to this queue. A queue that the publish creates is charged to the publisher.
fn may_create_queue(plane: &Plane, registry: &SessionRegistry, publication: &Publication<'_>, queue: &Queue) -> bool {
    if !queue.backend().take_implicitly_created() {
        return true;
    }
    let publisher = publication.publisher.and_then(|client_id| registry.get(client_id));
    publisher.is_none_or(|session| session.lock().memory.account().begins(&plane.node, &plane.budget, queue))
}

/// Returns the topic that consumers should see for a message, if the publisher set a valid one.
pub(crate) fn shown_topic<'a>(publication: &Publication<'a>) -> Option<&'a str> {
    let topic = PropertyIter::of(publication.forward).user(TOPIC)?;
    (topic::check_topic(topic).is_ok() && !topic.starts_with('$')).then_some(topic)
}

/// Enqueues one message in the queue named by `address`. Consumers see the publication's topic.
pub(crate) fn enqueue_shown(
    plane: &Plane,
    registry: &SessionRegistry,
    batch: &mut PublishBatch<'_>,
    address: &str,
    publication: &Publication<'_>,
) -> DeliveryResults {
    batch.next_burst();
    let burst = Burst::one(publication);
    let queue = plane.node.backend().queues_of(address).ok().and_then(|mut queues| queues.pop());
    let offered = queue.ok_or(Refused::InvalidTopic).and_then(|queue| {
        let may = may_create_queue(plane, registry, publication, &queue);
        let offered = if may {
            offer_to_queue(plane, batch, burst, 0, &queue, OfferOptions::default())
        } else {
            Err(Refused::QueueFull)
        };
        let offered = offered.map(|here| [here, await_copies(batch, publication.qos, &queue, 1)]);
        if offered.is_err() {
            queue.forget_if_unused();
        }
        offered
    });
    batch.store(plane, burst);
    offered.unwrap_or_else(|why| refusal(plane, why))
}

/// Enqueues a message created by a rule in the named queue, or appends it to `$log/NAME`. `qos` is the QoS of the
/// original publish.
pub(crate) fn enqueue_product(
    plane: &Plane,
    batch: &mut PublishBatch<'_>,
    queue: &str,
    message: &Message,
    qos: QoS,
) -> DeliveryResults {
    let offered = if queue.starts_with(LOG) {
        to_log::append_product(plane, batch, queue, message, qos).map(|answer| [answer, DeliveryResult::Gone])
    } else {
        offer_product(plane, batch, queue, message, qos)
    };
    offered.unwrap_or_else(|why| refusal(plane, why))
}

fn offer_product(
    plane: &Plane,
    batch: &mut PublishBatch<'_>,
    queue: &str,
    message: &Message,
    qos: QoS,
) -> Result<DeliveryResults, Refused> {
    batch.next_burst();
    let queue = plane.node.queue(queue).map_err(|_| Refused::InvalidTopic)?;
    let default_topic = queue_topic(queue.name());
    let built = message.stored(batch.now_ms, &default_topic).map_err(|_| Refused::InvalidTopic)?;
    let publication = from_app_message(&built, message, batch.now_ms);
    let ticket = plane.storage().map(|_| batch.ticket(0));
    let offered = queue.backend().offer_message(message, &built, ticket.as_ref(), qos == QoS::AtMostOnce);
    let delivered = offered.map(|offered| [take(batch, 0, offered), await_copies(batch, qos, &queue, 1)]);
    batch.store(plane, Burst::one(&publication));
    delivered
}

/// Converts a queue's response, and adds the queue to the stored destinations if the message needs writing.
fn take(batch: &mut PublishBatch<'_>, index: usize, offered: OfferOutcome) -> DeliveryResult {
    match offered {
        OfferOutcome::Accepted(accepted) => DeliveryResult::Queued(Ok(accepted)),
        // If the publisher needs the original to be durable, it has been written, and the batch's commit syncs it.
        OfferOutcome::Duplicate { at_once } => DeliveryResult::Duplicate(at_once),
        OfferOutcome::Deferred(confirmation) => batch.elsewhere(Receivers::Awaited(confirmation)),
        OfferOutcome::ToStore { queue, position, note, at_once } => {
            batch.add_destination(index, queue, position, &note);
            at_once.map_or(DeliveryResult::Stored, |accepted| DeliveryResult::Queued(Ok(accepted)))
        }
    }
}

/// Moves a message that doesn't fit in a session to the sessions' dead letter queue. The dead letter's group is the
/// client ID.
pub(crate) fn dead_letter(
    plane: &Plane,
    batch: &mut PublishBatch<'_>,
    burst: Burst<'_, '_>,
    index: usize,
    client_id: &Arc<str>,
) -> Result<DeliveryResult, Refused> {
    let letter = DeadLetter {
        queue: SESSIONS.into(),
        group: Arc::clone(client_id),
        reason: "overflow",
        deliveries: 0,
        died_unix_ms: plane.clock.unix_ms(),
    };
    let dead = plane.node.dead_letters(SESSIONS).map_err(|_| Refused::QueueFull)?;
    offer_to_queue(plane, batch, burst, index, &dead, OfferOptions { letter: Some(letter), ..OfferOptions::default() })
}

fn offer_to_queue(
    plane: &Plane,
    batch: &mut PublishBatch<'_>,
    burst: Burst<'_, '_>,
    index: usize,
    queue: &Queue,
    how: OfferOptions<'_>,
) -> Result<DeliveryResult, Refused> {
    let message = batch.own_message(burst, index);
    let ticket = plane.storage().map(|_| batch.ticket(index));
    let how = with_sender(batch, burst.get(index), OfferOptions { ticket: ticket.as_ref(), ..how });
    Ok(take(batch, index, queue.backend().offer(&message, how)?))
}

/// Adds a publication's sender and publish options to an offer.
fn with_sender<'a>(batch: &PublishBatch<'_>, publication: &Publication<'a>, how: OfferOptions<'a>) -> OfferOptions<'a> {
    let Publication { publisher, user, qos, retain, provenance, .. } = *publication;
    let sent = Sent { qos: qos as u8, retain, hops: provenance.hops };
    OfferOptions { publisher, user, sent, accepts_under_replication: !batch.has_publisher(), ..how }
}

/// Enqueues publications for delayed delivery.
pub(crate) fn push_delayed(
    plane: &Plane,
    registry: &SessionRegistry,
    batch: &mut PublishBatch<'_>,
    publications: &[Publication<'_>],
    seconds: u32,
    collector: &mut AckCollector<'_>,
) {
    let Some(burst) = Burst::new(publications) else { return };
    batch.next_burst();
    let delay_ms = Some(u64::from(seconds) * 1000);
    enqueue(plane, registry, batch, burst, delay_ms, collector);
    batch.store(plane, burst);
}
