//! Mapping rules (the node's ingress) in the path of a publish: the publish continues unchanged or changed, with
//! additional messages, or ends. All results are destinations of the publish, and the acknowledgement waits for all of
//! them.

use std::sync::Arc;

use primer::{
    Message,
    drops::Reason,
    internal::frontend::{Admission, Arriving, Ingress, Product},
};
use primer_core::{address::Target, commit::Refused};

use super::{ack_collector::AckCollector, batch::Batch, delay_intake::Delay, pipeline, to_queue};
use crate::{
    blocking,
    diagnostics::{incidents::Event, model::Kind},
    publication::{Provenance, Publication, of_program, targets::target},
    session::{
        delivery::Delivered,
        hub::{Hub, Plane},
        uncommitted::Moved,
    },
};

/// Passes publications of one topic through the ingress, and then to their destinations, after a delay if there is one.
pub(crate) fn commit(
    hub: &Hub,
    batch: &mut Batch<'_>,
    ingress: &Arc<dyn Ingress>,
    publications: &[Publication<'_>],
    collector: &mut AckCollector<'_>,
    delay: Option<Delay<'_>>,
) {
    // Consecutive unchanged publications continue together.
    let mut passed = 0;
    for (index, one) in publications.iter().enumerate() {
        let admission = blocking::run(batch.is_overdue(&hub.plane), || ingress.admit(&arriving(one)));
        if matches!(admission, Admission::Pass) {
            continue;
        }
        go_on(hub, batch, publications, passed..index, collector, delay);
        passed = index + 1;
        collector.base = index;
        match admission {
            Admission::Pass => {}
            Admission::Refused(why) => refuse(&hub.plane, collector, why),
            Admission::Changed { message, products, draft, undo } => {
                let refused = collector.refused;
                if let Err(why) = check_room(&hub.plane, message.as_ref(), &products) {
                    refuse(&hub.plane, collector, why); // no destination has a message yet
                } else {
                    if message.is_none() {
                        let reason = Reason::DroppedByRule;
                        hub.plane.drops.add(reason, 1);
                        if let Some(by) = batch.client() {
                            hub.diagnostics.note(&Event {
                                topic: one.topic,
                                ..Event::of(Kind::Drop, by, reason.name(), &reason.text())
                            });
                        }
                        collector.count(0, Delivered::Live); // the rule has handled the message
                    }
                    let goes_on = message.map(|message| (Product { queue: None, message }, delay, false));
                    // Queues first: a queue may still refuse, and the publisher then sends the whole publish again.
                    let (queued, shown): (Vec<Product>, Vec<Product>) =
                        products.into_iter().partition(|product| product.queue.is_some());
                    let anew = |one| (one, None, true);
                    let all = queued.into_iter().map(anew).chain(goes_on).chain(shown.into_iter().map(anew));
                    for (product, delay, is_anew) in all {
                        let mut provenance = *one.provenance;
                        provenance.passage.is_anew |= is_anew;
                        provenance.hops = provenance.hops.saturating_add(product.message.sent().hops);
                        produce(hub, batch, one, &provenance, &product, collector, delay);
                    }
                }
                if collector.refused > refused {
                    undo.run();
                } else {
                    batch.draft.append(draft);
                    if !undo.is_nothing() && hub.plane.storage().is_some() {
                        batch.moves(&hub.uncommitted, Moved::Remembered(undo));
                    }
                }
            }
        }
    }
    go_on(hub, batch, publications, passed..publications.len(), collector, delay);
    collector.base = 0;
}

/// Checks that the destination queues, selected by name or by topic, have room for the messages.
fn check_room(plane: &Plane, message: Option<&Message>, products: &[Product]) -> Result<(), Refused> {
    let node = &plane.node;
    let goes_on = message.map(|message| (&None, message));
    let all = goes_on.into_iter().chain(products.iter().map(|Product { queue, message }| (queue, message)));
    all.into_iter().try_for_each(|(queue, message)| {
        let queues = match queue {
            Some(name) => node.find_queue(name).into_iter().collect(),
            None => message.topic_name().and_then(|topic| node.backend().queues_of(topic).ok()).unwrap_or_default(),
        };
        queues
            .iter()
            .try_for_each(|queue| queue.backend().check_room(message.origin().user, std::iter::once(message.len())))
    })
}

fn go_on(
    hub: &Hub,
    batch: &mut Batch<'_>,
    publications: &[Publication<'_>],
    range: std::ops::Range<usize>,
    collector: &mut AckCollector<'_>,
    delay: Option<Delay<'_>>,
) {
    collector.base = range.start;
    pipeline::commit_now_or_later(hub, batch, &publications[range], collector, delay);
}

fn arriving<'a>(publication: &Publication<'a>) -> Arriving<'a> {
    Arriving {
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
    collector.count(0, Delivered::Queued(Err(why)));
}

/// Gives a message that a rule has created to its topic or its queue.
fn produce(
    hub: &Hub,
    batch: &mut Batch<'_>,
    source: &Publication<'_>,
    provenance: &Provenance,
    product: &Product,
    collector: &mut AckCollector<'_>,
    delay: Option<Delay<'_>>,
) {
    let Product { queue, message } = product;
    if let Some(queue) = queue {
        let answers = to_queue::enqueue_product(&hub.plane, batch, queue, message, source.qos);
        return answers.into_iter().for_each(|answer| collector.count_queue(0, answer));
    }
    let Ok(built) = message.stored(batch.now_ms, "") else {
        return refuse(&hub.plane, collector, Refused::InvalidTopic);
    };
    let before = delay.map(|delay| delay.seconds);
    let (topic, seconds) = match target(built.topic()) {
        Ok(Target { topic, delay_s: None, .. }) => (topic, before),
        Ok(Target { topic, delay_s: Some(more), .. }) => (topic, Some(before.unwrap_or(0).saturating_add(more))),
        Err(why) => return refuse(&hub.plane, collector, why),
    };
    // The client's rights are checked for the topic to which the client has published. Other topics are the rule's
    // choice.
    let by = delay.and_then(|delay| delay.by).filter(|_| topic == source.topic);
    let delay = seconds.map(|seconds| Delay { seconds, by });
    let publication = Publication {
        topic,
        from: source.from,
        publisher: source.publisher,
        user: source.user,
        provenance,
        ..of_program(&built, message, batch.now_ms)
    };
    pipeline::commit_now_or_later(hub, batch, &[publication], collector, delay);
}
