//! Path of a publish: authorisation, destinations, commit, and finally the proof as its acknowledgement.
//!
//! Only [`write_acks`] writes acknowledgements, for the outcomes that the notifier releases.

use std::{borrow::Cow, sync::Arc};

use primer::{
    drops::reason_of,
    internal::{
        cluster::{Cluster, Reach, last_values::Recipient},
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
    delay_intake::{Delay, hold},
    fanout::{self, Routed},
    ingress,
    refusal::{code_of, note_refusal, tell_denied},
    requests::{is_v5, take_answers, take_commands},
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
        targets::{target, undelayed},
    },
    schema,
    session::{
        SessionState, SharedSession,
        delivery::Delivered,
        hub::{Hub, Plane},
        registry::Registry,
        replication_state::Replication,
    },
    settings::Settings,
};

/// A publish of a client, as returned by the session machine.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Arrival<'s, 'a> {
    pub(crate) incoming: &'s Incoming<'a>,
    pub(crate) token: Option<PublishToken>,
}

/// Client that publishes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Publisher<'p> {
    pub(crate) session: &'p Arc<SharedSession>,
    pub(crate) identity: &'p Arc<Identity>,
    /// Queue of the session in the store, if the session is stored.
    pub(crate) queue: Option<QueueId>,
    /// True if the client has sent the publish after the broker began to stop. An accepted message would be lost with
    /// the process.
    pub(crate) is_late: bool,
    /// Name of the broker behind the client, if the client is known to be a bridge.
    pub(crate) bridge: Option<BrokerName>,
}

/// Processes publishes of a client that form a burst. `acks` releases the answers.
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

/// Gives a burst to its destinations. Returns true if a destination has refused a message at once.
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
        for forward in &mut forwards {
            if let Some(stripped) = without_stamps(forward) {
                *forward = Cow::Owned(stripped);
            }
        }
    }
    let both = arrivals.iter().zip(&forwards);
    let publications: Vec<Publication<'_>> =
        both.map(|(arrival, forward)| publication(batch.now_ms, from, provenance, arrival, forward)).collect();
    let Some(burst) = Burst::new(&publications) else { return false };
    let mut collector = AckCollector::of(acks, ack);
    if let Some(queue) = queue
        && burst.first().qos == QoS::ExactlyOnce
    {
        note_received(batch, queue, arrivals, &mut collector);
    }
    match admit(&hub.settings, &hub.access, identity, burst.first(), is_late) {
        Err(why) => {
            hub.plane.drops.add(reason_of(why), burst.len() as u64);
            if why == Refused::NotAuthorized {
                tell_denied(&hub.stats, batch.now_ms, identity, burst.first(), Refused::NotAuthorized);
            }
            if why == Refused::NotAuthorized && hub.settings.drops_denied(burst.first().topic) && !is_v5(session) {
                note_refusal(&hub.diagnostics, identity, burst, why, burst.len());
                collector.close(&hub.settings, &hub.plane, batch, burst);
                return false; // the message is dropped
            }
            (0..burst.len()).for_each(|index| collector.count(index, Delivered::Queued(Err(why))));
        }
        Ok(Target { address: Address::Control, .. }) => take_commands(hub, from, &publications, &mut collector),
        Ok(Target { address: Address::Lease(token), .. }) => take_answers(hub, from, token, burst, &mut collector),
        Ok(Target { address: Address::Queue(_), delay_s: None, .. })
            if publications.iter().any(|one| to_queue::shown_topic(one).is_some()) =>
        {
            push_shown(hub, batch, from, &publications, &mut collector);
        }
        // A client that has proven nothing reaches neither the rules nor the queue of delayed messages.
        Ok(_) if identity.is_provisioning() => to_devices::serve(hub, batch, burst, &mut collector, give_to_topic),
        Ok(Target { delay_s: None, .. }) => pass_on(hub, batch, &publications, &mut collector, None),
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
            let delay = Delay { seconds, by: Some(identity) };
            pass_on(hub, batch, &without_delay(&publications), &mut collector, Some(delay));
        }
    }
    collector.close(&hub.settings, &hub.plane, batch, burst);
    if let Some(why) = collector.why {
        note_refusal(&hub.diagnostics, identity, burst, why, collector.refused);
        // Before 5.0, the client gets no reason. A denial is logged already.
        if why != Refused::NotAuthorized && !is_v5(session) {
            tell_denied(&hub.stats, batch.now_ms, identity, burst.first(), why);
        }
    }
    collector.why.is_some()
}

/// Passes publications of one topic and QoS through the ingress, if selected for the topic, and to their destinations.
fn pass_on(
    hub: &Hub,
    batch: &mut Batch<'_>,
    publications: &[Publication<'_>],
    collector: &mut AckCollector<'_>,
    delay: Option<Delay<'_>>,
) {
    let ingress = publications.first().and_then(|first| hub.plane.node.backend().ingress_of(first.topic));
    match ingress {
        Some(ingress) => ingress::commit(hub, batch, ingress, publications, collector, delay),
        None => commit_now_or_later(hub, batch, publications, collector, delay),
    }
}

/// Gives publications of one topic and QoS to their destinations, or holds them until the delay is over.
pub(crate) fn commit_now_or_later(
    hub: &Hub,
    batch: &mut Batch<'_>,
    publications: &[Publication<'_>],
    collector: &mut AckCollector<'_>,
    delay: Option<Delay<'_>>,
) {
    let Some(delay) = delay else {
        if let Some(burst) = Burst::new(publications) {
            commit(hub, batch, burst, collector);
        }
        return;
    };
    for (index, one) in publications.iter().enumerate() {
        hold(hub, batch, one, delay).into_iter().for_each(|answer| collector.count(index, answer));
    }
}

/// Returns the publications without the delay prefix of their topics.
fn without_delay<'a>(publications: &[Publication<'a>]) -> Vec<Publication<'a>> {
    publications.iter().map(|one| Publication { topic: undelayed(one.topic), ..*one }).collect()
}

/// Pushes publications that set the topic shown to consumers into a queue. The publisher needs the right to publish to
/// that topic as well.
fn push_shown(
    hub: &Hub,
    batch: &mut Batch<'_>,
    &Publisher { identity, session, .. }: &Publisher<'_>,
    publications: &[Publication<'_>],
    collector: &mut AckCollector<'_>,
) {
    for (index, one) in publications.iter().enumerate() {
        let shown = Publication { topic: to_queue::shown_topic(one).unwrap_or(one.topic), ..*one };
        let answers = if hub.access.decider.may_publish(identity, shown.topic, shown.qos, shown.retain) {
            to_queue::enqueue_shown(&hub.plane, &hub.registry, batch, one.topic, &shown)
        } else if session.lock().consuming.is_some() {
            // Node-RED passes on the properties of a job that it has received, and has acknowledged the job already.
            to_queue::enqueue_shown(&hub.plane, &hub.registry, batch, one.topic, one)
        } else {
            tell_denied(&hub.stats, batch.now_ms, identity, &shown, Refused::NotAuthorized);
            to_queue::refusal(&hub.plane, Refused::NotAuthorized)
        };
        answers.into_iter().for_each(|answer| collector.count_queue(index, answer));
    }
}

/// Stores the packet identifiers of QoS 2 publishes. Until the PUBREL, the next process has to recognise a repeated
/// publish as well.
fn note_received(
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

/// Path of a publication for which no connection waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Via {
    /// Through the mapping rules first, like the publishes of connected clients. Used for wills.
    Ingress,
    /// Directly to the destinations. Used for events, `$SYS`, and delayed messages, which have passed the rules on
    /// arrival.
    Destinations,
    /// To the destinations that the node does not serve by itself. Used for messages that the host program publishes to
    /// the node.
    Program,
}

/// Publishes for a sender without an acknowledgement. Refusals are counted. Returns true if a destination at this node
/// has refused the message.
pub(crate) fn publish_unacknowledged(
    hub: &Hub,
    batch: &mut Batch<'_>,
    publication: &Publication<'_>,
    via: Via,
) -> bool {
    let mut nobody = Acks::default();
    let mut collector = AckCollector::of_nobody(&mut nobody);
    match via {
        Via::Ingress => pass_on(hub, batch, std::slice::from_ref(publication), &mut collector, None),
        Via::Destinations => commit(hub, batch, Burst::one(publication), &mut collector),
        Via::Program => {
            let Ok(Target { topic, address, delay_s }) = target(publication.topic) else { return false };
            if address.needs_connection() {
                return false; // the program calls the node directly
            }
            if let Some(seconds) = delay_s {
                let later = Publication { topic, ..*publication };
                let answers = hold(hub, batch, &later, Delay { seconds, by: None });
                answers.into_iter().for_each(|answer| collector.count(0, answer));
            } else {
                batch.next_burst();
                give_to_all(hub, batch, Burst::one(publication), &mut collector, Wanted::BeyondNode);
            }
        }
    }
    collector.why.is_some()
}

/// Publishes a message of the broker itself, at QoS 0.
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
    publish_unacknowledged(hub, batch, &publication, Via::Destinations);
}

/// Destinations that a publish to a plain topic has to reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wanted {
    All,
    /// All but queues, logs and the host program. The node serves those by itself when the program publishes.
    BeyondNode,
}

/// Gives a burst to the destinations of a plain topic, one after another. Each answer counts for the acknowledgement.
fn give_to_all(
    hub: &Hub,
    batch: &mut Batch<'_>,
    burst: Burst<'_, '_>,
    collector: &mut AckCollector<'_>,
    wanted: Wanted,
) {
    let mut routed = burst;
    let unretained;
    if burst.first().retain {
        match to_retained::give_to_retained(hub, batch, burst, collector, burst.first().provenance.retained_change) {
            RetainedOutcome::Done => {}
            RetainedOutcome::NoRoom => return,
            RetainedOutcome::OlderStays => {
                // With its flag, the message would pass for the loser of a merge, and the older value would follow it.
                unretained = Publication { retain: false, ..*burst.first() };
                routed = Burst::one(&unretained);
            }
        }
    }
    if burst.first().from == Some(INLET) {
        bridged::record_order(hub, burst);
    }
    hub.diagnostics.topics.note(batch.now_ms, burst);
    let Routed { marking, groups } =
        fanout::route(hub, batch, routed, |index, delivered| collector.count(index, delivered));
    if wanted == Wanted::All {
        give_to_queues_and_logs(&hub.plane, &hub.registry, batch, routed, collector);
        give_to_program(&hub.plane, batch, routed, collector);
    }
    if let Some(cluster) = hub.plane.node.cluster() {
        give_to_other_nodes(&hub.plane, &hub.replication, cluster, batch, routed, groups, collector);
    }
    batch.store(&hub.plane, burst);
    if marking.is_some() || hub.outlets.is_any() {
        bridged::give_to_bridges(hub, batch, burst, marking, collector);
    }
}

/// Gives a burst to all destinations of its topic. A publish that is refused for lack of room reaches none.
fn give_to_topic(hub: &Hub, batch: &mut Batch<'_>, burst: Burst<'_, '_>, collector: &mut AckCollector<'_>) {
    // At QoS 0 nobody hears of a refusal, and only the full destination misses the message.
    let room = if collector.is_awaited() { capacity::check(hub, batch, burst) } else { Ok(()) };
    match room {
        Ok(()) => give_to_all(hub, batch, burst, collector, Wanted::All),
        Err(why) if burst.len() == 1 => collector.count(0, Delivered::Queued(Err(why))),
        Err(_) => {
            let base = collector.base;
            for index in 0..burst.len() {
                collector.base = base + index;
                batch.next_burst();
                give_to_topic(hub, batch, Burst::one(burst.get(index)), collector);
            }
            collector.base = base;
        }
    }
}

/// Gives a burst to the queue that its topic names, or to the queues and logs that are bound to the topic.
fn give_to_queues_and_logs(
    plane: &Plane,
    registry: &Registry,
    batch: &mut Batch<'_>,
    burst: Burst<'_, '_>,
    collector: &mut AckCollector<'_>,
) {
    to_queue::enqueue(plane, registry, batch, burst, None, collector);
    if plane.node.backend().has_bound_logs() {
        to_log::give_to_logs(plane, batch, burst, collector);
    }
}

/// Gives a burst to the subscribers of the host program.
fn give_to_program(plane: &Plane, batch: &mut Batch<'_>, burst: Burst<'_, '_>, collector: &mut AckCollector<'_>) {
    if plane.node.backend().has_subscribers() {
        for index in 0..burst.len() {
            let message = batch.own_message(burst, index);
            if plane.node.backend().deliver(&message) {
                collector.count(index, Delivered::Live);
            }
        }
    }
}

/// Gives a burst to the subscribers at other nodes. Most of `$SYS` describes this node alone.
fn give_to_other_nodes(
    plane: &Plane,
    replication: &Replication,
    cluster: &Cluster,
    batch: &mut Batch<'_>,
    burst: Burst<'_, '_>,
    groups: ServedGroups,
    collector: &mut AckCollector<'_>,
) {
    if let Publication { retain: true, topic, payload, .. } = *burst.first() {
        // The local subscribers have the message by now, perhaps after a later one from another node.
        replication.after_retained(&plane.node, batch.now_ms, Recipient::LIVE, topic, payload);
    }
    let has_receivers = !groups.full.is_empty() || cluster.has_routes();
    if !has_receivers || access::is_of_one_node(burst.first().topic) {
        return;
    }
    let reach = Reach::All { served: groups.served.into_iter().collect(), full: groups.full.into_iter().collect() };
    batch.send_to_nodes(cluster, burst, &reach, |index, delivered| collector.count(index, delivered));
}

/// Gives a burst to the destinations of its topic.
fn commit(hub: &Hub, batch: &mut Batch<'_>, burst: Burst<'_, '_>, collector: &mut AckCollector<'_>) {
    batch.next_burst();
    match Address::of(burst.first().topic) {
        Address::Topic if hub.access.devices.serves(burst.first().topic) => {
            to_devices::serve(hub, batch, burst, collector, give_to_topic);
        }
        Address::Topic => give_to_topic(hub, batch, burst, collector),
        Address::Queue(_) => {
            give_to_queues_and_logs(&hub.plane, &hub.registry, batch, burst, collector);
            batch.store(&hub.plane, burst);
        }
        Address::Log(_) => to_log::give_to_logs(&hub.plane, batch, burst, collector),
        Address::Reply => answer_calls(&hub.plane, batch, burst, collector),
        Address::Control | Address::Lease(_) => {} // these need a connected client, which a will does not have
    }
}

/// Answers calls of the host program.
fn answer_calls(plane: &Plane, batch: &mut Batch<'_>, burst: Burst<'_, '_>, collector: &mut AckCollector<'_>) {
    for index in 0..burst.len() {
        let message = batch.own_message(burst, index);
        if plane.node.backend().answer(&message) {
            collector.count(index, Delivered::Live);
        }
    }
}

/// Checks the right to publish to a topic, and returns the destination.
fn admit<'a>(
    settings: &Settings,
    access: &AccessControl,
    identity: &Identity,
    publication: &Publication<'a>,
    is_late: bool,
) -> Result<Target<'a>, Refused> {
    let Publication { topic, qos, retain, .. } = *publication;
    let target = target(topic)?;
    // A worker can only answer its own deliveries, and a broker that stops waits for such answers.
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

/// Writes the acknowledgements of completed publishes. No other function turns a proof into an acknowledgement.
///
/// # Errors
/// Fails if the client's protocol cannot express a refusal, and the connection has to end. All outcomes are processed
/// nevertheless.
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
