//! Capacity beyond the memory and connection limits, for the clients that can end an overload: operators,
//! administrators, and consumers of a backlog.
//!
//! The reserve counts sessions instead of bytes, because a broker that restarts with a lower limit can be arbitrarily
//! far above it. CONNECT does not say whether a client is a consumer, so anyone permitted to consume is admitted,
//! and replaces the oldest idle session if the reserve is full.

use std::{
    cmp::Reverse,
    sync::{Arc, Weak, atomic::Ordering},
};

use primer_core::address::{FilterAddress, queue_rule_topic};
use primer_mqtt::{ReasonCode, codec::packet::QoS};

use super::{
    hub::Hub,
    reserve_state::{Backlogs, ReserveSlot},
    subscription_rights::{is_routed, reading, split},
};
use crate::{
    access::{Identity, ReadCoverage},
    timers::Timer,
};

/// Number of remote administrator connections that are exempt from connection limits. Handshakes that are already in
/// progress can exceed it.
const ADMINISTRATOR_CONNECTIONS: usize = 8;

/// Maximum number of sessions in the reserve. Administrators and consumers get this many each.
const SESSIONS_MAX: usize = 64;
const SESSIONS_PER_USER_MAX: usize = 16;

/// Maximum number of subscriptions for a session using the reserve, and the maximum cost of each in bytes.
pub(crate) const SUBSCRIPTIONS_MAX: usize = 8;
pub(crate) const SUBSCRIPTION_BYTES_MAX: usize = 8 * 1024;

/// How many of the longest queues and share groups have their consumers admitted, and how long that list is cached.
const BACKLOGS_MAX: usize = 256;
const BACKLOGS_CACHE_MS: u64 = 1_000;

/// What a session in the reserve is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SlotUsage {
    /// Connecting, consuming a backlog, or connected as an administrator.
    Active,
    /// Can be discarded in favor of a new client.
    Idle,
    /// Can hold acknowledged messages or QoS 2 state, so it must not be discarded. Such sessions are counted
    /// separately, so that they cannot lock out new ones.
    Stateful,
    Ended,
}

fn usage_of(slot: &ReserveSlot, hub: &Hub, backlogs: &Backlogs) -> SlotUsage {
    let Some(session) = hub.registry.get(&slot.client_id) else {
        return if slot.handshake.strong_count() > 0 { SlotUsage::Active } else { SlotUsage::Ended };
    };
    let state = session.lock();
    let filters = state.subscriptions.filters();
    let has_messages = !state.active.queue.is_empty();
    if filters.any(|filter| !slot.has_filter(filter))
        || !state.is_served_here()
        || slot.is_subscriber && state.lifetime.expiry_s() > 0
        || state.active.machine.inspect().received().next().is_some()
    {
        return SlotUsage::Stateful;
    }
    let is_active = if state.is_connected() {
        slot.is_admin || has_messages || filters.any(|filter| is_backlog(hub, backlogs, filter))
    } else {
        !state.is_free() || !state.lifetime.is_established()
    };
    if is_active { SlotUsage::Active } else { SlotUsage::Idle }
}

/// Disconnects the client and expires its session. A persistent session would otherwise accumulate outside the
/// reserve.
fn evict(slot: ReserveSlot, hub: &Hub) {
    let Some(session) = hub.registry.get(&slot.client_id) else { return };
    let now_ms = hub.plane.clock.now_ms();
    tracing::debug!(evicted = &*slot.client_id, "overload reserve is full; discarding idle session");
    let mut state = session.lock();
    state.lifetime.set_expiry_s(0);
    if state.is_connected() {
        state.attachment.force_close(ReasonCode::SERVER_BUSY);
        state.attachment.wake();
    } else {
        state.lifetime.set_ends_at_ms(now_ms);
        drop(state);
        hub.timers.arm(now_ms, Timer::SessionEnd(slot.client_id));
    }
}

/// Returns true if a client may connect even though a connection limit has been reached.
pub(crate) fn admit_connection(hub: &Hub, identity: &Identity) -> bool {
    is_admin(hub, identity) && hub.reserve.administrators.load(Ordering::Relaxed) < ADMINISTRATOR_CONNECTIONS
}

/// Returns true if a client may open a new session even though memory is exhausted.
pub(crate) fn admit(hub: &Hub, identity: &Arc<Identity>) -> bool {
    if identity.is_operator {
        return true;
    }
    let backlogs = cached_backlogs(hub);
    let may_consume = |filter: &String| {
        let address = hub.settings.address_of(filter);
        let is_routed = is_routed(&hub.plane.node, address);
        reading(&*hub.access.decider, identity, filter, address, is_routed) == ReadCoverage::All
    };
    (is_admin(hub, identity) || !identity.is_provisioning() && backlogs.iter().any(may_consume))
        && take_slot(&mut hub.reserve.slots.lock(), hub, &backlogs, identity, Arc::downgrade(identity)).is_some()
}

/// Returns true if a connected client may subscribe even though memory is exhausted. Must not be called with a
/// session locked.
pub(crate) fn admit_subscription(hub: &Hub, identity: &Identity, filter: &str, is_to_queue: bool) -> bool {
    if identity.is_operator {
        return true;
    }
    let backlogs = cached_backlogs(hub);
    if !is_to_queue && !backlogs.contains(filter) && !is_admin(hub, identity) {
        return false;
    }
    let mut slots = hub.reserve.slots.lock();
    // Persistent subscribers are never replaced, so they would accumulate without a limit of their own.
    let is_rival = |slot: &&ReserveSlot| slot.is_subscriber && slot.client_id != identity.client_id;
    let rivals = slots.iter().filter(is_rival).filter(|slot| slot.tenant == identity.tenant());
    if !is_to_queue
        && rivals.filter(|slot| usage_of(slot, hub, &backlogs) == SlotUsage::Stateful).count() >= SESSIONS_PER_USER_MAX
    {
        return false;
    }
    let Some(slot) = take_slot(&mut slots, hub, &backlogs, identity, Weak::new()) else { return false };
    slot.is_subscriber |= !is_to_queue;
    if !slot.has_filter(filter) && slot.filters.len() < SUBSCRIPTIONS_MAX {
        slot.filters.push(filter.into());
    }
    slot.is_admin || slot.has_filter(filter)
}

/// Frees the slots of sessions that fit within the limits again. Call this when `identity` has memory available.
pub(crate) fn release(hub: &Hub, identity: &Identity) {
    hub.reserve.slots.lock().retain(|slot| {
        hub.plane.budget.is_short() && slot.tenant != identity.tenant() && slot.client_id != identity.client_id
    });
}

/// The result is cached, so that a flood of rejected clients does not scan every queue and session each time.
fn cached_backlogs(hub: &Hub) -> Arc<Backlogs> {
    let mut cache = hub.reserve.backlogs.lock();
    if hub.plane.clock.now_ms() >= cache.0 {
        let mut queues = hub.plane.node.infos();
        queues.retain(|queue| queue.messages > 0);
        queues.sort_unstable_by_key(|queue| Reverse(queue.messages));
        let mut backlogs = share_backlogs(hub);
        backlogs.extend(queues.iter().take(BACKLOGS_MAX).map(|queue| queue_rule_topic(&queue.name)));
        *cache = (hub.plane.clock.now_ms() + BACKLOGS_CACHE_MS, Arc::new(backlogs));
    }
    Arc::clone(&cache.1)
}

/// Returns the client's slot, or a new one. Returns `None` if the reserve is full and no session in it is idle.
fn take_slot<'s>(
    slots: &'s mut Vec<ReserveSlot>,
    hub: &Hub,
    backlogs: &Backlogs,
    identity: &Identity,
    handshake: Weak<Identity>,
) -> Option<&'s mut ReserveSlot> {
    let mut usages = Vec::new();
    slots.retain(|slot| {
        let usage = usage_of(slot, hub, backlogs);
        usages.extend((usage != SlotUsage::Ended).then_some(usage));
        usage != SlotUsage::Ended
    });
    if let Some(index) = slots.iter().position(|slot| slot.client_id == identity.client_id) {
        return slots.get_mut(index);
    }
    let client_id = Arc::clone(&identity.client_id);
    let is_admin = is_admin(hub, identity);
    let new = ReserveSlot {
        client_id,
        tenant: identity.tenant(),
        is_admin,
        filters: Vec::new(),
        is_subscriber: false,
        handshake,
    };
    let is_stateful = usage_of(&new, hub, backlogs) == SlotUsage::Stateful;
    let mut rivals: Vec<usize> = (0..slots.len())
        .filter(|&index| slots[index].is_admin == is_admin && (usages[index] == SlotUsage::Stateful) == is_stateful)
        .collect();
    let is_same_user = |index: &usize| slots[*index].tenant == new.tenant;
    let is_user_full = rivals.iter().copied().filter(is_same_user).count() >= SESSIONS_PER_USER_MAX;
    if is_user_full {
        rivals.retain(is_same_user);
    }
    if is_user_full || rivals.len() >= SESSIONS_MAX {
        let oldest_idle = rivals.into_iter().find(|&index| usages[index] == SlotUsage::Idle)?;
        evict(slots.remove(oldest_idle), hub);
    }
    slots.push(new);
    slots.last_mut()
}

/// Returns the shared subscriptions of the sessions with the most pending messages. A share group has no queue of its
/// own, so its backlog is in its members' sessions.
fn share_backlogs(hub: &Hub) -> Backlogs {
    let mut backlogs = Backlogs::new();
    let mut members = Vec::new();
    for session in hub.registry.all() {
        let state = session.lock();
        if !state.active.queue.is_empty() && state.subscriptions.filters().shared_len() > 0 {
            members.push((Reverse(state.active.queue.len()), Arc::clone(&session)));
        }
    }
    members.sort_unstable_by_key(|(pending, _)| *pending);
    for (_, session) in members {
        // One session must not fill the list.
        let len_max = BACKLOGS_MAX.min(backlogs.len() + SUBSCRIPTIONS_MAX);
        session.lock().subscriptions.filters().any(|filter| {
            if backlogs.len() < len_max && filter.len() <= SUBSCRIPTION_BYTES_MAX && split(filter).1.is_some() {
                backlogs.extend(is_routed(&hub.plane.node, hub.settings.address_of(filter)).then(|| filter.to_owned()));
            }
            backlogs.len() >= len_max
        });
    }
    backlogs
}

fn is_backlog(hub: &Hub, backlogs: &Backlogs, filter: &str) -> bool {
    let address = hub.settings.address_of(filter);
    backlogs.contains(filter)
        || matches!(address, Some(FilterAddress::Queue { name, .. }) if backlogs.contains(&queue_rule_topic(name)))
}

/// Returns true for an authenticated user who may send commands.
fn is_admin(hub: &Hub, identity: &Identity) -> bool {
    identity.proven().is_some()
        && hub.access.decider.may_publish(identity, "$CONTROL/broker/v1", QoS::AtLeastOnce, false)
}
