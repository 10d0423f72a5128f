//! Checks the destinations that reject when full, before a publish is delivered to any of them.
//!
//! A device retries a rejected publish, so the other destinations would otherwise receive it repeatedly. No space is
//! reserved: a destination that fills up after the check, or that is on another node, can still reject the publish.

use primer::drops::reason_of;
use primer_core::{backlog::OverflowPolicy, commit::Refused};
use primer_mqtt::codec::packet::QoS;

use super::{batch::PublishBatch, session_queue};
use crate::{
    publication::{Burst, Publication},
    session::hub::Hub,
};

/// Checks that the whole burst fits. A rejection is counted only for a single message.
pub(super) fn check(hub: &Hub, batch: &PublishBatch<'_>, burst: Burst<'_, '_>) -> Result<(), Refused> {
    let refusals = u64::from(burst.len() == 1);
    check_queues(hub, burst).inspect_err(|why| hub.plane.drops.add(reason_of(*why), refusals))?;
    if batch.options.queue.overflow != OverflowPolicy::Reject || batch.options.overflow_to_dead_letters {
        return Ok(());
    }
    let first = burst.first();
    let mut subscriptions = Vec::new();
    let routes = hub.plane.routes.read();
    routes.matching(first.topic, |found| subscriptions.extend(found.direct()));
    for (key, subscription) in subscriptions {
        let is_own = subscription.options.no_local && first.from == Some(key);
        if subscription.options.qos != QoS::AtMostOnce && !is_own {
            let mut state = subscription.session.lock();
            let capacity_check = session_queue::check_capacity_for(hub, &mut state, batch.now_ms, burst);
            capacity_check.inspect_err(|why| state.count_drops(hub, reason_of(*why), refusals))?;
        }
    }
    Ok(())
}

fn check_queues(hub: &Hub, burst: Burst<'_, '_>) -> Result<(), Refused> {
    let Publication { topic, publisher, user, .. } = *burst.first();
    let mut queues = hub.plane.node.backend().queues_of(topic).unwrap_or_default();
    if hub.outlets.is_any() {
        let outlets = hub.outlets.all();
        let onward = outlets.iter().filter(|outlet| publisher != Some(&outlet.identity.client_id));
        queues.extend(onward.filter_map(|outlet| Some(outlet.route_of(topic)?.queue.clone())));
    }
    let lens = || (0..burst.len()).map(|index| burst.get(index).len());
    queues.iter().try_for_each(|queue| queue.backend().check_capacity(user.map(|user| &**user), lens()))
}
