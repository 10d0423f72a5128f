//! Applies mapping rules (the node's ingress) to a publish. A rule can pass it through, change it, add messages, or
//! drop it. Every result counts as a destination of the publish, and the acknowledgement waits for all of them.

use std::sync::Arc;

use primer::{
    Message,
    drops::Reason,
    frontend::publish::{Ingress, IngressDecision, IngressMessage, IngressOutput},
};
use primer_core::{address::TopicTarget, commit::Refused};

use super::{ack_collector::AckCollector, batch::PublishBatch, delay_intake::PublishDelay, destinations, to_queue};
use crate::{
    blocking,
    diagnostics::{incidents::IncidentEvent, model::Kind},
    publication::{Provenance, Publication, from_app_message, targets::target},
    session::{
        delivery::DeliveryResult,
        hub::{Hub, Plane},
        uncommitted::PendingSessionMove,
    },
};

/// Passes publications with one topic and QoS through the ingress, if it applies to the topic, and on to their
/// destinations.
pub(super) fn route(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    publications: &[Publication<'_>],
    collector: &mut AckCollector<'_>,
    delay: Option<PublishDelay<'_>>,
) {
    let ingress = publications.first().and_then(|first| hub.plane.node.backend().ingress_for_topic(first.topic));
    match ingress {
        Some(ingress) => apply_rules(hub, batch, ingress, publications, collector, delay),
        None => destinations::commit_now_or_later(hub, batch, publications, collector, delay),
    }
}

/// Passes publications on one topic through the ingress and on to their destinations, after any delay.
fn apply_rules(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    ingress: &Arc<dyn Ingress>,
    publications: &[Publication<'_>],
    collector: &mut AckCollector<'_>,
    delay: Option<PublishDelay<'_>>,
) {
    // Consecutive unchanged publications are routed together.
    let mut passed = 0;
    for (index, publication) in publications.iter().enumerate() {
        let admission = blocking::run(batch.is_overdue(&hub.plane), || ingress.admit(&arriving(publication)));
        if matches!(admission, IngressDecision::Pass) {
            continue;
        }
        route_unchanged(hub, batch, publications, passed..index, collector, delay);
        passed = index + 1;
        collector.base = index;
        match admission {
            IngressDecision::Pass => {}
            IngressDecision::Refused(why) => refuse(&hub.plane, collector, why),
            IngressDecision::Changed { message, products, draft, undo } => {
                let refused = collector.refused;
                if let Err(why) = check_capacity(&hub.plane, message.as_ref(), &products) {
                    refuse(&hub.plane, collector, why); // no destination has a message yet
                } else {
                    if message.is_none() {
                        let reason = Reason::DroppedByRule;
                        hub.plane.drops.add(reason, 1);
                        if let Some(by) = batch.client() {
                            hub.diagnostics.note(&IncidentEvent {
                                topic: publication.topic,
                                ..IncidentEvent::of(Kind::Drop, by, reason.name(), &reason.text())
                            });
                        }
                        collector.count(0, DeliveryResult::Live); // the rule has handled the message
                    }
                    let passed_through = message.map(|message| (IngressOutput { queue: None, message }, delay, false));
                    // Queues go first, because a queue may still reject its message, and the publisher would then
                    // resend the whole publish.
                    let (queued, shown): (Vec<IngressOutput>, Vec<IngressOutput>) =
                        products.into_iter().partition(|product| product.queue.is_some());
                    let as_new = |output| (output, None, true);
                    let all = queued.into_iter().map(as_new).chain(passed_through).chain(shown.into_iter().map(as_new));
                    for (product, delay, is_new_message) in all {
                        let mut provenance = *publication.provenance;
                        provenance.passage.is_new_message |= is_new_message;
                        provenance.hops = provenance.hops.saturating_add(product.message.sent().hops);
                        produce(hub, batch, publication, &provenance, &product, collector, delay);
                    }
                }
                if collector.refused > refused {
                    undo.run();
                } else {
                    batch.draft.append(draft);
                    if !undo.is_empty() && hub.plane.storage().is_some() {
                        batch.moves(&hub.uncommitted, PendingSessionMove::Remembered(undo));
                    }
                }
            }
        }
    }
    route_unchanged(hub, batch, publications, passed..publications.len(), collector, delay);
    collector.base = 0;
}

/// Checks that the destination queues, selected by name or topic, have space for the messages.
fn check_capacity(plane: &Plane, message: Option<&Message>, products: &[IngressOutput]) -> Result<(), Refused> {
    let node = &plane.node;
    let passed_through = message.map(|message| (&None, message));
    let all =
        passed_through.into_iter().chain(products.iter().map(|IngressOutput { queue, message }| (queue, message)));
    all.into_iter().try_for_each(|(queue, message)| {
        let queues = match queue {
            Some(name) => node.find_queue(name).into_iter().collect(),
            None => message.topic_name().and_then(|topic| node.backend().queues_of(topic).ok()).unwrap_or_default(),
        };
        queues
            .iter()
            .try_for_each(|queue| queue.backend().check_capacity(message.origin().user, std::iter::once(message.len())))
    })
}

fn route_unchanged(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    publications: &[Publication<'_>],
    range: std::ops::Range<usize>,
    collector: &mut AckCollector<'_>,
    delay: Option<PublishDelay<'_>>,
) {
    collector.base = range.start;
    destinations::commit_now_or_later(hub, batch, &publications[range], collector, delay);
}

fn arriving<'a>(publication: &Publication<'a>) -> IngressMessage<'a> {
    IngressMessage {
        topic: publication.topic,
        properties: publication.forward,
        payload: publication.payload,
        qos: publication.qos as u8,
        retain: publication.retain,
        expiry_s: publication.expiry_s,
        client: publication.publisher,
        user: publication.user,
    }
}

fn refuse(plane: &Plane, collector: &mut AckCollector<'_>, why: Refused) {
    plane.drops.add(primer::drops::reason_of(why), 1);
    collector.count(0, DeliveryResult::Queued(Err(why)));
}

/// Delivers a message created by a rule to its topic or queue.
fn produce(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    source: &Publication<'_>,
    provenance: &Provenance,
    product: &IngressOutput,
    collector: &mut AckCollector<'_>,
    delay: Option<PublishDelay<'_>>,
) {
    let IngressOutput { queue, message } = product;
    if let Some(queue) = queue {
        let answers = to_queue::enqueue_product(&hub.plane, batch, queue, message, source.qos);
        return answers.into_iter().for_each(|answer| collector.record_queue_result(0, answer));
    }
    let Ok(built) = message.stored(batch.now_ms, "") else {
        return refuse(&hub.plane, collector, Refused::InvalidTopic);
    };
    let before = delay.map(|delay| delay.seconds);
    let (topic, seconds) = match target(built.topic()) {
        Ok(TopicTarget { topic, delay_s: None, .. }) => (topic, before),
        Ok(TopicTarget { topic, delay_s: Some(more), .. }) => (topic, Some(before.unwrap_or(0).saturating_add(more))),
        Err(why) => return refuse(&hub.plane, collector, why),
    };
    // The client's permissions are checked only for the topic it published to. Other topics are chosen by the rule.
    let by = delay.and_then(|delay| delay.by).filter(|_| topic == source.topic);
    let delay = seconds.map(|seconds| PublishDelay { seconds, by });
    let publication = Publication {
        topic,
        from: source.from,
        publisher: source.publisher,
        user: source.user,
        provenance,
        ..from_app_message(&built, message, batch.now_ms)
    };
    // The output skips the rules, even if one matches its topic, so this never recurses.
    destinations::commit_now_or_later(hub, batch, &[publication], collector, delay);
}
