//! Publishes between brokers: screens messages that arrive over bridges, and marks the copies that are sent out.

use std::{sync::atomic::Ordering, time::Duration};

use primer::{
    drops::Reason,
    internal::{
        cluster::Confirmation,
        frontend::{Deferral, TransitOptions},
    },
};
use primer_core::{
    limits::PRIORITY_DEFAULT,
    message::{NEVER_MS, Parts},
};
use primer_mqtt::{codec::packet::QoS, session::PublishToken};

use super::{
    ack_collector::{AckCollector, Acks},
    batch::Batch,
    fanout::{self, BridgeSubscribers},
    pipeline::{self, Arrival, Publisher},
    to_queue,
};
use crate::{
    access::Identity,
    access_control::AccessControl,
    bridge_routes::{Outlet, OutletRoute},
    loops::{EgressContext, LoopDetector, MarkTrust, MessageSender},
    publication::{Burst, Provenance, Publication},
    session::{
        SharedSession,
        hub::{Hub, Plane},
    },
};

/// A client's mark numbers are trusted only if it may write to one of these topics.
const BELIEVED: [&str; 2] = ["$CONTROL/bridge", "$CONTROL/bridge/v1"];

/// The result of processing a bridge's publishes.
#[derive(Debug, Default)]
pub(crate) struct ScreeningResult {
    /// Number of dropped messages, indexed by [`DuplicateReason`](crate::loops::DuplicateReason).
    pub(crate) repeats: [u64; 3],
    /// True if a destination rejected a message.
    pub(crate) has_refusal: bool,
}

/// Determines how far to trust a client's marks. A forged number can suppress other clients' messages, so under an ACL,
/// trusting numbers requires a permission.
pub(crate) fn trust(access: &AccessControl, identity: &Identity) -> MarkTrust {
    let may_write = |topic: &&str| access.decider.may_publish(identity, topic, QoS::AtMostOnce, false);
    if !access.decider.restricts(identity) || BELIEVED.iter().any(may_write) {
        MarkTrust::Number
    } else {
        MarkTrust::Path
    }
}

/// Processes a burst that may have passed through other brokers. Messages this broker has already seen are only
/// acknowledged.
#[inline(never)]
pub(crate) fn publish(
    hub: &Hub,
    batch: &mut Batch<'_>,
    acks: &mut Acks,
    from: &Publisher<'_>,
    trust: MarkTrust,
    arrivals: &[Arrival<'_, '_>],
) -> ScreeningResult {
    let source = MessageSender { client_id: &from.identity.client_id, came_from: from.bridge, trust };
    let own = hub.loops.name(&hub.plane.node, batch.now_ms);
    let mut screened = ScreeningResult::default();
    let mut claims = Vec::new();
    let mut begin = 0;
    // Provenance of the arrivals starting at `begin`, which have not been routed yet.
    let mut provenance = Provenance::DIRECT;
    for (index, arrival) in arrivals.iter().enumerate() {
        let incoming = arrival.incoming;
        let properties = pipeline::forwarded(arrival.incoming);
        let parts = Parts {
            topic: &incoming.topic,
            properties: &properties,
            payload: incoming.payload,
            expires_at_ms: NEVER_MS,
        };
        let entered = hub.loops.handle_entry(batch.now_ms, own, source, &parts, arrival.token.is_some());
        if entered
            .as_ref()
            .ok()
            .is_none_or(|(passage, hops, _)| (*passage, *hops) != (provenance.passage, provenance.hops))
        {
            screened.has_refusal |= pipeline::route(hub, batch, acks, from, &provenance, &arrivals[begin..index]);
            begin = index;
        }
        match entered {
            Ok((passage, hops, claim)) => {
                provenance.passage = passage;
                provenance.hops = hops;
                match (claim, arrival.token) {
                    (Some(claim), Some(token)) => claims.push((token, claim)),
                    (Some(claim), None) => claim.confirm(),
                    (None, _) => {}
                }
            }
            Err(repeat) => {
                screened.repeats[repeat as usize] += 1;
                arrival.token.into_iter().for_each(|token| acknowledge(acks, token));
                begin = index + 1;
            }
        }
    }
    screened.has_refusal |= pipeline::route(hub, batch, acks, from, &provenance, &arrivals[begin..]);
    if !claims.is_empty() {
        from.session.lock().active.add_marks(claims);
    }
    screened
}

/// Records the messages received by one of this node's bridges, once permissions and rules have accepted them.
#[inline(never)]
pub(super) fn record_order(hub: &Hub, burst: Burst<'_, '_>) {
    for publication in burst.iter() {
        hub.replication.inbound_order.handle_received(&hub.plane.node, &publication.parts(), publication.qos as u8);
    }
}

/// Acknowledges, in order, a publish that needs no destination.
pub(crate) fn acknowledge(acks: &mut Acks, token: PublishToken) {
    let ack = acks.open(token);
    acks.reach(ack);
    acks.close(ack);
}

/// Delivers a marked copy of a burst to the local outboxes, and to other brokers' bridges that the fan-out skipped. All
/// of them get the same number.
#[inline(never)]
pub(crate) fn deliver_to_bridges(
    hub: &Hub,
    batch: &mut Batch<'_>,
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
            fanout::route_to_bridges(hub, batch, marked, &marking, |index, delivered| {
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
    batch: &mut Batch<'_>,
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
    batch: &mut Batch<'_>,
    burst: Burst<'_, '_>,
    exits: u32,
    give: impl FnOnce(&mut Batch<'_>, Burst<'_, '_>),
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
    if !first.provenance.passage.is_anew && first.publisher == Some(&outlet.identity.client_id) {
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
    batch: &mut Batch<'_>,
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

/// Pauses output to another broker's bridge during a ring probe.
#[cold]
pub(super) fn hold_output(loops: &LoopDetector, session: &SharedSession, now_ms: u64) {
    let left = Duration::from_millis(loops.held_until_ms.load(Ordering::Relaxed).saturating_sub(now_ms));
    let gate = Confirmation::of(1);
    session.lock().attachment.add_gate([gate.clone()]);
    primer::internal::system::spawn(async move {
        tokio::time::sleep(left).await;
        gate.confirm(Ok(()));
    });
}
