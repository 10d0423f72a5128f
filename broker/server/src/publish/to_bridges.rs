//! Bridges as a publish destination. Outboxes and other brokers' bridges get a copy with a mark for loop detection.

use std::sync::atomic::Ordering;

use primer::{
    drops::Reason,
    frontend::publish::{Deferral, TransitOptions},
};
use primer_core::limits::PRIORITY_DEFAULT;
use primer_mqtt::codec::packet::QoS;

use super::{
    ack_collector::{AckCollector, Acks},
    batch::PublishBatch,
    fanout::BridgeSubscribers,
    to_queue, to_subscribers,
};
use crate::{
    bridge_routes::{Outlet, OutletRoute},
    loops::{EgressContext, LoopDetector},
    publication::{Burst, Provenance, Publication},
    session::hub::{Hub, Plane},
};

/// Delivers a marked copy of a burst to the local outboxes, and to other brokers' bridges that the fan-out skipped. All
/// of them get the same number.
#[inline(never)]
pub(crate) fn deliver_to_bridges(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    burst: Burst<'_, '_>,
    marking: Option<BridgeSubscribers>,
    collector: &mut AckCollector<'_>,
) {
    let outlets = hub.outlets.all();
    let routes: Vec<_> = outlets.iter().filter_map(|outlet| Some((&**outlet, route_of(hub, burst, outlet)?))).collect();
    let exits = routes.len() as u32 + marking.as_ref().map_or(0, |marking| marking.subscribers.len() as u32);
    if exits == 0 {
        return;
    }
    with_marks(&hub.plane, &hub.loops, batch, burst, exits, |batch, marked| {
        if let Some(marking) = marking {
            to_subscribers::route_to_bridges(hub, batch, marked, &marking, |index, delivered| {
                collector.count(index, delivered);
            });
        }
        for (outlet, route) in routes {
            enqueue_in_outbox(&hub.plane, batch, marked, outlet, route, collector);
        }
    });
}

/// Enqueues a retained message in one outlet as a new message. Returns true if the outlet accepts it.
pub(crate) fn enqueue_retained_in_outlet(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    publication: &Publication<'_>,
    outlet: &Outlet,
) -> bool {
    let burst = Burst::one(publication);
    let Some(route) = route_of(hub, burst, outlet) else { return false };
    with_marks(&hub.plane, &hub.loops, batch, burst, 1, |batch, marked| {
        enqueue_in_outbox(
            &hub.plane,
            batch,
            marked,
            outlet,
            route,
            &mut AckCollector::without_acks(&mut Acks::default()),
        );
    });
    true
}

/// Calls `give` with a marked copy of the burst, then stores the copy.
fn with_marks(
    plane: &Plane,
    loops: &LoopDetector,
    batch: &mut PublishBatch<'_>,
    burst: Burst<'_, '_>,
    exits: u32,
    give: impl FnOnce(&mut PublishBatch<'_>, Burst<'_, '_>),
) {
    let own = loops.name(&plane.node, batch.now_ms);
    let Provenance { passage, hops, .. } = *burst.first().provenance;
    let exit = EgressContext { now_ms: batch.now_ms, own, passage, rules: hops, exits };
    let mut properties = Vec::with_capacity(64 * burst.len());
    let mut ends = Vec::with_capacity(burst.len());
    for publication in burst.iter() {
        loops.handle_exit(exit, &publication.parts(), &mut properties);
        ends.push(properties.len());
    }
    let mut begin = 0;
    let marked: Vec<Publication<'_>> = (burst.iter().zip(ends))
        .map(|(publication, end)| Publication {
            forward: &properties[std::mem::replace(&mut begin, end)..end],
            ..*publication
        })
        .collect();
    let Some(marked) = Burst::new(&marked) else { return };
    batch.next_burst();
    give(batch, marked);
    batch.store(plane, marked);
}

/// Returns the outlet's route for a burst. Counts messages that match a route but are withheld.
fn route_of<'o>(hub: &Hub, burst: Burst<'_, '_>, outlet: &'o Outlet) -> Option<&'o OutletRoute> {
    let first = burst.first();
    let count = burst.len() as u64;
    let route = outlet.route_of(first.topic)?;
    if !first.provenance.passage.is_new_message && first.publisher == Some(&outlet.identity.client_id) {
        return None;
    }
    if hub.access.decider.restricts_reading() && !hub.access.decider.may_read(&outlet.identity, first.topic) {
        outlet.state.denied.fetch_add(count, Ordering::Relaxed);
        return None;
    }
    if route.offline_queue(first.retain).is_none() && !outlet.state.is_connected.load(Ordering::Relaxed) {
        hub.plane.drops.add(Reason::Offline, count);
        return None;
    }
    Some(route)
}

fn enqueue_in_outbox(
    plane: &Plane,
    batch: &mut PublishBatch<'_>,
    burst: Burst<'_, '_>,
    outlet: &Outlet,
    route: &OutletRoute,
    collector: &mut AckCollector<'_>,
) {
    let is_connected = outlet.state.is_connected.load(Ordering::Relaxed);
    let deferral = if collector.is_unpromised(burst) {
        Some(Deferral::QOS_0)
    } else {
        // The state of a QoS 2 exchange must be in the same commit as its message.
        let may_hold = outlet.hold_ms > 0 && is_connected && burst.first().qos == QoS::AtLeastOnce;
        (may_hold && collector.is_awaited()).then_some(Deferral { delay_ms: outlet.hold_ms, is_awaited: true })
    };
    let priority = PRIORITY_DEFAULT - u8::from(route.is_live_first && !is_connected);
    let terms = TransitOptions { priority, ttl_ms: route.ttl_ms, deferral };
    let queue = route.offline_queue(burst.first().retain).unwrap_or(&route.queue);
    to_queue::enqueue_in_transit(plane, batch, burst, queue, terms, |index, delivered| {
        if !route.is_live_only {
            collector.record_queue_result(index, delivered);
        }
    });
}
