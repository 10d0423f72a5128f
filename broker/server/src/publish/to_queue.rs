//! Publishing into queues: `$queue/NAME`, and queues that are bound to the topic. A queue is a destination like a
//! session: the publish is acknowledged once the queue has accepted the message, and with a store, once the message is
//! durable.

use std::sync::Arc;

use primer::{
    DeadLetter, Message, Queue,
    drops::reason_of,
    internal::{
        cluster::Receivers,
        frontend::{InTransit, OfferOptions, Offered, Sent},
    },
};
use primer_core::{
    address::{Address, LOG, queue_topic},
    commit::Refused,
    properties::Properties,
    topic,
};
use primer_mqtt::codec::packet::QoS;

use super::{ack_collector::AckCollector, batch::Batch, to_log};
use crate::{
    publication::{Burst, Publication, of_program},
    session::{
        delivery::Delivered,
        hub::{Hub, Plane},
        registry::Registry,
    },
};

/// User property with the topic that consumers see for a message published to `$queue/NAME`.
const TOPIC: &str = "primer-topic";

/// Name of the queue to which the dead letters of all sessions are assigned.
const SESSIONS: &str = "sessions";

/// Returns true if a topic names a queue. The publish then goes to that queue only.
pub(crate) fn is_queue(topic: &str) -> bool {
    matches!(Address::of(topic), Address::Queue(_))
}

/// Gives a burst to the queues of its topic, for delivery after `delay_ms` if set. The collector gets the result of
/// each publication at each queue.
pub(crate) fn enqueue(
    plane: &Plane,
    registry: &Registry,
    batch: &mut Batch<'_>,
    burst: Burst<'_, '_>,
    delay_ms: Option<u64>,
    collector: &mut AckCollector<'_>,
) {
    let is_unpromised = collector.is_unpromised(burst);
    let mut answer = |index, delivered| collector.count_queue(index, delivered);
    let topic = burst.first().topic;
    let queues = match plane.node.backend().queues_of(topic) {
        Ok(queues) => queues,
        Err(error) => {
            tracing::debug!(topic, %error, "publish rejected: invalid queue name");
            let why = Refused::InvalidTopic;
            plane.drops.add(reason_of(why), burst.len() as u64);
            (0..burst.len()).for_each(|index| answer(index, Delivered::Queued(Err(why))));
            return;
        }
    };
    let is_tapped = !is_queue(topic);
    let how = || OfferOptions { delay_ms, is_tapped, is_unpromised, ..OfferOptions::default() };
    for mut queue in queues {
        if !may_begin(plane, registry, burst.first(), &queue) {
            plane.drops.add(reason_of(Refused::QueueFull), burst.len() as u64);
            (0..burst.len()).for_each(|index| answer(index, Delivered::Queued(Err(Refused::QueueFull))));
            queue.forget_unless_used();
            continue;
        }
        let mut accepted = 0;
        for index in 0..burst.len() {
            let mut delivered = give(plane, batch, burst, index, &queue, how());
            if let Err(Refused::Deleted) = delivered {
                // Deleted after the look-up: a bound queue is no destination any more, a queue that the topic names is
                // created again.
                let Some(next) = is_queue(topic).then(|| queue.backend().successor()).flatten() else { break };
                queue = next;
                delivered = give(plane, batch, burst, index, &queue, how());
            }
            if let Err(why) = &delivered {
                plane.drops.add(reason_of(*why), 1);
            }
            accepted += u64::from(delivered.is_ok());
            answer(index, delivered.unwrap_or_else(|why| Delivered::Queued(Err(why))));
        }
        if let Delivered::Elsewhere(copied) = await_copies(batch, burst.first().qos, &queue, accepted) {
            (0..burst.len()).for_each(|index| answer(index, Delivered::Elsewhere(copied)));
        }
        if !queue.exists() {
            queue.forget_unless_used(); // the queue has accepted nothing
        }
    }
}

/// Gives a burst to the outbox of a bridge.
pub(crate) fn enqueue_in_transit(
    plane: &Plane,
    batch: &mut Batch<'_>,
    burst: Burst<'_, '_>,
    queue: &Queue,
    terms: InTransit,
    mut answer: impl FnMut(usize, Delivered),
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
        // The bridge creates a deleted outbox again within a second, so the publisher is told to try again.
        let given = given.map_err(|why| if why == Refused::Deleted { Refused::QueueFull } else { why });
        answer(index, given.unwrap_or_else(|why| refused(plane, why)));
    }
    if let Delivered::Elsewhere(copied) = await_copies(batch, burst.first().qos, queue, accepted) {
        (0..burst.len()).for_each(|index| answer(index, Delivered::Elsewhere(copied)));
    }
}

/// Returns the answer that makes an acknowledgement wait until the last messages of a queue have their copies.
fn await_copies(batch: &mut Batch<'_>, qos: QoS, queue: &Queue, messages: u64) -> Delivered {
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

/// Answers for one message: that of its queue, and that of the other nodes.
pub(crate) type Answers = [Delivered; 2];

/// Counts a refusal, and returns it as the answers.
pub(crate) fn refusal(plane: &Plane, why: Refused) -> Answers {
    [refused(plane, why), Delivered::Gone]
}

fn refused(plane: &Plane, why: Refused) -> Delivered {
    plane.drops.add(reason_of(why), 1);
    Delivered::Queued(Err(why))
}

/// Gives a delayed publish to the queue `$delayed`. `how` has the delay, and the note with the options of the publish.
pub(crate) fn enqueue_delayed(
    hub: &Hub,
    batch: &mut Batch<'_>,
    publication: &Publication<'_>,
    how: OfferOptions<'_>,
) -> Result<Answers, Refused> {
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
    let given = give(&hub.plane, batch, burst, 0, &queue, how);
    batch.store(&hub.plane, burst);
    Ok([given?, await_copies(batch, publication.qos, &queue, 1)])
}

/// Returns true if a publish may go to this queue. A queue that the publish creates is charged to the publisher.
fn may_begin(plane: &Plane, registry: &Registry, publication: &Publication<'_>, queue: &Queue) -> bool {
    if !queue.backend().takes_begun() {
        return true;
    }
    let publisher = publication.publisher.and_then(|client_id| registry.get(client_id));
    publisher.is_none_or(|session| session.lock().memory.account().begins(&plane.node, &plane.budget, queue))
}

/// Returns the topic that consumers are to see for a message, if the publisher has set a valid topic.
pub(crate) fn shown_topic<'a>(publication: &Publication<'a>) -> Option<&'a str> {
    let topic = Properties::of(publication.forward).user(TOPIC)?;
    (topic::check_topic(topic).is_ok() && !topic.starts_with('$')).then_some(topic)
}

/// Gives one message to the queue of `address`. Consumers see the topic of the publication.
pub(crate) fn enqueue_shown(
    plane: &Plane,
    registry: &Registry,
    batch: &mut Batch<'_>,
    address: &str,
    publication: &Publication<'_>,
) -> Answers {
    batch.next_burst();
    let burst = Burst::one(publication);
    let queue = plane.node.backend().queues_of(address).ok().and_then(|mut queues| queues.pop());
    let offered = queue.ok_or(Refused::InvalidTopic).and_then(|queue| {
        let may = may_begin(plane, registry, publication, &queue);
        let offered =
            if may { give(plane, batch, burst, 0, &queue, OfferOptions::default()) } else { Err(Refused::QueueFull) };
        let offered = offered.map(|here| [here, await_copies(batch, publication.qos, &queue, 1)]);
        if offered.is_err() {
            queue.forget_unless_used();
        }
        offered
    });
    batch.store(plane, burst);
    offered.unwrap_or_else(|why| refusal(plane, why))
}

/// Gives a message that a rule has created to the queue with this name, or to `$log/NAME`. `qos` is that of the
/// original publish.
pub(crate) fn enqueue_product(
    plane: &Plane,
    batch: &mut Batch<'_>,
    queue: &str,
    message: &Message,
    qos: QoS,
) -> Answers {
    let offered = if queue.starts_with(LOG) {
        to_log::append_product(plane, batch, queue, message, qos).map(|answer| [answer, Delivered::Gone])
    } else {
        offer_product(plane, batch, queue, message, qos)
    };
    offered.unwrap_or_else(|why| refusal(plane, why))
}

fn offer_product(
    plane: &Plane,
    batch: &mut Batch<'_>,
    queue: &str,
    message: &Message,
    qos: QoS,
) -> Result<Answers, Refused> {
    batch.next_burst();
    let queue = plane.node.queue(queue).map_err(|_| Refused::InvalidTopic)?;
    let default_topic = queue_topic(queue.name());
    let built = message.stored(batch.now_ms, &default_topic).map_err(|_| Refused::InvalidTopic)?;
    let publication = of_program(&built, message, batch.now_ms);
    let ticket = plane.storage().map(|_| batch.ticket(0));
    let offered = queue.backend().offer_message(message, &built, ticket.as_ref());
    let delivered = offered.map(|offered| [take(batch, 0, offered), await_copies(batch, qos, &queue, 1)]);
    batch.store(plane, Burst::one(&publication));
    delivered
}

/// Converts the answer of a queue, and adds the queue to the destinations in the store if the message is to be written.
fn take(batch: &mut Batch<'_>, index: usize, offered: Offered) -> Delivered {
    match offered {
        Offered::Accepted(accepted) => Delivered::Queued(Ok(accepted)),
        // The original message was submitted earlier or belongs to this batch, so the batch's commit covers it.
        Offered::Duplicate { at_once } => Delivered::Duplicate(at_once),
        Offered::Deferred(confirmation) => batch.elsewhere(Receivers::Awaited(confirmation)),
        Offered::ToStore { queue, position, note, at_once } => {
            batch.add_destination(index, queue, position, &note);
            at_once.map_or(Delivered::Stored, |accepted| Delivered::Queued(Ok(accepted)))
        }
    }
}

/// Moves a message for which a session has no room to the dead letters of the sessions. The group of the dead letter is
/// the client identifier.
pub(crate) fn dead_letter(
    plane: &Plane,
    batch: &mut Batch<'_>,
    burst: Burst<'_, '_>,
    index: usize,
    client_id: &Arc<str>,
) -> Result<Delivered, Refused> {
    let letter = DeadLetter {
        queue: SESSIONS.into(),
        group: Arc::clone(client_id),
        reason: "overflow",
        deliveries: 0,
        died_unix_ms: plane.clock.unix_ms(),
    };
    let dead = plane.node.dead_letters(SESSIONS).map_err(|_| Refused::QueueFull)?;
    give(plane, batch, burst, index, &dead, OfferOptions { letter: Some(letter), ..OfferOptions::default() })
}

fn give(
    plane: &Plane,
    batch: &mut Batch<'_>,
    burst: Burst<'_, '_>,
    index: usize,
    queue: &Queue,
    how: OfferOptions<'_>,
) -> Result<Delivered, Refused> {
    let message = batch.own_message(burst, index);
    let ticket = plane.storage().map(|_| batch.ticket(index));
    let how = with_sender(batch, burst.get(index), OfferOptions { ticket: ticket.as_ref(), ..how });
    Ok(take(batch, index, queue.backend().offer(&message, how)?))
}

/// Adds the sender and the publish options of a publication to an offering.
fn with_sender<'a>(batch: &Batch<'_>, publication: &Publication<'a>, how: OfferOptions<'a>) -> OfferOptions<'a> {
    let Publication { publisher, user, qos, retain, provenance, .. } = *publication;
    let sent = Sent { qos: qos as u8, retain, hops: provenance.hops };
    OfferOptions { publisher, user, sent, accepts_under_replication: !batch.has_publisher(), ..how }
}

/// Pushes publications into a queue, with a delay of the delivery.
pub(crate) fn push_delayed(
    plane: &Plane,
    registry: &Registry,
    batch: &mut Batch<'_>,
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
