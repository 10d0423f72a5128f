//! Relief for spent budgets: the tenants with the most bytes give up messages and connections.

use std::sync::Arc;

use primer::internal::frontend::{Holder, Room};
use tokio::time::Instant;

use super::{
    SharedSession,
    hub::{Hub, Plane},
};
use crate::limits::{PUMP_BYTES_MAX, RELIEF_INTERVAL, SWEEP_SLICE, URGENT_PART};

/// Returns true if [`relieve`] must not wait for the next sweep.
pub(crate) fn is_urgent(plane: &Plane) -> bool {
    plane.budget.free() < plane.budget.limit() / URGENT_PART
}

/// Frees memory, and returns the earliest time for the next round. A round without an effect is not repeated soon: a
/// closed connection frees its memory later, or there is nothing to drop.
pub(crate) async fn relieve_urgently(hub: &Hub) -> Instant {
    let before = hub.plane.budget.free();
    relieve(hub).await;
    let pause = if hub.plane.budget.free() > before { RELIEF_INTERVAL } else { 10 * RELIEF_INTERVAL };
    Instant::now() + pause
}

/// Frees memory of the largest tenant near its share. Closes connections that do not read, and drops
/// queued messages, starting with the largest session. Handles one tenant per call, because the memory becomes
/// free with a delay.
pub(crate) async fn relieve(hub: &Hub) {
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
        // Below the share, only absent clients give way. Their topics may be quiet, so that no message trims them.
        let gives_way = excess > 0 || !state.is_connected() && state.is_served_here();
        if gives_way && !state.has_ended() {
            excess = excess.saturating_sub(state.let_go(hub));
        }
    }
}

/// Session whose messages can be evicted to free disk space.
struct OfSession {
    hub: Arc<Hub>,
    session: Arc<SharedSession>,
    tenant: usize,
}

impl Holder for OfSession {
    fn tenant(&self) -> usize {
        self.tenant
    }

    fn bytes(&self) -> u64 {
        self.session.lock().active.queue.bytes() as u64
    }

    fn each_stored(&self, show: &mut dyn FnMut(u64, u32) -> bool) {
        let mut state = self.session.lock();
        state.active.queue.page_out();
        state.active.queue.each_stored(show);
    }

    fn evict_below(&self, below: u64) {
        let mut state = self.session.lock();
        state.active.queue.evict_below(below);
        state.count_dropped(&self.hub); // also notifies the store
    }
}

/// Frees disk space when the store's budget is spent: the largest tenants evict their oldest messages. Returns the
/// approximate number of freed bytes.
pub(crate) async fn make_room(hub: &Hub, room: &Room) -> u64 {
    let Some(me) = hub.me() else { return 0 };
    let mut sessions: Vec<Box<dyn Holder>> = Vec::new();
    for (index, session) in hub.registry.all().into_iter().enumerate() {
        if index % SWEEP_SLICE == SWEEP_SLICE - 1 {
            tokio::task::yield_now().await;
        }
        let tenant = {
            let state = session.lock();
            let has_some = state.durable.is_some() && !state.active.queue.is_empty();
            has_some.then(|| state.memory.account().number().unwrap_or(Arc::as_ptr(&session) as usize))
        };
        if let Some(tenant) = tenant {
            sessions.push(Box::new(OfSession { hub: Arc::clone(&me), session, tenant }));
        }
    }
    crate::blocking::run(true, || hub.plane.node.backend().make_room(room, sessions))
}
