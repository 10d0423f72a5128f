//! Resends the newest message from a bridge to subscribers that a merge may have left with an older one.
//! [`InboundOrder`](crate::inbound_order::InboundOrder) finds the affected topics.

use primer::frontend::cluster::Cluster;

use crate::{
    inbound_order::{self, Correction, InboundStream},
    limits::{INBOUND_KEPT_MS, INBOUND_QUIET_MS, INBOUND_WAIT_MS, SWEEP_SLICE},
    publication::{Burst, Publication, qos_of},
    publish::{batch::PublishBatch, to_subscribers},
    session::hub::Hub,
};

/// Sends the corrections that are due, and discards the state once the cluster has recovered.
pub(super) fn tick(hub: &Hub, cluster: &Cluster, now_ms: u64) {
    let node = &hub.plane.node;
    let order = &hub.replication.inbound_order;
    // A correction must be queued behind all stale messages.
    if cluster.rows().has_backlog() || hub.replication.membership().is_merging(now_ms) {
        return;
    }
    let is_in_sync = hub.replication.is_in_sync();
    if inbound_order::table(node).is_some() {
        order.resume(node);
        order.check_sessions(node, now_ms);
        let quiet_ms = if is_in_sync { INBOUND_QUIET_MS } else { INBOUND_WAIT_MS };
        let due = order.take_due(now_ms.saturating_sub(quiet_ms), SWEEP_SLICE);
        let mut topics = 0;
        for (stream, correction) in due {
            topics += u64::from(resend(hub, stream.clone(), correction, now_ms));
            order.finish(node, &stream);
        }
        if topics > 0 {
            hub.stats.counters.totals.inbound_resent.add(topics);
            tracing::warn!(topics, "incoming bridge messages may have been out of order; resent the newest ones");
        }
    }
    if is_in_sync && !inbound_order::is_disrupted(node) {
        order.clear(node, cluster, now_ms.saturating_sub(INBOUND_KEPT_MS));
    }
}

/// Returns true if the newest message was resent.
fn resend(hub: &Hub, stream: InboundStream, correction: Correction, now_ms: u64) -> bool {
    let node = &hub.plane.node;
    let order = &hub.replication.inbound_order;
    let Some(newest) = stream.newest(node) else { return false };
    if newest.position != correction.newest {
        // On a busy topic, the correction could be overtaken by the next message, and become stale itself.
        order.postpone(stream, Correction { active_ms: now_ms, newest: newest.position, ..correction });
        return false;
    }
    let (bridge, topic) = stream.bridge_and_topic();
    let Some((message, qos)) = newest.to_resend(node, topic) else {
        tracing::warn!(bridge, topic, "incoming messages were out of order, and the newest is too large to resend");
        return false;
    };
    if message.is_expired(now_ms) {
        return false;
    }
    let mut batch = PublishBatch::for_task(hub);
    let publication = Publication::from_message(&message, qos_of(qos), false, now_ms);
    to_subscribers::route_to_selected(hub, &mut batch, Burst::one(&publication), |subscription| {
        let client_id = &subscription.session.client_id;
        correction.sessions.as_ref().is_none_or(|sessions| sessions.contains(client_id))
    });
    batch.finish(hub);
    // A newer message may have overtaken the correction on another thread.
    if let Some(newer) = stream.newest(node).filter(|current| current.position > newest.position) {
        order.schedule(node, stream, newer.position);
    }
    true
}
