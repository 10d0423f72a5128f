//! Delivers an admitted burst to every destination of its topic. [`deliver_to_destinations`] defines their order, and
//! the `to_*` modules handle one kind each.

use primer::frontend::cluster::{Cluster, DeliveryScope, retained::Recipient};
use primer_core::{address::Address, commit::Refused};

use super::{
    ack_collector::AckCollector,
    batch::PublishBatch,
    capacity,
    delay_intake::{PublishDelay, hold},
    share_groups::ServedGroups,
    to_bridges, to_devices, to_log, to_queue,
    to_retained::{self, RetainedOutcome},
    to_subscribers::{self, FanOutResult},
};
use crate::{
    access,
    inbound_order::INLET,
    publication::{Burst, Publication},
    session::{
        delivery::DeliveryResult,
        hub::{Hub, Plane},
        registry::SessionRegistry,
        replication_state::NodeReplication,
    },
};

/// Delivers publications with one topic and QoS to their destinations, or holds them until the delay has elapsed.
pub(super) fn commit_now_or_later(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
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

/// Delivers a burst to its topic's destinations.
pub(super) fn commit(hub: &Hub, batch: &mut PublishBatch<'_>, burst: Burst<'_, '_>, collector: &mut AckCollector<'_>) {
    batch.next_burst();
    match Address::of(burst.first().topic) {
        Address::Topic if hub.access.devices.serves(burst.first().topic) => {
            deliver_via_device_service(hub, batch, burst, collector);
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

/// Passes a burst to the device service and then to its destinations, unless the service consumes or rejects it.
#[cold]
pub(super) fn deliver_via_device_service(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    burst: Burst<'_, '_>,
    collector: &mut AckCollector<'_>,
) {
    let handled: Vec<_> =
        burst.iter().map(|publication| to_devices::handle(&hub.plane, &hub.access, batch, publication)).collect();
    if handled.iter().all(Result::is_ok) {
        let both = burst.iter().zip(handled.iter().flatten());
        let changed: Vec<Publication<'_>> = both
            .map(|(publication, new)| Publication {
                payload: new.as_deref().unwrap_or(publication.payload),
                ..*publication
            })
            .collect();
        return Burst::new(&changed).into_iter().for_each(|burst| deliver_to_topic(hub, batch, burst, collector));
    }
    // Report to the publisher that the burst's other publications were not delivered.
    for (index, answer) in handled.into_iter().enumerate() {
        collector.count(index, answer.err().unwrap_or(DeliveryResult::Queued(Err(Refused::Overloaded))));
    }
}

/// Delivers a burst to all of its topic's destinations. A publish rejected for lack of space reaches none of them.
fn deliver_to_topic(hub: &Hub, batch: &mut PublishBatch<'_>, burst: Burst<'_, '_>, collector: &mut AckCollector<'_>) {
    // At QoS 0 the publisher never learns of a rejection, so only the full destination misses the message.
    let capacity_check = if collector.is_awaited() { capacity::check(hub, batch, burst) } else { Ok(()) };
    match capacity_check {
        Ok(()) => deliver_to_destinations(hub, batch, burst, collector, DestinationScope::All),
        Err(why) if burst.len() == 1 => collector.count(0, DeliveryResult::Queued(Err(why))),
        // Some of the messages may fit. This is the only recursion in the publish path, and it is one level deep.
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

/// Which destinations a publish to a plain topic must reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DestinationScope {
    All,
    /// Everything except queues, logs and the host application. The node handles those itself when the application
    /// publishes.
    BeyondNode,
}

/// Delivers a burst to each of a plain topic's destinations in turn. Every result counts toward the acknowledgement.
pub(super) fn deliver_to_destinations(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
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
        record_order(hub, burst);
    }
    hub.diagnostics.topics.note(batch.now_ms, burst);
    let FanOutResult { marking, groups } =
        to_subscribers::route(hub, batch, routed, |index, delivered| collector.count(index, delivered));
    if wanted == DestinationScope::All {
        deliver_to_queues_and_logs(&hub.plane, &hub.registry, batch, routed, collector);
        deliver_to_host_app(&hub.plane, batch, routed, collector);
    }
    if let Some(cluster) = hub.plane.node.cluster() {
        deliver_to_other_nodes(&hub.plane, &hub.replication, cluster, batch, routed, groups, collector);
    }
    batch.store(&hub.plane, burst);
    if marking.is_some() || hub.outlets.is_any() {
        to_bridges::deliver_to_bridges(hub, batch, burst, marking, collector);
    }
}

/// Records the messages received by one of this node's bridges, once permissions and rules have accepted them.
#[inline(never)]
fn record_order(hub: &Hub, burst: Burst<'_, '_>) {
    for publication in burst.iter() {
        hub.replication.inbound_order.handle_received(&hub.plane.node, &publication.parts(), publication.qos as u8);
    }
}

/// Delivers a burst to the queue named by its topic, or to the queues and logs bound to the topic.
fn deliver_to_queues_and_logs(
    plane: &Plane,
    registry: &SessionRegistry,
    batch: &mut PublishBatch<'_>,
    burst: Burst<'_, '_>,
    collector: &mut AckCollector<'_>,
) {
    to_queue::enqueue(plane, registry, batch, burst, None, collector);
    if plane.node.backend().has_bound_logs() {
        to_log::deliver_to_logs(plane, batch, burst, collector);
    }
}

/// Delivers a burst to the host application's subscribers.
fn deliver_to_host_app(
    plane: &Plane,
    batch: &mut PublishBatch<'_>,
    burst: Burst<'_, '_>,
    collector: &mut AckCollector<'_>,
) {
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
    replication: &NodeReplication,
    cluster: &Cluster,
    batch: &mut PublishBatch<'_>,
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

/// Delivers replies to the host application's calls.
fn deliver_call_replies(
    plane: &Plane,
    batch: &mut PublishBatch<'_>,
    burst: Burst<'_, '_>,
    collector: &mut AckCollector<'_>,
) {
    for index in 0..burst.len() {
        let message = batch.own_message(burst, index);
        if plane.node.backend().answer(&message) {
            collector.count(index, DeliveryResult::Live);
        }
    }
}
