//! Admits a client's burst: opens its acknowledgements, checks the client's permissions, and picks a handler by the
//! topic's address. Ordinary topics continue in [`ingress`].

use std::borrow::Cow;

use primer::{
    drops::reason_of,
    frontend::storage::{QueueId, StoreChange},
};
use primer_core::{
    address::{Address, TopicTarget},
    commit::Refused,
};
use primer_mqtt::codec::packet::QoS;

use super::{
    ack_collector::{AckCollector, Acks},
    arrival::{ClientPublish, PublishingClient, forwarded},
    batch::PublishBatch,
    delay_intake::PublishDelay,
    destinations, ingress,
    refusal::{log_rejected_publish, note_refusal},
    requests::{handle_control_requests, is_v5, take_answers},
    to_queue,
};
use crate::{
    access::Identity,
    access_control::AccessControl,
    inbound_order::{INLET, without_stamps},
    publication::{
        Burst, Provenance, Publication, expires_at_ms,
        targets::{strip_delay_prefix, target},
    },
    schema,
    session::{delivery::DeliveryResult, hub::Hub},
    settings::BrokerSettings,
};

/// Routes a burst to its destinations. Returns true if a destination rejected a message immediately.
pub(super) fn route(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    acks: &mut Acks,
    from: &PublishingClient<'_>,
    provenance: &Provenance,
    arrivals: &[ClientPublish<'_, '_>],
) -> bool {
    let PublishingClient { session, identity, queue, is_late, .. } = *from;
    let mut ack = None;
    for token in arrivals.iter().filter_map(|arrival| arrival.token) {
        let opened = acks.open(token);
        ack.get_or_insert(opened);
    }
    let mut forwards: Vec<Cow<'_, [u8]>> = arrivals.iter().map(|arrival| forwarded(arrival.incoming)).collect();
    if hub.replication.is_on() && session.key != INLET {
        forwards.iter_mut().for_each(strip_stamps);
    }
    let both = arrivals.iter().zip(&forwards);
    let publications: Vec<Publication<'_>> =
        both.map(|(arrival, forward)| publication(batch.now_ms, from, provenance, arrival, forward)).collect();
    let Some(burst) = Burst::new(&publications) else { return false };
    let mut collector = AckCollector::of(acks, ack);
    if let Some(queue) = queue
        && burst.first().qos == QoS::ExactlyOnce
    {
        record_qos2_packet_ids(batch, queue, arrivals, &mut collector);
    }
    match admit(&hub.settings, &hub.access, identity, burst.first(), is_late) {
        Err(why) => {
            hub.plane.drops.add(reason_of(why), burst.len() as u64);
            if why == Refused::NotAuthorized {
                log_rejected_publish(&hub.stats, batch.now_ms, identity, burst.first(), Refused::NotAuthorized);
            }
            if why == Refused::NotAuthorized && hub.settings.drops_denied(burst.first().topic) && !is_v5(session) {
                note_refusal(&hub.diagnostics, identity, burst, why, burst.len());
                collector.close(&hub.settings, &hub.plane, batch, burst);
                return false; // the message is dropped
            }
            (0..burst.len()).for_each(|index| collector.count(index, DeliveryResult::Queued(Err(why))));
        }
        Ok(TopicTarget { address: Address::Control, .. }) => {
            handle_control_requests(hub, from, &publications, &mut collector);
        }
        Ok(TopicTarget { address: Address::Lease(token), .. }) => take_answers(hub, from, token, burst, &mut collector),
        Ok(TopicTarget { address: Address::Queue(_), delay_s: None, .. })
            if publications.iter().any(|publication| to_queue::shown_topic(publication).is_some()) =>
        {
            enqueue_with_shown_topic(hub, batch, from, &publications, &mut collector);
        }
        // An unauthenticated client must not reach the rules or the delayed message queue.
        Ok(_) if identity.is_provisioning() => {
            destinations::deliver_via_device_service(hub, batch, burst, &mut collector);
        }
        Ok(TopicTarget { delay_s: None, .. }) => ingress::route(hub, batch, &publications, &mut collector, None),
        Ok(TopicTarget { address: Address::Queue(_), delay_s: Some(seconds), .. }) => {
            to_queue::push_delayed(
                &hub.plane,
                &hub.registry,
                batch,
                &without_delay(&publications),
                seconds,
                &mut collector,
            );
        }
        Ok(TopicTarget { delay_s: Some(seconds), .. }) => {
            let delay = PublishDelay { seconds, by: Some(identity) };
            ingress::route(hub, batch, &without_delay(&publications), &mut collector, Some(delay));
        }
    }
    collector.close(&hub.settings, &hub.plane, batch, burst);
    if let Some(why) = collector.why {
        note_refusal(&hub.diagnostics, identity, burst, why, collector.refused);
        // Before MQTT 5.0 the client gets no reason code. Denials have already been logged.
        if why != Refused::NotAuthorized && !is_v5(session) {
            log_rejected_publish(&hub.stats, batch.now_ms, identity, burst.first(), why);
        }
    }
    collector.why.is_some()
}

fn publication<'p>(
    now_ms: u64,
    from: &PublishingClient<'p>,
    provenance: &'p Provenance,
    arrival: &ClientPublish<'p, '_>,
    forward: &'p [u8],
) -> Publication<'p> {
    let session = from.session;
    let incoming = arrival.incoming;
    Publication {
        topic: &incoming.topic,
        forward,
        payload: incoming.payload,
        qos: incoming.qos,
        retain: incoming.retain,
        expires_at_ms: expires_at_ms(now_ms, incoming.expiry_s),
        expiry_s: incoming.expiry_s,
        from: Some(session.key),
        publisher: Some(&session.client_id),
        user: from.identity.username.as_ref(),
        shared_retain: false,
        provenance,
    }
}

fn strip_stamps(properties: &mut Cow<'_, [u8]>) {
    if let Some(stripped) = without_stamps(properties) {
        *properties = Cow::Owned(stripped);
    }
}

/// Stores the packet identifiers of QoS 2 publishes, so a retransmission before the PUBREL is recognized even after a
/// restart.
fn record_qos2_packet_ids(
    batch: &mut PublishBatch<'_>,
    queue: QueueId,
    arrivals: &[ClientPublish<'_, '_>],
    collector: &mut AckCollector<'_>,
) {
    for (index, token) in arrivals.iter().map(|arrival| arrival.token).enumerate() {
        if let Some(token) = token
            && let Some(packet_id) = token.exactly_once()
        {
            let key = schema::by_packet_id(schema::INBOUND, packet_id);
            let value = token.fingerprint().to_le_bytes().into();
            batch.draft.change(StoreChange::Put { queue, key, value });
            collector.await_store(index);
        }
    }
}

/// Checks permission to publish to a topic, and returns the destination.
fn admit<'a>(
    settings: &BrokerSettings,
    access: &AccessControl,
    identity: &Identity,
    publication: &Publication<'a>,
    is_late: bool,
) -> Result<TopicTarget<'a>, Refused> {
    let Publication { topic, qos, retain, .. } = *publication;
    let target = target(topic)?;
    // A worker can only respond to its own deliveries, and a stopping broker waits for those responses.
    if matches!(target.address, Address::Lease(_)) {
        return Ok(target);
    }
    if is_late {
        return Err(Refused::Stopping);
    }
    if settings.is_witness && target.address != Address::Control {
        return Err(Refused::Witness);
    }
    if target.address.is_for_operators() || !access.decider.may_publish(identity, target.topic, qos, retain) {
        return Err(Refused::NotAuthorized);
    }
    Ok(target)
}

/// Enqueues publications that override the topic shown to consumers. The publisher also needs permission to publish to
/// that topic.
fn enqueue_with_shown_topic(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    &PublishingClient { identity, session, .. }: &PublishingClient<'_>,
    publications: &[Publication<'_>],
    collector: &mut AckCollector<'_>,
) {
    for (index, publication) in publications.iter().enumerate() {
        let shown =
            Publication { topic: to_queue::shown_topic(publication).unwrap_or(publication.topic), ..*publication };
        let answers = if hub.access.decider.may_publish(identity, shown.topic, shown.qos, shown.retain) {
            to_queue::enqueue_shown(&hub.plane, &hub.registry, batch, publication.topic, &shown)
        } else if session.lock().consuming.is_some() {
            // Node-RED forwards the properties of a job it received, and has already acknowledged that job.
            to_queue::enqueue_shown(&hub.plane, &hub.registry, batch, publication.topic, publication)
        } else {
            log_rejected_publish(&hub.stats, batch.now_ms, identity, &shown, Refused::NotAuthorized);
            to_queue::refusal(&hub.plane, Refused::NotAuthorized)
        };
        answers.into_iter().for_each(|answer| collector.record_queue_result(index, answer));
    }
}

/// Returns the publications with the delay prefix stripped from their topics.
fn without_delay<'a>(publications: &[Publication<'a>]) -> Vec<Publication<'a>> {
    publications
        .iter()
        .map(|publication| Publication { topic: strip_delay_prefix(publication.topic), ..*publication })
        .collect()
}
