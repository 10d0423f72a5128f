//! Publishes between brokers: the check of messages that bridges bring, and the marked copy of messages that leave.

use std::{sync::atomic::Ordering, time::Duration};

use primer::{
    drops::Reason,
    internal::{
        cluster::Confirmation,
        frontend::{Deferral, InTransit},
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
    fanout::{self, Marking},
    pipeline::{self, Arrival, Publisher},
    to_queue,
};
use crate::{
    access::Identity,
    access_control::AccessControl,
    bridge_routes::{Outlet, OutletRoute},
    loops::{Exit, Loops, Source, Trust},
    publication::{Burst, Provenance, Publication},
    session::{
        SharedSession,
        hub::{Hub, Plane},
    },
};

/// A client's numbers count only if the client may write any of these topics.
const BELIEVED: [&str; 2] = ["$CONTROL/bridge", "$CONTROL/bridge/v1"];

/// Result of the publishes of a bridge.
#[derive(Debug, Default)]
pub(crate) struct Screened {
    /// Number of dropped messages by [`Repeat`](crate::loops::Repeat).
    pub(crate) repeats: [u64; 3],
    /// True if a destination has refused a message.
    pub(crate) has_refusal: bool,
}

/// Decides on a client's marks. A forged number can suppress the messages of others, so with an ACL that takes a right.
pub(crate) fn trust(access: &AccessControl, identity: &Identity) -> Trust {
    let may_write = |topic: &&str| access.decider.may_publish(identity, topic, QoS::AtMostOnce, false);
    if !access.decider.restricts(identity) || BELIEVED.iter().any(may_write) { Trust::Number } else { Trust::Path }
}

/// Processes a burst that may have passed other brokers. Messages that this broker has had are only acknowledged.
#[inline(never)]
pub(crate) fn publish(
    hub: &Hub,
    batch: &mut Batch<'_>,
    acks: &mut Acks,
    from: &Publisher<'_>,
    trust: Trust,
    arrivals: &[Arrival<'_, '_>],
) -> Screened {
    let source = Source { client_id: &from.identity.client_id, came_from: from.bridge, trust };
    let own = hub.loops.name(&hub.plane.node, batch.now_ms);
    let mut screened = Screened::default();
    let mut claims = Vec::new();
    let mut begin = 0;
    // Provenance of the arrivals from `begin` on, which are not routed yet.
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

/// Records the messages that a bridge of this node has received, once permissions and rules have accepted them.
#[inline(never)]
pub(super) fn record_order(hub: &Hub, burst: Burst<'_, '_>) {
    for publication in burst.iter() {
        hub.replication.inbound_order.handle_received(&hub.plane.node, &publication.parts(), publication.qos as u8);
    }
}

/// Acknowledges a publish that needs no destination, in its turn.
pub(crate) fn acknowledge(acks: &mut Acks, token: PublishToken) {
    let ack = acks.open(token);
    acks.reach(ack);
    acks.close(ack);
}

/// Gives a marked copy of a burst to the local outboxes, and to the bridges of other brokers that the
/// fan-out has left out. All get the same number.
#[inline(never)]
pub(crate) fn give_to_bridges(
    hub: &Hub,
    batch: &mut Batch<'_>,
    burst: Burst<'_, '_>,
    marking: Option<Marking>,
    collector: &mut AckCollector<'_>,
) {
    let outlets = hub.outlets.all();
    let routes: Vec<_> = outlets.iter().filter_map(|one| Some((&**one, route_of(hub, burst, one)?))).collect();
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
            give_to_outbox(&hub.plane, batch, marked, outlet, route, collector);
        }
    });
}

/// Gives a retained message to one outlet, as a new message. Returns true if the outlet wants the message.
pub(crate) fn give_again(hub: &Hub, batch: &mut Batch<'_>, publication: &Publication<'_>, outlet: &Outlet) -> bool {
    let burst = Burst::one(publication);
    let Some(route) = route_of(hub, burst, outlet) else { return false };
    with_marks(&hub.plane, &hub.loops, batch, burst, 1, |batch, marked| {
        give_to_outbox(&hub.plane, batch, marked, outlet, route, &mut AckCollector::of_nobody(&mut Acks::default()));
    });
    true
}

/// Calls `give` with the marked copy of a burst, and then stores the copy.
fn with_marks(
    plane: &Plane,
    loops: &Loops,
    batch: &mut Batch<'_>,
    burst: Burst<'_, '_>,
    exits: u32,
    give: impl FnOnce(&mut Batch<'_>, Burst<'_, '_>),
) {
    let own = loops.name(&plane.node, batch.now_ms);
    let Provenance { passage, hops, .. } = *burst.first().provenance;
    let exit = Exit { now_ms: batch.now_ms, own, passage, rules: hops, exits };
    let mut properties = Vec::with_capacity(64 * burst.len());
    let mut ends = Vec::with_capacity(burst.len());
    for one in burst.iter() {
        loops.handle_exit(exit, &one.parts(), &mut properties);
        ends.push(properties.len());
    }
    let mut begin = 0;
    let marked: Vec<Publication<'_>> = (burst.iter().zip(ends))
        .map(|(one, end)| Publication { forward: &properties[std::mem::replace(&mut begin, end)..end], ..*one })
        .collect();
    let Some(marked) = Burst::new(&marked) else { return };
    batch.next_burst();
    give(batch, marked);
    batch.store(plane, marked);
}

/// Returns the route on which an outlet takes a burst. Counts the messages that the outlet wants and does not get.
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
    if route.lasting_queue(first.retain).is_none() && !outlet.state.is_connected.load(Ordering::Relaxed) {
        hub.plane.drops.add(Reason::Offline, count);
        return None;
    }
    Some(route)
}

fn give_to_outbox(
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
        // The state of a QoS 2 exchange has to be in the same commit as its message.
        let may_hold = outlet.hold_ms > 0 && is_connected && burst.first().qos == QoS::AtLeastOnce;
        (may_hold && collector.is_awaited()).then_some(Deferral { delay_ms: outlet.hold_ms, is_awaited: true })
    };
    let priority = PRIORITY_DEFAULT - u8::from(route.is_live_first && !is_connected);
    let terms = InTransit { priority, ttl_ms: route.ttl_ms, deferral };
    let queue = route.lasting_queue(burst.first().retain).unwrap_or(&route.queue);
    to_queue::enqueue_in_transit(plane, batch, burst, queue, terms, |index, delivered| {
        if !route.is_live_only {
            collector.count_queue(index, delivered);
        }
    });
}

/// Holds the output of another broker's bridge during a probe for a ring.
#[cold]
pub(super) fn hold_output(loops: &Loops, session: &SharedSession, now_ms: u64) {
    let left = Duration::from_millis(loops.held_until_ms.load(Ordering::Relaxed).saturating_sub(now_ms));
    let gate = Confirmation::of(1);
    session.lock().attachment.add_gate([gate.clone()]);
    primer::internal::system::spawn(async move {
        tokio::time::sleep(left).await;
        gate.confirm(Ok(()));
    });
}
