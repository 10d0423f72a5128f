//! Reclaims memory and disk space by evicting messages and connections from the tenants that use the most.

use std::sync::Arc;

use primer::frontend::storage::{EvictionRequest, Holder, queue_positions};
use tokio::time::Instant;

use super::{
    hub::{Hub, Plane},
    shared::SharedSession,
};
use crate::limits::{PUMP_BYTES_MAX, RELIEF_INTERVAL, SWEEP_SLICE, URGENT_PART};

/// Returns true if [`reclaim_memory`] must not wait for the next sweep.
pub(crate) fn is_urgent(plane: &Plane) -> bool {
    plane.budget.free() < plane.budget.limit() / URGENT_PART
}

/// Frees memory, and returns the earliest time for the next round. Backs off after a round that had no effect, since
/// either a closed connection has yet to free its memory, or there is nothing to drop.
pub(crate) async fn reclaim_memory_urgently(hub: &Hub) -> Instant {
    let before = hub.plane.budget.free();
    reclaim_memory(hub).await;
    let pause = if hub.plane.budget.free() > before { RELIEF_INTERVAL } else { 10 * RELIEF_INTERVAL };
    Instant::now() + pause
}

/// Frees memory from the largest tenant that is near its share. Closes connections that aren't reading, and drops
/// queued messages, starting with the largest session. Handles one tenant per call, because the memory isn't freed
/// immediately.
pub(crate) async fn reclaim_memory(hub: &Hub) {
    hub.tenants.give_back();
    let Some(tenant) = hub.tenants.greediest(&hub.plane.budget) else { return };
    let mut sessions: Vec<(usize, Arc<SharedSession>)> = Vec::new();
    for (index, session) in hub.registry.all().into_iter().enumerate() {
        if index % SWEEP_SLICE == SWEEP_SLICE - 1 {
            tokio::task::yield_now().await;
        }
        let bytes = {
            let state = session.lock();
            if state.memory.account().number() == Some(Arc::as_ptr(&tenant) as usize) {
                state.memory.charged()
            } else {
                0
            }
        };
        if bytes > PUMP_BYTES_MAX {
            sessions.push((bytes, session));
        }
    }
    sessions.sort_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
    // Each freed byte raises the tenant's share by four bytes.
    let mut excess = tenant.excess(&hub.plane.budget).div_ceil(5);
    for (_, session) in sessions {
        if excess == 0 && !tenant.lacks_headroom(&hub.plane.budget) {
            break;
        }
        let mut state = session.lock();
        // While the tenant is within its share, only offline sessions are trimmed. Their topics may be quiet, so no
        // incoming message would trim them.
        let is_evictable = excess > 0 || !state.is_connected() && state.is_served_here();
        if is_evictable && !state.has_ended() {
            excess = excess.saturating_sub(state.free_memory(hub));
        }
    }
}

/// Handles an eviction request from the store when it reaches its disk limit.
pub(crate) async fn answer(hub: &Hub, request: EvictionRequest) {
    let mut holders = Vec::new();
    for sessions in hub.registry.all().chunks(SWEEP_SLICE) {
        for session in sessions {
            let mut state = session.lock();
            let Some(queue) = state.durable.as_ref().map(|durable| durable.queue) else { continue };
            match &request {
                _ if state.active.queue.is_empty() => {}
                EvictionRequest::Holders => {
                    let account = state.memory.account().number().unwrap_or(Arc::as_ptr(session) as usize);
                    holders.push(Holder { queue, account });
                }
                EvictionRequest::Remove(victims) => {
                    let (expired, evicted) =
                        (queue_positions(&victims.expired, queue), queue_positions(&victims.evicted, queue));
                    state.active.queue.storage().evict(expired, evicted);
                    state.count_dropped(hub); // also notifies the store
                }
            }
        }
        tokio::task::yield_now().await;
    }
    match request {
        EvictionRequest::Holders => hub.plane.node.backend().set_holders(holders),
        EvictionRequest::Remove(victims) => crate::blocking::run(true, || hub.plane.node.backend().evict(victims)),
    }
}
