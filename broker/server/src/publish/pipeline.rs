//! The publish pipeline: authorization, routing, commit, and finally the acknowledgement, which requires proof of the
//! commit.
//!
//! Only [`write_acks`] writes acknowledgements, and only for outcomes released by the notifier.

use std::{borrow::Cow, sync::Arc};

use primer::{
    drops::reason_of,
    internal::{
        cluster::{Cluster, DeliveryScope, last_values::Recipient},
        storage::{Change, QueueId},
    },
};
use primer_core::{
    address::{Address, Target},
    commit::{Outcome, Refused},
    message::NEVER_MS,
};
use primer_mqtt::{
    Violation,
    codec::packet::QoS,
    session::{Incoming, PublishToken},
};

use super::{
    ack_collector::{AckCollector, Acks},
    batch::Batch,
    bridged, capacity,
    delay_intake::{PublishDelay, hold},
    fanout::{self, FanOutResult},
    ingress,
    refusal::{code_of, log_rejected_publish, note_refusal},
    requests::{handle_control_requests, is_v5, take_answers},
    share_groups::ServedGroups,
    to_devices, to_log, to_queue,
    to_retained::{self, RetainedOutcome},
};
use crate::{
    access::{self, Identity},
    access_control::AccessControl,
    inbound_order::{INLET, without_stamps},
    loops::{BrokerName, is_marked},
    publication::{
        Burst, Provenance, Publication, expires_at_ms,
        targets::{strip_delay_prefix, target},
    },
    schema,
    session::{
        SessionState, SharedSession,
        delivery::DeliveryResult,
        hub::{Hub, Plane},
        registry::SessionRegistry,
        replication_state::Replication,
    },
    settings::Settings,
};

/// A client's publish, as returned by the session state machine.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Arrival<'s, 'a> {
    pub(crate) incoming: &'s Incoming<'a>,
    pub(crate) token: Option<PublishToken>,
}

/// The publishing client.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Publisher<'p> {
    pub(crate) session: &'p Arc<SharedSession>,
    pub(crate) identity: &'p Arc<Identity>,
    /// The session's queue in the store, if the session is stored.
    pub(crate) queue: Option<QueueId>,
    /// True if the client sent the publish after shutdown began. If accepted, it would be lost when the process exits.
    pub(crate) is_late: bool,
    /// Name of the remote broker, if the client is known to be a bridge.
    pub(crate) bridge: Option<BrokerName>,
}

/// Processes a burst of publishes from a client. Their outcomes are released through `acks`.
pub(crate) fn publish(
    hub: &Hub,
    batch: &mut Batch<'_>,
    acks: &mut Acks,
    from: &Publisher<'_>,
    arrivals: &[Arrival<'_, '_>],
) {
    if from.bridge.is_some() || arrivals.iter().any(|arrival| is_marked(arrival.incoming.properties)) {
        hub.loops.has_bridge_clients.store(true, std::sync::atomic::Ordering::Relaxed);
        bridged::publish(hub, batch, acks, from, bridged::trust(&hub.access, from.identity), arrivals);
    } else {
        route(hub, batch, acks, from, &Provenance::DIRECT, arrivals);
    }
}

/// Routes a burst to its destinations. Returns true if a destination rejected a message immediately.
pub(crate) fn route(
    hub: &Hub,
    batch: &mut Batch<'_>,
    acks: &mut Acks,
    from: &Publisher<'_>,
    provenance: &Provenance,
    arrivals: &[Arrival<'_, '_>],
) -> bool {
    let Publisher { session, identity, queue, is_late, .. } = *from;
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
        Ok(Target { address: Address::Control, .. }) => {
            handle_control_requests(hub, from, &publications, &mut collector);
        }
        Ok(Target { address: Address::Lease(token), .. }) => take_answers(hub, from, token, burst, &mut collector),
        Ok(Target { address: Address::Queue(_), delay_s: None, .. })
            if publications.iter().any(|publication| to_queue::shown_topic(publication).is_some()) =>
        {
            enqueue_with_shown_topic(hub, batch, from, &publications, &mut collector);
        }
        // An unauthenticated client must not reach the rules or the delayed message queue.
        Ok(_) if identity.is_provisioning() => to_devices::serve(hub, batch, burst, &mut collector, deliver_to_topic),
        Ok(Target { delay_s: None, .. }) => route_via_ingress(hub, batch, &publications, &mut collector, None),
        Ok(Target { address: Address::Queue(_), delay_s: Some(seconds), .. }) => {
            to_queue::push_delayed(
                &hub.plane,
                &hub.registry,
                batch,
                &without_delay(&publications),
                seconds,
                &mut collector,
            );
        }
        Ok(Target { delay_s: Some(seconds), .. }) => {
            let delay = PublishDelay { seconds, by: Some(identity) };
            route_via_ingress(hub, batch, &without_delay(&publications), &mut collector, Some(delay));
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

/// Passes publications with one topic and QoS through the ingress, if it applies to the topic, and on to their
/// destinations.
fn route_via_ingress(
    hub: &Hub,
    batch: &mut Batch<'_>,
    publications: &[Publication<'_>],
    collector: &mut AckCollector<'_>,
    delay: Option<PublishDelay<'_>>,
) {
    let ingress = publications.first().and_then(|first| hub.plane.node.backend().ingress_for_topic(first.topic));
    match ingress {
        Some(ingress) => ingress::commit(hub, batch, ingress, publications, collector, delay),
        None => commit_now_or_later(hub, batch, publications, collector, delay),
    }
}

/// Delivers publications with one topic and QoS to their destinations, or holds them until the delay has elapsed.
pub(crate) fn commit_now_or_later(
    hub: &Hub,
    batch: &mut Batch<'_>,
    publications: &[Publication<'_>],
    collector: &mut AckCollector<'_>,
    delay: Option<PublishDelay<'_>>,
) {
    let Some(delay) = delay else {
        if let Some(burst) = Burst::new(publications) {
            commit(hub, batch, burst, collector);
        }
        return;
    };
    for (index, publication) in publications.iter().enumerate() {
        hold(hub, batch, publication, delay).into_iter().for_each(|answer| collector.count(index, answer));
    }
}

/// Returns the publications with the delay prefix stripped from their topics.
fn without_delay<'a>(publications: &[Publication<'a>]) -> Vec<Publication<'a>> {
    publications
        .iter()
        .map(|publication| Publication { topic: strip_delay_prefix(publication.topic), ..*publication })
        .collect()
}

/// Enqueues publications that override the topic shown to consumers. The publisher also needs permission to publish to
/// that topic.
fn enqueue_with_shown_topic(
    hub: &Hub,
    batch: &mut Batch<'_>,
    &Publisher { identity, session, .. }: &Publisher<'_>,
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

/// Stores the packet identifiers of QoS 2 publishes, so a retransmission before the PUBREL is recognized even after a
/// restart.
fn record_qos2_packet_ids(
    batch: &mut Batch<'_>,
    queue: QueueId,
    arrivals: &[Arrival<'_, '_>],
    collector: &mut AckCollector<'_>,
) {
    for (index, token) in arrivals.iter().map(|arrival| arrival.token).enumerate() {
        if let Some(token) = token
            && let Some(packet_id) = token.exactly_once()
        {
            let key = schema::by_packet_id(schema::INBOUND, packet_id);
            let value = token.fingerprint().to_le_bytes().into();
            batch.draft.change(Change::Put { queue, key, value });
            collector.await_store(index);
        }
    }
}

fn strip_stamps(properties: &mut Cow<'_, [u8]>) {
    if let Some(stripped) = without_stamps(properties) {
        *properties = Cow::Owned(stripped);
    }
}

fn publication<'p>(
    now_ms: u64,
    from: &Publisher<'p>,
    provenance: &'p Provenance,
    arrival: &Arrival<'p, '_>,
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

/// How to route a publication that no connection is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PublishRoute {
    /// Through the mapping rules first, like a connected client's publishes. Used for wills.
    Ingress,
    /// Directly to the destinations. Used for events, `$SYS`, and delayed messages, which already passed through the
    /// rules on arrival.
    Destinations,
    /// Only to the destinations that the node doesn't handle itself. Used for messages that the host application
    /// publishes to the node.
    Program,
}

/// Publishes without an acknowledgement. Rejections are counted. Returns true if a local destination rejected the
/// message.
pub(crate) fn publish_unacknowledged(
    hub: &Hub,
    batch: &mut Batch<'_>,
    publication: &Publication<'_>,
    via: PublishRoute,
) -> bool {
    let mut nobody = Acks::default();
    let mut collector = AckCollector::without_acks(&mut nobody);
    match via {
        PublishRoute::Ingress => route_via_ingress(hub, batch, std::slice::from_ref(publication), &mut collector, None),
        PublishRoute::Destinations => commit(hub, batch, Burst::one(publication), &mut collector),
        PublishRoute::Program => {
            let Ok(Target { topic, address, delay_s }) = target(publication.topic) else { return false };
            if address.needs_connection() {
                return false; // the program calls the node directly
            }
            if let Some(seconds) = delay_s {
                let later = Publication { topic, ..*publication };
                let answers = hold(hub, batch, &later, PublishDelay { seconds, by: None });
                answers.into_iter().for_each(|answer| collector.count(0, answer));
            } else {
                batch.next_burst();
                deliver_to_destinations(
                    hub,
                    batch,
                    Burst::one(publication),
                    &mut collector,
                    DestinationScope::BeyondNode,
                );
            }
        }
    }
    collector.why.is_some()
}

/// Publishes a QoS 0 message as the broker itself.
pub(crate) fn publish_text(hub: &Hub, batch: &mut Batch, topic: &str, payload: &[u8], retain: bool) {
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

/// Which destinations a publish to a plain topic must reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DestinationScope {
    All,
    /// Everything except queues, logs and the host application. The node handles those itself when the application
    /// publishes.
    BeyondNode,
}

/// Delivers a burst to each of a plain topic's destinations in turn. Every result counts toward the acknowledgement.
fn deliver_to_destinations(
    hub: &Hub,
    batch: &mut Batch<'_>,
    burst: Burst<'_, '_>,
    collector: &mut AckCollector<'_>,
    wanted: DestinationScope,
) {
    let mut routed = burst;
    let unretained;
    if burst.first().retain {
        match to_retained::deliver_to_retained(hub, batch, burst, collector, burst.first().provenance.retained_change) {
            RetainedOutcome::Done => {}
            RetainedOutcome::NoRoom => return,
            RetainedOutcome::OlderStays => {
                // With the retain flag set, the message would look like the loser of a merge, and the older value would
                // be sent after it.
                unretained = Publication { retain: false, ..*burst.first() };
                routed = Burst::one(&unretained);
            }
        }
    }
    if burst.first().from == Some(INLET) {
        bridged::record_order(hub, burst);
    }
    hub.diagnostics.topics.note(batch.now_ms, burst);
    let FanOutResult { marking, groups } =
        fanout::route(hub, batch, routed, |index, delivered| collector.count(index, delivered));
    if wanted == DestinationScope::All {
        deliver_to_queues_and_logs(&hub.plane, &hub.registry, batch, routed, collector);
        deliver_to_host_app(&hub.plane, batch, routed, collector);
    }
    if let Some(cluster) = hub.plane.node.cluster() {
        deliver_to_other_nodes(&hub.plane, &hub.replication, cluster, batch, routed, groups, collector);
    }
    batch.store(&hub.plane, burst);
    if marking.is_some() || hub.outlets.is_any() {
        bridged::deliver_to_bridges(hub, batch, burst, marking, collector);
    }
}

/// Delivers a burst to all of its topic's destinations. A publish rejected for lack of space reaches none of them.
fn deliver_to_topic(hub: &Hub, batch: &mut Batch<'_>, burst: Burst<'_, '_>, collector: &mut AckCollector<'_>) {
    // At QoS 0 the publisher never learns of a rejection, so only the full destination misses the message.
    let room = if collector.is_awaited() { capacity::check(hub, batch, burst) } else { Ok(()) };
    match room {
        Ok(()) => deliver_to_destinations(hub, batch, burst, collector, DestinationScope::All),
        Err(why) if burst.len() == 1 => collector.count(0, DeliveryResult::Queued(Err(why))),
        Err(_) => {
            let base = collector.base;
            for index in 0..burst.len() {
                collector.base = base + index;
                batch.next_burst();
                deliver_to_topic(hub, batch, Burst::one(burst.get(index)), collector);
            }
            collector.base = base;
        }
    }
}

/// Delivers a burst to the queue named by its topic, or to the queues and logs bound to the topic.
fn deliver_to_queues_and_logs(
    plane: &Plane,
    registry: &SessionRegistry,
    batch: &mut Batch<'_>,
    burst: Burst<'_, '_>,
    collector: &mut AckCollector<'_>,
) {
    to_queue::enqueue(plane, registry, batch, burst, None, collector);
    if plane.node.backend().has_bound_logs() {
        to_log::deliver_to_logs(plane, batch, burst, collector);
    }
}

/// Delivers a burst to the host application's subscribers.
fn deliver_to_host_app(plane: &Plane, batch: &mut Batch<'_>, burst: Burst<'_, '_>, collector: &mut AckCollector<'_>) {
    if plane.node.backend().has_subscribers() {
        for index in 0..burst.len() {
            let message = batch.own_message(burst, index);
            if plane.node.backend().deliver(&message) {
                collector.count(index, DeliveryResult::Live);
            }
        }
    }
}

/// Delivers a burst to subscribers on other nodes. Most of `$SYS` is local to this node.
fn deliver_to_other_nodes(
    plane: &Plane,
    replication: &Replication,
    cluster: &Cluster,
    batch: &mut Batch<'_>,
    burst: Burst<'_, '_>,
    groups: ServedGroups,
    collector: &mut AckCollector<'_>,
) {
    if let Publication { retain: true, topic, payload, .. } = *burst.first() {
        // Local subscribers have received the message by now, possibly after a newer one from another node.
        replication.after_retained(&plane.node, batch.now_ms, Recipient::LIVE, topic, payload);
    }
    let has_receivers = !groups.full.is_empty() || cluster.has_routes();
    if !has_receivers || access::is_node_local_sys_topic(burst.first().topic) {
        return;
    }
    let reach =
        DeliveryScope::All { served: groups.served.into_iter().collect(), full: groups.full.into_iter().collect() };
    batch.send_to_nodes(cluster, burst, &reach, |index, delivered| collector.count(index, delivered));
}

/// Delivers a burst to its topic's destinations.
fn commit(hub: &Hub, batch: &mut Batch<'_>, burst: Burst<'_, '_>, collector: &mut AckCollector<'_>) {
    batch.next_burst();
    match Address::of(burst.first().topic) {
        Address::Topic if hub.access.devices.serves(burst.first().topic) => {
            to_devices::serve(hub, batch, burst, collector, deliver_to_topic);
        }
        Address::Topic => deliver_to_topic(hub, batch, burst, collector),
        Address::Queue(_) => {
            deliver_to_queues_and_logs(&hub.plane, &hub.registry, batch, burst, collector);
            batch.store(&hub.plane, burst);
        }
        Address::Log(_) => to_log::deliver_to_logs(&hub.plane, batch, burst, collector),
        Address::Reply => deliver_call_replies(&hub.plane, batch, burst, collector),
        Address::Control | Address::Lease(_) => {} // these need a connected client, which a will does not have
    }
}

/// Delivers replies to the host application's calls.
fn deliver_call_replies(plane: &Plane, batch: &mut Batch<'_>, burst: Burst<'_, '_>, collector: &mut AckCollector<'_>) {
    for index in 0..burst.len() {
        let message = batch.own_message(burst, index);
        if plane.node.backend().answer(&message) {
            collector.count(index, DeliveryResult::Live);
        }
    }
}

/// Checks permission to publish to a topic, and returns the destination.
fn admit<'a>(
    settings: &Settings,
    access: &AccessControl,
    identity: &Identity,
    publication: &Publication<'a>,
    is_late: bool,
) -> Result<Target<'a>, Refused> {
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

/// Writes acknowledgements for completed publishes. This is the only function that turns a proof into an
/// acknowledgement.
///
/// # Errors
/// Fails if the client's protocol version cannot express a rejection, so the connection must close. All outcomes are
/// still processed.
pub(crate) fn write_acks(hub: &Hub, acks: &mut Acks, state: &mut SessionState) -> Result<(), Violation> {
    let before = acks.len();
    let mut result = Ok(());
    while let Some(outcome) = acks.release() {
        let active = &mut *state.active;
        active.settle_mark(&outcome);
        match outcome {
            Outcome::Committed(proof) => active.machine.acknowledge(proof, &mut active.outbox),
            Outcome::Refused { token, why } => {
                if let Some(timer) = state.attachment.connected_mut().and_then(|connected| connected.ack_timer.as_mut())
                {
                    timer.refuse(before - acks.len(), reason_of(why));
                }
                if let (Some(durable), Some(packet_id)) = (&mut state.durable, token.exactly_once()) {
                    durable.remove(schema::by_packet_id(schema::INBOUND, packet_id));
                }
                let reason = primer_diagnostic::with_inline_hint(&why.into());
                let refused = active.machine.refuse(token, code_of(&hub.settings, why), &reason, &mut active.outbox);
                result = result.and(refused);
            }
        }
    }
    hub.stats.counters.totals.packets_sent.add((before - acks.len()) as u64);
    if let Some(connected) = state.attachment.connected_mut() {
        connected.ack_timer.take_if(|timer| timer.advance(&hub.stats.counters, before - acks.len()));
    }
    state.count_dropped(hub);
    result
}

#[inline(always)]
pub(crate) fn forwarded<'a>(incoming: &Incoming<'a>) -> Cow<'a, [u8]> {
    if incoming.forwards_unchanged {
        return Cow::Borrowed(incoming.properties.as_bytes());
    }
    Cow::Owned(incoming.properties.forwardable().flatten().copied().collect())
}

/// Returns true if due messages can be published now.
pub(crate) fn may_publish(plane: &Plane) -> bool {
    plane.storage().is_none_or(|storage| storage.admits().is_ok())
}
